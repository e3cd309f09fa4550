//! Writes a version from the trash again, with its bytes, its metadata and its entity tag.
//!
//! 1. No file is overwritten unless the request says so, and none that has changed meanwhile.
//! 2. No file becomes public or comes under a link unless the request says so, or
//!    [`super::exposure`] allows it.
//! 3. The author needs the same rights as for a download and an upload.
//! 4. An encrypted file stays so. A plain one is encrypted if an upload to its place would be.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use gossip_cdn_protocol::model::bucket::lifecycle::Standing;
use gossip_cdn_protocol::model::condition::{Condition, Precondition};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::grant::stored_link::StoredLink;
use gossip_cdn_protocol::model::object::{Acl, Object, ObjectError};
use gossip_cdn_protocol::model::trash::{TrashEntry, TrashId, TrashPath};
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{BlobId, Payload, Record, WallTime};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_schema::trash::{RestoreOutcome, RestoredFile};
use gossip_cdn_server::write_queue::Ticket;

use super::exposure::is_public;
use super::restore::TrashRestore;
use super::{incomplete, payload_of};
use crate::admin::consequences::link_fact;
use crate::blobs::{Arrived, Kept, Shape, Target, WriteOptions};
use crate::buckets::{BucketConfig, RequiredBucket};
use crate::{Error, ErrorKind, Service};

/// How often to look whether this node has heard of a removal that other nodes know.
const REMOVAL_CHECKS: usize = 50;
/// The pause between two such checks.
const REMOVAL_PAUSE: Duration = Duration::from_millis(100);

impl TrashRestore<'_> {
    /// Restores one entry, and reports what has happened. `is_complete` says whether all its blocks
    /// can be read, and `links` are those that allow downloads. A lack of room fails the call;
    /// other errors of the write go into the report.
    pub(super) async fn rewrite(
        &self,
        entry: &TrashEntry,
        is_complete: bool,
        links: &[StoredLink],
    ) -> Result<RestoredFile, Error> {
        let encryption = &self.service.encryption;
        let mut payload = encryption.decrypt_if_possible(entry.blob, payload_of(entry)?);
        let path = TrashPath::of(&entry.name()).to_string();
        let mut file = RestoredFile {
            to: path.clone(),
            path,
            id: TrashId::of(&entry.version).to_string(),
            size: payload.size,
            outcome: RestoreOutcome::Failed,
            error: None,
            warnings: Vec::new(),
        };
        if let Some((bucket, folder)) = &self.destination
            && let Some(object) = payload.object_mut()
        {
            object.bucket.clone_from(bucket);
            object.key = format!("{folder}{}", self.path.relative(&object.key));
            file.to = format!("{bucket}/{}", object.key);
        }

        match self
            .try_rewrite(entry, payload, is_complete, links, &mut file)
            .await
        {
            Ok(outcome) => file.outcome = outcome,
            // Somebody has written the file between the check and the write.
            Err(Error::Precondition(_)) if !self.request.replace => {
                file.outcome = RestoreOutcome::Exists
            }
            Err(error) if matches!(error.describe(), (ErrorKind::Full, ..)) => return Err(error),
            Err(error) => file.error = Some(error.message()),
        }
        if file.outcome != RestoreOutcome::Restored {
            file.warnings.clear();
        }
        Ok(file)
    }

    /// Checks that `payload` may be written to its place, and writes it, except in a dry run.
    /// `is_complete` says whether all blocks of `entry` can be read. Adds warnings to `file`.
    async fn try_rewrite(
        &self,
        entry: &TrashEntry,
        mut payload: Payload,
        is_complete: bool,
        links: &[StoredLink],
        file: &mut RestoredFile,
    ) -> Result<RestoreOutcome, Error> {
        let service = self.service;
        let blob = service.guid_to_restore_to(entry, &payload);
        let source = service.resource_of(entry.blob, payload_of(entry)?);
        service.authorize_private(self.author, Action::GetObject, source)?;
        service.authorize_private(
            self.author,
            Action::PutObject,
            service.resource_of(blob, &payload),
        )?;
        if payload.encrypted_fields().is_some() {
            // The caller could not decrypt the payload. Try again, to fail with the reason.
            service.decrypt_entry(entry)?;
        }
        let config = self.prepare_payload(&mut payload, &mut file.warnings)?;

        let record = self.record_after_removal(blob, entry).await?;
        let current = record.winner().and_then(|winner| winner.content.payload());
        // The write must fail if the place changes meanwhile. `Absent` requires that it is still
        // empty, and `Clock` that its record is still the one that was read here.
        let precondition = match current {
            None => Precondition::Absent,
            // The file was lost when `entry` was chosen, but it may have been uploaded again since.
            Some(_) if self.request.lost && self.is_lost(entry).await? => {
                Precondition::Clock(record.join())
            }
            Some(current)
                if is_same_file(
                    &service.encryption.decrypt_if_possible(blob, current),
                    &payload,
                ) =>
            {
                return Ok(RestoreOutcome::Unchanged);
            }
            Some(current) if self.request.replace => {
                self.check_replacement(entry, blob, current, &config)?;
                Precondition::Clock(record.join())
            }
            Some(_) => return Ok(RestoreOutcome::Exists),
        };

        if is_public(&payload, &config) && !self.request.public {
            let is_in_own_place = file.to == file.path;
            let may_be_public = is_in_own_place && service.is_still_public(entry, current)?;
            if !may_be_public {
                return Ok(RestoreOutcome::WouldBePublic);
            }
        }
        if !self.request.public
            && let Some(link) = service.link_that_gains(links, entry, blob, &payload)?
        {
            let id = link.id();
            let path = link_fact(link).path;
            file.error = Some(format!(
                "It would become readable through the link {id} to {path}."
            ));
            return Ok(RestoreOutcome::WouldBePublic);
        }
        if !is_complete {
            return Err(incomplete());
        }
        if !self.request.dry_run {
            Box::pin(self.upload(entry, blob, payload, precondition)).await?;
        }
        Ok(RestoreOutcome::Restored)
    }

    /// Fails if `entry` must not take the place of the `current` content of `blob`.
    fn check_replacement(
        &self,
        entry: &TrashEntry,
        blob: BlobId,
        current: &Payload,
        config: &BucketConfig,
    ) -> Result<(), Error> {
        // The entry of an archived version has the time of its destruction. That does not say when
        // the version was current, so `since` cannot choose it.
        if entry.version.content.is_archived() && self.request.id.is_none() {
            let why = "The trash has only an earlier version from the bucket's history. Choose it \
                       by its id, or use `gossip-cdn bucket restore`.";
            return Err(Error::Conflict("earlier-version", why.to_owned()));
        }
        let place = current
            .object()
            .map(|object| (object.bucket.as_str(), object.key.as_str()));
        // The replaced content must survive, in the bucket's history or in the trash.
        if config.versioning.is_none() && self.service.path_in_trash(blob, place)?.is_none() {
            let why = "The trash is off here, so the current content would be gone for good. Turn \
                       the trash on, delete the file first, or restore to another place.";
            return Err(Error::Conflict("trash-off", why.to_owned()));
        }
        Ok(())
    }

    /// Prepares `payload` to be written as a new version: removes an expiry or a retention that has
    /// passed, and what its bucket does not allow. Adds `warnings` for the client, and returns the
    /// settings of that bucket, or the defaults outside buckets. Fails if the key cannot be
    /// written: it is empty or not valid, or belongs to the releases of a site.
    fn prepare_payload(
        &self,
        payload: &mut Payload,
        warnings: &mut Vec<String>,
    ) -> Result<BucketConfig, Error> {
        let now = self.service.now();
        if let PayloadKind::Blob(blob) = &mut payload.kind {
            blob.expires.take_if(|expiry| *expiry <= now);
            if let Some(expiry) = blob.expires {
                warnings.push(format!("The file expires at {}.", rfc3339(expiry)));
            }
        }
        let size = payload.size;
        let Some(object) = payload.object_mut() else {
            return Ok(BucketConfig::default());
        };
        if object.key.is_empty() {
            return Err(Error::Object(ObjectError::Key));
        }
        object.forget_version();
        // With the id of its multipart upload, the write would count as a retry of the completion.
        object.upload = None;
        object.retention.take_if(|retention| retention.until <= now);
        object.validate().map_err(Error::Object)?;

        let bucket = self.service.buckets.bucket(&object.bucket)?;
        if bucket.is_none() {
            let name = &object.bucket;
            warnings.push(format!(
                "The bucket {name} is created with the default settings."
            ));
        }
        let config = bucket.map(|bucket| bucket.config).unwrap_or_default();
        if config.has_releases() && object.is_of_release() {
            let why = "This key belongs to the releases of a site. Restore it to another place.";
            return Err(Error::BucketState(why.to_owned()));
        }
        drop_what_is_not_allowed(&config, object, warnings);
        self.drop_acl_under_guard(&config, object, warnings)?;
        warn_of_lifecycle(&config, object, size, now, warnings);
        Ok(config)
    }

    /// Removes the public ACL of `object` if a guard of the bucket's site covers its key.
    fn drop_acl_under_guard(
        &self,
        config: &BucketConfig,
        object: &mut Object,
        warnings: &mut Vec<String>,
    ) -> Result<(), Error> {
        if object.acl == Some(Acl::PublicRead) {
            let encryption = &self.service.encryption;
            match encryption.check_unguarded(&object.bucket, config, &object.key) {
                // This error means that a guard of the site covers the key.
                Err(Error::BucketState(_)) => {
                    object.acl = None;
                    warnings.push("The file loses its public ACL, because it is guarded.".into());
                }
                verdict => verdict?,
            }
        }
        Ok(())
    }

    /// Reads the record `blob`. If it still has the version of `entry`, gossip has yet to bring the
    /// removal. Then this waits a moment, and fails if the removal does not arrive.
    async fn record_after_removal(
        &self,
        blob: BlobId,
        entry: &TrashEntry,
    ) -> Result<Record, Error> {
        for _ in 0..REMOVAL_CHECKS {
            let record = self.service.store.blob(blob)?.unwrap_or_default();
            let is_outdated = entry.removed.is_some() && record.versions().contains(&entry.version);
            if !is_outdated {
                return Ok(record);
            }
            tokio::time::sleep(REMOVAL_PAUSE).await;
        }
        let why = "This node has not yet heard that the file was removed. Try again.";
        Err(Error::Busy(1, why.to_owned()))
    }

    /// Uploads the blocks of `entry`, and writes `payload` as the new version of `blob`.
    async fn upload(
        &self,
        entry: &TrashEntry,
        blob: BlobId,
        payload: Payload,
        precondition: Precondition,
    ) -> Result<(), Error> {
        let service = self.service;
        // An object needs its bucket, which is created if it is missing. The write then requires
        // this very bucket, because the checks do not hold for a later one of the same name.
        let mut required_bucket = None;
        if let Some(object) = payload.object() {
            service
                .buckets
                .make_if_unknown(self.author, &object.bucket)
                .await?;
            let bucket = service
                .buckets
                .bucket(&object.bucket)?
                .ok_or(Error::UnknownBucket)?;
            service.authorize_new_version(self.author, &bucket, object)?;
            let incarnation = service.buckets.incarnation(&bucket).await?;
            let multipart_record = None;
            required_bucket = Some(RequiredBucket::Incarnation(incarnation, multipart_record));
        }

        let options = WriteOptions {
            condition: Condition(vec![precondition]),
            awaits_visibility: true,
            ..WriteOptions::default()
        };
        let ticket = service
            .blobs
            .admit(self.uploader.clone(), payload.size)
            .await?;
        let target = service.blobs.target(Some(blob), None, &options)?;
        let kept = Box::pin(self.upload_blocks(entry, &payload, &ticket, target)).await?;
        let arrived = Arrived {
            kept,
            media_type: payload.media_type,
            kind: payload.kind,
            author: self.author.clone(),
        };
        if let Some(bucket) = required_bucket {
            service.buckets.put(arrived, options, bucket).await?;
        } else {
            service
                .blobs
                .publish(Some(blob), vec![arrived], options)
                .await?;
            service.blobs.make_visible(blob).await;
        }
        Ok(())
    }

    /// Uploads the blocks of `entry` as they are stored, for the write of `payload`. But if the
    /// file is plain and its place demands encryption, encrypts its bytes into new blocks instead.
    async fn upload_blocks(
        &self,
        entry: &TrashEntry,
        payload: &Payload,
        ticket: &Ticket,
        target: Target,
    ) -> Result<Kept, Error> {
        let Service {
            encryption,
            reader,
            blobs,
            ..
        } = self.service;
        let source = self
            .service
            .file_of(entry.blob, payload.extent(), entry.version.writer)?;
        let asks_for_encryption = false; // Only the settings of the place decide.
        let plan = match payload.object() {
            Some(object) => encryption.plan_object(object, asks_for_encryption)?,
            None => {
                encryption.plan_blob(target.blob, payload.is_public_blob(), asks_for_encryption)?
            }
        };
        let needs_encrypting = plan.is_encrypted() && !payload.is_encrypted();
        if !needs_encrypting {
            let kept = reader.upload_removed(ticket, &source, target).await?;
            return Ok(kept.as_copy_of(payload));
        }

        let shape = match payload.sha256 {
            Some(_) => Shape::DigestedFile,
            None => Shape::File,
        };
        let chunks = reader.read_removed(&source).map_err(|_| incomplete());
        blobs.receive(ticket, target, plan, shape, chunks).await
    }
}

/// Adds a warning if a lifecycle rule will delete `object`, once it is restored at the time `now`.
fn warn_of_lifecycle(
    config: &BucketConfig,
    object: &Object,
    size: u64,
    now: WallTime,
    warnings: &mut Vec<String>,
) {
    let standing = Standing::Current(now);
    let lifecycle = &config.lifecycle;
    if let Some((expiry, rule)) = lifecycle.expiry(&object.key, size, &object.tags, standing) {
        let when = if expiry <= now {
            "at once".to_owned()
        } else {
            format!("at {}", rfc3339(expiry))
        };
        warnings.push(format!(
            "The lifecycle rule {:?} deletes the file again {when}.",
            rule.id
        ));
    }
}

/// Removes the locks and the ACL that a bucket with these settings cannot have.
fn drop_what_is_not_allowed(
    config: &BucketConfig,
    object: &mut Object,
    warnings: &mut Vec<String>,
) {
    if config.lock.is_none() {
        object.legal_hold = None;
        if object.retention.take().is_some() {
            warnings.push("The file loses its retention, because the bucket has no locks.".into());
        }
    }
    if config.access_block().block_acls && object.acl == Some(Acl::PublicRead) {
        object.acl = None;
        warnings.push("The file loses its public ACL, because the bucket blocks those.".into());
    }
}

/// Returns whether two decrypted payloads have the same bytes and metadata. This ignores what a
/// restore may change: the ids of the version and of its multipart upload, the blocks and their
/// encryption, the expiry, and the locks.
pub(super) fn is_same_file(one: &Payload, other: &Payload) -> bool {
    let essence = |payload: &Payload| {
        let mut payload = payload.as_new_version();
        payload.list = Default::default();
        payload.encryption = Default::default();
        if let Some(object) = payload.object_mut() {
            object.upload = None;
        }
        if let PayloadKind::Blob(blob) = &mut payload.kind {
            blob.expires = None;
        }
        payload
    };
    one.hash == other.hash && essence(one) == essence(other)
}
