//! The format of shards (proposal 0063). It is a format on disk: the tests check its exact bytes.
//!
//! ```text
//!  block    | 128 KiB                 | 128 KiB                 | rest   |
//!  stripes  | proof and bytes, padded | proof and bytes, padded | ...    |
//!  units    | 0 | 1 | 2 | 3 |  4 | 5
//!  shard 1  | unit 1 of stripe 0 | unit 1 of stripe 1 | ... | label |
//! ```
//!
//! A *stripe* is the Bao encoding of a range of the block. It is cut into k data *units* of equal
//! size, from which m parity units are computed.
//!
//! 1. A stripe carries its own Merkle proof. So any k units of it can be verified against the hash
//!    of the block.
//! 2. The parity is that of a systematic Reed-Solomon code over GF(2^8), with a Vandermonde matrix.
//! 3. The label names the block, the code and the index. So no two shards have the same hash.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_protocol::model::layout::code::{Code, Shard};
use gossip_cdn_protocol::{Block, ContentHash};
use parking_lot::Mutex;
use rustfs_erasure_codec::galois_8::ReedSolomon;

use crate::blocks::tree::{self, GROUP, TREE_NODE};

/// The bytes of a block in each of its stripes but the last.
const STRIPE: u64 = 128 << 10;
/// The end of a label.
const MAGIC: &[u8; 8] = b"gcshard1";
/// The bytes of a label: the hash and the size of the block, the shard, and [`MAGIC`].
pub(crate) const LABEL: usize = 32 + 8 + 3 + 8;

/// The matrices of the codes that were used. There are 60 codes.
static CODECS: Mutex<BTreeMap<Code, Arc<ReedSolomon>>> = Mutex::new(BTreeMap::new());

/// How one code divides one block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Striping {
    /// The block.
    pub block: Block,
    /// The code.
    pub code: Code,
}

/// A stripe that is not verified yet.
#[derive(Debug)]
pub struct Stripe {
    pub(crate) number: u64,
    /// Its bytes in the block.
    pub(crate) range: Range<u64>,
    /// Their Bao encoding, which padding may follow.
    pub(crate) encoded: Vec<u8>,
}

impl Stripe {
    /// Returns the numbers of the stripes that a range of a block touches.
    pub fn covering(range: &Range<u64>) -> Range<u64> {
        range.start / STRIPE..range.end.div_ceil(STRIPE)
    }

    /// Where the stripe with that number begins in its block.
    pub fn start_of(number: u64) -> u64 {
        number * STRIPE
    }

    /// Returns the bytes of a block that the stripe with that number has. The range is empty if
    /// there is no such stripe.
    pub(crate) fn range_in(block: Block, number: u64) -> Range<u64> {
        let start = number.saturating_mul(STRIPE);
        start..block.size.min(start.saturating_add(STRIPE))
    }

    /// Decodes the bytes of the stripe. Fails unless they match the hash of `block`.
    pub fn verified(&self, block: Block) -> io::Result<Vec<u8>> {
        tree::decode(block.hash, block.size, &self.range, self.encoded.clone())
    }

    /// Decodes the stripe within its own buffer, and returns those of its bytes that lie in the
    /// range `wanted` of `block`. Fails unless the whole stripe matches the hash of `block`.
    pub fn into_verified(self, block: Block, wanted: &Range<u64>) -> io::Result<Bytes> {
        let bytes = tree::decode(block.hash, block.size, &self.range, self.encoded)?;
        // Turns an offset in the block into the nearest index in `bytes`.
        let index_of = |offset: u64| {
            let index = offset.saturating_sub(self.range.start);
            usize::try_from(index)
                .unwrap_or(usize::MAX)
                .min(bytes.len())
        };
        let part = index_of(wanted.start)..index_of(wanted.end);
        Ok(Bytes::from(bytes).slice(part))
    }
}

impl Striping {
    /// Returns the number of stripes.
    pub fn count(self) -> u64 {
        self.block.size.div_ceil(STRIPE)
    }

    /// Returns the stripe with that number, with an empty buffer for its encoding.
    pub(crate) fn empty(self, number: u64) -> Stripe {
        Stripe {
            number,
            range: Stripe::range_in(self.block, number),
            encoded: Vec::with_capacity(self.unit_size(number) * self.code.width()),
        }
    }

    /// Returns the length of a unit, which is one shard's share of the stripe with that number: the
    /// stripe's bytes and its Merkle proof, divided among the data shards.
    fn unit_size(self, stripe: u64) -> usize {
        // Every stripe has room for the longest proof: its ancestors in the tree, and its own inner
        // nodes.
        let ancestors = u64::from(self.count().next_power_of_two().ilog2());
        let inner_nodes = STRIPE / GROUP as u64 - 1;
        let proof = (ancestors + inner_nodes) * TREE_NODE as u64;

        let range = Stripe::range_in(self.block, stripe);
        let encoded = usize::try_from(proof + range.end - range.start).unwrap_or(usize::MAX);
        encoded.div_ceil(self.code.data())
    }

    /// Returns the offset and the length of the units of some stripes in a shard's file. Returns
    /// `None` if the block lacks those stripes, or if the code does not apply to the block.
    pub fn span(self, stripes: &Range<u64>) -> Option<(u64, usize)> {
        let has_stripes = !stripes.is_empty() && stripes.end <= self.count();
        if !has_stripes || !self.code.applies_to(self.block.size) {
            return None;
        }
        // Only the last stripe can be shorter than the first.
        let offset = stripes.start * self.unit_size(0) as u64;
        let length = stripes.clone().map(|stripe| self.unit_size(stripe)).sum();
        Some((offset, length))
    }

    /// Returns the length of each shard's file, or `None` if the code does not apply to the block.
    pub(crate) fn shard_size(self) -> Option<u64> {
        let last_stripe = self.count().saturating_sub(1)..self.count();
        let (offset, length) = self.span(&last_stripe)?;
        Some(offset + (length + LABEL) as u64)
    }

    /// Returns the label that ends a shard's file: the hash and the size of the block, the shard,
    /// and a magic number.
    pub fn label(self, shard: Shard) -> Vec<u8> {
        [
            &self.block.hash.0[..],
            &self.block.size.to_be_bytes(),
            &shard.to_bytes(),
            MAGIC,
        ]
        .concat()
    }

    /// Cuts a stripe into its data units, followed by its parity units if `needs_parity`. The
    /// stripe may have been joined from the shards of another code.
    pub(crate) fn split(self, stripe: Stripe, needs_parity: bool) -> io::Result<Vec<Bytes>> {
        let unit_size = self.unit_size(stripe.number);
        let mut encoded = stripe.encoded;
        encoded.resize(unit_size * self.code.data(), 0);

        if needs_parity {
            encoded.extend_from_slice(&vec![0; unit_size * self.code.parity()]);
            let codec = self.codec()?;
            let mut units = Vec::from_iter(encoded.chunks_mut(unit_size));
            // Encode unit by unit, because only then does the library use the fastest instructions
            // of the processor.
            for index in 0..self.code.data() {
                codec
                    .encode_single(index, &mut units)
                    .map_err(io::Error::other)?;
            }
        }

        let all_units = Bytes::from(encoded);
        Ok(all_units
            .chunks(unit_size)
            .map(|unit| all_units.slice_ref(unit))
            .collect())
    }

    /// Computes the unit that `shard` has of a stripe.
    pub fn unit(self, shard: Shard, stripe: Stripe) -> io::Result<Bytes> {
        let is_parity = shard.index() >= self.code.data();
        let mut units = self.split(stripe, is_parity)?;
        Ok(units.swap_remove(shard.index()))
    }

    /// Rebuilds some stripes (the sections in which a block is erasure-coded) from `spans`. That
    /// has the bytes at their [`Self::span`] in at least as many different shards as the code has
    /// data shards. The stripes are not verified yet.
    pub fn join(
        self,
        stripes: Range<u64>,
        spans: &[(Shard, Bytes)],
    ) -> impl Iterator<Item = io::Result<Stripe>> {
        stripes.enumerate().map(move |(index, number)| {
            // Only the last stripe of a block can be shorter than the first.
            let offset = index * self.unit_size(0);
            self.join_stripe(number, spans, offset)
        })
    }

    /// Rebuilds the stripe with that number from its units, which begin at `offset` in each of the
    /// `spans`.
    pub(crate) fn join_stripe(
        self,
        number: u64,
        spans: &[(Shard, Bytes)],
        offset: usize,
    ) -> io::Result<Stripe> {
        let unit_size = self.unit_size(number);
        let data_units = self.code.data();

        // The unit of each shard, or `None` if it is not available.
        let mut units: Vec<Option<&[u8]>> = Vec::with_capacity(self.code.width());
        for wanted in self.code.shards() {
            let span = spans.iter().find(|(shard, _)| *shard == wanted);
            units.push(span.and_then(|(_, bytes)| bytes.get(offset..offset + unit_size)));
        }
        // The data units are the stripe itself. Parity is needed only to replace absent ones.
        let has_all_data = units[..data_units].iter().all(Option::is_some);
        if has_all_data {
            units.truncate(data_units);
        }

        let mut stripe = self.empty(number);
        for unit in &units {
            match unit {
                Some(unit) => stripe.encoded.extend_from_slice(unit),
                None => stripe.encoded.extend_from_slice(&vec![0; unit_size]),
            }
        }
        if !has_all_data {
            let is_present = units.iter().map(Option::is_some);
            let mut slots = Vec::from_iter(stripe.encoded.chunks_mut(unit_size).zip(is_present));
            self.codec()?
                .reconstruct_data(&mut slots)
                .map_err(io::Error::other)?;
        }
        stripe.encoded.truncate(unit_size * data_units);
        Ok(stripe)
    }

    /// Returns the Reed-Solomon codec of this code, which is built at its first use.
    fn codec(self) -> io::Result<Arc<ReedSolomon>> {
        let mut codecs = CODECS.lock();
        if let Some(codec) = codecs.get(&self.code) {
            return Ok(Arc::clone(codec));
        }
        let codec =
            ReedSolomon::new(self.code.data(), self.code.parity()).map_err(io::Error::other)?;
        let codec = Arc::new(codec);
        codecs.insert(self.code, Arc::clone(&codec));
        Ok(codec)
    }
}

/// Returns the block and the shard that a label names, or `None` if the bytes are no label.
pub(super) fn read_label(label: &[u8]) -> Option<(Block, Shard)> {
    // A label consists of the block's hash, its size, the shard and the magic bytes.
    let fields = label.strip_suffix(MAGIC)?;
    let (hash, fields) = fields.split_first_chunk()?;
    let (size, shard) = fields.split_first_chunk()?;
    let block = Block {
        hash: ContentHash(*hash),
        size: u64::from_be_bytes(*size),
    };
    Some((block, Shard::from_bytes(shard.try_into().ok()?)?))
}
