//! Remembers the other histories that a node has met, so that an operator can see and adopt them.
//!
//! Most meetings end within moments, because one side yields. A node cannot tell that from the other history's head:
//! the other node may have left this history before, or may never learn enough to leave its own. So a history is
//! reported if it lasts, whatever the reason.

use std::collections::BTreeMap;
use std::time::Duration;

use uuid::Uuid;

use crate::history::disk::Founding;
use crate::model::time::Instant;

/// Most histories that are remembered.
const MAX_HISTORIES: usize = 16;
/// A history is reported if it is still met after this time. A guess: a few exchanges.
const LASTING: Duration = Duration::from_secs(5);
/// For how long a history is reported after it was last met.
const RECENT: Duration = Duration::from_secs(120);

#[derive(Debug)]
struct Met {
    founding: Founding,
    first: Instant,
    last: Instant,
    is_reported: bool,
}

/// The other histories, by their ids.
#[derive(Debug, Default)]
pub(super) struct OtherHistories(BTreeMap<Uuid, Met>);

impl OtherHistories {
    /// This node has met a node of that history. `is_urgent` says that requests fail because of another history.
    /// Returns whether the history is reported from now on.
    pub(super) fn on_met(&mut self, founding: Founding, is_urgent: bool, now: Instant) -> bool {
        self.0.retain(|_, met| now.since(met.last) < RECENT);
        if self.0.len() >= MAX_HISTORIES && !self.0.contains_key(&founding.id) {
            return false;
        }
        let met = self.0.entry(founding.id).or_insert(Met { founding, first: now, last: now, is_reported: false });
        met.last = now;
        (is_urgent || now.since(met.first) >= LASTING) && !std::mem::replace(&mut met.is_reported, true)
    }

    pub(super) fn find(&self, id: Uuid) -> Option<Founding> {
        self.0.get(&id).map(|met| met.founding)
    }

    pub(super) fn forget(&mut self, id: Uuid) {
        self.0.remove(&id);
    }

    /// The histories that an operator should know of.
    pub(super) fn reported(&self, now: Instant) -> Vec<Founding> {
        self.0.values().filter(|met| met.is_reported && now.since(met.last) < RECENT).map(|met| met.founding).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;

    fn history(id: usize) -> Founding {
        Founding { id: Uuid::from_u128(id as u128), founder: node(1), others: [None; 2], descent: None, began_empty: true }
    }

    #[test]
    fn a_history_can_be_adopted_at_once_and_is_reported_once_if_it_lasts() {
        let (mut others, start) = (OtherHistories::default(), Instant(0));
        assert!(!others.on_met(history(1), false, start));
        assert_eq!((others.find(history(1).id), others.reported(start + LASTING)), (Some(history(1)), vec![]));
        assert_eq!([0, 1].map(|_| others.on_met(history(1), false, start + LASTING)), [true, false]);
        assert_eq!(others.reported(start + LASTING), [history(1)]);
        assert_eq!(others.reported(start + LASTING + RECENT), []);
    }

    #[test]
    fn histories_that_are_no_longer_met_make_room() {
        let (mut others, start) = (OtherHistories::default(), Instant(0));
        assert!((0..MAX_HISTORIES).all(|id| others.on_met(history(id), true, start)));
        assert!(!others.on_met(history(MAX_HISTORIES), true, start));
        assert!(others.on_met(history(MAX_HISTORIES), true, start + RECENT));
    }
}
