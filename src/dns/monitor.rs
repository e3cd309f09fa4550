//! Probes the nodes, and makes the snapshot from which the name server answers.
//!
//! 1. Each name server probes each node of its owner, whatever gossip says: a node can gossip while
//!    its HTTP workers hang.
//! 2. A node is left out while it says that it is not ready, or two of its last four probes got no
//!    answer.
//! 3. Another thread reads the store and the core. If they hang, the probes go on with what was
//!    read last.
//! 4. The first snapshot does not wait for slow nodes, because queries wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use gossip_cdn_platform::http::ClientSettings;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::model::owner::dns::DomainSettings;
use gossip_cdn_service::readiness::joining::Duty;
use gossip_cdn_service::{Error, Service};
use tokio::time::{sleep, timeout};

use crate::Dns;
use crate::domain::{Domain, ServedBy};
use crate::profile::{PROBE_TIMEOUT, Profile, SILENT, keep_reachable_addresses, probe};
use crate::reply::Snapshot;
use crate::steering::Candidate;

/// The time from one round of probes to the next.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the settings and the members are read.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// How long the first round waits for its probes. Resolvers give a server about a second.
const FIRST_ROUND: Duration = Duration::from_millis(500);
/// How often a starting name server looks for what it waits for.
const START_INTERVAL: Duration = Duration::from_millis(10);

/// The settings and the members, as they were last read from the store and the core.
pub(crate) struct Inputs {
    names: NameSettings,
    /// The other nodes of the owner.
    others: BTreeMap<NodeId, Target>,
    /// The nodes that still have an old network secret, and so must not get certificates.
    outdated: BTreeSet<NodeId>,
    /// The nodes that the operator has taken out of the answers.
    withheld: BTreeSet<NodeId>,
}

/// The stored settings that decide which names exist.
#[derive(Clone, Default, PartialEq, Eq)]
struct NameSettings {
    domains: BTreeMap<String, DomainSettings>,
    /// The host names of all sites.
    sites: Vec<String>,
    /// The host names of the API at all nodes.
    declared: Vec<String>,
}

/// The domains, with all that they were built from.
#[derive(Default)]
struct BuiltDomains {
    names: NameSettings,
    /// The host names of the API in the configurations of the nodes.
    configured: BTreeSet<String>,
    domains: Arc<[Domain]>,
}

impl BuiltDomains {
    /// Returns the domains for these settings and nodes. They are built again only after a change.
    fn update(&mut self, names: &NameSettings, nodes: &[Candidate]) -> Arc<[Domain]> {
        let configured = nodes.iter().flat_map(|node| node.hosts.clone()).collect();
        if self.names != *names || self.configured != configured {
            self.names = names.clone();
            self.configured = configured;
            self.domains = self.build().into();
        }
        Arc::clone(&self.domains)
    }

    /// Builds each domain, with the host names of the sites and of the API.
    ///
    /// A name of the API that was declared with `host add` leads to all nodes. A name from the
    /// configuration of some nodes leads only to those. For a name of both kinds, the first call of
    /// `steer_api` wins, so the declared names come first.
    fn build(&self) -> Vec<Domain> {
        let mut domains = Vec::new();
        for (name, settings) in &self.names.domains {
            // Only valid settings are stored, and `doctor` reports any others.
            let Ok(mut domain) = Domain::new(name, settings, &self.names.sites) else {
                continue;
            };
            for host in &self.names.declared {
                domain.steer_api(host, ServedBy::AllNodes);
            }
            for host in &self.configured {
                domain.steer_api(host, ServedBy::ConfiguredNodes);
            }
            domains.push(domain);
        }
        domains
    }
}

/// What the probes have found out about a node.
#[derive(Default)]
struct Health {
    /// Its last answer.
    profile: Profile,
    /// For each of the last probes, the newest first, whether it got no answer.
    missed: [bool; 4],
}

impl Health {
    /// Records the answer to a probe, or `None` if there was none. The node counts as silent while
    /// two of its last four probes are unanswered.
    fn on_probe(&mut self, answer: Option<Profile>) {
        self.missed.rotate_right(1);
        self.missed[0] = answer.is_none();
        if let Some(profile) = answer {
            self.profile = profile;
        }
        let misses = self.missed.iter().filter(|is_missed| **is_missed).count();
        if misses >= 2 {
            self.profile.obstacle = Some(SILENT.to_owned());
            self.profile.challenges.clear();
        }
    }

    /// Records the result of a probe of the node `id`, and logs it if the node's readiness changes.
    fn update(&mut self, id: NodeId, answer: Option<Profile>) {
        let was_ready = self.profile.obstacle.is_none();
        self.on_probe(answer);
        match &self.profile.obstacle {
            Some(why) if was_ready => {
                tracing::info!(node = %id, why, "the name server leaves a node out");
            }
            None if !was_ready => {
                tracing::info!(node = %id, "the name server finds a node ready again");
            }
            Some(_) | None => {}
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
            sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Waits for the first snapshot. Returns at once if the node must first get its records from
    /// others.
    ///
    /// Queries wait meanwhile, because a late answer does no harm, while a resolver would avoid the
    /// server for minutes after a SERVFAIL.
    pub(crate) async fn await_snapshot(&self, service: &Service) {
        while self.snapshot().is_none() && service.settings.joining.check(Duty::Clients).is_ok() {
            sleep(START_INTERVAL).await;
        }
    }

    /// Keeps probing all nodes, and rebuilds the snapshot after each round. `own_address` leads to
    /// this node's HTTP server. Never returns.
    pub(crate) async fn monitor(&self, service: &Service, own_address: SocketAddr) {
        let mut nodes = BTreeMap::<NodeId, Health>::new();
        let mut domains = BuiltDomains::default();
        loop {
            let Some(inputs) = self.inputs.lock().clone() else {
                // The thread that calls `read_inputs` has no result yet.
                sleep(START_INTERVAL).await;
                continue;
            };
            let mut duration = PROBE_INTERVAL;
            let is_first_round = nodes.is_empty();
            if is_first_round {
                duration = FIRST_ROUND;
                // Even if no probe is answered, this node knows its own addresses.
                let own = nodes.entry(service.id()).or_default();
                own.profile = self.profile_assuming_ready(service).await;
            }
            // The timer starts now, so that the probes count towards the interval.
            let next_round = sleep(duration);

            // An answer is `None` if the probe has failed or timed out.
            let other_probes = inputs.others.iter().map(async |(id, target)| {
                let answer = timeout(duration, probe(service, target)).await;
                (*id, answer.ok().flatten())
            });
            let own_probe = timeout(duration, self.probe_itself(service, own_address));
            let (own_answer, mut answers) = join(own_probe, join_all(other_probes)).await;
            answers.push((service.id(), own_answer.ok().flatten()));

            // Forget the nodes that are no longer to be probed.
            nodes.retain(|id, _| *id == service.id() || inputs.others.contains_key(id));
            for (id, answer) in answers {
                nodes.entry(id).or_default().update(id, answer);
            }
            let snapshot = snapshot_of(&nodes, &inputs, &mut domains);
            *self.snapshot.lock() = Some(Arc::new(snapshot));
            next_round.await;
        }
    }

    /// Probes this node through its own HTTP server at `address`. Returns `None` if that does not
    /// answer.
    async fn probe_itself(&self, service: &Service, address: SocketAddr) -> Option<Profile> {
        // A node that is stopping waits until the name servers have probed it. This probe by its
        // own name server counts too.
        service.shutdown.on_probe();
        let request = ClientSettings::default()
            .build()
            .get(format!("http://{address}/readyz"))
            .timeout(PROBE_TIMEOUT)
            .force_close();
        let (response, mut profile) =
            join(request.send(), self.profile_assuming_ready(service)).await;
        let status = response.ok()?.status();
        if !status.is_success() {
            profile.obstacle = Some("It is not ready.".to_owned());
        }
        Some(profile)
    }
}

/// Reads the domains and the members. Fails while this node may still lack records, because it
/// would then deny that names exist.
async fn read_inputs(service: &Service) -> Result<Inputs, Error> {
    service.settings.joining.check(Duty::Clients)?;

    let settings = service.owner_settings()?;
    let mut inputs = Inputs {
        names: NameSettings {
            domains: settings.domains,
            sites: service.sites.by_domain().into_keys().collect(),
            declared: settings.hosts.declared.into_keys().collect(),
        },
        others: BTreeMap::new(),
        outdated: BTreeSet::new(),
        withheld: settings.withheld,
    };
    for (id, _, target) in service.own_members().await? {
        inputs.others.insert(id, target);
        // In a closed network, a node that still has an old network secret is outdated. Its ACME
        // challenges are not served, so that it gets no certificates.
        if service.settings.is_locked && !service.shares_secrets(id).await? {
            inputs.outdated.insert(id);
        }
    }
    Ok(inputs)
}

/// Builds the snapshot from which queries are answered: the domains, the nodes that have addresses,
/// and their pending challenges.
fn snapshot_of(
    nodes: &BTreeMap<NodeId, Health>,
    inputs: &Inputs,
    domains: &mut BuiltDomains,
) -> Snapshot {
    let mut profiles: BTreeMap<NodeId, Profile> = nodes
        .iter()
        .map(|(id, health)| (*id, health.profile.clone()))
        .collect();
    keep_reachable_addresses(&mut profiles);

    // The operator can withhold nodes from the answers. That is ignored if no other node works,
    // because a withheld node is still better than a broken one.
    let can_withhold = profiles
        .iter()
        .any(|(id, profile)| !inputs.withheld.contains(id) && profile.is_usable());

    let mut candidates = Vec::new();
    let mut challenges = BTreeSet::new();
    for (id, profile) in profiles {
        let is_withheld = can_withhold && inputs.withheld.contains(&id);
        let is_ready = !is_withheld && profile.is_usable();
        // A node with an old network secret must not get certificates.
        if !inputs.outdated.contains(&id) {
            challenges.extend(profile.challenges);
        }
        if !profile.addresses.is_empty() {
            candidates.push(Candidate {
                addresses: profile.addresses,
                hosts: profile.hosts,
                zone: profile.zone,
                location: profile.location,
                is_ready,
            });
        }
    }
    Snapshot {
        domains: domains.update(&inputs.names, &candidates),
        candidates,
        challenges,
    }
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
