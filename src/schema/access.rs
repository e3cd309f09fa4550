//! Request and response types for access keys and shared links.

pub mod audit;
pub mod consequences;

use gossip_cdn_model::grant::Secret;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How the id of a temporary key begins.
pub const TEMPORARY_PREFIX: &str = "GTMP";

/// The access key to issue.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AccessKeyRequest {
    /// A name that says what the key is for.
    #[serde(default)]
    pub name: String,
    /// The key's permissions, each as `RIGHTS`, `RIGHTS:BUCKET` or `RIGHTS:BUCKET/PREFIX`. RIGHTS
    /// is a comma-separated list of read, get, list, write, create, delete, destroy, lock, metrics
    /// and admin. `policy:NAME` names a policy, and `limit:NAME` one that must allow each request
    /// too.
    #[serde(default)]
    pub may: Vec<String>,
    /// The names of policies that the key has besides.
    #[serde(default)]
    pub policies: Vec<String>,
    /// For how many seconds the key is valid. By default, it is valid until it is revoked.
    pub seconds: Option<u64>,
    /// When the key expires, in RFC 3339 and UTC, instead of `seconds`.
    pub until: Option<String>,
    /// The key's id. By default, the id and the secret are random.
    pub id: Option<String>,
    /// The secret that goes with `id`.
    #[schema(value_type = Option<String>)]
    pub secret: Option<Secret>,
    /// How many bytes the key may upload in total. By default, there is no limit.
    pub bytes: Option<u64>,
}

/// An issued access key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessKeyResponse {
    /// The key's id, which S3 clients call the access key id.
    pub id: String,
    /// The key's secret. Only the response that issues the key contains it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// The key's name, which may be empty.
    pub name: String,
    /// The key's permissions.
    pub may: Vec<String>,
    /// When the key expires, or null if it does not.
    pub until: Option<String>,
    /// How many bytes the key may upload in total, or null if there is no limit.
    pub bytes: Option<u64>,
    /// How many bytes the key has uploaded, or null if there is no limit.
    pub used: Option<u64>,
    /// The id of the node that issued the key.
    pub issuer: String,
    /// Whether the key works.
    pub state: KeyState,
    /// Whether the key works only until the old network secret is removed from the settings.
    #[serde(default)]
    pub ends_with_old_secret: bool,
    /// The key or the person who has issued it, or null if that is unknown.
    pub created_by: Option<String>,
    /// When it was issued, or null if that is unknown.
    pub created: Option<String>,
    /// The beginning of the last hour in which it was used, or null if it never was.
    pub last_used: Option<String>,
    /// The id of the key that replaces it, or null if it was not rotated.
    pub successor: Option<String>,
}

/// Whether an issued access key works.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum KeyState {
    /// It does.
    Valid,
    /// Its time is over.
    Expired,
    /// A node that knew the secret was expelled, or the network secret was replaced after a theft.
    Exposed,
}

impl KeyState {
    /// Returns the state's name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Expired => "expired",
            Self::Exposed => "exposed",
        }
    }
}

/// The issued access keys that have not been revoked.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessKeysResponse {
    /// The keys, sorted by name.
    pub keys: Vec<AccessKeyResponse>,
}

/// The key with which the request was sent.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CallerResponse {
    /// The kind of key.
    pub kind: CallerKind,
    /// The name of an issued key, or null if it has none.
    pub name: Option<String>,
    /// The id of the key or of its parent, or `PROVIDER:SUBJECT`; null on an open node.
    pub id: Option<String>,
    /// The key's permissions. For a key with policies or roles, they are an approximation.
    pub may: Vec<String>,
}

/// The kind of key with which a request was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CallerKind {
    /// The node's admin key.
    Admin,
    /// The root key.
    Root,
    /// An issued key.
    Issued,
    /// The session of a person or a workload with roles.
    Role,
    /// None, because the node needs no key.
    Open,
}

/// The policy to set.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyRequest {
    /// The policy, as a text in the JSON of AWS.
    pub document: String,
    /// Whether to fail instead of replacing another policy of that name.
    #[serde(default)]
    pub keep: bool,
}

/// Whether a key may do something, and why.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ExplanationResponse {
    /// The answer.
    pub verdict: Verdict,
    /// What decides it, such as `statement 2 of the policy homes`.
    pub reason: String,
}

/// Whether a key may do something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// It may.
    Allowed,
    /// That depends on a condition, on a variable, or on the object in a folder.
    Depends,
    /// It may not.
    Refused,
}

/// A temporary key, as the container endpoint of AWS gives it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "PascalCase")]
pub struct CredentialsResponse {
    /// The key's id.
    pub access_key_id: String,
    /// The key's secret.
    pub secret_access_key: String,
    /// The session token. The HTTP API takes `ID/TOKEN` as the id.
    pub token: String,
    /// When the key expires, in whole seconds.
    pub expiration: String,
}

/// The key of a session. It is sent like any other key.
#[derive(Debug, Serialize, ToSchema)]
pub struct SessionResponse {
    /// The key's id.
    pub id: String,
    /// The key's secret.
    pub secret: String,
    /// When the session expires.
    pub until: String,
}

/// The stored link to create. It needs either `blob`, or both `bucket` and `key`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LinkRequest {
    /// The GUID of the blob to share.
    pub blob: Option<String>,
    /// The bucket of the object or folder to share.
    pub bucket: Option<String>,
    /// The key of the object to share. A key that ends in a slash shares a folder, and an empty key
    /// the whole bucket.
    pub key: Option<String>,
    /// For how many seconds the link is valid; a week by default.
    pub seconds: Option<u64>,
    /// A name that says what the link is for. Its recipients do not see it.
    pub name: String,
    /// A password that its recipients must enter.
    #[schema(value_type = Option<String>)]
    pub password: Option<Secret>,
    /// Lets its recipients add files to the folder, up to this many bytes in total.
    pub quota: Option<u64>,
    /// Whether its recipients may download and list. By default they may, unless the link has a
    /// quota.
    pub read: Option<bool>,
}

/// A stored link.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LinkResponse {
    /// The id by which it is revoked.
    pub id: String,
    /// The link. Null unless both this node and the one that created the link have the network
    /// secret.
    pub url: Option<String>,
    /// The path of what it opens, percent-encoded.
    pub path: String,
    /// Its name, which may be empty.
    pub name: String,
    /// The key that created it: `admin`, `root`, or the id of an issued key.
    pub creator: String,
    /// When it was created.
    pub created: String,
    /// When it expires.
    pub until: String,
    /// Whether it needs a password.
    pub password: bool,
    /// Whether it allows downloads and lists.
    pub read: bool,
    /// How many bytes may be uploaded with it in total, or null if it allows no uploads.
    pub quota: Option<u64>,
    /// How many bytes have been uploaded with it. Each file also counts with its metadata.
    pub used: u64,
}

/// The stored links that work, and that the client may revoke.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LinksResponse {
    /// The links, the newest first.
    pub links: Vec<LinkResponse>,
    /// A base URL for other machines, as in the response that creates a link.
    pub node: String,
}

/// A new shared link.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ShareResponse {
    /// The id of a stored link, or null for a signed one.
    pub id: Option<String>,
    /// The link, under the node's public URL if it has one, or else under the address that the
    /// client used. Its path and query work on every node of the same owner.
    pub url: String,
    /// A base URL for other machines: HTTPS with the node's first `--tls-name`, or else its
    /// advertised address. Use it if `url` has an address that is only local.
    pub node: String,
    /// When the link expires.
    pub until: String,
    /// False if the target is public, so that its address works without the link's token and does
    /// not expire.
    pub private: bool,
}

/// The location of the admin key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AdminKeyResponse {
    /// The absolute path of the file that holds the key.
    pub file: String,
}
