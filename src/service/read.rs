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
pub mod thumbnails;

use std::cell::Cell;
use std::ops::Range;

use futures_util::TryStreamExt as _;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_blocks::File;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, Payload, Record, Stamp, VersionId, WallTime};
use gossip_cdn_store::ReadView;

use crate::blobs::Opened;
use crate::health::Safety;
use crate::prefetch::Prefetch;
use crate::{Error, Service};

/// How often one read starts again with a newer version. A guess; it matters only if the holders
/// have no room.
const MAX_RESTARTS: usize = 16;

/// A version that has a payload. Drop or open it soon, because it holds a read transaction of the
/// store.
pub struct Found {
    /// Its blob.
    pub blob: BlobId,
    /// Its id.
    pub version: VersionId,
    /// The description of its bytes.
    pub payload: Payload,
    /// All live versions of the blob.
    pub record: Record,
    /// The version that the client asked for; `None` for the winner.
    wanted: Option<VersionId>,
    /// The store as of the commit that had this record, so that a concurrent overwrite cannot
    /// remove the bytes.
    view: Cell<Option<ReadView>>,
    prefetch: Option<Prefetch>,
}

impl Found {
    /// Lets the read use the bytes that were fetched ahead, if they are those of this version.
    pub fn with(self, prefetch: Option<Prefetch>) -> Self {
        Self {
            prefetch: prefetch.filter(|prefetch| Some(prefetch.block) == self.payload.only_block()),
            ..self
        }
    }

    /// When its content was uploaded.
    pub fn date(&self) -> WallTime {
        self.record
            .version(self.version)
            .map_or(self.written().wall(), |version| version.date().time)
    }

    /// The stamp with which its content was uploaded.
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
    /// Finds the version `wanted` of a blob, or else its winner.
    pub fn find(&self, blob: BlobId, wanted: Option<VersionId>) -> Result<Found, Error> {
        let (record, view) = self.store.read_view(blob)?.ok_or(Error::UnknownBlob)?;
        let version = match wanted {
            Some(wanted) => record.version(wanted).ok_or(Error::UnknownVersion)?,
            None => record.winner().ok_or(Error::UnknownBlob)?,
        };
        let payload = version
            .content
            .payload()
            .ok_or(Error::Deleted(version.id()))?
            .clone();
        Ok(Found {
            blob,
            version: version.id(),
            payload,
            record,
            wanted,
            view: Cell::new(Some(view)),
            prefetch: None,
        })
    }

    /// Finds the winner of a blob; `None` if the blob is unknown here or deleted.
    pub fn find_live(&self, blob: BlobId) -> Result<Option<Found>, Error> {
        match self.find(blob, None) {
            Err(Error::UnknownBlob | Error::Deleted(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Opens the payload of `found`, or of a newer version if `found` was overwritten and its bytes
    /// are gone. Returns the version that it opened. Fails like [`Self::find`] if the blob was
    /// deleted meanwhile.
    ///
    /// `select` evaluates the request's conditions and ranges for a version, before that version is
    /// opened. It returns the range that is read first, and whatever else the response needs.
    pub async fn read<T, E: From<Error>>(
        &self,
        mut found: Found,
        select: impl Fn(&Found) -> Result<(Range<u64>, T), E>,
    ) -> Result<(Found, T, Opened), E> {
        let mut restarts = 0;
        loop {
            let (range, selected) = select(&found)?;
            let opened = match found.prefetch.take() {
                Some(prefetch) => Box::pin(self.open_prefetched(&found, &range, prefetch)).await,
                None => self.open(&found, &range).await,
            };
            let error = match opened {
                Ok(opened) => return Ok((found, selected, self.blobs.count(opened))),
                Err(error @ (Error::NoHolder | Error::NoRoom)) if restarts < MAX_RESTARTS => error,
                Err(error) => return Err(error.into()),
            };
            if self.successor(&found).await?.is_none() {
                let safety =
                    self.health
                        .checker
                        .safety(found.blob, found.version, found.payload.clone());
                return Err(E::from(match Box::pin(safety).await? {
                    Some(Safety::Lost) => Error::Lost,
                    Some(Safety::Damaged) => Error::Damaged,
                    Some(_) | None => error,
                }));
            }
            if let Ok(opened) = self
                .reader
                .open_at(
                    self.file_of(&found),
                    self.reader.live_members().await.map_err(Error::from)?,
                    &range,
                )
                .await
            {
                return Ok((found, selected, self.blobs.count(opened)));
            }
            // The client's access may rest on the old version being public.
            let may_follow =
                |newer: &Found| newer.payload.is_public_blob() || !found.payload.is_public_blob();
            found = self
                .successor(&found)
                .await?
                .filter(may_follow)
                .ok_or(error)?;
            restarts += 1;
        }
    }

    /// Checks and rebuilds the suspect pieces of this node. Runs until its runtime ends.
    pub fn repair_suspects(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.reader.repair_suspects())
    }

    /// Opens the winner of a blob from its first byte; `None` if the blob is unknown here or
    /// deleted.
    pub async fn read_live(&self, blob: BlobId) -> Result<Option<(Found, Opened)>, Error> {
        let Some(found) = self.find_live(blob)? else {
            return Ok(None);
        };
        match self
            .read(found, |found| Ok((0..found.payload.size, ())))
            .await
        {
            Err(Error::Deleted(_)) => Ok(None),
            read => read.map(|(found, (), opened)| Some((found, opened))),
        }
    }

    /// Reads a part of exactly that content into memory. Fails with [`Error::UnknownVersion`] if it
    /// was replaced, and is gone.
    pub(crate) async fn read_bytes(
        &self,
        found: Found,
        part: Range<u64>,
    ) -> Result<Vec<u8>, Error> {
        let hash = found.payload.hash;
        let select = |found: &Found| {
            if found.payload.hash == hash {
                Ok((part.clone(), ()))
            } else {
                Err(Error::UnknownVersion)
            }
        };
        let (_, (), opened) = self.read(found, select).await?;
        opened
            .stream(part)
            .map_ok(Vec::from)
            .try_concat()
            .await
            .map_err(Error::internal)
    }

    /// The version that has replaced `found`. Waits a moment for it, because a holder may know of
    /// it before this node.
    async fn successor(&self, found: &Found) -> Result<Option<Found>, Error> {
        let is_replaced = |record: &Record| match found.wanted {
            Some(wanted) => record.version(wanted).is_none(),
            None => record
                .winner()
                .is_none_or(|winner| winner.id() != found.version),
        };
        self.blobs.await_news(found.blob, is_replaced).await?;
        Ok(Some(self.find(found.blob, found.wanted)?)
            .filter(|newer| newer.version != found.version))
    }

    /// Like [`Self::open`]. It is a miss, even if the bytes have arrived by now.
    async fn open_prefetched(
        &self,
        found: &Found,
        range: &Range<u64>,
        prefetch: Prefetch,
    ) -> Result<Opened, Error> {
        let block = prefetch.block;
        let Some(reader) = prefetch.reader_of(range).await else {
            return self.open(found, range).await.map(Opened::into_miss);
        };
        if self.reader.is_to_be_cached(block.into(), range) {
            drop(
                self.driver
                    .want(Missing::new(block, self.store.key(found.blob)))
                    .await,
            );
        }
        Ok(Opened::elsewhere(reader))
    }

    /// Opens the payload of a version, to read `range` first.
    async fn open(&self, found: &Found, range: &Range<u64>) -> Result<Opened, Error> {
        Ok(self
            .reader
            .open(self.file_of(found), found.view.take(), range)
            .await?)
    }

    fn file_of(&self, found: &Found) -> File {
        File {
            extent: found.payload.extent(),
            key: self.store.key(found.blob),
            writer: found.version.writer,
        }
    }
}
