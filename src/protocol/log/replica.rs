//! One node's replica of the log. It combines causal broadcast, Multi-Paxos and their supporting
//! state machines behind one interface.
//!
//! | state machine | responsibility |
//! |---|---|
//! | [`Causal`], [`Ordered`] | the two channels: causal broadcast and Multi-Paxos |
//! | `Delivery` | merges them into this node's delivery order |
//! | `SendQueue` | batches outgoing messages for each peer |
//! | `LogFetcher`, `PageServer` | catch-up: fetch and serve missing parts of the log |
//! | `Reconfiguration` | changes the set of voters |
//! | `Forks` | detects peers whose log has diverged |
//!
//! Every node keeps all messages. Of the slots that order writes, it keeps only the [`Tail`].
//!
//! Invariants:
//!
//! 1. Each log has a random id, and nodes that started separately can belong to different logs. A
//!    node exchanges no messages or log entries with the nodes of another log.
//! 2. A node that belongs to no log stores its clients' messages, and sends them after it joins
//!    one.
//! 3. A node switches to another log only on an operator's command, after a recovery, or if it
//!    believes that its current log holds no message.
//! 4. After startup a node is fenced until it has caught up: it does not vote, and it stores its
//!    clients' messages without sending them. See `fence`.
//! 5. An action that depends on a change to the durable state waits until that change is on disk.
//!    Disk writes are reported as complete in the order in which they were requested.
//! 6. A client may learn the position of its ordered message before the delivery is durable,
//!    provided that the message's Paxos batch is on this node's disk. After a crash, the node
//!    delivers that batch again before any of its own new causal messages, so they cannot overtake
//!    the client's message.

mod catching_up;
mod fence;
mod forks;
mod inbound;
mod joining;
mod numbering;
mod readers;
mod routing;
mod startup;
mod voters;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use fence::Fence;
use forks::Forks;
use numbering::Numbering;
use rand::rngs::ChaCha8Rng;
use uuid::Uuid;

use crate::calls::PeerCall;
use crate::log::causal::Causal;
use crate::log::chain::Fork;
use crate::log::delivery::{DeliveredSlot, Delivery};
use crate::log::disk::{Founding, LogChange, LogStore, Order, Owner, Place};
use crate::log::epoch::Epoch;
use crate::log::fetcher::{LogFetcher, SessionId};
use crate::log::message::{Body, Channel, Message, MessageId};
use crate::log::ordered::Ordered;
use crate::log::page_server::PageServer;
use crate::log::reconfiguration::Reconfiguration;
use crate::log::rpc::{Ask, Head, Holdings, LogAnswer, LogCall};
use crate::log::send_queue::SendQueue;
use crate::log::tail::Tail;
use crate::log::transaction::Transaction;
use crate::model::error::StoreError;
use crate::model::ids::{NodeId, first_eight};
use crate::model::time::{Instant, Now};

/// How many other nodes a node passes a rumor to.
pub const FAN_OUT: usize = 4;
/// If there are at most this many other nodes, a voter notifies all of them directly. If there are
/// more, they get the news as a rumor. With seven voters, each node then gets as many calls as with
/// a rumor of the message and one of its delivery.
pub const MAX_NOTIFIED: usize = 32;
/// How many random peers, besides the voters, a node asks how far their logs reach when it
/// synchronises.
const EXTRA_SOURCES: usize = 4;
/// A sender that has sent nothing for this long is compared only when all senders are.
const RECENT_SENDER_TTL: Duration = Duration::from_secs(60);
/// A list of undelivered messages ends when their bodies have this many bytes. It always has room
/// for one message.
pub const UNDELIVERED_BUDGET: usize = 4 << 20;
/// A node requests no page of the log while this many disk writes are in flight.
const MAX_PERSISTS_IN_FLIGHT: usize = 32;

/// What the replica sees of the network.
pub trait Network {
    /// Returns whether `node` is believed to be alive.
    fn is_live(&self, node: NodeId) -> bool;

    /// If an operator has declared that the voter `node` will not come back, returns how long it
    /// must be down to lose its vote without a replacement. Returns `None` for all other nodes.
    fn vacated_after(&self, node: NodeId) -> Option<Duration>;

    /// Returns whether `node` is verified: it has answered a call at its address, and it is
    /// trusted.
    fn has_met(&self, node: NodeId) -> bool;

    /// Returns whether `node`, which may be this node, is reachable only through a relay.
    fn is_hidden(&self, _node: NodeId) -> bool {
        false
    }

    /// Returns whether `node` has said that it stops.
    fn has_left(&self, _node: NodeId) -> bool {
        false
    }

    /// Returns whether an operator is draining `node`, or has drained it.
    fn is_draining(&self, _node: NodeId) -> bool {
        false
    }

    /// Returns the zone of `node`, which may be this node, if it is known to have one.
    fn zone(&self, _node: NodeId) -> Option<&str> {
        None
    }

    /// Returns the id under which `node` counts towards per-peer limits. All nodes of a guest share
    /// one.
    fn account(&self, node: NodeId) -> NodeId {
        node
    }

    /// Returns at most `n` random live peers.
    fn few(&self, n: usize, rng: &mut ChaCha8Rng) -> Vec<NodeId>;

    /// Returns all live peers that have answered this node; `None` if there are more than `most`.
    fn all(&self, most: usize) -> Option<Vec<NodeId>>;

    /// Returns at most `n` live peers to which this node forwards rumors. They stay the same while
    /// the same nodes are alive, and are chosen so that a rumor reaches all nodes in a logarithmic
    /// number of steps.
    fn next(&self, n: usize) -> Vec<NodeId>;
}

/// What the replica needs with every input.
pub struct World<'a> {
    /// The time.
    pub now: Now,
    /// A source of random numbers.
    pub rng: &'a mut ChaCha8Rng,
    /// The network.
    pub network: &'a dyn Network,
    /// The committed state.
    pub store: &'a dyn LogStore,
}

/// Why a client's message was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Full {
    /// Too many messages wait to be delivered.
    #[error("too many messages are waiting for delivery")]
    Pending,
    /// The node is about to belong to another log.
    #[error("this node is still joining the network's message history")]
    Joining,
}

/// What a call was about. The caller returns it with the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogPurpose {
    /// Messages and slots from the send queue.
    News,
    /// A leader's step.
    Step,
    /// Messages that were forwarded to the leader.
    HandOver,
    /// A request to report how far a peer's log reaches.
    Versions(SessionId),
    /// A request for a page of the log.
    Page(SessionId),
    /// A request to become a voter.
    Promote,
    /// A request to list what a voter has, to seal this epoch.
    Holdings(u64),
    /// A step of the search for a fork. The answer must narrow it to at most this many slots.
    Link(u64),
}

/// An action that the caller has to perform. Effects must be performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Write these changes to disk atomically, and then call [`Replica::on_persisted`].
    Persist(Vec<LogChange>),
    /// Call that node. Report the answer with [`Replica::on_answer`].
    Call(NodeId, LogCall, LogPurpose),
    /// Answer a peer.
    Answer(PeerCall, LogAnswer),
    /// A client's message is durable.
    Accepted(MessageId),
    /// These undelivered messages of this node get new ids in the log that it joins.
    Renamed(BTreeMap<MessageId, MessageId>),
    /// A message of this node has its final position in the total order, and everything before it
    /// is here. The persist that follows contains its delivery. Only reported if the disk already
    /// has the batch.
    Ordered(MessageId, Order),
    /// The delivery of a message is durable. Each message is reported once, in this node's order.
    Delivered(Place),
    /// This node belongs to that log now.
    Joined(Founding),
    /// The given peer belongs to another log, and this node stays in its own. The peer may still
    /// switch to this node's log.
    Apart(NodeId, Founding),
    /// This node found a fork, or learned more about one.
    Forked(Fork),
}

/// What to do when a disk write has become durable.
#[derive(Debug)]
enum AfterPersist {
    /// Notify the causal channel, and report the message that the write delivers, if any.
    Causal(Option<Place>),
    /// Notify the ordered channel.
    Ordered,
    /// Report the delivery of these ordered messages.
    Delivered(Vec<Place>),
    /// Report this node's new ordered message as accepted.
    OwnOrdered(Message),
    /// Answer a request to seal the epoch, or count this node's own answer if there is no call.
    Holdings(Option<PeerCall>, Holdings),
    /// Restart in the new log. The map has the new ids of this node's undelivered messages.
    Join(Founding, BTreeMap<MessageId, MessageId>),
    /// Lift the startup fence.
    Released,
    /// Note that the records cover all slots up to this one.
    CaughtUp(u64),
    Nothing,
}

/// One node's replica of the log.
#[derive(Debug)]
pub struct Replica {
    me: NodeId,
    /// The log that this node belongs to.
    founding: Option<Founding>,
    /// The logs that this node has left, and must not join again.
    left_logs: BTreeSet<Uuid>,
    /// Whether the switch to another log is being written to disk.
    joining: bool,
    causal: Causal,
    ordered: Ordered,
    delivery: Delivery,
    send_queue: SendQueue,
    fetcher: LogFetcher,
    page_server: PageServer,
    reconfiguration: Reconfiguration,
    forks: Forks,
    /// The sequence numbers of this node's ordered messages.
    numbering: Numbering,
    /// The node ids under which messages are this node's own.
    owner: Owner,
    /// Whether `owner` is on disk or is being written.
    is_owner_stored: bool,
    fence: Fence,
    /// The disk writes in flight, oldest first.
    persists: VecDeque<AfterPersist>,
    /// When each sender's last causal message was delivered here, for the senders of the last
    /// minute.
    recent_senders: BTreeMap<NodeId, Instant>,
    /// When to ask for a vote, or to check whether the voters should change.
    reconfigure_at: Instant,
    /// The leader that the last answer to a request for a vote has named. It gets the next request.
    leader_hint: Option<NodeId>,
    /// The epoch in which this node gives up its vote, or prepares that by removing another voter.
    resigns_in_epoch: Option<u64>,
    fitness: voters::Fitness,
    stop_phase: voters::StopPhase,
    /// The voters of the first epoch that are known to belong to another log.
    departed_voters: BTreeSet<NodeId>,
    /// Whether this node seeks a vote, and keeps one that it has.
    wants_vote: bool,
    tail: Tail,
    /// How far the records follow the log.
    progress: writes::Progress,
}

impl Replica {
    /// Returns the log that this node belongs to.
    pub fn founding(&self) -> Option<Founding> {
        self.founding
    }

    /// Returns whether this node is joining a log that is not on its disk yet.
    pub fn is_joining(&self) -> bool {
        self.joining
    }

    /// Returns whether this node belonged to that log and left it for another one.
    pub fn has_left(&self, log: Uuid) -> bool {
        self.left_logs.contains(&log)
    }

    /// Returns the summary of this node's log that it sends to peers, or `None` if it belongs to no
    /// log or is switching logs.
    ///
    /// Peers use the summary to decide which of two logs yields to the other ([`Head::yields_to`]).
    pub fn head(&self) -> Option<Head> {
        let founding = self.current_log()?;
        let is_founder = founding.founder == self.me;
        let epoch = self.ordered.epoch();
        let is_lone = epoch.number == 1 && epoch.voters.len() == 1;

        // A log is *young* if nothing is decided or delivered in it, and *mute* if only its founder
        // has voted and it holds no message. Such a log yields to others. But a restored node that
        // has founded its own log may meet the log that it left, which it cannot rejoin. So its new
        // log must look neither young nor mute.
        let cannot_yield = is_founder && founding.descent.is_none() && !self.left_logs.is_empty();
        let seems_young = !cannot_yield && self.is_untouched();
        let seems_mute = !cannot_yield && is_lone && self.has_no_messages();

        // Until it has caught up, any node but the founder may just not know the log's contents.
        let is_sure = is_founder || self.is_synchronised();
        Some(Head {
            founding,
            young: is_sure && seems_young,
            lone: is_lone,
            mute: is_sure && seems_mute,
            unsure: !is_sure && (seems_young || seems_mute),
            active: self.is_active(),
        })
    }

    /// Returns the log that this node belongs to, or `None` if it has none or is switching logs.
    fn current_log(&self) -> Option<Founding> {
        if self.joining { None } else { self.founding }
    }

    /// Returns whether no message was accepted, decided or delivered here.
    fn has_no_messages(&self) -> bool {
        self.delivery.index() == 0
            && self.delivery.undelivered().next().is_none()
            && !self.ordered.has_accepted_messages()
    }

    /// Returns whether nothing was decided or delivered here.
    fn is_untouched(&self) -> bool {
        self.ordered.is_untouched() && self.delivery.index() == 0
    }

    /// Returns a hash of the log's id, its decided slots and its delivered causal messages. Two
    /// nodes have the same fingerprint if neither lacks anything and both have the same batches in
    /// their slots.
    pub fn fingerprint(&self) -> Option<u64> {
        let founding = self.current_log()?;
        let last_link = self.forks.last;
        let mut hasher = blake3::Hasher::new();
        hasher.update(founding.id.as_bytes());
        hasher.update(&last_link.hash.0);
        hasher.update(&last_link.slot.to_be_bytes());
        for (sender, last) in self.causal.delivered() {
            hasher.update(sender.0.as_bytes());
            hasher.update(&last.to_be_bytes());
        }
        Some(first_eight(&hasher.finalize()))
    }

    /// Returns the current epoch, as of the last decision that is durable here.
    pub fn epoch(&self) -> &Epoch {
        self.causal.epoch()
    }

    /// Returns the last slot decided here.
    pub fn decided(&self) -> u64 {
        self.ordered.decided()
    }

    /// Returns how many messages are delivered here.
    pub fn delivered(&self) -> u64 {
        self.delivery.index()
    }

    /// Returns how many ordered messages are delivered here.
    pub fn number(&self) -> u64 {
        self.delivery.number()
    }

    /// Returns the messages that are known and not delivered.
    pub fn pending(&self) -> impl Iterator<Item = &Message> {
        self.messages_in_channels().chain(self.fence.messages())
    }

    /// Returns the undelivered messages that the causal and the ordered channel hold.
    fn messages_in_channels(&self) -> impl Iterator<Item = &Message> {
        self.causal
            .pending()
            .chain(self.delivery.undelivered())
            .chain(self.ordered.waiting())
    }

    /// Returns this node's ordered messages that are being written to disk.
    fn own_ordered_in_flight(&self) -> impl Iterator<Item = &Message> {
        self.persists.iter().filter_map(|after| {
            if let AfterPersist::OwnOrdered(message) = after {
                Some(message)
            } else {
                None
            }
        })
    }

    /// Lists the undelivered messages with ids above `after`, in the order of their ids. Messages
    /// that are being written to disk are included. The list ends at `limit` messages or at
    /// [`UNDELIVERED_BUDGET`].
    pub fn undelivered(&self, after: Option<MessageId>, limit: usize) -> Vec<Message> {
        // A message may be in several places, so the map removes duplicates.
        let mut by_id = BTreeMap::new();
        for message in self.pending().chain(self.own_ordered_in_flight()) {
            if after.is_none_or(|after| message.id > after) {
                by_id.insert(message.id, message);
            }
        }

        let mut messages = Vec::new();
        let mut bytes = 0;
        for message in by_id.into_values().take(limit) {
            bytes += message.body.bytes().len() + 1;
            if bytes > UNDELIVERED_BUDGET && !messages.is_empty() {
                break;
            }
            messages.push(message.clone());
        }
        messages
    }

    /// Returns whether a message is delivered here.
    pub fn is_delivered(&self, id: MessageId) -> bool {
        match id.channel {
            Channel::Causal => self.causal.is_delivered(id),
            Channel::Ordered => self.delivery.is_delivered(id),
        }
    }

    /// Returns whether this node has everything that a majority of the voters had.
    pub fn is_synchronised(&self) -> bool {
        self.founding.is_some() && self.fetcher.is_synchronised()
    }

    /// Returns whether other nodes may already know an ordered message of this node, durable or
    /// not.
    pub fn is_published(&self, id: MessageId) -> bool {
        id.channel == Channel::Ordered
            && (self.ordered.waiting_message(id).is_some() || self.ordered.is_ordered(id))
    }

    /// Returns what this replica is currently doing, for status reports.
    pub fn transaction(&self) -> &Transaction {
        &self.ordered.transaction
    }

    /// Returns the leader that this node follows.
    pub fn leader(&self) -> Option<NodeId> {
        self.ordered.leader()
    }

    /// Asks the caller to write `changes` to disk, and remembers what to do when they are durable.
    fn persist(&mut self, mut changes: Vec<LogChange>, after: AfterPersist, out: &mut Vec<Effect>) {
        // While this node leaves a log, changes in that log are dropped: the replica is about to be
        // rebuilt from the disk.
        if self.joining && !matches!(after, AfterPersist::Join(..)) {
            return;
        }
        // The first write under a new key also records that key.
        if !self.is_owner_stored {
            self.is_owner_stored = true;
            changes.insert(0, LogChange::Own(self.owner.clone()));
        }
        self.persists.push_back(after);
        out.push(Effect::Persist(changes));
    }

    /// Accepts a message from a client, and returns its id. [`Effect::Accepted`] follows when the
    /// message is durable.
    pub fn on_local(
        &mut self,
        world: &mut World<'_>,
        channel: Channel,
        media_type: String,
        body: Body,
        out: &mut Vec<Effect>,
    ) -> Result<MessageId, Full> {
        if self.joining {
            return Err(Full::Joining);
        }
        let sent = world.now.wall;
        let id = self
            .submit(world, channel, media_type, body, sent, out)
            .ok_or(Full::Pending)?;
        self.advance(world, out);
        Ok(id)
    }

    /// Handles the completion of the `count` oldest disk writes in flight.
    pub fn on_persisted(
        &mut self,
        world: &mut World<'_>,
        count: usize,
        out: &mut Vec<Effect>,
    ) -> Result<(), StoreError> {
        for _ in 0..count {
            self.on_one_persisted(world, out)?;
        }
        self.advance(world, out);
        Ok(())
    }

    /// Does what waited for the oldest disk write in flight.
    fn on_one_persisted(
        &mut self,
        world: &mut World<'_>,
        out: &mut Vec<Effect>,
    ) -> Result<(), StoreError> {
        let Some(after) = self.persists.pop_front() else {
            return Ok(());
        };
        match after {
            AfterPersist::Causal(delivered) => {
                self.with_causal(world, out, |causal, _, out| causal.on_persisted(out));
                if let Some(place) = delivered {
                    out.push(Effect::Delivered(place));
                }
            }
            AfterPersist::Ordered => self.with_ordered(world, out, Ordered::on_persisted),
            AfterPersist::Delivered(places) => {
                out.extend(places.into_iter().map(Effect::Delivered))
            }
            AfterPersist::OwnOrdered(message) => self.on_own_ordered_stored(world, message, out),
            AfterPersist::Released => self.lift_fence(world, out),
            AfterPersist::Holdings(Some(call), holdings) => {
                out.push(Effect::Answer(call, LogAnswer::Holdings(holdings)))
            }
            AfterPersist::Holdings(None, holdings) => {
                self.reconfiguration
                    .on_holdings(self.causal.epoch(), self.me, holdings)
            }
            AfterPersist::Join(founding, new_ids) => {
                self.finish_join(world, founding, new_ids, out)?
            }
            AfterPersist::CaughtUp(slot) => self.on_caught_up_durable(world, slot, out),
            AfterPersist::Nothing => {}
        }
        Ok(())
    }

    /// Returns when to call [`Self::on_deadline`].
    pub fn deadline(&self) -> Option<Instant> {
        if self.founding.is_none() || self.joining {
            return None;
        }
        let may_reconfigure = self.may_seek_vote() || self.is_retiring() || self.is_voter();
        let deadlines = [
            self.causal.deadline(),
            self.ordered.deadline(),
            if self.may_fetch() {
                self.fetcher.deadline()
            } else {
                None
            },
            may_reconfigure.then_some(self.reconfigure_at),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Handles the expired timers of both channels, of catch-up and of reconfiguration.
    pub fn on_deadline(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        if self.founding.is_none() || self.joining {
            return;
        }
        let now = world.now.instant;
        self.with_causal(world, out, Causal::on_deadline);

        if !self.sees_majority_of(self.causal.epoch(), world.network) {
            self.ordered.on_minority(now);
        }
        if self.ordered.deadline().is_some_and(|at| at <= now) {
            let mut effects = Vec::new();
            self.ordered.on_deadline(now, world.rng, &mut effects);
            self.route_ordered(world, effects, out);
        }
        self.advance(world, out);

        // This may give the leader a new epoch to propose, so the replica advances again.
        self.reconfigure(world, out);
        self.advance(world, out);
    }

    /// Sends a request about this node's log to `node`. Does nothing if this node belongs to no
    /// log.
    fn ask(&self, node: NodeId, ask: Ask, purpose: LogPurpose, out: &mut Vec<Effect>) {
        if let Some(founding) = self.founding {
            let log = founding.id;
            out.push(Effect::Call(node, LogCall { log, ask }, purpose));
        }
    }

    /// Does what an input may have made possible: delivers slots, proposes a batch, fetches missing
    /// parts of the log, lifts the startup fence, and sends queued news.
    fn advance(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        if self.joining {
            return;
        }
        self.resubmit_withheld(world, out);
        while let Some(delivered) = self
            .delivery
            .deliver_next_slot(&self.causal, world.now.wall)
        {
            self.on_slot_delivered(world, delivered, out);
        }
        self.with_ordered(world, out, Ordered::proceed);
        self.continue_catch_up(world, out);
        self.try_lift_fence(world, out);

        if self.founding.is_some() {
            for (node, news) in self.send_queue.take_due() {
                self.ask(node, Ask::News(news), LogPurpose::News, out);
            }
        }
    }

    /// Writes the delivery of a slot to disk, and unblocks the causal messages that depend on the
    /// slot.
    fn on_slot_delivered(
        &mut self,
        world: &mut World<'_>,
        delivered: DeliveredSlot,
        out: &mut Vec<Effect>,
    ) {
        let DeliveredSlot { changes, places } = delivered;
        let slot = self.delivery.slot();

        // If the batch is already on this node's disk, its clients need not wait for another write.
        let may_report_early = slot == self.ordered.last_accepted_early();
        for place in places.iter().filter(|place| place.id.sender == self.me) {
            self.numbering.on_ordered(place.id.sequence);
            if may_report_early && let Some(order) = place.order {
                out.push(Effect::Ordered(place.id, order));
            }
        }

        self.persist(changes, AfterPersist::Delivered(places), out);
        self.with_causal(world, out, |causal, now, out| {
            causal.on_slot(now, slot, out)
        });
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        self.causal.check();
        self.ordered.check();
        self.delivery.check();
        self.send_queue.check();
        self.fetcher.check();
        self.page_server.check();
        self.reconfiguration.check();
        assert_eq!(
            self.forks.last.slot,
            self.ordered.decided(),
            "the hash chain must end at the last decided slot"
        );
        assert!(
            self.founding.is_some() || self.delivery.index() == 0,
            "a node must join a log before it delivers messages"
        );
    }
}

#[cfg(test)]
mod tests;
