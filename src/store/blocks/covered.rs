//! Keeps the blocks of an overwritten (*covered*) version for a short time, for readers at other
//! nodes.
//!
//! Another node may not know of the overwrite yet, or may be relaying the old block to a client
//! range by range. A reader at this node needs no such help, because it has the file open.
//!
//! 1. A covered block stays for [`GRACE`] after the overwrite, and after each request of a peer
//!    for it.
//! 2. It stays as cache, so it is evicted when space is short. A restart removes it too.
//! 3. Nothing stays at a node that no peer has asked for any block within [`GRACE`]. The blocks of
//!    a deleted blob never stay, and neither does a block that is only in the remote tier.
//! 4. At most [`MOST_COVERED`] blocks stay. Beyond that the oldest one goes, preferably one that
//!    was not requested.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_cdn_protocol::ContentHash;
use tokio::time::Instant;

use crate::Store;

/// How long a covered block stays without a request. As long as a client may stall by default.
const GRACE: Duration = Duration::from_secs(30);
/// Most covered blocks that stay. A guess: seconds of overwrites at a high rate, and at most 256
/// MiB of the database.
const MOST_COVERED: usize = 4096;

/// How long a block stays. The lowest lease is given up first, so the order of the fields matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Lease {
    was_requested: bool,
    until: Instant,
}

/// The covered blocks that stay. None of this is on disk.
#[derive(Default)]
pub(crate) struct Covered {
    /// At most [`MOST_COVERED`].
    leases: BTreeMap<ContentHash, Lease>,
    /// The entries of `leases`, sorted so that the first is the next to be given up.
    ranked: BTreeSet<(Lease, ContentHash)>,
    /// When a peer last asked for any block.
    last_request: Option<Instant>,
}

impl Covered {
    /// Lets a block stay after its version was overwritten, if peers have been reading from this
    /// node. If too many blocks stay now, removes one of them and returns it.
    pub(crate) fn on_covered(&mut self, hash: ContentHash, now: Instant) -> Option<ContentHash> {
        let has_recent_request = self.last_request.is_some_and(|last| now < last + GRACE);
        if !has_recent_request {
            return None;
        }
        let lease = Lease {
            was_requested: false,
            until: now + GRACE,
        };
        self.grant(hash, lease);

        if self.leases.len() <= MOST_COVERED {
            return None;
        }
        let &(_, displaced) = self.ranked.first()?;
        self.remove(displaced);
        Some(displaced)
    }

    /// Notes a peer's request for a block. If the block belongs to an overwritten version and is
    /// being kept for such readers, extends that time and returns true.
    pub(crate) fn on_request(&mut self, hash: ContentHash, now: Instant) -> bool {
        self.last_request = Some(now);
        if !self.contains(hash) {
            return false;
        }
        let lease = Lease {
            was_requested: true,
            until: now + GRACE,
        };
        self.grant(hash, lease);
        true
    }

    pub(crate) fn contains(&self, hash: ContentHash) -> bool {
        self.leases.contains_key(&hash)
    }

    pub(crate) fn remove(&mut self, hash: ContentHash) {
        if let Some(lease) = self.leases.remove(&hash) {
            self.ranked.remove(&(lease, hash));
        }
    }

    /// Removes and returns the blocks whose leases have expired.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Vec<ContentHash> {
        let expired: Vec<_> = self
            .ranked
            .iter()
            .filter(|(lease, _)| lease.until <= now)
            .map(|(_, hash)| *hash)
            .collect();
        for &hash in &expired {
            self.remove(hash);
        }
        expired
    }

    fn grant(&mut self, hash: ContentHash, lease: Lease) {
        self.remove(hash);
        self.leases.insert(hash, lease);
        self.ranked.insert((lease, hash));
    }
}

impl Store {
    /// Notes that a peer asks for a block, whether this node stores it or not. If the block's
    /// version was overwritten, the block stays longer.
    pub fn on_peer_request(&self, hash: ContentHash) {
        if self.shared.guards.on_peer_request(hash) {
            self.shared.space.on_read(hash);
        }
    }

    /// Hands the blocks of overwritten versions to garbage collection once their leases have
    /// expired. Call it about once a second.
    pub fn expire_covered(&self, now: Instant) {
        if self.shared.guards.expire_covered(now) {
            self.shared.queue.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Content, Record, Store as _};

    use super::*;
    use crate::fixture::{Fixture, blob, content, noise, write};

    fn hash(n: usize) -> ContentHash {
        ContentHash::of(&n.to_le_bytes())
    }

    #[test]
    fn each_request_extends_the_time_of_its_own_block() {
        let mut covered = Covered::default();
        let start = Instant::now();
        covered.on_request(hash(0), start);
        covered.on_covered(hash(1), start);
        covered.on_covered(hash(2), start);
        assert!(covered.on_request(hash(2), start + GRACE / 2));
        assert_eq!(covered.take_expired(start + GRACE / 2), []);
        assert_eq!(covered.take_expired(start + GRACE), [hash(1)]);
        assert_eq!(covered.take_expired(start + GRACE / 2 * 3), [hash(2)]);
        covered.on_covered(hash(3), start + GRACE / 2 * 3);
        assert!(!covered.contains(hash(3)), "no peer reads here any more");
    }

    #[test]
    fn the_oldest_block_that_nobody_requested_makes_way() {
        let mut covered = Covered::default();
        let start = Instant::now();
        let at = |n: usize| start + Duration::from_micros(n as u64);
        covered.on_request(hash(0), start);
        assert!((0..MOST_COVERED).all(|n| covered.on_covered(hash(n), at(n)).is_none()));
        covered.on_request(hash(0), start);
        assert_eq!(
            covered.on_covered(hash(MOST_COVERED), at(MOST_COVERED)),
            Some(hash(1))
        );
        assert_eq!(
            (covered.leases.len(), covered.ranked.len()),
            (MOST_COVERED, MOST_COVERED)
        );
    }

    /// Writes the next version of one blob, and returns its record.
    async fn overwrite(fixture: &Fixture, old: &Record, stamp: u64, bytes: &[u8]) -> Record {
        let stored = fixture.upload(bytes).await;
        let record = write(old, 1, stamp, content(bytes, None));
        fixture.persist(&[(blob(1), &record)]).await;
        drop(stored);
        fixture.drain().await;
        record
    }

    #[tokio::test]
    async fn overwritten_bytes_stay_as_cache_until_their_time_is_over_and_deleted_bytes_do_not() {
        for size in [100, 100_000] {
            let fixture = Fixture::new();
            let [old, new] = [1, 2].map(|seed| noise(size, seed));
            fixture.store.on_peer_request(hash(0));
            let first = overwrite(&fixture, &Record::default(), 1, &old).await;
            let second = overwrite(&fixture, &first, 2, &new).await;
            fixture
                .persist(&[(blob(1), &write(&second, 1, 3, Content::Tombstone))])
                .await;
            assert!(
                fixture.bytes(ContentHash::of(&old)) == Some(old)
                    && fixture.bytes(ContentHash::of(&new)).is_none()
            );
            assert_eq!(fixture.store.usage().cached_bytes, size as u64);

            let crashed = fixture.after_a_crash();
            fixture.store.expire_covered(Instant::now() + GRACE);
            for fixture in [fixture, crashed] {
                fixture.drain().await;
                assert_eq!(
                    (fixture.store.usage().blocks, fixture.store.usage().cached),
                    (0, 0)
                );
                assert!(fixture.files("blocks").is_empty());
            }
        }
    }

    #[tokio::test]
    async fn covered_bytes_that_are_written_again_are_kept() {
        let fixture = Fixture::new();
        fixture.store.on_peer_request(hash(0));
        let mut record = Record::default();
        for (stamp, bytes) in (1..).zip([b"a", b"b", b"a"]) {
            record = overwrite(&fixture, &record, stamp, bytes).await;
        }
        fixture.store.expire_covered(Instant::now() + GRACE);
        fixture.drain().await;
        assert!(
            fixture
                .store
                .copy(ContentHash::of(b"a"))
                .unwrap()
                .is_some_and(|copy| copy.is_kept)
        );
        assert_eq!(fixture.store.usage().blocks, 1);
    }
}
