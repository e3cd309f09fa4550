//! What a store keeps in memory about blocks: guards against garbage collection, the pushes under
//! way, and small pushed blocks that wait for a commit. A crash ends all of it.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::{ContentHash, Persist};

use super::{Bytes, Disk, Platter, Queued};

/// The part of a store's state that is not on its disk.
#[derive(Debug, Clone, Default)]
pub(super) struct Volatile {
    /// The blocks that uploads and pushes protect.
    pub(super) guards: Counts,
    /// The blocks of which trusted peers are pushing a piece.
    pub(super) expected: Counts,
    /// The small blocks that become durable with the first commit that refers to them.
    waiting: BTreeMap<ContentHash, Bytes>,
    /// The files without a row that were not unlinked, because their blocks were guarded.
    spared: BTreeSet<ContentHash>,
}

/// A set of blocks, in which each may be several times.
#[derive(Debug, Clone, Default)]
pub(super) struct Counts(BTreeMap<ContentHash, usize>);

impl Counts {
    pub(super) fn contains(&self, hash: ContentHash) -> bool {
        self.0.contains_key(&hash)
    }

    fn add(&mut self, hash: ContentHash) {
        *self.0.entry(hash).or_default() += 1;
    }

    fn remove(&mut self, hash: ContentHash) {
        if let Some(count) = self.0.remove(&hash)
            && count > 1
        {
            self.0.insert(hash, count - 1);
        }
    }
}

impl Platter {
    /// Removes the file of a block, unless its row has come back. If an upload guards the same
    /// bytes, the removal is repeated after the last guard.
    pub(super) fn unlink(&mut self, hash: ContentHash) {
        if self.rows.contains_key(&hash) {
            return;
        }
        if self.volatile.guards.contains(hash) {
            self.volatile.spared.insert(hash);
        } else {
            self.files.remove(&hash);
        }
    }
}

impl Disk {
    /// Protects the pieces of a block from garbage collection.
    pub(crate) fn guard(&self, hash: ContentHash) {
        self.platter.borrow_mut().volatile.guards.add(hash);
    }

    /// Ends one guard of a block.
    pub(crate) fn unguard(&mut self, hash: ContentHash) {
        let mut platter = self.platter.borrow_mut();
        platter.volatile.guards.remove(hash);
        if !platter.volatile.guards.contains(hash) {
            platter.volatile.waiting.remove(&hash);
            if platter.volatile.spared.remove(&hash) && !platter.has_row(hash) {
                platter.unclaimed.push(hash);
            }
            platter.settle(hash);
        }
        self.queue
            .extend(platter.unclaimed.drain(..).map(Queued::Unlink));
    }

    /// Notes that a trusted peer has begun to push a piece of a block.
    pub(crate) fn expect_push(&self, hash: ContentHash) {
        self.platter.borrow_mut().volatile.expected.add(hash);
    }

    /// Ends one [`Self::expect_push`].
    pub(crate) fn end_push(&self, hash: ContentHash) {
        self.platter.borrow_mut().volatile.expected.remove(hash);
    }

    /// Keeps a small block in memory for as long as it is guarded, or until a commit refers to it.
    pub(crate) fn keep_for_record(&self, bytes: Bytes) {
        let mut platter = self.platter.borrow_mut();
        platter.volatile.waiting.insert(bytes.hash(), bytes);
    }

    /// Takes the small blocks that wait for `persist`.
    pub(crate) fn take_waiting(&self, persist: &Persist) -> Vec<Bytes> {
        let waiting = &mut self.platter.borrow_mut().volatile.waiting;
        persist
            .records
            .iter()
            .flat_map(|change| change.record.blocks())
            .map(|block| block.hash)
            .chain(persist.newly_kept())
            .chain(persist.newly_pinned())
            .filter_map(|hash| waiting.remove(&hash))
            .collect()
    }
}
