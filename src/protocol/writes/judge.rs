//! The leader's part of ordered writes: judges the waiting requests by its records, and makes
//! their versions.
//!
//! This is primary-backup replication with primary order (Junqueira, Reed, Serafini, "Zab", DSN
//! 2011): the log carries results, not commands, so the other nodes need not judge alike.
//!
//! 1. The leader judges for a slot only when it has all earlier slots, and no voter has
//!    reported a batch for this one. It also sees the earlier outcomes of the same slot.
//! 2. It judges only requests of the slot's period or the one before. If the tail has an outcome of
//!    the request, it repeats that. So no request takes effect twice.
//! 3. Judging changes nothing here. If the slot is decided otherwise, the verdicts are void and
//!    nobody has seen them.
//! 4. It judges nothing while it measures the network's time, which takes one round trip.
//! 5. A request that meets a conflict in a bucket with versioning gives its turn to the resolution,
//!    and stays queued.
//! 6. A write that takes blocks over has no pin, so it succeeds only while live versions of its
//!    sources name them all.
//! 7. A rejection waits while a plain write of its key is not durable here. A crash could undo the
//!    reason otherwise.
//! 8. The slot that completes a multipart upload also closes it, so no crash can come in between.

mod imports;
mod outbox;
mod versioning;

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use uuid::Uuid;

use self::outbox::EventOutbox;
use self::versioning::{Stop, Versions};
use super::Context;
use super::queue::{Queue, Queued};
use crate::log::ordered::{BATCH_BUDGET, MAX_BATCH};
use crate::log::outcome::{Outcome, Outcomes, RequestId, Verdict};
use crate::model::bucket::{BucketConfig, BucketSettings};
use crate::model::condition::Rejection;
use crate::model::error::StoreError;
use crate::model::horizon::Horizon;
use crate::model::ids::{BlobId, NodeId};
use crate::model::object::edit::Action;
use crate::model::object::{archive, check_place};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::record::floors::Floors;
use crate::model::stamp::Stamp;
use crate::model::time::NetworkTime;
use crate::model::vector_clock::VectorClock;
use crate::model::version::{Content, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::Belief;
use crate::sync::write::new_version;
use crate::wire::WriteRequest;

/// An only voter decides at once. It lets this many slots wait for the disk, and later requests
/// share the next one.
const MAX_UNAPPLIED: u64 = 2;

/// A guest's request may hold up the others in one of this many slots.
const GUESTS_TURN: u64 = 8;
/// Most outcomes of one request's turn: for its key, for the version that it replaces, for three
/// other archived objects, and for the multipart upload that it completes.
const MAX_OUTCOMES: usize = 6;

/// The state of the blobs as of the next outcome.
struct Judge {
    /// The writer of this log's versions.
    log: NodeId,
    /// The newest versions that are not in the records yet.
    unmerged: BTreeMap<BlobId, Version>,
    /// The settings that were read last from the records. The requests of a slot usually go to one
    /// bucket.
    settings: Option<(BlobId, Record)>,
    /// The floors, with those of the same slots.
    floors: Floors,
    is_majority_full: bool,
    events: EventOutbox,
}

/// The versions that a request's turn has made, unsigned, by their blobs.
struct Made {
    versions: BTreeMap<BlobId, Version>,
    /// Whether they only resolve a conflict, so that the request itself is still to be judged.
    is_resolution: bool,
}

impl Made {
    /// Lets the floor remove its tombstones, if that is allowed.
    fn collectable_if(mut self, is_allowed: bool) -> Self {
        self.versions
            .values_mut()
            .filter(|_| is_allowed)
            .for_each(Version::allow_gc);
        self
    }
}

/// The outcomes of the next slot; `None` if there is nothing to propose now.
pub(super) fn next_slot(
    cx: &mut Context<'_, impl Store>,
    queue: &mut Queue,
    unmerged: &[&Outcomes],
    is_majority_full: bool,
) -> Result<Option<Outcomes>, StoreError> {
    unmerged
        .iter()
        .for_each(|outcomes| queue.on_decided(outcomes));
    let unapplied = cx.log.decided() - cx.log.applied();
    let is_held_back = cx.log.is_only_voter() && unapplied >= MAX_UNAPPLIED
        || matches!(cx.time, NetworkTime::Measuring(_));
    let Some(log) = cx.log_writer_id().filter(|_| !is_held_back) else {
        return Ok(None);
    };
    let mut floors = cx.records.floors().clone();
    unmerged
        .iter()
        .filter_map(|outcomes| outcomes.floor)
        .for_each(|floor| floors.raise(0, floor));
    let versions = unmerged.iter().flat_map(|outcomes| outcomes.versions());
    let unmerged = versions
        .map(|(outcome, version)| (outcome.request.blob, version.clone()))
        .collect();
    let mut judge = Judge {
        log,
        unmerged,
        floors,
        settings: None,
        is_majority_full,
        events: EventOutbox::default(),
    };
    let mut slot = Outcomes {
        period: cx.log.tail().next_period(cx.now.instant),
        list: vec![],
        floor: None,
    };
    let mut bytes = 0;
    let mut void = Vec::new();
    for queued in queue.iter() {
        let request = &queued.request;
        // Only the store's index tells whether a bucket is empty, so it must have all earlier
        // outcomes.
        let must_wait =
            request.condition.empty_bucket().is_some() && (unapplied > 0 || !slot.list.is_empty());
        if must_wait
            && !cx.members.trusts(queued.account)
            && !cx.log.decided().is_multiple_of(GUESTS_TURN)
            || judge.must_wait(cx, request)
        {
            continue;
        }
        if must_wait
            || slot.list.len() + MAX_OUTCOMES + judge.events.most_outcomes() > MAX_BATCH
            || bytes + judge.events.weight() >= BATCH_BUDGET
        {
            break;
        }
        let outcomes = judge.outcomes(cx, queued, slot.period)?;
        if outcomes.iter().any(|outcome| is_premature(cx, outcome)) {
            continue;
        }
        void.extend(outcomes.is_empty().then_some(request.id));
        for outcome in outcomes {
            bytes += outcome.weight();
            slot.list.push(outcome);
        }
    }
    // A write must not be decided without its events.
    let Some(batches) = judge.event_batches(cx) else {
        return Ok(None);
    };
    slot.list.extend(batches);
    // A requester learns from the new period that its request has expired.
    let is_needed = queue.wants_slot(cx.log.decided())
        || !void.is_empty() && slot.period > cx.log.tail().period();
    void.into_iter().for_each(|id| queue.remove(id));
    Ok((is_needed || !slot.list.is_empty()).then_some(slot))
}

/// Whether an outcome is a rejection that may rest on a version which is not durable. An only
/// voter's slot reaches the disk after that version.
fn is_premature(cx: &Context<'_, impl Store>, outcome: &Outcome) -> bool {
    matches!(outcome.verdict, Verdict::Rejected(_))
        && !cx.log.is_only_voter()
        && cx
            .records
            .own_change(cx.records.key(outcome.request.blob))
            .is_some()
        && !is_planted(Bug::RejectedEarly)
}

impl Judge {
    /// Whether the request needs the store's index of a key's archived versions, and that may lack
    /// one. A version is only ever archived by a write of its key's record.
    fn must_wait(&self, cx: &Context<'_, impl Store>, request: &WriteRequest) -> bool {
        let blob = request.id.blob;
        let destroys = request
            .edit
            .as_ref()
            .is_some_and(|edit| matches!(edit.action, Action::Destroy(_)));
        (destroys || imports::insertion_of(request).is_some())
            && (self.unmerged.contains_key(&blob) || cx.records.is_pending(cx.records.key(blob)))
    }

    /// The outcomes of a request's turn in a slot of that period; none if this node must not judge
    /// it.
    fn outcomes(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queued: &Queued,
        period: u64,
    ) -> Result<Vec<Outcome>, StoreError> {
        let request = &queued.request;
        let only = |verdict| {
            vec![Outcome {
                request: request.id,
                requester: request.requester,
                verdict,
            }]
        };
        let is_timely = (period.saturating_sub(1)..=period).contains(&request.period)
            || is_planted(Bug::NoExpiry);
        if !is_timely || queued.is_bare && !cx.log.is_only_voter() {
            return Ok(vec![]);
        }
        if let Some(decided) = cx.log.tail().answer_to(request.id, request.period) {
            return Ok(only(decided.verdict.clone()));
        }
        let before = self.latest(
            request,
            request.id.blob,
            cx.records.record(cx.records.key(request.id.blob))?,
        );
        match self.take_turn(cx, request, &before) {
            Ok(outcomes) => Ok(outcomes),
            Err(Stop::Rejected(rejection)) => Ok(only(Verdict::Rejected(rejection))),
            Err(Stop::NoTime | Stop::Conflict(_) | Stop::LaterTimeline) => Ok(vec![]),
            Err(Stop::Store(error)) => Err(error),
        }
    }

    /// The outcomes of a request that changes something. `before` is the record of its blob.
    fn take_turn(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        before: &Record,
    ) -> Result<Vec<Outcome>, Stop> {
        self.check_timeline(before)?;
        self.check_bucket(cx, request)??;
        self.check_sources(cx, request)??;
        // This comes first, because nothing may fail once the request has its events.
        let closing = self.close_upload(cx, request)?;
        let made = self.versions(cx, request, before)?;
        let is_resolution = made.is_resolution;
        let mut outcomes = self.sign_all(cx, request, made, before.is_live());
        if let Some((blob, mut tombstone)) = closing
            && !is_resolution
            && !is_planted(Bug::UploadLeftOpen)
        {
            self.sign(cx, blob, &mut tombstone);
            outcomes.push(Outcome {
                request: RequestId { blob, ..request.id },
                requester: request.requester,
                verdict: Verdict::Written {
                    version: Box::new(tombstone),
                    replaced: true,
                },
            });
        }
        Ok(outcomes)
    }

    /// Checks that this log may still overwrite a record.
    fn check_timeline(&self, record: &Record) -> Result<(), Stop> {
        let is_later = |version: &Version| version.writer.succeeds(self.log);
        if record.versions().iter().any(is_later) && !is_planted(Bug::TimelineUnfenced) {
            return Err(Stop::LaterTimeline);
        }
        Ok(())
    }

    /// The GUID and the unsigned tombstone of the multipart upload that a request completes.
    fn close_upload(
        &self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
    ) -> Result<Option<(BlobId, Version)>, Stop> {
        let Some(blob) = request.completed_upload() else {
            return Ok(None);
        };
        let upload = self.latest(request, blob, cx.records.record(cx.records.key(blob))?);
        self.check_timeline(&upload)?;
        let mut tombstone = self.new_version(cx, Content::Tombstone, &upload)?;
        tombstone.allow_gc();
        Ok(Some((blob, tombstone)))
    }

    /// Signs a new version, and lets the later requests of this slot see it.
    fn sign(&mut self, cx: &Context<'_, impl Store>, blob: BlobId, version: &mut Version) {
        if let Some(credentials) = cx.credentials {
            credentials.sign_version(blob, version);
        }
        if !is_planted(Bug::BatchUnseen) {
            self.unmerged.insert(blob, version.clone());
        }
    }

    /// Signs new versions, and returns their outcomes. The one that answers the request is the
    /// last.
    fn sign_all(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        made: Made,
        replaced: bool,
    ) -> Vec<Outcome> {
        let Made {
            mut versions,
            is_resolution,
        } = made;
        for (blob, version) in &mut versions {
            self.sign(cx, *blob, version);
        }
        let name = if is_resolution {
            Uuid::from_bytes(cx.rng.random())
        } else {
            request.id.name
        };
        let outcome = |blob, verdict| Outcome {
            request: RequestId { blob, name },
            requester: request.requester,
            verdict,
        };
        let written = |version| Verdict::Written {
            version: Box::new(version),
            replaced,
        };
        let own = versions.remove(&request.id.blob).map(written);
        let own = own.or_else(|| {
            Some(Verdict::Repeated {
                version: versions.values().next()?.id(),
                replaced,
            })
        });
        let archived = versions
            .into_iter()
            .map(|(blob, version)| outcome(blob, written(version)));
        archived
            .chain(own.map(|verdict| outcome(request.id.blob, verdict)))
            .collect()
    }

    /// The versions that a request's turn makes of its blob and of archived objects.
    fn versions(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        before: &Record,
    ) -> Result<Made, Stop> {
        let blob = request.id.blob;
        if archive::key_of(before).is_some() || request.content.is_archived() {
            return Err(Rejection::Archived.into());
        }
        // A delete by GUID names no bucket, but the versions that it replaces do.
        let named = request.content.place().or_else(|| before.place());
        let named = request
            .edit
            .as_ref()
            .map(|edit| (edit.bucket.as_str(), edit.key.as_str()))
            .or(named)
            .filter(|(_, key)| !key.is_empty());
        let Some(((bucket, key), owner)) = named.zip(blob.owner()) else {
            return if request.edit.is_some() {
                Err(Rejection::Unknown.into())
            } else {
                self.replace(cx, request, before)
                    .map(|made| made.collectable_if(blob.is_hidden()))
            };
        };
        let settings = self.settings(
            cx,
            request,
            request
                .bucket
                .unwrap_or_else(|| BlobId::of_key(owner, bucket, "")),
        )?;
        self.check_import(cx, request, (owner, bucket, key), settings.as_ref(), before)?;
        let config = settings.map(|settings| settings.config).unwrap_or_default();
        let has_versions = request.edit.is_some() || config.versioning.is_some();
        if has_versions
            && (BlobId::of_key(owner, bucket, key) != blob || check_place(bucket, key).is_err())
        {
            return Err(Rejection::Unknown.into());
        }
        let place = (owner, bucket, key);
        let mut made = if has_versions {
            self.judge_key(cx, request, place, &config, before)?
        } else {
            self.replace(cx, request, before)?
        };
        if !made.is_resolution || is_planted(Bug::ResolutionAnnounced) {
            imports::mark(request, &mut made.versions);
            self.events
                .add(place, &config, request, &made.versions, cx.now.wall);
        }
        // An import must see what clients have deleted, and the writes into an eventual bucket are
        // rarely ordered.
        let concerns_import =
            config.is_importing() || before.versions().iter().any(Version::is_by_import);
        Ok(made.collectable_if(!concerns_import && !config.is_eventual))
    }

    /// Judges a request that only replaces the content of its own record.
    fn replace(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        before: &Record,
    ) -> Result<Made, Stop> {
        let blob = request.id.blob;
        if self.is_early_delete(cx, request, before)? {
            request.condition.check(before, &request.content)?;
        } else {
            request.condition.judge(blob, before, &request.content)?;
        }
        versioning::check_replaceable(request, before)?;
        let mut version = self.new_version(cx, request.content.clone(), before)?;
        // A store that has missed a delete must still wait for the version that it has archived.
        version.archive = before
            .winner()
            .filter(|_| !before.is_live() && request.content.is_tombstone())
            .and_then(|held| held.archive);
        Ok(Made {
            versions: [(blob, version)].into(),
            is_resolution: false,
        })
    }

    /// Judges a request for the versions of a key, or resolves the conflict that is in its way.
    fn judge_key(
        &self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        (owner, bucket, key): (OwnerId, &str, &str),
        config: &BucketConfig,
        before: &Record,
    ) -> Result<Made, Stop> {
        let mut conflicts = Vec::new();
        loop {
            let before = before.clone();
            let versions = Versions {
                judge: self,
                cx,
                request,
                owner,
                bucket,
                key,
                config,
                before,
                resolving: None,
                made: BTreeMap::new(),
            };
            let made = match conflicts.last() {
                Some(blob) => versions.resolve(*blob),
                None => versions.judge(),
            };
            match made {
                // A resolution writes an archived record, which may have a conflict of its own.
                Err(Stop::Conflict(blob)) if !conflicts.contains(&blob) => conflicts.push(blob),
                made => {
                    return Ok(Made {
                        versions: made?,
                        is_resolution: !conflicts.is_empty(),
                    });
                }
            }
        }
    }

    /// Adds to the record of a blob the versions that the request brings and those of earlier
    /// outcomes.
    fn latest(&self, request: &WriteRequest, blob: BlobId, mut record: Record) -> Record {
        for entry in request.seen.iter().filter(|entry| entry.id == blob) {
            record.merge(&Belief::None.filter(&self.floors, &record, entry.versions.clone()));
        }
        self.unmerged
            .get(&blob)
            .into_iter()
            .for_each(|version| _ = record.insert(version.clone()));
        record
    }

    /// The latest settings of a bucket; `None` if it has none.
    fn settings(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
        blob: BlobId,
    ) -> Result<Option<BucketSettings>, StoreError> {
        let stored = match self.settings.take() {
            Some((last, record)) if last == blob => record,
            Some(_) | None => cx.records.record(cx.records.key(blob))?,
        };
        self.settings = Some((blob, stored.clone()));
        Ok(BucketSettings::of(&self.latest(request, blob, stored)))
    }

    /// Checks what does not depend on the blob's own record.
    fn check_bucket(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
    ) -> Result<Result<(), Rejection>, StoreError> {
        if let Some(settings) = request
            .bucket
            .filter(|_| !is_planted(Bug::PutIntoRemovedBucket))
            && !self
                .settings(cx, request, settings)?
                .is_some_and(|settings| request.condition.fits_bucket(settings.incarnation))
        {
            return Ok(Err(Rejection::NoBucket));
        }
        if let Some((owner, bucket)) = request
            .id
            .blob
            .owner()
            .zip(request.condition.empty_bucket())
            && cx.records.store().has_objects(owner, bucket)?
        {
            return Ok(Err(Rejection::BucketNotEmpty));
        }
        // The rest of the disks is left to deletes and to settings.
        let adds = request.content.payload().is_some();
        Ok(if adds && self.is_majority_full {
            Err(Rejection::NoRoom)
        } else {
            Ok(())
        })
    }

    /// Checks that all sources are live, and that they keep every block of the request until this
    /// log releases it.
    fn check_sources(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
    ) -> Result<Result<(), Rejection>, StoreError> {
        if request.sources.is_empty() || is_planted(Bug::SourceUnchecked) {
            return Ok(Ok(()));
        }
        let mut kept = BTreeSet::new();
        for source in BTreeSet::from_iter(request.sources.iter().copied()) {
            let record = self.latest(request, source, cx.records.record(cx.records.key(source))?);
            if !record.is_live() && !is_planted(Bug::AbortedCompleted) {
                return Ok(Err(Rejection::SourceGone));
            }
            if self.is_only_ordered(cx, request, source, &record)? {
                kept.extend(
                    record
                        .versions()
                        .iter()
                        .filter(|live| live.writer == self.log)
                        .flat_map(|live| live.content.blocks()),
                );
            }
        }
        let checked = if is_planted(Bug::FirstBlockChecked) {
            1
        } else {
            usize::MAX
        };
        Ok(
            if request
                .content
                .blocks()
                .take(checked)
                .all(|block| kept.contains(&block))
            {
                Ok(())
            } else {
                Err(Rejection::SourceGone)
            },
        )
    }

    /// Whether no plain write changes a record: it belongs to an ordered upload, or to a strong
    /// bucket.
    fn is_only_ordered(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
        blob: BlobId,
        record: &Record,
    ) -> Result<bool, StoreError> {
        let Some(((bucket, _), owner)) = record.place().zip(blob.owner()) else {
            return Ok(blob.is_hidden() && !blob.is_of_plain_upload());
        };
        Ok(self
            .settings(cx, request, BlobId::of_key(owner, bucket, ""))?
            .is_some_and(|settings| !settings.config.is_eventual))
    }

    fn new_version(
        &self,
        cx: &mut Context<'_, impl Store>,
        content: Content,
        before: &Record,
    ) -> Result<Version, Rejection> {
        self.new_version_after(cx, content, before, Stamp::default())
    }

    /// Makes a version whose stamp also exceeds `least`.
    fn new_version_after(
        &self,
        cx: &mut Context<'_, impl Store>,
        content: Content,
        before: &Record,
        least: Stamp,
    ) -> Result<Version, Rejection> {
        // The stamp exceeds all floors, but the clock names no further log, so a tombstone stays
        // collectable.
        let collected =
            VectorClock::from_iter([(self.log, self.floors.clock().greatest().max(least))]);
        let version = new_version(
            cx.clock, cx.now, cx.time, content, before, &collected, self.log,
        )?;
        // Other nodes would refuse every call that carries this slot.
        if !Horizon::at(cx.now.wall).reaches(version.stamp) {
            return Err(Rejection::StampsExhausted);
        }
        Ok(version)
    }
}
