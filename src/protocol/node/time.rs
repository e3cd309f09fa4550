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

    /// Returns the trusted live members, including this node, whose clocks are more than a minute
    /// off. Each comes with the seconds by which its clock is ahead.
    pub fn wrong_clocks(&self) -> BTreeMap<NodeId, i64> {
        let is_relevant = |id: NodeId| {
            id == self.id() || (self.membership.is_live(id) && self.membership.trusts(id))
        };
        self.clocks
            .wrong()
            .filter(|(id, _)| is_relevant(*id))
            .collect()
    }

    /// Takes a reading of this node's own clocks, and returns it corrected to the network's time.
    /// Derives the network's time again if that is due, or if the voters have changed.
    pub(super) fn update_network_time(&mut self, own_time: Now, out: &mut Outbox) -> Now {
        self.clocks.on_own_reading(own_time);
        let epoch = self
            .log
            .founding()
            .map(|founding| (founding.id, self.log.voters().number));
        let have_voters_changed = epoch != self.timed_epoch;
        self.timed_epoch = epoch;

        if have_voters_changed || self.clocks.is_due() {
            let timekeepers = self.timekeepers();
            self.clocks.evaluate(&timekeepers);

            // The clocks of the nodes that have disputed the time are needed too.
            let mut nodes = timekeepers.voters;
            nodes.extend(self.clocks.doubts.parties());
            self.ask_for_time(&nodes, out);
            if self.clocks.doubts.must_be_stored() && !self.has_renounced_key() {
                self.persist_time(AfterPersist::default(), out);
            }
        }
        self.clocks.time().correct(own_time)
    }

    /// Adds the first network time that this node has ever known to the last persist in `out`, if
    /// that time is not stored yet. It needs no persist of its own: a node that has stored nothing
    /// has nothing that could expire.
    pub(super) fn attach_first_time(&mut self, out: &mut Outbox) {
        // `store` makes `has_first_time` false, so only the first persist that is found is changed.
        for output in out.iter_mut().rev() {
            if let Output::Persist(persist) = output
                && self.clocks.doubts.has_first_time()
            {
                persist.time = Some(Box::new(self.clocks.doubts.store()));
            }
        }
    }

    /// Handles an operator's statement of the current time, which may end this node's doubt about
    /// the voters' clocks. The reply to a success waits for the disk.
    pub(super) fn on_confirm_time(&mut self, call: ClientCall, stated: WallTime, out: &mut Outbox) {
        let result = self.clocks.confirm(stated, &self.timekeepers());
        let reply = Reply::ConfirmTime(result);
        if result.is_ok() {
            let after = AfterPersist {
                replies: vec![(call, reply)],
                ..AfterPersist::default()
            };
            self.persist_time(after, out);
        } else {
            out.push(Output::Reply(call, reply));
        }
    }

    /// Persists what this node must remember of the time across a restart.
    fn persist_time(&mut self, after: AfterPersist, out: &mut Outbox) {
        let persist = Persist {
            time: Some(Box::new(self.clocks.doubts.store())),
            ..Persist::default()
        };
        self.persist(persist, after, out);
    }

    /// Returns the nodes whose clocks determine the network's time: the voters, and the observers
    /// that can confirm or dispute the clock of a single voter. A guest's node counts only if it is
    /// this node.
    fn timekeepers(&self) -> Timekeepers {
        let mut voters = BTreeSet::new();
        if self.log.founding().is_some() {
            voters.extend(&self.log.voters().voters);
        }

        // Several voters check each other's clocks. With fewer, other nodes have to do that.
        let mut observers = BTreeSet::new();
        if voters.len() <= 1 {
            observers.insert(self.id());
        }
        if voters.len() == 1 {
            observers.extend(self.non_guests().filter(|id| self.membership.is_live(*id)));
        }

        Timekeepers {
            voters,
            observers,
            has_peers: self.non_guests().any(|id| self.is_unforgotten(id)),
        }
    }

    /// Returns the other members that are not known to belong to a guest.
    fn non_guests(&self) -> impl Iterator<Item = NodeId> {
        self.membership
            .others()
            .map(|(member, _)| member.id)
            .filter(|id| matches!(self.membership.owner_of(*id), None | Some(OwnerId::FOUNDER)))
    }

    /// Asks each of the `nodes` for its time, unless an exchange has shown its clock recently. The
    /// question is a read barrier's request, because the answer to that includes the time.
    fn ask_for_time(&mut self, nodes: &BTreeSet<NodeId>, out: &mut Outbox) {
        let Some(founding) = self.log.founding() else {
            return;
        };
        if self.leaving {
            return;
        }
        for &node in nodes {
            if self.membership.is_live(node)
                && self.membership.has_met(node)
                && let Some(target) = self.membership.target(node)
                && self.clocks.try_ask(node)
            {
                let request = Request::Barrier(LastVoteRequest { log: founding.id });
                self.call(target, request, Purpose::Time(node), out);
            }
        }
    }
}
