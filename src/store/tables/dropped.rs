//! The objects that this node has **dropped** because other nodes lacked them (proposal 0070). They
//! were deleted while it was away, unless something has gone wrong. For that case they stay for a
//! day, with the bytes that were here.

use std::ops::Bound;
use std::time::Duration;

use gossip_cdn_protocol::{BlobId, StoreError, Version, WallTime};

use crate::tables::{self, KeyBytes, retained};
use crate::writer::queue::Request;
use crate::{Store, reading};

/// For how many milliseconds a dropped object stays, unless the node needs the room.
const KEPT_FOR: u64 = 24 * 3_600_000;
/// How often to look for objects whose time is over.
const INTERVAL: Duration = Duration::from_mins(10);
/// How often to look whether the node needs the room.
const LOOK: Duration = Duration::from_secs(1);
/// Most objects that one commit gives up.
const AT_ONCE: usize = 1024;

impl Store {
    /// The dropped object with that GUID.
    pub fn dropped(&self, blob: BlobId) -> Result<Option<Version>, StoreError> {
        let key = tables::key_bytes(self.key(blob));
        reading(|| {
            Ok(self
                .shared
                .view()?
                .get(tables::DROPPED, &key)?
                .and_then(|row| retained::version_of(row.value().1)))
        })
    }

    /// At most `limit` GUIDs of dropped objects, each with its time. The next page begins `after`
    /// the last one.
    pub fn dropped_page(
        &self,
        after: Option<BlobId>,
        limit: usize,
    ) -> Result<Vec<(BlobId, WallTime)>, StoreError> {
        let after = after.map(|blob| tables::key_bytes(self.key(blob)));
        reading(|| {
            let view = self.shared.view()?;
            let rows = view.range(
                tables::DROPPED,
                (
                    after.as_ref().map_or(Bound::Unbounded, Bound::Excluded),
                    Bound::Unbounded,
                ),
            )?;
            rows.take(limit)
                .map(|row| {
                    row.map(|(key, row)| {
                        (tables::key_of(key.value()).blob, WallTime(row.value().0))
                    })
                })
                .collect()
        })
    }

    /// Gives up these dropped objects.
    pub async fn forget_dropped(&self, blobs: Vec<BlobId>) -> Result<(), StoreError> {
        let keys: Vec<KeyBytes> = blobs
            .into_iter()
            .map(|blob| tables::key_bytes(self.key(blob)))
            .collect();
        self.shared
            .queue
            .ask(|reply| Request::ForgetDropped(keys, reply))
            .await
    }

    /// Gives up the dropped objects whose time is over. `reached` gives the time, if it can be
    /// relied on. Runs until its runtime ends.
    pub async fn watch_dropped(self, reached: impl Fn() -> Option<WallTime>) {
        for looks in (0..INTERVAL.as_secs() / LOOK.as_secs()).cycle() {
            let is_due = self.shared.usage.lock().dropped > 0;
            if is_due
                && (looks == 0 || self.needs_room())
                && let Err(error) = self.expire_dropped(reached()).await
            {
                tracing::debug!(%error, "cannot remove dropped objects; trying again later");
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    fn needs_room(&self) -> bool {
        let space = gossip_cdn_protocol::Store::space(self);
        self.shared.is_nearly_full() || space.room < space.given / 10
    }

    async fn expire_dropped(&self, now: Option<WallTime>) -> Result<(), StoreError> {
        let mut page = self.dropped_page(None, AT_ONCE)?;
        while let Some(&(last, _)) = page.last() {
            let needs_room = self.needs_room();
            page.retain(|(_, at)| {
                needs_room || now.is_some_and(|now| now.0.abs_diff(at.0) >= KEPT_FOR)
            });
            self.forget_dropped(page.into_iter().map(|(blob, _)| blob).collect())
                .await?;
            page = self.dropped_page(Some(last), AT_ONCE)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::log::disk::LogChange;
    use gossip_cdn_protocol::model::object::Object;
    use gossip_cdn_protocol::model::object::archive::ArchiveLink;
    use gossip_cdn_protocol::model::owner::OwnerId;
    use gossip_cdn_protocol::model::record::floors::Floors;
    use gossip_cdn_protocol::model::version::PayloadKind;
    use gossip_cdn_protocol::{Content, ContentHash, Persist, Record, Stamp};

    use super::*;
    use crate::fixture::{Fixture, content, node, persist, write};

    async fn with_object() -> (Fixture, BlobId, Record) {
        let fixture = Fixture::new();
        let blob = BlobId::of_key(OwnerId::FOUNDER, "bucket", "key");
        let mut payload = content(b"bytes", None).payload().unwrap().clone();
        payload.kind = PayloadKind::Object(
            Object {
                bucket: "bucket".into(),
                key: "key".into(),
                ..Object::default()
            }
            .into(),
        );
        let record = write(&Record::default(), 1, 5, Content::Payload(payload));
        let _stored = fixture.upload(b"bytes").await;
        fixture.persist(&[(blob, &record)]).await;
        (fixture, blob, record)
    }

    async fn has_bytes_after(fixture: &Fixture, persist: Persist) -> bool {
        fixture.store.persist(persist).await.await.unwrap().unwrap();
        fixture.drain().await;
        fixture.bytes(ContentHash::of(b"bytes")).is_some()
    }

    #[tokio::test]
    async fn a_dropped_object_and_its_bytes_stay_for_a_day() {
        let (fixture, blob, record) = with_object().await;
        assert!(
            has_bytes_after(
                &fixture,
                Persist {
                    dropped_at: Some(WallTime(1)),
                    ..persist(&[(blob, &Record::default())])
                }
            )
            .await
        );
        let fixture = fixture.reopened();
        assert_eq!(
            (
                fixture.store.blob(blob),
                fixture.store.usage().live_blobs,
                fixture.store.damage().indexes
            ),
            (Ok(None), 0, 0)
        );
        for (now, is_kept) in [
            (None, true),
            (Some(KEPT_FOR), true),
            (Some(KEPT_FOR + 1), false),
        ] {
            fixture
                .store
                .expire_dropped(now.map(WallTime))
                .await
                .unwrap();
            assert_eq!(
                fixture.store.dropped(blob).unwrap().as_ref(),
                record.winner().filter(|_| is_kept)
            );
            assert_eq!(
                (
                    has_bytes_after(&fixture, Persist::default()).await,
                    fixture.store.usage().dropped
                ),
                (is_kept, is_kept.into())
            );
        }
    }

    #[tokio::test]
    async fn a_version_below_the_floor_waits_for_its_archived_record_only_until_a_catch_up_ends() {
        let (fixture, blob, record) = with_object().await;
        let tombstone = write(&record, 1, 6, Content::Tombstone)
            .winner()
            .unwrap()
            .clone();
        fixture
            .persist(&[(
                blob,
                &vec![Version {
                    archive: Some(ArchiveLink::Since(Stamp(1))),
                    ..tombstone
                }]
                .into(),
            )])
            .await;
        for (floor, is_kept) in [(4, true), (5, false)] {
            let floors = Some(Floors {
                stamps: [(node(1), Stamp(floor))].into(),
                ..Floors::default()
            });
            assert_eq!(
                has_bytes_after(
                    &fixture,
                    Persist {
                        floors,
                        log: vec![LogChange::CaughtUp(1)],
                        ..Persist::default()
                    }
                )
                .await,
                is_kept
            );
        }
    }
}
