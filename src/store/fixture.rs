//! Test fixtures. Each test store has its own temporary folder and its own writer thread.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use gossip_cdn_platform::threads::Thread;
use gossip_cdn_protocol::io::RecordChange;
use gossip_cdn_protocol::model::item::ItemHasher;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::trash::{TrashEntry, TrashPath};
use gossip_cdn_protocol::model::version::{Blob, PayloadKind};
use gossip_cdn_protocol::wire::{TrashAnswer, TrashRequest};
use gossip_cdn_protocol::{
    BlobId, Content, ContentHash, NodeId, Payload, Persist, Record, Sha256Digest, Stamp,
    StoreError, Version,
};
use proptest::test_runner::{Config, FileFailurePersistence};
use tempfile::TempDir;
use tokio::sync::oneshot;
use uuid::Uuid;

use super::{OpenError, Options, Store, Stored, Writer};

pub(super) const CLUSTER: &str = "test";

pub(super) fn options() -> Options {
    Options::small(CLUSTER, [7; 32])
}

/// The configuration of a property test. Seeds that failed are saved inside this crate; the default
/// is beside it.
pub(super) fn cases(cases: u32) -> Config {
    Config {
        cases,
        ..Config::with_failure_persistence(FileFailurePersistence::SourceParallel(
            "store/proptest-regressions",
        ))
    }
}

/// A store whose writer runs until the fixture is dropped.
pub(super) struct Fixture {
    pub(super) store: Store,
    writer: Option<Thread<Result<(), StoreError>>>,
    dir: Option<TempDir>,
}

impl Fixture {
    pub(super) fn new() -> Self {
        Self::at(tempfile::tempdir().unwrap()).unwrap()
    }

    pub(super) fn at(dir: TempDir) -> Result<Self, OpenError> {
        Self::with(dir, options())
    }

    pub(super) fn with(dir: TempDir, options: Options) -> Result<Self, OpenError> {
        let (store, writer) = Store::open(dir.path(), options)?;
        Ok(Self {
            store,
            writer: Some(start(writer)),
            dir: Some(dir),
        })
    }

    /// Opens a copy of the folder, as a power cut at this moment would leave it.
    pub(super) fn after_a_crash(&self) -> Self {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(self.dir(), copy.path());
        Self::at(copy).unwrap()
    }

    /// Closes the store and opens it again.
    pub(super) fn reopened(mut self) -> Self {
        self.stop().unwrap();
        let dir = self.dir.take().unwrap();
        drop(self);
        Self::at(dir).unwrap()
    }

    pub(super) fn stop(&mut self) -> Result<(), StoreError> {
        self.store.close();
        self.writer
            .take()
            .map_or(Ok(()), |writer| writer.join().unwrap())
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.as_ref().unwrap().path()
    }

    /// Uploads `bytes` in pieces.
    pub(super) async fn upload(&self, bytes: &[u8]) -> Stored {
        let mut upload = self.store.upload();
        for piece in bytes.chunks(100_001) {
            upload.write(Bytes::copy_from_slice(piece)).await.unwrap();
        }
        upload.finish().await.unwrap()
    }

    /// Persists records. They are on disk when this returns.
    pub(super) async fn persist(&self, records: &[(BlobId, &Record)]) {
        self.store
            .persist(persist(records))
            .await
            .await
            .unwrap()
            .unwrap();
    }

    /// Waits until everything queued before is committed and its files are unlinked.
    pub(super) async fn drain(&self) {
        // The writer takes the second change only when it is done with the first.
        self.persist(&[]).await;
        self.persist(&[]).await;
    }

    /// Puts everything but one small row into the tables: a change longer than half of the journal
    /// does not fit into it.
    pub(super) async fn fill_tables(&self) {
        for contacts in [vec!["a".repeat(super::journal::CAPACITY / 2)], vec![]] {
            let change = Persist {
                contacts: Some(contacts),
                ..persist(&[])
            };
            self.store.persist(change).await.await.unwrap().unwrap();
        }
    }

    /// Makes a call about the trash as the founder.
    pub(super) async fn ask(&self, request: TrashRequest) -> TrashAnswer {
        self.store
            .answer_about_trash(OwnerId::FOUNDER, request, None)
            .await
            .unwrap()
    }

    /// Lists the first page of the trash.
    pub(super) async fn trash(&self) -> Vec<TrashEntry> {
        let path = TrashPath::Everything;
        self.ask(TrashRequest::List { path, from: None })
            .await
            .entries
    }

    /// The files below a folder of the store.
    pub(super) fn files(&self, folder: &str) -> Vec<PathBuf> {
        files(&self.dir().join(folder))
    }

    pub(super) fn bytes(&self, hash: ContentHash) -> Option<Vec<u8>> {
        bytes(&self.store, hash)
    }
}

impl Store {
    /// Queues a change, and waits for room.
    pub(crate) async fn persist(
        &self,
        persist: Persist,
    ) -> oneshot::Receiver<Result<(), StoreError>> {
        let (reply, durable) = oneshot::channel();
        self.clone().room().await.persist(persist, reply);
        durable
    }
}

impl crate::Snapshot {
    /// Appends the whole dump to `sink`. It is read row by row, and must equal a reading at once.
    #[expect(clippy::panic_in_result_fn, reason = "in a test a panic is the answer")]
    pub(crate) fn dump(&self, sink: &mut Vec<u8>) -> Result<(), StoreError> {
        let mut cursor = crate::DumpCursor::default();
        let mut dump = Vec::new();
        while !cursor.is_at_end() {
            dump.extend(self.read_dump(&mut cursor, 1)?);
        }
        assert!(dump == self.read_dump(&mut crate::DumpCursor::default(), usize::MAX)?);
        sink.extend(dump);
        Ok(())
    }
}

/// Runs a read to its end on a thread of its own, for helpers of tests that cannot await.
pub(super) fn finish<T: Send>(read: impl Future<Output = T> + Send) -> T {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.unwrap().block_on(read)
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}

/// Returns a body from a peer that arrives in one chunk.
pub(super) fn at_once(body: &[u8]) -> impl futures_util::Stream<Item = Bytes> + use<> {
    futures_util::stream::iter([Bytes::copy_from_slice(body)])
}

/// A block, if it is here and whole.
pub(super) fn bytes(store: &Store, hash: ContentHash) -> Option<Vec<u8>> {
    match store.block(hash).unwrap()? {
        super::BlockReader::Inline(bytes) => Some(bytes.to_vec()),
        super::BlockReader::File(file) => {
            match finish(file.read(0, usize::try_from(file.size()).unwrap())) {
                Ok(bytes) => Some(bytes.to_vec()),
                Err(super::ReadError::Damaged) => None,
                Err(super::ReadError::Local(error)) => panic!("{error}"),
            }
        }
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        assert!(
            self.stop().is_ok() || std::thread::panicking(),
            "the writer ended with an error"
        );
    }
}

/// Runs the writer on a thread that a destructor can join.
pub(super) fn start(writer: Writer) -> Thread<Result<(), StoreError>> {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.unwrap().block_on(writer.run())
    };
    Thread::start("store-writer", run).unwrap()
}

/// The files below a folder, in order.
pub(super) fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = walkdir::WalkDir::new(folder).sort_by_file_name();
    entries
        .into_iter()
        .map(Result::unwrap)
        .filter(|entry| entry.file_type().is_file())
        .map(walkdir::DirEntry::into_path)
        .collect()
}

pub(super) fn copy_dir(from: &Path, to: &Path) {
    for entry in walkdir::WalkDir::new(from).min_depth(1) {
        let entry = entry.unwrap();
        let target = to.join(entry.path().strip_prefix(from).unwrap());
        if entry.file_type().is_dir() {
            std::fs::create_dir(target).unwrap();
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Flips a bit of a file.
pub(super) fn flip(path: &Path, offset: u64) {
    let file = std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
}

/// Returns `size` bytes that do not repeat from group to group.
pub(super) fn noise(size: usize, seed: u8) -> Vec<u8> {
    let mut bytes = vec![0; size];
    blake3::Hasher::new()
        .update(&[seed])
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

pub(super) fn blob(n: u128) -> BlobId {
    BlobId(Uuid::from_u128(n))
}

pub(super) fn node(n: u8) -> NodeId {
    NodeId::from_public_key(&[n; 32])
}

/// The content of a version with those bytes.
pub(super) fn content(bytes: &[u8], name: Option<&str>) -> Content {
    Content::Payload(Payload {
        hash: ContentHash::of(bytes),
        sha256: Some(Sha256Digest([0; 32])),
        list: Default::default(),
        size: bytes.len() as u64,
        media_type: "text/plain".into(),
        kind: PayloadKind::Blob(Blob {
            file_name: name.map(Into::into),
            ..Blob::default()
        }),
        encryption: Default::default(),
    })
}

/// A write by node `writer` at `stamp` that has seen `record`.
pub(super) fn write(record: &Record, writer: u8, stamp: u64, content: Content) -> Record {
    let mut clock = record.join();
    let stamp = Stamp(stamp.max(clock.greatest().0 + 1));
    clock.include(node(writer), stamp);
    let mut record = record.clone();
    record.insert(Version::new(stamp, node(writer), content, clock));
    record
}

pub(super) fn persist(records: &[(BlobId, &Record)]) -> Persist {
    let hasher = ItemHasher::new(CLUSTER);
    let change = |(blob, record): &(BlobId, &Record)| RecordChange {
        key: hasher.key(*blob),
        record: (*record).clone(),
        state: hasher.state(record),
    };
    Persist {
        records: records.iter().map(change).collect(),
        ..Persist::default()
    }
}
