//! Gathers the summaries of the workers, and saves them.
//!
//! 1. A request is in exactly one place: with its worker, among the unsaved summaries, or in the
//!    file. It moves only under the lock that a reader holds too.
//! 2. While the file cannot be written, the last [`MAX_MINUTES`] minutes stay in memory.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_service::{Error, Service};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::database::{Excerpt, Minutes, TrafficFile};
use crate::periods::{HOUR, Window, minute_of, seconds_of, start_of};
use crate::summary::{CAPACITY, Merge as _, Summary};

/// The time between two saves, and so about the most that a crash loses.
const INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of minutes whose summaries wait in memory.
const MAX_MINUTES: usize = 10;
/// Once a worker's lists have this many values, which take a few megabytes, their capacity drops to
/// [`SMALL_CAPACITY`].
const MAX_VALUES: usize = 32_768;
const SMALL_CAPACITY: usize = 16;

pub(crate) struct Statistics {
    /// The summaries of each worker, and `shared`.
    sources: Mutex<Vec<Arc<Mutex<Pending>>>>,
    /// The summaries that any thread may update, for events that are counted rarely.
    shared: Arc<Mutex<Pending>>,
    gathered: Arc<tokio::sync::Mutex<Gathered>>,
}

/// Summaries that are not saved yet.
#[derive(Default)]
pub(crate) struct Pending {
    minutes: Minutes,
    /// The number of values in all their lists.
    values: usize,
}

/// The summaries that have been taken from the workers, and the file in which they are saved.
struct Gathered {
    unsaved: Pending,
    file: TrafficFile,
}

impl Pending {
    pub(crate) fn has(&self, subject: &Subject) -> bool {
        self.minutes
            .values()
            .any(|subjects| subjects.contains_key(subject))
    }

    /// Returns the capacity of each list, which is smaller while the lists use much memory.
    pub(crate) fn capacity(&self) -> usize {
        if self.values < MAX_VALUES {
            CAPACITY
        } else {
            SMALL_CAPACITY
        }
    }

    /// Applies `change` to the summary of `subject` for `minute`. If that would start more than
    /// [`MAX_MINUTES`] minutes, the oldest one is dropped first.
    pub(crate) fn update(
        &mut self,
        subject: &Subject,
        minute: u64,
        change: impl FnOnce(&mut Summary),
    ) {
        let needs_room = self.minutes.len() >= MAX_MINUTES && !self.minutes.contains_key(&minute);
        if needs_room && let Some((_, dropped)) = self.minutes.pop_first() {
            self.values -= dropped.values().map(Summary::value_count).sum::<usize>();
        }

        let subjects = self.minutes.entry(minute).or_default();
        // The lookup comes first, so that the subject is cloned only if it is new.
        let summary = match subjects.get_mut(subject) {
            Some(summary) => summary,
            None => subjects.entry(subject.clone()).or_default(),
        };
        // Keep the total number of values in all lists up to date.
        self.values -= summary.value_count();
        change(summary);
        self.values += summary.value_count();
    }
}

impl Statistics {
    /// Creates empty statistics that are saved in `file`.
    pub(crate) fn new(file: PathBuf) -> Self {
        let shared = Arc::default();
        let gathered = Gathered {
            unsaved: Pending::default(),
            file: TrafficFile::new(file),
        };
        Self {
            sources: Mutex::new(vec![Arc::clone(&shared)]),
            shared,
            gathered: Arc::new(gathered.into()),
        }
    }

    /// Registers a worker. Returns its own summaries, so that it never waits for another worker.
    pub(crate) fn add_worker(&self) -> Arc<Mutex<Pending>> {
        let pending = Arc::default();
        self.sources.lock().push(Arc::clone(&pending));
        pending
    }

    /// Applies `change` to the summary of `subject` for the current minute.
    pub(crate) fn update(
        &self,
        subject: &Subject,
        now: WallTime,
        change: impl FnOnce(&mut Summary),
    ) {
        self.shared.lock().update(subject, minute_of(now), change);
    }

    /// Returns all that this node has counted for `subject` in `window`, whether saved or not.
    pub(crate) async fn read(&self, subject: Subject, window: Window) -> Result<Excerpt, Error> {
        self.with_gathered(move |gathered| gathered.read(&subject, window))
            .await
            .map_err(Error::internal)
    }

    /// Saves the summaries at intervals while the disk has room, and removes expired periods about
    /// once an hour. Never returns.
    pub(crate) async fn run(&self, service: &Service) {
        let mut last_expiry = 0;
        loop {
            sleep(INTERVAL).await;
            if !service.has_room() {
                continue;
            }

            // Only the time on which the network agrees may make something expire.
            let mut expire_at = None;
            if let Some(now) = service.reached_time().map(seconds_of)
                && now.abs_diff(last_expiry) >= HOUR
            {
                expire_at = Some(now);
                last_expiry = now;
            }
            let save = move |gathered: &mut Gathered| {
                gathered.save()?;
                if let Some(now) = expire_at {
                    gathered.file.expire(now)?;
                }
                Ok(())
            };
            warn_if_failed(self.with_gathered(save).await);
        }
    }

    /// Saves the summaries for the last time, and closes the file.
    pub(crate) async fn close(&self) {
        let save_and_close = |gathered: &mut Gathered| {
            gathered.save()?;
            gathered.file.close();
            Ok(())
        };
        warn_if_failed(self.with_gathered(save_and_close).await);
    }

    /// Takes the summaries from all workers, and then runs `work` on a thread that may block.
    async fn with_gathered<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Gathered) -> Result<T, redb::Error> + Send + 'static,
    ) -> Result<T, redb::Error> {
        // The lock comes first, so that no reader misses summaries that are being moved.
        let mut gathered = Arc::clone(&self.gathered).lock_owned().await;
        let mut taken = Vec::new();
        for source in self.sources.lock().iter() {
            taken.push(std::mem::take(&mut *source.lock()));
        }

        let task = spawn_blocking(move || {
            for pending in taken {
                gathered.add(pending);
            }
            work(&mut gathered)
        });
        task.await.map_err(std::io::Error::other)?
    }
}

impl Gathered {
    /// Adds each of a worker's summaries to its own subject, and to [`Subject::All`].
    fn add(&mut self, pending: Pending) {
        for (minute, subjects) in pending.minutes {
            for (subject, summary) in subjects {
                self.unsaved
                    .update(&subject, minute, |sum| sum.merge(&summary));
                let share = summary.share_of_all(&subject);
                self.unsaved
                    .update(&Subject::All, minute, |sum| sum.merge(&share));
            }
        }
    }

    /// Returns the sum of the saved and the unsaved traffic of `subject` in `window`.
    fn read(&mut self, subject: &Subject, window: Window) -> Result<Excerpt, redb::Error> {
        let mut excerpt = self.file.read(subject, window)?;
        for (&minute, subjects) in &self.unsaved.minutes {
            if (window.from..=window.last).contains(&minute)
                && let Some(summary) = subjects.get(subject)
            {
                excerpt.summary.merge(summary);
                let period = start_of(minute, window.series_step);
                excerpt
                    .series
                    .entry(period)
                    .or_default()
                    .merge(&summary.counts);
            }
        }
        Ok(excerpt)
    }

    /// Moves the unsaved summaries to the file. If that fails, they stay in memory.
    fn save(&mut self) -> Result<(), redb::Error> {
        if !self.unsaved.minutes.is_empty() {
            self.file.add(&self.unsaved.minutes)?;
            self.unsaved = Pending::default();
        }
        Ok(())
    }
}

fn warn_if_failed(saved: Result<(), redb::Error>) {
    if let Err(error) = saved {
        tracing::warn!("cannot save the statistics of the traffic: {error}; check the disk");
    }
}
