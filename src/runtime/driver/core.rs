//! Wraps the protocol core, and tracks the calls that are waiting for its replies.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use gossip_cdn_platform::clock::Clock;
use gossip_cdn_protocol::calls::{ClientCall, OwnCall, PeerCall, Target};
use gossip_cdn_protocol::io::{Fetch, Refusal, WriteError};
use gossip_cdn_protocol::node::Acceptance;
use gossip_cdn_protocol::wire::{Answer, Envelope, Heartbeat, Join, Request};
use gossip_cdn_protocol::{
    self as protocol, Command, Event, Input, NetworkTime, Node, Now, Output, Reply, StoreError,
};
use gossip_cdn_store::{Generation, Store};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::changes::Changes;
use super::event_log::EventLog;
use super::outlets::{KnownTime, Outlets, Published};
use super::persists::Persists;

/// How long the driver sleeps at most while the core has no deadline.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);

type Look = Box<dyn FnOnce(&Node<Store>, Now) + Send>;

/// A message to the core.
pub(super) enum Message {
    /// A command, the generation of the store that it relies on, and where to send the reply.
    Command(Box<Command>, Option<Generation>, oneshot::Sender<Reply>),
    /// A function that reads the core.
    Look(Look),
    /// Asks how long the oldest unfinished disk write has taken.
    DiskDelay(oneshot::Sender<Duration>),
    /// A peer's request, and where to send the answer.
    Request(
        Envelope<Request>,
        oneshot::Sender<Result<Envelope<Answer>, Refusal>>,
    ),
}

/// An output of the core that needs the network, or reads much from the disk.
pub(super) enum Task {
    Call(OwnCall, Target, Envelope<Request>),
    Join(OwnCall, String, Box<Envelope<Join>>),
    Fetch(Fetch),
    FetchShard(protocol::io::ShardFetch),
    Store(protocol::io::PieceToStore),
    Hurry(protocol::calls::TransferId),
    Inspect(protocol::io::Inquirer, Vec<protocol::ContentHash>),
    Scan(Box<protocol::io::Scan>),
    Heartbeat(Heartbeat),
}

/// The protocol core, and the calls that wait for it.
pub(super) struct Core {
    pub(super) node: Node<Store>,
    pub(super) clock: Clock,
    pub(super) persists: Persists,
    pub(super) changes: Changes,
    /// Where to send the reply to each pending command of a client.
    commands: BTreeMap<ClientCall, oneshot::Sender<Reply>>,
    /// Where to send the answer to each pending request of a peer.
    requests: BTreeMap<PeerCall, oneshot::Sender<Result<Envelope<Answer>, Refusal>>>,
    next_call: u64,
    /// The generation of the store from which `node` was built.
    generation: Generation,
    outlets: Outlets,
    /// The tasks that the driver has yet to start.
    pub(super) tasks: Vec<Task>,
    /// When the core wants its next tick.
    deadline: Option<protocol::Instant>,
    /// The node has been told to leave the network.
    pub(super) leaving: bool,
    /// The core has ended because its store failed.
    pub(super) failed: bool,
    /// The core has ended because another node has its key.
    key_taken: bool,
    /// Empty between inputs; kept to reuse its memory.
    outputs: Vec<Output>,
    event_log: EventLog,
}

impl Core {
    /// Wraps `node`, and publishes its initial state to the handles.
    pub(super) fn new(
        node: Node<Store>,
        clock: Clock,
        store: &Store,
        changes: Changes,
        outlets: Outlets,
    ) -> Self {
        outlets.published.on_new_core(&node);
        Self {
            node,
            clock,
            persists: Persists::new(store.clone()),
            changes,
            commands: BTreeMap::new(),
            requests: BTreeMap::new(),
            next_call: 0,
            generation: store.generation(),
            outlets,
            tasks: Vec::new(),
            deadline: None,
            leaving: false,
            failed: false,
            key_taken: false,
            outputs: Vec::new(),
            event_log: EventLog::new(),
        }
    }

    /// Returns whether the core still runs: its store has not failed, and no other node has its
    /// key.
    pub(super) fn is_running(&self) -> bool {
        !self.failed && !self.key_taken
    }

    /// Ticks the core if its deadline has passed.
    pub(super) fn tick(&mut self) {
        if let Some(deadline) = self.deadline
            && self.clock.until(deadline).is_zero()
        {
            self.handle(Input::Tick);
        }
    }

    /// Whether the core needs a new key: another node has its key, and its store has not failed
    /// meanwhile.
    pub(super) fn needs_new_key(&self) -> bool {
        self.key_taken && !self.failed
    }

    /// Returns when the driver has to wake up even if no input arrives: for the core's next tick,
    /// or to submit delayed persists.
    pub(super) fn next_wake_up(&self) -> Instant {
        let now = Instant::now();
        let next_tick = match self.deadline {
            Some(deadline) => now + self.clock.until(deadline),
            None => now + LONGEST_SLEEP,
        };
        match self.persists.deadline() {
            Some(persists_due) => persists_due.min(next_tick),
            None => next_tick,
        }
    }

    /// Ends the core because its store failed. The core answers all calls that wait.
    pub(super) fn fail(&mut self, error: StoreError) {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.node.fail(error, &mut outputs);
        self.perform_all(outputs);
        self.failed = true;
    }

    /// Drops the tasks that the core has requested, and stops waiting for the persists that the
    /// writer has. Calls that still wait are kept for the next core.
    pub(super) fn cancel_work(&mut self) {
        self.tasks.clear();
        self.persists.forget_submitted();
        // Readers of the message history must not wait for those persists.
        self.outlets
            .log_persists
            .send_modify(|log_persists| log_persists.done = log_persists.asked);
    }

    /// Drops the core's tasks, all its persists, and the calls that still wait for it.
    pub(super) fn cancel_work_and_calls(&mut self) {
        self.persists.drop_queued();
        self.cancel_work();
        self.commands.clear();
        self.requests.clear();
    }

    /// Replaces the ended core with `node`, which was built from that `generation` of the store,
    /// and gives it its first tick.
    pub(super) fn replace_node(&mut self, node: Node<Store>, generation: Generation) {
        self.changes.me = node.id();
        self.outlets.published.on_new_core(&node);
        self.node = node;
        self.generation = generation;
        self.failed = false;
        self.key_taken = false;
        self.handle(Input::Tick);
    }

    /// Tells the core which persists have become durable and which have failed. Announces the
    /// changes of the durable ones.
    pub(super) fn report_written(&mut self) {
        while self.is_running()
            && let Some((persist, result)) = self.persists.pop_finished()
        {
            if result.is_ok() {
                self.changes
                    .on_durable(persist.news, self.node.records().store());
            }
            self.outlets
                .log_persists
                .send_modify(|log_persists| log_persists.done += persist.log_changes);
            self.handle(Input::Persisted(persist.id, result));
        }
    }

    /// Handles a message from a [`Handle`](super::Handle).
    pub(super) fn on_message(&mut self, message: Message) {
        self.next_call += 1;
        match message {
            Message::Command(command, generation, reply) => {
                self.on_command(*command, generation, reply);
            }
            Message::Request(request, answer) => {
                let call = PeerCall(self.next_call);
                if let Ok(from) = self.node.member_with(request.sender) {
                    self.changes.on_request(from, &request.body);
                }
                self.requests.insert(call, answer);
                self.handle(Input::Request(call, request));
            }
            Message::Look(look) => {
                let now = self.node.network_time().correct(self.clock.now());
                look(&self.node, now);
            }
            Message::DiskDelay(reply) => {
                reply.send(self.persists.delay()).ok();
            }
        }
    }

    /// Passes a client's command to the core. Refuses a write whose bytes were stored in another
    /// `generation` of the store, because they may have been lost when the store failed.
    fn on_command(
        &mut self,
        command: Command,
        generation: Option<Generation>,
        reply: oneshot::Sender<Reply>,
    ) {
        if generation.is_some_and(|generation| generation != self.generation) {
            let error = StoreError(
                "a storage error interrupted the upload; upload the data again".to_owned(),
            );
            // The client may be gone.
            reply.send(Reply::Write(Err(WriteError::Store(error)))).ok();
            return;
        }

        if matches!(command, Command::Leave) {
            self.leaving = true;
        }
        let call = ClientCall(self.next_call);
        self.commands.insert(call, reply);
        self.handle(Input::Command(call, command));
    }

    /// Passes one input to the core, and performs the resulting outputs.
    pub(super) fn handle(&mut self, input: Input) {
        let mut outputs = std::mem::take(&mut self.outputs);
        let now = self.clock.now();
        self.node.handle(now, input, &mut outputs);
        self.publish_time(now);
        self.perform_all(outputs);
    }

    /// Performs the outputs of one input. First publishes the core's new state, so that a client
    /// that gets a reply also sees its effects.
    fn perform_all(&mut self, mut outputs: Vec<Output>) {
        self.count_log_changes(&outputs);
        self.publish(&outputs);
        for output in outputs.drain(..) {
            self.perform(output);
        }
        // Keep the empty vector for the next input.
        self.outputs = outputs;
        self.deadline = self.node.deadline();
    }

    /// Counts the changes of the log that `outputs` ask to persist. A client that reads the message
    /// history waits until the counted changes are written.
    fn count_log_changes(&self, outputs: &[Output]) {
        let mut log_changes = 0;
        for output in outputs {
            if let Output::Persist(persist) = output {
                log_changes += persist.log.len() as u64;
            }
        }
        if log_changes > 0 {
            self.outlets
                .log_persists
                .send_modify(|log_persists| log_persists.asked += log_changes);
        }
    }

    /// Copies the state that handles read without a message from the core into [`Published`].
    /// `outputs` are those of the latest input.
    fn publish(&self, outputs: &[Output]) {
        let Published {
            is_alone,
            keeps_everything,
            is_accepted,
            is_called,
            routes,
            needs_no_barrier,
            early_versions,
            missed,
            access,
            time: _,
            names: _,
        } = &*self.outlets.published;

        let node = &self.node;
        is_alone.store(node.membership().live_count() == 0, Ordering::Relaxed);
        keeps_everything.store(node.keeps_everything(), Ordering::Relaxed);
        is_accepted.store(node.acceptance() == Acceptance::Accepted, Ordering::Relaxed);
        is_called.store(node.reachability().is_called(), Ordering::Relaxed);
        let is_closed_network = node.network().is_some();
        if is_closed_network && outputs.iter().any(may_change_routes) {
            routes.update(node.membership());
        }
        needs_no_barrier.store(node.needs_no_barrier(), Ordering::SeqCst);
        early_versions.store(node.counters().early_versions, Ordering::SeqCst);

        // Avoid the write locks in the usual case, where nothing has changed.
        let restrictions = node.missed_restrictions();
        if !restrictions.is_empty() || !missed.read().is_empty() {
            *missed.write() = restrictions;
        }
        let new_access = access
            .read()
            .as_ref()
            .and_then(|previous| node.access_if_changed(previous));
        if new_access.is_some() {
            *access.write() = new_access;
        }
    }

    /// Publishes the core's view of the network's time, if that has changed or this node's wall
    /// clock has been set. `now` is what this node's own clocks showed at the latest input.
    fn publish_time(&self, now: Now) {
        let published = &self.outlets.published.time;
        let time = self.node.network_time();
        let previous = *published.read();
        match previous {
            None => log_time(NetworkTime::default(), time),
            Some(previous) if previous.time != time => log_time(previous.time, time),
            // Only the wall clock has been set: publish again, but log nothing.
            Some(previous) if previous.is_outdated(now) => {}
            Some(_) => return,
        }
        *published.write() = Some(KnownTime {
            time,
            clock: self.clock,
            own: now,
        });
    }

    /// Performs one output of the core. Work on the network or the disk is only queued here, and
    /// the driver starts it.
    fn perform(&mut self, output: Output) {
        match output {
            Output::Call(call, target, request) => {
                self.tasks.push(Task::Call(call, target, request))
            }
            Output::Join(call, address, join) => {
                self.tasks.push(Task::Join(call, address, Box::new(join)))
            }
            Output::Inspect(call, hashes) => self.tasks.push(Task::Inspect(call, hashes)),
            Output::Scan(scan) => self.tasks.push(Task::Scan(scan)),
            Output::Fetch(fetch) => self.tasks.push(Task::Fetch(fetch)),
            Output::FetchShard(fetch) => self.tasks.push(Task::FetchShard(fetch)),
            Output::Store(piece) => self.tasks.push(Task::Store(piece)),
            Output::Hurry(transfer) => self.tasks.push(Task::Hurry(transfer)),
            Output::Heartbeat(heartbeat) => self.tasks.push(Task::Heartbeat(heartbeat)),
            Output::Persist(persist) => {
                let news = self.changes.news_of(&persist);
                self.persists.push(persist, news);
            }
            // The caller may be gone; then the answer is dropped.
            Output::Answer(call, answer) => {
                if let Some(sender) = self.requests.remove(&call) {
                    sender.send(answer).ok();
                }
            }
            Output::Reply(call, reply) => {
                if let Some(sender) = self.commands.remove(&call) {
                    sender.send(reply).ok();
                }
            }
            Output::Event(event) => self.on_event(&event),
            Output::Stop(fault) => {
                tracing::debug!(%fault, "the protocol core stopped because of a storage error");
                self.failed = true;
            }
            Output::IdentityTaken(conflict) => {
                tracing::warn!(
                    "{conflict}: the data folder was copied or put back without `gossip-cdn \
                     restore --in-place`; generating a new key for this node (its blobs are kept)"
                );
                self.key_taken = true;
            }
        }
    }

    /// Passes an event of the core on to the handles that watch for it, the change feed and the
    /// log.
    fn on_event(&mut self, event: &Event) {
        if let Event::Delivered(place) = event {
            self.outlets.delivered.send_replace(place.index);
        }
        if let Event::LogJoined(_) = event {
            self.outlets.joined.send_replace(());
        }
        self.changes.on_event(event);
        self.event_log.write(event, &self.outlets.published.names);
    }
}

/// Returns whether `output` reports a change that may affect the routes to hidden members.
fn may_change_routes(output: &Output) -> bool {
    matches!(
        output,
        Output::Event(Event::MemberChanged(..) | Event::RelaysChanged(_))
    )
}

/// Logs the changes of the network's time that an operator should know of.
fn log_time(before: NetworkTime, after: NetworkTime) {
    match (before, after) {
        (_, NetworkTime::Doubted(doubt)) => {
            tracing::warn!(
                ?doubt,
                "the time is in doubt, so nothing expires and no retention ends; run `gossip-cdn \
                 doctor`"
            );
        }
        (NetworkTime::Doubted(_), NetworkTime::Own | NetworkTime::Agreed(_)) => {
            tracing::info!("the time is no longer in doubt")
        }
        (_, NetworkTime::Unknown) => {
            tracing::info!(
                "no majority of the voters is known to agree on the time; nothing expires, and no \
                 retention begins or ends"
            );
        }
        (NetworkTime::Unknown, NetworkTime::Agreed(_)) => {
            tracing::info!("a majority of the voters agrees on the time")
        }
        // All other changes are routine.
        (_, NetworkTime::Own | NetworkTime::Agreed(_) | NetworkTime::Measuring(_)) => {}
    }
}
