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
    /// All its bytes.
    Whole,
    /// One shard.
    Shard(Shard),
}

impl Code {
    /// `None` if a number is out of its range.
    pub fn new(data: u8, parity: u8) -> Option<Self> {
        ((2..=16).contains(&data) && (1..=4).contains(&parity)).then_some(Self { data, parity })
    }

    /// How many shards it takes to read a block.
    pub fn data(self) -> usize {
        self.data.into()
    }

    /// How many shards may be lost.
    pub fn parity(self) -> usize {
        self.parity.into()
    }

    /// How many shards a block has.
    pub fn width(self) -> usize {
        self.data() + self.parity()
    }

    /// All shards, in the order of their indexes.
    pub fn shards(self) -> impl Iterator<Item = Shard> {
        (0..self.data + self.parity).map(move |index| Shard { code: self, index })
    }

    /// Whether a block of so many bytes is large enough.
    pub fn applies_to(self, size: u64) -> bool {
        size >= MIN_SHARD * u64::from(self.data)
    }

    /// A little more than the size of a shard of such a block, in bytes.
    pub fn shard_size(self, size: u64) -> u64 {
        let share = size / u64::from(self.data);
        share + share / 64
    }
}

impl Shard {
    /// Its code.
    pub fn code(self) -> Code {
        self.code
    }

    /// Its place among the shards of its code.
    pub fn index(self) -> usize {
        self.index.into()
    }

    /// The numbers of data and parity shards, and its index.
    pub fn to_bytes(self) -> [u8; 3] {
        [self.code.data, self.code.parity, self.index]
    }

    /// The reverse of [`Self::to_bytes`].
    pub fn from_bytes([data, parity, index]: [u8; 3]) -> Option<Self> {
        Code::new(data, parity)?.shards().nth(index.into())
    }
}

impl Piece {
    /// The shard, if it is one.
    pub fn shard(self) -> Option<Shard> {
        if let Self::Shard(shard) = self {
            Some(shard)
        } else {
            None
        }
    }
}

/// Whether a record with these blocks lets its blocks be coded: it is the founder's, and no part
/// of a release.
pub fn allows_coding<'a>(blob: BlobId, payloads: impl IntoIterator<Item = &'a Payload>) -> bool {
    blob.owner() == Some(OwnerId::FOUNDER)
        && !payloads
            .into_iter()
            .filter_map(Payload::object)
            .any(Object::is_of_release)
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

impl FromStr for Code {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let code = text
            .split_once('+')
            .and_then(|(data, parity)| Self::new(data.parse().ok()?, parity.parse().ok()?));
        code.ok_or_else(|| {
            NameError::new(
                text,
                "a code such as 4+2, with 2 to 16 data shards and 1 to 4 parity shards",
            )
        })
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
        let shard = text
            .split_once('/')
            .and_then(|(code, index)| code.parse::<Code>().ok()?.shards().nth(index.parse().ok()?));
        shard.ok_or_else(|| NameError::new(text, "a shard such as 4+2/0"))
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
