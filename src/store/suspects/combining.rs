//! Makes a verified stripe out of the [unverified](super::unverified) bytes of several pieces.
//!
//! The Bao encoding of a stripe is a fixed sequence of tree nodes and groups, each of which is
//! verified by those before it. Each whole copy gives one *candidate* for that sequence, and so
//! does each set of k shards. The result takes every node and every group from any candidate that
//! has it right.
//!
//! A block without a stored tree can only be verified as a whole. Its copies are compared group by
//! group, and the combinations of the groups in which they differ are hashed.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use bao_tree::BaoTree;
use bao_tree::io::BaoContentItem;
use bao_tree::io::outboard::PostOrderMemOutboard;
use bao_tree::io::sync::{DecodeResponseIter, encode_ranges_validated};
use bao_tree::iter::BaoChunk;
use bytes::Bytes;
use gossip_cdn_protocol::model::layout::code::{Code, Piece, Shard};
use gossip_cdn_protocol::{Block, ContentHash};

use crate::blocks::tree::{self, BAO_GROUP, GROUP, TREE_NODE, TREELESS_MAX};
use crate::{Stripe, Striping};

/// Most sets of shards that are tried for one code. The widest code, 16+4, has that many.
const MAX_SETS: usize = 4845;
/// Most combinations of groups that are hashed: all of them, if two copies differ in eight groups.
const MAX_GUESSES: usize = 256;

impl Stripe {
    /// Builds the stripe with that number out of `reads`: what [`crate::Store::read_unverified`]
    /// has returned for it at any nodes. The result matches the hash of the block. Returns `None`
    /// if the reads have too few intact bytes. Blocks the thread.
    pub fn combine(block: Block, number: u64, reads: &[(Piece, Bytes)]) -> Option<Self> {
        let range = Self::range_in(block, number);
        let encoded = combine_groups(block, &range, reads)?;
        Some(Self {
            number,
            range,
            encoded,
        })
    }

    /// Returns the verified bytes of a range within one stripe, built out of `reads` as in
    /// [`Self::combine`]. The other groups of that stripe may be beyond repair.
    pub fn combine_range(
        block: Block,
        range: &Range<u64>,
        reads: &[(Piece, Bytes)],
    ) -> Option<Bytes> {
        let groups = tree::groups(range, block.size);
        let encoded = combine_groups(block, &groups, reads)?;
        let bytes = tree::decode(block.hash, block.size, &groups, encoded).ok()?;

        let start = usize::try_from(range.start - groups.start).ok()?;
        let end = usize::try_from(range.end - groups.start).ok()?;
        bytes.get(start..end).map(Bytes::copy_from_slice)
    }
}

/// Builds the verified Bao encoding of some groups of one stripe, or returns `None` if `reads` have
/// too few intact bytes.
///
/// Each copy and each set of shards gives a candidate for the encoding. A verified prefix grows by
/// taking from one candidate after the other, as far as that is right.
fn combine_groups(block: Block, groups: &Range<u64>, reads: &[(Piece, Bytes)]) -> Option<Vec<u8>> {
    if groups.is_empty() {
        return None;
    }
    let number = Stripe::covering(groups).start;
    let stripe = Stripe::range_in(block, number);
    let item_ranges = locate_items(groups, &stripe, block.size);
    let full_length: usize = item_ranges.iter().map(Range::len).sum();

    let from_copies = candidates_from_copies(block, &stripe, reads);
    let codes: BTreeSet<Code> = reads
        .iter()
        .filter_map(|(piece, _)| piece.shard())
        .map(Shard::code)
        .collect();

    // A candidate that was wrong at one place may be right at a later one. So try all of them again
    // for as long as the prefix grows.
    let mut verified = Vec::new();
    loop {
        let length_before = verified.len();
        let from_shards = codes
            .iter()
            .flat_map(|&code| candidates_from_shards(Striping { block, code }, number, reads));
        for candidate in from_copies.iter().cloned().chain(from_shards) {
            let encoding = extract_items(&candidate, &item_ranges);
            if let Some(continuation) = encoding.get(verified.len()..) {
                verified.extend_from_slice(continuation);
            }
            verified.truncate(verified_length(block, groups, &verified));
            if verified.len() == full_length {
                return Some(verified);
            }
        }
        if verified.len() == length_before {
            return None;
        }
    }
}

/// Concatenates those ranges of `candidate`, up to the first that it is too short for.
fn extract_items(candidate: &[u8], ranges: &[Range<usize>]) -> Vec<u8> {
    let items: Vec<&[u8]> = ranges
        .iter()
        .map_while(|range| candidate.get(range.clone()))
        .collect();
    items.concat()
}

/// Returns where the Bao encoding of `stripe` has the items (tree nodes and groups) that make up
/// the encoding of `groups`. Both are ranges of a block of `size` bytes.
fn locate_items(groups: &Range<u64>, stripe: &Range<u64>, size: u64) -> Vec<Range<usize>> {
    let stripe_chunks = tree::chunks(stripe);
    let mut item_ranges = Vec::new();
    let mut offset = 0;
    for item in BaoTree::new(size, BAO_GROUP).ranges_pre_order_chunks_iter_ref(&stripe_chunks, 0) {
        // The bytes of the block that the item covers, and its own length in the encoding.
        let (covered, length) = match item {
            BaoChunk::Parent { node, .. } => (tree::bytes_below(node), TREE_NODE),
            BaoChunk::Leaf {
                start_chunk, size, ..
            } => {
                let start = start_chunk.to_bytes();
                (start..start + size as u64, size)
            }
        };
        let overlaps_groups = covered.start < groups.end && groups.start < covered.end;
        if overlaps_groups {
            item_ranges.push(offset..offset + length);
        }
        offset += length;
    }
    item_ranges
}

/// Returns how many bytes at the beginning of `encoded`, a Bao encoding of `groups`, match the
/// block's hash.
fn verified_length(block: Block, groups: &Range<u64>, encoded: &[u8]) -> usize {
    let chunks = tree::chunks(groups);
    let shape = BaoTree::new(block.size, BAO_GROUP);
    let mut length = 0;
    for item in DecodeResponseIter::new(block.hash.0.into(), shape, encoded, &chunks) {
        match item {
            Ok(BaoContentItem::Parent(_)) => length += TREE_NODE,
            Ok(BaoContentItem::Leaf(group)) => length += group.data.len(),
            Err(_) => break,
        }
    }
    length
}

/// Returns the unverified Bao encoding of `stripe` according to each whole copy among `reads`.
fn candidates_from_copies(
    block: Block,
    stripe: &Range<u64>,
    reads: &[(Piece, Bytes)],
) -> Vec<Bytes> {
    let mut copies: Vec<Bytes> = reads
        .iter()
        .filter(|(piece, _)| *piece == Piece::Whole)
        .map(|(_, bytes)| bytes.clone())
        .collect();
    // A read of a copy with a stored tree is the encoding already.
    if block.size > TREELESS_MAX as u64 {
        return copies;
    }

    // A read of a shorter copy has all its plain bytes.
    copies.retain(|copy| copy.len() as u64 == block.size);
    if let Some(intact) = guess_block(block.hash, &copies) {
        copies = vec![intact.into()];
    }
    // The tree of a damaged copy is partly wrong, but shards may supply the right nodes for its
    // good groups.
    copies
        .iter()
        .filter_map(|copy| encode_with_own_tree(copy, stripe))
        .collect()
}

/// Returns the Bao encoding of a range of `copy`, with a tree that is computed from `copy` itself.
fn encode_with_own_tree(copy: &[u8], range: &Range<u64>) -> Option<Bytes> {
    let outboard = PostOrderMemOutboard::create(copy, BAO_GROUP);
    let mut encoded = Vec::new();
    encode_ranges_validated(copy, outboard, &tree::chunks(range), &mut encoded).ok()?;
    Some(encoded.into())
}

/// Yields the unverified Bao encoding of the stripe with that number, according to each set of k
/// shards among `reads` that belong to the code of `striping`.
fn candidates_from_shards(
    striping: Striping,
    number: u64,
    reads: &[(Piece, Bytes)],
) -> impl Iterator<Item = Bytes> {
    let mut units: Vec<(Shard, Bytes)> = Vec::new();
    for (piece, unit) in reads {
        if let Some(shard) = piece.shard()
            && shard.code() == striping.code
        {
            units.push((shard, unit.clone()));
        }
    }

    let sets = subsets(units.len(), striping.code.data()).take(MAX_SETS);
    sets.filter_map(move |indexes| {
        let chosen: Vec<_> = indexes
            .into_iter()
            .map(|index| units[index].clone())
            .collect();
        let stripe = striping.join(number..number + 1, &chosen).next()?.ok()?;
        Some(stripe.encoded.into())
    })
}

/// Yields all ways to choose `size` of the numbers below `count`, in lexicographic order.
fn subsets(count: usize, size: usize) -> impl Iterator<Item = Vec<usize>> {
    let first = (size <= count).then(|| (0..size).collect());
    std::iter::successors(first, move |previous: &Vec<usize>| {
        next_subset(previous, count)
    })
}

/// Returns the subset that follows `previous`, an ascending list of numbers below `count`, in
/// lexicographic order. Returns `None` after the last one.
fn next_subset(previous: &[usize], count: usize) -> Option<Vec<usize>> {
    // Raise the last number that can still grow, and continue with consecutive numbers.
    let size = previous.len();
    let highest_at = |index: usize| count - size + index;
    let raised = (0..size).rfind(|&index| previous[index] < highest_at(index))?;

    let mut next = previous[..raised].to_vec();
    let start = previous[raised] + 1;
    next.extend(start..start + (size - raised));
    Some(next)
}

/// Tries to assemble the block with this hash from the groups of damaged, equally long copies.
/// Returns `None` if a limited number of guesses all fail.
fn guess_block(hash: ContentHash, copies: &[Bytes]) -> Option<Vec<u8>> {
    let length = copies.first()?.len();
    if let Some(intact) = copies.iter().find(|copy| ContentHash::of(copy) == hash) {
        return Some(intact.to_vec());
    }

    let variants: Vec<Vec<&[u8]>> = (0..length.div_ceil(GROUP))
        .map(|group| variants_of(copies, group))
        .collect();
    let combinations = variants.iter().map(Vec::len).fold(1, usize::saturating_mul);
    for number in 0..combinations.min(MAX_GUESSES) {
        let guess = nth_combination(&variants, number, length);
        if ContentHash::of(&guess) == hash {
            return Some(guess);
        }
    }

    // A long run of damage has too many combinations, but then one copy may have the head, and
    // another the tail.
    let disputed_groups = (0..variants.len()).filter(|&group| variants[group].len() > 1);
    let cuts: Vec<usize> = disputed_groups.map(|group| group * GROUP).collect();
    guess_by_splicing(hash, copies, &cuts)
}

/// Concatenates one variant of each group, `length` bytes in all. The digits of `number`, in a
/// mixed radix, choose the variants. So number 0 takes the most frequent variant everywhere.
fn nth_combination(variants: &[Vec<&[u8]>], mut number: usize, length: usize) -> Vec<u8> {
    let mut combination = Vec::with_capacity(length);
    for choices in variants {
        combination.extend_from_slice(choices[number % choices.len()]);
        number /= choices.len();
    }
    combination
}

/// Looks for the block with this hash by joining the head of one copy to the tail of another, at
/// each offset in `cuts`. Gives up after [`MAX_GUESSES`].
fn guess_by_splicing(hash: ContentHash, copies: &[Bytes], cuts: &[usize]) -> Option<Vec<u8>> {
    let mut guesses = 0;
    for head in copies {
        for tail in copies.iter().filter(|tail| *tail != head) {
            for &cut in cuts {
                let guess = [&head[..cut], &tail[cut..]].concat();
                if ContentHash::of(&guess) == hash {
                    return Some(guess);
                }
                guesses += 1;
                if guesses == MAX_GUESSES {
                    return None;
                }
            }
        }
    }
    None
}

/// Returns the different contents that the copies have in one group, the most frequent first.
fn variants_of(copies: &[Bytes], group: usize) -> Vec<&[u8]> {
    let contents: Vec<&[u8]> = copies
        .iter()
        .filter_map(|copy| copy.chunks(GROUP).nth(group))
        .collect();
    let mut variants = contents.clone();
    variants.sort_by_key(|variant| {
        let frequency = contents.iter().filter(|other| *other == variant).count();
        // The content breaks ties, so that equal contents become adjacent.
        (Reverse(frequency), *variant)
    });
    variants.dedup();
    variants
}
