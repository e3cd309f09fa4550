//! What a node does when a client has stored its backup: it signs the backup, and records its time.

use gossip_cdn_protocol::model::admission::Attestation;
use gossip_cdn_protocol::{ContentHash, WallTime};
use gossip_cdn_schema::status::LastBackup;
use gossip_cdn_schema::time::rfc3339;

use crate::admin::consequences::Consent;
use crate::{Error, Service};

/// The age at which a backup is overdue, in milliseconds. It forgives one failed nightly run.
const MAX_AGE: u64 = 2 * 24 * 3600 * 1000;

impl Service {
    /// Signs the digest of a backup. The signature is valid for no other purpose.
    pub fn sign_backup(&self, digest: ContentHash) -> Attestation {
        let identity = self.store.identity();
        let credentials = identity.node_credentials.as_ref();
        Attestation::sign(&identity.secret.into(), credentials, digest)
    }

    /// Stores `time`, the moment that a complete backup shows, in the owner's settings. It replaces
    /// even a later time, because that may have come from a wrong clock.
    pub async fn record_backup(&self, time: WallTime) -> Result<(), Error> {
        self.change_owner_settings(&Consent::by_node(), |settings| {
            settings.last_backup = Some(time);
            Ok(())
        })
        .await
    }

    /// Describes the last complete backup, if one is recorded.
    pub(crate) fn last_backup(&self) -> Result<Option<LastBackup>, Error> {
        let time = self.owner_settings()?.last_backup;
        Ok(time.map(|time| LastBackup {
            time: rfc3339(time),
            // `abs_diff`, so that a wrong date far in the future also counts as overdue.
            overdue: self.now().0.abs_diff(time.0) > MAX_AGE,
        }))
    }
}
