//! Simulates the faults that strong buckets must outlive or recover from, and the operator who
//! deals with them.

mod rot;

use std::collections::BTreeSet;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::log::disk::Founding;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Command, MemberState, NodeId, Store as _};
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};

use super::{Event, SECOND, World};
use crate::client::STRONG;
use crate::disk::Disk;
use crate::faults::FaultKind;
use crate::network::Cut;

impl World {
    /// Kills a host's process, and replaces its disk by an empty one with a new key. The host does
    /// not start by itself.
    pub fn lose_disk(&mut self, number: usize) {
        self.kill(number, 0);
        self.note(Some(number), format_args!("loses its disk"));
        self.acted(FaultKind::LostDisk);
        self.placed.on_loss(self.now, None);
        let empty = Disk::new(self.settings.plant).image();
        self.spoil(number, |disk| drop(disk.put_back(empty)));
        self.chronicle
            .on_put_back(number, &self.hosts[number].disk.log());
        self.founders.remove(&number);
        (self.hosts[number].kept, self.hosts[number].rotations) = (None, 0);
        self.checker.on_given_up(number, self.hosts[number].id);
        self.change_key(number);
    }

    /// Sets whether a host's disk has no room for blocks, nor for the log.
    pub fn fill(&mut self, number: usize, is_full: bool) {
        self.hosts[number].full = is_full;
        self.hosts[number].disk.fill(is_full);
        self.checker.was_short |= is_full;
    }

    /// Kills a host's process. At its next start the store finds the record of that blob damaged,
    /// and removes it.
    pub fn damage(&mut self, number: usize, blob: BlobId) {
        self.remove_record(number, blob, true);
    }

    /// Kills a host's process, and removes its record of that blob. Unless the loss `is_noticed`,
    /// the host still counts as complete, as after a bug.
    pub(crate) fn remove_record(&mut self, number: usize, blob: BlobId, is_noticed: bool) {
        let Some(key) = self.hosts[number]
            .core
            .as_ref()
            .map(|core| core.records().key(blob))
        else {
            return;
        };
        self.kill(number, usize::MAX);
        if self.hosts[number].disk.record(key).winner().is_some() {
            self.note(
                Some(number),
                format_args!("has a damaged record of {}", crate::transcript::blob(blob)),
            );
            self.acted(FaultKind::DamagedRecord);
            self.placed.on_loss(self.now, None);
            self.spoil(number, |disk| disk.remove_damaged(key, is_noticed));
        }
    }

    /// An operator tells a host to found the next timeline. After some time [`Self::reply`] has the
    /// answer.
    pub fn recover(&mut self, number: usize) -> Option<ClientCall> {
        self.hosts[number].core.as_ref()?;
        self.note(Some(number), format_args!("is told to recover"));
        self.hosts[number].recoveries += 1;
        self.open_recoveries += 1;
        self.ask(number, Command::Recover)
    }

    /// Whether a recovery has founded a log.
    pub(super) fn has_recovered(&self) -> bool {
        self.quorums
            .logs()
            .any(|(founding, _)| founding.timeline() > 0)
    }

    pub(super) fn lose_disk_by_dice(&mut self, number: usize) {
        if self.hosts.len() > 2 && self.spend_voter_loss(number) {
            self.lose_disk(number);
            self.start_later(number);
        }
    }

    /// Destroys most hosts of the founder, or all of them if a guest has the records. An operator
    /// then recovers.
    pub(super) fn lose_majority(&mut self) {
        let mut own: Vec<usize> = self
            .hosts
            .iter()
            .filter(|host| host.owner() == OwnerId::FOUNDER)
            .map(|host| host.number)
            .collect();
        let count = if own.len() < self.hosts.len() {
            own.len()
        } else {
            own.len().div_ceil(2)
        };
        if self.hosts.len() < 2 || std::mem::replace(&mut self.voter_lost, true) {
            return;
        }
        own.shuffle(&mut self.rng);
        self.acted(if count == own.len() {
            FaultKind::LostFounder
        } else {
            FaultKind::LostMajority
        });
        for number in own.into_iter().take(count) {
            self.lose_disk(number);
            self.start_later(number);
        }
        let at = self.now + self.rng.random_range(SECOND..8 * SECOND);
        self.at(at, Event::Recover);
    }

    /// An operator takes a partition for a loss, and recovers on one side of it or on both.
    pub(super) fn recover_rashly(&mut self, number: usize) {
        if self.tally.count(FaultKind::RashRecovery) > 0 {
            return;
        }
        self.acted(FaultKind::RashRecovery);
        let side: BTreeSet<usize> = (0..self.hosts.len())
            .filter(|host| *host == number || self.rng.random_ratio(1, 3))
            .collect();
        let cut = self.split(side);
        let end = self.now + self.rng.random_range(7 * SECOND..12 * SECOND);
        self.at(end, Event::Mend(cut));
        for _ in 0..3 {
            let at = end - self.rng.random_range(0..4 * SECOND);
            self.at(at, Event::Recover);
        }
    }

    pub(super) fn recover_anywhere(&mut self) {
        self.any_own_host().and_then(|host| self.recover(host));
    }

    pub(super) fn damage_by_dice(&mut self, number: usize) {
        let is_first = self.tally.count(FaultKind::DamagedRecord) == 0;
        if is_first && self.voters(number) > 1 && !std::mem::replace(&mut self.voter_lost, true) {
            let blob = STRONG[0].keys.choose(&mut self.rng).copied();
            if let Some(blob) = blob {
                self.damage(number, blob);
            }
            self.start_later(number);
        }
    }

    /// The voters have just changed, and the network may split before all nodes have heard of it.
    pub(super) fn on_new_voters(&mut self) {
        if self.plan.has(FaultKind::CutAfterEpoch) && !self.healing && self.rng.random_ratio(1, 3) {
            self.acted(FaultKind::CutAfterEpoch);
            let side = (0..self.hosts.len())
                .filter(|_| self.rng.random_ratio(1, 3))
                .collect();
            self.cut_for_a_while(Cut::Split(side), 15);
        }
    }

    /// Whether the honest hosts belong to more than one log.
    pub(super) fn is_divided(&self) -> bool {
        self.honest()
            .filter_map(|host| host.disk.log().founding())
            .collect::<BTreeSet<_>>()
            .len()
            > 1
    }

    /// An operator forgets the members that will never return, if a host keeps the pins of an
    /// earlier log for them.
    pub(super) fn forget_lost_members(&mut self) {
        let mut lost = Vec::new();
        for host in self.honest() {
            let Some(core) = &host.core else { continue };
            let log = core.log().founding().map(|founding| founding.id);
            let pins = host.disk.view().pins().unwrap_or_default();
            if pins.iter().all(|pin| Some(pin.log) == log) {
                continue;
            }
            for (member, _) in core.membership().others() {
                let exists = self.hosts.iter().any(|other| other.id == member.id);
                if !exists && matches!(member.state, MemberState::Dead | MemberState::Left) {
                    lost.push((host.number, member.id));
                }
            }
        }
        for (host, member) in lost {
            self.ask(host, Command::Forget(member));
        }
    }

    /// Does what `doctor` advises, but only where the nodes cannot go on by themselves.
    pub(super) fn operate(&mut self) {
        let running = || {
            self.honest()
                .filter_map(|host| Some((host, host.core.as_ref()?.log())))
        };
        let present: BTreeSet<Founding> = running().filter_map(|(_, log)| log.founding()).collect();
        let is_usable = |founding: &Founding| {
            let here: BTreeSet<NodeId> = running().map(|(host, _)| host.id).collect();
            // A lost node may have been the only one to know that the voters had changed.
            let members = running()
                .map(|(_, log)| log)
                .filter(|log| log.founding() == Some(*founding));
            let has_majority = members
                .max_by_key(|log| log.decided())
                .is_some_and(|log| log.voters().is_majority(&here));
            let has_source = running().any(|(host, log)| {
                log.founding() == Some(*founding)
                    && log.is_complete()
                    && host.owner() == OwnerId::FOUNDER
            });
            has_majority
                && has_source
                && running().all(|(_, log)| !log.has_left(founding.id))
                && !present.iter().any(|other| other.succeeds(founding))
        };
        let is_frozen = self.open_recoveries > 0 && running().any(|(_, log)| log.is_frozen());
        let Some(chosen) = present
            .iter()
            .copied()
            .filter(is_usable)
            .max_by_key(Founding::timeline)
            .filter(|_| !is_frozen)
        else {
            return self.recover_anywhere();
        };
        let is_apart = |founding: Founding| founding != chosen && !chosen.succeeds(&founding);
        let apart: Vec<usize> = running()
            .filter(|(_, log)| log.founding().is_some_and(is_apart))
            .map(|(host, _)| host.number)
            .collect();
        for host in apart {
            self.coverage.adoptions += 1;
            self.ask(host, Command::AdoptLog(chosen.id));
        }
    }
}
