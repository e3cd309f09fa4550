//! [`Handle`] lets the rest of the node call the protocol core, which runs on the driver's thread.
//! Calls go through a bounded channel, so callers wait when the core is overloaded (backpressure).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use gossip_cdn_platform::clock::Clock;
use gossip_cdn_protocol::Store as _;
use gossip_cdn_protocol::io::{
    AdoptError, Barrier, CallError, ConfirmTimeError, Counting, ForgetError, Holders, Majority,
    MemberView, NoHolder, RecoverError, Refusal, Said, Say, SayError, Status, Unavailable, Write,
    WriteError, Written,
};
use gossip_cdn_protocol::log::disk::Founding;
use gossip_cdn_protocol::log::message::{self, MessageId};
use gossip_cdn_protocol::model::admission::Expulsion;
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::grant::ledger::{LedgerChange, LedgerError};
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::{CopyCounts, LayoutChange, LayoutError, PlacementStatus};
use gossip_cdn_protocol::node::{Acceptance, AccessSnapshot, MissedRestrictions};
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::wire::{Ack, Answer, Envelope, MAX_COUNTED, Request};
use gossip_cdn_protocol::{
    BlobId, Command, ContentHash, Member, NetworkTime, Node, NodeId, Now, Reachability, Reply,
    StoreError, WallTime,
};
use gossip_cdn_schema::events::EventData;
use gossip_cdn_server::events::Feed;
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_store::{Generation, Log, Store};
use tokio::sync::{mpsc, oneshot, watch};

use super::changes::Changes;
use super::core::Message;
use super::exchanged::Exchanged;
use super::outlets::{LogPersists, Outlets, Published};
use crate::peers::names::Names;
use crate::relays::Routes;

/// Most commands and requests waiting for the driver.
const MAX_WAITING: usize = 1024;

/// The driver gives no answer: the node is stopping, or its store failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the node is stopping, or its storage has failed")]
pub struct Stopped;

/// How the rest of the node reaches the core.
#[derive(Debug, Clone)]
pub struct Handle {
    store: Store,
    messages: mpsc::Sender<Message>,
    delivered: watch::Receiver<u64>,
    joined: watch::Receiver<()>,
    log_persists: watch::Receiver<LogPersists>,
    changes: Feed<EventData>,
    exchanged: Exchanged,
    published: Arc<Published>,
}

/// The receiving end of a [`Handle`], for [`super::Driver`].
#[derive(Debug)]
pub struct Inbox {
    pub(super) messages: mpsc::Receiver<Message>,
    pub(super) changes: Changes,
    pub(super) outlets: Outlets,
}

impl Inbox {
    /// The routes to hidden members, which the driver will update.
    pub fn routes(&self) -> Routes {
        self.outlets.published.routes.clone()
    }
}

/// Creates a handle for the core of `store`, and the inbox from which the driver receives the
/// handle's messages.
pub fn channel(store: Store) -> (Handle, Inbox) {
    let (sender, receiver) = mpsc::channel(MAX_WAITING);
    let (delivered_sender, delivered) = watch::channel(0);
    let (joined_sender, joined) = watch::channel(());
    let (log_persists_sender, log_persists) = watch::channel(LogPersists::default());
    let feed = Feed::default();
    let exchanged = Exchanged::default();
    let published = Arc::default();

    let changes = Changes {
        feed: feed.clone(),
        exchanged: exchanged.clone(),
        me: store.identity().id,
    };
    let outlets = Outlets {
        delivered: delivered_sender,
        joined: joined_sender,
        log_persists: log_persists_sender,
        published: Arc::clone(&published),
    };

    let handle = Handle {
        store,
        messages: sender,
        delivered,
        joined,
        log_persists,
        changes: feed,
        exchanged,
        published,
    };
    let inbox = Inbox {
        messages: receiver,
        changes,
        outlets,
    };
    (handle, inbox)
}

impl Handle {
    /// Sends a message to the driver, and waits for its answer. `message` builds the message from
    /// the channel on which the answer comes back.
    async fn ask<T>(
        &self,
        message: impl FnOnce(oneshot::Sender<T>) -> Message,
    ) -> Result<T, Stopped> {
        let (sender, receiver) = oneshot::channel();
        self.messages
            .send(message(sender))
            .await
            .map_err(|_| Stopped)?;
        receiver.await.map_err(|_| Stopped)
    }

    /// Sends a command to the core, and waits for its reply.
    fn command(&self, command: Command) -> BoxFuture<'_, Result<Reply, Stopped>> {
        Box::pin(self.ask(|reply| Message::Command(Box::new(command), None, reply)))
    }

    /// Whether the core knows no other live member.
    pub fn is_alone(&self) -> bool {
        self.published.is_alone.load(Ordering::Relaxed)
    }

    /// Whether this node is a replica of every block.
    pub fn keeps_everything(&self) -> bool {
        self.published.keeps_everything.load(Ordering::Relaxed)
    }

    /// Returns what the core knows of the network's time, and what this node's own clocks show.
    pub fn network_time(&self) -> (NetworkTime, Now) {
        let Some(known) = *self.published.time.read() else {
            return (NetworkTime::Measuring(None), Clock::new().now());
        };
        let own_time = known.clock.now();

        // The core notices a jump of the wall clock only with its next input. Until then, nothing
        // may expire by the new time.
        if known.time == NetworkTime::Own && known.is_outdated(own_time) {
            return (NetworkTime::Measuring(None), own_time);
        }
        (known.time, own_time)
    }

    /// Returns the network's time or, if that is unknown, the time on this node's clock.
    /// Credentials and dates use it.
    pub fn now(&self) -> WallTime {
        let (time, own) = self.network_time();
        time.correct(own).wall
    }

    /// Returns the network's time, or `None` if it is unknown. Only this time may end a lock or
    /// make something expire.
    pub fn reached_time(&self) -> Option<WallTime> {
        let (time, own) = self.network_time();
        time.reached(own)
    }

    /// Confirms that `time` is right. This ends the node's doubt about the time, provided that the
    /// voters have that time too. Returns whether there was a doubt.
    pub async fn confirm_time(&self, time: WallTime) -> Result<bool, ConfirmTimeError> {
        match self.command(Command::ConfirmTime(time)).await {
            Ok(Reply::ConfirmTime(result)) => result,
            Ok(_) | Err(Stopped) => Err(ConfirmTimeError::Stopped),
        }
    }

    /// Returns whether the network accepts this node. In the usual case, where it does, this sends
    /// no message to the driver.
    pub async fn acceptance(&self) -> Result<Acceptance, Stopped> {
        if self.published.is_accepted.load(Ordering::Relaxed) {
            return Ok(Acceptance::Accepted);
        }
        self.look(|node, _| node.acceptance()).await
    }

    /// Returns how other members can reach this node, if that is in doubt. Returns `None`, without
    /// a message to the driver, if members do call this node or if it is alone.
    pub async fn doubtful_reachability(&self) -> Result<Option<Reachability>, Stopped> {
        if self.published.is_called.load(Ordering::Relaxed) || self.is_alone() {
            return Ok(None);
        }
        self.look(|node, _| Some(node.reachability())).await
    }

    /// Returns the changes of access that the store lacks, or `None` if there are none.
    pub fn missed_restrictions(&self) -> Option<MissedRestrictions> {
        let missed = self.published.missed.read();
        (!missed.is_empty()).then(|| missed.clone())
    }

    /// Returns whether a key, a link or a member may have lost its rights without this node's
    /// knowledge, because its store has failed.
    pub fn misses_revocations(&self) -> bool {
        self.published.missed.read().affects_credentials()
    }

    /// Returns a snapshot of the access keys and members, with every change that the core has
    /// replied to. This sends no message. It fails once the driver has ended, because no revocation
    /// would arrive any more.
    pub fn access(&self) -> Result<AccessSnapshot, Stopped> {
        if self.messages.is_closed() {
            return Err(Stopped);
        }
        self.published.access.read().clone().ok_or(Stopped)
    }

    /// The names of the members.
    pub fn names(&self) -> &Names {
        &self.published.names
    }

    /// The routes to hidden members.
    pub fn routes(&self) -> &Routes {
        &self.published.routes
    }

    /// How long the oldest unfinished disk write of the core has taken so far.
    pub async fn disk_delay(&self) -> Result<Duration, Stopped> {
        self.ask(Message::DiskDelay).await
    }

    /// Passes a request of another node to the core and returns the answer.
    pub async fn request(
        &self,
        request: Envelope<Request>,
    ) -> Result<Result<Envelope<Answer>, Refusal>, Stopped> {
        self.ask(|answer| Message::Request(request, answer)).await
    }

    /// Appends a message to the message history. Resolves when the message is durable here.
    ///
    /// If `say` asks to wait, resolves when the message is delivered or ordered, or at the timeout.
    /// It is ordered when a majority has the decision; readers at this node then wait for its
    /// delivery.
    pub async fn say(&self, say: Say) -> Result<Said, SayError> {
        match self.command(Command::Say(say)).await {
            Ok(Reply::Say(result)) => result,
            Ok(_) | Err(Stopped) => Err(SayError::Store(StoreError(Stopped.to_string()))),
        }
    }

    /// Writes, deletes or restores a blob. Resolves when the write is durable on as many nodes as
    /// it asks for, or at its timeout.
    ///
    /// `generation` is the generation of the store in which the block of the write was stored. In a
    /// later generation the write fails, because the block may be missing.
    pub async fn write(
        &self,
        mut write: Write,
        generation: Option<Generation>,
    ) -> Result<Written, WriteError> {
        if let Change::Put(payload) = &write.change
            && let Some(block) = payload.only_block()
        {
            write.is_staged = self.store.is_only_staged(block.hash);
        }
        if !write.is_staged {
            return self.submit(write, generation).await;
        }
        match self.submit(write.clone(), generation).await {
            // Only an ordered write can leave its block staged. The bucket has changed to eventual
            // consistency during the upload, so store the block here, and try again.
            Err(WriteError::NotHere(hash)) => {
                let storing = self.store.store_staged(hash, Piece::Whole);
                Box::pin(storing)
                    .await
                    .map_err(|error| WriteError::Store(StoreError(error.to_string())))?;
                write.is_staged = false;
                self.submit(write, generation).await
            }
            result => result,
        }
    }

    /// Passes a write to the core, and waits for its reply.
    async fn submit(
        &self,
        write: Write,
        generation: Option<Generation>,
    ) -> Result<Written, WriteError> {
        let command = Box::new(Command::Write(write));
        let reply = self.ask(|sender| Message::Command(command, generation, sender));
        match reply.await {
            Ok(Reply::Write(result)) => result,
            Ok(_) | Err(Stopped) => Err(WriteError::Store(StoreError(Stopped.to_string()))),
        }
    }

    /// Waits until the store has every ordered write that was acknowledged anywhere before this
    /// call. If this node is the only voter, there is nothing to wait for.
    ///
    /// Returns the counter [`Handle::early_versions`] as of the start of the barrier. If it is
    /// unchanged after a read of several keys, that read saw the state after exactly one log slot.
    pub async fn barrier(&self, kind: Barrier) -> Result<u64, Unavailable> {
        let early_versions = self.early_versions();
        if self.needs_no_barrier() {
            return Ok(early_versions);
        }
        let Ok(Reply::Barrier(result)) = self.command(Command::Barrier(kind)).await else {
            return Err(Unavailable::Stopping);
        };
        result
    }

    /// Whether the store alone answers a linearizable read, because this node is the only voter.
    pub fn needs_no_barrier(&self) -> bool {
        self.published.needs_no_barrier.load(Ordering::SeqCst)
    }

    /// Returns how many ordered versions have reached the records ahead of their log slots.
    ///
    /// Read this number after a page of a list. If it still equals the number that the list's
    /// barrier returned, the page shows the state after exactly one slot.
    pub fn early_versions(&self) -> u64 {
        self.published.early_versions.load(Ordering::SeqCst)
    }

    /// Founds the next timeline of the log, with the live trusted nodes as voters, after a majority
    /// of the voters was lost.
    pub async fn recover(&self) -> Result<Founding, RecoverError> {
        match self.command(Command::Recover).await {
            Ok(Reply::Recover(result)) => result,
            Ok(_) | Err(Stopped) => Err(RecoverError::Interrupted),
        }
    }

    /// Waits until the live members serve this node's record of a blob. Returns whether all of them
    /// confirmed that in time.
    pub async fn make_visible(&self, blob: BlobId) -> bool {
        self.is_alone()
            || self.command(Command::MakeVisible(blob)).await == Ok(Reply::Visible(true))
    }

    /// Waits for a second durable copy of the version that `ack` names. Returns on how many nodes
    /// it is known to be durable, or `None` if a live node would keep a copy but none confirmed it.
    pub async fn replicate(&self, ack: Ack) -> Option<usize> {
        if self.is_alone() {
            return Some(1);
        }
        match self.command(Command::Replicate(ack)).await {
            Ok(Reply::Replicated(copies)) => copies,
            Ok(_) | Err(Stopped) => None,
        }
    }

    /// Asks the core to fetch a block with priority.
    ///
    /// This function returns once the request is queued. The future that it returns resolves when
    /// the block is durable here, or when no holder has answered. Dropping that future does not
    /// cancel the fetch.
    pub async fn want(
        &self,
        missing: Missing,
    ) -> impl Future<Output = Result<(), NoHolder>> + use<> {
        let (sender, reply) = oneshot::channel();
        let message = Message::Command(Box::new(Command::Want(missing)), None, sender);
        // If the node has stopped, the error shows when the reply is awaited.
        drop(self.messages.send(message).await);

        async {
            match reply.await {
                Ok(Reply::Want(result)) => result,
                Ok(_) | Err(_) => Err(NoHolder),
            }
        }
    }

    /// Asks in the background for a repair round of a block.
    ///
    /// Call this if an upload or a push has stored the block, but its write may not follow. If some
    /// other record names the block, the store keeps it even at a node that is no replica. The
    /// round hands such a copy off.
    pub fn reconsider_later(&self, hash: ContentHash, tasks: &Tasks) {
        // The store itself deletes a block that no record names.
        if self.store.names(hash) == Ok(None) {
            return;
        }
        let handle = self.clone();
        drop(tasks.spawn(async move {
            // The round sees only what is committed.
            if handle.store.await_commit().await.is_ok() {
                // The error can be ignored: if the core has stopped, the next one checks all
                // blocks.
                drop(handle.command(Command::Reconsider(hash)).await);
            }
        }));
    }

    /// Returns the nodes that durably hold the bytes of the winning version of `blob`, or `None` if
    /// it has no bytes.
    pub async fn holders(&self, blob: BlobId) -> Result<Option<Holders>, Stopped> {
        let Reply::Holders(holders) = self.command(Command::Holders(blob)).await? else {
            return Err(Stopped);
        };
        Ok(holders)
    }

    /// Counts the copies of each block on the live nodes. The counts are in the order of `blocks`.
    pub async fn count(
        &self,
        blocks: &[Missing],
        counting: Counting,
    ) -> Result<CopyCounts, Stopped> {
        let mut counts = CopyCounts {
            is_complete: true,
            ..CopyCounts::default()
        };
        for page in blocks.chunks(MAX_COUNTED) {
            let reply = self
                .command(Command::Count(page.to_vec(), counting))
                .await?;
            let Reply::Count(Some(page_counts)) = reply else {
                return Err(Stopped);
            };
            counts.blocks.extend(page_counts.blocks);
            counts.is_complete &= page_counts.is_complete;
        }
        Ok(counts)
    }

    /// Returns the live members that probably have a block: those that placement assigns to it, and
    /// then its `writer`. Returns `None` if every node keeps every block.
    pub async fn likely_holders(
        &self,
        hash: ContentHash,
        size: u64,
        writer: NodeId,
    ) -> Result<Option<Vec<Member>>, Stopped> {
        self.look(move |node, _| {
            let membership = node.membership();
            let mut ids = node.likely_holders(hash, size)?;
            if membership.is_live(writer) {
                ids.push(writer);
            }
            let members = ids.into_iter().filter_map(|id| membership.member(id));
            Some(members.cloned().collect())
        })
        .await
    }

    /// Changes the settings of the network, or drains this node.
    pub async fn change_layout(&self, change: LayoutChange) -> Result<(), LayoutError> {
        let Ok(Reply::Layout(result)) = self.command(Command::Layout(change)).await else {
            return Err(LayoutError::Stopped);
        };
        result
    }

    /// Introduces this node and the node at that address to each other.
    pub async fn introduce(&self, address: String) -> Result<Result<Member, CallError>, Stopped> {
        let Reply::Introduce(result) = self.command(Command::Introduce(address)).await? else {
            return Err(Stopped);
        };
        Ok(result)
    }

    /// Contacts a member whose `claim` about itself was received from a peer in the configuration.
    /// Fails if the claim is not valid.
    pub async fn meet(&self, claim: Member) -> Result<Result<Member, CallError>, Stopped> {
        let Reply::Introduce(result) = self.command(Command::Meet(Box::new(claim))).await? else {
            return Err(Stopped);
        };
        Ok(result)
    }

    /// Issues, revokes or charges an access key.
    pub async fn change_ledger(
        &self,
        change: LedgerChange,
    ) -> Result<Result<(), LedgerError>, Stopped> {
        let Reply::Ledger(result) = self.command(Command::Ledger(change)).await? else {
            return Err(Stopped);
        };
        Ok(result)
    }

    /// Calls `look` on the driver's thread with the core and the current time, and returns its
    /// result. Messages that are already queued are handled first.
    pub async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Node<Store>, Now) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.ask(|sender| {
            Message::Look(Box::new(move |node, now| {
                let result = look(node, now);
                // The caller may be gone.
                drop(sender.send(result));
            }))
        })
        .await
    }

    /// The status of this node.
    pub fn status(&self) -> BoxFuture<'_, Result<Status, Stopped>> {
        Box::pin(async move { self.look(Node::status).await?.map_err(|_| Stopped) })
    }

    /// The state of placement at this node.
    pub async fn placement(&self) -> Result<PlacementStatus, Stopped> {
        self.look(|node, _| node.placement()).await
    }

    /// The members that this node knows, itself included.
    pub async fn members(&self) -> Result<Vec<MemberView>, Stopped> {
        self.look(Node::members).await
    }

    /// Returns at most `limit` messages that are known here but not yet delivered. They are sorted
    /// by id, and begin after `after`.
    pub async fn undelivered(
        &self,
        after: Option<MessageId>,
        limit: usize,
    ) -> Result<Vec<message::Message>, Stopped> {
        self.look(move |node, _| node.log().undelivered(after, limit))
            .await
    }

    /// Forgets a member that is dead or has left.
    pub async fn forget(&self, id: NodeId) -> Result<Result<Member, ForgetError>, Stopped> {
        let Reply::Forget(result) = self.command(Command::Forget(id)).await? else {
            return Err(Stopped);
        };
        Ok(result)
    }

    /// Expels a member from this closed network, or all nodes of its owner.
    pub async fn expel(
        &self,
        id: NodeId,
        expulsion: Expulsion,
        majority: Majority,
    ) -> Result<Result<Member, ForgetError>, Stopped> {
        let command = Command::Expel(id, expulsion, majority);
        let Reply::Forget(result) = self.command(command).await? else {
            return Err(Stopped);
        };
        Ok(result)
    }

    /// Makes this node leave its log and join the log with that `id`. Resolves when that is
    /// durable.
    pub async fn adopt_log(&self, id: uuid::Uuid) -> Result<Founding, AdoptError> {
        match self.command(Command::AdoptLog(id)).await {
            Ok(Reply::AdoptLog(result)) => result,
            Ok(_) | Err(Stopped) => Err(AdoptError::Store(StoreError(Stopped.to_string()))),
        }
    }

    /// Returns a receiver that changes whenever the delivery of a message has become durable.
    pub fn delivered(&self) -> watch::Receiver<u64> {
        self.delivered.clone()
    }

    /// Returns a receiver that changes whenever this node has durably joined a log.
    pub fn joined(&self) -> watch::Receiver<()> {
        self.joined.clone()
    }

    /// Returns the message history of this node, if it has one. Waits first until all changes of
    /// the log that were acknowledged so far are on disk.
    pub async fn message_history(&self) -> Result<Option<Log>, StoreError> {
        let mut log_persists = self.log_persists.clone();
        let asked = log_persists.borrow().asked;
        let all_done = log_persists.wait_for(|log_persists| log_persists.done >= asked);
        // The wait fails if the driver has ended. Then there is nothing left to wait for.
        drop(all_done.await);
        self.store.log()
    }

    /// The feed of changes.
    pub fn changes(&self) -> &Feed<EventData> {
        &self.changes
    }

    /// The exchanges of the last minute: calling node, called node and time.
    pub fn exchanged(&self) -> Vec<(NodeId, NodeId, tokio::time::Instant)> {
        self.exchanged.recent()
    }

    /// Prepares the node to stop: no client waits for other nodes any more. Resolves when the
    /// ordered writes under way have ended.
    pub async fn conclude(&self) -> Result<(), Stopped> {
        self.command(Command::Conclude).await.map(|_| ())
    }

    /// Says goodbye to the other nodes and ends the driver.
    pub async fn leave(&self) -> Result<(), Stopped> {
        self.command(Command::Leave).await.map(|_| ())
    }
}
