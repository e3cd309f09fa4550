//! Parses and formats the checksum headers `Content-Digest` and `Repr-Digest` (RFC 9530).
//!
//! For an upload, both headers are checked against the request body. Algorithms other than
//! `sha-256` are ignored.

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_protocol::Sha256Digest;

pub(crate) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("content-digest");
pub(crate) const REPR_DIGEST: HeaderName = HeaderName::from_static("repr-digest");

/// A digest field whose `sha-256` is not a byte sequence of 32 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MalformedDigest(pub(crate) &'static str);

/// The digests that an upload must have: those of both fields, at most two.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Expected(Vec<Sha256Digest>);

impl Expected {
    /// Whether the client sent no digest.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the upload has all of these digests.
    pub(crate) fn is_met_by(&self, found: Sha256Digest) -> bool {
        self.0.iter().all(|expected| *expected == found)
    }
}

/// Reads both fields.
pub(crate) fn expected(headers: &HeaderMap) -> Result<Expected, MalformedDigest> {
    let mut digests = Vec::new();
    for (name, shown) in [
        (CONTENT_DIGEST, "Content-Digest"),
        (REPR_DIGEST, "Repr-Digest"),
    ] {
        let mut last = None;
        for line in headers.get_all(&name) {
            let line = line.to_str().map_err(|_| MalformedDigest(shown))?;
            // If a key comes twice, the last value counts (RFC 9651 section 3.2).
            last = sha256_of(line)
                .map_err(|()| MalformedDigest(shown))?
                .or(last);
        }
        digests.extend(last);
    }
    Ok(Expected(digests))
}

fn sha256_of(line: &str) -> Result<Option<Sha256Digest>, ()> {
    let mut found = None;
    // Base64 has neither commas nor semicolons, so it is safe to split there.
    for member in line.split(',') {
        let (key, value) = member.split_once('=').unwrap_or((member, ""));
        if key.trim() != "sha-256" {
            continue;
        }
        let item = value.split(';').next().unwrap_or_default().trim();
        let encoded = item
            .strip_prefix(':')
            .and_then(|item| item.strip_suffix(':'))
            .ok_or(())?;
        let bytes = STANDARD.decode(encoded).map_err(|_| ())?;
        found = Some(Sha256Digest(bytes.try_into().map_err(|_| ())?));
    }
    Ok(found)
}

/// The value of `Repr-Digest` for a payload.
pub(crate) fn value(digest: &Sha256Digest) -> HeaderValue {
    HeaderValue::try_from(format!("sha-256=:{}:", STANDARD.encode(digest.0)))
        .unwrap_or(HeaderValue::from_static(""))
}

/// The value of `Digest` for a payload: the predecessor of `Repr-Digest` (RFC 3230). aria2 asks for
/// it and verifies the payload with it.
pub(crate) fn older(digest: &Sha256Digest) -> HeaderValue {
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
    fn unknown_algorithms_are_ignored_and_a_malformed_one_is_refused() {
        assert_eq!(read(&[]), Ok(Expected::default()));
        assert_eq!(
            read(&["sha-512=:AAAA:, unixsum=3, crc32c"]),
            Ok(Expected::default())
        );
        for malformed in [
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
