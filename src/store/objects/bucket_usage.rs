//! Counts the objects and bytes in each bucket, so that a quota can be checked without listing the
//! bucket.
//!
//! 1. The counters of a bucket are one row of [`tables::BUCKET_USAGE`]. That row changes in the
//!    same commit as the records, so it is exact after a crash. An empty bucket has no row.
//! 2. An object counts if its winner is not a delete. Bytes count for every live version, because
//!    concurrent versions occupy the disk too. So do the bytes of archived versions. The settings
//!    of a bucket do not count.
//! 3. The unfinished multipart uploads of a bucket and their parts are counted in a second row.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::encryption::Encrypted;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::system::EventBatch;
use gossip_cdn_protocol::{BlobId, Content, Payload, Record, StoreError};
use redb::Error;

use crate::objects::index_key;
use crate::tables;
use crate::view::{Changes, View};
use crate::{Store, reading};

/// The bytes that every write costs in addition to its content and its texts. This is roughly what
/// the record and the index rows of an empty object occupy on each node.
pub const RECORD_OVERHEAD: u64 = 512;

/// The suffix of the key of the row that counts a bucket's unfinished uploads.
const UNFINISHED: &str = "unfinished";

/// How much a bucket holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BucketUsage {
    /// The number of objects.
    pub objects: u64,
    /// The bytes of their content and their records.
    pub bytes: u64,
}

/// A place in a bucket whose content a write replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    /// An object with all its versions.
    Object(BlobId),
    /// A multipart upload with all its parts.
    Upload(UploadId),
    /// A record whose write adds no object: a part of an upload, or a version that is edited.
    Record(BlobId),
}

/// Returns the bytes that a record counts towards a quota, apart from its content: the overhead,
/// the media type, and the key, headers and tags if it is an object.
pub fn record_cost(media_type: &str, object: Option<&Object>) -> u64 {
    let of_object = object.map_or(0, |object| {
        object.key.len() as u64 + object.headers_size() + object.tags.size()
    });
    RECORD_OVERHEAD + media_type.len() as u64 + of_object
}

/// Returns the bytes that a version counts towards a quota: its content, its record, its file name,
/// and its encrypted headers if it has any.
pub fn version_cost(payload: &Payload) -> u64 {
    let name = payload.file_name().map_or(0, str::len) as u64;
    let encrypted_headers = payload
        .encrypted_fields()
        .map_or(0, |fields| fields.headers_size);
    let record = record_cost(&payload.media_type, payload.object()) + name + encrypted_headers;
    payload.size.saturating_add(record)
}

impl BucketUsage {
    /// Returns what one record adds to the usage of its bucket. The queue of a webhook is counted
    /// like a bucket, with its events as objects.
    fn of(record: &Record) -> Self {
        if let Some(batch) = EventBatch::of(record) {
            return Self {
                objects: batch.events.len() as u64,
                bytes: 0,
            };
        }

        let mut usage = Self::default();
        for version in record.versions() {
            let cost = match &version.content {
                Content::Payload(payload) => version_cost(payload),
                Content::DeleteMarker(marker) => RECORD_OVERHEAD + marker.key.len() as u64,
                Content::Upload(upload) => {
                    let headers = upload.encrypted.as_ref().map_or(0, Encrypted::plain_size);
                    record_cost(&upload.media_type, Some(&upload.object)) + headers as u64
                }
                Content::Tombstone | Content::Bucket(_) | Content::System(_) => 0,
            };
            usage.bytes = usage.bytes.saturating_add(cost);
        }
        if let Some(winner) = record.winner()
            && winner.object().is_some()
            && !winner.content.is_archived()
        {
            usage.objects = 1;
        }
        usage
    }
}

impl Store {
    /// Returns the number of objects and bytes in a bucket, without its unfinished uploads.
    pub fn bucket_usage(&self, owner: OwnerId, bucket: &str) -> Result<BucketUsage, StoreError> {
        reading(|| stored_usage(&self.shared.view()?, &index_key(owner, bucket, "")))
    }

    /// Returns the number of events that wait to be delivered to a webhook.
    pub fn waiting_events(&self, owner: OwnerId, webhook: &str) -> Result<u64, StoreError> {
        let key = index_key(owner, "", webhook);
        let queue = reading(|| stored_usage(&self.shared.view()?, &key))?;
        Ok(queue.objects)
    }

    /// Returns the bytes of a bucket's unfinished multipart uploads.
    pub fn unfinished_bytes(&self, owner: OwnerId, bucket: &str) -> Result<u64, StoreError> {
        reading(|| unfinished_bytes(&self.shared.view()?, owner, bucket))
    }

    /// Returns the usage of a bucket including its unfinished uploads, and the usage of each of the
    /// `destinations`. All are read from one snapshot.
    pub fn occupancy(
        &self,
        owner: OwnerId,
        bucket: &str,
        destinations: &[Destination],
    ) -> Result<(BucketUsage, Vec<BucketUsage>), StoreError> {
        reading(|| {
            let view = self.shared.view()?;
            let mut total = stored_usage(&view, &index_key(owner, bucket, ""))?;
            let unfinished = unfinished_bytes(&view, owner, bucket)?;
            total.bytes = total.bytes.saturating_add(unfinished);

            let mut usages = Vec::new();
            for destination in destinations {
                usages.push(match *destination {
                    Destination::Object(blob) | Destination::Record(blob) => {
                        self.record_usage(&view, blob)?
                    }
                    Destination::Upload(upload) => self.upload_usage(&view, owner, upload)?,
                });
            }
            Ok((total, usages))
        })
    }

    fn record_usage(&self, view: &View, blob: BlobId) -> Result<BucketUsage, Error> {
        let record = view.record(self.key(blob))?.unwrap_or_default();
        Ok(BucketUsage::of(&record))
    }

    /// Returns the usage of a multipart upload: the bytes of its own record and of all its parts.
    fn upload_usage(
        &self,
        view: &View,
        owner: OwnerId,
        upload: UploadId,
    ) -> Result<BucketUsage, Error> {
        let parts = self.parts_in(view, owner, upload, 0, usize::MAX)?;
        let mut bytes = self.record_usage(view, upload.record(owner))?.bytes;
        for (_, part) in &parts {
            if let Some(payload) = part.content.payload() {
                bytes = bytes.saturating_add(version_cost(payload));
            }
        }
        Ok(BucketUsage { objects: 0, bytes })
    }
}

/// The objects and bytes of a row, or a change of them. A peer can report any size, so the type is
/// wide enough that a sum never overflows and can always be undone.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) objects: i128,
    pub(crate) bytes: i128,
}

impl Counters {
    /// Reads the row with this key. Both counters are zero if there is no such row.
    fn read(view: &View, key: &[u8]) -> Result<Self, Error> {
        let Some(row) = view.get(tables::BUCKET_USAGE, key)? else {
            return Ok(Self::default());
        };
        let (objects, bytes) = row.value();
        Ok(Self { objects, bytes })
    }

    fn is_zero(self) -> bool {
        self == Self::default()
    }
}

/// Returns the counters in the row with this key, clamped to the range of `u64`.
fn stored_usage(view: &View, key: &[u8]) -> Result<BucketUsage, Error> {
    let counters = Counters::read(view, key)?;
    let clamp = |count: i128| u64::try_from(count.max(0)).unwrap_or(u64::MAX);
    Ok(BucketUsage {
        objects: clamp(counters.objects),
        bytes: clamp(counters.bytes),
    })
}

fn unfinished_bytes(view: &View, owner: OwnerId, bucket: &str) -> Result<u64, Error> {
    Ok(stored_usage(view, &index_key(owner, bucket, UNFINISHED))?.bytes)
}

/// Returns the key of the usage row that counts a record, or `None` if no row counts it. There is a
/// row for the objects of each bucket, one for its unfinished uploads, and one for the queue of
/// each webhook.
fn counter_key(blob: BlobId, record: &Record) -> Option<Vec<u8>> {
    let owner = blob.owner()?;
    // Hidden records are internal ones. A record that is not hidden counts if it is an object.
    if !blob.is_hidden() {
        let (bucket, key) = record.place()?;
        if key.is_empty() {
            // This record holds the settings of the bucket.
            return None;
        }
        return Some(index_key(owner, bucket, ""));
    }
    if let Some(batch) = EventBatch::of(record) {
        return Some(index_key(owner, "", &batch.webhook));
    }

    // Of the other hidden records, only multipart uploads and their parts count.
    let content = &record.winner()?.content;
    let bucket = match content.upload() {
        Some(upload) => &upload.object.bucket,
        None => &content.payload()?.part()?.multipart.as_ref()?.bucket,
    };
    Some(index_key(owner, bucket, UNFINISHED))
}

/// How one commit changes the counters, by the key of each bucket's row.
#[derive(Default)]
pub(crate) struct UsageChanges(BTreeMap<Vec<u8>, Counters>);

impl UsageChanges {
    /// Subtracts the usage of a blob's `old` record, and adds the usage of its `new` record.
    pub(crate) fn on_record_changed(&mut self, blob: BlobId, old: Option<&Record>, new: &Record) {
        if let Some(old) = old {
            self.add(blob, old, -1);
        }
        self.add(blob, new, 1);
    }

    /// Adds the usage of a record, multiplied by `sign`, to the row that counts the record.
    fn add(&mut self, blob: BlobId, record: &Record, sign: i128) {
        let Some(key) = counter_key(blob, record) else {
            return;
        };
        let usage = BucketUsage::of(record);
        let counters = self.0.entry(key).or_default();
        counters.objects += sign * i128::from(usage.objects);
        counters.bytes += sign * i128::from(usage.bytes);
    }

    /// Returns the key and the change of each row.
    pub(crate) fn counters(&self) -> impl Iterator<Item = (&[u8], Counters)> {
        self.0
            .iter()
            .map(|(key, counters)| (key.as_slice(), *counters))
    }

    /// Adds the changes to the stored counters. Removes the rows that become zero.
    pub(crate) fn apply(self, rows: &mut Changes) -> Result<(), Error> {
        for (key, change) in self.0 {
            if change.is_zero() {
                continue;
            }
            let mut total = Counters::read(rows, &key)?;
            total.objects = total.objects.saturating_add(change.objects);
            total.bytes = total.bytes.saturating_add(change.bytes);
            if total.is_zero() {
                rows.remove(tables::BUCKET_USAGE, &key);
            } else {
                rows.insert(tables::BUCKET_USAGE, &key, (total.objects, total.bytes));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::blocks::upload::{ClientPart, Upload, UploadPart};
    use gossip_cdn_protocol::model::bucket::Incarnation;
    use gossip_cdn_protocol::model::fixture::node;
    use gossip_cdn_protocol::model::version::PayloadKind;
    use gossip_cdn_protocol::{Content, WallTime};

    use super::*;
    use crate::fixture::{Fixture, content, write};

    const OWNER: OwnerId = OwnerId::FOUNDER;
    /// The cost of an empty object with a key of one letter and the media type `text/plain`.
    const EMPTY: u64 = RECORD_OVERHEAD + 11;

    fn object(key: &str, size: u64) -> Content {
        let payload = content(b"", None).payload().unwrap().clone();
        Content::Payload(Payload {
            size,
            kind: Object::new("app", key).into(),
            ..payload
        })
    }

    /// Writes a version of a key over `before`, and merges it into the stored record.
    async fn put(
        fixture: &Fixture,
        owner: OwnerId,
        key: &str,
        before: &Record,
        writer: u8,
        content: Content,
    ) -> Record {
        let blob = BlobId::of_key(owner, "app", key);
        let written = write(before, writer, 5 + u64::from(writer), content);
        let mut record = fixture.store.blob(blob).unwrap().unwrap_or_default();
        record.merge(&written);
        fixture.persist(&[(blob, &record)]).await;
        record
    }

    fn usage(fixture: &Fixture) -> (u64, u64) {
        let BucketUsage { objects, bytes } = fixture.store.bucket_usage(OWNER, "app").unwrap();
        (objects, bytes)
    }

    #[tokio::test]
    async fn a_bucket_has_objects_while_a_key_other_than_its_settings_is_live() {
        let fixture = Fixture::new();
        let none = Record::default();
        let has_objects = |bucket| {
            gossip_cdn_protocol::Store::has_objects(&fixture.store, OWNER, bucket).unwrap()
        };
        put(&fixture, OWNER, "", &none, 1, object("", 0)).await;
        put(&fixture, OwnerId(7), "a", &none, 1, object("a", 1)).await;
        assert!(!has_objects("app"));
        let live = put(&fixture, OWNER, "a/b", &none, 1, object("a/b", 1)).await;
        assert_eq!(["app", "ap", "apps"].map(has_objects), [true, false, false]);
        put(&fixture, OWNER, "a/b", &live, 1, Content::Tombstone).await;
        assert!(!has_objects("app"));
    }

    #[tokio::test]
    async fn the_counters_follow_overwrites_conflicts_and_deletes_and_survive_a_crash() {
        let fixture = Fixture::new();
        let none = Record::default();
        put(&fixture, OWNER, "", &none, 1, object("", 0)).await;
        put(&fixture, OwnerId(7), "a", &none, 1, object("a", 1000)).await;
        assert_eq!(
            usage(&fixture),
            (0, 0),
            "neither the settings nor another owner's bucket count"
        );
        let first = put(&fixture, OWNER, "a", &none, 1, object("a", 100)).await;
        let second = put(&fixture, OWNER, "a", &first, 1, object("a", 30)).await;
        assert_eq!(usage(&fixture), (1, EMPTY + 30));
        put(&fixture, OWNER, "a", &first, 2, object("a", 4)).await;
        assert_eq!(
            usage(&fixture),
            (1, 2 * EMPTY + 34),
            "both concurrent versions count"
        );
        let both = put(&fixture, OWNER, "a", &second, 9, Content::Tombstone).await;
        assert_eq!(
            usage(&fixture),
            (0, EMPTY + 4),
            "a version that lost to a delete is still stored"
        );
        let huge = put(&fixture, OWNER, "b", &none, 1, object("b", u64::MAX)).await;
        assert_eq!(usage(&fixture), (1, u64::MAX));
        put(&fixture, OWNER, "b", &huge, 1, Content::Tombstone).await;
        let fixture = fixture.after_a_crash();
        assert_eq!(usage(&fixture), (0, EMPTY + 4));
        put(&fixture, OWNER, "a", &both, 1, Content::Tombstone).await;
        assert_eq!(
            fixture
                .store
                .shared
                .view()
                .unwrap()
                .range(tables::BUCKET_USAGE, ..)
                .unwrap()
                .count(),
            1,
            "only the other owner's row"
        );
    }

    #[tokio::test]
    async fn the_counters_are_rebuilt_after_a_corrupt_record() {
        let mut fixture = Fixture::new();
        for key in ["a", "b", "c"] {
            put(
                &fixture,
                OWNER,
                key,
                &Record::default(),
                1,
                object(key, 100),
            )
            .await;
        }
        fixture.fill_tables().await;
        let transaction = fixture.store.shared.database.begin_write().unwrap();
        let key = tables::key_bytes(fixture.store.key(BlobId::of_key(OWNER, "app", "a")));
        transaction
            .open_table(tables::RECORDS.definition)
            .unwrap()
            .insert(&key, &b"corrupt"[..])
            .unwrap();
        transaction.commit().unwrap();
        fixture = fixture.reopened();
        assert_eq!(usage(&fixture), (2, 2 * (EMPTY + 100)));
    }

    #[tokio::test]
    async fn unfinished_uploads_count_until_they_are_removed_also_after_a_crash() {
        let fixture = Fixture::new();
        let id = UploadId::new(node(1), true, WallTime(1), [0; 10]);
        let set = async |number, content| {
            let blob = id.part(OWNER, number);
            fixture
                .persist(&[(
                    blob,
                    &write(
                        &fixture.store.blob(blob).unwrap().unwrap_or_default(),
                        1,
                        5,
                        content,
                    ),
                )])
                .await;
        };
        let media_type = "text/plain".into();
        let incarnation = Incarnation(1);
        let upload = Upload {
            id,
            object: Object::new("app", "a"),
            media_type,
            checksum: None,
            incarnation,
            charged_to: None,
            encrypted: None,
        };
        set(0, Content::Upload(upload.into())).await;
        for (number, size) in [(1, 100), (2, 20), (1, 3)] {
            let multipart = Some(ClientPart {
                bucket: "app".into(),
                digests: Default::default(),
            });
            let kind = PayloadKind::Part(
                UploadPart {
                    upload: id,
                    number,
                    target: BlobId::of_key(OWNER, "app", "a"),
                    multipart,
                }
                .into(),
            );
            set(
                number,
                Content::Payload(Payload::new(
                    content(&vec![0; size], None).payload().unwrap().extent(),
                    String::new(),
                    kind,
                )),
            )
            .await;
        }
        for store in [&fixture.store, &fixture.after_a_crash().store] {
            assert_eq!(
                ["app", "other"].map(|bucket| store.unfinished_bytes(OWNER, bucket).unwrap()),
                [EMPTY + 2 * RECORD_OVERHEAD + 23, 0]
            );
            assert_eq!(
                (
                    store.unfinished_uploads(OWNER).unwrap(),
                    store.parts(OWNER, id, 1, 9).unwrap().len()
                ),
                (vec![id], 1)
            );
        }
        for number in 0..3 {
            set(number, Content::Tombstone).await;
        }
        assert_eq!(
            (
                fixture.store.unfinished_bytes(OWNER, "app").unwrap(),
                fixture.store.unfinished_uploads(OWNER).unwrap()
            ),
            (0, vec![])
        );
        let usage = fixture.store.usage();
        assert_eq!(
            (usage.live_blobs, usage.tombstones),
            (0, 0),
            "hidden records are no blobs"
        );
    }
}
