//! The journal is the write-ahead log (WAL). It holds commits that are durable but not yet
//! checkpointed into the database. Each commit is appended as one record, followed by one fsync.
//!
//! ```text
//! record   sequence number (8), length of the body (4), checksum (16), body, zero padding to the end of the block
//! mark     sequence number of the next record (8), zeros (4), checksum (16), zero padding to the end of the block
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
//!    ([`Journal::restart`], [`Journal::release`]). Each record starts a new block of 4 KiB, so an
//!    append never rewrites a block of an earlier record.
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
use std::path::Path;

use super::database::drop_page_cache;
use super::folder::faults::{Faults, Operation};

/// Bytes of a block: a page of memory, which the system writes whole.
const BLOCK: usize = 4096;
/// Bytes before the body of a record.
const HEAD: usize = 28;
/// Bytes of the file.
pub(super) const CAPACITY: usize = 16 << 20;
/// If the tables lack more bytes than this while they are taking some, a client's write might soon
/// wait: one half of the journal is full, and half of the other.
pub(super) const BEHIND: u64 = 12 << 20;

/// The journal of a folder, open for appending.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    key: [u8; 32],
    /// The sequence of the next record.
    sequence: u64,
    /// Where the next record goes; a multiple of [`BLOCK`].
    offset: usize,
    /// Where the half begins that is being written.
    start: usize,
    /// The first sequence of that half.
    turned: u64,
    /// The first sequence that the database does not have.
    first: u64,
    capacity: usize,
    faults: Faults,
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
        file.read_to_end(&mut bytes)?;
        if bytes.len() < capacity {
            faults.inject(&file, Operation::Resize)?;
            file.write_all(&vec![0; capacity - bytes.len()])?;
            faults.inject(&file, Operation::Sync)?;
            file.sync_all()?;
        }
        let mut journal = Self {
            file,
            key,
            sequence,
            offset: 0,
            start: 0,
            turned: sequence,
            first: sequence,
            capacity,
            faults,
        };
        let records = journal.chain(&bytes, sequence);
        journal.sequence += records.len() as u64;
        journal.expect_no_later_record(&bytes)?;
        journal.wipe_torn(&bytes, &records)?;
        if let Some((place, body)) = records.last() {
            journal.start = place / journal.half() * journal.half();
            journal.offset = place + blocks(body.len());
            let in_this_half = records.iter().rev().take_while(|(place, _)| {
                (journal.start..journal.start + journal.half()).contains(place)
            });
            journal.turned = journal.sequence - in_this_half.count() as u64;
        }
        Ok((journal, records.into_iter().map(|(_, body)| body).collect()))
    }

    /// The records from that sequence on, wherever it is in the file, each with its offset and its
    /// body. The next record follows directly, or begins one of the halves.
    fn chain(&self, bytes: &[u8], from: u64) -> Vec<(usize, Vec<u8>)> {
        let is_first = |offset: &usize| self.body_at(bytes, *offset, from..=from).is_some();
        let Some(mut offset) = (0..bytes.len()).step_by(BLOCK).find(is_first) else {
            return Vec::new();
        };
        let mut records = Vec::new();
        let mut sequence = from;
        loop {
            let places = [offset, 0, self.half()];
            let found = places
                .into_iter()
                .find_map(|place| Some((place, self.body_at(bytes, place, sequence..=sequence)?)));
            let Some((place, body)) = found else {
                return records;
            };
            records.push((place, body.to_vec()));
            offset = place + blocks(body.len());
            sequence += 1;
        }
    }

    fn half(&self) -> usize {
        self.capacity / 2
    }

    /// The body of the record at `offset`, if it is whole and has one of these sequences.
    fn body_at<'bytes>(
        &self,
        bytes: &'bytes [u8],
        offset: usize,
        sequences: std::ops::RangeInclusive<u64>,
    ) -> Option<&'bytes [u8]> {
        let (sequence, rest) = bytes.get(offset..)?.split_first_chunk::<8>()?;
        let (length, rest) = rest.split_first_chunk::<4>()?;
        let (checksum, rest) = rest.split_first_chunk::<16>()?;
        let sequence = u64::from_be_bytes(*sequence);
        let body = rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        (sequences.contains(&sequence) && self.checksum(sequence, body) == *checksum)
            .then_some(body)
    }

    fn checksum(&self, sequence: u64, body: &[u8]) -> [u8; 16] {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(&sequence.to_be_bytes()).update(body);
        let mut half = [0; 16];
        hasher.finalize_xof().fill(&mut half);
        half
    }

    /// The head of the mark for all records before `sequence`. It is no valid record, whose body
    /// would be empty.
    fn mark(&self, sequence: u64) -> Vec<u8> {
        [
            &sequence.to_be_bytes()[..],
            &[0; 4],
            &self.checksum(sequence, b"commit mark"),
        ]
        .concat()
    }

    /// The sequence of the mark at `offset`, if there is one.
    fn mark_at(&self, bytes: &[u8], offset: usize) -> Option<u64> {
        let head = bytes
            .get(offset..offset + HEAD)
            .filter(|head| head[8..12] == [0; 4])?;
        let sequence = u64::from_be_bytes(*head.first_chunk()?);
        (sequence > 0 && *head == self.mark(sequence)).then_some(sequence)
    }

    /// Fails if there is a record or a mark behind the last readable record. Each is written after
    /// all records before it are on disk, so nothing can follow a record that a crash cut. Either a
    /// record was damaged, or the database is older than its journal because it was restored
    /// without it.
    fn expect_no_later_record(&self, bytes: &[u8]) -> io::Result<()> {
        let later = self.sequence + 1..=u64::MAX;
        let is_later = |offset| {
            self.body_at(bytes, offset, later.clone()).is_some()
                || self
                    .mark_at(bytes, offset)
                    .is_some_and(|next| later.contains(&next))
        };
        if (0..bytes.len()).step_by(BLOCK).any(is_later) {
            Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the journal has a corrupt record, or the database is older than the journal",
            ))
        } else {
            Ok(())
        }
    }

    /// Wipes the first blocks that a crash left of the next record. Otherwise that record could
    /// become whole again: if a later one is written to the same place, ends alike, and a crash
    /// cuts only its first block.
    fn wipe_torn(&self, bytes: &[u8], records: &[(usize, Vec<u8>)]) -> io::Result<()> {
        let is_kept = |offset| {
            records
                .iter()
                .any(|(place, body)| (*place..place + blocks(body.len())).contains(&offset))
        };
        let next = self.sequence.to_be_bytes();
        let is_torn = |offset: &usize| {
            bytes
                .get(*offset..)
                .is_some_and(|rest| rest.starts_with(&next))
                && !is_kept(*offset)
                && self.mark_at(bytes, *offset).is_none()
        };
        let torn: Vec<_> = (0..bytes.len()).step_by(BLOCK).filter(is_torn).collect();
        torn.iter()
            .try_for_each(|offset| self.write(&[0; BLOCK], *offset))?;
        if torn.is_empty() { Ok(()) } else { self.sync() }
    }

    fn write(&self, bytes: &[u8], offset: usize) -> io::Result<()> {
        self.faults
            .inject(&self.file, Operation::Write(offset as u64, bytes))?;
        self.file.write_all_at(bytes, offset as u64)
    }

    fn sync(&self) -> io::Result<()> {
        self.faults.inject(&self.file, Operation::Sync)?;
        self.file.sync_data()
    }

    /// Appends a record durably. Returns false, and writes nothing, if there is no room for it and
    /// its mark.
    pub(super) fn append(&mut self, body: &[u8]) -> io::Result<bool> {
        let Ok(length) = u32::try_from(body.len()) else {
            return Ok(false);
        };
        let size = blocks(body.len());
        if self.offset + size + BLOCK > self.start + self.half() {
            return Ok(false);
        }
        let mut record = Vec::with_capacity(size);
        record.extend_from_slice(&self.sequence.to_be_bytes());
        record.extend_from_slice(&length.to_be_bytes());
        record.extend_from_slice(&self.checksum(self.sequence, body));
        record.extend_from_slice(body);
        record.resize(size, 0);
        self.write(&record, self.offset)?;
        self.sync()?;
        self.offset += size;
        self.sequence += 1;
        let mut mark = self.mark(self.sequence);
        mark.resize(BLOCK, 0);
        self.write(&mark, self.offset)?;
        Ok(true)
    }

    /// Continues in the other half. Returns false if the database does not have all records of that
    /// half yet.
    pub(super) fn turn(&mut self) -> bool {
        if self.first < self.turned {
            return false;
        }
        self.start = self.half() - self.start;
        (self.offset, self.turned) = (self.start, self.sequence);
        true
    }

    /// Notes that everything before `sequence` is durable in the database. Its half may be
    /// overwritten.
    pub(super) fn release(&mut self, sequence: u64) {
        self.first = self.first.max(sequence);
    }

    /// Notes that everything appended so far is durable in the database. The next records overwrite
    /// it.
    pub(super) fn restart(&mut self) {
        (self.offset, self.start) = (0, 0);
        (self.turned, self.first) = (self.sequence, self.sequence);
    }

    /// The sequence of the next record. Before a restart the database must have all records before
    /// it.
    pub(super) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Whether the half that is not being written has records that the tables lack.
    pub(super) fn has_full_half(&self) -> bool {
        self.first < self.turned
    }

    /// Whether the database has every record.
    pub(super) fn is_empty(&self) -> bool {
        self.first == self.sequence
    }
}

/// The length of a record in whole blocks, in bytes.
fn blocks(body: usize) -> usize {
    (HEAD + body).next_multiple_of(BLOCK)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use proptest::prelude::*;

    use super::*;

    const KEY: [u8; 32] = [7; 32];
    const SMALL: usize = 16 * BLOCK;

    impl Journal {
        /// The bodies of the records that the tables lack, with their sequences.
        pub(crate) fn bodies(&self) -> io::Result<Vec<(u64, Vec<u8>)>> {
            let mut bytes =
                vec![0; usize::try_from(self.file.metadata()?.len()).unwrap_or(self.capacity)];
            self.file.read_exact_at(&mut bytes, 0)?;
            Ok((self.first..self.sequence)
                .zip(
                    self.chain(&bytes, self.first)
                        .into_iter()
                        .map(|(_, body)| body),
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
            (SMALL as u64, 3 * BLOCK, 3)
        );
    }

    #[test]
    fn what_does_not_fit_is_refused_and_leaves_nothing() {
        let (_folder, path) = folder();
        let (mut journal, _) = open(&path, 1);
        assert!(
            journal
                .append(&vec![1; SMALL / 2 - HEAD - 2 * BLOCK])
                .unwrap()
        );
        assert!(!journal.append(&[2; BLOCK]).unwrap());
        assert!(journal.append(b"fits").unwrap() && !journal.append(b"full").unwrap());
        assert_eq!(open(&path, 1).1.last().unwrap(), b"fits");
    }

    #[test]
    fn what_a_crash_left_of_a_record_is_never_whole_again() {
        let (_folder, path) = folder();
        let (mut journal, _) = open(&path, 1);
        fill(&mut journal, &[&[9; 5000]]);
        let mut end = [0; BLOCK];
        journal.file.read_exact_at(&mut end, BLOCK as u64).unwrap();
        // The crash has lost the second block, and came before the mark.
        journal
            .file
            .write_all_at(&[0; 2 * BLOCK], BLOCK as u64)
            .unwrap();
        assert!(open(&path, 1).1.is_empty());
        // Simulate a later record that ends alike and lacks its first block.
        journal.file.write_all_at(&end, BLOCK as u64).unwrap();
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
        assert!(journal.turn() && journal.has_full_half());
        fill(&mut journal, &[b"3", &vec![4; SMALL / 2 - 3 * BLOCK]]);
        assert!(
            !journal.turn(),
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
        assert!(journal.turn());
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
                    .write_all_at(b"x", (record * BLOCK + field) as u64)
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
        /// blocks on disk. The next run continues behind what it found, or begins anew if the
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
                    if step == 0 && journal.turn() {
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
                // The last append: some of its blocks reach the disk, in any order.
                let before = std::fs::read(&path).unwrap();
                if journal.append(&vec![9; torn]).unwrap() {
                    let at = journal.offset - blocks(torn);
                    let whole = std::fs::read(&path).unwrap()[at..journal.offset].to_vec();
                    // The crash comes before the mark.
                    journal.file.write_all_at(&before[journal.offset..][..BLOCK], journal.offset as u64).unwrap();
                    for (n, block) in whole.chunks(BLOCK).enumerate() {
                        let offset = at + n * BLOCK;
                        let old = before.get(offset..offset + block.len()).map_or_else(|| vec![0; block.len()], <[u8]>::to_vec);
                        let bytes = if landed >> n & 1 == 1 { block } else { &old };
                        journal.file.write_all_at(bytes, offset as u64).unwrap();
                    }
                }
            }
            let (_, found) = open(&path, database);
            prop_assert!(found == appended || found.split_last().is_some_and(|(_, before)| before == appended));
        }
    }
}
