//! Removes the entries that their owner has given up with `trash empty`.
//!
//! 1. Once this node has learned of an emptying, it neither lists nor adds an entry that the
//!    emptying covers. A sweep then removes the existing ones, also after a restart.
//! 2. The entries that a running backup may need are removed when it has ended.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::trash::{Emptying, Emptyings, TrashEntry};
use gossip_cdn_protocol::{StoreError, WallTime};
use parking_lot::{Mutex, RwLock};
use redb::Error;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex as AsyncMutex;

use super::rows::EntryKey;
use super::{AT_ONCE, TrashQueue};
use crate::view::View;
use crate::{Shared, Store, tables};

/// The emptyings that this node has learned of.
#[derive(Default)]
pub(crate) struct KnownEmptyings {
    list: RwLock<Vec<KnownEmptying>>,
    /// Locked while the list is changed and stored.
    learning: AsyncMutex<()>,
    /// For each queue that is being swept, the number of the first entry that is left.
    unswept: Mutex<BTreeMap<TrashQueue, u64>>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct KnownEmptying {
    /// Whose entries it ends. `None` stands for common blobs.
    owners: Vec<Option<OwnerId>>,
    emptying: Emptying,
    /// The network's time at which this node learned of it, once that time is known.
    learned: Option<WallTime>,
    /// The number of the next entry at that moment. The earlier ones end whatever their dates say,
    /// because those may come from a wrong clock.
    serial: u64,
}

impl KnownEmptyings {
    /// Reads the known emptyings of a store that has just been opened. Also schedules a sweep for
    /// them, because a crash may have cut the last sweep short.
    pub(super) fn load(view: &View) -> Result<Self, Error> {
        let known = Self::default();
        *known.list.write() = view.meta(tables::EMPTYINGS)?.unwrap_or_default();
        known.schedule_sweep();
        Ok(known)
    }

    /// Returns whether any known emptying gives up this entry, which has the number `serial`.
    pub(crate) fn covers(&self, entry: &TrashEntry, serial: u64) -> bool {
        self.list.read().iter().any(|known| {
            // While the time of learning is unknown, it counts as 0, which covers the fewest
            // entries.
            let learned = known.learned.unwrap_or_default();
            let was_here_when_learned = serial < known.serial;
            // A node that was away adds entries late, so their dates count too.
            let may_predate_emptying = known.emptying.may_postdate(entry, learned);
            (was_here_when_learned || may_predate_emptying)
                && known.owners.contains(&entry.blob.owner())
                && known.emptying.path.contains(&entry.name())
        })
    }

    /// Notes that all queues that an emptying concerns must be swept from their beginning.
    fn schedule_sweep(&self) {
        for known in self.list.read().iter() {
            for &owner in &known.owners {
                let first_serial = 0;
                let mut unswept = self.unswept.lock();
                for is_listed in [true, false] {
                    unswept.insert(TrashQueue { is_listed, owner }, first_serial);
                }
            }
        }
    }
}

impl Store {
    /// Reads the emptyings of all owners from their records. If they have changed, stores the new
    /// list and schedules a sweep. `now` is the network's time, if that is known.
    pub(super) async fn learn_emptyings(&self, now: Option<WallTime>) -> Result<(), StoreError> {
        let known = &self.shared.trash.emptyings;
        let _learning = known.learning.lock().await;
        let before = known.list.read().clone();

        let usage = self.usage();
        // These owners may have entries here, now or later.
        let mut all_owners = BTreeSet::from([OwnerId::FOUNDER, self.identity().owner()]);
        all_owners.extend(usage.published.keys());
        all_owners.extend(
            usage
                .trash
                .queues
                .iter()
                .filter_map(|(queue, _)| queue.owner),
        );

        let mut list = Vec::new();
        for owner in all_owners {
            let record = self.blob(Emptyings::blob(owner))?.unwrap_or_default();
            for emptying in Emptyings::of(&record).0 {
                // The emptying may also end the entries of common blobs.
                let owners = self.shared.trash_owners_for(owner);
                // An emptying that was known before keeps the moment at which it was learned.
                let earlier = before
                    .iter()
                    .find(|old| old.emptying == emptying && old.owners == owners);
                let learned = earlier.and_then(|old| old.learned).or(now);
                let serial = earlier.map_or(usage.trash.serial, |old| old.serial);
                list.push(KnownEmptying {
                    owners,
                    emptying,
                    learned,
                    serial,
                });
            }
        }
        if list == before {
            return Ok(());
        }

        known.list.write().clone_from(&list);
        known.schedule_sweep();
        self.put_meta(tables::EMPTYINGS, &list).await
    }

    /// Removes the entries that the known emptyings cover. A queue stays scheduled for the next
    /// call if its sweep fails, or stops at the entries that a running backup may need.
    pub(super) async fn sweep_emptied(&self) -> Result<(), StoreError> {
        let unswept = &self.shared.trash.emptyings.unswept;
        let queues = std::mem::take(&mut *unswept.lock());
        let mut result = Ok(());
        for (queue, first) in queues {
            let first_held = self
                .shared
                .trash
                .holds
                .lock()
                .first_serial_for_backup(queue.owner);
            let end = first_held.unwrap_or(u64::MAX);
            let resume_at = match self.sweep_queue(queue, first, end).await {
                // Without a backup, this is `None`, and the queue is finished.
                Ok(()) => first_held,
                Err(error) => {
                    result = Err(error);
                    Some(first)
                }
            };
            if let Some(serial) = resume_at {
                // If a new emptying has scheduled the whole queue meanwhile, that takes precedence.
                unswept.lock().entry(queue).or_insert(serial);
            }
        }
        result
    }

    /// Removes the emptied entries of `queue` whose numbers are from `first` to before `end`.
    async fn sweep_queue(
        &self,
        queue: TrashQueue,
        mut first: u64,
        end: u64,
    ) -> Result<(), StoreError> {
        // A commit that began before the emptying was known may still add an entry. Wait for it, so
        // that the search sees that entry.
        self.await_commit().await?;
        while first < end {
            let search = self
                .shared
                .run_reading(move |shared| shared.emptied_entries(queue, first, end));
            let (keys, next) = search.await?;
            first = next;
            if !keys.is_empty() {
                self.shared.remove_entries(keys).await?;
            }
        }
        Ok(())
    }
}

impl Shared {
    /// Returns the keys of at most [`AT_ONCE`] entries of `queue` that an emptying covers, among
    /// those with numbers in `first..end`. Also returns the number at which the search continues,
    /// which is at least `end` if none are left.
    fn emptied_entries(
        &self,
        queue: TrashQueue,
        first: u64,
        end: u64,
    ) -> Result<(Vec<EntryKey>, u64), Error> {
        let view = self.view()?;
        let mut keys = Vec::new();
        for row in view.queue_entries(queue, first)? {
            let row = row?;
            if row.serial >= end || keys.len() == AT_ONCE {
                return Ok((keys, row.serial));
            }
            if self.trash.emptyings.covers(&row.entry, row.serial) {
                keys.push(row.key());
            }
        }
        Ok((keys, end))
    }
}
