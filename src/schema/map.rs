//! Response types of `GET /-/network`, which describes the members and their recent gossip. Nodes
//! and bootstrap nodes (discovery servers) use the same format.

use std::collections::BTreeMap;

use gossip_cdn_model::{Member, NodeId, WallTime};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::members::MemberStatus;
use crate::status::disks::DiskState;
use crate::status::readiness::Unreadiness;
use crate::time::rfc3339;

/// The members of the network and their recent gossip exchanges.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Map {
    /// The members, sorted by node id.
    pub nodes: Vec<NodeView>,
    /// The gossip exchanges in the last minute.
    pub exchanges: Vec<Exchange>,
}

/// A member of the network.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct MemberView {
    /// The member's node id, a GUID.
    #[schema(example = "67e55044-10b1-826f-9247-bb680e5fe0c8")]
    pub id: String,
    /// The member's base URL.
    #[schema(example = "http://127.0.0.1:7701")]
    pub address: String,
    /// The ids of the members that relay connections to this one, because it is behind NAT or a
    /// firewall. Absent if it needs no relay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub relays: Vec<String>,
    /// The member's state. A bootstrap node reports only `alive`, `dead` and `left`, and considers
    /// a member dead after 15 seconds without contact.
    pub state: MemberStatus,
    /// The member's incarnation number. It increases when the member restarts or refutes a report
    /// that it has failed.
    pub incarnation: u64,
    /// The time of the last contact with the member (RFC 3339), or null if there has been none
    /// since startup.
    pub last_seen: Option<String>,
}

/// A member and the status that it last reported.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    /// The member.
    #[serde(flatten)]
    pub member: MemberView,
    /// True for the node that sent this response; otherwise absent.
    #[serde(default, rename = "self", skip_serializing_if = "std::ops::Not::not")]
    pub is_self: bool,
    /// The status that the member last reported.
    #[serde(flatten)]
    pub report: Report,
}

/// The status that a member reports about itself. All fields are null until its first report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Report {
    /// The member's name. A bootstrap node does not know it.
    pub name: Option<String>,
    /// The member's software version.
    pub version: Option<String>,
    /// The member's protocol version. A bootstrap node does not report it.
    pub protocol: Option<u32>,
    /// The number of blobs, excluding deleted ones.
    pub blobs: Option<u64>,
    /// The number of blob records, including those of deleted blobs.
    pub records: Option<u64>,
    /// The total size of the blob content that the member stores, in bytes.
    pub block_bytes: Option<u64>,
    /// The number of blocks (blob contents) that the member still needs to fetch.
    pub wanted: Option<u64>,
    /// The number of messages that the member has delivered.
    pub messages: Option<u64>,
    /// The id of the member's message history (message log), or null if it has none.
    pub history: Option<Uuid>,
    /// A fingerprint of the member's records. Members with the same fingerprint have the same
    /// records.
    pub root: Option<String>,
    /// Why the member is not ready, or null if it is. A bootstrap node does not know it.
    pub unready: Option<Unreadiness>,
    /// Why the member's disks or connections keep it from taking uploads, or null if they do not.
    pub unwritable: Option<Unreadiness>,
    /// The disks that the member cannot use, by their paths. Absent if it has reported none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    pub failed_disks: BTreeMap<String, DiskState>,
    /// Whether the member has yet to find out which files its disks have. A bootstrap node does not
    /// know it.
    pub searching_disks: Option<bool>,
    /// When the member sent this report (RFC 3339).
    pub reported: Option<String>,
}

/// A gossip exchange between two nodes.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Exchange {
    /// The id of the node that started or reported the exchange.
    pub from: String,
    /// The id of the other node.
    pub to: String,
    /// When the exchange was recorded (RFC 3339).
    pub last_seen: String,
}

impl Map {
    /// Returns the member with the node id `id`.
    pub fn node(&self, id: &str) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.member.id == id)
    }
}

impl MemberView {
    /// Describes `member`. `last_seen` is the time of the last contact with it, if there was any.
    pub fn new(member: &Member, last_seen: Option<WallTime>) -> Self {
        Self {
            id: member.id.to_string(),
            address: member.address.clone(),
            relays: member.relays().iter().map(ToString::to_string).collect(),
            state: member.into(),
            incarnation: member.incarnation,
            last_seen: last_seen.map(rfc3339),
        }
    }
}

impl Exchange {
    /// Describes an exchange between two nodes that was recorded at `last_seen`.
    pub fn new(from: NodeId, to: NodeId, last_seen: WallTime) -> Self {
        Self {
            from: from.to_string(),
            to: to.to_string(),
            last_seen: rfc3339(last_seen),
        }
    }
}
