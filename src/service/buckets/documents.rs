//! The settings of a bucket that are stored as JSON, each in an entry of its own.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::object::lock::{LOCK, LockSettings};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A setting that [`super::BucketConfig::document`] reads.
pub trait Document: Serialize + DeserializeOwned {
    /// The name of its entry.
    const NAME: &'static str;
}

/// The tags of a bucket or an object: values by their keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tags(pub BTreeMap<String, String>);

/// A bucket policy, which lets everybody read or list under some prefixes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The policy as the client sent it.
    pub text: String,
    /// The prefixes of the keys that everybody may read.
    pub read: Vec<String>,
    /// The prefixes under which everybody may list.
    pub list: Vec<String>,
    /// The prefixes with which everybody may list, although not with longer ones.
    pub list_exactly: Vec<String>,
}

/// S3's public access block.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicAccessBlock {
    /// Refuses to make an object, a prefix or the bucket public.
    pub block_acls: bool,
    /// Keeps private what was made public in that way.
    pub ignore_acls: bool,
    /// Refuses a [`Policy`].
    pub block_policy: bool,
    /// Suspends the policy that the bucket has.
    pub ignore_policy: bool,
}

/// Present if whoever may upload an object may also make it public.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct PublicUploads {}

/// The longest retention that anybody may give a version, counted from the time of the request.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct MaxRetention {
    /// Its length.
    pub days: u16,
}

/// Present if a client has asked for encryption by default. The disks provide it, for all buckets.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Encryption {}

/// The rules for cross-origin resource sharing (CORS). The first one that matches a request applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorsRules(pub Vec<CorsRule>);

/// Which requests the pages of which origins may send. A pattern has at most one `*`, which matches any text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorsRule {
    /// The client's name for the rule.
    pub id: Option<String>,
    /// The patterns of the origins.
    pub origins: Vec<String>,
    /// The methods.
    pub methods: Vec<String>,
    /// The patterns of the headers that a request may have.
    pub headers: Option<Vec<String>>,
    /// The headers of the response that a page may read.
    pub exposed: Option<Vec<String>>,
    /// For how many seconds a browser may cache the answer to a preflight.
    pub max_age: Option<i32>,
}

impl CorsRules {
    /// The rule that allows a request. `headers` has the names of its headers, separated by commas.
    pub fn find(&self, origin: &str, method: &str, headers: &str) -> Option<&CorsRule> {
        let names = || headers.split(',').map(str::trim).filter(|name| !name.is_empty());
        self.0.iter().find(|rule| {
            rule.origins.iter().any(|pattern| matches(pattern, origin))
                && rule.methods.iter().any(|allowed| allowed == method)
                && names().all(|name| rule.headers.iter().flatten().any(|pattern| matches(pattern, name)))
        })
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    let (pattern, text) = (pattern.to_ascii_lowercase(), text.to_ascii_lowercase());
    pattern.split_once('*').map_or(pattern == text, |(start, end)| text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)))
}

macro_rules! documents {
    ($($document:ty: $name:expr,)*) => {$(
        impl Document for $document {
            const NAME: &'static str = $name;
        }
    )*};
}

documents! {
    Tags: "tags",
    Policy: "policy",
    PublicAccessBlock: "access-block",
    PublicUploads: "open-uploads",
    Encryption: "encryption",
    CorsRules: "cors",
    crate::sites::SiteSettings: "site",
    LockSettings: LOCK,
    MaxRetention: "max-retention",
    crate::lifecycle::Lifecycle: gossip_cdn_protocol::model::object::LIFECYCLE,
}
