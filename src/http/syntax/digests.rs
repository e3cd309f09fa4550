//! Parses and formats the checksum headers `Content-Digest` and `Repr-Digest` (RFC 9530).
//!
//! For an upload, both headers are checked against the request body. Only `sha-256` is verified, so
//! a header without it is refused: its sender would believe that the upload was checked.

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_protocol::Sha256Digest;

pub(crate) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("content-digest");
pub(crate) const REPR_DIGEST: HeaderName = HeaderName::from_static("repr-digest");

/// The error for a header that has no `sha-256` of 32 bytes. It contains the name of the header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MalformedDigest(pub(crate) &'static str);

/// The digests that an upload must have: at most one from each of the two headers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Expected(Vec<Sha256Digest>);

impl Expected {
    /// Returns whether the client sent no digest.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `actual` equals every expected digest.
    pub(crate) fn is_met_by(&self, actual: Sha256Digest) -> bool {
        self.0.iter().all(|expected| *expected == actual)
    }
}

/// Returns the SHA-256 digests in `Content-Digest` and `Repr-Digest`.
pub(crate) fn expected(headers: &HeaderMap) -> Result<Expected, MalformedDigest> {
    let mut digests = Vec::new();
    for (name, display_name) in [
        (CONTENT_DIGEST, "Content-Digest"),
        (REPR_DIGEST, "Repr-Digest"),
    ] {
        if let Some(digest) = sha256_in(headers, &name, MalformedDigest(display_name))? {
            digests.push(digest);
        }
    }
    Ok(Expected(digests))
}

/// Returns the `sha-256` digest in the header `name`, or `None` if there is no such header. Fails
/// with `malformed` if the header cannot be parsed, or has only other algorithms.
fn sha256_in(
    headers: &HeaderMap,
    name: &HeaderName,
    malformed: MalformedDigest,
) -> Result<Option<Sha256Digest>, MalformedDigest> {
    let mut digest = None;
    for line in headers.get_all(name) {
        let line = line.to_str().map_err(|_| malformed)?;
        // Base64 has no commas, so it is safe to split there.
        for member in line.split(',') {
            let (algorithm, value) = member.split_once('=').unwrap_or((member, ""));
            if algorithm.trim() == "sha-256" {
                // If an algorithm occurs twice, the last value counts (RFC 9651 section 3.2).
                digest = Some(parse_digest(value).ok_or(malformed)?);
            }
        }
    }
    if digest.is_none() && headers.contains_key(name) {
        return Err(malformed);
    }
    Ok(digest)
}

/// Parses a value of the form `:BASE64:` that encodes 32 bytes. Parameters after a semicolon are
/// ignored.
fn parse_digest(value: &str) -> Option<Sha256Digest> {
    let item = value.split(';').next()?.trim();
    let encoded = item.strip_prefix(':')?.strip_suffix(':')?;
    let bytes = STANDARD.decode(encoded).ok()?;
    Some(Sha256Digest(bytes.try_into().ok()?))
}

/// Formats `digest` as the value of `Repr-Digest`.
pub(crate) fn value(digest: &Sha256Digest) -> HeaderValue {
    HeaderValue::try_from(format!("sha-256=:{}:", STANDARD.encode(digest.0)))
        .unwrap_or(HeaderValue::from_static(""))
}

/// Formats `digest` as the value of `Digest` (RFC 3230), the predecessor of `Repr-Digest`. aria2
/// asks for that header, and verifies the download with it.
pub(crate) fn legacy_value(digest: &Sha256Digest) -> HeaderValue {
    HeaderValue::try_from(format!("SHA-256={}", STANDARD.encode(digest.0)))
        .unwrap_or(HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &[&str]) -> Result<Expected, MalformedDigest> {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(CONTENT_DIGEST, HeaderValue::from_str(line).unwrap());
        }
        expected(&headers)
    }

    #[test]
    fn what_is_sent_is_read_back() {
        let digest = Sha256Digest([7; 32]);
        let sent = value(&digest);
        let sent = sent.to_str().unwrap();
        assert!(
            sent.starts_with("sha-256=:Bw") && sent.ends_with("=:"),
            "{sent}"
        );
        assert_eq!(read(&[sent]), Ok(Expected(vec![digest])));
        assert_eq!(
            read(&[&format!("sha-512=:AAAA:, {sent};q=1")]),
            Ok(Expected(vec![digest]))
        );
        assert_eq!(read(&["md5=:AAAA:", sent]), Ok(Expected(vec![digest])));
    }

    #[test]
    fn a_header_that_cannot_be_verified_is_refused() {
        assert_eq!(read(&[]), Ok(Expected::default()));
        for malformed in [
            "sha-512=:AAAA:, unixsum=3, crc32c",
            "sha-256",
            "sha-256=abc",
            "sha-256=:AAAA:",
            "sha-256=:!:",
            "sha-256=\"x\"",
            "sha-256=::",
        ] {
            assert_eq!(
                read(&[malformed]),
                Err(MalformedDigest("Content-Digest")),
                "{malformed}"
            );
        }
    }

    #[test]
    fn both_fields_must_be_met() {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_DIGEST, value(&Sha256Digest([1; 32])));
        headers.insert(REPR_DIGEST, value(&Sha256Digest([2; 32])));
        let both = expected(&headers).unwrap();
        assert!(!both.is_met_by(Sha256Digest([1; 32])) && !both.is_met_by(Sha256Digest([2; 32])));
        assert!(Expected::default().is_met_by(Sha256Digest([1; 32])));
    }
}
