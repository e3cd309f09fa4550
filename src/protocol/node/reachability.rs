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
use crate::wire::{CALLBACK, Probe, Request};

impl<S: Store> Node<S> {
    /// Whether other members can call this node.
    pub fn reachability(&self) -> Reachability {
        self.callbacks.reachability(&self.membership)
    }

    /// The addresses of the members without relays that this node has lately failed to call back.
    pub(super) fn uncallable_addresses(&self, now: Now) -> Vec<String> {
        let is_current = |address: &String| {
            self.membership.others().any(|(member, _)| {
                member.address == *address
                    && member.relays().is_empty()
                    && member.state <= MemberState::Dead
            })
        };
        self.uncallable
            .recent(now.instant)
            .map(|(address, ())| address.clone())
            .filter(is_current)
            .collect()
    }

    /// This node has completed an exchange with `peer`, which may have said that its last call here
    /// has failed. Asks for a callback if one is due.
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
        if let Some(witness) = self
            .callbacks
            .on_exchanged(peer, &self.membership, now.instant)
        {
            self.ask_for_callback(now, witness, out);
        }
        if let Some(target) = self
            .membership
            .target(peer)
            .filter(|_| self.callbacks.needs_call())
        {
            self.call(
                target,
                Request::Probe(self.own_probe()),
                Purpose::IndirectProbe(peer, self.id()),
                out,
            );
        }
        self.choose_relays(out);
    }

    fn ask_for_callback(&mut self, now: Now, witness: NodeId, out: &mut Outbox) {
        let Some(target) = self.membership.target(witness).filter(|_| !self.leaving) else {
            return self
                .callbacks
                .on_no_answer(witness, false, &self.membership, now.instant);
        };
        self.call(
            target,
            Request::Callback(self.own_probe()),
            Purpose::CallbackRequest(witness),
            out,
        );
    }

    fn own_probe(&self) -> Probe {
        Probe {
            id: self.id(),
            address: self.membership.me().address.clone(),
        }
    }

    /// A witness says whether its callback has reached this node.
    pub(super) fn on_callback_result(
        &mut self,
        now: Now,
        witness: NodeId,
        result: Result<bool, CallError>,
        out: &mut Outbox,
    ) {
        match result {
            Ok(true) => self
                .callbacks
                .on_success(witness, &self.membership, now.instant),
            Ok(false) if self.callbacks.on_miss(witness, now.instant) => {
                self.ask_for_callback(now, witness, out)
            }
            Ok(false) => {}
            Err(error) => self.callbacks.on_no_answer(
                witness,
                error == CallError::Busy,
                &self.membership,
                now.instant,
            ),
        }
        self.choose_relays(out);
    }

    /// A peer asks for a callback, or makes one. Returns the answer, or `None` if it has to wait
    /// for the callback.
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
        let signed = || {
            self.membership
                .target(from)
                .filter(|target| target.address == probe.address)
        };
        let target = if self.is_closed_network() {
            signed()
        } else {
            Some(Target::new(Some(from), probe.address.clone()))
        };
        let target = target.filter(|_| self.may_probe_for_peer()).ok_or(BUSY)?;
        self.probe_requests.set(call, now.instant + CALLBACK);
        self.call(
            target,
            Request::Callback(probe),
            Purpose::Callback(from, call),
            out,
        );
        Ok(None)
    }

    /// This node's callback to `peer` has failed. Answers the peer's request for it.
    pub(super) fn on_callback_failed(
        &mut self,
        now: Now,
        peer: NodeId,
        call: PeerCall,
        error: &CallError,
        out: &mut Outbox,
    ) {
        match error {
            // The callback may have been held back.
            CallError::Busy => out.extend(
                self.probe_requests
                    .remove(call)
                    .map(|_| Output::Answer(call, Err(BUSY))),
            ),
            CallError::Refused(_) | CallError::Incompatible(_) => {
                self.answer_probe_request(call, true, out)
            }
            CallError::Unreachable | CallError::AnotherNode(_) | CallError::Malformed(_) => {
                if let Some(member) = self
                    .membership
                    .member(peer)
                    .filter(|member| member.relays().is_empty())
                {
                    self.uncallable.note(&member.address, (), now.instant);
                }
                self.answer_probe_request(call, false, out);
            }
        }
    }

    /// Begins to announce other relays, if the choice has changed. An open network has no relays.
    fn choose_relays(&mut self, out: &mut Outbox) {
        if !self.is_closed_network()
            || self.leaving
            || self.has_renounced_key()
            || !self.callbacks.choose_relays(&self.membership)
        {
            return;
        }
        if is_planted(Bug::RelaysWithoutIncarnation) {
            return self.sign_claim(out);
        }
        let incarnation = Some(self.membership.next_incarnation());
        let after = AfterPersist {
            incarnation,
            is_for_relays: true,
            ..AfterPersist::default()
        };
        self.persist(
            Persist {
                incarnation,
                ..Persist::default()
            },
            after,
            out,
        );
    }

    /// Signs this node's claim for a new incarnation. If that changes the relays, the claim goes to
    /// the disk, so that the next run begins with them.
    pub(super) fn sign_claim(&mut self, out: &mut Outbox) {
        let Some(credentials) = &self.credentials else {
            return;
        };
        let relays = self.callbacks.relays().to_vec();
        let before = self.membership.me().relays().to_vec();
        self.membership.sign(credentials, relays.clone());
        // The entry on the disk of an expelled node is the proof of its expulsion.
        if relays != before && self.expelled.is_none() {
            out.push(Output::Event(Event::RelaysChanged(relays)));
            self.persist(
                Persist {
                    members: vec![self.membership.me().clone()],
                    ..Persist::default()
                },
                AfterPersist::default(),
                out,
            );
        }
    }

    /// Tells the log whether this node can be called, and reports when that begins or ceases to be
    /// impossible.
    pub(super) fn notice_reachability(&mut self, now: Now, out: &mut Outbox) {
        let reachability = self.reachability();
        let is_unfit = reachability == Reachability::Unreachable
            || self.callbacks.is_lastingly_blocked(&self.membership);
        self.log
            .on_reachability(reachability.is_called() && !is_unfit, is_unfit, now.instant);
        let before = std::mem::replace(&mut self.last_reachability, reachability);
        if (before == Reachability::Unreachable) != (reachability == Reachability::Unreachable) {
            out.push(Output::Event(Event::Reachability(reachability)));
        }
    }
}
