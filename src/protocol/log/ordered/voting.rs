//! The Paxos acceptor, here called a voter. It compares ballot numbers to decide whether to promise
//! a ballot (phase 1) and whether to accept a proposed batch (phase 2).

use std::collections::BTreeMap;

use super::{
    Accepted, AfterOrdered, Ballot, BallotSlot, Batch, LogChange, Ordered, OrderedEffect,
    PARTICIPATION_TIMEOUT, Step, TAKEOVER_SLOTS, Vote,
};
use crate::calls::PeerCall;
use crate::log::transaction::Signal;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

impl Ordered {
    /// Handles a leader's step (a Paxos request), and answers `call` with a vote.
    ///
    /// A voter's answers depend only on ballot numbers, never on its other activities, such as
    /// catching up.
    pub fn on_step(
        &mut self,
        now: Instant,
        from: NodeId,
        call: PeerCall,
        step: Step,
        out: &mut Vec<OrderedEffect>,
    ) {
        let ballot = step.ballot();
        if ballot.node != from {
            // A node may send steps only for its own ballots.
            return self.refuse(call, out);
        }
        match step {
            Step::Start { slot, .. } => self.on_start(now, call, ballot, slot, out),
            Step::Update {
                slot,
                batch,
                commit,
                ..
            } => {
                if commit {
                    // The Update carries the Commit of the previous slot.
                    self.on_commit(now, ballot, slot.saturating_sub(1), out);
                }
                self.on_update(now, call, ballot, slot, batch, out);
            }
            Step::Commit { slot, .. } => {
                self.on_commit(now, ballot, slot, out);
                out.push(OrderedEffect::Answer(call, Vote::Taken));
            }
            Step::Rollback { .. } => {
                if self.followed == Some(ballot) {
                    self.transaction.on_signal(Signal::RollbackReceived, now);
                    self.followed = None;
                    self.participates_until = None;
                }
                out.push(OrderedEffect::Answer(call, Vote::Taken));
            }
        }
    }

    /// Returns the batches that this voter has accepted for `slot` and later slots, and does not
    /// know to be decided.
    pub(super) fn accepted_from(&self, slot: u64) -> BTreeMap<u64, Accepted> {
        let from = if is_planted(Bug::AcceptedForgotten) {
            u64::MAX
        } else {
            slot.max(self.decided + 1)
        };
        self.accepted
            .range(from..)
            .map(|(slot, accepted)| (*slot, accepted.clone()))
            .collect()
    }

    /// Shows in the status that this node takes part in another node's transaction.
    fn participate(&mut self, signal: Signal, now: Instant) {
        self.transaction.on_signal(signal, now);
        self.participates_until = Some(now + PARTICIPATION_TIMEOUT);
    }

    /// Refuses a step, and reports the ballot that this node has promised.
    ///
    /// The answer waits for the disk writes in flight, which may include that promise. So no other
    /// node hears of a ballot that this node might forget.
    fn refuse(&mut self, call: PeerCall, out: &mut Vec<OrderedEffect>) {
        let lowest_ballot = Ballot {
            round: 0,
            node: self.me,
        };
        let vote = Vote::Refused {
            promised: self.promised.unwrap_or(lowest_ballot),
        };
        match self.persists.back_mut() {
            Some(after_last_write) => after_last_write.push(AfterOrdered::Answer(call, vote)),
            None => out.push(OrderedEffect::Answer(call, vote)),
        }
    }

    /// Handles Start (Paxos prepare): promises `ballot` unless a higher one is promised. The answer
    /// is sent when the promise is on disk, and lists the batches accepted from `slot` on.
    fn on_start(
        &mut self,
        now: Instant,
        call: PeerCall,
        ballot: Ballot,
        slot: u64,
        out: &mut Vec<OrderedEffect>,
    ) {
        if self.promised.is_some_and(|promised| promised > ballot) {
            return self.refuse(call, out);
        }
        self.follow(now, ballot, out);
        self.participate(Signal::StartTransactionReceived, now);
        let vote = Vote::Confirm {
            ballot,
            accepted: self.accepted_from(slot),
            decided: self.decided,
        };
        self.promised = Some(ballot);
        self.persist(
            LogChange::Promise(ballot),
            AfterOrdered::Answer(call, vote),
            out,
        );
    }

    /// Handles Update (Paxos accept): accepts `batch` for `slot`, unless a higher ballot is
    /// promised or the slot is already decided or too far ahead. An acceptance is answered when it
    /// is on disk.
    fn on_update(
        &mut self,
        now: Instant,
        call: PeerCall,
        ballot: Ballot,
        slot: u64,
        batch: Batch,
        out: &mut Vec<OrderedEffect>,
    ) {
        if self.promised.is_some_and(|promised| promised > ballot) {
            return self.refuse(call, out);
        }
        self.follow(now, ballot, out);

        let decided = self.decided;
        if slot <= decided {
            out.push(OrderedEffect::Answer(call, Vote::Ahead { decided }));
            return;
        }
        if slot > decided + 1 {
            // A node that proposes for a slot knows all slots before it.
            out.push(OrderedEffect::Behind(ballot.node, slot - 1));
        }
        if slot > decided + self.window {
            out.push(OrderedEffect::Answer(call, Vote::Behind));
            return;
        }

        self.participate(Signal::UpdateReceived, now);
        let accepted = Accepted { ballot, batch };
        self.promised = Some(ballot);
        self.accepted.insert(slot, accepted.clone());
        self.persist(
            LogChange::Accept(slot, accepted),
            AfterOrdered::Answer(call, Vote::Received { ballot, slot }),
            out,
        );
        // The slot's Commit may have overtaken this Update.
        self.decide_committed(now, out);
    }

    /// Handles Commit: the batch that `ballot` proposed for `slot` is decided, and so are all
    /// earlier slots. Slots whose batches this node lacks are fetched from the leader.
    fn on_commit(&mut self, now: Instant, ballot: Ballot, slot: u64, out: &mut Vec<OrderedEffect>) {
        if self.highest_ballot.is_none_or(|highest| ballot >= highest) {
            self.follow(now, ballot, out);
        }
        self.committed = self.committed.max(Some(BallotSlot { ballot, slot }));
        self.decide_committed(now, out);
        if slot > self.decided {
            out.push(OrderedEffect::Behind(ballot.node, slot));
        }
    }

    /// Decides the accepted batches that are known to be committed.
    ///
    /// Then takes over as leader if the last `TAKEOVER_SLOTS` slots served only this node's own
    /// clients, which saves forwarding their requests. Slots fetched during catch-up do not count.
    pub(super) fn decide_committed(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        while let Some(batch) = self.next_committed_batch() {
            let has_clients = batch.senders().next().is_some();
            let could_have_proposed = self.has_writes || batch.outcomes().is_none();
            if has_clients && could_have_proposed {
                // Count the slot as this node's own for now. `learn_decision` resets the count if
                // the slot has served a client of another node.
                self.own_slots += 1;
            }
            self.learn_decision(now, self.decided + 1, batch, out);
        }

        if self.own_slots >= TAKEOVER_SLOTS && self.leader.is_none() && self.may_start_ballot() {
            self.start_ballot(now, out);
        }
    }

    /// Returns the batch that this node has accepted for the next slot, if a Commit covers it.
    ///
    /// A Commit covers the batches of its own ballot up to its slot: a ballot proposes only one
    /// batch for a slot, and commits a slot only when all earlier slots are decided.
    fn next_committed_batch(&self) -> Option<Batch> {
        let next_slot = self.decided + 1;
        let commit = self.committed?;
        let accepted = self.accepted.get(&next_slot)?;
        let is_same_ballot = accepted.ballot == commit.ballot || is_planted(Bug::CommitOfAnyBatch);
        (is_same_ballot && next_slot <= commit.slot).then(|| accepted.batch.clone())
    }

    /// Follows the leader of `ballot`, which is at least as high as any ballot promised here, and
    /// restarts the election timer.
    fn follow(&mut self, now: Instant, ballot: Ballot, out: &mut Vec<OrderedEffect>) {
        self.yield_to(now, ballot, out);
        self.highest_ballot = self.highest_ballot.max(Some(ballot));
        // Within a transaction, the time since the leader's previous step shows how slow it is.
        if self.participates_until.is_some() {
            self.longest_step = self.longest_step.max(now.since(self.last_heard));
        }
        if self.followed != Some(ballot) {
            self.followed = Some(ballot);
            self.hand_over_again(now);
        }
        self.last_heard = now;
        // Only this node can propose its epoch, so a busy leader must not put that off for ever.
        if self.next_epoch.is_none() {
            self.election_at = None;
        }
    }
}
