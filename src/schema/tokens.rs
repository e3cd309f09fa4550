//! The JSON of tokens, key pairs and shared links.

use serde::Serialize;
use utoipa::ToSchema;

/// A token or a key pair.
#[derive(Debug, Serialize, ToSchema)]
pub struct TokenResponse {
    /// Its id. For a key pair, this is the access key.
    pub id: String,
    /// Its name; may be empty.
    pub name: String,
    /// token or s3.
    pub kind: &'static str,
    /// Its rights, separated by commas.
    pub may: String,
    /// When it expires.
    pub until: String,
    /// How many bytes it may upload in all; null for any number.
    pub bytes: Option<u64>,
    /// How many of them it has used; null without a limit.
    pub used: Option<u64>,
    /// The node that issued it.
    pub issuer: String,
    /// valid, expired, revoked, or ended (by an expulsion).
    pub state: &'static str,
    /// The token, or the secret of the key pair. Only the answer that issues it has this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// The tokens of this node's owner.
#[derive(Debug, Serialize, ToSchema)]
pub struct TokensResponse {
    /// Sorted by expiry time.
    pub tokens: Vec<TokenResponse>,
}

/// A shared link.
#[derive(Debug, Serialize, ToSchema)]
pub struct ShareResponse {
    /// The link at this node. Its path and query work at every node of the same owner.
    pub url: String,
    /// When it expires.
    pub until: String,
    /// Whether this node is private. If not, the link without its query opens the blob for ever.
    pub private: bool,
}

/// The location of the admin token.
#[derive(Debug, Serialize, ToSchema)]
pub struct AdminTokenResponse {
    /// The absolute path of the file that holds it.
    pub file: String,
}
