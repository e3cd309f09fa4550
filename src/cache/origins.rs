//! The origins that the node's configuration names, and their counters.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix_web::http::header::HeaderValue;
use gossip_cdn_schema::cache::OriginResponse;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::id::Id;
use crate::status::{CacheError, Outcome};

/// The most requests in a [`Lane`] that wait for the headers of an origin's response.
const MAX_RUNNING: usize = 256;
/// The most such requests, with those that wait for their turn.
const MAX_ADMITTED: usize = 4096;
/// The least time between two log lines about the errors of an origin.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Requests without a body have two separate limits, so that long polls cannot hold up the cache's own fetches.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Lane {
    /// The response is expected to be stored.
    Caching,
    /// It is expected to be for one client.
    Passing,
}

/// The settings of an origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OriginConfig {
    /// The base URL of the server, without a final slash.
    pub url: String,
    /// Whether the server is a mirror: it gets its own name instead of the public one, and more of its responses are
    /// shared.
    pub is_mirror: bool,
}

/// A URL under the name of an origin, as a client has requested it.
#[derive(Debug, Clone)]
pub(crate) struct PublicUrl {
    pub(crate) is_https: bool,
    /// The port in `Host`, if there is one.
    pub(crate) port: Option<u16>,
    /// The path and the query, byte for byte.
    pub(crate) path: String,
}

/// A host name, and the web server behind it.
#[derive(Debug)]
pub struct Origin {
    /// The host name that clients use, in lowercase.
    pub name: String,
    pub(crate) config: OriginConfig,
    pub(crate) name_header: HeaderValue,
    /// For each [`Lane`], the permits to wait and those to run.
    lanes: [[Semaphore; 2]; 2],
    /// When an error was last logged.
    logged: Mutex<Option<Instant>>,
    /// By the position in [`Outcome::ALL`].
    requests: [AtomicU64; Outcome::ALL.len()],
    pub(crate) sent_requests: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
}

/// The origins by their names.
pub(crate) type Origins = BTreeMap<String, Arc<Origin>>;

/// The origins with those settings, by name. An origin that has not changed keeps its counters and its limits.
pub(crate) fn updated(old: &Origins, configs: BTreeMap<String, OriginConfig>) -> Origins {
    let origin = |(name, config): (String, OriginConfig)| {
        let kept = old.get(&name).filter(|origin| origin.config == config).cloned();
        Some((name.clone(), kept.or_else(|| Origin::new(name, config).map(Arc::new))?))
    };
    configs.into_iter().filter_map(origin).collect()
}

impl Origin {
    fn new(name: String, config: OriginConfig) -> Option<Self> {
        Some(Self {
            name_header: HeaderValue::try_from(&name).ok()?,
            name,
            config,
            lanes: [[MAX_ADMITTED, MAX_RUNNING]; 2].map(|limits| limits.map(Semaphore::new)),
            logged: Mutex::default(),
            requests: Default::default(),
            sent_requests: AtomicU64::default(),
            received_bytes: AtomicU64::default(),
        })
    }

    /// The public name with the port of a URL, as in `Host`.
    pub(crate) fn public_host(&self, url: &PublicUrl) -> HeaderValue {
        let with_port = url.port.and_then(|port| HeaderValue::try_from(format!("{}:{port}", self.name)).ok());
        with_port.unwrap_or_else(|| self.name_header.clone())
    }

    /// The key of a URL. The origin learns the client's scheme and port, so these are part of the key. So are the
    /// settings, because what was stored under other rules must not be served.
    pub(crate) fn key(&self, url: &PublicUrl) -> Id {
        let OriginConfig { url: base, is_mirror } = &self.config;
        let flags = [u8::from(*is_mirror), u8::from(url.is_https), u8::from(url.port.is_some())];
        Id::of([base.as_bytes(), &flags, self.name.as_bytes(), &url.port.unwrap_or_default().to_le_bytes(), url.path.as_bytes()])
    }

    /// Waits until another request may go to the origin.
    pub(crate) async fn turn(&self, lane: Lane) -> Result<[SemaphorePermit<'_>; 2], CacheError> {
        let [admitted, running] = &self.lanes[lane as usize];
        Ok([admitted.try_acquire().map_err(|_| CacheError::Busy)?, running.acquire().await.map_err(|_| CacheError::Busy)?])
    }

    /// Logs why the origin has not answered, but not for every request of an outage.
    pub(crate) fn on_error(&self, error: &(dyn Error + 'static)) {
        let mut logged = self.logged.lock();
        if logged.is_none_or(|logged| logged.elapsed() > LOG_INTERVAL) {
            *logged = Some(Instant::now());
            let causes: Vec<_> = std::iter::successors(Some(error), |error| (*error).source()).map(ToString::to_string).collect();
            tracing::warn!(name = self.name, origin = self.config.url, "a request to the origin got no response: {}", causes.join(": "));
        }
    }

    pub(crate) fn count(&self, outcome: Outcome) {
        self.requests[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn describe(&self) -> OriginResponse {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let requests: BTreeMap<_, _> = Outcome::ALL.map(str::to_owned).into_iter().zip(self.requests.iter().map(read)).collect();
        let hit_rate = read(&self.requests[Outcome::Hit as usize]) as f64 / requests.values().sum::<u64>().max(1) as f64;
        let (origin_requests, origin_bytes) = (read(&self.sent_requests), read(&self.received_bytes));
        let url = self.config.url.clone();
        OriginResponse { url, requests, hit_rate: (hit_rate * 1000.0).round() / 1000.0, origin_requests, origin_bytes }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn an_origin_gets_a_bounded_number_of_requests_and_the_queue_is_bounded_too() {
        let origin = Origin::new("a.test".into(), OriginConfig { url: "http://b".into(), is_mirror: false }).unwrap();
        let mut turns: Vec<_> = (0..MAX_ADMITTED).map(|_| Box::pin(origin.turn(Lane::Caching))).collect();
        let running: Vec<_> = turns.iter_mut().filter_map(|turn| turn.now_or_never()).collect();
        assert_eq!(running.len(), MAX_RUNNING);
        assert!(matches!(origin.turn(Lane::Caching).now_or_never(), Some(Err(CacheError::Busy))));
        assert!(matches!(origin.turn(Lane::Passing).now_or_never(), Some(Ok(_))));
    }
}
