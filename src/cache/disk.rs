//! Stores items by their ids in append-only files (segments), with an index in memory. All calls
//! but [`Disk::contains`], [`Disk::touch`] and those that end in `if_cached` may block.
//!
//! Eviction follows S3-FIFO (Yang et al., *FIFO Queues Are All You Need for Cache Eviction*, 2023),
//! with segments as its unit and without the ghost queue:
//!
//! 1. A new item goes to the *probation* queue.
//! 2. To make room, the oldest segment of a queue is deleted. Its items that were read meanwhile
//!    move to the *protected* queue first.
//! 3. The protected queue is evicted from only while it has more than two thirds of the bytes. So a
//!    crawl of cold URLs displaces only itself.

mod segment;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use gossip_cdn_store::HttpCache;
use parking_lot::Mutex;

pub(crate) use self::segment::{CHUNK, Location};
use self::segment::{Folder, OpenSegment};
use crate::id::Id;

/// The most items. Their index takes about 100 MiB.
const MAX_ITEMS: usize = 3_000_000;
/// The largest item, in bytes.
const MAX_ITEM: usize = 4 << 20;
/// The most segments whose items one write may move. Items that are read all the time could
/// otherwise keep it busy.
const MAX_MOVES: usize = 8;

/// A segment is closed when it has reached this size in bytes, or its share of the allowance.
const MAX_SEGMENT: u64 = 64 << 20;
/// Into how many segments the allowance is divided, unless they would exceed [`MAX_SEGMENT`].
const MIN_SEGMENTS: u64 = 16;

/// One of the two queues. Segments on probation have even numbers, and protected ones odd numbers.
#[derive(Clone, Copy)]
enum QueueKind {
    Probation,
    Protected,
}

/// What an eviction does with the items that were read since they were written.
#[derive(Clone, Copy)]
enum ReadItems {
    /// They move to the protected queue, whose segments are closed at `segment_size` bytes.
    Protect {
        segment_size: u64,
    },
    Drop,
}

/// The items of a cache.
pub(crate) struct Disk {
    folder: Folder,
    /// By [`Id::short`]. Of two items with the same key, only the later one stays.
    index: Mutex<HashMap<u64, Location>>,
    /// This lock is held during every change of the files.
    queues: Mutex<Queues>,
    /// The size of all files.
    bytes: AtomicU64,
}

#[derive(Default)]
struct Queues {
    probation: Queue,
    protected: Queue,
    /// An even number above those of all segments.
    next_number: u32,
    /// Whether the last write has failed, so that the log shows only the first of a series.
    is_failing: bool,
}

#[derive(Default)]
struct Queue {
    /// The oldest segment is first.
    segments: VecDeque<Segment>,
    /// The size of all its segments.
    bytes: u64,
    /// The last segment, unless it is from an earlier run or has failed.
    open: Option<OpenSegment>,
}

struct Segment {
    number: u32,
    /// The size of its files.
    bytes: u64,
}

impl Queues {
    fn queue(&mut self, kind: QueueKind) -> &mut Queue {
        match kind {
            QueueKind::Probation => &mut self.probation,
            QueueKind::Protected => &mut self.protected,
        }
    }

    /// Allocates the number for a new segment in the given queue. Segments on probation get even
    /// numbers and protected ones odd numbers, so that a restart can tell their queues.
    fn allocate_number(&mut self, kind: QueueKind) -> u32 {
        let even = self.next_number;
        self.next_number = even.wrapping_add(2);
        match kind {
            QueueKind::Probation => even,
            QueueKind::Protected => even + 1,
        }
    }

    /// Takes the next segment to evict out of its queue. That is the oldest one in the probation
    /// queue, where new items start. If that queue is empty, or the protected queue of items that
    /// were read has more than two thirds of the bytes, it is the oldest protected one.
    fn pop_victim(&mut self) -> Option<Segment> {
        let is_protected_too_large = self.protected.bytes > 2 * self.probation.bytes;
        let queue = if is_protected_too_large || self.probation.segments.is_empty() {
            &mut self.protected
        } else {
            &mut self.probation
        };

        let victim = queue.segments.pop_front()?;
        queue.bytes -= victim.bytes;
        if queue.segments.is_empty() {
            queue.open = None;
        }
        Some(victim)
    }
}

impl Disk {
    /// Rebuilds the index and the queues from the segments in a folder, which need not exist.
    pub(crate) fn open(folder: PathBuf) -> Self {
        let folder = Folder::new(folder);
        let mut index = HashMap::new();
        let mut queues = Queues::default();
        for (number, bytes) in folder.segments().unwrap_or_default() {
            for (key, location) in folder.rows(number) {
                // An item is there twice if the node stopped while it was being moved.
                if let Some(duplicate) = index.insert(key, location) {
                    folder.erase(duplicate);
                }
            }

            // Segments on probation have even numbers, and protected ones odd numbers.
            let queue = if number.is_multiple_of(2) {
                &mut queues.probation
            } else {
                &mut queues.protected
            };
            queue.segments.push_back(Segment { number, bytes });
            queue.bytes += bytes;
            let even = number - number % 2;
            queues.next_number = even.wrapping_add(2);
        }
        Self {
            folder,
            index: Mutex::new(index),
            bytes: AtomicU64::new(queues.probation.bytes + queues.protected.bytes),
            queues: Mutex::new(queues),
        }
    }

    pub(crate) fn items(&self) -> usize {
        self.index.lock().len()
    }

    pub(crate) fn contains(&self, id: Id) -> bool {
        self.index.lock().contains_key(&id.short())
    }

    /// Marks an item as read, so that it survives the eviction of its segment. Returns whether the
    /// item exists.
    pub(crate) fn touch(&self, id: Id) -> bool {
        self.touch_and_locate(id).is_some()
    }

    /// Marks an item as read like [`Self::touch`], and returns where it is.
    pub(crate) fn touch_and_locate(&self, id: Id) -> Option<Location> {
        let mut index = self.index.lock();
        let location = index.get_mut(&id.short())?;
        location.is_read = true;
        Some(*location)
    }

    /// Reads a whole item. Returns `None` if it is missing or damaged.
    pub(crate) fn get(&self, id: Id) -> Option<Bytes> {
        self.read(id, |location| {
            // A single chunk needs no copy.
            if location.chunks() == 1 {
                return self.folder.chunk(id, location, 0);
            }
            let chunks: Vec<Bytes> = (0..location.chunks())
                .map(|number| self.folder.chunk(id, location, number))
                .collect::<io::Result<_>>()?;
            Ok(Bytes::from(chunks.concat()))
        })
    }

    /// Reads one chunk of an item, of at most [`CHUNK`] bytes.
    pub(crate) fn chunk(&self, id: Id, number: usize) -> Option<Bytes> {
        self.read(id, |location| self.folder.chunk(id, location, number))
    }

    /// Reads a whole item, if it has only one chunk and is in the operating system's page cache, so
    /// that the read does not block.
    pub(crate) fn get_if_cached(&self, id: Id) -> Option<Bytes> {
        self.get_at_if_cached(id, self.locate(id.short())?)
    }

    /// Reads the copy of an item at `location`, like [`Self::get_if_cached`].
    pub(crate) fn get_at_if_cached(&self, id: Id, location: Location) -> Option<Bytes> {
        if location.chunks() != 1 {
            return None;
        }
        self.folder.chunk_if_cached(id, location, 0)
    }

    /// Reads one chunk of an item, if that is possible without blocking.
    pub(crate) fn chunk_if_cached(&self, id: Id, number: usize) -> Option<Bytes> {
        let location = self.locate(id.short())?;
        self.folder.chunk_if_cached(id, location, number)
    }

    fn locate(&self, key: u64) -> Option<Location> {
        self.index.lock().get(&key).copied()
    }

    /// Calls `read_at` with the location of an item. If that fails because the item has moved
    /// meanwhile, tries again. Otherwise the item is damaged, and is dropped from the index.
    fn read(&self, id: Id, read_at: impl Fn(Location) -> io::Result<Bytes>) -> Option<Bytes> {
        let key = id.short();
        loop {
            let location = self.locate(key)?;
            match read_at(location) {
                Ok(bytes) => return Some(bytes),
                Err(error) => tracing::debug!("cannot read an item of the HTTP cache: {error}"),
            }

            let mut index = self.index.lock();
            let has_moved = !index.get(&key)?.is_at(location);
            if !has_moved {
                // The next round finds no location, and returns `None`.
                index.remove(&key);
            }
        }
    }

    /// Stores an item in place of any with the same id, and evicts others to keep all files within
    /// `allowance` bytes. If the item does not fit or cannot be written, the id has no item
    /// afterwards.
    pub(crate) fn put(&self, id: Id, bytes: &[u8], allowance: u64) {
        let item = segment::encode(id, bytes);
        let segment_size = (allowance / MIN_SEGMENTS).min(MAX_SEGMENT);
        // While an eviction moves the items of a segment, they are on the disk twice.
        let headroom = segment_size + 2 * OpenSegment::cost(&item);

        let mut queues = self.queues.lock();
        if headroom > allowance || item.is_empty() || item.len() > MAX_ITEM {
            self.forget(id);
            return;
        }
        self.make_room(&mut queues, allowance - headroom, segment_size);

        // The new item inherits the old one's protection from eviction.
        let was_read = self.forget(id).is_some_and(|old| old.is_read);
        let key = id.short();
        let appended = self.append(&mut queues, QueueKind::Probation, key, &item, segment_size);
        if let Some(mut location) = appended {
            location.is_read = was_read;
            self.index.lock().insert(key, location);
        }
    }

    pub(crate) fn remove(&self, id: Id) {
        let _queues = self.queues.lock();
        self.forget(id);
    }

    /// Removes an item from the index, in memory and on the disk, and returns where it was.
    fn forget(&self, id: Id) -> Option<Location> {
        let location = self.index.lock().remove(&id.short())?;
        self.folder.erase(location);
        Some(location)
    }

    /// Appends an encoded item to a queue. Returns `None` if the write fails, and logs the first of
    /// a series of failures.
    fn append(
        &self,
        queues: &mut Queues,
        kind: QueueKind,
        key: u64,
        item: &[u8],
        segment_size: u64,
    ) -> Option<Location> {
        let result = self.try_append(queues, kind, key, item, segment_size);
        if let Err(error) = &result
            && !queues.is_failing
        {
            tracing::warn!(
                "cannot write to the HTTP cache, so responses are passed on without being stored: \
                 {error}"
            );
        }
        queues.is_failing = result.is_err();
        result.ok()
    }

    /// Appends an encoded item to the open segment of a queue, or to a new one if that has reached
    /// `segment_size`. After an error, the segment stays closed.
    fn try_append(
        &self,
        queues: &mut Queues,
        kind: QueueKind,
        key: u64,
        item: &[u8],
        segment_size: u64,
    ) -> io::Result<Location> {
        let mut open = match queues.queue(kind).open.take() {
            Some(open) if !open.is_full(segment_size) => open,
            Some(_) | None => self.create_segment(queues, kind)?,
        };

        // The bytes are counted first, because a write that fails may still have used the space.
        let cost = OpenSegment::cost(item);
        let queue = queues.queue(kind);
        if let Some(segment) = queue.segments.back_mut() {
            segment.bytes += cost;
        }
        queue.bytes += cost;
        self.bytes.fetch_add(cost, Ordering::Relaxed);

        let location = open.append(key, item)?;
        queue.open = Some(open);
        Ok(location)
    }

    /// Creates an empty segment at the end of a queue.
    fn create_segment(&self, queues: &mut Queues, kind: QueueKind) -> io::Result<OpenSegment> {
        let number = queues.allocate_number(kind);
        match self.folder.create(number) {
            Ok(open) => {
                queues
                    .queue(kind)
                    .segments
                    .push_back(Segment { number, bytes: 0 });
                Ok(open)
            }
            Err(error) => {
                // One of the two files may have been created.
                self.folder.delete(number);
                Err(error)
            }
        }
    }

    /// Evicts segments until the files have at most `max_bytes`, and the index has room for another
    /// item. Items that were read are kept, but only from the first [`MAX_MOVES`] segments.
    fn make_room(&self, queues: &mut Queues, max_bytes: u64, segment_size: u64) {
        let mut evictions = 0;
        while self.bytes() > max_bytes || self.items() >= MAX_ITEMS {
            let Some(victim) = queues.pop_victim() else {
                return;
            };
            let read_items = if evictions < MAX_MOVES {
                ReadItems::Protect { segment_size }
            } else {
                ReadItems::Drop
            };
            self.evict(queues, &victim, read_items);
            evictions += 1;
        }
    }

    /// Deletes a segment that was taken out of its queue, and drops its items from the index.
    /// `read_items` says whether those that were read move to the protected queue instead.
    fn evict(&self, queues: &mut Queues, victim: &Segment, read_items: ReadItems) {
        for (key, row) in self.folder.rows(victim.number) {
            // The item may have been removed, or replaced by a copy in another segment.
            let Some(location) = self.locate(key).filter(|location| location.is_at(row)) else {
                continue;
            };

            let mut new_location = None;
            if let ReadItems::Protect { segment_size } = read_items
                && location.is_read
                && let Ok(item) = self.folder.raw(location, MAX_ITEM)
            {
                new_location = self.append(queues, QueueKind::Protected, key, &item, segment_size);
            }
            match new_location {
                Some(location) => self.index.lock().insert(key, location),
                None => self.index.lock().remove(&key),
            };
        }
        self.folder.delete(victim.number);
        self.bytes.fetch_sub(victim.bytes, Ordering::Relaxed);
    }
}

impl HttpCache for Disk {
    fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn shrink_to(&self, bytes: u64) {
        while self.bytes() > bytes {
            let mut queues = self.queues.lock();
            let Some(victim) = queues.pop_victim() else {
                return;
            };
            self.evict(&mut queues, &victim, ReadItems::Drop);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const ROOM: u64 = 1 << 20;

    fn id(number: u64) -> Id {
        Id::default().child(number)
    }

    fn fill(disk: &Disk, numbers: std::ops::Range<u64>) {
        for number in numbers {
            disk.put(id(number), &number.to_le_bytes().repeat(512), ROOM);
        }
    }

    #[test]
    fn a_restart_keeps_the_last_of_each_item_and_none_that_was_removed() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path().into());
        let large = [vec![1; CHUNK], vec![2; 5]].concat();
        fill(&disk, 0..3);
        disk.put(id(1), &large, 8 * ROOM);
        disk.remove(id(2));
        let again = Disk::open(folder.path().into());
        assert_eq!(
            (again.items(), again.bytes(), again.get(id(2))),
            (2, disk.bytes(), None)
        );
        assert!(again.get(id(1)).unwrap() == large && again.chunk(id(1), 1).unwrap() == [2; 5][..]);
    }

    #[test]
    fn a_crawl_displaces_no_item_that_was_read_again_and_stays_within_the_room() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path().into());
        fill(&disk, 0..100);
        assert!((0..100).all(|number| disk.touch(id(number))));
        fill(&disk, 100..3000);
        assert!((0..100).all(|number| {
            disk.get(id(number))
                .is_some_and(|item| item.starts_with(&number.to_le_bytes()))
        }));
        let on_disk: u64 = fs::read_dir(folder.path())
            .unwrap()
            .map(|file| file.unwrap().metadata().unwrap().len())
            .sum();
        assert!(
            on_disk == disk.bytes()
                && (ROOM / 2..ROOM).contains(&on_disk)
                && !disk.contains(id(100))
        );
        disk.shrink_to(0);
        assert_eq!(
            (disk.items(), fs::read_dir(folder.path()).unwrap().count()),
            (0, 0)
        );
    }

    #[test]
    fn a_damaged_or_truncated_item_is_missing() {
        let folder = tempfile::tempdir().unwrap();
        fill(&Disk::open(folder.path().into()), 0..3);
        let file = folder.path().join("0.data");
        let mut bytes = fs::read(&file).unwrap();
        bytes[100] ^= 1;
        fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
        let disk = Disk::open(folder.path().into());
        assert_eq!(
            [0, 1, 2].map(|number| disk.get(id(number)).is_some()),
            [false, true, false]
        );
        assert_eq!(disk.items(), 1);
    }

    #[test]
    fn an_item_that_does_not_fit_still_replaces_the_old_one() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::open(folder.path().into());
        fill(&disk, 0..1);
        disk.put(id(0), &[0; 4096], 4096);
        assert!(!disk.contains(id(0)) && !Disk::open(folder.path().into()).contains(id(0)));
    }
}
