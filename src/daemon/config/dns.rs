//! The settings of the node's name server, and what the node says about itself to those of others.

use std::net::{IpAddr, SocketAddr};

use gossip_cdn_dns::{DEFAULT_RATE, DnsConfig};

use super::{ConfigError, NodeArgs, stronger};

/// The only port at which resolvers ask.
const PORT: u16 = 53;

pub(super) fn read(
    flags: &NodeArgs,
    file: &NodeArgs,
    rate: Option<u32>,
) -> Result<DnsConfig, ConfigError> {
    let listen = stronger(flags.dns.clone(), file.dns.clone());
    let public_addresses = stronger(flags.public_address.clone(), file.public_address.clone());
    let geo_database = flags.geo_database.clone().or(file.geo_database.clone());
    if listen.is_empty() && (rate.is_some() || geo_database.is_some()) {
        return Err(ConfigError(
            "--geo-database and --rate dns are settings of a name server: add --dns, or remove \
             them"
                .into(),
        ));
    }
    Ok(DnsConfig {
        listen: listen
            .iter()
            .map(|text| listen_address(text))
            .collect::<Result<_, _>>()?,
        rate: rate.unwrap_or(DEFAULT_RATE),
        geo_database,
        public_addresses: public_addresses
            .iter()
            .map(|text| public_address(text))
            .collect::<Result<_, _>>()?,
        zone: flags.zone.clone().or(file.zone.clone()),
        location: flags.location.or(file.location),
    })
}

fn listen_address(text: &str) -> Result<SocketAddr, ConfigError> {
    let address = text
        .parse()
        .or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, PORT)));
    address.map_err(|_| {
        ConfigError(format!(
            "--dns {text}: give an address of this machine, such as 203.0.113.7 or 0.0.0.0:53"
        ))
    })
}

fn public_address(text: &str) -> Result<IpAddr, ConfigError> {
    let address = text
        .parse()
        .ok()
        .map(|ip: IpAddr| ip.to_canonical())
        .filter(|ip| !ip.is_unspecified() && !ip.is_multicast());
    address.ok_or_else(|| {
        ConfigError(format!(
            "--public-address {text}: give an IP address without a port, such as 203.0.113.7"
        ))
    })
}
