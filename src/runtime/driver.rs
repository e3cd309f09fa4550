//! The driver is the event loop of a node. It runs the protocol core, a state machine that does no
//! I/O itself (sans-I/O), and performs the network calls and disk writes that the core requests.
//!
//! 1. One task runs the core, on its own thread; the rest of the node calls it through [`Handle`].
//!    The same task polls the futures of the operations that the core has requested.
//! 2. The core's disk writes (values of the type `Persist`) go to the store's writer in the order
//!    in which the core requests them. See the module `persists`.
//! 3. Clients can read their own writes: a read of the message history first waits for pending disk
//!    writes ([`Handle::message_history`]). Otherwise the read could miss a message that was
//!    already acknowledged ([`Standing::Ordered`]).
//! 4. If another node uses the same key, the driver stores a new key and then builds a new core.
//!    Calls that arrive in the meantime wait for the new core.
//! 5. When the store fails, the driver reopens the store and builds a new core from it. Pending
//!    calls get an error, and the disk writes that the old core had queued are dropped. The new
//!    core refuses to publish an upload whose bytes were stored before the failure, because these
//!    bytes may have been lost.
//! 6. Block transfers run on another thread ([`crate::peers::Transfers`]), so that bulk data
//!    never delays the response to a probe of the failure detector.
//! 7. After each input, the driver publishes what handles read without a message, and only then
//!    sends the replies. So a client that has revoked a key finds the revocation in
//!    [`Handle::access`].
//!
//! [`Standing::Ordered`]: gossip_cdn_protocol::io::Standing::Ordered

mod changes;
mod core;
mod event_log;
mod exchanged;
mod handle;
mod outlets;
mod persists;
mod registrations;
mod reopen;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use gossip_cdn_platform::clock::{self, Clock};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::calls::{OwnCall, Target};
use gossip_cdn_protocol::io::Scan;
use gossip_cdn_protocol::io::{Fetch, FetchError, Inquirer, PieceToStore};
use gossip_cdn_protocol::wire::{Envelope, Join, Program, Request};
use gossip_cdn_protocol::{ContentHash, Input, Node, StoreError};
use gossip_cdn_store::{Degraded, Room, Store};
use tokio::sync::{Mutex, Notify, mpsc, watch};
use tokio::time::{Instant, sleep_until};

use self::core::{Core, Message, Task};
pub use self::handle::{Handle, Inbox, Stopped, channel};
use self::registrations::Registrations;
use self::reopen::{Backoff, reopen};
use crate::peers::lan::RunningLan;
use crate::peers::{Peers, Push, Transfers};

/// Most inputs of one kind that the core handles in a row before its persists go to the writer.
const MAX_AT_ONCE: usize = 64;
/// Longest time for one batch of inputs, because the persists of its first inputs wait meanwhile.
const MAX_BATCH_TIME: Duration = Duration::from_millis(5);
/// How long a stopping node waits for answers to its farewells.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);

/// Builds a core from the store, with the node's current identity.
pub type Build = Box<dyn Fn() -> Result<Node<Store>, StoreError>>;

/// Runs the core and performs its outputs.
pub struct Driver {
    core: Core,
    messages: mpsc::Receiver<Message>,
    build: Build,
    store: Store,
    /// Notified when the store's writer has committed something.
    committed: Arc<Notify>,
    peers: Peers,
    transfers: Transfers,
    registrations: Registrations,
    lan: Option<RunningLan>,
    /// The running tasks of the core. Each resolves to the input that reports its result.
    actions: FuturesUnordered<LocalBoxFuture<'static, Input>>,
    /// Held during a scan, so that scans leave the other processors to clients.
    scanning: Arc<Mutex<()>>,
    /// Resolves when the writer's queue has room again; `None` unless the queue was full.
    room: Option<LocalBoxFuture<'static, Room>>,
    /// Spaces the attempts to reopen the store.
    reopen_backoff: Backoff,
}

impl Driver {
    /// Makes a driver for the core that `build` returns, which reads from `store`. With a `lan`,
    /// the core sends and receives heartbeats there.
    pub fn new(
        inbox: Inbox,
        build: Build,
        clock: Clock,
        store: Store,
        peers: Peers,
        transfers: Transfers,
        lan: Option<RunningLan>,
    ) -> Result<Self, StoreError> {
        let Inbox {
            messages,
            changes,
            outlets,
        } = inbox;
        let core = Core::new(build()?, clock, &store, changes, outlets);

        let committed = Arc::new(Notify::new());
        let notifier = Arc::clone(&committed);
        store.on_commit(move || notifier.notify_one());

        Ok(Self {
            core,
            messages,
            build,
            store,
            committed,
            peers,
            transfers,
            registrations: Registrations::default(),
            lan,
            actions: FuturesUnordered::new(),
            scanning: Arc::default(),
            room: None,
            reopen_backoff: Backoff::default(),
        })
    }

    /// Runs until the core has left the network, or every [`Handle`] is gone.
    pub fn run(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.run_unboxed())
    }

    /// The event loop. Each round starts the work that the core has requested, and then waits for
    /// the next event.
    async fn run_unboxed(mut self) {
        let mut farewell_deadline: Option<Instant> = None;
        let mut degradation = self.store.watch_degraded();
        let mut reopening: Option<LocalBoxFuture<Backoff>> = None;
        self.core.handle(Input::Tick);
        loop {
            // A core that has ended is replaced by a new one.
            if self.core.needs_new_key()
                && let Err(error) = self.switch_key().await
            {
                self.core.fail(error);
            }
            if self.core.failed && reopening.is_none() {
                reopening = Some(self.begin_reopening());
            }

            self.core.report_written();
            for task in std::mem::take(&mut self.core.tasks) {
                self.start_task(task);
            }
            self.submit_persists();

            // A node that is leaving accepts no new work, and waits briefly for the rest.
            let leaving = self.core.leaving;
            if leaving && self.actions.is_empty() && self.core.persists.are_written() {
                return;
            }
            if leaving && farewell_deadline.is_none() {
                farewell_deadline = Some(Instant::now() + FAREWELL_TIMEOUT);
            }

            let wake_up = self.core.next_wake_up();
            let has_failed = self.core.failed;
            let next_datagram = OptionFuture::from(self.lan.as_mut().map(RunningLan::receive));
            tokio::select! {
                Some(input) = self.actions.next() => self.on_answers(input),
                // The next round reports the written persists to the core.
                () = self.committed.notified() => {}
                Some(room) = OptionFuture::from(self.room.as_mut()) => {
                    self.room = None;
                    self.core.persists.submit_in(room);
                }
                message = self.messages.recv(), if !leaving => match message {
                    Some(message) => self.on_messages(message),
                    None => return,
                },
                error = wait_for_store_error(&mut degradation), if !has_failed => {
                    self.core.fail(error);
                }
                Some(backoff) = OptionFuture::from(reopening.as_mut()), if !leaving => {
                    reopening = None;
                    self.reopen_backoff = backoff;
                    self.resume();
                }
                Some(datagram) = next_datagram, if !leaving => {
                    self.core.handle(Input::Datagram(datagram));
                }
                () = sleep_until(wake_up), if !leaving => self.core.tick(),
                () = sleep_until(farewell_deadline.unwrap_or_else(Instant::now)), if leaving => {
                    return;
                }
            }
        }
    }

    /// Passes the persists that are due to the store's writer. If its queue is full, starts to wait
    /// for room in it.
    fn submit_persists(&mut self) {
        if self.core.leaving {
            self.core.persists.hurry();
        }
        let is_waiting_for_room = self.room.is_some();
        if is_waiting_for_room {
            return;
        }
        let had_room = self.core.persists.submit();
        if !had_room {
            self.room = Some(Box::pin(self.store.clone().room()));
        }
    }

    /// Cancels everything that the failed core asked for, and drops the calls that still wait.
    /// Returns a future that reopens the store.
    fn begin_reopening(&mut self) -> LocalBoxFuture<'static, Backoff> {
        self.actions.clear();
        self.room = None;
        self.core.cancel_work_and_calls();
        let backoff = std::mem::take(&mut self.reopen_backoff);
        Box::pin(reopen(self.store.clone(), backoff))
    }

    /// Builds a new core from the reopened store. If that fails, the old core stays failed, so the
    /// event loop reopens the store again.
    fn resume(&mut self) {
        match (self.build)() {
            Ok(mut node) => {
                // The store works again, so a later error counts as a new one.
                self.store.recovered();
                node.resume(self.core.node.counters());
                self.core.replace_node(node, self.store.generation());
            }
            Err(fault) => {
                tracing::warn!(%fault, "cannot read the store after reopening it; will retry")
            }
        }
    }

    /// Stores a new key for this node, and replaces the core with one that uses it. All persists of
    /// the old core are written, so the new core sees them.
    async fn switch_key(&mut self) -> Result<(), StoreError> {
        self.actions.clear();
        self.core.cancel_work();

        let secret = clock::entropy().map_err(|error| StoreError(error.to_string()))?;
        self.store.take_key(secret).await?;

        let mut node = (self.build)()?;
        node.follow(self.core.node.counters());
        tracing::info!(
            was = %self.core.node.id(),
            is = %node.id(),
            "this node switched to a new key and node id"
        );
        self.core.replace_node(node, self.store.generation());
        Ok(())
    }

    /// Returns whether the batch of inputs that began at `begun` must end, so that its persists can
    /// go to the writer.
    fn must_end_batch(&self, begun: Instant) -> bool {
        begun.elapsed() >= MAX_BATCH_TIME
            || !self.core.is_running()
            || self.core.leaving
            || self.core.persists.is_writer_starved()
    }

    /// Handles the result of an action, and the results of others that have ended too.
    fn on_answers(&mut self, first: Input) {
        self.handle_batch(first, Core::handle, |driver| {
            driver.actions.next().now_or_never().flatten()
        });
    }

    /// Handles a message, and others that are queued already.
    fn on_messages(&mut self, first: Message) {
        self.handle_batch(first, Core::on_message, |driver| {
            driver.messages.try_recv().ok()
        });
    }

    /// Passes `first` to `handle`, and then further inputs from `next_ready`, which must not wait.
    /// The persists of such a batch go to the writer together.
    fn handle_batch<T>(
        &mut self,
        first: T,
        handle: fn(&mut Core, T),
        next_ready: fn(&mut Self) -> Option<T>,
    ) {
        let begun = Instant::now();
        handle(&mut self.core, first);
        for _ in 1..MAX_AT_ONCE {
            if self.must_end_batch(begun) {
                return;
            }
            let Some(input) = next_ready(self) else {
                return;
            };
            handle(&mut self.core, input);
        }
    }

    /// Starts a task that the core has requested. Its result, if any, returns to the core as an
    /// input.
    fn start_task(&mut self, task: Task) {
        match task {
            Task::Call(call, target, request) => self.start_call(call, target, request),
            Task::Join(call, address, join) => self.start_join(call, address, *join),
            Task::Hurry(transfer) => self.transfers.hurry(transfer),
            Task::Fetch(fetch) => self.start_fetch(fetch),
            Task::FetchShard(fetch) => {
                let transfer = fetch.transfer;
                let results = self.transfers.fetch_shard(fetch);
                self.add_action(async move { Input::Fetched(transfer, results.await) });
            }
            Task::Store(piece) => self.start_storing(piece),
            Task::Inspect(inquirer, hashes) => self.start_inspection(inquirer, hashes),
            Task::Scan(scan) => self.start_scan(scan),
            Task::Heartbeat(heartbeat) => {
                if let Some(lan) = &mut self.lan {
                    lan.send(&heartbeat);
                }
            }
        }
    }

    /// Starts a call to another node.
    fn start_call(&self, call: OwnCall, target: Target, request: Envelope<Request>) {
        // Announce the call on the change feed. If it is a gossip exchange, it is recorded for the
        // network map once it has succeeded.
        let exchange = self.core.changes.on_call(target.id, &request.body);
        let has_bytes = request.body.pieces().iter().any(|piece| piece.has_bytes);
        let answer: LocalBoxFuture<_> = if has_bytes {
            let push = Push::new(&self.store, target, request);
            // Sending many bytes would hold up the core's thread, so a transfer worker does that.
            if push.is_bulky() {
                Box::pin(self.transfers.push(push))
            } else {
                Box::pin(self.peers.push(push))
            }
        } else {
            Box::pin(self.peers.call(target, request))
        };
        self.add_action(async move {
            let answer = answer.await;
            if answer.is_ok()
                && let Some(exchange) = exchange
            {
                exchange.record();
            }
            Input::Answered(call, answer)
        });
    }

    /// Starts to store this node's own piece of an upload whose block is only staged. The core gets
    /// the result like that of a download.
    fn start_storing(&self, to_store: PieceToStore) {
        let PieceToStore {
            transfer,
            block,
            piece,
        } = to_store;
        let storing = self.store.store_staged(block.hash, piece);
        // A transfer worker does this, because computing shards would hold up the core's thread.
        let storing = self.transfers.store(storing);
        self.add_action(async move {
            let result = storing.await.map_err(|error| {
                tracing::warn!(hash = %block.hash, "cannot store a piece of an upload: {error}");
                FetchError::Local
            });
            Input::Fetched(transfer, vec![(block.hash, result)])
        });
    }

    /// Starts a registration with the bootstrap node at `address`. Adds this node's version and its
    /// number of blobs to the request.
    fn start_join(&self, call: OwnCall, address: String, mut join: Envelope<Join>) {
        join.body.program = Some(Program {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            blobs: self.store.usage().live_blobs,
        });
        let answer = self.peers.join(address.clone(), join);
        let registrations = self.registrations.clone();
        self.add_action(async move {
            let answer = answer.await;
            registrations.note(address, &answer);
            Input::Joined(call, answer)
        });
    }

    /// Starts a transfer of blocks. The change feed is told of those that arrive.
    fn start_fetch(&mut self, fetch: Fetch) {
        let transfer = fetch.transfer;
        let changes = self.core.changes.clone();
        let pending_events = changes.on_fetch(&fetch);
        let results = self.transfers.fetch(fetch);
        self.add_action(async move {
            let results = results.await;
            changes.on_fetched(pending_events, &results);
            Input::Fetched(transfer, results)
        });
    }

    /// Starts to check which of these blocks are intact at this node.
    fn start_inspection(&self, inquirer: Inquirer, hashes: Vec<ContentHash>) {
        let store = self.store.clone();
        self.add_action(async move {
            let mut intact = Vec::new();
            for hash in hashes {
                if store.is_whole(hash).await {
                    intact.push(hash);
                }
            }
            Input::Inspected(inquirer, intact)
        });
    }

    /// Starts a scan on a blocking thread, once the earlier ones have ended.
    fn start_scan(&self, scan: Box<Scan>) {
        let store = self.store.clone();
        let scanning = Arc::clone(&self.scanning);
        self.add_action(async move {
            let _only_scan = scanning.lock().await;
            let copy = scan.clone();
            let cells = spawn_blocking(move || copy.run(&store))
                .await
                .unwrap_or_else(|error| Err(StoreError(error.to_string())));
            Input::Scanned(scan, cells)
        });
    }

    /// Runs `action` in the event loop, and passes its result to the core.
    fn add_action(&self, action: impl Future<Output = Input> + 'static) {
        self.actions.push(Box::pin(action));
    }
}

/// Waits until the store can no longer write, and returns the reason.
async fn wait_for_store_error(degradation: &mut watch::Receiver<Option<Degraded>>) -> StoreError {
    let state = degradation.wait_for(Option::is_some).await;
    match state.as_deref() {
        Ok(Some(degraded)) => StoreError(degraded.why.clone()),
        Ok(None) | Err(_) => StoreError(String::new()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::task::{Context, Wake, Waker};

    use gossip_cdn_platform::threads::spawn_dedicated;
    use gossip_cdn_platform::tls::OwnKey;
    use gossip_cdn_protocol::io::{Barrier, Say, SayError};
    use gossip_cdn_protocol::log::message::{Body, Channel};
    use gossip_cdn_protocol::model::grant::ledger::LedgerChange;
    use gossip_cdn_protocol::model::grant::scope::KeyScope;
    use gossip_cdn_protocol::model::grant::{Invalid, IssuedKey, KeyId, NEVER, Secret};
    use gossip_cdn_protocol::node::{Config, Identity};
    use gossip_cdn_protocol::{Node, PublicKey};
    use gossip_cdn_store::{Options, Writer};
    use parking_lot::Mutex;
    use tokio::task::unconstrained;

    use super::*;

    /// A driver that does not run yet. Its node may `found` a log.
    fn driver(dir: &std::path::Path, found: bool) -> (Driver, Handle, Writer) {
        let (store, writer) = Store::open(dir, Options::small("test", [7; 32])).unwrap();
        let clock = Clock::new();
        let read = store.clone();
        let build = move || {
            let identity = read.identity();
            let identity = Identity {
                key: PublicKey(identity.public),
                incarnation: identity.incarnation,
            };
            let config = Config {
                found,
                voters: 1,
                ..Config::new("test", "http://127.0.0.1:1".into())
            };
            Node::new(
                config,
                identity,
                vec![],
                vec![],
                read.clone(),
                [1; 32],
                clock.now(),
            )
        };
        let (handle, inbox) = channel(store.clone());
        let (transfers, _) = Transfers::new(store.clone(), "test".into(), handle.routes().clone());
        let mut driver = Driver::new(
            inbox,
            Box::new(build),
            clock,
            store,
            Peers::new(&OwnKey::new(|| [7; 32]), handle.routes().clone()),
            transfers,
            None,
        )
        .unwrap();
        driver.core.handle(Input::Tick);
        (driver, handle, writer)
    }

    fn message() -> Say {
        Say {
            channel: Channel::Causal,
            media_type: "text/plain".into(),
            body: Body::Text("x".into()),
            wait: None,
        }
    }

    const KEY: KeyId = KeyId(1);

    /// Lets the core make a change of the ledger, without waiting for the disk.
    fn change_ledger(driver: &mut Driver, handle: &Handle, change: LedgerChange) {
        assert!(handle.change_ledger(change).now_or_never().is_none());
        let message = driver.messages.try_recv().unwrap();
        driver.on_messages(message);
    }

    fn issue_key(driver: &mut Driver, handle: &Handle) {
        let key = IssuedKey {
            id: KEY,
            chosen_id: None,
            secret: Secret::new("secret"),
            name: String::new(),
            scope: KeyScope::parse(["write:photos"]).unwrap(),
            until: NEVER,
            bytes: Some(100),
            issuer: driver.core.node.id(),
            expulsions: 0,
            author: None,
            inherited_name: None,
            owner_key: 0,
        };
        change_ledger(driver, handle, LedgerChange::Issue(Box::new(key)));
    }

    fn check_key(handle: &Handle) -> Result<(), Invalid> {
        let access = handle.access().unwrap();
        access.check_key(&access.ledger().entry(KEY)?.key, handle.now())
    }

    /// A waker that notes the published use of [`KEY`] at the instant at which a reply is sent.
    struct ReplyObserver {
        handle: Handle,
        used_bytes: Mutex<Option<u64>>,
    }

    impl Wake for ReplyObserver {
        fn wake(self: Arc<Self>) {
            let access = self.handle.access().unwrap();
            *self.used_bytes.lock() = Some(access.ledger().entry(KEY).unwrap().used_bytes());
        }
    }

    #[actix_web::test]
    async fn keys_are_checked_without_a_message_until_the_driver_ends() {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, handle, _writer) = driver(dir.path(), false);
        assert_eq!(check_key(&handle), Err(Invalid::Unknown));
        issue_key(&mut driver, &handle);
        assert_eq!(check_key(&handle), Ok(()));
        change_ledger(&mut driver, &handle, LedgerChange::RevokeKey(KEY));
        assert_eq!(check_key(&handle), Err(Invalid::Revoked));
        assert!(driver.messages.is_empty());
        drop(driver);
        assert_eq!(handle.access().err(), Some(Stopped));
    }

    #[actix_web::test]
    async fn a_change_is_published_before_its_reply_is_sent() {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, handle, _writer) = driver(dir.path(), false);
        issue_key(&mut driver, &handle);
        let observer = Arc::new(ReplyObserver {
            handle: handle.clone(),
            used_bytes: Mutex::new(None),
        });
        let waker = Waker::from(Arc::clone(&observer));
        // A charge does not wait for the disk, so one input causes both the change and the reply.
        let mut reply = Box::pin(handle.change_ledger(LedgerChange::Charge(KEY, 30)));
        let poll = reply.poll_unpin(&mut Context::from_waker(&waker));
        assert!(poll.is_pending());
        let message = driver.messages.try_recv().unwrap();
        driver.on_messages(message);
        assert_eq!(*observer.used_bytes.lock(), Some(30));
        assert_eq!(reply.await, Ok(Ok(())));
    }

    #[actix_web::test]
    async fn an_input_that_changes_nothing_copies_no_ledger() {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, handle, _writer) = driver(dir.path(), false);
        issue_key(&mut driver, &handle);
        let before = handle.access().unwrap();
        driver.core.handle(Input::Tick);
        assert!(driver.core.node.access_if_changed(&before).is_none());
        assert!(std::ptr::eq(before.ledger(), driver.core.node.ledger()));
    }

    #[actix_web::test]
    async fn a_new_core_publishes_only_the_keys_on_its_disk() {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, handle, _writer) = driver(dir.path(), false);
        // The writer does not run, so the key never reaches the disk.
        issue_key(&mut driver, &handle);
        let node = (driver.build)().unwrap();
        driver.core.replace_node(node, driver.store.generation());
        assert_eq!(check_key(&handle), Err(Invalid::Unknown));
    }

    #[actix_web::test]
    async fn of_many_who_ask_at_once_all_are_answered() {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, handle, _writer) = driver(dir.path(), false);
        let mut waiting: Vec<_> = (0..5 * MAX_AT_ONCE)
            .map(|_| Box::pin(unconstrained(handle.members())))
            .collect();
        assert!(
            waiting
                .iter_mut()
                .all(|asked| asked.now_or_never().is_none())
        );
        while let Ok(first) = driver.messages.try_recv() {
            driver.on_messages(first);
        }
        assert!(
            waiting
                .into_iter()
                .all(|asked| matches!(asked.now_or_never(), Some(Ok(_))))
        );
    }

    #[actix_web::test]
    async fn a_barrier_skips_the_core_only_if_the_core_has_said_so() {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, handle, writer) = driver(dir.path(), true);
        assert!(
            handle.barrier(Barrier::Read).now_or_never().is_none(),
            "the log is not durable yet"
        );
        let writer = spawn_dedicated("store-writer", writer.run()).unwrap();
        while !driver.core.node.needs_no_barrier() {
            driver.core.persists.hurry();
            driver.core.persists.submit();
            drop(
                tokio::time::timeout_at(driver.core.next_wake_up(), driver.committed.notified())
                    .await,
            );
            driver.core.report_written();
            driver.core.tick();
        }
        assert_eq!(handle.barrier(Barrier::Read).now_or_never(), Some(Ok(0)));
        driver.store.close();
        writer.await.unwrap().unwrap();
    }

    #[actix_web::test]
    async fn nobody_waits_for_a_driver_that_has_ended() {
        let dir = tempfile::tempdir().unwrap();
        let (mut driver, handle, _writer) = driver(dir.path(), false);
        // The writer does not run, so no answer comes.
        let mut waiting = Box::pin(handle.say(message()));
        assert!((&mut waiting).now_or_never().is_none());
        let first = driver.messages.try_recv().unwrap();
        driver.on_messages(first);
        drop(driver);
        assert_matches!(waiting.await, Err(SayError::Store(_)));
        assert_matches!(handle.say(message()).await, Err(SayError::Store(_)));
    }
}
