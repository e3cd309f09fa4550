//! Multipart uploads: a client sends a payload in parts, in any order, possibly over several days.
//!
//! ```text
//! DIR/uploads/<id>/plan      the bucket, key and headers of the future object, as JSON
//! DIR/uploads/<id>/<number>  the bytes of a part, then its metadata as JSON, then the length of that JSON (8)
//! DIR/uploads/<id>/shared    the bytes of the parts whose place in the object could be predicted ([`assembly`])
//! DIR/uploads/<id>/tree      the Merkle tree of that file
//! ```
//!
//! 1. Each part has one file, which is renamed into place after it and the part's bytes were synced. After a crash, a
//!    part is either complete or absent.
//! 2. Parts are not replicated. Other nodes learn only about the completed object.
//! 3. Reading a part verifies its hash, and ends with an error if the part is corrupt. The JSON has a checksum.
//! 4. Parts count for the node's space, except while they are joined. Otherwise no upload could be larger than half of
//!    the space.

mod assembly;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{Stream, stream};
use gossip_cdn_protocol::model::bucket::Incarnation;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum, ChecksumType};
use gossip_cdn_protocol::{ContentHash, WallTime};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub(super) use self::assembly::Assembly;
use self::assembly::Slot;
use super::bucket_usage::{RECORD_OVERHEAD, Unfinished, record_cost};
use super::disks::file::TempFile;
use super::folder::make_dir;
use super::{Booking, Store, Stored, checked_json};

/// Fewest bytes of a part that is not the last, as in S3.
pub const MIN_PART: u64 = 5 << 20;
/// Bytes that are written or read at once. Clients send some ten parts of each upload at the same time.
const BLOCK: usize = 256 << 10;
/// Longest description of a part, in bytes. It has two hashes and a checksum.
const MAX_DESCRIPTION: usize = 4 << 10;
const PLAN: &str = "plan";
const SHARED: &str = "shared";

/// What a multipart upload will become.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Plan {
    /// Its bucket, key and headers.
    pub object: Object,
    /// Its media type.
    pub media_type: String,
    /// When it began.
    pub begun: WallTime,
    /// Whether the network's time was unknown then, so that [`Self::begun`] may be wrong.
    #[serde(default)]
    pub is_undated: bool,
    /// Whose share of the limit on unfinished uploads it uses; `None` at an open node.
    pub charged_to: Option<ChargedKey>,
    /// Distinguishes its bucket from later buckets of the same name.
    pub incarnation: Incarnation,
    /// The checksum that the object is to get.
    pub checksum: Option<(Algorithm, ChecksumType)>,
}

/// The access key that began a multipart upload.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ChargedKey {
    /// The number of the key.
    pub key: u64,
    /// Whether the client had only a presigned URL.
    pub is_presigned: bool,
}

/// What an S3 client compares with the bytes that it has sent.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Digests {
    /// Their MD5, which is also their entity tag.
    pub md5: [u8; 16],
    /// The checksum that the client asked for.
    pub checksum: Option<Checksum>,
}

/// The description of a part.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredPart {
    /// Its place among the parts.
    pub number: u16,
    /// Its length in bytes.
    pub size: u64,
    /// When it was uploaded.
    pub written: WallTime,
    /// Its MD5 and its checksum.
    pub digests: Digests,
    hash: ContentHash,
    /// Where its bytes begin in the shared file; `None` if they are in its own file.
    offset: Option<u64>,
}

/// The folder of one upload. Methods fail with [`io::ErrorKind::NotFound`] if the upload or the part is not there.
#[derive(Debug, Clone)]
pub struct Multipart {
    store: Store,
    /// Its name.
    pub id: Uuid,
}

/// A part that is arriving. It leaves nothing if it is dropped.
pub struct PartWriter {
    upload: Multipart,
    number: u16,
    file: TempFile,
    /// Takes the bytes in place of `file`.
    slot: Option<Slot>,
    /// Has seen the bytes in the file.
    hasher: blake3::Hasher,
    /// The bytes after those, at most a block.
    collected: Vec<u8>,
    booking: Booking,
}

/// Reads the bytes of a part, and verifies them.
struct PartReader {
    file: File,
    offset: u64,
    size: u64,
    hash: ContentHash,
    hasher: Box<blake3::Hasher>,
}

/// Exempts the parts of an upload from the node's space, until it is dropped.
struct Joining(Multipart);

impl Drop for Joining {
    fn drop(&mut self) {
        self.0.store.shared.unfinished.lock().set_joining(self.0.id, false);
    }
}

impl Store {
    /// The multipart upload of that name, whether it is there or not.
    pub fn multipart(&self, id: Uuid) -> Multipart {
        Multipart { store: self.clone(), id }
    }

    /// All multipart uploads, in no order.
    pub async fn multiparts(&self) -> io::Result<Vec<Multipart>> {
        let dir = self.shared.folder.uploads();
        Ok(blocking(move || names_in(&dir)).await?.into_iter().map(|id| self.multipart(id)).collect())
    }
}

impl Plan {
    /// The bytes that the upload costs before it has any part.
    pub fn cost(&self) -> u64 {
        record_cost(&self.media_type, Some(&self.object))
    }
}

impl Multipart {
    /// Begins the upload, durably.
    pub async fn begin(&self, plan: Plan) -> io::Result<()> {
        let (store, id, dir) = (self.store.clone(), self.id, self.dir());
        blocking(move || {
            store.shared.require_room(0)?;
            let file = store.shared.folder.disk.temporary()?;
            file.file.write_around_cache(0, &checked_json::to_vec(&plan)?)?;
            make_dir(&dir)?;
            file.keep(&dir, PLAN)?;
            store.shared.unfinished.lock().begin(id, plan.object.bucket.clone(), plan.cost());
            store.shared.assemblies.lock().insert(id, Arc::new(Assembly::new(dir)));
            Ok(())
        })
        .await
    }

    /// What it will become.
    pub async fn plan(&self) -> io::Result<Plan> {
        let path = self.dir().join(PLAN);
        blocking(move || checked_json::from_slice(&fs::read(path)?)).await
    }

    /// Whether it began and got its last part before that time. A plan or a part that cannot be read has no date, and
    /// no object can be made from it, so the time of the folder counts then.
    pub async fn is_untouched_since(&self, time: WallTime) -> io::Result<bool> {
        if let Ok(plan) = self.plan().await {
            if plan.begun >= time {
                return Ok(false);
            }
            if let Ok(parts) = self.parts(0, usize::MAX).await {
                return Ok(parts.iter().all(|part| part.written < time));
            }
        }
        let dir = self.dir();
        blocking(move || Ok(dir.metadata()?.modified()? < UNIX_EPOCH + Duration::from_millis(time.0))).await
    }

    /// Begins the part with that number. If its size is announced, it must not get more bytes.
    pub async fn write_part(&self, number: u16, announced: Option<u64>) -> io::Result<Box<PartWriter>> {
        let (store, assembly) = (self.store.clone(), self.assembly());
        let (file, slot) = blocking(move || {
            let slot = assembly.zip(announced).map_or(Ok(None), |(assembly, size)| assembly.take_slot(number, size))?;
            Ok((store.shared.folder.disk.temporary()?, slot))
        })
        .await?;
        let (collected, booking) = (Vec::with_capacity(BLOCK), Booking::new(&self.store.shared));
        Ok(Box::new(PartWriter { upload: self.clone(), number, file, slot, hasher: blake3::Hasher::new(), collected, booking }))
    }

    /// At most `limit` parts after that number, in order.
    pub async fn parts(&self, after: u16, limit: usize) -> io::Result<Vec<StoredPart>> {
        let dir = self.dir();
        blocking(move || {
            let mut numbers: Vec<u16> = names_in(&dir)?;
            numbers.sort_unstable();
            numbers.iter().filter(|number| **number > after).take(limit).map(|number| describe(&dir.join(number.to_string()))).collect()
        })
        .await
    }

    /// The bytes of a part. They end with [`io::ErrorKind::InvalidData`] if they are not those that `part` describes.
    pub fn read_part(&self, part: &StoredPart) -> impl Stream<Item = io::Result<Bytes>> + use<> {
        let StoredPart { number, size, hash, offset, .. } = *part;
        let path = self.dir().join(offset.map_or_else(|| number.to_string(), |_| SHARED.to_owned()));
        stream::try_unfold(None, move |reader| {
            let path = path.clone();
            blocking(move || {
                let mut reader = reader.map_or_else(|| PartReader::open(&path, offset.unwrap_or(0), size, hash), Ok)?;
                Ok(reader.next_block()?.map(|block| (block, Some(reader))))
            })
        })
    }

    /// Makes a durable payload of these parts without copying them. `None` if they are not in their predicted places;
    /// then the caller has to join them.
    pub async fn assemble(&self, parts: Vec<StoredPart>) -> io::Result<Option<Stored>> {
        let Some(assembly) = self.assembly() else { return Ok(None) };
        let (shared, mut booking) = (Arc::clone(&self.store.shared), Booking::new(&self.store.shared));
        booking.extend(parts.iter().map(|part| part.size).sum()).await?;
        blocking(move || assembly.finish(&shared, &parts, booking)).await
    }

    /// Lets the object that is made from the parts use their share of the node's space, until the result is dropped.
    pub fn begin_joining(&self) -> impl Send + use<> {
        self.store.shared.unfinished.lock().set_joining(self.id, true);
        Joining(self.clone())
    }

    /// Stops counting the upload in the usage of the bucket, because the completed object counts instead.
    pub fn mark_completed(&self) {
        self.store.shared.unfinished.lock().clear(self.id);
    }

    /// Removes the upload and its parts.
    pub async fn remove(&self) -> io::Result<()> {
        let (store, id, dir) = (self.store.clone(), self.id, self.dir());
        blocking(move || {
            let removed = store.shared.folder.remove_upload(&dir);
            // A removal that fails halfway has already taken the upload away from its clients.
            if !dir.exists() {
                store.shared.unfinished.lock().remove(id);
                store.shared.assemblies.lock().remove(&id);
            }
            removed
        })
        .await
    }

    fn assembly(&self) -> Option<Arc<Assembly>> {
        self.store.shared.assemblies.lock().get(&self.id).cloned()
    }

    fn dir(&self) -> PathBuf {
        self.store.shared.folder.uploads().join(self.id.to_string())
    }
}

impl PartWriter {
    /// Takes the next bytes. Fails with [`io::ErrorKind::StorageFull`] if there is no room for them.
    pub async fn write(mut self: Box<Self>, mut bytes: &[u8]) -> io::Result<Box<Self>> {
        while let Some((head, rest)) = bytes.split_at_checked(BLOCK - self.collected.len()) {
            self.collected.extend_from_slice(head);
            self.booking.extend(BLOCK as u64).await?;
            self = blocking(move || self.spill().map(|()| self)).await?;
            bytes = rest;
        }
        self.collected.extend_from_slice(bytes);
        Ok(self)
    }

    /// Its place among the parts.
    pub fn number(&self) -> u16 {
        self.number
    }

    /// The number of bytes written so far.
    pub fn size(&self) -> u64 {
        self.hasher.count() + self.collected.len() as u64
    }

    /// Makes the part durable. It replaces an earlier one of its number.
    pub async fn finish(mut self: Box<Self>, written: WallTime, digests: Digests) -> io::Result<()> {
        self.booking.extend(self.collected.len() as u64).await?;
        blocking(move || {
            self.spill()?;
            let Self { upload, number, file, slot, hasher, .. } = *self;
            let (size, hash, offset) = (hasher.count(), ContentHash(hasher.finalize().into()), slot.as_ref().map(|slot| slot.offset));
            let (part, unfinished) = (StoredPart { number, size, written, digests, hash, offset }, &upload.store.shared.unfinished);
            let json = checked_json::to_vec(&part)?;
            file.file.write(part.own_bytes(), &[&json[..], &(json.len() as u64).to_be_bytes()].concat())?;
            if let Some(slot) = &slot {
                slot.file.sync_data()?;
                // From here on a description may name these bytes, even if the next step fails.
                slot.fill(size, hash);
                unfinished.lock().add_shared(upload.id, size);
            }
            file.keep(&upload.dir(), &number.to_string())?;
            unfinished.lock().set(upload.id, number, part.own_bytes() + RECORD_OVERHEAD);
            slot.into_iter().for_each(Slot::advance_hashes);
            Ok(())
        })
        .await
    }

    fn spill(&mut self) -> io::Result<()> {
        let _room = self.upload.store.shared.claim_room(self.collected.len() as u64)?;
        // A part is read again soon, so it goes through the page cache.
        match &self.slot {
            Some(slot) if self.size() > slot.size => return Err(io::Error::other("a part has more bytes than were announced")),
            Some(slot) => slot.file.write_all_at(&self.collected, slot.offset + self.hasher.count())?,
            None => self.file.file.write(self.hasher.count(), &self.collected)?,
        }
        self.hasher.update(&self.collected);
        self.collected.clear();
        Ok(())
    }
}

impl StoredPart {
    /// How many of its bytes are in its own file.
    fn own_bytes(&self) -> u64 {
        if self.offset.is_some() { 0 } else { self.size }
    }
}

impl PartReader {
    fn open(path: &Path, offset: u64, size: u64, hash: ContentHash) -> io::Result<Self> {
        Ok(Self { file: File::open(path)?, offset, size, hash, hasher: Box::default() })
    }

    /// The next bytes; `None` at the end. Fails with [`io::ErrorKind::InvalidData`] instead if they were not the part's.
    fn next_block(&mut self) -> io::Result<Option<Bytes>> {
        let mut block = vec![0; usize::try_from(self.size - self.hasher.count()).unwrap_or(BLOCK).min(BLOCK)];
        if block.is_empty() {
            return if self.hasher.finalize() == self.hash.0 { Ok(None) } else { Err(io::ErrorKind::InvalidData.into()) };
        }
        self.file.read_exact_at(&mut block, self.offset + self.hasher.count())?;
        self.hasher.update(&block);
        Ok(Some(block.into()))
    }
}

/// Counts the uploads in their folder. A plan or a part that cannot be read is skipped, because no object can be made
/// from it.
pub(super) fn count_unfinished(uploads: &Path) -> io::Result<Unfinished> {
    let mut unfinished = Unfinished::default();
    for id in names_in::<Uuid>(uploads)? {
        let dir = uploads.join(id.to_string());
        let Some(plan) = fs::read(dir.join(PLAN)).ok().and_then(|json| checked_json::from_slice::<Plan>(&json).ok()) else { continue };
        unfinished.begin(id, plan.object.bucket.clone(), plan.cost());
        // The shared file has holes where parts are missing.
        unfinished.add_shared(id, dir.join(SHARED).metadata().map_or(0, |shared| shared.len().min(shared.blocks() * 512)));
        for part in names_in::<u16>(&dir)?.into_iter().filter_map(|number| describe(&dir.join(number.to_string())).ok()) {
            unfinished.set(id, part.number, part.own_bytes() + RECORD_OVERHEAD);
        }
    }
    Ok(unfinished)
}

/// Reads the description at the end of a part's file.
fn describe(path: &Path) -> io::Result<StoredPart> {
    let (file, mut length) = (File::open(path)?, [0; 8]);
    let end = file.metadata()?.len().saturating_sub(8);
    file.read_exact_at(&mut length, end)?;
    let length = u64::from_be_bytes(length);
    let mut json = vec![0; usize::try_from(length).unwrap_or(usize::MAX).min(MAX_DESCRIPTION)];
    file.read_exact_at(&mut json, end.saturating_sub(length))?;
    checked_json::from_slice(&json)
}

/// The names in a folder that are a `T`.
fn names_in<T: std::str::FromStr>(dir: &Path) -> io::Result<Vec<T>> {
    fs::read_dir(dir)?.filter_map(|entry| entry.map(|entry| entry.file_name().to_str()?.parse().ok()).transpose()).collect()
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
