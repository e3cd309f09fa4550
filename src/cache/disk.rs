//! Stores items by their ids in append-only files (segments), with an index in memory. All calls
//! but [`Disk::contains`], [`Disk::touch`] and those that end in `if_cached` may block.
//!
//! Eviction follows S3-FIFO (Yang et al., *FIFO Queues Are All You Need for Cache Eviction*, 2023),
//! with segments as its unit and without the ghost queue:
//!
//! 1. A new item goes to the *probation* queue.
//! 2. To make room, the oldest segment of a queue is deleted. Its items that were read meanwhile
//!    move to the *protected* queue first.
//! 3. The protected queue gives way only while it has more than two thirds of the bytes. So a crawl
//!    of cold URLs displaces only itself.

mod segment;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use gossip_cdn_store::HttpCache;
use parking_lot::Mutex;

pub(crate) use self::segment::CHUNK;
use self::segment::{Folder, Location, OpenSegment};
use crate::id::Id;

/// The most items. Their index takes about 100 MiB.
const MAX_ITEMS: usize = 3_000_000;
/// The largest item, in bytes.
const MAX_ITEM: usize = 4 << 20;
/// The most segments whose items one write may move. Items that are read all the time could
/// otherwise keep it busy.
const MAX_MOVES: usize = 8;

/// The positions of the queues. The number of a segment is even in the first, and odd in the
/// second.
const PROBATION: usize = 0;
const PROTECTED: usize = 1;

/// The items of a cache.
pub(crate) struct Disk {
    folder: Folder,
    /// By [`Id::short`]. Of two items with the same key, only the later one stays.
    index: Mutex<HashMap<u64, Location>>,
    /// Whoever changes the files holds this lock.
    queues: Mutex<Queues>,
    bytes: AtomicU64,
}

#[derive(Default)]
struct Queues {
    both: [Queue; 2],
    /// An even number above those of all segments.
    next: u32,
    /// Whether the last write has failed, so that the log shows only the first of a series.
    is_failing: bool,
}

#[derive(Default)]
struct Queue {
    /// The number and the size of each segment, the oldest first.
    segments: VecDeque<(u32, u64)>,
    bytes: u64,
    /// The last segment, unless it is from an earlier run or has failed.
    open: Option<OpenSegment>,
}

impl Disk {
    /// Reads the indexes in a folder, which need not exist.
    pub(crate) fn open(folder: PathBuf) -> Self {
        let folder = Folder::new(folder);
        let mut index = HashMap::new();
        let mut queues = Queues::default();
        for (number, bytes) in folder.segments().unwrap_or_default() {
            // An item is there twice if the node stopped while it was being moved.
            folder
                .rows(number)
                .into_iter()
                .filter_map(|(key, location)| index.insert(key, location))
                .for_each(|old| folder.erase(old));
            let queue = &mut queues.both[number as usize % 2];
            queue.segments.push_back((number, bytes));
            queue.bytes += bytes;
            queues.next = (number | 1).wrapping_add(1);
        }
        let bytes = queues
            .both
            .iter()
            .map(|queue| queue.bytes)
            .sum::<u64>()
            .into();
        Self {
            folder,
            index: Mutex::new(index),
            queues: Mutex::new(queues),
            bytes,
        }
    }

    pub(crate) fn items(&self) -> usize {
        self.index.lock().len()
    }

    pub(crate) fn contains(&self, id: Id) -> bool {
        self.index.lock().contains_key(&id.short())
    }

    /// Notes that a client wants an item again. Returns whether it is there.
    pub(crate) fn touch(&self, id: Id) -> bool {
        self.index
            .lock()
            .get_mut(&id.short())
            .map(|location| location.is_read = true)
            .is_some()
    }

    /// A whole item.
    pub(crate) fn get(&self, id: Id) -> Option<Bytes> {
        self.read(id, |location| match location.chunks() {
            1 => self.folder.chunk(id, location, 0),
            chunks => Ok((0..chunks)
                .map(|number| self.folder.chunk(id, location, number))
                .collect::<io::Result<Vec<_>>>()?
                .concat()
                .into()),
        })
    }

    /// The [`CHUNK`] of an item with that number.
    pub(crate) fn chunk(&self, id: Id, number: usize) -> Option<Bytes> {
        self.read(id, |location| self.folder.chunk(id, location, number))
    }

    /// A whole item, if it is small and can be had without blocking.
    pub(crate) fn get_if_cached(&self, id: Id) -> Option<Bytes> {
        let location = *self
            .index
            .lock()
            .get(&id.short())
            .filter(|location| location.chunks() == 1)?;
        self.folder.chunk_if_cached(id, location, 0)
    }

    /// A block, if it can be had without blocking.
    pub(crate) fn chunk_if_cached(&self, id: Id, number: usize) -> Option<Bytes> {
        let location = *self.index.lock().get(&id.short())?;
        self.folder.chunk_if_cached(id, location, number)
    }

    /// Forgets an item that cannot be read, unless it has only moved.
    fn read(&self, id: Id, read: impl Fn(Location) -> io::Result<Bytes>) -> Option<Bytes> {
        loop {
            let location = *self.index.lock().get(&id.short())?;
            match read(location) {
                Ok(bytes) => return Some(bytes),
                Err(error) => tracing::debug!("cannot read an item of the HTTP cache: {error}"),
            }
            let mut index = self.index.lock();
            if index.get(&id.short())?.is_at(location) {
                index.remove(&id.short());
            }
        }
    }

    /// Stores an item in place of the one with that id, and keeps all files within `allowance`
    /// bytes. If it does not fit or cannot be written, the id has no item afterwards.
    pub(crate) fn put(&self, id: Id, bytes: &[u8], allowance: u64) {
        let item = segment::encode(id, bytes);
        let size = (allowance / 16).min(64 << 20);
        let mut queues = self.queues.lock();
        // While a segment's items move, they are on the disk twice.
        let room = allowance
            .checked_sub(size + 2 * OpenSegment::cost(&item))
            .filter(|_| (1..=MAX_ITEM).contains(&item.len()));
        let Some(room) = room else {
            self.forget(id);
            return;
        };
        let mut moves = 0..MAX_MOVES;
        while (self.bytes() > room || self.items() >= MAX_ITEMS)
            && self.evict(&mut queues, moves.next().map(|_| size))
        {}
        let was_read = self.forget(id);
        if let Some(location) = self.append(&mut queues, PROBATION, id.short(), &item, size) {
            self.index
                .lock()
                .insert(id.short(), location.read(was_read));
        }
    }

    pub(crate) fn remove(&self, id: Id) {
        let _queues = self.queues.lock();
        self.forget(id);
    }

    /// Returns whether the item had been read.
    fn forget(&self, id: Id) -> bool {
        let old = self.index.lock().remove(&id.short());
        old.inspect(|old| self.folder.erase(*old))
            .is_some_and(|old| old.is_read)
    }

    fn append(
        &self,
        queues: &mut Queues,
        which: usize,
        key: u64,
        item: &[u8],
        size: u64,
    ) -> Option<Location> {
        let Queues {
            both,
            next,
            is_failing,
        } = queues;
        let queue = &mut both[which];
        let open = queue
            .open
            .take()
            .filter(|open| !open.is_full(size))
            .map(Ok)
            .unwrap_or_else(|| {
                let number =
                    std::mem::replace(next, next.wrapping_add(2)) | u32::from(which == PROTECTED);
                self.folder
                    .create(number)
                    .inspect(|_| queue.segments.push_back((number, 0)))
                    .inspect_err(|_| self.folder.delete(number))
            });
        let appended = open.and_then(|mut open| {
            // A write that fails may still have used the room.
            let cost = OpenSegment::cost(item);
            queue
                .segments
                .back_mut()
                .into_iter()
                .for_each(|(_, bytes)| *bytes += cost);
            queue.bytes += cost;
            self.bytes.fetch_add(cost, Ordering::Relaxed);
            open.append(key, item).inspect(|_| queue.open = Some(open))
        });
        if let (Err(error), false) = (&appended, std::mem::replace(is_failing, appended.is_err())) {
            tracing::warn!(
                "cannot write to the HTTP cache, so responses are passed on without being stored: \
                 {error}"
            );
        }
        appended.ok()
    }

    /// Deletes one segment; false if there is none. With the size for new segments, its items that
    /// were read stay.
    fn evict(&self, queues: &mut Queues, size: Option<u64>) -> bool {
        let [probation, protected] = &mut queues.both;
        let queue = if protected.bytes > 2 * probation.bytes || probation.segments.is_empty() {
            protected
        } else {
            probation
        };
        let Some((number, bytes)) = queue.segments.pop_front() else {
            return false;
        };
        queue.bytes -= bytes;
        queue.open.take_if(|_| queue.segments.is_empty());
        for (key, row) in self.folder.rows(number) {
            let Some(location) = self
                .index
                .lock()
                .get(&key)
                .copied()
                .filter(|location| location.is_at(row))
            else {
                continue;
            };
            let kept = size
                .filter(|_| location.is_read)
                .and_then(|size| Some((size, self.folder.raw(location, MAX_ITEM).ok()?)));
            match kept.and_then(|(size, item)| self.append(queues, PROTECTED, key, &item, size)) {
                Some(moved) => self.index.lock().insert(key, moved),
                None => self.index.lock().remove(&key),
            };
        }
        self.folder.delete(number);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        true
    }
}

impl HttpCache for Disk {
    fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn shrink_to(&self, bytes: u64) {
        while self.bytes() > bytes && self.evict(&mut self.queues.lock(), None) {}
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
        numbers.for_each(|number| disk.put(id(number), &number.to_le_bytes().repeat(512), ROOM));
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
