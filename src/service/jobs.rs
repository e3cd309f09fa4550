//! The states of all background jobs, and the jobs that remove what has expired or was overwritten.

mod expiry;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_schema::status::JobState;
use gossip_cdn_store::Store;
use parking_lot::Mutex;

use crate::{Error, Service};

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

/// Returns the rank of a node for work that one node does for all, such as ordering a certificate.
/// The node with the highest rank does the work. This is rendezvous hashing, so different kinds of
/// work are spread evenly.
pub fn rank(work: &str, node: NodeId) -> [u8; 32] {
    *blake3::hash(format!("{node} {work}").as_bytes()).as_bytes()
}

impl Service {
    /// Returns whether this node is the one to do `work`: whether it has the highest [`rank`] among
    /// the live nodes of its owner.
    pub(crate) async fn is_in_charge(&self, work: &str) -> Result<bool, Error> {
        let own_rank = rank(work, self.id());
        let others = self.own_nodes(None).await?;
        Ok(others
            .iter()
            .filter_map(|other| other.id)
            .all(|other| rank(work, other) < own_rank))
    }
}

/// Every second, removes the overwritten blocks that readers at other nodes no longer ask for, and
/// frees the buffers that uploads no longer need.
pub async fn expire_covered_blocks(store: Store) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        store.expire_covered(tokio::time::Instant::now());
        store.free_idle_buffers();
    }
}

/// Runs the job that deletes expired blobs, and the versions that lifecycle rules make expire.
pub fn expire(service: Service) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move { expiry::run(&service).await })
}
