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
//! is no delay if another node has taken its place. A voter that is drained or shutting down
//! resigns by itself ([`super::replica::Replica::begin_handover`]).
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
use crate::log::message::MessageId;
use crate::log::rpc::Holdings;
use crate::log::zones;
use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// A voter that has been gone for this long gives its vote to a learner that has caught up.
pub(crate) const VOTER_GRACE: Duration = Duration::from_secs(60);
/// Absent voters are removed automatically down to this number. Fewer voters would not survive the
/// loss of one.
pub(super) const MIN_VOTERS: usize = 3;
/// How often a learner asks to become a voter.
pub(super) const PROMOTION_INTERVAL: Duration = Duration::from_millis(500);
/// How often a node checks for a vacancy.
pub(super) const VACANCY_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A learner that has not asked for this long is no longer a candidate.
const CANDIDATE_TTL: Duration = Duration::from_secs(5);
/// How often a node asks the voters what they have while it seals an epoch.
pub(super) const SEAL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of candidates that a node tracks.
const MAX_CANDIDATES: usize = 64;

/// The sealing of one epoch.
#[derive(Debug)]
struct Sealing {
    epoch: u64,
    /// The latest answer of each voter.
    answers: BTreeMap<NodeId, Holdings>,
    /// What a majority must have to seal the epoch: everything that the first majority to answer
    /// had.
    required: Option<Holdings>,
    /// When to ask the voters again.
    ask_at: Instant,
}

/// A learner that has asked for a vote.
#[derive(Debug)]
struct Candidate {
    asked_at: Instant,
    /// Whether it is reachable only through a relay.
    is_hidden: bool,
}

#[derive(Debug, Default)]
pub(super) struct Reconfiguration {
    max_voters: usize,
    candidates: BTreeMap<NodeId, Candidate>,
    /// Since when each absent voter has been down.
    down_since: BTreeMap<NodeId, Instant>,
    /// A voter that is down, and that an operator has forgotten or expelled.
    forgotten: Option<NodeId>,
    /// Whether a voter has been down for [`VOTER_GRACE`], and enough others remain without it.
    has_removable_voter: bool,
    sealing: Option<Sealing>,
    /// The number of the last epoch known to be sealed.
    sealed: u64,
    /// The voters whose answers have sealed that epoch, or have come since.
    sealers: BTreeSet<NodeId>,
}

impl Reconfiguration {
    /// Allows `max_voters` voters, but at least 1 and at most [`MAX_VOTERS`].
    pub(super) fn new(max_voters: usize) -> Self {
        Self {
            max_voters: max_voters.clamp(1, MAX_VOTERS),
            ..Self::default()
        }
    }

    pub(super) fn max_voters(&self) -> usize {
        self.max_voters
    }

    /// Returns whether `epoch` has room for another voter. A hidden node, which is reachable only
    /// through a relay, gets a vote only if there are too few voters without it.
    pub(super) fn has_vacancy(&self, epoch: &Epoch, is_hidden: bool) -> bool {
        if is_hidden {
            self.has_too_few_voters(epoch)
        } else {
            epoch.voters.len() < self.max_voters
        }
    }

    /// Returns whether `epoch` has fewer than [`MIN_VOTERS`] voters, and may have more.
    pub(super) fn has_too_few_voters(&self, epoch: &Epoch) -> bool {
        epoch.voters.len() < self.max_voters.min(MIN_VOTERS)
    }

    /// Records or renews a learner's request to become a voter. A new candidate is ignored if the
    /// list is full.
    pub(super) fn on_candidate(&mut self, node: NodeId, is_hidden: bool, now: Instant) {
        if self.candidates.len() < MAX_CANDIDATES || self.candidates.contains_key(&node) {
            let candidate = Candidate {
                asked_at: now,
                is_hidden,
            };
            self.candidates.insert(node, candidate);
        }
    }

    /// Drops the requests of the learners that must not get a vote.
    pub(super) fn drop_candidates(&mut self, is_unfit: impl Fn(NodeId) -> bool) {
        self.candidates.retain(|node, _| !is_unfit(*node));
    }

    /// Returns the learner that should get the next vote, and whether it is hidden. A hidden one,
    /// which is reachable only through a relay, comes last.
    pub(super) fn best_candidate(&self) -> Option<(NodeId, bool)> {
        self.candidates
            .iter()
            .map(|(node, candidate)| (*node, candidate.is_hidden))
            .min_by_key(|(_, is_hidden)| *is_hidden)
    }

    /// Updates which voters are down, which of them may lose their votes, and which candidates for
    /// a vote remain.
    ///
    /// `vacated_after` returns `None` for most voters. For one that an operator has removed
    /// ("forgotten"), it returns how long the voter must be down to lose its vote.
    pub(super) fn observe(
        &mut self,
        epoch: &Epoch,
        is_live: impl Fn(NodeId) -> bool,
        vacated_after: impl Fn(NodeId) -> Option<Duration>,
        now: Instant,
    ) {
        self.candidates.retain(|node, candidate| {
            let is_recent = now.since(candidate.asked_at) < CANDIDATE_TTL;
            is_recent && is_live(*node) && !epoch.voters.contains(node)
        });

        self.down_since
            .retain(|node, _| epoch.voters.contains(node) && !is_live(*node));
        for voter in &epoch.voters {
            if !is_live(*voter) {
                self.down_since.entry(*voter).or_insert(now);
            }
        }

        self.forgotten = None;
        for (voter, since) in &self.down_since {
            if vacated_after(*voter).is_some_and(|grace| now.since(*since) >= grace) {
                self.forgotten = Some(*voter);
                break;
            }
        }
        self.has_removable_voter =
            epoch.voters.len() > MIN_VOTERS && self.overdue_voter(now).is_some();
    }

    /// Returns the voter that has been down the longest, if it has been down for [`VOTER_GRACE`].
    fn overdue_voter(&self, now: Instant) -> Option<NodeId> {
        let (voter, since) = self.down_since.iter().min_by_key(|(_, since)| **since)?;
        (now.since(*since) >= VOTER_GRACE).then_some(*voter)
    }

    /// Returns the epoch that should follow `epoch` if zones are ignored, or `None` if the voters
    /// should stay as they are.
    fn next_epoch(&self, epoch: &Epoch, now: Instant) -> Option<Epoch> {
        // First remove a voter that an operator has forgotten.
        if let Some(forgotten) = self.forgotten
            && epoch.voters.contains(&forgotten)
        {
            return Some(epoch.without(forgotten));
        }

        // Then fill a vacancy.
        let best_candidate = self.best_candidate();
        if let Some((node, is_hidden)) = best_candidate
            && self.has_vacancy(epoch, is_hidden)
        {
            return Some(epoch.with(node));
        }

        // Then remove a voter that has been down for long, if a candidate can replace it or enough
        // voters remain.
        let overdue = self.overdue_voter(now)?;
        if best_candidate.is_some() || self.has_removable_voter {
            Some(epoch.without(overdue))
        } else {
            None
        }
    }

    /// Returns the epoch that should follow `epoch`, or `None` if the voters should stay as they
    /// are.
    ///
    /// Where possible, the change is a step towards a set of voters in which no zone has half of
    /// the votes. The proposing node `me` is part of that set.
    pub(super) fn next_epoch_by_zones<'a>(
        &self,
        epoch: &Epoch,
        me: NodeId,
        zone_of: impl Fn(NodeId) -> Option<&'a str>,
        now: Instant,
    ) -> Option<Epoch> {
        // Replacing a lost voter comes first, with a candidate from any zone.
        if self.forgotten.is_some() || self.overdue_voter(now).is_some() {
            return self.next_epoch(epoch, now);
        }

        // The possible voters, in order of preference.
        let mut nodes = vec![(me, zone_of(me))];
        for voter in epoch.others(me) {
            nodes.push((voter, zone_of(voter)));
        }
        for (node, candidate) in &self.candidates {
            if !candidate.is_hidden {
                nodes.push((*node, zone_of(*node)));
            }
        }
        let Some(goal) = zones::balanced(&nodes, self.max_voters.max(epoch.voters.len())) else {
            return self.next_epoch(epoch, now);
        };

        if epoch.voters.len() < self.max_voters
            && let Some(newcomer) = goal.difference(&epoch.voters).next()
        {
            return Some(epoch.with(*newcomer));
        }
        // While a voter is down, every live one is needed.
        if !self.down_since.is_empty() {
            return None;
        }
        let surplus_voter = epoch.voters.difference(&goal).next()?;
        Some(epoch.without(*surplus_voter))
    }

    /// Returns whether `epoch` is sealed.
    pub(super) fn is_sealed(&self, epoch: &Epoch) -> bool {
        self.sealed >= epoch.number
    }

    /// Returns whether the voters that sealed `epoch` include a majority of `next`. If so, that
    /// majority was running a moment ago.
    pub(super) fn is_sealed_for(&self, epoch: &Epoch, next: &Epoch) -> bool {
        self.is_sealed(epoch) && next.is_majority(&self.sealers)
    }

    /// Forgets which voters have answered, because they may be down when the next change begins.
    pub(super) fn discard_answers(&mut self) {
        self.sealing = None;
        self.sealers.clear();
    }

    /// Begins to seal `epoch`, unless that is in progress. Returns whether it is time to ask the
    /// voters what they have, and if so schedules the next request.
    ///
    /// An epoch (one configuration of voters) is sealed once a majority of its voters holds all
    /// messages from earlier epochs. Only then may the next epoch begin.
    pub(super) fn poll_seal_request(&mut self, epoch: &Epoch, now: Instant) -> bool {
        // Discard an attempt to seal another epoch.
        self.sealing
            .take_if(|sealing| sealing.epoch != epoch.number);
        let sealing = self.sealing.get_or_insert_with(|| Sealing {
            epoch: epoch.number,
            answers: BTreeMap::new(),
            required: None,
            ask_at: now,
        });
        if sealing.ask_at > now {
            return false;
        }
        sealing.ask_at = now + SEAL_INTERVAL;
        true
    }

    /// Records what a voter, perhaps this node, has on its disk.
    ///
    /// The first majority to answer determines which slots and messages are required. The epoch is
    /// sealed as soon as a majority has all of them.
    pub(super) fn on_holdings(&mut self, epoch: &Epoch, from: NodeId, holdings: Holdings) {
        let Some(sealing) = &mut self.sealing else {
            return;
        };
        let is_current = sealing.epoch == epoch.number && holdings.epoch == epoch.number;
        if !is_current || !epoch.voters.contains(&from) {
            return;
        }

        sealing.answers.insert(from, holdings);
        let answered: BTreeSet<NodeId> = sealing.answers.keys().copied().collect();
        if sealing.required.is_none() && epoch.is_majority(&answered) {
            sealing.required = Some(union(sealing.answers.values()));
        }
        let Some(required) = &sealing.required else {
            return;
        };

        let complete_voters = sealing
            .answers
            .iter()
            .filter(|(_, holdings)| has_all(holdings, required))
            .map(|(node, _)| *node)
            .collect();
        if epoch.is_majority(&complete_voters) {
            self.sealed = epoch.number;
            self.sealers = complete_voters;
        }
    }

    /// Returns whether [`Self::next_epoch`] may have an epoch to propose.
    pub(super) fn is_change_possible(&self) -> bool {
        self.forgotten.is_some() || self.has_removable_voter || !self.candidates.is_empty()
    }

    /// Asserts the invariants.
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

/// Returns the holdings that contain every slot and message of any of the `answers`.
fn union<'a>(answers: impl Iterator<Item = &'a Holdings>) -> Holdings {
    let mut union = Holdings::default();
    let mut undelivered: BTreeSet<MessageId> = BTreeSet::new();
    for holdings in answers {
        union.epoch = holdings.epoch;
        union.slot = union.slot.max(holdings.slot);
        for (sender, last) in &holdings.delivered {
            let highest = union.delivered.entry(*sender).or_default();
            *highest = (*highest).max(*last);
        }
        undelivered.extend(&holdings.kept);
    }

    // A message that some voter has delivered need not be listed as undelivered too.
    undelivered.retain(|id| {
        let last_delivered = union.delivered.get(&id.sender);
        last_delivered.is_none_or(|last| id.sequence > *last)
    });
    union.kept = undelivered.into_iter().collect();
    union
}

/// Returns whether a voter with these `holdings` has every slot and message in `required`. It does
/// not matter whether the voter has delivered a message or only stored it.
fn has_all(holdings: &Holdings, required: &Holdings) -> bool {
    if holdings.slot < required.slot {
        return false;
    }
    let stored: BTreeSet<&MessageId> = holdings.kept.iter().collect();

    for id in &required.kept {
        if id.sequence > holdings.last_delivered(id.sender) && !stored.contains(id) {
            return false;
        }
    }

    // The voter must have stored each required message that it has not delivered. The search ends
    // at the first missing one, so a huge range costs nothing.
    for (sender, last_required) in &required.delivered {
        for sequence in holdings.last_delivered(*sender) + 1..=*last_required {
            if !stored.contains(&MessageId::causal(*sender, sequence)) {
                return false;
            }
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::message::Channel;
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
            reconfiguration.poll_seal_request(&epoch, Instant(0))
                && !reconfiguration.poll_seal_request(&epoch, Instant(1))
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
        assert_eq!(reconfiguration.next_epoch(&epoch, Instant(0)), None);
        reconfiguration.on_candidate(node(4), false, Instant(0));
        assert_eq!(
            reconfiguration.next_epoch(&epoch, Instant(0)),
            Some(epoch.with(node(4)))
        );
        reconfiguration.observe(&epoch, |_| true, |_| None, Instant(5_000_000));
        assert_eq!(
            reconfiguration.next_epoch(&epoch, Instant(5_000_000)),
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
        assert_eq!(reconfiguration.next_epoch(&epoch, second(70)), None);
        reconfiguration.on_candidate(node(8), false, second(59));
        reconfiguration.observe(&epoch, gone, |_| None, second(59));
        assert_eq!(reconfiguration.next_epoch(&epoch, second(59)), None);
        assert_eq!(
            reconfiguration.next_epoch(&epoch, second(60)),
            Some(epoch.without(node(3)))
        );
        reconfiguration.observe(&epoch, |_| true, |_| None, second(61));
        assert_eq!(
            reconfiguration.next_epoch(&epoch, second(63)),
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
                    reconfiguration.is_change_possible(),
                    reconfiguration.next_epoch(&epoch, now)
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
            [&two, &three()].map(|epoch| reconfiguration.next_epoch(epoch, Instant(0))),
            [Some(two.with(node(4))), None]
        );
        reconfiguration.on_candidate(node(5), false, Instant(0));
        assert_eq!(
            reconfiguration.next_epoch(&two, Instant(0)),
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
                reconfiguration.next_epoch_by_zones(&epoch, node(voters[0]), zone, Instant(0))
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
                reconfiguration.next_epoch_by_zones(&epoch, node(1), zone, now),
                next
            );
        }
    }

    #[test]
    fn no_voter_is_added_beyond_the_limit_but_none_is_removed() {
        let mut reconfiguration = Reconfiguration::new(3);
        let three = three();
        reconfiguration.on_candidate(node(8), false, Instant(0));
        assert_eq!(reconfiguration.next_epoch(&three, Instant(0)), None);
        let two = three.without(node(3));
        assert_eq!(
            reconfiguration.next_epoch(&two, Instant(0)),
            Some(two.with(node(8)))
        );
        let five = Epoch {
            number: 9,
            voters: (1..=5).map(node).collect(),
        };
        assert_eq!(
            reconfiguration.next_epoch(&five, Instant(0)),
            None,
            "who votes goes on voting"
        );
    }
}
