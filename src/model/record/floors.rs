//! Floors: the stamps up to which garbage collection removes the tombstones of ordered writes
//! (proposal 0070).
//!
//! Each log has its own floor. A version is **below the floor** if its vector clock names that log
//! alone, and its stamp is not greater. If a complete node has nothing that covers such a version,
//! it was deleted. So the floors do the work of the tombstones, like the causal context in Bieniusa
//! et al., "An Optimized Conflict-free Replicated Set" (2012).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Record;
use crate::ids::NodeId;
use crate::is_default;
use crate::stamp::Stamp;
use crate::version::Version;
use crate::version::vector_clock::VectorClock;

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
    /// The floor of each log, by the log's writer id.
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
    /// Returns the floor of `log`; zero if it has none.
    pub fn of(&self, log: NodeId) -> Stamp {
        self.stamps.get(&log).copied().unwrap_or_default()
    }

    /// Returns a vector clock with each log's floor, the stamp up to which its tombstones are
    /// removed. It includes every version below the floors.
    pub fn clock(&self) -> VectorClock {
        self.stamps
            .iter()
            .map(|(log, stamp)| (*log, *stamp))
            .collect()
    }

    /// Raises the floor of a log to `floor`, which was decided in `slot`. If there are more than
    /// [`MAX_FLOORS`] floors then, forgets the lowest, unless that is the one just raised.
    ///
    /// A floor is the stamp up to which garbage collection removes the tombstones of a log. It
    /// never falls.
    pub fn raise(&mut self, slot: u64, floor: Floor) {
        self.stamps
            .insert(floor.log, floor.stamp.max(self.of(floor.log)));
        self.slot = self.slot.max(slot);
        if self.stamps.len() > MAX_FLOORS
            && let Some(lowest) = self.stamps.values().copied().min()
        {
            self.stamps
                .retain(|log, stamp| *log == floor.log || *stamp > lowest);
        }
    }

    /// Returns whether `version` is at or below the floor of the log that wrote it. A floor is the
    /// stamp up to which garbage collection removes the tombstones of that log.
    ///
    /// A floor says nothing about other writers, so the version's clock must name that log alone.
    pub fn are_above(&self, version: &Version) -> bool {
        let Some(floor) = self.stamps.get(&version.writer) else {
            return false;
        };
        version.clock.iter().len() == 1 && version.stamp <= *floor
    }

    /// Returns whether these floors prove that `version` was deleted, if a complete node lacks it.
    pub fn vouch_for(&self, version: &Version) -> bool {
        self.are_above(version) && version.stamp > self.doubted
    }

    /// Returns whether `record` is a tombstone that garbage collection removes under these floors.
    pub fn collect(&self, record: &Record) -> bool {
        record
            .collected_at()
            .is_some_and(|floor| floor.stamp <= self.of(floor.log))
    }
}

impl Record {
    /// Returns the lowest floor at which garbage collection removes this record; `None` if it never
    /// does. A floor is the stamp up to which the tombstones of one log are removed.
    ///
    /// Only a record that consists of one tombstone is removed, and only if a log has written that
    /// tombstone and marked it as collectable.
    pub fn collected_at(&self) -> Option<Floor> {
        // A tombstone must stay while it hides a sibling.
        let [version] = self.versions() else {
            return None;
        };
        let is_collectable =
            version.content.is_tombstone() && version.more.contains_key(COLLECTABLE);
        // A floor stands only for the versions of its own log.
        let covers_other_writers = version.clock.iter().len() != 1;
        if !is_collectable || !version.writer.is_log() || covers_other_writers {
            return None;
        }
        Some(Floor {
            log: version.writer,
            stamp: version.stamp,
        })
    }
}

impl Version {
    /// Allows garbage collection to remove this version, if it is a tombstone. Call this before the
    /// version is signed.
    pub fn allow_gc(&mut self) {
        if self.content.is_tombstone() {
            self.more.insert(COLLECTABLE.to_owned(), String::new());
        }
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
