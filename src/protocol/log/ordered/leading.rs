//! The Paxos proposer, here called the leader. It runs the leader election (prepare, or Start),
//! proposes batches (accept, or Update), and counts the votes until it has a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{
    Accepted, AfterOrdered, BATCH_BUDGET, Ballot, BallotSlot, Batch, COMMIT_DELAY, Entry,
    LAGGING_RETRY_DELAY, LogChange, MAX_BATCH, MAX_ELECTION_TIMEOUT, Ordered, OrderedEffect, Ready,
    Step, Vote,
};
use crate::log::transaction::Signal;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

/// What a leader waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Phase {
    /// Paxos phase 1. Holds the voters that have confirmed the ballot. This node is among them as
    /// soon as the ballot is on its disk.
    Starting(BTreeSet<NodeId>),
    /// A majority has confirmed the ballot, and no batch is proposed.
    Steady,
    /// Paxos phase 2. `received` holds the voters that have accepted the batch.
    Updating {
        slot: u64,
        batch: Batch,
        received: BTreeSet<NodeId>,
    },
}

/// A Commit that waits to be piggybacked on the next Update.
#[derive(Debug, Clone, Copy)]
struct PendingCommit {
    slot: u64,
    /// When to send the Commit alone.
    send_at: Instant,
}

/// The state of a node that has started a ballot.
#[derive(Debug)]
pub(super) struct Leader {
    pub(super) ballot: Ballot,
    /// The epoch whose voters confirmed or are asked to.
    pub(super) epoch: u64,
    pub(super) phase: Phase,
    /// For each slot, the batch that was reported with the highest ballot.
    pub(super) reported: BTreeMap<u64, Accepted>,
    /// The last slot that any confirming voter knows to be decided. This node proposes nothing
    /// until it knows that slot too.
    decided: u64,
    pending_commit: Option<PendingCommit>,
    /// The voters that could not vote on the present step yet, and when to ask each again.
    lagging: BTreeMap<NodeId, Instant>,
    /// When the present Start or Update was sent.
    step_sent_at: Instant,
    /// When to roll back if the present step has no majority.
    pub(super) rollback_at: Instant,
}

impl Leader {
    /// Returns when to call [`Ordered::on_leader_deadline`].
    pub(super) fn deadline(&self) -> Option<Instant> {
        let rollback = (self.phase != Phase::Steady).then_some(self.rollback_at);
        let commit = self.pending_commit.map(|commit| commit.send_at);
        let retry = self.lagging.values().min().copied();
        [rollback, commit, retry].into_iter().flatten().min()
    }

    /// Ends the work on `slot`, which this leader or another one has decided.
    pub(super) fn on_decided(&mut self, slot: u64) {
        self.reported
            .retain(|reported_slot, _| *reported_slot > slot);
        if let Phase::Updating { slot: proposed, .. } = self.phase
            && proposed <= slot
        {
            self.phase = Phase::Steady;
        }
    }
}

impl Ordered {
    /// Handles a voter's answer to one of this node's steps.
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
                self.highest_ballot = self.highest_ballot.max(Some(promised));
                self.yield_to(now, promised, out);
            }
            Vote::Ahead { decided } if decided > self.decided => {
                out.push(OrderedEffect::Behind(from, decided))
            }
            // The voter cannot vote yet, so the step is repeated to it after a pause.
            Vote::Behind => {
                if let Some(leader) = &mut self.leader
                    && self.epoch.voters.contains(&from)
                {
                    leader.lagging.insert(from, now + LAGGING_RETRY_DELAY);
                }
            }
            // Neither tells this node anything new.
            Vote::Ahead { .. } | Vote::Taken => {}
        }
    }

    /// Rolls back this node's own ballot if `ballot` is higher.
    pub(super) fn yield_to(&mut self, now: Instant, ballot: Ballot, out: &mut Vec<OrderedEffect>) {
        if let Some(leader) = &self.leader
            && leader.ballot < ballot
        {
            self.roll_back(now, out);
        }
    }

    /// Handles the leader's expired timers: rolls back a step that has found no majority, sends a
    /// delayed Commit, and asks lagging voters again.
    pub(super) fn on_leader_deadline(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        let Some(leader) = &self.leader else {
            return;
        };
        if leader.phase != Phase::Steady && leader.rollback_at <= now {
            self.roll_back(now, out);
            return;
        }
        if let Some(commit) = leader.pending_commit
            && commit.send_at <= now
        {
            self.send_commit(out);
        }
        self.ask_lagging_again(now, out);
    }

    /// Repeats the present step to the voters that were behind and whose pause is over. Their votes
    /// may be needed for a majority.
    fn ask_lagging_again(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        let Some(leader) = &mut self.leader else {
            return;
        };
        let ballot = leader.ballot;
        for (voter, _) in leader
            .lagging
            .extract_if(.., |_, retry_at| *retry_at <= now)
        {
            let step = match &leader.phase {
                // No other node may hear of a ballot before it is durable here, which is when this
                // node confirms it.
                Phase::Starting(confirmed) if confirmed.contains(&self.me) => Step::Start {
                    ballot,
                    slot: self.decided + 1,
                },
                Phase::Updating { slot, batch, .. } => Step::Update {
                    ballot,
                    slot: *slot,
                    batch: batch.clone(),
                    commit: false,
                },
                Phase::Starting(_) | Phase::Steady => continue,
            };
            out.push(OrderedEffect::Ask(voter, step));
        }
    }

    /// Counts a voter's promise (Paxos phase 1b). `accepted` holds the batches that the voter has
    /// accepted earlier, and `decided` is the last slot that it knows to be decided.
    pub(super) fn on_confirm(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        accepted: BTreeMap<u64, Accepted>,
        decided: u64,
    ) {
        // A promise accepts no batch, so its slot is 0.
        self.record_vote(from, BallotSlot { ballot, slot: 0 });
        let Some(leader) = &mut self.leader else {
            return;
        };
        let Phase::Starting(confirmed) = &mut leader.phase else {
            return;
        };
        if leader.ballot != ballot {
            return;
        }

        confirmed.insert(from);
        leader.decided = leader.decided.max(decided);
        // For each slot, the leader must propose the reported batch with the highest ballot.
        for (slot, report) in accepted {
            let best_so_far = leader.reported.get(&slot);
            if best_so_far.is_none_or(|best| best.ballot < report.ballot) {
                leader.reported.insert(slot, report);
            }
        }
    }

    /// Counts a voter's acceptance of the batch for `slot` (Paxos phase 2b). With a majority,
    /// decides the slot and proposes the next one.
    pub(super) fn on_received(
        &mut self,
        now: Instant,
        from: NodeId,
        ballot: Ballot,
        slot: u64,
        ready: Ready<'_>,
        out: &mut Vec<OrderedEffect>,
    ) {
        self.record_vote(from, BallotSlot { ballot, slot });
        let Some(leader) = &mut self.leader else {
            return;
        };
        let Phase::Updating {
            slot: proposed_slot,
            batch,
            received,
        } = &mut leader.phase
        else {
            return;
        };
        if leader.ballot != ballot || *proposed_slot != slot {
            return;
        }

        received.insert(from);
        if !self.epoch.is_majority(received) && !is_planted(Bug::VoteTakenForMajority) {
            return;
        }

        let batch = batch.clone();
        self.longest_step = self.longest_step.max(now.since(leader.step_sent_at));
        // Readers and writers at other nodes wait for the Commit of outcomes.
        let delay = if batch.outcomes().is_some() {
            Duration::ZERO
        } else {
            COMMIT_DELAY
        };
        leader.pending_commit = Some(PendingCommit {
            slot,
            send_at: now + delay,
        });
        if batch.next_epoch(&self.epoch).is_some() {
            // Send the Commit now, so that a voter that loses its vote gets it too.
            self.send_commit(out);
        }
        self.transaction.on_signal(Signal::CommitSent, now);
        self.record_decision(slot, batch, out);
        self.proceed(now, ready, out);
    }

    /// Sends the Commit of the last slot, unless an Update has already carried it.
    ///
    /// A Commit is piggybacked on the next Update, or sent alone if no Update follows within
    /// `COMMIT_DELAY`.
    fn send_commit(&mut self, out: &mut Vec<OrderedEffect>) {
        if let Some(leader) = &mut self.leader
            && let Some(PendingCommit { slot, .. }) = leader.pending_commit.take()
        {
            let ballot = leader.ballot;
            self.send_to_voters(&Step::Commit { ballot, slot }, out);
        }
    }

    /// Sends `step` to all other voters.
    fn send_to_voters(&self, step: &Step, out: &mut Vec<OrderedEffect>) {
        for voter in self.epoch.others(self.me) {
            out.push(OrderedEffect::Ask(voter, step.clone()));
        }
    }

    /// Remembers the highest vote of `voter`, even one that comes too late to count. After a
    /// restart, the voter compares it with its own disk.
    fn record_vote(&mut self, voter: NodeId, vote: BallotSlot) {
        if self.epoch.voters.contains(&voter) {
            let highest = self.votes.entry(voter).or_insert(vote);
            *highest = vote.max(*highest);
        }
    }

    /// Starts the first ballot of a new log, if no node has started one. The founder calls this, so
    /// that the first messages need not wait for an election timeout.
    pub fn begin(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        if self.highest_ballot.is_none() && self.is_untouched() && self.may_start_ballot() {
            self.start_ballot(now, out);
        }
    }

    /// Starts a ballot that is higher than all known ones. Start is sent when the ballot is on
    /// disk.
    pub(super) fn start_ballot(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        let highest_known = self.highest_ballot.max(self.promised);
        let ballot = Ballot {
            round: highest_known.map_or(0, |ballot| ballot.round) + 1,
            node: self.me,
        };
        self.leader = Some(Leader {
            ballot,
            epoch: self.epoch.number,
            phase: Phase::Starting(BTreeSet::new()),
            reported: BTreeMap::new(),
            decided: self.decided,
            pending_commit: None,
            lagging: BTreeMap::new(),
            step_sent_at: now,
            rollback_at: now + MAX_ELECTION_TIMEOUT,
        });

        self.highest_ballot = Some(ballot);
        self.promised = Some(ballot);
        self.followed = None;
        self.election_at = None;
        self.own_slots = 0;
        self.transaction
            .on_signal(Signal::StartTransactionSent, now);
        self.persist(
            LogChange::Promise(ballot),
            AfterOrdered::OwnConfirm(ballot),
            out,
        );
    }

    /// Sends Start (Paxos phase 1a) for a ballot that has become durable, unless this node has
    /// abandoned the ballot. If Start were sent earlier, a node that forgot the ballot in a crash
    /// would use it twice.
    pub(super) fn send_start(
        &mut self,
        now: Instant,
        ballot: Ballot,
        out: &mut Vec<OrderedEffect>,
    ) {
        if let Some(leader) = &mut self.leader
            && leader.ballot == ballot
        {
            leader.step_sent_at = now;
            leader.rollback_at = now + self.election_timeout * 2;
            let slot = self.decided + 1;
            self.send_to_voters(&Step::Start { ballot, slot }, out);
        }
    }

    /// Proposes a batch for the next slot, if this node leads and has anything to propose. Call
    /// this whenever this node has received a message or delivered something.
    pub fn proceed(&mut self, now: Instant, ready: Ready<'_>, out: &mut Vec<OrderedEffect>) {
        let Some(leader) = &mut self.leader else {
            return;
        };
        // The election is won when a majority has confirmed, and this node has every decided slot
        // that those voters know.
        if let Phase::Starting(confirmed) = &leader.phase
            && self.epoch.is_majority(confirmed)
            && leader.decided <= self.decided
        {
            leader.phase = Phase::Steady;
            self.longest_step = self.longest_step.max(now.since(leader.step_sent_at));
        }
        if leader.phase != Phase::Steady {
            return;
        }

        if leader.epoch != self.epoch.number && !is_planted(Bug::StartSkipped) {
            // A new epoch needs a Start from a node that votes in it.
            self.leader = None;
            if self.epoch.voters.contains(&self.me) {
                self.start_ballot(now, out);
            }
            return;
        }

        let batch = match leader.reported.get(&(self.decided + 1)) {
            // A batch that a voter has accepted may already be decided, so it must be proposed
            // again.
            Some(reported) => reported.batch.clone(),
            // Leave the slot open for the caller's outcomes.
            None if self.has_writes && self.is_turn_of_writes => return,
            None => self.build_batch(ready),
        };
        if batch.entries.is_empty() {
            self.transaction.on_nothing_to_propose(now);
        } else {
            self.propose(now, batch, out);
        }
    }

    /// Asks the voters to accept `batch` for the next slot (Paxos phase 2a).
    pub(super) fn propose(&mut self, now: Instant, batch: Batch, out: &mut Vec<OrderedEffect>) {
        let Some(leader) = &mut self.leader else {
            return;
        };
        let ballot = leader.ballot;
        let slot = self.decided + 1;
        // The Update carries the Commit of the previous slot, if that has not been sent yet.
        let pending_commit = leader.pending_commit.take();
        let commit = pending_commit.is_some_and(|pending| pending.slot + 1 == slot);

        leader.phase = Phase::Updating {
            slot,
            batch: batch.clone(),
            received: BTreeSet::new(),
        };
        leader.step_sent_at = now;
        leader.rollback_at = now + self.election_timeout.max(self.longest_step) * 2;
        leader.lagging.clear();
        self.transaction.on_signal(Signal::UpdateRemoteNodes, now);

        // The leader is a voter too, and accepts its own proposal.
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
        self.send_to_voters(&update, out);
    }

    /// Builds the batch for the next slot from the waiting messages that are next in their sender's
    /// sequence and whose dependencies are delivered. The next epoch follows them, if there is one
    /// to propose.
    fn build_batch(&self, ready: Ready<'_>) -> Batch {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut last_by_sender = BTreeMap::new();
        for message in self.waiting.values() {
            let sender = message.id.sender;
            let last = last_by_sender
                .entry(sender)
                .or_insert_with(|| self.last_ordered(sender));
            if !message.follows(*last) || !ready(&message.frontier) {
                continue;
            }
            bytes += message.length();
            // The first message always fits.
            let is_too_large = bytes > BATCH_BUDGET && !entries.is_empty();
            if entries.len() == MAX_BATCH || is_too_large {
                break;
            }
            *last = message.id.sequence;
            entries.push(Entry::Message(message.clone()));
        }

        if let Some(next_epoch) = &self.next_epoch {
            entries.push(Entry::Epoch(next_epoch.clone()));
        }
        Batch::of(entries)
    }

    /// Abandons this node's ballot, if it has one, and doubles the election timeout. The waiting
    /// messages are proposed or handed over again later.
    pub(super) fn roll_back(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        self.send_commit(out);
        let Some(leader) = self.leader.take() else {
            return;
        };
        self.transaction.on_signal(Signal::RollbackSent, now);

        // Other nodes hear of a ballot only after this node has written and confirmed it.
        let is_announced = match &leader.phase {
            Phase::Starting(confirmed) => confirmed.contains(&self.me),
            Phase::Steady | Phase::Updating { .. } => true,
        };
        if is_announced {
            let ballot = leader.ballot;
            self.send_to_voters(&Step::Rollback { ballot }, out);
        }

        self.election_timeout = (self.election_timeout * 2).min(MAX_ELECTION_TIMEOUT);
        self.last_heard = now;
        self.election_at = None;
        self.hand_over_again(now);
    }
}
