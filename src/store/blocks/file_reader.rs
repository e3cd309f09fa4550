//! The one reader of large blocks. It verifies every byte that it returns, and the store hands
//! out no open file.
//!
//! 1. The unit of verification is a group of 16 KiB. A group is compared with its BLAKE3 hash when
//!    it is first read, and afterwards with a cheaper checksum ([`super::checksums`]).
//! 2. The bytes that are returned are those that were verified, not a second reading of them.
//! 3. A copy that fails a read or its hash becomes a [suspect](crate::suspects), which this reader
//!    no longer opens.
//! 4. A file on a further disk is opened by the first read, because only reads may block.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};

use bao_tree::io::sync::ReadAt as _;
use bytes::Bytes;
use gossip_cdn_protocol::ContentHash;

use super::BlockReader;
use super::buffers::Buffer;
use super::checksums::Checksums;
use super::medium::Medium;
use super::tree::{self, TREELESS_MAX, Tree};
use crate::Shared;
use crate::disks::Location;
use crate::disks::disk::Disk;
use crate::disks::file::DiskFile;
use crate::remote::object::RemoteObject;

/// Why bytes cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The bytes are not those of the block, or the disk cannot read them. It has to come from
    /// another node.
    #[error("this node's copy of the block is corrupt or unreadable")]
    Damaged,
    /// The operating system refuses the read.
    #[error("cannot read the block: {0}")]
    Local(#[from] io::Error),
}

/// Reads a block from its file, or from its object in the remote tier.
#[derive(Clone)]
pub struct FileReader {
    /// Is told of damage. Weak, so that a slow reader does not keep the store from being closed.
    shared: Weak<Shared>,
    checksums: Arc<Checksums>,
    hash: ContentHash,
    size: u64,
    files: Arc<OnceLock<Files>>,
}

/// A block that is open.
#[derive(Clone)]
pub(super) struct Files {
    pub(super) medium: Medium,
    /// `None` if the block is so short that it has no tree. Then its hash is compared with all of
    /// it.
    pub(super) tree: Option<DiskFile>,
}

impl Files {
    /// Adds the tree on that disk to the file or object of a block. Returns `None` and notes the
    /// damage if the tree is gone or the file has another length.
    pub(super) fn with_tree(
        shared: &Shared,
        disk: &Arc<Disk>,
        (hash, size): (ContentHash, u64),
        medium: Medium,
    ) -> io::Result<Option<Self>> {
        let has_tree = size > TREELESS_MAX as u64;
        let tree = if has_tree {
            disk.open(disk.outboard(hash))?
        } else {
            None
        };
        if has_tree != tree.is_some()
            || matches!(&medium, Medium::File(file, _) if file.length().is_ok_and(|length| length != size))
        {
            shared.note_damage(hash, medium.evidence());
            return Ok(None);
        }
        Ok(Some(Self { medium, tree }))
    }
}

impl std::fmt::Debug for FileReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileReader")
            .field("hash", &self.hash)
            .field("size", &self.size)
            .finish_non_exhaustive()
    }
}

impl FileReader {
    /// Without `files`, the first read opens them.
    pub(super) fn new(
        shared: &Arc<Shared>,
        hash: ContentHash,
        size: u64,
        files: Option<Files>,
    ) -> Self {
        let files = Arc::new(files.map(OnceLock::from).unwrap_or_default());
        Self {
            shared: Arc::downgrade(shared),
            checksums: Arc::clone(&shared.checksums),
            hash,
            size,
            files,
        }
    }

    /// Reads the groups that a transfer has written so far. It notes no damage, because the store
    /// has no copy yet.
    pub(crate) fn of_transfer(
        checksums: Arc<Checksums>,
        hash: ContentHash,
        size: u64,
        file: DiskFile,
        tree: DiskFile,
    ) -> Self {
        let files = Files {
            medium: Medium::File(file, Location::default()),
            tree: Some(tree),
        };
        Self {
            shared: Weak::new(),
            checksums,
            hash,
            size,
            files: Arc::new(files.into()),
        }
    }

    /// Opens the files, unless they are open. Blocks.
    pub(super) fn files(&self) -> Result<&Files, ReadError> {
        if let Some(files) = self.files.get() {
            return Ok(files);
        }
        let shared = self.shared.upgrade().ok_or(ReadError::Damaged)?;
        let Some(BlockReader::File(opened)) =
            super::open_now(&shared, self.hash).map_err(io::Error::other)?
        else {
            return Err(ReadError::Damaged);
        };
        let files = opened.files.get().cloned().ok_or(ReadError::Damaged)?;
        // The cache could not look at the file before it was open.
        shared.hot.keep(self.hash, BlockReader::File(opened));
        Ok(self.files.get_or_init(|| files))
    }

    /// Runs `work` where the disk wants it, so that its many small reads need not each change
    /// threads.
    fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        match &self.files()?.medium {
            Medium::File(file, _) if !file.disk().is_at_hand() => {
                let reader = self.clone();
                file.disk()
                    .run(move || Ok(work(&reader)))
                    .map_err(|error| self.judge(error))?
            }
            Medium::File(..) | Medium::Object(_) => work(self),
        }
    }

    /// The object that it reads, if it reads from the remote tier.
    pub(crate) fn object(&self) -> Option<&RemoteObject> {
        if let Medium::Object(object) = &self.files.get()?.medium {
            Some(object)
        } else {
            None
        }
    }

    /// Whether it reads from the remote tier.
    pub fn is_from_remote(&self) -> bool {
        self.object().is_some()
    }

    /// Length of the block in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Reads `length` bytes from `offset` on, and verifies them. Blocks.
    pub fn read(&self, offset: u64, length: usize) -> Result<Bytes, ReadError> {
        let wanted = self.range(offset, length)?;
        self.on_disk(move |reader| reader.read_range(wanted))
    }

    fn read_range(&self, wanted: Range<u64>) -> Result<Bytes, ReadError> {
        let groups = tree::groups(&wanted, self.size);
        // A CRC finds rot, but whoever can write to a remote tier could forge one.
        if !self.is_from_remote() && self.checksums.knows(self.hash, groups.start) {
            let bytes = self.load(&groups)?;
            if self.checksums.confirm(self.hash, groups.start, &bytes) {
                return Ok(excerpt(&bytes, &groups, &wanted));
            }
        }
        let groups = self.hashed_with(&wanted);
        let bytes = self.load_and_hash(&groups)?;
        self.checksums.learn(self.hash, groups.start, &bytes);
        Ok(excerpt(&bytes, &groups, &wanted))
    }

    /// The same without blocking. `None` unless the system has all these bytes in memory, and their
    /// checksums are known and match.
    pub fn read_if_cached(&self, offset: u64, length: usize) -> Option<Bytes> {
        let Medium::File(file, _) = &self.files.get()?.medium else {
            return None;
        };
        let wanted = self
            .range(offset, length)
            .ok()
            .filter(|_| self.checksums.knows(self.hash, offset))?;
        let groups = tree::groups(&wanted, self.size);
        let mut buffer = Buffer::new(length_of(&groups));
        let is_right = file.fill_if_cached(groups.start, buffer.room())
            && self
                .checksums
                .confirm(self.hash, groups.start, buffer.room());
        is_right.then(|| excerpt(&buffer.filled(length_of(&groups)), &groups, &wanted))
    }

    /// Compares `length` bytes from `offset` on with the hash, whatever is known of them. So it
    /// checks the tree too. Blocks.
    pub(crate) fn verify(&self, offset: u64, length: usize) -> Result<(), ReadError> {
        let wanted = self.range(offset, length)?;
        self.on_disk(move |reader| reader.load_and_hash(&reader.hashed_with(&wanted)).map(drop))
    }

    fn range(&self, offset: u64, length: usize) -> io::Result<Range<u64>> {
        let end = offset.saturating_add(length as u64);
        if end > self.size || length == 0 {
            let why = "the requested byte range is empty or extends past the end of the block";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        Ok(offset..end)
    }

    /// The groups that must be hashed in order to verify a range.
    fn hashed_with(&self, wanted: &Range<u64>) -> Range<u64> {
        if self.files.get().is_some_and(|files| files.tree.is_some()) {
            tree::groups(wanted, self.size)
        } else {
            0..self.size
        }
    }

    /// Reads groups without verifying them.
    fn load(&self, groups: &Range<u64>) -> Result<Bytes, ReadError> {
        let mut buffer = Buffer::new(length_of(groups));
        self.files()?
            .medium
            .read_exact_at(groups.start, buffer.room())
            .map_err(|error| self.judge(error))?;
        Ok(buffer.filled(length_of(groups)))
    }

    fn load_and_hash(&self, groups: &Range<u64>) -> Result<Bytes, ReadError> {
        let bytes = self.load(groups)?;
        let verdict = match &self.files()?.tree {
            Some(tree) => Tree {
                hash: self.hash,
                size: self.size,
                outboard: tree,
            }
            .check(groups.start, &bytes)
            .map_err(io::Error::from),
            None if ContentHash::of(&bytes) == self.hash => Ok(()),
            None => Err(io::ErrorKind::InvalidData.into()),
        };
        verdict.map(|()| bytes).map_err(|error| self.judge(error))
    }

    /// Notes the damage, if that is what an error means.
    fn judge(&self, error: io::Error) -> ReadError {
        let Some(evidence) = self
            .files
            .get()
            .and_then(|files| files.medium.evidence_in(&error))
        else {
            return error.into();
        };
        if let Some(shared) = self.shared.upgrade() {
            shared.note_damage(self.hash, evidence);
        }
        ReadError::Damaged
    }
}

fn length_of(range: &Range<u64>) -> usize {
    usize::try_from(range.end - range.start).unwrap_or(usize::MAX)
}

/// The `wanted` part of the bytes of `groups`.
fn excerpt(bytes: &Bytes, groups: &Range<u64>, wanted: &Range<u64>) -> Bytes {
    let start = length_of(&(groups.start..wanted.start));
    bytes.slice(start..start + length_of(wanted))
}

/// Fills a buffer from `offset` on, if the system has all these bytes in memory and can tell.
#[cfg(target_os = "linux")]
pub fn fill_if_cached(file: &File, offset: u64, buffer: &mut [u8]) -> bool {
    let length = buffer.len();
    rustix::io::preadv2(
        file,
        &mut [io::IoSliceMut::new(buffer)],
        offset,
        rustix::io::ReadWriteFlags::NOWAIT,
    ) == Ok(length)
}

/// Other systems cannot tell.
#[cfg(not(target_os = "linux"))]
pub fn fill_if_cached(_: &File, _: u64, _: &mut [u8]) -> bool {
    false
}
