//! Decides which versions enter the [trash](crate::trash), and for how long.
//!
//! 1. An upload of a client gets an entry when neither its own record nor the archive has it any
//!    more. Parts, access logs and releases get none.
//! 2. Whatever the settings say, a version gets an entry if a catch-up has dropped it, or while its
//!    bytes wait for those of its successor.
//! 3. Any other version gets a hidden entry if a backup is running, or if it was overwritten while
//!    peers were reading from this node.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use gossip_cdn_protocol::model::bucket::{BucketConfig, BucketSettings};
use gossip_cdn_protocol::model::layout::retention;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_protocol::model::trash::{
    TrashEntry, TrashId, TrashPeriod, is_clients_file, write_time,
};
use gossip_cdn_protocol::{BlobId, Payload, Record, Version};
use redb::Error;

use super::Batch;
use crate::trash::GRACE;
use crate::trash::rows::metadata_size;

/// For how many seconds a dropped object stays at least.
const DROPPED_FOR: u64 = 86_400;
/// The expiry of an entry without a period. Such an entry ends as soon as nothing needs it.
const ALREADY_EXPIRED: u64 = 0;

/// The settings that a commit has read, by the GUIDs of their records.
#[derive(Default)]
pub(super) struct CachedSettings {
    buckets: BTreeMap<BlobId, Rc<BucketConfig>>,
    owners: BTreeMap<BlobId, Rc<OwnerSettings>>,
}

/// A version that has left its record.
pub(super) struct Removed {
    entry: TrashEntry,
    /// See [`Batch::period_of`].
    period: Option<TrashPeriod>,
    is_overwritten: bool,
}

impl Batch<'_> {
    /// Updates the trash for the versions that the record `blob` has gained from `old` to `new`.
    /// Returns the versions that it has lost, for [`Self::put_in_trash`].
    pub(super) fn on_record_replaced(
        &mut self,
        blob: BlobId,
        old: &Record,
        new: &Record,
    ) -> Result<Vec<Removed>, Error> {
        // The record may hold settings, of which this commit has cached the old ones.
        self.settings.buckets.remove(&blob);
        self.settings.owners.remove(&blob);
        for version in retention::added_versions(old, new) {
            self.on_version_added(blob, old, version)?;
        }

        let mut removed = Vec::new();
        for version in retention::removed_versions(old, new) {
            // The upload is not lost if the record still has it in another version, as after an
            // edit.
            if TrashId::of(version).is_in(new) {
                continue;
            }
            let successors = new
                .versions()
                .iter()
                .filter(|other| other.dominates(version));
            let entry = TrashEntry {
                blob,
                version: version.clone(),
                // This is `None` if a catch-up has dropped the version without a successor.
                removed: successors.map(write_time).min(),
                was_public: self.is_public(blob, old)?,
            };
            removed.push(Removed {
                entry,
                period: self.period_of(blob, version)?,
                // After a delete, the record has no payload.
                is_overwritten: new.payloads().next().is_some(),
            });
        }
        Ok(removed)
    }

    /// Updates the trash for a `version` that the record `blob` has gained over `old`.
    ///
    /// A new upload earns its owner credit for removing old entries.
    ///
    /// Any other version continues an earlier upload, for example in the archive. If the upload's
    /// removal from its old record has arrived first, the upload has got an entry, which now ends.
    fn on_version_added(
        &mut self,
        blob: BlobId,
        old: &Record,
        version: &Version,
    ) -> Result<(), Error> {
        // There is no entry to end, and none to spend credit on.
        if self.outcome.usage.trash.is_empty() {
            return Ok(());
        }
        // A version that continues an upload has a later stamp than that upload.
        let is_new_upload = version.written() == version.stamp;
        if !is_new_upload {
            if let Some(row) = self.rows.entry_of(blob, version)? {
                self.remove_entry(&row)?;
            }
            return Ok(());
        }

        let period = self.period_of(blob, version)?;
        let has_trash = period.is_some_and(|period| period > TrashPeriod::OFF);
        // During a hold, uploads must push out no entries, and so earn no credit.
        if has_trash && !self.trash.holds.lock().has_any(blob.owner()) {
            let weight = metadata_size(version) + self.new_bytes(blob, old, version)?;
            let uploaded = self.outcome.uploaded.entry(blob.owner()).or_default();
            *uploaded = uploaded.saturating_add(weight);
        }
        Ok(())
    }

    /// Returns the size of those blocks of `version` that are new to the network: they are not in
    /// the record `old`, in the trash, or in another file. So a copy, a move and a restore count as
    /// 0.
    fn new_bytes(&self, blob: BlobId, old: &Record, version: &Version) -> Result<u64, Error> {
        let mut seen = BTreeSet::from_iter(old.blocks());
        let mut bytes = 0;
        for block in version.content.blocks() {
            if seen.insert(block)
                && !self.rows.is_in_trash(block.hash)?
                && !self.rows.is_in_a_file(block.hash, Some(blob))?
            {
                bytes += block.size;
            }
        }
        Ok(bytes)
    }

    /// Adds a listed or a hidden entry for a removed version, if the rules of this module give it
    /// one. Call this when all records of the same change are written, because one of them may
    /// archive the version.
    pub(super) fn put_in_trash(&mut self, removed: Removed) -> Result<(), Error> {
        let Removed {
            mut entry,
            period,
            is_overwritten,
        } = removed;
        for blob in self.other_records_of(&entry)? {
            let record = self.record_of(blob)?;
            // The upload has only moved, into the archive or out of it.
            if TrashId::of(&entry.version).is_in(&record) {
                return Ok(());
            }
            // A node that was away may hear that the archived version was destroyed before it hears
            // of the move into the archive. The upload was then lost at that destruction, which is
            // later than the overwrite.
            if !entry.version.content.is_archived() {
                entry.removed = entry.removed.max(record.winner().map(write_time));
            }
        }
        self.add_entry_if_needed(entry, period, is_overwritten)
    }

    /// Adds an entry for an upload that no record has any more. The entry is listed if its owner
    /// may restore it, and hidden if only readers or a backup need it. Otherwise none is added.
    fn add_entry_if_needed(
        &mut self,
        entry: TrashEntry,
        period: Option<TrashPeriod>,
        is_overwritten: bool,
    ) -> Result<(), Error> {
        let clock = self.trash.clock();
        let serial = self.outcome.usage.trash.serial;
        let is_given_up = self.trash.emptyings.covers(&entry, serial);
        let is_for_readers =
            is_overwritten && !is_given_up && self.trash.readers.lock().is_anyone_reading();
        let is_for_backup = self
            .trash
            .holds
            .lock()
            .first_serial_for_backup(entry.blob.owner())
            .is_some();
        let expiry_without_period = if is_for_readers {
            clock + GRACE
        } else {
            ALREADY_EXPIRED
        };
        let was_dropped_by_catch_up = entry.removed.is_none();
        let listed_until = match period {
            // The version is no client's file.
            None => None,
            Some(_) if is_given_up => None,
            Some(period) if was_dropped_by_catch_up => {
                Some(clock + period.seconds().max(DROPPED_FOR))
            }
            // Even without a trash, a version is listed until its successor's bytes are here.
            Some(TrashPeriod::OFF) => {
                let awaits_successor = self.rows.awaits_successor(self.hasher, &entry)?;
                awaits_successor.then_some(expiry_without_period)
            }
            Some(period) => Some(clock + period.seconds()),
        };
        let is_listed = listed_until.is_some();
        if is_listed || is_for_readers || is_for_backup {
            let expires = listed_until.unwrap_or(expiry_without_period);
            self.add_entry(entry, is_listed, expires)?;
        }
        Ok(())
    }

    /// Removes the entry of the overwritten `version`, if the entry has no period and is no longer
    /// needed. Call this when the record `blob` has stopped retaining a block of that version.
    pub(super) fn on_successor_arrived(
        &mut self,
        blob: BlobId,
        version: &Version,
    ) -> Result<(), Error> {
        if let Some(row) = self.rows.entry_of(blob, version)?
            && row.expires == ALREADY_EXPIRED
            && !self.trash.holds.lock().has_any(blob.owner())
            && !self.rows.awaits_successor(self.hasher, &row.entry)?
        {
            self.remove_entry(&row)?;
        }
        Ok(())
    }

    /// Returns the GUIDs of the records, other than the entry's own, that may still have its
    /// upload: the record of its key, and those in the archive. There are none unless the bucket
    /// has versioning.
    fn other_records_of(&mut self, entry: &TrashEntry) -> Result<Vec<BlobId>, Error> {
        let (Some(owner), Some(object)) = (entry.blob.owner(), entry.version.object()) else {
            return Ok(Vec::new());
        };
        if self
            .bucket_config(owner, &object.bucket)?
            .versioning
            .is_none()
        {
            return Ok(Vec::new());
        }
        let mut records = vec![
            BlobId::of_key(owner, &object.bucket, &object.key),
            BlobId::of_archived(owner, &object.bucket, &object.key, object.version_id()),
        ];
        // A version that has lost against a concurrent one may be archived under another GUID.
        records.extend(retention::archived_as_loser(entry.blob, &entry.version));
        records.retain(|blob| *blob != entry.blob);
        Ok(records)
    }

    /// Returns the period that the settings give a version, or `None` if it is no client's file.
    fn period_of(&mut self, blob: BlobId, version: &Version) -> Result<Option<TrashPeriod>, Error> {
        if blob.is_hidden() {
            return Ok(None);
        }
        let owner = blob.owner().unwrap_or(OwnerId::FOUNDER);
        let settings = self.owner_settings(owner)?;
        let period = settings.trash.unwrap_or(self.trash.default_period);
        let Some(object) = version.object() else {
            return Ok(Some(period));
        };

        let config = self.bucket_config(owner, &object.bucket)?;
        if !is_clients_file(&settings, &config, &object.bucket, &object.key) {
            return Ok(None);
        }
        // The bucket's period overrides the owner's.
        Ok(Some(config.trash.unwrap_or(period)))
    }

    /// Returns whether everybody may read all versions in the `record` of `blob`.
    fn is_public(&mut self, blob: BlobId, record: &Record) -> Result<bool, Error> {
        let (Some(owner), Some((bucket, _))) = (blob.owner(), record.place()) else {
            // The record is in no bucket, so each version decides for itself.
            return Ok(record.payloads().all(Payload::is_public_blob));
        };
        let config = self.bucket_config(owner, bucket)?;
        let mut objects = record.payloads().filter_map(Payload::object);
        Ok(objects.all(|object| config.is_public_version(object)))
    }

    /// Returns the settings of a bucket, or the defaults if it has none.
    fn bucket_config(&mut self, owner: OwnerId, bucket: &str) -> Result<Rc<BucketConfig>, Error> {
        // The settings are in the record with the empty key.
        let blob = BlobId::of_key(owner, bucket, "");
        if !self.settings.buckets.contains_key(&blob) {
            let settings = BucketSettings::of(&self.record_of(blob)?);
            let config = settings.map(|settings| settings.config).unwrap_or_default();
            self.settings.buckets.insert(blob, Rc::new(config));
        }
        Ok(Rc::clone(&self.settings.buckets[&blob]))
    }

    /// Returns the settings of an owner.
    fn owner_settings(&mut self, owner: OwnerId) -> Result<Rc<OwnerSettings>, Error> {
        let blob = OwnerSettings::blob(owner);
        if !self.settings.owners.contains_key(&blob) {
            let settings = OwnerSettings::of(&self.record_of(blob)?);
            self.settings.owners.insert(blob, Rc::new(settings));
        }
        Ok(Rc::clone(&self.settings.owners[&blob]))
    }

    fn record_of(&self, blob: BlobId) -> Result<Record, Error> {
        Ok(self.rows.record(self.hasher.key(blob))?.unwrap_or_default())
    }
}
