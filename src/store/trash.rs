//! This node's trash (proposal 0082).
//!
//! An *entry* is a version that has left its record. It keeps the pieces of its blocks on the disk.
//! A piece that nothing else needs is *trashed*. A *hidden* entry only keeps bytes for readers or
//! for a backup, and is in no list.
//!
//! 1. An entry is added in the commit that removes its version (`writer/commit/trash.rs`).
//! 2. Trashed pieces count as free space. They give way after the cache, but before any write
//!    fails.
//! 3. Entries age by the node's running time, so no clock can empty the trash.
//! 4. The writer only adds and removes entries. They are chosen beside it, so a long search delays
//!    no commit.
//!
//! | module | subject |
//! |---|---|
//! | [`rows`] | the rows of entries, and lists |
//! | `upkeep` | the background job; entries that have expired |
//! | `share` | keeping the trash within a tenth of the space |
//! | `room` | giving way to writes |
//! | `emptying` | entries that their owner has given up |
//! | `holds` | entries that a restore or a backup needs |
//! | `readers` | entries that are still being downloaded |

mod emptying;
mod holds;
mod readers;
mod room;
pub(crate) mod rows;
mod share;
#[cfg(test)]
mod tests;
mod upkeep;

use std::sync::atomic::{AtomicU64, Ordering};

use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::trash::TrashPeriod;
use gossip_cdn_protocol::wire::{MAX_COUNTED, TrashAnswer, TrashRequest};
use gossip_cdn_protocol::{StoreError, WallTime};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex as AsyncMutex;

pub(crate) use self::readers::GRACE;
use self::rows::EntryKey;
use crate::view::View;
use crate::writer::queue::Request;
use crate::{Shared, Store, Usage, tables};

/// Most entries that one commit removes.
const AT_ONCE: usize = 512;

/// What the trash holds, as of the last commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashUsage {
    /// The entries that a list shows.
    pub entries: u64,
    /// How many of those a catch-up has dropped, without seeing their deletion.
    pub dropped: u64,
    /// The trashed pieces. They are among the stored blocks.
    pub pieces: u64,
    /// How many of those are shards.
    pub shards: u64,
    /// The bytes of the trashed pieces on this node's disks.
    pub bytes: u64,
    /// The bytes of the trashed pieces in the remote tier.
    pub remote_bytes: u64,
    /// About how many bytes the entries take in the database.
    pub metadata: u64,
    /// The queues that have entries, each with the total weight of those.
    pub(crate) queues: Vec<(TrashQueue, u64)>,
    /// For each owner, the latest time of a listed entry that has had to leave early.
    pub(crate) pushed_out: Vec<(Option<OwnerId>, WallTime)>,
    /// The number of the next entry.
    pub(crate) serial: u64,
    /// The node's running time in seconds, as of the last change of the trash.
    pub(crate) clock: u64,
}

/// The listed or the hidden entries of one owner, in the order in which they were added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TrashQueue {
    pub(crate) is_listed: bool,
    /// `None` for common blobs.
    pub(crate) owner: Option<OwnerId>,
}

/// What the store remembers about its trash, besides the rows.
#[derive(Default)]
pub(crate) struct TrashState {
    /// The period of the files for which no setting says otherwise.
    pub(crate) default_period: TrashPeriod,
    /// The node's running time in seconds.
    clock: AtomicU64,
    pub(crate) holds: Mutex<holds::Holds>,
    pub(crate) readers: Mutex<readers::Readers>,
    pub(crate) emptyings: emptying::KnownEmptyings,
    pub(crate) credits: share::Credits,
    /// Locked while room is being made, so that several writes do not each make it.
    cursors: AsyncMutex<room::Cursors>,
}

impl TrashUsage {
    /// Returns the bytes that the trash takes on this node's disks, with its metadata.
    pub fn size(&self) -> u64 {
        self.bytes + self.metadata
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Notes that an entry of `owner` was removed before its period had ended. `time` is when
    /// its version was removed, or else written. Only the latest time of each owner is kept.
    pub(crate) fn on_pushed_out(&mut self, owner: Option<OwnerId>, time: WallTime) {
        match self
            .pushed_out
            .iter_mut()
            .find(|(other, _)| *other == owner)
        {
            Some((_, latest)) => *latest = time.max(*latest),
            None => self.pushed_out.push((owner, time)),
        }
    }

    /// Returns the time of the newest entry that was removed before its period had ended, among the
    /// entries of `owner` and of common blobs.
    fn last_pushed_out(&self, owner: OwnerId) -> Option<WallTime> {
        let times = self
            .pushed_out
            .iter()
            .filter(|(other, _)| other.is_none() || *other == Some(owner));
        times.map(|(_, time)| *time).max()
    }

    /// Applies `change` to the total weight of a queue. A queue is listed in `queues` only while
    /// its weight is above zero.
    pub(crate) fn update_weight(&mut self, queue: TrashQueue, change: impl FnOnce(u64) -> u64) {
        match self.queues.iter_mut().find(|(other, _)| *other == queue) {
            Some((_, weight)) => *weight = change(*weight),
            None => self.queues.push((queue, change(0))),
        }
        self.queues.retain(|(_, weight)| *weight > 0);
    }
}

impl TrashState {
    /// Reads the state of a store that has just been opened.
    pub(crate) fn load(view: &View, default_period: TrashPeriod) -> Result<Self, redb::Error> {
        let usage: Usage = view.meta(tables::USAGE)?.unwrap_or_default();
        Ok(Self {
            default_period,
            clock: usage.trash.clock.into(),
            emptyings: emptying::KnownEmptyings::load(view)?,
            ..Self::default()
        })
    }

    /// Returns the node's running time in seconds.
    pub(crate) fn clock(&self) -> u64 {
        self.clock.load(Ordering::Relaxed)
    }
}

impl Shared {
    /// Returns the owners whose entries `owner` may hold or give up at this node. `None` stands for
    /// common blobs. Every owner may write those, so only the founder and this node's own owner
    /// decide about them.
    fn trash_owners_for(&self, owner: OwnerId) -> Vec<Option<OwnerId>> {
        if owner == OwnerId::FOUNDER || owner == self.identity.lock().owner() {
            vec![Some(owner), None]
        } else {
            vec![Some(owner)]
        }
    }

    /// Removes entries for good, and stores the running time. The files that they alone have kept
    /// are unlinked when this returns.
    async fn remove_entries(&self, keys: Vec<EntryKey>) -> Result<(), StoreError> {
        self.queue
            .ask(|reply| Request::RemoveEntries(keys, reply))
            .await?;
        // Wait for the unlinking too. The writer does it after it has answered, but before it takes
        // the next request.
        self.queue.ask(Request::Commit).await
    }
}

impl Store {
    /// Answers a call about the trash from a node of `owner`, which may be this node. `now` is the
    /// network's time, if that is known.
    pub async fn answer_about_trash(
        &self,
        owner: OwnerId,
        request: TrashRequest,
        now: Option<WallTime>,
    ) -> Result<TrashAnswer, StoreError> {
        let shared = &self.shared;
        let mut answer = TrashAnswer::default();
        match request {
            TrashRequest::List { .. } if owner != self.identity().owner() => {
                return Err(StoreError(
                    "only its own nodes list an owner's trash".to_owned(),
                ));
            }
            TrashRequest::List { path, from } => {
                let listing = shared.run_reading(move |shared| {
                    shared.view()?.trash_page(owner, &path, from.as_ref())
                });
                let (mut rows, next) = listing.await?;
                // Hide the entries that were given up, and are not removed yet.
                rows.retain(|row| !shared.trash.emptyings.covers(&row.entry, row.serial));
                answer.entries = rows.into_iter().map(|row| row.entry).collect();
                answer.next = next;
                answer.pushed_out = shared.usage.lock().trash.last_pushed_out(owner);
            }
            // Say which pieces this node has of each block.
            TrashRequest::Pieces(blocks) => {
                for block in blocks.into_iter().take(MAX_COUNTED) {
                    let inventory = self.inventory(block)?;
                    let whole = inventory.is_whole.then_some(Piece::Whole);
                    let shards = inventory.shards.into_keys().map(Piece::Shard);
                    answer.pieces.push(shards.chain(whole).collect());
                }
            }
            TrashRequest::Hold(id, hold) => shared.hold_trash(owner, id, hold).await?,
            TrashRequest::Release(id) => shared.trash.holds.lock().release(owner, id),
            TrashRequest::ApplyEmptyings => self.learn_emptyings(now).await?,
        }
        Ok(answer)
    }
}
