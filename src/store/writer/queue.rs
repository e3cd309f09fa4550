//! The writer's request queue. It is bounded, so callers wait when the disk cannot keep up
//! (backpressure).

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use gossip_cdn_protocol::model::record::record_size;
use gossip_cdn_protocol::{ContentHash, Persist, StoreError};
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use crate::blocks::guards::BlockGuard;
use crate::disks::file::{TempFile, Unlisted};
use crate::disks::{DiskId, Location};
use crate::remote::RemoteChange;
use crate::shards::ShardRow;
use crate::tables::KeyBytes;
use crate::{Booking, Shared, Store, log};

/// Most requests in the queue. Callers wait while it is full. Two full batches: one is being
/// committed, one waits.
const QUEUE: usize = 2048;
/// With more bytes in unanswered requests, a client's write might soon wait. About what one message
/// of a peer brings.
const BEHIND: usize = 1 << 20;
/// Weight of a member in a batch, in bytes: about its row.
const MEMBER_BYTES: usize = 1024;

/// Gets the result of a change.
pub type Reply = oneshot::Sender<Result<(), StoreError>>;

/// A block whose bytes are here: in this value if it is small, else durably in its file.
pub(crate) struct BlockRow {
    pub(crate) hash: ContentHash,
    pub(crate) size: u64,
    pub(crate) inline: Option<Bytes>,
    /// Where its file is, if it has one.
    pub(crate) location: Location,
    /// Only readers want it.
    pub(crate) is_cache: bool,
    /// Keeps an earlier garbage collection from unlinking the file before the row is committed.
    pub(crate) _guard: BlockGuard,
    pub(crate) _unlisted: Option<Arc<Unlisted>>,
}

impl BlockRow {
    /// A kept block that goes into the database.
    pub(crate) fn small(shared: &Arc<Shared>, hash: ContentHash, bytes: Bytes) -> Self {
        let size = bytes.len() as u64;
        Self {
            inline: Some(bytes),
            ..Self::of_file(shared, hash, size, Location::default())
        }
    }

    /// A kept block whose file has its final name.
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

    /// Keeps the space of an upload booked until the row counts it.
    pub(crate) fn with(self, booking: Booking) -> Self {
        Self {
            _guard: self._guard.with(booking),
            ..self
        }
    }
}

impl Shared {
    /// Makes the file of a block durable under its name, with its tree if it has one. The caller
    /// queues the row.
    pub(crate) fn place(
        self: &Arc<Self>,
        hash: ContentHash,
        size: u64,
        data: &TempFile,
        tree: Option<&TempFile>,
    ) -> io::Result<BlockRow> {
        let row = BlockRow::of_file(self, hash, size, self.disks.locate(data.disk()));
        self.guards.wait_for_deletion(hash);
        data.disk().place(hash, data, tree)?;
        Ok(BlockRow {
            _unlisted: Some(Arc::clone(&data.unlisted)),
            ..row
        })
    }
}

pub(crate) enum Request {
    /// A change, with the blocks that waited for its records.
    Persist(Persist, Vec<BlockRow>, Reply),
    Block(BlockRow, Option<Reply>),
    /// Lists a block as a shard.
    Shard(ShardRow, Reply),
    /// Makes that Ed25519 seed the key of this node. Its incarnations begin anew.
    Key([u8; 32], Reply),
    /// Stores a single value under its name.
    Meta(&'static str, Vec<u8>, Reply),
    /// Adds (true) or removes (false) rows of the schedule.
    Schedule(Vec<(Vec<u8>, bool)>, Reply),
    /// Notes what happened in the remote tier.
    RemoteTier(RemoteChange, Reply),
    /// Deletes those files on a disk that the database does not list there, and that nothing waits
    /// for.
    Strays(DiskId, Vec<ContentHash>, Reply),
    /// Gives up the dropped objects of these records.
    ForgetDropped(Vec<KeyBytes>, Reply),
    /// Opens the store again.
    Reopen(Reply),
    /// Moves the whole journal into the tables, in a durable commit of the database.
    Checkpoint(Reply),
    /// Waits for a commit, which removes damaged copies and the cache that is in the way.
    Evict(Reply),
    /// Makes the writer look at released guards, noted damage, and rows that are due for the
    /// tables.
    Wake,
}

impl Request {
    pub(crate) fn weight(&self) -> usize {
        let bytes = self
            .blocks()
            .iter()
            .filter_map(|row| row.inline.as_ref())
            .map(Bytes::len)
            .sum::<usize>();
        let Self::Persist(persist, ..) = self else {
            return bytes;
        };
        let records = persist
            .records
            .iter()
            .map(|change| record_size(&change.record))
            .sum::<usize>();
        records + persist.members.len() * MEMBER_BYTES + log::weight(&persist.log) + bytes
    }

    /// The blocks that come with the request.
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
            | Self::ForgetDropped(..)
            | Self::Reopen(_)
            | Self::Checkpoint(_)
            | Self::Evict(_)
            | Self::Wake => &[],
        }
    }

    fn reply(self) -> Option<Reply> {
        match self {
            Self::Persist(.., reply)
            | Self::Key(_, reply)
            | Self::Shard(_, reply)
            | Self::Meta(.., reply)
            | Self::Schedule(_, reply)
            | Self::RemoteTier(_, reply)
            | Self::Strays(.., reply)
            | Self::ForgetDropped(_, reply)
            | Self::Reopen(reply)
            | Self::Checkpoint(reply)
            | Self::Evict(reply) => Some(reply),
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

    /// The same without waiting; `None` if the queue is full.
    pub fn try_room(&self) -> Option<Room> {
        let permit = match self
            .shared
            .queue
            .sender()
            .map(mpsc::Sender::try_reserve_owned)
        {
            Some(Ok(permit)) => Some(permit),
            Some(Err(TrySendError::Full(_))) => return None,
            Some(Err(TrySendError::Closed(_))) | None => None,
        };
        Some(Room {
            store: self.clone(),
            permit,
        })
    }

    /// Calls `listener` after every commit, on the writer's thread, when all its requests are
    /// answered. There is one listener, the first.
    pub fn on_commit(&self, listener: impl Fn() + Send + Sync + 'static) {
        self.shared
            .queue
            .listener
            .get_or_init(|| Box::new(listener));
    }
}

impl Room {
    /// Queues one atomic change behind all earlier ones, with the bytes that waited for its
    /// records. `reply` gets the result when the change is on disk or has failed.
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
        (
            Self {
                sender: Mutex::new(Some(sender)),
                weight: AtomicUsize::new(0),
                listener: OnceLock::new(),
            },
            receiver,
        )
    }

    fn count(&self, request: &Request) {
        self.weight.fetch_add(request.weight(), Ordering::Relaxed);
    }

    /// Whether the writer has so much to do that a client's write might soon wait.
    pub(crate) fn is_behind(&self) -> bool {
        self.weight() > BEHIND
    }

    /// About how many bytes the unanswered requests have.
    pub(crate) fn weight(&self) -> usize {
        self.weight.load(Ordering::Relaxed)
    }

    /// Notes that requests of that weight are answered, and calls the listener.
    pub(crate) fn on_answered(&self, weight: usize) {
        self.weight.fetch_sub(weight, Ordering::Relaxed);
        self.listener.get().iter().for_each(|listener| listener());
    }

    /// Queues a request. Waits for room.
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

    /// Queues a request, and waits until it is done.
    pub(crate) async fn ask(
        &self,
        request: impl FnOnce(Reply) -> Request,
    ) -> Result<(), StoreError> {
        let (reply, done) = oneshot::channel();
        self.send(request(reply)).await?;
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

/// Refuses a request, because the queue is closed.
fn refuse(request: Request) -> StoreError {
    let error = StoreError("the store is closed".to_owned());
    answer(request, Err(error.clone()));
    error
}

pub(crate) fn answer(request: Request, result: Result<(), StoreError>) {
    if let Some(reply) = request.reply()
        && reply.send(result).is_err()
    {
        tracing::trace!("cannot report the result of a write: the caller is no longer waiting");
    }
}
