//! The on-disk encoding of a slot of ordered writes. Numbers in parentheses are sizes in bytes.
//!
//! ```text
//! outcomes   period, the floor as a list of at most one stamp (8) and log (16), count,
//!            then each outcome
//! outcome    blob (16), name of the request (16), requester (16), kind of verdict (1),
//!            the fields of the verdict
//! ```
//!
//! A version is encoded as in a record ([`crate::tables::encoding`]). The id of a version is its
//! stamp (8) and its writer (16).

use gossip_cdn_protocol::log::outcome::{Outcome, Outcomes, RequestId, Verdict};
use gossip_cdn_protocol::model::error::Rejection;
use gossip_cdn_protocol::model::record::floors::Floor;
use gossip_cdn_protocol::{BlobId, ContentHash, VersionId};
use redb::Error;
use uuid::Uuid;

use super::damaged;
use crate::tables::encoding::{RowReader, write_number, write_version};

// The kinds of verdict. All after the first two are rejections.
const WRITTEN: u8 = 0;
const REPEATED: u8 = 1;
const UNEXPECTED_ABSENCE: u8 = 2;
const UNEXPECTED_PAYLOAD: u8 = 3;
const UNKNOWN: u8 = 4;
const DELETED: u8 = 5;
const NO_SUCH_VERSION: u8 = 6;
const EXISTS: u8 = 7;
const NO_BUCKET: u8 = 8;
const BUCKET_NOT_EMPTY: u8 = 9;
const NO_ROOM: u8 = 10;
const STAMPS_EXHAUSTED: u8 = 11;
const CLOCK_TOO_LONG: u8 = 12;
const LOCKED: u8 = 13;
const ARCHIVED: u8 = 14;
const METADATA_TOO_LARGE: u8 = 15;
const SOURCE_GONE: u8 = 16;

/// Appends the encoding of `outcomes` to `bytes`.
pub(super) fn write(bytes: &mut Vec<u8>, outcomes: &Outcomes) {
    write_number(bytes, outcomes.period);
    // One byte says whether a floor (the stamp up to which tombstones are removed) follows.
    match outcomes.floor {
        Some(Floor { log, stamp }) => {
            bytes.push(1);
            bytes.extend_from_slice(&stamp.0.to_be_bytes());
            bytes.extend_from_slice(log.0.as_bytes());
        }
        None => bytes.push(0),
    }
    write_number(bytes, outcomes.list.len() as u64);
    for Outcome {
        request,
        requester,
        verdict,
    } in &outcomes.list
    {
        bytes.extend_from_slice(request.blob.0.as_bytes());
        bytes.extend_from_slice(request.name.as_bytes());
        bytes.extend_from_slice(requester.0.as_bytes());
        write_verdict(bytes, verdict);
    }
}

fn write_verdict(bytes: &mut Vec<u8>, verdict: &Verdict) {
    match verdict {
        Verdict::Written { version, replaced } => {
            bytes.extend([WRITTEN, u8::from(*replaced)]);
            write_version(bytes, version);
        }
        Verdict::Repeated { version, replaced } => {
            bytes.extend([REPEATED, u8::from(*replaced)]);
            write_version_id(bytes, *version);
        }
        Verdict::Rejected(rejection) => write_rejection(bytes, *rejection),
    }
}

fn write_rejection(bytes: &mut Vec<u8>, rejection: Rejection) {
    match rejection {
        Rejection::Unexpected(None) => bytes.push(UNEXPECTED_ABSENCE),
        Rejection::Unexpected(Some(hash)) => {
            bytes.push(UNEXPECTED_PAYLOAD);
            bytes.extend_from_slice(&hash.0);
        }
        Rejection::Unknown => bytes.push(UNKNOWN),
        Rejection::Deleted(version) => {
            bytes.push(DELETED);
            write_version_id(bytes, version);
        }
        Rejection::NoSuchVersion => bytes.push(NO_SUCH_VERSION),
        Rejection::Exists => bytes.push(EXISTS),
        Rejection::NoBucket => bytes.push(NO_BUCKET),
        Rejection::BucketNotEmpty => bytes.push(BUCKET_NOT_EMPTY),
        Rejection::NoRoom => bytes.push(NO_ROOM),
        Rejection::StampsExhausted => bytes.push(STAMPS_EXHAUSTED),
        Rejection::ClockTooLong => bytes.push(CLOCK_TOO_LONG),
        Rejection::Locked => bytes.push(LOCKED),
        Rejection::Archived => bytes.push(ARCHIVED),
        Rejection::MetadataTooLarge => bytes.push(METADATA_TOO_LARGE),
        Rejection::SourceGone => bytes.push(SOURCE_GONE),
    }
}

fn write_version_id(bytes: &mut Vec<u8>, id: VersionId) {
    bytes.extend_from_slice(&id.stamp.0.to_be_bytes());
    bytes.extend_from_slice(id.writer.0.as_bytes());
}

/// Decodes what [`write()`] has encoded.
pub(super) fn read(reader: &mut RowReader<'_>) -> Result<Outcomes, Error> {
    let period = reader.number()?;
    let has_floor = reader.boolean()?;
    let floor = if has_floor {
        Some(Floor {
            stamp: reader.stamp()?,
            log: reader.node()?,
        })
    } else {
        None
    };
    let count = reader.number()?;
    let list = (0..count)
        .map(|_| read_outcome(reader))
        .collect::<Result<_, Error>>()?;
    Ok(Outcomes {
        period,
        floor,
        list,
    })
}

fn read_outcome(reader: &mut RowReader<'_>) -> Result<Outcome, Error> {
    let request = RequestId {
        blob: BlobId(Uuid::from_bytes(reader.array()?)),
        name: Uuid::from_bytes(reader.array()?),
    };
    Ok(Outcome {
        request,
        requester: reader.node()?,
        verdict: read_verdict(reader)?,
    })
}

fn read_verdict(reader: &mut RowReader<'_>) -> Result<Verdict, Error> {
    let [kind] = reader.array()?;
    Ok(match kind {
        WRITTEN => Verdict::Written {
            replaced: reader.boolean()?,
            version: Box::new(reader.version()?),
        },
        REPEATED => Verdict::Repeated {
            replaced: reader.boolean()?,
            version: read_version_id(reader)?,
        },
        _ => Verdict::Rejected(read_rejection(reader, kind)?),
    })
}

/// Reads the fields of a rejection, whose `kind` has been read already.
fn read_rejection(reader: &mut RowReader<'_>, kind: u8) -> Result<Rejection, Error> {
    Ok(match kind {
        UNEXPECTED_ABSENCE => Rejection::Unexpected(None),
        UNEXPECTED_PAYLOAD => Rejection::Unexpected(Some(ContentHash(reader.array()?))),
        UNKNOWN => Rejection::Unknown,
        DELETED => Rejection::Deleted(read_version_id(reader)?),
        NO_SUCH_VERSION => Rejection::NoSuchVersion,
        EXISTS => Rejection::Exists,
        NO_BUCKET => Rejection::NoBucket,
        BUCKET_NOT_EMPTY => Rejection::BucketNotEmpty,
        NO_ROOM => Rejection::NoRoom,
        STAMPS_EXHAUSTED => Rejection::StampsExhausted,
        CLOCK_TOO_LONG => Rejection::ClockTooLong,
        LOCKED => Rejection::Locked,
        ARCHIVED => Rejection::Archived,
        METADATA_TOO_LARGE => Rejection::MetadataTooLarge,
        SOURCE_GONE => Rejection::SourceGone,
        _ => return Err(damaged("a log slot contains an outcome of an unknown type")),
    })
}

fn read_version_id(reader: &mut RowReader<'_>) -> Result<VersionId, Error> {
    Ok(VersionId {
        stamp: reader.stamp()?,
        writer: reader.node()?,
    })
}
