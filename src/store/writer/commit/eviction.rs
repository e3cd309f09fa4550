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

/// The hand passes at most so many blocks in a commit. In the second half of them it spares none.
const MAX_PASSED: usize = 2048;

impl Batch<'_> {
    /// Removes about as much cache as is in the way, and then spare files.
    pub(crate) fn evict(&mut self, excess: &Excess, shared: &Shared) -> Result<(), Error> {
        for &(disk, bytes) in excess {
            let left = self.turn_hand(
                (tables::CACHE, disk),
                bytes,
                &shared.space,
                Self::remove_cache,
            )?;
            if shared.may_shed() {
                self.turn_hand((tables::SPARE, disk), left, &shared.space, Self::shed)?;
            }
        }
        Ok(())
    }

    pub(super) fn remove_cache(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        self.remove_bytes(
            self.disk_of(hash)?,
            Removal {
                hash,
                size: Some(size),
                reason: Reason::HandedOff,
            },
        )?;
        self.lose(hash, size)
    }

    /// Condemns and removes blocks of a table of sizes, on one disk or on any. Returns how many
    /// of the bytes it did not find.
    fn turn_hand(
        &mut self,
        (table, disk): (ByHash, Option<DiskId>),
        mut bytes: u64,
        space: &SpaceState,
        remove: impl Fn(&mut Self, ContentHash, u64) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        for passed in 0..MAX_PASSED {
            if bytes == 0 {
                break;
            }
            let mut hand = space.hand.lock();
            let ahead = self
                .rows
                .range(table, (Bound::Excluded(&*hand), Bound::Unbounded))?;
            let Some((hash, size)) = ahead
                .chain(self.rows.range(table, ..)?)
                .next()
                .transpose()?
            else {
                break;
            };
            let hash = ContentHash(*hash.value());
            let size = size.value();
            *hand = hash.0;
            if disk.is_some() && disk != Some(self.disk_of(hash)?) {
                continue;
            }
            let is_spared = space.read.remove(&hash).is_some() && passed < MAX_PASSED / 2;
            if !is_spared && self.guards.condemn_files(hash) {
                remove(self, hash, size)?;
                bytes = bytes.saturating_sub(size);
            }
        }
        Ok(bytes)
    }
}
