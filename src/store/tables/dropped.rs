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
/// How often to search for expired objects.
const EXPIRY_INTERVAL: Duration = Duration::from_mins(10);
/// How often to check whether the node needs the room.
const ROOM_INTERVAL: Duration = Duration::from_secs(1);
/// The most objects that one commit deletes.
const AT_ONCE: usize = 1024;

impl Store {
    /// Returns the version of the dropped object with this GUID, if it is still here.
    ///
    /// A catch-up *drops* an object that other nodes lack. It stays for a day, in case it was not
    /// really deleted.
    pub fn dropped(&self, blob: BlobId) -> Result<Option<Version>, StoreError> {
        let key = tables::key_bytes(self.key(blob));
        reading(|| {
            let view = self.shared.view()?;
            let Some(row) = view.get(tables::DROPPED, &key)? else {
                return Ok(None);
            };
            let (_dropped_at, version) = row.value();
            Ok(retained::version_of(version))
        })
    }

    /// Returns the GUIDs of at most `limit` dropped objects, each with the time when it was
    /// dropped. For the next page, pass the last GUID as `after`.
    ///
    /// A catch-up *drops* an object that other nodes lack. It stays for a day, in case it was not
    /// really deleted.
    pub fn dropped_page(
        &self,
        after: Option<BlobId>,
        limit: usize,
    ) -> Result<Vec<(BlobId, WallTime)>, StoreError> {
        let after = after.map(|blob| tables::key_bytes(self.key(blob)));
        let start = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        reading(|| {
            let view = self.shared.view()?;
            let mut page = Vec::new();
            for row in view
                .range(tables::DROPPED, (start, Bound::Unbounded))?
                .take(limit)
            {
                let (key, value) = row?;
                let (dropped_at, _version) = value.value();
                page.push((tables::key_of(key.value()).blob, WallTime(dropped_at)));
            }
            Ok(page)
        })
    }

    /// Deletes these dropped objects for good.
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

    /// Deletes dropped objects when they expire, or sooner if the node needs the room.
    /// `trusted_time` returns the current time, or `None` if the time is in doubt. Never returns.
    ///
    /// A catch-up *drops* an object that other nodes lack. It stays for a day, in case it was not
    /// really deleted.
    pub async fn watch_dropped(self, trusted_time: impl Fn() -> Option<WallTime>) {
        let ticks_per_search = EXPIRY_INTERVAL.as_secs() / ROOM_INTERVAL.as_secs();
        for tick in (0..ticks_per_search).cycle() {
            let has_dropped = self.shared.usage.lock().dropped > 0;
            let is_due = has_dropped && (tick == 0 || self.needs_room());
            if is_due && let Err(error) = self.expire_dropped(trusted_time()).await {
                tracing::debug!(%error, "cannot remove dropped objects; trying again later");
            }
            tokio::time::sleep(ROOM_INTERVAL).await;
        }
    }

    /// Returns whether the disk is nearly full, or less than a tenth of the node's space is left.
    fn needs_room(&self) -> bool {
        let space = gossip_cdn_protocol::Store::space(self);
        self.shared.is_nearly_full() || space.room < space.given / 10
    }

    /// Deletes the dropped objects that have expired at `now`. While the node needs room, it
    /// deletes the others too.
    ///
    /// A catch-up *drops* an object that other nodes lack. It stays for a day, in case it was not
    /// really deleted.
    async fn expire_dropped(&self, now: Option<WallTime>) -> Result<(), StoreError> {
        let mut page = self.dropped_page(None, AT_ONCE)?;
        while let Some(&(last, _)) = page.last() {
            let needs_room = self.needs_room();
            let mut blobs = Vec::new();
            for (blob, dropped_at) in page {
                let is_expired = now.is_some_and(|now| now.0.abs_diff(dropped_at.0) >= KEPT_FOR);
                if is_expired || needs_room {
                    blobs.push(blob);
                }
            }
            self.forget_dropped(blobs).await?;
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
