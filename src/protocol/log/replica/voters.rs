//! Sends the requests that change the set of Paxos voters (reconfiguration). A non-voting node asks
//! to be promoted, and a voter prepares the next configuration (epoch).
//!
//! The leader makes most changes. A voter that leaves makes its own, because only it knows that:
//!
//! 1. It resigns only if a live majority remains, and is done when that majority knows of it.
//! 2. Before it stops, it removes the voters that are down, and then resigns unless it is one of
//!    [`MIN_VOTERS`]. So nodes that stop one after the other leave a majority to the rest.

use rand::RngExt;

use super::{AfterPersist, Effect, LogPurpose, Network, Replica, World};
use crate::log::epoch::Epoch;
use crate::log::reconfiguration::{
    MIN_VOTERS, PROMOTION_INTERVAL, SEAL_INTERVAL, VACANCY_CHECK_INTERVAL,
};
use crate::log::rpc::{Ask, Holdings};
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

/// Whether a node that wants a vote could use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fitness {
    Fit,
    /// No member has called it yet, or it is being drained. It keeps its vote, but does not ask for
    /// one.
    Doubtful,
    /// Some members cannot call it at all, or it is drained. It gives up its vote.
    Unfit,
}

/// How far a node has come in a clean stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopPhase {
    Running,
    /// It changes the voters so that they can go on without it.
    HandingOver,
    /// It may be gone at any moment, so it begins no further change for the sake of its stop.
    Concluded,
}

/// Returns how many voters of `epoch` are in `zone`.
fn votes_in_zone(epoch: &Epoch, zone: &str, network: &dyn Network) -> usize {
    epoch
        .voters
        .iter()
        .filter(|voter| network.zone(**voter) == Some(zone))
        .count()
}

/// Returns whether `node` is expected to go on voting: it is this node (`me`), or it is alive and
/// no operator has removed it.
fn is_staying(node: NodeId, me: NodeId, network: &dyn Network) -> bool {
    node == me || (network.is_live(node) && network.vacated_after(node).is_none())
}

impl Replica {
    /// Returns whether this node votes in the current epoch.
    pub(super) fn is_voter(&self) -> bool {
        self.causal.epoch().voters.contains(&self.me)
    }

    /// Returns the voters of `epoch`, other than this node, that seem alive.
    fn live_other_voters(&self, epoch: &Epoch, network: &dyn Network) -> Vec<NodeId> {
        let mut voters = epoch.others(self.me);
        voters.retain(|voter| network.is_live(*voter));
        voters
    }

    /// Updates whether this node may ask for a vote (`is_fit`), and whether it should give up one
    /// that it has (`is_unfit`).
    pub fn on_fitness(&mut self, is_fit: bool, is_unfit: bool, now: Instant) {
        let fitness = if is_unfit {
            Fitness::Unfit
        } else if is_fit {
            Fitness::Fit
        } else {
            Fitness::Doubtful
        };
        if self.fitness != fitness {
            self.fitness = fitness;
            self.reconfigure_at = self.reconfigure_at.min(now);
        }
    }

    /// Returns the epoch that this voter proposes because it leaves, or `None` if it stays or the
    /// majority needs it.
    fn own_change(&self, epoch: &Epoch, network: &dyn Network) -> Option<Epoch> {
        if self.is_silent() || !self.sees_majority_of(epoch, network) {
            return None;
        }
        let is_stopping = self.stop_phase == StopPhase::HandingOver;
        let rest = epoch.without(self.me);
        let can_resign = self.sees_majority_of(&rest, network);
        let is_stuck = self.fitness == Fitness::Unfit && !can_resign;
        if (is_stopping || is_stuck)
            && let Some(voter) = self.absent_voter_to_remove(epoch, network)
        {
            return Some(epoch.without(voter));
        }

        // One of three keeps its vote during a stop. The other two need both their votes either
        // way, and with the third, the network survives the loss of one of their disks.
        let resigns_to_stop = is_stopping && epoch.voters.len() != MIN_VOTERS;
        let resigns = resigns_to_stop || self.should_resign(epoch, network);
        (resigns && can_resign).then_some(rest)
    }

    /// Returns a voter that is down, and that a leaving voter removes without the usual delay.
    ///
    /// One of three voters is removed only if an operator has stopped or forgotten it. A crash
    /// never leads to writes that only one disk has.
    fn absent_voter_to_remove(&self, epoch: &Epoch, network: &dyn Network) -> Option<NodeId> {
        epoch.others(self.me).into_iter().find(|&voter| {
            let is_gone_on_purpose =
                network.has_left(voter) || network.vacated_after(voter).is_some();
            !network.is_live(voter) && (is_gone_on_purpose || epoch.voters.len() > MIN_VOTERS)
        })
    }

    /// Returns whether this voter should give up its vote although it goes on running.
    fn should_resign(&self, epoch: &Epoch, network: &dyn Network) -> bool {
        // A node can have a vote that it does not want: a founder takes its first voters without
        // asking them.
        if !self.wants_vote || self.fitness == Fitness::Unfit {
            return true;
        }
        // The only other reason is that this node is hidden: reachable only through a relay.
        if !network.is_hidden(self.me) {
            return false;
        }

        // Voters behind a relay resign one at a time, the lowest id first, while enough others are
        // alive.
        let others = self.live_other_voters(epoch, network);
        let must_wait = others
            .iter()
            .any(|voter| *voter < self.me && network.is_hidden(*voter));
        !must_wait && others.len() >= MIN_VOTERS
    }

    /// Returns what this node's disk will hold when the writes in flight have completed.
    pub(super) fn holdings(&self) -> Holdings {
        Holdings {
            epoch: self.causal.epoch().number,
            slot: self.ordered.decided(),
            delivered: self.causal.delivered().clone(),
            kept: self.causal.durable_pending_ids().collect(),
        }
    }

    /// Returns whether a majority of the voters of `epoch` seems alive.
    pub(super) fn sees_majority_of(&self, epoch: &Epoch, network: &dyn Network) -> bool {
        let live_voters = epoch
            .voters
            .iter()
            .filter(|voter| **voter == self.me || network.is_live(**voter))
            .count();
        2 * live_voters > epoch.voters.len()
    }

    /// Returns whether the voters are about to change, because one of the `retired` nodes still
    /// votes, or because they need this node to survive the loss of one voter.
    pub fn awaits_new_voters(
        &self,
        mut retired: impl Iterator<Item = NodeId>,
        network: &dyn Network,
    ) -> bool {
        // A node whose log may be behind cannot know, and assumes so.
        if !self.is_synchronised() {
            return true;
        }
        let epoch = self.causal.epoch();
        let is_needed =
            self.wants_vote && !self.is_voter() && self.reconfiguration.has_too_few_voters(epoch);
        let should_change = is_needed || retired.any(|node| epoch.voters.contains(&node));
        // Without a live majority, the voters cannot change.
        should_change && self.sees_majority_of(epoch, network)
    }

    /// Begins to change the voters so that they can go on when this node has stopped.
    pub fn begin_handover(&mut self, now: Instant) {
        self.stop_phase = StopPhase::HandingOver;
        self.reconfigure_at = now;
    }

    /// Returns whether this stopping node is changing the voters, or has a further change to make.
    pub fn is_handing_over(&self, network: &dyn Network) -> bool {
        self.is_retiring()
            || (self.is_voter() && self.own_change(self.causal.epoch(), network).is_some())
    }

    /// Notes that this node waits no longer for its handover.
    pub fn end_handover(&mut self) {
        self.stop_phase = StopPhase::Concluded;
    }

    /// Returns whether this node votes, or the other voters may still think so.
    pub fn is_counted_as_voter(&self) -> bool {
        self.is_voter() || self.is_retiring()
    }

    /// Returns whether this node has begun a change of its own, and has not finished.
    pub(super) fn is_retiring(&self) -> bool {
        let Some(last_epoch) = self.resigns_in_epoch else {
            return false;
        };
        let epoch = self.causal.epoch();
        if epoch.number == last_epoch {
            return true;
        }
        // The others may not know of the resignation until the epoch without this node is sealed.
        let has_just_resigned = epoch.number == last_epoch + 1 && !self.is_voter();
        has_just_resigned && !self.reconfiguration.is_sealed(epoch)
    }

    /// Returns whether this node is a learner that has caught up and may ask to become a voter.
    pub(super) fn may_seek_vote(&self) -> bool {
        let is_leaving = self.stop_phase != StopPhase::Running || self.is_retiring();
        let is_willing = self.wants_vote && self.fitness == Fitness::Fit && !is_leaving;
        let has_caught_up = self.is_synchronised() && self.is_complete();
        let is_learner = !self.is_voter() && !self.causal.epoch().voters.is_empty();
        is_willing && has_caught_up && is_learner
    }

    /// Asks a live voter to promote this learner, if a vote may be available, and schedules the
    /// next attempt.
    fn ask_for_vote(&mut self, world: &mut World<'_>, epoch: &Epoch, out: &mut Vec<Effect>) {
        let network = world.network;
        let has_vacancy = self
            .reconfiguration
            .has_vacancy(epoch, network.is_hidden(self.me));

        // Ask again soon only if a promotion is likely. It is unlikely without a vacancy, which
        // takes a minute or more to open, and if this node's zone has a vote while there are enough
        // voters.
        let zone_has_vote = network
            .zone(self.me)
            .is_some_and(|zone| votes_in_zone(epoch, zone, network) > 0);
        let is_likely = has_vacancy && (!zone_has_vote || epoch.voters.len() < MIN_VOTERS);
        let interval = if is_likely {
            PROMOTION_INTERVAL
        } else {
            VACANCY_CHECK_INTERVAL
        };
        self.reconfigure_at = world.now.instant + interval;

        // Do not ask in vain: in a large network, very many learners would do so.
        let leader_hint = self.leader_hint.take();
        let live_voters = self.live_other_voters(epoch, network);
        let is_voter_leaving = live_voters.len() < epoch.voters.len()
            || live_voters.iter().any(|voter| network.is_draining(*voter));
        let may_get_vote =
            has_vacancy || is_voter_leaving || self.could_balance_zones(epoch, network);
        if !may_get_vote || live_voters.is_empty() {
            return;
        }

        let random_voter = live_voters[world.rng.random_range(0..live_voters.len())];
        let voter = match leader_hint {
            Some(leader) if live_voters.contains(&leader) => leader,
            Some(_) | None => random_voter,
        };
        let request = Ask::Promote(self.ordered.decided());
        self.ask(voter, request, LogPurpose::Promote, out);
    }

    /// Returns whether a zone other than this node's has at least half of the votes.
    fn could_balance_zones(&self, epoch: &Epoch, network: &dyn Network) -> bool {
        let own_zone = network.zone(self.me);
        epoch
            .voters
            .iter()
            .filter_map(|voter| network.zone(*voter))
            .filter(|zone| own_zone != Some(*zone))
            .any(|zone| 2 * votes_in_zone(epoch, zone, network) >= epoch.voters.len())
    }

    /// Does this node's part in changing the set of voters. A learner asks to become a voter, and a
    /// voter prepares the next epoch if one is needed.
    pub(super) fn reconfigure(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        let now = world.now.instant;
        let epoch = self.causal.epoch().clone();
        if self.may_seek_vote() && self.reconfigure_at <= now {
            self.ask_for_vote(world, &epoch, out);
        }
        if self.is_voter() {
            self.review_resignation(&epoch, world.network);
        }
        if !self.is_voter() && !self.is_retiring() {
            return;
        }

        self.observe_voters(world, &epoch);
        // A node that has just restarted is silent until a quorum has confirmed its disk.
        if !self.is_silent() {
            self.prepare_next_epoch(world, &epoch, out);
        }
    }

    /// Begins this voter's resignation, or withdraws it if it is no longer wanted or possible.
    ///
    /// A voter that resigns proposes no other change. So a leader that held on to an impossible
    /// resignation would block the very changes that restore a live majority without it.
    fn review_resignation(&mut self, epoch: &Epoch, network: &dyn Network) {
        if self.own_change(epoch, network).is_some() {
            self.resigns_in_epoch = Some(epoch.number);
        } else if self.is_retiring() {
            self.resigns_in_epoch = None;
            self.ordered.propose_epoch(None);
        }
    }

    /// Updates which voters are down, and schedules the next check. Checks are frequent while a
    /// change may be needed.
    fn observe_voters(&mut self, world: &World<'_>, epoch: &Epoch) {
        let now = world.now.instant;
        let me = self.me;
        // A voter that an operator has removed counts as down, even if it still runs. This node
        // itself always counts as staying.
        self.reconfiguration.observe(
            epoch,
            |node| is_staying(node, me, world.network),
            |node| world.network.vacated_after(node),
            now,
        );
        // A learner may have asked for a vote just before its drain began.
        self.reconfiguration
            .drop_candidates(|node| world.network.is_draining(node));

        if self.reconfigure_at <= now {
            let may_change = self.is_retiring() || self.reconfiguration.is_change_possible();
            let interval = if may_change {
                SEAL_INTERVAL
            } else {
                VACANCY_CHECK_INTERVAL
            };
            self.reconfigure_at = now + interval;
        }
    }

    /// Returns the epoch that should follow `epoch`, or `None` if the voters should stay as they
    /// are.
    fn desired_epoch(&self, world: &World<'_>, epoch: &Epoch) -> Option<Epoch> {
        let next = if !self.is_voter() {
            // This node has resigned, and only seals the epoch without it.
            epoch.without(self.me)
        } else if let Some(next) = self.own_change(epoch, world.network) {
            next
        } else if epoch.is_only(self.me) && self.fitness == Fitness::Unfit {
            // It can resign only to a successor, even if the network is to have a single voter.
            epoch.with(self.reconfiguration.best_candidate()?.0)
        } else {
            let zone_of = |node| world.network.zone(node);
            self.reconfiguration
                .next_epoch_by_zones(epoch, self.me, zone_of, world.now.instant)?
        };
        // A voter that resigns while another one is down would leave the rest without a majority.
        self.sees_majority_of(&next, world.network).then_some(next)
    }

    /// Works towards the next epoch, if one is needed: first seals the current `epoch`, and then
    /// proposes the next one.
    ///
    /// An epoch (one configuration of voters) is sealed once a majority of its voters holds all
    /// messages from earlier epochs. Only then may the next epoch begin.
    fn prepare_next_epoch(&mut self, world: &World<'_>, epoch: &Epoch, out: &mut Vec<Effect>) {
        let Some(next) = self.desired_epoch(world, epoch) else {
            self.reconfiguration.discard_answers();
            self.ordered.propose_epoch(None);
            return;
        };
        // Changes are left to a working leader, except those that this node makes to leave.
        if !self.is_retiring() && self.has_other_leader(epoch, world.network) {
            self.ordered.propose_epoch(None);
            return;
        }

        // It takes seconds to notice that a voter is down. So before a live voter is removed, a
        // majority of those that remain must have answered.
        let mut leaving_voters = epoch.voters.difference(&next.voters);
        let is_sealed =
            if leaving_voters.any(|voter| *voter == self.me || world.network.is_live(*voter)) {
                self.reconfiguration.is_sealed_for(epoch, &next)
            } else {
                self.reconfiguration.is_sealed(epoch)
            };

        if is_sealed || is_planted(Bug::UnsealedEpoch) {
            self.ordered.propose_epoch(Some(next));
        } else if self
            .reconfiguration
            .poll_seal_request(epoch, world.now.instant)
        {
            self.request_holdings(epoch, out);
        }
    }

    /// Returns whether this node follows another node that can still lead. The last ballot may be
    /// that of a node which has since failed or lost its vote.
    fn has_other_leader(&self, epoch: &Epoch, network: &dyn Network) -> bool {
        let Some(leader) = self.ordered.leader() else {
            return false;
        };
        leader != self.me && epoch.voters.contains(&leader) && is_staying(leader, self.me, network)
    }

    /// Asks all voters, including this node, what their disks hold, in order to seal `epoch`.
    fn request_holdings(&mut self, epoch: &Epoch, out: &mut Vec<Effect>) {
        // The empty write delays this node's own answer until everything that it lists is durable.
        self.persist(vec![], AfterPersist::Holdings(None, self.holdings()), out);
        for voter in epoch.others(self.me) {
            let purpose = LogPurpose::Holdings(epoch.number);
            self.ask(voter, Ask::Seal(epoch.number), purpose, out);
        }
    }
}
