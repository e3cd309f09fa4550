//! Reads a range of a sliced body: from a fill, from the disk, or by fetching the slices that are
//! missing.
//!
//! 1. Missing slices are fetched with `If-Range`, and are used only if they have the same validator
//!    and length, and may be stored. So no response mixes two versions, or has bytes that were
//!    meant for another client.
//! 2. If the version has changed, the entry is dropped, and a response that has begun breaks off.
//!    To make that rare, the first slice that is neither stored nor arriving is requested before a
//!    response begins.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::Method;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_server::pool::Permit;
use tokio::time::{sleep, timeout};

use crate::disk::CHUNK;
use crate::entries::{Entry, Slices};
use crate::fill::{FillWriter, Next, Subscription};
use crate::id::Id;
use crate::origins::Lane;
use crate::request::Request;
use crate::rules::conditions::{self, SLICE, slice_start};
use crate::rules::storing;
use crate::status::CacheError;
use crate::upstream::{Chunks, Response};

/// How often a reader fetches the same bytes before it gives up.
const MAX_FETCHES: usize = 5;
/// The pause after a fetch that has failed. The origin may only be restarting.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The chunk of a reader whose address has used up its share of the buffers, in bytes.
const SMALL_CHUNK: usize = 16 << 10;
/// How long a response waits for a probe (a guess). An origin that serves one request at a time
/// cannot answer it yet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads a range of a sliced body for one client.
pub(crate) struct Reader {
    pub(crate) request: Rc<Request>,
    pub(crate) entry: Arc<Entry>,
    /// The body of the entry.
    pub(crate) slices: Slices,
    /// The bytes that are left to read. The end is `u64::MAX` if it is unknown.
    pub(crate) range: Range<u64>,
    /// The fill from which it reads, if there is one.
    pub(crate) subscription: Option<Subscription>,
    /// Whether the request is a cache hit. Only then are the slices marked as read.
    pub(crate) is_hit: bool,
}

/// A chunk that counts against its client's share until it is dropped.
struct Charged {
    bytes: Bytes,
    _permit: Permit,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A run of missing slices, and the request that fetches it.
struct Gap {
    request: Rc<Request>,
    variant: Id,
    slices: Slices,
    /// The position after the last byte to fetch.
    end: u64,
}

impl Reader {
    /// Starts to fetch the first missing slices, so that a changed file is noticed before the
    /// response begins. Returns whether any had to be fetched: false if all are stored, or if the
    /// reader already follows a download (a fill).
    pub(crate) async fn prepare(&mut self) -> Result<bool, CacheError> {
        if self.subscription.is_some() {
            return Ok(false);
        }
        let Some(gap) = self.first_gap_from(self.range.start) else {
            return Ok(false);
        };

        let mut subscription = self.subscribe(gap)?;
        if subscription.has_started() {
            // The reader has joined a download that began earlier, so the origin may have another
            // version by now. Ask for a later slice to find out.
            let probe = timeout(PROBE_TIMEOUT, self.probe(subscription.fill.end())).await;
            // Only a changed file is fatal. Other errors may be over when the slice is needed: the
            // origin may only have refused a second connection.
            if probe == Ok(Err(CacheError::Changed)) {
                return Err(CacheError::Changed);
            }
        } else {
            subscription.wait_for_start().await?;
        }
        self.subscription = Some(subscription);
        Ok(true)
    }

    /// Checks that this version is still available: requests the first slice after `position` that
    /// is neither stored nor arriving, and waits for its response to begin.
    async fn probe(&self, mut position: u64) -> Result<(), CacheError> {
        while let Some(next_slice) = position.checked_next_multiple_of(SLICE)
            && let Some(gap) = self.first_gap_from(next_slice)
        {
            let mut subscription = self.subscribe(gap.start..gap.start + SLICE)?;
            if !subscription.has_started() {
                return subscription.wait_for_start().await;
            }
            // This slice is already arriving, so look behind its fill.
            position = subscription.fill.end();
        }
        Ok(())
    }

    /// Finds the first run of missing slices between `position` and the end of the range.
    fn first_gap_from(&self, position: u64) -> Option<Range<u64>> {
        let entries = &self.request.cache().entries;
        entries.first_gap(self.slices.id, &(position..self.range.end))
    }

    /// Turns the reader into a stream of the bytes in its range.
    pub(crate) fn into_stream(self) -> Chunks {
        let chunks = stream::try_unfold(self, |mut reader| async move {
            let chunk = reader.next().await?;
            Ok(chunk.map(|chunk| (chunk, reader)))
        });
        chunks.boxed_local()
    }

    /// Returns the next chunk of the range and advances past it, or returns `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, CacheError> {
        if self.range.is_empty() {
            return Ok(None);
        }
        let Some(mut bytes) = self.read().await? else {
            return Ok(None);
        };
        let remaining = self.range.end - self.range.start;
        bytes.truncate(usize::try_from(remaining).unwrap_or(usize::MAX));
        self.range.start += bytes.len() as u64;
        Ok(Some(bytes))
    }

    /// Reads some bytes at the start of the range: from the current fill (a running download), else
    /// from the disk, else from a new fill. Returns `None` at the end of a body of unknown length.
    async fn read(&mut self) -> Result<Option<Bytes>, CacheError> {
        let entries = Arc::clone(&self.request.cache().entries);
        let position = self.range.start;
        let mut fetches = 0;
        loop {
            if let Some(subscription) = &mut self.subscription {
                match subscription.read(position).await {
                    Next::Bytes(bytes) => return Ok(Some(bytes)),
                    Next::End(Ok(())) if self.slices.length.is_none() => return Ok(None),
                    // The fill does not have these bytes, so try the disk below.
                    Next::End(Ok(())) | Next::Absent => {}
                    Next::End(Err(error)) => self.prepare_retry(error).await?,
                }
            }
            if let Some(bytes) = entries.read(self.slices.id, position, self.is_hit).await {
                return Ok(Some(self.charge(bytes)));
            }

            if fetches == MAX_FETCHES {
                return Err(CacheError::Truncated);
            }
            fetches += 1;
            // Fetch the whole run of missing slices that begins here, or else this one slice.
            let start = slice_start(position);
            let gap = match self.first_gap_from(position) {
                Some(gap) if gap.start == start => gap,
                Some(_) | None => start..start + SLICE,
            };
            self.subscription = Some(self.subscribe(gap)?);
        }
    }

    /// Handles the error of a fill. Returns it if fetching again cannot help, and pauses if the
    /// origin may be restarting.
    async fn prepare_retry(&self, error: CacheError) -> Result<(), CacheError> {
        if error == CacheError::Changed || !self.slices.is_resumable() {
            return Err(error);
        }
        if matches!(
            error,
            CacheError::Unreachable | CacheError::Closed | CacheError::ServerError
        ) {
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Counts a chunk against the client's share of the buffer memory, until the chunk is dropped.
    /// If the share is used up, returns a copy of only the first few bytes, so that the large
    /// buffer is freed. The rest is read again later.
    fn charge(&self, bytes: Bytes) -> Bytes {
        let buffers = &self.request.cache().buffers;
        match buffers.take(self.request.pool_client(), CHUNK) {
            Some(permit) => Bytes::from_owner(Charged {
                bytes,
                _permit: permit,
            }),
            None => Bytes::copy_from_slice(&bytes[..bytes.len().min(SMALL_CHUNK)]),
        }
    }

    /// Subscribes to a fill (a running download) for `gap`, a run of missing slices, and starts one
    /// if none is running. Fails if the body cannot be resumed with a range request.
    fn subscribe(&self, gap: Range<u64>) -> Result<Subscription, CacheError> {
        let length = match self.slices.length {
            Some(length) if self.slices.is_resumable() => length,
            Some(_) | None => return Err(CacheError::Truncated),
        };
        let end = gap.end.min(length);

        let cache = self.request.cache();
        let body = self.slices.id;
        let client = self.request.pool_client();
        // The current fill has just failed to supply these bytes, so it is not joined again.
        let current_fill = self.subscription.as_ref().map(|current| &current.fill);
        let is_stored = || cache.entries.has_slice(body, gap.start);
        let (subscription, new_writer) =
            cache
                .fills
                .join(body, gap.start..end, client, current_fill, is_stored);

        if let Some(writer) = new_writer {
            let gap = Gap {
                request: self.request.background_request(&self.entry),
                variant: self.entry.variant,
                slices: self.slices.clone(),
                end,
            };
            actix_rt::spawn(Box::pin(gap.fill(writer)));
        }
        Ok(subscription)
    }
}

impl Gap {
    /// Downloads the missing slices into a fill. If the origin has another version by now, removes
    /// the entry.
    async fn fill(self, mut writer: FillWriter) {
        let entries = &self.request.cache().entries;
        let fill = Arc::clone(&writer.fill);
        let result = fill.while_subscribed(self.download(&mut writer)).await;

        if result.is_ok() && self.slices.length == Some(writer.received) {
            // The last slice of a body may be short, and is then not stored yet.
            writer.store_slice(entries).await;
        } else if result == Err(CacheError::Changed) {
            let outdated = self.slices.id;
            let is_outdated =
                move |entry: &Entry| entry.slices().is_some_and(|slices| slices.id == outdated);
            entries.remove(self.request.key, is_outdated).await;
        }
        writer.finish(result);
    }

    /// Requests the missing bytes, and passes them to `writer`. Some origins send less than they
    /// are asked for, so it asks again as long as that makes progress and somebody reads.
    async fn download(&self, writer: &mut FillWriter) -> Result<(), CacheError> {
        let entries = &self.request.cache().entries;
        loop {
            let first = writer.received;
            let (body, body_start) = self.fetch(first).await?;
            let result = writer.receive(entries, body, body_start).await;

            let was_short = result == Err(CacheError::Truncated) && writer.received > first;
            if !was_short || !writer.has_readers() {
                return result;
            }
        }
    }

    /// Requests the bytes from `first` on, from the URL's home node or else from the origin.
    /// Returns the body and the position at which it begins, which may be before `first`.
    async fn fetch(&self, first: u64) -> Result<(Chunks, u64), CacheError> {
        let request = &self.request;
        let headers = self.range_headers(first).ok_or(CacheError::Changed)?;

        // The home's errors are ignored. It may have an older version than this node, and only the
        // origin can say that this one is outdated.
        let has_fallback = false;
        if let Some(Ok(response)) = request.ask_home(&headers, has_fallback).await
            && let Ok(start) = self.check(&response, first)
        {
            return Ok((response.body, start));
        }

        let response = request
            .ask_origin(Lane::Caching, &Method::GET, &headers)
            .await?;
        let start = self.check(&response, first)?;
        Ok((response.body, start))
    }

    /// Builds the headers that ask for the bytes from `first` to the end of the gap, if the version
    /// is unchanged. Returns `None` without a usable validator.
    fn range_headers(&self, first: u64) -> Option<HeaderMap> {
        let range = format!("bytes={first}-{}", self.end - 1);
        let validator = self.slices.validator.as_ref()?;
        let mut headers = conditions::unconditional(&self.request.headers);
        headers.insert(header::RANGE, HeaderValue::try_from(range).ok()?);
        headers.insert(header::IF_RANGE, HeaderValue::try_from(validator).ok()?);
        Some(headers)
    }

    /// Checks that a response is the stored version, begins at or before the byte `first`, and may
    /// be shared. Returns the position at which its body begins.
    fn check(&self, response: &Response, first: u64) -> Result<u64, CacheError> {
        let head = &response.head;
        let (start, length) = match head.status.as_u16() {
            200 => (0, response.length.ok_or(CacheError::Changed)?),
            206 => {
                let (range, length) = conditions::content_range(head).ok_or(CacheError::Changed)?;
                (range.start, length)
            }
            300..400 | 404 | 410 | 416 => return Err(CacheError::Changed),
            _ if head.is_server_error() => return Err(CacheError::ServerError),
            // This client may have provoked the error, so the entry stays.
            _ => return Err(CacheError::NotShared),
        };

        let validator = self.slices.validator.as_ref().ok_or(CacheError::Changed)?;
        let is_same_version =
            conditions::has_validator(head, validator) && self.slices.length == Some(length);
        if !is_same_version || start > first {
            return Err(CacheError::Changed);
        }

        // A 206 need not repeat `Content-Encoding`, on which the variant may depend. So a response
        // that does not vary at all is accepted too.
        let whole = conditions::whole(head);
        let variant = storing::variant(&whole.headers, &self.request.headers);
        let is_same_variant = variant == self.variant || variant == Id::default();
        if !is_same_variant || !storing::may_store(&whole, &self.request.headers) {
            return Err(CacheError::NotShared);
        }
        Ok(start)
    }
}
