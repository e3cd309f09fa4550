//! Makes a verified stripe out of the [unverified](super::unverified) parts of several pieces.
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

use crate::blocks::tree::{self, BLOCK, GROUP, TREELESS_MAX};
use crate::{Stripe, Striping};

/// Most sets of shards that are tried for one code. The widest code, 16+4, has that many.
const MAX_SETS: usize = 4845;
/// Most combinations of groups that are hashed: all of them, if two copies differ in eight groups.
const MAX_GUESSES: usize = 256;
/// The bytes of one inner node of a Merkle tree.
const NODE: usize = 64;

impl Stripe {
    /// Combines what [`crate::Store::read_unverified`] has returned for the stripe with that
    /// number, at any nodes. The result matches the hash of the block. `None` if the parts do not
    /// suffice. Blocks.
    pub fn combine(block: Block, number: u64, parts: &[(Piece, Bytes)]) -> Option<Self> {
        let range = Self::range_in(block, number);
        let encoded = combine_groups(block, &range, parts)?;
        Some(Self {
            number,
            range,
            encoded,
        })
    }

    /// Like [`Self::combine`], but returns the plain bytes of a range within one stripe, whose
    /// other groups may be beyond repair.
    pub fn combine_range(
        block: Block,
        range: &Range<u64>,
        parts: &[(Piece, Bytes)],
    ) -> Option<Bytes> {
        let groups = tree::groups(range, block.size);
        let bytes = tree::decode(
            block.hash,
            block.size,
            &groups,
            &combine_groups(block, &groups, parts)?,
        )
        .ok()?;
        let within = |offset: u64| usize::try_from(offset - groups.start).ok();
        bytes
            .get(within(range.start)?..within(range.end)?)
            .map(Bytes::copy_from_slice)
    }
}

/// The verified Bao encoding of some groups of one stripe.
fn combine_groups(block: Block, groups: &Range<u64>, parts: &[(Piece, Bytes)]) -> Option<Vec<u8>> {
    if groups.is_empty() {
        return None;
    }
    let number = Stripe::covering(groups).start;
    let stripe = Stripe::range_in(block, number);
    let places = places_of(groups, &stripe, block.size);
    let length: usize = places.iter().map(Range::len).sum();
    let copies = candidates_from_copies(block, &stripe, parts);
    let codes: BTreeSet<Code> = parts
        .iter()
        .filter_map(|(piece, _)| piece.shard())
        .map(Shard::code)
        .collect();
    let mut verified = Vec::new();
    loop {
        let length_before = verified.len();
        let from_shards = codes
            .iter()
            .flat_map(|&code| candidates_from_shards(Striping { block, code }, number, parts));
        for candidate in copies.iter().cloned().chain(from_shards) {
            let items: Vec<&[u8]> = places
                .iter()
                .map_while(|place| candidate.get(place.clone()))
                .collect();
            verified.extend_from_slice(items.concat().get(verified.len()..).unwrap_or_default());
            verified.truncate(verified_length(block, groups, &verified));
            if verified.len() == length {
                return Some(verified);
            }
        }
        if verified.len() == length_before {
            return None;
        }
    }
}

/// Where the encoding of a stripe has the items that make up the encoding of some of its groups.
fn places_of(groups: &Range<u64>, stripe: &Range<u64>, size: u64) -> Vec<Range<usize>> {
    let mut places = Vec::new();
    let mut offset = 0;
    for item in BaoTree::new(size, BLOCK).ranges_pre_order_chunks_iter_ref(&tree::chunks(stripe), 0)
    {
        let (covered, length) = match item {
            BaoChunk::Parent { node, .. } => (
                node.chunk_range().start.to_bytes()..node.chunk_range().end.to_bytes(),
                NODE,
            ),
            BaoChunk::Leaf {
                start_chunk, size, ..
            } => (
                start_chunk.to_bytes()..start_chunk.to_bytes() + size as u64,
                size,
            ),
        };
        if covered.start < groups.end && groups.start < covered.end {
            places.push(offset..offset + length);
        }
        offset += length;
    }
    places
}

/// How many bytes at the beginning of an encoding of these groups are right.
fn verified_length(block: Block, groups: &Range<u64>, encoded: &[u8]) -> usize {
    let chunks = tree::chunks(groups);
    let items = DecodeResponseIter::new(
        block.hash.0.into(),
        BaoTree::new(block.size, BLOCK),
        encoded,
        &chunks,
    );
    let length_of = |item| match item {
        BaoContentItem::Parent(_) => NODE,
        BaoContentItem::Leaf(group) => group.data.len(),
    };
    items.map_while(Result::ok).map(length_of).sum()
}

/// What each whole copy makes of a stripe.
fn candidates_from_copies(
    block: Block,
    stripe: &Range<u64>,
    parts: &[(Piece, Bytes)],
) -> Vec<Bytes> {
    let mut copies: Vec<Bytes> = parts
        .iter()
        .filter(|(piece, _)| *piece == Piece::Whole)
        .map(|(_, part)| part.clone())
        .collect();
    if block.size > TREELESS_MAX as u64 {
        return copies;
    }
    copies.retain(|copy| copy.len() as u64 == block.size);
    if let Some(intact) = guess_block(block.hash, &copies) {
        copies = vec![intact.into()];
    }
    // The tree of a damaged copy is partly wrong, but shards may supply the right nodes for its
    // good groups.
    let encode = |copy: &Bytes| {
        let mut encoded = Vec::new();
        encode_ranges_validated(
            &copy[..],
            PostOrderMemOutboard::create(copy, BLOCK),
            &tree::chunks(stripe),
            &mut encoded,
        )
        .ok()?;
        Some(encoded.into())
    };
    copies.iter().filter_map(encode).collect()
}

/// What each set of k units of one code makes of a stripe.
fn candidates_from_shards(
    striping: Striping,
    number: u64,
    parts: &[(Piece, Bytes)],
) -> impl Iterator<Item = Bytes> {
    let shards = parts
        .iter()
        .filter_map(|(piece, unit)| Some((piece.shard()?, unit.clone())));
    let units: Vec<(Shard, Bytes)> = shards
        .filter(|(shard, _)| shard.code() == striping.code)
        .collect();
    subsets(units.len(), striping.code.data())
        .take(MAX_SETS)
        .filter_map(move |places| {
            let chosen: Vec<_> = places
                .into_iter()
                .map(|place| units[place].clone())
                .collect();
            let stripe = striping.join(number..number + 1, &chosen).next()?.ok()?;
            Some(stripe.encoded.into())
        })
}

/// All ways to choose `size` of the numbers below `count`, in lexicographic order.
fn subsets(count: usize, size: usize) -> impl Iterator<Item = Vec<usize>> {
    let first = (size <= count).then(|| (0..size).collect());
    std::iter::successors(first, move |last: &Vec<usize>| {
        let raised = (0..size)
            .rev()
            .find(|&place| last[place] < count - size + place)?;
        Some(
            last[..raised]
                .iter()
                .copied()
                .chain(last[raised] + 1..)
                .take(size)
                .collect(),
        )
    })
}

/// Looks for the combination of the groups of equally long copies that has this hash.
fn guess_block(hash: ContentHash, copies: &[Bytes]) -> Option<Vec<u8>> {
    let length = copies.first()?.len();
    let variants: Vec<Vec<&[u8]>> = (0..length.div_ceil(GROUP))
        .map(|group| variants_of(copies, group))
        .collect();
    let combinations = variants.iter().map(Vec::len).fold(1, usize::saturating_mul);
    // The digits of a combination's number choose the variants, so number 0 is the majority's
    // opinion.
    let mixed = (0..combinations.min(MAX_GUESSES)).map(|mut number| {
        let mut guess = Vec::with_capacity(length);
        for variants in &variants {
            guess.extend_from_slice(variants[number % variants.len()]);
            number /= variants.len();
        }
        guess
    });
    // A long run of damage has too many combinations, but then one copy may have the head, and
    // another the tail.
    let cuts = (0..variants.len())
        .filter(|group| variants[*group].len() > 1)
        .map(|group| group * GROUP);
    let pairs = copies.iter().flat_map(|head| {
        copies
            .iter()
            .filter(move |tail| *tail != head)
            .map(move |tail| (head, tail))
    });
    let spliced = pairs.flat_map(|(head, tail)| {
        cuts.clone()
            .map(move |cut| [&head[..cut], &tail[cut..]].concat())
    });
    let unchanged = copies.iter().map(|copy| copy.to_vec());
    unchanged
        .chain(mixed)
        .chain(spliced.take(MAX_GUESSES))
        .find(|guess| ContentHash::of(guess) == hash)
}

/// The different contents that the copies have in one group, the most frequent first.
fn variants_of(copies: &[Bytes], group: usize) -> Vec<&[u8]> {
    let all: Vec<&[u8]> = copies
        .iter()
        .filter_map(|copy| copy.chunks(GROUP).nth(group))
        .collect();
    let mut variants = all.clone();
    variants.sort_by_key(|variant| {
        (
            Reverse(all.iter().filter(|other| *other == variant).count()),
            *variant,
        )
    });
    variants.dedup();
    variants
}
