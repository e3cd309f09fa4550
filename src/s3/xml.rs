//! Receives the XML body of a request and verifies its digests and its elements, before the `s3s`
//! crate parses it.
//!
//! `s3s` ignores `Content-MD5` and the checksum headers of XML bodies. It also answers 500 if such
//! a body is too large, incomplete or has the wrong SHA-256, and clients would retry the request.

use actix_web::error::PayloadError;
use bytes::Bytes;
use gossip_cdn_protocol::Sha256Digest;
use gossip_cdn_server::body::bytes_to_reserve;
use s3s::crypto::{Checksum as _, Md5, Sha256};

use super::checksums::{
    Checksummer, bad_digest, body_error, check_checksum, check_content_md5, requested_algorithm,
};
use super::errors::{ApiError, api_error};
use super::parameters::{elements, table};
use super::request::Request;

/// Largest body of XML, in bytes: 10,000 parts with their checksums fit.
pub(super) const MAX_XML: usize = 4 << 20;

/// Returns whether the body of a supported operation is a document, rather than the bytes of an
/// object.
pub(super) fn is_body_of(operation: &str) -> bool {
    match operation {
        "CompleteMultipartUpload" | "CreateBucket" | "DeleteObjects" => true,
        "PutObject" => false,
        _ => operation.starts_with("Put"),
    }
}

/// Returns whether XML 1.0 forbids this character, even as a reference (section 2.2). `s3s` reads
/// them all. If a response has one, it answers 500 or sends XML that a strict parser refuses.
pub(super) fn is_forbidden_in_xml(character: char) -> bool {
    let is_forbidden_control = character < ' ' && !matches!(character, '\t' | '\n' | '\r');
    is_forbidden_control || matches!(character, '\u{fffe}' | '\u{ffff}')
}

/// Reads the document in the body of a request, and verifies its digests and its elements. Returns
/// `None` if the body is empty.
pub(super) async fn receive(request: &Request, operation: &str) -> Result<Option<Bytes>, ApiError> {
    let xml = read(request).await?;

    check_content_md5(request, Md5::checksum(&xml))?;
    if let Some(declared_sha256) = request.header("x-amz-content-sha256")
        && declared_sha256 != "UNSIGNED-PAYLOAD"
        && declared_sha256 != Sha256Digest(Sha256::checksum(&xml)).to_string()
    {
        return Err(bad_digest("x-amz-content-sha256"));
    }
    // The checksum headers of CompleteMultipartUpload describe the object, not the request body.
    if operation != "CompleteMultipartUpload" {
        let mut checksummer = Checksummer::new(requested_algorithm(request)?);
        checksummer.update(&xml);
        check_checksum(request, None, checksummer.finish().as_ref())?;
    }

    // A policy is JSON.
    if operation != "PutBucketPolicy" {
        elements::check(&xml, table::of(operation))?;
    }
    if xml.is_empty() {
        return Ok(None);
    }
    Ok(Some(xml))
}

/// Reserves memory for the body and reads all of it. Fails if it is longer than [`MAX_XML`].
async fn read(request: &Request) -> Result<Bytes, ApiError> {
    // `bytes_to_reserve` caps the length at its limit. With a limit of `MAX_XML`, a declared length
    // that is too large would look like the largest allowed one.
    let length = bytes_to_reserve(&request.http, MAX_XML + 1);
    let is_declared = request.header("content-length").is_some();
    if is_declared && length > MAX_XML {
        return Err(too_large());
    }
    let memory = request.reserve(length.min(MAX_XML))?;
    match request.body.clone().buffer(memory).await {
        Ok(xml) => Ok(xml),
        Err(PayloadError::Overflow) => Err(too_large()),
        Err(error) => Err(body_error(error.into())),
    }
}

fn too_large() -> ApiError {
    api_error!(
        MaxMessageLengthExceeded,
        "An XML request body must not be larger than 4 MiB."
    )
}
