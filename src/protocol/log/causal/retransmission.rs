//! Retransmits each undelivered causal message to the voters that have not acknowledged it.

use super::{
    Causal, CausalEffect, CausalReport, MAX_REPORTED, REPORT_BUDGET, RETRANSMISSION_CHECK,
    Recipients,
};
use crate::log::message::MessageId;
use crate::model::ids::NodeId;
use crate::model::time::Instant;

impl Causal {
    /// Returns when to call [`Self::on_deadline`], or `None` while nothing is pending.
    pub fn deadline(&self) -> Option<Instant> {
        if self.pending.is_empty() {
            None
        } else {
            self.retransmit_at
        }
    }

    /// Retransmits the pending messages that are due, and expires old placeholders.
    pub fn on_deadline(&mut self, now: Instant, out: &mut Vec<CausalEffect>) {
        if self.deadline().is_some_and(|at| at <= now) {
            self.retransmit_at = Some(now + RETRANSMISSION_CHECK);
            self.expire_placeholders(now);
            self.retry_early_messages(now, out);
            self.retransmit(now, out);
            // A sole voter is a quorum by itself, so no answer from a peer triggers its deliveries.
            self.try_deliver(out);
        }
    }

    /// Sends each voter a report about the messages that are due for retransmission. Messages that
    /// do not fit into one report are sent at the next check.
    pub(super) fn retransmit(&mut self, now: Instant, out: &mut Vec<CausalEffect>) {
        let due_ids = self.due_ids(now);
        for voter in self.epoch().others(self.me) {
            let report = self.retransmission_for(voter, &due_ids);
            if !report.is_empty() {
                out.push(CausalEffect::Send(Recipients::Node(voter), report));
            }
        }

        let mut durable_ids = Vec::new();
        for id in due_ids {
            let Some(pending) = self.pending.get_mut(&id) else {
                continue;
            };
            pending.sent_at = Some(now);
            if pending.is_durable {
                durable_ids.push(id);
            }
        }

        // A few random peers get the ids too: they may reach a voter that this node cannot reach.
        if !durable_ids.is_empty() {
            let report = CausalReport::acknowledging(self.epoch().number, durable_ids);
            out.push(CausalEffect::Send(Recipients::RandomPeers, report));
        }
    }

    /// Builds the report that sends `voter` those of the due messages that it has not acknowledged,
    /// and asks it for those that this node lacks.
    fn retransmission_for(&self, voter: NodeId, due_ids: &[MessageId]) -> CausalReport {
        let epoch = self.epoch().number;
        let is_voter = self.is_voter(self.me);
        let mut report = CausalReport::empty(epoch);
        for id in due_ids {
            let Some(pending) = self.pending.get(id) else {
                continue;
            };
            let has_acked = pending
                .holders
                .get(&epoch)
                .is_some_and(|holders| holders.contains(&voter));

            // This node knows only the id. It asks for the message if the voter is known to have
            // it.
            let Some(message) = &pending.message else {
                let has_mentioned = pending.mention.is_some_and(|mention| mention.peer == voter);
                if has_acked || has_mentioned {
                    report.lacks.push(*id);
                }
                continue;
            };
            if !pending.is_durable {
                continue;
            }
            if !has_acked {
                report.messages.push(message.clone());
            } else if is_voter {
                // The other voter may have missed this node's acknowledgement.
                report.holds.push(*id);
            }
        }
        report
    }

    /// Returns the ids of the messages that are due for retransmission, as many as fit into one
    /// [`CausalReport`].
    fn due_ids(&self, now: Instant) -> Vec<MessageId> {
        let mut ids = Vec::new();
        let mut bytes = 0;
        for (id, pending) in &self.pending {
            if ids.len() == MAX_REPORTED || bytes > REPORT_BUDGET {
                break;
            }
            if !pending.is_due(now) || self.is_withheld(*id) {
                continue;
            }
            ids.push(*id);
            if let Some(message) = &pending.message {
                bytes += message.length();
            }
        }
        ids
    }
}
