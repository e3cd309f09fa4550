//! Simulates one host, which has a persistent disk and a node process that can crash and restart.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gossip_cdn_protocol::calls::{ClientCall, OwnCall, PeerCall, TransferId};
use gossip_cdn_protocol::io::{Counters, FetchError};
use gossip_cdn_protocol::model::admission::{Credentials, Enrolment, Invitation};
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::placement::transfer::Lane;
use gossip_cdn_protocol::wire::{Kind, SnapshotRequest};
use gossip_cdn_protocol::{
    Config, ContentHash, Identity, Instant, Member, MemberState, NetworkId, Node, NodeId, Now,
    Record, WallTime,
};
use rand::rngs::ChaCha8Rng;
use rand::{Rng, RngExt};

use super::folders::Kept;
use super::owners::HOSTILE;
use super::perform::pushes::{Outgoing, Received};
use super::perform::staging::Staging;
use super::{CLUSTER, EPOCH, Event, Generation, World};
use crate::disk::{Disk, View};
use crate::faults::FaultKind;
use crate::plant::Plant;

/// Microseconds.
const SECOND: i64 = 1_000_000;
/// A core with much to do may want a tick at once this many times in a row. If it wants more, it
/// keeps its shell spinning.
const MOST_HURRIES: u32 = 1000;

/// A transfer whose blocks are on their way to the disk.
#[derive(Debug)]
pub(super) struct Landing {
    pub(super) from: Option<NodeId>,
    pub(super) lane: Lane,
    /// The bytes that it counts as in its lane.
    pub(super) in_flight: u64,
    pub(super) open: usize,
    /// The blocks that a push may have brought meanwhile. The core then no longer expects them from
    /// this transfer.
    pub(super) overtaken: BTreeSet<ContentHash>,
    /// The blocks that become cache.
    pub(super) cache: Vec<ContentHash>,
    pub(super) results: Vec<(ContentHash, Result<(), FetchError>)>,
}

/// A peer's request.
#[derive(Debug)]
pub(super) struct OpenRequest {
    /// Where the answer goes; `None` if the request is a duplicate.
    pub(super) back: Option<(Generation, OwnCall)>,
    pub(super) kind: Kind,
    /// It comes from the hostile guest.
    pub(super) is_hostile: bool,
    /// The host knew then that the guest is expelled.
    pub(super) is_expelled: bool,
    /// The page of a snapshot that it asks for, if it does.
    pub(super) range: Option<SnapshotRequest>,
    pub(super) received: Received,
}

#[derive(Debug)]
pub(super) struct Host {
    pub(super) number: usize,
    pub(super) id: NodeId,
    pub(super) address: String,
    /// Its first key.
    pub(super) key: SecretKey,
    /// How often it has replaced that.
    pub(super) rotations: usize,
    /// The id made from the key with which its process has started.
    pub(super) key_id: NodeId,
    /// Its invitation, if it belongs to a guest.
    pub(super) invitation: Option<Invitation>,
    /// The id of its network, if that is closed.
    pub(super) network: Option<NetworkId>,
    /// Whether it takes a seat among the voters.
    pub(super) votes: bool,
    /// How many commands to recover wait for their answer.
    pub(super) recoveries: usize,
    pub(super) disk: Disk,
    /// An earlier state of its disk, which may be put back.
    pub(super) kept: Option<Kept>,
    /// The counters of this process's earlier core, if the identity of that core ended.
    pub(super) follows: Option<Counters>,
    /// The core; `None` while the process does not run.
    pub(super) core: Option<Node<View>>,
    /// Counts the starts of the process; 0 before the first.
    pub(super) generation: u64,
    /// When the process started, in the world's microseconds.
    born: u64,
    /// How wrong its wall clock is, in milliseconds.
    pub(super) skew: i64,
    /// How many microseconds its clocks gain in a second.
    pub(super) drift: i64,
    /// The place of its next tick in the queue of events.
    pub(super) tick: Option<(u64, u64)>,
    /// Running calls and their kind; `None` for the bootstrap node.
    pub(super) calls: BTreeMap<OwnCall, Option<Kind>>,
    pub(super) fetches: BTreeSet<TransferId>,
    pub(super) landings: BTreeMap<TransferId, Landing>,
    /// Requests that wait for their answer.
    pub(super) asked: BTreeMap<PeerCall, OpenRequest>,
    pub(super) staging: Staging,
    pub(super) outgoing: Outgoing,
    /// Clients that wait, with the stored block that their write guards.
    pub(super) clients: BTreeMap<ClientCall, Option<ContentHash>>,
    /// Each record as the core last asked to persist it, until it is durable.
    pub(super) shadow: BTreeMap<RecordKey, Record>,
    /// The greatest incarnation that it has told others.
    pub(super) announced: u64,
    /// It sends wrong bytes.
    pub(super) lies: bool,
    /// Its disk takes so many times as long as usual.
    pub(super) slowdown: u64,
    /// Its disk has no room for blocks.
    pub(super) full: bool,
    /// It lies in its own name.
    pub(super) slanders: bool,
    /// The ids that it has given up. Calls from them may still be under way.
    pub(super) former_ids: Vec<NodeId>,
    /// The node to which it proposes other batches than to the rest.
    pub(super) deceives: Option<NodeId>,
    /// It will be killed while its next record waits for the disk.
    pub(super) doomed: bool,
    /// It will start under another address next time.
    pub(super) moves: bool,
    /// It has told others that it stops.
    pub(super) leaving: bool,
    /// Years passed while it did not run.
    pub(super) long_away: bool,
    /// Until when the process is stopped. The next field says until when it is busy.
    pub(super) paused_until: u64,
    pub(super) busy_until: u64,
    /// Events that came in the meantime.
    pub(super) inbox: VecDeque<Event>,
    pub(super) next_peer_call: u64,
    /// How often in a row the core wanted a tick at once.
    hurries: u32,
}

/// A random key, and the id made from it.
pub(super) fn new_key(rng: &mut ChaCha8Rng) -> (SecretKey, NodeId) {
    let mut secret = [0; 32];
    rng.fill_bytes(&mut secret);
    let key = SecretKey::from(secret);
    let id = NodeId::from_public_key(&key.public().0);
    (key, id)
}

impl Host {
    pub(super) fn new(number: usize, plant: Option<Plant>, rng: &mut ChaCha8Rng) -> Self {
        let (key, id) = new_key(rng);
        Self {
            number,
            id,
            key_id: id,
            rotations: 0,
            invitation: None,
            network: None,
            votes: true,
            recoveries: 0,
            address: format!("http://n{number}:7700"),
            key,
            disk: Disk::new(plant),
            kept: None,
            follows: None,
            core: None,
            generation: 0,
            born: 0,
            skew: 0,
            drift: 0,
            tick: None,
            calls: BTreeMap::new(),
            fetches: BTreeSet::new(),
            landings: BTreeMap::new(),
            asked: BTreeMap::new(),
            staging: Staging::default(),
            outgoing: Outgoing::new(),
            clients: BTreeMap::new(),
            shadow: BTreeMap::new(),
            announced: 0,
            lies: false,
            slowdown: 1,
            full: false,
            slanders: false,
            former_ids: vec![],
            deceives: None,
            doomed: false,
            moves: false,
            leaving: false,
            long_away: false,
            paused_until: 0,
            busy_until: 0,
            inbox: VecDeque::new(),
            next_peer_call: 0,
            hurries: 0,
        }
    }

    /// The time on this host's clocks.
    pub(super) fn now(&self, world: u64) -> Now {
        let instant = self.instant(world);
        let wall = (EPOCH + (self.born + instant) / 1000).saturating_add_signed(self.skew);
        Now {
            instant: Instant(instant),
            wall: WallTime(wall),
        }
    }

    fn instant(&self, world: u64) -> u64 {
        let elapsed = i128::from(world - self.born);
        u64::try_from(elapsed * i128::from(SECOND + self.drift) / i128::from(SECOND))
            .unwrap_or(u64::MAX)
    }

    /// By how much the clocks of this process are wrong because of their rate.
    pub(super) fn drifted(&self, world: u64) -> u64 {
        self.instant(world).abs_diff(world - self.born)
    }

    /// A deadline of the core, in the world's time.
    pub(super) fn world_time(&self, instant: Instant) -> u64 {
        let scaled = i128::from(instant.0) * i128::from(SECOND);
        let rate = i128::from(SECOND + self.drift);
        self.born
            .saturating_add(u64::try_from((scaled + rate - 1) / rate).unwrap_or(u64::MAX))
    }

    /// The time until which the process handles nothing.
    pub(super) fn held_until(&self) -> u64 {
        self.paused_until.max(self.busy_until)
    }

    /// For how many seconds it has run since `from`.
    pub(super) fn ran(&self, from: u64, world: u64) -> u64 {
        (world - self.born.max(from)) / 1_000_000
    }

    /// Its claim about itself at its first start.
    pub(super) fn member(&self) -> Member {
        let id = self.id;
        let address = self.address.clone();
        let key = self.key.public();
        Member {
            id,
            address,
            incarnation: 1,
            state: MemberState::Alive,
            key,
            proof: None,
        }
    }

    pub(super) fn owner(&self) -> OwnerId {
        self.invitation
            .as_ref()
            .map_or(OwnerId::FOUNDER, Invitation::owner)
    }

    pub(super) fn is_hostile(&self) -> bool {
        self.owner() == HOSTILE
    }

    /// What it has on its disk after it came with that invitation.
    fn credentials(&self, invitation: Invitation) -> Credentials {
        let node = Enrolment::Invited(invitation)
            .node_credentials(&self.key)
            .expect("an invitation names its network");
        let first = Credentials {
            node,
            key: self.key.clone(),
            name: None,
        };
        (0..self.rotations).fold(first, |old, _| {
            let key = old.key.derive("the next key of a simulated host");
            old.node
                .rotated(&old.key, key.public())
                .map_or(old, |node_credentials| Credentials {
                    node: node_credentials,
                    key,
                    name: None,
                })
        })
    }

    pub(super) fn this_generation(&self) -> Generation {
        (self.number, self.generation)
    }

    fn forget_process(&mut self) {
        self.core = None;
        self.calls.clear();
        self.fetches.clear();
        self.landings.clear();
        self.asked.clear();
        self.staging = Staging::default();
        self.outgoing.clear();
        self.clients.clear();
        self.shadow.clear();
        self.inbox.clear();
        (
            self.paused_until,
            self.busy_until,
            self.leaving,
            self.recoveries,
        ) = (0, 0, false, 0);
    }
}

impl World {
    /// The configuration with which the core of a host starts.
    fn config_of(&self, number: usize) -> Config {
        let host = &self.hosts[number];
        let address = host.address.clone();
        let bootstraps = self.bootstraps.clone();
        let found = self.founders.contains(&number);
        let voters = self.max_voters;
        let invitation = host
            .invitation
            .as_ref()
            .or(self.invitation.as_ref())
            .cloned()
            .filter(|_| !self.uninvited.contains(&number));
        let node_credentials = invitation.map(|invitation| host.credentials(invitation));
        let placement = self.placed.config(number);
        Config {
            placement,
            cluster: CLUSTER.into(),
            address,
            bootstraps,
            heartbeats: false,
            standalone: self.is_standalone,
            merge_into: None,
            found,
            voters,
            votes: host.votes,
            retention: self.retention,
            is_joining: false,
            old_ids: vec![],
            credentials: node_credentials,
        }
    }

    pub(super) fn start_process(&mut self, number: usize) {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        let now = self.now;
        if self
            .hosts
            .get(number)
            .is_none_or(|host| host.core.is_some())
        {
            return;
        }
        if std::mem::take(&mut self.hosts[number].moves) {
            self.move_away(number);
        }
        let host = &mut self.hosts[number];
        let (incarnation, members, contacts) = host.disk.open();
        let unfounded = host.disk.platter().unfounded();
        self.checker.require(unfounded.is_none(), || {
            format!("n{number} starts with a row and without the file of a block")
        });
        let host = &mut self.hosts[number];
        host.generation += 1;
        host.born = now;
        let config = self.config_of(number);
        let host = &mut self.hosts[number];
        let identity = Identity {
            key: host.key.public(),
            incarnation,
        };
        let announced = host.announced;
        let again = host.generation > 1;
        let id = host.id;
        let generation = host.generation;
        let long_away = std::mem::take(&mut host.long_away);
        let follows = host.follows.take();
        match Node::new(
            config,
            identity,
            members,
            contacts,
            host.disk.view(),
            seed,
            host.now(now),
        ) {
            Ok(mut core) => {
                if let Some(counters) = follows {
                    core.follow(counters);
                }
                (host.key_id, host.network) = (
                    core.membership().me().key_id(),
                    core.network().map(|network| network.id),
                );
                host.core = Some(core);
            }
            Err(fault) => self
                .checker
                .fail(format!("n{number} cannot start: {fault}")),
        }
        self.checker.require(incarnation > announced, || {
            format!("n{number} starts again as incarnation {incarnation}, which it was before")
        });
        let verdict = self
            .chronicle
            .on_start(number, &self.hosts[number].disk.log());
        self.require_of_log(verdict);
        self.quorums.on_start(id, &self.hosts[number].disk.log());
        self.check_applied(number);
        self.checker.on_issued(id, incarnation);
        self.watch.on_start(id, generation);
        if again && follows.is_none() {
            self.acted(FaultKind::Restart);
        }
        if long_away {
            self.acted(FaultKind::YearsAway);
        }
        self.note(
            Some(number),
            format_args!("starts, incarnation {incarnation}"),
        );
        self.arm(number);
    }

    /// Kills the process of a host. The first `keep` of the steps that wait for the disk still get
    /// there.
    pub(super) fn kill(&mut self, number: usize, keep: usize) {
        let Some((kept, lost)) = self.end_process(number, keep) else {
            return;
        };
        self.note(
            Some(number),
            format_args!("is killed; {kept} of what waited reached the disk, {lost} did not"),
        );
        self.acted(if lost > 0 {
            FaultKind::CrashLosing
        } else {
            FaultKind::CrashKeeping
        });
    }

    /// Ends the process of a host at once, if it runs. Returns how many of the waiting steps
    /// reached the disk, and how many did not.
    pub(super) fn end_process(&mut self, number: usize, keep: usize) -> Option<(usize, usize)> {
        let host = self
            .hosts
            .get_mut(number)
            .filter(|host| host.core.is_some())?;
        let (kept, lost) = host.disk.crash(keep);
        let confused = host
            .core
            .as_ref()
            .map_or(0, |core| core.counters().decode_failures);
        let tick = host.tick.take();
        let id = host.id;
        let leaving = host.leaving;
        let ran = host.ran(self.counted_from, self.now);
        host.forget_process();
        self.watch.on_end(id, !leaving, self.now);
        self.report.node_seconds += ran;
        self.report.decode_failures += confused;
        self.check_decoding(number, confused);
        if let Some(tick) = tick {
            self.queue.remove(&tick);
        }
        for committed in &kept {
            self.check_commit(number, committed);
        }
        Some((kept.len(), lost))
    }

    /// Fails if a host subtracted cells that are not those of two sets.
    pub(super) fn check_decoding(&mut self, number: usize, failures: u64) {
        let sound = failures == 0 || self.has_liars();
        self.checker.require(sound, || {
            format!("n{number} met {failures} sketches that are not those of two sets")
        });
    }

    /// Gives a host another address: a new one, or one that another host left.
    fn move_away(&mut self, number: usize) {
        self.moved += 1;
        let vacant = self.vacant.pop().filter(|_| self.rng.random_bool(0.5));
        let new = vacant.unwrap_or_else(|| format!("http://n{number}-{}:7700", self.moved));
        let old = std::mem::replace(&mut self.hosts[number].address, new.clone());
        self.addresses.remove(&old);
        self.addresses.insert(new, number);
        self.vacant.push(old);
    }

    /// Schedules the next tick for the core's deadline.
    pub(super) fn arm(&mut self, number: usize) {
        let now = self.now;
        let Some(host) = self.hosts.get_mut(number) else {
            return;
        };
        let generation = host.this_generation();
        let wanted = host
            .core
            .as_ref()
            .and_then(Node::deadline)
            .map(|deadline| host.world_time(deadline));
        if host.tick.map(|(at, _)| at) == wanted {
            return;
        }
        if let Some(tick) = host.tick.take() {
            self.queue.remove(&tick);
        }
        if let Some(at) = wanted {
            let host = &mut self.hosts[number];
            host.hurries = if at > now { 0 } else { host.hurries + 1 };
            let spins = host.hurries > MOST_HURRIES;
            self.checker.require(!spins, || {
                format!(
                    "n{number} wants a tick at {at}, it is {now} already, and nothing comes of it"
                )
            });
            let tick = self.at(at.max(now), Event::Tick(generation));
            self.hosts[number].tick = Some(tick);
        }
    }

    /// Draws the time that an fsync takes there.
    pub(super) fn fsync(&mut self, number: usize) -> u64 {
        let usual = self.plan.fsync;
        let drawn = self.rng.random_range(usual / 2..usual * 2);
        drawn * self.hosts[number].slowdown
    }
}
