//! The read path that all APIs share: looks up a blob's version by GUID, and chooses where to read its content from.
//!
//! The sources are tried in this order.
//!
//! 1. This node's disk, or its remote tier (an external object store behind the disk).
//! 2. A peer, through this node's cache. The content must fit in the cache, clients must have asked for a good share of
//!    it (`blobs::demand`), and its first byte must arrive within `CACHE_TIMEOUT`.
//! 3. A node that should have a replica. The bytes are passed on: they go to the client without being stored here.
//! 4. Any member that has a copy, with a longer timeout. The content is stored on this node.
//! 5. Any member that has a copy, as in 3. This is tried only if this node has no space or its remote tier is failing.
//!
//! A version may be overwritten while it is being opened. This node then no longer fetches it, but its holders keep it
//! for a short time. So the read continues as follows ([`Service::read`]).
//!
//! 6. Any live member, without storing the bytes. The reader stays with its version, so a fast writer cannot starve it.
//! 7. If no member has the bytes any more, the read starts again with the new version.

pub mod thumbnails;

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, Member, Payload, Record, Stamp, VersionId, WallTime};
use gossip_cdn_runtime::peers::{self, RemotePayload, RemoteReader};
use gossip_cdn_store::ReadView;

use crate::blobs::Opened;
use crate::prefetch::Prefetch;
use crate::{Error, Service};

/// How long a reader waits for the cache before its bytes are passed on from a keeper. The fetch may wait behind
/// others, or be far from the range. A guess: a round trip between continents.
const CACHE_TIMEOUT: Duration = Duration::from_millis(250);
/// How often one read starts again with a newer version. A guess; it matters only if the holders have no room.
const MAX_RESTARTS: usize = 16;
/// How many members are asked for the bytes of an overwritten version, besides its likely holders.
const MAX_ASKED: usize = 32;

/// A version that has a payload. Drop or open it soon, because it holds a read transaction of the store.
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
    /// The store as of the commit that had this record, so that a concurrent overwrite cannot remove the bytes.
    view: Cell<Option<ReadView>>,
    prefetch: Option<Prefetch>,
}

impl Found {
    /// Lets the read use the bytes that were fetched ahead, if they are those of this version.
    pub fn with(self, prefetch: Option<Prefetch>) -> Self {
        Self { prefetch: prefetch.filter(|prefetch| prefetch.hash == self.payload.hash), ..self }
    }

    /// When its content was uploaded.
    pub fn date(&self) -> WallTime {
        self.record.version(self.version).map_or(self.written().wall(), |version| version.date().time)
    }

    /// The stamp with which its content was uploaded.
    pub fn written(&self) -> Stamp {
        self.payload.object().and_then(|object| object.written).unwrap_or(self.version.stamp)
    }

    /// Ends the read transaction, before a long wait. A concurrent overwrite may then remove the bytes from this node.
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
        let payload = version.content.payload().ok_or(Error::Deleted(version.id()))?.clone();
        Ok(Found { blob, version: version.id(), payload, record, wanted, view: Cell::new(Some(view)), prefetch: None })
    }

    /// Finds the winner of a blob; `None` if the blob is unknown here or deleted.
    pub fn find_live(&self, blob: BlobId) -> Result<Option<Found>, Error> {
        match self.find(blob, None) {
            Err(Error::UnknownBlob | Error::Deleted(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Opens the payload of `found`, or of a newer version if `found` was overwritten and its bytes are gone. Returns
    /// the version that it opened. Fails like [`Self::find`] if the blob was deleted meanwhile.
    ///
    /// `select` evaluates the request's conditions and ranges for a version, before that version is opened. It returns
    /// the range that is read first, and whatever else the response needs.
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
                let is_lost = self.health.checker.is_lost(found.blob, found.version, found.payload.clone());
                return Err(if Box::pin(is_lost).await? { Error::Lost } else { error }.into());
            }
            if let Ok(opened) = self.pass_on(&found.payload, self.live_members().await?, &range).await {
                return Ok((found, selected, self.blobs.count(opened)));
            }
            // The client's access may rest on the old version being public.
            let may_follow = |newer: &Found| newer.payload.is_public_blob() || !found.payload.is_public_blob();
            found = self.successor(&found).await?.filter(may_follow).ok_or(error)?;
            restarts += 1;
        }
    }

    /// Opens the winner of a blob from its first byte; `None` if the blob is unknown here or deleted.
    pub async fn read_live(&self, blob: BlobId) -> Result<Option<(Found, Opened)>, Error> {
        let Some(found) = self.find_live(blob)? else { return Ok(None) };
        match self.read(found, |found| Ok((0..found.payload.size, ()))).await {
            Err(Error::Deleted(_)) => Ok(None),
            read => read.map(|(found, (), opened)| Some((found, opened))),
        }
    }

    /// The version that has replaced `found`. Waits a moment for it, because a holder may know of it before this node.
    async fn successor(&self, found: &Found) -> Result<Option<Found>, Error> {
        let is_replaced = |record: &Record| match found.wanted {
            Some(wanted) => record.version(wanted).is_none(),
            None => record.winner().is_none_or(|winner| winner.id() != found.version),
        };
        self.blobs.await_news(found.blob, is_replaced).await?;
        Ok(Some(self.find(found.blob, found.wanted)?).filter(|newer| newer.version != found.version))
    }

    /// At most [`MAX_ASKED`] other members that are alive.
    pub(crate) async fn live_members(&self) -> Result<Vec<Member>, Error> {
        let members = self.driver.look(|node, _| {
            let live = node.membership().others().map(|(member, _)| member).filter(|member| node.membership().is_live(member.id));
            live.take(MAX_ASKED).cloned().collect()
        });
        Ok(members.await?)
    }

    /// Like [`Self::open`]. It is a miss, even if the bytes have arrived by now.
    async fn open_prefetched(&self, found: &Found, range: &Range<u64>, prefetch: Prefetch) -> Result<Opened, Error> {
        let Some(reader) = prefetch.reader_of(range).await else { return self.open(found, range).await.map(Opened::into_miss) };
        if self.is_to_be_cached(&found.payload, range) {
            let Payload { hash, size, .. } = found.payload;
            drop(self.driver.want(Missing { hash, size, key: self.store.key(found.blob) }).await);
        }
        Ok(Opened::elsewhere(reader))
    }

    /// Counts a read of a missing payload, and returns whether to fetch all of it.
    fn is_to_be_cached(&self, payload: &Payload, range: &Range<u64>) -> bool {
        self.store.may_cache(payload.size) && (self.store.is_arriving(payload.hash) || self.blobs.demand.justifies_fetch(payload, range))
    }

    /// Opens the payload of a version, to read `range` first.
    async fn open(&self, found: &Found, range: &Range<u64>) -> Result<Opened, Error> {
        let Found { blob, version, ref payload, .. } = *found;
        let here = found.view.take().map_or_else(|| self.store.payload(payload.hash), |view| view.payload(payload.hash))?;
        if here.is_none()
            && let Some(keepers) = self.driver.likely_holders(payload.hash, payload.size, version.writer).await?
        {
            if self.is_to_be_cached(payload, range)
                && let Ok(Ok(opened)) = tokio::time::timeout(CACHE_TIMEOUT, self.blobs.open(blob, payload, None, range.start)).await
            {
                return Ok(opened);
            }
            if let Ok(opened) = self.pass_on(payload, keepers, range).await {
                return Ok(opened);
            }
        }
        match self.blobs.open(blob, payload, here, range.start).await {
            Err(Error::NoRoom) => {
                let holders = self.driver.holders(blob).await?.filter(|found| found.version == version).ok_or(Error::NoRoom)?.holders;
                self.pass_on(payload, holders, range).await
            }
            Err(Error::RemoteTierUnavailable) => {
                let (mut holders, me) =
                    (self.driver.holders(blob).await?.ok_or(Error::RemoteTierUnavailable)?.holders, self.store.identity().id);
                holders.retain(|holder| holder.id != me);
                self.pass_on(payload, holders, range).await.or(Err(Error::RemoteTierUnavailable))
            }
            opened => opened,
        }
    }

    /// Opens a payload at other nodes. Reads the first bytes of `range`, because later errors cannot be reported.
    pub(crate) async fn pass_on(&self, payload: &Payload, holders: Vec<Member>, range: &Range<u64>) -> Result<Opened, Error> {
        RemoteReader::open(self.remote(payload, holders), range).await.map(Opened::elsewhere).map_err(|_| Error::NoHolder)
    }

    pub(crate) fn remote(&self, payload: &Payload, holders: Vec<Member>) -> RemotePayload {
        let (peers, head) = (self.peers.clone(), peers::head(&self.store, &self.settings.cluster));
        RemotePayload::new(peers, head, holders, payload.hash, payload.size)
    }
}
