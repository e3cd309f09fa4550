//! What a node says about itself when a name server probes it, and whether that lets it be named.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use awc::http::{Method, Uri};
use futures_util::future::{join, join_all};
use gossip_cdn_platform::address::is_private;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_runtime::owner_calls::OwnerCall;
use gossip_cdn_schema::site::dns::{DnsNode, DnsResponse};
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_service::{Error, Service};
use serde::{Deserialize, Serialize};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::{Dns, Location};

/// How long a probe may take. It needs three round trips, which take a second to the other side of
/// the Earth.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node may take to resolve its advertised name, or to ask its core, before it goes by
/// what it knew.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(300);
/// The largest profile, in bytes.
const MAX_PROFILE: usize = 64 << 10;
/// Why a node that is silent is not named.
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
    /// Describes this node. `ready` tells whether its store works.
    pub async fn profile(&self, service: &Service, ready: &Ready) -> Result<Profile, Error> {
        let obstacle = service.obstacle(ready).await?.map(|(_, why)| why);
        Ok(Profile {
            obstacle,
            ..self.profile_if_ready(service).await
        })
    }

    pub(crate) async fn profile_if_ready(&self, service: &Service) -> Profile {
        let config = &self.config;
        let is_inferred = config.public_addresses.is_empty();
        let addresses = match timeout(LOCAL_TIMEOUT, service.is_hidden()).await {
            Ok(Ok(true)) => Vec::new(),
            _ if is_inferred => self.infer_addresses(&service.settings.address).await,
            _ => config.public_addresses.clone(),
        };
        let served = || {
            self.snapshot()
                .map(|snapshot| snapshot.challenges.clone())
                .unwrap_or_default()
        };
        Profile {
            name: service.settings.name.clone(),
            addresses,
            is_inferred,
            zone: config.zone.clone(),
            location: config.location,
            obstacle: None,
            challenges: self.challenges.lock().clone(),
            served: (!config.listen.is_empty()).then(served),
        }
    }

    async fn infer_addresses(&self, advertised: &str) -> Vec<IpAddr> {
        let url: Uri = advertised.parse().unwrap_or_default();
        if let Ok(Ok(found)) = timeout(
            LOCAL_TIMEOUT,
            lookup_host((url.host().unwrap_or_default().trim_matches(['[', ']']), 0)),
        )
        .await
        {
            *self.inferred_addresses.lock() = found.map(|address| address.ip()).collect();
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
        let mut nodes = Vec::from_iter(profiles.into_iter().map(|(id, profile)| {
            DnsNode {
                id: id.to_string(),
                left_out: profile
                    .why_left_out(settings.withheld.contains(&id))
                    .map(str::to_owned),
                name: profile.name,
                zone: profile.zone,
                addresses: profile.addresses,
                name_server: profile.served.is_some(),
            }
        }));
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(DnsResponse {
            domains: settings.domains,
            nodes,
        })
    }
}

impl Profile {
    /// Why the node is not named while others are.
    pub(crate) fn why_left_out(&self, is_withheld: bool) -> Option<&str> {
        let withheld = is_withheld.then_some("It is withheld.");
        let unreachable = self
            .addresses
            .is_empty()
            .then_some("It is behind a relay, or needs --public-address.");
        withheld.or(self.obstacle.as_deref()).or(unreachable)
    }
}

/// Removes the inferred addresses that fewer visitors can reach than some other node's. Otherwise a
/// node in a private network would be named to the Internet, because the name servers reach it.
pub(crate) fn keep_reachable_addresses(profiles: &mut BTreeMap<NodeId, Profile>) {
    let audience = |address: &IpAddr| (!address.is_loopback(), !is_private(*address));
    let widest = profiles
        .values()
        .flat_map(|profile| &profile.addresses)
        .map(audience)
        .max();
    for profile in profiles.values_mut().filter(|profile| profile.is_inferred) {
        profile
            .addresses
            .retain(|address| Some(audience(address)) == widest);
    }
}

/// Asks a node for its profile. The connection is not kept, so the next probe has to be accepted as
/// a visitor would be.
pub(crate) async fn probe(service: &Service, target: &Target) -> Option<Profile> {
    let asking = async {
        let request = service
            .peers
            .request(Method::GET, service.id(), target, OwnerCall::Probe)
            .force_close();
        request
            .send()
            .await
            .ok()
            .filter(|response| response.status().is_success())?
            .json()
            .limit(MAX_PROFILE)
            .await
            .ok()
    };
    timeout(PROBE_TIMEOUT, asking).await.ok()?
}

/// Probes the other nodes of the owner. One that does not answer gets a profile that says so.
pub(crate) async fn probe_others(service: &Service) -> Result<BTreeMap<NodeId, Profile>, Error> {
    let silent = |target: Target| Profile {
        name: target.address,
        obstacle: Some(SILENT.to_owned()),
        ..Profile::default()
    };
    let members = service.own_members().await?.into_iter();
    let probes = members.map(async |(id, _, target)| {
        (
            id,
            probe(service, &target)
                .await
                .unwrap_or_else(|| silent(target)),
        )
    });
    Ok(join_all(probes).await.into_iter().collect())
}
