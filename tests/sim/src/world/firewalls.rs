//! Simulates NAT and one-way firewalls: a host opens connections, but accepts none. Answers still
//! reach it, which is the difference from a cut link.
//!
//! A call to such a host gets through if the caller knows a relay that runs, that both ends can
//! connect to, and to which the host itself keeps connections.
//!
//! 1. A node has one list of relays in each incarnation.
//! 2. At rest, a host without a firewall has no relay, and can call every other host. A host that
//!    admits nobody can be called by all. (Two hosts that block only each other are like the ends
//!    of a cut link.)

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::{Member, Node, NodeId, Reachability};
use rand::RngExt;

use super::{Event, SECOND, World};
use crate::faults::FaultKind;

/// The hosts with lower numbers get no firewall in random runs, so that there are relays.
const ALWAYS_OPEN: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Firewalls {
    /// For each host that has a firewall, the hosts that may still connect to it.
    admitted: BTreeMap<usize, BTreeSet<usize>>,
    /// The relays that each node has announced in each incarnation.
    announced: BTreeMap<(NodeId, u64), Vec<NodeId>>,
}

impl Firewalls {
    fn accepts(&self, from: usize, to: usize) -> bool {
        from == to
            || self
                .admitted
                .get(&to)
                .is_none_or(|admitted| admitted.contains(&from))
    }
}

impl World {
    /// From now on a host accepts connections only from its `neighbours`.
    pub fn hide(&mut self, host: usize, neighbours: impl IntoIterator<Item = usize>) {
        self.firewalls
            .admitted
            .insert(host, neighbours.into_iter().collect());
    }

    /// From now on a host accepts all connections.
    pub fn expose(&mut self, host: usize) {
        self.firewalls.admitted.remove(&host);
    }

    /// Whether a host believes that others can call it; `None` if it does not run.
    pub fn reachability(&self, host: usize) -> Option<Reachability> {
        self.hosts[host].core.as_ref().map(Node::reachability)
    }

    /// The hosts that a host takes for the voters.
    pub fn voting_hosts(&self, at: usize) -> Vec<usize> {
        let votes = |id| {
            self.hosts[at]
                .core
                .as_ref()
                .is_some_and(|core| core.log().epoch().voters.contains(id))
        };
        self.hosts
            .iter()
            .filter(|host| votes(&host.id))
            .map(|host| host.number)
            .collect()
    }

    /// Hides a host from some or all others. In a closed network, half of the firewalls stay for
    /// good.
    pub(super) fn hide_by_dice(&mut self, host: usize) {
        if host < ALWAYS_OPEN {
            return;
        }
        let share = if self.rng.random() { 0.0 } else { 0.5 };
        let neighbours =
            Vec::from_iter((0..self.hosts.len()).filter(|_| self.rng.random_bool(share)));
        self.hide(host, neighbours);
        if self.invitation.is_none() || self.rng.random() {
            let at = self.after_a_while(SECOND..20 * SECOND);
            self.at(at, Event::Expose(host));
        }
    }

    /// Whether `from` gets a connection to `to`, which it takes for `target`. Counts a refusal as a
    /// fault.
    pub(super) fn connects(
        &mut self,
        from: usize,
        to: usize,
        target: &Target,
        may_be_relayed: bool,
    ) -> bool {
        if self.firewalls.accepts(from, to) {
            return true;
        }
        self.acted(FaultKind::Firewall);
        may_be_relayed && target.id.is_some_and(|id| self.has_relay(from, to, id))
    }

    fn has_relay(&self, from: usize, to: usize, id: NodeId) -> bool {
        let (Some(caller), Some(hidden)) = (&self.hosts[from].core, &self.hosts[to].core) else {
            return false;
        };
        let known = caller
            .membership()
            .member(id)
            .map_or(vec![], |member| caller.membership().relays_to(member));
        let kept = hidden.membership().own_relays();
        known
            .iter()
            .filter(|relay| kept.contains(relay))
            .any(|relay| {
                let Some(host) = self
                    .addresses
                    .get(&relay.address)
                    .map(|number| &self.hosts[*number])
                else {
                    return false;
                };
                let serves = |end: usize| {
                    let is_member = host
                        .core
                        .as_ref()
                        .is_some_and(|core| core.account_of(self.hosts[end].key_id).is_some());
                    is_member
                        && self.firewalls.accepts(end, host.number)
                        && !self.network.is_cut(end, host.number)
                };
                // A relay takes a standby connection for its own calls, without asking itself for
                // admission.
                Some(host.key_id) == relay.key
                    && (from == host.number || serves(from))
                    && serves(to)
            })
    }

    /// Checks rule 1 for the claims that a host sends about itself.
    pub(super) fn check_relays(&mut self, number: usize, claims: &[Member]) {
        // A disk that was put back repeats incarnations.
        if self.has_liars() || self.checker.has_doubts() {
            return;
        }
        for claim in claims
            .iter()
            .filter(|claim| claim.proof.is_some() && claim.id == self.hosts[number].id)
        {
            let first = self
                .firewalls
                .announced
                .entry((claim.id, claim.incarnation))
                .or_insert_with(|| claim.relays().to_vec());
            let is_same = first == claim.relays();
            self.checker.require(is_same, || {
                format!(
                    "n{number} has two lists of relays in incarnation {}",
                    claim.incarnation
                )
            });
        }
    }

    /// What breaks rule 2, if anything.
    pub(super) fn relay_gap(&self) -> Option<String> {
        let running = || {
            self.honest()
                .filter(|host| !self.uninvited.contains(&host.number))
                .filter_map(|host| Some((host, host.core.as_ref()?)))
        };
        running().find_map(|(host, core)| {
            let number = host.number;
            let Some(admitted) = self.firewalls.admitted.get(&number) else {
                let is_hidden = core.membership().is_hidden(host.id);
                return is_hidden.then(|| format!("n{number} has relays, but no firewall"));
            };
            let must_get_through =
                |from: &usize| admitted.is_empty() || !self.firewalls.admitted.contains_key(from);
            let is_stuck = |from: &usize| {
                !self.firewalls.accepts(*from, number) && !self.has_relay(*from, number, host.id)
            };
            running()
                .map(|(from, _)| from.number)
                .filter(must_get_through)
                .find(is_stuck)
                .map(|from| format!("n{from} cannot call n{number}"))
        })
    }
}
