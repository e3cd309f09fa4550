//! A blob's metadata record, and conflict resolution between concurrent writes. The record holds
//! every version of the blob that no later write has superseded.
//!
//! A record is a multi-value register, a state-based CRDT (Shapiro et al., INRIA RR-7506).
//! Concurrent writes are all kept as siblings, and readers see one deterministic winner. A delete
//! is stored as a version too, called a tombstone. Only the tombstones of ordered writes are ever
//! removed by garbage collection ([`floors`]).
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
use crate::version::vector_clock::VectorClock;
use crate::version::{Content, Malformed, Payload, PayloadKind, Version, VersionId};

/// Largest record without its lists, in bytes of JSON. A node neither accepts a larger one nor
/// makes one by merging.
pub const MAX_BYTES: usize = 1 << 20;
/// Most bytes of JSON in the lists of a record: see [`list_size`]. Two versions with the longest
/// lists fit.
pub const MAX_LIST_BYTES: usize = 5700 << 10;
/// Most live versions of a blob. A node neither reads more from outside nor makes more by merging,
/// because it compares all pairs of versions. This many nodes may write one blob before they hear
/// of each other.
pub const MAX_VERSIONS: usize = 256;
/// An upper bound on the bytes of JSON around the versions of a record.
const RECORD_OVERHEAD: usize = 64;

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
        // Check the limit first, because merging compares all pairs of versions.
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
    /// Returns the live versions, the winner first.
    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// Returns the payloads of the live versions, in the same order. Only blobs and objects have
    /// one.
    pub fn payloads(&self) -> impl Iterator<Item = &Payload> {
        self.versions
            .iter()
            .filter_map(|version| version.content.payload())
    }

    /// Returns the blocks of all live versions. A block may occur more than once.
    pub fn blocks(&self) -> impl Iterator<Item = Block> {
        self.payloads().flat_map(Payload::blocks)
    }

    /// Returns the version that reads see; `None` only if the blob was never written.
    pub fn winner(&self) -> Option<&Version> {
        self.versions.first()
    }

    /// Returns whether the blob was written and is not deleted.
    pub fn is_live(&self) -> bool {
        self.winner()
            .is_some_and(|winner| !winner.content.is_tombstone())
    }

    /// Returns the bucket and the key that this record's versions name: see [`Content::place`].
    pub fn place(&self) -> Option<(&str, &str)> {
        self.versions
            .iter()
            .find_map(|version| version.content.place())
    }

    /// Returns the hash of the winner's payload, if it has one.
    pub fn winning_hash(&self) -> Option<ContentHash> {
        Some(self.winner()?.content.payload()?.hash)
    }

    /// Returns the live version that has `id`.
    pub fn version(&self, id: VersionId) -> Option<&Version> {
        self.versions.iter().find(|version| version.id() == id)
    }

    /// Returns the live version that has `id`. If that was overwritten, returns a live version
    /// whose writer had seen it.
    pub fn version_or_successor(&self, id: VersionId) -> Option<&Version> {
        if let Some(version) = self.version(id) {
            return Some(version);
        }
        self.versions
            .iter()
            .find(|version| version.clock.entry(id.writer) >= id.stamp)
    }

    /// Returns the join of the clocks of all live versions, which is what a write at this node has
    /// seen.
    pub fn join(&self) -> VectorClock {
        let mut clock = VectorClock::default();
        for version in &self.versions {
            clock.join(&version.clock);
        }
        clock
    }

    /// Returns whether this record has `version`, or a version that dominates it.
    pub fn covers(&self, version: &Version) -> bool {
        self.versions
            .iter()
            .any(|held| held == version || held.dominates(version))
    }

    /// Removes the version with the lowest rank.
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
        // The versions are sorted by descending rank, so that the winner is the first.
        let index = self
            .versions
            .partition_point(|held| rank(held) > rank(&version));
        self.versions.insert(index, version);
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

    /// Checks that a record from another node has versions, and that each is valid. Its size is not
    /// checked.
    pub fn validate(&self, horizon: Horizon) -> Result<(), Malformed> {
        if self.versions.is_empty() {
            return Err(Malformed::NoVersion);
        }
        for version in &self.versions {
            version.validate(horizon)?;
        }
        Ok(())
    }
}

/// Returns the sort key by which concurrent versions are compared. The greatest one wins.
///
/// The timeline counts first. It is the number of the log that has ordered the write, and grows
/// with each recovery. A write that bypassed the log has none, so it loses to any ordered write.
/// Then come the stamp and the writer. The content and the clock only break ties.
fn rank(version: &Version) -> (Option<u16>, VersionId, &Content, &VectorClock) {
    let mut timeline = version.writer.timeline();
    if is_planted(Bug::LogOutranked) {
        timeline = None;
    }
    if is_planted(Bug::TimelineUnranked) && timeline.is_some() {
        timeline = Some(0);
    }
    (timeline, version.id(), &version.content, &version.clock)
}

/// Returns an upper bound on the size of `record` as JSON, in bytes.
pub fn record_size(record: &Record) -> usize {
    RECORD_OVERHEAD + record.versions().iter().map(version_size).sum::<usize>()
}

/// Returns whether a record of `versions` is small enough as JSON. Its lists of blocks and of MD5s
/// must fit in [`MAX_LIST_BYTES`]. Everything else must fit in [`MAX_BYTES`], and leave `spare`
/// bytes free.
pub fn is_within_limits(versions: &[Version], spare: usize) -> bool {
    let list_bytes: usize = versions
        .iter()
        .map(|version| list_size(&version.content))
        .sum();
    if list_bytes > MAX_LIST_BYTES {
        return false;
    }
    let total_bytes = RECORD_OVERHEAD + versions.iter().map(version_size).sum::<usize>();
    total_bytes - list_bytes + spare <= MAX_BYTES
}

/// Returns the bytes of JSON in `content` that grow with the size of a file: the list of its
/// blocks, and the MD5s of its parts or the encrypted field that has them.
pub fn list_size(content: &Content) -> usize {
    let Some(payload) = content.payload() else {
        return 0;
    };
    let md5_bytes = payload
        .object()
        .map_or(0, |object| object.part_md5s.0.len());
    let encrypted_bytes = payload
        .encrypted_fields()
        .map_or(0, |fields| fields.details.plain_size());
    // Base64 writes three bytes as four characters.
    payload.list.text_size() + (md5_bytes + encrypted_bytes) / 3 * 4
}

/// Returns an upper bound on the size of `version` as JSON, in bytes.
pub fn version_size(version: &Version) -> usize {
    // Upper bounds for single fields, with their names and punctuation.
    const CLOCK_ENTRY: usize = 60;
    const SHARES_SECOND: usize = 24;
    const ARCHIVE: usize = 96;
    const LEADER: usize = 56;
    const SIGNATURE: usize = 104;
    const FIELD_OVERHEAD: usize = 8;

    let mut size = content_size(&version.content) + CLOCK_ENTRY * version.clock.iter().len();
    if version.shares_second {
        size += SHARES_SECOND;
    }
    if version.archive.is_some() {
        size += ARCHIVE;
    }
    if version.leader.is_some() {
        size += LEADER;
    }
    if version.signature.is_some() {
        size += SIGNATURE;
    }
    if let Some(heir) = &version.heir {
        size += FIELD_OVERHEAD + json::size(heir);
    }
    for (name, value) in &version.more {
        size += FIELD_OVERHEAD + text_size(name) + text_size(value);
    }
    size
}

/// Returns an upper bound on the bytes of JSON in a version with `content`, not counting the
/// version's clock and optional fields.
pub fn content_size(content: &Content) -> usize {
    /// Covers the fields of a version and a payload that have a fixed size.
    const FIXED_FIELDS: usize = 340;

    let variable = match content {
        Content::Tombstone => 0,
        Content::Payload(payload) => payload_size(payload),
        Content::Upload(upload) => json::size(upload),
        Content::System(record) => json::size(record),
        Content::DeleteMarker(marker) => json::size(marker),
        Content::Bucket(settings) => json::size(settings),
    };
    FIXED_FIELDS + variable
}

/// Returns the bytes of JSON in those fields of `payload` whose size varies.
fn payload_size(payload: &Payload) -> usize {
    /// The name and the punctuation of the field `blocks`.
    const LIST_OVERHEAD: usize = 12;
    /// The name and the punctuation of the field `encryption`.
    const ENCRYPTION_OVERHEAD: usize = 14;

    let mut size = text_size(&payload.media_type);
    size += match &payload.kind {
        PayloadKind::Blob(blob) => json::size(blob),
        PayloadKind::Object(object) => json::size(object),
        PayloadKind::Part(part) => json::size(part),
    };
    if !payload.list.is_empty() {
        size += LIST_OVERHEAD + payload.list.text_size();
    }
    if payload.is_encrypted() {
        size += ENCRYPTION_OVERHEAD + json::size(&payload.encryption);
    }
    size
}

/// Returns the length of `text` in a JSON string.
fn text_size(text: &str) -> usize {
    // These five take two bytes each. Other control characters are refused.
    let escaped = text.matches(['"', '\\', '\t', '\n', '\r']).count();
    text.len() + escaped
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
