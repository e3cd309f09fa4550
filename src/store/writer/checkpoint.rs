//! Checkpoints: a background thread copies recent commits from memory (a frozen memtable) into the database tables, in
//! one transaction. The space of these commits in the journal (the write-ahead log) can then be reused.
//!
//! 1. When a checkpoint ends, every commit that was in the journal when it began is durable in the tables. Reads
//!    continue throughout.
//! 2. Only one checkpoint runs at a time. Meanwhile the writer thread appends to the journal, but does not write to the
//!    tables.
//! 3. The writer does not exit before the checkpoint thread has finished.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{Builder, JoinHandle};

use redb::Error;

use crate::view::Memtables;
use crate::view::memtable::Memtable;
use crate::{Shared, tables, unless_damaged};

/// The part of the journal that a checkpoint covers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Checkpointed {
    /// The sequence after the last journal record that it covers.
    pub(crate) until: u64,
    /// Total length of these records in bytes.
    pub(crate) bytes: u64,
    /// Most bytes that they take in the tables.
    pub(crate) owed: u64,
}

/// A checkpoint that is running on a background thread.
pub(crate) struct Checkpoint {
    progress: Checkpointed,
    /// `None` once the thread was joined.
    thread: Option<JoinHandle<Result<(), Error>>>,
}

impl Checkpoint {
    /// Begins to put all journal records before `until` into the tables.
    #[expect(clippy::disallowed_methods, reason = "the writer thread joins this thread before it exits")]
    pub(crate) fn begin(shared: &Arc<Shared>, until: u64) -> Result<Self, Error> {
        // Do this here, between two batches: the next batch must not write into the frozen memtable.
        let (shared, rows) = (Arc::clone(shared), shared.recent.freeze(until));
        let (bytes, owed) = (shared.journal_backlog.load(Ordering::Relaxed), shared.owed.load(Ordering::Relaxed));
        let progress = Checkpointed { until, bytes, owed };
        shared.is_checkpointing.store(true, Ordering::Relaxed);
        let checkpoint = move || {
            let result = unless_damaged(|| put(&shared, &rows, until));
            shared.is_checkpointing.store(false, Ordering::Release);
            // Rows that arrived meanwhile may be due now.
            shared.queue.wake();
            result
        };
        Ok(Self { progress, thread: Some(Builder::new().name("checkpoint".into()).spawn(checkpoint)?) })
    }

    /// Waits for the end of the commit.
    pub(crate) fn wait(mut self) -> Result<Checkpointed, Error> {
        self.thread.take().map_or(Ok(()), join)?;
        Ok(self.progress)
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        // The next opening meets the error, if there is one.
        self.thread.take().map(join).transpose().ok();
    }
}

fn join(thread: JoinHandle<Result<(), Error>>) -> Result<(), Error> {
    thread.join().unwrap_or_else(|_| Err(Error::Corrupted("the checkpoint thread panicked".to_owned())))
}

/// Writes a frozen memtable to the tables, which then have all journal records before `until`.
pub(crate) fn put(shared: &Shared, rows: &Arc<Memtable>, until: u64) -> Result<(), Error> {
    let mut transaction = shared.database.begin_write()?;
    // Without quick repair, redb reads the whole file at a start after a crash, payloads included.
    transaction.set_quick_repair(true);
    rows.put_into(&transaction)?;
    let view = Memtables::of(Arc::clone(rows), u64::MAX).view(|| shared.database.begin_read())?;
    tables::summary::keep(&view, shared.hasher.sketch(), &transaction)?;
    drop(view);
    tables::note_journaled(&transaction, until)?;
    transaction.commit()?;
    shared.commits.fetch_add(1, Ordering::Relaxed);
    shared.recent.drop_frozen();
    Ok(())
}
