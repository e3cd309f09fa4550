//! Receives the XML body of a request and verifies its digests and its elements, before the `s3s`
//! crate parses it.
//!
//! `s3s` ignores `Content-MD5` and the checksum headers of XML bodies. It also answers 500 if such
//! a body is too large, incomplete or has the wrong SHA-256, and clients would retry the request.

use futures_util::StreamExt as _;
use gossip_cdn_protocol::Sha256Digest;
use s3s::crypto::{Checksum as _, Md5, Sha256};

use super::Call;
use super::checksums::{
    Checksummer, bad_digest, check_checksum, check_content_md5, cut, hex, requested_algorithm,
};
use super::errors::{ApiError, api_error};
use super::parameters::{elements, table};

/// Largest body of XML, in bytes: 10,000 parts with their checksums fit.
pub(super) const MAX_XML: usize = 4 << 20;
/// Whether the body of a supported operation is a document, rather than the bytes of an object.
pub(super) fn is_body_of(operation: &str) -> bool {
    operation.starts_with("Put") && operation != "PutObject"
        || ["CompleteMultipartUpload", "CreateBucket", "DeleteObjects"].contains(&operation)
}

/// Reads and verifies such a body, and leaves it in the call for `s3s`.
pub(super) async fn receive(call: &Call, operation: &str) -> Result<(), ApiError> {
    let xml = read(call).await?;
    let mut md5 = Md5::new();
    md5.update(&xml);
    check_content_md5(call, &hex(md5.finalize()))?;
    let sha256 = call
        .header("x-amz-content-sha256")
        .filter(|sent| *sent != "UNSIGNED-PAYLOAD");
    if sha256.is_some_and(|sent| sent != Sha256Digest(Sha256::checksum(&xml)).to_string()) {
        return Err(bad_digest("x-amz-content-sha256"));
    }
    // The checksum headers of CompleteMultipartUpload describe the object, not the request body.
    if operation != "CompleteMultipartUpload" {
        let mut checksummer = Checksummer::new(requested_algorithm(call)?);
        checksummer.update(&xml);
        check_checksum(call, checksummer.finish().as_ref())?;
    }
    // A policy is JSON.
    if operation != "PutBucketPolicy" {
        elements::check(&xml, table::of(operation))?;
    }
    if !xml.is_empty() {
        call.xml.get_or_init(|| xml.into());
    }
    Ok(())
}

async fn read(call: &Call) -> Result<Vec<u8>, ApiError> {
    let announced: usize = call
        .header("content-length")
        .and_then(|length| length.parse().ok())
        .unwrap_or_default();
    let is_chunked = call.header("transfer-encoding").is_some();
    call.reserve(if is_chunked {
        MAX_XML
    } else {
        announced.min(MAX_XML)
    })?;
    let mut body = call.body.clone();
    let mut xml = Vec::with_capacity(announced.min(MAX_XML));
    while announced.max(xml.len()) <= MAX_XML {
        let Some(chunk) = body.next().await else {
            return Ok(xml);
        };
        xml.extend_from_slice(&chunk.map_err(|error| cut(error.into()))?);
    }
    Err(api_error!(
        MaxMessageLengthExceeded,
        "An XML request body must not be larger than 4 MiB."
    ))
}
