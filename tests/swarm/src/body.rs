//! The contents of files.

use std::fmt;
use std::ops::Range;

use gossip_cdn_cluster::noise;
use rand::RngExt as _;
use rand::rngs::ChaCha8Rng;

/// The text with which every private content begins. No stranger may ever receive it.
pub(crate) const PRIVATE_MARKER: &str = "<private content>";

/// The most bytes that a node keeps in its database instead of a file.
pub(crate) const INLINE: usize = 65_472;
/// The most bytes that a block without a Merkle tree has.
pub(crate) const TREELESS: usize = 1 << 20;

/// The content of a file. It follows from these fields, and begins with its id.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Body {
    pub(crate) id: u64,
    /// In bytes; at least 40, so that the markers fit.
    pub(crate) size: usize,
    pub(crate) is_private: bool,
}

impl Body {
    /// Draws a size. Most are small, because large ones take long without optimisation, and the
    /// others lie on both sides of the sizes at which a node changes its method.
    pub(crate) fn draw_size(random: &mut ChaCha8Rng) -> usize {
        let sizes = match random.random_range(0..100) {
            0..50 => 40..3000,
            // The log of writes carries up to 16 KiB.
            50..58 => 16_380..16_390,
            58..68 => INLINE - 2..INLINE + 3,
            // Erasure codes begin at 64 KiB for each data shard, and compression at 256 KiB.
            68..72 => 131_070..131_075,
            72..92 => 100_000..700_000,
            92..96 => TREELESS - 1..TREELESS + 3,
            _ => TREELESS..2 * TREELESS,
        };
        random.random_range(sizes)
    }

    /// Returns its bytes. Those of every fourth body can be compressed.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let marker = if self.is_private { PRIVATE_MARKER } else { "" };
        let mut bytes = format!("{marker}<body {}>", self.id).into_bytes();
        let repeats = if self.id.is_multiple_of(4) { 8 } else { 1 };
        // A run whose length is prime makes no two groups of a block equal.
        for run in noise(self.size / repeats + 1009, 2 * self.id + 1).chunks(1009) {
            bytes.extend(run.repeat(repeats));
        }
        bytes.truncate(self.size);
        bytes
    }

    /// Returns whether this body has `size` bytes, of which those in `range` are `bytes`.
    pub(crate) fn has(&self, size: usize, range: Range<usize>, bytes: &[u8]) -> bool {
        self.size == size && self.bytes().get(range) == Some(bytes)
    }

    /// Returns whether `bytes` are exactly this body.
    pub(crate) fn is(&self, bytes: &[u8]) -> bool {
        self.has(bytes.len(), 0..bytes.len(), bytes)
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "body {} of {} bytes", self.id, self.size)
    }
}

/// Returns the id of the body with which `bytes` begin, if they do.
pub(crate) fn id_in(bytes: &[u8]) -> Option<u64> {
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(64)]);
    let (_, rest) = start.split_once("<body ")?;
    rest.split_once('>')?.0.parse().ok()
}
