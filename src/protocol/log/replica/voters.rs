//! Sends the requests that change the set of Paxos voters (reconfiguration). A non-voting node asks
//! to be promoted, and a voter prepares the next configuration (epoch).

use rand::RngExt;

use super::{Effect, LogPurpose, Network, Replica, Then, World};
use crate::log::epoch::Epoch;
use crate::log::reconfiguration::{ASKING, LOOKING, MIN_VOTERS, SEEKING};
use crate::log::rpc::{Ask, Holdings};
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

/// Whether a node that wants a vote could use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fitness {
    Fit,
    /// No member has called it yet. It keeps its vote, but does not ask for one.
    Unproven,
    /// Some members can call it in no way, so it gives up its vote.
    Unreachable,
    /// It has begun to give up its vote, because it is about to stop.
    Stopping,
}

impl Replica {
    /// Tells the replica whether other members are known to call this node, or known to be unable
    /// to.
    pub fn on_reachability(&mut self, is_called: bool, is_unreachable: bool, now: Instant) {
        let fitness = match (is_called, is_unreachable) {
            _ if self.fitness == Fitness::Stopping => return,
            (true, _) => Fitness::Fit,
            (false, false) => Fitness::Unproven,
            (false, true) => Fitness::Unreachable,
        };
        if std::mem::replace(&mut self.fitness, fitness) != fitness {
            self.seek_at = self.seek_at.min(now);
        }
    }

    /// Whether this voter should give up its vote. Hidden voters do so one at a time, while enough
    /// others are alive.
    fn resigns(&self, epoch: &Epoch, network: &dyn Network) -> bool {
        let live_others = || {
            epoch
                .voters
                .iter()
                .copied()
                .filter(|voter| *voter != self.me)
                .filter(|voter| network.is_live(*voter))
        };
        let is_first_hidden = || {
            network.is_hidden(self.me)
                && live_others().all(|voter| voter > self.me || !network.is_hidden(voter))
        };
        // A founder takes its first voters without asking them.
        !self.wants_vote
            || self.fitness == Fitness::Unreachable
            || is_first_hidden() && live_others().count() >= MIN_VOTERS
    }

    /// What this node's disk has, or will have when the writes under way are done.
    pub(super) fn holdings(&self) -> Holdings {
        let epoch = self.causal.epoch().number;
        let slot = self.ordered.decided();
        Holdings {
            epoch,
            slot,
            delivered: self.causal.delivered().clone(),
            kept: self.causal.kept().collect(),
        }
    }

    /// Whether a majority of that epoch's voters is not known to be dead.
    pub(super) fn sees_majority_of(&self, epoch: &Epoch, network: &dyn Network) -> bool {
        2 * epoch
            .voters
            .iter()
            .filter(|voter| **voter == self.me || network.is_live(**voter))
            .count()
            > epoch.voters.len()
    }

    /// Whether the voters are about to change, because one of the `retired` nodes still votes, or
    /// because they need this node to survive the loss of one. A node whose log is behind cannot
    /// know, and says yes.
    pub fn awaits_new_voters(
        &self,
        mut retired: impl Iterator<Item = NodeId>,
        network: &dyn Network,
    ) -> bool {
        let epoch = self.causal.epoch();
        let is_needed = self.wants_vote
            && !epoch.voters.contains(&self.me)
            && self.reconfiguration.has_vacancy(epoch, true);
        let will_change = is_needed || retired.any(|node| epoch.voters.contains(&node));
        !self.is_synchronised() || will_change && self.sees_majority_of(epoch, network)
    }

    /// Called when this node is about to stop. If the number of voters is even, it gives up its
    /// vote: any majority without it is also a majority of the others alone, and of two voters the
    /// other one can go on. If the number is odd, it keeps its vote: without it, the others would
    /// need as many votes as before, and could not count on this node when it comes back.
    pub fn retire(&mut self, world: &World<'_>) {
        let epoch = self.causal.epoch();
        let is_even = epoch.voters.len().is_multiple_of(2);
        if epoch.voters.contains(&self.me)
            && is_even
            && self.sees_majority_of(epoch, world.network)
            && !self.is_silent()
        {
            (self.retires, self.fitness, self.seek_at) =
                (Some(epoch.number), Fitness::Stopping, world.now.instant);
        }
    }

    /// Whether this node has not given up its vote yet, or the others may not know it: the epoch
    /// without this node is not sealed.
    pub fn is_retiring(&self) -> bool {
        let epoch = self.causal.epoch();
        let is_next = |last: u64| {
            epoch.number == last + 1
                && !epoch.voters.contains(&self.me)
                && !self.reconfiguration.is_sealed(epoch)
        };
        self.retires
            .is_some_and(|last| epoch.number == last || is_next(last))
    }

    /// Whether this node is a learner that has caught up and may ask to become a voter.
    pub(super) fn seeks(&self) -> bool {
        let epoch = self.causal.epoch();
        self.wants_vote
            && self.fitness == Fitness::Fit
            && !self.is_retiring()
            && self.is_synchronised()
            && self.is_complete()
            && !epoch.voters.contains(&self.me)
            && !epoch.voters.is_empty()
    }

    fn ask_for_vote(&mut self, world: &mut World<'_>, epoch: &Epoch, out: &mut Vec<Effect>) {
        let network = world.network;
        let votes_of = |zone: &str| {
            epoch
                .voters
                .iter()
                .filter(|voter| network.zone(**voter) == Some(zone))
                .count()
        };
        let is_free = self
            .reconfiguration
            .has_vacancy(epoch, network.is_hidden(self.me));
        // If there is no vacancy, one opens in a minute at the earliest. A zone that has a vote may
        // never get another.
        let is_likely = is_free
            && network
                .zone(self.me)
                .is_none_or(|zone| votes_of(zone) == 0 || epoch.voters.len() < MIN_VOTERS);
        self.seek_at = world.now.instant + if is_likely { SEEKING } else { LOOKING };
        let live: Vec<NodeId> = epoch
            .voters
            .iter()
            .copied()
            .filter(|voter| network.is_live(*voter))
            .collect();
        let mut zones = epoch.voters.iter().filter_map(|voter| network.zone(*voter));
        let may_balance = zones.any(|zone| {
            2 * votes_of(zone) >= epoch.voters.len() && network.zone(self.me) != Some(zone)
        });
        // Otherwise asking is pointless. In a large network very many learners would ask for a
        // vote.
        let may_be_free = is_free || live.len() < epoch.voters.len() || may_balance;
        let any =
            (may_be_free && !live.is_empty()).then(|| live[world.rng.random_range(0..live.len())]);
        if let Some(voter) = any.and(
            self.usher
                .take()
                .filter(|usher| live.contains(usher))
                .or(any),
        ) {
            self.ask(
                voter,
                Ask::Promote(self.ordered.decided()),
                LogPurpose::Promote,
                out,
            );
        }
    }

    /// A learner asks to become a voter. A voter arranges the next epoch.
    pub(super) fn reconfigure(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        let now = world.now.instant;
        let epoch = self.causal.epoch().clone();
        if self.seeks() && self.seek_at <= now {
            self.ask_for_vote(world, &epoch, out);
        }
        if epoch.voters.contains(&self.me)
            && epoch.voters.len() > 1
            && self.resigns(&epoch, world.network)
        {
            self.retires = Some(epoch.number);
        }
        let retires = self.is_retiring();
        if !epoch.voters.contains(&self.me) && !retires {
            return;
        }
        let vacated_after = |node| {
            world
                .network
                .vacated_after(node)
                .filter(|_| node != self.me)
        };
        // One that is about to be expelled still votes, but has no vote to keep.
        let stays =
            |node| node == self.me || world.network.is_live(node) && vacated_after(node).is_none();
        self.reconfiguration
            .observe(&epoch, stays, vacated_after, now);
        if self.seek_at <= now {
            self.seek_at = now
                + if retires || self.reconfiguration.is_wanted() {
                    ASKING
                } else {
                    LOOKING
                };
        }
        if self.is_silent() {
            return;
        }
        let wanted = || {
            self.reconfiguration.wanted_in_zones(
                &epoch,
                self.me,
                |node| world.network.zone(node),
                now,
            )
        };
        let next = if retires {
            Some(epoch.without(self.me))
        } else {
            wanted()
        };
        // A voter that resigns while another one is down would leave the rest without a majority.
        let Some(next) = next.filter(|next| self.sees_majority_of(next, world.network)) else {
            return self.ordered.propose_epoch(None);
        };
        // The last ballot may be that of a node which has resigned with it.
        if !retires
            && self
                .ordered
                .leader()
                .is_some_and(|node| node != self.me && epoch.voters.contains(&node) && stays(node))
        {
            return;
        }
        // It takes seconds to notice that a voter is down, so those that will remain must have
        // answered.
        let loses_live_voter = epoch
            .voters
            .difference(&next.voters)
            .any(|voter| stays(*voter));
        let is_sealed = if loses_live_voter {
            self.reconfiguration.is_sealed_for(&epoch, &next)
        } else {
            self.reconfiguration.is_sealed(&epoch)
        };
        if is_sealed || is_planted(Bug::UnsealedEpoch) {
            self.ordered.propose_epoch(Some(next));
        } else if self.reconfiguration.asks(&epoch, now) {
            self.persist(vec![], Then::Holdings(None, self.holdings()), out);
            for voter in epoch.others(self.me) {
                self.ask(
                    voter,
                    Ask::Seal(epoch.number),
                    LogPurpose::Holdings(epoch.number),
                    out,
                );
            }
        }
    }
}
