//! Relaxes the checker's rules for networks in which disks are copied, restored from a backup, or
//! corrupted.
//!
//! Data that is still on some disk, or arrives in a message in flight, must survive as usual. The
//! exceptions are:
//!
//! 1. A version is lost if, after a restore, no disk has it or a version that covers it. Until it
//!    reappears on a disk, the checker expects the versions that it covered instead. Even an
//!    acknowledged version can be lost, because `copies=1` promises only one disk.
//! 2. A restore or bit rot can destroy a block. The checker then expects the block only while
//!    some disk has it together with a surviving version that refers to it. Other disks may delete
//!    their copies along with the versions that referred to them, even if they fetched the block
//!    again for another blob.
//! 3. An ack describes the disk at the time it was sent. It still counts as a copy for a waiting
//!    write if the disk is later restored, the version is overwritten, or the block is corrupted.
//! 4. A node that replaces its key while a write waits for its ack may count as two copies, because
//!    an ack identifies the node only by its id.
//! 5. After a disk is copied or restored, its key's timestamps no longer prove causality from the
//!    time of the copied state. For versions written with that key since then, the checker trusts
//!    the vector clocks, as the nodes must. All other versions, including those written with a
//!    replacement key, are checked against the true causal order.
//! 6. Two nodes that share a key can give the same id to two concurrent versions, and nodes keep
//!    both. The ids of that blob's versions are then ambiguous, so vector clocks decide which
//!    versions must survive.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::{BlobId, ContentHash, NodeId, Record, Version, VersionId};

use super::{Checker, Made};
use crate::disk::Platter;
use crate::disk::shards::is_readable;

#[derive(Debug, Default)]
pub(super) struct Memory {
    /// Versions that are on no disk any more.
    lost: BTreeSet<(BlobId, VersionId)>,
    /// Bytes that some disk lost.
    endangered: BTreeSet<ContentHash>,
    /// Versions that hosts held before their disks were put back or lost bytes.
    had: BTreeSet<(usize, BlobId, VersionId)>,
    /// Bytes that rotted on a host's disk. They also count for versions that were about to name
    /// them.
    rotted: BTreeSet<(usize, ContentHash)>,
    /// Keys whose stamps prove nothing, and since when, in the world's microseconds.
    doubtful: BTreeMap<NodeId, u64>,
    /// Keys that hosts gave up for others.
    given_up: BTreeSet<(usize, NodeId)>,
    /// When keys were given up.
    changes: Vec<u64>,
    /// Versions that are covered by another version of the same name, with everything that their
    /// writers had seen.
    twins: Vec<Twin>,
    /// For the blobs of rule 6: all durable versions, merged.
    pub(super) ambiguous: BTreeMap<BlobId, Record>,
}

#[derive(Debug)]
struct Twin {
    blob: BlobId,
    version: Version,
    covers: BTreeSet<VersionId>,
}

impl Memory {
    pub(super) fn is_twin(&self, blob: BlobId, version: &Version) -> bool {
        self.twins_of(blob, version.id())
            .any(|twin| twin.version == *version)
    }

    pub(super) fn has_twin(&self, blob: BlobId, id: VersionId) -> bool {
        self.twins_of(blob, id).next().is_some()
    }

    /// The blocks of a blob's versions whose names other versions have too.
    pub(super) fn blocks_of_twins(&self, blob: BlobId) -> impl Iterator<Item = ContentHash> {
        self.twins
            .iter()
            .filter(move |twin| twin.blob == blob)
            .flat_map(|twin| twin.version.content.blocks())
            .map(|block| block.hash)
    }

    fn twins_of(&self, blob: BlobId, id: VersionId) -> impl Iterator<Item = &Twin> {
        self.twins
            .iter()
            .filter(move |twin| twin.blob == blob && twin.version.id() == id)
    }

    /// Number of keys that were taken since then.
    pub(super) fn keys_taken_since(&self, at: u64) -> usize {
        self.changes.iter().filter(|taken| **taken >= at).count()
    }

    pub(super) fn is_lost(&self, blob: BlobId, id: VersionId) -> bool {
        self.lost.contains(&(blob, id))
    }

    pub(super) fn is_endangered(&self, hash: ContentHash) -> bool {
        self.endangered.contains(&hash)
    }

    pub(super) fn on_durable(&mut self, blob: BlobId, id: VersionId) {
        self.lost.remove(&(blob, id));
    }

    fn is_doubtful(&self, key: NodeId, at: u64) -> bool {
        self.doubtful.get(&key).is_some_and(|since| *since <= at)
    }
}

/// The blocks that are named on a disk by a version that is expected to stay.
fn referenced(
    disk: &Platter,
    expected: &BTreeMap<BlobId, BTreeSet<VersionId>>,
) -> impl Iterator<Item = ContentHash> {
    let stays =
        |blob: BlobId, id: VersionId| expected.get(&blob).is_some_and(|live| live.contains(&id));
    let versions = disk.records().flat_map(move |(key, record)| {
        record
            .versions()
            .iter()
            .filter(move |version| stays(key.blob, version.id()))
    });
    versions
        .flat_map(|version| version.content.blocks())
        .map(|block| block.hash)
}

impl Checker {
    /// Whether there is a key that does not belong to one node alone.
    pub(crate) fn has_doubts(&self) -> bool {
        !self.memory.doubtful.is_empty()
    }

    /// Whether that key is one of them.
    pub(super) fn is_doubted(&self, key: NodeId) -> bool {
        self.memory.doubtful.contains_key(&key)
    }

    /// If the disk of a key were copied or put back as it is now, the stamps of the key would prove
    /// nothing from this time on. Versions that still wait for the disk are not on it.
    pub(crate) fn horizon(&self, key: NodeId) -> u64 {
        let of_key = self
            .made
            .values()
            .flat_map(|versions| versions.values())
            .filter(|made| made.version.writer == key && !made.durable);
        of_key.map(|made| made.at).min().unwrap_or(self.now)
    }

    /// A disk with that key was copied or put back.
    pub(crate) fn on_doubt(&mut self, key: NodeId, since: u64) {
        let held = self.memory.doubtful.entry(key).or_insert(since);
        *held = since.min(*held);
    }

    /// The disk of a host was put back from `before` to a state with that key. `disks` are all
    /// present disks.
    pub(crate) fn on_put_back(
        &mut self,
        host: usize,
        key: NodeId,
        before: &Platter,
        disks: &[&Platter],
    ) {
        self.memory.given_up.remove(&(host, key));
        self.on_lost(host, before, disks);
    }

    /// A disk has lost something that it had `before`. `disks` are all present disks.
    pub(crate) fn on_lost(&mut self, host: usize, before: &Platter, disks: &[&Platter]) {
        for (blob, id) in before.held() {
            let covered = self
                .made(blob, id)
                .into_iter()
                .flat_map(|made| made.covers.clone())
                .collect::<Vec<_>>();
            self.memory
                .had
                .extend(covered.into_iter().chain([id]).map(|id| (host, blob, id)));
        }
        let on_some_disk = |blob: BlobId, id: VersionId| {
            let records = disks
                .iter()
                .flat_map(|disk| disk.records())
                .filter(|(key, _)| key.blob == blob);
            records
                .into_iter()
                .any(|(_, record)| self.holds(blob, record, id))
        };
        let durable = self.made.iter().flat_map(|(blob, versions)| {
            versions
                .iter()
                .filter(|(_, made)| made.durable)
                .map(|(id, _)| (*blob, *id))
                .collect::<Vec<_>>()
        });
        let lost: Vec<(BlobId, VersionId)> = durable
            .filter(|(blob, id)| !on_some_disk(*blob, *id))
            .collect();
        self.memory.lost.extend(lost);
        self.memory
            .endangered
            .extend(before.rows().chain(before.coded_blocks()));
        // If a covering version is lost, the version that it covered is live again, and its bytes
        // may be gone already.
        let here = self.referenced(disks.iter().copied());
        let all = self
            .made
            .values()
            .flat_map(|versions| versions.values())
            .flat_map(Made::hashes);
        let gone: Vec<ContentHash> = all.filter(|hash| !here.contains(hash)).collect();
        self.memory.endangered.extend(gone);
    }

    /// The bytes that can be read from disks on which a version names them that is expected to
    /// stay.
    pub(crate) fn referenced<'a>(
        &self,
        disks: impl Iterator<Item = &'a Platter>,
    ) -> BTreeSet<ContentHash> {
        let expected = self.expected();
        let mut pieces = BTreeMap::<_, Vec<_>>::new();
        for disk in disks {
            for hash in referenced(disk, &expected) {
                let whole = disk.is_sound(hash).then_some(Piece::Whole);
                pieces
                    .entry(hash)
                    .or_default()
                    .extend(disk.sound_shards(hash).map(Piece::Shard).chain(whole));
            }
        }
        pieces
            .into_iter()
            .filter(|(_, pieces)| is_readable(pieces))
            .map(|(hash, _)| hash)
            .collect()
    }

    /// These bytes may be lost.
    pub(crate) fn endanger(&mut self, hash: ContentHash) {
        self.memory.endangered.insert(hash);
    }

    /// A host has handed off its copy of these versions, after enough others had theirs. Its acks
    /// still count.
    pub(crate) fn on_handed_off(
        &mut self,
        host: usize,
        versions: impl Iterator<Item = (BlobId, VersionId)>,
    ) {
        self.memory
            .had
            .extend(versions.map(|(blob, id)| (host, blob, id)));
    }

    /// A host found that bytes on its disk have rotted.
    pub(crate) fn on_rotten(&mut self, host: usize, hash: ContentHash) {
        self.memory.rotted.insert((host, hash));
    }

    /// Whether a host had a version before its disk was put back or the version's bytes rotted.
    pub(super) fn had(&self, host: usize, blob: BlobId, id: VersionId) -> bool {
        let mut hashes = self.made(blob, id).into_iter().flat_map(Made::hashes);
        self.memory.had.contains(&(host, blob, id))
            || hashes.any(|hash| self.memory.rotted.contains(&(host, hash)))
    }

    /// The core of a host has ended because its key is used elsewhere.
    pub(crate) fn on_renounced(&mut self, host: usize, key: NodeId, why: &str) {
        self.require(self.is_doubted(key), || {
            format!("n{host} gives up a key that is its own alone: {why}")
        });
    }

    /// A host gives up a key and takes another.
    pub(crate) fn on_given_up(&mut self, host: usize, key: NodeId) {
        let first = self.memory.given_up.insert((host, key));
        self.require(first, || format!("n{host} gives up the key of {key} twice"));
        self.memory.changes.push(self.now);
    }

    /// Fails if a host writes under a key that it has given up.
    pub(super) fn check_key(&mut self, host: usize, key: NodeId) {
        let given_up = self.memory.given_up.contains(&(host, key));
        self.require(!given_up, || {
            format!("n{host} writes under the key of {key}, which it gave up")
        });
    }

    /// Whether `upper` covers `lower` only by its vector clock, because the stamps of the key of
    /// `lower` prove nothing.
    pub(super) fn covers_by_name(&self, blob: BlobId, upper: VersionId, lower: VersionId) -> bool {
        if self.memory.doubtful.is_empty() {
            return false;
        }
        if self.memory.ambiguous.contains_key(&blob) {
            let named = |id| {
                self.made(blob, id)
                    .map(|made| &made.version)
                    .into_iter()
                    .chain(self.memory.twins_of(blob, id).map(|twin| &twin.version))
            };
            return named(upper).any(|upper| named(lower).any(|lower| upper.dominates(lower)));
        }
        let (Some(upper), Some(lower)) = (self.made(blob, upper), self.made(blob, lower)) else {
            return false;
        };
        self.memory.is_doubtful(lower.version.writer, lower.at)
            && upper.version.dominates(&lower.version)
    }

    /// Whether `upper` covers that one of two versions named `lower` that the other covers.
    pub(super) fn covers_twin(&self, blob: BlobId, upper: VersionId, lower: VersionId) -> bool {
        let upper = self.made(blob, upper);
        upper.is_some_and(|made| {
            self.memory
                .twins_of(blob, lower)
                .any(|twin| made.version.dominates(&twin.version))
        })
    }

    /// Everything that a writer covers if it had seen this record: its versions, and all that they
    /// cover.
    pub(super) fn seen(&self, blob: BlobId, before: &Record) -> BTreeSet<VersionId> {
        let mut seen = BTreeSet::new();
        for version in before.versions() {
            // If two versions share a name and the record has the covered one, the writer has not
            // seen the other.
            if let Some(twin) = self
                .memory
                .twins_of(blob, version.id())
                .find(|twin| twin.version == *version)
            {
                seen.extend(&twin.covers);
                continue;
            }
            seen.insert(version.id());
            seen.extend(
                self.made(blob, version.id())
                    .into_iter()
                    .flat_map(|made| &made.covers),
            );
        }
        seen
    }

    /// Two holders of one key may give two versions the same name. The version with the greater
    /// clock covers the other, or the one with the greater content if the clocks are equal. Returns
    /// whether this version covers the other; `None` if there is no other.
    pub(super) fn twin_of(&self, blob: BlobId, version: &Version) -> Option<bool> {
        let made = self
            .made(blob, version.id())
            .filter(|made| self.memory.is_doubtful(version.writer, made.at))?;
        (made.version != *version).then(|| version.dominates(&made.version))
    }

    /// Whether another holder of the key has made this very version. Two that delete a blob from
    /// one state do that.
    pub(super) fn is_repeated(&self, host: usize, blob: BlobId, version: &Version) -> bool {
        let earlier = self
            .made(blob, version.id())
            .filter(|made| made.durable || made.host != host);
        earlier.is_some_and(|made| {
            made.version == *version && self.memory.is_doubtful(version.writer, made.at)
        })
    }

    /// Adds a version whose name another one has, which it does not cover.
    pub(super) fn add_twin(&mut self, blob: BlobId, version: Version, covers: BTreeSet<VersionId>) {
        if self
            .made(blob, version.id())
            .is_some_and(|made| made.version != version && !made.version.dominates(&version))
        {
            let live = self.expected().remove(&blob).unwrap_or_default();
            let durable: Vec<Version> = live
                .into_iter()
                .filter_map(|id| self.made(blob, id))
                .map(|made| made.version.clone())
                .collect();
            self.memory.ambiguous.entry(blob).or_insert(durable.into());
        }
        self.memory.twins.push(Twin {
            blob,
            version,
            covers,
        });
    }

    /// Gives a version its name. Versions that covered an earlier version of that name still cover
    /// that one. They cover the new one only if their clocks say so.
    pub(super) fn add_made(&mut self, blob: BlobId, made: Made) {
        let id = made.version.id();
        let versions = self.made.entry(blob).or_default();
        let Some(before) = versions.insert(id, made).filter(|before| {
            versions
                .get(&id)
                .is_some_and(|made| made.version != before.version)
        }) else {
            return;
        };
        if self.memory.is_doubtful(id.writer, before.at) {
            versions
                .values_mut()
                .for_each(|made| _ = made.covers.remove(&id));
            self.add_twin(blob, before.version, before.covers);
        }
    }
}
