//! Converts between the settings of a bucket and its entry in a setup.

use std::collections::BTreeSet;

use gossip_cdn_protocol::model::bucket::cors::CorsRules;
use gossip_cdn_protocol::model::bucket::lifecycle::{Lifecycle, Rule};
use gossip_cdn_protocol::model::bucket::policy::Policy;
use gossip_cdn_protocol::model::owner::access_log::RULE_PREFIX;
use gossip_cdn_schema::buckets::Consistency;
use gossip_cdn_schema::setup::{BucketSetup, Public};
use gossip_cdn_schema::size::Size;
use gossip_cdn_service::Error;
use gossip_cdn_service::buckets::BucketConfig;

use crate::invalid;

/// The longest period of a lock, in days, as in S3.
const MAX_DAYS: u64 = 36_500;

/// The settings that differ from the defaults.
pub(crate) fn describe(config: &BucketConfig) -> BucketSetup {
    let public = if config.has_public_prefix("") {
        Public::Whole(true)
    } else {
        Public::Prefixes(config.public.clone())
    };
    BucketSetup {
        public: (!config.public.is_empty()).then_some(public),
        listable: config.is_listable.then_some(true),
        public_uploads: config.allows_public_uploads.then_some(true),
        ignore_acls: config.ignores_acls.then_some(true),
        policy: config.policy.as_ref().map(|policy| policy.text.clone()),
        max_bytes: config.max_bytes.map(|bytes| bytes.to_string()),
        max_objects: config.max_objects,
        compression: config.is_uncompressed.then_some(false),
        consistency: config.is_eventual.then_some(Consistency::Eventual),
        versioning: config.versioning,
        lock: config.lock,
        max_retention_days: config.max_retention_days,
        tags: Some(config.tags.clone()).filter(|tags| !tags.0.is_empty()),
        cors: config.cors.clone().map(|rules| rules.0),
        lifecycle: Some(config.lifecycle.0.to_vec()).filter(|rules| !rules.is_empty()),
        events: Some(config.events.clone()).filter(|rules| !rules.is_empty()),
    }
}

/// Gives the bucket `name` the wanted settings. With `prunes`, the others get their defaults.
pub(crate) fn configure(
    name: &str,
    wanted: &BucketSetup,
    prunes: bool,
    config: &mut BucketConfig,
) -> Result<(), Error> {
    let wanted = wanted.clone();
    let kept = if prunes {
        BucketSetup::default()
    } else {
        describe(config)
    };
    config.public = match wanted.public.or(kept.public) {
        None | Some(Public::Whole(false)) => BTreeSet::new(),
        Some(Public::Whole(true)) => BTreeSet::from([String::new()]),
        Some(Public::Prefixes(prefixes)) if prefixes.iter().all(|prefix| prefix.ends_with('/')) => {
            prefixes
        }
        Some(Public::Prefixes(_)) => return Err(invalid("A public prefix must end in a slash.")),
    };
    if wanted.listable == Some(true) && config.public.is_empty() {
        return Err(invalid("Only public objects can be listable."));
    }
    config.is_listable =
        wanted.listable.or(kept.listable) == Some(true) && !config.public.is_empty();
    config.allows_public_uploads = wanted.public_uploads.or(kept.public_uploads) == Some(true);
    // Pruning must not give effect to the public ACLs that an application has always sent.
    config.ignores_acls = wanted.ignore_acls.unwrap_or(config.ignores_acls);
    let policy = wanted
        .policy
        .or(kept.policy)
        .filter(|text| !text.is_empty())
        .map(|text| Policy::parse(name, &text));
    config.policy = policy
        .transpose()
        .map_err(|why| invalid(format!("The policy cannot be used: {why}.")))?;
    config.max_bytes = bytes_in(wanted.max_bytes.or(kept.max_bytes))?;
    config.max_objects = wanted.max_objects.or(kept.max_objects);
    config.is_uncompressed = wanted.compression.or(kept.compression) == Some(false);
    config.is_eventual = wanted
        .consistency
        .map_or(config.is_eventual, |mode| mode == Consistency::Eventual);
    config.versioning = wanted.versioning.or(config.versioning);
    config.lock = wanted.lock.or(config.lock);
    config.max_retention_days = wanted.max_retention_days.or(kept.max_retention_days);
    config.tags = wanted.tags.or(kept.tags).unwrap_or_default();
    config.cors = wanted
        .cors
        .or(kept.cors)
        .filter(|rules| !rules.is_empty())
        .map(CorsRules);
    config.lifecycle = lifecycle(
        wanted.lifecycle.or(kept.lifecycle).unwrap_or_default(),
        &config.lifecycle,
    )?;
    config.events = wanted.events.or(kept.events).unwrap_or_default();

    let default_days = config
        .lock
        .and_then(|lock| lock.default_retention)
        .map(|retention| retention.period.days());
    if !default_days
        .into_iter()
        .chain(config.max_retention_days.map(u64::from))
        .all(|days| (1..=MAX_DAYS).contains(&days))
    {
        return Err(invalid("A retention lasts from a day to 100 years."));
    }
    config
        .cors
        .iter()
        .try_for_each(CorsRules::check)
        .map_err(invalid)
}

/// The rules of access logs stay, because their files would otherwise never expire.
fn lifecycle(mut rules: Vec<Rule>, before: &Lifecycle) -> Result<Lifecycle, Error> {
    for kept in before
        .0
        .iter()
        .filter(|rule| rule.id.starts_with(RULE_PREFIX))
    {
        if rules.iter().all(|rule| rule.id != kept.id) {
            rules.push(kept.clone());
        }
    }
    for (number, rule) in (1..).zip(&mut rules) {
        rule.check_actions().map_err(invalid)?;
        if rule.id.is_empty() {
            rule.id = format!("rule-{number}");
        }
    }
    let rules = Lifecycle(rules.into());
    rules.check_limits().map(|()| rules).map_err(invalid)
}

/// Parses a size such as `10GiB`.
pub(crate) fn bytes_in(text: Option<String>) -> Result<Option<u64>, Error> {
    text.map(|text| {
        text.parse()
            .map(|Size(bytes)| bytes)
            .map_err(|why| invalid(format!("{why}.")))
    })
    .transpose()
}
