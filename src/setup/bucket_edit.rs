//! Edits of single settings of a bucket, as the console's forms make them (proposal 0051).
//!
//! 1. An edit names the value that its author has seen. It is refused if the setting has another.
//! 2. Unlike a setup, an edit can reset any one setting to its default.
//! 3. Only the values that change are checked, so an old value never blocks another setting.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::bucket::lifecycle::Lifecycle;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_service::Error;
use gossip_cdn_service::buckets::BucketConfig;
use gossip_cdn_service::webhooks::check_rules;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::buckets::{build_lifecycle, check_retention, parse_policy};

/// The settings that can be edited, each with the action by which S3 changes it.
const SETTINGS: [(&str, Action); 19] = [
    ("public", Action::PutBucketAcl),
    ("is_listable", Action::PutBucketAcl),
    ("allows_public_uploads", Action::PutBucketAcl),
    ("ignores_acls", Action::PutBucketAcl),
    ("policy", Action::PutBucketPolicy),
    ("public_access_block", Action::PutBucketPublicAccessBlock),
    ("cors", Action::PutBucketCORS),
    ("max_bytes", Action::Admin),
    ("max_objects", Action::Admin),
    ("is_eventual", Action::Admin),
    ("versioning", Action::PutBucketVersioning),
    ("lock", Action::PutBucketObjectLockConfiguration),
    (
        "max_retention_days",
        Action::PutBucketObjectLockConfiguration,
    ),
    ("lifecycle", Action::PutLifecycleConfiguration),
    ("encryption", Action::PutEncryptionConfiguration),
    ("is_uncompressed", Action::Admin),
    ("trash", Action::Admin),
    ("events", Action::PutBucketNotification),
    ("tags", Action::PutBucketTagging),
];

/// The actions by which S3 reads these settings.
pub const READ_ACTIONS: [Action; 10] = [
    Action::GetBucketAcl,
    Action::GetBucketCORS,
    Action::GetBucketNotification,
    Action::GetBucketObjectLockConfiguration,
    Action::GetBucketPolicy,
    Action::GetBucketPublicAccessBlock,
    Action::GetBucketTagging,
    Action::GetBucketVersioning,
    Action::GetEncryptionConfiguration,
    Action::GetLifecycleConfiguration,
];

/// Changes of settings, by the names of the settings. They are made together or not at all.
#[derive(Debug, Deserialize)]
pub struct BucketEdit(BTreeMap<String, Change>);

/// The change of one setting. `null` stands for its default.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Change {
    // This makes both fields required. A forgotten `to` would otherwise reset the setting.
    #[serde(deserialize_with = "Value::deserialize")]
    from: Value,
    #[serde(deserialize_with = "Value::deserialize")]
    to: Value,
}

/// Returns every setting of `config` that can be edited, by its name. A default is `null`.
pub fn editable_settings(config: &BucketConfig) -> Result<Map<String, Value>, Error> {
    let mut stored = fields_of(config)?;
    let mut settings = Map::new();
    for (name, _) in SETTINGS {
        settings.insert(name.to_owned(), stored.remove(name).unwrap_or_default());
    }
    Ok(settings)
}

impl BucketEdit {
    /// Returns the S3 action that corresponds to each setting of this edit, such as
    /// `PutBucketPolicy`. Fails if the edit names a setting that cannot be edited.
    pub fn actions(&self) -> Result<Vec<Action>, Error> {
        let mut actions = Vec::new();
        for (name, change) in &self.0 {
            let Some((_, action)) = SETTINGS.iter().find(|(known, _)| known == name) else {
                let known = SETTINGS.map(|(known, _)| known).join(", ");
                return Err(invalid(format!(
                    "{name:?} is not a setting that can be edited. These are: {known}."
                )));
            };
            let is_removal = change.to.is_null() && !change.from.is_null();
            if *action == Action::PutBucketPolicy && is_removal {
                actions.push(Action::DeleteBucketPolicy);
            } else {
                actions.push(*action);
            }
        }
        Ok(actions)
    }

    /// Returns the new values, for the audit trail.
    pub fn summary(&self) -> String {
        let mut values = Vec::new();
        for (name, change) in &self.0 {
            if change.from != change.to {
                values.push(format!("{name}={}", change.to));
            }
        }
        values.join("; ")
    }

    /// Applies the edit to the `config` of `bucket`. Fails, and leaves `config` as it is, if a
    /// value is not valid, or if a setting no longer has the value that the author has seen.
    pub fn apply(
        &self,
        bucket: &str,
        owner: &OwnerSettings,
        config: &mut BucketConfig,
    ) -> Result<(), Error> {
        // Called only for its error, if the edit names a field that is not an editable setting.
        self.actions()?;
        let mut after = config.clone();
        for (name, change) in &self.0 {
            after = with_value(&after, name, &change.to)?;
        }
        // If the settings have the new values already, as after a retry, that is no conflict.
        if after == *config {
            return Ok(());
        }
        for (name, change) in &self.0 {
            // Parsed settings are compared, because one value can have several forms in JSON.
            let as_author_saw_it = with_value(config, name, &change.from)?;
            if as_author_saw_it != *config {
                let why = format!(
                    "Somebody has changed the setting {name} in the meantime, so nothing was \
                     saved. Read the settings again."
                );
                return Err(Error::Conflict("settings-changed", why));
            }
        }

        check_access(bucket, config, &after)?;
        check_protection(config, &after)?;
        if after.events != config.events {
            check_rules(owner, &after.events)?;
        }
        if after.lifecycle != config.lifecycle {
            // Give each rule an id. The empty lifecycle means that no old rule is carried over.
            let Lifecycle(rules) = &after.lifecycle;
            after.lifecycle = build_lifecycle(rules.to_vec(), &Lifecycle::default());
        }
        *config = after;
        Ok(())
    }
}

/// Returns the fields of `config` that differ from their defaults.
fn fields_of(config: &BucketConfig) -> Result<Map<String, Value>, Error> {
    serde_json::to_value(config)
        .and_then(serde_json::from_value)
        .map_err(Error::internal)
}

/// Returns a copy of `config` in which the setting `name` has `value`, or its default for `null`.
fn with_value(config: &BucketConfig, name: &str, value: &Value) -> Result<BucketConfig, Error> {
    let mut fields = fields_of(config)?;
    if value.is_null() {
        fields.remove(name);
    } else {
        fields.insert(name.to_owned(), value.clone());
    }
    serde_json::from_value(fields.into())
        .map_err(|why| invalid(format!("The setting {name} is not valid: {why}.")))
}

/// Checks the public prefixes, the policy and the CORS rules, as far as they change. Also checks
/// that a listable bucket has public files.
fn check_access(bucket: &str, before: &BucketConfig, after: &BucketConfig) -> Result<(), Error> {
    let mut new_prefixes = after.public.difference(&before.public);
    if new_prefixes.any(|prefix| !is_folder(prefix)) {
        return Err(invalid(
            "A public folder must end in a slash. Otherwise images would also cover \
             images-private/.",
        ));
    }
    if after.is_listable && after.public.is_empty() {
        return Err(invalid(
            "Only public files can be listable. Make the bucket or a folder public, or forbid \
             listing.",
        ));
    }
    if let Some(policy) = &after.policy
        && after.policy != before.policy
    {
        parse_policy(bucket, policy.text())?;
    }
    if let Some(cors) = &after.cors
        && after.cors != before.cors
    {
        cors.check().map_err(invalid)?;
        let mut rules = cors.0.iter();
        if cors.0.is_empty() || rules.any(|it| it.origins.is_empty() || it.methods.is_empty()) {
            return Err(invalid(
                "CORS needs at least one rule, and each rule needs an origin and a method.",
            ));
        }
    }
    Ok(())
}

/// Checks that versioning and object lock do not end, as in S3, and that retentions are in range.
fn check_protection(before: &BucketConfig, after: &BucketConfig) -> Result<(), Error> {
    if before.versioning.is_some() && after.versioning.is_none() {
        let why = "A bucket that has kept versions can only suspend that.";
        return Err(Error::BucketState(why.to_owned()));
    }
    if before.lock.is_some() && after.lock.is_none() {
        let why = "Object lock cannot be turned off. Its default retention can be removed.";
        return Err(Error::BucketState(why.to_owned()));
    }
    check_retention(after)
}

fn invalid(why: impl Into<String>) -> Error {
    Error::Invalid("bad-settings", why.into())
}
