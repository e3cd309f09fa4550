//! Assembles the object of a multipart upload while its parts arrive, so that the completion neither writes nor reads
//! them again.
//!
//! Nearly all clients number their parts from 1 and give all but the last one the same size. So the first large part
//! predicts the place of every other one, its *slot* in a file that they share. The payload's hashes follow the parts
//! that are there without a gap. If the completion names exactly these parts, that file becomes the payload by a hard
//! link. Otherwise the parts are joined into a new file, wherever they are.
//!
//! 1. A slot is filled at most once. A second part with the same number gets a file of its own, so the first one stays
//!    valid until the second is durable.
//! 2. The shared file is never written after it was linked. An [`Assembly`] exists only in memory, so this also holds
//!    after a restart: later parts then get files of their own.
//! 3. A part is verified against its own hash when the payload's hashes take it.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::{ContentHash, Sha256Digest};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::{MIN_PART, PartReader, SHARED, StoredPart};
use crate::folder::punch_hole;
use crate::payloads::tree::TreeHasher;
use crate::{Booking, Shared, Stored, upload};

/// The name of the file with the payload's Merkle tree so far.
const TREE: &str = "tree";
/// Longest shared file, in bytes. It is S3's limit for an object, and less than that of common file systems.
const MAX_LENGTH: u64 = 5 << 40;
/// Most parts that one request hashes. More than one, so that the hashes catch up after a part that came late.
const HASHED_PER_PART: usize = 2;
/// How long a request waits for its turn to hash. The wait slows down a client that is faster than the hashes.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// The object of one upload, as far as it is assembled.
pub(crate) struct Assembly {
    dir: PathBuf,
    slots: Mutex<Slots>,
    /// `None` after an error, and after the completion.
    prefix: Mutex<Option<Box<Prefix>>>,
}

#[derive(Default)]
struct Slots {
    /// The size of each slot in bytes; 0 until a part has predicted it.
    size: u64,
    /// The size and the hash of the part in each slot; `None` while it is being written.
    taken: BTreeMap<u16, Option<(u64, ContentHash)>>,
    /// No further slot is given out.
    is_closed: bool,
}

/// The hashes of the first parts.
struct Prefix {
    parts: u16,
    length: u64,
    sha256: Sha256,
    /// What it has written is moved to the file [`TREE`] after each block.
    tree: TreeHasher<Vec<u8>>,
}

/// The place of a part that is arriving. It is given back if this is dropped before [`Self::fill`].
pub(super) struct Slot {
    assembly: Arc<Assembly>,
    number: u16,
    pub(super) file: File,
    pub(super) offset: u64,
    /// The size that the client has announced, in bytes.
    pub(super) size: u64,
}

impl Assembly {
    /// Begins the object of the upload in that folder.
    pub(super) fn new(dir: PathBuf) -> Self {
        let prefix = Prefix { parts: 0, length: 0, sha256: Sha256::new(), tree: TreeHasher::new(Vec::new()) };
        Self { dir, slots: Mutex::default(), prefix: Mutex::new(Some(Box::new(prefix))) }
    }

    /// The slot for a part of `size` bytes; `None` if the part needs a file of its own. Blocks.
    pub(super) fn take_slot(self: Arc<Self>, number: u16, size: u64) -> io::Result<Option<Slot>> {
        let mut slots = self.slots.lock();
        if slots.size == 0 && size >= MIN_PART {
            slots.size = size;
        }
        let offset = u64::from(number.saturating_sub(1)).saturating_mul(slots.size);
        let fits = (1..=slots.size).contains(&size) && offset.saturating_add(size) <= MAX_LENGTH;
        if !fits || slots.is_closed || slots.taken.contains_key(&number) {
            return Ok(None);
        }
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(self.dir.join(SHARED))?;
        slots.taken.insert(number, None);
        drop(slots);
        Ok(Some(Slot { assembly: self, number, file, offset, size }))
    }

    /// Makes the payload durable, if `parts` are exactly those in the slots. `None` if they have to be joined. Blocks.
    pub(super) fn finish(&self, shared: &Arc<Shared>, parts: &[StoredPart], booking: Booking) -> io::Result<Option<Stored>> {
        if !self.close_if_filled_with(parts) {
            return Ok(None);
        }
        let mut prefix = self.prefix.lock();
        self.advance(&mut prefix, parts.len());
        let Some(prefix) = prefix.take().filter(|prefix| usize::from(prefix.parts) == parts.len()) else { return Ok(None) };
        let (hash, rest) = prefix.tree.finish()?;
        self.open_tree()?.write_all(&rest)?;
        let link = |name| shared.folder.disk.link(self.dir.join(name));
        // Some file systems have no hard links.
        let (Ok(data), Ok(tree)) = (link(SHARED), link(TREE)) else { return Ok(None) };
        // A part that failed may have left a hole behind the last one.
        data.file.set_length(prefix.length)?;
        let generation = shared.generation();
        let row = shared.place(hash, prefix.length, &data, Some(&tree))?.with(booking);
        upload::queue(shared, row, Sha256Digest(prefix.sha256.finalize().into()), generation).map(Some)
    }

    fn close_if_filled_with(&self, parts: &[StoredPart]) -> bool {
        let mut slots = self.slots.lock();
        let is_filled = parts.first().is_some_and(|first| first.size >= MIN_PART)
            && slots
                .taken
                .iter()
                .map(|(number, part)| (*number, *part))
                .eq(parts.iter().map(|part| (part.number, Some((part.size, part.hash)))));
        slots.is_closed |= is_filled;
        is_filled
    }

    /// Hashes at most `most` further parts. After an error the parts will be joined, which reports a damaged one.
    fn advance(&self, prefix: &mut Option<Box<Prefix>>, most: usize) {
        for _ in 0..most {
            let Some(hashed) = prefix else { return };
            let Some((size, hash)) = self.part_after(hashed) else { return };
            if let Err(error) = self.hash(hashed, size, hash) {
                tracing::debug!(%error, "cannot hash a part of a multipart upload");
                *prefix = None;
            }
        }
    }

    /// The part that follows the prefix without a gap, if it is there.
    fn part_after(&self, prefix: &Prefix) -> Option<(u64, ContentHash)> {
        let slots = self.slots.lock();
        slots.taken.get(&prefix.parts.checked_add(1)?)?.filter(|_| prefix.length == u64::from(prefix.parts) * slots.size)
    }

    fn hash(&self, prefix: &mut Prefix, size: u64, hash: ContentHash) -> io::Result<()> {
        let mut reader = PartReader::open(&self.dir.join(SHARED), prefix.length, size, hash)?;
        let mut tree = BufWriter::with_capacity(64 << 10, self.open_tree()?);
        while let Some(block) = reader.next_block()? {
            prefix.sha256.update(&block);
            prefix.tree.update(&block)?;
            tree.write_all(&std::mem::take(prefix.tree.outboard()))?;
        }
        (prefix.parts, prefix.length) = (prefix.parts + 1, prefix.length + size);
        tree.flush()
    }

    fn open_tree(&self) -> io::Result<File> {
        OpenOptions::new().append(true).create(true).open(self.dir.join(TREE))
    }
}

impl Slot {
    /// Notes that the slot has its part for good.
    pub(super) fn fill(&self, size: u64, hash: ContentHash) {
        self.assembly.slots.lock().taken.insert(self.number, Some((size, hash)));
    }

    /// Does this part's share of the payload's hashes. Blocks.
    pub(super) fn advance_hashes(self) {
        if let Some(mut prefix) = self.assembly.prefix.try_lock_for(MAX_WAIT) {
            self.assembly.advance(&mut prefix, HASHED_PER_PART);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut slots = self.assembly.slots.lock();
        if slots.taken.get(&self.number) == Some(&None) {
            slots.taken.remove(&self.number);
            // No quota counts these bytes. If they cannot be freed, the upload must not leave more of them.
            slots.is_closed |= punch_hole(&self.file, self.offset, self.size).is_err();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt as _, MetadataExt as _};

    use futures_util::{StreamExt as _, TryStreamExt as _, stream};
    use gossip_cdn_protocol::model::bucket::Incarnation;
    use gossip_cdn_protocol::model::object::Object;
    use gossip_cdn_protocol::{Record, WallTime};
    use uuid::Uuid;

    use super::*;
    use crate::Digests;
    use crate::fixture::{Fixture, blob, content, noise, write};
    use crate::{Multipart, PartWriter, Plan};

    /// The size of a part. It ends inside a group.
    const SIZE: usize = (5 << 20) + 1000;

    async fn begin(fixture: &Fixture) -> Multipart {
        let (upload, object) = (fixture.store.multipart(Uuid::from_u128(1)), Object::new("app", "a"));
        let plan = Plan {
            object,
            media_type: "a/b".into(),
            begun: WallTime(1),
            is_undated: false,
            charged_to: None,
            incarnation: Incarnation(1),
            checksum: None,
        };
        upload.begin(plan).await.unwrap();
        upload
    }

    async fn send(upload: &Multipart, number: u16, bytes: &[u8]) -> Box<PartWriter> {
        upload.write_part(number, Some(bytes.len() as u64)).await.unwrap().write(bytes).await.unwrap()
    }

    async fn put(upload: &Multipart, number: u16, bytes: &[u8]) {
        send(upload, number, bytes).await.finish(WallTime(1), Digests::default()).await.unwrap();
    }

    async fn assemble(upload: &Multipart) -> Option<Stored> {
        upload.assemble(upload.parts(0, 99).await.unwrap()).await.unwrap()
    }

    async fn joined(upload: &Multipart) -> io::Result<Vec<u8>> {
        let chunks = stream::iter(upload.parts(0, 99).await?).flat_map(|part| upload.read_part(&part));
        Ok(chunks.try_collect::<Vec<_>>().await?.concat())
    }

    #[tokio::test]
    async fn parts_in_any_order_become_the_payload_in_spite_of_failed_and_repeated_ones() {
        let (fixture, bytes) = (Fixture::new(), noise(3 * SIZE + 77, 1));
        let (upload, parts) = (begin(&fixture).await, Vec::from_iter(bytes.chunks(SIZE)));
        put(&upload, 3, parts[2]).await;
        for failed in [2, 9] {
            drop(send(&upload, failed, &noise(SIZE, 2)).await);
        }
        assert!(upload.dir().join(SHARED).metadata().unwrap().blocks() * 512 < SIZE as u64 * 3 / 2, "failed parts are freed");
        for number in [4, 2, 3, 1] {
            put(&upload, number, parts[usize::from(number) - 1]).await;
        }
        let stored = assemble(&upload).await.unwrap();
        assert_eq!((stored.hash, stored.sha256.0), (ContentHash::of(&bytes), Sha256::digest(&bytes).into()));
        fixture.persist(&[(blob(1), &write(&Record::default(), 1, 5, content(&bytes, None)))]).await;

        // The upload goes on if its completion is refused.
        put(&upload, 5, parts[0]).await;
        assert!(assemble(&upload).await.is_none());
        assert!(joined(&upload).await.unwrap() == [&bytes, parts[0]].concat());
        upload.remove().await.unwrap();
        assert!(fixture.after_a_crash().bytes(stored.hash) == Some(bytes), "this read verifies the tree too");
    }

    #[tokio::test]
    async fn parts_that_miss_their_predicted_places_are_joined() {
        let cases: [&[(u16, usize)]; 5] = [
            &[(1, SIZE), (2, SIZE + 1)],
            &[(1, SIZE), (2, SIZE - 1), (3, 9)],
            &[(1, SIZE), (3, 9)],
            &[(2, 9), (1, SIZE)],
            &[(1, SIZE), (2, 9), (1, SIZE)],
        ];
        for case in cases {
            let (fixture, mut last) = (Fixture::new(), BTreeMap::new());
            let upload = begin(&fixture).await;
            for (seed, &(number, size)) in (1..).zip(case) {
                last.insert(number, noise(size, seed));
                put(&upload, number, &last[&number]).await;
            }
            assert!(assemble(&upload).await.is_none(), "{case:?}");
            assert!(joined(&upload).await.unwrap() == Vec::from_iter(last.into_values()).concat(), "{case:?}");
        }
    }

    #[tokio::test]
    async fn a_part_that_is_damaged_before_its_turn_makes_no_payload() {
        let fixture = Fixture::new();
        let upload = begin(&fixture).await;
        put(&upload, 2, &noise(SIZE, 2)).await;
        OpenOptions::new().write(true).open(upload.dir().join(SHARED)).unwrap().write_all_at(b"rot", SIZE as u64 + 5).unwrap();
        put(&upload, 1, &noise(SIZE, 1)).await;
        assert!(assemble(&upload).await.is_none());
        assert_eq!(joined(&upload).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn a_replaced_part_counts_as_long_as_its_bytes_are_there_and_a_restart_keeps_the_parts() {
        let (fixture, second) = (Fixture::new(), noise(SIZE, 2));
        let upload = begin(&fixture).await;
        for (number, bytes) in [(1, &noise(SIZE, 1)[..]), (2, &second), (1, b"short")] {
            put(&upload, number, bytes).await;
        }
        let restarted = fixture.after_a_crash();
        assert_eq!(restarted.store.unfinished_uploads(), fixture.store.unfinished_uploads());
        assert!(fixture.store.unfinished_uploads().1 > 2 * SIZE as u64);
        assert!(joined(&restarted.store.multipart(upload.id)).await.unwrap() == [b"short", &second[..]].concat());
    }
}
