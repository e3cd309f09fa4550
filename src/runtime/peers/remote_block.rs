//! Reads ranges of a block from other nodes, without storing them.
//!
//! 1. Each range is verified before any of its bytes are returned. That happens on the blocking
//!    pool, and the bytes stay in the buffers in which they were verified.
//! 2. A read that has begun outlasts the restart of a holder or a relay, because its client can no
//!    longer be told to try again.
//! 3. If a holder has only shards, the block is read from those of all holders.
//! 4. If a read has begun and no holder can continue it, the undamaged bytes of their suspect
//!    pieces are combined.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use awc::http::{Method, StatusCode};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::wire::{BlockRequest, Envelope, MAX_BODY};
use gossip_cdn_protocol::{Block, Member};
use gossip_cdn_store::{ReceiveError, Store, Stripe, decode, groups};
use tokio::time::Instant;

use super::shard_reader::ShardReader;
use super::{Combiner, ONLY_SHARDS, Peers, ReadAheadBudget, call_error_of, json, send};

/// How long a holder may take for one range.
const TIMEOUT: Duration = Duration::from_secs(10);
/// For how long the holders are asked again while one of them is busy.
const RETRY_WHILE_BUSY: Duration = Duration::from_secs(2);
/// For how long the holders are asked again after any failure, once bytes have arrived. This
/// outlasts a [`TIMEOUT`] and the change of a relay.
const RETRY_ONCE_BEGUN: Duration = Duration::from_secs(15);
/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(100);

/// A block that other nodes hold.
#[derive(Clone)]
pub struct RemoteBlock {
    peers: Peers,
    /// The head of this node's messages.
    head: Envelope<()>,
    holders: Vec<Member>,
    /// The index of the holder that sent the last range. It is asked first.
    last_holder: Rc<Cell<Option<usize>>>,
    block: Block,
    shards: Rc<ShardReader>,
    pub(super) read_ahead: ReadAheadBudget,
}

/// What a holder answers to the request for a range.
enum HolderAnswer {
    /// The bytes of the range with their Merkle proof.
    Encoded(Bytes),
    /// The holder has shards of the block, but no whole copy.
    OnlyShards,
}

/// Why no holder has sent a range.
enum RoundError {
    /// At least one holder is busy, and may send it later.
    Busy,
    /// Every holder is unreachable, lacks the range, or has sent corrupt bytes.
    Unavailable,
}

impl RemoteBlock {
    /// Creates a reader for a `block` that `holders` may have. `head` is the envelope of this
    /// node's messages.
    pub fn new(
        peers: Peers,
        head: Envelope<()>,
        store: Store,
        mut holders: Vec<Member>,
        block: Block,
        read_ahead: ReadAheadBudget,
    ) -> Self {
        // Ask each holder only once. This node's own pieces are read from its store.
        let mut seen = BTreeSet::from([head.sender]);
        holders.retain(|holder| seen.insert(holder.id));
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
            last_holder: Rc::default(),
            block,
            shards: Rc::new(shards),
            read_ahead,
        }
    }

    /// Returns a reader that also uses the suspect pieces of this node and of the holders.
    pub fn combiner(&self) -> Combiner {
        Combiner::new(Rc::clone(&self.shards))
    }

    /// Reads a range of at most a mebibyte into one buffer.
    pub fn read(&self, range: Range<u64>) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async move { Ok(self.read_parts(range).await?.concat().into()) })
    }

    /// Reads a range of at most a mebibyte, and returns it in consecutive parts.
    pub(super) fn read_parts(
        &self,
        range: Range<u64>,
    ) -> LocalBoxFuture<'_, io::Result<Vec<Bytes>>> {
        Box::pin(self.read_parts_unboxed(range))
    }

    /// Reads and verifies `range`. Asks the holders again for as long as that may help.
    async fn read_parts_unboxed(&self, range: Range<u64>) -> io::Result<Vec<Bytes>> {
        let began = Instant::now();
        loop {
            let retry_period = match self.try_read(&range).await {
                Ok(parts) => return Ok(parts),
                Err(retry_period) => retry_period,
            };
            if began.elapsed() >= retry_period {
                return Err(io::Error::other(
                    "cannot fetch the block from any node that holds it",
                ));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Makes one attempt to read `range`. The error says for how long it is worth trying again.
    ///
    /// A read that has already returned bytes tries harder, because its client can no longer be
    /// told to retry.
    async fn try_read(&self, range: &Range<u64>) -> Result<Vec<Bytes>, Duration> {
        let result = self.ask_each_holder(range).await;
        let has_begun = self.last_holder.get().is_some();
        match result {
            Ok(parts) => Ok(parts),
            Err(RoundError::Busy) if has_begun => Err(RETRY_ONCE_BEGUN),
            Err(RoundError::Busy) => Err(RETRY_WHILE_BUSY),
            Err(RoundError::Unavailable) if has_begun => {
                // The last resort is to combine the damaged pieces.
                let combiner = self.combiner();
                let combined = Box::pin(combiner.read(range.clone())).await;
                Ok(vec![combined.map_err(|_| RETRY_ONCE_BEGUN)?])
            }
            Err(RoundError::Unavailable) => Err(Duration::ZERO),
        }
    }

    /// Asks one holder after the other for `range`, beginning with the one that sent the last
    /// range. If the block is stored as shards, tries once to read it from those.
    async fn ask_each_holder(&self, range: &Range<u64>) -> Result<Vec<Bytes>, RoundError> {
        let mut has_tried_shards = false;
        if self.shards.is_located() {
            has_tried_shards = true;
            if let Some(parts) = Box::pin(self.read_shards(range)).await {
                return Ok(parts);
            }
        }

        // Go round the holders once. If any was busy, the error says so, because a retry may help.
        let mut round_error = RoundError::Unavailable;
        let first = self.last_holder.get().unwrap_or(0);
        for index in (first..self.holders.len()).chain(0..first) {
            let holder = &self.holders[index];
            let parts = match self.request(holder, range).await {
                Ok(HolderAnswer::Encoded(encoded)) => self.verify(holder, range, encoded).await,
                Ok(HolderAnswer::OnlyShards) if has_tried_shards => None,
                Ok(HolderAnswer::OnlyShards) => {
                    has_tried_shards = true;
                    Box::pin(self.read_shards(range)).await
                }
                Err(error) => {
                    tracing::debug!(
                        holder = %holder.id,
                        "cannot fetch part of a block from a peer: {error:?}"
                    );
                    if error == CallError::Busy {
                        round_error = RoundError::Busy;
                    }
                    None
                }
            };
            if let Some(parts) = parts {
                self.last_holder.set(Some(index));
                return Ok(parts);
            }
        }
        Err(round_error)
    }

    /// Verifies the `encoded` groups that `range` touches against the hash of the block, and
    /// returns the bytes of `range`. Logs a warning and returns `None` if they are corrupt.
    async fn verify(
        &self,
        holder: &Member,
        range: &Range<u64>,
        encoded: Bytes,
    ) -> Option<Vec<Bytes>> {
        let Block { hash, size } = self.block;
        let groups = groups(range, size);
        let start = usize::try_from(range.start - groups.start).ok()?;
        let end = usize::try_from(range.end - groups.start).ok()?;

        let decoding = spawn_blocking(move || decode(hash, size, &groups, encoded.into()));
        match decoding.await.ok()? {
            Ok(bytes) => Some(vec![Bytes::from(bytes).slice(start..end)]),
            Err(error) => {
                tracing::warn!(holder = %holder.id, %hash, "a node sent corrupt data: {error}");
                None
            }
        }
    }

    /// Reads and verifies `range` from the shards of all holders, and returns a part for each
    /// stripe. Returns `None` if too few intact shards can be reached.
    async fn read_shards(&self, range: &Range<u64>) -> Option<Vec<Bytes>> {
        if range.is_empty() {
            return Some(Vec::new());
        }
        let block = self.block;
        // The file may be overwritten during this read. A holder then keeps its shard for as long
        // as peers ask for it. Count this read as such a request, so that this node keeps its own
        // too.
        self.shards.store.on_peer_request(block.hash);

        let wanted = range.clone();
        let verify = move |stripe: Stripe| {
            stripe
                .into_verified(block, &wanted)
                .map_err(|_| ReceiveError::WrongBytes)
        };
        self.shards.read(Stripe::covering(range), verify).await.ok()
    }

    /// Requests the groups of 16 KiB that `range` touches from one `holder`. Only whole groups can
    /// be verified.
    async fn request(
        &self,
        holder: &Member,
        range: &Range<u64>,
    ) -> Result<HolderAnswer, CallError> {
        let groups = groups(range, self.block.size);
        let message = self.head.saying(BlockRequest {
            hash: self.block.hash,
            offset: groups.start,
            end: groups.end,
        });
        let request = self
            .peers
            .nodes
            .request(
                Method::POST,
                self.head.sender,
                &holder.target(),
                "/gossip/block",
            )
            .content_type("application/json")
            .no_decompress();

        let response = send(request, json(&message.unnamed())?, TIMEOUT, MAX_BODY).await?;
        match response.status {
            StatusCode::OK => Ok(HolderAnswer::Encoded(response.body)),
            ONLY_SHARDS => Ok(HolderAnswer::OnlyShards),
            status => Err(call_error_of(
                status,
                response.content_type.as_ref(),
                &response.body,
            )),
        }
    }
}
