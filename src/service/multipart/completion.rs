//! Completes a multipart upload: one write takes over the blocks of its parts. No byte moves.
//!
//! 1. The leader makes the object only while the upload's record and all its parts are live, and
//!    deletes that record in the same slot. In a plain write, the lock of the upload's node keeps
//!    the parts from changing, and the persist of the object deletes the record.
//! 2. A completion continues if the client disconnects.
//! 3. Completion is idempotent. The object records the id of its upload, so a retry succeeds at any
//!    node as long as that object is the current version of its key.
//! 4. Some parts cannot be taken over where they are: an earlier log has written them, or they are
//!    plain and the log must order the write. Their blocks are then stored under new parts, as for
//!    a copy.

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::io::{Counting, Written};
use gossip_cdn_protocol::model::blocks::upload::Upload;
use gossip_cdn_protocol::model::blocks::{Extent, Segment};
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::{Payload, Stamp};
use gossip_cdn_server::write_queue::Uploader;
use tokio::sync::OwnedRwLockWriteGuard;

use super::{MultipartUploads, NamedUpload, StoredPart, parse_id};
use crate::auth::Principal;
use crate::blobs::{Arrived, Kept, Opened, Shape, Target, WriteOptions};
use crate::buckets::RequiredBucket;
use crate::{Error, Service};

/// The object that an upload has become.
#[derive(Debug)]
pub struct Completed {
    /// Its description.
    pub payload: Payload,
    /// On how many nodes it is known to be durable.
    pub copies: usize,
    /// The stamp of the write that created it.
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

/// The state in which a request to complete an upload finds it.
pub enum Progress {
    /// It waits for its completion.
    Open(Box<Completion>),
    /// An earlier request has completed it.
    Completed(Completed),
}

impl MultipartUploads {
    /// Locks an upload for its completion, and reads its parts. If an earlier request has already
    /// completed the upload, returns the object instead.
    async fn lock_for_completion(&self, request: NamedUpload<'_>) -> Result<Progress, Error> {
        let id = parse_id(request.id)?;
        let lock = self.lock_of(id).write_owned().await;
        self.catch_up(request).await?;
        if let Some(completed) = self.find_completed(id, request.bucket, request.key).await? {
            return Ok(Progress::Completed(completed));
        }

        let upload = self.find_locally(request)?;
        let parts = self.local_parts(id, 0, usize::MAX)?;
        Ok(Progress::Open(Box::new(Completion {
            upload,
            parts,
            _lock: lock,
        })))
    }

    /// Returns whether the key's current object at this node was made from that upload. This node
    /// can then answer a retry of the completion.
    pub fn is_completed(&self, id: UploadId, bucket: &str, key: &str) -> Result<bool, Error> {
        Ok(self
            .buckets
            .object(bucket, key)?
            .is_some_and(|(_, payload)| payload.upload() == Some(id)))
    }

    /// Returns the key's current object if it was made from that upload, for a retry of the
    /// completion. Performs the steps that the first request may not have finished.
    async fn find_completed(
        &self,
        id: UploadId,
        bucket: &str,
        key: &str,
    ) -> Result<Option<Completed>, Error> {
        let Some((stamp, payload)) = self.buckets.object(bucket, key)? else {
            return Ok(None);
        };
        if payload.upload() != Some(id) {
            return Ok(None);
        }
        let blob = self.buckets.id(bucket, key);
        let payload = self.blobs.encryption.decrypt(blob, &payload)?;

        // The first request may have ended before the object had its second copy, or before it
        // cleaned up after a plain upload.
        let copies = self.buckets.confirm(bucket, key).await?;
        if !id.is_ordered() && self.may_change(id) {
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

    /// Writes `object` with the blocks of the upload's parts, and then removes the upload.
    async fn complete_unboxed(
        &self,
        author: Principal,
        completion: Box<Completion>,
        mut object: Object,
        options: WriteOptions,
    ) -> Result<Completed, Error> {
        let extent = join_parts(&completion.parts)?;
        self.blobs.check_size(extent.size)?;
        // `begin_completion` has encrypted all parts or none, so a mix means that one came later.
        if is_partly_encrypted(extent.segments()) {
            let why = "A part was added during this request. Complete the upload again.";
            return Err(Error::Busy(1, why.to_owned()));
        }
        object.upload = Some(completion.upload.id);

        // The task continues if the client disconnects.
        let uploads = self.clone();
        let task = self.blobs.tasks.spawn(async move {
            let id = completion.upload.id;
            let result = uploads
                .write_object(&author, &completion, &object, extent, &options)
                .await;
            let written = match result {
                Ok(written) => written,
                Err(Error::UnknownUpload) => {
                    // Another node may have completed the upload meanwhile.
                    let completed = uploads
                        .find_completed(id, &object.bucket, &object.key)
                        .await?;
                    return completed.ok_or(Error::UnknownUpload);
                }
                Err(error) => return Err(error),
            };
            uploads.clean_up(id, &object.bucket).await;

            let Some(payload) = written.payload else {
                return Err(Error::internal("a completed upload has no payload"));
            };
            Ok(Completed {
                payload,
                copies: written.copies,
                written: written.version.stamp,
            })
        });
        task.await.map_err(|_| Error::Stopped)?
    }

    /// Checks that the parts still have their copies. Fails if a part is lost, so that the client
    /// can upload it again.
    ///
    /// The parts of an ordered upload that have only one copy left get a second one. The returned
    /// value keeps those copies until it is dropped.
    async fn ensure_copies(
        &self,
        completion: &Completion,
        options: &WriteOptions,
    ) -> Result<Option<Kept>, Error> {
        let Completion { upload, parts, .. } = completion;
        let blocks = &self.blobs.blocks;
        let files: Vec<_> = parts
            .iter()
            .map(|part| {
                (
                    upload.id.part(self.buckets.owner, part.number),
                    part.extent.clone(),
                )
            })
            .collect();
        let counts = blocks.count(&files, Counting::UntilSecondCopy).await?;

        let mut parts_to_copy = Vec::new();
        for (part, copies) in parts.iter().zip(&counts.files) {
            // A copy that has failed a read or a check (a suspect one) counts as lost here, because
            // the client still has the bytes. The count is complete if all members have answered.
            let is_lost = counts.is_complete && (copies.is_gone || copies.suspect.is_some());
            if is_lost {
                // If the part is gone because the upload was closed, report that instead.
                self.check_open(upload)?;
                return Err(Error::Part(format!(
                    "Part {} was lost, or cannot be read. Upload it again.",
                    part.number
                )));
            }
            if upload.id.is_ordered() && copies.lacks_second_copy() {
                parts_to_copy.push(part);
            }
        }

        let extent = join_parts(parts_to_copy)?;
        if extent.size == 0 {
            return Ok(None);
        }
        let target = Target {
            blob: Some(self.buckets.id(&upload.object.bucket, &upload.object.key)),
            is_ordered: true,
            copies: options.copies,
        };
        Ok(Some(blocks.keep_in_parts(&extent, target).await?))
    }

    /// Writes `object`, whose content `extent` consists of the blocks of the upload's parts.
    async fn write_object(
        &self,
        author: &Principal,
        completion: &Completion,
        object: &Object,
        extent: Extent,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let Completion { upload, parts, .. } = completion;
        let _second_copies = self.ensure_copies(completion, options).await?;

        // Usually the write takes over the blocks from the records of the parts.
        let sources = parts
            .iter()
            .map(|part| upload.id.part(self.buckets.owner, part.number))
            .collect();
        let content = Kept::by_records(extent.clone(), sources);
        match self
            .put_object(author, upload, object, content, options)
            .await
        {
            Err(Error::SourceGone) => {}
            result => return result,
        }

        // The parts could not be taken over. If the upload has changed, the next two checks fail.
        // Otherwise the log cannot use the parts' records: an earlier log wrote them, or they were
        // written outside the log and this write has a condition. So write new records for the same
        // blocks, and try again.
        self.check_open(upload)?;
        self.check_parts_unchanged(completion)?;
        let blob = self.buckets.id(&object.bucket, &object.key);
        let mut target = self
            .blobs
            .target(Some(blob), Some(&object.bucket), options)?;
        target.is_ordered |= upload.id.is_ordered();
        let content = self.blobs.blocks.keep_in_parts(&extent, target).await?;
        let result = self
            .put_object(author, upload, object, content, options)
            .await;
        if matches!(result, Err(Error::SourceGone)) {
            // The log may have decided an earlier attempt meanwhile, which has closed the upload.
            self.check_open(upload)?;
        }
        result
    }

    /// Writes `object` into the bucket in which `upload` began. The write also deletes the
    /// upload's record, and fails if that is already gone.
    async fn put_object(
        &self,
        author: &Principal,
        upload: &Upload,
        object: &Object,
        content: Kept,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let record = upload.id.record(self.buckets.owner);
        let bucket = RequiredBucket::Incarnation(upload.incarnation, Some(record));
        let arrived = Arrived::of_object(
            content.encrypted_if(upload.encrypted.is_some()),
            upload.media_type.clone(),
            object.clone(),
            author.clone(),
        );
        self.buckets.put(arrived, options.clone(), bucket).await
    }

    /// Fails if a part has been replaced or removed since the completion began.
    fn check_parts_unchanged(&self, completion: &Completion) -> Result<(), Error> {
        let current_parts = self.local_parts(completion.upload.id, 0, usize::MAX)?;
        for part in &completion.parts {
            let position =
                current_parts.binary_search_by_key(&part.number, |current| current.number);
            let is_unchanged =
                position.is_ok_and(|index| current_parts[index].extent == part.extent);
            if !is_unchanged {
                let why = "A part was replaced during this request. Complete the upload with its \
                           new ETag.";
                return Err(Error::Part(why.to_owned()));
            }
        }
        Ok(())
    }

    /// Cleans up after an upload that has become an object, and removes its parts in the
    /// background. If that fails, the sweep does it later.
    async fn clean_up(&self, id: UploadId, bucket: &str) {
        self.on_closed(id).await;

        let uploads = self.clone();
        let removal = self
            .blobs
            .tasks
            .spawn(async move { uploads.remove_parts(id).await });
        // The parts count towards a quota until they are gone. Wait for that, so that they cannot
        // make the client's next write fail.
        if let Ok(Some(bucket)) = self.buckets.bucket(bucket)
            && bucket.config.has_quota()
        {
            drop(removal.await);
        }
    }
}

impl Service {
    /// Locks an upload for its completion, and reads its parts. If an earlier request has already
    /// completed the upload, returns the object instead.
    ///
    /// If some parts were copied from an encrypted file, the others are encrypted first.
    pub fn begin_completion<'a>(
        &'a self,
        request: NamedUpload<'a>,
        uploader: Uploader,
    ) -> LocalBoxFuture<'a, Result<Progress, Error>> {
        Box::pin(async move {
            let completion = match self.multipart.lock_for_completion(request).await? {
                Progress::Open(completion) => completion,
                completed @ Progress::Completed(_) => return Ok(completed),
            };
            if !is_partly_encrypted(segments_of(&completion.parts)) {
                return Ok(Progress::Open(completion));
            }

            // Replacing a part needs the upload's lock, so release it, and begin again afterwards.
            let Completion {
                upload,
                parts,
                _lock: lock,
            } = *completion;
            drop(lock);
            for part in parts.iter().filter(|part| !part.extent.is_encrypted()) {
                Box::pin(self.encrypt_part(request.author, uploader.clone(), &upload, part))
                    .await?;
            }
            self.multipart.lock_for_completion(request).await
        })
    }

    /// Replaces a plain part with an encrypted one that has the same bytes.
    async fn encrypt_part(
        &self,
        author: &Principal,
        uploader: Uploader,
        upload: &Upload,
        part: &StoredPart,
    ) -> Result<(), Error> {
        let size = part.extent.size;
        let ticket = self.blobs.admit(uploader, size).await?;
        let opened = self.open_part(upload, part).await?;
        let chunks = opened.stream(0..size).map_err(Error::Disk).boxed_local();
        // No quota is checked, because the new part replaces one of the same size.
        let (target, _) = self.multipart.target_of(upload, part.number);
        let must_encrypt = true;
        let plan = self.encryption.plan_object(&upload.object, must_encrypt)?;
        let shape = Shape::Part(Some(size));
        let blocks = self
            .blobs
            .receive(&ticket, target, plan, shape, chunks)
            .await?;
        self.multipart
            .add_part(author, upload, part.number, blocks, part.digests.clone())
            .await
    }

    /// Opens a part of an upload, to read it from its first byte.
    pub async fn open_part(&self, upload: &Upload, part: &StoredPart) -> Result<Opened, Error> {
        let blob = upload.id.part(self.buckets.owner, part.number);
        let file = self.file_of(blob, part.extent.clone(), upload.id.node)?;
        let range = 0..part.extent.size;
        Ok(self.reader.open(file, None, &range).await?)
    }
}

/// Returns whether some of these `segments` are encrypted, and others are plain. Empty ones do not
/// count.
fn is_partly_encrypted(segments: impl Iterator<Item = Segment>) -> bool {
    let mut has_encrypted = false;
    let mut has_plain = false;
    for segment in segments.filter(|segment| segment.plain.size > 0) {
        if segment.encryption.is_some() {
            has_encrypted = true;
        } else {
            has_plain = true;
        }
    }
    has_encrypted && has_plain
}

fn segments_of<'a>(
    parts: impl IntoIterator<Item = &'a StoredPart>,
) -> impl Iterator<Item = Segment> {
    parts.into_iter().flat_map(|part| part.extent.segments())
}

/// Returns the extent that consists of the blocks of these parts. Fails if they have too many.
fn join_parts<'a>(parts: impl IntoIterator<Item = &'a StoredPart>) -> Result<Extent, Error> {
    Ok(Extent::join(segments_of(parts)).map_err(gossip_cdn_blocks::Error::from)?)
}
