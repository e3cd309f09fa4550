//! Chooses the address on which a node listens, and the address that it advertises to other nodes.
//!
//! 1. Without `--listen`, a node listens on loopback. A locked node that knows of a node on another
//!    machine listens on all interfaces instead.
//! 2. A node does not start if it would advertise a loopback address to a node on another machine.
//! 3. A node that listens on a wildcard address advertises the local address that has a route to
//!    the nodes it knows of. If those are all on loopback, it uses the address of the default
//!    route. If it knows of none, a locked node does the same, and an open node requires
//!    `--advertise`.
//! 4. A node with `--peers` that listens on all IPv4 addresses also listens on IPv6 if its peers
//!    may need that.

use std::net::{
    IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket,
};
use std::time::Duration;

use awc::http::Uri;
use gossip_cdn_protocol::MemberState;
use gossip_cdn_server::serve;
use gossip_cdn_store::Store;
use tokio::task::spawn_blocking;

use crate::StartError;
use crate::config::NodeConfig;
use crate::enrolment::known_members;

/// How often a starting node checks whether the network is up.
const NETWORK: Duration = Duration::from_secs(2);
/// Addresses that are reserved for documentation (RFC 5737, RFC 3849), so only a default route
/// leads to them.
const UNROUTED: [&str; 2] = ["198.51.100.1:9", "[2001:db8::1]:9"];

/// The address that a node advertises.
pub(super) struct Advertised {
    /// The base URL.
    pub(super) url: String,
    /// The node has found no address, and advertises the loopback address instead.
    pub(super) is_unknown: bool,
}

/// The nodes that a starting node will call.
pub(super) struct Contacts {
    /// Their base URLs.
    urls: Vec<String>,
    is_locked: bool,
}

impl Contacts {
    /// `store` is the node's data folder, unless that is new or not open yet.
    pub(super) fn of(config: &NodeConfig, store: Option<&Store>) -> Result<Self, StartError> {
        let credentials = store.and_then(|store| store.identity().node_credentials);
        let is_locked = config.locks() || !config.peers.is_empty() || credentials.is_some();
        let mut urls = config.bootstraps_in_use(is_locked).to_vec();
        urls.extend(config.peers.iter().map(|peer| format!("http://{peer}")));
        urls.extend(
            config
                .join
                .iter()
                .flatten()
                .flat_map(|invitation| &invitation.entrances)
                .map(|entrance| entrance.address.clone()),
        );
        let members = store.map(known_members).transpose()?.unwrap_or_default();
        if members.is_empty() {
            urls.extend(
                credentials
                    .into_iter()
                    .flat_map(|credentials| credentials.entrances)
                    .map(|entrance| entrance.address),
            );
        }
        urls.extend(
            members
                .into_iter()
                .filter(|member| member.state != MemberState::Forgotten)
                .map(|member| member.address),
        );
        Ok(Self { urls, is_locked })
    }

    /// Returns a listener that the contacts can reach: the given one, or one on all interfaces
    /// instead of the default.
    pub(super) async fn listener(
        &self,
        config: &NodeConfig,
        listener: TcpListener,
    ) -> Result<TcpListener, StartError> {
        let listening = listener.local_addr()?;
        let may_widen = self.is_locked && config.listen.is_none();
        let urls = self.urls.clone();
        let advertise = config.advertise.clone();
        // The system's name lookup can block.
        let chosen =
            spawn_blocking(move || wildcard_for(&urls, listening, may_widen, advertise.as_deref()));
        let mut ip = chosen
            .await
            .map_err(std::io::Error::other)??
            .unwrap_or(listening.ip());
        if ip == Ipv4Addr::UNSPECIFIED && !config.peers.is_empty() && config.lan.is_none() {
            let peers = config.peers.clone();
            if spawn_blocking(move || may_need_ipv6(&peers))
                .await
                .map_err(std::io::Error::other)?
            {
                ip = Ipv6Addr::UNSPECIFIED.into();
            }
        }
        if ip == listening.ip() {
            return Ok(listener);
        }
        drop(listener);
        serve::listen(SocketAddr::new(ip, listening.port())).map_err(StartError::Listen)
    }
}

/// Whether this machine has IPv6, and the peers have no IPv4 address. Names that do not resolve yet
/// are judged by the machine's routes. Blocks.
fn may_need_ipv6(peers: &[String]) -> bool {
    let found = Vec::from_iter(peers.iter().flat_map(|peer| resolve(peer)));
    let lacks_ipv4 = if found.is_empty() {
        route_to(&UNROUTED, true).is_none()
    } else {
        found.iter().all(SocketAddr::is_ipv6)
    };
    lacks_ipv4 && UdpSocket::bind("[::]:0").is_ok()
}

/// The wildcard address on which the node must listen, so that the nodes at `urls` can reach it.
/// `None` if it can stay where it is listening.
fn wildcard_for(
    urls: &[String],
    listening: SocketAddr,
    may_widen: bool,
    advertise: Option<&str>,
) -> Result<Option<IpAddr>, StartError> {
    let is_loopback = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
    // A name that does not resolve yet counts as another machine.
    let remote = || {
        urls.iter()
            .map(|url| (url, resolve(url)))
            .filter(|(_, found)| !found.iter().any(is_on_this_machine))
    };
    let setting = match advertise {
        Some(url) => is_loopback_url(url).then(|| format!("--advertise {url}")),
        None => (is_loopback(&listening) && !may_widen).then(|| format!("--listen {listening}")),
    };
    // A machine without a route may run on loopback, for example to read a backup.
    if let Some(setting) = setting
        && let Some((url, _)) =
            remote().find(|(_, found)| found.iter().any(|address| towards(*address).is_some()))
    {
        let remedy = match advertise {
            Some(_) => "advertise an address that it can reach, or remove the flag",
            None => {
                "use --listen 0.0.0.0:7701, or set --advertise to an address that is forwarded to \
                 this node"
            }
        };
        return Err(StartError::Config(format!(
            "{setting} is a loopback address, so {url} could not reach this node; {remedy}"
        )));
    }
    let first = (may_widen && is_loopback(&listening))
        .then(|| remote().next())
        .flatten();
    let is_ipv6_only =
        |found: &[SocketAddr]| !found.is_empty() && found.iter().all(SocketAddr::is_ipv6);
    Ok(first.map(|(_, found)| {
        if is_ipv6_only(&found) {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        }
    }))
}

/// Whether a URL names loopback by itself. Other names may mean something else on other machines.
fn is_loopback_url(url: &str) -> bool {
    let url: Uri = url.parse().unwrap_or_default();
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost"
        || host
            .parse()
            .is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback() || ip.is_unspecified())
}

/// Chooses the address to advertise. If that needs a route to other nodes, waits for one: names may
/// not resolve yet after a power cut.
pub(super) async fn advertised(
    config: &NodeConfig,
    listening: SocketAddr,
    contacts: Contacts,
) -> Result<Advertised, StartError> {
    if config.advertise.is_some() || !listening.ip().is_unspecified() {
        return Ok(Advertised {
            url: config
                .advertise
                .clone()
                .unwrap_or_else(|| format!("http://{listening}")),
            is_unknown: false,
        });
    }
    let Contacts {
        urls: mut others,
        is_locked,
    } = contacts;
    others.extend(config.lan.map(|lan| lan.to_string()));
    if others.is_empty() && !is_locked {
        return Err(StartError::Config(format!(
            "--listen {listening} is a wildcard address, and without a bootstrap node or --lan \
             the node cannot detect its own address: set it with --advertise"
        )));
    }
    let is_ipv4 = listening.is_ipv4();
    let routed = if others.is_empty() {
        None
    } else {
        Some(wait_for_route(others, is_ipv4).await?)
    };
    // Nodes on other machines may join later, and they cannot use a loopback address.
    let found = routed
        .filter(|ip| !ip.is_loopback())
        .or_else(|| default_route(is_ipv4))
        .or(routed);
    let loopback = if is_ipv4 {
        IpAddr::from(Ipv4Addr::LOCALHOST)
    } else {
        Ipv6Addr::LOCALHOST.into()
    };
    let address = SocketAddr::new(found.unwrap_or(loopback), listening.port());
    tracing::info!(%address, "listening on all interfaces; chose an address to advertise to other nodes (--advertise sets another)");
    Ok(Advertised {
        url: format!("http://{address}"),
        is_unknown: found.is_none(),
    })
}

/// The address of this machine that leads to the internet, if it has a default route.
pub(crate) fn default_route(is_ipv4: bool) -> Option<IpAddr> {
    route_to(&UNROUTED, is_ipv4)
}

/// Waits until [`route_to`] finds a route.
async fn wait_for_route(others: Vec<String>, is_ipv4: bool) -> Result<IpAddr, StartError> {
    let mut is_logged = false;
    loop {
        let asked = others.clone();
        // The system's name lookup can block.
        let found = spawn_blocking(move || route_to(&asked, is_ipv4)).await;
        if let Some(ip) = found.map_err(std::io::Error::other)? {
            return Ok(ip);
        }
        if !is_logged {
            tracing::warn!(
                "no route to {} yet, so the address to advertise is unknown; waiting for a route \
                 (--advertise sets the address)",
                others.join(" or ")
            );
            is_logged = true;
        }
        tokio::time::sleep(NETWORK).await;
    }
}

/// The address of this machine that leads to the first of these hosts. It is loopback only if no
/// other route exists.
fn route_to(hosts: &[impl AsRef<str>], is_ipv4: bool) -> Option<IpAddr> {
    let addresses = hosts
        .iter()
        .flat_map(|host| resolve(host.as_ref()))
        .filter(|address| !is_ipv4 || address.is_ipv4());
    let mut routes = addresses.filter_map(towards);
    let first = routes.next()?;
    Some(if first.is_loopback() {
        routes.find(|ip| !ip.is_loopback()).unwrap_or(first)
    } else {
        first
    })
}

/// The addresses of a base URL or an authority, whose port is 80 unless it names another. Blocks.
pub(crate) fn resolve(url: &str) -> Vec<SocketAddr> {
    let authority = url
        .split_once("://")
        .map_or(url, |(_, authority)| authority);
    let has_port = authority
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let found = if has_port {
        authority.to_socket_addrs()
    } else {
        format!("{authority}:80").to_socket_addrs()
    };
    found.into_iter().flatten().collect()
}

/// The address of this machine that leads to `destination`.
fn towards(destination: SocketAddr) -> Option<IpAddr> {
    // Connecting a datagram socket sends nothing, but makes the system choose the local address for
    // that destination.
    let socket = UdpSocket::bind(if destination.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })
    .ok()?;
    socket.connect(destination).ok()?;
    socket
        .local_addr()
        .ok()
        .map(|address| address.ip().to_canonical())
}

/// The system reaches an address of its own from that same address, or from loopback.
fn is_on_this_machine(address: &SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    ip.is_loopback() || towards(*address).is_some_and(|local| local == ip || local.is_loopback())
}
