//! Gives the free pages of the database back to the file system, by punching holes into its file (a
//! *trim*).
//!
//! redb reuses free pages, but only for rows, and its compaction excludes all readers for as long
//! as it runs. A trim runs beside readers and the writer, and needs no room on the disk. It marks
//! and sweeps the pages of the file:
//!
//! 1. From the beginning of a trim, every page is marked before the database writes it.
//! 2. After a checkpoint, redb checks the integrity of that commit through a second handle, and
//!    every page that it reads is marked. The check verifies every page, so it reads all that a
//!    reader or a recovery needs.
//! 3. When the readers of earlier commits have finished, the pages without a mark become holes.
//! 4. No hole is punched if the check fails, or after the database was closed.
//!
//! The file keeps its length, and its rows stay where they are.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use gossip_cdn_platform::file;
use gossip_cdn_protocol::StoreError;
use parking_lot::{Mutex, MutexGuard};
use redb::{BackendError, Builder, Error, StorageBackend};
use tokio::time::{Instant, sleep};

use super::overlay::Overlay;
use crate::folder::punch_hole;
use crate::writer::queue::Request;
use crate::{INLINE_MAX, Shared, Store, tables};

/// Bytes of a page.
const PAGE: u64 = super::checked::PAGE as u64;
/// Most pages that are swept at once. A checkpoint waits meanwhile.
const SWEPT_AT_ONCE: u64 = 4096;
/// No trim runs for fewer freed bytes than this.
const MIN_FREED: u64 = 2 << 20;
/// Unless the disk is nearly full, a trim waits until this fraction of the database is free,
/// because it reads the rest.
const WORTHWHILE: u64 = 8;
/// How often to look whether a trim is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often to look whether the readers of earlier commits have finished.
const READER_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause after a trim is so many times as long as the trim.
const PAUSE_FACTOR: u32 = 4;
/// The pause after a trim that failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long a write waits for a trim; well below the timeouts of clients.
const WAIT_LIMIT: Duration = Duration::from_secs(20);
/// About what a record takes with its indexes, in bytes.
const RECORD_BYTES: u64 = 1 << 10;

/// The pages that the running trim must keep, one bit for each; `None` if no trim may go on.
#[derive(Debug, Clone, Default)]
pub(crate) struct Marks(Arc<Mutex<Option<Vec<u64>>>>);

impl Marks {
    /// Marks the pages that `length` bytes at `offset` touch. Returns false, and marks nothing, if
    /// no trim is running.
    pub(super) fn mark(&self, offset: u64, length: usize) -> bool {
        let Some(bitmap) = &mut *self.0.lock() else {
            return false;
        };
        let end = offset + length as u64;
        for page in offset / PAGE..end.div_ceil(PAGE) {
            let (word, mask) = bit_of(page);
            if word >= bitmap.len() {
                bitmap.resize(word + 1, 0);
            }
            bitmap[word] |= mask;
        }
        true
    }

    /// Begins a trim, in which no page is marked yet.
    fn begin(&self) {
        *self.0.lock() = Some(Vec::new());
    }

    /// Ends the running trim. It punches no hole after this returns.
    pub(crate) fn cancel(&self) {
        *self.0.lock() = None;
    }

    fn is_cancelled(&self) -> bool {
        self.0.lock().is_none()
    }

    /// Returns how many bytes the marked pages have.
    fn marked_bytes(&self) -> u64 {
        let marks = self.0.lock();
        let words = marks.iter().flatten();
        words.map(|word| u64::from(word.count_ones()) * PAGE).sum()
    }

    /// Returns the ranges of bytes that the marked ones among `pages` cover.
    fn marked_ranges(&self, pages: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        let marks = self.0.lock();
        let bitmap = marks.as_ref().ok_or_else(cancelled)?;
        Ok(byte_ranges(pages.filter(|page| is_marked(bitmap, *page))))
    }

    /// Punches holes for those of `pages` that are not marked as in use, which returns their space
    /// to the file system. The lock keeps the database from writing them meanwhile.
    fn sweep(&self, file: &File, pages: Range<u64>) -> io::Result<()> {
        let marks = self.0.lock();
        let bitmap = marks.as_ref().ok_or_else(cancelled)?;
        let unmarked = pages.filter(|page| !is_marked(bitmap, *page));
        for range in byte_ranges(unmarked) {
            punch_hole(file, range.start, range.end - range.start)?;
        }
        // Otherwise the next sweep could take the lock again before a waiting checkpoint wakes up.
        MutexGuard::unlock_fair(marks);
        Ok(())
    }
}

/// Converts ascending page numbers into ranges of bytes. Adjacent pages share one range.
fn byte_ranges(pages: impl Iterator<Item = u64>) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for page in pages {
        let start = page * PAGE;
        match ranges.last_mut() {
            Some(last) if last.end == start => last.end += PAGE,
            Some(_) | None => ranges.push(start..start + PAGE),
        }
    }
    ranges
}

fn is_marked(bitmap: &[u64], page: u64) -> bool {
    let (word, mask) = bit_of(page);
    bitmap.get(word).is_some_and(|bits| bits & mask != 0)
}

/// Returns where a bitmap has the bit of a page: the index of a word, and a mask for that word.
fn bit_of(page: u64) -> (usize, u64) {
    let word = usize::try_from(page / 64).expect("a bit for each page of a file fits into memory");
    (word, 1 << (page % 64))
}

fn cancelled() -> io::Error {
    io::Error::other("the database was closed")
}

/// One commit of the database, for a second handle. It marks what is read.
#[derive(Debug)]
struct Marking {
    overlay: Overlay,
    marks: Marks,
    /// The pages that were read. Unlike `marks`, this lacks those that later commits have written.
    read: Marks,
}

impl StorageBackend for Marking {
    fn len(&self) -> Result<u64, BackendError> {
        self.overlay.len()
    }

    /// Marks the pages, and reads them. Fails if the trim was cancelled.
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let is_trim_running = self.marks.mark(offset, out.len());
        if !is_trim_running {
            return Err(cancelled().into());
        }
        self.read.mark(offset, out.len());
        self.overlay.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.overlay.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.overlay.write(offset, data)
    }
}

impl Store {
    /// Returns whether the database is about to give free pages back to a nearly full disk.
    pub fn expects_trim(&self) -> bool {
        self.shared.expects_trim()
    }
}

impl Shared {
    /// Waits until `bytes` of blocks fit into the data folder, but only while a trim is expected,
    /// and at most for [`WAIT_LIMIT`]. The bytes may still not fit afterwards.
    pub(crate) async fn await_trim(&self, bytes: u64) -> io::Result<()> {
        let began = Instant::now();
        while self.expects_trim() && !self.room_for(bytes)? && began.elapsed() < WAIT_LIMIT {
            sleep(POLL_INTERVAL / 10).await;
        }
        Ok(())
    }

    /// Returns whether a trim is running, or is due because the disk is nearly full.
    pub(crate) fn expects_trim(&self) -> bool {
        match *self.trimmer.lock() {
            TrimmerState::Absent => false,
            TrimmerState::Idle => {
                self.freed.load(Ordering::Relaxed) >= MIN_FREED && self.is_nearly_full()
            }
            TrimmerState::Trimming => true,
        }
    }
}

/// What the [`Trimmer`] of a store is doing.
#[derive(Clone, Copy, Default)]
pub(crate) enum TrimmerState {
    /// None runs, or its last trim has failed.
    #[default]
    Absent,
    Idle,
    Trimming,
}

/// Trims the database whenever small blocks and tombstones have freed enough of it. A store has
/// at most one.
pub struct Trimmer {
    store: Store,
    /// The bytes on the disk that the last trim has left, without those written during it.
    trimmed_size: Option<u64>,
    /// The store's count of commits at the previous poll.
    commits_at_last_poll: u64,
}

impl Trimmer {
    /// Returns the trimmer of that store.
    pub fn new(store: Store) -> Self {
        Self {
            store,
            trimmed_size: None,
            commits_at_last_poll: 0,
        }
    }

    /// Trims the database whenever a trim is due. Runs until its runtime ends, or until the file
    /// system turns out not to support holes.
    pub async fn run(mut self) {
        let shared = &self.store.shared;
        if let Ok(freed) = shared.run_reading(|shared| freed_earlier(shared)).await {
            shared.freed.fetch_add(freed, Ordering::Relaxed);
        }

        *shared.trimmer.lock() = TrimmerState::Idle;
        loop {
            sleep(POLL_INTERVAL).await;
            if !self.is_due() {
                continue;
            }
            let begun = Instant::now();
            match self.trim().await {
                Ok(true) => sleep(begun.elapsed() * PAUSE_FACTOR).await,
                Ok(false) => {
                    tracing::warn!(
                        "the file system has no sparse files: only small files can reuse the room \
                     of deleted small files"
                    );
                    return;
                }
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "cannot give the free pages of the database back to the file system; \
                         trying again later"
                    );
                    sleep(RETRY_DELAY.max(begun.elapsed() * PAUSE_FACTOR)).await;
                }
            }
        }
    }

    /// Returns whether enough of the database has been freed for a trim to be worthwhile. Call it
    /// once for each poll.
    fn is_due(&mut self) -> bool {
        let shared = &self.store.shared;
        let commits = shared.commits.load(Ordering::Relaxed);
        let is_idle = commits == self.commits_at_last_poll;
        self.commits_at_last_poll = commits;

        let freed = shared.freed.load(Ordering::Relaxed);
        if freed < MIN_FREED || self.store.degraded().is_some() {
            return false;
        }
        if shared.is_nearly_full() {
            return true;
        }
        let Ok(allocated) = allocated_bytes(shared) else {
            return false;
        };
        // A checkpoint copies every page that it changes, so scattered deletes free many more bytes
        // than their rows had. In a busy store, the next checkpoint would fill those holes again.
        let growth = match self.trimmed_size {
            Some(size) if is_idle => allocated.saturating_sub(size),
            Some(_) | None => 0,
        };
        freed + growth >= allocated / WORTHWHILE
    }

    /// Runs one trim, which returns the free pages of the database to the file system. Returns
    /// false if the file system cannot punch holes.
    async fn trim(&mut self) -> Result<bool, StoreError> {
        let shared = &self.store.shared;
        *shared.trimmer.lock() = TrimmerState::Trimming;
        let freed = shared.freed.swap(0, Ordering::Relaxed);
        let result = mark_and_sweep(shared).await;
        shared.database.marks.cancel();
        if let Ok(size) = result {
            self.trimmed_size = size;
        }
        let result = result.map(|size| size.is_some());
        *shared.trimmer.lock() = if result == Ok(true) {
            TrimmerState::Idle
        } else {
            TrimmerState::Absent
        };
        if result.is_err() {
            // These bytes still wait for a trim.
            shared.freed.fetch_add(freed, Ordering::Relaxed);
        }
        result
    }
}

/// Marks the pages that are in use, and punches holes for the others. Returns the bytes that are
/// left on the disk, without those written meanwhile, or `None` if the file system has no holes.
async fn mark_and_sweep(shared: &Arc<Shared>) -> Result<Option<u64>, StoreError> {
    // This commit frees the pages of the latest deletes, and keeps the next one small.
    shared.queue.ask(Request::Checkpoint).await?;
    shared.database.marks.begin();
    // From here on, every page that is written gets a mark. After this second commit, each page
    // that was written earlier is either free or part of a durable commit, whose pages
    // `mark_last_commit` marks.
    shared.queue.ask(Request::Checkpoint).await?;

    let MarkedCommit { length, used } = shared
        .run_reading(|shared| mark_last_commit(shared))
        .await?;

    // A reader of an earlier commit may still need pages that have no mark.
    let readers = shared.recent.current_readers();
    while readers.strong_count() > 0 && !shared.database.marks.is_cancelled() {
        sleep(READER_POLL_INTERVAL).await;
    }
    let finish = move |shared: &Arc<Shared>| {
        if !sweep(shared, length)? {
            return Ok(None);
        }
        // More than `used` may be left, because a file system with large blocks has no small holes.
        let allocated = allocated_bytes(shared)?;
        let written = shared.database.marks.marked_bytes().saturating_sub(used);
        Ok(Some(allocated.saturating_sub(written)))
    };
    shared.run_reading(finish).await
}

/// Returns the bytes that the database takes on the disk, not counting its holes.
fn allocated_bytes(shared: &Shared) -> io::Result<u64> {
    file::allocated_bytes(&shared.folder.database())
}

/// Estimates how many bytes were freed, but not trimmed, before this start: those that the database
/// takes on the disk, less those that its records and small blocks need.
fn freed_earlier(shared: &Shared) -> Result<u64, Error> {
    let usage = shared.usage.lock().clone();
    let mut used = (usage.live_blobs + usage.tombstones) * RECORD_BYTES;
    for row in shared.view()?.range(tables::BLOCKS, ..)? {
        let (_hash, value) = row?;
        let size = value.value();
        if size <= INLINE_MAX as u64 {
            let overhead = size.min(RECORD_BYTES);
            used += size + overhead;
        }
    }
    Ok(allocated_bytes(shared)?.saturating_sub(used))
}

/// The sizes of a commit whose pages are marked, in bytes.
struct MarkedCommit {
    /// The length of the file.
    length: u64,
    /// The size of the pages that belong to the commit.
    used: u64,
}

/// Marks every page of the last commit.
fn mark_last_commit(shared: &Shared) -> Result<MarkedCommit, Error> {
    let database = &shared.database;

    // Freeze the last commit. The reader keeps later commits from reusing the pages of the tables.
    // It does not protect the header and redb's own bookkeeping. But those were written, and so
    // marked, since the trim began. So all marked pages are copied into memory before the next
    // commit can start.
    let no_checkpoint = database.checkpoint.lock();
    let no_commit = database.begin_write()?;
    let _reader = database.begin_read()?;
    let overlay = Overlay::open(&shared.folder.database())?;
    let length = overlay.len()?;
    for range in database.marks.marked_ranges(0..length / PAGE)? {
        let mut bytes =
            vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
        overlay.read(range.start, &mut bytes)?;
        overlay.write(range.start, &bytes)?;
    }
    no_commit.abort()?;
    drop(no_checkpoint);

    // The integrity check reads every page of the frozen commit, and this backend marks them.
    let read = Marks::default();
    read.begin();
    let backend = Marking {
        overlay,
        marks: database.marks.clone(),
        read: read.clone(),
    };
    let mut frozen = Builder::new()
        .set_cache_size(1 << 20)
        .create_with_backend(backend)?;
    if !frozen.check_integrity()? {
        return Err(Error::Corrupted(
            "the database fails its integrity check".to_owned(),
        ));
    }
    let used = read.marked_bytes();
    Ok(MarkedCommit { length, used })
}

/// Punches holes for the unmarked pages in the first `length` bytes of the database. No reader of
/// an earlier commit may be left. Returns false if the file system cannot punch holes.
fn sweep(shared: &Shared, length: u64) -> io::Result<bool> {
    let marks = &shared.database.marks;
    let file = OpenOptions::new()
        .write(true)
        .open(shared.folder.database())?;
    let page_count = length / PAGE;
    let mut start = 0;
    while start < page_count {
        let end = page_count.min(start + SWEPT_AT_ONCE);
        match marks.sweep(&file, start..end) {
            Ok(()) => start = end,
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;
    use std::pin::pin;

    use futures_util::future::join;
    use gossip_cdn_protocol::{Content, ContentHash, Record};

    use super::*;
    use crate::fixture::{Fixture, blob, content, copy_dir, noise, write};

    const SIZE: usize = 60_000;

    async fn put(fixture: &Fixture, n: u8, seed: u8) {
        let bytes = noise(SIZE, seed);
        let known = fixture
            .store
            .blob(blob(n.into()))
            .unwrap()
            .unwrap_or_default();
        let _stored = fixture.upload(&bytes).await;
        fixture
            .persist(&[(blob(n.into()), &write(&known, 1, 5, content(&bytes, None)))])
            .await;
    }

    async fn checkpoint(fixture: &Fixture) {
        fixture
            .store
            .shared
            .queue
            .ask(Request::Checkpoint)
            .await
            .unwrap();
    }

    /// A store whose tables have 100 small blocks.
    async fn filled() -> (Fixture, Trimmer) {
        let fixture = Fixture::new();
        for n in 0..100 {
            put(&fixture, n, n).await;
        }
        checkpoint(&fixture).await;
        let trimmer = Trimmer::new(fixture.store.clone());
        (fixture, trimmer)
    }

    /// Deletes all but every tenth blob.
    async fn thin_out(fixture: &Fixture) {
        let deleted = write(
            &write(&Record::default(), 1, 5, Content::Tombstone),
            1,
            6,
            Content::Tombstone,
        );
        fixture
            .persist(&Vec::from_iter(
                (0..100).filter(|n| n % 10 > 0).map(|n| (blob(n), &deleted)),
            ))
            .await;
    }

    /// Checks the blocks with these seeds, and every page of the database, as a power cut would
    /// leave them.
    fn assert_intact(fixture: &Fixture, seeds: impl Iterator<Item = u8>) {
        let crashed = fixture.after_a_crash();
        let copy = tempfile::tempdir().unwrap();
        for bytes in seeds.map(|seed| noise(SIZE, seed)) {
            assert!(
                [fixture, &crashed]
                    .iter()
                    .all(|store| store.bytes(ContentHash::of(&bytes)).as_ref() == Some(&bytes))
            );
        }
        copy_dir(fixture.dir(), copy.path());
        assert!(
            redb::Database::open(copy.path().join("store.redb"))
                .unwrap()
                .check_integrity()
                .unwrap()
        );
    }

    #[tokio::test]
    async fn the_room_of_deleted_blocks_comes_back_and_the_others_stay() {
        let (fixture, mut trimmer) = filled().await;
        let full = allocated_bytes(&fixture.store.shared).unwrap();
        assert!(!trimmer.is_due() && freed_earlier(&fixture.store.shared).unwrap() < MIN_FREED);
        thin_out(&fixture).await;
        assert!(trimmer.is_due() && freed_earlier(&fixture.store.shared).unwrap() > MIN_FREED);
        assert_eq!(trimmer.trim().await, Ok(true));
        let left = allocated_bytes(&fixture.store.shared).unwrap();
        assert!(left < full / 4 && !trimmer.is_due(), "{left} of {full}");
        assert_intact(&fixture, (0..100).step_by(10));
    }

    #[tokio::test]
    async fn pages_that_were_freed_by_rewrites_come_back_when_the_store_is_idle() {
        let (fixture, mut trimmer) = filled().await;
        let full = allocated_bytes(&fixture.store.shared).unwrap();

        // The reader makes the trim wait, and keeps the old pages from being reused. Overwrites do
        // not count as freed.
        let view = fixture.store.shared.view().unwrap();
        let overwrite = async {
            while fixture.store.shared.database.marks.is_cancelled() {
                sleep(READER_POLL_INTERVAL).await;
            }
            for first_seed in [100, 0, 100, 0] {
                for n in 0..100 {
                    put(&fixture, n, first_seed + n).await;
                }
                checkpoint(&fixture).await;
            }
            drop(view);
        };
        put(&fixture, 0, 200).await;
        assert_eq!(join(trimmer.trim(), overwrite).await.0, Ok(true));
        assert!(!trimmer.is_due() && !trimmer.is_due());

        // These bytes are far less than an eighth of the file.
        for n in 0..36 {
            let known = fixture.store.blob(blob(n)).unwrap().unwrap();
            let deleted = write(&known, 1, 6, Content::Tombstone);
            fixture.persist(&[(blob(n), &deleted)]).await;
        }
        assert!(!trimmer.is_due(), "the writes may go on");
        assert!(trimmer.is_due());
        assert_eq!(trimmer.trim().await, Ok(true));
        let left = allocated_bytes(&fixture.store.shared).unwrap();
        assert!(left < full, "{left} of {full}");
        assert_intact(&fixture, 36..100);
    }

    #[tokio::test]
    async fn a_reader_of_an_earlier_commit_and_later_commits_lose_nothing() {
        let (fixture, mut trimmer) = filled().await;
        let view = fixture.store.shared.view().unwrap();
        thin_out(&fixture).await;
        let mut trim = pin!(trimmer.trim());
        assert!(
            tokio::time::timeout(Duration::from_millis(500), &mut trim)
                .await
                .is_err(),
            "it waits for the reader"
        );
        for bytes in (0..100).map(|seed| noise(SIZE, seed)) {
            assert!(
                tables::inline::get(&view, ContentHash::of(&bytes))
                    .unwrap()
                    .unwrap()
                    == bytes
            );
        }
        // These take pages that are free in the commit that was checked.
        for n in 100..110 {
            put(&fixture, n, n).await;
            checkpoint(&fixture).await;
        }
        drop(view);
        assert_eq!(trim.await, Ok(true));
        assert_intact(&fixture, (0..100).step_by(10).chain(100..110));
    }

    #[tokio::test]
    async fn trims_succeed_while_commits_go_on() {
        let (fixture, mut trimmer) = filled().await;
        let is_over = std::cell::Cell::new(false);
        let overwrite = async {
            for seed in 100..160 {
                put(&fixture, seed - 100, seed).await;
                checkpoint(&fixture).await;
            }
            is_over.set(true);
        };
        let trim = async {
            while !is_over.get() {
                assert_eq!(trimmer.trim().await, Ok(true));
            }
        };
        join(overwrite, trim).await;
        assert_intact(&fixture, 60..160);
    }

    #[tokio::test]
    async fn a_damaged_database_is_not_trimmed() {
        let (fixture, mut trimmer) = filled().await;
        thin_out(&fixture).await;
        checkpoint(&fixture).await;
        let path = fixture.store.shared.folder.database();
        let kept = noise(64, 10);
        let at = std::fs::read(&path)
            .unwrap()
            .windows(kept.len())
            .position(|bytes| bytes == kept)
            .unwrap();
        OpenOptions::new()
            .write(true)
            .open(path)
            .unwrap()
            .write_all_at(b"damaged", at as u64)
            .unwrap();
        let before = allocated_bytes(&fixture.store.shared).unwrap();
        assert!(trimmer.trim().await.is_err());
        assert!(allocated_bytes(&fixture.store.shared).unwrap() > before / 2 && trimmer.is_due());
    }
}
