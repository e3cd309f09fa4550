//! Tests what a block costs on the disk.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;

use futures_util::stream;
use gossip_cdn_protocol::Record;

use super::*;
use crate::Next;
use crate::fixture::{Fixture, blob, content, noise, write};

const SIZE: usize = 10 << 20;

/// Checks that the store's only block has cost one file, two syncs and at most 20 writes, besides
/// those of the journal and the database.
fn assert_cheap(fixture: &Fixture, bytes: &[u8]) {
    let mut of_database = BTreeSet::new();
    for entry in std::fs::read_dir(fixture.dir()).unwrap() {
        of_database.insert(entry.unwrap().metadata().unwrap().ino());
    }
    let mut writes = Vec::new();
    let mut syncs = Vec::new();
    fixture.store.shared.folder.faults.plan(|plan| {
        writes.clone_from(&plan.written);
        syncs.clone_from(&plan.synced);
    });
    writes.retain(|inode| !of_database.contains(inode));
    syncs.retain(|inode| !of_database.contains(inode));

    let files = fixture.files("blocks");
    assert!(files.len() == 1 && fixture.files("tmp").is_empty());
    let file = files[0].metadata().unwrap();
    let shelf = files[0].parent().unwrap().metadata().unwrap();
    assert_eq!(syncs, [file.ino(), shelf.ino()]);
    assert!((1..=20).contains(&writes.len()), "{}", writes.len());
    assert!(writes.iter().all(|inode| *inode == file.ino()));
    assert_eq!(tree::size_in_file(file.len()), Some(SIZE as u64));
    assert!(
        fixture
            .after_a_crash()
            .bytes(ContentHash::of(bytes))
            .as_deref()
            == Some(bytes)
    );
}

#[tokio::test]
async fn a_block_of_ten_mebibytes_costs_one_file_two_syncs_and_few_writes() {
    let bytes = noise(SIZE, 1);
    let record = write(&Record::default(), 1, 5, content(&bytes, None));
    let holder = Fixture::new();
    let stored = holder.upload(&bytes).await;
    holder.persist(&[(blob(1), &record)]).await;
    assert_cheap(&holder, &bytes);

    let node = Fixture::new();
    node.persist(&[(blob(1), &record)]).await;
    let incoming = node.store.incoming(stored.hash, stored.size).unwrap();
    while let Next::Fetch(part) = incoming.next() {
        let mut encoded = Vec::new();
        tree::encode_whole(stored.hash, &bytes, &part.range(), &mut encoded).unwrap();
        // Chunks from the network end anywhere, also within a node of the tree.
        let chunks = encoded.chunks(4099).map(Bytes::copy_from_slice);
        part.receive(stream::iter(chunks)).await.unwrap();
    }
    incoming.finish().await.unwrap();
    assert_cheap(&node, &bytes);

    let [uploaded, received] = [&holder, &node].map(|fixture| fixture.files("blocks").remove(0));
    assert!(std::fs::read(uploaded).unwrap() == std::fs::read(received).unwrap());
}
