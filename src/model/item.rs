//! Computes the 16-byte digest, called an item, that represents a blob's metadata record during
//! anti-entropy.
//!
//! An item is a keyed 64-bit hash of the blob's GUID, followed by a keyed 64-bit hash of the
//! record's versions. Equal items mean equal records, unless two hashes collide. A collision hides
//! a difference only until the record changes again. The hash keys are derived from the cluster
//! name, so the items of different clusters are unrelated.

pub mod sketch;

use self::sketch::SketchHasher;
use crate::ids::{BlobId, first_eight};
use crate::record::Record;
use crate::record::json;
use crate::version::vector_clock::VectorClock;
use crate::version::{Content, Payload, Version};

/// The keyed hash of a GUID. Records are ordered by it, so a node finds the record of an item with
/// one seek.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// Returns which of the 256 partitions this hash belongs to. That is its top byte.
    pub fn partition(self) -> u8 {
        self.0.to_be_bytes()[0]
    }

    /// Returns the first key hash of a partition.
    pub fn first_of(partition: u8) -> Self {
        Self(u64::from(partition) << 56)
    }

    /// Returns the last key hash of a partition.
    pub fn last_of(partition: u8) -> Self {
        Self(Self::first_of(partition).0 | (u64::MAX >> 8))
    }
}

/// Where a record stands in the order of all records: by the hash of its GUID, then by the GUID
/// itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordKey {
    /// The keyed hash of the GUID.
    pub hash: KeyHash,
    /// The GUID.
    pub blob: BlobId,
}

/// The keyed hash of a record's live versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateHash(pub u64);

/// One record in the set that two nodes compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Item {
    /// The hash of its GUID.
    pub key: KeyHash,
    /// The hash of its live versions.
    pub state: StateHash,
}

impl Item {
    /// Returns this item as one number, with the key in the upper half.
    pub fn bits(self) -> u128 {
        (u128::from(self.key.0) << 64) | u128::from(self.state.0)
    }

    /// Splits the result of [`Self::bits`] into an item again.
    pub fn from_bits(bits: u128) -> Self {
        let bytes = bits.to_be_bytes();
        let key = u64::from_be_bytes(std::array::from_fn(|index| bytes[index]));
        let state = u64::from_be_bytes(std::array::from_fn(|index| bytes[8 + index]));
        Self {
            key: KeyHash(key),
            state: StateHash(state),
        }
    }
}

/// Makes items with the hash keys of a cluster.
#[derive(Debug, Clone)]
pub struct ItemHasher {
    guid_key: [u8; 32],
    state_key: [u8; 32],
    sketch: SketchHasher,
}

impl ItemHasher {
    /// Creates the hasher for the cluster with the name `cluster`.
    pub fn new(cluster: &str) -> Self {
        Self {
            guid_key: blake3::derive_key(
                "gossip-cdn v1 item: hash of the GUID",
                cluster.as_bytes(),
            ),
            state_key: blake3::derive_key(
                "gossip-cdn v1 item: hash of the live versions",
                cluster.as_bytes(),
            ),
            sketch: SketchHasher::new(cluster),
        }
    }

    /// Returns the hasher for sketches of this cluster's items.
    pub fn sketch(&self) -> &SketchHasher {
        &self.sketch
    }

    /// Returns the key of the record of `blob`.
    pub fn key(&self, blob: BlobId) -> RecordKey {
        let hash = blake3::keyed_hash(&self.guid_key, blob.0.as_bytes());
        RecordKey {
            hash: KeyHash(first_eight(&hash)),
            blob,
        }
    }

    /// Returns the hash of everything in a record that all nodes must agree on.
    pub fn state(&self, record: &Record) -> StateHash {
        let mut hasher = blake3::Hasher::new_keyed(&self.state_key);
        for version in record.versions() {
            hash_version(&mut hasher, version);
        }
        StateHash(first_eight(&hasher.finalize()))
    }

    /// Returns the item that stands for a record when two nodes compare their sets of records: a
    /// hash of its GUID, and a hash of its versions.
    pub fn item(&self, blob: BlobId, record: &Record) -> Item {
        Item {
            key: self.key(blob).hash,
            state: self.state(record),
        }
    }

    /// Hashes other data that the nodes of this cluster compare, such as member lists.
    pub fn fingerprint(&self, bytes: &[u8]) -> u64 {
        first_eight(&blake3::keyed_hash(&self.state_key, bytes))
    }
}

/// Hashes a version, except for the SHA-256 of its payload. Every field has a fixed length or
/// follows its length, so no two records hash the same bytes.
pub(crate) fn hash_version(hasher: &mut blake3::Hasher, version: &Version) {
    // The pattern names every field, so that a new one cannot be forgotten.
    let Version {
        stamp,
        writer,
        content,
        clock,
        shares_second,
        archive,
        heir,
        leader,
        signature,
        more,
    } = version;
    hasher.update(&stamp.0.to_le_bytes());
    hasher.update(writer.0.as_bytes());
    hash_clock(hasher, clock);
    hasher.update(&[u8::from(*shares_second)]);
    hash_content(hasher, content);

    hash_field(hasher, archive.as_ref().map(json::to_bytes));
    hash_field(hasher, heir.as_ref().map(json::to_bytes));
    hash_field(hasher, leader.map(|node| node.0));
    hash_field(hasher, signature.as_ref().map(|signature| signature.0));
    hash_field(hasher, (!more.is_empty()).then(|| json::to_bytes(more)));

    // Most versions have no list of blocks. Their hashes leave the field out, which saves time for
    // small files.
    if let Some(payload) = content.payload()
        && !payload.list.is_empty()
    {
        hash_field(hasher, Some(payload.list.pack()));
    }
}

/// Hashes the number of entries in `clock`, and then the entries.
fn hash_clock(hasher: &mut blake3::Hasher, clock: &VectorClock) {
    hasher.update(&(clock.iter().len() as u64).to_le_bytes());
    for (node, stamp) in clock.iter() {
        hasher.update(node.0.as_bytes());
        hasher.update(&stamp.0.to_le_bytes());
    }
}

/// Hashes `content`, except for the SHA-256 and the list of blocks of a payload.
fn hash_content(hasher: &mut blake3::Hasher, content: &Content) {
    let has_payload = content.payload().is_some();
    hasher.update(&[u8::from(has_payload)]);

    if let Content::Payload(payload) = content {
        // The pattern names every field, so that a new one cannot be forgotten.
        let Payload {
            hash,
            sha256: _,
            size,
            list: _,
            media_type,
            kind,
            encryption,
        } = payload;
        hasher.update(&hash.0);
        hasher.update(&size.to_le_bytes());
        hash_field(hasher, Some(media_type));
        let fields = if payload.is_encrypted() {
            json::to_bytes(&(kind, encryption))
        } else {
            json::to_bytes(kind)
        };
        hash_field(hasher, Some(fields));
    } else if content.is_tombstone() {
        hash_field(hasher, None::<&[u8]>);
    } else {
        hash_field(hasher, Some(json::to_bytes(content)));
    }
}

/// Hashes an optional field of any length: a byte that says whether it is present, then its length
/// and its bytes.
fn hash_field(hasher: &mut blake3::Hasher, field: Option<impl AsRef<[u8]>>) {
    let Some(field) = field else {
        hasher.update(&[0]);
        return;
    };
    let bytes = field.as_ref();
    hasher.update(&[1]);
    hasher.update(&(bytes.len() as u64).to_le_bytes());
    hasher.update(bytes);
}

/// Returns the smallest record key that has `hash`.
pub fn first_key(hash: KeyHash) -> RecordKey {
    RecordKey {
        hash,
        blob: BlobId(uuid::Uuid::nil()),
    }
}

/// Returns the smallest record key that is greater than `key`; `None` if there is none.
pub fn next_key(key: RecordKey) -> Option<RecordKey> {
    if let Some(next_guid) = key.blob.0.as_u128().checked_add(1) {
        return Some(RecordKey {
            hash: key.hash,
            blob: BlobId(uuid::Uuid::from_u128(next_guid)),
        });
    }
    let next_hash = key.hash.0.checked_add(1)?;
    Some(first_key(KeyHash(next_hash)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{node, payload, write};

    #[test]
    fn an_item_changes_with_everything_that_nodes_must_agree_on() {
        let hasher = ItemHasher::new("a");
        let blob = BlobId(uuid::Uuid::from_u128(1));
        let version = write(&Record::default(), node(1), 5, payload(1));
        let item = |change: fn(&mut Version)| {
            let mut version = version.clone();
            change(&mut version);
            hasher.item(blob, &Record::from(vec![version]))
        };
        let same = item(|_| ());
        assert_eq!(same, item(|_| ()));
        assert_ne!(same, item(|version| version.stamp.0 += 1));
        assert_ne!(
            same,
            item(|version| version.clock.include(node(2), crate::stamp::Stamp(1)))
        );
        assert_ne!(same, item(|version| version.content = payload(2)));
        assert_ne!(same, item(|version| version.content = Content::Tombstone));
        assert_ne!(
            same,
            item(|version| drop(version.more.insert("name".into(), "text".into())))
        );
        assert_ne!(
            same.key,
            hasher
                .item(BlobId(uuid::Uuid::from_u128(2)), &Record::default())
                .key
        );
        assert_ne!(
            same.key,
            ItemHasher::new("b").item(blob, &Record::default()).key,
            "clusters are unrelated"
        );
    }
}
