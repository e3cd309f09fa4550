//! Probes the nodes, and makes the snapshot from which the name server answers.
//!
//! 1. Each name server probes each node of its owner, whatever gossip says: a node can gossip while
//!    its HTTP workers hang.
//! 2. A node is left out while it says that it is not ready, or two of its last four probes got no
//!    answer.
//! 3. Another thread reads the store and the core. If they hang, the probes go on with what was
//!    read last.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_service::readiness::joining::Duty;
use gossip_cdn_service::{Error, Service};
use tokio::time::sleep;

use crate::Dns;
use crate::domain::Domain;
use crate::profile::{PROBE_TIMEOUT, Profile, SILENT, keep_reachable_addresses, probe};
use crate::reply::Snapshot;
use crate::steering::Candidate;

/// The time from one round of probes to the next.
const ROUND: Duration = Duration::from_secs(2);
/// How often the settings and the members are read.
const REFRESH: Duration = Duration::from_millis(500);

/// What the store and the core say.
pub(crate) struct Inputs {
    domains: Arc<[Domain]>,
    /// The other nodes of the owner.
    others: BTreeMap<NodeId, Target>,
    /// Those that still have an old network secret, and so must not get certificates.
    outdated: BTreeSet<NodeId>,
    withheld: BTreeSet<NodeId>,
}

/// What the probes have found out about a node.
#[derive(Default)]
struct Health {
    /// Its last answer.
    profile: Profile,
    /// For each of the last probes, whether it got no answer.
    missed: [bool; 4],
}

impl Health {
    fn on_probe(&mut self, answer: Option<Profile>) {
        self.missed.rotate_right(1);
        self.missed[0] = answer.is_none();
        if let Some(profile) = answer {
            self.profile = profile;
        }
        if self.missed.iter().filter(|is_missed| **is_missed).count() >= 2 {
            self.profile.obstacle = Some(SILENT.to_owned());
            self.profile.challenges.clear();
        }
    }
}

impl Dns {
    /// Keeps reading the domains and the members for the name server. Never returns.
    pub async fn follow_settings(&self, service: &Service) {
        loop {
            if let Ok(inputs) = read_inputs(service).await {
                *self.inputs.lock() = Some(Arc::new(inputs));
            }
            sleep(REFRESH).await;
        }
    }

    /// Keeps the snapshot up to date. `own_address` leads to this node's HTTP server. Never
    /// returns.
    pub(crate) async fn monitor(&self, service: &Service, own_address: SocketAddr) {
        let mut nodes = BTreeMap::<NodeId, Health>::new();
        loop {
            let Some(inputs) = self.inputs.lock().clone() else {
                sleep(REFRESH).await;
                continue;
            };
            let round = sleep(ROUND);
            let others = inputs
                .others
                .iter()
                .map(async |(id, target)| (*id, probe(service, target).await));
            let (own, others) =
                join(self.probe_itself(service, own_address), join_all(others)).await;
            let mut before = std::mem::take(&mut nodes);
            for (id, answer) in others.into_iter().chain([(service.id(), own)]) {
                let health = nodes
                    .entry(id)
                    .or_insert(before.remove(&id).unwrap_or_default());
                let was_ready = health.profile.obstacle.is_none();
                health.on_probe(answer);
                match (was_ready, &health.profile.obstacle) {
                    (true, Some(why)) => {
                        tracing::info!(node = %id, why, "the name server leaves a node out")
                    }
                    (false, None) => {
                        tracing::info!(node = %id, "the name server finds a node ready again")
                    }
                    _ => {}
                }
            }
            *self.snapshot.lock() = Some(Arc::new(snapshot_of(&nodes, &inputs)));
            round.await;
        }
    }

    async fn probe_itself(&self, service: &Service, address: SocketAddr) -> Option<Profile> {
        service.shutdown.on_probe();
        let request = awc::Client::new()
            .get(format!("http://{address}/readyz"))
            .timeout(PROBE_TIMEOUT)
            .force_close();
        let (response, profile) = join(request.send(), self.profile_if_ready(service)).await;
        let obstacle =
            (!response.ok()?.status().is_success()).then(|| "It is not ready.".to_owned());
        Some(Profile {
            obstacle,
            ..profile
        })
    }
}

async fn read_inputs(service: &Service) -> Result<Inputs, Error> {
    // A node that lacks records would deny that names exist.
    service.settings.joining.check(Duty::Clients)?;
    let settings = service.owner_settings()?;
    let hosts = Vec::from_iter(service.sites.by_domain().into_keys());
    let domains = settings
        .domains
        .iter()
        .filter_map(|(name, domain)| Domain::new(name, domain, &hosts).ok())
        .collect();
    let mut inputs = Inputs {
        domains,
        others: BTreeMap::new(),
        outdated: BTreeSet::new(),
        withheld: settings.withheld,
    };
    for (id, _, target) in service.own_members().await? {
        inputs.others.insert(id, target);
        if service.settings.is_locked && !service.shares_secrets(id).await? {
            inputs.outdated.insert(id);
        }
    }
    Ok(inputs)
}

fn snapshot_of(nodes: &BTreeMap<NodeId, Health>, inputs: &Inputs) -> Snapshot {
    let mut profiles = nodes
        .iter()
        .map(|(id, health)| (*id, health.profile.clone()))
        .collect();
    keep_reachable_addresses(&mut profiles);
    let mut snapshot = Snapshot {
        domains: Arc::clone(&inputs.domains),
        candidates: Vec::new(),
        challenges: BTreeSet::new(),
    };
    // If only withheld nodes are left, they are still better than those that do not work.
    let can_withhold = profiles
        .iter()
        .any(|(id, profile)| profile.why_left_out(inputs.withheld.contains(id)).is_none());
    for (id, profile) in profiles {
        let is_ready = profile
            .why_left_out(can_withhold && inputs.withheld.contains(&id))
            .is_none();
        let Profile {
            addresses,
            zone,
            location,
            challenges,
            ..
        } = profile;
        if !inputs.outdated.contains(&id) {
            snapshot.challenges.extend(challenges);
        }
        if !addresses.is_empty() {
            snapshot.candidates.push(Candidate {
                addresses,
                zone,
                location,
                is_ready,
            });
        }
    }
    snapshot
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For probes that are answered (`+`) or not (`-`), whether the node is named after each.
    fn verdicts(probes: &str) -> String {
        let mut health = Health::default();
        let verdict = |probe| {
            health.on_probe((probe == '+').then(Profile::default));
            if health.profile.obstacle.is_none() {
                '+'
            } else {
                '-'
            }
        };
        probes.chars().map(verdict).collect()
    }

    #[test]
    fn one_lost_probe_is_forgiven_but_not_every_second_one() {
        assert_eq!(verdicts("+-+++-+"), "+++++++");
        assert_eq!(verdicts("+---+++"), "++----+");
        assert_eq!(verdicts("+-+-+-+"), "+++----");
    }
}
