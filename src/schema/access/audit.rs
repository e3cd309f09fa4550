//! Response types for auditing access: the list of grants, and the audit trail.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::consequences::{Consequence, Topic};

/// Who can reach what.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct GrantsResponse {
    /// The grants, sorted by their kind and their path.
    pub grants: Vec<GrantResponse>,
}

/// A setting, a key, a link or an invitation through which somebody gets or loses data.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct GrantResponse {
    /// The kind of grant, which says how to end it.
    pub kind: Topic,
    /// The name of the bucket, or the id or name of the thing that has to be removed to end it.
    pub name: String,
    /// The text with which all paths begin that it reaches. Empty for the whole network.
    pub path: String,
    /// What it gives to whom.
    pub text: String,
    /// The key or the person who has created or last changed it, or null if that is unknown.
    pub created_by: Option<String>,
    /// When that happened, in RFC 3339, or null if that is unknown.
    pub created: Option<String>,
}

/// A part of the audit trail.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AuditResponse {
    /// The latest entries that match, the oldest first.
    pub entries: Vec<AuditEntry>,
    /// Whether earlier entries match too.
    pub has_more: bool,
    /// How many batches of entries this node cannot decrypt.
    pub unreadable: usize,
}

/// Something that a key, a person or the node has done.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// When it happened, in RFC 3339.
    pub time: String,
    /// The name of the node at which it happened.
    pub node: String,
    /// The id of the key, `PROVIDER:SUBJECT`, or a phrase such as `a lifecycle rule`.
    pub actor: String,
    /// The client's address, or null if the node has acted by itself.
    #[schema(value_type = Option<String>)]
    pub address: Option<IpAddr>,
    /// `delete`, `delete version`, `gap`, an operation of S3, or a method with its path.
    pub action: String,
    /// What was acted on: `BUCKET`, `BUCKET/KEY`, a GUID, or the id of a new key. It may be empty.
    pub object: String,
    /// `done`, `undecided`, or the status with which the request has failed.
    pub result: String,
    /// The values of a change, the id of a version, or the name of a lifecycle rule.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// What a change of settings has exposed, deleted and ended; at most 100.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consequences: Vec<Consequence>,
}
