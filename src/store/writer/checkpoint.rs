//! Checkpoints: a background thread copies recent commits from memory (a frozen memtable) into the
//! database tables. The space of these commits in the journal (the write-ahead log) can then be
//! reused.
//!
//! 1. When a checkpoint ends, every commit that was in the journal when it began is durable in the
//!    tables. Reads continue throughout.
//! 2. Only one checkpoint runs at a time. Meanwhile the writer thread appends to the journal, but
//!    does not write to the tables.
//! 3. The writer does not exit before the checkpoint thread has finished.
//! 4. Tables with only a part of a checkpoint have no summary, and do not count its rows as
//!    journaled. So readers take all these rows from the frozen memtable, and an opening takes them
//!    from the journal.
//!
//! redb writes the pages of a commit twice if they exceed half of its cache. So a checkpoint
//! consists of several small commits, of which only the last one is durable.

use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{Builder, JoinHandle};

use redb::{Durability, Error};

use crate::database::checked::PAGE;
use crate::tables::summary;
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
    #[expect(
        clippy::disallowed_methods,
        reason = "the writer thread joins this thread before it exits"
    )]
    pub(crate) fn begin(shared: &Arc<Shared>, until: u64) -> Result<Self, Error> {
        // Do this here, between two batches: the next batch must not write into the frozen
        // memtable.
        let rows = shared.recent.freeze(until);
        let shared = Arc::clone(shared);
        let bytes = shared.journal_backlog.load(Ordering::Relaxed);
        let owed = shared.owed.load(Ordering::Relaxed);
        let progress = Checkpointed { until, bytes, owed };
        shared.is_checkpointing.store(true, Ordering::Relaxed);
        let checkpoint = move || {
            let result =
                unless_damaged(|| put(&shared, &rows, until, shared.database.largest_commit()));
            shared.is_checkpointing.store(false, Ordering::Release);
            // Rows that arrived meanwhile may be due now.
            shared.queue.wake();
            result
        };
        Ok(Self {
            progress,
            thread: Some(Builder::new().name("checkpoint".into()).spawn(checkpoint)?),
        })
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
    thread.join().unwrap_or_else(|_| {
        Err(Error::Corrupted(
            "the checkpoint thread panicked".to_owned(),
        ))
    })
}

/// Writes a frozen memtable to the tables, which then have all journal records before `until`.
///
/// A commit changes about `commit_bytes` of pages at most. Rows that the journal lacks need a
/// single commit.
pub(crate) fn put(
    shared: &Shared,
    rows: &Arc<Memtable>,
    until: u64,
    commit_bytes: usize,
) -> Result<(), Error> {
    let database = &shared.database;
    let _unfinished = database.checkpoint.lock();
    let mut transaction = database.begin_write()?;
    let view = Memtables::of(Arc::clone(rows), u64::MAX).view(|| database.begin_read())?;
    summary::remove(&transaction)?;
    let mut room = commit_bytes;
    for (table, rows) in rows.tables() {
        let mut rows = rows.peekable();
        while rows.peek().is_some() {
            if room == 0 {
                transaction.set_durability(Durability::None)?;
                transaction.commit()?;
                (transaction, room) = (database.begin_write()?, commit_bytes);
            }
            let mut part = iter::from_fn(|| {
                rows.next_if(|_| room > 0)
                    .inspect(|row| room = room.saturating_sub(changed_bytes(row)))
            });
            tables::put(table, &transaction, &mut part)?;
        }
    }
    summary::keep(&view, shared.hasher.sketch(), &transaction)?;
    drop(view);
    // Without quick repair, redb reads the whole file at a start after a crash, blocks included.
    transaction.set_quick_repair(true);
    tables::note_journaled(&transaction, until)?;
    transaction.commit()?;
    shared.commits.fetch_add(1, Ordering::Relaxed);
    shared.recent.drop_frozen();
    Ok(())
}

/// About the most bytes of pages that a row changes: a leaf and its parent, besides those for its
/// value.
fn changed_bytes((_, value): &tables::Row) -> usize {
    2 * PAGE + value.as_ref().map_or(0, |value| value.len())
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Content, Record};

    use super::*;
    use crate::Options;
    use crate::fixture::{Fixture, blob, options, write};

    /// How often a store with a small cache writes to its files, to change a row in each of 2,000
    /// pages.
    fn writes(commit_bytes: impl Fn(&Shared) -> usize) -> u64 {
        let fixture = Fixture::with(
            tempfile::tempdir().unwrap(),
            Options {
                cache_bytes: 4 << 20,
                ..options()
            },
        )
        .unwrap();
        let shared = &fixture.store.shared;
        let rows = Arc::<Memtable>::default();
        for number in 0..2000_u32 {
            rows.set(
                tables::META.number,
                format!("{number:04}").into(),
                0,
                Some(vec![0; 3000].into()),
            );
        }
        let before = shared.folder.faults.count();
        put(shared, &rows, 0, commit_bytes(shared)).unwrap();
        shared.folder.faults.count() - before
    }

    #[test]
    fn a_checkpoint_that_exceeds_the_cache_writes_its_pages_once() {
        let in_parts = writes(|shared| shared.database.largest_commit());
        let at_once = writes(|_| usize::MAX);
        assert!(
            in_parts < 2500 && at_once > 3500,
            "{in_parts} writes in parts, and {at_once} at once"
        );
    }

    #[tokio::test]
    async fn a_failed_checkpoint_loses_no_record() {
        let record = write(&Record::default(), 1, 5, Content::Tombstone);
        let records = Vec::from_iter((0..4000).map(|number| (blob(number), &record)));
        for failing in [1, 30, 120] {
            let fixture = Fixture::with(
                tempfile::tempdir().unwrap(),
                Options {
                    cache_bytes: 256 << 10,
                    ..options()
                },
            )
            .unwrap();
            fixture.persist(&records).await;
            let shared = &fixture.store.shared;
            shared
                .folder
                .faults
                .plan(|plan| plan.failing = Some((plan.count + failing, 1)));
            assert!(put(shared, &shared.recent.freeze(u64::MAX), u64::MAX, 1 << 20).is_err());
            fixture.store.reopen().await.unwrap();
            let count = shared
                .view()
                .unwrap()
                .range(tables::RECORDS, ..)
                .unwrap()
                .count();
            assert_eq!((count, fixture.store.damage().indexes), (records.len(), 0));
        }
    }
}
