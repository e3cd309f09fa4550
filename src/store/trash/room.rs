//! Removes entries from the trash when the node needs their room.
//!
//! 1. Only entries that free bytes where those are short are removed: hidden ones first, and then
//!    the oldest.
//! 2. Held entries go last, and never for the sake of a restore.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_cdn_protocol::{ContentHash, StoreError};
use redb::Error;

use super::rows::{EntryKey, EntryRow};
use super::{AT_ONCE, TrashQueue};
use crate::disks::DiskId;
use crate::space::shortage::{Need, Place};
use crate::view::View;
use crate::{INLINE_MAX, Shared, tables};

/// After how many seconds a search begins with the oldest entries again.
const RESTART_INTERVAL: u64 = 60;

/// Where the search for removable entries continues, for each need and place. A node has no piece
/// of most entries in a large network, and must not read all of those for each write.
pub(super) type Cursors = BTreeMap<(Need, Place), Cursor>;

/// How far a search has come.
#[derive(Default)]
pub(super) struct Cursor {
    /// The number of the next entry in each queue.
    next: BTreeMap<TrashQueue, u64>,
    /// The running time at which the search began, in seconds.
    began: u64,
}

impl Shared {
    /// Removes entries until the reserved bytes fit and each disk has its margin, or until no entry
    /// would help.
    pub(crate) async fn make_room_in_trash(self: &Arc<Self>) -> Result<(), StoreError> {
        if self.shortages(Need::Margin).is_empty() {
            return Ok(());
        }
        let mut cursors = self.trash.cursors.lock().await;
        // The first pass spares held entries. The second takes them too, but only as many as
        // ordinary writes need.
        for need in [Need::Margin, Need::OrdinaryWrites] {
            for place in self.shortages(need).into_keys() {
                self.relieve_shortage(need, place, cursors.entry((need, place)).or_default())
                    .await?;
            }
        }
        Ok(())
    }

    /// Removes all entries that have a file on `disk`, except for held ones.
    pub(crate) async fn give_up_trash_on(self: &Arc<Self>, disk: DiskId) -> Result<(), StoreError> {
        let place = Place::Files(disk);
        let mut next = BTreeMap::new();
        loop {
            let search = self.run_reading(move |shared| {
                let keys = shared.choose_next_entries(Need::Margin, place, u64::MAX, &mut next)?;
                Ok((keys, next))
            });
            let (keys, advanced) = search.await?;
            if keys.is_empty() {
                return Ok(());
            }
            next = advanced;
            self.remove_entries(keys).await?;
        }
    }

    /// Removes entries until `place` has the room that `need` asks for, or until no entry would
    /// help. The search continues at `cursor`.
    async fn relieve_shortage(
        self: &Arc<Self>,
        need: Need,
        place: Place,
        cursor: &mut Cursor,
    ) -> Result<(), StoreError> {
        // From time to time, the search begins again with the oldest entries. One that it has
        // skipped may be removable now, for example because its hold has ended.
        let clock = self.trash.clock();
        let mut has_restarted = clock >= cursor.began + RESTART_INTERVAL;
        if has_restarted {
            cursor.next.clear();
            cursor.began = clock;
        }

        while let Some(&bytes) = self.shortages(need).get(&place) {
            let mut next = cursor.next.clone();
            let search = self.run_reading(move |shared| {
                let keys = shared.choose_next_entries(need, place, bytes, &mut next)?;
                Ok((keys, next))
            });
            let (keys, advanced) = search.await?;
            cursor.next = advanced;
            if !keys.is_empty() {
                self.remove_entries(keys).await?;
                continue;
            }

            // The search has reached the end. It may start over once per call, but that is worth
            // the time only if a write is about to fail.
            if has_restarted || self.shortages(Need::AllWrites).is_empty() {
                break;
            }
            has_restarted = true;
            cursor.next.clear();
        }
        Ok(())
    }

    /// Chooses at most [`AT_ONCE`] entries whose removal frees about `bytes` bytes at `place`.
    /// `next` has the number of the first entry to consider in each queue, and is advanced past the
    /// entries that were considered.
    fn choose_next_entries(
        &self,
        need: Need,
        place: Place,
        mut bytes: u64,
        next: &mut BTreeMap<TrashQueue, u64>,
    ) -> Result<Vec<EntryKey>, Error> {
        let view = self.view()?;
        let queues = self.usage.lock().trash.queues.clone();
        // Merge the queues. `heads` has the next entry of each, with an iterator over its later
        // ones. Its keys sort hidden entries first, and then the oldest.
        let mut heads = BTreeMap::new();
        for (queue, _) in queues {
            let mut rest = view.queue_entries(queue, next.get(&queue).copied().unwrap_or(0))?;
            if let Some(row) = rest.next().transpose()? {
                heads.insert((row.is_listed, row.serial), (row, rest));
            }
        }

        let mut keys = Vec::new();
        while bytes > 0
            && keys.len() < AT_ONCE
            && let Some((_, (row, mut rest))) = heads.pop_first()
        {
            next.insert(row.queue(), row.serial + 1);
            if !self.is_spared(&view, &row, need)? {
                let freed = self.freed_by(&view, &row, place)?;
                if freed > 0 {
                    bytes = bytes.saturating_sub(freed);
                    keys.push(row.key());
                }
            }
            if let Some(row) = rest.next().transpose()? {
                heads.insert((row.is_listed, row.serial), (row, rest));
            }
        }
        Ok(keys)
    }

    /// Returns whether an entry stays, even though room for `need` is short.
    fn is_spared(&self, view: &View, row: &EntryRow, need: Need) -> Result<bool, Error> {
        let overrides_holds = need == Need::OrdinaryWrites;
        if !overrides_holds && self.trash.holds.lock().covers(row) {
            return Ok(true);
        }
        // Until its successor has arrived, an entry may be all that is left of its file.
        view.awaits_successor(&self.hasher, &row.entry)
    }

    /// Returns how many bytes at `place` the removal of an entry frees, once the other entries with
    /// the same blocks are gone too.
    pub(super) fn freed_by(&self, view: &View, row: &EntryRow, place: Place) -> Result<u64, Error> {
        // The entry's own rows are in the database, and so in the data folder.
        let mut freed = if place == Place::Folder {
            row.metadata_size
        } else {
            0
        };
        for block in row.blocks() {
            // A block that is in use is not deleted, even if its entry is removed.
            if self.guards.protects(block) {
                continue;
            }
            for ContentHash(piece_hash) in view.possible_pieces(block)?.into_values() {
                // A piece that is not marked as trashed is absent, cache, or needed by something
                // else.
                let Some(trashed) = view.get(tables::TRASHED, &piece_hash)? else {
                    continue;
                };
                let (size, disk, _is_shard) = trashed.value();
                // A piece without a disk is in the remote tier, and frees nothing here.
                let Some(disk) = disk.map(DiskId) else {
                    continue;
                };
                let has_file = size > INLINE_MAX as u64;
                let is_there = match place {
                    Place::Anywhere => true,
                    Place::Folder => disk == DiskId::FOLDER,
                    Place::Files(short_disk) => disk == short_disk && has_file,
                };
                if is_there {
                    freed += size;
                }
            }
        }
        Ok(freed)
    }
}
