//! Cached responses: their form on the disk, and a copy of the popular ones and their chunks in
//! memory.
//!
//! 1. All variants of a URL are one item of the [`Disk`], with their bodies if these are small. A
//!    larger body is a series of slices, which are items of their own and may be missing.
//! 2. An entry holds no URL and no header of a request, only their hashes and the [`Context`].
//! 3. The item of a URL is read and changed under a lock, so the copy in memory is never older than
//!    the disk.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use gossip_cdn_platform::memory_cache::{self, Cache, Weighter};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::owner::purge::{PurgeNumber, PurgeTarget};
use gossip_cdn_store::Store;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::disk::{CHUNK, Disk, Location};
use crate::id::Id;
use crate::rules::conditions::SLICE;
use crate::rules::{Context, Head, latin1_text, storing};

/// The largest body that is stored with its headers, in bytes.
pub(crate) const MAX_INLINE: u64 = 128 << 10;
/// The most variants of a URL. A further one replaces the oldest.
const MAX_VARIANTS: usize = 16;
/// The number of locks among which the URLs are spread.
const LOCKS: u64 = 256;
/// One in this many entries that are read from the disk without blocking is kept in memory. Popular
/// entries soon get there, and the others displace little.
const READS_PER_ADMISSION: u64 = 16;

/// Estimates of the memory that an entry, a header and a chunk take besides their bytes.
const ENTRY_OVERHEAD: usize = 1000;
const HEADER_OVERHEAD: usize = 200;
const CHUNK_OVERHEAD: usize = 200;
/// The assumed size of a value in memory, in bytes, from which the number of values is estimated.
const TYPICAL_WEIGHT: usize = 16 << 10;

/// A cached response.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) head: Head,
    /// See [`storing::variant`].
    pub(crate) variant: Id,
    /// The number of the latest purge when its fetch began. Later purges of its targets cover it.
    pub(crate) number: PurgeNumber,
    /// What a purge can name to cover it: its URL, the prefixes of its URL, and its groups.
    pub(crate) targets: Vec<PurgeTarget>,
    pub(crate) body: Body,
}

#[derive(Debug, Clone)]
pub(crate) enum Body {
    /// The bytes, and their hash.
    Inline(Bytes, Id),
    Sliced(Slices),
}

/// A body that is stored in slices of [`SLICE`] bytes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Slices {
    /// Bodies with the same id have the same bytes.
    pub(crate) id: Id,
    /// `None` only while a body without a stated length is arriving.
    pub(crate) length: Option<u64>,
    /// The value for `If-Range`. Without one, a missing slice cannot be fetched.
    pub(crate) validator: Option<String>,
}

/// Where the inline body of a URL's only entry is: at the end of its item.
#[derive(Debug)]
pub(crate) struct InlineBody {
    key: Id,
    item: Location,
    /// See [`Body::id`].
    id: Id,
    length: usize,
}

/// An entry on the disk. An item is a line of JSON with a list of these, followed by the inline
/// bodies.
#[derive(Serialize, Deserialize)]
struct Row {
    status: u16,
    /// Each character of a value stands for one byte.
    headers: Vec<(String, String)>,
    context: Context,
    /// When the request was sent, and when the response arrived.
    times: (WallTime, WallTime),
    variant: Id,
    number: PurgeNumber,
    targets: Vec<PurgeTarget>,
    /// The length of the inline body.
    inline: usize,
    /// See [`Body::id`].
    body: Id,
    slices: Option<Slices>,
}

/// The entries of a URL, the newest first.
type Variants = Arc<[Arc<Entry>]>;

/// What is kept in memory.
#[derive(Clone)]
enum Hot {
    Variants(Variants),
    /// A verified chunk of a slice, or an inline body.
    Chunk(Bytes),
}

/// Estimates how many bytes of memory a [`Hot`] value takes.
#[derive(Clone)]
struct Weight;

/// The entries and slices of a node.
pub(crate) struct Entries {
    pub(crate) disk: Arc<Disk>,
    store: Store,
    hot: Cache<Id, Hot, Weight>,
    locks: Vec<Mutex<()>>,
    /// Counts towards [`READS_PER_ADMISSION`].
    reads: AtomicU64,
}

impl Body {
    pub(crate) fn inline(bytes: Bytes) -> Self {
        Self::Inline(bytes.clone(), Id::of([bytes]))
    }

    /// Returns an id that only bodies with the same bytes have.
    pub(crate) fn id(&self) -> Id {
        let (Self::Inline(_, id) | Self::Sliced(Slices { id, .. })) = self;
        *id
    }
}

impl Slices {
    /// Returns whether missing slices can be fetched later, which needs a strong validator.
    pub(crate) fn is_resumable(&self) -> bool {
        self.validator.is_some()
    }
}

impl Entry {
    /// Returns whether this entry may answer a request with the given headers and context.
    pub(crate) fn matches(&self, request: &HeaderMap, context: Context) -> bool {
        self.variant == storing::variant(&self.head.headers, request)
            && storing::may_answer(&self.head, context)
    }

    pub(crate) fn slices(&self) -> Option<&Slices> {
        match &self.body {
            Body::Inline(..) => None,
            Body::Sliced(slices) => Some(slices),
        }
    }

    /// Returns the length of the body, if it is known.
    pub(crate) fn length(&self) -> Option<u64> {
        match &self.body {
            Body::Inline(bytes, _) => Some(bytes.len() as u64),
            Body::Sliced(slices) => slices.length,
        }
    }

    /// Returns the bytes that are stored with the headers. A sliced body has none.
    fn inline(&self) -> &[u8] {
        match &self.body {
            Body::Inline(bytes, _) => bytes,
            Body::Sliced(_) => &[],
        }
    }

    /// Estimates how many bytes of memory the entry takes.
    fn weight(&self) -> usize {
        let mut weight = ENTRY_OVERHEAD + self.inline().len();
        for (_, value) in self.head.headers.iter() {
            weight += HEADER_OVERHEAD + 2 * value.len();
        }
        weight
    }

    /// Converts the entry to its form on the disk, without the bytes of an inline body.
    fn row(&self) -> Row {
        let head = &self.head;
        let headers = head
            .headers
            .iter()
            .map(|(name, value)| (name.to_string(), latin1_text(value)))
            .collect();
        Row {
            status: head.status.as_u16(),
            headers,
            context: head.context,
            times: (head.sent, head.received),
            variant: self.variant,
            number: self.number,
            targets: self.targets.clone(),
            inline: self.inline().len(),
            body: self.body.id(),
            slices: self.slices().cloned(),
        }
    }

    /// Restores an entry from its form on the disk, and takes its inline body off the front of
    /// `bodies`. Returns `None` if the row is malformed.
    fn from_row(row: Row, bodies: &mut Bytes) -> Option<Self> {
        let status = StatusCode::from_u16(row.status).ok()?;
        let headers = decode_headers(row.headers)?;
        let (sent, received) = row.times;

        if row.inline > bodies.len() {
            return None;
        }
        let inline = bodies.split_to(row.inline);
        let body = match row.slices {
            Some(slices) => Body::Sliced(slices),
            None => Body::Inline(inline, row.body),
        };
        Some(Self {
            head: Head::new(status, headers, row.context, sent, received),
            variant: row.variant,
            number: row.number,
            targets: row.targets,
            body,
        })
    }
}

/// Encodes the entries of a URL as one item: a line of JSON, followed by the inline bodies.
fn encode(variants: &[Arc<Entry>]) -> Vec<u8> {
    let rows: Vec<Row> = variants.iter().map(|entry| entry.row()).collect();
    let mut item = serde_json::to_vec(&rows).unwrap_or_default();
    item.push(b'\n');
    for entry in variants {
        item.extend_from_slice(entry.inline());
    }
    item
}

/// Reverses [`encode`]. Returns `None` if the item has the format of another program version.
fn decode(mut item: Bytes) -> Option<Variants> {
    let newline = item.iter().position(|byte| *byte == b'\n')?;
    let mut bodies = item.split_off(newline + 1);
    let rows: Vec<Row> = serde_json::from_slice(&item).ok()?;
    rows.into_iter()
        .map(|row| Entry::from_row(row, &mut bodies).map(Arc::new))
        .collect()
}

/// Restores headers whose values were stored as Latin-1 text. Returns `None` if one is invalid.
fn decode_headers(lines: Vec<(String, String)>) -> Option<HeaderMap> {
    let mut headers = HeaderMap::with_capacity(lines.len());
    for (name, text) in lines {
        let bytes: Vec<u8> = text
            .chars()
            .filter_map(|character| u8::try_from(character).ok())
            .collect();
        let name = HeaderName::try_from(name).ok()?;
        let value = HeaderValue::try_from(bytes).ok()?;
        headers.append(name, value);
    }
    Some(headers)
}

/// Returns the id of the slice that contains the byte at `position` of a body.
fn slice_id(body: Id, position: u64) -> Id {
    body.child(position / SLICE)
}

impl Weighter<Id, Hot> for Weight {
    fn weight(&self, _: &Id, hot: &Hot) -> u64 {
        let bytes: usize = match hot {
            Hot::Variants(variants) => variants.iter().map(|entry| entry.weight()).sum(),
            Hot::Chunk(bytes) => CHUNK_OVERHEAD + bytes.len(),
        };
        bytes as u64
    }
}

impl Entries {
    /// Creates the entries on top of `disk`, with up to `memory` bytes of them in memory. The files
    /// count towards the store's space.
    pub(crate) fn new(disk: Disk, store: Store, memory: usize) -> Arc<Self> {
        let disk = Arc::new(disk);
        store.share_space_with(Arc::<Disk>::clone(&disk));
        let estimated_values = memory / TYPICAL_WEIGHT + 1;
        let hot = memory_cache::weighted(estimated_values, memory as u64, Weight);
        Arc::new(Self {
            disk,
            store,
            hot,
            locks: (0..LOCKS).map(|_| Mutex::default()).collect(),
            reads: AtomicU64::new(0),
        })
    }

    /// Returns how many bytes the cache may use on the disk.
    pub(crate) fn allowance(&self) -> u64 {
        self.store.http_cache_allowance()
    }

    /// Finds the entry of the URL `key` that may answer a request with the given headers and
    /// context. Marks the URL as read, which protects it from eviction.
    pub(crate) async fn find(
        self: &Arc<Self>,
        key: Id,
        request: &HeaderMap,
        context: Context,
    ) -> Option<Arc<Entry>> {
        // The disk's index decides whether the URL is cached, even if memory still has a copy.
        if !self.disk.touch(key) {
            return None;
        }
        let without_blocking = self.in_memory(key).or_else(|| self.load_if_cached(key));
        let variants = match without_blocking {
            Some(variants) => variants,
            None => self.locked(key, move |entries| entries.load(key)).await??,
        };
        variants
            .iter()
            .find(|entry| entry.matches(request, context))
            .cloned()
    }

    /// Finds the inline body of `entry` in the disk item of the URL `key`. Returns `None` if:
    ///
    /// - the body is not inline;
    /// - finding it would block; or
    /// - the item has any other entry, because [`Self::read_inline`] takes the body from the end of
    ///   the item.
    pub(crate) fn locate_inline(&self, key: Id, entry: &Entry) -> Option<InlineBody> {
        let Body::Inline(bytes, id) = &entry.body else {
            return None;
        };
        // Under the lock, the entries in memory are those on the disk.
        let _lock = self.lock_of(key).try_lock()?;
        let item = self.disk.touch_and_locate(key)?;
        let stored = if let Some(encoded) = self.disk.get_at_if_cached(key, item) {
            decode(encoded)?
        } else {
            // The item is not in the page cache, so `read_inline` could not read it without
            // blocking. Keep the body in memory for that, and take the entries from memory too.
            self.hot.insert(*id, Hot::Chunk(bytes.clone()));
            self.in_memory(key)?
        };
        let [only] = &stored[..] else {
            return None;
        };
        let is_same_entry = only.body.id() == *id
            && only.head.received == entry.head.received
            && only.number == entry.number;
        is_same_entry.then_some(InlineBody {
            key,
            item,
            id: *id,
            length: bytes.len(),
        })
    }

    /// Marks the item with an inline body as read. Returns false if it is gone, or may have been
    /// replaced.
    pub(crate) fn touch_inline(&self, body: &InlineBody) -> bool {
        let location = self.disk.touch_and_locate(body.key);
        location.is_some_and(|location| location.is_at(body.item))
    }

    /// Reads an inline body from memory, or from the disk if that is possible without blocking.
    pub(crate) fn read_inline(&self, body: &InlineBody) -> Option<Bytes> {
        if let Some(Hot::Chunk(bytes)) = self.hot.get(&body.id) {
            return Some(bytes);
        }
        let item = self.disk.get_at_if_cached(body.key, body.item)?;
        // The body is at the end of the item.
        let start = item.len().checked_sub(body.length)?;
        let bytes = item.slice(start..);
        if self.count_read_and_admit() {
            self.hot.insert(body.id, Hot::Chunk(bytes.clone()));
        }
        Some(bytes)
    }

    /// Counts a read from the disk. Returns true for one in [`READS_PER_ADMISSION`], whose result
    /// is then kept in memory.
    fn count_read_and_admit(&self) -> bool {
        let reads = self.reads.fetch_add(1, Ordering::Relaxed);
        reads.is_multiple_of(READS_PER_ADMISSION)
    }

    /// Stores an entry for the URL `key`, in place of the same variant. Does nothing unless
    /// `is_current`, which is called under the URL's lock, returns true.
    pub(crate) async fn save(
        self: &Arc<Self>,
        key: Id,
        entry: Arc<Entry>,
        is_current: impl FnOnce() -> bool + Send + 'static,
    ) {
        self.locked(key, move |entries| {
            if !is_current() {
                return;
            }
            let mut variants = entries.load(key).unwrap_or_default().to_vec();
            variants.retain(|other| other.variant != entry.variant);
            variants.insert(0, entry);
            variants.truncate(MAX_VARIANTS);
            entries.write(key, variants.into());
        })
        .await;
    }

    /// Removes those entries of the URL `key` for which `should_remove` returns true.
    pub(crate) async fn remove(
        self: &Arc<Self>,
        key: Id,
        should_remove: impl Fn(&Entry) -> bool + Send + 'static,
    ) {
        self.locked(key, move |entries| {
            let Some(variants) = entries.load(key) else {
                return;
            };
            let mut remaining = variants.to_vec();
            remaining.retain(|entry| !should_remove(entry));
            if remaining.len() < variants.len() {
                entries.write(key, remaining.into());
            }
        })
        .await;
    }

    /// Stores the slice of a body that begins at the position `start`.
    pub(crate) async fn save_slice(self: &Arc<Self>, body: Id, start: u64, bytes: Vec<u8>) {
        self.blocking(move |entries| {
            let slice = slice_id(body, start);
            entries.disk.put(slice, &bytes, entries.allowance());
        })
        .await;
    }

    /// Returns whether the slice that contains the byte at `position` of a body is stored.
    pub(crate) fn has_slice(&self, body: Id, position: u64) -> bool {
        self.disk.contains(slice_id(body, position))
    }

    /// Reads a body from `position` to the end of that chunk. Returns `None` if the slice is
    /// missing. Only a cache hit marks the slice as read, which protects it from eviction.
    pub(crate) async fn read(
        self: &Arc<Self>,
        body: Id,
        position: u64,
        is_hit: bool,
    ) -> Option<Bytes> {
        let slice = slice_id(body, position);
        let is_stored = if is_hit {
            self.disk.touch(slice)
        } else {
            self.disk.contains(slice)
        };
        if !is_stored {
            return None;
        }

        let offset_in_slice = usize::try_from(position % SLICE).ok()?;
        let offset_in_chunk = offset_in_slice % CHUNK;
        let mut chunk = self.chunk(slice, offset_in_slice / CHUNK, is_hit).await?;
        if offset_in_chunk >= chunk.len() {
            return None;
        }
        Some(chunk.split_off(offset_in_chunk))
    }

    /// Finds the first run of missing slices among those that `range` touches, and returns it as a
    /// range of bytes, in whole slices.
    pub(crate) fn first_gap(&self, body: Id, range: &Range<u64>) -> Option<Range<u64>> {
        /// A run is followed for at most this many further slices, because a body may have any
        /// length.
        const MAX_RUN: u64 = 1 << 16;

        let is_missing = |number: u64| !self.disk.contains(body.child(number));
        let range_end = range.end.div_ceil(SLICE);
        let first = (range.start / SLICE..range_end).find(|number| is_missing(*number))?;

        let limit = range_end.min(first + 1 + MAX_RUN);
        let mut end = first + 1;
        while end < limit && is_missing(end) {
            end += 1;
        }
        Some(first * SLICE..end * SLICE)
    }

    /// Reads one chunk of a slice, from memory or from the disk. Only a cache hit keeps the chunk
    /// in memory.
    async fn chunk(self: &Arc<Self>, slice: Id, number: usize, is_hit: bool) -> Option<Bytes> {
        let id = slice.child(number as u64);
        if let Some(Hot::Chunk(bytes)) = self.hot.get(&id) {
            return Some(bytes);
        }
        let bytes = match self.disk.chunk_if_cached(slice, number) {
            Some(bytes) => bytes,
            None => {
                self.blocking(move |entries| entries.disk.chunk(slice, number))
                    .await??
            }
        };
        if is_hit {
            self.hot.insert(id, Hot::Chunk(bytes.clone()));
        }
        Some(bytes)
    }

    /// Returns the entries of a URL if they are in memory.
    fn in_memory(&self, key: Id) -> Option<Variants> {
        match self.hot.get(&key)? {
            Hot::Variants(variants) => Some(variants),
            Hot::Chunk(_) => None,
        }
    }

    /// Loads the entries of a URL, from memory or else from the disk. The caller must hold the
    /// URL's lock.
    fn load(&self, key: Id) -> Option<Variants> {
        // The copy in memory counts only while the disk has not evicted the item.
        if let Some(variants) = self.in_memory(key)
            && self.disk.contains(key)
        {
            return Some(variants);
        }
        let variants = decode(self.disk.get(key)?)?;
        self.keep_in_memory(key, &variants);
        Some(variants)
    }

    /// Reads the entries of a URL from the disk, if that is possible without blocking. One in
    /// [`READS_PER_ADMISSION`] of these reads keeps them in memory.
    fn load_if_cached(&self, key: Id) -> Option<Variants> {
        let _lock = self.lock_of(key).try_lock()?;
        let item = self.disk.get_if_cached(key)?;
        let variants = decode(item)?;
        if self.count_read_and_admit() {
            self.keep_in_memory(key, &variants);
        }
        Some(variants)
    }

    fn keep_in_memory(&self, key: Id, variants: &Variants) {
        self.hot.insert(key, Hot::Variants(Arc::clone(variants)));
    }

    fn lock_of(&self, key: Id) -> &Mutex<()> {
        &self.locks[(key.short() % LOCKS) as usize]
    }

    /// Replaces the entries of a URL, in memory and on the disk. The caller must hold the URL's
    /// lock.
    fn write(&self, key: Id, variants: Variants) {
        if variants.is_empty() {
            self.hot.remove(&key);
            self.disk.remove(key);
        } else {
            self.keep_in_memory(key, &variants);
            self.disk.put(key, &encode(&variants), self.allowance());
        }
    }

    /// Runs `work` on a blocking thread, under the lock of the URL `key`. Returns `None` if the
    /// node is stopping.
    async fn locked<T: Send + 'static>(
        self: &Arc<Self>,
        key: Id,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let locked = move |entries: &Self| {
            let _lock = entries.lock_of(key).lock();
            work(entries)
        };
        self.blocking(locked).await
    }

    /// Runs `work` on a blocking thread. Returns `None` if the node is stopping.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let entries = Arc::clone(self);
        spawn_blocking(move || work(&entries)).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::head;

    #[test]
    fn variants_come_back_from_the_disk_with_every_byte_of_their_headers() {
        let mut head = head(404, "a: 1|a: 2");
        head.headers.insert(
            HeaderName::from_static("b"),
            HeaderValue::from_bytes(b"\xfc\xff").unwrap(),
        );
        let entry = |body| {
            Arc::new(Entry {
                head: head.clone(),
                variant: Id(u128::MAX),
                number: PurgeNumber(7),
                targets: vec![],
                body,
            })
        };
        let sliced = Body::Sliced(Slices {
            id: Id(1),
            length: Some(9),
            validator: None,
        });
        let read = decode(
            encode(&[
                entry(Body::inline("x\ny".into())),
                entry(sliced),
                entry(Body::inline("z".into())),
            ])
            .into(),
        )
        .unwrap();
        assert_eq!(
            read.iter()
                .map(|entry| (entry.inline(), entry.length().unwrap()))
                .collect::<Vec<_>>(),
            [(&b"x\ny"[..], 3), (b"", 9), (b"z", 1)]
        );
        let Entry { head, variant, .. } = &*read[2];
        assert_eq!(
            (
                head.headers.get("b").unwrap().as_bytes(),
                head.headers.get_all("a").count(),
                *variant
            ),
            (&b"\xfc\xff"[..], 2, Id(u128::MAX))
        );
    }
}
