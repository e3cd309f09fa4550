//! Bucket events: what can happen to an object, and the rules that send it to a webhook (proposal
//! 0064).

use serde::{Deserialize, Serialize};

use crate::object::archive::ObjectVersionId;
use crate::record::json::is_default;
use crate::time::WallTime;

/// Most rules of a bucket.
pub const MAX_EVENT_RULES: usize = 32;
/// Longest name of a webhook, in bytes.
const MAX_WEBHOOK_NAME: usize = 64;

/// Sends some events of a bucket to a webhook.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventRule {
    /// The client's name for the rule, which its events repeat.
    #[serde(default, skip_serializing_if = "is_default")]
    pub id: String,
    /// The name of the webhook, or its ARN as an S3 client has written it.
    pub webhook: String,
    /// The names of the events in S3, such as `s3:ObjectRemoved:Delete` or `s3:ObjectCreated:*`.
    pub on: Vec<String>,
    /// The beginning of the keys.
    #[serde(default, skip_serializing_if = "is_default")]
    pub prefix: Option<String>,
    /// Their end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub suffix: Option<String>,
}

/// What has happened to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// An upload in one request.
    Put,
    /// An upload by a form.
    Post,
    /// A copy, or the restore of an earlier version.
    Copy,
    /// An upload in parts.
    Completion,
    /// An object or a version is gone for good.
    Delete,
    /// A delete in a bucket with versioning.
    Marker,
    /// Like [`Self::Delete`], by a lifecycle rule.
    Expiry,
    /// Like [`Self::Marker`], by a lifecycle rule.
    ExpiryMarker,
    /// A version has got new tags.
    TagsPut,
    /// Its tags were removed.
    TagsDeleted,
    /// Its ACL was set.
    Acl,
}

/// One write, as a webhook hears of it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketEvent {
    /// What has happened.
    pub kind: EventKind,
    /// When the write was ordered.
    pub time: WallTime,
    /// The id of the rule.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rule: String,
    /// Whether that rule has MinIO's form of an ARN. Its receiver then expects MinIO's spelling of
    /// names and keys.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_minio_style: bool,
    /// The name of the bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// The version or delete marker, if the bucket has versioning.
    #[serde(default, skip_serializing_if = "is_default")]
    pub version: Option<ObjectVersionId>,
    /// The size in bytes, the entity tag and the media type, unless the write is a delete.
    #[serde(default, skip_serializing_if = "is_default")]
    pub content: Option<(u64, String, String)>,
}

/// Whether a webhook may have this name.
pub fn is_webhook_name(name: &str) -> bool {
    (1..=MAX_WEBHOOK_NAME).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// The ARN by which S3 clients name a webhook.
pub fn arn_of(webhook: &str) -> String {
    format!("arn:aws:sqs:::{webhook}")
}

impl EventKind {
    const ALL: [Self; 11] = [
        Self::Put,
        Self::Post,
        Self::Copy,
        Self::Completion,
        Self::Delete,
        Self::Marker,
        Self::Expiry,
        Self::ExpiryMarker,
        Self::TagsPut,
        Self::TagsDeleted,
        Self::Acl,
    ];

    /// Its name in S3.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "s3:ObjectCreated:Put",
            Self::Post => "s3:ObjectCreated:Post",
            Self::Copy => "s3:ObjectCreated:Copy",
            Self::Completion => "s3:ObjectCreated:CompleteMultipartUpload",
            Self::Delete => "s3:ObjectRemoved:Delete",
            Self::Marker => "s3:ObjectRemoved:DeleteMarkerCreated",
            Self::Expiry => "s3:LifecycleExpiration:Delete",
            Self::ExpiryMarker => "s3:LifecycleExpiration:DeleteMarkerCreated",
            Self::TagsPut => "s3:ObjectTagging:Put",
            Self::TagsDeleted => "s3:ObjectTagging:Delete",
            Self::Acl => "s3:ObjectAcl:Put",
        }
    }

    /// Whether a rule may name these events.
    pub fn is_supported(pattern: &str) -> bool {
        Self::ALL.iter().any(|kind| kind.is_among(pattern))
    }

    fn is_among(self, pattern: &str) -> bool {
        pattern == self.name()
            || pattern.strip_suffix(":*") == self.name().rsplit_once(':').map(|(group, _)| group)
    }
}

impl EventRule {
    /// The name of its webhook.
    pub fn webhook_name(&self) -> &str {
        match Vec::from_iter(self.webhook.split(':'))[..] {
            ["arn", "minio", "sqs", _, name, "webhook"] | ["arn", "aws", "sqs", _, _, name] => name,
            _ => &self.webhook,
        }
    }

    /// Whether it covers that event.
    pub fn covers(&self, kind: EventKind, key: &str) -> bool {
        self.on.iter().any(|pattern| kind.is_among(pattern))
            && self.prefix.iter().all(|prefix| key.starts_with(prefix))
            && self.suffix.iter().all(|suffix| key.ends_with(suffix))
    }

    /// Checks the rules of a bucket. The error is a sentence.
    pub fn check_all(rules: &[Self]) -> Result<(), String> {
        if rules.len() > MAX_EVENT_RULES || rules.iter().any(|rule| rule.on.is_empty()) {
            Err(format!(
                "A bucket can have {MAX_EVENT_RULES} rules for events, and each must name an \
                 event."
            ))
        } else if let Some(rule) = rules
            .iter()
            .find(|rule| !is_webhook_name(rule.webhook_name()))
        {
            Err(format!(
                "{:?} names no webhook. Use arn:minio:sqs::NAME:webhook or {}.",
                rule.webhook,
                arn_of("NAME")
            ))
        } else if let Some(name) = rules
            .iter()
            .flat_map(|rule| &rule.on)
            .find(|name| !EventKind::is_supported(name))
        {
            Err(format!(
                "The event {name:?} is not supported. Use s3:ObjectCreated:*, s3:ObjectRemoved:*, \
                 s3:LifecycleExpiration:*, s3:ObjectTagging:* or s3:ObjectAcl:Put. With mc, add \
                 --event put,delete."
            ))
        } else {
            Ok(())
        }
    }
}
