//! The JSON of `/status` and `/scrub`.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

/// The status of a node.
#[derive(Debug, Serialize, ToSchema)]
pub struct StatusResponse {
    /// Its identity.
    pub id: String,
    /// Its base URL.
    pub address: String,
    /// Its cluster.
    pub cluster: String,
    /// Whether only invited nodes can join the network.
    pub closed: bool,
    /// Why other nodes do not listen to this one, as the last of them said; null if they do.
    pub refused: Option<String>,
    /// The version of this program.
    pub version: &'static str,
    /// Its incarnation number, which grows at each restart and refutation.
    pub incarnation: u64,
    /// Whether this request may write: it has a token that may, or the node needs none.
    pub may_write: bool,
    /// Requests whose token crossed a network unencrypted.
    pub plain_tokens: u64,
    /// Signatures of tokens and shared links that this node had to verify.
    pub signatures_verified: u64,
    /// Seconds since it started.
    pub uptime: u64,
    /// Records, tombstones included.
    pub records: u64,
    /// Live blobs.
    pub blobs: u64,
    /// Deleted blobs.
    pub tombstones: u64,
    /// Blobs with concurrent versions, live or deleted.
    pub conflicts: u64,
    /// Payloads here.
    pub payloads: u64,
    /// Their bytes.
    pub payload_bytes: u64,
    /// The root of the record set: equal on nodes with the same records.
    pub root: String,
    /// Payloads that this node wants but does not have yet.
    pub wanted: usize,
    /// Live members that have answered this node, it included.
    pub live_members: usize,
    /// The factor by which this node waits longer for others while it is under strain itself: 1 when well, 8 at worst.
    pub local_health: u32,
    /// Its bootstrap nodes, and whether the last try to register there succeeded; null before the first.
    pub bootstraps: BTreeMap<String, Option<bool>>,
    /// Bodies being received.
    pub uploads: usize,
    /// Whether this node has everything that a majority of the voters of the message history had.
    pub synchronised: bool,
    /// What the node is doing in the message history.
    pub transaction: TransactionResponse,
    /// The voters of the message history.
    pub epoch: EpochResponse,
    /// The message history on this node.
    pub history: HistoryResponse,
    /// Counters since the start.
    pub counters: BTreeMap<&'static str, u64>,
    /// Payload bytes from other nodes, counted since the start.
    pub transfers: BTreeMap<&'static str, u64>,
    /// Copies that do not match their hash.
    pub damage: Damage,
    /// The running scrub, or the last one.
    pub scrub: ScrubResponse,
    /// The misbehaviour of peers.
    pub misbehaviour: Vec<Misbehaved>,
    /// The disk under the data folder; null if the system does not tell.
    pub disk: Option<Disk>,
}

/// What the node is doing in the message history, in the states of the founding table.
#[derive(Debug, Serialize, ToSchema)]
pub struct TransactionResponse {
    /// The first state below that is not Connected.
    pub state: String,
    /// When the node entered it, in RFC 3339.
    pub since: String,
    /// Its state as coordinator.
    pub coordinator: String,
    /// Its state as participant.
    pub participant: String,
    /// Its state when it asks for an update.
    pub asker: String,
    /// Its state when it sends updates.
    pub sender: String,
    /// How often each signal came since the start.
    pub signals: BTreeMap<String, u64>,
}

/// An epoch of the message history.
#[derive(Debug, Serialize, ToSchema)]
pub struct EpochResponse {
    /// Its number; 0 without a history.
    pub number: u64,
    /// The history; null without one.
    pub history: Option<String>,
    /// The voters.
    pub voters: Vec<String>,
    /// The node whose ballot this node follows.
    pub coordinator: Option<String>,
    /// voter, learner or none.
    pub role: &'static str,
}

/// The message history on a node.
#[derive(Debug, Serialize, ToSchema)]
pub struct HistoryResponse {
    /// Messages delivered here.
    pub messages: u64,
    /// Bytes of their bodies.
    pub bytes: u64,
    /// Of them, ordered ones.
    pub ordered: u64,
    /// The last slot decided here.
    pub slot: u64,
    /// Messages that are known here but not delivered.
    pub pending: usize,
    /// Other histories whose nodes this node met in the last two minutes.
    pub apart: Vec<String>,
    /// Histories that this node left.
    pub set_aside: Vec<String>,
    /// Live members with other messages in a slot than this node; at most 16. Empty unless a node lies or a voter's
    /// disk has forgotten a vote.
    pub forks: Vec<ForkResponse>,
}

/// A member whose order of messages differs from this node's.
#[derive(Debug, Serialize, ToSchema)]
pub struct ForkResponse {
    /// Its node id.
    pub node: String,
    /// The first slot that differs, once the two nodes have found it.
    pub slot: Option<u64>,
    /// The round of the ballot in which this node voted on that slot, if it did.
    pub ballot: Option<u64>,
    /// The coordinator of that ballot.
    pub coordinator: Option<String>,
}

/// The disk under the data folder.
#[derive(Debug, Serialize, ToSchema)]
pub struct Disk {
    /// Bytes free, the reserve included.
    pub free: u64,
    /// Bytes of them that uploads leave free.
    pub reserve: u64,
}

/// Copies of payloads that did not match their hash. They count as missing and are fetched again.
#[derive(Debug, Serialize, ToSchema)]
pub struct Damage {
    /// Payloads that are missing because of damage: no other node has sent them yet.
    pub missing: u64,
    /// Copies found damaged since the start.
    pub found: u64,
    /// Payloads replaced by a good copy since the start.
    pub replaced: u64,
    /// Records whose row was damaged at the start; other nodes send them again.
    pub records: u64,
}

/// How often a peer misbehaved in one way.
#[derive(Debug, Serialize, ToSchema)]
pub struct Misbehaved {
    /// The node id of the peer, or its IP address if it sent no valid message of this cluster; null for all peers
    /// beyond the limit.
    pub sender: Option<String>,
    /// The kind of misbehaviour.
    pub kind: &'static str,
    /// How often.
    pub count: u64,
}

/// The progress of the running scrub, or the result of the last one.
#[derive(Debug, Serialize, ToSchema)]
pub struct ScrubResponse {
    /// Whether one is running.
    pub running: bool,
    /// Payloads checked.
    pub payloads: u64,
    /// Bytes checked.
    pub bytes: u64,
    /// Payloads found damaged.
    pub bad: u64,
    /// Rows of records found damaged; the next start of the node repairs them.
    pub records_bad: u64,
    /// When it began; before the first one, when the data folder was made.
    pub begun: String,
    /// When the last one ended.
    pub finished: Option<String>,
}
