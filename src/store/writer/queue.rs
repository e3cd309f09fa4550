//! The writer's request queue. It is bounded, so callers wait when the disk cannot keep up
//! (backpressure).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use gossip_cdn_protocol::model::record::record_size;
use gossip_cdn_protocol::{ContentHash, Persist, StoreError};
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use crate::blocks::guards::BlockGuard;
use crate::disks::file::Unlisted;
use crate::disks::{DiskId, Location};
use crate::objects::schedule::ScheduleChange;
use crate::remote::RemoteChange;
use crate::shards::ShardRow;
use crate::tables::KeyBytes;
use crate::trash::rows::EntryKey;
use crate::{Booking, Shared, Store, log};

/// The capacity of the queue: two full batches, one that is being committed and one that waits.
/// Callers wait while the queue is full.
const QUEUE: usize = 2048;
/// If the unanswered requests have more bytes than this, a client's write might soon wait. It is
/// about the size of one message from a peer.
const BEHIND: usize = 1 << 20;
/// The approximate size of a member's row in bytes.
const MEMBER_BYTES: usize = 1024;

/// The channel on which the writer reports the result of a request.
pub type Reply = oneshot::Sender<Result<(), StoreError>>;

/// A block that is to be added to the database. A small block brings its bytes, and a large block
/// is already durable in its file.
pub(crate) struct BlockRow {
    pub(crate) hash: ContentHash,
    pub(crate) size: u64,
    pub(crate) inline: Option<Bytes>,
    /// Where its file is, if it has one.
    pub(crate) location: Location,
    /// Whether the block was fetched only for readers, and so becomes a cached copy.
    pub(crate) is_cache: bool,
    /// Keeps an earlier garbage collection from unlinking the file before the row is committed.
    pub(crate) _guard: BlockGuard,
    pub(crate) _unlisted: Option<Arc<Unlisted>>,
}

impl BlockRow {
    /// Returns the row for a kept block that is stored inside the database.
    pub(crate) fn small(shared: &Arc<Shared>, hash: ContentHash, bytes: Bytes) -> Self {
        let size = bytes.len() as u64;
        Self {
            inline: Some(bytes),
            ..Self::of_file(shared, hash, size, Location::default())
        }
    }

    /// Returns the row for a kept block whose file has its final name.
    pub(crate) fn of_file(
        shared: &Arc<Shared>,
        hash: ContentHash,
        size: u64,
        location: Location,
    ) -> Self {
        Self {
            hash,
            size,
            inline: None,
            location,
            is_cache: false,
            _guard: BlockGuard::new(shared, hash),
            _unlisted: None,
        }
    }

    /// Attaches the space reservation of an upload, which then lasts until the row is committed.
    pub(crate) fn with(self, booking: Booking) -> Self {
        Self {
            _guard: self._guard.with(booking),
            ..self
        }
    }
}

/// A request to the writer.
pub(crate) enum Request {
    /// A change, with the blocks that waited for its records.
    Persist(Persist, Vec<BlockRow>, Reply),
    /// Adds a block.
    Block(BlockRow, Option<Reply>),
    /// Lists a stored file as a shard of a block.
    Shard(ShardRow, Reply),
    /// Makes this Ed25519 seed the key of the node. Its incarnations begin again at 1.
    Key([u8; 32], Reply),
    /// Stores a single value under its name.
    Meta(&'static str, Vec<u8>, Reply),
    /// Removes and adds rows of the schedule of expiry.
    Schedule(ScheduleChange, Reply),
    /// Notes what happened in the remote tier.
    RemoteTier(RemoteChange, Reply),
    /// Deletes those files on a disk that the database does not list there, and that nothing waits
    /// for.
    Strays(DiskId, Vec<ContentHash>, Reply),
    /// Removes these entries from the trash.
    RemoveEntries(Vec<EntryKey>, Reply),
    /// Takes the objects of these records off the list of returned objects.
    ForgetReturned(Vec<KeyBytes>, Reply),
    /// Opens the store again.
    Reopen(Reply),
    /// Moves the whole journal into the tables, in a durable commit of the database.
    Checkpoint(Reply),
    /// Waits for a commit. Any commit removes damaged copies and the cache that is in the way.
    Commit(Reply),
    /// Makes the writer look at released guards, noted damage, and rows that are due for the
    /// tables.
    Wake,
}

impl Request {
    /// Estimates how many bytes the request adds to a commit.
    pub(crate) fn weight(&self) -> usize {
        let mut bytes = 0;
        for row in self.blocks() {
            bytes += row.inline.as_ref().map_or(0, Bytes::len);
        }
        if let Self::Persist(persist, ..) = self {
            for change in &persist.records {
                bytes += record_size(&change.record);
            }
            bytes += persist.members.len() * MEMBER_BYTES;
            bytes += log::weight(&persist.log);
        }
        bytes
    }

    /// Returns the blocks that come with the request.
    pub(crate) fn blocks(&self) -> &[BlockRow] {
        match self {
            Self::Persist(_, rows, _) => rows,
            Self::Block(row, _) => std::slice::from_ref(row),
            Self::Key(..)
            | Self::Shard(..)
            | Self::Meta(..)
            | Self::Schedule(..)
            | Self::RemoteTier(..)
            | Self::Strays(..)
            | Self::RemoveEntries(..)
            | Self::ForgetReturned(..)
            | Self::Reopen(_)
            | Self::Checkpoint(_)
            | Self::Commit(_)
            | Self::Wake => &[],
        }
    }

    /// Consumes the request, and returns the channel for its result if it has one.
    fn reply(self) -> Option<Reply> {
        match self {
            Self::Persist(.., reply)
            | Self::Key(_, reply)
            | Self::Shard(_, reply)
            | Self::Meta(.., reply)
            | Self::Schedule(_, reply)
            | Self::RemoteTier(_, reply)
            | Self::Strays(.., reply)
            | Self::RemoveEntries(_, reply)
            | Self::ForgetReturned(_, reply)
            | Self::Reopen(reply)
            | Self::Checkpoint(reply)
            | Self::Commit(reply) => Some(reply),
            Self::Block(_, reply) => reply,
            Self::Wake => None,
        }
    }
}

/// The sending end of the queue.
pub(crate) struct Queue {
    sender: Mutex<Option<mpsc::Sender<Request>>>,
    /// Total weight of the unanswered requests, in bytes.
    weight: AtomicUsize,
    /// Called after every commit of the writer.
    listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// Room for one change in the writer's queue.
pub struct Room {
    store: Store,
    /// `None`: the queue is closed.
    permit: Option<mpsc::OwnedPermit<Request>>,
}

impl Store {
    /// Reserves room for one more change. Waits while the queue is full.
    pub async fn room(self) -> Room {
        let permit = match self.shared.queue.sender() {
            Some(sender) => sender.reserve_owned().await.ok(),
            None => None,
        };
        Room {
            store: self,
            permit,
        }
    }

    /// Reserves room for one more change without waiting. Returns `None` if the queue is full.
    pub fn try_room(&self) -> Option<Room> {
        let sender = self.shared.queue.sender();
        let permit = match sender.map(mpsc::Sender::try_reserve_owned) {
            Some(Ok(permit)) => Some(permit),
            Some(Err(TrySendError::Full(_))) => return None,
            // The queue is closed. The change is refused when the caller submits it.
            Some(Err(TrySendError::Closed(_))) | None => None,
        };
        Some(Room {
            store: self.clone(),
            permit,
        })
    }

    /// Registers a `listener` that the writer's thread calls after every commit, once its requests
    /// are answered. Only the first listener is kept.
    pub fn on_commit(&self, listener: impl Fn() + Send + Sync + 'static) {
        self.shared
            .queue
            .listener
            .get_or_init(|| Box::new(listener));
    }
}

impl Room {
    /// Queues one atomic change behind all earlier changes, together with the small uploaded blocks
    /// that its records refer to. `reply` gets the result when the change is durable or has failed.
    pub fn persist(self, persist: Persist, reply: Reply) {
        let blocks = self.store.shared.take_waiting(&persist);
        let request = Request::Persist(persist, blocks, reply);
        self.store.shared.queue.count(&request);
        match self.permit {
            Some(permit) => drop(permit.send(request)),
            None => drop(refuse(request)),
        }
    }
}

impl Queue {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Request>) {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let queue = Self {
            sender: Mutex::new(Some(sender)),
            weight: AtomicUsize::new(0),
            listener: OnceLock::new(),
        };
        (queue, receiver)
    }

    /// Adds a request to the weight of the unanswered requests.
    fn count(&self, request: &Request) {
        self.weight.fetch_add(request.weight(), Ordering::Relaxed);
    }

    /// Returns whether the writer has so much to do that a client's write might soon wait.
    pub(crate) fn is_behind(&self) -> bool {
        self.weight() > BEHIND
    }

    /// Returns the approximate size of the unanswered requests in bytes.
    pub(crate) fn weight(&self) -> usize {
        self.weight.load(Ordering::Relaxed)
    }

    /// Notes that requests of this total `weight` have been answered, and calls the listener.
    pub(crate) fn on_answered(&self, weight: usize) {
        self.weight.fetch_sub(weight, Ordering::Relaxed);
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }

    /// Queues a request, and waits for room if necessary. Fails if the queue is closed.
    pub(crate) async fn send(&self, request: Request) -> Result<(), StoreError> {
        let Some(sender) = self.sender() else {
            return Err(refuse(request));
        };
        let Ok(permit) = sender.reserve().await else {
            return Err(refuse(request));
        };
        // Count the request only now: a caller that gives up waiting for room has queued nothing.
        self.count(&request);
        permit.send(request);
        Ok(())
    }

    /// Queues the request that `make_request` builds around a reply channel, and waits for its
    /// result.
    pub(crate) async fn ask(
        &self,
        make_request: impl FnOnce(Reply) -> Request,
    ) -> Result<(), StoreError> {
        let (reply, done) = oneshot::channel();
        self.send(make_request(reply)).await?;
        done.await.unwrap_or_else(|_| {
            Err(StoreError(
                "the store's writer thread has stopped".to_owned(),
            ))
        })
    }

    /// Wakes the writer. A full queue needs no wake-up: its next batch looks at everything anyway.
    pub(crate) fn wake(&self) {
        if let Some(sender) = self.sender()
            && let Err(TrySendError::Closed(_)) = sender.try_send(Request::Wake)
        {
            tracing::trace!(
                "the store is closed; garbage collection of an unused block is postponed until \
                 the next start"
            );
        }
    }

    /// Closes the queue to new requests. The writer ends when it has committed those it has.
    pub(crate) fn close(&self) {
        self.sender.lock().take();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.sender.lock().is_none()
    }

    fn sender(&self) -> Option<mpsc::Sender<Request>> {
        self.sender.lock().clone()
    }
}

/// Answers a request with the error that the store is closed, and returns that error.
fn refuse(request: Request) -> StoreError {
    let error = StoreError("the store is closed".to_owned());
    answer(request, Err(error.clone()));
    error
}

/// Sends `result` to the caller that made `request`, if it wants one.
pub(crate) fn answer(request: Request, result: Result<(), StoreError>) {
    if let Some(reply) = request.reply()
        && reply.send(result).is_err()
    {
        tracing::trace!("cannot report the result of a write: the caller is no longer waiting");
    }
}
