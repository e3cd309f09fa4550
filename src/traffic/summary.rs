//! What is known about the requests for one subject in one period. Summaries of workers, periods
//! and nodes are merged in the same way. The counts are exact, and the lists have a bounded error.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_cdn_schema::site::traffic::{Counts, Subject};
use serde::{Deserialize, Serialize};

use crate::top::Top;

/// How many values a list keeps. A value with more than `1 / CAPACITY` of the requests is always
/// among them.
pub(crate) const CAPACITY: usize = 512;

/// The counts and the lists of the requests for one subject in one period.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Summary {
    pub(crate) counts: Counts,
    pub(crate) statuses: BTreeMap<u16, u64>,
    /// The responses of origins, by their latency in milliseconds, rounded up to three significant
    /// bits.
    latencies: BTreeMap<u64, u64>,
    pub(crate) lists: BTreeMap<List, Top>,
    pub(crate) dropped_log_lines: u64,
}

/// The property of requests whose most frequent values a list keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum List {
    Results,
    Reasons,
    Paths,
    MissedPaths,
    Referrers,
    Networks,
    Subjects,
    Refusals,
}

impl Summary {
    /// Counts a response of an origin, whose headers arrived after `latency`.
    pub(crate) fn count_origin(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or_default();
        self.counts.origin_responses += 1;
        self.counts.origin_micros += micros;
        *self.latencies.entry(latency_class(micros)).or_default() += 1;
    }

    /// Returns the latency in milliseconds within which `percent` percent of the origins' responses
    /// have arrived, or `None` if there was no response.
    pub(crate) fn latency(&self, percent: u64) -> Option<u64> {
        let mut responses_so_far = 0;
        for (&millis, responses) in &self.latencies {
            responses_so_far += responses;
            if responses_so_far * 100 >= self.counts.origin_responses * percent {
                return Some(millis);
            }
        }
        None
    }

    /// Returns what this summary of `subject` contributes to [`Subject::All`]: its counts, its
    /// cache results, miss reasons and refusals, and an entry in the list of subjects.
    pub(crate) fn share_of_all(&self, subject: &Subject) -> Self {
        let mut share = self.clone();
        share
            .lists
            .retain(|list, _| matches!(list, List::Results | List::Reasons | List::Refusals));
        if self.counts.requests > 0 {
            let subjects = share.lists.entry(List::Subjects).or_default();
            subjects.add(&subject.to_string(), self.counts.requests, CAPACITY);
        }
        share
    }

    /// Returns the number of values in all lists.
    pub(crate) fn value_count(&self) -> usize {
        self.lists.values().map(Top::len).sum()
    }
}

/// Converts a latency to milliseconds, rounded up to three significant bits. That adds at most a
/// quarter, and leaves four classes between two powers of two.
fn latency_class(micros: u64) -> u64 {
    let millis = micros.div_ceil(1000).max(1);
    let insignificant_bits = millis.ilog2().saturating_sub(2);
    millis.next_multiple_of(1 << insignificant_bits)
}

/// Counts of requests that can be added up.
pub(crate) trait Merge: Default {
    /// Adds the requests that `other` has counted.
    fn merge(&mut self, other: &Self);
}

impl Merge for u64 {
    fn merge(&mut self, other: &Self) {
        *self = self.saturating_add(*other);
    }
}

impl<K: Ord + Copy, V: Merge> Merge for BTreeMap<K, V> {
    fn merge(&mut self, other: &Self) {
        for (key, value) in other {
            self.entry(*key).or_default().merge(value);
        }
    }
}

impl Merge for Counts {
    fn merge(&mut self, other: &Self) {
        let Self {
            requests,
            bytes,
            hits,
            misses,
            errors,
            origin_responses,
            origin_micros,
        } = other;
        self.requests.merge(requests);
        self.bytes.merge(bytes);
        self.hits.merge(hits);
        self.misses.merge(misses);
        self.errors.merge(errors);
        self.origin_responses.merge(origin_responses);
        self.origin_micros.merge(origin_micros);
    }
}

impl Merge for Summary {
    fn merge(&mut self, other: &Self) {
        let Self {
            counts,
            statuses,
            latencies,
            lists,
            dropped_log_lines,
        } = other;
        self.counts.merge(counts);
        Merge::merge(&mut self.statuses, statuses);
        Merge::merge(&mut self.latencies, latencies);
        self.dropped_log_lines.merge(dropped_log_lines);
        for (list, top) in lists {
            self.lists.entry(*list).or_default().merge(top, CAPACITY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_rounded_up_by_at_most_a_quarter() {
        let mut summary = Summary::default();
        assert_eq!(summary.latency(50), None);
        for millis in 1..=1000 {
            summary.count_origin(Duration::from_millis(millis));
        }
        for percent in 1..=100 {
            assert!((percent * 10..=percent * 50 / 4).contains(&summary.latency(percent).unwrap()));
        }
    }
}
