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
/// One try in this many goes to the member that has waited longest. A guess.
const OLDEST_EVERY: u64 = 4;

#[derive(Debug)]
struct AbsentMember {
    last_heard: Option<Instant>,
    retry: Retry,
}

/// Which members to try again, and when.
#[derive(Debug, Default)]
pub(super) struct Absent {
    members: BTreeMap<NodeId, AbsentMember>,
    /// No member is tried before this time.
    next_try: Instant,
    /// The number of tries so far.
    tries: u64,
}

impl Absent {
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.members.contains_key(&id)
    }

    /// Adds a member, or resets its backoff. The member is not tried before `first_try`.
    pub(super) fn enter(&mut self, id: NodeId, last_heard: Option<Instant>, first_try: Instant) {
        let retry = Retry::starting(first_try);
        self.members.insert(id, AbsentMember { last_heard, retry });
    }

    pub(super) fn remove(&mut self, id: NodeId) {
        self.members.remove(&id);
    }

    /// Picks the member to try now, if a try is due, and extends that member's backoff. A node
    /// without a live peer (`is_alone`) ignores the members' backoffs.
    pub(super) fn due(
        &mut self,
        now: Instant,
        is_alone: bool,
        rng: &mut ChaCha8Rng,
    ) -> Option<NodeId> {
        if now < self.next_try {
            return None;
        }
        self.next_try = now + TRY_INTERVAL;

        let ready = self
            .members
            .iter_mut()
            .filter(|(_, member)| is_alone || member.retry.at <= now);
        // The member that was heard last usually goes first, but must not starve the others.
        let (id, member) = if self.tries.is_multiple_of(OLDEST_EVERY) {
            ready.min_by_key(|(_, member)| member.retry.at)?
        } else {
            ready.max_by_key(|(_, member)| member.last_heard)?
        };
        member.retry.back_off(now, rng);
        self.tries += 1;
        Some(*id)
    }

    /// Returns the time of the next try, or `None` if no member is absent.
    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.members.is_empty()).then_some(self.next_try)
    }
}

impl Membership {
    /// Picks a member that is dead or has left, if it is time to try one again.
    pub fn due_absent(&mut self, now: Instant, rng: &mut ChaCha8Rng) -> Option<NodeId> {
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
