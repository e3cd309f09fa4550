//! A test harness that runs replicas with random network and disk faults.

use rand::{RngExt, SeedableRng};

use super::super::*;
use crate::log::epoch::MAX_VOTERS;
use crate::log::memory::MemoryLog;
use crate::log::ordered::Batch;
use crate::model::fixture::horizon;
use crate::model::fixture::node;

#[derive(Debug)]
pub(super) enum Parcel {
    Call {
        from: usize,
        to: usize,
        number: u64,
        call: LogCall,
        purpose: LogPurpose,
    },
    Answer {
        from: usize,
        to: usize,
        answer: Option<LogAnswer>,
        purpose: LogPurpose,
    },
    /// What an exchange shows `to` about the log of `from`.
    Meeting {
        from: usize,
        to: usize,
        fingerprint: Option<u64>,
        head: Option<Head>,
    },
}

#[derive(Debug, Default)]
pub(super) struct Disk(pub(super) MemoryLog);

pub(super) struct Host {
    pub(super) replica: Option<Replica>,
    pub(super) disk: Disk,
    pub(super) unsynced: VecDeque<Vec<LogChange>>,
    /// Calls without an answer yet: the calling host, and what the call is about.
    open: BTreeMap<u64, (usize, LogPurpose)>,
    pub(super) accepted: BTreeSet<MessageId>,
}

/// All nodes are believed alive, except those that are down.
pub(super) struct View {
    me: usize,
    up: Vec<bool>,
}

impl Network for View {
    fn is_live(&self, id: NodeId) -> bool {
        self.up[place_of(id)]
    }

    fn vacated_after(&self, _: NodeId) -> Option<Duration> {
        None
    }

    fn has_met(&self, _: NodeId) -> bool {
        true
    }

    fn few(&self, n: usize, rng: &mut ChaCha8Rng) -> Vec<NodeId> {
        let mut others: Vec<usize> = (0..self.up.len())
            .filter(|other| *other != self.me && self.up[*other])
            .collect();
        rand::seq::SliceRandom::shuffle(&mut others[..], rng);
        others.into_iter().take(n).map(id).collect()
    }

    fn all(&self, most: usize) -> Option<Vec<NodeId>> {
        let others: Vec<NodeId> = (0..self.up.len())
            .filter(|other| *other != self.me && self.up[*other])
            .map(id)
            .collect();
        Some(others).filter(|others| others.len() <= most)
    }

    fn next(&self, n: usize) -> Vec<NodeId> {
        (1..=n)
            .map(|step| (self.me + step) % self.up.len())
            .filter(|other| *other != self.me && self.up[*other])
            .map(id)
            .collect()
    }
}

pub(super) fn id(place: usize) -> NodeId {
    node(u8::try_from(place).expect("few"))
}

pub(super) fn place_of(node: NodeId) -> usize {
    (0..64)
        .find(|place| id(*place) == node)
        .expect("one of them")
}

pub(super) struct Net {
    pub(super) rng: ChaCha8Rng,
    pub(super) now: Instant,
    pub(super) hosts: Vec<Host>,
    pub(super) parcels: Vec<Parcel>,
    next: u64,
    pub(super) loses: u32,
    /// Which side of a cut each host is on.
    pub(super) sides: Vec<u8>,
}

impl Net {
    pub(super) fn new(seed: u64, count: usize) -> Self {
        let host = || Host {
            replica: None,
            disk: Disk::default(),
            unsynced: VecDeque::new(),
            open: BTreeMap::new(),
            accepted: BTreeSet::new(),
        };
        let hosts = (0..count).map(|_| host()).collect();
        let rng = ChaCha8Rng::seed_from_u64(seed);
        let mut net = Self {
            rng,
            now: Instant(0),
            hosts,
            parcels: vec![],
            next: 0,
            loses: 0,
            sides: vec![0; count],
        };
        (0..count).for_each(|place| net.start(place));
        net
    }

    /// Adds another host, with another id. Returns its place.
    pub(super) fn add(&mut self, disk: Disk) -> usize {
        self.hosts.push(Host {
            replica: None,
            disk,
            unsynced: VecDeque::new(),
            open: BTreeMap::new(),
            accepted: BTreeSet::new(),
        });
        self.sides.push(0);
        self.hosts.len() - 1
    }

    /// The node of a host takes another key: a new place starts with its disk. Returns that place.
    pub(super) fn take_key(&mut self, place: usize) -> usize {
        self.crash(place);
        let disk = Disk(self.hosts[place].disk.0.clone());
        let is = self.add(disk);
        self.start(is);
        is
    }

    pub(super) fn replica(&self, place: usize) -> &Replica {
        self.hosts[place].replica.as_ref().expect("it runs")
    }

    pub(super) fn start(&mut self, place: usize) {
        let host = &mut self.hosts[place];
        host.replica =
            Some(Replica::new(id(place), MAX_VOTERS, &host.disk.0, self.now).expect("opens"));
        host.check();
    }

    pub(super) fn crash(&mut self, place: usize) {
        let kept = self.rng.random_range(0..=self.hosts[place].unsynced.len());
        (0..kept).for_each(|_| self.sync(place, false));
        let host = &mut self.hosts[place];
        host.replica = None;
        host.unsynced.clear();
        for (_, (asker, purpose)) in std::mem::take(&mut host.open) {
            self.parcels.push(Parcel::Answer {
                from: place,
                to: asker,
                answer: None,
                purpose,
            });
        }
    }

    pub(super) fn with<T>(
        &mut self,
        place: usize,
        act: impl FnOnce(&mut Replica, &mut World<'_>, &mut Vec<Effect>) -> T,
    ) -> Option<T> {
        let view = View {
            me: place,
            up: self
                .hosts
                .iter()
                .map(|host| host.replica.is_some())
                .collect(),
        };
        let mut rng = ChaCha8Rng::seed_from_u64(self.rng.random());
        let now = Now {
            instant: self.now,
            wall: crate::model::time::WallTime(self.now.0 / 1000),
        };
        let host = &mut self.hosts[place];
        let replica = host.replica.as_mut()?;
        let mut out = Vec::new();
        let result = act(
            replica,
            &mut World {
                now,
                rng: &mut rng,
                network: &view,
                store: &host.disk.0,
            },
            &mut out,
        );
        replica.check();
        out.into_iter()
            .for_each(|effect| self.perform(place, effect));
        Some(result)
    }

    fn perform(&mut self, from: usize, effect: Effect) {
        match effect {
            Effect::Persist(changes) => self.hosts[from].unsynced.push_back(changes),
            Effect::Call(to, call, purpose) => {
                let json = serde_json::to_vec(&call).expect("serialises");
                let call: LogCall = serde_json::from_slice(&json).expect("reads back");
                assert_eq!(
                    call.ask.validate(horizon()),
                    Ok(()),
                    "what is said is valid"
                );
                self.next += 1;
                self.parcels.push(Parcel::Call {
                    from,
                    to: place_of(to),
                    number: self.next,
                    call,
                    purpose,
                });
            }
            Effect::Answer(call, answer) => {
                if let Some((to, purpose)) = self.hosts[from].open.remove(&call.0) {
                    let json = serde_json::to_vec(&answer).expect("serialises");
                    let answer: LogAnswer = serde_json::from_slice(&json).expect("reads back");
                    assert_eq!(
                        answer.validate(horizon()),
                        Ok(()),
                        "what is answered is valid"
                    );
                    self.parcels.push(Parcel::Answer {
                        from,
                        to,
                        answer: Some(answer),
                        purpose,
                    });
                }
            }
            Effect::Accepted(id) => {
                assert!(
                    LogStore::message(&self.hosts[from].disk.0, id)
                        .expect("reads")
                        .is_some(),
                    "accepted is durable"
                );
                self.hosts[from].accepted.insert(id);
            }
            Effect::Ordered(id, order) => {
                let is_it = |batch: &Batch| batch.messages().any(|message| message.id == id);
                let holds = |host: &&Host| {
                    let decided = host.disk.0.slots(order.slot, 1).expect("reads");
                    let accepted = host.disk.0.remembered().expect("reads").accepted;
                    decided
                        .iter()
                        .map(|(_, batch)| batch)
                        .chain(accepted.get(&order.slot).map(|accepted| &accepted.batch))
                        .any(is_it)
                };
                let holders = self.hosts.iter().filter(holds).count();
                let voters = self.replica(from).epoch().voters.len();
                // The batch itself may have added or removed a voter.
                assert!(
                    2 * holders > voters - 1,
                    "{id} is said to be ordered, and {holders} of {voters} have it"
                );
            }
            Effect::Delivered(place) => {
                let found = self.hosts[from].disk.0.place(place.id).expect("reads");
                assert_eq!(found, Some(place), "delivered is durable");
            }
            Effect::Forked(fork) => panic!("honest nodes report {fork:?}"),
            Effect::Joined(_) | Effect::Apart(..) | Effect::Renamed(_) => {}
        }
    }

    /// The oldest persist of a host reaches its disk.
    pub(super) fn sync(&mut self, place: usize, report: bool) {
        let Some(changes) = self.hosts[place].unsynced.pop_front() else {
            return;
        };
        changes
            .into_iter()
            .for_each(|change| self.hosts[place].disk.0.apply(change));
        if report {
            self.with(place, |replica, world, out| {
                replica.on_persisted(world, 1, out).expect("reads")
            });
        }
    }

    pub(super) fn say(&mut self, place: usize, channel: Channel) -> Option<MessageId> {
        let body = Body::of(vec![b'x']);
        self.with(place, |replica, world, out| {
            replica
                .on_local(world, channel, "text/plain".into(), body, out)
                .ok()
        })?
    }

    pub(super) fn deliver(&mut self, parcel: Parcel) {
        match parcel {
            Parcel::Call {
                from,
                to,
                number,
                call,
                purpose,
            } => {
                if self.hosts[to].replica.is_none() {
                    self.parcels.push(Parcel::Answer {
                        from: to,
                        to: from,
                        answer: None,
                        purpose,
                    });
                    return;
                }
                self.hosts[to].open.insert(number, (from, purpose));
                self.with(to, |replica, world, out| {
                    replica
                        .on_call(world, id(from), PeerCall(number), call, out)
                        .expect("reads")
                });
            }
            Parcel::Answer {
                from,
                to,
                answer,
                purpose,
            } => {
                self.with(to, |replica, world, out| {
                    replica.on_answer(world, id(from), purpose, answer, out)
                });
            }
            Parcel::Meeting {
                from,
                to,
                fingerprint,
                head,
            } => {
                self.with(to, |replica, world, out| match head {
                    Some(head) if fingerprint != replica.fingerprint() => {
                        replica.on_differ(world, id(from), head, out)
                    }
                    Some(_) | None => replica.on_equal(id(from)),
                });
            }
        }
    }

    /// Loses a parcel. If a caller waits for it, the caller hears that there is no answer.
    fn lose(&mut self, parcel: Parcel) {
        match parcel {
            Parcel::Call {
                from, to, purpose, ..
            } => self.parcels.push(Parcel::Answer {
                from: to,
                to: from,
                answer: None,
                purpose,
            }),
            Parcel::Answer {
                from,
                to,
                purpose,
                answer: Some(_),
            } => self.parcels.push(Parcel::Answer {
                from,
                to,
                answer: None,
                purpose,
            }),
            Parcel::Answer { answer: None, .. } => self.deliver(parcel),
            Parcel::Meeting { .. } => {}
        }
    }

    fn is_cut(&self, parcel: &Parcel) -> bool {
        let (Parcel::Call { from, to, .. }
        | Parcel::Answer { from, to, .. }
        | Parcel::Meeting { from, to, .. }) = parcel;
        self.sides[*from] != self.sides[*to]
    }

    /// Makes something random happen.
    pub(super) fn step(&mut self) {
        let place = self.rng.random_range(0..self.hosts.len());
        match self.rng.random_range(0..20) {
            0..11 if !self.parcels.is_empty() => {
                let parcel = self.rng.random_range(0..self.parcels.len());
                let parcel = self.parcels.swap_remove(parcel);
                if self.is_cut(&parcel) || self.rng.random_ratio(self.loses, 100) {
                    self.lose(parcel)
                } else {
                    self.deliver(parcel)
                }
            }
            11..18 => self.sync(place, true),
            18 => {
                let from = place;
                let to = self.rng.random_range(0..self.hosts.len());
                let shown = self.hosts[from]
                    .replica
                    .as_ref()
                    .map(|replica| (replica.fingerprint(), replica.head()));
                if let Some((fingerprint, head)) = shown.filter(|_| from != to) {
                    self.parcels.push(Parcel::Meeting {
                        from,
                        to,
                        fingerprint,
                        head,
                    });
                }
            }
            _ => {
                self.now = self.now + Duration::from_millis(self.rng.random_range(1..100));
                let now = self.now;
                for place in 0..self.hosts.len() {
                    let mut met = 0;
                    while self.hosts[place]
                        .replica
                        .as_ref()
                        .is_some_and(|replica| replica.deadline().is_some_and(|at| at <= now))
                    {
                        self.with(place, |replica, world, out| replica.on_deadline(world, out));
                        met += 1;
                        assert!(
                            met < 4,
                            "a deadline that was met is over: {:#?}",
                            self.hosts[place].replica
                        );
                    }
                }
            }
        }
    }

    /// Checks causal order and one common order, on every disk.
    pub(super) fn check(&self) {
        let ordered = |host: &Host| -> Vec<(MessageId, u64)> {
            host.disk
                .0
                .delivered()
                .filter_map(|(place, _)| Some((place.id, place.order?.slot)))
                .collect()
        };
        let common = self
            .hosts
            .iter()
            .map(ordered)
            .max_by_key(Vec::len)
            .expect("some");
        for host in &self.hosts {
            let mut before = BTreeSet::new();
            let mut number = 0;
            for (place, message) in host.disk.0.delivered() {
                assert!(before.insert(place.id), "delivered once");
                assert!(
                    message.frontier.newest.iter().all(|id| before.contains(id)),
                    "after what came before it"
                );
                if let Some(at) = place.order {
                    assert_eq!(
                        common.get(number),
                        Some(&(place.id, at.slot)),
                        "one common order"
                    );
                    number += 1;
                    assert_eq!(at.number, number as u64);
                }
                let next = common.get(number).map(|(_, slot)| *slot);
                assert!(
                    next.is_none_or(|next| next > message.frontier.slot),
                    "and after its slot"
                );
            }
        }
    }

    pub(super) fn histories(&self) -> Vec<BTreeSet<MessageId>> {
        self.hosts
            .iter()
            .map(|host| host.disk.0.delivered().map(|(place, _)| place.id).collect())
            .collect()
    }

    pub(super) fn voters(&self, place: usize) -> usize {
        self.hosts[place]
            .replica
            .as_ref()
            .map_or(0, |replica| replica.epoch().voters.len())
    }

    /// Runs until `holds` is true.
    pub(super) fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        for _ in 0..60_000 {
            for _ in 0..10 {
                self.step();
            }
            if holds(self) {
                return self.check();
            }
        }
        let states: Vec<String> = self
            .hosts
            .iter()
            .map(|host| format!("{:#?}", host.replica))
            .collect();
        panic!("not within 600,000 steps: {what}\n{}", states.join("\n"));
    }
}

impl Host {
    fn check(&self) {
        self.replica.iter().for_each(Replica::check);
    }
}

pub(super) fn founded(seed: u64, count: usize) -> Net {
    let mut net = Net::new(seed, count);
    net.with(0, |replica, world, out| {
        replica.found(world, Instant(0), true, out)
    });
    net.until("all vote", |net| {
        (0..count).all(|place| net.voters(place) == count.min(MAX_VOTERS))
    });
    net
}
