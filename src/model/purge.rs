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

use super::ids::NodeId;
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

/// A position among the purges that one node has learned of. It means nothing at another node.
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
    /// One URL. `path` includes the query.
    pub fn url(host: &str, path: &str) -> Self {
        Self::of("url", host, &normalized(path))
    }

    /// All URLs whose path starts with `prefix`, which ends in a slash. A prefix with more than 32
    /// slashes is cut there, because purging too much is safe.
    pub fn prefix(host: &str, prefix: &str) -> Self {
        Self::of(
            "prefix",
            host,
            &normalized(&String::from_iter(
                prefix.split_inclusive('/').take(MAX_DEPTH),
            )),
        )
    }

    /// All responses that name this group.
    pub fn group(host: &str, group: &str) -> Self {
        Self::of("group", host, group)
    }

    /// The targets that cover a URL: the URL itself, and each prefix of its path. The work is
    /// linear in the path.
    pub fn covering(host: &str, path: &str) -> Vec<Self> {
        let without_query = path.split('?').next().unwrap_or_default();
        let mut hasher = hasher_for("prefix", host);
        let mut targets = Vec::new();
        for folder in without_query
            .split_inclusive('/')
            .take(MAX_DEPTH)
            .filter(|segment| segment.ends_with('/'))
        {
            hasher.update(normalized(folder).as_bytes());
            targets.push(Self(shortened(hasher.finalize())));
        }
        targets.push(Self::url(host, path));
        targets
    }

    fn of(kind: &str, host: &str, text: &str) -> Self {
        Self(shortened(
            hasher_for(kind, host).update(text.as_bytes()).finalize(),
        ))
    }
}

/// Begins the hash of a target.
fn hasher_for(kind: &str, host: &str) -> blake3::Hasher {
    let mut hasher = blake3::Hasher::new();
    hasher.update(format!("{kind} {host} ").as_bytes());
    hasher
}

/// One spelling for equal URLs (RFC 3986 section 6.2.2): unreserved characters as they are, and
/// escapes in uppercase.
fn normalized(path: &str) -> String {
    let mut normal = String::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        let digits = after
            .get(..2)
            .filter(|digits| first == b'%' && digits.iter().all(u8::is_ascii_hexdigit));
        let escaped =
            digits.and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok());
        let byte = escaped.unwrap_or(first);
        let is_unreserved = byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        if is_unreserved || escaped.is_none() && byte.is_ascii() {
            normal.push(byte.into());
        } else {
            normal.push_str(&format!("%{byte:02X}"));
        }
        rest = if escaped.is_some() {
            &after[2..]
        } else {
            after
        };
    }
    normal
}

impl PurgeList {
    /// The stamp of the last purge.
    pub fn last(&self) -> u64 {
        self.purges.last().map_or(self.since, |(stamp, _)| *stamp)
    }

    /// Whether the purges after that stamp are all in this list.
    fn connects_to(&self, stamp: u64) -> bool {
        self.since == stamp || self.purges.iter().any(|(found, _)| *found == stamp)
    }

    fn is_valid(&self) -> bool {
        let stamps = self.purges.iter().map(|(stamp, _)| *stamp);
        self.purges.len() <= WINDOW
            && [self.since]
                .into_iter()
                .chain(stamps)
                .is_sorted_by(|earlier, later| earlier < later)
    }
}

impl Purges {
    /// Call this when the node starts with a saved state.
    pub fn on_start(&mut self) {
        self.number.0 += SKIPPED_AT_START;
    }

    /// The number for a fetch that begins now.
    pub fn number(&self) -> PurgeNumber {
        self.number
    }

    /// The number under which to store the response of a fetch that began at `begun` (rule 1).
    pub fn number_of_response(&self, begun: PurgeNumber) -> PurgeNumber {
        if is_planted(Bug::PurgeDatedByEnd) {
            self.number
        } else {
            begun
        }
    }

    /// Whether a response with that number and those targets is purged.
    pub fn cover(&self, number: PurgeNumber, targets: &[PurgeTarget]) -> bool {
        let is_later = |target| self.marks.get(target).is_some_and(|mark| *mark > number);
        number < self.number && (number < self.floor || targets.iter().any(is_later))
    }

    /// Whether a request may share the response of a fetch that began at `begun` (rule 2).
    pub fn allow_sharing(&self, begun: PurgeNumber, targets: &[PurgeTarget]) -> bool {
        is_planted(Bug::PurgedFetchJoined) || !self.cover(begun, targets)
    }

    /// A hash that two nodes have in common if they know the same purges.
    pub fn fingerprint(&self) -> u64 {
        let stamps = self.lists.iter().flat_map(|(author, list)| {
            author
                .0
                .into_bytes()
                .into_iter()
                .chain(list.last().to_be_bytes())
        });
        shortened(blake3::hash(&stamps.collect::<Vec<u8>>()))
    }

    /// Whether this node must exchange purges before it answers a node with that fingerprint (rule
    /// 3).
    pub fn may_be_behind(&self, fingerprint: u64) -> bool {
        !is_planted(Bug::HomeNotNotified) && fingerprint != self.fingerprint()
    }

    /// The next purges of `author`, for [`Self::take`]; at most [`WINDOW`]. `now` is the time in
    /// any unit. It keeps the stamps rising if the author has lost its list.
    pub fn next(&self, author: NodeId, now: u64, targets: &[PurgeTarget]) -> PurgeList {
        let since = self.last_of(author);
        PurgeList {
            since,
            purges: (now.max(since.saturating_add(1))..u64::MAX)
                .zip(targets.iter().copied())
                .collect(),
        }
    }

    /// Takes in a list. Returns the part of it that was new, which has the same effect on an
    /// earlier state; `None` if nothing was new, or the list is malformed.
    pub fn take(&mut self, author: NodeId, mut list: PurgeList) -> Option<PurgeList> {
        let last = self.last_of(author);
        if list.last() <= last || !list.is_valid() || !self.make_room_for(author, &list) {
            return None;
        }
        self.number.0 += 1;
        if !list.connects_to(last) && !is_planted(Bug::PurgeGapIgnored) {
            self.floor = self.number;
            self.marks.clear();
            self.lists.insert(author, list.clone());
            return Some(list);
        }
        list.since = last;
        list.purges.retain(|(stamp, _)| *stamp > last);
        self.marks
            .extend(list.purges.iter().map(|(_, target)| (*target, self.number)));
        self.forget_old_marks();
        let kept = self.lists.entry(author).or_default();
        kept.purges.extend(&list.purges);
        let surplus = kept.purges.len().saturating_sub(WINDOW);
        kept.since = kept
            .purges
            .drain(..surplus)
            .next_back()
            .map_or(kept.since, |(stamp, _)| stamp);
        Some(list)
    }

    /// A message with the lists that `is_wanted` selects, by their author and their last stamp.
    pub fn message(&self, is_wanted: impl Fn(NodeId, u64) -> bool) -> PurgeMessage {
        let wanted = self
            .lists
            .iter()
            .filter(|(author, list)| is_wanted(**author, list.last()));
        PurgeMessage {
            stamps: self
                .lists
                .iter()
                .map(|(author, list)| (*author, list.last()))
                .collect(),
            lists: wanted
                .map(|(author, list)| (*author, list.clone()))
                .collect(),
        }
    }

    /// The answer to a message: the lists that its sender lacks.
    pub fn answer(&self, stamps: &BTreeMap<NodeId, u64>) -> PurgeMessage {
        self.message(|author, last| stamps.get(&author).is_none_or(|known| *known < last))
    }

    /// Whether the sender of those stamps has the purge of `author` with that stamp. A later stamp
    /// proves this only if it is from the same list, and not from one that the author has lost.
    pub fn is_confirmed(&self, stamps: &BTreeMap<NodeId, u64>, author: NodeId, stamp: u64) -> bool {
        stamps
            .get(&author)
            .zip(self.lists.get(&author))
            .is_some_and(|(known, list)| {
                *known == stamp || *known > stamp && list.connects_to(*known)
            })
    }

    fn last_of(&self, author: NodeId) -> u64 {
        self.lists.get(&author).map_or(0, PurgeList::last)
    }

    /// Returns false if there are too many lists, and this one is the oldest.
    fn make_room_for(&mut self, author: NodeId, list: &PurgeList) -> bool {
        if self.lists.len() < MAX_LISTS || self.lists.contains_key(&author) {
            return true;
        }
        let oldest = self
            .lists
            .iter()
            .map(|(author, kept)| (kept.last(), *author))
            .min();
        oldest
            .filter(|(last, _)| *last < list.last())
            .and_then(|(_, author)| self.lists.remove(&author))
            .is_some()
    }

    fn forget_old_marks(&mut self) {
        if self.marks.len() > MAX_MARKS {
            let mut numbers: Vec<PurgeNumber> = self.marks.values().copied().collect();
            self.floor = *numbers.select_nth_unstable(MAX_MARKS / 4).1;
            self.marks.retain(|_, mark| *mark > self.floor);
        }
    }
}

fn shortened(hash: blake3::Hash) -> u64 {
    hash.as_bytes()
        .first_chunk()
        .copied()
        .map_or(0, u64::from_be_bytes)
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
