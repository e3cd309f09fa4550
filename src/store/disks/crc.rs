//! Computes CRC-64/NVME, the checksum of the database's pages and of a block that is being written.
//!
//! The library's shorter functions are compiled into their caller, where they are many times slower
//! in a build without optimisation. The one that is used here is compiled with the library.

use std::sync::LazyLock;

use crc_fast::{CrcParams, checksum_with_params};

static NVME: LazyLock<CrcParams> = LazyLock::new(|| {
    let polynomial = 0xad93_d235_94c9_3659;
    let is_reflected = true;
    let check = 0xae8b_1486_0a79_9888;
    CrcParams::new(
        "CRC-64/NVME",
        64,
        polynomial,
        u64::MAX,
        is_reflected,
        u64::MAX,
        check,
    )
});

/// Returns the checksum of `bytes`.
pub(crate) fn of(bytes: &[u8]) -> u64 {
    checksum_with_params(*NVME, bytes)
}

/// Continues a checksum: `earlier` is that of some bytes, and the result is that of those bytes
/// followed by `bytes`. Begin with 0, which is the checksum of no bytes.
pub(crate) fn extend(earlier: u64, bytes: &[u8]) -> u64 {
    let mut parameters = *NVME;
    // Undo the final XOR, which gives the state that the computation had after the earlier bytes.
    parameters.init_algorithm = earlier ^ parameters.xorout;
    checksum_with_params(parameters, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::noise;

    #[test]
    fn the_checksum_is_the_standard_one_however_the_bytes_are_cut() {
        for length in [0, 1, 9, 16, 320, 4096, 100_001] {
            let bytes = noise(length, 1);
            let expected = crc_fast::crc64_nvme(&bytes);
            assert_eq!(of(&bytes), expected);
            for step in [7, 300, 4096] {
                assert_eq!(bytes.chunks(step).fold(0, extend), expected);
            }
        }
    }
}
