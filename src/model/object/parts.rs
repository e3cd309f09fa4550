//! The sizes and checksums of the parts of a multipart object, for clients that download it part by
//! part.
//!
//! Clients cut a file into parts of one size, so the list is stored as runs of equal parts.
//!
//! 1. The list is complete. An object whose list does not fit into [`MAX_PARTS_BYTES`] is refused.
//! 2. [`MAX_PARTS`] parts of one size fit with every algorithm but SHA-512, for which half as many
//!    do. So do parts of any sizes up to 5 GiB, with a CRC or without checksums.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::ObjectError;
use super::checksum::{Algorithm, Checksum, Digest};
use crate::record::json;

/// The most parts of an object, as in S3.
pub const MAX_PARTS: u16 = 10_000;
/// The largest list, in bytes of JSON. It has room for [`MAX_PARTS`] SHA-256 checksums, and two
/// concurrent versions of such an object still fit into a record.
pub const MAX_PARTS_BYTES: usize = 440 << 10;

/// The parts of an object. There are none if it was uploaded in one piece.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Parts(Vec<Run>);

/// Consecutive parts: their number, the size of each, and the checksums of all or none of them. The
/// fields have no names, because a list may have thousands of runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Run(u16, u64, Digest);

/// One part of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// Its bytes within the object.
    pub range: Range<u64>,
    /// Its checksum, if it was uploaded with the algorithm of the object.
    pub checksum: Option<Checksum>,
}

impl Parts {
    /// Lists parts by their sizes and checksums. `algorithm` is that of the object's checksum.
    pub fn new<'a>(
        algorithm: Option<Algorithm>,
        parts: impl IntoIterator<Item = (u64, Option<&'a Checksum>)>,
    ) -> Self {
        let mut runs = Vec::new();
        for (size, checksum) in parts {
            let checksum = checksum.filter(|checksum| Some(checksum.algorithm) == algorithm);
            let digest = checksum
                .map(|checksum| checksum.digest.0.as_slice())
                .unwrap_or_default();
            match runs.last_mut() {
                Some(Run(count, each, digests))
                    if *count < MAX_PARTS
                        && *each == size
                        && digests.0.is_empty() == digest.is_empty() =>
                {
                    *count += 1;
                    digests.0.extend(digest);
                }
                Some(_) | None => runs.push(Run(1, size, Digest(digest.to_vec()))),
            }
        }
        Self(runs)
    }

    /// The number of parts.
    pub fn count(&self) -> usize {
        self.0
            .iter()
            .map(|Run(count, ..)| usize::from(*count))
            .sum()
    }

    /// The parts in their order. `algorithm` is that of the object's checksum.
    pub(super) fn list(&self, algorithm: Option<Algorithm>) -> Vec<Part> {
        let mut parts = Vec::new();
        let mut start = 0_u64;
        for Run(count, size, digests) in &self.0 {
            for index in 0..usize::from(*count) {
                let checksum = algorithm.and_then(|algorithm| {
                    let digest = digests.0.chunks(algorithm.digest_size()).nth(index)?;
                    Some(Checksum::new(algorithm, Digest(digest.to_vec())))
                });
                let end = start.saturating_add(*size);
                parts.push(Part {
                    range: start..end,
                    checksum,
                });
                start = end;
            }
        }
        parts
    }

    /// Whether these can be the parts of an object of `total` bytes.
    pub(crate) fn add_up_to(&self, total: u64) -> bool {
        let sum: u128 = self
            .0
            .iter()
            .map(|Run(count, size, _)| u128::from(*count) * u128::from(*size))
            .sum();
        self.0.is_empty() || sum == u128::from(total)
    }

    /// Checks the limits, and that the checksums have the length of that algorithm.
    pub(super) fn validate(&self, algorithm: Option<Algorithm>) -> Result<(), ObjectError> {
        let digest_size = algorithm.map_or(0, Algorithm::digest_size);
        let is_whole = |Run(count, _, digests): &Run| {
            *count > 0 && [0, usize::from(*count) * digest_size].contains(&digests.0.len())
        };
        if self.count() > usize::from(MAX_PARTS) || !self.0.iter().all(is_whole) {
            Err(ObjectError::Inconsistent)
        } else if json::size(self) > MAX_PARTS_BYTES {
            Err(ObjectError::PartsTooLarge)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Object;

    fn checksum(algorithm: Algorithm, number: u16) -> Checksum {
        Checksum::new(
            algorithm,
            Digest(number.to_be_bytes().repeat(algorithm.digest_size() / 2)),
        )
    }

    /// An object of [`MAX_PARTS`] parts, each with another checksum.
    fn object(algorithm: Algorithm, size: impl Fn(u16) -> u64) -> Object {
        let checksums: Vec<_> = (0..MAX_PARTS)
            .map(|number| checksum(algorithm, number))
            .collect();
        let parts = (0..MAX_PARTS)
            .zip(&checksums)
            .map(|(number, checksum)| (size(number), Some(checksum)));
        Object {
            checksum: Some(checksum(algorithm, 0)),
            parts: Parts::new(Some(algorithm), parts),
            ..Object::new("app", "key")
        }
    }

    #[test]
    fn ten_thousand_parts_keep_their_checksums_with_every_algorithm_but_sha_512() {
        assert_eq!(
            object(Algorithm::Sha512, |_| 5 << 20).validate(),
            Err(ObjectError::PartsTooLarge)
        );
        for algorithm in Algorithm::ALL
            .into_iter()
            .filter(|algorithm| *algorithm != Algorithm::Sha512)
        {
            let sent = object(
                algorithm,
                |number| if number < MAX_PARTS - 1 { 5 << 20 } else { 1 },
            );
            let read: Object = serde_json::from_slice(&json::to_bytes(&sent)).unwrap();
            assert_eq!(read.validate(), Ok(()));
            let parts = read.part_list();
            assert_eq!(parts.len(), 10_000);
            for (number, part) in (0..).zip(parts) {
                assert_eq!(part.range.start, u64::from(number) * (5 << 20));
                assert_eq!(part.checksum, Some(checksum(algorithm, number)));
            }
        }
    }

    #[test]
    fn a_list_of_parts_that_does_not_fit_is_refused() {
        let irregular =
            |algorithm| object(algorithm, |number| (5 << 30) - u64::from(number)).validate();
        assert_eq!(irregular(Algorithm::Crc64), Ok(()));
        assert_eq!(
            irregular(Algorithm::Sha256),
            Err(ObjectError::PartsTooLarge)
        );
    }

    #[test]
    fn a_part_without_the_checksum_of_its_object_leaves_the_others_in_place() {
        let [first, other, last] = [
            checksum(Algorithm::Crc32, 1),
            checksum(Algorithm::Sha1, 2),
            checksum(Algorithm::Crc32, 3),
        ];
        let parts = Parts::new(
            Some(Algorithm::Crc32),
            [
                (5, Some(&first)),
                (5, Some(&other)),
                (5, None),
                (5, Some(&last)),
            ],
        );
        let checksums: Vec<_> = parts
            .list(Some(Algorithm::Crc32))
            .into_iter()
            .map(|part| part.checksum)
            .collect();
        assert_eq!(checksums, [Some(first), None, None, Some(last)]);
    }

    #[test]
    fn a_list_with_too_many_parts_or_a_short_checksum_is_refused() {
        for run in [
            Run(MAX_PARTS + 1, 1, Digest::default()),
            Run(0, 1, Digest::default()),
            Run(2, 1, Digest(vec![0; 7])),
        ] {
            assert_eq!(
                Parts(vec![run]).validate(Some(Algorithm::Crc32)),
                Err(ObjectError::Inconsistent)
            );
        }
    }
}
