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

    /// Goes through all suspects once. Returns the retries of those that are left.
    async fn visit_suspects(&self, earlier: Retries) -> Retries {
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
                let retry = earlier.get(&suspect.hash).copied().unwrap_or(Retry {
                    at: Instant::now(),
                    pause: SHORTEST_PAUSE,
                });
                if retry.at > Instant::now() {
                    retries.insert(suspect.hash, retry);
                } else if let Err(error) = self.repair(suspect, retry.pause >= HEAD_START).await {
                    tracing::debug!(hash = %suspect.hash, %error, "a suspect piece is not repaired yet");
                    retries.insert(
                        suspect.hash,
                        Retry {
                            at: Instant::now() + retry.pause,
                            pause: LONGEST_PAUSE.min(retry.pause * 2),
                        },
                    );
                }
            }
            match page.get(PAGE - 1) {
                Some(last) => after = Some(last.hash),
                None => return retries,
            }
        }
    }

    async fn repair(&self, suspect: &Suspect, is_overdue: bool) -> io::Result<()> {
        let Err(error) = suspect.check().await else {
            return Ok(());
        };
        let Some((block, _)) = suspect.piece().map_err(io::Error::other)? else {
            return Err(error);
        };
        let combiner = self
            .at_any_member(block)
            .await
            .map_err(|_| io::ErrorKind::Interrupted)?
            .combiner();
        let can_be_fetched =
            combiner.search().await.copies() > 0 && self.blocks().store.room_for(suspect.size())?;
        if can_be_fetched && !is_overdue {
            return Err(error);
        }
        suspect
            .rebuild(async |number| combiner.stripe(number).await)
            .await?;
        tracing::info!(hash = %suspect.hash, "rebuilt a damaged block from the good parts of all its copies and shards");
        Ok(())
    }
}
