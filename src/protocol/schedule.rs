//! A timer queue: keys ordered by the time at which they become due.
//!
//! 1. Each key has at most one due time. Setting a new time replaces the old one.
//! 2. Every operation takes at most logarithmic time.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::time::Instant;

/// The due times, indexed both by key and by time.
#[derive(Debug, Clone)]
pub(crate) struct Schedule<K> {
    due_times: BTreeMap<K, Instant>,
    order: BTreeSet<(Instant, K)>,
}

impl<K> Default for Schedule<K> {
    fn default() -> Self {
        Self {
            due_times: BTreeMap::new(),
            order: BTreeSet::new(),
        }
    }
}

impl<K: Ord + Copy> Schedule<K> {
    /// Makes `key` due at the time `at`, which replaces any earlier due time.
    pub(crate) fn set(&mut self, key: K, at: Instant) {
        if let Some(before) = self.due_times.insert(key, at) {
            self.order.remove(&(before, key));
        }
        self.order.insert((at, key));
    }

    /// Removes `key`, and returns its due time if it had one.
    pub(crate) fn remove(&mut self, key: K) -> Option<Instant> {
        let at = self.due_times.remove(&key)?;
        self.order.remove(&(at, key));
        Some(at)
    }

    pub(crate) fn contains(&self, key: K) -> bool {
        self.due_times.contains_key(&key)
    }

    pub(crate) fn len(&self) -> usize {
        self.due_times.len()
    }

    /// Returns the earliest due time.
    pub(crate) fn first(&self) -> Option<Instant> {
        self.order.first().map(|(at, _)| *at)
    }

    /// Returns all keys, in their own order and not in that of their due times.
    pub(crate) fn keys(&self) -> impl Iterator<Item = K> {
        self.due_times.keys().copied()
    }

    /// Removes and returns the key with the earliest due time, if that time has come.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<K> {
        let &(at, key) = self.order.first()?;
        if at > now {
            return None;
        }
        self.order.remove(&(at, key));
        self.due_times.remove(&key);
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_comes_first_and_a_later_word_replaces_a_moment() {
        let mut schedule = Schedule::default();
        schedule.set('a', Instant(1));
        schedule.set('b', Instant(2));
        schedule.set('a', Instant(3));
        assert_eq!((schedule.first(), schedule.len()), (Some(Instant(2)), 2));
        assert_eq!(schedule.pop_due(Instant(1)), None);
        assert_eq!(schedule.pop_due(Instant(9)), Some('b'));
        assert_eq!(schedule.remove('a'), Some(Instant(3)));
        assert!(schedule.first().is_none() && !schedule.contains('a'));
    }
}
