//! Schedules the fetches of the shards that this node lacks.
//!
//! 1. The shards of new uploads come first, at full speed. All others are throttled to the repair
//!    rate.
//! 2. The throttled fetches go in the order of their blocks' hashes. So during a change of the
//!    code, all nodes work on the same blocks, whose old pieces can then go. Otherwise nearly full
//!    disks would fill with unfinished sets of shards.
//! 3. A fetch that fails is forgotten. The next repair round of its block plans it again.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Context, Placement};
use crate::calls::TransferId;
use crate::io::{Output, ShardFetch};
use crate::model::blocks::Block;
use crate::model::ids::ContentHash;
use crate::model::layout::code::Shard;
use crate::model::time::Instant;
use crate::schedule::Schedule;
use crate::store::Store;

/// Most fetches at once.
const MAX_RUNNING: usize = 4;
/// Most planned fetches of each kind. A sweep pauses at half of this.
const MAX_PLANNED: usize = 2048;

/// A shard that this node lacks.
#[derive(Debug, Clone, Copy)]
pub(super) struct WantedShard {
    pub(super) block: Block,
    pub(super) shard: Shard,
    /// How long the fetch takes at the repair rate. `None` for a new upload, which is not
    /// throttled.
    pub(super) repair_time: Option<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct ShardQueue {
    planned: BTreeMap<ContentHash, WantedShard>,
    /// The planned fetches that belong to new uploads, the oldest first.
    urgent: Schedule<ContentHash>,
    running: BTreeMap<TransferId, WantedShard>,
}

impl ShardQueue {
    /// Plans the fetch of a shard, in place of any earlier plan for the same block. Nothing is
    /// planned if the queue is full, or if a shard of that block is being fetched.
    pub(super) fn plan(&mut self, wanted: WantedShard, now: Instant) {
        let hash = wanted.block.hash;
        let urgent_since = self.urgent.remove(hash).unwrap_or(now);
        self.planned.remove(&hash);

        let is_urgent = wanted.repair_time.is_none();
        let queue_length = if is_urgent {
            self.urgent.len()
        } else {
            self.planned.len()
        };
        let is_running = self.running.values().any(|other| other.block.hash == hash);
        if is_running || queue_length >= MAX_PLANNED {
            return;
        }

        self.planned.insert(hash, wanted);
        if is_urgent {
            self.urgent.set(hash, urgent_since);
        }
    }

    pub(super) fn cancel(&mut self, hash: ContentHash) {
        self.planned.remove(&hash);
        self.urgent.remove(hash);
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.planned.len() >= MAX_PLANNED / 2
    }

    /// Returns when the next fetch may begin. `next_fetch` is when the repair rate allows one.
    pub(super) fn deadline(&self, next_fetch: Instant) -> Option<Instant> {
        if self.planned.is_empty() || self.running.len() >= MAX_RUNNING {
            return None;
        }
        Some(self.urgent.first().unwrap_or(next_fetch))
    }

    /// Takes the next fetch if it may begin now: the oldest urgent one, or else the one with the
    /// lowest hash. `next_fetch` is when the repair rate allows a fetch.
    fn take_due(&mut self, next_fetch: Instant, now: Instant) -> Option<WantedShard> {
        if self.deadline(next_fetch)? > now {
            return None;
        }
        let hash = match self.urgent.pop_due(now) {
            Some(hash) => hash,
            None => *self.planned.keys().next()?,
        };
        self.planned.remove(&hash)
    }
}

impl Placement {
    /// Begins the fetches of shards that are due.
    pub(super) fn fetch_shards(&mut self, cx: &mut Context<'_, impl Store>) {
        let now = cx.now.instant;
        while let Some(wanted) = self.shard_queue.take_due(self.next_fetch, now) {
            let transfer = cx.transfers.next_id();
            self.shard_queue.running.insert(transfer, wanted);
            self.next_fetch = self.next_fetch.max(now) + wanted.repair_time.unwrap_or_default();
            cx.output(Output::FetchShard(ShardFetch {
                transfer,
                block: wanted.block,
                shard: wanted.shard,
                holders: self.shard_holders(cx.members, wanted.block),
            }));
        }
    }

    /// Handles the end of a transfer. Returns false if the transfer was not the fetch of a shard.
    pub(crate) fn on_shard_fetched(
        &mut self,
        transfer: TransferId,
        has_succeeded: bool,
        now: Instant,
    ) -> bool {
        let Some(wanted) = self.shard_queue.running.remove(&transfer) else {
            return false;
        };
        if has_succeeded {
            self.has_shards = true;
            self.repair_queue.check_soon(wanted.block.hash, now);
        } else {
            // Blocks that cannot be read must not use up the repair rate, so the time is given
            // back.
            let unused_time = wanted.repair_time.unwrap_or_default();
            self.next_fetch = now + self.next_fetch.since(now).saturating_sub(unused_time);
        }
        true
    }
}
