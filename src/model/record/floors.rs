//! Floors: the stamps up to which the tombstones of ordered writes are collected (proposal 0070).
//!
//! Each log has its own floor. A version is **below the floor** if its vector clock names that log
//! alone, and its stamp is not greater. If a complete node has nothing that covers such a version,
//! it was deleted. So the floors do the work of the tombstones, like the causal context in Bieniusa
//! et al., "An Optimized Conflict-free Replicated Set" (2012).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Record;
use super::json::is_default;
use crate::ids::NodeId;
use crate::stamp::Stamp;
use crate::vector_clock::VectorClock;
use crate::version::Version;

/// Most logs whose floors a node remembers. Each recovery adds one.
pub const MAX_FLOORS: usize = 64;
/// The name in [`Version::more`] that allows the garbage collection of a tombstone. Its text is
/// empty.
const COLLECTABLE: &str = "gc";

/// The floor of one log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Floor {
    /// The writer of that log's versions.
    pub log: NodeId,
    /// Every version that the log decides later has a greater stamp.
    pub stamp: Stamp,
}

/// The floors of a node's log, and of the logs that it continues.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Floors {
    /// By the writer of each log's versions.
    #[serde(skip_serializing_if = "is_default")]
    pub stamps: BTreeMap<NodeId, Stamp>,
    /// The last slot of the node's log that has raised a floor; 0 if none has.
    #[serde(skip_serializing_if = "is_default")]
    pub slot: u64,
    /// The node may lack live versions up to this stamp, although it counts as complete.
    #[serde(skip_serializing_if = "is_default")]
    pub doubted: Stamp,
}

impl Floors {
    /// The floor of that log; zero if it has none.
    pub fn of(&self, log: NodeId) -> Stamp {
        self.stamps.get(&log).copied().unwrap_or_default()
    }

    /// A clock that includes every version below the floors.
    pub fn clock(&self) -> VectorClock {
        self.stamps
            .iter()
            .map(|(log, stamp)| (*log, *stamp))
            .collect()
    }

    /// Applies the floor in a slot. Beyond [`MAX_FLOORS`], the lowest one is forgotten.
    pub fn raise(&mut self, slot: u64, Floor { log, stamp }: Floor) {
        self.stamps.insert(log, stamp.max(self.of(log)));
        self.slot = self.slot.max(slot);
        if self.stamps.len() > MAX_FLOORS {
            let lowest = self.stamps.values().copied().min();
            self.stamps
                .retain(|of, stamp| *of == log || Some(*stamp) != lowest);
        }
    }

    /// Whether a version is below the floor of its log.
    pub fn are_above(&self, version: &Version) -> bool {
        version.clock.iter().len() == 1
            && self
                .stamps
                .get(&version.writer)
                .is_some_and(|floor| version.stamp <= *floor)
    }

    /// Whether a complete node with these floors can lack that version only because it was deleted.
    pub fn vouch_for(&self, version: &Version) -> bool {
        self.are_above(version) && version.stamp > self.doubted
    }

    /// Whether a record is a tombstone that these floors remove.
    pub fn collect(&self, record: &Record) -> bool {
        record
            .collected_at()
            .is_some_and(|floor| floor.stamp <= self.of(floor.log))
    }
}

impl Record {
    /// The lowest floor that removes this record; `None` if none does. A tombstone stays while it
    /// hides a sibling, and if it covers versions of other writers.
    pub fn collected_at(&self) -> Option<Floor> {
        let [only] = self.versions() else { return None };
        let is_allowed = only.content.is_tombstone() && only.more.contains_key(COLLECTABLE);
        (is_allowed && only.writer.is_log() && only.clock.iter().len() == 1).then_some(Floor {
            log: only.writer,
            stamp: only.stamp,
        })
    }
}

impl Version {
    /// Lets a floor remove it, if it is a tombstone. Call this before the version is signed.
    pub fn allow_gc(&mut self) {
        self.more.extend(
            self.content
                .is_tombstone()
                .then(|| (COLLECTABLE.to_owned(), String::new())),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{node, payload};
    use crate::version::Content;

    fn log(number: u64) -> NodeId {
        NodeId::of_log(uuid::Uuid::from_u128(number.into()), None)
    }

    fn version(writer: NodeId, stamp: u64, content: Content) -> Version {
        let mut version = Version::new(
            Stamp(stamp),
            writer,
            content,
            VectorClock::from_iter([(writer, Stamp(stamp))]),
        );
        version.allow_gc();
        version
    }

    #[test]
    fn a_floor_removes_only_marked_tombstones_that_nothing_but_its_log_has_touched() {
        let mut floors = Floors::default();
        floors.raise(
            1,
            Floor {
                log: log(1),
                stamp: Stamp(10),
            },
        );
        let tombstone = version(log(1), 10, Content::Tombstone);
        assert!(floors.collect(&vec![tombstone.clone()].into()));
        for kept in [
            vec![version(log(1), 11, Content::Tombstone)],
            vec![version(log(2), 5, Content::Tombstone)],
            vec![version(log(1), 5, payload(1))],
            vec![Version {
                more: BTreeMap::new(),
                ..tombstone.clone()
            }],
            vec![Version {
                clock: VectorClock::from_iter([(log(1), Stamp(10)), (node(1), Stamp(3))]),
                ..tombstone.clone()
            }],
            vec![tombstone, version(node(1), 3, payload(1))],
        ] {
            assert!(!floors.collect(&kept.clone().into()), "{kept:?}");
        }
    }

    #[test]
    fn a_floor_never_sinks_and_the_lowest_of_too_many_is_forgotten() {
        let mut floors = Floors::default();
        (1..=65).for_each(|number| {
            floors.raise(
                number,
                Floor {
                    log: log(number),
                    stamp: Stamp(number),
                },
            )
        });
        floors.raise(
            66,
            Floor {
                log: log(65),
                stamp: Stamp(1),
            },
        );
        assert_eq!(
            [1, 2, 65].map(|number| floors.of(log(number)).0),
            [0, 2, 65]
        );
    }
}
