//! Keeps runs at another S3 server from removing each other's objects. No run waits for another, so
//! a run that was killed does not stop the next one.
//!
//! 1. A run has the file `locks/<id>.run` from before it looks at any object until its end.
//! 2. Before it removes objects, it adds `locks/<id>.prune`, and then looks for other locks. Of two
//!    runs, at least one therefore sees the other: either nothing is removed, or the later run
//!    relies only on objects that a generation names.
//! 3. The age of a lock goes by the server's clock alone.
//! 4. A stale lock is removed before any object, and a run that has lost its lock fails.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, LocalBoxFuture, select};
use jiff::SignedDuration;

use super::random_name;
use super::repository::Repository;
use crate::Outcome;
use crate::error::CommandError;

const LOCKS: &str = "locks/";
const RUN: &str = ".run";
const PRUNE: &str = ".prune";
const CONTENT: Bytes = Bytes::from_static(b"gossip-cdn backup is using this place\n");
/// How often a lock is renewed, as in restic.
const RENEWAL: Duration = Duration::from_mins(5);
/// The age at which a lock is stale, as in restic.
const STALE: SignedDuration = SignedDuration::from_mins(30);

/// The lock of this run.
pub(super) struct RunLock<'a> {
    repository: &'a Repository,
    id: String,
    is_pruning: Cell<bool>,
}

impl<'a> RunLock<'a> {
    /// Writes the lock of a new run. It does not wait for other runs.
    pub(super) async fn take(repository: &'a Repository) -> Result<Self, CommandError> {
        let lock = Self {
            repository,
            id: random_name()?,
            is_pruning: Cell::new(false),
        };
        repository.put(&lock.path(RUN), CONTENT).await?;
        Ok(lock)
    }

    /// Renews the lock until `work` has ended, and then releases it. Abandons the work if the lock
    /// cannot be renewed.
    pub(super) async fn hold_during(&self, work: LocalBoxFuture<'_, Outcome>) -> Outcome {
        let renewals = Box::pin(async {
            loop {
                tokio::time::sleep(RENEWAL).await;
                if let Err(error) = self.renew().await {
                    return error;
                }
            }
        });
        let outcome = match select(renewals, work).await {
            Either::Left((error, _)) => Err(error),
            Either::Right((outcome, _)) => outcome,
        };

        // Errors are ignored, because a lock that is left behind becomes stale by itself.
        if self.is_pruning.get() {
            self.repository.delete(&self.path(PRUNE)).await.ok();
        }
        self.repository.delete(&self.path(RUN)).await.ok();
        outcome
    }

    /// Makes the lock fresh. Fails if another run has removed it as stale.
    pub(super) async fn renew(&self) -> Result<(), CommandError> {
        if self.repository.get(&self.path(RUN)).await?.is_none() {
            return Err(CommandError::Failed(
                "this run has lost its lock, probably during a long pause; run the command again"
                    .to_owned(),
            ));
        }
        Ok(self.repository.put(&self.path(RUN), CONTENT).await?)
    }

    /// Returns whether another run may be removing objects. Call it before
    /// [`Self::try_begin_pruning`], after which it would find this run's own lock.
    pub(super) async fn is_another_run_pruning(&self) -> Result<bool, CommandError> {
        let locks = self.repository.list(LOCKS).await?;
        Ok(locks.keys().any(|name| name.ends_with(PRUNE)))
    }

    /// Announces that this run wants to remove objects, and returns whether it may. It may if the
    /// locks of all other runs are stale, and then removes these locks.
    pub(super) async fn try_begin_pruning(&self) -> Result<bool, CommandError> {
        self.is_pruning.set(true);
        self.repository.put(&self.path(PRUNE), CONTENT).await?;
        let locks = self.repository.list(LOCKS).await?;
        // The date of the lock that was just written is the present time on the server's clock.
        let Some(&now) = locks.get(&format!("{}{PRUNE}", self.id)) else {
            // A listing that lacks this run's lock may lack others too.
            return Ok(false);
        };
        let mut stale_locks = Vec::new();
        for (name, renewed) in locks {
            let is_lock = name.ends_with(RUN) || name.ends_with(PRUNE);
            let is_own = name.starts_with(&self.id);
            if !is_lock || is_own {
                continue;
            }
            if now.duration_since(renewed) < STALE {
                return Ok(false);
            }
            stale_locks.push(name);
        }
        for name in stale_locks {
            self.repository.delete(&format!("{LOCKS}{name}")).await?;
        }
        Ok(true)
    }

    fn path(&self, suffix: &str) -> String {
        format!("{LOCKS}{}{suffix}", self.id)
    }
}
