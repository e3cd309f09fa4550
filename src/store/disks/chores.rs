//! What is left to do on a disk. [`super::upkeep`] does it.

use std::collections::BTreeSet;

use gossip_cdn_platform::file::Fingerprint;
use gossip_cdn_protocol::ContentHash;
use tokio::time::Instant;

/// The work that waits for a disk's next turn.
pub(crate) struct Chores {
    /// Whether it has to be compared with the database.
    pub(crate) needs_check: bool,
    /// Whether it was compared since it came online.
    pub(crate) is_checked: bool,
    /// Whether the database lists all its needed files: see [`super::unlisted`]. Unlike
    /// `is_checked`, this stays set during the checks that only look for files that are gone.
    pub(super) are_files_known: bool,
    /// What its folder of blocks looked like then.
    pub(super) fingerprint: Option<Fingerprint>,
    /// Files that have become strays. Bounded by the writes of one turn, and by the guards.
    pub(crate) strays: BTreeSet<ContentHash>,
    /// Whether files may be left on the disk. This matters only while it is being emptied.
    pub(crate) may_have_files: bool,
    /// Why its last turn has failed.
    pub(super) last_error: Option<String>,
    pub(super) retry_at: Option<Instant>,
}

impl Default for Chores {
    /// Returns the chores of a disk that has just come online.
    fn default() -> Self {
        Self {
            needs_check: true,
            is_checked: false,
            are_files_known: false,
            fingerprint: None,
            strays: BTreeSet::new(),
            may_have_files: true,
            last_error: None,
            retry_at: None,
        }
    }
}

impl Chores {
    /// Takes the fingerprint of the last comparison with the database. Returns `None` if there is
    /// none, or if another comparison was requested.
    pub(super) fn take_fingerprint(&mut self) -> Option<Fingerprint> {
        let fingerprint = self.fingerprint.take();
        if std::mem::take(&mut self.needs_check) {
            self.is_checked = false;
            return None;
        }
        fingerprint
    }
}
