//! Response types of `GET /-/status` and `POST /-/scrub`.

pub mod disks;
pub mod readiness;

use std::collections::BTreeMap;

use gossip_cdn_model::Reachability;
use gossip_cdn_model::admission::NotAdmitted;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::cache::CacheResponse;
use crate::status::readiness::Unreadiness;

/// The queue in which uploads wait until a node has time for them.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
pub struct UploadQueue {
    /// The uploads that are waiting.
    pub waiting: u64,
    /// Whether, in the last 30 seconds, the queue was very long or a client has given up waiting.
    pub overloaded: bool,
    /// The uploads that got 503 because they had waited too long, since the node's start.
    pub refused: u64,
    /// The uploads whose clients have given up waiting, since the node's start.
    pub abandoned: u64,
}

/// The last complete backup of an owner's files.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LastBackup {
    /// The time that the backup shows, in the format of RFC 3339.
    pub time: String,
    /// Whether that time is more than two days from the present.
    pub overdue: bool,
}

/// The status of a node.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct StatusResponse {
    /// The node id.
    pub id: String,
    /// The ids that the node's data had before it was restored, oldest first.
    #[serde(default)]
    pub former_ids: Vec<String>,
    /// The node's name, which is only a label for people.
    pub name: String,
    /// The name of the node's cluster.
    pub cluster: String,
    /// Whether the node is open and listens beyond loopback, so that anybody who reaches it can
    /// read, write and delete.
    pub exposed: bool,
    /// Whether the node is open to public addresses without `--open`, because it was so under
    /// release 0.1.0.
    #[serde(default)]
    pub open_unasked: bool,
    /// Whether the secret of the root key is `minioadmin`. It is true only for an admin.
    #[serde(default)]
    pub well_known_root_key: bool,
    /// How the node stands with its network.
    #[serde(flatten)]
    pub standing: Standing,
    /// Why `/readyz` fails, or null if the node is ready.
    pub unready: Option<Unreadiness>,
    /// Why the node's disks or connections keep it from taking uploads, or null if they do not.
    pub unwritable: Option<Unreadiness>,
    /// Whether other members can connect to this node.
    pub reachability: ReachabilityStatus,
    /// The ids of the live members that cannot connect to this node at its address.
    pub blocked_callers: Vec<String>,
    /// The addresses of members without relays that have called in the last two minutes, and to
    /// which this node cannot connect.
    pub uncallable: Vec<String>,
    /// The addresses of members whose links to this node pass small messages, but drop large ones.
    #[serde(default)]
    pub stalled_links: Vec<String>,
    /// The node's software version.
    pub version: String,
    /// The version of the protocol between nodes that this node uses.
    pub protocol: u32,
    /// The ids of the members that this node cannot talk to because of their protocol version, with
    /// that version.
    pub incompatible: BTreeMap<String, u32>,
    /// The node's incarnation number. It increases when the node restarts or refutes a report that
    /// it has failed.
    pub incarnation: u64,
    /// Whether the client that sent this request is allowed to upload blobs outside buckets.
    pub may_write: bool,
    /// The number of requests whose access key was sent over a network without encryption.
    pub plain_keys: u64,
    /// The private addresses that keep forwarding requests, although `--trusted-proxy` does not
    /// name them. Only an admin sees them.
    #[serde(default)]
    pub untrusted_proxies: Vec<String>,
    /// Whether a TLS certificate that the node should have for its clients is missing or has
    /// expired.
    pub lacks_certificate: bool,
    /// The number of signature checks that this node has performed for shared links.
    pub signatures_verified: u64,
    /// Seconds since the node started.
    pub uptime: u64,
    /// The number of blob records, including those of deleted blobs.
    pub records: u64,
    /// The number of blobs, excluding deleted ones.
    pub blobs: u64,
    /// The number of deleted blobs.
    pub tombstones: u64,
    /// The number of objects that were deleted while this node was away for long, and that it keeps
    /// in its trash.
    pub dropped: u64,
    /// The number of deleted objects that a recovery has brought back, as far as this node knows.
    pub returned: u64,
    /// The number of blobs with concurrent versions, including deleted blobs.
    pub conflicts: u64,
    /// The number of blocks (blob contents) stored on this node.
    pub blocks: u64,
    /// The total size of the blocks stored on this node, in bytes.
    pub block_bytes: u64,
    /// A fingerprint of the node's records. Nodes with the same records have the same fingerprint.
    pub root: String,
    /// The number of blocks that this node still needs to fetch.
    pub wanted: usize,
    /// The number of live members that have responded to this node, plus the node itself.
    pub live_members: usize,
    /// The multiplier for this node's failure detection timeouts, from 1 (healthy) to 8
    /// (overloaded).
    pub local_health: u32,
    /// For each bootstrap node, whether the last attempt to register with it succeeded. The value
    /// is null until the first attempt has finished.
    pub bootstraps: BTreeMap<String, Option<bool>>,
    /// The HTTP cache in front of the origins.
    pub cache: CacheResponse,
    /// The number of uploads in progress.
    pub uploads: usize,
    /// The queue in which further uploads wait for their turn.
    #[serde(default)]
    pub upload_queue: UploadQueue,
    /// Whether this node's message log has caught up with a majority of the voting nodes.
    pub synchronised: bool,
    /// The node's state in the consensus protocol that orders messages.
    pub transaction: TransactionResponse,
    /// The current set of voting nodes, and this node's role.
    pub epoch: EpochResponse,
    /// Statistics about this node's message history (message log).
    pub history: HistoryResponse,
    /// Protocol counters since the node started.
    pub counters: BTreeMap<String, u64>,
    /// Counters for block transfers from other nodes since the node started.
    pub transfers: BTreeMap<String, u64>,
    /// What this node knows of the network's time, and of the members' clocks.
    #[serde(default)]
    pub time: TimeStatus,
    /// Counts of corrupted data found on this node.
    pub damage: Damage,
    /// The progress or result of the latest scrub (integrity check).
    pub scrub: ScrubResponse,
    /// The last complete backup at any node of this owner, or null if none is recorded.
    pub last_backup: Option<LastBackup>,
    /// The state of each background job, by its name.
    pub jobs: BTreeMap<String, JobState>,
    /// Protocol violations by peers.
    pub misbehaviour: Vec<Misbehaved>,
    /// Free space on the disk that contains the data folder, or null if the operating system does
    /// not report it.
    pub disk: Option<Disk>,
    /// The disks besides the data folder.
    #[serde(default)]
    pub disks: disks::DisksResponse,
    /// Whether the node has yet to find out which files its disks have, as after its start or the
    /// loss of its data folder. No file counts as lost meanwhile.
    #[serde(default)]
    pub searching_disks: bool,
}

/// The state of a background job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// It works, or waits for work.
    Running,
    /// It has nothing more to do until the node's next start.
    Finished,
    /// It has crashed. A restart of the node starts it again.
    Failed,
}

/// Where a node is, and whether its network accepts it.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Standing {
    /// The node's base URL.
    pub address: String,
    /// Whether only invited nodes can join the network.
    pub closed: bool,
    /// The most recent reason that another node gave for rejecting this node, or null if this node
    /// is accepted.
    pub refused: Option<RefusalReason>,
    /// The addresses that have rejected this node in the last two minutes, with their reasons.
    pub refusals: BTreeMap<String, RefusalReason>,
    /// The addresses of members of another closed network that have called in the last two minutes,
    /// while this node was alone in a network that it created. This node may have lost its data
    /// folder. The addresses are not verified.
    pub foreign_callers: Vec<String>,
    /// The addresses of the members through which this node has entered its network.
    pub entrances: Vec<String>,
    /// The id of the closed network, or null in an open one.
    pub network: Option<String>,
    /// Whether the network secret is being replaced, and the old one still counts for known
    /// members.
    pub has_old_secret: bool,
    /// Whether the last change of the network secret was routine, so that the access keys and
    /// shared links from before it do not need the old secret.
    #[serde(default)]
    pub keeps_earlier_keys: bool,
    /// What is wrong with the keys that encrypt this owner's files.
    pub keys: KeyStanding,
    /// Whether the node is locked, and its settings would make it begin a network of its own if its
    /// data folder were empty.
    pub founds_if_empty: bool,
    /// The folders in which the node has set a damaged database aside.
    pub set_aside: Vec<String>,
}

/// What is wrong with a node's keys for encryption. All is false at an open node.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct KeyStanding {
    /// Whether the node lacks the key with which it should encrypt.
    pub missing: bool,
    /// Whether a request has met a file under a key that the node still lacks.
    pub unknown: bool,
    /// Whether the keys of replaced secrets are not yet stored under the current one.
    pub unsaved: bool,
    /// Whether files are encrypted, although the data folder has or has had their key in plain
    /// form.
    pub exposed: bool,
}

/// Whether other members can connect to a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ReachabilityStatus {
    /// No member has called yet.
    #[default]
    Unknown,
    /// The node is finding out.
    Checking,
    /// Members connect to its address.
    Direct,
    /// Some members need a relay.
    Relayed,
    /// No member can connect, not even through a relay.
    Unreachable,
}

impl From<Reachability> for ReachabilityStatus {
    fn from(reachability: Reachability) -> Self {
        match reachability {
            Reachability::Unknown => Self::Unknown,
            Reachability::Checking => Self::Checking,
            Reachability::Direct => Self::Direct,
            Reachability::Relayed => Self::Relayed,
            Reachability::Unreachable => Self::Unreachable,
        }
    }
}

/// Why another node has rejected this one, in that node's words.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RefusalReason(pub String);

impl RefusalReason {
    /// Returns whether the rejection was for `reason`. Nodes send only the reason's text, and the
    /// HTTP status is put in front of it, so this compares the end.
    pub fn is(&self, reason: NotAdmitted) -> bool {
        self.0.ends_with(&reason.to_string())
    }
}

/// The node's state in the consensus protocol that orders messages. A node has four roles, and each
/// role is in the state `Connected` while it is idle.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TransactionResponse {
    /// The overall state: the first of `leader`, `participant`, `asker` and `sender` that is
    /// not `Connected`.
    pub state: String,
    /// When the node entered the overall state (RFC 3339).
    pub since: String,
    /// The node's state as the leader (Paxos proposer).
    pub leader: String,
    /// The node's state as a participant (Paxos acceptor).
    pub participant: String,
    /// The node's state as a receiver of messages that it missed.
    pub asker: String,
    /// The node's state as a sender of messages that other nodes missed.
    pub sender: String,
    /// How often each protocol event has occurred since the node started.
    pub signals: BTreeMap<String, u64>,
}

/// An epoch: one configuration of the nodes that vote on the order of messages.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct EpochResponse {
    /// The epoch number, or 0 if the node has no message history.
    pub number: u64,
    /// The id of the message history, or null if the node has none.
    pub history: Option<String>,
    /// The ids of the voting nodes.
    pub voters: Vec<String>,
    /// The id of the node that this node regards as the leader (Paxos leader).
    pub leader: Option<String>,
    /// This node's role: `voter`, `learner` (receives messages but does not vote) or `none`.
    pub role: String,
}

/// Statistics about a node's history: the log of messages and of writes to strong buckets.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct HistoryResponse {
    /// The number of messages that this node has delivered.
    pub messages: u64,
    /// The total body size of the delivered messages, in bytes.
    pub bytes: u64,
    /// The number of delivered messages on the `ordered` channel.
    pub ordered: u64,
    /// The last consensus log position that this node knows to be decided.
    pub slot: u64,
    /// The number of messages that this node has received but not yet delivered.
    pub pending: usize,
    /// 0 for an original history. Each recovery from a lost majority chooses a higher number.
    pub timeline: u16,
    /// Whether this node's records may lack writes to strong buckets, until it has compared them
    /// with another node's.
    pub catching_up: bool,
    /// Whether it has looked in vain for a node with complete records to compare them with.
    pub no_source: bool,
    /// Whether a history in `apart` takes precedence, so that this node refuses requests for strong
    /// buckets.
    pub superseded: bool,
    /// Whether this node's disk is too full to apply further writes from the log.
    pub full: bool,
    /// The current period of the log of writes. A period lasts a minute, or less under heavy load.
    pub period: u64,
    /// The approximate size of the recent writes that this node keeps in its log, in bytes.
    pub tail_bytes: u64,
    /// The number of blocks that this node keeps for writes that are not decided yet.
    pub pins: usize,
    /// The ids of other message histories, used by nodes that were in contact with this node in the
    /// last two minutes.
    pub apart: Vec<String>,
    /// The id of the first history, which a recovery keeps. It is the id of an open network.
    #[serde(default)]
    pub ancestor: Option<String>,
    /// The other open networks that this node has met in the last two minutes.
    #[serde(default)]
    pub other_networks: Vec<OtherNetworkResponse>,
    /// The network that `--merge-into` names, until this node has joined it.
    #[serde(default)]
    pub pending_merge: Option<String>,
    /// The ids of the message histories that this node has left and archived.
    pub set_aside: Vec<String>,
    /// Up to 16 live members whose message log conflicts with this node's log. This is empty unless
    /// a node is malicious or a voter has lost data from its disk.
    pub forks: Vec<ForkResponse>,
}

/// Another open network, with which a node exchanges nothing.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct OtherNetworkResponse {
    /// The id of that network, for `--merge-into`.
    pub id: String,
    /// The address of one of its nodes.
    pub address: String,
    /// The number of its nodes.
    pub nodes: usize,
    /// Whether it is the larger of the two networks. Both agree on that, even if they have the same
    /// number of nodes.
    pub larger: bool,
}

/// A member whose order of messages differs from this node's.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ForkResponse {
    /// The member's node id.
    pub node: String,
    /// The first log position at which the two logs differ, or null until it has been found.
    pub slot: Option<u64>,
    /// The round number of the Paxos ballot in which this node voted on that position, or null if
    /// it did not vote.
    pub ballot: Option<u64>,
    /// The id of the node that led that ballot.
    pub leader: Option<String>,
}

/// Free space on the disk that contains the data folder.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Disk {
    /// The free space in bytes, including the reserve.
    pub free: u64,
    /// The reserved space in bytes, which only deletes and the log of ordered writes may use.
    pub reserve: u64,
    /// The space in bytes above the reserve that is kept for metadata and messages. Uploads may not
    /// use it.
    pub headroom: u64,
    /// The bytes there that only the trash needs. They are not in `free`, but make way for uploads.
    #[serde(default)]
    pub trash: u64,
}

/// Counts of corrupted data. A block that does not match its hash is treated as missing and is
/// fetched again.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Damage {
    /// The number of damaged blocks that have not been replaced yet.
    pub missing: u64,
    /// The number of copies and shards that are kept, but do not count: they have failed a read or
    /// a check, or their disk is offline.
    #[serde(default)]
    pub suspect: u64,
    /// The number of damaged blocks found since the node started.
    pub found: u64,
    /// The number of damaged blocks replaced with an intact copy since the node started.
    pub replaced: u64,
    /// The number of damaged blob records found at startup. They are restored from other nodes.
    pub records: u64,
    /// How often the indexes did not match the blob records, and were rebuilt, since the node
    /// started.
    pub indexes: u64,
    /// The number of flipped bits that were corrected in the database since the node started.
    #[serde(default)]
    pub corrected_bits: u64,
}

/// What a node knows of the network's time.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TimeStatus {
    /// Where the node takes its time from.
    pub source: TimeSource,
    /// The members whose clocks are more than a minute off, by their ids. Each has the seconds by
    /// which it is ahead of the time that this node uses; negative if it is behind.
    pub wrong_clocks: BTreeMap<String, i64>,
}

/// The result of confirming the time.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TimeConfirmation {
    /// Whether the node had doubted the time. If not, nothing has changed.
    pub was_doubted: bool,
}

/// Where a node takes its time from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TimeSource {
    /// The clocks of a majority of the voters, which agree.
    Network,
    /// Its own clock, because no other node votes.
    #[default]
    Own,
    /// Its own clock. That clock has jumped by less than a day, so nothing expires for an hour.
    Jumped,
    /// Its own clock. The time has jumped, so nothing expires until a second clock or the operator
    /// confirms it.
    Unconfirmed,
    /// Its own clock. Clocks have disagreed, so nothing expires, and no retention begins or ends,
    /// until they agree again or the operator confirms the time.
    Disputed,
    /// It is waiting for the clocks of the voters.
    Measuring,
    /// Its own clock, because no majority of the voters is known to agree. Nothing expires, and no
    /// retention begins or ends.
    Unknown,
}

/// The number of protocol violations of one kind by one peer.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Misbehaved {
    /// The peer's node id, or its IP address if it could not be identified as a member. Only a
    /// limited number of peers are tracked individually; null stands for all the others.
    pub sender: Option<String>,
    /// The kind of violation.
    pub kind: String,
    /// The number of violations.
    pub count: u64,
}

/// The progress of the running scrub (integrity check), or the result of the last one.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ScrubResponse {
    /// Whether a scrub is running.
    pub running: bool,
    /// The number of blocks checked.
    pub blocks: u64,
    /// The number of bytes checked.
    pub bytes: u64,
    /// The number of damaged blocks found.
    pub bad: u64,
    /// The number of damaged blob records found. They are repaired when the node restarts.
    pub records_bad: u64,
    /// When the scrub started. If no scrub has run yet, this is when the data folder was created.
    pub begun: String,
    /// When the last scrub finished.
    pub finished: Option<String>,
}
