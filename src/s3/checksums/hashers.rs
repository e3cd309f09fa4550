//! One interface for the libraries that compute the ten checksums of S3.

use std::hash::Hasher as _;

use gossip_cdn_platform::sha256::Sha256;
use gossip_cdn_protocol::model::blocks::upload::Digests;
use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum, Digest};
use s3s::crypto::{self, Checksum as _};
use sha2::{Digest as _, Sha512};
use twox_hash::{XxHash3_64, XxHash3_128, XxHash64};

/// Computes one checksum, or none.
pub(crate) struct Checksummer(Option<(Algorithm, Box<dyn Hasher>)>);

/// Computes all digests of an object or a part.
pub(super) struct BodyHashers {
    md5: crypto::Md5,
    checksummer: Checksummer,
    /// Present if a SHA-256 is needed, and the checksum is not one.
    sha256: Option<Sha256>,
}

/// What the hashers of all libraries can do.
trait Hasher: Send {
    fn update(&mut self, bytes: &[u8]);
    fn finish(self: Box<Self>) -> Vec<u8>;
}

/// The state of a library's hasher, with its two functions.
struct Adapter<T> {
    state: T,
    update: fn(&mut T, &[u8]),
    finish: fn(T) -> Vec<u8>,
}

impl<T: Send> Hasher for Adapter<T> {
    fn update(&mut self, bytes: &[u8]) {
        (self.update)(&mut self.state, bytes);
    }

    fn finish(self: Box<Self>) -> Vec<u8> {
        (self.finish)(self.state)
    }
}

/// Makes a [`Hasher`] from a library's state type and its two functions.
fn adapt<T: Default + Send + 'static>(
    update: fn(&mut T, &[u8]),
    finish: fn(T) -> Vec<u8>,
) -> Box<dyn Hasher> {
    Box::new(Adapter {
        state: T::default(),
        update,
        finish,
    })
}

/// Returns a [`Hasher`] for an algorithm that `s3s` implements.
fn of_s3s<T: crypto::Checksum + Default + Send + 'static>() -> Box<dyn Hasher> {
    adapt(T::update, |state| state.finalize().as_ref().to_vec())
}

/// Returns a new hasher for an algorithm. The digest of an xxHash is its number in big-endian
/// order.
fn hasher(algorithm: Algorithm) -> Box<dyn Hasher> {
    match algorithm {
        Algorithm::Crc32 => of_s3s::<crypto::Crc32>(),
        Algorithm::Crc32c => of_s3s::<crypto::Crc32c>(),
        Algorithm::Crc64 => of_s3s::<crypto::Crc64Nvme>(),
        Algorithm::Sha1 => of_s3s::<crypto::Sha1>(),
        Algorithm::Sha256 => adapt(Sha256::update, |state| state.finish().to_vec()),
        Algorithm::Md5 => of_s3s::<crypto::Md5>(),
        Algorithm::Sha512 => adapt(
            |state: &mut Sha512, bytes| state.update(bytes),
            |state| state.finalize().to_vec(),
        ),
        Algorithm::XxHash64 => adapt(XxHash64::write, |state| {
            state.finish().to_be_bytes().to_vec()
        }),
        Algorithm::XxHash3 => adapt(XxHash3_64::write, |state| {
            state.finish().to_be_bytes().to_vec()
        }),
        Algorithm::XxHash128 => adapt(XxHash3_128::write, |state| {
            state.finish_128().to_be_bytes().to_vec()
        }),
    }
}

impl Checksummer {
    pub(crate) fn new(algorithm: Option<Algorithm>) -> Self {
        Self(algorithm.map(|algorithm| (algorithm, hasher(algorithm))))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        if let Some((_, hasher)) = &mut self.0 {
            hasher.update(bytes);
        }
    }

    /// Returns the checksum, or `None` if there is no algorithm.
    pub(crate) fn finish(self) -> Option<Checksum> {
        self.0
            .map(|(algorithm, hasher)| Checksum::new(algorithm, Digest(hasher.finish())))
    }
}

impl BodyHashers {
    /// Creates the hashers for the MD5, for the checksum `algorithm` if there is one, and for a
    /// SHA-256 if the caller `needs_sha256`. If `algorithm` is SHA-256 too, it is computed only
    /// once.
    pub(super) fn new(algorithm: Option<Algorithm>, needs_sha256: bool) -> Self {
        let is_checksum_sha256 = algorithm == Some(Algorithm::Sha256);
        Self {
            md5: crypto::Md5::new(),
            checksummer: Checksummer::new(algorithm),
            sha256: (needs_sha256 && !is_checksum_sha256).then(Sha256::default),
        }
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.md5.update(bytes);
        self.checksummer.update(bytes);
        if let Some(sha256) = &mut self.sha256 {
            sha256.update(bytes);
        }
    }

    /// Returns the digests to store, and the SHA-256 if it was computed.
    pub(super) fn finish(self) -> (Digests, Option<[u8; 32]>) {
        let md5 = self.md5.finalize();
        let checksum = self.checksummer.finish();
        let sha256 = match &checksum {
            Some(checksum) if checksum.algorithm == Algorithm::Sha256 => {
                checksum.digest.0.as_slice().try_into().ok()
            }
            Some(_) | None => self.sha256.map(Sha256::finish),
        };
        (Digests { md5, checksum }, sha256)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signed_body_gets_its_sha_256_with_any_checksum() {
        let expected: [u8; 32] = sha2::Sha256::digest(b"two chunks").into();
        for algorithm in Algorithm::ALL.map(Some).into_iter().chain([None]) {
            let mut hashers = BodyHashers::new(algorithm, true);
            hashers.update(b"two ");
            hashers.update(b"chunks");
            let (_, sha256) = hashers.finish();
            assert_eq!(sha256, Some(expected), "{algorithm:?}");
        }
    }
}
