//! Enforces the storage limit (`--space`). The replicas assigned to this node have priority, and
//! the cache uses the remaining space.
//!
//! 1. Uploads and transfers reserve space (a `Booking`) before they write. Together, the replicas
//!    and the reservations never exceed the limit.
//! 2. Cached copies count as free space. The store's writer evicts them as needed before the
//!    reserved bytes are written (`writer/commit/eviction.rs`).
//! 3. The cache leaves [`CACHE_MARGIN`] more bytes free on the disk than replicas do, so that it is
//!    never in their way.
//! 4. After the cached copies, the writer evicts local files that also exist in an external object
//!    store (the [remote tier](crate::remote)). It does not evict them if the node has lost
//!    ownership of its prefix in that store, because a local file may then be the only copy.
//! 5. Without a limit, the node's space is what its blocks use plus what is free for more.
//! 6. The [`HttpCache`] counts as cache too. If both caches want more than there is, each gets
//!    half.
//! 7. With further disks, a large block needs room on one of them, and cache makes way on each
//!    disk by itself.

pub(crate) mod reserve;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::retention::Space;
use gossip_cdn_protocol::store::Missing;
use parking_lot::Mutex;
use quick_cache::sync::Cache;

use crate::disks::{DiskId, DiskUsage};
use crate::writer::queue::Request;
use crate::{FileSystem, INLINE_MAX, Shared, Store};

/// How many more bytes cache leaves free than replicas do. A guess: what the tables grow by between
/// two commits.
const CACHE_MARGIN: u64 = 256 << 20;
/// A space that follows the disk changes only by more than this fraction of itself, because each
/// change moves copies between the nodes. A guess.
const STEADY: u64 = 8;
/// How many blocks are remembered as read.
const REMEMBERED: usize = 65_536;

/// How many bytes of cache have to go from a disk, or with `None` from any disks.
pub(crate) type Excess = Vec<(Option<DiskId>, u64)>;

/// The files of the cache in front of origins, which share the space with the blocks.
pub trait HttpCache: Send + Sync {
    /// Their size in bytes.
    fn bytes(&self) -> u64;

    /// Deletes files until at most that many bytes are left. It may block.
    fn shrink_to(&self, bytes: u64);
}

/// The bytes that are on their way to the disk.
#[derive(Default)]
struct Booked {
    bytes: u64,
    /// For each block that is being fetched: its transfers, its size, and whether it becomes
    /// cache.
    fetches: BTreeMap<ContentHash, (usize, u64, bool)>,
}

/// What the store remembers about its space. None of it is on disk.
pub(crate) struct SpaceState {
    booked: Mutex<Booked>,
    /// The space that was last derived from the disk, or that the node offered before its start.
    derived: AtomicU64,
    /// Whether any copy is cache, or any file spare. If none is, readers leave no trace.
    pub(crate) has_cache: AtomicBool,
    /// Blocks that clients have read since the hand passed them.
    pub(crate) read: Cache<ContentHash, ()>,
    /// The hand of the clock: the search for cache to remove continues after this hash.
    pub(crate) hand: Mutex<[u8; 32]>,
    http_cache: OnceLock<Arc<dyn HttpCache>>,
}

impl SpaceState {
    /// `offered` is the space in the node's last offer, or 0.
    pub(crate) fn new(offered: u64) -> Self {
        let (booked, hand, http_cache) = Default::default();
        Self {
            booked,
            derived: offered.into(),
            has_cache: false.into(),
            read: Cache::new(REMEMBERED),
            hand,
            http_cache,
        }
    }

    fn http_cache_bytes(&self) -> u64 {
        self.http_cache.get().map_or(0, |cache| cache.bytes())
    }

    /// The space of a node without a limit, on a disk that could hold `possible` bytes of its
    /// blocks.
    fn derive(&self, possible: u64) -> u64 {
        let last = self.derived.load(Ordering::Relaxed);
        let space = if last.abs_diff(possible) > last / STEADY {
            possible
        } else {
            last
        };
        self.derived.store(space, Ordering::Relaxed);
        space
    }

    /// A client reads a block that is here.
    pub(crate) fn on_read(&self, hash: ContentHash) {
        if self.has_cache.load(Ordering::Relaxed) && self.read.get(&hash).is_none() {
            self.read.insert(hash, ());
        }
    }

    /// Whether a block that is being fetched becomes cache.
    pub(crate) fn is_for_cache(&self, hash: ContentHash) -> bool {
        self.booked
            .lock()
            .fetches
            .get(&hash)
            .is_some_and(|(.., is_cache)| *is_cache)
    }
}

/// Space for an upload or a transfer, until this is dropped.
pub struct Booking {
    shared: Arc<Shared>,
    /// The bytes of an upload.
    bytes: u64,
    /// The block of a transfer. All its transfers book it once together.
    fetched: Option<ContentHash>,
}

impl Booking {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self {
            shared: Arc::clone(shared),
            bytes: 0,
            fetched: None,
        }
    }

    /// Books more bytes of an upload, and waits until cache has made way.
    pub(crate) async fn extend(&mut self, bytes: u64) -> io::Result<()> {
        if self.shared.options.space.is_some() {
            self.shared
                .book(&mut self.shared.space.booked.lock(), bytes)?;
            self.bytes += bytes;
        }
        self.shared.make_room().await
    }
}

impl Drop for Booking {
    fn drop(&mut self) {
        if self.bytes == 0 && self.fetched.is_none() {
            return;
        }
        let Booked { bytes, fetches } = &mut *self.shared.space.booked.lock();
        *bytes -= self.bytes;
        match self.fetched.and_then(|hash| fetches.remove_entry(&hash)) {
            Some((_, (1, size, _))) => *bytes -= size,
            Some((hash, (transfers, size, is_cache))) => {
                _ = fetches.insert(hash, (transfers - 1, size, is_cache))
            }
            None => {}
        }
    }
}

impl Store {
    /// Books space for a transfer, and waits until cache has made way. Fails with
    /// [`io::ErrorKind::StorageFull`].
    pub async fn book(&self, hash: ContentHash, size: u64, is_cache: bool) -> io::Result<Booking> {
        let booking = {
            let mut booked = self.shared.space.booked.lock();
            if !booked.fetches.contains_key(&hash) {
                self.shared.book(&mut booked, size)?;
            }
            let (transfers, _, for_cache) = booked.fetches.entry(hash).or_insert((0, size, true));
            (*transfers, *for_cache) = (*transfers + 1, *for_cache && is_cache);
            Booking {
                shared: Arc::clone(&self.shared),
                bytes: 0,
                fetched: Some(hash),
            }
        };
        self.shared.make_room().await.map(|()| booking)
    }

    /// Whether that many bytes can be kept within the space and on the disk, if cache makes way.
    pub fn room_for(&self, bytes: u64) -> io::Result<bool> {
        self.room_for_rest(bytes, 0)
    }

    /// The same for blocks that are to be fetched. Bytes that earlier transfers left need no new
    /// room on the disk.
    pub fn room_to_fetch(&self, wants: &[Missing]) -> io::Result<bool> {
        let bytes = wants
            .iter()
            .map(|missing| missing.size)
            .fold(0, u64::saturating_add);
        self.room_for_rest(
            bytes,
            wants
                .iter()
                .map(|missing| self.shared.arrivals.allocated(missing.hash))
                .sum(),
        )
    }

    fn room_for_rest(&self, bytes: u64, allocated: u64) -> io::Result<bool> {
        let fits = self
            .shared
            .options
            .space
            .is_none_or(|space| self.shared.kept_and_cached().0.saturating_add(bytes) <= space);
        Ok(fits
            && self
                .shared
                .has_room_on_a_disk(bytes.saturating_sub(allocated), |_| 0)?)
    }

    /// Counts the HTTP cache within the space from now on, and shrinks it when blocks need the
    /// room. Call this once.
    pub fn share_space_with(&self, cache: Arc<dyn HttpCache>) {
        self.shared.space.http_cache.get_or_init(|| cache);
    }

    /// The most bytes that the HTTP cache may have now. Call this before each write to it: if it
    /// has grown into the room of cached blocks, these make way.
    pub fn http_cache_allowance(&self) -> u64 {
        if self.shared.space.has_cache.load(Ordering::Relaxed) && self.shared.excess() > 0 {
            self.shared.queue.wake();
        }
        self.shared.http_cache_allowance()
    }

    /// Whether a block of that size is worth its place in the cache: it takes at most half of it.
    pub fn may_cache(&self, size: u64) -> bool {
        let twice = size.saturating_mul(2);
        twice < self.shared.space().room
            && self
                .shared
                .has_room_on_a_disk(twice, |margin| margin)
                .unwrap_or(false)
    }
}

/// The margin for cache on a further disk. A small one has less.
fn margin(usage: DiskUsage, room: u64) -> u64 {
    CACHE_MARGIN.min((usage.bytes + room) / 8)
}

impl Shared {
    /// Whether spare files may make way.
    pub(crate) fn may_shed(&self) -> bool {
        self.remote.get().is_some_and(|link| !link.is_lost())
    }

    /// The bytes of blocks on the disk: those that must stay, and those that can make way.
    fn kept_and_cached(&self) -> (u64, u64) {
        let usage = self.usage.lock();
        let remote = usage.remote.unwrap_or_default();
        let spare = if self.may_shed() {
            remote.spare_bytes
        } else {
            0
        };
        let here = (usage.block_bytes + remote.spare_bytes).saturating_sub(remote.bytes);
        let loose = usage.cached_bytes + spare;
        (
            here.saturating_sub(loose),
            loose + self.space.http_cache_bytes(),
        )
    }

    /// The part of the bytes that can make way which is in the data folder.
    fn cached_in_folder(&self) -> u64 {
        let cached = self.kept_and_cached().1;
        cached.saturating_sub(
            self.usage
                .lock()
                .disks
                .values()
                .map(|usage| usage.cached_bytes)
                .sum(),
        )
    }

    /// Whether a block of so many bytes fits on a disk, if cache makes way. `spare` says how much
    /// of the disk's margin for cache must stay free.
    fn has_room_on_a_disk(&self, bytes: u64, spare: fn(u64) -> u64) -> io::Result<bool> {
        let in_folder = |bytes: u64| self.room_for(bytes.saturating_sub(self.cached_in_folder()));
        if !self.disks.has_further() || bytes <= INLINE_MAX as u64 {
            return in_folder(bytes.saturating_add(spare(CACHE_MARGIN)));
        }
        let fits = |(_, usage, room): &(_, DiskUsage, u64)| {
            room + usage.cached_bytes >= bytes.saturating_add(spare(margin(*usage, *room)))
        };
        Ok(in_folder(0)? && self.writable_disks().iter().any(fits))
    }

    fn book(&self, booked: &mut Booked, bytes: u64) -> io::Result<()> {
        if self
            .options
            .space
            .is_some_and(|space| self.kept_and_cached().0 + booked.bytes + bytes > space)
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        booked.bytes += bytes;
        Ok(())
    }

    pub(crate) fn space(&self) -> Space {
        let kept = self.kept_and_cached().0;
        let cached = self.cached_in_folder();
        let for_blocks = |disk: FileSystem| {
            [disk.size, disk.free + cached]
                .map(|bytes| bytes.saturating_sub(disk.closed_to_blocks()))
        };
        // If the disk does not tell, the node keeps what it has and takes no more.
        let on_disks = || {
            self.writable_disks()
                .iter()
                .map(|(_, usage, room)| room + usage.cached_bytes)
                .sum()
        };
        let [size, free] = match self.file_system().map_or([kept, 0], for_blocks) {
            // Without room for their records, no blocks can come.
            [_, free] if self.disks.has_further() => {
                [u64::MAX, if free > 0 { on_disks() } else { 0 }]
            }
            of_folder => of_folder,
        };
        let (given, room) = match self.options.space {
            Some(given) => (given, given.saturating_sub(kept).min(free)),
            // A space of 0 would drain the node, which is merely full.
            None => (self.space.derive((kept + free).max(1).min(size)), free),
        };
        let given = if given > 0 && self.remote.get().is_some() {
            crate::remote::ENDLESS
        } else {
            given
        };
        let late_returns = self.damages.count(|counts| counts.late_returns);
        let usage = self.usage.lock();
        Space {
            given,
            room,
            has_cache: usage.cached > 0,
            has_shards: usage.shards + usage.lost_shards > 0,
            late_returns,
        }
    }

    /// How many bytes of cache have to go.
    pub(crate) fn excess(&self) -> u64 {
        self.excess_by_disk().iter().map(|(_, bytes)| bytes).sum()
    }

    fn excess_by_disk(&self) -> Excess {
        if !self.space.has_cache.load(Ordering::Relaxed) && self.space.http_cache_bytes() == 0 {
            return Excess::new();
        }
        let [in_all, in_folder] = self
            .cached_and_allowed()
            .map(|(cached, allowed)| cached.saturating_sub(allowed));
        let booked = self.space.booked.lock().bytes;
        let mut excess = vec![(Some(DiskId::FOLDER), in_folder)];
        for (disk, usage, _) in self.writable_disks() {
            let room = disk.room_soon(usage);
            excess.push((
                Some(disk.id),
                (margin(usage, room) + booked)
                    .saturating_sub(room)
                    .min(usage.cached_bytes),
            ));
        }
        excess.push((
            None,
            in_all.saturating_sub(excess.iter().map(|(_, bytes)| bytes).sum()),
        ));
        excess
    }

    /// The bytes of both caches, and how many they may have together: within the node's space, and
    /// in the data folder.
    fn cached_and_allowed(&self) -> [(u64, u64); 2] {
        let booked = self.space.booked.lock().bytes;
        let (kept, cached) = self.kept_and_cached();
        let in_folder = self.cached_in_folder();
        let by_space = self
            .options
            .space
            .map_or(u64::MAX, |space| space.saturating_sub(kept + booked));
        let margin = CACHE_MARGIN + if self.disks.has_further() { 0 } else { booked };
        let by_disk = |disk: FileSystem| {
            (in_folder + disk.free).saturating_sub(disk.closed_to_blocks().saturating_add(margin))
        };
        [
            (cached, by_space),
            (in_folder, self.file_system().map_or(in_folder, by_disk)),
        ]
    }

    fn http_cache_allowance(&self) -> u64 {
        let share = |(cached, allowed): (u64, u64)| {
            allowed
                .saturating_sub(cached.saturating_sub(self.space.http_cache_bytes()))
                .max(allowed / 2)
        };
        let [in_all, in_folder] = self.cached_and_allowed().map(share);
        in_all.min(in_folder)
    }

    /// Shrinks the HTTP cache to its allowance, and returns how many bytes of cached blocks still
    /// have to go.
    pub(crate) fn excess_of_blocks(&self) -> Excess {
        if let Some(cache) = self
            .space
            .http_cache
            .get()
            .filter(|cache| cache.bytes() > 0)
        {
            cache.shrink_to(self.http_cache_allowance());
        }
        self.excess_by_disk()
    }

    /// Waits until the writer has removed the excess, or finds that writes guard the rest of the
    /// cache.
    pub(crate) async fn make_room(&self) -> io::Result<()> {
        let mut before = None;
        while self.excess() > 0 && before.replace(self.kept_and_cached()) != before {
            self.queue
                .ask(Request::Evict)
                .await
                .map_err(io::Error::other)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_space_that_follows_the_disk_ignores_small_changes() {
        let state = SpaceState::new(800);
        assert_eq!(
            [790, 900, 700, 699, 750, 2000].map(|possible| state.derive(possible)),
            [800, 800, 800, 699, 699, 2000]
        );
    }
}
