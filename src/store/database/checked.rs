//! Gives every block of the database file a checksum, and verifies it whenever the block is read
//! from the disk.
//!
//! redb has checksums of its own, but compares them only after a crash. A checksum in each row
//! would not be enough: a flipped bit in an inner page sends a search to the wrong rows, which are
//! intact. So the checksums are below redb, where they cover the keys, values and structure of all
//! tables.
//!
//! ```text
//! store.redb   the database, as redb writes it; its header (320 bytes) is followed by the header's checksum (8)
//! store.sums   the checksum (8) of each block of 4 KiB, in the order of the blocks; 0 if there is none
//! ```
//!
//! A checksum is a big-endian CRC-64/NVME.
//!
//! 1. A read returns the bytes that were written, unless the [`Observer`] allows others.
//! 2. A single flipped bit in a block or in its checksum is corrected, and the correction is
//!    written back.
//! 3. A crash leaves the blocks of the last commit with their checksums. redb overwrites none of
//!    these blocks, and a sync covers both files. It does overwrite its header, which is why that
//!    shares a sector with its checksum.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crc_fast::crc64_nvme;
use redb::StorageBackend;

/// Bytes of a block: the smallest page of the database.
pub(crate) const BLOCK: usize = 4096;
/// Bytes of redb's header, which is all that it uses of the first block.
const HEADER: usize = 320;
/// Bytes of a checksum.
const SUM: usize = 8;
/// The generator polynomial of CRC-64/NVME, with its bits reversed.
const POLYNOMIAL: u64 = 0x9a6c_9329_ac4b_c9b5;

/// The path of the checksums of the database at `database`.
pub(crate) fn sums_path(database: &Path) -> PathBuf {
    database.with_extension("sums")
}

/// Is told of blocks that do not match their checksums.
pub(super) trait Observer: Debug + Send + Sync {
    /// A flipped bit was corrected.
    fn on_corrected(&self);
    /// The block with that number cannot be corrected. `page` is all that the read would return. An
    /// error fails the read.
    fn on_mismatch(&self, block: u64, page: &[u8]) -> io::Result<()>;
}

/// A database file with its checksums.
#[derive(Debug)]
pub(super) struct Checked<B> {
    data: B,
    sums: B,
    observer: Arc<dyn Observer>,
}

/// What the comparison of a block with its checksum has found.
#[derive(Debug, PartialEq, Eq)]
enum Comparison {
    Intact,
    Corrected,
    Mismatch,
}

impl<B: StorageBackend> Checked<B> {
    /// Joins the two files. Blocks whose checksums are absent do not match them.
    pub(super) fn new(data: B, sums: B, observer: Arc<dyn Observer>) -> io::Result<Self> {
        let length = sums_length(data.len()?);
        if sums.len()? != length {
            sums.set_len(length)?;
        }
        Ok(Self {
            data,
            sums,
            observer,
        })
    }

    /// Declares the present bytes of a block to be right, by giving it a new checksum.
    pub(super) fn accept(&self, block: u64) -> io::Result<()> {
        let offset = block * BLOCK as u64;
        let mut bytes = vec![0; if block == 0 { HEADER } else { BLOCK }];
        self.data.read(offset, &mut bytes)?;
        if block == 0 {
            self.write(0, &bytes)
        } else {
            self.sums.write(sums_length(offset), &checksum(&bytes))
        }
    }

    fn read_header(&self, out: &mut [u8]) -> io::Result<()> {
        let mut stored = [0; HEADER + SUM];
        self.data.read(0, &mut stored)?;
        let (header, sum) = stored.split_at_mut(HEADER);
        self.verify(0, header, sum)?;
        out.copy_from_slice(header.get(..out.len()).ok_or_else(unaligned)?);
        Ok(())
    }

    /// Verifies the blocks of a page that was read at `offset`.
    fn verify(&self, offset: u64, page: &mut [u8], sums: &[u8]) -> io::Result<()> {
        let mut mismatches = Vec::new();
        let numbers = offset / BLOCK as u64..;
        for (number, (block, sum)) in numbers.zip(page.chunks_mut(BLOCK).zip(sums.as_chunks().0)) {
            match compare(block, u64::from_be_bytes(*sum)) {
                Comparison::Intact => {}
                Comparison::Corrected => {
                    self.observer.on_corrected();
                    self.write(number * BLOCK as u64, block)?;
                }
                Comparison::Mismatch => mismatches.push(number),
            }
        }
        mismatches
            .into_iter()
            .try_for_each(|number| self.observer.on_mismatch(number, page))
    }
}

impl<B: StorageBackend> StorageBackend for Checked<B> {
    fn len(&self) -> io::Result<u64> {
        self.data.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if offset == 0 {
            return self.read_header(out);
        }
        let mut sums = vec![0; count_blocks(offset, out)? * SUM];
        self.data.read(offset, out)?;
        self.sums.read(sums_length(offset), &mut sums)?;
        self.verify(offset, out, &sums)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.sums.set_len(sums_length(len))?;
        self.data.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sums.sync_data()?;
        self.data.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if offset == 0 && data.len() == HEADER {
            return self.data.write(0, &[data, &checksum(data)].concat());
        }
        count_blocks(offset, data)?;
        let sums: Vec<u8> = data.chunks(BLOCK).flat_map(checksum).collect();
        self.data.write(offset, data)?;
        self.sums.write(sums_length(offset), &sums)
    }

    fn close(&self) -> io::Result<()> {
        self.data.close().and(self.sums.close())
    }
}

fn checksum(block: &[u8]) -> [u8; SUM] {
    crc64_nvme(block).to_be_bytes()
}

/// Bytes of the checksums of the first `length` bytes of the database.
fn sums_length(length: u64) -> u64 {
    length.div_ceil(BLOCK as u64) * SUM as u64
}

/// The number of blocks in a page. Fails unless the page consists of whole blocks after the header.
fn count_blocks(offset: u64, page: &[u8]) -> io::Result<usize> {
    let is_aligned =
        offset > 0 && offset.is_multiple_of(BLOCK as u64) && page.len().is_multiple_of(BLOCK);
    if is_aligned {
        Ok(page.len() / BLOCK)
    } else {
        Err(unaligned())
    }
}

fn unaligned() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidInput,
        "the database accessed its file in other units than its header and whole pages",
    )
}

/// Compares a block with its checksum, and corrects the block if one flipped bit explains the
/// difference.
///
/// A CRC is linear, so the difference (the *syndrome*) depends only on which bits have flipped. For
/// the last bit of a block it is the polynomial, and each earlier bit shifts it once more through
/// the register. Other damage passes for a flipped bit with a probability of 2^-49.
fn compare(block: &mut [u8], stored: u64) -> Comparison {
    let syndrome = crc64_nvme(block) ^ stored;
    if syndrome == 0 {
        return Comparison::Intact;
    }
    if stored == 0 {
        return Comparison::Mismatch;
    }
    if syndrome.is_power_of_two() {
        // The bit has flipped in the checksum itself.
        return Comparison::Corrected;
    }
    let mut register = POLYNOMIAL;
    for bit in (0..block.len() * 8).rev() {
        if register == syndrome {
            block[bit / 8] ^= 1 << (bit % 8);
            return Comparison::Corrected;
        }
        register = (register >> 1) ^ (POLYNOMIAL * (register & 1));
    }
    Comparison::Mismatch
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;

    use super::*;
    use crate::database::health::Health;
    use crate::fixture::noise;

    /// A file with a header and a page of two blocks.
    fn written() -> (Checked<InMemoryBackend>, Arc<Health>) {
        let health = Arc::new(Health::default());
        let file = Checked::new(
            InMemoryBackend::new(),
            InMemoryBackend::new(),
            Arc::<Health>::clone(&health),
        )
        .unwrap();
        file.set_len(3 * BLOCK as u64).unwrap();
        file.write(0, &noise(HEADER, 1)).unwrap();
        file.write(BLOCK as u64, &noise(2 * BLOCK, 2)).unwrap();
        (file, health)
    }

    fn flip(file: &InMemoryBackend, bit: usize) {
        let mut byte = [0];
        file.read(bit as u64 / 8, &mut byte).unwrap();
        file.write(bit as u64 / 8, &[byte[0] ^ (1 << (bit % 8))])
            .unwrap();
    }

    /// Whether the header and the page read as they were written.
    fn is_right(file: &Checked<InMemoryBackend>) -> io::Result<bool> {
        let mut header = vec![0; HEADER];
        let mut page = vec![0; 2 * BLOCK];
        file.read(0, &mut header)?;
        file.read(BLOCK as u64, &mut page)?;
        Ok(header == noise(HEADER, 1) && page == noise(2 * BLOCK, 2))
    }

    #[test]
    fn a_flipped_bit_is_corrected_once_wherever_it_is() {
        let (file, health) = written();
        let in_header = 0..(HEADER + SUM) * 8;
        let in_page = (BLOCK * 8..3 * BLOCK * 8)
            .step_by(251)
            .chain([2 * BLOCK * 8 - 1, 3 * BLOCK * 8 - 1]);
        let in_data = in_header.chain(in_page).map(|bit| (&file.data, bit));
        let in_sums = (SUM * 8..3 * SUM * 8).map(|bit| (&file.sums, bit));
        for (count, (place, bit)) in (1..).zip(in_data.chain(in_sums)) {
            flip(place, bit);
            assert!(
                is_right(&file).unwrap() && is_right(&file).unwrap(),
                "{bit}"
            );
            assert_eq!(health.corrected_bits(), count, "{bit}");
        }
        assert_eq!(health.degraded(), None);
    }

    proptest! {
        #![proptest_config(crate::fixture::cases(100))]
        #[test]
        fn more_damage_fails_the_read_and_degrades_the_store(bits in prop::collection::btree_set(BLOCK * 8..2 * BLOCK * 8, 2..9)) {
            let (file, health) = written();
            for bit in bits {
                flip(&file.data, bit);
            }
            prop_assert!(is_right(&file).is_err() && health.has_mismatch() && health.degraded().is_some());
        }
    }

    #[test]
    fn a_write_that_the_disk_has_lost_is_noticed() {
        let (file, _) = written();
        file.write(BLOCK as u64, &noise(BLOCK, 3)).unwrap();
        file.data.write(BLOCK as u64, &noise(BLOCK, 2)).unwrap();
        assert!(is_right(&file).is_err());
        file.accept(1).unwrap();
        assert!(is_right(&file).unwrap());
    }

    #[test]
    fn nothing_is_read_or_written_in_units_that_have_no_checksum() {
        let (file, _) = written();
        for (offset, length) in [
            (0, BLOCK),
            (1, 8),
            (BLOCK as u64, 8),
            (BLOCK as u64 + 1, BLOCK),
        ] {
            assert!(
                file.read(offset, &mut vec![0; length]).is_err()
                    && file.write(offset, &vec![0; length]).is_err()
            );
        }
        assert!(is_right(&file).unwrap());
    }
}
