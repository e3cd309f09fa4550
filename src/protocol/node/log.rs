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

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::calls::{ClientCall, PeerCall, PersistId};
use crate::io::{
    AdoptError, Event, LogStatus, Outbox, Output, Persist, Refusal, Reply, Said, Say, SayError,
    Standing,
};
use crate::log::disk::{Founding, LogChange};
use crate::log::message::{Channel, MessageId};
use crate::log::replica::{Effect, LogPurpose, Replica, World};
use crate::log::rpc::{Ask, Head, LogAnswer, LogCall};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::time::{Instant, Now};
use crate::node::apart::OtherLogs;
use crate::node::{AfterPersist, Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::{Answer, Request};

/// If a node hears from no other node for this long, it asks for what it missed when it hears from
/// one again.
const SILENCE: Duration = Duration::from_secs(12);
/// A node that is about to stop spends at most this long on giving up its vote, and on finishing
/// its writes.
const RETIREMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node that is to found a log waits to meet nodes that can vote with it.
const FOUNDING_DELAY: Duration = Duration::from_secs(2);
/// Most messages of clients that are held until the node has joined a log, which takes moments.
const MAX_HELD: usize = 256;

/// A client that waits for its message.
#[derive(Debug, Clone, Copy)]
struct WaitingClient {
    call: ClientCall,
    /// Until when it waits for the delivery; `None` if it waits only for the disk.
    until: Option<Instant>,
    durable: bool,
}

/// Persists and clients' answers that follow from the log and are not finished.
#[derive(Debug, Default)]
pub(super) struct LogClients {
    /// Set if this node is to found a log: until when it waits for other voters.
    founds: Option<Instant>,
    pub(super) changes: Vec<LogChange>,
    /// How many of the replica's persists are in `changes`.
    persists: usize,
    /// Something waits until the disk has these changes.
    urgent: bool,
    /// The persists on their way to the disk, each with how many of the replica's persists it
    /// contains.
    under_way: VecDeque<(PersistId, usize)>,
    waiting: BTreeMap<MessageId, WaitingClient>,
    /// Answers to send right after the persist that the current input causes.
    replies_due: Vec<(ClientCall, Said)>,
    /// The timeouts of the clients whose messages are durable.
    ends: BTreeSet<(Instant, MessageId)>,
    /// Messages that clients send while the node joins a log. The node accepts them when it has
    /// joined.
    held: VecDeque<(ClientCall, Say)>,
    adopting: Option<ClientCall>,
    /// The client that waits until this node has given up its vote, and until when it waits.
    retiring: Option<(ClientCall, Instant)>,
    apart: OtherLogs,
    heard: Instant,
}

impl LogClients {
    /// How many clients have a durable message, and wait for its delivery.
    pub(super) fn awaiting_delivery(&self) -> usize {
        self.ends.len()
    }

    /// `founds` says whether this node is to found a log, and `alone` whether it knows no way to
    /// another node.
    pub(super) fn new(founds: bool, alone: bool, now: Instant) -> Self {
        let founds = founds.then_some(if alone { now } else { now + FOUNDING_DELAY });
        Self {
            founds,
            heard: now,
            ..Self::default()
        }
    }

    /// Whether this node should meet others soon, because it is to found a log.
    pub(super) fn wants_company(&self) -> bool {
        self.founds.is_some()
    }

    /// This node is to found a log by then, with the nodes that it has met.
    pub(super) fn found_at(&mut self, until: Instant) {
        self.founds.get_or_insert(until);
    }

    /// When the next client's timeout passes.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let ends = self.ends.first().map(|(at, _)| *at);
        ends.into_iter()
            .chain(self.retiring.map(|(_, until)| until))
            .chain(self.founds)
            .min()
    }

    /// Whether that change is a delivery for which a client waits.
    fn is_awaited(&self, change: &LogChange) -> bool {
        matches!(change, LogChange::Deliver(place, _) if self.waiting.contains_key(&place.id))
    }

    /// Sends the answers that had to follow a persist.
    fn send_answers(&mut self, out: &mut Outbox) {
        out.extend(
            self.replies_due
                .drain(..)
                .map(|(call, said)| Output::Reply(call, Reply::Say(Ok(said)))),
        );
    }

    /// The core has ended. A client whose message is not durable gets an error; a client that waits
    /// for a delivery learns that the message is still pending.
    pub(super) fn stop(&mut self, error: &StoreError, key_taken: bool, out: &mut Outbox) {
        self.ends.clear();
        self.send_answers(out);
        let lost = || {
            if key_taken {
                SayError::KeyTaken
            } else {
                SayError::Store(error.clone())
            }
        };
        for (id, waiting) in std::mem::take(&mut self.waiting) {
            let result = if waiting.durable {
                Ok(Said {
                    id,
                    standing: Standing::Pending,
                })
            } else {
                Err(lost())
            };
            out.push(Output::Reply(waiting.call, Reply::Say(result)));
        }
        for (call, _) in std::mem::take(&mut self.held) {
            out.push(Output::Reply(call, Reply::Say(Err(lost()))));
        }
        out.extend(
            self.retiring
                .take()
                .map(|(call, _)| Output::Reply(call, Reply::Concluded)),
        );
        let error = if key_taken {
            AdoptError::KeyTaken
        } else {
            AdoptError::Store(error.clone())
        };
        let adopting = self.adopting.take();
        out.extend(adopting.map(|call| Output::Reply(call, Reply::AdoptLog(Err(error)))));
    }
}

impl<S: Store> Node<S> {
    /// The replica of the log, for the simulator's checks.
    pub fn log(&self) -> &Replica {
        &self.log
    }

    pub(super) fn with_log<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        act: impl FnOnce(&mut Replica, &mut World<'_>, &mut Vec<Effect>) -> T,
    ) -> T {
        let mut effects = Vec::new();
        let store = self.records.store().log();
        let mut world = World {
            now,
            rng: &mut self.rng,
            network: &self.membership,
            store,
        };
        let result = act(&mut self.log, &mut world, &mut effects);
        effects
            .into_iter()
            .for_each(|effect| self.perform_effect(now, effect, out));
        result
    }

    fn perform_effect(&mut self, now: Now, effect: Effect, out: &mut Outbox) {
        match effect {
            Effect::Persist(changes) => {
                self.log_clients.urgent |= changes
                    .iter()
                    .any(|change| self.log_clients.is_awaited(change));
                self.log_clients.changes.extend(changes);
                self.log_clients.persists += 1;
            }
            Effect::Call(node, call, asked) => {
                match self
                    .membership
                    .target(node)
                    .filter(|_| !self.leaving && self.is_worth_sending(node, &call.ask))
                {
                    Some(target) => self.call(
                        target,
                        Request::Log(Box::new(call)),
                        Purpose::Log(node, asked),
                        out,
                    ),
                    None => self.unanswered.push((node, asked)),
                }
            }
            Effect::Answer(call, mut answer) => {
                if let LogAnswer::Vote(vote) = &answer
                    && !self.records.has_room_on_disk(0)
                {
                    answer = LogAnswer::VoteAtReserve(vote.clone());
                }
                let ended = self.renounced.as_ref().map(|_| Refusal::Stopped {
                    cluster: self.cluster.clone(),
                });
                let answer =
                    ended.map_or_else(|| Ok(self.envelope(Answer::Log(Box::new(answer)))), Err);
                out.push(Output::Answer(call, answer));
            }
            Effect::Renamed(names) => {
                let waiting = std::mem::take(&mut self.log_clients.waiting);
                self.log_clients.waiting = waiting
                    .into_iter()
                    .map(|(id, client)| (names.get(&id).map_or(id, |id| *id), client))
                    .collect();
            }
            Effect::Accepted(id) => self.on_accepted(id, out),
            // A core that gives up its key no longer writes decisions, so it does not report them
            // either.
            Effect::Ordered(..) if self.has_renounced_key() => {}
            Effect::Ordered(id, order) => {
                if self
                    .log_clients
                    .waiting
                    .get(&id)
                    .is_some_and(|waiting| waiting.durable)
                    && let Some(call) = self.end_message_wait(id)
                {
                    self.log_clients.replies_due.push((
                        call,
                        Said {
                            id,
                            standing: Standing::Ordered(order),
                        },
                    ));
                }
            }
            Effect::Delivered(place) => {
                out.push(Output::Event(Event::Delivered(place)));
                self.reply_to_sender(place.id, Standing::Delivered(place), out);
            }
            Effect::Joined(founding) => {
                // Answers to calls about the old log say nothing about the new one.
                self.calls
                    .retain(|_, purpose| !matches!(purpose, Purpose::Log(..) | Purpose::Write(..)));
                self.unanswered.clear();
                self.writes.on_joined(now.instant);
                self.on_log_replaced(out);
                out.push(Output::Event(Event::LogJoined(founding)));
                self.log_clients.apart.forget(founding.id);
                let adopting = self.log_clients.adopting.take();
                out.extend(adopting.map(|call| Output::Reply(call, Reply::AdoptLog(Ok(founding)))));
            }
            Effect::Forked(fork) => out.push(Output::Event(Event::LogForked(fork))),
            Effect::Apart(node, founding) => {
                if self
                    .log_clients
                    .apart
                    .on_met(founding, self.log.is_superseded(), now.instant)
                {
                    out.push(Output::Event(Event::LogsApart(node, founding)));
                }
            }
        }
    }

    /// Whether that node only reads the log, as far as this one is concerned.
    fn is_reader(&self, node: NodeId) -> bool {
        !self.membership.trusts(node) && !is_planted(Bug::ReaderBelieved)
    }

    /// Whether to make a call. A reader is told news and asked nothing, and it gets no vote.
    fn is_worth_sending(&self, node: NodeId, ask: &Ask) -> bool {
        let is_vain = matches!(ask, Ask::Promote(_)) && !self.membership.me().may_vote();
        self.membership.owner_of(node).is_some()
            && (matches!(ask, Ask::News(_)) || !self.is_reader(node) && !is_vain)
    }

    /// Gives up this node's vote if the others are better off without it, and answers that client
    /// when this is done.
    pub(super) fn retire(&mut self, now: Now, call: ClientCall, out: &mut Outbox) {
        self.with_log(now, out, |replica, world, _| replica.retire(world));
        self.log_clients.retiring = Some((call, now.instant + RETIREMENT_TIMEOUT));
    }

    /// Clients that wait for a delivery get an answer as soon as their message is durable, now or
    /// later.
    pub(super) fn end_delivery_waits(&mut self, out: &mut Outbox) {
        for (_, id) in std::mem::take(&mut self.log_clients.ends) {
            self.reply_to_sender(id, Standing::Pending, out);
        }
        self.log_clients
            .waiting
            .values_mut()
            .for_each(|waiting| waiting.until = None);
    }

    fn on_accepted(&mut self, id: MessageId, out: &mut Outbox) {
        let Some(waiting) = self.log_clients.waiting.get_mut(&id) else {
            return;
        };
        waiting.durable = true;
        match waiting.until {
            Some(until) => drop(self.log_clients.ends.insert((until, id))),
            None => self.reply_to_sender(id, Standing::Pending, out),
        }
    }

    fn reply_to_sender(&mut self, id: MessageId, standing: Standing, out: &mut Outbox) {
        let call = self.end_message_wait(id);
        out.extend(call.map(|call| Output::Reply(call, Reply::Say(Ok(Said { id, standing })))));
    }

    /// Ends the wait for that message. Returns the client that waited and must get an answer.
    fn end_message_wait(&mut self, id: MessageId) -> Option<ClientCall> {
        let waiting = self.log_clients.waiting.remove(&id)?;
        if let Some(until) = waiting.until {
            self.log_clients.ends.remove(&(until, id));
        }
        Some(waiting.call)
    }

    pub(super) fn on_say(&mut self, now: Now, call: ClientCall, say: Say, out: &mut Outbox) {
        if self.log.is_joining() && self.log_clients.held.len() < MAX_HELD {
            self.log_clients.held.push_back((call, say));
            return;
        }
        let Say {
            channel,
            media_type,
            body,
            wait,
        } = say;
        // Others take only ordered messages from a reader. These keep the causal order too.
        let channel = if self.membership.me().may_vote() {
            channel
        } else {
            Channel::Ordered
        };
        let until = wait
            .filter(|_| !self.concluding)
            .map(|wait| now.instant + wait);
        match self.with_log(now, out, |replica, world, out| {
            replica.on_local(world, channel, media_type, body, out)
        }) {
            Ok(id) => {
                self.log_clients.urgent |= until.is_none() || !self.log.is_published(id);
                self.log_clients.waiting.insert(
                    id,
                    WaitingClient {
                        call,
                        until,
                        durable: false,
                    },
                );
            }
            Err(full) => out.push(Output::Reply(call, Reply::Say(Err(SayError::Full(full))))),
        }
    }

    pub(super) fn on_adopt(
        &mut self,
        now: Now,
        call: ClientCall,
        id: uuid::Uuid,
        out: &mut Outbox,
    ) {
        let error = if self
            .log
            .founding()
            .is_some_and(|founding| founding.id == id)
        {
            AdoptError::Current
        } else if self.log.has_left(id) {
            AdoptError::Left
        } else if let Some(founding) = self.log_clients.apart.find(id) {
            self.log_clients.adopting = Some(call);
            return self.with_log(now, out, |replica, _, out| replica.adopt(founding, out));
        } else {
            AdoptError::Unknown
        };
        out.push(Output::Reply(call, Reply::AdoptLog(Err(error))));
    }

    pub(super) fn on_log_call(
        &mut self,
        now: Now,
        from: NodeId,
        call: PeerCall,
        said: LogCall,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let said = if self.is_reader(from) {
            let is_its = |node| self.membership.owner_of(node) == self.membership.owner_of(from);
            self.log
                .call_of_reader(said.ask, is_its)
                .map(|ask| LogCall { ask, ..said })
        } else if self.renounce_if_log_conflicts(now, self.log.contradicted_by_call(&said)) {
            return Ok(());
        } else {
            Some(said)
        };
        // A node without room on its disk takes part in nothing that writes, but still answers
        // reads.
        let Some(said) = said.filter(|said| said.ask.only_reads() || self.has_room_for_log())
        else {
            out.push(Output::Answer(
                call,
                Ok(self.envelope(Answer::Log(Box::new(LogAnswer::Busy)))),
            ));
            return Ok(());
        };
        self.with_log(now, out, |replica, world, out| {
            replica.on_call(world, from, call, said, out)
        })
    }

    pub(super) fn on_log_answer(
        &mut self,
        now: Now,
        from: NodeId,
        asked: LogPurpose,
        answer: LogAnswer,
        out: &mut Outbox,
    ) {
        let answer = if self.is_reader(from) {
            self.log.answer_of_reader(answer)
        } else if self.renounce_if_log_conflicts(now, self.log.contradicted_by_answer(&answer)) {
            return;
        } else {
            Some(answer)
        };
        let answer = answer.filter(|_| self.has_room_for_log());
        if let Some(LogAnswer::VoteAtReserve(_)) = answer {
            self.writes.on_vote(from, true);
        } else if let Some(LogAnswer::Vote(_)) = answer {
            self.writes.on_vote(from, false);
        }
        self.with_log(now, out, |replica, world, out| {
            replica.on_answer(world, from, asked, answer, out)
        });
    }

    fn has_room_for_log(&self) -> bool {
        self.records.store().has_room_for_log() || is_planted(Bug::FullSkips)
    }

    /// An exchange compared the logs. `theirs` is the other node's, if it differs from this node's.
    pub(super) fn compare_logs(
        &mut self,
        now: Now,
        from: NodeId,
        theirs: Option<Head>,
        out: &mut Outbox,
    ) {
        match theirs {
            _ if self.is_reader(from) => {}
            Some(head) => self.with_log(now, out, |replica, world, out| {
                replica.on_differ(world, from, head, out)
            }),
            None => self.log.on_equal(from),
        }
    }

    pub(super) fn on_log_persisted(
        &mut self,
        now: Now,
        persist_id: PersistId,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        // Persists become durable in order, even if the reports arrive in another order.
        while let Some((_, persists)) = self
            .log_clients
            .under_way
            .pop_front_if(|(earlier, _)| *earlier <= persist_id)
        {
            self.with_log(now, out, |replica, world, out| {
                replica.on_persisted(world, persists, out)
            })?;
        }
        while !self.log.is_joining()
            && let Some((call, say)) = self.log_clients.held.pop_front()
        {
            self.on_say(now, call, say, out);
        }
        Ok(())
    }

    /// This node heard from another node.
    pub(super) fn notice_end_of_silence(&mut self, now: Now) {
        if now.instant.since(self.log_clients.heard) > SILENCE {
            self.log.on_silence_ended(now.instant);
        }
        self.log_clients.heard = now.instant;
    }

    /// A bootstrap node names this node the founder.
    pub(super) fn on_named_founder(&mut self, now: Instant) {
        if self.membership.me().may_vote() {
            self.log_clients.found_at(now + FOUNDING_DELAY);
        }
    }

    /// The first log of this node's network, if this node is one of several founders.
    fn first_log(&self) -> Option<Founding> {
        let own = &self
            .credentials
            .as_ref()
            .filter(|credentials| credentials.node.first_voters.contains(&self.id()))?
            .node;
        Founding::of_network(own.network.id, &own.first_voters)
    }

    /// Does what has become due for the log.
    pub(super) fn advance_log(&mut self, now: Now, out: &mut Outbox) {
        if self.log.founding().is_none()
            && let Some(founding) = self.first_log()
        {
            self.with_log(now, out, |replica, _, out| replica.adopt(founding, out));
        }
        let is_empty = self.records.summary().root().count == 0;
        if let Some(until) = self.log_clients.founds
            && self.with_log(now, out, |replica, world, out| {
                replica.found(world, until, is_empty, out)
            })
        {
            self.log_clients.founds = None;
        }
        if self.log.deadline().is_some_and(|at| at <= now.instant) {
            self.with_log(now, out, |replica, world, out| {
                replica.on_deadline(world, out)
            });
        }
        // A failed call may lead to further calls that cannot be made either.
        while let Some((node, asked)) = self.unanswered.pop() {
            self.with_log(now, out, |replica, world, out| {
                replica.on_answer(world, node, asked, None, out)
            });
        }
        while let Some((at, id)) = self
            .log_clients
            .ends
            .first()
            .copied()
            .filter(|(at, _)| *at <= now.instant)
        {
            self.log_clients.ends.remove(&(at, id));
            self.reply_to_sender(id, Standing::Pending, out);
        }
        // Other nodes must still reach this one while its ordered writes are under way.
        let is_busy = self.log.is_retiring() || self.writes.has_writers();
        let is_over = |(_, until): &mut (ClientCall, Instant)| *until <= now.instant || !is_busy;
        out.extend(
            self.log_clients
                .retiring
                .take_if(is_over)
                .map(|(call, _)| Output::Reply(call, Reply::Concluded)),
        );
    }

    /// Persists everything that the current input changed in the log.
    pub(super) fn persist_log(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        let persists = std::mem::take(&mut self.log_clients.persists);
        let urgent = std::mem::take(&mut self.log_clients.urgent);
        if self.has_renounced_key() {
            // This core gives up its key, so its last changes are dropped and never reported. The
            // next core begins with what the disk has.
            self.log_clients.changes.clear();
        } else if persists > 0 || self.writes.has_pin_changes() {
            let log = std::mem::take(&mut self.log_clients.changes);
            let may_wait = !urgent && log.iter().all(LogChange::may_wait);
            let persist_id = PersistId(self.ids.next());
            let mut persist = Persist {
                id: persist_id,
                log,
                may_wait,
                ..Persist::default()
            };
            self.apply_outcomes(now, &mut persist, out)?;
            self.follow_floors(&mut persist);
            self.pending_persists.insert(
                persist_id,
                AfterPersist {
                    keys: persist.records.iter().map(|change| change.key).collect(),
                    ..AfterPersist::default()
                },
            );
            out.push(Output::Persist(persist));
            self.log_clients
                .under_way
                .extend((persists > 0).then_some((persist_id, persists)));
        }
        self.log_clients.send_answers(out);
        Ok(())
    }

    pub(super) fn log_status(&self, now: Now) -> LogStatus {
        let log = &self.log;
        LogStatus {
            founding: log.founding(),
            apart: self.log_clients.apart.reported(now.instant),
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
