//! Reconfiguration (membership change of the voters): decides who votes in the next epoch, and when
//! that epoch may begin. An epoch is one configuration of voters.
//!
//! A learner (a node without a vote) that has caught up asks to become a voter. If there is a
//! vacancy, or a voter has been down for [`VOTER_GRACE`], a voter proposes the next epoch. First it
//! **seals** the current epoch: it makes sure that the current voters hold the messages from
//! earlier epochs.
//!
//! A voter that has been down for that long loses its vote without a replacement too, as long as
//! [`MIN_VOTERS`] remain. Otherwise four sleeping laptops would end the majority of three servers.
//!
//! A hidden node, which others call through a relay, votes only to make up [`MIN_VOTERS`]: it
//! depends on its relays, and tends to be a machine that is switched off.
//!
//! If the voters and the candidates are in three or more zones, each change moves towards a set in
//! which no zone has half of the votes ([`super::zones`]). A voter that has been down for long is
//! replaced first, from any zone.
//!
//! If an operator removes ("forgets") a voter, the voter loses its vote after [`VOTER_GRACE`], even
//! without a replacement. The delay lets a live voter refute a false report of its removal. There
//! is no delay if another node has taken its place. A voter that is shutting down may resign
//! ([`super::replica::Replica::retire`]).
//!
//! 1. An epoch ends only after it is sealed. Sealing has two steps. First, a quorum of the epoch's
//!    voters lists the messages that they have. Then the sealing voter waits until a quorum has
//!    every listed message. As a result, a quorum of this epoch holds every message that was
//!    delivered in an earlier epoch. Nothing is lost as long as fewer than half of each epoch's
//!    voters fail.
//! 2. A sealed epoch stays sealed, although more messages may be delivered in it. Sealing the next
//!    epoch copies these messages to a quorum of that epoch.
//! 3. The failure detector never changes what counts as a quorum. It only determines which epoch is
//!    proposed next: never one whose majority is known to be dead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::log::epoch::{Epoch, MAX_VOTERS};
use crate::log::message::{Channel, MessageId};
use crate::log::rpc::Holdings;
use crate::log::zones;
use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// A voter that has been gone for this long gives its vote to a learner that has caught up.
pub(crate) const VOTER_GRACE: Duration = Duration::from_secs(60);
/// The voters shrink to this number by themselves. Fewer could not lose another one.
pub(super) const MIN_VOTERS: usize = 3;
/// How often a learner asks to become a voter.
pub(super) const SEEKING: Duration = Duration::from_millis(500);
/// How often a node checks for a vacancy.
pub(super) const LOOKING: Duration = Duration::from_secs(2);
/// A learner that has not asked for this long is no longer a candidate.
const CANDIDACY: Duration = Duration::from_secs(5);
/// How often a node asks the voters what they have while it seals an epoch.
pub(super) const ASKING: Duration = Duration::from_millis(250);
/// Most candidates known at once.
const MAX_CANDIDATES: usize = 64;

/// The sealing of one epoch.
#[derive(Debug)]
struct Sealing {
    epoch: u64,
    answers: BTreeMap<NodeId, Holdings>,
    /// Everything that the first majority to answer had.
    all: Option<Holdings>,
    ask_at: Instant,
}

/// A learner that has asked for a vote.
#[derive(Debug)]
struct Candidate {
    asked: Instant,
    is_hidden: bool,
}

#[derive(Debug, Default)]
pub(super) struct Reconfiguration {
    /// The maximum number of voters.
    count: usize,
    candidates: BTreeMap<NodeId, Candidate>,
    /// Since when each absent voter has been gone.
    gone: BTreeMap<NodeId, Instant>,
    /// A voter that is gone, and that an operator has forgotten or expelled.
    forgotten: Option<NodeId>,
    /// Whether a voter has been gone for long, and enough others remain.
    has_sleeper: bool,
    sealing: Option<Sealing>,
    /// The last epoch known to be sealed.
    sealed: u64,
    /// The voters whose answers have sealed it, or have come since.
    sealers: BTreeSet<NodeId>,
}

impl Reconfiguration {
    /// Allows `count` voters, but at least 1 and at most [`MAX_VOTERS`].
    pub(super) fn new(count: usize) -> Self {
        Self {
            count: count.clamp(1, MAX_VOTERS),
            ..Self::default()
        }
    }

    /// The maximum number of voters.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Whether that epoch has room for one more voter of that kind.
    pub(super) fn has_vacancy(&self, epoch: &Epoch, is_hidden: bool) -> bool {
        epoch.voters.len()
            < if is_hidden {
                self.count.min(MIN_VOTERS)
            } else {
                self.count
            }
    }

    /// A learner asks to become a voter.
    pub(super) fn on_candidate(&mut self, node: NodeId, is_hidden: bool, now: Instant) {
        if self.candidates.len() < MAX_CANDIDATES || self.candidates.contains_key(&node) {
            self.candidates.insert(
                node,
                Candidate {
                    asked: now,
                    is_hidden,
                },
            );
        }
    }

    /// Updates which voters are gone and which candidates remain.
    pub(super) fn observe(
        &mut self,
        epoch: &Epoch,
        is_live: impl Fn(NodeId) -> bool,
        vacated_after: impl Fn(NodeId) -> Option<Duration>,
        now: Instant,
    ) {
        self.candidates.retain(|node, candidate| {
            now.since(candidate.asked) < CANDIDACY && is_live(*node) && !epoch.voters.contains(node)
        });
        self.gone
            .retain(|node, _| epoch.voters.contains(node) && !is_live(*node));
        for voter in epoch.voters.iter().filter(|voter| !is_live(**voter)) {
            self.gone.entry(*voter).or_insert(now);
        }
        let is_vacated =
            |voter, since| vacated_after(voter).is_some_and(|silence| now.since(since) >= silence);
        self.forgotten = self
            .gone
            .iter()
            .find(|(voter, since)| is_vacated(**voter, **since))
            .map(|(voter, _)| *voter);
        self.has_sleeper = epoch.voters.len() > MIN_VOTERS && self.long_gone(now).next().is_some();
    }

    /// Voters that have been gone for [`VOTER_GRACE`].
    fn long_gone(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.gone
            .iter()
            .filter(move |(_, since)| now.since(**since) >= VOTER_GRACE)
            .map(|(voter, _)| *voter)
    }

    /// The epoch that should follow: without a forgotten voter, with one more voter, or without a
    /// voter that has been gone for long, if a candidate can replace it or enough others remain.
    pub(super) fn wanted(&self, epoch: &Epoch, now: Instant) -> Option<Epoch> {
        if let Some(forgotten) = self.forgotten.filter(|voter| epoch.voters.contains(voter)) {
            return Some(epoch.without(forgotten));
        }
        let candidate = self
            .candidates
            .iter()
            .min_by_key(|(_, candidate)| candidate.is_hidden);
        if let Some((node, _)) =
            candidate.filter(|(_, candidate)| self.has_vacancy(epoch, candidate.is_hidden))
        {
            return Some(epoch.with(*node));
        }
        let leaver = self.long_gone(now).min_by_key(|voter| self.gone.get(voter));
        leaver
            .filter(|_| candidate.is_some() || self.has_sleeper)
            .map(|voter| epoch.without(voter))
    }

    /// Like [`Self::wanted`], but the votes follow the zones where that is possible. `me` proposes
    /// the epoch, and stays.
    pub(super) fn wanted_in_zones<'a>(
        &self,
        epoch: &Epoch,
        me: NodeId,
        zone: impl Fn(NodeId) -> Option<&'a str>,
        now: Instant,
    ) -> Option<Epoch> {
        let candidates = self
            .candidates
            .iter()
            .filter(|(_, candidate)| !candidate.is_hidden)
            .map(|(node, _)| *node);
        let nodes = Vec::from_iter(
            [me].into_iter()
                .chain(epoch.others(me))
                .chain(candidates)
                .map(|node| (node, zone(node))),
        );
        let is_replacing = self.forgotten.is_some() || self.long_gone(now).next().is_some();
        let Some(goal) =
            zones::balanced(&nodes, self.count.max(epoch.voters.len())).filter(|_| !is_replacing)
        else {
            return self.wanted(epoch, now);
        };
        if let Some(newcomer) = goal
            .difference(&epoch.voters)
            .next()
            .filter(|_| self.has_vacancy(epoch, false))
        {
            return Some(epoch.with(*newcomer));
        }
        // While a voter is down, every live one is needed.
        epoch
            .voters
            .difference(&goal)
            .next()
            .filter(|_| self.gone.is_empty())
            .map(|voter| epoch.without(*voter))
    }

    /// Whether that epoch is sealed.
    pub(super) fn is_sealed(&self, epoch: &Epoch) -> bool {
        self.sealed >= epoch.number
    }

    /// Whether that epoch was sealed by a majority of the `next` one, which therefore was running a
    /// moment ago.
    pub(super) fn is_sealed_for(&self, epoch: &Epoch, next: &Epoch) -> bool {
        self.is_sealed(epoch) && next.is_majority(&self.sealers)
    }

    /// Whether to ask the voters of that epoch now what they have.
    pub(super) fn asks(&mut self, epoch: &Epoch, now: Instant) -> bool {
        let sealing = match &mut self.sealing {
            Some(sealing) if sealing.epoch == epoch.number => sealing,
            stale => stale.insert(Sealing {
                epoch: epoch.number,
                answers: BTreeMap::new(),
                all: None,
                ask_at: now,
            }),
        };
        let due = sealing.ask_at <= now;
        if due {
            sealing.ask_at = now + ASKING;
        }
        due
    }

    /// A voter, perhaps this node itself, said what it has.
    pub(super) fn on_holdings(&mut self, epoch: &Epoch, from: NodeId, holdings: Holdings) {
        let Some(sealing) = self
            .sealing
            .as_mut()
            .filter(|sealing| sealing.epoch == epoch.number)
        else {
            return;
        };
        if holdings.epoch != epoch.number || !epoch.voters.contains(&from) {
            return;
        }
        sealing.answers.insert(from, holdings);
        let answered: BTreeSet<NodeId> = sealing.answers.keys().copied().collect();
        if sealing.all.is_none() && epoch.is_majority(&answered) {
            sealing.all = Some(union(sealing.answers.values()));
        }
        let Some(all) = &sealing.all else { return };
        let having = sealing
            .answers
            .iter()
            .filter(|(_, holdings)| has_all(holdings, all))
            .map(|(node, _)| *node)
            .collect();
        if epoch.is_majority(&having) {
            (self.sealed, self.sealers) = (epoch.number, having);
        }
    }

    /// Whether [`Self::wanted`] may have an epoch to propose.
    pub(super) fn is_wanted(&self) -> bool {
        self.forgotten.is_some() || self.has_sleeper || !self.candidates.is_empty()
    }

    /// Asserts what must hold at all times.
    pub(super) fn check(&self) {
        assert!(
            self.candidates.len() <= MAX_CANDIDATES,
            "the number of candidates must not exceed MAX_CANDIDATES"
        );
        assert!(
            self.sealing
                .as_ref()
                .is_none_or(|sealing| sealing.epoch >= self.sealed),
            "epochs must be sealed in order"
        );
    }
}

fn union<'a>(all: impl Iterator<Item = &'a Holdings>) -> Holdings {
    let mut union = Holdings::default();
    let mut kept: BTreeSet<MessageId> = BTreeSet::new();
    for holdings in all {
        union.epoch = holdings.epoch;
        union.slot = union.slot.max(holdings.slot);
        for (sender, last) in &holdings.delivered {
            let known = union.delivered.entry(*sender).or_default();
            *known = (*known).max(*last);
        }
        kept.extend(&holdings.kept);
    }
    kept.retain(|id| {
        union
            .delivered
            .get(&id.sender)
            .is_none_or(|last| id.sequence > *last)
    });
    union.kept = kept.into_iter().collect();
    union
}

fn has_all(holdings: &Holdings, all: &Holdings) -> bool {
    let kept: BTreeSet<&MessageId> = holdings.kept.iter().collect();
    let delivered = |sender: &NodeId| holdings.delivered.get(sender).map_or(0, |last| *last);
    let has = |id: MessageId| id.sequence <= delivered(&id.sender) || kept.contains(&id);
    let has_range = |(sender, last): (&NodeId, &u64)| {
        // If more messages are missing than the voter has stored undelivered, it cannot have all of
        // them.
        let missing = last.saturating_sub(delivered(sender));
        missing <= kept.len() as u64
            && (delivered(sender) + 1..=*last).all(|sequence| {
                has(MessageId {
                    sender: *sender,
                    channel: Channel::Causal,
                    sequence,
                })
            })
    };
    holdings.slot >= all.slot
        && all.kept.iter().all(|id| has(*id))
        && all.delivered.iter().all(has_range)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;

    fn three() -> Epoch {
        Epoch {
            number: 4,
            voters: [1, 2, 3].map(node).into(),
        }
    }

    fn holdings(epoch: u64, slot: u64, delivered: &[(u8, u64)], kept: &[(u8, u64)]) -> Holdings {
        let id = |(sender, sequence): &(u8, u64)| MessageId {
            sender: node(*sender),
            channel: Channel::Causal,
            sequence: *sequence,
        };
        Holdings {
            epoch,
            slot,
            delivered: delivered
                .iter()
                .map(|(sender, last)| (node(*sender), *last))
                .collect(),
            kept: kept.iter().map(id).collect(),
        }
    }

    #[test]
    fn an_epoch_is_sealed_when_a_majority_has_what_a_majority_had() {
        let mut reconfiguration = Reconfiguration::new(MAX_VOTERS);
        let epoch = three();
        assert!(
            reconfiguration.asks(&epoch, Instant(0)) && !reconfiguration.asks(&epoch, Instant(1))
        );
        reconfiguration.on_holdings(&epoch, node(1), holdings(4, 7, &[(1, 2)], &[]));
        reconfiguration.on_holdings(&epoch, node(9), holdings(4, 7, &[(1, 2)], &[]));
        assert!(
            !reconfiguration.is_sealed(&epoch),
            "a learner's word is nothing"
        );
        reconfiguration.on_holdings(&epoch, node(2), holdings(3, 7, &[(1, 2)], &[]));
        assert!(
            !reconfiguration.is_sealed(&epoch),
            "nor that of a voter in an older epoch"
        );
        reconfiguration.on_holdings(
            &epoch,
            node(2),
            holdings(4, 6, &[(1, 1)], &[(1, 2), (2, 1)]),
        );
        assert!(
            !reconfiguration.is_sealed(&epoch),
            "one lacks a slot, the other a message"
        );
        reconfiguration.on_holdings(&epoch, node(2), holdings(4, 7, &[(1, 1)], &[(2, 1)]));
        reconfiguration.on_holdings(&epoch, node(1), holdings(4, 8, &[(1, 2), (2, 1)], &[]));
        assert!(
            !reconfiguration.is_sealed(&epoch),
            "the second lacks the message 2 of 1"
        );
        reconfiguration.on_holdings(
            &epoch,
            node(2),
            holdings(4, 7, &[(1, 1)], &[(1, 2), (2, 1)]),
        );
        assert!(
            reconfiguration.is_sealed(&epoch) && !reconfiguration.is_sealed(&epoch.with(node(8)))
        );
    }

    #[test]
    fn a_learner_that_asks_fills_a_vacancy() {
        let mut reconfiguration = Reconfiguration::new(MAX_VOTERS);
        let epoch = three();
        assert_eq!(reconfiguration.wanted(&epoch, Instant(0)), None);
        reconfiguration.on_candidate(node(4), false, Instant(0));
        assert_eq!(
            reconfiguration.wanted(&epoch, Instant(0)),
            Some(epoch.with(node(4)))
        );
        reconfiguration.observe(&epoch, |_| true, |_| None, Instant(5_000_000));
        assert_eq!(
            reconfiguration.wanted(&epoch, Instant(5_000_000)),
            None,
            "it asks no more"
        );
    }

    #[test]
    fn a_voter_that_is_gone_for_a_minute_is_removed_only_if_a_learner_replaces_it() {
        let mut reconfiguration = Reconfiguration::new(MAX_VOTERS);
        let epoch = Epoch {
            number: 9,
            voters: (1..=7).map(node).collect(),
        };
        let second = |n: u64| Instant(n * 1_000_000);
        let gone = |id: NodeId| id != node(3);
        reconfiguration.observe(&epoch, gone, |_| None, second(0));
        assert_eq!(reconfiguration.wanted(&epoch, second(70)), None);
        reconfiguration.on_candidate(node(8), false, second(59));
        reconfiguration.observe(&epoch, gone, |_| None, second(59));
        assert_eq!(reconfiguration.wanted(&epoch, second(59)), None);
        assert_eq!(
            reconfiguration.wanted(&epoch, second(60)),
            Some(epoch.without(node(3)))
        );
        reconfiguration.observe(&epoch, |_| true, |_| None, second(61));
        assert_eq!(
            reconfiguration.wanted(&epoch, second(63)),
            None,
            "it is back"
        );
    }

    #[test]
    fn a_forgotten_voter_that_is_gone_for_a_minute_is_removed_without_a_replacement() {
        let mut reconfiguration = Reconfiguration::new(MAX_VOTERS);
        let epoch = three();
        for (second, next) in [(0, None), (59, None), (60, Some(epoch.without(node(2))))] {
            let now = Instant(second * 1_000_000);
            reconfiguration.observe(
                &epoch,
                |id| id != node(2),
                |id| (id == node(2)).then_some(VOTER_GRACE),
                now,
            );
            assert_eq!(
                (
                    reconfiguration.is_wanted(),
                    reconfiguration.wanted(&epoch, now)
                ),
                (next.is_some(), next),
                "{second}"
            );
        }
    }

    #[test]
    fn a_hidden_learner_only_makes_up_three_voters_and_comes_after_a_reachable_one() {
        let mut reconfiguration = Reconfiguration::new(MAX_VOTERS);
        let two = three().without(node(3));
        reconfiguration.on_candidate(node(4), true, Instant(0));
        assert_eq!(
            [&two, &three()].map(|epoch| reconfiguration.wanted(epoch, Instant(0))),
            [Some(two.with(node(4))), None]
        );
        reconfiguration.on_candidate(node(5), false, Instant(0));
        assert_eq!(
            reconfiguration.wanted(&two, Instant(0)),
            Some(two.with(node(5)))
        );
    }

    /// The voters when no more changes are wanted, if the other nodes keep asking. Node `n` is in
    /// the zone `zones[n]`.
    fn settled(zones: &[&'static str], voters: &[u8], count: usize) -> Epoch {
        let nodes = Vec::from_iter((0..u8::try_from(zones.len()).unwrap()).map(node));
        let zone = |id| {
            nodes
                .iter()
                .position(|node| *node == id)
                .map(|at| zones[at])
        };
        let mut epoch = Epoch::founding(voters.iter().copied().map(node));
        for _ in 0..20 {
            let mut reconfiguration = Reconfiguration::new(count);
            for learner in nodes.iter().filter(|node| !epoch.voters.contains(node)) {
                reconfiguration.on_candidate(*learner, false, Instant(0));
            }
            let Some(next) =
                reconfiguration.wanted_in_zones(&epoch, node(voters[0]), zone, Instant(0))
            else {
                return epoch;
            };
            assert!(epoch.may_become(&next));
            epoch = next;
        }
        panic!("the voters keep changing");
    }

    #[test]
    fn the_votes_move_until_no_zone_has_half_of_them() {
        let voters = |numbers: &[u8]| BTreeSet::from_iter(numbers.iter().copied().map(node));
        for count in [3, MAX_VOTERS] {
            assert_eq!(
                settled(&["a", "a", "b", "c"], &[0, 1, 2], count).voters,
                voters(&[0, 2, 3])
            );
            assert_eq!(
                settled(&["a", "a", "b", "c"], &[1, 0, 2, 3], count).voters,
                voters(&[1, 2, 3])
            );
        }
        assert_eq!(
            settled(&["a", "b", "c", "a", "b"], &[0, 1, 2], MAX_VOTERS)
                .voters
                .len(),
            5
        );
        assert_eq!(
            settled(&["a", "a", "b", "b"], &[0], MAX_VOTERS)
                .voters
                .len(),
            4,
            "two zones cannot be balanced"
        );
    }

    #[test]
    fn a_dead_voter_is_replaced_from_any_zone() {
        let mut reconfiguration = Reconfiguration::new(MAX_VOTERS);
        let epoch = three();
        let zone = |id| {
            [(1, "a"), (2, "b"), (3, "c"), (4, "a")]
                .into_iter()
                .find(|(n, _)| node(*n) == id)
                .map(|(_, zone)| zone)
        };
        for (second, next) in [(0, None), (60, Some(epoch.with(node(4))))] {
            let now = Instant(second * 1_000_000);
            reconfiguration.on_candidate(node(4), false, now);
            reconfiguration.observe(&epoch, |id| id != node(3), |_| None, now);
            assert_eq!(
                reconfiguration.wanted_in_zones(&epoch, node(1), zone, now),
                next
            );
        }
    }

    #[test]
    fn no_voter_is_added_beyond_the_limit_but_none_is_removed() {
        let mut reconfiguration = Reconfiguration::new(3);
        let three = three();
        reconfiguration.on_candidate(node(8), false, Instant(0));
        assert_eq!(reconfiguration.wanted(&three, Instant(0)), None);
        let two = three.without(node(3));
        assert_eq!(
            reconfiguration.wanted(&two, Instant(0)),
            Some(two.with(node(8)))
        );
        let five = Epoch {
            number: 9,
            voters: (1..=5).map(node).collect(),
        };
        assert_eq!(
            reconfiguration.wanted(&five, Instant(0)),
            None,
            "who votes goes on voting"
        );
    }
}
