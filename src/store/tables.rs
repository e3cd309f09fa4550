//! The database schema: the names of the tables, and the layout of their keys and values.
//!
//! 1. Every table is defined here and nowhere else.
//! 2. A table's name includes the version of its layout. A new layout gets a new table, so old rows
//!    are never misread. The old table keeps its number and its definition, because the journals
//!    and the dumps of earlier releases have its rows. A new table needs a step in
//!    [`crate::folder::formats`].
//! 3. Keys sort by their bytes. Numbers in keys are big-endian, so they sort numerically.

pub(super) mod digest;
pub(super) mod encoding;
pub(super) mod events;
mod hidden;
pub(super) mod indexes;
pub(super) mod inline;
pub(super) mod retained;
pub(super) mod returned;
pub(super) mod rows;
pub(super) mod sizes;
pub(super) mod summary;
mod unfinished;

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use gossip_cdn_protocol::log::outcome::{Pin, RequestId};
use gossip_cdn_protocol::model::item::{KeyHash, RecordKey};
use gossip_cdn_protocol::model::record::floors::Floor;
use gossip_cdn_protocol::{BlobId, ContentHash, Stamp};
use redb::{
    Error, Key, ReadTransaction, ReadableTable as _, TableDefinition, Value, WriteTransaction,
};
use uuid::Uuid;

use crate::remote::ObjectName;
use crate::view::View;

/// A [`RecordKey`]: 8 bytes of hash, 16 of GUID.
pub(super) type KeyBytes = [u8; 24];
/// A stamp of 8 bytes and a GUID of 16.
pub(super) type StampBytes = [u8; 24];
/// A reference from a record to a block: the block's hash and the record's key.
pub(super) type ReferenceBytes = [u8; 56];
/// A record key, the hash waited for, the hash retained.
pub(super) type RetainedBytes = [u8; 88];

/// A table of the database, with the number by which the journal refers to it.
#[derive(Clone, Copy)]
pub(super) struct StoreTable<K: Key + 'static, V: Value + 'static> {
    /// Its number in the journal.
    pub(super) number: u8,
    /// Its name and types in the database.
    pub(super) definition: TableDefinition<'static, K, V>,
}

/// A key with its value, both as the database encodes them. Without a value the row is deleted.
pub(super) type Row = (Bytes, Option<Bytes>);

/// A callback that gets the number of a table, and the encoded key and value of one of its rows.
type Visitor<'a> = &'a mut dyn FnMut(u8, &[u8], &[u8]) -> std::io::Result<()>;

/// A callback that gets the encoded key and value of a row, and says whether it wants the next one.
type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> std::io::Result<ControlFlow<()>>;

/// Names every table once, with what the journal and the database need to know of it.
macro_rules! tables {
    ($(
        $(#[$meaning:meta])*
        $number:literal $name:ident: $key:ty => $value:ty, $layout:literal;
    )*) => {
        $(
            $(#[$meaning])*
            pub(super) const $name: StoreTable<$key, $value> = StoreTable {
                number: $number,
                definition: TableDefinition::new($layout),
            };
        )*

        /// How many tables there are. Their numbers begin at 0.
        pub(super) const COUNT: usize = [$($number),*].len();

        /// Creates the tables that do not exist.
        pub(super) fn make(transaction: &WriteTransaction) -> Result<(), Error> {
            $(transaction.open_table($name.definition)?;)*
            Ok(())
        }

        /// Fails if a table is missing. An empty replacement would hide that its rows are lost.
        pub(super) fn require_all(transaction: &ReadTransaction) -> Result<(), Error> {
            $(transaction.open_table($name.definition)?;)*
            Ok(())
        }

        /// The numbers of all tables.
        pub(super) const NUMBERS: [u8; COUNT] = [$($number),*];

        /// Passes the rows of the table with this number to `visitor` in the order of their keys,
        /// until it breaks. Begins after the key `after`, if that is given.
        pub(super) fn visit_after(
            view: &View,
            number: u8,
            after: Option<&[u8]>,
            visitor: RowVisitor<'_>,
        ) -> Result<(), Error> {
            match number {
                $($number => visit_table(view, $name, after, visitor),)*
                _ => Err(Error::Corrupted(
                    "a read refers to an unknown database table".to_owned(),
                )),
            }
        }

        /// Writes `rows`, which are sorted by key, into the table with this number.
        pub(super) fn put(
            number: u8,
            transaction: &WriteTransaction,
            rows: &mut dyn Iterator<Item = Row>,
        ) -> Result<(), Error> {
            match number {
                $($number => put_into(transaction, $name.definition, rows),)*
                _ => Err(Error::Corrupted(
                    "the journal refers to an unknown database table".to_owned(),
                )),
            }
        }
    };
}

tables! {
    /// Record key to the row of the record: see [`encoding`].
    0 RECORDS: &[u8; 24] => &[u8], "records_v4";
    /// Live blobs by the stamp of their winner.
    1 NEWEST: &[u8; 24] => (), "live_by_stamp_v1";
    /// Live blobs by the file name of their winner, and by the words in it: see [`indexes`]. Blobs
    /// without a name have the empty one.
    2 NAMES: &[u8] => (), "live_by_name_v3";
    /// Live blobs by GUID.
    3 IDS: &[u8; 16] => (), "live_by_id_v1";
    /// Deleted blobs by the stamp of their tombstone.
    4 TOMBSTONES: &[u8; 24] => (), "tombstones_by_stamp_v1";
    /// Blobs with several live versions, deleted or not, by the stamp of their winner.
    5 CONFLICTS: &[u8; 24] => (), "conflicts_by_stamp_v1";
    /// The blocks that are here, by hash, with their size. Blocks of up to
    /// [`super::INLINE_MAX`] bytes are in [`INLINE`], larger ones in files.
    6 BLOCKS: &[u8; 32] => u64, "blocks_v1";
    /// The last bytes of each small block, after its [`SLICES`]: see [`inline`].
    7 INLINE: &[u8; 32] => &[u8], "inline_v1";
    /// Every reference from a record to a block, by hash and record key. The value is true if a
    /// live version names the block, and false if the record only retains it.
    8 REFERENCES: &[u8; 56] => bool, "owners_v1";
    /// Blocks of covered versions, retained until other bytes are here. The key is the record
    /// key, the hash waited for, and the hash retained.
    9 RETAINED: &[u8; 88] => (), "retained_v1";
    /// Blocks here that no record refers to: uploads whose record is still on its way. Swept at
    /// start.
    10 UNREFERENCED: &[u8; 32] => (), "unowned_v1";
    /// Blocks that live versions name and that are not here, with their size and a record that
    /// names them.
    11 MISSING: &[u8; 32] => (u64, &[u8; 24]), "missing_v1";
    /// Blocks whose copy or shard here was damaged.
    12 DAMAGED: &[u8; 32] => (), "damaged_v1";
    /// Members by node id, as JSON.
    13 MEMBERS: &[u8; 16] => &[u8], "members_v1";
    /// Single values: see the constants below.
    14 META: &str => &[u8], "meta_v1";
    /// The logs that the node ever belonged to, by id. For this and all following tables see
    /// [`super::log::rows`].
    15 LOGS: &[u8; 16] => &[u8], "histories_v1";
    /// Decided slots, and after them the accepted ones.
    16 SLOTS: &[u8; 24] => &[u8], "slots_v2";
    /// Kept messages that are not delivered.
    17 KEPT: &[u8; 41] => &[u8], "kept_v2";
    /// Delivered messages, by index.
    18 PLACES: &[u8; 24] => &[u8], "places_v2";
    /// The delivery index of each delivered message, by its id.
    19 INDEXES: &[u8; 41] => u64, "indexes_v2";
    /// The first index delivered from each slot.
    20 FIRSTS: &[u8; 24] => u64, "firsts_v2";
    /// The sequence delivered last of each sender and channel.
    21 LAST: &[u8; 33] => u64, "last_v2";
    /// The chained hash at each decided slot.
    22 CHAIN: &[u8; 24] => &[u8; 32], "chain_v1";
    /// Live objects by owner, bucket and key: see [`super::objects`].
    23 OBJECTS: &[u8] => &[u8], "objects_v1";
    /// The pins of undecided writes: the hash and the request, with the log and the period.
    24 PINS: &[u8; 64] => (&[u8; 16], u64), "pins_v1";
    /// The decided slots in [`SLOTS`] that hold outcomes of writes.
    25 TAIL: &[u8; 24] => (), "tail_v1";
    /// The blocks here that are cache, with their size. All others are kept.
    26 CACHE: &[u8; 32] => u64, "cache_v1";
    /// Kept blocks that wait to be sent to the remote tier, with the serial of their object.
    27 UNSENT: &[u8; 32] => u64, "unsent_v1";
    /// Kept blocks that the remote tier has, with the serial of their object.
    28 OFFLOADED: &[u8; 32] => u64, "vaulted_v1";
    /// Offloaded blocks that have a file too, with their size.
    29 SPARE: &[u8; 32] => u64, "spare_v1";
    /// Objects that wait to be deleted from the remote tier: hash and serial.
    30 UNDELETED: &[u8; 40] => (), "undeleted_v1";
    /// The objects and bytes of each bucket, by owner and name: see
    /// [`crate::objects::bucket_usage`].
    31 BUCKET_USAGE: &[u8] => (i128, i128), "bucket_usage_v1";
    /// The covered version of each block in [`RETAINED`], by record key and hash: see
    /// [`retained`].
    32 RETAINED_VERSIONS: &[u8; 56] => &[u8], "retained_versions_v1";
    /// The first bytes of small blocks, by hash and number: see [`inline`].
    33 SLICES: &[u8; 33] => &[u8], "slices_v1";
    /// The archived versions of objects, by owner, bucket, key and age: see
    /// [`super::objects::versions`].
    34 ARCHIVE: &[u8] => &[u8], "archive_v1";
    /// What may expire, by its due time: see [`super::objects::schedule`].
    35 SCHEDULE: &[u8] => (), "schedule_v1";
    /// The disk and the serial of each block file: see [`super::disks::Location`].
    36 LOCATIONS: &[u8; 32] => (u64, u64), "locations_v1";
    /// Blocks whose garbage collection is deferred.
    37 DEFERRED: &[u8; 32] => (), "deferred_v1";
    /// The live records of unfinished uploads and of their parts: see [`unfinished`].
    38 UNFINISHED: &[u8; 38] => (), "unfinished_v1";
    /// This node's shards, by block, code and index, each with the hash of its file. A row outlasts
    /// the loss of that file.
    39 SHARDS: &[u8; 35] => &[u8; 32], "shards_v1";
    /// This node's shards by the hash of their file, each with its block and the hashes of all
    /// shards of its code: see [`super::shards`].
    40 SHARD_FILES: &[u8; 32] => (&[u8; 32], &[u8]), "shard_files_v1";
    /// The batches of bucket events that wait for their delivery: see [`events`].
    41 EVENTS: &[u8] => (), "events_v2";
    /// The tombstones that a floor may remove, by their log, their stamp and their GUID.
    42 COLLECTABLE: &[u8; 40] => (), "collectable_v1";
    /// The entries of the trash, by queue and number: see [`super::trash::rows`].
    43 TRASH: &[u8; 14] => &[u8], "trash_v1";
    /// The summary of the records in a large database: see [`summary`].
    44 SUMMARY: u8 => &[u8], "summary_v1";
    /// The GUIDs of the stored links.
    45 LINKS: &[u8; 16] => (), "links_v1";
    /// Blocks whose bytes stay although they are not in [`BLOCKS`], as JSON: see
    /// [`super::suspects`].
    46 SUSPECTS: &[u8; 32] => &[u8], "suspects_v1";
    /// The objects that were deleted and have returned, by record key: see [`returned`].
    47 RETURNED: &[u8; 24] => (), "returned_v1";
    /// The keys of the listed entries in [`TRASH`], by name and owner.
    48 TRASH_NAMES: &[u8] => &[u8; 14], "trash_names_v1";
    /// The running time at which each entry expires, followed by its key in [`TRASH`].
    49 TRASH_EXPIRIES: &[u8; 22] => (), "trash_expiries_v1";
    /// The blocks of the entries in [`TRASH`], each with the number of its entries.
    50 TRASH_REFERENCES: &[u8; 32] => u64, "trash_references_v1";
    /// The pieces that only the trash needs: the size, the disk unless the piece is in the remote
    /// tier, and whether it is a shard.
    51 TRASHED: &[u8; 32] => (u64, Option<u64>, bool), "trashed_v1";
    /// The encrypted files, by owner, size, stamp and GUID: see [`sizes`].
    52 ENCRYPTED_SIZES: &[u8; 36] => (), "encrypted_sizes_v1";
    /// The keys of the listed entries in [`TRASH`] that were private, by owner, size and stamp: see
    /// [`sizes`].
    53 TRASH_SIZES: &[u8; 34] => (), "trash_sizes_v1";
    /// The GUIDs of the batches of the audit trail.
    54 AUDIT: &[u8; 16] => (), "audit_v1";
}

/// Visits all rows in the order of their tables and keys, except those of the `omitted` tables.
/// Skips a table that does not exist, as in a database that is not converted yet.
pub(super) fn visit(view: &View, omitted: &[u8], visitor: Visitor<'_>) -> Result<(), Error> {
    for number in NUMBERS {
        if omitted.contains(&number) {
            continue;
        }
        let visited = visit_after(view, number, None, &mut |key, value| {
            visitor(number, key, value).map(ControlFlow::Continue)
        });
        if !matches!(visited, Err(Error::TableDoesNotExist(_))) {
            visited?;
        }
    }
    Ok(())
}

/// Calls `visitor` for the rows of `table` after the key `after`, until it breaks.
fn visit_table<K: Key, V: Value>(
    view: &View,
    table: StoreTable<K, V>,
    after: Option<&[u8]>,
    visitor: RowVisitor<'_>,
) -> Result<(), Error> {
    let start = match after {
        Some(key) => Bound::Excluded(K::from_bytes(key)),
        None => Bound::Unbounded,
    };
    for row in view.range(table, (start, Bound::Unbounded))? {
        let (key, value) = row?;
        let flow = visitor(
            K::as_bytes(&key.value()).as_ref(),
            V::as_bytes(&value.value()).as_ref(),
        )?;
        if flow.is_break() {
            break;
        }
    }
    Ok(())
}

/// Writes `rows` into one table. A row without a value is removed.
fn put_into<K: Key, V: Value>(
    transaction: &WriteTransaction,
    definition: TableDefinition<'static, K, V>,
    rows: &mut dyn Iterator<Item = Row>,
) -> Result<(), Error> {
    let mut table = transaction.open_table(definition)?;
    for (key, value) in rows {
        match value {
            Some(value) => table.insert(K::from_bytes(&key), V::from_bytes(&value))?,
            None => table.remove(K::from_bytes(&key))?,
        };
    }
    Ok(())
}

/// In [`META`]: the format of the tables, JSON: see [`crate::folder::formats`].
pub(super) const FORMAT: &str = "format";
/// In [`META`]: the Ed25519 seed, 32 bytes.
pub(super) const SECRET: &str = "secret";
/// In [`META`]: the keys of the node's owner, JSON.
pub(super) const OWNER_SECRETS: &str = "owner-secrets";
/// In [`META`]: the public key of the last secret under which the folder had plain keys, JSON.
pub(super) const EXPOSED_UNDER: &str = "exposed-under";
/// In [`META`]: the incarnation, JSON.
pub(super) const INCARNATION: &str = "incarnation";
/// In [`META`]: the node's place in a closed network, JSON.
pub(super) const CREDENTIALS: &str = "admission";
/// In [`META`]: the addresses that were introduced by hand and never answered, JSON.
pub(super) const CONTACTS: &str = "contacts";
/// In [`META`]: the ids that the node's data had before its restores, oldest first, JSON.
pub(super) const FORMER_IDS: &str = "former-ids";
/// In [`META`]: the ledger of access keys, JSON.
pub(super) const LEDGER: &str = "access-keys";
/// In [`META`]: the last time that the node has seen, and its doubts about it, JSON.
pub(super) const TIME: &str = "time";
/// In [`META`]: the floors of the logs, JSON.
pub(super) const FLOORS: &str = "floors";
/// In [`META`]: the floors up to which the node was complete when it left its earlier logs, JSON.
pub(super) const FORMER_FLOORS: &str = "former-floors";
/// In [`META`]: the emptyings of the trash that the node has learned of, JSON.
pub(super) const EMPTYINGS: &str = "emptyings";
/// In [`META`]: the layout, JSON.
pub(super) const LAYOUT: &str = "layout";
/// In [`META`]: the counters of [`super::Usage`], JSON.
pub(super) const USAGE: &str = "usage";

/// In [`META`]: the id of the log that the node belongs to, JSON.
pub(super) const LOG: &str = "history";

/// In [`META`]: the key of the journal's checksums, 32 bytes.
pub(super) const JOURNAL_KEY: &str = "journal_key";
/// In [`META`]: the sequence of the first journal record that the tables lack, 8 bytes.
pub(super) const JOURNALED: &str = "journaled";

/// In [`META`]: the progress of the scrub, JSON.
pub(super) const SCRUB: &str = "scrub";

/// Encodes a record key.
pub(super) fn key_bytes(key: RecordKey) -> KeyBytes {
    join(&key.hash.0.to_be_bytes(), key.blob.0.as_bytes())
}

/// Decodes a record key.
pub(super) fn key_of(bytes: &KeyBytes) -> RecordKey {
    let (hash, blob) = halves::<8, 16>(bytes);
    RecordKey {
        hash: KeyHash(u64::from_be_bytes(hash)),
        blob: BlobId(Uuid::from_bytes(blob)),
    }
}

/// Returns the least and the greatest key of the records whose key hashes are from `first` to
/// `last`.
pub(super) fn record_bounds(first: KeyHash, last: KeyHash) -> (KeyBytes, KeyBytes) {
    let least = RecordKey {
        hash: first,
        blob: BlobId(Uuid::nil()),
    };
    let greatest = RecordKey {
        hash: last,
        blob: BlobId(Uuid::max()),
    };
    (key_bytes(least), key_bytes(greatest))
}

/// Returns the key of a blob in an index by stamp.
pub(super) fn stamp_bytes(stamp: Stamp, blob: BlobId) -> StampBytes {
    join(&stamp.0.to_be_bytes(), blob.0.as_bytes())
}

/// Returns the blob in a key of an index by stamp.
pub(super) fn stamp_blob(bytes: &StampBytes) -> BlobId {
    let (_stamp, blob) = halves::<8, 16>(bytes);
    BlobId(Uuid::from_bytes(blob))
}

/// Returns the key of a tombstone in [`COLLECTABLE`]. `floor` is the lowest floor that removes the
/// tombstone.
pub(super) fn collectable_bytes(floor: Floor, blob: BlobId) -> [u8; 40] {
    join(floor.log.0.as_bytes(), &stamp_bytes(floor.stamp, blob))
}

/// Returns the stamp and the blob in a key of [`COLLECTABLE`].
pub(super) fn collectable_of(bytes: &[u8; 40]) -> (Stamp, BlobId) {
    let (_log, stamp_and_blob) = halves::<16, 24>(bytes);
    let (stamp, blob) = halves::<8, 16>(&stamp_and_blob);
    (
        Stamp(u64::from_be_bytes(stamp)),
        BlobId(Uuid::from_bytes(blob)),
    )
}

/// Returns the key of the reference from the record `key` to the block `hash`.
pub(super) fn reference_key(hash: ContentHash, key: &KeyBytes) -> ReferenceBytes {
    join(&hash.0, key)
}

/// Returns the key of the record that holds a reference.
pub(super) fn referrer_key(bytes: &ReferenceBytes) -> KeyBytes {
    let (_hash, record) = halves::<32, 24>(bytes);
    record
}

/// Returns the least and the greatest key that a reference to the block `hash` can have.
pub(super) fn reference_bounds(hash: ContentHash) -> (ReferenceBytes, ReferenceBytes) {
    (join(&hash.0, &[0; 24]), join(&hash.0, &[u8::MAX; 24]))
}

/// Returns the key of the row by which the record `key` retains the block `hash` until `awaited`
/// has arrived.
pub(super) fn retained_bytes(
    key: &KeyBytes,
    awaited: ContentHash,
    hash: ContentHash,
) -> RetainedBytes {
    join(&retained_prefix(key, awaited), &hash.0)
}

/// Returns the retained block in a key of [`RETAINED`].
pub(super) fn retained_hash(bytes: &RetainedBytes) -> ContentHash {
    let (_prefix, hash) = halves::<56, 32>(bytes);
    ContentHash(hash)
}

/// Returns the hash that is waited for in a key of [`RETAINED`].
pub(super) fn awaited_hash(bytes: &RetainedBytes) -> ContentHash {
    let (prefix, _retained) = halves::<56, 32>(bytes);
    let (_record, awaited) = halves::<24, 32>(&prefix);
    ContentHash(awaited)
}

/// Returns the least and the greatest key of the blocks that the record `key` retains until
/// `awaited` has arrived.
pub(super) fn retained_until_bounds(
    key: &KeyBytes,
    awaited: ContentHash,
) -> (RetainedBytes, RetainedBytes) {
    let prefix = retained_prefix(key, awaited);
    (join(&prefix, &[0; 32]), join(&prefix, &[u8::MAX; 32]))
}

/// Returns the least and the greatest key that the record `key` can have in [`RETAINED`].
pub(super) fn retained_bounds(key: &KeyBytes) -> (RetainedBytes, RetainedBytes) {
    (join(key, &[0; 64]), join(key, &[u8::MAX; 64]))
}

fn retained_prefix(key: &KeyBytes, awaited: ContentHash) -> [u8; 56] {
    join(key, &awaited.0)
}

/// Returns the key in [`PINS`] of the pin that `request` has on the block `hash`.
pub(super) fn pin_bytes(hash: ContentHash, request: RequestId) -> [u8; 64] {
    join(
        &hash.0,
        &join::<32>(request.blob.0.as_bytes(), request.name.as_bytes()),
    )
}

/// Decodes a row of [`PINS`]. A pin promises to keep a block until an ordered write is decided. Its
/// key is the block's hash and the id of the write, and its value is the id of the `log` and the
/// `period`.
pub(super) fn pin_of(key: &[u8; 64], log: &[u8; 16], period: u64) -> Pin {
    let (hash, request) = halves::<32, 32>(key);
    let (blob, name) = halves::<16, 16>(&request);
    let request = RequestId {
        blob: BlobId(Uuid::from_bytes(blob)),
        name: Uuid::from_bytes(name),
    };
    Pin {
        hash: ContentHash(hash),
        request,
        log: Uuid::from_bytes(*log),
        period,
    }
}

/// Returns the least and the greatest key that a pin of the block `hash` can have.
pub(super) fn pin_bounds(hash: ContentHash) -> ([u8; 64], [u8; 64]) {
    (join(&hash.0, &[0; 32]), join(&hash.0, &[u8::MAX; 32]))
}

/// Returns the key in [`UNDELETED`] of an object in the remote tier.
pub(super) fn undeleted_key(name: ObjectName) -> [u8; 40] {
    join(&name.hash.0, &name.serial.to_be_bytes())
}

/// Decodes a key of [`UNDELETED`].
pub(super) fn undeleted_name(bytes: &[u8; 40]) -> ObjectName {
    let (hash, serial) = halves::<32, 8>(bytes);
    ObjectName {
        hash: ContentHash(hash),
        serial: u64::from_be_bytes(serial),
    }
}

/// Decodes a value that is stored as JSON.
pub(super) fn from_json<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(bytes)
        .map_err(|error| Error::Corrupted(format!("a database row contains invalid JSON: {error}")))
}

/// Returns `head`, followed by `value` as JSON.
pub(super) fn to_json(head: &[u8], value: &impl serde::Serialize) -> Result<Vec<u8>, Error> {
    let mut bytes = head.to_vec();
    serde_json::to_writer(&mut bytes, value)
        .map_err(|error| Error::Corrupted(format!("cannot encode a value as JSON: {error}")))?;
    Ok(bytes)
}

/// Returns the sequence number of the first journal record that the tables lack.
pub(super) fn journaled(transaction: &ReadTransaction) -> Result<u64, Error> {
    let meta = transaction.open_table(META.definition)?;
    let Some(row) = meta.get(JOURNALED)? else {
        return Ok(0);
    };
    let bytes = row.value().try_into().map_err(|_| {
        Error::Corrupted("the journal's sequence number is not 8 bytes long".to_owned())
    })?;
    Ok(u64::from_be_bytes(bytes))
}

/// Notes that the tables have all journal records before `sequence`.
pub(super) fn note_journaled(transaction: &WriteTransaction, sequence: u64) -> Result<(), Error> {
    transaction
        .open_table(META.definition)?
        .insert(JOURNALED, &sequence.to_be_bytes()[..])?;
    Ok(())
}

/// Concatenates `head` and `tail` into a key of `N` bytes.
pub(super) fn join<const N: usize>(head: &[u8], tail: &[u8]) -> [u8; N] {
    debug_assert_eq!(head.len() + tail.len(), N);
    let mut key = [0; N];
    for (target, byte) in key.iter_mut().zip(head.iter().chain(tail)) {
        *target = *byte;
    }
    key
}

/// Splits a key into its first `A` bytes and its remaining `B` bytes.
pub(super) fn halves<const A: usize, const B: usize>(bytes: &[u8]) -> ([u8; A], [u8; B]) {
    debug_assert_eq!(bytes.len(), A + B);
    let mut head = [0; A];
    let mut tail = [0; B];
    let (first, second) = bytes.split_at(A);
    head.copy_from_slice(first);
    tail.copy_from_slice(second);
    (head, tail)
}
