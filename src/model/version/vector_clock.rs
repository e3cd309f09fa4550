//! Vector clocks (version vectors), which tell whether one write happened before another or the two
//! were concurrent.
//!
//! They follow Fidge (1988) and Mattern (1989), except that a node's entry is the [`Stamp`] (hybrid
//! logical clock timestamp) of its last write instead of a counter. A counter value could be reused
//! after a crash or a restore from backup. A stamp is not reused, because it follows the wall clock
//! and must exceed every stamp in the blob's record.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::stamp::Stamp;

/// Maps a node id to the stamp of that node's last included write. A node without an entry has no
/// included write.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VectorClock {
    entries: BTreeMap<NodeId, Stamp>,
}

impl VectorClock {
    /// Returns the stamp of `node`'s last included write; zero if none is.
    pub fn entry(&self, node: NodeId) -> Stamp {
        self.entries.get(&node).copied().unwrap_or_default()
    }

    /// Includes `node`'s write of `stamp`; entries never go back.
    pub fn include(&mut self, node: NodeId, stamp: Stamp) {
        let entry = self.entries.entry(node).or_default();
        *entry = stamp.max(*entry);
    }

    /// Includes everything that `other` includes: the least upper bound of both.
    pub fn join(&mut self, other: &Self) {
        for (node, stamp) in other.iter() {
            self.include(node, stamp);
        }
    }

    /// Returns the greatest entry; zero in an empty clock.
    pub fn greatest(&self) -> Stamp {
        self.entries.values().copied().max().unwrap_or_default()
    }

    /// Returns the entries, in the order of node ids.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (NodeId, Stamp)> {
        self.entries.iter().map(|(node, stamp)| (*node, *stamp))
    }

    /// Compares two clocks: the one that includes the other is greater. Returns `None` if neither
    /// includes the other, which means that the writes were concurrent.
    pub fn causal_cmp(&self, other: &Self) -> Option<Ordering> {
        match (self.includes_all(other), other.includes_all(self)) {
            (true, true) => Some(Ordering::Equal),
            (true, false) => Some(Ordering::Greater),
            (false, true) => Some(Ordering::Less),
            (false, false) => None,
        }
    }

    /// Returns whether this clock includes every write that `other` includes.
    fn includes_all(&self, other: &Self) -> bool {
        other.iter().all(|(node, stamp)| self.entry(node) >= stamp)
    }
}

impl FromIterator<(NodeId, Stamp)> for VectorClock {
    fn from_iter<I: IntoIterator<Item = (NodeId, Stamp)>>(entries: I) -> Self {
        let mut clock = Self::default();
        for (node, stamp) in entries {
            clock.include(node, stamp);
        }
        clock
    }
}
