//! Finds a machine's subnets in the routing tables of Linux.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The shortest prefixes that count as a subnet. A tunnel needs no router either, and its routes
/// may cover half of the Internet.
const MIN_PREFIX_V4: u8 = 8;
const MIN_PREFIX_V6: u8 = 32;

/// Returns the destinations without a router in the texts of `/proc/net/route` and
/// `/proc/net/ipv6_route`.
pub(super) fn subnets(ipv4_table: &str, ipv6_table: &str) -> Vec<(IpAddr, u8)> {
    let ipv4 = ipv4_table.lines().filter_map(ipv4_subnet);
    let ipv6 = ipv6_table.lines().filter_map(ipv6_subnet);
    ipv4.chain(ipv6).collect()
}

fn ipv4_subnet(line: &str) -> Option<(IpAddr, u8)> {
    let columns = Vec::from_iter(line.split_whitespace());
    let [device, destination, router, _, _, _, _, mask, ..] = columns[..] else {
        return None;
    };
    // The kernel prints the bytes of an address as one number of this machine.
    let address = |hex| {
        Some(Ipv4Addr::from(
            u32::from_str_radix(hex, 16).ok()?.to_ne_bytes(),
        ))
    };
    let prefix = u8::try_from(address(mask)?.to_bits().count_ones()).ok()?;
    // A route that rejects its packets has no device.
    let is_subnet = device != "*" && address(router)?.is_unspecified() && prefix >= MIN_PREFIX_V4;
    is_subnet.then_some((address(destination)?.into(), prefix))
}

fn ipv6_subnet(line: &str) -> Option<(IpAddr, u8)> {
    let columns = Vec::from_iter(line.split_whitespace());
    let [destination, prefix, _, _, router, _, _, _, _, device] = columns[..] else {
        return None;
    };
    let address = |hex| u128::from_str_radix(hex, 16).ok().map(Ipv6Addr::from_bits);
    let prefix = u8::from_str_radix(prefix, 16).ok()?;
    // A route that rejects its packets has the loopback device.
    let is_subnet = device != "lo" && address(router)?.is_unspecified() && prefix >= MIN_PREFIX_V6;
    is_subnet.then_some((address(destination)?.into(), prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ipv4_line(device: &str, addresses: [[u8; 4]; 3]) -> String {
        let [destination, router, mask] = addresses.map(u32::from_ne_bytes);
        format!("{device}\t{destination:08X}\t{router:08X}\t0001\t0\t0\t100\t{mask:08X}\t0\t0\t0\n")
    }

    fn ipv6_line(device: &str, destination: &str, prefix: u8, router: &str) -> String {
        let bits = |text: &str| text.parse::<Ipv6Addr>().unwrap().to_bits();
        format!(
            "{:032x} {prefix:02x} {:032x} 00 {:032x} 100 1 0 1 {device}\n",
            bits(destination),
            0,
            bits(router)
        )
    }

    #[test]
    fn only_a_narrow_route_without_a_router_is_a_subnet() {
        let mask = [255, 255, 255, 0];
        let ipv4 = [
            "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\n".to_owned(),
            ipv4_line("eth0", [[203, 0, 113, 0], [0; 4], mask]),
            ipv4_line("eth0", [[198, 51, 100, 0], [203, 0, 113, 1], mask]),
            ipv4_line("*", [[192, 0, 2, 0], [0; 4], mask]),
            ipv4_line("ppp0", [[0; 4]; 3]),
            ipv4_line("wg0", [[128, 0, 0, 0], [0; 4], [128, 0, 0, 0]]),
        ];
        let ipv6 = [
            ipv6_line("eth0", "2001:db8:1::", 64, "::"),
            ipv6_line("eth0", "2001:db8:2::", 64, "fe80::1"),
            ipv6_line("lo", "2001:db8::", 48, "::"),
            ipv6_line("wg0", "2000::", 3, "::"),
        ];
        assert_eq!(
            subnets(&ipv4.concat(), &ipv6.concat()),
            [("203.0.113.0", 24), ("2001:db8:1::", 64)]
                .map(|(address, prefix)| (address.parse::<IpAddr>().unwrap(), prefix))
        );
    }
}
