//! The upload path: receives a payload (a blob's content) and then publishes it. Publishing means writing a new version
//! of the blob that refers to the payload.
//!
//! An upload has four steps. First, `check_size` and `admit` check the size, the free space on the disk and in the
//! network, and the number of running uploads (admission control). Then `receive` writes the bytes to the store. Next,
//! the API compares their hash with the client's digest. Finally, `publish` writes the version, and waits until it is
//! durable on this node and on as many nodes as the client asked for.
//!
//! 1. A payload is published only when all of its bytes have arrived, and are durable or queued for the disk. An
//!    aborted upload leaves nothing behind.
//! 2. Once `publish` has been called, it finishes even if the client disconnects. Only the response is lost.
//! 3. An upload that is too large, or for which there is no space, is refused as soon as this is known.
//! 4. `publish` checks the create right and the quotas for all of its payloads before it writes the first one.

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::io::{Write, WriteError, Written};
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::{BlobId, Payload};
use gossip_cdn_server::pool::{Client, Permit};
use gossip_cdn_store::{Generation, Pin, Stored, version_cost};

use super::create_only::{Creation, contended};
use super::{Blobs, Condition, Copies};
use crate::Error;
use crate::auth::Principal;
use crate::multipart::upload_of;
use crate::quota::Reservation;

/// How many bytes to receive between two checks of the room.
const ROOM_STEP: u64 = 64 << 20;
/// The core is asked for a place before more bytes than this are received. A guess: a smaller upload costs little if
/// its write is refused.
const UNASKED_MAX: u64 = 1 << 20;

/// A payload that is here but not published.
#[derive(Debug)]
pub struct Arrived {
    /// Its bytes.
    pub stored: Stored,
    /// Media type.
    pub media_type: String,
    /// File name, if it has one.
    pub file_name: Option<String>,
    /// Its bucket and key, if it has them.
    pub object: Option<Box<Object>>,
    /// Whether everybody may read the blob; false for an object.
    pub is_public: bool,
    /// Who uploaded the payload.
    pub author: Principal,
}

/// A payload that has passed the checks of rights and quotas.
struct Cleared {
    payload: Payload,
    generation: Generation,
    pin: Pin,
    creation: Option<Creation>,
    _space: Option<Reservation>,
}

impl Arrived {
    /// The payload of an object. Its key is its name.
    pub fn of_object(stored: Stored, media_type: String, object: Object, author: Principal) -> Self {
        Self { stored, media_type, file_name: None, object: Some(Box::new(object)), is_public: false, author }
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
        self.check_room(bytes)?;
        if bytes > UNASKED_MAX {
            self.check_place(bytes).await?;
        }
        self.uploads.take(client, 1).ok_or(Error::TooManyUploads)
    }

    /// Refuses an upload of that size if its write would be refused: this node is being drained, or too few have room.
    pub async fn check_place(&self, size: u64) -> Result<(), Error> {
        let lack = self.driver.look(move |node, _| node.lack_of_place(size)).await.map_err(|_| Error::Stopped)?;
        lack.map_or(Ok(()), |why| Err(WriteError::NoPlace(why).into()))
    }

    fn check_room(&self, bytes: u64) -> Result<(), Error> {
        if self.store.room_for(bytes).map_err(Error::Disk)? { Ok(()) } else { Err(Error::DiskFull) }
    }

    /// Receives one whole payload, without publishing it.
    pub async fn receive<E: From<Error>>(&self, mut chunks: impl Stream<Item = Result<Bytes, E>> + Unpin) -> Result<Stored, E> {
        let mut upload = self.store.upload();
        let (mut size, mut unlooked) = (0_u64, 0_u64);
        while let Some(chunk) = upload.wait_for(chunks.next()).await.map_err(Error::of_disk)? {
            let chunk = chunk?;
            let length = chunk.len() as u64;
            size = size.saturating_add(length);
            self.check_size(size)?;
            unlooked += length;
            if unlooked >= ROOM_STEP {
                unlooked = 0;
                self.check_room(0)?;
                self.check_place(size).await?;
            }
            upload.write(chunk).await.map_err(Error::of_disk)?;
        }
        Ok(upload.finish().await.map_err(Error::of_disk)?)
    }

    /// Publishes the payloads of one author under `blob`, or each under a new id. The writes run together, so that they
    /// share commits.
    pub async fn publish(
        &self,
        blob: Option<BlobId>,
        arrived: Vec<Arrived>,
        condition: Condition,
        copies: Copies,
    ) -> Result<Vec<Written>, Error> {
        let blobs = self.clone();
        let publishing = async move {
            let author = arrived.first().map(|arrived| arrived.author.clone()).unwrap_or_default();
            let cleared = arrived.into_iter().map(|arrived| blobs.clear(blob, arrived)).collect::<Result<Vec<_>, _>>()?;
            // The key has already paid for a multipart upload, part by part.
            let unpaid = cleared.iter().map(|cleared| &cleared.payload).filter(|payload| upload_of(payload).is_none());
            let cost = unpaid.map(version_cost).sum();
            blobs.quotas.charge(&author, cost).await?;
            let writes = cleared.into_iter().map(|cleared| blobs.put(blob, cleared, &condition, copies));
            join_all(writes).await.into_iter().collect::<Result<Vec<_>, Error>>()
        };
        self.tasks.spawn(publishing).await.map_err(|_| Error::Stopped)?
    }

    /// Checks that the author may write the payload, and reserves its space in its bucket.
    fn clear(&self, blob: Option<BlobId>, arrived: Arrived) -> Result<Cleared, Error> {
        let Arrived { stored: Stored { hash, sha256, size, generation, pin }, media_type, file_name, object, is_public, author } = arrived;
        let payload = Payload { hash, sha256, size, media_type, file_name, object, is_public };
        let (creation, _space) = match blob {
            Some(blob) => {
                (self.check_replacement(&author, blob, &payload)?, self.quotas.reserve_version(blob, &payload, upload_of(&payload))?)
            }
            None => (None, None),
        };
        Ok(Cleared { payload, generation, pin, creation, _space })
    }

    async fn put(&self, blob: Option<BlobId>, cleared: Cleared, condition: &Condition, copies: Copies) -> Result<Written, Error> {
        let Cleared { payload, generation, pin, creation, _space } = cleared;
        let (hash, size, completes) = (payload.hash, payload.size, upload_of(&payload));
        let (change, expected) = (Change::Put(payload), creation.as_ref().map(|creation| creation.checked.clone()));
        let write = Write { blob, change, condition: None, expected, copies: copies.wanted, timeout: copies.timeout };
        if condition.is_named() {
            // An earlier attempt may have succeeded at a node that is gone. Then these are the only bytes.
            self.store.save_ahead(hash).await?;
        }
        let written = self.write(write, condition, Some(generation)).await;
        // From here on, only a record can keep the payload.
        drop(pin);
        let written = written.map_err(|error| {
            if creation.is_some() && !condition.has_rule() && matches!(error, WriteError::Unexpected(_)) {
                return contended();
            }
            // The disk may have become full since the upload began.
            let is_full = matches!(error, WriteError::Store(_)) && matches!(self.store.room_for(0), Ok(false));
            if is_full { Error::DiskFull } else { error.into() }
        })?;
        if let Some(upload) = completes {
            self.store.multipart(upload).mark_completed();
        }
        self.counts.uploads.inc();
        self.counts.uploaded_bytes.inc_by(size);
        Ok(written)
    }
}
