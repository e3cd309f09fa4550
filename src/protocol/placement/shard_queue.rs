//! Schedules the fetches of the shards that this node lacks.
//!
//! 1. The shards of new uploads come first, at full speed. All others keep the repair rate.
//! 2. Those others go in the order of their blocks' hashes. So during a change of the code, all
//!    nodes work on the same blocks, whose old pieces can then go. Otherwise nearly full disks
//!    would fill with unfinished sets of shards.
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
    /// How long it takes at the repair rate; `None` for a new upload.
    pub(super) turn: Option<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct ShardQueue {
    planned: BTreeMap<ContentHash, WantedShard>,
    /// Those of new uploads, the oldest first.
    urgent: Schedule<ContentHash>,
    running: BTreeMap<TransferId, WantedShard>,
}

impl ShardQueue {
    pub(super) fn plan(&mut self, wanted: WantedShard, now: Instant) {
        let hash = wanted.block.hash;
        let since = self.urgent.remove(hash).unwrap_or(now);
        self.planned.remove(&hash);
        let waiting = if wanted.turn.is_none() {
            self.urgent.len()
        } else {
            self.planned.len()
        };
        if waiting < MAX_PLANNED
            && self
                .running
                .values()
                .all(|running| running.block.hash != hash)
        {
            self.planned.insert(hash, wanted);
            if wanted.turn.is_none() {
                self.urgent.set(hash, since);
            }
        }
    }

    pub(super) fn cancel(&mut self, hash: ContentHash) {
        self.planned.remove(&hash);
        self.urgent.remove(hash);
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.planned.len() >= MAX_PLANNED / 2
    }

    /// When the next fetch may begin, if the repair rate allows one at `next_turn`.
    pub(super) fn deadline(&self, next_turn: Instant) -> Option<Instant> {
        (!self.planned.is_empty() && self.running.len() < MAX_RUNNING)
            .then(|| self.urgent.first().unwrap_or(next_turn))
    }
}

impl Placement {
    /// Begins the fetches that are due.
    pub(super) fn fetch_shards(&mut self, cx: &mut Context<'_, impl Store>) {
        let now = cx.now.instant;
        while self
            .shard_queue
            .deadline(self.next_fetch)
            .is_some_and(|at| at <= now)
        {
            let ShardQueue {
                planned,
                urgent,
                running,
            } = &mut self.shard_queue;
            let next = urgent.pop_due(now).or(planned.keys().next().copied());
            let Some(wanted @ WantedShard { block, shard, turn }) =
                next.and_then(|hash| planned.remove(&hash))
            else {
                return;
            };
            let transfer = cx.transfers.next_id();
            running.insert(transfer, wanted);
            self.next_fetch = self.next_fetch.max(now) + turn.unwrap_or_default();
            cx.output(Output::FetchShard(ShardFetch {
                transfer,
                block,
                shard,
                holders: self.shard_holders(cx.members, block),
            }));
        }
    }

    /// A transfer has ended. Returns whether it was the fetch of a shard.
    pub(crate) fn on_shard_fetched(
        &mut self,
        transfer: TransferId,
        is_here: bool,
        now: Instant,
    ) -> bool {
        let Some(WantedShard { block, turn, .. }) = self.shard_queue.running.remove(&transfer)
        else {
            return false;
        };
        if is_here {
            self.has_shards = true;
            self.repair_queue.note(block.hash, now);
        } else {
            // Blocks that cannot be read must not use up the rate.
            self.next_fetch = now
                + self
                    .next_fetch
                    .since(now)
                    .saturating_sub(turn.unwrap_or_default());
        }
        true
    }
}
