//! Stores the pins of ordered writes that are not decided yet ([`Pin`]). Unlike the guards in
//! memory ([`crate::blocks::guards`]), these survive a restart.
//!
//! 1. A pinned block is never garbage-collected and never cache, although no record may name it.
//! 2. A pin may come before its block. A transfer of that block then continues, whatever happens to
//!    records with the same bytes.

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::log::outcome::{Pin, PinChange};
use redb::Error;

use super::Batch;
use crate::tables;

impl Batch<'_> {
    /// Stores or removes a pin: a durable promise to keep a block until the log has decided the
    /// write that needs it.
    pub(super) fn change_pin(&mut self, change: PinChange) -> Result<(), Error> {
        match change {
            PinChange::Add(Pin {
                hash,
                request,
                log,
                period,
            }) => {
                self.rows.insert(
                    tables::PINS,
                    &tables::pin_bytes(hash, request),
                    (log.as_bytes(), period),
                );
                self.unmark_cache(hash)?;
                self.unmark_trashed_pieces(hash)?;
            }
            PinChange::Remove(hash, request) => {
                self.rows
                    .remove(tables::PINS, &tables::pin_bytes(hash, request));
                self.candidates.insert(hash);
                // If the block has not arrived and no record needs it, only this pin has kept its
                // transfer going.
                if !self.is_here(hash)? && !self.rows.has(tables::MISSING, &hash.0)? {
                    self.stop_awaiting(hash)?;
                }
            }
        }
        Ok(())
    }

    /// Ends the transfers of a block after this commit, and discards the bytes that they have
    /// received. Does nothing if an undecided write has pinned the block.
    pub(super) fn stop_awaiting(&mut self, hash: ContentHash) -> Result<(), Error> {
        if !self.rows.is_pinned(hash)? {
            self.outcome.resolved.push(hash);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::log::outcome::RequestId;
    use gossip_cdn_protocol::model::layout::code::Piece;
    use gossip_cdn_protocol::model::layout::retention::KeepingChange;
    use gossip_cdn_protocol::{Content, Persist, Record, Store as _};
    use uuid::Uuid;

    use super::*;
    use crate::fixture::{Fixture, blob, content, noise, write};
    use crate::{INLINE_MAX, Incoming, Next};

    const SIZES: [usize; 3] = [10, 300_000, 1_200_000];

    fn pin(bytes: &[u8], name: u128) -> Pin {
        let request = RequestId {
            blob: blob(1),
            name: Uuid::from_u128(name),
        };
        Pin {
            hash: ContentHash::of(bytes),
            request,
            log: Uuid::from_u128(7),
            period: 3,
        }
    }

    fn adding(pin: Pin) -> Persist {
        Persist {
            pins: vec![PinChange::Add(pin)],
            ..Persist::default()
        }
    }

    fn removing(pin: Pin) -> Persist {
        Persist {
            pins: vec![PinChange::Remove(pin.hash, pin.request)],
            ..Persist::default()
        }
    }

    async fn commit(fixture: &Fixture, persist: Persist) {
        fixture.store.persist(persist).await.await.unwrap().unwrap();
        fixture.drain().await;
    }

    /// Receives all parts of a large block from `source`.
    async fn receive(incoming: &Incoming, source: &Fixture, hash: ContentHash) {
        while let Next::Fetch(part) = incoming.next() {
            let mut encoded = Vec::new();
            assert!(
                source
                    .store
                    .encode(hash, part.range(), &mut encoded)
                    .await
                    .unwrap()
            );
            part.receive(crate::fixture::at_once(&encoded))
                .await
                .unwrap();
        }
    }

    /// Transfers a block as the runtime does, from a store that has it only by a pin.
    async fn transfer(fixture: &Fixture, bytes: &[u8], is_cache: bool) {
        let hash = ContentHash::of(bytes);
        let size = bytes.len() as u64;
        let source = Fixture::new();
        let stored = source.upload(bytes).await;
        commit(&source, adding(pin(bytes, 1))).await;
        drop(stored);
        source.drain().await;
        let _booking = fixture.store.book(hash, size, is_cache).await.unwrap();
        if bytes.len() <= INLINE_MAX {
            return fixture
                .store
                .put_verified(hash, source.bytes(hash).unwrap().into())
                .await
                .unwrap();
        }
        let incoming = fixture.store.incoming(hash, size).unwrap();
        receive(&incoming, &source, hash).await;
        incoming.finish().await.unwrap();
    }

    fn assert_kept_after_a_crash(fixture: &Fixture, bytes: &[u8]) {
        let crashed = fixture.after_a_crash();
        let hash = ContentHash::of(bytes);
        assert!(
            crashed.bytes(hash).as_deref() == Some(bytes),
            "{}",
            bytes.len()
        );
        assert!(crashed.store.copy(hash).unwrap().unwrap().is_kept);
    }

    #[tokio::test]
    async fn an_upload_stays_until_its_last_pin_is_removed() {
        for bytes in SIZES.map(|size| noise(size, 1)) {
            let fixture = Fixture::new();
            let pins = [pin(&bytes, 1), pin(&bytes, 2)];
            let stored = fixture.upload(&bytes).await;
            for pin in [
                Pin {
                    period: 2,
                    ..pins[0]
                },
                pins[0],
                pins[1],
            ] {
                commit(&fixture, adding(pin)).await;
            }
            drop(stored);
            let fixture = fixture.after_a_crash();
            assert_eq!(fixture.store.pins().unwrap(), pins);
            commit(&fixture, removing(pins[0])).await;
            assert_kept_after_a_crash(&fixture, &bytes);
            commit(&fixture, removing(pins[1])).await;
            assert_eq!(
                (
                    fixture.store.pins().unwrap(),
                    fixture.store.usage().blocks,
                    fixture.files("blocks")
                ),
                (vec![], 0, vec![])
            );
        }
    }

    #[tokio::test]
    async fn a_record_takes_over_from_a_pin_in_one_commit() {
        let fixture = Fixture::new();
        commit(&fixture, adding(pin(b"a", 1))).await;
        transfer(&fixture, b"a", false).await;
        let record = write(&Record::default(), 1, 5, content(b"a", None));
        commit(
            &fixture,
            Persist {
                pins: removing(pin(b"a", 1)).pins,
                ..crate::fixture::persist(&[(blob(1), &record)])
            },
        )
        .await;
        assert_kept_after_a_crash(&fixture, b"a");
    }

    #[tokio::test]
    async fn a_transfer_of_a_pinned_block_is_kept_even_if_a_reader_asked_for_it() {
        for (bytes, is_cache) in SIZES
            .into_iter()
            .flat_map(|size| [(noise(size, 1), false), (noise(size, 1), true)])
        {
            let fixture = Fixture::new();
            commit(&fixture, adding(pin(&bytes, 1))).await;
            transfer(&fixture, &bytes, is_cache).await;
            assert_kept_after_a_crash(&fixture, &bytes);
        }
    }

    #[tokio::test]
    async fn a_transfer_may_end_before_its_pin_is_written() {
        for bytes in SIZES.map(|size| noise(size, 1)) {
            let fixture = Fixture::new();
            let persist = adding(pin(&bytes, 1));
            let ahead = fixture.store.guard_ahead(&persist);
            transfer(&fixture, &bytes, false).await;
            fixture.drain().await;
            commit(&fixture, persist).await;
            drop(ahead);
            fixture.drain().await;
            assert_kept_after_a_crash(&fixture, &bytes);
        }
    }

    #[tokio::test]
    async fn a_pin_turns_cache_into_a_kept_copy_that_outlives_its_record() {
        for bytes in SIZES.map(|size| noise(size, 1)) {
            let fixture = Fixture::new();
            let hash = ContentHash::of(&bytes);
            let record = write(&Record::default(), 1, 5, content(&bytes, None));
            fixture.persist(&[(blob(2), &record)]).await;
            transfer(&fixture, &bytes, true).await;
            assert_eq!(fixture.store.usage().cached, 1);
            commit(&fixture, adding(pin(&bytes, 1))).await;
            let keeping = vec![(
                hash,
                KeepingChange::HandOff(Piece::Whole, fixture.store.names(hash).unwrap().unwrap()),
            )];
            commit(
                &fixture,
                Persist {
                    keeping,
                    ..Persist::default()
                },
            )
            .await;
            assert_eq!(fixture.store.usage().cached, 0);
            fixture
                .persist(&[(blob(2), &write(&record, 1, 6, Content::Tombstone))])
                .await;
            assert_kept_after_a_crash(&fixture, &bytes);
        }
    }

    #[tokio::test]
    async fn a_partial_transfer_lasts_as_long_as_its_pin() {
        let fixture = Fixture::new();
        let source = Fixture::new();
        let bytes = noise(300_000, 1);
        let stored = source.upload(&bytes).await;
        source.drain().await;
        let record = write(&Record::default(), 1, 5, content(&bytes, None));
        fixture.persist(&[(blob(2), &record)]).await;
        commit(&fixture, adding(pin(&bytes, 1))).await;
        let incoming = fixture.store.incoming(stored.hash, stored.size).unwrap();
        fixture
            .persist(&[(blob(2), &write(&record, 1, 6, Content::Tombstone))])
            .await;
        assert!(
            !incoming.is_over(),
            "the record needs the bytes no longer, but the pin does"
        );
        receive(&incoming, &source, stored.hash).await;
        drop(incoming);
        assert!(!fixture.files("tmp").is_empty());
        commit(&fixture, removing(pin(&bytes, 1))).await;
        assert!(fixture.files("tmp").is_empty());
    }

    #[tokio::test]
    async fn a_block_that_is_being_collected_does_not_count_as_here() {
        let fixture = Fixture::new();
        commit(&fixture, adding(pin(b"a", 1))).await;
        transfer(&fixture, b"a", false).await;
        let kept = fixture.store.traffic().kept;
        assert!(fixture.store.shared.guards.condemn(ContentHash::of(b"a")));
        transfer(&fixture, b"a", false).await;
        assert_eq!(
            fixture.store.traffic().kept,
            kept + 1,
            "it was written again"
        );
    }
}
