//! Converts between a checksum and the structures of `s3s`, which have a field for each algorithm.

use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum};

/// One value for each algorithm, in the order of [`Algorithm::ALL`].
pub(crate) type Fields<T> = [T; Algorithm::ALL.len()];

/// Returns the fields for a checksum. At most one is set.
pub(crate) fn of(checksum: Option<&Checksum>) -> Fields<Option<String>> {
    Algorithm::ALL.map(|algorithm| {
        checksum
            .filter(|checksum| checksum.algorithm == algorithm)
            .map(Checksum::to_string)
    })
}

/// Builds a structure of `s3s` from an `Option<&Checksum>` and its other fields.
macro_rules! with_checksum {
    ($checksum:expr, $name:ident { $($fields:tt)* }) => {{
        let [crc32, crc32c, crc64nvme, sha1, sha256, sha512, md5, xxhash64, xxhash3, xxhash128] =
            $crate::checksums::fields::of($checksum);
        s3s::dto::$name {
            checksum_crc32: crc32,
            checksum_crc32c: crc32c,
            checksum_crc64nvme: crc64nvme,
            checksum_sha1: sha1,
            checksum_sha256: sha256,
            checksum_sha512: sha512,
            checksum_md5: md5,
            checksum_xxhash64: xxhash64,
            checksum_xxhash3: xxhash3,
            checksum_xxhash128: xxhash128,
            $($fields)*
        }
    }};
}
pub(crate) use with_checksum;

/// Borrows the checksum [`Fields`] of a structure of `s3s`.
macro_rules! checksums_in {
    ($structure:expr) => {
        [
            &$structure.checksum_crc32,
            &$structure.checksum_crc32c,
            &$structure.checksum_crc64nvme,
            &$structure.checksum_sha1,
            &$structure.checksum_sha256,
            &$structure.checksum_sha512,
            &$structure.checksum_md5,
            &$structure.checksum_xxhash64,
            &$structure.checksum_xxhash3,
            &$structure.checksum_xxhash128,
        ]
    };
}
pub(crate) use checksums_in;
