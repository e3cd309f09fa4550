//! Gives every page of the database file a checksum, and verifies it whenever the page is read from
//! the disk. A *page* has 4 KiB. redb reads and writes whole *nodes* of its B-trees, each of which
//! has one or more pages.
//!
//! redb has checksums of its own, but compares them only after a crash. A checksum in each row
//! would not be enough: a flipped bit in an inner node sends a search to the wrong rows, which are
//! intact. So the checksums are below redb, where they cover the keys, values and structure of all
//! tables.
//!
//! - `store.redb` is the database, as redb writes it. Its header (320 bytes) is followed by the
//!   header's checksum (8 bytes).
//! - `store.sums` has the checksum (8 bytes) of each page, in the order of the pages. It is 0 for a
//!   page that has none.
//!
//! A checksum is a big-endian CRC-64/NVME.
//!
//! 1. A read returns the bytes that were written, unless the [`Observer`] allows others.
//! 2. A single flipped bit in a page or in its checksum is corrected, and the correction is written
//!    back.
//! 3. A crash leaves the pages of the last commit with their checksums. redb overwrites none of
//!    these pages, and a sync covers both files. It does overwrite its header, which is why that
//!    shares a sector with its checksum.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::{BackendError, StorageBackend};

use crate::disks::crc;

/// Bytes of a page, the smallest unit that the database reads and writes.
pub(crate) const PAGE: usize = 4096;
/// Bytes of redb's header, which is all that it uses of the first page.
const HEADER: usize = 320;
/// Bytes of a checksum.
const SUM: usize = 8;
/// The generator polynomial of CRC-64/NVME, with its bits reversed.
const POLYNOMIAL: u64 = 0x9a6c_9329_ac4b_c9b5;

/// Returns the path of the checksums of the database at `database`.
pub(crate) fn sums_path(database: &Path) -> PathBuf {
    database.with_extension("sums")
}

/// Is notified of pages that do not match their checksums.
pub(super) trait Observer: Debug + Send + Sync {
    /// Called after a flipped bit was corrected.
    fn on_corrected(&self);
    /// Called if the page with the number `page` cannot be corrected. `node` holds all bytes that
    /// the read would return. An error fails the read.
    fn on_mismatch(&self, page: u64, node: &[u8]) -> io::Result<()>;
}

/// A database file with its checksums.
#[derive(Debug)]
pub(super) struct Checked<B> {
    data: B,
    sums: B,
    observer: Arc<dyn Observer>,
}

/// What the comparison of a page with its checksum has found.
#[derive(Debug, PartialEq, Eq)]
enum Comparison {
    Intact,
    Corrected,
    Mismatch,
}

impl<B: StorageBackend> Checked<B> {
    /// Joins the file of a database with the file of its checksums, and gives the latter the
    /// matching length. A page without a checksum fails its verification.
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

    /// Declares the present bytes of a page to be right, by giving the page a new checksum.
    pub(super) fn accept(&self, page: u64) -> Result<(), BackendError> {
        if page == 0 {
            // The first page has only the header, which is written together with its checksum.
            let mut header = [0; HEADER];
            self.data.read(0, &mut header)?;
            return self.write(0, &header);
        }

        let offset = page * PAGE as u64;
        let mut bytes = vec![0; PAGE];
        self.data.read(offset, &mut bytes)?;
        self.sums.write(sums_length(offset), &checksum(&bytes))
    }

    /// Reads and verifies the header, and copies its beginning into `out`.
    fn read_header(&self, out: &mut [u8]) -> Result<(), BackendError> {
        let mut stored = [0; HEADER + SUM];
        self.data.read(0, &mut stored)?;
        let (header, sum) = stored.split_at_mut(HEADER);
        self.verify(0, header, sum)?;
        out.copy_from_slice(header.get(..out.len()).ok_or_else(unaligned)?);
        Ok(())
    }

    /// Verifies the pages of `node`, which was read at `offset`, against `sums`. Corrects flipped
    /// bits both in `node` and on the disk, and reports other damage to the observer.
    fn verify(&self, offset: u64, node: &mut [u8], sums: &[u8]) -> Result<(), BackendError> {
        let first_page = offset / PAGE as u64;
        let (sums, _) = sums.as_chunks::<SUM>();
        let mut mismatches = Vec::new();
        for (index, (page, sum)) in node.chunks_mut(PAGE).zip(sums).enumerate() {
            let number = first_page + index as u64;
            match compare(page, u64::from_be_bytes(*sum)) {
                Comparison::Intact => {}
                Comparison::Corrected => {
                    self.observer.on_corrected();
                    self.write(number * PAGE as u64, page)?;
                }
                Comparison::Mismatch => mismatches.push(number),
            }
        }

        for number in mismatches {
            self.observer.on_mismatch(number, node)?;
        }
        Ok(())
    }
}

impl<B: StorageBackend> StorageBackend for Checked<B> {
    fn len(&self) -> Result<u64, BackendError> {
        self.data.len()
    }

    /// Reads the header or whole pages, and verifies them.
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset == 0 {
            return self.read_header(out);
        }
        let mut sums = vec![0; count_pages(offset, out)? * SUM];
        self.data.read(offset, out)?;
        self.sums.read(sums_length(offset), &mut sums)?;
        self.verify(offset, out, &sums)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.sums.set_len(sums_length(len))?;
        self.data.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.sums.sync_data()?;
        self.data.sync_data()
    }

    /// Writes the header or whole pages, with their checksums.
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let is_header = offset == 0 && data.len() == HEADER;
        if is_header {
            return self.data.write(0, &[data, &checksum(data)].concat());
        }

        // Refuse anything but whole pages.
        count_pages(offset, data)?;
        let sums: Vec<u8> = data.chunks(PAGE).flat_map(checksum).collect();
        self.data.write(offset, data)?;
        self.sums.write(sums_length(offset), &sums)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.data.close().and(self.sums.close())
    }
}

fn checksum(page: &[u8]) -> [u8; SUM] {
    crc::of(page).to_be_bytes()
}

/// Returns how many bytes the checksums of the first `length` bytes of the database take.
fn sums_length(length: u64) -> u64 {
    length.div_ceil(PAGE as u64) * SUM as u64
}

/// Returns the number of pages in `bytes`, which belong at `offset`. Fails unless they are whole
/// pages after the header.
fn count_pages(offset: u64, bytes: &[u8]) -> io::Result<usize> {
    let is_aligned = offset.is_multiple_of(PAGE as u64) && bytes.len().is_multiple_of(PAGE);
    if offset == 0 || !is_aligned {
        return Err(unaligned());
    }
    Ok(bytes.len() / PAGE)
}

fn unaligned() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidInput,
        "the database accessed its file in other units than its header and whole pages",
    )
}

/// Compares a page with its `stored` checksum, and corrects the page if one flipped bit explains
/// the difference.
///
/// A CRC is linear, so the difference (the *syndrome*) depends only on which bits have flipped. For
/// the last bit of a page it is the polynomial, and each earlier bit takes it one more step through
/// the CRC's shift register. Other damage passes for a flipped bit with a probability of 2^-49.
fn compare(page: &mut [u8], stored: u64) -> Comparison {
    let syndrome = crc::of(page) ^ stored;
    if syndrome == 0 {
        return Comparison::Intact;
    }
    if stored == 0 {
        // The page has no checksum.
        return Comparison::Mismatch;
    }
    if syndrome.is_power_of_two() {
        // The bit has flipped in the checksum itself.
        return Comparison::Corrected;
    }

    let mut syndrome_of_bit = POLYNOMIAL;
    for bit in (0..page.len() * 8).rev() {
        if syndrome_of_bit == syndrome {
            page[bit / 8] ^= 1 << (bit % 8);
            return Comparison::Corrected;
        }
        syndrome_of_bit = crc_step(syndrome_of_bit);
    }
    Comparison::Mismatch
}

/// Advances the shift register of the CRC by one bit.
fn crc_step(register: u64) -> u64 {
    let shifted = register >> 1;
    if register & 1 == 1 {
        shifted ^ POLYNOMIAL
    } else {
        shifted
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;

    use super::*;
    use crate::database::health::Health;
    use crate::fixture::noise;

    /// A file with a header and a node of two pages.
    fn written() -> (Checked<InMemoryBackend>, Arc<Health>) {
        let health = Arc::new(Health::default());
        let file = Checked::new(
            InMemoryBackend::new(),
            InMemoryBackend::new(),
            Arc::<Health>::clone(&health),
        )
        .unwrap();
        file.set_len(3 * PAGE as u64).unwrap();
        file.write(0, &noise(HEADER, 1)).unwrap();
        file.write(PAGE as u64, &noise(2 * PAGE, 2)).unwrap();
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
        let mut page = vec![0; 2 * PAGE];
        file.read(0, &mut header)?;
        file.read(PAGE as u64, &mut page)?;
        Ok(header == noise(HEADER, 1) && page == noise(2 * PAGE, 2))
    }

    #[test]
    fn a_flipped_bit_is_corrected_once_wherever_it_is() {
        let (file, health) = written();
        let in_header = 0..(HEADER + SUM) * 8;
        let in_page = (PAGE * 8..3 * PAGE * 8)
            .step_by(251)
            .chain([2 * PAGE * 8 - 1, 3 * PAGE * 8 - 1]);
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
        fn more_damage_fails_the_read_and_degrades_the_store(bits in prop::collection::btree_set(PAGE * 8..2 * PAGE * 8, 2..9)) {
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
        file.write(PAGE as u64, &noise(PAGE, 3)).unwrap();
        file.data.write(PAGE as u64, &noise(PAGE, 2)).unwrap();
        assert!(is_right(&file).is_err());
        file.accept(1).unwrap();
        assert!(is_right(&file).unwrap());
    }

    #[test]
    fn nothing_is_read_or_written_in_units_that_have_no_checksum() {
        let (file, _) = written();
        for (offset, length) in [(0, PAGE), (1, 8), (PAGE as u64, 8), (PAGE as u64 + 1, PAGE)] {
            assert!(
                file.read(offset, &mut vec![0; length]).is_err()
                    && file.write(offset, &vec![0; length]).is_err()
            );
        }
        assert!(is_right(&file).unwrap());
    }
}
