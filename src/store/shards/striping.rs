//! The format of shards (proposal 0063). It is a format on disk: the tests pin its bytes.
//!
//! ```text
//!  block    | 128 KiB                 | 128 KiB                 | rest   |
//!  stripes  | proof and bytes, padded | proof and bytes, padded | ...    |   Bao encoding of that range
//!  units    | 0 | 1 | 2 | 3 |  4 | 5                                         k equal parts, and m of parity
//!  shard 1  | unit 1 of stripe 0 | unit 1 of stripe 1 | ... | label |
//! ```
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

use crate::blocks::tree::{self, GROUP};

/// The bytes of a block in each of its stripes but the last.
const STRIPE: u64 = 128 << 10;
/// The bytes of one inner node of a Merkle tree.
const PAIR: u64 = 64;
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
    /// The numbers of the stripes that a range of a block touches.
    pub fn covering(range: &Range<u64>) -> Range<u64> {
        range.start / STRIPE..range.end.div_ceil(STRIPE)
    }

    /// Where the stripe with that number begins in its block.
    pub fn start_of(number: u64) -> u64 {
        number * STRIPE
    }

    /// The bytes of a block that the stripe with that number has. The range is empty if there is no
    /// such stripe.
    pub(crate) fn range_in(block: Block, number: u64) -> Range<u64> {
        let start = number.saturating_mul(STRIPE);
        start..block.size.min(start.saturating_add(STRIPE))
    }

    /// Its bytes. Fails unless they are those of that block.
    pub fn verified(&self, block: Block) -> io::Result<Vec<u8>> {
        tree::decode(block.hash, block.size, &self.range, &self.encoded)
    }
}

impl Striping {
    /// The number of stripes.
    pub fn count(self) -> u64 {
        self.block.size.div_ceil(STRIPE)
    }

    /// A stripe without its encoding.
    pub(super) fn empty(self, number: u64) -> Stripe {
        Stripe {
            number,
            range: Stripe::range_in(self.block, number),
            encoded: Vec::with_capacity(self.unit_size(number) * self.code.width()),
        }
    }

    /// Every stripe has room for the longest proof: its ancestors in the tree, and its own inner
    /// nodes.
    fn unit_size(self, stripe: u64) -> usize {
        let proof = PAIR
            * (u64::from(self.count().next_power_of_two().ilog2()) + STRIPE / GROUP as u64 - 1);
        let range = Stripe::range_in(self.block, stripe);
        usize::try_from(proof + range.end - range.start)
            .unwrap_or(usize::MAX)
            .div_ceil(self.code.data())
    }

    /// The offset and the length of some stripes in a shard; `None` unless the block has them.
    pub fn span(self, stripes: &Range<u64>) -> Option<(u64, usize)> {
        let is_valid = !stripes.is_empty()
            && stripes.end <= self.count()
            && self.code.applies_to(self.block.size);
        is_valid.then(|| {
            (
                stripes.start * self.unit_size(0) as u64,
                stripes.clone().map(|stripe| self.unit_size(stripe)).sum(),
            )
        })
    }

    /// The last bytes of a shard.
    pub fn label(self, shard: Shard) -> Vec<u8> {
        [
            &self.block.hash.0[..],
            &self.block.size.to_be_bytes(),
            &shard.to_bytes(),
            MAGIC,
        ]
        .concat()
    }

    /// The units of a stripe, in the order of their indexes. The stripe may come from another code.
    pub(super) fn split(
        self,
        Stripe {
            number,
            mut encoded,
            ..
        }: Stripe,
        needs_parity: bool,
    ) -> io::Result<Vec<Bytes>> {
        let size = self.unit_size(number);
        encoded.resize(size * self.code.data(), 0);
        if needs_parity {
            encoded.extend_from_slice(&vec![0; size * self.code.parity()]);
            let codec = self.codec()?;
            let mut units = Vec::from_iter(encoded.chunks_mut(size));
            // Unit by unit, because only then does the library choose its instructions by the
            // processor.
            for index in 0..self.code.data() {
                codec
                    .encode_single(index, &mut units)
                    .map_err(io::Error::other)?;
            }
        }
        let units = Bytes::from(encoded);
        Ok(units
            .chunks(size)
            .map(|unit| units.slice_ref(unit))
            .collect())
    }

    /// What one shard has of a stripe.
    pub fn unit(self, shard: Shard, stripe: Stripe) -> io::Result<Bytes> {
        Ok(self
            .split(stripe, shard.index() >= self.code.data())?
            .swap_remove(shard.index()))
    }

    /// Puts stripes together from their [`Self::span`] in enough different shards.
    pub fn join(
        self,
        stripes: Range<u64>,
        spans: &[(Shard, Bytes)],
    ) -> impl Iterator<Item = io::Result<Stripe>> {
        stripes.enumerate().map(move |(place, number)| {
            let start = place * self.unit_size(0);
            let size = self.unit_size(number);
            let unit_of = |wanted: Shard| {
                spans
                    .iter()
                    .find(|(shard, _)| *shard == wanted)?
                    .1
                    .get(start..start + size)
            };
            let mut units = Vec::from_iter(self.code.shards().map(unit_of));
            let has_all_data = units[..self.code.data()].iter().all(Option::is_some);
            units.truncate(if has_all_data {
                self.code.data()
            } else {
                self.code.width()
            });
            let mut stripe = self.empty(number);
            for unit in &units {
                match unit {
                    Some(unit) => stripe.encoded.extend_from_slice(unit),
                    None => stripe.encoded.extend_from_slice(&vec![0; size]),
                }
            }
            if !has_all_data {
                let mut slots = Vec::from_iter(
                    stripe
                        .encoded
                        .chunks_mut(size)
                        .zip(units.iter().map(Option::is_some)),
                );
                self.codec()?
                    .reconstruct_data(&mut slots)
                    .map_err(io::Error::other)?;
            }
            stripe.encoded.truncate(size * self.code.data());
            Ok(stripe)
        })
    }

    fn codec(self) -> io::Result<Arc<ReedSolomon>> {
        let mut codecs = CODECS.lock();
        if let Some(codec) = codecs.get(&self.code) {
            return Ok(Arc::clone(codec));
        }
        let codec =
            ReedSolomon::new(self.code.data(), self.code.parity()).map_err(io::Error::other)?;
        Ok(Arc::clone(
            codecs.entry(self.code).or_insert(Arc::new(codec)),
        ))
    }
}

/// The block and the shard that a label names.
pub(super) fn read_label(label: &[u8; LABEL]) -> Option<(ContentHash, Shard)> {
    let fields = label.strip_suffix(MAGIC)?;
    Some((
        ContentHash(*fields.first_chunk()?),
        Shard::from_bytes(*fields.last_chunk()?)?,
    ))
}
