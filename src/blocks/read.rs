//! Opens a file, and chooses for each of its blocks where to read it.
//!
//! The sources are tried in this order.
//!
//! 1. This node's disk, or its remote tier (an external object store behind the disk).
//! 2. A peer, through this node's cache. The block must fit in the cache, and its first byte must
//!    arrive within [`CACHE_TIMEOUT`]. It must have been read before (`demand`), unless this node
//!    should keep it anyway.
//! 3. A node that should have a replica. The bytes are passed on: they go to the client without
//!    being stored here. After [`HOLDER_TIMEOUT`], source 4 is tried at the same time.
//! 4. Any member that has a copy, with a longer timeout. The block is stored on this node.
//! 5. Any member that has a copy, as in 3. This is tried only if this node has no space or its
//!    remote tier is failing.
//! 6. The undamaged bytes of all pieces, including the suspect ones, at this node and at others.
//!
//! Wherever a peer has only a shard of the block, the shards of several nodes take its place.
//!
//! | module | contents |
//! |---|---|
//! | `open` | one block, from this node's store or on its way there |
//! | `stream` | the chunks of one block |
//! | `decrypted` | the decrypted chunks of one block |
//! | `plain` | the decompressed chunks of one block |
//! | `sequence` | the blocks of a file, one after the other |
//! | `removed` | the blocks of a version in the trash |
//! | `demand` | when the reads of a block justify fetching it into the cache |

mod decrypted;
mod demand;
mod open;
mod plain;
mod removed;
mod sequence;
mod stream;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::model::blocks::{Extent, Segment};
use gossip_cdn_protocol::model::encryption::Keyring;
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{Block, Member, NodeId};
use gossip_cdn_runtime::peers::{self, Peers, RemoteBlock, RemoteReader};
use gossip_cdn_store::{BlockReader, ReadView};
use tokio::time::{sleep, timeout};

pub(crate) use self::demand::ReadDemand;
pub use self::demand::SMALL_BLOCK;
use self::sequence::{ReadStart, Sequence};
use self::stream::Source;
use crate::{Blocks, Error};

/// How long a reader waits for the cache before its bytes are passed on from a replica. The fetch
/// may wait behind others, or be far from the range. A guess: a round trip between continents.
const CACHE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a reader waits for bytes to pass on before it also has the core fetch the block, which
/// may know a better holder. A guess: the three round trips of a coded block between continents.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(1);
/// How many members are asked for a block, besides its likely holders.
const MAX_ASKED: usize = 32;

/// The budgets that all readers of a node share.
#[derive(Default)]
pub(crate) struct Budgets {
    chunks: stream::ChunkBudget,
    read_ahead: peers::ReadAheadBudget,
}

/// Reads files for one HTTP worker, over its connections to other nodes.
#[derive(Clone)]
pub struct Reader(Rc<Connections>);

struct Connections {
    blocks: Blocks,
    peers: Peers,
    cluster: String,
}

/// A file to read.
#[derive(Debug, Clone)]
pub struct File {
    /// The blocks of the file.
    pub extent: Extent,
    /// The key of a record that names these blocks.
    pub key: RecordKey,
    /// The writer of its version, which may have blocks that their replicas lack yet.
    pub writer: NodeId,
    /// The keys of this node, if the file is encrypted. They open only the records of its owner.
    pub keyring: Option<Arc<Keyring>>,
}

/// A file that can be read.
pub struct Opened {
    /// The block with the first bytes that were asked for.
    source: Source,
    /// The other blocks; `None` if the file is one plain block.
    sequence: Option<Box<Sequence>>,
    /// Whether the bytes were here before the request.
    pub is_hit: bool,
}

impl Reader {
    /// Creates a reader that calls the other nodes of `cluster` through `peers`.
    pub fn new(blocks: Blocks, peers: Peers, cluster: String) -> Self {
        Self(Rc::new(Connections {
            blocks,
            peers,
            cluster,
        }))
    }

    pub(crate) fn blocks(&self) -> &Blocks {
        &self.0.blocks
    }

    /// Opens a file in order to read `range` first. `view`, if given, is the snapshot of the store
    /// in which the record of the file was found.
    pub fn open<'a>(
        &'a self,
        file: File,
        view: Option<ReadView>,
        range: &'a Range<u64>,
    ) -> LocalBoxFuture<'a, Result<Opened, Error>> {
        Box::pin(self.open_unboxed(file, view, range))
    }

    /// Opens the block of `file` in which `range` begins, and prepares to read the others.
    async fn open_unboxed(
        &self,
        file: File,
        view: Option<ReadView>,
        range: &Range<u64>,
    ) -> Result<Opened, Error> {
        let start = ReadStart::new(self, &file, range);
        let hash = start.segment.block.hash;
        // The view is dropped here, so that it is not held while the block is fetched.
        let local_copy = match view {
            Some(view) => view.block(hash)?,
            None => self.blocks().store.block(hash)?,
        };
        let first_block = self
            .open_block(&file, start.segment, local_copy, &start.range)
            .await?;
        first_block.followed_by(start.sequence)
    }

    /// Opens a file whose first block is streamed from one of `holders`, without being stored here.
    /// The holders may still have that block although no record names it any more.
    pub fn open_at<'a>(
        &'a self,
        file: File,
        holders: Vec<Member>,
        range: &'a Range<u64>,
    ) -> LocalBoxFuture<'a, Result<Opened, Error>> {
        Box::pin(async move {
            let start = ReadStart::new(self, &file, range);
            let first_block = self
                .open_remote(start.segment, holders, &start.range)
                .await?;
            first_block.followed_by(start.sequence)
        })
    }

    /// Opens one block of `file` in order to read the plain bytes in `range`. If no node has an
    /// intact copy, reads from the undamaged bytes of all pieces.
    async fn open_block(
        &self,
        file: &File,
        segment: Segment,
        local_copy: Option<BlockReader>,
        range: &Range<u64>,
    ) -> Result<Opened, Error> {
        match self.open_intact(file, segment, local_copy, range).await {
            Err(Error::NoHolder) => {
                let stored_range = plain::first_stored_range(segment, range);
                let source = Box::pin(self.open_combined(segment.block, stored_range)).await?;
                Ok(Opened::miss(source))
            }
            result => result,
        }
    }

    /// Opens a block of which no intact copy was found, by combining its damaged pieces.
    ///
    /// All of `range` is read once as a test, because a response that has begun can no longer
    /// report that some bytes are beyond repair.
    async fn open_combined(&self, block: Block, mut range: Range<u64>) -> Result<Source, Error> {
        if range.is_empty() {
            return Err(Error::NoHolder);
        }
        let combiner = self.at_any_member(block).await?.combiner();
        while !range.is_empty() {
            let chunk = combiner
                .next(range.clone())
                .await
                .map_err(|_| Error::NoHolder)?;
            range.start += chunk.len() as u64;
        }
        Ok(Source::Combined(combiner))
    }

    /// Returns a reader for a block that any live member may hold. It asks the likely holders
    /// first.
    pub fn at_any_member(&self, block: Block) -> LocalBoxFuture<'_, Result<RemoteBlock, Error>> {
        Box::pin(self.at_any_member_unboxed(block))
    }

    /// Returns a reader that asks the likely holders of `block`, and then the other live members.
    async fn at_any_member_unboxed(&self, block: Block) -> Result<RemoteBlock, Error> {
        let Blocks { store, driver, .. } = self.blocks();
        let own_id = store.identity().id;
        let mut members = driver
            .likely_holders(block.hash, block.size, own_id)
            .await?
            .unwrap_or_default();
        members.extend(self.live_members().await?);

        // Ask each live member only once, and never this node.
        let mut seen = BTreeSet::from([own_id]);
        members.retain(|member| member.state.is_live() && seen.insert(member.id));
        Ok(self.remote_block(block, members))
    }

    /// Opens an intact copy of one block of `file`, at this node or at another one. `local_copy` is
    /// this node's copy, if it has one.
    async fn open_intact(
        &self,
        file: &File,
        segment: Segment,
        local_copy: Option<BlockReader>,
        range: &Range<u64>,
    ) -> Result<Opened, Error> {
        let driver = &self.blocks().driver;
        let missing = Missing::new(segment.block, file.key);
        let offset = plain::first_stored_range(segment, range).start;

        // If the block is missing and not every node keeps everything, fetch it into the cache if
        // that is worthwhile, or else stream it from a replica. If both fail, go on below.
        if local_copy.is_none()
            && let Some(replicas) = driver
                .likely_holders(missing.hash, missing.size, file.writer)
                .await?
        {
            if self.count_read_and_decide_to_cache(segment, range).await? {
                let caching = self.open_stored(missing.clone(), None, offset);
                if let Ok(Ok(opened)) = timeout(CACHE_TIMEOUT, caching).await {
                    return Ok(opened);
                }
            }
            let passing_on = Box::pin(self.pass_on(&missing, segment, replicas, range));
            if let Some(opened) = passing_on.await {
                return Ok(opened);
            }
        }

        // Use the local copy, or fetch one. If this node cannot store or read the block, stream it
        // from any member.
        match self.open_stored(missing, local_copy, offset).await {
            Err(Error::NoRoom) => self.open_at_live_members(segment, range).await,
            Err(Error::RemoteTierUnavailable) => {
                let members = self.live_members().await?;
                let result = self.open_remote(segment, members, range).await;
                result.map_err(|_| Error::RemoteTierUnavailable)
            }
            result => result,
        }
    }

    /// Counts a read of `range` in a block that is not here, and returns whether the whole block
    /// should be fetched into this node.
    pub async fn count_read_and_decide_to_cache(
        &self,
        segment: Segment,
        range: &Range<u64>,
    ) -> Result<bool, Error> {
        let Blocks { store, demand, .. } = self.blocks();
        let block = segment.block;
        if !store.may_cache(block.size) {
            return Ok(false);
        }
        if store.is_arriving(block.hash) || demand.on_read(segment, range) {
            return Ok(true);
        }
        // If this node is a replica, it has to fetch the block anyway, so the first large read may
        // start that.
        Ok(demand::is_substantial(segment, range) && self.should_keep(block).await?)
    }

    /// Returns whether a block that is not here should be fetched before the read of `range`
    /// reaches it. Does not count that read.
    async fn is_to_be_fetched_ahead(
        &self,
        segment: Segment,
        range: &Range<u64>,
    ) -> Result<bool, Error> {
        let demand = &self.blocks().demand;
        Ok(demand.would_fetch(segment, range) || self.should_keep(segment.block).await?)
    }

    /// Returns whether this node should keep a whole copy of `block`.
    async fn should_keep(&self, block: Block) -> Result<bool, Error> {
        let answer = self
            .blocks()
            .driver
            .look(move |node, _| node.should_keep_whole(block));
        Ok(answer.await??)
    }

    /// Lets the reads of `block` in the next seconds fetch it into the cache, even if they are its
    /// first.
    pub fn cache_at_first_read(&self, block: Block) {
        self.blocks().demand.on_wanted(block.hash);
    }

    /// Starts to fetch a block into the cache, and does not wait for it. Readers join that
    /// transfer.
    pub async fn start_fetch(&self, missing: Missing) {
        self.cache_at_first_read(missing.block());
        let transfer = self.blocks().driver.want(missing).await;
        drop(transfer);
    }

    /// Opens a block whose bytes are passed on from `replicas`. If those have not begun after
    /// [`HOLDER_TIMEOUT`], also fetches the block into this node, provided that the read is large
    /// and the cache has room. Returns the source that is ready first, or `None` if the replicas
    /// fail before that.
    async fn pass_on(
        &self,
        missing: &Missing,
        segment: Segment,
        replicas: Vec<Member>,
        range: &Range<u64>,
    ) -> Option<Opened> {
        let stored_range = plain::first_stored_range(segment, range);
        let opening = RemoteReader::open(self.remote_block(segment.block, replicas), &stored_range);
        let fetching = async {
            sleep(HOLDER_TIMEOUT).await;
            let is_worth_fetching = demand::is_substantial(segment, range)
                && self.blocks().store.may_cache(missing.size);
            if !is_worth_fetching {
                return None;
            }
            let local_copy = None;
            self.open_stored(missing.clone(), local_copy, stored_range.start)
                .await
                .ok()
        };
        tokio::select! {
            biased;
            reader = opening => {
                let reader = Box::new(reader.ok()?);
                // With this, the stream can still fetch the block if the replicas fail later.
                let wanted = Box::new(self.wanted_block(missing.clone()));
                Some(Opened::miss(Source::Remote(reader, Some(wanted))))
            }
            Some(opened) = fetching => Some(opened),
        }
    }

    /// Opens a block that is streamed from one of `holders`, without being stored here. Reads the
    /// first bytes of `range` at once, because later errors cannot be reported to the client.
    async fn open_remote(
        &self,
        segment: Segment,
        holders: Vec<Member>,
        range: &Range<u64>,
    ) -> Result<Opened, Error> {
        let block = self.remote_block(segment.block, holders);
        let stored_range = plain::first_stored_range(segment, range);
        let reader = RemoteReader::open(block, &stored_range)
            .await
            .map_err(|_| Error::NoHolder)?;
        Ok(Opened::elsewhere(reader))
    }

    /// Opens a block that is streamed from any live member, without being stored here.
    async fn open_at_live_members(
        &self,
        segment: Segment,
        range: &Range<u64>,
    ) -> Result<Opened, Error> {
        let members = self.live_members().await?;
        self.open_remote(segment, members, range).await
    }

    /// Returns a reader that asks `holders` for ranges of `block`.
    pub fn remote_block(&self, block: Block, holders: Vec<Member>) -> RemoteBlock {
        let Connections {
            blocks,
            peers,
            cluster,
        } = &*self.0;
        RemoteBlock::new(
            peers.clone(),
            peers::head(&blocks.store, cluster),
            blocks.store.clone(),
            holders,
            block,
            blocks.budgets.read_ahead.clone(),
        )
    }

    /// Returns at most `MAX_ASKED` other members that are alive.
    pub async fn live_members(&self) -> Result<Vec<Member>, Error> {
        let members = self.blocks().driver.look(|node, _| {
            let membership = node.membership();
            membership
                .others()
                .map(|(member, _)| member)
                .filter(|member| membership.is_live(member.id))
                .take(MAX_ASKED)
                .cloned()
                .collect()
        });
        Ok(members.await?)
    }
}

impl Opened {
    /// Wraps a file of one plain block that is streamed from other nodes.
    pub fn elsewhere(reader: RemoteReader) -> Self {
        Self::miss(Source::Remote(Box::new(reader), None))
    }

    /// Wraps one block that was at this node before the request.
    fn hit(source: Source) -> Self {
        Self {
            source,
            sequence: None,
            is_hit: true,
        }
    }

    /// Wraps one block that was not at this node before the request.
    fn miss(source: Source) -> Self {
        Self {
            source,
            sequence: None,
            is_hit: false,
        }
    }

    /// Adds the `sequence` of a file's other blocks to its opened first block. The file counts as a
    /// cache hit only if all requested blocks are at this node.
    fn followed_by(mut self, sequence: Option<Box<Sequence>>) -> Result<Self, Error> {
        if self.is_hit
            && let Some(sequence) = &sequence
        {
            self.is_hit = sequence.is_here()?;
        }
        self.sequence = sequence;
        Ok(self)
    }

    /// Marks the file as a cache miss.
    #[must_use]
    pub fn into_miss(self) -> Self {
        Self {
            is_hit: false,
            ..self
        }
    }

    /// Returns whether the first block is stored at this node, or is being stored.
    pub fn is_kept(&self) -> bool {
        !matches!(self.source, Source::Remote(..) | Source::Combined(_))
    }

    /// Returns the node that sends the first block, if that block is being fetched into this node.
    pub fn holder(&self) -> Option<NodeId> {
        if let Source::Arriving(arriving, _) = &self.source {
            arriving.source()
        } else {
            None
        }
    }

    /// Returns the bytes in `range` without streaming them. Returns `None` unless the file is one
    /// plain block in memory, and the range fits in one chunk.
    pub fn at_once(&self, range: &Range<u64>) -> Option<Bytes> {
        let Source::Memory(bytes) = &self.source else {
            return None;
        };
        if self.sequence.is_some() || range.end - range.start > stream::MAX_MEMORY_CHUNK as u64 {
            return None;
        }
        let start = at_most(range.start, bytes.len());
        let end = at_most(range.end, bytes.len());
        Some(bytes.slice(start..end))
    }

    /// Streams the bytes in `range`. The stream yields all of them, or ends with an error.
    pub fn stream(&self, range: Range<u64>) -> impl Stream<Item = io::Result<Bytes>> + use<> {
        let source = self.source.clone();
        match &self.sequence {
            None => stream::read(source, range).left_stream(),
            Some(sequence) => sequence.read(source, range).boxed_local().right_stream(),
        }
    }
}

/// Converts an offset into an index that is no larger than `limit`.
fn at_most(offset: u64, limit: usize) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX).min(limit)
}
