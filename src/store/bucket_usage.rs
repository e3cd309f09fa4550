//! Counts the objects and bytes in each bucket, so that a quota can be checked without listing the bucket.
//!
//! 1. The counters of a bucket are one row of [`tables::BUCKET_USAGE`]. That row changes in the same commit as the
//!    records, so it is exact after a crash. An empty bucket has no row.
//! 2. An object counts if its winner is not a delete. Bytes count for every live version, because concurrent versions
//!    occupy the disk too. So do the bytes of archived versions. The settings of a bucket do not count.
//! 3. Unfinished multipart uploads have no records. They are counted in memory, from their files at startup.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Content, Payload, Record, StoreError};
use redb::Error;
use uuid::Uuid;

use crate::objects::index_key;
use crate::tables;
use crate::view::{Changes, View};
use crate::{Store, reading};

/// The bytes that every write costs in addition to its content and its texts. This is roughly what the record and the
/// index rows of an empty object occupy on each node.
pub const RECORD_OVERHEAD: u64 = 512;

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
    Upload(Uuid),
    /// One part of a multipart upload.
    Part(Uuid, u16),
}

/// The cost of a record in bytes: the overhead, the media type, and the key and headers if it is an object.
pub fn record_cost(media_type: &str, object: Option<&Object>) -> u64 {
    let headers = |object: &Object| object.headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
    RECORD_OVERHEAD + (media_type.len() + object.map_or(0, |object| object.key.len() + headers(object))) as u64
}

/// The cost of a version in bytes: its content, its record and its file name.
pub fn version_cost(payload: &Payload) -> u64 {
    let name = payload.file_name().map_or(0, str::len) as u64;
    payload.size.saturating_add(record_cost(&payload.media_type, payload.object()) + name)
}

impl BucketUsage {
    /// The usage of one record.
    fn of(record: &Record) -> Self {
        let costs = record.versions().iter().map(|version| match &version.content {
            Content::Payload(payload) => version_cost(payload),
            Content::DeleteMarker(marker) => RECORD_OVERHEAD + marker.key.len() as u64,
            Content::Tombstone | Content::Bucket(_) => 0,
        });
        let is_current = record.winner().is_some_and(|winner| winner.content.payload().is_some() && !winner.content.is_archived());
        Self { objects: is_current.into(), bytes: costs.fold(0, u64::saturating_add) }
    }
}

impl Store {
    /// What the records say that a bucket holds.
    pub fn bucket_usage(&self, owner: OwnerId, bucket: &str) -> Result<BucketUsage, StoreError> {
        reading(|| stored(&self.shared.view()?, &index_key(owner, bucket, "")).map(Into::into))
    }

    /// The bytes of the unfinished multipart uploads that this node holds for a bucket.
    pub fn unfinished_bytes(&self, bucket: &str) -> u64 {
        self.shared.unfinished.lock().of_bucket(bucket)
    }

    /// How many unfinished multipart uploads this node holds, and their bytes.
    pub fn unfinished_uploads(&self) -> (usize, u64) {
        let unfinished = self.shared.unfinished.lock();
        (unfinished.uploads.len(), unfinished.buckets.values().sum())
    }

    /// The usage of a bucket including its unfinished uploads, and of each destination, all as of the same moment.
    pub fn occupancy(
        &self,
        owner: OwnerId,
        bucket: &str,
        destinations: &[Destination],
    ) -> Result<(BucketUsage, Vec<BucketUsage>), StoreError> {
        let unfinished = self.shared.unfinished.lock();
        reading(|| {
            let view = self.shared.view()?;
            let mut total = BucketUsage::from(stored(&view, &index_key(owner, bucket, ""))?);
            total.bytes = total.bytes.saturating_add(unfinished.of_bucket(bucket));
            let of_destination = |destination: &Destination| -> Result<BucketUsage, Error> {
                Ok(match *destination {
                    Destination::Object(blob) => BucketUsage::of(&view.record(self.key(blob))?.unwrap_or_default()),
                    Destination::Upload(id) => BucketUsage { objects: 0, bytes: unfinished.costs(id).map(|(_, cost)| cost).sum() },
                    Destination::Part(id, number) => {
                        BucketUsage { objects: 0, bytes: unfinished.costs(id).find(|(at, _)| *at == number).map_or(0, |(_, cost)| cost) }
                    }
                })
            };
            Ok((total, destinations.iter().map(of_destination).collect::<Result<_, _>>()?))
        })
    }
}

/// The objects and bytes of a row, or a change of them. A peer can claim any size, so the type is wide enough that a
/// sum never overflows and can always be undone.
type Counters = (i128, i128);

impl From<Counters> for BucketUsage {
    fn from((objects, bytes): Counters) -> Self {
        let clamp = |count: i128| u64::try_from(count.max(0)).unwrap_or(u64::MAX);
        Self { objects: clamp(objects), bytes: clamp(bytes) }
    }
}

fn stored(view: &View, key: &[u8]) -> Result<Counters, Error> {
    Ok(view.get(tables::BUCKET_USAGE, key)?.map(|row| row.value()).unwrap_or_default())
}

/// How one commit changes the counters, by the key of each bucket's row.
#[derive(Default)]
pub(crate) struct UsageChanges(BTreeMap<Vec<u8>, Counters>);

impl UsageChanges {
    /// Notes that the record of a blob changed from `old` to `new`.
    pub(crate) fn note(&mut self, blob: BlobId, old: Option<&Record>, new: &Record) {
        for (record, sign) in old.map(|old| (old, -1)).into_iter().chain([(new, 1)]) {
            let Some(((bucket, _), owner)) = record.place().filter(|(_, key)| !key.is_empty()).zip(blob.owner()) else { continue };
            let usage = BucketUsage::of(record);
            let counters = self.0.entry(index_key(owner, bucket, "")).or_default();
            *counters = (counters.0 + sign * i128::from(usage.objects), counters.1 + sign * i128::from(usage.bytes));
        }
    }

    /// The change of each row.
    pub(crate) fn counters(&self) -> impl Iterator<Item = (&[u8], Counters)> {
        self.0.iter().map(|(key, counters)| (key.as_slice(), *counters))
    }

    /// Adds the changes to the stored counters.
    pub(crate) fn apply(self, rows: &mut Changes) -> Result<(), Error> {
        for (key, change) in self.0.into_iter().filter(|(_, change)| *change != (0, 0)) {
            let before = stored(rows, &key)?;
            match (before.0.saturating_add(change.0), before.1.saturating_add(change.1)) {
                (0, 0) => rows.remove(tables::BUCKET_USAGE, &key),
                after => rows.insert(tables::BUCKET_USAGE, &key, after),
            }
        }
        Ok(())
    }
}

/// The costs of the unfinished multipart uploads at this node.
#[derive(Default)]
pub(crate) struct Unfinished {
    /// The bucket of each upload, and the cost of each part by its number. Number 0 stands for the upload's plan
    /// and for the file that its parts share.
    uploads: BTreeMap<Uuid, (String, BTreeMap<u16, u64>)>,
    /// The sum of these costs for each bucket that has any.
    buckets: BTreeMap<String, u64>,
    /// The same for each upload whose parts are being joined.
    joining: BTreeMap<Uuid, u64>,
}

impl Unfinished {
    /// Counts a new upload.
    pub(crate) fn begin(&mut self, id: Uuid, bucket: String, cost: u64) {
        self.uploads.insert(id, (bucket, BTreeMap::new()));
        self.set(id, 0, cost);
    }

    /// Sets the cost of a part, unless its upload has been removed.
    pub(crate) fn set(&mut self, id: Uuid, number: u16, cost: u64) {
        let Some((bucket, costs)) = self.uploads.get_mut(&id) else { return };
        let total = self.buckets.remove(bucket.as_str()).unwrap_or(0) + cost - costs.insert(number, cost).unwrap_or(0);
        self.buckets.extend((total > 0).then(|| (bucket.clone(), total)));
    }

    /// Counts more bytes in the file that the parts of an upload share. They stay there if their part is replaced.
    pub(crate) fn add_shared(&mut self, id: Uuid, bytes: u64) {
        let before = self.uploads.get(&id).and_then(|(_, costs)| costs.get(&0)).copied().unwrap_or(0);
        self.set(id, 0, before + bytes);
    }

    /// Stops counting the plan and the present parts of an upload.
    pub(crate) fn clear(&mut self, id: Uuid) {
        self.joining.remove(&id);
        let numbers: Vec<u16> = self.costs(id).map(|(number, _)| number).collect();
        numbers.into_iter().for_each(|number| self.set(id, number, 0));
    }

    /// Forgets an upload.
    pub(crate) fn remove(&mut self, id: Uuid) {
        self.clear(id);
        self.uploads.remove(&id);
    }

    /// Notes that the parts of an upload are being joined, or no longer are.
    pub(crate) fn set_joining(&mut self, id: Uuid, is_joining: bool) {
        if is_joining {
            self.joining.insert(id, self.costs(id).map(|(_, cost)| cost).sum());
        } else {
            self.joining.remove(&id);
        }
    }

    /// The bytes that count for the node's space. Parts that are being joined do not, because their object does.
    pub(crate) fn space(&self) -> u64 {
        self.buckets.values().sum::<u64>().saturating_sub(self.joining.values().sum())
    }

    fn costs(&self, id: Uuid) -> impl Iterator<Item = (u16, u64)> {
        self.uploads.get(&id).into_iter().flat_map(|(_, costs)| costs).map(|(number, cost)| (*number, *cost))
    }

    fn of_bucket(&self, bucket: &str) -> u64 {
        self.buckets.get(bucket).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::bucket::Incarnation;
    use gossip_cdn_protocol::{Content, WallTime};

    use super::*;
    use crate::Digests;
    use crate::Plan;
    use crate::fixture::{Fixture, content, write};

    const OWNER: OwnerId = OwnerId::FOUNDER;
    /// The cost of an empty object with a key of one letter and the media type `text/plain`.
    const EMPTY: u64 = RECORD_OVERHEAD + 11;

    fn object(key: &str, size: u64) -> Content {
        let payload = content(b"", None).payload().unwrap().clone();
        Content::Payload(Payload { size, kind: Object::new("app", key).into(), ..payload })
    }

    /// Writes a version of a key over `before`, and merges it into the stored record.
    async fn put(fixture: &Fixture, owner: OwnerId, key: &str, before: &Record, writer: u8, content: Content) -> Record {
        let (blob, written) = (BlobId::of_key(owner, "app", key), write(before, writer, 5 + u64::from(writer), content));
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
        let (fixture, none) = (Fixture::new(), Record::default());
        let has_objects = |bucket| gossip_cdn_protocol::Store::has_objects(&fixture.store, OWNER, bucket).unwrap();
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
        let (fixture, none) = (Fixture::new(), Record::default());
        put(&fixture, OWNER, "", &none, 1, object("", 0)).await;
        put(&fixture, OwnerId(7), "a", &none, 1, object("a", 1000)).await;
        assert_eq!(usage(&fixture), (0, 0), "neither the settings nor another owner's bucket count");
        let first = put(&fixture, OWNER, "a", &none, 1, object("a", 100)).await;
        let second = put(&fixture, OWNER, "a", &first, 1, object("a", 30)).await;
        assert_eq!(usage(&fixture), (1, EMPTY + 30));
        put(&fixture, OWNER, "a", &first, 2, object("a", 4)).await;
        assert_eq!(usage(&fixture), (1, 2 * EMPTY + 34), "both concurrent versions count");
        let both = put(&fixture, OWNER, "a", &second, 9, Content::Tombstone).await;
        assert_eq!(usage(&fixture), (0, EMPTY + 4), "a version that lost to a delete is still stored");
        let huge = put(&fixture, OWNER, "b", &none, 1, object("b", u64::MAX)).await;
        assert_eq!(usage(&fixture), (1, u64::MAX));
        put(&fixture, OWNER, "b", &huge, 1, Content::Tombstone).await;
        let fixture = fixture.after_a_crash();
        assert_eq!(usage(&fixture), (0, EMPTY + 4));
        put(&fixture, OWNER, "a", &both, 1, Content::Tombstone).await;
        assert_eq!(fixture.store.shared.view().unwrap().range(tables::BUCKET_USAGE, ..).unwrap().count(), 1, "only the other owner's row");
    }

    #[tokio::test]
    async fn the_counters_are_rebuilt_after_a_corrupt_record() {
        let mut fixture = Fixture::new();
        for key in ["a", "b", "c"] {
            put(&fixture, OWNER, key, &Record::default(), 1, object(key, 100)).await;
        }
        fixture.fill_tables().await;
        let transaction = fixture.store.shared.database.begin_write().unwrap();
        let key = tables::key_bytes(fixture.store.key(BlobId::of_key(OWNER, "app", "a")));
        transaction.open_table(tables::RECORDS.definition).unwrap().insert(&key, &b"corrupt"[..]).unwrap();
        transaction.commit().unwrap();
        fixture = fixture.reopened();
        assert_eq!(usage(&fixture), (2, 2 * (EMPTY + 100)));
    }

    #[tokio::test]
    async fn unfinished_uploads_count_until_they_are_removed_also_after_a_crash() {
        let fixture = Fixture::new();
        let (upload, begun) = (fixture.store.multipart(Uuid::from_u128(1)), WallTime(1));
        let object = Object::new("app", "a");
        let incarnation = Incarnation(1);
        upload
            .begin(Plan {
                object,
                media_type: "text/plain".into(),
                begun,
                is_undated: false,
                charged_to: None,
                incarnation,
                checksum: None,
            })
            .await
            .unwrap();
        for (number, size) in [(1, 100), (2, 20), (1, 3)] {
            let part = upload.write_part(number, None).await.unwrap().write(&vec![0; size]).await.unwrap();
            part.finish(begun, Digests::default()).await.unwrap();
        }
        for store in [&fixture.store, &fixture.after_a_crash().store] {
            assert_eq!(["app", "other"].map(|bucket| store.unfinished_bytes(bucket)), [EMPTY + 2 * RECORD_OVERHEAD + 23, 0]);
        }
        upload.remove().await.unwrap();
        assert_eq!(fixture.store.unfinished_bytes("app"), 0);
    }
}
