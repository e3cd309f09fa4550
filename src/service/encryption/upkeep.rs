//! The job that brings the records up to date with the keys of a node.
//!
//! 1. It stores the keys of replaced secrets under the current one.
//! 2. It encrypts the settings that a network has stored while it was open.
//!
//! Every node of the owner runs it. It writes nothing in a network that had neither change.

use std::time::Duration;

use gossip_cdn_protocol::model::encryption::{Confidential, EarlierKeys};
use gossip_cdn_protocol::model::owner::system::{OwnerSettings, SystemRecord};
use gossip_cdn_schema::status::KeyStanding;
use tokio::time::sleep;

use crate::admin::consequences::Consent;
use crate::buckets::BucketConfig;
use crate::readiness::joining::Duty;
use crate::{Error, Service};

/// The pause after a round that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a round that has succeeded. A recovery or a thief may undo its work.
const PAUSE: Duration = Duration::from_secs(60);

/// Brings the records up to date with this node's keys, again and again. Never returns.
pub async fn keep_data_keys(service: Service) {
    loop {
        match Box::pin(service.update_encrypted_records()).await {
            Ok(()) => sleep(PAUSE).await,
            Err(error) => {
                tracing::debug!("cannot store the data keys yet: {}", error.message());
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

impl Service {
    /// Returns what `doctor` should say about this node's keys.
    pub(crate) fn key_standing(&self) -> Result<KeyStanding, Error> {
        if !self.encryption.is_available() {
            return Ok(KeyStanding::default());
        }
        let keyring = self.encryption.keyring()?;
        // The key that a request has last failed to find. The node may have got it since.
        let last_missing = *self.encryption.0.last_missing_key.read();
        Ok(KeyStanding {
            missing: keyring.current().is_err(),
            unknown: last_missing.is_some_and(|id| keyring.keys().all(|key| key.id() != id)),
            unsaved: !self.are_keys_stored()?,
            exposed: self.store.has_encrypted_files(self.buckets.owner)?
                && self.store.has_had_plain_keys()?,
        })
    }

    /// Returns whether the current secret opens all keys that this node has.
    fn are_keys_stored(&self) -> Result<bool, Error> {
        let keyring = self.encryption.keyring()?;
        let needed_update = self.encryption.earlier_keys()?.updated(&keyring);
        Ok(needed_update == Ok(None))
    }

    /// Stores the keys of replaced secrets, and encrypts the settings that are still plain. Does
    /// nothing at an open node, and fails while the node is still joining.
    async fn update_encrypted_records(&self) -> Result<(), Error> {
        if !self.encryption.is_available() {
            return Ok(());
        }
        self.settings.joining.check(Duty::Clients)?;
        if !self.are_keys_stored()? {
            self.store_earlier_keys().await?;
        }
        self.encrypt_plain_webhooks().await?;
        self.encrypt_plain_sites().await
    }

    /// Writes the keys of replaced secrets into their record, encrypted under the current key.
    async fn store_earlier_keys(&self) -> Result<(), Error> {
        let blob = EarlierKeys::blob(self.buckets.owner);
        self.change_system_record(blob, |record| {
            let updated = EarlierKeys::of(record).updated(&*self.encryption.keyring()?)?;
            Ok((updated.map(SystemRecord::EarlierKeys), ()))
        })
        .await
    }

    /// Encrypts the endpoints of webhooks that were stored while the network was open.
    async fn encrypt_plain_webhooks(&self) -> Result<(), Error> {
        let encrypt = |settings: &mut OwnerSettings| {
            for webhook in settings.webhooks.values_mut() {
                if let Confidential::Plain(endpoint) = &webhook.endpoint {
                    webhook.endpoint = self.encryption.conceal_endpoint(endpoint)?;
                }
            }
            Ok(())
        };
        // Try the change on a copy, because there is usually nothing to write.
        let before = self.owner_settings()?;
        let mut after = before.clone();
        encrypt(&mut after)?;
        if after != before {
            self.change_owner_settings(&Consent::by_node(), encrypt)
                .await?;
        }
        Ok(())
    }

    /// Encrypts the settings of sites that were stored while the network was open.
    async fn encrypt_plain_sites(&self) -> Result<(), Error> {
        let all_buckets = self.buckets.list("", "", usize::MAX)?;
        for bucket in all_buckets {
            let encrypt = |config: &mut BucketConfig| {
                if let Some(site) = &mut config.site
                    && let Confidential::Plain(settings) = &site.settings
                {
                    *site = self.encryption.conceal_site(&bucket.name, settings)?;
                }
                Ok(())
            };
            // Try the change on a copy, because there is usually nothing to write.
            let mut after = bucket.config.clone();
            encrypt(&mut after)?;
            if after != bucket.config {
                self.buckets
                    .configure(&Consent::by_node(), &bucket.name, encrypt)
                    .await?;
            }
        }
        Ok(())
    }
}
