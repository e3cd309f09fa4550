//! The checksums that S3 clients send with an object or a part, and ask for again when they
//! download it.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::ids::NameError;
use crate::is_default;
use crate::text_serde;

/// A checksum algorithm of S3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Algorithm {
    /// CRC-32, as in gzip.
    Crc32,
    /// CRC-32C (Castagnoli).
    Crc32c,
    /// CRC-64/NVME.
    Crc64,
    /// SHA-1.
    Sha1,
    /// SHA-256.
    Sha256,
    /// SHA-512.
    Sha512,
    /// MD5.
    Md5,
    /// XXH64.
    XxHash64,
    /// XXH3 with 64 bits.
    XxHash3,
    /// XXH3 with 128 bits.
    XxHash128,
}

/// What a checksum is computed from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChecksumType {
    /// All bytes.
    FullObject,
    /// The checksums of the parts.
    Composite,
}

/// The output of an [`Algorithm`], or several of them in a row. Its text is base64.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub Vec<u8>);

/// The checksum of an object or a part. Its text is the value of its header in S3.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Checksum {
    /// The algorithm.
    pub algorithm: Algorithm,
    /// The output of the algorithm, which has [`Algorithm::digest_size`] bytes.
    pub digest: Digest,
    /// The number of parts, if the checksum is [`ChecksumType::Composite`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub part_count: Option<u16>,
}

impl Algorithm {
    /// All algorithms.
    pub const ALL: [Self; 10] = [
        Self::Crc32,
        Self::Crc32c,
        Self::Crc64,
        Self::Sha1,
        Self::Sha256,
        Self::Sha512,
        Self::Md5,
        Self::XxHash64,
        Self::XxHash3,
        Self::XxHash128,
    ];

    /// Returns this algorithm's name in S3.
    pub fn name(self) -> String {
        self.header()
            .trim_start_matches("x-amz-checksum-")
            .to_ascii_uppercase()
    }

    /// Returns the name of the S3 header that carries a checksum of this algorithm.
    pub fn header(self) -> &'static str {
        match self {
            Self::Crc32 => "x-amz-checksum-crc32",
            Self::Crc32c => "x-amz-checksum-crc32c",
            Self::Crc64 => "x-amz-checksum-crc64nvme",
            Self::Sha1 => "x-amz-checksum-sha1",
            Self::Sha256 => "x-amz-checksum-sha256",
            Self::Sha512 => "x-amz-checksum-sha512",
            Self::Md5 => "x-amz-checksum-md5",
            Self::XxHash64 => "x-amz-checksum-xxhash64",
            Self::XxHash3 => "x-amz-checksum-xxhash3",
            Self::XxHash128 => "x-amz-checksum-xxhash128",
        }
    }

    /// Returns the length of this algorithm's output, in bytes.
    pub fn digest_size(self) -> usize {
        match self {
            Self::Crc32 | Self::Crc32c => 4,
            Self::Crc64 | Self::XxHash64 | Self::XxHash3 => 8,
            Self::Md5 | Self::XxHash128 => 16,
            Self::Sha1 => 20,
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }
}

impl ChecksumType {
    /// Returns this type's name in S3.
    pub fn name(self) -> &'static str {
        match self {
            Self::FullObject => "FULL_OBJECT",
            Self::Composite => "COMPOSITE",
        }
    }
}

impl Checksum {
    /// Creates a checksum that covers all bytes of an object or a part.
    pub fn new(algorithm: Algorithm, digest: Digest) -> Self {
        Self {
            algorithm,
            digest,
            part_count: None,
        }
    }

    /// Returns whether the digest has the right length for its algorithm.
    pub fn is_whole(&self) -> bool {
        self.digest.0.len() == self.algorithm.digest_size()
    }

    /// Returns whether this checksum is computed from all bytes, or from the checksums of the
    /// parts.
    pub fn kind(&self) -> ChecksumType {
        if self.part_count.is_some() {
            ChecksumType::Composite
        } else {
            ChecksumType::FullObject
        }
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part_count {
            Some(count) => write!(f, "{}-{count}", self.digest),
            None => write!(f, "{}", self.digest),
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(&self.0))
    }
}

impl FromStr for Digest {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        STANDARD
            .decode(text)
            .map(Self)
            .map_err(|_| NameError::new(text, "a checksum in base64"))
    }
}

text_serde!(Digest);
