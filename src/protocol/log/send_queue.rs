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
use crate::log::message::Message;
use crate::log::ordered::{BATCH_BUDGET, Batch};
use crate::log::rpc::{MAX_SLOTS, News};
use crate::model::ids::NodeId;

/// Most calls under way to one node.
const MAX_UNDER_WAY: usize = 2;
/// Most nodes for which a call waits.
const MAX_QUEUES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct SendQueue {
    waiting: BTreeMap<NodeId, News>,
    /// Nodes for which something urgent waits.
    urgent: BTreeSet<NodeId>,
    /// How many calls are under way to each node, from 1 to [`MAX_UNDER_WAY`].
    under_way: BTreeMap<NodeId, usize>,
}

impl SendQueue {
    fn to(&mut self, node: NodeId) -> Option<&mut News> {
        if self.waiting.len() >= MAX_QUEUES && !self.waiting.contains_key(&node) {
            return None;
        }
        Some(self.waiting.entry(node).or_default())
    }

    /// Adds news of causal messages.
    pub(super) fn push_report(&mut self, node: NodeId, report: CausalReport) {
        let Some(news) = self.to(node) else { return };
        merge(&mut news.report, report);
    }

    /// Takes the waiting news of causal messages, to give it to that node now.
    pub(super) fn take(&mut self, node: NodeId) -> CausalReport {
        self.urgent.remove(&node);
        let News { report, slots } = self.waiting.remove(&node).unwrap_or_default();
        if !slots.is_empty() {
            self.waiting.insert(
                node,
                News {
                    report: CausalReport::default(),
                    slots,
                },
            );
        }
        report
    }

    /// Marks what waits for that node as urgent: it does not wait for the answer to an earlier
    /// call.
    pub(super) fn hurry(&mut self, node: NodeId) {
        if self.waiting.contains_key(&node) {
            self.urgent.insert(node);
        }
    }

    /// Adds a decided slot.
    pub(super) fn decided(&mut self, node: NodeId, slot: u64, batch: &Batch) {
        let Some(news) = self.to(node) else { return };
        news.slots.insert(slot, batch.clone());
        // The latest slots matter most: a node that lacks earlier ones fetches them all anyway.
        let is_too_long = |slots: &BTreeMap<u64, Batch>| {
            slots.values().map(Batch::length).sum::<usize>() > BATCH_BUDGET
        };
        while news.slots.len() > MAX_SLOTS || news.slots.len() > 1 && is_too_long(&news.slots) {
            news.slots.pop_first();
        }
    }

    /// Takes the calls that may be sent now.
    pub(super) fn due(&mut self) -> Vec<(NodeId, News)> {
        let may = |node: &&NodeId| {
            let most = if self.urgent.contains(node) {
                MAX_UNDER_WAY
            } else {
                1
            };
            self.under_way.get(node).is_none_or(|count| *count < most)
        };
        let due: Vec<NodeId> = self.waiting.keys().filter(may).copied().collect();
        for node in &due {
            self.urgent.remove(node);
            *self.under_way.entry(*node).or_default() += 1;
        }
        due.into_iter()
            .filter_map(|node| self.waiting.remove_entry(&node))
            .collect()
    }

    /// A call was answered, or the call failed.
    pub(super) fn on_ended(&mut self, node: NodeId) {
        if let Some(count) = self.under_way.get_mut(&node) {
            *count -= 1;
            if *count == 0 {
                self.under_way.remove(&node);
            }
        }
    }

    /// Asserts what must hold at all times.
    pub(super) fn check(&self) {
        assert!(
            self.waiting.len() <= MAX_QUEUES && self.urgent.len() <= MAX_QUEUES,
            "the number of send queues is limited"
        );
        assert!(
            self.under_way
                .values()
                .all(|count| (1..=MAX_UNDER_WAY).contains(count)),
            "the calls in flight per peer are limited"
        );
    }
}

/// Merges two tells, as far as they fit into one. The later epoch counts, because a node still
/// holds in it what it held in an earlier one.
fn merge(report: &mut CausalReport, more: CausalReport) {
    let CausalReport {
        epoch,
        messages,
        holds,
        delivered,
        lacks,
    } = more;
    report.epoch = report.epoch.max(epoch);
    let mut bytes: usize = report.messages.iter().map(Message::length).sum();
    for message in messages {
        if report.messages.iter().any(|known| known.id == message.id) {
            continue;
        }
        bytes += message.length();
        if report.messages.len() >= MAX_REPORTED
            || bytes > REPORT_BUDGET && !report.messages.is_empty()
        {
            break;
        }
        report.messages.push(message);
    }
    for (names, more) in [
        (&mut report.holds, holds),
        (&mut report.delivered, delivered),
        (&mut report.lacks, lacks),
    ] {
        for id in more {
            if names.len() < MAX_REPORTED && !names.contains(&id) {
                names.push(id);
            }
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
        let due = |send_queue: &mut SendQueue| send_queue.due().len();
        send_queue.push_report(to, of_epoch(1));
        assert_eq!(due(&mut send_queue), 1);
        send_queue.push_report(to, of_epoch(2));
        assert_eq!(due(&mut send_queue), 0, "it waits for the answer");
        send_queue.hurry(to);
        assert_eq!(due(&mut send_queue), 1);
        send_queue.push_report(to, of_epoch(3));
        send_queue.hurry(to);
        send_queue.hurry(node(2));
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
