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
//!    **witness** has it. The witnesses are further trusted nodes, so that one faulty source cannot
//!    destroy a version on all disks in turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use uuid::Uuid;

use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::{Item, KeyHash, RecordKey};
use crate::model::owner::OwnerId;
use crate::model::record::floors::Floors;
use crate::model::time::Instant;
use crate::model::version::Version;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::Belief;
use crate::sync::reconciliation::items_of;
use crate::sync::records::Records;
use crate::wire::{
    ItemsAnswer, ItemsRequest, MAX_RECORDS, PartitionsAnswer, PartitionsRequest, RecordsAnswer,
    RecordsRequest, Request,
};

/// How long to wait after a call that brought no progress.
const PAUSE: Duration = Duration::from_millis(100);
/// The catch-up gives its source up after this many such calls in a row.
const MAX_STALLS: u32 = 30;
/// How often a witness is asked again if it does not answer, or is behind.
const MAX_RETRIES: u32 = 5;

/// Where a catch-up stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Running,
    /// This node covers what the source had, which included all versions up to that slot.
    Done(u64),
    Failed,
}

/// A catch-up from one source.
#[derive(Debug)]
pub(crate) struct CatchUp {
    pub(crate) source: NodeId,
    /// The log and the slot that the source must have applied; `None` if any records will do.
    needs: Option<(Uuid, u64)>,
    /// The source's incarnation and applied slot, once it has named them.
    began: Option<(u64, u64)>,
    /// The next page of digests; `None` after the last one.
    page: Option<ItemsRequest>,
    /// The records that differ.
    differing: VecDeque<KeyHash>,
    /// The versions that the source and the first witnesses lack, from one answer of the source.
    absent: BTreeMap<RecordKey, Vec<Version>>,
    witnesses: Vec<NodeId>,
    /// How many of the witnesses have been asked about those versions.
    heard: usize,
    /// How often the next one has given no useful answer.
    retries: u32,
    is_asking: bool,
    resume_at: Instant,
    stalls: u32,
}

impl CatchUp {
    pub(crate) fn new(source: NodeId, needs: Option<(Uuid, u64)>, witnesses: Vec<NodeId>) -> Self {
        let (began, page, differing, absent) = Default::default();
        Self {
            source,
            needs,
            began,
            page,
            differing,
            absent,
            witnesses,
            heard: 0,
            retries: 0,
            is_asking: false,
            resume_at: Instant(0),
            stalls: 0,
        }
    }

    pub(crate) fn progress(&self) -> Progress {
        match self.began {
            _ if self.stalls >= MAX_STALLS => Progress::Failed,
            Some((_, slot))
                if self.page.is_none() && self.differing.is_empty() && self.absent.is_empty() =>
            {
                Progress::Done(slot)
            }
            Some(_) | None => Progress::Running,
        }
    }

    /// Whether the source has turned out to be complete.
    pub(crate) fn has_begun(&self) -> bool {
        self.began.is_some()
    }

    /// Whether it makes this node complete. If not, it only adds the source's versions.
    pub(crate) fn completes(&self) -> bool {
        self.needs.is_some()
    }

    /// The witness that gets the next call, or has the present one; `None` if that is for the
    /// source.
    pub(crate) fn witness(&self) -> Option<NodeId> {
        self.witnesses
            .get(self.heard)
            .copied()
            .filter(|_| !self.absent.is_empty())
    }

    /// The next call, if it is due.
    pub(crate) fn next_call(&mut self, now: Instant) -> Option<Request> {
        if self.is_asking || now < self.resume_at || self.progress() != Progress::Running {
            return None;
        }
        self.is_asking = true;
        Some(match &self.page {
            _ if self.began.is_none() => Request::Partitions(PartitionsRequest {}),
            _ if self.witness().is_some() => Request::Records(RecordsRequest {
                give: vec![],
                ask: self.absent.keys().map(|key| key.hash).collect(),
                last: true,
            }),
            Some(page) if self.differing.is_empty() => Request::Items(page.clone()),
            Some(_) | None => {
                let ask = self.differing.iter().take(MAX_RECORDS).copied().collect();
                Request::Records(RecordsRequest {
                    give: vec![],
                    ask,
                    last: false,
                })
            }
        })
    }

    /// The call failed. A node that is busy is asked again, and a witness that keeps failing no
    /// longer counts.
    pub(crate) fn on_failed(&mut self, is_busy: bool, now: Instant) {
        (self.is_asking, self.resume_at) = (false, now + PAUSE);
        match self.witness() {
            _ if is_busy => self.stalls += 1,
            Some(_) if self.retries < MAX_RETRIES => self.retries += 1,
            Some(gone) => {
                self.witnesses.retain(|witness| *witness != gone);
                self.retries = 0;
            }
            None => self.stalls = MAX_STALLS,
        }
    }

    /// An answer has come from that incarnation of the source. Returns whether to go on with it.
    pub(crate) fn on_answer(&mut self, incarnation: u64, now: Instant) -> bool {
        let is_same = self.began.is_none_or(|(first, _)| first == incarnation);
        self.is_asking = false;
        if !is_same {
            self.on_failed(false, now);
        }
        is_same
    }

    pub(crate) fn on_partitions(
        &mut self,
        answer: &PartitionsAnswer,
        incarnation: u64,
        records: &Records<impl Store>,
        now: Instant,
    ) {
        let applied = answer
            .complete
            .as_ref()
            .map(|theirs| (theirs.log, theirs.slot));
        let applied = applied.filter(|(log, slot)| {
            self.needs
                .is_none_or(|needs| needs.0 == *log && needs.1 <= *slot)
        });
        if applied.is_none() && self.needs.is_some() {
            return self.on_failed(false, now);
        }
        let roots = (0..=u8::MAX).zip(answer.roots.iter().zip(records.summary().partitions()));
        let partitions: Vec<u8> = roots
            .filter(|(_, (theirs, ours))| {
                theirs != ours && (theirs.count > 0 || self.may_drop(records))
            })
            .map(|(n, _)| n)
            .collect();
        self.page = (!partitions.is_empty()).then_some(ItemsRequest {
            partitions,
            from: None,
        });
        (self.began, self.stalls) = (Some((incarnation, applied.map_or(0, |(_, slot)| slot))), 0);
    }

    fn may_drop(&self, records: &Records<impl Store>) -> bool {
        self.completes() && !records.floors().stamps.is_empty()
    }

    /// Compares a page of the source's digests with this node's, up to where both are known.
    pub(crate) fn on_items(
        &mut self,
        theirs: &ItemsAnswer,
        records: &Records<impl Store>,
        now: Instant,
    ) -> Result<(), StoreError> {
        let may_drop = self.may_drop(records);
        let Some(page) = &mut self.page else {
            return Ok(());
        };
        let ours = items_of(page, records)?;
        let next = [theirs.next, ours.next].into_iter().flatten().min();
        if next.is_some() && next <= page.from {
            self.on_failed(false, now);
            return Ok(());
        }
        let [ours, theirs] = [&ours, theirs].map(|side| BTreeSet::<&Item>::from_iter(&side.items));
        let differing = theirs
            .difference(&ours)
            .chain(ours.difference(&theirs).filter(|_| may_drop));
        self.differing.extend(BTreeSet::from_iter(
            differing
                .map(|item| item.key)
                .filter(|key| next.is_none_or(|next| key.0 < next)),
        ));
        page.from = next;
        self.page = self.page.take().filter(|_| next.is_some());
        self.stalls = 0;
        Ok(())
    }

    /// The source gave records, and the caller has merged them with that belief, as far as it
    /// could. `answer.complete` must be `None` unless the caller has adopted the floors in it.
    pub(crate) fn on_records(
        &mut self,
        answer: &RecordsAnswer,
        belief: Belief,
        records: &Records<impl Store>,
        now: Instant,
    ) -> Result<(), StoreError> {
        let before = self.differing.len();
        let seen: BTreeSet<KeyHash> = self
            .differing
            .drain(..answer.seen.min(MAX_RECORDS).min(before))
            .collect();
        let mut again = BTreeSet::new();
        for entry in answer
            .give
            .iter()
            .filter(|_| !is_planted(Bug::IncompleteCounts))
        {
            let key = records.key(entry.id);
            let ours = records.record(key)?;
            // Plain versions of other blobs are outside every guarantee, and a guest could make
            // them impossible to merge.
            let is_object = entry.id.is_of_key() && entry.id.owner() == Some(OwnerId::FOUNDER);
            let is_missed =
                |version: &Version| (is_object || version.writer.is_log()) && !ours.covers(version);
            if seen.contains(&key.hash)
                && belief
                    .filter(records.floors(), &ours, entry.versions.clone())
                    .versions()
                    .iter()
                    .any(is_missed)
            {
                again.insert(key.hash);
            }
        }
        if let Some(theirs) = answer
            .complete
            .as_ref()
            .filter(|_| !is_planted(Bug::NothingDropped))
        {
            let absent = absent_from(answer, &theirs.floors, &seen, records)?;
            if theirs.verified {
                (self.absent, self.heard) = (absent, 0)
            } else {
                // The source has just started. Its check may take minutes, and that is no reason to
                // give it up.
                again.extend(absent.keys().map(|key| key.hash));
                self.stalls = 0;
            }
        }
        self.differing.extend(again);
        if self.differing.len() < before {
            self.stalls = 0
        } else {
            self.on_failed(true, now)
        }
        Ok(())
    }

    /// A witness has answered. That counts only if it `is_up_to_floor`.
    pub(crate) fn on_witness(
        &mut self,
        answer: &RecordsAnswer,
        is_up_to_floor: bool,
        records: &Records<impl Store>,
        now: Instant,
    ) {
        if !is_up_to_floor {
            return self.on_failed(false, now);
        }
        (self.is_asking, self.heard, self.retries) = (false, self.heard + 1, 0);
        while self.absent.len() > answer.seen.max(1) {
            self.differing
                .extend(self.absent.pop_last().map(|(key, _)| key.hash));
        }
        for entry in &answer.give {
            if let Some(versions) = self.absent.get_mut(&records.key(entry.id)) {
                versions.retain(|version| !entry.versions.versions().contains(version));
            }
        }
        self.absent.retain(|_, versions| !versions.is_empty());
    }

    /// The versions to drop, once all witnesses were asked. Their records are then requested again,
    /// because the caller may lack room, and because such a version may have covered one of the
    /// source's.
    pub(crate) fn take_deleted(&mut self) -> Vec<(RecordKey, Vec<Version>)> {
        if self.witness().is_some() {
            return vec![];
        }
        self.differing
            .extend(self.absent.keys().map(|key| key.hash));
        std::mem::take(&mut self.absent).into_iter().collect()
    }
}

/// This node's versions under these key hashes that the answer lacks, and for which the source's
/// floors vouch.
fn absent_from(
    answer: &RecordsAnswer,
    floors: &Floors,
    hashes: &BTreeSet<KeyHash>,
    records: &Records<impl Store>,
) -> Result<BTreeMap<RecordKey, Vec<Version>>, StoreError> {
    let theirs = BTreeMap::from_iter(answer.give.iter().map(|entry| (entry.id, &entry.versions)));
    let mut absent = BTreeMap::<_, Vec<_>>::new();
    for hash in hashes {
        for key in records.keys(*hash)? {
            let ours = records.record(key)?;
            for version in ours.versions().iter().filter(|_| !floors.collect(&ours)) {
                let is_absent = !theirs
                    .get(&key.blob)
                    .is_some_and(|record| record.covers(version));
                if is_absent && (floors.vouch_for(version) || is_planted(Bug::DropAboveFloor)) {
                    absent.entry(key).or_default().push(version.clone());
                }
            }
        }
    }
    Ok(absent)
}
