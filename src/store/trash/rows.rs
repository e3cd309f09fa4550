//! The rows of the entries in the trash, and how they are found.

use std::collections::BTreeSet;

use gossip_cdn_protocol::model::item::ItemHasher;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::trash::{EntryName, TrashEntry, TrashPath};
use gossip_cdn_protocol::{BlobId, Block, ContentHash, Version, WallTime};
use redb::Error;
use uuid::Uuid;

use super::TrashQueue;
use crate::tables::encoding::{RowReader, write_number, write_version};
use crate::tables::{self, retained};
use crate::view::View;

/// A page of a list ends once its entries have this many bytes of metadata.
const PAGE_BYTES: u64 = 1 << 20;
/// About how many bytes an entry takes in the indexes, besides its name and its blocks.
const ENTRY_OVERHEAD: u64 = 256;
/// About how many bytes each block of an entry takes in the indexes.
const BLOCK_OVERHEAD: u64 = 128;

/// The key of an entry in [`tables::TRASH`]: its queue, and its serial number.
pub(crate) type EntryKey = [u8; 14];

/// An entry, with what only this node needs to know about it.
pub(crate) struct EntryRow {
    pub(crate) entry: TrashEntry,
    pub(crate) is_listed: bool,
    /// Grows with each entry that this node adds.
    pub(crate) serial: u64,
    /// The node's running time at which the entry expires, in seconds.
    pub(crate) expires: u64,
    /// About how many bytes the entry takes in the database.
    pub(crate) metadata_size: u64,
    /// See [`View::weight_of`].
    pub(crate) weight: u64,
}

impl TrashQueue {
    /// Returns the key of this queue's entry with that number.
    fn key(self, serial: u64) -> EntryKey {
        let queue: [u8; 6] = tables::join(&[self.is_listed.into()], &owner_bytes(self.owner));
        tables::join(&queue, &serial.to_be_bytes())
    }
}

impl EntryRow {
    pub(crate) fn queue(&self) -> TrashQueue {
        TrashQueue {
            is_listed: self.is_listed,
            owner: self.entry.blob.owner(),
        }
    }

    pub(crate) fn key(&self) -> EntryKey {
        self.queue().key(self.serial)
    }

    /// Returns the entry's key in [`tables::TRASH_EXPIRIES`].
    pub(crate) fn expiry_key(&self) -> [u8; 22] {
        tables::join(&self.expires.to_be_bytes(), &self.key())
    }

    /// Returns the hashes of the entry's blocks.
    pub(crate) fn blocks(&self) -> BTreeSet<ContentHash> {
        let blocks = self.entry.version.content.blocks();
        blocks.map(|block| block.hash).collect()
    }

    /// Encodes the value of the entry's row in [`tables::TRASH`].
    pub(crate) fn encode(&self) -> Vec<u8> {
        let entry = &self.entry;
        let mut bytes = vec![self.is_listed.into()];
        for number in [self.serial, self.expires, self.metadata_size, self.weight] {
            write_number(&mut bytes, number);
        }
        bytes.extend(entry.blob.0.as_bytes());
        bytes.push(entry.was_public.into());
        // 0 stands for `None`, so a time is stored plus 1.
        write_number(&mut bytes, entry.removed.map_or(0, |time| time.0 + 1));
        write_version(&mut bytes, &entry.version);
        bytes
    }

    /// Decodes what [`Self::encode`] has written.
    fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let mut reader = RowReader(bytes);
        Ok(Self {
            is_listed: reader.boolean()?,
            serial: reader.number()?,
            expires: reader.number()?,
            metadata_size: reader.number()?,
            weight: reader.number()?,
            entry: TrashEntry {
                blob: BlobId(Uuid::from_bytes(reader.array()?)),
                was_public: reader.boolean()?,
                // 0 stands for `None`, and any other number is the time plus 1.
                removed: reader.number()?.checked_sub(1).map(WallTime),
                version: reader.version()?,
            },
        })
    }
}

/// Estimates how many bytes an entry for `version` takes in the database.
pub(crate) fn metadata_size(version: &Version) -> u64 {
    let mut encoded = Vec::new();
    write_version(&mut encoded, version);
    let name = version.object().map_or(0, |object| object.key.len());
    let blocks = version.content.blocks().count() as u64;
    (encoded.len() + name) as u64 + ENTRY_OVERHEAD + blocks * BLOCK_OVERHEAD
}

/// Encodes an owner for a key: a byte that is 0 for common blobs, and then the number of the owner.
fn owner_bytes(owner: Option<OwnerId>) -> [u8; 5] {
    let number = owner.map_or(0, |owner| owner.0);
    tables::join(&[owner.is_some().into()], &number.to_be_bytes())
}

/// Encodes a name as bytes that sort by bucket, then by key, and then by version. Zero bytes can
/// separate these parts, because no key contains one.
fn name_bytes(name: &EntryName) -> Vec<u8> {
    let id = name.id.0;
    let mut bytes = format!("{}\0{}\0", name.bucket, name.key).into_bytes();
    // Inverting the bits makes the newest version sort first.
    bytes.extend((!id.written.0).to_be_bytes());
    bytes.extend((!id.content).to_be_bytes());
    bytes
}

/// Returns the key in [`tables::TRASH_NAMES`] for a `version` of the record `blob`.
pub(crate) fn name_key(blob: BlobId, version: &Version) -> Vec<u8> {
    let mut key = name_bytes(&EntryName::of(blob, version));
    key.extend(owner_bytes(blob.owner()));
    key
}

/// Returns the prefixes of the encoded names that lie in `path`, in ascending order. A path that
/// does not end in a slash has two: one for the object of that name, and one for the folder.
fn name_prefixes(path: &TrashPath) -> Vec<String> {
    match path {
        TrashPath::Everything => vec![String::new()],
        // The name of a blob has an empty bucket, and its GUID in place of the key.
        TrashPath::Blobs => vec!["\0".to_owned()],
        TrashPath::Blob(blob) => vec![format!("\0{blob}\0")],
        TrashPath::Objects { bucket, path } if path.is_empty() || path.ends_with('/') => {
            vec![format!("{bucket}\0{path}")]
        }
        TrashPath::Objects { bucket, path } => {
            vec![format!("{bucket}\0{path}\0"), format!("{bucket}\0{path}/")]
        }
    }
}

impl View {
    /// Reads the entry with that key.
    pub(crate) fn entry(&self, key: &EntryKey) -> Result<Option<EntryRow>, Error> {
        let row = self.get(tables::TRASH, key)?;
        row.map(|row| EntryRow::decode(row.value())).transpose()
    }

    /// Reads the listed entry for the same upload as this `version` of the record `blob`, if there
    /// is one.
    pub(crate) fn entry_of(
        &self,
        blob: BlobId,
        version: &Version,
    ) -> Result<Option<EntryRow>, Error> {
        match self.get(tables::TRASH_NAMES, &name_key(blob, version))? {
            Some(key) => self.entry(key.value()),
            None => Ok(None),
        }
    }

    /// Lists the entries of a queue from the number `first` on, the oldest first.
    pub(super) fn queue_entries(
        &self,
        queue: TrashQueue,
        first: u64,
    ) -> Result<impl Iterator<Item = Result<EntryRow, Error>>, Error> {
        let rows = self.range(tables::TRASH, &queue.key(first)..=&queue.key(u64::MAX))?;
        Ok(rows.map(|row| {
            let (_key, value) = row?;
            EntryRow::decode(value.value())
        }))
    }

    /// Lists a page of the entries in `path` that belong to `owner` or to no owner, beginning at
    /// the name `from`. Also returns the name with which the next page begins.
    pub(super) fn trash_page(
        &self,
        owner: OwnerId,
        path: &TrashPath,
        from: Option<&EntryName>,
    ) -> Result<(Vec<EntryRow>, Option<EntryName>), Error> {
        let from = from.map(name_bytes).unwrap_or_default();
        let owners = [Some(owner), None].map(owner_bytes);
        let mut entries = Vec::new();
        let mut bytes = 0;
        for prefix in name_prefixes(path) {
            // Begin at the prefix or at `from`, whichever comes later.
            let start = prefix.as_bytes().max(&from);
            for row in self.range(tables::TRASH_NAMES, start..)? {
                let (name, key) = row?;
                if !name.value().starts_with(prefix.as_bytes()) {
                    break;
                }
                // A key of this table ends with the owner of its entry.
                let is_visible = owners.iter().any(|owner| name.value().ends_with(owner));
                if is_visible && let Some(row) = self.entry(key.value())? {
                    if bytes >= PAGE_BYTES {
                        return Ok((entries, Some(row.entry.name())));
                    }
                    bytes += row.metadata_size;
                    entries.push(row);
                }
            }
        }
        Ok((entries, None))
    }

    /// Returns whether an entry has this block.
    pub(crate) fn is_in_trash(&self, block: ContentHash) -> Result<bool, Error> {
        self.has(tables::TRASH_REFERENCES, &block.0)
    }

    /// Returns whether this piece is trashed, and not in the remote tier.
    pub(crate) fn is_trashed_on_disk(&self, piece: ContentHash) -> Result<bool, Error> {
        let row = self.get(tables::TRASHED, &piece.0)?;
        Ok(row.is_some_and(|row| matches!(row.value(), (_, Some(_disk), _))))
    }

    /// Returns whether a live version of any record other than `except` names this block. Hidden
    /// records, such as the parts of uploads, do not count.
    pub(crate) fn is_in_a_file(
        &self,
        block: ContentHash,
        except: Option<BlobId>,
    ) -> Result<bool, Error> {
        let (first, last) = tables::reference_bounds(block);
        for row in self.range(tables::REFERENCES, &first..=&last)? {
            let (reference, is_live) = row?;
            let blob = tables::key_of(&tables::referrer_key(reference.value())).blob;
            if is_live.value() && !blob.is_hidden() && Some(blob) != except {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the *weight* of a version: the `metadata_size` of its entry, plus the sizes of the
    /// blocks that are not in the trash yet.
    ///
    /// The weight does not depend on which pieces this node stores. So all nodes that remove
    /// entries by weight keep about the same ones.
    pub(crate) fn weight_of(&self, version: &Version, metadata_size: u64) -> Result<u64, Error> {
        let mut weight = metadata_size;
        for Block { hash, size } in BTreeSet::from_iter(version.content.blocks()) {
            if !self.is_in_trash(hash)? {
                weight += size;
            }
        }
        Ok(weight)
    }

    /// Returns whether the bytes of the version that has overwritten `entry` have yet to arrive.
    /// The record shows that by retaining a block of the entry. If those bytes never arrive, the
    /// entry is all that is left of the file.
    pub(crate) fn awaits_successor(
        &self,
        hasher: &ItemHasher,
        entry: &TrashEntry,
    ) -> Result<bool, Error> {
        let record_key = tables::key_bytes(hasher.key(entry.blob));
        for block in entry.version.content.blocks() {
            if self.has(
                tables::RETAINED_VERSIONS,
                &retained::key_of(&record_key, block.hash),
            )? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
