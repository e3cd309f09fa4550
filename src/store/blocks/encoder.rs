//! Encodes blocks for peers: the bytes of a range together with their Merkle proof (Bao encoding).
//!
//! 1. Every group is verified before it is encoded: by its checksum if the store knows that and the
//!    block has a tree, and otherwise by its hash.
//! 2. A long range is encoded in steps, each of which is one job on the blocking pool. So a slow
//!    peer holds no thread.

use std::io::{self, Write};
use std::ops::Range;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::ContentHash;

use super::BlockReader;
use super::file_reader::ReadError;
use super::medium::{Excerpt, Readable};
use super::tree::{self, GROUP, TREELESS_MAX};
use crate::{Store, Stripe, Striping};

/// How many bytes of a block one job encodes.
const STEP: u64 = 512 << 10;

/// A block that is open for a peer. Garbage collection does not affect it any more.
#[derive(Clone)]
pub struct Encoder {
    hash: ContentHash,
    block: BlockReader,
}

/// What a job has made of a range, and the error that has stopped it before the end.
struct Encoded<T> {
    output: T,
    result: io::Result<()>,
}

impl Store {
    /// Opens a block for a peer; `None` if the block is not here.
    pub fn encoder(&self, hash: ContentHash) -> io::Result<Option<Encoder>> {
        let block = self.block(hash).map_err(io::Error::other)?;
        Ok(block.map(|block| Encoder { hash, block }))
    }

    /// Opens a block, and writes the encoding of a range ([`Encoder::stream`]) to `sink`. Returns
    /// false if this node does not store the block.
    pub async fn encode(
        &self,
        hash: ContentHash,
        range: Range<u64>,
        mut sink: impl Write,
    ) -> io::Result<bool> {
        let Some(encoder) = self.encoder(hash)? else {
            return Ok(false);
        };
        let mut encoding = encoder.stream(range);
        while let Some(bytes) = encoding.try_next().await? {
            sink.write_all(&bytes)?;
        }
        Ok(true)
    }
}

impl Encoder {
    /// Length of the block in bytes.
    pub fn size(&self) -> u64 {
        self.block.size()
    }

    /// Streams the Bao encoding of `range`, which must consist of whole groups of 16 KiB. An item
    /// has at most 1 MiB of the block. Nothing is read ahead.
    ///
    /// A damaged copy yields the groups before the damage, and then ends the stream with
    /// [`io::ErrorKind::InvalidData`].
    pub fn stream(self, range: Range<u64>) -> BoxStream<'static, io::Result<Bytes>> {
        if !is_whole_groups(&range, self.size()) {
            let error = io::Error::new(
                io::ErrorKind::InvalidInput,
                "the byte range is outside the block or not aligned to 16 KiB",
            );
            return stream::iter([Err(error)]).boxed();
        }

        let steps = stream::unfold(range.start, move |start| {
            let encoder = self.clone();
            let range = range.clone();
            async move {
                if start == range.end {
                    return None;
                }
                let end = range.end.min(start + encoder.step_length());
                let Encoded { output, result } = encoder.step(start..end, range.start).await;

                let mut items = Vec::new();
                if !output.is_empty() {
                    items.push(Ok(output));
                }
                match result {
                    Ok(()) => Some((items, end)),
                    Err(error) => {
                        items.push(Err(error));
                        Some((items, range.end))
                    }
                }
            }
        });
        steps.flat_map(stream::iter).boxed()
    }

    /// Returns how many bytes to encode in one job. A block without a tree is hashed completely by
    /// each job, so it gets only one.
    fn step_length(&self) -> u64 {
        if self.size() <= TREELESS_MAX as u64 {
            self.size()
        } else {
            STEP
        }
    }

    /// Encodes `range` as a part of a longer encoding, which has begun at the offset `first`.
    async fn step(&self, range: Range<u64>, first: u64) -> Encoded<Bytes> {
        let repeated = if range.start == first {
            0
        } else {
            tree::proof_shared_with_earlier_bytes(self.size(), &range)
        };
        let Encoded { output, result } = self
            .run(range.clone(), move |block, output: &mut Vec<u8>| {
                // The proof takes much less than one byte in 64.
                let length = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
                output.reserve(length + length / 64);
                block.encode(&range, output)
            })
            .await;

        let output = Bytes::from(output);
        Encoded {
            output: output.slice(repeated.min(output.len())..),
            result,
        }
    }

    /// Encodes the stripes with these numbers in one job, each with its own proof.
    pub(crate) async fn stripes(
        &self,
        striping: Striping,
        numbers: Range<u64>,
    ) -> io::Result<Vec<Stripe>> {
        let range = Stripe::start_of(numbers.start)..Stripe::start_of(numbers.end).min(self.size());
        let Encoded { output, result } = self
            .run(range, move |block, stripes: &mut Vec<Stripe>| {
                for number in numbers {
                    let mut stripe = striping.empty(number);
                    block.encode(&stripe.range, &mut stripe.encoded)?;
                    stripes.push(stripe);
                }
                Ok(())
            })
            .await;
        result.map(|()| output)
    }

    /// Runs `work`, which reads `range` of the block, on the blocking pool. Reports the damage that
    /// it finds to the store.
    async fn run<T: Default + Send + 'static>(
        &self,
        range: Range<u64>,
        work: impl FnOnce(&Readable, &mut T) -> io::Result<()> + Clone + Send + 'static,
    ) -> Encoded<T> {
        let encode = move |block: &Readable| {
            let mut output = T::default();
            let result = work(block, &mut output);
            Encoded { output, result }
        };
        let job = match &self.block {
            BlockReader::Inline(bytes) => {
                let block = Readable {
                    hash: self.hash,
                    size: self.size(),
                    data: Box::new(Excerpt {
                        start: 0,
                        bytes: bytes.clone(),
                    }),
                    tree: None,
                    checksums: None,
                };
                spawn_blocking(move || encode(&block))
                    .await
                    .map_err(io::Error::other)
            }
            BlockReader::File(file) => {
                let job = file.run(range, move |file, block| {
                    let mut encoded = encode(block);
                    if let Err(error) = encoded.result {
                        encoded.result = Err(to_io_error(file.classify_error(error)));
                    }
                    Ok(encoded)
                });
                job.await.map_err(to_io_error)
            }
        };
        job.unwrap_or_else(|error| Encoded {
            output: T::default(),
            result: Err(error),
        })
    }
}

fn to_io_error(error: ReadError) -> io::Error {
    match error {
        ReadError::Damaged => io::Error::new(io::ErrorKind::InvalidData, error),
        ReadError::Local(error) => error,
    }
}

/// Returns whether `range` consists of whole groups of a block of `size` bytes.
fn is_whole_groups(range: &Range<u64>, size: u64) -> bool {
    let is_boundary = |offset: u64| offset.is_multiple_of(GROUP as u64) || offset == size;
    let is_inside = range.start <= range.end && range.end <= size;
    is_inside && is_boundary(range.start) && is_boundary(range.end)
}
