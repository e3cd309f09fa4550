//! Reads ranges of a block from other nodes, without storing them.
//!
//! 1. Each range is verified before any of its bytes are returned.
//! 2. A read that has begun outlasts the restart of a holder or a relay, because its client can no
//!    longer be told to try again.
//! 3. If a holder has only shards, the block is read from those of all holders.
//! 4. If a read has begun and no holder can continue it, the undamaged bytes of their suspect
//!    pieces are combined.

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
        holders: Vec<Member>,
        block: Block,
        read_ahead: ReadAheadBudget,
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

    /// Reads a range of at most a mebibyte from the first holder that sends it.
    pub fn read(&self, range: Range<u64>) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        Box::pin(self.read_unboxed(range))
    }

    /// Reads and verifies `range`. Asks the holders again for as long as that may help.
    async fn read_unboxed(&self, range: Range<u64>) -> io::Result<Bytes> {
        // Only whole groups of 16 KiB can be verified.
        let groups = groups(&range, self.block.size);
        let start = usize::try_from(range.start - groups.start).map_err(io::Error::other)?;
        let end = usize::try_from(range.end - groups.start).map_err(io::Error::other)?;

        let began = Instant::now();
        loop {
            let retry_period = match self.try_read(&groups).await {
                Ok(bytes) => return Ok(bytes.slice(start..end)),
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

    /// Makes one attempt to read `groups`. The error says for how long it is worth trying again.
    ///
    /// A read that has already returned bytes tries harder, because its client can no longer be
    /// told to retry.
    async fn try_read(&self, groups: &Range<u64>) -> Result<Bytes, Duration> {
        let result = self.ask_each_holder(groups).await;
        let has_begun = self.last_holder.get().is_some();
        match result {
            Ok(bytes) => Ok(bytes),
            Err(RoundError::Busy) if has_begun => Err(RETRY_ONCE_BEGUN),
            Err(RoundError::Busy) => Err(RETRY_WHILE_BUSY),
            Err(RoundError::Unavailable) if has_begun => {
                // The last resort is to combine the damaged pieces.
                let combiner = self.combiner();
                let combined = Box::pin(combiner.read(groups.clone())).await;
                combined.map_err(|_| RETRY_ONCE_BEGUN)
            }
            Err(RoundError::Unavailable) => Err(Duration::ZERO),
        }
    }

    /// Asks one holder after the other for `groups`, beginning with the one that sent the last
    /// range. If the block is stored as shards, tries once to read it from those.
    ///
    /// `groups` is a byte range of the block, aligned to the groups of 16 KiB that can be verified.
    async fn ask_each_holder(&self, groups: &Range<u64>) -> Result<Bytes, RoundError> {
        let mut has_tried_shards = false;
        if self.shards.is_located() {
            has_tried_shards = true;
            if let Some(bytes) = Box::pin(self.read_shards(groups)).await {
                return Ok(bytes);
            }
        }

        // Go round the holders once. If any was busy, the error says so, because a retry may help.
        let mut round_error = RoundError::Unavailable;
        let first = self.last_holder.get().unwrap_or(0);
        for index in (first..self.holders.len()).chain(0..first) {
            let holder = &self.holders[index];
            let bytes = match self.request(holder, groups).await {
                Ok(HolderAnswer::Encoded(encoded)) => self.verify(holder, groups, &encoded),
                Ok(HolderAnswer::OnlyShards) if has_tried_shards => None,
                Ok(HolderAnswer::OnlyShards) => {
                    has_tried_shards = true;
                    Box::pin(self.read_shards(groups)).await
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
            if let Some(bytes) = bytes {
                self.last_holder.set(Some(index));
                return Ok(bytes);
            }
        }
        Err(round_error)
    }

    /// Verifies the `encoded` bytes of `groups` against the hash of the block, and returns them
    /// without their Merkle proof. Logs a warning and returns `None` if they are corrupt.
    fn verify(&self, holder: &Member, groups: &Range<u64>, encoded: &[u8]) -> Option<Bytes> {
        match decode(self.block.hash, self.block.size, groups, encoded) {
            Ok(bytes) => Some(bytes.into()),
            Err(error) => {
                tracing::warn!(
                    holder = %holder.id,
                    hash = %self.block.hash,
                    "a node sent corrupt data: {error}"
                );
                None
            }
        }
    }

    /// Reads and verifies `groups` from the shards of all holders. Returns `None` if too few intact
    /// shards can be reached.
    async fn read_shards(&self, groups: &Range<u64>) -> Option<Bytes> {
        if groups.is_empty() {
            return Some(Bytes::new());
        }
        // Shards can only be read in whole stripes.
        let stripes = Stripe::covering(groups);
        let stripes_start = Stripe::start_of(stripes.start);
        let start = usize::try_from(groups.start - stripes_start).ok()?;
        let end = usize::try_from(groups.end - stripes_start).ok()?;

        let block = self.block;
        let verify =
            move |stripe: Stripe| stripe.verified(block).map_err(|_| ReceiveError::WrongBytes);
        let verified_stripes = self.shards.read(stripes, verify).await.ok()?;
        Some(Bytes::from(verified_stripes.concat()).slice(start..end))
    }

    /// Requests a `range` of the block from one `holder`.
    async fn request(
        &self,
        holder: &Member,
        range: &Range<u64>,
    ) -> Result<HolderAnswer, CallError> {
        let message = self.head.saying(BlockRequest {
            hash: self.block.hash,
            offset: range.start,
            end: range.end,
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
