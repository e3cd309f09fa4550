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
//! 7. With further disks, a large block needs room on one of them, and cache is evicted from each
//!    disk separately.
//! 8. The [trash](crate::trash) counts as free space too. It gives way after the cache, and the
//!    cache gets only the room that the trash leaves.

pub(crate) mod ballast;
pub(crate) mod reserve;
pub(crate) mod shortage;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use gossip_cdn_platform::memory_cache::{self, Cache};
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::retention::Space;
use gossip_cdn_protocol::store::Missing;
use parking_lot::Mutex;

use self::shortage::Need;
use crate::disks::{DiskId, DiskUsage};
use crate::writer::queue::Request;
use crate::{INLINE_MAX, Shared, Store, reading};

/// How many more bytes cached copies leave free on a disk than replicas do. A guess: what the
/// tables grow by between two commits.
const CACHE_MARGIN: u64 = 256 << 20;
/// A space that is derived from the disk ignores changes up to `1 / STEADY` of its size, because
/// each change moves copies between the nodes. A guess.
const STEADY: u64 = 8;
/// How many recently read blocks are remembered.
const REMEMBERED: usize = 65_536;

/// How many bytes of cache must be evicted from each disk. `None` stands for any disk.
pub(crate) type Excess = Vec<(Option<DiskId>, u64)>;

/// The files of the cache in front of origins, which share the space with the blocks.
pub trait HttpCache: Send + Sync {
    /// Returns the total size of the files in bytes.
    fn bytes(&self) -> u64;

    /// Deletes files until at most `bytes` are left. May block the thread.
    fn shrink_to(&self, bytes: u64);
}

/// The bytes that are on their way to the disk.
#[derive(Default)]
struct Booked {
    bytes: u64,
    /// How many of those bytes are for restores from the trash.
    restoring: u64,
    /// How many of the restores' bytes will replace the same bytes in the trash. The storage limit
    /// counts them only once, so that a node that was full can get all its files back.
    duplicates: u64,
    /// The blocks that are being fetched. Their sizes are included in `bytes`.
    fetches: BTreeMap<ContentHash, Fetch>,
}

/// The reservation for a block that is being fetched.
struct Fetch {
    /// How many transfers share the reservation; at least 1.
    transfers: usize,
    size: u64,
    /// Whether all transfers so far have fetched the block only for the cache.
    is_cache: bool,
}

/// The bytes of blocks and of the HTTP cache on this node's disks.
#[derive(Clone, Copy, PartialEq, Eq)]
struct LocalBytes {
    /// Bytes that must stay.
    kept: u64,
    /// Bytes that only the trash needs.
    trashed: u64,
    /// Bytes that may be evicted: cached copies, spare files and the HTTP cache.
    evictable: u64,
}

/// What the disks offer to blocks, in bytes.
struct Capacity {
    size: u64,
    /// Includes the bytes that may be evicted.
    free: u64,
}

/// How many bytes the cached blocks and the HTTP cache have together, and how many they may have.
#[derive(Clone, Copy)]
struct CacheBudget {
    used: u64,
    allowed: u64,
}

impl CacheBudget {
    fn excess(self) -> u64 {
        self.used.saturating_sub(self.allowed)
    }

    /// Returns how much of the budget the HTTP cache may have, given its present size: what the
    /// cached blocks leave, but at least half.
    fn http_share(self, http_cache_bytes: u64) -> u64 {
        let used_by_blocks = self.used.saturating_sub(http_cache_bytes);
        self.allowed
            .saturating_sub(used_by_blocks)
            .max(self.allowed / 2)
    }
}

/// Why a block is stored.
#[derive(Clone, Copy)]
enum Purpose {
    Replica,
    Cache,
}

impl Purpose {
    /// Returns the room that a block of `bytes` needs on a disk. Only a cached copy must leave the
    /// disk's `cache_margin` free, and only a replica may take the place of `trashed` bytes.
    fn room_needed(self, bytes: u64, cache_margin: u64, trashed: u64) -> u64 {
        match self {
            Self::Replica => bytes.saturating_sub(trashed),
            Self::Cache => bytes.saturating_add(cache_margin),
        }
    }
}

/// What the store remembers about its space. None of it is on disk.
pub(crate) struct SpaceState {
    booked: Mutex<Booked>,
    /// The space that was last derived from the disk, or that the node offered before its start.
    derived: AtomicU64,
    /// Whether there are any cached copies or spare files. If not, reads are not tracked.
    pub(crate) has_cache: AtomicBool,
    /// The blocks that clients have read since the clock's hand last passed them.
    pub(crate) read: Cache<ContentHash, ()>,
    /// The hand of the CLOCK algorithm: the search for blocks to evict continues after this hash.
    pub(crate) hand: Mutex<[u8; 32]>,
    http_cache: OnceLock<Arc<dyn HttpCache>>,
}

impl SpaceState {
    /// Creates the state of a store that has just been opened. `offered` is the space in the node's
    /// last offer to its network, or 0.
    pub(crate) fn new(offered: u64) -> Self {
        Self {
            booked: Mutex::default(),
            derived: offered.into(),
            has_cache: false.into(),
            read: memory_cache::new(REMEMBERED),
            hand: Mutex::default(),
            http_cache: OnceLock::new(),
        }
    }

    fn http_cache_bytes(&self) -> u64 {
        self.http_cache.get().map_or(0, |cache| cache.bytes())
    }

    /// Returns the space that a node without a storage limit offers to its network, if its disk
    /// could hold `possible` bytes of blocks. Keeps the previous result unless the change is large
    /// (see [`STEADY`]).
    fn derive(&self, possible: u64) -> u64 {
        let previous = self.derived.load(Ordering::Relaxed);
        let is_large_change = previous.abs_diff(possible) > previous / STEADY;
        let space = if is_large_change { possible } else { previous };
        self.derived.store(space, Ordering::Relaxed);
        space
    }

    /// Notes that a client has read a block, which protects its cached copy from the next eviction.
    pub(crate) fn on_read(&self, hash: ContentHash) {
        if self.has_cache.load(Ordering::Relaxed) && self.read.get(&hash).is_none() {
            self.read.insert(hash, ());
        }
    }

    /// Returns whether a block that is being fetched will be stored as cache.
    pub(crate) fn is_for_cache(&self, hash: ContentHash) -> bool {
        self.booked
            .lock()
            .fetches
            .get(&hash)
            .is_some_and(|fetch| fetch.is_cache)
    }
}

/// Space within the storage limit that is reserved for an upload or a transfer, until this is
/// dropped.
pub struct Booking {
    shared: Arc<Shared>,
    /// The bytes of an upload.
    bytes: u64,
    /// The block of a transfer. All transfers of one block share one reservation.
    fetched: Option<ContentHash>,
    /// Whether the upload restores a block from the trash, and so must push out no held entry.
    is_restoring: bool,
    /// Whether the trash has a whole copy of that block on a disk.
    is_duplicate: bool,
}

impl Booking {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self {
            shared: Arc::clone(shared),
            bytes: 0,
            fetched: None,
            is_restoring: false,
            is_duplicate: false,
        }
    }

    /// Begins an empty reservation for a piece of `block`. A restore puts a hold on the trash. So
    /// the piece counts as part of a restore if any hold exists and `block` is in the trash.
    pub(crate) fn for_block(shared: &Arc<Shared>, block: ContentHash) -> Self {
        let has_hold = !shared.trash.holds.lock().is_empty();
        let mut booking = Self::new(shared);
        booking.is_restoring =
            has_hold && reading(|| shared.view()?.is_in_trash(block)) == Ok(true);
        // Bytes that replace a trashed copy on a disk count only once against the storage limit.
        booking.is_duplicate = booking.is_restoring
            && reading(|| shared.view()?.is_trashed_on_disk(block)) == Ok(true);
        booking
    }

    /// Reserves `bytes` more for an upload, and waits until enough cache and trash are gone. After
    /// an error, these bytes are not reserved.
    pub(crate) async fn extend(&mut self, bytes: u64) -> io::Result<()> {
        let shared = &self.shared;
        // The new bytes get a booking of their own, which releases them if this call fails or is
        // cancelled. They move to `self` at the end.
        let mut more = Self::new(shared);
        more.is_restoring = self.is_restoring;
        more.is_duplicate = self.is_duplicate;
        // The bytes are counted only if something may have to make room for them: the cache under a
        // storage limit, the trash, or a trim of the database. Otherwise the write itself finds out
        // whether the disk has room.
        let has_trash = !shared.usage.lock().trash.is_empty();
        if shared.options.space.is_some() || has_trash || shared.expects_trim() {
            let mut booked = shared.space.booked.lock();
            shared.book(&mut booked, bytes)?;
            more.bytes = bytes;
            if self.is_restoring {
                booked.restoring += bytes;
            }
            if self.is_duplicate {
                booked.duplicates += bytes;
            }
        }
        shared.make_room().await?;
        // Held entries of the trash do not give way to a restore, so room may still be short.
        if self.is_restoring && !shared.shortages(Need::AllWrites).is_empty() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.bytes += std::mem::take(&mut more.bytes);
        Ok(())
    }
}

impl Drop for Booking {
    /// Releases the reserved space. A fetched block's space is released with its last transfer.
    fn drop(&mut self) {
        if self.bytes == 0 && self.fetched.is_none() {
            return;
        }
        let Booked {
            bytes,
            restoring,
            duplicates,
            fetches,
        } = &mut *self.shared.space.booked.lock();
        *bytes -= self.bytes;
        if self.is_restoring {
            *restoring -= self.bytes;
        }
        if self.is_duplicate {
            *duplicates -= self.bytes;
        }
        if let Some(hash) = self.fetched
            && let Some(fetch) = fetches.get_mut(&hash)
        {
            fetch.transfers -= 1;
            if fetch.transfers == 0 {
                *bytes -= fetch.size;
                fetches.remove(&hash);
            }
        }
    }
}

impl Store {
    /// Reserves space for the transfer of a block, and waits until enough cache has been evicted.
    /// Fails with [`io::ErrorKind::StorageFull`] if the block exceeds the storage limit.
    ///
    /// All transfers of one block share a reservation. The block becomes cache only if all of them
    /// pass `is_cache`.
    pub async fn book(&self, hash: ContentHash, size: u64, is_cache: bool) -> io::Result<Booking> {
        let booking = {
            let mut booked = self.shared.space.booked.lock();
            if let Some(fetch) = booked.fetches.get_mut(&hash) {
                fetch.transfers += 1;
                fetch.is_cache &= is_cache;
            } else {
                self.shared.book(&mut booked, size)?;
                booked.fetches.insert(
                    hash,
                    Fetch {
                        transfers: 1,
                        size,
                        is_cache,
                    },
                );
            }
            Booking {
                shared: Arc::clone(&self.shared),
                bytes: 0,
                fetched: Some(hash),
                is_restoring: false,
                is_duplicate: false,
            }
        };
        self.shared.make_room().await?;
        Ok(booking)
    }

    /// Returns whether `bytes` more fit within the storage limit and on a disk, if cache is
    /// evicted.
    pub fn room_for(&self, bytes: u64) -> io::Result<bool> {
        self.room_for_rest(bytes, 0)
    }

    /// Returns whether the `wanted` blocks fit within the storage limit and on a disk, if cache is
    /// evicted. Bytes that earlier transfers of these blocks have left need no new room on the
    /// disk.
    pub fn room_to_fetch(&self, wanted: &[Missing]) -> io::Result<bool> {
        let mut bytes: u64 = 0;
        let mut allocated = 0;
        for block in wanted {
            bytes = bytes.saturating_add(block.size);
            allocated += self.shared.arrivals.received_into_folder(block.hash);
        }
        self.room_for_rest(bytes, allocated)
    }

    /// Returns whether `bytes` more fit within the storage limit and on a disk, if `allocated` of
    /// them occupy the disk already.
    fn room_for_rest(&self, bytes: u64, allocated: u64) -> io::Result<bool> {
        if let Some(limit) = self.shared.options.space
            && self.shared.local_bytes().kept.saturating_add(bytes) > limit
        {
            return Ok(false);
        }
        self.shared
            .has_room_on_a_disk(bytes.saturating_sub(allocated), Purpose::Replica)
    }

    /// Counts the HTTP cache within the space from now on, and shrinks it when blocks need the
    /// room. Call this once.
    pub fn share_space_with(&self, cache: Arc<dyn HttpCache>) {
        self.shared.space.http_cache.get_or_init(|| cache);
    }

    /// Returns the most bytes that the HTTP cache may have now. Call this before each write to that
    /// cache: if it has grown into the room of cached blocks, this starts their eviction.
    pub fn http_cache_allowance(&self) -> u64 {
        if self.shared.space.has_cache.load(Ordering::Relaxed) && self.shared.excess() > 0 {
            self.shared.queue.wake();
        }
        self.shared.http_cache_allowance()
    }

    /// Returns whether a block of `size` bytes is worth caching: it must take less than half of
    /// the room that the cache can use.
    pub fn may_cache(&self, size: u64) -> bool {
        let needed = size.saturating_mul(2);
        let trashed = self.shared.local_bytes().trashed;
        // The cache must not push out the trash. So while pieces are trashed, neither their bytes
        // nor the reserved bytes of uploads and fetches are available to the cache.
        let unavailable = if trashed > 0 {
            trashed + self.shared.space.booked.lock().bytes
        } else {
            0
        };
        if needed.saturating_add(unavailable) >= self.shared.space().room {
            return false;
        }
        self.shared
            .has_room_on_a_disk(needed, Purpose::Cache)
            .unwrap_or(false)
    }
}

/// Returns the bytes that cached copies leave free on a further disk: [`CACHE_MARGIN`], or an
/// eighth of a small disk.
fn cache_margin(usage: DiskUsage, room: u64) -> u64 {
    CACHE_MARGIN.min((usage.bytes + room) / 8)
}

impl Shared {
    /// Returns whether spare files may be evicted. That requires a remote tier that this node still
    /// owns.
    pub(crate) fn may_evict_spares(&self) -> bool {
        self.remote.get().is_some_and(|link| !link.is_lost())
    }

    /// Returns how many bytes on this node's disks must stay, and how many may be evicted.
    fn local_bytes(&self) -> LocalBytes {
        let usage = self.usage.lock();
        let remote = usage.remote.unwrap_or_default();
        // A block in the remote tier takes local space only while it also has a local (spare) file.
        let local_blocks = (usage.block_bytes + remote.spare_bytes).saturating_sub(remote.bytes);
        let mut evictable_blocks = usage.cached_bytes;
        if self.may_evict_spares() {
            evictable_blocks += remote.spare_bytes;
        }
        LocalBytes {
            kept: local_blocks.saturating_sub(evictable_blocks + usage.trash.bytes),
            trashed: usage.trash.bytes,
            evictable: evictable_blocks + self.space.http_cache_bytes(),
        }
    }

    /// Returns how many evictable bytes are in the data folder, and not on further disks.
    fn evictable_in_folder(&self) -> u64 {
        let evictable = self.local_bytes().evictable;
        let usage = self.usage.lock();
        let on_further_disks = usage.disks.values().map(|disk| disk.cached_bytes).sum();
        evictable.saturating_sub(on_further_disks)
    }

    /// Returns how many bytes of trashed pieces are in the data folder, and not on further disks.
    fn trashed_in_folder(&self) -> u64 {
        let usage = self.usage.lock();
        let on_further_disks = usage.disks.values().map(|disk| disk.trashed_bytes).sum();
        usage.trash.bytes.saturating_sub(on_further_disks)
    }

    /// Returns whether `bytes` fit into the data folder, if its cache is evicted.
    fn has_room_in_folder(&self, bytes: u64) -> io::Result<bool> {
        self.room_for(bytes.saturating_sub(self.evictable_in_folder()))
    }

    /// Returns whether a block of `bytes` fits on a disk that could get it, if cache is evicted.
    fn has_room_on_a_disk(&self, bytes: u64, purpose: Purpose) -> io::Result<bool> {
        let goes_into_folder = !self.disks.has_further() || bytes <= INLINE_MAX as u64;
        if goes_into_folder {
            let needed = purpose.room_needed(bytes, CACHE_MARGIN, self.trashed_in_folder());
            return self.has_room_in_folder(needed);
        }
        // The block's rows are in the data folder, even if its file is not.
        if !self.has_room_in_folder(0)? {
            return Ok(false);
        }
        Ok(self.writable_disks().into_iter().any(|(_, usage, room)| {
            let needed = purpose.room_needed(bytes, cache_margin(usage, room), usage.trashed_bytes);
            room + usage.cached_bytes >= needed
        }))
    }

    /// Adds `bytes` to the reservations. Fails with [`io::ErrorKind::StorageFull`] if the kept
    /// blocks and the reservations would exceed the storage limit.
    fn book(&self, booked: &mut Booked, bytes: u64) -> io::Result<()> {
        if let Some(limit) = self.options.space
            && (self.local_bytes().kept + booked.bytes).saturating_add(bytes) > limit
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        booked.bytes += bytes;
        Ok(())
    }

    /// Measures what the disks offer to blocks. `kept` is the size of the blocks that must stay.
    fn capacity(&self, kept: u64) -> Capacity {
        let evictable = self.evictable_in_folder() + self.trashed_in_folder();
        let folder = match self.file_system() {
            Ok(disk) => Capacity {
                size: disk.size.saturating_sub(disk.unavailable_to_blocks()),
                free: (disk.free + evictable).saturating_sub(disk.unavailable_to_blocks()),
            },
            // If the disk cannot be measured, the node keeps what it has and accepts no more.
            Err(_) => Capacity {
                size: kept,
                free: 0,
            },
        };
        if !self.disks.has_further() {
            return folder;
        }

        // Further disks can take blocks only while the data folder has room for their records.
        let mut free = 0;
        if folder.free > 0 {
            for (_, usage, room) in self.writable_disks() {
                free += room + usage.reclaimable();
            }
        }
        Capacity {
            size: u64::MAX,
            free,
        }
    }

    /// Returns how many bytes of blocks this node's own disks can hold: the kept ones plus the free
    /// room, but no more than the storage limit.
    pub(crate) fn local_space(&self) -> u64 {
        let kept = self.local_bytes().kept;
        let possible = kept + self.capacity(kept).free;
        self.options
            .space
            .map_or(possible, |limit| limit.min(possible))
    }

    /// Returns the space that this node gives to blocks, and how much of it is left.
    pub(crate) fn space(&self) -> Space {
        let kept = self.local_bytes().kept;
        let Capacity { size, free } = self.capacity(kept);
        let (mut given, room) = match self.options.space {
            Some(limit) => (limit, limit.saturating_sub(kept).min(free)),
            None => {
                // Offer at least 1 byte. An offer of 0 would move all blocks away from the node,
                // although it is merely full.
                let possible = (kept + free).max(1).min(size);
                (self.space.derive(possible), free)
            }
        };
        // With a remote tier, the local disks do not limit what the node can keep.
        if given > 0 && self.remote.get().is_some() {
            given = crate::remote::ENDLESS;
        }

        let late_returns = self.damages.count(|counts| counts.late_returns);
        let usage = self.usage.lock();
        Space {
            given,
            room,
            has_kept: usage.blocks > usage.cached + usage.trash.pieces,
            has_cache: usage.cached > 0,
            has_shards: usage.shards + usage.lost_shards > 0,
            late_returns,
        }
    }

    /// Returns how many bytes of cache must be evicted in all.
    pub(crate) fn excess(&self) -> u64 {
        self.excess_by_disk().iter().map(|(_, bytes)| bytes).sum()
    }

    /// Returns how many bytes of cache must be evicted from each disk to keep its margin free, and
    /// how many more from any disk to keep the storage limit.
    fn excess_by_disk(&self) -> Excess {
        if !self.space.has_cache.load(Ordering::Relaxed) && self.space.http_cache_bytes() == 0 {
            return Excess::new();
        }
        let (node_budget, folder_budget) = self.cache_budgets();
        let booked = self.space.booked.lock().bytes;

        let mut excess = vec![(Some(DiskId::FOLDER), folder_budget.excess())];
        for (disk, usage, _) in self.writable_disks() {
            let room = disk.room_soon(usage);
            let shortfall = (cache_margin(usage, room) + booked).saturating_sub(room);
            excess.push((Some(disk.id), shortfall.min(usage.cached_bytes)));
        }
        let from_specific_disks = excess.iter().map(|(_, bytes)| bytes).sum();
        excess.push((
            None,
            node_budget.excess().saturating_sub(from_specific_disks),
        ));
        excess
    }

    /// Returns two budgets for cache: that of the whole node, which follows from the storage limit,
    /// and that of the data folder, which follows from its free space.
    fn cache_budgets(&self) -> (CacheBudget, CacheBudget) {
        let booked = self.space.booked.lock().bytes;
        let local = self.local_bytes();
        let in_folder = self.evictable_in_folder();

        let node_budget = CacheBudget {
            used: local.evictable,
            allowed: match self.options.space {
                Some(limit) => limit.saturating_sub(local.kept + local.trashed + booked),
                None => u64::MAX,
            },
        };

        // With further disks, the reserved bytes count against those instead of the data folder.
        let margin = if self.disks.has_further() {
            CACHE_MARGIN
        } else {
            CACHE_MARGIN + booked
        };
        let folder_budget = CacheBudget {
            used: in_folder,
            allowed: match self.file_system() {
                Ok(disk) => {
                    let must_stay_free = disk.unavailable_to_blocks().saturating_add(margin);
                    (in_folder + disk.free).saturating_sub(must_stay_free)
                }
                Err(_) => in_folder,
            },
        };
        (node_budget, folder_budget)
    }

    /// Returns the most bytes that the HTTP cache may have within both budgets for cache.
    fn http_cache_allowance(&self) -> u64 {
        let (node_budget, folder_budget) = self.cache_budgets();
        let node_share = node_budget.http_share(self.space.http_cache_bytes());
        let folder_share = folder_budget.http_share(self.space.http_cache_bytes());
        node_share.min(folder_share)
    }

    /// Shrinks the HTTP cache to its allowance, and returns how many bytes of cached blocks must
    /// still be evicted.
    pub(crate) fn excess_of_blocks(&self) -> Excess {
        if let Some(cache) = self.space.http_cache.get()
            && cache.bytes() > 0
        {
            cache.shrink_to(self.http_cache_allowance());
        }
        self.excess_by_disk()
    }

    /// Removes trash and cache until the reserved bytes fit, or until nothing more can be freed.
    pub(crate) async fn make_room(self: &Arc<Self>) -> io::Result<()> {
        Box::pin(self.make_room_in_trash())
            .await
            .map_err(io::Error::other)?;
        let mut before_eviction = None;
        while self.excess() > 0 {
            let local = self.local_bytes();
            if before_eviction == Some(local) {
                // The remaining cache is guarded, and cannot be evicted.
                break;
            }
            before_eviction = Some(local);
            self.queue
                .ask(Request::Commit)
                .await
                .map_err(io::Error::other)?;
        }
        // The small blocks of the trash were in the database, which gives their room back later.
        let booked = self.space.booked.lock().bytes;
        if booked > 0 && !self.disks.has_further() {
            Box::pin(self.await_trim(booked)).await?;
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
