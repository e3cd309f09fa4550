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
use super::persists::{Persists, Writing};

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

/// An output of the core that needs the network, or reads blocks.
pub(super) enum Task {
    Call(OwnCall, Target, Envelope<Request>),
    Join(OwnCall, String, Box<Envelope<Join>>),
    Fetch(Fetch),
    FetchShard(protocol::io::ShardFetch),
    Hurry(protocol::calls::TransferId),
    Inspect(protocol::io::Inquirer, Vec<protocol::ContentHash>),
    Heartbeat(Heartbeat),
}

/// The protocol core, and the calls that wait for it.
pub(super) struct Core {
    pub(super) node: Node<Store>,
    pub(super) clock: Clock,
    pub(super) persists: Persists,
    pub(super) changes: Changes,
    commands: BTreeMap<ClientCall, oneshot::Sender<Reply>>,
    requests: BTreeMap<PeerCall, oneshot::Sender<Result<Envelope<Answer>, Refusal>>>,
    next_call: u64,
    generation: Generation,
    outlets: Outlets,
    pub(super) tasks: Vec<Task>,
    /// When the core wants its next tick.
    deadline: Option<protocol::Instant>,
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

    /// Whether the core still runs: neither its store nor its identity has ended.
    pub(super) fn goes_on(&self) -> bool {
        !self.failed && !self.key_taken
    }

    /// Ticks the core if its deadline has passed.
    pub(super) fn tick(&mut self) {
        if self
            .deadline
            .is_some_and(|deadline| self.clock.until(deadline).is_zero())
        {
            self.handle(Input::Tick);
        }
    }

    /// Whether the core needs a new key: another node has its key, and its store has not failed
    /// meanwhile.
    pub(super) fn is_to_take_key(&self) -> bool {
        self.key_taken && !self.failed
    }

    /// When the driver has to wake up, even if no input arrives.
    pub(super) fn due(&self) -> Instant {
        let tick = Instant::now()
            + self
                .deadline
                .map_or(LONGEST_SLEEP, |deadline| self.clock.until(deadline));
        self.persists
            .deadline()
            .map_or(tick, |waiting| waiting.min(tick))
    }

    /// Ends the core because its store failed. The core answers all calls that wait.
    pub(super) fn fail(&mut self, fault: StoreError) {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.node.fail(fault, &mut outputs);
        self.perform_all(outputs);
        self.failed = true;
    }

    /// Cancels what the core asked for. Calls that still wait are kept for the next core.
    pub(super) fn let_go(&mut self) {
        self.tasks.clear();
        self.persists.let_go();
        self.outlets
            .log_persists
            .send_modify(|log_persists| log_persists.done = log_persists.asked);
    }

    /// The same, but also drops the calls that still wait.
    pub(super) fn let_all_go(&mut self) {
        self.persists.clear();
        self.let_go();
        self.commands.clear();
        self.requests.clear();
    }

    /// Replaces the core with one that was built from what is on disk.
    pub(super) fn succeed(&mut self, node: Node<Store>, generation: Generation) {
        self.changes.me = node.id();
        self.outlets.published.on_new_core(&node);
        (self.node, self.generation, self.failed, self.key_taken) =
            (node, generation, false, false);
        self.handle(Input::Tick);
    }

    /// Tells the core which persists are durable and which have failed.
    pub(super) fn take_written(&mut self) {
        while self.goes_on()
            && let Some((
                Writing {
                    token, log, events, ..
                },
                result,
            )) = self.persists.written()
        {
            self.changes
                .announce(events.into_iter().filter(|_| result.is_ok()));
            self.outlets
                .log_persists
                .send_modify(|log_persists| log_persists.done += log);
            self.handle(Input::Persisted(token, result));
        }
    }

    pub(super) fn on_message(&mut self, message: Message) {
        self.next_call += 1;
        match message {
            Message::Command(command, generation, reply) => {
                let command = *command;
                let call = ClientCall(self.next_call);
                if generation.is_some_and(|generation| generation != self.generation) {
                    let fault = StoreError(
                        "a storage error interrupted the upload; upload the data again".to_owned(),
                    );
                    // The client may be gone.
                    reply.send(Reply::Write(Err(WriteError::Store(fault)))).ok();
                    return;
                }
                self.leaving |= matches!(command, Command::Leave);
                self.commands.insert(call, reply);
                self.handle(Input::Command(call, command));
            }
            Message::Request(request, answer) => {
                let call = PeerCall(self.next_call);
                if let Ok(from) = self.node.member_with(request.sender) {
                    self.changes.on_request(from, &request.body);
                }
                self.requests.insert(call, answer);
                self.handle(Input::Request(call, request));
            }
            Message::Look(look) => look(
                &self.node,
                self.node.network_time().correct(self.clock.now()),
            ),
            Message::DiskDelay(reply) => _ = reply.send(self.persists.delay()),
        }
    }

    pub(super) fn handle(&mut self, input: Input) {
        let mut outputs = std::mem::take(&mut self.outputs);
        let now = self.clock.now();
        self.node.handle(now, input, &mut outputs);
        self.publish_time(now);
        self.perform_all(outputs);
    }

    fn perform_all(&mut self, mut outputs: Vec<Output>) {
        // Count these before any answer goes out: a client that then reads the history waits for
        // what the answer relies on.
        let changes = |output: &Output| {
            if let Output::Persist(persist) = output {
                persist.log.len() as u64
            } else {
                0
            }
        };
        let asked: u64 = outputs.iter().map(changes).sum();
        if asked > 0 {
            self.outlets
                .log_persists
                .send_modify(|log_persists| log_persists.asked += asked);
        }
        self.publish(&outputs);
        outputs.drain(..).for_each(|output| self.perform(output));
        self.outputs = outputs;
        self.deadline = self.node.deadline();
    }

    fn publish(&self, outputs: &[Output]) {
        let Published {
            is_alone,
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
        is_alone.store(self.node.membership().live_count() == 0, Ordering::Relaxed);
        is_accepted.store(
            self.node.acceptance() == Acceptance::Accepted,
            Ordering::Relaxed,
        );
        is_called.store(self.node.reachability().is_called(), Ordering::Relaxed);
        let changes_routes = |output: &Output| {
            matches!(
                output,
                Output::Event(Event::MemberChanged(..) | Event::RelaysChanged(_))
            )
        };
        if self.node.network().is_some() && outputs.iter().any(changes_routes) {
            routes.update(self.node.membership());
        }
        needs_no_barrier.store(self.node.needs_no_barrier(), Ordering::SeqCst);
        early_versions.store(self.node.counters().early_versions, Ordering::SeqCst);
        let restrictions = self.node.missed_restrictions();
        if !restrictions.is_empty() || !missed.read().is_empty() {
            *missed.write() = restrictions;
        }
        let changed = access
            .read()
            .as_ref()
            .and_then(|previous| self.node.access_if_changed(previous));
        if changed.is_some() {
            *access.write() = changed;
        }
    }

    /// Publishes what the core has made of the clocks at an input, when they showed `own`.
    fn publish_time(&self, own: Now) {
        let published = &self.outlets.published.time;
        let time = self.node.network_time();
        let known = *published.read();
        let before = known.map(|known| known.time);
        if before != Some(time) {
            log_time(before.unwrap_or_default(), time);
        }
        if known.is_none_or(|known| known.time != time || known.is_outdated(own)) {
            *published.write() = Some(KnownTime {
                time,
                clock: self.clock,
                own,
            });
        }
    }

    fn perform(&mut self, output: Output) {
        match output {
            Output::Call(call, target, request) => {
                self.tasks.push(Task::Call(call, target, request))
            }
            Output::Join(call, address, join) => {
                self.tasks.push(Task::Join(call, address, Box::new(join)))
            }
            Output::Inspect(call, hashes) => self.tasks.push(Task::Inspect(call, hashes)),
            Output::Fetch(fetch) => self.tasks.push(Task::Fetch(fetch)),
            Output::FetchShard(fetch) => self.tasks.push(Task::FetchShard(fetch)),
            Output::Hurry(transfer) => self.tasks.push(Task::Hurry(transfer)),
            Output::Heartbeat(heartbeat) => self.tasks.push(Task::Heartbeat(heartbeat)),
            Output::Persist(persist) => {
                let events = self.changes.of_persist(&persist);
                self.persists.push(persist, events);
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
            Output::Event(event) => {
                if let Event::Delivered(place) = &event {
                    self.outlets.delivered.send_replace(place.index);
                }
                if let Event::LogJoined(_) = &event {
                    self.outlets.joined.send_replace(());
                }
                self.changes.on_event(&event);
                self.event_log.write(&event, &self.outlets.published.names);
            }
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
        (_, NetworkTime::Own | NetworkTime::Agreed(_) | NetworkTime::Measuring(_)) => {}
    }
}
