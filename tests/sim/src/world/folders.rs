//! Simulates copying a disk or restoring it from a backup, and the key replacement that follows.

use gossip_cdn_protocol::log::conflict::Conflict;
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::{Node, NodeId};
use rand::RngExt;

use super::host::new_key;
use super::{Event, SECOND, World};
use crate::disk::Platter;
use crate::faults::FaultKind;
use crate::plant::Plant;

/// How a node begins on a disk that was copied or put back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Again {
    /// After `restore`: it takes another key before anything else.
    Restored,
    /// As if nothing had happened: it finds out by itself.
    Unawares,
}

/// An earlier state of a disk.
#[derive(Debug)]
pub(super) struct Kept {
    platter: Platter,
    key: SecretKey,
    /// If this state is put back, the stamps of the key prove nothing from this time on.
    horizon: u64,
}

impl World {
    /// Keeps the state of a host's disk, as a backup does.
    pub fn back_up(&mut self, number: usize) {
        let may_leave = self.may_leave_log();
        let host = &mut self.hosts[number];
        if host.generation > 0 && host.kept.is_none() {
            self.chronicle.on_copy(&host.disk.log(), may_leave);
            host.kept = Some(Kept {
                platter: host.disk.image(),
                key: host.key.clone(),
                horizon: self.checker.horizon(host.id),
            });
        }
    }

    fn may_leave_log(&self) -> bool {
        self.plan.has(FaultKind::TwoFounders) || self.settings.strong
    }

    /// Keeps the state of a host's disk, and puts it back later.
    pub(super) fn put_back_later(&mut self, number: usize) {
        self.back_up(number);
        let at = self.now + self.rng.random_range(SECOND / 2..10 * SECOND);
        self.at(at, Event::PutBack(number));
    }

    /// Puts a disk back, unless that breaks a promise: the log needs the disks of a majority of its
    /// voters.
    pub(super) fn put_back_by_dice(&mut self, number: usize) {
        let again = if self.careless {
            Again::Unawares
        } else {
            Again::Restored
        };
        if again == Again::Unawares || self.spend_voter_loss(number) {
            self.put_back(number, again);
        }
    }

    pub(super) fn spend_voter_loss(&mut self, number: usize) -> bool {
        let id = self.hosts[number].id;
        let founding = self.hosts[number].disk.log().founding();
        let disks = self.hosts.iter().map(|host| host.disk.log());
        let epochs = disks
            .filter(|disk| disk.founding() == founding)
            .filter_map(|disk| disk.epoch());
        let Some(epoch) = epochs
            .max_by_key(|epoch| epoch.number)
            .filter(|epoch| epoch.voters.contains(&id))
        else {
            return true;
        };
        let others = self
            .hosts
            .iter()
            .map(|host| host.id)
            .filter(|other| *other != id)
            .collect();
        let may = !self.voter_lost && epoch.is_majority(&others);
        self.voter_lost |= may;
        may
    }

    /// Kills a host's process, if it runs, and puts its disk back to the state that was kept.
    pub fn put_back(&mut self, number: usize, again: Again) {
        let Some(Kept {
            platter,
            key,
            horizon,
        }) = self.hosts[number].kept.take()
        else {
            return;
        };
        let was_running = self.hosts[number].core.is_some();
        self.placed.on_loss(self.now, None);
        self.kill(number, usize::MAX);
        let host = &mut self.hosts[number];
        let before = host.disk.put_back(platter);
        let other_key = host.key != key;
        (host.id, host.key, host.announced) = (NodeId::from_public_key(&key.public().0), key, 0);
        let id = host.id;
        self.transcript.name(id, number);
        self.note(Some(number), format_args!("has its disk put back"));
        let has_lost_bytes = !before
            .held()
            .is_subset(&self.hosts[number].disk.platter().held());
        if other_key || has_lost_bytes || before.differs(&self.hosts[number].disk.platter()) {
            if again == Again::Unawares {
                self.checker.on_doubt(id, horizon);
            }
            let disks: Vec<_> = self.hosts.iter().map(|host| host.disk.platter()).collect();
            let platters: Vec<_> = disks.iter().map(|disk| &**disk).collect();
            self.checker.on_put_back(number, id, &before, &platters);
            self.chronicle.on_put_back(number, platters[number].log());
            drop(platters);
            drop(disks);
            self.acted(FaultKind::RestoredDisk);
        }
        if again == Again::Restored {
            self.checker.on_given_up(number, id);
            self.change_key(number);
        }
        if was_running && !self.healing {
            let at = self.now + self.rng.random_range(0..5 * SECOND);
            self.at(at, Event::Start(number));
        }
    }

    /// Adds a host on a copy of another's disk without starting it, and returns its number.
    pub fn copy_disk(&mut self, number: usize, again: Again) -> usize {
        let copy = self.add();
        let of = &self.hosts[number];
        let key = self.hosts[number].key.clone();
        let id = self.hosts[number].id;
        let image = of.disk.image();
        let horizon = self.checker.horizon(id);
        self.chronicle.on_copy(image.log(), self.may_leave_log());
        let host = &mut self.hosts[copy];
        (host.key, host.id) = (key, id);
        host.disk.put_back(image);
        match again {
            Again::Restored => self.change_key(copy),
            Again::Unawares => self.checker.on_doubt(id, horizon),
        }
        self.note(
            Some(copy),
            format_args!("has a copy of the disk of n{number}"),
        );
        self.acted(FaultKind::CopiedDisk);
        copy
    }

    /// Copies the disk of a host, and starts a node on the copy.
    pub(super) fn copy_by_dice(&mut self, number: usize) {
        let again = if self.careless {
            Again::Unawares
        } else {
            Again::Restored
        };
        if self.hosts[number].generation > 0 && self.has_room() {
            let copy = self.copy_disk(number, again);
            self.skew(copy);
            self.start_process(copy);
        }
    }

    /// The core of a host has ended because its identity is taken.
    pub(super) fn give_up(&mut self, number: usize, conflict: &Conflict) {
        self.note(Some(number), format_args!("gives up its key: {conflict}"));
        let id = self.hosts[number].id;
        self.checker.on_renounced(number, id, &conflict.to_string());
        let generation = self.hosts[number].this_generation();
        self.at(self.now, Event::NewKey(generation));
    }

    /// Some of the steps that wait for the disk get there. Then the host takes a new key, and a new
    /// core starts. (No persist waits any more when a core ends this way, only blocks do.)
    pub(super) fn take_key(&mut self, number: usize) {
        let persists = self.hosts[number].disk.next_persist();
        self.checker.require(persists.is_none(), || {
            format!("n{number} takes another key before the disk has what it was asked for")
        });
        let waiting = self.hosts[number].disk.queued();
        let handed_over = self.rng.random_range(0..=waiting);
        let counters = self.hosts[number].core.as_ref().map(Node::counters);
        self.end_process(number, handed_over);
        self.checker.on_given_up(number, self.hosts[number].id);
        if self.settings.plant != Some(Plant::OldKey) {
            self.change_key(number);
        }
        self.hosts[number].follows = counters;
        self.start_process(number);
    }

    /// Puts another key on the disk of a host whose process does not run.
    pub(super) fn change_key(&mut self, number: usize) {
        let (key, is) = new_key(&mut self.rng);
        let host = &mut self.hosts[number];
        let was = host.id;
        host.disk.take_key();
        host.former_ids.push(was);
        (host.key, host.id, host.announced) = (key, is, 0);
        self.chronicle.on_key(was, is);
        self.transcript.name(is, number);
    }
}
