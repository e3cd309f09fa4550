//! Holds the reports of copies that failed a read or a check, until the next commit makes them
//! [suspects](crate::suspects).
//!
//! 1. As soon as a copy is reported here, readers, peers and transfers treat the block as
//!    missing.
//! 2. Before the store's writer acts on a report, it checks that the reported copy is still the
//!    stored copy ([`Evidence`]). A good copy may have replaced the corrupt copy in the meantime.
//!
//! The number of reports is bounded by the number of running reads, plus one batch of
//! [`super::presence`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::SuspectCause;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::disks::Location;
use crate::remote::ObjectName;

/// A row of [`crate::tables::SUSPECTS`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct SuspectRow {
    /// The length that it should have, in bytes.
    pub(crate) size: u64,
    /// Where its file is, unless it is small enough for the database.
    pub(crate) location: Location,
    /// The serial of its object, if only the remote tier has its bytes.
    pub(crate) object: Option<u64>,
    /// The gravest cause so far.
    pub(crate) cause: SuspectCause,
    /// Whether it was cache. Such a copy stays too, because it may have the last good bytes of its
    /// block.
    pub(crate) is_cache: bool,
}

/// What was found to be damaged.
#[derive(Debug, Clone)]
pub(crate) enum Evidence {
    /// The bytes inside the database.
    Inline,
    /// The bytes or the tree in this file.
    File(Location, SuspectCause),
    /// This file is gone from a disk that works, or the operator has given up its disk.
    NoFile(Location),
    /// The bytes or the tree in this object of the remote tier.
    Object(ObjectName),
    /// This file of a missing block, which the database does not list.
    Unlisted(SuspectRow),
}

impl Evidence {
    /// Returns why the copy becomes a suspect, or `None` if nothing is left of the copy.
    pub(crate) fn cause(&self) -> Option<SuspectCause> {
        match self {
            Self::Inline | Self::Object(_) => Some(SuspectCause::Mismatch),
            Self::File(_, cause) => Some(*cause),
            Self::Unlisted(suspect) => Some(suspect.cause),
            Self::NoFile(_) => None,
        }
    }
}

/// Counts of the damage found and repaired since the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DamageCounts {
    /// Blocks whose copy here was found damaged.
    pub blocks: u64,
    /// Damaged blocks that were replaced by a good copy, whenever the damage was found.
    pub replaced: u64,
    /// Suspects that came back after the repair had finished without them.
    pub late_returns: u64,
    /// Records whose row was found damaged when the folder was opened. Other nodes send them again.
    pub records: u64,
    /// How often the indexes did not match the records, and were rebuilt.
    pub indexes: u64,
    /// Flipped bits that were corrected in the database.
    pub corrected_bits: u64,
}

/// The damage that the writer has not checked yet.
pub(crate) type Noted = BTreeMap<ContentHash, Evidence>;

/// The noted damage, and the counts.
#[derive(Default)]
pub(crate) struct Damages {
    noted: Mutex<Noted>,
    /// Whether anything is noted. While nothing is, readers do not take the lock.
    has_notes: AtomicBool,
    counts: Mutex<DamageCounts>,
}

impl Damages {
    /// Notes that the copy of a block is damaged.
    pub(crate) fn note(&self, hash: ContentHash, evidence: Evidence) {
        let mut noted = self.noted.lock();
        noted.insert(hash, evidence);
        self.has_notes.store(true, Ordering::Release);
    }

    /// Returns whether the copy of a block was reported as damaged, and the writer has not handled
    /// the report yet.
    pub(crate) fn is_noted(&self, hash: ContentHash) -> bool {
        self.has_notes.load(Ordering::Acquire) && self.noted.lock().contains_key(&hash)
    }

    /// Returns whether any damage is noted.
    pub(crate) fn has_notes(&self) -> bool {
        self.has_notes.load(Ordering::Acquire)
    }

    /// Returns why the copy of a block is about to become a suspect, if it is.
    pub(crate) fn cause(&self, hash: ContentHash) -> Option<SuspectCause> {
        self.noted.lock().get(&hash)?.cause()
    }

    /// Returns all reports. They stay until they are [cleared](Self::clear).
    pub(crate) fn noted(&self) -> Noted {
        if self.has_notes.load(Ordering::Acquire) {
            self.noted.lock().clone()
        } else {
            Noted::new()
        }
    }

    /// Removes notes that the writer has checked. If the damage was noted again meanwhile, the next
    /// read notes it again.
    pub(crate) fn clear(&self, checked: &Noted) {
        let mut noted = self.noted.lock();
        noted.retain(|hash, _| !checked.contains_key(hash));
        self.has_notes.store(!noted.is_empty(), Ordering::Release);
    }

    /// Changes or reads the counts.
    pub(crate) fn count<T>(&self, change: impl FnOnce(&mut DamageCounts) -> T) -> T {
        change(&mut self.counts.lock())
    }
}
