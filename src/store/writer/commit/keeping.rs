//! Demotes a replica to a cached copy, or promotes a cached copy to a replica, when replica
//! placement changes. Only cached copies can be evicted. This file also defers the collection of a
//! block. The rules are in [`retention`].

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::retention::{self, KeepingChange, LocalCopy};
use redb::Error;

use super::Batch;
use crate::tables;
use crate::writer::queue::BlockRow;

impl Batch<'_> {
    pub(super) fn change_keeping(
        &mut self,
        hash: ContentHash,
        change: KeepingChange,
    ) -> Result<(), Error> {
        match change {
            KeepingChange::Keep => _ = self.unmark_cache(hash)?,
            KeepingChange::HandOff(piece, names) => {
                let references = retention::References {
                    is_in_use: self.guards.forbid_handoff(hash),
                    ..self.references(hash)?
                };
                if references.allow_handoff(piece, names, self.rows.names(hash)?) {
                    match piece {
                        Piece::Whole => self.let_go(hash)?,
                        Piece::Shard(shard) => {
                            self.handed_off
                                .extend(self.rows.possible_pieces(hash)?.remove(&piece));
                            self.unlist_shard(hash, shard)?;
                        }
                    }
                }
            }
            KeepingChange::Defer => {
                if self.has_piece(hash)? {
                    self.rows.insert(tables::DEFERRED, &hash.0, ());
                }
            }
            KeepingChange::Collect => {
                self.rows.remove(tables::DEFERRED, &hash.0);
                self.candidates.insert(hash);
            }
            KeepingChange::Waive => {
                self.forget_damage(hash)?;
                self.stop_awaiting(hash)?;
                self.claimants(hash)?
                    .iter()
                    .try_for_each(|(key, _)| self.release(key, hash))?;
            }
        }
        Ok(())
    }

    /// Makes a copy cache. The remote tier holds no cache, so a copy that is only there goes at
    /// once.
    fn let_go(&mut self, hash: ContentHash) -> Result<(), Error> {
        if !self.is_only_offloaded(hash)? {
            return self.mark_cache(hash);
        }
        let Some(copy) = self
            .rows
            .copy(hash)?
            .filter(|_| self.guards.condemn_files(hash))
        else {
            return Ok(());
        };
        self.mark_cache(hash)?;
        self.remove_cache(hash, copy.size)
    }

    /// Makes an unclaimed block cache, if readers at other nodes may still need it. Returns
    /// whether it did.
    pub(super) fn keep_covered(&mut self, hash: ContentHash) -> Result<bool, Error> {
        let stays = self.guards.stays_as_cache(hash) && !self.is_only_offloaded(hash)?;
        if stays {
            self.mark_cache(hash)?;
        }
        Ok(stays)
    }

    /// Adds a block that only readers want. It is kept if it replaces a kept copy or suspect, or
    /// if it is pinned.
    pub(crate) fn cached_block(&mut self, row: &BlockRow) -> Result<(), Error> {
        let hash = row.hash;
        let suspect = self.suspect(hash)?.map(|suspect| LocalCopy {
            size: suspect.size,
            is_kept: !suspect.is_cache,
        });
        let before = self.rows.copy(hash)?.or(suspect);
        self.block(hash, row.size, row.inline.as_ref(), row.location)?;
        if retention::arrives_as_cache(before, self.is_pinned(hash)?) {
            self.mark_cache(hash)
        } else {
            Ok(())
        }
    }

    fn mark_cache(&mut self, hash: ContentHash) -> Result<(), Error> {
        if let Some(copy) = self.rows.copy(hash)?.filter(|copy| copy.is_kept) {
            self.withdraw(hash, copy.size)?;
            self.rows.insert(tables::CACHE, &hash.0, copy.size);
            self.outcome.usage.cached += 1;
            self.outcome.usage.cached_bytes += copy.size;
            self.count_on(self.disk_of(hash)?, |usage| usage.cached_bytes += copy.size);
        }
        Ok(())
    }

    /// A copy is no longer cache: it is kept, or about to be removed. Returns whether it was cache.
    pub(super) fn unmark_cache(&mut self, hash: ContentHash) -> Result<bool, Error> {
        let usage = &mut self.outcome.usage;
        if usage.cached == 0 {
            return Ok(false);
        }
        let Some(size) = self
            .rows
            .get(tables::CACHE, &hash.0)?
            .map(|row| row.value())
        else {
            return Ok(false);
        };
        self.rows.remove(tables::CACHE, &hash.0);
        (usage.cached, usage.cached_bytes) =
            (usage.cached - 1, usage.cached_bytes.saturating_sub(size));
        self.count_on(self.disk_of(hash)?, |usage| {
            usage.cached_bytes = usage.cached_bytes.saturating_sub(size)
        });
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
        let _lasting = fixture.store.guard_as_cache(hash);
        drop(fixture.store.guard_as_cache(hash));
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
