//! Removes the uploads and parts that nobody needs any more.
//!
//! A multipart upload has ended if it was completed, has lost its bucket, has expired, or got no
//! part for a week. Parts without an upload have ended unless a running request uses them.
//!
//! - Usually the node where the upload began removes it.
//! - If the upload is ordered and that node is down, the live node that is in charge removes it,
//!   after a minute without a new part.
//! - If the upload is plain and that node is forgotten, every node removes it, after a week without
//!   a new part.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_cdn_protocol::model::blocks::upload::Upload;
use gossip_cdn_protocol::model::object::lock::DAY;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::{NetworkTime, WallTime};

use crate::{Error, Service};

/// The name under which one node is in charge of the uploads of nodes that are down.
const JOB: &str = "unfinished uploads";
/// An upload is removed after this many milliseconds without a new part.
const ABANDONED_MILLIS: u64 = 7 * DAY;
/// A node that seems to be down may still be receiving an upload. Other nodes remove the upload
/// only after this many milliseconds without a new part.
const INTERRUPTED_MILLIS: u64 = 60_000;
/// How often the node looks at all uploads.
const INTERVAL: Duration = Duration::from_secs(10);

/// The time at which this process first examined each upload that began without the network's time.
/// The periods of such an upload count from then.
type Sightings = BTreeMap<UploadId, WallTime>;

/// Runs the job that removes ended uploads, until the node stops.
pub async fn sweep_uploads(service: Service) {
    let mut sightings = Sightings::new();
    loop {
        // Nothing expires without the network's time, so wait while it is being measured.
        while let (NetworkTime::Measuring(_), _) = service.driver.network_time() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        if let Err(error) = service.sweep(&mut sightings).await {
            tracing::debug!(?error, "cannot remove unfinished uploads yet");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Service {
    /// Examines each unfinished upload once, and removes those that have ended.
    async fn sweep(&self, sightings: &mut Sightings) -> Result<(), Error> {
        self.multipart.update_permits()?;
        let sorted_ids = self.store.unfinished_uploads(self.buckets.owner)?;
        sightings.retain(|id, _| sorted_ids.binary_search(id).is_ok());
        for id in sorted_ids {
            tokio::task::yield_now().await;
            if let Err(error) = self.sweep_upload(id, sightings).await {
                tracing::debug!(upload = %id, ?error, "cannot remove an unfinished upload yet");
            }
        }
        Ok(())
    }

    /// Removes an upload and its parts, if it has ended and this node is responsible for removing
    /// it.
    async fn sweep_upload(&self, id: UploadId, sightings: &mut Sightings) -> Result<(), Error> {
        if !self.has_ended(id, sightings).await? {
            return Ok(());
        }
        if !self.is_responsible_for(id).await? {
            return Ok(());
        }
        let result = self.remove_upload(id, sightings).await;
        self.assignments.record(JOB, result)
    }

    /// Removes an upload and its parts, if it has ended and no request is using it.
    async fn remove_upload(&self, id: UploadId, sightings: &mut Sightings) -> Result<(), Error> {
        // A request that holds the lock may be completing the upload.
        let Ok(_lock) = self.multipart.lock_of(id).try_write_owned() else {
            return Ok(());
        };

        // Check again with current records. Gossip may have brought a part before its upload, or an
        // upload before its bucket.
        if id.is_ordered() {
            self.barriers.pass().await?;
        }
        if !self.has_ended(id, sightings).await? {
            return Ok(());
        }

        // A large upload in a single request has parts too, but no record of the upload.
        let has_record = self.store.blob(id.record(self.buckets.owner))?.is_some();
        if has_record {
            self.multipart.close(id).await?;
        }
        self.blobs.blocks.remove_parts(id).await?;
        Ok(())
    }

    /// Returns whether this node is the one to remove an upload that has ended. That is normally
    /// the node where the upload began. Another node steps in only if that node is absent, and the
    /// upload has received no part for a while.
    async fn is_responsible_for(&self, id: UploadId) -> Result<bool, Error> {
        if id.node == self.id() {
            return Ok(true);
        }
        if id.is_ordered() {
            // The log orders the records of this upload, so any node can delete them.
            // While the upload's node is down, one live node acts for it.
            let is_node_down = self.own_nodes(Some(id.node)).await?.is_empty();
            Ok(is_node_down
                && self.has_no_part_for(id, INTERRUPTED_MILLIS)?
                && self.is_in_charge(JOB).await?)
        } else {
            // The upload's node is gone for good, so every node removes its own records of the
            // parts. Another node's deletion might never take effect here: it is merged only after
            // the object that was made from the parts, and that object may be lost too.
            let is_node_lost = self.multipart.has_lost_its_node(id).await?;
            Ok(is_node_lost && self.has_no_part_for(id, ABANDONED_MILLIS)?)
        }
    }

    /// Returns whether an upload is closed, has expired by a lifecycle rule, or was abandoned. This
    /// does not consider the requests that run at other nodes.
    async fn has_ended(&self, id: UploadId, sightings: &mut Sightings) -> Result<bool, Error> {
        let Some((upload, version)) = self.multipart.live_upload(id)? else {
            // Parts without an upload are needed only by a request that is still running.
            return Ok(!self.blobs.blocks.is_running(id));
        };
        if !self.multipart.is_open(&upload)? {
            return Ok(true);
        }
        let Some(now) = self.driver.reached_time() else {
            return Ok(false);
        };

        // A date is unconfirmed if its writer did not know the network's time. It may be wrong, so
        // count from when this node first saw the upload, which `sightings` remembers.
        let date = version.date();
        let begun = if date.is_confirmed {
            date.time
        } else {
            *sightings.entry(id).or_insert(now)
        };

        // A node that is cut off may have outdated rules. `agreed_time` succeeds only if a majority
        // of the voters answers.
        let expiry = self.lifecycle_expiry(&upload, begun)?;
        if expiry.is_some_and(|expiry| expiry <= now) && self.agreed_time().await.is_ok() {
            return Ok(true);
        }

        let is_old = begun.0.saturating_add(ABANDONED_MILLIS) < now.0;
        Ok(is_old && self.has_no_part_for(id, ABANDONED_MILLIS)?)
    }

    /// Returns when the lifecycle rules of its bucket abort an upload that began at `begun`, or
    /// `None` if no rule does.
    fn lifecycle_expiry(
        &self,
        upload: &Upload,
        begun: WallTime,
    ) -> Result<Option<WallTime>, Error> {
        let Some(bucket) = self.buckets.bucket(&upload.object.bucket)? else {
            return Ok(None);
        };
        let rules = bucket.config.lifecycle_in_force();
        Ok(rules.and_then(|rules| rules.upload_expiry(&upload.object.key, begun)))
    }

    /// Returns whether an upload has received no part in the last `millis` milliseconds. Returns
    /// `false` while the network's time is unknown.
    fn has_no_part_for(&self, id: UploadId, millis: u64) -> Result<bool, Error> {
        let Some(now) = self.driver.reached_time() else {
            return Ok(false);
        };
        let parts = self.store.parts(self.buckets.owner, id, 0, usize::MAX)?;
        Ok(parts
            .iter()
            .all(|(_, part)| part.date().time.0.saturating_add(millis) < now.0))
    }
}
