//! Tells private IP addresses from public ones.

use std::net::IpAddr;

/// Whether the Internet does not route an address.
pub fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        // Virtual private networks use 100.64.0.0/10 (RFC 6598).
        IpAddr::V4(ip) => ip.is_private() || ip.is_link_local() || matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}
