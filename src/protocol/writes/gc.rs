//! Decides when a node may delete a block that an ordered write has released (proposal 0061).
//!
//! A copy, a completion or a restore takes over the blocks of a live version without a pin. Gossip
//! may bring a node the removal of that version before the version that has taken over, and the
//! node must not delete the bytes then.
//!
//! A node is **settled** while its ordered versions are exactly those of one slot. A later version
//! can then reference a block only with a pin, or by taking it over from a version that is live
//! here.
//!
//! 1. A node is unsettled after its start, while it is incomplete, and when it learns of a slot
//!    outside the log. It settles by passing a barrier that began afterwards.
//! 2. If a block loses a reference or a pin at an unsettled node, its garbage collection is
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
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::time::Instant;
use crate::model::version::Version;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::reconciliation::BUSY;
use crate::sync::records::Records;
use crate::wire::{Answer, Garbage, MAX_COUNTED, Request};

/// Most deferrals that end in one commit.
const MAX_ENDED: usize = 1024;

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

/// Returns whether `record` has an ordered version that `other` lacks.
fn has_extra_ordered_version(record: &Record, other: &Record) -> bool {
    record
        .versions()
        .iter()
        .any(|version| is_ordered(version) && other.version(version.id()).is_none())
}

/// Returns whether `record` belongs to a bucket that is strong at this node. A bucket whose
/// settings cannot be read counts as strong.
fn is_in_strong_bucket(records: &Records<impl Store>, owner: OwnerId, record: &Record) -> bool {
    let Some((bucket, _)) = record.place() else {
        return false;
    };
    match records.record(records.key(BlobId::of_key(owner, bucket, ""))) {
        Ok(settings) => !is_eventual(&settings),
        Err(_) => true,
    }
}

impl GarbageCollector {
    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.is_done || !self.questions.is_empty()).then_some(self.check_at)
    }

    pub(super) fn is_settled(&self, log: &Replica, barriers: &Barriers) -> bool {
        barriers.has_passed_after(self.unsettled_round, log)
    }

    /// Marks this node as unsettled if a change by gossip or by a plain (unordered) write, from
    /// `old` to `new`, reveals a slot that the node has not applied. An unsettled node defers
    /// garbage collection until it has passed a new read barrier.
    pub(super) fn on_change_outside_log(
        &mut self,
        records: &Records<impl Store>,
        barriers: &Barriers,
        blob: BlobId,
        old: &Record,
        new: &Record,
    ) {
        if !blob.is_of_key() || is_planted(Bug::StaysSettled) {
            return;
        }
        let Some(owner) = blob.owner() else {
            return;
        };

        let gains_ordered_version = has_extra_ordered_version(new, old);
        let loses_ordered_version = has_extra_ordered_version(old, new);
        // A plain write in a bucket that is strong here shows that this node lacks the slot which
        // has made the bucket eventual.
        if gains_ordered_version
            || (loses_ordered_version && is_in_strong_bucket(records, owner, old))
        {
            self.unsettled_round = barriers.last_round();
        }
    }

    /// Defers the garbage collection of the blocks whose versions a change from `old` to `new`
    /// removes, because a version that has not arrived yet may have taken them over. Only objects
    /// that have an ordered version need this.
    ///
    /// Call it only while this node is unsettled. A node is settled while its ordered versions are
    /// exactly those of one slot of the log.
    pub(super) fn defer_removed(
        &mut self,
        blob: BlobId,
        old: &Record,
        new: &Record,
        persist: &mut Persist,
    ) {
        let has_ordered_version = old.versions().iter().chain(new.versions()).any(is_ordered);
        if !blob.is_of_key() || !has_ordered_version || is_planted(Bug::CollectedUnsettled) {
            return;
        }
        for version in retention::removed_versions(old, new) {
            for block in version.content.blocks() {
                self.defer(block.hash, persist);
            }
        }
    }

    /// Defers the garbage collection of a block that loses its pin for a write of the object
    /// `blob`, unless the object's record references the block.
    ///
    /// Call it only while this node is unsettled. A node is settled while its ordered versions are
    /// exactly those of one slot of the log.
    pub(super) fn defer_unpinned(
        &mut self,
        records: &Records<impl Store>,
        blob: BlobId,
        hash: ContentHash,
        persist: &mut Persist,
    ) -> Result<(), StoreError> {
        let record = records.record(records.key(blob))?;
        let is_referenced = record.blocks().any(|block| block.hash == hash);
        if blob.is_of_key() && !is_referenced && !is_planted(Bug::UnpinnedUnsettled) {
            self.defer(hash, persist);
        }
        Ok(())
    }

    /// Defers the garbage collection of a block as part of `persist`.
    fn defer(&mut self, hash: ContentHash, persist: &mut Persist) {
        persist.keeping.push((hash, KeepingChange::Defer));
        // The answer to a question that was asked earlier must not end this deferral.
        if let Some(asked) = &mut self.asked {
            asked.remove(&hash);
        }
        self.on_saving(persist.id);
    }

    /// Notes that `persist` begins or ends deferrals.
    pub(super) fn on_saving(&mut self, persist: PersistId) {
        self.saving = Some(persist);
        self.is_done = false;
    }

    /// Schedules a check at once when the last persist that changes deferrals is durable.
    pub(super) fn on_persisted(&mut self, persist: PersistId) {
        if self.saving.is_some_and(|last| last <= persist) {
            self.saving = None;
            self.check_at = Instant(0);
        }
    }

    /// Unsettles this node, which has joined another log. The result of an earlier call will not be
    /// reported.
    pub(super) fn on_joined(&mut self, barriers: &Barriers) {
        self.unsettled_round = barriers.last_round();
        self.asked = None;
    }

    /// Answers the peers' questions, and releases the blocks whose garbage collection was deferred,
    /// once that is safe. Returns whether this node needs to pass a read barrier.
    ///
    /// It is safe when this node is settled: its ordered versions are exactly those of one slot of
    /// the log. A node that stays unsettled asks a peer which of the blocks are garbage.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        barriers: &Barriers,
    ) -> Result<bool, StoreError> {
        let now = cx.now.instant;
        let is_settled = self.is_settled(cx.log, barriers);
        self.answer_questions(cx, barriers)?;

        let is_check_due = self.check_at <= now;
        if is_check_due {
            self.check_at = now + CHECK_INTERVAL;
        }
        // `is_done` means that no deferred block is left. The store can tell that only while no
        // change of the deferrals is on its way to the disk.
        if !self.is_done && self.saving.is_none() {
            if is_settled {
                let hashes = cx.records.store().deferred(None, MAX_ENDED)?;
                self.is_done = hashes.is_empty();
                if !hashes.is_empty() {
                    cx.effects.push(Effect::Collect(hashes));
                }
            } else if is_check_due {
                self.is_done = cx.records.store().deferred(None, 1)?.is_empty();
            }
        }

        if self.is_done || is_settled {
            self.ask_at = None;
            return Ok(!self.questions.is_empty());
        }
        let ask_at = *self.ask_at.get_or_insert(now + ASK_INTERVAL);
        if self.asked.is_none() && ask_at <= now {
            self.ask_peer(cx)?;
        }
        Ok(true)
    }

    /// Asks a random trusted peer which of the next deferred blocks are garbage.
    fn ask_peer(&mut self, cx: &mut Context<'_, impl Store>) -> Result<(), StoreError> {
        self.ask_at = Some(cx.now.instant + ASK_INTERVAL);
        let members = cx.members;
        let peers = members
            .others()
            .map(|(member, _)| member.id)
            .filter(|id| members.is_live(*id) && members.trusts(*id));
        let Some(peer) = peers.choose(cx.rng) else {
            return Ok(());
        };
        let Some(log) = cx.log_id() else {
            return Ok(());
        };

        let hashes = BTreeSet::from_iter(cx.records.store().deferred(self.cursor, MAX_COUNTED)?);
        let is_full_page = hashes.len() == MAX_COUNTED;
        self.cursor = if is_full_page {
            hashes.last().copied()
        } else {
            None
        };
        if hashes.is_empty() {
            return Ok(());
        }

        let question = Garbage {
            log,
            hashes: hashes.clone(),
        };
        if cx.call(peer, Request::Garbage(question), WritePurpose::Garbage) {
            self.asked = Some(hashes);
        }
        Ok(())
    }

    /// Ends the deferrals of the blocks that a peer has found to be garbage. `garbage` is `None` if
    /// the call failed.
    pub(super) fn on_answer(&mut self, cx: &mut Context<'_, impl Store>, garbage: Option<Garbage>) {
        let Some(asked) = self.asked.take() else {
            return;
        };
        let Some(garbage) = garbage else {
            return;
        };
        let hashes: Vec<ContentHash> = asked.intersection(&garbage.hashes).copied().collect();
        if !hashes.is_empty() {
            cx.effects.push(Effect::Collect(hashes));
        }
        // If there are more deferred blocks, the next question follows at once.
        if self.cursor.is_some() {
            self.ask_at = Some(cx.now.instant);
        }
    }

    /// Queues a peer's question about which of its deferred blocks are garbage, or refuses it as
    /// busy.
    pub(super) fn on_question(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        barriers: &Barriers,
        from: NodeId,
        call: PeerCall,
        garbage: Garbage,
    ) {
        let account = cx.members.account(from);
        let has_asked_already = self.questions.iter().any(|other| other.account == account);
        if has_asked_already || self.questions.len() >= MAX_QUESTIONS {
            cx.output(Output::Answer(call, Err(BUSY)));
            return;
        }
        self.questions.push(Question {
            call,
            account,
            garbage,
            round: barriers.last_round(),
            until: cx.now.instant + LONGEST_CALL,
        });
    }

    /// Tells each asking peer which of its blocks no record here references. Refuses the questions
    /// that have timed out or concern another log.
    ///
    /// An answer waits until this node has passed a read barrier that began after the question, and
    /// after the node last learned of a slot that it had not applied.
    fn answer_questions(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        barriers: &Barriers,
    ) -> Result<(), StoreError> {
        for question in std::mem::take(&mut self.questions) {
            let log = question.garbage.log;
            if cx.log_id() != Some(log) || question.until <= cx.now.instant {
                cx.output(Output::Answer(question.call, Err(BUSY)));
                continue;
            }
            let round = question.round.max(self.unsettled_round);
            let may_answer =
                barriers.has_passed_after(round, cx.log) || is_planted(Bug::GarbageWithoutBarrier);
            if !may_answer {
                self.questions.push(question);
                continue;
            }

            let mut hashes = BTreeSet::new();
            for hash in question.garbage.hashes {
                if !cx.records.is_named(hash)? {
                    hashes.insert(hash);
                }
            }
            let answer = Answer::Garbage(Garbage { log, hashes });
            cx.effects.push(Effect::Answer(question.call, answer));
        }
        Ok(())
    }

    /// Refuses all questions, because the node stops.
    pub(super) fn stop(&mut self, out: &mut Outbox) {
        for question in self.questions.drain(..) {
            out.push(Output::Answer(question.call, Err(BUSY)));
        }
    }
}
