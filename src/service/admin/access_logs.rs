//! Turns access logs on and off, and stores their files.
//!
//! The bucket that receives the files of a log is its *target*.
//!
//! 1. A bucket that is public or a site cannot be a target, and a target cannot become either. Nor
//!    can a target be removed, or lose the lifecycle rule that expires the files.
//! 2. Each file has the ACL `private`, so it stays private if its bucket is published after the log
//!    has ended.
//! 3. Storing a file is not a client's request, so it is neither counted nor logged.
//! 4. Strangers decide how long a log gets. So each day of it has a share of its size limit, and it
//!    leaves the last tenth of a node's space to uploads.
//! 5. A log ends with its bucket, and never gets the requests for a later one of the same name.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream;
use gossip_cdn_protocol::Store as _;
use gossip_cdn_protocol::model::layout::capacity;
use gossip_cdn_protocol::model::object::{Acl, Object, check_place};
use gossip_cdn_protocol::model::owner::access_log::{AccessLog, RULE_PREFIX};
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_server::write_queue::Ticket;
use gossip_cdn_store::{KeyQuery, ListedObject};

use crate::admin::consequences::{Consent, compare};
use crate::auth::Principal;
use crate::blobs::{Arrived, Shape, WriteOptions};
use crate::buckets::{BucketConfig, RequiredBucket};
use crate::{Error, Service};

/// The maximum number of access logs. The settings of all logs are stored in one record.
const MAX_LOGS: usize = 256;
/// The longest time for which a log is kept.
const MAX_DAYS: u32 = 3650;
/// By default, a log may take a tenth of the network's space. It also leaves a tenth of a node's
/// space free.
const SPACE_DIVISOR: u64 = 10;
/// The least share of a day that can be set: a few lines.
const MIN_DAILY_BYTES: u64 = 4 << 10;
/// How many files of a log are listed at a time.
const PAGE: usize = 1000;

impl Service {
    /// Starts or changes the access log of the site or bucket `name`, and creates the target bucket
    /// if it is missing. The caller has checked the admin right on both buckets.
    pub async fn set_access_log(
        &self,
        consent: &Consent,
        name: &str,
        log: &AccessLog,
    ) -> Result<(), Error> {
        self.barriers.pass().await?;
        let source = self.buckets.bucket(name)?.ok_or(Error::UnknownBucket)?;

        // Try the change on a copy of the settings, so that an invalid log creates no bucket.
        let mut trial_settings = self.owner_settings()?;
        let before = self.encryption.facts_of_owner(&trial_settings);
        self.add_access_log(&mut trial_settings, name, log)?;
        let after = self.encryption.facts_of_owner(&trial_settings);

        // The client confirms the changes of the target and of the owner's settings together.
        let prepare = |config: &mut BucketConfig| prepare_target(config, name, log);
        let mut consequences = self.buckets.preview(&log.to, prepare).await?;
        consequences.extend(compare(&before, &after));
        self.accept(consent, consequences)?;

        // The log is tied to the incarnation of its bucket, so that it ends when the bucket is
        // removed. A bucket that has objects but no settings yet gets its incarnation from this
        // call.
        self.buckets.incarnation(&source).await?;
        self.buckets
            .make_if_unknown(&consent.author, &log.to)
            .await?;
        self.buckets.configure(consent, &log.to, prepare).await?;
        self.change_owner_settings(consent, |settings| self.add_access_log(settings, name, log))
            .await
    }

    /// Adds the access log of `name` to `settings`, in memory only. Fails if the log is not
    /// allowed, and the caller must then discard `settings`.
    pub fn add_access_log(
        &self,
        settings: &mut OwnerSettings,
        name: &str,
        log: &AccessLog,
    ) -> Result<(), Error> {
        check_place(&log.to, "").map_err(Error::Object)?;
        settings.access_logs.insert(name.to_owned(), log.clone());

        if self.settings.is_exposed {
            let why = "Anybody who reaches this open node could read the log. Give it a root key, \
                       or use --closed.";
            return Err(Error::Conflict("open-node", why.to_owned()));
        }
        if log.to == name || !(1..=MAX_DAYS).contains(&log.days) {
            let why = format!(
                "An access log needs another bucket, and is kept for 1 to {MAX_DAYS} days."
            );
            return Err(Error::Invalid("bad-access-log", why));
        }
        let least_bytes = MIN_DAILY_BYTES * u64::from(log.days);
        if log.max_bytes.is_some_and(|bytes| bytes < least_bytes) {
            let why = format!("A log of so many days needs at least {least_bytes} bytes.");
            return Err(Error::Invalid("bad-access-log", why));
        }
        if settings.access_logs.len() > MAX_LOGS {
            let why = format!("There can be {MAX_LOGS} access logs. Remove one first.");
            return Err(Error::Conflict("too-many-logs", why));
        }
        Ok(())
    }

    /// Ends the access log of the site or bucket `name`. Its files stay until they expire.
    pub async fn remove_access_log(&self, consent: &Consent, name: &str) -> Result<(), Error> {
        self.change_owner_settings(consent, |settings| {
            if settings.access_logs.remove(name).is_none() {
                let why = format!("{name} has no access log.");
                return Err(Error::NotFound("no-access-log", why));
            }
            Ok(())
        })
        .await
    }

    /// Returns the most bytes that the file `key` of the access log `name` may have. `day` is the
    /// name of the file's folder, which is its date.
    ///
    /// Each day gets an equal share of the log's limit. The result is what the day's other files
    /// have left of that share, but no more than this node can spare. Nodes that store files at the
    /// same moment may together exceed the share.
    pub async fn room_for_log_file(
        &self,
        name: &str,
        log: &AccessLog,
        day: &str,
        key: &str,
    ) -> Result<u64, Error> {
        let space = self.store.space();
        // Logs leave the last tenth of the node's space to uploads.
        let kept_free = space.given / SPACE_DIVISOR;
        let spare_room = space.room.saturating_sub(kept_free);
        let limit = match log.max_bytes {
            Some(limit) => limit,
            None => {
                let placement = self.driver.placement().await?;
                let usable = capacity::usable_space(placement.settings, &placement.candidates);
                // `usable` is `None` if every node keeps everything. Then this node's space counts.
                usable.unwrap_or(space.given) / SPACE_DIVISOR
            }
        };

        // A site and its bucket have a folder each, and share the limit.
        let folder = AccessLog::folder(name);
        let query = KeyQuery {
            prefix: &folder,
            delimiter: "/",
            limit: PAGE,
            ..KeyQuery::default()
        };
        let mut room = limit / u64::from(log.days.max(1));
        let page = self.store.objects(self.buckets.owner, &log.to, query)?;
        for subfolder in page.folders {
            let prefix = format!("{subfolder}{day}/");
            room = room.saturating_sub(self.size_of_files(&log.to, &prefix, key).await?);
        }
        if space.given == 0 {
            // A node that gives no space keeps none of the file, so its own room does not matter.
            return Ok(room);
        }
        Ok(room.min(spare_room))
    }

    /// Adds up the sizes of the objects under `prefix`, except for the one with the key `except`.
    async fn size_of_files(&self, bucket: &str, prefix: &str, except: &str) -> Result<u64, Error> {
        let mut total = 0;
        let add = |object: ListedObject| {
            if object.key != except {
                total += object.size;
            }
            // Continue the scan.
            Ok(true)
        };
        self.buckets.scan(bucket, prefix, add).await?;
        Ok(total)
    }

    /// Stores a file of an access log as a private object. After an error, the file may still have
    /// been stored.
    pub fn store_log_file<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a str,
        lines: Bytes,
    ) -> LocalBoxFuture<'a, Result<(), Error>> {
        Box::pin(self.store_log_file_unboxed(bucket, key, lines))
    }

    /// Checks that the bucket is still private, and uploads `lines` into it as the admin.
    async fn store_log_file_unboxed(
        &self,
        bucket: &str,
        key: &str,
        lines: Bytes,
    ) -> Result<(), Error> {
        let config = self
            .buckets
            .bucket(bucket)?
            .ok_or(Error::UnknownBucket)?
            .config;
        check_target(bucket, &config)?;

        let object = Object {
            acl: Some(Acl::Private),
            ..Object::new(bucket, key)
        };
        let options = WriteOptions::default();
        let blob = self.buckets.id(bucket, key);
        let target = self.blobs.target(Some(blob), Some(bucket), &options)?;
        // Encrypt wherever that is possible, because a log has the addresses of visitors, and what
        // they have asked for.
        let should_encrypt = self.encryption.is_available();
        let plan = self.encryption.plan_object(&object, should_encrypt)?;
        let chunks = stream::iter([Ok::<_, Error>(lines)]);
        let kept = self
            .blobs
            .receive(
                &Ticket::default(),
                target,
                plan,
                Shape::DigestedFile,
                chunks,
            )
            .await?;

        let arrived = Arrived::of_object(kept, "text/plain".to_owned(), object, Principal::ADMIN);
        self.buckets
            .put(arrived, options, RequiredBucket::Existing)
            .await?;
        Ok(())
    }
}

/// Checks that a bucket with these settings may receive the access log of `name`, and adds the
/// lifecycle rule that expires the files of that log.
pub fn prepare_target(config: &mut BucketConfig, name: &str, log: &AccessLog) -> Result<(), Error> {
    check_target(&log.to, config)?;
    log.add_rule(name, &mut config.lifecycle);
    config
        .lifecycle
        .check_limits()
        .map_err(|why| Error::Invalid("bad-settings", why))
}

/// Checks that `config` suits every access log whose target is `bucket`: the bucket must stay
/// private, and keep the lifecycle rule that expires the files of each log.
pub(crate) fn check_settings(
    owner: &OwnerSettings,
    bucket: &str,
    config: &BucketConfig,
) -> Result<(), Error> {
    for (name, log) in &owner.access_logs {
        if log.to != bucket {
            continue;
        }
        check_target(bucket, config)?;

        let rules = &config.lifecycle.0;
        let has_expiry_rule = rules
            .iter()
            .any(|rule| rule.id.strip_prefix(RULE_PREFIX) == Some(name) && !rule.is_disabled);
        if !has_expiry_rule {
            return Err(Error::BucketState(format!(
                "The access log of {name} needs this bucket, and its lifecycle rule \
                 {RULE_PREFIX}{name}. Keep them, or run `gossip-cdn access-log rm {name}` first."
            )));
        }
    }
    Ok(())
}

/// Checks that a bucket with these settings may receive access logs.
fn check_target(bucket: &str, config: &BucketConfig) -> Result<(), Error> {
    if config.is_published() {
        return Err(Error::BucketState(format!(
            "The bucket {bucket} cannot both get access logs and be public or a site. Use another \
             bucket for the logs."
        )));
    }
    Ok(())
}
