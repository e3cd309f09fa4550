//! The fetches that are under way, so that concurrent requests for a URL share one (request
//! collapsing).
//!
//! A fetch stays here until its response is stored, so a request always finds the one or the other.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::purge::PurgeNumber;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::entries::Entry;
use crate::fill::Fill;
use crate::id::Id;
use crate::status::CacheError;

/// For how many milliseconds a node remembers that it could not store the response to a kind of
/// request.
const REMEMBERED_FOR: u64 = 60_000;
/// How many such kinds it remembers.
const MAX_REMEMBERED: usize = 65_536;

/// How a fetch has ended, for those who wait for it.
#[derive(Clone)]
pub(crate) enum FlightResult {
    /// Its response is being stored. The body may still be arriving.
    Stored(Arc<Entry>, Option<Arc<Fill>>),
    /// Its response is for one client only.
    NotStored,
    Failed(CacheError),
}

/// A fetch of a URL.
pub(crate) struct Flight {
    /// The requests that may wait for it; `None` if none may.
    class: Option<Id>,
    /// The number of the purges when it began.
    pub(crate) begun: PurgeNumber,
    /// Whether a write to the URL has overtaken it.
    is_invalidated: AtomicBool,
    result: watch::Sender<Option<FlightResult>>,
}

/// The duty to run a fetch. Dropping it ends the fetch, and releases all who still wait.
pub(crate) struct FlightGuard {
    flights: Arc<Flights>,
    key: Id,
    pub(crate) flight: Arc<Flight>,
}

pub(crate) enum Role {
    Lead(FlightGuard),
    Follow(Arc<Flight>),
}

/// The fetches of a node, by the keys of their URLs.
pub(crate) struct Flights {
    running: Mutex<HashMap<Id, Vec<Arc<Flight>>>>,
    /// When the response to a kind of request last could not be stored (Varnish's *hit-for-miss*).
    unstorable: quick_cache::sync::Cache<Id, WallTime>,
}

impl Flight {
    pub(crate) fn is_invalidated(&self) -> bool {
        self.is_invalidated.load(Ordering::SeqCst)
    }

    /// How it has ended; `None` while it waits for the headers of its response.
    pub(crate) fn result(&self) -> Option<FlightResult> {
        self.result.borrow().clone()
    }

    /// Completes when no other request waits for it.
    pub(crate) async fn abandoned(&self) {
        self.result.closed().await;
    }

    pub(crate) async fn wait(&self) -> FlightResult {
        let mut result = self.result.subscribe();
        result
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|result| result.clone())
            .unwrap_or(FlightResult::NotStored)
    }
}

impl FlightGuard {
    pub(crate) fn complete(&self, result: FlightResult) {
        self.flight.result.send_replace(Some(result));
    }
}

impl Drop for FlightGuard {
    fn drop(&mut self) {
        let mut running = self.flights.running.lock();
        running
            .entry(self.key)
            .and_modify(|all| all.retain(|flight| !Arc::ptr_eq(flight, &self.flight)));
        if running.get(&self.key).is_some_and(Vec::is_empty) {
            running.remove(&self.key);
        }
        self.flight
            .result
            .send_modify(|result| _ = result.get_or_insert(FlightResult::NotStored));
    }
}

impl Flights {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            running: Mutex::default(),
            unstorable: quick_cache::sync::Cache::new(MAX_REMEMBERED),
        })
    }

    /// Follows a running fetch of that kind which `is_usable` accepts, or else begins one.
    pub(crate) fn join(
        self: &Arc<Self>,
        key: Id,
        class: Option<Id>,
        begun: PurgeNumber,
        is_usable: impl Fn(&Flight) -> bool,
    ) -> Role {
        let mut running = self.running.lock();
        let all = running.entry(key).or_default();
        if let Some(flight) = all.iter().find(|flight| {
            class.is_some()
                && flight.class == class
                && !flight.is_invalidated()
                && is_usable(flight)
        }) {
            return Role::Follow(Arc::clone(flight));
        }
        let flight = Arc::new(Flight {
            class,
            begun,
            is_invalidated: false.into(),
            result: watch::Sender::new(None),
        });
        all.push(Arc::clone(&flight));
        Role::Lead(FlightGuard {
            flights: Arc::clone(self),
            key,
            flight,
        })
    }

    /// Keeps the running fetches of a URL from being stored or joined.
    pub(crate) fn invalidate(&self, key: Id) {
        self.running
            .lock()
            .get(&key)
            .into_iter()
            .flatten()
            .for_each(|flight| flight.is_invalidated.store(true, Ordering::SeqCst));
    }

    pub(crate) fn is_unstorable(&self, class: Id, now: WallTime) -> bool {
        self.unstorable
            .get(&class)
            .is_some_and(|since| now.0.abs_diff(since.0) < REMEMBERED_FOR)
    }

    pub(crate) fn on_unstorable(&self, class: Id, now: WallTime) {
        self.unstorable.insert(class, now);
    }

    pub(crate) fn on_stored(&self, class: Id) {
        self.unstorable.remove(&class);
    }
}
