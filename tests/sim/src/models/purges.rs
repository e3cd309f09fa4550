//! Simulates the purges of the HTTP cache, with the rules of [`gossip_cdn_protocol::model::owner::purge`].
//!
//! Four nodes cache three URLs. Messages take any time, overtake each other and get lost. Nodes
//! disagree about homes, miss more purges than a list holds, and lose their disks. The origin
//! changes a URL just before each purge of it.
//!
//! The invariant: a request that reaches a node after that node has learned of a purge gets nothing
//! older.

use std::collections::BTreeMap;

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::model::owner::purge::{
    PurgeMessage, PurgeNumber, PurgeTarget, Purges, WINDOW,
};
use gossip_cdn_protocol::planted::{self, Bug};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

const NODES: usize = 4;
const URLS: usize = 3;
const STEPS: u64 = 400;

/// The bugs that this simulation reveals.
pub const BUGS: [Bug; 4] = [
    Bug::PurgeDatedByEnd,
    Bug::PurgedFetchJoined,
    Bug::HomeNotNotified,
    Bug::PurgeGapIgnored,
];

/// Who waits for a response.
enum Waiter {
    /// A client, with the oldest version that it may get.
    Client(u64),
    /// The fetch of another node.
    Fetch(usize),
}

struct Fetch {
    node: usize,
    url: usize,
    begun: PurgeNumber,
    /// Whether it serves other nodes, and so goes to the origin.
    is_of_home: bool,
    waiters: Vec<Waiter>,
}

enum Event {
    /// A fetch reaches the origin.
    AtOrigin(usize),
    /// A fetch reaches that home, with its node's fingerprint.
    AtHome(usize, usize, u64),
    /// A fetch gets that version.
    Response(usize, u64),
    /// Purges reach a node.
    Purges(usize, PurgeMessage),
}

#[derive(Default)]
struct Cache {
    purges: Purges,
    /// The version and the number of each cached URL.
    entries: BTreeMap<usize, (u64, PurgeNumber)>,
}

struct Run {
    rng: ChaCha8Rng,
    caches: [Cache; NODES],
    origin: [u64; URLS],
    /// The running fetches, by their serial numbers.
    fetches: BTreeMap<usize, Fetch>,
    serial: usize,
    pending: Vec<Event>,
    /// The author, the stamp and the URL of each purge, and the version that it made necessary.
    issued: Vec<(NodeId, u64, usize, u64)>,
    responses: u64,
}

/// Runs one seed, perhaps with a bug. Returns how many responses clients got, or how the invariant
/// was broken.
pub fn simulate(seed: u64, bug: Option<Bug>) -> Result<u64, String> {
    planted::plant(bug);
    let (caches, origin, fetches, pending, issued) = Default::default();
    let mut run = Run {
        rng: ChaCha8Rng::seed_from_u64(seed),
        caches,
        origin,
        fetches,
        serial: 0,
        pending,
        issued,
        responses: 0,
    };
    let result = (1..=STEPS).try_for_each(|step| {
        run.step(step)
            .map_err(|why| format!("seed {seed}, step {step}: {why}"))
    });
    planted::plant(None);
    result.map(|()| run.responses)
}

fn id(node: usize) -> NodeId {
    NodeId(uuid::Uuid::from_u128(node as u128))
}

fn target(url: usize) -> PurgeTarget {
    PurgeTarget::url("example.org", &format!("/{url}"))
}

impl Run {
    fn step(&mut self, step: u64) -> Result<(), String> {
        let node = self.rng.random_range(0..NODES);
        let url = self.rng.random_range(0..URLS);
        match self.rng.random_range(0..200) {
            0..50 => {
                return self.request(node, url, Waiter::Client(self.oldest_allowed(node, url)));
            }
            50..64 => {
                self.origin[url] += 1;
                let stamp = self.purge(node, step, &[target(url)]);
                self.issued.push((id(node), stamp, url, self.origin[url]));
            }
            64..67 => drop(self.purge(node, step, &[target(URLS); WINDOW])),
            67..90 => {
                let to = self.rng.random_range(0..NODES);
                self.pending
                    .push(Event::Purges(to, self.exchange(node, to)));
            }
            90 => self.lose_disk(node),
            _ if self.pending.is_empty() => {}
            _ => {
                let event = self
                    .pending
                    .swap_remove(self.rng.random_range(0..self.pending.len()));
                return self.deliver(event);
            }
        }
        Ok(())
    }

    fn oldest_allowed(&self, node: usize, url: usize) -> u64 {
        let known = self.caches[node].purges.message(|_, _| false).stamps;
        let learned = self
            .issued
            .iter()
            .filter(|(author, stamp, of, _)| *of == url && known.get(author) >= Some(stamp));
        learned.map(|(.., version)| *version).max().unwrap_or(0)
    }

    fn purge(&mut self, node: usize, step: u64, targets: &[PurgeTarget]) -> u64 {
        let purges = &mut self.caches[node].purges;
        let list = purges.next(id(node), step * 1000, targets);
        purges.take(id(node), list).map_or(0, |list| list.last())
    }

    /// What the node `from` answers to the node `to`.
    fn exchange(&self, from: usize, to: usize) -> PurgeMessage {
        self.caches[from]
            .purges
            .answer(&self.caches[to].purges.message(|_, _| false).stamps)
    }

    /// The purges that the node had not passed on are lost with it, so no node is held to its old
    /// ones any more.
    fn lose_disk(&mut self, node: usize) {
        self.caches[node] = Cache::default();
        self.fetches.retain(|_, fetch| fetch.node != node);
        self.issued.retain(|(author, ..)| *author != id(node));
    }

    fn request(&mut self, node: usize, url: usize, waiter: Waiter) -> Result<(), String> {
        let Cache { purges, entries } = &self.caches[node];
        let is_of_home = matches!(waiter, Waiter::Fetch(_));
        if let Some((version, _)) = entries
            .get(&url)
            .filter(|(_, number)| !purges.cover(*number, &[target(url)]))
        {
            return self.respond(waiter, *version);
        }
        let is_same =
            |fetch: &Fetch| (fetch.node, fetch.url, fetch.is_of_home) == (node, url, is_of_home);
        if let Some(fetch) = self
            .fetches
            .values_mut()
            .find(|fetch| is_same(fetch) && purges.allow_sharing(fetch.begun, &[target(url)]))
        {
            fetch.waiters.push(waiter);
            return Ok(());
        }
        self.serial += 1;
        self.fetches.insert(
            self.serial,
            Fetch {
                node,
                url,
                begun: purges.number(),
                is_of_home,
                waiters: vec![waiter],
            },
        );
        let home = if self.rng.random_bool(0.8) {
            url
        } else {
            self.rng.random_range(0..NODES)
        };
        let is_direct = is_of_home || home == node;
        self.pending.push(if is_direct {
            Event::AtOrigin(self.serial)
        } else {
            Event::AtHome(self.serial, home, purges.fingerprint())
        });
        Ok(())
    }

    fn respond(&mut self, waiter: Waiter, version: u64) -> Result<(), String> {
        match waiter {
            Waiter::Client(oldest) if version < oldest => {
                return Err(format!(
                    "a client got version {version} after the purge for {oldest}"
                ));
            }
            Waiter::Client(_) => self.responses += 1,
            Waiter::Fetch(serial) => self.pending.push(Event::Response(serial, version)),
        }
        Ok(())
    }

    fn deliver(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::AtOrigin(serial) => self.pending.extend(
                self.fetches
                    .get(&serial)
                    .map(|fetch| Event::Response(serial, self.origin[fetch.url])),
            ),
            Event::AtHome(serial, home, fingerprint) => {
                let Some(&Fetch { node, url, .. }) = self.fetches.get(&serial) else {
                    return Ok(());
                };
                if self.caches[home].purges.may_be_behind(fingerprint) {
                    // If the exchange fails, the node asks the origin itself.
                    let next = if self.rng.random_bool(0.3) {
                        Event::AtOrigin(serial)
                    } else {
                        Event::Purges(home, self.exchange(node, home))
                    };
                    let has_failed = matches!(next, Event::AtOrigin(_));
                    self.deliver(next)?;
                    if has_failed {
                        return Ok(());
                    }
                }
                self.request(home, url, Waiter::Fetch(serial))?;
            }
            Event::Response(serial, version) => {
                let Some(Fetch {
                    node,
                    url,
                    begun,
                    waiters,
                    ..
                }) = self.fetches.remove(&serial)
                else {
                    return Ok(());
                };
                let cache = &mut self.caches[node];
                cache
                    .entries
                    .insert(url, (version, cache.purges.number_of_response(begun)));
                waiters
                    .into_iter()
                    .try_for_each(|waiter| self.respond(waiter, version))?;
            }
            Event::Purges(to, message) => message
                .lists
                .into_iter()
                .for_each(|(author, list)| drop(self.caches[to].purges.take(author, list))),
        }
        Ok(())
    }
}
