//! Bucket events: what can happen to an object, and the rules that send it to a webhook (proposal
//! 0064).

use serde::{Deserialize, Serialize};

use crate::encryption::{Encrypted, FileSummary};
use crate::is_default;
use crate::object::version_id::ObjectVersionId;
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
    /// The prefix that a key must have.
    #[serde(default, skip_serializing_if = "is_default")]
    pub prefix: Option<String>,
    /// The suffix that a key must have.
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
    /// A lifecycle rule has removed an object or a version for good.
    Expiry,
    /// A lifecycle rule has added a delete marker.
    ExpiryMarker,
    /// A version has got new tags.
    TagsPut,
    /// The tags of a version were removed.
    TagsDeleted,
    /// The ACL of a version was set.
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
    /// Has the real entity tag, if the object is encrypted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub encrypted: Option<Encrypted<FileSummary>>,
}

/// Returns whether a webhook may have this name.
pub fn is_webhook_name(name: &str) -> bool {
    (1..=MAX_WEBHOOK_NAME).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Returns the ARN by which S3 clients name a webhook.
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

    /// Returns this event's name in S3.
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

    /// Returns whether `pattern` matches at least one kind of event.
    pub fn is_supported(pattern: &str) -> bool {
        Self::ALL.iter().any(|kind| kind.matches(pattern))
    }

    /// Returns whether `pattern` is this event's name, or a wildcard for its group, such as
    /// `s3:ObjectCreated:*`.
    fn matches(self, pattern: &str) -> bool {
        let Some(wanted_group) = pattern.strip_suffix(":*") else {
            return pattern == self.name();
        };
        self.name()
            .rsplit_once(':')
            .is_some_and(|(group, _)| group == wanted_group)
    }
}

impl EventRule {
    /// Returns the name of this rule's webhook, which the rule may give as an ARN of MinIO or AWS.
    pub fn webhook_name(&self) -> &str {
        let arn_fields: Vec<&str> = self.webhook.split(':').collect();
        match arn_fields[..] {
            ["arn", "minio", "sqs", _, name, "webhook"] | ["arn", "aws", "sqs", _, _, name] => name,
            _ => &self.webhook,
        }
    }

    /// Returns whether this rule applies to an event of that `kind` for the object `key`.
    pub fn covers(&self, kind: EventKind, key: &str) -> bool {
        self.on.iter().any(|pattern| kind.matches(pattern))
            && key.starts_with(self.prefix.as_deref().unwrap_or_default())
            && key.ends_with(self.suffix.as_deref().unwrap_or_default())
    }

    /// Checks the event rules of a bucket. The error is a message for the client.
    pub fn check_all(rules: &[Self]) -> Result<(), String> {
        if rules.len() > MAX_EVENT_RULES || rules.iter().any(|rule| rule.on.is_empty()) {
            return Err(format!(
                "A bucket can have {MAX_EVENT_RULES} rules for events, and each must name an \
                 event."
            ));
        }
        for rule in rules {
            if !is_webhook_name(rule.webhook_name()) {
                return Err(format!(
                    "{:?} names no webhook. Use arn:minio:sqs::NAME:webhook or {}.",
                    rule.webhook,
                    arn_of("NAME")
                ));
            }
        }
        for name in rules.iter().flat_map(|rule| &rule.on) {
            if !EventKind::is_supported(name) {
                return Err(format!(
                    "The event {name:?} is not supported. Use s3:ObjectCreated:*, \
                     s3:ObjectRemoved:*, s3:LifecycleExpiration:*, s3:ObjectTagging:* or \
                     s3:ObjectAcl:Put. With mc, add --event put,delete."
                ));
            }
        }
        Ok(())
    }
}
