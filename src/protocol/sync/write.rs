//! Creates the new version of a blob when a client writes, deletes or restores it.
//!
//! The new version supersedes every version in the record: its vector clock covers theirs, and its hybrid logical clock
//! stamp is greater. A delete creates a tombstone.

use crate::io::{Write, WriteError};
use crate::model::condition::Change;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::RecordKey;
use crate::model::record::Record;
use crate::model::stamp::{HybridClock, Stamp};
use crate::model::time::Now;
use crate::model::version::{Content, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::records::Records;

/// The version by which `origin` does a write over the record `before`. The inner error is for the client.
pub(crate) fn new_version(
    records: &Records<impl Store>,
    hybrid_clock: &mut HybridClock,
    now: Now,
    key: RecordKey,
    write: &Write,
    before: &Record,
    origin: NodeId,
) -> Result<Result<Version, WriteError>, StoreError> {
    let content = match new_content(write, before) {
        Ok(content) => content,
        Err(error) => return Ok(Err(error)),
    };
    if let Err(error) = content.fits(key.blob)
        && !is_planted(Bug::KeyUnchecked)
    {
        return Ok(Err(WriteError::Object(error)));
    }
    // An upload brings its bytes, but a restored version must find them here: other nodes may delete them
    // meanwhile, because this version was covered. While this record waits for the disk, the bytes may be here only
    // for another blob, which is about to release them.
    if let (Change::Restore(_), Content::Payload(payload)) = (&write.change, &content)
        && (records.is_pending(key) || !records.holds(payload.hash)?)
    {
        return Ok(Err(WriteError::NotHere(payload.hash)));
    }
    let mut clock = before.join();
    if is_planted(Bug::WinnerCoveredAlone) {
        clock = before.winner().map(|winner| winner.clock.clone()).unwrap_or_default();
    }
    let floor = if is_planted(Bug::StampOfTheTime) { Stamp::default() } else { clock.greatest() };
    let stamp = hybrid_clock.stamp(now.wall, floor);
    if stamp >= Stamp::END {
        return Ok(Err(WriteError::StampsExhausted));
    }
    clock.include(origin, stamp);
    let restored = if let Change::Restore(version) = &write.change { before.version(*version) } else { None };
    let more = restored.map(|version| version.more.clone()).unwrap_or_default();
    let mut version = Version { stamp, origin, content, clock, more };
    version.compare_seconds(before.versions());
    Ok(Ok(version))
}

/// The new content of a blob whose record is `before`, or why the write is refused. The precondition is checked only if
/// the write could succeed otherwise (RFC 9110 section 13.2.1).
pub(crate) fn new_content(write: &Write, before: &Record) -> Result<Content, WriteError> {
    let winner = before.winner();
    let content = match &write.change {
        Change::Put(payload) => Content::Payload(payload.clone()),
        Change::Delete => match winner {
            None => return Err(WriteError::Unknown),
            Some(winner) if winner.content == Content::Tombstone => return Err(WriteError::Deleted(winner.id())),
            Some(_) => Content::Tombstone,
        },
        Change::Restore(version) => {
            winner.ok_or(WriteError::Unknown)?;
            let source = before.version(*version).and_then(|version| version.content.payload());
            Content::Payload(source.ok_or(WriteError::NoSuchVersion)?.clone())
        }
    };
    let live = before.winning_hash();
    let is_unchanged = write.expected.as_ref().is_none_or(|expected| *expected == before.join());
    if is_unchanged && write.condition.as_ref().is_none_or(|condition| condition.holds(live)) {
        Ok(content)
    } else {
        Err(WriteError::Unexpected(live))
    }
}
