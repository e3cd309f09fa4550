//! Demotes a replica to a cached copy, or promotes a cached copy to a replica, when replica
//! placement changes. Only cached copies can be evicted. This file also defers the garbage
//! collection of a block. The rules are in [`retention`].

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::retention::{self, KeepingChange, LocalCopy, Names};
use redb::Error;

use super::Batch;
use crate::tables;
use crate::writer::queue::BlockRow;

impl Batch<'_> {
    /// Applies the core's decision about what this node keeps of a block.
    pub(super) fn change_keeping(
        &mut self,
        hash: ContentHash,
        change: KeepingChange,
    ) -> Result<(), Error> {
        match change {
            // A cached copy becomes a kept one, which is never evicted.
            KeepingChange::Keep => {
                self.unmark_cache(hash)?;
            }
            KeepingChange::HandOff(piece, names) => self.hand_off(hash, piece, names)?,
            // Garbage collection must leave the block alone until `Collect`.
            KeepingChange::Defer => {
                if self.has_piece(hash)? {
                    self.rows.insert(tables::DEFERRED, &hash.0, ());
                    self.unmark_trashed_pieces(hash)?;
                }
            }
            KeepingChange::Collect => {
                self.rows.remove(tables::DEFERRED, &hash.0);
                self.candidates.insert(hash);
            }
            // Other nodes keep the block, so stop waiting for it.
            KeepingChange::Waive => {
                self.forget_damage(hash)?;
                self.stop_awaiting(hash)?;
                self.release_in_all_records(hash)?;
            }
        }
        Ok(())
    }

    /// Gives up a piece of a block that other nodes now keep: a whole copy becomes cache, and a
    /// shard is deleted.
    ///
    /// `confirmed` is a digest of the records that referred to the block when the replicas
    /// confirmed their pieces. Does nothing if those records have changed since, or if the piece is
    /// still needed here.
    fn hand_off(&mut self, hash: ContentHash, piece: Piece, confirmed: Names) -> Result<(), Error> {
        // A cache guard does not prevent a handoff.
        let references = retention::References {
            is_in_use: self.guards.forbids_handoff(hash),
            ..self.references(hash)?
        };
        if !references.allow_handoff(piece, confirmed, self.rows.names(hash)?) {
            return Ok(());
        }
        match piece {
            Piece::Whole => self.demote_to_cache(hash),
            Piece::Shard(shard) => {
                if let Some(file) = self.rows.possible_pieces(hash)?.remove(&piece) {
                    self.handed_off.insert(file);
                }
                self.unlist_shard(hash, shard)
            }
        }
    }

    /// Turns a kept copy into cache. The remote tier holds no cache, so a copy that exists only
    /// there is deleted at once, unless it is guarded.
    fn demote_to_cache(&mut self, hash: ContentHash) -> Result<(), Error> {
        if !self.is_only_offloaded(hash)? {
            return self.mark_cache(hash);
        }
        if let Some(copy) = self.rows.copy(hash)?
            && self.guards.condemn_files(hash)
        {
            self.mark_cache(hash)?;
            self.remove_cache(hash, copy.size)?;
        }
        Ok(())
    }

    /// Adds a block that was fetched only for readers. It becomes evictable cache, unless an
    /// undecided write has pinned it, or it replaces a copy (intact or damaged) that was not cache.
    pub(crate) fn add_cached_block(&mut self, row: &BlockRow) -> Result<(), Error> {
        let hash = row.hash;
        let suspect = self.suspect(hash)?.map(|suspect| LocalCopy {
            size: suspect.size,
            is_kept: !suspect.is_cache,
        });
        let replaced_copy = self.rows.copy(hash)?.or(suspect);

        self.add_block(hash, row.size, row.inline.as_ref(), row.location)?;
        if retention::arrives_as_cache(replaced_copy, self.is_pinned(hash)?) {
            self.mark_cache(hash)?;
        }
        Ok(())
    }

    /// Marks a kept copy as cache, and withdraws it from the remote tier. Does nothing if the block
    /// is not here or is cache already.
    fn mark_cache(&mut self, hash: ContentHash) -> Result<(), Error> {
        if let Some(copy) = self.rows.copy(hash)?
            && copy.is_kept
        {
            self.withdraw_from_remote(hash, copy.size)?;
            self.rows.insert(tables::CACHE, &hash.0, copy.size);
            self.outcome.usage.cached += 1;
            self.outcome.usage.cached_bytes += copy.size;
            self.update_disk_usage(self.disk_of(hash)?, |usage| usage.cached_bytes += copy.size);
        }
        Ok(())
    }

    /// Removes a block from the list of cached copies, because it becomes kept or is about to be
    /// deleted. Returns whether it was cache.
    pub(super) fn unmark_cache(&mut self, hash: ContentHash) -> Result<bool, Error> {
        let usage = &mut self.outcome.usage;
        if usage.cached == 0 {
            return Ok(false);
        }
        let Some(size) = self.rows.number(tables::CACHE, &hash.0)? else {
            return Ok(false);
        };

        self.rows.remove(tables::CACHE, &hash.0);
        usage.cached -= 1;
        usage.cached_bytes = usage.cached_bytes.saturating_sub(size);
        self.update_disk_usage(self.disk_of(hash)?, |usage| {
            usage.cached_bytes = usage.cached_bytes.saturating_sub(size)
        });
        // The end of the commit queues the block for the remote tier, if it is still here then.
        self.newly_kept.push(hash);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Persist, Record, Store as _};

    use super::*;
    use crate::fixture::{Fixture, blob, content, write};

    const BYTES: &[u8] = b"bytes";

    async fn name(fixture: &Fixture, number: u128) {
        fixture
            .persist(&[(
                blob(number),
                &write(&Record::default(), 1, 1, content(BYTES, None)),
            )])
            .await;
    }

    fn letting_go(fixture: &Fixture) -> KeepingChange {
        KeepingChange::HandOff(
            Piece::Whole,
            fixture
                .store
                .names(ContentHash::of(BYTES))
                .unwrap()
                .unwrap(),
        )
    }

    async fn change(fixture: &Fixture, change: KeepingChange) {
        let persist = Persist {
            keeping: vec![(ContentHash::of(BYTES), change)],
            ..Persist::default()
        };
        fixture.store.persist(persist).await.await.unwrap().unwrap();
    }

    fn is_kept(fixture: &Fixture) -> bool {
        fixture
            .store
            .copy(ContentHash::of(BYTES))
            .unwrap()
            .unwrap()
            .is_kept
    }

    #[tokio::test]
    async fn a_deferred_block_outlives_its_claim_and_a_crash_until_it_is_collected() {
        let fixture = Fixture::new();
        let hash = ContentHash::of(BYTES);
        let stored = fixture.upload(BYTES).await;
        let live = write(&Record::default(), 1, 1, content(BYTES, None));
        fixture.persist(&[(blob(1), &live)]).await;
        drop(stored);
        let keeping = [hash, ContentHash::of(b"absent")]
            .map(|hash| (hash, KeepingChange::Defer))
            .to_vec();
        let deleted = write(&live, 1, 2, gossip_cdn_protocol::Content::Tombstone);
        let deleting = Persist {
            keeping,
            ..crate::fixture::persist(&[(blob(1), &deleted)])
        };
        fixture
            .store
            .persist(deleting)
            .await
            .await
            .unwrap()
            .unwrap();

        let fixture = fixture.after_a_crash();
        assert_eq!(
            (is_kept(&fixture), fixture.store.deferred(None, 9).unwrap()),
            (true, vec![hash])
        );
        assert_eq!(fixture.store.deferred(Some(hash), 9).unwrap(), []);
        change(&fixture, KeepingChange::Collect).await;
        assert_eq!(
            (
                fixture.store.usage().blocks,
                fixture.store.deferred(None, 9).unwrap()
            ),
            (0, vec![])
        );
    }

    #[tokio::test]
    async fn a_pin_and_a_new_name_each_keep_a_copy_that_was_about_to_be_let_go() {
        let fixture = Fixture::new();
        let stored = fixture.upload(BYTES).await;
        name(&fixture, 1).await;
        let earlier = letting_go(&fixture);
        change(&fixture, earlier).await;
        assert!(is_kept(&fixture), "it is pinned");
        drop(stored);
        name(&fixture, 2).await;
        change(&fixture, earlier).await;
        assert!(is_kept(&fixture), "its names have changed");

        change(&fixture, letting_go(&fixture)).await;
        let fixture = fixture.after_a_crash();
        assert_eq!(
            (is_kept(&fixture), fixture.store.usage().cached_bytes),
            (false, 5)
        );
        name(&fixture, 3).await;
        assert_eq!(
            (is_kept(&fixture), fixture.store.usage().cached_bytes),
            (true, 0)
        );
    }

    #[tokio::test]
    async fn cache_pins_do_not_hold_up_a_handoff() {
        let fixture = Fixture::new();
        let hash = ContentHash::of(BYTES);
        let stored = fixture.upload(BYTES).await;
        name(&fixture, 1).await;
        let _lasting = fixture.store.guard_as_cache(hash).await;
        drop(fixture.store.guard_as_cache(hash).await);
        change(&fixture, letting_go(&fixture)).await;
        assert!(is_kept(&fixture), "the upload has pinned it too");
        drop(stored);
        change(&fixture, letting_go(&fixture)).await;
        assert!(!is_kept(&fixture));
    }

    #[tokio::test]
    async fn covered_bytes_go_when_the_covering_ones_are_waived() {
        let fixture = Fixture::new();
        let stored = fixture.upload(b"old").await;
        let old = write(&Record::default(), 1, 1, content(b"old", None));
        fixture.persist(&[(blob(1), &old)]).await;
        drop(stored);
        fixture
            .persist(&[(blob(1), &write(&old, 2, 2, content(BYTES, None)))])
            .await;
        let state = || {
            (
                fixture.store.awaits(ContentHash::of(BYTES)).unwrap(),
                fixture.store.usage().blocks,
            )
        };
        assert_eq!(state(), (true, 1));
        change(&fixture, KeepingChange::Waive).await;
        assert_eq!(state(), (false, 0));
    }
}
