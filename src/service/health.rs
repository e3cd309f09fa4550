//! Answers "is my data safe?" for the whole network, by counting the copies of all files (proposal 0039).
//!
//! A count takes time in proportion to the number of files, so it runs in the background, and a client gets the last
//! result.
//!
//! 1. A count begins only when a client asks, so an idle network sends nothing for it. One runs at a time.
//! 2. A result is used for `REST` times as long as it took, unless the members, the settings or this node's damaged
//!    copies have changed, or a client demands a fresh one.
//! 3. No client waits longer than `MAX_WAIT`.

mod files;

use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::model::layout::CopyCount;
use gossip_cdn_protocol::{MemberState, NodeId, WallTime};
use gossip_cdn_schema::health::FileCounts;
use gossip_cdn_server::tasks::Tasks;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

pub use self::files::{CheckedFile, FileChecker, Safety};
use crate::Error;

/// A client that keeps asking makes this node count for one part in so many of its time.
const REST: u32 = 100;
/// How long a client waits for a count under way.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// What a count depends on, apart from the files.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Circumstances {
    /// Each member's state, and whether this node has met it.
    members: Vec<(NodeId, MemberState, bool)>,
    copies: CopyCount,
    damaged: u64,
    is_outdated: bool,
}

/// The result of counting the copies of all files.
#[derive(Debug, Clone)]
pub struct HealthReport {
    /// The files in each state.
    pub files: FileCounts,
    /// When the count began.
    pub began: WallTime,
    circumstances: Circumstances,
    expires: Instant,
}

#[derive(Debug, Default)]
struct Progress {
    latest: Option<HealthReport>,
    is_counting: bool,
    /// A client wants a count that begins after the one under way.
    is_repeated: bool,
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
        Self { checker, tasks, progress: Arc::default(), finished: Arc::default() }
    }

    /// The last count, if there is one, and whether a newer one is under way. Begins a count if one is due or if
    /// `must_be_fresh` is set, and waits a moment for it.
    pub async fn report(&self, must_be_fresh: bool) -> Result<(Option<HealthReport>, bool), Error> {
        let (circumstances, finished) = (self.circumstances().await?, self.finished.notified());
        if self.begin(&circumstances, must_be_fresh) {
            drop(timeout(MAX_WAIT, finished).await);
        }
        let progress = self.progress.lock();
        Ok((progress.latest.clone(), progress.is_counting))
    }

    /// Begins a count if one is due. Returns whether one is under way.
    fn begin(&self, circumstances: &Circumstances, must_be_fresh: bool) -> bool {
        let mut progress = self.progress.lock();
        let is_valid = |report: &HealthReport| report.circumstances == *circumstances && Instant::now() < report.expires;
        if progress.is_counting {
            progress.is_repeated |= must_be_fresh;
        } else if must_be_fresh || !progress.latest.as_ref().is_some_and(is_valid) {
            progress.is_counting = true;
            drop(self.tasks.spawn(self.clone().run()));
        }
        progress.is_counting
    }

    async fn run(self) {
        let mut is_counting = true;
        while is_counting {
            // After a failure the answer is unknown, which is safer than an old one.
            let report = self.count().await.inspect_err(|error| tracing::debug!(?error, "cannot count the copies of the files")).ok();
            let mut progress = self.progress.lock();
            is_counting = progress.is_repeated;
            *progress = Progress { latest: report, is_counting, is_repeated: false };
        }
        self.finished.notify_waiters();
    }

    async fn count(&self) -> Result<HealthReport, Error> {
        let (circumstances, began, started) = (self.circumstances().await?, (self.checker.wall)(), Instant::now());
        let (mut files, mut from) = (FileCounts::default(), None);
        loop {
            let (page, next) = self.checker.page(from, Safety::Replicated).await?;
            for file in page {
                *match file.safety {
                    Safety::Replicated => &mut files.replicated,
                    Safety::Copying => &mut files.copying,
                    Safety::UnderReplicated => &mut files.under_replicated,
                    Safety::Unavailable => &mut files.unavailable,
                    Safety::Lost => &mut files.lost,
                } += 1;
            }
            if next.is_none() {
                return Ok(HealthReport { files, began, circumstances, expires: Instant::now() + started.elapsed() * REST });
            }
            from = next;
            // A page of tombstones asks nobody, and would not let the worker's requests run.
            tokio::task::yield_now().await;
        }
    }

    async fn circumstances(&self) -> Result<Circumstances, Error> {
        let (damaged, is_outdated) = (self.checker.store.usage().damaged, self.checker.why_outdated().await?.is_some());
        let found = self.checker.driver.look(move |node, _| {
            let members = node.membership();
            let members = members.others().map(|(member, _)| (member.id, member.state, members.has_met(member.id))).collect();
            Circumstances { members, copies: node.settings().copies, damaged, is_outdated }
        });
        Ok(found.await?)
    }
}
