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

use uuid::Uuid;

use super::{ContentHash, NetworkId, NodeId};

const FIRST: [u8; 4] = [0xff; 4];
const LATER: [u8; 4] = [0xff, 0xff, 0xff, 0xfe];

impl NodeId {
    /// The writer of the versions that a log of timeline 0 decides: a UUID of version 4, so that no
    /// key can have it. It changes when the network is closed, because newcomers could not check
    /// the unsigned versions from before.
    pub fn of_log(log: Uuid, network: Option<NetworkId>) -> Self {
        let hash = ContentHash::of(
            &[
                &log.as_bytes()[..],
                &network.map_or([0; 32], |id| ContentHash::of(id.0.as_bytes()).0),
            ]
            .concat(),
        );
        let mut bytes = hash.tag();
        bytes[..4].copy_from_slice(&FIRST);
        Self(uuid::Builder::from_random_bytes(bytes).into_uuid())
    }

    /// The writer of the versions that a later timeline of `ancestor` decides.
    pub fn of_timeline(
        log: Uuid,
        ancestor: Uuid,
        timeline: u16,
        network: Option<NetworkId>,
    ) -> Self {
        let mut bytes = Self::of_log(ancestor, network).0.into_bytes();
        bytes[..4].copy_from_slice(&LATER);
        bytes[4..6].copy_from_slice(&timeline.to_be_bytes());
        bytes[12..].copy_from_slice(&Self::of_log(log, network).0.as_bytes()[12..]);
        Self(Uuid::from_bytes(bytes))
    }

    /// Whether it stands for a log, and not for a node.
    pub fn is_log(self) -> bool {
        self.timeline().is_some()
    }

    /// The timeline of the log that it stands for; `None` for a node.
    pub fn timeline(self) -> Option<u16> {
        match *self.0.as_bytes() {
            _ if self.0.get_version_num() != 4 => None,
            ref bytes if bytes.starts_with(&FIRST) => Some(0),
            ref bytes @ [_, _, _, _, high, low, ..] if bytes.starts_with(&LATER) => {
                Some(u16::from_be_bytes([high, low]))
            }
            _ => None,
        }
    }

    /// Whether it stands for a later timeline of the same ancestor as `log` does.
    pub fn succeeds(self, log: Self) -> bool {
        log.is_log()
            && self.timeline() > log.timeline()
            && self.0.as_bytes()[6..12] == log.0.as_bytes()[6..12]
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
        bytes[..4].copy_from_slice(&LATER);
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
