//! The model of one value that clients write and read.
//!
//! 1. A write is *known* at a node once that node has acknowledged it, or has shown it to a read.
//! 2. An ordered write replaces every write that was known anywhere when it began. A plain write
//!    replaces only those that its own node had heard of.
//! 3. A read may show any write that has begun and was not refused, unless its node must have heard
//!    of one that replaces it.
//! 4. A write without a definite answer stays possible for ever, until a read shows it and a later
//!    write replaces it.

use std::fmt::Debug;

use super::timeline::{News, Timeline};
use super::{NodeId, Outcome, Span, Time};
use crate::exclusive::Exclusive;

/// Which writes a read must see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// All that were known anywhere when it began.
    Linearizable,
    /// Those that its node must have heard of.
    Local,
    /// Like `Local`, but a full disk is no excuse, because the read has been granted a right.
    Access,
}

/// One attempt to change a register.
#[derive(Debug, Clone)]
pub(crate) struct Write<T> {
    pub(crate) value: T,
    pub(crate) node: NodeId,
    pub(crate) outcome: Outcome,
    /// Whether its answer has promised that it survives the loss of its node.
    pub(crate) is_on_two_disks: bool,
    /// The day of the calendar on which it began.
    pub(crate) day: u32,
    /// It comes after everything that was known at this time: its start, or that of the last
    /// linearizable read that has shown it.
    follows: Time,
    known: Vec<News>,
}

/// A value, with all attempts to change it.
#[derive(Debug)]
pub(crate) struct Register<T> {
    /// What the requests about it have as their subject in the history.
    pub(crate) name: String,
    /// Whether its writes have one order.
    pub(crate) is_ordered: bool,
    /// The first one stands for the initial value, which every node knows.
    writes: Exclusive<Vec<Write<T>>>,
}

impl<T: Clone + Debug> Register<T> {
    /// Creates a register whose writes have one order, such as a key of a strong bucket.
    pub(crate) fn ordered(name: impl Into<String>, initial: T) -> Self {
        let register = Self {
            name: name.into(),
            is_ordered: true,
            writes: Exclusive::new(Vec::new()),
        };
        register.begin(initial, 0, Time::ZERO, 0);
        register
    }

    /// Creates a register whose concurrent writes conflict, such as a loose blob.
    pub(crate) fn plain(name: impl Into<String>, initial: T) -> Self {
        Self {
            is_ordered: false,
            ..Self::ordered(name, initial)
        }
    }

    /// Notes a write that is about to be sent, and returns its number.
    pub(crate) fn begin(&self, value: T, node: NodeId, now: Time, day: u32) -> usize {
        let mut writes = self.writes.lock();
        writes.push(Write {
            value,
            node,
            outcome: Outcome::Unknown,
            is_on_two_disks: false,
            day,
            follows: now,
            known: Vec::new(),
        });
        writes.len() - 1
    }

    /// Notes the answer to a write. Fails if it is a refusal of a write that a read has shown.
    pub(crate) fn end(
        &self,
        number: usize,
        outcome: Outcome,
        is_on_two_disks: bool,
        now: Time,
    ) -> Result<(), String> {
        let write = &mut self.writes.lock()[number];
        write.outcome = outcome;
        match outcome {
            Outcome::Done => {
                write.is_on_two_disks = is_on_two_disks;
                write.known.push(News {
                    node: write.node,
                    at: now,
                    is_on_two_disks,
                });
            }
            Outcome::Refused if !write.known.is_empty() => {
                let value = &write.value;
                return Err(format!("{value:?} was refused, but a read has shown it"));
            }
            Outcome::Refused | Outcome::Unknown => {}
        }
        Ok(())
    }

    /// Returns all attempts to change it, in the order in which they began.
    pub(crate) fn writes(&self) -> Vec<Write<T>> {
        self.writes.lock()[1..].to_vec()
    }

    /// Returns the writes that a read may show, each with its number.
    pub(crate) fn candidates(
        &self,
        read: Span,
        freshness: Freshness,
        timeline: &Timeline,
    ) -> Vec<(usize, Write<T>)> {
        let writes = self.writes.lock();
        let mut must_see = Vec::new();
        for (number, write) in writes.iter().enumerate() {
            if write.is_known(freshness, read.node, read.began, timeline) {
                must_see.push(number);
            }
        }
        let order = if self.is_ordered {
            Freshness::Linearizable
        } else {
            Freshness::Local
        };

        let mut candidates = Vec::new();
        for (number, write) in writes.iter().enumerate() {
            let is_replaced = must_see.iter().any(|&other| {
                let Write { node, follows, .. } = writes[other];
                other != number && (number == 0 || write.is_known(order, node, follows, timeline))
            });
            if write.outcome != Outcome::Refused && !is_replaced {
                candidates.push((number, write.clone()));
            }
        }
        candidates
    }

    /// Judges a read. `explains` says whether a write would give its answer. If only one write
    /// does, later reads are held to that. The error lists the values that were allowed.
    pub(crate) fn observe(
        &self,
        read: Span,
        freshness: Freshness,
        timeline: &Timeline,
        explains: impl Fn(&Write<T>) -> bool,
    ) -> Result<T, String> {
        let candidates = self.candidates(read, freshness, timeline);
        let matching = Vec::from_iter(candidates.iter().filter(|(_, write)| explains(write)));
        let Some((number, first)) = matching.first() else {
            let values = Vec::from_iter(candidates.iter().map(|(_, write)| &write.value));
            return Err(format!("a {freshness:?} read may show only {values:?}"));
        };
        if matching.len() == 1 && *number != 0 {
            let write = &mut self.writes.lock()[*number];
            write.known.push(News {
                node: read.node,
                at: read.ended,
                is_on_two_disks: false,
            });
            if freshness == Freshness::Linearizable {
                write.follows = write.follows.max(read.began);
            }
        }
        Ok(first.value.clone())
    }
}

impl<T> Write<T> {
    /// Returns whether a request that began at `node` at the time `by` must see this write.
    fn is_known(&self, freshness: Freshness, node: NodeId, by: Time, timeline: &Timeline) -> bool {
        self.known.iter().any(|news| match freshness {
            Freshness::Linearizable => news.at <= by,
            Freshness::Local => timeline.has_heard(*news, node, by, true),
            Freshness::Access => timeline.has_heard(*news, node, by, false),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Freshness::{Access, Linearizable, Local};
    use super::*;
    use crate::model::Outage;

    fn at(seconds: u64) -> Time {
        Time::from_secs(seconds)
    }

    /// Writes for one second, from `start` on.
    fn write(register: &Register<u8>, value: u8, node: NodeId, start: u64, outcome: Outcome) {
        let number = register.begin(value, node, at(start), 0);
        register.end(number, outcome, false, at(start + 1)).unwrap();
    }

    fn read(node: NodeId, start: u64) -> Span {
        Span {
            node,
            began: at(start),
            ended: at(start + 1),
        }
    }

    fn allowed(register: &Register<u8>, read: Span, how: Freshness, time: &Timeline) -> Vec<u8> {
        let candidates = register.candidates(read, how, time);
        candidates.iter().map(|(_, write)| write.value).collect()
    }

    #[test]
    fn a_write_without_an_answer_may_take_effect_late_but_only_once() {
        let timeline = Timeline::default();
        let key = Register::ordered("key", 0);
        write(&key, 1, 0, 1, Outcome::Unknown);
        write(&key, 2, 0, 3, Outcome::Done);
        write(&key, 3, 0, 5, Outcome::Refused);
        assert_eq!(allowed(&key, read(1, 7), Linearizable, &timeline), [1, 2]);

        let shown = key.observe(read(1, 7), Linearizable, &timeline, |w| w.value == 1);
        assert_eq!(shown, Ok(1));
        assert_eq!(allowed(&key, read(2, 9), Linearizable, &timeline), [1]);
    }

    #[test]
    fn a_plain_write_replaces_only_what_its_node_has_heard_of() {
        let timeline = Timeline::default();
        let blob = Register::plain("blob", 0);
        write(&blob, 1, 0, 1, Outcome::Done);
        write(&blob, 2, 1, 3, Outcome::Done);
        write(&blob, 3, 1, 5, Outcome::Done);
        assert_eq!(allowed(&blob, read(2, 7), Local, &timeline), [0, 1, 2, 3]);
        assert_eq!(allowed(&blob, read(2, 30), Local, &timeline), [1, 3]);
    }

    #[test]
    fn a_full_disk_excuses_old_data_but_not_a_right_that_has_ended() {
        let mut timeline = Timeline::default();
        timeline.begin(1, Outage::Full, at(0));
        timeline.begin(2, Outage::Away, at(0));
        let right = Register::ordered("right", 1);
        write(&right, 0, 0, 1, Outcome::Done);
        assert_eq!(allowed(&right, read(1, 30), Local, &timeline), [1, 0]);
        assert_eq!(allowed(&right, read(1, 30), Access, &timeline), [0]);
        assert_eq!(allowed(&right, read(2, 30), Access, &timeline), [1, 0]);
    }
}
