//! A setup: the buckets, keys, sites and webhooks that a network should have (proposal 0065). A
//! file has it in TOML.

pub mod webhooks;

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_model::bucket::cors::CorsRule;
use gossip_cdn_model::bucket::events::EventRule;
use gossip_cdn_model::bucket::lifecycle::Rule;
use gossip_cdn_model::bucket::site::SiteSettings;
use gossip_cdn_model::grant::Secret;
use gossip_cdn_model::grant::identity::Provider;
use gossip_cdn_model::object::Tags;
use gossip_cdn_model::object::archive::Versioning;
use gossip_cdn_model::object::lock::LockSettings;
use gossip_cdn_model::owner::access_log::AccessLog;
use gossip_cdn_model::owner::dns::DomainSettings;
use gossip_cdn_model::trash::TrashPeriod;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::buckets::Consistency;
use crate::setup::webhooks::WebhookRequest;

/// What a network should have, each by its name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Setup {
    /// The host names of the API. If this is left out, even pruning keeps them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosts: Option<Vec<String>>,
    /// How long files stay in the trash unless their bucket says otherwise, such as `7d` or `off`.
    #[schema(value_type = Option<String>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trash: Option<TrashPeriod>,
    /// Whether new files are encrypted: those in buckets that do not say otherwise, and the private
    /// ones outside buckets. If this is left out, even pruning keeps it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<bool>,
    /// The buckets.
    #[schema(value_type = Object)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub buckets: BTreeMap<String, BucketSetup>,
    /// The policies that keys and roles can name, each in the JSON of AWS.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub policies: BTreeMap<String, String>,
    /// The identity providers.
    #[schema(value_type = Object)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub providers: BTreeMap<String, Provider>,
    /// The roles that the users of these providers get.
    #[schema(value_type = Object)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub roles: BTreeMap<String, RoleSetup>,
    /// The access keys, by their ids.
    #[schema(value_type = Object)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<String, KeySetup>,
    /// The sites.
    #[schema(value_type = Object)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sites: BTreeMap<String, SiteSettings>,
    /// The receivers of bucket events.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub webhooks: BTreeMap<String, WebhookRequest>,
    /// The domains of the name servers.
    #[schema(value_type = Object)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dns: BTreeMap<String, DomainSettings>,
    /// The access logs of sites and buckets.
    #[schema(value_type = Object)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub access_logs: BTreeMap<String, AccessLog>,
}

/// The settings of a bucket. Those that are left out stay as they are, unless the setup is applied
/// with pruning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketSetup {
    /// Which objects everybody may read.
    pub public: Option<Public>,
    /// Whether everybody may also list them.
    pub listable: Option<bool>,
    /// Whether a key that may upload may also use the ACL `public-read`.
    pub public_uploads: Option<bool>,
    /// Whether the ACL of an S3 upload is accepted and has no effect, as at MinIO.
    pub ignore_acls: Option<bool>,
    /// A bucket policy in JSON.
    pub policy: Option<String>,
    /// The most bytes, such as `10GiB`.
    pub max_bytes: Option<String>,
    /// The most objects.
    pub max_objects: Option<u64>,
    /// Whether new objects are compressed on disk.
    pub compression: Option<bool>,
    /// Whether all new objects are encrypted. Pruning does not change it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<bool>,
    /// How long deleted and overwritten objects stay in the trash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trash: Option<TrashPeriod>,
    /// The consistency mode. Pruning does not change it.
    pub consistency: Option<Consistency>,
    /// Whether it keeps versions. Pruning does not change it.
    pub versioning: Option<Versioning>,
    /// Object lock. Pruning does not change it.
    pub lock: Option<LockSettings>,
    /// The longest retention of a version.
    pub max_retention_days: Option<u16>,
    /// The tags of the bucket.
    pub tags: Option<Tags>,
    /// The CORS rules.
    pub cors: Option<Vec<CorsRule>>,
    /// The lifecycle rules.
    pub lifecycle: Option<Vec<Rule>>,
    /// Which events go to which webhooks.
    pub events: Option<Vec<EventRule>>,
}

/// Which objects of a bucket everybody may read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected true, false, or a list of prefixes")]
pub enum Public {
    /// All or none.
    Whole(bool),
    /// Those under these prefixes, which end in a slash.
    Prefixes(BTreeSet<String>),
}

/// An access key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeySetup {
    /// What it is for.
    pub name: Option<String>,
    /// Its secret. A key that exists can keep the one that it has.
    pub secret: Option<Secret>,
    /// Its permissions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub may: Vec<String>,
    /// The names of its policies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policies: Option<Vec<String>>,
    /// When it expires, in RFC 3339 and UTC.
    pub until: Option<String>,
    /// How many bytes it may upload in total, such as `10GiB`.
    pub bytes: Option<String>,
}

/// The rights that some users of an identity provider get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoleSetup {
    /// The name of the provider.
    pub provider: String,
    /// Each of these claims must have that value, or be a list that has it.
    #[serde(default)]
    pub claims: BTreeMap<String, String>,
    /// Its permissions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub may: Vec<String>,
    /// The names of its policies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policies: Option<Vec<String>>,
}

/// The difference between a network and a setup.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AppliedResponse {
    /// One line for each change, without secrets. It begins with `+`, `~` or `-`.
    pub changes: Vec<String>,
    /// What these changes expose, delete and end.
    pub consequences: Vec<crate::access::consequences::Consequence>,
}
