//! Computes S3 checksums, and verifies that a request body has the length and checksums that the
//! client declared.
//!
//! At most one checksum is stored with an object or a part.

pub(crate) mod fields;
mod hashers;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use gossip_cdn_protocol::model::blocks::upload::Digests;
use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum, ChecksumType, Digest};
use gossip_cdn_server::pool::Permit;
use gossip_cdn_service::Error;
use s3s::StdError;
use s3s::crypto::{Checksum as _, Md5};

pub(crate) use self::hashers::Checksummer;
use super::Call;
use super::errors::{ApiError, api_error};

/// The beginning of the headers with checksums.
pub(super) const CHECKSUM: &str = "x-amz-checksum-";
/// The header that says whether a checksum is that of all bytes, or that of the checksums of the
/// parts.
pub(super) const KIND: &str = "x-amz-checksum-type";
/// The header with which SDKs name the algorithm of the checksum that they have computed.
const SDK_ALGORITHM: &str = "x-amz-sdk-checksum-algorithm";

/// Why a body with large signed chunks was not read.
pub(super) const NO_MEMORY: &str =
    "this client has used up its share of the memory for large signed chunks";

/// Makes a value of `s3s` with an `Option<&Checksum>`. Its types have a field for each algorithm.
macro_rules! with_checksum {
    ($checksum:expr, $name:ident { $($fields:tt)* }) => {{
        let [checksum_crc32, checksum_crc32c, checksum_crc64nvme, checksum_sha1, checksum_sha256] = $crate::checksums::fields::of($checksum);
        s3s::dto::$name { checksum_crc32, checksum_crc32c, checksum_crc64nvme, checksum_sha1, checksum_sha256, $($fields)* }
    }};
}
pub(crate) use with_checksum;

/// The type of a multipart upload's checksum: the requested one if S3 supports it, or else the
/// default.
pub(super) fn multipart_kind(
    algorithm: Algorithm,
    requested: Option<&str>,
) -> Result<ChecksumType, ApiError> {
    let supported: &[ChecksumType] = match crc_of(algorithm) {
        Some(CrcAlgorithm::Crc64Nvme) => &[ChecksumType::FullObject],
        Some(_) => &[ChecksumType::Composite, ChecksumType::FullObject],
        None => &[ChecksumType::Composite],
    };
    let kind = supported
        .iter()
        .copied()
        .find(|kind| requested.is_none_or(|requested| requested.eq_ignore_ascii_case(kind.name())));
    kind.ok_or_else(|| {
        let names: Vec<_> = supported.iter().map(|kind| kind.name()).collect();
        api_error!(
            InvalidRequest,
            "With this algorithm, the checksum type must be {}.",
            names.join(" or ")
        )
    })
}

fn crc_of(algorithm: Algorithm) -> Option<CrcAlgorithm> {
    match algorithm {
        Algorithm::Crc32 => Some(CrcAlgorithm::Crc32IsoHdlc),
        Algorithm::Crc32c => Some(CrcAlgorithm::Crc32Iscsi),
        Algorithm::Crc64 => Some(CrcAlgorithm::Crc64Nvme),
        Algorithm::Sha1 | Algorithm::Sha256 | Algorithm::Sha512 | Algorithm::Md5 => None,
        Algorithm::XxHash64 | Algorithm::XxHash3 | Algorithm::XxHash128 => None,
    }
}

/// The checksum of several parts together, from the digest and the length of each. `None` unless it
/// is a CRC.
pub(super) fn combine(algorithm: Algorithm, parts: &[(Digest, u64)]) -> Option<Checksum> {
    let crc = crc_of(algorithm)?;
    let number = |digest: &Digest| {
        digest
            .0
            .iter()
            .fold(0, |number, byte| number << 8 | u64::from(*byte))
    };
    let sum = parts.iter().fold(0, |before, (digest, length)| {
        crc_fast::checksum_combine(crc, before, number(digest), *length)
    });
    Some(Checksum::new(
        algorithm,
        Digest(sum.to_be_bytes()[8 - algorithm.digest_size()..].to_vec()),
    ))
}

/// The algorithm of the checksum that a request has, announces or asks for. Fails if it has several
/// checksums, because only one would be verified.
pub(super) fn requested_algorithm(call: &Call) -> Result<Option<Algorithm>, ApiError> {
    let named = |header| {
        requested(call, header)
            .filter(|name| !name.is_empty())
            .map(algorithm_named)
            .transpose()
    };
    let asked = named("x-amz-checksum-algorithm")?.or(named(SDK_ALGORITHM)?);
    let announced = named("x-amz-trailer")?;
    let is_sent = |algorithm: &Algorithm| {
        announced == Some(*algorithm) || requested(call, algorithm.header()).is_some()
    };
    let mut sent = Algorithm::ALL.into_iter().filter(is_sent);
    let first = sent.next();
    if sent.next().is_some() {
        return Err(api_error!(
            InvalidRequest,
            "A request may have only one x-amz-checksum- header or trailer."
        ));
    }
    Ok(first.or(asked))
}

/// The algorithm with that name, or with that header.
fn algorithm_named(name: &str) -> Result<Algorithm, ApiError> {
    let name = name.to_ascii_lowercase();
    let known = Algorithm::ALL.into_iter().find(|known| {
        known.header().trim_start_matches(CHECKSUM) == name.trim_start_matches(CHECKSUM)
    });
    known.ok_or_else(|| {
        api_error!(
            InvalidRequest,
            "Unsupported checksum algorithm. Use one of {}.",
            Algorithm::ALL.map(Algorithm::name).join(", ")
        )
    })
}

/// A header about checksums, which may be in the query of a presigned URL.
///
/// By default, the AWS SDK for JavaScript puts the CRC32 of an empty body into every URL that it
/// presigns for an upload. That says nothing about the body that will be sent, so it does not
/// count.
pub(super) fn requested<'a>(call: &'a Call, name: &str) -> Option<&'a str> {
    let placeholder = [
        (SDK_ALGORITHM, "CRC32"),
        (Algorithm::Crc32.header(), "AAAAAA=="),
    ];
    let is_placeholder = placeholder.iter().any(|(parameter, _)| *parameter == name)
        && placeholder
            .iter()
            .all(|(parameter, value)| call.parameter(parameter) == Some(value));
    if is_placeholder {
        call.header(name)
    } else {
        call.header_or_query(name)
    }
}

/// Compares the checksum of a body with those in the request and in its trailers.
pub(super) fn check_checksum(call: &Call, checksum: Option<&Checksum>) -> Result<(), ApiError> {
    let trailers = call
        .trailers
        .take()
        .and_then(|trailers| trailers.take())
        .unwrap_or_default();
    if let Some(other) = trailers.keys().find(|trailer| {
        checksum.is_none_or(|checksum| trailer.as_str() != checksum.algorithm.header())
    }) {
        return Err(api_error!(
            InvalidRequest,
            "The trailer {other} is not the checksum that x-amz-trailer names; nothing was \
             written."
        ));
    }
    let Some(checksum) = checksum else {
        return Ok(());
    };
    let name = checksum.algorithm.header();
    let sum = &checksum.to_string();
    let is_missing = trailers.is_empty() && call.header("x-amz-trailer").is_some();
    if is_missing
        || trailers.values().any(|sent| sent != sum)
        || requested(call, name).is_some_and(|sent| sent != sum)
    {
        return Err(bad_digest(name));
    }
    Ok(())
}

/// An MD5 as entity tags have it.
pub(super) fn hex(md5: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(md5))
}

pub(super) fn bad_digest(name: &str) -> ApiError {
    Error::Digest(name.to_owned()).into()
}

/// Compares the `Content-MD5` header, if there is one, with the body's MD5 in hexadecimal digits.
pub(super) fn check_content_md5(call: &Call, md5: &str) -> Result<(), ApiError> {
    let Some(sent) = call.header_or_query("content-md5") else {
        return Ok(());
    };
    let sent = STANDARD
        .decode(sent)
        .ok()
        .and_then(|sent| sent.try_into().ok())
        .map(u128::from_be_bytes);
    let sent =
        sent.ok_or_else(|| api_error!(InvalidDigest, "Content-MD5 must be 16 bytes in base64."))?;
    if format!("{sent:032x}") == md5 {
        Ok(())
    } else {
        Err(bad_digest("Content-MD5"))
    }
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
    /// Admits the body of the request. It gets a checksum by `algorithm`, unless the request names
    /// another.
    pub(super) async fn of_body(
        call: &'a Call,
        algorithm: Option<Algorithm>,
    ) -> Result<Self, ApiError> {
        let length = call
            .header("x-amz-decoded-content-length")
            .or_else(|| call.header("content-length"));
        Self::new(
            call,
            length.and_then(|length| length.parse().ok()),
            algorithm,
        )
        .await
    }

    /// Admits so many bytes.
    pub(super) async fn new(
        call: &'a Call,
        announced: Option<u64>,
        algorithm: Option<Algorithm>,
    ) -> Result<Self, ApiError> {
        let blobs = &call.service.blobs;
        let least = announced.unwrap_or_default();
        blobs.check_size(least)?;
        let checksummer = Checksummer::new(requested_algorithm(call)?.or(algorithm));
        Ok(Self {
            call,
            announced,
            size: 0,
            md5: Md5::new(),
            checksummer,
            _permit: blobs.admit(call.client(), least).await?,
        })
    }

    /// Counts a chunk and passes it on.
    pub(super) fn take(&mut self, chunk: Result<Bytes, ApiError>) -> Result<Bytes, ApiError> {
        let chunk = chunk?;
        self.call.buffered.set(0);
        self.size += chunk.len() as u64;
        self.call.service.blobs.check_size(self.size)?;
        // The quotas admitted the upload by its declared length.
        if let Some(announced) = self.announced.filter(|announced| self.size > *announced) {
            return Err(api_error!(
                IncompleteBody,
                "The body has more than the declared {announced} bytes; nothing was written."
            ));
        }
        self.md5.update(&chunk);
        self.checksummer.update(&chunk);
        Ok(chunk)
    }

    /// Checks length and checksums. Returns the MD5 and the checksum.
    pub(super) fn finish(self) -> Result<Digests, ApiError> {
        let Self { call, size, .. } = self;
        if let Some(announced) = self.announced.filter(|announced| *announced != size) {
            return Err(api_error!(
                IncompleteBody,
                "The body has {size} bytes, not the declared {announced}; nothing was written."
            ));
        }
        let digests = Digests {
            md5: self.md5.finalize(),
            checksum: self.checksummer.finish(),
        };
        // The digests of a copy's request are those of its empty body.
        if call.header("x-amz-copy-source").is_none_or(str::is_empty) {
            check_content_md5(call, &hex(digests.md5))?;
        }
        check_checksum(call, digests.checksum.as_ref())?;
        Ok(digests)
    }
}

/// Why a body ended early. `s3s` does not export the types of these errors, so their texts have to
/// do.
pub(super) fn cut(error: StdError) -> ApiError {
    match error.to_string() {
        why if why.contains("Sha256Mismatch") => bad_digest("x-amz-content-sha256"),
        why if why.contains("SignatureMismatch") => {
            api_error!(
                SignatureDoesNotMatch,
                "A chunk of the body has an invalid signature; nothing was written."
            )
        }
        why if why.contains(NO_MEMORY) => api_error!(
            SlowDown,
            "The upload was aborted, because {NO_MEMORY}. Try again later."
        ),
        why if why.contains("timed out") => api_error!(
            RequestTimeout,
            "The body arrived too slowly; nothing was written."
        ),
        why => api_error!(
            IncompleteBody,
            "The request body could not be read completely ({why}); nothing was written."
        ),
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
                checksummer.finish().unwrap()
            };
            let sums = parts.map(|part| (sum(part).digest, part.len() as u64));
            assert_eq!(
                combine(algorithm, &sums),
                Some(sum(&parts.concat())),
                "{algorithm:?}"
            );
        }
    }
}
