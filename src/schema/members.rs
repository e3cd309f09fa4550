//! The JSON of members and invitations.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The members.
#[derive(Debug, Serialize, ToSchema)]
pub struct Members {
    /// The members that this node knows, itself included.
    pub members: Vec<MemberResponse>,
}

/// A member.
#[derive(Debug, Serialize, ToSchema)]
pub struct MemberResponse {
    /// Its identity.
    pub id: String,
    /// Its base URL.
    pub address: String,
    /// In a closed network, the name of its owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// In a closed network, the eight digits with which the GUIDs of its owner end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner_number: Option<String>,
    /// Present if more members came with its invitation than that was for.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub overbooked: bool,
    /// alive, suspect, dead, left, forgotten or expelled.
    pub state: &'static str,
    /// Its incarnation number, which grows at each restart and refutation.
    pub incarnation: u64,
    /// When this node last heard from it; null if never since this node started.
    pub last_seen: Option<String>,
    /// Whether it is this node.
    #[serde(rename = "self")]
    pub is_self: bool,
}

/// The address of a node.
#[derive(Debug, Deserialize, ToSchema)]
pub struct Introduction {
    /// Its base URL, such as `http://127.0.0.1:7702`.
    pub address: String,
}

/// An invitation.
#[derive(Debug, Serialize, ToSchema)]
pub struct InvitationResponse {
    /// What the new node gets: `gossip-cdn node --join INVITATION`. Keep it secret.
    pub invitation: String,
    /// How many nodes may join with it.
    pub nodes: u32,
    /// When it expires.
    pub until: String,
}

/// The key of an owner.
#[derive(Debug, Serialize, ToSchema)]
pub struct KeyBackup {
    /// A node that starts with `--join` and this text has the key. It never expires; keep it secret.
    pub key: String,
}
