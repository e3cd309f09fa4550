//! Lifecycle rules: when the versions and the unfinished uploads of a bucket expire.
//!
//! As in S3, a period ends at the first midnight (UTC) after its full days, and the earliest of
//! several rules applies.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::is_default;
use crate::object::Tags;
use crate::object::lock::DAY;
use crate::time::WallTime;

/// The id of the rule that `bucket set --keep-versions` maintains.
const KEEP_VERSIONS: &str = "keep-versions";
/// Most rules of a bucket, and most bytes in the id of a rule, as in S3.
const MAX_RULES: usize = 1000;
const MAX_ID: usize = 255;
/// Most days or versions in a rule. It admits the 99999 that people write for "never", and keeps
/// every expiry within the years that a date in HTTP can have.
const MAX_NUMBER: u32 = 1_000_000;

/// The lifecycle rules of a bucket. They are shared, because most requests copy the settings of
/// their bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lifecycle(pub Arc<Vec<Rule>>);

/// One rule. It covers the versions that meet all of its filters.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rule {
    /// The rule's name, unique in its bucket.
    pub id: String,
    /// Whether the rule is switched off.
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
    /// A version must have more bytes than this.
    #[serde(skip_serializing_if = "is_default")]
    pub larger_than: Option<u64>,
    /// A version must have fewer bytes than this.
    #[serde(skip_serializing_if = "is_default")]
    pub smaller_than: Option<u64>,
    /// A current version is deleted this many days after its upload.
    #[serde(skip_serializing_if = "is_default")]
    pub days: Option<u32>,
    /// A current version is deleted from this date on.
    #[serde(skip_serializing_if = "is_default")]
    pub date: Option<WallTime>,
    /// Whether a delete marker is removed as soon as it is all that is left of its key.
    #[serde(skip_serializing_if = "is_default")]
    pub removes_markers: Option<bool>,
    /// A version is destroyed this many days after it was replaced.
    #[serde(skip_serializing_if = "is_default")]
    pub noncurrent_days: Option<u32>,
    /// This many of the newest replaced versions are exempt from `noncurrent_days`.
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
    /// The current version, with the time of its upload.
    Current(WallTime),
    /// A delete marker that is all that is left of its key, with the time of the delete.
    LastMarker(WallTime),
    /// A replaced version, with the time of its replacement and the number of newer replaced
    /// versions.
    Noncurrent(WallTime, usize),
}

/// Returns the end of a period of `days` days from `start`, rounded up to a midnight in UTC.
fn period_end(start: WallTime, days: u32) -> WallTime {
    WallTime((start.0 + u64::from(days) * DAY).next_multiple_of(DAY))
}

impl Lifecycle {
    /// Returns whether there is no rule.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks the limits on the number of rules, and on their ids, dates, numbers and tags. The
    /// error is a message for the client.
    pub fn check_limits(&self) -> Result<(), String> {
        let rules = self.0.as_slice();
        let distinct_ids: BTreeSet<&String> = rules.iter().map(|rule| &rule.id).collect();
        if rules.len() > MAX_RULES || distinct_ids.len() < rules.len() {
            return Err(format!(
                "There may be at most {MAX_RULES} lifecycle rules, and each must have another id."
            ));
        }
        for rule in rules {
            let is_date_valid = rule.date.is_none_or(|date| date.0.is_multiple_of(DAY));
            if rule.id.len() > MAX_ID || !is_date_valid {
                return Err(format!(
                    "The id of a rule has at most {MAX_ID} bytes, and its date is a midnight in \
                     UTC."
                ));
            }
            let numbers = [
                rule.days,
                rule.noncurrent_days,
                rule.noncurrent_kept,
                rule.upload_days,
            ];
            if numbers
                .into_iter()
                .flatten()
                .any(|number| number > MAX_NUMBER)
            {
                return Err(format!(
                    "A rule can count at most {MAX_NUMBER} days or versions."
                ));
            }
            Tags::checked(rule.tags.clone(), usize::MAX)?;
        }
        Ok(())
    }

    /// Returns the earliest time at which a version with this key, size and tags expires, and the
    /// rule that says so. Returns `None` if no rule expires the version.
    pub fn expiry(
        &self,
        key: &str,
        size: u64,
        tags: &Tags,
        standing: Standing,
    ) -> Option<(WallTime, &Rule)> {
        self.rules_for(key)
            .filter(|rule| rule.matches(size, tags))
            .filter_map(|rule| Some((rule.expiry(standing)?, rule)))
            .min_by_key(|(expiry, _)| *expiry)
    }

    /// Returns when a multipart upload for `key`, which began at `begun`, is aborted; `None` if no
    /// rule aborts it.
    pub fn upload_expiry(&self, key: &str, begun: WallTime) -> Option<WallTime> {
        let days = self
            .rules_for(key)
            .filter_map(|rule| rule.upload_days)
            .min()?;
        Some(period_end(begun, days))
    }

    /// Returns whether a rule may delete the current version of a key that begins with `prefix`.
    pub fn may_delete_under(&self, prefix: &str) -> bool {
        self.0.iter().any(|rule| {
            let deletes_current = rule.days.is_some() || rule.date.is_some();
            let overlaps = prefix.starts_with(rule.prefix()) || rule.prefix().starts_with(prefix);
            !rule.is_disabled && deletes_current && overlaps
        })
    }

    /// Returns the enabled rules whose prefix matches `key`.
    fn rules_for(&self, key: &str) -> impl Iterator<Item = &Rule> {
        self.0
            .iter()
            .filter(move |rule| !rule.is_disabled && key.starts_with(rule.prefix()))
    }

    /// Returns for how many days all replaced versions are kept, if [`Self::keep_versions`] has set
    /// that.
    pub fn kept_days(&self) -> Option<u32> {
        self.0
            .iter()
            .find(|rule| rule.id == KEEP_VERSIONS && !rule.is_disabled)?
            .noncurrent_days
    }

    /// Sets the rule that destroys all replaced versions after `days` days. `None` removes the
    /// rule.
    pub fn keep_versions(&mut self, days: Option<u32>) {
        let rules = Arc::make_mut(&mut self.0);
        rules.retain(|rule| rule.id != KEEP_VERSIONS);
        if days.is_some() {
            rules.push(Rule {
                id: KEEP_VERSIONS.to_owned(),
                noncurrent_days: days,
                removes_markers: Some(true),
                ..Rule::default()
            });
        }
    }
}

impl Rule {
    /// Returns the prefix of the keys that this rule covers.
    pub fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Checks that the rule's actions fit each other and its filters. The error is a message for
    /// the client.
    pub fn check_actions(&self) -> Result<(), &'static str> {
        let periods = [self.days, self.noncurrent_days, self.upload_days];
        let has_action = periods.iter().any(Option::is_some)
            || self.date.is_some()
            || self.removes_markers.is_some();
        let lacks_noncurrent_days =
            self.noncurrent_kept.is_some() && self.noncurrent_days.is_none();
        if !has_action || lacks_noncurrent_days {
            return Err(
                "A rule needs an action, and NewerNoncurrentVersions needs NoncurrentDays.",
            );
        }

        let has_days_and_date = self.days.is_some() && self.date.is_some();
        if periods.contains(&Some(0)) || has_days_and_date {
            return Err("A number of days must be positive, and excludes a date.");
        }

        let has_other_filters =
            !self.tags.is_empty() || self.larger_than.is_some() || self.smaller_than.is_some();
        if self.upload_days.is_some() && has_other_filters {
            return Err("A rule that aborts multipart uploads can filter only by prefix.");
        }
        Ok(())
    }

    /// Returns whether a version with this size and these tags passes the rule's filters, apart
    /// from the prefix.
    fn matches(&self, size: u64, tags: &Tags) -> bool {
        let has_tags = self
            .tags
            .iter()
            .all(|(name, value)| tags.0.get(name) == Some(value));
        has_tags
            && self.larger_than.is_none_or(|limit| size > limit)
            && self.smaller_than.is_none_or(|limit| size < limit)
    }

    /// Returns when this rule expires a version that passes its filters; `None` if it never does.
    fn expiry(&self, standing: Standing) -> Option<WallTime> {
        match standing {
            // A delete marker that is all that is left of its key can expire immediately.
            Standing::LastMarker(_) if self.removes_markers == Some(true) => Some(WallTime(0)),
            Standing::Current(written) | Standing::LastMarker(written) => match self.date {
                Some(date) => Some(date),
                None => Some(period_end(written, self.days?)),
            },
            Standing::Noncurrent(replaced, newer_versions) => {
                let kept_versions = self.noncurrent_kept.unwrap_or(0) as usize;
                if newer_versions < kept_versions {
                    return None;
                }
                Some(period_end(replaced, self.noncurrent_days?))
            }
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
