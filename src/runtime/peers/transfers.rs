//! Downloads blocks from other nodes into the store. A *holder* is a node that
//! has the block, and a *transfer* is a download from one holder. The protocol core decides what
//! to fetch from which holder.
//!
//! A large block arrives with its Merkle proof (Bao encoding), and every group of 16 KiB is
//! verified before it is written. If its holder fails, the next transfer continues from there.
//! Small blocks are batched in one response, and each is verified as a whole. If the holder has
//! only a shard, the block is put together from several.
//!
//! If this node has no space for a block, the block is not requested. This does not count as a
//! failure of the holder, and is logged periodically rather than each time.
//!
//! A transfer is aborted if its holder stalls or falls below the minimum rate ([`Pace`]). A
//! background repair pauses between its chunks to stay within its rate limit ([`Throttle`]). The
//! core lifts this limit when, for example, a client needs the block.
//!
//! Transfers run on several threads, each with a [`TransferWorker`] that has its own connections.
//! The workers share one rate limit. They also send large pushes ([`Push`]), and store this node's
//! own pieces of ordered writes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use awc::ClientResponse;
use awc::error::PayloadError;
use awc::http::{Method, StatusCode};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::{BoxFuture, LocalBoxFuture, join_all, try_join_all};
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt};
use gossip_cdn_platform::threads::{processors, spawn_blocking};
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::calls::{Target, TransferId};
use gossip_cdn_protocol::io::{CallError, Fetch, FetchError, ShardFetch};
use gossip_cdn_protocol::placement::transfer::{MAX_BATCH, MAX_BATCH_BYTES, SMALL};
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::wire::{Answer, BlockRequest, BlocksRequest, Envelope, MAX_STRIPES};
use gossip_cdn_store::{Next, PutError, RangeRequest, ReceiveError, Store, Stripe};
use serde::Serialize;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::push::Push;
use super::shard_fetch::fetch_shard;
use super::shard_reader::{ShardReader, runs};
use super::throttle::{LeakyBucket, Rate, Throttle};
use super::{Clients, MAX_CLIENT_CONNECTIONS, MAX_CONNECTIONS, ONLY_SHARDS, head, own_key};
use crate::relays::Routes;

/// How long a holder may send nothing.
const IDLE: Duration = Duration::from_secs(10);
/// The lowest speed of a transfer, in bytes a second. A guess: a quarter of the slowest link that a
/// node of a blob network could live on.
pub(super) const SLOWEST: u64 = 64 << 10;
/// The time that any transfer gets in addition: for distance, and for a holder that is busy at
/// first.
const GRACE: Duration = Duration::from_secs(30);
/// How often to log that there is no room.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// Bytes of the length that stands before each small block, big-endian.
const FRAME_HEAD: usize = 4;
/// The length that stands for a block that is not here.
const ABSENT: u32 = u32::MAX;

/// How fast a transfer must be, on either side: it may take `GRACE`, and the time that its bytes
/// take at `SLOWEST`.
///
/// The bytes that have come count, not those that were announced, because a record may lie about
/// its size.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// When the next bytes must have passed.
    pub deadline: Instant,
}

impl Pace {
    /// The pace of a transfer that begins now.
    pub fn start() -> Self {
        Self {
            deadline: Instant::now() + GRACE,
        }
    }

    /// Extends the deadline, because that many more bytes have passed.
    pub fn passed(&mut self, bytes: usize) {
        let micros = u64::try_from(bytes)
            .unwrap_or(u64::MAX)
            .saturating_mul(1_000_000)
            / SLOWEST;
        self.deadline += Duration::from_micros(micros);
    }
}

type Results = Vec<(ContentHash, Result<(), FetchError>)>;
type CallResult = Result<Envelope<Answer>, CallError>;

/// What a worker is to do, and where its result goes.
enum TransferOrder {
    Fetch(Cargo, oneshot::Sender<Results>),
    Push(Box<Push>, oneshot::Sender<CallResult>),
    /// Work that reports its own result.
    Other(BoxFuture<'static, ()>),
}

/// What a transfer brings.
#[derive(Debug)]
enum Cargo {
    Blocks(Fetch, watch::Receiver<Rate>),
    Shard(ShardFetch),
}

/// Passes the driver's fetches to the [`TransferWorker`]s.
#[derive(Debug)]
pub struct Transfers {
    /// The rates of the transfers under way.
    rates: BTreeMap<TransferId, watch::Sender<Rate>>,
    /// One for each worker; at least one.
    queues: Vec<WorkerQueue>,
}

/// The way to one worker. Each unfinished order holds a clone.
type WorkerQueue = Arc<mpsc::Sender<TransferOrder>>;

/// Carries out a share of the transfers, on a thread of its own.
#[derive(Debug)]
pub struct TransferWorker {
    orders: mpsc::Receiver<TransferOrder>,
    store: Store,
    cluster: String,
    routes: Routes,
    bucket: LeakyBucket,
}

impl Transfers {
    /// Makes the handle for a node of that cluster, and a worker for each processor. A host without
    /// threads gets one worker.
    pub fn new(store: Store, cluster: String, routes: Routes) -> (Self, Vec<TransferWorker>) {
        Self::with_workers(processors().unwrap_or(1), &store, &cluster, &routes)
    }

    /// Makes the handle and `count` workers, which must be at least one.
    fn with_workers(
        count: usize,
        store: &Store,
        cluster: &str,
        routes: &Routes,
    ) -> (Self, Vec<TransferWorker>) {
        let bucket = LeakyBucket::new();
        let mut queues = Vec::new();
        let mut workers = Vec::new();
        for _ in 0..count {
            let (sender, receiver) =
                mpsc::channel(gossip_cdn_protocol::placement::transfer::MAX_RUNNING);
            queues.push(Arc::new(sender));
            workers.push(TransferWorker {
                orders: receiver,
                store: store.clone(),
                cluster: cluster.to_owned(),
                routes: routes.clone(),
                bucket: bucket.clone(),
            });
        }
        let transfers = Self {
            rates: BTreeMap::new(),
            queues,
        };
        (transfers, workers)
    }

    /// Fetches blocks. Resolves when each of them is durable here or has failed.
    pub fn fetch(&mut self, fetch: Fetch) -> impl Future<Output = Results> + use<> {
        // The channel of a transfer's rate closes when that transfer ends.
        self.rates.retain(|_, rate| !rate.is_closed());
        // Keep the sender, so that `hurry` can lift the rate limit later.
        let rate = self
            .rates
            .entry(fetch.transfer)
            .or_insert(watch::Sender::new(fetch.rate))
            .subscribe();

        let failed = refused(&fetch);
        self.order(failed, Cargo::Blocks(fetch, rate))
    }

    /// Fetches a shard; resolves when it is durable here or has failed.
    pub fn fetch_shard(&self, fetch: ShardFetch) -> impl Future<Output = Results> + use<> {
        self.order(
            vec![(fetch.block.hash, Err(FetchError::Local))],
            Cargo::Shard(fetch),
        )
    }

    /// Returns the queue of the worker with the fewest unfinished orders. Among equals it is the
    /// first, so that a quiet node uses few connections. A worker that has crashed comes last.
    fn shortest_queue(&self) -> WorkerQueue {
        // Each unfinished order holds a clone of its queue, so the reference count gives their
        // number.
        let shortest = self
            .queues
            .iter()
            .min_by_key(|queue| (queue.is_closed(), Arc::strong_count(queue)));
        Arc::clone(shortest.expect("there is at least one worker"))
    }

    /// Has a worker fetch `cargo`, and waits for the results.
    fn order(&self, failed: Results, cargo: Cargo) -> impl Future<Output = Results> + use<> {
        self.ask_worker(failed, |done| TransferOrder::Fetch(cargo, done))
    }

    /// Makes a call with many bytes, and returns its answer.
    pub fn push(&self, push: Push) -> impl Future<Output = CallResult> + use<> {
        self.ask_worker(Err(CallError::Busy), |done| {
            TransferOrder::Push(Box::new(push), done)
        })
    }

    /// Has a worker run `storing`, which stores a piece of an upload, and returns its result.
    pub fn store<F>(&self, storing: F) -> impl Future<Output = io::Result<()>> + use<F>
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let failed = Err(io::Error::other("the thread for transfers has stopped"));
        self.ask_worker(failed, |done| {
            TransferOrder::Other(Box::pin(async { drop(done.send(storing.await)) }))
        })
    }

    /// Sends an order to the least busy worker, and waits for its result. `make_order` builds the
    /// order around the channel for that result. Returns `failed` if the worker is gone.
    fn ask_worker<T, F: FnOnce(oneshot::Sender<T>) -> TransferOrder>(
        &self,
        failed: T,
        make_order: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let orders = self.shortest_queue();
        async move {
            let (sender, receiver) = oneshot::channel();
            if orders.send(make_order(sender)).await.is_err() {
                return failed;
            }
            receiver.await.unwrap_or(failed)
        }
    }

    /// Lets a transfer go on at full speed, if it still runs.
    pub fn hurry(&self, transfer: TransferId) {
        if let Some(rate) = self.rates.get(&transfer) {
            rate.send_replace(None);
        }
    }
}

impl TransferWorker {
    /// Returns whether there is room for the blocks of `fetch`. If the disk's free space is
    /// unknown, returns `true`; a write then shows whether it is full.
    fn has_room(&self, fetch: &Fetch) -> bool {
        self.store.room_to_fetch(&fetch.wants).unwrap_or(true)
    }

    /// Runs until its [`Transfers`] is gone. Must run on a thread with a local task set.
    pub fn run(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.run_unboxed())
    }

    /// Starts a transfer for each order that arrives, and polls the running transfers.
    async fn run_unboxed(mut self) {
        let clients = Clients::new(&own_key(&self.store), self.routes.clone(), MAX_CONNECTIONS);
        // Pushes to a peer that hangs must not use up the connections of fetches.
        let own = own_key(&self.store);
        let push_clients = Clients::new(&own, self.routes.clone(), MAX_CLIENT_CONNECTIONS);
        let mut last_warning = None;
        let mut running: FuturesUnordered<LocalBoxFuture<'static, ()>> = FuturesUnordered::new();
        loop {
            let order = tokio::select! {
                order = self.orders.recv() => order,
                Some(()) = running.next() => continue,
            };
            let (cargo, done) = match order {
                Some(TransferOrder::Fetch(cargo, done)) => (cargo, done),
                Some(TransferOrder::Push(push, done)) => {
                    running.push(Box::pin(carry_push(*push, Rc::clone(&push_clients), done)));
                    continue;
                }
                Some(TransferOrder::Other(work)) => {
                    running.push(work);
                    continue;
                }
                None => return,
            };

            match cargo {
                Cargo::Blocks(fetch, _) if !self.has_room(&fetch) => {
                    warn_of_full_disk(&mut last_warning);
                    drop(done.send(unless_offloading(&self.store, &fetch, refused(&fetch))));
                }
                Cargo::Blocks(fetch, rate) => {
                    let route = Route {
                        clients: Rc::clone(&clients),
                        head: head(&self.store, &self.cluster),
                        holder: fetch.from.clone(),
                    };
                    let throttle = self.bucket.throttle(rate);
                    running.push(Box::pin(carry(
                        route,
                        self.store.clone(),
                        throttle,
                        fetch,
                        done,
                    )));
                }
                Cargo::Shard(fetch) => {
                    let reader = ShardReader::new(
                        Rc::clone(&clients),
                        head(&self.store, &self.cluster),
                        self.store.clone(),
                        fetch.block,
                        fetch.holders.clone(),
                    );
                    running.push(Box::pin(carry_shard(reader, fetch, done)));
                }
            }
        }
    }
}

/// Warns that there is no room for transfers, at most once in each [`WARNING_INTERVAL`].
fn warn_of_full_disk(last_warning: &mut Option<Instant>) {
    if last_warning.is_none_or(|time| time.elapsed() > WARNING_INTERVAL) {
        *last_warning = Some(Instant::now());
        tracing::warn!(
            "not enough disk space to fetch data from peers; free space, or check --space and \
             --reserve"
        );
    }
}

/// Returns the results of a fetch of which this node can store nothing.
fn refused(fetch: &Fetch) -> Results {
    fetch
        .wants
        .iter()
        .map(|missing| (missing.hash, Err(FetchError::Local)))
        .collect()
}

/// Turns the local errors in `results` into [`FetchError::Busy`] if this node is about to make room
/// for the blocks, by moving others to the external object store. The writer of the blocks then
/// waits for this node.
fn unless_offloading(store: &Store, fetch: &Fetch, mut results: Results) -> Results {
    let bytes = fetch
        .wants
        .iter()
        .map(|missing| missing.size)
        .fold(0, u64::saturating_add);
    for (_, result) in &mut results {
        if *result == Err(FetchError::Local) && store.expects_room_for(bytes) {
            *result = Err(FetchError::Busy);
        }
    }
    results
}

/// The way to one holder, and the envelope of the requests to it.
struct Route {
    clients: Rc<Clients>,
    head: Envelope<()>,
    holder: Target,
}

/// Runs one transfer of blocks, and sends its results to `done`. Stops early if the driver no
/// longer waits for them.
async fn carry(
    route: Route,
    store: Store,
    throttle: Throttle,
    fetch: Fetch,
    mut done: oneshot::Sender<Results>,
) {
    let results = async {
        // Other transfers may have taken the room. The blocks that are left out count as failed.
        let mut wants = Vec::new();
        let mut bookings = Vec::new();
        for missing in &fetch.wants {
            if let Ok(booking) = store
                .book(
                    missing.hash,
                    missing.size,
                    fetch.cache.contains(&missing.hash),
                )
                .await
            {
                wants.push(missing.clone());
                bookings.push(booking);
            }
        }

        // A fetch is either one block of any size, or several small ones.
        match &wants[..] {
            [] => refused(&fetch),
            [missing] if missing.size > SMALL => {
                let shards = ShardReader::new(
                    Rc::clone(&route.clients),
                    route.head.clone(),
                    store.clone(),
                    missing.block(),
                    fetch.shard_holders.clone(),
                );
                vec![(
                    missing.hash,
                    fetch_large(&route, &shards, throttle, missing).await,
                )]
            }
            wants => fetch_small(&route, &store, wants).await,
        }
    };

    tokio::select! {
        // The driver no longer waits for the results.
        () = done.closed() => {}
        results = results => drop(done.send(unless_offloading(&store, &fetch, results))),
    }
}

/// Runs the transfer of one shard, and sends its result to `done`. Stops early if the driver no
/// longer waits for it.
async fn carry_shard(reader: ShardReader, fetch: ShardFetch, mut done: oneshot::Sender<Results>) {
    tokio::select! {
        () = done.closed() => {}
        result = fetch_shard(&reader, &fetch) => drop(done.send(vec![(fetch.block.hash, result)])),
    }
}

/// Makes one push, and sends its answer to `done`. Stops early if the driver no longer waits for
/// it.
async fn carry_push(push: Push, clients: Rc<Clients>, mut done: oneshot::Sender<CallResult>) {
    tokio::select! {
        () = done.closed() => {}
        result = push.send(clients) => drop(done.send(result)),
    }
}

/// Posts `body` to `path` at the holder, and returns the response without reading its body.
async fn post(
    route: &Route,
    path: &str,
    body: impl Serialize,
) -> Result<ClientResponse, FetchError> {
    let Route {
        clients,
        head,
        holder,
    } = route;
    let json = serde_json::to_vec(&head.saying(body).unnamed()).map_err(|_| FetchError::Local)?;
    let begun = Instant::now();
    let request = clients
        .request(Method::POST, head.sender, holder, path)
        .content_type("application/json")
        .no_decompress()
        .timeout(IDLE)
        .send_body(json);
    let Ok(response) = request.await else {
        clients.routes.on_unanswered(holder, begun);
        return Err(FetchError::Unreachable);
    };

    match response.status() {
        StatusCode::OK | ONLY_SHARDS => Ok(response),
        StatusCode::NOT_FOUND => Err(FetchError::Absent),
        // The holder is there, but has too much to do or refuses.
        _ => Err(FetchError::Busy),
    }
}

/// Returns the next chunk of a body, or `None` at its end. That end may come too early, if the
/// holder closes the connection.
///
/// Fails with [`FetchError::Unreachable`] if no chunk comes for [`IDLE`], or the `pace` is not
/// kept.
async fn next<S>(body: &mut S, pace: &mut Pace) -> Result<Option<Bytes>, FetchError>
where
    S: Stream<Item = Result<Bytes, PayloadError>> + Unpin,
{
    let now = Instant::now();
    // Check the deadline before the body: a holder that always has one more byte ready must not
    // outrun it.
    if now >= pace.deadline {
        return Err(FetchError::Unreachable);
    }
    match timeout_at(pace.deadline.min(now + IDLE), body.next())
        .await
        .map_err(|_| FetchError::Unreachable)?
    {
        Some(Err(error)) => {
            tracing::debug!("a download from another node was interrupted: {error}");
            Ok(None)
        }
        Some(Ok(chunk)) => {
            pace.passed(chunk.len());
            Ok(Some(chunk))
        }
        None => Ok(None),
    }
}

/// Downloads a large block range by range, within the limit of `throttle`. Continues where an
/// earlier transfer has stopped.
async fn fetch_large(
    route: &Route,
    shards: &ShardReader,
    mut throttle: Throttle,
    missing: &Missing,
) -> Result<(), FetchError> {
    let store = shards.store.clone();
    let Missing { hash, size, .. } = missing.clone();
    // The whole block may be among the files that the database does not list.
    if store.adopt(hash).await {
        return Ok(());
    }
    let incoming = spawn_blocking(move || store.incoming(hash, size));
    let incoming = incoming.await.map_err(|_| FetchError::Local)?;
    let incoming = incoming.map_err(|error| local(missing, &error))?;
    incoming.set_holder(route.holder.id);

    loop {
        let part = match incoming.next() {
            Next::Fetch(part) if throttle.has_rate() => part.shortened(),
            Next::Fetch(part) => part,
            Next::Whole => {
                // If a disk has failed, the next transfer chooses another one.
                let failed = |error| {
                    if matches!(error, PutError::Incomplete) {
                        FetchError::Busy
                    } else {
                        local(missing, &error)
                    }
                };
                return incoming.finish().await.map_err(failed);
            }
            // The block came another way, or is no longer needed. The holder is not at fault.
            Next::Over => return incoming.finish().await.map_err(|_| FetchError::Busy),
        };

        let fetching = async {
            throttle.wait_for_turn().await;
            throttle
                .count(
                    part.range().end - part.range().start,
                    fetch_range(route, shards, missing, part),
                )
                .await
        };
        tokio::select! {
            fetched = fetching => fetched?,
            // The download is no longer of use. The next round finds out why.
            () = incoming.until_over() => {}
        }
    }
}

/// Downloads, verifies and writes one range of a large block. If the holder has only shards, reads
/// the shards of all holders.
async fn fetch_range(
    route: &Route,
    shards: &ShardReader,
    missing: &Missing,
    part: RangeRequest,
) -> Result<(), FetchError> {
    if shards.is_located() {
        return join_range(shards, missing, part).await;
    }
    let request = BlockRequest {
        hash: missing.hash,
        offset: part.range().start,
        end: part.range().end,
    };
    let pace = Pace::start();
    let response = post(route, "/gossip/block", request).await?;
    if response.status() == ONLY_SHARDS {
        return join_range(shards, missing, part).await;
    }

    // The stream cannot yield an error, so it leaves here why it has ended early.
    let cause_of_end = Cell::new(FetchError::ShortBody);
    let chunks = stream::unfold((response, pace), async |(mut response, mut pace)| {
        let chunk = match next(&mut response, &mut pace).await {
            Ok(chunk) => chunk?,
            Err(error) => {
                cause_of_end.set(error);
                return None;
            }
        };
        shards.store.received(chunk.len());
        Some((chunk, (response, pace)))
    });
    let received = part.receive(chunks).await;
    received.map_err(|error| failure_of(missing, error, cause_of_end.get()))
}

/// Decodes the beginning of `part`, a range of a large block, from shards, and writes it. The
/// caller's loop asks for the rest afterwards.
async fn join_range(
    shards: &ShardReader,
    missing: &Missing,
    part: RangeRequest,
) -> Result<(), FetchError> {
    let part = Arc::new(part.shortened());
    let reads = runs(Stripe::covering(&part.range()), MAX_STRIPES).map(|stripes| {
        let part = Arc::clone(&part);
        shards.read(stripes, move |stripe| part.receive_stripe(stripe))
    });
    try_join_all(reads)
        .await
        .map(drop)
        .map_err(|error| failure_of(missing, error, FetchError::Absent))
}

/// Converts an error of receiving a block into the error of its fetch. `cut` is the error to report
/// if the bytes have ended too early.
fn failure_of(missing: &Missing, error: ReceiveError, cut: FetchError) -> FetchError {
    match error {
        ReceiveError::WrongBytes => FetchError::WrongBytes,
        ReceiveError::Ended => cut,
        ReceiveError::DiskLost => FetchError::Busy,
        ReceiveError::Local(error) => local(missing, &error),
    }
}

/// Logs that this node cannot store a block, and returns the error of its fetch.
fn local(missing: &Missing, error: &dyn std::fmt::Display) -> FetchError {
    tracing::error!(hash = %missing.hash, "cannot store a block from another node: {error}");
    FetchError::Local
}

/// Downloads a batch of small blocks in one request, and stores them.
async fn fetch_small(route: &Route, store: &Store, wants: &[Missing]) -> Results {
    let hashes: Vec<ContentHash> = wants.iter().map(|missing| missing.hash).collect();
    let all = |error| hashes.iter().map(|hash| (*hash, Err(error))).collect();
    let request = BlocksRequest {
        hashes: hashes.clone(),
    };
    let pace = Pace::start();
    let mut response = match post(route, "/gossip/blocks", request).await {
        Ok(response) => response,
        Err(error) => return all(error),
    };
    let (body, cut) = read_batch(&mut response, pace).await;
    store.received(body.len());
    store_small(store, wants, frames(body), cut).await
}

/// Verifies and stores the `frames` that a holder has sent, one for each of `wants`. A frame of
/// `None` means that the holder lacks the block. If the last blocks have no frame, `cut` is their
/// error.
async fn store_small(
    store: &Store,
    wants: &[Missing],
    frames: Vec<Option<Bytes>>,
    cut: FetchError,
) -> Results {
    let mut frames = frames.into_iter();
    let mut puts = Vec::new();
    for missing in wants {
        let frame = frames.next();
        puts.push(async move {
            let result = match frame {
                Some(Some(bytes)) => store_verified(store, missing, bytes).await,
                Some(None) => Err(FetchError::Absent),
                None => Err(cut),
            };
            (missing.hash, result)
        });
    }
    // Store them together, so that they share commits.
    join_all(puts).await
}

/// Stores a small block, if `bytes` match its hash.
async fn store_verified(store: &Store, missing: &Missing, bytes: Bytes) -> Result<(), FetchError> {
    let Err(error) = store.put_verified(missing.hash, bytes).await else {
        return Ok(());
    };
    match error {
        PutError::WrongBytes => Err(FetchError::WrongBytes),
        PutError::TooLarge | PutError::Incomplete | PutError::Local(_) | PutError::Store(_) => {
            Err(local(missing, &error))
        }
    }
}

/// Reads the answer to a [`BlocksRequest`] to its end or its limit. Also returns the error for
/// the blocks that are not in it.
async fn read_batch<S>(response: &mut S, mut pace: Pace) -> (Bytes, FetchError)
where
    S: Stream<Item = Result<Bytes, PayloadError>> + Unpin,
{
    let most = usize::try_from(MAX_BATCH_BYTES).unwrap_or(usize::MAX) + MAX_BATCH * FRAME_HEAD;
    let mut body = BytesMut::new();
    let cut = loop {
        match next(response, &mut pace).await {
            Err(error) => break error,
            Ok(None) => break FetchError::ShortBody,
            Ok(Some(chunk)) => body.extend_from_slice(&chunk[..chunk.len().min(most - body.len())]),
        }
        if body.len() == most {
            break FetchError::ShortBody;
        }
    };
    (body.freeze(), cut)
}

/// Splits the framed answer to a [`BlocksRequest`]: for each block its bytes, or `None` if the
/// holder lacks it. A frame that was cut short is left out.
fn frames(mut body: Bytes) -> Vec<Option<Bytes>> {
    let mut frames = Vec::new();
    while body.len() >= FRAME_HEAD {
        let length = body.get_u32();
        let bytes = match usize::try_from(length) {
            _ if length == ABSENT => None,
            Ok(length) if length <= body.len() => Some(body.split_to(length)),
            Ok(_) | Err(_) => break,
        };
        frames.push(bytes);
    }
    frames
}

/// Returns the length field that precedes a small block in a batch. `None` stands for a block that
/// is not here. A block that is too long for the field counts as not here.
pub fn frame_head(bytes: Option<&Bytes>) -> [u8; FRAME_HEAD] {
    bytes
        .and_then(|bytes| u32::try_from(bytes.len()).ok())
        .unwrap_or(ABSENT)
        .to_be_bytes()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use gossip_cdn_protocol::model::layout::code::Code;
    use gossip_cdn_protocol::{Block, NodeId};

    use super::*;

    #[tokio::test]
    async fn an_order_goes_to_the_worker_that_has_the_fewest() {
        let dir = tempfile::tempdir().unwrap();
        let options = gossip_cdn_store::Options::small("test", [7; 32]);
        let (store, _writer) = Store::open(dir.path(), options).unwrap();
        let (transfers, workers) = Transfers::with_workers(3, &store, "test", &Routes::default());
        let order = || {
            let code = "2+1".parse::<Code>().unwrap();
            let mut results = Box::pin(transfers.fetch_shard(ShardFetch {
                transfer: TransferId(1),
                block: Block {
                    hash: ContentHash::of(b"a block"),
                    size: 1 << 20,
                },
                shard: code.shards().next().unwrap(),
                holders: Vec::new(),
            }));
            assert!(results.as_mut().now_or_never().is_none());
            results
        };
        let received = || Vec::from_iter(workers.iter().map(|worker| worker.orders.len()));

        let mut unfinished = vec![order(), order(), order()];
        assert_eq!(received(), [1, 1, 1]);
        drop(unfinished.remove(1));
        unfinished.push(order());
        assert_eq!(received(), [1, 2, 1]);
        unfinished.clear();
        unfinished.push(order());
        assert_eq!(received(), [2, 2, 1]);
    }

    #[test]
    fn frames_read_back_and_a_short_one_is_left_out() {
        let bytes = Bytes::from_static(b"some bytes");
        let mut body = BytesMut::new();
        body.extend_from_slice(&frame_head(Some(&bytes)));
        body.extend_from_slice(&bytes);
        body.extend_from_slice(&frame_head(None));
        let whole = body.freeze();
        assert_eq!(frames(whole.clone()), [Some(bytes.clone()), None]);
        assert_eq!(frames(whole.slice(..whole.len() - 1)), [Some(bytes)]);
        assert_eq!(frames(whole.slice(..10)), []);
        assert_eq!(frames(Bytes::from(vec![0xfe; 100])), []);
    }

    /// A body of chunks of that size, one at each interval.
    fn body(
        chunk: usize,
        every: Duration,
        count: usize,
    ) -> impl Stream<Item = Result<Bytes, PayloadError>> + Unpin {
        let chunks = stream::unfold(0, move |n| async move {
            tokio::time::sleep(every).await;
            (n < count).then(|| (Ok(Bytes::from(vec![0; chunk])), n + 1))
        });
        Box::pin(chunks)
    }

    #[actix_web::test]
    async fn a_holder_that_refuses_is_busy_and_one_that_is_silent_unreachable() {
        let clients = Clients::new(
            &super::super::tests::own(),
            Routes::default(),
            MAX_CONNECTIONS,
        );
        let sender = NodeId::from_public_key(&[1; 32]);
        let head = Envelope {
            version: 1,
            cluster: "test".into(),
            network: None,
            sender,
            incarnation: 1,
            body: (),
        };
        let route = |address| Route {
            clients: Rc::clone(&clients),
            head: head.clone(),
            holder: Target::new(None, address),
        };
        let ask = async |address: String| post(&route(address), "/gossip/block", ()).await.err();
        for (status, error) in [
            (404, FetchError::Absent),
            (429, FetchError::Busy),
            (503, FetchError::Busy),
            (409, FetchError::Busy),
        ] {
            assert_eq!(
                ask(super::super::tests::server(status)).await,
                Some(error),
                "{status}"
            );
        }
        assert_eq!(
            ask("http://127.0.0.1:1".to_owned()).await,
            Some(FetchError::Unreachable)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_holder_that_dribbles_is_given_up_and_a_slow_one_is_not() {
        let mut pace = Pace::start();
        let mut dribble = body(1, IDLE / 2, usize::MAX);
        let start = Instant::now();
        let error = loop {
            match next(&mut dribble, &mut pace).await {
                Ok(chunk) => assert!(chunk.is_some()),
                Err(error) => break error,
            }
        };
        assert_eq!(error, FetchError::Unreachable);
        assert_eq!(start.elapsed().as_secs(), GRACE.as_secs());

        let mut pace = Pace::start();
        let mut slow = body(64 << 10, Duration::from_secs(1), 1000);
        let mut bytes = 0;
        while let Some(chunk) = next(&mut slow, &mut pace).await.unwrap() {
            bytes += chunk.len();
        }
        assert_eq!(bytes, 1000 * (64 << 10));
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_silent_holder_sent_of_a_batch_is_taken_and_the_rest_is_no_misbehaviour() {
        let mut batch = body(40, Duration::from_secs(1), 3).chain(body(40, 2 * IDLE, 1));
        let start = Instant::now();
        let (bytes, cut) = read_batch(&mut batch, Pace::start()).await;
        assert_eq!((bytes.len(), cut), (120, FetchError::Unreachable));
        assert_eq!(start.elapsed().as_secs(), 3 + IDLE.as_secs());
        let (bytes, cut) = read_batch(&mut body(40, Duration::ZERO, 3), Pace::start()).await;
        assert_eq!((bytes.len(), cut), (120, FetchError::ShortBody));
    }
}
