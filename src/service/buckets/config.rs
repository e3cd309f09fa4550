//! Which changes of a bucket's settings are allowed, and what a removal leaves of them.

use gossip_cdn_protocol::Record;
use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::bucket::events::EventRule;
use gossip_cdn_protocol::model::bucket::site::RELEASE_PREFIX;
use gossip_cdn_schema::keys::has_plain_urls;

use crate::Error;
use crate::auth::Denial;

/// Checks that the settings `before` of a bucket may become `after`. `may_be_strong` is false at a
/// guest's node.
pub(super) fn check_change(
    name: &str,
    before: &BucketConfig,
    after: &BucketConfig,
    may_be_strong: bool,
) -> Result<(), Error> {
    let refuse = |why: &str| Err(Error::BucketState(why.to_owned()));
    EventRule::check_all(&after.events).map_err(|why| Error::Invalid("bad-settings", why))?;
    let block = before.access_block();
    let opens_urls = after
        .public
        .iter()
        .any(|prefix| !before.has_public_prefix(prefix))
        || after.is_listable && !before.is_listable;
    let has_new_policy = after.policy.is_some() && after.policy != before.policy;
    if opens_urls || has_new_policy || after.allows_public_uploads && !before.allows_public_uploads
    {
        check_public_name(name)?;
    }
    let opens = opens_urls || after.has_releases() && !before.has_releases();
    let default_days = after
        .lock
        .and_then(|lock| lock.default_retention)
        .map(|default| default.period.days());
    let is_strong = may_be_strong && !after.is_eventual;
    if block.block_acls && opens || block.block_policy && has_new_policy {
        Err(Denial::PublicAccessBlocked.into())
    } else if after.ignores_acls && after.allows_public_uploads {
        refuse(
            "A bucket that ignores ACLs cannot have public uploads. Set either --ignore-acls or \
             --public-uploads to false.",
        )
    } else if after.versioning.is_some() && !is_strong {
        refuse(
            "Only a strong bucket can keep versions, and a bucket that has kept versions stays \
             strong.",
        )
    } else if !after.events.is_empty() && !is_strong {
        refuse(
            "Only a strong bucket can have events, because the writes of an eventual one have no \
             order.",
        )
    } else if after.is_importing() && !is_strong {
        refuse(
            "An import needs a strong bucket, because it must not overwrite what clients write \
             meanwhile.",
        )
    } else if after.has_releases() && !is_strong {
        refuse(
            "Only a strong bucket can be a site with releases. The site of an eventual one needs \
             files = \"bucket\".",
        )
    } else if after.has_releases() && (!after.public.is_empty() || after.policy.is_some()) {
        refuse(
            "The bucket of a site with releases cannot be public or have a policy, because its \
             rules and passwords would not apply.",
        )
    } else if expires_releases(after) && !expires_releases(before) {
        refuse(
            "A lifecycle rule of this bucket would delete the live release of its site. Give the \
             rule a prefix outside -/, or use another bucket.",
        )
    } else if before.lock.is_some() && !after.keeps_versions() {
        // The AWS provider 6.46 of OpenTofu looks for these words when it destroys a bucket.
        refuse(
            "An Object Lock configuration is present on this bucket, so the versioning state \
             cannot be changed.",
        )
    } else if after.lock.is_some() && !after.keeps_versions() {
        refuse("Object lock needs versioning to be enabled.")
    } else if default_days
        .zip(after.max_retention_days)
        .is_some_and(|(default, longest)| default > u64::from(longest))
    {
        refuse(
            "The default retention cannot be longer than the bucket's longest retention. Shorten \
             it, or raise --max-retention.",
        )
    } else {
        Ok(())
    }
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

fn expires_releases(config: &BucketConfig) -> bool {
    config.has_releases() && config.lifecycle.may_delete_under(RELEASE_PREFIX)
}

/// The configuration of a bucket that has no settings in force, and with which it is created again.
/// It keeps the quota of any version that is concurrent with its removal. Otherwise a client could
/// reset a quota, by creating and removing the bucket at a node that has not heard of it.
pub(super) fn initial_config(record: &Record) -> BucketConfig {
    let concurrent = || {
        record
            .versions()
            .iter()
            .filter_map(|version| version.content.bucket())
    };
    BucketConfig {
        max_bytes: concurrent()
            .filter_map(|settings| settings.config.max_bytes)
            .min(),
        max_objects: concurrent()
            .filter_map(|settings| settings.config.max_objects)
            .min(),
        ..BucketConfig::default()
    }
}
