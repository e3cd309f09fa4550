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
use crate::log::message::{Channel, MessageId};
use crate::log::rpc::{MAX_PIECES, PAGE_BUDGET, Piece, Update, UpdateMe};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// Most nodes served at once.
pub(super) const MAX_SERVED: usize = 4;
/// A node that has not asked for its next page for this long is no longer served.
const IDLE: Duration = Duration::from_secs(2);
/// Most places read for one page.
const MAX_SCANNED: u64 = 4096;
/// How many places are read at a time.
const SCAN: usize = 256;

#[derive(Debug)]
struct ServedNode {
    /// When the node last asked.
    asked: Instant,
    /// Whether this node had met it by then.
    met: bool,
}

/// The nodes that are fetching an update.
#[derive(Debug, Default)]
pub(super) struct Sending {
    served: BTreeMap<NodeId, ServedNode>,
}

impl Sending {
    /// Whether that node may be served now.
    pub(super) fn admit(&mut self, node: NodeId, met: bool, now: Instant) -> bool {
        self.served
            .retain(|_, served| now.since(served.asked) < IDLE);
        let strangers = self.served.values().filter(|served| !served.met).count();
        let free = self.served.len() < MAX_SERVED && (met || strangers < MAX_SERVED / 2)
            || self.served.contains_key(&node);
        if free {
            self.served.insert(node, ServedNode { asked: now, met });
        }
        free
    }

    /// A page was sent.
    pub(super) fn on_sent(&mut self, node: NodeId, last: bool) {
        if last {
            self.served.remove(&node);
        }
    }

    /// Asserts what must hold at all times.
    pub(super) fn check(&self) {
        assert!(
            self.served.len() <= MAX_SERVED,
            "the number of peers being served must not exceed MAX_SERVED"
        );
    }
}

/// Collects pieces until a page is full.
struct PageBuilder<'a> {
    store: &'a dyn LogStore,
    pieces: Vec<Piece>,
    bytes: usize,
    /// The last slot that is in the page or known to the asking node.
    slot: u64,
}

impl PageBuilder<'_> {
    fn is_full(&self) -> bool {
        self.pieces.len() >= MAX_PIECES || self.bytes >= PAGE_BUDGET
    }

    /// Adds the slots up to that one. Returns `false` if the page was full before.
    fn add_slots(&mut self, to: u64) -> Result<bool, StoreError> {
        while self.slot < to {
            if self.is_full() {
                return Ok(false);
            }
            let Some((slot, batch)) = self.store.slots(self.slot + 1, 1)?.into_iter().next() else {
                break;
            };
            if slot > self.slot + 1 {
                self.pieces.push(Piece::Hole {
                    first: self.slot + 1,
                    last: slot - 1,
                });
                self.slot = slot - 1;
                continue;
            }
            self.bytes += batch.length();
            self.pieces.push(Piece::Slot(slot, batch));
            self.slot = slot;
        }
        Ok(true)
    }

    /// Adds what is at a place, if the asking node lacks it. Returns `false` if the page was full
    /// before.
    fn add(&mut self, place: &Place, request: &UpdateMe) -> Result<bool, StoreError> {
        if let Some(order) = place.order {
            return if order.slot > self.slot {
                self.add_slots(order.slot)
            } else {
                Ok(true)
            };
        }
        if request
            .senders
            .get(&place.id.sender)
            .is_none_or(|last| place.id.sequence <= *last)
        {
            return Ok(true);
        }
        if self.is_full() {
            return Ok(false);
        }
        if let Some(message) = self.store.message(place.id)? {
            // Slots without a message have no place, and still may come before this message.
            if !self.add_slots(message.frontier.slot)? {
                return Ok(false);
            }
            self.bytes += message.length();
            self.pieces.push(Piece::Message(message));
        }
        Ok(true)
    }
}

/// The index of the first thing that the asking node lacks.
fn first_index(request: &UpdateMe, store: &dyn LogStore) -> Result<u64, StoreError> {
    let mut first = store.first_index_after(request.slot)?;
    for (sender, last) in &request.senders {
        let id = MessageId {
            sender: *sender,
            channel: Channel::Causal,
            sequence: last.saturating_add(1),
        };
        if let Some(place) = store.place(id)? {
            first = first.min(place.index);
        }
    }
    Ok(first)
}

/// The next page for that request.
pub(super) fn page(request: &UpdateMe, store: &dyn LogStore) -> Result<Update, StoreError> {
    let start = if request.from > 0 {
        request.from
    } else {
        first_index(request, store)?
    };
    let mut page = PageBuilder {
        store,
        pieces: vec![],
        bytes: 0,
        slot: request.slot,
    };
    let mut index = start;
    loop {
        let places = store.places(index, SCAN)?;
        for place in &places {
            if !page.add(place, request)? {
                return Ok(Update {
                    pieces: page.pieces,
                    next: Some(place.index),
                });
            }
            index = place.index + 1;
        }
        if places.len() < SCAN {
            break;
        }
        if index - start >= MAX_SCANNED {
            return Ok(Update {
                pieces: page.pieces,
                next: Some(index),
            });
        }
    }
    // Slots after the last message: they change the epoch, hold outcomes, or are not delivered here
    // yet.
    let all = page.add_slots(u64::MAX)?;
    Ok(Update {
        pieces: page.pieces,
        next: (!all).then_some(index),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::disk::LogChange;
    use crate::log::epoch::Epoch;
    use crate::log::memory::MemoryLog;
    use crate::log::message::tests::message;
    use crate::log::message::{Frontier, Message};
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
            matches!(&page.pieces[..], [Piece::Slot(1, _), Piece::Message(last)] if *last == said),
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
        let Update { pieces, next } = page(
            &UpdateMe {
                slot,
                senders: BTreeMap::new(),
                from: 0,
            },
            store,
        )
        .expect("it can be read");
        let name = |piece: &Piece| match piece {
            Piece::Slot(slot, _) => slot.to_string(),
            Piece::Hole { first, last } => format!("{first}-{last}"),
            Piece::Message(message) => message.id.to_string(),
        };
        (pieces.iter().map(name).collect(), next.is_some())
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
        let last = MAX_PIECES as u64 + 10;
        let store = log(last, 6);
        let (first, has_more) = outline(&store, 0);
        assert_eq!((first.len(), has_more), (MAX_PIECES, true));
        let reached: u64 = first[MAX_PIECES - 1].parse().expect("a slot");
        assert_eq!(
            outline(&store, reached),
            (
                (reached + 1..=last).map(|slot| slot.to_string()).collect(),
                false
            )
        );
    }
}
