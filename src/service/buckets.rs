//! The bucket operations that all APIs share. Each object is stored as a blob, using [`crate::blobs`].
//!
//! A bucket's settings are stored as an ordinary object with the empty key. Creating and removing buckets needs no
//! consensus, so these operations can race:
//!
//! 1. A bucket exists while it has settings or an object. So if one node removes a bucket while another accepts an
//!    upload into it, the bucket remains, with the default settings.
//! 2. If two nodes create the same bucket concurrently, the result is one bucket, because both nodes write the same
//!    settings object.
//! 3. A new node may create or remove a bucket before it learns of the bucket's settings. That does not reset them:
//!    among concurrent versions, changed settings take precedence. A node also never overwrites settings that arrived
//!    after it read them; it reads them again instead.
//! 4. An object written through this module, as S3 uploads are, is acknowledged only when it is durable on a second
//!    node, provided that another live node can store it.

mod config;

use std::time::Duration;

use futures_util::future::join;
use futures_util::stream;
use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Payload, Stamp, StoreError, Version, VersionId, WallTime};
use gossip_cdn_store::{KeyPage, KeyQuery, RECORD_OVERHEAD, Store};

pub use self::config::BucketConfig;
use self::config::StoredSettings;
use crate::auth::{Denial, Principal, Resource};
use crate::blobs::{Arrived, Blobs, Condition, Copies};
use crate::{Error, Service};

/// How many times a change of the settings is tried if concurrent writes keep changing them first.
const EDIT_TRIES: usize = 500;
/// The pause between two tries. The other write needs about one fsync to become readable.
const EDIT_PAUSE: Duration = Duration::from_millis(10);

/// What to do with the record of a bucket's settings.
enum Edit {
    Keep,
    Write(Object),
    Delete,
}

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

impl Bucket {
    /// The bucket of that owner and name, if it exists.
    pub(crate) fn read(store: &Store, owner: OwnerId, name: &str) -> Result<Option<Self>, StoreError> {
        Self::with(store, owner, name, StoredSettings::read(store, owner, name)?)
    }

    fn with(store: &Store, owner: OwnerId, name: &str, stored: StoredSettings) -> Result<Option<Self>, StoreError> {
        let created = if stored.created.is_some() { stored.created } else { first_stamp(store, owner, name)?.map(|stamp| stamp.wall()) };
        Ok(created.map(|created| Self { name: name.to_owned(), created, config: stored.config }))
    }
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
        Self { owner: own_owner(&store), store, blobs }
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
        Bucket::read(&self.store, self.owner, name)
    }

    /// At most `limit` buckets whose names begin with `prefix` and come after `after`, in order.
    pub fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Bucket>, StoreError> {
        self.store.buckets(self.owner, prefix, after, limit)?.iter().filter_map(|name| self.bucket(name).transpose()).collect()
    }

    /// Creates a private bucket, unless it exists. Returns whether it is new.
    pub async fn make(&self, author: &Principal, name: &str) -> Result<bool, Error> {
        if self.bucket(name)?.is_some() {
            return Ok(false);
        }
        self.blobs.quotas.charge(author, RECORD_OVERHEAD + name.len() as u64).await?;
        let decide = |stored: StoredSettings| {
            Ok(if stored.created.is_some() {
                Edit::Keep
            } else if stored.config == BucketConfig::default() {
                Edit::Write(Object::new(name, ""))
            } else {
                // A node that did not know these settings removed the bucket. Reading takes the earlier of this
                // creation time and the time of the write.
                Edit::Write(Object { system_metadata: stored.config.encode(WallTime(u64::MAX)), ..Object::new(name, "") })
            })
        };
        self.edit(name, decide).await
    }

    /// Changes the settings of a bucket. `change` may run more than once. If it fails, nothing is written.
    pub async fn configure(&self, name: &str, change: impl Fn(&mut BucketConfig) -> Result<(), Error>) -> Result<(), Error> {
        let decide = |stored| {
            let Bucket { created, mut config, .. } = Bucket::with(&self.store, self.owner, name, stored)?.ok_or(Error::UnknownBucket)?;
            change(&mut config)?;
            let settings = Object { system_metadata: config.encode(created), ..Object::new(name, "") };
            settings.validate().map_err(Error::Object)?;
            Ok(Edit::Write(settings))
        };
        self.edit(name, decide).await.map(drop)
    }

    /// Removes an empty bucket. Its settings are removed too, so unless they are the defaults, the author needs the
    /// admin right.
    pub async fn remove(&self, author: &Principal, name: &str) -> Result<(), Error> {
        let decide = |stored: StoredSettings| {
            if first_stamp(&self.store, self.owner, name)?.is_some() {
                return Err(Error::BucketNotEmpty);
            }
            stored.created.ok_or(Error::UnknownBucket)?;
            let may = stored.config == BucketConfig::default() || author.check(Right::Admin, Resource::Bucket(name)).is_ok();
            if may { Ok(Edit::Delete) } else { Err(Denial::HasSettings.into()) }
        };
        self.edit(name, decide).await.map(drop)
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
    pub async fn delete(&self, author: &Principal, bucket: &str, key: &str, condition: &Condition) -> Result<bool, Error> {
        let blob = self.id(bucket, key);
        let was_there = match self.blobs.delete(author, blob, condition).await {
            Ok(_) => true,
            Err(Error::Deleted(_) | Error::Precondition(None)) => false,
            Err(Error::UnknownBlob) => return Ok(false),
            Err(error) => return Err(error),
        };
        self.blobs.make_visible(blob).await;
        Ok(was_there)
    }

    async fn publish(&self, arrived: Arrived, condition: Condition) -> Result<Vec<Written>, Error> {
        let blob = arrived.object.as_ref().map(|object| self.id(&object.bucket, &object.key));
        self.blobs.publish(blob, vec![arrived], condition, Copies::HERE).await
    }

    /// Waits until the live members serve a version, and until it has its second copy.
    async fn acknowledge(&self, blob: BlobId, version: VersionId) -> Result<(), Error> {
        join(self.blobs.make_visible(blob), self.blobs.replicate(blob, version)).await.1
    }

    /// Reads the settings of a bucket and applies what `decide` returns, atomically at this node. Waits until the live
    /// members know the result. Returns whether anything was written.
    async fn edit(&self, name: &str, decide: impl Fn(StoredSettings) -> Result<Edit, Error>) -> Result<bool, Error> {
        let blob = self.id(name, "");
        for _ in 0..EDIT_TRIES {
            let stored = StoredSettings::read(&self.store, self.owner, name)?;
            let unchanged = Condition::unchanged(stored.clock.clone());
            let written = match decide(stored)? {
                Edit::Keep => return Ok(false),
                Edit::Write(settings) => Box::pin(self.write_settings(settings, unchanged)).await,
                Edit::Delete => self.blobs.delete(&Principal::Admin, blob, &unchanged).await.map(drop),
            };
            if !matches!(written, Err(Error::Precondition(_) | Error::Deleted(_))) {
                written?;
                self.blobs.make_visible(blob).await;
                return Ok(true);
            }
            tokio::time::sleep(EDIT_PAUSE).await;
        }
        Err(Error::Busy(1, "Other requests are changing this bucket at the same time. Try again.".to_owned()))
    }

    /// Settings have no bytes, so every member that serves them has a full copy.
    async fn write_settings(&self, settings: Object, condition: Condition) -> Result<(), Error> {
        let stored = self.blobs.receive::<Error>(stream::empty()).await?;
        let arrived = Arrived::of_object(stored, "application/x-directory".to_owned(), settings, Principal::Admin);
        self.publish(arrived, condition).await.map(drop)
    }
}

/// When the first object of a bucket was written; `None` if it is empty.
fn first_stamp(store: &Store, owner: OwnerId, bucket: &str) -> Result<Option<Stamp>, StoreError> {
    Ok(store.objects(owner, bucket, KeyQuery { limit: 1, ..KeyQuery::default() })?.objects.first().map(|object| object.stamp))
}

/// The owner of the node that has this store.
pub(crate) fn own_owner(store: &Store) -> OwnerId {
    store.identity().node_credentials.map_or(OwnerId::FOUNDER, |node_credentials| node_credentials.admission.owner())
}
