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

use crate::disks::Location;
use crate::remote::ObjectName;
use crate::suspects::SuspectRow;

/// What was found to be damaged.
#[derive(Debug, Clone)]
pub(crate) enum Evidence {
    /// The bytes inside the database.
    Inline,
    /// This file, or the tree beside it.
    File(Location, SuspectCause),
    /// This file is gone from a disk that works, or the operator has given up its disk.
    NoFile(Location),
    /// This object of the remote tier, or its tree.
    Object(ObjectName),
    /// This file of a missing block, which the database does not list.
    Unlisted(SuspectRow),
}

impl Evidence {
    /// Why the copy is suspect; `None` if nothing is left of it.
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
    any: AtomicBool,
    counts: Mutex<DamageCounts>,
}

impl Damages {
    /// Notes that the copy of a block is damaged.
    pub(crate) fn note(&self, hash: ContentHash, evidence: Evidence) {
        let mut noted = self.noted.lock();
        noted.insert(hash, evidence);
        self.any.store(true, Ordering::Release);
    }

    /// Whether the copy of that block was found damaged and still has its rows.
    pub(crate) fn is_noted(&self, hash: ContentHash) -> bool {
        self.any.load(Ordering::Acquire) && self.noted.lock().contains_key(&hash)
    }

    /// Whether any damage is noted.
    pub(crate) fn has_notes(&self) -> bool {
        self.any.load(Ordering::Acquire)
    }

    /// Why the copy of that block is about to become a suspect.
    pub(crate) fn cause(&self, hash: ContentHash) -> Option<SuspectCause> {
        self.noted.lock().get(&hash)?.cause()
    }

    /// What is noted. It stays until it is [cleared](Self::clear).
    pub(crate) fn noted(&self) -> Noted {
        if self.any.load(Ordering::Acquire) {
            self.noted.lock().clone()
        } else {
            Noted::new()
        }
    }

    /// Removes notes that the writer has checked. If the damage was noted again meanwhile, the next
    /// read notes it again.
    pub(crate) fn clear(&self, looked_at: &Noted) {
        let mut noted = self.noted.lock();
        noted.retain(|hash, _| !looked_at.contains_key(hash));
        self.any.store(!noted.is_empty(), Ordering::Release);
    }

    /// Changes or reads the counts.
    pub(crate) fn count<T>(&self, change: impl FnOnce(&mut DamageCounts) -> T) -> T {
        change(&mut self.counts.lock())
    }
}
