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
    /// Returns whether this emptying may have been ordered after `entry` went into the trash.
    /// `learned` is when this node learned of the emptying.
    pub fn may_postdate(&self, entry: &TrashEntry, learned: WallTime) -> bool {
        if entry.time() <= self.time {
            return true;
        }
        // The entry's time may be too late, because a node that was away sees only the last of the
        // writes that it has missed. An earlier one of them may have removed the version.
        let existed_at_emptying = entry.version.date().time <= self.time;
        let was_removed_before_learning = entry.time() <= learned;
        existed_at_emptying && was_removed_before_learning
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
