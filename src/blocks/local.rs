//! A block that waits at this node for the write of its record.
//!
//! An upload can bring bytes that an existing record names already, for example in a retry. The
//! store then keeps them even if the upload is refused. No record changes in that case, so nothing
//! else would make placement hand off the surplus copy.

use gossip_cdn_protocol::{ContentHash, Store as _};
use gossip_cdn_store::{Generation, Stored};

use crate::{Blocks, Error};

/// A stored block, which stays at this node at least until this is dropped.
pub(crate) struct LocalBlock {
    stored: Stored,
    /// Is told of the block if it is dropped before a write has succeeded.
    blocks: Option<Box<Blocks>>,
}

impl LocalBlock {
    /// Describes a block that an upload has just stored.
    pub(crate) fn uploaded(blocks: &Blocks, stored: Stored) -> Self {
        Self {
            stored,
            blocks: Some(Box::new(blocks.clone())),
        }
    }

    /// Describes a block that was here already, or that the core has fetched.
    pub(crate) fn existing(stored: Stored) -> Self {
        Self {
            stored,
            blocks: None,
        }
    }

    /// Returns the generation of the store in which the block's record must be written.
    pub(crate) fn generation(&self) -> Generation {
        self.stored.generation
    }

    /// Notes that a write with this block has succeeded, so that placement knows of the block.
    pub(crate) fn on_written(&mut self) {
        self.blocks = None;
    }
}

impl Drop for LocalBlock {
    fn drop(&mut self) {
        let Some(blocks) = self.blocks.take() else {
            return;
        };
        let hash = self.stored.hash;
        // The store itself deletes a block that no record names.
        if blocks.store.names(hash) == Ok(None) {
            return;
        }
        let tasks = blocks.tasks.clone();
        drop(tasks.spawn(async move {
            if let Err(error) = blocks.reconsider(hash).await {
                tracing::debug!(%hash, ?error, "cannot check the block of a failed upload");
            }
        }));
    }
}

impl Blocks {
    /// Has a repair round look at a block, once its row is committed.
    async fn reconsider(&self, hash: ContentHash) -> Result<(), Error> {
        self.store.await_commit().await?;
        Ok(self.driver.reconsider(hash).await?)
    }
}
