//! Queues the protocol core's disk writes for the store's writer thread, and reports their results
//! to the core. Each write is a `Persist`: a set of changes that is committed atomically.
//!
//! 1. Writes go to the writer in the order in which the core requests them, and are reported as
//!    durable in that order.
//! 2. A write that no caller waits for is delayed by up to [`MAX_DELAY`], so that it can share an
//!    fsync with the next urgent write (group commit). For example, the delivery of a message is
//!    stored together with the client's next message. This batching cuts the latency of a single
//!    client by a third.
//! 3. A block is protected from the moment at which the core asks to pin it, even if its push
//!    ends before the pin is written.

use std::collections::VecDeque;
use std::time::Duration;

use gossip_cdn_protocol::calls::PersistId;
use gossip_cdn_protocol::{Persist, StoreError};
use gossip_cdn_store::{BlockGuard, Room, Store};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self};
use tokio::time::Instant;

use super::changes::News;

/// How long a persist that may wait is held back: longer than one client takes from one message to
/// the next.
const MAX_DELAY: Duration = Duration::from_millis(5);

/// The persists that are not written yet.
pub(super) struct Persists {
    store: Store,
    /// Not passed to the writer yet, oldest first.
    queued: VecDeque<Queued>,
    /// Until when `queued` is held back; `None` if it is empty, or one of its persists is urgent.
    hold_until: Option<Instant>,
    /// Passed to the writer, oldest first.
    writing: VecDeque<Submitted>,
}

/// A persist that the writer does not have yet.
struct Queued {
    persist: Persist,
    /// What to announce once it is durable.
    news: News,
    /// Protects the blocks that the persist pins, until it is written.
    guards: Vec<BlockGuard>,
}

/// A persist that the writer has.
pub(super) struct Submitted {
    pub(super) id: PersistId,
    /// How many changes of the log it has.
    pub(super) log_changes: u64,
    /// What to announce once it is durable.
    pub(super) news: News,
    result: oneshot::Receiver<Result<(), StoreError>>,
    submitted_at: Instant,
    _guards: Vec<BlockGuard>,
}

impl Persists {
    pub(super) fn new(store: Store) -> Self {
        Self {
            store,
            queued: VecDeque::new(),
            hold_until: None,
            writing: VecDeque::new(),
        }
    }

    /// Queues a persist, a set of changes that the core wants on disk, with the `news` to
    /// announce once it is durable. An urgent persist sends the whole queue to the writer without
    /// delay. Otherwise the queue is held back for [`MAX_DELAY`] after its first persist.
    pub(super) fn push(&mut self, persist: Persist, news: News) {
        if !persist.may_wait {
            self.hold_until = None;
        } else if self.queued.is_empty() {
            self.hold_until = Some(Instant::now() + MAX_DELAY);
        }
        let guards = self.store.guard_ahead(&persist);
        self.queued.push_back(Queued {
            persist,
            news,
            guards,
        });
    }

    /// Ends the delay, so that the next [`Persists::submit`] passes on everything.
    pub(super) fn hurry(&mut self) {
        self.hold_until = None;
    }

    /// Returns when the persists that are held back are due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.hold_until
    }

    /// Drops the results of the persists that the writer has.
    pub(super) fn forget_submitted(&mut self) {
        self.writing.clear();
    }

    /// Drops the persists that the writer does not have yet.
    pub(super) fn drop_queued(&mut self) {
        self.queued.clear();
        self.hold_until = None;
    }

    /// Returns whether the writer is idle although a persist is ready for it.
    pub(super) fn is_writer_starved(&self) -> bool {
        self.writing.is_empty() && !self.queued.is_empty() && self.hold_until.is_none()
    }

    /// Returns how long the writer has had the oldest persist that is not written yet.
    pub(super) fn delay(&self) -> Duration {
        self.writing
            .front()
            .map_or(Duration::ZERO, |oldest| oldest.submitted_at.elapsed())
    }

    /// Returns whether every persist is written.
    pub(super) fn are_written(&self) -> bool {
        self.writing.is_empty() && self.queued.is_empty()
    }

    /// Passes the queued persists to the writer, unless they are still held back.
    ///
    /// Returns `false` if the writer's queue is full. The caller must then wait for room, and call
    /// [`Persists::submit_in`].
    pub(super) fn submit(&mut self) -> bool {
        if self.hold_until.is_some_and(|until| until > Instant::now()) {
            return true;
        }
        self.hold_until = None;

        while !self.queued.is_empty() {
            let Some(room) = self.store.try_room() else {
                return false;
            };
            self.submit_in(room);
        }
        true
    }

    /// Passes the oldest queued persist to the writer, in the `room` that was reserved in the
    /// writer's queue.
    pub(super) fn submit_in(&mut self, room: Room) {
        let Some(queued) = self.queued.pop_front() else {
            return;
        };
        let (reply, result) = oneshot::channel();
        self.writing.push_back(Submitted {
            id: queued.persist.id,
            log_changes: queued.persist.log.len() as u64,
            news: queued.news,
            result,
            submitted_at: Instant::now(),
            _guards: queued.guards,
        });
        room.persist(queued.persist, reply);
    }

    /// Removes the oldest submitted persist if it is written or has failed, and returns it with its
    /// result.
    pub(super) fn pop_finished(&mut self) -> Option<(Submitted, Result<(), StoreError>)> {
        let oldest = self.writing.front_mut()?;
        let result = match oldest.result.try_recv() {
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
            if let Some(may_wait) = may_wait {
                persists.push(
                    Persist {
                        may_wait,
                        ..Persist::default()
                    },
                    News::default(),
                );
            }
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
        tokio::time::advance(MAX_DELAY / 2).await;
        assert_eq!(handed_on(Some(true)), 3, "the first one's time counts");
        tokio::time::advance(MAX_DELAY / 2).await;
        assert_eq!(handed_on(None), 5);
        assert_eq!(
            persists.delay(),
            MAX_DELAY,
            "the writer does not run, so it still has the first one"
        );
    }
}
