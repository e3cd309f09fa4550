//! Anti-entropy: how the records of all nodes converge (eventual consistency).
//!
//! A record is the metadata of one blob. A write adds a version to the node's [`records`], and
//! [`rumors`] (push gossip) carry it to other nodes within moments. Every second, each node also
//! compares a hash of its records with a random peer. This detects whatever the rumors missed, and
//! set [`reconciliation`] repairs the difference. A node that lacks most records copies a
//! [`snapshot`] first.
//!
//! `RecordSync` is the state machine that combines these parts. The node merges the records that
//! they bring, because it must first check who may write them.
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
    /// Call that peer, and report the result.
    Call(Target, Request, NodeId, SyncPurpose),
    /// Begin an exchange with that peer.
    Exchange(NodeId),
    /// This node has every record that the peer had a moment ago.
    Reconciled(NodeId),
    /// Report that the peer's answer was malformed, for that reason.
    Malformed(NodeId, &'static str),
    Output(Output),
}

/// The purpose of a call. The node hands it back with the result.
#[derive(Debug, Clone)]
pub(crate) enum SyncPurpose {
    Reconcile(ReconciliationStep),
    Snapshot(Question),
    Rumors,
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
    /// When this node last compared records without room on its disk, and how many differences it
    /// had found by then.
    last_without_room: Option<(Instant, u64)>,
}

impl RecordSync {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            next_exchange: now,
            ..Self::default()
        }
    }

    /// The next time at which something becomes due. There is always another exchange.
    pub(crate) fn deadline(&self) -> Instant {
        let timers = [
            self.visibility.deadline(),
            self.rumors.deadline(),
            self.snapshot.deadline(),
        ];
        timers
            .into_iter()
            .flatten()
            .fold(self.next_exchange, Instant::min)
    }

    /// The queues of push gossip. News about members and requests for acks travel in the same calls
    /// as records.
    pub(crate) fn rumors(&mut self) -> &mut RumorQueues {
        &mut self.rumors
    }

    /// Pushes a fresh record to a few random live peers, but not to those it came from.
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

    /// Pushes news of members to a few random live peers if it is due, and calls the peers for
    /// which rumors wait.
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
            let Some(target) = cx.members.target(peer) else {
                self.rumors.on_ended(peer, false);
                continue;
            };
            let batch = self.rumors.take(peer, MAX_RECORDS);
            let mut keys: VecDeque<RecordKey> = batch.keys.into();
            let records = fill(&mut keys, cx.records)?;
            // Records that wait for the disk are pushed again once it has them. The rest goes with
            // the next call.
            let (acks, later): (Vec<_>, Vec<_>) = batch
                .acks
                .into_iter()
                .partition(|ack| records.iter().any(|entry| entry.id == ack.id));
            self.rumors.put_back(peer, keys, later);
            let members: Vec<Member> = batch
                .members
                .iter()
                .filter_map(|id| cx.members.claim(*id))
                .collect();
            let suspicions = batch.suspicions;
            if records.is_empty() && members.is_empty() && suspicions.is_empty() {
                self.rumors.on_ended(peer, true);
                continue;
            }
            let request = Request::Rumors(Rumors {
                records,
                acks,
                members,
                suspicions,
            });
            cx.effects
                .push(Effect::Call(target, request, peer, SyncPurpose::Rumors));
        }
        Ok(())
    }

    /// A call has brought no answer.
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
                cx.counters.reconciliations_refused += u64::from(is_busy);
                self.end_reconciliation(cx);
            }
            SyncPurpose::Snapshot(asked) if self.snapshot.asked(peer) == Some(asked) => {
                self.snapshot.on_failed(peer, is_busy, cx.now)
            }
            SyncPurpose::Reconcile(_) | SyncPurpose::Snapshot(_) => {}
            SyncPurpose::Rumors => self.rumors.on_ended(peer, false),
            SyncPurpose::Show => self.on_show_ended(cx, peer, false),
        }
    }

    /// Asserts what must hold at all times.
    pub(crate) fn check(&self) {
        self.rumors.check();
        self.reconciliation.check();
        self.served.check();
        self.snapshot.check();
    }
}
