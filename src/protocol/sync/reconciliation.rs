//! Set reconciliation, the repair step of anti-entropy: two nodes find the records in which they
//! differ and exchange them, at a cost proportional to the difference.
//!
//! Every second, a node (the initiator) compares the root hash of its records with that of a random
//! peer. If the hashes differ, the peer's answer carries the first cells of its sketch, which is an
//! invertible Bloom lookup table ([`crate::model::summary::sketch`]). If these cells are too few to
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

use std::collections::VecDeque;
use std::time::Duration;

use finding::{Finding, Search, SearchKind};
pub use serving::{BUSY, MAX_SERVED, Served, fill, items_of, records_of, sketches_of};

use crate::calls::Target;
use crate::io::Counters;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::{KeyHash, RecordKey};
use crate::model::summary::Root;
use crate::model::summary::sketch::{Cell, Side};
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

/// A node that has waited so long for at most [`MAX_PUSHED_ON`] records may ask another peer. A
/// guess: what a call takes to the other end of the world, and some. It must be over when the next
/// exchange begins.
const PREEMPT_AFTER: Duration = Duration::from_millis(500);

/// The call that an answer belongs to, and the reconciliation of that call.
#[derive(Debug, Clone)]
pub struct ReconciliationStep {
    session: u64,
    asked: AskedRecords,
}

#[derive(Debug, Clone)]
enum AskedRecords {
    Search(Search),
    Records(Vec<KeyHash>),
}

#[derive(Debug)]
struct Session {
    number: u64,
    peer: Target,
    finding: Finding,
    ask: VecDeque<KeyHash>,
    give: VecDeque<KeyHash>,
    /// Calls under way.
    open: usize,
    calls: u32,
    /// How many differences it found.
    differences: usize,
    begun: Instant,
    /// When it last made a call.
    asked: Instant,
    /// The records it brought that changed something, as long as they are few enough to be pushed
    /// on.
    brought: Vec<RecordKey>,
}

/// The reconciliation that this node runs as initiator.
#[derive(Debug, Default)]
pub struct Reconciliation {
    session: Option<Session>,
    sessions: u64,
}

impl Reconciliation {
    /// Whether this node has no use for a peer's cells now.
    pub fn is_occupied(&self, now: Instant) -> bool {
        self.session.is_some() && !self.gives_way(now)
    }

    /// Whether the reconciliation under way has waited long for few records.
    pub fn gives_way(&self, now: Instant) -> bool {
        self.session.as_ref().is_some_and(|session| {
            let few = session.finding.is_over() && session.differences <= MAX_PUSHED_ON;
            few && session.open > 0 && now.since(session.asked) >= PREEMPT_AFTER
        })
    }

    /// Begins with a peer whose root differs. `cells` are the first ones of the sketch that the
    /// peer keeps under the number `sketch`.
    ///
    /// This node's own side is frozen here.
    pub fn begin<S: Store>(
        &mut self,
        peer: Target,
        theirs: Root,
        (sketch, cells): (u32, &[Cell]),
        records: &Records<S>,
        now: Instant,
        counters: &mut Counters,
    ) {
        if self.session.is_some() {
            return;
        }
        self.sessions += 1;
        counters.reconciliations += 1;
        let mut session = Session {
            number: self.sessions,
            peer,
            finding: Finding::new(theirs, sketch, records.summary()),
            ask: VecDeque::new(),
            give: VecDeque::new(),
            open: 0,
            calls: 0,
            differences: 0,
            begun: now,
            asked: now,
            brought: vec![],
        };
        let found = session.finding.on_cells(cells, counters);
        session.found(found, counters);
        self.session = Some(session);
    }

    /// How long the reconciliation under way has taken.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        self.session
            .as_ref()
            .map_or(Duration::ZERO, |session| now.since(session.begun))
    }

    /// The peer of the reconciliation under way.
    pub fn peer(&self) -> Option<NodeId> {
        self.session.as_ref().and_then(|session| session.peer.id)
    }

    /// The next call, if one can be made now.
    pub fn next_call<S: Store>(
        &mut self,
        records: &Records<S>,
        now: Instant,
        counters: &mut Counters,
    ) -> Result<Option<(Target, Request, ReconciliationStep)>, StoreError> {
        let Some(session) = &mut self.session else {
            return Ok(None);
        };
        if session.open >= MAX_CALLS_AT_ONCE || session.calls >= MAX_CALLS {
            return Ok(None);
        }
        let (request, asked) = if let Some(search) = session.finding.next() {
            (
                session.finding.request(&search),
                AskedRecords::Search(search),
            )
        } else if session.ask.is_empty() && session.give.is_empty() {
            return Ok(None);
        } else {
            session.page(records)?
        };
        session.asked = now;
        session.open += 1;
        session.calls += 1;
        counters.reconciliation_calls += 1;
        Ok(Some((
            session.peer.clone(),
            request,
            ReconciliationStep {
                session: session.number,
                asked,
            },
        )))
    }

    /// The peer answered a question about its set. Returns whether the answer fits the question.
    pub fn on_search_answer<S: Store>(
        &mut self,
        step: &ReconciliationStep,
        answer: Answer,
        records: &Records<S>,
        counters: &mut Counters,
    ) -> Result<bool, StoreError> {
        let Some(session) = self
            .session
            .as_mut()
            .filter(|session| session.number == step.session)
        else {
            return Ok(true);
        };
        session.open -= 1;
        if is_planted(Bug::CellsOfTwoInstants) {
            session.finding.freeze_anew(records.summary());
        }
        let AskedRecords::Search(Search { kind, partitions }) = &step.asked else {
            return Ok(false);
        };
        let found = match (*kind, answer) {
            (SearchKind::Cells { to }, Answer::Cells(answer))
                if session.finding.length() + answer.cells.len() == to =>
            {
                session.finding.on_cells(&answer.cells, counters)
            }
            (SearchKind::Partitions, Answer::Partitions(answer)) => {
                session
                    .finding
                    .on_partitions(&answer.roots, records.summary().partitions());
                vec![]
            }
            (SearchKind::Sketches { cells }, Answer::Sketches(answer))
                if answer.cells.len().is_multiple_of(cells) =>
            {
                session
                    .finding
                    .on_sketches(partitions, cells, &answer.cells, records, counters)?
            }
            (SearchKind::Items { from }, Answer::Items(answer)) => session
                .finding
                .on_items(partitions, from, &answer, records, counters)?,
            _ => return Ok(false),
        };
        session.found(found, counters);
        Ok(true)
    }

    /// The peer gave records, and merging them changed the records of `changed`. Returns whether
    /// the peer was asked for records.
    pub fn on_records<S: Store>(
        &mut self,
        step: &ReconciliationStep,
        answer: &RecordsAnswer,
        changed: &[RecordKey],
        records: &Records<S>,
    ) -> Result<bool, StoreError> {
        let Some(session) = self
            .session
            .as_mut()
            .filter(|session| session.number == step.session)
        else {
            return Ok(true);
        };
        session.open -= 1;
        let AskedRecords::Records(asked) = &step.asked else {
            return Ok(false);
        };
        // At least one key hash counts as seen. Otherwise a peer that looks at none would be asked
        // for ever.
        let (seen, later) = asked.split_at(answer.seen.max(1).min(asked.len()));
        later
            .iter()
            .rev()
            .for_each(|hash| session.ask.push_front(*hash));
        for hash in seen {
            for key in records.keys(*hash)? {
                let came = answer.give.iter().find(|entry| entry.id == key.blob);
                let ours = records.record(key)?;
                if came.is_none_or(|entry| entry.versions != ours) {
                    session.give.push_back(*hash);
                }
            }
        }
        let room = (MAX_PUSHED_ON + 1).saturating_sub(session.brought.len());
        session.brought.extend(changed.iter().take(room));
        Ok(true)
    }

    /// Whether the reconciliation under way has nothing more to ask and nothing to wait for.
    pub fn is_over(&self) -> bool {
        self.session.as_ref().is_some_and(|session| {
            let idle =
                session.finding.is_over() && session.ask.is_empty() && session.give.is_empty();
            session.open == 0 && (idle || session.calls >= MAX_CALLS)
        })
    }

    /// Whether that call belongs to the reconciliation under way.
    pub fn is_current(&self, step: &ReconciliationStep) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.number == step.session)
    }

    /// Ends the reconciliation. Returns the records to push on: all that it brought, if they were
    /// few.
    pub fn end(&mut self) -> Vec<RecordKey> {
        self.session
            .take()
            .map(|session| session.brought)
            .filter(|brought| brought.len() <= MAX_PUSHED_ON)
            .unwrap_or_default()
    }

    /// Asserts what must hold at all times.
    pub fn check(&self) {
        let Some(session) = &self.session else { return };
        assert!(
            session.open <= MAX_CALLS_AT_ONCE && session.calls <= MAX_CALLS,
            "a reconciliation must stay within its call limits"
        );
        // One more answer may exceed the bound.
        assert!(
            session.ask.len() <= 2 * MAX_FOUND && session.give.len() <= 2 * MAX_FOUND,
            "the record queues are bounded"
        );
    }
}

impl Session {
    /// Queues what was found. A record that both sides have in different states is asked for, and
    /// given back if it differs after that.
    fn found(&mut self, found: Vec<(KeyHash, Side)>, counters: &mut Counters) {
        counters.differences_found += found.len() as u64;
        self.differences += found.len();
        let mut theirs: Vec<KeyHash> = found
            .iter()
            .filter(|(_, side)| *side == Side::Theirs)
            .map(|(hash, _)| *hash)
            .collect();
        theirs.sort_unstable();
        theirs.dedup();
        let ours = found
            .iter()
            .filter(|(hash, side)| *side == Side::Ours && theirs.binary_search(hash).is_err());
        self.give.extend(ours.map(|(hash, _)| *hash));
        self.ask.extend(theirs);
        if self.ask.len() + self.give.len() >= MAX_FOUND {
            self.finding.give_up();
        }
    }

    /// The next page: the records to give, read now, and the key hashes to ask for.
    fn page<S: Store>(
        &mut self,
        records: &Records<S>,
    ) -> Result<(Request, AskedRecords), StoreError> {
        let page = records_of(self.give.make_contiguous(), records)?;
        self.give.drain(..page.seen);
        let ask: Vec<KeyHash> = self
            .ask
            .drain(..self.ask.len().min(wire::MAX_RECORDS))
            .collect();
        let last =
            self.open == 0 && self.give.is_empty() && self.ask.is_empty() && self.finding.is_over();
        Ok((
            Request::Records(RecordsRequest {
                give: page.give,
                ask: ask.clone(),
                last,
            }),
            AskedRecords::Records(ask),
        ))
    }
}
