//! What a commit does for the garbage collection of tombstones: it keeps the floors.

use gossip_cdn_protocol::Persist;
use gossip_cdn_protocol::log::disk::LogChange;
use gossip_cdn_protocol::model::layout::retention;
use redb::Error;

use super::Batch;
use super::references::archive_token;
use crate::tables::{self, retained};

/// The approximate size of a tombstone with its index rows, in bytes.
pub(super) const TOMBSTONE_BYTES: u64 = 400;

impl Batch<'_> {
    /// Stores the floors in `persist`: the timestamps up to which garbage collection removes
    /// tombstones. Also logs if `persist` drops records. If it ends a catch-up with the log,
    /// releases the blocks that wait for archived records which will never come.
    pub(super) fn apply_floors(&mut self, persist: &Persist) -> Result<(), Error> {
        if let Some(floors) = &persist.floors {
            self.set_meta_json(tables::FLOORS, floors)?;
        }
        if persist.dropped_at.is_some() {
            tracing::info!(
                records = persist.records.len(),
                "dropping records that were deleted while this node was away"
            );
        }
        let ends_catch_up = persist
            .log
            .iter()
            .any(|change| matches!(change, LogChange::CaughtUp(_)));
        if ends_catch_up {
            self.release_after_catch_up()?;
        }
        Ok(())
    }

    /// Releases the retained blocks of versions below the floors that still wait for their archived
    /// records. After a catch-up, such a record is either here or was deleted for good.
    ///
    /// A record retains the blocks of an overwritten version until the record that archives this
    /// version arrives. A *floor* is the timestamp up to which a log's tombstones are removed, so
    /// below it the deletion of an archived record may have left no trace.
    fn release_after_catch_up(&mut self) -> Result<(), Error> {
        let floors = self.rows.meta(tables::FLOORS)?.unwrap_or_default();
        let mut ended_waits = Vec::new();
        for row in self.rows.range(tables::RETAINED_VERSIONS, ..)? {
            let (row_key, value) = row?;
            let Some(covered) = retained::version_of(value.value()) else {
                continue;
            };
            let (key, _hash) = tables::halves::<24, 32>(row_key.value());
            let blob = tables::key_of(&key).blob;
            if let Some(archived) = retention::awaited_until_caught_up(blob, &covered, &floors) {
                ended_waits.push((key, archive_token(archived)));
            }
        }
        for (key, token) in ended_waits {
            self.release(&key, token)?;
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
    use gossip_cdn_protocol::{BlobId, Content, ContentHash, Record, Stamp, Version};

    use super::*;
    use crate::fixture::{Fixture, content, node, write};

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
