//! The read path that all APIs share: looks up a blob's version by GUID, and opens its content.
//!
//! [`gossip_cdn_blocks::Reader`] finds each block.
//!
//! A version may be overwritten while it is being opened. This node then no longer fetches it, but
//! its holders keep it for a short time. So the read continues as follows ([`Service::read`]).
//!
//! 1. It asks all live members, and stores no bytes. It stays with its version, so a fast writer
//!    cannot starve it.
//! 2. If no member has the bytes any more, the read starts again with the new version.

pub(crate) mod capture_times;
mod exif;
pub mod prefetch;
pub mod reuse;
pub mod thumbnails;

use std::cell::Cell;
use std::ops::Range;

use futures_util::TryStreamExt as _;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_blocks::File;
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::{BlobId, NodeId, Payload, Record, Stamp, VersionId, WallTime};
use gossip_cdn_store::ReadView;

use self::prefetch::Prefetch;
use crate::auth::Principal;
use crate::blobs::Opened;
use crate::health::Safety;
use crate::{Error, Service};

/// How often one read starts again with a newer version. A guess; it matters only if the holders
/// have no room.
const MAX_RESTARTS: usize = 16;

/// Which version a client has asked for. A read that must start again looks for it once more.
#[derive(Clone, Copy)]
enum Requested {
    /// The winner of the blob.
    Winner,
    /// This version of the blob.
    Version(VersionId),
    /// This version of an object. An overwrite moves it to another record, and an edit of its tags
    /// or locks makes it a new version of its record.
    ObjectVersion(ObjectVersionId),
}

/// A version that has a payload. Drop or open it soon, because it holds a read transaction of the
/// store.
pub struct Found {
    /// Its blob.
    pub blob: BlobId,
    /// Its id.
    pub version: VersionId,
    /// The description of its bytes, decrypted.
    pub payload: Payload,
    /// All live versions of the blob.
    pub record: Record,
    requested: Requested,
    /// The store as of the commit that had this record, so that a concurrent overwrite cannot
    /// remove the bytes.
    view: Cell<Option<ReadView>>,
    prefetch: Option<Prefetch>,
}

impl Found {
    /// Attaches a prefetch for the read to use. A prefetch of other bytes than this version's is
    /// dropped.
    pub fn with(mut self, prefetch: Option<Prefetch>) -> Self {
        self.prefetch =
            prefetch.filter(|prefetch| self.payload.only_block() == Some(prefetch.block));
        self
    }

    /// Returns when the content was uploaded.
    pub fn date(&self) -> WallTime {
        match self.record.version(self.version) {
            Some(version) => version.date().time,
            None => self.written().wall(),
        }
    }

    /// Returns the stamp of the write that uploaded the content. It is older than the version's
    /// stamp if the object was edited later.
    pub fn written(&self) -> Stamp {
        self.payload
            .object()
            .and_then(|object| object.written)
            .unwrap_or(self.version.stamp)
    }

    /// Ends the read transaction, before a long wait. A concurrent overwrite may then remove the
    /// bytes from this node.
    pub fn release(&self) {
        self.view.take();
    }
}

impl Service {
    /// Finds the `requested` version of a blob in this node's store, or the winner if none is
    /// requested. Fails with [`Error::Deleted`] if that version has no content, and if it is
    /// encrypted under a key that this node lacks.
    pub fn find(&self, blob: BlobId, requested: Option<VersionId>) -> Result<Found, Error> {
        let (record, view) = self.store.read_view(blob)?.ok_or(Error::UnknownBlob)?;
        let version = match requested {
            Some(requested) => record.version(requested).ok_or(Error::UnknownVersion)?,
            None => record.winner().ok_or(Error::UnknownBlob)?,
        };
        let payload = version
            .content
            .payload()
            .ok_or(Error::Deleted(version.id()))?;
        let payload = self.encryption.decrypt(blob, payload)?;
        Ok(Found {
            blob,
            version: version.id(),
            payload,
            record,
            requested: requested.map_or(Requested::Winner, Requested::Version),
            view: Cell::new(Some(view)),
            prefetch: None,
        })
    }

    /// Finds the winner of a blob. Returns `None` if the blob is unknown here or deleted.
    pub fn find_live(&self, blob: BlobId) -> Result<Option<Found>, Error> {
        match self.find(blob, None) {
            Err(Error::UnknownBlob | Error::Deleted(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Finds the version `id` of a key. Returns `None` if it is a delete marker.
    pub fn find_version(
        &self,
        bucket: &str,
        key: &str,
        id: ObjectVersionId,
    ) -> Result<Option<Found>, Error> {
        loop {
            let (blob, version) = self
                .buckets
                .version(bucket, key, id)?
                .ok_or(Error::UnknownVersion)?;
            if version.content.is_marker() {
                return Ok(None);
            }
            match self.find(blob, Some(version.id())) {
                Ok(mut found) => {
                    found.requested = Requested::ObjectVersion(id);
                    return Ok(Some(found));
                }
                // The record has changed between the two reads, so look the version up again.
                Err(Error::UnknownVersion) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Repeats the lookup that has returned `found`, against the present state of the store.
    fn find_again(&self, found: &Found) -> Result<Found, Error> {
        match found.requested {
            Requested::Winner => self.find(found.blob, None),
            Requested::Version(version) => self.find(found.blob, Some(version)),
            Requested::ObjectVersion(id) => {
                let object = found.payload.object().ok_or(Error::UnknownVersion)?;
                self.find_version(&object.bucket, &object.key, id)?
                    .ok_or(Error::UnknownVersion)
            }
        }
    }

    /// Opens the content of `found`, or of a newer version if `found` was overwritten and its bytes
    /// are gone. Fails like [`Self::find`] if the blob was deleted meanwhile.
    ///
    /// `select` evaluates the request's conditions and ranges for a version, before that version is
    /// opened. It returns the range that is read first, and a value `T` for the response. The
    /// result is the version that was opened, its `T`, and its bytes.
    ///
    /// `select` sees only versions that `reader` may download. No API can open a file in another
    /// way, so none can forget this check.
    pub async fn read<T, E: From<Error>>(
        &self,
        reader: &Principal,
        found: Found,
        select: impl Fn(&Found) -> Result<(Range<u64>, T), E>,
    ) -> Result<(Found, T, Opened), E> {
        let select_if_allowed = |found: &Found| {
            self.authorize_version(reader, found)?;
            select(found)
        };
        self.read_unchecked(found, select_if_allowed).await
    }

    /// Like [`Self::read`], for the node's own use of a file.
    async fn read_unchecked<T, E: From<Error>>(
        &self,
        mut found: Found,
        select: impl Fn(&Found) -> Result<(Range<u64>, T), E>,
    ) -> Result<(Found, T, Opened), E> {
        let mut restarts = 0;
        loop {
            let (range, selected) = select(&found)?;
            let result = match found.prefetch.take() {
                Some(prefetch) => Box::pin(self.open_prefetched(&found, &range, prefetch)).await,
                None => self.open(&found, &range).await,
            };
            let error = match result {
                Ok(opened) => return Ok((found, selected, self.blobs.count(opened))),
                Err(error @ (Error::NoHolder | Error::NoRoom)) if restarts < MAX_RESTARTS => error,
                Err(error) => return Err(error.into()),
            };

            // The bytes cannot be had. Unless the version was overwritten, that is the final
            // answer.
            let is_overwritten = self.successor(&found).await?.is_some();
            if !is_overwritten {
                let diagnosis = Box::pin(self.diagnose_unreadable(&found)).await?;
                return Err(diagnosis.unwrap_or(error).into());
            }

            // Holders keep an overwritten version for a short time. Trying them before a restart
            // keeps a fast writer from starving this read.
            if let Some(opened) = self.open_at_any_member(&found, &range).await? {
                return Ok((found, selected, self.blobs.count(opened)));
            }

            // Start again with the newest version.
            let Some(newer) = self.successor(&found).await? else {
                return Err(error.into());
            };
            found = newer;
            restarts += 1;
        }
    }

    /// Counts the copies of a version that cannot be opened. Returns [`Error::Lost`] or
    /// [`Error::Damaged`] if the count shows that, and otherwise `None`.
    async fn diagnose_unreadable(&self, found: &Found) -> Result<Option<Error>, Error> {
        let checker = &self.health.checker;
        let safety = checker
            .safety(found.blob, found.version, found.payload.clone())
            .await?;
        Ok(match safety {
            Some(Safety::Lost) => Some(Error::Lost),
            Some(Safety::Damaged) => Some(Error::Damaged),
            Some(_) | None => None,
        })
    }

    /// Opens a version at any live member that has it, without storing its bytes. Returns `None` if
    /// that fails.
    async fn open_at_any_member(
        &self,
        found: &Found,
        range: &Range<u64>,
    ) -> Result<Option<Opened>, Error> {
        let file = self.file_of(found.blob, found.payload.extent(), found.version.writer)?;
        let members = self.reader.live_members().await?;
        Ok(self.reader.open_at(file, members, range).await.ok())
    }

    /// Checks and rebuilds the suspect pieces of this node. Runs until its runtime ends.
    pub fn repair_suspects(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.reader.repair_suspects())
    }

    /// Opens the winner of a blob from its first byte. Returns `None` if the blob is unknown here
    /// or deleted. Fails if `reader` may not download it.
    pub async fn read_live(
        &self,
        reader: &Principal,
        blob: BlobId,
    ) -> Result<Option<(Found, Opened)>, Error> {
        let Some(found) = self.find_live(blob)? else {
            return Ok(None);
        };
        let select_all = |found: &Found| Ok((0..found.payload.size, ()));
        match self.read(reader, found, select_all).await {
            Ok((found, (), opened)) => Ok(Some((found, opened))),
            Err(Error::Deleted(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads a range of the content of `found` into memory. Fails with [`Error::UnknownVersion`] if
    /// other content has replaced it, and its bytes are gone.
    pub(crate) async fn read_bytes(
        &self,
        found: Found,
        range: Range<u64>,
    ) -> Result<Vec<u8>, Error> {
        let expected_hash = found.payload.hash;
        let select_if_unchanged = |current: &Found| {
            if current.payload.hash == expected_hash {
                Ok((range.clone(), ()))
            } else {
                Err(Error::UnknownVersion)
            }
        };
        let (_, (), opened) = self.read_unchecked(found, select_if_unchanged).await?;
        opened
            .stream(range)
            .map_ok(Vec::from)
            .try_concat()
            .await
            .map_err(Error::internal)
    }

    /// Returns the version that has replaced `found`, or `None` if there is none. Waits a moment
    /// for it, because a holder may learn of an overwrite before this node.
    async fn successor(&self, found: &Found) -> Result<Option<Found>, Error> {
        let is_replaced = |record: &Record| match found.requested {
            Requested::Version(_) | Requested::ObjectVersion(_) => {
                record.version(found.version).is_none()
            }
            Requested::Winner => record
                .winner()
                .is_none_or(|winner| winner.id() != found.version),
        };
        self.blobs
            .await_incoming_record(found.blob, is_replaced)
            .await?;

        let current = self.find_again(found)?;
        if current.blob == found.blob && current.version == found.version {
            return Ok(None);
        }
        Ok(Some(current))
    }

    /// Opens a version for which a prefetch has begun. The read counts as a cache miss, even if the
    /// bytes have arrived by now.
    async fn open_prefetched(
        &self,
        found: &Found,
        range: &Range<u64>,
        prefetch: Prefetch,
    ) -> Result<Opened, Error> {
        let Some(reader) = prefetch.reader_of(range).await else {
            return self.open(found, range).await.map(Opened::into_miss);
        };
        Ok(Opened::elsewhere(reader))
    }

    /// Opens the content of a version, to read `range` first. This uses up the read transaction
    /// that `found` holds.
    async fn open(&self, found: &Found, range: &Range<u64>) -> Result<Opened, Error> {
        let file = self.file_of(found.blob, found.payload.extent(), found.version.writer)?;
        Ok(self.reader.open(file, found.view.take(), range).await?)
    }

    /// Returns what the block reader needs to read `extent`, including its keys if it is encrypted.
    /// `extent` is the content that the node `writer` has written to the record `blob`.
    pub(crate) fn file_of(
        &self,
        blob: BlobId,
        extent: Extent,
        writer: NodeId,
    ) -> Result<File, Error> {
        Ok(File {
            keyring: self.encryption.keyring_for(blob, &extent)?,
            extent,
            key: self.store.key(blob),
            writer,
        })
    }
}
