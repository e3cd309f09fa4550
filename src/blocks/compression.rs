//! The format of a compressed block (proposal 0062): Zstandard's seekable format, version 0.1.0,
//! without checksums.
//!
//! ```text
//!  frame | frame | ... | seek table: a skippable frame with the stored and the plain size of each frame
//! ```
//!
//! 1. Each frame but the last holds [`FRAME`] plain bytes. So the plain size of a block says where
//!    its table is, and which frames a range needs.
//! 2. A block may come from a dishonest node. No frame is decoded beyond its expected size, or
//!    buffered beyond [`MAX_STORED_FRAME`].

use std::cell::RefCell;
use std::io;
use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};
use gossip_cdn_protocol::model::blocks::Segment;
use gossip_cdn_protocol::{Block, ContentHash};
use zstd::bulk::Decompressor;

/// The plain bytes of a frame. A smaller block is not compressed.
pub(crate) const FRAME: usize = 256 << 10;
/// More than zstd needs for a frame that does not shrink.
const MAX_STORED_FRAME: usize = FRAME + 1024;
/// With frames of this size, level 2 shrinks text as much as level 1 does with frames of 1 MiB.
const LEVEL: i32 = 2;
/// A block is compressed if its first frame shrinks by this fraction.
const LEAST_GAIN: usize = 16;

const SKIPPABLE_MAGIC: u32 = 0x184D_2A5E;
const SEEKABLE_MAGIC: u32 = 0x8F92_EAB1;
/// The bytes of an entry of the seek table.
const ENTRY: u64 = 8;
/// The bytes after the last entry.
const FOOTER: u32 = 9;

thread_local! {
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// The frames of a block so far.
#[derive(Default)]
pub(crate) struct SeekTable {
    plain: blake3::Hasher,
    entries: Vec<u8>,
}

/// Compresses at most [`FRAME`] bytes.
pub(crate) fn compress(plain: &[u8]) -> io::Result<Vec<u8>> {
    zstd::bulk::compress(plain, LEVEL)
}

/// Whether a block that begins with this full frame is worth compressing.
pub(crate) fn is_worthwhile(frame: &[u8]) -> bool {
    frame.len() <= FRAME - FRAME / LEAST_GAIN
}

impl SeekTable {
    /// Notes the next frame, which [`compress`] has made of `plain`.
    pub(crate) fn note(&mut self, plain: &[u8], frame: &[u8]) -> io::Result<()> {
        self.plain.update(plain);
        for length in [frame.len(), plain.len()] {
            self.entries
                .put_u32_le(length.try_into().map_err(io::Error::other)?);
        }
        Ok(())
    }

    /// Returns the seek table, which ends the block, and the hash and the size of the plain bytes.
    pub(crate) fn finish(&self) -> io::Result<(Bytes, Block)> {
        let length = u32::try_from(self.entries.len()).map_err(io::Error::other)?;
        let mut table = Vec::new();
        table.put_u32_le(SKIPPABLE_MAGIC);
        table.put_u32_le(length + FOOTER);
        table.put_slice(&self.entries);
        table.put_u32_le(u32::try_from(u64::from(length) / ENTRY).map_err(io::Error::other)?);
        table.put_u8(0);
        table.put_u32_le(SEEKABLE_MAGIC);
        Ok((
            table.into(),
            Block {
                hash: ContentHash(self.plain.finalize().into()),
                size: self.plain.count(),
            },
        ))
    }
}

/// Where the entries of the seek table are in a compressed block.
pub(crate) fn entries_of(segment: Segment) -> Range<u64> {
    let end = segment.block.size.saturating_sub(FOOTER.into());
    end.saturating_sub(segment.plain.size.div_ceil(FRAME as u64) * ENTRY)..end
}

/// Where the frames of a plain range are in their block, according to the entries of its seek
/// table.
pub(crate) fn frames_of(
    segment: Segment,
    entries: &[u8],
    plain: &Range<u64>,
) -> io::Result<Range<u64>> {
    let offset_of = |frame: u64| -> u64 {
        (0..frame)
            .zip(entries.as_chunks::<8>().0)
            .map(|(_, entry)| u64::from(entry.as_slice().get_u32_le()))
            .sum()
    };
    let frames = offset_of(plain.start / FRAME as u64)..offset_of(plain.end.div_ceil(FRAME as u64));
    if frames.end <= segment.block.size {
        Ok(frames)
    } else {
        Err(malformed())
    }
}

/// The length of the frame at the start of these bytes; `None` if more of it must come.
pub(crate) fn frame_length(stored: &[u8]) -> io::Result<Option<usize>> {
    match zstd::zstd_safe::find_frame_compressed_size(stored) {
        Ok(length) => Ok(Some(length)),
        Err(_) if stored.len() < MAX_STORED_FRAME => Ok(None),
        Err(_) => Err(malformed()),
    }
}

/// Decodes a frame, which must have exactly `length` plain bytes.
pub(crate) fn decompress(frame: &[u8], length: usize) -> io::Result<Bytes> {
    let plain =
        DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.decompress(frame, length))?;
    if plain.len() == length {
        Ok(plain.into())
    } else {
        Err(malformed())
    }
}

pub(crate) fn malformed() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "a compressed block does not match its description",
    )
}
