//! Runs the background jobs of a node on one thread, and keeps the state of each for `/-/status`.
//!
//! 1. Every job is started by [`Jobs::spawn`], so none is missing from the status.
//! 2. A job that panics takes no other job with it. It counts as failed, which `doctor` reports.

use std::future::Future;
use std::panic::AssertUnwindSafe;

use actix_rt::ArbiterHandle;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_schema::status::JobState;
use gossip_cdn_service::admin::disks::release_inherited_files;
use gossip_cdn_service::jobs::{JobStates, expire_covered_blocks};
use gossip_cdn_store::{Scrub, Scrubber, Store, Trimmer};

use crate::config::NodeConfig;
use crate::{StartError, wall};

/// The thread of the jobs, and their states.
#[derive(Debug, Clone)]
pub(crate) struct Jobs {
    arbiter: ArbiterHandle,
    pub(crate) states: JobStates,
}

impl Jobs {
    pub(crate) fn new(arbiter: ArbiterHandle) -> Self {
        Self {
            arbiter,
            states: JobStates::default(),
        }
    }

    /// Jobs on another thread, whose states appear with these.
    pub(crate) fn on(&self, arbiter: ArbiterHandle) -> Self {
        Self {
            arbiter,
            states: self.states.clone(),
        }
    }

    /// Starts a job. `make` runs on the thread of the jobs, so the future need not be `Send`.
    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        name: &'static str,
        make: impl FnOnce() -> F + Send + 'static,
    ) {
        // With the boxes, the runtime's code for a task is compiled once, and not once for each
        // job.
        self.spawn_boxed(name, Box::new(move || make().boxed_local()));
    }

    fn spawn_boxed(
        &self,
        name: &'static str,
        make: Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>,
    ) {
        self.states.set(name, JobState::Running);
        let states = self.states.clone();
        let supervise = async move || {
            let job = AssertUnwindSafe(async move { make().await });
            if job.catch_unwind().await.is_ok() {
                states.set(name, JobState::Finished);
            } else {
                tracing::error!(
                    job = name,
                    "a background job has crashed; restart the node, and report this bug"
                );
                states.set(name, JobState::Failed);
            }
        };
        let spawned = self
            .arbiter
            .spawn_fn(move || drop(actix_rt::spawn(supervise())));
        debug_assert!(
            spawned,
            "the thread of the jobs ends only when the node has stopped"
        );
    }
}

/// Starts the background jobs of the store. Returns the handle of the scrub.
pub(crate) fn spawn_store_jobs(
    jobs: &Jobs,
    store: &Store,
    driver: &Handle,
    config: &NodeConfig,
) -> Result<Scrub, StartError> {
    let (scrubber, scrub) =
        Scrubber::new(store.clone(), wall, config.scrub).map_err(StartError::Unreadable)?;
    jobs.spawn("scrub", move || scrubber.run());
    let trimmer = Trimmer::new(store.clone());
    jobs.spawn("trim", move || trimmer.run());
    let dropping = store.clone();
    let timekeeper = driver.clone();
    jobs.spawn("dropped-objects", move || {
        dropping.watch_dropped(move || timekeeper.reached_time())
    });
    let watched = store.clone();
    jobs.spawn("block-files", move || watched.watch_disks());
    let inheriting = store.clone();
    let driver = driver.clone();
    jobs.spawn("inherited-files", move || {
        release_inherited_files(inheriting, driver)
    });
    let expiring = store.clone();
    jobs.spawn("overwritten-blocks", move || {
        expire_covered_blocks(expiring)
    });
    Ok(scrub)
}

#[cfg(test)]
mod tests {
    use actix_rt::Arbiter;
    use tokio::sync::oneshot;

    use super::*;

    #[actix_web::test]
    async fn a_job_that_panics_has_failed_and_the_others_go_on() {
        let jobs = Jobs::new(Arbiter::current());
        let (send, received) = oneshot::channel();
        jobs.spawn("endless", std::future::pending);
        jobs.spawn("broken", async || panic!("as a test of panics"));
        jobs.spawn("brief", async || send.send(()).unwrap());
        received.await.unwrap();
        let states = jobs.states.all();
        assert_eq!(
            ["endless", "broken", "brief"].map(|name| states[name]),
            [JobState::Running, JobState::Failed, JobState::Finished]
        );
    }
}
