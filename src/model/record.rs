//! A blob's metadata record, and conflict resolution between concurrent writes. The record holds
//! every version of the blob that no later write has superseded.
//!
//! A record is a multi-value register, a state-based CRDT (Shapiro et al., INRIA RR-7506).
//! Concurrent writes are all kept as siblings, and readers see one deterministic winner. A delete
//! is stored as a version too, called a tombstone. Only the tombstones of ordered writes are ever
//! collected ([`floors`]).
//!
//! 1. No version in a record supersedes another one in it, according to their vector clocks.
//! 2. Merging is associative, commutative and idempotent, so nodes converge in whatever order
//!    versions arrive.
//! 3. Merging never invents a version, and never loses one that is not superseded.
//! 4. Among concurrent versions, an ordered write wins over a plain one, and a later timeline over
//!    an earlier one. So a client that had not seen a successful compare-and-swap cannot undo it,
//!    and neither can a node from before a recovery. Otherwise the last writer wins: the winner has
//!    the greatest hybrid logical clock timestamp, and the id of the writing node breaks ties.

pub mod floors;
pub mod json;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::blocks::Block;
use crate::horizon::Horizon;
use crate::ids::ContentHash;
use crate::planted::{Bug, is_planted};
use crate::vector_clock::VectorClock;
use crate::version::{Content, Malformed, Payload, PayloadKind, Version, VersionId};

/// Largest record without its lists, in bytes of JSON. A node neither accepts a larger one nor
/// makes one by merging.
pub const MAX_BYTES: usize = 1 << 20;
/// Most bytes of JSON in the lists of a record: see [`list_size`]. Two versions with the longest
/// lists fit.
pub const MAX_LIST_BYTES: usize = 4200 << 10;
/// Most live versions of a blob. A node neither reads more from outside nor makes more by merging,
/// because it compares each with each. This many nodes may write one blob before they hear of each
/// other.
pub const MAX_VERSIONS: usize = 256;

/// The live versions of one blob, the winner first.
///
/// An empty record stands for a blob that was never written here; it is not stored or sent.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize)]
#[serde(transparent)]
pub struct Record {
    versions: Vec<Version>,
}

// Reading merges the versions, so every record becomes an antichain in order, whatever a peer
// wrote.
impl From<Vec<Version>> for Record {
    fn from(versions: Vec<Version>) -> Self {
        let mut record = Self::default();
        for version in versions {
            record.insert(version);
        }
        record
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let versions = Vec::<Version>::deserialize(deserializer)?;
        // This check comes before the versions are compared, each with each.
        if versions.len() > MAX_VERSIONS {
            return Err(D::Error::custom(format_args!(
                "a blob has {} versions, but at most {MAX_VERSIONS} are allowed",
                versions.len()
            )));
        }
        Ok(versions.into())
    }
}

impl Record {
    /// The live versions, the winner first.
    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// The payloads of the live versions, in the same order. Only blobs and objects have one.
    pub fn payloads(&self) -> impl Iterator<Item = &Payload> {
        self.versions
            .iter()
            .filter_map(|version| version.content.payload())
    }

    /// The blocks of these payloads. A block may come more than once.
    pub fn blocks(&self) -> impl Iterator<Item = Block> {
        self.payloads().flat_map(Payload::blocks)
    }

    /// The version that counts; `None` only if the blob was never written.
    pub fn winner(&self) -> Option<&Version> {
        self.versions.first()
    }

    /// Whether the blob was written and is not deleted.
    pub fn is_live(&self) -> bool {
        self.winner()
            .is_some_and(|winner| !winner.content.is_tombstone())
    }

    /// The bucket and the key that its versions name: see [`Content::place`].
    pub fn place(&self) -> Option<(&str, &str)> {
        self.versions
            .iter()
            .find_map(|version| version.content.place())
    }

    /// The payload of the winner, if it has one.
    pub fn winning_hash(&self) -> Option<ContentHash> {
        Some(self.winner()?.content.payload()?.hash)
    }

    /// The live version of that name.
    pub fn version(&self, id: VersionId) -> Option<&Version> {
        self.versions.iter().find(|version| version.id() == id)
    }

    /// The live version of that name or, if it was overwritten, a live version whose writer had
    /// seen it.
    pub fn version_or_successor(&self, id: VersionId) -> Option<&Version> {
        self.version(id).or_else(|| {
            self.versions
                .iter()
                .find(|version| version.clock.entry(id.writer) >= id.stamp)
        })
    }

    /// The clock of everything in this record, which is what a write at this node has seen.
    pub fn join(&self) -> VectorClock {
        let mut join = VectorClock::default();
        self.versions
            .iter()
            .for_each(|version| join.join(&version.clock));
        join
    }

    /// Whether this record has that version, or one that dominates it.
    pub fn covers(&self, version: &Version) -> bool {
        self.versions
            .iter()
            .any(|held| held == version || held.dominates(version))
    }

    /// Drops the version that comes last in the order of winners.
    pub fn drop_last(&mut self) {
        self.versions.pop();
    }

    /// Adds a version; returns whether anything changed.
    ///
    /// A version that is dominated by one already here changes nothing; one that dominates others
    /// replaces them.
    pub fn insert(&mut self, version: Version) -> bool {
        if self.covers(&version) {
            return false;
        }
        self.versions
            .retain(|held| is_planted(Bug::CoveredKept) || !version.dominates(held));
        let place = self
            .versions
            .partition_point(|held| rank(held) > rank(&version));
        self.versions.insert(place, version);
        true
    }

    /// Adds all versions of `other`; returns whether anything changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        let mut changed = false;
        for version in &other.versions {
            changed |= self.insert(version.clone());
        }
        if is_planted(Bug::SiblingDropped) {
            self.versions.truncate(1);
        }
        changed
    }

    /// Checks the rules for every record from outside, except its size.
    pub fn validate(&self, horizon: Horizon) -> Result<(), Malformed> {
        if self.versions.is_empty() {
            return Err(Malformed::NoVersion);
        }
        self.versions
            .iter()
            .try_for_each(|version| version.validate(horizon))
    }
}

/// The order of versions: the winner is the greatest.
fn rank(version: &Version) -> (Option<u16>, VersionId, &Content, &VectorClock) {
    let timeline = version
        .writer
        .timeline()
        .filter(|_| !is_planted(Bug::LogOutranked));
    (
        timeline.map(|timeline| {
            if is_planted(Bug::TimelineUnranked) {
                0
            } else {
                timeline
            }
        }),
        version.id(),
        &version.content,
        &version.clock,
    )
}

/// About how many bytes of JSON a record takes; never too few.
pub fn record_size(record: &Record) -> usize {
    64 + record.versions().iter().map(version_size).sum::<usize>()
}

/// Whether a record of these versions is within [`MAX_BYTES`] and [`MAX_LIST_BYTES`], with `spare`
/// bytes more.
pub fn is_within_limits(versions: &[Version], spare: usize) -> bool {
    let lists: usize = versions
        .iter()
        .map(|version| list_size(&version.content))
        .sum();
    lists <= MAX_LIST_BYTES
        && 64 + versions.iter().map(version_size).sum::<usize>() - lists + spare <= MAX_BYTES
}

/// The bytes of JSON that grow with the size of a file: its blocks, and the MD5s of its parts.
pub fn list_size(content: &Content) -> usize {
    let md5s = content
        .object()
        .map_or(0, |object| object.part_md5s.0.len() / 3 * 4);
    md5s + content
        .payload()
        .map_or(0, |payload| payload.list.text_size())
}

/// About how many bytes of JSON a version takes; never too few.
pub fn version_size(version: &Version) -> usize {
    let more: usize = version
        .more
        .iter()
        .map(|(name, value)| text_size(name) + text_size(value) + 8)
        .sum();
    let clock_entry = 60;
    let optional = [
        (version.shares_second, 24),
        (version.archive.is_some(), 96),
        (version.leader.is_some(), 56),
        (version.signature.is_some(), 104),
    ];
    let optional: usize = optional
        .into_iter()
        .filter_map(|(is_present, size)| is_present.then_some(size))
        .sum();
    let heir = version.heir.as_ref().map_or(0, |heir| 8 + json::size(heir));
    content_size(&version.content)
        + optional
        + heir
        + more
        + clock_entry * version.clock.iter().len()
}

/// The same for a version without its clock and its optional fields.
pub fn content_size(content: &Content) -> usize {
    let own = match content {
        Content::Tombstone => 0,
        Content::Payload(Payload {
            media_type,
            kind: PayloadKind::Blob(blob),
            ..
        }) => text_size(media_type) + json::size(blob),
        Content::Payload(Payload {
            media_type,
            kind: PayloadKind::Object(object),
            ..
        }) => text_size(media_type) + json::size(object),
        Content::Payload(Payload {
            media_type,
            kind: PayloadKind::Part(part),
            ..
        }) => text_size(media_type) + json::size(part),
        Content::Upload(upload) => json::size(upload),
        Content::System(record) => json::size(record),
        Content::DeleteMarker(marker) => json::size(marker),
        Content::Bucket(settings) => json::size(settings),
    };
    let list = content
        .payload()
        .filter(|payload| !payload.list.is_empty())
        .map_or(0, |payload| 12 + payload.list.text_size());
    340 + own + list
}

fn text_size(text: &str) -> usize {
    // These five take two bytes each; other control characters are refused.
    text.len()
        + text
            .bytes()
            .filter(|byte| matches!(byte, b'"' | b'\\' | b'\t' | b'\n' | b'\r'))
            .count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixture::{horizon, node, payload, write};
    use crate::ids::NodeId;
    use crate::stamp::Stamp;
    use crate::version::{Content, MAX_MORE};

    /// One step of a random history at one of three replicas.
    #[derive(Debug, Clone)]
    enum Step {
        Write { at: usize, stamp: u64, delete: bool },
        Merge { from: usize, to: usize },
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            (0..3usize, 1..50u64, any::<bool>()).prop_map(|(at, stamp, delete)| Step::Write {
                at,
                stamp,
                delete
            }),
            (0..3usize, 0..3usize).prop_map(|(from, to)| Step::Merge { from, to }),
        ];
        prop::collection::vec(step, 0..20)
    }

    /// Plays a history that could have happened; gives the replicas and every version ever written.
    fn play(steps: &[Step]) -> (Vec<Record>, Vec<Version>) {
        let mut replicas = vec![Record::default(); 3];
        let mut written = Vec::new();
        for (n, step) in steps.iter().enumerate() {
            match *step {
                Step::Write { at, stamp, delete } => {
                    let content = if delete {
                        Content::Tombstone
                    } else {
                        payload(u8::try_from(n).expect("few steps"))
                    };
                    let version = write(
                        &replicas[at],
                        node(u8::try_from(at).expect("three")),
                        stamp,
                        content,
                    );
                    replicas[at].insert(version.clone());
                    written.push(version);
                }
                Step::Merge { from, to } => {
                    let other = replicas[from].clone();
                    replicas[to].merge(&other);
                }
            }
        }
        (replicas, written)
    }

    fn merged(a: &Record, b: &Record) -> Record {
        let mut record = a.clone();
        record.merge(b);
        record
    }

    proptest! {
        #[test]
        fn merge_is_associative_commutative_and_idempotent(steps in steps()) {
            let (replicas, _) = play(&steps);
            let [a, b, c] = &replicas[..] else { unreachable!() };
            prop_assert_eq!(merged(a, b), merged(b, a));
            prop_assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)));
            prop_assert_eq!(&merged(a, a), a);
        }

        #[test]
        fn merge_keeps_exactly_the_undominated_versions(steps in steps()) {
            let (replicas, written) = play(&steps);
            let all = merged(&merged(&replicas[0], &replicas[1]), &replicas[2]);
            for version in &written {
                let covered = written.iter().any(|other| other.dominates(version));
                prop_assert_eq!(all.versions().contains(version), !covered);
            }
            prop_assert!(all.versions().iter().all(|version| written.contains(version)), "nothing was invented");
        }

        #[test]
        fn who_dominates_has_the_greater_stamp_so_the_winner_never_contradicts_causality(steps in steps()) {
            let (_, written) = play(&steps);
            for a in &written {
                prop_assert_eq!(a.validate(horizon()), Ok(()));
                for b in &written {
                    prop_assert!(!a.dominates(b) || a.stamp > b.stamp);
                    prop_assert!(!(a.dominates(b) && b.dominates(a)));
                }
            }
        }

        #[test]
        fn a_record_reads_back_as_it_was_written(steps in steps()) {
            let (replicas, _) = play(&steps);
            let json = serde_json::to_string(&replicas[0]).expect("serialises");
            prop_assert_eq!(&serde_json::from_str::<Record>(&json).expect("reads"), &replicas[0]);
        }
    }

    #[test]
    fn concurrent_writes_are_both_kept_and_the_greater_stamp_wins() {
        let mut a = Record::default();
        a.insert(write(&Record::default(), node(1), 5, payload(1)));
        let mut b = Record::default();
        b.insert(write(&Record::default(), node(2), 9, payload(2)));
        a.merge(&b);
        assert_eq!(a.versions().len(), 2);
        assert_eq!(a.winner().map(|winner| winner.writer), Some(node(2)));
        let later = write(&a, node(3), 1, Content::Tombstone);
        assert!(a.insert(later.clone()));
        assert_eq!(
            a.versions(),
            [later],
            "a later write covers the winner and the sibling"
        );
        assert!(!a.merge(&b), "and what it covers does not come back");
    }

    #[test]
    fn equal_clocks_of_a_cloned_disk_leave_one_version_everywhere() {
        let one = write(&Record::default(), node(1), 5, payload(1));
        let other = Version {
            content: payload(2),
            ..one.clone()
        };
        assert_eq!(
            Record::from(vec![one.clone(), other.clone()]),
            Record::from(vec![other, one])
        );
    }

    #[test]
    fn more_versions_than_may_live_are_not_even_compared() {
        let versions = |count: usize| -> Vec<Version> {
            let writer = |n: usize| NodeId(uuid::Uuid::from_u128(n as u128));
            (0..count)
                .map(|n| write(&Record::default(), writer(n), 5, Content::Tombstone))
                .collect()
        };
        let read = |count| {
            serde_json::from_value::<Record>(
                serde_json::to_value(versions(count)).expect("serialises"),
            )
        };
        assert_eq!(
            read(MAX_VERSIONS).expect("reads").versions().len(),
            MAX_VERSIONS
        );
        assert!(
            read(MAX_VERSIONS + 1)
                .expect_err("too many")
                .to_string()
                .contains("at most 256 are allowed")
        );
    }

    #[test]
    fn malformed_versions_are_refused() {
        let good = write(&Record::default(), node(1), 5, payload(1));
        let with = |change: fn(&mut Version)| {
            let mut version = good.clone();
            change(&mut version);
            version.validate(horizon())
        };
        assert_eq!(good.validate(horizon()), Ok(()));
        assert_eq!(
            with(|version| version.stamp = Stamp(6)),
            Err(Malformed::StampNotInClock)
        );
        assert_eq!(
            with(|version| version.clock.include(node(2), Stamp(5))),
            Err(Malformed::StampNotGreatest)
        );
        assert_eq!(
            with(|version| drop(version.more.insert("x".into(), "y".repeat(MAX_MORE)))),
            Err(Malformed::TextTooLong)
        );
        assert_eq!(
            with(|version| drop(version.more.insert("x".into(), "\n".into()))),
            Err(Malformed::ControlCharacter)
        );
        assert_eq!(
            with(|version| {
                version.stamp = Stamp::END;
                version.clock.include(version.writer, Stamp::END);
            }),
            Err(Malformed::StampBeyondHorizon)
        );
        assert_eq!(
            Record::default().validate(horizon()),
            Err(Malformed::NoVersion)
        );
    }
}
