//! Remembers the other logs that a node has met, so that an operator can see and adopt them.
//!
//! Most meetings end within moments, because one side yields. A node cannot tell that from the
//! other log's head: the other node may have left this log before, or may never learn enough to
//! leave its own. So a log is reported if it lasts, whatever the reason.

use std::collections::BTreeMap;
use std::time::Duration;

use uuid::Uuid;

use crate::log::disk::Founding;
use crate::model::time::Instant;

/// Most logs that are remembered.
const MAX_LOGS: usize = 16;
/// A log is reported if it is still met after this time. A guess: a few exchanges.
const LASTING: Duration = Duration::from_secs(5);
/// For how long a log is reported after it was last met.
const RECENT: Duration = Duration::from_secs(120);

#[derive(Debug)]
struct OtherLog {
    founding: Founding,
    first_met: Instant,
    last_met: Instant,
    is_reported: bool,
}

/// The other logs, by their ids.
#[derive(Debug, Default)]
pub(super) struct OtherLogs(BTreeMap<Uuid, OtherLog>);

impl OtherLogs {
    /// Notes that this node has met a node of another log. Returns true if that log must be
    /// reported now, which happens only once.
    ///
    /// A log is reported when it has been met for [`LASTING`], or at once if `is_urgent` says that
    /// requests fail because of another log.
    pub(super) fn on_met(&mut self, founding: Founding, is_urgent: bool, now: Instant) -> bool {
        self.0.retain(|_, log| now.since(log.last_met) < RECENT);
        if self.0.len() >= MAX_LOGS && !self.0.contains_key(&founding.id) {
            return false;
        }
        let log = self.0.entry(founding.id).or_insert(OtherLog {
            founding,
            first_met: now,
            last_met: now,
            is_reported: false,
        });
        log.last_met = now;

        let is_due = is_urgent || now.since(log.first_met) >= LASTING;
        if log.is_reported || !is_due {
            return false;
        }
        log.is_reported = true;
        true
    }

    pub(super) fn find(&self, id: Uuid) -> Option<Founding> {
        self.0.get(&id).map(|log| log.founding)
    }

    pub(super) fn forget(&mut self, id: Uuid) {
        self.0.remove(&id);
    }

    /// Returns the reported logs that this node has met recently.
    pub(super) fn reported(&self, now: Instant) -> Vec<Founding> {
        self.0
            .values()
            .filter(|log| log.is_reported && now.since(log.last_met) < RECENT)
            .map(|log| log.founding)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;

    fn log(id: usize) -> Founding {
        Founding {
            id: Uuid::from_u128(id as u128),
            founder: node(1),
            others: [None; 2],
            descent: None,
            began_empty: true,
            time: crate::model::time::WallTime(0),
        }
    }

    #[test]
    fn a_log_can_be_adopted_at_once_and_is_reported_once_if_it_lasts() {
        let mut others = OtherLogs::default();
        let start = Instant(0);
        assert!(!others.on_met(log(1), false, start));
        assert_eq!(
            (others.find(log(1).id), others.reported(start + LASTING)),
            (Some(log(1)), vec![])
        );
        assert_eq!(
            [0, 1].map(|_| others.on_met(log(1), false, start + LASTING)),
            [true, false]
        );
        assert_eq!(others.reported(start + LASTING), [log(1)]);
        assert_eq!(others.reported(start + LASTING + RECENT), []);
    }

    #[test]
    fn logs_that_are_no_longer_met_make_room() {
        let mut others = OtherLogs::default();
        let start = Instant(0);
        assert!((0..MAX_LOGS).all(|id| others.on_met(log(id), true, start)));
        assert!(!others.on_met(log(MAX_LOGS), true, start));
        assert!(others.on_met(log(MAX_LOGS), true, start + RECENT));
    }
}
