//! Builds the BLAKE3 Merkle tree of a block during an upload, and verifies byte ranges against
//! that tree.
//!
//! The tree follows the block's bytes in its file, in the *outboard* format of the bao-tree crate:
//! leaves are groups of 16 KiB, and each inner node is stored as the hashes of its two children, in
//! post-order, without a length prefix. So the size of a block gives the length of its file
//! ([`file_length`]), and the other way round ([`size_in_file`]).
//!
//! bao-tree can build an outboard only from a complete file, which would mean reading every upload
//! twice. So the tree is built incrementally, as in the BLAKE3 paper (O'Connor, Aumasson, Neves,
//! Wilcox-O'Hearn, section 5.1.2). A stack holds the hashes of the complete subtrees, one for each
//! set bit in the number of groups so far. Two subtrees of equal size are merged as soon as more
//! data shows that their parent is not the root.

use std::io::{self, Write};
use std::ops::Range;

use bao_tree::io::EncodeError;
use bao_tree::io::outboard::{PostOrderMemOutboard, PostOrderOutboard};
use bao_tree::io::sync::{ReadAt, encode_ranges_validated};
use bao_tree::iter::BaoChunk;
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges, TreeNode};
use blake3::hazmat::{
    ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use bytes::Bytes;
use gossip_cdn_protocol::ContentHash;

/// The size of a group, which is verified as a whole, in the terms of bao-tree: 2^4 chunks of 1
/// KiB.
pub(crate) const BAO_GROUP: BlockSize = BlockSize::from_chunk_log(4);
/// Length of a group in bytes.
pub(crate) const GROUP: usize = 16 << 10;
/// Length of an inner node of a tree in bytes: the hashes of its two children.
pub(crate) const TREE_NODE: usize = 64;

/// Longest block whose file has no tree, in bytes. Hashing all of it when a tree is needed takes
/// less than a millisecond.
pub(crate) const TREELESS_MAX: usize = 1 << 20;

/// Returns whether the file of a block of `size` bytes has the block's tree.
pub(crate) fn is_stored_for_size(size: u64) -> bool {
    size > TREELESS_MAX as u64
}

/// Returns the length of the file of a block of `size` bytes.
pub(crate) fn file_length(size: u64) -> u64 {
    if !is_stored_for_size(size) {
        return size;
    }
    // A binary tree has one inner node fewer than it has leaves.
    let nodes = size.div_ceil(GROUP as u64) - 1;
    size.saturating_add(nodes * TREE_NODE as u64)
}

/// Returns the size of the block in a file of `length` bytes, or `None` if no block has such a
/// file.
pub(crate) fn size_in_file(length: u64) -> Option<u64> {
    // A file of at most `TREELESS_MAX` bytes has no tree, and so is as long as its block.
    if !is_stored_for_size(length) {
        return Some(length);
    }
    // Each group but the last is whole, and adds one node to the tree.
    let nodes = (length - 1) / (GROUP + TREE_NODE) as u64;
    let size = length - nodes * TREE_NODE as u64;
    (file_length(size) == length).then_some(size)
}

/// The tree at the end of the `file` of a block of `size` bytes.
pub(crate) struct Trailer<F> {
    pub(crate) file: F,
    pub(crate) size: u64,
}

impl<F: ReadAt> ReadAt for Trailer<F> {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(self.size + position, buffer)
    }
}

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

/// Hashes a block of `size` bytes, which must be longer than one group. Returns its hash, and the
/// nodes of its tree. Also passes each chunk that it reads, with its offset, to `on_chunk`. Blocks
/// the thread.
pub(crate) fn compute(
    data: &dyn ReadAt,
    size: u64,
    on_chunk: impl Fn(u64, &Bytes) -> io::Result<()>,
) -> io::Result<(ContentHash, Bytes)> {
    const READ_STEP: usize = 1 << 20;
    let mut hasher = TreeHasher::new(Vec::new());
    for offset in (0..size).step_by(READ_STEP) {
        let rest = usize::try_from(size - offset).unwrap_or(usize::MAX);
        let mut chunk = vec![0; rest.min(READ_STEP)];
        data.read_exact_at(offset, &mut chunk)?;
        hasher.update(&chunk)?;
        on_chunk(offset, &chunk.into())?;
    }
    let (hash, nodes) = hasher.finish()?;
    Ok((hash, nodes.into()))
}

/// Verifies the nodes and the groups of a block in the order of their Bao encoding, in which each
/// is vouched for by an earlier one.
pub(crate) struct Verifier {
    /// The hashes of the subtrees that are still to come, the next one last.
    expected: Vec<ChainingValue>,
}

impl Verifier {
    pub(crate) fn new(hash: ContentHash) -> Self {
        Self {
            expected: vec![hash.0],
        }
    }

    /// Returns whether `bytes` are right for the next `item`. After a wrong item, the verifier can
    /// only be dropped.
    pub(crate) fn accepts(&mut self, item: &BaoChunk, bytes: &[u8]) -> bool {
        let expected = self.expected.pop();
        let actual = match *item {
            BaoChunk::Parent {
                is_root,
                left: has_left,
                right: has_right,
                ..
            } => {
                // A node consists of exactly two hashes: those of its children.
                let ([left, right], []) = bytes.as_chunks() else {
                    return false;
                };
                // The left child comes next, so it is pushed last. A child outside the range is not
                // in the encoding.
                if has_right {
                    self.expected.push(*right);
                }
                if has_left {
                    self.expected.push(*left);
                }
                if is_root {
                    merge_subtrees_root(left, right, Mode::Hash).into()
                } else {
                    merge_subtrees_non_root(left, right, Mode::Hash)
                }
            }
            // The block has only one group.
            BaoChunk::Leaf { is_root: true, .. } => blake3::hash(bytes).into(),
            BaoChunk::Leaf { start_chunk, .. } => blake3::Hasher::new()
                .set_input_offset(start_chunk.to_bytes())
                .update(bytes)
                .finalize_non_root(),
        };
        expected == Some(actual)
    }

    /// Passes over the next item, which must be a group, without verifying it.
    fn skip_group(&mut self) {
        self.expected.pop();
    }

    /// Fails with [`io::ErrorKind::InvalidData`] unless the verifier [accepts](Self::accepts)
    /// `bytes`.
    fn check(&mut self, item: &BaoChunk, bytes: &[u8]) -> io::Result<()> {
        if self.accepts(item, bytes) {
            return Ok(());
        }
        let why = "the bytes do not match the hash of the block";
        Err(io::Error::new(io::ErrorKind::InvalidData, why))
    }
}

/// Returns whether `nodes` are the tree of the block with that hash and size.
pub(crate) fn are_nodes_right(hash: ContentHash, size: u64, nodes: &[u8]) -> bool {
    let shape = BaoTree::new(size, BAO_GROUP);
    let (pairs, _) = nodes.as_chunks::<TREE_NODE>();
    let everything = ChunkRanges::all();
    let mut verifier = Verifier::new(hash);
    for item in shape.ranges_pre_order_chunks_iter_ref(&everything, 0) {
        let BaoChunk::Parent { node, .. } = item else {
            // The bytes of the groups are not here, and the nodes can be verified without them.
            verifier.skip_group();
            continue;
        };
        // The nodes are verified from the root down, but are stored in post-order.
        let offset = shape.post_order_offset(node);
        let index = offset.and_then(|offset| usize::try_from(offset.value()).ok());
        let Some(pair) = index.and_then(|index| pairs.get(index)) else {
            return false;
        };
        if !verifier.accepts(&item.without_ranges(), pair) {
            return false;
        }
    }
    true
}

/// Returns the BLAKE3 chunks that a range of bytes touches.
pub(crate) fn chunks(range: &Range<u64>) -> ChunkRanges {
    const CHUNK: u64 = 1024;
    ChunkRanges::from(ChunkNum(range.start / CHUNK)..ChunkNum(range.end.div_ceil(CHUNK)))
}

/// Lists the nodes and the groups in the Bao encoding of a part of a block of `size` bytes.
/// `groups` is a range of bytes that consists of whole groups.
fn items(size: u64, groups: &Range<u64>) -> Vec<BaoChunk> {
    if groups.is_empty() {
        return Vec::new();
    }
    let chunks = chunks(groups);
    let shape = BaoTree::new(size, BAO_GROUP);
    let items = shape.ranges_pre_order_chunks_iter_ref(&chunks, 0);
    items.map(|item| item.without_ranges()).collect()
}

/// Returns the bytes of a block that lie below a node of its tree.
pub(crate) fn bytes_below(node: TreeNode) -> Range<u64> {
    let chunks = node.chunk_range();
    chunks.start.to_bytes()..chunks.end.to_bytes()
}

/// Returns how many bytes at the start of the encoding of `range` are also in the encoding of the
/// bytes before `range`. These are the tree nodes above both ranges.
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

/// A block and the nodes of its tree.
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

    /// Appends to `output` the Bao encoding of `groups`, a range of whole groups of the block in
    /// `data`. Fails at the first node or group that cannot be read or does not match the hash,
    /// without appending it.
    ///
    /// `is_intact` gets the offset and the bytes of each group. If it returns true, the group is
    /// not hashed.
    pub(crate) fn append_encoding(
        self,
        data: &dyn ReadAt,
        groups: &Range<u64>,
        is_intact: impl Fn(u64, &[u8]) -> bool,
        output: &mut Vec<u8>,
    ) -> io::Result<()> {
        let shape = BaoTree::new(self.size, BAO_GROUP);
        let mut verifier = Verifier::new(self.hash);
        let mut read_and_verify = |item: &BaoChunk, bytes: &mut [u8]| -> io::Result<()> {
            match *item {
                BaoChunk::Parent { node, .. } => {
                    let index = shape.post_order_offset(node);
                    let index = index.ok_or(io::ErrorKind::InvalidInput)?;
                    let offset = index.value() * TREE_NODE as u64;
                    self.outboard.read_exact_at(offset, bytes)?;
                }
                BaoChunk::Leaf { start_chunk, .. } => {
                    data.read_exact_at(start_chunk.to_bytes(), bytes)?;
                    if is_intact(start_chunk.to_bytes(), bytes) {
                        verifier.skip_group();
                        return Ok(());
                    }
                }
            }
            verifier.check(item, bytes)
        };

        for item in items(self.size, groups) {
            let start = output.len();
            output.resize(start + item.size(), 0);
            if let Err(error) = read_and_verify(&item, &mut output[start..]) {
                output.truncate(start);
                return Err(error);
            }
        }
        Ok(())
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

/// Returns the bytes of some [`groups`] of a block, decoded from their Bao encoding in place. Fails
/// if they do not match the block's hash. Bytes after the encoding are ignored.
pub fn decode(
    hash: ContentHash,
    size: u64,
    groups: &Range<u64>,
    mut encoded: Vec<u8>,
) -> io::Result<Vec<u8>> {
    let mut verifier = Verifier::new(hash);
    let mut position = 0;
    let mut decoded_length = 0;
    for item in items(size, groups) {
        let place = position..position + item.size();
        position = place.end;
        let bytes = encoded
            .get(place.clone())
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        verifier.check(&item, bytes)?;
        if matches!(item, BaoChunk::Leaf { .. }) {
            // Move the group to the front, over bytes that are verified already.
            encoded.copy_within(place, decoded_length);
            decoded_length += item.size();
        }
    }
    // The lengths differ if the range reaches beyond the block, or has partial groups.
    if groups.start + decoded_length as u64 != groups.end {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    encoded.truncate(decoded_length);
    Ok(encoded)
}

#[cfg(test)]
mod tests {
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
                decode(hash, size, &range, encoded.clone()).unwrap() == bytes[part],
                "{range:?}"
            );
            assert!(decode(hash, size, &range, encoded[..encoded.len() - 1].to_vec()).is_err());
            *encoded.last_mut().unwrap() ^= 1;
            assert!(decode(hash, size, &range, encoded).is_err());
        }
    }

    #[test]
    fn a_group_is_hashed_for_its_encoding_unless_it_is_vouched_for() {
        let bytes = crate::fixture::noise(11 * GROUP + 100, 1);
        let outboard = PostOrderMemOutboard::create(&bytes, BAO_GROUP);
        let tree = Tree {
            hash: ContentHash::of(&bytes),
            size: bytes.len() as u64,
            outboard: &outboard.data,
        };
        let mut spoilt = bytes.clone();
        spoilt[9 * GROUP] ^= 1;
        let group = GROUP as u64;
        for range in [0..tree.size, 3 * group..10 * group, 9 * group..tree.size] {
            let mut expected = Vec::new();
            tree.encode(&bytes, &range, &mut expected).unwrap();
            for is_vouched_for in [false, true] {
                let vouch = |_: u64, _: &[u8]| is_vouched_for;
                let mut encoded = Vec::new();
                tree.append_encoding(&bytes, &range, vouch, &mut encoded)
                    .unwrap();
                assert!(encoded == expected, "{range:?}");

                let mut encoded = Vec::new();
                let result = tree.append_encoding(&spoilt, &range, vouch, &mut encoded);
                assert_eq!(result.is_ok(), is_vouched_for);
                assert_eq!(expected.starts_with(&encoded), !is_vouched_for);
                assert!(decode(tree.hash, tree.size, &range, encoded).is_err());
            }
        }
    }

    #[test]
    fn the_length_of_a_file_gives_the_size_of_its_block() {
        let around = |groups: u64| groups * GROUP as u64 - 200..groups * GROUP as u64 + 200;
        for groups in [1, 63, 64, 65, 66, 1024, 1 << 16] {
            for size in around(groups) {
                let length = file_length(size);
                assert_eq!(size_in_file(length), Some(size));
                let tree = BaoTree::new(size, BAO_GROUP).outboard_size();
                assert_eq!(
                    length - size,
                    if is_stored_for_size(size) { tree } else { 0 }
                );
                for impossible in length + 1..file_length(size + 1) {
                    assert_eq!(size_in_file(impossible), None);
                }
            }
        }
    }

    #[test]
    fn what_is_right_is_found_and_nothing_else_for_every_shape_of_tree() {
        let bytes: Vec<u8> = (0..40 * GROUP)
            .map(|n| u8::try_from(n * 31 % 251).unwrap_or_default())
            .collect();
        for groups in 1..40 {
            let bytes = &bytes[..groups * GROUP - groups % 3];
            let outboard = PostOrderMemOutboard::create(bytes, BAO_GROUP);
            let tree = Tree {
                hash: ContentHash(*outboard.root.as_bytes()),
                size: bytes.len() as u64,
                outboard: &outboard.data,
            };
            let mut spoilt = bytes.to_vec();
            spoilt[groups / 2 * GROUP] ^= 1;
            for from in [0, groups / 3, groups / 2, groups - 1] {
                for to in [from + 1, groups / 2 + 1, groups] {
                    if to <= from {
                        continue;
                    }
                    let part = from * GROUP..bytes.len().min(to * GROUP);
                    let is_right =
                        |data: &[u8]| tree.check(part.start as u64, &data[part.clone()]).is_ok();
                    assert!(is_right(bytes), "{from}..{to} of {groups}");
                    assert_eq!(
                        is_right(&spoilt),
                        !(from..to).contains(&(groups / 2)),
                        "{from}..{to} of {groups}"
                    );
                }
            }

            assert!(are_nodes_right(tree.hash, tree.size, &outboard.data));
            for offset in (0..outboard.data.len()).step_by(32) {
                let mut nodes = outboard.data.clone();
                nodes[offset] ^= 1;
                assert!(!are_nodes_right(tree.hash, tree.size, &nodes));
                assert!(!are_nodes_right(tree.hash, tree.size, &nodes[..offset]));
            }
        }
    }
}
