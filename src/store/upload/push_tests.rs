//! Tests pushes from the staged blocks of one store to another store.

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use gossip_cdn_protocol::log::outcome::{Pin, PinChange, RequestId};
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::wire::PushedPiece;
use gossip_cdn_protocol::{ContentHash, NodeId, Persist, Store as _};
use uuid::Uuid;

use super::buffers::{BUFFER, STAGING_BUDGET};
use super::{Pushed, Staged, Staging, pushed_length};
use crate::fixture::{Fixture, blob, noise, options};
use crate::shards::tests::Coded;
use crate::{INLINE_MAX, Options, ReceiveError, Reserve};

const SIZES: [usize; 6] = [0, 10, INLINE_MAX + 1, 300_000, BUFFER, 3 * BUFFER + 77];

fn sender() -> NodeId {
    NodeId::from_public_key(&[9; 32])
}

async fn stage(fixture: &Fixture, bytes: &[u8], staging: Staging) -> Staged {
    let mut upload = fixture.store.upload_with(staging);
    for chunk in bytes.chunks(50_000) {
        upload.write(Bytes::copy_from_slice(chunk)).await.unwrap();
    }
    upload.stage().await.unwrap()
}

/// Returns the bytes that travel for a piece.
async fn sent(fixture: &Fixture, pushed: PushedPiece) -> Vec<u8> {
    let source = fixture.store.push_source(pushed.block()).unwrap();
    let opened = source.open(pushed.piece).await.unwrap();
    let bytes = opened.chunks.map_ok(Vec::from).try_concat().await.unwrap();
    assert_eq!(opened.length, bytes.len() as u64);
    assert_eq!(pushed_length(pushed), Some(opened.length));
    bytes
}

async fn receive(
    fixture: &Fixture,
    pushed: PushedPiece,
    bytes: &[u8],
) -> Result<Pushed, ReceiveError> {
    let chunks = stream::iter(bytes.chunks(70).take(2).chain(bytes.get(140..)));
    let chunks = futures_util::StreamExt::map(chunks, Bytes::copy_from_slice);
    fixture.store.receive_push(sender(), pushed, chunks).await
}

async fn pin(fixture: &Fixture, hash: ContentHash) {
    let pin = Pin {
        hash,
        request: RequestId {
            blob: blob(1),
            name: Uuid::nil(),
        },
        log: Uuid::nil(),
        period: 0,
    };
    let persist = Persist {
        pins: vec![PinChange::Add(pin)],
        ..Persist::default()
    };
    fixture.store.persist(persist).await.await.unwrap().unwrap();
}

async fn assert_empty(fixture: &Fixture) {
    fixture.drain().await;
    fixture.drain().await;
    assert_eq!(fixture.store.usage(), crate::Usage::default());
    assert!(fixture.files("tmp").is_empty() && fixture.files("blocks").is_empty());
}

#[tokio::test]
async fn a_pushed_block_is_durable_with_its_pin_and_leaves_nothing_at_its_sender() {
    for has_memory in [true, false] {
        for bytes in SIZES.map(|size| noise(size, 1)) {
            let source = Fixture::new();
            if !has_memory {
                let budget = &source.store.shared.buffers.staging;
                budget.forget_permits(STAGING_BUDGET);
            }
            let staged = stage(&source, &bytes, Staging::InMemory).await;
            let is_in_file = !has_memory && bytes.len() > 100_000;
            assert_eq!(source.files("tmp").len(), usize::from(is_in_file));

            let target = Fixture::new();
            let pushed = PushedPiece::new(staged.block(), Piece::Whole, true);
            let received = receive(&target, pushed, &sent(&source, pushed).await).await;
            pin(&target, pushed.hash).await;
            drop(received.unwrap());
            assert!(target.after_a_crash().bytes(pushed.hash) == Some(bytes));

            drop(staged);
            assert!(source.store.push_source(pushed.block()).is_none());
            assert_empty(&source).await;
        }
    }
}

#[tokio::test]
async fn a_staged_block_is_stored_only_when_it_is_asked_for() {
    for staging in [Staging::InMemory, Staging::InMemoryAndFile] {
        for bytes in SIZES.map(|size| noise(size, 1)) {
            let fixture = Fixture::new();
            let first = stage(&fixture, &bytes, staging).await;
            let second = stage(&fixture, &bytes, staging).await;
            let hash = first.block().hash;
            drop(first);
            fixture.drain().await;
            assert!(!fixture.store.holds(hash).unwrap());

            // The pin of a small block stores it.
            if bytes.len() > INLINE_MAX {
                let storing = fixture.store.store_staged(hash, Piece::Whole);
                storing.await.unwrap();
            }
            pin(&fixture, hash).await;
            drop(second);
            assert!(fixture.after_a_crash().bytes(hash) == Some(bytes));
        }
    }
}

#[tokio::test]
async fn a_block_stays_staged_for_one_upload_when_others_with_its_bytes_fail() {
    let dir = tempfile::tempdir().unwrap();
    let full = Options {
        reserve: Reserve::Bytes(u64::MAX),
        ..options()
    };
    let fixture = Fixture::with(dir, full).unwrap();
    let bytes = noise(300_000, 1);
    let waiting = stage(&fixture, &bytes, Staging::InMemory).await;
    for _ in 0..2 {
        let failing = stage(&fixture, &bytes, Staging::InMemory).await;
        failing.store().await.unwrap_err();
    }
    let hash = waiting.block().hash;
    assert!(fixture.store.is_only_staged(hash));
    drop(waiting);
    assert!(!fixture.store.is_only_staged(hash));
}

#[tokio::test]
async fn wrong_short_and_unwanted_bytes_leave_nothing() {
    for size in [200, 300_000, 3 * BUFFER] {
        let source = Fixture::new();
        let staged = stage(&source, &noise(size, 1), Staging::InMemory).await;
        let shard = "2+1"
            .parse::<gossip_cdn_protocol::model::layout::code::Code>()
            .unwrap();
        let shard = shard
            .shards()
            .map(Piece::Shard)
            .last()
            .filter(|_| size > 200);
        for piece in [Piece::Whole].into_iter().chain(shard) {
            let target = Fixture::new();
            let pushed = PushedPiece::new(staged.block(), piece, true);
            let mut bytes = sent(&source, pushed).await;

            let short = receive(&target, pushed, &bytes[..bytes.len() - 1]).await;
            assert!(matches!(short, Err(ReceiveError::Ended)));
            drop(receive(&target, pushed, &bytes).await.unwrap());
            *bytes.last_mut().unwrap() ^= 1;
            let wrong = receive(&target, pushed, &bytes).await;
            assert!(matches!(wrong, Err(ReceiveError::WrongBytes)));
            assert_empty(&target).await;
        }
    }
}

#[tokio::test]
async fn pushed_shards_are_those_that_a_repair_computes() {
    for (size, code, has_memory) in [
        (300_000, "4+2", true),
        (5 * BUFFER + 77, "2+1", true),
        (3 * BUFFER, "2+1", false),
    ] {
        let coded = Coded::of(noise(size, 1), code).await;
        let source = Fixture::new();
        if !has_memory {
            let budget = &source.store.shared.buffers.staging;
            budget.forget_permits(STAGING_BUDGET);
        }
        let staged = stage(&source, &coded.bytes, Staging::InMemory).await;
        let block = staged.block();
        for (shard, file) in &coded.shards {
            let target = Fixture::new();
            let pushed = PushedPiece::new(block, Piece::Shard(*shard), true);
            let received = receive(&target, pushed, &sent(&source, pushed).await).await;
            pin(&target, block.hash).await;
            drop(received.unwrap());

            let target = target.after_a_crash();
            let stored = &target.store.inventory(block.hash).unwrap().shards[shard];
            assert_eq!(stored.hashes, coded.hashes);
            assert_eq!(stored.only_witness, Some(sender()));
            assert!(target.bytes(coded.hashes[shard.index()]).unwrap() == *file);
        }

        let own = coded.shards[0].0;
        let storing = source.store.store_staged(block.hash, Piece::Shard(own));
        storing.await.unwrap();
        pin(&source, block.hash).await;
        drop(staged);
        let inventory = source.after_a_crash().store.inventory(block.hash).unwrap();
        assert_eq!(Vec::from_iter(inventory.pieces()), [Piece::Shard(own)]);
    }
}

#[tokio::test]
async fn a_pushed_shard_never_replaces_a_different_one() {
    let coded = Coded::of(noise(300_000, 1), "2+1").await;
    let source = Fixture::new();
    let staged = stage(&source, &coded.bytes, Staging::InMemory).await;
    let shard = coded.shards[0].0;
    let pushed = PushedPiece::new(staged.block(), Piece::Shard(shard), true);
    let target = Fixture::new();
    let mut bytes = sent(&source, pushed).await;
    let _first = receive(&target, pushed, &bytes).await.unwrap();
    pin(&target, pushed.hash).await;

    // The other shard comes with its own hash, as from a faulty encoder.
    bytes[100] ^= 1;
    let other_file = [&bytes[96..], &coded.striping.label(shard)].concat();
    bytes[..32].copy_from_slice(&ContentHash::of(&other_file).0);
    let refused = receive(&target, pushed, &bytes).await;
    assert!(matches!(refused, Err(ReceiveError::Local(_))));
    target.drain().await;
    let shards = target.store.shards(pushed.hash).unwrap();
    assert_eq!(shards[0].file.hash, coded.hashes[0]);
    assert_eq!(target.store.usage().blocks, 1);
}
