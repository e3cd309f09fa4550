//! The background job that deletes what has expired, by the schedule in the store.
//!
//! 1. Every node keeps its own schedule, but only one live node of an owner deletes ([`Service::is_in_charge`]). The others
//!    look again later, so one of them takes over.
//! 2. The time comes from a majority of the voters ([`Service::agreed_time`]). Without one, nothing expires.
//! 3. Every delete is conditional on the version that was examined, and the coordinator enforces locks.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use gossip_cdn_protocol::model::bucket::lifecycle::{Lifecycle, Standing};
use gossip_cdn_protocol::model::object::edit::{Action, Edit};
use gossip_cdn_protocol::model::object::lock::{Clearance, DAY};
use gossip_cdn_protocol::{BlobId, Version, WallTime};
use gossip_cdn_store::{KeyQuery, ListedObject, Subject};

use crate::auth::Principal;
use crate::buckets::versions::if_unchanged;
use crate::{Error, Service};

/// How often the schedule is read.
const INTERVAL: Duration = Duration::from_secs(1);
/// How many tasks, or keys of a bucket whose rules have changed, are examined at once.
const BATCH: usize = 500;
/// After so many milliseconds a node looks again at what it left to another node, or failed to delete.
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
                result.err().inspect(|error| tracing::debug!("expiry is postponed: {}", error.describe().2));
                tokio::time::sleep(INTERVAL).await;
            }
        }
    }
}

/// Examines one batch. Returns whether there was one.
async fn step(service: &Service) -> Result<bool, Error> {
    if service.store.due_tasks((service.wall)(), 1)?.is_empty() {
        return Ok(false);
    }
    service.settings.unconfirmed.check()?;
    let sweep = Sweep { service, is_in_charge: service.is_in_charge("expiry").await?, now: service.agreed_time().await? };
    let due = service.store.due_tasks(sweep.now, BATCH)?;
    let subjects: BTreeSet<_> = due.iter().filter_map(|task| task.subject.clone()).collect();
    let mut next = Vec::new();
    for (subject, examined) in subjects.iter().zip(join_all(subjects.iter().map(|subject| sweep.examine(subject))).await) {
        next.extend(examined.unwrap_or_else(|_| vec![(sweep.later(), subject.clone())]));
    }
    let has_worked = !due.is_empty();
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
            Subject::Blob(blob) => return Ok(Vec::from_iter(self.examine_blob(*blob).await?.map(|due| (due, subject.clone())))),
            Subject::Key(owner, bucket, key) | Subject::KeysAfter(owner, bucket, key) => (*owner, bucket, key),
        };
        let rules = self.service.buckets.bucket(bucket)?.map(|bucket| bucket.config.lifecycle);
        let Some(rules) = rules.filter(|rules| !rules.is_empty() && owner == self.service.buckets.owner) else { return Ok(vec![]) };
        let (keys, rest) =
            if matches!(subject, Subject::Key(..)) { (vec![key.clone()], None) } else { self.keys_after(bucket, &rules, key)? };
        let dues = join_all(keys.iter().map(|key| self.examine_key(bucket, &rules, key))).await;
        let dues = dues.into_iter().map(|due| due.unwrap_or(Some(self.later())));
        let next = dues.zip(keys).filter_map(|(due, key)| Some((due?, Subject::Key(owner, bucket.clone(), key))));
        Ok(next.chain(rest.map(|last| (self.now, Subject::KeysAfter(owner, bucket.clone(), last)))).collect())
    }

    /// The next keys after `after` that a rule may cover, and the key after which more may follow.
    fn keys_after(&self, bucket: &str, rules: &Lifecycle, after: &str) -> Result<(Vec<String>, Option<String>), Error> {
        self.service.blobs.counts.expiry_reads.inc();
        // In this order a prefix comes before the longer ones that it covers.
        for prefix in BTreeSet::from_iter(rules.0.iter().filter(|rule| !rule.is_disabled).map(|rule| rule.prefix.as_str())) {
            let query = KeyQuery { prefix, delimiter: "", after, limit: BATCH };
            let page = self.service.store.versions(self.service.buckets.owner, bucket, query, None)?;
            let keys = Vec::from_iter(page.versions.into_iter().filter(|(_, is_latest)| *is_latest).map(|(version, _)| version.key));
            if let Some(last) = keys.last().cloned() {
                return Ok((keys, Some(last)));
            }
        }
        Ok((vec![], None))
    }

    /// Deletes a blob if all its live versions have expired. Returns when to look again.
    async fn examine_blob(&self, blob: BlobId) -> Result<Option<WallTime>, Error> {
        self.service.blobs.counts.expiry_reads.inc();
        let record = self.service.store.blob(blob)?.unwrap_or_default();
        let is_own = blob.owner().is_none_or(|owner| owner == self.service.buckets.owner);
        let times: Option<Vec<_>> = record.versions().iter().map(Version::expires).collect();
        let (Some(due), Some(winner), true) = (times.and_then(|times| times.into_iter().max()), record.winner(), is_own) else {
            return Ok(None);
        };
        if due > self.now || !self.is_in_charge {
            return Ok(Some(if due > self.now { due } else { self.later() }));
        }
        self.service.blobs.delete(&Principal::Admin, blob, &if_unchanged(winner.stamp)).await?;
        self.service.blobs.counts.expired.inc();
        Ok(None)
    }

    /// Deletes the versions of a key that are due. Returns when to look again, apart from changes of the key.
    async fn examine_key(&self, bucket: &str, rules: &Lifecycle, key: &str) -> Result<Option<WallTime>, Error> {
        let (versions, mut next) = (self.service.buckets.versions_of(bucket, key)?, Vec::new());
        self.service.blobs.counts.expiry_reads.inc_by(versions.len().max(1) as u64);
        // The oldest go first, so that the others keep the times at which they were replaced.
        for (place, listed) in versions.iter().enumerate().rev() {
            let standing = match place.checked_sub(1) {
                Some(newer) => Standing::Noncurrent(versions[newer].stamp.wall(), newer),
                None if !listed.is_marker => Standing::Current(listed.stamp.wall()),
                None if versions.len() == 1 => Standing::LastMarker(listed.stamp.wall()),
                None => continue,
            };
            let Some((blob, version)) = self.service.buckets.version(bucket, key, listed.id)? else { continue };
            let tags = version.object().map(|object| object.tags.clone()).unwrap_or_default();
            match rules.expiry(key, listed.size, &tags, standing) {
                // The key has changed since it was listed, which has scheduled it again.
                Some(_) if version.written() != listed.stamp || place > 0 && blob == self.service.buckets.id(bucket, key) => {}
                Some((due, _)) if due > self.now => next.push(due),
                Some(_) if !self.is_in_charge => next.push(self.later()),
                Some(_) => next.extend(self.expire(bucket, listed, &version, standing).await?),
                None => {}
            }
        }
        Ok(next.into_iter().min())
    }

    /// Deletes a current version, or destroys another one. Returns when to try again, if it is locked.
    async fn expire(&self, bucket: &str, listed: &ListedObject, version: &Version, standing: Standing) -> Result<Option<WallTime>, Error> {
        let (buckets, options, clearance) =
            (&self.service.buckets, if_unchanged(version.stamp), Clearance { now: self.now, ..Clearance::default() });
        if matches!(standing, Standing::Current(_)) {
            buckets.delete(&Principal::Admin, bucket, buckets.id(bucket, &listed.key), &options).await?;
        } else if version.object().is_some_and(|object| object.is_locked(clearance)) {
            return Ok(Some(WallTime((self.now.0 + 1).next_multiple_of(DAY))));
        } else {
            let edit = Edit { bucket: bucket.to_owned(), key: listed.key.clone(), action: Action::Destroy(listed.id), clearance };
            buckets.submit(&Principal::Admin, edit, &options).await?;
        }
        self.service.blobs.counts.expired.inc();
        Ok(None)
    }
}
