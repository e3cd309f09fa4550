//! The blocks of a file (proposal 0061).
//!
//! A **block** is what a store keeps and what nodes send each other, named by the BLAKE3 hash of
//! its bytes. A small file is one block. The version of a larger one lists its blocks, so a node
//! learns which ones it needs in the same commit as the record.
//!
//! A block may be compressed (proposal 0062), and then encrypted (proposal 0084). It is still named
//! by its stored bytes, and only its [`Segment`] in the list knows the plain ones. The size and the
//! hash of a file are those of its plain bytes.

pub mod size;
pub mod upload;

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::encryption::{BlockEncryption, DataKeyId};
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
/// Set in the size of a packed entry if the next entry belongs to the same segment.
const CONTINUED: u64 = 1 << 31;
/// Most packed entries of a list. So a file has at most 13,333 encrypted blocks.
const MAX_ENTRIES: usize = 2 * MAX_BLOCKS;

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
    /// is compressed or encrypted. Encryption also hides this hash: see
    /// [`crate::encryption::Keyring::plain_block`].
    pub plain: Block,
    /// Present if the block is encrypted.
    pub encryption: Option<BlockEncryption>,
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
#[error(
    "a file may have at most {MAX_BLOCKS} blocks, or two thirds as many if it is encrypted, each \
     of less than 2 GiB"
)]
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
        match self.encryption {
            Some(encryption) => encryption.is_compressed,
            // Without encryption, only compression makes the stored bytes differ from the plain
            // ones.
            None => self.block != self.plain,
        }
    }

    /// Returns whether a client reads exactly the stored bytes.
    pub fn is_plain(&self) -> bool {
        self.encryption.is_none() && !self.is_compressed()
    }

    /// Returns the length of the block after its decryption, and before its decompression.
    pub fn decrypted_size(&self) -> u64 {
        match self.encryption {
            Some(_) => BlockEncryption::decrypted_size(self.block.size),
            None => self.block.size,
        }
    }

    /// Returns whether the stored and the plain size are both positive, both fit into a packed
    /// entry, and agree with each other.
    ///
    /// Compression may add at most a thousandth. Quotas count only plain bytes, so a block must not
    /// be able to hide much more.
    fn is_valid(&self) -> bool {
        // A packed size must stay below the bit that is used as a flag.
        let packable_sizes = 1..CONTINUED;
        if !packable_sizes.contains(&self.plain.size) || !packable_sizes.contains(&self.block.size)
        {
            return false;
        }
        let size = self.decrypted_size();
        // Not every stored size can result from encryption, so convert it back and compare.
        if self.encryption.is_some() && BlockEncryption::stored_size(size) != self.block.size {
            return false;
        }
        if self.is_compressed() {
            size <= self.plain.size + self.plain.size / 1000
        } else {
            size == self.plain.size
        }
    }

    /// Returns how many entries this segment has in a packed list: one for the plain bytes, one for
    /// the stored block if that differs, and one for the encryption if there is any.
    fn entry_count(&self) -> usize {
        if self.encryption.is_some() {
            3
        } else if self.is_compressed() {
            2
        } else {
            1
        }
    }

    /// Appends this segment's entries to a packed list, in this order:
    ///
    /// - the hash and the size of the stored block, if it is compressed or encrypted;
    /// - the hash and the size of the plain bytes;
    /// - the encryption, if there is any.
    fn pack(&self, bytes: &mut Vec<u8>) {
        if !self.is_plain() {
            let is_continued = true;
            pack_entry(bytes, self.block, is_continued);
        }
        let is_continued = self.encryption.is_some();
        pack_entry(bytes, self.plain, is_continued);
        if let Some(encryption) = self.encryption {
            bytes.extend_from_slice(&encryption.key.0);
            bytes.extend_from_slice(&encryption.salt);
            bytes.extend_from_slice(&u32::from(encryption.is_compressed).to_be_bytes());
        }
    }

    /// Takes the next segment from the entries of a packed list. Returns `None` if they end early
    /// or are malformed.
    fn unpack(entries: &mut &[[u8; PACKED]]) -> Option<Self> {
        let (block, is_continued) = unpack_entry(entries.split_off_first()?);
        let mut segment = Self::from(block);
        if !is_continued {
            return Some(segment);
        }
        // The second entry describes the plain bytes. A third follows only for an encrypted block.
        let (plain, is_encrypted) = unpack_entry(entries.split_off_first()?);
        segment.plain = plain;
        if is_encrypted {
            // The third entry has the key's id, the salt, and a big-endian 1 if the block is
            // compressed, or else 0.
            let (key, rest) = entries.split_off_first()?.split_first_chunk()?;
            let (salt, [0, 0, 0, flag @ (0 | 1)]) = rest.split_first_chunk()? else {
                return None;
            };
            segment.encryption = Some(BlockEncryption {
                key: DataKeyId(*key),
                salt: *salt,
                is_compressed: *flag == 1,
            });
        }
        Some(segment)
    }
}

impl From<Block> for Segment {
    fn from(block: Block) -> Self {
        Self {
            block,
            plain: block,
            encryption: None,
        }
    }
}

impl BlockList {
    /// Creates a list that is not empty. Returns `None` if the segments break the limits of a list,
    /// or if the file needs no list because it is at most one plain block.
    fn new(segments: Vec<Segment>) -> Option<Self> {
        let entry_count: usize = segments.iter().map(Segment::entry_count).sum();
        let fits = segments.len() <= MAX_BLOCKS && entry_count <= MAX_ENTRIES;
        if entry_count <= 1 || !fits || !segments.iter().all(Segment::is_valid) {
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
    /// stored block, and then the plain bytes. An encrypted segment has a third one, with the id of
    /// its key, its salt, and whether it is compressed.
    pub fn pack(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for segment in self.as_slice() {
            segment.pack(&mut bytes);
        }
        bytes
    }

    /// Decodes the result of [`Self::pack`]. Returns `None` if the list is empty or invalid.
    pub fn unpack(bytes: &[u8]) -> Option<Self> {
        let (mut entries, remainder) = bytes.as_chunks::<PACKED>();
        if !remainder.is_empty() {
            return None;
        }

        let mut segments = Vec::with_capacity(entries.len());
        while !entries.is_empty() {
            segments.push(Segment::unpack(&mut entries)?);
        }
        Self::new(segments)
    }

    /// Returns a hash of the list. It differs from the hash of any block.
    pub fn hash(&self) -> ContentHash {
        hash_of_list(&self.pack())
    }

    /// Returns the length of this list as text.
    pub fn text_size(&self) -> usize {
        let entry_count: usize = self.as_slice().iter().map(Segment::entry_count).sum();
        // Base64 writes three bytes as four characters.
        entry_count * PACKED / 3 * 4
    }
}

/// Appends the hash of `block`, and the lower four bytes of its size. If `is_continued`, the size
/// gets the flag that says that the next entry belongs to the same segment.
fn pack_entry(bytes: &mut Vec<u8>, block: Block, is_continued: bool) {
    let flag = if is_continued { CONTINUED } else { 0 };
    bytes.extend_from_slice(&block.hash.0);
    bytes.extend_from_slice(&(block.size | flag).to_be_bytes()[4..]);
}

/// Decodes what [`pack_entry`] has appended. Returns the block, and whether the next entry belongs
/// to the same segment.
fn unpack_entry(entry: &[u8; PACKED]) -> (Block, bool) {
    let [hash @ .., a, b, c, d] = *entry;
    let size = u64::from(u32::from_be_bytes([a, b, c, d]));
    let block = Block {
        hash: ContentHash(hash),
        size: size & !CONTINUED,
    };
    (block, size & CONTINUED != 0)
}

/// Hashes the list that these segments would have without compression.
fn hash_of_plain_list(segments: &[Segment]) -> ContentHash {
    let mut packed = Vec::new();
    for segment in segments {
        pack_entry(&mut packed, segment.plain, false);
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
            [only] if only.is_plain() => return Ok(Self::from(only.block)),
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

    /// Returns whether any block of this file is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.segments().any(|segment| segment.encryption.is_some())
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
            encryption: None,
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
            encryption: None,
        }])
        .unwrap()
        .list
        .pack();
        assert_eq!(BlockList::unpack(&packed[..PACKED]), None);
        assert_eq!(BlockList::unpack(&packed[..PACKED].repeat(2)), None);
        assert_eq!(
            Extent::join([Segment {
                block: block(10),
                plain: block(9),
                encryption: None,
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
