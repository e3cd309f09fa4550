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
        IpAddr::V4(ip) => ip.is_private() || ip.is_link_local() || matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}
