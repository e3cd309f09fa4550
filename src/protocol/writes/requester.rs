//! The requester's part of an ordered write: pins the bytes here and at a second node, submits the
//! request, and answers the client when the outcome is in this node's store.
//!
//! 1. A request leaves only when both pins are durable. One disk is enough if the network keeps one
//!    copy, or if this node is the only voter and no trusted node takes the bytes.
//! 2. A request leaves only while a majority of the voters seems alive. A failure before that has
//!    changed nothing; afterwards the only possible failure is [`WriteError::Undecided`].
//! 3. If this node has applied every slot until the request has expired, and found no outcome, it
//!    begins again with the new period. The client's upload keeps the bytes here meanwhile.

mod second_node;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use rand::RngExt;
use uuid::Uuid;

use self::second_node::Attempt;
use super::pins::Pins;
use super::queue::Queue;
use super::round_trips::RoundTrips;
use super::{Context, Effect};
use crate::calls::ClientCall;
use crate::io::{Outbox, Output, Reply, Unavailable, Write, WriteError, Written};
use crate::log::outcome::{Outcomes, Pin, RequestId, Verdict};
use crate::model::blocks::Block;
use crate::model::condition::{Change, Precondition, Rejection};
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::member::MemberState;
use crate::model::record::Record;
use crate::model::time::Instant;
use crate::model::version::{Content, Payload};
use crate::placement::transfer::{MIN_IN_FLIGHT, SMALL};
use crate::store::Store;
use crate::sync::write::new_content;
use crate::wire::{MAX_PINS, MAX_REQUEST_BYTES, RecordEntry, WriteRequest};

/// How long a client waits for its pins, and then for its outcome. A new leader needs up to
/// two seconds, a start up to three.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long the writes under way may still take when the node is about to stop.
const LAST_CHANCE: Duration = Duration::from_secs(2);
/// How often the clients are checked for timeouts, slow peers and expired requests.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Most clients that wait.
const MAX_CLIENTS: usize = 4096;
/// A large block goes to its second node only while fewer bytes are on their way: half of what a
/// node sends to its peers at once.
const MAX_SENDING: u64 = 16 << 20;
/// A block counts as at most so many of these bytes, because the node buffers no more of it.
const MAX_BUFFERED: u64 = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// For a log, a majority, or its turn.
    Waiting,
    /// For its own pin.
    Saving,
    /// For the pin of a second node.
    Pinning,
    /// For its outcome. Holds how often this node had passed over slots by then.
    Submitted(u64),
    /// For its outcome, without a second disk, at an only voter.
    Bare,
}

#[derive(Debug)]
struct Client {
    request: WriteRequest,
    /// How many copies it waits for afterwards, and for how long.
    copies: (usize, Duration),
    stage: Stage,
    until: Instant,
    /// How much longer a large transfer may make it wait.
    extension: Duration,
    /// Whether another node may have its request, so that the write may take effect.
    has_left: bool,
    /// The second nodes that were asked.
    attempts: BTreeMap<NodeId, Attempt>,
}

/// The clients of this node's ordered writes.
#[derive(Debug, Default)]
pub(super) struct Requester {
    clients: BTreeMap<ClientCall, Client>,
    by_request: BTreeSet<(RequestId, ClientCall)>,
    waiting: Vec<ClientCall>,
    /// Whether a waiting client may be able to begin.
    has_news: bool,
    /// The clients whose own pins are on their way to the disk, and the flush that carries them.
    /// Clients that come meanwhile share the next flush, and so the next call to a second node.
    saving: Option<(u64, Vec<ClientCall>)>,
    /// The clients that need a call to a second node.
    to_ask: Vec<ClientCall>,
    /// The clients whose large blocks are on their way, and the bytes that each counts as.
    large: BTreeMap<ClientCall, u64>,
    /// The clients that wait until that slot is applied.
    decided: VecDeque<(u64, ClientCall, Client, Verdict)>,
    round_trips: RoundTrips,
    check_at: Instant,
    /// No client waits beyond this time, because the node is about to stop.
    ends: Option<Instant>,
}

impl Client {
    /// The block that needs a pin. The settings of a bucket have none, so they are writable when
    /// the disks are full. A write with sources has none either, because those keep the bytes.
    fn bytes(&self) -> Option<Block> {
        self.request
            .content
            .payload()
            .and_then(Payload::only_block)
            .filter(|_| self.request.sources.is_empty())
    }

    fn is_large(&self) -> bool {
        self.bytes().is_some_and(|block| block.size > SMALL)
    }

    /// What to tell the client, if nothing is known but that its write has failed so.
    fn failure(&self, error: WriteError) -> Reply {
        Reply::Write(Err(if self.has_left {
            WriteError::Undecided
        } else {
            error
        }))
    }
}

/// The name of a client's request. It covers the change, so a name that comes again with other
/// bytes is another request.
fn name_of(name: &str, change: &Change) -> Uuid {
    Uuid::from_bytes(ContentHash::of(format!("{change} {name}").as_bytes()).tag())
}

impl RequestId {
    /// The id of a write that has a name.
    pub fn of(blob: BlobId, write: &Write) -> Option<Self> {
        Some(Self {
            blob,
            name: name_of(write.name.as_ref()?, &write.change),
        })
    }
}

impl Requester {
    pub(super) fn has_clients(&self) -> bool {
        !self.clients.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.has_clients().then_some(self.check_at)
    }

    /// The request of a client that waits.
    pub(super) fn request_of(&self, call: ClientCall) -> Option<RequestId> {
        let decided = || {
            self.decided
                .iter()
                .find(|(_, waiting, ..)| *waiting == call)
                .map(|(_, _, client, _)| client)
        };
        self.clients
            .get(&call)
            .or_else(decided)
            .map(|client| client.request.id)
    }

    /// Takes a client's write. `bucket` names the settings that must be live. The inner error is
    /// for the client.
    pub(super) fn on_write(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        (blob, bucket): (BlobId, Option<BlobId>),
        write: Write,
    ) -> Result<Result<(), WriteError>, StoreError> {
        if self.ends.is_some() {
            return Ok(Err(WriteError::Unavailable(Unavailable::Stopping)));
        }
        if self.clients.len() + self.decided.len() >= MAX_CLIENTS {
            return Ok(Err(WriteError::Busy));
        }
        let id = RequestId::of(blob, &write).unwrap_or_else(|| RequestId {
            blob,
            name: Uuid::from_bytes(cx.rng.random()),
        });
        let key = cx.records.key(blob);
        let mut condition = write.condition.clone();
        let mut before = Record::default();
        if let Change::Restore(version) = write.change {
            before = cx.records.record(key)?;
            condition.0.insert(0, Precondition::HasVersion(version));
        }
        let edit = if let Change::Edit(edit) = &write.change {
            Some(edit.clone())
        } else {
            None
        };
        let content = match (
            new_content(cx.records, key, &write, &before)?,
            cx.log.tail().outcome_of(id),
        ) {
            _ if edit.is_some() => Content::Tombstone,
            (Ok(content), _) => content,
            // An earlier attempt has restored the version, and so replaced it.
            (Err(WriteError::Rejected(Rejection::NoSuchVersion)), Some(_)) => before
                .winner()
                .map_or(Content::Tombstone, |winner| winner.content.clone()),
            (Err(error), _) => return Ok(Err(error)),
        };
        let requester = cx.me();
        let sources = write.sources;
        let request = WriteRequest {
            id,
            requester,
            period: 0,
            content,
            sources,
            condition,
            bucket,
            seen: vec![],
            edit,
            cause: write.cause,
        };
        let extension = second_node::extension(&request.content);
        let copies = (write.copies, write.timeout);
        let until = cx.now.instant + TIMEOUT;
        let attempts = BTreeMap::new();
        let client = Client {
            request,
            copies,
            stage: Stage::Waiting,
            until,
            extension,
            has_left: false,
            attempts,
        };
        if let Some(decided) = cx.log.tail().answer_to(id, cx.log.tail().period()) {
            self.decided
                .push_back((cx.log.decided(), call, client, decided.verdict.clone()));
            return Ok(Ok(()));
        }
        self.by_request.insert((id, call));
        self.clients.insert(call, client);
        self.begin_again(call);
        Ok(Ok(()))
    }

    fn is_crowded(&self) -> bool {
        self.large.values().sum::<u64>() >= MAX_SENDING
    }

    fn begin_again(&mut self, call: ClientCall) {
        let Some(client) = self.clients.get_mut(&call) else {
            return;
        };
        client.stage = Stage::Waiting;
        client
            .attempts
            .retain(|_, attempt| *attempt == Attempt::Pending);
        self.waiting.push(call);
        self.has_news = true;
    }

    fn remove(&mut self, call: ClientCall) -> Option<Client> {
        let client = self.clients.remove(&call)?;
        self.by_request.remove(&(client.request.id, call));
        self.has_news |= self.large.remove(&call).is_some();
        Some(client)
    }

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
        if client.stage == Stage::Bare {
            queue.remove(client.request.id);
        }
        cx.output(Output::Reply(call, client.failure(error)));
    }

    pub(super) fn on_decided(&mut self, slot: u64, outcomes: &Outcomes) {
        for outcome in &outcomes.list {
            let of_request =
                (outcome.request, ClientCall(0))..=(outcome.request, ClientCall(u64::MAX));
            while let Some((_, call)) = self.by_request.range(of_request.clone()).next().copied() {
                let Some(client) = self.remove(call) else {
                    break;
                };
                self.decided
                    .push_back((slot, call, client, outcome.verdict.clone()));
            }
        }
    }

    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        pins: &mut Pins,
        queue: &mut Queue,
    ) -> Result<(), StoreError> {
        while let Some((_, call, client, verdict)) = self
            .decided
            .pop_front_if(|(slot, ..)| *slot <= cx.log.applied())
        {
            answer(cx, call, client, &verdict);
        }
        if self.has_clients() && self.check_at <= cx.now.instant {
            self.check_at = cx.now.instant + CHECK_INTERVAL;
            self.check_clients(cx, queue);
        }
        if let Some((_, saved)) = self.saving.take_if(|(flush, _)| pins.is_durable(*flush)) {
            for call in saved {
                self.clients
                    .get_mut(&call)
                    .into_iter()
                    .for_each(|client| client.stage = Stage::Pinning);
                self.to_ask.push(call);
            }
        }
        self.ask_second_nodes(cx, queue);
        if self.saving.is_none() && take(&mut self.has_news) {
            self.begin(cx, pins, queue)?;
        }
        Ok(())
    }

    /// Ends the waits that are over, and begins the requests again that can no longer be judged.
    fn check_clients(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        let now = cx.now.instant;
        let period = cx.log.tail().period();
        let is_crowded = self.is_crowded();
        self.has_news = true;
        for call in self.clients.keys().copied().collect::<Vec<_>>() {
            let Some(client) = self.clients.get_mut(&call) else {
                continue;
            };
            if client.stage == Stage::Waiting
                && client.is_large()
                && is_crowded
                && !self.large.contains_key(&call)
            {
                client.until = now + TIMEOUT;
            }
            let is_late = self.ends.is_some_and(|ends| ends <= now) || client.until <= now;
            match client.stage {
                Stage::Pinning if is_late => self.fail(cx, queue, call, WriteError::NoSecondCopy),
                _ if is_late => self.fail(cx, queue, call, WriteError::Unavailable(why_late(cx))),
                Stage::Pinning => {
                    client
                        .attempts
                        .retain(|_, attempt| !attempt.is_forgiven(now));
                    self.to_ask.push(call);
                }
                Stage::Submitted(_) | Stage::Bare if client.request.period + 2 <= period => {
                    // The outcome may have been in a slot that this node has passed over.
                    let may_have_missed =
                        matches!(client.stage, Stage::Submitted(skips) if skips != cx.log.skips());
                    if may_have_missed {
                        self.fail(cx, queue, call, WriteError::Undecided)
                    } else {
                        self.begin_again(call)
                    }
                }
                Stage::Bare if !cx.log.is_only_voter() => {
                    queue.remove(client.request.id);
                    self.begin_again(call);
                }
                Stage::Waiting | Stage::Saving | Stage::Submitted(_) | Stage::Bare => {}
            }
        }
    }

    /// Lets the waiting clients pin their bytes here, or submit their requests if they need no pin.
    fn begin(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        pins: &mut Pins,
        queue: &mut Queue,
    ) -> Result<(), StoreError> {
        if let Some(why) = cx.obstacle(cx.log.voters().voters.len() / 2 + 1) {
            take(&mut self.waiting)
                .into_iter()
                .for_each(|call| self.fail(cx, queue, call, WriteError::Unavailable(why)));
        }
        self.waiting.retain(|call| self.clients.contains_key(call));
        let Some(log) = cx.log_id().filter(|_| is_ready(cx)) else {
            return Ok(());
        };
        let mut flush = 0;
        let mut saving = Vec::new();
        for call in take(&mut self.waiting) {
            let has_place = self.large.contains_key(&call) || !self.is_crowded();
            let Some(client) = self.clients.get_mut(&call) else {
                continue;
            };
            (client.request.period, client.request.seen) =
                (cx.log.tail().period(), seen(cx, &client.request)?);
            let bytes = client.bytes().map(|block| (block.hash, block.size));
            let is_bare = cx.log.is_only_voter()
                && bytes.is_none_or(|(_, size)| second_node::is_needless(cx, size));
            if client.request.weight_without_lists() + 256 > MAX_REQUEST_BYTES {
                self.fail(cx, queue, call, Rejection::ClockTooLong.into());
            } else if let Some((hash, size)) = bytes.filter(|_| !is_bare) {
                if client.is_large() && !has_place || pins.count() >= 2 * MAX_PINS {
                    self.waiting.push(call);
                    continue;
                }
                self.large.extend(
                    client
                        .is_large()
                        .then(|| (call, size.clamp(MIN_IN_FLIGHT, MAX_BUFFERED))),
                );
                let pin = Pin {
                    hash,
                    request: client.request.id,
                    log,
                    period: client.request.period,
                };
                flush = flush.max(pins.add_own(pin, (cx.me(), size), cx.now.instant));
                client.stage = Stage::Saving;
                saving.push(call);
            } else {
                self.submit(cx, queue, call, is_bare);
            }
        }
        self.saving = (!saving.is_empty()).then_some((flush, saving));
        Ok(())
    }

    fn submit(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queue: &mut Queue,
        call: ClientCall,
        is_bare: bool,
    ) {
        self.has_news |= self.large.remove(&call).is_some();
        let Some(client) = self.clients.get_mut(&call) else {
            return;
        };
        let WriteRequest { id, period, .. } = &client.request;
        // The outcome of another attempt may have ended the pins.
        if let Some(verdict) = cx
            .log
            .tail()
            .answer_to(*id, *period)
            .map(|decided| decided.verdict.clone())
        {
            return self.remove(call).into_iter().for_each(|client| {
                self.decided
                    .push_back((cx.log.decided(), call, client, verdict.clone()))
            });
        }
        if !client.has_left {
            client.until = cx.now.instant + TIMEOUT;
        }
        client.stage = if is_bare {
            Stage::Bare
        } else {
            Stage::Submitted(cx.log.skips())
        };
        client.has_left |= !is_bare;
        queue.add_own(cx, client.request.clone(), is_bare, client.until);
    }

    /// This node belongs to another log now, and will not see the outcomes of the old one.
    pub(super) fn on_joined(&mut self, now: Instant) {
        self.decided.iter_mut().for_each(|(slot, ..)| *slot = 0);
        (self.waiting, self.saving, self.to_ask) = Default::default();
        for call in self.clients.keys().copied().collect::<Vec<_>>() {
            match self.clients.get_mut(&call) {
                Some(client) if client.has_left => {
                    (client.stage, client.until) = (Stage::Waiting, Instant(0))
                }
                Some(_) | None => self.begin_again(call),
            }
        }
        self.check_at = now;
    }

    /// The node is about to stop. It takes no further writes, and those under way get a moment to
    /// finish.
    pub(super) fn conclude(&mut self, now: Instant) {
        self.ends.get_or_insert(now + LAST_CHANCE);
    }

    /// Removes the clients whose writes an only voter has decided without a pin. The caller answers
    /// them.
    pub(super) fn take_unpinned(&mut self) -> impl Iterator<Item = ClientCall> {
        let (unpinned, others): (VecDeque<_>, _) = take(&mut self.decided)
            .into_iter()
            .partition(|(_, _, client, _)| client.stage == Stage::Bare);
        self.decided = others;
        unpinned.into_iter().map(|(_, call, ..)| call)
    }

    pub(super) fn stop(&mut self, error: &WriteError, out: &mut Outbox) {
        let Self {
            clients, decided, ..
        } = std::mem::replace(
            self,
            Self {
                ends: Some(Instant(0)),
                ..Self::default()
            },
        );
        out.extend(
            clients
                .into_iter()
                .map(|(call, client)| Output::Reply(call, client.failure(error.clone()))),
        );
        for (_, call, client, _) in decided {
            // An only voter's decision is as good as its disk, like a plain write.
            let is_lost = client.stage == Stage::Bare && matches!(error, WriteError::Store(_));
            out.push(Output::Reply(
                call,
                Reply::Write(Err(if is_lost {
                    error.clone()
                } else {
                    WriteError::Undecided
                })),
            ));
        }
    }
}

/// Whether a request may leave: this node knows the present period, and a majority of the voters
/// seems alive.
fn is_ready(cx: &Context<'_, impl Store>) -> bool {
    let is_alive = |voter: &NodeId| {
        cx.members
            .member(*voter)
            .is_some_and(|member| member.state == MemberState::Alive)
    };
    let voters = cx.log.voters();
    let is_informed = !cx.log.is_silent() && (cx.log.is_synchronised() || cx.log.is_only_voter());
    is_informed && voters.is_majority(&voters.voters.iter().copied().filter(is_alive).collect())
}

/// Why a write that has not left could not be ordered in time.
fn why_late(cx: &Context<'_, impl Store>) -> Unavailable {
    match cx.log_id() {
        None => Unavailable::NoLog,
        Some(_) if is_ready(cx) => Unavailable::Busy,
        Some(_) => Unavailable::NoMajority,
    }
}

/// The durable versions of a request's blob and settings that this log did not write.
fn seen(
    cx: &Context<'_, impl Store>,
    request: &WriteRequest,
) -> Result<Vec<RecordEntry>, StoreError> {
    let mut seen = Vec::new();
    let log = cx.log_writer_id();
    for id in std::iter::once(request.id.blob)
        .chain(request.bucket)
        .filter(|_| !cx.log.is_only_voter())
    {
        let record = cx
            .records
            .store()
            .record(cx.records.key(id))?
            .unwrap_or_default();
        let versions: Vec<_> = record
            .versions()
            .iter()
            .filter(|version| Some(version.writer) != log)
            .cloned()
            .collect();
        seen.extend((!versions.is_empty()).then(|| RecordEntry {
            id,
            versions: versions.into(),
        }));
    }
    Ok(seen)
}

/// Answers a client whose outcome is in the store.
fn answer(cx: &mut Context<'_, impl Store>, call: ClientCall, client: Client, verdict: &Verdict) {
    let (version, replaced) = match verdict {
        Verdict::Written { version, replaced } => (version.id(), *replaced),
        Verdict::Repeated { version, replaced } => (*version, *replaced),
        Verdict::Rejected(rejection) => {
            return cx.output(Output::Reply(call, Reply::Write(Err((*rejection).into()))));
        }
    };
    // An only voter answers before any other node has the version.
    let is_alone = client.stage == Stage::Bare || cx.log.is_only_voter();
    let is_shared =
        !is_alone && (client.request.content.payload().is_none() || !cx.placement.keeps_one_copy());
    let blob = client.request.id.blob;
    let copies = 1 + usize::from(is_shared);
    let payload = if let Content::Payload(payload) = client.request.content {
        Some(payload)
    } else {
        None
    };
    let written = Written {
        blob,
        version,
        payload,
        replaced,
        is_repeat: verdict.version().is_none(),
        copies,
    };
    cx.effects.push(Effect::Written(
        call,
        written,
        client.copies.0,
        client.copies.1,
    ));
}
