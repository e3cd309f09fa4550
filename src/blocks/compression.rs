//! The format of a compressed block (proposal 0062): Zstandard's seekable format, version 0.1.0,
//! without checksums.
//!
//! ```text
//!  frame | frame | ... | seek table
//! ```
//!
//! The seek table is a skippable frame that lists the stored and the plain size of each frame.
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
/// A block is compressed if its first frame shrinks by at least so many bytes.
const MIN_SAVING: usize = FRAME / 16;

const SKIPPABLE_MAGIC: u32 = 0x184D_2A5E;
const SEEKABLE_MAGIC: u32 = 0x8F92_EAB1;
/// The length of an entry of the seek table: the stored and the plain size of a frame.
const ENTRY: u64 = 8;
/// The length of the footer, which follows the last entry.
const FOOTER: u32 = 9;
/// The descriptor in the footer of a seek table whose entries have no checksums.
const NO_CHECKSUMS: u8 = 0;

thread_local! {
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// The seek table of a block that is being compressed.
#[derive(Default)]
pub(crate) struct SeekTable {
    /// Hashes and counts the plain bytes of all frames.
    plain: blake3::Hasher,
    entries: Vec<u8>,
}

/// Compresses at most [`FRAME`] bytes.
pub(crate) fn compress(plain: &[u8]) -> io::Result<Vec<u8>> {
    zstd::bulk::compress(plain, LEVEL)
}

/// Returns whether a block is worth compressing, given the compressed form of its first full frame.
pub(crate) fn is_worthwhile(frame: &[u8]) -> bool {
    frame.len() <= FRAME - MIN_SAVING
}

impl SeekTable {
    /// Adds an entry for the next `frame`, which is the compressed form of `plain`.
    pub(crate) fn add_frame(&mut self, plain: &[u8], frame: &[u8]) -> io::Result<()> {
        self.plain.update(plain);
        let stored_size = u32::try_from(frame.len()).map_err(io::Error::other)?;
        let plain_size = u32::try_from(plain.len()).map_err(io::Error::other)?;
        self.entries.put_u32_le(stored_size);
        self.entries.put_u32_le(plain_size);
        Ok(())
    }

    /// Returns the encoded seek table, which ends the block, and the hash and the size of the plain
    /// bytes.
    pub(crate) fn finish(&self) -> io::Result<(Bytes, Block)> {
        let entries_length = u32::try_from(self.entries.len()).map_err(io::Error::other)?;
        let frame_count =
            u32::try_from(u64::from(entries_length) / ENTRY).map_err(io::Error::other)?;

        // The header of a skippable frame, the entries, and the footer.
        let mut table = Vec::new();
        table.put_u32_le(SKIPPABLE_MAGIC);
        table.put_u32_le(entries_length + FOOTER);
        table.put_slice(&self.entries);
        table.put_u32_le(frame_count);
        table.put_u8(NO_CHECKSUMS);
        table.put_u32_le(SEEKABLE_MAGIC);

        let plain = Block {
            hash: ContentHash(self.plain.finalize().into()),
            size: self.plain.count(),
        };
        Ok((table.into(), plain))
    }
}

/// Returns the range of a compressed block that holds the entries of its seek table.
pub(crate) fn entries_of(segment: Segment) -> Range<u64> {
    let frame_count = segment.plain.size.div_ceil(FRAME as u64);
    let end = segment.decrypted_size().saturating_sub(FOOTER.into());
    let start = end.saturating_sub(frame_count * ENTRY);
    start..end
}

/// Returns the range of a compressed block that holds the frames of the range `plain`, according to
/// the `entries` of its seek table.
pub(crate) fn frames_of(
    segment: Segment,
    entries: &[u8],
    plain: &Range<u64>,
) -> io::Result<Range<u64>> {
    let start = frame_offset(entries, plain.start / FRAME as u64);
    let end = frame_offset(entries, plain.end.div_ceil(FRAME as u64));
    if end > segment.decrypted_size() {
        return Err(malformed());
    }
    Ok(start..end)
}

/// Returns the offset of the frame with that `index` in its block, which is the sum of the stored
/// sizes of the frames before it.
fn frame_offset(entries: &[u8], index: u64) -> u64 {
    let (entries, _) = entries.as_chunks::<8>();
    let earlier_frames = usize::try_from(index).unwrap_or(usize::MAX);
    entries
        .iter()
        .take(earlier_frames)
        .map(|entry| u64::from(entry.as_slice().get_u32_le()))
        .sum()
}

/// Returns the length of the frame at the start of `stored`, or `None` if that frame is still
/// incomplete.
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

/// Returns the error for a compressed block that does not match its seek table or its record.
pub(crate) fn malformed() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "a compressed block does not match its description",
    )
}
