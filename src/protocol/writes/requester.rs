//! The requester's part of an ordered write: pushes the bytes to the nodes that are to keep them,
//! submits the request, and answers the client when the outcome is in this node's store.
//!
//! 1. A request leaves only when enough nodes have pinned its bytes (`plan`). One disk is enough if
//!    the network keeps one copy, or if this node is the only voter and no trusted node takes them.
//! 2. A request leaves only while a majority of the voters seems alive. A failure before that has
//!    changed nothing; afterwards the only possible failure is [`WriteError::Undecided`].
//! 3. If this node has applied every slot until the request has expired, and found no outcome, it
//!    begins again with the new period. The client's upload keeps the bytes here meanwhile.

mod health;
mod plan;
mod pushing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use rand::RngExt;
use uuid::Uuid;

use self::health::PeerHealth;
use self::plan::Plan;
use super::pins::Pins;
use super::queue::Queue;
use super::{Context, Effect};
use crate::batches::Batches;
use crate::calls::{ClientCall, TransferId};
use crate::io::{Outbox, Output, Reply, Unavailable, Write, WriteError, Written};
use crate::log::outcome::{Outcomes, RequestId, Verdict};
use crate::model::condition::{Change, Precondition};
use crate::model::error::{Rejection, StoreError};
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::member::MemberState;
use crate::model::record::Record;
use crate::model::time::Instant;
use crate::model::version::Content;
use crate::placement::transfer::MIN_IN_FLIGHT;
use crate::store::Store;
use crate::sync::write::new_content;
use crate::wire::{MAX_PINS, MAX_REQUEST_BYTES, RecordEntry, WantedPin, WriteRequest};

/// How long a client waits for its pins, and then for its outcome. A new leader needs up to
/// two seconds, a start up to three.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long the writes under way may still take when the node is about to stop.
const LAST_CHANCE: Duration = Duration::from_secs(2);
/// How often the clients are checked for timeouts, slow peers and expired requests.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Most clients that wait.
const MAX_CLIENTS: usize = 4096;
/// The pushes of a large block begin only while fewer bytes are on their way.
const MAX_SENDING: u64 = 16 << 20;
/// A block counts as at most this many of these bytes, because the node buffers no more of it.
const MAX_BUFFERED: u64 = 1 << 20;
/// How many bytes a request stays below [`MAX_REQUEST_BYTES`], the limit that other nodes enforce.
const REQUEST_MARGIN: usize = 256;

/// How far a client's write is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It waits for a log, a majority, or its turn.
    Waiting,
    /// It waits for its pins.
    Pinning,
    /// It waits for its outcome. `skips` is how often this node had passed over slots when it
    /// submitted the request.
    Submitted { skips: u64 },
    /// It waits for its outcome at an only voter, without a second disk.
    SubmittedLocally,
}

/// Where a submitted request may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    /// To the leader, whichever node that is.
    ToLeader,
    /// Nowhere: this node is the only voter, and judges the request without a second disk.
    Local,
}

/// A client that waits for an ordered write.
#[derive(Debug)]
struct Client {
    request: WriteRequest,
    /// How many copies the client waits for after the decision.
    copies: usize,
    /// How long it waits for those copies.
    copies_timeout: Duration,
    stage: Stage,
    /// When it times out.
    until: Instant,
    /// Whether another node may have its request, so that the write may take effect.
    has_left: bool,
    /// Its pins; `None` if it brings no block.
    plan: Option<Plan>,
    /// The longest time that a peer has needed to receive and pin its large piece.
    slowest_push: Option<Duration>,
}

/// A client whose write is decided. It gets its answer when `slot` is applied.
#[derive(Debug)]
struct DecidedWrite {
    slot: u64,
    call: ClientCall,
    client: Client,
    verdict: Verdict,
}

/// The clients of this node's ordered writes.
#[derive(Debug, Default)]
pub(super) struct Requester {
    /// The clients whose writes are not decided yet.
    clients: BTreeMap<ClientCall, Client>,
    /// An index of `clients`. Several clients may repeat the same request.
    by_request: BTreeSet<(RequestId, ClientCall)>,
    /// The clients in [`Stage::Waiting`].
    waiting: Vec<ClientCall>,
    /// Whether a waiting client may be able to begin.
    has_news: bool,
    /// The clients that have news of their pins.
    to_advance: BTreeSet<ClientCall>,
    /// The pins that share their calls.
    batches: Batches<(ClientCall, WantedPin)>,
    /// The pins that are about to get calls of their own.
    large_calls: Vec<(NodeId, (ClientCall, WantedPin))>,
    /// The pins of this node that wait for their files.
    storing: BTreeMap<TransferId, (ClientCall, WantedPin)>,
    /// The clients whose large blocks are on their way, and the bytes that each counts as.
    large: BTreeMap<ClientCall, u64>,
    decided: VecDeque<DecidedWrite>,
    health: PeerHealth,
    check_at: Instant,
    /// No client waits beyond this time, because the node is about to stop.
    stop_at: Option<Instant>,
}

impl Client {
    fn is_large(&self) -> bool {
        self.plan.as_ref().is_some_and(Plan::is_large)
    }

    /// Returns the reply that reports `error`. If the request has left this node, the write may
    /// still take effect, so the reply says that it is undecided instead.
    fn failure(&self, error: WriteError) -> Reply {
        let error = if self.has_left {
            WriteError::Undecided
        } else {
            error
        };
        Reply::Write(Err(error))
    }
}

/// Derives the name of a request from the client's idempotency key, `name`. The result covers the
/// change, so a key that comes again with other bytes is another request.
fn name_of(name: &str, change: &Change) -> Uuid {
    Uuid::from_bytes(ContentHash::of(format!("{change} {name}").as_bytes()).tag())
}

impl RequestId {
    /// Returns the id of a write of `blob`, or `None` if the write has no name (idempotency key).
    pub fn of(blob: BlobId, write: &Write) -> Option<Self> {
        let name = write.name.as_ref()?;
        if let Change::Put(payload) = &write.change {
            return Some(Self::of_upload(blob, name, payload));
        }
        Some(Self {
            blob,
            name: name_of(name, &write.change),
        })
    }
}

impl Requester {
    pub(super) fn has_clients(&self) -> bool {
        !self.clients.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let has_work = !self.to_advance.is_empty();
        let deadlines = [
            // A deadline in the past is due at once.
            has_work.then_some(Instant(0)),
            self.has_clients().then_some(self.check_at),
            self.batches.deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns the id of the request of a client that has no answer yet.
    pub(super) fn request_of(&self, call: ClientCall) -> Option<RequestId> {
        if let Some(client) = self.clients.get(&call) {
            return Some(client.request.id);
        }
        let decided = self.decided.iter().find(|decided| decided.call == call)?;
        Some(decided.client.request.id)
    }

    /// Accepts a client's write of `blob`. `bucket` is the GUID of the bucket's settings, if they
    /// must be live. The inner error is for the client.
    pub(super) fn on_write(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        blob: BlobId,
        bucket: Option<BlobId>,
        write: Write,
    ) -> Result<Result<(), WriteError>, StoreError> {
        if self.stop_at.is_some() {
            return Ok(Err(WriteError::Unavailable(Unavailable::Stopping)));
        }
        if self.clients.len() + self.decided.len() >= MAX_CLIENTS {
            return Ok(Err(WriteError::Busy));
        }

        // A write without an idempotency key gets a random name.
        let id = RequestId::of(blob, &write).unwrap_or_else(|| RequestId {
            blob,
            name: Uuid::from_bytes(cx.rng.random()),
        });
        let copies = write.copies;
        let copies_timeout = write.timeout;
        let is_staged = write.is_staged;
        let request = match new_request(cx, id, bucket, write)? {
            Ok(request) => request,
            Err(error) => return Ok(Err(error)),
        };
        let client = Client {
            plan: new_plan(cx, &request, is_staged, copies),
            slowest_push: None,
            request,
            copies,
            copies_timeout,
            stage: Stage::Waiting,
            until: cx.now.instant + TIMEOUT,
            has_left: false,
        };

        if let Some(earlier) = cx.log.tail().answer_to(id, cx.log.tail().period()) {
            // The client repeats a request that is decided already.
            self.decided.push_back(DecidedWrite {
                slot: cx.log.decided(),
                call,
                client,
                verdict: earlier.verdict.clone(),
            });
        } else {
            self.by_request.insert((id, call));
            self.clients.insert(call, client);
            self.begin_again(call);
        }
        Ok(Ok(()))
    }

    /// Returns whether so many bytes are on their way to other nodes that large blocks must wait.
    fn is_crowded(&self) -> bool {
        self.large.values().sum::<u64>() >= MAX_SENDING
    }

    /// Puts a client back into the first stage. Its pushes go on meanwhile.
    fn begin_again(&mut self, call: ClientCall) {
        let Some(client) = self.clients.get_mut(&call) else {
            return;
        };
        client.stage = Stage::Waiting;
        self.waiting.push(call);
        self.has_news = true;
    }

    /// Removes a client, and frees its share of the limit on large transfers.
    fn remove(&mut self, call: ClientCall) -> Option<Client> {
        let client = self.clients.remove(&call)?;
        self.by_request.remove(&(client.request.id, call));
        self.end_large_transfer(call);
        Some(client)
    }

    /// Stops counting a client's large block as on its way, so that a waiting one may begin.
    fn end_large_transfer(&mut self, call: ClientCall) {
        if self.large.remove(&call).is_some() {
            self.has_news = true;
        }
    }

    /// Removes a client, and sends it an error.
    fn fail(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queue: &mut Queue,
        call: ClientCall,
        error: WriteError,
    ) {
        let Some(client) = self.remove(call) else {
            return;
        };
        // A request that never left this node can still be withdrawn.
        if client.stage == Stage::SubmittedLocally {
            queue.remove(client.request.id);
        }
        cx.output(Output::Reply(call, client.failure(error)));
    }

    /// Gives the verdicts of a decided slot to the clients that wait for them.
    pub(super) fn on_decided(&mut self, slot: u64, outcomes: &Outcomes) {
        for outcome in &outcomes.list {
            while let Some(call) = self.first_client_of(outcome.request)
                && let Some(client) = self.remove(call)
            {
                self.decided.push_back(DecidedWrite {
                    slot,
                    call,
                    client,
                    verdict: outcome.verdict.clone(),
                });
            }
        }
    }

    /// Returns the first of the clients that wait for the outcome of `request`.
    fn first_client_of(&self, request: RequestId) -> Option<ClientCall> {
        let all_calls = (request, ClientCall(0))..=(request, ClientCall(u64::MAX));
        let (_, call) = self.by_request.range(all_calls).next()?;
        Some(*call)
    }

    /// Takes each client to its next stage, if it is ready for that.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        pins: &mut Pins,
        queue: &mut Queue,
    ) -> Result<(), StoreError> {
        let applied = cx.log.applied();
        while let Some(decided) = self.decided.pop_front_if(|write| write.slot <= applied) {
            answer(cx, decided);
        }

        // This comes before the check for timeouts, so that a write that has just got its pins is
        // submitted.
        self.advance_plans(cx, queue);
        if self.has_clients() && self.check_at <= cx.now.instant {
            self.check_at = cx.now.instant + CHECK_INTERVAL;
            self.check_clients(cx, queue);
            self.advance_plans(cx, queue);
        }
        if take(&mut self.has_news) {
            self.begin_waiting(cx, pins, queue)?;
            self.advance_plans(cx, queue);
        }
        self.send_calls(cx, pins);
        Ok(())
    }

    /// Fails the clients that have timed out, and retries for the others where that is due.
    fn check_clients(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        let now = cx.now.instant;
        let is_crowded = self.is_crowded();
        let must_stop = self.stop_at.is_some_and(|at| at <= now);
        self.has_news = true;

        let calls: Vec<ClientCall> = self.clients.keys().copied().collect();
        for call in calls {
            let Some(client) = self.clients.get_mut(&call) else {
                continue;
            };
            // A large block does not time out while it waits for others to be sent.
            let waits_for_turn = client.stage == Stage::Waiting
                && client.is_large()
                && !self.large.contains_key(&call);
            if is_crowded && waits_for_turn {
                client.until = now + TIMEOUT;
            }

            let is_pushing = client.stage == Stage::Pinning
                && client.plan.as_ref().is_some_and(|plan| plan.is_pushing(cx));
            if must_stop || (client.until <= now && !is_pushing) {
                let error = if client.stage == Stage::Pinning {
                    WriteError::NoSecondCopy
                } else {
                    WriteError::Unavailable(why_late(cx))
                };
                self.fail(cx, queue, call, error);
            } else {
                self.retry_if_due(cx, queue, call);
            }
        }
    }

    /// Retries a client's write where that is due. A client that waits for its
    /// pins tries further nodes. A submitted request that the leader can no longer accept begins
    /// again, or fails if its outcome may have been missed.
    fn retry_if_due(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queue: &mut Queue,
        call: ClientCall,
    ) {
        let Some(client) = self.clients.get_mut(&call) else {
            return;
        };
        // A request is valid in its own period and the next one.
        let has_expired = client.request.period + 2 <= cx.log.tail().period();
        match client.stage {
            Stage::Pinning => self.review_attempts(cx, call),
            // The outcome may have been in a slot that this node has passed over.
            Stage::Submitted { skips } if has_expired && skips != cx.log.skips() => {
                self.fail(cx, queue, call, WriteError::Undecided);
            }
            Stage::Submitted { .. } | Stage::SubmittedLocally if has_expired => {
                self.begin_again(call)
            }
            // A request without a second copy is valid only while this node is the only voter.
            Stage::SubmittedLocally if !cx.log.is_only_voter() => {
                queue.remove(client.request.id);
                self.begin_again(call);
            }
            // The write is still on its way, so there is nothing to retry.
            Stage::Waiting | Stage::Submitted { .. } | Stage::SubmittedLocally => {}
        }
    }

    /// Begins the writes of the waiting clients if the log is ready, or fails them if they would
    /// wait in vain.
    fn begin_waiting(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        pins: &Pins,
        queue: &mut Queue,
    ) -> Result<(), StoreError> {
        let majority = cx.log.voters().voters.len() / 2 + 1;
        if let Some(obstacle) = cx.obstacle(majority) {
            for call in take(&mut self.waiting) {
                self.fail(cx, queue, call, WriteError::Unavailable(obstacle));
            }
        }
        self.waiting.retain(|call| self.clients.contains_key(call));
        if cx.log_id().is_none() || !is_ready(cx) {
            return Ok(());
        }

        for call in take(&mut self.waiting) {
            self.begin_write(cx, pins, queue, call)?;
        }
        Ok(())
    }

    /// Begins a waiting client's write: lets it get its pins, or submits its request if it needs
    /// none. If there is no capacity for the pins, the client keeps waiting.
    fn begin_write(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        pins: &Pins,
        queue: &mut Queue,
        call: ClientCall,
    ) -> Result<(), StoreError> {
        let may_send_large = self.large.contains_key(&call) || !self.is_crowded();
        let Some(client) = self.clients.get_mut(&call) else {
            return Ok(());
        };
        client.request.seen = versions_from_outside_log(cx, &client.request)?;
        client.request.period = cx.log.tail().period();
        if client.request.weight_without_lists() + REQUEST_MARGIN > MAX_REQUEST_BYTES {
            self.fail(cx, queue, call, Rejection::ClockTooLong.into());
            return Ok(());
        }

        // A staged block is stored only by its pins, so it needs them even without a second node.
        let needs_pins = |plan: &&mut Plan| plan.is_staged || plan::needs_peer(cx, plan.block.size);
        let Some(plan) = client.plan.as_mut().filter(needs_pins) else {
            self.submit(cx, queue, call, Route::without_second_node(cx));
            return Ok(());
        };
        // Peers can take up to `MAX_PINS` pins, so twice that leaves room for this node's own.
        if pins.count() >= 2 * MAX_PINS || (plan.is_large() && !may_send_large) {
            self.waiting.push(call);
            return Ok(());
        }

        if plan.is_large() {
            let counted_bytes = plan.block.size.clamp(MIN_IN_FLIGHT, MAX_BUFFERED);
            self.large.insert(call, counted_bytes);
        }
        plan.begin(cx, &self.health);
        client.stage = Stage::Pinning;
        self.to_advance.insert(call);
        Ok(())
    }

    /// Puts a client's request into the queue, unless the log has decided it in the meantime.
    fn submit(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queue: &mut Queue,
        call: ClientCall,
        route: Route,
    ) {
        self.end_large_transfer(call);
        let Some(client) = self.clients.get_mut(&call) else {
            return;
        };

        // Another attempt of the same request may have been decided, which ends its pins. The
        // client then gets that attempt's verdict.
        let WriteRequest { id, period, .. } = client.request;
        if let Some(earlier) = cx.log.tail().answer_to(id, period) {
            if let Some(client) = self.remove(call) {
                self.decided.push_back(DecidedWrite {
                    slot: cx.log.decided(),
                    call,
                    client,
                    verdict: earlier.verdict.clone(),
                });
            }
            return;
        }

        if !client.has_left {
            client.until = cx.now.instant + TIMEOUT;
        }
        let is_local = route == Route::Local;
        if is_local {
            client.stage = Stage::SubmittedLocally;
        } else {
            client.stage = Stage::Submitted {
                skips: cx.log.skips(),
            };
            client.has_left = true;
        }
        queue.add_own(cx, client.request.clone(), is_local, client.until);
    }

    /// Resets the clients after this node has joined another log. It will not see any more outcomes
    /// of the old one.
    pub(super) fn on_joined(&mut self, now: Instant) {
        // The decided writes are answered at once, because their slots mean nothing in the new log.
        for decided in &mut self.decided {
            decided.slot = 0;
        }
        self.waiting.clear();
        self.batches = Batches::default();
        self.storing.clear();
        // The results of the calls under way will not be reported.
        for client in self.clients.values_mut() {
            if let Some(plan) = &mut client.plan {
                plan.attempts.clear();
            }
        }

        let calls: Vec<ClientCall> = self.clients.keys().copied().collect();
        for call in calls {
            if let Some(client) = self.clients.get_mut(&call)
                && client.has_left
            {
                // The old log may decide this request, so the next check fails it as undecided.
                client.stage = Stage::Waiting;
                client.until = Instant(0);
            } else {
                self.begin_again(call);
            }
        }
        self.check_at = now;
    }

    /// Refuses further writes because the node is about to stop, and gives those under way a short
    /// time to finish.
    pub(super) fn conclude(&mut self, now: Instant) {
        self.stop_at.get_or_insert(now + LAST_CHANCE);
    }

    /// Removes and returns the clients whose writes this node has decided alone, as the only voter,
    /// without pinning a block. The caller answers them.
    pub(super) fn take_unpinned(&mut self) -> impl Iterator<Item = ClientCall> {
        let mut unpinned = Vec::new();
        for decided in take(&mut self.decided) {
            if decided.client.stage == Stage::SubmittedLocally {
                unpinned.push(decided.call);
            } else {
                self.decided.push_back(decided);
            }
        }
        unpinned.into_iter()
    }

    /// Fails all clients and refuses further ones, because the node stops. A client gets `error`
    /// only if its write cannot have taken effect.
    pub(super) fn stop(&mut self, error: &WriteError, out: &mut Outbox) {
        let Self {
            clients, decided, ..
        } = take(self);
        self.stop_at = Some(Instant(0));

        for (call, client) in clients {
            out.push(Output::Reply(call, client.failure(error.clone())));
        }
        for DecidedWrite { call, client, .. } in decided {
            // Like a plain write, an only voter's decision is lost if it does not reach the disk.
            let is_lost =
                client.stage == Stage::SubmittedLocally && matches!(error, WriteError::Store(_));
            let error = if is_lost {
                error.clone()
            } else {
                WriteError::Undecided
            };
            out.push(Output::Reply(call, Reply::Write(Err(error))));
        }
    }
}

impl Route {
    /// Returns the route of a request for which no second node holds a pin.
    fn without_second_node(cx: &Context<'_, impl Store>) -> Self {
        if cx.log.is_only_voter() {
            Self::Local
        } else {
            Self::ToLeader
        }
    }
}

/// Builds the request for a client's write. Its `period` and `seen` are filled in when it begins.
/// The inner error is for the client.
fn new_request(
    cx: &Context<'_, impl Store>,
    id: RequestId,
    bucket: Option<BlobId>,
    write: Write,
) -> Result<Result<WriteRequest, WriteError>, StoreError> {
    let key = cx.records.key(id.blob);
    let mut condition = write.condition.clone();
    let mut before = Record::default();
    if let Change::Restore(version) = write.change {
        // The content is copied here, so the leader must check that the version still exists.
        before = cx.records.record(key)?;
        condition.0.insert(0, Precondition::HasVersion(version));
    }
    let edit = if let Change::Edit(edit) = &write.change {
        Some(edit.clone())
    } else {
        None
    };

    let is_repeat = cx.log.tail().outcome_of(id).is_some();
    let content = match new_content(cx.records, key, &write, &before)? {
        // The content of an edit has no meaning.
        _ if edit.is_some() => Content::Tombstone,
        Ok(content) => content,
        // An earlier attempt has restored the version, and so replaced it.
        Err(WriteError::Rejected(Rejection::NoSuchVersion)) if is_repeat => before
            .winner()
            .map_or(Content::Tombstone, |winner| winner.content.clone()),
        Err(error) => return Ok(Err(error)),
    };
    Ok(Ok(WriteRequest {
        id,
        requester: cx.me(),
        period: 0,
        content,
        sources: write.sources,
        condition,
        bucket,
        seen: vec![],
        edit,
        cause: write.cause,
        writer: write.writer,
    }))
}

/// Returns an empty plan for pinning the block that `request` brings. `copies` is how many copies
/// the client waits for.
///
/// Returns `None` if there is nothing to pin. The settings of a bucket have no block, so they can
/// be written when the disks are full. If the write has sources, those records keep its blocks.
fn new_plan(
    cx: &Context<'_, impl Store>,
    request: &WriteRequest,
    is_staged: bool,
    copies: usize,
) -> Option<Plan> {
    let payload = request.content.payload()?;
    let block = payload.only_block()?;
    request.sources.is_empty().then(|| Plan {
        block,
        code: cx.placement.code_for_new(request.id.blob, payload),
        is_staged,
        // The pins give two copies. A client that wants more must count acks.
        counts_copies: copies > 2,
        attempts: BTreeMap::new(),
    })
}

/// Returns whether a request may leave: this node knows the present period, and a majority of the
/// voters seems alive.
fn is_ready(cx: &Context<'_, impl Store>) -> bool {
    let knows_period = !cx.log.is_silent() && (cx.log.is_synchronised() || cx.log.is_only_voter());
    if !knows_period {
        return false;
    }
    let is_alive = |voter: &NodeId| {
        let member = cx.members.member(*voter);
        member.is_some_and(|member| member.state == MemberState::Alive)
    };
    let epoch = cx.log.voters();
    let alive_voters = epoch.voters.iter().copied().filter(is_alive).collect();
    epoch.is_majority(&alive_voters)
}

/// Returns why a write that has not left this node could not be ordered in time.
fn why_late(cx: &Context<'_, impl Store>) -> Unavailable {
    match cx.log_id() {
        None => Unavailable::NoLog,
        Some(_) if is_ready(cx) => Unavailable::Busy,
        Some(_) => Unavailable::NoMajority,
    }
}

/// Returns the durable versions that this log did not write: of a request's blob, of its bucket's
/// settings, and of the upload that it completes. The request carries them, because gossip may not
/// have brought them to the leader yet.
fn versions_from_outside_log(
    cx: &Context<'_, impl Store>,
    request: &WriteRequest,
) -> Result<Vec<RecordEntry>, StoreError> {
    let mut entries = Vec::new();
    if cx.log.is_only_voter() {
        // This node is the leader itself.
        return Ok(entries);
    }
    let log = cx.log_writer_id();
    let blobs = [
        Some(request.id.blob),
        request.bucket,
        request.completed_upload(),
    ];
    for id in blobs.into_iter().flatten() {
        let Some(record) = cx.records.store().record(cx.records.key(id))? else {
            continue;
        };
        let versions: Vec<_> = record
            .versions()
            .iter()
            .filter(|version| Some(version.writer) != log)
            .cloned()
            .collect();
        if !versions.is_empty() {
            let versions = Record::from(versions);
            entries.push(RecordEntry { id, versions });
        }
    }
    Ok(entries)
}

/// Answers a client whose outcome is in this node's store.
fn answer(cx: &mut Context<'_, impl Store>, decided: DecidedWrite) {
    let DecidedWrite {
        call,
        client,
        verdict,
        ..
    } = decided;
    let (version, replaced) = match &verdict {
        Verdict::Written { version, replaced } => (version.id(), *replaced),
        Verdict::Repeated { version, replaced } => (*version, *replaced),
        Verdict::Rejected(rejection) => {
            cx.output(Output::Reply(call, Reply::Write(Err((*rejection).into()))));
            return;
        }
    };
    let payload = if let Content::Payload(payload) = client.request.content {
        Some(payload)
    } else {
        None
    };

    // An only voter answers before any other node has the version.
    let is_version_only_here = client.stage == Stage::SubmittedLocally || cx.log.is_only_voter();
    let are_bytes_only_here = payload.is_some() && cx.placement.keeps_one_copy();
    let copies = if is_version_only_here || are_bytes_only_here {
        1
    } else {
        2
    };
    // A client whose own attempt was never submitted has the verdict of another one, and its bytes
    // may have no pins.
    let was_submitted = client.has_left || client.stage == Stage::SubmittedLocally;
    let written = Written {
        blob: client.request.id.blob,
        version,
        payload,
        replaced,
        is_repeat: !was_submitted || verdict.version().is_none(),
        copies,
    };
    cx.effects.push(Effect::Written(
        call,
        written,
        client.copies,
        client.copies_timeout,
    ));
}
