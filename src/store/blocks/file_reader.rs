//! The one reader of large blocks. It verifies every byte that it returns, and the store hands
//! out no open file.
//!
//! 1. The unit of verification is a group of 16 KiB. A group is compared with its BLAKE3 hash when
//!    it is first read, and afterwards with a cheaper checksum ([`super::checksums`]).
//! 2. The bytes that are returned are those that were verified, not a second reading of them.
//! 3. A copy that fails a read or its hash becomes a [suspect](crate::suspects), which this reader
//!    no longer opens.
//! 4. A file on a further disk is opened by the first read, because only reads may block.
//! 5. The bytes of an object are fetched before the blocking work that verifies them begins.

use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};

use bao_tree::io::sync::ReadAt;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::ContentHash;

use super::BlockReader;
use super::buffers::Buffer;
use super::checksums::Checksums;
use super::medium::{Medium, Readable};
use super::tree::{self, Trailer};
use crate::Shared;
use crate::disks::Location;
use crate::disks::file::DiskFile;
use crate::incoming::decoder::ReceivedTree;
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
    /// Receives the reports of damage. Weak, so that a slow reader does not keep the store from
    /// being closed.
    shared: Weak<Shared>,
    checksums: Arc<Checksums>,
    hash: ContentHash,
    size: u64,
    medium: Arc<OnceLock<Medium>>,
    /// The tree of a block that is still arriving. Its file gets the tree only at the end.
    received_tree: Option<ReceivedTree>,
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
    /// Creates a reader of a stored block. If `medium` is `None`, the first read opens it.
    pub(super) fn new(
        shared: &Arc<Shared>,
        hash: ContentHash,
        size: u64,
        medium: Option<Medium>,
    ) -> Self {
        let medium = match medium {
            Some(medium) => OnceLock::from(medium),
            None => OnceLock::new(),
        };
        Self {
            shared: Arc::downgrade(shared),
            checksums: Arc::clone(&shared.checksums),
            hash,
            size,
            medium: Arc::new(medium),
            received_tree: None,
        }
    }

    /// Creates a reader of the groups that a transfer has written so far. It reports no damage,
    /// because the store has no copy yet.
    pub(crate) fn of_transfer(
        checksums: Arc<Checksums>,
        hash: ContentHash,
        size: u64,
        file: DiskFile,
        tree: ReceivedTree,
    ) -> Self {
        let medium = Medium::File(file, Location::default());
        Self {
            shared: Weak::new(),
            checksums,
            hash,
            size,
            medium: Arc::new(medium.into()),
            received_tree: Some(tree),
        }
    }

    /// Returns the block's file or object, and opens it first if necessary. Blocks the thread.
    fn medium(&self) -> Result<&Medium, ReadError> {
        if let Some(medium) = self.medium.get() {
            return Ok(medium);
        }

        let shared = self.shared.upgrade().ok_or(ReadError::Damaged)?;
        let block = super::open_blocking(&shared, self.hash).map_err(io::Error::other)?;
        let Some(BlockReader::File(opened)) = block else {
            return Err(ReadError::Damaged);
        };
        let medium = opened.medium.get().cloned().ok_or(ReadError::Damaged)?;

        // Offer the block to the memory cache, which could not read the file before it was open.
        shared.hot.keep(self.hash, BlockReader::File(opened));
        Ok(self.medium.get_or_init(|| medium))
    }

    /// Runs `work` on the blocking pool. It may read the bytes that are needed to verify `wanted`.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        wanted: Range<u64>,
        work: impl FnOnce(&Self, &Readable) -> Result<T, ReadError> + Clone + Send + 'static,
    ) -> Result<T, ReadError> {
        if !self.is_from_remote() {
            let reader = self.clone();
            let work = work.clone();
            let job = spawn_blocking(move || reader.run_on_file(work));
            if let Some(output) = job.await.map_err(io::Error::other)?? {
                return Ok(output);
            }
        }

        let block = self
            .fetch(&wanted)
            .await
            .map_err(|error| self.classify_error(error))?;
        let reader = self.clone();
        let job = spawn_blocking(move || work(&reader, &block));
        job.await.map_err(io::Error::other)?
    }

    /// Runs `work` on a thread that may access the block's disk, so that the many small reads of
    /// `work` need not each change threads. Returns `None` if the block turns out to have no file,
    /// but an object. Blocks the thread.
    fn run_on_file<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self, &Readable) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<Option<T>, ReadError> {
        let Medium::File(file, _) = self.medium()? else {
            return Ok(None);
        };
        let block = self.readable(Box::new(file.clone()), self.tree_of(file));
        if file.disk().is_usable_from_this_thread() {
            return work(self, &block).map(Some);
        }

        let reader = self.clone();
        match file.disk().run(move || Ok(work(&reader, &block))) {
            Ok(result) => result.map(Some),
            Err(disk_error) => Err(self.classify_error(disk_error)),
        }
    }

    /// Fetches from the block's object all that is needed to verify `wanted`.
    async fn fetch(&self, wanted: &Range<u64>) -> io::Result<Readable> {
        let Some(object) = self.object() else {
            return Err(io::Error::other("the block is not in the object store"));
        };
        let excerpt = object.read(self.range_to_hash(wanted)).await?;
        let tree = object.tree().await?;
        Ok(self.readable(Box::new(excerpt), Box::new(tree)))
    }

    fn has_tree(&self) -> bool {
        self.received_tree.is_some() || tree::is_stored_for_size(self.size)
    }

    /// Returns a reader of the Merkle tree of the block in `file`. The tree of a block that is
    /// still arriving is in memory, and any other follows the block's bytes in the file.
    fn tree_of(&self, file: &DiskFile) -> Box<dyn ReadAt + Send> {
        match &self.received_tree {
            Some(tree) => Box::new(tree.clone()),
            None => Box::new(Trailer {
                file: file.clone(),
                size: self.size,
            }),
        }
    }

    /// Pairs the block's bytes, `data`, with its Merkle tree if it has one.
    fn readable(&self, data: Box<dyn ReadAt + Send>, tree: Box<dyn ReadAt + Send>) -> Readable {
        Readable {
            hash: self.hash,
            size: self.size,
            data,
            tree: self.has_tree().then_some(tree),
            // A CRC finds rot, but whoever can write to a remote tier could forge one.
            checksums: (!self.is_from_remote()).then(|| Arc::clone(&self.checksums)),
        }
    }

    /// Returns the object in the remote tier, if the block is read from there.
    pub(crate) fn object(&self) -> Option<&RemoteObject> {
        match self.medium.get()? {
            Medium::Object(object) => Some(object),
            Medium::File(..) => None,
        }
    }

    /// Returns whether the block is read from the remote tier.
    pub fn is_from_remote(&self) -> bool {
        self.object().is_some()
    }

    /// Length of the block in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Reads `length` bytes from `offset` on, and verifies them.
    pub fn read(&self, offset: u64, length: usize) -> BoxFuture<'_, Result<Bytes, ReadError>> {
        Box::pin(async move {
            let wanted = self.range(offset, length)?;
            self.run(wanted.clone(), |reader, block| {
                reader.read_range(block, wanted)
            })
            .await
        })
    }

    /// Reads a range, and verifies it: by the remembered checksums if they are known and match, and
    /// otherwise by the block's hash.
    fn read_range(&self, block: &Readable, wanted: Range<u64>) -> Result<Bytes, ReadError> {
        let groups = tree::groups(&wanted, self.size);
        if let Some(checksums) = &block.checksums
            && checksums.knows(self.hash, groups.start)
        {
            let bytes = self.load(block, &groups)?;
            if checksums.confirm(self.hash, groups.start, &bytes) {
                return Ok(excerpt(&bytes, &groups, &wanted));
            }
        }

        let hashed = self.range_to_hash(&wanted);
        let bytes = self.load_and_hash(block, &hashed)?;
        self.checksums.learn(self.hash, hashed.start, &bytes);
        Ok(excerpt(&bytes, &hashed, &wanted))
    }

    /// Reads and verifies `length` bytes from `offset` on without blocking. Returns `None` unless
    /// they are all in the page cache, and their checksums are known and match.
    pub fn read_if_cached(&self, offset: u64, length: usize) -> Option<Bytes> {
        let Medium::File(file, _) = self.medium.get()? else {
            return None;
        };
        let wanted = self.range(offset, length).ok()?;
        if !self.checksums.knows(self.hash, offset) {
            return None;
        }

        let groups = tree::groups(&wanted, self.size);
        let mut buffer = Buffer::new(length_of(&groups));
        if !file.fill_if_cached(groups.start, buffer.room()) {
            return None;
        }
        if !self
            .checksums
            .confirm(self.hash, groups.start, buffer.room())
        {
            return None;
        }
        let bytes = buffer.filled(length_of(&groups));
        Some(excerpt(&bytes, &groups, &wanted))
    }

    /// Verifies `length` bytes from `offset` on by the block's hash, even if their checksums are
    /// known. That checks the Merkle tree too.
    pub(crate) async fn verify(&self, offset: u64, length: usize) -> Result<(), ReadError> {
        let wanted = self.range(offset, length)?;
        self.run(wanted.clone(), move |reader, block| {
            reader.load_and_hash(block, &reader.range_to_hash(&wanted))?;
            Ok(())
        })
        .await
    }

    /// Reads and verifies the Merkle tree at the end of the block's file. It is empty if the block
    /// is too short to have one.
    pub(crate) async fn read_tree(&self) -> Result<Bytes, ReadError> {
        // Only the tree is needed, so ask for as few of the block's bytes as possible.
        let first_byte = 0..1;
        self.run(first_byte, |reader, block| {
            let Some(stored) = &block.tree else {
                return Ok(Bytes::new());
            };
            let tree_in_file = block.size..tree::file_length(block.size);
            let mut nodes = vec![0; length_of(&tree_in_file)];
            stored
                .read_exact_at(0, &mut nodes)
                .map_err(|error| reader.classify_error(error))?;
            if !tree::are_nodes_right(block.hash, block.size, &nodes) {
                return Err(reader.classify_error(io::ErrorKind::InvalidData.into()));
            }
            Ok(nodes.into())
        })
        .await
    }

    /// Converts an offset and a length into a range. Fails if that is empty or outside the block.
    fn range(&self, offset: u64, length: usize) -> io::Result<Range<u64>> {
        let end = offset.saturating_add(length as u64);
        if end > self.size || length == 0 {
            let why = "the requested byte range is empty or extends past the end of the block";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        Ok(offset..end)
    }

    /// Returns the bytes that must be hashed in order to verify `wanted`: the groups that it
    /// touches, or the whole block if that has no Merkle tree.
    fn range_to_hash(&self, wanted: &Range<u64>) -> Range<u64> {
        if self.has_tree() {
            tree::groups(wanted, self.size)
        } else {
            0..self.size
        }
    }

    /// Reads groups without verifying them.
    fn load(&self, block: &Readable, groups: &Range<u64>) -> Result<Bytes, ReadError> {
        let mut buffer = Buffer::new(length_of(groups));
        block
            .data
            .read_exact_at(groups.start, buffer.room())
            .map_err(|error| self.classify_error(error))?;
        Ok(buffer.filled(length_of(groups)))
    }

    /// Reads groups, and verifies them by the block's hash. If the block has no Merkle tree,
    /// `groups` must be the whole block.
    fn load_and_hash(&self, block: &Readable, groups: &Range<u64>) -> Result<Bytes, ReadError> {
        let bytes = self.load(block, groups)?;
        if let Some(tree) = block.tree() {
            tree.check(groups.start, &bytes)
                .map_err(|error| self.classify_error(error.into()))?;
        } else if ContentHash::of(&bytes) != self.hash {
            return Err(self.classify_error(io::ErrorKind::InvalidData.into()));
        }
        Ok(bytes)
    }

    /// Converts an error of a read. If the error means that the copy is damaged, also reports the
    /// damage to the store.
    pub(super) fn classify_error(&self, error: io::Error) -> ReadError {
        if let Some(medium) = self.medium.get()
            && let Some(evidence) = medium.evidence_of_error(&error)
        {
            if let Some(shared) = self.shared.upgrade() {
                shared.note_damage(self.hash, evidence);
            }
            return ReadError::Damaged;
        }
        ReadError::Local(error)
    }
}

fn length_of(range: &Range<u64>) -> usize {
    usize::try_from(range.end - range.start).unwrap_or(usize::MAX)
}

/// Cuts the range `wanted` out of `bytes`, which hold the range `groups` of the same block.
fn excerpt(bytes: &Bytes, groups: &Range<u64>, wanted: &Range<u64>) -> Bytes {
    let start = length_of(&(groups.start..wanted.start));
    bytes.slice(start..start + length_of(wanted))
}
