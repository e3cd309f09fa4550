//! Assigns sequence numbers, and thus ids, to the messages that this node's clients submit to the
//! consensus log.
//!
//! To reduce latency, a node sends a message while its disk is still writing the message. After a
//! crash, peers may therefore know a message that never reached the disk. The restarted node must
//! not give the same number to a different message. Two rules prevent that:
//!
//! 1. After startup, the node's first message must be durable before it is sent. Later messages may
//!    be sent up to [`MAX_AHEAD_OF_DISK`] numbers ahead of the last durable message.
//! 2. A restarted node skips [`MAX_AHEAD_OF_DISK`] numbers. Its first new message lists the last
//!    message on its disk as a dependency, which tells peers that the gap is intended
//!    ([`Message::follows`](crate::log::message::Message::follows)).
//!
//! For example, `MAX_AHEAD_OF_DISK` is 256, and a node crashes with messages up to number 10 on
//! disk, after it has also sent 11 and 12. It restarts with number 267, which depends on 10.
//! Messages 11 and 12 are either ordered after 10 and before 267, or never ordered.

use crate::log::message::MessageId;
use crate::model::ids::NodeId;
use crate::planted::{Bug, is_planted};

/// The maximum number of messages that peers may know before this node's disk has them. A guess:
/// what a few hundred clients send in the time of a write.
pub(super) const MAX_AHEAD_OF_DISK: u64 = 256;

/// The sequence numbers of this node's ordered messages.
#[derive(Debug)]
pub(super) struct Numbering {
    me: NodeId,
    /// The highest sequence number that was assigned or skipped.
    last: u64,
    /// The last message before the skipped numbers, until a new message depends on it.
    last_before_gap: Option<MessageId>,
    /// The sequence number of the last message that became durable since startup.
    last_durable: Option<u64>,
}

impl Numbering {
    /// Resumes the numbering at startup. `last_on_disk` is the highest sequence number that the
    /// disk remembers, or 0 if this node has never sent an ordered message.
    pub(super) fn new(me: NodeId, last_on_disk: u64) -> Self {
        let mut numbering = Self {
            me,
            last: last_on_disk,
            last_before_gap: None,
            last_durable: None,
        };
        // Peers may know messages that were lost in a crash, so their numbers are skipped.
        if last_on_disk > 0 && !is_planted(Bug::NameGivenTwice) {
            numbering.last_before_gap = Some(MessageId::ordered(me, last_on_disk));
            numbering.last += MAX_AHEAD_OF_DISK;
        }
        numbering
    }

    /// Undoes the skipping of numbers. This is safe in a log that this node has just joined,
    /// because no peer there knows any of its messages.
    pub(super) fn cancel_gap(&mut self) {
        if let Some(last_before_gap) = self.last_before_gap.take() {
            self.last = last_before_gap.sequence;
        }
    }

    /// Returns the highest sequence number that was assigned or skipped.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Assigns the next id. After a gap, also returns the last id before the gap, which the new
    /// message must list in its frontier.
    pub(super) fn next(&mut self) -> (MessageId, Option<MessageId>) {
        self.last += 1;
        let id = MessageId::ordered(self.me, self.last);
        (id, self.last_before_gap.take())
    }

    /// Notes that a message under this node's key has been ordered. It may come from another node
    /// that had the same key.
    pub(super) fn on_ordered(&mut self, sequence: u64) {
        self.last = self.last.max(sequence);
    }

    /// Notes that a message of this node has become durable.
    pub(super) fn on_durable(&mut self, id: MessageId) {
        self.last_durable = self.last_durable.max(Some(id.sequence));
    }

    /// Returns whether a message may be sent before it is durable.
    pub(super) fn may_send(&self, id: MessageId) -> bool {
        self.last_durable
            .is_some_and(|durable| id.sequence <= durable + MAX_AHEAD_OF_DISK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;

    #[test]
    fn no_name_that_others_may_know_is_given_again() {
        let mut names = Numbering::new(node(1), 0);
        let (first, before) = names.next();
        assert_eq!(
            (first.sequence, before, names.may_send(first)),
            (1, None, false),
            "the first one waits for the disk"
        );
        names.on_durable(first);
        let published: Vec<u64> = (0..2 * MAX_AHEAD_OF_DISK)
            .map(|_| names.next().0)
            .collect::<Vec<_>>()
            .into_iter()
            .filter(|id| names.may_send(*id))
            .map(|id| id.sequence)
            .collect();
        assert_eq!(published, (2..=1 + MAX_AHEAD_OF_DISK).collect::<Vec<_>>());
        // Whichever of them the disk has.
        for remembered in [1, 2, 1 + MAX_AHEAD_OF_DISK] {
            let mut again = Numbering::new(node(1), remembered);
            let (next, before) = again.next();
            assert!(published.iter().all(|published| *published < next.sequence));
            assert_eq!(before.map(|before| before.sequence), Some(remembered));
            assert_eq!(
                (again.may_send(next), again.next().1),
                (false, None),
                "or a second crash would forget it too"
            );
        }
    }

    #[test]
    fn who_never_said_anything_begins_with_one() {
        assert_eq!(Numbering::new(node(1), 0).next().0.sequence, 1);
    }
}
