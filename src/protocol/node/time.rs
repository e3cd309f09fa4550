//! Connects [`Clocks`](crate::membership::clocks::Clocks) to the rest of the node.
//!
//! The core sees this node's own wall clock only here. All other code gets a [`Now`] that is
//! corrected to the network's time, so no rule can depend on one clock by mistake.

use std::collections::{BTreeMap, BTreeSet};

use crate::calls::ClientCall;
use crate::io::{Outbox, Output, Persist, Reply};
use crate::membership::clocks::Timekeepers;
use crate::model::ids::NodeId;
use crate::model::owner::OwnerId;
use crate::model::time::{NetworkTime, Now, WallTime};
use crate::node::{AfterPersist, Node, Purpose};
use crate::store::Store;
use crate::wire::{LastVoteRequest, Request};

impl<S: Store> Node<S> {
    /// What this node knows of the network's time, as of its latest input.
    pub fn network_time(&self) -> NetworkTime {
        self.clocks.time()
    }

    /// The trusted live members, this node among them, whose clocks are more than a minute off.
    /// Each comes with the seconds by which it is ahead.
    pub fn wrong_clocks(&self) -> BTreeMap<NodeId, i64> {
        let counts = |id: NodeId| {
            id == self.id() || self.membership.is_live(id) && self.membership.trusts(id)
        };
        self.clocks.wrong().filter(|(id, _)| counts(*id)).collect()
    }

    /// Takes a reading of this node's clocks, and returns it with the network's time.
    pub(super) fn update_network_time(&mut self, own: Now, out: &mut Outbox) -> Now {
        self.clocks.on_own_reading(own);
        let epoch = self
            .log
            .founding()
            .map(|founding| (founding.id, self.log.voters().number));
        if std::mem::replace(&mut self.timed_epoch, epoch) != epoch || self.clocks.is_due() {
            let timekeepers = self.timekeepers();
            self.clocks.evaluate(&timekeepers);
            self.ask_for_time(&(&timekeepers.voters | self.clocks.doubts.parties()), out);
            if self.clocks.doubts.must_be_stored() && !self.has_renounced_key() {
                self.persist_time(AfterPersist::default(), out);
            }
        }
        self.clocks.time().correct(own)
    }

    /// Adds the node's first time to a persist in `out`. A node that has stored nothing has nothing
    /// that could expire, so that time needs no write of its own.
    pub(super) fn attach_first_time(&mut self, out: &mut Outbox) {
        for output in out.iter_mut().rev() {
            if let Output::Persist(persist) = output
                && self.clocks.doubts.has_first_time()
            {
                persist.time = Some(Box::new(self.clocks.doubts.store()));
            }
        }
    }

    pub(super) fn on_confirm_time(&mut self, call: ClientCall, stated: WallTime, out: &mut Outbox) {
        let result = self.clocks.confirm(stated, &self.timekeepers());
        if result.is_ok() {
            self.persist_time(
                AfterPersist {
                    replies: vec![(call, Reply::ConfirmTime(result))],
                    ..AfterPersist::default()
                },
                out,
            );
        } else {
            out.push(Output::Reply(call, Reply::ConfirmTime(result)));
        }
    }

    fn persist_time(&mut self, after: AfterPersist, out: &mut Outbox) {
        let time = Some(Box::new(self.clocks.doubts.store()));
        self.persist(
            Persist {
                time,
                ..Persist::default()
            },
            after,
            out,
        );
    }

    /// The nodes whose clocks count. No other node that is known to belong to a guest is among
    /// them.
    fn timekeepers(&self) -> Timekeepers {
        let is_founders = |id: &NodeId| {
            self.membership
                .owner_of(*id)
                .is_none_or(|owner| owner == OwnerId::FOUNDER)
        };
        let voters = self
            .log
            .founding()
            .into_iter()
            .flat_map(|_| &self.log.voters().voters);
        let voters: BTreeSet<NodeId> = voters.copied().collect();
        let peers = || {
            self.membership
                .others()
                .map(|(member, _)| member.id)
                .filter(is_founders)
        };
        let observers = match voters.len() {
            0 => BTreeSet::from([self.id()]),
            1 => peers()
                .filter(|id| self.membership.is_live(*id))
                .chain([self.id()])
                .collect(),
            _ => BTreeSet::new(),
        };
        Timekeepers {
            voters,
            observers,
            has_peers: peers().any(|id| self.is_unforgotten(id)),
        }
    }

    /// Asks those of the nodes whose clocks no exchange has shown lately. Every release answers a
    /// barrier with its time.
    fn ask_for_time(&mut self, nodes: &BTreeSet<NodeId>, out: &mut Outbox) {
        let Some(log) = self
            .log
            .founding()
            .filter(|_| !self.leaving)
            .map(|founding| founding.id)
        else {
            return;
        };
        for &node in nodes {
            if let Some(target) = self
                .membership
                .target(node)
                .filter(|_| self.membership.is_live(node) && self.membership.has_met(node))
                && self.clocks.is_to_ask(node)
            {
                self.call(
                    target,
                    Request::Barrier(LastVoteRequest { log }),
                    Purpose::Time(node),
                    out,
                );
            }
        }
    }
}
