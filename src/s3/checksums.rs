//! Computes S3 checksums, and verifies that a request body has the length and checksums that the client declared.
//!
//! At most one checksum is stored with an object or part. It is kept in the system metadata under its header name, such
//! as `x-amz-checksum-crc32`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use gossip_cdn_protocol::model::object::TAG;
use gossip_cdn_server::pool::Permit;
use gossip_cdn_service::Error;
use s3s::StdError;
use s3s::checksum::ChecksumHasher;
use s3s::crypto::{Checksum as _, Md5};

use super::Call;
use super::errors::{ApiError, api_error};

/// The beginning of the headers with checksums.
pub(super) const CHECKSUM: &str = "x-amz-checksum-";
/// The header that says whether a checksum is that of all bytes, or that of the checksums of the parts.
pub(super) const KIND: &str = "x-amz-checksum-type";
pub(super) const FULL: &str = "FULL_OBJECT";
pub(super) const COMPOSITE: &str = "COMPOSITE";
/// The header with which SDKs name the algorithm of the checksum that they have computed.
const SDK_ALGORITHM: &str = "x-amz-sdk-checksum-algorithm";

/// Why a body with large signed chunks was not read.
pub(super) const NO_MEMORY: &str = "this client has used up its share of the memory for large signed chunks";

/// See [`gossip_cdn_protocol::model::object::Object::system_metadata`].
pub(super) type Metadata = BTreeMap<String, String>;

/// Makes a value of `s3s` with the checksum among those facts. Its types have a field for each algorithm.
macro_rules! with_checksum {
    ($system_metadata:expr, $name:ident { $($fields:tt)* }) => {{
        let [checksum_crc32, checksum_crc32c, checksum_crc64nvme, checksum_sha1, checksum_sha256] =
            $crate::checksums::Algorithm::ALL.map(|algorithm| $system_metadata.get(algorithm.header()).cloned());
        s3s::dto::$name { checksum_crc32, checksum_crc32c, checksum_crc64nvme, checksum_sha1, checksum_sha256, $($fields)* }
    }};
}
pub(crate) use with_checksum;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Algorithm {
    Crc32,
    Crc32c,
    Crc64,
    Sha1,
    Sha256,
}

impl Algorithm {
    pub(super) const ALL: [Self; 5] = [Self::Crc32, Self::Crc32c, Self::Crc64, Self::Sha1, Self::Sha256];

    pub(super) fn header(self) -> &'static str {
        match self {
            Self::Crc32 => "x-amz-checksum-crc32",
            Self::Crc32c => "x-amz-checksum-crc32c",
            Self::Crc64 => "x-amz-checksum-crc64nvme",
            Self::Sha1 => "x-amz-checksum-sha1",
            Self::Sha256 => "x-amz-checksum-sha256",
        }
    }

    /// The type of a multipart upload's checksum: the requested one if S3 supports it, or else the default.
    pub(super) fn multipart_kind(self, requested: Option<&str>) -> Result<&'static str, ApiError> {
        let supported: &[&'static str] = match self {
            Self::Crc32 | Self::Crc32c => &[COMPOSITE, FULL],
            Self::Crc64 => &[FULL],
            Self::Sha1 | Self::Sha256 => &[COMPOSITE],
        };
        let kind = supported.iter().copied().find(|kind| requested.is_none_or(|requested| requested.eq_ignore_ascii_case(kind)));
        kind.ok_or_else(|| api_error!(InvalidRequest, "With this algorithm, the checksum type must be {}.", supported.join(" or ")))
    }

    /// The checksum of several parts together in base64, from the checksum and the length of each. `None` unless it is
    /// a CRC.
    pub(super) fn combine(self, parts: &[(Vec<u8>, u64)]) -> Option<String> {
        let (crc, width) = match self {
            Self::Crc32 => (CrcAlgorithm::Crc32IsoHdlc, 4),
            Self::Crc32c => (CrcAlgorithm::Crc32Iscsi, 4),
            Self::Crc64 => (CrcAlgorithm::Crc64Nvme, 8),
            Self::Sha1 | Self::Sha256 => return None,
        };
        let number = |sum: &[u8]| sum.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let sum = parts.iter().fold(0, |before, (sum, length)| crc_fast::checksum_combine(crc, before, number(sum), *length));
        Some(STANDARD.encode(&sum.to_be_bytes()[8 - width..]))
    }

    /// The algorithm of the checksum among those facts.
    pub(super) fn among(system_metadata: &Metadata) -> Option<Self> {
        Self::ALL.into_iter().find(|algorithm| system_metadata.contains_key(algorithm.header()))
    }

    /// The algorithm of the checksum that a request has, announces or asks for. Fails if it has several checksums,
    /// because only one would be verified.
    pub(super) fn of(call: &Call) -> Result<Option<Self>, ApiError> {
        let named = |header| requested(call, header).filter(|name| !name.is_empty()).map(Self::named).transpose();
        let asked = named("x-amz-checksum-algorithm")?.or(named(SDK_ALGORITHM)?);
        let announced = named("x-amz-trailer")?;
        let is_sent = |algorithm: &Self| announced == Some(*algorithm) || requested(call, algorithm.header()).is_some();
        let mut sent = Self::ALL.into_iter().filter(is_sent);
        let first = sent.next();
        if sent.next().is_some() {
            return Err(api_error!(InvalidRequest, "A request may have only one x-amz-checksum- header or trailer."));
        }
        Ok(first.or(asked))
    }

    /// The algorithm with that name, or with that header.
    fn named(name: &str) -> Result<Self, ApiError> {
        let name = name.to_ascii_lowercase();
        let known = Self::ALL.into_iter().find(|known| known.header().trim_start_matches(CHECKSUM) == name.trim_start_matches(CHECKSUM));
        known.ok_or_else(|| api_error!(InvalidRequest, "Unsupported checksum algorithm. Use CRC32, CRC32C, CRC64NVME, SHA1 or SHA256."))
    }
}

/// A header about checksums, which may be in the query of a presigned URL.
///
/// By default, the AWS SDK for JavaScript puts the CRC32 of an empty body into every URL that it presigns for an
/// upload. That says nothing about the body that will be sent, so it does not count.
pub(super) fn requested<'a>(call: &'a Call, name: &str) -> Option<&'a str> {
    let placeholder = [(SDK_ALGORITHM, "CRC32"), (Algorithm::Crc32.header(), "AAAAAA==")];
    let is_placeholder = placeholder.iter().any(|(parameter, _)| *parameter == name)
        && placeholder.iter().all(|(parameter, value)| call.parameter(parameter) == Some(value));
    if is_placeholder { call.header(name) } else { call.wish(name) }
}

/// Compares the checksum of a body, given with the name of its header, with those in the request and in its trailers.
pub(super) fn check_checksum(call: &Call, checksum: Option<&(String, String)>) -> Result<(), ApiError> {
    let trailers = call.trailers.take().and_then(|trailers| trailers.take()).unwrap_or_default();
    if let Some(other) = trailers.keys().find(|trailer| checksum.is_none_or(|(name, _)| trailer.as_str() != name)) {
        return Err(api_error!(InvalidRequest, "The trailer {other} is not the checksum that x-amz-trailer names; nothing was written."));
    }
    let Some((name, sum)) = checksum else { return Ok(()) };
    let is_missing = trailers.is_empty() && call.header("x-amz-trailer").is_some();
    if is_missing || trailers.values().any(|sent| sent != sum) || requested(call, name).is_some_and(|sent| sent != sum) {
        return Err(bad_digest(name));
    }
    Ok(())
}

/// Computes one checksum, or none.
pub(super) struct Checksummer(Option<(Algorithm, Box<ChecksumHasher>)>);

impl Checksummer {
    pub(super) fn new(algorithm: Option<Algorithm>) -> Self {
        let hasher = |algorithm| ChecksumHasher {
            crc32: (algorithm == Algorithm::Crc32).then(Default::default),
            crc32c: (algorithm == Algorithm::Crc32c).then(Default::default),
            crc64nvme: (algorithm == Algorithm::Crc64).then(Default::default),
            sha1: (algorithm == Algorithm::Sha1).then(Default::default),
            sha256: (algorithm == Algorithm::Sha256).then(Default::default),
        };
        Self(algorithm.map(|algorithm| (algorithm, Box::new(hasher(algorithm)))))
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.0.iter_mut().for_each(|(_, hasher)| hasher.update(bytes));
    }

    /// The name of its header, and its value in base64.
    pub(super) fn finish(self) -> Option<(String, String)> {
        let (algorithm, hasher) = self.0?;
        let sums = hasher.finalize();
        let sum = sums.checksum_crc32.or(sums.checksum_crc32c).or(sums.checksum_crc64nvme).or(sums.checksum_sha1).or(sums.checksum_sha256);
        Some((algorithm.header().to_owned(), sum?))
    }
}

/// An MD5 as entity tags have it.
pub(super) fn hex(md5: Md5) -> String {
    format!("{:032x}", u128::from_be_bytes(md5.finalize()))
}

pub(super) fn bad_digest(name: &str) -> ApiError {
    Error::Digest(name.to_owned()).into()
}

/// Compares the `Content-MD5` header, if there is one, with the body's MD5 in hexadecimal digits.
pub(super) fn check_content_md5(call: &Call, md5: &str) -> Result<(), ApiError> {
    let Some(sent) = call.wish("content-md5") else { return Ok(()) };
    let sent = STANDARD.decode(sent).ok().and_then(|sent| sent.try_into().ok()).map(u128::from_be_bytes);
    let sent = sent.ok_or_else(|| api_error!(InvalidDigest, "Content-MD5 must be 16 bytes in base64."))?;
    if format!("{sent:032x}") == md5 { Ok(()) } else { Err(bad_digest("Content-MD5")) }
}

/// Watches the bytes of an object or a part on their way to the store.
pub(super) struct Intake<'a> {
    call: &'a Call,
    /// The length that the client declared.
    pub(super) announced: Option<u64>,
    size: u64,
    md5: Md5,
    checksummer: Checksummer,
    _permit: Permit,
}

impl<'a> Intake<'a> {
    /// Admits the body of the request. It gets a checksum by `algorithm`, unless the request names another.
    pub(super) async fn of_body(call: &'a Call, algorithm: Option<Algorithm>) -> Result<Self, ApiError> {
        let length = call.header("x-amz-decoded-content-length").or_else(|| call.header("content-length"));
        Self::new(call, length.and_then(|length| length.parse().ok()), algorithm).await
    }

    /// Admits so many bytes.
    pub(super) async fn new(call: &'a Call, announced: Option<u64>, algorithm: Option<Algorithm>) -> Result<Self, ApiError> {
        let (blobs, least) = (&call.service.blobs, announced.unwrap_or_default());
        blobs.check_size(least)?;
        let checksummer = Checksummer::new(Algorithm::of(call)?.or(algorithm));
        Ok(Self { call, announced, size: 0, md5: Md5::new(), checksummer, _permit: blobs.admit(call.client(), least).await? })
    }

    /// Counts a chunk and passes it on.
    pub(super) fn take(&mut self, chunk: Result<Bytes, ApiError>) -> Result<Bytes, ApiError> {
        let chunk = chunk?;
        self.call.buffered.set(0);
        self.size += chunk.len() as u64;
        self.call.service.blobs.check_size(self.size)?;
        // The quotas admitted the upload by its declared length.
        if let Some(announced) = self.announced.filter(|announced| self.size > *announced) {
            return Err(api_error!(IncompleteBody, "The body has more than the declared {announced} bytes; nothing was written."));
        }
        self.md5.update(&chunk);
        self.checksummer.update(&chunk);
        Ok(chunk)
    }

    /// Checks length and checksums. Returns the entity tag and the checksum.
    pub(super) fn finish(self) -> Result<Metadata, ApiError> {
        let Self { call, size, .. } = self;
        if let Some(announced) = self.announced.filter(|announced| *announced != size) {
            return Err(api_error!(IncompleteBody, "The body has {size} bytes, not the declared {announced}; nothing was written."));
        }
        let (tag, checksum) = (hex(self.md5), self.checksummer.finish());
        // The digests of a copy's request are those of its empty body.
        if call.header("x-amz-copy-source").is_none_or(str::is_empty) {
            check_content_md5(call, &tag)?;
        }
        check_checksum(call, checksum.as_ref())?;
        Ok(checksum.into_iter().chain([(TAG.to_owned(), tag)]).collect())
    }
}

/// Why a body ended early. `s3s` does not export the types of these errors, so their texts have to do.
pub(super) fn cut(error: StdError) -> ApiError {
    match error.to_string() {
        why if why.contains("Sha256Mismatch") => bad_digest("x-amz-content-sha256"),
        why if why.contains("SignatureMismatch") => {
            api_error!(SignatureDoesNotMatch, "A chunk of the body has an invalid signature; nothing was written.")
        }
        why if why.contains(NO_MEMORY) => api_error!(SlowDown, "The upload was aborted, because {NO_MEMORY}. Try again later."),
        why if why.contains("timed out") => api_error!(RequestTimeout, "The body arrived too slowly; nothing was written."),
        why => api_error!(IncompleteBody, "The request body could not be read completely ({why}); nothing was written."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crcs_of_parts_combine_to_that_of_their_bytes() {
        let parts: [&[u8]; 4] = [b"the first part", &[7; 10_000], b"x", b""];
        for algorithm in [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64] {
            let sum = |bytes: &[u8]| {
                let mut checksummer = Checksummer::new(Some(algorithm));
                checksummer.update(bytes);
                checksummer.finish().unwrap().1
            };
            let sums = parts.map(|part| (STANDARD.decode(sum(part)).unwrap(), part.len() as u64));
            assert_eq!(algorithm.combine(&sums), Some(sum(&parts.concat())), "{algorithm:?}");
        }
    }
}
