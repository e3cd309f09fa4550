//! Provides one interface for reading a large block, whether it is a local file or in an external
//! object store.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bao_tree::io::sync::ReadAt;
use bytes::Bytes;
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::SuspectCause;
use rustix::io::Errno;

use super::checksums::Checksums;
use super::damage::Evidence;
use super::tree::{self, Tree};
use crate::disks::Location;
use crate::disks::file::DiskFile;
use crate::remote::object::RemoteObject;

/// An open file, or an object of the remote tier.
#[derive(Clone)]
pub(crate) enum Medium {
    File(DiskFile, Location),
    Object(Arc<RemoteObject>),
}

/// A block as blocking work sees it. No read of it waits for the network.
pub(super) struct Readable {
    pub(super) hash: ContentHash,
    pub(super) size: u64,
    /// The block's file, or those bytes of its object that the work needs.
    pub(super) data: Box<dyn ReadAt + Send>,
    /// The nodes of its Merkle tree. `None` if the block is too short to have one.
    pub(super) tree: Option<Box<dyn ReadAt + Send>>,
    /// The checksums that may stand in for the hashes of its groups.
    pub(super) checksums: Option<Arc<Checksums>>,
}

/// Some consecutive bytes of a block, in memory.
#[derive(Default)]
pub(crate) struct Excerpt {
    /// Their offset in the block.
    pub(crate) start: u64,
    pub(crate) bytes: Bytes,
}

impl Medium {
    /// Returns whether this is a file whose length differs from `length`. Returns false for an
    /// object, and if the length cannot be read.
    pub(crate) fn has_other_length_than(&self, length: u64) -> bool {
        match self {
            Self::File(file, _) => file.length().is_ok_and(|actual| actual != length),
            Self::Object(_) => false,
        }
    }

    /// Returns the damage to report if the bytes of this copy are wrong.
    pub(crate) fn evidence(&self) -> Evidence {
        match self {
            Self::File(_, location) => Evidence::File(*location, SuspectCause::Mismatch),
            Self::Object(object) => Evidence::Object(object.name),
        }
    }

    /// Returns the damage to report after a read has failed with `error`, or `None` if the error
    /// says nothing about this copy.
    pub(crate) fn evidence_of_error(&self, error: &io::Error) -> Option<Evidence> {
        match (self, cause_of(error)?) {
            (Self::File(_, location), cause) => Some(Evidence::File(*location, cause)),
            (Self::Object(object), SuspectCause::Mismatch) => Some(Evidence::Object(object.name)),
            // Only the object store itself can say that an object is gone or wrong.
            (Self::Object(_), SuspectCause::Offline | SuspectCause::ReadError) => None,
        }
    }
}

/// Returns why an I/O error makes the file that was being read a suspect. Returns `None` if the
/// error is not the file's fault, as when the process has too many open files.
pub(crate) fn cause_of(error: &io::Error) -> Option<SuspectCause> {
    if matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData
    ) {
        return Some(SuspectCause::Mismatch);
    }
    // A disk that is offline fails all work with this kind of error.
    if error.kind() == io::ErrorKind::ResourceBusy {
        return Some(SuspectCause::Offline);
    }

    let errno = Errno::from_io_error(error)?;
    let concerns_process = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::INTR].contains(&errno);
    if concerns_process {
        None
    } else {
        Some(SuspectCause::ReadError)
    }
}

impl ReadAt for Excerpt {
    /// Fails outside the excerpt, with an error that does not count as damage.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.range().contains(&position) {
            return Err(io::Error::other(
                "these bytes of the block were not fetched",
            ));
        }
        let bytes: &[u8] = &self.bytes;
        bytes.read_at(position - self.start, buffer)
    }
}

impl Excerpt {
    /// Returns which bytes of the block it has.
    pub(crate) fn range(&self) -> Range<u64> {
        self.start..self.start + self.bytes.len() as u64
    }
}

impl Readable {
    /// Returns the Merkle tree, unless the block is too short to have one.
    pub(super) fn tree(&self) -> Option<Tree<'_>> {
        Some(Tree {
            hash: self.hash,
            size: self.size,
            outboard: self.tree.as_deref()?,
        })
    }

    /// Appends the Bao encoding of `range` to `output`. Fails at the first group that matches
    /// neither a known checksum nor the hash, without appending it. Blocks the thread.
    pub(super) fn encode(&self, range: &Range<u64>, output: &mut Vec<u8>) -> io::Result<()> {
        if let Some(tree) = self.tree() {
            let is_intact = |offset: u64, group: &[u8]| {
                let checksums = self.checksums.as_ref();
                checksums.is_some_and(|checksums| checksums.confirm(self.hash, offset, group))
            };
            return tree.append_encoding(&*self.data, range, is_intact, output);
        }
        let mut bytes = vec![0; usize::try_from(self.size).map_err(io::Error::other)?];
        self.data.read_exact_at(0, &mut bytes)?;
        tree::encode_whole(self.hash, &bytes, range, output)
    }
}
