//! Strong consistency: linearizable writes and reads on top of the Paxos log (proposal 0036).
//!
//! ```text
//!  requester         second node          leader            every node
//!  pin the bytes ──> fetch and pin ──┐
//!  submit the request <──────────────┘──> judge, propose ──────> merge the version, end the pins
//!  answer the client <───────────────────────────────────────────┘
//! ```
//!
//! The **requester** is the node that has the client. Only metadata goes through the log: the
//! leader (the Paxos leader) judges each request by its own records, and logs the finished
//! version. Other nodes only merge it.
//!
//! | module | responsibility |
//! |---|---|
//! | [`consistency`] | which blobs are in strong buckets |
//! | `requester` | takes a client's write through its stages |
//! | `pins` | keeps the bytes on two disks until the write is decided |
//! | `queue` | holds the requests, and forwards them to the leader |
//! | `judge` | turns requests into the outcomes of one slot |
//! | `floor` | raises the floor, below which tombstones are collected |
//! | `barrier` | makes a read wait for all writes that were acknowledged before it |
//! | `gc` | keeps bytes that a version which is not here yet may have taken over |
//!
//! 1. A write is acknowledged only when a majority has its version, and two disks have its bytes.
//! 2. A request takes effect at most once, however often it is repeated.
//! 3. A write that fails has changed nothing, unless the error is
//!    [`crate::io::WriteError::Undecided`].

mod barrier;
pub mod consistency;
mod floor;
mod gc;
mod judge;
mod pins;
mod queue;
mod requester;
mod round_trips;

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::ChaCha8Rng;

use self::barrier::Barriers;
use self::floor::NextFloor;
use self::gc::{GarbageCollector, Transition};
use self::pins::Pins;
use self::queue::Queue;
use self::requester::Requester;
use crate::calls::{ClientCall, PeerCall, PersistId, Target, TransferId};
use crate::io::{
    Barrier, Counters, FetchError, Outbox, Output, Persist, Unavailable, Write, WriteError, Written,
};
use crate::log::outcome::{Outcomes, Pin, PinChange, RequestId};
use crate::log::replica::Replica;
use crate::membership::Membership;
use crate::model::admission::Credentials;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::member::Member;
use crate::model::owner::OwnerId;
use crate::model::stamp::HybridClock;
use crate::model::time::{Instant, NetworkTime, Now};
use crate::placement::Placement;
use crate::placement::transfer::Transfers;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::records::Records;
use crate::wire::{Answer, Garbage, PinRequest, Request, Submission, Submitted};

/// The state machines of ordered writes and read barriers.
#[derive(Debug)]
pub(crate) struct Writes {
    requester: Requester,
    pins: Pins,
    queue: Queue,
    barriers: Barriers,
    gc: GarbageCollector,
    floor: NextFloor,
    /// Since when and until when an open slot waits for more writes.
    lingering: Option<(Instant, Instant)>,
    /// The voters whose last vote said that their disk is at its reserve.
    full_voters: BTreeSet<NodeId>,
}

/// What [`Writes`] borrows from its node for one step.
pub(crate) struct Context<'a, S> {
    pub(crate) now: Now,
    pub(crate) time: NetworkTime,
    pub(crate) members: &'a Membership,
    /// `None` in an open network.
    pub(crate) credentials: Option<&'a Credentials>,
    pub(crate) records: &'a Records<S>,
    pub(crate) log: &'a Replica,
    pub(crate) placement: &'a Placement,
    pub(crate) transfers: &'a mut Transfers,
    pub(crate) clock: &'a mut HybridClock,
    pub(crate) rng: &'a mut ChaCha8Rng,
    pub(crate) counters: &'a mut Counters,
    /// What the node has to do after the step, in this order.
    pub(crate) effects: Vec<Effect>,
}

/// What [`Writes`] asks its node to do.
pub(crate) enum Effect {
    /// Call that peer, and report the result with [`Writes::on_answer`].
    Call(Target, Request, NodeId, WritePurpose),
    Answer(PeerCall, Answer),
    /// Fetch decided slots from that node.
    FetchSlots(NodeId),
    /// End the deferrals of these blocks, and report the persist with [`Writes::on_collecting`].
    Collect(Vec<ContentHash>),
    /// A client's write is durable here. Answer when it has so many copies, or after the timeout.
    Written(ClientCall, Written, usize, Duration),
    Output(Output),
}

/// The purpose of a call. The node hands it back with the result.
#[derive(Debug, Clone)]
pub(crate) enum WritePurpose {
    /// For these clients, each with the period of its pin. The call was made then.
    Pin(Vec<(ClientCall, u64)>, Instant),
    Submit,
    /// For the round with that number. The call was made then.
    Barrier(u64, Instant),
    Garbage,
}

impl<S: Store> Context<'_, S> {
    fn me(&self) -> NodeId {
        self.members.me().id
    }

    fn output(&mut self, output: Output) {
        self.effects.push(Effect::Output(output));
    }

    /// Calls a peer. Returns false if its address is unknown.
    fn call(&mut self, peer: NodeId, request: Request, purpose: WritePurpose) -> bool {
        let Some(target) = self.members.target(peer) else {
            return false;
        };
        self.effects
            .push(Effect::Call(target, request, peer, purpose));
        true
    }

    /// The id of this node's log, unless it has none or is leaving it.
    fn log_id(&self) -> Option<uuid::Uuid> {
        self.log
            .founding()
            .filter(|_| !self.log.is_joining())
            .map(|founding| founding.id)
    }

    /// The writer of the versions that this node's log decides.
    fn log_writer_id(&self) -> Option<NodeId> {
        Some(
            self.log.founding()?.writer_id(
                self.credentials
                    .map(|credentials| credentials.node.network.id),
            ),
        )
    }

    /// How many voters are not known to be dead.
    fn live_voters(&self) -> usize {
        self.log
            .voters()
            .voters
            .iter()
            .filter(|voter| **voter == self.me() || self.members.is_live(**voter))
            .count()
    }

    /// Why it is useless to wait for the answers of `needed` voters.
    fn obstacle(&self, needed: usize) -> Option<Unavailable> {
        if self.log_id().is_none() || is_stranded(self.log, self.members) {
            // The node may found a log for the clients that wait.
            None
        } else if self.log.is_superseded() {
            Some(Unavailable::Superseded)
        } else if self.log.is_full() {
            Some(Unavailable::DiskFull)
        } else {
            (self.live_voters() < needed).then_some(Unavailable::NoMajority)
        }
    }
}

/// Whether this node may vote, but has no vote in its log and knows no other member, as after a
/// restore.
pub(crate) fn is_stranded(log: &Replica, members: &Membership) -> bool {
    let me = members.me();
    log.founding().is_some()
        && !log.voters().voters.contains(&me.id)
        && me.may_vote()
        && members.others().next().is_none()
}

/// Whether the nodes of that member's owner may write the blob, in the eyes of other nodes.
pub(crate) fn may_write(member: &Member, blob: BlobId) -> bool {
    blob.owner()
        .is_none_or(|owner| [owner, OwnerId::FOUNDER].contains(&member.owner()))
}

impl Writes {
    /// Begins with the pins that the disk has.
    pub(crate) fn new(pins: Vec<Pin>, me: NodeId, now: Instant) -> Self {
        let (requester, queue, barriers, gc, floor) = Default::default();
        Self {
            requester,
            pins: Pins::new(pins, me, now),
            queue,
            barriers,
            gc,
            floor,
            lingering: None,
            full_voters: BTreeSet::new(),
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        [
            self.requester.deadline(),
            self.pins.deadline(),
            self.queue.deadline(),
            self.barriers.deadline(),
            self.gc.deadline(),
        ]
        .into_iter()
        .flatten()
        .chain(self.lingering.map(|(_, until)| until))
        .min()
    }

    /// Whether a client waits that needs a log.
    pub(crate) fn has_clients(&self) -> bool {
        self.requester.has_clients() || self.barriers.has_readers()
    }

    /// Does what has become due, except judging and forwarding requests.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_, impl Store>) -> Result<(), StoreError> {
        self.pins.advance(cx, &mut self.queue)?;
        self.requester
            .advance(cx, &mut self.pins, &mut self.queue)?;
        self.barriers.advance(cx, &mut self.queue);
        if self.gc.advance(cx, &self.barriers)? {
            self.barriers.on_own_read(cx, &mut self.queue);
        }
        self.floor.advance(cx, &mut self.queue)?;
        self.queue.expire(cx);
        self.lingering
            .take_if(|_| !cx.log.is_open() || !self.queue.has_work(cx.log.decided()));
        Ok(())
    }

    /// Judges the requests for the next slot, which must be open. `unmerged` are the decided slots
    /// whose versions the records do not have yet. Returns `None` if there is nothing to propose
    /// now.
    pub(crate) fn judge(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        unmerged: &[&Outcomes],
    ) -> Result<Option<Outcomes>, StoreError> {
        let since = self.lingering.map_or(cx.now.instant, |(since, _)| since);
        self.lingering = self
            .requester
            .awaits_pins(since, cx.now.instant)
            .filter(|_| !cx.log.is_only_voter())
            .map(|until| (since, until));
        if self.lingering.is_some() {
            return Ok(None);
        }
        let voters = cx.log.voters();
        self.full_voters
            .retain(|voter| voters.voters.contains(voter));
        let is_majority_full = voters.voters.len() > 1 && {
            let mut full = self.full_voters.clone();
            full.extend((!cx.records.has_room_on_disk(0)).then_some(cx.me()));
            voters.is_majority(&full)
        };
        let mut slot = judge::next_slot(cx, &mut self.queue, unmerged, is_majority_full)?;
        if let Some(slot) = slot.as_mut().filter(|_| is_planted(Bug::RefusalUnlogged)) {
            let list = slot
                .list
                .extract_if(.., |outcome| {
                    outcome.requester == cx.me() && outcome.verdict.version().is_none()
                })
                .collect();
            self.on_decided(
                0,
                &Outcomes {
                    list,
                    ..Outcomes::default()
                },
                uuid::Uuid::nil(),
            );
        }
        Ok(slot.map(|slot| Outcomes {
            floor: self.floor.take(cx),
            ..slot
        }))
    }

    /// A slot of outcomes is decided, and goes to the disk with the next persist.
    pub(crate) fn on_decided(&mut self, slot: u64, outcomes: &Outcomes, log: uuid::Uuid) {
        self.queue.on_decided(outcomes);
        self.pins.on_decided(outcomes, log);
        self.requester.on_decided(slot, outcomes);
    }

    /// A call has ended; `answer` is `None` if it failed.
    pub(crate) fn on_answer(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        purpose: WritePurpose,
        answer: Option<Answer>,
    ) {
        match purpose {
            WritePurpose::Pin(clients, asked) => {
                let states = if let Some(Answer::Pin(answer)) = answer {
                    answer.states
                } else {
                    vec![]
                };
                self.requester
                    .on_pinned(cx, &mut self.queue, (peer, asked), &clients, &states);
            }
            WritePurpose::Submit => {
                self.queue.on_submitted(
                    peer,
                    if let Some(Answer::Submitted(answer)) = answer {
                        Some(answer)
                    } else {
                        None
                    },
                    cx.now.instant,
                );
            }
            WritePurpose::Garbage => {
                self.gc.on_answer(
                    cx,
                    if let Some(Answer::Garbage(garbage)) = answer {
                        Some(garbage)
                    } else {
                        None
                    },
                );
            }
            WritePurpose::Barrier(round, asked) => {
                let vote = if let Some(Answer::Barrier(answer)) = answer {
                    answer.slot
                } else {
                    None
                };
                self.barriers
                    .on_answer(round, (peer, asked), vote, cx.now.instant);
            }
        }
    }

    /// This node belongs to another log now. The results of earlier calls will not be reported.
    pub(crate) fn on_joined(&mut self, now: Instant) {
        self.queue = Queue::default();
        self.requester.on_joined(now);
        self.barriers.begin_again();
        self.gc.on_joined(&self.barriers);
    }

    /// Answers everybody who waits. A client whose write cannot have taken effect gets that error.
    pub(crate) fn stop(&mut self, error: &WriteError, out: &mut Outbox) {
        self.queue = Queue::default();
        self.requester.stop(error, out);
        self.barriers.stop(out);
        self.pins.stop(out);
        self.gc.stop(out);
    }
}

/// Clients.
impl Writes {
    /// Takes a client's write. The second id names the settings that must be live. The inner error
    /// is for the client.
    pub(crate) fn on_write(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        ids: (BlobId, Option<BlobId>),
        write: Write,
    ) -> Result<Result<(), WriteError>, StoreError> {
        self.requester.on_write(cx, call, ids, write)
    }

    pub(crate) fn on_read(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        barrier: Barrier,
    ) {
        self.barriers.on_read(cx, call, barrier);
    }

    pub(crate) fn has_writers(&self) -> bool {
        self.requester.has_clients()
    }

    pub(crate) fn needs_order(&self, now: Instant) -> bool {
        self.barriers.needs_order(now)
    }

    pub(crate) fn request_of(&self, call: ClientCall) -> Option<RequestId> {
        self.requester.request_of(call)
    }

    pub(crate) fn conclude(&mut self, now: Instant) {
        self.requester.conclude(now);
    }

    pub(crate) fn take_unpinned(&mut self) -> impl Iterator<Item = ClientCall> {
        self.requester.take_unpinned()
    }
}

/// Requests on their way to the leader.
impl Writes {
    pub(crate) fn on_submission(
        &mut self,
        cx: &Context<'_, impl Store>,
        from: NodeId,
        submission: Submission,
    ) -> Submitted {
        self.queue.on_submission(cx, from, submission)
    }

    pub(crate) fn has_work(&self, decided: u64) -> bool {
        self.queue.has_work(decided)
    }

    pub(crate) fn forward(&mut self, cx: &mut Context<'_, impl Store>) {
        self.queue.send(cx);
    }

    /// A voter has voted, and said whether its disk is at its reserve.
    pub(crate) fn on_vote(&mut self, voter: NodeId, is_full: bool) {
        _ = if is_full {
            self.full_voters.insert(voter)
        } else {
            self.full_voters.remove(&voter)
        };
    }
}

/// Pins.
impl Writes {
    pub(crate) fn on_pin_request(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        call: PeerCall,
        asked: PinRequest,
    ) -> Result<(), StoreError> {
        self.pins.on_request(cx, from, call, asked)
    }

    pub(crate) fn is_fetching(&self, transfer: TransferId) -> bool {
        self.pins.is_running(transfer)
    }

    pub(crate) fn on_fetched(
        &mut self,
        transfer: TransferId,
        results: &[(ContentHash, Result<(), FetchError>)],
    ) -> bool {
        self.pins.on_fetched(transfer, results)
    }

    pub(crate) fn has_pin_changes(&self) -> bool {
        self.pins.has_changes()
    }

    pub(crate) fn flush_pins(&mut self, persist: PersistId) -> Vec<PinChange> {
        self.pins.flush(persist)
    }

    pub(crate) fn on_persisted(&mut self, persist: PersistId) {
        self.pins.on_persisted(persist);
        self.gc.on_persisted(persist);
    }

    pub(crate) fn pin_count(&self) -> usize {
        self.pins.count()
    }

    pub(crate) fn pinned(&self) -> BTreeSet<ContentHash> {
        self.pins.hashes()
    }
}

/// The garbage collection of blocks.
impl Writes {
    /// A record changes by gossip or by a plain write. Call this before
    /// [`Self::on_record_changed`].
    pub(crate) fn on_change_outside_log(
        &mut self,
        records: &Records<impl Store>,
        transition: Transition<'_>,
    ) {
        self.gc
            .on_change_outside_log(records, &self.barriers, transition);
    }

    /// A record changes in that persist, which gets the deferrals that follow from it.
    pub(crate) fn on_record_changed(
        &mut self,
        log: &Replica,
        transition: Transition<'_>,
        persist: &mut Persist,
    ) {
        if !self.gc.is_settled(log, &self.barriers) {
            self.gc.defer_removed(transition, persist);
        }
    }

    /// The same for the end of a pin of a request for that blob.
    pub(crate) fn on_unpinned(
        &mut self,
        log: &Replica,
        records: &Records<impl Store>,
        pin: (BlobId, ContentHash),
        persist: &mut Persist,
    ) -> Result<(), StoreError> {
        if self.gc.is_settled(log, &self.barriers) {
            Ok(())
        } else {
            self.gc.defer_unpinned(records, pin, persist)
        }
    }

    pub(crate) fn on_collecting(&mut self, persist: PersistId) {
        self.gc.on_saving(persist);
    }

    pub(crate) fn on_garbage(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        call: PeerCall,
        asked: Garbage,
    ) {
        self.gc.on_question(cx, &self.barriers, (from, call), asked);
    }
}
