//! Remembers which payloads have been verified against their hash since startup, so that they are hashed only once.
//!
//! New payloads are verified as they are uploaded or received. Payloads that were already on disk at startup are
//! verified when they are first read: small payloads as a whole, and large payloads in groups of 16 KiB. So a range
//! request hashes only the groups that it touches.
//!
//! 1. A payload or group counts as verified only if its bytes have matched their hash since startup.
//! 2. Memory is bounded. Evicting an entry only causes another verification.

use std::sync::Arc;

use gossip_cdn_protocol::ContentHash;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::tree::GROUP;

/// Most memory used, in bytes: enough for 65,536 payloads, or for one bit for each group of 1 TiB of them.
const CAPACITY: u64 = 8 << 20;
/// About how many bytes an entry takes besides its bits.
const ENTRY_BYTES: u64 = 128;
/// Expected number of entries: so low that each shard of the cache has room for the bits of a large payload.
const ENTRIES: usize = 64;

/// The groups of one payload that are verified.
#[derive(Debug)]
pub(crate) struct Groups {
    state: Mutex<Bits>,
}

#[derive(Debug)]
struct Bits {
    words: Vec<u64>,
    /// Number of groups that are not verified.
    left: u64,
}

impl Groups {
    pub(crate) fn new(size: u64) -> Self {
        let groups = size.div_ceil(GROUP as u64);
        let words = usize::try_from(groups.div_ceil(64)).unwrap_or(usize::MAX);
        Self { state: Mutex::new(Bits { words: vec![0; words], left: groups }) }
    }

    /// Whether all these groups are verified.
    pub(crate) fn have(&self, mut groups: std::ops::Range<u64>) -> bool {
        let mut state = self.state.lock();
        groups.all(|group| state.bit(group).is_some_and(|(word, bit)| *word & bit != 0))
    }

    /// Marks these groups as verified. Returns true if all groups of the payload are verified now.
    pub(crate) fn add(&self, groups: std::ops::Range<u64>) -> bool {
        let mut state = self.state.lock();
        for group in groups {
            let Some((word, bit)) = state.bit(group) else { continue };
            let fresh = *word & bit == 0;
            *word |= bit;
            state.left = state.left.saturating_sub(u64::from(fresh));
        }
        state.left == 0
    }
}

impl Bits {
    fn bit(&mut self, group: u64) -> Option<(&mut u64, u64)> {
        let word = self.words.get_mut(usize::try_from(group / 64).ok()?)?;
        Some((word, 1 << (group % 64)))
    }
}

/// Which payloads are verified, whole or in part.
pub(crate) struct Verified {
    /// `None`: all groups are verified.
    payloads: Cache<ContentHash, Option<Arc<Groups>>, VerifiedWeight>,
}

#[derive(Clone)]
struct VerifiedWeight;

impl Weighter<ContentHash, Option<Arc<Groups>>> for VerifiedWeight {
    fn weight(&self, _: &ContentHash, groups: &Option<Arc<Groups>>) -> u64 {
        ENTRY_BYTES + groups.as_ref().map_or(0, |groups| groups.state.lock().words.len() as u64 * 8)
    }
}

impl Default for Verified {
    fn default() -> Self {
        Self { payloads: Cache::with_weighter(ENTRIES, CAPACITY, VerifiedWeight) }
    }
}

impl Verified {
    /// Whether all of a payload is verified.
    pub(crate) fn is_whole(&self, hash: ContentHash) -> bool {
        self.payloads.get(&hash).is_some_and(|groups| groups.is_none())
    }

    /// Marks all of a payload as verified.
    pub(crate) fn add(&self, hash: ContentHash) {
        self.payloads.insert(hash, None);
    }

    /// Forgets that a payload was verified, because its bytes are no longer the same.
    pub(crate) fn forget(&self, hash: ContentHash) {
        self.payloads.remove(&hash);
    }

    /// Which groups of a payload of that size are verified.
    pub(crate) fn groups(&self, hash: ContentHash, size: u64) -> Arc<Groups> {
        let known = self.payloads.get(&hash);
        if let Some(Some(groups)) = known {
            return groups;
        }
        let groups = Arc::new(Groups::new(size));
        // If the whole payload is verified, that entry stays.
        if known.is_none() {
            self.payloads.insert(hash, Some(Arc::clone(&groups)));
        }
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(n: u64) -> ContentHash {
        ContentHash::of(&n.to_le_bytes())
    }

    #[test]
    fn a_payload_is_whole_when_its_last_group_is_verified_and_forgotten_when_its_bytes_are_others() {
        let verified = Verified::default();
        let size = 130 * GROUP as u64 - 1;
        let groups = verified.groups(hash(1), size);
        assert!(!groups.have(0..1) && !groups.add(0..64) && !groups.add(65..130) && groups.have(65..130) && !groups.have(63..66));
        assert!(Arc::ptr_eq(&groups, &verified.groups(hash(1), size)), "readers share what they find out");
        assert!(groups.add(64..65));
        assert!(!groups.have(129..131), "there is no such group");
        verified.add(hash(1));
        assert!(verified.is_whole(hash(1)) && !verified.is_whole(hash(2)));
        verified.forget(hash(1));
        assert!(!verified.is_whole(hash(1)) && !verified.groups(hash(1), size).have(0..1));
    }

    #[test]
    fn memory_is_bounded_and_what_makes_way_is_not_verified() {
        let verified = Verified::default();
        // A payload of 64 GiB.
        let large = 1 << 36;
        (0..4).for_each(|n| _ = verified.groups(hash(n), large).add(0..1));
        assert!((0..4).all(|n| verified.groups(hash(n), large).have(0..1)));
        let count = 2 * CAPACITY / ENTRY_BYTES;
        for n in 0..count {
            verified.groups(hash(n), GROUP as u64 + 1).add(0..1);
            assert!(verified.payloads.weight() <= CAPACITY);
        }
        (0..count).for_each(|n| verified.add(hash(n)));
        let kept = (0..count).filter(|n| verified.is_whole(hash(*n))).count() as u64;
        assert!(kept <= count / 2 && kept > count / 4, "{kept}");
    }
}
