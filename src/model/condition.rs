//! Describes a write: the change to a blob, its preconditions such as `If-Match`, and the one
//! function that judges it.
//!
//! Preconditions are data, so that they can travel to the leader, which judges ordered writes.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::blocks::upload::Upload;
use crate::bucket::{BucketSettings, Incarnation};
use crate::error::Rejection;
use crate::ids::{BlobId, ContentHash};
use crate::object::edit::Edit;
use crate::object::import::Insertion;
use crate::owner::system::SystemRecord;
use crate::record::Record;
use crate::record::json;
use crate::stamp::Stamp;
use crate::version::vector_clock::VectorClock;
use crate::version::{Content, Payload, PayloadKind, VersionId};

/// The most bytes that one byte of a string takes in JSON, as in `\u0001`.
const MAX_ESCAPED_BYTE: usize = 6;

/// What a write does to a blob.
#[derive(Debug, Clone)]
pub enum Change {
    /// Store these bytes. They are durable or on their way to disk ahead of the record, unless
    /// other records keep them.
    Put(Payload),
    /// Create a bucket, or replace its settings.
    Configure(Arc<BucketSettings>),
    /// Begin a multipart upload.
    Begin(Arc<Upload>),
    /// Write a system record.
    System(Arc<SystemRecord>),
    /// Delete the blob.
    Delete,
    /// Write the content of that live version again, over all others.
    Restore(VersionId),
    /// Change the versions of an object without new bytes.
    Edit(Box<Edit>),
}

/// What has caused a write, if its [`Change`] does not show that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// A browser's form.
    Form,
    /// The copy of another object.
    Copy,
    /// A lifecycle rule.
    Lifecycle,
    /// An import from another server. It gives way to every other write. With an insertion, it adds
    /// an earlier version.
    Import(Option<Insertion>),
}

/// The text tells changes apart, and is part of the names of requests.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put(payload) => write!(f, "put {}", payload.hash),
            Self::Configure(settings) => write!(
                f,
                "configure {}",
                ContentHash::of(&json::to_bytes(settings))
            ),
            Self::Begin(upload) => write!(f, "begin {}", upload.id),
            Self::System(record) => {
                write!(f, "system {}", ContentHash::of(&json::to_bytes(record)))
            }
            Self::Delete => f.write_str("delete"),
            Self::Restore(version) => write!(f, "restore {version}"),
            Self::Edit(edit) => write!(f, "edit {:?}", edit.action),
        }
    }
}

/// An entity tag in a precondition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tag {
    /// The beginning of the hash ([`ContentHash::tag`]), which names a payload whatever its entity
    /// tag is.
    Content([u8; 16]),
    /// See [`Payload::entity_tag`].
    S3(String),
}

/// One thing that must be true of a blob for a write to go ahead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Precondition {
    /// `If-Match: *`.
    Exists,
    /// `If-None-Match: *`: the blob is unknown or deleted.
    Absent,
    /// `If-Match`: the blob exists and has one of these tags.
    HasTag(Vec<Tag>),
    /// `If-None-Match`: the blob is absent, or has none of these tags.
    LacksTag(Vec<Tag>),
    /// The blob is absent, or has this many bytes.
    Size(u64),
    /// The blob is absent, or was written in this second since 1970.
    ModifiedAt(u64),
    /// `If-Unmodified-Since`: the blob is absent, or was written in this second since 1970 or
    /// earlier.
    UnmodifiedSince(u64),
    /// The record has exactly this clock, so nothing was written since it was read.
    Clock(VectorClock),
    /// That version is live.
    HasVersion(VersionId),
    /// The write replaces nothing but an equal payload. This is all that the create right allows,
    /// and it lets a client repeat an upload whose answer was lost.
    AbsentOrSame,
    /// The bucket of that name has no objects.
    BucketIsEmpty(String),
    /// The blob's bucket has this incarnation, so it is not a later one of the same name. The
    /// leader checks this in strong buckets, and answers [`Rejection::NoBucket`].
    Incarnation(Incarnation),
    /// The blob's bucket does not have encryption turned on. The leader checks this like
    /// [`Self::Incarnation`], because the writer's settings may be outdated.
    BucketIsPlain,
    /// The winner has this stamp.
    Unchanged(Stamp),
}

/// The preconditions of a write. The default accepts anything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition(pub Vec<Precondition>);

impl Tag {
    /// Returns whether this is an entity tag of `payload`.
    pub fn names(&self, payload: &Payload) -> bool {
        match self {
            Self::Content(tag) => *tag == payload.hash.tag(),
            Self::S3(tag) => *tag == payload.entity_tag(),
        }
    }

    /// Returns an upper bound on the size of this tag as JSON, in bytes.
    fn weight(&self) -> usize {
        match self {
            Self::Content(_) => 96,
            Self::S3(text) => 16 + MAX_ESCAPED_BYTE * text.len(),
        }
    }
}

impl Precondition {
    /// Checks this precondition for a write of `content` to the blob that has `record`.
    fn check(&self, record: &Record, content: &Content) -> Result<(), Rejection> {
        let current = record
            .winner()
            .filter(|winner| !winner.content.is_tombstone());
        let payload = current.and_then(|version| version.content.payload());
        let modified_second = current.map(|version| version.date().time.0 / 1000);

        let holds = match self {
            Self::Exists => current.is_some(),
            Self::Absent => current.is_none(),
            Self::HasTag(tags) => has_any_tag(payload, tags),
            Self::LacksTag(tags) => !has_any_tag(payload, tags),
            Self::Size(size) => {
                current.is_none() || payload.map_or(0, |payload| payload.size) == *size
            }
            Self::ModifiedAt(second) => modified_second.is_none_or(|actual| actual == *second),
            Self::UnmodifiedSince(second) => modified_second.is_none_or(|actual| actual <= *second),
            Self::Unchanged(stamp) => record.winner().is_some_and(|winner| winner.stamp == *stamp),
            Self::Clock(clock) => *clock == record.join(),
            Self::HasVersion(id) => record.version(*id).is_some(),
            Self::AbsentOrSame => is_absent_or_same(record, content),
            // These are about the bucket: see `Condition::empty_bucket` and
            // `Condition::fits_bucket`.
            Self::BucketIsEmpty(_) | Self::Incarnation(_) | Self::BucketIsPlain => true,
        };

        if holds {
            Ok(())
        } else if matches!(self, Self::HasVersion(_)) {
            Err(Rejection::NoSuchVersion)
        } else if matches!(self, Self::AbsentOrSame) {
            Err(Rejection::Exists)
        } else {
            Err(Rejection::Unexpected(record.winning_hash()))
        }
    }

    /// Returns an upper bound on the size of this precondition as JSON, in bytes.
    fn weight(&self) -> usize {
        const FIXED: usize = 80;
        const CLOCK_ENTRY: usize = 64;

        let variable = match self {
            Self::HasTag(tags) | Self::LacksTag(tags) => tags.iter().map(Tag::weight).sum(),
            Self::Clock(clock) => CLOCK_ENTRY * clock.iter().len(),
            Self::BucketIsEmpty(name) => MAX_ESCAPED_BYTE * name.len(),
            Self::Exists
            | Self::Absent
            | Self::Size(_)
            | Self::ModifiedAt(_)
            | Self::UnmodifiedSince(_)
            | Self::HasVersion(_)
            | Self::Incarnation(_)
            | Self::BucketIsPlain
            | Self::Unchanged(_)
            | Self::AbsentOrSame => 0,
        };
        FIXED + variable
    }
}

/// Returns whether there is a payload, and one of `tags` is its entity tag.
fn has_any_tag(payload: Option<&Payload>, tags: &[Tag]) -> bool {
    let Some(payload) = payload else {
        return false;
    };
    tags.iter().any(|tag| tag.names(payload))
}

/// Returns whether a write of `content` would replace only tombstones, and earlier attempts of the
/// same upload.
fn is_absent_or_same(record: &Record, content: &Content) -> bool {
    record.versions().iter().all(|version| {
        if let Some(stored) = version.content.payload()
            && let Some(new) = content.payload()
        {
            return is_retry(stored, new);
        }
        version.content.is_tombstone()
    })
}

/// Returns whether `new` is another attempt at the upload that wrote `stored`. A later attempt may
/// expire later, but never sooner.
fn is_retry(stored: &Payload, new: &Payload) -> bool {
    let stored_expiry = stored.blob().and_then(|blob| blob.expires);
    let new_expiry = new.blob().and_then(|blob| blob.expires);
    let keeps_expiry = match (stored_expiry, new_expiry) {
        (Some(stored_expiry), Some(new_expiry)) => stored_expiry <= new_expiry,
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    };
    keeps_expiry && without_attempt(stored) == without_attempt(new)
}

/// Returns `payload` without the fields that differ between two attempts at one upload: the id of
/// the multipart upload, the version id, the time of expiry, and the list of blocks, which depends
/// on compression and on the salts of encryption.
fn without_attempt(payload: &Payload) -> Payload {
    let mut payload = Payload {
        list: Default::default(),
        ..payload.clone()
    };
    match &mut payload.kind {
        PayloadKind::Blob(blob) => blob.expires = None,
        PayloadKind::Part(_) => {}
        PayloadKind::Object(object) => {
            let object = Arc::make_mut(object);
            object.upload = None;
            object.forget_version();
        }
    }
    payload
}

/// Returns whether the deleted `blob` still has a concurrent version in `record` that only another
/// delete can remove.
fn needs_another_delete(blob: BlobId, record: &Record) -> bool {
    // A sibling is a concurrent version that has lost. S3 clients cannot see one behind a
    // tombstone, so a delete is their only way to remove its bytes.
    let has_object_sibling = blob.is_of_key() && record.place().is_some();
    // Writes of two different logs can also leave an upload or one of its parts behind a tombstone,
    // and nothing else would ever remove it.
    let has_upload_sibling = record
        .versions()
        .iter()
        .any(|version| version.content.place_in_upload().is_some());
    has_object_sibling || has_upload_sibling
}

impl Condition {
    /// Adds a precondition.
    #[must_use]
    pub fn and(mut self, precondition: Precondition) -> Self {
        self.0.push(precondition);
        self
    }

    /// Returns whether a client relies on this condition as a compare-and-swap. The write must then
    /// go through the replicated log, even in an eventually consistent bucket.
    pub fn needs_order(&self) -> bool {
        self.0.iter().any(|precondition| match precondition {
            Precondition::Exists
            | Precondition::Absent
            | Precondition::HasTag(_)
            | Precondition::LacksTag(_)
            | Precondition::Size(_)
            | Precondition::ModifiedAt(_)
            | Precondition::UnmodifiedSince(_)
            | Precondition::HasVersion(_) => true,
            // A node adds these to guard its own decisions. They work with or without the log.
            Precondition::Clock(_)
            | Precondition::Unchanged(_)
            | Precondition::AbsentOrSame
            | Precondition::BucketIsEmpty(_)
            | Precondition::BucketIsPlain
            | Precondition::Incarnation(_) => false,
        })
    }

    /// Returns the name of the bucket that must be empty, if there is one. The caller of
    /// [`Self::judge`] must check that in the store.
    pub fn empty_bucket(&self) -> Option<&str> {
        for precondition in &self.0 {
            if let Precondition::BucketIsEmpty(name) = precondition {
                return Some(name);
            }
        }
        None
    }

    /// Returns whether [`Precondition::Incarnation`] and [`Precondition::BucketIsPlain`] hold for
    /// the bucket that has these `settings`, as far as this condition has them.
    pub fn fits_bucket(&self, settings: &BucketSettings) -> bool {
        let encrypts = settings.config.encryption == Some(true);
        if encrypts && self.0.contains(&Precondition::BucketIsPlain) {
            return false;
        }
        for precondition in &self.0 {
            if let Precondition::Incarnation(expected) = precondition
                && *expected != settings.incarnation
            {
                return false;
            }
        }
        true
    }

    /// Decides whether `content` may be written to `blob`, whose record is `before`. A delete fails
    /// if there is nothing to delete. The preconditions are checked only if the write could succeed
    /// otherwise (RFC 9110 section 13.2.1).
    pub fn judge(&self, blob: BlobId, before: &Record, content: &Content) -> Result<(), Rejection> {
        if content.is_tombstone() {
            let winner = before.winner().ok_or(Rejection::Unknown)?;
            if winner.content.is_tombstone() && !needs_another_delete(blob, before) {
                return Err(Rejection::Deleted(winner.id()));
            }
        }
        self.check(before, content)
    }

    /// Checks only the preconditions, so that an upload can be refused before its bytes have
    /// arrived.
    pub fn check(&self, before: &Record, content: &Content) -> Result<(), Rejection> {
        for precondition in &self.0 {
            precondition.check(before, content)?;
        }
        Ok(())
    }

    /// Returns an upper bound on the size of this condition as JSON, in bytes.
    pub fn weight(&self) -> usize {
        self.0.iter().map(Precondition::weight).sum()
    }
}

impl Change {
    /// Returns the content that this change gives a blob whose record is `before`.
    pub fn content(&self, before: &Record) -> Result<Content, Rejection> {
        match self {
            Self::Put(payload) => Ok(Content::Payload(payload.clone())),
            Self::Configure(settings) => Ok(Content::Bucket(Arc::clone(settings))),
            Self::Begin(upload) => Ok(Content::Upload(Arc::clone(upload))),
            Self::System(record) => Ok(Content::System(Arc::clone(record))),
            Self::Delete => Ok(Content::Tombstone),
            Self::Edit(edit) => {
                let winner = before.winner().ok_or(Rejection::Unknown)?;
                Ok(Content::Payload(edit.annotated(winner)?))
            }
            Self::Restore(_) if before.winner().is_none() => Err(Rejection::Unknown),
            Self::Restore(id) => match before.version(*id) {
                Some(source) if !source.content.is_tombstone() => Ok(source.content.clone()),
                Some(_) | None => Err(Rejection::NoSuchVersion),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocks::upload::UploadPart;
    use crate::fixture::{node, payload, write};
    use crate::object::Object;
    use crate::object::upload_id::UploadId;
    use crate::owner::OwnerId;
    use crate::stamp::Stamp;
    use crate::time::WallTime;
    use crate::version::Blob;

    /// The second in which the versions are written.
    const SECOND: u64 = 100;

    #[test]
    fn a_plain_upload_does_not_fit_a_bucket_that_has_turned_encryption_on() {
        let plain_upload = Condition(vec![Precondition::BucketIsPlain]);
        for (encryption, fits) in [(None, true), (Some(false), true), (Some(true), false)] {
            let mut settings = BucketSettings::new("docs", Incarnation(1), Default::default());
            settings.config.encryption = encryption;
            assert_eq!(plain_upload.fits_bucket(&settings), fits);
            assert!(Condition::default().fits_bucket(&settings));
        }
    }

    fn key() -> BlobId {
        BlobId::of_key(OwnerId::FOUNDER, "app", "key")
    }

    fn over(before: &Record, content: Content) -> Record {
        Record::from(vec![write(
            before,
            node(1),
            Stamp::at(WallTime(SECOND * 1000 + 999)).0,
            content,
        )])
    }

    fn object(etag: Option<&str>, upload: u128) -> Content {
        let object = Object {
            etag: etag.map(Into::into),
            upload: Some(UploadId {
                uuid: uuid::Uuid::from_u128(upload),
                node: node(1),
            }),
            ..Object::new("app", "key")
        };
        Content::Payload(Payload {
            kind: object.into(),
            ..payload(1).payload().unwrap().clone()
        })
    }

    fn judge(
        precondition: Precondition,
        before: &Record,
        content: &Content,
    ) -> Result<(), Rejection> {
        Condition::default()
            .and(precondition)
            .judge(key(), before, content)
    }

    #[test]
    fn each_precondition_judges_an_unknown_a_live_and_a_deleted_blob() {
        let live = over(&Record::default(), payload(1));
        let records = [
            Record::default(),
            live.clone(),
            over(&live, Content::Tombstone),
        ];
        let [own, other] = [1, 2].map(|n| Tag::Content(ContentHash::of(&[n]).tag()));
        for (precondition, holds) in [
            (Precondition::Exists, [false, true, false]),
            (Precondition::Absent, [true, false, true]),
            (
                Precondition::HasTag(vec![other.clone(), own.clone()]),
                [false, true, false],
            ),
            (Precondition::HasTag(vec![other.clone()]), [false; 3]),
            (
                Precondition::LacksTag(vec![other.clone(), own]),
                [true, false, true],
            ),
            (Precondition::LacksTag(vec![other]), [true; 3]),
            (Precondition::Size(1), [true; 3]),
            (Precondition::Size(2), [true, false, true]),
            (Precondition::ModifiedAt(SECOND), [true; 3]),
            (Precondition::ModifiedAt(SECOND + 1), [true, false, true]),
            (Precondition::UnmodifiedSince(SECOND), [true; 3]),
            (
                Precondition::UnmodifiedSince(SECOND - 1),
                [true, false, true],
            ),
            (Precondition::Clock(live.join()), [false, true, false]),
        ] {
            for (record, holds) in records.iter().zip(holds) {
                let expected = if holds {
                    Ok(())
                } else {
                    Err(Rejection::Unexpected(record.winning_hash()))
                };
                assert_eq!(
                    judge(precondition.clone(), record, &payload(9)),
                    expected,
                    "{precondition:?} of {record:?}"
                );
            }
        }
    }

    #[test]
    fn a_bucket_exists_although_it_has_no_payload() {
        let bucket =
            Content::Bucket(BucketSettings::new("app", Incarnation(1), Default::default()).into());
        let live = over(&Record::default(), bucket.clone());
        assert_eq!(
            judge(Precondition::Absent, &live, &bucket),
            Err(Rejection::Unexpected(None))
        );
        assert_eq!(
            judge(Precondition::AbsentOrSame, &live, &payload(1)),
            Err(Rejection::Exists)
        );
        assert_eq!(
            judge(Precondition::Exists, &live, &Content::Tombstone),
            Ok(())
        );
    }

    #[test]
    fn a_part_behind_a_tombstone_can_be_deleted() {
        let upload = UploadId::new(node(1), true, WallTime(1), [0; 10]);
        let kind = PayloadKind::Part(
            UploadPart {
                upload,
                number: 1,
                target: key(),
                multipart: None,
            }
            .into(),
        );
        let part = write(
            &Record::default(),
            node(1),
            1,
            Content::Payload(Payload {
                kind,
                ..payload(1).payload().unwrap().clone()
            }),
        );
        let tombstone = write(&Record::default(), node(2), 2, Content::Tombstone);
        let delete = |versions: Vec<_>| {
            Condition::default().judge(
                upload.part(OwnerId::FOUNDER, 1),
                &versions.into(),
                &Content::Tombstone,
            )
        };
        assert_eq!(
            delete(vec![tombstone.clone()]),
            Err(Rejection::Deleted(tombstone.id()))
        );
        assert_eq!(delete(vec![tombstone, part]), Ok(()));
    }

    #[test]
    fn all_preconditions_must_hold() {
        let live = over(&Record::default(), payload(1));
        let holds = |size| {
            Condition(vec![Precondition::Exists, Precondition::Size(size)])
                .judge(key(), &live, &payload(2))
                .is_ok()
        };
        assert_eq!([1, 2].map(holds), [true, false]);
    }

    #[test]
    fn an_s3_tag_is_the_noted_one_or_else_follows_from_the_bytes() {
        let derived = format!(
            "b3-{}",
            ContentHash::of(&[1])
                .tag()
                .map(|byte| format!("{byte:02x}"))
                .concat()
        );
        let has = |content: Content, tag: &str| {
            judge(
                Precondition::HasTag(vec![Tag::S3(tag.into())]),
                &over(&Record::default(), content),
                &payload(9),
            )
            .is_ok()
        };
        assert!(has(object(Some("abc"), 1), "abc") && has(payload(1), &derived));
        assert!(!has(object(Some("abc"), 1), &derived) && !has(payload(1), "abc"));
    }

    #[test]
    fn a_write_that_may_only_create_replaces_nothing_but_its_own_earlier_attempt() {
        let first = over(&Record::default(), object(None, 1));
        let create = |before: &Record, content| judge(Precondition::AbsentOrSame, before, &content);
        assert_eq!(create(&first, object(None, 2)), Ok(()));
        assert_eq!(
            create(&over(&first, Content::Tombstone), payload(2)),
            Ok(())
        );
        for content in [object(Some("one"), 1), payload(2), Content::Tombstone] {
            assert_eq!(create(&first, content), Err(Rejection::Exists));
        }
    }

    #[test]
    fn a_write_that_may_only_create_neither_hastens_nor_removes_an_expiry() {
        let expiring = |at: Option<u64>| {
            let kind = PayloadKind::Blob(Blob {
                expires: at.map(WallTime),
                ..Blob::default()
            });
            Content::Payload(Payload {
                kind,
                ..payload(1).payload().unwrap().clone()
            })
        };
        let repeats = |(held, new)| {
            judge(
                Precondition::AbsentOrSame,
                &over(&Record::default(), expiring(held)),
                &expiring(new),
            )
            .is_ok()
        };
        assert_eq!(
            [(None, None), (Some(5), Some(5)), (Some(5), Some(6))].map(repeats),
            [true; 3]
        );
        assert_eq!(
            [(None, Some(5)), (Some(5), Some(4)), (Some(5), None)].map(repeats),
            [false; 3]
        );
    }

    #[test]
    fn a_delete_of_nothing_is_rejected_before_its_preconditions_are_checked() {
        let deleted = over(&over(&Record::default(), payload(1)), Content::Tombstone);
        let delete = |before: &Record| judge(Precondition::Exists, before, &Content::Tombstone);
        assert_eq!(delete(&Record::default()), Err(Rejection::Unknown));
        assert_eq!(
            delete(&deleted),
            Err(Rejection::Deleted(deleted.winner().unwrap().id()))
        );
    }

    #[test]
    fn a_sibling_behind_a_tombstone_can_be_deleted_only_under_a_key() {
        let mut record = over(&Record::default(), Content::Tombstone);
        record.insert(write(&Record::default(), node(2), 1, object(None, 1)));
        let delete = |blob| {
            Condition::default()
                .judge(blob, &record, &Content::Tombstone)
                .is_ok()
        };
        assert_eq!(
            [key(), BlobId::random(OwnerId::FOUNDER, [0; 16])].map(delete),
            [true, false]
        );
    }

    #[test]
    fn only_a_live_version_with_a_payload_can_be_restored() {
        let first = over(&Record::default(), payload(1));
        let deleted = over(&first, Content::Tombstone);
        let [old, tombstone] = [&first, &deleted].map(|record| record.winner().unwrap().id());
        assert_eq!(Change::Restore(old).content(&first), Ok(payload(1)));
        assert_eq!(
            Change::Restore(old).content(&Record::default()),
            Err(Rejection::Unknown)
        );
        assert_eq!(
            [old, tombstone].map(|id| Change::Restore(id).content(&deleted).err()),
            [Some(Rejection::NoSuchVersion); 2]
        );
        let guarded = |record| judge(Precondition::HasVersion(old), record, &payload(1));
        assert_eq!(
            [&first, &deleted].map(guarded),
            [Ok(()), Err(Rejection::NoSuchVersion)]
        );
    }

    #[test]
    fn only_the_precondition_of_a_client_needs_an_order() {
        let own = vec![
            Precondition::Clock(VectorClock::default()),
            Precondition::AbsentOrSame,
            Precondition::BucketIsEmpty("app".into()),
        ];
        assert_eq!(
            (
                Condition(own.clone()).needs_order(),
                Condition(own.clone()).empty_bucket()
            ),
            (false, Some("app"))
        );
        assert!(
            Condition(own).and(Precondition::Absent).needs_order()
                && !Condition::default().needs_order()
        );
    }

    #[test]
    fn the_weight_is_never_below_the_length_in_json() {
        let record = over(&Record::default(), payload(1));
        for precondition in [
            Precondition::HasTag(vec![Tag::Content([255; 16]), Tag::S3("\u{1}".repeat(50))]),
            Precondition::Clock((0..20).map(|n| (node(n), Stamp(u64::MAX))).collect()),
            Precondition::HasVersion(record.winner().unwrap().id()),
            Precondition::UnmodifiedSince(u64::MAX),
        ] {
            let condition = Condition(vec![precondition; 3]);
            assert!(
                condition.weight() >= serde_json::to_vec(&condition).unwrap().len(),
                "{condition:?}"
            );
        }
    }
}
