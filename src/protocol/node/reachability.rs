//! Asks other members for callbacks, makes the callbacks that they ask for, and announces this
//! node's relays. The rules are in [`crate::membership::reachability`].
//!
//! 1. A node has one list of relays for each incarnation. So it announces a new list with a new
//!    incarnation number, after that number is durable.
//! 2. In a closed network, a callback goes only to the address that the member has signed.
//! 3. A failed callback says nothing about the life of either node, so the failure detector ignores
//!    it.

use crate::calls::{PeerCall, Target};
use crate::io::{CallError, Event, Outbox, Output, Persist, Refusal};
use crate::model::ids::NodeId;
use crate::model::member::{MemberState, Reachability};
use crate::model::time::Now;
use crate::node::{AfterPersist, Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::reconciliation::BUSY;
use crate::wire::{CALLBACK, Probe, Probed, Request};

impl<S: Store> Node<S> {
    /// Whether other members can call this node.
    pub fn reachability(&self) -> Reachability {
        self.callbacks.reachability(&self.membership)
    }

    /// Returns the addresses that this node has recently failed to call back, and that still belong
    /// to a member without relays.
    pub(super) fn uncallable_addresses(&self, now: Now) -> Vec<String> {
        let mut addresses = Vec::new();
        for (address, ()) in self.uncallable.recent(now.instant) {
            let is_still_in_use = self.membership.others().any(|(member, _)| {
                let is_gone = matches!(member.state, MemberState::Left | MemberState::Forgotten);
                member.address == *address && member.relays().is_empty() && !is_gone
            });
            if is_still_in_use {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// Continues the test of whether others can call this node, after an exchange with `peer`.
    /// `has_complained` says that the peer's last call to this node has failed.
    ///
    /// The test asks a member, the tester, to call this node back on a new connection.
    pub(super) fn check_reachability(
        &mut self,
        now: Now,
        peer: NodeId,
        has_complained: bool,
        out: &mut Outbox,
    ) {
        if has_complained {
            self.callbacks
                .on_complaint(peer, &self.membership, now.instant);
        }
        let tester = self
            .callbacks
            .on_exchanged(peer, &self.membership, now.instant);
        if let Some(tester) = tester {
            self.ask_for_callback(now, tester, out);
        }

        // Ask the peer to probe this node. Unlike a callback, that call may use a relay.
        if self.callbacks.needs_call()
            && let Some(target) = self.membership.target(peer)
        {
            let purpose = Purpose::IndirectProbe {
                helper: peer,
                member: self.id(),
            };
            self.call(target, Request::Probe(self.own_probe()), purpose, out);
        }
        self.choose_relays(out);
    }

    /// Asks a member to open a new connection to this node. If that cannot be asked, the request
    /// counts as unanswered.
    fn ask_for_callback(&mut self, now: Now, tester: NodeId, out: &mut Outbox) {
        if !self.leaving
            && let Some(target) = self.membership.target(tester)
        {
            let request = Request::Callback(self.own_probe());
            self.call(target, request, Purpose::CallbackRequest(tester), out);
        } else {
            let is_busy = false;
            self.callbacks
                .on_no_answer(tester, is_busy, &self.membership, now.instant);
        }
    }

    /// Returns the question whether this node answers at its own address.
    fn own_probe(&self) -> Probe {
        Probe {
            id: self.id(),
            address: self.membership.me().address.clone(),
        }
    }

    /// Handles the result of a request for a callback. `Ok` says whether the callback of `tester`
    /// has reached this node.
    pub(super) fn on_callback_result(
        &mut self,
        now: Now,
        tester: NodeId,
        result: Result<bool, CallError>,
        out: &mut Outbox,
    ) {
        match result {
            Ok(true) => self
                .callbacks
                .on_success(tester, &self.membership, now.instant),
            Ok(false) => {
                let should_retry = self.callbacks.on_miss(tester, now.instant);
                if should_retry {
                    self.ask_for_callback(now, tester, out);
                }
            }
            Err(error) => {
                let is_busy = error == CallError::Busy;
                self.callbacks
                    .on_no_answer(tester, is_busy, &self.membership, now.instant);
            }
        }
        self.choose_relays(out);
    }

    /// Handles a callback message. If `probe` names its sender, the sender asks to be called back.
    /// Otherwise the message is a callback, and checks that it has reached the right node.
    ///
    /// Returns whether the named node was reached, or `None` if the answer follows after the
    /// callback.
    pub(super) fn on_callback(
        &mut self,
        now: Now,
        from: NodeId,
        call: PeerCall,
        probe: Probe,
        out: &mut Outbox,
    ) -> Result<Option<bool>, Refusal> {
        if probe.id != from {
            return Ok(Some(probe.id == self.id()));
        }
        if !self.may_probe_for_peer() {
            return Err(BUSY);
        }
        let target = if self.is_closed_network() {
            // In a closed network, a node calls only addresses that members have signed.
            match self.membership.target(from) {
                Some(signed) if signed.address == probe.address => signed,
                Some(_) | None => return Err(BUSY),
            }
        } else {
            Target::new(Some(from), probe.address.clone())
        };

        self.probe_requests.set(call, now.instant + CALLBACK);
        let purpose = Purpose::Callback(from, call);
        self.call(target, Request::Callback(probe), purpose, out);
        Ok(None)
    }

    /// Answers the peer that has asked for a callback, after that callback has ended with an error.
    pub(super) fn on_callback_failed(
        &mut self,
        now: Now,
        peer: NodeId,
        call: PeerCall,
        error: &CallError,
        out: &mut Outbox,
    ) {
        match error {
            // This node may have held the callback back, so nothing is known about the peer.
            CallError::Busy => {
                if self.probe_requests.remove(call).is_some() {
                    out.push(Output::Answer(call, Err(BUSY)));
                }
            }
            // A refusal shows that the connection works.
            CallError::Refused(_) | CallError::OtherNetwork | CallError::Incompatible(_) => {
                self.answer_probe_request(call, Probed { alive: true }, out);
            }
            CallError::Unreachable | CallError::AnotherNode(_) | CallError::Malformed(_) => {
                if let Some(member) = self.membership.member(peer)
                    && member.relays().is_empty()
                {
                    self.uncallable.note(&member.address, (), now.instant);
                }
                self.answer_probe_request(call, Probed { alive: false }, out);
            }
        }
    }

    /// Chooses this node's relays again. If they change, persists a new incarnation number, with
    /// which the node then announces them. An open network has no relays.
    fn choose_relays(&mut self, out: &mut Outbox) {
        if !self.is_closed_network() || self.leaving || self.has_renounced_key() {
            return;
        }
        let have_changed = self.callbacks.choose_relays(&self.membership);
        if !have_changed {
            return;
        }
        if is_planted(Bug::RelaysWithoutIncarnation) {
            return self.sign_claim(out);
        }

        let incarnation = Some(self.membership.next_incarnation());
        let persist = Persist {
            incarnation,
            ..Persist::default()
        };
        let after = AfterPersist {
            incarnation,
            is_for_relays: true,
            ..AfterPersist::default()
        };
        self.persist(persist, after, out);
    }

    /// Signs this node's claim for a new incarnation. If the relays in the claim change, persists
    /// the claim, so that the next run begins with them.
    pub(super) fn sign_claim(&mut self, out: &mut Outbox) {
        let Some(credentials) = &self.credentials else {
            return;
        };
        let relays = self.callbacks.relays().to_vec();
        let have_relays_changed = relays != self.membership.me().relays();
        self.membership.sign(credentials, relays.clone());

        // The stored claim of an expelled node is the proof of its expulsion, and must stay.
        if have_relays_changed && self.expelled.is_none() {
            out.push(Output::Event(Event::RelaysChanged(relays)));
            let persist = Persist {
                members: vec![self.membership.me().clone()],
                ..Persist::default()
            };
            self.persist(persist, AfterPersist::default(), out);
        }
    }

    /// Returns how many live members have this node as a relay, and no other that will stay.
    pub fn dependent_members(&self) -> usize {
        let members = &self.membership;
        let depends_on_me = |relays: &[NodeId]| {
            relays.contains(&self.id()) && !relays.iter().any(|id| members.is_lasting_relay(*id))
        };
        members
            .others()
            .filter(|(member, _)| member.state.is_live() && depends_on_me(member.relays()))
            .count()
    }

    /// Tells the log whether this node is fit to vote: other members can call it, and no operator
    /// drains it. Reports an event when the node becomes unreachable, or reachable again.
    pub(super) fn notice_reachability(&mut self, now: Now, out: &mut Outbox) {
        let reachability = self.reachability();
        let is_unreachable = reachability == Reachability::Unreachable;
        let is_draining = self.membership.draining.contains(&self.id());
        // The vote goes last, because a drain may take hours, or turn out to be impossible.
        let is_drained = is_draining && !self.records.store().space().has_kept;
        let is_unfit_to_vote =
            is_unreachable || is_drained || self.callbacks.is_lastingly_blocked(&self.membership);
        let is_fit_to_vote = reachability.is_called() && !is_draining;
        self.log
            .on_fitness(is_fit_to_vote, is_unfit_to_vote, now.instant);

        let was_unreachable = self.last_reachability == Reachability::Unreachable;
        self.last_reachability = reachability;
        if is_unreachable != was_unreachable {
            out.push(Output::Event(Event::Reachability(reachability)));
        }
    }
}
