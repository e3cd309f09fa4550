//! The one writer of block files (proposal 0076).
//!
//! A [`BlockWriter`] is a file that is being written. Transfers write verified groups to it at any
//! offset. All others append to it through an [`Appender`], which also computes the block's hash.
//!
//! 1. The bytes come in owned buffers, which are not copied again if they are [aligned].
//! 2. Blocking work only hashes and writes. Whatever waits, waits as a task.
//! 3. The Merkle tree stays in memory until the block is complete, and then follows the block's
//!    bytes in one write.
//! 4. A file is synced before it gets its final name, and its folder afterwards. A file without
//!    that name is removed when its writer is dropped, or at the next start.

pub(crate) mod aligned;
mod appender;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_platform::threads::spawn;
use gossip_cdn_protocol::ContentHash;
use tokio::sync::oneshot;

pub(crate) use self::appender::{Appender, Hashed};
use super::tree;
use crate::Shared;
use crate::disks::disk::Disk;
use crate::disks::file::TempFile;
use crate::writer::queue::BlockRow;

/// The file of a block, until it has its final name.
pub(crate) struct BlockWriter {
    pub(crate) data: TempFile,
}

/// How bytes reach the disk.
#[derive(Clone, Copy)]
pub(crate) enum WriteMode {
    /// Around the page cache. Nothing else may use the file meanwhile.
    Direct,
    /// Around the page cache, through a second handle, so that others can use the file meanwhile.
    DirectAndShared,
    /// Through the page cache, because they are about to be read.
    Cached,
}

impl BlockWriter {
    /// Creates an empty file on `disk`. Blocks the thread.
    pub(crate) fn create(disk: &Arc<Disk>) -> io::Result<Self> {
        Ok(Self {
            data: disk.temporary()?,
        })
    }

    /// Writes bytes of the block at `offset`. Fails with [`io::ErrorKind::StorageFull`] if there is
    /// no room for them. Blocks the thread.
    pub(crate) fn write(
        &self,
        shared: &Shared,
        offset: u64,
        bytes: &Bytes,
        mode: WriteMode,
    ) -> io::Result<()> {
        let length = bytes.len() as u64;
        let _room = shared.reserve_room_in(&self.data, offset + length, length)?;
        match mode {
            WriteMode::Direct => self.data.file.write_around_cache(offset, bytes),
            WriteMode::DirectAndShared => match self.data.reopen() {
                Ok(handle) => handle.write_around_cache(offset, bytes),
                // Without its temporary name, the file cannot be opened again. Its readers may
                // still need the bytes, so those go through the page cache.
                Err(_) => self.data.file.write(offset, bytes),
            },
            WriteMode::Cached => self.data.file.write(offset, bytes),
        }
    }

    /// Appends the Merkle tree `nodes` to the complete block, unless that is too short to keep its
    /// tree, and durably gives the file its final name. No deletion of the block may be under way.
    /// Blocks the thread.
    pub(crate) fn seal(&self, hash: ContentHash, size: u64, nodes: &Bytes) -> io::Result<()> {
        if tree::is_stored_for_size(size) {
            self.data.file.write(size, nodes)?;
        }
        self.data.disk().place(hash, &self.data)
    }

    /// Returns the row that lists the sealed file in the database. For as long as the row exists,
    /// it protects the block from deletion, and keeps the file's bytes reserved on its disk.
    pub(crate) fn row(&self, shared: &Arc<Shared>, hash: ContentHash, size: u64) -> BlockRow {
        let location = shared.disks.locate(self.data.disk());
        BlockRow {
            _unlisted: Some(Arc::clone(&self.data.unlisted)),
            ..BlockRow::of_file(shared, hash, size, location)
        }
    }

    /// [Seals](Self::seal) the file of a running store. Returns the block's row, which the caller
    /// must queue.
    pub(crate) async fn place(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        hash: ContentHash,
        size: u64,
        nodes: Bytes,
    ) -> io::Result<BlockRow> {
        // A deletion that is under way must end first, or it would unlink the new file.
        let guard = shared.guard(hash).await;
        let writer = Arc::clone(self);
        let sealing = shared.run_blocking(move |shared| {
            // The job owns the guard, because it goes on if its caller gives up.
            let _guard = guard;
            writer.seal(hash, size, &nodes)?;
            Ok(writer.row(shared, hash, size))
        });
        sealing.await
    }
}

/// Runs `work` to its end, even if the caller gives up. Without this, for example, a file could get
/// its final name, and never its row.
pub(crate) async fn run_to_end<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    spawn(async move {
        let result = work.await;
        drop(sender.send(result));
    });
    receiver.await.map_err(io::Error::other)
}
