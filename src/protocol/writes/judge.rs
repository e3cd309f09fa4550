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
//!    sources reference them all.
//! 7. A rejection waits while a plain write of its key is not durable here. A crash could undo the
//!    reason otherwise.
//! 8. The slot that completes a multipart upload also closes it, so no crash can come in between.
//!    That includes a plain upload, whose record comes with the request.

mod imports;
mod outbox;
#[cfg(test)]
mod tests;
mod versioning;

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use uuid::Uuid;

use self::outbox::EventOutbox;
use self::versioning::Versions;
use super::Context;
use super::queue::{Queue, Queued};
use crate::log::ordered::{BATCH_BUDGET, MAX_BATCH};
use crate::log::outcome::{Outcome, Outcomes, RequestId, Verdict};
use crate::model::bucket::{BucketConfig, BucketSettings};
use crate::model::error::{Rejection, StoreError};
use crate::model::horizon::Horizon;
use crate::model::ids::{BlobId, NodeId};
use crate::model::object::edit::EditKind;
use crate::model::object::version_id::ObjectVersionId;
use crate::model::object::{archive, check_place};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::record::floors::Floors;
use crate::model::stamp::Stamp;
use crate::model::time::NetworkTime;
use crate::model::version::vector_clock::VectorClock;
use crate::model::version::{Content, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::Belief;
use crate::sync::write::new_version;
use crate::wire::WriteRequest;

/// An only voter decides at once. It lets at most this many slots wait for the disk; later requests
/// share the next slot.
const MAX_UNAPPLIED: u64 = 2;

/// A guest's request may hold up the requests behind it only in one of this many slots.
const GUESTS_TURN: u64 = 8;
/// Most outcomes of one request's turn: for its key, for the version that it replaces, for three
/// other archived objects, and for the multipart upload that it completes.
const MAX_OUTCOMES: usize = 6;

/// Why a request makes no version.
enum NoVersion {
    Rejected(Rejection),
    /// A retention would begin, and the network's time is unknown. The requester tries again.
    NoTime,
    /// The record with that GUID has a conflict that must be resolved first.
    Conflict(BlobId),
    /// A record has a version of a later timeline. The network was recovered, and this node is
    /// about to hear of it.
    LaterTimeline,
    Store(StoreError),
}

impl From<Rejection> for NoVersion {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<StoreError> for NoVersion {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

/// Judges the requests of one slot. It sees the records as they will be after all earlier outcomes.
struct Judge {
    /// The writer of this log's versions.
    log: NodeId,
    /// The newest versions that are not in the records yet.
    unmerged: BTreeMap<BlobId, Version>,
    /// The settings that were read last from the records. The requests of a slot usually go to one
    /// bucket.
    cached_settings: Option<(BlobId, Record)>,
    /// The floors, including those of the slots that are not in the records yet.
    floors: Floors,
    /// Whether the disks of a majority of the voters are at their reserve.
    is_majority_full: bool,
    events: EventOutbox,
}

/// The name of an object.
#[derive(Clone, Copy)]
struct Place<'a> {
    owner: OwnerId,
    bucket: &'a str,
    key: &'a str,
}

impl<'a> Place<'a> {
    /// Returns the name of the object that a request changes, or `None` if its blob is no object.
    /// `before` is the record of that blob.
    fn of(request: &'a WriteRequest, before: &'a Record) -> Option<Self> {
        let (bucket, key) = match &request.edit {
            Some(edit) => (edit.bucket.as_str(), edit.key.as_str()),
            // A delete by GUID names no bucket, but the versions that it replaces do.
            None => request.content.place().or_else(|| before.place())?,
        };
        // The empty key belongs to the bucket's settings.
        if key.is_empty() {
            return None;
        }
        let owner = request.id.blob.owner()?;
        Some(Self { owner, bucket, key })
    }

    /// Returns whether the name is valid, and `blob` is the GUID that follows from it.
    fn is_name_of(self, blob: BlobId) -> bool {
        BlobId::of_key(self.owner, self.bucket, self.key) == blob
            && check_place(self.bucket, self.key).is_ok()
    }

    /// Returns the GUID of the record that archives the object's version `id`.
    fn archived_guid(self, id: ObjectVersionId) -> BlobId {
        BlobId::of_archived(self.owner, self.bucket, self.key, id)
    }
}

/// The versions that a request's turn has made, unsigned, by their blobs.
struct NewVersions {
    versions: BTreeMap<BlobId, Version>,
    /// Whether they only resolve a conflict, so that the request itself is still to be judged.
    is_resolution: bool,
}

impl NewVersions {
    /// Allows the floor to delete the tombstones among these versions.
    fn allow_gc(&mut self) {
        for version in self.versions.values_mut() {
            version.allow_gc();
        }
    }
}

/// Judges the queued requests, and returns the outcomes for the next slot. Returns `None` if there
/// is nothing to propose now.
///
/// `unmerged` are the decided slots whose versions the records do not have yet.
pub(super) fn next_slot(
    cx: &mut Context<'_, impl Store>,
    queue: &mut Queue,
    unmerged: &[&Outcomes],
    is_majority_full: bool,
) -> Result<Option<Outcomes>, StoreError> {
    for outcomes in unmerged {
        queue.on_decided(outcomes);
    }
    let waits_for_disk = cx.log.is_only_voter() && unapplied_slots(cx) >= MAX_UNAPPLIED;
    if waits_for_disk || matches!(cx.time, NetworkTime::Measuring(_)) {
        return Ok(None);
    }
    let Some(log) = cx.log_writer_id() else {
        return Ok(None);
    };

    let mut judge = Judge::new(cx, log, unmerged, is_majority_full);
    let mut slot = Outcomes {
        period: cx.log.tail().next_period(cx.now.instant),
        list: vec![],
        floor: None,
    };
    let dropped_requests = judge.fill_slot(cx, queue, &mut slot)?;
    // A write must not be decided without its events.
    let Some(batches) = judge.event_batches(cx) else {
        return Ok(None);
    };
    slot.list.extend(batches);

    // Even an empty slot is useful if it begins a new period, from which a requester learns that
    // its request has expired.
    let announces_expiry = !dropped_requests.is_empty() && slot.period > cx.log.tail().period();
    let is_needed = !slot.list.is_empty() || announces_expiry || queue.wants_slot(cx.log.decided());
    for id in dropped_requests {
        queue.remove(id);
    }
    Ok(is_needed.then_some(slot))
}

/// Returns how many decided slots still wait for the disk.
fn unapplied_slots(cx: &Context<'_, impl Store>) -> u64 {
    cx.log.decided() - cx.log.applied()
}

/// Returns whether an outcome is a rejection that may rest on a version which is not durable yet. A
/// crash could then undo the reason for the rejection.
fn is_premature(cx: &Context<'_, impl Store>, outcome: &Outcome) -> bool {
    let is_rejection = matches!(outcome.verdict, Verdict::Rejected(_));
    // An only voter's slot reaches the disk after that version.
    if !is_rejection || cx.log.is_only_voter() || is_planted(Bug::RejectedEarly) {
        return false;
    }
    let key = cx.records.key(outcome.request.blob);
    cx.records.own_change(key).is_some()
}

impl Judge {
    /// Creates a judge that also sees the effects of the `unmerged` slots, which are decided but
    /// not yet in the records: their versions, and the floors up to which they let tombstones be
    /// removed.
    fn new(
        cx: &Context<'_, impl Store>,
        log: NodeId,
        unmerged: &[&Outcomes],
        is_majority_full: bool,
    ) -> Self {
        let mut floors = cx.records.floors().clone();
        let mut versions = BTreeMap::new();
        for outcomes in unmerged {
            if let Some(floor) = outcomes.floor {
                floors.raise(0, floor);
            }
            for (outcome, version) in outcomes.versions() {
                versions.insert(outcome.request.blob, version.clone());
            }
        }
        Self {
            log,
            unmerged: versions,
            cached_settings: None,
            floors,
            is_majority_full,
            events: EventOutbox::default(),
        }
    }

    /// Judges the queued requests in their order, and adds their outcomes to `slot` until it is
    /// full. Returns the requests that get no outcome and should be dropped from the queue.
    fn fill_slot(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queue: &Queue,
        slot: &mut Outcomes,
    ) -> Result<Vec<RequestId>, StoreError> {
        let mut bytes = 0;
        let mut dropped_requests = Vec::new();
        for queued in queue.iter() {
            let request = &queued.request;
            if self.must_wait_for_archive(cx, request) {
                continue;
            }

            // The tail lacks this slot, so a retry under another key waits for the next one.
            let is_other_attempt =
                |outcome: &Outcome| request.id.is_same_under_other_key(outcome.request);
            if slot.list.iter().any(is_other_attempt) {
                continue;
            }

            // Only the store's index tells whether a bucket is empty, so a request that demands an
            // empty bucket waits until the index has all earlier outcomes. Ending the slot lets the
            // index catch up, but holds up the requests behind. So a guest's request is usually
            // skipped instead.
            let is_index_behind = unapplied_slots(cx) > 0 || !slot.list.is_empty();
            if is_index_behind && request.condition.empty_bucket().is_some() {
                let is_guests_turn = cx.log.decided().is_multiple_of(GUESTS_TURN);
                if is_guests_turn || cx.members.trusts(queued.account) {
                    break;
                }
                continue;
            }

            let most_outcomes = slot.list.len() + MAX_OUTCOMES + self.events.most_outcomes();
            if most_outcomes > MAX_BATCH || bytes + self.events.weight() >= BATCH_BUDGET {
                break;
            }

            let outcomes = self.judge_request(cx, queued, slot.period)?;
            if outcomes.iter().any(|outcome| is_premature(cx, outcome)) {
                continue;
            }
            if outcomes.is_empty() {
                dropped_requests.push(request.id);
            }
            for outcome in outcomes {
                bytes += outcome.weight();
                slot.list.push(outcome);
            }
        }
        Ok(dropped_requests)
    }

    /// Returns whether a request must be postponed, because it needs the store's index of its
    /// object's earlier (archived) versions, and that index may still lack one.
    fn must_wait_for_archive(&self, cx: &Context<'_, impl Store>, request: &WriteRequest) -> bool {
        let is_destroy = matches!(action_of(request), Some(EditKind::Destroy(_)));
        let needs_index = is_destroy || imports::insertion_of(request).is_some();
        if !needs_index {
            return false;
        }
        // A version is only ever archived by a write of its key's record. So the index is complete
        // if all such writes are on disk.
        let blob = request.id.blob;
        self.unmerged.contains_key(&blob) || cx.records.is_pending(cx.records.key(blob))
    }

    /// Judges one request for a slot of that period, and returns its outcomes. Returns none if this
    /// node must not judge the request.
    fn judge_request(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queued: &Queued,
        period: u64,
    ) -> Result<Vec<Outcome>, StoreError> {
        let request = &queued.request;
        let valid_periods = period.saturating_sub(1)..=period;
        if !valid_periods.contains(&request.period) && !is_planted(Bug::NoExpiry) {
            return Ok(vec![]);
        }
        // No second disk has the bytes of a local request, so only a sole voter may decide it.
        if queued.is_local && !cx.log.is_only_voter() {
            return Ok(vec![]);
        }
        // A repeated request gets its earlier verdict, so that it does not take effect twice.
        if let Some(decided) = cx.log.tail().answer_to(request.id, request.period) {
            return Ok(vec![outcome_of(
                request,
                request.id,
                decided.verdict.clone(),
            )]);
        }

        let before = self.latest_record(cx, request, request.id.blob)?;
        match self.take_turn(cx, request, &before) {
            Ok(outcomes) => Ok(outcomes),
            Err(NoVersion::Rejected(rejection)) => {
                let verdict = Verdict::Rejected(rejection);
                Ok(vec![outcome_of(request, request.id, verdict)])
            }
            // This node cannot decide the request now, so the request gets no outcome.
            Err(NoVersion::NoTime | NoVersion::Conflict(_) | NoVersion::LaterTimeline) => {
                Ok(vec![])
            }
            Err(NoVersion::Store(error)) => Err(error),
        }
    }

    /// Checks a new request, makes and signs its versions, and returns their outcomes. `before` is
    /// the record of the request's blob.
    fn take_turn(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        before: &Record,
    ) -> Result<Vec<Outcome>, NoVersion> {
        self.check_timeline(before)?;
        self.check_bucket(cx, request)?;
        self.check_sources(cx, request)?;

        // This comes first, because nothing may fail once the request has its events.
        let upload_tombstone = self.close_upload(cx, request)?;
        let new_versions = self.make_versions(cx, request, before)?;
        let is_resolution = new_versions.is_resolution;
        let mut outcomes = self.sign_all(cx, request, new_versions, before.is_live());

        // After a resolution the request itself is still to be judged, so its upload stays open.
        if let Some((blob, mut tombstone)) = upload_tombstone
            && !is_resolution
            && !is_planted(Bug::UploadLeftOpen)
        {
            self.sign(cx, blob, &mut tombstone);
            let id = RequestId { blob, ..request.id };
            let verdict = Verdict::Written {
                version: Box::new(tombstone),
                replaced: true,
            };
            outcomes.push(outcome_of(request, id, verdict));
        }
        Ok(outcomes)
    }

    /// Checks that this log may still overwrite a record. It may not if a log from a later recovery
    /// (a later timeline) has written one of the record's versions.
    fn check_timeline(&self, record: &Record) -> Result<(), NoVersion> {
        let is_later = |version: &Version| version.writer.succeeds(self.log);
        if record.versions().iter().any(is_later) && !is_planted(Bug::TimelineUnfenced) {
            return Err(NoVersion::LaterTimeline);
        }
        Ok(())
    }

    /// If a request completes a multipart upload, returns the upload's GUID and an unsigned
    /// tombstone that closes it.
    ///
    /// The tombstone of a plain upload covers a version of that upload's node. No floor stands for
    /// such a version, so garbage collection never removes this tombstone.
    fn close_upload(
        &self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
    ) -> Result<Option<(BlobId, Version)>, NoVersion> {
        let Some(blob) = request.completed_upload() else {
            return Ok(None);
        };
        let upload = self.latest_record(cx, request, blob)?;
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

    /// Signs new versions, and returns their outcomes. The outcome for the request's own blob is
    /// the last. `replaced` says whether that blob was live before.
    fn sign_all(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        new_versions: NewVersions,
        replaced: bool,
    ) -> Vec<Outcome> {
        let mut versions = new_versions.versions;
        for (blob, version) in &mut versions {
            self.sign(cx, *blob, version);
        }
        // A resolution gets a name of its own, so that it does not count as the request's answer.
        let name = if new_versions.is_resolution {
            Uuid::from_bytes(cx.rng.random())
        } else {
            request.id.name
        };

        let written = |version| Verdict::Written {
            version: Box::new(version),
            replaced,
        };
        let own_verdict = match versions.remove(&request.id.blob) {
            Some(version) => Some(written(version)),
            // Only archived records have changed. The answer then points to the first of them.
            None => versions.values().next().map(|archived| Verdict::Repeated {
                version: archived.id(),
                replaced,
            }),
        };

        let mut outcomes = Vec::new();
        for (blob, archived) in versions {
            let id = RequestId { blob, name };
            outcomes.push(outcome_of(request, id, written(archived)));
        }
        if let Some(verdict) = own_verdict {
            let id = RequestId { name, ..request.id };
            outcomes.push(outcome_of(request, id, verdict));
        }
        outcomes
    }

    /// Makes the versions that a request writes to its own blob and to archived records. `before`
    /// is the record of its blob.
    fn make_versions(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        before: &Record,
    ) -> Result<NewVersions, NoVersion> {
        // A request must not write the record of an object's earlier version directly.
        if archive::key_of(before).is_some() || request.content.is_archived() {
            return Err(Rejection::Archived.into());
        }
        if let Some(place) = Place::of(request, before) {
            return self.make_object_versions(cx, request, place, before);
        }

        // Only objects can be edited.
        if request.edit.is_some() {
            return Err(Rejection::Unknown.into());
        }
        let mut new_versions = self.replace(cx, request, before)?;
        // The tombstones of uploads, parts and system records may be garbage-collected.
        if request.id.blob.is_hidden() {
            new_versions.allow_gc();
        }
        Ok(new_versions)
    }

    /// Makes the new versions for a request that changes the object at `place`, as its bucket's
    /// settings demand, and queues the resulting bucket events. `before` is the object's record.
    fn make_object_versions(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        place: Place<'_>,
        before: &Record,
    ) -> Result<NewVersions, NoVersion> {
        let settings_id = request
            .bucket
            .unwrap_or_else(|| BlobId::of_key(place.owner, place.bucket, ""));
        let settings = self.settings(cx, request, settings_id)?;
        self.check_import(cx, request, place, settings.as_ref(), before)?;
        let config = settings.map(|settings| settings.config).unwrap_or_default();

        let mut new_versions = if request.edit.is_some() || config.versioning.is_some() {
            if !place.is_name_of(request.id.blob) {
                return Err(Rejection::Unknown.into());
            }
            self.judge_key(cx, request, place, &config, before)?
        } else {
            self.replace(cx, request, before)?
        };
        // The resolution of a conflict is not the client's write, so it causes no events.
        if !new_versions.is_resolution || is_planted(Bug::ResolutionAnnounced) {
            let versions = &mut new_versions.versions;
            imports::mark(request, versions);
            self.events
                .add(place, &config, request, versions, cx.now.wall);
        }

        // Tombstones may be garbage-collected, with two exceptions: an import must see what clients
        // have deleted, and the writes of an eventual bucket are rarely ordered.
        let concerns_import =
            config.is_importing() || before.versions().iter().any(Version::is_by_import);
        if !concerns_import && !config.is_eventual {
            new_versions.allow_gc();
        }
        Ok(new_versions)
    }

    /// Judges a request that only replaces the content of its own record, which is `before`.
    fn replace(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        before: &Record,
    ) -> Result<NewVersions, NoVersion> {
        let blob = request.id.blob;
        if self.is_early_delete(cx, request, before)? {
            // This delete succeeds although there is nothing to delete yet.
            request.condition.check(before, &request.content)?;
        } else {
            request.condition.judge(blob, before, &request.content)?;
        }
        versioning::check_replaceable(request, before)?;

        let mut version = self.new_version(cx, request.content.clone(), before)?;
        // A repeated delete keeps the link to the archive. A store that has missed the first delete
        // must still wait for the version that this delete has archived.
        let is_repeated_delete = request.content.is_tombstone() && !before.is_live();
        version.archive = match before.winner() {
            Some(tombstone) if is_repeated_delete => tombstone.archive,
            Some(_) | None => None,
        };
        Ok(NewVersions {
            versions: [(blob, version)].into(),
            is_resolution: false,
        })
    }

    /// Makes the new versions for a request that edits an object, or writes one in a bucket with
    /// versioning.
    ///
    /// If a record that the request would write has concurrent versions (a conflict), returns the
    /// versions that resolve this conflict instead. The request itself is then judged again later.
    fn judge_key(
        &self,
        cx: &mut Context<'_, impl Store>,
        request: &WriteRequest,
        place: Place<'_>,
        config: &BucketConfig,
        before: &Record,
    ) -> Result<NewVersions, NoVersion> {
        let mut conflicts = Vec::new();
        loop {
            let attempt = Versions {
                judge: self,
                cx,
                request,
                place,
                config,
                before: before.clone(),
                resolving: None,
                made: BTreeMap::new(),
            };
            let result = match conflicts.last() {
                Some(blob) => attempt.resolve(*blob),
                None => attempt.judge(),
            };
            match result {
                Ok(versions) => {
                    return Ok(NewVersions {
                        versions,
                        is_resolution: !conflicts.is_empty(),
                    });
                }
                // A resolution writes an archived record, which may have a conflict of its own.
                Err(NoVersion::Conflict(blob)) if !conflicts.contains(&blob) => {
                    conflicts.push(blob)
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads the record of `blob`, and adds the versions that the requester has seen, and those of
    /// earlier outcomes that the records do not have yet.
    fn latest_record(
        &self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
        blob: BlobId,
    ) -> Result<Record, StoreError> {
        Ok(self.with_unmerged(request, blob, cx.record_of(blob)?))
    }

    /// Adds to the stored `record` of `blob` the versions that the requester has seen, and the
    /// version of an earlier outcome that the records do not have yet.
    fn with_unmerged(&self, request: &WriteRequest, blob: BlobId, mut record: Record) -> Record {
        for entry in request.seen.iter().filter(|entry| entry.id == blob) {
            // Leave out the versions whose deletion garbage collection may have erased already.
            let seen = Belief::None.filter(&self.floors, &record, entry.versions.clone());
            record.merge(&seen);
        }
        if let Some(version) = self.unmerged.get(&blob) {
            record.insert(version.clone());
        }
        record
    }

    /// Returns the latest settings of a bucket, or `None` if it has none. `blob` is their GUID.
    fn settings(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
        blob: BlobId,
    ) -> Result<Option<BucketSettings>, StoreError> {
        let stored = match self.cached_settings.take() {
            Some((cached_blob, record)) if cached_blob == blob => record,
            Some(_) | None => cx.record_of(blob)?,
        };
        self.cached_settings = Some((blob, stored.clone()));
        let latest = self.with_unmerged(request, blob, stored);
        Ok(BucketSettings::of(&latest))
    }

    /// Checks what does not depend on the blob's own record: that the bucket exists, that it is
    /// empty if the request demands that, and that the voters have room.
    fn check_bucket(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
    ) -> Result<(), NoVersion> {
        if let Some(settings_id) = request.bucket
            && !is_planted(Bug::PutIntoRemovedBucket)
        {
            let Some(settings) = self.settings(cx, request, settings_id)? else {
                return Err(Rejection::NoBucket.into());
            };
            if !request.condition.fits_bucket(&settings) {
                return Err(Rejection::NoBucket.into());
            }
        }
        if let Some(bucket) = request.condition.empty_bucket()
            && let Some(owner) = request.id.blob.owner()
            && cx.records.store().has_objects(owner, bucket)?
        {
            return Err(Rejection::BucketNotEmpty.into());
        }
        // The reserve of full disks is only for deletes and for changes of settings.
        if self.is_majority_full && request.content.payload().is_some() {
            return Err(Rejection::NoRoom.into());
        }
        Ok(())
    }

    /// Checks a request that takes over its blocks from other records (its sources), as a copy or
    /// the completion of an upload does. All sources must be live, and each block must belong to a
    /// source's version that only this log can remove.
    fn check_sources(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
    ) -> Result<(), NoVersion> {
        if request.sources.is_empty() || is_planted(Bug::SourceUnchecked) {
            return Ok(());
        }
        let mut kept_blocks = BTreeSet::new();
        for source in BTreeSet::from_iter(request.sources.iter().copied()) {
            let record = self.latest_record(cx, request, source)?;
            if !record.is_live() && !is_planted(Bug::AbortedCompleted) {
                return Err(Rejection::SourceGone.into());
            }
            if !self.is_only_ordered(cx, request, source, &record)? {
                continue;
            }
            for version in record.versions() {
                if version.writer == self.log {
                    kept_blocks.extend(version.content.blocks());
                }
            }
        }

        for block in request.content.blocks() {
            if !kept_blocks.contains(&block) {
                return Err(Rejection::SourceGone.into());
            }
            if is_planted(Bug::FirstBlockChecked) {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether only ordered writes change the `record` of `blob`, because it belongs to an
    /// ordered upload or to a strong bucket.
    fn is_only_ordered(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: &WriteRequest,
        blob: BlobId,
        record: &Record,
    ) -> Result<bool, StoreError> {
        if let Some((bucket, _)) = record.place()
            && let Some(owner) = blob.owner()
        {
            let settings = self.settings(cx, request, BlobId::of_key(owner, bucket, ""))?;
            return Ok(settings.is_some_and(|settings| !settings.config.is_eventual));
        }
        // Uploads, parts and system records have hidden GUIDs, which also tell whether they are
        // ordered.
        Ok(blob.is_hidden() && !blob.is_of_plain_upload())
    }

    /// Makes an unsigned version that supersedes the versions in `before`.
    fn new_version(
        &self,
        cx: &mut Context<'_, impl Store>,
        content: Content,
        before: &Record,
    ) -> Result<Version, Rejection> {
        self.new_version_after(cx, content, before, Stamp::default())
    }

    /// Makes an unsigned version that supersedes the versions in `before`, and whose stamp also
    /// exceeds `lower_bound`.
    fn new_version_after(
        &self,
        cx: &mut Context<'_, impl Store>,
        content: Content,
        before: &Record,
        lower_bound: Stamp,
    ) -> Result<Version, Rejection> {
        // A floor is the stamp up to which a log's tombstones are removed. The new stamp must
        // exceed the floors of all logs. The vector clock names only this log, though, because only
        // then can this log's floor remove the version if it is a tombstone.
        let greatest_floor = self.floors.clock().greatest();
        let floor_clock = VectorClock::from_iter([(self.log, greatest_floor.max(lower_bound))]);
        let version = new_version(
            cx.clock,
            cx.now,
            cx.time,
            content,
            before,
            &floor_clock,
            self.log,
        )?;

        // Other nodes would refuse every call that carries a stamp beyond the horizon.
        if !Horizon::at(cx.now.wall).reaches(version.stamp) {
            return Err(Rejection::StampsExhausted);
        }
        Ok(version)
    }
}

/// Returns the action of a request, if the request is an edit.
fn action_of(request: &WriteRequest) -> Option<&EditKind> {
    request.edit.as_ref().map(|edit| &edit.action)
}

/// Returns an outcome for the sender of `request`, which stands in the log under `id`.
fn outcome_of(request: &WriteRequest, id: RequestId, verdict: Verdict) -> Outcome {
    Outcome {
        request: id,
        requester: request.requester,
        verdict,
    }
}
