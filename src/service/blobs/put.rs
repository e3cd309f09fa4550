//! The upload path: receives a payload (a blob's content) and then publishes it. Publishing means
//! writing a new version of the blob that refers to the payload.
//!
//! An upload has four steps. First, `check_size` and `admit` check the size, the free space on the
//! disk and in the network, and the number of running uploads (admission control). Then `receive`
//! cuts the bytes into blocks. Next, the API compares their hash with the client's digest. Finally,
//! `publish` writes the version, and waits until it is durable on a second node, or on as many
//! nodes as the client asked for.
//!
//! 1. A payload is published only when all of its bytes have arrived, and are durable or queued for
//!    the disk. An aborted upload leaves nothing behind.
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
use gossip_cdn_protocol::io::{Barrier, Counting, Write, WriteError, Written};
use gossip_cdn_protocol::model::blocks::{BLOCK_SIZE, Cutting, Extent};
use gossip_cdn_protocol::model::condition::{Change, Precondition};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{BlobId, Content, Payload, Record, StoreError};
use gossip_cdn_server::pool::{Client, Permit};
use gossip_cdn_store::version_cost;

use super::{Blobs, Kept, Target, WriteOptions};
use crate::Error;
use crate::auth::{Denial, Principal, Resource};
use crate::buckets::Bucket;
use crate::quota::{Reservation, limited_key};
use crate::read::Found;

/// The core is asked for a place before more bytes than this are received. A guess: a smaller
/// upload costs little if its write is refused.
const UNASKED_MAX: u64 = 1 << 20;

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

/// A payload whose bytes are kept, but which is not published.
pub struct Arrived {
    /// Its bytes.
    pub kept: Kept,
    /// Media type.
    pub media_type: String,
    /// Whether it is a blob or an object, with the fields of that kind.
    pub kind: PayloadKind,
    /// Who uploaded the payload.
    pub author: Principal,
}

/// The write of a payload that has passed the checks of quotas. It holds the bytes and their space
/// until it is dropped.
pub(crate) struct ReservedWrite {
    pub(crate) write: Write,
    pub(crate) kept: Kept,
    _space: Option<Reservation>,
}

impl Arrived {
    /// The payload of an object. Its key is its name.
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

    /// Admits an upload of `bytes` bytes, as far as its length is known. The caller holds the
    /// permit until they are here.
    pub async fn admit(&self, client: Client, bytes: u64) -> Result<Permit, Error> {
        self.check_accepted().await?;
        // The blocks of a large upload only pass through a node that does not keep everything.
        let is_spread =
            bytes > BLOCK_SIZE && !self.driver.look(|node, _| node.keeps_everything()).await?;
        self.blocks
            .await_room(if is_spread { BLOCK_SIZE } else { bytes })
            .await?;
        if bytes > UNASKED_MAX {
            self.check_place(bytes).await?;
        }
        self.counts.admitted.inc();
        self.uploads.take(client, 1).ok_or(Error::TooManyUploads)
    }

    /// Refuses an upload of that size if its write would be refused: this node is being drained, or
    /// too few have room.
    pub async fn check_place(&self, size: u64) -> Result<(), Error> {
        let lack = self
            .driver
            .look(move |node, _| node.lack_of_place(size))
            .await
            .map_err(|_| Error::Stopped)?;
        lack.map_or(Ok(()), |why| Err(WriteError::NoPlace(why).into()))
    }

    /// Describes the write of `blob`, or of a new blob, for the blocks that it will take over.
    /// `bucket` is its bucket.
    pub fn target(
        &self,
        blob: Option<BlobId>,
        bucket: Option<&str>,
        options: &WriteOptions,
    ) -> Result<Target, Error> {
        let resource = blob.map(|blob| bucket.map_or(Resource::Blob(blob), Resource::Bucket));
        let is_ordered =
            resource.map_or(Ok(false), |resource| self.barriers.is_strong(resource))?;
        Ok(Target {
            blob,
            is_ordered: is_ordered || blob.is_some() && options.condition.needs_order(),
            copies: options.copies,
        })
    }

    /// Receives all bytes of an upload, without publishing them. `object` is what they will belong
    /// to.
    pub async fn receive<E: From<Error>>(
        &self,
        target: Target,
        object: Option<&Object>,
        shape: Shape,
        mut chunks: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<Kept, E> {
        let cutting = if let Shape::Part(length) = shape {
            Cutting::Part(length)
        } else {
            Cutting::File
        };
        let may_compress = || object.map_or(Ok(true), |object| self.may_compress(object));
        let mut receiver = self.blocks.receiver(
            target,
            cutting,
            matches!(shape, Shape::DigestedFile),
            &may_compress,
        );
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

    /// The files of sites stay plain, because they are read far more often than others.
    fn may_compress(&self, object: &Object) -> Result<bool, StoreError> {
        let bucket = Bucket::read(&self.store, self.store.identity().owner(), &object.bucket)?;
        Ok(!object.is_of_release()
            && bucket.is_none_or(|Bucket { config, .. }| {
                !config.is_uncompressed && config.site.is_none()
            }))
    }

    /// Keeps the bytes of an existing file for a copy. Blocks that are not here are fetched, one
    /// after the other.
    pub async fn keep(&self, source: &Payload, target: Target) -> Result<Kept, Error> {
        let mut kept = self.blocks.keep(&source.extent(), target).await?;
        kept.sha256 = source.sha256;
        Ok(kept)
    }

    /// Lets a copy take over blocks of `source` where they are. Returns `None` unless the present
    /// log has written the source into a strong bucket and will order the copy, and the blocks
    /// would survive the loss of a disk.
    pub async fn take_over(
        &self,
        source: &Found,
        blocks: Extent,
        target: Target,
    ) -> Result<Option<Kept>, Error> {
        let is_ordered = target.is_ordered
            && self.barriers.is_strong(Resource::Blob(source.blob))?
            && self.driver.look(|node, _| node.log_writer_id()).await?
                == Some(source.version.writer);
        if !is_ordered {
            return Ok(None);
        }
        let counts = self
            .blocks
            .count(&[(source.blob, blocks.clone())], Counting::UntilSecondCopy)
            .await?;
        let is_safe = !counts.files.iter().any(|file| file.lacks_second_copy());
        let mut kept = Kept::by_records(blocks, vec![source.blob]);
        kept.sha256 = source
            .payload
            .sha256
            .filter(|_| kept.extent == source.payload.extent());
        Ok(is_safe.then_some(kept))
    }

    /// Publishes the payloads of one author under `blob`, or each under a new id. The writes run
    /// together, so that they share commits. Objects are published by
    /// [`crate::buckets::Buckets::put`].
    pub async fn publish(
        &self,
        blob: Option<BlobId>,
        arrived: Vec<Arrived>,
        options: WriteOptions,
    ) -> Result<Vec<Written>, Error> {
        let blobs = self.clone();
        let publishing = async move {
            let author = arrived
                .first()
                .map(|arrived| arrived.author.clone())
                .unwrap_or_default();
            let mut reserved = Vec::with_capacity(arrived.len());
            for arrived in arrived {
                reserved.push(blobs.reserve(blob, arrived, &options).await?);
            }
            blobs.charge(&author, &reserved).await?;
            let writes = reserved.iter().map(|reserved| {
                blobs.write(&author, reserved.write.clone(), reserved.kept.generation())
            });
            let results = join_all(writes).await;
            for written in results.iter().flatten() {
                blobs.on_published(written).await;
            }
            let most_copies = Vec::from_iter(
                reserved
                    .into_iter()
                    .map(|reserved| reserved.kept.most_copies),
            );
            let written = results.into_iter().collect::<Result<Vec<_>, Error>>()?;
            try_join_all(
                written
                    .into_iter()
                    .zip(most_copies)
                    .map(|(written, most)| blobs.await_second_copy(written, most, &options)),
            )
            .await
        };
        self.tasks
            .spawn(publishing)
            .await
            .map_err(|_| Error::Stopped)?
    }

    /// Describes the write of a payload, and reserves its space in its bucket.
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
        let _space = match blob {
            Some(blob) => {
                self.quotas
                    .reserve_version(blob, &payload, payload.upload())
                    .await?
            }
            None => None,
        };
        let is_create_only = blob.is_some() && !may_replace(&author, &payload);
        if is_create_only && payload.object().is_none() && blob.is_some_and(BlobId::is_of_key) {
            // An upload to a GUID is never an object, so a right in the bucket does not cover it.
            return Err(Denial::Lacks(Right::Write).into());
        }
        let mut write = Write {
            sources: kept.sources(),
            ..options.write(blob, Change::Put(payload))
        };
        if let (None, Some(new)) = (blob, kept.target()) {
            // No other node can write a new GUID, so this one judges the condition alone.
            std::mem::take(&mut write.condition).check(&Record::default(), &Content::Tombstone)?;
            write.blob = Some(new);
        }
        write
            .condition
            .0
            .extend(is_create_only.then_some(Precondition::AbsentOrSame));
        Ok(ReservedWrite {
            write,
            kept,
            _space,
        })
    }

    /// Charges the author's key for these writes, or for none of them.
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
                // A charge is never refunded.
                Box::pin(self.check_preconditions(write, &Content::Payload(payload.clone())))
                    .await?;
            }
            // The key has already paid for a multipart upload, part by part.
            cost += if payload.upload().is_none() {
                version_cost(payload)
            } else {
                0
            };
        }
        self.quotas.charge(author, cost).await
    }

    /// Refuses an upload before its body is read, if its preconditions are sure to fail.
    pub async fn check_condition(
        &self,
        blob: Option<BlobId>,
        options: &WriteOptions,
    ) -> Result<(), Error> {
        // A client's preconditions do not depend on the new content.
        Box::pin(
            self.check_preconditions(&options.write(blob, Change::Delete), &Content::Tombstone),
        )
        .await
    }

    /// Fails if the preconditions of a write do not hold for the latest record. A request that may
    /// be a repeat passes, because the winner may be its own earlier attempt.
    async fn check_preconditions(&self, write: &Write, content: &Content) -> Result<(), Error> {
        let check = || {
            let record = write
                .blob
                .map(|blob| self.store.blob(blob))
                .transpose()?
                .flatten()
                .unwrap_or_default();
            Ok::<_, Error>(write.condition.check(&record, content))
        };
        let is_completion = content.payload().and_then(Payload::upload).is_some();
        let may_be_repeat = write.name.is_some()
            || is_completion
            || write.blob.is_some_and(|blob| self.undecided.has_blob(blob));
        if write.condition.0.is_empty() || may_be_repeat || check()?.is_ok() {
            return Ok(());
        }
        // This node may have been away, so its record counts only after a barrier.
        if let Some(blob) = write.blob
            && (write.condition.needs_order() || self.barriers.is_strong(Resource::Blob(blob))?)
        {
            self.driver.barrier(Barrier::Read).await?;
        }
        Ok(check()??)
    }

    /// Finishes an upload that has succeeded. Call it while the bytes are still held.
    pub(crate) async fn on_published(&self, written: &Written) {
        let Some(payload) = &written.payload else {
            return;
        };
        // A repeat makes no record that would save its bytes, and the node of the first attempt may
        // be gone.
        if written.is_repeat
            && let Some(block) = payload.only_block()
            && let Err(error) = self.store.save_ahead(block.hash).await
        {
            tracing::debug!(%error, "cannot save the bytes of a repeated upload");
        }
        if written.copies <= 1 {
            payload
                .blocks()
                .for_each(|block| self.recent.push(block.hash));
        }
        self.counts.uploads.inc();
        self.counts.uploaded_bytes.inc_by(payload.size);
    }
}

/// Whether the author may replace a version by this payload, and not only create one.
fn may_replace(author: &Principal, new: &Payload) -> bool {
    author.issued_key().is_none_or(|key| match new.object() {
        Some(object) => key.scope.allows(Right::Put, &object.bucket, &object.key),
        None => key.scope.allows_everywhere(Right::Put),
    })
}
