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
//! 4. After a quiet period, a membership change is sent immediately. Further changes are collected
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

/// How many peers a fresh record is pushed to. The share s of nodes that miss it solves s =
/// e^(-4(1-s)): about 2 %.
pub const FAN_OUT: usize = 4;
/// Most records, claims or suspicions waiting for one peer.
pub const MAX_QUEUED: usize = 4096;
/// Records or claims that a comparison brings are pushed on only if there are at most so many. So
/// the end of a partition causes no storm.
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
    calling: bool,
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
    /// When news may go out next.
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

    /// The peers that must not get this news. If it is a single item, these are the nodes that it
    /// is from and about. If there are several, there are none, because the items have little in
    /// common.
    pub fn except(&self) -> Vec<NodeId> {
        let words = self
            .members
            .iter()
            .map(|(about, from)| (*about, None, *from));
        let words = words.chain(
            self.suspicions
                .iter()
                .map(|(suspicion, from)| (suspicion.id, Some(suspicion.by), *from)),
        );
        match (self.members.len() + self.suspicions.len(), words.last()) {
            (1, Some((about, by, from))) => [Some(about), by, from].into_iter().flatten().collect(),
            _ => vec![],
        }
    }
}

/// What the next call to a peer carries, at most.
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
    /// The claim about a member has changed, because `from` said so or this node found out. Some
    /// peers must be told.
    pub fn spread_member(&mut self, about: NodeId, from: Option<NodeId>) {
        if self.news.members.len() < MAX_QUEUED {
            self.news.members.entry(about).or_insert(from);
        }
    }

    /// A suspicion was raised or confirmed. Some peers must be told.
    pub fn spread_suspicion(&mut self, suspicion: Suspicion, from: Option<NodeId>) {
        if self.news.suspicions.len() < MAX_QUEUED {
            self.news.suspicions.entry(suspicion).or_insert(from);
        }
    }

    /// The news that must go out now, to [`FAN_OUT`] peers.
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

    /// When the next news is due.
    pub fn deadline(&self) -> Option<Instant> {
        (!self.news.is_empty()).then_some(self.next_news)
    }

    /// Queues a record for a peer.
    pub fn push(&mut self, to: NodeId, key: RecordKey, ack: Option<Ack>) {
        let queue = self.queue(to);
        if queue.keys.len() < MAX_QUEUED {
            queue.keys.insert(key);
            queue.acks.extend(ack);
        }
    }

    /// Queues for a peer that the claim about a member has changed.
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

    /// The queue of a peer that is about to get something to send.
    fn queue(&mut self, to: NodeId) -> &mut Queue {
        let queue = self.queues.entry(to).or_default();
        if !queue.calling {
            self.ready.insert(to);
        }
        queue
    }

    /// The peers to which a call can be made now.
    pub fn ready(&self) -> Vec<NodeId> {
        self.ready.iter().copied().collect()
    }

    /// Takes the first `limit` records queued for `to`, and claims and suspicions up to their
    /// bound, and marks the peer as called.
    pub fn take(&mut self, to: NodeId, limit: usize) -> RumorBatch {
        self.ready.remove(&to);
        let queue = self.queues.entry(to).or_default();
        queue.calling = true;
        let keys: Vec<RecordKey> = std::iter::from_fn(|| queue.keys.pop_first())
            .take(limit)
            .collect();
        // A request for an ack travels with its record, or not at all.
        let travels = |ack: &Ack| keys.iter().any(|key| key.blob == ack.id);
        let acks = queue.acks.extract_if(.., travels).collect();
        let members = std::iter::from_fn(|| queue.members.pop_first())
            .take(MAX_FRESH_MEMBERS)
            .collect();
        let suspicions = std::iter::from_fn(|| queue.suspicions.pop_first())
            .take(MAX_FRESH_MEMBERS)
            .collect();
        RumorBatch {
            keys,
            acks,
            members,
            suspicions,
        }
    }

    /// Puts back what did not fit into the call.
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

    /// The call to `to` ended. If the peer did not answer, its queue is dropped.
    pub fn on_ended(&mut self, to: NodeId, answered: bool) {
        let Some(queue) = self.queues.get_mut(&to) else {
            return;
        };
        queue.calling = false;
        if !answered || queue.is_empty() {
            self.queues.remove(&to);
            self.ready.remove(&to);
        } else {
            self.ready.insert(to);
        }
    }

    /// Asserts what must hold at all times.
    pub fn check(&self) {
        assert!(
            self.news.members.len() <= MAX_QUEUED && self.news.suspicions.len() <= MAX_QUEUED,
            "the gossip queue is bounded"
        );
        for (peer, queue) in &self.queues {
            assert_eq!(
                self.ready.contains(peer),
                !queue.calling && !queue.is_empty(),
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
