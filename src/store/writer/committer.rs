//! Makes a batch of write requests durable: first in the journal (the write-ahead log), and later
//! in the database tables.
//!
//! The rows of a batch are appended to the journal with one fsync, and readers find them in the
//! memtable. When one half of the journal is full, a [`checkpoint`] moves its rows to the tables
//! while appends go to the other half.
//!
//! 1. A request is acknowledged only after its batch is durable and visible to readers.
//! 2. After a disk error nothing is written until the store is reopened ([`crate::Store::reopen`]).
//!    A failed fsync is never retried.
//! 3. A block file is unlinked only after the removal of its row is durable.
//! 4. Checkpoints apply rows in the order of the journal.
//! 5. A batch that is larger than half of the journal is written directly to the tables, along with
//!    all earlier rows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use gossip_cdn_protocol::model::layout::SuspectCause;
use gossip_cdn_protocol::{ContentHash, StoreError};
use redb::Error;

use super::checkpoint::{self, Checkpoint, Checkpointed};
use super::commit::{Batch, Outcome};
use super::queue::{Request, answer};
use crate::blocks::damage::Noted;
use crate::database::health::Degraded;
use crate::journal::Journal;
use crate::space::reserve;
use crate::{Identity, Shared, catch_corruption, opening, store_error};

/// Writes the journal, and moves its rows into the tables.
pub(crate) struct Committer {
    shared: Arc<Shared>,
    pub(crate) journal: Journal,
    /// The error after which nothing is written any more.
    pub(crate) error: Option<StoreError>,
    checkpoint: Option<Checkpoint>,
}

impl Committer {
    /// Creates a committer that continues at the end of `journal`.
    pub(crate) fn new(shared: Arc<Shared>, journal: Journal) -> Self {
        Self {
            shared,
            journal,
            error: None,
            checkpoint: None,
        }
    }

    /// Makes the first commit of a generation, which stores the node's `identity` and the
    /// `meta_rows` for [`crate::tables::META`]. The blocks in `released` are deleted unless
    /// something refers to them.
    ///
    /// A generation lasts from one opening of the database to the next.
    pub(crate) fn begin_generation(
        &mut self,
        identity: Identity,
        released: BTreeSet<ContentHash>,
        meta_rows: Vec<(&str, Vec<u8>)>,
    ) -> Result<(), Error> {
        let mut changes = self.begin(released)?;
        changes.set_identity(identity.clone())?;
        for (name, value) in meta_rows {
            changes.set_meta(name, &value);
        }
        let (outcome, rows) = changes.finish()?;
        self.make_durable(&rows, &outcome)?;

        let shared = &self.shared;
        shared.guards.end_deletions(&outcome.deleted);
        shared
            .space
            .has_cache
            .store(outcome.usage.has_evictable(), Ordering::Relaxed);
        *shared.usage.lock() = outcome.usage;
        *shared.identity.lock() = identity;
        Ok(())
    }

    /// Begins the next commit. The blocks in `released` are candidates for its garbage collection.
    fn begin(&self, released: BTreeSet<ContentHash>) -> Result<Batch<'_>, Error> {
        let shared = &self.shared;
        let commit = self.journal.sequence();
        let rows = shared
            .recent
            .change(commit, || shared.database.begin_read())?;
        let usage = shared.usage.lock().clone();
        Ok(Batch::new(
            rows,
            &shared.guards,
            &shared.hasher,
            &shared.trash,
            &shared.options.folder_keys,
            usage,
            released,
        ))
    }

    /// Degrades the store after an error: nothing more is written until it is reopened, but the
    /// last commit can still be read.
    pub(crate) fn fail(&mut self, error: &Error) {
        if let Err(error) = self.await_checkpoint() {
            tracing::debug!(%error, "the background checkpoint also failed after the write error");
        }
        let shared = &self.shared;
        shared.database.health.degrade(Degraded::of(error));
        // The condemned blocks will not be removed now. Release the uploads that wait for their
        // removal, so that they can be refused.
        shared.guards.end_all_deletions();
        shared.database.open_read_only(shared.folder.database());

        let reason = match shared.database.health.degraded() {
            Some(degraded) => degraded.why,
            None => error.to_string(),
        };
        self.error = Some(StoreError(reason));
    }

    /// Closes the database and opens it again, which begins a new generation. If that fails, the
    /// store stays degraded.
    pub(crate) fn reopen(&mut self) -> Result<(), StoreError> {
        if let Err(error) = self.await_checkpoint() {
            self.fail(&error);
        }
        match self.open_again() {
            Ok(()) => {
                self.error = None;
                self.shared.generations.fetch_add(1, Ordering::Relaxed);
                self.shared.database.health.note_reopening();
                Ok(())
            }
            Err(error) => {
                self.fail(&error);
                Err(store_error(error))
            }
        }
    }

    /// Reopens the journal and the database, makes the first commit of the new generation, and
    /// cleans up.
    fn open_again(&mut self) -> Result<(), Error> {
        self.journal = opening::reopen(&self.shared)?;
        catch_corruption(|| {
            let identity = opening::identity_after_reopening(&self.shared)?;
            self.begin_generation(identity, BTreeSet::new(), Vec::new())?;
            opening::sweep_after_reopening(&self.shared)
        })
    }

    /// Commits a batch of requests, and answers them. The same commit deletes the `released` blocks
    /// that nothing refers to, and acts on the `noted` damage.
    ///
    /// Returns `None` if the commit has failed. Otherwise the caller must pass the outcome to
    /// [`unlink`].
    pub(crate) fn write(
        &mut self,
        batch: Vec<Request>,
        released: BTreeSet<ContentHash>,
        noted: &Noted,
    ) -> Option<Outcome> {
        if let Some(error) = self.error.clone() {
            self.shared.guards.end_all_deletions();
            answer_all(batch, &Err(error));
            return None;
        }
        match catch_corruption(|| self.commit(&batch, released, noted)) {
            Ok(outcome) => {
                self.on_committed(&outcome);
                self.shared.damages.clear(noted);
                answer_all(batch, &Ok(()));
                Some(outcome)
            }
            Err(error) => {
                // Switch to read-only mode first, so that a client can read as soon as it has its
                // answer.
                self.fail(&error);
                answer_all(batch, &Err(store_error(error)));
                None
            }
        }
    }

    /// Computes the rows of a batch, and makes them durable.
    fn commit(
        &mut self,
        batch: &[Request],
        released: BTreeSet<ContentHash>,
        noted: &Noted,
    ) -> Result<Outcome, Error> {
        let (outcome, rows) = self.apply(batch, released, noted)?;
        if !rows.is_empty() {
            // The summary that was computed at the opening may be outdated now.
            drop(self.shared.counted.lock().take());
        }
        self.shared.revisions.before_commit(&outcome.changed);
        self.make_durable(&rows, &outcome)?;
        self.shared.revisions.after_commit();
        Ok(outcome)
    }

    /// Brings the store's state in memory up to date with a commit that is durable.
    fn on_committed(&self, outcome: &Outcome) {
        let shared = &self.shared;
        shared.usage.lock().clone_from(&outcome.usage);
        shared
            .space
            .has_cache
            .store(outcome.usage.has_evictable(), Ordering::Relaxed);
        if let Some(identity) = &outcome.identity {
            shared.identity.lock().clone_from(identity);
        }
        for hash in &outcome.resolved {
            shared.arrivals.forget(*hash);
        }
        shared
            .trash
            .credits
            .earn(&outcome.uploaded, &outcome.usage.trash);
        self.note_chores(outcome);
        self.count_damage(outcome);
        log_damage(outcome);
    }

    /// Applies a batch to the memtable, where readers do not see it yet. Returns its outcome, and
    /// its rows for the journal.
    fn apply(
        &self,
        batch: &[Request],
        released: BTreeSet<ContentHash>,
        noted: &Noted,
    ) -> Result<(Outcome, Vec<u8>), Error> {
        let mut changes = self.begin(released)?;
        // Set damaged copies aside first, because this batch may bring their replacements.
        for (hash, evidence) in noted {
            changes.on_damage_report(*hash, evidence, self.shared.may_evict_spares())?;
        }
        // Add the blocks before the records, so that no record of this commit finds them missing.
        // The order does not affect durability: the whole commit is atomic.
        for row in batch.iter().flat_map(Request::blocks) {
            if row.is_cache {
                changes.add_cached_block(row)?;
            } else {
                changes.add_block(row.hash, row.size, row.inline.as_ref(), row.location)?;
            }
        }

        let mut new_secret = None;
        for request in batch {
            match request {
                Request::Persist(persist, ..) => changes.persist(persist)?,
                Request::Shard(row, _) => changes.list_shard(row)?,
                Request::Key(secret, _) => new_secret = Some(*secret),
                Request::RemoteTier(change, _) => changes.change_remote(*change)?,
                Request::Schedule(change, _) => changes.reschedule(change),
                Request::Strays(disk, hashes, _) => {
                    changes.delete_strays(*disk, hashes, &self.shared)?
                }
                Request::RemoveEntries(keys, _) => changes.remove_entries(keys)?,
                Request::ForgetReturned(keys, _) => {
                    for key in keys {
                        changes.forget_returned(key)?;
                    }
                }
                Request::Meta(name, value, _) => changes.set_meta(name, value),
                // Blocks were added above, and eviction follows below. The others change no rows.
                Request::Block(..)
                | Request::Reopen(_)
                | Request::Checkpoint(_)
                | Request::Commit(_)
                | Request::Wake => (),
            }
        }
        changes.evict(&self.shared.excess_of_blocks(), &self.shared)?;

        // A new key begins with incarnation 1. It is written last, because any incarnation that
        // this batch has stored belongs to the old key.
        if let Some(secret) = new_secret {
            let node_credentials = self.shared.identity.lock().node_credentials.clone();
            changes.set_identity(Identity::new(secret, 1, node_credentials.as_ref(), None))?;
        }
        changes.finish()
    }

    /// Makes the rows of a commit durable and visible to readers, and starts a checkpoint if one is
    /// due.
    fn make_durable(&mut self, rows: &[u8], outcome: &Outcome) -> Result<(), Error> {
        if rows.is_empty() {
            return self.checkpoint_if_due();
        }
        if !self.append(rows)? {
            // The rows do not fit into the journal, so they go directly to the tables.
            return self.checkpoint_all();
        }
        self.count_appended(rows.len() as u64, outcome);
        self.shared.recent.publish(self.journal.sequence());
        self.checkpoint_if_due()
    }

    /// Updates the store's counters after a commit of `bytes` was appended to the journal.
    fn count_appended(&self, bytes: u64, outcome: &Outcome) {
        let shared = &self.shared;
        shared.commits.fetch_add(1, Ordering::Relaxed);
        shared.journal_backlog.fetch_add(bytes, Ordering::Relaxed);
        let table_growth = reserve::growth(bytes, outcome.inline_added);
        shared.owed.fetch_add(table_growth, Ordering::Relaxed);

        // New small blocks reuse the pages that removed rows have freed.
        let update =
            |freed: u64| Some((freed + outcome.removed_bytes).saturating_sub(outcome.inline_added));
        shared
            .freed
            .try_update(Ordering::Relaxed, Ordering::Relaxed, update)
            .ok();
    }

    /// Appends a record to the journal, in its other half if the current half is full. Returns
    /// false if the record could not be placed in either half.
    fn append(&mut self, body: &[u8]) -> Result<bool, Error> {
        if self.journal.append(body)? {
            return Ok(true);
        }
        // The other half can be reused only after its checkpoint has ended.
        self.await_checkpoint()?;
        if !self.journal.switch_half() {
            return Ok(false);
        }
        Ok(self.journal.append(body)?)
    }

    /// Starts a background checkpoint if half of the journal is full, or if the disk is nearly
    /// full.
    fn checkpoint_if_due(&mut self) -> Result<(), Error> {
        // Take the result of a checkpoint that has ended meanwhile.
        if !self.shared.is_checkpointing.load(Ordering::Acquire) {
            self.await_checkpoint()?;
        }
        // On a nearly full disk, rows go to the tables early, so that the free space accounts for
        // them.
        let is_due = self.journal.has_full_half()
            || (!self.journal.is_empty() && self.shared.is_nearly_full());
        if is_due && self.checkpoint.is_none() {
            self.checkpoint = Some(Checkpoint::begin(&self.shared, self.journal.sequence())?);
        }
        Ok(())
    }

    /// Waits for the background checkpoint, if there is one, and frees its records in the journal.
    pub(crate) fn await_checkpoint(&mut self) -> Result<(), Error> {
        if let Some(checkpoint) = self.checkpoint.take() {
            let Checkpointed {
                until,
                bytes,
                table_growth,
            } = checkpoint.wait()?;
            self.journal.release(until);
            self.shared
                .journal_backlog
                .fetch_sub(bytes, Ordering::Relaxed);
            self.shared.owed.fetch_sub(table_growth, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Checkpoints the whole journal unless it is empty, and waits until that has ended.
    pub(crate) fn checkpoint(&mut self) -> Result<(), Error> {
        self.await_checkpoint()?;
        if self.journal.is_empty() {
            Ok(())
        } else {
            self.checkpoint_all()
        }
    }

    /// Writes all rows in memory to the tables in one durable commit, including rows that did not
    /// fit into the journal. The journal is empty afterwards.
    pub(crate) fn checkpoint_all(&mut self) -> Result<(), Error> {
        self.await_checkpoint()?;
        let until = self.journal.sequence();
        let rows = self.shared.recent.freeze(until);
        checkpoint::put(&self.shared, &rows, until, usize::MAX)?;
        self.journal.restart();
        self.shared.journal_backlog.store(0, Ordering::Relaxed);
        self.shared.owed.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Leaves notes for the background work of each online disk: which of its files the database no
    /// longer lists there (strays), and whether it has received files.
    fn note_chores(&self, outcome: &Outcome) {
        for (disk, hash) in &outcome.strays {
            if let Some(disk) = self.shared.online_disk(*disk) {
                disk.chores.lock().strays.insert(*hash);
            }
        }
        for disk in &outcome.filled {
            if let Some(disk) = self.shared.online_disk(*disk) {
                disk.chores.lock().may_have_files = true;
            }
        }
    }

    /// Adds the damage that a commit has found or repaired to the store's counts.
    fn count_damage(&self, outcome: &Outcome) {
        self.shared.damages.count(|counts| {
            counts.blocks += outcome.damaged.len() as u64;
            counts.replaced += outcome.replaced;
            counts.late_returns += outcome.late_returns;
        });
    }
}

/// Logs the copies that a commit has found to be damaged or gone.
fn log_damage(outcome: &Outcome) {
    let mut gone_files = 0;
    for (hash, cause) in &outcome.damaged {
        match cause {
            Some(SuspectCause::Mismatch) => {
                tracing::error!(%hash, "found a corrupt block; it is kept until it can be repaired")
            }
            Some(SuspectCause::ReadError) => {
                tracing::error!(%hash, "cannot read a block; it is kept, and will be checked again")
            }
            // The disk has logged that it is offline.
            Some(SuspectCause::Offline) => {}
            None => gone_files += 1,
        }
    }
    if gone_files > 0 {
        tracing::error!(
            files = gone_files,
            "block files are gone from their disk; they will be fetched again if another node has \
             a copy"
        );
    }
}

/// Unlinks the block files that a commit has removed, and then lets their blocks be stored again.
/// Files on an offline disk are left, and are cleaned up when that disk returns.
pub(crate) fn unlink(shared: &Shared, outcome: &Outcome) {
    for (disk, removal) in &outcome.removals {
        if let Some(disk) = shared.online_disk(*disk) {
            disk.remove(*removal);
        }
    }
    shared.guards.end_deletions(&outcome.deleted);
}

fn answer_all(batch: Vec<Request>, result: &Result<(), StoreError>) {
    for request in batch {
        answer(request, result.clone());
    }
}
