//! Opens a file, and chooses for each of its blocks where to read it.
//!
//! The sources are tried in this order.
//!
//! 1. This node's disk, or its remote tier (an external object store behind the disk).
//! 2. A peer, through this node's cache. The block must fit in the cache, clients must have asked
//!    for a good share of it (`demand`), and its first byte must arrive within [`CACHE_TIMEOUT`].
//! 3. A node that should have a replica. The bytes are passed on: they go to the client without
//!    being stored here.
//! 4. Any member that has a copy, with a longer timeout. The block is stored on this node.
//! 5. Any member that has a copy, as in 3. This is tried only if this node has no space or its
//!    remote tier is failing.
//! 6. The good parts of all pieces, including the suspect ones, at this node and at others.
//!
//! Wherever a peer has only a shard of the block, the shards of several nodes take its place.
//!
//! | module | contents |
//! |---|---|
//! | `open` | one block, from this node's store or on its way there |
//! | `stream` | the chunks of one block |
//! | `plain` | the same, decompressed |
//! | `sequence` | the blocks of a file, one after the other |
//! | `demand` | when ranges of a block justify fetching all of it |

mod demand;
mod open;
mod plain;
mod sequence;
mod stream;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::model::blocks::{Extent, Segment};
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{Block, Member, NodeId};
use gossip_cdn_runtime::peers::{self, Peers, RemoteBlock, RemoteReader};
use gossip_cdn_store::{BlockReader, ReadView};

pub use self::demand::ALWAYS_FETCHED;
pub(crate) use self::demand::ReadDemand;
use self::sequence::Sequence;
use self::stream::Source;
use crate::{Blocks, Error};

/// How long a reader waits for the cache before its bytes are passed on from a replica. The fetch
/// may wait behind others, or be far from the range. A guess: a round trip between continents.
const CACHE_TIMEOUT: Duration = Duration::from_millis(250);
/// How many members are asked for a block, besides its likely holders.
const MAX_ASKED: usize = 32;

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
    /// Its blocks.
    pub extent: Extent,
    /// A record that names them.
    pub key: RecordKey,
    /// The writer of its version, which may have blocks that their replicas lack yet.
    pub writer: NodeId,
}

/// A file that can be read.
pub struct Opened {
    /// The block with the first bytes that were asked for.
    source: Source,
    /// The others, unless the file is one plain block.
    sequence: Option<Box<Sequence>>,
    /// Whether the bytes were here before the request.
    pub is_hit: bool,
}

impl Reader {
    /// A reader for a node of that cluster.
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

    /// Opens a file, to read `range` first. `view` is the store as of the commit that had its
    /// record.
    pub fn open<'a>(
        &'a self,
        file: File,
        view: Option<ReadView>,
        range: &'a Range<u64>,
    ) -> LocalBoxFuture<'a, Result<Opened, Error>> {
        Box::pin(self.open_unboxed(file, view, range))
    }

    async fn open_unboxed(
        &self,
        file: File,
        view: Option<ReadView>,
        range: &Range<u64>,
    ) -> Result<Opened, Error> {
        let (sequence, segment @ Segment { block, .. }, range) =
            Sequence::begin(self, &file, range);
        let here = view.map_or_else(
            || self.blocks().store.block(block.hash),
            |view| view.block(block.hash),
        )?;
        Opened::with(
            self.open_block(&file, segment, here, &range).await?,
            sequence,
        )
    }

    /// The same, but its first block is passed on from one of these nodes. They may have it
    /// although no record names it.
    pub fn open_at<'a>(
        &'a self,
        file: File,
        holders: Vec<Member>,
        range: &'a Range<u64>,
    ) -> LocalBoxFuture<'a, Result<Opened, Error>> {
        Box::pin(async move {
            let (sequence, segment, range) = Sequence::begin(self, &file, range);
            Opened::with(self.pass_on(segment, holders, &range).await?, sequence)
        })
    }

    async fn open_block(
        &self,
        file: &File,
        segment: Segment,
        here: Option<BlockReader>,
        range: &Range<u64>,
    ) -> Result<Opened, Error> {
        match self.open_intact(file, segment, here, range).await {
            Err(Error::NoHolder) => {
                let source =
                    Box::pin(self.combine(segment.block, plain::first_needed(segment, range)))
                        .await?;
                Ok(Opened {
                    source,
                    sequence: None,
                    is_hit: false,
                })
            }
            opened => opened,
        }
    }

    /// Opens a block of which no intact copy was found. Tries all of `range` first, because a
    /// response that has begun can no longer report that a part is beyond repair.
    async fn combine(&self, block: Block, mut range: Range<u64>) -> Result<Source, Error> {
        if range.is_empty() {
            return Err(Error::NoHolder);
        }
        let combiner = self.at_any_member(block).await?.combiner();
        while !range.is_empty() {
            range.start += combiner
                .next(range.clone())
                .await
                .map_err(|_| Error::NoHolder)?
                .len() as u64;
        }
        Ok(Source::Combined(combiner))
    }

    /// A block that any live member may hold. Its likely holders are asked first.
    pub fn at_any_member(&self, block: Block) -> LocalBoxFuture<'_, Result<RemoteBlock, Error>> {
        Box::pin(self.at_any_member_unboxed(block))
    }

    async fn at_any_member_unboxed(&self, block: Block) -> Result<RemoteBlock, Error> {
        let Blocks { store, driver, .. } = self.blocks();
        let me = store.identity().id;
        let mut members = driver
            .likely_holders(block.hash, block.size, me)
            .await?
            .unwrap_or_default();
        members.extend(self.live_members().await?);
        let mut seen = BTreeSet::from([me]);
        members.retain(|member| member.state.is_live() && seen.insert(member.id));
        Ok(self.remote(block, members))
    }

    async fn open_intact(
        &self,
        file: &File,
        segment: Segment,
        here: Option<BlockReader>,
        range: &Range<u64>,
    ) -> Result<Opened, Error> {
        let blocks = self.blocks();
        let missing = Missing::new(segment.block, file.key);
        let start = plain::first_needed(segment, range).start;
        if here.is_none()
            && let Some(replicas) = blocks
                .driver
                .likely_holders(missing.hash, missing.size, file.writer)
                .await?
        {
            if self.is_to_be_cached(segment, range)
                && let Ok(Ok(opened)) = tokio::time::timeout(
                    CACHE_TIMEOUT,
                    self.open_stored(missing.clone(), None, start),
                )
                .await
            {
                return Ok(opened);
            }
            if let Ok(opened) = self.pass_on(segment, replicas, range).await {
                return Ok(opened);
            }
        }
        match self.open_stored(missing, here, start).await {
            Err(Error::NoRoom) => {
                self.pass_on(segment, self.live_members().await?, range)
                    .await
            }
            Err(error @ Error::RemoteTierUnavailable) => self
                .pass_on(segment, self.live_members().await?, range)
                .await
                .or(Err(error)),
            opened => opened,
        }
    }

    /// Counts a read of a missing block, and returns whether to fetch all of it.
    pub fn is_to_be_cached(&self, segment: Segment, range: &Range<u64>) -> bool {
        let Blocks { store, demand, .. } = self.blocks();
        store.may_cache(segment.block.size)
            && (store.is_arriving(segment.block.hash) || demand.justifies_fetch(segment, range))
    }

    /// Opens a block at other nodes. Reads the first bytes of `range`, because later errors cannot
    /// be reported.
    async fn pass_on(
        &self,
        segment: Segment,
        holders: Vec<Member>,
        range: &Range<u64>,
    ) -> Result<Opened, Error> {
        RemoteReader::open(
            self.remote(segment.block, holders),
            &plain::first_needed(segment, range),
        )
        .await
        .map(Opened::elsewhere)
        .map_err(|_| Error::NoHolder)
    }

    /// A block that those nodes may hold.
    pub fn remote(&self, block: Block, holders: Vec<Member>) -> RemoteBlock {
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
        )
    }

    /// At most `MAX_ASKED` other members that are alive.
    pub async fn live_members(&self) -> Result<Vec<Member>, Error> {
        let members = self.blocks().driver.look(|node, _| {
            let live = node
                .membership()
                .others()
                .map(|(member, _)| member)
                .filter(|member| node.membership().is_live(member.id));
            live.take(MAX_ASKED).cloned().collect()
        });
        Ok(members.await?)
    }
}

impl Opened {
    /// A file of one plain block that is passed on from other nodes.
    pub fn elsewhere(reader: RemoteReader) -> Self {
        Self {
            source: Source::Elsewhere(Box::new(reader)),
            sequence: None,
            is_hit: false,
        }
    }

    /// The file whose first block has been opened.
    fn with(first: Self, sequence: Option<Box<Sequence>>) -> Result<Self, Error> {
        let is_hit = first.is_hit
            && sequence
                .as_ref()
                .map_or(Ok(true), |sequence| sequence.is_here())?;
        Ok(Self {
            sequence,
            is_hit,
            ..first
        })
    }

    /// The same, counted as a miss.
    #[must_use]
    pub fn into_miss(self) -> Self {
        Self {
            is_hit: false,
            ..self
        }
    }

    /// Whether this node has the first bytes from now on.
    pub fn is_kept(&self) -> bool {
        !matches!(self.source, Source::Elsewhere(_) | Source::Combined(_))
    }

    /// The node that sends the first bytes, if they are passed on while they arrive.
    pub fn holder(&self) -> Option<NodeId> {
        if let Source::Arriving(arriving, _) = &self.source {
            arriving.source()
        } else {
            None
        }
    }

    /// A part, if it is small and in memory.
    pub fn at_once(&self, part: &Range<u64>) -> Option<Bytes> {
        let (Source::Memory(bytes), None) = (&self.source, &self.sequence) else {
            return None;
        };
        let at = |offset: u64| {
            usize::try_from(offset)
                .unwrap_or(usize::MAX)
                .min(bytes.len())
        };
        (part.end - part.start <= stream::AT_ONCE as u64)
            .then(|| bytes.slice(at(part.start)..at(part.end)))
    }

    /// Streams a part: all of its bytes, or an error at the end.
    pub fn stream(&self, part: Range<u64>) -> impl Stream<Item = io::Result<Bytes>> + use<> {
        match &self.sequence {
            None => stream::read(self.source.clone(), part).left_stream(),
            Some(sequence) => sequence
                .read(self.source.clone(), part)
                .boxed_local()
                .right_stream(),
        }
    }
}
