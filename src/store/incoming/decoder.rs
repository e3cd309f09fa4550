//! Verifies the Bao encoding of a range of a block, which arrives in chunks of any length.
//!
//! The encoding is a sequence of *items*: nodes of the Merkle tree, and groups of 16 KiB. Their
//! order and their lengths follow from the size of the block and from the range. So the decoder can
//! stop wherever its bytes end, and never waits for more.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bao_tree::BaoTree;
use bao_tree::io::sync::ReadAt;
use bao_tree::iter::BaoChunk;
use bytes::{Buf as _, Bytes};
use gossip_cdn_protocol::ContentHash;
use parking_lot::Mutex;

use crate::blocks::tree::{self, BAO_GROUP, GROUP, TREE_NODE, Verifier};
use crate::blocks::writer::aligned::AlignedBuffer;

/// The verified nodes of the Merkle tree of an arriving block, by their offsets in the complete
/// tree. Its memory grows with the nodes that arrive, whatever size a record claims. Clones share
/// the nodes.
#[derive(Clone, Default)]
pub(crate) struct ReceivedTree(Arc<Mutex<BTreeMap<u64, [u8; TREE_NODE]>>>);

impl ReceivedTree {
    /// Returns all nodes in their order. That is the whole tree once all groups have arrived.
    pub(super) fn to_bytes(&self) -> Bytes {
        self.0.lock().values().flatten().copied().collect()
    }
}

impl ReadAt for ReceivedTree {
    /// Reads from the node that begins at `position`. Reads nothing if it has not arrived.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.lock().get(&position) {
            Some(node) => node.as_slice().read_at(0, buffer),
            None => Ok(0),
        }
    }
}

/// Why a decoder has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// The next item has not arrived completely.
    NeedsBytes,
    /// The whole range is decoded.
    Done,
    /// The caller did not want the next group.
    Declined,
    /// The next item, which counts as that many bytes, does not match the hash.
    Mismatch(usize),
}

/// Consecutive verified groups.
pub(super) struct Groups {
    /// Their offset in the block.
    pub(super) start: u64,
    pub(super) bytes: Bytes,
}

/// Decodes one range of a block.
pub(super) struct Decoder {
    shape: BaoTree,
    verifier: Verifier,
    /// The items that are not decoded yet.
    items: VecDeque<BaoChunk>,
    /// The offset of the next group in the block.
    offset: u64,
    /// The bytes that are not decoded yet.
    input: VecDeque<Bytes>,
    /// Their total length.
    available: usize,
}

impl Decoder {
    /// Creates a decoder of `range`, which consists of whole groups of a block of `size` bytes.
    pub(super) fn new(hash: ContentHash, size: u64, range: &Range<u64>) -> Self {
        let shape = BaoTree::new(size, BAO_GROUP);
        let chunks = tree::chunks(range);
        let items = shape.ranges_pre_order_chunks_iter_ref(&chunks, 0);
        Self {
            shape,
            verifier: Verifier::new(hash),
            items: items.map(|item| item.without_ranges()).collect(),
            offset: range.start,
            input: VecDeque::new(),
            available: 0,
        }
    }

    /// Takes the next `chunks` of the encoding, and verifies as many items as it can. Adds the
    /// nodes to `tree`. Returns the groups, and why it has stopped. It stops before a group if
    /// `is_wanted` returns false for its offset.
    pub(super) fn decode(
        &mut self,
        chunks: Vec<Bytes>,
        tree: &ReceivedTree,
        is_wanted: impl Fn(u64) -> bool,
    ) -> (Groups, Stop) {
        self.available += chunks.iter().map(Bytes::len).sum::<usize>();
        self.input.extend(chunks);

        let start = self.offset;
        let mut output = AlignedBuffer::with_capacity(self.available);
        let stop = loop {
            if let Err(stop) = self.decode_item(tree, &is_wanted, &mut output) {
                break stop;
            }
        };
        let bytes = Bytes::from_owner(output);
        (Groups { start, bytes }, stop)
    }

    /// Verifies the next item, and adds it to `tree` if it is a node, or to `output` if it is a
    /// group. The error says why decoding stops here, which need not be a failure.
    fn decode_item(
        &mut self,
        tree: &ReceivedTree,
        is_wanted: &impl Fn(u64) -> bool,
        output: &mut AlignedBuffer,
    ) -> Result<(), Stop> {
        let item = self.items.front().ok_or(Stop::Done)?.without_ranges();
        if item.size() > self.available {
            return Err(Stop::NeedsBytes);
        }

        match item {
            BaoChunk::Parent { node, .. } => {
                let mut pair = Vec::with_capacity(TREE_NODE);
                self.consume_input(TREE_NODE, |bytes| pair.extend_from_slice(bytes));
                // This cannot fail, because enough bytes were available.
                let pair = <[u8; TREE_NODE]>::try_from(pair).map_err(|_| Stop::NeedsBytes)?;
                if !self.verifier.accepts(&item, &pair) {
                    return Err(Stop::Mismatch(TREE_NODE));
                }
                if let Some(position) = self.shape.post_order_offset(node) {
                    let offset = position.value() * TREE_NODE as u64;
                    tree.0.lock().insert(offset, pair);
                }
            }
            BaoChunk::Leaf { size, .. } => {
                if !is_wanted(self.offset) {
                    return Err(Stop::Declined);
                }
                // The group is hashed where it will be written from, so it is copied only once.
                let group_start = output.len();
                self.consume_input(size, |bytes| output.extend_from_slice(bytes));
                let group = &output.as_ref()[group_start..];
                if !self.verifier.accepts(&item, group) {
                    // Remove the wrong group from the output.
                    output.split_off(group_start);
                    return Err(Stop::Mismatch(GROUP));
                }
                self.offset += size as u64;
            }
        }
        self.items.pop_front();
        Ok(())
    }

    /// Removes the next `length` bytes from the input, which must have them, and passes them to
    /// `sink`.
    fn consume_input(&mut self, mut length: usize, mut sink: impl FnMut(&[u8])) {
        self.available -= length;
        while length > 0
            && let Some(chunk) = self.input.front_mut()
        {
            let count = length.min(chunk.len());
            sink(&chunk[..count]);
            chunk.advance(count);
            length -= count;
            if chunk.is_empty() {
                self.input.pop_front();
            }
        }
    }
}
