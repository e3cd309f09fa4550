//! Objects: blobs that are addressed by bucket and key, as in S3.
//!
//! An object is an ordinary blob, so gossip, conflict resolution and repair need no special rules
//! for it.
//!
//! 1. Its GUID is a hash of owner, bucket and key ([`BlobId::of_key`]). One bit distinguishes it
//!    from a random GUID.
//! 2. A hash cannot be reversed, but listings need the key. So every version but a tombstone must
//!    carry the bucket and key that match its GUID, or the version is rejected. As a result, an
//!    overwrite cannot make a key disappear from listings. Only a delete can.
//! 3. No object has the empty key. Its GUID is that of the bucket's settings ([`crate::bucket`]).
//! 4. The earlier versions of a key are objects too, with GUIDs of their own ([`archive`]).

pub mod archive;
pub mod checksum;
pub mod edit;
pub mod import;
pub mod lock;
pub mod parts;
mod tags;
pub mod upload_id;
pub mod version_id;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::checksum::{Algorithm, Checksum, Digest};
use self::import::Imported;
use self::lock::Retention;
use self::parts::{MAX_PARTS_BYTES, Part, Parts};
use self::upload_id::UploadId;
use crate::bucket::site::RELEASE_PREFIX;
use crate::bucket::{MAX_CONFIG, MAX_LIFECYCLE};
use crate::ids::BlobId;
use crate::is_default;
use crate::owner::OwnerId;
use crate::stamp::Stamp;

/// Longest key, in bytes, as in S3.
pub const MAX_KEY: usize = 1024;
/// Most bytes of [`Object::headers`], names and values together, as in S3. [`Object::tags`] may
/// have as many.
pub const MAX_HEADERS: usize = 8 << 10;
/// The headers that an object keeps, besides those that begin with [`USER_HEADERS`].
pub const HEADERS: [&str; 5] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "expires",
];
/// The beginning of the headers that users invent.
pub const USER_HEADERS: &str = "x-amz-meta-";
/// The headers that carry a thumbnail: a JPEG, PNG or WebP picture in base64, which continues from
/// one to the next. They are returned only by `?thumbnail`, and do not count towards
/// [`MAX_HEADERS`].
pub const THUMBNAIL_HEADERS: [&str; 3] = [
    "x-amz-meta-gossip-cdn-thumbnail",
    "x-amz-meta-gossip-cdn-thumbnail-2",
    "x-amz-meta-gossip-cdn-thumbnail-3",
];
/// Most bytes in each of them. Proxies allow 8 KiB for one header, and 32 KiB for all.
pub const MAX_THUMBNAIL_HEADER: usize = 7600;
/// Most bytes of a thumbnail.
pub const MAX_THUMBNAIL: usize = THUMBNAIL_HEADERS.len() * MAX_THUMBNAIL_HEADER / 4 * 3;
/// Longest entity tag, in bytes. That of a multipart upload has at most 38.
const MAX_ETAG: usize = 64;
/// The bit of a GUID's ninth byte that marks an object.
const MARK: u8 = 0b10_0000;

/// The fields of an object: its bucket and key, and its metadata.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Object {
    /// The name of its bucket: see [`is_bucket_name`].
    pub bucket: String,
    /// The object's key, at most [`MAX_KEY`] bytes.
    pub key: String,
    /// The headers that its uploader sent for its readers, by their names in lower case: see
    /// [`is_kept_header`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: BTreeMap<String, String>,
    /// The object's entity tag without the quotation marks, if an S3 client uploaded it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub etag: Option<String>,
    /// The checksum that its uploader asked for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub checksum: Option<Checksum>,
    /// The parts in which the object was uploaded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub parts: Parts,
    /// The MD5 of each part, one after the other. With these, a copy by parts gets its entity tags
    /// without reading.
    #[serde(default, skip_serializing_if = "is_default")]
    pub part_md5s: Digest,
    /// The multipart upload that made the object.
    #[serde(default, skip_serializing_if = "is_default")]
    pub upload: Option<UploadId>,
    /// Who may read the object; `None` if the bucket's settings decide.
    #[serde(default, skip_serializing_if = "is_default")]
    pub acl: Option<Acl>,
    /// The object's tags.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Tags,
    /// The object's retention, even if that has ended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retention: Option<Retention>,
    /// Whether the object's legal hold is on; `None` if it never had one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub legal_hold: Option<bool>,
    /// The stamp of its upload, if that may differ from the stamp of its record.
    #[serde(default, skip_serializing_if = "is_default")]
    pub written: Option<Stamp>,
    /// Whether [`Self::written`] is also the id of this version. Otherwise it is the null version.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_id: bool,
    /// Whether the object is an earlier version of its key: see [`archive`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_archived: bool,
    /// The version id and the date at the other server, if the object was imported.
    #[serde(default, skip_serializing_if = "is_default")]
    pub imported: Option<Imported>,
}

/// The access control list of an object. There is one owner, so it says only whether everybody may
/// read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Acl {
    /// A reader needs a key, even in a public bucket.
    Private,
    /// Everybody may read.
    PublicRead,
}

/// The tags of a bucket or an object: values by their keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tags(pub BTreeMap<String, String>);

impl Tags {
    /// Returns the bytes of their keys and values.
    pub fn size(&self) -> u64 {
        size_of_pairs(&self.0)
    }
}

fn size_of_pairs(pairs: &BTreeMap<String, String>) -> u64 {
    let sizes = pairs.iter().map(|(name, value)| name.len() + value.len());
    sizes.sum::<usize>() as u64
}

/// Why an object, or the settings of a bucket, cannot be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// See [`is_bucket_name`].
    #[error(
        "a bucket name must have 3 to 63 lowercase letters, digits, hyphens and dots, and must \
         look like a host name"
    )]
    Bucket,
    /// Browsers and proxies resolve `.` and `..`, and XML cannot carry every character.
    #[error(
        "a key must not exceed {MAX_KEY} bytes, or contain a `.` or `..` segment, U+FFFE, U+FFFF \
         or a control character other than tab, CR or LF"
    )]
    Key,
    /// Beyond [`MAX_HEADERS`].
    #[error(
        "neither the headers nor the tags of an object may exceed {MAX_HEADERS} bytes in total"
    )]
    HeadersTooLarge,
    /// A node sends these headers to browsers, so another owner's node must not choose them freely.
    #[error(
        "a header of the object is not supported, or a header or a tag contains a control \
         character, U+FFFE or U+FFFF"
    )]
    Header,
    /// Beyond [`MAX_PARTS_BYTES`].
    #[error(
        "the sizes and checksums of the parts exceed {MAX_PARTS_BYTES} bytes; upload parts of one \
         size, or fewer parts"
    )]
    PartsTooLarge,
    /// The fields contradict each other. No honest node makes such an object.
    #[error(
        "the entity tag, the checksum, the parts or the version id of the object are malformed"
    )]
    Inconsistent,
    /// Beyond [`MAX_CONFIG`].
    #[error(
        "the settings of a bucket must fit into {MAX_CONFIG} bytes, and its \
         lifecycle rules into {MAX_LIFECYCLE}"
    )]
    SettingsTooLarge,
    /// The GUID and the key do not belong together.
    #[error(
        "this GUID identifies an object in a bucket; write to the object by its bucket and key \
         instead"
    )]
    Misplaced,
}

/// Returns whether S3 allows `name` as the name of a bucket.
pub fn is_bucket_name(name: &str) -> bool {
    (3..=63).contains(&name.len())
        && name.split('.').all(is_dns_label)
        && name.parse::<Ipv4Addr>().is_err()
        && !name.starts_with("xn--")
}

/// Returns whether `label` consists of lowercase letters, digits and inner hyphens.
fn is_dns_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !label.is_empty()
        && !label.starts_with('-')
        && !label.ends_with('-')
        && label.bytes().all(is_allowed)
}

/// Returns whether an object keeps the header of that name, which is in lower case.
pub fn is_kept_header(name: &str) -> bool {
    HEADERS.contains(&name) || name.starts_with(USER_HEADERS)
}

/// Checks the name of a bucket, and a key in it. The key may be empty.
pub fn check_place(bucket: &str, key: &str) -> Result<(), ObjectError> {
    if !is_bucket_name(bucket) {
        return Err(ObjectError::Bucket);
    }
    let has_dot_segment = key.split('/').any(|segment| matches!(segment, "." | ".."));
    if key.len() > MAX_KEY || has_forbidden_character(key, b"\t\n\r") || has_dot_segment {
        return Err(ObjectError::Key);
    }
    Ok(())
}

/// Returns whether `text` contains an ASCII control character that is not in `allowed`, or one of
/// the two noncharacters that XML forbids (XML 1.0, section 2.2). A strict parser would refuse the
/// whole listing that has such a text.
pub(crate) fn has_forbidden_character(text: &str, allowed: &[u8]) -> bool {
    let is_forbidden_control = |byte: u8| byte.is_ascii_control() && !allowed.contains(&byte);
    text.bytes().any(is_forbidden_control) || text.contains(['\u{fffe}', '\u{ffff}'])
}

impl Acl {
    /// Returns this ACL's name in S3.
    pub fn name(self) -> &'static str {
        match self {
            Self::Private => "private",
            Self::PublicRead => "public-read",
        }
    }
}

impl Object {
    /// Returns whether this object's key is among those that sites use for their releases.
    pub fn is_of_release(&self) -> bool {
        self.key.starts_with(RELEASE_PREFIX)
    }

    /// Creates an object without metadata.
    pub fn new(bucket: &str, key: &str) -> Self {
        Self {
            bucket: bucket.to_owned(),
            key: key.to_owned(),
            ..Self::default()
        }
    }

    /// Returns this object's parts in their order. There are none unless it came from a multipart
    /// upload.
    pub fn part_list(&self) -> Vec<Part> {
        self.parts.list(self.checksum_algorithm())
    }

    /// Returns the bytes of the names and values of the headers.
    pub fn headers_size(&self) -> u64 {
        size_of_pairs(&self.headers)
    }

    fn checksum_algorithm(&self) -> Option<Algorithm> {
        self.checksum.as_ref().map(|checksum| checksum.algorithm)
    }

    /// Checks all fields. Each has a limit of its own, so a later tag, lock or version id never
    /// makes an object too large.
    pub fn validate(&self) -> Result<(), ObjectError> {
        check_place(&self.bucket, &self.key)?;
        check_metadata(&self.headers, MAX_HEADERS + self.thumbnail_allowance())?;
        check_metadata(&self.tags.0, MAX_HEADERS)?;
        if !self.headers.keys().all(|name| is_kept_header(name)) {
            return Err(ObjectError::Header);
        }

        let has_bad_etag = self
            .etag
            .as_ref()
            .is_some_and(|etag| etag.len() > MAX_ETAG || has_forbidden_character(etag, b""));
        let md5_bytes = self.part_md5s.0.len();
        let has_bad_md5s =
            md5_bytes != 0 && md5_bytes != Algorithm::Md5.digest_size() * self.parts.count();
        let has_bad_checksum = self
            .checksum
            .as_ref()
            .is_some_and(|checksum| !checksum.is_whole());
        let has_id_without_stamp = self.has_id && self.written.is_none();
        if has_bad_etag || has_bad_md5s || has_bad_checksum || has_id_without_stamp {
            return Err(ObjectError::Inconsistent);
        }

        self.parts.validate(self.checksum_algorithm())
    }

    /// Returns how many bytes of the headers belong to a thumbnail, and so do not count towards
    /// [`MAX_HEADERS`].
    fn thumbnail_allowance(&self) -> usize {
        let mut allowance = 0;
        for name in THUMBNAIL_HEADERS {
            if let Some(value) = self.headers.get(name) {
                allowance += name.len() + value.len().min(MAX_THUMBNAIL_HEADER);
            }
        }
        allowance
    }
}

/// Checks that the names and values of headers or tags have at most `max_bytes` in total, and no
/// forbidden character. Tabs are allowed.
fn check_metadata(
    metadata: &BTreeMap<String, String>,
    max_bytes: usize,
) -> Result<(), ObjectError> {
    let mut texts = metadata.iter().flat_map(|(name, value)| [name, value]);
    if texts.clone().map(String::len).sum::<usize>() > max_bytes {
        return Err(ObjectError::HeadersTooLarge);
    }
    if texts.any(|text| has_forbidden_character(text, b"\t")) {
        return Err(ObjectError::Header);
    }
    Ok(())
}

impl BlobId {
    /// Returns the GUID of `key` in the `bucket` of `owner`. It is like a random GUID, but its 89
    /// free bits come from a hash, and one more bit marks it as the GUID of a key.
    pub fn of_key(owner: OwnerId, bucket: &str, key: &str) -> Self {
        let hash = blake3::hash(["gossip-cdn object 1", bucket, key].join("\0").as_bytes());
        let first_half = std::array::from_fn(|index| hash.as_bytes()[index]);
        let mut bytes = Self::random(owner, first_half).0.into_bytes();
        bytes[8] |= MARK;
        Self(Uuid::from_bytes(bytes))
    }

    /// Returns whether this GUID is made from a bucket and a key.
    pub fn is_of_key(self) -> bool {
        self.owner().is_some() && self.0.as_bytes()[8] & MARK != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keys_and_headers_have_rules() {
        for name in [
            "ab",
            "Abc",
            "a_b",
            "a..b",
            "a.-b",
            "abc-",
            "10.0.0.1",
            "xn--a",
            &"a".repeat(64),
        ] {
            assert_eq!(
                Object::new(name, "a").validate(),
                Err(ObjectError::Bucket),
                "{name}"
            );
        }
        let too_long = "a".repeat(MAX_KEY + 1);
        for key in ["x/../y", ".", "a\0", "a\u{fffe}", "a\u{ffff}", &too_long] {
            assert_eq!(
                Object::new("a.b-c", key).validate(),
                Err(ObjectError::Key),
                "{key}"
            );
        }
        for key in ["a//b", "/a", "folder/", "Icon\r", "..a", "\u{fffd}"] {
            assert_eq!(Object::new("a.b-c", key).validate(), Ok(()), "{key}");
        }
        let with = |name: &str, value: &str| {
            Object {
                headers: [(name.into(), value.into())].into(),
                ..Object::new("abc", "a")
            }
            .validate()
        };
        assert_eq!(with("x-amz-meta-a", "ü"), Ok(()));
        let tags = Tags([("name".into(), "a".repeat(MAX_HEADERS))].into());
        assert_eq!(
            Object {
                tags,
                ..Object::new("abc", "a")
            }
            .validate(),
            Err(ObjectError::HeadersTooLarge)
        );
        assert_eq!(with("set-cookie", "a=b"), Err(ObjectError::Header));
        assert_eq!(with("expires", "a\nb"), Err(ObjectError::Header));
        assert_eq!(
            with("expires", &"a".repeat(MAX_HEADERS)),
            Err(ObjectError::HeadersTooLarge)
        );
    }
}
