//! Carries out the actions that causal broadcast and Multi-Paxos request: disk writes, calls to
//! peers and message delivery.

use std::collections::BTreeSet;

use super::{AfterPersist, Effect, FAN_OUT, LogPurpose, MAX_NOTIFIED, Replica, World};
use crate::log::causal::{Causal, CausalEffect, CausalReport, Recipients};
use crate::log::disk::LogChange;
use crate::log::message::MessageId;
use crate::log::ordered::{Batch, Ordered, OrderedEffect, Ready};
use crate::log::rpc::{Ask, LogAnswer};
use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// Returns the peers that the leader tells directly of a decided slot: all of them, if the slot
/// holds outcomes of ordered writes and the network is small. Returns `None` if the slot spreads as
/// a rumor instead.
pub(super) fn direct_recipients(world: &World<'_>, batch: &Batch) -> Option<Vec<NodeId>> {
    if batch.outcomes().is_some() {
        world.network.all(MAX_NOTIFIED)
    } else {
        None
    }
}

impl Replica {
    /// Queues a report for `node`, unless it is empty. This node's own messages to a voter are
    /// urgent, because their delivery waits for the voter's acknowledgement.
    pub(super) fn send_report(&mut self, node: NodeId, report: CausalReport) {
        if report.is_empty() {
            return;
        }
        let has_own_message = report
            .messages
            .iter()
            .any(|message| message.id.sender == self.me);
        self.send_queue.push_report(node, report);
        if has_own_message && self.causal.epoch().voters.contains(&node) {
            self.send_queue.mark_urgent(node);
        }
    }

    /// Reports that a message of this node is durable. While the node joins a log, the message is
    /// about to get another id, and is reported under that id later.
    pub(super) fn report_accepted(&self, id: MessageId, out: &mut Vec<Effect>) {
        if !self.joining {
            out.push(Effect::Accepted(id));
        }
    }

    /// Runs `action` on the causal channel, and carries out the effects that it produces.
    pub(super) fn with_causal<T>(
        &mut self,
        world: &mut World<'_>,
        out: &mut Vec<Effect>,
        action: impl FnOnce(&mut Causal, Instant, &mut Vec<CausalEffect>) -> T,
    ) -> T {
        let mut effects = Vec::new();
        let result = action(&mut self.causal, world.now.instant, &mut effects);
        self.route_causal(world, effects, None, out);
        result
    }

    /// Runs `action` on the ordered channel, and carries out the effects that it produces.
    pub(super) fn with_ordered(
        &mut self,
        world: &mut World<'_>,
        out: &mut Vec<Effect>,
        action: impl FnOnce(&mut Ordered, Instant, Ready<'_>, &mut Vec<OrderedEffect>),
    ) {
        let is_delivered: Ready<'_> = &|frontier| self.causal.has_delivered(frontier);
        let mut effects = Vec::new();
        action(
            &mut self.ordered,
            world.now.instant,
            is_delivered,
            &mut effects,
        );
        self.route_ordered(world, effects, out);
    }

    /// Carries out effects of the causal channel. `source` is the peer whose report has caused
    /// them, if any.
    pub(super) fn route_causal(
        &mut self,
        world: &mut World<'_>,
        effects: Vec<CausalEffect>,
        source: Option<NodeId>,
        out: &mut Vec<Effect>,
    ) {
        for effect in effects {
            match effect {
                CausalEffect::Store(message) => {
                    let changes = self.changes_to_store(message);
                    self.persist(changes, AfterPersist::Causal(None), out);
                }
                CausalEffect::Deliver(message) => {
                    let place = self.delivery.place(message.id, None, world.now.wall);
                    self.recent_senders
                        .insert(message.id.sender, world.now.instant);
                    let changes = vec![LogChange::Deliver(place, message)];
                    self.persist(changes, AfterPersist::Causal(Some(place)), out);
                }
                CausalEffect::Accepted(id) => self.report_accepted(id, out),
                CausalEffect::Send(Recipients::Node(node), report) => {
                    self.send_report(node, report)
                }
                CausalEffect::Send(recipients, report) => {
                    for node in self.resolve_recipients(world, recipients) {
                        // News does not go back to where it came from.
                        let is_sender = report
                            .messages
                            .iter()
                            .any(|message| message.id.sender == node);
                        if source != Some(node) && !is_sender {
                            self.send_report(node, report.clone());
                        }
                    }
                }
            }
        }
    }

    /// Returns the nodes that `recipients` stands for. A small network uses direct notifications of
    /// the learners, and a large one uses rumors instead.
    fn resolve_recipients(&self, world: &mut World<'_>, recipients: Recipients) -> Vec<NodeId> {
        match recipients {
            Recipients::Node(node) => vec![node],
            Recipients::RandomPeers => world.network.few(FAN_OUT, world.rng),
            Recipients::Learners => {
                let mut peers = world.network.all(MAX_NOTIFIED).unwrap_or_default();
                peers.retain(|peer| !self.causal.epoch().voters.contains(peer));
                peers
            }
            Recipients::Rumor => {
                let is_small_network = world.network.all(MAX_NOTIFIED).is_some();
                if is_small_network {
                    vec![]
                } else {
                    world.network.next(FAN_OUT)
                }
            }
        }
    }

    /// Carries out effects of the ordered channel.
    pub(super) fn route_ordered(
        &mut self,
        world: &mut World<'_>,
        effects: Vec<OrderedEffect>,
        out: &mut Vec<Effect>,
    ) {
        for effect in effects {
            match effect {
                OrderedEffect::Persist(change) => {
                    self.persist(vec![change], AfterPersist::Ordered, out)
                }
                OrderedEffect::Ask(voter, step) => {
                    self.ask(voter, Ask::Step(step), LogPurpose::Step, out)
                }
                OrderedEffect::Answer(call, vote) => {
                    out.push(Effect::Answer(call, LogAnswer::Vote(vote)))
                }
                OrderedEffect::Behind(node, _) => self.fetcher.on_ahead(node),
                OrderedEffect::Reached(slot, batch) => {
                    self.forks.on_decided(&batch);
                    self.extend_tail(world, slot, &batch, out);
                    self.delivery.on_decided(slot, batch);
                }
                OrderedEffect::Skipping(slot) => self.on_skipping(world, slot, out),
                OrderedEffect::Skipped(slot) => self.mark_applied(slot),
                OrderedEffect::Decided(slot, batch) => {
                    self.on_decision_durable(world, slot, &batch, out)
                }
                OrderedEffect::HandOver(node, messages) => {
                    self.ask(node, Ask::HandOver(messages), LogPurpose::HandOver, out)
                }
            }
        }
    }

    /// Handles a decided slot that has become durable: the leader passes it on to learners, and the
    /// causal channel switches to the slot's new epoch, if it has one.
    fn on_decision_durable(
        &mut self,
        world: &mut World<'_>,
        slot: u64,
        batch: &Batch,
        out: &mut Vec<Effect>,
    ) {
        self.mark_applied(slot);
        if self.ordered.is_leader() {
            self.notify_learners(world, slot, batch);
        }
        if let Some(epoch) = batch.next_epoch(self.causal.epoch()) {
            self.with_causal(world, out, |causal, now, out| {
                causal.on_epoch(now, epoch, out)
            });
        }
    }

    /// Queues a decided slot for all learners, or for a few that spread it as a rumor. The voters
    /// learn of the decision from the Commit.
    fn notify_learners(&mut self, world: &mut World<'_>, slot: u64, batch: &Batch) {
        let mut peers = direct_recipients(world, batch)
            .unwrap_or_else(|| world.network.few(FAN_OUT, world.rng));
        if batch.outcomes().is_some() {
            // The clients of these nodes wait for the slot.
            let requesters: BTreeSet<NodeId> = batch.senders().collect();
            peers.extend(requesters);
        }
        for peer in peers {
            if !self.causal.epoch().voters.contains(&peer) {
                self.send_queue.push_slot(peer, slot, batch);
            }
        }
    }
}
