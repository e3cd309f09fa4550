//! Tells the clients near a server that needs no key from strangers on the Internet.
//!
//! 1. Loopback, private ranges, the machine's own subnets and the addresses of members are near.
//! 2. A request is near only if every address at which it may have begun is. So a proxy does not
//!    make its clients near, whether it is trusted or not, and no header helps a stranger.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use actix_web::HttpRequest;
use gossip_cdn_platform::address::is_private;
use gossip_cdn_platform::host;
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::transport::TrustedProxies;

/// For how long the subnets and the members are reused, so that strangers cause little work.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// Any port serves to ask the system for a route.
const DISCARD_PORT: u16 = 9;

/// The addresses that are near a server.
pub struct Vicinity {
    list_members: Box<dyn Fn() -> Vec<IpAddr> + Send + Sync>,
    /// `None` until the first request from a public address.
    known: Mutex<Option<Known>>,
}

/// The public addresses that were near at one time.
struct Known {
    since: Instant,
    subnets: Vec<IpNet>,
    members: BTreeSet<IpAddr>,
}

impl Vicinity {
    /// Creates the vicinity of a server. `list_members` returns the present addresses of the
    /// members of its network.
    pub fn new(list_members: impl Fn() -> Vec<IpAddr> + Send + Sync + 'static) -> Self {
        Self {
            list_members: Box::new(list_members),
            known: Mutex::default(),
        }
    }

    /// Returns an address that is not near, and from which `request` may come.
    pub fn stranger_behind(&self, request: &HttpRequest) -> Option<IpAddr> {
        let no_proxies = TrustedProxies::default();
        let proxies = request.app_data().unwrap_or(&no_proxies);
        proxies
            .possible_senders_of(request.head())
            .find(|address| !self.is_near(*address))
    }

    /// Returns whether `address`, which must be in its canonical form, is near.
    fn is_near(&self, address: IpAddr) -> bool {
        if address.is_loopback() || is_private(address) {
            return true;
        }
        let own = host::current().local_ip_towards(SocketAddr::new(address, DISCARD_PORT));
        // The route of a tunnel looks like a subnet, but this machine has no address in it.
        let has_both = |subnet: &IpNet| {
            subnet.contains(&address) && own.is_some_and(|own| subnet.contains(&own))
        };

        let mut known = self.known.lock();
        known.take_if(|known| known.since.elapsed() >= FRESH_FOR);
        let known = known.get_or_insert_with(|| self.look_around());
        own == Some(address)
            || known.members.contains(&address)
            || known.subnets.iter().any(has_both)
    }

    fn look_around(&self) -> Known {
        let subnets = host::current().subnets().into_iter();
        let members = (self.list_members)();
        Known {
            since: Instant::now(),
            subnets: subnets
                .filter_map(|(address, prefix)| IpNet::new(address, prefix).ok())
                .collect(),
            members: members.iter().map(IpAddr::to_canonical).collect(),
        }
    }
}
