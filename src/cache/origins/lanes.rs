//! Limits how many requests wait for the headers of an origin's responses, and shares the limits
//! out by address.
//!
//! 1. A request first waits for its *turn*. The requests of one address get their turns in their
//!    order.
//! 2. A request that the origin has left waiting for [`SLOW`] moves to a larger limit. So long
//!    polls hold up nobody. An upload does not, because it may be its client that is slow.

use std::pin::pin;
use std::time::Duration;

use gossip_cdn_server::pool::{Client, Lines, Permit, Pool};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::status::CacheError;

/// The capacity for the requests that have their turn, in each lane. A lone address gets 288 of it.
const RUNNING: usize = 512;
/// The capacity for the uploads that have their turn. A lone address gets 144 of it.
const UPLOADING: usize = 256;
/// The capacity for all requests, whether they wait for their turn, have it, or are slow.
const ADMITTED: usize = 16_384;
/// After this time a request counts as slow. A guess: few pages take longer.
const SLOW: Duration = Duration::from_secs(2);
/// The capacity for slow requests.
const MAX_SLOW: usize = 4096;

/// Each lane has its own limit, so that private pages cannot hold up the cache's own fetches, and
/// slow uploads can hold up neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The response is expected to be stored.
    Caching,
    /// It is expected to be for one client.
    Passthrough,
    /// The request's body is still arriving from its client.
    Upload,
}

/// The limits of one origin.
#[derive(Debug)]
pub(crate) struct Lanes {
    admitted: Pool,
    queues: [Queue; 3],
    slow: Pool,
}

#[derive(Debug)]
struct Queue {
    running: Pool,
    /// Signals that a permit of `running` has been released.
    freed: Notify,
    /// Only the first request of each client competes for a permit.
    lines: Lines,
}

/// A request's place among the running ones.
struct Turn<'a> {
    queue: &'a Queue,
    permit: Option<Permit>,
}

impl Lanes {
    pub(super) fn new() -> Self {
        let queue = |capacity| Queue {
            running: Pool::new(capacity),
            freed: Notify::new(),
            lines: Lines::default(),
        };
        Self {
            admitted: Pool::new(ADMITTED),
            queues: [queue(RUNNING), queue(RUNNING), queue(UPLOADING)],
            slow: Pool::new(MAX_SLOW),
        }
    }

    /// Runs a request to the origin once `client` gets a turn in `lane`. Fails with
    /// [`CacheError::Busy`] if too many requests are already waiting.
    pub(crate) async fn run<T>(
        &self,
        lane: Lane,
        client: Client,
        request: impl Future<Output = Result<T, CacheError>>,
    ) -> Result<T, CacheError> {
        let _admitted = self.admitted.take(client, 1).ok_or(CacheError::Busy)?;
        let turn = self.queues[lane as usize].wait_for_turn(client).await;
        if lane == Lane::Upload {
            return request.await;
        }
        let mut request = pin!(request);
        if let Ok(response) = timeout(SLOW, &mut request).await {
            return response;
        }

        // A slow request moves to the separate limit for slow ones, if that has room, so that it
        // does not keep the other requests waiting.
        let slow_permit = self.slow.take(client, 1);
        if slow_permit.is_some() {
            drop(turn);
        }
        request.await
    }
}

impl Queue {
    /// Waits until the client's earlier requests have had their turn, and a permit is free.
    async fn wait_for_turn(&self, client: Client) -> Turn<'_> {
        let _first_in_line = self.lines.join(client).await;
        loop {
            // Subscribe before trying, so that no release is missed.
            let freed = self.freed.notified();
            if let Some(permit) = self.running.take(client, 1) {
                return Turn {
                    queue: self,
                    permit: Some(permit),
                };
            }
            freed.await;
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        // The permit must be free before the waiting requests wake up.
        self.permit = None;
        self.queue.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;
    use futures_util::future::{join_all, pending};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_address_gets_a_bounded_share_and_its_slow_requests_make_way() {
        let lanes = Lanes::new();
        let begun = Cell::new(0);
        let [greedy, other] = [1, 2].map(|host| Client::at([192, 0, 2, host].into()));
        let hang = async || {
            begun.set(begun.get() + 1);
            pending::<Result<(), CacheError>>().await
        };
        let mut polls = Box::pin(join_all(
            (0..1000).map(|_| lanes.run(Lane::Caching, greedy, hang())),
        ));
        assert!(timeout(SLOW / 2, &mut polls).await.is_err());
        assert_eq!(begun.get(), 288);
        let quick = |lane, client| {
            lanes
                .run(lane, client, async { Ok(()) })
                .now_or_never()
                .is_some()
        };
        assert_eq!(
            [
                quick(Lane::Caching, greedy),
                quick(Lane::Passthrough, greedy),
                quick(Lane::Caching, other)
            ],
            [false, true, true]
        );
        assert!(timeout(SLOW * 4, &mut polls).await.is_err());
        assert!(begun.get() == 1000 && quick(Lane::Caching, greedy));
    }
}
