//! Streams the plain bytes of one block, which may be compressed and encrypted.
//!
//! A read of all bytes needs no seek table, so it can begin while the block arrives. Any other
//! range reads the table, and then only its own frames.
//!
//! A decoded frame counts against the node's budget until it is sent. A reader that finds
//! the budget used up gets a small piece of the frame, and decodes it again for the next piece. So
//! a client that stalls holds as little as with a plain block.

use std::io;
use std::ops::Range;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::stream::{once, try_unfold};
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::model::blocks::Segment;

use super::at_most;
use super::decrypted::{Chunks, DecryptedBlock, stored_range};
use super::stream::SMALL_CHUNK;
use crate::compression::{self, FRAME};

/// Turns frames into plain bytes.
struct Decoder {
    block: DecryptedBlock,
    /// The range of the decrypted block with the frames that are still needed.
    frames: Range<u64>,
    /// The stored bytes after those in `buffer`; `None` until they are needed.
    stored: Option<Chunks>,
    /// What has arrived of those frames.
    buffer: BytesMut,
    /// The plain bytes that are still to be returned.
    rest: Range<u64>,
}

/// Returns the range of the stored block that must be read first in order to get the plain
/// (uncompressed) bytes in `range`.
///
/// Of a compressed block, that is the whole block if all plain bytes are wanted. Otherwise it is
/// the seek table, which says where each compressed frame is.
pub(super) fn first_stored_range(segment: Segment, range: &Range<u64>) -> Range<u64> {
    let decrypted = if !segment.is_compressed() {
        range.clone()
    } else if *range == (0..segment.plain.size) {
        0..segment.decrypted_size()
    } else {
        compression::entries_of(segment)
    };
    stored_range(segment, decrypted)
}

/// Streams the plain bytes in `range` of a block.
pub(super) fn read(block: DecryptedBlock, range: Range<u64>) -> Chunks {
    if !block.segment.is_compressed() {
        return block.read(range);
    }
    let open = async move {
        let decoder = Decoder {
            frames: find_frames(&block, &range).await?,
            block,
            stored: None,
            buffer: BytesMut::new(),
            rest: range,
        };
        io::Result::Ok(try_unfold(decoder, Decoder::next))
    };
    once(open).try_flatten().boxed_local()
}

/// Returns the range of the decrypted block that holds the plain bytes in `range`. Reads the seek
/// table for that, unless `range` is the whole block or is empty.
async fn find_frames(block: &DecryptedBlock, range: &Range<u64>) -> io::Result<Range<u64>> {
    let segment = block.segment;
    if *range == (0..segment.plain.size) || range.is_empty() {
        return Ok(0..segment.decrypted_size());
    }
    let seek_table = block.read(compression::entries_of(segment));
    let entries = seek_table.map_ok(Vec::from).try_concat().await?;
    compression::frames_of(segment, &entries, range)
}

impl Decoder {
    /// Decompresses the frame in which the rest of the range begins, and returns its wanted bytes
    /// together with the decoder. Returns `None` at the end of the range.
    ///
    /// If the budget is used up, returns only a small piece. The next call then decompresses the
    /// same frame again.
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let frame_length = self.buffer_frame().await?;

        // The last frame of a block may be shorter than `FRAME`.
        let frame_start = self.rest.start - self.rest.start % FRAME as u64;
        let plain_length = at_most(self.block.segment.plain.size - frame_start, FRAME);
        let plain = compression::decompress(&self.buffer[..frame_length], plain_length)?;

        let start = at_most(self.rest.start - frame_start, FRAME);
        let end = at_most(self.rest.end - frame_start, FRAME);
        let wanted = plain.slice(start..end);
        let cost = plain.len() + self.buffer.capacity();
        let charged = self.block.budget.charge(wanted.clone(), cost);
        let must_save_memory = charged.is_none();
        // The copy is small, and lets the frame's memory be freed.
        let chunk = charged.unwrap_or_else(|| {
            Bytes::copy_from_slice(&wanted[..at_most(SMALL_CHUNK, wanted.len())])
        });

        self.rest.start += chunk.len() as u64;
        let is_frame_finished = chunk.len() == wanted.len();
        if is_frame_finished {
            self.buffer.advance(frame_length);
            self.frames.start += frame_length as u64;
        }
        // Drop the stored bytes too, if it is cheap to read them again for the next chunk.
        if must_save_memory && self.block.source.is_local() {
            self.stored = None;
            self.buffer = BytesMut::new();
        }
        Ok(Some((chunk, self)))
    }

    /// Reads stored chunks until the buffer begins with a complete frame, and returns its length.
    async fn buffer_frame(&mut self) -> io::Result<usize> {
        let stored = self
            .stored
            .get_or_insert_with(|| self.block.read(self.frames.clone()));
        loop {
            if let Some(length) = compression::frame_length(&self.buffer)? {
                return Ok(length);
            }
            let Some(chunk) = stored.try_next().await? else {
                return Err(compression::malformed());
            };
            self.buffer.extend_from_slice(&chunk);
        }
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::encryption::{DataKey, Keyring};
    use gossip_cdn_protocol::model::owner::OwnerId;
    use gossip_cdn_protocol::{BlobId, Block, ContentHash};

    use super::super::stream::{ChunkBudget, Source};
    use super::*;
    use crate::compression::SeekTable;

    fn text() -> Vec<u8> {
        (0..60_000)
            .flat_map(|line| format!("line {line}\n").into_bytes())
            .collect()
    }

    fn compressed(text: &[u8], frame_size: usize) -> (Bytes, Segment) {
        let mut table = SeekTable::default();
        let mut stored = Vec::new();
        for plain in text.chunks(frame_size) {
            let frame = compression::compress(plain).unwrap();
            table.add_frame(plain, &frame).unwrap();
            stored.extend(frame);
        }
        let (table, plain) = table.finish().unwrap();
        stored.extend(table);
        let block = Block {
            hash: ContentHash::of(&stored),
            size: stored.len() as u64,
        };
        let segment = Segment {
            plain,
            ..block.into()
        };
        (stored.into(), segment)
    }

    fn keyring() -> Keyring {
        let key = DataKey::of_owner(&[1; 32].into());
        Keyring::new(OwnerId::FOUNDER, Some(key), &[].into(), &Default::default())
    }

    fn encrypted(stored: &[u8], segment: Segment) -> (Bytes, Segment) {
        let mut encryptor = keyring().block_encryptor([1; 16]).unwrap();
        let stored = [encryptor.update(stored), encryptor.last_chunk()].concat();
        let block = Block {
            hash: ContentHash::of(&stored),
            size: stored.len() as u64,
        };
        let segment = encryptor.segment(block, segment.plain, segment.is_compressed());
        (stored.into(), segment)
    }

    fn in_memory(stored: &Bytes, segment: Segment, budget: ChunkBudget) -> DecryptedBlock {
        let blob = BlobId::random(OwnerId::FOUNDER, [0; 16]);
        let key_of = |block| keyring().block_key(blob, &block).unwrap().into();
        DecryptedBlock {
            source: Source::Memory(stored.clone()),
            segment,
            key: segment.encryption.map(key_of),
            budget,
        }
    }

    async fn bytes_of(
        stored: &Bytes,
        segment: Segment,
        range: Range<usize>,
    ) -> io::Result<Vec<u8>> {
        read(
            in_memory(stored, segment, ChunkBudget::default()),
            range.start as u64..range.end as u64,
        )
        .map_ok(Vec::from)
        .try_concat()
        .await
    }

    #[tokio::test]
    async fn without_a_budget_the_same_bytes_come_in_small_chunks() {
        let text = text();
        let (stored, segment) = compressed(&text, FRAME);
        for range in [0..text.len(), FRAME - 1..2 * FRAME + 1] {
            let wanted = range.start as u64..range.end as u64;
            let stream = read(in_memory(&stored, segment, ChunkBudget::used_up()), wanted);
            let chunks: Vec<_> = stream.try_collect().await.unwrap();
            assert!(chunks.iter().all(|it| it.len() as u64 <= SMALL_CHUNK));
            assert!(chunks.concat() == text[range]);
        }
    }

    #[tokio::test]
    async fn every_range_of_a_compressed_block_has_its_plain_bytes() {
        let text = text();
        let (stored, segment) = compressed(&text, FRAME);
        assert_eq!(segment.plain.hash, ContentHash::of(&text));
        assert!(
            zstd::decode_all(&stored[..]).unwrap() == text,
            "any decoder of zstd reads a block"
        );
        let edges = [
            0,
            1,
            FRAME - 1,
            FRAME,
            FRAME + 1,
            2 * FRAME,
            text.len() - 1,
            text.len(),
        ];
        for start in edges {
            for end in edges.into_iter().filter(|end| *end >= start) {
                assert!(
                    bytes_of(&stored, segment, start..end).await.unwrap() == text[start..end],
                    "{start}..{end}"
                );
            }
        }
    }

    #[tokio::test]
    async fn every_range_around_the_chunks_and_frames_of_an_encrypted_block_has_its_plain_bytes() {
        let text = text();
        let (compressed, segment) = compressed(&text, FRAME);
        let borders = [1, 16_368, 8 * 16_368, FRAME, 2 * FRAME, text.len() - 1];
        let edges = borders.map(|at| [at - 1, at, at + 1]).concat();
        for (stored, segment) in [
            encrypted(&compressed, segment),
            encrypted(&text, segment.plain.into()),
        ] {
            for &start in &edges {
                for &end in edges.iter().filter(|end| **end >= start) {
                    let read = bytes_of(&stored, segment, start..end).await.unwrap();
                    assert!(read == text[start..end], "{start}..{end}");
                }
            }
            let truncated = stored.slice(..stored.len() - (16 << 10));
            let result = bytes_of(&truncated, segment, 0..text.len()).await;
            assert!(result.is_err());
        }
    }

    #[tokio::test]
    async fn a_block_that_differs_from_its_description_is_an_error() {
        let text = text();
        for (frame_size, size) in [
            (FRAME + 1, text.len()),
            (FRAME - 1, text.len()),
            (FRAME, text.len() + 1),
            (FRAME, 9 * FRAME),
        ] {
            let (stored, mut segment) = compressed(&text, frame_size);
            segment.plain.size = size as u64;
            for start in [0, 1] {
                assert!(
                    bytes_of(&stored, segment, start..size).await.is_err(),
                    "{frame_size}, {start}..{size}"
                );
            }
        }
        let (_, mut segment) = compressed(&text, FRAME);
        segment.block.size = text.len() as u64;
        assert!(
            bytes_of(&text.clone().into(), segment, 0..text.len())
                .await
                .is_err()
        );
    }
}
