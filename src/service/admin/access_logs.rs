//! Turns access logs on and off, and stores their files.
//!
//! 1. A bucket that is public or a site cannot get logs, and one that gets logs cannot become
//!    either. Nor can it lose the rule by which they expire, or be removed.
//! 2. Each file has the ACL `private`, so it stays private if its bucket is published after the log
//!    has ended.
//! 3. Storing a file is no request, so it is neither counted nor logged.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream;
use gossip_cdn_protocol::model::object::{Acl, Object, check_place};
use gossip_cdn_protocol::model::owner::access_log::{AccessLog, RULE_PREFIX};
use gossip_cdn_protocol::model::owner::system::OwnerSettings;

use crate::auth::Principal;
use crate::blobs::{Arrived, Shape, WriteOptions};
use crate::buckets::{BucketConfig, RequiredBucket};
use crate::{Error, Service};

/// Most access logs. Their settings are part of one record.
const MAX_LOGS: usize = 256;
/// The longest time for which a log is kept.
const MAX_DAYS: u32 = 3650;

impl Service {
    /// Starts or changes the log of a site or a bucket, and creates its target if that is missing.
    /// The caller has checked the admin right on both.
    pub async fn set_access_log(
        &self,
        author: &Principal,
        name: &str,
        log: &AccessLog,
    ) -> Result<(), Error> {
        self.barriers.pass().await?;
        self.buckets.bucket(name)?.ok_or(Error::UnknownBucket)?;
        self.add_access_log(&mut self.owner_settings()?, name, log)?;
        self.buckets.make_if_unknown(author, &log.to).await?;
        self.buckets
            .configure(&log.to, |config| prepare_target(config, name, log))
            .await?;
        self.change_owner_settings(|settings| self.add_access_log(settings, name, log))
            .await
    }

    /// Checks a log, and adds it to these settings. Stores nothing.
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
            Err(Error::Conflict("open-node", why.to_owned()))
        } else if log.to == name || !(1..=MAX_DAYS).contains(&log.days) {
            Err(Error::Invalid(
                "bad-access-log",
                format!(
                    "An access log needs another bucket, and is kept for 1 to {MAX_DAYS} days."
                ),
            ))
        } else if settings.access_logs.len() > MAX_LOGS {
            Err(Error::Conflict(
                "too-many-logs",
                format!("There can be {MAX_LOGS} access logs. Remove one first."),
            ))
        } else {
            Ok(())
        }
    }

    /// Ends a log. Its files stay until they expire.
    pub async fn remove_access_log(&self, name: &str) -> Result<(), Error> {
        let unknown = || Error::NotFound("no-access-log", format!("{name} has no access log."));
        self.change_owner_settings(|settings| {
            settings
                .access_logs
                .remove(name)
                .map(drop)
                .ok_or_else(unknown)
        })
        .await
    }

    /// Stores a file of a log. After an error, it may have been stored.
    pub fn store_log_file<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a str,
        lines: Bytes,
    ) -> LocalBoxFuture<'a, Result<(), Error>> {
        Box::pin(self.store_log_file_unboxed(bucket, key, lines))
    }

    async fn store_log_file_unboxed(
        &self,
        bucket: &str,
        key: &str,
        lines: Bytes,
    ) -> Result<(), Error> {
        check_target(
            bucket,
            &self
                .buckets
                .bucket(bucket)?
                .ok_or(Error::UnknownBucket)?
                .config,
        )?;
        let object = Object {
            acl: Some(Acl::Private),
            ..Object::new(bucket, key)
        };
        let options = WriteOptions::default();
        let target =
            self.blobs
                .target(Some(self.buckets.id(bucket, key)), Some(bucket), &options)?;
        let kept = self
            .blobs
            .receive(
                target,
                Some(&object),
                Shape::DigestedFile,
                stream::iter([Ok::<_, Error>(lines)]),
            )
            .await?;
        let arrived = Arrived::of_object(kept, "text/plain".to_owned(), object, Principal::Admin);
        self.buckets
            .put(arrived, options, RequiredBucket::Existing)
            .await
            .map(drop)
    }
}

/// Checks the settings of the bucket that gets the log of `name`, and adds the rule by which that
/// expires.
pub fn prepare_target(config: &mut BucketConfig, name: &str, log: &AccessLog) -> Result<(), Error> {
    check_target(&log.to, config)?;
    log.add_rule(name, &mut config.lifecycle);
    config
        .lifecycle
        .check_limits()
        .map_err(|why| Error::Invalid("bad-settings", why))
}

/// Checks that the logs that go to a bucket allow it to have these settings.
pub(crate) fn check_settings(
    owner: &OwnerSettings,
    bucket: &str,
    config: &BucketConfig,
) -> Result<(), Error> {
    for (name, _) in owner.access_logs.iter().filter(|(_, log)| log.to == bucket) {
        check_target(bucket, config)?;
        if !config
            .lifecycle
            .0
            .iter()
            .any(|rule| rule.id.strip_prefix(RULE_PREFIX) == Some(name) && !rule.is_disabled)
        {
            return Err(Error::BucketState(format!(
                "The access log of {name} needs this bucket, and its lifecycle rule \
                 {RULE_PREFIX}{name}. Keep them, or run `gossip-cdn access-log rm {name}` first."
            )));
        }
    }
    Ok(())
}

/// Checks that a bucket with these settings may get logs.
fn check_target(bucket: &str, config: &BucketConfig) -> Result<(), Error> {
    let why = || {
        format!(
            "The bucket {bucket} cannot both get access logs and be public or a site. Use another \
             bucket for the logs."
        )
    };
    if config.is_published() {
        Err(Error::BucketState(why()))
    } else {
        Ok(())
    }
}
