//! Reads a block from the good parts of all its pieces, suspect or not, at this node and at others.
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
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::holdings::Holdings;
use gossip_cdn_protocol::wire::UnverifiedRequest;
use gossip_cdn_protocol::{Block, NodeId};
use gossip_cdn_store::Stripe;
use tokio::task::spawn_blocking;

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

    /// Looks for the pieces. Returns those that are not suspect.
    pub fn search(&self) -> LocalBoxFuture<'_, Holdings> {
        Box::pin(self.search_unboxed())
    }

    async fn search_unboxed(&self) -> Holdings {
        let mut pieces = Vec::new();
        let mut intact = Holdings::default();
        let mut inventories = self.nodes.inventories();
        while let Some((node, inventory)) = inventories.next().await {
            intact
                .0
                .extend(inventory.pieces().map(|piece| (node, piece)));
            let all = inventory.pieces().chain(inventory.suspects.iter().copied());
            pieces.extend(all.take(MAX_PIECES_OF_NODE).map(|piece| (node, piece)));
        }
        self.pieces.replace(pieces);
        intact
    }

    /// The verified stripe with that number. Fails if a group of it is right in no copy, and in too
    /// few shards.
    pub fn stripe(&self, number: u64) -> LocalBoxFuture<'_, io::Result<Stripe>> {
        Box::pin(async move {
            let block = self.nodes.block;
            self.combine(number, move |parts| Stripe::combine(block, number, parts))
                .await
        })
    }

    /// The verified bytes from the start of a range, to its end or to that of their stripe. The
    /// range is not empty.
    pub fn next(&self, range: Range<u64>) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        Box::pin(self.next_unboxed(range))
    }

    async fn next_unboxed(&self, range: Range<u64>) -> io::Result<Bytes> {
        let block = self.nodes.block;
        let number = Stripe::covering(&range).start;
        let end = range.end.min(Stripe::start_of(number + 1));
        self.combine(number, move |parts| {
            Stripe::combine_range(block, &(range.start..end), parts)
        })
        .await
    }

    /// All verified bytes of a short range.
    pub async fn read(&self, mut range: Range<u64>) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        while !range.is_empty() {
            let next = self.next(range.clone()).await?;
            range.start += next.len() as u64;
            bytes.extend_from_slice(&next);
        }
        Ok(bytes.into())
    }

    /// Gives `make` more and more parts of a stripe, until it succeeds. If the known pieces do not
    /// suffice, looks for them again.
    async fn combine<T, F>(&self, number: u64, make: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: Fn(&[(Piece, Bytes)]) -> Option<T> + Copy + Send + 'static,
    {
        for searches_first in [false, true] {
            if searches_first {
                self.search().await;
            }
            let mut parts = Vec::new();
            let mut answers = pin!(self.parts(number));
            while let Some(part) = answers.next().await {
                parts.push(part);
                let parts = parts.clone();
                if let Some(made) = spawn_blocking(move || make(&parts)).await? {
                    return Ok(made);
                }
            }
        }
        Err(io::Error::other(
            "no node that answers can supply this part of the file",
        ))
    }

    /// What the known pieces have of a stripe. Other nodes are asked only after this node's own
    /// parts were taken.
    fn parts(&self, number: u64) -> impl Stream<Item = (Piece, Bytes)> {
        let (own, others): (Vec<_>, Vec<_>) = self
            .pieces
            .borrow()
            .iter()
            .partition(|(node, _)| *node == self.nodes.head.sender);
        let read = move |(node, piece)| self.read_part(node, piece, number);
        stream::iter(own)
            .then(read)
            .chain(stream::iter(others).map(read).buffer_unordered(IN_FLIGHT))
            .filter_map(std::future::ready)
    }

    async fn read_part(&self, node: NodeId, piece: Piece, stripe: u64) -> Option<(Piece, Bytes)> {
        let block @ Block { hash, size } = self.nodes.block;
        let store = self.nodes.store.clone();
        if node == self.nodes.head.sender {
            let part = spawn_blocking(move || store.read_unverified(block, piece, stripe))
                .await
                .ok()?
                .ok()?;
            return Some((piece, part));
        }
        let part = self
            .nodes
            .call(
                node,
                "/gossip/unverified",
                UnverifiedRequest {
                    hash,
                    size,
                    piece,
                    stripe,
                },
                TIMEOUT,
            )
            .await
            .ok()?;
        store.received(part.len());
        Some((piece, part))
    }
}
