//! Identifier types for nodes, blobs and blocks. Version ids are in
//! [`crate::version`].
//!
//! Every id has one canonical text form, so that two nodes never store the same thing under
//! different names: GUIDs are lowercase with hyphens, and hashes are lowercase hexadecimal.

mod timeline;

use std::fmt;
use std::str::FromStr;

use uuid::Uuid;

/// A name in the wrong format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{found:?} is not {expected}")]
pub struct NameError {
    found: String,
    expected: &'static str,
}

impl NameError {
    /// Creates the error. Keeps only the first 80 characters of `found`, which is untrusted input.
    pub fn new(found: &str, expected: &'static str) -> Self {
        Self {
            found: found.chars().take(80).collect(),
            expected,
        }
    }
}

const GUID: &str = "a GUID of 32 hexadecimal digits in groups of 8-4-4-4-12, such as \
                    67e55044-10b1-426f-9247-bb680e5fe0c8";

/// The identity of a node: a version 8 UUID made from its public key, stable over restarts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub Uuid);

impl NodeId {
    /// Derives a node id from `public_key`: a UUID of version 8 from the first 16 bytes of the
    /// key's BLAKE3 hash (RFC 9562 section 5.8).
    pub fn from_public_key(public_key: &[u8; 32]) -> Self {
        let hash = blake3::hash(public_key);
        let first_half = std::array::from_fn(|index| hash.as_bytes()[index]);
        Self(uuid::Builder::from_custom_bytes(first_half).into_uuid())
    }
}

/// The GUID under which a blob is stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlobId(pub Uuid);

macro_rules! guid {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.as_hyphenated().fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                // The parser also accepts braces, URNs and text without hyphens, which are of other
                // lengths. Capitals are read (RFC 9562 section 4) but never written.
                match Uuid::try_parse(text) {
                    Ok(uuid) if text.len() == uuid::fmt::Hyphenated::LENGTH => Ok(Self(uuid)),
                    Ok(_) | Err(_) => Err(NameError::new(text, GUID)),
                }
            }
        }

        text_serde!($name);
    };
}

/// Serialises a type as its `Display` text, which `Debug` shows too, and reads it with `FromStr`.
#[macro_export]
macro_rules! text_serde {
    ($name:ident) => {
        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text =
                    <std::borrow::Cow<'de, str> as serde::Deserialize>::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

/// The id of a network. That of a closed one is a UUID of version 7 with the date of its founding,
/// so the id of an older network is smaller. An open network has the id of its first log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NetworkId(pub Uuid);

impl NetworkId {
    /// Creates the id of a network that is founded `millis` milliseconds after 1970.
    pub fn new(millis: u64, random: [u8; 32]) -> Self {
        let bytes: [u8; 10] = std::array::from_fn(|at| random[at]);
        Self(uuid::Builder::from_unix_timestamp_millis(millis, &bytes).into_uuid())
    }
}

guid!(NetworkId);
guid!(NodeId);
guid!(BlobId);

macro_rules! digest {
    ($(#[$doc:meta])* $name:ident, $expected:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; 32]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                // `blake3::Hash` only formats the 32 bytes here, whatever they are.
                f.write_str(&blake3::Hash::from_bytes(self.0).to_hex())
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                match blake3::Hash::from_hex(text) {
                    Ok(hash) if is_lower_hex(text) => Ok(Self(*hash.as_bytes())),
                    Ok(_) | Err(_) => Err(NameError::new(text, $expected)),
                }
            }
        }

        text_serde!($name);
    };
}

digest! {
    /// A BLAKE3 hash, such as the one that names a block.
    ContentHash, "a BLAKE3 hash of 64 lower-case hexadecimal digits"
}

digest! {
    /// The SHA-256 digest of a file, which clients can check (RFC 9530).
    Sha256Digest, "a SHA-256 digest of 64 lower-case hexadecimal digits"
}

digest! {
    /// The Ed25519 public key of a node. The node id is made from it.
    PublicKey, "a public key of 64 lower-case hexadecimal digits"
}

impl PublicKey {
    /// Returns a short number that distinguishes this key from the few others that a network has
    /// had. It is not secure against forgery.
    pub fn fingerprint(self) -> u32 {
        let [a, b, c, d, ..] = self.0;
        u32::from_be_bytes([a, b, c, d])
    }
}

impl ContentHash {
    /// Returns the hash of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self(*blake3::hash(bytes).as_bytes())
    }

    /// Returns the first 16 bytes, which the entity tag shows.
    pub fn tag(&self) -> [u8; 16] {
        std::array::from_fn(|n| self.0[n])
    }
}

/// Returns the first eight bytes of `hash` as a big-endian number.
pub fn first_eight(hash: &blake3::Hash) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}

pub(crate) fn is_lower_hex(text: &str) -> bool {
    text.bytes()
        .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guid_is_written_in_one_way_and_read_in_capitals_too() {
        let guid = "67e55044-10b1-426f-9247-bb680e5fe0c8";
        for spelled in [guid.to_owned(), guid.to_uppercase()] {
            assert_eq!(spelled.parse::<BlobId>().unwrap().to_string(), guid);
        }
        for other in [
            "67e5504410b1426f9247bb680e5fe0c8",
            "{67e55044-10b1-426f-9247-bb680e5fe0c8}",
            "x",
            "",
        ] {
            assert!(other.parse::<BlobId>().is_err(), "{other}");
        }
    }

    #[test]
    fn a_node_id_is_a_version_8_uuid_of_the_key() {
        let id = NodeId::from_public_key(&[7; 32]);
        assert_eq!(id.0.get_version_num(), 8);
        assert_eq!(id, NodeId::from_public_key(&[7; 32]));
        assert_ne!(id, NodeId::from_public_key(&[8; 32]));
    }

    #[test]
    fn names_read_back_as_they_were_written() {
        let hash = ContentHash::of(b"x");
        assert_eq!(hash.to_string().parse(), Ok(hash));
        assert!(
            hash.to_string()
                .to_uppercase()
                .parse::<ContentHash>()
                .is_err()
        );
        assert!("é".repeat(32).parse::<ContentHash>().is_err());
    }
}
