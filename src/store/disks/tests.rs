//! Tests a store with further disks. Renaming a disk's folder stands for unmounting it: its paths
//! lead nowhere, and its open files still work. A marker that is a named pipe makes it hang.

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

#[tokio::test]
async fn disks_of_unequal_size_fill_evenly_and_no_further_than_their_limits() {
    let machine = Machine::new(&[1, 2, 4]);
    let mut all = Vec::new();
    for seed in 0..35 {
        all.push(machine.put(seed, 100_000).await);
    }
    let listed = machine.listed();
    for (files, share) in listed.iter().zip([5, 10, 20]) {
        assert!(files.abs_diff(share) <= 3, "{listed:?}");
    }
    assert!(machine.fixture.files("blocks").is_empty());
    assert!(
        machine.store().room_for(1_800_000).unwrap()
            && !machine.store().room_for(3_000_000).unwrap()
    );
    let mut upload = machine.store().upload();
    let written = upload.write(noise(3_000_000, 99).into()).await;
    assert_eq!(
        written
            .and(upload.finish().await.map(drop))
            .unwrap_err()
            .kind(),
        io::ErrorKind::StorageFull
    );

    let machine = machine.restarted(&[]).await;
    assert_eq!(
        machine.listed(),
        listed,
        "the data folder remembers the disks"
    );
    assert!(all.iter().all(|bytes| machine.has(bytes)));
}

#[tokio::test]
async fn a_new_fourth_disk_gets_at_most_half_of_the_new_files() {
    let machine = Machine::new(&[16, 16, 16]);
    for seed in 0..24 {
        machine.put(seed, LARGE).await;
    }
    machine.add(3, 16 * MIB).unwrap();
    for seed in 24..224 {
        machine.put(seed, 100_000).await;
    }
    let listed = machine.listed();
    assert!((30..=100).contains(&listed[3]), "{listed:?}");
}

#[test]
fn a_disk_gets_fewer_files_if_it_is_nearly_full_or_busy() {
    let files_of_last = |weights: [u64; 4]| {
        let lots = (0..200).map(|number| LOT_STEP.wrapping_mul(number));
        lots.filter(|lot| draw(Vec::from_iter((0..4).zip(weights)), *lot) == Some(3))
            .count()
    };
    let empty = weight(1000, 1000, 0);
    let nearly_full = weight(1000, 100, 0);
    let busy = weight(1000, 1000, 8);
    for (others, last, files) in [
        (empty, empty, 47..=53),
        (nearly_full, empty, 85..=100),
        (empty, nearly_full, 20..=27),
        (empty, busy, 4..=10),
    ] {
        assert!(files.contains(&files_of_last([others, others, others, last])));
    }
}

#[tokio::test]
async fn the_files_of_an_unmounted_disk_are_missing_until_it_returns_and_nothing_lands_on_its_mount_point()
 {
    let machine = Machine::new(&[64, 64]);
    let all = machine.put_many(4, LARGE).await;
    let (lost, kept): (Vec<_>, Vec<_>) = all.iter().partition(|bytes| {
        machine
            .root(0)
            .join("blocks")
            .join(shelf_and_name(bytes))
            .exists()
    });
    machine.unmount(0);
    machine.rig(FIRST_DISK);
    let later = machine.put(9, LARGE).await;
    eventually("its files are missing", || {
        machine.store().usage().damaged == 2
    })
    .await;
    assert_eq!(machine.states()[0], DiskState::Offline);
    assert!(
        kept.iter().all(|bytes| machine.has(bytes)) && machine.has(&later) && !machine.has(lost[0])
    );

    // One is rebuilt meanwhile, so its old file is no longer needed.
    drop(machine.fixture.upload(lost[0]).await);
    machine.mount(0);
    eventually("they count again", || {
        machine.store().usage().damaged == 0 && machine.found() == 5
    })
    .await;
    assert!(all.iter().all(|bytes| machine.has(bytes)));
}

fn shelf_and_name(bytes: &[u8]) -> String {
    let hash = ContentHash::of(bytes);
    format!("{:02x}/{hash}", hash.0[0])
}

#[tokio::test]
async fn an_upload_moves_to_another_disk_if_its_own_is_unmounted_or_too_small() {
    for (limits, unmounts) in [([64, 64], true), ([3, 64], false)] {
        let machine = Machine::new(&limits[..1]);
        let bytes = noise(5 * LARGE, 1);
        let mut upload = machine.store().upload();
        upload
            .write(bytes[..2 * LARGE].to_vec().into())
            .await
            .unwrap();
        eventually("the upload has begun", || {
            !files(&machine.root(0).join("tmp")).is_empty()
        })
        .await;
        machine.add(1, limits[1] * MIB).unwrap();
        if unmounts {
            machine.unmount(0);
            eventually("the disk is offline", || {
                machine.states()[0] == DiskState::Offline
            })
            .await;
        }
        upload
            .write(bytes[2 * LARGE..].to_vec().into())
            .await
            .unwrap();
        let _stored = upload.finish().await.unwrap();
        machine.name(1, &bytes).await;
        assert!(machine.has(&bytes) && machine.listed() == [0, 1]);
    }
}

#[tokio::test]
async fn an_upload_whose_bytes_have_changed_on_its_disk_is_not_moved() {
    let machine = Machine::new(&[64]);
    let mut upload = machine.store().upload();
    upload.write(noise(3 * LARGE, 1).into()).await.unwrap();
    let written = || {
        files(&machine.root(0).join("tmp"))
            .into_iter()
            .find(|file| file.metadata().unwrap().len() >= 3 * MIB)
    };
    eventually("three blocks are written", || written().is_some()).await;
    fs::write(written().unwrap(), noise(3 << 20, 2)).unwrap();
    machine.add(1, 64 * MIB).unwrap();
    machine.unmount(0);
    assert_eq!(
        upload.finish().await.unwrap_err().kind(),
        io::ErrorKind::ResourceBusy
    );
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_disk_that_hangs_goes_offline_and_frees_those_who_wait_for_it() {
    let machine = Machine::new(&[64]);
    let bytes = machine.put(1, LARGE).await;
    let hanging = [
        machine.root(0).join("blocks").join(shelf_and_name(&bytes)),
        machine.root(0).join("disk.json"),
    ];
    for path in &hanging {
        let pipe = path.with_extension("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        fs::hard_link(path, path.with_extension("real")).unwrap();
        fs::rename(pipe, path).unwrap();
    }
    let store = machine.store().clone();
    assert!(
        store.block(ContentHash::of(&bytes)).unwrap().is_some(),
        "looking it up does not touch the disk"
    );
    let hash = ContentHash::of(&bytes);
    assert_eq!(
        spawn_blocking(move || crate::fixture::bytes(&store, hash))
            .await
            .unwrap(),
        None
    );
    assert!(machine.states() == [DiskState::Offline] && !machine.store().holds(hash).unwrap());
    machine.put(2, 100).await;

    for path in &hanging {
        let _wakes_the_readers = fs::File::options()
            .read(true)
            .write(true)
            .open(path)
            .unwrap();
        fs::rename(path.with_extension("real"), path).unwrap();
    }
    eventually("the file counts again", || machine.has(&bytes)).await;
}

#[tokio::test]
async fn a_transfer_whose_disk_is_unmounted_begins_again_on_another() {
    let holder = Machine::new(&[64]);
    let machine = Machine::new(&[64]);
    let bytes = holder.put(1, LARGE).await;
    let hash = ContentHash::of(&bytes);
    machine.name(1, &bytes).await;
    for is_first in [true, false] {
        let incoming = machine.store().incoming(hash, LARGE as u64).unwrap();
        while let Next::Fetch(part) = incoming.next() {
            let mut encoded = Vec::new();
            assert!(
                holder
                    .store()
                    .encode(hash, part.range(), &mut encoded)
                    .await
                    .unwrap()
            );
            part.receive(crate::fixture::at_once(&encoded))
                .await
                .unwrap();
        }
        if is_first {
            machine.add(1, 64 * MIB).unwrap();
            machine.unmount(0);
            eventually("the disk is offline", || {
                machine.states()[0] == DiskState::Offline
            })
            .await;
        }
        assert_eq!(incoming.finish().await.is_err(), is_first);
    }
    assert!(machine.has(&bytes) && machine.listed() == [0, 1]);
}

#[tokio::test]
async fn the_same_bytes_end_up_on_one_disk_and_a_delete_frees_it() {
    let machine = Machine::new(&[64, 64]);
    let bytes = machine.put(1, LARGE).await;
    for _ in 0..3 {
        drop(machine.fixture.upload(&bytes).await);
    }
    eventually("one file is left", || machine.found() == 1).await;
    assert!(machine.has(&bytes) && machine.listed().iter().sum::<u64>() == 1);
    let record = machine.store().blob(blob(1)).unwrap().unwrap();
    machine
        .fixture
        .persist(&[(blob(1), &write(&record, 1, 9, Content::Tombstone))])
        .await;
    eventually("it is deleted", || {
        machine.found() == 0 && machine.store().usage().disks.is_empty()
    })
    .await;
}

#[tokio::test]
async fn a_disk_is_marked_only_at_the_first_start_or_when_it_is_added_and_then_takes_the_files_of_the_data_folder()
 {
    let machine = Machine::new(&[]);
    let all = machine.put_many(3, LARGE).await;
    let machine = machine.restarted(&[64]).await;
    assert!(machine.states() == [DiskState::Unmarked] && files(machine.mounts.path()).is_empty());
    machine.add(0, 64 * MIB).unwrap();
    eventually("the files have moved", || {
        machine.listed() == [3] && machine.found() == 3
    })
    .await;
    assert!(all.iter().all(|bytes| machine.has(bytes)));
    assert!(machine.add(9, MIB).is_err(), "its folder does not exist");
}

#[tokio::test]
async fn a_disk_is_removed_only_when_its_files_are_on_the_others() {
    let machine = Machine::new(&[4, 4]);
    let all = machine.put_many(6, LARGE).await;
    assert!(
        machine
            .store()
            .remove_disk(&machine.path(0), false)
            .unwrap_err()
            .to_string()
            .contains("has room")
    );
    machine.add(2, 64 * MIB).unwrap();
    eventually("it is removed", || {
        machine.store().remove_disk(&machine.path(0), false).is_ok() && machine.states().len() == 2
    })
    .await;
    assert!(all.iter().all(|bytes| machine.has(bytes)) && files(&machine.path(0)).is_empty());
    assert_eq!(machine.restarted(&[]).await.listed(), [3, 3]);
}

#[tokio::test]
async fn the_last_disk_goes_on_taking_files_if_its_trash_has_nowhere_to_go() {
    let machine = Machine::with_trash(&[LARGE]).await;
    let refusal = machine
        .store()
        .remove_disk(&machine.path(0), false)
        .unwrap_err();
    assert!(refusal.to_string().contains("add a disk first"));
    assert_eq!(machine.states(), [DiskState::Online]);
}

#[tokio::test]
async fn a_removal_moves_the_trash_that_fits_elsewhere_and_gives_up_the_rest() {
    let machine = Machine::with_trash(&[LARGE, 8 * LARGE]).await;
    machine.add(1, 4 * MIB).unwrap();
    eventually("it is removed", || {
        machine
            .store()
            .remove_disk(&machine.path(0), false)
            .unwrap();
        machine.states().len() == 1
    })
    .await;
    assert!(machine.has(&noise(LARGE, 0)));
    assert_eq!(machine.listed(), [1]);
}

#[tokio::test]
async fn disks_are_recognised_after_they_have_swapped_their_paths() {
    let machine = Machine::new(&[8, 16]);
    let all = machine.put_many(3, LARGE).await;
    let (fixture, mounts) = machine.stop().await;
    for (from, to) in [("0", "9"), ("1", "0"), ("9", "1")] {
        fs::rename(mounts.path().join(from), mounts.path().join(to)).unwrap();
    }
    let machine = Machine::start(fixture.reopened(), mounts, &[16, 8]);
    assert!(machine.listed() == [2, 1] && all.iter().all(|bytes| machine.has(bytes)));
}

#[tokio::test]
async fn an_empty_data_folder_deletes_no_file_of_its_disks_until_it_has_taken_them_over() {
    let first = Machine::new(&[64]);
    let all = first.put_many(3, LARGE).await;
    let settings = [setting(&first.mounts, 0, 64 * MIB)];
    let other_key = Options {
        fresh_key: [8; 32],
        ..options()
    };
    assert!(
        Fixture::new()
            .store
            .attach_disks(&settings)
            .unwrap_err()
            .to_string()
            .contains("another node")
    );
    let (_, mounts) = first.stop().await;
    assert!(
        owner_of_disks(&settings).unwrap().is_some()
            && owner_of_disks(&[setting(&mounts, 1, MIB)])
                .unwrap()
                .is_none()
    );

    let stranger = Fixture::with(
        tempfile::tempdir().unwrap(),
        Options {
            cluster: "other".into(),
            ..other_key.clone()
        },
    )
    .unwrap();
    stranger.store.attach_disks(&settings).unwrap();
    assert!(
        stranger.store.disks()[0].state == DiskState::Unmarked
            && stranger
                .store
                .add_disk(&settings[0], Addition::TakeOver)
                .is_err()
    );

    let neighbour = Fixture::with(tempfile::tempdir().unwrap(), other_key.clone()).unwrap();
    for addition in [Addition::Plain, Addition::Replace] {
        let refusal = neighbour
            .store
            .add_disk(&settings[0], addition)
            .unwrap_err();
        assert!(refusal.to_string().contains("another node"));
    }

    let machine = Machine::start(
        Fixture::with(tempfile::tempdir().unwrap(), other_key).unwrap(),
        mounts,
        &[64],
    );
    eventually("it is checked", || {
        machine.store().shared.disks.further()[0]
            .chores
            .lock()
            .is_checked
    })
    .await;
    assert!(machine.store().disks()[0].is_inherited && machine.found() == 3);
    machine.name(0, &all[0]).await;
    let store = machine.store().clone();
    let hash = ContentHash::of(&all[0]);
    assert!(store.adopt(hash).await);
    machine.name(1, &all[1]).await;
    machine.store().on_all_records();
    let twice = machine.put(7, LARGE).await;
    machine.add(1, 64 * MIB).unwrap();
    machine.rig(LAST_DISK);
    drop(machine.fixture.upload(&twice).await);
    let record = machine.store().blob(blob(7)).unwrap().unwrap();
    machine
        .fixture
        .persist(&[(blob(7), &write(&record, 1, 9, Content::Tombstone))])
        .await;
    eventually("its own files are deleted as usual", || {
        machine.found() == 3
    })
    .await;
    assert!(
        machine.store().disks()[0].is_inherited,
        "all open networks look the same"
    );
    machine
        .store()
        .add_disk(&settings[0], Addition::TakeOver)
        .unwrap();
    eventually("only the file without a record is deleted", || {
        machine.found() == 2 && machine.listed() == [2, 0]
    })
    .await;
    assert!(
        machine.has(&all[0]) && machine.has(&all[1]) && !machine.store().disks()[0].is_inherited
    );
}

#[tokio::test]
async fn cache_makes_way_on_the_disk_that_is_short_of_room() {
    let machine = Machine::new(&[4]);
    let all = machine.put_many(3, LARGE).await;
    machine.add(1, 64 * MIB).unwrap();
    machine.rig(LAST_DISK);
    let spared = machine.put(9, LARGE).await;
    let hand_off = |bytes: &Vec<u8>| {
        let names = machine
            .store()
            .names(ContentHash::of(bytes))
            .unwrap()
            .unwrap();
        (
            ContentHash::of(bytes),
            gossip_cdn_protocol::model::layout::retention::KeepingChange::HandOff(
                Piece::Whole,
                names,
            ),
        )
    };
    let persist = gossip_cdn_protocol::Persist {
        keeping: all.iter().chain([&spared]).map(hand_off).collect(),
        ..Default::default()
    };
    machine
        .store()
        .persist(persist)
        .await
        .await
        .unwrap()
        .unwrap();
    assert_eq!(machine.store().usage().cached, 4);
    machine.add(0, 2 * MIB).unwrap();
    machine.store().shared.make_room().await.unwrap();
    assert!(machine.listed() == [1, 1] && machine.has(&spared));
}

#[tokio::test]
async fn a_disk_that_is_away_is_neither_replaced_nor_removed_and_one_that_has_just_returned_is_not_taken_for_empty()
 {
    let machine = Machine::new(&[64, 64]);
    let all = machine.put_many(4, LARGE).await;
    machine.unmount(0);
    eventually("its files are missing", || {
        machine.states()[0] == DiskState::Offline && machine.listed()[0] == 0
    })
    .await;
    let remove = || machine.store().remove_disk(&machine.path(0), false);
    for (result, remedy) in [(machine.add(0, MIB), "--replace"), (remove(), "--force")] {
        assert!(result.unwrap_err().to_string().contains(remedy));
    }

    // Without its turns, the store does not learn of the files that return.
    machine.end_turns().await;
    machine.mount(0);
    let shared = &machine.store().shared;
    eventually("it is online", || {
        shared
            .disks
            .further()
            .iter()
            .for_each(|disk| disk.start_probe(shared.probe_context()));
        machine.states()[0] == DiskState::Online
    })
    .await;
    assert!(remove().is_ok() && machine.states()[0] == DiskState::Emptying && machine.found() == 4);
    let machine = machine.restarted(&[]).await;
    eventually("it is removed", || {
        machine.store().remove_disk(&machine.path(0), false).is_ok() && machine.states().len() == 1
    })
    .await;
    assert!(all.iter().all(|bytes| machine.has(bytes)));
}

#[tokio::test]
async fn a_disk_is_not_emptied_between_its_unmounting_and_the_next_probe() {
    let machine = Machine::new(&[64, 64]);
    machine.put_many(2, LARGE).await;
    machine.end_turns().await;
    machine.unmount(0);
    assert!(
        machine
            .store()
            .remove_disk(&machine.path(0), false)
            .unwrap_err()
            .to_string()
            .contains("--force")
    );
    assert_eq!(machine.store().disks()[0].limit, Some(64 * MIB));
}

#[tokio::test]
async fn with_all_disks_offline_an_upload_may_be_repeated() {
    let machine = Machine::new(&[64]);
    machine.unmount(0);
    eventually("it is offline", || machine.states() == [DiskState::Offline]).await;
    let mut upload = machine.store().upload();
    upload.write(noise(100_000, 1).into()).await.unwrap();
    assert_eq!(
        upload.finish().await.unwrap_err().kind(),
        io::ErrorKind::ResourceBusy
    );
}

#[tokio::test]
async fn a_disk_whose_threads_all_hang_goes_offline_although_its_probes_succeed() {
    let machine = Machine::new(&[64]);
    let disk = machine.store().shared.disks.further().remove(0);
    let gate = Arc::new(std::sync::Barrier::new(disk::WORKERS + 1));
    for _ in 0..disk::WORKERS {
        let gate = Arc::clone(&gate);
        disk.queues
            .as_ref()
            .unwrap()
            .bytes
            .queue(move || _ = gate.wait());
    }
    eventually("it is offline", || !disk.is_online()).await;
    gate.wait();
    eventually("it is back", || disk.is_online()).await;
}

#[tokio::test]
async fn a_shard_counts_again_when_its_disk_returns_and_when_a_new_database_takes_the_disk_over() {
    let machine = Machine::new(&[64]);
    let coded = Coded::small().await;
    coded.give_to(&machine.fixture).await;
    machine.unmount(0);
    eventually("it is lost", || {
        machine.store().usage().lost_shards == 1 && machine.states() != [DiskState::Online]
    })
    .await;
    machine.mount(0);
    eventually("it is back", || coded.is_at(&machine.fixture)).await;

    let (_, mounts) = machine.stop().await;
    let successor = Fixture::with(
        tempfile::tempdir().unwrap(),
        Options {
            fresh_key: [8; 32],
            ..options()
        },
    )
    .unwrap();
    let machine = Machine::start(successor, mounts, &[64]);
    machine.name(1, &coded.bytes).await;
    machine.store().on_all_records();
    machine
        .store()
        .add_disk(&setting(&machine.mounts, 0, 64 * MIB), Addition::TakeOver)
        .unwrap();
    eventually("it is found by its label", || coded.is_at(&machine.fixture)).await;
}

#[tokio::test]
async fn a_disk_that_fails_reads_is_offline_until_it_reads_again_and_loses_nothing() {
    let machine = Machine::new(&[9]);
    let all = machine.put_many(3, LARGE).await;
    let faults = machine.store().shared.disks.further()[0].faults.clone();
    faults.plan(|plan| plan.unreadable = true);
    assert!(!machine.has(&all[0]));
    eventually("it is offline", || {
        machine.states() == [DiskState::Offline] && machine.store().usage().suspects == 3
    })
    .await;
    faults.plan(|plan| plan.unreadable = false);
    eventually("the files that nobody has read count again", || {
        machine.store().usage().suspects == 1
    })
    .await;
    machine.store().suspects_after(None, 9).unwrap()[0]
        .check()
        .await
        .unwrap();
    assert!(all.iter().all(|bytes| machine.has(bytes)));
}

#[tokio::test]
async fn a_disk_that_cannot_be_written_serves_its_files_and_can_be_emptied() {
    let machine = Machine::new(&[9, 9]);
    let mut all = machine.put_many(4, LARGE).await;
    let disk = machine
        .store()
        .shared
        .disks
        .further()
        .into_iter()
        .find(|disk| disk.path == machine.path(0))
        .unwrap();
    disk.faults.plan(|plan| plan.failing = Some((0, u64::MAX)));
    for seed in [4, 5] {
        machine.rig(FIRST_DISK);
        all.push(machine.put(seed, LARGE).await);
    }
    eventually("it is read-only", || {
        machine.states() == [DiskState::ReadOnly, DiskState::Online]
    })
    .await;
    assert!(machine.listed() == [2, 4] && all.iter().all(|bytes| machine.has(bytes)));
    eventually("it is removed", || {
        machine
            .store()
            .remove_disk(&machine.path(0), false)
            .unwrap();
        machine.listed() == [6]
    })
    .await;
    assert!(all.iter().all(|bytes| machine.has(bytes)));
}

#[tokio::test]
async fn a_disk_with_a_suspect_is_not_removed() {
    let machine = Machine::new(&[9]);
    let bytes = machine.put(0, LARGE).await;
    crate::fixture::flip(
        &machine.root(0).join("blocks").join(shelf_and_name(&bytes)),
        5,
    );
    machine.add(1, 9 * MIB).unwrap();
    eventually("the removal is refused", || {
        machine
            .store()
            .remove_disk(&machine.path(0), false)
            .is_err_and(|error| error.to_string().contains("damaged"))
    })
    .await;
    assert_eq!((machine.states().len(), machine.found()), (2, 1));
}
