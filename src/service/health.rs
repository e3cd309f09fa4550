//! Answers "is my data safe?" for the whole network, by counting the copies of all files (proposal
//! 0039).
//!
//! A count takes time in proportion to the number of files, so it runs in the background, and a
//! client gets the last result.
//!
//! 1. A count begins only when a client asks, so an idle network sends nothing for it. One runs at
//!    a time.
//! 2. A result is used for `REST` times as long as it took, unless the members, the settings or
//!    this node's damaged copies have changed, or a client demands a fresh one. That demand is
//!    ignored if many files were all found safe.
//! 3. No client waits longer than `MAX_WAIT`.
//! 4. Bad news does not wait for the end of a count.

mod files;
pub mod salvage;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use gossip_cdn_protocol::model::layout::NetworkSettings;
use gossip_cdn_protocol::{MemberState, NodeId, WallTime};
use gossip_cdn_schema::health::{FileCounts, Storage};
use gossip_cdn_server::tasks::Tasks;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

pub use self::files::{CheckedFile, CheckedPage, FileChecker, Safety};
use crate::Error;
use crate::readiness::Signs;

/// A client that keeps asking makes this node count for one part in so many of its time.
const REST: u32 = 100;
/// How long a client waits for a count under way.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// With so many files, a count takes longer than [`MAX_WAIT`].
const MANY_FILES: u64 = 50_000;

/// What a count depends on, apart from the files.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Circumstances {
    /// Each member's state, its incarnation, and whether this node has met it. A member may restart
    /// without its files.
    members: Vec<(NodeId, MemberState, u64, bool)>,
    settings: NetworkSettings,
    damaged: u64,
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
    is_repeated: bool,
}

impl Progress {
    /// Whether the last count can answer a request.
    fn suffices(&self, circumstances: &Circumstances, must_be_fresh: bool) -> bool {
        self.latest.as_ref().is_some_and(
            |FinishedCount {
                 report: HealthReport { files, .. },
                 circumstances: then,
                 expires,
             }| {
                let are_many_and_safe =
                    files.replicated >= MANY_FILES && !files.is_worse_than(&FileCounts::default());
                then == circumstances
                    && Instant::now() < *expires
                    && (!must_be_fresh || are_many_and_safe)
            },
        )
    }

    /// The last count, unless the one under way has already found worse.
    fn report(&self) -> Option<HealthReport> {
        let latest = self.latest.as_ref().map(|count| count.report);
        let known = latest.map(|report| report.files).unwrap_or_default();
        self.partial
            .filter(|partial| partial.files.is_worse_than(&known))
            .or(latest)
    }
}

/// The health of the network's data, as this node sees it. All workers share it.
#[derive(Clone)]
pub struct DataHealth {
    /// Finds the files that lack copies.
    pub checker: FileChecker,
    tasks: Tasks,
    progress: Arc<Mutex<Progress>>,
    finished: Arc<Notify>,
}

impl DataHealth {
    pub(crate) fn new(checker: FileChecker, tasks: Tasks) -> Self {
        Self {
            checker,
            tasks,
            progress: Arc::default(),
            finished: Arc::default(),
        }
    }

    /// What is known about the files, and whether a count is under way. Begins a count if one is
    /// due, and waits a moment for it.
    pub async fn report(&self, must_be_fresh: bool) -> Result<(Option<HealthReport>, bool), Error> {
        let deadline = Instant::now() + MAX_WAIT;
        let circumstances = self.circumstances().await?;
        let finished = self.finished.notified();
        if self.begin(&circumstances, must_be_fresh) {
            drop(timeout_at(deadline, finished).await);
        }
        let progress = self.progress.lock();
        Ok((progress.report(), progress.is_counting))
    }

    /// Begins a count if one is due. Returns whether one is under way.
    fn begin(&self, circumstances: &Circumstances, must_be_fresh: bool) -> bool {
        let mut progress = self.progress.lock();
        if progress.is_counting {
            progress.is_repeated |= must_be_fresh;
        } else if !progress.suffices(circumstances, must_be_fresh) {
            progress.is_counting = true;
            drop(self.tasks.spawn(self.clone().run()));
        }
        progress.is_counting
    }

    async fn run(self) {
        let mut is_counting = true;
        while is_counting {
            // After a failure the answer is unknown, which is safer than an old one.
            let latest = self
                .count()
                .await
                .inspect_err(|error| {
                    tracing::debug!(?error, "cannot count the copies of the files")
                })
                .ok();
            let mut progress = self.progress.lock();
            is_counting = progress.is_repeated;
            *progress = Progress {
                latest,
                is_counting,
                ..Progress::default()
            };
        }
        self.finished.notify_waiters();
    }

    async fn count(&self) -> Result<FinishedCount, Error> {
        let circumstances = self.circumstances().await?;
        let began = self.checker.driver.now();
        let started = Instant::now();
        let mut files = FileCounts::default();
        let mut pages = pin!(self.checker.pages(None, Safety::Replicated));
        let mut fewest_copies = None;
        let mut storage = Storage::default();
        while let Some(page) = pages.try_next().await? {
            for file in page.files {
                file.add_to(&mut storage);
                if file.safety == Safety::Replicated {
                    fewest_copies = Some(file.copies.min(fewest_copies.unwrap_or(file.copies)));
                }
                *match file.safety {
                    Safety::Replicated => &mut files.replicated,
                    Safety::Copying => &mut files.copying,
                    Safety::UnderReplicated => &mut files.under_replicated,
                    Safety::Unavailable => &mut files.unavailable,
                    Safety::Damaged => &mut files.damaged,
                    Safety::Lost => &mut files.lost,
                } += 1;
            }
            self.progress.lock().partial = Some(HealthReport {
                files,
                fewest_copies,
                storage,
                began,
                is_partial: true,
            });
        }
        let report = HealthReport {
            files,
            fewest_copies,
            storage,
            began,
            is_partial: false,
        };
        Ok(FinishedCount {
            report,
            circumstances,
            expires: Instant::now() + started.elapsed() * REST,
        })
    }

    async fn circumstances(&self) -> Result<Circumstances, Error> {
        let damaged = self.checker.store.usage().damaged;
        let found = self.checker.driver.look(move |node, _| {
            let known = node.membership();
            let members = known.others().map(|(member, _)| {
                (
                    member.id,
                    member.state,
                    member.incarnation,
                    known.has_met(member.id),
                )
            });
            let is_outdated = Signs::why_outdated(node).is_some();
            Circumstances {
                members: members.collect(),
                settings: node.settings(),
                damaged,
                is_outdated,
            }
        });
        Ok(found.await?)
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
