//! Lifecycle rules: when the versions and the unfinished uploads of a bucket expire.
//!
//! As in S3, a period ends at the first midnight (UTC) after its full days, and the earliest of
//! several rules applies.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::object::Tags;
use crate::object::lock::DAY;
use crate::record::json::is_default;
use crate::time::WallTime;

/// The id of the rule that `bucket set --keep-versions` maintains.
const KEEP_VERSIONS: &str = "keep-versions";
/// Most rules of a bucket, and most bytes in the id of a rule, as in S3.
const MAX_RULES: usize = 1000;
const MAX_ID: usize = 255;

/// The lifecycle rules of a bucket. They are shared, because most requests copy the settings of
/// their bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lifecycle(pub Arc<Vec<Rule>>);

/// One rule. It covers the versions that meet all of its filters.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rule {
    /// Its name, unique in its bucket.
    pub id: String,
    /// Whether it is switched off.
    #[serde(skip_serializing_if = "is_default")]
    pub is_disabled: bool,
    /// How the client wrote the filters, and expects them back.
    #[serde(skip_serializing_if = "is_default")]
    pub form: FilterForm,
    /// The beginning of the keys.
    #[serde(skip_serializing_if = "is_default")]
    pub prefix: Option<String>,
    /// The tags that a version must have.
    #[serde(skip_serializing_if = "is_default")]
    pub tags: Vec<(String, String)>,
    /// A version must have more bytes than this,
    #[serde(skip_serializing_if = "is_default")]
    pub larger_than: Option<u64>,
    /// and fewer than this.
    #[serde(skip_serializing_if = "is_default")]
    pub smaller_than: Option<u64>,
    /// A current version is deleted so many days after its upload,
    #[serde(skip_serializing_if = "is_default")]
    pub days: Option<u32>,
    /// or from this date on.
    #[serde(skip_serializing_if = "is_default")]
    pub date: Option<WallTime>,
    /// Whether a delete marker is removed as soon as it is all that is left of its key.
    #[serde(skip_serializing_if = "is_default")]
    pub removes_markers: Option<bool>,
    /// A version is destroyed so many days after it was replaced,
    #[serde(skip_serializing_if = "is_default")]
    pub noncurrent_days: Option<u32>,
    /// unless it is among so many of the newest replaced ones.
    #[serde(skip_serializing_if = "is_default")]
    pub noncurrent_kept: Option<u32>,
    /// A multipart upload is aborted so many days after it began.
    #[serde(skip_serializing_if = "is_default")]
    pub upload_days: Option<u32>,
}

/// Where the XML of a rule has its filters. It makes no difference to what expires.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum FilterForm {
    /// In `Filter`, with `And` only if there are several.
    #[default]
    Filter,
    /// In `And`, however few there are.
    And,
    /// There is no `Filter`, and the prefix is in the rule itself.
    Bare,
}

/// The place of a version among those of its key.
#[derive(Debug, Clone, Copy)]
pub enum Standing {
    /// The current version, which was uploaded then.
    Current(WallTime),
    /// A delete marker from that time, which is all that is left of its key.
    LastMarker(WallTime),
    /// A version that was replaced at that time. So many other replaced ones are newer.
    Noncurrent(WallTime, usize),
}

fn after(start: WallTime, days: u32) -> WallTime {
    WallTime((start.0 + u64::from(days) * DAY).next_multiple_of(DAY))
}

impl Lifecycle {
    /// Whether there is no rule.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks S3's limits on the number of rules, and on their ids and dates. The error is a
    /// sentence.
    pub fn check_limits(&self) -> Result<(), String> {
        if self.0.len() > MAX_RULES
            || BTreeSet::from_iter(self.0.iter().map(|rule| &rule.id)).len() < self.0.len()
        {
            Err(format!(
                "There may be at most {MAX_RULES} lifecycle rules, and each must have another id."
            ))
        } else if self.0.iter().any(|rule| {
            rule.id.len() > MAX_ID || rule.date.is_some_and(|date| !date.0.is_multiple_of(DAY))
        }) {
            Err(format!(
                "The id of a rule has at most {MAX_ID} bytes, and its date is a midnight in UTC."
            ))
        } else {
            Ok(())
        }
    }

    /// When a version of that key, size and tags expires, and by which rule.
    pub fn expiry(
        &self,
        key: &str,
        size: u64,
        tags: &Tags,
        standing: Standing,
    ) -> Option<(WallTime, &Rule)> {
        let covers = |rule: &&Rule| {
            rule.tags
                .iter()
                .all(|(name, value)| tags.0.get(name) == Some(value))
                && rule.larger_than.is_none_or(|least| size > least)
                && rule.smaller_than.is_none_or(|most| size < most)
        };
        self.rules_for(key)
            .filter(covers)
            .filter_map(|rule| Some((rule.expiry(standing)?, rule)))
            .min_by_key(|(due, _)| *due)
    }

    /// When a multipart upload for that key is aborted.
    pub fn upload_expiry(&self, key: &str, begun: WallTime) -> Option<WallTime> {
        self.rules_for(key)
            .filter_map(|rule| rule.upload_days)
            .min()
            .map(|days| after(begun, days))
    }

    /// Whether a rule may delete the current version of a key that begins with `prefix`.
    pub fn may_delete_under(&self, prefix: &str) -> bool {
        let mut deleting = self
            .0
            .iter()
            .filter(|rule| !rule.is_disabled && (rule.days.is_some() || rule.date.is_some()));
        deleting.any(|rule| prefix.starts_with(rule.prefix()) || rule.prefix().starts_with(prefix))
    }

    fn rules_for(&self, key: &str) -> impl Iterator<Item = &Rule> {
        self.0
            .iter()
            .filter(move |rule| !rule.is_disabled && key.starts_with(rule.prefix()))
    }

    /// For how many days all replaced versions are kept, if [`Self::keep_versions`] has set that.
    pub fn kept_days(&self) -> Option<u32> {
        self.0
            .iter()
            .find(|rule| rule.id == KEEP_VERSIONS && !rule.is_disabled)?
            .noncurrent_days
    }

    /// Sets the rule that destroys all replaced versions after so many days, or removes it.
    pub fn keep_versions(&mut self, days: Option<u32>) {
        let rules = Arc::make_mut(&mut self.0);
        rules.retain(|rule| rule.id != KEEP_VERSIONS);
        rules.extend(days.map(|_| Rule {
            id: KEEP_VERSIONS.to_owned(),
            noncurrent_days: days,
            removes_markers: Some(true),
            ..Rule::default()
        }));
    }
}

impl Rule {
    /// The beginning of the keys that it covers.
    pub fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Checks that its actions fit each other and its filters. The error is a sentence.
    pub fn check_actions(&self) -> Result<(), &'static str> {
        let periods = [self.days, self.noncurrent_days, self.upload_days];
        let has_action = periods.iter().any(Option::is_some)
            || self.date.is_some()
            || self.removes_markers.is_some();
        if !has_action || self.noncurrent_kept.is_some() && self.noncurrent_days.is_none() {
            Err("A rule needs an action, and NewerNoncurrentVersions needs NoncurrentDays.")
        } else if periods.contains(&Some(0)) || self.days.is_some() && self.date.is_some() {
            Err("A number of days must be positive, and excludes a date.")
        } else if self.upload_days.is_some()
            && (!self.tags.is_empty() || self.larger_than.or(self.smaller_than).is_some())
        {
            Err("A rule that aborts multipart uploads can filter only by prefix.")
        } else {
            Ok(())
        }
    }

    fn expiry(&self, standing: Standing) -> Option<WallTime> {
        match standing {
            Standing::LastMarker(_) if self.removes_markers == Some(true) => Some(WallTime(0)),
            Standing::Current(written) | Standing::LastMarker(written) => {
                self.date.or(self.days.map(|days| after(written, days)))
            }
            Standing::Noncurrent(replaced, newer) => self
                .noncurrent_days
                .filter(|_| newer >= self.noncurrent_kept.unwrap_or(0) as usize)
                .map(|days| after(replaced, days)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_rule_that_covers_a_version_decides_at_midnight() {
        let rule = |prefix: &str, days| Rule {
            prefix: Some(prefix.into()),
            days: Some(days),
            ..Rule::default()
        };
        let tagged = Tags([("kind".to_owned(), "scratch".to_owned())].into());
        let rules = Lifecycle(Arc::new(vec![
            rule("logs/", 30),
            Rule {
                larger_than: Some(100),
                ..rule("logs/", 7)
            },
            Rule {
                tags: Vec::from_iter(tagged.0.clone()),
                ..rule("", 2)
            },
            Rule {
                is_disabled: true,
                ..rule("", 1)
            },
            Rule {
                noncurrent_days: Some(3),
                noncurrent_kept: Some(2),
                ..Rule::default()
            },
        ]));
        let noon = WallTime(DAY / 2);
        let none = Tags::default();
        for ((key, size, tags), standing, day) in [
            (("logs/a", 100, &none), Standing::Current(noon), Some(31)),
            (("logs/a", 101, &none), Standing::Current(noon), Some(8)),
            (("other", 0, &tagged), Standing::Current(noon), Some(3)),
            (("other", 0, &none), Standing::Current(noon), None),
            (("other", 0, &none), Standing::Noncurrent(noon, 1), None),
            (("other", 0, &none), Standing::Noncurrent(noon, 2), Some(4)),
        ] {
            assert_eq!(
                rules
                    .expiry(key, size, tags, standing)
                    .map(|(due, _)| due.0),
                day.map(|day| day * DAY),
                "{key} {size} {standing:?}"
            );
        }
    }
}
