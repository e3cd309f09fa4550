//! Computes S3 checksums, and verifies that a request body has the length and checksums that the
//! client declared.
//!
//! At most one checksum is stored with an object or a part.

pub(crate) mod fields;
mod hashers;

use std::future::poll_fn;
use std::task::{Poll, ready};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_platform::stage::Stage;
use gossip_cdn_protocol::Sha256Digest;
use gossip_cdn_protocol::model::blocks::upload::Digests;
use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum, ChecksumType, Digest};
use gossip_cdn_server::write_queue::Ticket;
use gossip_cdn_service::Error;
use s3s::dto::StreamingBlob;
use s3s::{StdError, TrailingHeaders};

pub(crate) use self::fields::with_checksum;
use self::hashers::BodyHashers;
pub(crate) use self::hashers::Checksummer;
use super::errors::{ApiError, api_error};
use super::request::{Call, Request};
use super::validation::has_v4_authorization;

/// The prefix of the headers with checksums.
pub(super) const CHECKSUM_PREFIX: &str = "x-amz-checksum-";
/// The header that says whether a checksum is that of all bytes, or that of the checksums of the
/// parts.
pub(super) const CHECKSUM_TYPE: &str = "x-amz-checksum-type";
/// The header with which SDKs name the algorithm of the checksum that they have computed.
const SDK_ALGORITHM: &str = "x-amz-sdk-checksum-algorithm";
/// The header with the SHA-256 of a signed body, or with the name of another way to sign it.
const CONTENT_SHA256: &str = "x-amz-content-sha256";
/// The CRC32 of no bytes, in base64.
const CRC32_OF_EMPTY_BODY: &str = "AAAAAA==";

/// Why a body with large signed chunks was not read.
pub(super) const NO_MEMORY: &str =
    "this client has used up its share of the memory for large signed chunks";

/// Returns the type of a multipart upload's checksum: the requested one, or else the algorithm's
/// default. Fails if S3 does not support the requested type with that algorithm.
pub(super) fn multipart_checksum_type(
    algorithm: Algorithm,
    requested: Option<&str>,
) -> Result<ChecksumType, ApiError> {
    // The first type is the default.
    let supported: &[ChecksumType] = match crc_of(algorithm) {
        Some(CrcAlgorithm::Crc64Nvme) => &[ChecksumType::FullObject],
        Some(_) => &[ChecksumType::Composite, ChecksumType::FullObject],
        None => &[ChecksumType::Composite],
    };
    let Some(requested) = requested else {
        return Ok(supported[0]);
    };
    if let Some(kind) = supported
        .iter()
        .find(|kind| requested.eq_ignore_ascii_case(kind.name()))
    {
        return Ok(*kind);
    }

    let names: Vec<_> = supported.iter().map(|kind| kind.name()).collect();
    Err(api_error!(
        InvalidRequest,
        "With this algorithm, the checksum type must be {}.",
        names.join(" or ")
    ))
}

/// Returns the name of an algorithm in `crc_fast`, or `None` if it is not a CRC.
fn crc_of(algorithm: Algorithm) -> Option<CrcAlgorithm> {
    match algorithm {
        Algorithm::Crc32 => Some(CrcAlgorithm::Crc32IsoHdlc),
        Algorithm::Crc32c => Some(CrcAlgorithm::Crc32Iscsi),
        Algorithm::Crc64 => Some(CrcAlgorithm::Crc64Nvme),
        Algorithm::Sha1 | Algorithm::Sha256 | Algorithm::Sha512 | Algorithm::Md5 => None,
        Algorithm::XxHash64 | Algorithm::XxHash3 | Algorithm::XxHash128 => None,
    }
}

/// Computes the CRC of consecutive parts from the digest and the length of each. Returns `None` if
/// the algorithm is not a CRC.
pub(super) fn combine_crcs(algorithm: Algorithm, parts: &[(Digest, u64)]) -> Option<Checksum> {
    let crc = crc_of(algorithm)?;
    let mut combined = 0;
    for (digest, length) in parts {
        combined = crc_fast::checksum_combine(crc, combined, as_number(digest), *length);
    }

    // A CRC of 32 bits is in the last four of these eight bytes.
    let bytes = combined.to_be_bytes();
    let digest = bytes[bytes.len() - algorithm.digest_size()..].to_vec();
    Some(Checksum::new(algorithm, Digest(digest)))
}

/// Reads the digest of a CRC as a big-endian number.
fn as_number(Digest(bytes): &Digest) -> u64 {
    let mut number = 0;
    for byte in bytes {
        number = (number << 8) | u64::from(*byte);
    }
    number
}

/// Returns the algorithm of the checksum that a request sends in a header or a trailer, or else the
/// algorithm that it asks for. Fails if it sends several checksums, because only one would be
/// verified.
pub(super) fn requested_algorithm(request: &Request) -> Result<Option<Algorithm>, ApiError> {
    let explicit = algorithm_in_header(request, "x-amz-checksum-algorithm")?;
    let of_sdk = algorithm_in_header(request, SDK_ALGORITHM)?;
    let of_trailer = algorithm_in_header(request, "x-amz-trailer")?;

    let mut sent = Algorithm::ALL.into_iter().filter(|algorithm| {
        of_trailer == Some(*algorithm) || checksum_header(request, algorithm.header()).is_some()
    });
    let first_sent = sent.next();
    if sent.next().is_some() {
        return Err(api_error!(
            InvalidRequest,
            "A request may have only one x-amz-checksum- header or trailer."
        ));
    }
    Ok(first_sent.or(explicit).or(of_sdk))
}

/// Returns the algorithm that a header names, or `None` if the header is absent or empty. The value
/// is either the algorithm's name, or the name of its checksum header.
fn algorithm_in_header(request: &Request, header: &str) -> Result<Option<Algorithm>, ApiError> {
    let value = match checksum_header(request, header) {
        None | Some("") => return Ok(None),
        Some(value) => value.to_ascii_lowercase(),
    };
    let name = value.trim_start_matches(CHECKSUM_PREFIX);

    let algorithm = Algorithm::ALL
        .into_iter()
        .find(|algorithm| algorithm.header().trim_start_matches(CHECKSUM_PREFIX) == name);
    if algorithm.is_none() {
        return Err(api_error!(
            InvalidRequest,
            "Unsupported checksum algorithm. Use one of {}.",
            Algorithm::ALL.map(Algorithm::name).join(", ")
        ));
    }
    Ok(algorithm)
}

/// Returns a header about checksums, which may also be in the query of a presigned URL.
///
/// By default, the AWS SDK for JavaScript puts the CRC32 of an empty body into every URL that it
/// presigns for an upload. That says nothing about the body that will be sent, so it is ignored.
pub(super) fn checksum_header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    let crc32_header = Algorithm::Crc32.header();
    let is_placeholder = (name == SDK_ALGORITHM || name == crc32_header)
        && request.parameter(SDK_ALGORITHM) == Some("CRC32")
        && request.parameter(crc32_header) == Some(CRC32_OF_EMPTY_BODY);
    if is_placeholder {
        request.header(name)
    } else {
        request.header_or_query(name)
    }
}

/// Compares the computed checksum of a body with the one in the request's headers or trailers.
/// Fails also if an announced trailer is missing, or if there is any other trailer.
pub(super) fn check_checksum(
    request: &Request,
    trailers: Option<&TrailingHeaders>,
    computed: Option<&Checksum>,
) -> Result<(), ApiError> {
    let trailers = trailers.and_then(TrailingHeaders::take).unwrap_or_default();
    let expected_name = computed.map(|checksum| checksum.algorithm.header());
    if let Some(other) = trailers
        .keys()
        .find(|name| Some(name.as_str()) != expected_name)
    {
        return Err(api_error!(
            InvalidRequest,
            "The trailer {other} is not the checksum that x-amz-trailer names; nothing was \
             written."
        ));
    }
    let Some(computed) = computed else {
        return Ok(());
    };

    let name = computed.algorithm.header();
    let value = &computed.to_string();
    let is_trailer_missing = trailers.is_empty() && request.header("x-amz-trailer").is_some();
    let is_trailer_wrong = trailers.values().any(|sent| sent != value);
    let is_header_wrong = checksum_header(request, name).is_some_and(|sent| sent != value);
    if is_trailer_missing || is_trailer_wrong || is_header_wrong {
        return Err(bad_digest(name));
    }
    Ok(())
}

/// Formats an MD5 in hexadecimal digits, as in an entity tag.
pub(super) fn md5_hex(md5: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(md5))
}

/// Returns the error for a body that does not match the digest in that header.
pub(super) fn bad_digest(header: &str) -> ApiError {
    Error::Digest(header.to_owned()).into()
}

/// Compares the `Content-MD5` header, if there is one, with the computed MD5 of the body.
pub(super) fn check_content_md5(request: &Request, computed: [u8; 16]) -> Result<(), ApiError> {
    let Some(header) = request.header_or_query("content-md5") else {
        return Ok(());
    };
    match STANDARD.decode(header) {
        Ok(sent) if sent == computed => Ok(()),
        Ok(sent) if sent.len() == computed.len() => Err(bad_digest("Content-MD5")),
        Ok(_) | Err(_) => Err(api_error!(
            InvalidDigest,
            "Content-MD5 must be 16 bytes in base64."
        )),
    }
}

/// Computes the length and the digests of an object or a part while its bytes are stored, and
/// compares them with those that the client has declared.
pub(super) struct BodyVerifier<'a> {
    call: &'a Call,
    pub(super) declared_length: Option<u64>,
    /// How many bytes have passed so far.
    length: u64,
    /// The SHA-256 that the request declares for its own body, in hexadecimal digits.
    declared_sha256: Option<&'a str>,
    hashers: Stage<BodyHashers>,
    pub(super) ticket: Ticket,
}

impl<'a> BodyVerifier<'a> {
    /// Admits an upload of the request's own body, whose length is in its headers. The body gets a
    /// checksum by `default_algorithm`, unless the request names another.
    pub(super) async fn for_request(
        call: &'a Call,
        default_algorithm: Option<Algorithm>,
    ) -> Result<Self, ApiError> {
        // The `Content-Length` of an `aws-chunked` body includes its framing.
        let declared_length = call
            .request
            .header("x-amz-decoded-content-length")
            .or_else(|| call.request.header("content-length"))
            .and_then(|length| length.parse().ok());
        let sha256 = declared_sha256(&call.request)?;
        Self::admit(call, declared_length, sha256, default_algorithm).await
    }

    /// Admits an upload of `declared_length` bytes, or of an unknown length. The bytes get a
    /// checksum by `default_algorithm`, unless the request names another.
    pub(super) async fn new(
        call: &'a Call,
        declared_length: Option<u64>,
        default_algorithm: Option<Algorithm>,
    ) -> Result<Self, ApiError> {
        Self::admit(call, declared_length, None, default_algorithm).await
    }

    /// Waits until the node admits the upload, and starts its hashers. `declared_sha256` is the
    /// digest that the request declares for the body, if that is to be verified.
    async fn admit(
        call: &'a Call,
        declared_length: Option<u64>,
        declared_sha256: Option<&'a str>,
        default_algorithm: Option<Algorithm>,
    ) -> Result<Self, ApiError> {
        let blobs = &call.service.blobs;
        let min_length = declared_length.unwrap_or(0);
        blobs.check_size(min_length)?;
        let algorithm = requested_algorithm(&call.request)?.or(default_algorithm);
        let ticket = blobs.admit(call.request.uploader(), min_length).await?;

        let hashers = BodyHashers::new(algorithm, declared_sha256.is_some());
        Ok(Self {
            call,
            declared_length,
            length: 0,
            declared_sha256,
            hashers: blobs.stages().begin(hashers, BodyHashers::update),
            ticket,
        })
    }

    /// Returns the bytes of the request's body. Normally these come from `decoded`, the stream that
    /// `s3s` offers. An absent body is empty.
    ///
    /// If the request declares the SHA-256 of its body, the raw body is read instead. Such a body
    /// needs no decoding, and `s3s` would hash it on this thread. [`Self::finish`] then compares
    /// the digest.
    pub(super) fn request_body(
        &self,
        decoded: Option<StreamingBlob>,
    ) -> impl Stream<Item = Result<Bytes, ApiError>> + Unpin + use<> {
        let chunks = if self.declared_sha256.is_some() {
            let body = self.call.request.body.clone();
            body.map_err(StdError::from).left_stream()
        } else {
            stream::iter(decoded).flatten().right_stream()
        };
        chunks.map_err(body_error)
    }

    /// Passes on `chunks`, and adds them to the length and the digests. Reads no further while the
    /// digests lag behind.
    pub(super) fn watch(
        &mut self,
        mut chunks: impl Stream<Item = Result<Bytes, ApiError>> + Unpin,
    ) -> impl Stream<Item = Result<Bytes, ApiError>> + Unpin {
        stream::poll_fn(move |context| {
            if let Err(error) = ready!(self.hashers.poll_ready(context)) {
                return Poll::Ready(Some(Err(Error::internal(error).into())));
            }
            let next = ready!(chunks.poll_next_unpin(context));
            if next.is_none() {
                // The last bytes are hashed while they are made durable.
                self.hashers.flush();
            }
            Poll::Ready(next.map(|chunk| self.update(chunk?)))
        })
    }

    /// Adds a chunk to the length and the digests, and returns it. Fails if the body is now too
    /// long.
    fn update(&mut self, chunk: Bytes) -> Result<Bytes, ApiError> {
        // A chunk has come out of `s3s`, so its buffer is empty again.
        self.call.request.body_memory.buffered.set(0);

        self.length += chunk.len() as u64;
        self.call.service.blobs.check_size(self.length)?;
        // The quotas admitted the upload by its declared length.
        if let Some(declared) = self.declared_length
            && self.length > declared
        {
            return Err(api_error!(
                IncompleteBody,
                "The body has more than the declared {declared} bytes; nothing was written."
            ));
        }

        self.hashers.push(&chunk);
        Ok(chunk)
    }

    /// Checks the length and the digests of the complete body, and returns the digests.
    pub(super) async fn finish(mut self) -> Result<Digests, ApiError> {
        let length = self.length;
        if let Some(declared) = self.declared_length
            && length != declared
        {
            return Err(api_error!(
                IncompleteBody,
                "The body has {length} bytes, not the declared {declared}; nothing was written."
            ));
        }

        let hashers = poll_fn(|context| self.hashers.poll_finish(context)).await;
        let (digests, sha256) = hashers.map_err(Error::internal)?.finish();
        if let Some(declared) = self.declared_sha256 {
            let actual = sha256.map(|sha256| Sha256Digest(sha256).to_string());
            if actual.as_deref() != Some(declared) {
                return Err(bad_digest(CONTENT_SHA256));
            }
        }

        let request = &self.call.request;
        // The `Content-MD5` of a copy's request is that of its empty body.
        let is_copy = request
            .header("x-amz-copy-source")
            .is_some_and(|source| !source.is_empty());
        if !is_copy {
            check_content_md5(request, digests.md5)?;
        }
        check_checksum(
            request,
            self.call.trailers.as_ref(),
            digests.checksum.as_ref(),
        )?;
        Ok(digests)
    }
}

/// Returns the SHA-256 that a request declares for its body, if that is still to be verified. Fails
/// if `x-amz-content-sha256` asks for something that nobody would do.
fn declared_sha256(request: &Request) -> Result<Option<&str>, ApiError> {
    match request.header(CONTENT_SHA256) {
        None | Some("UNSIGNED-PAYLOAD") => Ok(None),
        Some(digest) if is_sha256_hex(digest) => Ok(Some(digest)),
        // `s3s` decodes and verifies the body of such a request, or has refused it.
        Some(_) if has_v4_authorization(request) => Ok(None),
        Some(_) => Err(api_error!(
            InvalidArgument,
            "{CONTENT_SHA256} must be UNSIGNED-PAYLOAD or a SHA-256 in lowercase hexadecimal \
             digits, unless the Authorization header has a signature of version 4."
        )),
    }
}

/// Returns whether `text` is a SHA-256 in lowercase hexadecimal digits, as SigV4 demands.
fn is_sha256_hex(text: &str) -> bool {
    text.len() == 64
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Converts an error that has ended a body early. These errors come from several layers, and are
/// recognised by their texts.
pub(super) fn body_error(error: StdError) -> ApiError {
    let text = error.to_string();
    if text.contains("Sha256Mismatch") {
        bad_digest(CONTENT_SHA256)
    } else if text.contains("SignatureMismatch") {
        api_error!(
            SignatureDoesNotMatch,
            "A chunk of the body has an invalid signature; nothing was written."
        )
    } else if text.contains(NO_MEMORY) {
        api_error!(
            SlowDown,
            "The upload was aborted, because {NO_MEMORY}. Try again later."
        )
    } else if text.contains("timed out") {
        api_error!(
            RequestTimeout,
            "The body arrived too slowly; nothing was written."
        )
    } else {
        api_error!(
            IncompleteBody,
            "The request body could not be read completely ({text}); nothing was written."
        )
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
                combine_crcs(algorithm, &sums),
                Some(sum(&parts.concat())),
                "{algorithm:?}"
            );
        }
    }
}
