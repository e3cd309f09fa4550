//! The blocks of a file (proposal 0061).
//!
//! A **block** is what a store keeps and what nodes send each other, named by the BLAKE3 hash of
//! its bytes. A small file is one block. The version of a larger one lists its blocks, so a node
//! learns which ones it needs in the same commit as the record.
//!
//! A block may be compressed (proposal 0062). It is still named by its stored bytes, and only its
//! [`Segment`] in the list knows the plain ones. The size and the hash of a file are those of its
//! plain bytes.

pub mod size;
pub mod upload;

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::ids::{ContentHash, NameError};
use crate::text_serde;

/// Most blocks of a file.
pub const MAX_BLOCKS: usize = 20_000;
/// The size of the blocks of an ordinary file, in bytes.
pub const BLOCK_SIZE: u64 = 16 << 20;
/// Largest block of a part of a multipart upload, in bytes. So 10,000 parts of 1 TiB in all fit
/// into a list.
const MAX_PART_BLOCK: u64 = 128 << 20;
/// The size of the blocks doubles after this many.
const BLOCKS_OF_ONE_SIZE: usize = 2048;
/// How often the size of the blocks doubles at most.
const MAX_DOUBLINGS: usize = 6;
/// The bytes of a packed block: its hash, and its size as a big-endian number.
const PACKED: usize = 32 + 4;
/// Set in the packed size of a compressed block. The hash and the size of its plain bytes follow
/// it.
const COMPRESSED: u64 = 1 << 31;

/// One block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Block {
    /// BLAKE3 of its bytes.
    pub hash: ContentHash,
    /// The block's length in bytes.
    pub size: u64,
}

/// The bytes of a file that one block holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Segment {
    /// The block, as it is stored.
    pub block: Block,
    /// The hash and the size of the bytes that a client reads. They differ from the block's if that
    /// is compressed.
    pub plain: Block,
}

/// The segments of a file, in their order. Its text is the base64 of the packed blocks.
///
/// It is empty for a file of one plain block. Otherwise it has at most [`MAX_BLOCKS`] segments,
/// each of at least one byte and less than 2 GiB. A compressed block exceeds its plain bytes by at
/// most a thousandth.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockList(Option<Arc<[Segment]>>);

/// The bytes of a file, without its name or its type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extent {
    /// See [`crate::Payload::hash`].
    pub hash: ContentHash,
    /// The length in bytes.
    pub size: u64,
    /// The blocks, unless the file is one plain block.
    pub list: BlockList,
}

/// The error for a file whose blocks do not fit into a [`BlockList`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a file may have at most {MAX_BLOCKS} blocks, each of less than 2 GiB")]
pub struct TooManyBlocks;

/// How an upload is cut into blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cutting {
    /// A whole file. Its blocks grow, so that its length need not be known.
    File,
    /// A part of a multipart upload, with its length if that is known. Its blocks are equal.
    Part(Option<u64>),
}

impl Cutting {
    /// Returns the size of the block at `index`. The last block of an upload may be smaller.
    pub fn block_size(self, index: usize) -> u64 {
        match self {
            Self::File => {
                // The blocks of a large file grow, so that its length need not be known.
                let doublings = (index / BLOCKS_OF_ONE_SIZE).min(MAX_DOUBLINGS);
                BLOCK_SIZE << doublings
            }
            // A part of a multipart upload, whose length is unknown or zero.
            Self::Part(None | Some(0)) => MAX_PART_BLOCK,
            Self::Part(Some(length)) => {
                // Use as few blocks as possible, and spread the bytes evenly over them.
                let block_count = length.div_ceil(MAX_PART_BLOCK);
                length.div_ceil(block_count)
            }
        }
    }
}

impl Segment {
    /// Returns whether this segment's block must be decompressed for a client.
    pub fn is_compressed(&self) -> bool {
        self.block != self.plain
    }

    /// Returns whether both sizes are positive and fit below the `COMPRESSED` flag of a packed
    /// list, and the stored block is at most a thousandth larger than its uncompressed (plain)
    /// bytes. Quotas count only plain bytes, so a block must not be able to hide much more.
    fn is_valid(&self) -> bool {
        let packable_sizes = 1..COMPRESSED;
        packable_sizes.contains(&self.plain.size)
            && packable_sizes.contains(&self.block.size)
            && self.block.size <= self.plain.size + self.plain.size / 1000
    }
}

impl From<Block> for Segment {
    fn from(block: Block) -> Self {
        Self {
            block,
            plain: block,
        }
    }
}

impl BlockList {
    /// Creates a list that is not empty. Returns `None` if the segments break the limits of a list,
    /// or if the file needs no list because it is at most one plain block.
    fn new(segments: Vec<Segment>) -> Option<Self> {
        let is_needed = segments.len() > 1 || segments.iter().any(Segment::is_compressed);
        if !is_needed || segments.len() > MAX_BLOCKS || !segments.iter().all(Segment::is_valid) {
            return None;
        }
        Some(Self(Some(segments.into())))
    }

    /// Returns the segments.
    pub fn as_slice(&self) -> &[Segment] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Returns whether the list is empty, which means that its file is one plain block.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the segments of the file that has this list, `hash` and `size`. If the list is
    /// empty, the whole file is the only segment.
    pub fn segments_of_file(
        &self,
        hash: ContentHash,
        size: u64,
    ) -> impl DoubleEndedIterator<Item = Segment> + Clone {
        let whole_file = self.is_empty().then(|| Segment::from(Block { hash, size }));
        let listed = self.as_slice().iter().copied();
        whole_file.into_iter().chain(listed)
    }

    /// Returns the only segment of the file that has this list, `hash` and `size`; `None` if the
    /// file has several segments.
    pub fn only(&self, hash: ContentHash, size: u64) -> Option<Segment> {
        match self.as_slice() {
            [] => Some(Block { hash, size }.into()),
            [segment] => Some(*segment),
            _ => None,
        }
    }

    /// Encodes the list in binary. A plain segment has one entry. A compressed segment has two: the
    /// stored block, with a flag in its size, and then the plain bytes.
    pub fn pack(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for segment in self.as_slice() {
            if segment.is_compressed() {
                let flagged = Block {
                    hash: segment.block.hash,
                    size: segment.block.size | COMPRESSED,
                };
                pack_entry(&mut bytes, flagged);
            }
            pack_entry(&mut bytes, segment.plain);
        }
        bytes
    }

    /// Decodes the result of [`Self::pack`]. Returns `None` if the list is empty or invalid.
    pub fn unpack(bytes: &[u8]) -> Option<Self> {
        let (entries, remainder) = bytes.as_chunks::<PACKED>();
        if !remainder.is_empty() {
            return None;
        }

        let mut segments = Vec::with_capacity(entries.len());
        let mut entries = entries.iter().map(unpack_entry);
        while let Some(entry) = entries.next() {
            if entry.size & COMPRESSED == 0 {
                segments.push(Segment::from(entry));
            } else {
                // The next entry describes the plain bytes of this compressed block.
                let block = Block {
                    hash: entry.hash,
                    size: entry.size & !COMPRESSED,
                };
                let plain = entries.next()?;
                segments.push(Segment { block, plain });
            }
        }
        Self::new(segments)
    }

    /// Returns a hash of the list. It differs from the hash of any block.
    pub fn hash(&self) -> ContentHash {
        hash_of_list(&self.pack())
    }

    /// Returns the length of this list as text.
    pub fn text_size(&self) -> usize {
        let segments = self.as_slice();
        let compressed = segments.iter().filter(|segment| segment.is_compressed());
        // A compressed segment has two entries, and base64 writes three bytes as four characters.
        let entry_count = segments.len() + compressed.count();
        entry_count * PACKED / 3 * 4
    }
}

/// Appends the hash of `block`, and the lower four bytes of its size.
fn pack_entry(bytes: &mut Vec<u8>, block: Block) {
    bytes.extend_from_slice(&block.hash.0);
    bytes.extend_from_slice(&block.size.to_be_bytes()[4..]);
}

/// Decodes what [`pack_entry`] has appended.
fn unpack_entry(entry: &[u8; PACKED]) -> Block {
    let [hash @ .., a, b, c, d] = *entry;
    Block {
        hash: ContentHash(hash),
        size: u32::from_be_bytes([a, b, c, d]).into(),
    }
}

/// Hashes the list that these segments would have without compression.
fn hash_of_plain_list(segments: &[Segment]) -> ContentHash {
    let mut packed = Vec::new();
    for segment in segments {
        pack_entry(&mut packed, segment.plain);
    }
    hash_of_list(&packed)
}

/// Hashes a packed list of blocks, in a domain of its own, so that the result cannot equal the hash
/// of any file's bytes.
fn hash_of_list(packed: &[u8]) -> ContentHash {
    ContentHash(blake3::derive_key(
        "gossip-cdn 2026 a list of blocks",
        packed,
    ))
}

impl Extent {
    /// Returns the file that consists of these segments or plain blocks, leaving out empty ones.
    pub fn join(
        segments: impl IntoIterator<Item = impl Into<Segment>>,
    ) -> Result<Self, TooManyBlocks> {
        let segments: Vec<Segment> = segments
            .into_iter()
            .map(Into::into)
            .filter(|segment| segment.plain.size > 0)
            .collect();

        // An empty file and a file of one plain block need no list.
        let hash = match segments[..] {
            [] => {
                let hash = ContentHash::of(b"");
                return Ok(Self::from(Block { hash, size: 0 }));
            }
            [only] if !only.is_compressed() => return Ok(Self::from(only.block)),
            [only] => only.plain.hash,
            _ => hash_of_plain_list(&segments),
        };

        let list = BlockList::new(segments).ok_or(TooManyBlocks)?;
        let size = list
            .as_slice()
            .iter()
            .map(|segment| segment.plain.size)
            .sum();
        Ok(Self { hash, size, list })
    }

    /// Returns this file's segments, in their order.
    pub fn segments(&self) -> impl DoubleEndedIterator<Item = Segment> + Clone {
        self.list.segments_of_file(self.hash, self.size)
    }

    /// Returns this file's segment, if it has only one.
    pub fn only_segment(&self) -> Option<Segment> {
        self.list.only(self.hash, self.size)
    }

    /// Returns this file's blocks as they are stored, in their order.
    pub fn blocks(&self) -> impl DoubleEndedIterator<Item = Block> + Clone {
        self.segments().map(|segment| segment.block)
    }

    /// Returns the segments that overlap the byte range `wanted`, each with its own range in the
    /// file.
    pub fn segments_in(&self, wanted: Range<u64>) -> impl Iterator<Item = (Segment, Range<u64>)> {
        let mut offset = 0;
        let with_ranges = self.segments().map(move |segment| {
            let start = offset;
            offset += segment.plain.size;
            (segment, start..offset)
        });
        with_ranges
            .skip_while(move |(_, range)| range.end <= wanted.start)
            .take_while(move |(_, range)| range.start < wanted.end)
    }
}

impl From<Block> for Extent {
    fn from(Block { hash, size }: Block) -> Self {
        Self {
            hash,
            size,
            list: BlockList::default(),
        }
    }
}

impl fmt::Display for BlockList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.pack()))
    }
}

impl FromStr for BlockList {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        STANDARD
            .decode(text)
            .ok()
            .and_then(|bytes| Self::unpack(&bytes))
            .ok_or_else(|| NameError::new(text, "a list of blocks"))
    }
}

text_serde!(BlockList);

#[cfg(test)]
mod tests {
    use super::*;

    fn block(size: u64) -> Block {
        Block {
            hash: ContentHash::of(&size.to_be_bytes()),
            size,
        }
    }

    #[test]
    fn a_list_reads_back_as_it_was_written() {
        let list = Extent::join([block(1), block((1 << 31) - 1), block(1)])
            .unwrap()
            .list;
        assert_eq!(list.to_string().parse(), Ok(list.clone()));
        assert_eq!(list.to_string().len(), list.text_size());
        let packed = list.pack();
        let with_empty = [&packed[..PACKED - 1], &[0], &packed[PACKED..]].concat();
        for invalid in [&[][..], &packed[..PACKED], &packed[1..], &with_empty] {
            assert_eq!(BlockList::unpack(invalid), None);
        }
    }

    #[test]
    fn a_file_has_a_list_only_if_it_has_several_blocks_with_bytes() {
        assert_eq!(Extent::join([block(5), block(0)]), Ok(block(5).into()));
        assert_eq!(
            Extent::join([block(0), block(0)]).unwrap().hash,
            ContentHash::of(b"")
        );
        assert_eq!(
            Extent::join(vec![block(2); MAX_BLOCKS]).unwrap().size,
            40_000
        );
        assert_eq!(
            Extent::join(vec![block(2); MAX_BLOCKS + 1]),
            Err(TooManyBlocks)
        );
    }

    #[test]
    fn compression_changes_neither_the_hash_nor_the_size_of_a_file() {
        let compressed = Segment {
            block: block(3),
            plain: block(9),
        };
        for segments in [
            vec![compressed],
            vec![block(5).into(), compressed, block(7).into()],
        ] {
            let plain = Extent::join(segments.iter().map(|segment| segment.plain)).unwrap();
            let Extent { hash, size, list } = Extent::join(segments).unwrap();
            assert_eq!((hash, size), (plain.hash, plain.size));
            assert_eq!(list.to_string().len(), list.text_size());
            assert_eq!(BlockList::unpack(&list.pack()), Some(list));
        }
    }

    #[test]
    fn a_compressed_block_needs_its_plain_bytes_and_cannot_be_much_larger() {
        let packed = Extent::join([Segment {
            block: block(3),
            plain: block(9),
        }])
        .unwrap()
        .list
        .pack();
        assert_eq!(BlockList::unpack(&packed[..PACKED]), None);
        assert_eq!(BlockList::unpack(&packed[..PACKED].repeat(2)), None);
        assert_eq!(
            Extent::join([Segment {
                block: block(10),
                plain: block(9)
            }]),
            Err(TooManyBlocks)
        );
    }

    #[test]
    fn a_range_touches_exactly_the_blocks_that_have_its_bytes() {
        let file = Extent::join([block(2), block(3), block(4)]).unwrap();
        let starts =
            |wanted| Vec::from_iter(file.segments_in(wanted).map(|(_, range)| range.start));
        assert_eq!(
            [
                starts(0..9),
                starts(2..5),
                starts(1..3),
                starts(8..9),
                starts(9..9)
            ],
            [&[0, 2, 5][..], &[2], &[0, 2], &[5], &[]]
        );
    }

    #[test]
    fn the_largest_uploads_of_s3_fit_into_a_list() {
        assert!(
            (0..MAX_BLOCKS)
                .map(|index| Cutting::File.block_size(index))
                .sum::<u64>()
                >= 5 << 40
        );
        let count = |length: u64| length.div_ceil(Cutting::Part(Some(length)).block_size(0));
        assert_eq!(
            [1, MAX_PART_BLOCK, MAX_PART_BLOCK + 1, 5 << 30].map(count),
            [1, 1, 2, 40]
        );
    }
}
