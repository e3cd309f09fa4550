//! Queues the protocol core's disk writes for the store's writer thread, and reports their results
//! to the core. Each write is a `Persist`: a set of changes that is committed atomically.
//!
//! 1. Writes go to the writer in the order in which the core requests them, and are reported as
//!    durable in that order.
//! 2. A write that no caller waits for is delayed by up to [`COMPANY`], so that it can share an
//!    fsync with the next urgent write (group commit). For example, the delivery of a message is
//!    stored together with the client's next message. This batching cuts the latency of a single
//!    client by a third.
//! 3. A block is protected from the moment at which the core asks to pin it, even if its transfer
//!    ends before the pin is written.

use std::collections::VecDeque;
use std::time::Duration;

use gossip_cdn_protocol::calls::PersistId;
use gossip_cdn_protocol::{Persist, StoreError};
use gossip_cdn_schema::events::EventData;
use gossip_cdn_store::{Pin, Room, Store};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self};
use tokio::time::Instant;

/// How long a persist that may wait is held back: longer than one client takes from one message to
/// the next.
const COMPANY: Duration = Duration::from_millis(5);

/// The persists that are not written yet.
pub(super) struct Persists {
    store: Store,
    /// Not passed to the writer yet; each with the changes to announce once it is durable, and its
    /// pins.
    asked: VecDeque<(Persist, Vec<EventData>, Vec<Pin>)>,
    /// When to pass on `asked`, while all of them may wait.
    until: Option<Instant>,
    /// Passed to the writer, oldest first.
    writing: VecDeque<Writing>,
}

/// A persist that the writer has.
pub(super) struct Writing {
    pub(super) token: PersistId,
    /// How many changes of the log it has.
    pub(super) log: u64,
    /// What to announce if it is durable.
    pub(super) events: Vec<EventData>,
    durable: oneshot::Receiver<Result<(), StoreError>>,
    since: Instant,
    _pins: Vec<Pin>,
}

impl Persists {
    pub(super) fn new(store: Store) -> Self {
        Self {
            store,
            asked: VecDeque::new(),
            until: None,
            writing: VecDeque::new(),
        }
    }

    pub(super) fn push(&mut self, persist: Persist, events: Vec<EventData>) {
        if !persist.may_wait {
            self.until = None;
        } else if self.asked.is_empty() {
            self.until = Some(Instant::now() + COMPANY);
        }
        let pins = self.store.pin_ahead(&persist);
        self.asked.push_back((persist, events, pins));
    }

    /// Ends the waiting time: the next [`Persists::submit`] passes on everything.
    pub(super) fn hurry(&mut self) {
        self.until = None;
    }

    /// When the persists that are held back are due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.until
    }

    /// Drops the results of the persists that the writer has.
    pub(super) fn let_go(&mut self) {
        self.writing.clear();
    }

    /// Drops the persists that the writer does not have yet.
    pub(super) fn clear(&mut self) {
        self.asked.clear();
        self.until = None;
    }

    /// Whether the writer is idle although a persist is ready for it.
    pub(super) fn keep_writer_waiting(&self) -> bool {
        self.writing.is_empty() && !self.asked.is_empty() && self.until.is_none()
    }

    /// How long the writer has had the oldest persist that is not written yet.
    pub(super) fn delay(&self) -> Duration {
        self.writing
            .front()
            .map_or(Duration::ZERO, |oldest| oldest.since.elapsed())
    }

    /// Whether every persist is written.
    pub(super) fn are_written(&self) -> bool {
        self.writing.is_empty() && self.asked.is_empty()
    }

    /// Passes all persists to the writer, if they are due. Returns false if the writer's queue is
    /// full; the next one then goes through [`Persists::submit_in`].
    pub(super) fn submit(&mut self) -> bool {
        if self.until.is_some_and(|until| until > Instant::now()) {
            return true;
        }
        self.until = None;
        while !self.asked.is_empty() {
            let Some(room) = self.store.try_room() else {
                return false;
            };
            self.submit_in(room);
        }
        true
    }

    /// Passes the next persist to the writer, in the room that was reserved in its queue.
    pub(super) fn submit_in(&mut self, room: Room) {
        let Some((persist, events, _pins)) = self.asked.pop_front() else {
            return;
        };
        let (reply, durable) = oneshot::channel();
        let log = persist.log.len() as u64;
        let since = Instant::now();
        self.writing.push_back(Writing {
            token: persist.id,
            log,
            events,
            durable,
            since,
            _pins,
        });
        room.persist(persist, reply);
    }

    /// The next persist that is written or has failed, and its result.
    pub(super) fn written(&mut self) -> Option<(Writing, Result<(), StoreError>)> {
        let result = match self.writing.front_mut()?.durable.try_recv() {
            Ok(result) => result,
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Closed) => {
                Err(StoreError("the store's writer thread has stopped".into()))
            }
        };
        Some((self.writing.pop_front()?, result))
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_store::Options;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_nobody_waits_for_goes_with_what_is_urgent_or_after_a_while() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _writer) = Store::open(dir.path(), Options::small("test", [7; 32])).unwrap();
        let mut persists = Persists::new(store);
        let mut handed_on = |may_wait: Option<bool>| {
            may_wait.into_iter().for_each(|may_wait| {
                persists.push(
                    Persist {
                        may_wait,
                        ..Persist::default()
                    },
                    vec![],
                )
            });
            persists.submit();
            persists.writing.len()
        };
        assert_eq!(
            (
                handed_on(Some(true)),
                handed_on(Some(true)),
                handed_on(Some(false))
            ),
            (0, 0, 3)
        );
        assert_eq!(handed_on(Some(true)), 3);
        tokio::time::advance(COMPANY / 2).await;
        assert_eq!(handed_on(Some(true)), 3, "the first one's time counts");
        tokio::time::advance(COMPANY / 2).await;
        assert_eq!(handed_on(None), 5);
        assert_eq!(
            persists.delay(),
            COMPANY,
            "the writer does not run, so it still has the first one"
        );
    }
}
