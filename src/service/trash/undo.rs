//! Tells a client that deletes a file how to get it back.
//!
//! The answer follows from the settings, because this node may add its own entry only after the
//! delete is acknowledged. In case of doubt, nothing is promised.

use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_protocol::model::trash::{TrashPath, TrashPeriod, is_clients_file, write_time};
use gossip_cdn_protocol::{BlobId, VersionId, WallTime};

use crate::{Error, Service};

impl Service {
    /// Returns the path that the file `blob` has in this owner's trash once it is deleted. `place`
    /// is its bucket and its key, if it is an object. Returns `None` if the file does not go there.
    pub fn path_in_trash(
        &self,
        blob: BlobId,
        place: Option<(&str, &str)>,
    ) -> Result<Option<TrashPath>, Error> {
        let is_foreign = blob
            .owner()
            .is_some_and(|owner| owner != self.buckets.owner);
        if blob.is_hidden() || is_foreign {
            return Ok(None);
        }
        // A blob without an owner follows the settings of the network's founder.
        let owner = blob.owner().unwrap_or(OwnerId::FOUNDER);
        let record = self.store.blob(OwnerSettings::blob(owner))?;
        let settings = OwnerSettings::of(&record.unwrap_or_default());
        let period = settings.trash.unwrap_or_default();
        let Some((bucket, key)) = place else {
            // The trash lists an object under its bucket and key. If the caller has only the
            // object's GUID, that path is unknown.
            let has_trash = period != TrashPeriod::OFF && !blob.is_of_key();
            return Ok(has_trash.then_some(TrashPath::Blob(blob)));
        };

        let found = self.buckets.bucket(bucket)?;
        let config = found.map(|bucket| bucket.config).unwrap_or_default();
        let is_off = config.trash.unwrap_or(period) == TrashPeriod::OFF;
        // Access logs and releases have no trash. A bucket with versioning keeps the file itself.
        if is_off
            || !is_clients_file(&settings, &config, bucket, key)
            || config.versioning.is_some()
        {
            return Ok(None);
        }
        Ok(Some(TrashPath::Objects {
            bucket: bucket.to_owned(),
            path: key.to_owned(),
        }))
    }

    /// Returns the time under which the trash lists the removal of the file `blob` by `tombstone`.
    ///
    /// If this node does not have that tombstone, it estimates a time that is not too late: the
    /// earlier of the tombstone's stamp and `began`, which is when the delete arrived.
    pub fn time_of_removal(
        &self,
        blob: BlobId,
        tombstone: VersionId,
        began: WallTime,
    ) -> Result<WallTime, Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        for version in record.versions() {
            if version.stamp == tombstone.stamp && version.writer == tombstone.writer {
                return Ok(write_time(version));
            }
        }
        Ok(began.min(tombstone.stamp.wall()))
    }
}
