//! Merges metadata records received from peers into this node's records, and enforces the size
//! limits of a record.
//!
//! [`crate::model::record`] defines the merge itself and the winner of a conflict.

use crate::model::blocks::upload::Heir;
use crate::model::error::StoreError;
use crate::model::item::RecordKey;
use crate::model::record::floors::Floors;
use crate::model::record::{MAX_VERSIONS, Record, is_within_limits};
use crate::model::vector_clock::VectorClock;
use crate::model::version::Version;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::records::Records;
use crate::wire::RecordEntry;

/// The record after others' versions are merged into it; `None` if nothing changes.
///
/// Two records of acceptable size may merge into one that no node would accept. Then both nodes
/// keep what they have until a new write covers it. But if guests can write the blob, a guest could
/// use that to keep nodes apart. So there both nodes drop the same siblings, those that come last.
pub(crate) fn merged(before: &Record, versions: Record, of_guests: bool) -> Option<Record> {
    if before.winner().is_none() {
        // A record that was read is an antichain already.
        return Some(versions)
            .filter(|record| record.winner().is_some() && is_within_limits(record.versions(), 0));
    }
    let mut record = before.clone();
    let is_bearable = |record: &Record| {
        record.versions().len() <= MAX_VERSIONS && is_within_limits(record.versions(), 0)
    };
    let changed = record.merge(&versions);
    while of_guests && !is_bearable(&record) {
        record.drop_last();
    }
    (changed && is_bearable(&record) && record != *before).then_some(record)
}

/// Which of a sender's versions below the floor are taken. The tombstones that have deleted them
/// may be collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Belief {
    /// The sender has applied all those tombstones, or this node cannot do without its versions.
    All,
    /// Those that this node may have lost.
    Doubted,
    None,
}

impl Belief {
    /// Those of the sender's `versions` that are taken. `before` is this node's record.
    pub(crate) fn filter(self, floors: &Floors, before: &Record, versions: Record) -> Record {
        let is_taken = |version: &Version| match self {
            _ if version.content.is_tombstone() || is_planted(Bug::NoRefusal) => true,
            Self::All => true,
            Self::Doubted => !floors.vouch_for(version),
            Self::None => !floors.are_above(version),
        };
        let taken = match versions.versions().iter().all(is_taken) {
            true => versions,
            false => Vec::from_iter(
                versions
                    .versions()
                    .iter()
                    .filter(|version| is_taken(version))
                    .cloned(),
            )
            .into(),
        };
        if before.winner().is_none() && floors.collect(&taken) {
            Record::default()
        } else {
            taken
        }
    }
}

/// Whether merging these versions would release the blocks of a plain part before the record that
/// has taken them over is here. A later exchange brings them again. `collected` includes the writes
/// that may have left no record here.
pub(crate) fn precedes_heir(
    records: &Records<impl Store>,
    collected: &VectorClock,
    before: &Record,
    versions: &Record,
) -> Result<bool, StoreError> {
    if before.payloads().next().is_none() || is_planted(Bug::HeirNotAwaited) {
        return Ok(false);
    }
    // The heir may itself be a part, which is removed for an object.
    for heir in heirs(versions) {
        let Some(record) = record_of(records, collected, heir)? else {
            return Ok(true);
        };
        for further in heirs(&record).filter(|_| !is_planted(Bug::HeirOfHeirNotAwaited)) {
            if record_of(records, collected, further)?.is_none() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn heirs(record: &Record) -> impl Iterator<Item = &Heir> {
    record
        .versions()
        .iter()
        .filter_map(|version| version.heir.as_deref())
}

/// This node's record of an heir; `None` if it lacks a write that the part's remover had.
fn record_of(
    records: &Records<impl Store>,
    collected: &VectorClock,
    heir: &Heir,
) -> Result<Option<Record>, StoreError> {
    let record = records.record(records.key(heir.blob))?;
    let mut ours = record.join();
    ours.join(collected);
    Ok(heir
        .clock
        .iter()
        .all(|(writer, stamp)| ours.entry(writer) >= stamp)
        .then_some(record))
}

/// The records here between the least and the greatest key of a page, so that new ones need not be
/// looked up one by one.
#[derive(Debug, Default)]
pub(crate) struct Present {
    /// `keys` has every record from the first of these keys to the last.
    known: Option<(RecordKey, RecordKey)>,
    keys: Vec<RecordKey>,
}

impl Present {
    /// Scans the items once, at most twice as many as the page has.
    pub(crate) fn scan<S: Store>(
        entries: &[(RecordKey, RecordEntry)],
        records: &Records<S>,
    ) -> Result<Self, StoreError> {
        let keys = || entries.iter().map(|(key, _)| *key);
        let (Some(least), Some(greatest)) = (keys().min(), keys().max()) else {
            return Ok(Self::default());
        };
        let limit = entries.len() * 2;
        let items = records.items(least, limit)?;
        let end = match items.last() {
            Some((last, _)) if items.len() == limit => greatest.min(*last),
            Some(_) | None => greatest,
        };
        Ok(Self {
            known: Some((least, end)),
            keys: items.into_iter().map(|(key, _)| key).collect(),
        })
    }

    /// Whether there is certainly no record of that key.
    pub(crate) fn lacks(&self, key: RecordKey) -> bool {
        self.known
            .is_some_and(|(least, end)| (least..=end).contains(&key))
            && self.keys.binary_search(&key).is_err()
    }
}
