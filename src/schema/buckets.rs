//! Response types of the bucket API.

pub mod import;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The consistency mode of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// Reads and writes are linearizable. They need a majority of the voting nodes.
    Strong,
    /// Every node reads and writes on its own, even if it is cut off. Reads may be outdated, and
    /// writes may conflict.
    Eventual,
}

impl Consistency {
    /// Returns the mode's name in JSON and in queries.
    pub fn name(self) -> &'static str {
        match self {
            Self::Strong => "strong",
            Self::Eventual => "eventual",
        }
    }
}

/// A bucket.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct BucketResponse {
    /// The bucket's name.
    pub name: String,
    /// The bucket's URL on this node, with a trailing slash.
    pub url: String,
    /// When the bucket was created.
    pub created: String,
    /// The bucket's consistency mode.
    pub consistency: Consistency,
    /// Whether everybody may read all objects in the bucket. Its policy may make exceptions.
    pub public: bool,
    /// The key prefixes under which everybody may read, if the bucket is not public as a whole.
    pub public_prefixes: Vec<String>,
    /// Whether everybody may also list the public objects, and download them as a zip archive.
    pub listable: bool,
    /// Whether its policy lets everybody upload or delete.
    pub public_writes: bool,
    /// Whether a key that may upload may also make its objects public.
    pub public_uploads: bool,
    /// Whether the ACL of an S3 upload is accepted and has no effect, as at MinIO.
    pub ignore_acls: bool,
    /// Whether new objects are compressed on disk, if that saves space. The files of a site never
    /// are.
    pub compression: bool,
    /// Whether all new objects are encrypted, by the bucket's own setting or by the network's.
    pub encryption: bool,
    /// For how long overwritten and deleted objects are kept: `off`, a number of days such as
    /// `30d`, or `forever` unless other lifecycle rules say otherwise.
    pub keep_versions: String,
    /// How long deleted and overwritten objects stay in the trash: a period such as `7d`, `off`, or
    /// `default` if the network's setting applies.
    pub trash: String,
    /// The longest retention that anybody may give a version: a number of days such as `90d`, or
    /// `none`, with which only compliance mode has a limit, of ten years.
    pub max_retention: String,
    /// Whether the bucket is a site with releases, whose live release everybody may read under the
    /// site's host names.
    pub site: bool,
    /// The host names under which this node serves the bucket.
    pub site_names: Vec<String>,
    /// The URL prefixes to which the proxy rules of its releases may lead. Empty unless the client
    /// may write to the bucket.
    #[serde(default)]
    pub proxy_targets: Vec<String>,
    /// The URL prefixes to which the proxy rules of its previews may lead, for the same clients.
    #[serde(default)]
    pub preview_proxy_targets: Vec<String>,
    /// What the bucket holds, and its quota. Null unless the client has a right on the whole
    /// bucket.
    pub usage: Option<BucketUsageResponse>,
}

impl BucketResponse {
    /// Returns whether everybody may read the objects under `prefix`.
    pub fn is_public(&self, prefix: &str) -> bool {
        self.public
            || self
                .public_prefixes
                .iter()
                .any(|public| prefix.starts_with(public))
    }
}

/// What a bucket holds according to this node, and what it may hold.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct BucketUsageResponse {
    /// The number of objects.
    pub objects: u64,
    /// The bytes of all objects. Each counts with its content, key and headers, plus 512 bytes for
    /// its metadata.
    pub bytes: u64,
    /// The bytes of the unfinished multipart uploads at this node. They also count towards
    /// `max_bytes`.
    pub unfinished_bytes: u64,
    /// The quota of objects, or null if there is none.
    pub max_objects: Option<u64>,
    /// The quota of bytes, or null if there is none.
    pub max_bytes: Option<u64>,
}

/// A page of buckets.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct BucketsResponse {
    /// The buckets, sorted by name.
    pub buckets: Vec<BucketResponse>,
    /// The value to pass as `after` for the next page, or null on the last page.
    pub next: Option<String>,
}

/// What one step of a restore has done.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoreResponse {
    /// How many objects have their earlier content again.
    pub restored: u64,
    /// How many objects were deleted, because they did not exist at that time.
    pub deleted: u64,
    /// The value to pass as `after` for the next step, or null after the last one.
    pub next: Option<String>,
}

/// A page of the versions in a bucket.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ObjectVersionsResponse {
    /// The versions and delete markers, sorted by key. The newest of each key comes first.
    pub versions: Vec<ObjectVersionResponse>,
    /// The value to pass as `after` for the next page, or null on the last page.
    pub next: Option<String>,
    /// The value to pass as `after_version` with it.
    pub next_version: Option<String>,
}

/// A version of an object, or a delete marker.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ObjectVersionResponse {
    /// The GUID under which this version can be read now; null for a delete marker.
    pub id: Option<String>,
    /// The object's full key.
    pub key: String,
    /// The id of the version, as in the S3 API.
    pub version: String,
    /// Whether it is the newest version of its key.
    pub latest: bool,
    /// The size in bytes.
    pub size: u64,
    /// When it was written.
    pub created: String,
}

/// A page of keys.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct KeysResponse {
    /// The bucket that was listed.
    pub bucket: BucketResponse,
    /// The folders (common prefixes). Each one starts with the requested prefix and ends with the
    /// delimiter.
    pub folders: Vec<String>,
    /// The objects, sorted bytewise by key.
    pub objects: Vec<ObjectResponse>,
    /// The value to pass as `after` for the next page, or null on the last page.
    pub next: Option<String>,
}

/// An object in a list.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ObjectResponse {
    /// The object's GUID.
    pub id: String,
    /// The object's full key, including the prefix.
    pub key: String,
    /// The size in bytes.
    pub size: u64,
    /// The BLAKE3 hash of the content, in hexadecimal. A file that an S3 client has uploaded in
    /// several blocks has none.
    pub blake3: Option<String>,
    /// The `ETag`, with its quotes.
    pub etag: String,
    /// True if the object is encrypted; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
    /// When the current version was written.
    pub created: String,
}
