//! Fork (split brain) detection: notices that a peer has a different batch of messages in a decided
//! slot (log position). Paxos prevents this unless a voter lies or its disk has lost a vote.
//!
//! The decided slots form a hash chain. The link of a slot is a hash of that slot and all earlier
//! slots.
//!
//! 1. The last [`Link`] is part of the log's fingerprint, which nodes compare in every gossip
//!    exchange. If the fingerprints differ, the node asks how far the peer's log reaches. The
//!    answer contains the peer's link for the last slot that both nodes have.
//! 2. If the two nodes have different links for that slot, a binary search finds the first slot
//!    that differs. Each call and each answer carries a link, so both nodes learn the result.
//! 3. A fork is only reported to the operator. The node keeps running, because otherwise a lying
//!    peer could stop it.
//! 4. The hashes cover messages and epochs, but not the outcomes of writes. The search stops at a
//!    slot that was deleted.

use std::collections::BTreeMap;

use super::{Effect, LogPurpose, Network, Replica, World};
use crate::log::chain::{Fork, Link};
use crate::log::disk::LogStore;
use crate::log::ordered::{Ballot, Batch};
use crate::log::rpc::Ask;
use crate::model::ids::NodeId;

/// Most nodes whose forks are remembered. A guess: one is enough to alarm an operator.
const MAX_FORKS: usize = 16;

/// The end of this node's chain, and where the chains of others differ.
#[derive(Debug)]
pub(super) struct Forks {
    /// The link of the last decided slot.
    pub(super) last: Link,
    /// The links of the slots whose decisions are on their way to the disk.
    unwritten: BTreeMap<u64, Link>,
    /// At most [`MAX_FORKS`].
    found: BTreeMap<NodeId, Bisection>,
}

/// The first slot that differs is after `alike`, and not after `differs`.
#[derive(Debug, Clone, Copy)]
struct Bisection {
    alike: u64,
    differs: u64,
    ballot: Option<Ballot>,
}

impl Bisection {
    /// How many slots are in question; at least 1.
    fn span(self) -> u64 {
        self.differs - self.alike
    }

    fn fork(self, node: NodeId) -> Fork {
        Fork {
            node,
            slot: (self.span() == 1).then_some(self.differs),
            ballot: self.ballot,
        }
    }
}

impl Forks {
    pub(super) fn new(last: Link) -> Self {
        Self {
            last,
            unwritten: BTreeMap::new(),
            found: BTreeMap::new(),
        }
    }

    /// The next slot is decided.
    pub(super) fn on_decided(&mut self, batch: &Batch) {
        self.last = self.last.then(batch);
        self.unwritten.insert(self.last.slot, self.last);
    }

    /// The slots up to that one are passed over.
    pub(super) fn on_skipped(&mut self, slot: u64) {
        self.last.slot = slot;
        self.unwritten.insert(slot, self.last);
    }

    /// The decision of that slot is durable.
    pub(super) fn on_durable(&mut self, slot: u64) {
        self.unwritten.remove(&slot);
    }

    /// That node has the same slots as this one.
    pub(super) fn on_equal(&mut self, node: NodeId) {
        self.found.remove(&node);
    }

    /// This node's link of a slot, if the slot is decided here.
    pub(super) fn link(&self, slot: u64, store: &dyn LogStore) -> Option<Link> {
        // If the disk cannot be read, the next write fails too and stops the core.
        self.unwritten
            .get(&slot)
            .copied()
            .or_else(|| store.link(slot).ok().flatten())
    }

    /// Compares a link of another node with this node's, and reports what is new.
    pub(super) fn compare(
        &mut self,
        world: &World<'_>,
        from: NodeId,
        theirs: Link,
        out: &mut Vec<Effect>,
    ) {
        let Some(ours) = self.link(theirs.slot, world.store) else {
            return;
        };
        self.found.retain(|node, _| world.network.is_live(*node));
        let slot = theirs.slot;
        let before = self.found.get(&from).copied();
        let has_place = self.found.len() < MAX_FORKS && world.network.has_met(from);
        let mut after = match (before, ours == theirs) {
            (None, false) if has_place => Bisection {
                alike: 0,
                differs: slot,
                ballot: None,
            },
            (Some(known), false) if slot > known.alike => Bisection {
                differs: known.differs.min(slot),
                ..known
            },
            (Some(known), true) if slot < known.differs => Bisection {
                alike: known.alike.max(slot),
                ..known
            },
            // The two are alike, or the other node contradicts what it said before.
            _ => return self.on_equal(from),
        };
        if after.span() == 1 && after.ballot.is_none() {
            after.ballot = world.store.ballot(after.differs).ok().flatten();
        }
        self.found.insert(from, after);
        if before.map(|before| before.fork(from)) != Some(after.fork(from)) {
            out.push(Effect::Forked(after.fork(from)));
        }
    }
}

impl Replica {
    /// The live nodes that have another batch in a slot than this one.
    pub fn forks(&self, network: &dyn Network) -> Vec<Fork> {
        self.forks
            .found
            .iter()
            .filter(|(node, _)| network.is_live(**node))
            .map(|(node, found)| found.fork(*node))
            .collect()
    }

    /// A node said how far it is, with that link. If the two differ, this node shows it its own
    /// link.
    pub(super) fn on_first_link(
        &mut self,
        world: &World<'_>,
        from: NodeId,
        theirs: Link,
        out: &mut Vec<Effect>,
    ) {
        let was_found = self
            .forks
            .found
            .get(&from)
            .is_some_and(|found| found.span() == 1);
        self.forks.compare(world, from, theirs, out);
        if let Some(found) = self.forks.found.get(&from).filter(|_| !was_found) {
            self.show_link(world, from, found.differs, found.span(), out);
        }
    }

    /// A node answered a link with its own. The search goes on if at most `span` slots are left in
    /// question, so a node that lies cannot keep it going.
    pub(super) fn on_next_link(
        &mut self,
        world: &World<'_>,
        from: NodeId,
        theirs: Link,
        span: u64,
        out: &mut Vec<Effect>,
    ) {
        self.forks.compare(world, from, theirs, out);
        if let Some(found) = self
            .forks
            .found
            .get(&from)
            .filter(|found| (2..=span).contains(&found.span()))
        {
            self.show_link(
                world,
                from,
                found.alike + found.span() / 2,
                found.span().div_ceil(2),
                out,
            );
        }
    }

    fn show_link(
        &self,
        world: &World<'_>,
        to: NodeId,
        slot: u64,
        span: u64,
        out: &mut Vec<Effect>,
    ) {
        if let Some(link) = self.forks.link(slot, world.store) {
            self.ask(to, Ask::Link(link), LogPurpose::Link(span), out);
        }
    }
}
