//! Placement at a node.

use crate::io::{Outbox, Output};
use crate::model::error::StoreFault;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::layout::{Contribution, NetworkSettings, NoPlace, PlacementStatus};
use crate::model::owner::OwnerId;
use crate::model::time::Now;
use crate::node::{After, Node, Purpose};
use crate::placement::{Context, Effect, Placement};
use crate::store::Store;

impl<S: Store> Node<S> {
    /// The settings of the network, as far as this node knows.
    pub fn settings(&self) -> NetworkSettings {
        self.placement.settings()
    }

    /// The progress of placement at this node.
    pub fn placement(&self) -> PlacementStatus {
        self.placement.status()
    }

    /// The other live nodes that probably keep a payload, the likeliest first; `None` if every node keeps everything.
    pub fn likely_holders(&self, hash: ContentHash, size: u64) -> Option<Vec<NodeId>> {
        self.placement.likely_holders(&self.membership, hash, size)
    }

    /// Why the network does not accept an upload of `size` bytes at this node; `None` if it does.
    pub fn lack_of_place(&self, size: u64) -> Option<NoPlace> {
        self.placement.lack_of_place(&self.membership, self.records.store(), size)
    }

    /// A guest's quota, and its usage after `more` bytes. `None` for the founder, and if every node keeps everything.
    pub fn contribution(&self, guest: OwnerId, more: u64) -> Option<Contribution> {
        self.placement.contribution(self.records.store(), guest, more)
    }

    /// Runs one step of [`Placement`], and performs its effects.
    pub(super) fn with_placement<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        step: impl FnOnce(&mut Placement, &mut Context<'_, S>) -> T,
    ) -> T {
        let Self { placement, membership: members, records, transfers, rng, ids, .. } = self;
        let mut cx = Context { now, members, records, transfers, rng, ids, effects: Vec::new() };
        let result = step(placement, &mut cx);
        for effect in cx.effects {
            match effect {
                Effect::Call(target, request, peer, asked) => self.call(target, request, Purpose::Placement(peer, asked), out),
                Effect::Persist(persist, key) => {
                    self.after.insert(persist.token, After { keys: Vec::from_iter(key), ..After::default() });
                    out.push(Output::Persist(persist));
                }
                Effect::Answer(call, answer) => out.push(Output::Answer(call, Ok(self.envelope(answer)))),
                Effect::Push(peer, key, receipt) => self.spread.push(peer, key, Some(receipt)),
                Effect::Charge(peer, price) => self.charge(now, peer, price),
                Effect::Output(output) => out.push(output),
            }
        }
        result
    }

    /// Does what has become due for placement.
    pub(super) fn place_payloads(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        let founded_history = self.history.founding().is_some_and(|founding| founding.founder == self.id());
        self.with_placement(now, out, |placement, cx| placement.survey(cx, founded_history).and_then(|()| placement.repair(cx)))
    }
}
