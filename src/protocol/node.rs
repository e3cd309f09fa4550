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
mod apart;
mod catch_up;
mod commands;
mod compatibility;
mod guests;
mod log;
mod membership;
mod missed;
mod peers;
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
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::ChaCha8Rng;

pub use self::access::AccessSnapshot;
use self::commands::refuse;
use self::membership::key_change_error;
pub use self::missed::MissedRestrictions;
pub use self::readiness::{Acceptance, STARTUP_WAIT};
use crate::calls::{ClientCall, OwnCall, PeerCall, PersistId, Sequence};
use crate::io::{
    CallError, Counters, Event, ForgetError, Input, Misbehaviour, NoHolder, Outbox, Output,
    Persist, Refusal, Reply, Unavailable, WriteError, Written,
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
use crate::model::grant::ledger::{Ledger, LedgerError};
use crate::model::ids::{NodeId, PublicKey};
use crate::model::item::{ItemHasher, RecordKey};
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
use crate::wire::{Envelope, VERSION};
use crate::writes::{WritePurpose, Writes};

/// Most senders whose misbehaviour is counted separately. Further senders are counted together.
pub const MAX_SENDERS: usize = 1024;

/// With more persists than this under way, a reconciliation waits for the disk.
const MAX_PERSISTS_FOR_SYNC: usize = 64;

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
    /// The operator named no bootstrap node. So this node may found a log when a request needs one.
    pub standalone: bool,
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
    /// A node of an open network that has no bootstrap node, sends no heartbeats and founds
    /// nothing.
    pub fn new(cluster: &str, address: String) -> Self {
        Self {
            cluster: cluster.into(),
            address,
            bootstraps: vec![],
            heartbeats: false,
            placement: PlacementConfig::default(),
            found: false,
            standalone: false,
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

/// The purpose of a call that this node makes.
#[derive(Debug, Clone)]
enum Purpose {
    Exchange(NodeId),
    /// Takes the place of an exchange with a member of a closed network that may not know this node
    /// yet.
    Admission(NodeId),
    Sync(NodeId, SyncPurpose),
    /// Whether the whole lists are exchanged.
    Members(NodeId, bool),
    Acks(NodeId),
    Grants(NodeId),
    Holds(NodeId, ClientCall),
    Placement(NodeId, crate::placement::PlacementPurpose),
    Log(NodeId, LogPurpose),
    Write(NodeId, WritePurpose),
    /// For the catch-up with that number.
    CatchUp(NodeId, u64),
    Freeze(NodeId),
    /// Asks a voter for the time on its clock.
    Time(NodeId),
    Introduction(String, Option<ClientCall>),
    /// The second direct call of a probe.
    Probe(NodeId),
    /// Asks a member for which a client waits whether it still answers.
    Ping(Ping),
    /// Asks the first node whether it reaches the second.
    IndirectProbe(NodeId, NodeId),
    /// A probe of that node on a peer's behalf.
    ProbeForPeer(NodeId, PeerCall),
    /// Asks that member for a callback.
    CallbackRequest(NodeId),
    /// The callback for which that member has asked.
    Callback(NodeId, PeerCall),
    /// Tells a suspect that it is suspected, and calls it thereby.
    Warning(NodeId),
    Farewell,
    Join(String),
}

/// What to do when a persist is on disk.
#[derive(Debug, Default)]
struct AfterPersist {
    keys: Vec<RecordKey>,
    write: Option<(ClientCall, Written, RecordKey, WantedCopies)>,
    incarnation: Option<u64>,
    /// The incarnation announces other relays, and refutes nothing.
    is_for_relays: bool,
    /// Replies that reveal what is being persisted.
    replies: Vec<(ClientCall, Reply)>,
    forgotten: Option<(ClientCall, Member)>,
    /// The client that issued or revoked a key.
    granted: Option<ClientCall>,
}

impl AfterPersist {
    /// The disk failed. Clients that wait for this persist get an error, and no one ever hears of
    /// the changes.
    fn fail(self, error: &StoreError, out: &mut Outbox) {
        let calls = self
            .write
            .map(|(call, ..)| call)
            .into_iter()
            .chain(self.replies.into_iter().map(|(call, _)| call));
        out.extend(
            calls.map(|call| {
                Output::Reply(call, Reply::Write(Err(WriteError::Store(error.clone()))))
            }),
        );
        let forget = self.forgotten.map(|(call, _)| {
            Output::Reply(call, Reply::Forget(Err(ForgetError::Store(error.clone()))))
        });
        out.extend(forget);
        out.extend(self.granted.map(|call| {
            Output::Reply(call, Reply::Ledger(Err(LedgerError::Store(error.clone()))))
        }));
    }
}

/// How many copies a write wants, and how long it waits for them.
#[derive(Debug, Clone, Copy)]
struct WantedCopies {
    wanted: usize,
    timeout: Duration,
}

/// A search for holders under way.
#[derive(Debug)]
struct HolderSearch {
    found: crate::io::Holders,
    open: usize,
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
    /// The log and the number of the epoch from whose voters the network's time was last derived.
    timed_epoch: Option<(uuid::Uuid, u64)>,
    membership: Membership,
    contacts: Contacts,
    /// Shared with snapshots and persists, and copied on write.
    ledger: Arc<Ledger>,
    log: Replica,
    /// Persists and clients' answers that follow from the log and are not finished.
    log_clients: LogClients,
    /// See [`Config::standalone`].
    standalone: bool,
    /// See [`Config::votes`].
    votes: bool,
    started: Instant,
    writes: Writes,
    repair: recovery::Repair,
    removal: tombstones::Removal,
    /// Failed calls about the log that the replica has not heard of yet.
    unanswered: Vec<(NodeId, LogPurpose)>,
    uniqueness: Uniqueness,
    /// Why this core gives up its identity. It ends as soon as all its persists are on disk.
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
    searches: BTreeMap<ClientCall, HolderSearch>,
    calls: BTreeMap<OwnCall, Purpose>,
    /// Calls that were held back instead of made.
    held_back: Vec<OwnCall>,
    pending_persists: BTreeMap<PersistId, AfterPersist>,
    counters: Counters,
    misbehaviour: BTreeMap<(NodeId, Misbehaviour), u64>,
    rng: ChaCha8Rng,
    ids: Sequence,
    next_refill: Instant,
    refill_after: Option<crate::model::ids::ContentHash>,
    /// Shows that this node is out of its closed network. It then neither calls others nor answers
    /// them.
    expelled: Option<Expulsion>,
    /// Members that are expelled as soon as they have no vote, at that time at the latest, and who
    /// waits for it.
    expelling: Vec<(ClientCall, Member, Instant)>,
    /// When the next node that was expelled may be sent the proof of it.
    next_proof: Instant,
    /// Why another node refused to exchange members; `None` once one has answered.
    refused: Option<String>,
    /// Why the nodes at single addresses refuse that.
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
    /// `None` unless the node is still joining, or this is its first run in a closed network.
    replacement: Option<replacement::Replacement>,
    /// Clients no longer wait for other nodes.
    concluding: bool,
    leaving: bool,
    stopped: Option<StoreError>,
}

impl<S: Store> Node<S> {
    /// Builds a node over `store`; `members` and `introduced` are what it remembers of others.
    /// Counts the store's items once.
    ///
    /// The same `seed` and inputs give the same outputs.
    pub fn new(
        config: Config,
        identity: Identity,
        members: Vec<Member>,
        introduced: Vec<String>,
        store: S,
        seed: [u8; 32],
        now: Now,
    ) -> Result<Self, StoreError> {
        let me = Member {
            id: NodeId::from_public_key(&identity.key.0),
            address: config.address,
            incarnation: identity.incarnation,
            state: MemberState::Alive,
            key: identity.key,
            proof: None,
        };
        let hasher = ItemHasher::new(&config.cluster);
        // What the node knows from before it came into a closed network does not count there.
        let (own, mut members): (Vec<_>, Vec<_>) =
            members.into_iter().partition(|member| member.id == me.id);
        members.retain(|member| config.credentials.is_none() == member.proof.is_none());
        let stored = members.len();
        if let Some(credentials) = &config.credentials {
            members = members
                .into_iter()
                .filter_map(|member| secret::still_admitted(&credentials.node, member))
                .collect();
        }
        let expects_members = members.len() < stored
            || config
                .credentials
                .as_ref()
                .is_some_and(|own| !own.node.began_alone());
        let network = config
            .credentials
            .as_ref()
            .map(|credentials| credentials.node.network);
        let expelled = own.iter().find_map(|own| {
            own.expulsion()
                .filter(|expulsion| network.is_some_and(|network| expulsion.holds(network, own)))
        });
        let is_new = config.is_joining || identity.incarnation == 1 && network.is_some();
        let relays = own.first().map_or(vec![], |own| own.relays().to_vec());
        let me = if let Some(credentials) = &config.credentials {
            credentials.sign_claim_with(me, relays)
        } else {
            me
        };
        Ok(Self {
            log: Replica::new(me.id, config.voters, store.log(), now.instant)?
                .with(config.votes, config.retention),
            log_clients: LogClients::new(
                config.found && me.may_vote(),
                config.bootstraps.is_empty() && introduced.is_empty(),
                now.instant,
            ),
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
            membership: Membership::new(me, members, hasher, now.instant),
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
            expelled,
            expelling: vec![],
            next_proof: now.instant,
            refused: None,
            refusals: Incidents::default(),
            incompatible: BTreeMap::new(),
            foreign_callers: Incidents::default(),
            readiness: readiness::Readiness::new(expects_members),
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

    /// This core follows one that ended with its identity: it continues the counters, and keeps its
    /// new key whatever others say.
    pub fn follow(&mut self, counters: Counters) {
        self.counters = counters;
        self.uniqueness.be_sure();
    }

    /// This core follows one whose store failed and was opened again: it continues the counters.
    pub fn resume(&mut self, counters: Counters) {
        self.counters = counters;
    }

    /// The store has failed. Clients that wait get an answer, and this core does nothing more.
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

    /// Handles an input and appends the resulting outputs to `out`. `own` is the time on this
    /// node's own clocks.
    pub fn handle(&mut self, own: Now, input: Input, out: &mut Outbox) {
        if let Some(error) = &self.stopped {
            refuse(error, false, input, &self.cluster, out);
            return;
        }
        let mut now = self.update_network_time(own, out);
        let done = match &self.renounced {
            Some(conflict) => {
                self.dispatch_after_renouncing(now, input, &key_change_error(conflict), out)
            }
            None => self.dispatch(now, input, out).and_then(|()| {
                // The input may have brought the reading of a clock.
                now = self.update_network_time(own, out);
                self.run_due_tasks(now, out)
            }),
        };
        if let Err(error) = done.and_then(|()| self.persist_log(now, out)) {
            self.fail(error, out);
        }
        self.attach_first_time(out);
        self.stop_if_renounced(out);
        #[cfg(debug_assertions)]
        self.check();
    }

    /// The time at which [`Input::Tick`] must come at the latest; `None` if nothing becomes due.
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
            (!self.held_back.is_empty()).then_some(Instant(0)),
            Some(self.next_refill),
            self.expelling.iter().map(|(.., until)| *until).min(),
        ];
        timers.into_iter().flatten().min()
    }

    fn dispatch(&mut self, now: Now, input: Input, out: &mut Outbox) -> Result<(), StoreError> {
        match input {
            Input::Tick => {}
            Input::Command(call, command) => self.on_command(now, call, command, out)?,
            Input::Request(call, request) => {
                let answer = self.on_request(now, call, request, out)?;
                let ended = self.renounced.as_ref().map(|_| Refusal::Stopped {
                    cluster: self.cluster.clone(),
                });
                out.extend(
                    ended
                        .map(Err)
                        .or(answer)
                        .map(|answer| Output::Answer(call, answer)),
                );
            }
            Input::Answered(call, result) => self.on_answered(now, call, result, out)?,
            Input::Joined(call, result) => self.on_joined(now, call, result, out),
            Input::Persisted(persist_id, result) => {
                self.on_persisted(now, persist_id, result, out)?
            }
            Input::Fetched(transfer, results) => self.on_fetched(now, transfer, results, out),
            Input::Inspected(call, whole) => self.with_placement(now, out, |placement, cx| {
                placement.on_inspected(cx, call, &whole)
            })?,
            Input::Datagram(bytes) => self.on_datagram(now, &bytes, out),
        }
        Ok(())
    }

    fn on_persisted(
        &mut self,
        now: Now,
        persist_id: PersistId,
        result: Result<(), StoreError>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let Some(after) = self.pending_persists.remove(&persist_id) else {
            return Ok(());
        };
        if let Err(error) = result {
            after.fail(&error, out);
            self.placement.on_persist_failed(persist_id, out);
            return Err(error);
        }
        self.records.on_persisted(persist_id, &after.keys);
        self.unlist_stored_restrictions(&after.keys)?;
        self.on_log_persisted(now, persist_id, out)?;
        self.writes.on_persisted(persist_id);
        self.answer_visibility_waits(&after.keys, out)?;
        out.extend(
            after
                .replies
                .into_iter()
                .map(|(call, reply)| Output::Reply(call, reply)),
        );
        out.extend(
            after
                .forgotten
                .map(|(call, member)| Output::Reply(call, Reply::Forget(Ok(member)))),
        );
        out.extend(
            after
                .granted
                .map(|call| Output::Reply(call, Reply::Ledger(Ok(())))),
        );
        self.with_placement(now, out, |placement, cx| {
            placement.on_persisted(cx, persist_id, &after.keys)
        })?;
        self.owed.reconsider(after.keys);
        if let Some(incarnation) = after.incarnation {
            self.membership.raise(incarnation);
            self.sign_claim(out);
            if !after.is_for_relays {
                self.counters.refutations += 1;
                out.push(Output::Event(Event::Refuted(incarnation)));
            }
            self.sync
                .rumors()
                .spread_member(self.membership.me().id, None);
        }
        if let Some((call, written, key, copying)) = after.write {
            self.with_sync(now, out, |sync, cx| sync.push_fresh(cx, key, &[]));
            self.acknowledge(now, call, written, copying, out);
        }
        Ok(())
    }

    /// Answers the client of a write that is durable here, or lets it wait for its copies.
    fn acknowledge(
        &mut self,
        now: Now,
        call: ClientCall,
        written: Written,
        copying: WantedCopies,
        out: &mut Outbox,
    ) {
        if copying.wanted > 1 && !self.concluding && !self.leaving && !self.has_renounced_key() {
            let key = self.records.key(written.blob);
            self.copies.wait(
                call,
                written,
                key,
                copying.wanted,
                now.instant,
                now.instant + copying.timeout,
            );
        } else {
            out.push(Output::Reply(call, Reply::Write(Ok(written))));
        }
    }

    /// Ends the core. Clients that wait for the disk, a block or copies get an answer.
    fn terminate(&mut self, error: StoreError, last_output: Output, out: &mut Outbox) {
        let is_key_taken = matches!(last_output, Output::IdentityTaken(_));
        self.log_clients.stop(&error, is_key_taken, out);
        self.stop_writes(
            &if is_key_taken {
                WriteError::KeyTaken
            } else {
                WriteError::Store(error.clone())
            },
            out,
        );
        for (persist_id, after) in std::mem::take(&mut self.pending_persists) {
            after.fail(&error, out);
            self.placement.on_persist_failed(persist_id, out);
        }
        for purpose in std::mem::take(&mut self.calls).into_values() {
            if let Purpose::Introduction(_, Some(call)) = purpose {
                out.push(Output::Reply(
                    call,
                    Reply::Introduce(Err(CallError::Refused(error.to_string()))),
                ));
            }
        }
        for (call, ..) in std::mem::take(&mut self.expelling) {
            out.push(Output::Reply(
                call,
                Reply::Forget(Err(ForgetError::Store(error.clone()))),
            ));
        }
        self.end_waits(out);
        for (call, search) in std::mem::take(&mut self.searches) {
            out.push(Output::Reply(call, Reply::Holders(Some(search.found))));
        }
        out.push(last_output);
        self.stopped = Some(error);
    }

    /// Stops all fetches, probes and pushes. Clients that wait for copies get the number reached;
    /// clients that wait for a block learn that there is no holder.
    fn end_waits(&mut self, out: &mut Outbox) {
        self.expire_probe_requests(Instant(u64::MAX), out);
        self.stop_writes(&WriteError::Unavailable(Unavailable::Stopping), out);
        self.sync.end_waits(Instant(u64::MAX), out);
        self.placement.stop(out);
        self.end_copy_waits(Instant(u64::MAX), out);
        self.placement.fail_second_copies(out);
        reply_no_holder(self.transfers.drop_all(), out);
    }

    /// Tells the clients whose timeout for copies has passed how many copies there are.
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

    fn envelope<T>(&self, body: T) -> Envelope<T> {
        let me = self.membership.me();
        Envelope {
            version: VERSION,
            cluster: self.cluster.clone(),
            sender: me.id,
            incarnation: me.incarnation,
            body,
        }
    }

    /// Counts and reports a peer's misbehaviour.
    fn report_misbehaviour(
        &mut self,
        sender: NodeId,
        kind: Misbehaviour,
        what: String,
        out: &mut Outbox,
    ) {
        let known = self.misbehaviour.contains_key(&(sender, kind));
        let sender = if known || self.misbehaviour.len() < MAX_SENDERS {
            sender
        } else {
            NodeId(uuid::Uuid::nil())
        };
        *self.misbehaviour.entry((sender, kind)).or_default() += 1;
        out.push(Output::Event(Event::Misbehaved(sender, kind, what)));
    }

    /// Persists the changed members that this node has met, and reports the new state of every
    /// changed member.
    fn persist_members(&mut self, mut changed: Vec<Member>, refute: Option<u64>, out: &mut Outbox) {
        let refute = refute.filter(|_| !self.leaving);
        if self.has_renounced_key() || changed.is_empty() && refute.is_none() {
            return;
        }
        out.extend(
            changed
                .iter()
                .map(|member| Output::Event(Event::MemberChanged(member.id, member.state))),
        );
        // Nobody can invent members of a closed network, and it must not forget any.
        changed.retain(|member| self.membership.has_met(member.id) || member.proof.is_some());
        if changed.is_empty() && refute.is_none() {
            return;
        }
        if refute.is_some() {
            self.membership.health.on_strain();
        }
        let after = AfterPersist {
            incarnation: refute,
            ..AfterPersist::default()
        };
        self.persist(
            Persist {
                members: changed,
                incarnation: refute,
                ..Persist::default()
            },
            after,
            out,
        );
    }

    /// Asks for a change to be made durable, and numbers it. `after` says what to do then.
    fn persist(&mut self, persist: Persist, after: AfterPersist, out: &mut Outbox) -> PersistId {
        let persist_id = PersistId(self.ids.next());
        self.pending_persists.insert(persist_id, after);
        out.push(Output::Persist(Persist {
            id: persist_id,
            ..persist
        }));
        persist_id
    }

    /// Asserts what must hold at all times. Debug builds call this after every input.
    pub fn check(&self) {
        self.membership.check();
        self.contacts.check();
        self.log.check();
        self.lan.iter().for_each(Lan::check);
        self.probes.check();
        self.callbacks.check();
        self.sync.check();
        self.transfers.check();
        self.owed.check();
    }
}

/// Tells the clients that waited for a block that no holder could be reached.
fn reply_no_holder(waiters: Vec<ClientCall>, out: &mut Outbox) {
    out.extend(
        waiters
            .into_iter()
            .map(|call| Output::Reply(call, Reply::Want(Err(NoHolder)))),
    );
}
