//! Provides a large initial set of records, such as a million, for simulated disks. Each record is
//! computed on demand from its number.
//!
//! A record needs only 24 bytes of memory, shared by all disks that use the set. All of the records
//! are tombstones, so they have no blocks.

use gossip_cdn_protocol::model::item::{Item, ItemHasher, KeyHash, RecordKey, StateHash};
use gossip_cdn_protocol::{BlobId, Content, NodeId, Record, Stamp, VectorClock, Version};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    hash: u64,
    number: u32,
    state: u64,
}

/// The records that a disk starts with.
#[derive(Debug)]
pub struct Base {
    rows: Vec<Row>,
}

impl Base {
    /// Makes `count` records for the cluster of that name.
    pub fn new(cluster: &str, count: u32) -> Self {
        let hasher = ItemHasher::new(cluster);
        let row = |number| Row {
            hash: hasher.key(blob(number)).hash.0,
            number,
            state: hasher.state(&record(number)).0,
        };
        let mut rows: Vec<Row> = (0..count).map(row).collect();
        rows.sort_unstable();
        Self { rows }
    }

    /// The rows from that hash on.
    fn from(&self, hash: KeyHash) -> &[Row] {
        let start = self.rows.partition_point(|row| row.hash < hash.0);
        self.rows.get(start..).unwrap_or_default()
    }

    /// The record of that key, if it is one of these.
    pub fn record(&self, key: RecordKey) -> Option<Record> {
        let mut same = self
            .from(key.hash)
            .iter()
            .take_while(|row| row.hash == key.hash.0);
        same.find(|row| blob(row.number) == key.blob)
            .map(|row| record(row.number))
    }

    /// The items from `key` on, in the order of their keys. (If two records had the same hash, they
    /// would come in the order of their numbers. No seed has met that.)
    pub fn items(&self, key: RecordKey) -> impl Iterator<Item = (RecordKey, Item)> {
        let item = |row: &Row| {
            let hash = KeyHash(row.hash);
            (
                RecordKey {
                    hash,
                    blob: blob(row.number),
                },
                Item {
                    key: hash,
                    state: StateHash(row.state),
                },
            )
        };
        self.from(key.hash)
            .iter()
            .map(item)
            .filter(move |(found, _)| *found >= key)
    }
}

fn blob(number: u32) -> BlobId {
    let bits = u128::from(number).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835);
    BlobId(uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid())
}

fn record(number: u32) -> Record {
    let writer = NodeId::from_public_key(&[7; 32]);
    let stamp = Stamp(1_700_000_000_000 << 16 | u64::from(number));
    let mut clock = VectorClock::default();
    clock.include(writer, stamp);
    Record::from(vec![Version::new(stamp, writer, Content::Tombstone, clock)])
}
