//! Creates the new version of a blob when a client writes, deletes or restores it.
//!
//! The new version supersedes every version in the record: its vector clock covers theirs, and its
//! hybrid logical clock stamp is greater. A delete creates a tombstone.

use crate::io::{Write, WriteError};
use crate::model::condition::Change;
use crate::model::error::{Rejection, StoreError};
use crate::model::ids::NodeId;
use crate::model::item::RecordKey;
use crate::model::record::{Record, is_within_limits};
use crate::model::stamp::{HybridClock, Stamp};
use crate::model::time::{NetworkTime, Now};
use crate::model::version::vector_clock::VectorClock;
use crate::model::version::{Content, Date, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::records::Records;

/// Room in a record for the signatures and the further fields that are added to a new version.
const HEADROOM: usize = crate::model::version::MAX_MORE * 2;

/// Returns the content that a client's write gives a blob whose current record is `before`. The
/// inner error is a rejection for the client, and the outer one a failure of the store.
pub(crate) fn new_content(
    records: &Records<impl Store>,
    key: RecordKey,
    write: &Write,
    before: &Record,
) -> Result<Result<Content, WriteError>, StoreError> {
    let content = match write.change.content(before) {
        Ok(content) => content,
        Err(rejection) => return Ok(Err(rejection.into())),
    };
    if let Err(error) = content.fits(key.blob)
        && !is_planted(Bug::KeyUnchecked)
    {
        return Ok(Err(WriteError::Object(error)));
    }

    // There is no block to check if the write takes its blocks from other records, or has no bytes.
    if !write.sources.is_empty() {
        return Ok(Ok(content));
    }
    let Some(payload) = content.payload() else {
        return Ok(Ok(content));
    };
    // Without sources, a write can have only one block.
    let Some(block) = payload.only_block() else {
        return Ok(Err(Rejection::SourceGone.into()));
    };

    // An upload brings its block. A restore or an edit must find the block here, because other
    // nodes may delete their copies meanwhile. While the record has a change that is not durable,
    // the copy here is not safe either: it may be kept only for another blob, which is about to
    // release it.
    let reuses_block = matches!(write.change, Change::Restore(_) | Change::Edit(_));
    if reuses_block && (records.is_pending(key) || !records.holds(block.hash)?) {
        return Ok(Err(WriteError::NotHere(block.hash)));
    }
    Ok(Ok(content))
}

/// Creates the version with which `writer` writes `content` over the record `before`. The version
/// covers all versions of that record, and the writes in `below_floors`, whose tombstones may have
/// been removed.
pub(crate) fn new_version(
    hybrid_clock: &mut HybridClock,
    now: Now,
    time: NetworkTime,
    content: Content,
    before: &Record,
    below_floors: &VectorClock,
    writer: NodeId,
) -> Result<Version, Rejection> {
    let mut clock = before.join();
    if is_planted(Bug::WinnerCoveredAlone) {
        clock = before
            .winner()
            .map(|winner| winner.clock.clone())
            .unwrap_or_default();
    }
    clock.join(below_floors);

    let stamp = hybrid_clock.stamp(now.wall, stamp_to_exceed(&clock, writer, now));
    if stamp >= Stamp::END {
        return Err(Rejection::StampsExhausted);
    }
    clock.include(writer, stamp);

    let mut version = Version::new(stamp, writer, content, clock);
    version.set_shares_second(before.versions());
    if let Some(previous) = previous_settings(&version, before) {
        // A change of a bucket's settings keeps the fields that only later releases know.
        version.more.clone_from(&previous.more);
    }
    version.set_date(date_of(&version, before, now, time));

    if !is_within_limits(std::slice::from_ref(&version), HEADROOM) {
        return Err(Rejection::ClockTooLong);
    }
    Ok(version)
}

/// Returns the stamp that a new version of `writer` must exceed, if the version is to cover
/// `clock`.
fn stamp_to_exceed(clock: &VectorClock, writer: NodeId, now: Now) -> Stamp {
    // The simulator can plant a bug that ignores `clock`: one for logs, and one for nodes.
    let planted_bug = if writer.is_log() {
        Bug::StampOfClock
    } else {
        Bug::StampOfTheTime
    };
    if is_planted(planted_bug) {
        return least_stamp(writer, now);
    }
    clock.greatest().max(least_stamp(writer, now))
}

/// Returns the lower bound for a writer's stamps, which is zero unless the writer is a recovered
/// log.
///
/// A stamp is also the id of an object's version, and the logs on both sides of a recovery may
/// write one key in the same millisecond. So a recovered log starts the stamp's 16-bit counter in
/// one of 63 ranges, chosen by its id. The first range is left to the original log.
fn least_stamp(writer: NodeId, now: Now) -> Stamp {
    const RANGES: u64 = 63;
    const RANGE_SIZE: u64 = 1024;

    let is_recovered = writer.timeline().is_some_and(|timeline| timeline > 0);
    if !is_recovered {
        return Stamp::default();
    }
    let [.., last_byte] = *writer.0.as_bytes();
    let range = 1 + u64::from(last_byte) % RANGES;
    Stamp(Stamp::at(now.wall).0 + range * RANGE_SIZE)
}

/// If `version` holds the settings of a bucket, returns the version in `before` with the earlier
/// settings of that bucket. A deleted bucket of the same name does not count.
fn previous_settings<'a>(version: &Version, before: &'a Record) -> Option<&'a Version> {
    let incarnation = version.content.bucket()?.incarnation;
    before.versions().iter().find(|previous| {
        let settings = previous.content.bucket();
        settings.is_some_and(|settings| settings.incarnation == incarnation)
    })
}

/// Returns the date of a new version. A version that only changes the metadata of an object keeps
/// the date of that object's upload.
fn date_of(version: &Version, before: &Record, now: Now, time: NetworkTime) -> Date {
    if let Some(object) = version.object()
        && let Some(written) = object.written
    {
        let mut versions = before.versions().iter();
        return match versions.find(|previous| previous.written() == written) {
            Some(upload) => upload.date(),
            None => written.into(),
        };
    }

    // A stamp exceeds all stamps that it covers, so another node's wrong clock can push it far
    // ahead.
    let is_stamp_ahead = version.stamp.is_far_ahead(now.wall) && !is_planted(Bug::DatedByStamp);
    Date {
        time: if is_stamp_ahead {
            now.wall
        } else {
            version.stamp.wall()
        },
        is_confirmed: time.reached(now).is_some() || is_planted(Bug::DateUnmarked),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::bucket::{BucketConfig, BucketSettings, Incarnation};
    use crate::model::fixture::{node, write};

    #[test]
    fn the_fields_of_later_releases_stay_with_a_bucket_but_not_with_its_successor() {
        let bucket = |number| {
            Content::Bucket(
                BucketSettings::new("app", Incarnation(number), BucketConfig::default()).into(),
            )
        };
        let mut first = write(&Record::default(), node(1), 1, bucket(1));
        first.more.insert("colour".into(), "green".into());
        let before = Record::from(vec![first]);
        let kept = |content| {
            new_version(
                &mut HybridClock::default(),
                Now::default(),
                NetworkTime::Own,
                content,
                &before,
                &VectorClock::default(),
                node(1),
            )
            .unwrap()
            .more
            .len()
        };
        assert_eq!(
            [bucket(1), bucket(2), Content::Tombstone].map(kept),
            [1, 0, 0]
        );
    }
}
