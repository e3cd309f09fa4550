//! The states of all background jobs, and the jobs that remove what has expired or is unused.

mod assignment;
mod expiry;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use gossip_cdn_schema::status::JobState;
use gossip_cdn_store::Store;
use parking_lot::Mutex;

pub(crate) use self::assignment::Assignments;
pub use self::assignment::rank;
use crate::Service;

/// The state of each background job that this node has started. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct JobStates(Arc<Mutex<BTreeMap<String, JobState>>>);

impl JobStates {
    /// Records the state of the job with that name.
    pub fn set(&self, name: &str, state: JobState) {
        self.0.lock().insert(name.to_owned(), state);
    }

    /// Returns the states of all jobs, by name.
    pub fn all(&self) -> BTreeMap<String, JobState> {
        self.0.lock().clone()
    }
}

/// Every second, frees the buffers that uploads and reads no longer need.
pub async fn free_idle_buffers(store: Store) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        store.free_idle_buffers();
    }
}

/// Runs the job that deletes expired blobs, and the versions that lifecycle rules make expire.
pub fn expire(service: Service) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move { expiry::run(&service).await })
}
