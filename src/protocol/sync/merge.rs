//! Merges metadata records received from peers into this node's records, and enforces the size
//! limits of a record.
//!
//! [`crate::model::record`] defines the merge itself and the winner of a conflict.

use std::ops::RangeInclusive;

use crate::model::blocks::upload::Heir;
use crate::model::error::StoreError;
use crate::model::item::RecordKey;
use crate::model::record::floors::Floors;
use crate::model::record::{MAX_VERSIONS, Record, is_within_limits};
use crate::model::version::Version;
use crate::model::version::vector_clock::VectorClock;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::records::Records;
use crate::wire::RecordEntry;

/// Merges a peer's `versions` into the record `before`. Returns the new record, or `None` if
/// nothing changes or the result would be too large.
///
/// Two records of acceptable size may merge into one that no node would accept. Both nodes then
/// keep what they have, until a new write covers it. A guest could use that to keep nodes from
/// converging. So if `guests_can_write` the blob, both nodes drop the lowest-ranked siblings until
/// the record fits.
pub(crate) fn merged(before: &Record, versions: Record, guests_can_write: bool) -> Option<Record> {
    if before.winner().is_none() {
        // No merge is needed: in a parsed record, no version covers another.
        let is_acceptable = versions.winner().is_some() && is_within_limits(versions.versions(), 0);
        return is_acceptable.then_some(versions);
    }

    let mut record = before.clone();
    let has_new_versions = record.merge(&versions);
    if guests_can_write {
        while !fits(&record) {
            record.drop_last();
        }
    }
    // Dropping siblings may have undone the merge.
    let has_changed = has_new_versions && record != *before;
    (has_changed && fits(&record)).then_some(record)
}

/// Returns whether a record is within the limits on its number of versions and its size.
fn fits(record: &Record) -> bool {
    record.versions().len() <= MAX_VERSIONS && is_within_limits(record.versions(), 0)
}

/// Which of a peer's versions below the floor this node accepts. Such a version may have been
/// deleted by a tombstone that garbage collection has removed, so accepting it could undo the
/// deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Belief {
    /// All of them: the peer has applied all those tombstones, or this node cannot do without the
    /// peer's versions.
    All,
    /// Only those that this node may have lost.
    Doubted,
    /// None of them.
    None,
}

impl Belief {
    /// Returns those of a peer's `versions` that this node accepts. `before` is this node's record
    /// of the same blob.
    pub(crate) fn filter(self, floors: &Floors, before: &Record, versions: Record) -> Record {
        let is_accepted = |version: &Version| self.accepts(floors, version);
        let accepted = if versions.versions().iter().all(is_accepted) {
            versions
        } else {
            let mut remaining = versions.versions().to_vec();
            remaining.retain(is_accepted);
            Record::from(remaining)
        };
        // A tombstone that garbage collection would remove at once is useless, unless this node has
        // a version for it to delete.
        if before.winner().is_none() && floors.collect(&accepted) {
            return Record::default();
        }
        accepted
    }

    /// Returns whether this node accepts a peer's version.
    ///
    /// Garbage collection removes tombstones up to the `floors`. So a version below them may have
    /// been deleted without a trace, and accepting it could undo that deletion. A tombstone cannot
    /// undo one, so it is always accepted.
    fn accepts(self, floors: &Floors, version: &Version) -> bool {
        if version.content.is_tombstone() || is_planted(Bug::NoRefusal) {
            return true;
        }
        match self {
            Self::All => true,
            // Refuse only the versions that the floors prove to be deleted.
            Self::Doubted => !floors.vouch_for(version),
            // Refuse every version below the floors.
            Self::None => !floors.are_above(version),
        }
    }
}

/// Returns whether `versions` must not be merged yet, because they remove a part of an upload whose
/// [`Heir`] has not arrived. The heir is the record that has taken over the part's blocks, and
/// without it those blocks would be deleted. A later exchange brings the versions again.
///
/// `below_floors` covers the writes that this node has seen, but that may have left no record.
pub(crate) fn precedes_heir(
    records: &Records<impl Store>,
    below_floors: &VectorClock,
    before: &Record,
    versions: &Record,
) -> Result<bool, StoreError> {
    let has_content = before.payloads().next().is_some();
    if !has_content || is_planted(Bug::HeirNotAwaited) {
        return Ok(false);
    }
    for heir in heirs(versions) {
        let Some(heir_record) = record_of_heir(records, below_floors, heir)? else {
            return Ok(true);
        };
        if is_planted(Bug::HeirOfHeirNotAwaited) {
            continue;
        }
        // The heir may itself be a part, whose blocks an object has taken over in turn.
        for next_heir in heirs(&heir_record) {
            if record_of_heir(records, below_floors, next_heir)?.is_none() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns the heirs that the versions of a record name. An heir is a record that may have taken
/// over the blocks of a removed part of an upload.
fn heirs(record: &Record) -> impl Iterator<Item = &Heir> {
    record
        .versions()
        .iter()
        .filter_map(|version| version.heir.as_deref())
}

/// Returns this node's record of an heir, which may have taken over the blocks of a removed part of
/// an upload. Returns `None` if that record is older than it was at the node that removed the part.
///
/// `below_floors` covers the writes that this node has seen, but that may have left no record.
fn record_of_heir(
    records: &Records<impl Store>,
    below_floors: &VectorClock,
    heir: &Heir,
) -> Result<Option<Record>, StoreError> {
    let record = records.record(records.key(heir.blob))?;
    let mut our_clock = record.join();
    our_clock.join(below_floors);
    let is_up_to_date = heir
        .clock
        .iter()
        .all(|(writer, stamp)| our_clock.entry(writer) >= stamp);
    Ok(is_up_to_date.then_some(record))
}

/// The keys that this node has in the key range of a received page. One scan replaces a lookup for
/// each record that is new.
#[derive(Debug, Default)]
pub(crate) struct Present {
    /// The range in which `keys` has every key of this node.
    scanned: Option<RangeInclusive<RecordKey>>,
    /// Sorted.
    keys: Vec<RecordKey>,
}

impl Present {
    /// Reads this node's keys in the range that `entries` span. Reads at most twice as many keys as
    /// there are entries, so the result may cover only the beginning of that range.
    pub(crate) fn scan<S: Store>(
        entries: &[(RecordKey, RecordEntry)],
        records: &Records<S>,
    ) -> Result<Self, StoreError> {
        let keys = || entries.iter().map(|(key, _)| *key);
        let (Some(first), Some(mut last)) = (keys().min(), keys().max()) else {
            return Ok(Self::default());
        };
        let limit = entries.len() * 2;
        let items = records.items(first, limit)?;
        if items.len() == limit
            && let Some((last_read, _)) = items.last()
        {
            last = last.min(*last_read);
        }
        Ok(Self {
            scanned: Some(first..=last),
            keys: items.into_iter().map(|(key, _)| key).collect(),
        })
    }

    /// Returns whether this node certainly has no record with that key.
    pub(crate) fn lacks(&self, key: RecordKey) -> bool {
        let Some(scanned) = &self.scanned else {
            return false;
        };
        scanned.contains(&key) && self.keys.binary_search(&key).is_err()
    }
}
