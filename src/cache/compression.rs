//! Compresses the text of sites and origins once, in the background, and serves the results
//! (proposal 0050).
//!
//! 1. The results are items of the cache, found by an id that only the same plain bytes have. Until
//!    they exist, the plain bytes go out, and are collected on their way.
//! 2. One body is compressed at a time, and those that wait have a bounded size, which is shared
//!    out by address.
//! 3. A range is always one of the plain bytes.

use std::collections::HashSet;
use std::io::Write as _;
use std::sync::Arc;

use actix_web::body::{self, BodySize, BoxBody, MessageBody as _, SizedStream};
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse};
use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use gossip_cdn_protocol::{ContentHash, NodeId};
use gossip_cdn_server::pool::{Client, Permit, Pool};
use gossip_cdn_server::request::sender_of;
use parking_lot::Mutex;
use quick_cache::Weighter;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::id::Id;
use crate::rules::codings::{self, Coding};
use crate::{Cache, Worker};

/// The most bytes of the bodies that are being collected, or wait to be compressed.
const MAX_PENDING: usize = 64 << 20;
/// A body counts with at least so many bytes, which bounds their number.
const LEAST_PENDING: usize = 16 << 10;
/// Up to this size, in bytes, brotli uses its best quality, which takes about two seconds for each
/// megabyte.
const MAX_FOR_BEST: usize = 2 << 20;

/// In the extensions of a response: which bytes its whole body has, and how many.
#[derive(Debug, Clone, Copy)]
pub struct Content(pub(crate) Id, pub(crate) u64);

/// The compressed bodies of a node.
pub(crate) struct Compression {
    /// The popular results. An empty one means that compressing has gained nothing.
    hot: quick_cache::sync::Cache<Id, Bytes, ByLength>,
    /// The bodies that are being collected or compressed.
    pending: Mutex<HashSet<Id>>,
    room: Pool,
    turn: Semaphore,
}

#[derive(Clone)]
struct ByLength;

/// The place of a body among the pending ones, and its bytes so far.
struct Job {
    cache: Arc<Cache>,
    id: Id,
    plain: Vec<u8>,
    _room: Permit,
}

impl Content {
    /// The bytes of a payload.
    pub fn of_payload(hash: ContentHash, size: u64) -> Self {
        Self(Id::of([hash.0]), size)
    }
}

impl Weighter<Id, Bytes> for ByLength {
    fn weight(&self, _: &Id, bytes: &Bytes) -> u64 {
        bytes.len() as u64 + 128
    }
}

impl Compression {
    /// Keeps up to `memory` bytes of results in memory.
    pub(crate) fn new(memory: usize) -> Self {
        // Few shards, because a result must fit into its shard.
        let hot = quick_cache::sync::Cache::with_weighter(64, memory as u64, ByLength);
        Self {
            hot,
            pending: Mutex::default(),
            room: Pool::new(MAX_PENDING),
            turn: Semaphore::new(1),
        }
    }
}

impl Worker {
    /// Gives a response that has a [`Content`] the best coding that the client accepts and this
    /// node has.
    pub async fn compress(
        &self,
        request: &HttpRequest,
        mut response: HttpResponse,
    ) -> HttpResponse {
        let content = response
            .extensions()
            .get::<Content>()
            .copied()
            .filter(|content| codings::is_compressible(response.headers(), content.1));
        if (content.is_some() || response.status() == StatusCode::NOT_MODIFIED)
            && !codings::varies(response.headers())
        {
            response
                .headers_mut()
                .append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        let Some(content) = content.filter(|_| response.status() == StatusCode::OK) else {
            return response;
        };
        if let Some(coding) = Coding::ALL
            .into_iter()
            .find(|coding| coding.is_held(response.headers(), request.headers()))
        {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            return encoded(response, coding, BoxBody::new(body::None::new()));
        }
        for coding in Coding::ALL
            .into_iter()
            .filter(|coding| coding.is_accepted(request.headers()))
        {
            match self
                .cache
                .compressed(content.0.child(coding.number()))
                .await
            {
                Some(bytes) if bytes.is_empty() => {}
                Some(bytes) => return encoded(response, coding, BoxBody::new(bytes)),
                None if request.method() == Method::HEAD => {}
                None => {
                    if let Some(job) =
                        Job::admit(&self.cache, content, Client::at(sender_of(request).address))
                    {
                        return response.map_body(|_, body| self.collecting(body, job));
                    }
                }
            }
        }
        response
    }

    /// Passes a body on, and has it compressed if it arrives whole.
    fn collecting(&self, mut body: BoxBody, job: Job) -> BoxBody {
        let BodySize::Sized(length) = body.size() else {
            return body;
        };
        let mut job = Some(job);
        let node = self.id();
        let chunks = stream::poll_fn(move |context| body.as_pin_mut().poll_next(context))
            .inspect_ok(move |chunk| {
                job.iter_mut()
                    .for_each(|job| job.plain.extend_from_slice(chunk));
                if let Some(job) = job.take_if(|job| job.plain.len() as u64 == length) {
                    actix_rt::spawn(job.run(node));
                }
            });
        BoxBody::new(SizedStream::new(length, chunks))
    }
}

impl Coding {
    /// Its part of a body's id. The slices of a body have the low numbers.
    fn number(self) -> u64 {
        u64::MAX - self as u64
    }

    fn encode(self, plain: &[u8]) -> std::io::Result<Vec<u8>> {
        match self {
            Self::Brotli => {
                let quality = if plain.len() <= MAX_FOR_BEST { 11 } else { 5 };
                let mut encoded = Vec::new();
                // The encoder's memory grows with its window, which need not be larger than the
                // text.
                let lgwin = (plain.len() + 16)
                    .next_power_of_two()
                    .ilog2()
                    .clamp(16, 22)
                    .cast_signed();
                let parameters = brotli::enc::BrotliEncoderParams {
                    quality,
                    lgwin,
                    size_hint: plain.len(),
                    ..Default::default()
                };
                brotli::BrotliCompress(&mut &*plain, &mut encoded, &parameters).map(|_| encoded)
            }
            Self::Gzip => {
                let mut encoder =
                    flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
                encoder.write_all(plain).and_then(|()| encoder.finish())
            }
        }
    }
}

fn encoded(mut response: HttpResponse, coding: Coding, body: BoxBody) -> HttpResponse {
    let has_body = response.status() == StatusCode::OK;
    let headers = response.headers_mut();
    let tag = coding
        .tag(headers)
        .and_then(|tag| HeaderValue::try_from(tag).ok());
    // These describe the plain bytes.
    for name in [
        "accept-ranges",
        "content-digest",
        "content-md5",
        "digest",
        "etag",
        "repr-digest",
    ] {
        headers.remove(name);
    }
    tag.map(|tag| headers.insert(header::ETAG, tag));
    has_body.then(|| {
        headers.insert(
            header::CONTENT_ENCODING,
            HeaderValue::from_static(coding.name()),
        )
    });
    response.set_body(body)
}

impl Cache {
    async fn compressed(self: &Arc<Self>, id: Id) -> Option<Bytes> {
        let is_on_disk = self.entries.disk.touch(id);
        let hot = self.compression.hot.get(&id);
        if hot.is_some() || !is_on_disk {
            return hot;
        }
        let cache = Arc::clone(self);
        spawn_blocking(move || cache.entries.disk.get(id))
            .await
            .ok()?
            .inspect(|bytes| self.compression.hot.insert(id, bytes.clone()))
    }
}

impl Job {
    /// `None` if that body is pending already, or too many are.
    fn admit(cache: &Arc<Cache>, Content(id, length): Content, client: Client) -> Option<Self> {
        let room = cache
            .compression
            .room
            .take(client, usize::try_from(length).ok()?.max(LEAST_PENDING))?;
        let is_new = cache.compression.pending.lock().insert(id);
        is_new.then(|| Self {
            cache: Arc::clone(cache),
            id,
            plain: Vec::new(),
            _room: room,
        })
    }

    /// The result in one coding; empty if that gains nothing. A query makes any URL new, so the
    /// same bytes may have been compressed under another id.
    fn result(&self, coding: Coding) -> Bytes {
        let entries = &self.cache.entries;
        let by_content = Id::of([&self.plain]);
        let id = by_content.child(coding.number());
        entries.disk.get(id).unwrap_or_else(|| {
            let bytes = Bytes::from(
                coding
                    .encode(&self.plain)
                    .ok()
                    .filter(|bytes| bytes.len() < self.plain.len())
                    .unwrap_or_default(),
            );
            if by_content != self.id {
                entries.disk.put(id, &bytes, entries.allowance());
            }
            bytes
        })
    }

    async fn run(self, node: NodeId) {
        let cache = Arc::clone(&self.cache);
        let _turn = cache.compression.turn.acquire().await;
        let compress = move || {
            let Cache {
                entries,
                compression,
                purges,
                ..
            } = &*self.cache;
            purges.ensure_saved(node);
            // gzip is ready in a moment.
            for coding in Coding::ALL.into_iter().rev() {
                let id = self.id.child(coding.number());
                let bytes = self.result(coding);
                entries.disk.put(id, &bytes, entries.allowance());
                // A result that is kept nowhere would be made again for every request.
                compression.hot.insert(id, bytes);
                if !entries.disk.contains(id) && compression.hot.peek(&id).is_none() {
                    compression.hot.insert(id, Bytes::new());
                }
            }
        };
        spawn_blocking(compress).await.ok();
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.cache.compression.pending.lock().remove(&self.id);
    }
}
