//! The bucket operations that all APIs share. Each object is stored as a blob, using [`crate::blobs`].
//!
//! A bucket's settings are stored as an ordinary object with the empty key. Creating and removing buckets needs no
//! consensus, so these operations can race:
//!
//! 1. A bucket exists while it has settings or an object. So if one node removes a bucket while another accepts an
//!    upload into it, the bucket remains, and is private.
//! 2. If two nodes create the same bucket concurrently, the result is one bucket, because both nodes write the same
//!    settings object.
//! 3. A new node may create a bucket before it learns that the bucket already exists. That does not reset the bucket's
//!    settings: among concurrent versions of the settings, a changed version takes precedence over the defaults.
//! 4. An object written through this module, as S3 uploads are, is acknowledged only when it is durable on a second
//!    node, provided that another live node can store it.

mod config;

use futures_util::future::join;
use futures_util::stream;
use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Payload, Stamp, StoreError, Version, VersionId, WallTime};
use gossip_cdn_store::{KeyPage, KeyQuery, Store};

pub use self::config::BucketConfig;
use self::config::CREATED;
use crate::auth::{Principal, Resource};
use crate::blobs::{Arrived, Blobs, Condition, Copies};
use crate::{Error, Service};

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
    /// Its settings.
    pub config: BucketConfig,
}

impl Service {
    /// Like [`Buckets::list`], but only the buckets in which the principal's key has a right.
    pub fn buckets_of(&self, principal: &Principal, prefix: &str, after: &str, limit: usize) -> Result<Vec<Bucket>, Error> {
        // No permission names the empty bucket, so this check succeeds only for a key that covers all buckets.
        let Some(key) = principal.issued_key().filter(|_| principal.check(Right::Read, Resource::PartOf("")).is_err()) else {
            principal.require_key()?;
            return Ok(self.buckets.list(prefix, after, limit)?);
        };
        let names = key.scope.buckets().into_iter().filter(|name| name.starts_with(prefix) && *name > after);
        Ok(names.filter_map(|name| self.buckets.bucket(name).transpose()).take(limit).collect::<Result<_, _>>()?)
    }
}

impl Buckets {
    /// The buckets of the node's own owner.
    pub fn new(store: Store, blobs: Blobs) -> Self {
        let owner = store.identity().node_credentials.map_or(OwnerId::FOUNDER, |node_credentials| node_credentials.admission.owner());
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
    pub fn object(&self, bucket: &str, key: &str) -> Result<Option<(Stamp, Payload)>, StoreError> {
        let record = self.store.blob(self.id(bucket, key))?.unwrap_or_default();
        Ok(record.winner().and_then(|winner| Some((winner.stamp, winner.content.payload()?.clone()))))
    }

    /// A page of a bucket's keys. It is empty if there is no such bucket.
    pub fn keys(&self, bucket: &str, query: KeyQuery<'_>) -> Result<KeyPage, StoreError> {
        self.store.objects(self.owner, bucket, query)
    }

    /// The bucket of that name.
    pub fn bucket(&self, name: &str) -> Result<Option<Bucket>, StoreError> {
        let record = self.store.blob(self.id(name, ""))?.unwrap_or_default();
        let live = record
            .versions()
            .iter()
            .map_while(|version| Some((version.stamp, &version.content.payload()?.object.as_ref()?.system_metadata)));
        let Some((stamp, system_metadata)) = live.min_by_key(|(_, system_metadata)| system_metadata.is_empty()) else {
            return Ok(self.first_stamp(name)?.map(|stamp| Bucket {
                name: name.to_owned(),
                created: stamp.wall(),
                config: BucketConfig::default(),
            }));
        };
        let created = system_metadata.get(CREATED).and_then(|millis| millis.parse().ok()).map_or(stamp.wall(), WallTime).min(stamp.wall());
        Ok(Some(Bucket { name: name.to_owned(), created, config: BucketConfig::decode(system_metadata) }))
    }

    /// At most `limit` buckets whose names begin with `prefix` and come after `after`, in order.
    pub fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Bucket>, StoreError> {
        self.store.buckets(self.owner, prefix, after, limit)?.iter().filter_map(|name| self.bucket(name).transpose()).collect()
    }

    /// Makes a private bucket, unless it is there. Returns whether it is new.
    pub async fn make(&self, name: &str) -> Result<bool, Error> {
        if self.bucket(name)?.is_some() {
            return Ok(false);
        }
        self.write_settings(Object::new(name, "")).await.map(|()| true)
    }

    /// Changes the settings of a bucket. If `change` fails, nothing is written.
    pub async fn configure(&self, name: &str, change: impl FnOnce(&mut BucketConfig) -> Result<(), Error>) -> Result<(), Error> {
        let Bucket { created, mut config, .. } = self.bucket(name)?.ok_or(Error::UnknownBucket)?;
        change(&mut config)?;
        let settings = Object { system_metadata: config.encode(created), ..Object::new(name, "") };
        settings.validate().map_err(Error::Object)?;
        self.write_settings(settings).await
    }

    /// Removes an empty bucket.
    pub async fn remove(&self, name: &str) -> Result<(), Error> {
        if self.first_stamp(name)?.is_some() {
            return Err(Error::BucketNotEmpty);
        }
        if self.delete(name, "", &Condition::default()).await? { Ok(()) } else { Err(Error::UnknownBucket) }
    }

    /// Publishes a payload under the key that it names, and waits until it is visible and has its second copy.
    pub async fn put(&self, arrived: Arrived, condition: Condition) -> Result<(), Error> {
        for written in self.publish(arrived, condition).await? {
            self.acknowledge(written.blob, written.version).await?;
        }
        Ok(())
    }

    /// Waits for the winner of a key as [`Self::put`] does, for a repeated request whose earlier attempt wrote it.
    pub async fn confirm(&self, bucket: &str, key: &str) -> Result<(), Error> {
        let blob = self.id(bucket, key);
        let winner = self.store.blob(blob)?.and_then(|record| record.winner().map(Version::id));
        self.acknowledge(blob, winner.ok_or(Error::UnknownBlob)?).await
    }

    /// Deletes a key, and waits until the live members know that. Returns whether it was there.
    pub async fn delete(&self, bucket: &str, key: &str, condition: &Condition) -> Result<bool, Error> {
        let blob = self.id(bucket, key);
        let was_there = match self.blobs.delete(blob, condition).await {
            Ok(_) => true,
            Err(Error::Deleted(_) | Error::Precondition(None)) => false,
            Err(Error::UnknownBlob) => return Ok(false),
            Err(error) => return Err(error),
        };
        self.blobs.make_visible(blob).await;
        Ok(was_there)
    }

    /// When the first object of a bucket was written; `None` if it is empty.
    fn first_stamp(&self, bucket: &str) -> Result<Option<Stamp>, StoreError> {
        Ok(self.keys(bucket, KeyQuery { limit: 1, ..KeyQuery::default() })?.objects.first().map(|object| object.stamp))
    }

    async fn publish(&self, arrived: Arrived, condition: Condition) -> Result<Vec<Written>, Error> {
        let blob = arrived.object.as_ref().map(|object| self.id(&object.bucket, &object.key));
        self.blobs.publish(blob, vec![arrived], condition, Copies::HERE).await
    }

    /// Waits until the live members serve a version, and until it has its second copy.
    async fn acknowledge(&self, blob: BlobId, version: VersionId) -> Result<(), Error> {
        join(self.blobs.make_visible(blob), self.blobs.replicate(blob, version)).await.1
    }

    /// Settings have no bytes, so every member that serves them has a full copy.
    async fn write_settings(&self, settings: Object) -> Result<(), Error> {
        let stored = self.blobs.receive::<Error>(stream::empty()).await?;
        let arrived = Arrived::of_object(stored, "application/x-directory".to_owned(), settings, Principal::Admin);
        for written in self.publish(arrived, Condition::default()).await? {
            self.blobs.make_visible(written.blob).await;
        }
        Ok(())
    }
}
