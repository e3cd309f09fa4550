//! Tells whether the node may have block files that its database does not list yet. Until it knows,
//! it does not deny having a block, so that no node calls a file lost too early.
//!
//! 1. The files of a disk are known once it has been compared with the database.
//! 2. The files of an earlier store, on an inherited disk or [set aside](crate::set_aside), are
//!    recognised by the records that refer to them. So they are known only after a search that has
//!    begun when no more records were expected.
//! 3. Nothing is known of a disk that the settings name, but that is not in use.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::Store;

impl Store {
    /// Notes that other nodes may have records which this one lacks. That is assumed from the
    /// opening until [`Self::search_inherited_files`].
    pub fn expect_records(&self) {
        let disks = &self.shared.disks;
        disks.expects_records.store(true, Ordering::SeqCst);
    }

    /// Adopts the files of earlier stores that a record refers to. Call this when no more records
    /// are expected. The inherited disks are searched in the background.
    pub async fn search_inherited_files(&self) {
        let disks = &self.shared.disks;
        for disk in disks.further() {
            if disk.was_inherited() {
                let mut chores = disk.chores.lock();
                chores.needs_check = true;
                chores.are_files_known = false;
            }
        }
        self.adopt_set_aside().await;
        disks.expects_records.store(false, Ordering::SeqCst);
    }

    /// Returns whether the node has yet to find out which files its working disks have. That ends
    /// by itself.
    pub fn is_searching_disks(&self) -> bool {
        let shared = &self.shared;
        // Read this first: it is cleared only after the searches that replace it were requested.
        let expects_records = shared.disks.expects_records.load(Ordering::SeqCst);
        let mut disks = shared.disks.further();
        disks.push(Arc::clone(&shared.folder.disk));
        disks.retain(|disk| disk.is_online());

        let has_inherited =
            shared.folder.has_set_aside || disks.iter().any(|disk| disk.was_inherited());
        (expects_records && has_inherited)
            || disks.iter().any(|disk| !disk.chores.lock().are_files_known)
    }

    /// Returns whether any disk, working or not, may have a file that the database does not list.
    pub(crate) fn may_have_unlisted_files(&self) -> bool {
        let disks = &self.shared.disks;
        if self.is_searching_disks() || !disks.unmarked.lock().is_empty() {
            return true;
        }
        // The database lists the files of any other disk that is offline, as suspects.
        disks
            .further()
            .iter()
            .any(|disk| !disk.is_online() && disk.was_inherited())
    }
}
