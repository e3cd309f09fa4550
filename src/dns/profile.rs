//! What a node says about itself when a name server probes it, and whether it may be in DNS
//! answers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use awc::http::{Method, Uri};
use futures_util::future::{join, join_all};
use gossip_cdn_platform::address::is_private;
use gossip_cdn_platform::net;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_runtime::owner_calls::OwnerCall;
use gossip_cdn_schema::site::dns::{DnsNode, DnsResponse};
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_service::{Error, Service};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{Dns, Location};

/// How long a probe may take. It needs three round trips, which take a second to the other side of
/// the Earth.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node may take to resolve its advertised name, or to ask its core, before it uses
/// what it already knows.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(300);
/// The largest profile, in bytes.
const MAX_PROFILE: usize = 64 << 10;
/// Why a node that does not answer its probes is left out.
pub(crate) const SILENT: &str = "It does not answer.";

/// The answer to an [`OwnerCall::Probe`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    pub(crate) name: String,
    /// Where visitors reach the node. A hidden node has none.
    pub(crate) addresses: Vec<IpAddr>,
    /// Whether these are only the addresses that other nodes use, and the operator has not chosen
    /// them.
    pub(crate) is_inferred: bool,
    /// The host names of the API in its configuration.
    pub(crate) hosts: Vec<String>,
    pub(crate) zone: Option<String>,
    pub(crate) location: Option<Location>,
    /// Why `/readyz` fails, if it does.
    pub(crate) obstacle: Option<String>,
    /// The challenges of its pending orders.
    pub(crate) challenges: BTreeSet<String>,
    /// The challenges that its name server answers with; `None` if it has no name server.
    pub(crate) served: Option<BTreeSet<String>>,
}

impl Dns {
    /// Describes this node, including why it is not ready, if so. `ready` says whether its store
    /// works.
    pub async fn profile(&self, service: &Service, ready: &Ready) -> Result<Profile, Error> {
        let obstacle = service.obstacle(ready).await?;
        let mut profile = self.profile_assuming_ready(service).await;
        profile.obstacle = obstacle.map(|(_, why)| why);
        Ok(profile)
    }

    /// Describes this node without checking whether it is ready.
    pub(crate) async fn profile_assuming_ready(&self, service: &Service) -> Profile {
        let config = &self.config;
        // A hidden node can be reached only through relays, so it has no address for visitors.
        let is_hidden = matches!(
            timeout(LOCAL_TIMEOUT, service.is_hidden()).await,
            Ok(Ok(true))
        );
        let is_inferred = config.public_addresses.is_empty();
        let addresses = if is_hidden {
            Vec::new()
        } else if is_inferred {
            self.infer_addresses(&service.settings.address).await
        } else {
            config.public_addresses.clone()
        };
        Profile {
            name: service.settings.name.clone(),
            addresses,
            is_inferred,
            hosts: service.settings.own_names.clone(),
            zone: config.zone.clone(),
            location: config.location,
            obstacle: None,
            challenges: self.challenges.lock().clone(),
            served: self.served_challenges(),
        }
    }

    /// Returns the challenges that this node's name server serves, or `None` if it runs none.
    fn served_challenges(&self) -> Option<BTreeSet<String>> {
        if self.config.listen.is_empty() {
            return None;
        }
        match self.snapshot() {
            Some(snapshot) => Some(snapshot.challenges.clone()),
            None => Some(BTreeSet::new()),
        }
    }

    /// Resolves the host in this node's `advertised` URL. If that fails or is slow, returns the
    /// addresses from the last successful lookup.
    async fn infer_addresses(&self, advertised: &str) -> Vec<IpAddr> {
        let url: Uri = advertised.parse().unwrap_or_default();
        let authority = format!("{}:0", url.host().unwrap_or_default());
        if let Ok(Ok(addresses)) = timeout(LOCAL_TIMEOUT, net::resolve(&authority)).await {
            *self.inferred_addresses.lock() = addresses.iter().map(SocketAddr::ip).collect();
        }
        self.inferred_addresses.lock().clone()
    }

    /// Probes all nodes of the owner now, and returns them with the domains.
    pub async fn describe(&self, service: &Service, ready: &Ready) -> Result<DnsResponse, Error> {
        let settings = service.owner_settings()?;
        let (own, others) = join(self.profile(service, ready), probe_others(service)).await;
        let mut profiles = others?;
        profiles.insert(service.id(), own?);
        keep_reachable_addresses(&mut profiles);

        let mut nodes = Vec::new();
        for (id, profile) in profiles {
            let is_withheld = settings.withheld.contains(&id);
            nodes.push(DnsNode {
                id: id.to_string(),
                left_out: profile.why_left_out(is_withheld).map(str::to_owned),
                name: profile.name,
                zone: profile.zone,
                addresses: profile.addresses,
                name_server: profile.served.is_some(),
            });
        }
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(DnsResponse {
            domains: settings.domains,
            nodes,
        })
    }
}

impl Profile {
    /// Returns whether visitors can be sent to the node: it is ready, and has an address.
    pub(crate) fn is_usable(&self) -> bool {
        self.obstacle.is_none() && !self.addresses.is_empty()
    }

    /// Returns why the node is left out of DNS answers, or `None` if it is in them.
    fn why_left_out(&self, is_withheld: bool) -> Option<&str> {
        if is_withheld {
            Some("It is withheld.")
        } else if let Some(obstacle) = &self.obstacle {
            Some(obstacle)
        } else if self.addresses.is_empty() {
            Some("It is behind a relay, or needs --public-address.")
        } else {
            None
        }
    }
}

/// From where an address can be reached, in the order of increasing reach.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Loopback,
    Private,
    Public,
}

impl Reach {
    fn of(address: IpAddr) -> Self {
        if address.is_loopback() {
            Self::Loopback
        } else if is_private(address) {
            Self::Private
        } else {
            Self::Public
        }
    }
}

/// Keeps only those inferred addresses that are as widely reachable (public, private or loopback)
/// as the best address of any node. An address is inferred if it comes from a node's URL rather
/// than from `--public-address`.
///
/// Otherwise visitors from the Internet would be sent to a node in a private network, only because
/// the name servers reach it.
pub(crate) fn keep_reachable_addresses(profiles: &mut BTreeMap<NodeId, Profile>) {
    let all_addresses = profiles.values().flat_map(|profile| &profile.addresses);
    let Some(widest) = all_addresses.copied().map(Reach::of).max() else {
        return;
    };
    for profile in profiles.values_mut() {
        if profile.is_inferred {
            profile
                .addresses
                .retain(|address| Reach::of(*address) == widest);
        }
    }
}

/// Asks a node for its profile. Returns `None` if it does not answer in time.
pub(crate) async fn probe(service: &Service, target: &Target) -> Option<Profile> {
    let asking = async {
        // The connection is not kept, so that the next probe tests whether the node accepts new
        // connections, as it must for a visitor.
        let request = service
            .peers
            .request(Method::GET, service.id(), target, OwnerCall::Probe)
            .force_close();
        let mut response = request.send().await.ok()?;
        if !response.status().is_success() {
            return None;
        }
        response.json().limit(MAX_PROFILE).await.ok()
    };
    timeout(PROBE_TIMEOUT, asking).await.ok()?
}

/// Probes the other nodes of the owner concurrently. A node that does not answer gets a profile
/// that says so.
pub(crate) async fn probe_others(service: &Service) -> Result<BTreeMap<NodeId, Profile>, Error> {
    let members = service.own_members().await?;
    let probes = members.into_iter().map(async |(id, _, target)| {
        let answer = probe(service, &target).await;
        let profile = answer.unwrap_or_else(|| Profile {
            name: target.address,
            obstacle: Some(SILENT.to_owned()),
            ..Profile::default()
        });
        (id, profile)
    });
    Ok(join_all(probes).await.into_iter().collect())
}
