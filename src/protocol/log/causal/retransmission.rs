//! Retransmits each undelivered causal message to the voters that have not acknowledged it.

use super::{
    Causal, CausalEffect, CausalReport, LOOKING, MAX_REPORTED, PendingMessage, REPORT_BUDGET, Whom,
};
use crate::log::message::{Message, MessageId};
use crate::model::time::Instant;

impl Causal {
    /// When to call [`Self::on_deadline`]: never while nothing is pending.
    pub fn deadline(&self) -> Option<Instant> {
        self.retransmit_at.filter(|_| !self.pending.is_empty())
    }

    /// Retransmits the pending messages that are due.
    pub fn on_deadline(&mut self, now: Instant, out: &mut Vec<CausalEffect>) {
        if self.deadline().is_some_and(|at| at <= now) {
            self.retransmit_at = Some(now + LOOKING);
            self.forget_names(now);
            self.take_early(now, out);
            self.retransmit(now, out);
            // A founder that votes alone is a majority, and no answer from another node starts the
            // delivery.
            self.try_deliver(out);
        }
    }

    /// Sends each voter the due messages that it has not acknowledged. If this node is a voter, it
    /// also sends the names of the other due messages, because the receiver may not know that this
    /// node has them. A few random nodes get the names too: they may reach a voter that this node
    /// does not reach. What does not fit is sent at the next check.
    pub(super) fn retransmit(&mut self, now: Instant, out: &mut Vec<CausalEffect>) {
        let epoch = self.epoch().number;
        let voter = self.epoch().voters.contains(&self.me);
        let due = self.due(now);
        for to in self.epoch().others(self.me) {
            let mut report = CausalReport {
                epoch,
                ..CausalReport::default()
            };
            for (id, pending) in due.iter().filter_map(|id| self.pending.get_key_value(id)) {
                let theirs = pending
                    .holders
                    .get(&epoch)
                    .is_some_and(|holders| holders.contains(&to));
                match &pending.message {
                    None if pending.known_to.is_some_and(|(node, _)| node == to) || theirs => {
                        report.lacks.push(*id)
                    }
                    Some(message) if pending.durable && !theirs => {
                        report.messages.push(message.clone())
                    }
                    // The receiver may not know that this voter has it.
                    Some(_) if pending.durable && voter => report.holds.push(*id),
                    Some(_) | None => {}
                }
            }
            if report
                != (CausalReport {
                    epoch,
                    ..CausalReport::default()
                })
            {
                out.push(CausalEffect::Send(Whom::Node(to), report));
            }
        }
        let mut holds = Vec::new();
        for id in due {
            let Some(pending) = self.pending.get_mut(&id) else {
                continue;
            };
            pending.sent_at = Some(now);
            holds.extend(pending.durable.then_some(id));
        }
        if !holds.is_empty() {
            out.push(CausalEffect::Send(
                Whom::AFew,
                CausalReport {
                    epoch,
                    holds,
                    ..CausalReport::default()
                },
            ));
        }
    }

    /// Names of the messages that are due and fit into one [`CausalReport`].
    fn due(&self, now: Instant) -> Vec<MessageId> {
        let due = self
            .pending
            .iter()
            .filter(|(id, pending)| pending.is_due(now) && !self.is_withheld(**id));
        let mut bytes = 0;
        let fits = |(_, pending): &(&MessageId, &PendingMessage)| {
            let before = bytes;
            bytes += pending.message.as_ref().map_or(0, Message::length);
            before <= REPORT_BUDGET
        };
        due.take(MAX_REPORTED)
            .take_while(fits)
            .map(|(id, _)| *id)
            .collect()
    }
}
