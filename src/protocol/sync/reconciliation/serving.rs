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
//! 4. To compute one answer, this node reads at most [`MAX_SCANNED`] items (digests of records), so
//!    that the protocol core never stalls.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::io::Refusal;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::{Item, KeyHash, RecordKey, first_key, next_key};
use crate::model::record::record_size;
use crate::model::summary::sketch::{Cell, Sketch};
use crate::model::time::Instant;
use crate::store::Store;
use crate::sync::records::Records;
use crate::wire::{
    self, CellsAnswer, CellsRequest, ItemsAnswer, ItemsRequest, RecordEntry, RecordsAnswer,
    SketchesAnswer, SketchesRequest,
};

/// Most reconciliations served at once. Each keeps a sketch of 128 KiB.
pub const MAX_SERVED: usize = 4;
/// If a peer does not use its session for so long, another peer may take it. A call and its answer
/// travel in less.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Most items read for one answer: about 50 ms of a core's time.
pub(super) const MAX_SCANNED: usize = 65_536;

/// How many items a scan takes from the store at a time.
const SCAN_PAGE: usize = 1024;
/// The refusal for a peer that gets no session. It says when to come back.
pub const BUSY: Refusal = Refusal::Busy { retry_after: 1 };

#[derive(Debug)]
struct PeerSession {
    number: u32,
    /// Whether this node had met the peer when it came.
    met: bool,
    /// The sketch as it was when the session began; `None` if the peer needs none.
    sketch: Option<Sketch>,
    used: Instant,
}

/// The peers that reconcile with this node.
#[derive(Debug, Default)]
pub struct Served {
    sessions: BTreeMap<NodeId, PeerSession>,
}

impl Served {
    /// A peer begins. If a session is free, a copy of the sketch is kept for the peer under that
    /// number. Returns whether there was one.
    pub fn open(
        &mut self,
        (peer, met): (NodeId, bool),
        number: u32,
        sketch: &Sketch,
        now: Instant,
    ) -> bool {
        self.close(peer);
        let free = self.make_room(met, now);
        if free {
            self.sessions.insert(
                peer,
                PeerSession {
                    number,
                    met,
                    sketch: Some(sketch.clone()),
                    used: now,
                },
            );
        }
        free
    }

    /// A peer goes on, or asks for something that needs no kept sketch.
    pub fn enter(&mut self, (peer, met): (NodeId, bool), now: Instant) -> Result<(), Refusal> {
        if let Some(session) = self.sessions.get_mut(&peer) {
            session.used = now;
            return Ok(());
        }
        if !self.make_room(met, now) {
            return Err(BUSY);
        }
        self.sessions.insert(
            peer,
            PeerSession {
                number: 0,
                met,
                sketch: None,
                used: now,
            },
        );
        Ok(())
    }

    /// Cells of the sketch kept under that number.
    pub fn cells(
        &mut self,
        peer: NodeId,
        request: &CellsRequest,
        now: Instant,
    ) -> Result<CellsAnswer, Refusal> {
        let session = self
            .sessions
            .get_mut(&peer)
            .filter(|session| session.number == request.sketch)
            .ok_or(BUSY)?;
        session.used = now;
        let cells = session
            .sketch
            .as_ref()
            .and_then(|sketch| sketch.cells().get(request.from..request.to))
            .ok_or(BUSY)?;
        Ok(CellsAnswer {
            cells: cells.to_vec(),
        })
    }

    /// A peer is done.
    pub fn close(&mut self, peer: NodeId) {
        self.sessions.remove(&peer);
    }

    fn make_room(&mut self, met: bool, now: Instant) -> bool {
        // A stranger can take a session only from another stranger.
        let of_its_kind = |session: &PeerSession| met || !session.met;
        let most = if met { MAX_SERVED } else { MAX_SERVED / 2 };
        let is_full = |sessions: &BTreeMap<NodeId, PeerSession>| {
            sessions.len() >= MAX_SERVED
                || sessions
                    .values()
                    .filter(|session| of_its_kind(session))
                    .count()
                    >= most
        };
        if is_full(&self.sessions) {
            let longest = self
                .sessions
                .iter()
                .filter(|(_, session)| of_its_kind(session))
                .min_by_key(|(_, session)| session.used);
            let idle = longest
                .filter(|(_, session)| now.since(session.used) >= IDLE_TIMEOUT)
                .map(|(peer, _)| *peer);
            idle.into_iter().for_each(|peer| self.close(peer));
        }
        !is_full(&self.sessions)
    }

    /// Asserts what must hold at all times.
    pub fn check(&self) {
        assert!(
            self.sessions.len() <= MAX_SERVED,
            "the number of reconciliation sessions must not exceed MAX_SERVED"
        );
    }
}

/// Sketches of the first of the partitions asked for, as many as may be read at once.
pub fn sketches_of<S: Store>(
    request: &SketchesRequest,
    records: &Records<S>,
) -> Result<SketchesAnswer, StoreError> {
    let mut cells: Vec<Cell> = Vec::new();
    let mut scanned: u64 = 0;
    for partition in &request.partitions {
        scanned =
            scanned.saturating_add(records.summary().partitions()[usize::from(*partition)].count);
        if scanned > MAX_SCANNED as u64 {
            break;
        }
        cells.extend(sketch_of(*partition, request.cells, records)?.cells());
    }
    Ok(SketchesAnswer { cells })
}

/// A sketch of one partition as it is now.
pub(super) fn sketch_of<S: Store>(
    partition: u8,
    length: usize,
    records: &Records<S>,
) -> Result<Sketch, StoreError> {
    let mut sketch = Sketch::new(records.summary().sketch().hasher().clone(), length);
    for item in scan(KeyHash::first_of(partition), partition, usize::MAX, records)?.items {
        sketch.insert(item.bits());
    }
    Ok(sketch)
}

/// A page of the items of those partitions.
pub fn items_of<S: Store>(
    request: &ItemsRequest,
    records: &Records<S>,
) -> Result<ItemsAnswer, StoreError> {
    let mut answer = scan_all(
        &request.partitions,
        KeyHash(request.from.unwrap_or(0)),
        records,
    )?;
    answer.items.sort_unstable();
    Ok(answer)
}

/// The items of those partitions from `from` on, as many as a message may carry.
pub(super) fn scan_all<S: Store>(
    partitions: &[u8],
    from: KeyHash,
    records: &Records<S>,
) -> Result<ItemsAnswer, StoreError> {
    let mut items = Vec::new();
    for partition in partitions
        .iter()
        .filter(|partition| **partition >= from.partition())
    {
        let limit = wire::MAX_ITEMS.saturating_sub(items.len());
        let found = scan(
            KeyHash::first_of(*partition).max(from),
            *partition,
            limit,
            records,
        )?;
        items.extend(found.items);
        if found.next.is_some() {
            return Ok(ItemsAnswer {
                items,
                next: found.next,
                complete: None,
            });
        }
    }
    Ok(ItemsAnswer {
        items,
        next: None,
        complete: None,
    })
}

/// The items of one partition from `from` on, which lies in it; `limit` at most.
fn scan<S: Store>(
    from: KeyHash,
    partition: u8,
    limit: usize,
    records: &Records<S>,
) -> Result<ItemsAnswer, StoreError> {
    let mut items: Vec<Item> = Vec::new();
    let mut start = Some(first_key(from));
    while let Some(key) = start {
        let page = records.items(key, SCAN_PAGE)?;
        start = if page.len() < SCAN_PAGE {
            None
        } else {
            page.last().and_then(|(key, _)| next_key(*key))
        };
        for (_, item) in page {
            if item.key.partition() != partition {
                return Ok(ItemsAnswer {
                    items,
                    next: None,
                    complete: None,
                });
            }
            // Items of one key hash stay together. Otherwise the next page would begin in their
            // middle.
            if items.len() >= limit && items.last().is_none_or(|last| last.key != item.key) {
                return Ok(ItemsAnswer {
                    items,
                    next: Some(item.key.0),
                    complete: None,
                });
            }
            items.push(item);
        }
    }
    Ok(ItemsAnswer {
        items,
        next: None,
        complete: None,
    })
}

/// Takes records from the front of `keys` until a message is full. Skips those that may not leave
/// yet.
pub fn fill<S: Store>(
    keys: &mut VecDeque<RecordKey>,
    records: &Records<S>,
) -> Result<Vec<RecordEntry>, StoreError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    while let Some(key) = keys.front() {
        if let Some(record) = records.shareable(*key)? {
            let entry = RecordEntry {
                id: key.blob,
                versions: record,
            };
            bytes += record_size(&entry.versions);
            if entries.len() == wire::MAX_RECORDS
                || bytes > wire::RECORDS_BUDGET && !entries.is_empty()
            {
                break;
            }
            entries.push(entry);
        }
        keys.pop_front();
    }
    Ok(entries)
}

/// The records of those key hashes as they are now: as many as fit into a message, in the order
/// asked.
pub fn records_of<S: Store>(
    ask: &[KeyHash],
    records: &Records<S>,
) -> Result<RecordsAnswer, StoreError> {
    let mut give = Vec::new();
    let mut bytes = 0;
    let mut seen = 0;
    for hash in ask.iter().take(wire::MAX_RECORDS) {
        let mut entries = Vec::new();
        for key in records.keys(*hash)? {
            // A hot key always has a change that may not leave yet. A node that catches up needs
            // the state before it.
            let record = records
                .shareable(key)?
                .map_or_else(|| records.store().record(key), |record| Ok(Some(record)))?;
            entries.extend(record.map(|versions| RecordEntry {
                id: key.blob,
                versions,
            }));
        }
        bytes += entries
            .iter()
            .map(|entry| record_size(&entry.versions))
            .sum::<usize>();
        if give.len() + entries.len() > wire::MAX_RECORDS
            || bytes > wire::RECORDS_BUDGET && !give.is_empty()
        {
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
        assert!(served.open((node(1), true), 7, &kept, Instant(0)));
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
        assert!(served.open((node(1), true), 9, &kept, Instant(0)));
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
        (1..5).for_each(|n| assert!(served.open((node(n), true), 1, &kept, Instant(0))));
        assert!(!served.open((node(5), true), 1, &kept, Instant(SECOND)));
        assert_eq!(served.enter((node(5), true), Instant(SECOND)), Err(BUSY));
        served.close(node(2));
        assert!(served.open((node(5), true), 1, &kept, Instant(SECOND)));
        assert_eq!(served.enter((node(1), true), Instant(SECOND)), Ok(()));
        assert!(
            served.open((node(6), true), 1, &kept, Instant(2 * SECOND)),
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
            [1, 2, 3].map(|n| served.enter((node(n), false), now).is_ok()),
            [true, true, false]
        );
        assert_eq!(
            [4, 5, 6].map(|n| served.enter((node(n), true), now).is_ok()),
            [true, true, false]
        );
        assert_eq!(
            served.enter((node(7), false), Instant(2 * SECOND)),
            Ok(()),
            "a stranger was idle"
        );
        assert!(served.sessions.contains_key(&node(4)) && served.sessions.contains_key(&node(5)));
    }
}
