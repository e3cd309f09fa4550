//! Headers that both APIs share: formats `ETag` values and normalizes `Content-Type` values.

use std::borrow::Cow;

use gossip_cdn_model::{ContentHash, Payload};

/// The header with which GetObjectAcl names the object's own ACL: `private`, `public-read`, or
/// `none` if it follows its bucket. The grants in the body do not show that difference.
///
/// In a request it takes the place of `x-amz-acl`, and counts even in a bucket that ignores ACLs.
/// So a private file stays private when the command line or the console copies it.
pub const OWN_ACL: &str = "x-amz-gossip-acl";

/// Present in the answer to HeadBucket if the bucket ignores ACLs.
pub const IGNORES_ACLS: &str = "x-amz-gossip-ignores-acls";

/// The header of a successful upload whose bytes are known to be on only one disk.
pub const ONE_COPY: (&str, &str) = ("Durable-Copies", "1");

/// A picture of at most so many bytes is its own thumbnail. A guess: a screen full of them is still
/// below a megabyte.
pub const SMALL_PICTURE: u64 = 16 << 10;

/// The `ETag` of a payload, at both APIs.
pub fn etag_of(payload: &Payload) -> String {
    format!("\"{}\"", payload.entity_tag())
}

/// The entity tag of a payload that no S3 client has uploaded.
pub fn entity_tag(hash: &ContentHash) -> String {
    let mut tag = String::with_capacity(38);
    tag.push_str("\"b3-");
    let digit = |nibble: u8| char::from_digit(u32::from(nibble), 16);
    tag.extend(
        hash.0
            .iter()
            .take(16)
            .flat_map(|byte| [digit(byte >> 4), digit(byte & 15)])
            .flatten(),
    );
    tag.push('"');
    tag
}

/// The type and subtype of a media type, in lowercase and without parameters.
pub fn essence(media_type: &str) -> Cow<'_, str> {
    let essence = media_type.split(';').next().unwrap_or_default().trim();
    if essence.bytes().any(|letter| letter.is_ascii_uppercase()) {
        essence.to_ascii_lowercase().into()
    } else {
        essence.into()
    }
}
