//! The map of a network, in JSON. A node and a bootstrap node answer `GET /network` in the same form.

use gossip_cdn_protocol::{Member, NodeId, WallTime};
use serde::Serialize;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::time::rfc3339;

/// The map of the network.
#[derive(Debug, Serialize, ToSchema)]
pub struct Map {
    /// The members, in the order of their ids.
    pub nodes: Vec<NodeView>,
    /// The exchanges of the last minute.
    pub exchanges: Vec<Exchange>,
}

/// A member.
#[derive(Debug, Serialize, ToSchema)]
pub struct MemberView {
    /// Its node id, a GUID.
    #[schema(example = "67e55044-10b1-826f-9247-bb680e5fe0c8")]
    pub id: String,
    /// Its base URL.
    #[schema(example = "http://127.0.0.1:7701")]
    pub address: String,
    /// `alive`, `dead` or `left`; nodes also say `suspect` and `forgotten`. For a bootstrap node, a member is dead
    /// after 15 s of silence.
    #[schema(example = "alive")]
    pub state: &'static str,
    /// Its incarnation number, which grows at each restart and refutation.
    pub incarnation: u64,
    /// When it was last heard, in RFC 3339; null if never since the start.
    pub last_seen: Option<String>,
}

/// A member with its report.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeView {
    /// The member.
    #[serde(flatten)]
    pub member: MemberView,
    /// True for the node that answers, else absent.
    #[serde(rename = "self", skip_serializing_if = "std::ops::Not::not")]
    pub is_self: bool,
    /// Its report.
    #[serde(flatten)]
    pub report: Report,
}

/// What a member reports of itself. Everything is null until it has reported.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct Report {
    /// The version of its program.
    pub version: Option<String>,
    /// Its live blobs.
    pub blobs: Option<u64>,
    /// Its records, tombstones included.
    pub records: Option<u64>,
    /// Bytes of the payloads it holds.
    pub payload_bytes: Option<u64>,
    /// Payloads on their way to it.
    pub wanted: Option<u64>,
    /// Messages delivered there.
    pub messages: Option<u64>,
    /// The message history that it belongs to; null without one.
    pub history: Option<Uuid>,
    /// Root of its record set: equal roots, equal sets.
    pub root: Option<String>,
    /// When it reported this, in RFC 3339.
    pub reported: Option<String>,
}

/// An exchange.
#[derive(Debug, Serialize, ToSchema)]
pub struct Exchange {
    /// The node that called, or that reported the exchange.
    pub from: String,
    /// The other node.
    pub to: String,
    /// When the exchange was noted, in RFC 3339.
    pub last_seen: String,
}

impl MemberView {
    /// A member that was last heard at that time.
    pub fn new(member: &Member, last_seen: Option<WallTime>) -> Self {
        Self {
            id: member.id.to_string(),
            address: member.address.clone(),
            state: member.shown_state(),
            incarnation: member.incarnation,
            last_seen: last_seen.map(rfc3339),
        }
    }
}

impl Exchange {
    /// An exchange that was noted at that time.
    pub fn new(from: NodeId, to: NodeId, last_seen: WallTime) -> Self {
        Self { from: from.to_string(), to: to.to_string(), last_seen: rfc3339(last_seen) }
    }
}
