//! Simulates a node's disk as committed state plus a queue of writes that wait for the next fsync.
//!
//! 1. Storing a block takes two steps: writing its file, then committing a database row for it.
//!    Deleting a block removes the row first and then the file. Storing a record is one commit.
//!    Steps become durable in queue order, and a crash keeps an arbitrary prefix of the queue.
//! 2. Reads see only committed state. A block is present once its row is committed.
//! 3. [`retention`] decides which blocks are kept, as in the real store. A row that is garbage is
//!    removed in the same commit. Files without a row are removed at startup.
//! 4. Each block of a file is stored on its own, under its hash.
//!
//! Block content is not stored. A small [`Bytes`] value represents it and determines its hash, so
//! corruption can still be detected.

mod damage;
mod floors;
mod guards;
mod keeping;
pub(crate) mod shards;
mod view;

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::rc::Rc;

use gossip_cdn_protocol::calls::TransferId;
use gossip_cdn_protocol::io::RecordChange;
use gossip_cdn_protocol::log::memory::MemoryLog;
use gossip_cdn_protocol::log::outcome::{Pin, PinChange, RequestId};
use gossip_cdn_protocol::model::grant::ledger::Ledger;
use gossip_cdn_protocol::model::item::{Item, RecordKey, StateHash};
use gossip_cdn_protocol::model::layout::Layout;
use gossip_cdn_protocol::model::layout::code::{Piece, Shard};
use gossip_cdn_protocol::model::layout::retention::{self, References};
use gossip_cdn_protocol::model::object::archive;
use gossip_cdn_protocol::model::record::floors::Floors;
use gossip_cdn_protocol::model::time::TimeMemory;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{
    BlobId, Block, Content, ContentHash, Member, NodeId, Persist, Record, Version, VersionId,
};

use self::guards::Volatile;
use self::shards::ShardFile;
pub(crate) use self::view::View;
use crate::base::Base;
use crate::plant::Plant;

/// A stand-in for the bytes of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Bytes {
    pub(crate) seed: u64,
    pub(crate) size: u64,
}

impl Bytes {
    pub(crate) fn hash(self) -> ContentHash {
        let mut bytes = self.seed.to_le_bytes().to_vec();
        bytes.extend(self.size.to_le_bytes());
        ContentHash::of(&bytes)
    }
}

/// A step that waits for the disk.
#[derive(Debug)]
pub(crate) enum Queued {
    /// The file of a block, under the hash by which it was requested.
    File { name: ContentHash, bytes: Bytes },
    /// The row that says that a block is here. A transfer or an upload may wait for it.
    Row {
        name: ContentHash,
        size: u64,
        transfer: Option<TransferId>,
        is_cache: bool,
    },
    /// A shard. Only one that a transfer has brought replaces an earlier file of that shard.
    Shard {
        block: ContentHash,
        shard: Shard,
        file: ShardFile,
        transfer: Option<TransferId>,
    },
    /// No change. When the earlier steps are durable, the core is told to look at that block.
    Reconsider(ContentHash),
    /// The removal of a file.
    Unlink(ContentHash),
    /// A change that the core wants.
    Persist(Persist),
}

/// A step that became durable.
#[derive(Debug)]
pub(crate) struct Committed {
    pub(crate) queued: Queued,
    /// Covered versions whose bytes were deleted with it.
    pub(crate) dropped: Vec<Dropped>,
    pub(crate) handed_off: Vec<HandedOff>,
    /// Versions that the disk did not have before.
    pub(crate) fresh: Vec<(BlobId, VersionId)>,
}

/// A kept copy that became cache, or a shard that was given up.
#[derive(Debug)]
pub(crate) struct HandedOff {
    pub(crate) hash: ContentHash,
    pub(crate) piece: Piece,
    /// The versions that named that block then.
    pub(crate) naming: Vec<(RecordKey, Version)>,
}

/// A version of which a block was deleted.
#[derive(Debug)]
pub(crate) struct Dropped {
    pub(crate) key: RecordKey,
    pub(crate) version: VersionId,
    /// The live versions of which the awaited block was here at that moment.
    pub(crate) held: Vec<VersionId>,
}

/// The durable state of a disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct Platter {
    records: BTreeMap<RecordKey, (StateHash, Record)>,
    files: BTreeMap<ContentHash, Bytes>,
    /// The size of every block that is here.
    rows: BTreeMap<ContentHash, u64>,
    shards: BTreeMap<ContentHash, BTreeMap<Shard, ShardFile>>,
    /// Files whose rows are gone and that are to be unlinked.
    unclaimed: Vec<ContentHash>,
    /// Size and live owners of every block that a record names.
    owners: BTreeMap<ContentHash, (u64, BTreeSet<RecordKey>)>,
    /// Covered versions whose bytes are kept until the covering version's bytes are here.
    retained: BTreeMap<RecordKey, Vec<Version>>,
    missing: BTreeMap<ContentHash, Missing>,
    /// The rows that are cache.
    cache: BTreeSet<ContentHash>,
    /// Missing blocks whose kept copy was found rotten.
    damaged: BTreeSet<ContentHash>,
    /// Bytes for blocks; plenty if `None`.
    space: Option<u64>,
    layout: Layout,
    floors: Floors,
    members: BTreeMap<NodeId, Member>,
    contacts: Vec<String>,
    ledger: Ledger,
    time: TimeMemory,
    log: MemoryLog,
    /// The pins of undecided writes.
    pinned: BTreeMap<(ContentHash, RequestId), Pin>,
    /// The blocks that the records of the present commit name.
    committing: BTreeSet<ContentHash>,
    /// The blocks whose garbage collection is deferred.
    deferred: BTreeSet<ContentHash>,
    /// The kept copies that have gone or become cache, until the world looks at them.
    released: Vec<ContentHash>,
    incarnation: u64,
    volatile: Volatile,
    /// Bytes of all blocks.
    block_bytes: u64,
    /// Records of a shared base that lies under those of this disk.
    base: Option<Rc<Base>>,
    /// Only the reserve is free.
    is_short: bool,
    /// Half of the reserve is gone too.
    is_full: bool,
    plant: Option<Plant>,
}

impl Platter {
    fn apply(&mut self, queued: Queued) -> Committed {
        let mut dropped = Vec::new();
        let mut fresh = Vec::new();
        let mut handed_off = Vec::new();
        match &queued {
            Queued::File { name, bytes } => drop(self.files.insert(*name, *bytes)),
            Queued::Row {
                name,
                size,
                is_cache,
                ..
            } => {
                if *is_cache && retention::arrives_as_cache(self.copy(*name), self.is_pinned(*name))
                {
                    self.cache.insert(*name);
                } else {
                    self.cache.remove(name);
                }
                let replaced = self.rows.insert(*name, *size);
                self.block_bytes = self.block_bytes + size - replaced.unwrap_or(0);
                self.damaged.remove(name);
                self.on_block(*name);
            }
            Queued::Shard {
                block,
                shard,
                file,
                transfer,
            } => {
                if transfer.is_some() || !self.lists_shard(*block, *shard) {
                    self.add_shard(*block, *shard, file.clone());
                }
            }
            Queued::Reconsider(_) => {}
            Queued::Unlink(name) => self.unlink(*name),
            Queued::Persist(persist) => {
                self.defer(persist);
                let pinned_before: Vec<ContentHash> = persist
                    .pins
                    .iter()
                    .filter_map(|change| self.change_pin(*change))
                    .collect();
                self.commit_records(persist, &mut fresh, &mut dropped);
                self.follow_floors(persist);
                handed_off = self.change_keeping(persist);
                for member in &persist.members {
                    self.members.insert(member.id, member.clone());
                }
                persist
                    .log
                    .iter()
                    .cloned()
                    .for_each(|change| self.log.apply(change));
                pinned_before.into_iter().for_each(|hash| self.settle(hash));
                self.incarnation = persist.incarnation.unwrap_or(0).max(self.incarnation);
                if let Some(time) = &persist.time {
                    self.time.clone_from(time);
                }
                if let Some(ledger) = &persist.ledger {
                    self.ledger.clone_from(ledger);
                }
                if let Some(contacts) = &persist.contacts {
                    self.contacts.clone_from(contacts);
                }
            }
        }
        Committed {
            queued,
            dropped,
            handed_off,
            fresh,
        }
    }

    /// Stores the records of a persist. Adds the versions that are new here to `fresh`, and those
    /// whose bytes are deleted to `dropped`.
    fn commit_records(
        &mut self,
        persist: &Persist,
        fresh: &mut Vec<(BlobId, VersionId)>,
        dropped: &mut Vec<Dropped>,
    ) {
        // A commit is atomic, so one of its records may take over the bytes that an earlier
        // one releases.
        self.committing = persist
            .records
            .iter()
            .flat_map(|change| change.record.blocks())
            .map(|block| block.hash)
            .collect();
        for change in &persist.records {
            let before = self.record(change.key);
            for hash in retention::newly_kept(&before, &change.record) {
                self.cache.remove(&hash);
            }
            let unknown = change
                .record
                .versions()
                .iter()
                .filter(|version| !before.versions().contains(version));
            fresh.extend(unknown.map(|version| (change.key.blob, version.id())));
            let had: Vec<ContentHash> = hashes(before.versions())
                .filter(|hash| self.has_row(*hash))
                .collect();
            self.put_record(change);
            if persist.dropped_at.is_some() {
                self.forget_dropped(change.key);
            }
            let record = self.record(change.key);
            let is_gone = |block: Block| had.contains(&block.hash) && !self.has_row(block.hash);
            let gone = before
                .versions()
                .iter()
                .filter(|version| version.content.blocks().any(is_gone));
            dropped.extend(gone.map(|version| Dropped {
                key: change.key,
                version: version.id(),
                held: self.arrived(&record, version),
            }));
        }
        for hash in std::mem::take(&mut self.committing) {
            self.settle(hash);
        }
    }

    /// Adds or removes a pin. Returns the block of a pin that is removed.
    fn change_pin(&mut self, change: PinChange) -> Option<ContentHash> {
        match change {
            PinChange::Add(pin) => {
                self.cache.remove(&pin.hash);
                self.pinned.insert((pin.hash, pin.request), pin);
                None
            }
            PinChange::Remove(hash, request) => self.pinned.remove(&(hash, request)).map(|_| hash),
        }
    }

    /// The blocks that undecided writes pin.
    pub(crate) fn pinned(&self) -> impl Iterator<Item = ContentHash> {
        self.pinned.keys().map(|(hash, _)| *hash)
    }

    fn is_pinned(&self, hash: ContentHash) -> bool {
        self.pinned().any(|pinned| pinned == hash)
    }

    /// The versions that are here with their bytes.
    pub(crate) fn held(&self) -> BTreeSet<(BlobId, VersionId)> {
        let held = |(key, record): (&RecordKey, &Record)| {
            let versions = record
                .versions()
                .iter()
                .filter(|version| self.has_bytes_of(version));
            versions
                .map(|version| (key.blob, version.id()))
                .collect::<Vec<_>>()
        };
        self.records().flat_map(held).collect()
    }

    /// Whether a start from this state differs from a start from `other`.
    pub(crate) fn differs(&self, other: &Self) -> bool {
        (self.incarnation, &self.records, &self.log)
            != (other.incarnation, &other.records, &other.log)
    }

    /// A node need not keep all blocks of a file, so the last one stands for them.
    fn has_bytes_of(&self, version: &Version) -> bool {
        version
            .content
            .blocks()
            .last()
            .is_none_or(|block| self.has_row(block.hash))
    }

    /// The versions of `record` for whose bytes `covered` need not wait.
    fn arrived(&self, record: &Record, covered: &Version) -> Vec<VersionId> {
        let is_here = |version: &&Version| {
            retention::awaited_block(version, covered).is_none_or(|block| self.has_row(block.hash))
        };
        record
            .versions()
            .iter()
            .filter(is_here)
            .map(Version::id)
            .collect()
    }

    fn put_record(&mut self, change: &RecordChange) {
        let mut record = change.record.clone();
        if self.plant == Some(Plant::DropTombstones)
            && record
                .winner()
                .is_some_and(|winner| winner.content == Content::Tombstone)
        {
            return;
        }
        if self.plant == Some(Plant::OneSibling) {
            record = Record::from(record.winner().cloned().into_iter().collect::<Vec<_>>());
        }
        let key = change.key;
        let old = self
            .records
            .insert(key, (change.state, record.clone()))
            .map(|(_, record)| record)
            .unwrap_or_default();
        if record.winner().is_none() {
            self.records.remove(&key);
        }
        let named = |record: &Record| -> BTreeSet<(ContentHash, u64)> {
            record
                .blocks()
                .map(|block| (block.hash, block.size))
                .collect()
        };
        for (hash, size) in named(&record) {
            self.owners
                .entry(hash)
                .or_insert((size, BTreeSet::new()))
                .1
                .insert(key);
        }
        for (hash, _) in named(&old).difference(&named(&record)) {
            if let Some((_, keys)) = self.owners.get_mut(hash) {
                keys.remove(&key);
            }
        }
        if self.plant != Some(Plant::EarlyGc) {
            let removed = retention::removed_versions(&old, &record).cloned();
            self.retained.entry(key).or_default().extend(removed);
        }
        self.release(key);
        let archived = archive::key_of(&record)
            .and_then(|(of, _)| self.retained.keys().copied().find(|key| key.blob == of));
        archived.into_iter().for_each(|key| self.release(key));
        for (hash, _) in named(&old).union(&named(&record)) {
            self.settle(*hash);
        }
    }

    fn on_block(&mut self, hash: ContentHash) {
        let owners = self
            .owners
            .get(&hash)
            .map(|(_, keys)| keys.clone())
            .unwrap_or_default();
        owners.into_iter().for_each(|key| self.release(key));
        self.settle(hash);
    }

    /// Releases covered versions whose covering bytes are here.
    fn release(&mut self, key: RecordKey) {
        // The removal of a tombstone ends no wait.
        if !self.records.contains_key(&key) {
            return;
        }
        let Some(mut retained) = self.retained.remove(&key) else {
            return;
        };
        let before: Vec<ContentHash> = hashes(&retained).collect();
        let record = self.record(key);
        retained.retain(|covered| self.must_retain(key.blob, covered, &record));
        if !retained.is_empty() {
            self.retained.insert(key, retained);
        }
        before.into_iter().for_each(|hash| self.settle(hash));
    }

    /// Whether the bytes of a version that `record` has lost must stay.
    fn must_retain(&self, blob: BlobId, lost: &Version, record: &Record) -> bool {
        let record_of = |blob| {
            Ok(self
                .records()
                .find(|(key, _)| key.blob == blob)
                .map(|(_, record)| record.clone()))
        };
        let Ok(wait) = retention::wait::<Infallible>(blob, lost, record, record_of, |hash| {
            Ok(self.has_row(hash))
        });
        // Unlike the real store, this disk also keeps the bytes of a sibling that was dropped
        // without being covered.
        wait.is_some()
            || !record
                .versions()
                .iter()
                .any(|version| version.dominates(lost))
    }

    fn references(&self, hash: ContentHash) -> References {
        let is_named = self
            .owners
            .get(&hash)
            .is_some_and(|(_, keys)| !keys.is_empty());
        References {
            is_used_by_record: is_named
                || self.committing.contains(&hash)
                || self
                    .retained
                    .values()
                    .any(|retained| hashes(retained).any(|claimed| claimed == hash)),
            is_pinned: self.is_pinned(hash),
            is_deferred: self.deferred.contains(&hash),
            is_in_use: self.volatile.guards.contains(hash),
        }
    }

    /// Decides whether a block is missing, here, or without an owner.
    fn settle(&mut self, hash: ContentHash) {
        let owner = self
            .owners
            .get(&hash)
            .and_then(|(size, keys)| Some((*size, *keys.first()?)));
        let here = self.rows.contains_key(&hash);
        if owner.is_none() {
            self.damaged.remove(&hash);
        }
        match owner {
            Some((size, key)) if !here => {
                self.missing.insert(hash, Missing { hash, size, key });
            }
            Some(_) => {
                self.missing.remove(&hash);
            }
            None => {
                self.missing.remove(&hash);
                self.owners.remove(&hash);
                if self.shards.contains_key(&hash) && self.references(hash).is_garbage() {
                    self.shards.remove(&hash);
                    self.released.push(hash);
                }
                if let Some(size) = self
                    .rows
                    .get(&hash)
                    .copied()
                    .filter(|_| self.references(hash).is_garbage())
                {
                    self.rows.remove(&hash);
                    self.block_bytes -= size;
                    self.cache.remove(&hash);
                    self.unclaimed.push(hash);
                    self.released.push(hash);
                }
            }
        }
    }

    /// Removes blocks without an owner and files without rows, as at a start.
    fn sweep(&mut self) {
        let all: Vec<ContentHash> = self.rows().chain(self.coded_blocks()).collect();
        all.into_iter().for_each(|hash| self.settle(hash));
        self.unclaimed.clear();
        self.files.retain(|hash, _| self.rows.contains_key(hash));
        if self.plant == Some(Plant::CollectTombstones) {
            self.records.retain(|_, (_, record)| {
                record
                    .winner()
                    .is_some_and(|winner| winner.content != Content::Tombstone)
            });
        }
    }

    /// All records.
    pub(crate) fn records(&self) -> impl Iterator<Item = (&RecordKey, &Record)> {
        self.records.iter().map(|(key, (_, record))| (key, record))
    }

    /// The record of that key, unless it is only in the base.
    pub(crate) fn own_record(&self, key: RecordKey) -> Option<&Record> {
        self.records.get(&key).map(|(_, record)| record)
    }

    pub(crate) fn floors(&self) -> &Floors {
        &self.floors
    }

    /// The log.
    pub(crate) fn log(&self) -> &MemoryLog {
        &self.log
    }

    /// The files of blocks.
    pub(crate) fn files(&self) -> &BTreeMap<ContentHash, Bytes> {
        &self.files
    }

    /// The blocks that have a row.
    pub(crate) fn rows(&self) -> impl Iterator<Item = ContentHash> {
        self.rows.keys().copied()
    }

    /// Whether a block has a row.
    pub(crate) fn has_row(&self, hash: ContentHash) -> bool {
        self.rows.contains_key(&hash)
    }

    /// Whether a block is here with the right bytes.
    pub(crate) fn is_sound(&self, hash: ContentHash) -> bool {
        self.has_row(hash)
            && self
                .files
                .get(&hash)
                .is_some_and(|bytes| bytes.hash() == hash)
    }

    /// A block that has a row and no file.
    pub(crate) fn unfounded(&self) -> Option<ContentHash> {
        self.rows
            .keys()
            .find(|hash| !self.files.contains_key(hash))
            .copied()
    }

    fn lookup(&self, key: RecordKey) -> Option<Record> {
        let own = self.records.get(&key).map(|(_, record)| record.clone());
        own.or_else(|| self.base.as_ref().and_then(|base| base.record(key)))
    }

    /// The items from `from` on, in the order of their keys: those of the base if the disk has
    /// nothing newer.
    fn items(&self, from: RecordKey) -> impl Iterator<Item = (RecordKey, Item)> {
        let item = |(key, (state, _)): (&RecordKey, &(StateHash, Record))| {
            (
                *key,
                Item {
                    key: key.hash,
                    state: *state,
                },
            )
        };
        let mut own = self.records.range(from..).map(item).peekable();
        let mut below = self
            .base
            .iter()
            .flat_map(move |base| base.items(from))
            .peekable();
        std::iter::from_fn(move || match (own.peek(), below.peek()) {
            (Some((mine, _)), Some((theirs, _))) if mine == theirs => {
                below.next();
                own.next()
            }
            (Some((mine, _)), Some((theirs, _))) if mine > theirs => below.next(),
            (None, Some(_)) => below.next(),
            (Some(_), _) | (None, None) => own.next(),
        })
    }

    fn record(&self, key: RecordKey) -> Record {
        self.lookup(key).unwrap_or_default()
    }
}

/// The blocks of these versions.
fn hashes(versions: &[Version]) -> impl Iterator<Item = ContentHash> {
    versions
        .iter()
        .flat_map(|version| version.content.blocks())
        .map(|block| block.hash)
}

/// A disk.
#[derive(Debug)]
pub(crate) struct Disk {
    platter: Rc<RefCell<Platter>>,
    queue: VecDeque<Queued>,
    /// Number of queued steps that the running fsync covers.
    syncing: Option<usize>,
    plant: Option<Plant>,
}

impl Disk {
    pub(crate) fn new(plant: Option<Plant>) -> Self {
        let platter = Platter {
            incarnation: 0,
            plant,
            ..Platter::default()
        };
        Self {
            platter: Rc::new(RefCell::new(platter)),
            queue: VecDeque::new(),
            syncing: None,
            plant,
        }
    }

    /// The log on it.
    pub(crate) fn log(&self) -> Ref<'_, MemoryLog> {
        Ref::map(self.platter.borrow(), |platter| &platter.log)
    }

    pub(crate) fn view(&self) -> View {
        View(Rc::clone(&self.platter))
    }

    /// Starts from this disk: sweeps it, and raises the incarnation durably.
    pub(crate) fn open(&mut self) -> (u64, Vec<Member>, Vec<String>) {
        let mut platter = self.platter.borrow_mut();
        platter.sweep();
        if self.plant != Some(Plant::SameIncarnation) || platter.incarnation == 0 {
            platter.incarnation += 1;
        }
        (
            platter.incarnation,
            platter.members.values().cloned().collect(),
            platter.contacts.clone(),
        )
    }

    /// Sets whether only the reserve is free.
    pub(crate) fn run_short(&self, is_short: bool) {
        self.platter.borrow_mut().is_short = is_short;
    }

    /// Sets whether half of the reserve is gone too, so that the log has no room either.
    pub(crate) fn fill(&self, is_full: bool) {
        let mut platter = self.platter.borrow_mut();
        (platter.is_short, platter.is_full) = (is_full, is_full);
    }

    /// The kept copies that have gone or become cache since the last call.
    pub(crate) fn take_released(&self) -> Vec<ContentHash> {
        std::mem::take(&mut self.platter.borrow_mut().released)
    }

    /// Lays the disk over the records of a shared base.
    pub(crate) fn lay_over(&self, base: &Rc<Base>) {
        self.platter.borrow_mut().base = Some(Rc::clone(base));
    }

    /// Sets the members that are known from an earlier generation.
    pub(crate) fn remember(&mut self, members: Vec<Member>) {
        self.platter.borrow_mut().members = members
            .into_iter()
            .map(|member| (member.id, member))
            .collect();
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.platter.borrow().incarnation
    }

    /// A copy of the durable state.
    pub(crate) fn image(&self) -> Platter {
        Platter {
            volatile: Volatile::default(),
            is_short: false,
            is_full: false,
            ..self.platter.borrow().clone()
        }
    }

    /// Replaces the durable state. Returns the one before.
    pub(crate) fn put_back(&mut self, image: Platter) -> Platter {
        (self.queue, self.syncing) = (VecDeque::new(), None);
        self.platter.replace(image)
    }

    /// The node takes another key, so its incarnations begin again.
    pub(crate) fn take_key(&mut self) {
        self.platter.borrow_mut().incarnation = 0;
    }

    /// Queues a step.
    pub(crate) fn queue(&mut self, mut queued: Queued) {
        if let (Some(Plant::LostUpdate), Queued::Persist(persist)) = (self.plant, &mut queued) {
            let waits = |key: RecordKey| {
                self.queue.iter().any(|queued| match queued {
                    Queued::File { .. }
                    | Queued::Row { .. }
                    | Queued::Shard { .. }
                    | Queued::Reconsider(_)
                    | Queued::Unlink(_) => false,
                    Queued::Persist(earlier) => {
                        earlier.records.iter().any(|change| change.key == key)
                    }
                })
            };
            persist.records.retain(|change| !waits(change.key));
        }
        self.queue.push_back(queued);
    }

    /// Queues a block that arrived: its file, and then its row.
    pub(crate) fn queue_block(
        &mut self,
        name: ContentHash,
        bytes: Bytes,
        transfer: Option<TransferId>,
    ) {
        self.queue_copy(name, bytes, transfer, false);
    }

    /// Queues the file and then the row of a block that arrived, and that may become cache.
    pub(crate) fn queue_copy(
        &mut self,
        name: ContentHash,
        bytes: Bytes,
        transfer: Option<TransferId>,
        is_cache: bool,
    ) {
        let file = Queued::File { name, bytes };
        let row = Queued::Row {
            name,
            size: bytes.size,
            transfer,
            is_cache,
        };
        let (first, second) = if self.plant == Some(Plant::RowBeforeFile) {
            (row, file)
        } else {
            (file, row)
        };
        self.queue.extend([first, second]);
    }

    /// Begins an fsync of everything queued. Returns false if nothing is queued or an fsync is
    /// running.
    pub(crate) fn begin(&mut self) -> bool {
        let begins = self.syncing.is_none() && !self.queue.is_empty();
        if begins {
            self.syncing = Some(self.queue.len());
        }
        begins
    }

    /// Ends the fsync, and returns what became durable.
    pub(crate) fn finish(&mut self) -> Vec<Committed> {
        let count = self.syncing.take().unwrap_or(0);
        self.commit(count)
    }

    /// The process dies, and the first `count` queued steps reach the disk. Returns them, and the
    /// number of lost ones.
    pub(crate) fn crash(&mut self, count: usize) -> (Vec<Committed>, usize) {
        self.syncing = None;
        let kept = self.commit(count.min(self.queue.len()));
        let lost = self.queue.len();
        self.queue.clear();
        self.platter.borrow_mut().volatile = Volatile::default();
        (kept, lost)
    }

    fn commit(&mut self, count: usize) -> Vec<Committed> {
        let mut platter = self.platter.borrow_mut();
        let committed = self
            .queue
            .drain(..count)
            .map(|queued| platter.apply(queued))
            .collect();
        self.queue
            .extend(platter.unclaimed.drain(..).map(Queued::Unlink));
        committed
    }

    pub(crate) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// The first persist in the queue, if there is one.
    pub(crate) fn next_persist(&self) -> Option<gossip_cdn_protocol::calls::PersistId> {
        self.queue.iter().find_map(|queued| match queued {
            Queued::File { .. }
            | Queued::Row { .. }
            | Queued::Shard { .. }
            | Queued::Reconsider(_)
            | Queued::Unlink(_) => None,
            Queued::Persist(persist) => Some(persist.id),
        })
    }

    /// The bytes of a block that is here.
    pub(crate) fn bytes(&self, hash: ContentHash) -> Option<Bytes> {
        let platter = self.platter.borrow();
        platter
            .files
            .get(&hash)
            .copied()
            .filter(|_| platter.rows.contains_key(&hash))
    }

    /// The durable record of a key; empty if there is none.
    pub(crate) fn record(&self, key: RecordKey) -> Record {
        self.platter.borrow().record(key)
    }

    /// Whether a block is here or on its way to the disk.
    pub(crate) fn expects(&self, hash: ContentHash) -> bool {
        let queued = |queued: &Queued| matches!(queued, Queued::Row { name, .. } if *name == hash);
        self.bytes(hash).is_some() || self.queue.iter().any(queued)
    }

    /// The first missing block at `after` or behind it.
    pub(crate) fn lacks(&self, after: ContentHash) -> Option<Missing> {
        self.platter
            .borrow()
            .missing
            .range(after..)
            .next()
            .map(|(_, missing)| missing.clone())
    }

    /// The durable state, to be inspected.
    pub(crate) fn platter(&self) -> Ref<'_, Platter> {
        self.platter.borrow()
    }
}
