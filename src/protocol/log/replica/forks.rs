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

/// The maximum number of peers whose forks are tracked. A guess: one is enough to alarm an
/// operator.
const MAX_FORKS: usize = 16;

/// The end of this node's hash chain, and where the chains of peers differ from it.
#[derive(Debug)]
pub(super) struct Forks {
    /// The link of the last decided slot.
    pub(super) last: Link,
    /// The links of the slots whose decisions are being written to disk.
    unwritten: BTreeMap<u64, Link>,
    /// The running or finished search for each peer whose chain differs; at most [`MAX_FORKS`].
    searches: BTreeMap<NodeId, Bisection>,
}

/// A binary search for the first slot in which a peer's log differs.
#[derive(Debug, Clone, Copy)]
struct Bisection {
    /// The highest slot at which the two chains are known to be equal.
    last_equal: u64,
    /// The lowest slot at which they are known to differ.
    differing: u64,
    /// When the search is finished: the ballot under which this node accepted the differing slot.
    ballot: Option<Ballot>,
}

impl Bisection {
    /// Returns how many slots may still be the first that differs; at least 1.
    fn span(self) -> u64 {
        self.differing - self.last_equal
    }

    fn is_finished(self) -> bool {
        self.span() == 1
    }

    /// Narrows the binary search for the first slot in which two logs differ. `are_links_equal`
    /// says whether their hash chains agree at `slot`. Returns `None` if that contradicts earlier
    /// results.
    fn narrowed(mut self, slot: u64, are_links_equal: bool) -> Option<Self> {
        if are_links_equal {
            if slot >= self.differing {
                return None;
            }
            self.last_equal = self.last_equal.max(slot);
        } else {
            if slot <= self.last_equal {
                return None;
            }
            self.differing = self.differing.min(slot);
        }
        Some(self)
    }

    /// Returns the report for the operator, which has a slot only when the search is finished.
    fn fork(self, node: NodeId) -> Fork {
        Fork {
            node,
            slot: self.is_finished().then_some(self.differing),
            ballot: self.ballot,
        }
    }
}

impl Forks {
    pub(super) fn new(last: Link) -> Self {
        Self {
            last,
            unwritten: BTreeMap::new(),
            searches: BTreeMap::new(),
        }
    }

    /// Extends the chain by the next decided slot.
    pub(super) fn on_decided(&mut self, batch: &Batch) {
        self.last = self.last.followed_by(batch);
        self.unwritten.insert(self.last.slot, self.last);
    }

    /// Extends the chain over the skipped slots up to `slot`. They held outcomes, so the hash stays
    /// the same.
    pub(super) fn on_skipped(&mut self, slot: u64) {
        self.last.slot = slot;
        self.unwritten.insert(slot, self.last);
    }

    /// Notes that the link of `slot` can now be read from the disk.
    pub(super) fn on_durable(&mut self, slot: u64) {
        self.unwritten.remove(&slot);
    }

    /// Forgets the fork with `node`, whose slots equal this node's.
    pub(super) fn on_equal(&mut self, node: NodeId) {
        self.searches.remove(&node);
    }

    /// Returns the link of `slot`, which is the hash of this node's log up to there. Returns `None`
    /// if the slot is not decided here, or has been deleted.
    pub(super) fn link(&self, slot: u64, store: &dyn LogStore) -> Option<Link> {
        if let Some(link) = self.unwritten.get(&slot) {
            return Some(*link);
        }
        // If the disk cannot be read, the next write fails too and stops the core.
        store.link(slot).ok().flatten()
    }

    /// Compares a peer's link with this node's link of the same slot, and starts, narrows or ends
    /// the search for a fork. Reports the fork when it is first noticed, and when its slot is
    /// found.
    ///
    /// A link is the hash of all decided slots up to one slot. A fork is the first slot in which
    /// two logs differ, and is found by binary search.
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
        self.searches.retain(|node, _| world.network.is_live(*node));

        let previous = self.searches.get(&from).copied();
        let may_start = self.searches.len() < MAX_FORKS && world.network.has_met(from);
        let search = match previous {
            Some(search) => search.narrowed(theirs.slot, ours == theirs),
            None if ours != theirs && may_start => Some(Bisection {
                last_equal: 0,
                differing: theirs.slot,
                ballot: None,
            }),
            None => None,
        };
        let Some(mut search) = search else {
            // The logs are equal, or the peer has contradicted itself.
            self.searches.remove(&from);
            return;
        };

        if search.is_finished() && search.ballot.is_none() {
            search.ballot = world.store.ballot(search.differing).ok().flatten();
        }
        self.searches.insert(from, search);
        let fork = search.fork(from);
        if previous.is_none_or(|previous| previous.fork(from) != fork) {
            out.push(Effect::Forked(fork));
        }
    }
}

impl Replica {
    /// Returns the forks with live peers: those that have a different batch in a decided slot.
    pub fn forks(&self, network: &dyn Network) -> Vec<Fork> {
        self.forks
            .searches
            .iter()
            .filter(|(node, _)| network.is_live(**node))
            .map(|(node, search)| search.fork(*node))
            .collect()
    }

    /// Checks the link that came with a peer's position in the log. If it shows a fork whose slot
    /// was not yet known, this node sends its own link, so that the peer notices the fork too.
    ///
    /// A link is the hash of all decided slots up to one slot. A fork is the first slot in which
    /// two logs differ, and is found by binary search.
    pub(super) fn on_first_link(
        &mut self,
        world: &World<'_>,
        from: NodeId,
        theirs: Link,
        out: &mut Vec<Effect>,
    ) {
        let was_finished = self
            .forks
            .searches
            .get(&from)
            .is_some_and(|search| search.is_finished());
        self.forks.compare(world, from, theirs, out);
        if !was_finished && let Some(search) = self.forks.searches.get(&from) {
            self.send_link(world, from, search.differing, search.span(), out);
        }
    }

    /// Continues the binary search for a fork with a peer's answer. The search goes on only if the
    /// answer has narrowed it to at most `max_span` slots, so a lying peer cannot keep it going.
    pub(super) fn on_next_link(
        &mut self,
        world: &World<'_>,
        from: NodeId,
        theirs: Link,
        max_span: u64,
        out: &mut Vec<Effect>,
    ) {
        self.forks.compare(world, from, theirs, out);
        let Some(search) = self.forks.searches.get(&from) else {
            return;
        };
        let span = search.span();
        if span > 1 && span <= max_span {
            let middle = search.last_equal + span / 2;
            self.send_link(world, from, middle, span.div_ceil(2), out);
        }
    }

    /// Sends this node's link of `slot` to a peer, which answers with its own. That answer must
    /// narrow the search for a fork to at most `max_span` slots.
    fn send_link(
        &self,
        world: &World<'_>,
        to: NodeId,
        slot: u64,
        max_span: u64,
        out: &mut Vec<Effect>,
    ) {
        if let Some(link) = self.forks.link(slot, world.store) {
            self.ask(to, Ask::Link(link), LogPurpose::Link(max_span), out);
        }
    }
}
