//! The Paxos leader (proposer), here called the leader. It runs the leader election (prepare,
//! or Start), proposes batches (accept, or Update), and counts the votes until it has a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{
    Accepted, AfterOrdered, BATCH_BUDGET, Ballot, Batch, COMMIT_DELAY, Entry, LAG_PAUSE, LogChange,
    MAX_BATCH, MAX_ELECTION_TIMEOUT, Ordered, OrderedEffect, Ready, Step, Vote,
};
use crate::log::transaction::Signal;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

/// What a leader waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Phase {
    /// Start is sent. Holds the voters that confirmed.
    Starting(BTreeSet<NodeId>),
    /// A majority confirmed, and no batch is proposed.
    Steady,
    /// Update is sent. `received` holds the voters that have the batch.
    Updating {
        slot: u64,
        batch: Batch,
        received: BTreeSet<NodeId>,
    },
}

#[derive(Debug)]
pub(super) struct Leader {
    pub(super) ballot: Ballot,
    /// The epoch whose voters confirmed or are asked to.
    pub(super) epoch: u64,
    pub(super) phase: Phase,
    /// For each slot, the batch that was reported with the greatest ballot.
    pub(super) reported: BTreeMap<u64, Accepted>,
    /// The last slot that any confirming voter knows to be decided. This node proposes nothing
    /// until it knows that slot too.
    decided: u64,
    /// The last decided slot, until its Commit is sent; and how long the Commit waits for an Update
    /// to go along with.
    pub(super) unannounced: Option<(u64, Instant)>,
    /// The voters that could not vote on the present step yet, and when to ask each again.
    pub(super) lagging: BTreeMap<NodeId, Instant>,
    /// When the present Start or Update was sent.
    asked: Instant,
    /// When to roll back if there is no majority.
    pub(super) until: Instant,
}

impl Ordered {
    /// Handles a voter's answer.
    pub fn on_vote(
        &mut self,
        now: Instant,
        from: NodeId,
        vote: Vote,
        ready: Ready<'_>,
        out: &mut Vec<OrderedEffect>,
    ) {
        match vote {
            Vote::Confirm {
                ballot,
                accepted,
                decided,
            } => {
                if decided > self.decided {
                    out.push(OrderedEffect::Behind(from, decided));
                }
                self.on_confirm(from, ballot, accepted, decided);
                self.proceed(now, ready, out);
            }
            Vote::Received { ballot, slot } => {
                self.on_received(now, from, ballot, slot, ready, out)
            }
            Vote::Refused { promised } => {
                self.seen = self.seen.max(Some(promised));
                if self
                    .leader
                    .as_ref()
                    .is_some_and(|leader| promised > leader.ballot)
                {
                    self.roll_back(now, out);
                }
            }
            Vote::Ahead { decided } if decided > self.decided => {
                out.push(OrderedEffect::Behind(from, decided))
            }
            Vote::Behind => {
                if let Some(leader) = self
                    .leader
                    .as_mut()
                    .filter(|_| self.epoch.voters.contains(&from))
                {
                    leader.lagging.insert(from, now + LAG_PAUSE);
                }
            }
            Vote::Ahead { .. } | Vote::Taken => {}
        }
    }

    /// Repeats the present step to the voters that were behind. Their votes may be needed for a
    /// majority.
    pub(super) fn ask_lagging_again(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        let Some(Leader {
            ballot,
            phase,
            lagging,
            ..
        }) = &mut self.leader
        else {
            return;
        };
        for (voter, _) in lagging.extract_if(.., |_, at| *at <= now) {
            let step = match phase {
                // No other node may hear of a ballot before it is durable here.
                Phase::Starting(confirmed) if confirmed.contains(&self.me) => Step::Start {
                    ballot: *ballot,
                    slot: self.decided + 1,
                },
                Phase::Updating { slot, batch, .. } => Step::Update {
                    ballot: *ballot,
                    slot: *slot,
                    batch: batch.clone(),
                    commit: false,
                },
                Phase::Starting(_) | Phase::Steady => continue,
            };
            out.push(OrderedEffect::Ask(voter, step));
        }
    }

    pub(super) fn on_confirm(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        accepted: BTreeMap<u64, Accepted>,
        decided: u64,
    ) {
        self.on_voted(from, ballot, 0);
        let Some(leader) = self
            .leader
            .as_mut()
            .filter(|leader| leader.ballot == ballot)
        else {
            return;
        };
        let Phase::Starting(confirmed) = &mut leader.phase else {
            return;
        };
        confirmed.insert(from);
        leader.decided = leader.decided.max(decided);
        for (slot, accepted) in accepted {
            let known = leader.reported.get(&slot).map(|known| known.ballot);
            if known.is_none_or(|known| known < accepted.ballot) {
                leader.reported.insert(slot, accepted);
            }
        }
    }

    pub(super) fn on_received(
        &mut self,
        now: Instant,
        from: NodeId,
        ballot: Ballot,
        of: u64,
        ready: Ready<'_>,
        out: &mut Vec<OrderedEffect>,
    ) {
        self.on_voted(from, ballot, of);
        let Some(leader) = self
            .leader
            .as_mut()
            .filter(|leader| leader.ballot == ballot)
        else {
            return;
        };
        let Phase::Updating {
            slot,
            batch,
            received,
        } = &mut leader.phase
        else {
            return;
        };
        if *slot != of {
            return;
        }
        received.insert(from);
        if !self.epoch.is_majority(received) && !is_planted(Bug::VoteTakenForMajority) {
            return;
        }
        let slot = *slot;
        let batch = batch.clone();
        self.step = self.step.max(now.since(leader.asked));
        // Readers and writers at other nodes wait for the Commit of outcomes.
        leader.unannounced = Some((
            slot,
            now + if batch.outcomes().is_some() {
                Duration::ZERO
            } else {
                COMMIT_DELAY
            },
        ));
        if batch.next_epoch(&self.epoch).is_some() {
            // Send the Commit now, so that a voter that loses its vote gets it too.
            self.send_commit(out);
        }
        self.transaction.on_signal(Signal::CommitSent, now);
        self.record(slot, batch, out);
        self.proceed(now, ready, out);
    }

    /// Sends the Commit of the last slot, unless an Update has already carried it.
    ///
    /// A Commit is piggybacked on the next Update, or sent alone if no Update follows within
    /// `COMMIT_DELAY`.
    pub(super) fn send_commit(&mut self, out: &mut Vec<OrderedEffect>) {
        let Some(leader) = &mut self.leader else {
            return;
        };
        let Some((slot, _)) = leader.unannounced.take() else {
            return;
        };
        let ballot = leader.ballot;
        out.extend(
            self.epoch
                .others(self.me)
                .into_iter()
                .map(|voter| OrderedEffect::Ask(voter, Step::Commit { ballot, slot })),
        );
    }

    /// Records a voter's vote, even if it comes late.
    fn on_voted(&mut self, voter: NodeId, ballot: Ballot, slot: u64) {
        if self.epoch.voters.contains(&voter) {
            let voted = self.votes.entry(voter).or_insert((ballot, slot));
            *voted = (*voted).max((ballot, slot));
        }
    }

    /// The founder leads from the beginning, so that the first messages wait for no timeout.
    pub fn begin(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        if self.seen.is_none() && self.is_untouched() && self.may_start() {
            self.start(now, out);
        }
    }

    /// Starts a ballot.
    pub(super) fn start(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        let round = self.seen.max(self.promised).map_or(0, |seen| seen.round) + 1;
        let ballot = Ballot {
            round,
            node: self.me,
        };
        let phase = Phase::Starting(BTreeSet::new());
        let epoch = self.epoch.number;
        let reported = BTreeMap::new();
        let decided = self.decided;
        let lagging = BTreeMap::new();
        let until = now + MAX_ELECTION_TIMEOUT;
        self.leader = Some(Leader {
            ballot,
            epoch,
            phase,
            reported,
            decided,
            unannounced: None,
            lagging,
            asked: now,
            until,
        });
        (self.seen, self.promised, self.followed, self.ballot_at) =
            (Some(ballot), Some(ballot), None, None);
        self.own_slots = 0;
        self.transaction
            .on_signal(Signal::StartTransactionSent, now);
        self.persist(
            LogChange::Promise(ballot),
            AfterOrdered::OwnConfirm(ballot),
            out,
        );
    }

    /// Sends Start, once this node's ballot is durable. If Start were sent earlier, a node that
    /// forgot the ballot in a crash would use it twice.
    pub(super) fn ask_for_ballot(
        &mut self,
        now: Instant,
        ballot: Ballot,
        out: &mut Vec<OrderedEffect>,
    ) {
        if let Some(leader) = self
            .leader
            .as_mut()
            .filter(|leader| leader.ballot == ballot)
        {
            (leader.asked, leader.until) = (now, now + self.silence * 2);
            let slot = self.decided + 1;
            out.extend(
                self.epoch
                    .others(self.me)
                    .into_iter()
                    .map(|voter| OrderedEffect::Ask(voter, Step::Start { ballot, slot })),
            );
        }
    }

    /// Proposes a batch for the next slot, if there is anything to propose. Call this whenever this
    /// node took a message or delivered something.
    ///
    /// A new leader proposes nothing until it has caught up: it must have every decided slot
    /// known to the voters that confirmed its ballot.
    pub fn proceed(&mut self, now: Instant, ready: Ready<'_>, out: &mut Vec<OrderedEffect>) {
        let slot = self.decided + 1;
        let Some(leader) = &mut self.leader else {
            return;
        };
        if matches!(&leader.phase, Phase::Starting(by) if self.epoch.is_majority(by) && leader.decided <= self.decided)
        {
            leader.phase = Phase::Steady;
            self.step = self.step.max(now.since(leader.asked));
        }
        if leader.phase != Phase::Steady {
            return;
        }
        if leader.epoch != self.epoch.number && !is_planted(Bug::StartSkipped) {
            // A new epoch needs a Start from a node that votes in it.
            self.leader = None;
            if self.epoch.voters.contains(&self.me) {
                self.start(now, out);
            }
            return;
        }
        let reported = leader
            .reported
            .get(&slot)
            .map(|accepted| accepted.batch.clone());
        if reported.is_none() && self.has_writes && self.is_turn_of_writes {
            return;
        }
        let batch = reported.unwrap_or_else(|| self.form(ready));
        if batch.entries.is_empty() {
            self.transaction.on_nothing_to_propose(now);
            return;
        }
        self.propose(now, batch, out);
    }

    /// Asks the voters to accept a batch for the next slot.
    pub(super) fn propose(&mut self, now: Instant, batch: Batch, out: &mut Vec<OrderedEffect>) {
        let Some(leader) = &mut self.leader else {
            return;
        };
        let ballot = leader.ballot;
        let slot = self.decided + 1;
        let commit = leader
            .unannounced
            .take()
            .is_some_and(|(unannounced, _)| unannounced + 1 == slot);
        leader.phase = Phase::Updating {
            slot,
            batch: batch.clone(),
            received: BTreeSet::new(),
        };
        (leader.asked, leader.until) = (now, now + self.silence.max(self.step) * 2);
        leader.lagging.clear();
        self.transaction.on_signal(Signal::UpdateRemoteNodes, now);
        let accepted = Accepted {
            ballot,
            batch: batch.clone(),
        };
        self.accepted.insert(slot, accepted.clone());
        self.persist(
            LogChange::Accept(slot, accepted),
            AfterOrdered::OwnReceived(ballot, slot),
            out,
        );
        let update = Step::Update {
            ballot,
            slot,
            batch,
            commit,
        };
        out.extend(
            self.epoch
                .others(self.me)
                .into_iter()
                .map(|voter| OrderedEffect::Ask(voter, update.clone())),
        );
    }

    /// All messages that may be in the next slot, each sender's in their order, and the next epoch
    /// if there is one to propose.
    pub(super) fn form(&self, ready: Ready<'_>) -> Batch {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut ordered = BTreeMap::new();
        for message in self.waiting.values() {
            let last = ordered
                .entry(message.id.sender)
                .or_insert_with(|| self.ordered.get(&message.id.sender).map_or(0, |last| *last));
            if !message.follows(*last) || !ready(&message.frontier) {
                continue;
            }
            bytes += message.length();
            if entries.len() == MAX_BATCH || bytes > BATCH_BUDGET && !entries.is_empty() {
                break;
            }
            *last = message.id.sequence;
            entries.push(Entry::Message(message.clone()));
        }
        entries.extend(self.next_epoch.clone().map(Entry::Epoch));
        Batch::of(entries)
    }

    /// Gives up this node's ballot. Its messages are proposed or handed over again later.
    pub(super) fn roll_back(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        self.send_commit(out);
        let Some(leader) = self.leader.take() else {
            return;
        };
        let ballot = leader.ballot;
        self.transaction.on_signal(Signal::RollbackSent, now);
        // If the ballot is not on disk yet, no other node has heard of it.
        let unheard =
            matches!(&leader.phase, Phase::Starting(confirmed) if !confirmed.contains(&self.me));
        let receivers = self.epoch.others(self.me).into_iter().filter(|_| !unheard);
        out.extend(receivers.map(|voter| OrderedEffect::Ask(voter, Step::Rollback { ballot })));
        self.silence = (self.silence * 2).min(MAX_ELECTION_TIMEOUT);
        (self.heard, self.ballot_at) = (now, None);
        self.hand_over_anew(now);
    }
}
