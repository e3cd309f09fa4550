//! Creates the new version of a blob when a client writes, deletes or restores it.
//!
//! The new version supersedes every version in the record: its vector clock covers theirs, and its
//! hybrid logical clock stamp is greater. A delete creates a tombstone.

use crate::io::{Write, WriteError};
use crate::model::condition::{Change, Rejection};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::RecordKey;
use crate::model::record::{Record, is_within_limits};
use crate::model::stamp::{HybridClock, Stamp};
use crate::model::time::{NetworkTime, Now};
use crate::model::vector_clock::VectorClock;
use crate::model::version::{Content, Date, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::records::Records;

/// Room in a record for the signatures and the further fields that are added to a new version.
const HEADROOM: usize = crate::model::version::MAX_MORE * 2;

/// The content that a client's write gives the blob of `key`, whose record here is `before`. The
/// inner error is for the client.
pub(crate) fn new_content(
    records: &Records<impl Store>,
    key: RecordKey,
    Write {
        change, sources, ..
    }: &Write,
    before: &Record,
) -> Result<Result<Content, WriteError>, StoreError> {
    let content = match change.content(before) {
        Ok(content) => content,
        Err(rejection) => return Ok(Err(rejection.into())),
    };
    if let Err(error) = content.fits(key.blob)
        && !is_planted(Bug::KeyUnchecked)
    {
        return Ok(Err(WriteError::Object(error)));
    }
    let Some(payload) = content.payload().filter(|_| sources.is_empty()) else {
        return Ok(Ok(content));
    };
    let Some(block) = payload.only_block() else {
        return Ok(Err(Rejection::SourceGone.into()));
    };
    // An upload brings its bytes, but a restored version must find them here: other nodes may
    // delete them meanwhile, because this version was covered. While this record waits for the
    // disk, the bytes may be here only for another blob, which is about to release them.
    if matches!(change, Change::Restore(_) | Change::Edit(_))
        && (records.is_pending(key) || !records.holds(block.hash)?)
    {
        return Ok(Err(WriteError::NotHere(block.hash)));
    }
    Ok(Ok(content))
}

/// The version by which `writer` writes that content over the record `before`. It also covers what
/// the clock `collected` includes.
pub(crate) fn new_version(
    hybrid_clock: &mut HybridClock,
    now: Now,
    time: NetworkTime,
    content: Content,
    before: &Record,
    collected: &VectorClock,
    writer: NodeId,
) -> Result<Version, Rejection> {
    let mut clock = before.join();
    if is_planted(Bug::WinnerCoveredAlone) {
        clock = before
            .winner()
            .map(|winner| winner.clock.clone())
            .unwrap_or_default();
    }
    clock.join(collected);
    let floor = if is_planted(if writer.is_log() {
        Bug::StampOfClock
    } else {
        Bug::StampOfTheTime
    }) {
        Stamp::default()
    } else {
        clock.greatest()
    };
    let stamp = hybrid_clock.stamp(now.wall, floor.max(least_stamp(writer, now)));
    if stamp >= Stamp::END {
        return Err(Rejection::StampsExhausted);
    }
    clock.include(writer, stamp);
    let mut version = Version::new(stamp, writer, content, clock);
    version.compare_seconds(before.versions());
    let incarnation = |version: &Version| {
        version
            .content
            .bucket()
            .map(|settings| settings.incarnation)
    };
    if let Some(changed) = before
        .versions()
        .iter()
        .find(|held| incarnation(held).is_some() && incarnation(held) == incarnation(&version))
    {
        // A change of a bucket's settings keeps those of later releases.
        version.more.clone_from(&changed.more);
    }
    version.set_date(date_of(&version, before, now, time));
    if is_within_limits(std::slice::from_ref(&version), HEADROOM) {
        Ok(version)
    } else {
        Err(Rejection::ClockTooLong)
    }
}

/// The floor for the stamps of a writer. A stamp is also the id of an object's version, and both
/// sides of a recovery may write one key in the same millisecond. So a recovered log starts its
/// counter in a range of its own.
fn least_stamp(writer: NodeId, now: Now) -> Stamp {
    let range = 1 + u64::from(writer.0.as_bytes()[15]) % 63;
    let is_recovered = writer.timeline().is_some_and(|timeline| timeline > 0);
    if is_recovered {
        Stamp(Stamp::at(now.wall).0 + (range << 10))
    } else {
        Stamp::default()
    }
}

/// The date of a new version. If it only changes the metadata of an object, it keeps the date of
/// that object's upload.
fn date_of(version: &Version, before: &Record, now: Now, time: NetworkTime) -> Date {
    if let Some(written) = version.object().and_then(|object| object.written) {
        return before
            .versions()
            .iter()
            .find(|held| held.written() == written)
            .map_or(written.into(), Version::date);
    }
    let is_ahead = version.stamp.is_far_ahead(now.wall) && !is_planted(Bug::DatedByStamp);
    Date {
        time: if is_ahead {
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
