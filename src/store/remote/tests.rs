use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};

use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::retention::KeepingChange;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{Content, Persist, Record, Store as _};

use super::*;
use crate::fixture::{CLUSTER, Fixture, blob, bytes, content, noise, options, write};
use crate::{Needed, Options, Restoration, decode};

/// Large enough for a tree.
const SIZE: usize = 1_100_000;
const SPACE: u64 = 3 << 20;

#[derive(Default)]
struct MemoryTier {
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    is_away: AtomicBool,
}

impl MemoryTier {
    fn reach(&self) -> io::Result<parking_lot::MutexGuard<'_, BTreeMap<String, Vec<u8>>>> {
        // From a file, this kind of error means damage.
        if self.is_away.load(Ordering::Relaxed) {
            Err(io::ErrorKind::UnexpectedEof.into())
        } else {
            Ok(self.objects.lock())
        }
    }

    fn names(&self) -> Vec<String> {
        self.objects
            .lock()
            .keys()
            .filter(|name| *name != MARKER)
            .cloned()
            .collect()
    }
}

impl RemoteTier for MemoryTier {
    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Option<u64>>> {
        Box::pin(async move { Ok(self.reach()?.get(name).map(|bytes| bytes.len() as u64)) })
    }

    fn read<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        let range = usize::try_from(range.start).unwrap()..usize::try_from(range.end).unwrap();
        Box::pin(async move {
            let objects = self.reach()?;
            let bytes = objects.get(name).and_then(|bytes| bytes.get(range));
            Ok(Bytes::copy_from_slice(
                bytes.ok_or(io::ErrorKind::NotFound)?,
            ))
        })
    }

    fn write<'a>(
        &'a self,
        name: &'a str,
        size: u64,
        source: ObjectSource<'a>,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let bytes = source(0..size).await?;
            self.reach()?.insert(name.to_owned(), bytes.to_vec());
            Ok(())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.reach()?.remove(name);
            Ok(())
        })
    }
}

/// A store with one block, which is older than its remote tier.
struct Scene {
    fixture: Fixture,
    remote: Arc<MemoryTier>,
    offloader: Offloader,
    bytes: Vec<u8>,
    hash: ContentHash,
}

async fn publish(fixture: &Fixture, n: u128, bytes: &[u8]) {
    let _stored = fixture.upload(bytes).await;
    fixture
        .persist(&[(
            blob(n),
            &write(&Record::default(), 1, 5, content(bytes, None)),
        )])
        .await;
}

impl Scene {
    async fn unsent() -> Self {
        let fixture = Fixture::with(
            tempfile::tempdir().unwrap(),
            Options {
                space: Some(SPACE),
                ..options()
            },
        )
        .unwrap();
        let remote = Arc::<MemoryTier>::default();
        let bytes = noise(SIZE, 1);
        publish(&fixture, 1, &bytes).await;
        let offloader = fixture
            .store
            .attach(Arc::<MemoryTier>::clone(&remote))
            .await
            .unwrap();
        Self {
            fixture,
            remote,
            offloader,
            hash: ContentHash::of(&bytes),
            bytes,
        }
    }

    async fn only_offloaded() -> Self {
        let scene = Self::unsent().await;
        scene.carry().await;
        assert!(scene.squeeze().await);
        scene
    }

    async fn carry(&self) {
        self.fixture.drain().await;
        self.offloader.round(&mut None).await.unwrap();
    }

    /// Asks for all the space. Returns whether the file went.
    async fn squeeze(&self) -> bool {
        drop(
            self.fixture
                .store
                .book(ContentHash([0; 32]), SPACE, false)
                .await,
        );
        self.fixture.drain().await;
        !self
            .fixture
            .store
            .shared
            .folder
            .disk
            .block(self.hash)
            .exists()
    }

    async fn delete(&self) {
        let record = self.fixture.store.blob(blob(1)).unwrap().unwrap();
        self.fixture
            .persist(&[(blob(1), &write(&record, 1, 9, Content::Tombstone))])
            .await;
    }

    fn reads(&self) -> bool {
        self.fixture.bytes(self.hash).as_ref() == Some(&self.bytes)
    }

    fn name(&self) -> ObjectName {
        self.fixture
            .store
            .shared
            .object(self.hash, 0)
            .unwrap()
            .unwrap()
            .name
    }
}

#[tokio::test]
async fn a_file_goes_only_after_it_was_sent_and_comes_back() {
    let scene = Scene::unsent().await;
    scene.remote.is_away.store(true, Ordering::Relaxed);
    assert!(scene.offloader.round(&mut None).await.is_err() && !scene.squeeze().await);
    scene.remote.is_away.store(false, Ordering::Relaxed);
    scene.carry().await;
    assert!(
        scene.squeeze().await && scene.reads() && scene.fixture.store.is_whole(scene.hash).await
    );
    let mut encoded = Vec::new();
    let range = 16_384..SIZE as u64;
    assert!(
        scene
            .fixture
            .store
            .encode(scene.hash, range.clone(), &mut encoded)
            .await
            .unwrap()
    );
    assert!(decode(scene.hash, range.end, &range, encoded).unwrap() == scene.bytes[16_384..]);
    scene
        .offloader
        .recall(scene.name(), range.end)
        .await
        .unwrap();
    scene.remote.is_away.store(true, Ordering::Relaxed);
    assert!(scene.reads() && scene.squeeze().await);
}

#[tokio::test]
async fn a_restored_store_keeps_an_offloaded_block_on_its_own_disk() {
    let scene = Scene::only_offloaded().await;
    let dir = tempfile::tempdir().unwrap();
    let mut dump = Vec::new();
    let (snapshot, needed) = scene
        .fixture
        .store
        .snapshot(
            scene.fixture.store.pause_gc().await,
            OwnerId::FOUNDER,
            |_| false,
        )
        .unwrap();
    assert!(matches!(needed[..], [Needed { is_here: true, .. }]) && scene.reads());
    snapshot.dump(&mut dump).unwrap();
    let [piece, data] = ["piece", "data"].map(|name| dir.path().join(name));
    std::fs::write(&piece, &scene.bytes).unwrap();
    let source = |_| std::fs::File::open(&piece).map(Some);
    let store = Restoration::of_dump(
        &data,
        &[],
        CLUSTER,
        [9; 32].into(),
        &dump[..],
        &source,
        false,
    )
    .unwrap()
    .0
    .finish(gossip_cdn_protocol::model::fixture::node(1), true)
    .unwrap();
    assert!(
        store.usage().remote.is_none() && bytes(&store, scene.hash) == Some(scene.bytes.clone())
    );
}

#[tokio::test]
async fn a_remote_tier_that_is_away_or_seems_empty_confirms_nothing_and_loses_nothing() {
    let scene = Scene::only_offloaded().await;
    let objects = std::mem::take(&mut *scene.remote.objects.lock());
    for is_away in [true, false] {
        scene.remote.is_away.store(is_away, Ordering::Relaxed);
        assert!(!scene.fixture.store.is_whole(scene.hash).await);
        scene.fixture.drain().await;
    }
    assert_eq!(
        scene.fixture.store.remote_error(),
        Some(RemoteTierError::Unmarked)
    );
    *scene.remote.objects.lock() = objects;
    scene.offloader.check_marker().await.unwrap();
    assert!(scene.reads());
}

#[tokio::test]
async fn an_object_that_changes_after_a_good_read_is_not_served_and_not_deleted() {
    let scene = Scene::only_offloaded().await;
    assert!(scene.reads());
    scene
        .remote
        .objects
        .lock()
        .get_mut(&scene.name().to_string())
        .unwrap()[500_000] ^= 1;
    assert!(scene.fixture.bytes(scene.hash).is_none());
    scene.carry().await;
    assert_eq!(
        (
            scene.fixture.store.damaged(9).unwrap(),
            scene.remote.names().len()
        ),
        (vec![scene.hash], 1)
    );
}

#[tokio::test]
async fn file_and_object_stand_in_for_each_other() {
    let scene = Scene::unsent().await;
    scene.carry().await;
    scene
        .remote
        .delete(&scene.name().to_string())
        .await
        .unwrap();
    assert!(!scene.fixture.store.is_whole(scene.hash).await);
    scene.carry().await;
    std::fs::write(
        scene.fixture.store.shared.folder.disk.block(scene.hash),
        vec![0; SIZE],
    )
    .unwrap();
    assert!(!scene.fixture.store.is_whole(scene.hash).await);
    scene.fixture.drain().await;
    assert!(scene.reads());
}

#[tokio::test]
async fn late_news_of_an_old_object_does_not_touch_a_new_copy() {
    let scene = Scene::only_offloaded().await;
    let old = scene.name();
    scene.delete().await;
    publish(&scene.fixture, 2, &scene.bytes).await;
    scene
        .fixture
        .store
        .change_remote(RemoteChange::Sent(old))
        .await
        .unwrap();
    assert!(!scene.squeeze().await);
    scene.carry().await;
    scene.remote.delete(&old.to_string()).await.unwrap();
    assert!(scene.squeeze().await && scene.reads());
}

#[tokio::test]
async fn the_same_bytes_again_keep_the_name_of_their_object() {
    let scene = Scene::only_offloaded().await;
    let names = scene.remote.names();
    publish(&scene.fixture, 2, &scene.bytes).await;
    scene.carry().await;
    assert_eq!(scene.remote.names(), names);
    assert!(scene.squeeze().await && scene.reads());
}

#[tokio::test]
async fn both_queues_outlive_a_crash() {
    let scene = Scene::only_offloaded().await;
    let other = noise(100_000, 2);
    scene.delete().await;
    publish(&scene.fixture, 2, &other).await;
    scene.fixture.drain().await;
    let after = scene.fixture.after_a_crash();
    after
        .store
        .attach(Arc::<MemoryTier>::clone(&scene.remote))
        .await
        .unwrap()
        .round(&mut None)
        .await
        .unwrap();
    assert_matches!(&scene.remote.names()[..], [name] if name.starts_with(&ContentHash::of(&other).to_string()));
    let usage = after.store.usage().remote.unwrap();
    assert_eq!(
        (
            usage.bytes,
            usage.spare_bytes,
            usage.unsent_bytes,
            usage.undeleted
        ),
        (100_000, 100_000, 0, 0)
    );
}

#[tokio::test]
async fn a_copy_that_is_let_go_leaves_the_remote_and_only_a_file_can_be_kept_again() {
    for (scene, has_file) in [
        (Scene::unsent().await, true),
        (Scene::only_offloaded().await, false),
    ] {
        scene.carry().await;
        let store = &scene.fixture.store;
        for (change, objects) in [
            (
                KeepingChange::HandOff(Piece::Whole, store.names(scene.hash).unwrap().unwrap()),
                0,
            ),
            (KeepingChange::Keep, has_file.into()),
        ] {
            store
                .persist(Persist {
                    keeping: vec![(scene.hash, change)],
                    ..Persist::default()
                })
                .await
                .await
                .unwrap()
                .unwrap();
            scene.carry().await;
            assert_eq!(
                (
                    scene.remote.names().len(),
                    store.holds(scene.hash),
                    store.usage().damaged
                ),
                (objects, Ok(has_file), 0)
            );
        }
    }
}

#[tokio::test]
async fn a_node_that_takes_another_id_neither_confirms_nor_deletes() {
    let scene = Scene::only_offloaded().await;
    scene.fixture.store.take_key([9; 32]).await.unwrap();
    assert!(!scene.fixture.store.is_whole(scene.hash).await);
    scene.delete().await;
    assert!(scene.offloader.round(&mut None).await.is_err() && scene.remote.names().len() == 1);
}

#[tokio::test]
async fn spare_files_stay_while_the_bucket_is_empty() {
    let scene = Scene::unsent().await;
    scene.carry().await;
    let objects = std::mem::take(&mut *scene.remote.objects.lock());
    assert!(scene.offloader.check_marker().await.is_err());
    scene.remote.is_away.store(true, Ordering::Relaxed);
    assert!(scene.offloader.check_marker().await.is_err());
    assert!(!scene.squeeze().await && scene.reads());
    scene.remote.is_away.store(false, Ordering::Relaxed);
    *scene.remote.objects.lock() = objects;
    scene.offloader.check_marker().await.unwrap();
    assert!(scene.squeeze().await && scene.reads());
}

#[tokio::test]
async fn a_scrub_notices_an_object_that_is_cut_off_within_its_tree() {
    let scene = Scene::unsent().await;
    scene.carry().await;
    let name = scene.name().to_string();
    scene.remote.objects.lock().get_mut(&name).unwrap().pop();
    assert!(!scene.fixture.store.is_whole(scene.hash).await);
}

#[tokio::test]
async fn an_object_outlasts_damage_to_its_tree() {
    spoil_and_rebuild(|object| object[SIZE + 3] ^= 1).await;
    spoil_and_rebuild(|object| object.truncate(SIZE + 3)).await;
}

/// Spoils the object of a block that has no file, and rebuilds the block from that object alone.
async fn spoil_and_rebuild(spoil: fn(&mut Vec<u8>)) {
    let scene = Scene::only_offloaded().await;
    let store = &scene.fixture.store;
    let names = scene.remote.names();
    spoil(scene.remote.objects.lock().get_mut(&names[0]).unwrap());
    assert!(!store.is_whole(scene.hash).await);
    scene.carry().await;
    let suspect = store.suspects_after(None, 9).unwrap().remove(0);
    let (block, piece) = suspect.piece().unwrap().unwrap();
    let read = async |number| {
        Ok(crate::Stripe::combine(
            block,
            number,
            &[(piece, store.read_unverified(block, piece, number).await?)],
        )
        .unwrap())
    };
    suspect.rebuild(read).await.unwrap();
    scene.carry().await;
    assert!(scene.squeeze().await && scene.reads() && scene.remote.names() == names);
}

#[tokio::test]
async fn an_object_is_the_file_of_its_block_and_no_damaged_tree_is_sent() {
    let scene = Scene::unsent().await;
    let path = scene.fixture.store.shared.folder.disk.block(scene.hash);
    let file = std::fs::read(&path).unwrap();
    scene.carry().await;
    assert!(scene.remote.objects.lock()[&scene.name().to_string()] == file);
    assert!(scene.squeeze().await && scene.fixture.files("blocks").is_empty());

    let scene = Scene::unsent().await;
    let path = scene.fixture.store.shared.folder.disk.block(scene.hash);
    crate::fixture::flip(&path, SIZE as u64 + 3);
    assert!(scene.offloader.round(&mut None).await.is_err());
    assert!(scene.remote.names().is_empty() && !scene.fixture.store.holds(scene.hash).unwrap());
}
