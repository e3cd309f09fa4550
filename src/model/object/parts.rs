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

/// The parts of an object. There are none unless it came from a multipart upload.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Parts(Vec<Run>);

/// Consecutive parts: their number, the size of each, and the checksums of all or none of them. The
/// fields have no names, because a list may have thousands of runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Run(u16, u64, Digest);

/// One part of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The part's bytes within the object.
    pub range: Range<u64>,
    /// The part's checksum, if it was uploaded with the algorithm of the object.
    pub checksum: Option<Checksum>,
}

impl Run {
    /// Returns whether a part of `size` bytes with the checksum `digest` can be appended. `digest`
    /// is empty for a part without a checksum.
    fn accepts(&self, size: u64, digest: &[u8]) -> bool {
        let Self(count, part_size, digests) = self;
        *count < MAX_PARTS && *part_size == size && digests.0.is_empty() == digest.is_empty()
    }

    /// Appends a part that this run [accepts](Self::accepts).
    fn push(&mut self, digest: &[u8]) {
        let Self(count, _, digests) = self;
        *count += 1;
        digests.0.extend(digest);
    }

    /// Returns the checksum of the part at `index` in this run, if the run has checksums.
    fn checksum(&self, index: usize, algorithm: Algorithm) -> Option<Checksum> {
        let Self(_, _, digests) = self;
        let digest = digests.0.chunks(algorithm.digest_size()).nth(index)?;
        Some(Checksum::new(algorithm, Digest(digest.to_vec())))
    }

    /// Returns whether this run has parts, and either no checksums or one of `digest_size` bytes
    /// for each part.
    fn is_well_formed(&self, digest_size: usize) -> bool {
        let Self(count, _, digests) = self;
        let expected_length = usize::from(*count) * digest_size;
        *count > 0 && (digests.0.is_empty() || digests.0.len() == expected_length)
    }
}

impl Parts {
    /// Creates the list from the size and the checksum of each part. Only checksums of the object's
    /// `algorithm` are kept.
    ///
    /// Consecutive parts of the same size are stored as one `Run` of their count, that size and
    /// their checksums.
    pub fn new<'a>(
        algorithm: Option<Algorithm>,
        parts: impl IntoIterator<Item = (u64, Option<&'a Checksum>)>,
    ) -> Self {
        let mut runs: Vec<Run> = Vec::new();
        for (size, checksum) in parts {
            let digest: &[u8] = match checksum {
                Some(checksum) if Some(checksum.algorithm) == algorithm => &checksum.digest.0,
                Some(_) | None => &[],
            };
            match runs.last_mut() {
                Some(run) if run.accepts(size, digest) => run.push(digest),
                Some(_) | None => runs.push(Run(1, size, Digest(digest.to_vec()))),
            }
        }
        Self(runs)
    }

    /// Returns the number of parts.
    pub fn count(&self) -> usize {
        self.0
            .iter()
            .map(|Run(count, ..)| usize::from(*count))
            .sum()
    }

    /// Expands the runs into single parts, in their order. `algorithm` is that of the object's
    /// checksum.
    pub(super) fn list(&self, algorithm: Option<Algorithm>) -> Vec<Part> {
        let mut parts = Vec::new();
        let mut start = 0_u64;
        for run in &self.0 {
            let Run(count, size, _) = run;
            for index in 0..usize::from(*count) {
                let end = start.saturating_add(*size);
                let checksum = algorithm.and_then(|algorithm| run.checksum(index, algorithm));
                parts.push(Part {
                    range: start..end,
                    checksum,
                });
                start = end;
            }
        }
        parts
    }

    /// Returns whether the sizes of the parts add up to `total`, or there are no parts.
    pub(crate) fn add_up_to(&self, total: u64) -> bool {
        let sum: u128 = self
            .0
            .iter()
            .map(|Run(count, size, _)| u128::from(*count) * u128::from(*size))
            .sum();
        self.0.is_empty() || sum == u128::from(total)
    }

    /// Checks the limits, and that the checksums have the right length for `algorithm`.
    pub(super) fn validate(&self, algorithm: Option<Algorithm>) -> Result<(), ObjectError> {
        let digest_size = algorithm.map_or(0, Algorithm::digest_size);
        let are_runs_well_formed = self.0.iter().all(|run| run.is_well_formed(digest_size));
        if self.count() > usize::from(MAX_PARTS) || !are_runs_well_formed {
            return Err(ObjectError::Inconsistent);
        }
        if json::size(self) > MAX_PARTS_BYTES {
            return Err(ObjectError::PartsTooLarge);
        }
        Ok(())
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
