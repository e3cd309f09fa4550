//! The rules of retention: which blocks (file contents) a store must keep, and which it may evict
//! or delete. The real store and the simulator's disk both decide with the functions of this
//! module, and differ in their bookkeeping.
//!
//! To a store, each block of a file is a block of its own ([`crate::blocks`]).
//!
//! A copy is either **kept** (a replica that counts towards the replication factor) or **cache**.
//!
//! 1. A record **claims** the blocks of its live versions. It also claims the block of a
//!    version that it has lost ([`removed_versions`]) for as long as that version has to [`wait`].
//! 2. A store deletes a block when nothing refers to it any more ([`References::is_garbage`]). It
//!    may evict a cached copy at any time, unless a write in progress uses it.
//! 3. An uploaded block is kept, and one that was fetched for a reader is cache
//!    ([`arrives_as_cache`]).
//! 4. A cached copy becomes kept in the commit that stores a new version with that block
//!    ([`newly_kept`]), or the pin of an undecided write.
//! 5. Only [`KeepingChange::HandOff`] turns a claimed copy into cache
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
use crate::object::archive::{self, ObjectVersionId};
use crate::planted::{Bug, is_planted};
use crate::record::Record;
use crate::record::floors::Floors;
use crate::version::Version;

/// A copy that is here durably.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalCopy {
    /// Its length in bytes.
    pub size: u64,
    /// Whether it is kept. If not, it is cache.
    pub is_kept: bool,
}

/// A shard that is here durably.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalShard {
    /// Which one it is.
    pub shard: Shard,
    /// The block that holds it.
    pub file: Block,
}

/// A hash of all records in which a live version names one block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names(ContentHash);

impl Names {
    /// Adds a record to those `before`. Records come in the order of their keys.
    pub fn and(before: Option<Self>, key: RecordKey, state: StateHash) -> Self {
        let mut hasher = blake3::Hasher::new_keyed(&before.map_or([0; 32], |names| names.0.0));
        Self(ContentHash(
            hasher
                .update(key.blob.0.as_bytes())
                .update(&state.0.to_be_bytes())
                .finalize()
                .into(),
        ))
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
    /// Other nodes keep the block, so it will not come. Its damage is forgotten, and the bytes of
    /// the versions that it covers go.
    Waive,
    /// The block loses a claim or a pin in this commit, but a version that has yet to arrive may
    /// have taken it over. If it is here, it is neither collected nor handed off until
    /// [`Self::Collect`].
    Defer,
    /// Ends the deferral. The block is collected unless something else refers to it.
    Collect,
}

/// The space of a store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes that the node gives to blocks.
    pub given: u64,
    /// Bytes that it can still keep. Cache counts as room, and so does what a remote tier is about
    /// to take.
    pub room: u64,
    /// Whether any copy is cache.
    pub has_cache: bool,
    /// Whether it knows of any shard of its own, intact or not.
    pub has_shards: bool,
    /// How many suspects have come back since it was opened, after the repair had finished without
    /// them. They may be surplus.
    pub late_returns: u64,
}

/// What refers to one block in a store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct References {
    /// A record claims it.
    pub is_claimed: bool,
    /// An undecided write has pinned it.
    pub is_pinned: bool,
    /// Its garbage collection is deferred.
    pub is_deferred: bool,
    /// An upload or a transfer uses it. A restart ends this.
    pub is_in_use: bool,
}

impl References {
    /// Whether any reference survives a restart.
    pub fn are_durable(self) -> bool {
        self.is_claimed || self.is_pinned || self.is_deferred
    }

    /// Whether the block may be deleted.
    pub fn is_garbage(self) -> bool {
        !self.are_durable() && !self.is_in_use
    }

    /// Whether a piece may be handed off. The replicas have `confirmed` their pieces for those
    /// names, and the block has the `current` ones here.
    pub fn allow_handoff(self, piece: Piece, confirmed: Names, current: Option<Names>) -> bool {
        let is_needed_whole = piece == Piece::Whole && (self.is_pinned || self.is_in_use);
        !is_needed_whole && !self.is_deferred && current == Some(confirmed)
    }
}

/// Whether a block that was fetched only for a reader becomes cache. `before` is the copy that
/// was here already.
pub fn arrives_as_cache(before: Option<LocalCopy>, is_pinned: bool) -> bool {
    !is_pinned && !before.is_some_and(|copy| copy.is_kept)
}

/// The blocks whose cached copies become kept when a record changes from `old` to `new`.
pub fn newly_kept<'a>(old: &'a Record, new: &'a Record) -> impl Iterator<Item = ContentHash> {
    versions_only_in(new, old)
        .flat_map(|version| version.content.blocks())
        .map(|block| block.hash)
}

/// The versions with a block that a record loses when it changes from `old` to `new`.
pub fn removed_versions<'a>(old: &'a Record, new: &'a Record) -> impl Iterator<Item = &'a Version> {
    versions_only_in(old, new)
}

fn versions_only_in<'a>(
    record: &'a Record,
    other: &'a Record,
) -> impl Iterator<Item = &'a Version> {
    record.versions().iter().filter(|version| {
        version.content.payload().is_some() && !other.versions().contains(version)
    })
}

/// What must arrive in a store before it releases the block of a covered version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// The record with that GUID, which archives the version.
    Archive(BlobId),
    /// That block of a version which covers it.
    Block(ContentHash),
}

/// What a store waits for before it releases the block of `covered`, which `record` of `blob` no
/// longer has. `None`: it may release the block now.
///
/// In a bucket with versioning it waits for the archived record. It also waits until it has the
/// block of any version that covers this one, so that an overwrite never leaves a node without
/// readable bytes. A delete has no block to wait for. Of several blocks it waits for the last new
/// one, because a node need not keep all of them.
///
/// `record_of` and `has_block` look into the store, and their errors are passed on.
pub fn wait<E>(
    blob: BlobId,
    covered: &Version,
    record: &Record,
    record_of: impl Fn(BlobId) -> Result<Option<Record>, E>,
    has_block: impl Fn(ContentHash) -> Result<bool, E>,
) -> Result<Option<Wait>, E> {
    let has_arrived =
        |archived| Ok(record_of(archived)?.is_some_and(|stored| has_caught_up(&stored, covered)));
    if let Some(archived) = archived_as(blob, covered, record)
        && !has_arrived(archived)?
        && !archived_as_loser(blob, covered).map_or(Ok(false), has_arrived)?
    {
        return Ok(Some(Wait::Archive(archived)));
    }
    let mut first_absent = None;
    for successor in record
        .versions()
        .iter()
        .filter(|version| version.dominates(covered))
    {
        match awaited_block(successor, covered) {
            Some(last) if !has_block(last.hash)? => first_absent = first_absent.or(Some(last.hash)),
            Some(_) | None => return Ok(None),
        }
    }
    Ok(first_absent.map(Wait::Block))
}

/// The block of `successor` that must arrive before the block of `covered` can go: the last one
/// that `covered` lacks, or else the very last. `None` for a delete.
pub fn awaited_block(successor: &Version, covered: &Version) -> Option<Block> {
    let payload = successor.content.payload()?;
    let old = BTreeSet::from_iter(covered.content.blocks());
    payload
        .blocks()
        .rfind(|block| !old.contains(block))
        .or_else(|| payload.blocks().next_back())
}

/// The GUID under which `covered` was archived when the record of `key` became `new`; `None` if it
/// was not archived.
fn archived_as(key: BlobId, covered: &Version, new: &Record) -> Option<BlobId> {
    let object = covered.object()?;
    let winner = new.winner()?;
    let since = winner.archived_since()?;
    let is_replaced = since <= covered.written()
        && winner.written() != covered.written()
        && !is_planted(Bug::ArchiveNotAwaited);
    is_replaced.then_some(BlobId::of_archived(
        key.owner()?,
        &object.bucket,
        &object.key,
        object.version_id(),
    ))
}

/// The archived record for which `covered`, a version of `key`, stops waiting at the end of a
/// catch-up. If it is not here then, it was destroyed, and its tombstone is collected.
pub fn awaited_until_caught_up(key: BlobId, covered: &Version, floors: &Floors) -> Option<BlobId> {
    let object = covered
        .object()
        .filter(|_| covered.stamp <= floors.clock().greatest())?;
    Some(BlobId::of_archived(
        key.owner()?,
        &object.bucket,
        &object.key,
        object.version_id(),
    ))
}

/// The GUID under which a null version is archived if it has lost a conflict; `None` for other
/// versions. `blob` is any GUID of its owner. A store cannot tell whether a version has lost, so
/// this record ends its wait for the null version.
pub fn archived_as_loser(blob: BlobId, covered: &Version) -> Option<BlobId> {
    let object = covered
        .object()
        .filter(|object| object.version_id() == ObjectVersionId::Null)?;
    Some(BlobId::of_archived(
        blob.owner()?,
        &object.bucket,
        &object.key,
        ObjectVersionId::Stamp(covered.written()),
    ))
}

/// Whether the block of `covered`, which waits for an archived record, must go on waiting
/// although that record has changed. The record of the null version is used again and again, so a
/// state from before the overwrite may arrive.
pub fn still_waits(covered: &Version, blob: BlobId, archived: &Record) -> bool {
    let is_own = |object: &Object| {
        blob.owner().map(|owner| {
            BlobId::of_archived(owner, &object.bucket, &object.key, object.version_id())
        }) == Some(blob)
    };
    covered.object().is_some_and(is_own) && !has_caught_up(archived, covered)
}

/// Whether an archived record is from after the version `covered` of its key was replaced.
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
        let claimed = References {
            is_claimed: true,
            ..References::default()
        };
        assert!(claimed.allow_handoff(Piece::Whole, names(1), Some(names(1))));
        assert!(!claimed.allow_handoff(Piece::Whole, names(1), Some(names(2))));
        assert!(
            !References {
                is_pinned: true,
                ..claimed
            }
            .allow_handoff(Piece::Whole, names(1), Some(names(1)))
        );
        assert!(
            !References {
                is_deferred: true,
                ..claimed
            }
            .allow_handoff(Piece::Whole, names(1), Some(names(1)))
        );
        assert!(
            !References {
                is_in_use: true,
                ..claimed
            }
            .allow_handoff(Piece::Whole, names(1), Some(names(1)))
        );
    }
}
