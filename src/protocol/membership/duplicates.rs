//! Detects duplicate keys: another node has, or had, the same key as this one.
//!
//! This happens when a data folder is copied and started twice, or restored from a backup. Vector
//! clocks assume that a node has seen all earlier writes under its id, so such a node would
//! overwrite versions that it never saw. The remedy is the same as in a restore: keep the blobs and
//! generate a new key.
//!
//! 1. A node detects a duplicate when a peer reports something that the node never did: a write,
//!    message, ballot or vote that is not on its disk, or an incarnation number or address that it
//!    has not used.
//! 2. A crash, a change of address or a false report of the node's death never looks like a
//!    duplicate. The node sends timestamps and incarnation numbers only after they are durable, and
//!    its address is fixed while it runs.
//! 3. A node accepts such reports only shortly after startup. So of two nodes with one key, the
//!    node that started last replaces its key.
//! 4. A new key is known only to the node that generates it. So when two nodes share a key, each
//!    replaces it at most once.

use std::time::Duration;

use crate::log::conflict::Conflict;
use crate::model::ids::NodeId;
use crate::model::member::Member;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::time::Instant;

/// How long a node believes what others say of its past, counted from the first answer of another
/// node. This is long enough to compare members, records and messages with some of them.
pub const DETECTION_WINDOW: Duration = Duration::from_secs(60);

/// Detects that another node has this node's key.
#[derive(Debug, Clone, Copy)]
pub struct Uniqueness {
    /// The incarnation with which this run began.
    first_incarnation: u64,
    /// The end of the detection window; `None` before another node has answered.
    detects_until: Option<Instant>,
}

impl Uniqueness {
    /// Creates the detector for a run that began with `first_incarnation`, and with a key from the
    /// disk.
    pub fn new(first_incarnation: u64) -> Self {
        Self {
            first_incarnation,
            detects_until: None,
        }
    }

    /// Turns the detection off, so that the node keeps its key whatever peers claim. A key that was
    /// generated since the node last started cannot belong to another node.
    pub fn stop_detecting(&mut self) {
        self.detects_until = Some(Instant::default());
    }

    /// Records that another node has answered. The first answer starts the [`DETECTION_WINDOW`].
    pub fn on_met(&mut self, now: Instant) {
        self.detects_until.get_or_insert(now + DETECTION_WINDOW);
    }

    /// Returns whether this node still accepts evidence that its key is a duplicate.
    ///
    /// A node accepts evidence only shortly after startup, until [`DETECTION_WINDOW`] after the
    /// first answer from a peer. Later, it raises its incarnation to refute a conflicting claim. So
    /// of two nodes with one key, the node that started last replaces its key. In an open network
    /// nothing is signed, so a malicious peer can make a node that has just started replace its
    /// key.
    pub fn doubts(&self, now: Instant) -> bool {
        self.detects_until.is_none_or(|until| now < until)
    }

    /// Searches `claims` for evidence that another node has the key of `me`. Each claim must be
    /// valid.
    ///
    /// A claim about this node is evidence if it has a higher incarnation than this node has
    /// reached, or another address with an incarnation from the current run. An address from an
    /// earlier run is not evidence, because the node may have restarted at another address.
    pub fn of_claims(&self, me: &Member, claims: &[Member], now: Instant) -> Option<Conflict> {
        if !self.doubts(now) {
            return None;
        }
        for claim in claims.iter().filter(|claim| claim.id == me.id) {
            if claim.incarnation >= self.first_incarnation && claim.address != me.address {
                return Some(Conflict::Elsewhere(claim.address.clone()));
            }
            if claim.incarnation > me.incarnation {
                return Some(Conflict::UnknownIncarnation(claim.incarnation));
            }
        }
        None
    }

    /// Compares a peer's record of a blob with this node's, for evidence that another node has the
    /// key of `me`: a write by `me` that is later than any that this node knows of.
    pub fn of_record(
        &self,
        me: NodeId,
        ours: &Record,
        theirs: &Record,
        now: Instant,
    ) -> Option<Conflict> {
        let stamp = latest_write_by(me, theirs);
        let is_unknown = stamp > latest_write_by(me, ours);
        (is_unknown && self.doubts(now)).then_some(Conflict::UnknownStamp(stamp))
    }
}

/// Returns the greatest stamp of `writer` in the vector clocks of a record, or zero if there is
/// none.
fn latest_write_by(writer: NodeId, record: &Record) -> Stamp {
    record
        .versions()
        .iter()
        .map(|version| version.clock.entry(writer))
        .max()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::PublicKey;
    use crate::model::member::MemberState;
    use crate::model::version::vector_clock::VectorClock;
    use crate::model::version::{Content, Version};

    fn id(n: u8) -> NodeId {
        NodeId::from_public_key(&[n; 32])
    }

    /// A delete by `writer` that had seen `seen`.
    fn record(writer: u8, stamp: u64, seen: &[(u8, u64)]) -> Record {
        let clock: VectorClock = seen
            .iter()
            .map(|(n, stamp)| (id(*n), Stamp(*stamp)))
            .chain([(id(writer), Stamp(stamp))])
            .collect();
        let mut record = Record::default();
        record.insert(Version::new(
            Stamp(stamp),
            id(writer),
            Content::Tombstone,
            clock,
        ));
        record
    }

    fn claim(incarnation: u64, port: u16, state: MemberState) -> Member {
        let key = PublicKey([1; 32]);
        Member {
            id: id(1),
            address: format!("http://127.0.0.1:{port}"),
            incarnation,
            state,
            key,
            proof: None,
        }
    }

    #[test]
    fn a_stamp_that_was_never_issued_is_evidence_whoever_covers_it() {
        let uniqueness = Uniqueness::new(1);
        let found =
            |ours: &Record, theirs: &Record| uniqueness.of_record(id(1), ours, theirs, Instant(0));
        let ours = record(1, 5, &[]);
        assert_eq!(found(&ours, &ours), None);
        assert_eq!(
            found(&ours, &record(1, 4, &[])),
            None,
            "an older one was covered here"
        );
        assert_eq!(
            found(&ours, &record(2, 9, &[(1, 5)])),
            None,
            "written over what this node made"
        );
        assert_eq!(found(&ours, &record(2, 9, &[])), None, "another's");
        assert_eq!(
            found(&ours, &record(1, 6, &[])),
            Some(Conflict::UnknownStamp(Stamp(6)))
        );
        assert_eq!(
            found(&ours, &record(2, 9, &[(1, 8)])),
            Some(Conflict::UnknownStamp(Stamp(8)))
        );
        assert_eq!(
            found(&Record::default(), &record(1, 1, &[])),
            Some(Conflict::UnknownStamp(Stamp(1)))
        );
    }

    #[test]
    fn a_later_incarnation_or_a_second_address_is_evidence_but_a_wrong_state_is_not() {
        // It started as incarnation 4, and refuted its death twice since.
        let uniqueness = Uniqueness::new(4);
        let me = claim(6, 1, MemberState::Alive);
        let found = |claim: Member| uniqueness.of_claims(&me, &[claim], Instant(0));
        assert_eq!(found(claim(6, 1, MemberState::Alive)), None);
        for state in [
            MemberState::Suspect,
            MemberState::Dead,
            MemberState::Left,
            MemberState::Forgotten,
        ] {
            assert_eq!(found(claim(6, 1, state)), None, "to be refuted, if at all");
        }
        assert_eq!(found(claim(3, 2, MemberState::Alive)), None, "it has moved");
        assert_eq!(
            found(claim(4, 2, MemberState::Alive)),
            Some(Conflict::Elsewhere("http://127.0.0.1:2".into()))
        );
        assert_eq!(
            found(claim(9, 2, MemberState::Dead)),
            Some(Conflict::Elsewhere("http://127.0.0.1:2".into()))
        );
        assert_eq!(
            found(claim(7, 1, MemberState::Dead)),
            Some(Conflict::UnknownIncarnation(7))
        );
        let another = Member {
            id: id(2),
            key: PublicKey([2; 32]),
            ..claim(9, 2, MemberState::Alive)
        };
        assert_eq!(found(another), None);
    }

    #[test]
    fn who_has_met_others_for_a_while_or_took_a_new_key_is_sure_of_its_past() {
        let me = claim(1, 1, MemberState::Alive);
        let elsewhere = [claim(2, 2, MemberState::Alive)];
        let believes = |uniqueness: &Uniqueness, now: Instant| {
            let of_record = uniqueness
                .of_record(id(1), &Record::default(), &record(1, 1, &[]), now)
                .is_some();
            assert_eq!(
                of_record,
                uniqueness.of_claims(&me, &elsewhere, now).is_some()
            );
            of_record
        };
        let mut uniqueness = Uniqueness::new(1);
        let met = Instant(3_600_000_000);
        assert!(believes(&uniqueness, met), "it was alone");
        uniqueness.on_met(met);
        uniqueness.on_met(met + DETECTION_WINDOW);
        assert!(
            believes(&uniqueness, Instant(met.0 + 59_000_000))
                && !believes(&uniqueness, met + DETECTION_WINDOW)
        );
        let mut renewed = Uniqueness::new(1);
        renewed.stop_detecting();
        assert!(!believes(&renewed, Instant(0)));
    }
}
