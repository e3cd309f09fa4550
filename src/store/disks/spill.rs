//! Writes the file of a block whose hash is not known yet, and moves it to another disk if its
//! own fails or fills.
//!
//! The bytes that were written so far are then read back, and count only if they have the CRC-64 of
//! those that arrived.

use std::io;
use std::sync::Arc;

use crc_fast::{CrcAlgorithm, Digest};

use super::DiskId;
use super::disk::Disk;
use super::file::TempFile;
use crate::Shared;
use crate::blocks::tree::{TREELESS_MAX, TreeFile};
use crate::writer::queue::BlockRow;

/// The file and tree of a block of several buffers, as far as they are written.
pub(crate) struct Spill {
    written: Written,
    tree: TreeFile,
}

/// The bytes so far.
struct Written {
    data: TempFile,
    length: u64,
    checksum: Digest,
    /// This file's disk, and those that it has left.
    tried: Vec<DiskId>,
}

impl Spill {
    /// Creates the temporary files for a block of at least `bytes` bytes, on a disk that has room.
    pub(crate) fn new(shared: &Shared, bytes: u64) -> io::Result<Self> {
        let mut tried = Vec::new();
        shared
            .on_any_disk(bytes, &mut tried, Self::on)
            .map(|spill| spill.with_tried(tried))
    }

    /// Creates the temporary files of a block on `disk`.
    fn on(disk: &Arc<Disk>) -> io::Result<Self> {
        let written = Written {
            data: disk.temporary()?,
            length: 0,
            checksum: Digest::new(CrcAlgorithm::Crc64Nvme),
            tried: Vec::new(),
        };
        Ok(Self {
            written,
            tree: TreeFile::new(disk.temporary()?),
        })
    }

    /// Notes the disks that were tried for this block, so that it never returns to one of them.
    fn with_tried(self, tried: Vec<DiskId>) -> Self {
        Self {
            written: Written {
                tried,
                ..self.written
            },
            ..self
        }
    }

    pub(crate) fn length(&self) -> u64 {
        self.written.length
    }

    /// Appends the next buffer. If the disk fails or is full, moves the block to another disk
    /// first.
    pub(crate) fn absorb(mut self, shared: &Shared, buffer: &[u8]) -> io::Result<Self> {
        while let Err(error) = self.append(shared, buffer) {
            self = self.written.relocate(shared, buffer.len() as u64, error)?;
        }
        Ok(self)
    }

    /// Writes a buffer to the end of the file, and adds it to the tree and the checksum.
    fn append(&mut self, shared: &Shared, buffer: &[u8]) -> io::Result<()> {
        let Written {
            data,
            length,
            checksum,
            ..
        } = &mut self.written;
        let room =
            shared.reserve_room_in(data, *length + buffer.len() as u64, buffer.len() as u64)?;
        data.file.write_around_cache(*length, buffer)?;
        drop(room);
        self.tree.update(buffer)?;
        *length += buffer.len() as u64;
        checksum.update(buffer);
        Ok(())
    }

    /// Gives the complete block's files their final names, durably. If that fails, copies the block
    /// to another disk and tries again. Returns the block's row, which the caller must queue.
    pub(crate) fn place(mut self, shared: &Arc<Shared>) -> io::Result<BlockRow> {
        loop {
            let Self { written, tree } = self;
            let placed = tree.finish().and_then(|(hash, outboard)| {
                shared.place(
                    hash,
                    written.length,
                    &written.data,
                    Some(&outboard).filter(|_| written.length > TREELESS_MAX as u64),
                )
            });
            match placed {
                Ok(row) => return Ok(row),
                Err(error) => self = written.relocate(shared, 0, error)?,
            }
        }
    }
}

impl Written {
    /// Copies the bytes so far to another disk that has room for `more` bytes besides, after a
    /// write has failed with `error`. Fails with that error if no disk takes them.
    fn relocate(mut self, shared: &Shared, more: u64, error: io::Error) -> io::Result<Spill> {
        let mut tried = std::mem::take(&mut self.tried);
        let error = self.data.disk().error_for_caller(error);
        match shared.on_any_disk(self.length + more, &mut tried, |disk| {
            self.copy_to(shared, disk)
        }) {
            Ok(Some(spill)) => Ok(spill.with_tried(tried)),
            Ok(None) | Err(_) => Err(error),
        }
    }

    /// Copies the bytes so far into new files on `disk`. Returns `None` if they cannot be read
    /// back, or no longer match their checksum.
    fn copy_to(&self, shared: &Shared, disk: &Arc<Disk>) -> io::Result<Option<Spill>> {
        let mut spill = Spill::on(disk)?;
        while spill.length() < self.length {
            let rest = self.length - spill.length();
            let length = usize::try_from(rest).map_or(TREELESS_MAX, |rest| rest.min(TREELESS_MAX));
            let Ok(buffer) = self.data.file.rescue(spill.length(), length) else {
                return Ok(None);
            };
            spill.append(shared, &buffer)?;
        }
        let is_intact = spill.written.checksum.finalize() == self.checksum.finalize();
        Ok(is_intact.then_some(spill))
    }
}
