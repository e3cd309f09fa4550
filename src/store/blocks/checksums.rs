//! Remembers a cheap checksum of each group that has matched its BLAKE3 hash, so that later reads
//! compare only that.
//!
//! CRC-32C is several times as fast as BLAKE3. It suffices against a faulty disk, which is no
//! adversary.
//!
//! 1. A checksum is computed only from verified bytes. It describes content, not a file, so it is
//!    never out of date.
//! 2. Memory is bounded. A group whose checksum was forgotten is verified against its hash again.

use crc_fast::crc32_iscsi;
use gossip_cdn_platform::memory_cache::{self, Cache};
use gossip_cdn_protocol::ContentHash;

use super::tree::GROUP;

/// The groups that share an entry: one MiB.
const GROUPS: usize = 64;
/// Most entries. They take about 11 MiB, and cover 32 GiB of large files or 32,768 small ones.
const ENTRIES: usize = 32 << 10;
/// Stands for a checksum that is not known. A group that really has this one is always verified
/// against its hash.
const UNKNOWN: u32 = 0;

/// The checksums of recently read blocks.
pub(crate) struct Checksums {
    /// The key is the block and the number of the entry in it.
    entries: Cache<(ContentHash, u64), Box<[u32; GROUPS]>>,
}

impl Default for Checksums {
    fn default() -> Self {
        Self {
            entries: memory_cache::new(ENTRIES),
        }
    }
}

impl Checksums {
    /// Remembers the checksums of `groups`: whole, verified groups that begin at `offset` of the
    /// block.
    pub(crate) fn learn(&self, hash: ContentHash, offset: u64, groups: &[u8]) {
        for run in split_by_entry(offset, groups) {
            // Two readers may overwrite each other's additions. That only costs another
            // verification.
            let key = (hash, run.entry);
            let mut sums = self
                .entries
                .get(&key)
                .unwrap_or_else(|| Box::new([UNKNOWN; GROUPS]));
            for (sum, group) in sums[run.first..].iter_mut().zip(run.bytes.chunks(GROUP)) {
                *sum = crc32_iscsi(group);
            }
            self.entries.insert(key, sums);
        }
    }

    /// Returns whether all `groups`, which begin at `offset` of the block, have known checksums and
    /// match them.
    pub(crate) fn confirm(&self, hash: ContentHash, offset: u64, groups: &[u8]) -> bool {
        for run in split_by_entry(offset, groups) {
            let Some(sums) = self.entries.get(&(hash, run.entry)) else {
                return false;
            };
            for (&sum, group) in sums[run.first..].iter().zip(run.bytes.chunks(GROUP)) {
                if sum == UNKNOWN || sum != crc32_iscsi(group) {
                    return false;
                }
            }
        }
        true
    }

    /// Returns whether the checksum of the group at `offset` is known.
    pub(crate) fn knows(&self, hash: ContentHash, offset: u64) -> bool {
        let (entry, group) = locate_group(offset);
        self.entries
            .get(&(hash, entry))
            .is_some_and(|sums| sums[group] != UNKNOWN)
    }
}

/// Consecutive groups that belong to one entry.
struct Run<'a> {
    entry: u64,
    /// The position of the first group in the entry.
    first: usize,
    bytes: &'a [u8],
}

/// Splits `groups`, which begin at `offset` of their block, into one run for each cache entry.
fn split_by_entry(mut offset: u64, mut groups: &[u8]) -> impl Iterator<Item = Run<'_>> {
    std::iter::from_fn(move || {
        if groups.is_empty() {
            return None;
        }
        let (entry, first) = locate_group(offset);
        let bytes_left_in_entry = (GROUPS - first) * GROUP;
        let (bytes, rest) = groups.split_at(groups.len().min(bytes_left_in_entry));
        offset += bytes.len() as u64;
        groups = rest;
        Some(Run {
            entry,
            first,
            bytes,
        })
    })
}

/// Returns the number of the cache entry for the group at `offset`, and the group's index in it.
fn locate_group(offset: u64) -> (u64, usize) {
    let group = offset / GROUP as u64;
    let entry = group / GROUPS as u64;
    let index = usize::try_from(group % GROUPS as u64).unwrap_or_default();
    (entry, index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::noise;

    #[test]
    fn only_the_same_bytes_at_the_same_place_of_the_same_block_are_confirmed() {
        let checksums = Checksums::default();
        let hash = ContentHash([1; 32]);
        // The groups cross the end of an entry, and the last one is short.
        let offset = 62 * GROUP as u64;
        let bytes = noise(4 * GROUP + 5, 1);
        assert!(!checksums.confirm(hash, offset, &bytes));
        checksums.learn(hash, offset, &bytes);
        assert!(
            checksums.confirm(hash, offset, &bytes)
                && checksums.confirm(hash, offset + 3 * GROUP as u64, &bytes[3 * GROUP..])
        );
        assert!(checksums.knows(hash, offset) && !checksums.knows(hash, offset - 1));
        assert!(
            !checksums.confirm(ContentHash([2; 32]), offset, &bytes)
                && !checksums.confirm(hash, offset - GROUP as u64, &bytes)
        );
        for at in [0, 2 * GROUP - 1, 2 * GROUP, bytes.len() - 1] {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert!(!checksums.confirm(hash, offset, &flipped), "{at}");
        }
    }

    #[test]
    fn memory_is_bounded() {
        let checksums = Checksums::default();
        for entry in 0..2 * ENTRIES {
            checksums.learn(ContentHash([1; 32]), (entry * GROUPS * GROUP) as u64, b"a");
        }
        assert!((ENTRIES / 2..=ENTRIES).contains(&checksums.entries.len()));
    }
}
