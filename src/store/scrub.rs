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

use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::{ContentHash, StoreError, WallTime};
pub use inspection::ScrubState;
use inspection::{Inspection, Steps};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::{Degraded, ReadError, Store};

/// What a block costs besides its bytes, in bytes, so that many small ones are paced, too. About
/// a page of the disk.
const BLOCK_OVERHEAD: u64 = 4096;
/// How many bytes are read before the scrub pauses to keep its pace.
const BURST: u64 = 2 << 20;
/// How often the progress of a scrub is written to the disk.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// Pause after an error of the store.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// How often to ask the wall clock whether a scrub is due: the clock may be set.
const CLOCK_INTERVAL: Duration = Duration::from_secs(600);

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

    /// Returns the progress of the running scrub, or the result of the last one.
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
    unpaced_bytes: u64,
    /// When the progress was last written to the disk.
    last_saved: Instant,
    /// Whether the folder has no saved state yet. Saving one begins the first interval.
    is_unsaved: bool,
}

impl Scrubber {
    /// Creates the scrubber of a store, and the handle that starts scrubs. `wall` reads the clock.
    pub fn new(
        store: Store,
        wall: fn() -> WallTime,
        pace: Pace,
    ) -> Result<(Self, Scrub), StoreError> {
        let now = wall().0;
        let saved_state = store.scrub()?;
        let is_unsaved = saved_state.is_none();
        // In a new folder, the interval until the first scrub begins now.
        let state = saved_state.unwrap_or_else(|| ScrubState {
            begun: now,
            ..ScrubState::default()
        });

        let scrub = Scrub {
            asked: Arc::default(),
            state: Arc::new(Mutex::new(state)),
        };
        let scrubber = Self {
            scrub: scrub.clone(),
            store,
            wall,
            pace,
            unpaced_bytes: 0,
            last_saved: Instant::now(),
            is_unsaved,
        };
        Ok((scrubber, scrub))
    }

    /// Runs until its runtime ends. If the store fails, the scrub continues after the last checked
    /// block once the store is open again.
    pub async fn run(mut self) {
        loop {
            let Err(error) = self.work().await;
            tracing::debug!(
                %error,
                "the scrub (integrity check) is paused until the store recovers"
            );
            sleep(RETRY_DELAY).await;
        }
    }

    /// Checks the records if the start has skipped that, finishes an interrupted scrub, and then
    /// runs each further scrub when it is due. Returns only after an error of the store.
    async fn work(&mut self) -> Result<Infallible, StoreError> {
        let store = self.store.clone();
        spawn_blocking(move || store.verify_records())
            .await
            .map_err(task_error)??;
        if self.is_unsaved {
            self.save_progress().await?;
            self.is_unsaved = false;
        }
        if self.scrub.state().running {
            // A restart of the node interrupted this scrub.
            self.pass().await?;
        }
        loop {
            self.wait_until_due().await;
            self.begin();
            self.pass().await?;
        }
    }

    /// Waits until the interval since the last scrub has passed, or until a scrub is asked for.
    async fn wait_until_due(&self) {
        loop {
            let now = (self.wall)().0;
            let since_last = Duration::from_millis(now.saturating_sub(self.scrub.state().begun));
            let remaining = match self.pace.interval {
                Some(interval) => interval.saturating_sub(since_last),
                None => Duration::MAX,
            };
            if remaining.is_zero() {
                return;
            }

            // The wall clock may be set meanwhile, so read it again from time to time.
            let request = timeout(remaining.min(CLOCK_INTERVAL), self.scrub.asked.notified());
            if request.await.is_ok() {
                return;
            }
        }
    }

    /// Resets the progress for a new scrub.
    fn begin(&self) {
        let mut state = self.scrub.state.lock();
        *state = ScrubState {
            running: true,
            begun: (self.wall)().0,
            finished: state.finished,
            ..ScrubState::default()
        };
    }

    /// Runs one pass, or the rest of it: checks all blocks, and then the records and their indexes.
    async fn pass(&mut self) -> Result<(), StoreError> {
        self.save_progress().await?;
        tracing::info!("scrub started: checking all stored data for corruption");
        while let Some(hash) = self.store.next_block(self.scrub.state().behind)? {
            self.check_block(hash).await;
            {
                let mut state = self.scrub.state.lock();
                state.blocks += 1;
                state.behind = Some(hash);
            }
            self.keep_pace(BLOCK_OVERHEAD).await;
            if self.last_saved.elapsed() >= SAVE_INTERVAL {
                self.save_progress().await?;
            }
        }

        let store = self.store.clone();
        let rows = spawn_blocking(move || store.check_rows())
            .await
            .map_err(task_error)??;
        self.end(rows.damaged);
        self.save_progress().await?;
        if !rows.are_indexes_right {
            // The runtime reopens a degraded store, and that rebuilds the indexes.
            self.store.shared.database.health.degrade(Degraded {
                why: "the indexes do not match the records".to_owned(),
                no_room: false,
            });
        }
        Ok(())
    }

    /// Verifies one block, and counts its bytes or its damage.
    async fn check_block(&mut self, hash: ContentHash) {
        match self.store.inspect(hash).await {
            Ok(Inspection::Intact(bytes)) => self.on_bytes_checked(bytes).await,
            Ok(Inspection::Damaged) => self.scrub.state.lock().bad += 1,
            Ok(Inspection::Gone) => {}
            Ok(Inspection::InSteps(steps)) => self.check_in_steps(steps).await,
            // Perhaps the next scrub can open the file.
            Err(error) => tracing::warn!(
                %hash,
                %error,
                "the scrub (integrity check) skipped a block that it could not open"
            ),
        }
    }

    /// Verifies a large block step by step on the blocking pool, with pauses to keep the pace.
    async fn check_in_steps(&mut self, mut steps: Steps) {
        loop {
            match steps.step().await {
                Ok(0) => return,
                Ok(bytes) => self.on_bytes_checked(bytes).await,
                Err(ReadError::Damaged) => {
                    self.scrub.state.lock().bad += 1;
                    return;
                }
                Err(ReadError::Local(error)) => {
                    tracing::warn!(
                        %error,
                        "the scrub (integrity check) skipped a block after a read error"
                    );
                    return;
                }
            }
        }
    }

    async fn on_bytes_checked(&mut self, bytes: u64) {
        self.scrub.state.lock().bytes += bytes;
        self.keep_pace(bytes).await;
    }

    /// Counts `bytes` as read. After each [`BURST`], sleeps for as long as those bytes take at the
    /// allowed rate.
    async fn keep_pace(&mut self, bytes: u64) {
        self.unpaced_bytes += bytes;
        if self.unpaced_bytes >= BURST {
            let burst = std::mem::take(&mut self.unpaced_bytes);
            let micros = burst.saturating_mul(1_000_000) / self.pace.rate.max(1);
            sleep(Duration::from_micros(micros)).await;
        }
    }

    /// Marks the scrub as finished, and logs its result.
    fn end(&self, damaged_records: usize) {
        let mut state = self.scrub.state.lock();
        state.running = false;
        state.behind = None;
        state.finished = Some((self.wall)().0);
        state.records_bad = damaged_records as u64;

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

    async fn save_progress(&mut self) -> Result<(), StoreError> {
        self.last_saved = Instant::now();
        let state = self.scrub.state();
        self.store.keep_scrub(&state).await
    }
}

/// Converts the error of a check that has panicked. It ends the pass like an error of the store.
fn task_error(error: tokio::task::JoinError) -> StoreError {
    StoreError(error.to_string())
}
