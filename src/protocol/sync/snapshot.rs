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
use crate::model::item::{first_key, next_key};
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

/// Most peers that are asked at once.
pub const MAX_SOURCES: usize = 4;
/// A peer with fewer records is not worth a snapshot: the roots of its partitions alone weigh as
/// much as so many records.
pub const LEAST_RECORDS: u64 = 32;
/// A node that lacks so many records looks for partitions to take, even if it has most of the
/// others. A guess: a list of their items alone would be half a megabyte.
pub const VERY_MANY: u64 = 1 << 14;
/// Most pages of one snapshot, against peers that send tiny pages. Sixty million records.
pub const MAX_PAGES: u32 = 1 << 16;
/// A snapshot that gains too little in this time ends, and none begins for as long again. A guess:
/// twice a call of the longest kind.
pub const MAX_STALL: Duration = Duration::from_secs(60);
/// A snapshot goes on if it brings so many new records in [`MAX_STALL`]. If fewer come, the
/// ordinary reconciliation is as quick, and it asks others too.
pub const MIN_PROGRESS: usize = 4 * SNAPSHOT_PAGE;

/// How long a peer that is busy is left alone.
const REST: Duration = Duration::from_secs(1);

/// Whether a node with the records of `ours` is a newcomer to one with those of `theirs`.
pub fn is_newcomer(ours: Root, theirs: Root) -> bool {
    theirs.count >= LEAST_RECORDS && ours.count < theirs.count / 2
}

/// Whether a node with the records of `ours` looks for partitions to take from one with those of
/// `theirs`.
pub fn may_take(ours: Root, theirs: Root) -> bool {
    is_newcomer(ours, theirs) || theirs.count.saturating_sub(ours.count) >= VERY_MANY
}

/// A range of record keys to request: from just after one record to the end of a partition.
type KeyRange = SnapshotRequest;

/// A question to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    /// The roots of its partitions.
    Partitions,
    /// The records at the beginning of a range.
    Page(SnapshotRequest),
}

impl Question {
    /// The question as a call.
    pub fn request(self) -> Request {
        match self {
            Self::Partitions => Request::Partitions(PartitionsRequest {}),
            Self::Page(range) => Request::Snapshot(range),
        }
    }
}

#[derive(Debug)]
struct Source {
    target: Target,
    asked: Option<Question>,
    rests_until: Option<Instant>,
}

#[derive(Debug)]
struct Taking {
    /// How many records the first peer has.
    records: u64,
    /// What is still to take, in order; `None` until the roots of a peer's partitions are here.
    todo: Option<VecDeque<KeyRange>>,
    sources: BTreeMap<NodeId, Source>,
    pages: u32,
    /// When it had last gained enough, and how many new records came since then.
    moved: Instant,
    gained: usize,
}

/// The snapshot that this node takes.
#[derive(Debug, Default)]
pub struct Snapshot {
    taking: Option<Taking>,
    /// No snapshot begins before this time.
    not_before: Instant,
}

impl Snapshot {
    /// Whether a snapshot is under way.
    pub fn is_under_way(&self) -> bool {
        self.taking.is_some()
    }

    /// Begins a snapshot with a peer that has `records`, unless one is under way or the last one
    /// stalled a while ago.
    pub fn begin(&mut self, peer: Target, records: u64, now: Instant) -> bool {
        if self.taking.is_some() || now < self.not_before {
            return false;
        }
        self.taking = Some(Taking {
            records,
            todo: None,
            sources: BTreeMap::new(),
            pages: 0,
            moved: now,
            gained: 0,
        });
        self.join(peer, records);
        true
    }

    /// Another peer was found. It is asked as well if it has about as many records as the first,
    /// and if there is room.
    pub fn join(&mut self, peer: Target, records: u64) {
        let (Some(taking), Some(id)) = (&mut self.taking, peer.id) else {
            return;
        };
        // Writes go on meanwhile, so one peer may lag a little behind the other.
        let enough = records >= taking.records - taking.records / 64;
        if enough && taking.sources.len() < MAX_SOURCES {
            taking.sources.entry(id).or_insert(Source {
                target: peer,
                asked: None,
                rests_until: None,
            });
        }
    }

    /// How many records the pages under way may bring.
    pub fn reserved(&self) -> usize {
        let pages = self
            .taking
            .iter()
            .flat_map(|taking| taking.sources.values());
        pages
            .filter(|source| matches!(source.asked, Some(Question::Page(_))))
            .count()
            * SNAPSHOT_PAGE
    }

    /// The next call to make, if there is one. `room` is how many records fit besides
    /// [`Self::reserved`].
    pub fn next(&mut self, now: Instant, room: usize) -> Option<(Target, Question)> {
        let taking = self.taking.as_mut()?;
        let asking = taking
            .sources
            .values()
            .any(|source| source.asked == Some(Question::Partitions));
        for source in taking.sources.values_mut() {
            source.rests_until = source.rests_until.filter(|until| *until > now);
        }
        let free = |source: &&mut Source| source.asked.is_none() && source.rests_until.is_none();
        let source = taking.sources.values_mut().find(free)?;
        let question = match &mut taking.todo {
            None if asking => return None,
            None => Question::Partitions,
            Some(_) if room < SNAPSHOT_PAGE || taking.pages >= MAX_PAGES => return None,
            Some(todo) => Question::Page(todo.pop_front()?),
        };
        taking.pages += u32::from(question != Question::Partitions);
        source.asked = Some(question);
        Some((source.target.clone(), question))
    }

    /// A peer sent the roots of its partitions. Those of which less than half is in `ours` are to
    /// be taken. Returns how many partitions are equal.
    pub fn on_partitions(&mut self, peer: NodeId, roots: &[Root], ours: &Summary) -> u64 {
        let Some(taking) = &mut self.taking else {
            return 0;
        };
        let Some(source) = taking
            .sources
            .get_mut(&peer)
            .filter(|source| source.asked == Some(Question::Partitions))
        else {
            return 0;
        };
        source.asked = None;
        let (ranges, equal) = plan(roots, ours.partitions());
        taking.todo = Some(ranges);
        equal
    }

    /// A page came. `next` is the last record that it covers, if its range goes on; `new` is how
    /// many of its records changed something here.
    pub fn on_page(&mut self, peer: NodeId, next: Option<BlobId>, new: usize, now: Instant) {
        let Some(taking) = &mut self.taking else {
            return;
        };
        taking.gained += new;
        if taking.gained >= MIN_PROGRESS {
            (taking.moved, taking.gained) = (now, 0);
        }
        let Some(Question::Page(range)) = taking
            .sources
            .get_mut(&peer)
            .and_then(|source| source.asked.take())
        else {
            return;
        };
        if let (Some(after), Some(todo)) = (next, &mut taking.todo) {
            todo.push_front(KeyRange {
                after: Some(after),
                ..range
            });
        }
    }

    /// The question that a peer has not answered yet.
    pub fn asked(&self, peer: NodeId) -> Option<Question> {
        self.taking.as_ref()?.sources.get(&peer)?.asked
    }

    /// A peer gave nothing, so its range is given back. A peer that is `busy` is asked again after
    /// a rest, any other one only when an exchange finds it again.
    pub fn on_failed(&mut self, peer: NodeId, busy: bool, now: Instant) {
        let Some(taking) = &mut self.taking else {
            return;
        };
        let Some(source) = taking.sources.get_mut(&peer) else {
            return;
        };
        let asked = source.asked.take();
        source.rests_until = Some(now + REST);
        if !busy {
            taking.sources.remove(&peer);
        }
        if let (Some(Question::Page(range)), Some(todo)) = (asked, &mut taking.todo) {
            todo.push_front(range);
        }
    }

    /// Ends the snapshot if nothing of it is left to do, or nothing can be done. If everything was
    /// taken, returns one of the peers that gave it.
    pub fn end(&mut self, now: Instant) -> Option<NodeId> {
        let taking = self.taking.as_ref()?;
        let idle = taking.sources.values().all(|source| source.asked.is_none());
        let through =
            taking.todo.as_ref().is_some_and(VecDeque::is_empty) || taking.pages >= MAX_PAGES;
        let giver = taking.sources.keys().next().copied();
        let complete = idle && through;
        let stalled = !complete && now >= taking.moved + MAX_STALL;
        if giver.is_some() && !complete && !stalled {
            return None;
        }
        // If there was nothing to take, that will not change for a while: a node that lacks many
        // records here and there reconciles.
        if stalled || taking.pages == 0 && through {
            self.not_before = now + MAX_STALL;
        }
        self.taking = None;
        giver.filter(|_| complete)
    }

    /// The next time at which something becomes due here without an answer.
    pub fn deadline(&self) -> Option<Instant> {
        let taking = self.taking.as_ref()?;
        taking
            .sources
            .values()
            .filter_map(|source| source.rests_until)
            .chain([taking.moved + MAX_STALL])
            .min()
    }

    /// Asserts what must hold at all times.
    pub fn check(&self) {
        let Some(taking) = &self.taking else { return };
        assert!(
            taking.sources.len() <= MAX_SOURCES,
            "a snapshot must use at most MAX_SOURCES peers"
        );
        let under_way = taking
            .sources
            .values()
            .filter_map(|source| match source.asked {
                Some(Question::Page(range)) => Some(range),
                Some(Question::Partitions) | None => None,
            });
        let mut ranges: Vec<KeyRange> = taking
            .todo
            .iter()
            .flatten()
            .copied()
            .chain(under_way)
            .collect();
        ranges.sort_unstable_by_key(|range| range.first);
        assert!(
            ranges.is_sorted_by(|a, b| a.last < b.first),
            "the key ranges of a snapshot must be disjoint"
        );
    }
}

/// Cuts the partitions of which less than half is here into ranges, each of as many partitions as
/// fill a page. Also returns how many partitions are equal.
fn plan(theirs: &[Root], ours: &[Root; PARTITIONS]) -> (VecDeque<KeyRange>, u64) {
    let mut ranges: VecDeque<KeyRange> = VecDeque::new();
    // How many records the current range has; `None` if the next partition begins a new one.
    let mut filled: Option<u64> = None;
    let mut equal = 0;
    for (partition, (theirs, ours)) in (0..=u8::MAX).zip(theirs.iter().zip(ours)) {
        if theirs.count == 0 {
            continue;
        }
        if ours.count >= theirs.count.div_ceil(2) {
            equal += u64::from(theirs == ours);
            filled = None;
            continue;
        }
        let grown = filled
            .map(|filled| filled.saturating_add(theirs.count))
            .filter(|grown| *grown <= SNAPSHOT_PAGE as u64);
        match (grown, ranges.back_mut()) {
            (Some(_), Some(range)) => range.last = partition,
            (None, _) | (_, None) => ranges.push_back(KeyRange {
                first: partition,
                last: partition,
                after: None,
            }),
        }
        filled = Some(grown.unwrap_or(theirs.count));
    }
    (ranges, equal)
}

/// A page of a node's records.
pub fn page_of<S: Store>(
    request: &SnapshotRequest,
    records: &Records<S>,
) -> Result<SnapshotAnswer, StoreError> {
    let first = first_key(crate::model::item::KeyHash::first_of(request.first));
    let start = request.after.map_or(Some(first), |after| {
        next_key(records.key(after)).map(|next| next.max(first))
    });
    let Some(start) = start else {
        return Ok(SnapshotAnswer {
            give: vec![],
            next: None,
            complete: None,
        });
    };
    let page = records.page(start, request.last, SNAPSHOT_PAGE, RECORDS_BUDGET)?;
    let is_left_out = |record: &Record| {
        is_planted(Bug::SnapshotWithoutTombstones)
            && record
                .winner()
                .is_some_and(|winner| winner.content == Content::Tombstone)
    };
    let given = page
        .records
        .into_iter()
        .filter(|(_, record)| !is_left_out(record));
    let give = given
        .map(|(key, versions)| RecordEntry {
            id: key.blob,
            versions,
        })
        .collect();
    Ok(SnapshotAnswer {
        give,
        next: page.next.map(|key| key.blob),
        complete: None,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::calls::PersistId;
    use crate::model::fixture::{node, payload, write};
    use crate::model::item::{Item, ItemHasher, KeyHash, StateHash};
    use crate::model::summary::sketch::SketchHasher;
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
                let sum: u64 = partitions.iter().map(|partition| sizes[usize::from(*partition)].0).sum();
                prop_assert!(partitions.len() == 1 || sum <= SNAPSHOT_PAGE as u64, "a range of several is one page");
                for partition in partitions {
                    prop_assert!(taken.insert(partition), "taken twice");
                }
            }
            for ((partition, theirs), ours) in (0..=u8::MAX).zip(&theirs).zip(&ours) {
                // One that is empty there costs nothing.
                prop_assert!(theirs.count == 0 || taken.contains(&partition) == (ours.count * 2 < theirs.count));
            }
            prop_assert_eq!(equal, theirs.iter().zip(&ours).filter(|(theirs, ours)| theirs.count > 0 && theirs == ours).count() as u64);
            if is_newcomer(total(&ours), total(&theirs)) {
                prop_assert!(!ranges.is_empty(), "a newcomer always has something to take");
            }
        }

        #[test]
        fn pages_give_every_record_once_that_may_leave(
            kinds in prop::collection::vec(0..4u8, 0..200), limit in 1..40usize, budget in 1..100_000usize
        ) {
            let mut records = Records::open(MemoryStore::default(), ItemHasher::new("test")).expect("a map");
            let mut expected = BTreeSet::new();
            for (n, kind) in (0..).zip(kinds) {
                let key = records.key(blob(n));
                let content = if kind == 0 { Content::Tombstone } else { payload(1) };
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
        assert!(is_newcomer(root(0), root(LEAST_RECORDS)));
        assert!(!is_newcomer(root(0), root(LEAST_RECORDS - 1)));
        assert!(is_newcomer(root(499), root(1000)));
        assert!(!is_newcomer(root(500), root(1000)));
    }

    #[test]
    fn who_lacks_very_many_here_and_there_reconciles() {
        let theirs = full(300);
        let ours = full(200);
        assert!(may_take(ours.root(), theirs.root()) && !is_newcomer(ours.root(), theirs.root()));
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
