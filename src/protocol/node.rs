//! The top-level state machine of a node, which combines all parts of the protocol behind one entry
//! point.
//!
//! [`Node::handle`] dispatches an input to the state machine that it concerns, and then does the
//! work that has become due: calls, block transfers, push gossip (rumors) and write
//! acknowledgements (acks). The crate documentation describes the contract with the runtime.
//!
//! A crash must not make a node forget something that it has told others. These rules say what the
//! node may send before the data is on its own disk:
//!
//! 1. A version that this node has written is sent (in rumors, reconciliation or replies) only
//!    after [`Input::Persisted`] reports that the version is durable.
//! 2. The node announces a new incarnation number only after the number is durable.
//! 3. The node sends an ack only when both the record and its block are durable.
//! 4. Data from other nodes may be forwarded immediately.
//! 5. The node's ordered messages are sent while the disk is still writing them. If a crash loses
//!    these messages, their ids are not reused.

mod access;
mod catch_up;
mod commands;
mod compatibility;
mod guests;
mod log;
mod membership;
mod missed;
mod networks;
mod peers;
mod persists;
mod placement;
mod reachability;
mod readiness;
mod recovery;
mod replacement;
mod secret;
mod sync;
#[cfg(test)]
mod tests;
mod time;
mod tombstones;
mod trust;
mod work;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::ChaCha8Rng;

pub use self::access::AccessSnapshot;
use self::membership::{StoredMembers, key_change_error};
pub use self::missed::MissedRestrictions;
use self::persists::{AfterPersist, RecordUpdate};
pub use self::readiness::{Acceptance, STARTUP_WAIT};
pub use self::secret::outgoing_secret;
use crate::calls::{ClientCall, OwnCall, PeerCall, PersistId, Sequence};
use crate::io::{
    AdoptError, CallError, Counters, Event, ForgetError, Input, Misbehaviour, NoHolder, Outbox,
    Output, Reply, SayError, Unavailable, WriteError,
};
use crate::log::conflict::Conflict;
use crate::log::replica::{LogPurpose, Replica};
use crate::log::tail::Retention;
use crate::membership::Membership;
use crate::membership::allowance::Allowances;
use crate::membership::clocks::Clocks;
use crate::membership::contacts::Contacts;
use crate::membership::duplicates::Uniqueness;
use crate::membership::incidents::Incidents;
use crate::membership::lan::Lan;
use crate::membership::pings::Ping;
use crate::membership::probing::Probes;
use crate::membership::reachability::Callbacks;
use crate::model::admission::{Credentials, Expulsion};
use crate::model::error::StoreError;
use crate::model::grant::ledger::Ledger;
use crate::model::ids::{NetworkId, NodeId, PublicKey};
use crate::model::item::ItemHasher;
use crate::model::layout::PlacementConfig;
use crate::model::member::{Member, MemberState, Reachability};
use crate::model::stamp::HybridClock;
use crate::model::time::{Instant, Now};
use crate::node::log::LogClients;
use crate::placement::Placement;
use crate::placement::acks::{Copies, Owed};
use crate::placement::transfer::Transfers;
use crate::schedule::Schedule;
use crate::store::Store;
use crate::sync::records::Records;
use crate::sync::{RecordSync, SyncPurpose};
use crate::wire::{Answer, Envelope, VERSION};
use crate::writes::{WritePurpose, Writes};

/// Most senders whose misbehaviour is counted separately. Further senders are counted together.
pub const MAX_SENDERS: usize = 1024;

/// While more persists than this are under way, the node requests no further records from peers.
const MAX_PERSISTS_FOR_SYNC: usize = 64;

/// A time at which every timeout has passed.
const END_OF_TIME: Instant = Instant(u64::MAX);

/// The configuration of a node.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of the cluster.
    pub cluster: String,
    /// Base URL under which others reach this node.
    pub address: String,
    /// Base URLs of the bootstrap nodes.
    pub bootstraps: Vec<String>,
    /// Whether heartbeats are exchanged on the local network.
    pub heartbeats: bool,
    /// How this node takes part in placement.
    pub placement: PlacementConfig,
    /// Whether to found a log if this node belongs to none.
    pub found: bool,
    /// Whether the operator has named no bootstrap node. This node may then found a log when a
    /// request needs one.
    pub standalone: bool,
    /// The id of an open network that this node joins when it meets it, with all its data.
    pub merge_into: Option<NetworkId>,
    /// Most nodes that vote on messages; up to [`crate::log::epoch::MAX_VOTERS`].
    pub voters: usize,
    /// Whether this node seeks a vote. A machine that is often asleep should not.
    pub votes: bool,
    /// How much of the log of ordered writes this node keeps.
    pub retention: Retention,
    /// Whether this node has joined with an empty disk or was restored, and has not taken its place
    /// yet. It then retires its predecessors even if this is not its first run.
    pub is_joining: bool,
    /// The ids that this node's data had before a restore. They count only while `is_joining`.
    pub old_ids: Vec<NodeId>,
    /// This node's place in a closed network; `None` in an open one.
    pub credentials: Option<Credentials>,
}

impl Config {
    /// Returns the configuration of a node in an open network that has no bootstrap node, sends no
    /// heartbeats and founds no log.
    pub fn new(cluster: &str, address: String) -> Self {
        Self {
            cluster: cluster.into(),
            address,
            bootstraps: vec![],
            heartbeats: false,
            placement: PlacementConfig::default(),
            found: false,
            standalone: false,
            merge_into: None,
            voters: crate::log::epoch::MAX_VOTERS,
            votes: true,
            retention: Retention::default(),
            is_joining: false,
            old_ids: vec![],
            credentials: None,
        }
    }
}

/// The identity of a node.
#[derive(Debug, Clone, Copy)]
pub struct Identity {
    /// Its first public key; the node id is made from it.
    pub key: PublicKey,
    /// Incarnation of this run, already on disk.
    pub incarnation: u64,
}

/// Why this node has made a call. It decides how the result of the call is handled.
#[derive(Debug, Clone)]
enum Purpose {
    /// Compares digests with a member, which also probes the member.
    Exchange(NodeId),
    /// Takes the place of an exchange with a member of a closed network that may not know this node
    /// yet.
    Admission(NodeId),
    Sync(NodeId, SyncPurpose),
    /// Exchanges the whole member lists if `full` is set, and otherwise their recent changes.
    Members {
        peer: NodeId,
        full: bool,
    },
    Acks(NodeId),
    /// Sends the ledger of access keys.
    Grants(NodeId),
    /// Asks a member whether it holds a block, for a client's search.
    Holds(NodeId, ClientCall),
    Placement(NodeId, crate::placement::PlacementPurpose),
    Log(NodeId, LogPurpose),
    Write(NodeId, WritePurpose),
    /// Belongs to the catch-up with that number.
    CatchUp(NodeId, u64),
    /// Tells a member that a recovery begins, or has failed.
    Freeze(NodeId),
    /// Asks a voter for the time on its clock.
    Time(NodeId),
    /// Exchanges members with the node at an address. An operator may wait for the result.
    Introduction(String, Option<ClientCall>),
    /// Asks the node at an address which network it belongs to. An operator may wait for an
    /// introduction there.
    Visit(String, Option<ClientCall>),
    /// The second direct call of a probe.
    Probe(NodeId),
    /// Asks a member for which a client waits whether it still answers.
    Ping(Ping),
    /// Asks `helper` whether it reaches `member`.
    IndirectProbe {
        helper: NodeId,
        member: NodeId,
    },
    /// Probes a member on behalf of the peer that has made this call.
    ProbeForPeer(NodeId, PeerCall),
    /// Asks a member to call this node back.
    CallbackRequest(NodeId),
    /// The callback for which a member has asked.
    Callback(NodeId, PeerCall),
    /// Tells a suspect that it is suspected. Its answer ends the suspicion.
    Warning(NodeId),
    /// Tells a member that this node leaves.
    Farewell,
    /// Registers at the bootstrap node with that address.
    Join(String),
}

/// Why a core has stopped. It decides which errors the clients get.
#[derive(Debug, Clone, Copy)]
struct StopReason<'a> {
    error: &'a StoreError,
    /// Whether another node has this node's key. Otherwise the store has failed.
    is_key_taken: bool,
}

impl StopReason<'_> {
    /// Returns the error for a client that wanted to write a blob.
    fn write_error(self) -> WriteError {
        if self.is_key_taken {
            WriteError::KeyTaken
        } else {
            WriteError::Store(self.error.clone())
        }
    }

    /// Returns the error for a client that wanted to add a message to the log.
    fn say_error(self) -> SayError {
        if self.is_key_taken {
            SayError::KeyTaken
        } else {
            SayError::Store(self.error.clone())
        }
    }

    /// Returns the error for an operator who wanted this node to switch to another log.
    fn adopt_error(self) -> AdoptError {
        if self.is_key_taken {
            AdoptError::KeyTaken
        } else {
            AdoptError::Store(self.error.clone())
        }
    }
}

/// One member of the network, without its sockets, files, clock and threads.
#[derive(Debug)]
pub struct Node<S> {
    cluster: String,
    /// `None` in an open network.
    credentials: Option<Credentials>,
    allowances: Allowances,
    records: Records<S>,
    clock: HybridClock,
    clocks: Clocks,
    /// The id of the log and the number of the epoch from whose voters the network's time was last
    /// derived.
    timed_epoch: Option<(uuid::Uuid, u64)>,
    membership: Membership,
    contacts: Contacts,
    networks: networks::Networks,
    /// Shared with snapshots and persists, and copied on write.
    ledger: Arc<Ledger>,
    log: Replica,
    /// The log's unfinished persists, and the clients that wait for the log.
    log_clients: LogClients,
    /// See [`Config::standalone`].
    standalone: bool,
    /// See [`Config::votes`].
    votes: bool,
    started: Instant,
    writes: Writes,
    repair: recovery::Repair,
    removal: tombstones::Removal,
    /// Failed calls of the log, which have not been reported to the replica yet.
    unanswered: Vec<(NodeId, LogPurpose)>,
    uniqueness: Uniqueness,
    /// The evidence that another node has this node's key. Once it is set, the core stops as soon
    /// as all its persists are on disk.
    renounced: Option<Conflict>,
    /// `None` if heartbeats are off.
    lan: Option<Lan>,
    probes: Probes,
    /// The peers that asked for a probe or a callback, and until when each must get an answer.
    probe_requests: Schedule<PeerCall>,
    callbacks: Callbacks,
    last_reachability: Reachability,
    /// Members without relays that this node could not call back.
    uncallable: Incidents<()>,
    sync: RecordSync,
    transfers: Transfers,
    placement: Placement,
    /// The fingerprint of the layout from which the members' zones were last taken.
    zoned_layout: Option<u32>,
    copies: Copies,
    owed: Owed,
    searches: BTreeMap<ClientCall, placement::HolderSearch>,
    /// The calls that wait for their answers.
    calls: BTreeMap<OwnCall, Purpose>,
    /// Calls that this node was not allowed to make. They fail as busy in the next round of tasks.
    held_back: Vec<OwnCall>,
    /// The persists on their way to the disk, and what to do when each is durable.
    pending_persists: BTreeMap<PersistId, AfterPersist>,
    counters: Counters,
    misbehaviour: BTreeMap<(NodeId, Misbehaviour), u64>,
    rng: ChaCha8Rng,
    ids: Sequence,
    /// When to read the next page of missing blocks from the store.
    next_refill: Instant,
    /// The last hash of the previous page, if the store may list more.
    refill_after: Option<crate::model::ids::ContentHash>,
    /// The proof that this node was expelled from its closed network. The node then neither calls
    /// others nor answers them.
    expelled: Option<Expulsion>,
    /// The expulsions that wait until their members have given up their votes.
    expelling: Vec<trust::PendingExpulsion>,
    /// When the next node that was expelled may be sent the proof of it.
    next_proof: Instant,
    /// Why another node refused to exchange members; `None` once one has answered.
    refused: Option<String>,
    /// The addresses that have refused to exchange members, each with its reason.
    refusals: Incidents<String>,
    /// The protocol versions of incompatible members; at most one entry for each member.
    incompatible: BTreeMap<NodeId, u32>,
    /// Members of another closed network that have called this node while it was the only node of
    /// its own.
    foreign_callers: Incidents<()>,
    readiness: readiness::Readiness,
    missed: MissedRestrictions,
    /// Whether the disk had no room for records when this core began.
    has_started_full: bool,
    /// `None` unless the node is still joining, or this is its first run.
    replacement: Option<replacement::Replacement>,
    /// Set in the first step of a graceful shutdown. Clients then no longer wait for other nodes.
    concluding: bool,
    /// Set in the second step of a graceful shutdown. The node has said goodbye, and begins no new
    /// work.
    leaving: bool,
    /// Why this core has stopped. It then refuses every input.
    stopped: Option<StoreError>,
}

impl<S: Store> Node<S> {
    /// Builds a node over `store`. `members` and the `introduced` addresses are those that earlier
    /// runs have persisted. This reads all items of the store once, to count them.
    ///
    /// Given the same `seed` and inputs, a node produces the same outputs.
    pub fn new(
        config: Config,
        identity: Identity,
        members: Vec<Member>,
        introduced: Vec<String>,
        store: S,
        seed: [u8; 32],
        now: Now,
    ) -> Result<Self, StoreError> {
        let id = NodeId::from_public_key(&identity.key.0);
        let networks = networks::Networks::new(&config);
        let stored = StoredMembers::new(members, id, config.credentials.as_ref());
        let mut me = Member {
            id,
            address: config.address,
            incarnation: identity.incarnation,
            state: MemberState::Alive,
            key: identity.key,
            proof: None,
        };
        if let Some(credentials) = &config.credentials {
            me = credentials.sign_claim_with(me, stored.own_relays);
        }

        let hasher = ItemHasher::new(&config.cluster);
        let is_first_run = identity.incarnation == 1;
        let is_new = config.is_joining || is_first_run;
        let found_at = if !config.found || !me.may_vote() {
            None
        } else if config.bootstraps.is_empty() && introduced.is_empty() {
            Some(now.instant)
        } else {
            Some(now.instant + log::FOUNDING_DELAY)
        };

        Ok(Self {
            networks,
            log: Replica::new(me.id, config.voters, store.log(), now.instant)?
                .with(config.votes, config.retention),
            log_clients: LogClients::new(found_at, now.instant),
            // With fewer voters, two founders could each be a majority of their own.
            standalone: config.standalone && config.voters >= 3,
            votes: config.votes,
            started: now.instant,
            writes: Writes::new(store.pins()?, me.id, now.instant),
            repair: recovery::Repair::default(),
            removal: tombstones::Removal::default(),
            unanswered: vec![],
            placement: Placement::new(config.placement, store.layout()?),
            zoned_layout: None,
            ledger: Arc::new(store.ledger()?),
            missed: MissedRestrictions::default(),
            has_started_full: !store.has_room(0),
            clocks: Clocks::new(me.id, now, store.time_memory()?),
            records: Records::open(store, hasher.clone())?,
            cluster: config.cluster,
            credentials: config.credentials,
            allowances: Allowances::default(),
            clock: HybridClock::default(),
            timed_epoch: None,
            callbacks: Callbacks::new(me.relays().to_vec(), now.instant),
            last_reachability: Reachability::Unknown,
            uncallable: Incidents::default(),
            membership: Membership::new(me, stored.others, hasher, now.instant),
            contacts: Contacts::new(config.bootstraps, introduced, now.instant),
            uniqueness: Uniqueness::new(identity.incarnation),
            renounced: None,
            lan: config.heartbeats.then(|| Lan::new(now.instant)),
            probes: Probes::default(),
            probe_requests: Schedule::default(),
            sync: RecordSync::new(now.instant),
            transfers: Transfers::default(),
            copies: Copies::default(),
            owed: Owed::default(),
            searches: BTreeMap::new(),
            calls: BTreeMap::new(),
            held_back: vec![],
            pending_persists: BTreeMap::new(),
            counters: Counters::default(),
            misbehaviour: BTreeMap::new(),
            rng: ChaCha8Rng::from_seed(seed),
            ids: Sequence::default(),
            next_refill: now.instant,
            refill_after: None,
            expelled: stored.own_expulsion,
            expelling: vec![],
            next_proof: now.instant,
            refused: None,
            refusals: Incidents::default(),
            incompatible: BTreeMap::new(),
            foreign_callers: Incidents::default(),
            readiness: readiness::Readiness::new(stored.expects_members),
            replacement: is_new.then(|| replacement::Replacement::new(config.old_ids)),
            concluding: false,
            leaving: false,
            stopped: None,
        })
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.membership.me().id
    }

    /// Takes over from a core that has stopped because its key was taken. This core continues the
    /// counters, and never gives up its new key.
    pub fn follow(&mut self, counters: Counters) {
        self.counters = counters;
        self.uniqueness.stop_detecting();
    }

    /// Takes over from a core whose store failed and was opened again. This core continues the
    /// counters.
    pub fn resume(&mut self, counters: Counters) {
        self.counters = counters;
    }

    /// Stops this core because the store has failed. Clients that wait get an answer.
    pub fn fail(&mut self, error: StoreError, out: &mut Outbox) {
        if self.stopped.is_none() {
            self.terminate(error.clone(), Output::Stop(error), out);
        }
    }

    /// The record set, for the simulator's checks.
    pub fn records(&self) -> &Records<S> {
        &self.records
    }

    /// The member list, for the simulator's checks.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The counters.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Handles an input and appends the resulting outputs to `out`. `own_time` is the time on this
    /// node's own clocks.
    pub fn handle(&mut self, own_time: Now, input: Input, out: &mut Outbox) {
        if let Some(error) = &self.stopped {
            let reason = StopReason {
                error,
                is_key_taken: false,
            };
            self.refuse_input(reason, input, out);
            return;
        }

        if let Err(error) = self.process(own_time, input, out) {
            self.fail(error, out);
        }
        self.attach_first_time(out);
        self.stop_if_renounced(out);
        #[cfg(debug_assertions)]
        self.check();
    }

    /// Dispatches an input, runs the tasks that have become due, and persists the changes of the
    /// log.
    fn process(&mut self, own_time: Now, input: Input, out: &mut Outbox) -> Result<(), StoreError> {
        let mut now = self.update_network_time(own_time, out);
        // A node renounces its key when it finds that another node uses the same one.
        if let Some(conflict) = &self.renounced {
            let error = key_change_error(conflict);
            self.dispatch_after_renouncing(now, input, &error, out)?;
        } else {
            self.dispatch(now, input, out)?;
            // The input may have brought the reading of another node's clock.
            now = self.update_network_time(own_time, out);
            self.run_due_tasks(now, out)?;
        }
        self.persist_log(now, out)
    }

    /// Returns the latest time at which [`Input::Tick`] must come, or `None` if nothing becomes
    /// due.
    pub fn deadline(&self) -> Option<Instant> {
        // A node that is leaving begins nothing new, so nothing becomes due.
        if self.stopped.is_some() || self.has_renounced_key() || self.leaving {
            return None;
        }
        let timers = [
            self.log.deadline(),
            self.log_clients.deadline(),
            self.writes.deadline(),
            self.repair_deadline(),
            self.membership.deadline(),
            self.contacts.deadline(),
            self.probes.deadline(),
            self.probe_requests.first(),
            self.transfers.deadline(),
            self.placement.deadline(),
            self.copies.deadline(),
            self.lan.as_ref().map(Lan::deadline),
            Some(self.sync.deadline()),
            // Calls that were held back are due at once.
            (!self.held_back.is_empty()).then_some(Instant(0)),
            Some(self.next_refill),
            self.expelling.iter().map(|pending| pending.deadline).min(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Passes an input to its handler.
    fn dispatch(&mut self, now: Now, input: Input, out: &mut Outbox) -> Result<(), StoreError> {
        match input {
            // A tick only makes the caller run the tasks that are due.
            Input::Tick => {}
            Input::Command(call, command) => self.on_command(now, call, command, out)?,
            Input::Request(call, request) => self.on_request(now, call, request, out)?,
            Input::Answered(call, result) => self.on_answered(now, call, result, out)?,
            Input::Joined(call, result) => self.on_joined(now, call, result, out),
            Input::Persisted(id, result) => self.on_persisted(now, id, result, out)?,
            Input::Fetched(transfer, results) => self.on_fetched(now, transfer, results, out),
            Input::Inspected(inquirer, intact) => {
                self.with_placement(now, out, |placement, cx| {
                    placement.on_inspected(cx, inquirer, &intact)
                })?
            }
            Input::Scanned(scan, cells) => self.on_scanned(&scan, cells?, out),
            Input::Datagram(bytes) => self.on_datagram(now, &bytes, out),
        }
        Ok(())
    }

    /// Stops this core for good. Every client that still waits gets a reply, and `last_output` then
    /// tells the runtime to build a new core.
    fn terminate(&mut self, error: StoreError, last_output: Output, out: &mut Outbox) {
        let reason = StopReason {
            error: &error,
            is_key_taken: matches!(last_output, Output::IdentityTaken(_)),
        };
        self.log_clients.stop(reason, out);
        self.stop_writes(&reason.write_error(), out);

        for (persist_id, after) in std::mem::take(&mut self.pending_persists) {
            after.fail(&error, out);
            self.placement.on_persist_failed(persist_id, out);
        }
        for purpose in std::mem::take(&mut self.calls).into_values() {
            if let Purpose::Introduction(_, Some(call)) | Purpose::Visit(_, Some(call)) = purpose {
                let reply = Reply::Introduce(Err(CallError::Refused(error.to_string())));
                out.push(Output::Reply(call, reply));
            }
        }
        for pending in std::mem::take(&mut self.expelling) {
            let reply = Reply::Forget(Err(ForgetError::Store(error.clone())));
            out.push(Output::Reply(pending.call, reply));
        }
        self.end_waits(out);
        for (call, search) in std::mem::take(&mut self.searches) {
            out.push(Output::Reply(call, Reply::Holders(Some(search.result))));
        }

        out.push(last_output);
        self.stopped = Some(error);
    }

    /// Ends every wait for other nodes, as if its timeout had passed. Clients that wait for copies
    /// get the number reached, and clients that wait for a block learn that there is no holder.
    fn end_waits(&mut self, out: &mut Outbox) {
        self.expire_probe_requests(END_OF_TIME, out);
        self.stop_writes(&WriteError::Unavailable(Unavailable::Stopping), out);
        self.sync.end_waits(END_OF_TIME, out);
        self.placement.stop(out);
        self.end_copy_waits(END_OF_TIME, out);
        self.placement.fail_second_copies(out);
        reply_no_holder(self.transfers.drop_all(), out);
    }

    /// Replies to the writes whose wait for copies has timed out at `now`, with the number of
    /// copies reached.
    fn end_copy_waits(&mut self, now: Instant, out: &mut Outbox) {
        for (call, written) in self.copies.on_deadline(now) {
            out.push(Output::Reply(call, Reply::Write(Ok(written))));
        }
    }

    /// Returns whether this node's network admits only invited nodes, which sign their claims.
    fn is_closed_network(&self) -> bool {
        self.credentials.is_some()
    }

    /// Returns whether this node is giving up its key, because another node has it too.
    fn has_renounced_key(&self) -> bool {
        self.renounced.is_some()
    }

    /// Returns whether a graceful shutdown has begun.
    fn is_stopping(&self) -> bool {
        self.concluding || self.leaving
    }

    /// Wraps a message with this node's protocol version, cluster name, id and incarnation.
    fn envelope<T>(&self, body: T) -> Envelope<T> {
        let me = self.membership.me();
        Envelope {
            version: VERSION,
            cluster: self.cluster.clone(),
            network: None,
            sender: me.id,
            incarnation: me.incarnation,
            body,
        }
    }

    /// Sends the answer to a peer's call.
    fn send_answer(&self, call: PeerCall, answer: Answer, out: &mut Outbox) {
        out.push(Output::Answer(call, Ok(self.envelope(answer))));
    }

    /// Counts a peer's misbehaviour, and reports it as an event. Once the table of counts is full,
    /// new senders are counted together under the nil id.
    fn report_misbehaviour(
        &mut self,
        sender: NodeId,
        kind: Misbehaviour,
        details: String,
        out: &mut Outbox,
    ) {
        let has_entry = self.misbehaviour.contains_key(&(sender, kind));
        let sender = if has_entry || self.misbehaviour.len() < MAX_SENDERS {
            sender
        } else {
            NodeId(uuid::Uuid::nil())
        };
        *self.misbehaviour.entry((sender, kind)).or_default() += 1;
        out.push(Output::Event(Event::Misbehaved(sender, kind, details)));
    }

    /// Asserts the invariants of all parts. Debug builds call this after every input.
    pub fn check(&self) {
        self.membership.check();
        self.contacts.check();
        self.log.check();
        if let Some(lan) = &self.lan {
            lan.check();
        }
        self.probes.check();
        self.callbacks.check();
        self.sync.check();
        self.transfers.check();
        self.owed.check();
    }
}

/// Tells the clients that waited for a block that no holder could be reached.
fn reply_no_holder(waiters: Vec<ClientCall>, out: &mut Outbox) {
    for call in waiters {
        out.push(Output::Reply(call, Reply::Want(Err(NoHolder))));
    }
}
