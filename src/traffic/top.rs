//! The most frequent values of a stream, in bounded memory.
//!
//! This is Space-Saving (Metwally, Agrawal and El Abbadi, 2005) with evictions in batches, merged
//! as in Cafaro, Pulimeno and Tempesta, *A Parallel Space Saving Algorithm for Frequent
//! Items*, 2016.
//!
//! 1. A value in the list has occurred at least `count` times, and at most `count + uncertainty`
//!    times.
//! 2. Any other value has occurred at most `floor` times.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use gossip_cdn_schema::site::traffic::Ranked;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Top {
    /// The count and the uncertainty of each value.
    entries: BTreeMap<String, (u64, u64)>,
    /// How often a value that is not in the list may have occurred at most.
    floor: u64,
}

impl Top {
    /// Counts `value` the given number of `times`. The list keeps up to twice `capacity` values, so
    /// that evictions are rare.
    pub(crate) fn add(&mut self, value: &str, times: u64, capacity: usize) {
        if let Some((count, _)) = self.entries.get_mut(value) {
            *count += times;
            return;
        }
        if self.entries.len() >= 2 * capacity {
            self.trim(capacity);
        }
        // The value may have been counted and evicted before. `floor` is the most occurrences that
        // an evicted value can have had, so it becomes the uncertainty of the new count.
        self.entries.insert(value.to_owned(), (times, self.floor));
    }

    /// Adds the values of another stream, and keeps at most `capacity` values.
    pub(crate) fn merge(&mut self, other: &Self, capacity: usize) {
        // A list's `floor` is how often a value that it lacks may still have occurred. So a value
        // that only one list has gets the other's `floor` as additional uncertainty.
        for (value, (_, uncertainty)) in &mut self.entries {
            if !other.entries.contains_key(value) {
                *uncertainty += other.floor;
            }
        }
        for (value, (other_count, other_uncertainty)) in &other.entries {
            let (count, uncertainty) = self.entries.entry(value.clone()).or_insert((0, self.floor));
            *count += other_count;
            *uncertainty += other_uncertainty;
        }

        self.floor += other.floor;
        self.trim(capacity);
    }

    /// Returns all values, the most frequent first. Ties are sorted by name.
    pub(crate) fn ranked(self) -> Vec<Ranked> {
        let mut ranked = Vec::with_capacity(self.entries.len());
        for (name, (requests, uncertainty)) in self.entries {
            ranked.push(Ranked {
                name,
                requests,
                uncertainty,
            });
        }
        ranked.sort_by(|one, other| {
            let most_frequent_first = other.requests.cmp(&one.requests);
            most_frequent_first.then_with(|| one.name.cmp(&other.name))
        });
        ranked
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Evicts all but the `capacity` values with the highest upper bounds, `count + uncertainty`.
    /// If it went by the count alone, a value that becomes popular late could never stay in the
    /// list.
    fn trim(&mut self, capacity: usize) {
        if self.entries.len() <= capacity {
            return;
        }
        let mut entries = Vec::from_iter(std::mem::take(&mut self.entries));
        entries.select_nth_unstable_by_key(capacity, |&(_, (count, uncertainty))| {
            Reverse((count + uncertainty, count))
        });

        // The first entry to be evicted has the highest upper bound of all evicted ones.
        let (_, (count, uncertainty)) = entries[capacity];
        self.floor = self.floor.max(count + uncertainty);
        self.entries = entries.into_iter().take(capacity).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bounds_hold_across_evictions_and_merges_and_a_latecomer_is_found() {
        let mut exact = BTreeMap::<String, u64>::new();
        let mut merged = Top::default();
        for period in 0..100_u64 {
            let mut top = Top::default();
            for number in 0..300 {
                let value = match number % 10 {
                    0 => "steady".to_owned(),
                    1 if period >= 50 => "late".to_owned(),
                    _ => format!("rare {}", (period * 7919 + number * number) % 1009),
                };
                top.add(&value, 1, 32);
                *exact.entry(value).or_default() += 1;
            }
            assert!(top.len() <= 64);
            merged.merge(&top, 32);
        }
        for (value, times) in exact {
            let (count, uncertainty) = merged
                .entries
                .get(&value)
                .copied()
                .unwrap_or((0, merged.floor));
            assert!((count..=count + uncertainty).contains(&times), "{value}");
        }
        assert!(merged.len() == 32 && merged.floor <= 30_000 / 32);
        let ranked = merged.ranked();
        assert_eq!(
            [0, 1].map(|at| (ranked[at].name.as_str(), ranked[at].requests)),
            [("steady", 3000), ("late", 1500)]
        );
    }
}
