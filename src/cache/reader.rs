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
use crate::rules::conditions::{self, SLICE};
use crate::rules::storing;
use crate::status::CacheError;
use crate::upstream::{Chunks, Response};

/// How often a reader fetches the same bytes before it gives up.
const MAX_FETCHES: usize = 5;
/// The pause after a fetch that has failed. The origin may only be restarting.
const PAUSE: Duration = Duration::from_secs(1);
/// The chunk of a reader whose address has used up its share of the buffers, in bytes.
const SMALL_CHUNK: usize = 16 << 10;
/// How long a response waits for a probe (a guess). An origin that serves one request at a time
/// cannot answer it yet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Reader {
    pub(crate) request: Rc<Request>,
    pub(crate) entry: Arc<Entry>,
    /// The body of the entry.
    pub(crate) slices: Slices,
    /// The bytes that are left to read. The end is `u64::MAX` if it is unknown.
    pub(crate) range: Range<u64>,
    pub(crate) subscription: Option<Subscription>,
    /// Whether the slices count as read again.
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
    end: u64,
}

impl Reader {
    /// Makes sure that the first missing slices are coming. Returns whether there are any.
    pub(crate) async fn prepare(&mut self) -> Result<bool, CacheError> {
        if self.subscription.is_some() {
            return Ok(false);
        }
        let Some(gap) = self
            .request
            .cache()
            .entries
            .first_gap(self.slices.id, &self.range)
        else {
            return Ok(false);
        };
        let mut subscription = self.follow(gap)?;
        if !subscription.is_open() {
            subscription.opened().await?;
        } else if timeout(PROBE_TIMEOUT, self.probe(subscription.fill.end())).await
            == Ok(Err(CacheError::Changed))
        {
            // Other errors may be over when the slice is needed: the origin may only have refused a
            // second connection.
            return Err(CacheError::Changed);
        }
        self.subscription = Some(subscription);
        Ok(true)
    }

    /// Requests the first slice after `position` that is neither stored nor arriving, and waits for
    /// its response to begin. Unlike the fills that began earlier, this shows whether the version
    /// is still available.
    async fn probe(&self, mut position: u64) -> Result<(), CacheError> {
        let entries = &self.request.cache().entries;
        let gap_after = |position: u64| {
            entries.first_gap(
                self.slices.id,
                &(position.checked_next_multiple_of(SLICE)?..self.range.end),
            )
        };
        while let Some(gap) = gap_after(position) {
            let mut subscription = self.follow(gap.start..gap.start + SLICE)?;
            if !subscription.is_open() {
                return subscription.opened().await;
            }
            position = subscription.fill.end();
        }
        Ok(())
    }

    pub(crate) fn into_stream(self) -> Chunks {
        stream::try_unfold(self, |mut reader| async move {
            Ok(reader.next().await?.map(|bytes| (bytes, reader)))
        })
        .boxed_local()
    }

    async fn next(&mut self) -> Result<Option<Bytes>, CacheError> {
        if self.range.is_empty() {
            return Ok(None);
        }
        let Some(mut bytes) = self.read().await? else {
            return Ok(None);
        };
        bytes.truncate(usize::try_from(self.range.end - self.range.start).unwrap_or(usize::MAX));
        self.range.start += bytes.len() as u64;
        Ok(Some(bytes))
    }

    async fn read(&mut self) -> Result<Option<Bytes>, CacheError> {
        let entries = Arc::clone(&self.request.cache().entries);
        let position = self.range.start;
        let mut fetches = 0..MAX_FETCHES;
        loop {
            let next = if let Some(subscription) = &mut self.subscription {
                subscription.read(position).await
            } else {
                Next::Absent
            };
            match next {
                Next::Bytes(bytes) => return Ok(Some(bytes)),
                Next::End(Ok(())) if self.slices.length.is_none() => return Ok(None),
                Next::End(Err(failure))
                    if failure == CacheError::Changed || self.slices.validator.is_none() =>
                {
                    return Err(failure);
                }
                Next::End(Err(
                    CacheError::Unreachable | CacheError::Closed | CacheError::ServerError,
                )) => sleep(PAUSE).await,
                Next::End(_) | Next::Absent => {}
            }
            if let Some(bytes) = entries.read(self.slices.id, position, self.is_hit).await {
                return Ok(Some(self.within_share(bytes)));
            }
            fetches.next().ok_or(CacheError::Truncated)?;
            let here = position - position % SLICE;
            let gap = entries
                .first_gap(self.slices.id, &self.range)
                .filter(|gap| gap.start == here);
            self.subscription = Some(self.follow(gap.unwrap_or(here..here + SLICE))?);
        }
    }

    /// Charges a block to the client until it is sent, or else copies only its first bytes.
    fn within_share(&self, bytes: Bytes) -> Bytes {
        match self
            .request
            .cache()
            .buffers
            .take(self.request.pool_client(), CHUNK)
        {
            Some(permit) => Bytes::from_owner(Charged {
                bytes,
                _permit: permit,
            }),
            None => Bytes::copy_from_slice(&bytes[..bytes.len().min(SMALL_CHUNK)]),
        }
    }

    /// Follows a fill for a run of slices, which it begins if there is none.
    fn follow(&self, gap: Range<u64>) -> Result<Subscription, CacheError> {
        let length = self
            .slices
            .length
            .filter(|_| self.slices.validator.is_some())
            .ok_or(CacheError::Truncated)?;
        let range = gap.start..gap.end.min(length);
        let except = self
            .subscription
            .as_ref()
            .map(|subscription| &subscription.fill);
        let is_stored = || {
            self.request
                .cache()
                .entries
                .first_gap(self.slices.id, &(gap.start..gap.start + 1))
                .is_none()
        };
        let (subscription, writer) = self.request.cache().fills.join(
            self.slices.id,
            range.clone(),
            self.request.pool_client(),
            except,
            is_stored,
        );
        if let Some(writer) = writer {
            actix_rt::spawn(Box::pin(
                Gap {
                    request: self.request.background_request(&self.entry),
                    variant: self.entry.variant,
                    slices: self.slices.clone(),
                    end: range.end,
                }
                .fill(writer),
            ));
        }
        Ok(subscription)
    }
}

impl Gap {
    async fn fill(self, mut writer: FillWriter) {
        let entries = &self.request.cache().entries;
        let fill = Arc::clone(&writer.fill);
        let end = fill.while_subscribed(self.feed(&mut writer)).await;
        if end.is_ok() && self.slices.length == Some(writer.received) {
            writer.store_slice(entries).await;
        } else if end == Err(CacheError::Changed) {
            let id = self.slices.id;
            entries
                .remove(self.request.key, move |entry| {
                    entry.slices().is_some_and(|stored| stored.id == id)
                })
                .await;
        }
        writer.finish(end);
    }

    async fn feed(&self, writer: &mut FillWriter) -> Result<(), CacheError> {
        loop {
            let before = writer.received;
            let end = match self.fetch(before).await {
                Ok((body, start)) => {
                    writer
                        .receive(&self.request.cache().entries, body, start)
                        .await
                }
                Err(failure) => Err(failure),
            };
            // Some origins send less than they are asked for.
            if end != Err(CacheError::Truncated)
                || writer.received == before
                || !writer.has_readers()
            {
                return end;
            }
        }
    }

    /// A body with the bytes from `first` on, and the position at which it begins.
    async fn fetch(&self, first: u64) -> Result<(Chunks, u64), CacheError> {
        let request = &self.request;
        let headers = self.headers(first).ok_or(CacheError::Changed)?;
        // The home may have an older version than this node. Only the origin can say that this one
        // is outdated.
        if let Some(Ok(found)) = request
            .ask_home(&headers, false)
            .await
            .map(|answer| self.check(answer?, first))
        {
            return Ok(found);
        }
        self.check(
            request
                .ask_origin(Lane::Caching, &Method::GET, &headers)
                .await?,
            first,
        )
    }

    fn headers(&self, first: u64) -> Option<HeaderMap> {
        let mut headers = conditions::unconditional(&self.request.headers);
        headers.insert(
            header::RANGE,
            HeaderValue::try_from(format!("bytes={first}-{}", self.end - 1)).ok()?,
        );
        headers.insert(
            header::IF_RANGE,
            HeaderValue::try_from(self.slices.validator.as_ref()?).ok()?,
        );
        Some(headers)
    }

    fn check(
        &self,
        Response {
            head, length, body, ..
        }: Response,
        first: u64,
    ) -> Result<(Chunks, u64), CacheError> {
        let found = match head.status.as_u16() {
            200 => length.map(|length| (0, length)),
            206 => conditions::content_range(&head).map(|(part, length)| (part.start, length)),
            300..400 | 404 | 410 | 416 => None,
            _ if head.is_server_error() => return Err(CacheError::ServerError),
            // This client may have provoked the error, so the entry stays.
            _ => return Err(CacheError::NotShared),
        };
        let is_same = self
            .slices
            .validator
            .as_ref()
            .is_some_and(|validator| conditions::has_validator(&head, validator));
        let (start, _) = found
            .filter(|(start, length)| {
                is_same && *start <= first && self.slices.length == Some(*length)
            })
            .ok_or(CacheError::Changed)?;
        let whole = conditions::whole(&head);
        let asked = &self.request.headers;
        // A 206 need not repeat `Content-Encoding`, which the variant may depend on.
        let is_same_variant =
            [Id::default(), self.variant].contains(&storing::variant(&whole.headers, asked));
        if is_same_variant && storing::may_store(&whole, asked) {
            Ok((body, start))
        } else {
            Err(CacheError::NotShared)
        }
    }
}
