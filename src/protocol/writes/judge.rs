//! The coordinator's part of ordered writes: judges the waiting requests by its records, and makes their versions.
//!
//! This is primary-backup replication with primary order (Junqueira, Reed, Serafini, "Zab", DSN 2011): the log carries
//! results, not commands, so the other nodes need not judge alike.
//!
//! 1. The coordinator judges for a slot only when it has all earlier slots, and no voter has reported a batch for this
//!    one. It also sees the earlier outcomes of the same slot.
//! 2. It judges only requests of the slot's period or the one before. If the tail has an outcome of the request, it
//!    repeats that. So no request takes effect twice.
//! 3. Judging changes nothing here. If the slot is decided otherwise, the verdicts are void and nobody has seen them.

use std::collections::BTreeMap;

use super::consistency::incarnation;
use super::queue::{Queue, Queued};
use super::{Context, may_write};
use crate::history::ordered::{BATCH_BUDGET, MAX_BATCH};
use crate::history::outcome::{Outcome, Outcomes, Verdict};
use crate::model::condition::Rejection;
use crate::model::error::StoreError;
use crate::model::horizon::Horizon;
use crate::model::ids::{BlobId, NodeId};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::version::Version;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::write::new_version;
use crate::wire::WriteRequest;

/// An only voter decides at once. It lets this many slots wait for the disk, and later requests share the next one.
const MAX_UNAPPLIED: u64 = 2;

/// A guest's request may hold up the others in one of this many slots.
const GUESTS_TURN: u64 = 8;

/// The state of the blobs as of the next outcome.
struct Judge {
    /// The origin of this history's versions.
    history: NodeId,
    /// The newest versions that are not in the records yet.
    unmerged: BTreeMap<BlobId, Version>,
    /// The settings that were read last from the records. The requests of a slot usually go to one bucket.
    settings: Option<(BlobId, Record)>,
    is_majority_full: bool,
}

/// The outcomes of the next slot; `None` if there is nothing to propose now.
pub(super) fn next_slot(
    cx: &mut Context<'_, impl Store>,
    queue: &mut Queue,
    unmerged: &[&Outcomes],
    is_majority_full: bool,
) -> Result<Option<Outcomes>, StoreError> {
    unmerged.iter().for_each(|outcomes| queue.on_decided(outcomes));
    let unapplied = cx.history.decided() - cx.history.applied();
    let is_held_back = cx.history.is_only_voter() && unapplied >= MAX_UNAPPLIED;
    let Some(history) = cx.history_origin().filter(|_| !is_held_back) else { return Ok(None) };
    let versions = unmerged.iter().flat_map(|outcomes| outcomes.versions());
    let unmerged = versions.map(|(outcome, version)| (outcome.request.blob, version.clone())).collect();
    let mut judge = Judge { history, unmerged, settings: None, is_majority_full };
    let mut slot = Outcomes { period: cx.history.tail().next_period(cx.now.instant), list: vec![] };
    let (mut bytes, mut void) = (0, Vec::new());
    for queued in queue.iter() {
        let request = &queued.request;
        // Only the store's index tells whether a bucket is empty, so it must have all earlier outcomes.
        let must_wait = request.condition.empty_bucket().is_some() && (unapplied > 0 || !slot.list.is_empty());
        if must_wait && !cx.members.trusts(queued.account) && !cx.history.decided().is_multiple_of(GUESTS_TURN) {
            continue;
        }
        if must_wait || slot.list.len() == MAX_BATCH || bytes >= BATCH_BUDGET {
            break;
        }
        let Some(verdict) = judge.verdict(cx, queued, slot.period)? else {
            void.push(request.id);
            continue;
        };
        let outcome = Outcome { request: request.id, origin: request.origin, verdict };
        bytes += outcome.weight();
        slot.list.push(outcome);
    }
    // An origin learns from the new period that its request has expired.
    let is_needed = queue.wants_slot(cx.history.decided()) || !void.is_empty() && slot.period > cx.history.tail().period();
    void.into_iter().for_each(|id| queue.remove(id));
    Ok((is_needed || !slot.list.is_empty()).then_some(slot))
}

impl Judge {
    /// The verdict on a request in a slot of that period; `None` if this node must not judge it.
    fn verdict(&mut self, cx: &mut Context<'_, impl Store>, queued: &Queued, period: u64) -> Result<Option<Verdict>, StoreError> {
        let request = &queued.request;
        let is_timely = (period.saturating_sub(1)..=period).contains(&request.period) || is_planted(Bug::NoExpiry);
        let is_provable = may_write(cx.members.me(), request.id.blob) || request.seal.is_some();
        if !is_timely || !is_provable || queued.is_bare && !cx.history.is_only_voter() {
            return Ok(None);
        }
        if let Some(decided) = cx.history.tail().answer_to(request.id, request.period) {
            return Ok(Some(decided.verdict.clone()));
        }
        let before = self.latest(request, request.id.blob, cx.records.record(cx.records.key(request.id.blob))?);
        if before.versions().iter().any(|version| version.origin.succeeds(self.history)) && !is_planted(Bug::TimelineUnfenced) {
            // The network was recovered, and this node is about to hear of it.
            return Ok(None);
        }
        if request.seal.is_some_and(|seal| before.versions().iter().any(|held| seal.is_older_than(self.history, held))) {
            // Other nodes would take the version for a replay.
            return Ok(None);
        }
        let made = self.check_bucket(cx, request)?.and_then(|()| self.version(cx, request, &before));
        Ok(Some(match made {
            Ok(version) => {
                if !is_planted(Bug::BatchUnseen) {
                    self.unmerged.insert(request.id.blob, version.clone());
                }
                Verdict::Written { version: Box::new(version), replaced: before.winning_hash().is_some() }
            }
            Err(rejection) => Verdict::Rejected(rejection),
        }))
    }

    /// Adds to the record of a blob the versions that the request brings and those of earlier outcomes.
    fn latest(&self, request: &WriteRequest, blob: BlobId, mut record: Record) -> Record {
        request.seen.iter().filter(|entry| entry.id == blob).for_each(|entry| _ = record.merge(&entry.versions));
        self.unmerged.get(&blob).into_iter().for_each(|version| _ = record.insert(version.clone()));
        record
    }

    /// The latest record of a bucket's settings.
    fn settings(&mut self, cx: &Context<'_, impl Store>, request: &WriteRequest, blob: BlobId) -> Result<Record, StoreError> {
        let stored = match self.settings.take() {
            Some((last, record)) if last == blob => record,
            Some(_) | None => cx.records.record(cx.records.key(blob))?,
        };
        self.settings = Some((blob, stored.clone()));
        Ok(self.latest(request, blob, stored))
    }

    /// Checks what does not depend on the blob's own record.
    fn check_bucket(&mut self, cx: &Context<'_, impl Store>, request: &WriteRequest) -> Result<Result<(), Rejection>, StoreError> {
        if let Some(settings) = request.bucket.filter(|_| !is_planted(Bug::PutIntoRemovedBucket))
            && let settings = self.settings(cx, request, settings)?
            && (settings.winning_hash().is_none() || !request.condition.fits_bucket(incarnation(&settings)))
        {
            return Ok(Err(Rejection::NoBucket));
        }
        if let Some((owner, bucket)) = request.id.blob.owner().zip(request.condition.empty_bucket())
            && cx.records.store().has_objects(owner, bucket)?
        {
            return Ok(Err(Rejection::BucketNotEmpty));
        }
        // The rest of the disks is left to deletes and to settings.
        let adds = request.content.payload().is_some_and(|payload| !payload.is_settings());
        Ok(if adds && self.is_majority_full { Err(Rejection::NoRoom) } else { Ok(()) })
    }

    fn version(&self, cx: &mut Context<'_, impl Store>, request: &WriteRequest, before: &Record) -> Result<Version, Rejection> {
        request.condition.judge(request.id.blob, before, &request.content)?;
        let mut version = new_version(cx.clock, cx.now, request.content.clone(), before, self.history)?;
        // Other nodes would refuse every call that carries this slot.
        let horizon = Horizon::at(cx.now.wall);
        if !horizon.reaches(version.stamp) || cx.members.me().owner() != OwnerId::FOUNDER && !horizon.reaches_easily(version.stamp) {
            return Err(Rejection::StampsExhausted);
        }
        if let Some(credentials) = cx.credentials {
            request.seal.into_iter().for_each(|seal| seal.attach(&mut version));
            credentials.sign_version(request.id.blob, &mut version);
        }
        Ok(version)
    }
}
