//! Serves pages of this node's log to peers that are catching up.
//!
//! 1. A page lists entries in this node's delivery order. So the peer receives each entry after its
//!    dependencies, and can deliver it immediately.
//! 2. At most [`MAX_SERVED`] peers are served at once. Unverified peers, which have never answered
//!    a call from this node, may use only half of that limit. Building one page scans at most
//!    [`MAX_SCANNED`] entries, so that the protocol core never stalls.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::log::disk::{LogStore, Place};
use crate::log::message::MessageId;
use crate::log::rpc::{MAX_PAGE_ITEMS, PAGE_BUDGET, PageItem, Update, UpdateMe};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// The maximum number of peers that are served at once.
const MAX_SERVED: usize = 4;
/// A peer that has not asked for its next page for this long is no longer served.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of entries of the message history that are scanned for one page.
const MAX_SCANNED: u64 = 4096;
/// How many of these entries are read at a time.
const SCAN_STEP: usize = 256;

#[derive(Debug)]
struct ServedNode {
    /// When the peer last asked for a page.
    asked_at: Instant,
    /// Whether the peer had answered a call from this node by then.
    is_verified: bool,
}

/// Limits the number of peers that fetch pages from this node.
#[derive(Debug, Default)]
pub(super) struct PageServer {
    served: BTreeMap<NodeId, ServedNode>,
}

impl PageServer {
    /// Returns whether `node` may get a page now, and if so counts it as being served. Unverified
    /// peers may use only half of the places.
    pub(super) fn admit(&mut self, node: NodeId, is_verified: bool, now: Instant) -> bool {
        self.served
            .retain(|_, served| now.since(served.asked_at) < IDLE_TIMEOUT);

        if !self.served.contains_key(&node) {
            if self.served.len() >= MAX_SERVED {
                return false;
            }
            let unverified = self
                .served
                .values()
                .filter(|served| !served.is_verified)
                .count();
            if !is_verified && unverified >= MAX_SERVED / 2 {
                return false;
            }
        }
        let served = ServedNode {
            asked_at: now,
            is_verified,
        };
        self.served.insert(node, served);
        true
    }

    /// Frees the place of a peer that has got its last page.
    pub(super) fn release(&mut self, node: NodeId) {
        self.served.remove(&node);
    }

    /// Asserts the invariants.
    pub(super) fn check(&self) {
        assert!(
            self.served.len() <= MAX_SERVED,
            "the number of peers being served must not exceed MAX_SERVED"
        );
    }
}

/// Collects items until a page is full.
struct PageBuilder<'a> {
    store: &'a dyn LogStore,
    items: Vec<PageItem>,
    bytes: usize,
    /// The last slot that is in the page or known to the requesting peer.
    slot: u64,
}

impl PageBuilder<'_> {
    fn is_full(&self) -> bool {
        self.items.len() >= MAX_PAGE_ITEMS || self.bytes >= PAGE_BUDGET
    }

    /// Adds the decided slots up to `last`, with a hole in place of each run of deleted slots.
    /// Returns `false` if the page became full before all were added.
    fn add_slots_up_to(&mut self, last: u64) -> Result<bool, StoreError> {
        while self.slot < last {
            if self.is_full() {
                return Ok(false);
            }
            let next_slot = self.slot + 1;
            let Some((stored_slot, batch)) = self.store.slots(next_slot, 1)?.into_iter().next()
            else {
                break;
            };
            if stored_slot > next_slot {
                self.items.push(PageItem::Hole {
                    first: next_slot,
                    last: stored_slot - 1,
                });
                self.slot = stored_slot - 1;
            } else {
                self.bytes += batch.length();
                self.items.push(PageItem::Slot(stored_slot, batch));
                self.slot = stored_slot;
            }
        }
        Ok(true)
    }

    /// Adds the delivered message at `place`, if the requesting peer lacks it. Returns `false` if
    /// the page is too full for it.
    fn add_message(&mut self, place: &Place, request: &UpdateMe) -> Result<bool, StoreError> {
        // An ordered message is sent as part of its slot.
        if let Some(order) = place.order {
            return self.add_slots_up_to(order.slot);
        }

        let peers_last = request.senders.get(&place.id.sender);
        let is_requested = peers_last.is_some_and(|last| place.id.sequence > *last);
        if !is_requested {
            return Ok(true);
        }
        if self.is_full() {
            return Ok(false);
        }

        if let Some(message) = self.store.message(place.id)? {
            // The message may depend on slots that hold no message, which the scan does not find.
            if !self.add_slots_up_to(message.frontier.slot)? {
                return Ok(false);
            }
            self.bytes += message.length();
            self.items.push(PageItem::Message(message));
        }
        Ok(true)
    }

    /// Returns the page. `next` is the index at which the following page begins.
    fn finish(self, next: Option<u64>) -> Update {
        Update {
            items: self.items,
            next,
        }
    }
}

/// Returns the index, in this node's delivery order, of the first message that the requesting peer
/// lacks.
fn first_missing_index(request: &UpdateMe, store: &dyn LogStore) -> Result<u64, StoreError> {
    let mut first = store.first_index_after(request.slot)?;
    for (sender, last) in &request.senders {
        let next_id = MessageId::causal(*sender, last.saturating_add(1));
        if let Some(place) = store.place(next_id)? {
            first = first.min(place.index);
        }
    }
    Ok(first)
}

/// Builds the page that answers `request`, by scanning this node's message history for what the
/// peer lacks.
pub(super) fn page(request: &UpdateMe, store: &dyn LogStore) -> Result<Update, StoreError> {
    // A `from` of 0 asks this node to find the first entry that the peer lacks.
    let start = if request.from > 0 {
        request.from
    } else {
        first_missing_index(request, store)?
    };
    let mut page = PageBuilder {
        store,
        items: vec![],
        bytes: 0,
        slot: request.slot,
    };

    let mut index = start;
    loop {
        let places = store.places(index, SCAN_STEP)?;
        for place in &places {
            let did_fit = page.add_message(place, request)?;
            if !did_fit {
                return Ok(page.finish(Some(place.index)));
            }
            index = place.index + 1;
        }
        if places.len() < SCAN_STEP {
            break;
        }
        if index - start >= MAX_SCANNED {
            return Ok(page.finish(Some(index)));
        }
    }

    // Add the slots after the last message. They change the epoch, hold outcomes, or are not
    // delivered here yet.
    let is_last_page = page.add_slots_up_to(u64::MAX)?;
    let next = if is_last_page { None } else { Some(index) };
    Ok(page.finish(next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::disk::LogChange;
    use crate::log::epoch::Epoch;
    use crate::log::memory::MemoryLog;
    use crate::log::message::tests::message;
    use crate::log::message::{Channel, Frontier, Message};
    use crate::log::ordered::{Batch, Entry};
    use crate::model::fixture::node;
    use crate::model::time::WallTime;

    #[test]
    fn slots_without_a_message_come_before_the_messages_that_follow_them() {
        let mut store = MemoryLog::default();
        let epoch = Epoch {
            number: 2,
            voters: [node(1)].into(),
        };
        store.apply(LogChange::Decide(
            1,
            Batch::of(vec![Entry::Epoch(epoch.clone())]),
            epoch,
        ));
        let said = Message {
            frontier: Frontier {
                slot: 1,
                ..Frontier::default()
            },
            ..message(1, Channel::Causal, 1, &[])
        };
        store.apply(LogChange::Deliver(
            Place {
                id: said.id,
                index: 1,
                order: None,
                delivered: WallTime(0),
            },
            said.clone(),
        ));
        let request = UpdateMe {
            slot: 0,
            senders: BTreeMap::from([(node(1), 0)]),
            from: 0,
        };
        let page = page(&request, &store).expect("it can be read");
        assert!(
            matches!(
                &page.items[..],
                [PageItem::Slot(1, _), PageItem::Message(last)] if *last == said
            ),
            "{page:?}"
        );
    }

    /// A log whose slot 3 holds an epoch, and whose other slots hold outcomes. Those up to `cut`
    /// are deleted.
    fn log(slots: u64, cut: u64) -> MemoryLog {
        let mut store = MemoryLog::default();
        let epoch = Epoch::founding([node(1)]);
        for slot in 1..=slots {
            let entry = if slot == 3 {
                Entry::Epoch(epoch.clone())
            } else {
                Entry::Outcomes(Default::default())
            };
            store.apply(LogChange::Decide(
                slot,
                Batch::of(vec![entry]),
                epoch.clone(),
            ));
        }
        store.apply(LogChange::Cut(cut));
        store
    }

    /// The page after that slot: each slot by its number, and each hole by its ends.
    fn outline(store: &MemoryLog, slot: u64) -> (Vec<String>, bool) {
        let Update { items, next } = page(
            &UpdateMe {
                slot,
                senders: BTreeMap::new(),
                from: 0,
            },
            store,
        )
        .expect("it can be read");
        let name = |item: &PageItem| match item {
            PageItem::Slot(slot, _) => slot.to_string(),
            PageItem::Hole { first, last } => format!("{first}-{last}"),
            PageItem::Message(message) => message.id.to_string(),
        };
        (items.iter().map(name).collect(), next.is_some())
    }

    #[test]
    fn a_page_names_the_deleted_slots_that_the_asking_node_lacks() {
        let store = log(7, 6);
        assert_eq!(outline(&store, 0).0, ["1-2", "3", "4-6", "7"]);
        assert_eq!(outline(&store, 5).0, ["6-6", "7"]);
        assert_eq!(outline(&store, 6).0, ["7"]);
    }

    #[test]
    fn a_hole_counts_against_the_size_of_a_page_and_the_next_page_continues_behind_it() {
        let last = MAX_PAGE_ITEMS as u64 + 10;
        let store = log(last, 6);
        let (first, has_more) = outline(&store, 0);
        assert_eq!((first.len(), has_more), (MAX_PAGE_ITEMS, true));
        let reached: u64 = first[MAX_PAGE_ITEMS - 1].parse().expect("a slot");
        assert_eq!(
            outline(&store, reached),
            (
                (reached + 1..=last).map(|slot| slot.to_string()).collect(),
                false
            )
        );
    }
}
