//! Chooses the address that a node advertises to other nodes.
//!
//! A node that listens on a wildcard address advertises the local address that has a route to the nodes it knows of. If
//! it knows of none, a locked node uses the address of the default route, and an open node requires `--advertise`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use gossip_cdn_protocol::MemberState;
use gossip_cdn_store::Store;
use tokio::task::spawn_blocking;

use crate::StartError;
use crate::config::{Join, NodeConfig};
use crate::enrolment::known_members;

/// How often a starting node checks whether the network is up.
const NETWORK: Duration = Duration::from_secs(2);
/// Addresses that are reserved for documentation (RFC 5737, RFC 3849), so only a default route leads to them.
const UNROUTED: [&str; 2] = ["198.51.100.1:9", "[2001:db8::1]:9"];

/// The address that a node advertises.
pub(super) struct Advertised {
    /// The base URL.
    pub(super) url: String,
    /// The node has found no address, and advertises the loopback address instead.
    pub(super) is_unknown: bool,
}

/// Chooses the address. If that needs a route to other nodes, waits for one: names may not resolve yet after a power
/// cut. `store` is the node's data folder, unless that is new.
pub(super) async fn advertised(config: &NodeConfig, listening: SocketAddr, store: Option<&Store>) -> Result<Advertised, StartError> {
    if config.advertise.is_some() || !listening.ip().is_unspecified() {
        return Ok(Advertised { url: config.advertise.clone().unwrap_or_else(|| format!("http://{listening}")), is_unknown: false });
    }
    let credentials = store.and_then(|store| store.identity().node_credentials);
    let is_locked = config.locks() || credentials.is_some();
    let mut urls = config.bootstraps_in_use(is_locked).to_vec();
    urls.extend(config.join.iter().flatten().flat_map(Join::addresses));
    urls.extend(credentials.into_iter().flat_map(|credentials| credentials.entrances).map(|entrance| entrance.address));
    let members = store.map(known_members).transpose()?.into_iter().flatten();
    urls.extend(members.filter(|member| member.state != MemberState::Forgotten).map(|member| member.address));
    let authorities = urls.iter().map(|url| url.split_once("://").map_or(url.as_str(), |(_, authority)| authority).to_owned());
    let others: Vec<String> = authorities.chain(config.lan.map(|lan| lan.to_string())).collect();
    if others.is_empty() && !is_locked {
        return Err(StartError::Config(format!(
            "--listen {listening} is a wildcard address, and without a bootstrap node or --lan the node cannot detect \
             its own address: set it with --advertise"
        )));
    }
    let is_ipv4 = listening.is_ipv4();
    let routed = if others.is_empty() { None } else { Some(wait_for_route(others, is_ipv4).await?) };
    // Nodes on other machines may join later, and they cannot use a loopback address.
    let default_route = || UNROUTED.iter().find_map(|authority| towards(authority, is_ipv4));
    let found = routed.filter(|ip| !is_locked || !ip.is_loopback()).or_else(default_route).or(routed);
    let loopback = if is_ipv4 { IpAddr::from(Ipv4Addr::LOCALHOST) } else { Ipv6Addr::LOCALHOST.into() };
    let address = SocketAddr::new(found.unwrap_or(loopback), listening.port());
    tracing::info!(%address, "listening on all interfaces; chose an address to advertise to other nodes (--advertise sets another)");
    Ok(Advertised { url: format!("http://{address}"), is_unknown: found.is_none() })
}

/// The local address that leads to the first of these hosts that has a route.
async fn wait_for_route(others: Vec<String>, is_ipv4: bool) -> Result<IpAddr, StartError> {
    let mut is_logged = false;
    loop {
        let asked = others.clone();
        // The system's name lookup can block.
        let found = spawn_blocking(move || asked.iter().find_map(|authority| towards(authority, is_ipv4))).await;
        if let Some(ip) = found.map_err(std::io::Error::other)? {
            return Ok(ip);
        }
        if !is_logged {
            tracing::warn!(
                "no route to {} yet, so the address to advertise is unknown; waiting for a route (--advertise sets the address)",
                others.join(" or ")
            );
            is_logged = true;
        }
        tokio::time::sleep(NETWORK).await;
    }
}

/// The address of this machine that leads to `authority`, whose port is 80 unless it names another.
fn towards(authority: &str, is_ipv4: bool) -> Option<IpAddr> {
    // Connecting a datagram socket sends nothing, but makes the system choose the local address for that destination.
    let socket = UdpSocket::bind(if is_ipv4 { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(authority).or_else(|_| socket.connect(format!("{authority}:80"))).ok()?;
    socket.local_addr().ok().map(|address| address.ip().to_canonical())
}
