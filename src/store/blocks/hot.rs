//! An in-memory cache of frequently read blocks.
//!
//! File access accounts for a quarter of the time of a 64 KiB download. Serving the block from
//! memory saves that time.
//!
//! 1. Blocks are content-addressed, so entries never need invalidation. Only verified bytes enter
//!    the cache, and they are not verified again.
//! 2. The cache only serves reads. It is never used to decide whether a block is on disk.
//! 3. A block is admitted on its second read, so a scan does not evict popular blocks. A
//!    block file is admitted only if its bytes are in the operating system's page cache, so no
//!    reader waits for the disk to fill this cache.

use bytes::Bytes;
use gossip_cdn_platform::memory_cache::{self, Cache, Weighter};
use gossip_cdn_protocol::ContentHash;

use super::tree::TREELESS_MAX;
use crate::INLINE_MAX;
use crate::blocks::BlockReader;

/// About how many bytes an entry takes besides the block.
const ENTRY_BYTES: u64 = 256;

/// The cache of blocks.
#[derive(Debug)]
pub(crate) struct Hot {
    /// `None`: the block was read once.
    blocks: Cache<ContentHash, Option<Bytes>, HotWeight>,
}

#[derive(Debug, Clone)]
struct HotWeight;

impl Weighter<ContentHash, Option<Bytes>> for HotWeight {
    fn weight(&self, _: &ContentHash, bytes: &Option<Bytes>) -> u64 {
        ENTRY_BYTES + bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)
    }
}

impl Hot {
    /// Creates a cache of at most `capacity` bytes.
    pub(crate) fn new(capacity: usize) -> Self {
        // The cache splits its capacity into shards according to the expected number of entries. A
        // low estimate keeps each shard big enough for large blocks.
        Self {
            blocks: memory_cache::weighted(capacity / INLINE_MAX, capacity as u64, HotWeight),
        }
    }

    /// All bytes of a block, if they are cached.
    pub(crate) fn get(&self, hash: ContentHash) -> Option<Bytes> {
        self.blocks.get(&hash).flatten()
    }

    /// Offers a block that is about to be read to the cache. Returns a reader of the cached bytes
    /// if the cache takes the block, and otherwise `reader` itself.
    ///
    /// The cache takes a block of at most 1 MiB on its second read, unless that needs disk I/O.
    pub(crate) fn keep(&self, hash: ContentHash, reader: BlockReader) -> BlockReader {
        let length = usize::try_from(reader.size()).unwrap_or(usize::MAX);
        if length > TREELESS_MAX {
            return reader;
        }
        let is_first_read = self.blocks.get(&hash).is_none();
        if is_first_read {
            // An entry without bytes only remembers that the block was read.
            self.blocks.insert(hash, None);
            return reader;
        }

        let in_memory = match &reader {
            BlockReader::Inline(bytes) => Some(bytes.clone()),
            BlockReader::File(file) => file.read_if_cached(0, length),
        };
        let Some(in_memory) = in_memory else {
            return reader;
        };
        // Copy the bytes, because they may be a slice of a larger buffer.
        let bytes = Bytes::copy_from_slice(&in_memory);
        self.blocks.insert(hash, Some(bytes.clone()));
        BlockReader::Inline(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, noise};

    /// Offers these bytes to the cache. Returns whether the cache has kept them.
    fn offered(hot: &Hot, bytes: &[u8]) -> bool {
        let hash = ContentHash::of(bytes);
        hot.keep(hash, BlockReader::Inline(Bytes::copy_from_slice(bytes)));
        hot.get(hash).is_some()
    }

    #[tokio::test]
    async fn a_file_is_kept_from_the_second_time_on_if_its_bytes_are_at_hand() {
        let hot = Hot::new(32 << 20);
        let fixture = Fixture::new();
        for size in [TREELESS_MAX, TREELESS_MAX + 1] {
            let bytes = noise(size, 1);
            let stored = fixture.upload(&bytes).await;
            fixture.drain().await;
            let reader = fixture.store.block(stored.hash).unwrap().unwrap();
            let BlockReader::File(file) = hot.keep(stored.hash, reader) else {
                panic!("it was kept at once")
            };
            file.read(0, size).await.unwrap();
            // If the folder is on a disk that cannot tell what is in memory, nothing is cached.
            let is_to_be_kept = size <= TREELESS_MAX && file.read_if_cached(0, size).is_some();
            hot.keep(stored.hash, BlockReader::File(file));
            assert!(hot.get(stored.hash) == is_to_be_kept.then(|| bytes.into()));
        }
    }

    #[test]
    fn a_small_block_is_kept_from_the_second_time_on() {
        let hot = Hot::new(1 << 20);
        let bytes = Bytes::from("small");
        let hash = ContentHash::of(b"small");
        for expected in [None, Some(bytes.clone())] {
            hot.keep(hash, BlockReader::Inline(bytes.clone()));
            assert_eq!(hot.get(hash), expected);
        }
    }

    #[test]
    fn what_is_read_once_drives_nothing_out_and_what_is_kept_is_bounded() {
        let capacity = 8 << 20;
        let hot = Hot::new(capacity);
        let often = noise(100_000, 0);
        (0..2).for_each(|_| _ = offered(&hot, &often));
        (1..=200).for_each(|n| assert!(!offered(&hot, &noise(100_000, n))));
        assert!(hot.get(ContentHash::of(&often)).is_some());
        for n in 1..=200 {
            offered(&hot, &noise(100_000, n));
            assert!(hot.blocks.weight() <= capacity as u64);
        }
    }
}
