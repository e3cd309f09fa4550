//! Cache eviction: chooses the cached blocks to delete when space is short.
//!
//! It uses the CLOCK (second chance) algorithm, an approximation of LRU. A cursor (the clock's
//! hand) cycles through the cached blocks in hash order. It evicts each block that it reaches,
//! unless a client has read the block since the cursor last passed it. The read that brought a
//! block into the cache does not count, so a one-time scan evicts few popular blocks (scan
//! resistance).

use std::ops::Bound;

use gossip_cdn_protocol::ContentHash;
use redb::Error;

use super::Batch;
use super::offloading::ByHash;
use crate::disks::DiskId;
use crate::disks::removal::{Reason, Removal};
use crate::space::{Excess, SpaceState};
use crate::{Shared, tables};

/// The most blocks that the hand passes in one sweep. In the second half of them, recently read
/// blocks get no second chance.
const MAX_PASSED: usize = 2048;

impl Batch<'_> {
    /// Evicts about the `excess` bytes from each disk: first cached copies, and then spare files,
    /// which are the local files of blocks that the remote tier has too.
    pub(crate) fn evict(&mut self, excess: &Excess, shared: &Shared) -> Result<(), Error> {
        let space = &shared.space;
        for &(disk, bytes) in excess {
            let remaining = self.sweep(tables::CACHE, disk, bytes, space, Self::remove_cache)?;
            if shared.may_evict_spares() {
                self.sweep(
                    tables::SPARE,
                    disk,
                    remaining,
                    space,
                    Self::remove_spare_file,
                )?;
            }
        }
        Ok(())
    }

    /// Deletes a cached copy. The caller must have marked the block as being deleted, with
    /// `Guards::condemn_files`.
    pub(super) fn remove_cache(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        let removal = Removal {
            hash,
            size: Some(size),
            reason: Reason::HandedOff,
        };
        self.remove_bytes(self.disk_of(hash)?, removal)?;
        self.lose_copy(hash, size)
    }

    /// Evicts blocks in `table` with `remove` until `bytes` are freed. If `disk` is given, only its
    /// blocks are evicted. Returns how many of the bytes could not be freed.
    ///
    /// This is the CLOCK algorithm: a hand cycles through the hashes, and spares a block once if it
    /// was read recently.
    fn sweep(
        &mut self,
        table: ByHash,
        disk: Option<DiskId>,
        mut bytes: u64,
        space: &SpaceState,
        remove: impl Fn(&mut Self, ContentHash, u64) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        for passed in 0..MAX_PASSED {
            if bytes == 0 {
                break;
            }
            let mut hand = space.hand.lock();
            let Some((hash, size)) = self.next_in_cycle(table, &hand)? else {
                break;
            };
            *hand = hash.0;
            if let Some(disk) = disk
                && self.disk_of(hash)? != disk
            {
                continue;
            }

            let was_read = space.read.remove(&hash).is_some();
            // Late in the sweep no block is spared, so that the sweep frees something.
            let gets_second_chance = was_read && passed < MAX_PASSED / 2;
            // `condemn_files` marks the block as being deleted, and refuses if it is in use.
            if !gets_second_chance && self.guards.condemn_files(hash) {
                remove(self, hash, size)?;
                bytes = bytes.saturating_sub(size);
            }
        }
        Ok(bytes)
    }

    /// Returns the hash and the size of the first block in `table` after `hand`, wrapping around at
    /// the end. Returns `None` if the table is empty.
    fn next_in_cycle(
        &self,
        table: ByHash,
        hand: &[u8; 32],
    ) -> Result<Option<(ContentHash, u64)>, Error> {
        let after_hand = self
            .rows
            .range(table, (Bound::Excluded(hand), Bound::Unbounded))?;
        let from_start = self.rows.range(table, ..)?;
        let Some(row) = after_hand.chain(from_start).next() else {
            return Ok(None);
        };
        let (hash, size) = row?;
        Ok(Some((ContentHash(*hash.value()), size.value())))
    }
}
