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

use crate::log::message::{Channel, MessageId};
use crate::model::ids::NodeId;
use crate::planted::{Bug, is_planted};

/// Most messages that others may know before the disk has them. A guess: what a few hundred clients
/// send in the time of a write.
pub(super) const MAX_AHEAD_OF_DISK: u64 = 256;

#[derive(Debug)]
pub(super) struct MessageNames {
    me: NodeId,
    /// The number of the last message.
    last: u64,
    /// The last message before the skipped numbers, until another message names it.
    before: Option<MessageId>,
    /// The number of the last message that became durable in this run.
    durable: Option<u64>,
}

impl MessageNames {
    /// For a node that starts and remembers messages up to number `last`; 0 if it never sent any.
    pub(super) fn new(me: NodeId, last: u64) -> Self {
        let mut names = Self {
            me,
            last,
            before: None,
            durable: None,
        };
        if last > 0 && !is_planted(Bug::NameGivenTwice) {
            names.before = Some(names.of(last));
            names.last += MAX_AHEAD_OF_DISK;
        }
        names
    }

    /// Takes the gap back: others know of nothing that this node does not remember, as in a log
    /// that it has just joined.
    pub(super) fn leave_none_out(&mut self) {
        if let Some(before) = self.before.take() {
            self.last = before.sequence;
        }
    }

    fn of(&self, sequence: u64) -> MessageId {
        MessageId {
            sender: self.me,
            channel: Channel::Ordered,
            sequence,
        }
    }

    /// The greatest number that was given or skipped.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// The next message's name, and the message that its frontier has to name because of a gap.
    pub(super) fn next(&mut self) -> (MessageId, Option<MessageId>) {
        self.last += 1;
        (self.of(self.last), self.before.take())
    }

    /// A message under this node's key is in the order, perhaps from another node that had the same
    /// key.
    pub(super) fn on_ordered(&mut self, sequence: u64) {
        self.last = self.last.max(sequence);
    }

    /// A message is durable.
    pub(super) fn on_durable(&mut self, id: MessageId) {
        self.durable = self.durable.max(Some(id.sequence));
    }

    /// Whether a message may be sent before it is durable.
    pub(super) fn may_send(&self, id: MessageId) -> bool {
        self.durable
            .is_some_and(|durable| id.sequence <= durable + MAX_AHEAD_OF_DISK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;

    #[test]
    fn no_name_that_others_may_know_is_given_again() {
        let mut names = MessageNames::new(node(1), 0);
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
            let mut again = MessageNames::new(node(1), remembered);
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
        assert_eq!(MessageNames::new(node(1), 0).next().0.sequence, 1);
    }
}
