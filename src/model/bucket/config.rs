//! The settings of a bucket that clients can change, and what they allow.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::access::PublicAccessBlock;
use super::cors::CorsRules;
use super::events::EventRule;
use super::lifecycle::Lifecycle;
use super::site::{FileSource, StoredSite};
use crate::grant::policy::{Action, Policy, Query, Requester, Target, Truth, decide};
use crate::is_default;
use crate::object::archive::Versioning;
use crate::object::import::ImportState;
use crate::object::lock::LockSettings;
use crate::object::{Acl, Object, Tags};
use crate::trash::TrashPeriod;

/// The settings of a bucket. By default it is private and strong, and has no rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BucketConfig {
    /// The key prefixes under which everybody may read objects. The empty prefix covers the whole
    /// bucket.
    #[serde(skip_serializing_if = "is_default")]
    pub public: BTreeSet<String>,
    /// Whether everybody may also list the public objects, and download them as a zip archive.
    #[serde(skip_serializing_if = "is_default")]
    pub is_listable: bool,
    /// Whether whoever may upload an object may also make it public.
    #[serde(skip_serializing_if = "is_default")]
    pub allows_public_uploads: bool,
    /// Whether the ACLs that S3 clients send are accepted and not stored, as at MinIO. Stored ACLs
    /// still apply.
    #[serde(skip_serializing_if = "is_default")]
    pub ignores_acls: bool,
    /// The policy. The public access block may suspend what it allows everybody.
    #[serde(skip_serializing_if = "is_default")]
    pub policy: Option<Policy>,
    /// The public access block as it was set. See [`Self::access_block`].
    #[serde(skip_serializing_if = "is_default")]
    pub public_access_block: Option<PublicAccessBlock>,
    /// The CORS rules, which replace the node's own headers.
    #[serde(skip_serializing_if = "is_default")]
    pub cors: Option<CorsRules>,
    /// The site of the bucket's name.
    #[serde(skip_serializing_if = "is_default")]
    pub site: Option<StoredSite>,
    /// The most bytes that the bucket may hold.
    #[serde(skip_serializing_if = "is_default")]
    pub max_bytes: Option<u64>,
    /// The most objects that the bucket may hold.
    #[serde(skip_serializing_if = "is_default")]
    pub max_objects: Option<u64>,
    /// Whether each node reads and writes the objects on its own, instead of in the order of the
    /// log.
    #[serde(skip_serializing_if = "is_default")]
    pub is_eventual: bool,
    /// Whether the bucket keeps versions; `None` if it never has.
    #[serde(skip_serializing_if = "is_default")]
    pub versioning: Option<Versioning>,
    /// Present if the bucket's objects can be locked.
    #[serde(skip_serializing_if = "is_default")]
    pub lock: Option<LockSettings>,
    /// The longest retention that anybody may give a version, in days from the time of the request.
    #[serde(skip_serializing_if = "is_default")]
    pub max_retention_days: Option<u16>,
    /// The lifecycle rules.
    #[serde(skip_serializing_if = "is_default")]
    pub lifecycle: Lifecycle,
    /// What a client has sent with these rules as `x-amz-transition-default-minimum-object-size`,
    /// and expects back.
    #[serde(skip_serializing_if = "is_default")]
    pub transition_minimum: Option<String>,
    /// Whether all new objects are encrypted; `None` if the settings of the owner decide.
    #[serde(skip_serializing_if = "is_default")]
    pub encryption: Option<bool>,
    /// Whether new objects are stored as they are, even if compression would save space.
    #[serde(skip_serializing_if = "is_default")]
    pub is_uncompressed: bool,
    /// How long deleted and overwritten objects stay in the trash; `None` if the settings of the
    /// owner decide.
    #[serde(skip_serializing_if = "is_default")]
    pub trash: Option<TrashPeriod>,
    /// Which events go to which webhooks.
    #[serde(skip_serializing_if = "is_default")]
    pub events: Vec<EventRule>,
    /// Present if objects were imported into the bucket.
    #[serde(skip_serializing_if = "is_default")]
    pub import: Option<ImportState>,
    /// The tags of the bucket.
    #[serde(skip_serializing_if = "is_default")]
    pub tags: Tags,
}

impl BucketConfig {
    /// Returns whether a client without a key may do `action` on `target`, in all, some or no
    /// circumstances. `acl` is that of the object.
    pub fn allows_everybody(&self, action: Action, target: Target<'_>, acl: Option<Acl>) -> Truth {
        let query = Query {
            action,
            target,
            bucket: self,
            acl,
            circumstances: None,
        };
        let without_key = Requester::default();
        decide(&query, &without_key).allowed
    }

    /// Returns whether everybody may read `object` if it is the current version of its key.
    pub fn publishes(&self, object: &Object) -> Truth {
        let target = Target::Object(&object.bucket, &object.key);
        self.allows_everybody(Action::GetObject, target, object.acl)
    }

    /// Returns whether everybody may read all, some or none of the objects under `prefix` in the
    /// bucket `name`, unless they have an ACL.
    pub fn publishes_folder(&self, name: &str, prefix: &str) -> Truth {
        self.allows_everybody(Action::GetObject, Target::Folder(name, prefix), None)
    }

    /// Returns whether everybody may read this version of an object, whatever the circumstances of
    /// the request. An archived version also needs `s3:GetObjectVersion`.
    pub fn is_public_version(&self, object: &Object) -> bool {
        let target = Target::Object(&object.bucket, &object.key);
        let allows = |action| self.allows_everybody(action, target, object.acl) == Truth::Yes;
        allows(Action::GetObject) && (!object.is_archived || allows(Action::GetObjectVersion))
    }

    /// Returns whether a public prefix covers the key, whatever the policy and the public access
    /// block say.
    pub fn has_public_prefix(&self, key: &str) -> bool {
        self.public.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns the prefixes of the bucket `name` that the settings or the policy open to everybody,
    /// if only in part or under a condition.
    pub fn public_prefixes(&self, name: &str) -> BTreeSet<String> {
        let mut prefixes = BTreeSet::new();
        if !self.access_block().ignore_acls {
            prefixes.clone_from(&self.public);
        }
        if let Some(policy) = &self.policy
            && !self.access_block().ignore_policy
        {
            prefixes.extend(policy.public_prefixes(name));
        }
        // Drop each prefix that a `Deny` closes completely.
        prefixes.retain(|prefix| self.publishes_folder(name, prefix) != Truth::No);
        prefixes
    }

    /// Returns the public access block in force. By default it blocks nothing.
    pub fn access_block(&self) -> PublicAccessBlock {
        self.public_access_block.unwrap_or_default()
    }

    /// Returns whether this bucket is a site that serves releases.
    pub fn has_releases(&self) -> bool {
        self.site
            .as_ref()
            .is_some_and(|site| site.files == FileSource::Releases)
    }

    /// Returns whether the settings make any object public, or would do so without the public
    /// access block.
    pub fn is_published(&self) -> bool {
        !self.public.is_empty() || self.has_public_policy() || self.site.is_some()
    }

    /// Returns whether the policy allows everybody something, or would do so without the public
    /// access block.
    pub fn has_public_policy(&self) -> bool {
        self.policy.as_ref().is_some_and(Policy::is_public)
    }

    /// Returns whether an import into the bucket is running.
    pub fn is_importing(&self) -> bool {
        self.import.as_ref().is_some_and(|import| import.is_running)
    }

    /// Returns the lifecycle rules, unless there are none, or an import suspends them.
    pub fn lifecycle_in_force(&self) -> Option<&Lifecycle> {
        if self.lifecycle.is_empty() || self.is_importing() {
            return None;
        }
        Some(&self.lifecycle)
    }

    /// Returns whether every write adds a version.
    pub fn keeps_versions(&self) -> bool {
        self.versioning == Some(Versioning::Enabled)
    }

    /// Returns whether the bytes or the objects are limited.
    pub fn has_quota(&self) -> bool {
        self.max_bytes.is_some() || self.max_objects.is_some()
    }

    /// Makes everything under a prefix public or private. A wider prefix that is public stays
    /// public.
    pub fn set_public(&mut self, prefix: &str, is_public: bool) {
        // Remove the prefix itself and all narrower ones, which this call overrides.
        self.public.retain(|existing| !existing.starts_with(prefix));
        if is_public && !self.has_public_prefix(prefix) {
            self.public.insert(prefix.to_owned());
        }
        // A bucket that is made public again later must not be listable by surprise.
        if self.public.is_empty() {
            self.is_listable = false;
        }
    }

    /// Merges two concurrent configurations into the stricter one. A setting that opens the bucket
    /// must be in both, and a setting that protects it may be in either. The remaining settings are
    /// taken from `self`.
    pub(super) fn restricted_by(self, other: &Self) -> Self {
        // Keep the prefixes that both configurations make public, by themselves or by a wider one.
        let public = self
            .public
            .union(&other.public)
            .filter(|prefix| self.has_public_prefix(prefix) && other.has_public_prefix(prefix))
            .cloned()
            .collect();

        let lock = combine(self.lock, other.lock, |ours, theirs| {
            std::cmp::max_by_key(ours, theirs, LockSettings::strictness)
        });

        // The limit on retentions must allow the default retention.
        let mut max_retention_days =
            combine(self.max_retention_days, other.max_retention_days, u16::min);
        if let Some(limit) = &mut max_retention_days
            && let Some(retention) = lock.and_then(|lock| lock.default_retention)
        {
            let default_days = u16::try_from(retention.period.days()).unwrap_or(u16::MAX);
            *limit = default_days.max(*limit);
        }

        Self {
            public,
            is_listable: self.is_listable && other.is_listable,
            allows_public_uploads: self.allows_public_uploads && other.allows_public_uploads,
            ignores_acls: self.ignores_acls || other.ignores_acls,
            policy: Policy::stricter(self.policy.as_ref(), other.policy.as_ref()),
            public_access_block: combine(
                self.public_access_block,
                other.public_access_block,
                PublicAccessBlock::or,
            ),
            cors: self.cors,
            site: keep_if_equal(self.site, other.site.as_ref()),
            max_bytes: combine(self.max_bytes, other.max_bytes, u64::min),
            max_objects: combine(self.max_objects, other.max_objects, u64::min),
            is_eventual: self.is_eventual && other.is_eventual,
            versioning: self.versioning.max(other.versioning),
            lock,
            max_retention_days,
            lifecycle: self.lifecycle,
            transition_minimum: self.transition_minimum,
            encryption: stricter_encryption(self.encryption, other.encryption),
            is_uncompressed: self.is_uncompressed,
            // The longer period wins. A bucket without one counts as having the usual period.
            trash: std::cmp::max_by_key(self.trash, other.trash, |period| {
                period.unwrap_or_default()
            }),
            events: self.events,
            import: self.import,
            tags: self.tags,
        }
    }
}

/// Returns the stricter of two settings of encryption. The order is `Some(true)`, `None`,
/// `Some(false)`: `None` leaves the choice to the owner's settings, which may turn encryption on.
fn stricter_encryption(ours: Option<bool>, theirs: Option<bool>) -> Option<bool> {
    match (ours, theirs) {
        (Some(true), _) | (_, Some(true)) => Some(true),
        (None, _) | (_, None) => None,
        (Some(false), Some(false)) => Some(false),
    }
}

/// Merges two values of an optional setting with `merge`. If only one value is set, returns that
/// one.
fn combine<T>(ours: Option<T>, theirs: Option<T>, merge: impl FnOnce(T, T) -> T) -> Option<T> {
    match (ours, theirs) {
        (Some(ours), Some(theirs)) => Some(merge(ours, theirs)),
        (ours, theirs) => ours.or(theirs),
    }
}

/// Returns an optional setting only if both sides have the same value.
fn keep_if_equal<T: PartialEq>(ours: Option<T>, theirs: Option<&T>) -> Option<T> {
    if ours.as_ref() == theirs { ours } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn public(prefix: &str) -> BucketConfig {
        let mut config = BucketConfig::default();
        config.set_public(prefix, true);
        config
    }

    #[test]
    fn a_concurrent_change_of_the_quota_does_not_make_a_private_bucket_public_again() {
        let limited = BucketConfig {
            max_bytes: Some(9),
            is_listable: true,
            ..public("")
        };
        for narrowed in [BucketConfig::default(), public("img/")] {
            let expected = BucketConfig {
                max_bytes: Some(9),
                ..narrowed.clone()
            };
            assert_eq!(limited.clone().restricted_by(&narrowed), expected);
            assert_eq!(narrowed.restricted_by(&limited), expected);
        }
        assert_eq!(
            BucketConfig {
                max_bytes: Some(100),
                ..limited.clone()
            }
            .restricted_by(&limited),
            limited
        );
    }

    #[test]
    fn a_concurrent_change_removes_no_access_block_versioning_or_lock() {
        let protected = BucketConfig {
            public_access_block: Some(PublicAccessBlock {
                ignore_acls: true,
                ..PublicAccessBlock::default()
            }),
            versioning: Some(Versioning::Enabled),
            lock: Some(LockSettings::default()),
            ..BucketConfig::default()
        };
        let open = BucketConfig {
            public_access_block: Some(PublicAccessBlock::default()),
            versioning: Some(Versioning::Suspended),
            allows_public_uploads: true,
            ..BucketConfig::default()
        };
        for other in [open, BucketConfig::default()] {
            assert_eq!(protected.clone().restricted_by(&other), protected);
            assert_eq!(other.restricted_by(&protected), protected);
        }
    }

    #[test]
    fn a_public_prefix_opens_only_the_keys_under_it() {
        let config = public("img/");
        assert_eq!(
            ["img/a", "img/", "img", "", "a/img/"]
                .map(|key| config.is_public_version(&Object::new("box", key))),
            [true, true, false, false, false]
        );
    }

    #[test]
    fn the_stricter_of_two_concurrent_default_retentions_applies() {
        use crate::object::lock::{DefaultRetention, LockMode, Period};

        let locked = |default_retention| BucketConfig {
            lock: Some(LockSettings { default_retention }),
            ..BucketConfig::default()
        };
        let retaining = |mode, period| locked(Some(DefaultRetention { mode, period }));
        let ascending = [
            BucketConfig::default(),
            locked(None),
            retaining(LockMode::Governance, Period::Years(9)),
            retaining(LockMode::Compliance, Period::Years(1)),
            retaining(LockMode::Compliance, Period::Days(400)),
        ];
        for [weaker, stricter] in ascending.array_windows() {
            assert_eq!(&weaker.clone().restricted_by(stricter), stricter);
            assert_eq!(&stricter.clone().restricted_by(weaker), stricter);
        }
        let limited = BucketConfig {
            max_retention_days: Some(30),
            ..locked(None)
        };
        assert_eq!(
            limited.restricted_by(&ascending[4]).max_retention_days,
            Some(400)
        );
    }
}
