//! Simulates and checks replica placement, where only some nodes store each block.
//!
//! 1. When a node hands off a replica, N other disks must hold the intact block and every live
//!    version that refers to it. N is the lowest `copies` setting so far. If there is a hostile
//!    guest, N is one less, but at least 1. Copies that were corrupted after the node asked its
//!    peers for confirmation are subtracted from N. The rule does not apply if a disk was restored
//!    from a backup in that time.
//! 2. After the network has converged, every block has N replicas, or exactly the shards of its
//!    code.
//!
//! Shards count as the replicas that would survive as many losses, and a code as the setting that
//! would.
//!
//! In a **fickle** world, node capacities change several times per second, and nodes receive false
//! capacities and replica counts. Nodes then rarely agree on placement, so only the handoff rule
//! prevents data loss.

mod shards;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
use std::time::Duration;

use gossip_cdn_protocol::io::Scan;
use gossip_cdn_protocol::io::{Inquirer, Reply, Standing};
use gossip_cdn_protocol::log::message::Channel;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::model::layout::{
    CopyCount, Layout, LayoutChange, NetworkSettings, PlacementConfig, SettingsChange,
};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::wire::{Answer, Kind, MAX_COUNTED, Request};
use gossip_cdn_protocol::{BlobId, Command, ContentHash, Input, Store};
use rand::RngExt;

use super::{Event, Host, SECOND, Unsynced, World};
use crate::client::ClientRequest;
use crate::disk::HandedOff;
use crate::disk::shards::fatal_losses;
use crate::transcript;

/// A seed with placement has this fraction of the seconds and of the writes of another.
const SHORTER: u64 = 3;
/// So many blobs are there from the start.
const EARLY: u64 = 8;

/// What the world knows about placement.
#[derive(Debug, Default)]
pub(super) struct Placed {
    /// The least number of copies that an operator has set.
    least: Option<usize>,
    is_fickle: bool,
    /// An operator has set all copies at some time.
    had_all: bool,
    /// The hosts are in so many zones, in turn; in none if this is 0.
    zones: usize,
    /// When each host last asked whether it may leave.
    asked: BTreeMap<usize, u64>,
    /// When a copy rotted, or a whole disk was put back.
    losses: Vec<(u64, Option<ContentHash>)>,
    handed_off: u64,
    /// The host whose encoder computes wrong shards.
    faulty_encoder: Option<usize>,
    /// The shards that hosts have copied, and those that were computed for them.
    shards_fetched: [u64; 2],
}

impl Placed {
    pub(super) fn is_on(&self) -> bool {
        self.least.is_some()
    }

    pub(super) fn config(&self, host: usize) -> PlacementConfig {
        PlacementConfig {
            copies: None,
            zone: host.checked_rem(self.zones).map(|zone| format!("z{zone}")),
            repair_rate: 16 << 20,
        }
    }

    pub(super) fn on_loss(&mut self, now: u64, hash: Option<ContentHash>) {
        self.losses.push((now, hash));
    }

    /// How many copies of a block may have been lost with a disk since then, or have rotted at
    /// any time.
    pub(super) fn losses_of(&self, hash: ContentHash, since: u64) -> usize {
        self.losses
            .iter()
            .filter(|(at, lost)| lost.map_or(*at >= since, |lost| lost == hash))
            .count()
    }
}

impl World {
    /// In every fourth seed, the hosts are in two or three zones.
    fn draw_zones(&mut self, hosts: usize) {
        self.placed.zones = if self.rng.random_ratio(1, 4) {
            2 + hosts % 2
        } else {
            0
        };
    }

    /// Puts the hosts that start from now on into so many zones, in turn.
    pub fn spread_over_zones(&mut self, zones: usize) {
        self.placed.zones = zones;
    }

    /// The pieces of a block that each host keeps durably, whether a record names it or not.
    pub fn kept_pieces(&self, hash: ContentHash) -> Vec<Vec<Piece>> {
        let platters = self.hosts.iter().map(|host| host.disk.platter());
        platters.map(|platter| platter.kept_pieces(hash)).collect()
    }

    /// Four hosts in three zones lose each zone in turn, and must go on ordering writes.
    pub(crate) fn lose_each_zone(&mut self) {
        self.spread_over_zones(3);
        self.founds(0);
        self.acquainted(4);
        self.run_for(Duration::from_secs(5));
        self.set_copies(0, 3, 3600);
        for (zone, survivor) in [(&[0, 3][..], 1), (&[1], 2), (&[2], 3)] {
            self.run_for(Duration::from_secs(30));
            zone.iter()
                .for_each(|host| self.crash(*host, Unsynced::KeepAll));
            let call = self.say(survivor, Channel::Ordered, Some(Duration::from_secs(20)));
            self.run_for(Duration::from_secs(25));
            let reply = call.and_then(|call| self.reply(call));
            let is_ordered =
                matches!(reply, Some(Reply::Say(Ok(said))) if said.standing != Standing::Pending);
            self.checker.require(is_ordered, || {
                format!("no majority is left without the zone of the hosts {zone:?}")
            });
            zone.iter().for_each(|host| self.start(*host));
        }
    }

    /// An operator sets the copies, 0 for all, the seconds of `away`, and no code.
    pub fn set_copies(&mut self, host: usize, copies: u8, away: u32) {
        let copies = NonZeroU8::new(copies).map_or(CopyCount::All, CopyCount::Of);
        self.placed.had_all |= copies == CopyCount::All;
        self.placed.least = self.placed.least.into_iter().chain(copies.number()).min();
        let change = SettingsChange {
            copies: Some(copies),
            away: Some(away),
            code: Some(None),
        };
        self.ask(host, Command::Layout(LayoutChange::Settings(change)));
    }

    /// An operator saves the settings again if only guests have the latest ones, because no node
    /// takes them from a guest. The later change wins, so this takes effect only when the nodes'
    /// time has passed that of the lost one.
    pub(super) fn repeat_lost_settings(&mut self) {
        for _ in 0..10 {
            let latest = |of_founder: bool| {
                let hosts = self
                    .honest()
                    .filter(|host| (host.owner() == OwnerId::FOUNDER) == of_founder);
                hosts
                    .filter_map(|host| {
                        Some((host.core.as_ref()?.placement().settings, host.number))
                    })
                    .max()
            };
            let Some(((_, host), (lost, _))) = latest(true)
                .zip(latest(false))
                .filter(|(ours, theirs)| theirs.0 > ours.0)
            else {
                return;
            };
            let change = SettingsChange {
                copies: Some(lost.copies),
                away: Some(lost.away),
                code: None,
            };
            self.ask(host, Command::Layout(LayoutChange::Settings(change)));
            self.run_until(self.now + 60 * SECOND);
        }
    }

    /// An operator begins or ends the draining of a host.
    pub fn drain(&mut self, host: usize, draining: bool) {
        self.ask(host, Command::Layout(LayoutChange::Drain(draining)));
    }

    /// Sets the bytes that a host gives to blocks.
    pub fn give(&self, host: usize, space: u64) {
        self.hosts[host].disk.give(Some(space));
    }

    /// The running hosts that keep the winner of a blob.
    pub fn keeping(&self, blob: BlobId) -> Vec<usize> {
        let hash = |host| Some(self.record(host, blob).winner()?.content.payload()?.hash);
        (0..self.hosts.len())
            .filter(|host| {
                hash(*host).is_some_and(|hash| self.hosts[*host].disk.platter().keeps(hash))
            })
            .collect()
    }

    /// How many copies nodes have handed off.
    pub fn handed_off(&self) -> u64 {
        self.placed.handed_off
    }

    /// Runs a seed from its beginning to its end.
    pub(crate) fn swarm_with_placement(&mut self) {
        let count = self
            .settings
            .nodes
            .unwrap_or_else(|| self.rng.random_range(4..7) + usize::from(self.settings.owners));
        self.settings.seconds /= SHORTER;
        let end = self.settings.seconds.max(4) * SECOND;
        self.placed.is_fickle = self.rng.random();
        self.draw_zones(count);
        self.careless = self.rng.random_ratio(1, 4);
        for _ in 0..count {
            let host = self.add();
            self.skew(host);
        }
        if self.settings.owners {
            self.divide_by_dice(end);
        }
        // Conditional writes need a log, which takes much of the time of a seed.
        if !self.careless && self.rng.random_ratio(1, 3) {
            self.founds(0);
        }
        (0..count).for_each(|host| self.start_process(host));
        self.set_copies_by_dice(0, 1);
        let size = if self.settings.shards { 300_000 } else { 1000 };
        (0..EARLY).for_each(|n| _ = self.write(0, ClientRequest::put(None, u64::MAX - n, size)));
        for _ in 0..self.settings.writes / SHORTER {
            let at = self.rng.random_range(SECOND..end);
            self.at(at, Event::Write);
        }
        self.at(2 * SECOND, Event::Stir);
        self.at(3 * SECOND, Event::Trouble);
        self.run_until(end);
        self.heal();
        self.relieve_placement();
        self.come_to_rest(self.hosts.len());
    }

    /// Turns placement on in a seed of strong buckets, whose first host runs.
    pub(super) fn begin_placement(&mut self) {
        self.placed.is_fickle = self.rng.random();
        self.draw_zones(self.hosts.len());
        self.checker.was_short = true;
        self.set_copies_by_dice(0, 1);
        self.at(2 * SECOND, Event::Stir);
    }

    /// Gives the hosts their space back. One may stay full or drained, unless the others need it.
    pub(super) fn relieve_placement(&mut self) {
        let spares_one = !self.placed.is_fickle
            && !self.settings.owners
            && !self.placed.had_all
            && !self.settings.strong
            && !self.settings.shards;
        for host in (usize::from(spares_one)..self.hosts.len())
            .filter(|_| self.placed.is_on())
            .collect::<Vec<_>>()
        {
            self.hosts[host].disk.give(None);
            if self.placed.is_fickle || self.is_drained(host) {
                self.drain(host, false);
            }
        }
    }

    fn is_drained(&self, host: usize) -> bool {
        let host = &self.hosts[host];
        let candidates = host
            .core
            .iter()
            .flat_map(|core| core.placement().candidates);
        candidates
            .filter(|candidate| candidate.id == host.id)
            .all(|candidate| candidate.offer.draining)
    }

    fn set_copies_by_dice(&mut self, host: usize, least: u8) {
        // The checks expect what the weakest setting so far has promised.
        let least = if self.settings.shards && (least > 0 || self.rng.random()) {
            3
        } else {
            least
        };
        let copies = self.rng.random_range(least..4);
        let away = self.rng.random_range(0..10);
        self.set_copies(host, copies, away);
    }

    /// Does something that moves copies, and schedules the next.
    pub(super) fn stir(&mut self) {
        if self.healing {
            return;
        }
        let next = self.now
            + self.rng.random_range(
                0..if self.placed.is_fickle {
                    SECOND / 4
                } else {
                    SECOND
                },
            );
        self.at(next, Event::Stir);
        let host = self.rng.random_range(0..self.hosts.len());
        let other = self.rng.random_range(0..self.hosts.len());
        if self.settings.shards {
            self.stir_code(host);
        }
        match self.rng.random_range(0..100) {
            0 => self.set_copies_by_dice(host, 0),
            1..4 if !self.settings.owners => self.rot_by_dice(host),
            4..12 => [host, other]
                .into_iter()
                .for_each(|host| self.drain(host, true)),
            12..40 if self.is_drained(host) => self.drain(host, false),
            40..55 => self.hosts[host].disk.evict(),
            55..70 => {
                let missing = self.hosts[host].disk.lacks(ContentHash(self.rng.random()));
                missing.and_then(|missing| self.ask(host, Command::Want(missing)));
            }
            _ => self.hosts[host]
                .disk
                .give(Some(3 << self.rng.random_range(17..36))),
        }
    }

    /// A host reads copies for a peer. That takes about as long as an fsync.
    pub(super) fn inspect(&mut self, number: usize, call: Inquirer, mut hashes: Vec<ContentHash>) {
        hashes.iter().for_each(|hash| self.look_at(number, *hash));
        let shards = self.read_shards(number, |file| hashes.contains(&file));
        hashes
            .retain(|hash| shards.contains(hash) || self.hosts[number].disk.bytes(*hash).is_some());
        if matches!(call, Inquirer::Own(_)) {
            self.placed.asked.insert(number, self.now);
        }
        let at = self.now + self.fsync(number);
        self.at(
            at,
            Event::Input(
                self.hosts[number].this_generation(),
                Box::new(Input::Inspected(call, hashes)),
            ),
        );
    }

    /// A host computes sketches beside its core, which takes about as long as an fsync.
    pub(super) fn scan(&mut self, number: usize, scan: Box<Scan>) {
        let cells = scan.run(&self.hosts[number].disk.view());
        let at = self.now + self.fsync(number);
        let generation = self.hosts[number].this_generation();
        self.at(
            at,
            Event::Input(generation, Box::new(Input::Scanned(scan, cells))),
        );
    }

    /// Notes a host's question. The hostile guest sets one copy, and takes the space of all others
    /// away.
    pub(super) fn watch_placement(&mut self, number: usize, attacks: bool, request: &mut Request) {
        if matches!(request, Request::Handoff(_)) {
            self.placed.asked.insert(number, self.now);
        }
        if let (Request::Layout(layout), true) = (request, attacks) {
            layout.settings = Some(NetworkSettings {
                serial: 1 << 47,
                copies: CopyCount::Of(NonZeroU8::MIN),
                away: 0,
                code: None,
            });
            let honest = layout
                .offers
                .iter_mut()
                .filter(|(id, _)| !self.is_hostile(**id));
            honest.for_each(|(_, offer)| (offer.serial, offer.space) = (offer.serial + 1, 0));
        }
    }

    /// The hostile guest says that it keeps everything. So does every other replica count in a
    /// fickle world.
    pub(super) fn boast(&mut self, number: usize, kind: Kind, attacks: bool, answer: &mut Answer) {
        if let Answer::Keeps(keeps) = answer
            && (attacks
                || kind == Kind::Keeps
                    && self.placed.is_fickle
                    && !self.healing
                    && self.rng.random())
        {
            keeps.hashes = self.hosts[number]
                .disk
                .view()
                .referenced(None, MAX_COUNTED)
                .into_iter()
                .flatten()
                .collect();
            self.boast_of_shards(number, keeps);
        }
    }

    /// In a fickle world a host hears that all others have a middling space.
    pub(super) fn distort(&self, number: usize, layout: &mut Layout) {
        if self.placed.is_fickle && !self.healing {
            layout.offers.remove(&self.hosts[number].id);
            layout
                .offers
                .values_mut()
                .for_each(|offer| (offer.space, offer.draining) = (1 << 29, false));
        }
    }

    /// The copies on honest hosts that a setting promises.
    fn promised(&self, copies: usize) -> usize {
        (copies - usize::from(self.forger.is_some())).max(1)
    }

    /// How many of so many copies must stay on honest hosts, whatever an operator has set so far.
    pub(super) fn honest_copies(&self, copies: usize) -> usize {
        self.promised(copies.min(self.placed.least.unwrap_or(usize::MAX)))
    }

    /// Checks rule 1.
    pub(super) fn check_handoff(
        &mut self,
        number: usize,
        &HandedOff {
            hash,
            piece,
            ref naming,
        }: &HandedOff,
    ) {
        self.note(
            Some(number),
            format_args!("hands off {piece:?} of {}", transcript::hash(hash)),
        );
        self.placed.handed_off += 1;
        self.checker.on_handed_off(
            number,
            naming.iter().map(|(key, version)| (key.blob, version.id())),
        );
        let asked = self.placed.asked.get(&number).copied().unwrap_or(self.now);
        let lost = |what| {
            self.placed
                .losses
                .iter()
                .filter(|(at, lost)| *at >= asked && *lost == what)
                .count()
        };
        // A host may give up a shard for a whole copy of its own, because no loss takes only one of
        // them.
        let is_replaced = piece != Piece::Whole
            && (self.hosts[number].disk.platter().keeps(hash) || lost(Some(hash)) > 0);
        if lost(None) > 0 || self.hosts[number].is_hostile() || is_replaced {
            return;
        }
        let due = self
            .promised(self.placed.least.unwrap_or(usize::MAX))
            .saturating_sub(lost(Some(hash)));
        for (key, version) in naming {
            let is_covered = self.hosts.iter().any(|host| {
                host.disk
                    .record(*key)
                    .versions()
                    .iter()
                    .any(|other| other.dominates(version))
            });
            let naming = self
                .honest()
                .filter(|host| host.disk.record(*key).covers(version));
            let left = fatal_losses(naming.map(|host| host.disk.platter().kept_pieces(hash)));
            self.checker.require(is_covered || left >= due, || {
                format!("n{number} hands off {hash}, and leaves {left} of {due} copies")
            });
        }
    }

    /// Why rule 2 does not hold yet. `here` are the blocks that some disk has.
    pub(super) fn placement_gap(
        &self,
        running: &[&Host],
        here: &BTreeSet<ContentHash>,
    ) -> Option<String> {
        self.placed.least?;
        let states: Vec<_> = running
            .iter()
            .filter_map(|host| Some(host.core.as_ref()?.placement()))
            .collect();
        let first = states.first()?;
        if states.iter().any(|state| state.settings != first.settings) {
            return Some("the settings differ".into());
        }
        let due = first
            .settings
            .copies
            .number()
            .map_or(running.len(), |copies| {
                self.promised(copies).min(running.len())
            });
        // A copy too many may stay where a node is full, or where a guest lies.
        let is_exact = self.forger.is_none()
            && first
                .candidates
                .iter()
                .all(|candidate| candidate.offer.room > 1 << 20);
        let most = first
            .settings
            .copies
            .number()
            .filter(|_| is_exact)
            .unwrap_or(usize::MAX);
        here.iter().find_map(|hash| {
            if let Some(code) = shards::code_of(running[0], first.settings, *hash) {
                return self.shard_gap(running, *hash, code, &first.candidates);
            }
            if running
                .iter()
                .any(|host| host.disk.platter().shard_files(*hash).next().is_some())
                && is_exact
            {
                return Some(format!("{hash} still has shards"));
            }
            let kept = running
                .iter()
                .filter(|host| host.disk.platter().keeps(*hash))
                .count();
            (!(due..=most).contains(&kept))
                .then(|| format!("{hash} has {kept} kept copies instead of {due}"))
        })
    }
}
