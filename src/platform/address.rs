//! Tells private IP addresses from public ones, and groups them into networks.

use std::net::IpAddr;

use ipnet::IpNet;

/// The network around an address that usually belongs to one party: its /24, or its /48 in IPv6.
pub fn network_of(ip: IpAddr) -> IpNet {
    let ip = ip.to_canonical();
    IpNet::new_assert(ip, if ip.is_ipv4() { 24 } else { 48 }).trunc()
}

/// Whether the Internet does not route an address.
pub fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        // Virtual private networks use 100.64.0.0/10 (RFC 6598).
        IpAddr::V4(ip) => {
            ip.is_private() || ip.is_link_local() || matches!(ip.octets(), [100, 64..128, ..])
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

/// Whether a cloud may serve a machine's settings and credentials at an address. Most use a
/// link-local one.
pub fn may_serve_metadata(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        // The others are those of Alibaba Cloud and Azure.
        IpAddr::V4(ip) => {
            ip.is_link_local() || matches!(ip.octets(), [100, 100, 100, 200] | [168, 63, 129, 16])
        }
        // The others are those of Amazon and Google.
        IpAddr::V6(ip) => {
            ip.is_unicast_link_local()
                || matches!(ip.segments(), [0xfd00, 0xec2, ..] | [0xfd20, 0xce, ..])
        }
    }
}
