//! The one place that unlinks the file of a block. Its caller must name a [`Reason`], and doubt
//! is not among them.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use gossip_cdn_protocol::ContentHash;

use super::disk::Disk;
use super::shelves::remove;

/// Most removals that wait for a further disk. The files of others become strays.
const MAX_WAITING: usize = 1 << 16;

/// Why stored bytes may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Other nodes keep the block. A whole copy has been cache since then.
    HandedOff,
    /// The remote tier keeps the bytes.
    Offloaded,
    /// Another disk of this node has a verified file.
    Replaced,
    /// No record names them, and no write or reader has pinned or guarded them.
    Unnamed,
    /// The operator has given up the unknown files of an earlier node.
    GivenUp,
}

/// A block whose bytes may go.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Removal {
    pub(crate) hash: ContentHash,
    /// In bytes; `None` for a file that the database does not list.
    pub(crate) size: Option<u64>,
    pub(crate) reason: Reason,
}

impl Disk {
    /// Removes the file of a block, without waiting for a further disk. Readers that have it open
    /// can continue. On a read-only disk the file stays, as a stray.
    pub(crate) fn remove(self: &Arc<Self>, removal: Removal) {
        if self.is_read_only() {
            return;
        }
        if let Some(queues) = &self.queues
            && queues.names.backlog() >= MAX_WAITING
        {
            // The next check finds the file, and deletes it as a stray.
            self.chores.lock().needs_check = true;
            return;
        }

        let Removal { hash, size, reason } = removal;
        tracing::debug!(%hash, ?reason, "removing a block file");
        let size = size.unwrap_or(0);
        self.condition.lock().freeing += size;
        let disk = Arc::clone(self);
        self.run_later(move || {
            if let Err(error) = disk.unlink(hash) {
                tracing::warn!(
                    %hash,
                    %error,
                    "cannot remove a block file; it will be removed at the next start"
                );
                disk.on_error(&error);
            }
            let mut condition = disk.condition.lock();
            condition.freeing = condition.freeing.saturating_sub(size);
        });
    }

    /// Deletes the file of a block, and updates the disk's free space.
    fn unlink(&self, hash: ContentHash) -> io::Result<()> {
        remove(&self.block(hash))?;
        self.measure()
    }
}

/// Removes the folder of a disk that was emptied. Fails if it still has the file of a block.
pub(super) fn remove_emptied(root: &Path) -> io::Result<()> {
    let blocks = root.join("blocks");
    for shelf in fs::read_dir(&blocks)? {
        // This fails unless the subfolder is empty now.
        fs::remove_dir(shelf?.path())?;
    }
    fs::remove_dir(blocks)?;
    fs::remove_dir_all(root)
}
