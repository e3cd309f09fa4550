//! Makes the persists of a host's core durable on its simulated disk, and checks each commit.

use std::collections::BTreeSet;

use gossip_cdn_protocol::log::disk::LogChange;
use gossip_cdn_protocol::{Command, Input, Persist};
use rand::RngExt;

use crate::checker::{Cause, Writing};
use crate::disk::{Committed, Queued};
use crate::faults::FaultKind;
use crate::plant::Plant;
use crate::transcript;
use crate::world::{Event, World};

impl World {
    pub(super) fn persist(&mut self, number: usize, persist: Persist, writing: Option<&Writing>) {
        let own = self.hosts[number].id.0;
        if !self.has_liars() {
            self.checker.on_claims(number, &persist.members);
        }
        self.check_among_owners(number, &persist.members);
        self.watch_persist(number, &persist);
        let is_recovering = self.hosts[number].recoveries > 0
            || persist
                .log
                .iter()
                .any(|change| matches!(change, LogChange::Join(_)));
        let cause = Cause {
            write: writing,
            is_recovering,
            applied: is_recovering.then(|| self.applied(number)).flatten(),
        };
        if let Some(writing) = writing {
            self.checker
                .check_closing(number, writing, &persist.records);
        }
        for change in &persist.records {
            let host = &self.hosts[number];
            let before = host
                .shadow
                .get(&change.key)
                .cloned()
                .unwrap_or_else(|| host.disk.record(change.key));
            self.checker.on_change(number, own, &before, change, cause);
            if self.transcript.is_on() {
                let blob = transcript::blob(change.key.blob);
                let record = self.transcript.record(&change.record);
                self.note(Some(number), format_args!("persists {blob}={record}"));
            }
            self.hosts[number]
                .shadow
                .insert(change.key, change.record.clone());
        }
        if self.transcript.is_on() && !persist.members.is_empty() {
            let members = self.transcript.members(&persist.members);
            self.note(Some(number), format_args!("persists members [{members}]"));
        }
        if self.transcript.is_on()
            && let Some(text) = transcript::log_changes(&persist)
        {
            self.note(Some(number), format_args!("persists {text}"));
        }
        if self.settings.plant == Some(Plant::AckBeforePersist) {
            let generation = self.hosts[number].this_generation();
            self.at(
                self.now,
                Event::Input(generation, Box::new(Input::Persisted(persist.id, Ok(())))),
            );
        }
        if self.hosts[number].doomed && !(persist.records.is_empty() && persist.pins.is_empty()) {
            self.hosts[number].doomed = false;
            let at = self.now + self.rng.random_range(0..self.plan.fsync);
            let generation = self.hosts[number].this_generation();
            self.at(at, Event::Doom(generation));
        }
        let host = &mut self.hosts[number];
        let mut small_blocks = BTreeSet::from_iter(host.disk.take_waiting(&persist));
        small_blocks.extend(host.staging.pinned_by(&persist));
        host.disk.queue(Queued::Persist(persist));
        // They share its fsync, and would be garbage before it.
        for bytes in small_blocks {
            host.disk.queue_block(bytes.hash(), bytes, None);
        }
        self.sync(number);
    }

    /// Begins an fsync if one is due.
    pub(in crate::world) fn sync(&mut self, number: usize) {
        self.check_released(number);
        if self.hosts[number].disk.begin() {
            let took = self.fsync(number);
            if self.hosts[number].slowdown > 1 {
                self.acted(FaultKind::SlowDisk);
            }
            let generation = self.hosts[number].this_generation();
            self.at(self.now + took, Event::Synced(generation));
        }
    }

    pub(in crate::world) fn synced(&mut self, number: usize) {
        let committed = self.hosts[number].disk.finish();
        committed
            .iter()
            .for_each(|committed| self.check_commit(number, committed));
        let early = self.settings.plant == Some(Plant::AckBeforePersist);
        let generation = self.hosts[number].this_generation();
        for committed in committed {
            if !self.lives(generation) {
                return;
            }
            match committed.queued {
                Queued::Persist(persist) if !early => {
                    self.input(number, Input::Persisted(persist.id, Ok(())))
                }
                Queued::Persist(_)
                | Queued::File { .. }
                | Queued::Unlink(_)
                | Queued::Shard { transfer: None, .. }
                | Queued::Row { transfer: None, .. } => {}
                Queued::Reconsider(hash) => _ = self.ask(number, Command::Reconsider(hash)),
                Queued::Row {
                    transfer: Some(transfer),
                    ..
                } => self.landed(number, transfer),
                Queued::Shard {
                    block,
                    transfer: Some(transfer),
                    ..
                } => self.input(number, Input::Fetched(transfer, vec![(block, Ok(()))])),
            }
        }
        self.sync(number);
    }

    pub(in crate::world) fn check_commit(&mut self, number: usize, committed: &Committed) {
        let persist = match &committed.queued {
            Queued::Persist(persist) => persist,
            Queued::Row { .. }
            | Queued::Shard { .. }
            | Queued::File { .. }
            | Queued::Reconsider(_)
            | Queued::Unlink(_) => {
                return;
            }
        };
        self.watch_log(number, &persist.log);
        for landing in self.hosts[number].landings.values_mut() {
            let pushed = persist.newly_kept().chain(persist.newly_pinned());
            landing.overtaken.extend(pushed);
        }
        for change in &persist.records {
            self.checker.on_durable(number, change);
            // A durable record needs no shadow.
            if self.hosts[number]
                .shadow
                .get(&change.key)
                .is_some_and(|record| *record == change.record)
            {
                self.hosts[number].shadow.remove(&change.key);
            }
        }
        committed
            .handed_off
            .iter()
            .for_each(|handed_off| self.check_handoff(number, handed_off));
        self.checker.on_issued(
            self.hosts[number].id,
            persist.incarnation.unwrap_or_default(),
        );
        self.on_stored(number, &committed.fresh);
        self.report.needed +=
            self.checker
                .on_fresh(number, &committed.fresh, &mut self.report.spread);
        committed
            .dropped
            .iter()
            .for_each(|dropped| self.checker.on_dropped(number, dropped));
    }
}
