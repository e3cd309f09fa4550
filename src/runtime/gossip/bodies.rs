//! Receives and parses the bodies of peer messages within a memory budget, so that peers cannot
//! exhaust this node's memory.
//!
//! 1. A body of up to [`SMALL`] bytes does not count against the budget, so probes and small
//!    queries keep working under any load.
//! 2. In a larger body, the remaining bytes count against the budget until the message is answered.
//!    The budget is [`BUDGET`] bytes, and one IP address may use at most half of it. When the
//!    budget is exhausted, the sender is told to retry later (load shedding).
//! 3. A body that takes longer than [`BULK_CALL`] to arrive is abandoned, because its sender has
//!    timed out by then.
//! 4. Large messages are parsed off the HTTP worker threads, [`PARSERS`] at a time, so that they do
//!    not block other requests.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use actix_web::error::PayloadError;
use actix_web::web::Bytes;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::wire::{BULK_CALL, MAX_BODY};
use gossip_cdn_server::problem::Problem;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::errors;

/// The bytes of each body that do not count against the budget.
pub(super) const SMALL: usize = 16 << 10;
/// The memory for all bodies together, in bytes.
const BUDGET: usize = 64 << 20;
/// How many large messages are parsed at a time.
const PARSERS: usize = 1;

/// Counts the memory of the bodies that are arriving.
#[derive(Debug, Clone)]
pub(super) struct Bodies {
    /// The reserved bytes of the budget, by sender address.
    reserved: Arc<Mutex<BTreeMap<Option<IpAddr>, usize>>>,
    parsers: Arc<Semaphore>,
}

/// The memory of one body; released when it is dropped.
#[derive(Debug)]
pub(super) struct Share<'a> {
    bodies: &'a Bodies,
    from: Option<IpAddr>,
    bytes: usize,
}

impl Default for Bodies {
    fn default() -> Self {
        Self {
            reserved: Arc::default(),
            parsers: Arc::new(Semaphore::new(PARSERS)),
        }
    }
}

impl Bodies {
    /// Receives a whole body, and charges its memory to the address `from`. The memory stays
    /// reserved until the returned share is dropped.
    pub(super) async fn receive<P>(
        &self,
        from: Option<IpAddr>,
        body: &mut P,
    ) -> Result<(Vec<u8>, Share<'_>), Problem>
    where
        P: Stream<Item = Result<Bytes, PayloadError>> + Unpin,
    {
        let mut share = Share {
            bodies: self,
            from,
            bytes: 0,
        };
        let bytes = timeout(BULK_CALL, receive_all(body, &mut share))
            .await
            .map_err(|_| errors::stalled())??;
        Ok((bytes, share))
    }

    /// Calls `parse` with a message, on the blocking pool if the message is large.
    pub(super) async fn parse<T: Send + 'static>(
        &self,
        json: Vec<u8>,
        parse: impl FnOnce(&[u8]) -> T + Send + 'static,
    ) -> Result<T, Problem> {
        if json.len() <= SMALL {
            return Ok(parse(&json));
        }
        // The semaphore is never closed.
        let _permit = self.parsers.acquire().await.map_err(Problem::internal)?;
        spawn_blocking(move || parse(&json))
            .await
            .map_err(Problem::internal)
    }
}

/// Receives all chunks of a body, and grows `share` to cover them. Fails if the body is too large,
/// or the budget is used up.
async fn receive_all<P>(body: &mut P, share: &mut Share<'_>) -> Result<Vec<u8>, Problem>
where
    P: Stream<Item = Result<Bytes, PayloadError>> + Unpin,
{
    let mut bytes = Vec::new();
    while let Some(chunk) = body.next().await {
        let chunk = chunk.map_err(|error| errors::no_message(&error))?;
        let new_length = bytes.len() + chunk.len();
        if new_length > MAX_BODY {
            return Err(errors::message_too_large(MAX_BODY));
        }
        // The first `SMALL` bytes of each body do not count against the budget.
        if !share.try_grow_to(new_length.saturating_sub(SMALL)) {
            return Err(errors::busy(
                "this node is receiving too many large messages; retry later",
            ));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

impl Share<'_> {
    /// Grows this share to so many `bytes` in total. Returns `false` if that would exceed the
    /// budget, or the half of it that one address may use.
    fn try_grow_to(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        let growth = bytes - self.bytes;

        let mut reserved = self.bodies.reserved.lock();
        let new_total = reserved.values().sum::<usize>() + growth;
        let new_for_address = reserved.get(&self.from).copied().unwrap_or(0) + growth;
        if new_total > BUDGET || new_for_address > BUDGET / 2 {
            return false;
        }
        reserved.insert(self.from, new_for_address);
        self.bytes = bytes;
        true
    }
}

impl Drop for Share<'_> {
    /// Returns the memory to the budget.
    fn drop(&mut self) {
        let mut reserved = self.bodies.reserved.lock();
        if let Some(bytes_of_address) = reserved.get_mut(&self.from) {
            *bytes_of_address -= self.bytes;
            if *bytes_of_address == 0 {
                reserved.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use actix_web::ResponseError as _;
    use futures_util::stream;

    use super::*;

    fn chunks(count: usize) -> impl Stream<Item = Result<Bytes, PayloadError>> + Unpin {
        stream::iter((0..count).map(|_| Ok(Bytes::from(vec![b' '; 64 << 10]))))
    }

    #[tokio::test(start_paused = true)]
    #[expect(clippy::disallowed_methods, reason = "bodies come side by side")]
    async fn one_address_takes_half_of_the_memory_and_small_bodies_find_a_place_always() {
        let bodies = Bodies::default();
        let unfinished = |from: u8| {
            let bodies = bodies.clone();
            let from = Some(IpAddr::from([10, 0, 0, from]));
            tokio::spawn(async move {
                bodies
                    .receive(from, &mut chunks(63).chain(stream::pending()))
                    .await
                    .map(drop)
                    .map_err(|why| why.status_code().as_u16())
            })
        };
        let calls: Vec<_> = (0..20).map(|n| unfinished(n / 10)).collect();
        tokio::task::yield_now().await;
        let reserved: Vec<usize> = bodies.reserved.lock().values().copied().collect();
        assert!(
            reserved.len() == 2
                && reserved
                    .iter()
                    .all(|reserved| (BUDGET / 2 - MAX_BODY..=BUDGET / 2).contains(reserved)),
            "{reserved:?}"
        );
        let large = bodies.receive(None, &mut chunks(63)).await;
        assert_eq!(large.unwrap_err().status_code().as_u16(), 503);
        let mut small = stream::iter([Ok(Bytes::from_static(b"{}"))]);
        assert_eq!(bodies.receive(None, &mut small).await.unwrap().0, b"{}");
        let mut ended = Vec::new();
        for call in calls {
            ended.push(call.await.unwrap().unwrap_err());
        }
        ended.sort_unstable();
        assert!(
            ended.iter().all(|status| [408, 503].contains(status)) && ended[0] == 408,
            "{ended:?}"
        );
        assert!(
            bodies.reserved.lock().is_empty(),
            "everything is given back"
        );
    }

    #[tokio::test]
    async fn a_body_beyond_the_bound_is_refused() {
        let refused = Bodies::default()
            .receive(None, &mut chunks((MAX_BODY >> 16) + 1))
            .await
            .unwrap_err();
        assert_eq!(refused.status_code().as_u16(), 413);
    }
}
