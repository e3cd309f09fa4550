//! The settings of a bucket, and how they are stored in the system metadata of the bucket's object with the empty key.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::model::object::archive::{VERSIONING, Versioning};
use gossip_cdn_protocol::model::object::lock::{DAY, LockSettings};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::writes::consistency::{self, CONSISTENCY, EVENTUAL, INCARNATION};
use gossip_cdn_protocol::{BlobId, Stamp, StoreError, VectorClock, WallTime};
use gossip_cdn_store::Store;

use super::documents::{Document, MaxRetention, Policy, PublicAccessBlock};
use crate::Error;
use crate::auth::Denial;
use crate::sites::SiteSettings;

/// The entry that says when the bucket was created, in milliseconds since 1970. Only changed settings have it.
const CREATED: &str = "created";
/// The entry that makes the whole bucket public. Followed by a colon and a prefix, it makes that prefix public.
const PUBLIC: &str = "public";
/// The entry that allows everybody to list the public objects.
const LISTABLE: &str = "listable";
/// The entry with the quota of bytes.
const MAX_BYTES: &str = "max-bytes";
/// The entry with the quota of objects.
const MAX_OBJECTS: &str = "max-objects";

/// The settings of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BucketConfig {
    /// The key prefixes under which everybody may read objects. The empty prefix covers the whole bucket.
    pub public: BTreeSet<String>,
    /// Whether everybody may also list the public objects, and download them as a zip archive.
    pub is_listable: bool,
    /// The most bytes that the bucket may hold: see [`crate::quota`].
    pub max_bytes: Option<u64>,
    /// The most objects that the bucket may hold.
    pub max_objects: Option<u64>,
    /// Whether each node reads and writes the objects on its own, instead of in the order of the log.
    pub is_eventual: bool,
    /// Whether the bucket keeps versions; `None` if it never has.
    pub versioning: Option<Versioning>,
    /// The [`Document`]s, and entries that this release does not know. They are written back unchanged, so that a change
    /// at an older node does not erase the settings of a newer one.
    other: BTreeMap<String, String>,
}

/// The record of a bucket's settings, as this node has it.
pub(super) struct StoredSettings {
    /// The settings. They are the defaults if there is no record.
    pub(super) config: BucketConfig,
    /// When the bucket was created; `None` if it never was, or has been removed.
    pub(super) created: Option<WallTime>,
    /// See [`consistency::incarnation`].
    pub(super) incarnation: Stamp,
    /// The vector clock of the record.
    pub(super) clock: VectorClock,
}

impl StoredSettings {
    /// Reads the settings. Among concurrent versions, changed settings take precedence over defaults and deletes,
    /// and an object is public only if all changed versions say so. A removed bucket is private, and the settings of a
    /// bucket that was created again count as changed. So an old public version never opens a later bucket.
    pub(super) fn read(store: &Store, owner: OwnerId, bucket: &str) -> Result<Self, StoreError> {
        let record = store.blob(BlobId::of_key(owner, bucket, ""))?.unwrap_or_default();
        let live = record.versions().iter().filter_map(|version| Some((version.stamp.wall(), version.content.payload()?.object.as_ref()?)));
        let chosen = live.clone().map(|(written, object)| (written, &object.system_metadata)).min_by_key(|(_, entries)| entries.is_empty());
        let created = chosen
            .filter(|_| record.winning_hash().is_some())
            .map(|(written, entries)| entries.get(CREATED).and_then(|millis| millis.parse().ok()).map_or(written, WallTime).min(written));
        let changed = live.map(|(_, object)| &object.system_metadata).filter(|entries| !entries.is_empty());
        let mut config = changed.map(BucketConfig::decode).reduce(BucketConfig::restricted_by).unwrap_or_default();
        (config.is_eventual, config.versioning) = (consistency::is_eventual(&record), Versioning::of(&record));
        if created.is_none() {
            config.set_public("", false);
            config.other.clear();
        }
        Ok(Self { config, created, incarnation: consistency::incarnation(&record), clock: record.join() })
    }
}

impl BucketConfig {
    /// Whether everybody may read the object `key`, and so every object whose key starts with `key`.
    pub fn is_public(&self, key: &str) -> bool {
        self.has_public_prefix(key) && !self.access_block().ignore_acls || self.policy().read.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether a public prefix covers the key, whatever the policy and the public access block say.
    pub fn has_public_prefix(&self, key: &str) -> bool {
        self.public.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether everybody may list the keys that start with `prefix`.
    pub fn may_all_list(&self, prefix: &str) -> bool {
        let Policy { list, list_exactly, .. } = self.policy();
        self.is_listable && self.has_public_prefix(prefix) && !self.access_block().ignore_acls
            || list.iter().any(|allowed| prefix.starts_with(allowed))
            || list_exactly.iter().any(|allowed| allowed == prefix)
    }

    /// The prefixes under which everybody may read, by the settings or by the policy.
    pub fn public_prefixes(&self) -> BTreeSet<String> {
        self.public.iter().cloned().chain(self.policy().read).filter(|prefix| self.is_public(prefix)).collect()
    }

    /// The policy in force. It is empty if there is none.
    pub fn policy(&self) -> Policy {
        self.document().filter(|_| !self.access_block().ignore_policy).unwrap_or_default()
    }

    /// The public access block. By default it blocks nothing.
    pub fn access_block(&self) -> PublicAccessBlock {
        self.document().unwrap_or_default()
    }

    /// Whether every write adds a version.
    pub fn keeps_versions(&self) -> bool {
        self.versioning == Some(Versioning::Enabled)
    }

    /// The setting of that type, if the bucket has it.
    pub fn document<T: Document>(&self) -> Option<T> {
        serde_json::from_str(self.other.get(T::NAME)?).ok()
    }

    /// Sets or removes the setting of that type.
    pub fn set_document<T: Document>(&mut self, document: Option<&T>) {
        self.other.remove(T::NAME);
        self.other.extend(document.and_then(|document| Some((T::NAME.to_owned(), serde_json::to_string(document).ok()?))));
    }

    /// Checks that the settings `before` may become these. `may_be_strong` is false at a guest without a vote.
    pub(super) fn check_change(&self, before: &Self, may_be_strong: bool) -> Result<(), Error> {
        let (block, refuse) = (before.access_block(), |why: &str| Err(Error::BucketState(why.to_owned())));
        let opens = self.public.iter().any(|prefix| !before.has_public_prefix(prefix)) || self.is_listable && !before.is_listable;
        let is_site = self.document::<SiteSettings>().is_some();
        let opens = opens || is_site && before.document::<SiteSettings>().is_none();
        if block.block_acls && opens || block.block_policy && self.document::<Policy>().is_some_and(|new| Some(new) != before.document()) {
            Err(Denial::PublicAccessBlocked.into())
        } else if self.versioning.is_some() && (self.is_eventual || !may_be_strong) {
            refuse("Only a strong bucket can keep versions, and a bucket that has kept versions stays strong.")
        } else if is_site && (self.is_eventual || !may_be_strong) {
            refuse("Only a strong bucket can be a site with releases.")
        } else if self.document::<LockSettings>().is_some() && !self.keeps_versions() {
            refuse("Object lock needs versioning to be enabled, and to stay so.")
        } else if self.default_retention_is_too_long() {
            refuse("The default retention cannot be longer than the bucket's longest retention. Shorten it, or raise --max-retention.")
        } else {
            Ok(())
        }
    }

    fn default_retention_is_too_long(&self) -> bool {
        let default = self.document::<LockSettings>().and_then(|settings| settings.retention(WallTime(0)));
        default.zip(self.document::<MaxRetention>()).is_some_and(|(default, longest)| default.until.0 > u64::from(longest.days) * DAY)
    }

    /// Resolves concurrent changes. An object is public or listable only if both say so. The lower quota applies.
    fn restricted_by(mut self, other: Self) -> Self {
        self.other
            .retain(|name, policy| ![Policy::NAME, SiteSettings::NAME].contains(&name.as_str()) || other.other.get(name) == Some(policy));
        let public = self
            .public
            .union(&other.public)
            .filter(|prefix| self.has_public_prefix(prefix) && other.has_public_prefix(prefix))
            .cloned()
            .collect();
        let lower = |one: Option<u64>, other: Option<u64>| one.into_iter().chain(other).min();
        let (max_bytes, max_objects) = (lower(self.max_bytes, other.max_bytes), lower(self.max_objects, other.max_objects));
        Self { public, is_listable: self.is_listable && other.is_listable, max_bytes, max_objects, ..self }
    }

    pub(crate) fn has_quota(&self) -> bool {
        self.max_bytes.is_some() || self.max_objects.is_some()
    }

    /// Makes everything under a prefix public or private. A wider prefix that is public stays public.
    pub fn set_public(&mut self, prefix: &str, is_public: bool) {
        self.public.retain(|held| !held.starts_with(prefix));
        if is_public && !self.has_public_prefix(prefix) {
            self.public.insert(prefix.to_owned());
        }
        // A bucket that is made public again later must not be listable by surprise.
        self.is_listable &= !self.public.is_empty();
    }

    fn decode(entries: &BTreeMap<String, String>) -> Self {
        let mut config = Self::default();
        for (name, value) in entries {
            match name.split_once(':').unwrap_or((name, "")) {
                // These are read from the record as a whole.
                (CREATED | INCARNATION | CONSISTENCY | VERSIONING, "") => {}
                (PUBLIC, prefix) => drop(config.public.insert(prefix.to_owned())),
                (LISTABLE, "") => config.is_listable = true,
                (MAX_BYTES, "") => config.max_bytes = value.parse().ok(),
                (MAX_OBJECTS, "") => config.max_objects = value.parse().ok(),
                _ => drop(config.other.insert(name.clone(), value.clone())),
            }
        }
        config
    }

    /// The entries of a new bucket. The first bucket of a name has none if its settings are the defaults.
    pub(super) fn encode_new(self, incarnation: Stamp) -> BTreeMap<String, String> {
        let is_plain = self == Self::default() && incarnation == Stamp::default();
        // Reading takes the earlier of this creation time and the time of the write.
        if is_plain { BTreeMap::new() } else { self.encode(WallTime(u64::MAX), incarnation) }
    }

    pub(super) fn encode(self, created: WallTime, incarnation: Stamp) -> BTreeMap<String, String> {
        let public = self.public.iter().map(|prefix| if prefix.is_empty() { PUBLIC.to_owned() } else { format!("{PUBLIC}:{prefix}") });
        let flags = public.chain(self.is_listable.then(|| LISTABLE.to_owned())).map(|name| (name, String::new()));
        let numbers = [(CREATED, Some(created.0)), (MAX_BYTES, self.max_bytes), (MAX_OBJECTS, self.max_objects)];
        let numbers = numbers.into_iter().filter_map(|(name, number)| Some((name.to_owned(), number?.to_string())));
        let mode = self.is_eventual.then(|| (CONSISTENCY.to_owned(), EVENTUAL.to_owned()));
        let incarnation = (incarnation != Stamp::default()).then(|| (INCARNATION.to_owned(), incarnation.to_string()));
        let versioning = self.versioning.map(|state| (VERSIONING.to_owned(), state.name().to_owned()));
        flags.chain(numbers).chain(mode).chain(versioning).chain(incarnation).chain(self.other).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn a_change_of_the_settings_keeps_the_entries_that_this_release_does_not_know() {
        let mut config = BucketConfig::decode(&entries(&[("created", "7"), ("public", ""), ("listable", ""), ("replication", "on")]));
        assert!(config.is_public("a") && config.is_listable);
        config.set_public("", false);
        assert_eq!(config.encode(WallTime(7), Stamp::default()), entries(&[("created", "7"), ("replication", "on")]));
    }

    #[test]
    fn a_concurrent_change_of_the_quota_does_not_make_a_private_bucket_public_again() {
        let config = |pairs| BucketConfig::decode(&entries(pairs));
        let limited = BucketConfig { max_bytes: Some(9), ..config(&[("public", ""), ("listable", "")]) };
        for narrowed in [config(&[]), config(&[("public:img/", "")])] {
            let expected = BucketConfig { max_bytes: Some(9), ..narrowed.clone() };
            assert_eq!(limited.clone().restricted_by(narrowed.clone()), expected);
            assert_eq!(narrowed.restricted_by(limited.clone()), expected);
        }
        assert_eq!(BucketConfig { max_bytes: Some(100), ..limited.clone() }.restricted_by(limited.clone()), limited);
    }

    #[test]
    fn a_public_prefix_opens_only_the_keys_under_it() {
        let mut config = BucketConfig::default();
        config.set_public("img/", true);
        let config = BucketConfig::decode(&config.encode(WallTime(7), Stamp::default()));
        assert_eq!(["img/a", "img/", "img", "", "a/img/"].map(|key| config.is_public(key)), [true, true, false, false, false]);
    }
}
