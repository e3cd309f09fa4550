//! Streams one block of a file to a client in chunks.
//!
//! 1. Memory does not grow with the block. Each reader has one chunk in flight. Chunks start
//!    small and grow while the reader keeps up: to 128 KiB if the data is in the page cache, or to
//!    1 MiB if it comes from a disk. Chunks from this node's disk share [`BUDGET`] until they are
//!    sent. A reader that finds it used up gets a small chunk, so many slow readers take little
//!    memory. Chunks from other nodes are read ahead, within a budget of their own.
//! 2. Data in the page cache is read on the HTTP worker thread, if the store knows its checksums.
//!    Data that has to come from a disk, or has to be hashed, is read on the blocking thread pool.
//! 3. The store verifies all bytes before they are sent. If they are corrupt, the block is
//!    fetched from another node, and the response continues at the same offset.
//! 4. A body has exactly the announced length, or it ends with an error that closes the connection.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, stream};
use gossip_cdn_runtime::peers::{Combiner, RemoteReader};
use gossip_cdn_store::{Arriving, FileReader, ReadError};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;

use super::open::Wanted;

/// The first chunk of a body.
const FIRST_CHUNK: u64 = 64 << 10;
/// The largest chunk from a disk: each one costs a turn on the blocking pool.
const MAX_CHUNK: u64 = 1 << 20;
/// The largest chunk from memory: it stays in the processor's caches.
pub(super) const AT_ONCE: usize = 128 << 10;
/// The chunk of a reader that gets nothing of [`BUDGET`]. actix-web would copy a smaller one into a
/// buffer of this size.
const SMALL_CHUNK: u64 = 32 << 10;

/// The memory for larger chunks that are not sent yet, in bytes. A guess: 256 readers at full speed
/// from the page cache.
static BUDGET: Semaphore = Semaphore::const_new(32 << 20);

/// A chunk that counts against a budget until it is dropped.
struct Counted {
    bytes: Bytes,
    _permit: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Where bytes come from.
#[derive(Clone)]
pub(super) enum Source {
    /// All of them are here, in memory.
    Memory(Bytes),
    /// All of them are here, in a file or in the remote tier.
    File(FileReader, Box<Wanted>),
    /// They are arriving from another node.
    Arriving(Arriving, Box<Wanted>),
    /// They are at other nodes, and are not stored here.
    Elsewhere(Box<RemoteReader>),
    /// No copy is intact, so they are put together from the good parts of all pieces.
    Combined(Combiner),
}

impl Source {
    /// Whether each chunk is read from this node's disk. Small chunks from elsewhere would each
    /// cost a round trip.
    fn is_on_disk(&self) -> bool {
        match self {
            Self::Arriving(..) => true,
            Self::File(file, _) => !file.is_from_remote(),
            Self::Memory(_) | Self::Elsewhere(_) | Self::Combined(_) => false,
        }
    }
}

struct Reader {
    source: Source,
    offset: u64,
    end: u64,
    chunk: u64,
}

/// The bytes of a part of a block.
pub(super) fn read(
    source: Source,
    part: Range<u64>,
) -> impl Stream<Item = io::Result<Bytes>> + use<> {
    let reader = Reader {
        source,
        offset: part.start,
        end: part.end,
        chunk: FIRST_CHUNK,
    };
    stream::try_unfold(reader, |mut reader| async move {
        if reader.offset >= reader.end {
            return Ok(None);
        }
        let chunk = reader.next_within(&BUDGET).await?;
        Ok(Some((chunk, reader)))
    })
}

impl Reader {
    /// The next chunk. It is a small one if `budget` has no room for a larger one.
    fn next_within(&mut self, budget: &'static Semaphore) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        Box::pin(self.next_within_unboxed(budget))
    }

    async fn next_within_unboxed(&mut self, budget: &'static Semaphore) -> io::Result<Bytes> {
        let length = self.chunk.min(self.end - self.offset);
        if length <= SMALL_CHUNK || !self.source.is_on_disk() {
            return self.next().await;
        }
        let Ok(mut permit) =
            budget.try_acquire_many(u32::try_from(length).map_err(io::Error::other)?)
        else {
            self.chunk = SMALL_CHUNK;
            return self.next().await;
        };
        let bytes = self.next().await?;
        // A chunk from the page cache may be shorter than what was asked for.
        drop(permit.split(permit.num_permits().saturating_sub(bytes.len())));
        Ok(Bytes::from_owner(Counted {
            bytes,
            _permit: permit,
        }))
    }

    async fn next(&mut self) -> io::Result<Bytes> {
        let bytes = loop {
            let (file, readable) = match &mut self.source {
                Source::Memory(bytes) => {
                    let bytes = bytes.clone();
                    let length = self.length(self.end.min(bytes.len() as u64))?.min(AT_ONCE);
                    let start = usize::try_from(self.offset).map_err(io::Error::other)?;
                    break bytes.slice(start..start + length);
                }
                Source::Elsewhere(remote) => break remote.next(self.offset..self.end).await?,
                Source::Combined(combiner) => {
                    break combiner.next(self.offset..self.end).await?;
                }
                Source::File(file, _) => (file.clone(), self.end.min(file.size())),
                Source::Arriving(arriving, wanted) => {
                    let verified = tokio::select! {
                        biased;
                        verified = arriving.wait_beyond(self.offset) => verified,
                        combined = wanted.combine_when_stalled(self.offset) => {
                            self.source = combined;
                            continue;
                        }
                    };
                    match verified {
                        Ok(verified) => (arriving.file(), verified.min(self.end)),
                        // The block may have come in another way, or may be on its way to another
                        // disk.
                        Err(_) if arriving.is_over() => {
                            self.source = Box::pin(self.replacement()).await?;
                            continue;
                        }
                        Err(_) => {
                            return Err(io::Error::new(
                                io::ErrorKind::TimedOut,
                                "the transfer of the blob from another node was interrupted",
                            ));
                        }
                    }
                }
            };
            match read_file(file, self.offset, self.length(readable)?).await {
                Ok(bytes) => break bytes,
                Err(ReadError::Damaged) => self.source = Box::pin(self.replacement()).await?,
                Err(ReadError::Local(error)) => return Err(error),
            }
        };
        self.offset += bytes.len() as u64;
        self.chunk = (self.chunk * 2).min(MAX_CHUNK);
        Ok(bytes)
    }

    /// The source to continue with, after the present one has turned out to be damaged.
    async fn replacement(&self) -> io::Result<Source> {
        let beyond_repair = || {
            io::Error::other(
                "the local copy of the blob is damaged, and no other node can supply that part",
            )
        };
        let (wanted, intact) = match &self.source {
            Source::File(_, wanted) => (wanted, wanted.fetch(self.offset).await),
            // Only a stored copy can be repaired. The next read finds the damage again.
            Source::Arriving(_, wanted) => (wanted, wanted.await_transfer().await),
            Source::Memory(_) | Source::Elsewhere(_) | Source::Combined(_) => {
                return Err(beyond_repair());
            }
        };
        match intact {
            Ok(source) => Ok(source),
            Err(_) => wanted
                .combine(self.offset)
                .await
                .map_err(|_| beyond_repair()),
        }
    }

    /// How many bytes to read next, if the source ends at `readable`.
    fn length(&self, readable: u64) -> io::Result<usize> {
        let length = readable.saturating_sub(self.offset).min(self.chunk);
        if length == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the blob's content is shorter than its recorded size",
            ));
        }
        usize::try_from(length).map_err(io::Error::other)
    }
}

/// Reads up to `length` bytes, at least one.
async fn read_file(file: FileReader, offset: u64, length: usize) -> Result<Bytes, ReadError> {
    match file.read_if_cached(offset, length.min(AT_ONCE)) {
        Some(bytes) => Ok(bytes),
        None => spawn_blocking(move || file.read(offset, length))
            .await
            .map_err(io::Error::other)?,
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
        assert!(chunks.iter().any(|chunk| chunk.len() >= AT_ONCE));
        assert!(
            chunks
                .iter()
                .all(|chunk| (1..=1 << 20).contains(&chunk.len()))
        );
    }

    #[tokio::test]
    async fn chunks_are_small_while_unsent_ones_use_up_the_budget() {
        static TIGHT: Semaphore = Semaphore::const_new(64 << 10);
        let (file, bytes) = file(1 << 20).await;
        let mut reader = Reader {
            source: file,
            offset: 0,
            end: 1 << 20,
            chunk: FIRST_CHUNK,
        };
        let unsent = reader.next_within(&TIGHT).await.unwrap();
        let small = reader.next_within(&TIGHT).await.unwrap();
        assert!(unsent == bytes[..64 << 10] && small == bytes[64 << 10..96 << 10]);
        drop(unsent);
        assert_eq!(reader.next_within(&TIGHT).await.unwrap().len(), 64 << 10);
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
            assert!(chunk.len() <= AT_ONCE && chunk[..] == bytes[..chunk.len()]);
        }
    }

    #[tokio::test]
    async fn a_file_that_ends_early_is_an_error_not_a_short_body() {
        let (file, _) = file(100_000).await;
        let body: io::Result<Vec<Bytes>> = read(file, 0..100_001).try_collect().await;
        assert_eq!(body.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
