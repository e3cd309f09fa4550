//! Reads ranges of a block from other nodes, without storing them.
//!
//! 1. Each range is verified before any of its bytes are returned.
//! 2. A read that has begun outlasts the restart of a holder or a relay, because its client can no
//!    longer be told to try again.
//! 3. If a holder has only shards, the block is read from those of all holders.
//! 4. If a read has begun and no holder can continue it, the good parts of their suspect pieces are
//!    combined.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use awc::http::{Method, StatusCode};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::wire::{BlockRequest, Envelope, MAX_BODY};
use gossip_cdn_protocol::{Block, Member};
use gossip_cdn_store::{ReceiveError, Store, Stripe, decode, groups};
use tokio::time::Instant;

use super::shard_reader::ShardReader;
use super::{Answered, Combiner, ONLY_SHARDS, Peers, fault_of, json, send};

/// How long a holder may take for one range.
const TIMEOUT: Duration = Duration::from_secs(10);
/// For how long the holders are asked again while one of them is busy.
const WHILE_BUSY: Duration = Duration::from_secs(2);
/// The same after any failure, once bytes have arrived. It outlasts a [`TIMEOUT`] and the change of
/// a relay.
const ONCE_BEGUN: Duration = Duration::from_secs(15);
/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(100);

/// A block that other nodes hold.
#[derive(Clone)]
pub struct RemoteBlock {
    peers: Peers,
    /// The head of this node's messages.
    head: Envelope<()>,
    holders: Vec<Member>,
    /// The place among them of the one that sent the last range. It is asked first.
    sender: Rc<Cell<Option<usize>>>,
    block: Block,
    shards: Rc<ShardReader>,
}

impl RemoteBlock {
    /// A block of which nothing has been read yet.
    pub fn new(
        peers: Peers,
        head: Envelope<()>,
        store: Store,
        holders: Vec<Member>,
        block: Block,
    ) -> Self {
        let shards = ShardReader::new(
            Rc::clone(&peers.nodes),
            head.clone(),
            store,
            block,
            holders.iter().map(Member::target).collect(),
        );
        Self {
            peers,
            head,
            holders,
            sender: Rc::default(),
            block,
            shards: Rc::new(shards),
        }
    }

    /// A reader that also uses the suspect pieces of this node and of the holders.
    pub fn combiner(&self) -> Combiner {
        Combiner::new(Rc::clone(&self.shards))
    }

    /// Reads a range of at most a mebibyte from the first holder that sends it.
    pub fn read(&self, range: Range<u64>) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        Box::pin(self.read_unboxed(range))
    }

    async fn read_unboxed(&self, range: Range<u64>) -> io::Result<Bytes> {
        let groups = groups(&range, self.block.size);
        let place = |at: u64| usize::try_from(at - groups.start).map_err(io::Error::other);
        let wanted = place(range.start)?..place(range.end)?;
        let began = Instant::now();
        loop {
            match self.ask_each(&groups).await {
                Ok(bytes) => return Ok(bytes.slice(wanted)),
                Err(patience) if began.elapsed() < patience => tokio::time::sleep(PAUSE).await,
                Err(_) => {
                    return Err(io::Error::other(
                        "cannot fetch the block from any node that holds it",
                    ));
                }
            }
        }
    }

    /// Asks one holder after the other. The error is for how long it is worth asking again.
    async fn ask_each(&self, groups: &Range<u64>) -> Result<Bytes, Duration> {
        let mut has_tried_shards = self.shards.is_located();
        if has_tried_shards && let Some(bytes) = Box::pin(self.read_shards(groups)).await {
            return Ok(bytes);
        }
        let mut patience = Duration::ZERO;
        let holders = self
            .holders
            .iter()
            .enumerate()
            .cycle()
            .skip(self.sender.get().unwrap_or(0));
        for (place, holder) in holders.take(self.holders.len()) {
            match self
                .ask(holder, groups)
                .await
                .map(|encoded| Some(decode(self.block.hash, self.block.size, groups, &encoded?)))
            {
                Ok(None) => {
                    if !std::mem::replace(&mut has_tried_shards, true)
                        && let Some(bytes) = Box::pin(self.read_shards(groups)).await
                    {
                        self.sender.set(Some(place));
                        return Ok(bytes);
                    }
                }
                Ok(Some(Ok(bytes))) => {
                    self.sender.set(Some(place));
                    return Ok(bytes.into());
                }
                Ok(Some(Err(fault))) => {
                    tracing::warn!(holder = %holder.id, hash = %self.block.hash, "a node sent corrupt data: {fault}")
                }
                Err(fault) => {
                    tracing::debug!(holder = %holder.id, "cannot fetch part of a block from a peer: {fault:?}");
                    patience = patience.max(if fault == CallError::Busy {
                        WHILE_BUSY
                    } else {
                        Duration::ZERO
                    });
                }
            }
        }
        if self.sender.get().is_none() {
            return Err(patience);
        }
        let is_any_busy = !patience.is_zero();
        if is_any_busy {
            return Err(ONCE_BEGUN);
        }
        Box::pin(self.combiner().read(groups.clone()))
            .await
            .map_err(|_| ONCE_BEGUN)
    }

    async fn read_shards(&self, groups: &Range<u64>) -> Option<Bytes> {
        if groups.is_empty() {
            return Some(Bytes::new());
        }
        let stripes = Stripe::covering(groups);
        let place = |at: u64| usize::try_from(at - Stripe::start_of(stripes.start)).ok();
        let wanted = place(groups.start)?..place(groups.end)?;
        let block = self.block;
        let verified = self
            .shards
            .read(stripes, move |stripe| {
                stripe.verified(block).map_err(|_| ReceiveError::WrongBytes)
            })
            .await
            .ok()?;
        Some(Bytes::from(verified.concat()).slice(wanted))
    }

    /// The encoding of a range; `None` if the holder has only shards.
    async fn ask(&self, holder: &Member, range: &Range<u64>) -> Result<Option<Bytes>, CallError> {
        let request = self.head.saying(BlockRequest {
            hash: self.block.hash,
            offset: range.start,
            end: range.end,
        });
        let http = self.peers.nodes.request(
            Method::POST,
            self.head.sender,
            &holder.target(),
            "/gossip/block",
        );
        let http = http.content_type("application/json").no_decompress();
        let Answered {
            status,
            content_type,
            body,
        } = send(http, json(&request.unnamed())?, TIMEOUT, MAX_BODY).await?;
        match status {
            StatusCode::OK => Ok(Some(body)),
            ONLY_SHARDS => Ok(None),
            _ => Err(fault_of(status, content_type.as_ref(), &body)),
        }
    }
}
