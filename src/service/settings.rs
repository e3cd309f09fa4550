//! The node settings that affect the APIs, such as credentials, upload limits and the public URL.

use std::collections::BTreeMap;

use gossip_cdn_server::admin_token::AdminToken;
use gossip_cdn_server::timeout::ClientTimeout;

use crate::blobs::Limits;

/// What clients without a token get at a node of a closed network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Blobs by shared links.
    Private,
    /// Blobs by their links.
    Links,
    /// The same as in an open network, except for what needs the admin right.
    Everybody,
}

/// The operator's settings for the APIs.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The base URL under which other nodes reach this one.
    pub address: String,
    /// The base URL of links; if `None`, links use the one that each client uses.
    pub public_url: Option<String>,
    /// The cluster.
    pub cluster: String,
    /// Limits of uploads.
    pub limits: Limits,
    /// The token in the data folder, which has all rights.
    pub admin_token: AdminToken,
    /// A token with all rights. In an open network without one, anybody may write.
    pub write_token: Option<String>,
    /// An access key and its secret, with which clients may read, write and delete.
    pub key_pair: Option<(String, String)>,
    /// A bucket that S3 clients need not create.
    pub bucket: Option<String>,
    /// The node belongs to a closed network.
    pub closed: bool,
    /// What clients without a token get in a closed network.
    pub audience: Audience,
    /// Whether the node accepts tokens that come by plain HTTP from public addresses.
    pub plain_tokens: bool,
    /// How long to wait for clients.
    pub client_timeout: ClientTimeout,
    /// The buckets that have host names of their own, by these names in lowercase.
    pub sites: BTreeMap<String, String>,
}

impl Settings {
    /// Whether the operator has set a secret. Writing then needs a credential.
    pub fn is_guarded(&self) -> bool {
        self.write_token.is_some() || self.key_pair.is_some()
    }

    /// Whether clients have the read right without a token.
    pub fn is_read_freely(&self) -> bool {
        !self.closed || self.audience == Audience::Everybody
    }
}
