//! An in-memory cache of frequently read payloads.
//!
//! File access accounts for a quarter of the time of a 64 KiB download. Serving the payload from memory saves that
//! time.
//!
//! 1. Payloads are content-addressed, so entries never need invalidation. Bytes are verified when they enter the cache,
//!    because the scrub (the periodic check for bit rot) does not check memory.
//! 2. The cache only serves reads. It is never used to decide whether a payload is on disk.
//! 3. A payload is admitted on its second read, so a scan does not evict popular payloads. A payload file is admitted
//!    only if its bytes are in the operating system's page cache, so no reader waits for the disk to fill this cache.

use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_protocol::ContentHash;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::damage::Evidence;
use super::tree::TREELESS_MAX;
use crate::INLINE_MAX;
use crate::payloads::PayloadReader;

/// About how many bytes an entry takes besides the payload.
const ENTRY_BYTES: u64 = 256;

/// The cache of payloads.
#[derive(Debug)]
pub(crate) struct Hot {
    /// `None`: the payload was read once.
    payloads: Cache<ContentHash, Option<Bytes>, HotWeight>,
}

#[derive(Debug, Clone)]
struct HotWeight;

impl Weighter<ContentHash, Option<Bytes>> for HotWeight {
    fn weight(&self, _: &ContentHash, bytes: &Option<Bytes>) -> u64 {
        ENTRY_BYTES + bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)
    }
}

impl Hot {
    /// A cache of at most `capacity` bytes.
    pub(crate) fn new(capacity: usize) -> Self {
        // With this number of expected entries, each shard of the cache has room for large payloads.
        Self { payloads: Cache::with_weighter(capacity / INLINE_MAX, capacity as u64, HotWeight) }
    }

    /// All bytes of a payload, if they are cached.
    pub(crate) fn get(&self, hash: ContentHash) -> Option<Bytes> {
        self.payloads.get(&hash).flatten()
    }

    /// Notes that a payload is about to be read. From the second time on, caches its bytes and returns them, if the
    /// system has them in memory. Fails if these bytes are not those of the payload.
    pub(crate) fn keep(&self, hash: ContentHash, reader: PayloadReader) -> Result<PayloadReader, Evidence> {
        let Some(length) = usize::try_from(reader.size()).ok().filter(|length| *length <= TREELESS_MAX) else { return Ok(reader) };
        if self.payloads.get(&hash).is_none() {
            self.payloads.insert(hash, None);
            return Ok(reader);
        }
        let (bytes, evidence) = match &reader {
            // A copy, because these bytes may be a slice of a large buffer.
            PayloadReader::Inline(bytes) => (Bytes::copy_from_slice(bytes), Evidence::Inline),
            PayloadReader::File { file, .. } => {
                let mut bytes = vec![0; length];
                if read_if_cached(file, 0, &mut bytes) != Some(length) {
                    return Ok(reader);
                }
                (bytes.into(), Evidence::File(Arc::clone(file)))
            }
            PayloadReader::Unread(_) => return Ok(reader),
        };
        if ContentHash::of(&bytes) != hash {
            return Err(evidence);
        }
        self.payloads.insert(hash, Some(bytes.clone()));
        Ok(PayloadReader::Inline(bytes))
    }
}

/// Reads from `offset` on what the system has in memory. `None` if that is nothing, or if the system cannot tell.
#[cfg(target_os = "linux")]
pub fn read_if_cached(file: &File, offset: u64, buffer: &mut [u8]) -> Option<usize> {
    let mut buffers = [io::IoSliceMut::new(buffer)];
    rustix::io::preadv2(file, &mut buffers, offset, rustix::io::ReadWriteFlags::NOWAIT).ok().filter(|found| *found > 0)
}

/// Reads from `offset` on what the system has in memory. `None` if that is nothing, or if the system cannot tell.
#[cfg(not(target_os = "linux"))]
pub fn read_if_cached(_: &File, _: u64, _: &mut [u8]) -> Option<usize> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::noise;

    /// Offers a file with these bytes to the cache. Returns whether the cache has kept them.
    fn offered(hot: &Hot, bytes: &[u8]) -> bool {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("payload");
        std::fs::write(&path, bytes).unwrap();
        let reader = PayloadReader::File { file: File::open(&path).unwrap().into(), size: bytes.len() as u64 };
        match hot.keep(ContentHash::of(bytes), reader).unwrap() {
            PayloadReader::Inline(kept) => {
                assert!(kept == bytes);
                true
            }
            PayloadReader::File { .. } | PayloadReader::Unread(_) => false,
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn bytes_are_kept_from_the_second_time_on_if_they_are_at_hand() {
        let (hot, bytes) = (Hot::new(32 << 20), noise(TREELESS_MAX, 1));
        assert!(!offered(&hot, &bytes) && hot.get(ContentHash::of(&bytes)).is_none());
        // If the folder is on a disk that cannot tell what is in memory, nothing is cached.
        if offered(&hot, &bytes) {
            assert!(hot.get(ContentHash::of(&bytes)).is_some_and(|kept| kept == bytes));
        }
        let large = noise(TREELESS_MAX + 1, 1);
        assert!(!offered(&hot, &large) && !offered(&hot, &large));
    }

    #[test]
    fn a_small_payload_is_kept_from_the_second_time_on() {
        let (hot, bytes, hash) = (Hot::new(1 << 20), Bytes::from("small"), ContentHash::of(b"small"));
        for expected in [None, Some(bytes.clone())] {
            hot.keep(hash, PayloadReader::Inline(bytes.clone())).unwrap();
            assert_eq!(hot.get(hash), expected);
        }
    }

    #[test]
    fn bytes_that_have_rotted_since_their_check_are_reported_and_not_kept() {
        let (hot, hash) = (Hot::new(1 << 20), ContentHash::of(b"small"));
        hot.keep(hash, PayloadReader::Inline("small".into())).unwrap();
        assert!(matches!(hot.keep(hash, PayloadReader::Inline("smell".into())), Err(Evidence::Inline)));
        assert_eq!(hot.get(hash), None);
    }

    #[test]
    fn what_is_read_once_drives_nothing_out_and_what_is_kept_is_bounded() {
        let capacity = 8 << 20;
        let (hot, often) = (Hot::new(capacity), noise(100_000, 0));
        (0..2).for_each(|_| _ = offered(&hot, &often));
        let was_kept = hot.get(ContentHash::of(&often)).is_some();
        (1..=200).for_each(|n| assert!(!offered(&hot, &noise(100_000, n))));
        assert_eq!(hot.get(ContentHash::of(&often)).is_some(), was_kept);
        for n in 1..=200 {
            offered(&hot, &noise(100_000, n));
            assert!(hot.payloads.weight() <= capacity as u64);
        }
    }
}
