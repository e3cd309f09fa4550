//! The storage interface of the replicated log. It defines the changes that a node writes to disk,
//! and the state that it reads back after a restart.
//!
//! 1. The changes in one disk write (a `Persist`) are applied atomically, and writes become durable
//!    in the order requested.
//! 2. Each log has its own tables, keyed by its id. When the node joins another log, the old tables
//!    remain readable.
//! 3. A message's index is its position (1, 2, 3, ...) in this node's delivery order. Indexes have
//!    no gaps and are never reused.
//! 4. Old slots of outcomes are deleted ([`super::tail`]), so the log has holes. No other slot is
//!    ever missing.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::log::chain::Link;
use crate::log::epoch::Epoch;
use crate::log::message::{Channel, Message, MessageId};
use crate::log::ordered::{Accepted, Ballot, Batch};
use crate::model::error::StoreError;
use crate::model::ids::{ContentHash, NetworkId, NodeId};
use crate::model::time::WallTime;

/// The identity of a log, and the facts that were fixed when it was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Founding {
    /// The log id, a random UUID.
    pub id: Uuid,
    /// The node that founded it.
    pub founder: NodeId,
    /// The nodes that vote in its first epoch beside the founder.
    pub others: [Option<NodeId>; 2],
    /// For a log that a recovery created: the id of the original log (its ancestor), and its own
    /// timeline number, which is at least 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub descent: Option<(Uuid, u16)>,
    /// Whether the founder had no records, so that the log contains everything that was written.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub began_empty: bool,
    /// When the log was founded, by its founder's clock, but later than each log that the founder
    /// knew it to replace. It is zero for [`Self::of_network`], which replaces no log.
    pub time: WallTime,
}

impl Founding {
    /// Returns the log of a network that several nodes create together, or `None` if `voters` is
    /// empty. The id is derived from the network's id, so every node computes the same log. The
    /// first of the `voters` is the founder, and the next two also vote from the beginning.
    pub fn of_network(network: NetworkId, voters: &[NodeId]) -> Option<Self> {
        let network_hash = ContentHash::of(network.0.as_bytes());
        Some(Self {
            id: uuid::Builder::from_random_bytes(network_hash.tag()).into_uuid(),
            founder: *voters.first()?,
            others: [voters.get(1).copied(), voters.get(2).copied()],
            descent: None,
            began_empty: true,
            time: WallTime(0),
        })
    }

    /// Returns the id of the original log from which recoveries have derived this one. A log that
    /// no recovery created is its own ancestor.
    pub fn ancestor(&self) -> Uuid {
        self.descent.map_or(self.id, |(ancestor, _)| ancestor)
    }

    /// Returns the log's rank among the logs with the same ancestor. Each recovery takes a higher
    /// number.
    pub fn timeline(&self) -> u16 {
        self.descent.map_or(0, |(_, timeline)| timeline)
    }

    /// Returns whether this log replaces `other` after a recovery.
    pub fn succeeds(&self, other: &Self) -> bool {
        self.ancestor() == other.ancestor() && self.timeline() > other.timeline()
    }

    /// Returns whether both logs were founded with one of the same voters. Their founders had then
    /// met that node before it had a log, so they are rivals in one new network.
    pub fn shares_first_voter_with(&self, other: &Self) -> bool {
        let are_originals = self.descent.is_none() && other.descent.is_none();
        are_originals && !self.epoch().voters.is_disjoint(&other.epoch().voters)
    }

    /// Returns the id that stands for this log as the writer of the versions that it decides. A log
    /// from a recovery encodes its timeline in the id. `network` is `None` in an open network.
    pub fn writer_id(&self, network: Option<NetworkId>) -> NodeId {
        match self.descent {
            Some((ancestor, timeline)) => NodeId::of_timeline(self.id, ancestor, timeline, network),
            None => NodeId::of_log(self.id, network),
        }
    }

    /// Returns the log's first epoch.
    pub fn epoch(&self) -> Epoch {
        Epoch::founding(self.others.iter().flatten().copied().chain([self.founder]))
    }
}

/// The node ids under which a node has sent messages in a log: its own, and those of keys that it
/// gave up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// Its present id.
    pub node: NodeId,
    /// Its earlier ids. For each, the last messages sent under it that this disk held undelivered
    /// when the key changed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub before: BTreeMap<NodeId, Last>,
}

/// The sequence numbers of a sender's last messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Last {
    /// The last one in the causal channel.
    pub causal: u64,
    /// The last one in the ordered channel.
    pub ordered: u64,
}

impl Owner {
    /// Returns whether this node sent the message, under its present key or an earlier one.
    ///
    /// Another node may still use an earlier key, on a copy of this disk. That node's messages have
    /// sequence numbers above the last one that is recorded here.
    pub fn has_sent(&self, id: MessageId) -> bool {
        if id.sender == self.node {
            return true;
        }
        let Some(last) = self.before.get(&id.sender) else {
            return false;
        };
        match id.channel {
            Channel::Causal => id.sequence <= last.causal,
            Channel::Ordered => id.sequence <= last.ordered,
        }
    }
}

/// A change to make durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogChange {
    /// Switches this node to the given log, and deletes the slots of outcomes of the log that it
    /// leaves. The node's own undelivered messages follow, with new sequence numbers, as
    /// [`LogChange::Keep`].
    Join(Founding),
    /// Stores a message that is not delivered here yet: a causal one, or one of this node's own
    /// ordered ones.
    Keep(Message),
    /// Marks a stored message of this node's own as withheld: no other node gets it before
    /// [`LogChange::Release`].
    Withhold(MessageId),
    /// Allows the withheld messages to be sent from now on.
    Release,
    /// Deletes a withheld message, because it is now stored under another id or was delivered after
    /// all.
    Forget(MessageId),
    /// Replaces the ids under which this node has sent messages in the log.
    Own(Owner),
    /// Records the promise to vote for no lower ballot.
    Promise(Ballot),
    /// Records the batch that this node accepts for a slot, in place of any earlier one. This also
    /// promises the batch's ballot.
    Accept(u64, Accepted),
    /// Records the decision of the next slot, and the epoch that applies after it. Adds the slot's
    /// [`Link`], and deletes what was accepted for the slot. The versions in a slot of outcomes are
    /// among the records of the same persist.
    Decide(u64, Batch, Epoch),
    /// Marks the slots up to this one as decided. They held outcomes that other nodes have deleted.
    /// Adds a [`Link`] for the last slot, with the hash of the previous link, and deletes what was
    /// accepted for them.
    Skip(u64),
    /// Deletes the decided slots of outcomes up to this one, with their links.
    Cut(u64),
    /// Notes that the records may lack versions of the slots up to this one; 0 stands for the
    /// founder's records from before the first slot. Raises [`Remembered::lacks`].
    Lack(u64),
    /// Notes that the records have all versions up to this slot. Clears [`Remembered::lacks`],
    /// unless that is a later slot.
    CaughtUp(u64),
    /// Records the delivery of a message, and deletes it from the undelivered ones.
    Deliver(Place, Message),
    /// Records that all slots up to this one are delivered.
    Reach(u64),
}

impl LogChange {
    /// Returns whether this write may be delayed, so that it can share a sync with a later write.
    ///
    /// That is the case if no client or peer waits for it: a majority already has this part of the
    /// total order on disk, or is being asked to store it.
    pub fn may_wait(&self) -> bool {
        match self {
            Self::Keep(message) => message.id.channel == Channel::Ordered,
            Self::Decide(_, batch, _) => batch.has_only_messages(),
            Self::Deliver(place, _) => place.order.is_some(),
            // These only record the delivery of a slot, or delete old slots.
            Self::Reach(_) | Self::Cut(_) => true,
            Self::Skip(_) | Self::Lack(_) | Self::CaughtUp(_) => false,
            Self::Join(_) | Self::Withhold(_) | Self::Release | Self::Forget(_) => false,
            Self::Own(_) | Self::Promise(_) | Self::Accept(..) => false,
        }
    }
}

/// The position of a delivered message in this node's message history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The message's id.
    pub id: MessageId,
    /// Its position in this node's delivery order, from 1.
    pub index: u64,
    /// For an ordered message, its position in the total order.
    pub order: Option<Order>,
    /// When this node delivered it, by its clock.
    pub delivered: WallTime,
}

/// The position of an ordered message in the total order, which is the same on every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The slot whose batch contains it.
    pub slot: u64,
    /// Its number 1, 2, 3, ... across all batches.
    pub number: u64,
}

/// A node's state in its log, as read back from the disk: everything but the delivered messages.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Remembered {
    /// The log that the node belongs to; `None` before it joined one.
    pub founding: Option<Founding>,
    /// The logs that it left for another one.
    pub left: BTreeSet<Uuid>,
    /// The greatest ballot that this node promised.
    pub promised: Option<Ballot>,
    /// The batches accepted for slots that are not decided here.
    pub accepted: BTreeMap<u64, Accepted>,
    /// The last slot decided here.
    pub decided: u64,
    /// If set, the records may lack versions of the slots up to this one.
    pub lacks: Option<u64>,
    /// The epoch in force after the last decided slot; `None` for the founding one.
    pub epoch: Option<Epoch>,
    /// Stored messages that are not delivered here.
    pub kept: Vec<Message>,
    /// The ids of the stored messages that this node withholds.
    pub withheld: BTreeSet<MessageId>,
    /// The ids under which this node has sent messages; `None` before the first change.
    pub owner: Option<Owner>,
    /// The last slot delivered.
    pub slot: u64,
    /// How many messages are delivered: the last index.
    pub index: u64,
    /// How many of them are ordered: the last number.
    pub number: u64,
    /// The last delivered causal message of each sender.
    pub causal: Vec<Message>,
    /// The sequence number of the last delivered ordered message of each sender.
    pub ordered: BTreeMap<NodeId, u64>,
}

/// The durable log of a node, as of the last commit.
pub trait LogStore {
    /// Returns everything but the delivered messages. Read once at startup, and after
    /// [`LogChange::Join`].
    fn remembered(&self) -> Result<Remembered, StoreError>;

    /// Returns at most `limit` decided slots, from slot `from` on. Slots that were cut or skipped
    /// are left out.
    fn slots(&self, from: u64, limit: usize) -> Result<Vec<(u64, Batch)>, StoreError>;

    /// Returns the numbers of all decided slots of outcomes that are here, in ascending order. Read
    /// once at a start.
    fn tail(&self) -> Result<Vec<u64>, StoreError>;

    /// Returns the link of a decided slot, unless the slot was cut or skipped. The last decided
    /// slot always has one.
    fn link(&self, slot: u64) -> Result<Option<Link>, StoreError>;

    /// Returns the ballot of a decided slot, if its batch is the one that this node accepted last
    /// for it.
    fn ballot(&self, slot: u64) -> Result<Option<Ballot>, StoreError>;

    /// Returns at most `limit` places, from index `from` on.
    fn places(&self, from: u64, limit: usize) -> Result<Vec<Place>, StoreError>;

    /// Returns the place of a delivered message.
    fn place(&self, id: MessageId) -> Result<Option<Place>, StoreError>;

    /// Returns a message that is delivered, decided, or stored undelivered.
    fn message(&self, id: MessageId) -> Result<Option<Message>, StoreError>;

    /// Returns the index of the first delivered message of a later slot than `slot`. If there is
    /// none, returns the index that the next delivered message will get.
    fn first_index_after(&self, slot: u64) -> Result<u64, StoreError>;
}
