//! Tests a store with further disks. Renaming a disk's folder stands for unmounting it: its paths
//! lead nowhere, and its open files still work. A marker that is a named pipe makes it hang.

mod failures;
mod filling;
mod ownership;
mod removal;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::trash::TrashPeriod;
use gossip_cdn_protocol::{BlobId, Content, ContentHash, Record, Stamp, Store as _, WallTime};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use super::*;
use crate::fixture::{Fixture, blob, content, files, noise, options, write};
use crate::shards::tests::Coded;
use crate::{Next, Options};

const MIB: u64 = 1 << 20;
/// The size of a block that has a tree.
const LARGE: usize = (1 << 20) + 5;
/// The lots that fall on the first disk and on the last one, whatever their weights are.
const FIRST_DISK: u64 = 0;
const LAST_DISK: u64 = u64::MAX;

/// A store, and the folders of its disks.
struct Machine {
    fixture: Fixture,
    watching: JoinHandle<()>,
    mounts: Arc<TempDir>,
}

async fn eventually(what: &str, mut claim: impl FnMut() -> bool) {
    for _ in 0..3000 {
        if claim() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("not within 30 s: {what}");
}

/// Folders with the names `0`, `1` and so on.
fn mounts(count: usize) -> Arc<TempDir> {
    let mounts = tempfile::tempdir().unwrap();
    (0..count).for_each(|number| fs::create_dir(mounts.path().join(number.to_string())).unwrap());
    Arc::new(mounts)
}

fn setting(mounts: &TempDir, number: usize, limit: u64) -> DiskSetting {
    DiskSetting {
        path: mounts.path().join(number.to_string()),
        limit: Some(limit),
    }
}

impl Machine {
    /// A new store whose disks have these limits in MiB.
    fn new(limits: &[u64]) -> Self {
        Self::start(Fixture::new(), mounts(4), limits)
    }

    /// A new store with one disk, which has nothing but the trashed files of these `sizes`.
    async fn with_trash(sizes: &[usize]) -> Self {
        let options = Options {
            trash: TrashPeriod::USUAL,
            ..options()
        };
        let fixture = Fixture::with(tempfile::tempdir().unwrap(), options).unwrap();
        let machine = Self::start(fixture, mounts(2), &[64]);
        machine
            .store()
            .tidy_trash(0, Some(WallTime(100)))
            .await
            .unwrap();

        let mut records = Vec::new();
        for (seed, size) in (0..u8::MAX).zip(sizes) {
            let id = BlobId::random(OwnerId::FOUNDER, [seed; 16]);
            let bytes = noise(*size, seed);
            let _stored = machine.fixture.upload(&bytes).await;
            let record = write(
                &Record::default(),
                1,
                Stamp::at(WallTime(10)).0,
                content(&bytes, None),
            );
            machine.fixture.persist(&[(id, &record)]).await;
            records.push((id, record));
        }
        for (id, record) in records {
            let deleted = write(&record, 1, Stamp::at(WallTime(20)).0, Content::Tombstone);
            machine.fixture.persist(&[(id, &deleted)]).await;
        }
        eventually("all files are trash", || {
            let usage = machine.store().disks()[0].usage;
            usage.bytes > 0 && usage.trashed_bytes == usage.bytes
        })
        .await;
        machine
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "a test has no daemon to run its jobs"
    )]
    fn start(fixture: Fixture, mounts: Arc<TempDir>, limits: &[u64]) -> Self {
        let settings = Vec::from_iter(
            limits
                .iter()
                .enumerate()
                .map(|(number, limit)| setting(&mounts, number, limit * MIB)),
        );
        fixture.store.attach_disks(&settings).unwrap();
        Self {
            watching: tokio::spawn(fixture.store.clone().watch_disks()),
            fixture,
            mounts,
        }
    }

    /// Ends the background work, and waits until nothing but the fixture uses the store or its
    /// disks.
    async fn stop(self) -> (Fixture, Arc<TempDir>) {
        self.end_turns().await;
        let disks = std::mem::take(&mut *self.store().shared.disks.further.write());
        for disk in disks {
            eventually("the disk is idle", || Arc::strong_count(&disk) == 1).await;
        }
        (self.fixture, self.mounts)
    }

    async fn end_turns(&self) {
        self.watching.abort();
        // The writer has two.
        eventually("the turns have ended", || {
            Arc::strong_count(&self.store().shared) == 3
        })
        .await;
    }

    async fn restarted(self, limits: &[u64]) -> Self {
        let (fixture, mounts) = self.stop().await;
        Self::start(fixture.reopened(), mounts, limits)
    }

    fn store(&self) -> &Store {
        &self.fixture.store
    }

    fn path(&self, number: usize) -> PathBuf {
        self.mounts.path().join(number.to_string())
    }

    fn root(&self, number: usize) -> PathBuf {
        fs::read_dir(self.path(number))
            .unwrap()
            .next()
            .unwrap()
            .unwrap()
            .path()
    }

    /// Leaves an empty mount point.
    fn unmount(&self, number: usize) {
        fs::rename(self.path(number), self.path(number).with_extension("away")).unwrap();
        fs::create_dir(self.path(number)).unwrap();
    }

    /// Fails if anything has landed on the mount point.
    fn mount(&self, number: usize) {
        fs::rename(self.path(number).with_extension("away"), self.path(number)).unwrap();
    }

    fn add(&self, number: usize, limit: u64) -> Result<(), DiskError> {
        self.store()
            .add_disk(&setting(&self.mounts, number, limit), Addition::Plain)
    }

    async fn name(&self, seed: u8, bytes: &[u8]) {
        self.fixture
            .persist(&[(
                blob(seed.into()),
                &write(&Record::default(), 1, 5, content(bytes, None)),
            )])
            .await;
    }

    async fn put(&self, seed: u8, size: usize) -> Vec<u8> {
        let bytes = noise(size, seed);
        let _stored = self.fixture.upload(&bytes).await;
        self.name(seed, &bytes).await;
        bytes
    }

    /// Makes the next file draw that lot, among the disks in the order of their paths.
    fn rig(&self, lot: u64) {
        let disks = &self.store().shared.disks;
        disks.further.write().sort_by_key(|disk| disk.path.clone());
        disks.next_lot.store(lot, Ordering::Relaxed);
    }

    /// Stores files on the last disk and on the first one in turn.
    async fn put_many(&self, count: u8, size: usize) -> Vec<Vec<u8>> {
        let mut all = Vec::new();
        for (seed, lot) in (0..count).zip([LAST_DISK, FIRST_DISK].into_iter().cycle()) {
            self.rig(lot);
            all.push(self.put(seed, size).await);
        }
        all
    }

    fn has(&self, bytes: &[u8]) -> bool {
        self.fixture.bytes(ContentHash::of(bytes)).as_deref() == Some(bytes)
    }

    fn states(&self) -> Vec<DiskState> {
        self.store().disks().iter().map(|disk| disk.state).collect()
    }

    /// How many blocks the database lists on each disk.
    fn listed(&self) -> Vec<u64> {
        self.store()
            .disks()
            .iter()
            .map(|disk| disk.usage.files)
            .collect()
    }

    /// How many block files all disks and the data folder really have.
    fn found(&self) -> usize {
        let is_block = |path: &&PathBuf| path.file_name().unwrap().len() == 64;
        [self.mounts.path(), self.fixture.dir()]
            .map(|dir: &Path| files(dir).iter().filter(is_block).count())
            .iter()
            .sum()
    }
}

fn shelf_and_name(bytes: &[u8]) -> String {
    let hash = ContentHash::of(bytes);
    format!("{:02x}/{hash}", hash.0[0])
}
