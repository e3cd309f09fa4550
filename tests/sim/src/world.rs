//! Defines the simulated *world*: the hosts with their protocol cores and disks, the network
//! between them, and an event queue in virtual time.
//!
//! Each host drives its core as a real node does: it performs the core's outputs in order, fires
//! its timer, and reports completed operations.
//!
//! A test can script a world with methods such as [`World::add`], [`World::write`],
//! [`World::run_for`] and [`World::split`]. `World::swarm` drives it randomly instead.

mod buckets;
mod clocks;
mod disasters;
mod events;
mod firewalls;
mod folders;
mod forging;
mod holding;
mod host;
mod locks;
mod looks;
mod lying;
mod messages;
mod model;
mod ordering;
mod owners;
mod perform;
mod placing;
mod promises;
mod strong;
mod swarm;
mod transfers;
mod uploads;
mod versions;

pub use buckets::Found;
pub use folders::Again;
pub use model::{Model, Scenario, Settings};

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::{Counters, MemberView, Reply};
use gossip_cdn_protocol::log::epoch::MAX_VOTERS;
use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::model::admission::Invitation;
use gossip_cdn_protocol::model::grant::ledger::Ledger;
use gossip_cdn_protocol::{Command, Input, Member, Node, NodeId, planted};
use rand::SeedableRng;
use rand::rngs::ChaCha8Rng;

use crate::base::Base;
use crate::broadcasts::Broadcasts;
use crate::checker::Checker;
use crate::chronicle::Chronicle;
use crate::client::{Client, ClientRequest};
use crate::faults::{FaultKind, Plan, Tally};
use crate::meter::Report;
use crate::network::{Cut, Network, Weather};
use crate::plant::Plant;
use crate::quorum::Quorums;
use crate::report::Coverage;
use crate::transcript::Transcript;
use crate::watch::Watch;
use events::{Arrived, Event, Generation};
use host::Host;

/// Microseconds.
const SECOND: u64 = 1_000_000;
/// The name of every simulated cluster: the default of the real one, since it is in every message
/// that is weighed.
const CLUSTER: &str = "gossip-cdn";
/// The address under which the bootstrap node is reached.
pub(crate) const BOOTSTRAP: &str = "http://bootstrap";
/// The number of the bootstrap node in the network. No host has it.
const BOOTSTRAP_HOST: usize = usize::MAX;
/// A call that does not reach its host fails after this many microseconds, as a connection does.
const CONNECT_TIMEOUT: u64 = 2_000_000;
/// A registration without an answer fails after this many microseconds.
const JOIN_TIMEOUT: u64 = 3_000_000;
/// A transfer without progress fails after this many microseconds.
const FETCH_TIMEOUT: u64 = 5_000_000;
/// One message in this many is written as JSON and read back.
const WRITTEN_OUT: u64 = 16;
/// In a world with up to this many hosts, the core's own assertions run after every event. In a
/// larger one they run after one event in [`CHECKED_IN_LARGE_WORLD`], because each is a pass over
/// all members. All other checks run after every event in any world.
const SMALL_WORLD: usize = 16;
const CHECKED_IN_LARGE_WORLD: u64 = 256;
/// A clock is wrong by its rate when it is off by more than this many microseconds.
const NOTABLE_DRIFT: u64 = 100_000;
/// When every world begins: 1 January 2026, in milliseconds since 1970.
const EPOCH: u64 = 1_767_225_600_000;

/// A duration in the world's microseconds.
fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// What reaches the disk when a process is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsynced {
    /// This many of the queued steps, in order.
    Keep(usize),
    /// All of them.
    KeepAll,
}

/// A simple bootstrap node: it remembers the nodes that registered.
#[derive(Debug, Default)]
struct Registry {
    members: BTreeMap<NodeId, Member>,
    down: bool,
    /// Whether it names a founder.
    names: bool,
    founder: Option<NodeId>,
    /// It names nobody before this time. At the start of a world it does not wait, so that short
    /// runs have a log.
    names_from: u64,
    /// It has lost its disk, and nobody has registered since.
    is_emptied: bool,
}

/// Many hosts and the network between them.
#[derive(Debug)]
pub struct World {
    settings: Settings,
    plan: Plan,
    rng: ChaCha8Rng,
    now: u64,
    next_event: u64,
    next_call: u64,
    handled: u64,
    queue: BTreeMap<(u64, u64), Event>,
    hosts: Vec<Host>,
    addresses: BTreeMap<String, usize>,
    network: Network,
    firewalls: firewalls::Firewalls,
    held: holding::Held,
    /// Addresses that no host has any more.
    vacant: Vec<String>,
    moved: u64,
    bootstraps: Vec<String>,
    registry: Registry,
    checker: Checker,
    chronicle: Chronicle,
    quorums: Quorums,
    ordering: ordering::Ordering,
    coverage: Coverage,
    retention: Retention,
    /// Recoveries that were begun and have founded nothing. They may have left voters that do not
    /// vote.
    open_recoveries: usize,
    /// Hosts may found a log when a request needs one.
    is_standalone: bool,
    placed: placing::Placed,
    /// Follows the causal messages of clients, if a test asks for it.
    broadcasts: Option<Broadcasts>,
    /// The invitation to this network, if it is closed.
    invitation: Option<Invitation>,
    /// The hostile guest, if there is one.
    forger: Option<forging::Forger>,
    /// Hosts that were not invited.
    uninvited: BTreeSet<usize>,
    /// The hosts that found a message history at their first start. If there are none, no client
    /// sends messages.
    founders: BTreeSet<usize>,
    /// The most voters.
    max_voters: usize,
    /// Nodes start without `restore` on disks that were put back or copied, so the message history
    /// promises nothing.
    careless: bool,
    /// The disk of a voter was put back.
    voter_lost: bool,
    watch: Watch,
    report: Report,
    counted_from: u64,
    /// If it is set, only the calls of this host are counted.
    counted_alone: Option<usize>,
    /// When the last answer to a search for differences arrived. Exchanges do not count.
    searched_until: u64,
    /// When two hosts first met in an exchange; only in small worlds.
    meetings: BTreeMap<(usize, usize), u64>,
    client: Client,
    uploads: uploads::Uploads,
    tally: Tally,
    transcript: Transcript,
    /// Replies that no client has looked at yet.
    replies: BTreeMap<ClientCall, Reply>,
    /// Results of reads that no client has looked at yet.
    found: BTreeMap<ClientCall, Found>,
    promises: BTreeMap<ClientCall, promises::Promise>,
    tried: u64,
    /// Milliseconds by which all wall clocks jumped ahead together.
    leaped: i64,
    /// Number of writes that came at once.
    flood: u64,
    /// Faults and clients have ended.
    healing: bool,
}

impl World {
    /// An empty world without faults, to be driven by hand.
    pub fn calm(seed: u64, trace: bool) -> Self {
        let settings = Settings {
            trace,
            ..Settings::default()
        };
        Self::new(seed, settings, |_| Plan::calm())
    }

    pub(crate) fn new(
        seed: u64,
        settings: Settings,
        plan: impl FnOnce(&mut ChaCha8Rng) -> Plan,
    ) -> Self {
        planted::plant(settings.plant.and_then(Plant::of_core));
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let plan = plan(&mut rng);
        Self {
            network: Network::new(plan.weather),
            firewalls: firewalls::Firewalls::default(),
            held: holding::Held::default(),
            transcript: Transcript::new(settings.trace),
            settings,
            plan,
            rng,
            now: 0,
            next_event: 0,
            next_call: 0,
            handled: 0,
            queue: BTreeMap::new(),
            hosts: Vec::new(),
            addresses: BTreeMap::new(),
            vacant: Vec::new(),
            moved: 0,
            bootstraps: vec![BOOTSTRAP.into()],
            registry: Registry::default(),
            checker: Checker::default(),
            chronicle: Chronicle::default(),
            quorums: Quorums::default(),
            ordering: ordering::Ordering::default(),
            coverage: Coverage::default(),
            retention: Retention::default(),
            open_recoveries: 0,
            is_standalone: false,
            placed: placing::Placed::default(),
            broadcasts: None,
            invitation: None,
            forger: None,
            uninvited: BTreeSet::new(),
            founders: BTreeSet::new(),
            max_voters: MAX_VOTERS,
            careless: false,
            voter_lost: false,
            watch: Watch::default(),
            report: Report::default(),
            counted_from: 0,
            counted_alone: None,
            searched_until: 0,
            meetings: BTreeMap::new(),
            client: Client::default(),
            uploads: uploads::Uploads::default(),
            tally: Tally::default(),
            replies: BTreeMap::new(),
            found: BTreeMap::new(),
            promises: BTreeMap::new(),
            tried: 0,
            leaped: 0,
            flood: 0,
            healing: false,
        }
    }

    /// An empty world of that model, to be driven by hand. Its messages are weighed.
    pub fn modelled(seed: u64, model: Model) -> Self {
        let Model {
            latency,
            loss,
            bandwidth,
            cpu,
            fsync,
            bootstrap,
        } = model;
        let settings = Settings {
            weigh: true,
            ..Settings::default()
        };
        let weather = Weather {
            latency,
            lost_requests: loss,
            lost_answers: loss,
            bandwidth,
            ..Weather::FAIR
        };
        let mut world = Self::new(seed, settings, |_| Plan {
            weather,
            fsync,
            cpu,
            ..Plan::calm()
        });
        if !bootstrap {
            world.bootstraps.clear();
        }
        world
    }

    /// Adds `count` hosts that know each other from an earlier generation. They start at once, so
    /// that none calls one that does not run yet.
    pub fn acquainted(&mut self, count: usize) {
        let hosts: Vec<usize> = (0..count).map(|_| self.add()).collect();
        let members: Vec<Member> = hosts
            .iter()
            .map(|host| self.hosts[*host].member())
            .collect();
        for host in hosts {
            let id = self.hosts[host].id;
            let others = members
                .iter()
                .filter(|member| member.id != id)
                .cloned()
                .collect();
            self.hosts[host].disk.remember(others);
            self.at(self.now, Event::Start(host));
        }
        for member in members {
            self.checker.on_issued(member.id, member.incarnation);
        }
    }

    /// Puts `count` old records on the disks of all hosts.
    pub fn lay_over(&mut self, count: u32) {
        let base = Rc::new(Base::new(CLUSTER, count));
        self.hosts.iter().for_each(|host| host.disk.lay_over(&base));
    }

    /// Adds a host without starting it, and returns its number.
    pub fn add(&mut self) -> usize {
        let number = self.hosts.len();
        let mut host = Host::new(number, self.settings.plant, &mut self.rng);
        host.skew = self.leaped;
        self.transcript.name(host.id, number);
        self.addresses.insert(host.address.clone(), number);
        self.hosts.push(host);
        number
    }

    /// How many hosts there are.
    pub fn count(&self) -> usize {
        self.hosts.len()
    }

    /// Where a host's node is reached.
    pub fn address(&self, host: usize) -> String {
        self.hosts[host].address.clone()
    }

    /// Stops the bootstrap node.
    pub fn stop_bootstrap(&mut self) {
        self.registry.down = true;
    }

    /// Starts the bootstrap node again with an empty disk.
    pub fn start_empty_bootstrap(&mut self) {
        self.registry = Registry {
            names: true,
            is_emptied: true,
            ..Registry::default()
        };
    }

    /// The identity of a host's node.
    pub fn id(&self, host: usize) -> NodeId {
        self.hosts[host].id
    }

    /// Starts the process of a host that does not run.
    pub fn start(&mut self, host: usize) {
        self.start_process(host);
    }

    /// Kills the process of a host, if it runs.
    pub fn crash(&mut self, host: usize, unsynced: Unsynced) {
        let count = match unsynced {
            Unsynced::Keep(count) => count,
            Unsynced::KeepAll => usize::MAX,
        };
        self.kill(host, count);
    }

    /// Sets whether only the reserve is free on a host's disk.
    pub fn run_short(&mut self, host: usize, is_short: bool) {
        self.checker.was_short |= is_short;
        self.hosts[host].disk.run_short(is_short);
    }

    /// Sets whether a host lies in its own name: it accuses others, invents members, and more.
    pub fn let_lie(&mut self, host: usize, lies: bool) {
        self.hosts[host].slanders = lies;
    }

    /// Lets each further fsync of a host take so many times as long as usual.
    pub fn slow_disk(&mut self, host: usize, times: u64) {
        self.hosts[host].slowdown = times;
    }

    /// Cuts these hosts off from all others, and returns a number for [`Self::mend`].
    pub fn split(&mut self, side: impl IntoIterator<Item = usize>) -> u64 {
        let side: BTreeSet<usize> = side.into_iter().collect();
        self.note(None, format_args!("cut between {side:?} and the others"));
        self.network.cut(Cut::Split(side))
    }

    /// Ends a cut.
    pub fn mend(&mut self, cut: u64) {
        self.note(None, format_args!("cut {cut} mended"));
        self.network.mend(cut);
    }

    /// A client asks a host for a write. After some time [`Self::reply`] has the answer. `None` if
    /// the host does not run.
    pub fn write(&mut self, host: usize, wish: ClientRequest) -> Option<ClientCall> {
        self.ask_for_write(host, wish)
    }

    /// A client sends a host another command than a write.
    pub fn ask(&mut self, host: usize, command: Command) -> Option<ClientCall> {
        self.hosts.get(host).filter(|host| host.core.is_some())?;
        let call = self.client_call();
        self.input(host, Input::Command(call, command));
        Some(call)
    }

    /// The members that a running host knows.
    pub fn members(&self, host: usize) -> Vec<MemberView> {
        let host = &self.hosts[host];
        host.core
            .as_ref()
            .map_or_else(Vec::new, |core| core.members(host.now(self.now)))
    }

    /// The ledger of a running host.
    pub fn ledger(&self, host: usize) -> Ledger {
        self.hosts[host]
            .core
            .as_ref()
            .map(|core| core.ledger().clone())
            .unwrap_or_default()
    }

    /// Whether a host runs, and still waits for its first reconciliation.
    pub fn awaits_reconciliation(&self, host: usize) -> bool {
        self.hosts[host]
            .core
            .as_ref()
            .is_some_and(|core| core.awaits_reconciliation())
    }

    /// The counters of a running host.
    pub fn counters(&self, host: usize) -> Counters {
        self.hosts[host]
            .core
            .as_ref()
            .map_or_else(Counters::default, Node::counters)
    }

    /// The answer to a client's call. It can be taken once.
    pub fn reply(&mut self, call: ClientCall) -> Option<Reply> {
        self.replies.remove(&call)
    }

    /// The transcript.
    pub fn transcript(&self) -> &Transcript {
        &self.transcript
    }

    /// The cost so far.
    pub fn report(&self) -> Report {
        let mut report = self.report.clone();
        report.weighed = self.weighs();
        for host in &self.hosts {
            let Some(core) = &host.core else { continue };
            report.node_seconds += host.ran(self.counted_from, self.now);
            report.decode_failures += core.counters().decode_failures;
        }
        report
    }

    /// From now on costs are counted from zero.
    pub fn reset_report(&mut self) {
        self.report = Report::default();
        self.counted_from = self.now;
        self.meetings.clear();
    }

    /// From now on only the calls that this host makes are counted, with their answers.
    pub fn count_alone(&mut self, host: usize) {
        self.counted_alone = Some(host);
    }

    fn counts(&self, caller: usize) -> bool {
        self.counted_alone.is_none_or(|host| host == caller)
    }

    /// When the last answer to a search for differences arrived. Exchanges do not count.
    pub fn searched_until(&self) -> u64 {
        self.searched_until
    }

    fn weighs(&self) -> bool {
        self.settings.weigh || self.plan.cpu.is_some() || self.plan.weather.bandwidth.is_some()
    }

    /// Now, in microseconds since the world began.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Moves all wall clocks ahead together, as if years passed between two moments.
    pub fn leap(&mut self, millis: i64) {
        self.leaped += millis;
        self.hosts.iter_mut().for_each(|host| host.skew += millis);
        self.note(None, format_args!("{} days pass", millis / 86_400_000));
    }

    /// What has happened to strong buckets.
    pub fn coverage(&self) -> Coverage {
        self.coverage
    }

    pub(crate) fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Events handled, writes tried, writes acknowledged.
    pub(crate) fn totals(&self) -> (u64, u64, u64) {
        (self.handled, self.tried, self.checker.acknowledged())
    }

    fn note(&mut self, host: Option<usize>, what: std::fmt::Arguments<'_>) {
        self.transcript.line(self.now, host, what);
    }

    fn client_call(&mut self) -> ClientCall {
        self.next_call += 1;
        ClientCall(self.next_call)
    }

    fn acted(&mut self, kind: FaultKind) {
        self.tally.acted(kind);
    }
}
