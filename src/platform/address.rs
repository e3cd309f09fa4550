//! Tells private IP addresses from public ones, and groups them into networks.

use std::net::IpAddr;

use ipnet::IpNet;

/// Returns the network around `ip` that usually belongs to one party: its /24, or its /48 in IPv6.
pub fn network_of(ip: IpAddr) -> IpNet {
    let ip = ip.to_canonical();
    let prefix_length = if ip.is_ipv4() { 24 } else { 48 };
    IpNet::new_assert(ip, prefix_length).trunc()
}

/// Returns whether `ip` is in a range that is not routed on the Internet.
pub fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        // Virtual private networks use 100.64.0.0/10 (RFC 6598).
        IpAddr::V4(ip) => {
            ip.is_private() || ip.is_link_local() || matches!(ip.octets(), [100, 64..128, ..])
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

/// Returns whether a cloud provider's metadata service, which hands out a machine's settings and
/// credentials, may listen at `ip`. Most providers use a link-local address.
pub fn may_serve_metadata(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        // The two fixed addresses are those of Alibaba Cloud and Azure.
        IpAddr::V4(ip) => {
            ip.is_link_local() || matches!(ip.octets(), [100, 100, 100, 200] | [168, 63, 129, 16])
        }
        // The two fixed prefixes are those of Amazon and Google.
        IpAddr::V6(ip) => {
            ip.is_unicast_link_local()
                || matches!(ip.segments(), [0xfd00, 0xec2, ..] | [0xfd20, 0xce, ..])
        }
    }
}
