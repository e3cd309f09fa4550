//! The `max_requests` of an origin: how many requests of this node may wait for its headers at a
//! time, over all lanes and methods.
//!
//! 1. A request holds a *slot* until the origin answers it. That is so even if its visitor has
//!    left, because most servers finish their work anyway.
//! 2. The addresses take turns at the free slots, however many requests each has sent.
//! 3. Uploads get at most half of the slots, because their clients decide how long they take.

use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_server::pool::{Client, Lines, Pool};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::Lane;
use crate::status::CacheError;

/// How long a request waits for a slot.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(10);
/// The capacity for the requests that wait for a slot.
const MAX_WAITING: usize = 16_384;

/// The slots of an origin that has `max_requests`.
#[derive(Debug)]
pub(crate) struct Limit {
    all: Slots,
    uploads: Slots,
    waiting: Pool,
}

#[derive(Debug)]
struct Slots {
    free: Arc<Semaphore>,
    /// Only the first request of each client competes for a slot.
    lines: Lines,
    /// How many requests wait for one of these slots.
    waiting: watch::Sender<usize>,
}

/// The right to have one request at the origin.
#[derive(Debug)]
pub(crate) struct Slot {
    _among_all: OwnedSemaphorePermit,
    _among_uploads: Option<OwnedSemaphorePermit>,
}

impl Limit {
    pub(super) fn new(max_requests: usize) -> Self {
        Self {
            all: Slots::new(max_requests),
            uploads: Slots::new(max_requests.div_ceil(2)),
            waiting: Pool::new(MAX_WAITING),
        }
    }

    /// Waits for a slot. Fails with [`CacheError::Overloaded`] after [`MAX_WAIT`], or at once if
    /// too many requests are waiting already.
    pub(crate) async fn take(&self, lane: Lane, client: Client) -> Result<Slot, CacheError> {
        let _waiting = self.waiting.take(client, 1).ok_or(CacheError::Overloaded)?;
        let taking = async {
            // An upload first waits among the uploads, so that it holds none of the common slots
            // meanwhile.
            let among_uploads = match lane {
                Lane::Upload => Some(self.uploads.take(client).await),
                Lane::Caching | Lane::Passthrough => None,
            };
            Slot {
                _among_all: self.all.take(client).await,
                _among_uploads: among_uploads,
            }
        };
        timeout(MAX_WAIT, taking)
            .await
            .map_err(|_| CacheError::Overloaded)
    }

    /// Completes as soon as some request has to wait because all slots are taken.
    pub(crate) async fn until_exceeded(&self) {
        let mut waiting = self.all.waiting.subscribe();
        waiting.wait_for(|waiting| *waiting > 0).await.ok();
    }
}

impl Slots {
    fn new(count: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(count)),
            lines: Lines::default(),
            waiting: watch::Sender::new(0),
        }
    }

    /// Takes a free slot, or waits for one behind the earlier requests of `client`.
    async fn take(&self, client: Client) -> OwnedSemaphorePermit {
        // This overtakes nobody: the semaphore hands a released permit to its first waiter.
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
            return permit;
        }
        let _counted = Waiter::new(&self.waiting);
        // Only the first request of each client waits at the semaphore, so the clients take turns.
        let _first_in_line = self.lines.join(client).await;
        Arc::clone(&self.free)
            .acquire_owned()
            .await
            .expect("the semaphore is never closed")
    }
}

/// Counts a request as waiting until this is dropped.
struct Waiter<'a>(&'a watch::Sender<usize>);

impl<'a> Waiter<'a> {
    fn new(count: &'a watch::Sender<usize>) -> Self {
        count.send_modify(|count| *count += 1);
        Self(count)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        // The closure returns false so that nobody is woken: nobody waits for the count to fall.
        self.0.send_if_modified(|count| {
            *count -= 1;
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    fn address(last: u8) -> Client {
        Client::at([192, 0, 2, last].into())
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_take_turns() {
        let limit = Limit::new(1);
        let take = |last| Box::pin(limit.take(Lane::Caching, address(last)));
        let running = take(1).await.unwrap();
        assert!(limit.until_exceeded().now_or_never().is_none());
        let [mut second, mut third, mut other] = [1, 1, 2].map(take);
        for waiting in [&mut second, &mut third, &mut other] {
            assert!(waiting.now_or_never().is_none());
        }
        assert!(limit.until_exceeded().now_or_never().is_some());

        drop(running);
        drop(second.await.unwrap());
        let _other = other.await.unwrap();
        assert_eq!(third.await.unwrap_err(), CacheError::Overloaded);
        assert!(limit.until_exceeded().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_uploads_leave_slots_for_other_requests() {
        let limit = Limit::new(2);
        let _stalled = limit.take(Lane::Upload, address(1)).await.unwrap();
        let mut next = pin!(limit.take(Lane::Upload, address(2)));
        assert!((&mut next).now_or_never().is_none());
        assert!(limit.take(Lane::Caching, address(3)).await.is_ok());
    }
}
