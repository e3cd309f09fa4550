//! Merges the answers of a catch-up ([`CatchUp`]), and adopts the floors of its source.
//!
//! A catch-up that makes this node complete uses an answer only if both nodes have the same floors
//! afterwards, and this node's log has passed their slot. So a version that is dropped can come
//! back neither by gossip nor by the log.

use crate::io::Outbox;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::time::Now;
use crate::node::Node;
use crate::node::membership::live_trusted_members;
use crate::node::sync::Via;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::catch_up::CatchUp;
use crate::sync::merge::Belief;
use crate::wire::{Answer, Completeness, Envelope, ItemsAnswer, PartitionsAnswer, RecordsAnswer};

/// Most nodes that are asked for a second opinion in a catch-up. One of them may be incomplete
/// itself.
const MAX_CROSS_CHECKERS: usize = 2;

impl<S: Store> Node<S> {
    /// Picks the nodes that a catch-up asks before it drops a version that `source` lacks. Voters
    /// come first, because they are the likeliest to be complete.
    pub(super) fn cross_checkers_for(&self, source: NodeId) -> Vec<NodeId> {
        if is_planted(Bug::NoCrossCheck) {
            return vec![];
        }
        let voters = &self.log.voters().voters;
        let (mut checkers, learners): (Vec<_>, Vec<_>) = live_trusted_members(&self.membership)
            .filter(|id| *id != source)
            .partition(|id| voters.contains(id));
        checkers.extend(learners);
        checkers.truncate(MAX_CROSS_CHECKERS);
        checkers
    }

    /// Handles an answer in a catch-up. It comes from the source, or from a node that was asked
    /// whether it still has versions that the source lacks.
    pub(super) fn continue_catch_up(
        &mut self,
        now: Now,
        catch_up: &mut CatchUp,
        answer: Envelope<Answer>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let Some(checker) = catch_up.cross_checker() else {
            return self.on_source_answer(now, catch_up, answer, out);
        };
        let Answer::Records(records) = answer.body else {
            catch_up.on_failed(false, now.instant);
            return Ok(());
        };

        // Whether the node has applied every tombstone that this node may have removed, so that its
        // old versions are not deleted ones.
        let is_up_to_floor = self.belief_in(checker, records.complete.as_ref()) == Belief::All;
        if is_up_to_floor && !is_planted(Bug::CrossCheckNotMerged) {
            // The node may have a later version than the one that is about to be dropped. Merging
            // it first keeps the key from being empty in between.
            let entries = records.give.clone();
            self.merge_records(now, checker, entries, Via::CatchUp, Belief::All, out)?;
        }
        catch_up.on_cross_check(&records, is_up_to_floor, &self.records, now.instant);
        Ok(())
    }

    /// Handles an answer of a catch-up's source: the roots of its partitions, a page of its
    /// digests, or records.
    ///
    /// A catch-up that `completes` this node fills a gap in its records. It also takes over the
    /// source's floors, the timestamps up to which tombstones are removed. Any other catch-up only
    /// copies records.
    fn on_source_answer(
        &mut self,
        now: Now,
        catch_up: &mut CatchUp,
        answer: Envelope<Answer>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let (Answer::Partitions(PartitionsAnswer { complete, .. })
        | Answer::Items(ItemsAnswer { complete, .. })
        | Answer::Records(RecordsAnswer { complete, .. })) = &answer.body
        else {
            catch_up.on_failed(false, now.instant);
            return Ok(());
        };
        if !catch_up.on_answer(answer.incarnation, now.instant) {
            return Ok(());
        }

        let adopts_floors = catch_up.completes() && self.membership.trusts(catch_up.source);
        if adopts_floors {
            if !self.adopt_floors(now, catch_up.source, complete.as_ref(), out) {
                // A source in this node's log is asked again, because one of the two nodes only has
                // to reach the other's floor.
                let their_log = complete.as_ref().map(|theirs| theirs.log);
                let our_log = self.log.founding().map(|founding| founding.id);
                let may_retry = catch_up.has_begun() || their_log == our_log;
                catch_up.on_failed(may_retry, now.instant);
                return Ok(());
            }
        } else if catch_up.completes() && self.either_has_floors(complete.as_ref()) {
            // Only a trusted source can say what was deleted below a floor.
            catch_up.on_failed(false, now.instant);
            return Ok(());
        }

        if let Answer::Partitions(roots) = &answer.body {
            catch_up.on_partitions(roots, answer.incarnation, &self.records, now.instant);
        } else if let Answer::Items(items) = &answer.body {
            catch_up.on_items(items, &self.records, now.instant)?;
        } else if let Answer::Records(mut records) = answer.body {
            if !adopts_floors {
                // Floors that this node has not adopted must not make it drop versions.
                records.complete = None;
            }
            self.merge_source_records(now, catch_up, &records, out)?;
        }
        Ok(())
    }

    /// Merges the records that the source of a catch-up has sent, and advances the catch-up.
    fn merge_source_records(
        &mut self,
        now: Now,
        catch_up: &mut CatchUp,
        records: &RecordsAnswer,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        // `belief` says which of the source's versions to accept although their tombstones may have
        // been removed. A node that lacks nothing copies records only in a recovery. It knows
        // better than the source what was deleted, and accepts only those that it may have lost.
        let belief = if self.log.is_complete() {
            Belief::Doubted
        } else {
            Belief::All
        };
        let entries = records.give.clone();
        self.merge_records(now, catch_up.source, entries, Via::CatchUp, belief, out)?;
        catch_up.on_records(records, belief, &self.records, now.instant)
    }

    /// Returns whether this node or the sender of `theirs` has a floor, and so may have removed
    /// tombstones.
    fn either_has_floors(&self, theirs: Option<&Completeness>) -> bool {
        let they_have_floors = theirs.is_some_and(|theirs| !theirs.floors.stamps.is_empty());
        they_have_floors || !self.records.floors().stamps.is_empty()
    }

    /// Replaces this node's floors (the timestamps up to which tombstones are removed) with those
    /// of a catch-up's source.
    ///
    /// Returns `false`, and keeps the floors, if the source may lack versions (`theirs` is `None`),
    /// if it has not applied all tombstones that this node may have removed, or if this node's log
    /// is behind the source's floors.
    fn adopt_floors(
        &mut self,
        now: Now,
        source: NodeId,
        theirs: Option<&Completeness>,
        out: &mut Outbox,
    ) -> bool {
        let Some(theirs) = theirs else {
            return false;
        };
        if !self.is_up_to_floor(theirs) {
            return false;
        }
        if self.log.decided() < theirs.floors.slot {
            // This node's log must pass the slot of the floors first, or it could bring deleted
            // versions back.
            self.with_log(now, out, |replica, world, out| {
                replica.fetch_from(world, source, out)
            });
            return false;
        }
        if !is_planted(Bug::FloorNotAdopted) {
            self.persist_floors(theirs.floors.clone(), out);
        }
        true
    }
}
