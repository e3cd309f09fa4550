//! Simulates clients that create, overwrite, delete and restore blobs on random nodes, and records
//! the responses.

mod parts;

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use gossip_cdn_protocol::io::Write;
use gossip_cdn_protocol::model::bucket::{BucketConfig, BucketSettings, Incarnation};
use gossip_cdn_protocol::model::condition::{Change, Condition, Precondition, Tag};
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::version::{Blob, PayloadKind};
use gossip_cdn_protocol::{BlobId, Content, ContentHash, Payload, Record, Sha256Digest, VersionId};
use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use crate::disk::Bytes;

/// The eventual bucket.
const BUCKET: &str = "bucket";
/// The keys that random writes go to, in every bucket.
pub const KEYS: [&str; 3] = ["a", "a/b", "c"];
/// The strong buckets.
pub static STRONG: LazyLock<[Bucket; 2]> = LazyLock::new(|| ["strong", "brief"].map(Bucket::new));

/// The value of a bucket or an upload that exists, in the model of registers.
pub(crate) const EXISTS: ContentHash = ContentHash([0xb0; 32]);

/// The value that content gives its register: the hash of a payload, [`EXISTS`], or none.
pub(crate) fn value_of(content: &Content) -> Option<ContentHash> {
    content
        .payload()
        .map(|payload| payload.hash)
        .or(content.bucket().map(|_| EXISTS))
        .or(content.upload().map(|_| EXISTS))
}

/// The GUID of a key in the eventual bucket. The empty key holds its settings.
pub fn key(name: &str) -> BlobId {
    BlobId::of_key(OwnerId::FOUNDER, BUCKET, name)
}

/// A strong bucket.
#[derive(Debug)]
pub struct Bucket {
    /// Its name.
    pub name: &'static str,
    /// The GUID of its settings.
    pub settings: BlobId,
    /// The GUIDs of its keys.
    pub keys: [BlobId; KEYS.len()],
}

impl Bucket {
    fn new(name: &'static str) -> Self {
        let guid = |key| BlobId::of_key(OwnerId::FOUNDER, name, key);
        Self {
            name,
            settings: guid(""),
            keys: KEYS.map(guid),
        }
    }

    /// The strong bucket that a key or settings belong to.
    pub(crate) fn of(blob: BlobId) -> Option<&'static Self> {
        STRONG
            .iter()
            .find(|bucket| bucket.settings == blob || bucket.keys.contains(&blob))
    }

    /// To make it, unless it exists.
    pub fn make(&self) -> ClientRequest {
        self.make_with(BucketConfig::default())
    }

    /// To make the bucket with these settings, unless it exists.
    pub fn make_with(&self, config: BucketConfig) -> ClientRequest {
        ClientRequest::make(self.name, config)
    }

    /// To remove it, if it is empty.
    pub fn remove(&self) -> ClientRequest {
        let mut wish = self.naming(ClientRequest::delete(self.settings));
        wish.write.condition = Condition(vec![Precondition::BucketIsEmpty(self.name.to_owned())]);
        wish
    }

    /// To store bytes that differ for every `seed` under the key with that number.
    pub fn put(&self, key: usize, seed: u64) -> ClientRequest {
        self.put_sized(key, seed, 1000)
    }

    /// To store `size` bytes that differ for every `seed` under the key with that number.
    pub fn put_sized(&self, key: usize, seed: u64, size: u64) -> ClientRequest {
        ClientRequest::put(Some(self.keys[key]), seed, size).placed(self.name, KEYS[key])
    }

    /// To give the key with that number the bytes of the winner in the record of `blob`; `None` if
    /// that has none.
    pub fn copy(&self, key: usize, blob: BlobId, record: &Record) -> Option<ClientRequest> {
        let mut wish = ClientRequest::of(
            Some(self.keys[key]),
            Change::Put(record.winner()?.content.payload()?.clone()),
            None,
        );
        wish.write.sources = vec![blob];
        Some(wish.placed(self.name, KEYS[key]))
    }

    /// To delete the key with that number.
    pub fn delete(&self, key: usize) -> ClientRequest {
        self.naming(ClientRequest::delete(self.keys[key]))
    }

    fn naming(&self, mut wish: ClientRequest) -> ClientRequest {
        wish.write.bucket = Some(self.name.to_owned());
        wish
    }
}

/// A client's request to a node.
#[derive(Debug, Clone)]
pub struct ClientRequest {
    /// The write.
    pub write: Write,
    pub(crate) bytes: Option<Bytes>,
    /// Whether the node takes the write for an ordered one while its bytes arrive, as if its bucket
    /// had been strong then.
    pub(crate) seems_ordered: bool,
}

impl ClientRequest {
    /// To store `size` bytes that differ for every `seed`, under `blob` or a new GUID.
    pub fn put(blob: Option<BlobId>, seed: u64, size: u64) -> Self {
        let bytes = Bytes { seed, size };
        let payload = Payload {
            hash: bytes.hash(),
            sha256: Some(Sha256Digest(bytes.hash().0)),
            list: Default::default(),
            size,
            media_type: "application/octet-stream".into(),
            kind: PayloadKind::Blob(Blob {
                file_name: seed.is_multiple_of(3).then(|| format!("{seed}.bin")),
                ..Blob::default()
            }),
            encryption: Default::default(),
        };
        Self::of(blob, Change::Put(payload), Some(bytes))
    }

    /// To store `size` bytes that differ for every `seed`, under a key of the eventual bucket.
    pub fn put_key(name: &str, seed: u64, size: u64) -> Self {
        Self::put(Some(key(name)), seed, size).placed(BUCKET, name)
    }

    /// To make the eventual bucket, unless it exists.
    pub fn make_bucket() -> Self {
        Self::make(
            BUCKET,
            BucketConfig {
                is_eventual: true,
                ..BucketConfig::default()
            },
        )
    }

    fn make(name: &str, config: BucketConfig) -> Self {
        let settings = BucketSettings::new(name, Incarnation(1), config);
        Self::of(
            Some(BlobId::of_key(OwnerId::FOUNDER, name, "")),
            Change::Configure(settings.into()),
            None,
        )
        .over(None)
    }

    /// Changes the object that it stores.
    pub fn with_object(mut self, change: impl FnOnce(&mut Object)) -> Self {
        if let Change::Put(payload) = &mut self.write.change
            && let Some(object) = payload.object_mut()
        {
            change(object);
        }
        self
    }

    fn placed(mut self, bucket: &str, name: &str) -> Self {
        if let Change::Put(payload) = &mut self.write.change {
            payload.kind = Object::new(bucket, name).into();
        }
        self
    }

    /// Says that its blob is in the eventual bucket, as a request by key does.
    pub fn in_bucket(mut self) -> Self {
        self.write.bucket = Some(BUCKET.to_owned());
        self
    }

    /// Only if the winner has that payload, or none.
    pub fn over(mut self, expected: Option<ContentHash>) -> Self {
        let precondition = expected.map_or(Precondition::Absent, |hash| {
            Precondition::HasTag(vec![Tag::Content(hash.tag())])
        });
        self.write.condition = Condition(vec![precondition]);
        self
    }

    /// Adds a precondition that holds for all simulated files, so that the log orders the write.
    pub fn conditional(mut self) -> Self {
        let unused = Tag::Content([0; 16]);
        self.write
            .condition
            .0
            .push(Precondition::LacksTag(vec![unused]));
        self
    }

    /// As an attempt of the ordered request with that name.
    pub fn named(mut self, name: &str) -> Self {
        self.write.name = Some(name.to_owned());
        self
    }

    /// The hash of the bytes that it stores.
    pub fn hash(&self) -> Option<ContentHash> {
        self.bytes.map(Bytes::hash)
    }

    /// To delete `blob`.
    pub fn delete(blob: BlobId) -> Self {
        Self::of(Some(blob), Change::Delete, None)
    }

    /// To make a live version of `blob` the only one again.
    pub fn restore(blob: BlobId, version: VersionId) -> Self {
        Self::of(Some(blob), Change::Restore(version), None)
    }

    fn of(blob: Option<BlobId>, change: Change, bytes: Option<Bytes>) -> Self {
        Self {
            write: Write::new(blob, change),
            bytes,
            seems_ordered: false,
        }
    }

    /// Whether a node may perform the write without the log.
    pub(crate) fn is_plain(&self) -> bool {
        let is_eventual = |blob: BlobId| {
            if blob.is_hidden() {
                blob.is_of_plain_upload()
            } else {
                Bucket::of(blob).is_none()
            }
        };
        let write = &self.write;
        write
            .blob
            .is_none_or(|blob| is_eventual(blob) && !write.condition.needs_order())
            && write.sources.iter().all(|it| it.is_of_plain_upload())
    }

    /// To be answered only when it is durable on `copies` nodes, or after `timeout`.
    pub fn copies(mut self, copies: usize, timeout: Duration) -> Self {
        (self.write.copies, self.write.timeout) = (copies, timeout);
        self
    }
}

/// The clients of a network.
#[derive(Debug, Default)]
pub(crate) struct Client {
    blobs: BTreeSet<BlobId>,
    /// Number of the last payload.
    next: u64,
}

/// One write in this many creates a blob. The others go to known blobs, so that writes meet.
const WRITES_PER_BLOB: u64 = 8;

impl Client {
    /// From now on the clients know that blob.
    pub(crate) fn learn(&mut self, blob: BlobId) {
        // `choose` knows the keys that it may write.
        if !blob.is_of_key() && !blob.is_hidden() {
            self.blobs.insert(blob);
        }
    }

    /// A blob to write to; `None` for a new one.
    pub(crate) fn choose(&self, rng: &mut ChaCha8Rng) -> Option<BlobId> {
        if rng.random_ratio(1, 5) {
            return Some(key(KEYS[rng.random_range(0..KEYS.len())]));
        }
        let new = self.blobs.is_empty()
            || rng.random_ratio(1, u32::try_from(WRITES_PER_BLOB).unwrap_or(1));
        if new {
            None
        } else {
            self.blobs
                .iter()
                .nth(rng.random_range(0..self.blobs.len()))
                .copied()
        }
    }

    /// A write to a blob. `record` is what the node that is asked has of it.
    pub(crate) fn request(
        &mut self,
        blob: Option<BlobId>,
        record: &Record,
        rng: &mut ChaCha8Rng,
    ) -> ClientRequest {
        self.next += 1;
        // Now and then the same bytes come again, under any blob, because blocks are shared.
        let seed = if rng.random_ratio(1, 6) {
            rng.random_range(0..self.next)
        } else {
            self.next
        };
        let size = size_of(seed);
        let live: Vec<_> = record
            .versions()
            .iter()
            .filter(|version| version.content.payload().is_some())
            .collect();
        let mut wish = match (blob, rng.random_range(0..10)) {
            (Some(blob), 0..3) => ClientRequest::delete(blob),
            (Some(blob), 3..5) if !live.is_empty() => {
                ClientRequest::restore(blob, live[rng.random_range(0..live.len())].id())
            }
            (blob, _) => ClientRequest::put(blob, seed, size),
        };
        if let Some(name) = KEYS.into_iter().find(|name| blob == Some(key(name))) {
            // Now and then a client writes the GUID of a key without that key.
            wish = match rng.random_range(0..12) {
                0 => wish,
                1 => wish.placed(BUCKET, "another"),
                _ => wish.placed(BUCKET, name).in_bucket(),
            };
            wish.seems_ordered = rng.random_ratio(1, 4);
        }
        wish = match rng.random_range(0..10) {
            0 => wish.over(record.winning_hash()),
            1 => wish.over(None),
            2 => wish.over(Some(ContentHash([7; 32]))),
            _ => wish,
        };
        if rng.random_ratio(1, 4) {
            wish = wish.copies(
                rng.random_range(2..5),
                Duration::from_millis(rng.random_range(100..8000)),
            );
        }
        wish
    }
}

/// The size of the clients' payload with that number.
pub(crate) fn size_of(seed: u64) -> u64 {
    if seed.is_multiple_of(5) {
        1 << 20
    } else {
        100 + seed
    }
}
