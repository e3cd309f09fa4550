//! The background job that deletes what has expired, by the schedule in the store.
//!
//! 1. Every node keeps its own schedule, but only one live node of an owner deletes
//!    ([`Service::is_in_charge`]). The others look again later, so one of them takes over.
//! 2. The time comes from a majority of the voters ([`Service::agreed_time`]). Without it, nothing
//!    expires.
//! 3. Every delete is conditional on the version that was examined, and the leader enforces
//!    locks.
//! 4. If the date of a version is unconfirmed, its periods count from when this node first examined
//!    it ([`Sighting`]).
//! 5. The schedule also names records with a losing version. The job asks the leader to
//!    archive it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use gossip_cdn_protocol::model::bucket::lifecycle::{Lifecycle, Rule, Standing};
use gossip_cdn_protocol::model::condition::Cause;
use gossip_cdn_protocol::model::object::archive;
use gossip_cdn_protocol::model::object::edit::{Edit, EditKind};
use gossip_cdn_protocol::model::object::lock::{Clearance, DAY};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Record, Version, WallTime};
use gossip_cdn_store::{KeyQuery, ListedObject, Sighting, Subject};

use crate::auth::Principal;
use crate::blobs::WriteOptions;
use crate::buckets::versions::if_unchanged;
use crate::readiness::joining::Duty;
use crate::{Error, Service};

/// The name under which one node is in charge of expiry.
const JOB: &str = "expiry";
/// How often the schedule is read.
const INTERVAL: Duration = Duration::from_secs(1);
/// How many tasks, or keys of a bucket whose rules have changed, are examined at once.
const BATCH: usize = 500;
/// After this many milliseconds, a node examines again what it left to another node or failed to
/// delete.
const RETRY_MILLIS: u64 = 60_000;

/// The tasks to add to the schedule: when each is due, and what to examine then.
type NextTasks = Vec<(WallTime, Subject)>;

/// One sweep over the tasks that are due.
struct Sweep<'a> {
    service: &'a Service,
    now: WallTime,
    /// Whether this node is the one that deletes. The others only keep their schedules.
    is_in_charge: bool,
}

/// Examines the due tasks of the schedule until the node stops. Pauses unless there is more to do.
pub(crate) async fn run(service: &Service) {
    loop {
        match examine_due_tasks(service).await {
            Ok(true) => tokio::task::yield_now().await,
            Ok(false) => tokio::time::sleep(INTERVAL).await,
            Err(error) => {
                tracing::debug!("expiry is postponed: {}", error.message());
                service.assignments.on_failure(JOB);
                tokio::time::sleep(INTERVAL).await;
            }
        }
    }
}

/// Examines one batch of due tasks, and replaces them in the schedule by their follow-up tasks.
/// Returns whether the next batch should follow without a pause.
///
/// Every node keeps a schedule, but only the one that is in charge of expiry deletes anything.
async fn examine_due_tasks(service: &Service) -> Result<bool, Error> {
    // This local check comes first, so that an idle node calls no other nodes.
    if service.store.due_tasks(service.now(), 1)?.is_empty() {
        return Ok(false);
    }
    service.settings.joining.check(Duty::Jobs)?;
    let is_in_charge = service.is_in_charge(JOB).await?;
    let Some(now) = service.agreed_time().await? else {
        service.assignments.on_failure(JOB);
        return Ok(false);
    };
    let sweep = Sweep {
        service,
        now,
        is_in_charge,
    };

    let tasks = service.store.due_tasks(now, BATCH)?;
    let subjects: BTreeSet<_> = tasks
        .iter()
        .filter_map(|task| task.subject.clone())
        .collect();
    let results = join_all(subjects.iter().map(|subject| sweep.examine(subject))).await;
    let mut next_tasks = Vec::new();
    for (subject, result) in subjects.iter().zip(results) {
        match result {
            Ok(follow_ups) => next_tasks.extend(follow_ups),
            Err(_) => next_tasks.push((sweep.retry_time(), subject.clone())),
        }
    }

    // A node that is not in charge only postpones its tasks. Without a pause, it would go through a
    // long backlog again and again.
    let has_postponed = next_tasks
        .iter()
        .any(|(time, _)| *time == sweep.retry_time());
    let should_pause = tasks.is_empty() || (!is_in_charge && has_postponed);
    service.store.reschedule(tasks, next_tasks).await?;
    Ok(!should_pause)
}

impl Sweep<'_> {
    /// Returns when to examine again what this sweep does not finish.
    fn retry_time(&self) -> WallTime {
        WallTime(self.now.0 + RETRY_MILLIS)
    }

    /// Records whether a delete has succeeded, so that the job can pass to another node if none
    /// does. Returns that result.
    fn record<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        self.service.assignments.record(JOB, result)
    }

    /// Performs one task of the schedule, and returns its follow-up tasks.
    async fn examine(&self, subject: &Subject) -> Result<NextTasks, Error> {
        match subject {
            Subject::Blob(blob) => self.examine_blob(*blob, None).await,
            Subject::UndatedBlob(blob, sighting) => self.examine_blob(*blob, Some(*sighting)).await,
            Subject::Conflict(blob) => self.resolve_conflict(*blob).await,
            Subject::Key(owner, bucket, key) => self.examine_key(*owner, bucket, key, None).await,
            Subject::UndatedKey(owner, bucket, key, sighting) => {
                self.examine_key(*owner, bucket, key, Some(*sighting)).await
            }
            Subject::KeysAfter(owner, bucket, after) => {
                self.examine_keys_after(*owner, bucket, after).await
            }
        }
    }

    /// Returns the lifecycle rules that this node enforces in a bucket. Returns `None` if the
    /// bucket has none, or belongs to another owner.
    fn rules_of(&self, owner: OwnerId, bucket: &str) -> Result<Option<Lifecycle>, Error> {
        let Some(bucket) = self.service.buckets.bucket(bucket)? else {
            return Ok(None);
        };
        if owner != self.service.buckets.owner {
            return Ok(None);
        }
        Ok(bucket.config.lifecycle_in_force().cloned())
    }

    /// Applies the lifecycle rules of a bucket to one key, if the bucket has any.
    async fn examine_key(
        &self,
        owner: OwnerId,
        bucket: &str,
        key: &str,
        earlier_sighting: Option<Sighting>,
    ) -> Result<NextTasks, Error> {
        let Some(rules) = self.rules_of(owner, bucket)? else {
            return Ok(vec![]);
        };
        Box::pin(self.apply_rules(bucket, &rules, key, earlier_sighting)).await
    }

    /// Applies the lifecycle rules of a bucket to the next batch of keys after `after`. The
    /// follow-up tasks include one for the batch after that.
    async fn examine_keys_after(
        &self,
        owner: OwnerId,
        bucket: &str,
        after: &str,
    ) -> Result<NextTasks, Error> {
        let Some(rules) = self.rules_of(owner, bucket)? else {
            return Ok(vec![]);
        };
        let keys = self.keys_after(bucket, &rules, after)?;
        let results = join_all(
            keys.iter()
                .map(|key| self.apply_rules(bucket, &rules, key, None)),
        )
        .await;

        let mut next_tasks = Vec::new();
        for (key, result) in keys.iter().zip(results) {
            match result {
                Ok(follow_ups) => next_tasks.extend(follow_ups),
                Err(_) => next_tasks.push((self.retry_time(), self.key_subject(bucket, key, None))),
            }
        }
        if let Some(last) = keys.last() {
            let next_batch = Subject::KeysAfter(owner, bucket.to_owned(), last.clone());
            next_tasks.push((self.now, next_batch));
        }
        Ok(next_tasks)
    }

    /// Returns the subject of a task that examines the object `key` again. The task carries
    /// `sighting`, the time at which this node first saw the object's versions with unreliable
    /// dates.
    fn key_subject(&self, bucket: &str, key: &str, sighting: Option<Sighting>) -> Subject {
        let owner = self.service.buckets.owner;
        match sighting {
            Some(sighting) => {
                Subject::UndatedKey(owner, bucket.to_owned(), key.to_owned(), sighting)
            }
            None => Subject::Key(owner, bucket.to_owned(), key.to_owned()),
        }
    }

    /// Returns the next batch of keys after `after` that have the prefix of an enabled rule. The
    /// result is empty after the last batch.
    fn keys_after(
        &self,
        bucket: &str,
        rules: &Lifecycle,
        after: &str,
    ) -> Result<Vec<String>, Error> {
        self.service.blobs.counts.expiry_reads.inc();
        let owner = self.service.buckets.owner;
        // In sorted order, a prefix comes before the longer prefixes that it covers.
        let prefixes: BTreeSet<_> = rules
            .0
            .iter()
            .filter(|rule| !rule.is_disabled)
            .map(|rule| rule.prefix())
            .collect();

        for prefix in prefixes {
            let query = KeyQuery {
                prefix,
                delimiter: "",
                after,
                limit: BATCH,
            };
            let page = self.service.store.versions(owner, bucket, query, None)?;
            // Each key has exactly one latest version, so this yields each key once.
            let keys: Vec<String> = page
                .versions
                .into_iter()
                .filter(|(_, is_latest)| *is_latest)
                .map(|(version, _)| version.key)
                .collect();
            if !keys.is_empty() {
                return Ok(keys);
            }
        }
        Ok(vec![])
    }

    /// Resolves concurrent writes to an object in a bucket with versioning: asks the leader to keep
    /// the losing versions as earlier versions of the key. Returns a task to check again, unless
    /// the record needs no such resolution.
    async fn resolve_conflict(&self, blob: BlobId) -> Result<NextTasks, Error> {
        let buckets = &self.service.buckets;
        let record = self.service.store.blob(blob)?.unwrap_or_default();
        if !archive::needs_resolution(&record) || blob.owner() != Some(buckets.owner) {
            return Ok(vec![]);
        }
        let Some(object) = record.versions().iter().find_map(Version::object) else {
            return Ok(vec![]);
        };

        if self.is_in_charge {
            let archived_id = object.is_archived.then(|| object.version_id());
            let edit = Edit {
                bucket: object.bucket.clone(),
                key: object.key.clone(),
                action: EditKind::Resolve(archived_id),
                clearance: Clearance::default(),
            };
            let options = WriteOptions::default();
            match buckets.submit(&Principal::ADMIN, edit, &options).await {
                // The edit fails with `UnknownVersion` once no losing version is left.
                Ok(_) | Err(Error::UnknownVersion) => {}
                Err(error) => return Err(error),
            }
        }
        // Check again later, because the losing version may not have reached the leader yet.
        Ok(vec![(self.retry_time(), Subject::Conflict(blob))])
    }

    /// Deletes a blob if all its live versions have expired. If they expire later, returns a task
    /// for that time.
    ///
    /// Only the node that is in charge of expiry deletes. Any other node schedules another check.
    async fn examine_blob(
        &self,
        blob: BlobId,
        earlier_sighting: Option<Sighting>,
    ) -> Result<NextTasks, Error> {
        let blobs = &self.service.blobs;
        blobs.counts.expiry_reads.inc();
        let record = self.service.store.blob(blob)?.unwrap_or_default();
        if blob
            .owner()
            .is_some_and(|owner| owner != self.service.buckets.owner)
        {
            return Ok(vec![]);
        }
        let Some(winner) = record.winner() else {
            return Ok(vec![]);
        };
        let sighting = sighting_of_blob(&record, earlier_sighting, self.now);
        let Some(expiry) = expiry_of_blob(&record, sighting) else {
            return Ok(vec![]);
        };

        let subject = match sighting {
            Some(sighting) => Subject::UndatedBlob(blob, sighting),
            None => Subject::Blob(blob),
        };
        if expiry > self.now {
            return Ok(vec![(expiry, subject)]);
        }
        if !self.is_in_charge {
            return Ok(vec![(self.retry_time(), subject)]);
        }

        let options = if_unchanged(winner.stamp);
        self.record(blobs.delete(&Principal::ADMIN, blob, &options).await)?;
        blobs.counts.expired.inc();
        Ok(vec![])
    }

    /// Deletes the versions of a key that have expired under `rules`. Returns a task for the time
    /// when the next one expires, if any will.
    ///
    /// Only the node that is in charge of expiry deletes. Any other node schedules another check.
    /// `earlier_sighting` is when this node first saw the key's versions with unreliable dates.
    async fn apply_rules(
        &self,
        bucket: &str,
        rules: &Lifecycle,
        key: &str,
        earlier_sighting: Option<Sighting>,
    ) -> Result<NextTasks, Error> {
        let buckets = &self.service.buckets;
        let versions = buckets.versions_of(bucket, key)?;
        let reads = versions.len().max(1) as u64;
        self.service.blobs.counts.expiry_reads.inc_by(reads);
        let sighting = sighting_of(&versions, earlier_sighting, self.now);

        let mut check_times = Vec::new();
        // The oldest versions are deleted first. A version's periods count from the date of the
        // next newer version, so that one must still exist.
        for (index, listed) in versions.iter().enumerate().rev() {
            let Some(standing) = standing_of(&versions, index, sighting, self.now) else {
                continue;
            };
            let Some((blob, version)) = buckets.version(bucket, key, listed.id)? else {
                continue;
            };
            let tags = version
                .object()
                .map(|object| object.tags.clone())
                .unwrap_or_default();
            let Some((expiry, rule)) = rules.expiry(key, listed.size, &tags, standing) else {
                continue;
            };

            // If the key has changed since it was listed, that change has scheduled it again.
            // Index 0 was the current version, and only the current version has the key's own GUID.
            let has_become_current = index > 0 && blob == buckets.id(bucket, key);
            if version.written() != listed.stamp || has_become_current {
                continue;
            }

            if expiry > self.now {
                check_times.push(expiry);
            } else if !self.is_in_charge {
                check_times.push(self.retry_time());
            } else if let Some(retry) = self
                .expire(bucket, rule, listed, &version, standing)
                .await?
            {
                check_times.push(retry);
            }
        }

        match check_times.into_iter().min() {
            Some(time) => Ok(vec![(time, self.key_subject(bucket, key, sighting))]),
            None => Ok(vec![]),
        }
    }

    /// Removes an expired version. A current version is deleted as by a client, and any other is
    /// destroyed for good. If an object lock forbids that, returns when to try again.
    async fn expire(
        &self,
        bucket: &str,
        rule: &Rule,
        listed: &ListedObject,
        version: &Version,
        standing: Standing,
    ) -> Result<Option<WallTime>, Error> {
        let buckets = &self.service.buckets;
        let options = WriteOptions {
            cause: Some(Cause::Lifecycle),
            ..if_unchanged(version.stamp)
        };

        let author = Principal::of_rule(&rule.id);
        if matches!(standing, Standing::Current(_)) {
            let blob = buckets.id(bucket, &listed.key);
            let result = buckets.delete(&author, bucket, blob, &options).await;
            self.record(result)?;
        } else {
            let clearance = Clearance {
                now: self.now,
                ..Clearance::default()
            };
            if version
                .object()
                .is_some_and(|object| object.is_locked(clearance))
            {
                let next_midnight = WallTime((self.now.0 + 1).next_multiple_of(DAY));
                return Ok(Some(next_midnight));
            }
            let edit = Edit {
                bucket: bucket.to_owned(),
                key: listed.key.clone(),
                action: EditKind::Destroy(listed.id),
                clearance,
            };
            self.record(buckets.submit(&author, edit, &options).await)?;
        }
        self.service.blobs.counts.expired.inc();
        Ok(None)
    }
}

/// Classifies `versions[index]` for the lifecycle rules. `versions` are those of one key, the
/// newest first. Returns `None` for a current delete marker that still hides other versions,
/// because no rule applies to it.
///
/// `sighting` and `now` stand in for the date of a version whose writer did not know the network's
/// time.
fn standing_of(
    versions: &[ListedObject],
    index: usize,
    sighting: Option<Sighting>,
    now: WallTime,
) -> Option<Standing> {
    if index > 0 {
        let replaced_at = start_of(&versions[index - 1], sighting, now);
        let newer_noncurrent_versions = index - 1;
        return Some(Standing::Noncurrent(replaced_at, newer_noncurrent_versions));
    }
    let current = &versions[0];
    let written_at = start_of(current, sighting, now);
    if !current.is_marker {
        Some(Standing::Current(written_at))
    } else if versions.len() == 1 {
        Some(Standing::LastMarker(written_at))
    } else {
        None
    }
}

/// Returns when this node first saw those versions of an object whose dates are unconfirmed,
/// because their writers did not know the network's time. Returns `None` if there are no such
/// versions.
///
/// The `earlier` sighting stays in use while any version that it includes still exists. Newer
/// versions need not be considered then, because each write schedules another task for its object.
fn sighting_of(
    versions: &[ListedObject],
    earlier: Option<Sighting>,
    now: WallTime,
) -> Option<Sighting> {
    let undated_stamps = versions
        .iter()
        .filter(|version| !version.date.is_confirmed)
        .map(|version| version.stamp);
    if let Some(earlier) = earlier
        && undated_stamps.clone().any(|stamp| stamp <= earlier.newest)
    {
        return Some(earlier);
    }
    let newest = undated_stamps.max()?;
    // Rounding up to midnight makes the equal tasks of one day a single row of the schedule.
    let time = WallTime(now.0.next_multiple_of(DAY));
    Some(Sighting { newest, time })
}

/// Returns when this node first saw the newest version of a blob whose date is unconfirmed, because
/// its writer did not know the network's time. That is the `earlier` sighting if it is of that
/// version, or else `now`. Returns `None` if all dates are confirmed.
fn sighting_of_blob(record: &Record, earlier: Option<Sighting>, now: WallTime) -> Option<Sighting> {
    let newest = record
        .versions()
        .iter()
        .filter(|version| !version.date().is_confirmed)
        .map(|version| version.stamp)
        .max()?;
    match earlier {
        Some(earlier) if earlier.newest == newest => Some(earlier),
        Some(_) | None => Some(Sighting { newest, time: now }),
    }
}

/// Returns the time from which the lifecycle periods of a version count.
///
/// That is its date, unless its writer did not know the network's time. The periods then count from
/// when this node first saw the version: the time of `sighting` if that includes the version, and
/// otherwise `now`.
fn start_of(version: &ListedObject, sighting: Option<Sighting>, now: WallTime) -> WallTime {
    if version.date.is_confirmed {
        return version.date.time;
    }
    match sighting {
        Some(sighting) if version.stamp <= sighting.newest => sighting.time,
        Some(_) | None => now,
    }
}

/// Returns when the last live version of a blob expires, or `None` if any of them never does.
fn expiry_of_blob(record: &Record, sighting: Option<Sighting>) -> Option<WallTime> {
    let mut expiries = Vec::new();
    for version in record.versions() {
        expiries.push(expiry_of_version(version, sighting)?);
    }
    expiries.into_iter().max()
}

/// Returns when a version of a blob expires, or `None` if it never does.
///
/// If its writer did not know the network's time, its date may be wrong. Its lifetime then counts
/// from `sighting`, the time at which this node first saw it.
fn expiry_of_version(version: &Version, sighting: Option<Sighting>) -> Option<WallTime> {
    let expires = version.expires()?;
    let date = version.date();
    if let Some(sighting) = sighting
        && !date.is_confirmed
    {
        let lifetime = expires.0.saturating_sub(date.time.0);
        return Some(WallTime(sighting.time.0.saturating_add(lifetime)));
    }
    Some(expires)
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
    use gossip_cdn_protocol::model::version::Date;
    use gossip_cdn_protocol::{ContentHash, Stamp};

    use super::*;

    fn listed(stamp: u64, is_confirmed: bool) -> ListedObject {
        let date = Date {
            time: WallTime(7),
            is_confirmed,
        };
        let key = String::new();
        let hash = ContentHash([0; 32]);
        let id = ObjectVersionId::Null;
        ListedObject {
            is_imported: false,
            key,
            stamp: Stamp(stamp),
            date,
            hash,
            has_blake3: true,
            size: 0,
            tag: None,
            id,
            is_marker: false,
            encrypted: None,
        }
    }

    #[test]
    fn the_periods_of_an_unconfirmed_date_count_from_its_first_sighting() {
        let newer = listed(3, false);
        let undated = listed(2, false);
        let dated = listed(1, true);
        assert_eq!(
            sighting_of(std::slice::from_ref(&dated), None, WallTime(DAY)),
            None
        );
        let first = sighting_of(
            &[undated.clone(), dated.clone()],
            None,
            WallTime(10 * DAY + 5),
        );
        let later = WallTime(40 * DAY);
        assert_eq!(
            sighting_of(&[newer.clone(), undated.clone()], first, later),
            first
        );
        assert_eq!(
            [&newer, &undated, &dated].map(|version| start_of(version, first, later).0),
            [40 * DAY, 11 * DAY, 7]
        );
        assert_eq!(
            sighting_of(&[newer], first, later),
            Some(Sighting {
                newest: Stamp(3),
                time: later
            })
        );
    }
}
