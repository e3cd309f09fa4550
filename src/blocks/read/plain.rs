//! Streams the plain bytes of one block, which may be compressed.
//!
//! A read of all bytes needs no seek table, so it can begin while the block arrives. Any other
//! range reads the table, and then only its own frames.

use std::io;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{LocalBoxStream, once, try_unfold};
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::model::blocks::Segment;

use super::stream::{self, Source};
use crate::compression::{self, FRAME};

type Chunks = LocalBoxStream<'static, io::Result<Bytes>>;

/// Turns frames into plain bytes.
struct Decoder {
    stored: Chunks,
    /// What has arrived of the next frames.
    buffer: BytesMut,
    /// The plain bytes that are still to be returned.
    rest: Range<u64>,
    plain_size: u64,
}

/// The stored bytes with which the read of a plain range begins.
pub(super) fn first_needed(segment: Segment, range: &Range<u64>) -> Range<u64> {
    if !segment.is_compressed() {
        range.clone()
    } else if *range == (0..segment.plain.size) {
        0..segment.block.size
    } else {
        compression::entries_of(segment)
    }
}

/// A range of the plain bytes of a segment, whose block `source` has.
pub(super) fn read(source: Source, segment: Segment, range: Range<u64>) -> Chunks {
    let mut stored = stream::read(source.clone(), first_needed(segment, &range)).boxed_local();
    if !segment.is_compressed() {
        return stored;
    }
    if range != (0..segment.plain.size) {
        let range = range.clone();
        let frames = async move {
            let entries = stored.map_ok(Vec::from).try_concat().await?;
            compression::frames_of(segment, &entries, &range)
                .map(|frames| stream::read(source, frames))
        };
        stored = once(frames).try_flatten().boxed_local();
    }
    try_unfold(
        Decoder {
            stored,
            buffer: BytesMut::new(),
            rest: range,
            plain_size: segment.plain.size,
        },
        Decoder::next,
    )
    .boxed_local()
}

impl Decoder {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let frame = loop {
            match compression::frame_length(&self.buffer)? {
                Some(length) => break self.buffer.split_to(length),
                None => self.buffer.extend_from_slice(
                    &self
                        .stored
                        .try_next()
                        .await?
                        .ok_or_else(compression::malformed)?,
                ),
            }
        };
        let start = self.rest.start - self.rest.start % FRAME as u64;
        let within =
            |offset: u64| usize::try_from(offset - start).map_or(FRAME, |offset| offset.min(FRAME));
        let plain = compression::decompress(&frame, within(self.plain_size))?
            .slice(within(self.rest.start)..within(self.rest.end));
        self.rest.start += plain.len() as u64;
        Ok(Some((plain, self)))
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Block, ContentHash};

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
            table.note(plain, &frame).unwrap();
            stored.extend(frame);
        }
        let (table, plain) = table.finish().unwrap();
        stored.extend(table);
        let block = Block {
            hash: ContentHash::of(&stored),
            size: stored.len() as u64,
        };
        (stored.into(), Segment { block, plain })
    }

    async fn bytes_of(
        stored: &Bytes,
        segment: Segment,
        range: Range<usize>,
    ) -> io::Result<Vec<u8>> {
        read(
            Source::Memory(stored.clone()),
            segment,
            range.start as u64..range.end as u64,
        )
        .map_ok(Vec::from)
        .try_concat()
        .await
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
