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
use crate::{Identity, Shared, opening, store_error, unless_damaged};

/// Writes the journal, and moves its rows into the tables.
pub(crate) struct Committer {
    shared: Arc<Shared>,
    pub(crate) journal: Journal,
    /// The error after which nothing is written any more.
    pub(crate) error: Option<StoreError>,
    checkpoint: Option<Checkpoint>,
}

impl Committer {
    /// Continues at the end of the journal.
    pub(crate) fn new(shared: Arc<Shared>, journal: Journal) -> Self {
        Self {
            shared,
            journal,
            error: None,
            checkpoint: None,
        }
    }

    /// Makes the first commit of a generation, with the identity of this node. No record claims the
    /// blocks in `released`. `rows` replace those of the same name in the table of metadata.
    pub(crate) fn begin_generation(
        &mut self,
        identity: Identity,
        released: BTreeSet<ContentHash>,
        rows: Vec<(&str, Vec<u8>)>,
    ) -> Result<(), Error> {
        let mut changes = self.begin(released)?;
        changes.identify(identity.clone())?;
        for (name, value) in rows {
            changes.note(name, &value);
        }
        let (outcome, rows) = changes.finish()?;
        self.log(&rows, &outcome)?;
        self.shared.guards.end_deletions(&outcome.collected);
        self.shared
            .space
            .has_cache
            .store(outcome.usage.has_evictable(), Ordering::Relaxed);
        (*self.shared.usage.lock(), *self.shared.identity.lock()) = (outcome.usage, identity);
        Ok(())
    }

    fn begin(&self, released: BTreeSet<ContentHash>) -> Result<Batch<'_>, Error> {
        let Shared {
            recent,
            database,
            guards,
            usage,
            ..
        } = &*self.shared;
        let rows = recent.change(self.journal.sequence(), || database.begin_read())?;
        Ok(Batch::new(
            rows,
            (guards, &self.shared.hasher),
            usage.lock().clone(),
            released,
        ))
    }

    /// Stops writing after an error. The last commit can still be read.
    pub(crate) fn fail(&mut self, error: &Error) {
        if let Err(error) = self.await_checkpoint() {
            tracing::debug!(%error, "the background checkpoint also failed after the write error");
        }
        let shared = &self.shared;
        shared.database.health.degrade(Degraded::of(error));
        // Condemned blocks are not collected any more. Uploads that wait for that continue, and
        // are refused.
        shared.guards.end_all_deletions();
        shared.database.open_read_only(shared.folder.database());
        let why = shared
            .database
            .health
            .degraded()
            .map_or_else(|| error.to_string(), |degraded| degraded.why);
        self.error = Some(StoreError(why));
    }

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

    fn open_again(&mut self) -> Result<(), Error> {
        self.journal = opening::reopen(&self.shared)?;
        unless_damaged(|| {
            let identity = opening::identity_after_reopening(&self.shared)?;
            self.begin_generation(identity, BTreeSet::new(), Vec::new())?;
            opening::sweep_after_reopening(&self.shared)
        })
    }

    /// Makes a batch durable, with released blocks and noted damage, and answers it. The caller
    /// has to unlink the files in the outcome.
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
        let commit = || {
            let (outcome, rows) = self.change(&batch, released, noted)?;
            if !rows.is_empty() {
                drop(self.shared.counted.lock().take());
            }
            self.log(&rows, &outcome)?;
            Ok(outcome)
        };
        match unless_damaged(commit) {
            Ok(outcome) => {
                self.shared.usage.lock().clone_from(&outcome.usage);
                self.shared
                    .space
                    .has_cache
                    .store(outcome.usage.has_evictable(), Ordering::Relaxed);
                if let Some(identity) = &outcome.identity {
                    self.shared.identity.lock().clone_from(identity);
                }
                outcome
                    .resolved
                    .iter()
                    .for_each(|hash| self.shared.arrivals.forget(*hash));
                self.note_chores(&outcome);
                self.count_damage(&outcome);
                log_damage(&outcome);
                self.shared.damages.clear(noted);
                answer_all(batch, &Ok(()));
                Some(outcome)
            }
            Err(error) => {
                // Do this first, so that a client can read when it gets its answer.
                self.fail(&error);
                answer_all(batch, &Err(store_error(error)));
                None
            }
        }
    }

    /// Applies the changes of a batch. Returns the rows for the journal.
    fn change(
        &self,
        batch: &[Request],
        released: BTreeSet<ContentHash>,
        noted: &Noted,
    ) -> Result<(Outcome, Vec<u8>), Error> {
        let mut changes = self.begin(released)?;
        // Damaged copies go before new ones are added.
        for (hash, evidence) in noted {
            changes.damaged(*hash, evidence, self.shared.may_shed())?;
        }
        let mut key = None;
        // Everything becomes durable at once, so blocks can come first. Then no record of this
        // commit lacks them.
        for row in batch.iter().flat_map(Request::blocks) {
            if row.is_cache {
                changes.cached_block(row)
            } else {
                changes.block(row.hash, row.size, row.inline.as_ref(), row.location)
            }?;
        }
        for request in batch {
            match request {
                Request::Persist(persist, ..) => changes.persist(persist)?,
                Request::Shard(row, _) => changes.list_shard(row)?,
                Request::Key(secret, _) => key = Some(*secret),
                Request::RemoteTier(change, _) => changes.change_remote(*change)?,
                Request::Schedule(rows, _) => changes.reschedule(rows),
                Request::Strays(disk, hashes, _) => {
                    changes.delete_strays(*disk, hashes, &self.shared)?
                }
                Request::ForgetDropped(keys, _) => keys
                    .iter()
                    .try_for_each(|key| changes.forget_dropped(key))?,
                Request::Meta(name, value, _) => changes.note(name, value),
                Request::Block(..)
                | Request::Reopen(_)
                | Request::Checkpoint(_)
                | Request::Evict(_)
                | Request::Wake => (),
            }
        }
        changes.evict(&self.shared.excess_of_blocks(), &self.shared)?;
        // An incarnation that was raised before belongs to the old key.
        if let Some(secret) = key {
            let node_credentials = self.shared.identity.lock().node_credentials.clone();
            changes.identify(Identity::new(secret, 1, node_credentials.as_ref(), None))?;
        }
        changes.finish()
    }

    /// Makes the rows of a commit durable, and shows them to readers.
    fn log(&mut self, rows: &[u8], outcome: &Outcome) -> Result<(), Error> {
        if !rows.is_empty() {
            if !self.append(rows)? {
                return self.checkpoint_all();
            }
            self.shared.commits.fetch_add(1, Ordering::Relaxed);
            self.shared
                .journal_backlog
                .fetch_add(rows.len() as u64, Ordering::Relaxed);
            self.shared.owed.fetch_add(
                reserve::growth(rows.len() as u64, outcome.inline_added),
                Ordering::Relaxed,
            );
            let freed =
                |before: u64| Some((before + outcome.removed).saturating_sub(outcome.inline_added));
            self.shared
                .freed
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, freed)
                .ok();
            self.shared.recent.show(self.journal.sequence());
        }
        self.checkpoint_if_due()
    }

    /// Appends to the journal. Continues in its other half if the current one is full.
    fn append(&mut self, body: &[u8]) -> Result<bool, Error> {
        if self.journal.append(body)? {
            return Ok(true);
        }
        self.await_checkpoint()?;
        Ok(self.journal.turn() && self.journal.append(body)?)
    }

    /// Starts a background checkpoint if half of the journal is full, or if the disk is nearly
    /// full.
    fn checkpoint_if_due(&mut self) -> Result<(), Error> {
        if !self.shared.is_checkpointing.load(Ordering::Acquire) {
            self.await_checkpoint()?;
        }
        let is_due = self.journal.has_full_half()
            || !self.journal.is_empty() && self.shared.is_nearly_full();
        if is_due && self.checkpoint.is_none() {
            self.checkpoint = Some(Checkpoint::begin(&self.shared, self.journal.sequence())?);
        }
        Ok(())
    }

    /// Waits for the background checkpoint, if one is running.
    pub(crate) fn await_checkpoint(&mut self) -> Result<(), Error> {
        if let Some(checkpoint) = self.checkpoint.take() {
            let Checkpointed { until, bytes, owed } = checkpoint.wait()?;
            self.journal.release(until);
            self.shared
                .journal_backlog
                .fetch_sub(bytes, Ordering::Relaxed);
            self.shared.owed.fetch_sub(owed, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Checkpoints the whole journal, and waits for the end.
    pub(crate) fn checkpoint(&mut self) -> Result<(), Error> {
        self.await_checkpoint()?;
        if self.journal.is_empty() {
            Ok(())
        } else {
            self.checkpoint_all()
        }
    }

    /// Puts all rows in memory into the tables, including those that did not fit into the journal.
    pub(crate) fn checkpoint_all(&mut self) -> Result<(), Error> {
        self.await_checkpoint()?;
        let until = self.journal.sequence();
        checkpoint::put(
            &self.shared,
            &self.shared.recent.freeze(until),
            until,
            usize::MAX,
        )?;
        self.journal.restart();
        self.shared.journal_backlog.store(0, Ordering::Relaxed);
        self.shared.owed.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn note_chores(&self, outcome: &Outcome) {
        for (disk, hash) in &outcome.strays {
            self.shared
                .online_disk(*disk)
                .inspect(|disk| _ = disk.chores.lock().strays.insert(*hash));
        }
        for disk in outcome
            .filled
            .iter()
            .filter_map(|disk| self.shared.online_disk(*disk))
        {
            disk.chores.lock().has_files = true;
        }
    }

    fn count_damage(&self, outcome: &Outcome) {
        self.shared.damages.count(|counts| {
            counts.blocks += outcome.damaged.len() as u64;
            counts.replaced += outcome.replaced;
            counts.late_returns += outcome.late_returns;
        });
    }
}

fn log_damage(outcome: &Outcome) {
    let mut gone = 0;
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
            None => gone += 1,
        }
    }
    if gone > 0 {
        tracing::error!(
            files = gone,
            "block files are gone from their disk; they will be fetched again if another node \
             has a copy"
        );
    }
}

/// Removes the files that a commit has released. Those on an offline disk are strays when it
/// returns.
pub(crate) fn unlink(shared: &Shared, outcome: &Outcome) {
    for (disk, removal) in &outcome.removals {
        if let Some(disk) = shared.online_disk(*disk) {
            disk.remove(*removal);
        }
    }
    shared.guards.end_deletions(&outcome.collected);
}

fn answer_all(batch: Vec<Request>, result: &Result<(), StoreError>) {
    batch
        .into_iter()
        .for_each(|request| answer(request, result.clone()));
}
