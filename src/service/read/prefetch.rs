//! Begins to fetch the bytes of a download while it waits at its read barrier, so that a cache miss
//! between distant nodes costs no further round trip.
//!
//! 1. A prefetch is only a guess. The read chooses its version after the barrier, and ignores a
//!    prefetch of another version.
//! 2. Nothing is fetched for a client that may not read the object according to the present
//!    records.
//! 3. A prefetch has at most 1 MiB: a small block for the cache, or a short range that the read
//!    would pass on. A file of several blocks has none, and neither has a range of a compressed
//!    block. So a small compressed block goes to the cache even at its first read.
//! 4. A prefetch counts as the read of its block, so that only the first of a crowd passes it on.

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_blocks::SMALL_BLOCK;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, Block, Store as _};
use gossip_cdn_runtime::peers::RemoteReader;

use crate::auth::{Exposure, Principal, Resource};
use crate::barriers::Freshness;
use crate::{Error, Service};

/// A prefetch begins only when a barrier has taken this long. Between near nodes it would save
/// nothing.
const DELAY: Duration = Duration::from_millis(5);

/// A fetch that has begun before its read. Pass it to [`crate::read::Found::with`].
pub struct Prefetch {
    pub(crate) block: Block,
    /// The range and its reader; `None` if the whole block goes to the cache.
    range: Option<(
        Range<u64>,
        LocalBoxFuture<'static, io::Result<RemoteReader>>,
    )>,
}

impl Prefetch {
    /// Waits for the reader that was opened ahead. Returns `None` if there is none for exactly that
    /// range, or if it has failed.
    pub(crate) async fn reader_of(self, range: &Range<u64>) -> Option<RemoteReader> {
        let (prefetched_range, reader) = self.range?;
        if prefetched_range != *range {
            return None;
        }
        reader.await.ok()
    }
}

impl Service {
    /// Authorizes a download as [`Self::authorize_fresh`] does. If its read barrier is slow, also
    /// begins to fetch the object's bytes, and returns that prefetch. `range_of` gets the size of
    /// the object's block, and returns the range that the client asks for, if there is exactly one.
    pub async fn authorize_download(
        &self,
        principal: &Principal,
        freshness: &Freshness,
        resource: Resource<'_>,
        range_of: impl FnOnce(u64) -> Option<Range<u64>>,
    ) -> Result<(Exposure, Option<Prefetch>), Error> {
        let mut verdict =
            pin!(self.authorize_fresh(principal, freshness, Action::GetObject, resource));
        if let Ok(verdict) = tokio::time::timeout(DELAY, &mut verdict).await {
            return Ok((verdict?, None));
        }
        // The barrier is slow. Fetch meanwhile, but only if the local records already allow the
        // read.
        let mut prefetch = None;
        if let Resource::Object(owner, bucket, key) = resource
            && self.allows(principal, Action::GetObject, resource)
        {
            prefetch =
                Box::pin(self.prefetch(BlobId::of_key(owner, bucket, key), range_of)).await?;
        }
        Ok((verdict.await?, prefetch))
    }

    /// Begins to fetch the current version of a blob, or the requested range of it. Returns `None`
    /// if the bytes are already here, or are not worth fetching ahead.
    async fn prefetch(
        &self,
        blob: BlobId,
        range_of: impl FnOnce(u64) -> Option<Range<u64>>,
    ) -> Result<Option<Prefetch>, Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        let Some(winner) = record.winner() else {
            return Ok(None);
        };
        let payload = winner.content.payload();
        let Some(segment) = payload.and_then(|payload| payload.extent().only_segment()) else {
            return Ok(None);
        };
        let block = segment.block;
        if self.store.holds(block.hash)? || self.store.is_arriving(block.hash) {
            return Ok(None);
        }

        let range = range_of(block.size).unwrap_or(0..block.size);
        let is_small = block.size <= SMALL_BLOCK;
        let is_to_be_cached = if !segment.is_plain() {
            is_small && self.store.may_cache(block.size)
        } else if range.end - range.start <= SMALL_BLOCK {
            self.reader
                .count_read_and_decide_to_cache(segment, &range)
                .await?
        } else {
            return Ok(None);
        };
        if is_to_be_cached && is_small {
            let missing = Missing::new(block, self.store.key(blob));
            self.reader.start_fetch(missing).await;
            return Ok(Some(Prefetch { block, range: None }));
        }
        if is_to_be_cached || !segment.is_plain() {
            return Ok(None);
        }

        // The range is requested from a holder, without storing it.
        let holders = self
            .driver
            .likely_holders(block.hash, block.size, winner.writer)
            .await?;
        let Some(holders) = holders else {
            return Ok(None);
        };
        let remote = self.reader.remote_block(block, holders);
        let reader = RemoteReader::open_ahead(remote, range.clone()).boxed_local();
        Ok(Some(Prefetch {
            block,
            range: Some((range, reader)),
        }))
    }
}
