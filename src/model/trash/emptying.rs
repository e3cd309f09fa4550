//! The record of what an owner has removed from the trash. It reaches every node like any other
//! record, and so also the nodes that were away.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{TrashEntry, TrashPath};
use crate::ids::BlobId;
use crate::owner::OwnerId;
use crate::owner::system::SystemRecord;
use crate::record::Record;
use crate::time::WallTime;

/// Says that no node may keep the entries of a path from before a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Emptying {
    /// The network's time of the command.
    pub time: WallTime,
    /// The files.
    pub path: TrashPath,
}

/// The emptyings of one owner, the oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Emptyings(pub BTreeSet<Emptying>);

impl Emptying {
    /// Returns whether `entry` may have been in the trash when this emptying was ordered. `learned`
    /// is when this node learned of the emptying.
    ///
    /// A node that was away sees only the last of the writes that it has missed. An earlier one may
    /// have removed the version before the emptying, so the answer is true in that case too.
    pub fn may_follow(&self, entry: &TrashEntry, learned: WallTime) -> bool {
        let was_removed = entry.time() <= self.time;
        let existed = entry.version.date().time <= self.time;
        let was_removed_before_learning = entry.time() <= learned;
        was_removed || (existed && was_removed_before_learning)
    }

    /// Returns whether this emptying removes every entry that `other` removes.
    fn includes(&self, other: &Self) -> bool {
        self.time >= other.time && self.path.includes(&other.path)
    }
}

impl Emptyings {
    /// Most emptyings in a record. With the longest keys, they take a quarter of a mebibyte.
    pub const MAX: usize = 250;

    /// Returns the GUID of the record that has the emptyings of `owner`.
    pub fn blob(owner: OwnerId) -> BlobId {
        BlobId::hidden(owner, "trash", true)
    }

    /// Returns the emptyings in all concurrent versions of `record`.
    pub fn of(record: &Record) -> Self {
        let mut merged = Self::default();
        for version in record.versions() {
            if let Some(SystemRecord::Emptyings(emptyings)) = version.content.system() {
                merged.0.extend(emptyings.0.iter().cloned());
            }
        }
        merged
    }

    /// Adds an emptying, and removes those that it makes redundant.
    pub fn add(&mut self, new: Emptying) {
        self.0.retain(|old| !new.includes(old));
        self.0.insert(new);
    }
}
