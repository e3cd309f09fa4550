//! One interface for the libraries that compute the ten checksums of S3.

use std::hash::Hasher as _;

use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum, Digest};
use s3s::crypto;
use sha2::{Digest as _, Sha512};
use twox_hash::{XxHash3_64, XxHash3_128, XxHash64};

/// Computes one checksum, or none.
pub(crate) struct Checksummer(Option<(Algorithm, Box<dyn Hasher>)>);

/// What the hashers of all libraries can do.
trait Hasher {
    fn update(&mut self, bytes: &[u8]);
    fn finish(self: Box<Self>) -> Vec<u8>;
}

/// The state of a library's hasher, with its two functions.
struct Adapter<T> {
    state: T,
    update: fn(&mut T, &[u8]),
    finish: fn(T) -> Vec<u8>,
}

impl<T> Hasher for Adapter<T> {
    fn update(&mut self, bytes: &[u8]) {
        (self.update)(&mut self.state, bytes);
    }

    fn finish(self: Box<Self>) -> Vec<u8> {
        (self.finish)(self.state)
    }
}

/// Makes a [`Hasher`] from a library's state type and its two functions.
fn adapt<T: Default + 'static>(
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
fn of_s3s<T: crypto::Checksum + Default + 'static>() -> Box<dyn Hasher> {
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
        Algorithm::Sha256 => of_s3s::<crypto::Sha256>(),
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
