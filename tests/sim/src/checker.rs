//! Checks the invariants of blob replication after every event, and checks convergence after all
//! faults have healed.
//!
//! The checker records each new version together with the versions that its writer had seen. It
//! therefore knows the true causal order (`covers`) independently of the nodes, and checks their
//! vector clocks against that order.
//!
//! After every event:
//! 1. Only a client's write creates a version, and that version covers exactly the versions that
//!    its node had.
//! 2. A node sends a version or an incarnation number only after storing it durably.
//! 3. A node drops a version only when it has another version that covers it.
//! 4. A write is acknowledged only when it is durable. With `copies=N`, it must be durable on N
//!    nodes.
//! 5. A node sends an ack to a peer only if it has stored both the record and the promised block
//!    durably.
//! 6. No node accepts an incarnation number for a member unless that member has stored it.
//! 7. A page of a snapshot omits no record.
//! 8. A node deletes a version's blocks only when it has a covering version, and the last new
//!    block of that version unless it is ordered.
//! 9. A node replaces its key only if another node shares the key or its disk has lost data. It
//!    never writes with the old key again.
//!
//! [`memory`] relaxes these rules for disks that are copied or restored. [`ordered`] and [`reads`]
//! add the rules of strong buckets and conditional writes, and [`floors`] those of collected
//! tombstones.
//!
//! At the end, every node must have exactly the durable versions that no other durable version
//! covers, with their blocks and no others.

mod floors;
mod memory;
mod ordered;
mod reads;

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::io::{RecordChange, Written};
use gossip_cdn_protocol::log::disk::LogStore;
use gossip_cdn_protocol::wire::{Ack, RecordEntry};
use gossip_cdn_protocol::{
    BlobId, Block, Content, ContentHash, Member, NodeId, Record, Version, VersionId,
};

use crate::disk::{Disk, Dropped};
use crate::meter::Samples;
use memory::Memory;
pub(crate) use ordered::{Request, holds};
pub(crate) use reads::Visible;

/// How the GUIDs begin whose versions a hostile guest makes up. The checker does not follow these
/// blobs.
pub(crate) const WILD: [u8; 4] = *b"wild";

fn is_wild(blob: BlobId) -> bool {
    blob.0.as_bytes().starts_with(&WILD)
}

/// Whether a disk has the only block of a version. Of several blocks, an ack promises just the one
/// that it names.
fn has_promised_block(disk: &Disk, version: &Version, named: Option<ContentHash>) -> bool {
    let is_only = version.content.blocks().count() == 1;
    version
        .content
        .blocks()
        .filter(|block| is_only || Some(block.hash) == named)
        .all(|block| disk.bytes(block.hash).is_some())
}

/// A version that some node made.
#[derive(Debug)]
struct Made {
    version: Version,
    covers: BTreeSet<VersionId>,
    host: usize,
    /// When it was made, in the world's microseconds.
    at: u64,
    durable: bool,
    acknowledged: bool,
}

impl Made {
    fn hashes(&self) -> impl Iterator<Item = ContentHash> {
        self.version.content.blocks().map(|block| block.hash)
    }
}

/// Why a node may change its records. A recovery can take its last step while the node handles a
/// write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cause<'a> {
    pub(crate) write: Option<&'a Writing>,
    pub(crate) is_recovering: bool,
    /// The log of the node's disk and the last slot that it has applied, if it is recovering and
    /// complete.
    pub(crate) applied: Option<(NodeId, u64)>,
}

/// A write that a node is handling.
#[derive(Debug)]
pub(crate) struct Writing {
    pub(crate) before: Record,
    pub(crate) allowed: bool,
    /// The content that the version must have; `None` while it is unknown.
    pub(crate) content: Option<Content>,
    /// If the write completes a plain upload: the GUID of that upload's record, and its deletion.
    pub(crate) closing: Option<(BlobId, Box<Writing>)>,
}

impl Writing {
    /// Returns the part of this write that may change the record of `blob`.
    fn of(&self, blob: BlobId) -> &Self {
        match &self.closing {
            Some((upload, closing)) if *upload == blob => closing,
            Some(_) | None => self,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Checker {
    made: BTreeMap<BlobId, BTreeMap<VersionId, Made>>,
    /// The greatest incarnation of each node that is on a disk.
    issued: BTreeMap<NodeId, u64>,
    memory: Memory,
    orders: ordered::Orders,
    visible: Visible,
    gc: floors::GarbageCollection,
    /// The leader makes versions that no client has sent, because a bucket has versioning.
    /// The model of registers does not apply then.
    pub(crate) has_derived_versions: bool,
    /// Some disk has been at its reserve.
    pub(crate) was_short: bool,
    /// The blocks that wild blobs have named. A node may keep them.
    wild: BTreeSet<ContentHash>,
    now: u64,
    failure: Option<String>,
    acknowledged: u64,
}

impl Checker {
    /// Sets the time, in the world's microseconds.
    pub(crate) fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    pub(crate) fn fail(&mut self, what: String) {
        self.failure.get_or_insert(what);
    }

    pub(crate) fn require(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds && self.failure.is_none() {
            self.failure = Some(what());
        }
    }

    pub(crate) fn failure(&self) -> Option<&String> {
        self.failure.as_ref()
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    fn made(&self, blob: BlobId, id: VersionId) -> Option<&Made> {
        self.made.get(&blob).and_then(|versions| versions.get(&id))
    }

    /// Whether the writer of `upper` had `lower`, or a version that covers it.
    fn covers(&self, blob: BlobId, upper: VersionId, lower: VersionId) -> bool {
        let seen = self
            .made(blob, upper)
            .is_some_and(|made| made.covers.contains(&lower));
        seen || self.covers_by_name(blob, upper, lower) || self.covers_twin(blob, upper, lower)
    }

    /// Whether `upper` covers `lower`, which is a version of the same record. If versions share a
    /// name, their vector clocks decide.
    fn covers_there(&self, blob: BlobId, upper: &Version, lower: &Version) -> bool {
        let shared = [upper, lower]
            .iter()
            .any(|version| self.memory.has_twin(blob, version.id()));
        if shared {
            upper.dominates(lower)
        } else {
            self.covers(blob, upper.id(), lower.id())
        }
    }

    fn holds(&self, blob: BlobId, record: &Record, id: VersionId) -> bool {
        record
            .versions()
            .iter()
            .any(|version| version.id() == id || self.covers(blob, version.id(), id))
            || self.is_collected(blob, id)
    }

    /// A node asks for a record to be persisted. `before` is the record that it had.
    pub(crate) fn on_change(
        &mut self,
        host: usize,
        own: uuid::Uuid,
        before: &Record,
        change: &RecordChange,
        cause: Cause<'_>,
    ) {
        let blob = change.key.blob;
        let record = &change.record;
        if is_wild(blob) {
            return self.wild.extend(record.blocks().map(|block| block.hash));
        }
        if self.has_derived_versions {
            return;
        }
        let writing = cause.write.map(|writing| writing.of(blob));
        for version in record.versions() {
            let held = before.versions().contains(version);
            // A version that was lost in a power cut may be made again, exactly alike, by a writer
            // that had seen less.
            let lost = |made: &Made| made.version == *version && !made.durable && writing.is_some();
            let anew =
                self.made(blob, version.id()).is_some_and(lost) || !self.is_known(blob, version);
            if version.writer.0 == own && !held && anew {
                self.on_made(host, blob, version, writing);
            }
            if cause.is_recovering && !self.is_known(blob, version) {
                self.on_salvaged(host, blob, version, cause.applied);
            }
            if !held {
                self.check_place(host, blob, version);
            }
            let known = self.is_known(blob, version);
            self.require(known, || {
                format!("n{host} has version {version:?} of {blob}, which nobody wrote")
            });
        }
        for version in before.versions() {
            let kept = self.holds(blob, record, version.id());
            self.require(kept, || {
                format!(
                    "n{host} dropped version {} of {blob}, which nothing covers",
                    version.id()
                )
            });
        }
        for (n, version) in record.versions().iter().enumerate() {
            let covered = record
                .versions()
                .iter()
                .any(|other| self.covers_there(blob, other, version));
            self.require(!covered, || {
                format!(
                    "n{host} keeps version {} of {blob}, which another there covers",
                    version.id()
                )
            });
            let rank = |version: &Version| (version.writer.timeline(), version.id());
            let ordered = n == 0
                || rank(&record.versions()[n - 1]) > rank(version)
                || record.versions()[n - 1].id() == version.id()
                    && self.memory.has_twin(blob, version.id());
            self.require(ordered, || {
                format!("n{host} orders the versions of {blob} in another way")
            });
        }
    }

    /// Checks that a persist that completes a plain upload also deletes the upload's record.
    pub(crate) fn check_closing(
        &mut self,
        host: usize,
        writing: &Writing,
        changes: &[RecordChange],
    ) {
        let Some((upload, _)) = &writing.closing else {
            return;
        };
        let is_completed = changes
            .iter()
            .filter_map(|change| change.record.winner())
            .any(|winner| writing.content.as_ref() == Some(&winner.content));
        let is_closed = changes
            .iter()
            .any(|change| change.key.blob == *upload && !change.record.is_live());
        self.require(is_closed || !is_completed, || {
            format!("n{host} completes the upload {upload}, and leaves it open")
        });
    }

    fn on_made(&mut self, host: usize, blob: BlobId, version: &Version, writing: Option<&Writing>) {
        let id = version.id();
        let Some(writing) = writing else {
            self.fail(format!(
                "n{host} made version {id} of {blob} though nobody asked it to"
            ));
            return;
        };
        self.check_key(host, version.writer);
        self.require(writing.allowed, || {
            format!("n{host} wrote {id} of {blob} against its precondition")
        });
        let said = writing
            .content
            .as_ref()
            .is_none_or(|content| *content == version.content);
        self.require(said, || {
            format!("version {id} of {blob} does not say what its client said")
        });
        if self.is_repeated(host, blob, version) {
            return self.add_twin(blob, version.clone(), self.seen(blob, &writing.before));
        }
        let was_durable = self.made(blob, id).is_some_and(|made| made.durable);
        let twin = self.twin_of(blob, version);
        // No other node has seen a version that was lost before it was durable, so its stamp may be
        // used again.
        let free = self
            .made(blob, id)
            .is_none_or(|made| !made.durable && made.host == host)
            || twin.is_some();
        self.require(free, || {
            format!("n{host} used the name {id} of {blob} twice")
        });
        let mut covers = self.seen(blob, &writing.before);
        let is_gone = |id: &VersionId| {
            self.is_collected(blob, *id) || id.writer.is_log() && self.memory.is_lost(blob, *id)
        };
        covers.extend(
            self.covered_by(blob, version)
                .map(|made| made.version.id())
                .filter(is_gone),
        );
        if twin == Some(false) {
            self.add_twin(blob, version.clone(), covers);
            return;
        }
        let made = Made {
            version: version.clone(),
            covers,
            host,
            at: self.now,
            durable: twin.is_some() && was_durable,
            acknowledged: false,
        };
        self.add_made(blob, made);
    }

    /// Whether exactly this version was written.
    fn is_known(&self, blob: BlobId, version: &Version) -> bool {
        self.made(blob, version.id())
            .is_some_and(|made| made.version == *version)
            || self.memory.is_twin(blob, version)
    }

    /// A host's disk has versions that it did not have before. Returns how many of them were made
    /// elsewhere, and adds to `spread` how long they took.
    pub(crate) fn on_fresh(
        &self,
        host: usize,
        fresh: &[(BlobId, VersionId)],
        spread: &mut Samples,
    ) -> u64 {
        let from_elsewhere = fresh
            .iter()
            .filter_map(|(blob, id)| self.made(*blob, *id))
            .filter(|made| made.host != host);
        from_elsewhere.fold(0, |count, made| {
            spread.add(self.now - made.at);
            count + 1
        })
    }

    /// An incarnation of a node is on its disk.
    pub(crate) fn on_issued(&mut self, node: NodeId, incarnation: u64) {
        let issued = self.issued.entry(node).or_default();
        *issued = incarnation.max(*issued);
    }

    /// Checks a node's claims about other members.
    pub(crate) fn on_claims(&mut self, host: usize, claims: &[Member]) {
        for claim in claims {
            let issued = self.issued.get(&claim.id).copied().unwrap_or_default();
            let node = claim.id;
            let incarnation = claim.incarnation;
            self.require(incarnation <= issued, || {
                format!(
                    "n{host} believes in incarnation {incarnation} of {node}, which had {issued}"
                )
            });
        }
    }

    /// A record became durable at a node.
    pub(crate) fn on_durable(&mut self, host: usize, change: &RecordChange) {
        if let Some(merged) = self.memory.ambiguous.get_mut(&change.key.blob) {
            merged.merge(&change.record);
        }
        let Some(versions) = self.made.get_mut(&change.key.blob) else {
            return;
        };
        for version in change.record.versions() {
            let twin = self.memory.has_twin(change.key.blob, version.id());
            if let Some(made) = versions
                .get_mut(&version.id())
                .filter(|made| made.host == host || twin || version.writer.is_log())
            {
                made.durable = true;
            }
            self.memory.on_durable(change.key.blob, version.id());
        }
    }

    /// A node sends records.
    pub(crate) fn on_sent(&mut self, host: usize, entries: &[RecordEntry]) {
        let is_followed = !self.has_derived_versions;
        for entry in entries
            .iter()
            .filter(|entry| is_followed && !is_wild(entry.id))
        {
            for version in entry.versions.versions() {
                let durable = self.is_decided(entry.id, version)
                    || self
                        .made(entry.id, version.id())
                        .is_some_and(|made| made.durable);
                let known = self.is_known(entry.id, version);
                self.require(known, || {
                    format!(
                        "n{host} sends version {version:?} of {}, which nobody wrote",
                        entry.id
                    )
                });
                self.require(durable, || {
                    format!(
                        "n{host} sends version {} of {} before it is durable",
                        version.id(),
                        entry.id
                    )
                });
            }
        }
    }

    /// A node sends an ack, which promises that it has a version, or one that has overwritten it.
    pub(crate) fn on_ack(&mut self, host: usize, disk: &Disk, record: &Record, ack: Ack) {
        let version = record.version(ack.version);
        let has_bytes = |version: &Version| has_promised_block(disk, version, ack.block);
        let mut successors = record
            .versions()
            .iter()
            .filter(|version| self.covers(ack.id, version.id(), ack.version));
        let held = version.map_or_else(|| successors.any(has_bytes), has_bytes);
        self.require(held, || {
            format!(
                "n{host} sends an ack for {} of {} and does not hold it",
                ack.version, ack.id
            )
        });
    }

    /// A write is acknowledged. `record` is the durable record of the blob on the node's `disk`.
    /// `others` has the number, the disk and the record of each other node.
    pub(crate) fn on_acknowledged<'a>(
        &mut self,
        host: usize,
        written: &Written,
        disk: &'a Disk,
        record: Record,
        mut others: Vec<(usize, &'a Disk, Record)>,
    ) {
        let blob = written.blob;
        let id = written.version;
        self.acknowledged += 1;
        if self.has_derived_versions {
            return;
        }
        // A repeated request is answered from the log, even by a node that has since removed a
        // damaged record.
        let is_damaged = || {
            written.is_repeat
                && disk
                    .log()
                    .remembered()
                    .is_ok_and(|remembered| remembered.lacks.is_some())
        };
        let held = self.holds(blob, &record, id) || is_damaged();
        self.require(held, || {
            format!("n{host} acknowledged {id} of {blob}, which is not durable there")
        });
        others.push((host, disk, record));
        // A version that was covered since then was durable, or the covering one could not be
        // there.
        let has = |(number, disk, record): &&(usize, &Disk, Record)| {
            // A node whose disk was put back may have heard of the version again, and wait for the
            // bytes.
            self.had(*number, blob, id)
                || match record.version(id) {
                    // A copy of the disk has written a version of the same name, which covers this
                    // one.
                    Some(version)
                        if self.memory.has_twin(blob, id)
                            && version.content.payload() != written.payload.as_ref() =>
                    {
                        true
                    }
                    Some(version) => has_promised_block(disk, version, None),
                    None => self.holds(blob, record, id),
                }
        };
        let made_at = self.made(blob, id).map_or(0, |made| made.at);
        let durable = others.iter().filter(has).count() + self.memory.keys_taken_since(made_at);
        self.require(durable >= written.copies, || {
            format!(
                "n{host} acknowledged {id} of {blob} as durable on {} nodes, it is on {durable}",
                written.copies
            )
        });
        if let Some(made) = self
            .made
            .get_mut(&blob)
            .and_then(|versions| versions.get_mut(&id))
        {
            made.acknowledged = true;
        }
    }

    /// A node has deleted the bytes of a version.
    pub(crate) fn on_dropped(&mut self, host: usize, dropped: &Dropped) {
        let Dropped { key, version, held } = dropped;
        let covered = self.has_derived_versions
            || is_wild(key.blob)
            || held
                .iter()
                .any(|other| self.covers(key.blob, *other, *version));
        self.require(covered || self.is_collected(key.blob, *version), || {
            format!(
                "n{host} deleted the bytes of {version} of {} too early",
                key.blob
            )
        });
    }

    /// For every blob, the durable versions that no durable version covers.
    pub(crate) fn expected(&self) -> BTreeMap<BlobId, BTreeSet<VersionId>> {
        let mut expected = BTreeMap::new();
        for (blob, versions) in &self.made {
            let durable = versions
                .iter()
                .filter(|(id, made)| made.durable && !self.memory.is_lost(*blob, **id));
            let durable: Vec<(&VersionId, &Made)> = durable.collect();
            let covered: BTreeSet<&VersionId> =
                durable.iter().flat_map(|(_, made)| &made.covers).collect();
            let by_name = |id: VersionId| {
                durable
                    .iter()
                    .any(|(upper, _)| self.covers_by_name(*blob, **upper, id))
            };
            let live = durable
                .iter()
                .map(|(id, _)| **id)
                .filter(|id| !covered.contains(id) && !by_name(*id));
            let live: BTreeSet<VersionId> = match self.memory.ambiguous.get(blob) {
                Some(merged) => merged.versions().iter().map(Version::id).collect(),
                None => live.collect(),
            };
            if !live.is_empty() {
                expected.insert(*blob, live);
            }
        }
        expected
    }

    /// Why a disk is not yet in its final state, with everything in `expected`. `here` names the
    /// bytes that are on some disk. If blocks are placed, it need not have those itself.
    pub(crate) fn gap(
        &self,
        host: usize,
        disk: &Disk,
        expected: &BTreeMap<BlobId, BTreeSet<VersionId>>,
        here: &BTreeSet<ContentHash>,
        is_placed: bool,
    ) -> Option<String> {
        let platter = disk.platter();
        let found: BTreeMap<BlobId, &Record> = platter
            .records()
            .map(|(key, record)| (key.blob, record))
            .collect();
        if let Some(blob) = found
            .keys()
            .find(|blob| !expected.contains_key(blob) && !is_wild(**blob))
        {
            return Some(format!(
                "n{host} has {blob}, which was never durably written"
            ));
        }
        if let Some((blob, _)) = found
            .iter()
            .find(|(_, record)| platter.floors().collect(record))
        {
            return Some(format!(
                "n{host} keeps the tombstone of {blob} below its floor"
            ));
        }
        let mut named = BTreeSet::new();
        let mut waiting = BTreeSet::new();
        for (blob, live) in expected {
            let versions = found.get(blob).map_or(&[][..], |record| record.versions());
            let ids: BTreeSet<VersionId> = versions.iter().map(Version::id).collect();
            if let Some(lost) = live
                .difference(&ids)
                .find(|id| !self.is_collected(*blob, **id))
            {
                let kind = if self
                    .made(*blob, *lost)
                    .is_some_and(|made| made.acknowledged)
                {
                    "acknowledged"
                } else {
                    "durable"
                };
                return Some(format!(
                    "n{host} lacks version {lost} of {blob}, which was {kind}"
                ));
            }
            let has_returned = |version: &&Version| !live.contains(&version.id());
            if let Some(back) = versions
                .iter()
                .filter(has_returned)
                .find(|version| !self.may_return(*blob, version, platter.floors()))
                .map(Version::id)
            {
                return Some(format!(
                    "n{host} has version {back} of {blob}, which was covered"
                ));
            }
            for Block { hash, .. } in versions.iter().flat_map(|version| version.content.blocks()) {
                named.insert(hash);
                match platter.files().get(&hash) {
                    None if self.memory.is_endangered(hash) && !here.contains(&hash) => {
                        _ = waiting.insert(*blob)
                    }
                    None if versions.iter().any(|version| has_returned(&version)) => {
                        _ = waiting.insert(*blob)
                    }
                    None if is_placed && here.contains(&hash) => {}
                    None => return Some(format!("n{host} lacks the bytes {hash} of {blob}")),
                    Some(bytes) if bytes.hash() != hash => {
                        return Some(format!("n{host} holds wrong bytes for {hash}"));
                    }
                    Some(_) => {}
                }
            }
        }
        // The bytes of a covered version stay until the bytes of the covering version arrive.
        named.extend(
            waiting
                .iter()
                .filter_map(|blob| self.made.get(blob))
                .flat_map(|versions| versions.values().flat_map(Made::hashes)),
        );
        named.extend(
            waiting
                .iter()
                .flat_map(|blob| self.memory.blocks_of_twins(*blob)),
        );
        named.extend(&self.wild);
        named.extend(platter.pinned());
        if let Some(hash) = platter.unfounded() {
            return Some(format!(
                "n{host} says that the bytes {hash} are here, and has no file of them"
            ));
        }
        let nobodys = platter
            .rows()
            .chain(platter.files().keys().copied())
            .chain(platter.coded_blocks())
            .find(|hash| !named.contains(hash));
        nobodys.map(|hash| format!("n{host} keeps the bytes {hash}, which no version names"))
    }
}
