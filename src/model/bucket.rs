//! Buckets. The record with the GUID of a bucket's empty key holds its settings.
//!
//! Changes of the settings are ordered. They can still be concurrent, after two logs have met or
//! among the nodes of a guest. [`BucketSettings::of`] then decides, for the
//! leader and the APIs alike:
//!
//! 1. A bucket whose winner is a tombstone has no settings, whatever other versions say.
//! 2. Otherwise the stricter value of each setting applies.
//! 3. Provisional settings give way to any others, because nobody has chosen them. Only the first
//!    bucket of a name has provisional settings, so an old public version never opens a later
//!    bucket.
//! 4. The bucket that was created last gives the incarnation and the settings that have no stricter
//!    value. So a late change to a removed bucket revives no link, and expires no object of its
//!    successor.

pub mod access;
mod config;
pub mod cors;
pub mod events;
pub mod lifecycle;
pub mod site;

use serde::{Deserialize, Serialize};

pub use self::config::BucketConfig;
use crate::encryption::Encrypted;
use crate::grant::author::Authors;
use crate::grant::policy::MAX_POLICY;
use crate::is_default;
use crate::object::{ObjectError, check_place, has_forbidden_character};
use crate::record::Record;
use crate::record::json;
use crate::time::WallTime;

/// The largest [`BucketConfig`], in bytes of JSON, without its lifecycle rules and its policy. Most
/// requests read these settings.
pub const MAX_CONFIG: usize = 8 << 10;
/// The largest list of lifecycle rules, in bytes of JSON. It has room for S3's 1,000 rules.
pub const MAX_LIFECYCLE: usize = 256 << 10;

/// Distinguishes a bucket from earlier and later ones of the same name. Its creator draws it at
/// random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

/// The content of a bucket's record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketSettings {
    /// The name: see [`crate::object::is_bucket_name`].
    pub name: String,
    /// Identifies this bucket. It does not change until the bucket is removed.
    pub incarnation: Incarnation,
    /// When the bucket was created; `None` in the version that creates it, whose stamp tells that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created: Option<WallTime>,
    /// Whether this is the first bucket of its name, and was created with the defaults and never
    /// changed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_provisional: bool,
    /// What clients can change.
    pub config: BucketConfig,
    /// Who has made the grants in `config`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub authors: Option<Encrypted<Authors>>,
}

impl BucketSettings {
    /// Creates the settings of a new bucket.
    pub fn new(name: &str, incarnation: Incarnation, config: BucketConfig) -> Self {
        Self {
            name: name.to_owned(),
            incarnation,
            created: None,
            is_provisional: false,
            config,
            authors: None,
        }
    }

    /// Returns the settings in force, with the time of creation filled in; `None` if the bucket is
    /// unknown or removed. Concurrent versions are merged into the strictest settings.
    pub fn of(record: &Record) -> Option<Self> {
        // A bucket whose winner is a tombstone has no settings.
        record.winner()?.content.bucket()?;

        // Start with the settings of the bucket that was created last. The incarnation tells apart
        // buckets that have had the same name.
        let contenders = Self::contenders(record);
        let (created, incarnation) = contenders
            .clone()
            .map(|(written, settings)| (settings.creation_time(written), settings.incarnation))
            .max()?;
        let (_, newest) = contenders
            .clone()
            .find(|(_, settings)| settings.incarnation == incarnation)?;
        let mut merged = newest.clone();
        merged.created = Some(created);

        // Then take the stricter value of each setting. Provisional settings are only the defaults
        // of a new bucket, so they restrict nothing.
        for (_, other) in contenders {
            if !other.is_provisional && other.config != newest.config {
                merged.config = merged.config.restricted_by(&other.config);
            }
        }
        merged.config.is_eventual = Self::is_eventual(record);
        Some(merged)
    }

    /// Returns the concurrent settings in `record`, each with the time of its write. Provisional
    /// settings are left out, unless there are no others.
    ///
    /// Settings are provisional if they are the unchanged defaults of the first bucket of that
    /// name.
    fn contenders(record: &Record) -> impl Iterator<Item = (WallTime, &Self)> + Clone {
        let live = record.versions().iter().filter_map(|version| {
            let settings = version.content.bucket()?;
            Some((version.date().time, settings))
        });
        let are_all_provisional = live.clone().all(|(_, settings)| settings.is_provisional);
        live.filter(move |(_, settings)| are_all_provisional || !settings.is_provisional)
    }

    /// Returns when the bucket was created, given that these settings were written at `written`.
    /// The result is never later than the write.
    fn creation_time(&self, written: WallTime) -> WallTime {
        match self.created {
            Some(created) => created.min(written),
            None => written,
        }
    }

    /// Returns whether the bucket of `record` exists and is eventually consistent. If concurrent
    /// versions disagree, strong consistency wins, even if it is only the default of a new bucket.
    pub fn is_eventual(record: &Record) -> bool {
        let mut live = record
            .versions()
            .iter()
            .filter_map(|version| version.content.bucket());
        record.is_live() && live.all(|settings| settings.config.is_eventual)
    }

    /// Checks the bucket's name, the size of its settings, its public prefixes and its event rules.
    pub fn validate(&self) -> Result<(), ObjectError> {
        check_place(&self.name, "")?;

        let lifecycle_size = json::size(&self.config.lifecycle);
        // The bytes that encryption adds to the site do not count, so that a site may be as large
        // in a closed network as in an open one.
        let site_overhead = self.config.site.as_ref().map_or(0, |site| {
            (json::size(site) - site.settings.plain_size()).min(2 * MAX_CONFIG)
        });
        // The policy has a limit of its own. Escapes can double its size, and so can a merge with a
        // concurrent policy.
        let policy_size = json::size(&self.config.policy).min(4 * MAX_POLICY);
        let max_size = MAX_CONFIG + lifecycle_size + site_overhead + policy_size;
        if lifecycle_size > MAX_LIFECYCLE || json::size(&self.config) > max_size {
            return Err(ObjectError::SettingsTooLarge);
        }
        if self
            .config
            .public
            .iter()
            .any(|prefix| has_forbidden_character(prefix, b"\t"))
        {
            return Err(ObjectError::Key);
        }
        events::EventRule::check_all(&self.config.events).map_err(|_| ObjectError::Inconsistent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::object::Tags;
    use crate::stamp::Stamp;
    use crate::version::vector_clock::VectorClock;
    use crate::version::{Content, Version};

    fn bucket(incarnation: u64, is_public: bool) -> BucketSettings {
        let mut config = BucketConfig::default();
        config.set_public("", is_public);
        BucketSettings::new("app", Incarnation(incarnation), config)
    }

    /// The settings in force if these versions are concurrent, and the last one wins.
    fn resolved(versions: &[Option<&BucketSettings>]) -> Option<BucketSettings> {
        let mut record = Record::default();
        for (number, settings) in (1..).zip(versions) {
            let writer = NodeId::from_public_key(&[number; 32]);
            let stamp = Stamp::at(WallTime(number.into()));
            let content = settings.map_or(Content::Tombstone, |settings| {
                Content::Bucket(settings.clone().into())
            });
            record.insert(Version::new(
                stamp,
                writer,
                content,
                VectorClock::from_iter([(writer, stamp)]),
            ));
        }
        BucketSettings::of(&record)
    }

    #[test]
    fn provisional_settings_give_way_to_chosen_ones() {
        let provisional = BucketSettings {
            is_provisional: true,
            ..bucket(2, false)
        };
        let expected = BucketSettings {
            created: Some(WallTime(1)),
            ..bucket(1, true)
        };
        assert_eq!(
            resolved(&[Some(&bucket(1, true)), Some(&provisional)]),
            Some(expected)
        );
    }

    #[test]
    fn an_old_public_version_opens_neither_a_removed_bucket_nor_a_later_one() {
        assert_eq!(resolved(&[Some(&bucket(1, true)), None]), None);
        let later = resolved(&[Some(&bucket(1, true)), Some(&bucket(2, false))]).unwrap();
        assert_eq!(later.incarnation, Incarnation(2));
        assert!(!later.config.is_published());
    }

    #[test]
    fn a_late_change_to_a_removed_bucket_does_not_bring_its_incarnation_or_its_settings_back() {
        let mut changed = BucketSettings {
            created: Some(WallTime(0)),
            ..bucket(2, true)
        };
        changed.config.tags = Tags([("of".to_owned(), "the removed one".to_owned())].into());
        let expected = BucketSettings {
            created: Some(WallTime(1)),
            ..bucket(1, false)
        };
        assert_eq!(
            resolved(&[Some(&bucket(1, false)), Some(&changed)]),
            Some(expected)
        );
    }

    #[test]
    fn a_bucket_is_not_created_after_its_settings_were_written() {
        let settings = BucketSettings {
            created: Some(WallTime(u64::MAX)),
            ..bucket(1, false)
        };
        assert_eq!(
            resolved(&[Some(&settings)]).unwrap().created,
            Some(WallTime(1))
        );
    }

    #[test]
    fn settings_beyond_the_limit_are_refused() {
        let config = BucketConfig {
            tags: Tags([("name".to_owned(), "x".repeat(MAX_CONFIG))].into()),
            ..BucketConfig::default()
        };
        assert_eq!(
            BucketSettings::new("app", Incarnation(1), config).validate(),
            Err(ObjectError::SettingsTooLarge)
        );
    }
}
