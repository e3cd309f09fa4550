//! The journal is the write-ahead log (WAL). It holds commits that are durable but not yet
//! checkpointed into the database. Each commit is appended as one record, followed by one fsync.
//!
//! ```text
//! record   sequence number (8), length of the body (4), checksum (16), body,
//!          zero padding to the end of the page
//! mark     sequence number of the next record (8), zeros (4), checksum (16),
//!          zero padding to the end of the page
//! ```
//!
//! Sizes are in bytes, and integers are big-endian. A record here is an entry of the journal, not
//! the record of a blob. The checksum is a keyed BLAKE3 hash of the sequence number and the body.
//! The key is secret, so a client or peer cannot upload bytes that recovery would mistake for a
//! record.
//!
//! 1. A record is durable when its append returns. The file is preallocated with zeros, so an
//!    append changes no file system metadata.
//! 2. A record is overwritten only after a checkpoint has made its changes durable in the database
//!    ([`Journal::restart`], [`Journal::release`]). Each record starts a new page of 4 KiB, so an
//!    append never rewrites a page of an earlier record.
//! 3. Recovery replays a prefix of the records that includes every acknowledged record. An invalid
//!    last record is treated as a torn write and erased. An invalid record that is followed by a
//!    valid record or by a mark is corruption, and recovery fails.
//! 4. A *commit mark* proves that the records before it were durable. It is written after each
//!    fsync, where the next record will overwrite it. It is not synced itself, so a power cut may
//!    lose it.
//! 5. The file has a fixed size. Appends go to one half while the other half is checkpointed. A
//!    record that is too large for one half is refused, and the caller writes it directly to the
//!    database.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use gossip_cdn_platform::file::{Access, before_access};

use super::database::drop_page_cache;
use super::folder::faults::{Faults, Operation};

/// The size of a page of memory in bytes. The operating system writes whole pages.
const PAGE: usize = 4096;
/// The number of bytes before the body of a record.
const HEAD: usize = 28;
/// The size of the file in bytes.
pub(super) const CAPACITY: usize = 16 << 20;
/// If more bytes than this wait for the tables during a checkpoint, a client's write might soon
/// have to wait: one half of the journal is full, and half of the other.
pub(super) const BEHIND: u64 = 12 << 20;

/// The journal of a folder, open for appending.
#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    file: File,
    key: [u8; 32],
    /// The sequence number of the next record.
    sequence: u64,
    /// Where the next record goes; a multiple of [`PAGE`].
    offset: usize,
    /// The offset of the half that is being written.
    half_start: usize,
    /// The sequence number of the first record in that half.
    first_in_half: u64,
    /// The sequence number of the first record that the database does not have.
    checkpointed_until: u64,
    capacity: usize,
    faults: Faults,
}

/// A valid record in the bytes of the file.
struct StoredRecord<'file> {
    offset: usize,
    body: &'file [u8],
}

impl StoredRecord<'_> {
    /// Returns the offset after the record's padding.
    fn end(&self) -> usize {
        self.offset + padded_length(self.body.len())
    }
}

impl Journal {
    /// Opens the file, and creates it if it does not exist. Returns the bodies of its records from
    /// `sequence` on, which the tables lack. New records are appended behind them.
    pub(super) fn open(
        path: &Path,
        key: [u8; 32],
        sequence: u64,
        capacity: usize,
        faults: Faults,
    ) -> io::Result<(Self, Vec<Vec<u8>>)> {
        // Only the owner may read the file, like the database.
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)?;
        // After a failed sync, memory may hold writes that never reached the disk. They must not
        // count as durable.
        drop_page_cache(&file);
        let mut bytes = Vec::new();
        before_access(path, Access::Read)?;
        file.read_to_end(&mut bytes)?;
        if bytes.len() < capacity {
            faults.inject(path, &file, Operation::Resize)?;
            file.write_all(&vec![0; capacity - bytes.len()])?;
            faults.inject(path, &file, Operation::Sync)?;
            file.sync_all()?;
        }

        let mut journal = Self {
            path: path.to_owned(),
            file,
            key,
            sequence,
            offset: 0,
            half_start: 0,
            first_in_half: sequence,
            checkpointed_until: sequence,
            capacity,
            faults,
        };
        let records = journal.find_records(&bytes, sequence);
        journal.sequence += records.len() as u64;
        journal.expect_no_later_record(&bytes)?;
        journal.wipe_torn(&bytes, &records)?;
        journal.continue_after(&records);
        // Drop what the recovery has cached. Linux caches a large read or write in large pages, and
        // each small append would have to walk through a whole one of those.
        drop_page_cache(&journal.file);

        let bodies = records.iter().map(|record| record.body.to_vec()).collect();
        Ok((journal, bodies))
    }

    /// Moves the write position behind the last of the recovered `records`, in the same half.
    fn continue_after(&mut self, records: &[StoredRecord<'_>]) {
        let Some(last) = records.last() else {
            return;
        };
        self.offset = last.end();
        self.half_start = last.offset - last.offset % self.half();

        let current_half = self.half_start..self.half_start + self.half();
        let records_in_half = records
            .iter()
            .rev()
            .take_while(|record| current_half.contains(&record.offset))
            .count();
        self.first_in_half = self.sequence - records_in_half as u64;
    }

    /// Returns the consecutive records from the sequence number `from` on. The first record may be
    /// anywhere in the file.
    fn find_records<'file>(&self, bytes: &'file [u8], from: u64) -> Vec<StoredRecord<'file>> {
        let mut records = Vec::new();
        let mut sequence = from;
        let mut next =
            page_offsets(bytes).find_map(|offset| self.record_at(bytes, offset, from..=from));
        while let Some(record) = next {
            // The next record follows directly, or begins one of the halves.
            let offsets = [record.end(), 0, self.half()];
            records.push(record);
            sequence += 1;
            next = offsets
                .into_iter()
                .find_map(|offset| self.record_at(bytes, offset, sequence..=sequence));
        }
        records
    }

    /// Returns the size of one half of the file in bytes.
    fn half(&self) -> usize {
        self.capacity / 2
    }

    /// Returns the record at `offset`, if it is intact and its sequence number is in `sequences`.
    fn record_at<'file>(
        &self,
        bytes: &'file [u8],
        offset: usize,
        sequences: std::ops::RangeInclusive<u64>,
    ) -> Option<StoredRecord<'file>> {
        let (sequence, rest) = bytes.get(offset..)?.split_first_chunk::<8>()?;
        let (length, rest) = rest.split_first_chunk::<4>()?;
        let (checksum, rest) = rest.split_first_chunk::<16>()?;
        let sequence = u64::from_be_bytes(*sequence);
        let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
        let body = rest.get(..length)?;

        let is_valid = sequences.contains(&sequence) && self.checksum(sequence, body) == *checksum;
        is_valid.then_some(StoredRecord { offset, body })
    }

    /// Returns the first 16 bytes of the keyed hash of a record.
    fn checksum(&self, sequence: u64, body: &[u8]) -> [u8; 16] {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(&sequence.to_be_bytes()).update(body);
        let mut checksum = [0; 16];
        hasher.finalize_xof().fill(&mut checksum);
        checksum
    }

    /// Returns the head of a commit mark, which is written behind the last record and says that all
    /// records before `sequence` are durable. It looks like a record of length 0, but cannot be
    /// mistaken for one, because its checksum is not that of an empty body.
    fn mark(&self, sequence: u64) -> Vec<u8> {
        [
            &sequence.to_be_bytes()[..],
            &[0; 4],
            &self.checksum(sequence, b"commit mark"),
        ]
        .concat()
    }

    /// Returns the sequence number in the commit mark at `offset`, or `None` if no mark is there.
    fn mark_at(&self, bytes: &[u8], offset: usize) -> Option<u64> {
        let head = bytes.get(offset..offset + HEAD)?;
        // A mark has the length 0, in the 4 bytes behind its sequence number.
        let length_field = &head[8..12];
        if *length_field != [0; 4] {
            return None;
        }
        let sequence = u64::from_be_bytes(*head.first_chunk()?);
        let is_mark = sequence > 0 && *head == self.mark(sequence);
        is_mark.then_some(sequence)
    }

    /// Fails if the file has a record or a commit mark that was written after the first unreadable
    /// record.
    ///
    /// Records and marks are written only when all earlier records are on disk, so a crash cannot
    /// cause this. Either a record was damaged, or the database was restored without its journal
    /// and is older.
    fn expect_no_later_record(&self, bytes: &[u8]) -> io::Result<()> {
        for offset in page_offsets(bytes) {
            let later = self.sequence + 1..=u64::MAX;
            let is_later_mark = self
                .mark_at(bytes, offset)
                .is_some_and(|next| later.contains(&next));
            if is_later_mark || self.record_at(bytes, offset, later).is_some() {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the journal has a corrupt record, or the database is older than the journal",
                ));
            }
        }
        Ok(())
    }

    /// Zeroes the first page of a record that a crash left incomplete (a torn write). `records` are
    /// the valid records, which are not touched.
    ///
    /// Otherwise the torn record could become valid later: a new record with the same ending might
    /// be written at the same offset, and a second crash might lose only its first page.
    fn wipe_torn(&self, bytes: &[u8], records: &[StoredRecord<'_>]) -> io::Result<()> {
        let next_sequence = self.sequence.to_be_bytes();
        let mut has_wiped = false;
        for offset in page_offsets(bytes) {
            if !bytes[offset..].starts_with(&next_sequence) {
                continue;
            }
            let is_in_valid_record = records
                .iter()
                .any(|record| (record.offset..record.end()).contains(&offset));
            if is_in_valid_record || self.mark_at(bytes, offset).is_some() {
                continue;
            }
            self.write(&[0; PAGE], offset)?;
            has_wiped = true;
        }
        if has_wiped {
            self.sync()?;
        }
        Ok(())
    }

    fn write(&self, bytes: &[u8], offset: usize) -> io::Result<()> {
        self.faults.inject(
            &self.path,
            &self.file,
            Operation::Write(offset as u64, bytes),
        )?;
        self.file.write_all_at(bytes, offset as u64)
    }

    fn sync(&self) -> io::Result<()> {
        self.faults
            .inject(&self.path, &self.file, Operation::Sync)?;
        self.file.sync_data()
    }

    /// Appends a record durably. Returns false, and writes nothing, if the current half of the file
    /// has no room for the record and for the commit mark, a page behind it which says that the
    /// record is durable.
    pub(super) fn append(&mut self, body: &[u8]) -> io::Result<bool> {
        let Ok(length) = u32::try_from(body.len()) else {
            return Ok(false);
        };
        let size = padded_length(body.len());
        if self.offset + size + PAGE > self.half_start + self.half() {
            return Ok(false);
        }

        let mut record = Vec::with_capacity(size);
        record.extend_from_slice(&self.sequence.to_be_bytes());
        record.extend_from_slice(&length.to_be_bytes());
        record.extend_from_slice(&self.checksum(self.sequence, body));
        record.extend_from_slice(body);
        pad(&mut record);
        self.write(&record, self.offset)?;
        self.sync()?;
        self.offset += size;
        self.sequence += 1;

        // The mark is not synced, and the next record overwrites it.
        let mut mark = self.mark(self.sequence);
        pad(&mut mark);
        self.write(&mark, self.offset)?;
        Ok(true)
    }

    /// Continues at the start of the other half. Returns false, and changes nothing, if that half
    /// still has records that the database lacks.
    pub(super) fn switch_half(&mut self) -> bool {
        if self.has_full_half() {
            return false;
        }
        self.half_start = if self.half_start == 0 { self.half() } else { 0 };
        self.offset = self.half_start;
        self.first_in_half = self.sequence;
        true
    }

    /// Notes that all records before `sequence` are durable in the database, so that their half may
    /// be overwritten.
    pub(super) fn release(&mut self, sequence: u64) {
        self.checkpointed_until = self.checkpointed_until.max(sequence);
    }

    /// Notes that all records so far are durable in the database, and continues at the start of the
    /// file.
    pub(super) fn restart(&mut self) {
        self.offset = 0;
        self.half_start = 0;
        self.first_in_half = self.sequence;
        self.checkpointed_until = self.sequence;
    }

    /// Returns the sequence number of the next record.
    pub(super) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Returns whether the half that is not being written has records that the database lacks.
    pub(super) fn has_full_half(&self) -> bool {
        self.checkpointed_until < self.first_in_half
    }

    /// Returns whether the database has every record.
    pub(super) fn is_empty(&self) -> bool {
        self.checkpointed_until == self.sequence
    }
}

/// Returns the offset of each page in `bytes`.
fn page_offsets(bytes: &[u8]) -> impl Iterator<Item = usize> {
    (0..bytes.len()).step_by(PAGE)
}

/// Appends zeros up to the end of a page. It avoids `resize`, which writes them one by one in a
/// build without optimisation.
fn pad(bytes: &mut Vec<u8>) {
    let zeros = bytes.len().next_multiple_of(PAGE) - bytes.len();
    bytes.extend_from_slice(&[0; PAGE][..zeros]);
}

/// Returns the length of a record whose body has `body` bytes, padded to whole pages.
fn padded_length(body: usize) -> usize {
    (HEAD + body).next_multiple_of(PAGE)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use proptest::prelude::*;

    use super::*;

    const KEY: [u8; 32] = [7; 32];
    const SMALL: usize = 16 * PAGE;

    impl Journal {
        /// The bodies of the records that the tables lack, with their sequences.
        pub(crate) fn bodies(&self) -> io::Result<Vec<(u64, Vec<u8>)>> {
            let mut bytes =
                vec![0; usize::try_from(self.file.metadata()?.len()).unwrap_or(self.capacity)];
            self.file.read_exact_at(&mut bytes, 0)?;
            Ok((self.checkpointed_until..self.sequence)
                .zip(
                    self.find_records(&bytes, self.checkpointed_until)
                        .into_iter()
                        .map(|record| record.body.to_vec()),
                )
                .collect())
        }
    }

    fn open(path: &Path, sequence: u64) -> (Journal, Vec<Vec<u8>>) {
        Journal::open(path, KEY, sequence, SMALL, Faults::default()).unwrap()
    }

    fn folder() -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        (folder, path)
    }

    /// Appends these bodies, which must all fit.
    fn fill(journal: &mut Journal, bodies: &[&[u8]]) {
        for body in bodies {
            assert!(journal.append(body).unwrap());
        }
    }

    #[test]
    fn an_append_does_not_change_the_size_of_the_file() {
        let (_folder, path) = folder();
        let (mut journal, found) = open(&path, 1);
        assert!(found.is_empty() && path.metadata().unwrap().len() == SMALL as u64);
        assert!(journal.append(b"first").unwrap() && journal.append(&[1; 5000]).unwrap());
        assert_eq!(
            (
                path.metadata().unwrap().len(),
                journal.offset,
                journal.sequence()
            ),
            (SMALL as u64, 3 * PAGE, 3)
        );
    }

    #[test]
    fn what_does_not_fit_is_refused_and_leaves_nothing() {
        let (_folder, path) = folder();
        let (mut journal, _) = open(&path, 1);
        assert!(
            journal
                .append(&vec![1; SMALL / 2 - HEAD - 2 * PAGE])
                .unwrap()
        );
        assert!(!journal.append(&[2; PAGE]).unwrap());
        assert!(journal.append(b"fits").unwrap() && !journal.append(b"full").unwrap());
        assert_eq!(open(&path, 1).1.last().unwrap(), b"fits");
    }

    #[test]
    fn what_a_crash_left_of_a_record_is_never_whole_again() {
        let (_folder, path) = folder();
        let (mut journal, _) = open(&path, 1);
        fill(&mut journal, &[&[9; 5000]]);
        let mut end = [0; PAGE];
        journal.file.read_exact_at(&mut end, PAGE as u64).unwrap();
        // The crash has lost the second page, and came before the mark.
        journal
            .file
            .write_all_at(&[0; 2 * PAGE], PAGE as u64)
            .unwrap();
        assert!(open(&path, 1).1.is_empty());
        // Simulate a later record that ends alike and lacks its first page.
        journal.file.write_all_at(&end, PAGE as u64).unwrap();
        assert!(open(&path, 1).1.is_empty());
    }

    #[test]
    fn what_is_in_the_database_is_not_read_again() {
        let (_folder, path) = folder();
        let (mut journal, _) = open(&path, 1);
        fill(&mut journal, &[b"1", b"2", b"3"]);
        journal.restart();
        assert!(open(&path, 4).1.is_empty(), "older ones are left behind it");
        assert!(journal.append(b"4").unwrap());
        assert_eq!(open(&path, 4).1, [b"4"]);
    }

    #[test]
    fn one_half_is_written_while_the_database_takes_the_other() {
        let (_folder, path) = folder();
        let (mut journal, _) = open(&path, 1);
        fill(&mut journal, &[b"1", b"2"]);
        assert!(journal.switch_half() && journal.has_full_half());
        fill(&mut journal, &[b"3", &vec![4; SMALL / 2 - 3 * PAGE]]);
        assert!(
            !journal.switch_half(),
            "the database does not have the first half yet"
        );
        assert_eq!(open(&path, 1).1.len(), 4);
        journal.release(3);
        let sequences = |journal: &Journal| {
            journal
                .bodies()
                .unwrap()
                .into_iter()
                .map(|(sequence, _)| sequence)
                .collect::<Vec<_>>()
        };
        assert_eq!(sequences(&journal), [3, 4]);
        assert!(journal.switch_half());
        fill(&mut journal, &[b"5"]);
        assert_eq!(
            (sequences(&journal), open(&path, 3).1.len()),
            (vec![3, 4, 5], 3)
        );
        assert_eq!(
            Journal::open(&path, KEY, 1, SMALL, Faults::default())
                .unwrap_err()
                .kind(),
            io::ErrorKind::InvalidData,
            "it is older"
        );
        journal.restart();
        assert!(journal.is_empty() && open(&path, 6).1.is_empty());
    }

    #[test]
    fn a_record_of_another_key_is_none() {
        let (_folder, path) = folder();
        let (mut journal, _) = open(&path, 1);
        assert!(journal.append(b"whose?").unwrap());
        assert!(
            Journal::open(&path, [8; 32], 1, SMALL, Faults::default())
                .unwrap()
                .1
                .is_empty()
        );
    }

    #[test]
    fn damage_in_any_field_of_any_acknowledged_record_is_not_taken_for_a_torn_write() {
        for record in 0..3 {
            for field in [7, 11, 12, HEAD] {
                let (_folder, path) = folder();
                let (mut journal, _) = open(&path, 1);
                fill(&mut journal, &[b"1", b"2", b"3"]);
                assert_eq!(open(&path, 1).1.len(), 3, "an opening leaves the mark");
                journal
                    .file
                    .write_all_at(b"x", (record * PAGE + field) as u64)
                    .unwrap();
                assert_eq!(
                    Journal::open(&path, KEY, 1, SMALL, Faults::default())
                        .unwrap_err()
                        .kind(),
                    io::ErrorKind::InvalidData
                );
            }
        }
    }

    #[test]
    fn a_journal_that_is_newer_than_its_database_is_refused() {
        let (_folder, path) = folder();
        let (mut journal, _) = open(&path, 1);
        fill(&mut journal, &[b"1", b"2", b"3"]);
        journal.restart();
        fill(&mut journal, &[b"4"]);
        assert_eq!(open(&path, 4).1, [b"4"]);
        assert_eq!(
            open(&path, 3).1,
            [b"3", b"4"],
            "nothing is written over yet of what it lacks"
        );
        assert_eq!(
            Journal::open(&path, KEY, 2, SMALL, Faults::default())
                .unwrap_err()
                .kind(),
            io::ErrorKind::InvalidData
        );
    }

    proptest! {
        #![proptest_config(crate::fixture::cases(300))]
        /// Appends, restarts, turns, and crashes in the middle of an append, which leave any of its
        /// pages on disk. The next run continues behind what it found, or begins anew if the
        /// tables have it.
        #[test]
        fn a_start_reads_what_was_reported_and_at_most_one_more(
            runs in prop::collection::vec((any::<bool>(), prop::collection::vec((0..9000usize, 0..6u8), 0..16), 0..9000usize, any::<u8>()), 1..6),
        ) {
            let (_folder, path) = folder();
            let mut database = 1;
            let mut appended = Vec::new();
            for (goes_on, steps, torn, landed) in runs {
                let (mut journal, found) = open(&path, database);
                prop_assert!(found == appended || found.split_last().is_some_and(|(_, before)| before == appended));
                appended = found;
                if !goes_on {
                    database = journal.sequence();
                    journal.restart();
                    appended.clear();
                }
                // The database is about to have everything before this sequence.
                let mut checkpoint = None;
                for (length, step) in steps {
                    let body = vec![journal.sequence().to_be_bytes()[7]; length];
                    if step == 0 && journal.switch_half() {
                        checkpoint = Some(journal.sequence());
                    } else if step == 3 && checkpoint.is_some() {
                        // The database also takes what the other half begins with.
                        checkpoint = Some(journal.sequence());
                    } else if step == 1 && let Some(until) = checkpoint.take() {
                        journal.release(until);
                        appended.drain(..usize::try_from(until - database).unwrap());
                        database = until;
                    } else if step == 2 || !journal.append(&body).unwrap() {
                        database = journal.sequence();
                        journal.restart();
                        appended.clear();
                        checkpoint = None;
                    } else {
                        appended.push(body);
                    }
                    prop_assert!(journal.bodies().unwrap().into_iter().map(|(_, body)| body).eq(appended.iter().cloned()));
                }
                // The last append: some of its pages reach the disk, in any order.
                let before = std::fs::read(&path).unwrap();
                if journal.append(&vec![9; torn]).unwrap() {
                    let at = journal.offset - padded_length(torn);
                    let whole = std::fs::read(&path).unwrap()[at..journal.offset].to_vec();
                    // The crash comes before the mark.
                    journal.file.write_all_at(&before[journal.offset..][..PAGE], journal.offset as u64).unwrap();
                    for (n, page) in whole.chunks(PAGE).enumerate() {
                        let offset = at + n * PAGE;
                        let old = before.get(offset..offset + page.len()).map_or_else(|| vec![0; page.len()], <[u8]>::to_vec);
                        let bytes = if landed >> n & 1 == 1 { page } else { &old };
                        journal.file.write_all_at(bytes, offset as u64).unwrap();
                    }
                }
            }
            let (_, found) = open(&path, database);
            prop_assert!(found == appended || found.split_last().is_some_and(|(_, before)| before == appended));
        }
    }
}
