//! Which changes of a bucket's settings are allowed, and what a removal leaves of them.

use gossip_cdn_protocol::Record;
use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::bucket::events::EventRule;
use gossip_cdn_protocol::model::bucket::site::RELEASE_PREFIX;
use gossip_cdn_protocol::model::grant::policy::Policy;
use gossip_cdn_protocol::model::object::Tags;
use gossip_cdn_schema::keys::has_plain_urls;

use crate::Error;
use crate::auth::Denial;

/// Checks that the settings of the bucket `name` may change from `before` to `after`.
/// `may_be_strong` is false at a guest's node, whose buckets are all eventual.
pub(super) fn check_change(
    name: &str,
    before: &BucketConfig,
    after: &BucketConfig,
    may_be_strong: bool,
) -> Result<(), Error> {
    EventRule::check_all(&after.events).map_err(|why| Error::Invalid("bad-settings", why))?;
    check_values(before, after).map_err(|why| Error::Invalid("bad-settings", why))?;
    check_public_access(name, before, after)?;
    if after.is_eventual || !may_be_strong {
        check_fits_eventual_bucket(after)?;
    }
    check_releases(before, after)?;
    check_object_lock(before, after)
}

/// Checks the tags and the lifecycle rules if they change, so that an old value blocks no other
/// setting. The error is a message for the client.
fn check_values(before: &BucketConfig, after: &BucketConfig) -> Result<(), String> {
    if after.tags != before.tags {
        Tags::checked(after.tags.0.clone(), Tags::MAX_OF_BUCKET)?;
    }
    if after.lifecycle != before.lifecycle {
        after.lifecycle.check_limits()?;
        for rule in after.lifecycle.0.iter() {
            rule.check_actions()?;
        }
    }
    Ok(())
}

/// Checks that a change opens the bucket to the public only as far as its name and its public
/// access block allow.
fn check_public_access(
    name: &str,
    before: &BucketConfig,
    after: &BucketConfig,
) -> Result<(), Error> {
    let adds_public_prefix = after
        .public
        .iter()
        .any(|prefix| !before.has_public_prefix(prefix));
    let adds_listing = after.is_listable && !before.is_listable;
    let adds_policy = after.has_public_policy() && after.policy != before.policy;
    let adds_public_uploads = after.allows_public_uploads && !before.allows_public_uploads;
    let adds_releases = after.has_releases() && !before.has_releases();

    if adds_public_prefix || adds_listing || adds_policy || adds_public_uploads {
        check_public_name(name)?;
    }

    let access_block = before.access_block();
    if access_block.block_acls && (adds_public_prefix || adds_listing || adds_releases) {
        return Err(Denial::PublicAccessBlocked.into());
    }
    if access_block.block_policy && adds_policy {
        return Err(Denial::PublicAccessBlocked.into());
    }

    let has_public_writes = after.policy.as_ref().is_some_and(Policy::has_public_writes);
    if has_public_writes && after.site.is_some() {
        return refuse(
            "The policy of a bucket with a site cannot let everybody upload or delete. Use another \
             bucket for that.",
        );
    }
    if after.ignores_acls && after.allows_public_uploads {
        return refuse(
            "A bucket that ignores ACLs cannot have public uploads. Set either --ignore-acls or \
             --public-uploads to false.",
        );
    }
    Ok(())
}

/// Refuses the settings that only a strong bucket can have.
fn check_fits_eventual_bucket(config: &BucketConfig) -> Result<(), Error> {
    if config.versioning.is_some() {
        return refuse(
            "Only a strong bucket can keep versions, and a bucket that has kept versions stays \
             strong.",
        );
    }
    if !config.events.is_empty() {
        return refuse(
            "Only a strong bucket can have events, because the writes of an eventual one have no \
             order.",
        );
    }
    if config.is_importing() {
        return refuse(
            "An import needs a strong bucket, because it must not overwrite what clients write \
             meanwhile.",
        );
    }
    if config.has_releases() {
        return refuse(
            "Only a strong bucket can be a site with releases. The site of an eventual one needs \
             files = \"bucket\".",
        );
    }
    Ok(())
}

/// Checks that a change neither exposes nor expires the releases of the bucket's site.
fn check_releases(before: &BucketConfig, after: &BucketConfig) -> Result<(), Error> {
    let may_be_public = !after.public.is_empty() || after.policy.is_some();
    if after.has_releases() && may_be_public {
        return refuse(
            "The bucket of a site with releases cannot be public or have a policy, because its \
             rules and passwords would not apply.",
        );
    }
    if expires_releases(after) && !expires_releases(before) {
        return refuse(
            "A lifecycle rule of this bucket would delete the live release of its site. Give the \
             rule a prefix outside -/, or use another bucket.",
        );
    }
    Ok(())
}

/// Checks that a bucket with object lock keeps versions, and that its default retention is within
/// its limit.
fn check_object_lock(before: &BucketConfig, after: &BucketConfig) -> Result<(), Error> {
    if before.lock.is_some() && !after.keeps_versions() {
        // The AWS provider 6.46 of OpenTofu looks for these words when it destroys a bucket.
        return refuse(
            "An Object Lock configuration is present on this bucket, so the versioning state \
             cannot be changed.",
        );
    }
    if after.lock.is_some() && !after.keeps_versions() {
        return refuse("Object lock needs versioning to be enabled.");
    }
    if let Some(lock) = after.lock
        && let Some(default) = lock.default_retention
        && let Some(max_days) = after.max_retention_days
        && default.period.days() > u64::from(max_days)
    {
        return refuse(
            "The default retention cannot be longer than the bucket's longest retention. Shorten \
             it, or raise --max-retention.",
        );
    }
    Ok(())
}

fn refuse(why: &str) -> Result<(), Error> {
    Err(Error::BucketState(why.to_owned()))
}

/// Checks that the objects of a bucket with this name can have public URLs.
pub(crate) fn check_public_name(name: &str) -> Result<(), Error> {
    if has_plain_urls(name) {
        return Ok(());
    }
    Err(Error::BucketState(format!(
        "Nothing in the bucket {name} can be public, because a node has routes of its own below \
         /{name}/. Use a bucket with another name."
    )))
}

/// Returns whether a lifecycle rule may delete the releases of the bucket's site.
fn expires_releases(config: &BucketConfig) -> bool {
    config.has_releases() && config.lifecycle.may_delete_under(RELEASE_PREFIX)
}

/// Returns the settings of a bucket whose record has none in force. A bucket that is created again
/// starts with them too.
///
/// They are the defaults, but with the smallest quotas of any settings that are concurrent with the
/// bucket's removal. Otherwise a client could reset a quota, by creating and removing the bucket at
/// a node that has not heard of it.
pub(super) fn initial_config(record: &Record) -> BucketConfig {
    let concurrent_settings = || {
        record
            .versions()
            .iter()
            .filter_map(|version| version.content.bucket())
    };
    BucketConfig {
        max_bytes: concurrent_settings()
            .filter_map(|settings| settings.config.max_bytes)
            .min(),
        max_objects: concurrent_settings()
            .filter_map(|settings| settings.config.max_objects)
            .min(),
        ..BucketConfig::default()
    }
}
