//! Set reconciliation, the repair step of anti-entropy: two nodes find the records in which they
//! differ and exchange them, at a cost proportional to the difference.
//!
//! Every second, a node (the initiator) compares the root hash of its records with that of a random
//! peer. If the hashes differ, the peer's answer carries the first cells of its sketch, which is an
//! invertible Bloom lookup table ([`crate::model::item::sketch`]). If these cells are too few to
//! decode the difference, the initiator requests more detail, step by step, until it knows the
//! difference:
//!
//! 1. more cells of the same sketch, as many as the estimated difference needs;
//! 2. the root hashes of the 256 partitions of the record set, and then a sketch of each partition
//!    that differs;
//! 3. the digests (items) of all records in a partition whose sketch does not decode.
//!
//! The initiator then requests and sends the differing records in pages, with several calls in
//! flight. It merges each received record with its own, and sends the result back if the result
//! differs from what it received. So a record that changed on both sides is sent once in each
//! direction, and any other differing record is sent only once. A node that lacks most of a peer's
//! records copies a [snapshot](crate::sync::snapshot) first.
//!
//! Invariants:
//!
//! 1. A node initiates at most one reconciliation at a time, with at most [`MAX_CALLS_AT_ONCE`]
//!    calls in flight, [`MAX_CALLS`] calls in total, and [`MAX_FOUND`] records found.
//! 2. Each side's cells come from a single point in time. The peer keeps a copy of its sketch for
//!    the whole session, and this node copies its own sketch when the first cells arrive. Cells
//!    from different times may fail to decode, and such failures are counted.
//! 3. A sketch only decides which records are exchanged. Records are merged, never replaced, so a
//!    wrong decoding costs only a retry.
//! 4. The last step, a plain list of digests, needs no decoding. So two nodes that stay connected
//!    converge.
//! 5. If a reconciliation stalls for `PREEMPT_AFTER` near its end, the node may start over with
//!    another peer. Otherwise one lost message would delay the last records until the call times
//!    out. A late answer from the first peer is still merged.

mod finding;
mod serving;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use finding::{Finding, Search, SearchKind};
pub(crate) use serving::common_end;
pub use serving::{BUSY, MAX_SERVED, Served, fill, items_of, records_of};

use crate::calls::Target;
use crate::io::{Counters, PeerSketches, Scan, ScanPurpose};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::sketch::{Cell, Side};
use crate::model::item::{KeyHash, RecordKey};
use crate::model::summary::Root;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::records::Records;
use crate::sync::rumors::MAX_PUSHED_ON;
use crate::wire::{self, Answer, RecordsAnswer, RecordsRequest, Request};

/// Most calls of one reconciliation: enough for a million items and as many records in pages.
pub const MAX_CALLS: u32 = 4096;
/// Most calls of a reconciliation under way at once.
pub const MAX_CALLS_AT_ONCE: usize = 4;
/// Most records found in one reconciliation: 2 MiB of key hashes. The next reconciliation finds the
/// others.
pub const MAX_FOUND: usize = 1 << 18;

/// A node that has waited this long for at most [`MAX_PUSHED_ON`] records may ask another peer. A
/// guess: somewhat more than a call to the other end of the world takes. It must be shorter than
/// the time between two exchanges.
const PREEMPT_AFTER: Duration = Duration::from_millis(500);

/// What a peer's answer to an exchange says about its records.
#[derive(Debug, Clone, Copy)]
pub struct PeerSketch<'a> {
    /// The root of the peer's records.
    pub root: Root,
    /// The number under which the peer keeps a copy of its sketch for this node.
    pub number: u32,
    /// The first cells of that copy.
    pub first_cells: &'a [Cell],
}

/// Identifies a call of a reconciliation. The node hands it back with the answer.
#[derive(Debug, Clone)]
pub struct ReconciliationStep {
    session: u64,
    request: StepRequest,
}

/// What a call of a reconciliation has asked for.
#[derive(Debug, Clone)]
enum StepRequest {
    Search(Search),
    Records(Vec<KeyHash>),
}

/// What has become of an answer in the search for differences.
#[derive(Debug)]
pub(crate) enum SearchAnswer {
    /// It has been used, or its reconciliation has ended.
    Taken,
    /// It will be compared with the result of this scan.
    AwaitsScan(Box<Scan>),
    /// It does not match its request.
    Mismatch,
}

/// One reconciliation with one peer.
#[derive(Debug)]
struct Session {
    number: u64,
    peer: Target,
    finding: Finding,
    /// The records to request from the peer.
    to_request: VecDeque<KeyHash>,
    /// The records to send to the peer.
    to_send: VecDeque<KeyHash>,
    /// The calls without an answer, and those whose answer waits for a scan.
    calls_in_flight: usize,
    calls_made: u32,
    /// How many differences have been found.
    differences: usize,
    began: Instant,
    last_call: Instant,
    /// The records that the peer's answers have changed here. One more than [`MAX_PUSHED_ON`] means
    /// that they are too many to be gossiped.
    changed: Vec<RecordKey>,
}

/// The reconciliation that this node runs as initiator.
#[derive(Debug, Default)]
pub struct Reconciliation {
    session: Option<Session>,
    sessions_begun: u64,
}

impl Reconciliation {
    /// Returns whether a reconciliation is under way that would not give way to a new one.
    pub fn is_occupied(&self, now: Instant) -> bool {
        self.session.is_some() && !self.gives_way(now)
    }

    /// Returns whether the reconciliation under way may be replaced by a new one, because it has
    /// only a few records to exchange and has waited long for an answer.
    pub fn gives_way(&self, now: Instant) -> bool {
        let Some(session) = &self.session else {
            return false;
        };
        let is_small = session.finding.is_over() && session.differences <= MAX_PUSHED_ON;
        let is_stalled =
            session.calls_in_flight > 0 && now.since(session.last_call) >= PREEMPT_AFTER;
        is_small && is_stalled
    }

    /// Begins a reconciliation with a peer whose root differs, unless one is under way. Copies this
    /// node's own sketch, and compares the peer's first cells with it.
    pub fn begin<S: Store>(
        &mut self,
        peer: Target,
        theirs: PeerSketch<'_>,
        records: &Records<S>,
        now: Instant,
        counters: &mut Counters,
    ) {
        if self.session.is_some() {
            return;
        }
        self.sessions_begun += 1;
        counters.reconciliations += 1;
        let mut session = Session {
            number: self.sessions_begun,
            peer,
            finding: Finding::new(theirs.root, theirs.number, records.summary()),
            to_request: VecDeque::new(),
            to_send: VecDeque::new(),
            calls_in_flight: 0,
            calls_made: 0,
            differences: 0,
            began: now,
            last_call: now,
            changed: vec![],
        };
        let differences = session.finding.on_cells(theirs.first_cells, counters);
        session.queue_differences(differences, counters);
        self.session = Some(session);
    }

    /// Returns how long the reconciliation under way has lasted.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        self.session
            .as_ref()
            .map_or(Duration::ZERO, |session| now.since(session.began))
    }

    /// Returns the peer of the reconciliation under way.
    pub fn peer(&self) -> Option<NodeId> {
        self.session.as_ref().and_then(|session| session.peer.id)
    }

    /// Returns the next call, if one can be made now. The search for differences goes before the
    /// exchange of records.
    pub fn next_call<S: Store>(
        &mut self,
        records: &Records<S>,
        now: Instant,
        counters: &mut Counters,
    ) -> Result<Option<(Target, Request, ReconciliationStep)>, StoreError> {
        let Some(session) = &mut self.session else {
            return Ok(None);
        };
        if session.calls_in_flight >= MAX_CALLS_AT_ONCE || session.calls_made >= MAX_CALLS {
            return Ok(None);
        }

        let (request, step_request) = if let Some(search) = session.finding.next() {
            let request = session.finding.request(&search);
            (request, StepRequest::Search(search))
        } else if session.has_queued_records() {
            let request = session.take_records_request(records)?;
            let hashes = request.ask.clone();
            (Request::Records(request), StepRequest::Records(hashes))
        } else {
            return Ok(None);
        };

        session.last_call = now;
        session.calls_in_flight += 1;
        session.calls_made += 1;
        counters.reconciliation_calls += 1;
        let step = ReconciliationStep {
            session: session.number,
            request: step_request,
        };
        Ok(Some((session.peer.clone(), request, step)))
    }

    /// Returns the session of a call, or `None` if that session has ended.
    fn session_of(&mut self, step: &ReconciliationStep) -> Option<&mut Session> {
        self.session
            .as_mut()
            .filter(|session| session.number == step.session)
    }

    /// Handles an answer with cells, roots or items, and queues the differences that it reveals.
    /// An answer for a reconciliation that has ended is ignored.
    pub(crate) fn on_search_answer<S: Store>(
        &mut self,
        step: &ReconciliationStep,
        answer: Answer,
        records: &Records<S>,
        counters: &mut Counters,
    ) -> Result<SearchAnswer, StoreError> {
        let Some(session) = self.session_of(step) else {
            return Ok(SearchAnswer::Taken);
        };
        let finding = &mut session.finding;
        if is_planted(Bug::CellsOfTwoInstants) {
            finding.copy_sketch_again(records.summary());
        }
        let StepRequest::Search(Search { kind, partitions }) = &step.request else {
            return Ok(SearchAnswer::Mismatch);
        };

        let differences = match (*kind, answer) {
            (SearchKind::Cells { to }, Answer::Cells(answer))
                if finding.cells_received() + answer.cells.len() == to =>
            {
                finding.on_cells(&answer.cells, counters)
            }
            (SearchKind::Partitions, Answer::Partitions(answer)) => {
                finding.on_partitions(&answer.roots, records.summary().partitions());
                vec![]
            }
            (SearchKind::Sketches { cells }, Answer::Sketches(answer))
                if answer.cells.len().is_multiple_of(cells) =>
            {
                let answered = partitions.iter().take(answer.cells.len() / cells);
                return Ok(SearchAnswer::AwaitsScan(Box::new(Scan {
                    partitions: answered.copied().collect(),
                    length: cells,
                    hasher: records.summary().sketch().hasher().clone(),
                    purpose: ScanPurpose::Compare(PeerSketches {
                        session: step.session,
                        requested: partitions.clone(),
                        cells: answer.cells,
                    }),
                })));
            }
            (SearchKind::Items { from }, Answer::Items(answer)) => {
                finding.on_items(partitions, from, &answer, records, counters)?
            }
            _ => return Ok(SearchAnswer::Mismatch),
        };
        session.calls_in_flight -= 1;
        session.queue_differences(differences, counters);
        Ok(SearchAnswer::Taken)
    }

    /// Compares a peer's sketches with `ours`, the result of `scan`, and queues the differences.
    /// Does nothing if the session that began the scan has ended.
    pub(crate) fn on_scanned(
        &mut self,
        scan: &Scan,
        theirs: &PeerSketches,
        ours: &[Cell],
        counters: &mut Counters,
    ) {
        if let Some(session) = &mut self.session
            && session.number == theirs.session
        {
            let differences = session.finding.on_sketches(scan, theirs, ours, counters);
            // The call for the peer's sketches has counted as in flight until this comparison.
            session.calls_in_flight -= 1;
            session.queue_differences(differences, counters);
        }
    }

    /// Handles an answer with records, after the node has merged them. `changed` holds the keys of
    /// the records that the merge has changed. Returns `false` if the request was not for records.
    pub fn on_records<S: Store>(
        &mut self,
        step: &ReconciliationStep,
        answer: &RecordsAnswer,
        changed: &[RecordKey],
        records: &Records<S>,
    ) -> Result<bool, StoreError> {
        let Some(session) = self.session_of(step) else {
            return Ok(true);
        };
        session.calls_in_flight -= 1;
        let StepRequest::Records(requested) = &step.request else {
            return Ok(false);
        };

        // At least one key hash counts as answered, or a peer that looks at none would be asked
        // forever. The others return to the front of the queue.
        let answered_count = answer.seen.max(1).min(requested.len());
        let (answered, unanswered) = requested.split_at(answered_count);
        for hash in unanswered.iter().rev() {
            session.to_request.push_front(*hash);
        }

        // A merged record goes back to the peer unless it equals what the peer has sent.
        for hash in answered {
            for key in records.keys(*hash)? {
                let theirs = answer.give.iter().find(|entry| entry.id == key.blob);
                let ours = records.record(key)?;
                if theirs.is_none_or(|theirs| theirs.versions != ours) {
                    session.to_send.push_back(*hash);
                }
            }
        }

        // One key beyond the limit is enough to show that the changes are too many to gossip.
        let room = (MAX_PUSHED_ON + 1).saturating_sub(session.changed.len());
        session.changed.extend(changed.iter().take(room));
        Ok(true)
    }

    /// Returns whether the reconciliation under way can end: no call is in flight, and it has
    /// either nothing more to do or used up its calls.
    pub fn is_over(&self) -> bool {
        let Some(session) = &self.session else {
            return false;
        };
        session.calls_in_flight == 0 && (session.is_drained() || session.calls_made >= MAX_CALLS)
    }

    /// Returns whether a call belongs to the reconciliation under way.
    pub fn is_current(&self, step: &ReconciliationStep) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.number == step.session)
    }

    /// Ends the reconciliation, and returns the records to gossip: all that it has changed if those
    /// are few, and otherwise none.
    pub fn end(&mut self) -> Vec<RecordKey> {
        match self.session.take() {
            Some(session) if session.changed.len() <= MAX_PUSHED_ON => session.changed,
            Some(_) | None => vec![],
        }
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        let Some(session) = &self.session else { return };
        assert!(
            session.calls_in_flight <= MAX_CALLS_AT_ONCE && session.calls_made <= MAX_CALLS,
            "a reconciliation must stay within its call limits"
        );
        // The search stops at `MAX_FOUND`, but its last answers may add more.
        assert!(
            session.to_request.len() <= 2 * MAX_FOUND && session.to_send.len() <= 2 * MAX_FOUND,
            "the record queues are bounded"
        );
    }
}

impl Session {
    fn has_queued_records(&self) -> bool {
        !self.to_request.is_empty() || !self.to_send.is_empty()
    }

    /// Returns whether there is no further request to make, unless an answer brings new work.
    fn is_drained(&self) -> bool {
        self.finding.is_over() && !self.has_queued_records()
    }

    /// Queues the records that differ. Stops the search if the queues are full.
    ///
    /// A record that the two sides have in different states is only requested here. It is sent back
    /// later, if it still differs after the merge.
    fn queue_differences(&mut self, differences: Vec<(KeyHash, Side)>, counters: &mut Counters) {
        counters.differences_found += differences.len() as u64;
        self.differences += differences.len();

        let theirs: BTreeSet<KeyHash> = differences
            .iter()
            .filter(|(_, side)| *side == Side::Theirs)
            .map(|(hash, _)| *hash)
            .collect();
        for (hash, side) in differences {
            if side == Side::Ours && !theirs.contains(&hash) {
                self.to_send.push_back(hash);
            }
        }
        self.to_request.extend(theirs);

        if self.to_request.len() + self.to_send.len() >= MAX_FOUND {
            self.finding.give_up();
        }
    }

    /// Builds a request from the front of both queues: as many records to send as fit, in their
    /// current state, and the key hashes of the records to request.
    fn take_records_request<S: Store>(
        &mut self,
        records: &Records<S>,
    ) -> Result<RecordsRequest, StoreError> {
        let page = records_of(self.to_send.make_contiguous(), records)?;
        self.to_send.drain(..page.seen);
        let count = self.to_request.len().min(wire::MAX_RECORDS);
        let ask = self.to_request.drain(..count).collect();
        Ok(RecordsRequest {
            give: page.give,
            ask,
            last: self.calls_in_flight == 0 && self.is_drained(),
        })
    }
}
