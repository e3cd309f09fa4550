//! Reconnects, with exponential backoff, to members that are dead or have left. They are retried
//! forever, because any network partition may heal.
//!
//! 1. At most one absent member is tried per `TRY_INTERVAL` (one second).
//! 2. Each absent member has its own backoff, which grows up to [`super::retry::MAX_BACKOFF`]. A
//!    node without a live peer ignores the backoff: it has no exchange to make, and its writes stay
//!    on one disk until it finds a peer.
//! 3. Among the members whose backoff has expired, the member that was heard most recently is tried
//!    first. Every fourth attempt instead goes to the member that has waited longest, so that no
//!    member is starved.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::ChaCha8Rng;

use super::Membership;
use super::retry::Retry;
use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// Time between two tries, whichever members they go to.
const TRY_INTERVAL: Duration = Duration::from_secs(1);
/// One try in so many goes to the member that has waited longest. A guess.
const OLDEST_EVERY: u64 = 4;

#[derive(Debug)]
struct Away {
    last_heard: Option<Instant>,
    retry: Retry,
}

/// Which members to try again, and when.
#[derive(Debug, Default)]
pub(super) struct Absent {
    away: BTreeMap<NodeId, Away>,
    next: Instant,
    tries: u64,
}

impl Absent {
    pub(super) fn len(&self) -> usize {
        self.away.len()
    }

    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.away.contains_key(&id)
    }

    /// From now on `id` is tried, first at `at`.
    pub(super) fn enter(&mut self, id: NodeId, last_heard: Option<Instant>, at: Instant) {
        self.away.insert(
            id,
            Away {
                last_heard,
                retry: Retry::starting(at),
            },
        );
    }

    pub(super) fn remove(&mut self, id: NodeId) {
        self.away.remove(&id);
    }

    /// The member to try now, if it is time for a try. `is_alone` says that this node has no live
    /// peer.
    pub(super) fn due(
        &mut self,
        now: Instant,
        is_alone: bool,
        rng: &mut ChaCha8Rng,
    ) -> Option<NodeId> {
        if now < self.next {
            return None;
        }
        self.next = now + TRY_INTERVAL;
        let ready = self
            .away
            .iter_mut()
            .filter(|(_, away)| is_alone || away.retry.at <= now);
        let chosen = if self.tries.is_multiple_of(OLDEST_EVERY) {
            ready.min_by_key(|(_, away)| away.retry.at)
        } else {
            ready.max_by_key(|(_, away)| away.last_heard)
        };
        let (id, away) = chosen?;
        away.retry.back_off(now, rng);
        self.tries += 1;
        Some(*id)
    }

    /// When to look again for a member whose pause is over.
    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.away.is_empty()).then_some(self.next)
    }
}

impl Membership {
    /// A dead member, or one that left, whose turn has come.
    pub fn due_dead(&mut self, now: Instant, rng: &mut ChaCha8Rng) -> Option<NodeId> {
        self.absent.due(now, self.live_count() == 0, rng)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;
    use crate::model::fixture::node;

    const SECOND: u64 = 1_000_000;

    /// The members tried in these seconds.
    fn tried(absent: &mut Absent, seconds: std::ops::Range<u64>) -> Vec<NodeId> {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut tried = Vec::new();
        for tenth in seconds.start * 10..seconds.end * 10 {
            tried.extend(absent.due(Instant(tenth * SECOND / 10), false, &mut rng));
        }
        tried
    }

    #[test]
    fn one_is_tried_at_growing_pauses_and_for_ever() {
        let mut absent = Absent::default();
        absent.enter(node(1), None, Instant(0));
        assert_eq!(
            tried(&mut absent, 0..16).len(),
            5,
            "after 1, 2, 4 and 8 seconds"
        );
        let later = tried(&mut absent, 100..1000).len();
        assert!((19..=26).contains(&later), "{later}: each 36 to 45 seconds");
    }

    #[test]
    fn all_together_are_tried_once_a_second_and_the_one_heard_last_first() {
        let mut absent = Absent::default();
        (0..200).for_each(|n| absent.enter(node(n), Some(Instant(u64::from(n))), Instant(0)));
        let tries = tried(&mut absent, 0..100);
        assert_eq!(tries.len(), 100);
        assert_eq!(tries[1], node(199));
        let everybody: BTreeSet<NodeId> = tried(&mut absent, 100..1000).into_iter().collect();
        assert_eq!(everybody.len(), 200, "nobody's turn stays away");
    }

    #[test]
    fn up_to_45_are_each_tried_within_a_minute() {
        let mut absent = Absent::default();
        (0..45).for_each(|n| absent.enter(node(n), Some(Instant(u64::from(n))), Instant(0)));
        tried(&mut absent, 0..1000);
        for from in (1000..2000).step_by(60) {
            let minute: BTreeSet<NodeId> =
                tried(&mut absent, from..from + 60).into_iter().collect();
            assert_eq!(minute.len(), 45, "in the minute from {from}");
        }
    }
}
