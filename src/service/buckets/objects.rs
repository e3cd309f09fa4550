//! Writes and deletes the objects in a bucket.
//!
//! 1. In a strong bucket the core orders the write, after its bytes have reached a second node. A
//!    write passes no barrier, unless this node does not know the bucket.
//! 2. In an eventual bucket this node writes alone. An upload is then acknowledged when it is
//!    durable on a second node, provided that another live node can store it.

use futures_util::future::{BoxFuture, LocalBoxFuture, join};
use gossip_cdn_protocol::io::{Write, Written};
use gossip_cdn_protocol::model::bucket::Incarnation;
use gossip_cdn_protocol::model::condition::{Change, Precondition};
use gossip_cdn_protocol::model::object::edit::{Action, Annotation};
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{BlobId, NetworkTime, Version};
use gossip_cdn_schema::site::Series;
use gossip_cdn_store::Generation;

use super::Buckets;
use crate::Error;
use crate::auth::{Principal, Resource};
use crate::blobs::{Arrived, WriteOptions};

/// How often a write is tried while others keep removing its bucket.
const WRITE_TRIES: usize = 3;

/// The bucket that a write needs.
#[derive(Debug, Clone)]
pub enum RequiredBucket {
    /// One that exists.
    Existing,
    /// Any. A missing one is created, at the cost of this principal.
    CreatedBy(Principal),
    /// The one in which a multipart upload began, and not a later one of the same name. The GUID is
    /// that of the upload's record, if it is ordered. That must still be live, and the write
    /// deletes it.
    Incarnation(Incarnation, Option<BlobId>),
}

impl Buckets {
    /// Publishes a payload under the key that it names, even if the client disconnects.
    pub fn put(
        &self,
        arrived: Arrived,
        options: WriteOptions,
        required: RequiredBucket,
    ) -> BoxFuture<'_, Result<Written, Error>> {
        Box::pin(self.put_unboxed(arrived, options, required))
    }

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
        let author = arrived.author.clone();
        let buckets = self.clone();
        let publishing = async move {
            let blobs = &buckets.blobs;
            buckets.require(&bucket, &required).await?;
            let mut reserved = blobs.reserve(Some(blob), arrived, &options).await?;
            if let RequiredBucket::Incarnation(incarnation, upload) = required {
                reserved.write.sources.extend(upload);
                reserved
                    .write
                    .condition
                    .0
                    .push(Precondition::Incarnation(incarnation));
            }
            blobs
                .charge(&author, std::slice::from_ref(&reserved))
                .await?;
            let written = buckets
                .write(
                    &author,
                    &bucket,
                    &required,
                    &reserved.write,
                    reserved.kept.generation(),
                )
                .await?;
            let written = buckets.locate_imported(written)?;
            blobs.on_published(&written).await;
            let most_copies = reserved.kept.most_copies;
            drop(reserved);
            join(
                buckets.make_visible(&bucket, blob, &options),
                blobs.await_second_copy(written, most_copies, &options),
            )
            .await
            .1
        };
        self.blobs
            .tasks
            .spawn(publishing)
            .await
            .map_err(|_| Error::Stopped)?
    }

    /// Makes the result of an import's write name the record that has its bytes, so that their
    /// copies are awaited. An earlier version is not in the record of its key.
    fn locate_imported(&self, mut written: Written) -> Result<Written, Error> {
        if let Some(object) = written
            .payload
            .as_ref()
            .and_then(|payload| payload.object())
            && let Some(imported) = object.imported
            && let Some((blob, version)) = self.version(&object.bucket, &object.key, imported.id)?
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

    async fn delete_unboxed(
        &self,
        author: &Principal,
        bucket: &str,
        blob: BlobId,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        self.check_holds_no_settings(bucket, blob)?;
        let write = Write {
            bucket: Some(bucket.to_owned()),
            ..options.write(Some(blob), Change::Delete)
        };
        let result = self
            .write(author, bucket, &RequiredBucket::Existing, &write, None)
            .await;
        if matches!(result, Ok(_) | Err(Error::Deleted(_))) {
            self.make_visible(bucket, blob, options).await;
        }
        result
    }

    /// Fails if deleting that record would take settings from a bucket, or passwords from its site.
    fn check_holds_no_settings(&self, bucket: &str, blob: BlobId) -> Result<(), Error> {
        if blob == self.id(bucket, "") {
            let why = "This GUID names the settings of a bucket, with its site and its locks. To \
                       remove the bucket, use `gossip-cdn bucket rm`.";
            return Err(Error::BucketState(why.to_owned()));
        }
        let is_head = blob == self.id(bucket, &Series::Releases.head());
        if is_head
            && self
                .bucket(bucket)?
                .and_then(|bucket| bucket.config.site)
                .is_some_and(|site| site.uses_releases())
        {
            return Err(Error::BucketState(format!(
                "Deleting this object would end the site's live release, and lift its passwords. \
                 Run `gossip-cdn site rm {bucket}` first."
            )));
        }
        Ok(())
    }

    /// Waits for the winner of a key as an upload does, for a repeated request whose earlier
    /// attempt wrote it. Returns on how many nodes it is known to be durable.
    pub(crate) async fn confirm(&self, bucket: &str, key: &str) -> Result<usize, Error> {
        let blob = self.id(bucket, key);
        let options = WriteOptions {
            awaits_visibility: true,
            ..WriteOptions::default()
        };
        let winner = self
            .store
            .blob(blob)?
            .and_then(|record| record.winner().map(Version::id))
            .ok_or(Error::UnknownBlob)?;
        join(
            self.make_visible(bucket, blob, &options),
            self.blobs.replicate(blob, winner),
        )
        .await
        .1
        .ok_or(Error::NoSecondCopy)
    }

    /// Creates the bucket if it is unknown and the write may do that, or checks its incarnation.
    async fn require(&self, name: &str, required: &RequiredBucket) -> Result<(), Error> {
        match required {
            RequiredBucket::Existing => Ok(()),
            RequiredBucket::CreatedBy(creator) => self.make_if_unknown(creator, name).await,
            RequiredBucket::Incarnation(wanted, _) => {
                let bucket = self.bucket(name)?.ok_or(Error::UnknownBucket)?;
                if bucket.incarnation == Some(*wanted) {
                    Ok(())
                } else {
                    Err(Error::UnknownUpload)
                }
            }
        }
    }

    /// Submits a write. If the bucket turns out to have no settings, but exists or may be created,
    /// writes them first.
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
            // The log would repeat its rejection for the same name. Every node derives the same new
            // names.
            let name = write.name.as_ref().map(|name| format!("{attempt} {name}"));
            match self
                .blobs
                .write(
                    author,
                    Write {
                        name,
                        ..write.clone()
                    },
                    generation,
                )
                .await
            {
                Err(Error::UnknownBucket) => {
                    Box::pin(self.restore_settings(bucket, required)).await?
                }
                // An earlier attempt of the request may have had the same bytes from other sources.
                Err(Error::SourceGone) if write.name.is_some() && attempt + 1 < WRITE_TRIES => {}
                result => return result,
            }
        }
        Err(Error::Busy(
            1,
            "Other requests keep removing this bucket. Try again.".to_owned(),
        ))
    }

    /// Refuses a change that would begin a retention while the network's time is unknown or
    /// disputed.
    fn require_time(&self, bucket: &str, change: &Change) -> Result<(), Error> {
        let (time, _) = self.blobs.driver.network_time();
        if time.may_begin_retention() || matches!(time, NetworkTime::Measuring(_)) {
            return Ok(());
        }
        let has_default = self
            .bucket(bucket)?
            .and_then(|bucket| bucket.config.lock?.default_retention)
            .is_some();
        let begins_retention = match change {
            Change::Put(payload) => {
                has_default
                    || payload
                        .object()
                        .is_some_and(|object| object.retention.is_some())
            }
            Change::Edit(edit) => match &edit.action {
                Action::Revert(_) => has_default,
                Action::Annotate { annotation, .. } => {
                    matches!(annotation, Annotation::Retention(Some(_)))
                }
                Action::Mark
                | Action::ImportMarker(_)
                | Action::Destroy(_)
                | Action::Resolve(_) => false,
            },
            Change::Configure(_)
            | Change::Begin(_)
            | Change::System(_)
            | Change::Delete
            | Change::Restore(_) => false,
        };
        let why = "No majority of the voters is known to agree on the time, so no retention can \
                   begin. Run `gossip-cdn doctor`.";
        if begins_retention {
            Err(Error::Busy(5, why.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Writes the default settings of a bucket that has none, if it exists or may be created.
    pub(super) async fn restore_settings(
        &self,
        name: &str,
        required: &RequiredBucket,
    ) -> Result<(), Error> {
        self.blobs.barriers.pass().await?;
        self.require(name, required).await?;
        self.bucket(name)?.ok_or(Error::UnknownBucket)?;
        self.write_first_settings(name, |_| ()).await.map(drop)
    }

    /// Waits for the live members if the client asks for that. Reads in a strong bucket see the
    /// write anyway.
    async fn make_visible(&self, bucket: &str, blob: BlobId, options: &WriteOptions) {
        if options.awaits_visibility
            && !self.blobs.driver.is_alone()
            && self.blobs.barriers.is_strong(Resource::Bucket(bucket)) != Ok(true)
        {
            self.blobs.make_visible(blob).await;
        }
    }
}
