//! Begins to fetch the bytes of a download while it waits at its read barrier, so that a cache miss
//! between distant nodes costs no further round trip.
//!
//! 1. A prefetch is only a guess. The read chooses its version after the barrier, and ignores the
//!    prefetch of another.
//! 2. Nothing is fetched for a client that may not read the object according to the present
//!    records.
//! 3. A prefetch has at most 1 MiB: a small block for the cache, or a short range that the read
//!    would pass on. A file of several blocks has none, and neither has a range of a compressed
//!    block.

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_blocks::ALWAYS_FETCHED;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, Block, Store as _};
use gossip_cdn_runtime::peers::RemoteReader;

use crate::auth::{Exposure, Principal, Resource};
use crate::barriers::Freshness;
use crate::{Error, Service};

/// How long a barrier takes before a prefetch begins. Between near nodes it would save nothing.
const DELAY: Duration = Duration::from_millis(5);

/// Bytes that are on their way. Give it to [`crate::read::Found::with`].
pub struct Prefetch {
    pub(crate) block: Block,
    /// The range and its reader; `None` if the whole block goes to the cache.
    range: Option<(
        Range<u64>,
        LocalBoxFuture<'static, io::Result<RemoteReader>>,
    )>,
}

impl Prefetch {
    /// The reader of that range, if it was fetched ahead and has arrived.
    pub(crate) async fn reader_of(self, wanted: &Range<u64>) -> Option<RemoteReader> {
        self.range
            .filter(|(range, _)| range == wanted)?
            .1
            .await
            .ok()
    }
}

impl Service {
    /// Like [`Self::authorize_fresh`], for a download. `range_of` gives the one range that the
    /// client asks for, if it does, in a block of that size.
    pub async fn authorize_download(
        &self,
        principal: &Principal,
        freshness: &Freshness,
        resource: Resource<'_>,
        range_of: impl FnOnce(u64) -> Option<Range<u64>>,
    ) -> Result<(Exposure, Option<Prefetch>), Error> {
        let mut verdict = pin!(self.authorize_fresh(principal, freshness, Right::Read, resource));
        if let Ok(verdict) = tokio::time::timeout(DELAY, &mut verdict).await {
            return Ok((verdict?, None));
        }
        let mut prefetch = None;
        if let Resource::Object(owner, bucket, key) = resource
            && self.allows(principal, Right::Read, resource)
        {
            prefetch =
                Box::pin(self.prefetch(BlobId::of_key(owner, bucket, key), range_of)).await?;
        }
        Ok((verdict.await?, prefetch))
    }

    async fn prefetch(
        &self,
        blob: BlobId,
        range_of: impl FnOnce(u64) -> Option<Range<u64>>,
    ) -> Result<Option<Prefetch>, Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        let Some((writer, segment)) = record.winner().and_then(|winner| {
            Some((
                winner.writer,
                winner.content.payload()?.extent().only_segment()?,
            ))
        }) else {
            return Ok(None);
        };
        let block @ Block { hash, size } = segment.block;
        if self.store.holds(hash)? || self.store.is_arriving(hash) {
            return Ok(None);
        }
        if size <= ALWAYS_FETCHED && self.store.may_cache(size) {
            drop(
                self.driver
                    .want(Missing {
                        hash,
                        size,
                        key: self.store.key(blob),
                    })
                    .await,
            );
            return Ok(Some(Prefetch { block, range: None }));
        }
        let range = range_of(size).unwrap_or(0..size);
        if segment.is_compressed() || range.end - range.start > ALWAYS_FETCHED {
            return Ok(None);
        }
        let Some(holders) = self.driver.likely_holders(hash, size, writer).await? else {
            return Ok(None);
        };
        let reader = RemoteReader::open_ahead(self.reader.remote(block, holders), range.clone())
            .boxed_local();
        Ok(Some(Prefetch {
            block,
            range: Some((range, reader)),
        }))
    }
}
