//! The scrub detects bit rot: it periodically reads every block and verifies its hash, under a
//! rate limit.
//!
//! 1. A pass of the scrub checks every block that exists throughout the pass. After a restart of
//!    the node, the pass resumes from its last saved position.
//! 2. The scrub reads at most [`Pace::rate`] bytes per second, in steps of 1 MiB on the blocking
//!    pool, to leave most of the disk's bandwidth to clients.
//! 3. A pass also resumes when the store is reopened after a disk error.
//! 4. A corrupt block becomes a suspect and is repaired, just as when a reader finds it
//!    ([`crate::suspects`]).
//! 5. A pass ends with a check of the records and their indexes. Indexes that are wrong are rebuilt
//!    at once.

pub(crate) mod inspection;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::{StoreError, WallTime};
pub use inspection::ScrubState;
use inspection::{Inspection, Steps};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::{Degraded, ReadError, Store};

/// What a block costs besides its bytes, in bytes, so that many small ones are paced, too. About
/// a page of the disk.
const EACH: u64 = 4096;
/// How many bytes are read before the scrub pauses to keep its pace.
const BURST: u64 = 2 << 20;
/// How often the progress of a scrub is written to the disk.
const KEPT_EVERY: Duration = Duration::from_secs(30);
/// Pause after an error of the store.
const AGAIN: Duration = Duration::from_secs(30);
/// How often to ask the wall clock whether a scrub is due: the clock may be set.
const LOOK: Duration = Duration::from_secs(600);

/// How often a scrub runs, and how fast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// Time from the beginning of one scrub to that of the next. `None`: a scrub runs only when
    /// asked for.
    pub interval: Option<Duration>,
    /// Bytes a second at most.
    pub rate: u64,
}

/// Starts scrubs and tells how far they are.
#[derive(Debug, Clone, Default)]
pub struct Scrub {
    asked: Arc<Notify>,
    state: Arc<Mutex<ScrubState>>,
}

impl Scrub {
    /// Begins a scrub, unless one is under way.
    pub fn start(&self) {
        let mut state = self.state.lock();
        if !state.running {
            // Set this at once, so that the caller can wait for the end of the scrub.
            *state = ScrubState {
                running: true,
                finished: state.finished,
                begun: state.begun,
                ..ScrubState::default()
            };
            self.asked.notify_one();
        }
    }

    /// How far it is.
    pub fn state(&self) -> ScrubState {
        self.state.lock().clone()
    }
}

/// Runs the scrubs of a store.
pub struct Scrubber {
    scrub: Scrub,
    store: Store,
    wall: fn() -> WallTime,
    pace: Pace,
    /// Bytes read since the last pause.
    owed: u64,
    kept: Instant,
    /// The folder has had no scrub: the first interval begins now.
    fresh: bool,
}

impl Scrubber {
    /// A scrubber of that store, and the handle that starts scrubs.
    pub fn new(
        store: Store,
        wall: fn() -> WallTime,
        pace: Pace,
    ) -> Result<(Self, Scrub), StoreError> {
        let now = wall().0;
        let known = store.scrub()?;
        let fresh = known.is_none();
        let state = known.unwrap_or_else(|| ScrubState {
            begun: now,
            ..ScrubState::default()
        });
        let scrub = Scrub {
            asked: Arc::default(),
            state: Arc::new(Mutex::new(state)),
        };
        Ok((
            Self {
                scrub: scrub.clone(),
                store,
                wall,
                pace,
                owed: 0,
                kept: Instant::now(),
                fresh,
            },
            scrub,
        ))
    }

    /// Runs until its runtime ends. If the store fails, the scrub continues after the last checked
    /// block once the store is open again.
    pub async fn run(mut self) {
        loop {
            let Err(error) = self.work().await;
            tracing::debug!(%error, "the scrub (integrity check) is paused until the store recovers");
            sleep(AGAIN).await;
        }
    }

    async fn work(&mut self) -> Result<Infallible, StoreError> {
        let store = self.store.clone();
        spawn_blocking(move || store.verify_records())
            .await
            .map_err(broken)??;
        if self.fresh {
            self.keep().await?;
            self.fresh = false;
        }
        if self.scrub.state().running {
            // A restart of the node interrupted this scrub.
            self.pass().await?;
        }
        loop {
            self.wait().await;
            self.begin();
            self.pass().await?;
        }
    }

    /// Waits until a scrub is due or asked for.
    async fn wait(&self) {
        loop {
            let now = (self.wall)().0;
            let since = Duration::from_millis(now.saturating_sub(self.scrub.state().begun));
            let left = self
                .pace
                .interval
                .map_or(LOOK, |interval| interval.saturating_sub(since));
            if left.is_zero()
                || timeout(left.min(LOOK), self.scrub.asked.notified())
                    .await
                    .is_ok()
            {
                return;
            }
        }
    }

    fn begin(&self) {
        let mut state = self.scrub.state.lock();
        *state = ScrubState {
            running: true,
            begun: (self.wall)().0,
            finished: state.finished,
            ..ScrubState::default()
        };
    }

    async fn pass(&mut self) -> Result<(), StoreError> {
        self.keep().await?;
        tracing::info!("scrub started: checking all stored data for corruption");
        while let Some(hash) = self.store.next_block(self.scrub.state().behind)? {
            let store = self.store.clone();
            let begun = spawn_blocking(move || store.inspect(hash))
                .await
                .map_err(broken)?;
            match begun {
                Ok(Inspection::Right(bytes)) => self.looked_at(bytes).await,
                Ok(Inspection::Damaged) => self.scrub.state.lock().bad += 1,
                Ok(Inspection::Gone) => {}
                Ok(Inspection::Begun(steps)) => self.look(steps).await?,
                // Perhaps the next scrub can open the file.
                Err(error) => {
                    tracing::warn!(%hash, %error, "the scrub (integrity check) skipped a block that it could not open")
                }
            }
            {
                let mut state = self.scrub.state.lock();
                state.blocks += 1;
                state.behind = Some(hash);
            }
            self.keep_pace(EACH).await;
            if self.kept.elapsed() >= KEPT_EVERY {
                self.keep().await?;
            }
        }
        let store = self.store.clone();
        let rows = spawn_blocking(move || store.check_rows())
            .await
            .map_err(broken)??;
        self.end(rows.damaged);
        self.keep().await?;
        if !rows.are_indexes_right {
            // The runtime reopens a degraded store, and that rebuilds them.
            self.store.shared.database.health.degrade(Degraded {
                why: "the indexes do not match the records".to_owned(),
                no_room: false,
            });
        }
        Ok(())
    }

    async fn look(&mut self, mut steps: Steps) -> Result<(), StoreError> {
        loop {
            let looked = spawn_blocking(move || {
                let result = steps.step();
                (steps, result)
            });
            let result;
            (steps, result) = looked.await.map_err(broken)?;
            match result {
                Ok(0) => return Ok(()),
                Ok(bytes) => self.looked_at(bytes).await,
                Err(ReadError::Damaged) => {
                    self.scrub.state.lock().bad += 1;
                    return Ok(());
                }
                Err(ReadError::Local(error)) => {
                    tracing::warn!(%error, "the scrub (integrity check) skipped a block after a read error");
                    return Ok(());
                }
            }
        }
    }

    async fn looked_at(&mut self, bytes: u64) {
        self.scrub.state.lock().bytes += bytes;
        self.keep_pace(bytes).await;
    }

    async fn keep_pace(&mut self, bytes: u64) {
        self.owed += bytes;
        if self.owed >= BURST {
            let owed = std::mem::take(&mut self.owed);
            sleep(Duration::from_micros(
                owed.saturating_mul(1_000_000) / self.pace.rate.max(1),
            ))
            .await;
        }
    }

    fn end(&self, rows: usize) {
        let mut state = self.scrub.state.lock();
        (state.running, state.behind) = (false, None);
        state.finished = Some((self.wall)().0);
        state.records_bad = rows as u64;
        let ScrubState {
            blocks,
            bytes,
            bad,
            records_bad,
            ..
        } = *state;
        if bad + records_bad > 0 {
            tracing::error!(
                blocks,
                bytes,
                bad,
                records_bad,
                "the scrub found corrupt data; check the disk that holds the data folder"
            );
        } else {
            tracing::info!(blocks, bytes, "the scrub found no corrupt data");
        }
    }

    async fn keep(&mut self) -> Result<(), StoreError> {
        self.kept = Instant::now();
        let state = self.scrub.state();
        self.store.keep_scrub(&state).await
    }
}

/// The error for a check that panicked: the store cannot be trusted with more.
fn broken(error: tokio::task::JoinError) -> StoreError {
    StoreError(error.to_string())
}
