//! Reads a block from the undamaged bytes of all its pieces, suspect or not, at this node and at
//! others.
//!
//! This is the last resort of readers and repairs. It takes a round trip for each stripe that this
//! node lacks.

use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, StreamExt as _, stream};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::holdings::Holdings;
use gossip_cdn_protocol::wire::UnverifiedRequest;
use gossip_cdn_protocol::{Block, NodeId};
use gossip_cdn_store::Stripe;

use super::shard_reader::{ShardReader, TIMEOUT};

/// Most pieces that are read from one node. It has several only while the code or the replicas
/// change.
const MAX_PIECES_OF_NODE: usize = 4;
/// How many pieces at other nodes are read at once.
const IN_FLIGHT: usize = 4;

/// The pieces of one block. Clones share what is known of them.
#[derive(Clone)]
pub struct Combiner {
    nodes: Rc<ShardReader>,
    /// The pieces that the last search has found.
    pieces: Rc<RefCell<Vec<(NodeId, Piece)>>>,
}

impl Combiner {
    pub(super) fn new(nodes: Rc<ShardReader>) -> Self {
        Self {
            nodes,
            pieces: Rc::default(),
        }
    }

    /// Asks all nodes which pieces of the block they have, and remembers them. Returns the pieces
    /// that are not suspect.
    pub fn search(&self) -> LocalBoxFuture<'_, Holdings> {
        Box::pin(self.search_unboxed())
    }

    /// Replaces the known pieces with those in the inventories of all nodes, and returns the pieces
    /// that are not suspect.
    async fn search_unboxed(&self) -> Holdings {
        let mut all_pieces = Vec::new();
        let mut intact_pieces = Holdings::default();
        let mut inventories = self.nodes.inventories();
        while let Some((node, inventory)) = inventories.next().await {
            intact_pieces
                .0
                .extend(inventory.pieces().map(|piece| (node, piece)));

            let suspects = inventory.suspects.iter().copied();
            for piece in inventory.pieces().chain(suspects).take(MAX_PIECES_OF_NODE) {
                all_pieces.push((node, piece));
            }
        }
        self.pieces.replace(all_pieces);
        intact_pieces
    }

    /// Returns the verified stripe with that `number`. Fails if some group of 16 KiB in it is
    /// damaged in every copy, and intact in too few shards.
    pub fn stripe(&self, number: u64) -> LocalBoxFuture<'_, io::Result<Stripe>> {
        let block = self.nodes.block;
        Box::pin(self.combine(number, move |chunks| Stripe::combine(block, number, chunks)))
    }

    /// Returns the first verified bytes of `range`, which must not be empty. They end with the
    /// range, or with the stripe in which it begins.
    pub fn next(&self, range: Range<u64>) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        Box::pin(self.next_unboxed(range))
    }

    /// Reads and verifies the bytes of `range` that lie in its first stripe.
    async fn next_unboxed(&self, range: Range<u64>) -> io::Result<Bytes> {
        let block = self.nodes.block;
        let stripe = Stripe::covering(&range).start;
        let start = range.start;
        let end = range.end.min(Stripe::start_of(stripe + 1));
        self.combine(stripe, move |chunks| {
            Stripe::combine_range(block, &(start..end), chunks)
        })
        .await
    }

    /// Returns all bytes of a short `range`, verified.
    pub async fn read(&self, mut range: Range<u64>) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        while !range.is_empty() {
            let next = self.next(range.clone()).await?;
            range.start += next.len() as u64;
            bytes.extend_from_slice(&next);
        }
        Ok(bytes.into())
    }

    /// Recovers verified data from a `stripe` of the known pieces. If these do not suffice,
    /// searches for the pieces again and makes a second attempt.
    ///
    /// `decode` gets what the pieces have of the stripe, and returns `None` if that is not enough.
    async fn combine<T, F>(&self, stripe: u64, decode: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: Fn(&[(Piece, Bytes)]) -> Option<T> + Copy + Send + 'static,
    {
        if let Some(decoded) = self.combine_known_pieces(stripe, decode).await? {
            return Ok(decoded);
        }
        self.search().await;
        let decoded = self.combine_known_pieces(stripe, decode).await?;
        decoded.ok_or_else(|| {
            io::Error::other("no node that answers can supply this part of the file")
        })
    }

    /// Reads a `stripe` from one known piece after the other. After each, calls `decode` on the
    /// blocking pool with all that was read so far. Returns its first success, if there is one.
    async fn combine_known_pieces<T, F>(&self, stripe: u64, decode: F) -> io::Result<Option<T>>
    where
        T: Send + 'static,
        F: Fn(&[(Piece, Bytes)]) -> Option<T> + Copy + Send + 'static,
    {
        let mut chunks = Vec::new();
        let mut reads = pin!(self.read_known_pieces(stripe));
        while let Some(chunk) = reads.next().await {
            chunks.push(chunk);
            let chunks_so_far = chunks.clone();
            if let Some(decoded) = spawn_blocking(move || decode(&chunks_so_far)).await? {
                return Ok(Some(decoded));
            }
        }
        Ok(None)
    }

    /// Streams what each known piece has of a `stripe`, and skips the pieces that cannot be read.
    /// Other nodes are asked only after this node's own pieces have been consumed.
    fn read_known_pieces(&self, stripe: u64) -> impl Stream<Item = (Piece, Bytes)> {
        let own_id = self.nodes.head.sender;
        let (local_pieces, remote_pieces): (Vec<_>, Vec<_>) = self
            .pieces
            .borrow()
            .iter()
            .partition(|(node, _)| *node == own_id);

        let local_reads =
            stream::iter(local_pieces).then(move |(_, piece)| self.read_local(piece, stripe));
        let remote_reads = stream::iter(remote_pieces)
            .map(move |(node, piece)| self.read_remote(node, piece, stripe))
            .buffer_unordered(IN_FLIGHT);
        local_reads
            .chain(remote_reads)
            .filter_map(std::future::ready)
    }

    /// Reads a `stripe` of a piece at this node, without verifying it.
    async fn read_local(&self, piece: Piece, stripe: u64) -> Option<(Piece, Bytes)> {
        let block = self.nodes.block;
        let result = self.nodes.store.read_unverified(block, piece, stripe).await;
        Some((piece, result.ok()?))
    }

    /// Reads a `stripe` of a piece at another `node`, without verifying it.
    async fn read_remote(&self, node: NodeId, piece: Piece, stripe: u64) -> Option<(Piece, Bytes)> {
        let Block { hash, size } = self.nodes.block;
        let request = UnverifiedRequest {
            hash,
            size,
            piece,
            stripe,
        };
        let answer = self
            .nodes
            .call(node, "/gossip/unverified", request, TIMEOUT);
        let bytes = answer.await.ok()?;
        self.nodes.store.received(bytes.len());
        Some((piece, bytes))
    }
}
