//! Supplies the bytes that this node pushes to another one: those of a staged block, of its shards,
//! or of a stored copy.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::{Block, ContentHash};

use super::buffers::BUFFER;
use super::complete::Content;
use super::staged::StagedBlock;
use crate::{BlockReader, Store, Striping};

/// A block that is about to be pushed. It stays readable for as long as this exists.
pub struct PushSource(Source);

enum Source {
    Staged(Arc<StagedBlock>),
    Stored(BlockReader),
}

/// The bytes of one piece as they travel: a whole block, or the hashes of all shards followed by
/// one shard without its label.
pub struct PushedBytes {
    /// Their number.
    pub length: u64,
    /// The bytes, in chunks of at most a mebibyte. Nothing is read ahead.
    pub chunks: BoxStream<'static, io::Result<Bytes>>,
}

impl Store {
    /// Opens a block for a push. Returns `None` unless it is staged, or is stored with that size
    /// and can be opened.
    pub fn push_source(&self, block: Block) -> Option<PushSource> {
        if let Some(staged) = self.shared.staged.get(block.hash) {
            return Some(PushSource(Source::Staged(staged)));
        }
        let reader = self.block(block.hash).ok()??;
        (reader.size() == block.size).then_some(PushSource(Source::Stored(reader)))
    }
}

impl PushSource {
    /// Returns the bytes that travel for a piece. A shard can come only from a staged block, so
    /// asking a stored copy for one fails.
    pub async fn open(&self, piece: Piece) -> io::Result<PushedBytes> {
        match (&self.0, piece) {
            (Source::Staged(staged), Piece::Whole) => {
                Ok(stream_content(staged.content.clone(), staged.block.size))
            }
            (Source::Staged(staged), Piece::Shard(shard)) => {
                let code = shard.code();
                let shards = staged.shards(code).await?;
                let file = &shards.files[shard.index()];
                let block = staged.block;
                // The label is left out, because the receiver computes it.
                let label = Striping { block, code }.label(shard);
                let units =
                    stream_content(file.content.clone(), file.block.size - label.len() as u64);

                let hashes = shards.hashes().into_iter();
                let head: Bytes = hashes.flat_map(|ContentHash(bytes)| bytes).collect();
                Ok(PushedBytes {
                    length: head.len() as u64 + units.length,
                    chunks: stream::iter([Ok(head)]).chain(units.chunks).boxed(),
                })
            }
            (Source::Stored(reader), Piece::Whole) => Ok(stream_copy(reader.clone())),
            (Source::Stored(_), Piece::Shard(_)) => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Waits until no upload needs the block any more. For a stored copy, this never ends.
    pub async fn upload_ended(&self) {
        let Source::Staged(staged) = &self.0 else {
            return std::future::pending().await;
        };
        let mut has_ended = staged.has_ended.subscribe();
        // The wait cannot fail, because `staged` owns the channel's sender.
        drop(has_ended.wait_for(|has_ended| *has_ended).await);
    }
}

/// Returns the offsets and the lengths of the chunks of `length` bytes.
fn chunks(length: u64) -> BoxStream<'static, io::Result<(u64, usize)>> {
    let starts = (0..length).step_by(BUFFER);
    let length_at = move |start| usize::try_from(length - start).map_or(BUFFER, |n| n.min(BUFFER));
    stream::iter(starts.map(move |start| Ok((start, length_at(start))))).boxed()
}

/// Streams the first `length` bytes of a staged file.
fn stream_content(content: Content, length: u64) -> PushedBytes {
    let read = move |(start, length): (u64, usize)| {
        let content = content.clone();
        async move { content.read(start..start + length as u64).await }
    };
    let chunks = chunks(length).and_then(read).boxed();
    PushedBytes { length, chunks }
}

/// Streams a stored copy, which is verified meanwhile.
fn stream_copy(reader: BlockReader) -> PushedBytes {
    let length = reader.size();
    let file = match reader {
        BlockReader::Inline(bytes) => {
            let chunks = stream::iter([Ok(bytes)]).boxed();
            return PushedBytes { length, chunks };
        }
        BlockReader::File(file) => file,
    };
    let read = move |(start, length)| {
        let file = file.clone();
        async move { file.read(start, length).await.map_err(io::Error::other) }
    };
    let chunks = chunks(length).and_then(read).boxed();
    PushedBytes { length, chunks }
}
