//! Completes a multipart upload: one write takes over the blocks of its parts. No byte moves.
//!
//! 1. The leader makes the object only while the upload's record and all its parts are live,
//!    and deletes that record in the same slot. For a plain upload, the lock of its node keeps the
//!    parts from changing, and a second write deletes the record.
//! 2. A completion continues if the client disconnects.
//! 3. Completion is idempotent. The object records the id of its upload, so a retry succeeds at any
//!    node as long as that object is the current version of its key.
//! 4. Some parts cannot be taken over where they are: an earlier log has written them, or they are
//!    plain and the write has a condition. Their blocks are then kept anew, as for a copy.

use futures_util::future::LocalBoxFuture;
use gossip_cdn_blocks::File;
use gossip_cdn_protocol::io::{Counting, Written};
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::blocks::upload::{Upload, UploadId};
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::{Payload, Stamp};
use tokio::sync::OwnedRwLockWriteGuard;

use super::{MultipartUploads, NamedUpload, StoredPart, parse_id};
use crate::auth::Principal;
use crate::blobs::{Arrived, Kept, Opened, Target, WriteOptions};
use crate::buckets::RequiredBucket;
use crate::{Error, Service};

/// The object that an upload has become.
#[derive(Debug)]
pub struct Completed {
    /// Its description.
    pub payload: Payload,
    /// On how many nodes it is known to be durable.
    pub copies: usize,
    /// The stamp of its upload.
    pub written: Stamp,
}

/// An open upload that no other request at this node changes until this is dropped.
pub struct Completion {
    /// The upload.
    pub upload: Upload,
    /// All its parts, in order.
    pub parts: Vec<StoredPart>,
    _lock: OwnedRwLockWriteGuard<()>,
}

/// How far an upload is.
pub enum Progress {
    /// It waits for its completion.
    Open(Box<Completion>),
    /// An earlier request has completed it.
    Completed(Completed),
}

impl MultipartUploads {
    /// Begins the completion of an upload, or repeats the answer of an earlier one.
    pub fn begin_completion<'a>(
        &'a self,
        named: NamedUpload<'a>,
    ) -> LocalBoxFuture<'a, Result<Progress, Error>> {
        Box::pin(self.begin_completion_unboxed(named))
    }

    async fn begin_completion_unboxed(&self, named: NamedUpload<'_>) -> Result<Progress, Error> {
        let id = parse_id(named.id)?;
        let _lock = self.lock(id).write_owned().await;
        self.refresh(named).await?;
        if let Some(completed) = self.completed(id, named.bucket, named.key).await? {
            return Ok(Progress::Completed(completed));
        }
        let upload = self.find_here(named)?;
        Ok(Progress::Open(Box::new(Completion {
            parts: self.parts_here(id, 0, usize::MAX)?,
            upload,
            _lock,
        })))
    }

    /// Whether this node knows that an upload has become the key's object. It can then repeat the
    /// completion's answer.
    pub fn is_completed(&self, id: UploadId, bucket: &str, key: &str) -> Result<bool, Error> {
        Ok(self
            .buckets
            .object(bucket, key)?
            .is_some_and(|(_, payload)| payload.upload() == Some(id)))
    }

    /// The key's object, if it was made from that upload. The first request may have ended before
    /// its second copy.
    async fn completed(
        &self,
        id: UploadId,
        bucket: &str,
        key: &str,
    ) -> Result<Option<Completed>, Error> {
        let object = self
            .buckets
            .object(bucket, key)?
            .filter(|(_, payload)| payload.upload() == Some(id));
        let Some((stamp, payload)) = object else {
            return Ok(None);
        };
        let copies = self.buckets.confirm(bucket, key).await?;
        // The first request may also have ended before it closed a plain upload.
        if !id.is_ordered() && self.may_change(id) && self.upload(id)?.is_some() {
            self.clean_up(id, bucket).await;
        }
        let written = payload
            .object()
            .and_then(|object| object.written)
            .unwrap_or(stamp);
        Ok(Some(Completed {
            payload,
            copies,
            written,
        }))
    }

    /// Publishes `object` with the bytes of `completion.parts`, and removes the upload.
    pub fn complete(
        &self,
        author: Principal,
        completion: Box<Completion>,
        object: Object,
        options: WriteOptions,
    ) -> LocalBoxFuture<'_, Result<Completed, Error>> {
        Box::pin(self.complete_unboxed(author, completion, object, options))
    }

    async fn complete_unboxed(
        &self,
        author: Principal,
        completion: Box<Completion>,
        object: Object,
        options: WriteOptions,
    ) -> Result<Completed, Error> {
        let extent = Extent::join(
            completion
                .parts
                .iter()
                .flat_map(|part| part.extent.segments()),
        )
        .map_err(gossip_cdn_blocks::Error::from)?;
        self.blobs.check_size(extent.size)?;
        let uploads = self.clone();
        let object = Object {
            upload: Some(completion.upload.id),
            ..object
        };
        let completing = self.blobs.tasks.spawn(async move {
            let id = completion.upload.id;
            let bucket = &object.bucket;
            let writing = async {
                let _second_copies = uploads.secure_blocks(&completion, &options).await?;
                uploads
                    .take_over(&author, &completion, (&object, extent), &options)
                    .await
            };
            let written = match writing.await {
                // Another node may have completed it meanwhile.
                Err(Error::UnknownUpload) => {
                    return uploads
                        .completed(id, bucket, &object.key)
                        .await?
                        .ok_or(Error::UnknownUpload);
                }
                written => written?,
            };
            uploads.clean_up(id, bucket).await;
            let Written {
                copies,
                version,
                payload,
                ..
            } = written;
            Ok(Completed {
                payload: payload
                    .ok_or_else(|| Error::internal("a completed upload has no payload"))?,
                copies,
                written: version.stamp,
            })
        });
        completing.await.map_err(|_| Error::Stopped)?
    }

    /// Fails if a part has been lost, so that its client can still upload it again. The parts of an
    /// ordered upload that have only one copy left get another one, which lasts at least as long as
    /// the result.
    async fn secure_blocks(
        &self,
        Completion { upload, parts, .. }: &Completion,
        options: &WriteOptions,
    ) -> Result<Option<Kept>, Error> {
        let files = Vec::from_iter(parts.iter().map(|part| {
            (
                upload.id.part(self.buckets.owner, part.number),
                part.extent.clone(),
            )
        }));
        let counts = self
            .blobs
            .blocks
            .count(&files, Counting::UntilSecondCopy)
            .await?;
        let counted = || parts.iter().zip(&counts.files);
        // The client still has the bytes of its parts, so the object need not depend on a suspect
        // piece.
        if let Some((part, _)) = counted()
            .find(|(_, file)| (file.is_gone || file.suspect.is_some()) && counts.is_complete)
        {
            self.check_open(upload)?;
            return Err(Error::Part(format!(
                "Part {} was lost, or cannot be read. Upload it again.",
                part.number
            )));
        }
        let short =
            counted().filter(|(_, file)| upload.id.is_ordered() && file.lacks_second_copy());
        let short = Extent::join(short.flat_map(|(part, _)| part.extent.segments()))
            .map_err(gossip_cdn_blocks::Error::from)?;
        if short.size == 0 {
            return Ok(None);
        }
        let blob = self.buckets.id(&upload.object.bucket, &upload.object.key);
        Ok(Some(
            self.blobs
                .blocks
                .keep_in_parts(
                    &short,
                    Target {
                        blob: Some(blob),
                        is_ordered: true,
                        copies: options.copies,
                    },
                )
                .await?,
        ))
    }

    async fn take_over(
        &self,
        author: &Principal,
        completion: &Completion,
        (object, extent): (&Object, Extent),
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let Completion { upload, parts, .. } = completion;
        let owner = self.buckets.owner;
        let put = |kept| {
            let bucket = RequiredBucket::Incarnation(
                upload.incarnation,
                upload.id.is_ordered().then(|| upload.id.record(owner)),
            );
            self.buckets.put(
                Arrived::of_object(
                    kept,
                    upload.media_type.clone(),
                    object.clone(),
                    author.clone(),
                ),
                options.clone(),
                bucket,
            )
        };
        let sources = parts
            .iter()
            .map(|part| upload.id.part(owner, part.number))
            .collect();
        match put(Kept::by_records(extent.clone(), sources)).await {
            Err(Error::SourceGone) => self.check_open(upload)?,
            written => return written,
        }
        let stored = self.parts_here(upload.id, 0, usize::MAX)?;
        if !parts.iter().all(|part| {
            stored
                .binary_search_by_key(&part.number, |part| part.number)
                .is_ok_and(|at| stored[at].extent == part.extent)
        }) {
            return Err(Error::Part(
                "A part was replaced during this request. Complete the upload with its new ETag."
                    .to_owned(),
            ));
        }
        let mut target = self.blobs.target(
            Some(self.buckets.id(&object.bucket, &object.key)),
            Some(&object.bucket),
            options,
        )?;
        target.is_ordered |= upload.id.is_ordered();
        put(self.blobs.blocks.keep_in_parts(&extent, target).await?).await
    }

    /// Removes what is left of an upload that has become an object. If that fails, the sweep does.
    async fn clean_up(&self, id: UploadId, bucket: &str) {
        if id.is_ordered() {
            // The completion has closed it.
            self.permits.release(id);
        } else if let Err(error) = self.close(id).await {
            return tracing::debug!(upload = %id, ?error, "cannot close a completed multipart upload yet");
        }
        let uploads = self.clone();
        let removal = self
            .blobs
            .tasks
            .spawn(async move { uploads.remove_parts(id).await });
        // The parts count until they are gone, and must not make the client's next write exceed the
        // quota.
        if self
            .buckets
            .bucket(bucket)
            .is_ok_and(|bucket| bucket.is_some_and(|bucket| bucket.config.has_quota()))
        {
            drop(removal.await);
        }
    }
}

impl Service {
    /// Opens a part of an upload from its first byte.
    pub async fn open_part(&self, upload: &Upload, part: &StoredPart) -> Result<Opened, Error> {
        let key = self
            .store
            .key(upload.id.part(self.buckets.owner, part.number));
        Ok(self
            .reader
            .open(
                File {
                    extent: part.extent.clone(),
                    key,
                    writer: upload.id.node,
                },
                None,
                &(0..part.extent.size),
            )
            .await?)
    }
}
