//! The Paxos acceptor, here called a voter. It compares ballot numbers to decide whether to promise
//! a ballot (phase 1) and whether to accept a proposed batch (phase 2).

use std::collections::BTreeMap;

use super::{
    Accepted, AfterOrdered, Ballot, Batch, LogChange, Ordered, OrderedEffect, PARTICIPATION, Step,
    TAKEOVER_SLOTS, Vote,
};
use crate::calls::PeerCall;
use crate::log::transaction::Signal;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

impl Ordered {
    /// Handles a leader's step.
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
        let (Step::Start { ballot, .. }
        | Step::Update { ballot, .. }
        | Step::Commit { ballot, .. }
        | Step::Rollback { ballot }) = step;
        if ballot.node != from {
            // A node may speak only for its own ballots.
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
                    (self.followed, self.participates_until) = (None, None);
                }
                out.push(OrderedEffect::Answer(call, Vote::Taken));
            }
        }
    }

    /// What this voter has accepted for that slot and later ones, and does not know to be decided.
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

    fn participate(&mut self, signal: Signal, now: Instant) {
        self.transaction.on_signal(signal, now);
        self.participates_until = Some(now + PARTICIPATION);
    }

    /// Refuses, and names the ballot that this node promised. The answer waits until that promise
    /// is on disk, so that no other node hears of a ballot that this node might forget.
    pub(super) fn refuse(&mut self, call: PeerCall, out: &mut Vec<OrderedEffect>) {
        let vote = Vote::Refused {
            promised: self.promised.unwrap_or(Ballot {
                round: 0,
                node: self.me,
            }),
        };
        match self.disk.back_mut() {
            Some(then) => then.push(AfterOrdered::Answer(call, vote)),
            None => out.push(OrderedEffect::Answer(call, vote)),
        }
    }

    pub(super) fn on_start(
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

    pub(super) fn on_update(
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
        if slot <= self.decided {
            out.push(OrderedEffect::Answer(
                call,
                Vote::Ahead {
                    decided: self.decided,
                },
            ));
            return;
        }
        if slot > self.decided + 1 {
            // A node that proposes for a slot knows all slots before it.
            out.push(OrderedEffect::Behind(ballot.node, slot - 1));
        }
        if slot > self.decided + self.window {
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
        self.decide_committed(now, out);
    }

    /// The batch that this ballot proposed for the slot is decided, and so is everything before it.
    fn on_commit(&mut self, now: Instant, ballot: Ballot, slot: u64, out: &mut Vec<OrderedEffect>) {
        if Some(ballot) >= self.seen {
            self.follow(now, ballot, out);
        }
        self.committed = self.committed.max(Some((ballot, slot)));
        self.decide_committed(now, out);
        if slot > self.decided {
            out.push(OrderedEffect::Behind(ballot.node, slot));
        }
    }

    /// Decides accepted batches that are known to be committed. An Update may arrive after its
    /// Commit. A ballot proposes only one batch for a slot, and it commits a slot only after it
    /// decided all earlier slots or found them decided.
    pub(super) fn decide_committed(&mut self, now: Instant, out: &mut Vec<OrderedEffect>) {
        while let Some((ballot, _)) = self.committed.filter(|(_, last)| *last > self.decided)
            && let Some(accepted) = self.accepted.get(&(self.decided + 1))
            && (accepted.ballot == ballot || is_planted(Bug::CommitOfAnyBatch))
        {
            let batch = accepted.batch.clone();
            // A voter becomes the leader when it is the only one with messages or writes. Old
            // slots that it fetches to catch up do not count.
            self.own_slots += u32::from(
                batch.senders().next().is_some() && (self.has_writes || batch.outcomes().is_none()),
            );
            self.decide(now, self.decided + 1, batch, out);
        }
        if self.own_slots >= TAKEOVER_SLOTS && self.leader.is_none() && self.may_start() {
            self.start(now, out);
        }
    }

    /// Another node leads with a ballot at least as great as any confirmed here.
    pub(super) fn follow(&mut self, now: Instant, ballot: Ballot, out: &mut Vec<OrderedEffect>) {
        if self
            .leader
            .as_ref()
            .is_some_and(|leader| leader.ballot < ballot)
        {
            self.roll_back(now, out);
        }
        self.seen = self.seen.max(Some(ballot));
        if self.participates_until.is_some() {
            self.step = self.step.max(now.since(self.heard));
        }
        if self.followed != Some(ballot) {
            self.followed = Some(ballot);
            self.hand_over_anew(now);
        }
        (self.heard, self.ballot_at) = (now, None);
    }
}
