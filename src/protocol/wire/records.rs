//! Wire messages for anti-entropy: the hashes that two nodes compare, and the requests that find
//! and exchange the records that differ.

use serde::{Deserialize, Serialize};

use super::{
    BodyError, FIRST_CELLS, MAX_CELLS_SENT, MAX_ITEMS, MAX_RECORDS, RecordEntry, Rules, Visit,
    at_most, packed, validate_entries,
};
use crate::log::rpc::Head;
use crate::model::horizon::Horizon;
use crate::model::item::sketch::{Cell, MAX_CELLS};
use crate::model::item::{Item, KeyHash};
use crate::model::record::floors::{Floors, MAX_FLOORS};
use crate::model::summary::{PARTITIONS, Root};
use crate::model::time::WallTime;
use crate::model::version::Malformed;

/// The digest that opens an exchange.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// Root of the record set.
    #[serde(rename = "r")]
    pub root: Root,
    /// The fingerprints of member list and layout, joined by XOR.
    #[serde(rename = "m")]
    pub members: u64,
    /// Fingerprint of the log; absent if the node belongs to none.
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    pub log: Option<u64>,
    /// The sender reconciles with another node, or waits before it asks again, so it has no use for
    /// cells.
    #[serde(rename = "o", default, skip_serializing_if = "std::ops::Not::not")]
    pub occupied: bool,
    /// Present if the sender only wants to know whether both nodes belong to the same network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub visit: Option<Box<Visit>>,
}

/// The answer to a [`Digest`], which says what differs. If everything is equal and the ledger is
/// empty, it has only the time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compared {
    /// The answering node's fingerprint of the member list, if that list or the layout differs.
    #[serde(rename = "m", default, skip_serializing_if = "Option::is_none")]
    pub members: Option<u64>,
    /// The answering node's log, if the fingerprints differ.
    #[serde(rename = "h", default, skip_serializing_if = "Option::is_none")]
    pub log: Option<Head>,
    /// The fingerprint of the answering node's ledger, if that has entries and the caller has the
    /// same owner.
    #[serde(rename = "g", default, skip_serializing_if = "Option::is_none")]
    pub grants: Option<u64>,
    /// The fingerprint of its layout, if `members` is present and the layout does not have the
    /// default settings.
    #[serde(rename = "l", default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<u32>,
    /// The answering node's root at the instant of the cells, if it differs.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub root: Option<Root>,
    /// The number of the sketch that the answering node keeps as it is now; absent if it serves
    /// others, or if no cells were wanted.
    #[serde(rename = "s", default, skip_serializing_if = "Option::is_none")]
    pub sketch: Option<u32>,
    /// Its first [`FIRST_CELLS`] cells.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "packed")]
    pub cells: Vec<Cell>,
    /// The latest call from the answering node to the asking one has failed, so the asking node
    /// may need a relay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unreached: bool,
    /// The time on the answering node's own clock.
    #[serde(rename = "t")]
    pub time: WallTime,
    /// The answer to [`Digest::visit`]. Nothing was compared then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub visit: Option<Box<Visit>>,
}

/// Asks for more cells of a sketch that the receiver keeps for the sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellsRequest {
    /// The number of the sketch.
    #[serde(rename = "s")]
    pub sketch: u32,
    /// The first cell wanted.
    pub from: usize,
    /// The first cell not wanted.
    pub to: usize,
}

/// Cells, as many as were asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellsAnswer {
    /// The cells.
    #[serde(with = "packed")]
    pub cells: Vec<Cell>,
}

/// Asks for the roots of all partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionsRequest {}

/// How far a complete node had followed its log when it read its records for an answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completeness {
    /// Its log.
    pub log: uuid::Uuid,
    /// Its records had the effect of all slots up to this one.
    pub slot: u64,
    /// Its floors.
    pub floors: Floors,
    /// Whether it had checked all its records for damage since its start.
    pub verified: bool,
}

/// The roots of all partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionsAnswer {
    /// One for each of the 256, in order.
    #[serde(with = "packed")]
    pub roots: Vec<Root>,
    /// Present if the sender is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<Completeness>,
}

/// Asks for sketches of partitions, as they are at that moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SketchesRequest {
    /// The partitions, in ascending order.
    pub partitions: Vec<u8>,
    /// How many cells of each.
    pub cells: usize,
}

/// Sketches of the first of the partitions asked for, as many as the answering node can read at
/// once. Empty if the first one alone is too large.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SketchesAnswer {
    /// The cells of the sketches, one after the other.
    #[serde(with = "packed")]
    pub cells: Vec<Cell>,
}

/// Asks for the items of partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemsRequest {
    /// The partitions, in ascending order.
    pub partitions: Vec<u8>,
    /// Continue from this key hash; absent at first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
}

/// Items of partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemsAnswer {
    /// The items, in ascending order.
    #[serde(with = "packed")]
    pub items: Vec<Item>,
    /// Where to continue: all items of lower key hashes are here. Absent at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// Present if the sender is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<Completeness>,
}

/// Gives records and asks for others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordsRequest {
    /// The records that the receiver lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub give: Vec<RecordEntry>,
    /// Key hashes of the records wanted.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "packed")]
    pub ask: Vec<KeyHash>,
    /// The sender has nothing more to ask, so the receiver can close its session.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub last: bool,
}

/// The records asked for; those that did not fit are asked for again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordsAnswer {
    /// As many as fit, in the order asked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub give: Vec<RecordEntry>,
    /// How many of the key hashes asked for were looked at.
    pub seen: usize,
    /// Present if the sender is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<Completeness>,
}

/// Fails unless a list or range is in ascending order.
fn ordered(is_ordered: bool) -> Result<(), BodyError> {
    if is_ordered {
        Ok(())
    } else {
        Err(BodyError::Unordered)
    }
}

/// Fails unless a list has exactly the required length.
fn exactly(found: usize, bound: usize) -> Result<(), BodyError> {
    if found == bound {
        Ok(())
    } else {
        Err(BodyError::TooMany { found, bound })
    }
}

impl Rules for Digest {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        horizon.counts([self.root.count])?;
        self.visit.validate(horizon)
    }
}

impl Rules for Option<Completeness> {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        let Some(Completeness { slot, floors, .. }) = self else {
            return Ok(());
        };
        // The horizon is the limit for plausible counters and stamps. A floor is the stamp up to
        // which a log's tombstones are removed, so each must belong to a log.
        horizon.counts([*slot, floors.slot])?;
        at_most(floors.stamps.len(), MAX_FLOORS)?;
        let is_plausible = floors
            .stamps
            .iter()
            .all(|(log, stamp)| log.is_log() && horizon.reaches(*stamp));
        if is_plausible {
            Ok(())
        } else {
            Err(Malformed::StampBeyondHorizon.into())
        }
    }
}

impl Rules for PartitionsRequest {}

impl Rules for Compared {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        horizon.counts(self.root.map(|root| root.count))?;
        self.visit.validate(horizon)?;
        let has_sketch = self.root.is_some() && self.sketch.is_some();
        let expected_cells = if has_sketch { FIRST_CELLS } else { 0 };
        exactly(self.cells.len(), expected_cells)
    }
}

impl Rules for CellsRequest {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.to, MAX_CELLS)?;
        ordered(self.from < self.to)
    }
}

impl Rules for CellsAnswer {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.cells.len(), MAX_CELLS)
    }
}

impl Rules for PartitionsAnswer {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        horizon.counts(self.roots.iter().map(|root| root.count))?;
        self.complete.validate(horizon)?;
        exactly(self.roots.len(), PARTITIONS)
    }
}

impl Rules for SketchesRequest {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.cells, MAX_CELLS)?;
        at_most(self.partitions.len(), PARTITIONS)?;
        at_most(self.partitions.len() * self.cells, MAX_CELLS_SENT)?;
        // The partitions must be strictly ascending. A sketch without cells gets the same error.
        ordered(self.partitions.is_sorted_by(|a, b| a < b) && self.cells > 0)
    }
}

impl Rules for SketchesAnswer {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.cells.len(), MAX_CELLS_SENT)
    }
}

impl Rules for ItemsRequest {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.partitions.len(), PARTITIONS)?;
        ordered(self.partitions.is_sorted_by(|a, b| a < b))
    }
}

impl Rules for ItemsAnswer {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        self.complete.validate(horizon)?;
        at_most(self.items.len(), MAX_ITEMS)?;
        ordered(self.items.is_sorted())
    }
}

impl Rules for RecordsRequest {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        at_most(self.ask.len(), MAX_RECORDS)?;
        validate_entries(&self.give, MAX_RECORDS, horizon)
    }
}

impl Rules for RecordsAnswer {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        self.complete.validate(horizon)?;
        validate_entries(&self.give, MAX_RECORDS, horizon)
    }
}
