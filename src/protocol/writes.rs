//! Strong consistency: linearizable writes and reads on top of the Paxos log (proposal 0036).
//!
//! ```text
//!  requester           replicas            leader            every node
//!  push the bytes ───> store and pin ──┐
//!  submit the request <────────────────┘──> judge, propose ──────> merge the version, end the pins
//!  answer the client <─────────────────────────────────────────────┘
//! ```
//!
//! The **requester** is the node that has the client. Only metadata goes through the log: the
//! Paxos leader judges each request by its own records, and logs the finished
//! version. Other nodes only merge it.
//!
//! | module | responsibility |
//! |---|---|
//! | [`consistency`] | which blobs are in strong buckets |
//! | `requester` | takes a client's write through its stages |
//! | `pins` | keeps the bytes on their disks until the write is decided |
//! | `queue` | holds the requests, and forwards them to the leader |
//! | `judge` | turns requests into the outcomes of one slot |
//! | `floor` | raises the floor, below which tombstones are deleted |
//! | `barrier` | makes a read wait for all writes that were acknowledged before it |
//! | `gc` | keeps bytes that a version which is not here yet may have taken over |
//!
//! 1. A write is acknowledged only when a majority has its version, and two disks have its bytes,
//!    or all its shards are stored.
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
use self::gc::GarbageCollector;
use self::pins::Pins;
use self::queue::Queue;
use self::requester::Requester;
use crate::calls::{ClientCall, PeerCall, PersistId, Target, TransferId};
use crate::io::{
    Barrier, Counters, Outbox, Output, Persist, Unavailable, Write, WriteError, Written,
};
use crate::log::outcome::{Outcomes, Pin, PinChange, RequestId};
use crate::log::replica::Replica;
use crate::membership::Membership;
use crate::model::admission::Credentials;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::member::Member;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::stamp::HybridClock;
use crate::model::time::{Instant, NetworkTime, Now};
use crate::placement::Placement;
use crate::placement::transfer::Transfers;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::records::Records;
use crate::wire::{Answer, Garbage, PinRequest, Request, Submission, Submitted, WantedPin};

/// The state machines of ordered writes and read barriers.
#[derive(Debug)]
pub(crate) struct Writes {
    requester: Requester,
    pins: Pins,
    queue: Queue,
    barriers: Barriers,
    gc: GarbageCollector,
    floor: NextFloor,
    lingering: Option<Linger>,
    /// The voters whose last vote said that their disk is at its reserve.
    full_voters: BTreeSet<NodeId>,
}

/// The time during which the leader delays an open slot, so that more writes can join it.
#[derive(Debug, Clone, Copy)]
struct Linger {
    since: Instant,
    until: Instant,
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
    /// End the deferral of these blocks' garbage collection, and report the persist with
    /// [`Writes::on_ending_deferrals`].
    Collect(Vec<ContentHash>),
    /// A client's write is durable here. Answer when it has that many copies, or after the timeout.
    Written(ClientCall, Written, usize, Duration),
    Output(Output),
}

/// The purpose of a call. The node hands it back with the result.
#[derive(Debug, Clone)]
pub(crate) enum WritePurpose {
    Pin(PinCall),
    Submit,
    /// A question of the barrier round with that number, and the time of the call.
    Barrier(u64, Instant),
    Garbage,
}

/// A request of this node for pins.
#[derive(Debug, Clone)]
pub(crate) struct PinCall {
    /// Each pin, with its client.
    pins: Vec<(ClientCall, WantedPin)>,
    asked_at: Instant,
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

    /// Returns the id of this node's log, unless the node has none or is moving to another log.
    fn log_id(&self) -> Option<uuid::Uuid> {
        if self.log.is_joining() {
            return None;
        }
        Some(self.log.founding()?.id)
    }

    /// Reads this node's record of a blob, including the changes that are not durable yet.
    fn record_of(&self, blob: BlobId) -> Result<Record, StoreError> {
        self.records.record(self.records.key(blob))
    }

    /// Returns the id that the versions decided by this node's log have as their writer.
    fn log_writer_id(&self) -> Option<NodeId> {
        let network = self
            .credentials
            .map(|credentials| credentials.node.network.id);
        Some(self.log.founding()?.writer_id(network))
    }

    /// Returns how many voters are not known to be dead.
    fn live_voters(&self) -> usize {
        let voters = &self.log.voters().voters;
        voters
            .iter()
            .filter(|voter| **voter == self.me() || self.members.is_live(**voter))
            .count()
    }

    /// Returns why it is useless to wait for the answers of `needed` voters, or `None` if a client
    /// should wait.
    fn obstacle(&self, needed: usize) -> Option<Unavailable> {
        if self.log_id().is_none() || is_stranded(self.log, self.members) {
            // The node may still create a log for the clients that wait.
            None
        } else if self.log.is_superseded() {
            Some(Unavailable::Superseded)
        } else if self.log.is_full() {
            Some(Unavailable::DiskFull)
        } else if self.live_voters() < needed {
            Some(Unavailable::NoMajority)
        } else {
            None
        }
    }
}

/// Returns whether this node is left with a log that it cannot use, as after a restore: it is
/// eligible to vote, but is not one of the log's voters and knows no other member.
pub(crate) fn is_stranded(log: &Replica, members: &Membership) -> bool {
    let me = members.me();
    log.founding().is_some()
        && !log.voters().voters.contains(&me.id)
        && me.may_vote()
        && members.others().next().is_none()
}

/// Returns whether other nodes accept writes of `blob` from that member.
pub(crate) fn may_write(member: &Member, blob: BlobId) -> bool {
    match blob.owner() {
        Some(owner) => member.owner() == owner || member.owner() == OwnerId::FOUNDER,
        None => true,
    }
}

impl Writes {
    /// Creates the state of a starting node, with the pins that its disk has.
    pub(crate) fn new(pins: Vec<Pin>, me: NodeId, now: Instant) -> Self {
        Self {
            requester: Requester::default(),
            pins: Pins::new(pins, me, now),
            queue: Queue::default(),
            barriers: Barriers::default(),
            gc: GarbageCollector::default(),
            floor: NextFloor::default(),
            lingering: None,
            full_voters: BTreeSet::new(),
        }
    }

    /// Returns the next time at which one of the state machines has work to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let deadlines = [
            self.requester.deadline(),
            self.pins.deadline(),
            self.queue.deadline(),
            self.barriers.deadline(),
            self.gc.deadline(),
            self.lingering.map(|linger| linger.until),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Whether a client waits that needs a log.
    pub(crate) fn has_clients(&self) -> bool {
        self.requester.has_clients() || self.barriers.has_readers()
    }

    /// Does what has become due, except judging and forwarding requests.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_, impl Store>) -> Result<(), StoreError> {
        for (call, states) in self.pins.answer_calls(cx)? {
            self.requester.on_pinned(cx, cx.me(), &call, &states);
        }
        self.pins.expire(cx, &mut self.queue);
        self.requester
            .advance(cx, &mut self.pins, &mut self.queue)?;
        self.barriers.advance(cx, &mut self.queue);
        let gc_needs_barrier = self.gc.advance(cx, &self.barriers)?;
        if gc_needs_barrier {
            self.barriers.on_own_read(cx, &mut self.queue);
        }
        self.floor.advance(cx, &mut self.queue)?;
        self.queue.expire(cx);

        let can_propose = cx.log.is_open() && self.queue.has_work(cx.log.decided());
        if !can_propose {
            self.lingering = None;
        }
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
        self.lingering = self.linger_for_pins(cx);
        if self.lingering.is_some() {
            return Ok(None);
        }

        self.full_voters
            .retain(|voter| cx.log.voters().voters.contains(voter));
        let is_majority_full = self.is_majority_full(cx);
        let Some(mut slot) = judge::next_slot(cx, &mut self.queue, unmerged, is_majority_full)?
        else {
            return Ok(None);
        };
        if is_planted(Bug::RefusalUnlogged) {
            self.answer_refusals_unlogged(cx.me(), &mut slot);
        }
        slot.floor = self.floor.take(cx);
        Ok(Some(slot))
    }

    /// Returns how long the open slot should wait for writes of this node whose pins are about to
    /// be confirmed, or `None` if the slot should be proposed now.
    fn linger_for_pins(&self, cx: &Context<'_, impl Store>) -> Option<Linger> {
        if cx.log.is_only_voter() {
            return None;
        }
        let now = cx.now.instant;
        let since = self.lingering.map_or(now, |linger| linger.since);
        let until = self.requester.delay_slot_until(cx.me(), since, now)?;
        Some(Linger { since, until })
    }

    /// Returns whether there are several voters, and a majority of them has no disk space left
    /// beyond its reserve.
    fn is_majority_full(&self, cx: &Context<'_, impl Store>) -> bool {
        let epoch = cx.log.voters();
        if epoch.voters.len() <= 1 {
            return false;
        }
        let mut full_voters = self.full_voters.clone();
        if !cx.records.has_room_on_disk(0) {
            full_voters.insert(cx.me());
        }
        epoch.is_majority(&full_voters)
    }

    /// Implements a planted bug for the simulator: takes the refusals of this node's own requests
    /// out of `slot`, and treats them as decided although the log never gets them.
    fn answer_refusals_unlogged(&mut self, me: NodeId, slot: &mut Outcomes) {
        let refusals = slot.list.extract_if(.., |outcome| {
            outcome.requester == me && outcome.verdict.version().is_none()
        });
        let outcomes = Outcomes {
            list: refusals.collect(),
            ..Outcomes::default()
        };
        self.on_decided(0, &outcomes, uuid::Uuid::nil());
    }

    /// Handles a decided slot of outcomes, which goes to the disk with the next persist.
    pub(crate) fn on_decided(&mut self, slot: u64, outcomes: &Outcomes, log: uuid::Uuid) {
        self.queue.on_decided(outcomes);
        self.pins.on_decided(outcomes, log);
        self.requester.on_decided(slot, outcomes);
    }

    /// Handles the result of a call to `peer`. `answer` is `None` if the call failed.
    pub(crate) fn on_answer(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        purpose: WritePurpose,
        answer: Option<Answer>,
    ) {
        let now = cx.now.instant;
        match purpose {
            WritePurpose::Pin(call) => {
                let states = match answer {
                    Some(Answer::Pin(answer)) => answer.states,
                    Some(_) | None => vec![],
                };
                self.requester.on_pinned(cx, peer, &call, &states);
            }
            WritePurpose::Submit => {
                let submitted = match answer {
                    Some(Answer::Submitted(submitted)) => Some(submitted),
                    Some(_) | None => None,
                };
                self.queue.on_submitted(peer, submitted, now);
            }
            WritePurpose::Garbage => {
                let garbage = match answer {
                    Some(Answer::Garbage(garbage)) => Some(garbage),
                    Some(_) | None => None,
                };
                self.gc.on_answer(cx, garbage);
            }
            WritePurpose::Barrier(round, asked_at) => {
                let last_vote = match answer {
                    Some(Answer::Barrier(answer)) => answer.slot,
                    Some(_) | None => None,
                };
                self.barriers
                    .on_answer(round, peer, asked_at, last_vote, now);
            }
        }
    }

    /// Resets the state after this node has joined another log. The results of earlier calls will
    /// not be reported.
    pub(crate) fn on_joined(&mut self, now: Instant) {
        self.queue = Queue::default();
        self.requester.on_joined(now);
        self.pins.on_joined(now);
        self.barriers.begin_again();
        self.gc.on_joined(&self.barriers);
    }

    /// Answers all waiting clients and peers, because the node stops. A client whose write cannot
    /// have taken effect gets `error`.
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
    /// Accepts a client's ordered write of `blob`. `bucket` is the GUID of the bucket's settings,
    /// if they must be live. The inner error is for the client.
    pub(crate) fn on_write(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        blob: BlobId,
        bucket: Option<BlobId>,
        write: Write,
    ) -> Result<Result<(), WriteError>, StoreError> {
        self.requester.on_write(cx, call, blob, bucket, write)
    }

    /// Makes a client wait at a read barrier.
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
    /// Queues the requests that another node submits. The caller has checked that it may.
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

    /// Records whether a voter's disk is at its reserve, as its latest vote has reported.
    pub(crate) fn on_vote(&mut self, voter: NodeId, is_full: bool) {
        if is_full {
            self.full_voters.insert(voter);
        } else {
            self.full_voters.remove(&voter);
        }
    }
}

/// Pins.
impl Writes {
    /// Handles a peer's request to pin pieces.
    pub(crate) fn on_pin_request(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        call: PeerCall,
        asked: PinRequest,
    ) {
        self.pins.on_request(cx, from, call, asked);
    }

    /// Returns whether the rights and the limits of the peer `from` allow all these pins.
    pub(crate) fn allows_pins(
        &self,
        members: &Membership,
        records: &Records<impl Store>,
        placement: &Placement,
        from: NodeId,
        pins: &[WantedPin],
    ) -> bool {
        let refusals = self.pins.refusals(members, records, placement, from, pins);
        refusals.iter().all(Option::is_none)
    }

    /// Handles the end of an [`Output::Store`]. Returns false, and does nothing, if `transfer` is
    /// not the id of such an output.
    pub(crate) fn on_stored(&mut self, me: NodeId, transfer: TransferId, is_stored: bool) -> bool {
        self.requester.on_stored(me, transfer, is_stored)
    }

    /// Notes that a member was seen in this node's present log. The pins of earlier logs wait for
    /// that.
    pub(crate) fn on_follower(&mut self, member: NodeId, now: Instant) {
        self.pins.on_follower(member, now);
    }

    /// Notes that this node has every record that a member had a moment ago. The pins of earlier
    /// logs wait for that.
    pub(crate) fn on_reconciled(&mut self, member: NodeId) {
        self.pins.on_reconciled(member);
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
    /// Notes that gossip or a plain (unordered) write changes the record of `blob` from `old` to
    /// `new`. If that reveals a slot which this node has not applied, the node defers garbage
    /// collection until it has caught up (see [`gc`]). Call this before
    /// [`Self::on_record_changed`].
    pub(crate) fn on_change_outside_log(
        &mut self,
        records: &Records<impl Store>,
        blob: BlobId,
        old: &Record,
        new: &Record,
    ) {
        self.gc
            .on_change_outside_log(records, &self.barriers, blob, old, new);
    }

    /// Notes that `persist` changes the record of `blob` from `old` to `new`. Defers the garbage
    /// collection of the removed versions' blocks unless this node is settled, which means that its
    /// ordered versions are exactly those of one slot of the log (see [`gc`]).
    pub(crate) fn on_record_changed(
        &mut self,
        log: &Replica,
        blob: BlobId,
        old: &Record,
        new: &Record,
        persist: &mut Persist,
    ) {
        if !self.gc.is_settled(log, &self.barriers) {
            self.gc.defer_removed(blob, old, new, persist);
        }
    }

    /// Notes that `persist` ends the pin of the block `hash` for a write of `blob`. Defers the
    /// block's garbage collection unless this node is settled, which means that its ordered
    /// versions are exactly those of one slot of the log (see [`gc`]).
    pub(crate) fn on_unpinned(
        &mut self,
        log: &Replica,
        records: &Records<impl Store>,
        blob: BlobId,
        hash: ContentHash,
        persist: &mut Persist,
    ) -> Result<(), StoreError> {
        if self.gc.is_settled(log, &self.barriers) {
            return Ok(());
        }
        self.gc.defer_unpinned(records, blob, hash, persist)
    }

    pub(crate) fn on_ending_deferrals(&mut self, persist: PersistId) {
        self.gc.on_saving(persist);
    }

    /// Handles a peer's question about which of its deferred blocks are garbage.
    pub(crate) fn on_garbage(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        call: PeerCall,
        asked: Garbage,
    ) {
        self.gc.on_question(cx, &self.barriers, from, call, asked);
    }
}
