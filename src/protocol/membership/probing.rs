//! The probes of the SWIM failure detector (section 3.1 of the paper).
//!
//! The gossip exchange that a node starts every second serves as the direct probe. If the member
//! does not answer in time, this node asks other members (helpers) to probe it, so that one lossy
//! path cannot make the member suspect. This node also calls the member again. Until the probe
//! succeeds or fails, new helpers are asked every `ROUND`, in up to [`ROUNDS`] rounds. Each round
//! makes a false positive from message loss much less likely.
//!
//! 1. At most one probe of a member runs at a time, however many calls to it are in flight.
//! 2. A probe succeeds on any message from the member, or when one helper reports that the member
//!    answers.
//! 3. A probe fails only when it times out, or when this node and every helper have failed to reach
//!    the member.
//! 4. One probe uses at most [`ROUNDS`] times [`HELPERS`] helpers.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::schedule::Schedule;

/// How long a direct probe waits for its answer.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long one round of asking others lasts: a question and its answer between nodes that are 100
/// ms apart, and some more.
pub const ROUND: Duration = Duration::from_millis(500);
/// How many rounds there are. At the end of the last one the probe has failed.
pub const ROUNDS: u32 = 3;
/// How many helpers are asked in a round (SWIM's k).
pub const HELPERS: usize = 3;

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// This node waits for the member's own answer.
    Direct { since: Instant },
    /// Helpers have been asked.
    Indirect(IndirectProbe),
}

#[derive(Debug, Clone, Copy)]
struct IndirectProbe {
    /// How many rounds have begun.
    rounds: u32,
    /// How many attempts to reach the member have not failed yet, this node's own included.
    open_attempts: usize,
    /// Whether helpers were asked and none of them has answered.
    are_helpers_silent: bool,
}

/// The next step of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// The caller must ask helpers to probe this member, and then call [`Probes::on_asked`].
    Ask(NodeId),
    /// No node reaches the member. `alone` means that no helper has answered either, so the problem
    /// may be at this node.
    Missed { id: NodeId, alone: bool },
}

/// The probes under way.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    stages: BTreeMap<NodeId, Stage>,
    deadlines: Schedule<NodeId>,
}

impl Probes {
    /// Begins a direct probe, whose timeout is extended by `multiplier`. Returns `false` if the
    /// member is being probed already.
    pub(crate) fn begin(&mut self, id: NodeId, multiplier: u32, now: Instant) -> bool {
        if self.stages.contains_key(&id) {
            return false;
        }
        self.stages.insert(id, Stage::Direct { since: now });
        self.deadlines.set(id, now + PROBE_TIMEOUT * multiplier);
        true
    }

    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.stages.contains_key(&id)
    }

    /// Records that a call to a member has failed. Returns whether to ask helpers at once.
    ///
    /// A call that fails quickly was refused, so waiting longer would not help. After a call that
    /// fails slowly, the probe's own deadline decides. If no probe is under way, the failed call
    /// counts as the direct probe.
    pub(crate) fn on_failed(&mut self, id: NodeId, now: Instant) -> bool {
        match self.stages.get(&id) {
            None => {
                self.stages.insert(id, Stage::Direct { since: now });
                true
            }
            Some(Stage::Direct { since }) => now.since(*since) < PROBE_TIMEOUT,
            Some(Stage::Indirect(_)) => false,
        }
    }

    /// Begins a round of indirect probing: the caller has asked `helpers` other members, and has
    /// called the member once more itself.
    pub(crate) fn on_asked(&mut self, id: NodeId, helpers: usize, multiplier: u32, now: Instant) {
        let mut probe = match self.stages.get(&id) {
            Some(Stage::Indirect(probe)) => *probe,
            Some(Stage::Direct { .. }) | None => IndirectProbe {
                rounds: 0,
                open_attempts: 0,
                are_helpers_silent: helpers > 0,
            },
        };
        probe.rounds += 1;
        probe.open_attempts += helpers + 1;
        self.stages.insert(id, Stage::Indirect(probe));
        self.deadlines.set(id, now + ROUND * multiplier);
    }

    /// Records that one attempt to reach a member has failed. If it was the last open attempt, ends
    /// the probe and returns [`Due::Missed`].
    ///
    /// `has_helper_answered` is false if the helper itself was silent, or if the attempt was this
    /// node's own call.
    ///
    /// A helper is another member that was asked to probe the member. The result is `alone` if
    /// helpers were asked but none has answered.
    pub(crate) fn on_unreached(&mut self, id: NodeId, has_helper_answered: bool) -> Option<Due> {
        let Some(Stage::Indirect(probe)) = self.stages.get_mut(&id) else {
            return None;
        };
        if has_helper_answered {
            probe.are_helpers_silent = false;
        }
        probe.open_attempts = probe.open_attempts.saturating_sub(1);
        if probe.open_attempts > 0 {
            return None;
        }
        let alone = probe.are_helpers_silent;
        self.end(id);
        Some(Due::Missed { id, alone })
    }

    /// Ends a probe, because the member is alive or no longer matters. Returns whether a probe was
    /// under way.
    pub(crate) fn end(&mut self, id: NodeId) -> bool {
        self.deadlines.remove(id);
        self.stages.remove(&id).is_some()
    }

    /// Returns the next step of a probe whose deadline has passed: another round of helpers, or
    /// failure after the last round.
    pub(crate) fn due(&mut self, now: Instant) -> Option<Due> {
        let id = self.deadlines.pop_due(now)?;
        if let Some(Stage::Indirect(probe)) = self.stages.get(&id)
            && probe.rounds >= ROUNDS
        {
            let alone = probe.are_helpers_silent;
            self.stages.remove(&id);
            return Some(Due::Missed { id, alone });
        }
        Some(Due::Ask(id))
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadlines.first()
    }

    pub(crate) fn check(&self) {
        assert_eq!(
            self.stages.len(),
            self.deadlines.len(),
            "every probe must have a deadline"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;

    const MS: u64 = 1000;

    #[test]
    fn silence_asks_others_and_their_silence_ends_it() {
        let mut probes = Probes::default();
        assert!(probes.begin(node(1), 1, Instant(0)));
        assert!(
            !probes.begin(node(1), 1, Instant(500 * MS)),
            "one probe at a time"
        );
        assert_eq!(probes.due(Instant(999 * MS)), None);
        assert_eq!(probes.due(Instant(1000 * MS)), Some(Due::Ask(node(1))));
        for asked in [1000, 1500, 2000] {
            probes.on_asked(node(1), 3, 1, Instant(asked * MS));
            probes.check();
            assert!(
                !probes.on_failed(node(1), Instant(asked * MS)),
                "they are asked already"
            );
            assert_eq!(probes.due(Instant((asked + 499) * MS)), None);
            if asked < 2000 {
                assert_eq!(
                    probes.due(Instant((asked + 500) * MS)),
                    Some(Due::Ask(node(1)))
                );
            }
        }
        assert_eq!(
            probes.due(Instant(2500 * MS)),
            Some(Due::Missed {
                id: node(1),
                alone: true
            })
        );
        assert!(!probes.end(node(1)));
    }

    #[test]
    fn a_refused_call_fails_at_once_and_a_silent_one_at_its_timeout() {
        let mut probes = Probes::default();
        probes.begin(node(1), 8, Instant(0));
        assert!(probes.on_failed(node(1), Instant(20 * MS)));
        probes.begin(node(2), 8, Instant(0));
        assert!(
            !probes.on_failed(node(2), Instant(3000 * MS)),
            "under strain even that is waited out"
        );
        assert!(
            probes.on_failed(node(3), Instant(0)),
            "a failed call is a failed probe"
        );
    }

    #[test]
    fn when_nobody_reaches_it_there_is_nothing_to_wait_for() {
        let mut probes = Probes::default();
        probes.on_failed(node(1), Instant(0));
        probes.on_asked(node(1), 2, 1, Instant(0));
        assert_eq!(probes.on_unreached(node(1), false), None);
        assert_eq!(probes.on_unreached(node(1), true), None);
        assert_eq!(
            probes.on_unreached(node(1), false),
            Some(Due::Missed {
                id: node(1),
                alone: false
            })
        );
        assert_eq!(probes.deadline(), None);
    }

    #[test]
    fn of_those_asked_twice_all_have_to_fail_and_one_word_is_a_word() {
        let mut probes = Probes::default();
        probes.on_failed(node(1), Instant(0));
        probes.on_asked(node(1), 1, 1, Instant(0));
        assert_eq!(probes.on_unreached(node(1), true), None);
        assert_eq!(probes.due(Instant(500 * MS)), Some(Due::Ask(node(1))));
        probes.on_asked(node(1), 1, 1, Instant(500 * MS));
        assert_eq!(
            (
                probes.on_unreached(node(1), false),
                probes.on_unreached(node(1), false)
            ),
            (None, None)
        );
        assert_eq!(
            probes.on_unreached(node(1), false),
            Some(Due::Missed {
                id: node(1),
                alone: false
            })
        );
    }

    #[test]
    fn any_sign_of_life_ends_it_well() {
        let mut probes = Probes::default();
        probes.begin(node(1), 1, Instant(0));
        assert!(probes.end(node(1)));
        assert_eq!(probes.due(Instant(u64::MAX)), None);
        assert_eq!(
            probes.on_unreached(node(1), true),
            None,
            "what comes later changes nothing"
        );
    }

    #[test]
    fn with_nobody_to_ask_it_is_not_this_nodes_fault() {
        let mut probes = Probes::default();
        probes.on_failed(node(1), Instant(0));
        probes.on_asked(node(1), 0, 1, Instant(0));
        assert_eq!(
            probes.on_unreached(node(1), false),
            Some(Due::Missed {
                id: node(1),
                alone: false
            })
        );
    }
}
