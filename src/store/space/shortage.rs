//! Measures how many bytes the trash must give up, and where. The cache gives way first, so it
//! counts as free here.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::{CACHE_MARGIN, cache_margin};
use crate::Shared;
use crate::disks::DiskId;

/// The *urgent margin* of a disk is its margin divided by this. It must stay free for every
/// [`Need`], because not all writes reserve their bytes.
const URGENT_DIVISOR: u64 = 4;

/// What has to fit, from the most to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// All reserved bytes, and the margin of each disk.
    Margin,
    /// All reserved bytes.
    AllWrites,
    /// The reserved bytes, except those of restores.
    OrdinaryWrites,
}

impl Need {
    /// Returns how much of a disk's `margin` must stay free.
    fn part_of_margin(self, margin: u64) -> u64 {
        match self {
            Self::Margin => margin,
            Self::AllWrites | Self::OrdinaryWrites => margin / URGENT_DIVISOR,
        }
    }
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
            (Need::OrdinaryWrites, booked) => (booked.bytes - booked.restoring, 0),
            (Need::Margin | Need::AllWrites, booked) => (booked.bytes, booked.duplicates),
        };

        // The storage limit. The trash cannot free more than the bytes that it has.
        if let Some(limit) = self.options.space {
            let local = self.local_bytes();
            let excess = (local.kept + local.trashed + booked - duplicates).saturating_sub(limit);
            shortages.insert(Place::Anywhere, excess.min(local.trashed));
        }
        shortages.extend(self.shortages_in_folder(need, booked).into_iter().flatten());
        // The further disks. Any of them may get all reserved bytes.
        for (disk, usage, _room_now) in self.writable_disks() {
            let room = disk.room_soon(usage);
            let needed = need.part_of_margin(cache_margin(usage, room)) + booked;
            let lacking = needed.saturating_sub(room + usage.cached_bytes);
            shortages.insert(Place::Files(disk.id), lacking.min(usage.trashed_bytes));
        }
        shortages.retain(|_, bytes| *bytes > 0);
        shortages
    }

    /// Returns how many bytes the data folder lacks while `booked` bytes are reserved: first in
    /// all, and then for new files. Returns `None` if its file system cannot be measured.
    fn shortages_in_folder(&self, need: Need, booked: u64) -> Option<[(Place, u64); 2]> {
        let disk = self.file_system().ok()?;
        let unavailable = disk.unavailable_to_blocks();
        // A small disk has a smaller margin.
        let margin = CACHE_MARGIN.min(disk.size.saturating_sub(unavailable) / 8);
        // With further disks, the reserved bytes go to those instead.
        let booked_here = if self.disks.has_further() { 0 } else { booked };
        let needed = unavailable.saturating_add(booked_here);
        let free = disk.free + self.evictable_in_folder();

        // The database's free pages count as room, because new rows reuse them, or else a trim
        // gives them back to the file system.
        let free_pages = self.freed.load(Ordering::Relaxed);
        let lacking_in_all = needed
            .saturating_add(need.part_of_margin(margin))
            .saturating_sub(free + free_pages);
        // A new file cannot use those pages yet, so the urgent margin must fit without them.
        let lacking_for_files = needed
            .saturating_add(margin / URGENT_DIVISOR)
            .saturating_sub(free)
            .min(self.trashed_in_folder());
        Some([
            (Place::Folder, lacking_in_all),
            (Place::Files(DiskId::FOLDER), lacking_for_files),
        ])
    }
}
