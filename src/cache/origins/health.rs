//! The health of an origin's servers, as one node sees it.
//!
//! A server is *down* if a connection to it fails, or if it does not answer a probe
//! (`upstream/probes.rs`). Any response ends that state.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// One base URL of an origin.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) url: String,
    is_down: watch::Sender<bool>,
    /// When a response last began.
    last_response: Mutex<Instant>,
    /// Whether a task probes it.
    is_probed: AtomicBool,
}

impl Server {
    pub(super) fn new(url: String) -> Self {
        Self {
            url,
            is_down: watch::Sender::default(),
            last_response: Mutex::new(Instant::now()),
            is_probed: AtomicBool::default(),
        }
    }

    pub(crate) fn is_down(&self) -> bool {
        *self.is_down.borrow()
    }

    /// Waits until the server is down.
    pub(crate) async fn wait_until_down(&self) {
        let mut receiver = self.is_down.subscribe();
        receiver.wait_for(|is_down| *is_down).await.ok();
    }

    pub(crate) fn last_response(&self) -> Instant {
        *self.last_response.lock()
    }

    /// Records that a response has begun, which marks the server as up.
    pub(crate) fn on_response(&self) {
        *self.last_response.lock() = Instant::now();
        let has_changed = self.set_down(false);
        if has_changed {
            tracing::info!(origin = self.url, "the origin answers again");
        }
    }

    /// Marks the server as down, and logs that if it was up.
    pub(crate) fn mark_down(&self) {
        let has_changed = self.set_down(true);
        if has_changed {
            tracing::warn!(
                origin = self.url,
                "the origin is down; stale responses and its backup are used until it answers again"
            );
        }
    }

    /// Makes the caller the only task that probes this server. Returns false if another one does.
    pub(crate) fn try_start_probing(&self) -> bool {
        !self.is_probed.swap(true, Ordering::SeqCst)
    }

    pub(crate) fn stop_probing(&self) {
        self.is_probed.store(false, Ordering::SeqCst);
    }

    /// Sets the state, and wakes the waiting tasks if it has changed. Returns whether it has.
    fn set_down(&self, is_down: bool) -> bool {
        self.is_down.send_if_modified(|state| {
            let has_changed = *state != is_down;
            *state = is_down;
            has_changed
        })
    }
}
