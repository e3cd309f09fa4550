//! Removes the uploads and parts that nobody needs any more.
//!
//! | what | who removes it |
//! |---|---|
//! | a multipart upload that was completed, has lost its bucket, has expired, or got no part for a week | its node |
//! | parts without an upload, unless a running request uses them | their node |
//! | either, if it is ordered and its node is down | the live node that is in charge, after a minute without a part |
//! | either, if it is plain and its node is forgotten | every node, after a week without a part |

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_cdn_protocol::model::blocks::upload::UploadId;
use gossip_cdn_protocol::model::object::lock::DAY;
use gossip_cdn_protocol::{NetworkTime, WallTime};

use crate::{Error, Service};

/// An upload is removed after so many milliseconds without a new part.
const ABANDONED: u64 = 7 * DAY;
/// A node that seems to be down may still be receiving an upload, unless that has got no part for
/// so many milliseconds.
const INTERRUPTED: u64 = 60_000;
/// How often the node looks at all uploads.
const INTERVAL: Duration = Duration::from_secs(10);

/// The time at which this process first examined each upload that began without the network's time.
/// The periods of such an upload count from then.
type Sightings = BTreeMap<UploadId, WallTime>;

/// Sweeps now, and then for ever.
pub async fn sweep_uploads(service: Service) {
    let mut sightings = Sightings::new();
    loop {
        while matches!(service.driver.network_time().0, NetworkTime::Measuring(_)) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        if let Err(error) = service.sweep(&mut sightings).await {
            tracing::debug!(?error, "cannot remove unfinished uploads yet");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Service {
    async fn sweep(&self, sightings: &mut Sightings) -> Result<(), Error> {
        self.multipart.update_permits()?;
        let all = self.store.unfinished_uploads(self.buckets.owner)?;
        sightings.retain(|id, _| all.binary_search(id).is_ok());
        for id in all {
            tokio::task::yield_now().await;
            if let Err(error) = self.sweep_upload(id, sightings).await {
                tracing::debug!(upload = %id, ?error, "cannot remove an unfinished upload yet");
            }
        }
        Ok(())
    }

    async fn sweep_upload(&self, id: UploadId, sightings: &mut Sightings) -> Result<(), Error> {
        if !self.has_ended(id, sightings).await? || !self.is_to_sweep(id).await? {
            return Ok(());
        }
        // A request that holds the lock may be taking the parts over.
        let Ok(_lock) = self.multipart.lock(id).try_write_owned() else {
            return Ok(());
        };
        if id.is_ordered() {
            // Gossip may have brought a part before its upload, or an upload before its bucket.
            self.barriers.pass().await?;
        }
        if self.has_ended(id, sightings).await? {
            // The parts of a single upload have no record above them.
            if self.store.blob(id.record(self.buckets.owner))?.is_some() {
                self.multipart.close(id).await?;
            }
            self.blobs.blocks.remove_parts(id).await?;
        }
        Ok(())
    }

    /// Whether it is up to this node to remove an upload that has ended.
    async fn is_to_sweep(&self, id: UploadId) -> Result<bool, Error> {
        if id.node == self.id() {
            return Ok(true);
        }
        if !id.is_ordered() {
            // If the heir of a part was lost too, its holders never merge another node's tombstone.
            return Ok(self.multipart.has_lost_its_node(id).await?
                && self.has_no_part_since(id, ABANDONED)?);
        }
        let is_left_behind = self.own_nodes(Some(id.node)).await?.is_empty()
            && self.has_no_part_since(id, INTERRUPTED)?;
        Ok(is_left_behind && self.is_in_charge("unfinished uploads").await?)
    }

    /// Whether the records of an upload are useless, if no request at another node uses them.
    async fn has_ended(&self, id: UploadId, sightings: &mut Sightings) -> Result<bool, Error> {
        let Some((upload, version)) = self.multipart.upload(id)? else {
            return Ok(!self.blobs.blocks.is_running(id));
        };
        if !self.multipart.is_open(&upload)? {
            return Ok(true);
        }
        let Some(now) = self.driver.reached_time() else {
            return Ok(false);
        };
        let date = version.date();
        let begun = if date.is_confirmed {
            date.time
        } else {
            *sightings.entry(id).or_insert(now)
        };
        let due = self
            .buckets
            .bucket(&upload.object.bucket)?
            .and_then(|bucket| {
                bucket
                    .config
                    .lifecycle_in_force()?
                    .upload_expiry(&upload.object.key, begun)
            });
        // A node that is cut off may have outdated rules.
        if due.is_some_and(|due| due <= now) && self.agreed_time().await.is_ok() {
            return Ok(true);
        }
        Ok(begun.0.saturating_add(ABANDONED) < now.0 && self.has_no_part_since(id, ABANDONED)?)
    }

    /// Whether an upload has got no part for so many milliseconds.
    fn has_no_part_since(&self, id: UploadId, period: u64) -> Result<bool, Error> {
        let Some(now) = self.driver.reached_time() else {
            return Ok(false);
        };
        let parts = self.store.parts(self.buckets.owner, id, 0, usize::MAX)?;
        Ok(parts
            .iter()
            .all(|(_, part)| part.date().time.0.saturating_add(period) < now.0))
    }
}
