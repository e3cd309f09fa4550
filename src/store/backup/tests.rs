//! Tests that a snapshot shows one moment, and that a restored folder has what the snapshot had.

use std::fs::File;

use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{Content, ContentHash, Record, Store as _};

use super::*;
use crate::Store;
use crate::fixture::{CLUSTER, Fixture, blob, bytes, content, noise, write};

fn restored(
    dump: &[u8],
    blocks: &[(ContentHash, &[u8])],
    is_local: bool,
) -> (Store, Imported, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    blocks.iter().for_each(|(hash, bytes)| {
        std::fs::write(dir.path().join(hash.to_string()), bytes).unwrap()
    });
    let source = |hash: ContentHash| Ok(File::open(dir.path().join(hash.to_string())).ok());
    let (restoration, imported) = Restoration::of_dump(
        &dir.path().join("data"),
        &[],
        CLUSTER,
        [9; 32].into(),
        dump,
        &source,
        is_local,
    )
    .unwrap();
    (
        restoration
            .finish(gossip_cdn_protocol::model::fixture::node(1), true)
            .unwrap(),
        imported,
        dir,
    )
}

fn dump_of(snapshot: &Snapshot) -> Vec<u8> {
    let mut dump = Vec::new();
    snapshot.dump(&mut dump).unwrap();
    dump
}

/// Writes one blob for each block, and uploads the first `uploaded` of them.
async fn fill(fixture: &Fixture, blocks: &[Vec<u8>], uploaded: usize) -> Vec<Record> {
    let mut records = Vec::new();
    for (number, block) in blocks.iter().enumerate() {
        let _stored = if number < uploaded {
            Some(fixture.upload(block).await)
        } else {
            None
        };
        records.push(write(&Record::default(), 1, 5, content(block, None)));
        fixture
            .persist(&[(blob(number as u128), &records[number])])
            .await;
    }
    records
}

#[tokio::test]
async fn a_snapshot_keeps_what_is_deleted_after_it_and_no_longer_than_needed() {
    let fixture = Fixture::new();
    let blocks = [noise(100, 1), noise(1_500_000, 2)];
    let records = fill(&fixture, &blocks, 2).await;
    let [small, large] = blocks.each_ref().map(|block| ContentHash::of(block));
    let (snapshot, needed) = fixture
        .store
        .snapshot(fixture.store.pause_gc().await, OwnerId::FOUNDER, |_| false)
        .unwrap();
    for (number, record) in records.iter().enumerate() {
        fixture
            .persist(&[(
                blob(number as u128),
                &write(record, 1, 6, Content::Tombstone),
            )])
            .await;
    }
    fixture.drain().await;
    let saved = [
        (
            small,
            &snapshot.small_blocks(&[small]).unwrap().remove(0).unwrap()[..],
        ),
        (large, &fixture.bytes(large).unwrap()[..]),
    ];
    let dump = dump_of(&snapshot);
    let (store, imported, _dir) = restored(&dump, &saved, false);
    assert_eq!(
        imported,
        Imported {
            blocks: 2,
            damaged: 0
        }
    );
    assert_eq!(
        [0, 1].map(|number| store.blob(blob(number)).unwrap().unwrap()),
        *records
    );
    assert!([small, large].map(|hash| bytes(&store, hash).unwrap()) == blocks);
    assert_eq!(store.damage().indexes, 0);
    assert!(
        !dump
            .windows(32)
            .any(|part| part == fixture.store.identity().secret),
        "the dump has the node's key"
    );
    drop(needed);
    fixture.drain().await;
    assert!(fixture.files("blocks").is_empty());
}

#[tokio::test]
async fn a_block_that_is_released_during_a_pause_is_collected_after_it() {
    let fixture = Fixture::new();
    let blocks = [noise(100_000, 1)];
    let records = fill(&fixture, &blocks, 1).await;
    let pause = fixture.store.pause_gc().await;
    fixture
        .persist(&[(blob(0), &write(&records[0], 1, 6, Content::Tombstone))])
        .await;
    fixture.drain().await;
    assert_eq!(fixture.files("blocks").len(), 1);
    drop(pause);
    fixture.drain().await;
    assert!(fixture.files("blocks").is_empty());
}

#[tokio::test]
async fn damaged_blocks_become_missing_and_those_of_other_nodes_are_taken_on_request() {
    let fixture = Fixture::new();
    let blocks = [
        noise(100, 1),
        noise(100_000, 2),
        noise(200, 3),
        noise(200_000, 4),
    ];
    fill(&fixture, &blocks, 2).await;
    let dump = dump_of(
        &fixture
            .store
            .snapshot(fixture.store.pause_gc().await, OwnerId::FOUNDER, |_| false)
            .unwrap()
            .0,
    );
    let hashes = blocks.each_ref().map(|block| ContentHash::of(block));
    let saved: [(_, &[u8]); 4] = [
        (hashes[0], &[0; 100]),
        (hashes[1], &vec![0; 100_000]),
        (hashes[2], &blocks[2]),
        (hashes[3], &blocks[3]),
    ];
    for (is_local, taken) in [(true, 0), (false, 2)] {
        let (store, imported, _dir) = restored(&dump, &saved, is_local);
        assert_eq!(
            (imported, store.usage().blocks),
            (
                Imported {
                    blocks: taken,
                    damaged: 2
                },
                taken
            )
        );
        assert_eq!(
            hashes.map(|hash| store.holds(hash).unwrap()),
            [false, false, !is_local, !is_local]
        );
    }
}
