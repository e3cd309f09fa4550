//! Converts between the settings of a bucket and its entry in a setup.

use std::collections::BTreeSet;

use gossip_cdn_protocol::model::bucket::cors::CorsRules;
use gossip_cdn_protocol::model::bucket::lifecycle::{Lifecycle, Rule};
use gossip_cdn_protocol::model::grant::policy::Policy;
use gossip_cdn_protocol::model::owner::access_log::RULE_PREFIX;
use gossip_cdn_schema::buckets::Consistency;
use gossip_cdn_schema::setup::{BucketSetup, Public};
use gossip_cdn_schema::size::Size;
use gossip_cdn_service::Error;
use gossip_cdn_service::buckets::BucketConfig;

use crate::invalid;

/// The longest period of a lock, in days, as in S3.
const MAX_DAYS: u64 = 36_500;

/// Returns the entry of a setup for a bucket. It has only the settings that differ from the
/// defaults.
pub(crate) fn describe(config: &BucketConfig) -> BucketSetup {
    let public = if config.public.is_empty() {
        None
    } else if config.has_public_prefix("") {
        Some(Public::Whole(true))
    } else {
        Some(Public::Prefixes(config.public.clone()))
    };
    let Lifecycle(lifecycle_rules) = &config.lifecycle;
    BucketSetup {
        public,
        listable: config.is_listable.then_some(true),
        public_uploads: config.allows_public_uploads.then_some(true),
        ignore_acls: config.ignores_acls.then_some(true),
        policy: config
            .policy
            .as_ref()
            .map(|policy| policy.text().to_owned()),
        max_bytes: config.max_bytes.map(|bytes| bytes.to_string()),
        max_objects: config.max_objects,
        compression: config.is_uncompressed.then_some(false),
        encryption: config.encryption,
        trash: config.trash,
        consistency: config.is_eventual.then_some(Consistency::Eventual),
        versioning: config.versioning,
        lock: config.lock,
        max_retention_days: config.max_retention_days,
        tags: (!config.tags.0.is_empty()).then(|| config.tags.clone()),
        cors: config.cors.clone().map(|CorsRules(rules)| rules),
        lifecycle: (!lifecycle_rules.is_empty()).then(|| lifecycle_rules.to_vec()),
        events: (!config.events.is_empty()).then(|| config.events.clone()),
    }
}

/// Applies the setup's `entry` for the bucket `name` to its `config`.
///
/// A setting that the entry leaves out keeps its value, or is reset to its default if `prunes` is
/// true. Pruning never resets `ignore_acls`, encryption, the consistency, versioning or the object
/// lock.
pub(crate) fn configure(
    name: &str,
    entry: &BucketSetup,
    prunes: bool,
    config: &mut BucketConfig,
) -> Result<(), Error> {
    let entry = entry.clone();
    let fallback = if prunes {
        BucketSetup::default()
    } else {
        describe(config)
    };

    // Access
    config.public = public_prefixes(entry.public.or(fallback.public))?;
    let has_public_objects = !config.public.is_empty();
    if entry.listable == Some(true) && !has_public_objects {
        return Err(invalid("Only public objects can be listable."));
    }
    config.is_listable =
        has_public_objects && entry.listable.or(fallback.listable).unwrap_or(false);
    config.allows_public_uploads = entry
        .public_uploads
        .or(fallback.public_uploads)
        .unwrap_or(false);
    // Pruning must not give effect to the public ACLs that an application has always sent.
    config.ignores_acls = entry.ignore_acls.unwrap_or(config.ignores_acls);
    config.policy = parse_policy(name, &entry.policy.or(fallback.policy).unwrap_or_default())?;

    // Storage
    config.max_bytes = parse_size(entry.max_bytes.or(fallback.max_bytes).as_deref())?;
    config.max_objects = entry.max_objects.or(fallback.max_objects);
    config.is_uncompressed = !entry.compression.or(fallback.compression).unwrap_or(true);
    config.encryption = entry.encryption.or(config.encryption);
    config.trash = entry.trash.or(fallback.trash);
    if let Some(consistency) = entry.consistency {
        config.is_eventual = consistency == Consistency::Eventual;
    }
    config.versioning = entry.versioning.or(config.versioning);
    config.lock = entry.lock.or(config.lock);
    config.max_retention_days = entry.max_retention_days.or(fallback.max_retention_days);

    // Tags and rules
    config.tags = entry.tags.or(fallback.tags).unwrap_or_default();
    let cors_rules = entry.cors.or(fallback.cors);
    config.cors = cors_rules.filter(|rules| !rules.is_empty()).map(CorsRules);
    let lifecycle_rules = entry.lifecycle.or(fallback.lifecycle).unwrap_or_default();
    config.lifecycle = build_lifecycle(lifecycle_rules, &config.lifecycle);
    config.events = entry.events.or(fallback.events).unwrap_or_default();

    check_retention(config)?;
    if let Some(cors) = &config.cors {
        cors.check().map_err(invalid)?;
    }
    Ok(())
}

/// Converts the `public` setting to key prefixes. The empty prefix stands for the whole bucket.
fn public_prefixes(public: Option<Public>) -> Result<BTreeSet<String>, Error> {
    match public {
        None | Some(Public::Whole(false)) => Ok(BTreeSet::new()),
        Some(Public::Whole(true)) => Ok(BTreeSet::from([String::new()])),
        Some(Public::Prefixes(prefixes)) if prefixes.iter().all(|prefix| prefix.ends_with('/')) => {
            Ok(prefixes)
        }
        Some(Public::Prefixes(_)) => Err(invalid("A public prefix must end in a slash.")),
    }
}

/// Parses the policy of `bucket`. An empty text means that the bucket has none.
pub(crate) fn parse_policy(bucket: &str, text: &str) -> Result<Option<Policy>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    match Policy::of_bucket(bucket, text) {
        Ok(policy) => Ok(Some(policy)),
        Err(why) => Err(invalid(format!("The policy cannot be used: {why}."))),
    }
}

/// Checks that the default retention and the maximum retention of a bucket are in the valid range.
pub(crate) fn check_retention(config: &BucketConfig) -> Result<(), Error> {
    let check_days = |days: u64| {
        if (1..=MAX_DAYS).contains(&days) {
            Ok(())
        } else {
            Err(invalid("A retention lasts from a day to 100 years."))
        }
    };
    if let Some(retention) = config.lock.and_then(|lock| lock.default_retention) {
        check_days(retention.period.days())?;
    }
    if let Some(days) = config.max_retention_days {
        check_days(days.into())?;
    }
    Ok(())
}

/// Collects the lifecycle `rules` of a setup, and gives an id to each rule that has none.
///
/// The rules for access logs are carried over from the `current` lifecycle, because the files of
/// these logs would otherwise never expire.
pub(crate) fn build_lifecycle(mut rules: Vec<Rule>, current: &Lifecycle) -> Lifecycle {
    let Lifecycle(current_rules) = current;
    for current_rule in current_rules.iter() {
        let is_for_access_log = current_rule.id.starts_with(RULE_PREFIX);
        if is_for_access_log && !rules.iter().any(|rule| rule.id == current_rule.id) {
            rules.push(current_rule.clone());
        }
    }
    for (number, rule) in (1..).zip(&mut rules) {
        if rule.id.is_empty() {
            rule.id = format!("rule-{number}");
        }
    }
    Lifecycle(rules.into())
}

/// Parses an optional size such as `10GiB`, and returns it in bytes.
pub(crate) fn parse_size(text: Option<&str>) -> Result<Option<u64>, Error> {
    let Some(text) = text else { return Ok(None) };
    match text.parse::<Size>() {
        Ok(Size(bytes)) => Ok(Some(bytes)),
        Err(why) => Err(invalid(format!("{why}."))),
    }
}
