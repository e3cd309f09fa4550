//! Response types of the API for tokens, S3 key pairs and shared links.

use serde::Serialize;
use utoipa::ToSchema;

/// A token or an S3 key pair.
#[derive(Debug, Serialize, ToSchema)]
pub struct TokenResponse {
    /// The token's id. For a key pair, this is the access key.
    pub id: String,
    /// The token's label, which may be empty.
    pub name: String,
    /// `token`, or `s3` for a key pair.
    pub kind: &'static str,
    /// The token's rights, separated by commas.
    pub may: String,
    /// When the token expires.
    pub until: String,
    /// The token's total upload quota in bytes, or null if it is unlimited.
    pub bytes: Option<u64>,
    /// The bytes of the quota that have been used, or null if there is no quota.
    pub used: Option<u64>,
    /// The id of the node that issued the token.
    pub issuer: String,
    /// `valid`, `expired`, `revoked`, or `ended` (invalidated because a node was expelled).
    pub state: &'static str,
    /// The token itself, or the key pair's secret key. It is returned only once, when it is issued.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// The tokens of this node's owner.
#[derive(Debug, Serialize, ToSchema)]
pub struct TokensResponse {
    /// The tokens, sorted by expiry time.
    pub tokens: Vec<TokenResponse>,
}

/// A shared link.
#[derive(Debug, Serialize, ToSchema)]
pub struct ShareResponse {
    /// The link's URL on this node. The same path and query work on every node of the same owner.
    pub url: String,
    /// When the link expires.
    pub until: String,
    /// Whether the blob is private on this node. If false, the URL also works without its query, even after the link
    /// expires.
    pub private: bool,
}

/// The location of the admin token.
#[derive(Debug, Serialize, ToSchema)]
pub struct AdminTokenResponse {
    /// The absolute path of the admin token file.
    pub file: String,
}
