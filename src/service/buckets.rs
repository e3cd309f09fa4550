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
//! 5. A bucket is not removed while it has a site. Lists leave out a bucket that only holds the
//!    settings of a cache.

mod config;
mod import;
mod incarnations;
pub mod metadata;
mod objects;
mod scan;
pub mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use gossip_cdn_platform::clock;
pub use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::bucket::{BucketSettings, Incarnation, MAX_CONFIG, MAX_LIFECYCLE};
use gossip_cdn_protocol::model::condition::{Change, Condition, Precondition};
use gossip_cdn_protocol::model::encryption::Encrypted;
use gossip_cdn_protocol::model::grant::author::Authors;
use gossip_cdn_protocol::model::grant::policy::{Action, Policy};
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
use crate::admin::consequences::{Consent, Consequence, changes_of_bucket};
use crate::auth::{Authorizer, Denial, Principal, Resource};
use crate::barriers::Freshness;
use crate::blobs::{Blobs, WriteOptions};
use crate::webhooks::check_may_use_webhooks;
use crate::{Error, Service};

/// How many times a change of the settings is tried if concurrent writes keep changing them first.
const EDIT_TRIES: usize = 100;
/// The pause between two tries. The other write needs about one fsync to become readable.
const EDIT_PAUSE: Duration = Duration::from_millis(10);

/// What to do with the record of a bucket's settings.
enum SettingsEdit {
    /// Leave the record unchanged.
    Keep,
    /// Write these settings.
    Write(BucketSettings),
    /// Write these settings, if the bucket is empty.
    WriteIfEmpty(BucketSettings),
    /// Delete the record, if the bucket is empty.
    Delete,
}

/// The buckets of one owner.
#[derive(Clone)]
pub struct Buckets {
    store: Store,
    /// Shared, because every upload clones this value for its task.
    pub(crate) blobs: Arc<Blobs>,
    /// The owner of these buckets.
    pub owner: OwnerId,
    /// Whether the buckets that this node creates ignore ACLs.
    ignore_acls: bool,
}

/// A bucket and its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    /// Its name.
    pub name: String,
    /// When it was created.
    pub created: WallTime,
    /// Its settings.
    pub config: BucketConfig,
    /// Distinguishes it from earlier buckets of the same name; `None` if it has objects but no
    /// settings.
    pub(crate) incarnation: Option<Incarnation>,
    /// Who has made the grants in its settings.
    pub(crate) authors: Option<Encrypted<Authors>>,
}

impl Bucket {
    /// Reads a bucket from the local store; `None` if it does not exist.
    pub(crate) fn read(
        store: &Store,
        owner: OwnerId,
        name: &str,
    ) -> Result<Option<Self>, StoreError> {
        let record = settings_record(store, owner, name)?;
        Self::from_record(store, owner, name, &record)
    }

    /// Builds a bucket from the record of its settings. Without live settings, a bucket still
    /// exists while it has an object. Returns `None` if it has neither.
    fn from_record(
        store: &Store,
        owner: OwnerId,
        name: &str,
        record: &Record,
    ) -> Result<Option<Self>, StoreError> {
        if let Some(settings) = BucketSettings::of(record) {
            return Ok(Some(Self {
                name: settings.name,
                created: settings.created.unwrap_or_default(),
                config: settings.config,
                incarnation: Some(settings.incarnation),
                authors: settings.authors,
            }));
        }

        let Some(stamp) = stamp_of_first_object(store, owner, name)? else {
            return Ok(None);
        };
        Ok(Some(Self {
            name: name.to_owned(),
            created: stamp.wall(),
            config: initial_config(record),
            incarnation: None,
            authors: None,
        }))
    }
}

impl Service {
    /// Removes an empty bucket, which ends its links and its access log. A dry run writes nothing,
    /// and makes all checks except that the bucket is empty.
    pub async fn remove_bucket(
        &self,
        consent: &Consent,
        name: &str,
        is_dry_run: bool,
    ) -> Result<(), Error> {
        self.barriers.pass().await?;
        let bucket = self.buckets.bucket(name)?.ok_or(Error::UnknownBucket)?;
        let must_be_empty = !is_dry_run;
        self.buckets
            .check_remove(&consent.author, &bucket, must_be_empty)?;
        self.accept(consent, self.consequences_of_removing(name).await?)?;
        if is_dry_run {
            return Ok(());
        }
        self.buckets.remove(&consent.author, name).await
    }

    /// Lists the buckets in which the principal's key has a right, as fresh as the request needs.
    /// See [`Buckets::list_visible`] for the other parameters.
    pub async fn buckets_of(
        &self,
        principal: &Principal,
        freshness: &Freshness,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Bucket>, Error> {
        principal.require_key()?;
        // The empty name stands for all buckets: `arn:aws:s3:::*` matches it, and no bucket has it.
        self.authorize_unless_denied(principal, Action::ListAllMyBuckets, Resource::Bucket(""))?;
        let patterns = self.bucket_patterns(principal)?;
        let may_see = |bucket: &Bucket| {
            let part = Resource::PartOf(&bucket.name);
            self.authorize_private(principal, Action::HeadBucket, part)
                .is_ok()
        };
        let read = || {
            // A bucket may match several patterns. The map removes duplicates, and sorts.
            let mut by_name = BTreeMap::new();
            for pattern in &patterns {
                let matching = self
                    .buckets
                    .list_matching(pattern, prefix, after, limit, &may_see)?;
                for bucket in matching {
                    by_name.insert(bucket.name.clone(), bucket);
                }
            }
            Ok(by_name.into_values().take(limit).collect())
        };
        // `None` means a list of buckets, and not of the keys in one.
        self.barriers.list(freshness, None, read).await
    }
}

impl Buckets {
    /// Creates the bucket operations for this node's own owner.
    pub fn new(store: Store, blobs: Blobs, ignore_acls: bool) -> Self {
        Self {
            owner: store.identity().owner(),
            store,
            blobs: Arc::new(blobs),
            ignore_acls,
        }
    }

    /// Returns the settings of a bucket that a client creates at this node without choosing any.
    pub fn default_config(&self) -> BucketConfig {
        BucketConfig {
            ignores_acls: self.ignore_acls,
            ..BucketConfig::default()
        }
    }

    /// Returns the buckets of another owner, which this node can only read.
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

    /// Returns the GUID of a key.
    pub fn id(&self, bucket: &str, key: &str) -> BlobId {
        BlobId::of_key(self.owner, bucket, key)
    }

    /// Returns the stamp and the payload of a key's current version; `None` if the key is unknown
    /// or deleted.
    pub fn object(&self, bucket: &str, key: &str) -> Result<Option<(Stamp, Payload)>, StoreError> {
        let record = self.store.blob(self.id(bucket, key))?.unwrap_or_default();
        let Some(winner) = record.winner() else {
            return Ok(None);
        };
        Ok(winner
            .content
            .payload()
            .map(|payload| (winner.stamp, payload.clone())))
    }

    /// Lists a page of a bucket's keys, as fresh as the request needs. The page is empty if there
    /// is no such bucket.
    pub async fn keys(
        &self,
        freshness: &Freshness,
        bucket: &str,
        query: KeyQuery<'_>,
    ) -> Result<KeyPage, Error> {
        let listing = Resource::Listing(self.owner, bucket, query.prefix);
        let read = || self.store.objects(self.owner, bucket, query);
        let barriers = &self.blobs.barriers;
        let mut page = barriers.list(freshness, Some(listing), read).await?;
        self.blobs
            .encryption
            .decrypt_listed(|key| self.id(bucket, key), page.objects.iter_mut())?;
        Ok(page)
    }

    /// Returns the bucket of that name. If this node does not know it, passes the barrier of the
    /// request and looks again.
    pub async fn find(&self, freshness: &Freshness, name: &str) -> Result<Bucket, Error> {
        if let Some(bucket) = self.bucket(name)? {
            return Ok(bucket);
        }
        let listing = Resource::Listing(self.owner, name, "");
        self.blobs.barriers.after_miss(freshness, listing).await?;
        self.bucket(name)?.ok_or(Error::UnknownBucket)
    }

    /// Reads the bucket of that name from the local store, without a barrier.
    pub fn bucket(&self, name: &str) -> Result<Option<Bucket>, StoreError> {
        Bucket::read(&self.store, self.owner, name)
    }

    /// Lists at most `limit` buckets whose names begin with `prefix` and come after `after`, sorted
    /// by name.
    pub fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Bucket>, StoreError> {
        let mut buckets = Vec::new();
        for name in self.store.buckets(self.owner, prefix, after, limit)? {
            if let Some(bucket) = self.bucket(&name)? {
                buckets.push(bucket);
            }
        }
        Ok(buckets)
    }

    /// Lists buckets like [`Self::list`], but leaves out those that only hold the settings of a
    /// cache. Reads further pages until it has `limit` buckets, or there are no more.
    pub fn list_visible(
        &self,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Bucket>, StoreError> {
        self.list_where(prefix, after, limit, &|_| true)
    }

    /// Lists those buckets of [`Self::list_visible`] that `keep` accepts.
    fn list_where(
        &self,
        prefix: &str,
        after: &str,
        limit: usize,
        keep: &dyn Fn(&Bucket) -> bool,
    ) -> Result<Vec<Bucket>, StoreError> {
        let mut visible = Vec::new();
        let mut after = after.to_owned();
        while visible.len() < limit {
            let page = self.list(prefix, &after, limit - visible.len())?;
            let Some(last) = page.last() else { break };
            after.clone_from(&last.name);
            for bucket in page {
                if keep(&bucket) && !self.is_only_cache(&bucket)? {
                    visible.push(bucket);
                }
            }
        }
        Ok(visible)
    }

    /// Lists those buckets of [`Self::list_where`] that match `pattern`, which is the name of a
    /// bucket, or the beginning of a name followed by `*`.
    fn list_matching(
        &self,
        pattern: &str,
        prefix: &str,
        after: &str,
        limit: usize,
        keep: &dyn Fn(&Bucket) -> bool,
    ) -> Result<Vec<Bucket>, StoreError> {
        if let Some(pattern_prefix) = pattern.strip_suffix('*') {
            // A name must begin with both prefixes, so the longer one decides.
            return if pattern_prefix.starts_with(prefix) {
                self.list_where(pattern_prefix, after, limit, keep)
            } else if prefix.starts_with(pattern_prefix) {
                self.list_where(prefix, after, limit, keep)
            } else {
                Ok(Vec::new())
            };
        }

        let is_in_range = pattern.starts_with(prefix) && pattern > after;
        if is_in_range
            && let Some(bucket) = self.bucket(pattern)?
            && keep(&bucket)
            && !self.is_only_cache(&bucket)?
        {
            return Ok(vec![bucket]);
        }
        Ok(Vec::new())
    }

    /// Returns whether a bucket only holds the settings of a cache: it has no objects, and no
    /// settings but a site that sends all requests to origins.
    fn is_only_cache(&self, bucket: &Bucket) -> Result<bool, StoreError> {
        let Some(site) = &bucket.config.site else {
            return Ok(false);
        };
        if !site.has_only_origins {
            return Ok(false);
        }
        let only_site = BucketConfig {
            site: Some(site.clone()),
            // This may be the default of the node that has created the bucket.
            ignores_acls: bucket.config.ignores_acls,
            ..BucketConfig::default()
        };
        Ok(bucket.config == only_site && !self.store.has_objects(self.owner, &bucket.name)?)
    }

    /// Returns whether any key of a bucket begins with `prefix`. The empty prefix is a folder as
    /// soon as the bucket exists.
    pub fn has_folder(&self, bucket: &str, prefix: &str) -> Result<bool, StoreError> {
        if prefix.is_empty() {
            return Ok(self.bucket(bucket)?.is_some());
        }
        let query = KeyQuery {
            prefix,
            limit: 1,
            ..KeyQuery::default()
        };
        let page = self.store.objects(self.owner, bucket, query)?;
        Ok(!page.objects.is_empty())
    }

    /// Returns how many objects and bytes a bucket holds, and its quotas.
    pub fn usage(&self, bucket: &Bucket) -> Result<BucketUsageResponse, StoreError> {
        let Bucket { name, config, .. } = bucket;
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

    /// Returns the names of the first `limit` buckets, and what each one holds.
    pub fn usages(&self, limit: usize) -> Result<Vec<(String, BucketUsage)>, StoreError> {
        let mut usages = Vec::new();
        for name in self.store.buckets(self.owner, "", "", limit)? {
            let usage = self.store.bucket_usage(self.owner, &name)?;
            usages.push((name, usage));
        }
        Ok(usages)
    }

    /// Creates a private, strong bucket if this node does not know one of that name.
    pub fn make_if_unknown<'a>(
        &'a self,
        author: &'a Principal,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if self.bucket(name)?.is_none() {
                Box::pin(self.make(&Consent::accepting_all(author), name, |_| ())).await?;
            }
            Ok(())
        })
    }

    /// Creates a bucket, unless it exists. It is private and strong, unless `change` alters its
    /// settings. Returns whether it is new.
    pub async fn make(
        &self,
        consent: &Consent,
        name: &str,
        change: impl Fn(&mut BucketConfig),
    ) -> Result<bool, Error> {
        let author = &consent.author;
        // Some clients create their bucket before every upload. An eventual bucket must accept
        // uploads in a minority, so it skips the barrier.
        if self.blobs.barriers.is_strong(Resource::Bucket(name))? {
            self.blobs.barriers.pass().await?;
        }
        if self.bucket(name)?.is_some() {
            return Ok(false);
        }

        check_may_create(&self.blobs.authorizer, author, name)?;
        let cost = RECORD_OVERHEAD + name.len() as u64;
        self.blobs.quotas.charge(author, cost).await?;
        self.write_first_settings(consent, name, change).await
    }

    /// Returns the incarnation of a bucket. If the bucket has objects but no settings, and thus no
    /// incarnation, first writes its default settings.
    pub(crate) async fn incarnation(&self, bucket: &Bucket) -> Result<Incarnation, Error> {
        if let Some(incarnation) = bucket.incarnation {
            return Ok(incarnation);
        }
        Box::pin(self.restore_settings(&bucket.name, &RequiredBucket::Existing)).await?;
        self.bucket(&bucket.name)?
            .and_then(|bucket| bucket.incarnation)
            .ok_or(Error::UnknownBucket)
    }

    /// Writes the initial settings of a bucket, as modified by `change`, unless it already has live
    /// settings. Returns whether it wrote them.
    async fn write_first_settings(
        &self,
        consent: &Consent,
        name: &str,
        change: impl Fn(&mut BucketConfig),
    ) -> Result<bool, Error> {
        let decide = |record: &Record| {
            if record.is_live() {
                return Ok(SettingsEdit::Keep);
            }

            let defaults = self.default_config();
            let mut config = initial_config(record);
            config.ignores_acls = defaults.ignores_acls;
            change(&mut config);
            let may_be_strong = self.blobs.barriers.orders_buckets();
            check_change(name, &defaults, &config, may_be_strong)?;

            // Default settings that nobody has chosen are provisional: they give way to any that
            // another node has written concurrently.
            let is_first_of_its_name = record.winner().is_none();
            let is_provisional = is_first_of_its_name && config == defaults;
            Ok(SettingsEdit::Write(BucketSettings {
                is_provisional,
                authors: self.accept_change(consent, name, &defaults, &config, None)?,
                ..BucketSettings::new(name, new_incarnation()?, config)
            }))
        };
        self.edit_settings(name, decide).await
    }

    /// Changes the settings of a bucket. `change` may run more than once. If it fails, nothing is
    /// written.
    pub async fn configure(
        &self,
        consent: &Consent,
        name: &str,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.blobs.barriers.pass().await?;
        let decide = |record: &Record| {
            let bucket = Bucket::from_record(&self.store, self.owner, name, record)?
                .ok_or(Error::UnknownBucket)?;
            self.plan_change(consent, &bucket, &change)
        };
        self.edit_settings(name, decide)
            .await
            .map_err(explain_mode_change)?;
        Ok(())
    }

    /// Fails if [`Self::configure`] would refuse the change now because of the settings. Writes
    /// nothing.
    pub async fn check_configure(
        &self,
        consent: &Consent,
        name: &str,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.blobs.barriers.pass().await?;
        let bucket = self.bucket(name)?.ok_or(Error::UnknownBucket)?;
        self.plan_change(consent, &bucket, change)?;
        Ok(())
    }

    /// Returns the consequences of a change, and writes nothing. Fails if [`Self::configure`] would
    /// refuse it now, also because the bucket is not empty. A missing bucket is treated as a new
    /// one with the default settings.
    pub async fn preview(
        &self,
        name: &str,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> Result<Vec<Consequence>, Error> {
        self.blobs.barriers.pass().await?;
        let consent = Consent::by_node();
        // The node's own consent accepts every consequence, and collects them.
        self.check_settings_change(&consent, &self.bucket_or_new(name)?, change)?;
        Ok(consent.accepted())
    }

    /// Fails if [`Self::configure`] would refuse to apply `change` to `bucket`, which need not be
    /// stored yet. Writes nothing.
    pub fn check_settings_change(
        &self,
        consent: &Consent,
        bucket: &Bucket,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match self.plan_change(consent, bucket, change)? {
            SettingsEdit::WriteIfEmpty(_) => {
                self.check_empty(&bucket.name).map_err(explain_mode_change)
            }
            SettingsEdit::Keep | SettingsEdit::Write(_) | SettingsEdit::Delete => Ok(()),
        }
    }

    /// Returns the bucket of that name in the local store, or else what a new one would be.
    pub fn bucket_or_new(&self, name: &str) -> Result<Bucket, Error> {
        Ok(self.bucket(name)?.unwrap_or_else(|| Bucket {
            name: name.to_owned(),
            created: self.now(),
            config: BucketConfig::default(),
            incarnation: None,
            authors: None,
        }))
    }

    /// Checks a change of the bucket `name` from `before` to `after`, and fails unless `consent`
    /// accepts its consequences. `authors` records who has made each grant of the bucket. Returns
    /// that record as it is after the change, to store with the new settings.
    fn accept_change(
        &self,
        consent: &Consent,
        name: &str,
        before: &BucketConfig,
        after: &BucketConfig,
        authors: Option<&Encrypted<Authors>>,
    ) -> Result<Option<Encrypted<Authors>>, Error> {
        if let Some(policy) = &after.policy
            && after.policy != before.policy
        {
            self.blobs.check_named_keys(policy)?;
        }
        let owner = self.owner_settings()?;
        let encryption = &self.blobs.encryption;
        encryption.check_guards(name, before, after)?;
        let mut consequences = changes_of_bucket(encryption, &owner, name, before, after);
        consequences.extend(self.blobs.changes_of_upload_links(name, before, after)?);
        self.blobs.accept(consent, consequences)?;

        let old_facts = encryption.facts_of_bucket(&owner, name, before);
        let new_facts = encryption.facts_of_bucket(&owner, name, after);
        let settings_record = self.id(name, "");
        Ok(self.blobs.updated_authors(
            settings_record,
            authors,
            &consent.author,
            &old_facts,
            &new_facts,
        ))
    }

    /// Applies `change` to a copy of the bucket's settings, checks the result, and returns the edit
    /// that would store it.
    fn plan_change(
        &self,
        consent: &Consent,
        bucket: &Bucket,
        change: impl Fn(&mut BucketConfig) -> Result<(), Error>,
    ) -> Result<SettingsEdit, Error> {
        let name = &bucket.name;
        let mut config = bucket.config.clone();
        change(&mut config)?;
        let may_be_strong = self.blobs.barriers.orders_buckets();
        check_change(name, &bucket.config, &config, may_be_strong)?;
        if config.encryption == Some(true) {
            self.blobs.encryption.check_available()?;
        }
        let is_open = self.store.identity().node_credentials.is_none();
        if is_open && config.policy.as_ref().is_some_and(Policy::has_deny) {
            let why = "This node is open and allows everything, so it cannot enforce a Deny.";
            return Err(Error::BucketState(why.to_owned()));
        }
        let mut owner = self.owner_settings()?;
        self.forget_removed(&mut owner)?;
        access_logs::check_settings(&owner, name, &config)?;
        check_may_use_webhooks(
            &self.blobs.authorizer,
            &consent.author,
            &owner,
            bucket,
            &config,
        )?;

        let becomes_strong = bucket.config.is_eventual && !config.is_eventual;
        let incarnation = match bucket.incarnation {
            Some(incarnation) => incarnation,
            None => new_incarnation()?,
        };
        let mut settings = BucketSettings {
            created: Some(bucket.created),
            ..BucketSettings::new(name, incarnation, config)
        };
        settings.validate().map_err(explain_invalid_settings)?;
        let authors = bucket.authors.as_ref();
        settings.authors =
            self.accept_change(consent, name, &bucket.config, &settings.config, authors)?;

        if becomes_strong {
            Ok(SettingsEdit::WriteIfEmpty(settings))
        } else {
            Ok(SettingsEdit::Write(settings))
        }
    }

    /// Removes an empty bucket that no site and no access log needs. Its settings are removed too,
    /// so unless they are the defaults, the author needs the admin right.
    async fn remove(&self, author: &Principal, name: &str) -> Result<(), Error> {
        let decide = |record: &Record| {
            let bucket = Bucket::from_record(&self.store, self.owner, name, record)?
                .ok_or(Error::UnknownBucket)?;
            let must_be_empty = true;
            self.check_remove(author, &bucket, must_be_empty)?;
            Ok(SettingsEdit::Delete)
        };
        self.edit_settings(name, decide).await?;
        Ok(())
    }

    /// Fails if `bucket` cannot be removed. Its objects count only if it `must_be_empty`.
    fn check_remove(
        &self,
        author: &Principal,
        bucket: &Bucket,
        must_be_empty: bool,
    ) -> Result<(), Error> {
        // The site is checked first, because the error for a bucket with objects advises deleting
        // them, which would destroy the site.
        check_no_site(bucket)?;
        if must_be_empty {
            self.check_empty(&bucket.name)?;
        }
        self.check_loss_of_settings(author, bucket)
    }

    /// Checks that the bucket's settings may be removed with it. Any but the default settings need
    /// the admin right, and no access log may depend on them.
    fn check_loss_of_settings(&self, author: &Principal, bucket: &Bucket) -> Result<(), Error> {
        let defaults = BucketConfig::default();
        let whole = Resource::Bucket(&bucket.name);
        let may = |action| self.blobs.authorizer.permits(author, action, whole);
        // Whoever may set the bucket's policy is its admin. But no action of S3 changes a quota, so
        // removing one also needs `Action::Admin`.
        let is_admin =
            may(Action::PutBucketPolicy)? && (!bucket.config.has_quota() || may(Action::Admin)?);
        // A bucket has no settings of its own if it has the general defaults, or those of this
        // node.
        let has_settings = bucket.config != defaults && bucket.config != self.default_config();
        if has_settings && !is_admin {
            return Err(Denial::HasSettings.into());
        }
        let mut owner = self.owner_settings()?;
        self.forget_removed(&mut owner)?;
        // The removal also takes away the lifecycle rules, as a reset to `defaults` would. This
        // check refuses that if an access log writes into the bucket, because the log needs its
        // rule.
        access_logs::check_settings(&owner, &bucket.name, &defaults)
    }

    /// Reads the owner's settings that belong to no bucket from the local store.
    pub(crate) fn owner_settings(&self) -> Result<OwnerSettings, Error> {
        let blob = OwnerSettings::blob(self.owner);
        let record = self.store.blob(blob)?.unwrap_or_default();
        Ok(OwnerSettings::of(&record))
    }

    /// Fails if the local store has any object of the bucket.
    fn check_empty(&self, name: &str) -> Result<(), Error> {
        if self.store.has_objects(self.owner, name)? {
            Err(Error::BucketNotEmpty)
        } else {
            Ok(())
        }
    }

    /// Reads the record of a bucket's settings, and applies the edit that `decide` returns, by
    /// compare-and-swap. Returns whether anything was written.
    ///
    /// The caller has passed a barrier. After a write, this waits until the live members know it.
    async fn edit_settings(
        &self,
        name: &str,
        decide: impl Fn(&Record) -> Result<SettingsEdit, Error>,
    ) -> Result<bool, Error> {
        let blob = self.id(name, "");
        for attempt in 1..=EDIT_TRIES {
            let record = settings_record(&self.store, self.owner, name)?;
            let if_unchanged = Condition(vec![Precondition::Clock(record.join())]);
            let is_empty = Precondition::BucketIsEmpty(name.to_owned());
            let (change, condition) = match decide(&record)? {
                SettingsEdit::Keep => return Ok(false),
                SettingsEdit::Write(settings) => (Change::Configure(settings.into()), if_unchanged),
                SettingsEdit::WriteIfEmpty(settings) => {
                    // The leader may not have heard yet of this node's objects in an eventual
                    // bucket.
                    self.check_empty(name)?;
                    (
                        Change::Configure(settings.into()),
                        if_unchanged.and(is_empty),
                    )
                }
                SettingsEdit::Delete => (Change::Delete, if_unchanged.and(is_empty)),
            };

            let options = WriteOptions {
                condition,
                ..WriteOptions::default()
            };
            let write = options.write(Some(blob), change);
            match self.blobs.write(&Principal::ADMIN, write, None).await {
                Ok(_) => {
                    self.blobs.make_visible(blob).await;
                    return Ok(true);
                }
                // A concurrent write came first.
                Err(Error::Precondition(_) | Error::Deleted(_)) => {}
                // The leader may not have heard yet of this node's deletes.
                Err(Error::BucketNotEmpty) if attempt < EDIT_TRIES => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(EDIT_PAUSE).await;
        }
        let why = "Other requests are changing this bucket at the same time. Try again.";
        Err(Error::Busy(1, why.to_owned()))
    }
}

/// Reads this node's record of a bucket's settings. The record is empty if there is none.
fn settings_record(store: &Store, owner: OwnerId, bucket: &str) -> Result<Record, StoreError> {
    Ok(store
        .blob(BlobId::of_key(owner, bucket, ""))?
        .unwrap_or_default())
}

/// Checks that the author may create a bucket of that name.
fn check_may_create(authorizer: &Authorizer, author: &Principal, name: &str) -> Result<(), Error> {
    let bucket = Resource::Bucket(name);
    authorizer.check_own(author, Action::CreateBucket, bucket)?;
    // A permission that names a host may be meant only for purging that host's cache. So creating
    // a bucket with such a name needs a further right, which shows that more was meant.
    if is_host_name(name) {
        let has_wider_right = authorizer.permits(author, Action::CreateBlob, Resource::Node)?
            || authorizer.permits(author, Action::PutBucketAcl, bucket)?;
        if !has_wider_right {
            return Err(Denial::HostNameBucket.into());
        }
    }
    Ok(())
}

/// Refuses the removal of a bucket that has a site.
fn check_no_site(bucket: &Bucket) -> Result<(), Error> {
    if bucket.config.site.is_none() {
        return Ok(());
    }
    let name = &bucket.name;
    Err(Error::BucketState(format!(
        "Removing this bucket would end the site {name}, with its host names and rules. If you \
         want that, run `gossip-cdn site rm {name}` first."
    )))
}

/// Replaces [`Error::BucketNotEmpty`] with an error that explains why a change of the settings
/// needs an empty bucket. Other errors are returned unchanged.
fn explain_mode_change(error: Error) -> Error {
    let why = "Only an empty bucket can become strong. Create a new bucket, and copy the objects \
               into it.";
    if matches!(error, Error::BucketNotEmpty) {
        Error::Conflict("bucket-not-empty", why.to_owned())
    } else {
        error
    }
}

/// Converts the reason why the settings of a bucket are not valid to an error for the client.
fn explain_invalid_settings(error: ObjectError) -> Error {
    let why = if error == ObjectError::SettingsTooLarge {
        format!(
            "The settings of a bucket, with its site, must fit into {MAX_CONFIG} \
             bytes, and its lifecycle rules into {MAX_LIFECYCLE}."
        )
    } else {
        "A public prefix must not contain a control character, U+FFFE or U+FFFF.".to_owned()
    };
    Error::Invalid("bad-settings", why)
}

fn new_incarnation() -> Result<Incarnation, Error> {
    let random = clock::random_bytes().map_err(Error::internal)?;
    Ok(Incarnation(u64::from_be_bytes(random)))
}

/// Returns whether a name in a permission may stand for the host of an origin, whose cache the key
/// is meant to purge. Such a permission does not allow creating a bucket. Only the name counts,
/// because other nodes may have other origins.
pub fn is_host_name(name: &str) -> bool {
    name.contains('.')
}

/// Returns the stamp of the object with the first key of a bucket; `None` if the bucket is empty.
fn stamp_of_first_object(
    store: &Store,
    owner: OwnerId,
    bucket: &str,
) -> Result<Option<Stamp>, StoreError> {
    let query = KeyQuery {
        limit: 1,
        ..KeyQuery::default()
    };
    let page = store.objects(owner, bucket, query)?;
    Ok(page.objects.first().map(|object| object.stamp))
}
