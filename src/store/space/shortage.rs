//! Measures how many bytes the trash must give up, and where. The cache gives way first, so it
//! counts as free here.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::{CACHE_MARGIN, cache_margin};
use crate::Shared;
use crate::disks::DiskId;

/// Even if only the reserved bytes have to fit, a disk keeps its margin divided by this free,
/// because not all writes reserve their bytes.
const URGENT_DIVISOR: u64 = 4;

/// What has to fit, from the most to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// All reserved bytes, and the margin of each disk.
    Margin,
    /// All reserved bytes.
    Restores,
    /// The reserved bytes, except those of restores.
    Writes,
}

/// Where room can be short.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    /// In the data folder, where rows of the database can be freed as well as files.
    Folder,
    /// On a disk, where only the removal of files helps at once.
    Files(DiskId),
    /// Within the storage limit.
    Anywhere,
}

impl Shared {
    /// Returns how many bytes each place lacks for `need`, leaving out the places that lack none.
    /// The result is empty if the trash is empty.
    pub(crate) fn shortages(&self, need: Need) -> BTreeMap<Place, u64> {
        let mut shortages = BTreeMap::new();
        if self.usage.lock().trash.is_empty() {
            return shortages;
        }
        // `duplicates` are the reserved bytes of restores that will replace the same bytes in the
        // trash.
        let (booked, duplicates) = match (need, &*self.space.booked.lock()) {
            (Need::Writes, booked) => (booked.bytes - booked.restoring, 0),
            (Need::Margin | Need::Restores, booked) => (booked.bytes, booked.duplicates),
        };
        let margin_divisor = if need == Need::Margin {
            1
        } else {
            URGENT_DIVISOR
        };

        // The storage limit. Here and for files, a shortage is capped at the trashed bytes, because
        // the trash cannot free more.
        if let Some(limit) = self.options.space {
            let local = self.local_bytes();
            let excess = (local.kept + local.trashed + booked - duplicates).saturating_sub(limit);
            shortages.insert(Place::Anywhere, excess.min(local.trashed));
        }
        // The data folder. With further disks, the reserved bytes go to those instead.
        if let Ok(disk) = self.file_system() {
            let unavailable = disk.unavailable_to_blocks();
            // A small disk has a smaller margin.
            let margin = CACHE_MARGIN.min(disk.size.saturating_sub(unavailable) / 8);
            let booked_here = if self.disks.has_further() { 0 } else { booked };
            let needed = unavailable.saturating_add(booked_here);
            let free = disk.free + self.evictable_in_folder();
            // The database's free pages count as room, because new rows reuse them, or else a trim
            // gives them back to the file system.
            let free_pages = self.freed.load(Ordering::Relaxed);
            let lacking = needed
                .saturating_add(margin / margin_divisor)
                .saturating_sub(free + free_pages);
            shortages.insert(Place::Folder, lacking);

            // A new file cannot use those pages yet, so the urgent margin must fit without them.
            let lacking = needed
                .saturating_add(margin / URGENT_DIVISOR)
                .saturating_sub(free);
            shortages.insert(
                Place::Files(DiskId::FOLDER),
                lacking.min(self.trashed_in_folder()),
            );
        }
        // The further disks. Any of them may get all reserved bytes.
        for (disk, usage, _room_now) in self.writable_disks() {
            let room = disk.room_soon(usage);
            let needed = cache_margin(usage, room) / margin_divisor + booked;
            let lacking = needed.saturating_sub(room + usage.cached_bytes);
            shortages.insert(Place::Files(disk.id), lacking.min(usage.trashed_bytes));
        }
        shortages.retain(|_, bytes| *bytes > 0);
        shortages
    }
}
