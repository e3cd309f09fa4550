//! Anti-entropy: how the records of all nodes converge (eventual consistency).
//!
//! A record is the metadata of one blob. A write adds a version to the node's [`records`], and
//! [`rumors`] (push gossip) carry it to other nodes within moments. Every second, each node also
//! compares a hash of its records with a random peer. This detects whatever the rumors missed, and
//! set [`reconciliation`] repairs the difference. A node that lacks most records copies a
//! [`snapshot`] first.
//!
//! `RecordSync` is the state machine that combines these mechanisms. The node itself merges the
//! records that they bring, because it must first check who may write them.
//!
//! There is no read repair, read quorum or hinted handoff. A read uses the node's own record, and a
//! node that was down catches up through anti-entropy.

pub(crate) mod catch_up;
mod exchange;
pub(crate) mod merge;
pub mod reconciliation;
pub mod records;
pub mod rumors;
pub mod snapshot;
mod visibility;
pub(crate) mod write;

use std::collections::{BTreeSet, VecDeque};

use rand::rngs::ChaCha8Rng;

use self::exchange::FullDiskComparison;
use self::reconciliation::{Reconciliation, ReconciliationStep, Served, fill};
use self::records::Records;
use self::rumors::{FAN_OUT, RumorQueues};
use self::snapshot::{Question, Snapshot};
use self::visibility::Visibility;
use crate::calls::Target;
use crate::io::{CallError, Counters, Output};
use crate::membership::Membership;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::RecordKey;
use crate::model::member::Member;
use crate::model::time::Instant;
use crate::store::Store;
use crate::wire::{MAX_RECORDS, Request, Rumors};

/// What [`RecordSync`] borrows from its node for one step.
pub(crate) struct Context<'a, S> {
    pub(crate) now: Instant,
    pub(crate) members: &'a Membership,
    pub(crate) records: &'a mut Records<S>,
    pub(crate) counters: &'a mut Counters,
    pub(crate) rng: &'a mut ChaCha8Rng,
    /// What the node has to do after the step, in this order.
    pub(crate) effects: Vec<Effect>,
}

/// What [`RecordSync`] asks its node to do.
pub(crate) enum Effect {
    /// Call a peer, and report the result.
    Call(Target, Request, NodeId, SyncPurpose),
    /// Begin an exchange with a peer.
    Exchange(NodeId),
    /// This node has every record that the peer had a moment ago.
    Reconciled(NodeId),
    /// Report that the peer's answer was malformed, and why.
    Malformed(NodeId, &'static str),
    Output(Output),
}

/// The purpose of a call. The node hands it back with the result.
#[derive(Debug, Clone)]
pub(crate) enum SyncPurpose {
    Reconcile(ReconciliationStep),
    Snapshot(Question),
    Rumors,
    /// Pushes records for which a client waits (read-after-write).
    Show,
}

/// The state machine that decides which records this node sends to which peer, and which it asks
/// for.
#[derive(Debug, Default)]
pub(crate) struct RecordSync {
    rumors: RumorQueues,
    reconciliation: Reconciliation,
    served: Served,
    snapshot: Snapshot,
    visibility: Visibility,
    /// The peers that have answered an exchange since the last report to a bootstrap node.
    exchanged: BTreeSet<NodeId>,
    next_exchange: Instant,
    last_compared: Instant,
    /// The latest comparison of records that this node began while its disk was full.
    last_with_full_disk: Option<FullDiskComparison>,
}

impl RecordSync {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            next_exchange: now,
            ..Self::default()
        }
    }

    /// Returns the earliest time at which a timer expires. There always is a next exchange.
    pub(crate) fn deadline(&self) -> Instant {
        let timers = [
            Some(self.next_exchange),
            self.visibility.deadline(),
            self.rumors.deadline(),
            self.snapshot.deadline(),
        ];
        let earliest = timers.into_iter().flatten().min();
        earliest.unwrap_or(self.next_exchange)
    }

    /// Returns the queues of push gossip. News about members and requests for acks travel in the
    /// same calls as records.
    pub(crate) fn rumors(&mut self) -> &mut RumorQueues {
        &mut self.rumors
    }

    /// Queues a changed record for a few random live peers. Leaves out the peers in `except`, and
    /// the writers of the record's versions.
    pub(crate) fn push_fresh(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        key: RecordKey,
        except: &[NodeId],
    ) {
        let record = cx.records.record(key).unwrap_or_default();
        let mut except = except.to_vec();
        except.extend(record.versions().iter().map(|version| version.writer));
        for peer in cx.members.pick_some(FAN_OUT, &except, cx.rng) {
            self.rumors.push(peer, key, None);
        }
    }

    /// Queues the news about members for a few random live peers, if it is due. Then calls each
    /// peer that has queued rumors and no call in flight.
    pub(crate) fn send_rumors(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<(), StoreError> {
        if let Some(news) = self.rumors.due_news(cx.now) {
            for peer in cx.members.pick_some(FAN_OUT, &news.except(), cx.rng) {
                self.rumors.push_news(peer, &news);
            }
        }

        for peer in self.rumors.ready() {
            // A peer without an address counts as not answering, which drops its queue.
            let Some(target) = cx.members.target(peer) else {
                self.rumors.on_ended(peer, false);
                continue;
            };
            // With nothing to send, the call counts as answered, which keeps the rest of the queue.
            let Some(rumors) = self.take_rumors(cx, peer)? else {
                self.rumors.on_ended(peer, true);
                continue;
            };
            let request = Request::Rumors(rumors);
            cx.effects
                .push(Effect::Call(target, request, peer, SyncPurpose::Rumors));
        }
        Ok(())
    }

    /// Builds the next message from a peer's rumor queue, and puts back what does not fit. Returns
    /// `None` if nothing in the queue can be sent.
    fn take_rumors(
        &mut self,
        cx: &Context<'_, impl Store>,
        peer: NodeId,
    ) -> Result<Option<Rumors>, StoreError> {
        let batch = self.rumors.take(peer, MAX_RECORDS);
        let mut unsent_keys: VecDeque<RecordKey> = batch.keys.into();
        // This skips the records that are not durable yet. They are queued again once they are.
        let records = fill(&mut unsent_keys, cx.records)?;
        // A request for an ack travels only together with its record.
        let (acks, unsent_acks): (Vec<_>, Vec<_>) = batch
            .acks
            .into_iter()
            .partition(|ack| records.iter().any(|entry| entry.id == ack.id));
        self.rumors.put_back(peer, unsent_keys, unsent_acks);

        let members: Vec<Member> = batch
            .members
            .iter()
            .filter_map(|id| cx.members.claim(*id))
            .collect();
        if records.is_empty() && members.is_empty() && batch.suspicions.is_empty() {
            return Ok(None);
        }
        Ok(Some(Rumors {
            records,
            acks,
            members,
            suspicions: batch.suspicions,
        }))
    }

    /// Handles a call that has failed or was refused. Ignores a call that belongs to an earlier
    /// reconciliation or snapshot.
    pub(crate) fn on_failed(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        purpose: SyncPurpose,
        error: &CallError,
    ) {
        let is_busy = *error == CallError::Busy;
        match purpose {
            SyncPurpose::Reconcile(step) if self.reconciliation.is_current(&step) => {
                if is_busy {
                    cx.counters.reconciliations_refused += 1;
                }
                self.end_reconciliation(cx);
            }
            SyncPurpose::Snapshot(question) if self.snapshot.asked(peer) == Some(question) => {
                self.snapshot.on_failed(peer, is_busy, cx.now)
            }
            // The call belongs to a reconciliation or snapshot that has ended.
            SyncPurpose::Reconcile(_) | SyncPurpose::Snapshot(_) => {}
            SyncPurpose::Rumors => self.rumors.on_ended(peer, false),
            SyncPurpose::Show => self.on_push_ended(cx, peer, false),
        }
    }

    /// Asserts the invariants.
    pub(crate) fn check(&self) {
        self.rumors.check();
        self.reconciliation.check();
        self.served.check();
        self.snapshot.check();
    }
}
