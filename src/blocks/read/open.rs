//! Opens one block of a file for reading, and fetches it from a peer if this node does not have it.
//!
//! 1. A missing block is fetched from a peer. A large block is streamed to the reader while it
//!    arrives, and each chunk is verified before it is sent. A reader waits at most [`FIRST_BYTE`]
//!    for the first byte. If the reader gives up, the node still continues to search for a peer
//!    that has the block.
//! 2. A blob's record (its metadata) may come from a dishonest peer. A block is not served if its
//!    size differs from the size in the record.
//! 3. The store verifies every byte that is read. A corrupt block counts as missing, so it is
//!    fetched again from another node (read repair). If no node has an intact copy, the reader
//!    combines the damaged ones.

use std::time::Duration;

use gossip_cdn_protocol::StoreError;
use gossip_cdn_protocol::placement::transfer::MAX_BATCH_BYTES;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_store::{Arriving, BlockReader, INLINE_MAX, ReadError, Store};
use tokio::time::{sleep, timeout};

use super::stream::{ChunkBudget, Source};
use super::{Opened, Reader};
use crate::Error;

/// How long a reader waits for the first byte of a block that is not here. A guess: longer than
/// people wait, shorter than proxies do.
const FIRST_BYTE: Duration = Duration::from_secs(30);
/// How often a reader that waits for bytes looks whether any transfer is still bringing them.
const STALL_CHECK: Duration = Duration::from_secs(1);

/// A block that a record names, and what is needed to fetch it.
#[derive(Clone)]
pub(super) struct WantedBlock {
    reader: Reader,
    missing: Missing,
}

impl Reader {
    /// Pairs a `missing` block with this reader, so that the block can be fetched later.
    pub(super) fn wanted_block(&self, missing: Missing) -> WantedBlock {
        WantedBlock {
            reader: self.clone(),
            missing,
        }
    }

    /// Opens a block through this node's store, to be read from `offset` on. The block is fetched
    /// from another node if `local_copy` is `None` or damaged.
    pub(super) async fn open_stored(
        &self,
        missing: Missing,
        local_copy: Option<BlockReader>,
        offset: u64,
    ) -> Result<Opened, Error> {
        let wanted = self.wanted_block(missing);
        match local_copy {
            // A complete block in memory needs no check.
            Some(BlockReader::Inline(bytes)) if bytes.len() as u64 == wanted.missing.size => {
                Ok(Opened::hit(Source::Memory(bytes)))
            }
            Some(copy) if !wanted.is_damaged(&copy, offset).await? => {
                Ok(Opened::hit(wanted.source_from(copy)?))
            }
            Some(_) | None => Ok(Opened::miss(wanted.fetch(offset).await?)),
        }
    }
}

impl WantedBlock {
    fn store(&self) -> &Store {
        &self.reader.blocks().store
    }

    pub(super) fn chunk_budget(&self) -> &ChunkBudget {
        &self.reader.blocks().budgets.chunks
    }

    /// Returns whether the local copy is damaged at `offset`. Reads one byte as a test, because
    /// errors cannot be reported after the response has begun.
    async fn is_damaged(&self, copy: &BlockReader, offset: u64) -> Result<bool, Error> {
        let BlockReader::File(file) = copy else {
            return Ok(false);
        };
        // A wrong size is the record's fault, and `source_from` reports it.
        if file.size() != self.missing.size || offset >= file.size() {
            return Ok(false);
        }
        if file.read_if_cached(offset, 1).is_some() {
            return Ok(false);
        }

        match file.read(offset, 1).await {
            Ok(_) => Ok(false),
            Err(ReadError::Damaged) => Ok(true),
            Err(ReadError::Local(error)) if file.is_from_remote() => {
                tracing::debug!(%error, "cannot read a block from the external object store");
                Err(Error::RemoteTierUnavailable)
            }
            Err(ReadError::Local(error)) => Err(StoreError(error.to_string()).into()),
        }
    }

    /// Fetches the block from another node. Returns when the block is here, or when the byte at
    /// `offset` has arrived. Gives up after [`FIRST_BYTE`].
    pub(super) async fn fetch(&self, offset: u64) -> Result<Source, Error> {
        let has_room = self
            .store()
            .room_to_fetch(std::slice::from_ref(&self.missing));
        if matches!(has_room, Ok(false)) {
            return Err(Error::NoRoom);
        }

        let result = timeout(FIRST_BYTE, self.request_and_wait(offset))
            .await
            .unwrap_or(Err(Error::NoHolder));

        // A fetch that failed for lack of room also ends in `NoHolder`, so check the room again.
        // The block may have been fetched in a batch that did not fit, or other blocks may have
        // taken its room since the check above.
        if matches!(result, Err(Error::NoHolder)) {
            let has_room = self
                .store()
                .room_for(self.missing.size.max(MAX_BATCH_BYTES));
            if matches!(has_room, Ok(false)) {
                return Err(Error::NoRoom);
            }
        }
        result
    }

    /// Asks the core for the block. Waits until the block is stored or, if it is large, until the
    /// byte at `offset` has arrived.
    async fn request_and_wait(&self, offset: u64) -> Result<Source, Error> {
        // The core must hear of this reader even if bytes are arriving already: their transfer may
        // be throttled.
        let transfer = self.reader.blocks().driver.want(self.missing.clone()).await;
        if self.missing.size <= INLINE_MAX as u64 {
            transfer.await?;
            return self.open_fetched();
        }

        tokio::select! {
            // Poll the core's reply first: a transfer that has failed everywhere may look like one
            // that is about to begin.
            biased;
            result = transfer => {
                result?;
                self.open_fetched()
            }
            arriving = self.wait_for_byte(offset) => {
                if arriving.size != self.missing.size {
                    return Err(Error::NoHolder);
                }
                Ok(Source::Arriving(arriving, Box::new(self.clone())))
            }
        }
    }

    /// Waits until a transfer has brought the byte at `offset`, and returns the arriving block. If
    /// a transfer ends without that byte, waits for the next transfer.
    async fn wait_for_byte(&self, offset: u64) -> Arriving {
        loop {
            let mut arriving = self.store().next_arriving(self.missing.hash).await;
            if arriving.wait_beyond(offset).await.is_ok() {
                return arriving;
            }
        }
    }

    /// Returns a source that combines the damaged pieces of the block. Fails unless they yield the
    /// byte at `offset`.
    pub(super) async fn combine(&self, offset: u64) -> Result<Source, Error> {
        self.reader
            .open_combined(self.missing.block(), offset..offset + 1)
            .await
    }

    /// Waits until no transfer of the block is running and its damaged pieces yield the byte at
    /// `offset`. Returns a source that combines those pieces.
    ///
    /// Transfers stall like this if every holder finds damage halfway through its copy.
    pub(super) async fn combine_when_stalled(&self, offset: u64) -> Source {
        loop {
            sleep(STALL_CHECK).await;
            if !self.store().is_arriving(self.missing.hash)
                && let Ok(source) = Box::pin(self.combine(offset)).await
            {
                return source;
            }
        }
    }

    /// Waits until the running transfer has stored the whole block, and opens it.
    pub(super) async fn await_transfer(&self) -> Result<Source, Error> {
        let transfer = self.reader.blocks().driver.want(self.missing.clone()).await;
        transfer.await?;
        self.open_fetched()
    }

    /// Opens the block that was just fetched. It can only be missing if its file has been
    /// overwritten meanwhile.
    fn open_fetched(&self) -> Result<Source, Error> {
        let copy = self.store().block(self.missing.hash)?;
        self.source_from(copy.ok_or(Error::NoHolder)?)
    }

    /// Turns this node's copy into a source. Fails if its size differs from the size in the record,
    /// which can only happen if the record comes from a dishonest node.
    fn source_from(&self, copy: BlockReader) -> Result<Source, Error> {
        if copy.size() != self.missing.size {
            tracing::warn!(
                blob = %self.missing.key.blob,
                "refusing to serve a blob whose content size differs from the size in its metadata"
            );
            return Err(Error::NoHolder);
        }
        Ok(match copy {
            BlockReader::Inline(bytes) => Source::Memory(bytes),
            BlockReader::File(file) => Source::File(file, Box::new(self.clone())),
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::Bytes;
    use gossip_cdn_protocol::io::RecordChange;
    use gossip_cdn_protocol::model::item::StateHash;
    use gossip_cdn_protocol::{
        BlobId, Block, Content, ContentHash, NodeId, Payload, Persist, Record, Stamp, VectorClock,
        Version,
    };
    use gossip_cdn_runtime::driver::{self, Inbox};
    use gossip_cdn_runtime::peers::{Peers, own_key};
    use gossip_cdn_server::tasks::Tasks;
    use gossip_cdn_store::{BlockGuard, INLINE_MAX, Next, Options, Store, Writer};
    use tokio::time::Instant;
    use uuid::Uuid;

    use super::*;
    use crate::Blocks;
    use crate::read::stream;

    fn reader(blocks: &Blocks) -> Reader {
        Reader::new(
            blocks.clone(),
            Peers::new(&own_key(&blocks.store), Default::default()),
            "test".to_owned(),
        )
    }

    /// Blocks in a folder of their own, and a core that never answers. Nothing is committed until
    /// the writer runs.
    fn blocks(dir: &std::path::Path) -> (Blocks, Writer, Inbox) {
        blocks_within(dir, None)
    }

    fn blocks_within(dir: &std::path::Path, space: Option<u64>) -> (Blocks, Writer, Inbox) {
        let (store, writer) = Store::open(
            dir,
            Options {
                space,
                ..Options::small("test", [7; 32])
            },
        )
        .unwrap();
        let (driver, inbox) = driver::channel(store.clone());
        let tasks = Tasks::new(|_| panic!("a reader leaves no work behind"));
        (Blocks::new(store, driver, tasks), writer, inbox)
    }

    /// The payload of a record with that hash and size, which may be false.
    fn payload(hash: ContentHash, size: u64) -> Payload {
        Payload::new(
            Block { hash, size }.into(),
            "text/plain".into(),
            Default::default(),
        )
    }

    /// Stores bytes, and a record that names them.
    async fn stored(blocks: &Blocks, writer: Writer, bytes: &[u8]) -> BlockGuard {
        let mut upload = blocks.store.upload();
        upload.write(Bytes::copy_from_slice(bytes)).await.unwrap();
        let stored = upload.finish().await.unwrap();
        let stamp = Stamp(1);
        let node = NodeId::from_public_key(&[1; 32]);
        let content = Content::Payload(payload(stored.hash, stored.size));
        let version = Version::new(
            stamp,
            node,
            content,
            VectorClock::from_iter([(node, stamp)]),
        );
        let key = blocks.store.key(BlobId(Uuid::from_u128(1)));
        let change = RecordChange {
            key,
            record: Record::from(vec![version]),
            state: StateHash(0),
        };
        let (reply, durable) = tokio::sync::oneshot::channel();
        blocks.store.clone().room().await.persist(
            Persist {
                records: vec![change],
                ..Persist::default()
            },
            reply,
        );
        blocks.store.close();
        writer.run().await.unwrap();
        assert_eq!(durable.await.unwrap(), Ok(()));
        stored.guard
    }

    /// Opens a block for a record that says it has `size` bytes.
    async fn opened(blocks: &Blocks, hash: ContentHash, size: u64) -> Result<Opened, Error> {
        reader(blocks)
            .open_stored(
                Missing {
                    hash,
                    size,
                    key: blocks.store.key(BlobId(Uuid::nil())),
                },
                blocks.store.block(hash)?,
                0,
            )
            .await
    }

    /// The source of a block that is here.
    pub(in crate::read) async fn source_of(dir: &std::path::Path, bytes: &[u8]) -> Source {
        let (blocks, writer, _inbox) = blocks(dir);
        let _guard = stored(&blocks, writer, bytes).await;
        opened(&blocks, ContentHash::of(bytes), bytes.len() as u64)
            .await
            .unwrap()
            .source
    }

    #[tokio::test]
    async fn a_block_that_arrives_shorter_than_said_is_an_error_not_an_endless_body() {
        let dir = tempfile::tempdir().unwrap();
        let (blocks, _writer, _inbox) = blocks(dir.path());
        let hash = ContentHash::of(b"");
        let _incoming = blocks.store.incoming(hash, 0).unwrap();
        let arriving = blocks.store.next_arriving(hash).await;
        let missing = Missing {
            hash,
            size: 10,
            key: blocks.store.key(BlobId(Uuid::nil())),
        };
        let body = stream::read(
            Source::Arriving(
                arriving,
                Box::new(WantedBlock {
                    reader: reader(&blocks),
                    missing,
                }),
            ),
            0..10,
        );
        let chunks: std::io::Result<Vec<Bytes>> =
            futures_util::TryStreamExt::try_collect(body).await;
        assert_eq!(
            chunks.unwrap_err().kind(),
            std::io::ErrorKind::UnexpectedEof
        );
    }

    #[tokio::test]
    async fn a_block_of_another_size_than_its_record_says_is_not_served() {
        for bytes in [vec![1; 100], vec![1; INLINE_MAX + 100]] {
            let dir = tempfile::tempdir().unwrap();
            let (blocks, writer, _inbox) = blocks(dir.path());
            let _guard = stored(&blocks, writer, &bytes).await;
            let hash = ContentHash::of(&bytes);
            let size = bytes.len() as u64;
            assert!(
                opened(&blocks, hash, size)
                    .await
                    .is_ok_and(|opened| opened.is_hit)
            );
            for lie in [0, 1, size - 1, size + 1, u64::MAX] {
                assert!(
                    matches!(opened(&blocks, hash, lie).await, Err(Error::NoHolder)),
                    "{lie}"
                );
            }
        }
    }

    #[tokio::test]
    async fn a_block_that_arrives_in_another_size_than_its_record_says_is_not_served() {
        let dir = tempfile::tempdir().unwrap();
        let (blocks, _writer, _inbox) = blocks(dir.path());
        let hash = ContentHash::of(b"");
        let _incoming = blocks.store.incoming(hash, 0).unwrap();
        assert!(matches!(
            opened(&blocks, hash, INLINE_MAX as u64 + 1).await,
            Err(Error::NoHolder)
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_does_not_wait_for_ever_for_the_first_byte() {
        let dir = tempfile::tempdir().unwrap();
        let (blocks, _writer, _inbox) = blocks(dir.path());
        for size in [100, INLINE_MAX as u64 + 100] {
            let started = Instant::now();
            // The block seems to be arriving, but no byte comes, and the core does not answer.
            let _incoming = blocks.store.incoming(ContentHash([1; 32]), size).unwrap();
            assert!(matches!(
                opened(&blocks, ContentHash([1; 32]), size).await,
                Err(Error::NoHolder)
            ));
            assert_eq!(started.elapsed().as_secs(), FIRST_BYTE.as_secs());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_fetch_at_a_nearly_full_node_is_blamed_on_the_room() {
        let dir = tempfile::tempdir().unwrap();
        let (blocks, _writer, _inbox) = blocks_within(dir.path(), Some(MAX_BATCH_BYTES - 1));
        assert!(matches!(
            opened(&blocks, ContentHash([1; 32]), 100).await,
            Err(Error::NoRoom)
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_outlives_a_transfer_that_brought_nothing() {
        let begin = Instant::now();
        let dir = tempfile::tempdir().unwrap();
        let (blocks, _writer, _inbox) = blocks(dir.path());
        let hash = ContentHash::of(&vec![7; 100_000]);
        let size = 100_000;
        let first = blocks.store.incoming(hash, size).unwrap();
        let transfers = async {
            tokio::task::yield_now().await;
            drop(first);
            tokio::task::yield_now().await;
            let mut encoded = Vec::new();
            let holder = tempfile::tempdir().unwrap();
            let (holder, writer, _inbox) = self::blocks(holder.path());
            let _guard = stored(&holder, writer, &vec![7; 100_000]).await;
            holder
                .store
                .encode(hash, 0..size, &mut encoded)
                .await
                .unwrap();
            let second = blocks.store.incoming(hash, size).unwrap();
            let Next::Fetch(part) = second.next() else {
                panic!("nothing is here")
            };
            part.receive(futures_util::stream::iter([encoded.into()]))
                .await
                .unwrap();
            second
        };
        let (found, _second) =
            futures_util::future::join(opened(&blocks, hash, size), transfers).await;
        assert!(found.is_ok_and(|found| matches!(found.source, Source::Arriving(..))));
        assert_eq!(
            begin.elapsed().as_secs(),
            0,
            "it does not wait for the one that is over"
        );
    }

    #[test]
    fn a_part_of_memory_never_leaves_it() {
        let opened = Opened {
            source: Source::Memory(Bytes::from_static(b"0123456789")),
            sequence: None,
            is_hit: true,
        };
        assert_eq!(opened.at_once(&(2..5)).unwrap(), "234");
        assert_eq!(opened.at_once(&(0..10)).unwrap(), "0123456789");
        assert_eq!(opened.at_once(&(8..99)).unwrap(), "89");
        assert_eq!(opened.at_once(&(0..1 << 30)), None, "it is sent in chunks");
    }
}
