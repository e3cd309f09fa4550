//! Objects: blobs that are addressed by bucket and key, as in S3.
//!
//! An object is an ordinary blob, so gossip, conflict resolution and repair need no special rules for it.
//!
//! 1. Its GUID is a hash of owner, bucket and key ([`BlobId::of_key`]). One bit distinguishes it from a random GUID.
//! 2. A hash cannot be reversed, but listings need the key. So every version with a payload must carry the bucket and
//!    key that match its GUID, or the version is rejected. As a result, an overwrite cannot make a key disappear from
//!    listings. Only a delete can.
//! 3. A bucket's settings are stored as the object with the empty key.
//! 4. The earlier versions of a key are objects too, with GUIDs of their own ([`archive`]).

pub mod archive;
pub mod edit;
pub mod lock;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::ids::BlobId;
use crate::owner::OwnerId;
use crate::version::Content;

/// Longest key, in bytes, as in S3.
pub const MAX_KEY: usize = 1024;
/// Most bytes of [`Object::headers`], names and values together, as in S3. [`Object::system_metadata`] may have as
/// many.
pub const MAX_HEADERS: usize = 8 << 10;
/// The headers that an object keeps, besides those that begin with [`USER_HEADERS`].
pub const HEADERS: [&str; 5] = ["cache-control", "content-disposition", "content-encoding", "content-language", "expires"];
/// The beginning of the headers that users invent.
pub const USER_HEADERS: &str = "x-amz-meta-";
/// In [`Object::system_metadata`]: the entity tag that S3 clients get, without its quotation marks.
pub const TAG: &str = "etag";
/// In [`Object::system_metadata`]: the id of the multipart upload that made the object.
pub const UPLOAD: &str = "upload";
/// The entry of a bucket's settings that has its lifecycle rules. A store schedules the keys of such a bucket.
pub const LIFECYCLE: &str = "lifecycle";
/// The bit of a GUID's ninth byte that marks an object.
const MARK: u8 = 0b10_0000;

/// Where a payload lies, and what its readers get with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Object {
    /// The name of its bucket: see [`is_bucket_name`].
    pub bucket: String,
    /// Its key, at most [`MAX_KEY`] bytes.
    pub key: String,
    /// The headers that its uploader sent for its readers, by their names in lower case: see [`is_kept_header`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// What the node noted: the entity tag, checksums and sizes of parts, or the settings of a bucket.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", rename = "facts")]
    pub system_metadata: BTreeMap<String, String>,
}

/// Why an object cannot be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// See [`is_bucket_name`].
    #[error("a bucket name must have 3 to 63 lowercase letters, digits, hyphens and dots, and must look like a host name")]
    Bucket,
    /// Browsers and proxies resolve `.` and `..`, and XML cannot carry most control characters.
    #[error("a key must not exceed {MAX_KEY} bytes, or contain a `.` or `..` segment or a control character other than tab, CR or LF")]
    Key,
    /// Beyond [`MAX_HEADERS`].
    #[error("the headers of an object must not exceed {MAX_HEADERS} bytes in total")]
    HeadersTooLarge,
    /// A node sends these headers to browsers, so another owner's node must not choose them freely.
    #[error("a header of the object is not supported, or contains a control character")]
    Header,
    /// The GUID and the key do not belong together.
    #[error("this GUID identifies an object in a bucket; write to the object by its bucket and key instead")]
    Misplaced,
}

/// Whether S3 allows a bucket of that name.
pub fn is_bucket_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_label = |label: &str| !label.is_empty() && label.trim_matches('-') == label && label.bytes().all(is_plain);
    (3..=63).contains(&name.len()) && name.split('.').all(is_label) && name.parse::<Ipv4Addr>().is_err() && !name.starts_with("xn--")
}

/// Whether an object keeps the header of that name, which is in lower case.
pub fn is_kept_header(name: &str) -> bool {
    HEADERS.contains(&name) || name.starts_with(USER_HEADERS)
}

impl Object {
    /// An object without headers.
    pub fn new(bucket: &str, key: &str) -> Self {
        Self { bucket: bucket.to_owned(), key: key.to_owned(), ..Self::default() }
    }

    /// The GUID of its record, if its bucket belongs to that owner.
    pub fn id(&self, owner: OwnerId) -> BlobId {
        if self.is_archived() {
            return BlobId::of_archived(owner, &self.bucket, &self.key, self.version_id());
        }
        BlobId::of_key(owner, &self.bucket, &self.key)
    }

    /// Checks its names and headers.
    pub fn validate(&self) -> Result<(), ObjectError> {
        if !is_bucket_name(&self.bucket) {
            return Err(ObjectError::Bucket);
        }
        let has_control = |text: &str, but: &[u8]| text.bytes().any(|byte| byte.is_ascii_control() && !but.contains(&byte));
        if self.key.len() > MAX_KEY || has_control(&self.key, b"\t\n\r") || self.key.split('/').any(|part| matches!(part, "." | "..")) {
            return Err(ObjectError::Key);
        }
        if [&self.headers, &self.system_metadata].into_iter().any(|map| texts(map).map(String::len).sum::<usize>() > MAX_HEADERS) {
            return Err(ObjectError::HeadersTooLarge);
        }
        let is_plain = texts(&self.headers).chain(texts(&self.system_metadata)).all(|text| !has_control(text, b"\t"));
        if is_plain && self.headers.keys().all(|name| is_kept_header(name)) { Ok(()) } else { Err(ObjectError::Header) }
    }

    /// All its texts, in a fixed order.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &String> {
        [&self.bucket, &self.key].into_iter().chain(texts(&self.headers)).chain(texts(&self.system_metadata))
    }
}

fn texts(map: &BTreeMap<String, String>) -> impl Iterator<Item = &String> {
    map.iter().flat_map(|(name, value)| [name, value])
}

impl BlobId {
    /// The GUID of a key in a bucket of that owner. It has 89 bits of a hash where a random GUID has random ones.
    pub fn of_key(owner: OwnerId, bucket: &str, key: &str) -> Self {
        let hash = blake3::hash(["gossip-cdn object 1", bucket, key].join("\0").as_bytes());
        let mut bytes = Self::random(owner, std::array::from_fn(|n| hash.as_bytes()[n])).0.into_bytes();
        bytes[8] |= MARK;
        Self(uuid::Uuid::from_bytes(bytes))
    }

    /// Whether it is made from a bucket and a key.
    pub fn is_of_key(self) -> bool {
        self.owner().is_some() && self.0.as_bytes()[8] & MARK != 0
    }
}

impl Content {
    /// Checks that a version of that blob may have this content.
    pub fn fits(&self, blob: BlobId) -> Result<(), ObjectError> {
        let Some(payload) = self.payload() else { return Ok(()) };
        match (&payload.object, blob.owner()) {
            (None, _) if !blob.is_of_key() => Ok(()),
            (Some(object), Some(owner)) if blob == object.id(owner) => object.validate(),
            _ => Err(ObjectError::Misplaced),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fixture::payload;
    use crate::version::Payload;

    fn content(object: Object) -> Content {
        Content::Payload(Payload { object: Some(Arc::new(object)), ..payload(1).payload().unwrap().clone() })
    }

    #[test]
    fn the_guid_of_a_key_takes_only_that_key_or_a_tombstone() {
        let (blob, random) = (BlobId::of_key(OwnerId(7), "assets", "a"), BlobId::random(OwnerId(7), [0xff; 16]));
        assert_eq!((blob.owner(), blob.is_of_key(), random.is_of_key()), (Some(OwnerId(7)), true, false));
        assert_eq!(content(Object::new("assets", "a")).fits(blob), Ok(()));
        assert_eq!(Content::Tombstone.fits(blob), Ok(()));
        for other in [payload(1), content(Object::new("assets", "b")), content(Object::new("asset", "sa"))] {
            assert_eq!(other.fits(blob), Err(ObjectError::Misplaced));
        }
        assert_eq!(content(Object::new("assets", "a")).fits(random), Err(ObjectError::Misplaced));
    }

    #[test]
    fn names_keys_and_headers_have_rules() {
        for name in ["ab", "Abc", "a_b", "a..b", "a.-b", "abc-", "10.0.0.1", "xn--a", &"a".repeat(64)] {
            assert_eq!(Object::new(name, "a").validate(), Err(ObjectError::Bucket), "{name}");
        }
        for key in ["x/../y", ".", "a\0", &"a".repeat(MAX_KEY + 1)] {
            assert_eq!(Object::new("a.b-c", key).validate(), Err(ObjectError::Key), "{key}");
        }
        for key in ["a//b", "/a", "folder/", "Icon\r", "..a"] {
            assert_eq!(Object::new("a.b-c", key).validate(), Ok(()), "{key}");
        }
        let with = |name: &str, value: &str| Object { headers: [(name.into(), value.into())].into(), ..Object::new("abc", "a") }.validate();
        assert_eq!(with("x-amz-meta-a", "ü"), Ok(()));
        assert_eq!(with("set-cookie", "a=b"), Err(ObjectError::Header));
        assert_eq!(with("expires", "a\nb"), Err(ObjectError::Header));
        assert_eq!(with("expires", &"a".repeat(MAX_HEADERS)), Err(ObjectError::HeadersTooLarge));
    }
}
