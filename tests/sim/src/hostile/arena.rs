//! Runs a few nodes for fuzzing, with a man in the middle that mutates the messages between them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use gossip_cdn_protocol::calls::{ClientCall, OwnCall, PeerCall};
use gossip_cdn_protocol::io::{Barrier, CallError, Fetch, FetchError, Refusal, Say};
use gossip_cdn_protocol::log::message::{Body, Channel};
use gossip_cdn_protocol::node::{Config, Identity};
use gossip_cdn_protocol::wire::{Answer, Envelope, Introduction, Kind, Request};
use gossip_cdn_protocol::{
    Command, Event, Input, Instant, Member, MemberState, Node, NodeId, Now, Output, PublicKey,
    WallTime,
};
use rand::rngs::ChaCha8Rng;
use rand::{Rng, RngExt, SeedableRng};
use rustix::time::{ClockId, clock_gettime};
use serde_json::Value;

use super::Survived;
use super::lies::Liar;
use crate::client::{Client, ClientRequest, STRONG};
use crate::disk::{Bytes, Disk, Queued, View};
use crate::traps::BRIEF;

/// Number of nodes.
const NODES: usize = 4;
/// When every generation begins, in milliseconds since 1970.
const EPOCH: u64 = 1_800_000_000_000;
const CLUSTER: &str = "c";

/// The call of another host that waits for the answer to its request.
#[derive(Debug, Clone, Copy)]
struct Asker {
    host: usize,
    call: OwnCall,
    kind: Kind,
}

#[derive(Debug)]
struct Host {
    key: PublicKey,
    disk: Disk,
    core: Node<View>,
    asked: BTreeMap<PeerCall, Asker>,
}

/// The nodes of one generation.
#[derive(Debug)]
pub(super) struct Arena {
    rng: ChaCha8Rng,
    liar: Liar,
    hosts: Vec<Host>,
    clients: Client,
    queue: VecDeque<(usize, Input)>,
    /// Microseconds since the beginning.
    now: u64,
    next_call: u64,
    survived: Survived,
    /// The last message with a lie in it.
    last: String,
    /// The processor time that this thread had used after the last input.
    used: Duration,
}

fn address(host: usize) -> String {
    format!("http://127.0.0.1:{}", host + 1)
}

fn id(key: &PublicKey) -> NodeId {
    NodeId::from_public_key(&key.0)
}

/// The processor time that this thread has used.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(
        u64::try_from(time.tv_sec).unwrap_or_default(),
        u32::try_from(time.tv_nsec).unwrap_or_default(),
    )
}

impl Arena {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let now = Now {
            instant: Instant(0),
            wall: WallTime(EPOCH),
        };
        let hosts = (0..NODES)
            .map(|number| Host::start(number, Disk::new(None), now, &mut rng))
            .collect();
        Self {
            rng,
            liar: Liar::default(),
            hosts,
            clients: Client::default(),
            queue: VecDeque::new(),
            now: 0,
            next_call: 0,
            survived: Survived::default(),
            last: String::new(),
            used: processor_time(),
        }
    }

    pub(super) fn survived(&self) -> &Survived {
        &self.survived
    }

    pub(super) fn last(&self) -> &str {
        &self.last
    }

    fn time(&self) -> Now {
        Now {
            instant: Instant(self.now),
            wall: WallTime(EPOCH + self.now / 1000),
        }
    }

    /// Lets the nodes talk until `lies` lies were told.
    pub(super) fn run(&mut self, lies: u64) {
        while self.survived.lies < lies {
            let (host, input) = self.queue.pop_front().unwrap_or_else(|| self.by_itself());
            self.give(host, input);
        }
    }

    /// Makes an input when no message is on its way: time passes, or a client sends a command.
    fn by_itself(&mut self) -> (usize, Input) {
        let host = self.rng.random_range(0..NODES);
        self.next_call += 1;
        let call = ClientCall(self.next_call);
        let command = match self.rng.random_range(0..10) {
            8 | 9 => self.strong_command(),
            0 => {
                let blob = self.clients.choose(&mut self.rng);
                let records = self.hosts[host].core.records();
                let record = blob
                    .and_then(|blob| records.record(records.key(blob)).ok())
                    .unwrap_or_default();
                Command::Write(self.clients.request(blob, &record, &mut self.rng).write)
            }
            1 | 2 => {
                let channel = if self.rng.random() {
                    Channel::Causal
                } else {
                    Channel::Ordered
                };
                Command::Say(Say {
                    channel,
                    media_type: "a".into(),
                    body: Body::Text("x".into()),
                    wait: None,
                })
            }
            3 => {
                let core = &self.hosts[host].core;
                drop((core.status(self.time()), core.members(self.time())));
                return (host, Input::Tick);
            }
            _ => {
                let soonest = self
                    .hosts
                    .iter()
                    .filter_map(|host| host.core.deadline())
                    .min()
                    .map_or(0, |at| at.0);
                let later = if self.rng.random_ratio(1, 8) {
                    self.rng.random_range(0..5_000_000)
                } else {
                    0
                };
                self.now = soonest.max(self.now) + later;
                (0..NODES).for_each(|host| self.queue.push_back((host, Input::Tick)));
                return (host, Input::Tick);
            }
        };
        (host, Input::Command(call, command))
    }

    fn strong_command(&mut self) -> Command {
        let bucket = &STRONG[0];
        match self.rng.random_range(0..100) {
            0 => Command::Recover,
            1..20 => Command::Barrier(Barrier::List),
            20..35 => Command::Write(bucket.make().write),
            35..50 => Command::Write(ClientRequest::make_bucket().write),
            50..70 => Command::Write(bucket.delete(0).write),
            _ => Command::Write(bucket.put(0, self.next_call).write),
        }
    }

    fn give(&mut self, number: usize, input: Input) {
        let now = self.time();
        let mut out = Vec::new();
        self.hosts[number].core.handle(now, input, &mut out);
        let used = processor_time();
        // The work between two inputs counts too. It is little.
        let took = used.saturating_sub(std::mem::replace(&mut self.used, used));
        if took > self.survived.slowest {
            self.survived.slowest = took;
            self.survived.slowest_input = self.last.chars().take(200).collect();
        }
        self.hosts[number].core.check();
        out.into_iter()
            .for_each(|output| self.perform(number, output));
        self.sync(number);
    }

    fn perform(&mut self, number: usize, output: Output) {
        match output {
            Output::Call(call, target, request) => {
                self.call(number, call, &target.address, &request)
            }
            Output::Answer(call, answer) => self.answer(number, call, answer),
            Output::Join(call, ..) => {
                let members = self
                    .hosts
                    .iter()
                    .enumerate()
                    .map(|(host, one)| one.member(host))
                    .collect();
                let introduction = Introduction {
                    members,
                    founder: number == 0,
                };
                let received = self
                    .lie(&introduction)
                    .and_then(|json| serde_json::from_slice(&json).ok())
                    .unwrap_or(introduction);
                self.queue
                    .push_back((number, Input::Joined(call, Ok(received))));
            }
            Output::Persist(persist) => self.hosts[number].disk.queue(Queued::Persist(persist)),
            Output::Inspect(call, hashes) => self
                .queue
                .push_back((number, Input::Inspected(call, hashes))),
            Output::Scan(scan) => {
                let cells = scan.run(self.hosts[number].core.records().store());
                self.queue.push_back((number, Input::Scanned(scan, cells)));
            }
            Output::FetchShard(fetch) => self
                .queue
                .push_back((number, Input::Fetched(fetch.transfer, vec![]))),
            Output::Store(piece) => {
                let results = vec![(piece.block.hash, Ok(()))];
                self.queue
                    .push_back((number, Input::Fetched(piece.transfer, results)));
            }
            Output::Fetch(fetch) => self.fetch(number, fetch),
            Output::Event(Event::Delivered(_)) => self.survived.delivered += 1,
            Output::Stop(_) | Output::IdentityTaken(_) => self.restart(number),
            Output::Event(_) | Output::Reply(..) | Output::Heartbeat(_) | Output::Hurry(_) => {}
        }
    }

    /// Makes everything durable that the core asked for, and queues the news for the core.
    fn sync(&mut self, number: usize) {
        self.hosts[number].disk.begin();
        for committed in self.hosts[number].disk.finish() {
            if let Queued::Persist(persist) = committed.queued {
                self.queue
                    .push_back((number, Input::Persisted(persist.id, Ok(()))));
            }
        }
    }

    fn call(&mut self, from: usize, call: OwnCall, address: &str, request: &Envelope<Request>) {
        let kind = request.body.kind();
        let Some(mut to) = (0..NODES).find(|host| self::address(*host) == address) else {
            return self
                .queue
                .push_back((from, Input::Answered(call, Err(CallError::Unreachable))));
        };
        if self.rng.random_ratio(1, 16) {
            to = self.rng.random_range(0..NODES);
        }
        let lie = self.lie(request);
        let is_lie = lie.is_some();
        match lie.map_or(Ok(request.clone()), |json| kind.read_request(&json)) {
            Ok(request) => {
                // A lie goes to all nodes. One of them is the node that was called.
                for host in (0..NODES).filter(|host| is_lie || *host == to) {
                    self.next_call += 1;
                    let peer_call = PeerCall(self.next_call);
                    if host == to {
                        self.hosts[to].asked.insert(
                            peer_call,
                            Asker {
                                host: from,
                                call,
                                kind,
                            },
                        );
                    }
                    self.survived.lies += u64::from(is_lie);
                    if !is_lie {
                        self.store_pushed(host, &request.body);
                    }
                    self.queue
                        .push_back((host, Input::Request(peer_call, request.clone())));
                }
            }
            Err(fault) => self.queue.push_back((
                from,
                Input::Answered(call, Err(CallError::Malformed(fault.to_string()))),
            )),
        }
    }

    /// Stores the blocks whose bytes come with a call, and keeps them until the next start.
    fn store_pushed(&mut self, number: usize, request: &Request) {
        let disk = &mut self.hosts[number].disk;
        for piece in request.pieces() {
            if piece.has_bytes {
                let size = piece.size;
                disk.guard(piece.hash);
                disk.queue_block(piece.hash, Bytes { seed: 0, size }, None);
            }
        }
    }

    fn answer(&mut self, from: usize, call: PeerCall, answer: Result<Envelope<Answer>, Refusal>) {
        let Some(Asker { host, call, kind }) = self.hosts[from].asked.remove(&call) else {
            return;
        };
        let received = match answer {
            Ok(answer) => {
                self.survived.believed += 1;
                let lie = self.lie(&answer);
                self.survived.lies += u64::from(lie.is_some());
                let received = lie.map_or(Ok(answer), |json| kind.read_answer(&json));
                received.map_err(|fault| CallError::Malformed(fault.to_string()))
            }
            Err(Refusal::Busy { .. }) => Err(CallError::Busy),
            Err(refusal) => Err(CallError::Refused(refusal.to_string())),
        };
        self.queue
            .push_back((host, Input::Answered(call, received)));
    }

    /// Changes every other message on its way. `None` leaves the message as it is.
    fn lie(&mut self, message: &impl serde::Serialize) -> Option<Vec<u8>> {
        if self.rng.random() {
            return None;
        }
        let mut message: Value = serde_json::to_value(message).ok()?;
        self.liar.change(&mut message, &mut self.rng);
        self.last = message.to_string();
        Some(self.last.clone().into_bytes())
    }

    fn fetch(&mut self, number: usize, fetch: Fetch) {
        let mut results = Vec::new();
        for want in fetch.wants {
            let comes = self.rng.random_ratio(1, 2);
            if comes {
                self.hosts[number].disk.queue_block(
                    want.hash,
                    Bytes {
                        seed: 0,
                        size: want.size,
                    },
                    None,
                );
            }
            results.push((
                want.hash,
                if comes {
                    Ok(())
                } else {
                    Err(FetchError::Absent)
                },
            ));
        }
        self.sync(number);
        self.queue
            .push_back((number, Input::Fetched(fetch.transfer, results)));
    }

    /// The core of a host has ended. Starts another one with another key, from what is on disk.
    fn restart(&mut self, number: usize) {
        let counters = self.hosts[number].core.counters();
        self.sync(number);
        self.queue.retain(|(host, _)| *host != number);
        let mut disk = std::mem::replace(&mut self.hosts[number].disk, Disk::new(None));
        disk.take_key();
        let now = self.time();
        let mut host = Host::start(number, disk, now, &mut self.rng);
        host.core.follow(counters);
        self.hosts[number] = host;
    }
}

impl Host {
    fn start(number: usize, mut disk: Disk, now: Now, rng: &mut ChaCha8Rng) -> Self {
        let mut key = PublicKey([0; 32]);
        let mut seed = [0; 32];
        rng.fill_bytes(&mut key.0);
        rng.fill_bytes(&mut seed);
        let (incarnation, members, contacts) = disk.open();
        let bootstraps = vec!["http://127.0.0.1:7700".to_owned()];
        let config = Config {
            bootstraps,
            retention: BRIEF,
            ..Config::new(CLUSTER, address(number))
        };
        match Node::new(
            config,
            Identity { key, incarnation },
            members,
            contacts,
            disk.view(),
            seed,
            now,
        ) {
            Ok(core) => Self {
                key,
                disk,
                core,
                asked: BTreeMap::new(),
            },
            Err(fault) => {
                panic!("a node cannot start from what lies have put on its disk: {fault}")
            }
        }
    }

    fn member(&self, number: usize) -> Member {
        Member {
            id: id(&self.key),
            address: address(number),
            incarnation: 1,
            state: MemberState::Alive,
            key: self.key,
            proof: None,
        }
    }
}
