//! The JSON of buckets and their lists of keys.

use serde::Serialize;
use utoipa::ToSchema;

/// A bucket.
#[derive(Debug, Serialize, ToSchema)]
pub struct BucketResponse {
    /// Its name.
    pub name: String,
    /// Its link at this node, which ends in a slash.
    pub url: String,
    /// When it was made.
    pub created: String,
    /// Whether it was made public.
    pub public: bool,
    /// Whether its readers need a token at this node.
    pub needs_token: bool,
}

/// A page of buckets.
#[derive(Debug, Serialize, ToSchema)]
pub struct BucketsResponse {
    /// The buckets, by name.
    pub buckets: Vec<BucketResponse>,
    /// The `after` of the next page; null at the end.
    pub next: Option<String>,
}

/// A page of keys.
#[derive(Debug, Serialize, ToSchema)]
pub struct KeysResponse {
    /// Their bucket.
    pub bucket: BucketResponse,
    /// The folders, each with the prefix and the delimiter.
    pub folders: Vec<String>,
    /// The objects, in the order of the bytes of their keys.
    pub objects: Vec<ObjectResponse>,
    /// The `after` of the next page; null at the end.
    pub next: Option<String>,
}

/// An object in a list.
#[derive(Debug, Serialize, ToSchema)]
pub struct ObjectResponse {
    /// Its GUID.
    pub id: String,
    /// Its whole key.
    pub key: String,
    /// Bytes.
    pub size: u64,
    /// BLAKE3 of the bytes, in hexadecimal.
    pub blake3: String,
    /// When its winner was written.
    pub created: String,
}
