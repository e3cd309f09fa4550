//! Decides when a node may collect a block that an ordered write has released (proposal 0061).
//!
//! A copy, a completion or a restore takes over the blocks of a live version without a pin. Gossip
//! may bring a node the removal of that version before the version that has taken over, and the
//! node must not delete the bytes then.
//!
//! A node is **settled** while its ordered versions are exactly those of one slot. A later version
//! can then name a block only with a pin, or by taking it over from a version that is live here.
//!
//! 1. A node is unsettled after its start, while it is incomplete, and when it learns of a slot
//!    outside the log. It settles by passing a barrier that began afterwards.
//! 2. If a block loses a claim or a pin at an unsettled node, its garbage collection is
//!    **deferred**, also across a restart.
//! 3. A settled node ends all deferrals.
//! 4. A node may be unable to settle, for example because its disk is too full to apply the log. So
//!    it also asks its peers. A peer answers when it is settled by a barrier that began after the
//!    question.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::seq::IteratorRandom;

use super::barrier::Barriers;
use super::consistency::is_eventual;
use super::{Context, Effect, WritePurpose};
use crate::calls::{PeerCall, PersistId};
use crate::io::{Outbox, Output, Persist};
use crate::log::replica::Replica;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::layout::retention::{self, KeepingChange};
use crate::model::record::Record;
use crate::model::time::Instant;
use crate::model::version::Version;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::reconciliation::BUSY;
use crate::sync::records::Records;
use crate::wire::{Answer, Garbage, MAX_COUNTED, Request};

/// Most deferrals that end in one commit.
const MAX_COLLECTED: usize = 1024;

/// How often a node that waits looks at its state.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a node tries to settle before it asks a peer, and how long it pauses after asking about
/// all its blocks.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a peer's question waits for the barrier. The peer gives up after
/// [`crate::wire::SMALL_CALL`].
const LONGEST_CALL: Duration = Duration::from_secs(2);

/// Most questions that wait. A node, or all nodes of a guest, may have one of them.
const MAX_QUESTIONS: usize = 16;

/// A GUID, and its record before and after a change.
pub(crate) type Transition<'a> = (BlobId, &'a Record, &'a Record);

/// A peer's question that waits until this node is settled.
#[derive(Debug)]
struct Question {
    call: PeerCall,
    account: NodeId,
    garbage: Garbage,
    /// The last round of barriers that had begun when it came.
    round: u64,
    until: Instant,
}

/// Whether this node is settled, and what waits for that.
#[derive(Debug, Default)]
pub(super) struct GarbageCollector {
    /// The last round of barriers that had begun when this node was last unsettled.
    unsettled_round: u64,
    /// Whether the store is known to have no deferrals, and to get none from the persists under
    /// way.
    is_done: bool,
    /// The last persist that begins or ends deferrals, until it is durable.
    saving: Option<PersistId>,
    check_at: Instant,
    /// When to ask a peer; `None` until this node has found itself unsettled.
    ask_at: Option<Instant>,
    /// The blocks of the question under way, without those that were deferred again since.
    asked: Option<BTreeSet<ContentHash>>,
    /// The next question is about the blocks after this one.
    cursor: Option<ContentHash>,
    questions: Vec<Question>,
}

fn is_ordered(version: &Version) -> bool {
    version.writer.is_log()
}

impl GarbageCollector {
    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.is_done || !self.questions.is_empty()).then_some(self.check_at)
    }

    pub(super) fn is_settled(&self, log: &Replica, barriers: &Barriers) -> bool {
        barriers.has_passed_after(self.unsettled_round, log)
    }

    /// A record changes by gossip or by a plain write.
    pub(super) fn on_change_outside_log(
        &mut self,
        records: &Records<impl Store>,
        barriers: &Barriers,
        (blob, old, new): Transition<'_>,
    ) {
        let Some(owner) = blob
            .owner()
            .filter(|_| blob.is_of_key() && !is_planted(Bug::StaysSettled))
        else {
            return;
        };
        let has_further = |one: &Record, other: &Record| {
            one.versions()
                .iter()
                .any(|held| is_ordered(held) && other.version(held.id()).is_none())
        };
        // A plain write in a bucket that is strong here shows that this node lacks the slot which
        // has made it eventual.
        let is_strong = |(bucket, _)| {
            !records
                .record(records.key(BlobId::of_key(owner, bucket, "")))
                .is_ok_and(|its| is_eventual(&its))
        };
        if has_further(new, old) || has_further(old, new) && old.place().is_some_and(is_strong) {
            self.unsettled_round = barriers.begun();
        }
    }

    /// A record changes in that persist, while this node is unsettled.
    pub(super) fn defer_removed(
        &mut self,
        (blob, old, new): Transition<'_>,
        persist: &mut Persist,
    ) {
        if blob.is_of_key()
            && old.versions().iter().chain(new.versions()).any(is_ordered)
            && !is_planted(Bug::CollectedUnsettled)
        {
            retention::removed_versions(old, new)
                .flat_map(|version| version.content.blocks())
                .for_each(|block| self.defer(block.hash, persist));
        }
    }

    /// The pin of a request for that blob ends in that persist, while this node is unsettled.
    pub(super) fn defer_unpinned(
        &mut self,
        records: &Records<impl Store>,
        (blob, hash): (BlobId, ContentHash),
        persist: &mut Persist,
    ) -> Result<(), StoreError> {
        let is_claimed = records
            .record(records.key(blob))?
            .blocks()
            .any(|block| block.hash == hash);
        if blob.is_of_key() && !is_claimed && !is_planted(Bug::UnpinnedUnsettled) {
            self.defer(hash, persist);
        }
        Ok(())
    }

    fn defer(&mut self, hash: ContentHash, persist: &mut Persist) {
        persist.keeping.push((hash, KeepingChange::Defer));
        self.asked
            .iter_mut()
            .for_each(|asked| _ = asked.remove(&hash));
        self.on_saving(persist.id);
    }

    /// That persist begins or ends deferrals.
    pub(super) fn on_saving(&mut self, persist: PersistId) {
        (self.saving, self.is_done) = (Some(persist), false);
    }

    pub(super) fn on_persisted(&mut self, persist: PersistId) {
        if self.saving.take_if(|last| *last <= persist).is_some() {
            self.check_at = Instant(0);
        }
    }

    /// This node belongs to another log now. The result of an earlier call will not be reported.
    pub(super) fn on_joined(&mut self, barriers: &Barriers) {
        (self.unsettled_round, self.asked) = (barriers.begun(), None);
    }

    /// Answers the peers and ends the deferrals if this node is settled. Returns whether it needs a
    /// barrier.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        barriers: &Barriers,
    ) -> Result<bool, StoreError> {
        let now = cx.now.instant;
        let is_settled = self.is_settled(cx.log, barriers);
        self.answer_questions(cx, barriers)?;
        let is_due = self.check_at <= now;
        if is_due {
            self.check_at = now + CHECK_INTERVAL;
        }
        if !self.is_done && self.saving.is_none() && (is_due || is_settled) {
            let page = cx
                .records
                .store()
                .deferred(None, if is_settled { MAX_COLLECTED } else { 1 })?;
            self.is_done = page.is_empty();
            cx.effects
                .extend((is_settled && !self.is_done).then_some(Effect::Collect(page)));
        }
        let is_blocked = !self.is_done && !is_settled;
        self.ask_at = is_blocked.then(|| self.ask_at.unwrap_or(now + ASK_INTERVAL));
        if self.asked.is_none() && self.ask_at.is_some_and(|at| at <= now) {
            self.ask_peer(cx)?;
        }
        Ok(is_blocked || !self.questions.is_empty())
    }

    /// Asks a trusted peer about the next deferred blocks.
    fn ask_peer(&mut self, cx: &mut Context<'_, impl Store>) -> Result<(), StoreError> {
        self.ask_at = Some(cx.now.instant + ASK_INTERVAL);
        let members = cx.members;
        let peers = members
            .others()
            .map(|(member, _)| member.id)
            .filter(|id| members.is_live(*id) && members.trusts(*id));
        let Some((log, peer)) = cx.log_id().zip(peers.choose(cx.rng)) else {
            return Ok(());
        };
        let hashes = BTreeSet::from_iter(cx.records.store().deferred(self.cursor, MAX_COUNTED)?);
        self.cursor = hashes
            .last()
            .copied()
            .filter(|_| hashes.len() == MAX_COUNTED);
        if !hashes.is_empty()
            && cx.call(
                peer,
                Request::Garbage(Garbage {
                    log,
                    hashes: hashes.clone(),
                }),
                WritePurpose::Garbage,
            )
        {
            self.asked = Some(hashes);
        }
        Ok(())
    }

    /// The call to a peer has ended; `garbage` is `None` if it failed.
    pub(super) fn on_answer(&mut self, cx: &mut Context<'_, impl Store>, garbage: Option<Garbage>) {
        let Some((asked, garbage)) = self.asked.take().zip(garbage) else {
            return;
        };
        let hashes = Vec::from_iter(asked.intersection(&garbage.hashes).copied());
        cx.effects
            .extend((!hashes.is_empty()).then_some(Effect::Collect(hashes)));
        if self.cursor.is_some() {
            self.ask_at = Some(cx.now.instant);
        }
    }

    /// A peer asks which of its deferred blocks are garbage.
    pub(super) fn on_question(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        barriers: &Barriers,
        (from, call): (NodeId, PeerCall),
        garbage: Garbage,
    ) {
        let account = cx.members.account(from);
        if self.questions.len() >= MAX_QUESTIONS
            || self
                .questions
                .iter()
                .any(|question| question.account == account)
        {
            return cx.output(Output::Answer(call, Err(BUSY)));
        }
        self.questions.push(Question {
            call,
            account,
            garbage,
            round: barriers.begun(),
            until: cx.now.instant + LONGEST_CALL,
        });
    }

    fn answer_questions(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        barriers: &Barriers,
    ) -> Result<(), StoreError> {
        for mut question in std::mem::take(&mut self.questions) {
            if cx.log_id() != Some(question.garbage.log) || question.until <= cx.now.instant {
                cx.output(Output::Answer(question.call, Err(BUSY)));
            } else if barriers.has_passed_after(question.round.max(self.unsettled_round), cx.log)
                || is_planted(Bug::GarbageWithoutBarrier)
            {
                for hash in std::mem::take(&mut question.garbage.hashes) {
                    question
                        .garbage
                        .hashes
                        .extend((!cx.records.is_named(hash)?).then_some(hash));
                }
                cx.effects.push(Effect::Answer(
                    question.call,
                    Answer::Garbage(question.garbage),
                ));
            } else {
                self.questions.push(question);
            }
        }
        Ok(())
    }

    pub(super) fn stop(&mut self, out: &mut Outbox) {
        out.extend(
            self.questions
                .drain(..)
                .map(|question| Output::Answer(question.call, Err(BUSY))),
        );
    }
}
