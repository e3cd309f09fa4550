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
use gossip_cdn_protocol::model::bucket::lifecycle::{Lifecycle, Standing};
use gossip_cdn_protocol::model::condition::Cause;
use gossip_cdn_protocol::model::object::archive;
use gossip_cdn_protocol::model::object::edit::{Action, Edit};
use gossip_cdn_protocol::model::object::lock::{Clearance, DAY};
use gossip_cdn_protocol::{BlobId, Version, WallTime};
use gossip_cdn_store::{KeyQuery, ListedObject, Sighting, Subject};

use crate::auth::Principal;
use crate::blobs::WriteOptions;
use crate::buckets::versions::if_unchanged;
use crate::readiness::joining::Duty;
use crate::{Error, Service};

/// How often the schedule is read.
const INTERVAL: Duration = Duration::from_secs(1);
/// How many tasks, or keys of a bucket whose rules have changed, are examined at once.
const BATCH: usize = 500;
/// After so many milliseconds a node looks again at what it left to another node, or failed to
/// delete.
const RETRY: u64 = 60_000;

type NextTasks = Vec<(WallTime, Subject)>;

/// One sweep over the tasks that are due.
struct Sweep<'a> {
    service: &'a Service,
    now: WallTime,
    /// Whether this node deletes.
    is_in_charge: bool,
}

/// Runs the job.
pub(crate) async fn run(service: &Service) {
    loop {
        match step(service).await {
            Ok(true) => tokio::task::yield_now().await,
            result => {
                result.err().inspect(|error| {
                    tracing::debug!("expiry is postponed: {}", error.describe().2)
                });
                tokio::time::sleep(INTERVAL).await;
            }
        }
    }
}

/// Examines one batch. Returns whether to go on at once.
async fn step(service: &Service) -> Result<bool, Error> {
    if service.store.due_tasks(service.now(), 1)?.is_empty() {
        return Ok(false);
    }
    service.settings.joining.check(Duty::Jobs)?;
    let is_in_charge = service.is_in_charge("expiry").await?;
    let Some(now) = service.agreed_time().await? else {
        return Ok(false);
    };
    let sweep = Sweep {
        service,
        now,
        is_in_charge,
    };
    let due = service.store.due_tasks(sweep.now, BATCH)?;
    let subjects: BTreeSet<_> = due.iter().filter_map(|task| task.subject.clone()).collect();
    let mut next = Vec::new();
    for (subject, examined) in subjects
        .iter()
        .zip(join_all(subjects.iter().map(|subject| sweep.examine(subject))).await)
    {
        next.extend(examined.unwrap_or_else(|_| vec![(sweep.later(), subject.clone())]));
    }
    // A node that only watches would otherwise go through a long backlog again and again.
    let is_waiting = !is_in_charge && next.iter().any(|(time, _)| *time == sweep.later());
    let has_worked = !due.is_empty() && !is_waiting;
    service.store.reschedule(due, next).await?;
    Ok(has_worked)
}

impl Sweep<'_> {
    fn later(&self) -> WallTime {
        WallTime(self.now.0 + RETRY)
    }

    /// Deletes what is due. Returns what to examine when.
    async fn examine(&self, subject: &Subject) -> Result<NextTasks, Error> {
        let (owner, bucket, key) = match subject {
            Subject::Blob(blob) => return self.examine_blob(*blob, None).await,
            Subject::UndatedBlob(blob, sighting) => {
                return self.examine_blob(*blob, Some(*sighting)).await;
            }
            Subject::Conflict(blob) => {
                return Ok(Vec::from_iter(
                    self.resolve(*blob).await?.map(|due| (due, subject.clone())),
                ));
            }
            Subject::Key(owner, bucket, key)
            | Subject::KeysAfter(owner, bucket, key)
            | Subject::UndatedKey(owner, bucket, key, _) => (*owner, bucket, key),
        };
        let rules = self
            .service
            .buckets
            .bucket(bucket)?
            .and_then(|bucket| bucket.config.lifecycle_in_force().cloned());
        let Some(rules) = rules.filter(|_| owner == self.service.buckets.owner) else {
            return Ok(vec![]);
        };
        let (keys, rest) = if matches!(subject, Subject::KeysAfter(..)) {
            self.keys_after(bucket, &rules, key)?
        } else {
            (vec![key.clone()], None)
        };
        let earlier = if let Subject::UndatedKey(.., sighting) = subject {
            Some(*sighting)
        } else {
            None
        };
        let examined = join_all(
            keys.iter()
                .map(|key| self.examine_key(bucket, &rules, key, earlier)),
        )
        .await;
        let next = examined
            .into_iter()
            .zip(keys)
            .filter_map(|(examined, key)| {
                Some(match examined.unwrap_or(Some((self.later(), earlier)))? {
                    (due, Some(sighting)) => (
                        due,
                        Subject::UndatedKey(owner, bucket.clone(), key, sighting),
                    ),
                    (due, None) => (due, Subject::Key(owner, bucket.clone(), key)),
                })
            });
        Ok(next
            .chain(rest.map(|last| (self.now, Subject::KeysAfter(owner, bucket.clone(), last))))
            .collect())
    }

    /// The next keys after `after` that a rule may cover, and the key after which more may follow.
    fn keys_after(
        &self,
        bucket: &str,
        rules: &Lifecycle,
        after: &str,
    ) -> Result<(Vec<String>, Option<String>), Error> {
        self.service.blobs.counts.expiry_reads.inc();
        // In this order a prefix comes before the longer ones that it covers.
        for prefix in BTreeSet::from_iter(
            rules
                .0
                .iter()
                .filter(|rule| !rule.is_disabled)
                .map(|rule| rule.prefix()),
        ) {
            let query = KeyQuery {
                prefix,
                delimiter: "",
                after,
                limit: BATCH,
            };
            let page =
                self.service
                    .store
                    .versions(self.service.buckets.owner, bucket, query, None)?;
            let keys = Vec::from_iter(
                page.versions
                    .into_iter()
                    .filter(|(_, is_latest)| *is_latest)
                    .map(|(version, _)| version.key),
            );
            if let Some(last) = keys.last().cloned() {
                return Ok((keys, Some(last)));
            }
        }
        Ok((vec![], None))
    }

    /// Has the losing versions of a record archived. Returns when to look again.
    async fn resolve(&self, blob: BlobId) -> Result<Option<WallTime>, Error> {
        let buckets = &self.service.buckets;
        let record = self.service.store.blob(blob)?.unwrap_or_default();
        let is_due = archive::needs_resolution(&record) && blob.owner() == Some(buckets.owner);
        let Some(object) = record
            .versions()
            .iter()
            .find_map(Version::object)
            .filter(|_| is_due)
        else {
            return Ok(None);
        };
        if self.is_in_charge {
            let action = Action::Resolve(object.is_archived.then(|| object.version_id()));
            let edit = Edit {
                bucket: object.bucket.clone(),
                key: object.key.clone(),
                action,
                clearance: Clearance::default(),
            };
            match buckets
                .submit(&Principal::Admin, edit, &WriteOptions::default())
                .await
            {
                Ok(_) | Err(Error::UnknownVersion) => {}
                Err(error) => return Err(error),
            }
        }
        // The leader may not have had the loser yet.
        Ok(Some(self.later()))
    }

    /// Deletes a blob if all its live versions have expired.
    async fn examine_blob(
        &self,
        blob: BlobId,
        earlier: Option<Sighting>,
    ) -> Result<NextTasks, Error> {
        self.service.blobs.counts.expiry_reads.inc();
        let record = self.service.store.blob(blob)?.unwrap_or_default();
        let newest = record
            .versions()
            .iter()
            .filter(|version| !version.date().is_confirmed)
            .map(|version| version.stamp)
            .max();
        let sighting = newest.map(|newest| {
            earlier
                .filter(|earlier| earlier.newest == newest)
                .unwrap_or(Sighting {
                    newest,
                    time: self.now,
                })
        });
        let is_own = blob
            .owner()
            .is_none_or(|owner| owner == self.service.buckets.owner);
        let times: Option<Vec<_>> = record
            .versions()
            .iter()
            .map(|version| expiry_of(version, sighting))
            .collect();
        let (Some(due), Some(winner), true) = (
            times.and_then(|times| times.into_iter().max()),
            record.winner(),
            is_own,
        ) else {
            return Ok(vec![]);
        };
        if due > self.now || !self.is_in_charge {
            let subject = sighting.map_or(Subject::Blob(blob), |sighting| {
                Subject::UndatedBlob(blob, sighting)
            });
            return Ok(vec![(
                if due > self.now { due } else { self.later() },
                subject,
            )]);
        }
        self.service
            .blobs
            .delete(&Principal::Admin, blob, &if_unchanged(winner.stamp))
            .await?;
        self.service.blobs.counts.expired.inc();
        Ok(vec![])
    }

    /// Deletes the versions of a key that are due. Returns when to look again, apart from changes
    /// of the key, and the sighting to use then.
    async fn examine_key(
        &self,
        bucket: &str,
        rules: &Lifecycle,
        key: &str,
        earlier: Option<Sighting>,
    ) -> Result<Option<(WallTime, Option<Sighting>)>, Error> {
        let versions = self.service.buckets.versions_of(bucket, key)?;
        let mut next = Vec::new();
        let sighting = sighting_of(&versions, earlier, self.now);
        let start = |listed| start_of(listed, sighting, self.now);
        self.service
            .blobs
            .counts
            .expiry_reads
            .inc_by(versions.len().max(1) as u64);
        // The oldest go first, so that the others keep the times at which they were replaced.
        for (place, listed) in versions.iter().enumerate().rev() {
            let standing = match place.checked_sub(1) {
                Some(newer) => Standing::Noncurrent(start(&versions[newer]), newer),
                None if !listed.is_marker => Standing::Current(start(listed)),
                None if versions.len() == 1 => Standing::LastMarker(start(listed)),
                None => continue,
            };
            let Some((blob, version)) = self.service.buckets.version(bucket, key, listed.id)?
            else {
                continue;
            };
            let tags = version
                .object()
                .map(|object| object.tags.clone())
                .unwrap_or_default();
            match rules.expiry(key, listed.size, &tags, standing) {
                // The key has changed since it was listed, which has scheduled it again.
                Some(_)
                    if version.written() != listed.stamp
                        || place > 0 && blob == self.service.buckets.id(bucket, key) => {}
                Some((due, _)) if due > self.now => next.push(due),
                Some(_) if !self.is_in_charge => next.push(self.later()),
                Some(_) => next.extend(self.expire(bucket, listed, &version, standing).await?),
                None => {}
            }
        }
        Ok(next.into_iter().min().map(|due| (due, sighting)))
    }

    /// Deletes a current version, or destroys another one. Returns when to try again, if it is
    /// locked.
    async fn expire(
        &self,
        bucket: &str,
        listed: &ListedObject,
        version: &Version,
        standing: Standing,
    ) -> Result<Option<WallTime>, Error> {
        let buckets = &self.service.buckets;
        let options = WriteOptions {
            cause: Some(Cause::Lifecycle),
            ..if_unchanged(version.stamp)
        };
        let clearance = Clearance {
            now: self.now,
            ..Clearance::default()
        };
        if matches!(standing, Standing::Current(_)) {
            buckets
                .delete(
                    &Principal::Admin,
                    bucket,
                    buckets.id(bucket, &listed.key),
                    &options,
                )
                .await?;
        } else if version
            .object()
            .is_some_and(|object| object.is_locked(clearance))
        {
            return Ok(Some(WallTime((self.now.0 + 1).next_multiple_of(DAY))));
        } else {
            let edit = Edit {
                bucket: bucket.to_owned(),
                key: listed.key.clone(),
                action: Action::Destroy(listed.id),
                clearance,
            };
            buckets.submit(&Principal::Admin, edit, &options).await?;
        }
        self.service.blobs.counts.expired.inc();
        Ok(None)
    }
}

/// The sighting that counts for these versions of a key; `None` if all their dates are confirmed.
/// An earlier one lasts while any of its versions does. Newer versions have tasks of their own,
/// because each change schedules its key.
fn sighting_of(
    versions: &[ListedObject],
    earlier: Option<Sighting>,
    now: WallTime,
) -> Option<Sighting> {
    let undated = || {
        versions
            .iter()
            .filter(|version| !version.date.is_confirmed)
            .map(|version| version.stamp)
    };
    let lasting = earlier.filter(|earlier| undated().any(|stamp| stamp <= earlier.newest));
    lasting.or_else(|| {
        Some(Sighting {
            newest: undated().max()?,
            time: WallTime(now.0.next_multiple_of(DAY)),
        })
    })
}

/// The time from which the periods of a version count.
fn start_of(version: &ListedObject, sighting: Option<Sighting>, now: WallTime) -> WallTime {
    if version.date.is_confirmed {
        return version.date.time;
    }
    sighting
        .filter(|sighting| version.stamp <= sighting.newest)
        .map_or(now, |sighting| sighting.time)
}

/// When a version of a blob expires. If its date is unconfirmed, its lifetime counts from the
/// sighting.
fn expiry_of(version: &Version, sighting: Option<Sighting>) -> Option<WallTime> {
    let expires = version.expires()?;
    let date = version.date();
    let from_sighting = |sighting: Sighting| {
        WallTime(
            sighting
                .time
                .0
                .saturating_add(expires.0.saturating_sub(date.time.0)),
        )
    };
    Some(
        sighting
            .filter(|_| !date.is_confirmed)
            .map_or(expires, from_sighting),
    )
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::object::archive::ObjectVersionId;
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
