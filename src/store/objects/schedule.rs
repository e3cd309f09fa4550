//! The schedule of expiry: an index of what to examine, by the time at which it may be due.
//!
//! ```text
//! key    due time (8), stamp of the change or zero (8), the subject as JSON
//! ```
//!
//! 1. A commit that changes a key in a bucket with lifecycle rules schedules that key at once. So
//!    does a change of the rules for the whole bucket. A blob with a time of expiry is scheduled
//!    for that time. A record with a conflict that the leader must resolve is scheduled at
//!    once.
//! 2. The store knows no rule. Whoever examines a subject schedules it again, for the time that the
//!    rules give.
//! 3. A row is only a hint. It may outlive its reason, and is then dropped when it is examined.

use gossip_cdn_protocol::model::object::archive;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Record, Stamp, StoreError, WallTime};
use redb::Error;
use serde::{Deserialize, Serialize};

use super::{HAS_LIFECYCLE, flags_of, index_key};
use crate::view::Changes;
use crate::writer::queue::Request;
use crate::{Store, reading, tables};

/// What may expire, or need other work.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// A blob outside buckets.
    Blob(BlobId),
    /// The same, if it has versions with unconfirmed dates.
    UndatedBlob(BlobId, Sighting),
    /// A record that has a losing version to archive.
    Conflict(BlobId),
    /// The versions of a key, by owner, bucket and key.
    Key(OwnerId, String, String),
    /// The keys of a bucket that its rules cover and that come after this one, by owner, bucket and
    /// key.
    KeysAfter(OwnerId, String, String),
    /// Like [`Self::Key`], for a key that has versions with unconfirmed dates.
    UndatedKey(OwnerId, String, String, Sighting),
}

/// When this node first examined the versions of a key or a blob that have unconfirmed dates. Their
/// periods count from then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sighting {
    /// The stamp of the newest of these versions.
    pub newest: Stamp,
    /// The network's time then. For a key it is the next midnight, so that equal tasks of one day
    /// are one row.
    pub time: WallTime,
}

/// A row of the schedule.
#[derive(Debug, Clone)]
pub struct ScheduledTask {
    /// What to examine; `None` if the row is damaged.
    pub subject: Option<Subject>,
    row: Vec<u8>,
}

impl Store {
    /// At most `limit` tasks that are due at `now`, the earliest first. Reads no other row.
    pub fn due_tasks(&self, now: WallTime, limit: usize) -> Result<Vec<ScheduledTask>, StoreError> {
        let end = now.0.saturating_add(1).to_be_bytes();
        let task = |row: &[u8]| ScheduledTask {
            subject: row.get(16..).and_then(|json| tables::from_json(json).ok()),
            row: row.to_vec(),
        };
        reading(|| {
            self.shared
                .view()?
                .range(tables::SCHEDULE, ..&end[..])?
                .take(limit)
                .map(|row| Ok(task(row?.0.value())))
                .collect()
        })
    }

    /// Removes tasks and makes new ones, in one commit.
    pub async fn reschedule(
        &self,
        done: Vec<ScheduledTask>,
        next: Vec<(WallTime, Subject)>,
    ) -> Result<(), StoreError> {
        let added = reading(|| {
            next.iter()
                .map(|(due, subject)| Ok((row(*due, Stamp(0), subject)?, true)))
                .collect::<Result<Vec<_>, Error>>()
        })?;
        let rows = done
            .into_iter()
            .map(|task| (task.row, false))
            .chain(added)
            .collect();
        self.shared
            .queue
            .ask(|reply| Request::Schedule(rows, reply))
            .await
    }
}

fn row(due: WallTime, change: Stamp, subject: &Subject) -> Result<Vec<u8>, Error> {
    tables::to_json(
        &[due.0.to_be_bytes(), change.0.to_be_bytes()].concat(),
        subject,
    )
}

/// Schedules what may expire because the record of a blob has changed from `old` to `new`. The row
/// has the stamp of the change, so that the end of an examination that began earlier does not
/// remove it.
pub(crate) fn note(
    rows: &mut Changes,
    blob: BlobId,
    old: Option<&Record>,
    new: &Record,
) -> Result<(), Error> {
    let Some(winner) = new.winner() else {
        return Ok(());
    };
    if archive::needs_resolution(new) {
        rows.insert(
            tables::SCHEDULE,
            row(WallTime(0), new.join().greatest(), &Subject::Conflict(blob))?.as_slice(),
            (),
        );
    }
    let before = old.and_then(Record::winner).map(|before| &before.content);
    let place = winner.content.place().or_else(|| before?.place());
    let (due, subject) = match (winner.expires(), place.zip(blob.owner())) {
        (Some(due), _) => (
            if winner.date().is_confirmed {
                due
            } else {
                WallTime(0)
            },
            Subject::Blob(blob),
        ),
        (None, Some(((bucket, ""), owner))) => {
            let Some(rules) = winner
                .content
                .bucket()
                .and_then(|settings| settings.config.lifecycle_in_force())
            else {
                return Ok(());
            };
            if before
                .and_then(|before| before.bucket())
                .is_some_and(|before| before.config.lifecycle_in_force() == Some(rules))
            {
                return Ok(());
            }
            (
                WallTime(0),
                Subject::KeysAfter(owner, bucket.to_owned(), String::new()),
            )
        }
        (None, Some(((bucket, key), owner))) => {
            let settings = rows
                .get(tables::OBJECTS, &index_key(owner, bucket, ""))?
                .map(|row| flags_of(row.value()))
                .transpose()?;
            if settings.is_none_or(|flags| flags & HAS_LIFECYCLE == 0) {
                return Ok(());
            }
            (
                WallTime(0),
                Subject::Key(owner, bucket.to_owned(), key.to_owned()),
            )
        }
        (None, None) => return Ok(()),
    };
    rows.insert(
        tables::SCHEDULE,
        row(due, winner.stamp, &subject)?.as_slice(),
        (),
    );
    Ok(())
}
