//! Simulates a trusted host that sends false information about other members and about the data
//! that it has.
//!
//! 1. The host reports all members as failed and invents new ones. It sends records and log pages
//!    late, incompletely or not at all.
//! 2. It forges nothing that only a signature check could detect: it does not write or vote as
//!    another node, or change another node's address or incarnation number. [`super::forging`]
//!    covers those attacks.
//! 3. Once the host stops lying, the network must converge as usual: no acknowledged write is lost,
//!    all records and histories are equal, and all nodes see each other as alive.

use gossip_cdn_protocol::log::rpc::{Known, LogAnswer};
use gossip_cdn_protocol::model::item::Item;
use gossip_cdn_protocol::model::item::sketch::Cell;
use gossip_cdn_protocol::model::member::Suspicion;
use gossip_cdn_protocol::model::summary::Root;
use gossip_cdn_protocol::wire::{Answer, MAX_FRESH_MEMBERS, Request};
use gossip_cdn_protocol::{Member, MemberState, NodeId, PublicKey};
use rand::{Rng, RngExt};

use super::World;
use crate::faults::FaultKind;

/// Number of members that it invents in one message.
const INVENTED: usize = 8;

impl World {
    /// Whether a host has lied by now. If so, nodes may have heard things that no honest node sent.
    pub(super) fn has_liars(&self) -> bool {
        self.tally.count(FaultKind::Liar) > 0
    }

    /// Turns a request of a host into a lie, if the host lies to all or `attacks` the receiver.
    pub(super) fn lie_in_request(&mut self, number: usize, attacks: bool, request: &mut Request) {
        if !(attacks || self.hosts[number].slanders) || self.rng.random() {
            return;
        }
        match request {
            Request::Exchange(digest) => {
                (digest.root, digest.members) = (self.any_root(), self.rng.random())
            }
            Request::Members(list) => self.slander(&mut list.members),
            Request::Rumors(rumors) => {
                self.slander(&mut rumors.members);
                rumors.members.truncate(MAX_FRESH_MEMBERS);
                let accused = self.hosts.iter().map(|host| Suspicion {
                    id: host.id,
                    incarnation: host.announced,
                    by: self.hosts[number].id,
                });
                rumors.suspicions = accused.collect();
            }
            Request::Records(records) => records.give.clear(),
            Request::Cells(_)
            | Request::Partitions(_)
            | Request::Sketches(_)
            | Request::Items(_)
            | Request::Snapshot(_)
            | Request::Acks(_)
            | Request::Keeps(_)
            | Request::Handoff(_)
            | Request::Layout(_)
            | Request::Holds(_)
            | Request::Show(_)
            | Request::Grants(_)
            | Request::Probe(_)
            | Request::Callback(_)
            | Request::Push(_)
            | Request::Pin(_)
            | Request::Submit(_)
            | Request::Barrier(_)
            | Request::Garbage(_)
            | Request::Freeze(_)
            | Request::Log(_) => return,
        }
        self.acted(FaultKind::Liar);
    }

    /// Turns an answer of a host into a lie, if the host lies to all or `attacks` the receiver.
    pub(super) fn lie_in_answer(&mut self, number: usize, attacks: bool, answer: &mut Answer) {
        if !(attacks || self.hosts[number].slanders) || self.rng.random() {
            return;
        }
        match answer {
            Answer::Exchange(compared) => {
                compared.members = Some(self.rng.random());
                compared.root = compared.root.map(|_| self.any_root());
                compared.cells = self.any_cells(compared.cells.len());
            }
            Answer::Cells(cells) => cells.cells = self.any_cells(cells.cells.len()),
            Answer::Sketches(cells) => cells.cells = self.any_cells(cells.cells.len()),
            Answer::Partitions(partitions) => {
                partitions.roots = partitions.roots.iter().map(|_| self.any_root()).collect()
            }
            Answer::Items(items) => {
                items.items = (0..items.items.len())
                    .map(|_| Item::from_bits(self.rng.random()))
                    .collect();
                items.items.sort_unstable();
            }
            Answer::Records(records) => (records.give, records.seen) = (vec![], usize::MAX),
            Answer::Snapshot(page) => page.give.truncate(page.give.len() / 2),
            Answer::Members(list) => self.slander(&mut list.members),
            Answer::Probe(probed) => probed.alive = !probed.alive,
            Answer::Keeps(_) | Answer::Layout(_) => return,
            Answer::Holds(holds) => holds.holds = !holds.holds,
            Answer::Log(answer) => match &mut **answer {
                LogAnswer::Versions(Known { slot, .. }) => *slot += self.rng.random_range(1..1000),
                LogAnswer::Update(update) => update.items.truncate(update.items.len() / 2),
                announced @ LogAnswer::Report(_) => *announced = LogAnswer::Busy,
                LogAnswer::Vote(_)
                | LogAnswer::VoteAtReserve(_)
                | LogAnswer::Taken(_)
                | LogAnswer::Holdings(_)
                | LogAnswer::Link(_)
                | LogAnswer::Busy
                | LogAnswer::Elsewhere(_) => return,
            },
            Answer::Taken(_)
            | Answer::Grants(_)
            | Answer::Pin(_)
            | Answer::Submitted(_)
            | Answer::Barrier(_)
            | Answer::Garbage(_)
            | Answer::Frozen(_) => return,
        }
        self.acted(FaultKind::Liar);
    }

    /// Calls all members suspect, dead, gone or forgotten, and adds members that do not exist.
    fn slander(&mut self, members: &mut Vec<Member>) {
        let states = [
            MemberState::Suspect,
            MemberState::Dead,
            MemberState::Left,
            MemberState::Forgotten,
        ];
        members
            .iter_mut()
            .for_each(|member| member.state = states[self.rng.random_range(0..states.len())]);
        for _ in 0..INVENTED {
            let mut key = PublicKey([0; 32]);
            self.rng.fill_bytes(&mut key.0);
            let id = NodeId::from_public_key(&key.0);
            let address = format!("http://invented-{}:7700", self.rng.random_range(0..1000));
            members.push(Member {
                id,
                address,
                incarnation: 1,
                state: MemberState::Alive,
                key,
                proof: None,
            });
        }
    }

    fn any_root(&mut self) -> Root {
        Root {
            sum: self.rng.random(),
            count: self.rng.random_range(0..1000),
        }
    }

    fn any_cells(&mut self, count: usize) -> Vec<Cell> {
        (0..count)
            .map(|_| Cell {
                items: self.rng.random(),
                checks: self.rng.random(),
                count: self.rng.random(),
            })
            .collect()
    }
}
