//! Erasure codes, and the names of the pieces in which a block is kept (proposal 0063).

use std::fmt;
use std::str::FromStr;

use crate::ids::{BlobId, NameError};
use crate::object::Object;
use crate::owner::OwnerId;
use crate::text_serde;
use crate::version::Payload;

/// A block is coded only if each shard gets at least so many of its bytes. So a shard is always a
/// file.
const MIN_SHARD: u64 = 64 << 10;
/// No code applies to a smaller block, in bytes.
pub const MIN_CODED: u64 = 2 * MIN_SHARD;

/// A Reed-Solomon code with 2 to 16 data shards and 1 to 4 parity shards. Its text is `4+2`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Code {
    data: u8,
    parity: u8,
}

/// One of the shards of a code. The data shards have the first indexes. Its text is `4+2/5`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Shard {
    code: Code,
    index: u8,
}

/// What a node can keep of a block.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Piece {
    /// A whole copy of the block.
    Whole,
    /// One shard.
    Shard(Shard),
}

impl Code {
    /// Creates a code with `data` data shards and `parity` parity shards. Returns `None` if a
    /// number is out of range.
    pub fn new(data: u8, parity: u8) -> Option<Self> {
        ((2..=16).contains(&data) && (1..=4).contains(&parity)).then_some(Self { data, parity })
    }

    /// Returns how many shards it takes to read a block.
    pub fn data(self) -> usize {
        self.data.into()
    }

    /// Returns how many shards may be lost.
    pub fn parity(self) -> usize {
        self.parity.into()
    }

    /// Returns how many shards a block has.
    pub fn width(self) -> usize {
        self.data() + self.parity()
    }

    /// Returns all shards, in the order of their indexes.
    pub fn shards(self) -> impl Iterator<Item = Shard> {
        (0..self.data + self.parity).map(move |index| Shard { code: self, index })
    }

    /// Returns whether a block of `size` bytes is large enough for this code.
    pub fn applies_to(self, size: u64) -> bool {
        size >= MIN_SHARD * u64::from(self.data)
    }

    /// Returns a little more than the size of a shard of a block of `size` bytes.
    pub fn shard_size(self, size: u64) -> u64 {
        let share = size / u64::from(self.data);
        share + share / 64
    }
}

impl Shard {
    /// Returns this shard's code.
    pub fn code(self) -> Code {
        self.code
    }

    /// Returns this shard's position among the shards of its code.
    pub fn index(self) -> usize {
        self.index.into()
    }

    /// Encodes this shard as the number of data shards, the number of parity shards, and its index.
    pub fn to_bytes(self) -> [u8; 3] {
        [self.code.data, self.code.parity, self.index]
    }

    /// Decodes the result of [`Self::to_bytes`]. Returns `None` if a number is out of range.
    pub fn from_bytes([data, parity, index]: [u8; 3]) -> Option<Self> {
        Code::new(data, parity)?.shards().nth(index.into())
    }
}

impl Piece {
    /// Returns the shard, or `None` for a whole copy.
    pub fn shard(self) -> Option<Shard> {
        match self {
            Self::Shard(shard) => Some(shard),
            Self::Whole => None,
        }
    }
}

/// Returns whether the blocks of `blob`, whose record has `payloads`, may be erasure-coded. The
/// blob must belong to the founder, and must not be a file of a site's release.
pub fn allows_coding<'a>(blob: BlobId, payloads: impl IntoIterator<Item = &'a Payload>) -> bool {
    if blob.owner() != Some(OwnerId::FOUNDER) {
        return false;
    }
    let mut objects = payloads.into_iter().filter_map(Payload::object);
    !objects.any(Object::is_of_release)
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

impl FromStr for Code {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        const EXPECTED: &str =
            "a code such as 4+2, with 2 to 16 data shards and 1 to 4 parity shards";
        let invalid = || NameError::new(text, EXPECTED);

        let (data, parity) = text.split_once('+').ok_or_else(invalid)?;
        let data = data.parse().map_err(|_| invalid())?;
        let parity = parity.parse().map_err(|_| invalid())?;
        Self::new(data, parity).ok_or_else(invalid)
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.code, self.index)
    }
}

impl FromStr for Shard {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let invalid = || NameError::new(text, "a shard such as 4+2/0");
        let (code, index) = text.split_once('/').ok_or_else(invalid)?;
        let code: Code = code.parse().map_err(|_| invalid())?;
        let index = index.parse().map_err(|_| invalid())?;
        code.shards().nth(index).ok_or_else(invalid)
    }
}

text_serde!(Code);
text_serde!(Shard);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shards_within_a_supported_code_can_be_named() {
        for text in ["2+1/0", "16+4/19"] {
            assert_eq!(
                Shard::from_bytes(text.parse::<Shard>().unwrap().to_bytes())
                    .unwrap()
                    .to_string(),
                text
            );
        }
        for text in [
            "4+2/6",
            "1+2/0",
            "17+2/0",
            "4+0/0",
            "4+5/0",
            "255+255/0",
            "4+2",
            "4/0",
        ] {
            assert!(text.parse::<Shard>().is_err(), "{text}");
        }
    }
}
