//! The states of all background jobs, and the jobs that remove abandoned uploads and the payloads of overwritten versions.

mod expiry;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::model::object::lock::DAY;
use gossip_cdn_protocol::{NetworkTime, NodeId, WallTime};
use gossip_cdn_schema::status::JobState;
use gossip_cdn_store::Store;
use parking_lot::Mutex;

use crate::{Error, Service};

/// An upload is removed after so many milliseconds without a new part.
const ABANDONED: u64 = 7 * DAY;
/// How often the node looks for such uploads.
const SWEEP: Duration = Duration::from_mins(1);

/// The state of each background job that this node has started. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct JobStates(Arc<Mutex<BTreeMap<String, JobState>>>);

impl JobStates {
    /// Notes the state of the job with that name.
    pub fn set(&self, name: &str, state: JobState) {
        self.0.lock().insert(name.to_owned(), state);
    }

    /// All states, by the name of the job.
    pub fn all(&self) -> BTreeMap<String, JobState> {
        self.0.lock().clone()
    }
}

/// The rank of a node for work that one node does for all, such as ordering the certificate of a name. Among the nodes that
/// can do the work, the one with the highest rank does. This is rendezvous hashing, so different work is spread evenly.
pub fn rank(work: &str, node: NodeId) -> [u8; 32] {
    *blake3::hash(format!("{node} {work}").as_bytes()).as_bytes()
}

impl Service {
    /// Whether this node has the highest [`rank`] for that work among the live nodes of its owner.
    pub(crate) async fn is_in_charge(&self, work: &str) -> Result<bool, Error> {
        let own = rank(work, self.id());
        Ok(self.own_nodes(None).await?.iter().filter_map(|other| other.id).all(|other| rank(work, other) < own))
    }
}

/// Every second, removes the overwritten payloads that readers at other nodes no longer ask for.
pub async fn expire_covered_payloads(store: Store) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        store.expire_covered(tokio::time::Instant::now());
    }
}

/// Deletes the blobs that have expired, and the versions that lifecycle rules cover.
pub async fn expire(service: Service) {
    expiry::run(&service).await;
}

/// Removes the multipart uploads that are abandoned, have expired or have lost their bucket, now and every minute.
pub async fn expire_multipart_uploads(service: Service) {
    let uploads = &service.multipart;
    // Read the plans now, so that the first client need not wait for that.
    if let Err(error) = uploads.permits().await {
        tracing::warn!("cannot read the unfinished multipart uploads: {error}");
    }
    loop {
        while matches!(service.driver.network_time().0, NetworkTime::Measuring(_)) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        for upload in uploads.store.multiparts().await.unwrap_or_default() {
            // This removes an upload whose bucket is gone. One without a readable plan expires like any other.
            let due = uploads.plan(&upload).await.ok().and_then(|plan| {
                let rules = service.buckets.bucket(&plan.object.bucket).ok()??.config.lifecycle;
                rules.upload_expiry(&plan.object.key, plan.begun)
            });
            let Some(now) = service.driver.reached_time() else { continue };
            // A node that is cut off may have outdated rules.
            let has_expired = due.is_some_and(|due| due <= now) && service.agreed_time().await.is_ok();
            if (has_expired || upload.is_untouched_since(WallTime(now.0.saturating_sub(ABANDONED))).await.unwrap_or(false))
                && let Err(error) = uploads.remove(&upload).await
            {
                tracing::warn!(upload = %upload.id, "cannot remove an abandoned multipart upload: {error}");
            }
        }
        tokio::time::sleep(SWEEP).await;
    }
}
