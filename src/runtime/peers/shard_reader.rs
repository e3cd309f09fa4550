//! Reads a block from its shards, which are at other nodes and perhaps at this one.
//!
//! 1. A read asks as many holders as the code has data shards. It asks a further one as soon as one
//!    fails or is slow. The holders whose units were used are asked first the next time.
//! 2. Stripes are verified against the hash of their block. If they do not match, other
//!    combinations of shards are tried.
//! 3. If the known holders no longer suffice, it looks for the shards again. So a read outlasts
//!    their handoff.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use awc::http::Method;
use bytes::Bytes;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::model::layout::code::Shard;
use gossip_cdn_protocol::model::layout::holdings::Holdings;
use gossip_cdn_protocol::wire::{Envelope, Inventory, SMALL_CALL, StripesRequest};
use gossip_cdn_protocol::{Block, NodeId};
use gossip_cdn_store::{ReceiveError, Store, Stripe, Striping};
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Clients, json, post};

/// How many nodes are asked for their inventory at once: the holders of the widest code.
const ASKED_AT_ONCE: usize = 20;
/// A holder is slow if it takes this much longer than the one before it, and twice as long.
const SLOW: Duration = Duration::from_millis(200);
/// A holder is slow after this time while no other node has answered yet.
const SILENT: Duration = Duration::from_secs(1);
/// How long a search that has found enough shards waits for another one.
const LINGER: Duration = Duration::from_millis(20);
/// How long a holder may take to begin its answer, and for how long a busy one is asked again.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a busy holder is asked again.
const PAUSE: Duration = Duration::from_millis(50);
/// Most combinations of shards that are tried whenever a further one arrives.
const MAX_COMBINATIONS: usize = 256;

/// A shard, and the node that has it.
type Location = (NodeId, Shard);

/// The shards of one block.
pub(super) struct ShardReader {
    clients: Rc<Clients>,
    pub(super) head: Envelope<()>,
    pub(super) store: Store,
    pub(super) block: Block,
    /// The other nodes that may have shards, the likeliest first.
    peers: Vec<Target>,
    /// The known shards of one code, the best first.
    locations: RefCell<Vec<Location>>,
    /// Concurrent reads share their first search.
    searching: Mutex<()>,
}

impl ShardReader {
    pub(super) fn new(
        clients: Rc<Clients>,
        head: Envelope<()>,
        store: Store,
        block: Block,
        peers: Vec<Target>,
    ) -> Self {
        Self {
            clients,
            head,
            store,
            block,
            peers,
            locations: RefCell::default(),
            searching: Mutex::default(),
        }
    }

    /// Returns whether the last search has found enough shards.
    pub(super) fn is_located(&self) -> bool {
        !self.locations.borrow().is_empty()
    }

    /// Reads a run of `stripes`, and passes each to `verify` on the blocking pool. Returns the
    /// results of `verify`, which must fail with [`ReceiveError::WrongBytes`] for a corrupt stripe.
    ///
    /// Fails with [`ReceiveError::Ended`] if too few intact shards can be reached.
    pub(super) async fn read<T, V>(
        &self,
        stripes: Range<u64>,
        verify: V,
    ) -> Result<Vec<T>, ReceiveError>
    where
        T: Send + 'static,
        V: Fn(Stripe) -> Result<T, ReceiveError> + Send + Sync + 'static,
    {
        let verify = Arc::new(verify);
        let search_lock = self.searching.lock().await;
        if !self.is_located() {
            self.locate(LINGER).await?;
        }
        drop(search_lock);

        // If the known shards no longer suffice, search again and retry once.
        match self.read_located(&stripes, &verify).await {
            Err(ReceiveError::Ended) => self.locate(SMALL_CALL).await?,
            result => return result,
        }
        self.read_located(&stripes, &verify).await
    }

    /// Streams the lists of the pieces that this node and each peer have of the block, as they
    /// arrive. Nodes that do not answer are skipped.
    pub(super) fn inventories(&self) -> impl Stream<Item = (NodeId, Inventory)> + Unpin {
        let ask = async |peer: &Target| {
            let answer = self
                .call(peer.id?, "/gossip/inventory", self.block.hash, SMALL_CALL)
                .await
                .ok()?;
            Some((peer.id?, serde_json::from_slice(&answer).ok()?))
        };
        let own = self
            .store
            .inventory(self.block.hash)
            .ok()
            .map(|own| (self.head.sender, own));
        let calls = Vec::from_iter(
            self.peers
                .iter()
                .map(move |peer| async move { ask(peer).await }),
        );
        stream::iter(own).chain(
            stream::iter(calls)
                .buffer_unordered(ASKED_AT_ONCE)
                .filter_map(std::future::ready),
        )
    }

    /// Asks all nodes for their shards, and remembers where they are. Once enough are known, waits
    /// at most `linger` for each further answer. Fails if there are too few.
    async fn locate(&self, linger: Duration) -> Result<(), ReceiveError> {
        let mut holdings = Holdings::default();
        let mut inventories = self.inventories();
        loop {
            let has_enough_shards = holdings.readable_code().is_some();
            let time_limit = if has_enough_shards { linger } else { TIMEOUT };
            let Ok(Some((node, inventory))) = timeout(time_limit, inventories.next()).await else {
                break;
            };
            holdings
                .0
                .extend(inventory.pieces().map(|piece| (node, piece)));
        }

        // Keep only the shards of one code that has enough of them.
        let code = holdings.readable_code();
        let shards = holdings.0.iter().filter_map(|(node, piece)| {
            Some((
                *node,
                piece.shard().filter(|shard| Some(shard.code()) == code)?,
            ))
        });
        let mut locations = Vec::from_iter(shards);

        // Prefer the shards at this node, and then data shards to parity shards.
        locations.sort_by_key(|(node, shard)| (*node != self.head.sender, *shard));
        // Move each further holder of the same shard to the end, as a spare.
        let mut seen = BTreeSet::new();
        let spares = Vec::from_iter(locations.extract_if(.., |(_, shard)| !seen.insert(*shard)));
        locations.extend(spares);
        locations.truncate(ASKED_AT_ONCE);
        self.locations.replace(locations);
        code.map(drop).ok_or(ReceiveError::Ended)
    }

    /// Reads a run of `stripes` from the known shards. Asks as many holders as the code has data
    /// shards, and a further one whenever a holder fails or is slow.
    async fn read_located<T, V>(
        &self,
        stripes: &Range<u64>,
        verify: &Arc<V>,
    ) -> Result<Vec<T>, ReceiveError>
    where
        T: Send + 'static,
        V: Fn(Stripe) -> Result<T, ReceiveError> + Send + Sync + 'static,
    {
        let locations = self.locations.borrow().clone();
        let (_, first_shard) = locations.first().ok_or(ReceiveError::Ended)?;
        let striping = Striping {
            block: self.block,
            code: first_shard.code(),
        };

        let mut unasked = locations.into_iter();
        let ask = |(node, shard): Location| async move {
            ((node, shard), self.span(node, shard, stripes.clone()).await)
        };
        let mut running =
            FuturesUnordered::from_iter(unasked.by_ref().take(striping.code.data()).map(ask));

        let mut spans = Vec::new();
        let began = Instant::now();
        let mut slow_at = began + SILENT;
        loop {
            let ((node, shard), span) = tokio::select! {
                biased;
                answer = running.next() => answer.ok_or(ReceiveError::Ended)?,
                // A holder is slow, so ask a further one.
                () = sleep_until(slow_at) => {
                    slow_at = Instant::now() + SLOW.max(began.elapsed());
                    running.extend(unasked.next().map(ask));
                    continue;
                }
            };
            if let Some(span) = span {
                spans.push(((node, shard), span));
                if node != self.head.sender {
                    slow_at = Instant::now() + SLOW.max(began.elapsed());
                }
                if spans.len() < striping.code.data() {
                    continue;
                }

                let stripes = stripes.clone();
                let spans = spans.clone();
                let verify = Arc::clone(verify);
                let combining =
                    spawn_blocking(move || combine(striping, stripes, &spans, &*verify));
                if let Some((used, verified)) = combining
                    .await
                    .map_err(|error| ReceiveError::Local(error.into()))??
                {
                    // Ask the holders of these shards first the next time.
                    self.locations
                        .borrow_mut()
                        .sort_by_key(|location| !used.contains(location));
                    return Ok(verified);
                }
            }

            // The holder has failed, or the spans so far do not match the block.
            running.extend(unasked.next().map(ask));
        }
    }

    /// Reads what `shard` has of the consecutive `stripes` from one `node`, which may be this one.
    /// The bytes have the right length, but are not verified. Returns `None` on any failure.
    pub(super) async fn span(
        &self,
        node: NodeId,
        shard: Shard,
        stripes: Range<u64>,
    ) -> Option<Bytes> {
        let block @ Block { hash, size } = self.block;
        if node == self.head.sender {
            return self.store.read_shard(block, shard, stripes).await.ok();
        }

        let striping = Striping {
            block,
            code: shard.code(),
        };
        let (_, length) = striping.span(&stripes)?;
        let span = self
            .call(
                node,
                "/gossip/stripes",
                StripesRequest {
                    hash,
                    size,
                    shard,
                    stripes,
                },
                TIMEOUT,
            )
            .await
            .ok()?;
        self.store.received(span.len());
        (span.len() == length).then_some(span)
    }

    /// Posts `body` to `path` at one of the peers. Retries for at most `limit` while that peer is
    /// busy.
    pub(super) async fn call(
        &self,
        node: NodeId,
        path: &str,
        body: impl Serialize,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let peer = self
            .peers
            .iter()
            .find(|peer| peer.id == Some(node))
            .ok_or(CallError::Unreachable)?;
        let body = json(&self.head.saying(body).unnamed())?;
        let began = Instant::now();
        loop {
            match post(
                self.clients
                    .request(Method::POST, self.head.sender, peer, path),
                body.clone(),
                limit,
            )
            .await
            {
                Err(CallError::Busy) if began.elapsed() < limit => sleep(PAUSE).await,
                answer => return answer,
            }
        }
    }
}

/// The shards that gave the right stripes, and what was made of those.
type Combined<T> = (Vec<Location>, Vec<T>);

/// Decodes `stripes` from combinations of `spans`, until `verify` accepts one. A span is what one
/// shard has of those stripes. Only combinations with the last span are tried, because the caller
/// has tried the others before that span arrived.
///
/// Returns the locations of the shards used and the results of `verify`, or `None` if all tried
/// combinations are corrupt. This function blocks.
fn combine<T>(
    striping: Striping,
    stripes: Range<u64>,
    spans: &[(Location, Bytes)],
    verify: impl Fn(Stripe) -> Result<T, ReceiveError>,
) -> Result<Option<Combined<T>>, ReceiveError> {
    // Each bit of a mask selects one span. The highest bit, that of the last span, is always set.
    let with_last = (1_u32 << (spans.len() - 1)..1 << spans.len()).rev();
    for mask in with_last
        .filter(|mask| mask.count_ones() as usize == striping.code.data())
        .take(MAX_COMBINATIONS)
    {
        let chosen = || {
            spans
                .iter()
                .enumerate()
                .filter(|(place, _)| mask & 1 << place != 0)
                .map(|(_, span)| span)
        };
        let shards = Vec::from_iter(chosen().map(|((_, shard), span)| (*shard, span.clone())));
        match striping
            .join(stripes.clone(), &shards)
            .map(|stripe| verify(stripe.map_err(|_| ReceiveError::WrongBytes)?))
            .collect()
        {
            Ok(verified) => {
                return Ok(Some((
                    chosen().map(|(location, _)| *location).collect(),
                    verified,
                )));
            }
            Err(ReceiveError::WrongBytes) => {
                tracing::warn!(hash = %striping.block.hash, "some shards do not match their block")
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Divides `stripes` into consecutive runs of at most `most` stripes.
pub(super) fn runs(stripes: Range<u64>, most: u64) -> impl Iterator<Item = Range<u64>> {
    let starts = std::iter::successors(Some(stripes.start), move |start| Some(start + most));
    starts
        .take_while(move |start| *start < stripes.end)
        .map(move |start| start..stripes.end.min(start + most))
}
