//! Tells the checker what the disks accept and apply of the log of writes, and checks what must be
//! on them.
//!
//! 1. The newest decided version of each blob has each block on two disks, less those that were
//!    lost since its request began. One disk is enough where there was one voter or `copies` was 1,
//!    unless the answer has promised two. A block that was taken over has the disks that it had in
//!    its source.
//! 2. A block that relies on its shards instead survives as many losses as their code promises.
//! 3. Both hold from when a disk is asked to accept the write, and until a node leaves its log. A
//!    block that was pinned then must still be there when all nodes have met again.
//! 4. When the network is at rest, no pin is left and every tail is within its bound.

use std::collections::BTreeMap;

use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::log::disk::{Founding, LogChange, LogStore};
use gossip_cdn_protocol::log::outcome::{Outcomes, Verdict};
use gossip_cdn_protocol::model::error::Rejection;
use gossip_cdn_protocol::model::item::ItemHasher;
use gossip_cdn_protocol::{BlobId, ContentHash, NodeId, Persist, Record, Version};

use super::{CLUSTER, World};
use crate::checker::Request;
use crate::client::Bucket;
use crate::disk::shards::fatal_losses;
use crate::faults::FaultKind;
use crate::quorum::Chosen;
use crate::transcript;

/// The newest decided version of a blob.
#[derive(Debug)]
struct Newest {
    founding: Founding,
    version: Version,
    sources: Vec<BlobId>,
    blocks: BTreeMap<ContentHash, Durability>,
}

/// What was promised for a block.
#[derive(Debug, Clone, Copy)]
pub(super) struct Durability {
    /// When the request began that has brought it.
    pub(super) since: u64,
    /// How many disks must have it.
    pub(super) disks: usize,
}

/// What the world knows about the log of writes.
#[derive(Debug)]
pub(super) struct Ordering {
    newest: BTreeMap<BlobId, Newest>,
    /// The last slot of outcomes that each log has decided.
    chosen: BTreeMap<Founding, u64>,
    hasher: ItemHasher,
    /// The greatest number of an epoch that a disk has.
    epoch: u64,
}

impl Default for Ordering {
    fn default() -> Self {
        Self {
            newest: BTreeMap::new(),
            chosen: BTreeMap::new(),
            hasher: ItemHasher::new(CLUSTER),
            epoch: 1,
        }
    }
}

impl World {
    /// The writer of the versions that a host's log decides.
    pub(super) fn log_writer_id(&self, host: usize) -> Option<NodeId> {
        self.hosts[host].core.as_ref()?.log_writer_id()
    }

    /// A host asks its disk for something.
    pub(super) fn watch_persist(&mut self, number: usize, persist: &Persist) {
        let host = &self.hosts[number];
        for change in &persist.log {
            if let LogChange::Join(founding) = change {
                let platter = host.disk.platter();
                let strong = platter
                    .records()
                    .filter(|(key, _)| Bucket::of(key.blob).is_some());
                self.checker
                    .on_founded(founding.writer_id(host.network), || {
                        strong
                            .map(|(key, record)| (key.blob, record.clone()))
                            .collect()
                    });
                // The log that the host leaves may still decide these writes. It keeps their pins
                // for that, unless a liar makes it believe that the other nodes are forgotten.
                if self.plan.has(FaultKind::Liar) {
                    for hash in platter.pinned() {
                        self.checker.endanger(hash);
                    }
                }
                // Its new log may delete the source of a copy that it has never heard of.
                let copies = self.ordering.newest.values().filter(|newest| {
                    !newest.sources.is_empty() && platter.log().founding().is_some()
                });
                copies
                    .flat_map(|newest| newest.blocks.keys())
                    .for_each(|hash| self.checker.endanger(*hash));
            } else if let LogChange::Accept(slot, accepted) = change {
                if let Some(outcomes) = accepted.batch.outcomes() {
                    self.checker.on_proposed(*slot, outcomes);
                }
            } else if let LogChange::Decide(_, batch, epoch) = change
                && let Some(outcomes) = batch.outcomes().filter(|_| epoch.is_only(host.id))
            {
                self.checker.on_decided_alone(number, outcomes);
            }
        }
        for change in &persist.log {
            if let LogChange::Accept(slot, accepted) = change
                && let Some(outcomes) = accepted.batch.outcomes()
            {
                self.check_undecided(number, *slot, outcomes);
            }
        }
        if let Some(floors) = &persist.floors {
            self.checker.on_floors(number, floors);
        }
        match persist.dropped_at {
            Some(_) => self.coverage.dropped += persist.records.len() as u64,
            None => {
                self.coverage.collected += persist
                    .records
                    .iter()
                    .filter(|change| change.record.winner().is_none())
                    .count() as u64
            }
        }
    }

    /// Checks rules 1 and 2 for the writes that a host accepts, unless their slot is decided.
    fn check_undecided(&mut self, number: usize, slot: u64, outcomes: &Outcomes) {
        let core = self.hosts[number].core.as_ref();
        let Some(founding) = core.and_then(|core| core.log().founding()) else {
            return;
        };
        let is_decided = self.ordering.chosen.get(&founding) >= Some(&slot);
        if is_decided || self.quorums.was_left(founding) || self.checker.has_derived_versions {
            return;
        }
        let voters = core.map_or(1, |core| core.log().voters().voters.len());
        for (outcome, version) in outcomes.versions() {
            let request = self.checker.request(outcome.request);
            let Some(request) = request.filter(|request| request.sources.is_empty()) else {
                continue;
            };
            let blocks = version
                .content
                .blocks()
                .map(|block| (block.hash, self.durability(request, voters, block.hash)))
                .collect();
            if let Some(shortfall) = self.shortfall(&blocks) {
                let blob = outcome.request.blob;
                self.checker
                    .fail(format!("an undecided version of {blob} has {shortfall}"));
            }
        }
    }

    /// Returns what the pins of `request` promise for a block, in a log with so many `voters`.
    fn durability(&self, request: &Request, voters: usize, hash: ContentHash) -> Durability {
        let since = request.began;
        let disks = request.disks.min(voters);
        let platters = || self.hosts.iter().map(|host| host.disk.platter());
        let copies = platters().filter(|platter| platter.keeps(hash)).count();
        if disks == 1 || copies + self.placed.losses_of(hash, since) >= disks {
            return Durability { since, disks };
        }
        let parity = platters()
            .flat_map(|platter| Vec::from_iter(platter.sound_shards(hash)))
            .map(|shard| shard.code().parity())
            .min();
        Durability {
            since,
            disks: parity.map_or(disks, |parity| parity + 1),
        }
    }

    /// Changes of a host's log have become durable.
    pub(super) fn watch_log(&mut self, number: usize, changes: &[LogChange]) {
        let sound = self.quorums.on_durable(self.hosts[number].id, changes);
        self.require_of_log(sound.map_err(|what| format!("n{number} has {what}")));
        self.quorums
            .take_chosen()
            .into_iter()
            .for_each(|chosen| self.on_chosen(number, chosen));
        for change in changes {
            self.coverage.skips += u64::from(matches!(change, LogChange::Skip(_)));
            self.coverage.catch_ups += u64::from(matches!(change, LogChange::CaughtUp(_)));
            if let LogChange::Decide(_, _, epoch) = change
                && epoch.number > self.ordering.epoch
            {
                self.ordering.epoch = epoch.number;
                self.on_new_voters();
            }
        }
        if changes.iter().any(|change| {
            matches!(
                change,
                LogChange::Decide(..) | LogChange::Skip(_) | LogChange::CaughtUp(_)
            )
        }) {
            self.check_applied(number);
        }
    }

    fn on_chosen(
        &mut self,
        number: usize,
        Chosen {
            founding,
            slot,
            voters,
            outcomes,
        }: Chosen,
    ) {
        self.note(
            None,
            format_args!(
                "slot {slot} of period {} is chosen, with {} outcomes",
                outcomes.period,
                outcomes.list.len()
            ),
        );
        self.coverage.slots += 1;
        self.ordering.chosen.insert(founding, slot);
        self.checker.on_chosen(
            founding.writer_id(self.hosts[number].network),
            slot,
            &outcomes,
        );
        let refused = outcomes
            .list
            .iter()
            .filter(|outcome| outcome.verdict == Verdict::Rejected(Rejection::SourceGone));
        self.coverage.sources_gone += refused.count() as u64;
        for (outcome, version) in outcomes.versions() {
            let Some(request) = self.checker.request(outcome.request) else {
                continue;
            };
            let pinned = |hash| self.durability(request, voters, hash);
            let in_this_log = |source| {
                self.ordering
                    .newest
                    .get(source)
                    .filter(|newest| newest.founding == founding)
            };
            let inherited = |hash| {
                request
                    .sources
                    .iter()
                    .find_map(|source| in_this_log(source)?.blocks.get(&hash).copied())
            };
            let blocks = version
                .content
                .blocks()
                .map(|block| block.hash)
                .map(|hash| (hash, inherited(hash).unwrap_or_else(|| pinned(hash))))
                .collect();
            let newest = Newest {
                founding,
                version: version.clone(),
                sources: request.sources.clone(),
                blocks,
            };
            self.count_take_over(&newest.sources);
            let is_coded = |hash: &ContentHash| {
                let mut platters = self.hosts.iter().map(|host| host.disk.platter());
                !platters.any(|platter| platter.keeps(*hash)) && self.disks_keeping(*hash) > 0
            };
            if newest.sources.is_empty() && newest.blocks.keys().any(is_coded) {
                self.coverage.coded_writes += 1;
            }
            if !newest.sources.is_empty() && self.quorums.was_left(founding) {
                newest
                    .blocks
                    .keys()
                    .for_each(|hash| self.checker.endanger(*hash));
            }
            self.ordering.newest.insert(outcome.request.blob, newest);
            self.check_bytes(outcome.request.blob);
        }
    }

    fn count_take_over(&mut self, sources: &[BlobId]) {
        let is_upload = |source| {
            self.ordering
                .newest
                .get(source)
                .is_some_and(|newest| newest.version.content.upload().is_some())
        };
        self.coverage.completions += u64::from(sources.iter().any(is_upload));
        self.coverage.take_overs += u64::from(sources.iter().any(|source| source.is_hidden()));
        self.coverage.copies += u64::from(sources.iter().any(|source| !source.is_hidden()));
    }

    /// The log of a host's disk and the last slot that it has applied; `None` if its records are
    /// incomplete.
    pub(super) fn applied(&self, number: usize) -> Option<(NodeId, u64)> {
        let log = self.hosts[number].disk.log();
        let founding = log.founding().filter(|_| !log.is_incomplete())?;
        Some((
            founding.writer_id(self.hosts[number].network),
            log.decided(),
        ))
    }

    /// Fails if a host's disk lacks a version of a slot that it has applied.
    pub(super) fn check_applied(&mut self, number: usize) {
        let host = &self.hosts[number];
        let hasher = &self.ordering.hasher;
        let platter = host.disk.platter();
        let Some(founding) = platter.log().founding().filter(|_| !host.is_hostile()) else {
            return;
        };
        let log = founding.writer_id(host.network);
        let slot = platter.log().decided();
        self.checker.on_visible(log, slot);
        if !platter.log().is_incomplete() {
            let none = Record::default();
            self.checker.on_applied(number, log, slot, |blob| {
                platter.own_record(hasher.key(blob)).unwrap_or(&none)
            });
        }
    }

    /// The number of disks that a write at that host has to reach before it is ordered.
    pub(super) fn disks_promised(&self, number: usize) -> usize {
        let voters = self.hosts[number]
            .core
            .as_ref()
            .map_or(0, |core| core.log().voters().voters.len());
        if voters > 1 { self.honest_copies(2) } else { 1 }
    }

    /// A client is told that an ordered write is on that many disks. The answer to a repeat adds no
    /// promise, nor does that to a write whose blocks were acknowledged as parts.
    pub(super) fn on_promised(&mut self, written: &Written) {
        let disks = self.honest_copies(written.copies.min(2));
        if let Some(newest) = self
            .ordering
            .newest
            .get_mut(&written.blob)
            .filter(|newest| newest.version.id() == written.version && !written.is_repeat)
            && !newest.sources.iter().any(|source| source.is_hidden())
        {
            newest
                .blocks
                .values_mut()
                .for_each(|durability| durability.disks = durability.disks.max(disks));
            self.check_bytes(written.blob);
        }
    }

    /// Checks rules 1 and 2, and the rules of plain uploads, for the copies that a host has let go.
    pub(super) fn check_released(&mut self, number: usize) {
        for hash in self.hosts[number].disk.take_released() {
            let named = self
                .ordering
                .newest
                .iter()
                .filter(|(_, newest)| newest.blocks.contains_key(&hash));
            named
                .map(|(blob, _)| *blob)
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|blob| self.check_bytes(blob));
            self.check_plain_release(number, hash);
        }
    }

    fn check_bytes(&mut self, blob: BlobId) {
        let Some(newest) = self.ordering.newest.get(&blob) else {
            return;
        };
        let is_void = || {
            self.checker.has_derived_versions
                || self.quorums.was_left(newest.founding)
                || self.checker.is_overwritten(blob, &newest.version)
        };
        if let Some(shortfall) = self.shortfall(&newest.blocks).filter(|_| !is_void()) {
            self.checker
                .fail(format!("the newest version of {blob} has {shortfall}"));
        }
    }

    /// Describes the first of these blocks that is on too few disks.
    pub(super) fn shortfall(&self, blocks: &BTreeMap<ContentHash, Durability>) -> Option<String> {
        blocks
            .iter()
            .find_map(|(&hash, &Durability { since, disks })| {
                let kept = self.disks_keeping(hash);
                let due = self
                    .honest_copies(disks)
                    .saturating_sub(self.placed.losses_of(hash, since));
                (kept < due).then(|| {
                    format!(
                        "its bytes {} on {kept} of {due} disks",
                        transcript::hash(hash)
                    )
                })
            })
    }

    /// Shards count as the whole copies that would survive as many losses.
    pub(super) fn disks_keeping(&self, hash: ContentHash) -> usize {
        fatal_losses(
            self.hosts
                .iter()
                .map(|host| host.disk.platter().kept_pieces(hash)),
        )
    }

    /// Why rule 4 does not hold yet.
    pub fn log_gap(&self) -> Option<String> {
        self.honest()
            .filter(|host| host.core.is_some())
            .find_map(|host| {
                let platter = host.disk.platter();
                let pin = platter
                    .pinned()
                    .next()
                    .map(|hash| format!("n{} still pins {}", host.number, transcript::hash(hash)));
                pin.or_else(|| {
                    self.is_overdue(platter.log())
                        .then(|| format!("the tail of n{} exceeds its bound", host.number))
                })
            })
    }

    /// Whether a tail is too large although its first slot is no longer needed.
    fn is_overdue(&self, log: &impl LogStore) -> bool {
        let slots = log.slots(0, usize::MAX).unwrap_or_default();
        let tail: Vec<(u64, &Outcomes)> = slots
            .iter()
            .filter_map(|(slot, batch)| Some((*slot, batch.outcomes()?)))
            .collect();
        let (Some((first, oldest)), Some((last, newest))) = (tail.first(), tail.last()) else {
            return false;
        };
        let is_needed = oldest.period + 1 >= newest.period || first + self.retention.slots > *last;
        !is_needed
            && tail
                .iter()
                .map(|(_, outcomes)| outcomes.weight())
                .sum::<usize>()
                > self.retention.tail_bytes
    }
}
