//! Multipart uploads: a client sends a payload in parts, in any order, possibly over several days.
//!
//! ```text
//! DIR/uploads/<id>/plan      the bucket, key and headers of the future object, as JSON
//! DIR/uploads/<id>/<number>  the bytes of a part, then its metadata as JSON, then the length of that JSON (8)
//! ```
//!
//! 1. Each part is one file, which is renamed into place after fsync. After a crash, a part is either complete or
//!    absent.
//! 2. Parts are not replicated. Other nodes learn only about the completed object.
//! 3. Reading a part verifies its hash, and ends with an error if the part is corrupt.
//! 4. Parts count for the node's space, except while they are joined. Otherwise no upload could be larger than half of
//!    the space.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::{Stream, stream};
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::{ContentHash, Stamp, WallTime};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::bucket_usage::{RECORD_OVERHEAD, Unfinished, record_cost};
use super::folder::{TempFile, make_dir};
use super::{Booking, Store};

/// Bytes that are written or read at once. Clients send some ten parts of each upload at the same time.
const BLOCK: usize = 256 << 10;
/// Longest description of a part, in bytes. It has two hashes and a checksum.
const MAX_DESCRIPTION: usize = 4 << 10;
const PLAN: &str = "plan";

/// What a multipart upload will become.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Plan {
    /// Its bucket, key and headers.
    pub object: Object,
    /// Its media type.
    pub media_type: String,
    /// When it began.
    pub begun: WallTime,
    /// Whose share of the limit on unfinished uploads it uses; `None` at an open node.
    #[serde(default)]
    pub charged_to: Option<ChargedKey>,
    /// Distinguishes its bucket from later buckets of the same name.
    #[serde(default)]
    pub incarnation: Stamp,
}

/// The access key that began a multipart upload.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ChargedKey {
    /// The number of the key.
    pub key: u64,
    /// Whether the client had only a presigned URL.
    pub is_presigned: bool,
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
    /// Its entity tag and checksum, as in [`Object::system_metadata`].
    #[serde(rename = "facts")]
    pub system_metadata: BTreeMap<String, String>,
    hash: ContentHash,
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
    file: TempFile,
    /// Has seen the bytes in the file.
    hasher: blake3::Hasher,
    /// The bytes after those, at most a block.
    collected: Vec<u8>,
    booking: Booking,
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
            let file = store.shared.folder.temporary()?;
            store.shared.folder.write(&file, 0, &serde_json::to_vec(&plan)?)?;
            make_dir(&dir)?;
            file.keep(&dir, PLAN)?;
            store.shared.unfinished.lock().begin(id, plan.object.bucket.clone(), plan.cost());
            Ok(())
        })
        .await
    }

    /// What it will become.
    pub async fn plan(&self) -> io::Result<Plan> {
        let path = self.dir().join(PLAN);
        blocking(move || Ok(serde_json::from_slice(&fs::read(path)?)?)).await
    }

    /// When it began or last got a part, by the clock of the file system.
    pub async fn touched(&self) -> io::Result<std::time::SystemTime> {
        let dir = self.dir();
        blocking(move || dir.metadata()?.modified()).await
    }

    /// Begins a part.
    pub async fn write_part(&self) -> io::Result<Box<PartWriter>> {
        let store = self.store.clone();
        let file = blocking(move || store.shared.folder.temporary()).await?;
        let (collected, booking) = (Vec::with_capacity(BLOCK), Booking::new(&self.store.shared));
        Ok(Box::new(PartWriter { upload: self.clone(), file, hasher: blake3::Hasher::new(), collected, booking }))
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
        let (path, size, hash) = (self.dir().join(part.number.to_string()), part.size, part.hash);
        stream::try_unfold((None, Box::new(blake3::Hasher::new())), move |(file, mut hasher)| {
            let path = path.clone();
            blocking(move || {
                let mut block = vec![0; usize::try_from(size - hasher.count()).unwrap_or(BLOCK).min(BLOCK)];
                if block.is_empty() {
                    return if hasher.finalize() == hash.0 { Ok(None) } else { Err(io::ErrorKind::InvalidData.into()) };
                }
                let file = file.map_or_else(|| File::open(path), Ok)?;
                file.read_exact_at(&mut block, hasher.count())?;
                hasher.update(&block);
                Ok(Some((Bytes::from(block), (Some(file), hasher))))
            })
        })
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
            }
            removed
        })
        .await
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

    /// The number of bytes written so far.
    pub fn size(&self) -> u64 {
        self.hasher.count() + self.collected.len() as u64
    }

    /// Makes the part durable. It replaces an earlier one of that number.
    pub async fn finish(mut self: Box<Self>, number: u16, written: WallTime, system_metadata: BTreeMap<String, String>) -> io::Result<()> {
        self.booking.extend(self.collected.len() as u64).await?;
        blocking(move || {
            self.spill()?;
            let (size, hash) = (self.hasher.count(), ContentHash(self.hasher.finalize().into()));
            let json = serde_json::to_vec(&StoredPart { number, size, written, system_metadata, hash })?;
            self.file.file.write_all_at(&[&json[..], &(json.len() as u64).to_be_bytes()].concat(), size)?;
            self.file.keep(&self.upload.dir(), &number.to_string())?;
            self.upload.store.shared.unfinished.lock().set(self.upload.id, number, size + RECORD_OVERHEAD);
            Ok(())
        })
        .await
    }

    fn spill(&mut self) -> io::Result<()> {
        let _room = self.upload.store.shared.claim_room(self.collected.len() as u64)?;
        // A part is read again soon, so it goes through the page cache.
        self.file.file.write_all_at(&self.collected, self.hasher.count())?;
        self.hasher.update(&self.collected);
        self.collected.clear();
        Ok(())
    }
}

/// Counts the uploads in their folder. A plan or a part that cannot be read is skipped, because no object can be made
/// from it.
pub(super) fn count_unfinished(uploads: &Path) -> io::Result<Unfinished> {
    let mut unfinished = Unfinished::default();
    for id in names_in::<Uuid>(uploads)? {
        let dir = uploads.join(id.to_string());
        let Some(plan) = fs::read(dir.join(PLAN)).ok().and_then(|json| serde_json::from_slice::<Plan>(&json).ok()) else { continue };
        unfinished.begin(id, plan.object.bucket.clone(), plan.cost());
        for part in names_in::<u16>(&dir)?.into_iter().filter_map(|number| describe(&dir.join(number.to_string())).ok()) {
            unfinished.set(id, part.number, part.size + RECORD_OVERHEAD);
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
    Ok(serde_json::from_slice(&json)?)
}

/// The names in a folder that are a `T`.
fn names_in<T: std::str::FromStr>(dir: &Path) -> io::Result<Vec<T>> {
    fs::read_dir(dir)?.filter_map(|entry| entry.map(|entry| entry.file_name().to_str()?.parse().ok()).transpose()).collect()
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
