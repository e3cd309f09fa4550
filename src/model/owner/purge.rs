//! Purges of the HTTP cache: how they spread among the nodes of an owner, and which cached
//! responses they cover (proposal 0049).
//!
//! Each node is the author of one [`PurgeList`], which holds its last [`WINDOW`] purges. Nodes pass
//! these lists on, and number the purges in the order in which they learn of them. No clock is
//! compared between nodes.
//!
//! 1. A response carries the number at which its fetch *began*. A purge with a higher number covers
//!    it.
//! 2. A request shares the response of a running fetch only if no purge covers that response.
//! 3. A node answers another node's request only if it knows every purge that the other one knows.
//! 4. If a list does not connect to the last purge that a node has from it, everything counts as
//!    purged.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, first_eight};
use crate::planted::{Bug, is_planted};

/// How many purges a list holds. A node that misses more of them loses its cache.
pub const WINDOW: usize = 256;
/// The most lists that a node keeps. Beyond it, the list with the oldest last purge is forgotten.
pub const MAX_LISTS: usize = 256;
/// The most targets whose last purge a node remembers. Responses that are older than a forgotten
/// purge count as purged.
const MAX_MARKS: usize = 1 << 16;
/// The most slashes in a prefix that purges distinguish. It bounds the targets that a stored
/// response carries.
const MAX_DEPTH: usize = 32;
/// A start skips this many numbers, because a crash may have lost the last ones that were in use.
const SKIPPED_AT_START: u64 = 1 << 32;

/// What a purge names: the hash of a URL, a prefix or a group, with its host name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PurgeTarget(u64);

/// A position in the order in which one node has learned of purges. It means nothing at another
/// node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PurgeNumber(pub u64);

/// Consecutive purges of one author.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeList {
    /// The stamp of the purge before the first one here; 0 if there is none.
    since: u64,
    /// The stamps and the targets, in the order of their stamps.
    purges: Vec<(u64, PurgeTarget)>,
}

/// What two nodes send each other to exchange purges.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PurgeMessage {
    /// The last stamp that the sender has of each author.
    pub stamps: BTreeMap<NodeId, u64>,
    /// Lists that the receiver may lack, by their authors.
    pub lists: BTreeMap<NodeId, PurgeList>,
}

/// All that a node knows about purges.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purges {
    lists: BTreeMap<NodeId, PurgeList>,
    /// The number of the latest purge.
    number: PurgeNumber,
    /// Every response with a lower number is purged.
    floor: PurgeNumber,
    /// The number of the last purge of each target; at most [`MAX_MARKS`].
    marks: BTreeMap<PurgeTarget, PurgeNumber>,
}

impl PurgeTarget {
    /// Returns the target for one URL. `path` includes the query.
    pub fn url(host: &str, path: &str) -> Self {
        Self::of("url", host, &normalized(path))
    }

    /// Returns the target for all URLs whose path starts with `prefix`, which ends in a slash. A
    /// prefix with more than 32 slashes is cut there, because purging too much is safe.
    pub fn prefix(host: &str, prefix: &str) -> Self {
        let shortened: String = prefix.split_inclusive('/').take(MAX_DEPTH).collect();
        Self::of("prefix", host, &normalized(&shortened))
    }

    /// Returns the target for all responses that name `group`.
    pub fn group(host: &str, group: &str) -> Self {
        Self::of("group", host, group)
    }

    /// Returns the targets that cover a URL: each prefix of its path that ends in a slash, and the
    /// URL itself.
    pub fn covering(host: &str, path: &str) -> Vec<Self> {
        let without_query = path.split('?').next().unwrap_or_default();
        let mut targets = Vec::new();

        // Each prefix extends the hash of the previous one, so the work is linear in the path.
        let mut hasher = hasher_for("prefix", host);
        for segment in without_query.split_inclusive('/').take(MAX_DEPTH) {
            if segment.ends_with('/') {
                hasher.update(normalized(segment).as_bytes());
                targets.push(Self(first_eight(&hasher.finalize())));
            }
        }

        targets.push(Self::url(host, path));
        targets
    }

    fn of(kind: &str, host: &str, text: &str) -> Self {
        let hash = hasher_for(kind, host).update(text.as_bytes()).finalize();
        Self(first_eight(&hash))
    }
}

/// Begins the hash of a target.
fn hasher_for(kind: &str, host: &str) -> blake3::Hasher {
    let mut hasher = blake3::Hasher::new();
    hasher.update(format!("{kind} {host} ").as_bytes());
    hasher
}

/// Normalizes the percent-encoding of `path`, so that equal URLs have one spelling (RFC 3986
/// section 6.2.2). Unreserved characters are decoded, other escapes get uppercase digits, and bytes
/// outside ASCII are encoded.
fn normalized(path: &str) -> String {
    let mut normal = String::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let Some(&first) = rest.first() {
        let (byte, length, needs_escape) = match decode_escape(rest) {
            Some(byte) => (byte, "%XX".len(), !is_unreserved(byte)),
            None => (first, 1, !first.is_ascii()),
        };
        if needs_escape {
            normal.push_str(&format!("%{byte:02X}"));
        } else {
            normal.push(byte.into());
        }
        rest = &rest[length..];
    }
    normal
}

/// Decodes the escape `%XX` at the start of `bytes`; `None` if there is none.
fn decode_escape(bytes: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *bytes else {
        return None;
    };
    let high = char::from(high).to_digit(16)?;
    let low = char::from(low).to_digit(16)?;
    u8::try_from(high * 16 + low).ok()
}

/// Returns whether `byte` is an unreserved character (RFC 3986 section 2.3).
fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

impl PurgeList {
    /// Returns the stamp of the last purge.
    pub fn last(&self) -> u64 {
        self.purges.last().map_or(self.since, |(stamp, _)| *stamp)
    }

    /// Returns whether this list has all purges that followed the purge with `stamp`.
    fn connects_to(&self, stamp: u64) -> bool {
        self.since == stamp || self.purges.iter().any(|(listed, _)| *listed == stamp)
    }

    /// Returns whether this list is within [`WINDOW`], and its stamps rise strictly from `since`
    /// on.
    fn is_valid(&self) -> bool {
        let purge_stamps = self.purges.iter().map(|(stamp, _)| *stamp);
        let stamps = std::iter::once(self.since).chain(purge_stamps);
        self.purges.len() <= WINDOW && stamps.is_sorted_by(|earlier, later| earlier < later)
    }

    /// Appends `purges`, and drops the oldest purges beyond [`WINDOW`].
    fn append(&mut self, purges: &[(u64, PurgeTarget)]) {
        self.purges.extend(purges);
        let surplus = self.purges.len().saturating_sub(WINDOW);
        for (dropped_stamp, _) in self.purges.drain(..surplus) {
            self.since = dropped_stamp;
        }
    }
}

impl Purges {
    /// Skips the numbers that a crash may have lost. Call this when the node starts with a saved
    /// state.
    pub fn on_start(&mut self) {
        self.number.0 += SKIPPED_AT_START;
    }

    /// Returns the number for a fetch that begins now.
    pub fn number(&self) -> PurgeNumber {
        self.number
    }

    /// Returns the number under which to store the response of a fetch that began at `begun`. That
    /// is `begun` itself, so that a purge during the fetch covers the response.
    pub fn number_of_response(&self, begun: PurgeNumber) -> PurgeNumber {
        if is_planted(Bug::PurgeDatedByEnd) {
            self.number
        } else {
            begun
        }
    }

    /// Returns whether a cached response has been purged. `number` was this node's latest purge
    /// number when the fetch of the response began, and `targets` are all targets that match the
    /// response.
    pub fn cover(&self, number: PurgeNumber, targets: &[PurgeTarget]) -> bool {
        // Nothing was purged since the fetch began.
        if number >= self.number {
            return false;
        }
        // The targets of purges up to `floor` are unknown, so any of them may have matched.
        if number < self.floor {
            return true;
        }
        let mut last_purges = targets.iter().filter_map(|target| self.marks.get(target));
        last_purges.any(|last_purge| *last_purge > number)
    }

    /// Returns whether a request may share the response of a fetch that began at `begun` (rule 2).
    pub fn allow_sharing(&self, begun: PurgeNumber, targets: &[PurgeTarget]) -> bool {
        is_planted(Bug::PurgedFetchJoined) || !self.cover(begun, targets)
    }

    /// Returns a hash that is equal at two nodes if they know the same purges.
    pub fn fingerprint(&self) -> u64 {
        let mut bytes = Vec::new();
        for (author, list) in &self.lists {
            bytes.extend(author.0.into_bytes());
            bytes.extend(list.last().to_be_bytes());
        }
        first_eight(&blake3::hash(&bytes))
    }

    /// Returns whether this node must exchange purges before it answers a node with that
    /// fingerprint (rule 3).
    pub fn may_be_behind(&self, fingerprint: u64) -> bool {
        !is_planted(Bug::HomeNotNotified) && fingerprint != self.fingerprint()
    }

    /// Creates the list in which the node `author` purges `targets`, to be passed to
    /// [`Self::take`]. There may be at most [`WINDOW`] targets.
    ///
    /// The purges get consecutive stamps that follow the author's last one, and are at least `now`,
    /// the time in any unit. So the stamps keep rising even if the author has lost its list.
    pub fn next(&self, author: NodeId, now: u64, targets: &[PurgeTarget]) -> PurgeList {
        let since = self.last_of(author);
        let first_stamp = now.max(since.saturating_add(1));
        let stamps = first_stamp..u64::MAX;
        let purges = stamps.zip(targets.iter().copied()).collect();
        PurgeList { since, purges }
    }

    /// Applies a `list` of cache purges that the node `author` has made. Returns the purges that
    /// were new here, as a list that has the same effect on the previous state. Returns `None` if
    /// nothing was new, the list is malformed, or there is no room for another author.
    pub fn take(&mut self, author: NodeId, mut list: PurgeList) -> Option<PurgeList> {
        let last_known = self.last_of(author);
        if list.last() <= last_known || !list.is_valid() {
            return None;
        }
        if !self.make_room_for(author, &list) {
            return None;
        }
        self.number.0 += 1;

        // If there is a gap before the list, this node has missed purges and cannot know their
        // targets. So it raises `floor`, below which every cached response counts as purged.
        if !list.connects_to(last_known) && !is_planted(Bug::PurgeGapIgnored) {
            self.floor = self.number;
            self.marks.clear();
            self.lists.insert(author, list.clone());
            return Some(list);
        }

        // Keep only the new purges, and mark each of their targets with the new purge number.
        list.since = last_known;
        list.purges.retain(|(stamp, _)| *stamp > last_known);
        for (_, target) in &list.purges {
            self.marks.insert(*target, self.number);
        }
        self.forget_old_marks();
        self.lists.entry(author).or_default().append(&list.purges);
        Some(list)
    }

    /// Creates a message with the last stamps of all lists, and with the lists that `is_wanted`
    /// selects by their author and last stamp.
    pub fn message(&self, is_wanted: impl Fn(NodeId, u64) -> bool) -> PurgeMessage {
        let mut message = PurgeMessage::default();
        for (&author, list) in &self.lists {
            message.stamps.insert(author, list.last());
            if is_wanted(author, list.last()) {
                message.lists.insert(author, list.clone());
            }
        }
        message
    }

    /// Creates the answer to a message that had `stamps`. The answer has the lists in which the
    /// sender lacks purges.
    pub fn answer(&self, stamps: &BTreeMap<NodeId, u64>) -> PurgeMessage {
        self.message(|author, last| stamps.get(&author).is_none_or(|known| *known < last))
    }

    /// Returns whether a peer has received the purge that the node `author` made with `stamp`.
    /// `stamps` is the peer's report of the last stamp that it has from each author.
    pub fn is_confirmed(&self, stamps: &BTreeMap<NodeId, u64>, author: NodeId, stamp: u64) -> bool {
        let (Some(&peer_stamp), Some(list)) = (stamps.get(&author), self.lists.get(&author)) else {
            return false;
        };
        // A later stamp implies the earlier ones only if it belongs to the author's present list.
        // It may instead be from a list that the author has since lost.
        peer_stamp == stamp || (peer_stamp > stamp && list.connects_to(peer_stamp))
    }

    fn last_of(&self, author: NodeId) -> u64 {
        self.lists.get(&author).map_or(0, PurgeList::last)
    }

    /// Makes room for the `list` of `author`, if necessary by forgetting the list with the oldest
    /// last purge. Returns false if there is no room, because no list is older than the new one.
    fn make_room_for(&mut self, author: NodeId, list: &PurgeList) -> bool {
        if self.lists.len() < MAX_LISTS || self.lists.contains_key(&author) {
            return true;
        }
        let oldest = self.lists.iter().min_by_key(|(_, stored)| stored.last());
        if let Some((&oldest_author, oldest_list)) = oldest
            && oldest_list.last() < list.last()
        {
            self.lists.remove(&oldest_author);
            return true;
        }
        false
    }

    /// Bounds `marks`, the number of the last purge of each target, by forgetting the oldest
    /// quarter. To stay safe, raises `floor` to the newest forgotten number: every response from
    /// before that purge then counts as purged.
    fn forget_old_marks(&mut self) {
        if self.marks.len() <= MAX_MARKS {
            return;
        }
        let mut numbers: Vec<PurgeNumber> = self.marks.values().copied().collect();
        let (_, lower_quartile, _) = numbers.select_nth_unstable(MAX_MARKS / 4);
        self.floor = *lower_quartile;
        self.marks.retain(|_, mark| *mark > self.floor);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn author(number: u16) -> NodeId {
        NodeId(uuid::Uuid::from_u128(number.into()))
    }

    fn purge(purges: &mut Purges, targets: &[PurgeTarget]) -> PurgeList {
        purges
            .take(author(1), purges.next(author(1), 0, targets))
            .unwrap()
    }

    fn urls(numbers: std::ops::Range<usize>) -> Vec<PurgeTarget> {
        numbers
            .map(|number| PurgeTarget::url("a", &format!("/{number}")))
            .collect()
    }

    #[test]
    fn a_purge_covers_earlier_responses_of_its_url_or_prefix_and_no_others() {
        let page = PurgeTarget::covering("a", "/news/1?from=/x/");
        for (target, is_covered) in [
            (PurgeTarget::url("a", "/news/1?from=/x/"), true),
            (PurgeTarget::prefix("a", "/news/"), true),
            (PurgeTarget::prefix("a", "/"), true),
            (PurgeTarget::url("a", "/news/1"), false),
            (PurgeTarget::url("a", "/news/"), false),
            (PurgeTarget::prefix("b", "/"), false),
            (PurgeTarget::group("a", "/news/"), false),
        ] {
            let mut purges = Purges::default();
            let before = purges.number();
            purge(&mut purges, &[target]);
            assert_eq!(
                (
                    purges.cover(before, &page),
                    purges.cover(purges.number(), &page)
                ),
                (is_covered, false)
            );
        }
    }

    #[test]
    fn a_node_loses_its_cache_only_if_it_has_missed_more_than_the_window() {
        for (missed, is_lost) in [(WINDOW, false), (WINDOW + 1, true)] {
            let mut source = Purges::default();
            let mut away = Purges::default();
            urls(0..missed)
                .iter()
                .for_each(|target| drop(purge(&mut source, &[*target])));
            away.take(
                author(1),
                source
                    .answer(&BTreeMap::new())
                    .lists
                    .remove(&author(1))
                    .unwrap(),
            );
            assert_eq!(
                away.cover(PurgeNumber(0), &PurgeTarget::covering("b", "/")),
                is_lost
            );
            assert_eq!(away.fingerprint(), source.fingerprint());
        }
    }

    #[test]
    fn the_new_parts_of_lists_rebuild_the_state_and_forgotten_marks_still_cover() {
        let mut purges = Purges::default();
        let mut replayed = Purges::default();
        for targets in urls(0..MAX_MARKS + WINDOW).chunks(WINDOW) {
            replayed.take(author(1), purge(&mut purges, targets));
        }
        assert!(purges == replayed && purges.marks.len() <= MAX_MARKS);
        assert!(
            purges.cover(PurgeNumber(0), &urls(0..1))
                && !purges.cover(PurgeNumber(100), &urls(0..1))
        );
    }

    #[test]
    fn malformed_lists_and_too_many_authors_change_nothing() {
        let mut purges = Purges::default();
        let target = PurgeTarget(1);
        assert_eq!(
            purges.take(
                author(1),
                PurgeList {
                    since: 0,
                    purges: vec![(2, target), (1, target)]
                }
            ),
            None
        );
        let taken = (0..300).filter_map(|number| {
            purges.take(
                author(number),
                PurgeList {
                    since: 0,
                    purges: vec![(5, target)],
                },
            )
        });
        assert_eq!(taken.count(), MAX_LISTS);
        assert!(
            purges
                .take(
                    author(999),
                    PurgeList {
                        since: 0,
                        purges: vec![(6, target)]
                    }
                )
                .is_some()
                && purges.lists.len() == MAX_LISTS
        );
    }

    #[test]
    fn a_stamp_from_a_lost_list_confirms_nothing() {
        let mut purges = Purges::default();
        let stamp = purge(&mut purges, &urls(0..1)).last();
        purge(&mut purges, &urls(0..1));
        let confirms = |known| purges.is_confirmed(&[(author(1), known)].into(), author(1), stamp);
        assert_eq!(
            [0, stamp, stamp + 1, stamp + 2].map(confirms),
            [false, true, true, false]
        );
    }

    #[test]
    fn a_deep_path_has_few_targets_and_each_of_its_prefixes_covers_it() {
        let targets = PurgeTarget::covering("a", &"/%61".repeat(4000));
        assert_eq!(targets.len(), MAX_DEPTH + 1);
        for depth in (0..2 * MAX_DEPTH).chain([3999]) {
            assert!(
                targets.contains(&PurgeTarget::prefix(
                    "a",
                    &format!("/{}", "a/".repeat(depth))
                )),
                "{depth}"
            );
        }
    }
}
