//! Remembers the uploads that are the likeliest to have only one copy, for the node to check before
//! it stops.

use std::collections::VecDeque;
use std::sync::Arc;

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::wire::MAX_COUNTED;
use parking_lot::Mutex;

/// The maximum number of blocks that are remembered. A guess: more than a node accepts while the
/// copies of one upload are on their way.
const MAX_RECENT: usize = 16_384;

/// The blocks of the latest uploads that were acknowledged with one copy, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentUploads(Arc<Mutex<VecDeque<ContentHash>>>);

impl RecentUploads {
    /// Adds the hash of a block, and forgets the oldest one if the queue is full.
    pub(crate) fn push(&self, hash: ContentHash) {
        let mut hashes = self.0.lock();
        if hashes.len() == MAX_RECENT {
            hashes.pop_front();
        }
        hashes.push_back(hash);
    }

    /// Removes and returns the latest hashes, newest first, up to the most whose copies one call
    /// can count.
    pub(crate) fn take(&self) -> Vec<ContentHash> {
        let mut hashes = self.0.lock();
        std::iter::from_fn(|| hashes.pop_back())
            .take(MAX_COUNTED)
            .collect()
    }
}
