//! Checks that the removal of a plain part costs no block of the file that has taken it over.
//!
//! Both rules hold for every plain version of an upload that is durable, is on some disk, and was
//! not overwritten.
//!
//! 1. Each of its blocks stays on as many disks as were acknowledged for the part that brought it,
//!    less those that were lost since.
//! 2. A disk deletes a block with such a part only when it has that version too, even if its copy
//!    was not counted.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::wire::Ack;
use gossip_cdn_protocol::{BlobId, ContentHash, NodeId, Version, VersionId};

use crate::client::ClientRequest;
use crate::transcript;
use crate::world::World;
use crate::world::ordering::Durability;

type Name = (BlobId, VersionId);

/// A plain version with bytes.
#[derive(Debug)]
struct Promised {
    version: Version,
    blocks: BTreeMap<ContentHash, Durability>,
    /// The parts from which it has taken its blocks over, directly or through other parts.
    ancestors: BTreeSet<(ContentHash, Name)>,
}

/// The plain versions of uploads, and the nodes that have had them.
#[derive(Debug, Default)]
pub(super) struct Promises {
    versions: BTreeMap<Name, Promised>,
    stored: BTreeSet<(NodeId, Name)>,
}

impl Promises {
    /// All uploads have expired, so only the files count from now on.
    pub(super) fn forget_parts(&mut self) {
        self.versions.retain(|(blob, _), _| !blob.is_hidden());
    }
}

impl World {
    /// Writes, and follows the blocks of the new version if that is plain.
    pub(crate) fn write_in_upload(
        &mut self,
        host: usize,
        wish: ClientRequest,
    ) -> Option<ClientCall> {
        let blob = wish.write.blob?;
        let sources = wish.write.sources.clone();
        let before = self.pending(host, blob);
        let call = self.write(host, wish);
        let after = self.pending(host, blob);
        if let Some(version) = after
            .winner()
            .filter(|version| !version.writer.is_log() && !before.covers(version))
        {
            self.promise(host, blob, version, &sources);
        }
        call
    }

    fn promise(&mut self, host: usize, blob: BlobId, version: &Version, sources: &[BlobId]) {
        let unacknowledged = Durability {
            since: self.now,
            disks: 0,
        };
        let mut blocks = BTreeMap::from_iter(
            version
                .content
                .blocks()
                .map(|block| (block.hash, unacknowledged)),
        );
        let mut ancestors = BTreeSet::new();
        for name in sources
            .iter()
            .filter_map(|source| Some((*source, self.pending(host, *source).winner()?.id())))
        {
            let Some(part) = self.uploads.plain.versions.get(&name) else {
                continue;
            };
            blocks.extend(&part.blocks);
            ancestors.extend(
                part.blocks
                    .keys()
                    .map(|hash| (*hash, name))
                    .chain(part.ancestors.iter().copied()),
            );
        }
        self.coverage.plain_take_overs += u64::from(!sources.is_empty());
        self.coverage.chains += u64::from(
            !blob.is_hidden()
                && ancestors
                    .iter()
                    .any(|(_, (part, _))| !sources.contains(part)),
        );
        self.uploads.plain.versions.insert(
            (blob, version.id()),
            Promised {
                version: version.clone(),
                blocks,
                ancestors,
            },
        );
    }

    /// A client is told that a plain write is on so many disks. That says nothing about a file of
    /// several blocks.
    pub(super) fn on_plain_copies(&mut self, ack: Ack, copies: usize) {
        let Some(promised) = self.uploads.plain.versions.get_mut(&(ack.id, ack.version)) else {
            return;
        };
        let Some(block) = promised
            .version
            .content
            .payload()
            .and_then(|payload| payload.only_block())
        else {
            return;
        };
        promised
            .blocks
            .entry(block.hash)
            .and_modify(|durability| durability.disks = durability.disks.max(copies));
        self.check_plain_copies(block.hash);
    }

    /// A host's disk has versions that it did not have before.
    pub(in crate::world) fn on_stored(&mut self, host: usize, fresh: &[Name]) {
        let parts = fresh.iter().filter(|(blob, _)| blob.is_of_plain_upload());
        self.uploads
            .plain
            .stored
            .extend(parts.map(|name| (self.hosts[host].id, *name)));
    }

    /// The versions with that block for which the rules hold.
    fn standing(&self, hash: ContentHash) -> impl Iterator<Item = (BlobId, &Promised)> {
        let naming = self
            .uploads
            .plain
            .versions
            .iter()
            .filter(move |(_, promised)| promised.blocks.contains_key(&hash));
        naming
            .map(|((blob, _), promised)| (*blob, promised))
            .filter(|(blob, promised)| self.checker.is_standing(*blob, &promised.version))
    }

    fn check_plain_copies(&mut self, hash: ContentHash) {
        let short = self
            .standing(hash)
            .find_map(|(blob, promised)| Some((blob, self.shortfall(&promised.blocks)?)));
        if let Some((blob, shortfall)) = short {
            self.checker
                .fail(format!("a plain version of {blob} has {shortfall}"));
        }
    }

    /// Checks both rules for a block that a host has let go.
    pub(in crate::world) fn check_plain_release(&mut self, number: usize, hash: ContentHash) {
        self.check_plain_copies(hash);
        let host = &self.hosts[number];
        let stored = &self.uploads.plain.stored;
        let platter = host.disk.platter();
        let record = |blob: BlobId| {
            platter
                .records()
                .find(|(key, _)| key.blob == blob)
                .map(|(_, record)| record)
        };
        // A part may arrive with the same fsync in which its block was deleted for another file.
        let is_removed = |part: Name| {
            stored.contains(&(host.id, part))
                && record(part.0).is_some_and(|its| its.version(part.1).is_none())
        };
        let is_unaware = |(
            blob,
            Promised {
                version, ancestors, ..
            },
        ): &(BlobId, &Promised)| {
            ancestors
                .iter()
                .any(|(block, part)| *block == hash && is_removed(*part))
                && !record(*blob).is_some_and(|its| its.covers(version))
        };
        let heir = self
            .standing(hash)
            .find(is_unaware)
            .filter(|_| !platter.has_row(hash));
        if let Some((blob, _)) = heir {
            self.checker.fail(format!(
                "n{number} deletes {} with a part, although {blob} has taken it over",
                transcript::hash(hash)
            ));
        }
    }
}
