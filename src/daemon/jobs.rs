//! Runs the background jobs of a node on one thread, and keeps the state of each for `/-/status`.
//!
//! 1. Every job is started by [`Jobs::spawn`], so none is missing from the status.
//! 2. A job that panics takes no other job with it. It counts as failed, which `doctor` reports.

use std::future::Future;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_platform::threads::EventLoop;
use gossip_cdn_schema::status::JobState;
use gossip_cdn_service::jobs::JobStates;

/// The thread of the jobs, and their states.
#[derive(Debug, Clone)]
pub(crate) struct Jobs {
    event_loop: EventLoop,
    pub(crate) states: JobStates,
}

impl Jobs {
    pub(crate) fn new(event_loop: EventLoop) -> Self {
        Self {
            event_loop,
            states: JobStates::default(),
        }
    }

    /// Returns a handle that starts jobs on another thread, and records their states in the same
    /// table.
    pub(crate) fn on_thread(&self, event_loop: EventLoop) -> Self {
        Self {
            event_loop,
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

    /// Runs a job on the thread of the jobs, and records whether it finishes or panics.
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
        self.event_loop.spawn(supervise);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[actix_web::test]
    async fn a_job_that_panics_has_failed_and_the_others_go_on() {
        let jobs = Jobs::new(EventLoop::start("jobs").unwrap());
        let (send, received) = oneshot::channel();
        jobs.spawn("endless", std::future::pending);
        jobs.spawn("broken", async || panic!("as a test of panics"));
        jobs.spawn("brief", async || ());
        jobs.spawn("last", async || send.send(()).unwrap());
        received.await.unwrap();
        let states = jobs.states.all();
        assert_eq!(
            ["endless", "broken", "brief"].map(|name| states[name]),
            [JobState::Running, JobState::Failed, JobState::Finished]
        );
    }
}
