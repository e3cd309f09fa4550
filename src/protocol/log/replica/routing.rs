//! Carries out the actions that causal broadcast and Multi-Paxos request: disk writes, calls to
//! peers and message delivery.

use std::collections::BTreeSet;

use super::{Effect, FAN_OUT, LogPurpose, MAX_NOTIFIED, Replica, Then, World};
use crate::log::causal::{self, Causal, CausalReport, Whom};
use crate::log::disk::LogChange;
use crate::log::message::MessageId;
use crate::log::ordered::{self, Batch, Ordered, Ready};
use crate::log::rpc::{Ask, LogAnswer};
use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// The nodes that the leader itself tells of a slot; `None` if the slot spreads as a rumor.
pub(super) fn notified_directly(world: &World<'_>, batch: &Batch) -> Option<Vec<NodeId>> {
    batch
        .outcomes()
        .and_then(|_| world.network.all(MAX_NOTIFIED))
}

impl Replica {
    pub(super) fn send_report(&mut self, node: NodeId, report: CausalReport) {
        if report
            != (CausalReport {
                epoch: report.epoch,
                ..CausalReport::default()
            })
        {
            let first = report
                .messages
                .iter()
                .any(|message| message.id.sender == self.me)
                && self.causal.epoch().voters.contains(&node);
            self.send_queue.push_report(node, report);
            if first {
                self.send_queue.hurry(node);
            }
        }
    }

    /// A message of this node is durable. While the node joins a log, the message is about to get
    /// another name, and is reported as accepted under that one.
    pub(super) fn accepted(&self, id: MessageId, out: &mut Vec<Effect>) {
        if !self.joining {
            out.push(Effect::Accepted(id));
        }
    }

    /// Runs `act` on the causal channel, and carries out the effects.
    pub(super) fn with_causal<T>(
        &mut self,
        world: &mut World<'_>,
        out: &mut Vec<Effect>,
        act: impl FnOnce(&mut Causal, Instant, &mut Vec<causal::CausalEffect>) -> T,
    ) -> T {
        let mut effects = Vec::new();
        let result = act(&mut self.causal, world.now.instant, &mut effects);
        self.route_causal(world, effects, None, out);
        result
    }

    /// Runs `act` on the ordered channel, and carries out the effects.
    pub(super) fn with_ordered(
        &mut self,
        world: &mut World<'_>,
        out: &mut Vec<Effect>,
        act: impl FnOnce(&mut Ordered, Instant, Ready<'_>, &mut Vec<ordered::OrderedEffect>),
    ) {
        let causal = &self.causal;
        let mut effects = Vec::new();
        act(
            &mut self.ordered,
            world.now.instant,
            &|frontier| causal.has(frontier),
            &mut effects,
        );
        self.route_ordered(world, effects, out);
    }

    /// Carries out effects of the causal channel. What goes to several nodes does not go back to
    /// `said`, the node that it came from.
    pub(super) fn route_causal(
        &mut self,
        world: &mut World<'_>,
        effects: Vec<causal::CausalEffect>,
        said: Option<NodeId>,
        out: &mut Vec<Effect>,
    ) {
        for effect in effects {
            match effect {
                causal::CausalEffect::Store(message) => {
                    let changes = self.keep(message);
                    self.persist(changes, Then::Causal(None), out);
                }
                causal::CausalEffect::Deliver(message) => {
                    let place = self.delivery.place(message.id, None, world.now.wall);
                    self.lately.insert(message.id.sender, world.now.instant);
                    self.persist(
                        vec![LogChange::Deliver(place, message)],
                        Then::Causal(Some(place)),
                        out,
                    );
                }
                causal::CausalEffect::Accepted(id) => self.accepted(id, out),
                causal::CausalEffect::Send(Whom::Node(node), report) => {
                    self.send_report(node, report)
                }
                causal::CausalEffect::Send(whom, report) => {
                    let senders: BTreeSet<NodeId> = report
                        .messages
                        .iter()
                        .map(|message| message.id.sender)
                        .collect();
                    let others = self
                        .meant(world, whom)
                        .into_iter()
                        .filter(|node| Some(*node) != said && !senders.contains(node));
                    others.for_each(|node| self.send_report(node, report.clone()));
                }
            }
        }
    }

    /// The nodes that `whom` means.
    fn meant(&self, world: &mut World<'_>, whom: Whom) -> Vec<NodeId> {
        let voters = &self.causal.epoch().voters;
        match whom {
            Whom::Node(node) => vec![node],
            Whom::AFew => world.network.few(FAN_OUT, world.rng),
            Whom::Learners => {
                let all = world.network.all(MAX_NOTIFIED).unwrap_or_default();
                all.into_iter()
                    .filter(|node| !voters.contains(node))
                    .collect()
            }
            Whom::Rumor if world.network.all(MAX_NOTIFIED).is_some() => vec![],
            Whom::Rumor => world.network.next(FAN_OUT),
        }
    }

    pub(super) fn route_ordered(
        &mut self,
        world: &mut World<'_>,
        effects: Vec<ordered::OrderedEffect>,
        out: &mut Vec<Effect>,
    ) {
        for effect in effects {
            match effect {
                ordered::OrderedEffect::Persist(change) => {
                    self.persist(vec![change], Then::Ordered, out)
                }
                ordered::OrderedEffect::Ask(voter, step) => {
                    self.ask(voter, Ask::Step(step), LogPurpose::Step, out)
                }
                ordered::OrderedEffect::Answer(call, vote) => {
                    out.push(Effect::Answer(call, LogAnswer::Vote(vote)))
                }
                ordered::OrderedEffect::Behind(node, _) => self.asking.on_ahead(node),
                ordered::OrderedEffect::Reached(slot, batch) => {
                    self.forks.on_decided(&batch);
                    self.on_reached(world, slot, &batch, out);
                    self.delivery.on_decided(slot, batch);
                }
                ordered::OrderedEffect::Skipping(slot) => self.on_skipping(world, slot, out),
                ordered::OrderedEffect::Skipped(slot) => self.on_durable(slot),
                ordered::OrderedEffect::Decided(slot, batch) => {
                    self.on_decided(world, slot, &batch, out)
                }
                ordered::OrderedEffect::HandOver(node, messages) => {
                    self.ask(node, Ask::HandOver(messages), LogPurpose::HandOver, out)
                }
            }
        }
    }

    /// The decision of a slot is durable here.
    pub(super) fn on_decided(
        &mut self,
        world: &mut World<'_>,
        slot: u64,
        batch: &Batch,
        out: &mut Vec<Effect>,
    ) {
        self.on_durable(slot);
        if self.ordered.is_leader() {
            let mut learners = notified_directly(world, batch)
                .unwrap_or_else(|| world.network.few(FAN_OUT, world.rng));
            // The clients of these nodes wait for the slot.
            learners.extend(
                batch
                    .outcomes()
                    .into_iter()
                    .flat_map(|_| batch.senders())
                    .collect::<BTreeSet<_>>(),
            );
            for peer in learners
                .into_iter()
                .filter(|peer| !self.causal.epoch().voters.contains(peer))
            {
                self.send_queue.decided(peer, slot, batch);
            }
        }
        if let Some(epoch) = batch.next_epoch(self.causal.epoch()) {
            self.with_causal(world, out, |causal, now, out| {
                causal.on_epoch(now, epoch, out)
            });
        }
    }
}
