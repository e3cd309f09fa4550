//! The upload path: receives a payload (a blob's content) and then publishes it. Publishing means
//! writing a new version of the blob that refers to the payload.
//!
//! An upload has four steps. First, `check_size` checks its size, and `admit` waits for its turn
//! and checks the free space on the disk and in the network (admission control). Then `receive`
//! cuts the bytes into blocks. Next, the API compares their hash with the client's digest. Finally,
//! `publish` writes the version, and waits until it is durable on two nodes, or on as many
//! nodes as the client asked for.
//!
//! 1. A payload is published only when all of its bytes have arrived. Its version is never durable
//!    before them, though they may be on other nodes. An aborted upload leaves nothing behind.
//! 2. Once `publish` has been called, it finishes even if the client disconnects. Only the response
//!    is lost.
//! 3. An upload that is too large, or for which there is no space, is refused as soon as this is
//!    known.
//! 4. `publish` checks the quotas for all of its payloads before it writes the first one.
//! 5. A key with only the create right may add blobs, but never replace them. That is a
//!    precondition of its writes, so it is checked in one step with the write.

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_blocks::Processing;
use gossip_cdn_platform::clock;
use gossip_cdn_platform::stage::Stages;
use gossip_cdn_protocol::io::{Barrier, Counting, Write, WriteError, Written};
use gossip_cdn_protocol::model::blocks::{BLOCK_SIZE, Cutting, Extent};
use gossip_cdn_protocol::model::condition::{Change, Precondition};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{BlobId, Content, Payload, Record, StoreError};
use gossip_cdn_server::write_queue::{Ticket, Uploader};
use gossip_cdn_store::version_cost;

use super::{Blobs, Kept, Target, WriteOptions};
use crate::Error;
use crate::auth::{Denial, Principal, Resource};
use crate::buckets::Bucket;
use crate::encryption::StoragePlan;
use crate::quota::{Reservation, limited_key};
use crate::read::Found;

/// Above this size, the core is asked whether the network has room before an upload is received. A
/// guess: a smaller upload costs little if its write is refused.
const MAX_UNCHECKED_SIZE: u64 = 1 << 20;

/// How an upload is cut into blocks, and which digests it gets.
#[derive(Debug, Clone, Copy)]
pub enum Shape {
    /// A file that gets the BLAKE3 and the SHA-256 of all its bytes, as the HTTP API promises.
    DigestedFile,
    /// A file whose API computes digests of its own.
    File,
    /// A part of a multipart upload, with its length if that is announced.
    Part(Option<u64>),
}

/// An upload whose bytes have all been received, but which is not published yet.
pub struct Arrived {
    /// The received bytes.
    pub kept: Kept,
    /// The media type.
    pub media_type: String,
    /// Whether it is a blob or an object, with the fields of that kind.
    pub kind: PayloadKind,
    /// Who uploaded the payload.
    pub author: Principal,
}

/// The write of a payload that fits into its bucket's quota. It keeps the bytes, and their reserved
/// space, until it is dropped.
pub(crate) struct ReservedWrite {
    pub(crate) write: Write,
    pub(crate) kept: Kept,
    _space: Option<Reservation>,
}

impl Arrived {
    /// Describes the received upload of an object.
    pub fn of_object(kept: Kept, media_type: String, object: Object, author: Principal) -> Self {
        Self {
            kept,
            media_type,
            kind: object.into(),
            author,
        }
    }
}

impl Blobs {
    /// Refuses a payload that is larger than the limit.
    pub fn check_size(&self, size: u64) -> Result<(), Error> {
        if size > self.limits.max_blob {
            Err(Error::TooLarge(self.limits.max_blob))
        } else {
            Ok(())
        }
    }

    /// Waits for the turn of an upload, and admits it if this node and the network have room for
    /// it. `bytes` is the announced length, or 0 if there is none. The caller holds the ticket
    /// until the upload's write has ended.
    pub async fn admit(&self, uploader: Uploader, bytes: u64) -> Result<Ticket, Error> {
        self.check_accepted().await?;
        let ticket = self.queue.enter(uploader, bytes).await?;

        // Unless this node keeps a copy of everything, it passes the blocks of a large upload on to
        // other nodes, and needs room for only one.
        let only_passes_through =
            bytes > BLOCK_SIZE && !self.driver.look(|node, _| node.keeps_everything()).await?;
        let local_bytes = if only_passes_through {
            BLOCK_SIZE
        } else {
            bytes
        };
        self.blocks.await_room(local_bytes).await?;
        if bytes > MAX_UNCHECKED_SIZE {
            self.check_place(bytes).await?;
        }

        self.counts.admitted.inc();
        Ok(ticket)
    }

    /// Fails if the core would refuse a write of `size` bytes, because this node is being drained
    /// or too few nodes have room.
    pub async fn check_place(&self, size: u64) -> Result<(), Error> {
        let refusal = self
            .driver
            .look(move |node, _| node.lack_of_place(size))
            .await
            .map_err(|_| Error::Stopped)?;
        match refusal {
            Some(why) => Err(WriteError::NoPlace(why).into()),
            None => Ok(()),
        }
    }

    /// Returns what an upload must know about the write that will publish it: its blob, whether the
    /// log will order it, and how many copies to wait for.
    ///
    /// `blob` is `None` for a new blob, and `bucket` is the blob's bucket if the caller knows it.
    pub fn target(
        &self,
        blob: Option<BlobId>,
        bucket: Option<&str>,
        options: &WriteOptions,
    ) -> Result<Target, Error> {
        let is_ordered = match blob {
            Some(blob) => {
                let resource = bucket.map_or(Resource::Blob(blob), Resource::Bucket);
                self.barriers.is_strong(resource)? || options.condition.needs_order()
            }
            None => false,
        };
        Ok(Target {
            blob,
            is_ordered,
            copies: options.copies,
        })
    }

    /// Returns the stages in which this node computes the digests of uploads.
    pub fn stages(&self) -> &Stages {
        self.blocks.stages()
    }

    /// Receives all bytes of an upload and cuts them into blocks, without publishing them.
    pub async fn receive<E: From<Error>>(
        &self,
        ticket: &Ticket,
        target: Target,
        plan: StoragePlan<'_>,
        shape: Shape,
        mut chunks: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<Kept, E> {
        let cutting = match shape {
            Shape::Part(length) => Cutting::Part(length),
            Shape::DigestedFile | Shape::File => Cutting::File,
        };
        let needs_digests = matches!(shape, Shape::DigestedFile);
        let may_compress = || match plan.object {
            Some(object) => self.may_compress(object),
            None => Ok(true),
        };
        let processing = Processing {
            may_compress: &may_compress,
            keyring: plan.keyring.clone(),
        };
        let mut receiver = self
            .blocks
            .receiver(ticket, target, cutting, needs_digests, processing)
            .map_err(Error::from)?;

        let mut size = 0_u64;
        while let Some(chunk) = receiver
            .wait_for(chunks.next())
            .await
            .map_err(Error::from)?
        {
            let chunk = chunk?;
            size = size.saturating_add(chunk.len() as u64);
            self.check_size(size)?;
            receiver.write(chunk).await.map_err(Error::from)?;
        }
        Ok(receiver.finish().await.map_err(Error::from)?)
    }

    /// Returns whether the blocks of an object may be compressed. A bucket can turn that off, and
    /// the files of sites are never compressed, because they are read far more often than others.
    fn may_compress(&self, object: &Object) -> Result<bool, StoreError> {
        let bucket = Bucket::read(&self.store, self.store.identity().owner(), &object.bucket)?;
        if object.is_of_release() {
            return Ok(false);
        }
        match bucket {
            Some(bucket) => Ok(!bucket.config.is_uncompressed && bucket.config.site.is_none()),
            None => Ok(true),
        }
    }

    /// Secures the bytes of an existing file, so that a copy of the file can be written to
    /// `target`. Blocks that are not here are fetched, one after the other.
    pub async fn keep(&self, source: &Payload, target: Target) -> Result<Kept, Error> {
        let kept = self.blocks.keep(&source.extent(), target).await?;
        Ok(kept.as_copy_of(source))
    }

    /// Prepares a server-side copy that shares `blocks` with the file `source`, so that no bytes
    /// are moved. Returns those blocks as the content for the copy's write, which `target`
    /// describes.
    ///
    /// Returns `None` unless sharing is safe. That needs three things: the current log has written
    /// the source into a strong bucket, the log will order the copy too, and the blocks would
    /// survive the loss of a disk.
    pub async fn take_over(
        &self,
        source: &Found,
        blocks: Extent,
        target: Target,
    ) -> Result<Option<Kept>, Error> {
        let are_both_ordered =
            target.is_ordered && self.barriers.is_strong(Resource::Blob(source.blob))?;
        if !are_both_ordered {
            return Ok(None);
        }
        let current_log = self.driver.look(|node, _| node.log_writer_id()).await?;
        if current_log != Some(source.version.writer) {
            return Ok(None);
        }

        let files = [(source.blob, blocks.clone())];
        let counts = self.blocks.count(&files, Counting::UntilSecondCopy).await?;
        if counts.files.iter().any(|file| file.lacks_second_copy()) {
            return Ok(None);
        }

        let mut kept = Kept::by_records(blocks, vec![source.blob]);
        let is_whole_source = kept.extent == source.payload.extent();
        if is_whole_source {
            kept = kept.as_copy_of(&source.payload);
        }
        Ok(Some(kept))
    }

    /// Publishes the uploads of one author under `blob`, or each under a new id, even if the client
    /// disconnects. Objects are published by [`crate::buckets::Buckets::put`] instead.
    pub async fn publish(
        &self,
        blob: Option<BlobId>,
        arrived: Vec<Arrived>,
        options: WriteOptions,
    ) -> Result<Vec<Written>, Error> {
        let blobs = self.clone();
        let task = self
            .tasks
            .spawn(async move { blobs.publish_all(blob, arrived, &options).await });
        task.await.map_err(|_| Error::Stopped)?
    }

    /// Checks the quotas for all uploads, writes their versions, and waits for their second copies.
    async fn publish_all(
        &self,
        blob: Option<BlobId>,
        uploads: Vec<Arrived>,
        options: &WriteOptions,
    ) -> Result<Vec<Written>, Error> {
        let author = uploads
            .first()
            .map(|upload| upload.author.clone())
            .unwrap_or_default();
        let mut reserved_writes = Vec::with_capacity(uploads.len());
        for upload in uploads {
            reserved_writes.push(self.reserve(blob, upload, options).await?);
        }
        self.charge(&author, &reserved_writes).await?;

        // The writes run concurrently, so that they share commits.
        let writes = reserved_writes.iter().map(|reserved| {
            self.write(&author, reserved.write.clone(), reserved.kept.generation())
        });
        let results = join_all(writes).await;
        for (result, reserved) in results.iter().zip(&mut reserved_writes) {
            if let Ok(written) = result {
                self.on_published(written, &mut reserved.kept).await;
            }
        }

        // Release the bytes and their reserved space before waiting for other nodes.
        let max_copies: Vec<usize> = reserved_writes
            .into_iter()
            .map(|reserved| reserved.kept.most_copies)
            .collect();
        let mut waits = Vec::with_capacity(results.len());
        for (result, max_copies) in results.into_iter().zip(max_copies) {
            waits.push(self.await_second_copy(result?, max_copies, options));
        }
        try_join_all(waits).await
    }

    /// Builds the write that will publish an upload under `blob`, or under a new id, and reserves
    /// its space in its bucket's quota.
    pub(crate) async fn reserve(
        &self,
        blob: Option<BlobId>,
        arrived: Arrived,
        options: &WriteOptions,
    ) -> Result<ReservedWrite, Error> {
        let Arrived {
            kept,
            media_type,
            kind,
            author,
        } = arrived;
        let payload = kept.describe(media_type, kind);
        let may_replace = self.authorize_upload(&author, payload.object())?;
        let space = match blob {
            Some(blob) => {
                self.quotas
                    .reserve_version(blob, &payload, payload.upload())
                    .await?
            }
            None => None,
        };

        // An author who may only create gets a precondition below, so that nothing is replaced.
        let is_create_only = blob.is_some() && !may_replace;
        let is_blob_at_object_guid =
            payload.object().is_none() && blob.is_some_and(BlobId::is_of_key);
        if is_create_only && is_blob_at_object_guid {
            // This would store a bare blob under the GUID of an object. The create right in the
            // object's bucket does not allow that.
            return Err(Denial::Lacks(Action::PutBlob).into());
        }

        // The encrypted fields of a payload depend on its GUID, so the core cannot choose that.
        let mut new_blob = kept.target();
        if blob.is_none() && new_blob.is_none() && payload.is_encrypted() {
            let random = clock::random_bytes().map_err(Error::internal)?;
            new_blob = Some(BlobId::random(self.store.identity().owner(), random));
        }

        let mut write = Write {
            sources: kept.sources(),
            ..options.write(blob, Change::Put(payload))
        };
        if blob.is_none() && new_blob.is_some() {
            // No other node can write the new GUID, so this node checks the condition itself,
            // against an empty record.
            let condition = std::mem::take(&mut write.condition);
            condition.check(&Record::default(), &Content::Tombstone)?;
            write.blob = new_blob;
        }
        if let Some(blob) = write.blob {
            self.encryption.encrypt_change(blob, &mut write.change)?;
        }
        if is_create_only {
            write.condition.0.push(Precondition::AbsentOrSame);
        }
        Ok(ReservedWrite {
            write,
            kept,
            _space: space,
        })
    }

    /// Charges all these writes to the quota of the author's key. If that fails, none is charged.
    pub(crate) async fn charge(
        &self,
        author: &Principal,
        reserved: &[ReservedWrite],
    ) -> Result<(), Error> {
        let mut cost = 0;
        for ReservedWrite { write, .. } in reserved {
            let Change::Put(payload) = &write.change else {
                continue;
            };
            if limited_key(author).is_some() {
                // A charge is never refunded, so first refuse a write that is sure to fail.
                let content = Content::Payload(payload.clone());
                Box::pin(self.check_preconditions(write, &content)).await?;
            }
            // The key has already paid for a multipart upload, part by part.
            if payload.upload().is_none() {
                cost += version_cost(payload);
            }
        }
        self.quotas.charge(author, cost).await
    }

    /// Refuses an upload before its body is read, if its preconditions are sure to fail.
    pub async fn check_condition(
        &self,
        blob: Option<BlobId>,
        options: &WriteOptions,
    ) -> Result<(), Error> {
        // A client's preconditions do not depend on the new content, so a delete can stand in for
        // the upload.
        let write = options.write(blob, Change::Delete);
        Box::pin(self.check_preconditions(&write, &Content::Tombstone)).await
    }

    /// Fails if the preconditions of a write do not hold for the latest record. A request that may
    /// be a retry always passes, because the current version may be its own earlier attempt.
    async fn check_preconditions(&self, write: &Write, content: &Content) -> Result<(), Error> {
        let is_completion = content.payload().and_then(Payload::upload).is_some();
        let may_be_retry = write.name.is_some()
            || is_completion
            || write.blob.is_some_and(|blob| self.undecided.has_blob(blob));
        if write.condition.0.is_empty() || may_be_retry {
            return Ok(());
        }
        let Some(blob) = write.blob else {
            return Ok(write.condition.check(&Record::default(), content)?);
        };
        let mut condition = write.condition.clone();
        self.encryption.add_keyed_tags(blob, &mut condition)?;
        let record = || self.store.blob(blob).map(Option::unwrap_or_default);
        if condition.check(&record()?, content).is_ok() {
            return Ok(());
        }

        // The local record may be outdated, so an ordered write is refused only after a barrier.
        if condition.needs_order() || self.barriers.is_strong(Resource::Blob(blob))? {
            self.driver.barrier(Barrier::Read).await?;
        }
        let result = condition.check(&record()?, content);
        result.map_err(|rejection| self.encryption.decrypt_error(blob, rejection.into()))
    }

    /// Does the bookkeeping for an upload whose version has been written: counts it, and remembers
    /// its blocks if they have only one copy. `kept` are its bytes.
    pub(crate) async fn on_published(&self, written: &Written, kept: &mut Kept) {
        kept.on_written(written).await;
        let Some(payload) = &written.payload else {
            return;
        };

        if written.copies <= 1 {
            for block in payload.blocks() {
                self.recent.push(block.hash);
            }
        }
        self.counts.uploads.inc();
        self.counts.uploaded_bytes.inc_by(payload.size);
    }

    /// Checks that the author may upload `object`, or else a blob outside buckets. Returns whether
    /// they may also replace an existing version. Every upload passes this when it ends, whatever
    /// its route has checked before.
    pub(crate) fn authorize_upload(
        &self,
        author: &Principal,
        object: Option<&Object>,
    ) -> Result<bool, Error> {
        if author.is_above_policies() {
            return Ok(true);
        }
        let (create, replace, resource) = match object {
            Some(Object { bucket, key, .. }) => {
                let resource = Resource::Object(self.store.identity().owner(), bucket, key);
                (Action::CreateObject, Action::PutObject, resource)
            }
            None => (Action::CreateBlob, Action::PutBlob, Resource::Node),
        };
        // An upload link uses the rights of its creator, and never replaces a file.
        if author.has_upload_link() {
            self.authorizer
                .check_for_creator(author, create, resource)?;
            return Ok(false);
        }
        // The right to replace includes the right to create, unless a policy denies the latter. So
        // every upload needs `create`.
        self.authorizer.check(author, create, resource)?;
        self.authorizer.permits(author, replace, resource)
    }
}
