//! Reads blocks for clients and for other nodes. Reads verify the content hash to
//! detect bit rot.
//!
//! 1. Every byte is verified each time that it is read from the disk: a small block against its
//!    hash, and a large one by its [`FileReader`].
//! 2. A copy that fails verification no longer counts, and stays as a [suspect](crate::suspects).
//!    So does a copy whose file has the wrong length, or gives an I/O error.
//!
//! Garbage collection does not interrupt a reader. The file is only unlinked, and its space is
//! freed when the last reader closes it.

pub(super) mod buffers;
pub(super) mod checksums;
mod copies;
pub(super) mod damage;
pub(super) mod encoder;
pub(super) mod file_reader;
pub(super) mod guards;
pub(super) mod hot;
pub(super) mod medium;
pub(super) mod presence;
pub(super) mod tree;
pub(super) mod writer;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use damage::Evidence;
use file_reader::FileReader;
use gossip_cdn_protocol::{ContentHash, StoreError};
use medium::{Medium, cause_of};
use redb::Error;

use super::disks::Location;
use super::view::View;
use super::{Shared, reading, tables};

/// An open block that this node stores.
#[derive(Debug, Clone)]
pub enum BlockReader {
    /// All its bytes, checked.
    Inline(Bytes),
    /// Its file, or its object in the remote tier.
    File(FileReader),
}

impl BlockReader {
    /// Length of the block in bytes.
    pub fn size(&self) -> u64 {
        match self {
            Self::Inline(bytes) => bytes.len() as u64,
            Self::File(file) => file.size(),
        }
    }
}

/// Why a block from a peer was not stored.
#[derive(Debug, thiserror::Error)]
pub enum PutError {
    /// Its bytes do not match the hash: the sender misbehaves.
    #[error("the received data does not match the block's hash")]
    WrongBytes,
    /// Larger than [`super::INLINE_MAX`]: it has to come as an [`super::Incoming`].
    #[error("the block is too large to be stored in the database")]
    TooLarge,
    /// Not all bytes are here yet, or their disk has failed.
    #[error("the block has not been received completely")]
    Incomplete,
    /// A file cannot be written.
    #[error("cannot write the block to disk: {0}")]
    Local(#[from] io::Error),
    /// The database cannot be written.
    #[error("{0}")]
    Store(#[from] StoreError),
}

/// Most lookups of one block. The block may be deleted and stored again between the lookup and the
/// opening of its file.
const MAX_LOOKUPS: usize = 3;

/// When a file on a further disk is opened. That may block the thread, because the disk may hang.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OpenFile {
    Now,
    AtFirstRead,
}

/// Opens a block without waiting for a further disk. Looks the block up in `snapshot` first, if
/// that is given. Returns `None` if this node has no copy, or if its copy is damaged.
pub(super) fn open(
    shared: &Arc<Shared>,
    snapshot: Option<View>,
    hash: ContentHash,
) -> Result<Option<BlockReader>, StoreError> {
    open_with(shared, snapshot, hash, OpenFile::AtFirstRead)
}

/// Opens a block like [`open`], but blocks the thread until a file on a further disk is open.
pub(super) fn open_blocking(
    shared: &Arc<Shared>,
    hash: ContentHash,
) -> Result<Option<BlockReader>, StoreError> {
    open_with(shared, None, hash, OpenFile::Now)
}

/// Looks a block up in the database, and opens its bytes. Returns `None` if this node has no usable
/// copy. A copy that turns out to be damaged or gone is reported to the writer.
fn open_with(
    shared: &Arc<Shared>,
    mut snapshot: Option<View>,
    hash: ContentHash,
    open_file: OpenFile,
) -> Result<Option<BlockReader>, StoreError> {
    if shared.damages.is_noted(hash) {
        return Ok(None);
    }

    let mut last_location = Location::default();
    for _ in 0..MAX_LOOKUPS {
        // Only the first lookup uses the snapshot, which may be out of date.
        let is_from_snapshot = snapshot.is_some();
        let place = reading(|| match snapshot.take() {
            Some(view) => look_up(&view, hash),
            None => look_up(&shared.view()?, hash),
        })?;
        let (size, location) = match place {
            None => return Ok(None),
            Some(BlockPlace::Inline(bytes)) => return Ok(verify_small(shared, hash, bytes)),
            Some(BlockPlace::File { size, location }) => (size, location),
        };
        last_location = location;

        let Some(disk) = shared.online_disk(location.disk) else {
            // The block may have moved to another disk since the snapshot.
            if is_from_snapshot {
                continue;
            }
            shared.note_damage(hash, shared.evidence_of_absent_disk(location));
            return Ok(None);
        };
        if disk.is_further() && open_file == OpenFile::AtFirstRead {
            let reader = FileReader::new(shared, hash, size, None);
            return Ok(Some(BlockReader::File(reader)));
        }

        let medium = match disk.open(disk.block(hash)) {
            Ok(Some(file)) => Medium::File(file, location),
            Ok(None) => match shared.object(hash, size)? {
                Some(object) => Medium::Object(object),
                // The block may have been deleted or moved since the lookup.
                None => continue,
            },
            Err(error) => {
                report_open_error(shared, hash, location, &error)?;
                return Ok(None);
            }
        };
        if medium.has_other_length_than(tree::file_length(size)) {
            shared.note_damage(hash, medium.evidence());
            return Ok(None);
        }
        let reader = FileReader::new(shared, hash, size, Some(medium));
        return Ok(Some(BlockReader::File(reader)));
    }

    // The database keeps listing a file that is not there. Other files may be gone too.
    if let Some(disk) = shared.online_disk(last_location.disk) {
        disk.chores.lock().needs_check = true;
    }
    shared.note_damage(hash, Evidence::NoFile(last_location));
    Ok(None)
}

/// Reports a copy as damaged after its file could not be opened. Fails instead if `error` says
/// nothing about the copy, as when the process has too many open files.
fn report_open_error(
    shared: &Shared,
    hash: ContentHash,
    location: Location,
    error: &io::Error,
) -> Result<(), StoreError> {
    let Some(cause) = cause_of(error) else {
        return Err(StoreError(format!(
            "cannot open the file of block {hash}: {error}"
        )));
    };
    shared.note_damage(hash, Evidence::File(location, cause));
    Ok(())
}

/// Returns a reader of a small block if `bytes` match its hash. Otherwise reports the damage.
fn verify_small(shared: &Shared, hash: ContentHash, bytes: Bytes) -> Option<BlockReader> {
    if ContentHash::of(&bytes) != hash {
        shared.note_damage(hash, Evidence::Inline);
        return None;
    }
    Some(BlockReader::Inline(bytes))
}

/// Where the bytes of a block are stored.
enum BlockPlace {
    /// In the database.
    Inline(Bytes),
    File {
        size: u64,
        location: Location,
    },
}

/// Returns where a block is stored, or `None` if this node does not store it.
fn look_up(view: &View, hash: ContentHash) -> Result<Option<BlockPlace>, Error> {
    // Look for small blocks first: they need no other lookup.
    if let Some(bytes) = tables::inline::get(view, hash)? {
        return Ok(Some(BlockPlace::Inline(bytes)));
    }
    let Some(size) = view.get(tables::BLOCKS, &hash.0)? else {
        return Ok(None);
    };
    Ok(Some(BlockPlace::File {
        size: size.value(),
        location: view.location(hash)?,
    }))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs::File;

    use std::os::unix::fs::FileExt;

    use futures_util::TryStreamExt as _;
    use gossip_cdn_protocol::{Record, Store as _};

    use super::super::DamageCounts;
    use super::super::fixture::{Fixture, blob, content, flip, noise, write};
    use super::super::folder::Folder;
    use super::file_reader::ReadError;
    use super::tree::{GROUP, TREELESS_MAX};
    use super::*;

    async fn with_block(bytes: &[u8]) -> (Fixture, ContentHash) {
        let fixture = Fixture::new();
        let stored = fixture.upload(bytes).await;
        let record = write(&Record::default(), 1, 5, content(bytes, None));
        fixture.persist(&[(blob(1), &record)]).await;
        (fixture, stored.hash)
    }

    #[tokio::test]
    async fn what_is_not_here_or_not_asked_for_at_a_group_is_not_encoded() {
        let (fixture, hash) = with_block(&noise(100_000, 1)).await;
        let group = GROUP as u64;
        assert!(
            !fixture
                .store
                .encode(ContentHash::of(b"other"), 0..group, Vec::new())
                .await
                .unwrap()
        );
        for (start, end) in [
            (1, group),
            (group - 1, group),
            (7 * group, 100_000),
            (0, 100_001),
            (0, 1),
            (group, 0),
            (0, u64::MAX),
        ] {
            let refused = fixture
                .store
                .encode(hash, start..end, Vec::new())
                .await
                .unwrap_err();
            assert_eq!(
                refused.kind(),
                io::ErrorKind::InvalidInput,
                "{start}..{end}"
            );
        }
        assert!(
            fixture
                .store
                .encode(hash, 6 * group..100_000, Vec::new())
                .await
                .unwrap()
        );
        let (fixture, hash) = with_block(b"").await;
        assert!(fixture.store.encode(hash, 0..0, Vec::new()).await.unwrap());
    }

    #[tokio::test]
    async fn a_block_that_is_open_for_a_peer_is_sent_although_it_is_collected() {
        let bytes = noise(70 * GROUP, 1);
        let (fixture, hash) = with_block(&bytes).await;
        let encoder = fixture.store.encoder(hash).unwrap().unwrap();
        let record = fixture.store.blob(blob(1)).unwrap().unwrap();
        fixture
            .persist(&[(
                blob(1),
                &write(&record, 1, 9, gossip_cdn_protocol::Content::Tombstone),
            )])
            .await;
        fixture.drain().await;
        assert!(fixture.files("blocks").is_empty());
        let size = encoder.size();
        let chunks: Vec<Bytes> = encoder.stream(0..size).try_collect().await.unwrap();
        let sent = chunks.concat();
        assert!(tree::decode(hash, size, &(0..size), sent).unwrap() == bytes);
    }

    #[tokio::test]
    async fn the_steps_of_a_stream_add_up_to_one_encoding_of_the_range() {
        for size in [
            64 * GROUP + 1,
            96 * GROUP + 100,
            129 * GROUP,
            200 * GROUP - 1,
        ] {
            let bytes = noise(size, 1);
            let (fixture, hash) = with_block(&bytes).await;
            let size = size as u64;
            let group = GROUP as u64;
            for range in [
                0..size,
                group..size,
                3 * group..64 * group,
                32 * group..size,
            ] {
                let mut expected = Vec::new();
                tree::encode_whole(hash, &bytes, &range, &mut expected).unwrap();
                let encoder = fixture.store.encoder(hash).unwrap().unwrap();
                let chunks: Vec<Bytes> = encoder.stream(range.clone()).try_collect().await.unwrap();
                assert!(chunks.len() > 1, "{range:?} of {size}");
                assert!(chunks.concat() == expected, "{range:?} of {size}");
            }
        }
    }

    #[tokio::test]
    async fn a_damaged_group_is_never_sent() {
        for groups in [10, 70] {
            let bytes = noise(groups * GROUP, 1);
            let (fixture, hash) = with_block(&bytes).await;
            let file = std::fs::OpenOptions::new()
                .write(true)
                .open(fixture.store.shared.folder.disk.block(hash))
                .unwrap();
            file.write_all_at(b"damaged", 5 * GROUP as u64).unwrap();
            let mut sent = Vec::new();
            let error = fixture
                .store
                .encode(hash, 0..bytes.len() as u64, &mut sent)
                .await
                .unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
            assert!(sent.len() < 6 * GROUP && !sent.windows(7).any(|window| window == b"damaged"));
            assert!(
                fixture.store.block(hash).unwrap().is_none(),
                "it counts as missing at once"
            );
        }
    }

    /// Restarts a store with a block and its record, after `spoil` changed its folder.
    async fn restarted(bytes: &[u8], spoil: impl FnOnce(&Fixture)) -> (Fixture, ContentHash) {
        let (fixture, hash) = with_block(bytes).await;
        let record = fixture.store.blob(blob(1)).unwrap().unwrap();
        fixture.persist(&[(blob(2), &record)]).await;
        fixture.fill_tables().await;
        spoil(&fixture);
        (fixture.reopened(), hash)
    }

    fn file_reader(fixture: &Fixture, hash: ContentHash) -> FileReader {
        match fixture.store.block(hash).unwrap() {
            Some(BlockReader::File(file)) => file,
            other => panic!("not a file but {other:?}"),
        }
    }

    async fn assert_missing(fixture: &Fixture, hash: ContentHash) {
        assert!(
            fixture.store.block(hash).unwrap().is_none() && !fixture.store.holds(hash).unwrap(),
            "it counts as missing at once"
        );
        fixture.drain().await;
        assert!(
            fixture.store.block(hash).unwrap().is_none() && !fixture.store.holds(hash).unwrap()
        );
        assert_eq!(
            fixture
                .store
                .missing(None, 9)
                .unwrap()
                .iter()
                .map(|missing| missing.hash)
                .collect::<Vec<_>>(),
            [hash]
        );
        assert_eq!(
            (
                fixture.store.usage().damaged,
                fixture.store.usage().block_bytes
            ),
            (1, 0)
        );
        assert_eq!(
            fixture.store.damage(),
            DamageCounts {
                blocks: 1,
                ..DamageCounts::default()
            }
        );
    }

    #[tokio::test]
    async fn any_range_of_a_file_can_be_read() {
        let bytes = noise(70 * GROUP + 5, 1);
        let (fixture, hash) = restarted(&bytes, |_| ()).await;
        let first = file_reader(&fixture, hash);
        for range in [
            0..1,
            GROUP - 1..GROUP + 1,
            5 * GROUP + 3..7 * GROUP,
            70 * GROUP..70 * GROUP + 5,
        ] {
            assert_eq!(
                first.read(range.start as u64, range.len()).await.unwrap(),
                bytes[range]
            );
        }
        for (start, length) in [(0, 0), (0, bytes.len() + 1), (u64::MAX, 1)] {
            assert_matches!(first.read(start, length).await, Err(ReadError::Local(_)));
        }
        assert_eq!(first.read(0, bytes.len()).await.unwrap(), bytes);
    }

    #[tokio::test]
    async fn a_bit_that_flips_in_a_running_store_reaches_no_reader_whether_it_was_read_before_or_not()
     {
        for (size, was_read) in [
            (10 * GROUP, false),
            (10 * GROUP, true),
            (70 * GROUP, false),
            (70 * GROUP, true),
        ] {
            let bytes = noise(size, 1);
            let (fixture, hash) = with_block(&bytes).await;
            let file = file_reader(&fixture, hash);
            if was_read {
                assert_eq!(file.read(0, size).await.unwrap(), bytes);
                // Some file systems cannot tell what is in memory.
                assert!(
                    file.read_if_cached(5, GROUP)
                        .is_none_or(|found| found == bytes[5..5 + GROUP])
                );
            }
            flip(
                &fixture.store.shared.folder.disk.block(hash),
                6 * GROUP as u64,
            );
            assert_eq!(file.read_if_cached(6 * GROUP as u64 + 9, 1), None);
            assert_matches!(
                file.read(6 * GROUP as u64 + 9, 1).await,
                Err(ReadError::Damaged)
            );
            assert_missing(&fixture, hash).await;
        }
    }

    #[tokio::test]
    async fn of_a_damaged_copy_no_bad_group_is_read_and_it_stays_until_another_is_fetched() {
        let bytes = noise(70 * GROUP, 1);
        let (holder, _) = with_block(&bytes).await;
        let spoil = |fixture: &Fixture| {
            flip(
                &fixture
                    .store
                    .shared
                    .folder
                    .disk
                    .block(ContentHash::of(&bytes)),
                5 * GROUP as u64 + 7,
            )
        };
        let (fixture, hash) = restarted(&bytes, spoil).await;
        let first = file_reader(&fixture, hash);
        assert_eq!(first.read(0, 5 * GROUP).await.unwrap(), bytes[..5 * GROUP]);
        assert_matches!(
            first.read(4 * GROUP as u64, 2 * GROUP).await,
            Err(ReadError::Damaged)
        );
        assert_missing(&fixture, hash).await;
        // The block is still missing after a restart, and still has its file.
        let fixture = fixture.reopened();
        assert_eq!(
            (fixture.store.usage().damaged, fixture.files("blocks").len()),
            (1, 1)
        );
        let incoming = fixture.store.incoming(hash, bytes.len() as u64).unwrap();
        let super::super::Next::Fetch(part) = incoming.next() else {
            panic!("nothing has arrived")
        };
        let mut encoded = Vec::new();
        assert!(
            holder
                .store
                .encode(hash, part.range(), &mut encoded)
                .await
                .unwrap()
        );
        part.receive(crate::fixture::at_once(&encoded))
            .await
            .unwrap();
        drop(part);
        incoming.finish().await.unwrap();
        assert_eq!(fixture.store.usage().suspects, 0);
        assert!(fixture.bytes(hash) == Some(bytes));
        assert_eq!(
            (
                fixture.store.usage().damaged,
                fixture.store.damage().replaced
            ),
            (0, 1)
        );
        assert_eq!(fixture.store.missing(None, 9).unwrap(), []);
    }

    #[tokio::test]
    async fn a_copy_whose_files_are_gone_or_cut_is_missing() {
        let spoils: [fn(&Folder, ContentHash, u64); 4] = [
            |folder, hash, _| std::fs::remove_file(folder.disk.block(hash)).unwrap(),
            |folder, hash, size| {
                File::options()
                    .write(true)
                    .open(folder.disk.block(hash))
                    .unwrap()
                    .set_len(tree::file_length(size) - 1)
                    .unwrap()
            },
            |folder, hash, size| {
                File::options()
                    .write(true)
                    .open(folder.disk.block(hash))
                    .unwrap()
                    .set_len(tree::file_length(size) + 1)
                    .unwrap()
            },
            |folder, hash, size| {
                let file = File::options().write(true).open(folder.disk.block(hash));
                file.unwrap().set_len(size).unwrap();
            },
        ];
        for (size, spoils) in [
            (100_000, &spoils[..3]),
            (TREELESS_MAX, &spoils[..3]),
            (TREELESS_MAX + 1, &spoils),
        ] {
            let bytes = noise(size, 1);
            for spoil in spoils {
                let hash = ContentHash::of(&bytes);
                let (fixture, hash) = restarted(&bytes, |fixture| {
                    spoil(&fixture.store.shared.folder, hash, size as u64)
                })
                .await;
                assert!(fixture.store.block(hash).unwrap().is_none());
                assert_missing(&fixture, hash).await;
            }
        }
        let bytes = noise(70 * GROUP, 1);
        let hash = ContentHash::of(&bytes);
        for offset in [0, 64, 5 * 64] {
            let (fixture, hash) = restarted(&bytes, |fixture| {
                let file = fixture.store.shared.folder.disk.block(hash);
                flip(&file, bytes.len() as u64 + offset);
            })
            .await;
            assert!(
                matches!(
                    file_reader(&fixture, hash).read(0, bytes.len()).await,
                    Err(ReadError::Damaged)
                ),
                "without its tree nothing is sure"
            );
            assert_missing(&fixture, hash).await;
        }
    }

    #[tokio::test]
    async fn a_file_without_a_tree_is_checked_whole_when_any_of_it_is_read_first() {
        let bytes = noise(10 * GROUP + 5, 1);
        let (fixture, hash) = restarted(&bytes, |_| ()).await;
        assert_eq!(
            file_reader(&fixture, hash)
                .read(7 * GROUP as u64 + 3, 10)
                .await
                .unwrap(),
            bytes[7 * GROUP + 3..7 * GROUP + 13]
        );
        assert!(
            fixture.store.shared.checksums.confirm(hash, 0, &bytes),
            "all of it was read"
        );
        for offset in [0, 7 * GROUP as u64, 10 * GROUP as u64 + 4] {
            let (fixture, hash) = restarted(&bytes, |fixture| {
                flip(&fixture.store.shared.folder.disk.block(hash), offset)
            })
            .await;
            assert_matches!(
                file_reader(&fixture, hash).read(5 * GROUP as u64, 1).await,
                Err(ReadError::Damaged)
            );
            assert_missing(&fixture, hash).await;
        }
    }

    #[tokio::test]
    async fn a_small_block_that_is_not_what_its_name_says_is_missing_until_a_peer_has_it() {
        let bytes = noise(500, 1);
        let hash = ContentHash::of(&bytes);
        let spoil = |fixture: &Fixture| {
            let transaction = fixture.store.shared.database.begin_write().unwrap();
            let mut wrong = bytes.clone();
            wrong[77] ^= 1;
            transaction
                .open_table(tables::INLINE.definition)
                .unwrap()
                .insert(&hash.0, &wrong[..])
                .unwrap();
            transaction.commit().unwrap();
        };
        let (fixture, _) = restarted(&bytes, spoil).await;
        assert!(fixture.store.holds(hash).unwrap(), "nobody read it yet");
        let mut sent = Vec::new();
        assert!(!fixture.store.encode(hash, 0..500, &mut sent).await.unwrap() && sent.is_empty());
        assert_missing(&fixture, hash).await;
        fixture
            .store
            .put_verified(hash, bytes.clone().into())
            .await
            .unwrap();
        assert_eq!(fixture.bytes(hash), Some(bytes.clone()));
        assert_eq!(
            (
                fixture.store.usage().damaged,
                fixture.store.damage().replaced
            ),
            (0, 1)
        );
        // A client that uploads the same bytes brings a good copy, too.
        let (fixture, _) = restarted(&bytes, spoil).await;
        let stored = fixture.upload(&bytes).await;
        fixture
            .persist(&[(
                blob(3),
                &write(&Record::default(), 1, 9, content(&bytes, None)),
            )])
            .await;
        drop(stored);
        assert_eq!(fixture.reopened().bytes(hash), Some(bytes));
    }

    #[tokio::test]
    async fn a_good_copy_that_takes_the_place_of_a_damaged_one_stays() {
        let bytes = noise(100_000, 1);
        let hash = ContentHash::of(&bytes);
        let (fixture, _) = restarted(&bytes, |fixture| {
            flip(&fixture.store.shared.folder.disk.block(hash), 7)
        })
        .await;
        let first = file_reader(&fixture, hash);
        // A client uploads the same bytes before the damage is found. The damage concerns the old
        // file.
        let stored = fixture.upload(&bytes).await;
        assert_matches!(first.read(0, 1).await, Err(ReadError::Damaged));
        fixture.drain().await;
        assert!(fixture.bytes(hash).as_ref() == Some(&bytes) && fixture.store.usage().damaged == 0);
        drop(stored);
        // While the block is pinned, nothing is unlinked.
        let (fixture, _) = restarted(&bytes, |fixture| {
            flip(&fixture.store.shared.folder.disk.block(hash), 7)
        })
        .await;
        let guard = super::super::BlockGuard::new(&fixture.store.shared, hash);
        assert_matches!(
            file_reader(&fixture, hash).read(0, 1).await,
            Err(ReadError::Damaged)
        );
        assert_missing(&fixture, hash).await;
        assert_eq!(fixture.files("blocks").len(), 1);
        drop(fixture.upload(&bytes).await);
        drop(guard);
        fixture.drain().await;
        assert!(fixture.bytes(hash) == Some(bytes));
    }
}
