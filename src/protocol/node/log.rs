//! Connects the replicated log to the rest of the node. This module requests the calls and disk
//! writes that the log needs, and replies to clients.
//!
//! 1. All changes to the log that one input causes are written to disk in one atomic commit.
//! 2. A client that sends a message receives exactly one reply. If the client does not wait for
//!    delivery, the reply comes when the message is durable. Otherwise it comes when the delivery
//!    is durable or the timeout expires. The reply for a delivered ordered message may come
//!    earlier, once its Paxos batch is on this node's disk.
//! 3. Messages that clients send while the node is joining a log are held, and accepted once it has
//!    joined.

mod apart;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use self::apart::OtherLogs;
use crate::calls::{ClientCall, PeerCall, PersistId};
use crate::io::{
    AdoptError, Event, LogStatus, Outbox, Output, Persist, Reply, Said, Say, SayError, Standing,
};
use crate::log::disk::{Founding, LogChange, Order};
use crate::log::message::{Channel, MessageId};
use crate::log::replica::{Effect, LogPurpose, Replica, World};
use crate::log::rpc::{Ask, Head, LogAnswer, LogCall};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::time::{Instant, Now};
use crate::node::{AfterPersist, Node, Purpose, StopReason};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::{Answer, Request};

/// If a node hears from no other node for this long, it asks for what it missed when it hears from
/// one again.
const SILENCE: Duration = Duration::from_secs(12);
/// A node that is about to stop spends at most this long on changing the voters, and on finishing
/// its writes. Voters that stop together resign in turn.
const RETIREMENT_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a node that is to found a log waits to meet nodes that can vote with it.
pub(super) const FOUNDING_DELAY: Duration = Duration::from_secs(2);
/// Most messages of clients that are held until the node has joined a log, which takes moments.
const MAX_HELD: usize = 256;

/// A client that has sent a message, and waits for the reply.
#[derive(Debug, Clone, Copy)]
struct WaitingClient {
    call: ClientCall,
    /// Until when the client waits for the delivery; `None` if it waits only for the disk.
    until: Option<Instant>,
    /// Whether the message is on this node's disk.
    is_durable: bool,
}

/// The log's unfinished persists, and the clients that wait for the log.
#[derive(Debug, Default)]
pub(super) struct LogClients {
    /// Set if this node is to found a log: until when it waits to meet other voters.
    founding_deadline: Option<Instant>,
    /// The changes that the current input has caused. They go to the disk in one persist.
    pub(super) changes: Vec<LogChange>,
    /// How many of the replica's persists are in `changes`.
    persists: usize,
    /// Whether a client waits until the disk has `changes`.
    is_urgent: bool,
    /// The persists on their way to the disk, each with how many of the replica's persists it
    /// contains.
    under_way: VecDeque<(PersistId, usize)>,
    waiting: BTreeMap<MessageId, WaitingClient>,
    /// Replies to send right after the persist that the current input causes.
    replies_due: Vec<(ClientCall, Said)>,
    /// The timeouts of the clients whose messages are durable, but not delivered.
    timeouts: BTreeSet<(Instant, MessageId)>,
    /// Messages that clients send while the node joins a log. The node accepts them when it has
    /// joined.
    held: VecDeque<(ClientCall, Say)>,
    /// The client that waits until this node has adopted another log.
    adopting: Option<ClientCall>,
    /// The client that waits until this node has given up its vote, and until when it waits.
    retiring: Option<(ClientCall, Instant)>,
    other_logs: OtherLogs,
    /// When this node last heard from any other node.
    last_heard: Instant,
}

impl LogClients {
    /// `founding_deadline` is set if this node is to found a log: see [`Self::found_at`].
    pub(super) fn new(founding_deadline: Option<Instant>, now: Instant) -> Self {
        Self {
            founding_deadline,
            last_heard: now,
            ..Self::default()
        }
    }

    /// Returns how many clients have a durable message, and wait for its delivery.
    pub(super) fn awaiting_delivery(&self) -> usize {
        self.timeouts.len()
    }

    /// Returns whether this node is about to found a log, and so should meet other nodes soon.
    pub(super) fn is_about_to_found(&self) -> bool {
        self.founding_deadline.is_some()
    }

    /// Makes this node found a log by `deadline`, with the nodes that it has met until then. A
    /// deadline that is already set stays.
    pub(super) fn found_at(&mut self, deadline: Instant) {
        self.founding_deadline.get_or_insert(deadline);
    }

    /// Returns when a client's timeout passes next, or when a log must be founded.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let timers = [
            self.timeouts.first().map(|(until, _)| *until),
            self.retiring.map(|(_, until)| until),
            self.founding_deadline,
        ];
        timers.into_iter().flatten().min()
    }

    /// Collects a disk write that the replica has requested. All writes of one input go out as one
    /// persist, which is urgent if it delivers a message for which a client waits.
    fn add_changes(&mut self, changes: Vec<LogChange>) {
        for change in &changes {
            if let LogChange::Deliver(place, _) = change
                && self.waiting.contains_key(&place.id)
            {
                self.is_urgent = true;
            }
        }
        self.changes.extend(changes);
        self.persists += 1;
    }

    /// Lets the waiting clients follow their messages, which have got new ids in another log.
    fn on_renamed(&mut self, new_ids: &BTreeMap<MessageId, MessageId>) {
        for (old_id, client) in std::mem::take(&mut self.waiting) {
            let id = new_ids.get(&old_id).copied().unwrap_or(old_id);
            self.waiting.insert(id, client);
        }
    }

    /// Handles a message that has become durable. Its client gets the reply now, unless it waits
    /// for the delivery.
    fn on_durable(&mut self, id: MessageId, out: &mut Outbox) {
        let Some(client) = self.waiting.get_mut(&id) else {
            return;
        };
        client.is_durable = true;
        if let Some(until) = client.until {
            self.timeouts.insert((until, id));
        } else {
            self.reply(id, Standing::Pending, out);
        }
    }

    /// Handles a message whose place in the common order is final. If the message is durable, its
    /// client gets the reply right after the persist of the current input is requested.
    fn on_ordered(&mut self, id: MessageId, order: Order) {
        let is_durable = self
            .waiting
            .get(&id)
            .is_some_and(|client| client.is_durable);
        if is_durable && let Some(call) = self.remove_client(id) {
            let standing = Standing::Ordered(order);
            self.replies_due.push((call, Said { id, standing }));
        }
    }

    /// Replies to the client that waits for the message `id`, if there is one.
    fn reply(&mut self, id: MessageId, standing: Standing, out: &mut Outbox) {
        if let Some(call) = self.remove_client(id) {
            out.push(Output::Reply(call, Reply::Say(Ok(Said { id, standing }))));
        }
    }

    /// Removes the client that waits for the message `id`. The caller must reply to it.
    fn remove_client(&mut self, id: MessageId) -> Option<ClientCall> {
        let client = self.waiting.remove(&id)?;
        if let Some(until) = client.until {
            self.timeouts.remove(&(until, id));
        }
        Some(client.call)
    }

    /// Tells the clients whose timeouts have passed that their messages are still pending.
    fn expire_waits(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(&(until, id)) = self.timeouts.first()
            && until <= now
        {
            self.timeouts.remove(&(until, id));
            self.reply(id, Standing::Pending, out);
        }
    }

    /// Stops waiting for deliveries. Clients whose messages are durable get their replies now, and
    /// the others as soon as their messages are durable.
    pub(super) fn end_delivery_waits(&mut self, out: &mut Outbox) {
        for (_, id) in std::mem::take(&mut self.timeouts) {
            self.reply(id, Standing::Pending, out);
        }
        for client in self.waiting.values_mut() {
            client.until = None;
        }
    }

    /// Sends the replies that had to follow the persist of the current input.
    fn send_due_replies(&mut self, out: &mut Outbox) {
        for (call, message) in self.replies_due.drain(..) {
            out.push(Output::Reply(call, Reply::Say(Ok(message))));
        }
    }

    /// Replies to all waiting clients, because the core has stopped. A client whose message is
    /// durable learns that the message is still pending. The other senders get an error.
    pub(super) fn stop(&mut self, reason: StopReason<'_>, out: &mut Outbox) {
        self.timeouts.clear();
        self.send_due_replies(out);

        for (id, client) in std::mem::take(&mut self.waiting) {
            let result = if client.is_durable {
                Ok(Said {
                    id,
                    standing: Standing::Pending,
                })
            } else {
                Err(reason.say_error())
            };
            out.push(Output::Reply(client.call, Reply::Say(result)));
        }
        for (call, _) in std::mem::take(&mut self.held) {
            out.push(Output::Reply(call, Reply::Say(Err(reason.say_error()))));
        }
        if let Some((call, _)) = self.retiring.take() {
            out.push(Output::Reply(call, Reply::Concluded));
        }
        if let Some(call) = self.adopting.take() {
            let reply = Reply::AdoptLog(Err(reason.adopt_error()));
            out.push(Output::Reply(call, reply));
        }
    }
}

impl<S: Store> Node<S> {
    /// The replica of the log, for the simulator's checks.
    pub fn log(&self) -> &Replica {
        &self.log
    }

    /// Runs one step of the log's [`Replica`], and performs its effects.
    pub(super) fn with_log<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        step: impl FnOnce(&mut Replica, &mut World<'_>, &mut Vec<Effect>) -> T,
    ) -> T {
        let mut effects = Vec::new();
        let mut world = World {
            now,
            rng: &mut self.rng,
            network: &self.membership,
            store: self.records.store().log(),
        };
        let result = step(&mut self.log, &mut world, &mut effects);
        for effect in effects {
            self.perform_log_effect(now, effect, out);
        }
        result
    }

    /// Performs one effect that the log's replica has requested.
    fn perform_log_effect(&mut self, now: Now, effect: Effect, out: &mut Outbox) {
        match effect {
            Effect::Persist(changes) => self.log_clients.add_changes(changes),
            Effect::Call(node, call, purpose) => self.send_log_call(node, call, purpose, out),
            Effect::Answer(call, answer) => self.send_log_answer(call, answer, out),
            Effect::Renamed(new_ids) => self.log_clients.on_renamed(&new_ids),
            Effect::Accepted(id) => self.log_clients.on_durable(id, out),
            // A core that gives up its key no longer writes decisions, so it does not report them
            // either.
            Effect::Ordered(..) if self.has_renounced_key() => {}
            Effect::Ordered(id, order) => self.log_clients.on_ordered(id, order),
            Effect::Delivered(place) => {
                out.push(Output::Event(Event::Delivered(place)));
                self.log_clients
                    .reply(place.id, Standing::Delivered(place), out);
            }
            Effect::Joined(founding) => self.on_log_joined(now, founding, out),
            Effect::Forked(fork) => out.push(Output::Event(Event::LogForked(fork))),
            Effect::Apart(node, founding) => {
                let is_urgent = self.log.is_superseded();
                let other_logs = &mut self.log_clients.other_logs;
                if other_logs.on_met(founding, is_urgent, now.instant) {
                    out.push(Output::Event(Event::LogsApart(node, founding)));
                }
            }
        }
    }

    /// Makes a call for the log. A call that is not made is later reported to the replica as
    /// failed.
    fn send_log_call(
        &mut self,
        node: NodeId,
        call: LogCall,
        purpose: LogPurpose,
        out: &mut Outbox,
    ) {
        if let Some(target) = self.membership.target(node)
            && !self.leaving
            && self.is_worth_sending(node, &call.ask)
        {
            let request = Request::Log(Box::new(call));
            self.call(target, request, Purpose::Log(node, purpose), out);
        } else {
            self.unanswered.push((node, purpose));
        }
    }

    /// Sends the replica's answer to a peer. A vote also tells the leader if this node's disk is
    /// down to its reserve.
    fn send_log_answer(&self, call: PeerCall, mut answer: LogAnswer, out: &mut Outbox) {
        if let LogAnswer::Vote(vote) = &answer
            && !self.records.has_room_on_disk(0)
        {
            answer = LogAnswer::VoteAtReserve(vote.clone());
        }
        if self.has_renounced_key() {
            self.refuse_as_stopped(call, out);
        } else {
            self.send_answer(call, Answer::Log(Box::new(answer)), out);
        }
    }

    /// Resets everything that belonged to the previous log, now that this node has joined the log
    /// `founding`.
    fn on_log_joined(&mut self, now: Now, founding: Founding, out: &mut Outbox) {
        // Answers to calls about the old log say nothing about the new one.
        self.calls
            .retain(|_, purpose| !matches!(purpose, Purpose::Log(..) | Purpose::Write(..)));
        self.unanswered.clear();
        self.writes.on_joined(now.instant);
        self.on_log_replaced(out);

        out.push(Output::Event(Event::LogJoined(founding)));
        self.log_clients.other_logs.forget(founding.id);
        self.on_network_joined(now, founding, out);
        if let Some(call) = self.log_clients.adopting.take() {
            out.push(Output::Reply(call, Reply::AdoptLog(Ok(founding))));
        }
    }

    /// Returns whether `node` is untrusted, and so may only read the log.
    fn is_reader(&self, node: NodeId) -> bool {
        !self.membership.trusts(node) && !is_planted(Bug::ReaderBelieved)
    }

    /// Returns whether a request of the log could have any effect at `node`.
    fn is_worth_sending(&self, node: NodeId, request: &Ask) -> bool {
        let is_member = self.membership.owner_of(node).is_some();
        if !is_member {
            return false;
        }
        if self.is_reader(node) {
            // A reader is an untrusted node. Its answers would not be believed, so it only gets
            // news.
            return matches!(request, Ask::News(_));
        }
        // A guest's node never gets a vote, so it need not ask for one.
        let asks_for_vote = matches!(request, Ask::Promote(_));
        !asks_for_vote || self.membership.me().may_vote()
    }

    /// Begins to change the voters so that they can go on without this node. The client gets its
    /// reply from [`Self::advance_log`].
    pub(super) fn retire(&mut self, now: Now, call: ClientCall) {
        self.log.begin_handover(now.instant);
        self.log_clients.retiring = Some((call, now.instant + RETIREMENT_TIMEOUT));
    }

    /// Adds a client's message to the log. While this node is joining a log, the message is held
    /// until it has joined.
    pub(super) fn on_say(&mut self, now: Now, call: ClientCall, message: Say, out: &mut Outbox) {
        if self.log.is_joining() && self.log_clients.held.len() < MAX_HELD {
            self.log_clients.held.push_back((call, message));
            return;
        }

        // Other nodes accept only ordered messages from a guest. These keep the causal order too.
        let channel = if self.membership.me().may_vote() {
            message.channel
        } else {
            Channel::Ordered
        };
        let until = match message.wait {
            Some(wait) if !self.concluding => Some(now.instant + wait),
            Some(_) | None => None,
        };
        let result = self.with_log(now, out, |replica, world, out| {
            replica.on_local(world, channel, message.media_type, message.body, out)
        });

        match result {
            Ok(id) => {
                // The disk write is urgent if the client waits only for the disk, or if the message
                // is not on its way to other nodes yet.
                if until.is_none() || !self.log.is_published(id) {
                    self.log_clients.is_urgent = true;
                }
                let client = WaitingClient {
                    call,
                    until,
                    is_durable: false,
                };
                self.log_clients.waiting.insert(id, client);
            }
            Err(full) => out.push(Output::Reply(call, Reply::Say(Err(SayError::Full(full))))),
        }
    }

    /// Begins to leave this node's log for the log `id`. The client gets its reply when the node
    /// has joined that log.
    pub(super) fn on_adopt(
        &mut self,
        now: Now,
        call: ClientCall,
        id: uuid::Uuid,
        out: &mut Outbox,
    ) {
        match self.adoptable_log(now, id) {
            Ok(founding) => {
                self.log_clients.adopting = Some(call);
                self.join_log(now, founding, out);
            }
            Err(error) => out.push(Output::Reply(call, Reply::AdoptLog(Err(error)))),
        }
    }

    /// Looks up another log that this node has met, and has never belonged to.
    fn adoptable_log(&self, now: Now, id: uuid::Uuid) -> Result<Founding, AdoptError> {
        if self.belongs_to_log(id) {
            return Err(AdoptError::Current);
        }
        if self.log.has_left(id) {
            return Err(AdoptError::Left);
        }
        let networks = self.other_networks(now.instant);
        let mut logs = networks.iter().map(|network| network.founding);
        logs.find(|log| log.id == id)
            .or_else(|| self.log_clients.other_logs.find(id))
            .ok_or(AdoptError::Unknown)
    }

    /// Returns whether `id` is the id of this node's log.
    pub(super) fn belongs_to_log(&self, id: uuid::Uuid) -> bool {
        self.log
            .founding()
            .is_some_and(|founding| founding.id == id)
    }

    /// Passes a peer's request to the log's replica, or answers it as busy if this node cannot
    /// accept it.
    pub(super) fn on_log_call(
        &mut self,
        now: Now,
        from: NodeId,
        call: PeerCall,
        request: LogCall,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        // A reader is an untrusted node, of whose request only the harmless part counts. A trusted
        // peer's request may reveal that another node uses this node's key.
        let accepted = if self.is_reader(from) {
            self.filter_request_of_reader(from, request)
        } else {
            let conflict = self.log.contradicted_by_call(&request);
            if self.renounce_if_log_conflicts(now, conflict) {
                // `on_request` refuses the call.
                return Ok(());
            }
            Some(request)
        };

        // A node without room on its disk takes part in nothing that writes, but still answers
        // reads.
        if let Some(request) = accepted
            && (request.ask.only_reads() || self.has_room_for_log())
        {
            return self.with_log(now, out, |replica, world, out| {
                replica.on_call(world, from, call, request, out)
            });
        }
        self.send_answer(call, Answer::Log(Box::new(LogAnswer::Busy)), out);
        Ok(())
    }

    /// Returns the harmless part of an untrusted node's request, or `None` if it has no such part.
    fn filter_request_of_reader(&self, reader: NodeId, request: LogCall) -> Option<LogCall> {
        let owner = self.membership.owner_of(reader);
        let has_same_owner = |node| self.membership.owner_of(node) == owner;
        let ask = self.log.filter_reader_call(request.ask, has_same_owner)?;
        Some(LogCall { ask, ..request })
    }

    /// Passes a peer's answer to the log's replica. If this node cannot use the answer, the call
    /// counts as failed.
    pub(super) fn on_log_answer(
        &mut self,
        now: Now,
        from: NodeId,
        purpose: LogPurpose,
        answer: LogAnswer,
        out: &mut Outbox,
    ) {
        // A reader is an untrusted node, of whose answer only the harmless part counts. A trusted
        // peer's answer may reveal that another node uses this node's key.
        let mut accepted = if self.is_reader(from) {
            self.log.filter_reader_answer(answer)
        } else {
            let conflict = self.log.contradicted_by_answer(&answer);
            if self.renounce_if_log_conflicts(now, conflict) {
                return;
            }
            Some(answer)
        };
        if accepted.is_some() && !self.has_room_for_log() {
            accepted = None;
        }

        if let Some(vote @ (LogAnswer::Vote(_) | LogAnswer::VoteAtReserve(_))) = &accepted {
            let is_voter_full = matches!(vote, LogAnswer::VoteAtReserve(_));
            self.writes.on_vote(from, is_voter_full);
        }
        self.with_log(now, out, |replica, world, out| {
            replica.on_answer(world, from, purpose, accepted, out)
        });
    }

    fn has_room_for_log(&self) -> bool {
        self.records.store().has_room_for_log() || is_planted(Bug::FullSkips)
    }

    /// Tells the replica what an exchange has shown about a trusted peer's log. `their_head` is
    /// `None` if that log equals this node's.
    pub(super) fn compare_logs(
        &mut self,
        now: Now,
        from: NodeId,
        their_head: Option<Head>,
        out: &mut Outbox,
    ) {
        // An untrusted node may only read the log.
        if self.is_reader(from) {
            return;
        }
        match their_head {
            Some(head) => self.with_log(now, out, |replica, world, out| {
                replica.on_differ(world, from, head, out)
            }),
            None => self.log.on_equal(from),
        }
    }

    /// Tells the replica which of its changes are durable. If it has now joined a log, adds the
    /// messages that were held meanwhile.
    pub(super) fn on_log_persisted(
        &mut self,
        now: Now,
        persist_id: PersistId,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        // All earlier persists are durable too, even if their reports have not arrived yet.
        while let Some(&(oldest, count)) = self.log_clients.under_way.front()
            && oldest <= persist_id
        {
            self.log_clients.under_way.pop_front();
            self.with_log(now, out, |replica, world, out| {
                replica.on_persisted(world, count, out)
            })?;
        }

        while !self.log.is_joining()
            && let Some((call, message)) = self.log_clients.held.pop_front()
        {
            self.on_say(now, call, message, out);
        }
        Ok(())
    }

    /// Notes that this node has heard from another node. After a long silence, the replica asks for
    /// what it has missed.
    pub(super) fn notice_end_of_silence(&mut self, now: Now) {
        if now.instant.since(self.log_clients.last_heard) > SILENCE {
            self.log.on_silence_ended(now.instant);
        }
        self.log_clients.last_heard = now.instant;
    }

    /// Schedules the founding of a log, because a bootstrap node has named this node the founder.
    pub(super) fn on_named_founder(&mut self, now: Instant) {
        if self.membership.me().may_vote() {
            self.log_clients.found_at(now + FOUNDING_DELAY);
        }
    }

    /// Returns the first log of this node's network, if this node has founded the network together
    /// with others.
    fn first_log(&self) -> Option<Founding> {
        let credentials = &self.credentials.as_ref()?.node;
        if !credentials.first_voters.contains(&self.id()) {
            return None;
        }
        Founding::of_network(credentials.network.id, &credentials.first_voters)
    }

    /// Does the work that has become due for the log: founds it, runs its timers, reports failed
    /// calls, and replies to the clients whose waits are over.
    pub(super) fn advance_log(&mut self, now: Now, out: &mut Outbox) {
        self.found_log_if_due(now, out);
        if self.log.deadline().is_some_and(|at| at <= now.instant) {
            self.with_log(now, out, |replica, world, out| {
                replica.on_deadline(world, out)
            });
        }
        // A failed call may lead to further calls that cannot be made either.
        while let Some((node, purpose)) = self.unanswered.pop() {
            self.with_log(now, out, |replica, world, out| {
                replica.on_answer(world, node, purpose, None, out)
            });
        }

        self.log_clients.expire_waits(now.instant, out);
        if let Some((call, until)) = self.log_clients.retiring {
            // Other nodes must still reach this one while its ordered writes are under way.
            let is_busy = self.log.is_handing_over(&self.membership) || self.writes.has_writers();
            if !is_busy || until <= now.instant {
                self.log.end_handover();
                self.log_clients.retiring = None;
                out.push(Output::Reply(call, Reply::Concluded));
            }
        }
    }

    /// Joins the first log of a network that this node has co-founded, or founds a log if that is
    /// scheduled.
    fn found_log_if_due(&mut self, now: Now, out: &mut Outbox) {
        if self.log.founding().is_none()
            && let Some(founding) = self.first_log()
        {
            self.with_log(now, out, |replica, _, out| replica.adopt(founding, out));
        }

        let Some(deadline) = self.log_clients.founding_deadline else {
            return;
        };
        let has_no_records = self.records.summary().root().count == 0;
        let is_done = self.with_log(now, out, |replica, world, out| {
            replica.found(world, deadline, has_no_records, out)
        });
        if is_done {
            self.log_clients.founding_deadline = None;
        }
    }

    /// Outputs one persist with everything that the current input has changed in the log, together
    /// with the records, pins and floors that follow from those changes.
    pub(super) fn persist_log(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        // How many writes the replica has requested. It is told this number when they are durable.
        let replica_persists = std::mem::take(&mut self.log_clients.persists);
        let is_urgent = std::mem::take(&mut self.log_clients.is_urgent);

        if self.has_renounced_key() {
            // This core gives up its key, so its last changes are dropped and never reported. The
            // next core begins with what the disk has.
            self.log_clients.changes.clear();
        } else if replica_persists > 0 || self.writes.has_pin_changes() {
            let changes = std::mem::take(&mut self.log_clients.changes);
            let persist_id = PersistId(self.ids.next());
            let mut persist = Persist {
                id: persist_id,
                may_wait: !is_urgent && changes.iter().all(LogChange::may_wait),
                log: changes,
                ..Persist::default()
            };
            self.apply_outcomes(now, &mut persist, out)?;
            self.follow_floors(&mut persist);

            let after = AfterPersist {
                keys: persist.records.iter().map(|change| change.key).collect(),
                blocks: persist.newly_pinned().collect(),
                ..AfterPersist::default()
            };
            self.pending_persists.insert(persist_id, after);
            out.push(Output::Persist(persist));
            if replica_persists > 0 {
                self.log_clients
                    .under_way
                    .push_back((persist_id, replica_persists));
            }
        }

        self.log_clients.send_due_replies(out);
        Ok(())
    }

    /// Returns the status of this node's log.
    pub(super) fn log_status(&self, now: Now) -> LogStatus {
        let log = &self.log;
        LogStatus {
            founding: log.founding(),
            apart: self.log_clients.other_logs.reported(now.instant),
            other_networks: self.other_networks(now.instant),
            pending_merge: self.pending_merge(),
            forks: log.forks(&self.membership),
            epoch: log.epoch().clone(),
            leader: log.leader(),
            slot: log.decided(),
            delivered: log.delivered(),
            number: log.number(),
            pending: log.pending().count(),
            synchronised: log.is_synchronised(),
            lacks_records: log.lacks().is_some(),
            has_no_source: self.has_no_source(),
            is_superseded: log.is_superseded(),
            has_room: !log.is_full(),
            period: log.tail().period(),
            tail_bytes: log.tail().bytes() as u64,
            pins: self.writes.pin_count(),
            transaction: log.transaction().clone(),
            since: now.wall_at(log.transaction().since),
        }
    }
}
