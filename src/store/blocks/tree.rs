//! Builds the BLAKE3 Merkle tree of a block during an upload, and verifies byte ranges against
//! that tree.
//!
//! The tree is stored in a separate file, the *outboard*, in the format of the bao-tree crate:
//! leaves are groups of 16 KiB, and each inner node is stored as the hashes of its two children, in
//! post-order, without a length prefix.
//!
//! bao-tree can build an outboard only from a complete file, which would mean reading every upload
//! twice. So the tree is built incrementally, as in the BLAKE3 paper (O'Connor, Aumasson, Neves,
//! Wilcox-O'Hearn, section 5.1.2). A stack holds the hashes of the complete subtrees, one for each
//! set bit in the number of groups so far. Two subtrees of equal size are merged as soon as more
//! data shows that their parent is not the root.
//!
//! [`Tree::verified`] finds the valid groups of a partly transferred block by checking them
//! against the tree. So there is no separate list of received ranges that a crash could leave out
//! of date.

use std::io::{self, Write};
use std::ops::Range;

use bao_tree::io::outboard::{PostOrderMemOutboard, PostOrderOutboard};
use bao_tree::io::sync::{DecodeResponseIter, ReadAt, encode_ranges_validated};
use bao_tree::io::{BaoContentItem, EncodeError};
use bao_tree::iter::BaoChunk;
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges, TreeNode};
use blake3::hazmat::{
    ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use gossip_cdn_protocol::ContentHash;

use crate::disks::file::TempFile;

/// The size of a group, which is verified as a whole, in the terms of bao-tree: 2^4 chunks of 1
/// KiB.
pub(crate) const BAO_GROUP: BlockSize = BlockSize::from_chunk_log(4);
/// Length of a group in bytes.
pub(crate) const GROUP: usize = 16 << 10;
/// Length of an inner node of a tree in bytes: the hashes of its two children.
pub(crate) const TREE_NODE: usize = 64;

/// Longest block whose file has no tree beside it, in bytes. Hashing all of it when a tree is
/// needed costs less than a second file at every upload.
pub(crate) const TREELESS_MAX: usize = 1 << 20;

/// Hashes a block of several groups in one pass, and writes its outboard meanwhile.
pub(crate) struct TreeHasher<W> {
    outboard: W,
    /// Groups on the stack.
    groups: u64,
    /// The hasher of the next group, which is not on the stack yet.
    current_group: Box<blake3::Hasher>,
    /// The subtrees that wait for their right siblings; at most 64.
    stack: Vec<ChainingValue>,
}

impl<W: Write> TreeHasher<W> {
    /// Creates a hasher that writes the tree to `outboard`, which should be buffered.
    pub(crate) fn new(outboard: W) -> Self {
        Self {
            outboard,
            groups: 0,
            current_group: Box::default(),
            stack: Vec::new(),
        }
    }

    /// Hashes the next bytes of the block.
    pub(crate) fn update(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.current_group.count() == GROUP as u64 {
                self.close_group()?;
            }
            let room =
                GROUP - usize::try_from(self.current_group.count()).map_err(io::Error::other)?;
            let (head, rest) = bytes.split_at(room.min(bytes.len()));
            self.current_group.update(head);
            bytes = rest;
        }
        Ok(())
    }

    /// Merges the remaining subtrees from right to left. Returns the hash of the block and the
    /// finished outboard.
    pub(crate) fn finish(mut self) -> io::Result<(ContentHash, W)> {
        self.close_group()?;
        loop {
            let (left, right) = self.pop_pair()?;
            if self.stack.is_empty() {
                let root = merge_subtrees_root(&left, &right, Mode::Hash);
                return Ok((ContentHash(*root.as_bytes()), self.outboard));
            }
            let parent = merge_subtrees_non_root(&left, &right, Mode::Hash);
            self.stack.push(parent);
        }
    }

    /// Pushes the hash of the current group onto the stack, and begins the next group.
    fn close_group(&mut self) -> io::Result<()> {
        // First merge the earlier groups into complete subtrees. As in a binary counter, there is
        // one for each set bit in their count: 6 groups form subtrees of 4 and 2. Another group
        // follows them, so none of these subtrees is the root.
        let subtrees = usize::try_from(self.groups.count_ones()).unwrap_or(usize::MAX);
        while self.stack.len() > subtrees {
            let (left, right) = self.pop_pair()?;
            let parent = merge_subtrees_non_root(&left, &right, Mode::Hash);
            self.stack.push(parent);
        }

        self.stack.push(self.current_group.finalize_non_root());
        self.groups += 1;
        *self.current_group = blake3::Hasher::new();
        self.current_group
            .set_input_offset(self.groups * GROUP as u64);
        Ok(())
    }

    /// Takes the two rightmost subtrees and writes their hashes to the outboard.
    fn pop_pair(&mut self) -> io::Result<(ChainingValue, ChainingValue)> {
        let (Some(right), Some(left)) = (self.stack.pop(), self.stack.pop()) else {
            unreachable!("the stack holds at least two subtrees before a merge")
        };
        self.outboard.write_all(&left)?;
        self.outboard.write_all(&right)?;
        Ok((left, right))
    }
}

/// A [`TreeHasher`] that writes its outboard to a temporary file.
pub(crate) struct TreeFile {
    hasher: TreeHasher<Vec<u8>>,
    outboard: TempFile,
    length: u64,
}

impl TreeFile {
    /// How many bytes of the outboard are buffered before they are written.
    const BUFFER: usize = 64 << 10;

    pub(crate) fn new(outboard: TempFile) -> Self {
        Self {
            hasher: TreeHasher::new(Vec::new()),
            outboard,
            length: 0,
        }
    }

    /// Hashes the next bytes of the block, and writes the new tree nodes once there are enough.
    pub(crate) fn update(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes)?;
        if self.hasher.outboard.len() >= Self::BUFFER {
            let nodes = std::mem::take(&mut self.hasher.outboard);
            self.outboard.file.write(self.length, &nodes)?;
            self.length += nodes.len() as u64;
        }
        Ok(())
    }

    /// Returns the hash of the block and its finished outboard. The block must have several groups.
    pub(crate) fn finish(self) -> io::Result<(ContentHash, TempFile)> {
        let (hash, nodes) = self.hasher.finish()?;
        self.outboard.file.write(self.length, &nodes)?;
        Ok((hash, self.outboard))
    }

    /// Hashes the `size` bytes of `data`, which must be several groups, and writes their tree to
    /// `outboard`. Also passes each chunk that it reads, with its offset, to `on_chunk`.
    pub(crate) fn of(
        data: &dyn ReadAt,
        size: u64,
        outboard: TempFile,
        on_chunk: impl Fn(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<(ContentHash, TempFile)> {
        let mut tree = Self::new(outboard);
        read_chunks(data, size, |offset, chunk| {
            on_chunk(offset, chunk)?;
            tree.update(chunk)
        })?;
        tree.finish()
    }
}

/// Hashes a block of `size` bytes and several groups. Returns its hash, and its outboard in
/// memory. Blocks the thread.
pub(crate) fn compute(data: &dyn ReadAt, size: u64) -> io::Result<(ContentHash, Vec<u8>)> {
    let mut hasher = TreeHasher::new(Vec::new());
    read_chunks(data, size, |_, chunk| hasher.update(chunk))?;
    hasher.finish()
}

/// Reads `size` bytes in chunks of 1 MiB, and passes each chunk with its offset to `on_chunk`.
fn read_chunks(
    data: &dyn ReadAt,
    size: u64,
    mut on_chunk: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut chunk = vec![0; TREELESS_MAX];
    for offset in (0..size).step_by(TREELESS_MAX) {
        // The last chunk may be shorter.
        chunk.truncate(usize::try_from(size - offset).unwrap_or(usize::MAX));
        data.read_exact_at(offset, &mut chunk)?;
        on_chunk(offset, &chunk)?;
    }
    Ok(())
}

/// Returns the BLAKE3 chunks that a range of bytes touches.
pub(crate) fn chunks(range: &Range<u64>) -> ChunkRanges {
    const CHUNK: u64 = 1024;
    ChunkRanges::from(ChunkNum(range.start / CHUNK)..ChunkNum(range.end.div_ceil(CHUNK)))
}

/// Returns the bytes of a block that lie below a node of its tree.
pub(crate) fn bytes_below(node: TreeNode) -> Range<u64> {
    let chunks = node.chunk_range();
    chunks.start.to_bytes()..chunks.end.to_bytes()
}

/// Returns the length of the proof with which the encoding of `range` begins, as far as the
/// encoding of the preceding bytes has it too. It consists of the tree nodes above both ranges.
pub(crate) fn proof_shared_with_earlier_bytes(size: u64, range: &Range<u64>) -> usize {
    let chunks = chunks(range);
    let shared_nodes = BaoTree::new(size, BAO_GROUP)
        .ranges_pre_order_chunks_iter_ref(&chunks, 0)
        .take_while(|item| match item {
            BaoChunk::Parent { node, .. } => bytes_below(*node).start < range.start,
            BaoChunk::Leaf { .. } => false,
        })
        .count();
    shared_nodes * TREE_NODE
}

/// A block and the outboard beside it.
#[derive(Clone, Copy)]
pub(crate) struct Tree<'a> {
    pub(crate) hash: ContentHash,
    pub(crate) size: u64,
    pub(crate) outboard: &'a dyn ReadAt,
}

impl Tree<'_> {
    /// Writes a range of the block in bao encoding. Fails at a group that does not match the
    /// hash, without writing it.
    pub(crate) fn encode(
        self,
        data: impl ReadAt,
        range: &Range<u64>,
        sink: impl Write,
    ) -> Result<(), EncodeError> {
        let outboard = PostOrderOutboard {
            root: self.hash.0.into(),
            tree: BaoTree::new(self.size, BAO_GROUP),
            data: self.outboard,
        };
        encode_ranges_validated(data, outboard, &chunks(range), sink)
    }

    /// Verifies `groups`, the bytes of whole groups that begin at the offset `start` of the block.
    pub(crate) fn check(self, start: u64, groups: &[u8]) -> Result<(), EncodeError> {
        let range = start..start + groups.len() as u64;
        let data = Excerpt {
            start,
            bytes: groups,
        };
        // Encoding verifies the bytes. The encoding itself is not needed.
        self.encode(data, &range, io::sink())
    }

    /// Returns the ranges of `data`, a file of `length` bytes, that match the block's hash, in
    /// order. Any bytes of the file and of the outboard may be missing.
    ///
    /// It reads little besides those ranges, because it skips all bytes below a wrong tree node.
    pub(crate) fn verified(self, data: &dyn ReadAt, length: u64) -> io::Result<Vec<Range<u64>>> {
        // A group that is cut off cannot be verified.
        let end = if length < self.size {
            length - length % GROUP as u64
        } else {
            self.size
        };

        let mut valid_ranges = Vec::new();
        let mut start = 0;
        while start < end {
            // Encoding stops at the first group or tree node that is wrong.
            let invalid = match self.encode(data, &(start..end), io::sink()) {
                Ok(()) => end..end,
                Err(EncodeError::LeafHashMismatch(chunk)) => {
                    chunk.to_bytes()..chunk.to_bytes() + GROUP as u64
                }
                Err(EncodeError::ParentHashMismatch(node)) => bytes_below(node),
                Err(error) => return Err(error.into()),
            };
            if start < invalid.start {
                valid_ranges.push(start..invalid.start);
            }
            start = invalid.end;
        }
        Ok(valid_ranges)
    }
}

/// Some groups of a block.
struct Excerpt<'a> {
    /// The offset of the first group.
    start: u64,
    bytes: &'a [u8],
}

impl ReadAt for Excerpt<'_> {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.bytes.read_at(position - self.start, buffer)
    }
}

/// Writes a range of a block that has no stored tree in Bao encoding. `bytes` is the whole block,
/// from which the tree is computed. Fails if `bytes` do not match `hash`.
pub(crate) fn encode_whole(
    hash: ContentHash,
    bytes: &[u8],
    range: &Range<u64>,
    sink: impl Write,
) -> io::Result<()> {
    let outboard = PostOrderMemOutboard::create(bytes, BAO_GROUP);
    if outboard.root != hash.0 {
        return Err(io::ErrorKind::InvalidData.into());
    }
    encode_ranges_validated(bytes, outboard, &chunks(range), sink)?;
    Ok(())
}

/// Widens a range of a block of `size` bytes to whole groups of 16 KiB. Only whole groups are
/// encoded and decoded.
pub fn groups(range: &Range<u64>, size: u64) -> Range<u64> {
    let start = range.start - range.start % GROUP as u64;
    let end = range.end.next_multiple_of(GROUP as u64).min(size);
    start..end
}

/// Decodes the bytes of some [`groups`] of a block from their Bao encoding. Fails if they do not
/// match the block's hash.
pub fn decode(
    hash: ContentHash,
    size: u64,
    groups: &Range<u64>,
    encoded: &[u8],
) -> io::Result<Vec<u8>> {
    let tree = BaoTree::new(size, BAO_GROUP);
    let mut bytes = Vec::new();
    for item in DecodeResponseIter::new(hash.0.into(), tree, encoded, &chunks(groups)) {
        if let BaoContentItem::Leaf(leaf) = item.map_err(io::Error::other)? {
            bytes.extend_from_slice(&leaf.data);
        }
    }
    if bytes.len() as u64 != groups.end - groups.start {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn hash_and_outboard_are_those_of_bao_tree_for_every_shape_of_tree() {
        let bytes: Vec<u8> = (0..40 * GROUP)
            .map(|n| u8::try_from(n * 31 % 251).unwrap_or_default())
            .collect();
        for groups in 1..40 {
            for size in [
                groups * GROUP + 1,
                groups * GROUP + GROUP / 2,
                (groups + 1) * GROUP,
            ] {
                let bytes = &bytes[..size.min(bytes.len())];
                let mut hasher = TreeHasher::new(Vec::new());
                bytes
                    .chunks(
                        GROUP * (groups % 7) + groups % 3 * 1000 + usize::from(groups % 21 == 0),
                    )
                    .for_each(|piece| hasher.update(piece).unwrap());
                let (hash, outboard) = hasher.finish().unwrap();
                let expected = PostOrderMemOutboard::create(bytes, BAO_GROUP);
                assert_eq!(hash.0, *expected.root.as_bytes(), "{size}");
                assert!(outboard == expected.data, "{size}");
            }
        }
    }

    #[test]
    fn a_range_reads_back_from_its_encoding_and_a_wrong_byte_is_an_error() {
        let bytes: Vec<u8> = (0..5 * GROUP + 100)
            .map(|n| u8::try_from(n * 31 % 251).unwrap_or_default())
            .collect();
        let hash = ContentHash::of(&bytes);
        let size = bytes.len() as u64;
        for range in [0..size, 0..1, 17..40_000, size - 1..size, 16_384..32_768] {
            let range = groups(&range, size);
            let mut encoded = Vec::new();
            encode_whole(hash, &bytes, &range, &mut encoded).unwrap();
            let part = usize::try_from(range.start).unwrap()..usize::try_from(range.end).unwrap();
            assert!(
                decode(hash, size, &range, &encoded).unwrap() == bytes[part],
                "{range:?}"
            );
            assert!(decode(hash, size, &range, &encoded[..encoded.len() - 1]).is_err());
            *encoded.last_mut().unwrap() ^= 1;
            assert!(decode(hash, size, &range, &encoded).is_err());
        }
    }

    fn file(bytes: &[u8]) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        file
    }

    #[test]
    fn what_is_right_is_found_and_nothing_else_for_every_shape_of_tree() {
        let bytes: Vec<u8> = (0..40 * GROUP)
            .map(|n| u8::try_from(n * 31 % 251).unwrap_or_default())
            .collect();
        for groups in 1..40_u64 {
            let size = groups * GROUP as u64 - groups % 3;
            let bytes = &bytes[..usize::try_from(size).unwrap()];
            let tree = PostOrderMemOutboard::create(bytes, BAO_GROUP);
            let hash = ContentHash(*tree.root.as_bytes());
            let check = |data: &[u8], outboard: &[u8]| {
                Tree {
                    hash,
                    size,
                    outboard: &file(outboard),
                }
                .verified(&file(data), data.len() as u64)
                .unwrap()
            };
            assert_eq!(
                check(bytes, &tree.data),
                std::iter::once(0..size).collect::<Vec<_>>(),
                "{groups}"
            );
            let spoilt = (groups / 2) * GROUP as u64;
            let mut data = bytes.to_vec();
            data[usize::try_from(spoilt).unwrap()] ^= 1;
            let right: Vec<Range<u64>> = [0..spoilt, (spoilt + GROUP as u64).min(size)..size]
                .into_iter()
                .filter(|range| !range.is_empty())
                .collect();
            assert_eq!(check(&data, &tree.data), right, "{groups}");
            let tree_file = file(&tree.data);
            for from in [0, groups / 3, groups / 2, groups - 1] {
                for to in [from + 1, groups / 2 + 1, groups]
                    .into_iter()
                    .filter(|to| *to > from)
                {
                    let part = usize::try_from(from).unwrap() * GROUP
                        ..bytes.len().min(usize::try_from(to).unwrap() * GROUP);
                    let tree = Tree {
                        hash,
                        size,
                        outboard: &tree_file,
                    };
                    let is_right =
                        |data: &[u8]| tree.check(from * GROUP as u64, &data[part.clone()]).is_ok();
                    assert!(is_right(bytes), "{from}..{to} of {groups}");
                    assert_eq!(
                        is_right(&data),
                        !(from..to).contains(&(groups / 2)),
                        "{from}..{to} of {groups}"
                    );
                }
            }
            let short = usize::try_from(size.saturating_sub(1)).unwrap();
            let whole = (size - 1) / GROUP as u64 * GROUP as u64;
            assert_eq!(
                check(&bytes[..short], &tree.data)
                    .last()
                    .map_or(0, |range| range.end),
                whole,
                "the last group is cut"
            );
            if groups > 1 {
                assert_eq!(
                    check(bytes, &tree.data[..tree.data.len() - 64]),
                    [],
                    "without the root nothing is known"
                );
                assert_eq!(check(bytes, &[]), []);
                assert_eq!(
                    Tree {
                        hash: ContentHash([1; 32]),
                        size,
                        outboard: &tree_file
                    }
                    .verified(&file(bytes), size)
                    .unwrap(),
                    []
                );
            }
        }
    }
}
