//! The names of what the cache stores.

use serde::{Deserialize, Serialize};

/// The first 16 bytes of a BLAKE3 hash: the name of a URL, a variant, a body or a slice.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub(crate) struct Id(pub(crate) u128);

impl Id {
    /// The hash of a list. Each part is preceded by its length, so that different lists have
    /// different ids.
    pub(crate) fn of(parts: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        let mut hasher = blake3::Hasher::new();
        for part in parts {
            hasher
                .update(&(part.as_ref().len() as u64).to_le_bytes())
                .update(part.as_ref());
        }
        Self(
            hasher
                .finalize()
                .as_bytes()
                .first_chunk()
                .copied()
                .map_or(0, u128::from_le_bytes),
        )
    }

    /// The id of a numbered part of what this id names.
    pub(crate) fn child(self, number: u64) -> Self {
        Self::of([&self.bytes()[..], &number.to_le_bytes()])
    }

    pub(crate) fn bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    /// Half of the id, for tables in memory.
    pub(crate) fn short(self) -> u64 {
        (self.0 >> 64) as u64
    }
}
