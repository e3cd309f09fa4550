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
    /// An exchange with that member begins. It is a probe too, unless this node already knows that
    /// the member does not answer.
    pub(in crate::node) fn on_probe_begun(&mut self, now: Now, peer: NodeId) {
        if self.membership.is_probed(peer)
            && self
                .probes
                .begin(peer, self.membership.timeout_multiplier(), now.instant)
        {
            self.counters.probes += 1;
        }
        // A node that calls a suspect tells it of the suspicion, so that it can refute it sooner
        // (Lifeguard's buddy system, section IV-C).
        if let Some(suspicion) = self.membership.suspicion(peer) {
            self.sync.rumors().push_suspicion(peer, suspicion);
        }
    }

    /// A call to that member failed.
    pub(in crate::node) fn on_unreached(&mut self, now: Now, peer: NodeId, out: &mut Outbox) {
        if self.membership.is_probed(peer) && self.probes.on_failed(peer, now.instant) {
            self.probe_indirectly(now, peer, out);
        }
    }

    /// Handles the probes whose time is up: asks others, or suspects the member.
    pub(in crate::node) fn advance_probes(&mut self, now: Now, out: &mut Outbox) {
        while let Some(due) = self.probes.due(now.instant) {
            match due {
                Due::Ask(id) => self.probe_indirectly(now, id, out),
                Due::Missed { id, alone } => self.on_probe_failed(now, id, alone, out),
            }
        }
    }

    /// Sends the pings that are due, and lets the clients go on that wait for a member that has
    /// become unresponsive.
    pub(in crate::node) fn send_pings(&mut self, now: Now, out: &mut Outbox) {
        while let Some(ping) = self.membership.pings.due(now.instant) {
            if ping.ends_waits() {
                self.placement.on_peer_unresponsive(now.instant);
            }
            let Some(target) = self.membership.target(ping.to) else {
                continue;
            };
            let probe = Probe {
                id: ping.to,
                address: target.address.clone(),
            };
            self.call(target, Request::Probe(probe), Purpose::Ping(ping), out);
        }
    }

    fn probe_indirectly(&mut self, now: Now, about: NodeId, out: &mut Outbox) {
        let Some(target) = self
            .membership
            .target(about)
            .filter(|_| self.membership.is_probed(about) && !self.leaving)
        else {
            self.probes.end(about);
            return;
        };
        let helpers = self.membership.pick_some(HELPERS, &[about], &mut self.rng);
        self.probes.on_asked(
            about,
            helpers.len(),
            self.membership.timeout_multiplier(),
            now.instant,
        );
        self.counters.probes_indirect += helpers.len() as u64;
        let probe = Probe {
            id: about,
            address: target.address.clone(),
        };
        for id in helpers {
            let Some(helper) = self.membership.target(id) else {
                continue;
            };
            self.call(
                helper,
                Request::Probe(probe.clone()),
                Purpose::IndirectProbe(id, about),
                out,
            );
        }
        self.call(target, Request::Probe(probe), Purpose::Probe(about), out);
    }

    /// A helper answered whether it reaches that member. `alive` is `None` if the helper gave no
    /// answer, or if the second direct call failed.
    pub(in crate::node) fn on_probe_result(
        &mut self,
        now: Now,
        about: NodeId,
        alive: Option<bool>,
        out: &mut Outbox,
    ) {
        if alive == Some(true) {
            self.probes.end(about);
        } else if let Some(Due::Missed { id, alone }) =
            self.probes.on_unreached(about, alive.is_some())
        {
            self.on_probe_failed(now, id, alone, out);
        }
    }

    fn on_probe_failed(&mut self, now: Now, id: NodeId, alone: bool, out: &mut Outbox) {
        if alone {
            self.membership.health.on_strain();
        }
        let Some((suspicion, doubt)) = self.membership.suspect(id, now.instant) else {
            return;
        };
        if doubt == Doubt::Raised {
            self.counters.suspicions += 1;
        }
        self.act_on_suspicion(suspicion, doubt, None, out);
    }

    /// Passes on what a suspicion changed. `from` is the other node that has it.
    pub(super) fn act_on_suspicion(
        &mut self,
        suspicion: Suspicion,
        doubt: Doubt,
        from: Option<NodeId>,
        out: &mut Outbox,
    ) {
        match doubt {
            Doubt::Known => return,
            Doubt::Mine(incarnation) => {
                self.persist_members(vec![], incarnation, out);
                return;
            }
            Doubt::Raised => out.push(Output::Event(Event::MemberChanged(
                suspicion.id,
                MemberState::Suspect,
            ))),
            Doubt::Confirmed => self.counters.confirmations += 1,
        }
        self.sync.rumors().spread_suspicion(suspicion, from);
    }

    /// Calls the members that this node itself suspects, and tells them of the suspicion.
    pub(super) fn warn_suspects(&mut self, now: Now, out: &mut Outbox) {
        for (target, suspicion) in self.membership.due_suspects(now.instant) {
            let rumors = Rumors {
                suspicions: vec![suspicion],
                ..Rumors::default()
            };
            self.call(
                target,
                Request::Rumors(rumors),
                Purpose::Warning(suspicion.id),
                out,
            );
        }
    }

    /// Declares those suspects dead whose time to refute is over.
    pub(in crate::node) fn declare_suspects_dead(&mut self, now: Now, out: &mut Outbox) {
        let dead = self.membership.on_deadline(now.instant);
        self.counters.deaths += dead.len() as u64;
        let ids: Vec<NodeId> = dead.iter().map(|member| member.id).collect();
        self.persist_members(dead, None, out);
        ids.into_iter()
            .for_each(|id| self.sync.rumors().spread_member(id, None));
    }

    /// A peer asks whether this node reaches another one. Returns the answer, or `None` if it has
    /// to wait for that node's.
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
        // In a closed network a node calls only addresses that members have signed.
        let named = || Some(Target::new(Some(probe.id), probe.address.clone()));
        let target = if self.is_closed_network() {
            self.membership.target(probe.id)
        } else {
            named()
        };
        let Some(target) = target.filter(|_| self.may_probe_for_peer()) else {
            return Some(false);
        };
        // The peer must learn in time that the probe failed.
        self.probe_requests.set(call, now.instant + PROBE_TIMEOUT);
        let id = probe.id;
        self.call(
            target,
            Request::Probe(probe),
            Purpose::ProbeForPeer(id, call),
            out,
        );
        None
    }

    /// Returns whether this node accepts another request to probe a member or to call a peer back.
    pub(in crate::node) fn may_probe_for_peer(&self) -> bool {
        self.probe_requests.len() < MAX_PROBE_REQUESTS && !self.leaving
    }

    /// Answers the peer that asked for a probe, if it still waits.
    pub(in crate::node) fn answer_probe_request(
        &mut self,
        call: PeerCall,
        alive: bool,
        out: &mut Outbox,
    ) {
        if self.probe_requests.remove(call).is_some() {
            out.push(Output::Answer(
                call,
                Ok(self.envelope(Answer::Probe(Probed { alive }))),
            ));
        }
    }

    /// Tells the peers whose time is up that the probe failed.
    pub(in crate::node) fn expire_probe_requests(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(call) = self.probe_requests.pop_due(now) {
            out.push(Output::Answer(
                call,
                Ok(self.envelope(Answer::Probe(Probed { alive: false }))),
            ));
        }
    }

    /// Notices when this node is late. An exchange is due each second, so its delay shows how late
    /// the node is with everything.
    pub(in crate::node) fn notice_lateness(&mut self, now: Now) {
        if now.instant.since(self.sync.next_exchange()) > LATE {
            self.membership.on_late(now.instant);
        }
    }
}
