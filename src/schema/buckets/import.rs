//! What `gossip-cdn import` and a node say to each other.

use std::collections::BTreeMap;

use gossip_cdn_model::bucket::BucketConfig;
use gossip_cdn_model::bucket::access::PublicAccessBlock;
use gossip_cdn_model::object::archive::Versioning;
use gossip_cdn_model::object::import::{ImportState, Imported, Insertion};
use gossip_cdn_model::object::lock::{LockSettings, Retention};
use gossip_cdn_model::object::{Acl, Tags};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Makes an S3 request the write of an import. Its value is an [`ImportHeader`] in JSON.
pub const IMPORT_HEADER: &str = "x-amz-gossip-import";
/// Makes the node check an S3 request that changes a setting or uploads an object, and write
/// nothing. Its value is JSON: `null`, or the [`AssumedSettings`] that an earlier response had in
/// this header.
pub const DRY_RUN_HEADER: &str = "x-amz-gossip-dry-run";
/// In an admin's answer to HeadBucket, the URL from which the bucket is imported.
pub const SOURCE_HEADER: &str = "x-amz-gossip-import-source";
/// The headers that a node replaces in a private download, each with the one that has the stored
/// value for an import.
pub const STORED_HEADERS: [(&str, &str); 2] = [
    ("cache-control", "x-gossip-cache-control"),
    ("expires", "x-gossip-expires"),
];

/// What a new version or delete marker keeps from the other server. It is empty for any other
/// change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportHeader {
    /// The id and the date.
    pub imported: Option<Imported>,
    /// The entity tag, without quotation marks.
    pub etag: Option<String>,
    /// Its place among the versions of its key; `None` if it is the latest.
    pub insertion: Option<Insertion>,
}

/// What the requests of a dry run have made of those settings of a bucket on which the checks of
/// later requests depend.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AssumedSettings {
    versioning: Option<Versioning>,
    lock: Option<LockSettings>,
    public_access_block: Option<PublicAccessBlock>,
}

impl AssumedSettings {
    /// Returns those settings of `config` that a dry run passes from one request to the next.
    pub fn of(config: &BucketConfig) -> Self {
        Self {
            versioning: config.versioning,
            lock: config.lock,
            public_access_block: config.public_access_block,
        }
    }

    /// Puts these settings into `config`.
    pub fn apply_to(self, config: &mut BucketConfig) {
        config.versioning = self.versioning;
        config.lock = self.lock;
        config.public_access_block = self.public_access_block;
    }
}

/// The imports into the buckets in which the client has the admin right.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ImportsResponse {
    /// Their states, by the name of the bucket.
    #[schema(value_type = Object)]
    pub imports: BTreeMap<String, ImportState>,
    /// All those buckets, whether imported or not.
    #[schema(value_type = Object)]
    pub buckets: BTreeMap<String, ExistingBucket>,
}

/// What an import must know about a bucket, and S3's API does not show.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ExistingBucket {
    /// Whether it has public prefixes or a site.
    pub is_served: bool,
    /// Whether it ignores the ACLs of uploads.
    pub ignores_acls: bool,
}

/// A version or a delete marker at either server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparedVersion {
    /// Its key.
    pub key: String,
    /// Its id and its date.
    pub identity: Imported,
    /// Its entity tag without quotation marks; `None` for a delete marker.
    pub etag: Option<String>,
    /// Its length in bytes.
    pub size: u64,
    /// `None` if the listing does not have them.
    pub annotations: Option<Annotations>,
    /// Its own ACL. Only the listing of this network has it.
    pub acl: Option<Acl>,
    /// Whether a client of this network has written or changed it.
    pub is_by_client: bool,
}

/// What can change about a version after its upload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotations {
    /// Its tags.
    pub tags: Tags,
    /// Its retention, even if that has ended.
    pub retention: Option<Retention>,
    /// Whether its legal hold is on; `None` if it never had one.
    pub legal_hold: Option<bool>,
}

/// A page of the versions in a bucket.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ComparedPage {
    /// The versions in the order of their keys, the newest of each key first.
    #[schema(value_type = Vec<Object>)]
    pub versions: Vec<ComparedVersion>,
    /// The query parameters of the next page, or null on the last page.
    pub next: Option<BTreeMap<String, String>>,
}
