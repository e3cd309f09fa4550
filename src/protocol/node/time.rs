//! Connects [`Clocks`](crate::membership::clocks::Clocks) to the rest of the node.
//!
//! The core sees this node's own wall clock only here. All other code gets a [`Now`] that is corrected to the network's
//! time, so no rule can depend on one clock by mistake.

use std::collections::{BTreeMap, BTreeSet};

use crate::io::Outbox;
use crate::model::ids::NodeId;
use crate::model::owner::OwnerId;
use crate::model::time::{NetworkTime, Now};
use crate::node::{Node, Purpose};
use crate::store::Store;
use crate::wire::{LastVoteRequest, Request};

impl<S: Store> Node<S> {
    /// What this node knows of the network's time, as of its latest input.
    pub fn network_time(&self) -> NetworkTime {
        self.clocks.time()
    }

    /// The trusted live members, this node among them, whose clocks are more than a minute off. Each comes with the
    /// seconds by which it is ahead.
    pub fn wrong_clocks(&self) -> BTreeMap<NodeId, i64> {
        let counts = |id: NodeId| id == self.id() || self.membership.is_live(id) && self.membership.trusts(id);
        self.clocks.wrong().filter(|(id, _)| counts(*id)).collect()
    }

    /// Takes a reading of this node's clocks, and returns it with the network's time.
    pub(super) fn keep_time(&mut self, own: Now, out: &mut Outbox) -> Now {
        self.clocks.on_own_reading(own);
        let epoch = self.log.founding().map(|founding| (founding.id, self.log.voters().number));
        if std::mem::replace(&mut self.timed_epoch, epoch) != epoch || self.clocks.is_due() {
            let voters = self.timekeepers();
            self.clocks.evaluate(&voters);
            self.ask_for_time(&voters, out);
        }
        self.clocks.time().correct(own)
    }

    /// The voters that are not known to belong to a guest.
    fn timekeepers(&self) -> BTreeSet<NodeId> {
        let is_founders = |id: &NodeId| self.membership.owner_of(*id).is_none_or(|owner| owner == OwnerId::FOUNDER);
        let voters = self.log.founding().into_iter().flat_map(|_| &self.log.voters().voters);
        voters.copied().filter(is_founders).collect()
    }

    /// Asks the voters whose clocks no exchange has shown lately. Every release answers a barrier with its time.
    fn ask_for_time(&mut self, voters: &BTreeSet<NodeId>, out: &mut Outbox) {
        let Some(log) = self.log.founding().filter(|_| !self.leaving).map(|founding| founding.id) else { return };
        for &voter in voters {
            if let Some(target) = self.membership.target(voter).filter(|_| self.membership.is_live(voter) && self.membership.has_met(voter))
                && self.clocks.is_to_ask(voter)
            {
                self.call(target, Request::Barrier(LastVoteRequest { log }), Purpose::Time(voter), out);
            }
        }
    }
}
