//! Parses `--lan`, the multicast or broadcast address for heartbeats on the local network.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::str::FromStr;

use super::{ConfigError, NodeArgs};

/// Default address of heartbeats: a group of the IPv4 local scope (RFC 2365, section 6.1), and a
/// port next to those of nodes.
const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(239, 255, 77, 1), 7799);

/// The value of `--lan`: nothing or `true`, `false`, or a group or broadcast address with its port.
/// `None` if heartbeats are off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LanSetting(pub Option<SocketAddrV4>);

impl FromStr for LanSetting {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        match text {
            "true" => return Ok(Self(Some(GROUP))),
            "false" => return Ok(Self(None)),
            _ => {}
        }
        // Any address might be a broadcast address, depending on the mask of its interface. So only
        // the unspecified address and port 0 are refused here.
        match text.parse::<SocketAddrV4>() {
            Ok(address) if !address.ip().is_unspecified() && address.port() != 0 => {
                Ok(Self(Some(address)))
            }
            _ => Err(
                "expected a multicast group or a broadcast address with its port, such as \
                 239.255.77.1:7799 or 192.168.1.255:7799, or no value",
            ),
        }
    }
}

/// Returns the address for heartbeats, or `None` if they are off.
pub(super) fn read(args: &NodeArgs) -> Result<Option<SocketAddrV4>, ConfigError> {
    let Some(LanSetting(Some(address))) = args.lan else {
        return Ok(None);
    };
    if args.cluster.is_none() {
        return Err(ConfigError(
            "--lan requires --cluster, so that unrelated nodes on the local network do not join"
                .into(),
        ));
    }
    Ok(Some(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_a_broadcast_address_or_nothing_is_taken() {
        let taken = |text: &str| text.parse::<LanSetting>().unwrap().0;
        assert!(taken("true").unwrap().ip().is_multicast());
        assert_eq!(taken("false"), None);
        assert_eq!(
            taken("127.255.255.255:9000"),
            Some("127.255.255.255:9000".parse().unwrap())
        );
        for wrong in [
            "",
            "yes please",
            "239.255.0.1",
            "0.0.0.0:7799",
            "239.255.0.1:0",
            "[ff15::1]:7799",
        ] {
            assert!(wrong.parse::<LanSetting>().is_err(), "{wrong}");
        }
    }
}
