//! Reads and changes the settings of this node's owner that belong to no bucket.

use gossip_cdn_protocol::model::condition::{Change, Condition, Precondition};
use gossip_cdn_protocol::model::owner::system::{OwnerSettings, SystemRecord};
use gossip_cdn_protocol::{BlobId, Record};

use crate::admin::consequences::{Consent, compare};
use crate::auth::Principal;
use crate::blobs::WriteOptions;
use crate::{Error, Service};

/// How many times a change is tried if concurrent writes keep coming first.
const TRIES: usize = 20;

impl Service {
    /// Reads the owner's settings from the local store, without a barrier.
    pub fn owner_settings(&self) -> Result<OwnerSettings, Error> {
        let mut settings = self.buckets.owner_settings()?;
        self.buckets.forget_removed(&mut settings)?;
        Ok(settings)
    }

    /// Changes the owner's settings by compare-and-swap, and returns the result of `change`. Fails
    /// unless `consent` accepts the consequences.
    ///
    /// `change` runs again if a concurrent write came first. If it fails, or if the settings stay
    /// the same, nothing is written.
    pub async fn change_owner_settings<T>(
        &self,
        consent: &Consent,
        change: impl Fn(&mut OwnerSettings) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let blob = OwnerSettings::blob(self.buckets.owner);
        self.change_system_record(blob, |record| {
            let mut settings = OwnerSettings::of(record);
            // Drop what refers to removed buckets first, so that it does not count as a consequence
            // of this change.
            self.buckets.forget_removed(&mut settings)?;
            let before = self.encryption.facts_of_owner(&settings);
            let result = change(&mut settings)?;
            self.buckets.note_incarnations(&mut settings)?;

            let after = self.encryption.facts_of_owner(&settings);
            self.accept(consent, compare(&before, &after))?;
            let authors = settings.authors.as_ref();
            settings.authors =
                self.blobs
                    .updated_authors(blob, authors, &consent.author, &before, &after);
            let is_changed = settings != OwnerSettings::of(record);
            let to_write = is_changed.then_some(SystemRecord::Settings(settings));
            Ok((to_write, result))
        })
        .await
    }

    /// Changes the system record `blob` by compare-and-swap. `change` gets the current record, and
    /// returns the content to write (`None` to write nothing) and a result for the caller. It runs
    /// again if a concurrent write came first.
    pub(crate) async fn change_system_record<T>(
        &self,
        blob: BlobId,
        change: impl Fn(&Record) -> Result<(Option<SystemRecord>, T), Error>,
    ) -> Result<T, Error> {
        for _ in 0..TRIES {
            self.barriers.pass().await?;
            let record = self.store.blob(blob)?.unwrap_or_default();
            let (new_record, result) = change(&record)?;
            let Some(new_record) = new_record else {
                return Ok(result);
            };

            let options = WriteOptions {
                condition: Condition(vec![Precondition::Clock(record.join())]),
                ..WriteOptions::default()
            };
            let write = options.write(Some(blob), Change::System(new_record.into()));
            match self.blobs.write(&Principal::ADMIN, write, None).await {
                Ok(_) => return Ok(result),
                Err(Error::Precondition(_)) => {} // A concurrent write came first.
                Err(error) => return Err(error),
            }
        }
        Err(Error::Busy(
            1,
            "Other requests are changing the settings at the same time. Try again.".to_owned(),
        ))
    }
}
