//! Writes and deletes the objects in a bucket.
//!
//! 1. In a strong bucket the core orders the write, after two nodes have pinned its bytes, or all
//!    its shards are pinned. A write passes no barrier, unless this node does not know the bucket.
//! 2. In an eventual bucket this node writes alone. An upload is then acknowledged when it is
//!    durable on a second node, provided that another live node can store it.

use futures_util::future::{BoxFuture, LocalBoxFuture, join};
use gossip_cdn_protocol::io::{Write, Written};
use gossip_cdn_protocol::model::bucket::Incarnation;
use gossip_cdn_protocol::model::condition::{Change, Precondition};
use gossip_cdn_protocol::model::grant::policy;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::edit::{Annotation, EditKind};
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{BlobId, NetworkTime, Payload, Version, VersionId};
use gossip_cdn_schema::site::Series;
use gossip_cdn_store::Generation;

use super::Buckets;
use crate::Error;
use crate::admin::consequences::Consent;
use crate::auth::{Principal, Resource};
use crate::blobs::{Arrived, WriteOptions};
use crate::encryption::began_plain;

/// How many times a write is tried if other requests keep removing its bucket.
const WRITE_TRIES: usize = 3;

/// The bucket that a write needs.
#[derive(Debug, Clone)]
pub enum RequiredBucket {
    /// A bucket that already exists.
    Existing,
    /// Any bucket. If it is missing, it is created with the rights and the quota of this principal.
    CreatedBy(Principal),
    /// The incarnation of the bucket in which an upload began, and not a later bucket of the same
    /// name. A multipart upload may also give the GUID of its record. That record must still
    /// be live, and the write deletes it.
    Incarnation(Incarnation, Option<BlobId>),
}

impl Buckets {
    /// Publishes the upload of an object under its key, even if the client disconnects.
    pub fn put(
        &self,
        arrived: Arrived,
        options: WriteOptions,
        required: RequiredBucket,
    ) -> BoxFuture<'_, Result<Written, Error>> {
        Box::pin(self.put_unboxed(arrived, options, required))
    }

    /// Checks the object's retention again, and then publishes it in a task that outlives the
    /// request.
    async fn put_unboxed(
        &self,
        mut arrived: Arrived,
        options: WriteOptions,
        required: RequiredBucket,
    ) -> Result<Written, Error> {
        let PayloadKind::Object(object) = &mut arrived.kind else {
            return Err(Error::internal("an upload into a bucket names no key"));
        };
        self.enforce_default_retention(&arrived.author, object)?;
        let blob = self.id(&object.bucket, &object.key);
        let bucket = object.bucket.clone();

        let buckets = self.clone();
        let task = self.blobs.tasks.spawn(async move {
            buckets
                .publish(&bucket, blob, arrived, &options, &required)
                .await
        });
        task.await.map_err(|_| Error::Stopped)?
    }

    /// Checks the quotas for an upload, writes its version as the blob `blob`, and waits for its
    /// second copy.
    async fn publish(
        &self,
        bucket: &str,
        blob: BlobId,
        arrived: Arrived,
        options: &WriteOptions,
        required: &RequiredBucket,
    ) -> Result<Written, Error> {
        let author = arrived.author.clone();
        self.require(bucket, required).await?;
        let mut reserved = self.blobs.reserve(Some(blob), arrived, options).await?;
        // The write must fail if the bucket was replaced since the upload began. With a multipart
        // upload's record among its sources, it also fails if that is gone, and deletes it
        // otherwise.
        if let RequiredBucket::Incarnation(incarnation, upload_record) = *required {
            if let Some(upload_record) = upload_record {
                reserved.write.sources.push(upload_record);
            }
            let same_bucket = Precondition::Incarnation(incarnation);
            reserved.write.condition.0.push(same_bucket);
        }
        // A plain upload must fail if its bucket has turned encryption on, even if this node has
        // not heard of that yet. The files of a site's releases stay plain in any bucket.
        if self.blobs.encryption.is_available()
            && unencrypted_object(&reserved.write).is_some_and(|object| !object.is_of_release())
        {
            reserved.write.condition.0.push(Precondition::BucketIsPlain);
        }
        self.blobs
            .charge(&author, std::slice::from_ref(&reserved))
            .await?;

        let generation = reserved.kept.generation();
        let written = self
            .write(&author, bucket, required, &reserved.write, generation)
            .await?;
        let written = self.locate_imported(written)?;
        self.blobs.on_published(&written, &mut reserved.kept).await;

        // Release the bytes and their reserved space before waiting for other nodes.
        let max_copies = reserved.kept.most_copies;
        drop(reserved);
        let ((), result) = join(
            self.make_visible(bucket, blob, options),
            self.blobs.await_second_copy(written, max_copies, options),
        )
        .await;
        result
    }

    /// Points the result of an import's write at the record that has the imported version, so that
    /// the caller waits for the copies of the right bytes.
    ///
    /// An import may insert an earlier version, which gets a record of its own instead of that of
    /// its key. Any other result is returned unchanged.
    fn locate_imported(&self, mut written: Written) -> Result<Written, Error> {
        let Some(object) = written.payload.as_ref().and_then(Payload::object) else {
            return Ok(written);
        };
        let Some(imported) = object.imported else {
            return Ok(written);
        };
        if let Some((blob, version)) = self.version(&object.bucket, &object.key, imported.id)?
            && blob != written.blob
        {
            written.blob = blob;
            written.version = version.id();
        }
        Ok(written)
    }

    /// Deletes the object with that GUID.
    pub fn delete<'a>(
        &'a self,
        author: &'a Principal,
        bucket: &'a str,
        blob: BlobId,
        options: &'a WriteOptions,
    ) -> LocalBoxFuture<'a, Result<Written, Error>> {
        Box::pin(self.delete_unboxed(author, bucket, blob, options))
    }

    /// Writes a tombstone over an object, and makes the deletion visible at other nodes if the
    /// client asks for that.
    async fn delete_unboxed(
        &self,
        author: &Principal,
        bucket: &str,
        blob: BlobId,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        self.check_holds_no_settings(bucket, blob)?;
        // A request by GUID may have been authorized before this node knew the object's key.
        if !author.is_above_policies()
            && let Some(record) = self.store.blob(blob)?
            && let Some((bucket, key)) = record.place()
        {
            let object = Resource::Object(self.owner, bucket, key);
            let action = policy::Action::DeleteObject;
            self.blobs.authorizer.check(author, action, object)?;
        }
        let write = Write {
            bucket: Some(bucket.to_owned()),
            ..options.write(Some(blob), Change::Delete)
        };
        let result = self
            .write(author, bucket, &RequiredBucket::Existing, &write, None)
            .await;
        let is_deleted = matches!(result, Ok(_) | Err(Error::Deleted(_)));
        if is_deleted {
            self.make_visible(bucket, blob, options).await;
        }
        result
    }

    /// Refuses to delete a record that is not an ordinary object: the settings of the bucket, or
    /// the object that names the live release of its site.
    fn check_holds_no_settings(&self, bucket: &str, blob: BlobId) -> Result<(), Error> {
        if blob == self.id(bucket, "") {
            let why = "This GUID names the settings of a bucket, with its site and its locks. To \
                       remove the bucket, use `gossip-cdn bucket rm`.";
            return Err(Error::BucketState(why.to_owned()));
        }

        let names_live_release = blob == self.id(bucket, &Series::Releases.head());
        if names_live_release
            && let Some(site) = self.bucket(bucket)?.and_then(|bucket| bucket.config.site)
            && site.uses_releases()
        {
            return Err(Error::BucketState(format!(
                "Deleting this object would end the site's live release, and lift its passwords. \
                 Run `gossip-cdn site rm {bucket}` first."
            )));
        }
        Ok(())
    }

    /// Waits until the current version of a key is visible and has a second copy, as an upload
    /// does. This is for a retried request whose earlier attempt wrote that version. Returns on how
    /// many nodes the version is known to be durable.
    pub(crate) async fn confirm(&self, bucket: &str, key: &str) -> Result<usize, Error> {
        let blob = self.id(bucket, key);
        let winner = self.winner_id(blob)?;
        let options = WriteOptions {
            awaits_visibility: true,
            ..WriteOptions::default()
        };
        let ((), copies) = join(
            self.make_visible(bucket, blob, &options),
            self.blobs.replicate(blob, winner),
        )
        .await;
        copies.ok_or(Error::NoSecondCopy)
    }

    /// Returns the id of a blob's current version in the local store. Fails if the blob is unknown.
    pub(super) fn winner_id(&self, blob: BlobId) -> Result<VersionId, Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        record.winner().map(Version::id).ok_or(Error::UnknownBlob)
    }

    /// Prepares the bucket that a write needs: creates it if it is unknown and may be created, or
    /// checks that it is still the required incarnation. The write itself checks that the bucket
    /// exists.
    async fn require(&self, name: &str, required: &RequiredBucket) -> Result<(), Error> {
        match required {
            RequiredBucket::Existing => Ok(()),
            RequiredBucket::CreatedBy(creator) => self.make_if_unknown(creator, name).await,
            RequiredBucket::Incarnation(incarnation, _) => {
                let bucket = self.bucket(name)?.ok_or(Error::UnknownBucket)?;
                if bucket.incarnation == Some(*incarnation) {
                    Ok(())
                } else {
                    Err(Error::UnknownUpload)
                }
            }
        }
    }

    /// Submits a write into a bucket. If the core finds no settings for the bucket, but the bucket
    /// has objects or may be created, writes its default settings and tries again.
    ///
    /// `write.name` is the client's idempotency key, if it has sent one.
    pub(super) async fn write(
        &self,
        author: &Principal,
        bucket: &str,
        required: &RequiredBucket,
        write: &Write,
        generation: Option<Generation>,
    ) -> Result<Written, Error> {
        self.require_time(bucket, &write.change)?;
        for attempt in 0..WRITE_TRIES {
            self.check_encryption(write)?;
            // Each attempt gets its own name, because the log would repeat its rejection for the
            // same name. Every node derives the same names, so a client's retry is still
            // recognized.
            let name = write.name.as_ref().map(|name| format!("{attempt} {name}"));
            let renamed_write = Write {
                name,
                ..write.clone()
            };
            let is_last_attempt = attempt + 1 == WRITE_TRIES;
            match self.blobs.write(author, renamed_write, generation).await {
                Err(Error::UnknownBucket) => {
                    Box::pin(self.restore_settings(bucket, required)).await?;
                }
                // The log may only be repeating its rejection of an earlier request of the same
                // name, which took the same bytes from other records. So try again under the next
                // name.
                Err(Error::SourceGone) if write.name.is_some() && !is_last_attempt => {}
                result => return result,
            }
        }
        Err(Error::Busy(
            1,
            "Other requests keep removing this bucket. Try again.".to_owned(),
        ))
    }

    /// Refuses a plain upload if encryption was turned on after it began.
    fn check_encryption(&self, write: &Write) -> Result<(), Error> {
        if let Some(object) = unencrypted_object(write)
            && self.blobs.encryption.is_required(object)?
        {
            // A single request can be repeated, but a multipart upload must begin again.
            let is_multipart = object.upload.is_some();
            if is_multipart {
                return Err(began_plain());
            }
            let why = "Encryption was turned on while this file was arriving. Send it again.";
            return Err(Error::Busy(1, why.to_owned()));
        }
        Ok(())
    }

    /// Refuses a change that would begin a retention while the network's time is unknown or
    /// disputed.
    fn require_time(&self, bucket: &str, change: &Change) -> Result<(), Error> {
        let (time, _) = self.blobs.driver.network_time();
        // While the voters' clocks are being measured, which takes two seconds at most, the write
        // goes ahead.
        if time.may_begin_retention() || matches!(time, NetworkTime::Measuring(_)) {
            return Ok(());
        }

        let lock = self.bucket(bucket)?.and_then(|bucket| bucket.config.lock);
        let has_default_retention = lock.is_some_and(|lock| lock.default_retention.is_some());
        if begins_retention(change, has_default_retention) {
            let why = "No majority of the voters is known to agree on the time, so no retention \
                       can begin. Run `gossip-cdn doctor`.";
            return Err(Error::Busy(5, why.to_owned()));
        }
        Ok(())
    }

    /// Writes the default settings of a bucket that has none. Fails unless the bucket has objects
    /// or may be created.
    pub(super) async fn restore_settings(
        &self,
        name: &str,
        required: &RequiredBucket,
    ) -> Result<(), Error> {
        self.blobs.barriers.pass().await?;
        self.require(name, required).await?;
        // A bucket without settings is found only if it has objects.
        self.bucket(name)?.ok_or(Error::UnknownBucket)?;
        self.write_first_settings(&Consent::by_node(), name, |_| ())
            .await?;
        Ok(())
    }

    /// Waits until the live members serve a write in an eventual bucket, if the client asks for
    /// that. Reads in a strong bucket see the write anyway.
    async fn make_visible(&self, bucket: &str, blob: BlobId, options: &WriteOptions) {
        if !options.awaits_visibility || self.blobs.driver.is_alone() {
            return;
        }
        let is_known_strong = self.blobs.barriers.is_strong(Resource::Bucket(bucket)) == Ok(true);
        if !is_known_strong {
            self.blobs.make_visible(blob).await;
        }
    }
}

/// Returns the object that `write` stores without encryption, if any.
fn unencrypted_object(write: &Write) -> Option<&Object> {
    if let Change::Put(payload) = &write.change
        && !payload.is_encrypted()
    {
        return payload.object();
    }
    None
}

/// Returns whether a change gives a version a retention: one that the client asks for, or the
/// bucket's default.
fn begins_retention(change: &Change, has_default_retention: bool) -> bool {
    match change {
        Change::Put(payload) => {
            let has_own_retention = payload
                .object()
                .is_some_and(|object| object.retention.is_some());
            has_own_retention || has_default_retention
        }
        Change::Edit(edit) => match &edit.action {
            EditKind::Revert(_) => has_default_retention,
            EditKind::Annotate { annotation, .. } => {
                matches!(annotation, Annotation::Retention(Some(_)))
            }
            EditKind::Mark
            | EditKind::ImportMarker(_)
            | EditKind::Destroy(_)
            | EditKind::Resolve(_) => false,
        },
        Change::Configure(_)
        | Change::Begin(_)
        | Change::System(_)
        | Change::Delete
        | Change::Restore(_) => false,
    }
}
