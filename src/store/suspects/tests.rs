//! Tests that suspects stay, serve their good parts, and come back.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use gossip_cdn_protocol::model::layout::retention::KeepingChange;
use gossip_cdn_protocol::{Block, Content, Persist, Record, Store as _};

use super::*;
use crate::blocks::tree::{GROUP, encode_whole};
use crate::fixture::{Fixture, blob, content, finish, flip, noise, options, write};
use crate::folder::faults::Faults;
use crate::shards::tests::Coded;
use crate::{Next, OpenError, Options, Stripe};

/// The sizes of a file without a tree, and of one with a tree. Both end inside a group.
const SIZES: [usize; 2] = [500_000, 1_200_001];

/// A store with one piece of a block.
struct Holder {
    fixture: Fixture,
    block: Block,
    piece: Piece,
    /// The hash of the piece's block.
    hash: ContentHash,
}

impl Holder {
    async fn of_copy(bytes: &[u8]) -> Self {
        Self::of_copy_in(Fixture::new(), bytes).await
    }

    async fn of_copy_in(fixture: Fixture, bytes: &[u8]) -> Self {
        let stored = fixture.upload(bytes).await;
        let holder = Self {
            fixture,
            block: stored.block(),
            piece: Piece::Whole,
            hash: stored.hash,
        };
        holder.write(content(bytes, None)).await;
        holder
    }

    async fn of_shard(coded: &Coded, index: usize) -> Self {
        let (shard, file) = &coded.shards[index];
        let holder = Self {
            fixture: Fixture::new(),
            block: coded.striping.block,
            piece: Piece::Shard(*shard),
            hash: coded.hashes[index],
        };
        holder.write(content(&coded.bytes, None)).await;
        let stored = holder.fixture.upload(file).await;
        assert!(
            holder
                .fixture
                .store
                .keep_shard(
                    holder.block.hash,
                    *shard,
                    stored,
                    gossip_cdn_protocol::wire::ShardHashes::confirmed(coded.hashes.clone())
                )
                .await
                .unwrap()
        );
        holder
    }

    async fn write(&self, content: Content) {
        let record: Record = self
            .fixture
            .store
            .blob(blob(1))
            .unwrap()
            .unwrap_or_default();
        self.fixture
            .persist(&[(blob(1), &write(&record, 1, 5, content))])
            .await;
        self.fixture.drain().await;
    }

    fn file(&self) -> PathBuf {
        self.fixture.store.shared.folder.disk.block(self.hash)
    }

    /// Lets a scrub find the damage.
    async fn notice(&self) {
        assert!(!self.fixture.store.is_whole(self.hash).await);
        self.fixture.drain().await;
    }

    async fn rot(&self, offset: usize) {
        flip(&self.file(), offset as u64);
        self.notice().await;
    }

    fn suspect(&self) -> Suspect {
        self.fixture
            .store
            .suspects_after(None, 9)
            .unwrap()
            .pop()
            .unwrap()
    }

    fn is_repaired(&self) -> bool {
        let usage = self.fixture.store.usage();
        finish(self.fixture.store.is_whole(self.hash))
            && [usage.suspects, usage.damaged, usage.lost_shards] == [0; 3]
    }

    fn restarted(self) -> Self {
        Self {
            fixture: self.fixture.reopened(),
            ..self
        }
    }

    async fn rebuild_from(&self, holders: &[&Self]) -> io::Result<()> {
        self.suspect()
            .rebuild(async |number| combine(holders, number).ok_or(io::ErrorKind::NotFound.into()))
            .await
    }
}

fn combine(holders: &[&Holder], number: u64) -> Option<Stripe> {
    let part = |holder: &&Holder| {
        (
            holder.piece,
            finish(
                holder
                    .fixture
                    .store
                    .read_unverified(holder.block, holder.piece, number),
            )
            .unwrap(),
        )
    };
    let parts: Vec<_> = holders.iter().map(part).collect();
    Stripe::combine(holders[0].block, number, &parts)
}

#[tokio::test]
async fn a_piece_that_could_not_be_read_stays_and_counts_again_after_a_restart() {
    for holder in [
        Holder::of_copy(&noise(SIZES[1], 1)).await,
        Holder::of_shard(&Coded::small().await, 2).await,
    ] {
        let files = holder.fixture.files("blocks");
        // The database answers from its cache meanwhile.
        holder
            .fixture
            .store
            .shared
            .folder
            .faults
            .plan(|plan| plan.unreadable = true);
        holder.notice().await;
        assert!(holder.suspect().check().await.is_err());
        holder
            .fixture
            .store
            .shared
            .folder
            .faults
            .plan(|plan| plan.unreadable = false);

        let holder = holder.restarted();
        assert_eq!(
            holder.fixture.store.suspects(holder.block.hash).unwrap(),
            [(holder.piece, SuspectCause::ReadError)].into()
        );
        assert!(
            !holder.fixture.store.holds(holder.hash).unwrap()
                && holder.fixture.files("blocks") == files
        );
        holder.suspect().check().await.unwrap();
        assert!(holder.is_repaired());
    }
}

fn cut(path: &std::path::Path, length: usize) {
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_len(length as u64).unwrap();
}

#[tokio::test]
async fn a_damaged_or_absent_tree_costs_no_byte_and_is_computed_again() {
    let spoils: [fn(PathBuf); 3] = [
        |file| flip(&file, SIZES[1] as u64 + 3),
        |file| cut(&file, SIZES[1] + 100),
        |file| cut(&file, SIZES[1]),
    ];
    for spoil in spoils {
        let holder = Holder::of_copy(&noise(SIZES[1], 1)).await;
        spoil(holder.file());
        holder.notice().await;
        assert!(
            Stripe::covering(&(0..holder.block.size))
                .all(|number| combine(&[&holder], number).is_some())
        );
        holder.suspect().check().await.unwrap();
        assert!(holder.is_repaired());
    }
}

#[tokio::test]
async fn every_group_of_a_suspect_but_the_damaged_one_can_be_read() {
    let bytes = noise(SIZES[1], 1);
    let holder = Holder::of_copy(&bytes).await;
    holder.rot(72 * GROUP).await;
    for (number, group) in bytes.chunks(GROUP).enumerate() {
        let start = (number * GROUP) as u64;
        let range = start + 1..start + group.len() as u64;
        let part = holder
            .fixture
            .store
            .read_unverified(holder.block, Piece::Whole, Stripe::covering(&range).start)
            .await
            .unwrap();
        let read = Stripe::combine_range(holder.block, &range, &[(Piece::Whole, part)]);
        assert!(
            read.as_deref() == (number != 72).then_some(&group[1..]),
            "group {number}"
        );
    }
}

#[tokio::test]
async fn two_copies_with_damage_in_different_groups_repair_each_other() {
    for size in SIZES {
        for offsets in [[0, GROUP], [size - 1, 7], [size - GROUP, size - 1]] {
            let bytes = noise(size, 1);
            let one = Holder::of_copy(&bytes).await;
            let other = Holder::of_copy(&bytes).await;
            one.rot(offsets[0]).await;
            other.rot(offsets[1]).await;
            let damaged = fs::read(one.file()).unwrap();
            assert!(
                one.suspect().check().await.is_err() && one.rebuild_from(&[&one]).await.is_err()
            );
            assert!(
                fs::read(one.file()).unwrap() == damaged,
                "a repair that fails changes nothing"
            );
            one.rebuild_from(&[&one, &other]).await.unwrap();
            assert!(one.is_repaired());
        }
    }
}

#[tokio::test]
async fn a_copy_that_was_cut_short_supplies_what_another_one_lacks() {
    for size in SIZES {
        let bytes = noise(size, 1);
        let short = Holder::of_copy(&bytes).await;
        let other = Holder::of_copy(&bytes).await;
        fs::write(short.file(), &bytes[..3 * GROUP]).unwrap();
        short.notice().await;
        other.rot(GROUP).await;
        short.rebuild_from(&[&short, &other]).await.unwrap();
        assert!(short.is_repaired());
    }
}

#[tokio::test]
async fn shards_that_are_all_damaged_in_different_stripes_repair_each_other() {
    for size in SIZES {
        let coded = Coded::of(noise(size, 1), "2+1").await;
        let holders = [
            &Holder::of_shard(&coded, 0).await,
            &Holder::of_shard(&coded, 1).await,
            &Holder::of_shard(&coded, 2).await,
        ];
        for (holder, offset) in holders.iter().zip([5, 100_000, 240_000]) {
            holder.rot(offset).await;
        }
        for holder in holders.iter().rev() {
            holder.rebuild_from(&holders).await.unwrap();
            assert!(holder.is_repaired());
        }
    }
}

#[tokio::test]
async fn a_damaged_copy_and_damaged_shards_make_a_stripe_together() {
    for size in SIZES {
        let coded = Coded::of(noise(size, 1), "2+1").await;
        let holders = [
            &Holder::of_copy(&coded.bytes).await,
            &Holder::of_shard(&coded, 0).await,
            &Holder::of_shard(&coded, 2).await,
        ];
        holders[0].rot(100).await;
        holders[1].rot(40_000).await;
        assert!(combine(&holders[..1], 0).is_none() && combine(&holders[1..], 0).is_none());
        assert!(
            combine(&holders, 0)
                .unwrap()
                .verified(coded.striping.block)
                .unwrap()
                == coded.bytes[..8 * GROUP]
        );
    }
}

#[test]
fn small_blocks_are_combined_too_and_parts_of_any_length_are_harmless() {
    let bytes = noise(3 * GROUP, 1);
    let block = Block {
        hash: ContentHash::of(&bytes),
        size: bytes.len() as u64,
    };
    let damaged = |offset: usize| {
        let mut copy = bytes.clone();
        copy[offset] ^= 1;
        (Piece::Whole, Bytes::from(copy))
    };
    let mut parts = vec![
        damaged(0),
        damaged(1),
        (Piece::Whole, Bytes::new()),
        (Piece::Whole, noise(9 * GROUP, 2).into()),
    ];
    assert!(Stripe::combine(block, 0, &parts).is_none());
    parts.push(damaged(GROUP));
    assert!(
        Stripe::combine(block, 0, &parts)
            .unwrap()
            .verified(block)
            .unwrap()
            == bytes
    );
    assert!(
        Stripe::combine(block, 1, &parts).is_none(),
        "the block has one stripe"
    );
}

#[tokio::test]
async fn without_room_for_a_second_file_the_damaged_one_is_overwritten() {
    let bytes = noise(SIZES[1], 1);
    let space = bytes.len() as u64;
    let fixture = Fixture::with(
        tempfile::tempdir().unwrap(),
        Options {
            space: Some(space),
            ..options()
        },
    )
    .unwrap();
    let full = Holder::of_copy_in(fixture, &bytes).await;
    let inode = full.file().metadata().unwrap().ino();
    flip(&full.file(), space + 3);
    full.rot(700_000).await;
    let _taken = full
        .fixture
        .store
        .book(ContentHash([0; 32]), space, false)
        .await
        .unwrap();
    full.rebuild_from(&[&Holder::of_copy(&bytes).await])
        .await
        .unwrap();
    assert!(full.is_repaired() && full.file().metadata().unwrap().ino() == inode);
}

#[tokio::test]
async fn a_suspect_goes_with_its_record_and_not_because_other_nodes_claim_to_have_copies() {
    for holder in [
        Holder::of_copy(&noise(SIZES[1], 1)).await,
        Holder::of_shard(&Coded::small().await, 0).await,
    ] {
        holder.rot(9).await;
        let waiver = Persist {
            keeping: vec![(holder.block.hash, KeepingChange::Waive)],
            ..Persist::default()
        };
        holder
            .fixture
            .store
            .persist(waiver)
            .await
            .await
            .unwrap()
            .unwrap();
        let holder = holder.restarted();
        assert!(holder.file().exists());
        holder.write(Content::Tombstone).await;
        let usage = holder.fixture.store.usage();
        assert!(
            holder.fixture.files("blocks").is_empty()
                && [usage.suspects, usage.damaged, usage.lost_shards] == [0; 3]
        );
    }
}

#[tokio::test]
async fn placement_hears_of_a_suspect_that_returns_after_the_repair_has_finished_without_it() {
    for holder in [
        Holder::of_copy(&noise(SIZES[1], 1)).await,
        Holder::of_shard(&Coded::small().await, 0).await,
    ] {
        for is_waived in [false, true] {
            holder.rot(9).await;
            let keeping =
                Vec::from_iter(is_waived.then_some((holder.block.hash, KeepingChange::Waive)));
            holder
                .fixture
                .store
                .persist(Persist {
                    keeping,
                    ..Persist::default()
                })
                .await
                .await
                .unwrap()
                .unwrap();
            flip(&holder.file(), 9);
            holder.suspect().check().await.unwrap();
            assert_eq!(
                holder.fixture.store.space().late_returns,
                u64::from(is_waived)
            );
        }
    }
}

#[tokio::test]
async fn a_suspect_of_an_overwritten_version_still_waits_for_its_successor() {
    let holder = Holder::of_copy(&noise(SIZES[0], 1)).await;
    holder
        .write(content(b"bytes that never arrive", None))
        .await;
    holder.rot(9).await;
    let holder = holder.restarted();
    flip(&holder.file(), 9);
    holder.suspect().check().await.unwrap();
    assert!(holder.is_repaired() && holder.fixture.trash().await.len() == 1);
}

#[tokio::test]
async fn a_kept_suspect_is_not_replaced_by_mere_cache() {
    let bytes = noise(SIZES[0], 1);
    let holder = Holder::of_copy(&bytes).await;
    holder.rot(9).await;
    let store = &holder.fixture.store;
    let _for_a_reader = store
        .book(holder.hash, holder.block.size, true)
        .await
        .unwrap();
    let incoming = store.incoming(holder.hash, holder.block.size).unwrap();
    let Next::Fetch(part) = incoming.next() else {
        panic!("nothing has arrived")
    };
    let mut encoded = Vec::new();
    encode_whole(holder.hash, &bytes, &part.range(), &mut encoded).unwrap();
    part.receive(crate::fixture::at_once(&encoded))
        .await
        .unwrap();
    incoming.finish().await.unwrap();
    assert!(holder.is_repaired() && store.usage().cached == 0);
}

#[tokio::test]
async fn a_suspect_whose_file_is_gone_is_forgotten() {
    let holder = Holder::of_copy(&noise(SIZES[0], 1)).await;
    holder.rot(9).await;
    fs::remove_file(holder.file()).unwrap();
    holder.suspect().check().await.unwrap();
    holder.fixture.drain().await;
    assert!(
        holder
            .fixture
            .store
            .suspects(holder.hash)
            .unwrap()
            .is_empty()
    );
}

#[test]
fn a_database_that_cannot_be_read_is_not_taken_for_a_damaged_one() {
    let dir = tempfile::tempdir().unwrap();
    let id = Store::open(dir.path(), options()).unwrap().0.identity().id;
    let faults = Faults::default();
    faults.plan(|plan| plan.unreadable = true);
    assert!(matches!(
        Store::open_with(dir.path(), options(), faults),
        Err(OpenError::Disk { .. })
    ));
    assert_eq!(
        Store::open(
            dir.path(),
            Options {
                fresh_key: [9; 32],
                ..options()
            }
        )
        .unwrap()
        .0
        .identity()
        .id,
        id
    );
}
