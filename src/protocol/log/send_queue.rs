//! The send queue of the log. While a call to a peer is in flight, further messages and consensus
//! decisions for that peer are batched into the next call.
//!
//! 1. One call to a peer is in flight at a time, so a burst of messages costs only a few calls. As
//!    an exception, this node's own messages to a voter may use a second concurrent call, to reduce
//!    their latency.
//! 2. The size of a batch and the number of queues are bounded, and whatever does not fit is
//!    dropped. Retransmission and catch-up recover it.

use std::collections::{BTreeMap, BTreeSet};

use crate::log::causal::{CausalReport, MAX_REPORTED, REPORT_BUDGET};
use crate::log::message::{Message, MessageId};
use crate::log::ordered::{BATCH_BUDGET, Batch};
use crate::log::rpc::{MAX_SLOTS, News};
use crate::model::ids::NodeId;

/// The maximum number of calls in flight to one peer.
const MAX_IN_FLIGHT: usize = 2;
/// The maximum number of peers for which news is queued.
const MAX_QUEUES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct SendQueue {
    waiting: BTreeMap<NodeId, News>,
    /// The peers whose queued news is urgent.
    urgent: BTreeSet<NodeId>,
    /// How many calls are in flight to each peer, from 1 to [`MAX_IN_FLIGHT`].
    in_flight: BTreeMap<NodeId, usize>,
}

impl SendQueue {
    /// Returns the queued news for `node`, which may be empty. Returns `None` if the node has no
    /// queue yet and there are too many queues.
    fn queue_for(&mut self, node: NodeId) -> Option<&mut News> {
        if self.waiting.len() >= MAX_QUEUES && !self.waiting.contains_key(&node) {
            return None;
        }
        Some(self.waiting.entry(node).or_default())
    }

    /// Queues a report about causal messages for `node`.
    pub(super) fn push_report(&mut self, node: NodeId, report: CausalReport) {
        if let Some(news) = self.queue_for(node) {
            merge_reports(&mut news.report, report);
        }
    }

    /// Removes and returns the queued report for `node`. Its queued slots stay in the queue.
    pub(super) fn take_report(&mut self, node: NodeId) -> CausalReport {
        self.urgent.remove(&node);
        let mut news = self.waiting.remove(&node).unwrap_or_default();
        let report = std::mem::take(&mut news.report);
        if !news.slots.is_empty() {
            self.waiting.insert(node, news);
        }
        report
    }

    /// Lets the queued news for `node` be sent without waiting for the answer to an earlier call.
    pub(super) fn mark_urgent(&mut self, node: NodeId) {
        if self.waiting.contains_key(&node) {
            self.urgent.insert(node);
        }
    }

    /// Queues a decided slot for `node`. If the queue becomes too large, its oldest slots are
    /// dropped: a node that lacks earlier slots fetches them all anyway.
    pub(super) fn push_slot(&mut self, node: NodeId, slot: u64, batch: &Batch) {
        let Some(news) = self.queue_for(node) else {
            return;
        };
        news.slots.insert(slot, batch.clone());
        while news.slots.len() > 1 && !fits_in_one_call(&news.slots) {
            news.slots.pop_first();
        }
    }

    /// Removes and returns the news that may be sent now, and counts each entry as a call in
    /// flight.
    pub(super) fn take_due(&mut self) -> Vec<(NodeId, News)> {
        let ready: Vec<NodeId> = self
            .waiting
            .keys()
            .copied()
            .filter(|node| self.may_call(*node))
            .collect();
        let mut calls = Vec::new();
        for node in ready {
            if let Some(news) = self.waiting.remove(&node) {
                self.urgent.remove(&node);
                *self.in_flight.entry(node).or_default() += 1;
                calls.push((node, news));
            }
        }
        calls
    }

    /// Returns whether another call to `node` may start. Only urgent news may overlap with a call
    /// in flight.
    fn may_call(&self, node: NodeId) -> bool {
        let in_flight = self.in_flight.get(&node).copied().unwrap_or(0);
        if self.urgent.contains(&node) {
            in_flight < MAX_IN_FLIGHT
        } else {
            in_flight == 0
        }
    }

    /// Records that a call to `node` has been answered or has failed.
    pub(super) fn on_ended(&mut self, node: NodeId) {
        if let Some(count) = self.in_flight.get_mut(&node) {
            *count -= 1;
            if *count == 0 {
                self.in_flight.remove(&node);
            }
        }
    }

    /// Asserts the invariants.
    pub(super) fn check(&self) {
        assert!(
            self.waiting.len() <= MAX_QUEUES && self.urgent.len() <= MAX_QUEUES,
            "the number of send queues is limited"
        );
        assert!(
            self.in_flight
                .values()
                .all(|count| (1..=MAX_IN_FLIGHT).contains(count)),
            "the calls in flight per peer are limited"
        );
    }
}

fn fits_in_one_call(slots: &BTreeMap<u64, Batch>) -> bool {
    slots.len() <= MAX_SLOTS && slots.values().map(Batch::length).sum::<usize>() <= BATCH_BUDGET
}

/// Adds the contents of `more` to `report`, without duplicates, and drops what does not fit.
fn merge_reports(report: &mut CausalReport, more: CausalReport) {
    let CausalReport {
        epoch,
        messages,
        holds,
        delivered,
        lacks,
    } = more;
    // The later epoch is right for both, because a node still has what it had in an earlier epoch.
    report.epoch = report.epoch.max(epoch);

    let mut bytes: usize = report.messages.iter().map(Message::length).sum();
    for message in messages {
        if report.messages.iter().any(|queued| queued.id == message.id) {
            continue;
        }
        bytes += message.length();
        // The first message always fits.
        let is_too_large = bytes > REPORT_BUDGET && !report.messages.is_empty();
        if report.messages.len() >= MAX_REPORTED || is_too_large {
            break;
        }
        report.messages.push(message);
    }

    merge_ids(&mut report.holds, holds);
    merge_ids(&mut report.delivered, delivered);
    merge_ids(&mut report.lacks, lacks);
}

/// Appends `more` to `ids`, without duplicates, until the list is full.
fn merge_ids(ids: &mut Vec<MessageId>, more: Vec<MessageId>) {
    for id in more {
        if ids.len() < MAX_REPORTED && !ids.contains(&id) {
            ids.push(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;

    fn of_epoch(epoch: u64) -> CausalReport {
        CausalReport {
            epoch,
            ..CausalReport::default()
        }
    }

    #[test]
    fn one_call_is_under_way_and_a_second_one_where_something_cannot_wait() {
        let mut send_queue = SendQueue::default();
        let to = node(1);
        let due = |send_queue: &mut SendQueue| send_queue.take_due().len();
        send_queue.push_report(to, of_epoch(1));
        assert_eq!(due(&mut send_queue), 1);
        send_queue.push_report(to, of_epoch(2));
        assert_eq!(due(&mut send_queue), 0, "it waits for the answer");
        send_queue.mark_urgent(to);
        assert_eq!(due(&mut send_queue), 1);
        send_queue.push_report(to, of_epoch(3));
        send_queue.mark_urgent(to);
        send_queue.mark_urgent(node(2));
        assert_eq!(due(&mut send_queue), 0, "there are two");
        send_queue.on_ended(to);
        assert_eq!(due(&mut send_queue), 1, "it is still urgent");
        send_queue.on_ended(to);
        send_queue.on_ended(to);
        send_queue.on_ended(to);
        send_queue.push_report(to, of_epoch(4));
        assert_eq!(due(&mut send_queue), 1);
        send_queue.check();
    }
}
