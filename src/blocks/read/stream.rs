//! Streams one block of a file to a client in chunks.
//!
//! 1. Memory does not grow with the block. Each reader has one chunk in flight. Chunks start small
//!    and grow while the reader keeps up: to 128 KiB if the data is in the page cache, or to 1 MiB
//!    if it comes from a disk. Chunks from this node's disk share a [`ChunkBudget`] until they are
//!    sent. A reader that finds it used up gets a small chunk, so many slow readers take little
//!    memory. Chunks from other nodes are read ahead, within a budget of their own.
//! 2. Data in the page cache is read on the HTTP worker thread, if the store knows its checksums.
//!    Data that has to come from a disk, or has to be hashed, is read on the blocking thread pool.
//! 3. The store verifies all bytes before they are sent. If they are corrupt, the block is
//!    fetched from another node, and the response continues at the same offset.
//! 4. A body has exactly the announced length, or it ends with an error that closes the connection.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, stream};
use gossip_cdn_runtime::peers::{Combiner, RemoteReader};
use gossip_cdn_store::{Arriving, FileReader, ReadError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::open::WantedBlock;

/// The first chunk of a body.
const FIRST_CHUNK: u64 = 64 << 10;
/// The largest chunk from a disk: each one costs a turn on the blocking pool.
const MAX_CHUNK: u64 = 1 << 20;
/// The largest chunk from memory: it stays in the processor's caches.
pub(super) const MAX_MEMORY_CHUNK: usize = 128 << 10;
/// The chunk of a reader that gets nothing of the budget. actix-web would copy a smaller one into a
/// buffer of this size.
pub(super) const SMALL_CHUNK: u64 = 32 << 10;

/// The memory of a node for larger chunks that are not sent yet, in bytes. Clones share it.
#[derive(Clone)]
pub(crate) struct ChunkBudget(Arc<Semaphore>);

impl Default for ChunkBudget {
    fn default() -> Self {
        // A guess: 256 readers at full speed from the page cache.
        Self(Arc::new(Semaphore::new(32 << 20)))
    }
}

impl ChunkBudget {
    /// Charges `cost` bytes to the budget, and returns `chunk` in a form that gives them back when
    /// it is dropped. Returns `None` if the budget has too few bytes left.
    pub(super) fn charge(&self, chunk: Bytes, cost: usize) -> Option<Bytes> {
        let cost = u32::try_from(cost).ok()?;
        let permit = Arc::clone(&self.0).try_acquire_many_owned(cost).ok()?;
        Some(Bytes::from_owner(BudgetedChunk {
            bytes: chunk,
            _permit: permit,
        }))
    }

    #[cfg(test)]
    pub(super) fn used_up() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }
}

/// A chunk that counts against a budget until it is dropped.
struct BudgetedChunk {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for BudgetedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Where the bytes of a block come from.
#[derive(Clone)]
pub(super) enum Source {
    /// The block is here, in memory.
    Memory(Bytes),
    /// The block is here, in a file or in the remote tier.
    File(FileReader, Box<WantedBlock>),
    /// The block is arriving from another node.
    Arriving(Arriving, Box<WantedBlock>),
    /// The block is at other nodes, and is not stored here. If they fail, and the block may be
    /// fetched, the core searches for further holders.
    Remote(Box<RemoteReader>, Option<Box<WantedBlock>>),
    /// No copy is intact, so the block is put together from the undamaged bytes of all pieces.
    Combined(Combiner),
}

impl Source {
    /// Returns whether bytes can be read a second time without a call to another machine.
    pub(super) fn is_local(&self) -> bool {
        // Exactly the sources on this node's disks have a budget.
        matches!(self, Self::Memory(_)) || self.budget().is_some()
    }

    /// Returns the node's budget if each chunk is read from its disk. Only such chunks are made
    /// smaller to save memory, because any other chunk costs a round trip.
    fn budget(&self) -> Option<&ChunkBudget> {
        match self {
            Self::File(file, _) if file.is_from_remote() => None,
            Self::File(_, wanted) | Self::Arriving(_, wanted) => Some(wanted.chunk_budget()),
            Self::Memory(_) | Self::Remote(..) | Self::Combined(_) => None,
        }
    }
}

/// The state of a stream over one range of a block.
struct ChunkReader {
    source: Source,
    /// Where the next chunk begins.
    offset: u64,
    end: u64,
    /// The most bytes in the next chunk.
    chunk_size: u64,
}

/// Streams the bytes in `range` of a block.
pub(super) fn read(
    source: Source,
    range: Range<u64>,
) -> impl Stream<Item = io::Result<Bytes>> + use<> {
    let reader = ChunkReader {
        source,
        offset: range.start,
        end: range.end,
        chunk_size: FIRST_CHUNK,
    };
    stream::try_unfold(reader, |mut reader| async move {
        if reader.offset >= reader.end {
            return Ok(None);
        }
        let chunk = reader.next_within_budget().await?;
        Ok(Some((chunk, reader)))
    })
}

impl ChunkReader {
    /// Reads the next chunk. It is a small one if the budget has no room for a larger one.
    fn next_within_budget(&mut self) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        Box::pin(self.next_within_budget_unboxed())
    }

    /// Reads the next chunk. A large chunk from the disk counts against the budget until it is
    /// dropped.
    async fn next_within_budget_unboxed(&mut self) -> io::Result<Bytes> {
        let length = self.chunk_size.min(self.end - self.offset);
        let budget = match self.source.budget() {
            Some(ChunkBudget(budget)) if length > SMALL_CHUNK => Arc::clone(budget),
            Some(_) | None => return self.next().await,
        };

        let length = u32::try_from(length).map_err(io::Error::other)?;
        // If the memory budget is used up, go on with a small chunk, which needs no permit.
        let Ok(mut permit) = budget.try_acquire_many_owned(length) else {
            self.chunk_size = SMALL_CHUNK;
            return self.next().await;
        };
        let bytes = self.next().await?;

        // A chunk from the page cache may be shorter than requested. Give the rest back.
        let unused = permit.num_permits().saturating_sub(bytes.len());
        drop(permit.split(unused));
        Ok(Bytes::from_owner(BudgetedChunk {
            bytes,
            _permit: permit,
        }))
    }

    /// Reads the next chunk, and doubles the size of the one after it. If the source turns out to
    /// be damaged or stalled, continues with another source.
    async fn next(&mut self) -> io::Result<Bytes> {
        let bytes = loop {
            if let Some(bytes) = self.read_or_replace_source().await? {
                break bytes;
            }
        };
        self.offset += bytes.len() as u64;
        self.chunk_size = (self.chunk_size * 2).min(MAX_CHUNK);
        Ok(bytes)
    }

    /// Reads the chunk at the current offset. If the source cannot supply it, replaces the source
    /// and returns `None`, so that the caller tries again.
    async fn read_or_replace_source(&mut self) -> io::Result<Option<Bytes>> {
        let rest = self.offset..self.end;
        match &mut self.source {
            Source::Memory(bytes) => {
                let bytes = bytes.clone();
                let length = self.next_length(bytes.len() as u64)?.min(MAX_MEMORY_CHUNK);
                let start = usize::try_from(self.offset).map_err(io::Error::other)?;
                Ok(Some(bytes.slice(start..start + length)))
            }
            Source::Remote(remote, wanted) => {
                let error = match remote.next(rest).await {
                    Ok(bytes) => return Ok(Some(bytes)),
                    Err(error) => error,
                };
                // The holders have failed. If the block may be fetched, continue from that fetch.
                let Some(wanted) = wanted.take() else {
                    return Err(error);
                };
                self.source = Box::pin(wanted.fetch(self.offset))
                    .await
                    .map_err(|_| error)?;
                Ok(None)
            }
            Source::Combined(combiner) => Ok(Some(combiner.next(rest).await?)),
            Source::File(file, _) => {
                let file = file.clone();
                let size = file.size();
                self.read_or_replace_file(file, size).await
            }
            Source::Arriving(arriving, wanted) => {
                let arrived = tokio::select! {
                    biased;
                    arrived = arriving.wait_beyond(self.offset) => arrived,
                    combined = wanted.combine_when_stalled(self.offset) => {
                        self.source = combined;
                        return Ok(None);
                    }
                };
                match arrived {
                    Ok(verified_size) => {
                        let file = arriving.file();
                        self.read_or_replace_file(file, verified_size).await
                    }
                    // The transfer has ended without this byte. The block may have come in another
                    // way, or may be on its way to another disk.
                    Err(_) if arriving.is_over() => {
                        self.source = Box::pin(self.replacement()).await?;
                        Ok(None)
                    }
                    Err(_) => Err(io::Error::new(
                        io::ErrorKind::TimedOut,
                        "the transfer of the blob from another node was interrupted",
                    )),
                }
            }
        }
    }

    /// Reads the chunk at the current offset from `file`, whose first `readable` bytes are
    /// available. If the file is damaged there, replaces the source and returns `None`.
    async fn read_or_replace_file(
        &mut self,
        file: FileReader,
        readable: u64,
    ) -> io::Result<Option<Bytes>> {
        match read_file(file, self.offset, self.next_length(readable)?).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(ReadError::Damaged) => {
                self.source = Box::pin(self.replacement()).await?;
                Ok(None)
            }
            Err(ReadError::Local(error)) => Err(error),
        }
    }

    /// Returns the source to continue with after the present one has failed. That is an intact copy
    /// from another node or, failing that, a combination of the damaged pieces.
    async fn replacement(&self) -> io::Result<Source> {
        let (wanted, intact_copy) = match &self.source {
            Source::File(_, wanted) => (wanted, wanted.fetch(self.offset).await),
            // Only a stored copy can be repaired, so let the transfer finish. The next read then
            // finds the damage again.
            Source::Arriving(_, wanted) => (wanted, wanted.await_transfer().await),
            Source::Memory(_) | Source::Remote(..) | Source::Combined(_) => {
                return Err(beyond_repair());
            }
        };
        if let Ok(source) = intact_copy {
            return Ok(source);
        }
        wanted
            .combine(self.offset)
            .await
            .map_err(|_| beyond_repair())
    }

    /// Returns the length of the next chunk, from a source whose first `readable` bytes are
    /// available. Fails if these end before the chunk begins.
    fn next_length(&self, readable: u64) -> io::Result<usize> {
        let end = self.end.min(readable);
        let length = end.saturating_sub(self.offset).min(self.chunk_size);
        if length == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the blob's content is shorter than its recorded size",
            ));
        }
        usize::try_from(length).map_err(io::Error::other)
    }
}

fn beyond_repair() -> io::Error {
    io::Error::other(
        "the local copy of the blob is damaged, and no other node can supply that part",
    )
}

/// Reads between 1 and `length` bytes. Uses the blocking pool unless they are in the page cache.
async fn read_file(file: FileReader, offset: u64, length: usize) -> Result<Bytes, ReadError> {
    match file.read_if_cached(offset, length.min(MAX_MEMORY_CHUNK)) {
        Some(bytes) => Ok(bytes),
        None => file.read(offset, length).await,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt as _;

    use super::*;
    use crate::read::open::tests::source_of;

    /// A block file with its bytes. The file stays open when its folder is removed.
    async fn file(size: usize) -> (Source, Vec<u8>) {
        let bytes: Vec<u8> = (0..size).map(|n| u8::try_from(n % 251).unwrap()).collect();
        (
            source_of(tempfile::tempdir().unwrap().path(), &bytes).await,
            bytes,
        )
    }

    #[tokio::test]
    async fn a_body_has_exactly_the_bytes_asked_for_in_growing_chunks() {
        let (file, bytes) = file(5 << 20).await;
        let chunks: Vec<Bytes> = read(file, 3..(5 << 20) - 7).try_collect().await.unwrap();
        assert_eq!(chunks.concat(), bytes[3..(5 << 20) - 7]);
        assert_eq!(chunks[0].len(), 64 << 10);
        assert!(chunks.iter().any(|chunk| chunk.len() >= MAX_MEMORY_CHUNK));
        assert!(
            chunks
                .iter()
                .all(|chunk| (1..=1 << 20).contains(&chunk.len()))
        );
    }

    #[tokio::test]
    async fn chunks_are_small_while_unsent_ones_use_up_the_budget() {
        let (file, bytes) = file(1 << 20).await;
        let ChunkBudget(budget) = file.budget().unwrap();
        budget.forget_permits(budget.available_permits() - (64 << 10));
        let mut reader = ChunkReader {
            source: file,
            offset: 0,
            end: 1 << 20,
            chunk_size: FIRST_CHUNK,
        };
        let unsent = reader.next_within_budget().await.unwrap();
        let small = reader.next_within_budget().await.unwrap();
        assert!(unsent == bytes[..64 << 10] && small == bytes[64 << 10..96 << 10]);
        drop(unsent);
        assert_eq!(reader.next_within_budget().await.unwrap().len(), 64 << 10);
    }

    #[tokio::test]
    async fn what_is_in_memory_comes_in_chunks_that_stay_in_the_caches() {
        let (Source::File(file, _), bytes) = file(1 << 20).await else {
            panic!("it is no file")
        };
        // The opening has read the file, so it is in memory. Some file systems cannot tell; then
        // there is nothing to check.
        if file.read_if_cached(0, 1 << 20).is_some() {
            let chunk = read_file(file, 0, 1 << 20).await.unwrap();
            assert!(chunk.len() <= MAX_MEMORY_CHUNK && chunk[..] == bytes[..chunk.len()]);
        }
    }

    #[tokio::test]
    async fn a_file_that_ends_early_is_an_error_not_a_short_body() {
        let (file, _) = file(100_000).await;
        let body: io::Result<Vec<Bytes>> = read(file, 0..100_001).try_collect().await;
        assert_eq!(body.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
