//! The binary encoding of records on disk. Numbers in parentheses are sizes in bytes.
//!
//! A record is the metadata of one blob. It holds the *live* versions, those that no later write has replaced. The
//! *winner* is the version that reads return. The *state hash* is a hash of all live versions.
//!
//! Each version has a *stamp* (a hybrid logical clock timestamp), an *origin* (the node that wrote it) and a vector
//! *clock*.
//!
//! ```text
//! row      state hash (8), then the live versions, the winner first
//! version  stamp (8), origin (16), flags (1), clock, the payload unless it is a tombstone;
//!          if there are additional fields, their count, then the name and value of each
//! clock    count of entries, then node (16) and stamp (8) of each;
//!          the origin's own entry is omitted if it equals the stamp, as in every version that a node writes
//! payload  BLAKE3 (32), SHA-256 (32), size, media type, optional file name, optional object
//! object   bucket, key, then headers and system metadata, both encoded like additional fields
//! ```
//!
//! Fixed-size integers are big-endian. Counts, sizes and string lengths are LEB128 varints.
//!
//! 1. Every record decodes to exactly what was encoded.
//! 2. Decoding a corrupt row returns an error and never panics. It allocates no more memory than the size of the row.
//!
//! For example, a tombstone takes 34 bytes if only one node has ever written the blob, compared with 161 bytes as JSON.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::{Content, ContentHash, NodeId, Payload, Record, Sha256Digest, Stamp, VectorClock, Version};
use redb::Error;
use uuid::Uuid;

/// The version has a payload.
const PAYLOAD: u8 = 1;
/// The payload has a file name.
const FILE_NAME: u8 = 2;
/// The clock's entry of the origin is not the stamp, or there is none.
const ODD_CLOCK: u8 = 4;
/// The version has additional fields.
const MORE: u8 = 8;
/// The payload has a bucket and a key.
const OBJECT: u8 = 16;
/// The payload is public.
const PUBLIC: u8 = 32;

/// The row of a record.
pub(crate) fn row(state: u64, record: &Record) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(192);
    bytes.extend_from_slice(&state.to_be_bytes());
    record.versions().iter().for_each(|version| write_version(&mut bytes, version));
    bytes
}

/// The record of a row.
pub(crate) fn record_of(row: &[u8]) -> Result<Record, Error> {
    let mut rest = Rest(row);
    rest.array::<8>()?;
    let mut record = Record::default();
    while !rest.0.is_empty() {
        record.insert(rest.version()?);
    }
    Ok(record)
}

/// The state hash of a row.
pub(crate) fn state_of(row: &[u8]) -> Result<u64, Error> {
    Ok(u64::from_be_bytes(Rest(row).array()?))
}

pub(crate) fn write_version(bytes: &mut Vec<u8>, version: &Version) {
    let payload = version.content.payload();
    let usual = version.clock.iter().any(|entry| entry == (version.origin, version.stamp));
    let object = payload.and_then(|payload| payload.object.as_deref());
    let mut flags = if object.is_some() { OBJECT } else { 0 };
    flags |= if payload.is_some() { PAYLOAD } else { 0 };
    flags |= if payload.is_some_and(|payload| payload.file_name.is_some()) { FILE_NAME } else { 0 };
    flags |= if payload.is_some_and(|payload| payload.is_public) { PUBLIC } else { 0 };
    flags |= if usual { 0 } else { ODD_CLOCK };
    flags |= if version.more.is_empty() { 0 } else { MORE };
    bytes.extend_from_slice(&version.stamp.0.to_be_bytes());
    bytes.extend_from_slice(version.origin.0.as_bytes());
    bytes.push(flags);
    write_number(bytes, version.clock.iter().len() as u64 - u64::from(usual));
    for (node, stamp) in version.clock.iter().filter(|(node, _)| !usual || *node != version.origin) {
        bytes.extend_from_slice(node.0.as_bytes());
        bytes.extend_from_slice(&stamp.0.to_be_bytes());
    }
    if let Some(payload) = payload {
        bytes.extend_from_slice(&payload.hash.0);
        bytes.extend_from_slice(&payload.sha256.0);
        write_number(bytes, payload.size);
        write_text(bytes, &payload.media_type);
        payload.file_name.iter().for_each(|name| write_text(bytes, name));
    }
    if let Some(object) = object {
        write_text(bytes, &object.bucket);
        write_text(bytes, &object.key);
        write_map(bytes, &object.headers);
        write_map(bytes, &object.system_metadata);
    }
    if !version.more.is_empty() {
        write_map(bytes, &version.more);
    }
}

fn write_map(bytes: &mut Vec<u8>, map: &BTreeMap<String, String>) {
    write_number(bytes, map.len() as u64);
    map.iter().flat_map(|(name, text)| [name, text]).for_each(|text| write_text(bytes, text));
}

pub(crate) fn write_number(bytes: &mut Vec<u8>, mut number: u64) {
    loop {
        let low = number.to_le_bytes()[0] & 0x7f;
        number >>= 7;
        if number == 0 {
            return bytes.push(low);
        }
        bytes.push(low | 0x80);
    }
}

pub(crate) fn write_text(bytes: &mut Vec<u8>, text: &str) {
    write_number(bytes, text.len() as u64);
    bytes.extend_from_slice(text.as_bytes());
}

/// The part of a row that is still to be read.
pub(crate) struct Rest<'row>(pub(crate) &'row [u8]);

impl<'row> Rest<'row> {
    pub(crate) fn take(&mut self, count: usize) -> Result<&'row [u8], Error> {
        let (head, rest) = self.0.split_at_checked(count).ok_or_else(|| damaged("is truncated"))?;
        self.0 = rest;
        Ok(head)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (head, rest) = self.0.split_first_chunk().ok_or_else(|| damaged("is truncated"))?;
        self.0 = rest;
        Ok(*head)
    }

    pub(crate) fn number(&mut self) -> Result<u64, Error> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            let bits = u64::from(byte & 0x7f);
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return if bits << shift >> shift == bits { Ok(number) } else { Err(damaged("has a number that overflows 64 bits")) };
            }
        }
        Err(damaged("has a number that overflows 64 bits"))
    }

    pub(crate) fn text(&mut self) -> Result<String, Error> {
        let length = usize::try_from(self.number()?).map_err(|_| damaged("is truncated"))?;
        let bytes = self.take(length)?;
        std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| damaged("has a string that is not valid UTF-8"))
    }

    pub(crate) fn node(&mut self) -> Result<NodeId, Error> {
        Ok(NodeId(Uuid::from_bytes(self.array()?)))
    }

    pub(crate) fn stamp(&mut self) -> Result<Stamp, Error> {
        Ok(Stamp(u64::from_be_bytes(self.array()?)))
    }

    pub(crate) fn version(&mut self) -> Result<Version, Error> {
        let (stamp, origin, [flags]) = (self.stamp()?, self.node()?, self.array()?);
        let mut clock = VectorClock::default();
        if flags & ODD_CLOCK == 0 {
            clock.include(origin, stamp);
        }
        for _ in 0..self.number()? {
            let (node, stamp) = (self.node()?, self.stamp()?);
            clock.include(node, stamp);
        }
        let content = if flags & PAYLOAD == 0 { Content::Tombstone } else { Content::Payload(self.payload(flags)?) };
        let more = if flags & MORE == 0 { BTreeMap::new() } else { self.map()? };
        Ok(Version { stamp, origin, content, clock, more })
    }

    fn payload(&mut self, flags: u8) -> Result<Payload, Error> {
        Ok(Payload {
            hash: ContentHash(self.array()?),
            sha256: Sha256Digest(self.array()?),
            size: self.number()?,
            media_type: self.text()?,
            file_name: if flags & FILE_NAME == 0 { None } else { Some(self.text()?) },
            object: if flags & OBJECT == 0 { None } else { Some(Arc::new(self.object()?)) },
            is_public: flags & PUBLIC != 0,
        })
    }

    fn object(&mut self) -> Result<Object, Error> {
        Ok(Object { bucket: self.text()?, key: self.text()?, headers: self.map()?, system_metadata: self.map()? })
    }

    fn map(&mut self) -> Result<BTreeMap<String, String>, Error> {
        let mut map = BTreeMap::new();
        for _ in 0..self.number()? {
            map.insert(self.text()?, self.text()?);
        }
        Ok(map)
    }
}

fn damaged(how: &str) -> Error {
    Error::Corrupted(format!("a stored record {how}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn node() -> impl Strategy<Value = NodeId> {
        prop_oneof![(1..4u128).prop_map(|n| NodeId(Uuid::from_u128(n))), any::<u128>().prop_map(|n| NodeId(Uuid::from_u128(n)))]
    }

    fn content() -> impl Strategy<Value = Content> {
        let payload = (any::<[u8; 32]>(), any::<[u8; 32]>(), any::<u64>(), ".{0,40}", prop::option::of(".{0,200}"));
        prop_oneof![
            Just(Content::Tombstone),
            (payload, any::<Option<(String, String, (String, String), (String, String))>>(), any::<bool>()).prop_map(
                |((hash, sha256, size, media_type, file_name), object, is_public)| {
                    let object = object.map(|(bucket, key, header, fact)| {
                        Arc::new(Object { bucket, key, headers: BTreeMap::from([header]), system_metadata: BTreeMap::from([fact]) })
                    });
                    Content::Payload(Payload {
                        hash: ContentHash(hash),
                        sha256: Sha256Digest(sha256),
                        size,
                        media_type,
                        file_name,
                        object,
                        is_public,
                    })
                }
            ),
        ]
    }

    /// Includes versions that no node would make: reading must not depend on that.
    fn version() -> impl Strategy<Value = Version> {
        let clock = prop::collection::btree_map(node(), any::<u64>().prop_map(Stamp), 0..5);
        let more = prop::collection::btree_map(".{0,9}", ".{0,40}", 0..3);
        (any::<u64>(), node(), content(), clock, any::<bool>(), more).prop_map(|(stamp, origin, content, clock, usual, more)| {
            let mut clock: VectorClock = clock.into_iter().filter(|(node, _)| !usual || *node != origin).collect();
            if usual {
                clock.include(origin, Stamp(stamp));
            }
            Version { stamp: Stamp(stamp), origin, content, clock, more }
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
    fn a_number_beyond_64_bits_is_an_error() {
        assert_eq!(Rest(&[&[0xff; 9][..], &[1]].concat()).number().unwrap(), u64::MAX);
        assert!(Rest(&[&[0xff; 9][..], &[2]].concat()).number().is_err());
        assert!(Rest(&[0xff; 11]).number().is_err());
    }

    #[test]
    fn a_tombstone_takes_34_bytes() {
        let (origin, stamp) = (NodeId(Uuid::from_u128(1)), Stamp(5));
        let clock = VectorClock::from_iter([(origin, stamp)]);
        assert_eq!(
            row(1, &Record::from(vec![Version { stamp, origin, content: Content::Tombstone, clock, more: BTreeMap::new() }])).len(),
            34
        );
    }
}
