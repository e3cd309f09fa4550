//! What the sender of a webhook knows of the events that still wait, and so which it sends next.
//!
//! 1. When an event fails, its key is *held*. Only that event is tried again, and the later events
//!    of its key are skipped until it has succeeded.
//! 2. The *cursor* passes the batches that have only accepted events and those of held keys. So a
//!    key that is always refused hides no other key, however many events it has.
//! 3. When a key is released, the cursor returns to its first event that may be waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::system::{EventBatch, Position, QUEUE_START};
use tokio::time::Instant;
use uuid::Uuid;

/// The pause before an event is tried again. It doubles with each failure of the same kind.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// The longest such pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// How long no event is tried again, after the receiver has refused several in a row.
const COMMON_PAUSE: Duration = Duration::from_secs(1);
/// While this many keys are held, the events of no further key are sent.
const MAX_HELD: usize = 10_000;

/// The bucket and the key of an object.
type ObjectKey = (String, String);

/// An event, as its batch and its index there.
pub(super) type Event<'b> = (&'b EventBatch, usize);

/// The event that holds up a key.
#[derive(Debug, Clone)]
pub(super) struct Held {
    key: ObjectKey,
    /// The record of its batch.
    pub(super) blob: BlobId,
    position: Position,
    /// Its index in the batch.
    pub(super) index: usize,
    /// Why its last attempt has failed.
    error: String,
    pause: Duration,
    /// When it is tried again.
    due: Instant,
}

#[derive(Debug)]
pub(super) struct Backlog {
    owner: OwnerId,
    /// The indexes of the accepted events of each batch that has not been deleted yet.
    accepted: BTreeMap<(Position, Uuid), BTreeSet<usize>>,
    held: BTreeMap<ObjectKey, Held>,
    cursor: Position,
    /// No event is tried again before this time.
    retries_from: Instant,
}

fn key_of((batch, index): Event<'_>) -> ObjectKey {
    let event = &batch.events[index];
    (event.bucket.clone(), event.key.clone())
}

impl Backlog {
    pub(super) fn new(owner: OwnerId) -> Self {
        Self {
            owner,
            accepted: BTreeMap::new(),
            held: BTreeMap::new(),
            cursor: QUEUE_START,
            retries_from: Instant::now(),
        }
    }

    /// Returns the position from which to read the next batches. While no key is held, that is the
    /// start of the queue, because all earlier batches have been deleted.
    pub(super) fn cursor(&self) -> Position {
        if self.held.is_empty() {
            QUEUE_START
        } else {
            self.cursor
        }
    }

    /// Moves the cursor past those of `batches` that have nothing more to send. They must be the
    /// batches from the cursor on.
    pub(super) fn advance(&mut self, batches: &[EventBatch]) {
        let unfinished = batches
            .iter()
            .find(|batch| self.sendable(batch).next().is_some());
        if let Some(batch) = unfinished {
            self.cursor = batch.position;
        } else if let Some(last) = batches.last() {
            let (log_founded, slot) = last.position;
            self.cursor = (log_founded, slot.saturating_add(1));
        }
    }

    /// Returns the events of a batch that are neither accepted nor held up.
    fn sendable<'b>(&self, batch: &'b EventBatch) -> impl Iterator<Item = Event<'b>> {
        let accepted = self.accepted.get(&(batch.position, batch.id));
        (0..batch.events.len())
            .filter(move |index| accepted.is_none_or(|accepted| !accepted.contains(index)))
            .map(move |index| (batch, index))
            .filter(|event| !self.held.contains_key(&key_of(*event)))
    }

    /// Returns the events of `batches` to send now, with one list for each key. The key that has
    /// waited longest comes first. Returns none while [`MAX_HELD`] keys are held.
    pub(super) fn sendable_by_key<'b>(&self, batches: &'b [EventBatch]) -> Vec<Vec<Event<'b>>> {
        if self.holds_too_many_keys() {
            return Vec::new();
        }
        let mut lists: Vec<Vec<Event<'b>>> = Vec::new();
        let mut index_of_key = BTreeMap::new();
        for event in batches.iter().flat_map(|batch| self.sendable(batch)) {
            let index = *index_of_key.entry(key_of(event)).or_insert_with(|| {
                lists.push(Vec::new());
                lists.len() - 1
            });
            lists[index].push(event);
        }
        lists
    }

    /// Returns whether so many keys are held that only their events are tried.
    pub(super) fn holds_too_many_keys(&self) -> bool {
        self.held.len() >= MAX_HELD
    }

    /// Returns the events to try again now, those that are most overdue first. Returns none during
    /// the pause that [`Self::pause_retries`] begins.
    pub(super) fn due(&self) -> Vec<&Held> {
        let now = Instant::now();
        if now < self.retries_from {
            return Vec::new();
        }
        let mut due = Vec::from_iter(self.held.values().filter(|held| held.due <= now));
        due.sort_by_key(|held| held.due);
        due
    }

    /// Postpones all further attempts a little. That spares a receiver that is down, however many
    /// keys are held.
    pub(super) fn pause_retries(&mut self) {
        self.retries_from = Instant::now() + COMMON_PAUSE;
    }

    /// Returns why one of the held keys has failed, or `None` if no key is held.
    pub(super) fn error(&self) -> Option<&str> {
        // The minimum does not depend on the order in which the requests failed.
        self.held.values().map(|held| held.error.as_str()).min()
    }

    pub(super) fn is_fully_accepted(&self, batch: &EventBatch) -> bool {
        let accepted = self.accepted.get(&(batch.position, batch.id));
        accepted.is_some_and(|accepted| accepted.len() == batch.events.len())
    }

    /// Records that the receiver has accepted an event, which releases its key.
    pub(super) fn on_accepted(&mut self, event: Event<'_>) {
        let (batch, index) = event;
        let accepted = self.accepted.entry((batch.position, batch.id)).or_default();
        accepted.insert(index);
        self.release(&key_of(event));
    }

    /// Records that an event has failed, and holds its key. The pause before the next attempt
    /// doubles each time that the same error recurs.
    ///
    /// Returns whether the failure counts as new: true until the pause has grown to
    /// [`LONGEST_PAUSE`].
    pub(super) fn on_failed(&mut self, event: Event<'_>, error: String) -> bool {
        let (batch, index) = event;
        let key = key_of(event);
        let pause = match self.held.get(&key) {
            Some(held) if held.error == error => LONGEST_PAUSE.min(2 * held.pause),
            Some(_) | None => FIRST_PAUSE,
        };
        // `self.cursor` is used only while a key is held, so it may be out of date. Reset it when
        // the first key is held.
        if self.held.is_empty() {
            self.cursor = QUEUE_START;
        }
        let held = Held {
            key: key.clone(),
            blob: batch.blob(self.owner),
            position: batch.position,
            index,
            error,
            pause,
            due: Instant::now() + pause,
        };
        self.held.insert(key, held);
        pause < LONGEST_PAUSE
    }

    /// Releases a key whose event is gone: it was dropped, or another node has delivered it.
    pub(super) fn on_gone(&mut self, held: &Held) {
        self.release(&held.key);
    }

    fn release(&mut self, key: &ObjectKey) {
        if let Some(held) = self.held.remove(key) {
            self.cursor = self.cursor.min(held.position);
        }
    }

    /// Forgets a batch that was deleted.
    pub(super) fn on_deleted(&mut self, batch: &EventBatch) {
        self.accepted.remove(&(batch.position, batch.id));
    }

    /// Forgets the batches before `oldest`, which is the first position that still has one.
    pub(super) fn forget_before(&mut self, oldest: Position) {
        self.accepted = self.accepted.split_off(&(oldest, Uuid::nil()));
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::WallTime;
    use gossip_cdn_protocol::model::bucket::events::{BucketEvent, Dialect, EventKind};

    use super::*;

    /// Returns the batch of that slot, with one event for each key.
    fn batch(slot: u64, keys: &[&str]) -> EventBatch {
        let event = |key: &&str| BucketEvent {
            kind: EventKind::Put,
            time: WallTime(0),
            rule: String::new(),
            dialect: Dialect::Amazon,
            bucket: "photos".to_owned(),
            key: (*key).to_owned(),
            version: None,
            content: None,
            encrypted: None,
            headers: None,
            retention: None,
            legal_hold: None,
            writer: None,
        };
        EventBatch {
            webhook: "hook".to_owned(),
            position: (QUEUE_START.0, slot),
            id: Uuid::nil(),
            events: keys.iter().map(event).collect(),
        }
    }

    #[test]
    fn the_cursor_passes_a_held_key_and_returns_when_it_is_released() {
        let batches = [batch(1, &["a"]), batch(2, &["a"]), batch(3, &["a", "b"])];
        let mut backlog = Backlog::new(OwnerId::FOUNDER);
        backlog.on_failed((&batches[0], 0), "refused".to_owned());
        backlog.advance(&batches);
        assert_eq!(backlog.cursor(), batches[2].position);
        assert_eq!(backlog.sendable_by_key(&batches), [[(&batches[2], 1)]]);

        backlog.on_failed((&batches[2], 1), "refused".to_owned());
        backlog.on_accepted((&batches[0], 0));
        assert_eq!(backlog.cursor(), batches[0].position);
        assert_eq!(
            backlog.sendable_by_key(&batches),
            [[(&batches[1], 0), (&batches[2], 0)]]
        );
    }

    #[test]
    fn a_failure_stops_being_new_until_its_error_changes() {
        let batch = batch(1, &["a"]);
        let mut backlog = Backlog::new(OwnerId::FOUNDER);
        let mut fail = |error: &str| backlog.on_failed((&batch, 0), error.to_owned());
        assert!((0..5).all(|_| fail("refused")));
        assert!(!fail("refused"));
        assert!(fail("timed out"));
    }
}
