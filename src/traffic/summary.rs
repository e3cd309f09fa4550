//! What is known about the requests for one subject in one period. Summaries of workers, periods
//! and nodes are merged in the same way. The counts are exact, and the lists have a bounded error.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_cdn_schema::site::traffic::{Counts, Subject};
use serde::{Deserialize, Serialize};

use crate::top::Top;

/// How many values a list keeps. One with more than this part of the requests is always among them.
pub(crate) const CAPACITY: usize = 512;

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

/// What a list counts the requests by.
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
}

impl Summary {
    pub(crate) fn count_origin(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or_default();
        self.counts.origin_responses += 1;
        self.counts.origin_micros += micros;
        let millis = micros.div_ceil(1000).max(1);
        *self
            .latencies
            .entry(millis.next_multiple_of(1 << millis.ilog2().saturating_sub(2)))
            .or_default() += 1;
    }

    /// The latency in milliseconds within which so many percent of the origins' responses came.
    pub(crate) fn latency(&self, percent: u64) -> Option<u64> {
        let mut faster = 0;
        self.latencies.iter().find_map(|(millis, responses)| {
            faster += responses;
            (faster * 100 >= self.counts.origin_responses * percent).then_some(*millis)
        })
    }

    /// What this summary of a subject adds to [`Subject::All`].
    pub(crate) fn for_all(&self, subject: &Subject) -> Self {
        let mut share = self.clone();
        share
            .lists
            .retain(|list, _| matches!(list, List::Results | List::Reasons));
        if self.counts.requests > 0 {
            share.lists.entry(List::Subjects).or_default().add(
                &subject.to_string(),
                self.counts.requests,
                CAPACITY,
            );
        }
        share
    }

    /// The number of values in its lists.
    pub(crate) fn values(&self) -> usize {
        self.lists.values().map(Top::len).sum()
    }
}

/// Something that counts requests.
pub(crate) trait Merge: Default {
    /// Adds other requests.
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
    fn merge(
        &mut self,
        Self {
            requests,
            bytes,
            hits,
            misses,
            errors,
            origin_responses,
            origin_micros,
        }: &Self,
    ) {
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
    fn merge(
        &mut self,
        Self {
            counts,
            statuses,
            latencies,
            lists,
            dropped_log_lines,
        }: &Self,
    ) {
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
