//! The bucket operations that all APIs share. Each object is stored as a blob, using
//! [`crate::blobs`].
//!
//! A bucket's settings are the record with the GUID of its empty key.
//!
//! 1. Creating, changing and removing a bucket are ordered writes in both modes. Each reads the
//!    settings after a barrier, and writes them only if they are still the same (compare-and-swap).
//! 2. A bucket is removed, or becomes strong, only if it is empty at that point of the log.
//! 3. A bucket exists while it has settings or an object. So a late write brings a removed eventual
//!    bucket back, as a private one.
//! 4. Settings can still be concurrent, after two histories have met or among the nodes of a guest.
//!    The stricter ones then apply: see [`BucketSettings::of`].
//! 5. A bucket is not removed while it has a site. Lists leave it out if it only holds the settings
//!    of a cache.

mod config;
mod import;
mod objects;
pub mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use gossip_cdn_platform::clock;
pub use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::bucket::{BucketSettings, Incarnation, MAX_CONFIG, MAX_LIFECYCLE};
use gossip_cdn_protocol::model::condition::{Change, Condition, Precondition};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::ObjectError;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_protocol::{BlobId, Payload, Record, Stamp, Store as _, StoreError, WallTime};
use gossip_cdn_schema::buckets::BucketUsageResponse;
use gossip_cdn_store::{BucketUsage, KeyPage, KeyQuery, RECORD_OVERHEAD, Store};

pub(crate) use self::config::check_public_name;
use self::config::{check_change, initial_config};
pub use self::objects::RequiredBucket;
use crate::admin::access_logs;
use crate::auth::{Denial, Principal, Resource};
use crate::barriers::Freshness;
use crate::blobs::{Blobs, WriteOptions};
use crate::{Error, Service};

/// How many times a change of the settings is tried if concurrent writes keep changing them first.
const EDIT_TRIES: usize = 100;
/// The pause between two tries. The other write needs about one fsync to become readable.
const EDIT_PAUSE: Duration = Duration::from_millis(10);

/// What to do with the record of a bucket's settings.
enum Edit {
    Keep,
    Write(BucketSettings),
    /// Write it, if the bucket is empty.
    WriteIfEmpty(BucketSettings),
    /// Delete it, if the bucket is empty.
    Delete,
}

/// The buckets of one owner.
#[derive(Clone)]
pub struct Buckets {
    store: Store,
    /// Shared, because every upload clones this value for its task.
    blobs: Arc<Blobs>,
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
    /// Distinguishes it from earlier buckets of the same name; `None` if it has objects but no
    /// settings.
    pub(crate) incarnation: Option<Incarnation>,
}

impl Bucket {
    /// The bucket of that owner and name, if it exists.
    pub(crate) fn read(
        store: &Store,
        owner: OwnerId,
        name: &str,
    ) -> Result<Option<Self>, StoreError> {
        Self::with(store, owner, name, &settings_record(store, owner, name)?)
    }

    fn with(
        store: &Store,
        owner: OwnerId,
        name: &str,
        record: &Record,
    ) -> Result<Option<Self>, StoreError> {
        if let Some(BucketSettings {
            name,
            incarnation,
            created,
            config,
            ..
        }) = BucketSettings::of(record)
        {
            return Ok(Some(Self {
                name,
                created: created.unwrap_or_default(),
                config,
                incarnation: Some(incarnation),
            }));
        }
        let Some(first) = first_stamp(store, owner, name)? else {
            return Ok(None);
        };
        Ok(Some(Self {
            name: name.to_owned(),
            created: first.wall(),
            config: initial_config(record),
            incarnation: None,
        }))
    }
}

impl Service {
    /// Like [`Buckets::list_visible`], but as fresh as the request needs,
    /// and only the buckets in which its key has a right.
    pub async fn buckets_of(
        &self,
        principal: &Principal,
        freshness: &Freshness,
        (prefix, after, limit): (&str, &str, usize),
    ) -> Result<Vec<Bucket>, Error> {
        principal.require_key()?;
        // No permission names the empty bucket, so this check succeeds only for a key that covers
        // all buckets.
        let limited = principal
            .issued_key()
            .filter(|_| principal.check(Right::Read, Resource::PartOf("")).is_err());
        let read = || {
            let Some(key) = limited else {
                return self.buckets.list_visible(prefix, after, limit);
            };
            let mut found = BTreeMap::new();
            for name in key.scope.buckets() {
                let buckets = match name.strip_suffix('*') {
                    Some(start) if start.starts_with(prefix) || prefix.starts_with(start) => {
                        self.buckets.list_visible(start.max(prefix), after, limit)?
                    }
                    None if name.starts_with(prefix) && name > after => {
                        match self.buckets.bucket(name)? {
                            Some(bucket) if !self.buckets.is_only_cache(&bucket)? => vec![bucket],
                            Some(_) | None => continue,
                        }
                    }
                    Some(_) | None => continue,
                };
                found.extend(
                    buckets
                        .into_iter()
                        .map(|bucket| (bucket.name.clone(), bucket)),
                );
            }
            Ok(found.into_values().take(limit).collect())
        };
        self.barriers.list(freshness, None, read).await
    }
}

impl Buckets {
    /// The buckets of the node's own owner.
    pub fn new(store: Store, blobs: Blobs) -> Self {
        Self {
            owner: store.identity().owner(),
            store,
            blobs: Arc::new(blobs),
        }
    }

    /// The buckets of another owner, which this node can only read.
    pub fn of(&self, owner: OwnerId) -> Self {
        Self {
            owner,
            ..self.clone()
        }
    }

    /// See [`Service::now`].
    pub(crate) fn now(&self) -> WallTime {
        self.blobs.driver.now()
    }

    /// The GUID of a key.
    pub fn id(&self, bucket: &str, key: &str) -> BlobId {
        BlobId::of_key(self.owner, bucket, key)
    }

    /// The winner of a key, unless the key is unknown or deleted.
    pub fn object(&self, bucket: &str, key: &str) -> Result<Option<(Stamp, Payload)>, StoreError> {
        let record = self.store.blob(self.id(bucket, key))?.unwrap_or_default();
        Ok(record
            .winner()
            .and_then(|winner| Some((winner.stamp, winner.content.payload()?.clone()))))
    }

    /// A page of a bucket's keys, as fresh as the request needs. It is empty if there is no such
    /// bucket.
    pub async fn keys(
        &self,
        freshness: &Freshness,
        bucket: &str,
        query: KeyQuery<'_>,
    ) -> Result<KeyPage, Error> {
        let listing = Resource::Listing(self.owner, bucket, query.prefix);
        self.blobs
            .barriers
            .list(freshness, Some(listing), || {
                self.store.objects(self.owner, bucket, query)
            })
            .await
    }

    /// The bucket of that name. If this node does not know it, the request passes its barrier and
    /// looks again.
    pub async fn find(&self, freshness: &Freshness, name: &str) -> Result<Bucket, Error> {
        if let Some(bucket) = self.bucket(name)? {
            return Ok(bucket);
        }
        self.blobs
            .barriers
            .after_miss(freshness, Resource::Listing(self.owner, name, ""))
            .await?;
        self.bucket(name)?.ok_or(Error::UnknownBucket)
    }

    /// The bucket of that name, according to this node.
    pub fn bucket(&self, name: &str) -> Result<Option<Bucket>, StoreError> {
        Bucket::read(&self.store, self.owner, name)
    }

    /// At most `limit` buckets whose names begin with `prefix` and come after `after`, in order.
    pub fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Bucket>, StoreError> {
        self.store
            .buckets(self.owner, prefix, after, limit)?
            .iter()
            .filter_map(|name| self.bucket(name).transpose())
            .collect()
    }

    /// Like [`Self::list`], without the buckets that only hold the settings of a cache.
    pub fn list_visible(
        &self,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Bucket>, StoreError> {
        let mut visible = Vec::new();
        let mut after = after.to_owned();
        while visible.len() < limit {
            let page = self.list(prefix, &after, limit - visible.len())?;
            let Some(last) = page.last() else { break };
            after.clone_from(&last.name);
            for bucket in page {
                if !self.is_only_cache(&bucket)? {
                    visible.push(bucket);
                }
            }
        }
        Ok(visible)
    }

    /// Whether a bucket has no objects, and no settings but a site that sends all requests to
    /// origins.
    fn is_only_cache(&self, bucket: &Bucket) -> Result<bool, StoreError> {
        let Some(site) = bucket
            .config
            .site
            .as_ref()
            .filter(|site| site.has_only_origins())
        else {
            return Ok(false);
        };
        let only_site = BucketConfig {
            site: Some(site.clone()),
            ..BucketConfig::default()
        };
        Ok(bucket.config == only_site && !self.store.has_objects(self.owner, &bucket.name)?)
    }

    /// Whether any key of a bucket begins with `prefix`. The empty prefix is a folder as soon as
    /// the bucket exists.
    pub fn has_folder(&self, bucket: &str, prefix: &str) -> Result<bool, StoreError> {
        if prefix.is_empty() {
            return Ok(self.bucket(bucket)?.is_some());
        }
        let page = self.store.objects(
            self.owner,
            bucket,
            KeyQuery {
                prefix,
                limit: 1,
                ..KeyQuery::default()
            },
        )?;
        Ok(!page.objects.is_empty())
    }

    /// What a bucket of this node's owner holds, and its quotas.
    pub fn usage(
        &self,
        Bucket { name, config, .. }: &Bucket,
    ) -> Result<BucketUsageResponse, StoreError> {
        let BucketUsage { objects, bytes } = self.store.bucket_usage(self.owner, name)?;
        let unfinished_bytes = self.store.unfinished_bytes(self.owner, name)?;
        Ok(BucketUsageResponse {
            objects,
            bytes,
            unfinished_bytes,
            max_objects: config.max_objects,
            max_bytes: config.max_bytes,
        })
    }

    /// The names of the first `limit` buckets, and what each one holds.
    pub fn usages(&self, limit: usize) -> Result<Vec<(String, BucketUsage)>, StoreError> {
        let names = self.store.buckets(self.owner, "", "", limit)?;
        names
            .into_iter()
            .map(|name| {
                self.store
                    .bucket_usage(self.owner, &name)
                    .map(|usage| (name, usage))
            })
            .collect()
    }

    /// Creates a private, strong bucket if this node does not know one of that name.
    pub fn make_if_unknown<'a>(
        &'a self,
        author: &'a Principal,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if self.bucket(name)?.is_none() {
                Box::pin(self.make(author, name, |_| ())).await?;
            }
            Ok(())
        })
    }

    /// Creates a bucket, unless it exists. It is private and strong, unless `change` alters its
    /// settings. Returns whether it is new.
    pub async fn make(
        &self,
        author: &Principal,
        name: &str,
        change: impl Fn(&mut BucketConfig),
    ) -> Result<bool, Error> {
        // Some clients create their bucket before every upload. That must not stop an eventual
        // bucket in a minority.
        if self.blobs.barriers.is_strong(Resource::Bucket(name))? {
            self.blobs.barriers.pass().await?;
        }
        if self.bucket(name)?.is_some() {
            return Ok(false);
        }
        if author
            .issued_key()
            .is_some_and(|key| !key.scope.allows_making(name))
        {
            return Err(Denial::Lacks(Right::Create).into());
        }
        if is_host_name(name) && author.check(Right::Create, Resource::Node).is_err() {
            author
                .check(Right::Admin, Resource::Bucket(name))
                .map_err(|_| Denial::HostNameBucket)?;
        }
        self.blobs
            .quotas
            .charge(author, RECORD_OVERHEAD + name.len() as u64)
            .await?;
        self.write_first_settings(name, change).await
    }

    /// The incarnation of a bucket. One that has no settings gets them first.
    pub(crate) async fn incarnation(&self, bucket: &Bucket) -> Result<Incarnation, Error> {
        if let Some(incarnation) = bucket.incarnation {
            return Ok(incarnation);
        }
        Box::pin(self.restore_settings(&bucket.name, &RequiredBucket::Existing)).await?;
        self.bucket(&bucket.name)?
            .and_then(|bucket| bucket.incarnation)
            .ok_or(Error::UnknownBucket)
    }

    /// Writes the settings of a bucket, unless it has live ones. Returns whether it wrote them.
    async fn write_first_settings(
        &self,
        name: &str,
        change: impl Fn(&mut BucketConfig),
    ) -> Result<bool, Error> {
        let decide = |record: &Record| {
            if record.is_live() {
                return Ok(Edit::Keep);
            }
            let mut config = initial_config(record);
            change(&mut config);
            check_change(
                name,
                &BucketConfig::default(),
                &config,
                self.blobs.barriers.orders_buckets(),
            )?;
            let is_provisional = record.winner().is_none() && config == BucketConfig::default();
            Ok(Edit::Write(BucketSettings {
                is_provisional,
                ..BucketSettings::new(name, new_incarnation()?, config)
            }))
        };
        self.edit(name, decide).await
    }

    /// Changes the settings of a bucket. `change` may run more than once. If it fails, nothing is
    /// written.
    pub async fn configure(
        &self,
        name: &str,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.blobs.barriers.pass().await?;
        self.edit(name, |record| self.changed(name, record, &change))
            .await
            .map(drop)
            .map_err(of_mode_change)
    }

    /// Fails if [`Self::configure`] would refuse the change now because of the settings. Writes
    /// nothing.
    pub async fn check_configure(
        &self,
        name: &str,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.blobs.barriers.pass().await?;
        self.changed(
            name,
            &settings_record(&self.store, self.owner, name)?,
            &change,
        )
        .map(drop)
    }

    /// The same, for a bucket that is created first if it is missing.
    pub async fn check_configure_even_if_new(
        &self,
        name: &str,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.blobs.barriers.pass().await?;
        let new = || Bucket {
            name: name.to_owned(),
            created: self.now(),
            config: BucketConfig::default(),
            incarnation: None,
        };
        match self.edit_of(&self.bucket(name)?.unwrap_or_else(new), change)? {
            Edit::WriteIfEmpty(_) => self.check_empty(name).map_err(of_mode_change),
            Edit::Keep | Edit::Write(_) | Edit::Delete => Ok(()),
        }
    }

    /// The write that applies `change` to the stored settings.
    fn changed(
        &self,
        name: &str,
        record: &Record,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> Result<Edit, Error> {
        self.edit_of(
            &Bucket::with(&self.store, self.owner, name, record)?.ok_or(Error::UnknownBucket)?,
            change,
        )
    }

    fn edit_of(
        &self,
        bucket: &Bucket,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> Result<Edit, Error> {
        let name = &bucket.name;
        let mut config = bucket.config.clone();
        change(&mut config)?;
        check_change(
            name,
            &bucket.config,
            &config,
            self.blobs.barriers.orders_buckets(),
        )?;
        access_logs::check_settings(&self.owner_settings()?, name, &config)?;
        let becomes_strong = bucket.config.is_eventual && !config.is_eventual;
        let incarnation = bucket.incarnation.map_or_else(new_incarnation, Ok)?;
        let settings = BucketSettings {
            created: Some(bucket.created),
            ..BucketSettings::new(name, incarnation, config)
        };
        settings.validate().map_err(|error| {
            let why = if error == ObjectError::SettingsTooLarge {
                format!(
                    "The settings of a bucket, with its policy and its site, must fit into \
                     {MAX_CONFIG} bytes, and its lifecycle rules into {MAX_LIFECYCLE}."
                )
            } else {
                "A public prefix must not contain a control character.".to_owned()
            };
            Error::Invalid("bad-settings", why)
        })?;
        Ok(if becomes_strong {
            Edit::WriteIfEmpty(settings)
        } else {
            Edit::Write(settings)
        })
    }

    /// Removes an empty bucket that no site and no access log needs. Its settings are removed too,
    /// so unless they are the defaults, the author needs the admin right.
    pub async fn remove(&self, author: &Principal, name: &str) -> Result<(), Error> {
        let decide = |record: &Record| {
            let bucket =
                Bucket::with(&self.store, self.owner, name, record)?.ok_or(Error::UnknownBucket)?;
            // The error for a bucket with objects advises deleting them, which would destroy a
            // site.
            check_no_site(&bucket)?;
            self.check_empty(name)?;
            self.check_loss_of_settings(author, &bucket)?;
            Ok(Edit::Delete)
        };
        self.blobs.barriers.pass().await?;
        self.edit(name, decide).await.map(drop)
    }

    /// Fails if [`Self::remove`] would refuse the bucket even after its objects were deleted.
    /// Writes nothing.
    pub async fn check_remove(&self, author: &Principal, name: &str) -> Result<(), Error> {
        self.blobs.barriers.pass().await?;
        let bucket = self.bucket(name)?.ok_or(Error::UnknownBucket)?;
        check_no_site(&bucket)?;
        self.check_loss_of_settings(author, &bucket)
    }

    fn check_loss_of_settings(&self, author: &Principal, bucket: &Bucket) -> Result<(), Error> {
        if bucket.config != BucketConfig::default()
            && author
                .check(Right::Admin, Resource::Bucket(&bucket.name))
                .is_err()
        {
            return Err(Denial::HasSettings.into());
        }
        access_logs::check_settings(
            &self.owner_settings()?,
            &bucket.name,
            &BucketConfig::default(),
        )
    }

    pub(crate) fn owner_settings(&self) -> Result<OwnerSettings, Error> {
        Ok(OwnerSettings::of(
            &self
                .store
                .blob(OwnerSettings::blob(self.owner))?
                .unwrap_or_default(),
        ))
    }

    fn check_empty(&self, name: &str) -> Result<(), Error> {
        if self.store.has_objects(self.owner, name)? {
            Err(Error::BucketNotEmpty)
        } else {
            Ok(())
        }
    }

    /// Reads the settings of a bucket and applies what `decide` returns, atomically. The caller has
    /// passed a barrier. Waits until the live members know the result. Returns whether anything was
    /// written.
    async fn edit(
        &self,
        name: &str,
        decide: impl Fn(&Record) -> Result<Edit, Error>,
    ) -> Result<bool, Error> {
        let blob = self.id(name, "");
        for tries_left in (0..EDIT_TRIES).rev() {
            let record = settings_record(&self.store, self.owner, name)?;
            let unchanged = Condition(vec![Precondition::Clock(record.join())]);
            let empty = unchanged
                .clone()
                .and(Precondition::BucketIsEmpty(name.to_owned()));
            let (change, condition) = match decide(&record)? {
                Edit::Keep => return Ok(false),
                Edit::Write(settings) => (Change::Configure(settings.into()), unchanged),
                // The leader may not have heard yet of this node's objects in an eventual
                // bucket.
                Edit::WriteIfEmpty(settings) => self
                    .check_empty(name)
                    .map(|()| (Change::Configure(settings.into()), empty))?,
                Edit::Delete => (Change::Delete, empty),
            };
            let write = WriteOptions {
                condition,
                ..WriteOptions::default()
            }
            .write(Some(blob), change);
            match self.blobs.write(&Principal::Admin, write, None).await {
                Ok(_) => {
                    self.blobs.make_visible(blob).await;
                    return Ok(true);
                }
                Err(Error::Precondition(_) | Error::Deleted(_)) => {}
                // It may not have heard of this node's deletes either.
                Err(Error::BucketNotEmpty) if tries_left > 0 => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(EDIT_PAUSE).await;
        }
        Err(Error::Busy(
            1,
            "Other requests are changing this bucket at the same time. Try again.".to_owned(),
        ))
    }
}

/// This node's record of a bucket's settings. It is empty if there is none.
fn settings_record(store: &Store, owner: OwnerId, bucket: &str) -> Result<Record, StoreError> {
    Ok(store
        .blob(BlobId::of_key(owner, bucket, ""))?
        .unwrap_or_default())
}

fn check_no_site(Bucket { name, config, .. }: &Bucket) -> Result<(), Error> {
    if config.site.is_none() {
        return Ok(());
    }
    Err(Error::BucketState(format!(
        "Removing this bucket would end the site {name}, with its host names and rules. If you \
         want that, run `gossip-cdn site rm {name}` first."
    )))
}

/// Explains why a change of the settings needs an empty bucket.
fn of_mode_change(error: Error) -> Error {
    let why = "Only an empty bucket can become strong. Create a new bucket, and copy the objects \
               into it.";
    if matches!(error, Error::BucketNotEmpty) {
        Error::Conflict("bucket-not-empty", why.to_owned())
    } else {
        error
    }
}

fn new_incarnation() -> Result<Incarnation, Error> {
    Ok(Incarnation(u64::from_be_bytes(
        clock::random_bytes().map_err(Error::internal)?,
    )))
}

/// Whether a name in a permission may stand for the host of an origin, whose cache the key is meant
/// to purge. Such a permission does not allow creating a bucket. Only the name counts, because
/// other nodes may have other origins.
pub fn is_host_name(name: &str) -> bool {
    name.contains('.')
}

/// When the first object of a bucket was written; `None` if it is empty.
fn first_stamp(store: &Store, owner: OwnerId, bucket: &str) -> Result<Option<Stamp>, StoreError> {
    Ok(store
        .objects(
            owner,
            bucket,
            KeyQuery {
                limit: 1,
                ..KeyQuery::default()
            },
        )?
        .objects
        .first()
        .map(|object| object.stamp))
}
