//! Catch-up of the records (state transfer): makes sure that this node covers every object that a
//! source had at one moment. A node needs that when the log cannot tell it all versions, because
//! slots were deleted.
//!
//! Anti-entropy brings the same records, but never proves that it is finished while clients keep
//! writing. So this state machine compares the digests of all records, page by page, except in
//! partitions that are equal as a whole.
//!
//! 1. The source names its applied slot before the first page. Every later page has the effect of
//!    that slot too. If the source restarts, the catch-up starts again.
//! 2. A record that differs is requested until this node covers its versions. A record that was
//!    dropped, for example for lack of room, is requested again.
//! 3. One call is under way at a time, and at most one page of digests is held.
//! 4. A version that the source lacks is dropped if the source's floors vouch for that, and no
//!    **cross-checker** has it. The cross-checkers are further trusted nodes, so that one faulty
//!    source cannot destroy a version on all disks in turn.
//!
//! [`crate::model::record::floors`] explains floors.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use uuid::Uuid;

use crate::model::error::StoreError;
use crate::model::ids::{BlobId, NodeId};
use crate::model::item::{Item, KeyHash, RecordKey};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::record::floors::Floors;
use crate::model::time::Instant;
use crate::model::version::Version;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::Belief;
use crate::sync::reconciliation::{common_end, items_of};
use crate::sync::records::Records;
use crate::wire::{
    ItemsAnswer, ItemsRequest, MAX_RECORDS, PartitionsAnswer, PartitionsRequest, RecordEntry,
    RecordsAnswer, RecordsRequest, Request,
};

/// How long to wait after a call that brought no progress.
const PAUSE: Duration = Duration::from_millis(100);
/// The catch-up fails after this many calls in a row that brought no progress.
const MAX_STALLS: u32 = 30;
/// How often a cross-checker is asked again if it does not answer, or is behind.
const MAX_RETRIES: u32 = 5;

/// The state of a catch-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Running,
    /// This node covers what the source had, which included all versions up to this slot.
    Done(u64),
    Failed,
}

/// The state of the source at its first answer.
#[derive(Debug, Clone, Copy)]
struct CatchUpStart {
    incarnation: u64,
    applied_slot: u64,
}

/// A catch-up from one source.
#[derive(Debug)]
pub(crate) struct CatchUp {
    pub(crate) source: NodeId,
    /// The log and the slot that the source must have applied; `None` if any records will do.
    needs: Option<(Uuid, u64)>,
    /// `None` until the source has sent the roots of its partitions.
    start: Option<CatchUpStart>,
    /// The request for the next page of digests; `None` after the last page.
    page: Option<ItemsRequest>,
    /// The records that differ, and have yet to be requested from the source.
    differing: VecDeque<KeyHash>,
    /// The candidates for dropping: versions that one answer of the source lacked, and that no
    /// cross-checker has had so far.
    absent: BTreeMap<RecordKey, Vec<Version>>,
    cross_checkers: Vec<NodeId>,
    /// How many of the cross-checkers have answered about the versions in `absent`.
    cross_checks_done: usize,
    /// How often the current cross-checker has given no useful answer.
    retries: u32,
    /// Whether a call is in flight.
    is_asking: bool,
    /// No call is made before this time.
    resume_at: Instant,
    /// How many calls in a row have brought no progress.
    stalls: u32,
}

impl CatchUp {
    /// Begins a catch-up from `source`. `needs` is the log and the slot that the source must have
    /// applied, or `None` if any records will do.
    pub(crate) fn new(
        source: NodeId,
        needs: Option<(Uuid, u64)>,
        cross_checkers: Vec<NodeId>,
    ) -> Self {
        Self {
            source,
            needs,
            start: None,
            page: None,
            differing: VecDeque::new(),
            absent: BTreeMap::new(),
            cross_checkers,
            cross_checks_done: 0,
            retries: 0,
            is_asking: false,
            resume_at: Instant(0),
            stalls: 0,
        }
    }

    /// Returns whether the catch-up is still running, is done, or has failed.
    pub(crate) fn progress(&self) -> Progress {
        if self.stalls >= MAX_STALLS {
            return Progress::Failed;
        }
        let Some(start) = self.start else {
            return Progress::Running;
        };
        if self.page.is_none() && self.differing.is_empty() && self.absent.is_empty() {
            Progress::Done(start.applied_slot)
        } else {
            Progress::Running
        }
    }

    /// Returns whether the source's first answer has arrived, and was acceptable.
    pub(crate) fn has_begun(&self) -> bool {
        self.start.is_some()
    }

    /// Returns whether this catch-up makes the node complete. If not, it only adds the source's
    /// versions.
    pub(crate) fn completes(&self) -> bool {
        self.needs.is_some()
    }

    /// Returns the cross-checker to which the current or next call goes, or `None` if that call
    /// goes to the source. A cross-checker is a further trusted node that is asked before this node
    /// drops a version that the source lacks.
    pub(crate) fn cross_checker(&self) -> Option<NodeId> {
        if self.absent.is_empty() {
            return None;
        }
        self.cross_checkers.get(self.cross_checks_done).copied()
    }

    /// Returns the next request, if one is due, and marks it as in flight.
    pub(crate) fn next_call(&mut self, now: Instant) -> Option<Request> {
        if self.is_asking || now < self.resume_at || self.progress() != Progress::Running {
            return None;
        }
        self.is_asking = true;
        Some(self.next_request())
    }

    /// Chooses the next request. The roots of the partitions come first. After that, each page of
    /// digests is worked off before the next one is requested.
    fn next_request(&self) -> Request {
        if self.start.is_none() {
            return Request::Partitions(PartitionsRequest {});
        }
        // Before this node drops the versions that the source lacks, it asks other nodes for them.
        if self.cross_checker().is_some() {
            return Request::Records(RecordsRequest {
                give: vec![],
                ask: self.absent.keys().map(|key| key.hash).collect(),
                last: true,
            });
        }
        if self.differing.is_empty()
            && let Some(page) = &self.page
        {
            return Request::Items(page.clone());
        }
        Request::Records(RecordsRequest {
            give: vec![],
            ask: self.differing.iter().take(MAX_RECORDS).copied().collect(),
            last: false,
        })
    }

    /// Records that a call has failed, or was refused because the node `is_busy`.
    pub(crate) fn on_failed(&mut self, is_busy: bool, now: Instant) {
        if is_busy {
            self.on_stall(now);
        } else {
            self.on_error(now);
        }
    }

    /// Counts a call that has brought no progress. It is repeated after a pause.
    fn on_stall(&mut self, now: Instant) {
        self.pause(now);
        self.stalls += 1;
    }

    /// Handles a call without a usable answer. If it went to the source, the catch-up fails. A
    /// cross-checker is asked again a few times, and then left out.
    fn on_error(&mut self, now: Instant) {
        self.pause(now);
        let Some(checker) = self.cross_checker() else {
            // This makes `progress` report the failure.
            self.stalls = MAX_STALLS;
            return;
        };
        if self.retries < MAX_RETRIES {
            self.retries += 1;
        } else {
            self.cross_checkers.retain(|other| *other != checker);
            self.retries = 0;
        }
    }

    fn pause(&mut self, now: Instant) {
        self.is_asking = false;
        self.resume_at = now + PAUSE;
    }

    /// Records that the source has answered, and returns whether the answer may be used. If the
    /// source has a new `incarnation`, it may have restarted, and the catch-up fails.
    pub(crate) fn on_answer(&mut self, incarnation: u64, now: Instant) -> bool {
        self.is_asking = false;
        if let Some(start) = self.start
            && start.incarnation != incarnation
        {
            self.on_error(now);
            return false;
        }
        true
    }

    /// Handles the source's first answer, and selects the partitions whose digests must be
    /// compared. The catch-up fails if the source has not applied the slot that this node needs.
    pub(crate) fn on_partitions(
        &mut self,
        answer: &PartitionsAnswer,
        incarnation: u64,
        records: &Records<impl Store>,
        now: Instant,
    ) {
        if let Some((log, slot)) = self.needs {
            let has_needed_slot = answer
                .complete
                .as_ref()
                .is_some_and(|theirs| theirs.log == log && theirs.slot >= slot);
            if !has_needed_slot {
                self.on_error(now);
                return;
            }
        }

        let may_drop = self.may_drop(records);
        let roots = answer.roots.iter().zip(records.summary().partitions());
        let mut partitions = Vec::new();
        for (partition, (theirs, ours)) in (0..=u8::MAX).zip(roots) {
            // A partition that is empty at the source can only show what to drop here.
            if theirs != ours && (theirs.count > 0 || may_drop) {
                partitions.push(partition);
            }
        }

        self.page = (!partitions.is_empty()).then_some(ItemsRequest {
            partitions,
            from: None,
        });
        self.start = Some(CatchUpStart {
            incarnation,
            applied_slot: answer.complete.as_ref().map_or(0, |theirs| theirs.slot),
        });
        self.stalls = 0;
    }

    /// Returns whether this catch-up may drop versions that the source lacks. Without floors, no
    /// tombstone has been removed, so there are no deletions to infer.
    fn may_drop(&self, records: &Records<impl Store>) -> bool {
        self.completes() && !records.floors().stamps.is_empty()
    }

    /// Compares a page of the source's digests with the same page of this node's, and queues the
    /// records that differ.
    pub(crate) fn on_items(
        &mut self,
        their_page: &ItemsAnswer,
        records: &Records<impl Store>,
        now: Instant,
    ) -> Result<(), StoreError> {
        let may_drop = self.may_drop(records);
        let Some(request) = &mut self.page else {
            return Ok(());
        };
        let our_page = items_of(request, records)?;
        let end = common_end(their_page, &our_page);
        // A page that does not advance would be requested forever.
        if let (Some(from), Some(end)) = (request.from, end)
            && end <= from
        {
            self.on_error(now);
            return Ok(());
        }

        let ours: BTreeSet<&Item> = our_page.items.iter().collect();
        let theirs: BTreeSet<&Item> = their_page.items.iter().collect();
        let mut differing: BTreeSet<KeyHash> =
            theirs.difference(&ours).map(|item| item.key).collect();
        // Items that only this node has may have been deleted at the source.
        if may_drop {
            differing.extend(ours.difference(&theirs).map(|item| item.key));
        }

        if let Some(end) = end {
            // Only one side has listed the items from `end` on. The next page compares those.
            differing.retain(|key| key.0 < end);
            request.from = Some(end);
        } else {
            self.page = None;
        }
        self.differing.extend(differing);
        self.stalls = 0;
        Ok(())
    }

    /// Handles records from the source, which the caller has merged with `belief` as far as it
    /// could. Queues again the records that this node does not cover yet, and notes the versions
    /// that the source lacks.
    ///
    /// `answer.complete` must be `None` unless the caller has adopted the floors in it.
    pub(crate) fn on_records(
        &mut self,
        answer: &RecordsAnswer,
        belief: Belief,
        records: &Records<impl Store>,
        now: Instant,
    ) -> Result<(), StoreError> {
        let queued_before = self.differing.len();
        let answered_count = answer.seen.min(MAX_RECORDS).min(queued_before);
        let answered: BTreeSet<KeyHash> = self.differing.drain(..answered_count).collect();

        let mut ask_again = still_lacking(answer, &answered, belief, records)?;

        // A version that the source lacks counts as deleted only if the source is complete: it has
        // all versions of the log's slots that it has passed.
        if let Some(theirs) = &answer.complete
            && !is_planted(Bug::NothingDropped)
        {
            let absent = absent_from(answer, &theirs.floors, &answered, records)?;
            if theirs.verified {
                self.absent = absent;
                self.cross_checks_done = 0;
            } else {
                // The source has just started, and is still checking its records for damage. That
                // may take minutes, and is no reason to give up.
                ask_again.extend(absent.keys().map(|key| key.hash));
                self.stalls = 0;
            }
        }

        self.differing.extend(ask_again);
        if self.differing.len() < queued_before {
            self.stalls = 0;
        } else {
            self.on_stall(now);
        }
        Ok(())
    }

    /// Handles a cross-checker's answer. A version that the cross-checker has is no longer a
    /// candidate for dropping. The answer counts as a failure unless the cross-checker
    /// `is_up_to_floor`: it has applied all tombstones below this node's floors.
    ///
    /// A cross-checker is a further node that is asked before this node drops a version that the
    /// source lacks. A floor is the stamp up to which garbage collection removes a log's
    /// tombstones.
    pub(crate) fn on_cross_check(
        &mut self,
        answer: &RecordsAnswer,
        is_up_to_floor: bool,
        records: &Records<impl Store>,
        now: Instant,
    ) {
        if !is_up_to_floor {
            self.on_error(now);
            return;
        }
        self.is_asking = false;
        self.cross_checks_done += 1;
        self.retries = 0;

        // The records that did not fit into the answer are unchecked, so they start over.
        let checked_count = answer.seen.max(1);
        while self.absent.len() > checked_count
            && let Some((key, _)) = self.absent.pop_last()
        {
            self.differing.push_back(key.hash);
        }

        for entry in &answer.give {
            if let Some(versions) = self.absent.get_mut(&records.key(entry.id)) {
                versions.retain(|version| !entry.versions.versions().contains(version));
            }
        }
        self.absent.retain(|_, versions| !versions.is_empty());
    }

    /// Returns the versions that the caller must drop, or nothing until all cross-checkers have
    /// answered.
    ///
    /// Their records are then requested again, because the caller may lack room to drop them, and
    /// because a dropped version may have covered one of the source's.
    pub(crate) fn take_deleted(&mut self) -> Vec<(RecordKey, Vec<Version>)> {
        if self.cross_checker().is_some() {
            return vec![];
        }
        self.differing
            .extend(self.absent.keys().map(|key| key.hash));
        std::mem::take(&mut self.absent).into_iter().collect()
    }
}

/// Returns those of `hashes` for which this node still lacks a version from the source's answer,
/// for example because it had no room to merge the record.
fn still_lacking(
    answer: &RecordsAnswer,
    hashes: &BTreeSet<KeyHash>,
    belief: Belief,
    records: &Records<impl Store>,
) -> Result<BTreeSet<KeyHash>, StoreError> {
    let mut lacking = BTreeSet::new();
    if is_planted(Bug::IncompleteCounts) {
        return Ok(lacking);
    }
    for entry in &answer.give {
        let key = records.key(entry.id);
        let ours = records.record(key)?;
        if hashes.contains(&key.hash) && lacks_version(&ours, entry, belief, records.floors()) {
            lacking.insert(key.hash);
        }
    }
    Ok(lacking)
}

/// Returns whether this node's record still lacks a version of the source's that the catch-up must
/// bring: one that `belief` accepts, and that is an ordered write or belongs to a founder's object.
fn lacks_version(ours: &Record, theirs: &RecordEntry, belief: Belief, floors: &Floors) -> bool {
    // Unordered versions of other blobs are outside every guarantee, and a guest could make them
    // impossible to merge.
    let is_founders_object = theirs.id.is_of_key() && theirs.id.owner() == Some(OwnerId::FOUNDER);
    let accepted = belief.filter(floors, ours, theirs.versions.clone());
    accepted
        .versions()
        .iter()
        .filter(|version| is_founders_object || version.writer.is_log())
        .any(|version| !ours.covers(version))
}

/// Finds this node's versions with these key `hashes` that appear to have been deleted, by a
/// tombstone that garbage collection has removed since.
///
/// The source's answer does not cover such a version. And the version is below the source's
/// `floors`, the stamps up to which tombstones are removed, so the source cannot merely have missed
/// it.
fn absent_from(
    answer: &RecordsAnswer,
    floors: &Floors,
    hashes: &BTreeSet<KeyHash>,
    records: &Records<impl Store>,
) -> Result<BTreeMap<RecordKey, Vec<Version>>, StoreError> {
    let their_records: BTreeMap<BlobId, &Record> = answer
        .give
        .iter()
        .map(|entry| (entry.id, &entry.versions))
        .collect();
    let mut absent: BTreeMap<RecordKey, Vec<Version>> = BTreeMap::new();
    for hash in hashes {
        for key in records.keys(*hash)? {
            let ours = records.record(key)?;
            // A tombstone below the floor is left to garbage collection.
            if floors.collect(&ours) {
                continue;
            }
            let theirs = their_records.get(&key.blob);
            for version in ours.versions() {
                let is_covered = theirs.is_some_and(|theirs| theirs.covers(version));
                let is_vouched_for = floors.vouch_for(version) || is_planted(Bug::DropAboveFloor);
                if !is_covered && is_vouched_for {
                    absent.entry(key).or_default().push(version.clone());
                }
            }
        }
    }
    Ok(absent)
}
