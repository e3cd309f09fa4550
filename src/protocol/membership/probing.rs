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
/// k: how many others are asked in a round.
pub const HELPERS: usize = 3;

#[derive(Debug, Clone, Copy)]
enum Stage {
    Direct {
        since: Instant,
    },
    Indirect {
        /// How many rounds have begun.
        round: u32,
        /// How many of the nodes asked have not failed to reach it yet; this node is one of them.
        open: usize,
        /// Whether other nodes were asked and none of them has answered.
        alone: bool,
    },
}

/// The next step of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// Other nodes must be asked: report with [`Probes::on_asked`].
    Ask(NodeId),
    /// No node reaches it. `alone`: none of the other nodes asked answered either, which may be
    /// this node's own fault.
    Missed { id: NodeId, alone: bool },
}

/// The probes under way.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    stages: BTreeMap<NodeId, Stage>,
    deadlines: Schedule<NodeId>,
}

impl Probes {
    /// Begins a direct probe; returns whether it is a new one.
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

    /// A call failed. Returns whether to ask others at once. If the call failed soon, the address
    /// refused it, and more timeout would not help. If it failed late, the deadline of the probe
    /// decides. Without a probe under way, the failed call counts as one, and others are asked at
    /// once.
    pub(crate) fn on_failed(&mut self, id: NodeId, now: Instant) -> bool {
        match self.stages.get(&id) {
            None => {
                self.stages.insert(id, Stage::Direct { since: now });
                true
            }
            Some(Stage::Direct { since }) => now.since(*since) < PROBE_TIMEOUT,
            Some(Stage::Indirect { .. }) => false,
        }
    }

    /// So many others were asked, and the member itself was called once more.
    pub(crate) fn on_asked(&mut self, id: NodeId, helpers: usize, multiplier: u32, now: Instant) {
        let (round, open, alone) = match self.stages.get(&id) {
            Some(Stage::Indirect { round, open, alone }) => (*round, *open, *alone),
            Some(Stage::Direct { .. }) | None => (0, 0, helpers > 0),
        };
        self.stages.insert(
            id,
            Stage::Indirect {
                round: round + 1,
                open: open + helpers + 1,
                alone,
            },
        );
        self.deadlines.set(id, now + ROUND * multiplier);
    }

    /// One of the nodes asked does not reach the member: a helper that said so, a helper that gave
    /// no answer, or this node.
    pub(crate) fn on_unreached(&mut self, id: NodeId, said: bool) -> Option<Due> {
        let Some(Stage::Indirect { open, alone, .. }) = self.stages.get_mut(&id) else {
            return None;
        };
        *open = open.saturating_sub(1);
        *alone &= !said;
        let open = *open;
        let alone = *alone;
        (open == 0)
            .then(|| self.end(id))
            .map(|_| Due::Missed { id, alone })
    }

    /// Ends a probe, because the member lives or does not matter any more. Returns whether one was
    /// under way.
    pub(crate) fn end(&mut self, id: NodeId) -> bool {
        self.deadlines.remove(id);
        self.stages.remove(&id).is_some()
    }

    /// The next step of a probe whose time is up.
    pub(crate) fn due(&mut self, now: Instant) -> Option<Due> {
        let id = self.deadlines.pop_due(now)?;
        match self.stages.get(&id).copied() {
            Some(Stage::Indirect {
                round: ROUNDS..,
                alone,
                ..
            }) => {
                self.stages.remove(&id);
                Some(Due::Missed { id, alone })
            }
            Some(Stage::Indirect { .. } | Stage::Direct { .. }) | None => Some(Due::Ask(id)),
        }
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
