//! Keeps the secrets of sites, webhooks, events and setups from the guests, who have all records.

use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::bucket::events::Writer;
use gossip_cdn_protocol::model::bucket::site::{SiteSettings, StoredSite};
use gossip_cdn_protocol::model::encryption::{Confidential, DataKey, SecretField};
use gossip_cdn_protocol::model::owner::system::{Endpoint, OwnerSettings, Webhook};

use super::Encryption;
use crate::Error;

impl Encryption {
    /// Returns the form in which the bucket `name` stores `site`.
    pub fn conceal_site(&self, name: &str, site: &SiteSettings) -> Result<StoredSite, Error> {
        let settings = self.conceal(self.bucket_record(name), site)?;
        Ok(StoredSite::new(site, settings))
    }

    /// Returns the settings of the site that the bucket `name` stores.
    pub fn open_site(&self, name: &str, site: &StoredSite) -> Result<SiteSettings, Error> {
        self.reveal(self.bucket_record(name), &site.settings)
    }

    /// Returns the form in which the owner's settings store the endpoint of a webhook.
    pub(crate) fn conceal_endpoint(
        &self,
        endpoint: &Endpoint,
    ) -> Result<Confidential<Endpoint>, Error> {
        self.conceal(OwnerSettings::blob(self.0.owner), endpoint)
    }

    /// Returns the address and the credentials of `webhook`.
    pub fn open_endpoint(&self, webhook: &Webhook) -> Result<Endpoint, Error> {
        self.reveal(OwnerSettings::blob(self.0.owner), &webhook.endpoint)
    }

    /// Returns the form in which an event stores its writer.
    pub(crate) fn conceal_writer(&self, writer: &Writer) -> Result<Confidential<Writer>, Error> {
        self.conceal(OwnerSettings::blob(self.0.owner), writer)
    }

    /// Returns the writer that an event stores.
    pub(super) fn open_writer(&self, writer: &Confidential<Writer>) -> Result<Writer, Error> {
        self.reveal(OwnerSettings::blob(self.0.owner), writer)
    }

    /// Returns the forms in which the owner's settings may have the `fingerprint` of a setup: its
    /// keyed hash under each data key, and last the plain value, which an open node stores. The
    /// first form is the one to store.
    ///
    /// The hash is keyed so that a guest cannot use it to test guesses at the setup's secrets.
    pub fn forms_of_fingerprint(&self, fingerprint: u64) -> Result<Vec<u64>, Error> {
        let keyed = |key: &DataKey| {
            let inputs: [&[u8]; 1] = [&fingerprint.to_be_bytes()];
            let hash = key.keyed_hash("gossip-cdn 2027 fingerprint of a setup", &inputs);
            u64::from_be_bytes(hash.first_chunk().copied().unwrap_or_default())
        };
        let mut forms = Vec::new();
        if self.is_available() {
            let keyring = self.keyring()?;
            // The first form must be that of the current key, so fail if there is none.
            keyring.current()?;
            forms.extend(keyring.keys().map(keyed));
        }
        forms.push(fingerprint);
        Ok(forms)
    }

    fn bucket_record(&self, name: &str) -> BlobId {
        BlobId::of_key(self.0.owner, name, "")
    }

    /// Encrypts `value` for the record `blob`. At an open node it stays plain.
    fn conceal<T: SecretField + Clone>(
        &self,
        blob: BlobId,
        value: &T,
    ) -> Result<Confidential<T>, Error> {
        if !self.is_available() {
            return Ok(Confidential::Plain(value.clone()));
        }
        Ok(Confidential::Encrypted(
            self.keyring()?.encrypt(blob, value)?,
        ))
    }

    /// Returns a `value` of the record `blob` in plain form, and decrypts it if necessary.
    fn reveal<T: SecretField + Clone>(
        &self,
        blob: BlobId,
        value: &Confidential<T>,
    ) -> Result<T, Error> {
        match value {
            Confidential::Plain(value) => Ok(value.clone()),
            Confidential::Encrypted(value) => Ok(self.keyring()?.decrypt(blob, value)?),
        }
    }
}
