//! The ids under which logs appear in vector clocks, as the writers of ordered versions.
//!
//! A log that `recover` founds continues an earlier one, its **ancestor**, and has a greater
//! **timeline** number, as in PostgreSQL. Its id shows both, so that a record can rank concurrent
//! versions without knowing any log.
//!
//! | bytes | timeline 0 | a later timeline |
//! |---|---|---|
//! | 0 to 3 | `ff ff ff ff` | `ff ff ff fe` |
//! | 4 and 5 | hash of the log | the timeline, big-endian |
//! | 6 to 11 | hash of the log | the same bytes of the ancestor's id |
//! | 12 to 15 | hash of the log | hash of the log |

use std::ops::Range;

use uuid::Uuid;

use super::{ContentHash, NetworkId, NodeId};

// The fields of an id, as in the table above.
const MARKER: Range<usize> = 0..4;
const TIMELINE: Range<usize> = 4..6;
const ANCESTOR: Range<usize> = 6..12;
const LOG: Range<usize> = 12..16;

// The two values of the marker.
const FIRST_TIMELINE: [u8; 4] = [0xff; 4];
const LATER_TIMELINE: [u8; 4] = [0xff, 0xff, 0xff, 0xfe];

impl NodeId {
    /// Returns the id under which `log` appears as a writer in vector clocks. The log must be an
    /// original one (timeline 0), not one that a recovery has created.
    ///
    /// The id is a UUID of version 4, which no id derived from a node's key is. It depends on
    /// `network`, so it changes when an open network becomes a closed one, because new nodes could
    /// not verify the unsigned versions from before.
    pub fn of_log(log: Uuid, network: Option<NetworkId>) -> Self {
        let network_hash = match network {
            Some(id) => ContentHash::of(id.0.as_bytes()).0,
            None => [0; 32],
        };
        let hash = ContentHash::of(&[&log.as_bytes()[..], &network_hash].concat());

        let mut bytes = hash.tag();
        bytes[MARKER].copy_from_slice(&FIRST_TIMELINE);
        Self(uuid::Builder::from_random_bytes(bytes).into_uuid())
    }

    /// Returns the id under which `log` appears as a writer in vector clocks, if a recovery has
    /// created it to continue the log `ancestor`. `timeline` is its number among such logs.
    pub fn of_timeline(
        log: Uuid,
        ancestor: Uuid,
        timeline: u16,
        network: Option<NetworkId>,
    ) -> Self {
        let ancestor_id = Self::of_log(ancestor, network).0.into_bytes();
        let log_id = Self::of_log(log, network).0.into_bytes();

        let mut bytes = [0; 16];
        bytes[MARKER].copy_from_slice(&LATER_TIMELINE);
        bytes[TIMELINE].copy_from_slice(&timeline.to_be_bytes());
        bytes[ANCESTOR].copy_from_slice(&ancestor_id[ANCESTOR]);
        bytes[LOG].copy_from_slice(&log_id[LOG]);
        Self(Uuid::from_bytes(bytes))
    }

    /// Returns whether this id stands for a log, and not for a node.
    pub fn is_log(self) -> bool {
        self.timeline().is_some()
    }

    /// Returns the timeline of the log that this id stands for: 0 for an original log, and more for
    /// one that a recovery has created. Returns `None` for the id of a node.
    pub fn timeline(self) -> Option<u16> {
        // Only the ids of logs are UUIDs of version 4.
        if self.0.get_version_num() != 4 {
            return None;
        }
        let bytes = self.0.as_bytes();
        if bytes[MARKER] == FIRST_TIMELINE {
            Some(0)
        } else if bytes[MARKER] == LATER_TIMELINE {
            bytes[TIMELINE].try_into().ok().map(u16::from_be_bytes)
        } else {
            None
        }
    }

    /// Returns whether this id stands for a log from a later recovery than `log`. Both logs must
    /// descend from the same original log, their ancestor. Each recovery raises the timeline
    /// number.
    pub fn succeeds(self, log: Self) -> bool {
        let (Some(timeline), Some(other_timeline)) = (self.timeline(), log.timeline()) else {
            return false;
        };
        let has_same_ancestor = self.0.as_bytes()[ANCESTOR] == log.0.as_bytes()[ANCESTOR];
        has_same_ancestor && timeline > other_timeline
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{node, payload, write};
    use crate::record::Record;

    fn first(log: u128) -> NodeId {
        NodeId::of_log(Uuid::from_u128(log), None)
    }

    fn later(log: u128, ancestor: u128, timeline: u16) -> NodeId {
        NodeId::of_timeline(
            Uuid::from_u128(log),
            Uuid::from_u128(ancestor),
            timeline,
            None,
        )
    }

    #[test]
    fn a_writer_id_shows_its_timeline_and_a_node_has_none() {
        let writers = [node(1), first(1), later(2, 1, 1), later(3, 1, u16::MAX)];
        assert_eq!(
            writers.map(NodeId::timeline),
            [None, Some(0), Some(1), Some(u16::MAX)]
        );
        let mut bytes = node(1).0.into_bytes();
        bytes[..4].copy_from_slice(&LATER_TIMELINE);
        assert!(
            !NodeId(Uuid::from_bytes(bytes)).is_log(),
            "no key can be made to look like a log"
        );
    }

    #[test]
    fn two_recoveries_of_one_log_have_different_writers_and_neither_succeeds_the_other() {
        let one = later(2, 1, 1);
        let other = later(3, 1, 1);
        assert!(one != other && !one.succeeds(other) && !other.succeeds(one));
    }

    #[test]
    fn only_a_greater_timeline_of_the_same_ancestor_succeeds_a_log() {
        assert!(later(2, 1, 1).succeeds(first(1)) && later(3, 1, 256).succeeds(later(2, 1, 1)));
        for (one, other) in [
            (first(1), later(2, 1, 1)),
            (later(2, 1, 1), first(9)),
            (later(2, 1, 1), node(1)),
            (node(1), first(1)),
        ] {
            assert!(!one.succeeds(other), "{one} and {other}");
        }
    }

    #[test]
    fn concurrent_versions_rank_by_timeline_before_their_stamps() {
        let mut record = Record::default();
        for (writer, stamp) in [
            (node(1), 40),
            (first(1), 30),
            (later(2, 1, 1), 20),
            (later(3, 1, 2), 10),
        ] {
            record.insert(write(&Record::default(), writer, stamp, payload(1)));
            assert_eq!(record.winner().unwrap().writer, writer);
        }
    }
}
