//! Catch-up of the records (state transfer): makes sure that this node covers every object that a source had at one
//! moment. A node needs that when the log cannot tell it all versions, because slots were deleted.
//!
//! Anti-entropy brings the same records, but never proves that it is finished while clients keep writing. So this
//! state machine compares the digests of all records, page by page, except in partitions that are equal as a whole.
//!
//! 1. The source names its applied slot before the first page. Its records only grow, so every later page covers that
//!    slot. If the source restarts, the catch-up starts again.
//! 2. A record that differs is requested until this node covers its versions. A record that was dropped, for example
//!    for lack of room, is requested again.
//! 3. One call is under way at a time, and at most one page of digests is held.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use uuid::Uuid;

use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::{Item, KeyHash};
use crate::model::owner::OwnerId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::reconciliation::items_of;
use crate::sync::records::Records;
use crate::wire::{ItemsAnswer, ItemsRequest, MAX_RECORDS, PartitionsAnswer, PartitionsRequest, RecordsAnswer, RecordsRequest, Request};

/// How long to wait after a call that brought no progress.
const PAUSE: Duration = Duration::from_millis(100);
/// The catch-up gives its source up after this many such calls in a row.
const MAX_STALLS: u32 = 30;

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
    is_asking: bool,
    resume_at: Instant,
    stalls: u32,
}

impl CatchUp {
    pub(crate) fn new(source: NodeId, needs: Option<(Uuid, u64)>) -> Self {
        Self { source, needs, began: None, page: None, differing: VecDeque::new(), is_asking: false, resume_at: Instant(0), stalls: 0 }
    }

    pub(crate) fn progress(&self) -> Progress {
        match self.began {
            _ if self.stalls >= MAX_STALLS => Progress::Failed,
            Some((_, slot)) if self.page.is_none() && self.differing.is_empty() => Progress::Done(slot),
            Some(_) | None => Progress::Running,
        }
    }

    /// Whether the source has turned out to be complete.
    pub(crate) fn has_begun(&self) -> bool {
        self.began.is_some()
    }

    /// The next call, if it is due.
    pub(crate) fn next_call(&mut self, now: Instant) -> Option<Request> {
        if self.is_asking || now < self.resume_at || self.progress() != Progress::Running {
            return None;
        }
        self.is_asking = true;
        Some(match &self.page {
            _ if self.began.is_none() => Request::Partitions(PartitionsRequest {}),
            Some(page) if self.differing.is_empty() => Request::Items(page.clone()),
            Some(_) | None => {
                let ask = self.differing.iter().take(MAX_RECORDS).copied().collect();
                Request::Records(RecordsRequest { give: vec![], ask, last: false })
            }
        })
    }

    /// The call failed. A source that is busy is asked again.
    pub(crate) fn on_failed(&mut self, is_busy: bool, now: Instant) {
        (self.is_asking, self.resume_at) = (false, now + PAUSE);
        self.stalls = if is_busy { self.stalls + 1 } else { MAX_STALLS };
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

    pub(crate) fn on_partitions(&mut self, answer: &PartitionsAnswer, incarnation: u64, records: &Records<impl Store>, now: Instant) {
        let applied = answer.applied.filter(|(log, slot)| self.needs.is_none_or(|needs| needs.0 == *log && needs.1 <= *slot));
        if applied.is_none() && self.needs.is_some() {
            return self.on_failed(false, now);
        }
        let roots = (0..=u8::MAX).zip(answer.roots.iter().zip(records.summary().partitions()));
        let partitions: Vec<u8> = roots.filter(|(_, (theirs, ours))| theirs != ours && theirs.count > 0).map(|(n, _)| n).collect();
        self.page = (!partitions.is_empty()).then_some(ItemsRequest { partitions, from: None });
        (self.began, self.stalls) = (Some((incarnation, applied.map_or(0, |(_, slot)| slot))), 0);
    }

    /// Compares a page of the source's digests with this node's, up to where both are known.
    pub(crate) fn on_items(&mut self, theirs: &ItemsAnswer, records: &Records<impl Store>, now: Instant) -> Result<(), StoreError> {
        let Some(page) = &mut self.page else { return Ok(()) };
        let ours = items_of(page, records)?;
        let next = [theirs.next, ours.next].into_iter().flatten().min();
        if next.is_some() && next <= page.from {
            self.on_failed(false, now);
            return Ok(());
        }
        let ours: BTreeSet<Item> = ours.items.into_iter().collect();
        let differing = theirs.items.iter().filter(|item| next.is_none_or(|next| item.key.0 < next) && !ours.contains(item));
        self.differing.extend(differing.map(|item| item.key));
        page.from = next;
        self.page = self.page.take().filter(|_| next.is_some());
        self.stalls = 0;
        Ok(())
    }

    /// The source gave records, and the caller has merged them as far as it could.
    pub(crate) fn on_records(&mut self, answer: &RecordsAnswer, records: &Records<impl Store>, now: Instant) -> Result<(), StoreError> {
        let before = self.differing.len();
        let seen: BTreeSet<KeyHash> = self.differing.drain(..answer.seen.min(MAX_RECORDS).min(before)).collect();
        for entry in answer.give.iter().filter(|_| !is_planted(Bug::IncompleteCounts)) {
            let key = records.key(entry.id);
            let ours = records.record(key)?;
            // Plain versions of other blobs are outside every guarantee, and a guest could make them impossible to merge.
            let is_object = entry.id.is_of_key() && entry.id.owner() == Some(OwnerId::FOUNDER);
            let is_dropped = |version: &crate::Version| (is_object || version.writer.is_log()) && !ours.covers(version);
            if seen.contains(&key.hash) && entry.versions.versions().iter().any(is_dropped) {
                self.differing.push_back(key.hash);
            }
        }
        if self.differing.len() < before {
            self.stalls = 0
        } else {
            self.on_failed(true, now)
        }
        Ok(())
    }
}
