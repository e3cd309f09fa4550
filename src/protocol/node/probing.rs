//! Members that do not answer: probes, suspicions, deaths, and probes on behalf of other nodes.

use crate::io::{Event, Outbox, Output};
use crate::membership::Doubt;
use crate::membership::health::LATE;
use crate::membership::probing::{Due, HELPERS, PROBE_TIMEOUT};
use crate::model::calls::{PeerCall, Target};
use crate::model::ids::NodeId;
use crate::model::member::{MemberState, Suspicion};
use crate::model::time::{Instant, Now};
use crate::node::{Node, Purpose};
use crate::store::Store;
use crate::wire::{Answer, Probe, Probed, Request, Rumors};

/// Most probes under way on behalf of other nodes. Beyond that, this node answers at once that it does not reach the
/// member.
const MAX_VOUCHES: usize = 256;

impl<S: Store> Node<S> {
    /// An exchange with that member begins. It is a probe too, unless this node already knows that the member does not
    /// answer.
    pub(super) fn on_probe_begun(&mut self, now: Now, peer: NodeId) {
        if self.membership.is_probed(peer) && self.probes.begin(peer, self.membership.patience(), now.instant) {
            self.counters.probes += 1;
        }
        // A node that calls a suspect tells it of the suspicion, so that it can refute it sooner (Lifeguard's buddy
        // system, section IV-C).
        if let Some(suspicion) = self.membership.suspicion(peer) {
            self.spread.push_suspicion(peer, suspicion);
        }
    }

    /// A call to that member failed.
    pub(super) fn on_unreached(&mut self, now: Now, peer: NodeId, out: &mut Outbox) {
        if self.membership.is_probed(peer) && self.probes.on_failed(peer, now.instant) {
            self.ask_others(now, peer, out);
        }
    }

    /// Handles the probes whose time is up: asks others, or suspects the member.
    pub(super) fn probe(&mut self, now: Now, out: &mut Outbox) {
        while let Some(due) = self.probes.due(now.instant) {
            match due {
                Due::Ask(id) => self.ask_others(now, id, out),
                Due::Missed { id, alone } => self.on_missed(now, id, alone, out),
            }
        }
    }

    fn ask_others(&mut self, now: Now, about: NodeId, out: &mut Outbox) {
        let Some(target) = self.membership.target(about).filter(|_| self.membership.is_probed(about) && !self.leaving) else {
            self.probes.end(about);
            return;
        };
        let helpers = self.membership.pick_some(HELPERS, &[about], &mut self.rng);
        self.probes.on_asked(about, helpers.len(), self.membership.patience(), now.instant);
        self.counters.probes_indirect += helpers.len() as u64;
        let probe = Probe { id: about, address: target.address.clone() };
        for id in helpers {
            let Some(helper) = self.membership.target(id) else { continue };
            self.call(helper, Request::Probe(probe.clone()), Purpose::Ask(id, about), out);
        }
        self.call(target, Request::Probe(probe), Purpose::Probe(about), out);
    }

    /// A helper answered whether it reaches that member. `alive` is `None` if the helper gave no answer, or if the
    /// second direct call failed.
    pub(super) fn on_probed(&mut self, now: Now, about: NodeId, alive: Option<bool>, out: &mut Outbox) {
        if alive == Some(true) {
            self.probes.end(about);
        } else if let Some(Due::Missed { id, alone }) = self.probes.on_unreached(about, alive.is_some()) {
            self.on_missed(now, id, alone, out);
        }
    }

    fn on_missed(&mut self, now: Now, id: NodeId, alone: bool, out: &mut Outbox) {
        if alone {
            self.membership.health.on_strain();
        }
        let Some((suspicion, doubt)) = self.membership.suspect(id, now.instant) else { return };
        if doubt == Doubt::Raised {
            self.counters.suspicions += 1;
        }
        self.tell_doubt(suspicion, doubt, None, out);
    }

    /// Passes on what a suspicion changed. `from` is the other node that has it.
    pub(super) fn tell_doubt(&mut self, suspicion: Suspicion, doubt: Doubt, from: Option<NodeId>, out: &mut Outbox) {
        match doubt {
            Doubt::Known => return,
            Doubt::Mine(incarnation) => {
                self.keep_members(vec![], incarnation, out);
                return;
            }
            Doubt::Raised => out.push(Output::Event(Event::MemberChanged(suspicion.id, MemberState::Suspect))),
            Doubt::Confirmed => self.counters.confirmations += 1,
        }
        self.spread.tell_suspicion(suspicion, from);
    }

    /// Calls the members that this node itself suspects, and tells them of the suspicion.
    pub(super) fn warn_suspects(&mut self, now: Now, out: &mut Outbox) {
        for (target, suspicion) in self.membership.due_suspects(now.instant) {
            let rumors = Rumors { suspicions: vec![suspicion], ..Rumors::default() };
            self.call(target, Request::Rumors(rumors), Purpose::Warning(suspicion.id), out);
        }
    }

    /// Declares those suspects dead whose time to refute is over.
    pub(super) fn bury(&mut self, now: Now, out: &mut Outbox) {
        let dead = self.membership.on_deadline(now.instant);
        self.counters.deaths += dead.len() as u64;
        let ids: Vec<NodeId> = dead.iter().map(|member| member.id).collect();
        self.keep_members(dead, None, out);
        ids.into_iter().for_each(|id| self.spread.tell_member(id, None));
    }

    /// A peer asks whether this node reaches another one. Returns the answer, or `None` if it has to wait for that
    /// node's.
    pub(super) fn on_probe(&mut self, now: Now, call: PeerCall, probe: Probe, out: &mut Outbox) -> Option<bool> {
        if probe.id == self.id() {
            return Some(true);
        }
        // In a closed network a node calls only addresses that members have signed.
        let named = || Some(Target::new(Some(probe.id), probe.address.clone()));
        let target = if self.credentials.is_some() { self.membership.target(probe.id) } else { named() };
        let Some(target) = target.filter(|_| self.vouches.len() < MAX_VOUCHES && !self.leaving) else { return Some(false) };
        // The peer must learn in time that the probe failed.
        self.vouches.set(call, now.instant + PROBE_TIMEOUT);
        let id = probe.id;
        self.call(target, Request::Probe(probe), Purpose::Vouch(id, call), out);
        None
    }

    /// Answers the peer that asked for a probe, if it still waits.
    pub(super) fn vouch(&mut self, call: PeerCall, alive: bool, out: &mut Outbox) {
        if self.vouches.remove(call).is_some() {
            out.push(Output::Answer(call, Ok(self.envelope(Answer::Probe(Probed { alive })))));
        }
    }

    /// Tells the peers whose time is up that the probe failed.
    pub(super) fn end_vouches(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(call) = self.vouches.pop_due(now) {
            out.push(Output::Answer(call, Ok(self.envelope(Answer::Probe(Probed { alive: false })))));
        }
    }

    /// Notices when this node is late. An exchange is due each second, so its delay shows how late the node is with
    /// everything.
    pub(super) fn notice_lateness(&mut self, now: Now) {
        if now.instant.since(self.next_exchange) > LATE {
            self.membership.on_late(now.instant);
        }
    }
}
