//! The bucket operations that every API shares. An object is a blob, so its bytes go through [`crate::blobs`].
//!
//! 1. A bucket is there while it has settings or an object. So if one node removes a bucket while another takes an
//!    upload into it, the bucket stays, and is private.
//! 2. A bucket that two nodes make at once is one bucket, because its settings have the same GUID at both.
//! 3. A new node may make a bucket before it has heard of it. That does not undo what an operator has set.
//! 4. The write of an object succeeds only when it is durable on a second node, if a live node would keep it.

use futures_util::future::join;
use futures_util::stream;
use gossip_cdn_protocol::io::{WriteFault, Written};
use gossip_cdn_protocol::object::Object;
use gossip_cdn_protocol::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Payload, Stamp, StoreFault, Version, VersionId, WallTime};
use gossip_cdn_store::{KeyPage, KeyQuery, Store};

use crate::blobs::{Arrived, BlobFault, Blobs, Condition, Copies};

/// In the settings of a bucket: everybody may read it.
const PUBLIC: &str = "public";
/// In settings that were changed: when the bucket was made, in milliseconds since 1970.
const CREATED: &str = "created";

/// The buckets of one owner.
#[derive(Clone)]
pub struct Buckets {
    store: Store,
    blobs: Blobs,
    /// Their owner.
    pub owner: OwnerId,
}

/// A bucket and its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    /// Its name.
    pub name: String,
    /// When it was made.
    pub created: WallTime,
    /// Whether clients without a token may read and list it.
    pub is_public: bool,
}

/// Why a bucket is not changed.
#[derive(Debug)]
pub enum BucketFault {
    /// There is no bucket of that name.
    Unknown,
    /// It has objects.
    NotEmpty,
    /// Its settings were not written.
    Blob(BlobFault),
}

impl<F: Into<BlobFault>> From<F> for BucketFault {
    fn from(fault: F) -> Self {
        Self::Blob(fault.into())
    }
}

impl Buckets {
    /// The buckets of the node's own owner.
    pub fn new(store: Store, blobs: Blobs) -> Self {
        let owner = store.identity().papers.map_or(OwnerId::FOUNDER, |papers| papers.admission.owner());
        Self { store, blobs, owner }
    }

    /// The buckets of another owner, which this node can only read.
    pub fn of(&self, owner: OwnerId) -> Self {
        Self { owner, ..self.clone() }
    }

    /// The GUID of a key.
    pub fn id(&self, bucket: &str, key: &str) -> BlobId {
        BlobId::of_key(self.owner, bucket, key)
    }

    /// The winner of a key, unless the key is unknown or deleted.
    pub fn object(&self, bucket: &str, key: &str) -> Result<Option<(Stamp, Payload)>, StoreFault> {
        let record = self.store.blob(self.id(bucket, key))?.unwrap_or_default();
        Ok(record.winner().and_then(|winner| Some((winner.stamp, winner.content.payload()?.clone()))))
    }

    /// A page of a bucket's keys. It is empty if there is no such bucket.
    pub fn keys(&self, bucket: &str, query: KeyQuery<'_>) -> Result<KeyPage, StoreFault> {
        self.store.objects(self.owner, bucket, query)
    }

    /// The bucket of that name.
    pub fn bucket(&self, name: &str) -> Result<Option<Bucket>, StoreFault> {
        let record = self.store.blob(self.id(name, ""))?.unwrap_or_default();
        let live = record.versions().iter().map_while(|version| Some((version.stamp, &version.content.payload()?.object.as_ref()?.facts)));
        let Some((stamp, facts)) = live.min_by_key(|(_, facts)| facts.is_empty()) else {
            return Ok(self.first_stamp(name)?.map(|stamp| Bucket { name: name.to_owned(), created: stamp.wall(), is_public: false }));
        };
        let created = facts.get(CREATED).and_then(|millis| millis.parse().ok()).map_or(stamp.wall(), WallTime).min(stamp.wall());
        Ok(Some(Bucket { name: name.to_owned(), created, is_public: facts.contains_key(PUBLIC) }))
    }

    /// At most `limit` buckets whose names begin with `prefix` and come after `after`, in order.
    pub fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Bucket>, StoreFault> {
        self.store.buckets(self.owner, prefix, after, limit)?.iter().filter_map(|name| self.bucket(name).transpose()).collect()
    }

    /// Makes a private bucket, unless it is there. Returns whether it is new.
    pub async fn make(&self, name: &str) -> Result<bool, BlobFault> {
        if self.bucket(name)?.is_some() {
            return Ok(false);
        }
        self.write_settings(Object::new(name, "")).await.map(|()| true)
    }

    /// Opens a bucket to clients without a token, or closes it.
    pub async fn set_public(&self, name: &str, is_public: bool) -> Result<(), BucketFault> {
        let created = self.bucket(name)?.ok_or(BucketFault::Unknown)?.created;
        let mut settings = Object::new(name, "");
        settings.facts.insert(CREATED.to_owned(), created.0.to_string());
        settings.facts.extend(is_public.then(|| (PUBLIC.to_owned(), String::new())));
        Ok(self.write_settings(settings).await?)
    }

    /// Removes an empty bucket.
    pub async fn remove(&self, name: &str) -> Result<(), BucketFault> {
        if self.first_stamp(name)?.is_some() {
            return Err(BucketFault::NotEmpty);
        }
        if self.delete(name, "", &Condition::default()).await? { Ok(()) } else { Err(BucketFault::Unknown) }
    }

    /// Publishes a payload under the key that it names, and waits until it is visible and has its second copy.
    pub async fn put(&self, arrived: Arrived, condition: Condition) -> Result<(), BlobFault> {
        for written in self.publish(arrived, condition).await? {
            self.acknowledge(written.blob, written.version).await?;
        }
        Ok(())
    }

    /// Waits for the winner of a key as [`Self::put`] does, for a repeated request whose earlier attempt wrote it.
    pub async fn confirm(&self, bucket: &str, key: &str) -> Result<(), BlobFault> {
        let blob = self.id(bucket, key);
        let winner = self.store.blob(blob)?.and_then(|record| record.winner().map(Version::id));
        self.acknowledge(blob, winner.ok_or(WriteFault::Unknown)?).await
    }

    /// Deletes a key, and waits until the live members know that. Returns whether it was there.
    pub async fn delete(&self, bucket: &str, key: &str, condition: &Condition) -> Result<bool, BlobFault> {
        let blob = self.id(bucket, key);
        let was_there = match self.blobs.delete(blob, condition).await {
            Ok(_) => true,
            Err(BlobFault::Write(WriteFault::Deleted(_) | WriteFault::Unexpected(None))) => false,
            Err(BlobFault::Write(WriteFault::Unknown)) => return Ok(false),
            Err(fault) => return Err(fault),
        };
        self.blobs.make_visible(blob).await;
        Ok(was_there)
    }

    /// When the first object of a bucket was written; `None` if it is empty.
    fn first_stamp(&self, bucket: &str) -> Result<Option<Stamp>, StoreFault> {
        Ok(self.keys(bucket, KeyQuery { limit: 1, ..KeyQuery::default() })?.objects.first().map(|object| object.stamp))
    }

    async fn publish(&self, arrived: Arrived, condition: Condition) -> Result<Vec<Written>, BlobFault> {
        let blob = arrived.object.as_ref().map(|object| self.id(&object.bucket, &object.key));
        self.blobs.publish(blob, vec![arrived], condition, Copies::HERE).await
    }

    /// Waits until the live members serve a version, and until it has its second copy.
    async fn acknowledge(&self, blob: BlobId, version: VersionId) -> Result<(), BlobFault> {
        join(self.blobs.make_visible(blob), self.blobs.replicate(blob, version)).await.1
    }

    /// Settings have no bytes, so every member that serves them has a full copy.
    async fn write_settings(&self, settings: Object) -> Result<(), BlobFault> {
        let stored = self.blobs.receive::<BlobFault>(stream::empty()).await?;
        let arrived = Arrived::of_object(stored, "application/x-directory".to_owned(), settings);
        for written in self.publish(arrived, Condition::default()).await? {
            self.blobs.make_visible(written.blob).await;
        }
        Ok(())
    }
}
