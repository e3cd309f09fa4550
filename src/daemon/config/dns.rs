//! The settings of the node's name server, and what the name servers of other nodes need to know
//! about it.

use std::net::{IpAddr, SocketAddr};

use gossip_cdn_dns::{DEFAULT_RATE, DnsConfig};

use super::{ConfigError, NodeArgs};

/// The only port at which resolvers ask.
const PORT: u16 = 53;

/// Returns the DNS settings. `rate` is the value of `--rate dns`, if that is set.
pub(super) fn read(args: &NodeArgs, rate: Option<u32>) -> Result<DnsConfig, ConfigError> {
    if args.dns.is_empty() && (rate.is_some() || args.geo_database.is_some()) {
        return Err(ConfigError(
            "--geo-database and --rate dns are settings of a name server: add --dns, or remove \
             them"
                .into(),
        ));
    }

    let listen = args.dns.iter().map(|text| parse_listen_address(text));
    let public = args
        .public_address
        .iter()
        .map(|text| parse_public_address(text));
    Ok(DnsConfig {
        listen: listen.collect::<Result<_, _>>()?,
        rate: rate.unwrap_or(DEFAULT_RATE),
        geo_database: args.geo_database.clone(),
        public_addresses: public.collect::<Result<_, _>>()?,
        zone: args.zone.clone(),
        location: args.location,
    })
}

/// Parses a value of `--dns`: an IP address, with or without a port.
fn parse_listen_address(text: &str) -> Result<SocketAddr, ConfigError> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok(address);
    }
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, PORT));
    }
    Err(ConfigError(format!(
        "--dns {text}: give an address of this machine, such as 203.0.113.7 or 0.0.0.0:53"
    )))
}

/// Parses a value of `--public-address`: an IP address to which a visitor can connect.
fn parse_public_address(text: &str) -> Result<IpAddr, ConfigError> {
    match text.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) if !ip.is_unspecified() && !ip.is_multicast() => Ok(ip),
        _ => Err(ConfigError(format!(
            "--public-address {text}: give an IP address without a port, such as 203.0.113.7"
        ))),
    }
}
