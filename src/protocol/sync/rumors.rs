//! Rumor mongering (push gossip): new records and membership changes are pushed immediately to a
//! few random peers.
//!
//! This is the "infect and die" variant (Demers et al., "Epidemic Algorithms for Replicated
//! Database Maintenance", PODC 1987, section 1.4): a node that learns something new from a rumor
//! pushes it once to [`FAN_OUT`] other nodes. Anti-entropy repairs what rumors miss.
//!
//! 1. At most one rumor call to a peer is in flight. Later changes are batched into the next call,
//!    so a burst of writes costs one call per batch, not one per write.
//! 2. A peer's queue holds at most [`MAX_QUEUED`] records. The same limit applies to its membership
//!    changes, and to its suspicions of failed members. Anti-entropy delivers the records and
//!    membership changes that do not fit.
//! 3. A queue holds only the id of a changed member. The member's state is looked up when the call
//!    is made, so the call never carries a stale state.
//! 4. After a quiet period, a membership change is sent immediately. Further changes are batched
//!    and sent together to [`FAN_OUT`] peers every [`NEWS_INTERVAL`]. So a thousand nodes that
//!    start together do not make a separate call for every new member.
//! 5. The cost of sending depends on how much there is to send, not on how many peers have a queue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::model::ids::NodeId;
use crate::model::item::RecordKey;
use crate::model::member::Suspicion;
use crate::model::time::Instant;
use crate::wire::{Ack, MAX_FRESH_MEMBERS};

/// How many peers a fresh record is pushed to. About 2 % of the nodes miss it: their share s
/// solves `s = e^(-4(1-s))`.
pub const FAN_OUT: usize = 4;
/// Most records, claims or suspicions waiting for one peer.
pub const MAX_QUEUED: usize = 4096;
/// Records or claims that a comparison brings are gossiped further only if there are at most this
/// many. Otherwise the end of a network partition would cause a storm of rumors.
pub const MAX_PUSHED_ON: usize = 16;

/// Time between two rounds of news about members. A guess: a tenth of what spreading takes at 1000
/// nodes.
pub const NEWS_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
struct Queue {
    keys: BTreeSet<RecordKey>,
    acks: BTreeSet<Ack>,
    members: BTreeSet<NodeId>,
    suspicions: BTreeSet<Suspicion>,
    /// Whether a call to the peer is in flight.
    is_calling: bool,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.members.is_empty() && self.suspicions.is_empty()
    }
}

/// What to push to which peer.
#[derive(Debug, Default)]
pub struct RumorQueues {
    queues: BTreeMap<NodeId, Queue>,
    /// The peers that have something queued and no call under way.
    ready: BTreeSet<NodeId>,
    news: News,
    /// No news is sent before this time.
    next_news: Instant,
}

/// Fresh news about members, each with the node that sent it first.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct News {
    /// Members whose claims changed.
    pub members: BTreeMap<NodeId, Option<NodeId>>,
    /// Suspicions.
    pub suspicions: BTreeMap<Suspicion, Option<NodeId>>,
}

impl News {
    fn is_empty(&self) -> bool {
        self.members.is_empty() && self.suspicions.is_empty()
    }

    /// Returns the peers that should not be picked to receive this news. For a single item, these
    /// are the nodes that it is from and about. For several items there are none, because a node
    /// that knows one item may still need the others.
    pub fn except(&self) -> Vec<NodeId> {
        let mut peers = Vec::new();
        if self.members.len() + self.suspicions.len() != 1 {
            return peers;
        }
        for (member, sender) in &self.members {
            peers.push(*member);
            peers.extend(*sender);
        }
        for (suspicion, sender) in &self.suspicions {
            peers.extend([suspicion.id, suspicion.by]);
            peers.extend(*sender);
        }
        peers
    }
}

/// The contents of the next call to a peer. Records that do not fit into the call are put back.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RumorBatch {
    /// Records to push.
    pub keys: Vec<RecordKey>,
    /// Acks to ask for.
    pub acks: Vec<Ack>,
    /// Members whose claims to push.
    pub members: Vec<NodeId>,
    /// Suspicions to push.
    pub suspicions: Vec<Suspicion>,
}

impl RumorQueues {
    /// Adds the changed claim about a member to the news. `from` is the peer that has sent the
    /// claim, or `None` if this node has changed it.
    pub fn spread_member(&mut self, about: NodeId, from: Option<NodeId>) {
        if self.news.members.len() < MAX_QUEUED {
            self.news.members.entry(about).or_insert(from);
        }
    }

    /// Adds a new or confirmed suspicion to the news. `from` is the peer that has sent it, or
    /// `None` if it is this node's own.
    pub fn spread_suspicion(&mut self, suspicion: Suspicion, from: Option<NodeId>) {
        if self.news.suspicions.len() < MAX_QUEUED {
            self.news.suspicions.entry(suspicion).or_insert(from);
        }
    }

    /// Takes the news, if it is due. The caller must queue it for [`FAN_OUT`] peers.
    pub fn due_news(&mut self, now: Instant) -> Option<News> {
        if self.news.is_empty() || now < self.next_news {
            return None;
        }
        self.next_news = now + NEWS_INTERVAL;
        Some(std::mem::take(&mut self.news))
    }

    /// Queues for a peer the news that is neither from nor about it.
    pub fn push_news(&mut self, to: NodeId, news: &News) {
        for (about, from) in &news.members {
            if *about != to && *from != Some(to) {
                self.push_member(to, *about);
            }
        }
        for (suspicion, from) in &news.suspicions {
            if suspicion.id != to && suspicion.by != to && *from != Some(to) {
                self.push_suspicion(to, *suspicion);
            }
        }
    }

    /// Returns when the next news is due, or `None` if there is none.
    pub fn deadline(&self) -> Option<Instant> {
        (!self.news.is_empty()).then_some(self.next_news)
    }

    /// Queues a record for a peer, optionally with a request for an ack. Does nothing if the peer's
    /// queue is full.
    pub fn push(&mut self, to: NodeId, key: RecordKey, ack: Option<Ack>) {
        let queue = self.queue(to);
        if queue.keys.len() < MAX_QUEUED {
            queue.keys.insert(key);
            queue.acks.extend(ack);
        }
    }

    /// Queues the claim about a member for a peer.
    pub fn push_member(&mut self, to: NodeId, about: NodeId) {
        let queue = self.queue(to);
        if queue.members.len() < MAX_QUEUED {
            queue.members.insert(about);
        }
    }

    /// Queues a suspicion for a peer.
    pub fn push_suspicion(&mut self, to: NodeId, suspicion: Suspicion) {
        let queue = self.queue(to);
        if queue.suspicions.len() < MAX_QUEUED {
            queue.suspicions.insert(suspicion);
        }
    }

    /// Returns the queue of a peer, to which the caller must add something. Marks the peer as
    /// ready, unless a call to it is in flight.
    fn queue(&mut self, to: NodeId) -> &mut Queue {
        let queue = self.queues.entry(to).or_default();
        if !queue.is_calling {
            self.ready.insert(to);
        }
        queue
    }

    /// Returns the peers that have queued rumors and no call in flight.
    pub fn ready(&self) -> Vec<NodeId> {
        self.ready.iter().copied().collect()
    }

    /// Takes the contents of the next call from a peer's queue, with at most `limit` records, and
    /// marks the call as in flight.
    pub fn take(&mut self, to: NodeId, limit: usize) -> RumorBatch {
        self.ready.remove(&to);
        let queue = self.queues.entry(to).or_default();
        queue.is_calling = true;

        let keys = pop_up_to(&mut queue.keys, limit);
        // A request for an ack travels only together with its record.
        let has_record = |ack: &Ack| keys.iter().any(|key| key.blob == ack.id);
        let acks = queue.acks.extract_if(.., has_record).collect();
        RumorBatch {
            keys,
            acks,
            members: pop_up_to(&mut queue.members, MAX_FRESH_MEMBERS),
            suspicions: pop_up_to(&mut queue.suspicions, MAX_FRESH_MEMBERS),
        }
    }

    /// Puts back into the queue what did not fit into the call.
    pub fn put_back(
        &mut self,
        to: NodeId,
        keys: impl IntoIterator<Item = RecordKey>,
        acks: impl IntoIterator<Item = Ack>,
    ) {
        let queue = self.queues.entry(to).or_default();
        queue.keys.extend(keys);
        queue.acks.extend(acks);
    }

    /// Records that the call to a peer has ended. If the peer did not answer, drops its queue, and
    /// leaves the repair to anti-entropy.
    pub fn on_ended(&mut self, to: NodeId, answered: bool) {
        let Some(queue) = self.queues.get_mut(&to) else {
            return;
        };
        queue.is_calling = false;
        if !answered || queue.is_empty() {
            self.queues.remove(&to);
            self.ready.remove(&to);
        } else {
            self.ready.insert(to);
        }
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        assert!(
            self.news.members.len() <= MAX_QUEUED && self.news.suspicions.len() <= MAX_QUEUED,
            "the gossip queue is bounded"
        );
        for (peer, queue) in &self.queues {
            assert_eq!(
                self.ready.contains(peer),
                !queue.is_calling && !queue.is_empty(),
                "a peer is ready iff it is idle and has rumors"
            );
        }
        for queue in self.queues.values() {
            // A batch that was put back may exceed the bound by itself.
            assert!(
                queue.keys.len() <= MAX_QUEUED + crate::wire::MAX_RECORDS,
                "a peer's rumor queue is bounded"
            );
            assert!(
                queue.members.len() <= MAX_QUEUED && queue.suspicions.len() <= MAX_QUEUED,
                "a peer's rumor queue is bounded"
            );
        }
    }
}

/// Removes and returns the first `limit` elements of a set.
fn pop_up_to<T: Ord>(set: &mut BTreeSet<T>, limit: usize) -> Vec<T> {
    std::iter::from_fn(|| set.pop_first()).take(limit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;
    use crate::model::ids::BlobId;
    use crate::model::item::KeyHash;
    use crate::model::version::VersionId;

    fn key(n: u64) -> RecordKey {
        RecordKey {
            hash: KeyHash(n),
            blob: BlobId(uuid::Uuid::from_u128(u128::from(n))),
        }
    }

    #[test]
    fn what_comes_while_a_call_is_under_way_goes_out_with_the_next() {
        let mut rumor_queues = RumorQueues::default();
        rumor_queues.push(node(1), key(1), None);
        assert_eq!(rumor_queues.take(node(1), 10).keys, [key(1)]);
        rumor_queues.push(node(1), key(2), None);
        rumor_queues.push(node(1), key(3), None);
        assert!(rumor_queues.ready().is_empty());
        rumor_queues.on_ended(node(1), true);
        assert_eq!(rumor_queues.ready(), [node(1)]);
        assert_eq!(rumor_queues.take(node(1), 10).keys, [key(2), key(3)]);
        rumor_queues.push(node(1), key(4), None);
        rumor_queues.on_ended(node(1), false);
        assert!(
            rumor_queues.ready().is_empty(),
            "a silent peer's queue is dropped: the exchange repairs"
        );
    }

    #[test]
    fn a_wish_for_an_ack_travels_with_its_record() {
        let mut rumor_queues = RumorQueues::default();
        let ack = Ack::of(
            key(2).blob,
            VersionId {
                stamp: crate::model::stamp::Stamp(1),
                writer: node(9),
            },
        );
        rumor_queues.push(node(1), key(1), None);
        rumor_queues.push(node(1), key(2), Some(ack));
        assert_eq!(
            rumor_queues.take(node(1), 1),
            RumorBatch {
                keys: vec![key(1)],
                ..RumorBatch::default()
            }
        );
        rumor_queues.on_ended(node(1), true);
        assert_eq!(
            rumor_queues.take(node(1), 1),
            RumorBatch {
                keys: vec![key(2)],
                acks: vec![ack],
                ..RumorBatch::default()
            }
        );
    }

    #[test]
    fn words_about_members_go_out_even_alone_and_in_bounded_calls() {
        let mut rumor_queues = RumorQueues::default();
        let suspicion = Suspicion {
            id: node(2),
            incarnation: 1,
            by: node(3),
        };
        rumor_queues.push_suspicion(node(1), suspicion);
        assert_eq!(
            rumor_queues.take(node(1), 1),
            RumorBatch {
                suspicions: vec![suspicion],
                ..RumorBatch::default()
            }
        );
        (0..300).for_each(|n: u64| {
            rumor_queues.push_member(node(1), NodeId(uuid::Uuid::from_u128(u128::from(n))))
        });
        rumor_queues.on_ended(node(1), true);
        assert_eq!(
            rumor_queues.take(node(1), 1).members.len(),
            MAX_FRESH_MEMBERS
        );
        rumor_queues.on_ended(node(1), true);
        assert_eq!(
            rumor_queues.take(node(1), 1).members.len(),
            300 - MAX_FRESH_MEMBERS
        );
    }

    #[test]
    fn however_much_is_news_it_goes_out_once_in_a_tenth_of_a_second() {
        let mut rumor_queues = RumorQueues::default();
        let at = |millis: u64| Instant(millis * 1000);
        rumor_queues.spread_member(node(2), Some(node(3)));
        assert_eq!(
            rumor_queues.due_news(at(5)).map(|news| news.except()),
            Some(vec![node(2), node(3)]),
            "after a quiet time at once"
        );
        (0..10_000).for_each(|n: u64| {
            rumor_queues.spread_member(NodeId(uuid::Uuid::from_u128(u128::from(n))), None)
        });
        rumor_queues.spread_suspicion(
            Suspicion {
                id: node(2),
                incarnation: 1,
                by: node(3),
            },
            None,
        );
        assert_eq!(
            (rumor_queues.due_news(at(104)), rumor_queues.deadline()),
            (None, Some(at(105)))
        );
        let news = rumor_queues.due_news(at(105)).expect("it is time");
        assert_eq!(
            (news.members.len(), news.suspicions.len(), news.except()),
            (MAX_QUEUED, 1, vec![])
        );
        assert_eq!(rumor_queues.deadline(), None);
    }

    #[test]
    fn news_do_not_go_to_whom_they_are_from_or_about() {
        let mut rumor_queues = RumorQueues::default();
        rumor_queues.spread_member(node(2), Some(node(3)));
        rumor_queues.spread_suspicion(
            Suspicion {
                id: node(4),
                incarnation: 1,
                by: node(5),
            },
            Some(node(6)),
        );
        let news = rumor_queues.due_news(Instant(0)).expect("at once");
        (2..8).for_each(|n| rumor_queues.push_news(node(n), &news));
        let queued_for = |rumor_queues: &mut RumorQueues, n: u8| {
            let batch = rumor_queues.take(node(n), 1);
            (batch.members.len(), batch.suspicions.len())
        };
        assert_eq!(
            (2..8)
                .map(|n| queued_for(&mut rumor_queues, n))
                .collect::<Vec<_>>(),
            [(0, 1), (0, 1), (1, 0), (1, 0), (1, 0), (1, 1)]
        );
    }

    #[test]
    fn a_queue_is_bounded() {
        let mut rumor_queues = RumorQueues::default();
        (0..10_000).for_each(|n| rumor_queues.push(node(1), key(n), None));
        rumor_queues.check();
        assert_eq!(
            rumor_queues.take(node(1), usize::MAX).keys.len(),
            MAX_QUEUED
        );
    }
}
