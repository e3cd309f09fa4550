//! The binary encoding of records on disk. Numbers in parentheses are sizes in bytes.
//!
//! A record is the metadata of one blob. It holds the *live* versions, those that no later write
//! has replaced. The *winner* is the version that reads return. The *state hash* is a hash of all
//! live versions.
//!
//! Each version has a *stamp* (a hybrid logical clock timestamp), a *writer* (the node that wrote
//! it) and a vector *clock*.
//!
//! ```text
//! row      state hash (8), then the live versions, the winner first
//! version  stamp (8), writer (16), flags (1), clock, content;
//!          if it has optional fields, a byte that says which, and then those
//! clock    count of entries, then node (16) and stamp (8) of each;
//!          the writer's own entry is omitted if it equals the stamp,
//!          as in every version that a node writes
//! content  nothing for a tombstone;
//!          for a blob: payload, flags (1), optional file name, optional time of expiry;
//!          for an object or a part: payload, then its fields as JSON;
//!          for a delete marker, a bucket, an upload or a system record: its JSON
//! payload  flags (1), optional list of blocks, hash (32), optional SHA-256 (32), size, media type,
//!          the optional encrypted fields as JSON
//! ```
//!
//! Fixed-size integers are big-endian. Counts, sizes and the lengths of strings and JSON are LEB128
//! varints.
//!
//! 1. Every record decodes to exactly what was encoded.
//! 2. Decoding a corrupt row returns an error and never panics. So does a field or a flag that this
//!    release does not know. The memory that it allocates is proportional to the size of the row.
//!
//! For example, a tombstone takes 34 bytes if only one node has ever written the blob.

use std::collections::VecDeque;
use std::sync::Arc;

use gossip_cdn_protocol::model::blocks::BlockList;
use gossip_cdn_protocol::model::signing::Signature;
use gossip_cdn_protocol::model::version::{Blob, PayloadKind};
use gossip_cdn_protocol::wire::{Decode, Encode};
use gossip_cdn_protocol::{
    Content, ContentHash, NodeId, Payload, Record, Sha256Digest, Stamp, VectorClock, Version,
    WallTime,
};
use parking_lot::Mutex;
use redb::Error;
use uuid::Uuid;

// The flags of a version. The lowest three bits are the kind of its content.
const KIND: u8 = 7;
const TOMBSTONE: u8 = 0;
const BLOB: u8 = 1;
const OBJECT: u8 = 2;
const MARKER: u8 = 3;
const BUCKET: u8 = 4;
const PART: u8 = 5;
const UPLOAD: u8 = 6;
const SYSTEM: u8 = 7;
/// The flag of a version whose clock does not have the writer's entry with the version's stamp.
const ODD_CLOCK: u8 = 8;
const SHARES_SECOND: u8 = 16;
const HAS_OPTIONAL_FIELDS: u8 = 32;

// The optional fields of a version, in their order.
const ARCHIVE: u8 = 1;
const LEADER: u8 = 2;
const SIGNATURE: u8 = 4;
const MORE: u8 = 8;
const HEIR: u8 = 16;

// The flags of a payload.
const SHA256: u8 = 1;
const LIST: u8 = 2;
const ENCRYPTED: u8 = 4;

// The flags of a blob.
const FILE_NAME: u8 = 1;
const PUBLIC: u8 = 2;
const EXPIRES: u8 = 4;

/// Rows longer than this many bytes are cached together with their decoded records.
const LONG_ROW: usize = 16 << 10;
/// The settings of a bucket are cached beyond this many bytes, which a policy soon takes.
const LONG_SETTINGS: usize = 1 << 10;
/// The most rows that are cached.
const REMEMBERED: usize = 16;
/// Where a row has the flags of its winner.
const WINNER_FLAGS: usize = 8 + 8 + 16;

/// The long rows that were decoded last, with their records. The record of a large file is read for
/// each of its blocks, and the settings of a bucket several times for each request.
static DECODED: Mutex<VecDeque<Arc<Decoded>>> = Mutex::new(VecDeque::new());

struct Decoded {
    row: Vec<u8>,
    record: Record,
}

/// Encodes a record, whose state hash is `state`.
pub(crate) fn row(state: u64, record: &Record) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(192);
    bytes.extend_from_slice(&state.to_be_bytes());
    for version in record.versions() {
        write_version(&mut bytes, version);
    }
    bytes
}

/// Decodes the row of a record. Long rows are decoded through a small cache.
pub(crate) fn record_of(row: &[u8]) -> Result<Record, Error> {
    let kind = row.get(WINNER_FLAGS).map(|flags| flags & KIND);
    let limit = if kind == Some(BUCKET) {
        LONG_SETTINGS
    } else {
        LONG_ROW
    };
    if row.len() <= limit {
        return decode(row);
    }
    // Clone the pointers, so that the long comparisons do not hold the lock.
    let cached = DECODED.lock().clone();
    if let Some(decoded) = cached.iter().find(|decoded| decoded.row == row) {
        return Ok(decoded.record.clone());
    }

    let decoded = Arc::new(Decoded {
        row: row.to_vec(),
        record: decode(row)?,
    });
    let mut cache = DECODED.lock();
    cache.truncate(REMEMBERED - 1);
    cache.push_front(Arc::clone(&decoded));
    Ok(decoded.record.clone())
}

/// Decodes the row of a record, without the cache.
fn decode(row: &[u8]) -> Result<Record, Error> {
    let mut reader = RowReader(row);
    let _state_hash = reader.array::<8>()?;
    let mut record = Record::default();
    while !reader.is_empty() {
        record.insert(reader.version()?);
    }
    Ok(record)
}

/// Returns the state hash in the row of a record.
pub(crate) fn state_of(row: &[u8]) -> Result<u64, Error> {
    Ok(u64::from_be_bytes(RowReader(row).array()?))
}

/// Appends the encoding of a version. The module's documentation has the layout.
pub(crate) fn write_version(bytes: &mut Vec<u8>, version: &Version) {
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
    let has_usual_clock = clock.iter().any(|entry| entry == (*writer, *stamp));
    let optional = flag(ARCHIVE, archive.is_some())
        | flag(LEADER, leader.is_some())
        | flag(SIGNATURE, signature.is_some())
        | flag(MORE, !more.is_empty())
        | flag(HEIR, heir.is_some());
    let flags = kind_of(content)
        | flag(ODD_CLOCK, !has_usual_clock)
        | flag(SHARES_SECOND, *shares_second)
        | flag(HAS_OPTIONAL_FIELDS, optional != 0);

    bytes.extend_from_slice(&stamp.0.to_be_bytes());
    bytes.extend_from_slice(writer.0.as_bytes());
    bytes.push(flags);
    // In a usual clock, the writer's entry is the stamp, which is already written.
    write_clock(bytes, clock, has_usual_clock.then_some(*writer));
    match content {
        Content::Tombstone => {}
        Content::Payload(payload) => write_payload(bytes, payload),
        Content::DeleteMarker(marker) => write_json(bytes, marker),
        Content::Bucket(settings) => write_json(bytes, settings),
        Content::Upload(upload) => write_json(bytes, upload),
        Content::System(record) => write_json(bytes, record),
    }

    if optional != 0 {
        bytes.push(optional);
    }
    if let Some(archive) = archive {
        write_json(bytes, archive);
    }
    if let Some(leader) = leader {
        bytes.extend_from_slice(leader.0.as_bytes());
    }
    if let Some(signature) = signature {
        bytes.extend_from_slice(&signature.0);
    }
    if !more.is_empty() {
        write_json(bytes, more);
    }
    if let Some(heir) = heir {
        write_json(bytes, heir);
    }
}

/// Appends the entries of a vector clock, preceded by their count. Leaves out the entry of the node
/// `omitted`.
fn write_clock(bytes: &mut Vec<u8>, clock: &VectorClock, omitted: Option<NodeId>) {
    let entries = || clock.iter().filter(|(node, _)| Some(*node) != omitted);
    write_number(bytes, entries().count() as u64);
    for (node, stamp) in entries() {
        bytes.extend_from_slice(node.0.as_bytes());
        bytes.extend_from_slice(&stamp.0.to_be_bytes());
    }
}

/// Returns the number by which the flags of a version name the kind of its content.
fn kind_of(content: &Content) -> u8 {
    match content {
        Content::Tombstone => TOMBSTONE,
        Content::Payload(Payload {
            kind: PayloadKind::Blob(_),
            ..
        }) => BLOB,
        Content::Payload(Payload {
            kind: PayloadKind::Object(_),
            ..
        }) => OBJECT,
        Content::Payload(Payload {
            kind: PayloadKind::Part(_),
            ..
        }) => PART,
        Content::Upload(_) => UPLOAD,
        Content::System(_) => SYSTEM,
        Content::DeleteMarker(_) => MARKER,
        Content::Bucket(_) => BUCKET,
    }
}

/// Returns `bit` if `is_set`, and otherwise zero.
pub(crate) fn flag(bit: u8, is_set: bool) -> u8 {
    if is_set { bit } else { 0 }
}

/// Appends the encoding of a payload, followed by the fields of its kind.
fn write_payload(bytes: &mut Vec<u8>, payload: &Payload) {
    let Payload {
        hash,
        sha256,
        size,
        list,
        media_type,
        kind,
        encryption,
    } = payload;
    bytes.push(
        flag(SHA256, sha256.is_some())
            | flag(LIST, !list.is_empty())
            | flag(ENCRYPTED, payload.is_encrypted()),
    );
    if !list.is_empty() {
        write_with_length(bytes, &list.pack());
    }
    bytes.extend_from_slice(&hash.0);
    if let Some(sha256) = sha256 {
        bytes.extend_from_slice(&sha256.0);
    }
    write_number(bytes, *size);
    write_text(bytes, media_type);
    if payload.is_encrypted() {
        write_json(bytes, encryption);
    }

    match kind {
        PayloadKind::Blob(Blob {
            file_name,
            is_public,
            expires,
        }) => {
            bytes.push(
                flag(FILE_NAME, file_name.is_some())
                    | flag(PUBLIC, *is_public)
                    | flag(EXPIRES, expires.is_some()),
            );
            if let Some(name) = file_name {
                write_text(bytes, name);
            }
            if let Some(expires) = expires {
                write_number(bytes, expires.0);
            }
        }
        PayloadKind::Object(object) => write_json(bytes, object),
        PayloadKind::Part(part) => write_json(bytes, part),
    }
}

fn write_json(bytes: &mut Vec<u8>, value: &impl Encode) {
    write_with_length(bytes, &value.encode());
}

/// Appends a field, preceded by its length.
fn write_with_length(bytes: &mut Vec<u8>, field: &[u8]) {
    write_number(bytes, field.len() as u64);
    bytes.extend_from_slice(field);
}

/// Appends a number as a LEB128 varint: seven bits in each byte, the lowest first. The top bit of a
/// byte says that more bytes follow.
pub(crate) fn write_number(bytes: &mut Vec<u8>, mut number: u64) {
    loop {
        let low_bits = number.to_le_bytes()[0] & 0x7f;
        number >>= 7;
        if number == 0 {
            bytes.push(low_bits);
            return;
        }
        bytes.push(low_bits | 0x80);
    }
}

pub(crate) fn write_text(bytes: &mut Vec<u8>, text: &str) {
    write_with_length(bytes, text.as_bytes());
}

/// Decodes a row field by field. It holds the bytes that have not been read yet.
pub(crate) struct RowReader<'row>(pub(crate) &'row [u8]);

impl<'row> RowReader<'row> {
    /// Returns whether the whole row has been read.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads the next `count` bytes.
    pub(crate) fn take(&mut self, count: usize) -> Result<&'row [u8], Error> {
        let (head, rest) = self
            .0
            .split_at_checked(count)
            .ok_or_else(|| damaged("is truncated"))?;
        self.0 = rest;
        Ok(head)
    }

    /// Reads the next `N` bytes.
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (head, rest) = self
            .0
            .split_first_chunk()
            .ok_or_else(|| damaged("is truncated"))?;
        self.0 = rest;
        Ok(*head)
    }

    /// Reads a byte that is zero for false.
    pub(crate) fn boolean(&mut self) -> Result<bool, Error> {
        let [byte] = self.array()?;
        Ok(byte != 0)
    }

    /// Reads a LEB128 varint: seven bits from each byte, up to the first byte whose top bit is
    /// clear.
    pub(crate) fn number(&mut self) -> Result<u64, Error> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            let bits = u64::from(byte & 0x7f);
            let overflows = bits > u64::MAX >> shift;
            number |= bits << shift;
            let is_last = byte & 0x80 == 0;
            if is_last {
                if overflows {
                    break;
                }
                return Ok(number);
            }
        }
        Err(damaged("has a number that overflows 64 bits"))
    }

    /// Reads a field that is preceded by its length.
    fn with_length(&mut self) -> Result<&'row [u8], Error> {
        let length = usize::try_from(self.number()?).map_err(|_| damaged("is truncated"))?;
        self.take(length)
    }

    fn json<T: Decode>(&mut self) -> Result<T, Error> {
        T::decode(self.with_length()?)
            .map_err(|error| damaged(&format!("has a field that cannot be read: {error}")))
    }

    /// Reads a byte of flags. Fails if any flag other than the `known` flags is set.
    fn flags(&mut self, known: u8) -> Result<u8, Error> {
        let [flags] = self.array()?;
        if flags & !known == 0 {
            Ok(flags)
        } else {
            Err(damaged("has an unknown flag"))
        }
    }

    /// Reads a UTF-8 string that is preceded by its length.
    pub(crate) fn text(&mut self) -> Result<String, Error> {
        std::str::from_utf8(self.with_length()?)
            .map(str::to_owned)
            .map_err(|_| damaged("has a string that is not valid UTF-8"))
    }

    pub(crate) fn node(&mut self) -> Result<NodeId, Error> {
        Ok(NodeId(Uuid::from_bytes(self.array()?)))
    }

    pub(crate) fn stamp(&mut self) -> Result<Stamp, Error> {
        Ok(Stamp(u64::from_be_bytes(self.array()?)))
    }

    /// Reads an optional field with `read` if it `is_present`.
    fn read_if<T>(
        &mut self,
        is_present: bool,
        read: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        if is_present {
            Ok(Some(read(self)?))
        } else {
            Ok(None)
        }
    }

    /// Reads a version that [`write_version`] has encoded.
    pub(crate) fn version(&mut self) -> Result<Version, Error> {
        let stamp = self.stamp()?;
        let writer = self.node()?;
        let flags = self.flags(KIND | ODD_CLOCK | SHARES_SECOND | HAS_OPTIONAL_FIELDS)?;

        let mut clock = VectorClock::default();
        if flags & ODD_CLOCK == 0 {
            // The writer's entry was omitted, because it equals the stamp.
            clock.include(writer, stamp);
        }
        for _ in 0..self.number()? {
            clock.include(self.node()?, self.stamp()?);
        }
        let content = self.content(flags & KIND)?;

        let optional = if flags & HAS_OPTIONAL_FIELDS == 0 {
            0
        } else {
            self.flags(ARCHIVE | LEADER | SIGNATURE | MORE | HEIR)?
        };
        let archive = self.read_if(optional & ARCHIVE != 0, Self::json)?;
        let leader = self.read_if(optional & LEADER != 0, Self::node)?;
        let signature = self.read_if(optional & SIGNATURE != 0, Self::array)?;
        let more = self.read_if(optional & MORE != 0, Self::json)?;
        let heir = self.read_if(optional & HEIR != 0, Self::json)?;
        Ok(Version {
            stamp,
            writer,
            content,
            clock,
            shares_second: flags & SHARES_SECOND != 0,
            archive,
            leader,
            signature: signature.map(|bytes| Box::new(Signature(bytes))),
            more: more.unwrap_or_default(),
            heir,
        })
    }

    /// Reads the content of a version, whose `kind` is known from the version's flags.
    fn content(&mut self, kind: u8) -> Result<Content, Error> {
        Ok(match kind {
            TOMBSTONE => Content::Tombstone,
            BLOB => Content::Payload(self.payload(|reader| reader.blob().map(PayloadKind::Blob))?),
            OBJECT => {
                Content::Payload(self.payload(|reader| reader.json().map(PayloadKind::Object))?)
            }
            MARKER => Content::DeleteMarker(self.json()?),
            BUCKET => Content::Bucket(self.json()?),
            PART => Content::Payload(self.payload(|reader| reader.json().map(PayloadKind::Part))?),
            UPLOAD => Content::Upload(self.json()?),
            SYSTEM => Content::System(self.json()?),
            _ => return Err(damaged("has an unknown kind of content")),
        })
    }

    /// Reads the fields that all payloads have, and then calls `read_kind` for the fields of a
    /// blob, an object or a part.
    fn payload(
        &mut self,
        read_kind: impl FnOnce(&mut Self) -> Result<PayloadKind, Error>,
    ) -> Result<Payload, Error> {
        let flags = self.flags(SHA256 | LIST | ENCRYPTED)?;
        let list = self.read_if(flags & LIST != 0, Self::block_list)?;
        let hash = ContentHash(self.array()?);
        let sha256 = self.read_if(flags & SHA256 != 0, Self::array)?;
        let size = self.number()?;
        let media_type = self.text()?;
        let encryption = self.read_if(flags & ENCRYPTED != 0, Self::json)?;
        Ok(Payload {
            encryption: encryption.unwrap_or_default(),
            list: list.unwrap_or_default(),
            hash,
            sha256: sha256.map(Sha256Digest),
            size,
            media_type,
            kind: read_kind(self)?,
        })
    }

    fn block_list(&mut self) -> Result<BlockList, Error> {
        BlockList::unpack(self.with_length()?)
            .ok_or_else(|| damaged("has an invalid list of blocks"))
    }

    /// Reads the fields that only a blob outside buckets has.
    fn blob(&mut self) -> Result<Blob, Error> {
        let flags = self.flags(FILE_NAME | PUBLIC | EXPIRES)?;
        let file_name = self.read_if(flags & FILE_NAME != 0, Self::text)?;
        let expires = self.read_if(flags & EXPIRES != 0, Self::number)?;
        Ok(Blob {
            file_name,
            is_public: flags & PUBLIC != 0,
            expires: expires.map(WallTime),
        })
    }
}

fn damaged(problem: &str) -> Error {
    Error::Corrupted(format!("a stored record {problem}"))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::BlobId;
    use gossip_cdn_protocol::model::blocks::upload::{Heir, UploadPart};
    use gossip_cdn_protocol::model::blocks::{Block, Extent};
    use gossip_cdn_protocol::model::bucket::{BucketConfig, BucketSettings, Incarnation};
    use gossip_cdn_protocol::model::object::Object;
    use gossip_cdn_protocol::model::object::archive::{ArchiveLink, DeleteMarker};
    use gossip_cdn_protocol::model::object::lock::{LockMode, Retention};
    use gossip_cdn_protocol::model::object::upload_id::UploadId;
    use proptest::prelude::*;

    use super::*;

    fn node() -> impl Strategy<Value = NodeId> {
        prop_oneof![
            (1..4u128).prop_map(|n| NodeId(Uuid::from_u128(n))),
            any::<u128>().prop_map(|n| NodeId(Uuid::from_u128(n)))
        ]
    }

    fn kind() -> impl Strategy<Value = PayloadKind> {
        let blob = (
            prop::option::of(".{0,200}"),
            any::<bool>(),
            any::<Option<u64>>(),
        )
            .prop_map(|(file_name, is_public, expires)| {
                PayloadKind::Blob(Blob {
                    file_name,
                    is_public,
                    expires: expires.map(WallTime),
                })
            });
        let object = any::<(String, String, (String, String), Option<String>)>().prop_map(
            |(bucket, key, header, etag)| {
                Object {
                    bucket,
                    key,
                    headers: [header].into(),
                    etag,
                    ..Object::default()
                }
                .into()
            },
        );
        let part = (node(), any::<u16>()).prop_map(|(node, number)| {
            PayloadKind::Part(
                UploadPart {
                    upload: UploadId { uuid: node.0, node },
                    number,
                    target: BlobId(node.0),
                    multipart: None,
                }
                .into(),
            )
        });
        prop_oneof![blob, object, part]
    }

    fn content() -> impl Strategy<Value = Content> {
        let blocks = prop::collection::vec((any::<[u8; 32]>(), 1..1_u64 << 31), 1..4);
        let payload = (
            blocks,
            any::<Option<[u8; 32]>>(),
            any::<u64>(),
            ".{0,40}",
            kind(),
        )
            .prop_map(|(blocks, sha256, size, media_type, kind)| {
                let extent = Extent::join(blocks.into_iter().map(|(hash, size)| Block {
                    hash: ContentHash(hash),
                    size,
                }))
                .unwrap();
                Content::Payload(Payload {
                    sha256: sha256.map(Sha256Digest),
                    size,
                    ..Payload::new(extent, media_type, kind)
                })
            });
        let marker =
            any::<(String, String, u64, bool)>().prop_map(|(bucket, key, written, has_id)| {
                Content::DeleteMarker(
                    DeleteMarker {
                        bucket,
                        key,
                        written: Stamp(written),
                        has_id,
                        imported: None,
                    }
                    .into(),
                )
            });
        let bucket =
            any::<(String, u64, Option<u64>)>().prop_map(|(name, incarnation, max_bytes)| {
                let config = BucketConfig {
                    max_bytes,
                    ..BucketConfig::default()
                };
                Content::Bucket(BucketSettings::new(&name, Incarnation(incarnation), config).into())
            });
        prop_oneof![1 => Just(Content::Tombstone), 3 => payload, 1 => marker, 1 => bucket]
    }

    /// Includes versions that no node would make: reading must not depend on that.
    fn version() -> impl Strategy<Value = Version> {
        let clock = prop::collection::btree_map(node(), any::<u64>().prop_map(Stamp), 0..5);
        let more = prop::collection::btree_map(".{0,9}", ".{0,40}", 0..3);
        (
            any::<u64>(),
            node(),
            content(),
            clock,
            any::<[bool; 5]>(),
            more,
        )
            .prop_map(|(stamp, writer, content, clock, flags, more)| {
                let [usual, shares_second, is_archived, is_ordered, is_signed] = flags;
                let mut clock: VectorClock = clock
                    .into_iter()
                    .filter(|(node, _)| !usual || *node != writer)
                    .collect();
                if usual {
                    clock.include(writer, Stamp(stamp));
                }
                let signature = Signature([7; 64]);
                Version {
                    shares_second,
                    archive: is_archived.then_some(ArchiveLink::Of {
                        key: BlobId(writer.0),
                        stamp: Stamp(stamp),
                    }),
                    heir: (!is_ordered).then(|| {
                        Box::new(Heir {
                            blob: BlobId(writer.0),
                            clock: VectorClock::default(),
                        })
                    }),
                    leader: is_ordered.then_some(writer),
                    signature: is_signed.then(|| Box::new(signature)),
                    more,
                    ..Version::new(Stamp(stamp), writer, content, clock)
                }
            })
    }

    proptest! {
        #![proptest_config(crate::fixture::cases(256))]
        #[test]
        fn a_record_reads_back_as_it_was_written(versions in prop::collection::vec(version(), 0..5), state in any::<u64>()) {
            let record = Record::from(versions);
            let row = row(state, &record);
            prop_assert_eq!(state_of(&row).unwrap(), state);
            prop_assert_eq!(record_of(&row).unwrap(), record);
        }

        #[test]
        fn a_row_that_ends_early_or_goes_on_is_an_error(version in version(), cut in 1..40usize) {
            let row = row(1, &Record::from(vec![version]));
            prop_assert!(record_of(&row[..row.len() - cut.min(row.len() - 9)]).is_err());
            prop_assert!(record_of(&[&row[..], &[0; 7]].concat()).is_err());
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            if let Ok(record) = record_of(&bytes) {
                prop_assert_eq!(record_of(&row(0, &record)).unwrap(), record);
            }
        }
    }

    #[test]
    fn a_row_whose_lock_cannot_be_read_is_an_error_and_not_an_unlocked_object() {
        let retention = Some(Retention {
            mode: LockMode::Compliance,
            until: WallTime(7),
        });
        let kind = Object {
            retention,
            legal_hold: Some(true),
            ..Object::new("app", "key")
        }
        .into();
        let payload = Payload {
            kind,
            ..crate::fixture::content(b"a", None)
                .payload()
                .unwrap()
                .clone()
        };
        let row = row(
            1,
            &crate::fixture::write(&Record::default(), 1, 5, Content::Payload(payload)),
        );
        assert!(record_of(&row).is_ok());
        for word in ["retention", "COMPLIANCE", "until", "legal_hold", "true"] {
            let mut spoiled = row.clone();
            spoiled[row
                .windows(word.len())
                .position(|bytes| bytes == word.as_bytes())
                .unwrap()] ^= 1;
            assert!(record_of(&spoiled).is_err(), "{word}");
        }
    }

    #[test]
    fn a_number_beyond_64_bits_is_an_error() {
        assert_eq!(
            RowReader(&[&[0xff; 9][..], &[1]].concat())
                .number()
                .unwrap(),
            u64::MAX
        );
        assert!(
            RowReader(&[&[0xff; 9][..], &[2]].concat())
                .number()
                .is_err()
        );
        assert!(RowReader(&[0xff; 11]).number().is_err());
    }

    #[test]
    fn a_tombstone_takes_34_bytes() {
        let writer = NodeId(Uuid::from_u128(1));
        let stamp = Stamp(5);
        let clock = VectorClock::from_iter([(writer, stamp)]);
        assert_eq!(
            row(
                1,
                &Record::from(vec![Version::new(stamp, writer, Content::Tombstone, clock)])
            )
            .len(),
            34
        );
    }
}
