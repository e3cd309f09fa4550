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
use crate::model::ids::{NetworkId, NodeId};
use crate::model::time::WallTime;

/// How a log began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Founding {
    /// The log id, a random UUID.
    pub id: Uuid,
    /// The node that founded it.
    pub founder: NodeId,
    /// The nodes that vote in its first epoch beside the founder.
    pub others: [Option<NodeId>; 2],
    /// For a log that a recovery founded: the first log of its line, and its own timeline, which is
    /// at least 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub descent: Option<(Uuid, u16)>,
    /// Whether the founder had no records, so that the log tells everything that was written.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub began_empty: bool,
}

impl Founding {
    /// The log of a network that several nodes found together. Each of its first `voters` computes
    /// the same one.
    pub fn of_network(network: NetworkId, voters: &[NodeId]) -> Option<Self> {
        let id = uuid::Builder::from_random_bytes(
            crate::model::ids::ContentHash::of(network.0.as_bytes()).tag(),
        )
        .into_uuid();
        let others = [voters.get(1).copied(), voters.get(2).copied()];
        Some(Self {
            id,
            founder: *voters.first()?,
            others,
            descent: None,
            began_empty: true,
        })
    }

    /// The first log of its line. A log that no recovery founded is its own ancestor.
    pub fn ancestor(&self) -> Uuid {
        self.descent.map_or(self.id, |(ancestor, _)| ancestor)
    }

    /// How it ranks among the logs of its line: each recovery takes a greater number.
    pub fn timeline(&self) -> u16 {
        self.descent.map_or(0, |(_, timeline)| timeline)
    }

    /// Whether a recovery has replaced that log by this one.
    pub fn succeeds(&self, other: &Self) -> bool {
        self.ancestor() == other.ancestor() && self.timeline() > other.timeline()
    }

    /// The id under which it writes the versions that it decides. `network` is the id of a closed
    /// network.
    pub fn writer_id(&self, network: Option<NetworkId>) -> NodeId {
        match self.descent {
            Some((ancestor, timeline)) => NodeId::of_timeline(self.id, ancestor, timeline, network),
            None => NodeId::of_log(self.id, network),
        }
    }

    /// The first epoch.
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

/// The numbers of a sender's last messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Last {
    /// The last one in the causal channel.
    pub causal: u64,
    /// The last one in the ordered channel.
    pub ordered: u64,
}

impl Owner {
    /// Whether this node sent a message that is on its disk. Another node may still use an earlier
    /// key, on a copy of this disk. Its messages have numbers above the last one that is recorded
    /// here.
    pub fn said(&self, id: MessageId) -> bool {
        let before = |last: &Last| {
            id.sequence
                <= if id.channel == Channel::Causal {
                    last.causal
                } else {
                    last.ordered
                }
        };
        id.sender == self.node || self.before.get(&id.sender).is_some_and(before)
    }
}

/// A change to make durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogChange {
    /// This node belongs to that log from here on. Its own undelivered messages follow, with new
    /// numbers, as [`LogChange::Keep`]. Deletes the slots of outcomes of the log that the node
    /// leaves.
    Join(Founding),
    /// Stores a message that is not delivered here yet: a causal one, or one of this node's own
    /// ordered ones.
    Keep(Message),
    /// Marks a stored message of this node's own as withheld: no other node gets it before
    /// [`LogChange::Release`].
    Withhold(MessageId),
    /// The withheld messages may be sent from here on.
    Release,
    /// Deletes a withheld message, because it is stored under another name or was delivered after
    /// all.
    Forget(MessageId),
    /// Replaces the ids under which this node has sent messages in the log.
    Own(Owner),
    /// This node votes for no older ballot from here on.
    Promise(Ballot),
    /// This node accepts a batch for a slot, which also promises the batch's ballot. Replaces what
    /// it had accepted for that slot.
    Accept(u64, Accepted),
    /// The next slot is decided, and that epoch is in force after it. Adds its [`Link`], and
    /// deletes what was accepted for the slot. The versions in a slot of outcomes are among the
    /// records of the same persist.
    Decide(u64, Batch, Epoch),
    /// The slots up to that one are decided, and held outcomes that others have deleted. Adds a
    /// [`Link`] for the last one, with the hash of the link before, and deletes what was accepted
    /// for them.
    Skip(u64),
    /// Deletes the decided slots of outcomes up to that one, with their links.
    Cut(u64),
    /// The records may lack versions of the slots up to that one; 0 stands for the founder's
    /// records from before the first slot. Raises [`Remembered::lacks`].
    Lack(u64),
    /// The records have all versions up to that slot. Clears [`Remembered::lacks`], unless that
    /// names a later slot.
    CaughtUp(u64),
    /// A message is delivered here. Deletes it from the undelivered ones.
    Deliver(Place, Message),
    /// All slots up to that one are delivered here.
    Reach(u64),
}

impl LogChange {
    /// Whether the write may be delayed. It may if no client or node waits for what follows it: a
    /// majority already has this part of the common order on disk, or is being asked to store it.
    pub fn may_wait(&self) -> bool {
        match self {
            Self::Keep(message) => message.id.channel == Channel::Ordered,
            Self::Decide(_, batch, _) => batch.messages().count() == batch.entries.len(),
            Self::Deliver(place, _) => place.order.is_some(),
            Self::Reach(_) | Self::Cut(_) => true,
            Self::Skip(_) | Self::Lack(_) | Self::CaughtUp(_) => false,
            Self::Join(_) | Self::Withhold(_) | Self::Release | Self::Forget(_) => false,
            Self::Own(_) | Self::Promise(_) | Self::Accept(..) => false,
        }
    }
}

/// A message's place in this node's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The message's name.
    pub id: MessageId,
    /// Its index: its place in this node's delivery order.
    pub index: u64,
    /// For an ordered message: its slot, and its number in the common order.
    pub order: Option<Order>,
    /// When this node delivered it, by its clock.
    pub delivered: WallTime,
}

/// The place of an ordered message in the common order, the same on every node.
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
    /// Set while the records may lack versions of the slots up to that one.
    pub lacks: Option<u64>,
    /// The epoch in force after the last decided slot; `None` for the founding one.
    pub epoch: Option<Epoch>,
    /// Stored messages that are not delivered here.
    pub kept: Vec<Message>,
    /// The names of those that this node withholds.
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
    /// The number of the last delivered ordered message of each sender.
    pub ordered: BTreeMap<NodeId, u64>,
}

/// The durable log of a node, as of the last commit.
pub trait LogStore {
    /// Everything but the delivered messages. Read once at a start, and after [`LogChange::Join`].
    fn remembered(&self) -> Result<Remembered, StoreError>;

    /// At most `limit` decided slots, from slot `from` on. Slots that were cut or skipped are left
    /// out.
    fn slots(&self, from: u64, limit: usize) -> Result<Vec<(u64, Batch)>, StoreError>;

    /// The numbers of all decided slots of outcomes that are here, in ascending order. Read once at
    /// a start.
    fn tail(&self) -> Result<Vec<u64>, StoreError>;

    /// The link of a decided slot, unless the slot was cut or skipped. The last decided slot always
    /// has one.
    fn link(&self, slot: u64) -> Result<Option<Link>, StoreError>;

    /// The ballot of a decided slot, if its batch is the one that this node accepted last for it.
    fn ballot(&self, slot: u64) -> Result<Option<Ballot>, StoreError>;

    /// At most `limit` places, from index `from` on.
    fn places(&self, from: u64, limit: usize) -> Result<Vec<Place>, StoreError>;

    /// The place of a delivered message.
    fn place(&self, id: MessageId) -> Result<Option<Place>, StoreError>;

    /// A message that is delivered, decided or stored undelivered.
    fn message(&self, id: MessageId) -> Result<Option<Message>, StoreError>;

    /// The index of the first delivered message of a later slot than `slot`. If there is none, the
    /// index that the next delivered message gets.
    fn first_index_after(&self, slot: u64) -> Result<u64, StoreError>;
}
