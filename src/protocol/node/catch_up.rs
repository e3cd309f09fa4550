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
use crate::node::sync::Via;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::catch_up::CatchUp;
use crate::sync::merge::Belief;
use crate::wire::{Answer, Completeness, Envelope, ItemsAnswer, PartitionsAnswer, RecordsAnswer};

/// Most witnesses of a catch-up. One of them may be incomplete itself.
const MAX_CROSS_CHECKERS: usize = 2;

impl<S: Store> Node<S> {
    /// The live trusted nodes that are asked about what `source` lacks. A voter is the likeliest to
    /// be complete.
    pub(super) fn cross_checkers_for(&self, source: NodeId) -> Vec<NodeId> {
        let others = self
            .membership
            .others()
            .map(|(member, _)| member.id)
            .filter(|id| *id != source && !is_planted(Bug::NoWitness));
        let mut witnesses = Vec::from_iter(
            others.filter(|id| self.membership.is_live(*id) && self.membership.trusts(*id)),
        );
        witnesses.sort_by_key(|id| !self.log.voters().voters.contains(id));
        witnesses.truncate(MAX_CROSS_CHECKERS);
        witnesses
    }

    /// Takes an answer of the source, or of a witness.
    pub(super) fn continue_catch_up(
        &mut self,
        now: Now,
        catch_up: &mut CatchUp,
        answer: Envelope<Answer>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if let (Some(witness), Answer::Records(records)) = (catch_up.witness(), &answer.body) {
            let is_up_to_floor = self.belief_in(witness, records.complete.as_ref()) == Belief::All;
            if is_up_to_floor && !is_planted(Bug::WitnessNotMerged) {
                // A later version takes the place of the one that the source lacks, so the key is
                // never empty.
                self.merge_records(
                    now,
                    witness,
                    records.give.clone(),
                    Via::CatchUp,
                    Belief::All,
                    out,
                )?;
            }
            catch_up.on_witness(records, is_up_to_floor, &self.records, now.instant);
            return Ok(());
        }
        let (
            None,
            Answer::Partitions(PartitionsAnswer { complete, .. })
            | Answer::Items(ItemsAnswer { complete, .. })
            | Answer::Records(RecordsAnswer { complete, .. }),
        ) = (catch_up.witness(), &answer.body)
        else {
            catch_up.on_failed(false, now.instant);
            return Ok(());
        };
        if !catch_up.on_answer(answer.incarnation, now.instant) {
            return Ok(());
        }
        let adopts_floors = catch_up.completes() && self.membership.trusts(catch_up.source);
        let has_floors = complete
            .iter()
            .map(|theirs| &theirs.floors)
            .chain([self.records.floors()])
            .any(|floors| !floors.stamps.is_empty());
        if catch_up.completes() && !adopts_floors && has_floors {
            // Only a trusted node can say what was deleted.
            catch_up.on_failed(false, now.instant);
        } else if adopts_floors
            && !complete
                .as_ref()
                .is_some_and(|theirs| self.adopt_floors(now, catch_up.source, theirs, out))
        {
            let is_of_this_log = complete.as_ref().map(|theirs| theirs.log)
                == self.log.founding().map(|founding| founding.id);
            catch_up.on_failed(catch_up.has_begun() || is_of_this_log, now.instant);
        } else if let Answer::Partitions(roots) = &answer.body {
            catch_up.on_partitions(roots, answer.incarnation, &self.records, now.instant);
        } else if let Answer::Items(items) = &answer.body {
            catch_up.on_items(items, &self.records, now.instant)?;
        } else if let Answer::Records(mut records) = answer.body {
            // In a recovery, a complete node knows better than the survivor what is deleted.
            let belief = if self.log.is_complete() {
                Belief::Doubted
            } else {
                Belief::All
            };
            records.complete.take_if(|_| !adopts_floors);
            self.merge_records(
                now,
                catch_up.source,
                records.give.clone(),
                Via::CatchUp,
                belief,
                out,
            )?;
            catch_up.on_records(&records, belief, &self.records, now.instant)?;
        }
        Ok(())
    }

    /// Returns false if one of the two nodes has yet to reach the floor of the other.
    fn adopt_floors(
        &mut self,
        now: Now,
        source: NodeId,
        theirs: &Completeness,
        out: &mut Outbox,
    ) -> bool {
        if !self.is_up_to_floor(theirs) {
            return false;
        }
        if self.log.decided() < theirs.floors.slot {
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
