//! Bucket events: what can happen to an object, and the rules that send it to a webhook (proposal
//! 0064).
//!
//! A rule means what it would at the server whose ARN it has: see [`Dialect`].

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use wildmatch::WildMatch;

use crate::encryption::{Confidential, Details, Encrypted, FileSummary, SecretField};
use crate::is_default;
use crate::object::THUMBNAIL_HEADERS;
use crate::object::lock::Retention;
use crate::object::version_id::ObjectVersionId;
use crate::time::WallTime;
use crate::version::Payload;

/// Most rules of a bucket.
pub const MAX_EVENT_RULES: usize = 32;
/// Longest name of a webhook, in bytes.
const MAX_WEBHOOK_NAME: usize = 64;
/// Most bytes of a key pattern after its first `*`. The leader may compare them at each position of
/// each key.
const MAX_PATTERN_TAIL: usize = 128;
/// Most bytes of an encrypted file's details that an event copies. They have the headers, but also
/// grow with the number of parts.
const MAX_COPIED_DETAILS: usize = 16 << 10;

/// Whose names, filters and fields a rule and its events have.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Dialect {
    /// Those of Amazon S3.
    #[default]
    Amazon,
    /// Those of MinIO. Filters have wildcards, an expiry is a delete, and a change of tags or locks
    /// counts as a creation.
    Minio,
}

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
    /// The retention of a version was set.
    Retention,
    /// The legal hold of a version was set.
    LegalHold,
}

/// The request that has caused a write, as the write's events describe it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Writer {
    /// The id of the client's key; `None` for a client without one.
    pub key: Option<String>,
    /// The client's address.
    pub address: IpAddr,
    /// The id of the request.
    pub request: String,
    /// The beginning of its `User-Agent`.
    pub agent: String,
}

/// The headers of an object, in the form in which its record has them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventHeaders {
    /// The headers by their lowercase names.
    Plain(BTreeMap<String, String>),
    /// The details of an encrypted file, which include its headers.
    Encrypted(Encrypted<Details>),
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
    /// The dialect of that rule.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dialect: Dialect,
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
    /// The object's headers. Only MinIO's dialect has them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: Option<EventHeaders>,
    /// The version's retention, which MinIO shows among the headers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retention: Option<Retention>,
    /// Whether its legal hold is on, which MinIO shows there too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub legal_hold: Option<bool>,
    /// `None` if the write names no request, as for an expiry.
    #[serde(default, skip_serializing_if = "is_default")]
    pub writer: Option<Confidential<Writer>>,
}

impl SecretField for Writer {
    const NAME: &str = "writer";
}

impl Writer {
    /// Most bytes of each text of a writer.
    pub const MAX_TEXT: usize = 256;
    /// Most bytes of JSON that a writer can have in either form.
    pub const MAX_BYTES: usize = 4 << 10;
}

impl EventHeaders {
    /// Returns the headers of the object in `payload`, as an event carries them. The headers of an
    /// encrypted object stay encrypted. Returns `None` if the encrypted headers are too large for
    /// an event, or if a plain payload is not an object.
    pub fn of(payload: &Payload) -> Option<Self> {
        let Some(fields) = payload.encrypted_fields() else {
            return Some(Self::without_thumbnail(payload.object()?.headers.clone()));
        };
        let has_room = fields.details.plain_size() <= MAX_COPIED_DETAILS;
        has_room.then(|| Self::Encrypted(fields.details.clone()))
    }

    /// Returns the headers among the decrypted `details` of a file.
    pub fn of_details(details: Details) -> Self {
        Self::without_thumbnail(details.into_headers())
    }

    fn without_thumbnail(mut headers: BTreeMap<String, String>) -> Self {
        headers.retain(|name, _| !THUMBNAIL_HEADERS.contains(&name.as_str()));
        Self::Plain(headers)
    }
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
    const ALL: [Self; 13] = [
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
        Self::Retention,
        Self::LegalHold,
    ];

    /// Returns this event's name in `dialect`, or `None` if that has no such event.
    pub fn name(self, dialect: Dialect) -> Option<&'static str> {
        use Dialect::{Amazon, Minio};
        Some(match (self, dialect) {
            (Self::Put, _) => "s3:ObjectCreated:Put",
            (Self::Post, _) => "s3:ObjectCreated:Post",
            (Self::Copy, _) => "s3:ObjectCreated:Copy",
            (Self::Completion, _) => "s3:ObjectCreated:CompleteMultipartUpload",
            (Self::Delete, _) | (Self::Expiry, Minio) => "s3:ObjectRemoved:Delete",
            (Self::Marker, _) | (Self::ExpiryMarker, Minio) => {
                "s3:ObjectRemoved:DeleteMarkerCreated"
            }
            (Self::Expiry, Amazon) => "s3:LifecycleExpiration:Delete",
            (Self::ExpiryMarker, Amazon) => "s3:LifecycleExpiration:DeleteMarkerCreated",
            (Self::TagsPut, Amazon) => "s3:ObjectTagging:Put",
            (Self::TagsPut, Minio) => "s3:ObjectCreated:PutTagging",
            (Self::TagsDeleted, Amazon) => "s3:ObjectTagging:Delete",
            (Self::TagsDeleted, Minio) => "s3:ObjectCreated:DeleteTagging",
            (Self::Acl, Amazon) => "s3:ObjectAcl:Put",
            (Self::Retention, Minio) => "s3:ObjectCreated:PutRetention",
            (Self::LegalHold, Minio) => "s3:ObjectCreated:PutLegalHold",
            (Self::Acl, Minio) | (Self::Retention | Self::LegalHold, Amazon) => return None,
        })
    }

    /// Returns whether `pattern` is this event's name, or a wildcard for its group, such as
    /// `s3:ObjectCreated:*`.
    fn matches(self, pattern: &str, dialect: Dialect) -> bool {
        let Some(name) = self.name(dialect) else {
            return false;
        };
        let Some(wanted_group) = pattern.strip_suffix(":*") else {
            return pattern == name;
        };
        name.rsplit_once(':')
            .is_some_and(|(group, _)| group == wanted_group)
    }
}

impl Dialect {
    /// Returns the dialect of a rule, given the name or the ARN of its `webhook`.
    pub fn of(webhook: &str) -> Self {
        if webhook.starts_with("arn:minio:") {
            Self::Minio
        } else {
            Self::Amazon
        }
    }

    /// Returns whether `pattern` matches at least one kind of event.
    pub fn supports(self, pattern: &str) -> bool {
        let mut kinds = EventKind::ALL.iter();
        kinds.any(|kind| kind.matches(pattern, self))
    }

    /// Returns the advice for a client that has asked for an unsupported event.
    fn advice(self) -> &'static str {
        match self {
            Self::Amazon => {
                "Use s3:ObjectCreated:*, s3:ObjectRemoved:*, s3:LifecycleExpiration:*, \
                 s3:ObjectTagging:* or s3:ObjectAcl:Put."
            }
            Self::Minio => {
                "With MinIO's form of an ARN, use s3:ObjectCreated:* or s3:ObjectRemoved:*. With \
                 mc, add --event put,delete."
            }
        }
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

    /// Returns the dialect that this rule's ARN chooses.
    pub fn dialect(&self) -> Dialect {
        Dialect::of(&self.webhook)
    }

    /// Returns whether this rule applies to an event of that `kind` for the object `key`.
    pub fn covers(&self, kind: EventKind, key: &str) -> bool {
        let dialect = self.dialect();
        if !self.on.iter().any(|pattern| kind.matches(pattern, dialect)) {
            return false;
        }
        match dialect {
            Dialect::Amazon => {
                key.starts_with(self.prefix.as_deref().unwrap_or_default())
                    && key.ends_with(self.suffix.as_deref().unwrap_or_default())
            }
            Dialect::Minio => WildMatch::new(&self.key_pattern()).matches(key),
        }
    }

    /// Returns the pattern that MinIO makes of a prefix and a suffix. Both may have wildcards.
    fn key_pattern(&self) -> String {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let suffix = self.suffix.as_deref().unwrap_or_default();
        format!("{prefix}*{suffix}")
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
            rule.check()?;
        }
        Ok(())
    }

    /// Checks the webhook, the events and the filter of this rule.
    fn check(&self) -> Result<(), String> {
        if !is_webhook_name(self.webhook_name()) {
            return Err(format!(
                "{:?} names no webhook. Use arn:minio:sqs::NAME:webhook or {}.",
                self.webhook,
                arn_of("NAME")
            ));
        }
        let dialect = self.dialect();
        if let Some(name) = self.on.iter().find(|name| !dialect.supports(name)) {
            let advice = dialect.advice();
            return Err(format!("The event {name:?} is not supported. {advice}"));
        }
        // Matching a long text after a `*` is slow, so its length is limited.
        if dialect == Dialect::Minio
            && let Some((_, tail)) = self.key_pattern().split_once('*')
            && tail.len() > MAX_PATTERN_TAIL
        {
            return Err(format!(
                "A filter can have {MAX_PATTERN_TAIL} bytes in its suffix and after a * in its \
                 prefix."
            ));
        }
        Ok(())
    }
}
