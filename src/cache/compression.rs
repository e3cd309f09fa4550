//! Compresses the text of sites and origins once, in the background, and serves the results
//! (proposal 0050).
//!
//! 1. The results are items of the cache, found by an id that only the same plain bytes have. Until
//!    they exist, the plain bytes go out, and are copied on their way.
//! 2. One body is compressed at a time, and those that wait have a bounded size, which is shared
//!    out by address.
//! 3. A range is always one of the plain bytes.

use std::collections::HashSet;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::task::{Poll, ready};

use actix_web::body::{self, BodySize, BoxBody, MessageBody as _, SizedStream};
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse};
use bytes::Bytes;
use futures_util::stream;
use gossip_cdn_platform::memory_cache::{self, Weighter};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::{ContentHash, NodeId};
use gossip_cdn_server::pool::{Client, Permit, Pool};
use gossip_cdn_server::request::{reuse, sender_of};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::id::Id;
use crate::rules::codings::{self, Coding};
use crate::{Cache, Worker};

/// The most bytes of the bodies that are being copied, or wait to be compressed.
const MAX_PENDING: usize = 64 << 20;
/// A pending body is charged at least this many bytes, which bounds the number of bodies.
const MIN_PENDING: usize = 16 << 10;
/// Up to this size, in bytes, brotli uses its best quality, which takes about two seconds for each
/// megabyte.
const MAX_SIZE_FOR_BEST_QUALITY: usize = 2 << 20;

/// Identifies the whole, uncompressed body of a response. A response can be compressed only if its
/// extensions have this value.
#[derive(Debug, Clone, Copy)]
pub struct Content {
    /// Only bodies with the same bytes have the same id.
    pub(crate) id: Id,
    pub(crate) length: u64,
}

/// The compressed bodies of a node.
pub(crate) struct Compression {
    /// The popular results. An empty one means that compressing has gained nothing.
    hot: memory_cache::Cache<Id, Bytes, ByLength>,
    /// The bodies that are being copied or compressed.
    pending: Mutex<HashSet<Id>>,
    /// The memory for the pending bodies.
    memory: Pool,
    /// Lets one body be compressed at a time.
    encoder: Semaphore,
}

/// Weighs a result by its length, plus an estimate of its overhead.
#[derive(Clone)]
struct ByLength;

/// A body that is to be compressed. It counts as pending until this is dropped.
struct Job {
    cache: Arc<Cache>,
    id: Id,
    /// The bytes that have been sent so far.
    plain: Vec<u8>,
    _memory: Permit,
}

impl Content {
    /// Identifies a body by its hash and its size.
    pub fn of_payload(hash: ContentHash, size: u64) -> Self {
        Self {
            id: Id::of([hash.0]),
            length: size,
        }
    }
}

impl Weighter<Id, Bytes> for ByLength {
    fn weight(&self, _: &Id, bytes: &Bytes) -> u64 {
        bytes.len() as u64 + 128
    }
}

impl Compression {
    /// Creates an empty state that keeps up to `memory` bytes of results in memory.
    pub(crate) fn new(memory: usize) -> Self {
        // A low estimate of the number of items gives the cache few, and thus large, shards. A
        // result must fit into one shard.
        let estimated_items = 64;
        let hot = memory_cache::weighted(estimated_items, memory as u64, ByLength);
        Self {
            hot,
            pending: Mutex::default(),
            memory: Pool::new(MAX_PENDING),
            encoder: Semaphore::new(1),
        }
    }
}

impl Worker {
    /// Replaces the body of a response with its compressed form, in the best coding that the client
    /// accepts. Only a response with a [`Content`] extension, which identifies its body, qualifies.
    /// If the compressed form does not exist yet, the body is sent uncompressed, and is compressed
    /// in the background.
    pub async fn compress(
        &self,
        request: &HttpRequest,
        mut response: HttpResponse,
    ) -> HttpResponse {
        let content = compressible_content(&response);
        let may_vary = content.is_some() || response.status() == StatusCode::NOT_MODIFIED;
        if may_vary && !codings::varies_by_coding(response.headers()) {
            response
                .headers_mut()
                .append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        let Some(content) = content else {
            return response;
        };
        if response.status() != StatusCode::OK {
            return response;
        }

        // The client may be revalidating a compressed form, which has an entity tag of its own.
        for coding in Coding::ALL {
            if coding.is_cached_by_client(response.headers(), request.headers()) {
                *response.status_mut() = StatusCode::NOT_MODIFIED;
                return with_encoded_body(response, coding, BoxBody::new(body::None::new()));
            }
        }

        for coding in Coding::ALL {
            if !coding.is_accepted(request.headers()) {
                continue;
            }
            match self.cache.find_compressed(coding.id_of(content.id)).await {
                // An empty result records that this coding does not help, so try the next one.
                Some(bytes) if bytes.is_empty() => {}
                Some(bytes) => {
                    reuse::on_encoded(request, &bytes);
                    return with_encoded_body(response, coding, BoxBody::new(bytes));
                }
                // A `HEAD` has no body from which to make the missing form, so try the next one.
                None if request.method() == Method::HEAD => {}
                None => {
                    // A later visitor will get this coding.
                    reuse::forbid(request);
                    let client = Client::at(sender_of(request).address);
                    if let Some(job) = Job::admit(&self.cache, content, client) {
                        return response.map_body(|_, body| self.tee_into_job(body, job));
                    }
                }
            }
        }
        response
    }

    /// Wraps a body so that its bytes are copied into `job` while they are sent. The job starts
    /// once it has the whole body.
    fn tee_into_job(&self, mut body: BoxBody, job: Job) -> BoxBody {
        let BodySize::Sized(length) = body.size() else {
            return body;
        };
        let node = self.id();
        let mut waiting_job = Some(job);
        let chunks = stream::poll_fn(move |context| {
            let next = ready!(body.as_pin_mut().poll_next(context));
            if let Some(Ok(chunk)) = &next
                && let Some(mut job) = waiting_job.take()
            {
                job.plain.extend_from_slice(chunk);
                if job.plain.len() as u64 == length {
                    actix_rt::spawn(job.run(node));
                } else {
                    waiting_job = Some(job);
                }
            }
            Poll::Ready(next)
        });
        BoxBody::new(SizedStream::new(length, chunks))
    }
}

impl Coding {
    /// Returns the id under which a body is stored in this coding. The numbers count down from the
    /// top, because the body's slices have the low ones.
    fn id_of(self, body: Id) -> Id {
        body.child(u64::MAX - self as u64)
    }

    fn encode(self, plain: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Self::Brotli => encode_brotli(plain),
            Self::Gzip => encode_gzip(plain),
        }
    }
}

/// Compresses with brotli, at its best quality unless that would take too long.
fn encode_brotli(mut plain: &[u8]) -> io::Result<Vec<u8>> {
    let quality = if plain.len() <= MAX_SIZE_FOR_BEST_QUALITY {
        11
    } else {
        5
    };
    // The encoder's memory grows with its window, which need not be larger than the text. A window
    // of N bits holds 2^N - 16 bytes.
    let window_bits = (plain.len() + 16).next_power_of_two().ilog2();
    let parameters = brotli::enc::BrotliEncoderParams {
        quality,
        lgwin: window_bits.clamp(16, 22).cast_signed(),
        size_hint: plain.len(),
        ..Default::default()
    };
    let mut encoded = Vec::new();
    brotli::BrotliCompress(&mut plain, &mut encoded, &parameters)?;
    Ok(encoded)
}

fn encode_gzip(plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    encoder.write_all(plain)?;
    encoder.finish()
}

/// Returns the [`Content`] of a response, if it has one and may be compressed.
fn compressible_content(response: &HttpResponse) -> Option<Content> {
    let content = *response.extensions().get::<Content>()?;
    codings::is_compressible(response.headers(), content.length).then_some(content)
}

/// Gives a 200 or a 304 the body and the headers of its form in `coding`.
fn with_encoded_body(mut response: HttpResponse, coding: Coding, body: BoxBody) -> HttpResponse {
    let has_body = response.status() == StatusCode::OK;
    let headers = response.headers_mut();
    let tag = coding.tag(headers);

    // These headers describe the plain bytes.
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
    if let Some(tag) = tag
        && let Ok(tag) = HeaderValue::try_from(tag)
    {
        headers.insert(header::ETAG, tag);
    }
    if has_body {
        headers.insert(
            header::CONTENT_ENCODING,
            HeaderValue::from_static(coding.name()),
        );
    }
    response.set_body(body)
}

impl Cache {
    /// Looks for a compressed body in memory, and then on the disk. An empty result means that
    /// compression does not help.
    async fn find_compressed(self: &Arc<Self>, id: Id) -> Option<Bytes> {
        // A hit in memory also marks the item as read, so that the disk keeps it.
        let is_on_disk = self.entries.disk.touch(id);
        if let Some(bytes) = self.compression.hot.get(&id) {
            return Some(bytes);
        }
        if !is_on_disk {
            return None;
        }

        let cache = Arc::clone(self);
        let bytes = spawn_blocking(move || cache.entries.disk.get(id))
            .await
            .ok()??;
        self.compression.hot.insert(id, bytes.clone());
        Some(bytes)
    }
}

impl Job {
    /// Creates the job for a body, and charges its memory to `client`. Returns `None` if the body
    /// is already pending, or if the client's share of the memory is used up.
    fn admit(cache: &Arc<Cache>, content: Content, client: Client) -> Option<Self> {
        let charge = usize::try_from(content.length).ok()?.max(MIN_PENDING);
        let memory = cache.compression.memory.take(client, charge)?;
        let is_new = cache.compression.pending.lock().insert(content.id);
        if !is_new {
            return None;
        }
        Some(Self {
            cache: Arc::clone(cache),
            id: content.id,
            plain: Vec::new(),
            _memory: memory,
        })
    }

    /// Waits until no other job runs, and then compresses the body on a blocking thread.
    async fn run(self, node: NodeId) {
        let cache = Arc::clone(&self.cache);
        let _permit = cache.compression.encoder.acquire().await;
        let compress = move || {
            // Without a purge log in its folder, the cache would be emptied at the next start.
            self.cache.purges.ensure_saved(node);
            // gzip goes first, because it is much faster.
            for coding in Coding::ALL.into_iter().rev() {
                self.store(coding, self.encode(coding));
            }
        };
        spawn_blocking(compress).await.ok();
    }

    /// Returns the body in `coding`, or no bytes if that is not smaller. Blocks.
    fn encode(&self, coding: Coding) -> Bytes {
        // A query makes any URL new, so the same bytes may come under many ids. Results are
        // therefore also stored under the hash of the plain bytes.
        let entries = &self.cache.entries;
        let hash = Id::of([&self.plain]);
        let id_by_hash = coding.id_of(hash);
        if let Some(earlier_result) = entries.disk.get(id_by_hash) {
            return earlier_result;
        }

        let result = match coding.encode(&self.plain) {
            Ok(encoded) if encoded.len() < self.plain.len() => Bytes::from(encoded),
            Ok(_) | Err(_) => Bytes::new(),
        };
        // The caller stores the result under `self.id`.
        if hash != self.id {
            entries.disk.put(id_by_hash, &result, entries.allowance());
        }
        result
    }

    /// Stores the body's form in `coding`, on the disk and in memory. Blocks.
    fn store(&self, coding: Coding, result: Bytes) {
        let entries = &self.cache.entries;
        let hot = &self.cache.compression.hot;
        let id = coding.id_of(self.id);
        entries.disk.put(id, &result, entries.allowance());
        hot.insert(id, result);

        // If neither the disk nor the memory had room, every request would compress the body again.
        // An empty result, which means that compression does not help, prevents that.
        if !entries.disk.contains(id) && hot.peek(&id).is_none() {
            hot.insert(id, Bytes::new());
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.cache.compression.pending.lock().remove(&self.id);
    }
}
