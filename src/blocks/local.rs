//! A block that waits at this node for the write of its record.
//!
//! An upload can bring bytes that an existing record names already, for example in a retry. The
//! store then keeps them even if the upload is refused. No record changes in that case, so nothing
//! else would make placement hand off the surplus copy.

use std::io;

use gossip_cdn_protocol::io::Written;
use gossip_cdn_store::{Generation, Staged, Staging, Stored};

use crate::{Blocks, Target};

/// A block that this node can store and send at least until this is dropped.
pub(crate) enum LocalBlock {
    /// A block that a client has just sent.
    Uploaded(Box<Uploaded>),
    /// A block that was here already, or that the core has fetched.
    Existing(Stored),
}

/// The block of an upload.
pub(crate) struct Uploaded {
    staged: Staged,
    blocks: Blocks,
    /// Whether placement knows of the block, because a write has made a version with it.
    is_known_to_placement: bool,
}

impl Blocks {
    /// Returns where the bytes of an upload to `target` go while they arrive.
    ///
    /// They go to memory if there are other nodes to push them to. They go to a file if this node
    /// is sure to store them: it is alone, it keeps every block, or the log does not order the
    /// write (see [`LocalBlock::uploaded`]).
    pub(crate) fn staging_for(&self, target: Target) -> Staging {
        if self.driver.is_alone() {
            Staging::InFile
        } else if !target.is_ordered || self.driver.keeps_everything() {
            Staging::InMemoryAndFile
        } else {
            Staging::InMemory
        }
    }
}

impl LocalBlock {
    /// Wraps the block of an upload to `target`. Stores it at once if the log does not order the
    /// write, or if this node is alone. Otherwise it stays staged, because the core pushes it to
    /// its replicas, which need not include this node.
    pub(crate) async fn uploaded(
        blocks: &Blocks,
        staged: Staged,
        target: Target,
    ) -> io::Result<Self> {
        if !target.is_ordered || blocks.driver.is_alone() {
            staged.store().await?;
        }
        Ok(Self::Uploaded(Box::new(Uploaded {
            staged,
            blocks: blocks.clone(),
            is_known_to_placement: false,
        })))
    }

    /// Returns the generation of the store in which the block's record must be written.
    pub(crate) fn generation(&self) -> Generation {
        match self {
            Self::Uploaded(uploaded) => uploaded.staged.generation(),
            Self::Existing(stored) => stored.generation,
        }
    }

    /// Notes that a write with this block has succeeded.
    ///
    /// A write that only repeats an earlier one may have made no record or pin that keeps the
    /// block. The nodes of the first attempt may also be gone with their copies. So after a repeat,
    /// this node saves the block itself.
    pub(crate) async fn on_written(&mut self, written: &Written) {
        let Self::Uploaded(uploaded) = self else {
            return;
        };
        uploaded.is_known_to_placement = !written.is_repeat;
        if written.is_repeat
            && let Err(error) = Box::pin(uploaded.save()).await
        {
            tracing::warn!(%error, "cannot save the bytes of a repeated upload");
        }
    }
}

impl Uploaded {
    /// Makes the block durable, without waiting for a record.
    async fn save(&self) -> io::Result<()> {
        self.staged.store().await?;
        let store = &self.blocks.store;
        let saving = store.save_ahead(self.staged.block().hash);
        saving.await.map_err(io::Error::other)?;
        store.await_commit().await.map_err(io::Error::other)
    }
}

impl Drop for Uploaded {
    /// Asks placement to decide later where the block belongs. That is needed only if no write has
    /// made the block known to placement.
    fn drop(&mut self) {
        if !self.is_known_to_placement {
            let Blocks { driver, tasks, .. } = &self.blocks;
            driver.reconsider_later(self.staged.block().hash, tasks);
        }
    }
}
