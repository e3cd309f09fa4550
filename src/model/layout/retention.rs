//! The rules of retention: which blocks a store must keep, and which it may evict
//! or delete. The real store and the simulator's disk both decide with the functions of this
//! module, and differ in their bookkeeping.
//!
//! A store handles each block of a file on its own ([`crate::blocks`]).
//!
//! A copy is either **kept** (it counts towards the replication factor) or **cache**.
//!
//! 1. A record **uses** the blocks of its live versions. It also uses the blocks of a
//!    version that it has lost ([`removed_versions`]) for as long as that version has to [`wait`].
//! 2. A store deletes a block when nothing refers to it any more ([`References::is_garbage`]). It
//!    may evict a cached copy at any time, unless a write in progress needs it.
//! 3. An uploaded or pushed block is kept, and one that was fetched for a reader is cache
//!    ([`arrives_as_cache`]).
//! 4. A cached copy becomes kept in the commit that stores a new version with that block
//!    ([`newly_kept`]), or the pin of an undecided write.
//! 5. Only [`KeepingChange::HandOff`] turns a kept copy that a record uses into cache
//!    ([`References::allow_handoff`]).
//! 6. A block whose garbage collection is **deferred** stays as if it were pinned
//!    ([`KeepingChange::Defer`]).
//! 7. Whatever refers to a block also keeps its **shards**. A shard is never cache: its handoff
//!    deletes it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::blocks::Block;
use crate::ids::{BlobId, ContentHash};
use crate::item::{RecordKey, StateHash};
use crate::layout::code::{Piece, Shard};
use crate::object::Object;
use crate::object::archive;
use crate::object::version_id::ObjectVersionId;
use crate::planted::{Bug, is_planted};
use crate::record::Record;
use crate::record::floors::Floors;
use crate::version::Version;

/// A whole copy of a block that this node stores durably.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalCopy {
    /// The copy's length in bytes.
    pub size: u64,
    /// Whether the copy is kept. If not, it is cache.
    pub is_kept: bool,
}

/// A shard that this node stores durably.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalShard {
    /// The code and the index of the shard.
    pub shard: Shard,
    /// The hash and the size of the shard's own bytes.
    pub file: Block,
}

/// A hash of all records in which a live version names one block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names(ContentHash);

impl Names {
    /// Extends the hash `before` by one more record, which has `key` and `state`. `before` is
    /// `None` for the first record. Records must be added in the order of their keys.
    pub fn and(before: Option<Self>, key: RecordKey, state: StateHash) -> Self {
        let previous_hash = match before {
            Some(Self(hash)) => hash.0,
            None => [0; 32],
        };
        let mut hasher = blake3::Hasher::new_keyed(&previous_hash);
        hasher.update(key.blob.0.as_bytes());
        hasher.update(&state.0.to_be_bytes());
        Self(ContentHash(hasher.finalize().into()))
    }
}

/// A change of what a node keeps of one block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepingChange {
    /// The copy is kept, if it is still here.
    Keep,
    /// A whole copy becomes cache, and a shard is deleted. Nothing happens unless
    /// [`References::allow_handoff`] still holds for these names.
    HandOff(Piece, Names),
    /// Other nodes keep the block, so this node stops waiting for it. The store forgets that the
    /// block was damaged, and releases the blocks of the covered versions that waited for it.
    Waive,
    /// The block loses a record or a pin in this commit, but a version that has yet to arrive may
    /// have taken it over. If the block is here, it is neither deleted nor handed off until
    /// [`Self::Collect`].
    Defer,
    /// Ends the deferral. The block is deleted unless something else refers to it.
    Collect,
}

/// The space of a store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes that the node gives to blocks.
    pub given: u64,
    /// Bytes that the store can still keep. Cache counts as room, and so does what a remote tier is
    /// about to take.
    pub room: u64,
    /// Whether the store keeps any copy or shard outside its cache and its trash.
    pub has_kept: bool,
    /// Whether any copy is cache.
    pub has_cache: bool,
    /// Whether the store knows of any shard of its own, intact or not.
    pub has_shards: bool,
    /// How many suspect pieces have become usable again since the store was opened, after the
    /// repair had finished without them. They may be surplus.
    pub late_returns: u64,
}

/// What refers to one block in a store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct References {
    /// Whether a record uses the block.
    pub is_used_by_record: bool,
    /// Whether an undecided write has pinned the block.
    pub is_pinned: bool,
    /// Whether the garbage collection of the block is deferred.
    pub is_deferred: bool,
    /// Whether an upload or a transfer is working with the block. A restart ends this.
    pub is_in_use: bool,
}

impl References {
    /// Returns whether any reference survives a restart.
    pub fn are_durable(self) -> bool {
        self.is_used_by_record || self.is_pinned || self.is_deferred
    }

    /// Returns whether the block may be deleted.
    pub fn is_garbage(self) -> bool {
        !self.are_durable() && !self.is_in_use
    }

    /// Returns whether `piece` may be handed off. `confirmed` is the hash of the block's records
    /// for which the replicas have confirmed their pieces. It must still equal the `current` hash
    /// in this store.
    pub fn allow_handoff(self, piece: Piece, confirmed: Names, current: Option<Names>) -> bool {
        let is_needed = self.is_pinned || (piece == Piece::Whole && self.is_in_use);
        !is_needed && !self.is_deferred && current == Some(confirmed)
    }
}

/// Returns whether a block that was fetched only for a reader becomes cache. `before` is the copy
/// that the store already had.
pub fn arrives_as_cache(before: Option<LocalCopy>, is_pinned: bool) -> bool {
    !is_pinned && !before.is_some_and(|copy| copy.is_kept)
}

/// Returns the blocks whose cached copies become kept when a record changes from `old` to `new`.
pub fn newly_kept<'a>(old: &'a Record, new: &'a Record) -> impl Iterator<Item = ContentHash> {
    added_versions(old, new)
        .flat_map(|version| version.content.blocks())
        .map(|block| block.hash)
}

/// Returns the versions with a payload that a record gains when it changes from `old` to `new`.
pub fn added_versions<'a>(old: &'a Record, new: &'a Record) -> impl Iterator<Item = &'a Version> {
    versions_only_in(new, old)
}

/// Returns the versions with a payload that a record loses when it changes from `old` to `new`.
pub fn removed_versions<'a>(old: &'a Record, new: &'a Record) -> impl Iterator<Item = &'a Version> {
    versions_only_in(old, new)
}

/// Returns the versions of `record` that have a payload and are not in `other`.
fn versions_only_in<'a>(
    record: &'a Record,
    other: &'a Record,
) -> impl Iterator<Item = &'a Version> {
    record.versions().iter().filter(|version| {
        version.content.payload().is_some() && !other.versions().contains(version)
    })
}

/// What must arrive in a store before it releases the blocks of a covered version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// The record with this GUID, which archives the version.
    Archive(BlobId),
    /// The block with this hash, which belongs to a version that covers the old one.
    Block(ContentHash),
}

/// Returns what a store must wait for before it releases the blocks of `covered`, a version that
/// the `record` of `blob` no longer has. Returns `None` if the store may release them now.
///
/// In a bucket with versioning, the store waits for the archived record. It also waits until it has
/// the new block ([`awaited_block`]) of any version that covers the old one, so that an overwrite
/// never leaves a node without readable bytes.
///
/// `record_of` and `has_block` read from the store, and their errors are passed on.
pub fn wait<E>(
    blob: BlobId,
    covered: &Version,
    record: &Record,
    record_of: impl Fn(BlobId) -> Result<Option<Record>, E>,
    has_block: impl Fn(ContentHash) -> Result<bool, E>,
) -> Result<Option<Wait>, E> {
    if let Some(archived) = archived_as(blob, covered, record) {
        let mut is_archived = has_archived(archived, covered, &record_of)?;
        // A null version that has lost a conflict is archived under another GUID.
        if !is_archived && let Some(as_loser) = archived_as_loser(blob, covered) {
            is_archived = has_archived(as_loser, covered, &record_of)?;
        }
        if !is_archived {
            return Ok(Some(Wait::Archive(archived)));
        }
    }

    // It is enough that one of the versions which have replaced `covered` has its block here.
    let mut first_missing = None;
    for successor in record.versions() {
        if !successor.dominates(covered) {
            continue;
        }
        // A delete has no block to wait for.
        let Some(block) = awaited_block(successor, covered) else {
            return Ok(None);
        };
        if has_block(block.hash)? {
            return Ok(None);
        }
        first_missing.get_or_insert(block.hash);
    }
    Ok(first_missing.map(Wait::Block))
}

/// Returns whether the store has the archived record `guid`, in a state from after the version
/// `covered` was overwritten. `record_of` reads a record from the store.
fn has_archived<E>(
    guid: BlobId,
    covered: &Version,
    record_of: impl Fn(BlobId) -> Result<Option<Record>, E>,
) -> Result<bool, E> {
    let record = record_of(guid)?;
    Ok(record.is_some_and(|record| has_caught_up(&record, covered)))
}

/// Returns the block of `successor` that must arrive before the blocks of `covered` are released;
/// `None` if `successor` has no payload. A node need not keep all blocks of a file, so it waits for
/// only one: the last block that `covered` lacks, or else the very last block.
///
/// `covered` is an overwritten version, and `successor` is a version that has replaced it.
pub fn awaited_block(successor: &Version, covered: &Version) -> Option<Block> {
    let payload = successor.content.payload()?;
    let old_blocks: BTreeSet<Block> = covered.content.blocks().collect();
    let last_new_block = payload.blocks().rfind(|block| !old_blocks.contains(block));
    last_new_block.or_else(|| payload.blocks().next_back())
}

/// Returns the GUID of the record in which a bucket with versioning preserves `covered`, an
/// overwritten version; `None` if it is not preserved. `key` is the GUID of the object's own
/// record, and `new` is that record after the overwrite.
fn archived_as(key: BlobId, covered: &Version, new: &Record) -> Option<BlobId> {
    let object = covered.object()?;
    let winner = new.winner()?;
    let predates_versioning = covered.written() < winner.archived_since()?;
    // A change of tags or locks makes a new version of the record, but archives nothing.
    let is_same_upload = winner.written() == covered.written();
    if predates_versioning || is_same_upload || is_planted(Bug::ArchiveNotAwaited) {
        return None;
    }
    archive_guid(key, object, object.version_id())
}

/// Returns the GUID under which the version `id` of `object` is archived. `blob` is any GUID of the
/// object's owner. Returns `None` if `blob` names no owner.
fn archive_guid(blob: BlobId, object: &Object, id: ObjectVersionId) -> Option<BlobId> {
    let owner = blob.owner()?;
    Some(BlobId::of_archived(owner, &object.bucket, &object.key, id))
}

/// Returns the GUID of the archived record of `covered`, an overwritten version of the object
/// `key`, if a store should stop waiting for that record once the node has caught up.
///
/// That holds up to the greatest of the `floors`, the stamps up to which garbage collection removes
/// tombstones. If so old a record is still missing after a catch-up, it was destroyed and its
/// tombstone removed, so it will never arrive.
///
/// Returns `None` if `covered` is not an object, or is newer than all `floors`.
pub fn awaited_until_caught_up(key: BlobId, covered: &Version, floors: &Floors) -> Option<BlobId> {
    let object = covered.object()?;
    if covered.stamp > floors.clock().greatest() {
        return None;
    }
    archive_guid(key, object, object.version_id())
}

/// Returns the GUID under which `covered`, an overwritten version with S3's version id `null`, is
/// archived if it has lost to a concurrent write. It then gets its stamp as id. Returns `None` for
/// other versions. `blob` is any GUID of the version's owner.
///
/// A store cannot tell whether the version has lost or was simply overwritten. So it releases the
/// version's blocks when either this record or the ordinary archived one arrives.
pub fn archived_as_loser(blob: BlobId, covered: &Version) -> Option<BlobId> {
    let object = covered.object()?;
    if object.version_id() != ObjectVersionId::Null {
        return None;
    }
    archive_guid(blob, object, ObjectVersionId::Stamp(covered.written()))
}

/// Returns whether a store must still keep the blocks of `covered`, an overwritten version, after
/// the archived record `blob` has changed to `archived`.
///
/// The store keeps them until the version's own archived record has arrived. S3's null version
/// reuses one such record for every overwrite, so what has arrived may be a state from before this
/// overwrite.
pub fn still_waits(covered: &Version, blob: BlobId, archived: &Record) -> bool {
    let Some(object) = covered.object() else {
        return false;
    };
    let is_own_archive = archive_guid(blob, object, object.version_id()) == Some(blob);
    is_own_archive && !has_caught_up(archived, covered)
}

/// Returns whether the record `archived` was written after the version `covered` of its key was
/// replaced.
fn has_caught_up(archived: &Record, covered: &Version) -> bool {
    archive::key_of(archived).is_some_and(|(_, stamp)| stamp > covered.stamp)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::fixture::{node, payload, write};
    use crate::item::KeyHash;
    use crate::version::Content;

    const BLOB: BlobId = BlobId(uuid::Uuid::from_u128(1));

    fn hash(n: u8) -> ContentHash {
        ContentHash::of(&[n])
    }

    /// A record whose only version has block 1.
    fn first() -> Record {
        Record::from(vec![write(&Record::default(), node(1), 1, payload(1))])
    }

    /// The record after concurrent writes over [`first`].
    fn overwritten(contents: Vec<Content>) -> Record {
        Record::from(
            (2..)
                .zip(contents)
                .map(|(n, content)| write(&first(), node(n), 2, content))
                .collect::<Vec<_>>(),
        )
    }

    fn wait_of_first(record: &Record, here: &[ContentHash]) -> Option<Wait> {
        let Ok(found) = wait::<Infallible>(
            BLOB,
            &first().versions()[0],
            record,
            |_| Ok(None),
            |hash| Ok(here.contains(&hash)),
        );
        found
    }

    #[test]
    fn a_covered_version_waits_until_any_of_its_successors_is_readable() {
        assert_eq!(
            wait_of_first(&overwritten(vec![payload(2)]), &[]),
            Some(Wait::Block(hash(2)))
        );
        for here in [hash(2), hash(3)] {
            assert_eq!(
                wait_of_first(&overwritten(vec![payload(2), payload(3)]), &[here]),
                None
            );
        }
        assert_eq!(
            wait_of_first(&overwritten(vec![payload(2), Content::Tombstone]), &[]),
            None
        );
    }

    #[test]
    fn only_the_versions_that_change_are_kept_or_removed() {
        let sibling = write(&Record::default(), node(9), 1, payload(9));
        let [mut old, mut new] = [first(), overwritten(vec![payload(2)])];
        old.insert(sibling.clone());
        new.insert(sibling);
        assert_eq!(Vec::from_iter(newly_kept(&old, &new)), [hash(2)]);
        assert_eq!(
            Vec::from_iter(
                removed_versions(&old, &new)
                    .flat_map(|version| version.content.blocks())
                    .map(|block| block.hash)
            ),
            [hash(1)]
        );
    }

    #[test]
    fn a_pin_a_use_or_another_name_prevents_a_handoff() {
        let names = |state| {
            Names::and(
                None,
                RecordKey {
                    hash: KeyHash(1),
                    blob: BLOB,
                },
                StateHash(state),
            )
        };
        let used = References {
            is_used_by_record: true,
            ..References::default()
        };
        assert!(used.allow_handoff(Piece::Whole, names(1), Some(names(1))));
        assert!(!used.allow_handoff(Piece::Whole, names(1), Some(names(2))));
        assert!(
            !References {
                is_pinned: true,
                ..used
            }
            .allow_handoff(Piece::Whole, names(1), Some(names(1)))
        );
        assert!(
            !References {
                is_deferred: true,
                ..used
            }
            .allow_handoff(Piece::Whole, names(1), Some(names(1)))
        );
        assert!(
            !References {
                is_in_use: true,
                ..used
            }
            .allow_handoff(Piece::Whole, names(1), Some(names(1)))
        );
    }
}
