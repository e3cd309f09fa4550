//! The upload path: receives a payload (a blob's content) and then publishes it. Publishing means writing a new version
//! of the blob that refers to the payload.
//!
//! An upload has four steps. First, `check_size` and `admit` check the size, the free space on the disk and in the
//! network, and the number of running uploads (admission control). Then `receive` writes the bytes to the store. Next,
//! the API compares their hash with the client's digest. Finally, `publish` writes the version, and waits until it is
//! durable on a second node, or on as many nodes as the client asked for.
//!
//! 1. A payload is published only when all of its bytes have arrived, and are durable or queued for the disk. An
//!    aborted upload leaves nothing behind.
//! 2. Once `publish` has been called, it finishes even if the client disconnects. Only the response is lost.
//! 3. An upload that is too large, or for which there is no space, is refused as soon as this is known.
//! 4. `publish` checks the quotas for all of its payloads before it writes the first one.
//! 5. A key with only the create right may add blobs, but never replace them. That is a precondition of its writes, so
//!    it is checked in one step with the write.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::io::{Barrier, Write, WriteError, Written};
use gossip_cdn_protocol::model::condition::{Change, CopySource, Precondition};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, Content, Payload};
use gossip_cdn_server::pool::{Client, Permit};
use gossip_cdn_store::{Generation, Pin, Stored, version_cost};

use super::{Blobs, WriteOptions};
use crate::Error;
use crate::auth::{Denial, Principal, Resource};
use crate::quota::{Reservation, limited_key};

/// How many bytes to receive between two checks of the room.
const ROOM_STEP: u64 = 64 << 20;
/// The core is asked for a place before more bytes than this are received. A guess: a smaller upload costs little if
/// its write is refused.
const UNASKED_MAX: u64 = 1 << 20;
/// How often an upload checks whether the remote tier has made room, and the pause between two checks. Together they
/// stay well below the timeouts of clients, which are usually a minute.
const OFFLOAD_CHECKS: u32 = 100;
const OFFLOAD_PAUSE: Duration = Duration::from_millis(100);

/// A payload that is here but not published.
#[derive(Debug)]
pub struct Arrived {
    /// Its bytes.
    pub stored: Stored,
    /// Media type.
    pub media_type: String,
    /// Whether it is a blob or an object, with the fields of that kind.
    pub kind: PayloadKind,
    /// Who uploaded the payload.
    pub author: Principal,
}

/// The write of a payload that has passed the checks of quotas. It holds the bytes and their space until it is dropped.
pub(crate) struct ReservedWrite {
    pub(crate) write: Write,
    pub(crate) generation: Generation,
    _pin: Pin,
    _space: Option<Reservation>,
}

impl Arrived {
    /// The payload of an object. Its key is its name.
    pub fn of_object(stored: Stored, media_type: String, object: Object, author: Principal) -> Self {
        Self { stored, media_type, kind: object.into(), author }
    }
}

impl Blobs {
    /// Refuses a payload that is larger than the limit.
    pub fn check_size(&self, size: u64) -> Result<(), Error> {
        if size > self.limits.max_blob { Err(Error::TooLarge(self.limits.max_blob)) } else { Ok(()) }
    }

    /// Admits an upload of `bytes` bytes, as far as its length is known. The caller holds the permit until they are
    /// here.
    pub async fn admit(&self, client: Client, bytes: u64) -> Result<Permit, Error> {
        self.check_accepted().await?;
        self.await_room(bytes).await?;
        if bytes > UNASKED_MAX {
            self.check_place(bytes).await?;
        }
        self.counts.admitted.inc();
        self.uploads.take(client, 1).ok_or(Error::TooManyUploads)
    }

    /// Refuses an upload of that size if its write would be refused: this node is being drained, or too few have room.
    pub async fn check_place(&self, size: u64) -> Result<(), Error> {
        let lack = self.driver.look(move |node, _| node.lack_of_place(size)).await.map_err(|_| Error::Stopped)?;
        lack.map_or(Ok(()), |why| Err(WriteError::NoPlace(why).into()))
    }

    fn check_room(&self, bytes: u64) -> Result<(), Error> {
        if self.store.room_for(bytes).map_err(Error::Disk)? { Ok(()) } else { Err(Error::of_disk(self.store.lack_of_room())) }
    }

    /// Checks the room. If the remote tier is about to free some, waits for that, because many clients cannot read a
    /// refusal while they are still sending.
    async fn await_room(&self, bytes: u64) -> Result<(), Error> {
        for _ in 0..OFFLOAD_CHECKS {
            match self.check_room(bytes) {
                Err(Error::DiskFull) if self.store.expects_room_for(bytes) => tokio::time::sleep(OFFLOAD_PAUSE).await,
                checked => return checked,
            }
        }
        self.check_room(bytes).map_err(|error| self.unless_offloading(error, bytes))
    }

    /// A disk that the remote tier is about to empty makes a node busy, not full. Clients retry only in the first case.
    pub fn unless_offloading(&self, error: Error, bytes: u64) -> Error {
        if matches!(error, Error::DiskFull) && self.store.expects_room_for(bytes) {
            return Error::Busy(
                1,
                "This node's disk is full of uploads that it is still copying to its object store; try again later.".into(),
            );
        }
        error
    }

    /// Receives one whole payload, without publishing it.
    pub async fn receive<E: From<Error>>(&self, mut chunks: impl Stream<Item = Result<Bytes, E>> + Unpin) -> Result<Stored, E> {
        let failed = |size| move |error| self.unless_offloading(Error::of_disk(error), size);
        let mut upload = self.store.upload();
        let (mut size, mut unlooked) = (0_u64, 0_u64);
        while let Some(chunk) = upload.wait_for(chunks.next()).await.map_err(failed(size))? {
            let chunk = chunk?;
            let length = chunk.len() as u64;
            size = size.saturating_add(length);
            self.check_size(size)?;
            unlooked += length;
            if unlooked >= ROOM_STEP {
                unlooked = 0;
                self.check_room(0).map_err(|error| self.unless_offloading(error, size))?;
                self.check_place(size).await?;
            }
            upload.write(chunk).await.map_err(failed(size))?;
        }
        Ok(upload.finish().await.map_err(failed(size))?)
    }

    /// Takes a payload that is here in place of an upload of the same bytes; `None` if it is not here.
    pub async fn reuse(&self, payload: &Payload) -> Result<Option<Stored>, Error> {
        let (store, payload) = (self.store.clone(), payload.clone());
        Ok(tokio::task::spawn_blocking(move || store.reuse(&payload)).await.map_err(|_| Error::Stopped)??)
    }

    /// Lets a copy into `bucket` take over the bytes of its source where they are. Returns `None` unless the present log
    /// has written the source, both buckets are strong, and the bytes would survive the loss of a disk.
    pub async fn take_over(&self, source: CopySource, payload: &Payload, bucket: &str) -> Result<Option<Stored>, Error> {
        let missing = Missing { hash: payload.hash, size: payload.size, key: self.store.key(source.blob) };
        let is_possible = self.barriers.is_strong(Resource::Blob(source.blob))?
            && self.barriers.is_strong(Resource::Bucket(bucket))?
            && self.driver.look(|node, _| node.log_writer_id()).await? == Some(source.version.writer)
            && self.driver.has_second_copy(missing).await?;
        Ok(is_possible.then(|| self.store.refer_to(payload)))
    }

    /// Publishes the payloads of one author under `blob`, or each under a new id. The writes run together, so that they
    /// share commits. Objects are published by [`crate::buckets::Buckets::put`].
    pub async fn publish(&self, blob: Option<BlobId>, arrived: Vec<Arrived>, options: WriteOptions) -> Result<Vec<Written>, Error> {
        let blobs = self.clone();
        let publishing = async move {
            let author = arrived.first().map(|arrived| arrived.author.clone()).unwrap_or_default();
            let mut reserved = Vec::with_capacity(arrived.len());
            for arrived in arrived {
                reserved.push(blobs.reserve(blob, arrived, &options).await?);
            }
            blobs.charge(&author, &reserved).await?;
            let writes = reserved.iter().map(|reserved| blobs.write(&author, reserved.write.clone(), Some(reserved.generation)));
            let results = join_all(writes).await;
            for written in results.iter().flatten() {
                blobs.on_published(written).await;
            }
            drop(reserved);
            let written = results.into_iter().collect::<Result<Vec<_>, Error>>()?;
            try_join_all(written.into_iter().map(|written| blobs.await_second_copy(written, &options))).await
        };
        self.tasks.spawn(publishing).await.map_err(|_| Error::Stopped)?
    }

    /// Describes the write of a payload, and reserves its space in its bucket.
    pub(crate) async fn reserve(&self, blob: Option<BlobId>, arrived: Arrived, options: &WriteOptions) -> Result<ReservedWrite, Error> {
        let Arrived { stored: Stored { hash, sha256, size, generation, pin }, media_type, kind, author } = arrived;
        let payload = Payload { hash, sha256, size, media_type, kind };
        let _space = match blob {
            Some(blob) => self.quotas.reserve_version(blob, &payload, payload.upload()).await?,
            None => None,
        };
        let is_create_only = blob.is_some() && !may_replace(&author, &payload);
        if is_create_only && payload.object().is_none() && blob.is_some_and(BlobId::is_of_key) {
            // An upload to a GUID is never an object, so a right in the bucket does not cover it.
            return Err(Denial::Lacks(Right::Write).into());
        }
        let mut write = options.write(blob, Change::Put(payload));
        write.condition.0.extend(is_create_only.then_some(Precondition::AbsentOrSame));
        Ok(ReservedWrite { write, generation, _pin: pin, _space })
    }

    /// Charges the author's key for these writes, or for none of them.
    pub(crate) async fn charge(&self, author: &Principal, reserved: &[ReservedWrite]) -> Result<(), Error> {
        let mut cost = 0;
        for ReservedWrite { write, .. } in reserved {
            let Change::Put(payload) = &write.change else { continue };
            if limited_key(author).is_some() {
                // A charge is never refunded.
                Box::pin(self.check_preconditions(write, &Content::Payload(payload.clone()))).await?;
            }
            // The key has already paid for a multipart upload, part by part.
            cost += if payload.upload().is_none() { version_cost(payload) } else { 0 };
        }
        self.quotas.charge(author, cost).await
    }

    /// Refuses an upload before its body is read, if its preconditions are sure to fail.
    pub async fn check_condition(&self, blob: Option<BlobId>, options: &WriteOptions) -> Result<(), Error> {
        // A client's preconditions do not depend on the new content.
        Box::pin(self.check_preconditions(&options.write(blob, Change::Delete), &Content::Tombstone)).await
    }

    /// Fails if the preconditions of a write do not hold for the latest record. A request that may be a repeat passes,
    /// because the winner may be its own earlier attempt.
    async fn check_preconditions(&self, write: &Write, content: &Content) -> Result<(), Error> {
        let check = || {
            let record = write.blob.map(|blob| self.store.blob(blob)).transpose()?.flatten().unwrap_or_default();
            Ok::<_, Error>(write.condition.check(&record, content))
        };
        let is_completion = content.payload().and_then(Payload::upload).is_some();
        let may_be_repeat = write.name.is_some() || is_completion || write.blob.is_some_and(|blob| self.undecided.has_blob(blob));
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
        let Some(payload) = &written.payload else { return };
        // A repeat makes no record that would save its bytes, and the node of the first attempt may be gone.
        if written.is_repeat
            && let Err(error) = self.store.save_ahead(payload.hash).await
        {
            tracing::debug!(%error, "cannot save the bytes of a repeated upload");
        }
        if written.copies <= 1 {
            self.recent.push(payload.hash);
        }
        self.counts.uploads.inc();
        self.counts.uploaded_bytes.inc_by(payload.size);
    }
}

/// Whether the author has the write right for this payload, and not only the create right.
fn may_replace(author: &Principal, new: &Payload) -> bool {
    author.issued_key().is_none_or(|key| match new.object() {
        Some(object) => key.scope.allows(Right::Write, &object.bucket, &object.key),
        None => key.scope.allows_everywhere(Right::Write),
    })
}
