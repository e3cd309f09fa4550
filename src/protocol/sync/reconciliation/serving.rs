//! The responder's side of set reconciliation: answers the requests of peers that are searching for
//! the records in which they differ from this node.
//!
//! The search takes several calls, so this node keeps a session for each such peer. A session can
//! hold a copy of this node's sketch, which is an invertible Bloom lookup table (IBLT) of 128 KiB.
//! The number of sessions is therefore limited.
//!
//! 1. At most [`MAX_SERVED`] peers have a session at once. A session ends when its peer finishes or
//!    starts over. If all sessions are in use, a new peer may replace a session that has been idle
//!    for [`IDLE_TIMEOUT`].
//! 2. The sketch is copied when the session begins. All cells that the peer requests from that
//!    sketch therefore describe the same point in time, even if records change between the
//!    requests.
//! 3. Half of the sessions are reserved for verified members, which are the peers that have
//!    answered a call from this node.
//! 4. The core reads at most one message of items (digests of records) for an answer. Sketches of
//!    partitions come from a [`Scan`] of at most [`MAX_SCANNED`] items.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::MAX_CALLS_AT_ONCE;
use crate::calls::PeerCall;
use crate::io::{Refusal, SCAN_PAGE, Scan, ScanPurpose};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::sketch::Sketch;
use crate::model::item::{Item, KeyHash, RecordKey, first_key, next_key};
use crate::model::record::record_size;
use crate::model::summary::Summary;
use crate::model::time::Instant;
use crate::store::Store;
use crate::sync::records::Records;
use crate::wire::{
    self, CellsAnswer, CellsRequest, ItemsAnswer, ItemsRequest, RecordEntry, RecordsAnswer,
    SketchesRequest,
};

/// Most reconciliations served at once. Each keeps a sketch of 128 KiB.
pub const MAX_SERVED: usize = 4;
/// If a peer does not use its session for this long, another peer may take it. A round trip takes
/// less time.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Most items read for one answer: about 50 ms of a processor's time.
pub(super) const MAX_SCANNED: usize = 65_536;
/// Most scans for peers that are under way.
const MAX_SCANS: usize = MAX_SERVED * MAX_CALLS_AT_ONCE;

/// The refusal for a peer that gets no session. It says when to come back.
pub const BUSY: Refusal = Refusal::Busy { retry_after: 1 };

#[derive(Debug)]
struct PeerSession {
    /// The number by which the peer refers to `sketch`.
    number: u32,
    /// Whether the peer was a verified member when the session began.
    is_verified: bool,
    /// The sketch as it was when the session began; `None` if the peer needs none.
    sketch: Option<Sketch>,
    last_used: Instant,
}

/// The sessions of the peers that reconcile with this node.
#[derive(Debug, Default)]
pub struct Served {
    sessions: BTreeMap<NodeId, PeerSession>,
    /// How many scans for peers are under way.
    scans: usize,
}

impl Served {
    /// Opens a session that keeps a copy of `sketch` under `number`, in place of the peer's earlier
    /// session. Returns `false` if there is no room for it.
    pub fn open(
        &mut self,
        peer: NodeId,
        is_verified: bool,
        number: u32,
        sketch: &Sketch,
        now: Instant,
    ) -> bool {
        self.close(peer);
        if !self.make_room(is_verified, now) {
            return false;
        }
        let session = PeerSession {
            number,
            is_verified,
            sketch: Some(sketch.clone()),
            last_used: now,
        };
        self.sessions.insert(peer, session);
        true
    }

    /// Keeps a peer's session alive, or opens one without a sketch. Refuses the peer as busy if
    /// there is no room.
    pub fn enter(&mut self, peer: NodeId, is_verified: bool, now: Instant) -> Result<(), Refusal> {
        if let Some(session) = self.sessions.get_mut(&peer) {
            session.last_used = now;
            return Ok(());
        }
        if !self.make_room(is_verified, now) {
            return Err(BUSY);
        }
        let session = PeerSession {
            number: 0,
            is_verified,
            sketch: None,
            last_used: now,
        };
        self.sessions.insert(peer, session);
        Ok(())
    }

    /// Returns the requested cells of the sketch in a peer's session. Refuses the peer as busy if
    /// that sketch is gone, or does not have those cells.
    pub fn cells(
        &mut self,
        peer: NodeId,
        request: &CellsRequest,
        now: Instant,
    ) -> Result<CellsAnswer, Refusal> {
        let session = self.sessions.get_mut(&peer).ok_or(BUSY)?;
        if session.number != request.sketch {
            return Err(BUSY);
        }
        session.last_used = now;
        let sketch = session.sketch.as_ref().ok_or(BUSY)?;
        let cells = sketch.cells().get(request.from..request.to).ok_or(BUSY)?;
        Ok(CellsAnswer {
            cells: cells.to_vec(),
        })
    }

    /// Returns the scan that answers a request for the sketches of partitions. It stops before the
    /// partition that would exceed [`MAX_SCANNED`]. Refuses the peer as busy if too many scans are
    /// under way.
    pub(crate) fn begin_scan(
        &mut self,
        call: PeerCall,
        request: SketchesRequest,
        summary: &Summary,
    ) -> Result<Scan, Refusal> {
        if self.scans >= MAX_SCANS {
            return Err(BUSY);
        }
        self.scans += 1;

        let mut partitions = Vec::new();
        let mut items: u64 = 0;
        for partition in request.partitions {
            items = items.saturating_add(summary.partitions()[usize::from(partition)].count);
            if items > MAX_SCANNED as u64 {
                break;
            }
            partitions.push(partition);
        }
        Ok(Scan {
            partitions,
            length: request.cells,
            hasher: summary.sketch().hasher().clone(),
            purpose: ScanPurpose::Answer(call),
        })
    }

    /// Notes that a scan for a peer has ended.
    pub(crate) fn on_scan_ended(&mut self) {
        self.scans = self.scans.saturating_sub(1);
    }

    /// Ends a peer's session.
    pub fn close(&mut self, peer: NodeId) {
        self.sessions.remove(&peer);
    }

    /// Returns whether there is room for a new session. If necessary, ends the least recently used
    /// session, provided that it has been idle for [`IDLE_TIMEOUT`].
    fn make_room(&mut self, is_verified: bool, now: Instant) -> bool {
        if self.has_room(is_verified) {
            return true;
        }
        // An unverified peer can take a session only from another unverified peer.
        let least_recently_used = self
            .sessions
            .iter()
            .filter(|(_, session)| is_verified || !session.is_verified)
            .min_by_key(|(_, session)| session.last_used);
        if let Some((&peer, session)) = least_recently_used
            && now.since(session.last_used) >= IDLE_TIMEOUT
        {
            self.close(peer);
        }
        self.has_room(is_verified)
    }

    /// Returns whether a session is free for a peer. Unverified peers may use only half of the
    /// sessions.
    fn has_room(&self, is_verified: bool) -> bool {
        let unverified_sessions = self
            .sessions
            .values()
            .filter(|session| !session.is_verified)
            .count();
        self.sessions.len() < MAX_SERVED && (is_verified || unverified_sessions < MAX_SERVED / 2)
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        assert!(
            self.sessions.len() <= MAX_SERVED,
            "the number of reconciliation sessions must not exceed MAX_SERVED"
        );
    }
}

/// Answers a request for the items of some partitions with one sorted page.
pub fn items_of<S: Store>(
    request: &ItemsRequest,
    records: &Records<S>,
) -> Result<ItemsAnswer, StoreError> {
    let from = KeyHash(request.from.unwrap_or(0));
    let mut answer = scan_all(&request.partitions, from, records)?;
    answer.items.sort_unstable();
    Ok(answer)
}

/// Returns the key hash below which two pages of items can be compared: where the shorter page
/// ends. Returns `None` if both are last pages.
pub(crate) fn common_end(theirs: &ItemsAnswer, ours: &ItemsAnswer) -> Option<u64> {
    [theirs.next, ours.next].into_iter().flatten().min()
}

/// Reads the items of `partitions` from the key hash `from` on, as many as fit into a message.
pub(super) fn scan_all<S: Store>(
    partitions: &[u8],
    from: KeyHash,
    records: &Records<S>,
) -> Result<ItemsAnswer, StoreError> {
    let mut items = Vec::new();
    for &partition in partitions {
        if partition < from.partition() {
            continue;
        }
        let start = KeyHash::first_of(partition).max(from);
        let limit = wire::MAX_ITEMS.saturating_sub(items.len());
        let page = scan(start, partition, limit, records)?;
        items.extend(page.items);
        if page.next.is_some() {
            return Ok(items_page(items, page.next));
        }
    }
    Ok(items_page(items, None))
}

/// Reads about `limit` items of one partition, from the key hash `from` on, which must be in that
/// partition.
fn scan<S: Store>(
    from: KeyHash,
    partition: u8,
    limit: usize,
    records: &Records<S>,
) -> Result<ItemsAnswer, StoreError> {
    let mut items: Vec<Item> = Vec::new();
    let mut cursor = Some(first_key(from));
    while let Some(start) = cursor {
        let batch = records.items(start, SCAN_PAGE)?;
        cursor = if batch.len() < SCAN_PAGE {
            None
        } else {
            batch.last().and_then(|(key, _)| next_key(*key))
        };
        for (_, item) in batch {
            if item.key.partition() != partition {
                return Ok(items_page(items, None));
            }
            // The next page begins at a key hash, so items with the same hash must stay together.
            let shares_hash = items.last().is_some_and(|last| last.key == item.key);
            if items.len() >= limit && !shares_hash {
                return Ok(items_page(items, Some(item.key.0)));
            }
            items.push(item);
        }
    }
    Ok(items_page(items, None))
}

/// Wraps a page of items. `next` is the key hash at which the following page begins, if there is
/// one.
fn items_page(items: Vec<Item>, next: Option<u64>) -> ItemsAnswer {
    ItemsAnswer {
        items,
        next,
        complete: None,
    }
}

/// Takes keys from the front of `keys` and returns their records, until a message is full. Drops
/// the keys of records that may not be sent to peers yet.
pub fn fill<S: Store>(
    keys: &mut VecDeque<RecordKey>,
    records: &Records<S>,
) -> Result<Vec<RecordEntry>, StoreError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    while let Some(key) = keys.front() {
        if let Some(record) = records.shareable(*key)? {
            bytes += record_size(&record);
            // The first record is sent even if it exceeds the budget by itself.
            let is_over_budget = bytes > wire::RECORDS_BUDGET && !entries.is_empty();
            if entries.len() == wire::MAX_RECORDS || is_over_budget {
                break;
            }
            entries.push(RecordEntry {
                id: key.blob,
                versions: record,
            });
        }
        keys.pop_front();
    }
    Ok(entries)
}

/// Returns the current records with these key hashes, in order, as many as fit into a message. The
/// answer says how many of the hashes it covers.
pub fn records_of<S: Store>(
    hashes: &[KeyHash],
    records: &Records<S>,
) -> Result<RecordsAnswer, StoreError> {
    let mut give = Vec::new();
    let mut bytes = 0;
    let mut seen = 0;
    for hash in hashes.iter().take(wire::MAX_RECORDS) {
        let entries = entries_with_hash(*hash, records)?;
        for entry in &entries {
            bytes += record_size(&entry.versions);
        }
        // The first records are sent even if they exceed the budget by themselves.
        let is_over_budget = bytes > wire::RECORDS_BUDGET && !give.is_empty();
        if give.len() + entries.len() > wire::MAX_RECORDS || is_over_budget {
            break;
        }
        give.extend(entries);
        seen += 1;
    }
    Ok(RecordsAnswer {
        give,
        seen,
        complete: None,
    })
}

/// Returns the records with one key hash, each in the latest state that may be sent to peers.
fn entries_with_hash<S: Store>(
    hash: KeyHash,
    records: &Records<S>,
) -> Result<Vec<RecordEntry>, StoreError> {
    let mut entries = Vec::new();
    for key in records.keys(hash)? {
        let record = match records.shareable(key)? {
            Some(record) => Some(record),
            // A key that is written constantly always has a change that is not durable yet. A node
            // that catches up needs the state before that change.
            None => records.store().record(key)?,
        };
        if let Some(versions) = record {
            entries.push(RecordEntry {
                id: key.blob,
                versions,
            });
        }
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;
    use crate::model::fixture::sketch;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn the_cells_of_a_number_are_those_of_one_instant() {
        let mut served = Served::default();
        let mut kept = sketch(64, [1, 2]);
        assert!(served.open(node(1), true, 7, &kept, Instant(0)));
        let before = kept.clone();
        kept.insert(3);
        let request = CellsRequest {
            sketch: 7,
            from: 8,
            to: 64,
        };
        assert_eq!(
            served.cells(node(1), &request, Instant(0)),
            Ok(CellsAnswer {
                cells: before.cells()[8..].to_vec()
            })
        );
        assert_eq!(
            served.cells(
                node(1),
                &CellsRequest {
                    sketch: 8,
                    ..request
                },
                Instant(0)
            ),
            Err(BUSY),
            "of another number"
        );
        assert_eq!(
            served.cells(node(2), &request, Instant(0)),
            Err(BUSY),
            "somebody else's"
        );
        assert_eq!(
            served.cells(node(1), &CellsRequest { to: 65, ..request }, Instant(0)),
            Err(BUSY),
            "beyond the end"
        );
        assert!(served.open(node(1), true, 9, &kept, Instant(0)));
        assert_eq!(
            served.cells(node(1), &request, Instant(0)),
            Err(BUSY),
            "it began anew"
        );
    }

    #[test]
    fn a_fifth_peer_waits_until_a_session_is_free_or_idle() {
        let mut served = Served::default();
        let kept = sketch(64, []);
        (1..5).for_each(|n| assert!(served.open(node(n), true, 1, &kept, Instant(0))));
        assert!(!served.open(node(5), true, 1, &kept, Instant(SECOND)));
        assert_eq!(served.enter(node(5), true, Instant(SECOND)), Err(BUSY));
        served.close(node(2));
        assert!(served.open(node(5), true, 1, &kept, Instant(SECOND)));
        assert_eq!(served.enter(node(1), true, Instant(SECOND)), Ok(()));
        assert!(
            served.open(node(6), true, 1, &kept, Instant(2 * SECOND)),
            "3 was idle for 2 s"
        );
        let request = CellsRequest {
            sketch: 1,
            from: 0,
            to: 1,
        };
        assert_eq!(
            served.cells(node(3), &request, Instant(2 * SECOND)),
            Err(BUSY)
        );
    }

    #[test]
    fn half_of_the_sessions_are_reserved_for_verified_members() {
        let mut served = Served::default();
        let now = Instant(0);
        assert_eq!(
            [1, 2, 3].map(|n| served.enter(node(n), false, now).is_ok()),
            [true, true, false]
        );
        assert_eq!(
            [4, 5, 6].map(|n| served.enter(node(n), true, now).is_ok()),
            [true, true, false]
        );
        assert_eq!(
            served.enter(node(7), false, Instant(2 * SECOND)),
            Ok(()),
            "a stranger was idle"
        );
        assert!(served.sessions.contains_key(&node(4)) && served.sessions.contains_key(&node(5)));
    }
}
