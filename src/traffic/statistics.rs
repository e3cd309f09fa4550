//! Collects the summaries of the workers, and saves them.
//!
//! 1. A request is in exactly one place: with its worker, among the unsaved summaries, or in the
//!    file. It moves only under the lock that a reader holds too.
//! 2. While the file cannot be written, the last [`MAX_MINUTES`] minutes stay in memory.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_service::{Error, Service};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::database::{Excerpt, Minutes, TrafficFile};
use crate::periods::{HOUR, Window, minute_of, start_of};
use crate::summary::{CAPACITY, Merge as _, Summary};

/// The time between two saves, and so about the most that a crash loses.
const INTERVAL: Duration = Duration::from_secs(30);
const MAX_MINUTES: usize = 10;
/// With more values than this in a worker's lists, which is a few megabytes, they shrink to
/// [`SMALL_CAPACITY`].
const MAX_VALUES: usize = 32_768;
const SMALL_CAPACITY: usize = 16;

pub(crate) struct Statistics {
    /// One for each worker, and `shared`.
    all: Mutex<Vec<Arc<Mutex<Pending>>>>,
    /// For what is counted rarely.
    shared: Arc<Mutex<Pending>>,
    collected: Arc<tokio::sync::Mutex<Collected>>,
}

/// Summaries that are not saved yet.
#[derive(Default)]
pub(crate) struct Pending {
    minutes: Minutes,
    /// The number of values in all their lists.
    values: usize,
}

struct Collected {
    unsaved: Pending,
    file: TrafficFile,
}

impl Pending {
    pub(crate) fn has(&self, subject: &Subject) -> bool {
        self.minutes
            .values()
            .any(|subjects| subjects.contains_key(subject))
    }

    /// The capacity that its lists can have now.
    pub(crate) fn capacity(&self) -> usize {
        if self.values < MAX_VALUES {
            CAPACITY
        } else {
            SMALL_CAPACITY
        }
    }

    pub(crate) fn update(
        &mut self,
        subject: &Subject,
        minute: u64,
        change: impl FnOnce(&mut Summary),
    ) {
        if self.minutes.len() >= MAX_MINUTES
            && !self.minutes.contains_key(&minute)
            && let Some((_, lost)) = self.minutes.pop_first()
        {
            self.values -= lost.values().map(Summary::values).sum::<usize>();
        }
        let subjects = self.minutes.entry(minute).or_default();
        let summary = match subjects.get_mut(subject) {
            Some(summary) => summary,
            None => subjects.entry(subject.clone()).or_default(),
        };
        self.values -= summary.values();
        change(summary);
        self.values += summary.values();
    }
}

impl Statistics {
    pub(crate) fn new(file: PathBuf) -> Self {
        let shared = Arc::default();
        let collected = Collected {
            unsaved: Pending::default(),
            file: TrafficFile::new(file),
        };
        Self {
            all: Mutex::new(vec![Arc::clone(&shared)]),
            shared,
            collected: Arc::new(collected.into()),
        }
    }

    /// Where a new worker counts, without waiting for the others.
    pub(crate) fn add_worker(&self) -> Arc<Mutex<Pending>> {
        let pending = Arc::default();
        self.all.lock().push(Arc::clone(&pending));
        pending
    }

    pub(crate) fn update(
        &self,
        subject: &Subject,
        now: WallTime,
        change: impl FnOnce(&mut Summary),
    ) {
        self.shared.lock().update(subject, minute_of(now), change);
    }

    /// All that this node has counted for a subject in a window.
    pub(crate) async fn read(&self, subject: Subject, window: Window) -> Result<Excerpt, Error> {
        let read = move |Collected { unsaved, file }: &mut Collected| {
            let mut excerpt = file.read(&subject, window)?;
            for (minute, subjects) in unsaved
                .minutes
                .range(window.from..)
                .take_while(|(minute, _)| **minute <= window.last)
            {
                if let Some(summary) = subjects.get(&subject) {
                    excerpt.summary.merge(summary);
                    excerpt
                        .series
                        .entry(start_of(*minute, window.series_step))
                        .or_default()
                        .merge(&summary.counts);
                }
            }
            Ok(excerpt)
        };
        self.collect_and(read).await.map_err(Error::internal)
    }

    pub(crate) async fn run(&self, service: &Service) {
        let mut expired_at = 0;
        loop {
            sleep(INTERVAL).await;
            let expiry = service
                .reached_time()
                .map(|now| now.0 / 1000)
                .filter(|now| now.abs_diff(expired_at) >= HOUR);
            if service.has_room() {
                expired_at = expiry.unwrap_or(expired_at);
                let save = move |collected: &mut Collected| {
                    collected.save()?;
                    expiry.map_or(Ok(()), |now| collected.file.expire(now))
                };
                warn(self.collect_and(save).await);
            }
        }
    }

    pub(crate) async fn close(&self) {
        warn(
            self.collect_and(|collected| collected.save().map(|()| collected.file.close()))
                .await,
        );
    }

    /// Takes what the workers have counted, and then does some work on a thread that may block.
    async fn collect_and<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Collected) -> Result<T, redb::Error> + Send + 'static,
    ) -> Result<T, redb::Error> {
        let mut collected = Arc::clone(&self.collected).lock_owned().await;
        let taken = Vec::from_iter(
            self.all
                .lock()
                .iter()
                .map(|pending| std::mem::take(&mut *pending.lock())),
        );
        let working = spawn_blocking(move || {
            for (minute, subjects) in taken.into_iter().flat_map(|pending| pending.minutes) {
                for (subject, summary) in subjects {
                    collected
                        .unsaved
                        .update(&subject, minute, |sum| sum.merge(&summary));
                    collected.unsaved.update(&Subject::All, minute, |sum| {
                        sum.merge(&summary.for_all(&subject))
                    });
                }
            }
            work(&mut collected)
        });
        working.await.map_err(std::io::Error::other)?
    }
}

impl Collected {
    fn save(&mut self) -> Result<(), redb::Error> {
        if !self.unsaved.minutes.is_empty() {
            self.file.add(&self.unsaved.minutes)?;
            self.unsaved = Pending::default();
        }
        Ok(())
    }
}

fn warn(saved: Result<(), redb::Error>) {
    if let Err(error) = saved {
        tracing::warn!("cannot save the statistics of the traffic: {error}; check the disk");
    }
}
