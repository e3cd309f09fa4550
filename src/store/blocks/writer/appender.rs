//! Writes a block from its first byte to its last, computes its hash and its tree meanwhile, and
//! moves it to another disk if its own fails or fills.
//!
//! The bytes that were written so far are then read back, and count only if they have the CRC-64 of
//! those that arrived.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_platform::threads::spawn_blocking;
use tokio::task::JoinHandle;

use super::{BlockWriter, WriteMode};
use crate::blocks::tree::TreeHasher;
use crate::disks::disk::Disk;
use crate::disks::{DiskId, crc};
use crate::writer::queue::BlockRow;
use crate::{Observer, Shared};

/// How many bytes are copied at once when a block moves to another disk.
const COPY_STEP: usize = 1 << 20;

/// Appends buffers to the file of a block that is too large for the database. One buffer is hashed
/// and written while the caller fills the next one.
pub(crate) struct Appender {
    shared: Arc<Shared>,
    observer: Option<Observer>,
    /// The job that writes the latest buffer. `None` after an error.
    job: Option<JoinHandle<io::Result<Appended>>>,
}

/// The state that each job passes on to the next one.
struct Appended {
    written: Written,
    hasher: TreeHasher<Vec<u8>>,
}

/// The bytes so far.
struct Written {
    writer: Arc<BlockWriter>,
    length: u64,
    checksum: u64,
    /// This file's disk, and those that it has left.
    tried: Vec<DiskId>,
}

impl Appender {
    /// Begins a block with the bytes `first`, which may be empty, on a disk that has room for
    /// `least_size` bytes. `observer` sees all buffers.
    pub(crate) fn start(
        shared: &Arc<Shared>,
        least_size: u64,
        first: Bytes,
        observer: Option<Observer>,
    ) -> Self {
        let mut appender = Self {
            shared: Arc::clone(shared),
            observer,
            job: None,
        };
        appender.start_job(first, move |shared| Appended::create(shared, least_size));
        appender
    }

    /// Waits until the previous buffer is written, and starts to write `buffer`. So an error may
    /// be that of the previous buffer. After an error, every later call fails too.
    pub(crate) async fn append(&mut self, buffer: Bytes) -> io::Result<()> {
        let appended = self.wait_for_job().await?;
        self.start_job(buffer, move |_| Ok(appended));
        Ok(())
    }

    /// Starts the job that appends `buffer` to the bytes that `earlier` returns.
    fn start_job(
        &mut self,
        buffer: Bytes,
        earlier: impl FnOnce(&Shared) -> io::Result<Appended> + Send + 'static,
    ) {
        let shared = Arc::clone(&self.shared);
        let observer = self.observer.clone();
        self.job = Some(spawn_blocking(move || {
            if let Some(observer) = observer {
                observer(&buffer);
            }
            let mut appended = earlier(&shared)?;
            appended.hasher.update(&buffer)?;
            while let Err(error) = appended.written.append(&shared, &buffer) {
                let more = buffer.len() as u64;
                appended.written = appended.written.relocate(&shared, more, error)?;
            }
            Ok(appended)
        }));
    }

    async fn wait_for_job(&mut self) -> io::Result<Appended> {
        match self.job.take() {
            Some(job) => job.await?,
            None => Err(io::Error::other("an earlier write of this block failed")),
        }
    }

    /// Durably gives the file the hash of its bytes as its name. If that fails, copies the block to
    /// another disk and tries again. Returns the block's row, which the caller must queue.
    pub(crate) async fn finish(mut self) -> io::Result<BlockRow> {
        let Appended {
            mut written,
            hasher,
        } = self.wait_for_job().await?;
        let (hash, nodes) = hasher.finish()?;
        let nodes = Bytes::from(nodes);
        let shared = &self.shared;
        loop {
            let placing = written
                .writer
                .place(shared, hash, written.length, nodes.clone());
            let error = match placing.await {
                Ok(row) => return Ok(row),
                Err(error) => error,
            };
            let relocation = shared.run_blocking(move |shared| written.relocate(shared, 0, error));
            written = relocation.await?;
        }
    }

    /// Waits until all buffers are written, and removes the file.
    #[cfg(test)]
    pub(crate) async fn abandon(mut self) {
        self.wait_for_job().await.unwrap();
    }
}

impl Appended {
    /// Creates the file of a block on a disk that has room for `least_size` bytes.
    fn create(shared: &Shared, least_size: u64) -> io::Result<Self> {
        let mut tried = Vec::new();
        let written = shared.on_any_disk(least_size, &mut tried, Written::on)?;
        Ok(Self {
            written: Written { tried, ..written },
            hasher: TreeHasher::new(Vec::new()),
        })
    }
}

impl Written {
    /// Creates an empty file on `disk`.
    fn on(disk: &Arc<Disk>) -> io::Result<Self> {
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
        match shared.on_any_disk(self.length + more, &mut tried, |disk| {
            self.copy_to(shared, disk)
        }) {
            Ok(Some(copy)) => Ok(Self { tried, ..copy }),
            Ok(None) | Err(_) => Err(error),
        }
    }

    /// Copies the bytes so far into a new file on `disk`. Returns `None` if they cannot be read
    /// back, or no longer match their checksum.
    fn copy_to(&self, shared: &Shared, disk: &Arc<Disk>) -> io::Result<Option<Self>> {
        let mut copy = Self::on(disk)?;
        while copy.length < self.length {
            let rest = self.length - copy.length;
            let length = usize::try_from(rest).map_or(COPY_STEP, |rest| rest.min(COPY_STEP));
            let Ok(buffer) = self.writer.data.file.rescue(copy.length, length) else {
                return Ok(None);
            };
            copy.append(shared, &buffer.into())?;
        }
        let is_intact = copy.checksum == self.checksum;
        Ok(is_intact.then_some(copy))
    }
}
