//! Answers "is my data safe?" for the whole network, by counting the copies of all files (proposal
//! 0039).
//!
//! A count takes time in proportion to the number of files, so it runs in the background, and a
//! client gets the last result.
//!
//! 1. A count begins only when a client asks, so an idle network sends nothing for it. One runs at
//!    a time.
//! 2. A result is reused for `REUSE_FACTOR` times as long as its count took, unless the members,
//!    the settings or this node's damaged copies have changed, or a client demands a fresh one.
//!    That demand is ignored if many files were all found safe.
//! 3. No client waits longer than `MAX_WAIT`.
//! 4. A running count is reported as soon as it is worse than the last result.

mod files;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use gossip_cdn_platform::threads;
use gossip_cdn_protocol::model::layout::NetworkSettings;
use gossip_cdn_protocol::{MemberState, NodeId, WallTime};
pub use gossip_cdn_schema::health::Safety;
use gossip_cdn_schema::health::{FileCounts, Storage};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

pub use self::files::{CheckedFile, CheckedPage, FileChecker};
use crate::Error;
use crate::readiness::Indicators;

/// A result is reused for this many times the duration of its count. So a client that keeps asking
/// makes this node count for about 1% of the time.
const REUSE_FACTOR: u32 = 100;
/// How long a client waits for a count under way.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// With this many files, a count takes longer than [`MAX_WAIT`].
const MANY_FILES: u64 = 50_000;

/// What the result of a count depends on, apart from the files. A change makes the result outdated.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Circumstances {
    /// Each member's state, its incarnation, and whether this node has met it. A member may restart
    /// without its files.
    members: Vec<(NodeId, MemberState, u64, bool)>,
    settings: NetworkSettings,
    /// The number of damaged copies at this node.
    damaged: u64,
    /// Whether this node's records may be outdated.
    is_outdated: bool,
}

/// The result of counting the copies of the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HealthReport {
    /// The files in each state.
    pub files: FileCounts,
    /// The fewest copies among the files that have all of theirs. A small network keeps fewer than
    /// its setting says.
    pub fewest_copies: Option<usize>,
    /// Their sizes, and the losses that they survive.
    pub storage: Storage,
    /// When the count began.
    pub began: WallTime,
    /// Whether the count is still under way, and has seen only some of the files.
    pub is_partial: bool,
}

impl HealthReport {
    /// Adds a checked file to the totals.
    fn add(&mut self, file: &CheckedFile) {
        file.add_to(&mut self.storage);
        match file.safety {
            Safety::Replicated => {
                self.files.replicated += 1;
                if self.fewest_copies.is_none_or(|fewest| file.copies < fewest) {
                    self.fewest_copies = Some(file.copies);
                }
            }
            Safety::Copying => self.files.copying += 1,
            Safety::UnderReplicated => self.files.under_replicated += 1,
            Safety::Unavailable => self.files.unavailable += 1,
            Safety::Damaged => self.files.damaged += 1,
            Safety::Lost => self.files.lost += 1,
        }
    }
}

#[derive(Debug)]
struct FinishedCount {
    report: HealthReport,
    circumstances: Circumstances,
    expires: Instant,
}

#[derive(Debug, Default)]
struct Progress {
    latest: Option<FinishedCount>,
    is_counting: bool,
    /// What the count under way has found so far.
    partial: Option<HealthReport>,
    /// A client wants a count that begins after the one under way.
    must_repeat: bool,
}

impl Progress {
    /// Returns whether the last count can answer a request, so that no new count is needed.
    fn suffices(&self, circumstances: &Circumstances, must_be_fresh: bool) -> bool {
        let Some(latest) = &self.latest else {
            return false;
        };
        if latest.circumstances != *circumstances || Instant::now() >= latest.expires {
            return false;
        }
        if !must_be_fresh {
            return true;
        }
        // A fresh count is skipped only if it would take long, and the last one found nothing
        // wrong.
        let files = &latest.report.files;
        let are_all_safe = !files.is_worse_than(&FileCounts::default());
        files.replicated >= MANY_FILES && are_all_safe
    }

    /// Returns the result of the last count, or the partial result of the running count if that is
    /// already worse.
    fn report(&self) -> Option<HealthReport> {
        let latest = self.latest.as_ref().map(|count| count.report);
        let latest_files = latest.map(|report| report.files).unwrap_or_default();
        match self.partial {
            Some(partial) if partial.files.is_worse_than(&latest_files) => Some(partial),
            Some(_) | None => latest,
        }
    }
}

/// The health of the network's data, as this node sees it. All workers share it.
#[derive(Clone)]
pub struct DataHealth {
    /// Finds the files that lack copies.
    pub checker: FileChecker,
    progress: Arc<Mutex<Progress>>,
    finished: Arc<Notify>,
}

impl DataHealth {
    pub(crate) fn new(checker: FileChecker) -> Self {
        Self {
            checker,
            progress: Arc::default(),
            finished: Arc::default(),
        }
    }

    /// Starts counting the copies of all files unless a recent result will do, and waits a moment
    /// for the count. Returns the report, or `None` if there is none yet, and whether a count is
    /// still running.
    pub async fn report(&self, must_be_fresh: bool) -> Result<(Option<HealthReport>, bool), Error> {
        let deadline = Instant::now() + MAX_WAIT;
        let circumstances = self.circumstances().await?;

        // Subscribe first, because the count may finish at once.
        let finished = self.finished.notified();
        let is_counting = self.start_if_needed(&circumstances, must_be_fresh);
        if is_counting {
            drop(timeout_at(deadline, finished).await);
        }

        let progress = self.progress.lock();
        Ok((progress.report(), progress.is_counting))
    }

    /// Starts a count in the background, unless one is running or the last one suffices. Returns
    /// whether a count is running now.
    fn start_if_needed(&self, circumstances: &Circumstances, must_be_fresh: bool) -> bool {
        let mut progress = self.progress.lock();
        if progress.is_counting {
            // The running count began before this request, so it is not fresh.
            if must_be_fresh {
                progress.must_repeat = true;
            }
        } else if !progress.suffices(circumstances, must_be_fresh) {
            progress.is_counting = true;
            drop(threads::spawn(self.clone().run()));
        }
        progress.is_counting
    }

    /// Counts the copies of all files, and repeats that as long as clients have asked for a fresh
    /// count meanwhile. Then wakes the waiting clients.
    async fn run(self) {
        loop {
            let latest = match self.count().await {
                Ok(count) => Some(count),
                Err(error) => {
                    tracing::debug!(?error, "cannot count the copies of the files");
                    // Reporting no result is safer than reporting an old one.
                    None
                }
            };

            let mut progress = self.progress.lock();
            let must_repeat = progress.must_repeat;
            *progress = Progress {
                latest,
                is_counting: must_repeat,
                ..Progress::default()
            };
            if !must_repeat {
                break;
            }
        }
        self.finished.notify_waiters();
    }

    /// Counts the copies of all files, and publishes the partial result after each page.
    async fn count(&self) -> Result<FinishedCount, Error> {
        let circumstances = self.circumstances().await?;
        let mut report = HealthReport {
            files: FileCounts::default(),
            fewest_copies: None,
            storage: Storage::default(),
            began: self.checker.driver.now(),
            is_partial: true,
        };
        let started = Instant::now();

        let mut pages = pin!(self.checker.pages(None, Safety::Replicated));
        while let Some(page) = pages.try_next().await? {
            for file in &page.files {
                report.add(file);
            }
            self.progress.lock().partial = Some(report);
        }

        report.is_partial = false;
        Ok(FinishedCount {
            report,
            circumstances,
            expires: Instant::now() + started.elapsed() * REUSE_FACTOR,
        })
    }

    /// Reads the state on which a count of the copies depends: the members, the settings and this
    /// node's damaged copies. An earlier count is reused only while this state is unchanged.
    async fn circumstances(&self) -> Result<Circumstances, Error> {
        let damaged = self.checker.store.usage().damaged;
        let circumstances = self.checker.driver.look(move |node, _| {
            let membership = node.membership();
            let mut members = Vec::new();
            for (member, _) in membership.others() {
                let has_met = membership.has_met(member.id);
                members.push((member.id, member.state, member.incarnation, has_met));
            }
            Circumstances {
                members,
                settings: node.settings(),
                damaged,
                is_outdated: Indicators::why_outdated(node).is_some(),
            }
        });
        Ok(circumstances.await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn circumstances(damaged: u64) -> Circumstances {
        Circumstances {
            members: vec![],
            settings: NetworkSettings::default(),
            damaged,
            is_outdated: false,
        }
    }

    fn report(replicated: u64, lost: u64, is_partial: bool) -> HealthReport {
        HealthReport {
            files: FileCounts {
                replicated,
                lost,
                ..FileCounts::default()
            },
            fewest_copies: None,
            storage: Storage::default(),
            began: WallTime(0),
            is_partial,
        }
    }

    fn after(report: HealthReport) -> Progress {
        let expires = Instant::now() + Duration::from_secs(60);
        Progress {
            latest: Some(FinishedCount {
                report,
                circumstances: circumstances(0),
                expires,
            }),
            ..Progress::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fresh_count_is_spared_only_for_many_safe_files_while_nothing_has_changed() {
        let many = after(report(MANY_FILES, 0, false));
        assert!(many.suffices(&circumstances(0), true) && !many.suffices(&circumstances(1), false));
        for other in [
            report(MANY_FILES - 1, 0, false),
            report(MANY_FILES, 1, false),
        ]
        .map(after)
        {
            assert!(
                other.suffices(&circumstances(0), false)
                    && !other.suffices(&circumstances(0), true)
            );
        }
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(!many.suffices(&circumstances(0), false));
    }

    #[test]
    fn a_count_under_way_is_reported_as_soon_as_it_has_worse_news() {
        let latest = report(99, 1, false);
        let partial = |lost| Some(report(5, lost, true));
        let reported = |lost| {
            Progress {
                partial: partial(lost),
                ..after(latest)
            }
            .report()
        };
        assert_eq!(
            [0, 1, 2].map(reported),
            [Some(latest), Some(latest), partial(2)]
        );
        assert_eq!(
            [0, 1].map(|lost| Progress {
                partial: partial(lost),
                ..Progress::default()
            }
            .report()),
            [None, partial(1)]
        );
    }
}
