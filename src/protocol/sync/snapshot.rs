//! Snapshots (initial sync): a new node copies the blobs' metadata records in bulk, from several
//! peers in parallel.
//!
//! If a node has less than half of a peer's records, copying all records is cheaper than finding
//! the missing ones. The record set is split into 256 partitions by hash, and the same reasoning
//! applies to each partition. So a node that is far behind selects the partitions in which it has
//! less than half of the records. It groups them into key ranges, and assigns the next range to
//! each idle peer.
//!
//! 1. Ranges are disjoint, so no two peers are asked for the same record.
//! 2. At most [`MAX_SOURCES`] peers are used, each for one page at a time.
//! 3. If a page does not arrive, the rest of its range is queued again. Nothing is skipped.
//! 4. Progress is not saved separately. After a crash the node compares partitions again, and skips
//!    every partition for which it already has at least half of the records.
//! 5. Received records wait in a bounded buffer (the overlay) until they are durable. Space in this
//!    buffer is reserved before a page is requested, so no record is dropped on arrival.
//! 6. A snapshot ends when it is complete, after [`MAX_PAGES`] pages, or when fewer than
//!    [`MIN_PROGRESS`] new records have arrived within [`MAX_STALL`]. A normal set reconciliation
//!    follows. It fetches the remaining records, and sends the records that only the new node has.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::calls::Target;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, NodeId};
use crate::model::item::{KeyHash, first_key, next_key};
use crate::model::record::Record;
use crate::model::summary::{PARTITIONS, Root, Summary};
use crate::model::time::Instant;
use crate::model::version::Content;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::records::Records;
use crate::wire::{
    PartitionsRequest, RECORDS_BUDGET, RecordEntry, Request, SNAPSHOT_PAGE, SnapshotAnswer,
    SnapshotRequest,
};

/// The maximum number of peers that are asked at once.
pub const MAX_SOURCES: usize = 4;
/// A peer with fewer records is not worth a snapshot: the roots of its partitions alone are as
/// large as this many records.
pub const MIN_RECORDS: u64 = 32;
/// A node that lacks this many records looks for partitions to copy, even if it has most records. A
/// guess: a list of their items alone would be half a megabyte.
pub const MANY_MISSING: u64 = 1 << 14;
/// The maximum number of pages in one snapshot, as a guard against peers that send tiny pages. That
/// is enough for sixty million records.
pub const MAX_PAGES: u32 = 1 << 16;
/// A snapshot that makes too little progress in this time ends, and none begins for as long again.
/// A guess: twice the timeout of the longest kind of call.
pub const MAX_STALL: Duration = Duration::from_secs(60);
/// A snapshot goes on if it brings this many new records in [`MAX_STALL`]. Below that rate,
/// ordinary reconciliation is as quick, and it asks other peers too.
pub const MIN_PROGRESS: usize = 4 * SNAPSHOT_PAGE;

/// How long a busy peer is not asked again.
const REST: Duration = Duration::from_secs(1);

/// Returns whether this node has less than half as many records as a peer, unless the peer has
/// hardly any.
pub fn is_newcomer(ours: Root, theirs: Root) -> bool {
    theirs.count >= MIN_RECORDS && ours.count < theirs.count / 2
}

/// Returns whether this node lacks so many of a peer's records that a snapshot may be worthwhile.
pub fn is_far_behind(ours: Root, theirs: Root) -> bool {
    is_newcomer(ours, theirs) || theirs.count.saturating_sub(ours.count) >= MANY_MISSING
}

/// A range of record keys to request: from just after one record to the end of a partition.
type KeyRange = SnapshotRequest;

/// What a snapshot requests from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// The roots of its partitions.
    Partitions,
    /// The records at the beginning of a range.
    Page(SnapshotRequest),
}

impl Question {
    /// Converts the question to its wire request.
    pub fn request(self) -> Request {
        match self {
            Self::Partitions => Request::Partitions(PartitionsRequest {}),
            Self::Page(range) => Request::Snapshot(range),
        }
    }
}

/// A peer from which records are copied.
#[derive(Debug)]
struct Source {
    target: Target,
    /// The request that is in flight.
    asked: Option<Question>,
    /// The peer was busy, and is not asked before this time.
    rests_until: Option<Instant>,
}

impl Source {
    /// Returns the range whose page is in flight, if there is one.
    fn requested_range(&self) -> Option<KeyRange> {
        match self.asked {
            Some(Question::Page(range)) => Some(range),
            Some(Question::Partitions) | None => None,
        }
    }
}

/// The state of a snapshot that is under way.
#[derive(Debug)]
struct ActiveSnapshot {
    /// How many records the first source has.
    records: u64,
    /// The ranges that have yet to be requested, in order; `None` until a source has sent the roots
    /// of its partitions.
    ranges: Option<VecDeque<KeyRange>>,
    sources: BTreeMap<NodeId, Source>,
    pages_requested: u32,
    /// When the snapshot began, or last reached [`MIN_PROGRESS`].
    last_progress: Instant,
    /// How many new records have arrived since `last_progress`.
    new_records: usize,
}

/// The snapshot that this node takes.
#[derive(Debug, Default)]
pub struct Snapshot {
    active: Option<ActiveSnapshot>,
    /// No snapshot begins before this time.
    not_before: Instant,
}

impl Snapshot {
    /// Returns whether a snapshot is under way.
    pub fn is_under_way(&self) -> bool {
        self.active.is_some()
    }

    /// Begins a snapshot from a peer that has `records` records. Returns `false` if one is under
    /// way, or if a recent one has stalled or found nothing to copy.
    pub fn begin(&mut self, peer: Target, records: u64, now: Instant) -> bool {
        if self.active.is_some() || now < self.not_before {
            return false;
        }
        self.active = Some(ActiveSnapshot {
            records,
            ranges: None,
            sources: BTreeMap::new(),
            pages_requested: 0,
            last_progress: now,
            new_records: 0,
        });
        self.join(peer, records);
        true
    }

    /// Adds a peer as a source of the snapshot under way, if it has about as many records as the
    /// first source, and if there is room.
    pub fn join(&mut self, peer: Target, records: u64) {
        let (Some(active), Some(id)) = (&mut self.active, peer.id) else {
            return;
        };
        // Writes go on meanwhile, so one peer may lag a little behind the other.
        let tolerated_lag = active.records / 64;
        if records >= active.records - tolerated_lag && active.sources.len() < MAX_SOURCES {
            active.sources.entry(id).or_insert(Source {
                target: peer,
                asked: None,
                rests_until: None,
            });
        }
    }

    /// Returns how many records the pages in flight may bring.
    pub fn reserved(&self) -> usize {
        let Some(active) = &self.active else {
            return 0;
        };
        let pages = active.sources.values().filter_map(Source::requested_range);
        pages.count() * SNAPSHOT_PAGE
    }

    /// Assigns the next request to an idle source, and returns both. Returns `None` if no request
    /// can be made now. `room` is how many records fit into the overlay besides [`Self::reserved`].
    pub fn next(&mut self, now: Instant, room: usize) -> Option<(Target, Question)> {
        let active = self.active.as_mut()?;
        for source in active.sources.values_mut() {
            if source.rests_until.is_some_and(|until| until <= now) {
                source.rests_until = None;
            }
        }
        let awaits_partitions = active
            .sources
            .values()
            .any(|source| source.asked == Some(Question::Partitions));
        let source = active
            .sources
            .values_mut()
            .find(|source| source.asked.is_none() && source.rests_until.is_none())?;

        let question = if let Some(ranges) = &mut active.ranges {
            if room < SNAPSHOT_PAGE || active.pages_requested >= MAX_PAGES {
                return None;
            }
            let range = ranges.pop_front()?;
            active.pages_requested += 1;
            Question::Page(range)
        } else if awaits_partitions {
            return None;
        } else {
            Question::Partitions
        };
        source.asked = Some(question);
        Some((source.target.clone(), question))
    }

    /// Plans the ranges to copy, from the roots of a source's partitions. Returns how many
    /// partitions are equal on both sides, for the statistics.
    pub fn on_partitions(&mut self, peer: NodeId, roots: &[Root], ours: &Summary) -> u64 {
        let Some(active) = &mut self.active else {
            return 0;
        };
        let Some(source) = active.sources.get_mut(&peer) else {
            return 0;
        };
        if source.asked != Some(Question::Partitions) {
            return 0;
        }
        source.asked = None;
        let (ranges, equal_partitions) = plan(roots, ours.partitions());
        active.ranges = Some(ranges);
        equal_partitions
    }

    /// Records that a page has arrived, and has changed `changed` records here. If the page's range
    /// goes on, `next` is the last record of the page, and the rest of the range is requested next.
    pub fn on_page(&mut self, peer: NodeId, next: Option<BlobId>, changed: usize, now: Instant) {
        let Some(active) = &mut self.active else {
            return;
        };
        active.new_records += changed;
        if active.new_records >= MIN_PROGRESS {
            active.last_progress = now;
            active.new_records = 0;
        }

        let Some(source) = active.sources.get_mut(&peer) else {
            return;
        };
        let Some(Question::Page(range)) = source.asked.take() else {
            return;
        };
        if next.is_some()
            && let Some(ranges) = &mut active.ranges
        {
            ranges.push_front(KeyRange {
                after: next,
                ..range
            });
        }
    }

    /// Returns the request to a peer that is in flight.
    pub fn asked(&self, peer: NodeId) -> Option<Question> {
        self.active.as_ref()?.sources.get(&peer)?.asked
    }

    /// Records that a request has failed, and queues its range again. A peer that `is_busy` is
    /// asked again after a rest. Any other peer stops being a source until an exchange finds it
    /// again.
    pub fn on_failed(&mut self, peer: NodeId, is_busy: bool, now: Instant) {
        let Some(active) = &mut self.active else {
            return;
        };
        let Some(source) = active.sources.get_mut(&peer) else {
            return;
        };
        if let Some(range) = source.requested_range()
            && let Some(ranges) = &mut active.ranges
        {
            ranges.push_front(range);
        }
        if is_busy {
            source.asked = None;
            source.rests_until = Some(now + REST);
        } else {
            active.sources.remove(&peer);
        }
    }

    /// Ends the snapshot if it is complete, has stalled, or has no source left. Returns one of its
    /// sources if it is complete, and `None` in all other cases.
    pub fn end(&mut self, now: Instant) -> Option<NodeId> {
        let active = self.active.as_ref()?;
        let is_idle = active.sources.values().all(|source| source.asked.is_none());
        let has_requested_all = active.ranges.as_ref().is_some_and(VecDeque::is_empty)
            || active.pages_requested >= MAX_PAGES;
        let is_complete = is_idle && has_requested_all;
        let is_stalled = !is_complete && now >= active.last_progress + MAX_STALL;
        let any_source = active.sources.keys().next().copied();
        let should_end = is_complete || is_stalled || any_source.is_none();
        if !should_end {
            return None;
        }

        // If there was nothing to copy, the missing records are scattered over the partitions. As
        // after a stall, reconciliation gets some time before the next attempt.
        let had_nothing_to_copy = has_requested_all && active.pages_requested == 0;
        if is_stalled || had_nothing_to_copy {
            self.not_before = now + MAX_STALL;
        }
        self.active = None;
        if is_complete { any_source } else { None }
    }

    /// Returns when the rest of a source ends or the snapshot stalls, whichever comes first.
    pub fn deadline(&self) -> Option<Instant> {
        let active = self.active.as_ref()?;
        let stalls_at = active.last_progress + MAX_STALL;
        let rest_ends = active
            .sources
            .values()
            .filter_map(|source| source.rests_until);
        rest_ends.chain([stalls_at]).min()
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        let Some(active) = &self.active else { return };
        assert!(
            active.sources.len() <= MAX_SOURCES,
            "a snapshot must use at most MAX_SOURCES peers"
        );
        let mut ranges: Vec<KeyRange> = Vec::new();
        if let Some(queued) = &active.ranges {
            ranges.extend(queued);
        }
        ranges.extend(active.sources.values().filter_map(Source::requested_range));
        ranges.sort_unstable_by_key(|range| range.first);
        assert!(
            ranges.is_sorted_by(|earlier, later| earlier.last < later.first),
            "the key ranges of a snapshot must be disjoint"
        );
    }
}

/// Selects the partitions in which this node has less than half of the peer's records, and joins
/// neighbouring ones into ranges of up to a page. Returns the ranges, and the number of non-empty
/// partitions that are equal on both sides.
fn plan(theirs: &[Root], ours: &[Root; PARTITIONS]) -> (VecDeque<KeyRange>, u64) {
    let mut ranges: VecDeque<KeyRange> = VecDeque::new();
    // How many records the last range has; `None` if that range must not grow.
    let mut last_range_size: Option<u64> = None;
    let mut equal_partitions = 0;
    for (partition, (theirs, ours)) in (0..=u8::MAX).zip(theirs.iter().zip(ours)) {
        // An empty partition costs nothing, so a range may span it.
        if theirs.count == 0 {
            continue;
        }
        let has_half = ours.count >= theirs.count.div_ceil(2);
        if has_half {
            if theirs == ours {
                equal_partitions += 1;
            }
            last_range_size = None;
            continue;
        }

        if let Some(size) = last_range_size
            && size.saturating_add(theirs.count) <= SNAPSHOT_PAGE as u64
            && let Some(range) = ranges.back_mut()
        {
            range.last = partition;
            last_range_size = Some(size + theirs.count);
        } else {
            ranges.push_back(KeyRange {
                first: partition,
                last: partition,
                after: None,
            });
            last_range_size = Some(theirs.count);
        }
    }
    (ranges, equal_partitions)
}

/// Answers a peer's request for a page of a snapshot.
pub fn page_of<S: Store>(
    request: &SnapshotRequest,
    records: &Records<S>,
) -> Result<SnapshotAnswer, StoreError> {
    let mut start = first_key(KeyHash::first_of(request.first));
    if let Some(after) = request.after {
        let Some(following) = next_key(records.key(after)) else {
            // No key can follow the greatest possible one.
            return Ok(SnapshotAnswer {
                give: vec![],
                next: None,
                complete: None,
            });
        };
        start = start.max(following);
    }

    let mut page = records.page(start, request.last, SNAPSHOT_PAGE, RECORDS_BUDGET)?;
    if is_planted(Bug::SnapshotWithoutTombstones) {
        page.records.retain(|(_, record)| !is_deleted(record));
    }
    let entries = page.records.into_iter().map(|(key, versions)| RecordEntry {
        id: key.blob,
        versions,
    });
    Ok(SnapshotAnswer {
        give: entries.collect(),
        next: page.next.map(|key| key.blob),
        complete: None,
    })
}

fn is_deleted(record: &Record) -> bool {
    record
        .winner()
        .is_some_and(|winner| winner.content == Content::Tombstone)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::calls::PersistId;
    use crate::model::fixture::{node, payload, write};
    use crate::model::item::sketch::SketchHasher;
    use crate::model::item::{Item, ItemHasher, KeyHash, StateHash};
    use crate::model::version::Content;
    use crate::store::memory::MemoryStore;

    fn peer(n: u8) -> Target {
        Target::new(Some(node(n)), format!("http://n{n}"))
    }

    fn blob(n: u64) -> BlobId {
        BlobId(uuid::Uuid::from_u128(u128::from(n)))
    }

    fn summary(items: impl IntoIterator<Item = (u64, u64)>) -> Summary {
        let mut summary = empty();
        items.into_iter().for_each(|(key, state)| {
            summary.add(Item {
                key: KeyHash(key),
                state: StateHash(state),
            })
        });
        summary
    }

    fn empty() -> Summary {
        Summary::new(SketchHasher::new("test"))
    }

    /// A summary with `each` items in every partition.
    fn full(each: u64) -> Summary {
        summary((0..256).flat_map(|partition| (0..each).map(move |n| (partition << 56 | n, 1))))
    }

    fn root(count: u64) -> Root {
        Root {
            sum: u128::from(count),
            count,
        }
    }

    fn total(roots: &[Root]) -> Root {
        root(roots.iter().map(|root| root.count).sum())
    }

    /// A snapshot from peer 1, whose partitions are known.
    fn begun(theirs: &Summary, ours: &Summary) -> Snapshot {
        let mut snapshot = Snapshot::default();
        assert!(snapshot.begin(peer(1), theirs.root().count, Instant(0)));
        assert_eq!(
            snapshot.next(Instant(0), usize::MAX),
            Some((peer(1), Question::Partitions))
        );
        snapshot.on_partitions(node(1), theirs.partitions(), ours);
        snapshot
    }

    /// Which peer is asked, for which partitions, and from after which record.
    type Page = (Target, (u8, u8, Option<BlobId>));

    fn asked(snapshot: &mut Snapshot, now: Instant) -> Option<Page> {
        let asked = snapshot.next(now, usize::MAX);
        snapshot.check();
        asked.map(|(target, question)| match question {
            Question::Page(KeyRange { first, last, after }) => (target, (first, last, after)),
            Question::Partitions => panic!("it knows the partitions"),
        })
    }

    proptest! {
        #[test]
        fn a_plan_takes_once_what_is_here_by_less_than_half(
            sizes in prop::collection::vec((0..3000u64, 0..3000u64, any::<bool>()), PARTITIONS)
        ) {
            let theirs: Vec<Root> = sizes.iter().map(|(count, ..)| root(*count)).collect();
            let mut ours = [Root::default(); PARTITIONS];
            for (ours, (count, few, equal)) in ours.iter_mut().zip(&sizes) {
                *ours = root(if *equal { *count } else { *few });
            }
            let (ranges, equal) = plan(&theirs, &ours);
            let mut taken = BTreeSet::new();
            for range in &ranges {
                let partitions: Vec<u8> = (range.first..=range.last).collect();
                let sum: u64 = partitions
                    .iter()
                    .map(|partition| sizes[usize::from(*partition)].0)
                    .sum();
                prop_assert!(
                    partitions.len() == 1 || sum <= SNAPSHOT_PAGE as u64,
                    "a range of several is one page"
                );
                for partition in partitions {
                    prop_assert!(taken.insert(partition), "taken twice");
                }
            }
            for ((partition, theirs), ours) in (0..=u8::MAX).zip(&theirs).zip(&ours) {
                // One that is empty there costs nothing.
                prop_assert!(
                    theirs.count == 0
                        || taken.contains(&partition) == (ours.count * 2 < theirs.count)
                );
            }
            prop_assert_eq!(
                equal,
                theirs
                    .iter()
                    .zip(&ours)
                    .filter(|(theirs, ours)| theirs.count > 0 && theirs == ours)
                    .count() as u64
            );
            if is_newcomer(total(&ours), total(&theirs)) {
                prop_assert!(
                    !ranges.is_empty(),
                    "a newcomer always has something to take"
                );
            }
        }

        #[test]
        fn pages_give_every_record_once_that_may_leave(
            kinds in prop::collection::vec(0..4u8, 0..200),
            limit in 1..40usize,
            budget in 1..100_000usize
        ) {
            let mut records =
                Records::open(MemoryStore::default(), ItemHasher::new("test")).expect("a map");
            let mut expected = BTreeSet::new();
            for (n, kind) in (0..).zip(kinds) {
                let key = records.key(blob(n));
                let content = if kind == 0 {
                    Content::Tombstone
                } else {
                    payload(1)
                };
                let record = Record::from(vec![write(&Record::default(), node(1), 5, content)]);
                let own = kind == 1;
                let state = records.put(key, &Record::default(), record.clone(), PersistId(n), own);
                if kind % 2 == 0 {
                    records.store().put(key, state, record.clone());
                    records.on_persisted(PersistId(n), &[key]);
                }
                if !own {
                    expected.insert((key, record.winner().map(|winner| winner.content.clone())));
                }
            }
            let mut given = BTreeSet::new();
            let mut from = Some(first_key(KeyHash(0)));
            while let Some(start) = from {
                let page = records.page(start, u8::MAX, limit, budget).expect("a map");
                prop_assert!(page.records.len() <= limit);
                for (key, record) in page.records {
                    let content = record.winner().map(|winner| winner.content.clone());
                    prop_assert!(given.insert((key, content)), "given twice");
                }
                prop_assert!(page.next.is_none_or(|next| next >= start), "it advances");
                from = page.next.and_then(next_key);
            }
            prop_assert_eq!(given, expected);
        }
    }

    #[test]
    fn a_page_ends_with_its_range() {
        let mut records =
            Records::open(MemoryStore::default(), ItemHasher::new("test")).expect("a map");
        for n in 0..300 {
            let key = records.key(blob(n));
            let record = Record::from(vec![write(&Record::default(), node(1), 5, payload(1))]);
            records.put(key, &Record::default(), record, PersistId(1), false);
        }
        let request = SnapshotRequest {
            first: 10,
            last: 50,
            after: None,
        };
        let page = page_of(&request, &records).expect("a map");
        let of_partition: u64 = records.summary().partitions()[10..=50]
            .iter()
            .map(|root| root.count)
            .sum();
        assert_eq!((page.give.len() as u64, page.next), (of_partition, None));
    }

    #[test]
    fn only_who_has_less_than_half_takes_a_snapshot() {
        assert!(is_newcomer(root(0), root(MIN_RECORDS)));
        assert!(!is_newcomer(root(0), root(MIN_RECORDS - 1)));
        assert!(is_newcomer(root(499), root(1000)));
        assert!(!is_newcomer(root(500), root(1000)));
    }

    #[test]
    fn who_lacks_very_many_here_and_there_reconciles() {
        let theirs = full(300);
        let ours = full(200);
        assert!(
            is_far_behind(ours.root(), theirs.root()) && !is_newcomer(ours.root(), theirs.root())
        );
        let mut snapshot = begun(&theirs, &ours);
        assert_eq!(
            asked(&mut snapshot, Instant(0)),
            None,
            "there is no partition to take"
        );
        assert_eq!(snapshot.end(Instant(0)), Some(node(1)));
        assert!(
            !snapshot.begin(peer(1), theirs.root().count, Instant(0)),
            "and it does not look again at once"
        );
    }

    #[test]
    fn partitions_go_to_whoever_is_free_and_back_from_who_fails() {
        let theirs = full(1000);
        let mut snapshot = begun(&theirs, &empty());
        snapshot.join(peer(2), 256_000);
        snapshot.join(peer(3), 100_000);
        assert_eq!(
            asked(&mut snapshot, Instant(0)),
            Some((peer(1), (0, 0, None)))
        );
        assert_eq!(
            asked(&mut snapshot, Instant(0)),
            Some((peer(2), (1, 1, None)))
        );
        assert_eq!(
            asked(&mut snapshot, Instant(0)),
            None,
            "peer 3 has too little"
        );
        assert_eq!(snapshot.reserved(), 2 * SNAPSHOT_PAGE);
        snapshot.on_page(node(1), Some(blob(7)), 1, Instant(0));
        assert_eq!(
            asked(&mut snapshot, Instant(0)),
            Some((peer(1), (0, 0, Some(blob(7))))),
            "a range goes on"
        );
        snapshot.on_failed(node(1), false, Instant(0));
        snapshot.on_page(node(2), None, 1, Instant(0));
        assert_eq!(
            asked(&mut snapshot, Instant(0)),
            Some((peer(2), (0, 0, Some(blob(7))))),
            "where it was, by another"
        );
        snapshot.on_failed(node(2), true, Instant(0));
        assert_eq!(
            asked(&mut snapshot, Instant(0)),
            None,
            "one that is busy is left alone"
        );
        assert_eq!(snapshot.deadline(), Some(Instant(0) + REST));
        assert_eq!(
            asked(&mut snapshot, Instant(0) + REST),
            Some((peer(2), (0, 0, Some(blob(7)))))
        );
        snapshot.on_failed(node(2), false, Instant(0) + REST);
        assert_eq!(
            (snapshot.end(Instant(0) + REST), snapshot.is_under_way()),
            (None, false),
            "nobody is left"
        );
    }

    #[test]
    fn at_most_four_are_asked_and_only_for_what_there_is_room_for() {
        let mut snapshot = begun(&full(1000), &empty());
        (2..9).for_each(|n| snapshot.join(peer(n), 256_000));
        assert_eq!(
            snapshot.next(Instant(0), SNAPSHOT_PAGE - 1),
            None,
            "no room"
        );
        let asked: Vec<_> = std::iter::from_fn(|| asked(&mut snapshot, Instant(0))).collect();
        assert_eq!(asked.len(), MAX_SOURCES);
    }

    #[test]
    fn a_snapshot_that_was_broken_off_does_not_take_what_is_equal() {
        let theirs = full(600);
        let ours =
            summary((0..128).flat_map(|partition| (0..600).map(move |n| (partition << 56 | n, 1))));
        let mut snapshot = Snapshot::default();
        assert!(snapshot.begin(peer(1), theirs.root().count, Instant(0)));
        snapshot.next(Instant(0), 0);
        assert_eq!(
            snapshot.on_partitions(node(1), theirs.partitions(), &ours),
            128
        );
        let mut pages = 0;
        while let Some((_, (first, ..))) = asked(&mut snapshot, Instant(0)) {
            assert!(first >= 128);
            pages += 1;
            snapshot.on_page(node(1), None, 1, Instant(0));
        }
        assert_eq!(pages, 128);
        assert_eq!(snapshot.end(Instant(0)), Some(node(1)));
    }

    #[test]
    fn who_fails_before_its_partitions_are_known_is_followed_by_another() {
        let mut snapshot = Snapshot::default();
        assert!(snapshot.begin(peer(1), 1000, Instant(0)));
        assert!(!snapshot.begin(peer(2), 1000, Instant(0)), "one at a time");
        snapshot.join(peer(2), 1000);
        assert_eq!(
            snapshot.next(Instant(0), 0),
            Some((peer(1), Question::Partitions))
        );
        assert_eq!(snapshot.next(Instant(0), 0), None, "one is asked");
        snapshot.on_failed(node(1), false, Instant(0));
        assert_eq!(
            snapshot.next(Instant(0), 0),
            Some((peer(2), Question::Partitions))
        );
    }

    #[test]
    fn crumbs_and_silence_end() {
        let mut snapshot = begun(&full(1000), &empty());
        assert!(asked(&mut snapshot, Instant(0)).is_some());
        snapshot.on_page(
            node(1),
            Some(blob(1)),
            MIN_PROGRESS - 1,
            Instant(0) + MAX_STALL / 2,
        );
        assert_eq!(
            (
                snapshot.end(Instant(0) + MAX_STALL / 2),
                snapshot.is_under_way()
            ),
            (None, true)
        );
        let end = Instant(0) + MAX_STALL;
        assert_eq!(snapshot.deadline(), Some(end));
        assert_eq!(
            (snapshot.end(end), snapshot.is_under_way()),
            (None, false),
            "too little came"
        );
        assert!(
            !snapshot.begin(peer(1), 256_000, end),
            "meanwhile ordinary reconciliations have their turn"
        );
        assert!(snapshot.begin(peer(1), 256_000, end + MAX_STALL));
    }
}
