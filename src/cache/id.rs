//! The names of what the cache stores.

use serde::{Deserialize, Serialize};

/// The first 16 bytes of a BLAKE3 hash: the name of a URL, a variant, a body or a slice.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub(crate) struct Id(pub(crate) u128);

impl Id {
    /// Hashes a list of byte strings. Each is preceded by its length, so that different lists have
    /// different ids.
    pub(crate) fn of(fields: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        let mut hasher = blake3::Hasher::new();
        for field in fields {
            let field = field.as_ref();
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field);
        }
        let mut prefix = [0; 16];
        prefix.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Self(u128::from_le_bytes(prefix))
    }

    /// Derives a numbered id from this one, for example that of a slice from that of its body.
    pub(crate) fn child(self, number: u64) -> Self {
        Self::of([&self.bytes()[..], &number.to_le_bytes()])
    }

    pub(crate) fn bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    /// Returns the upper half of the id, which is the key for tables in memory.
    pub(crate) fn short(self) -> u64 {
        (self.0 >> 64) as u64
    }
}
