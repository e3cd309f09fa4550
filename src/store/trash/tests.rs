//! Tests what enters the trash of one store, and when it leaves.

use std::io::ErrorKind;

use gossip_cdn_protocol::model::owner::system::SystemRecord;
use gossip_cdn_protocol::model::trash::{Emptying, Emptyings, TrashHold, TrashPath};
use gossip_cdn_protocol::{BlobId, Content, ContentHash, Record, Stamp, Store as _};
use uuid::Uuid;

use super::*;
use crate::fixture::{CLUSTER, Fixture, blob, content, noise, options, write};
use crate::shards::tests::Coded;
use crate::{Options, Restoration, Staging};

/// The size of each file.
const SIZE: u64 = 100_000;
const DAY: u64 = 86_400;
const GUEST: OwnerId = OwnerId(7);

fn bytes(seed: u8) -> Vec<u8> {
    noise(SIZE.try_into().unwrap(), seed)
}

fn hash(seed: u8) -> ContentHash {
    ContentHash::of(&bytes(seed))
}

fn file(number: u8) -> BlobId {
    BlobId::random(OwnerId::FOUNDER, [number; 16])
}

impl Fixture {
    /// Opens a store with the usual trash, and with room for so many `files`.
    async fn with_room_for(files: u64) -> Self {
        let options = Options {
            trash: TrashPeriod::USUAL,
            space: Some(files * SIZE),
            ..options()
        };
        let fixture = Self::with(tempfile::tempdir().unwrap(), options).unwrap();
        fixture.run_for(0).await;
        fixture
    }

    async fn write_at(&self, millis: u64, blob: BlobId, content: Content) {
        let old = self.store.blob(blob).unwrap().unwrap_or_default();
        let new = write(&old, 1, Stamp::at(WallTime(millis)).0, content);
        self.persist(&[(blob, &new)]).await;
    }

    async fn put(&self, blob: BlobId, seed: u8) {
        let _stored = self.upload(&bytes(seed)).await;
        self.write_at(10, blob, content(&bytes(seed), None)).await;
    }

    async fn delete(&self, blob: BlobId) {
        self.write_at(20, blob, Content::Tombstone).await;
    }

    /// Uploads the files with these seeds for `owner`, and then deletes them in their order.
    async fn discard(&self, owner: OwnerId, seeds: std::ops::Range<u8>) {
        for seed in seeds.clone() {
            self.put(BlobId::random(owner, [seed; 16]), seed).await;
        }
        for seed in seeds {
            self.delete(BlobId::random(owner, [seed; 16])).await;
        }
    }

    /// Empties the whole trash of `owner` as of the time 30.
    async fn empty(&self, owner: OwnerId) {
        let emptying = Emptying {
            time: WallTime(30),
            path: TrashPath::Everything,
        };
        let record = SystemRecord::Emptyings(Emptyings([emptying].into()));
        self.write_at(30, Emptyings::blob(owner), Content::System(record.into()))
            .await;
    }

    /// Lets so many `seconds` of running time pass, at the network's time 100.
    async fn run_for(&self, seconds: u64) {
        self.store
            .tidy_trash(seconds, Some(WallTime(100)))
            .await
            .unwrap();
    }

    async fn hold(&self, hold: TrashHold) {
        self.ask(TrashRequest::Hold(Uuid::nil(), hold)).await;
    }

    /// Returns the seeds below `end` whose bytes are here.
    fn seeds(&self, end: u8) -> Vec<u8> {
        (0..end)
            .filter(|seed| self.bytes(hash(*seed)).is_some())
            .collect()
    }

    fn assert_no_trash(&self) {
        let usage = TrashUsage {
            serial: 0,
            pushed_out: Vec::new(),
            clock: 0,
            ..self.store.usage().trash
        };
        assert_eq!(usage, TrashUsage::default());
    }
}

#[tokio::test]
async fn a_deleted_file_stays_for_seven_days_of_running_time_even_across_a_crash() {
    let fixture = Fixture::with_room_for(100).await;
    fixture.discard(OwnerId::FOUNDER, 0..1).await;
    assert_eq!(fixture.store.space().room, 100 * SIZE);
    assert!(!fixture.store.copy(hash(0)).unwrap().unwrap().is_kept);
    fixture.run_for(7 * DAY - 1).await;

    let fixture = fixture.after_a_crash();
    fixture
        .store
        .tidy_trash(0, Some(WallTime(u64::MAX)))
        .await
        .unwrap();
    assert_eq!(fixture.trash().await[0].removed, Some(WallTime(20)));
    assert_eq!(fixture.seeds(1), [0]);
    fixture.run_for(1).await;
    assert!(fixture.files("blocks").is_empty());
    fixture.assert_no_trash();
}

#[tokio::test]
async fn bytes_that_a_record_names_again_are_kept_and_outlast_their_entry() {
    let fixture = Fixture::with_room_for(100).await;
    fixture.discard(OwnerId::FOUNDER, 0..1).await;
    fixture
        .write_at(30, file(1), content(&bytes(0), None))
        .await;
    assert!(fixture.store.copy(hash(0)).unwrap().unwrap().is_kept);
    assert_eq!(fixture.store.space().room, 99 * SIZE);
    fixture.run_for(7 * DAY).await;
    assert_eq!(fixture.seeds(1), [0]);
    fixture.assert_no_trash();
}

#[tokio::test]
async fn each_uploaded_byte_pushes_out_at_most_two_and_a_delete_none() {
    let fixture = Fixture::with_room_for(32).await;
    fixture.discard(OwnerId::FOUNDER, 0..10).await;
    fixture.run_for(1).await;
    assert_eq!(fixture.seeds(10).len(), 10);
    // These bytes are in the trash, so their upload is a restore.
    fixture.put(file(9), 9).await;
    fixture.put(file(10), 10).await;
    fixture.run_for(1).await;
    assert_eq!(fixture.seeds(10), Vec::from_iter(2..10));

    for seed in 11..30 {
        fixture.put(file(10), seed).await;
        fixture.run_for(1).await;
    }
    assert_eq!(fixture.seeds(30), [9, 27, 28, 29]);
}

#[tokio::test]
async fn a_move_and_an_upload_of_the_same_bytes_push_nothing_out() {
    let fixture = Fixture::with_room_for(32).await;
    fixture.put(file(10), 10).await;
    fixture.discard(OwnerId::FOUNDER, 0..10).await;
    fixture.put(file(11), 10).await;
    fixture.delete(file(10)).await;
    fixture.put(file(11), 10).await;
    fixture.run_for(1).await;
    assert_eq!(fixture.seeds(11).len(), 11);
}

#[tokio::test]
async fn an_owner_neither_sees_nor_pushes_out_nor_empties_the_entries_of_another() {
    let fixture = Fixture::with_room_for(45).await;
    fixture.discard(GUEST, 0..8).await;
    fixture.put(file(8), 8).await;
    fixture.put(file(8), 9).await;
    fixture.put(blob(1), 10).await;
    fixture.delete(blob(1)).await;
    fixture.run_for(1).await;
    assert_eq!(fixture.seeds(11).len(), 11);
    assert_eq!(fixture.trash().await.len(), 2);
    let list = TrashRequest::List {
        path: TrashPath::Everything,
        from: None,
    };
    assert!(
        fixture
            .store
            .answer_about_trash(GUEST, list, None)
            .await
            .is_err()
    );

    fixture.empty(GUEST).await;
    fixture.run_for(1).await;
    assert_eq!(fixture.seeds(11), [8, 9, 10]);
}

#[tokio::test]
async fn a_write_takes_the_room_of_the_oldest_entry_that_frees_any_and_the_cache_takes_none() {
    let fixture = Fixture::with_room_for(4).await;
    fixture.put(file(9), 0).await;
    fixture.discard(OwnerId::FOUNDER, 0..4).await;
    assert!(!fixture.store.may_cache(SIZE));
    fixture.put(file(4), 4).await;
    assert_eq!(fixture.seeds(5), [0, 2, 3, 4]);
    assert_eq!(fixture.trash().await.len(), 3);
}

#[tokio::test]
async fn held_entries_give_way_last_and_never_to_a_restore() {
    let fixture = Fixture::with_room_for(3).await;
    fixture.discard(OwnerId::FOUNDER, 0..2).await;
    fixture.discard(GUEST, 2..3).await;
    // Only other nodes have the bytes of this entry.
    fixture
        .write_at(10, file(9), content(&bytes(9), None))
        .await;
    fixture.delete(file(9)).await;
    fixture
        .hold(TrashHold::Restore {
            path: TrashPath::Everything,
            since: WallTime(0),
        })
        .await;

    let mut restore = fixture.store.upload_piece(hash(9), Staging::InFile);
    restore.book(SIZE).await.unwrap();
    assert_eq!(
        restore.book(2 * SIZE).await.unwrap_err().kind(),
        ErrorKind::StorageFull
    );
    drop(restore);
    fixture.put(file(3), 3).await;
    fixture.run_for(1).await;
    assert_eq!(fixture.seeds(5), [0, 1, 3]);
    fixture.put(file(4), 4).await;
    assert_eq!(fixture.seeds(5), [1, 3, 4]);
}

#[tokio::test]
async fn a_backup_holds_what_is_deleted_or_emptied_until_five_minutes_after_its_last_renewal() {
    let fixture = Fixture::new();
    fixture.hold(TrashHold::Backup).await;
    fixture.discard(OwnerId::FOUNDER, 0..1).await;
    fixture.discard(GUEST, 1..2).await;
    assert_eq!(fixture.trash().await, []);
    fixture.empty(OwnerId::FOUNDER).await;
    fixture.run_for(299).await;
    fixture.hold(TrashHold::Backup).await;
    fixture.run_for(299).await;
    assert_eq!(fixture.seeds(2), [0]);
    fixture.run_for(1).await;
    assert!(fixture.seeds(2).is_empty());
    fixture.assert_no_trash();
}

#[tokio::test]
async fn an_emptying_also_ends_what_a_node_hears_of_later_but_no_later_delete() {
    let fixture = Fixture::with_room_for(100).await;
    for seed in 0..4 {
        fixture.put(file(seed), seed).await;
    }
    // A wrong clock has dated this delete.
    fixture.write_at(1 << 40, file(0), Content::Tombstone).await;
    fixture.empty(OwnerId::FOUNDER).await;
    fixture.run_for(1).await;
    // The write at 50 may have followed a delete that this node has missed.
    for (millis, number) in [(20, 1), (50, 2), (101, 3)] {
        fixture
            .write_at(millis, file(number), Content::Tombstone)
            .await;
    }
    let fixture = fixture.after_a_crash();
    fixture.run_for(1).await;
    assert_eq!(fixture.seeds(4), [3]);
}

#[tokio::test]
async fn without_a_trash_overwritten_bytes_stay_while_peers_read_them_and_deleted_bytes_do_not() {
    let fixture = Fixture::new();
    fixture.store.on_peer_request(hash(9));
    for seed in 0..3 {
        fixture.put(file(0), seed).await;
    }
    fixture.delete(file(0)).await;
    fixture.run_for(GRACE - 1).await;
    assert_eq!(fixture.seeds(3), [0, 1]);
    assert_eq!(fixture.trash().await, []);
    fixture.store.on_peer_request(hash(0));
    fixture.run_for(GRACE).await;
    assert_eq!(fixture.seeds(3), [0]);
    fixture.run_for(1).await;
    assert!(fixture.seeds(3).is_empty());
}

#[tokio::test]
async fn without_a_trash_a_dropped_file_and_its_bytes_stay_for_a_day() {
    let fixture = Fixture::new();
    fixture.put(file(0), 0).await;
    fixture.persist(&[(file(0), &Record::default())]).await;
    let fixture = fixture.reopened();
    assert_eq!(fixture.store.damage().indexes, 0);
    fixture.run_for(DAY - 1).await;
    assert_eq!(fixture.trash().await[0].removed, None);
    assert_eq!(fixture.store.usage().trash.dropped, 1);
    assert_eq!(fixture.seeds(1), [0]);
    fixture.run_for(1).await;
    assert!(fixture.seeds(1).is_empty());
    fixture.assert_no_trash();
}

#[tokio::test]
async fn a_shard_stays_readable_in_the_trash_and_gives_way_to_a_write() {
    let fixture = Fixture::with_room_for(2).await;
    let coded = Coded::small().await;
    coded.give_to(&fixture).await;
    fixture.delete(blob(1)).await;
    assert!(coded.is_at(&fixture.after_a_crash()));
    assert_eq!(fixture.store.usage().trash.shards, 1);
    fixture.put(file(0), 0).await;
    assert_eq!(fixture.files("blocks").len(), 1);
    fixture.assert_no_trash();
}

#[tokio::test]
async fn a_backup_has_nothing_of_the_trash() {
    let fixture = Fixture::with_room_for(100).await;
    Coded::small().await.give_to(&fixture).await;
    fixture.delete(blob(1)).await;
    let small = fixture.upload(b"small").await;
    fixture
        .write_at(5, file(0), content(b"small", Some("secret name")))
        .await;
    drop(small);
    fixture.discard(OwnerId::FOUNDER, 0..1).await;

    let pause = fixture.store.pause_gc().await;
    let (snapshot, blocks) = fixture
        .store
        .snapshot(pause, OwnerId::FOUNDER, |_| false)
        .unwrap();
    let mut dump = Vec::new();
    snapshot.dump(&mut dump).unwrap();
    assert!(blocks.is_empty() && !String::from_utf8_lossy(&dump).contains("secret name"));

    let dir = tempfile::tempdir().unwrap();
    let (restoration, imported) = Restoration::of_dump(
        dir.path(),
        &[],
        CLUSTER,
        [9; 32].into(),
        &dump[..],
        &|_| Ok(None),
        false,
    )
    .unwrap();
    assert_eq!(imported.damaged, 0);
    assert_eq!(
        restoration.store().usage(),
        Usage {
            tombstones: 2,
            ..Usage::default()
        }
    );
}
