//! The layout: the cluster map from which every node computes where blocks are
//! stored. It consists of the network's settings, such as the replication factor, and each node's
//! offer, which states its capacity and its zone (failure domain).
//!
//! 1. The settings and each node's offer are last-writer-wins registers. The value with the higher
//!    serial number wins, so layouts merge to the same result in any order.
//! 2. If two versions of the settings have the same serial number, the version with the higher
//!    replication factor wins.

pub mod capacity;
pub mod code;
pub mod holdings;
pub mod rendezvous;
pub mod retention;

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU8;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{NameError, NodeId};
use crate::layout::capacity::Misfit;
use crate::layout::code::Code;
use crate::layout::rendezvous::Candidate;
use crate::text_serde;

/// Longest name of a zone, in bytes.
pub const MAX_ZONE: usize = 64;

/// How many nodes keep each block.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyCount {
    /// This number of nodes.
    Of(NonZeroU8),
    /// Every node. No node ever hands off a copy.
    #[default]
    All,
}

impl CopyCount {
    /// The number of copies in a new network.
    pub const USUAL: Self = Self::Of(NonZeroU8::new(3).expect("3 is not 0"));

    /// Returns the number of copies; `None` if every node keeps everything.
    pub fn number(self) -> Option<usize> {
        match self {
            Self::Of(number) => Some(number.get().into()),
            Self::All => None,
        }
    }
}

impl fmt::Display for CopyCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Of(number) => number.fmt(f),
            Self::All => f.write_str("all"),
        }
    }
}

impl FromStr for CopyCount {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if text == "all" {
            return Ok(Self::All);
        }
        text.parse()
            .map(Self::Of)
            .map_err(|_| NameError::new(text, "a valid number of copies (1 to 255, or `all`)"))
    }
}

text_serde!(CopyCount);

/// The settings of a network. With the default, every node keeps everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NetworkSettings {
    /// The version of the settings, which is 0 at the founding. A change sets it to the
    /// milliseconds since 1970, or to the next number if that is greater.
    pub serial: u64,
    /// How many nodes keep each block.
    pub copies: CopyCount,
    /// After so many seconds other nodes take over from one that is dead or has left.
    pub away: u32,
    /// The erasure code for large blocks. Without one, they have whole copies too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<Code>,
}

impl Default for NetworkSettings {
    fn default() -> Self {
        Self {
            serial: 0,
            copies: CopyCount::All,
            away: 3600,
            code: None,
        }
    }
}

/// What a node gives to its network.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Offer {
    /// The version of the offer. Only the node itself raises it, with every change.
    pub serial: u64,
    /// Whether another node found this node absent for too long. The node refutes that with its
    /// next offer.
    pub away: bool,
    /// Bytes for blocks.
    pub space: u64,
    /// A lower bound on the node's free space, in bytes. It is 0 or a power of two, so that the
    /// offer rarely changes.
    pub room: u64,
    /// Nodes of one zone may fail together. At most [`MAX_ZONE`] bytes.
    pub zone: Option<String>,
    /// Whether an operator wants the node to keep nothing.
    pub draining: bool,
}

impl Offer {
    /// Returns whether the node keeps blocks at all.
    pub fn gives(&self) -> bool {
        self.space > 0 && !self.draining
    }

    /// Returns whether the node has room for a block of that size.
    pub fn fits(&self, size: u64) -> bool {
        self.room >= size.max(1)
    }

    /// Returns an upper bound on the node's true free space, in bytes.
    pub fn most_room(&self) -> u64 {
        self.room.saturating_mul(3)
    }

    /// Returns the free space to announce to other nodes when this node has `free` bytes: `free`
    /// rounded down to a power of two.
    ///
    /// The present value `room` stays while `free` is at least `room` and less than three times as
    /// much, so that a disk near a power of two does not change the offer all the time.
    pub fn next_room(&self, free: u64) -> u64 {
        if (self.room..self.most_room()).contains(&free) {
            self.room
        } else if free == 0 {
            0
        } else {
            1 << free.ilog2()
        }
    }
}

/// The layout as one node knows it, stores it and sends it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The network's settings. A new node has none until it hears of them, and uses the default
    /// meanwhile.
    pub settings: Option<NetworkSettings>,
    /// At most one for each member. Nodes make offers only while the copies are a number.
    pub offers: BTreeMap<NodeId, Offer>,
}

impl Layout {
    /// Returns a hash that is equal for equal layouts. Returns `None` while the settings are
    /// unknown or the default, so that such a layout costs no traffic.
    pub fn fingerprint(&self) -> Option<u32> {
        if self.settings? == NetworkSettings::default() {
            return None;
        }
        let json = serde_json::to_vec(self)
            .expect("the layout serializes to JSON because all map keys are strings");
        let [a, b, c, d, ..] = *blake3::hash(&json).as_bytes();
        Some(u32::from_be_bytes([a, b, c, d]))
    }
}

/// What an operator says about placement when a node starts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlacementConfig {
    /// The copies of a network that this node founds.
    pub copies: Option<CopyCount>,
    /// The zone of this node.
    pub zone: Option<String>,
    /// Bytes a second that the node fetches, on average, to take over from others; 0 for no limit.
    pub repair_rate: u64,
}

/// An operator's change of the layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayoutChange {
    /// Changes some of the settings.
    Settings(SettingsChange),
    /// Begins or ends the draining of this node.
    Drain(bool),
}

/// New values for [`NetworkSettings`]. `None` leaves a setting as it is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SettingsChange {
    /// See [`NetworkSettings::copies`].
    pub copies: Option<CopyCount>,
    /// See [`NetworkSettings::away`].
    pub away: Option<u32>,
    /// See [`NetworkSettings::code`].
    pub code: Option<Option<Code>>,
}

/// Why the layout was not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayoutError {
    /// Only the founder's nodes change the settings.
    Guest,
    /// No node can be drained while every node keeps everything.
    AllCopies,
    /// The settings would have a code that the network cannot hold.
    Code(Misfit),
    /// The other nodes cannot hold the code without this one.
    Needed(Misfit),
    /// The store failed, or the node is taking a new key.
    Stopped,
}

/// The progress of placement at one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementStatus {
    /// The settings of the network.
    pub settings: NetworkSettings,
    /// The nodes that have made an offer and are not away for too long.
    pub candidates: Vec<Candidate>,
    /// Blocks that concern this node and have too few copies on live nodes, as far as the repair
    /// queue lists them.
    pub short: usize,
    /// Blocks in the repair queue, which the node will fetch, hand off or count again.
    pub open: usize,
    /// Whether the node is scanning all blocks, or is about to.
    pub is_sweeping: bool,
}

impl PlacementStatus {
    /// Returns the zone of the node `id`; `None` if it has no zone, or takes no part in placement.
    pub fn zone_of(&self, id: NodeId) -> Option<&str> {
        let candidate = self
            .candidates
            .iter()
            .find(|candidate| candidate.id == id)?;
        candidate.offer.zone.as_deref()
    }
}

/// How well one block is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redundancy {
    /// The number of copies. Shards count as the number of copies that would survive as many
    /// losses.
    pub copies: usize,
    /// The number of copies in the settings, or the number of members if that is less.
    pub wanted: usize,
    /// Whether another trusted node has the block in its cache. That does not count as a copy, but
    /// a client can still read it.
    pub is_cached: bool,
    /// Whether the block still has pieces of another kind than the code in the settings asks for.
    pub is_converting: bool,
    /// Whether that conversion cannot go on, because too few nodes have room for the new pieces.
    pub is_stalled: bool,
    /// Why a node has a piece of the block that does not count; the gravest cause if there are
    /// several.
    pub suspect: Option<SuspectCause>,
}

/// Why a stored piece does not count as a copy at the moment, from the mildest cause to the
/// gravest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SuspectCause {
    /// The piece's disk is offline.
    Offline,
    /// The piece's disk has failed a read, which says nothing about the bytes.
    ReadError,
    /// The piece's bytes, its length or its Merkle tree did not match its hash.
    Mismatch,
}

/// On how many nodes some blocks are kept.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyCounts {
    /// The copies of each block at this node and at those that have answered, in the order of the
    /// question.
    pub blocks: Vec<Redundancy>,
    /// Whether every member that is not forgotten has answered, so that there are no other copies.
    pub is_complete: bool,
}

/// What a guest gives to its network, and what it takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contribution {
    /// The space of its nodes, in bytes.
    pub gives: u64,
    /// The bytes of its blobs, copies counted.
    pub uses: u64,
}

impl Contribution {
    /// Returns whether the guest uses more than it gives.
    pub fn is_overdrawn(&self) -> bool {
        self.uses > self.gives
    }
}

/// Why a node refuses an upload although its disk has room. The texts are for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoPlace {
    /// The node gives no space.
    #[error("This node is being drained and does not accept uploads. Use another node.")]
    Draining,
    /// So many nodes would need room.
    #[error(
        "Fewer than {0} nodes have enough free space for this upload. Delete blobs, or add a node."
    )]
    NetworkFull(usize),
    /// A guest would use more than it gives.
    #[error(
        "Your blobs and their copies would use {} bytes, but your nodes contribute only {} \
         bytes. Delete blobs, or raise --space.",
        .0.uses,
        .0.gives
    )]
    BeyondShare(Contribution),
}
