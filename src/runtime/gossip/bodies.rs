//! Receives and parses the bodies of peer messages within a memory budget, so that peers cannot
//! exhaust this node's memory.
//!
//! 1. A body of up to [`SMALL`] bytes does not count against the budget, so probes and small
//!    queries keep working under any load.
//! 2. In a larger body, the remaining bytes count against the budget until the message is answered.
//!    The budget is [`MOST`] bytes, and one IP address may use at most half of it. When the budget
//!    is exhausted, the sender is told to retry later (load shedding).
//! 3. A body that takes longer than [`BULK_CALL`] to arrive is abandoned, because its sender has
//!    timed out by then.
//! 4. Large messages are parsed off the HTTP worker threads, [`READERS`] at a time, so that they do
//!    not block other requests.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use actix_web::error::PayloadError;
use actix_web::web::Bytes;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_protocol::wire::{BULK_CALL, MAX_BODY};
use gossip_cdn_server::problem::Problem;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::errors;

/// The bytes of each body that do not count.
pub(super) const SMALL: usize = 16 << 10;
/// Most bytes that count, of all bodies together.
const MOST: usize = 64 << 20;
/// How many large messages are parsed at a time.
const READERS: usize = 1;

/// Counts the memory of the bodies that are arriving.
#[derive(Debug, Clone)]
pub(super) struct Bodies {
    /// Counted bytes by sender address.
    taken: Arc<Mutex<BTreeMap<Option<IpAddr>, usize>>>,
    readers: Arc<Semaphore>,
}

/// The memory of one body; released when it is dropped.
#[derive(Debug)]
pub(super) struct Share<'a> {
    of: &'a Bodies,
    from: Option<IpAddr>,
    bytes: usize,
}

impl Default for Bodies {
    fn default() -> Self {
        Self {
            taken: Arc::default(),
            readers: Arc::new(Semaphore::new(READERS)),
        }
    }
}

impl Bodies {
    /// Receives a whole body. Its memory counts until its share is dropped.
    pub(super) async fn receive<P>(
        &self,
        from: Option<IpAddr>,
        body: &mut P,
    ) -> Result<(Vec<u8>, Share<'_>), Problem>
    where
        P: Stream<Item = Result<Bytes, PayloadError>> + Unpin,
    {
        let mut share = Share {
            of: self,
            from,
            bytes: 0,
        };
        let receiving = async {
            let mut bytes = Vec::new();
            while let Some(piece) = body.next().await {
                let piece = piece.map_err(|fault| errors::no_message(&fault))?;
                if bytes.len() + piece.len() > MAX_BODY {
                    return Err(errors::message_too_large(MAX_BODY));
                }
                if !share.grow((bytes.len() + piece.len()).saturating_sub(SMALL)) {
                    return Err(errors::busy(
                        "this node is receiving too many large messages; retry later",
                    ));
                }
                bytes.extend_from_slice(&piece);
            }
            Ok(bytes)
        };
        let bytes = timeout(BULK_CALL, receiving)
            .await
            .unwrap_or_else(|_| Err(errors::stalled()))?;
        Ok((bytes, share))
    }

    /// Parses a message, on the blocking pool if it is large.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        json: Vec<u8>,
        read: impl FnOnce(&[u8]) -> T + Send + 'static,
    ) -> Result<T, Problem> {
        if json.len() <= SMALL {
            return Ok(read(&json));
        }
        // The semaphore is never closed.
        let _reader = self.readers.acquire().await.map_err(Problem::internal)?;
        spawn_blocking(move || read(&json))
            .await
            .map_err(Problem::internal)
    }
}

impl Share<'_> {
    /// Takes memory for `bytes` bytes in total. False if there is not enough.
    fn grow(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        let mut taken = self.of.taken.lock();
        let more = bytes - self.bytes;
        let all = taken.values().sum::<usize>();
        let own = taken.get(&self.from).copied().unwrap_or(0);
        let fits = all + more <= MOST && own + more <= MOST / 2;
        if fits {
            taken.insert(self.from, own + more);
            self.bytes = bytes;
        }
        fits
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        let mut taken = self.of.taken.lock();
        if let Some(own) = taken.get_mut(&self.from) {
            *own -= self.bytes;
            if *own == 0 {
                taken.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use actix_web::ResponseError as _;
    use futures_util::stream;

    use super::*;

    fn pieces(count: usize) -> impl Stream<Item = Result<Bytes, PayloadError>> + Unpin {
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
                    .receive(from, &mut pieces(63).chain(stream::pending()))
                    .await
                    .map(drop)
                    .map_err(|why| why.status_code().as_u16())
            })
        };
        let calls: Vec<_> = (0..20).map(|n| unfinished(n / 10)).collect();
        tokio::task::yield_now().await;
        let taken: Vec<usize> = bodies.taken.lock().values().copied().collect();
        assert!(
            taken.len() == 2
                && taken
                    .iter()
                    .all(|taken| (MOST / 2 - MAX_BODY..=MOST / 2).contains(taken)),
            "{taken:?}"
        );
        let large = bodies.receive(None, &mut pieces(63)).await;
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
        assert!(bodies.taken.lock().is_empty(), "everything is given back");
    }

    #[tokio::test]
    async fn a_body_beyond_the_bound_is_refused() {
        let refused = Bodies::default()
            .receive(None, &mut pieces((MAX_BODY >> 16) + 1))
            .await
            .unwrap_err();
        assert_eq!(refused.status_code().as_u16(), 413);
    }
}
