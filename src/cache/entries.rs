//! Cached responses: their form on the disk, and a copy of the popular ones and their blocks in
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
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::purge::{PurgeNumber, PurgeTarget};
use gossip_cdn_store::Store;
use parking_lot::Mutex;
use quick_cache::Weighter;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::disk::{CHUNK, Disk};
use crate::id::Id;
use crate::rules::conditions::SLICE;
use crate::rules::{Context, Head, storing};

/// The largest body that is stored with its headers, in bytes.
pub(crate) const MAX_INLINE: u64 = 128 << 10;
/// The most variants of a URL. A further one replaces the oldest.
const MAX_VARIANTS: usize = 16;
/// The number of locks among which the URLs are spread.
const LOCKS: u64 = 256;
/// Of so many entries that are read from the disk without blocking, one stays in memory. The
/// popular ones soon do, and the others displace little.
const READS_PER_ADMISSION: u64 = 16;

/// A cached response.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) head: Head,
    /// See [`storing::variant`].
    pub(crate) variant: Id,
    /// Later purges of its targets cover it.
    pub(crate) number: PurgeNumber,
    /// Its URL, the prefixes of that, and its groups.
    pub(crate) targets: Vec<PurgeTarget>,
    pub(crate) body: Body,
}

#[derive(Debug, Clone)]
pub(crate) enum Body {
    /// The bytes, and their hash.
    Inline(Bytes, Id),
    Sliced(Slices),
}

/// A body that is stored in parts of [`SLICE`] bytes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Slices {
    /// Bodies with the same id have the same bytes.
    pub(crate) id: Id,
    /// `None` only while a body without a stated length is arriving.
    pub(crate) length: Option<u64>,
    /// The value for `If-Range`. Without one, a missing slice cannot be fetched.
    pub(crate) validator: Option<String>,
}

/// An entry on the disk. An item is a line of JSON with a list of these, followed by the inline
/// bodies.
#[derive(Serialize, Deserialize)]
struct Row {
    status: u16,
    /// Each character of a value stands for one byte.
    headers: Vec<(String, String)>,
    context: Context,
    times: (WallTime, WallTime),
    variant: Id,
    number: PurgeNumber,
    targets: Vec<PurgeTarget>,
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
    /// A verified block of a slice.
    Chunk(Bytes),
}

/// Estimates the memory that it takes, in bytes.
#[derive(Clone)]
struct Weight;

/// The entries and slices of a node.
pub(crate) struct Entries {
    pub(crate) disk: Arc<Disk>,
    store: Store,
    hot: quick_cache::sync::Cache<Id, Hot, Weight>,
    locks: Vec<Mutex<()>>,
    /// Counts towards [`READS_PER_ADMISSION`].
    reads: AtomicU64,
}

impl Body {
    pub(crate) fn inline(bytes: Bytes) -> Self {
        Self::Inline(bytes.clone(), Id::of([bytes]))
    }

    /// Bodies with the same id have the same bytes.
    pub(crate) fn id(&self) -> Id {
        let (Self::Inline(_, id) | Self::Sliced(Slices { id, .. })) = self;
        *id
    }
}

impl Entry {
    /// Whether it answers a request with those headers, in that context.
    pub(crate) fn matches(&self, request: &HeaderMap, context: Context) -> bool {
        self.variant == storing::variant(&self.head.headers, request)
            && storing::may_answer(&self.head, context)
    }

    pub(crate) fn slices(&self) -> Option<&Slices> {
        if let Body::Sliced(slices) = &self.body {
            Some(slices)
        } else {
            None
        }
    }

    /// The length of its body, if that is known.
    pub(crate) fn length(&self) -> Option<u64> {
        self.slices()
            .map_or(Some(self.inline().len() as u64), |slices| slices.length)
    }

    fn inline(&self) -> &[u8] {
        if let Body::Inline(bytes, _) = &self.body {
            bytes
        } else {
            &[]
        }
    }

    fn row(&self) -> Row {
        let Self {
            head,
            variant,
            number,
            targets,
            ..
        } = self;
        let text = |value: &HeaderValue| value.as_bytes().iter().copied().map(char::from).collect();
        Row {
            status: head.status.as_u16(),
            headers: head
                .headers
                .iter()
                .map(|(name, value)| (name.to_string(), text(value)))
                .collect(),
            context: head.context,
            times: (head.sent, head.received),
            variant: *variant,
            number: *number,
            targets: targets.clone(),
            inline: self.inline().len(),
            body: self.body.id(),
            slices: self.slices().cloned(),
        }
    }

    /// Takes its inline body from the start of `bodies`.
    fn from_row(row: Row, bodies: &mut Bytes) -> Option<Self> {
        let Row {
            status,
            headers: lines,
            context,
            times,
            variant,
            number,
            targets,
            inline,
            body,
            slices,
        } = row;
        let mut headers = HeaderMap::with_capacity(lines.len());
        for (name, value) in lines {
            let value: Vec<u8> = value
                .chars()
                .filter_map(|letter| letter.try_into().ok())
                .collect();
            headers.append(
                HeaderName::try_from(name).ok()?,
                HeaderValue::try_from(value).ok()?,
            );
        }
        let inline = (inline <= bodies.len()).then(|| bodies.split_to(inline))?;
        let head = Head::new(
            StatusCode::from_u16(status).ok()?,
            headers,
            context,
            times.0,
            times.1,
        );
        Some(Self {
            head,
            variant,
            number,
            targets,
            body: slices.map_or(Body::Inline(inline, body), Body::Sliced),
        })
    }
}

fn encode(variants: &[Arc<Entry>]) -> Vec<u8> {
    let mut item =
        serde_json::to_vec(&variants.iter().map(|entry| entry.row()).collect::<Vec<_>>())
            .unwrap_or_default();
    item.push(b'\n');
    variants
        .iter()
        .for_each(|entry| item.extend_from_slice(entry.inline()));
    item
}

/// `None` if the item is from a release with another format.
fn decode(mut item: Bytes) -> Option<Variants> {
    let line = item.split_to(item.iter().position(|byte| *byte == b'\n')? + 1);
    serde_json::from_slice::<Vec<Row>>(&line)
        .ok()?
        .into_iter()
        .map(|row| Entry::from_row(row, &mut item).map(Arc::new))
        .collect()
}

impl Weighter<Id, Hot> for Weight {
    fn weight(&self, _: &Id, hot: &Hot) -> u64 {
        let headers = |entry: &Entry| {
            entry
                .head
                .headers
                .iter()
                .map(|(_, value)| 200 + 2 * value.len())
                .sum::<usize>()
        };
        match hot {
            Hot::Variants(variants) => variants
                .iter()
                .map(|entry| 1000 + headers(entry) + entry.inline().len())
                .sum::<usize>() as u64,
            Hot::Chunk(bytes) => 200 + bytes.len() as u64,
        }
    }
}

impl Entries {
    /// Keeps up to `memory` bytes of entries in memory. The files count within the space of the
    /// store.
    pub(crate) fn new(disk: Disk, store: Store, memory: usize) -> Arc<Self> {
        let disk = Arc::new(disk);
        store.share_space_with(Arc::<Disk>::clone(&disk));
        let hot =
            quick_cache::sync::Cache::with_weighter(memory / (16 << 10) + 1, memory as u64, Weight);
        Arc::new(Self {
            disk,
            store,
            hot,
            locks: (0..LOCKS).map(|_| Mutex::default()).collect(),
            reads: AtomicU64::new(0),
        })
    }

    /// How many bytes the cache may have on the disk.
    pub(crate) fn allowance(&self) -> u64 {
        self.store.http_cache_allowance()
    }

    /// The entry of a URL for a request with those headers, in that context. It counts as read
    /// again.
    pub(crate) async fn find(
        self: &Arc<Self>,
        key: Id,
        request: &HeaderMap,
        context: Context,
    ) -> Option<Arc<Entry>> {
        if !self.disk.touch(key) {
            return None;
        }
        let variants = match self.in_memory(key).or_else(|| self.load_if_cached(key)) {
            Some(variants) => variants,
            None => self.locked(key, move |entries| entries.load(key)).await??,
        };
        variants
            .iter()
            .find(|entry| entry.matches(request, context))
            .cloned()
    }

    /// Stores an entry in place of the same variant, if `is_wanted` still holds under the lock of
    /// its URL.
    pub(crate) async fn save(
        self: &Arc<Self>,
        key: Id,
        entry: Arc<Entry>,
        is_wanted: impl FnOnce() -> bool + Send + 'static,
    ) {
        let save = move |entries: &Self| {
            if is_wanted() {
                let old = entries.load(key).unwrap_or_default();
                let others = old.iter().filter(|other| other.variant != entry.variant);
                entries.write(
                    key,
                    [&entry]
                        .into_iter()
                        .chain(others)
                        .take(MAX_VARIANTS)
                        .cloned()
                        .collect(),
                );
            }
        };
        self.locked(key, save).await;
    }

    /// Removes the entries of a URL that `is_selected` selects.
    pub(crate) async fn remove(
        self: &Arc<Self>,
        key: Id,
        is_selected: impl Fn(&Entry) -> bool + Send + 'static,
    ) {
        let remove = move |entries: &Self| {
            if let Some(old) = entries
                .load(key)
                .filter(|old| old.iter().any(|entry| is_selected(entry)))
            {
                entries.write(
                    key,
                    old.iter()
                        .filter(|entry| !is_selected(entry))
                        .cloned()
                        .collect(),
                );
            }
        };
        self.locked(key, remove).await;
    }

    /// Stores the slice of a body that begins at `start`.
    pub(crate) async fn save_slice(self: &Arc<Self>, body: Id, start: u64, bytes: Vec<u8>) {
        self.blocking(move |entries| {
            entries
                .disk
                .put(body.child(start / SLICE), &bytes, entries.allowance())
        })
        .await;
    }

    /// Some bytes of a body from `position` on; `None` if their slice is missing.
    pub(crate) async fn read(
        self: &Arc<Self>,
        body: Id,
        position: u64,
        is_hit: bool,
    ) -> Option<Bytes> {
        let slice = body.child(position / SLICE);
        let offset = usize::try_from(position % SLICE).ok()?;
        if !if is_hit {
            self.disk.touch(slice)
        } else {
            self.disk.contains(slice)
        } {
            return None;
        }
        let mut chunk = self.chunk(slice, offset / CHUNK, is_hit).await?;
        (offset % CHUNK < chunk.len()).then(|| chunk.split_off(offset % CHUNK))
    }

    /// The first run of missing slices among those that a range of a body touches.
    pub(crate) fn first_gap(&self, body: Id, range: &Range<u64>) -> Option<Range<u64>> {
        /// A run is looked at only this far, because a body may have any length.
        const MAX_RUN: usize = 1 << 16;
        let is_missing = |number: &u64| !self.disk.contains(body.child(*number));
        let mut numbers = range.start / SLICE..range.end.div_ceil(SLICE);
        let first = numbers.find(is_missing)?;
        Some(
            first * SLICE
                ..(numbers
                    .take(MAX_RUN)
                    .take_while(is_missing)
                    .last()
                    .unwrap_or(first)
                    + 1)
                    * SLICE,
        )
    }

    /// A block of a slice. It stays in memory only if its slice is read again.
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

    fn in_memory(&self, key: Id) -> Option<Variants> {
        if let Hot::Variants(variants) = self.hot.get(&key)? {
            Some(variants)
        } else {
            None
        }
    }

    /// Call it under the lock of the URL.
    fn load(&self, key: Id) -> Option<Variants> {
        self.in_memory(key)
            .filter(|_| self.disk.contains(key))
            .or_else(|| self.remember(key, self.disk.get(key)?))
    }

    /// Reads the entries of a URL from the disk, if that is possible without blocking.
    fn load_if_cached(&self, key: Id) -> Option<Variants> {
        let _lock = self.lock_of(key).try_lock()?;
        let item = self.disk.get_if_cached(key)?;
        let is_admitted = self
            .reads
            .fetch_add(1, Ordering::Relaxed)
            .is_multiple_of(READS_PER_ADMISSION);
        if is_admitted {
            self.remember(key, item)
        } else {
            decode(item)
        }
    }

    fn remember(&self, key: Id, item: Bytes) -> Option<Variants> {
        decode(item).inspect(|variants| self.hot.insert(key, Hot::Variants(Arc::clone(variants))))
    }

    fn lock_of(&self, key: Id) -> &Mutex<()> {
        &self.locks[(key.short() % LOCKS) as usize]
    }

    fn write(&self, key: Id, variants: Variants) {
        if variants.is_empty() {
            self.hot.remove(&key);
            self.disk.remove(key);
        } else {
            self.hot.insert(key, Hot::Variants(Arc::clone(&variants)));
            self.disk.put(key, &encode(&variants), self.allowance());
        }
    }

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

    /// `None` if the node is stopping.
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
