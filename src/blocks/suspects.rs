//! The job that checks this node's suspect pieces again, and rebuilds those that the ordinary
//! repair does not replace.
//!
//! 1. A suspect is checked soon after it was found, after each start, and then with growing pauses.
//! 2. The ordinary repair goes first, because it keeps the repair rate and needs far fewer
//!    requests. But it needs intact pieces and room for a second file, and it ignores a piece that
//!    this node no longer has to keep.
//! 3. One suspect is handled at a time.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_store::Suspect;
use tokio::time::{Instant, sleep};

use crate::Reader;

/// The pause after each page of suspects, and after the first check of one.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause between two checks of a suspect. A guess: rare enough to spare a failing disk.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
/// Once the pause has grown to this, the ordinary repair has had its chance.
const HEAD_START: Duration = Duration::from_secs(30);
/// How many suspects are listed at once.
const PAGE: usize = 4096;

/// When a suspect is checked again.
#[derive(Clone, Copy)]
struct Retry {
    at: Instant,
    /// The pause that follows if that check fails too.
    pause: Duration,
}

impl Retry {
    /// Returns the first check of a new suspect, which is due at once.
    fn immediate() -> Self {
        Self {
            at: Instant::now(),
            pause: SHORTEST_PAUSE,
        }
    }

    /// Returns the retry that follows this failed one, with exponential backoff.
    fn after_failure(self) -> Self {
        Self {
            at: Instant::now() + self.pause,
            pause: LONGEST_PAUSE.min(self.pause * 2),
        }
    }
}

/// One entry for each suspect on an online disk that has failed a check.
type Retries = BTreeMap<ContentHash, Retry>;

impl Reader {
    /// Checks and rebuilds the suspect pieces of this node. Runs until its runtime ends.
    pub async fn repair_suspects(&self) {
        let mut retries = Retries::new();
        loop {
            retries = self.visit_suspects(retries).await;
        }
    }

    /// Goes through all suspects once, page by page, and tries to repair those that are due.
    /// Returns the retries of the suspects that are left.
    async fn visit_suspects(&self, earlier_retries: Retries) -> Retries {
        let mut retries = Retries::new();
        let mut after = None;
        loop {
            sleep(SHORTEST_PAUSE).await;
            // The store reports its own failure. When it has opened again, every suspect deserves a
            // new check.
            let Ok(page) = self.blocks().store.suspects_after(after, PAGE) else {
                return Retries::new();
            };

            for suspect in page.iter().filter(|suspect| !suspect.waits_for_disk()) {
                let retry = earlier_retries.get(&suspect.hash).copied();
                let retry = retry.unwrap_or_else(Retry::immediate);
                if let Some(next_retry) = self.repair_if_due(suspect, retry).await {
                    retries.insert(suspect.hash, next_retry);
                }
            }

            // Only a full page can be followed by another one.
            match page.get(PAGE - 1) {
                Some(last) => after = Some(last.hash),
                None => return retries,
            }
        }
    }

    /// Tries to repair a suspect, a copy or shard that has failed a read or a check, if its `retry`
    /// is due. Returns when to try next, or `None` if the piece is intact now.
    async fn repair_if_due(&self, suspect: &Suspect, retry: Retry) -> Option<Retry> {
        if retry.at > Instant::now() {
            return Some(retry);
        }
        // The pause doubles with each failure. Once it is this long, the ordinary repair, which
        // fetches an intact piece, has had its chance.
        let is_overdue = retry.pause >= HEAD_START;
        match self.repair(suspect, is_overdue).await {
            Ok(()) => None,
            Err(error) => {
                tracing::debug!(
                    hash = %suspect.hash,
                    %error,
                    "a suspect piece is not repaired yet"
                );
                Some(retry.after_failure())
            }
        }
    }

    /// Checks a suspect, a copy or shard that has failed a read or a check. If it is still damaged,
    /// rebuilds it from the good bytes of all copies and shards of its block.
    ///
    /// If the ordinary repair can fetch an intact piece instead, this leaves the suspect to that
    /// repair and returns an error, unless that repair `is_overdue`.
    async fn repair(&self, suspect: &Suspect, is_overdue: bool) -> io::Result<()> {
        let Err(check_error) = suspect.check().await else {
            return Ok(());
        };
        let Some((block, _)) = suspect.piece().map_err(io::Error::other)? else {
            // This is a shard of a block that no live version names.
            return Err(check_error);
        };

        let combiner = self
            .at_any_member(block)
            .await
            .map_err(|_| io::ErrorKind::Interrupted)?
            .combiner();
        let has_intact_copy = combiner.search().await.copies() > 0;
        let can_be_fetched = has_intact_copy && self.blocks().store.room_for(suspect.size())?;
        if can_be_fetched && !is_overdue {
            return Err(check_error);
        }

        suspect
            .rebuild(async |number| combiner.stripe(number).await)
            .await?;
        tracing::info!(
            hash = %suspect.hash,
            "rebuilt a damaged block from the good parts of all its copies and shards"
        );
        Ok(())
    }
}
