//! Gathers small items for each node, so that they share a call.
//!
//! An item leaves at once if no call is under way. Otherwise it waits for the answer, but at most
//! for [`LONGEST_WAIT`], so that a distant node costs no second round trip.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// How long after one call the next one leaves, even if the first has no answer yet. A guess: about
/// the time that a busy node needs for a sync.
const LONGEST_WAIT: Duration = Duration::from_millis(10);

/// The items that wait for their calls.
#[derive(Debug)]
pub(crate) struct Batches<T>(BTreeMap<NodeId, Batch<T>>);

#[derive(Debug)]
struct Batch<T> {
    items: Vec<T>,
    /// When the next call may leave. `Instant(0)` means at once.
    send_at: Instant,
}

impl<T> Default for Batches<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> Batches<T> {
    /// Adds an item to the next call to `node`.
    pub(crate) fn add(&mut self, node: NodeId, item: T) {
        let batch = self.0.entry(node).or_insert_with(|| Batch {
            items: Vec::new(),
            send_at: Instant(0),
        });
        batch.items.push(item);
    }

    /// Lets the next call to `node` leave, because an earlier one has ended.
    pub(crate) fn on_ended(&mut self, node: NodeId) {
        if let Some(batch) = self.0.get_mut(&node) {
            batch.send_at = Instant(0);
        }
    }

    /// Takes the items whose calls are due, with their nodes. The next call to each of those nodes
    /// then waits until [`Self::on_ended`], or for [`LONGEST_WAIT`].
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<(NodeId, Vec<T>)> {
        // An empty batch is kept only to delay the next call, until its `send_at`.
        self.0.retain(|_, batch| {
            let has_items = !batch.items.is_empty();
            has_items || now < batch.send_at
        });
        let mut due = Vec::new();
        for (node, batch) in &mut self.0 {
            if batch.send_at <= now {
                batch.send_at = now + LONGEST_WAIT;
                due.push((*node, std::mem::take(&mut batch.items)));
            }
        }
        due
    }

    /// Returns when the next call is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let waiting = self.0.values().filter(|batch| !batch.items.is_empty());
        waiting.map(|batch| batch.send_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_wait_for_the_answer_to_the_previous_call_but_not_for_long() {
        let node = NodeId::from_public_key(&[1; 32]);
        let start = Instant(0);
        let mut batches = Batches::default();
        batches.add(node, 1);
        assert_eq!(batches.take_due(start), [(node, vec![1])]);
        assert_eq!(batches.deadline(), None);

        batches.add(node, 2);
        batches.add(node, 3);
        assert_eq!(batches.take_due(start), []);
        batches.on_ended(node);
        assert_eq!(batches.take_due(start), [(node, vec![2, 3])]);

        batches.add(node, 4);
        assert_eq!(batches.deadline(), Some(start + LONGEST_WAIT));
        assert_eq!(batches.take_due(start + LONGEST_WAIT), [(node, vec![4])]);
    }
}
