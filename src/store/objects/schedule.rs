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
use gossip_cdn_protocol::{BlobId, Content, Record, Stamp, StoreError, WallTime};
use redb::Error;
use serde::{Deserialize, Serialize};

use super::{HAS_LIFECYCLE, flags_of, index_key};
use crate::view::{Changes, View};
use crate::writer::queue::Request;
use crate::{Store, reading, store_error, tables};

/// The due time of a task that is to be examined at once.
const AT_ONCE: WallTime = WallTime(0);
/// The bytes before the subject in the key of a row: the due time and the stamp.
const SUBJECT_OFFSET: usize = 16;

/// What may expire, or need other work.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// A blob outside buckets.
    Blob(BlobId),
    /// A blob outside buckets that has versions with unconfirmed dates.
    UndatedBlob(BlobId, Sighting),
    /// A record that has a losing version to archive.
    Conflict(BlobId),
    /// The versions of a key, by owner, bucket and key.
    Key(OwnerId, String, String),
    /// The keys of a bucket that its rules cover and that sort after a given key. The fields are
    /// the owner, the bucket and that key.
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
    /// The key of the row.
    row: Vec<u8>,
}

/// The keys of the rows that one commit removes from the schedule, and then adds to it.
pub(crate) struct ScheduleChange {
    pub(crate) removed: Vec<Vec<u8>>,
    pub(crate) added: Vec<Vec<u8>>,
}

impl Store {
    /// Returns at most `limit` tasks that are due at `now`, the earliest first. Reads no other row.
    pub fn due_tasks(&self, now: WallTime, limit: usize) -> Result<Vec<ScheduledTask>, StoreError> {
        let end = now.0.saturating_add(1).to_be_bytes();
        reading(|| {
            let view = self.shared.view()?;
            let mut tasks = Vec::new();
            for row in view.range(tables::SCHEDULE, ..&end[..])?.take(limit) {
                let (key, _) = row?;
                let json = key.value().get(SUBJECT_OFFSET..);
                tasks.push(ScheduledTask {
                    subject: json.and_then(|json| tables::from_json(json).ok()),
                    row: key.value().to_vec(),
                });
            }
            Ok(tasks)
        })
    }

    /// Removes the tasks that are `done`, and schedules each of the `next` subjects for its due
    /// time, all in one commit.
    pub async fn reschedule(
        &self,
        done: Vec<ScheduledTask>,
        next: Vec<(WallTime, Subject)>,
    ) -> Result<(), StoreError> {
        let removed = done.into_iter().map(|task| task.row).collect();
        let added = next
            .iter()
            .map(|(due, subject)| task_key(*due, Stamp(0), subject))
            .collect::<Result<_, Error>>()
            .map_err(store_error)?;
        let change = ScheduleChange { removed, added };
        self.shared
            .queue
            .ask(|reply| Request::Schedule(change, reply))
            .await
    }
}

/// Returns the key of the row that schedules `subject` for the time `due`. `change` is the stamp of
/// the write that caused the task, or zero.
fn task_key(due: WallTime, change: Stamp, subject: &Subject) -> Result<Vec<u8>, Error> {
    let head = [due.0.to_be_bytes(), change.0.to_be_bytes()].concat();
    tables::to_json(&head, subject)
}

/// Schedules the tasks that arise when the record of `blob` changes from `old` to `new`.
///
/// Each row has the stamp of the change in its key. So an examination of the same subject that
/// began earlier does not remove the new row when it ends.
pub(crate) fn on_record_changed(
    rows: &mut Changes,
    blob: BlobId,
    old: Option<&Record>,
    new: &Record,
) -> Result<(), Error> {
    let Some(winner) = new.winner() else {
        return Ok(());
    };
    if archive::needs_resolution(new) {
        let key = task_key(AT_ONCE, new.join().greatest(), &Subject::Conflict(blob))?;
        rows.insert(tables::SCHEDULE, key.as_slice(), ());
    }

    let old_content = old.and_then(Record::winner).map(|old| &old.content);
    if let Some(expires) = winner.expires() {
        // If the date is not confirmed, the period counts from the first examination.
        let due = if winner.date().is_confirmed {
            expires
        } else {
            AT_ONCE
        };
        let key = task_key(due, winner.stamp, &Subject::Blob(blob))?;
        rows.insert(tables::SCHEDULE, key.as_slice(), ());
    } else if let Some(subject) = lifecycle_subject(rows, blob, old_content, &winner.content)? {
        let key = task_key(AT_ONCE, winner.stamp, &subject)?;
        rows.insert(tables::SCHEDULE, key.as_slice(), ());
    }
    Ok(())
}

/// Returns what must be checked against a bucket's lifecycle rules after the content of `blob` has
/// changed from `old` to `new`: the object's key, or all keys if the rules themselves have changed.
///
/// Returns `None` if the blob is in no bucket, or the bucket has no rules.
fn lifecycle_subject(
    view: &View,
    blob: BlobId,
    old: Option<&Content>,
    new: &Content,
) -> Result<Option<Subject>, Error> {
    // A tombstone does not name its bucket and key, but the content that it replaces does.
    let place = new.place().or_else(|| old?.place());
    let (Some((bucket, key)), Some(owner)) = (place, blob.owner()) else {
        return Ok(None);
    };

    let is_settings = key.is_empty();
    if is_settings {
        let new_rules = new
            .bucket()
            .and_then(|settings| settings.config.lifecycle_in_force());
        let old_settings = old.and_then(|old| old.bucket());
        let old_rules = old_settings.and_then(|settings| settings.config.lifecycle_in_force());
        if new_rules.is_none() || new_rules == old_rules {
            return Ok(None);
        }
        return Ok(Some(Subject::KeysAfter(
            owner,
            bucket.to_owned(),
            String::new(),
        )));
    }

    let Some(settings) = view.get(tables::OBJECTS, &index_key(owner, bucket, ""))? else {
        return Ok(None);
    };
    let has_rules = flags_of(settings.value())? & HAS_LIFECYCLE != 0;
    Ok(has_rules.then(|| Subject::Key(owner, bucket.to_owned(), key.to_owned())))
}
