//! The states of all background jobs, and the jobs that remove abandoned uploads and the payloads of overwritten versions.

mod expiry;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::model::object::lock::DAY;
use gossip_cdn_protocol::{NetworkTime, NodeId, WallTime};
use gossip_cdn_schema::status::JobState;
use gossip_cdn_store::{Multipart, Store};
use parking_lot::Mutex;
use uuid::Uuid;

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
    let mut sightings = BTreeMap::new();
    loop {
        while matches!(service.driver.network_time().0, NetworkTime::Measuring(_)) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let all = uploads.store.multiparts().await.unwrap_or_default();
        sightings.retain(|id, _| all.iter().any(|upload| upload.id == *id));
        for upload in all {
            if has_ended(&service, &upload, &mut sightings).await
                && let Err(error) = uploads.remove(&upload).await
            {
                tracing::warn!(upload = %upload.id, "cannot remove an abandoned multipart upload: {error}");
            }
        }
        tokio::time::sleep(SWEEP).await;
    }
}

/// Whether an upload is abandoned or has expired. `sightings` has the time at which this process first examined each
/// upload that began without the network's time. The periods of such an upload count from then.
async fn has_ended(service: &Service, upload: &Multipart, sightings: &mut BTreeMap<Uuid, WallTime>) -> bool {
    // This removes an upload whose bucket is gone. One without a readable plan is abandoned like any other.
    let plan = service.multipart.plan(upload).await.ok();
    let Some(now) = service.driver.reached_time() else { return false };
    let long_ago = WallTime(now.0.saturating_sub(ABANDONED));
    if let Some(plan) = plan {
        let begun = if plan.is_undated { *sightings.entry(upload.id).or_insert(now) } else { plan.begun };
        let bucket = service.buckets.bucket(&plan.object.bucket).ok().flatten();
        let due = bucket.and_then(|bucket| bucket.config.lifecycle.upload_expiry(&plan.object.key, begun));
        // A node that is cut off may have outdated rules.
        if due.is_some_and(|due| due <= now) && service.agreed_time().await.is_ok() {
            return true;
        } else if begun >= long_ago {
            return false;
        }
    }
    upload.is_untouched_since(long_ago).await.unwrap_or(false)
}
