//! Tests the format of shards, and for how long a store keeps them.

use std::fs;
use std::path::Path;

use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::retention::KeepingChange;
use gossip_cdn_protocol::{Content, Persist, Record};

use super::*;
use crate::fixture::{Fixture, blob, content, copy_dir, files, finish, noise, write};

/// A block with all its shards.
pub(crate) struct Coded {
    pub(crate) bytes: Vec<u8>,
    pub(crate) striping: Striping,
    pub(crate) shards: Vec<(Shard, Bytes)>,
    pub(crate) hashes: Vec<ContentHash>,
}

impl Coded {
    pub(crate) async fn small() -> Self {
        Self::of(noise(200_000, 1), "2+1").await
    }

    pub(crate) async fn of(bytes: Vec<u8>, code: &str) -> Self {
        let source = Fixture::new();
        let stored = source.upload(&bytes).await;
        source.persist(&[(blob(1), &record_of(&bytes))]).await;
        let striping = Striping {
            block: Block {
                hash: stored.hash,
                size: stored.size,
            },
            code: code.parse().unwrap(),
        };
        let file = |shard| {
            [
                &finish(
                    source
                        .store
                        .read_shard(striping.block, shard, 0..striping.count()),
                )
                .unwrap()[..],
                &striping.label(shard),
            ]
            .concat()
        };
        let shards = striping
            .code
            .shards()
            .map(|shard| (shard, file(shard).into()))
            .collect();
        Self {
            bytes,
            striping,
            shards,
            hashes: source.store.shard_hashes(striping).await.unwrap(),
        }
    }

    fn hash(&self) -> ContentHash {
        self.striping.block.hash
    }

    /// Offers a store some bytes as the first shard.
    async fn offer(&self, fixture: &Fixture, file: &[u8]) -> bool {
        fixture
            .store
            .keep_shard(
                self.hash(),
                self.shards[0].0,
                fixture.upload(file).await,
                ShardHashes::confirmed(self.hashes.clone()),
            )
            .await
            .unwrap()
    }

    /// Gives a store the record and the first shard.
    pub(crate) async fn give_to(&self, fixture: &Fixture) {
        fixture.persist(&[(blob(1), &record_of(&self.bytes))]).await;
        assert!(self.offer(fixture, &self.shards[0].1).await);
    }

    /// Whether a store has the first shard, and can read it.
    pub(crate) fn is_at(&self, fixture: &Fixture) -> bool {
        let (shard, file) = &self.shards[0];
        let read = finish(fixture.store.read_shard(
            self.striping.block,
            *shard,
            0..self.striping.count(),
        ));
        fixture.store.usage().shards == 1
            && read.is_ok_and(|span| span == file[..file.len() - LABEL])
    }

    fn join(&self, shards: &[(Shard, Bytes)]) -> io::Result<Vec<u8>> {
        let stripes = self
            .striping
            .join(0..self.striping.count(), shards)
            .map(|stripe| stripe?.verified(self.striping.block));
        Ok(stripes.collect::<io::Result<Vec<_>>>()?.concat())
    }
}

fn record_of(bytes: &[u8]) -> Record {
    write(&Record::default(), 1, 5, content(bytes, None))
}

async fn replica() -> (Fixture, Coded) {
    let fixture = Fixture::new();
    let coded = Coded::small().await;
    coded.give_to(&fixture).await;
    (fixture, coded)
}

async fn replace(fixture: &Fixture, number: u128, content: Content) {
    let record = fixture
        .store
        .blob(blob(number))
        .unwrap()
        .unwrap_or_default();
    fixture
        .persist(&[(blob(number), &write(&record, 1, 9, content))])
        .await;
    fixture.drain().await;
}

async fn change(fixture: &Fixture, hash: ContentHash, change: KeepingChange) {
    fixture
        .store
        .persist(Persist {
            keeping: vec![(hash, change)],
            ..Persist::default()
        })
        .await
        .await
        .unwrap()
        .unwrap();
    fixture.drain().await;
}

fn is_empty(fixture: &Fixture) -> bool {
    let usage = fixture.store.usage();
    [usage.shards, usage.lost_shards, usage.blocks, usage.damaged] == [0; 4]
        && fixture.files("blocks").is_empty()
}

#[tokio::test]
async fn any_k_shards_give_the_block_and_fewer_do_not() {
    for (code, size) in [
        ("2+1", 128 << 10),
        ("2+2", (128 << 10) + 1),
        ("3+2", 655_359),
        ("4+2", (1 << 20) + 16_385),
        ("5+1", 2 << 20),
    ] {
        let coded = Coded::of(noise(size, 1), code).await;
        assert!(
            coded
                .shards
                .iter()
                .map(|(_, file)| ContentHash::of(file))
                .eq(coded.hashes.iter().copied())
        );
        let data = coded.striping.code.data();
        assert!(coded.shards[0].1.len() * data < size + size / 100);
        for mask in 0..1_u32 << coded.shards.len() {
            let some = Vec::from_iter(
                coded
                    .shards
                    .iter()
                    .filter(|(shard, _)| mask >> shard.index() & 1 == 1)
                    .cloned(),
            );
            assert!(
                coded.join(&some).ok().as_ref() == (some.len() >= data).then_some(&coded.bytes),
                "{code}, shards {mask:b}"
            );
        }
    }
}

#[tokio::test]
async fn a_shard_is_the_same_whether_it_comes_from_a_whole_copy_or_from_the_shards_of_another_code()
{
    let bytes = noise(1_100_000, 1);
    let old = Coded::of(bytes.clone(), "16+4").await;
    let new = Coded::of(bytes, "3+2").await;
    for (shard, file) in &new.shards {
        let stripes = old.striping.join(0..old.striping.count(), &old.shards[4..]);
        let units = Vec::from_iter(
            stripes.map(|stripe| new.striping.unit(*shard, stripe.unwrap()).unwrap()),
        );
        assert!(units.concat() == file[..file.len() - LABEL]);
    }
}

/// The folder has the two parity shards of a block, as the first build with shards wrote them.
/// Never change it.
#[tokio::test]
async fn the_kept_folder_is_read_and_written_as_it_was() {
    let pattern = |size| Vec::from_iter((0..251).cycle().take(size));
    let coded = Coded::of(pattern(132_000), "2+2").await;
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("shards/format");
    let mut kept = Vec::new();
    for path in files(&folder) {
        let file = fs::read(&path).unwrap();
        let (block, shard) = striping::read_label(&file[file.len() - LABEL..]).unwrap();
        assert!(
            block == coded.striping.block
                && path.ends_with(coded.hashes[shard.index()].to_string())
        );
        kept.push((shard, file.into()));
    }
    assert!(coded.join(&kept).unwrap() == coded.bytes);
    let wide = Coded::of(pattern(1_100_000), "16+4").await;
    assert_eq!(
        wide.hashes[19].to_string(),
        "ba28626b1934751e089da61f527492d3b9b292aca6ff13631b125313715441bd"
    );
}

#[tokio::test]
async fn a_shard_from_a_faulty_encoder_is_neither_kept_nor_read() {
    let fixture = Fixture::new();
    let mut coded = Coded::small().await;
    replace(&fixture, 1, content(&coded.bytes, None)).await;
    let mut wrong = coded.shards[0].1.to_vec();
    wrong[5000] ^= 1;
    assert!(
        !coded.offer(&fixture, &wrong).await && !coded.offer(&fixture, &coded.shards[1].1).await
    );
    assert!(is_empty(&fixture.reopened()));
    coded.shards[0].1 = wrong.into();
    assert!(coded.join(&coded.shards).is_err());
}

#[tokio::test]
async fn a_shard_survives_a_crash_and_goes_with_the_last_record_of_its_block() {
    let (fixture, coded) = replica().await;
    let fixture = fixture.after_a_crash();
    assert_eq!(
        fixture.store.inventory(coded.hash()).unwrap().shards[&coded.shards[0].0].hashes,
        coded.hashes
    );
    replace(&fixture, 2, content(&coded.bytes, None)).await;
    replace(&fixture, 1, Content::Tombstone).await;
    assert!(coded.is_at(&fixture));
    replace(&fixture, 2, Content::Tombstone).await;
    assert!(is_empty(&fixture));
    coded.offer(&fixture, &coded.shards[0].1).await;
    assert!(
        is_empty(&fixture.reopened()),
        "a shard that arrives too late"
    );
}

#[tokio::test]
async fn the_shard_of_an_overwritten_version_stays_until_the_new_bytes_are_safe() {
    let (fixture, coded) = replica().await;
    replace(&fixture, 1, content(b"new", None)).await;
    let fixture = fixture.reopened();
    assert!(coded.is_at(&fixture));
    change(&fixture, ContentHash::of(b"new"), KeepingChange::Waive).await;
    assert!(is_empty(&fixture.reopened()));
}

#[tokio::test]
async fn a_handoff_deletes_a_shard_unless_its_block_has_got_another_name() {
    let (fixture, coded) = replica().await;
    let handoff = || {
        KeepingChange::HandOff(
            Piece::Shard(coded.shards[0].0),
            fixture.store.names(coded.hash()).unwrap().unwrap(),
        )
    };
    let stale = handoff();
    replace(&fixture, 2, content(&coded.bytes, None)).await;
    change(&fixture, coded.hash(), stale).await;
    assert!(coded.is_at(&fixture));
    change(&fixture, coded.hash(), handoff()).await;
    assert!(is_empty(&fixture));
}

#[tokio::test]
async fn a_file_with_the_bytes_of_a_shard_cannot_take_the_shard_with_it() {
    let (fixture, coded) = replica().await;
    replace(&fixture, 2, content(&coded.shards[0].1, None)).await;
    let names = fixture.store.names(coded.hashes[0]).unwrap().unwrap();
    change(
        &fixture,
        coded.hashes[0],
        KeepingChange::HandOff(Piece::Whole, names),
    )
    .await;
    assert_eq!(fixture.store.usage().cached, 0);
    replace(&fixture, 2, Content::Tombstone).await;
    assert!(coded.is_at(&fixture));
}

#[tokio::test]
async fn a_rotten_shard_counts_as_lost_until_it_is_replaced() {
    let (fixture, coded) = replica().await;
    fs::write(
        &fixture.files("blocks")[0],
        noise(coded.shards[0].1.len(), 2),
    )
    .unwrap();
    let fixture = fixture.reopened();
    assert!(!coded.is_at(&fixture));
    fixture.drain().await;
    let counts = || {
        [
            fixture.store.usage().lost_shards,
            fixture.store.usage().damaged,
        ]
    };
    assert!(counts() == [1, 1] && fixture.store.shards(coded.hash()).unwrap().is_empty());
    coded.give_to(&fixture).await;
    assert!(counts() == [0, 0] && coded.is_at(&fixture));
}

#[tokio::test]
async fn a_shard_that_was_set_aside_is_taken_when_its_record_has_come_from_another_node() {
    let (damaged, coded) = replica().await;
    let fixture = Fixture::new();
    let aside = fixture.dir().join("damaged-1/blocks");
    fs::create_dir_all(&aside).unwrap();
    copy_dir(&damaged.dir().join("blocks"), &aside);
    for has_record in [false, true] {
        fixture.store.adopt_set_aside().await;
        assert_eq!(coded.is_at(&fixture), has_record);
        replace(&fixture, 1, content(&coded.bytes, None)).await;
    }
}

#[tokio::test]
async fn a_shard_that_was_set_aside_is_taken_although_its_tree_is_cut_off() {
    let coded = Coded::of(noise(2_200_000, 1), "2+1").await;
    let shard = &coded.shards[0].1;
    let tree_length = tree::file_length(shard.len() as u64) - shard.len() as u64;
    assert!(tree_length > 100);
    for rest_of_tree in [0, 100, usize::try_from(tree_length).unwrap() - 1] {
        let fixture = Fixture::new();
        replace(&fixture, 1, content(&coded.bytes, None)).await;
        let target = fixture.store.shared.folder.disk.block(coded.hashes[0]);
        let relative_path = target.strip_prefix(fixture.dir()).unwrap();
        let aside = fixture.dir().join("damaged-1").join(relative_path);
        fs::create_dir_all(aside.parent().unwrap()).unwrap();
        fs::write(aside, [&shard[..], &noise(rest_of_tree, 2)].concat()).unwrap();

        fixture.store.adopt_set_aside().await;
        assert!(coded.is_at(&fixture), "{rest_of_tree}");
    }
}
