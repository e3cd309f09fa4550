//! Sends SWIM's direct and indirect probes, probes members on behalf of peers, and acts on
//! suspicions. Also sends the pings for waiting clients.

use crate::calls::{PeerCall, Target};
use crate::io::{Event, Outbox, Output};
use crate::membership::Doubt;
use crate::membership::health::LATE;
use crate::membership::probing::{Due, HELPERS, PROBE_TIMEOUT};
use crate::model::ids::NodeId;
use crate::model::member::{MemberState, Suspicion};
use crate::model::time::{Instant, Now};
use crate::node::{Node, Purpose};
use crate::store::Store;
use crate::wire::{Answer, Probe, Probed, Request, Rumors};

/// Most probes and callbacks under way on behalf of other nodes.
const MAX_PROBE_REQUESTS: usize = 256;

impl<S: Store> Node<S> {
    /// Starts the probe that goes with an exchange, unless the peer is already known not to answer.
    pub(in crate::node) fn on_probe_begun(&mut self, now: Now, peer: NodeId) {
        if self.membership.is_responsive(peer) {
            let multiplier = self.membership.timeout_multiplier();
            let is_new = self.probes.begin(peer, multiplier, now.instant);
            if is_new {
                self.counters.probes += 1;
            }
        }
        // A node that calls a suspect tells it of the suspicion, so that the suspect can refute it
        // sooner (Lifeguard's buddy system, section IV-C).
        if let Some(suspicion) = self.membership.suspicion(peer) {
            self.sync.rumors().push_suspicion(peer, suspicion);
        }
    }

    /// Handles a failed call to a member: asks other members to probe it, unless a probe that is
    /// under way still has to wait.
    pub(in crate::node) fn on_unreached(&mut self, now: Now, peer: NodeId, out: &mut Outbox) {
        if self.membership.is_responsive(peer) && self.probes.on_failed(peer, now.instant) {
            self.probe_indirectly(now, peer, out);
        }
    }

    /// Handles the probes whose time is up. Each goes on with a round of indirect probes, or fails.
    pub(in crate::node) fn advance_probes(&mut self, now: Now, out: &mut Outbox) {
        while let Some(due) = self.probes.due(now.instant) {
            match due {
                Due::Ask(id) => self.probe_indirectly(now, id, out),
                Due::Missed { id, alone } => self.on_probe_failed(now, id, alone, out),
            }
        }
    }

    /// Sends the pings that are due. If a member has just become unresponsive, the clients that
    /// wait for it go on without it.
    pub(in crate::node) fn send_pings(&mut self, now: Now, out: &mut Outbox) {
        while let Some(ping) = self.membership.pings.due(now.instant) {
            if ping.ends_waits() {
                self.placement.on_peer_unresponsive(now.instant);
            }
            if let Some(target) = self.membership.target(ping.to) {
                let probe = Probe {
                    id: ping.to,
                    address: target.address.clone(),
                };
                self.call(target, Request::Probe(probe), Purpose::Ping(ping), out);
            }
        }
    }

    /// Begins a round of SWIM's indirect probe: asks some random helpers to call `member`, and
    /// calls it once more directly. Ends the probe instead if its result no longer matters.
    fn probe_indirectly(&mut self, now: Now, member: NodeId, out: &mut Outbox) {
        let Some(target) = self.membership.target(member) else {
            self.probes.end(member);
            return;
        };
        if self.leaving || !self.membership.is_responsive(member) {
            self.probes.end(member);
            return;
        }

        let helpers = self.membership.pick_some(HELPERS, &[member], &mut self.rng);
        let multiplier = self.membership.timeout_multiplier();
        self.probes
            .on_asked(member, helpers.len(), multiplier, now.instant);
        self.counters.probes_indirect += helpers.len() as u64;

        let probe = Probe {
            id: member,
            address: target.address.clone(),
        };
        for helper in helpers {
            if let Some(helper_target) = self.membership.target(helper) {
                let purpose = Purpose::IndirectProbe { helper, member };
                self.call(helper_target, Request::Probe(probe.clone()), purpose, out);
            }
        }
        self.call(target, Request::Probe(probe), Purpose::Probe(member), out);
    }

    /// Handles the result of one call in an indirect probe of `member`.
    ///
    /// `is_alive` is what a helper has reported. It is `None` if the helper gave no answer, or if
    /// this node's own call to the member failed.
    pub(in crate::node) fn on_probe_result(
        &mut self,
        now: Now,
        member: NodeId,
        is_alive: Option<bool>,
        out: &mut Outbox,
    ) {
        if is_alive == Some(true) {
            self.probes.end(member);
            return;
        }
        let has_helper_answered = is_alive.is_some();
        let next_step = self.probes.on_unreached(member, has_helper_answered);
        if let Some(Due::Missed { id, alone }) = next_step {
            self.on_probe_failed(now, id, alone, out);
        }
    }

    /// Suspects a member that neither this node nor its helpers have reached.
    fn on_probe_failed(
        &mut self,
        now: Now,
        member: NodeId,
        no_helper_answered: bool,
        out: &mut Outbox,
    ) {
        if no_helper_answered {
            // The cause may be this node itself, so it lengthens its timeouts (Lifeguard).
            self.membership.health.on_strain();
        }
        let Some((suspicion, doubt)) = self.membership.suspect(member, now.instant) else {
            return;
        };
        if doubt == Doubt::Raised {
            self.counters.suspicions += 1;
        }
        self.act_on_suspicion(suspicion, doubt, None, out);
    }

    /// Refutes a suspicion of this node, or gossips a suspicion of another member if it is new.
    /// `doubt` says what the suspicion has changed in the member list, and `from` is the peer that
    /// has sent it, if any.
    pub(super) fn act_on_suspicion(
        &mut self,
        suspicion: Suspicion,
        doubt: Doubt,
        from: Option<NodeId>,
        out: &mut Outbox,
    ) {
        match doubt {
            // The suspicion is already known or outdated, so it spreads no further.
            Doubt::Known => {}
            Doubt::Mine(refutation) => self.persist_members(vec![], refutation, out),
            Doubt::Raised => {
                let event = Event::MemberChanged(suspicion.id, MemberState::Suspect);
                out.push(Output::Event(event));
                self.sync.rumors().spread_suspicion(suspicion, from);
            }
            Doubt::Confirmed => {
                self.counters.confirmations += 1;
                self.sync.rumors().spread_suspicion(suspicion, from);
            }
        }
    }

    /// Calls the members that this node itself suspects, and tells them of the suspicion.
    pub(super) fn warn_suspects(&mut self, now: Now, out: &mut Outbox) {
        for (target, suspicion) in self.membership.due_suspects(now.instant) {
            let request = Request::Rumors(Rumors {
                suspicions: vec![suspicion],
                ..Rumors::default()
            });
            self.call(target, request, Purpose::Warning(suspicion.id), out);
        }
    }

    /// Declares the suspects dead that have not refuted their suspicions in time, and gossips that.
    pub(in crate::node) fn declare_suspects_dead(&mut self, now: Now, out: &mut Outbox) {
        let dead = self.membership.on_deadline(now.instant);
        self.counters.deaths += dead.len() as u64;
        for member in &dead {
            self.sync.rumors().spread_member(member.id, None);
        }
        self.persist_members(dead, None, out);
    }

    /// Handles a peer's question whether the node `probe.id` is alive. Returns the answer, or
    /// `None` if this node first calls that node and answers later.
    pub(in crate::node) fn on_probe(
        &mut self,
        now: Now,
        call: PeerCall,
        probe: Probe,
        out: &mut Outbox,
    ) -> Option<bool> {
        if probe.id == self.id() {
            return Some(true);
        }
        if !self.may_probe_for_peer() {
            return Some(false);
        }
        // In a closed network, a node calls only addresses that members have signed.
        let target = if self.is_closed_network() {
            self.membership.target(probe.id)
        } else {
            Some(Target::new(Some(probe.id), probe.address.clone()))
        };
        let Some(target) = target else {
            return Some(false);
        };

        // If the probe fails, the peer must learn that in time.
        self.probe_requests.set(call, now.instant + PROBE_TIMEOUT);
        let purpose = Purpose::ProbeForPeer(probe.id, call);
        self.call(target, Request::Probe(probe), purpose, out);
        None
    }

    /// Returns whether this node accepts another request to probe a member or to call a peer back.
    pub(in crate::node) fn may_probe_for_peer(&self) -> bool {
        self.probe_requests.len() < MAX_PROBE_REQUESTS && !self.leaving
    }

    /// Answers the peer that has asked for a probe or a callback, if it still waits.
    pub(in crate::node) fn answer_probe_request(
        &mut self,
        call: PeerCall,
        result: Probed,
        out: &mut Outbox,
    ) {
        if self.probe_requests.remove(call).is_some() {
            self.send_answer(call, Answer::Probe(result), out);
        }
    }

    /// Reports a failure to the peers whose probes or callbacks have timed out at `now`.
    pub(in crate::node) fn expire_probe_requests(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(call) = self.probe_requests.pop_due(now) {
            self.send_answer(call, Answer::Probe(Probed { alive: false }), out);
        }
    }

    /// Detects that this node itself has stalled, so that it does not blame other members for the
    /// silence. An exchange is due each second, so the delay of that exchange shows how late the
    /// node is.
    pub(in crate::node) fn notice_lateness(&mut self, now: Now) {
        if now.instant.since(self.sync.next_exchange()) > LATE {
            self.membership.on_late(now.instant);
        }
    }
}
