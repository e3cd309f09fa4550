//! Gives the free pages of the database back to the file system, by punching holes into its file (a
//! *trim*).
//!
//! redb reuses free pages, but only for rows, and its compaction excludes all readers for as long
//! as it runs. A trim runs beside readers and the writer, and needs no room on the disk. It marks
//! and sweeps the blocks of the file:
//!
//! 1. From the beginning of a trim, every block is marked before the database writes it.
//! 2. After a checkpoint, redb checks the integrity of that commit through a second handle, and
//!    every block that it reads is marked. The check verifies every page, so it reads all that a
//!    reader or a recovery needs.
//! 3. When the readers of earlier commits have finished, the blocks without a mark become holes.
//! 4. No hole is punched if the check fails, or after the database was closed.
//!
//! The file keeps its length, and its rows stay where they are.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use gossip_cdn_protocol::StoreError;
use parking_lot::Mutex;
use redb::{Builder, Error, StorageBackend};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::overlay::Overlay;
use crate::folder::punch_hole;
use crate::writer::queue::Request;
use crate::{INLINE_MAX, Shared, Store, reading, tables};

/// Bytes of a block: the smallest page of the database.
const BLOCK: u64 = super::checked::BLOCK as u64;
/// Most blocks that are swept at once. A checkpoint waits meanwhile.
const SWEPT_AT_ONCE: u64 = 4096;
/// No trim runs for fewer freed bytes than this.
const LEAST: u64 = 2 << 20;
/// Unless the disk is nearly full, a trim waits until this fraction of the database is free,
/// because it reads the rest.
const WORTHWHILE: u64 = 8;
/// How often to look whether a trim is due.
const LOOK: Duration = Duration::from_secs(1);
/// The pause after a trim is so many times as long as the trim.
const REST: u32 = 4;
/// The pause after a trim that failed.
const AGAIN: Duration = Duration::from_secs(10);
/// About what a record takes with its indexes, in bytes.
const RECORD: u64 = 1 << 10;

/// The blocks that the running trim must keep, one bit for each; `None` if no trim may go on.
#[derive(Debug, Clone, Default)]
pub(crate) struct Marks(Arc<Mutex<Option<Vec<u64>>>>);

impl Marks {
    /// Marks the blocks of those bytes. Returns whether a trim is running.
    pub(super) fn mark(&self, offset: u64, length: usize) -> bool {
        let Some(words) = &mut *self.0.lock() else {
            return false;
        };
        for (word, bit) in (offset / BLOCK..(offset + length as u64).div_ceil(BLOCK)).map(place) {
            words.resize(words.len().max(word + 1), 0);
            words[word] |= bit;
        }
        true
    }

    /// Ends the running trim. It punches no hole after this returns.
    pub(crate) fn cancel(&self) {
        *self.0.lock() = None;
    }

    fn is_cancelled(&self) -> bool {
        self.0.lock().is_none()
    }

    /// Punches holes for those of `blocks` that have no mark. The lock keeps the database from
    /// writing them meanwhile.
    fn sweep(&self, file: &File, blocks: Range<u64>) -> io::Result<()> {
        let marks = self.0.lock();
        runs(marks.as_ref().ok_or_else(cancelled)?, blocks, false)
            .into_iter()
            .try_for_each(|run| punch_hole(file, run.start, run.end - run.start))
    }
}

/// The ranges of bytes in which `blocks` have a mark, or have none.
fn runs(words: &[u64], blocks: Range<u64>, is_marked: bool) -> Vec<Range<u64>> {
    let has_mark = |(word, bit): (usize, u64)| words.get(word).is_some_and(|word| word & bit > 0);
    let found: Vec<u64> = blocks
        .filter(|block| has_mark(place(*block)) == is_marked)
        .collect();
    found
        .chunk_by(|one, next| one + 1 == *next)
        .map(|run| run[0] * BLOCK..(run[0] + run.len() as u64) * BLOCK)
        .collect()
}

/// The word and the bit of a block.
fn place(block: u64) -> (usize, u64) {
    (
        usize::try_from(block / 64).expect("a bit for each block of a file fits into memory"),
        1 << (block % 64),
    )
}

fn cancelled() -> io::Error {
    io::Error::other("the database was closed")
}

/// One commit of the database, for a second handle. It marks what is read.
#[derive(Debug)]
struct Marking {
    overlay: Overlay,
    marks: Marks,
}

impl StorageBackend for Marking {
    fn len(&self) -> io::Result<u64> {
        self.overlay.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if self.marks.mark(offset, out.len()) {
            self.overlay.read(offset, out)
        } else {
            Err(cancelled())
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.overlay.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.overlay.write(offset, data)
    }
}

/// Trims the database whenever small blocks and tombstones have freed enough of it. A store has
/// at most one.
pub struct Trimmer {
    store: Store,
}

impl Trimmer {
    /// The trimmer of that store.
    pub fn new(store: Store) -> Self {
        Self { store }
    }

    /// Runs until its runtime ends, or until the file system turns out to have no holes.
    pub async fn run(mut self) {
        let shared = Arc::clone(&self.store.shared);
        if let Ok(Ok(freed)) = spawn_blocking(move || reading(|| freed_earlier(&shared))).await {
            self.store.shared.freed.fetch_add(freed, Ordering::Relaxed);
        }
        loop {
            sleep(LOOK).await;
            if !self.is_due() {
                continue;
            }
            let begun = Instant::now();
            match self.trim().await {
                Ok(true) => sleep(begun.elapsed() * REST).await,
                Ok(false) => {
                    return tracing::warn!(
                        "the file system has no sparse files: only small files can reuse the room \
                         of deleted small files"
                    );
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot give the free pages of the database back to the file system; trying again later");
                    sleep(AGAIN.max(begun.elapsed() * REST)).await;
                }
            }
        }
    }

    fn is_due(&self) -> bool {
        let shared = &self.store.shared;
        let freed = shared.freed.load(Ordering::Relaxed);
        let is_worthwhile = || {
            shared.is_nearly_full()
                || on_disk(shared).is_ok_and(|bytes| freed >= bytes / WORTHWHILE)
        };
        freed >= LEAST && self.store.degraded().is_none() && is_worthwhile()
    }

    /// Runs one trim. Returns false if the file system cannot punch holes.
    async fn trim(&mut self) -> Result<bool, StoreError> {
        let shared = &self.store.shared;
        let marks = &self.store.shared.database.marks;
        let freed = shared.freed.swap(0, Ordering::Relaxed);
        let trim = async {
            // This commit frees the pages of the latest deletes, and keeps the next one small.
            shared.queue.ask(Request::Checkpoint).await?;
            *marks.0.lock() = Some(Vec::new());
            // After this commit, whatever the database wrote without a mark is either part of a
            // durable commit or free.
            shared.queue.ask(Request::Checkpoint).await?;
            let shared = Arc::clone(shared);
            let trim = move || reading(|| Ok(sweep(&shared, mark_last_commit(&shared)?)?));
            spawn_blocking(trim)
                .await
                .map_err(|error| StoreError(error.to_string()))?
        };
        let result = trim.await;
        marks.cancel();
        result.inspect_err(|_| _ = shared.freed.fetch_add(freed, Ordering::Relaxed))
    }
}

/// The bytes that the database takes on the disk.
fn on_disk(shared: &Shared) -> io::Result<u64> {
    Ok(shared
        .folder
        .database()
        .metadata()?
        .blocks()
        .saturating_mul(512))
}

/// Estimates how many bytes were freed, but not trimmed, before this start.
fn freed_earlier(shared: &Shared) -> Result<u64, Error> {
    let usage = shared.usage.lock().clone();
    let mut used = (usage.live_blobs + usage.tombstones) * RECORD;
    for row in shared.view()?.range(tables::BLOCKS, ..)? {
        used += Some(row?.1.value())
            .filter(|size| *size <= INLINE_MAX as u64)
            .map_or(0, |size| size + size.min(RECORD));
    }
    Ok(on_disk(shared)?.saturating_sub(used))
}

/// Marks every block of the last commit. Returns the length of the file at that commit.
fn mark_last_commit(shared: &Shared) -> Result<u64, Error> {
    let Shared {
        database, folder, ..
    } = shared;
    // The reader keeps later commits from reusing the pages of the tables. It does not protect the
    // header and redb's own bookkeeping, but those were written since the trim began, so they are
    // copied before the next commit.
    let no_checkpoint = database.checkpoint.lock();
    let no_commit = database.begin_write()?;
    let _reader = database.begin_read()?;
    let overlay = Overlay::of(File::open(folder.database())?)?;
    let length = overlay.len()?;
    let written = runs(
        database.marks.0.lock().as_ref().ok_or_else(cancelled)?,
        0..length / BLOCK,
        true,
    );
    for run in written {
        let mut bytes = vec![0; usize::try_from(run.end - run.start).map_err(io::Error::other)?];
        overlay.read(run.start, &mut bytes)?;
        overlay.write(run.start, &bytes)?;
    }
    no_commit.abort()?;
    drop(no_checkpoint);
    let mut commit = Builder::new()
        .set_cache_size(1 << 20)
        .create_with_backend(Marking {
            overlay,
            marks: database.marks.clone(),
        })?;
    if commit.check_integrity()? {
        Ok(length)
    } else {
        Err(Error::Corrupted(
            "the database fails its integrity check".to_owned(),
        ))
    }
}

/// Punches the holes, once no reader of an earlier commit is left. Returns false if the file system
/// has none.
fn sweep(shared: &Shared, length: u64) -> io::Result<bool> {
    let marks = &shared.database.marks;
    let readers = shared.recent.present_readers();
    while readers.strong_count() > 0 && !marks.is_cancelled() {
        std::thread::sleep(Duration::from_millis(10));
    }
    let file = OpenOptions::new()
        .write(true)
        .open(shared.folder.database())?;
    let end = length / BLOCK;
    let mut next = 0;
    while next < end {
        let blocks = next..end.min(next + SWEPT_AT_ONCE);
        next = blocks.end;
        match marks.sweep(&file, blocks) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(false),
            swept => swept?,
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
        let full = on_disk(&fixture.store.shared).unwrap();
        assert!(!trimmer.is_due() && freed_earlier(&fixture.store.shared).unwrap() < LEAST);
        thin_out(&fixture).await;
        assert!(trimmer.is_due() && freed_earlier(&fixture.store.shared).unwrap() > LEAST);
        assert_eq!(trimmer.trim().await, Ok(true));
        let left = on_disk(&fixture.store.shared).unwrap();
        assert!(left < full / 4 && !trimmer.is_due(), "{left} of {full}");
        assert_intact(&fixture, (0..100).step_by(10));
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
        let before = on_disk(&fixture.store.shared).unwrap();
        assert!(trimmer.trim().await.is_err());
        assert!(on_disk(&fixture.store.shared).unwrap() > before / 2 && trimmer.is_due());
    }
}
