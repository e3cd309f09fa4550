//! Writes a block from its first byte to its last, computes its hash and its tree meanwhile, and
//! moves it to another disk if its own fails or fills.
//!
//! The bytes that were written so far are then read back, and count only if they have the CRC-64 of
//! those that arrived.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::ContentHash;
use tokio::task::JoinHandle;

use super::{BlockWriter, WriteMode};
use crate::Shared;
use crate::blocks::tree::TreeHasher;
use crate::disks::disk::Disk;
use crate::disks::file::DiskFile;
use crate::disks::{DiskId, crc};
use crate::writer::queue::BlockRow;

/// How many bytes are copied at once when a block moves to another disk.
const COPY_STEP: usize = 1 << 20;

/// Appends buffers to the file of a block that is too large for the database. One buffer is hashed
/// and written while the caller fills the next one.
pub(crate) struct Appender {
    shared: Arc<Shared>,
    /// The job that writes the latest buffer. `None` after an error.
    job: Option<JoinHandle<io::Result<JobState>>>,
}

/// The state that each job passes on to the next one.
struct JobState {
    /// `None` while the block has no file.
    written: Option<PartialFile>,
    hasher: TreeHasher<Vec<u8>>,
}

/// A block that is complete. Its file, if it has one, has neither been synced nor got its name.
pub(crate) struct Hashed {
    pub(crate) hash: ContentHash,
    /// The nodes of its Merkle tree.
    pub(crate) nodes: Bytes,
    written: Option<PartialFile>,
}

/// The temporary file of a block, with the bytes that were written so far.
struct PartialFile {
    writer: Arc<BlockWriter>,
    length: u64,
    checksum: u64,
    /// This file's disk, and those that it has left.
    tried: Vec<DiskId>,
}

impl Appender {
    /// Begins a block with the bytes `first`, which may be empty, on a disk that has room for
    /// `least_size` bytes.
    pub(crate) fn start(shared: &Arc<Shared>, least_size: u64, first: Bytes) -> Self {
        Self::start_with(shared, first, move |shared| {
            PartialFile::create(shared, least_size).map(Some)
        })
    }

    /// Begins a block with the bytes `first`. It is only hashed, until [`Self::begin_file`].
    pub(crate) fn start_without_file(shared: &Arc<Shared>, first: Bytes) -> Self {
        Self::start_with(shared, first, |_| Ok(None))
    }

    /// Begins a block with the bytes `first`, in the file that `create` returns. If that returns
    /// `None`, the bytes are only hashed.
    fn start_with(
        shared: &Arc<Shared>,
        first: Bytes,
        create: impl FnOnce(&Shared) -> io::Result<Option<PartialFile>> + Send + 'static,
    ) -> Self {
        let mut appender = Self {
            shared: Arc::clone(shared),
            job: None,
        };
        appender.start_job(first, move |shared| {
            Ok(JobState {
                written: create(shared)?,
                hasher: TreeHasher::new(Vec::new()),
            })
        });
        appender
    }

    /// Gives a file to a block that was [started without one](Self::start_without_file), and starts
    /// to write `buffers` to it. They must be all bytes so far. Later buffers follow them there.
    pub(crate) async fn begin_file(&mut self, buffers: Vec<Bytes>) -> io::Result<()> {
        let mut state = self.wait_for_job().await?;
        // The buffers are hashed already, so the job gets no new bytes.
        self.start_job(Bytes::new(), move |shared| {
            state.written = Some(PartialFile::with_buffers(shared, buffers)?);
            Ok(state)
        });
        Ok(())
    }

    /// Waits until the previous buffer is written, and starts to write `buffer`. So an error may
    /// be that of the previous buffer. After an error, every later call fails too.
    pub(crate) async fn append(&mut self, buffer: Bytes) -> io::Result<()> {
        let state = self.wait_for_job().await?;
        self.start_job(buffer, move |_| Ok(state));
        Ok(())
    }

    /// Starts a blocking job that gets the state from `prepare`, hashes `buffer`, and appends it to
    /// the file if there is one.
    fn start_job(
        &mut self,
        buffer: Bytes,
        prepare: impl FnOnce(&Shared) -> io::Result<JobState> + Send + 'static,
    ) {
        let shared = Arc::clone(&self.shared);
        self.job = Some(spawn_blocking(move || {
            let mut state = prepare(&shared)?;
            state.hasher.update(&buffer)?;
            if let Some(written) = state.written {
                state.written = Some(written.append_or_relocate(&shared, &buffer)?);
            }
            Ok(state)
        }));
    }

    /// Waits for the latest job, and returns the state that it leaves for the next one.
    async fn wait_for_job(&mut self) -> io::Result<JobState> {
        match self.job.take() {
            Some(job) => job.await?,
            None => Err(io::Error::other("an earlier write of this block failed")),
        }
    }

    /// Waits for the last buffer, and computes the hash of the block.
    pub(crate) async fn hash(mut self) -> io::Result<Hashed> {
        let JobState { written, hasher } = self.wait_for_job().await?;
        let (hash, nodes) = hasher.finish()?;
        Ok(Hashed {
            hash,
            nodes: nodes.into(),
            written,
        })
    }

    /// Ends the block, and [places](Hashed::place) its file.
    pub(crate) async fn finish(self) -> io::Result<BlockRow> {
        let shared = Arc::clone(&self.shared);
        self.hash().await?.place(&shared, Vec::new()).await
    }

    /// Waits until all buffers are written, and removes the file.
    #[cfg(test)]
    pub(crate) async fn abandon(mut self) {
        self.wait_for_job().await.unwrap();
    }
}

impl Hashed {
    /// Returns the block's file, if it has one.
    pub(crate) fn file(&self) -> Option<DiskFile> {
        let written = self.written.as_ref()?;
        Some(written.writer.data.file.clone())
    }

    /// Durably gives the file the hash of its bytes as its name. If that fails, copies the block to
    /// another disk and tries again. Returns the block's row, which the caller must queue.
    ///
    /// If the block has no file yet, one is first written from `buffers`, which must be all its
    /// bytes. Otherwise `buffers` is ignored.
    pub(crate) async fn place(
        self,
        shared: &Arc<Shared>,
        buffers: Vec<Bytes>,
    ) -> io::Result<BlockRow> {
        let mut written = match self.written {
            Some(written) => written,
            None => {
                let writing =
                    shared.run_blocking(move |shared| PartialFile::with_buffers(shared, buffers));
                writing.await?
            }
        };
        loop {
            let placing =
                written
                    .writer
                    .place(shared, self.hash, written.length, self.nodes.clone());
            let error = match placing.await {
                Ok(row) => return Ok(row),
                Err(error) => error,
            };
            // The block is complete, so the next disk needs room for no more bytes. The loop ends
            // when no disk is left to try.
            let relocation = shared.run_blocking(move |shared| written.relocate(shared, 0, error));
            written = relocation.await?;
        }
    }
}

impl PartialFile {
    /// Creates the file of a block on a disk that has room for `least_size` bytes.
    fn create(shared: &Shared, least_size: u64) -> io::Result<Self> {
        let mut tried = Vec::new();
        let written = shared.on_any_disk(least_size, &mut tried, Self::create_on)?;
        Ok(Self { tried, ..written })
    }

    /// Creates a file with these `buffers`.
    fn with_buffers(shared: &Shared, buffers: Vec<Bytes>) -> io::Result<Self> {
        let size = buffers.iter().map(|buffer| buffer.len() as u64).sum();
        let mut written = Self::create(shared, size)?;
        for buffer in buffers {
            written = written.append_or_relocate(shared, &buffer)?;
        }
        Ok(written)
    }

    /// Appends a buffer to the file. If that fails, moves the file to another disk and tries again.
    fn append_or_relocate(mut self, shared: &Shared, buffer: &Bytes) -> io::Result<Self> {
        while let Err(error) = self.append(shared, buffer) {
            self = self.relocate(shared, buffer.len() as u64, error)?;
        }
        Ok(self)
    }

    /// Creates an empty file on `disk`.
    fn create_on(disk: &Arc<Disk>) -> io::Result<Self> {
        Ok(Self {
            writer: Arc::new(BlockWriter::create(disk)?),
            length: 0,
            checksum: 0,
            tried: Vec::new(),
        })
    }

    /// Writes a buffer to the end of the file, and adds it to the checksum.
    fn append(&mut self, shared: &Shared, buffer: &Bytes) -> io::Result<()> {
        if buffer.is_empty() {
            return Ok(());
        }
        self.writer
            .write(shared, self.length, buffer, WriteMode::Direct)?;
        self.length += buffer.len() as u64;
        self.checksum = crc::extend(self.checksum, buffer);
        Ok(())
    }

    /// Copies the bytes so far to another disk that has room for `more` bytes besides, after a
    /// write has failed with `error`. Fails with that error if no disk takes them.
    fn relocate(mut self, shared: &Shared, more: u64, error: io::Error) -> io::Result<Self> {
        let mut tried = std::mem::take(&mut self.tried);
        let error = self.writer.data.disk().error_for_caller(error);
        let size = self.length + more;
        let copied = shared.on_any_disk(size, &mut tried, |disk| self.copy_to(shared, disk));
        match copied {
            Ok(Some(copy)) => Ok(Self { tried, ..copy }),
            // The bytes could not be read back, or no disk took them.
            Ok(None) | Err(_) => Err(error),
        }
    }

    /// Copies the bytes so far into a new file on `disk`. Returns `None` if they cannot be read
    /// back, or no longer match their checksum.
    fn copy_to(&self, shared: &Shared, disk: &Arc<Disk>) -> io::Result<Option<Self>> {
        let mut copy = Self::create_on(disk)?;
        while copy.length < self.length {
            let rest = self.length - copy.length;
            let length = usize::try_from(rest).map_or(COPY_STEP, |rest| rest.min(COPY_STEP));
            let Ok(buffer) = self
                .writer
                .data
                .file
                .read_even_if_offline(copy.length, length)
            else {
                return Ok(None);
            };
            copy.append(shared, &buffer.into())?;
        }
        let is_intact = copy.checksum == self.checksum;
        Ok(is_intact.then_some(copy))
    }
}
