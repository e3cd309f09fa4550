//! The fetches that are under way, so that concurrent requests for a URL share one (request
//! collapsing).
//!
//! A fetch stays here until its response is stored, so a request always finds either the fetch or
//! the entry.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gossip_cdn_platform::memory_cache::{self, Cache};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::owner::purge::PurgeNumber;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::entries::Entry;
use crate::fill::Fill;
use crate::id::Id;
use crate::status::CacheError;

/// For how many milliseconds a node remembers that it could not store the response for a class of
/// requests.
const UNSTORABLE_FOR: u64 = 60_000;
/// The most such classes that a node remembers.
const MAX_UNSTORABLE: usize = 65_536;
/// A fetch is *slow* if it has no result after this time. It is as long as an origin may be silent
/// before it is probed.
const SLOW_AFTER: Duration = Duration::from_secs(3);

/// The result of a fetch, for the requests that wait for it.
#[derive(Clone)]
pub(crate) enum FlightResult {
    /// Its response is being stored. The body may still be arriving.
    Stored(Arc<Entry>, Option<Arc<Fill>>),
    /// Its response is for one client only.
    NotStored,
    Failed(CacheError),
}

/// A running fetch of a URL.
pub(crate) struct Flight {
    /// The class of requests that may wait for it; `None` if none may.
    class: Option<Id>,
    /// The number of the latest purge when it began.
    pub(crate) begun: PurgeNumber,
    /// Whether the URL was written to since it began, so that its response may be outdated.
    is_invalidated: AtomicBool,
    /// From when on it counts as slow.
    slow_at: Instant,
    /// Whether it goes on without any client, because one was served a stale entry in its place.
    is_in_background: AtomicBool,
    result: watch::Sender<Option<FlightResult>>,
}

/// Held by the task that runs a fetch. Dropping it unregisters the fetch, and wakes the requests
/// that still wait.
pub(crate) struct FlightGuard {
    flights: Arc<Flights>,
    key: Id,
    pub(crate) flight: Arc<Flight>,
}

/// What a request has to do after [`Flights::join`].
pub(crate) enum Role {
    /// Run a new fetch.
    Lead(FlightGuard),
    /// Wait for a fetch that is already running.
    Follow(Arc<Flight>),
}

/// The fetches of a node, by the keys of their URLs.
pub(crate) struct Flights {
    running: Mutex<HashMap<Id, Vec<Arc<Flight>>>>,
    /// When the response for a class of requests last could not be stored (Varnish's
    /// *hit-for-miss*).
    unstorable: Cache<Id, WallTime>,
}

impl Flight {
    pub(crate) fn is_invalidated(&self) -> bool {
        self.is_invalidated.load(Ordering::SeqCst)
    }

    /// Returns the result, or `None` while the fetch still waits for the headers of its response.
    pub(crate) fn result(&self) -> Option<FlightResult> {
        self.result.borrow().clone()
    }

    /// Sleeps until [`SLOW_AFTER`] has passed since the fetch began, even if it has a result by
    /// then.
    pub(crate) async fn until_slow(&self) {
        sleep_until(self.slow_at).await;
    }

    pub(crate) fn is_in_background(&self) -> bool {
        self.is_in_background.load(Ordering::SeqCst)
    }

    /// Waits until no other request waits for this fetch.
    pub(crate) async fn until_no_followers(&self) {
        self.result.closed().await;
    }

    /// Waits for the result of the fetch.
    pub(crate) async fn wait(&self) -> FlightResult {
        let mut receiver = self.result.subscribe();
        let Ok(result) = receiver.wait_for(Option::is_some).await else {
            return FlightResult::NotStored;
        };
        result.clone().unwrap_or(FlightResult::NotStored)
    }
}

impl FlightGuard {
    /// Publishes the result to the requests that wait for this fetch.
    pub(crate) fn complete(&self, result: FlightResult) {
        self.flight.result.send_replace(Some(result));
    }
}

impl Drop for FlightGuard {
    fn drop(&mut self) {
        let mut running = self.flights.running.lock();
        if let Some(flights) = running.get_mut(&self.key) {
            flights.retain(|flight| !Arc::ptr_eq(flight, &self.flight));
            if flights.is_empty() {
                running.remove(&self.key);
            }
        }
        // If the fetch ends without a result, each waiting request fetches for itself.
        self.flight.result.send_modify(|result| {
            if result.is_none() {
                *result = Some(FlightResult::NotStored);
            }
        });
    }
}

impl Flights {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            running: Mutex::default(),
            unstorable: memory_cache::new(MAX_UNSTORABLE),
        })
    }

    /// Finds a running fetch of the URL `key` that has the same `class`, and that `is_usable`
    /// accepts. Otherwise registers a new fetch, for which `begun` is the number of the latest
    /// purge. A fetch without a class is never shared.
    ///
    /// The class is an id for requests that are similar enough to share a response.
    pub(crate) fn join(
        self: &Arc<Self>,
        key: Id,
        class: Option<Id>,
        begun: PurgeNumber,
        is_usable: impl Fn(&Flight) -> bool,
    ) -> Role {
        let mut running = self.running.lock();
        let flights = running.entry(key).or_default();
        if class.is_some() {
            for flight in flights.iter() {
                if flight.class == class && !flight.is_invalidated() && is_usable(flight) {
                    return Role::Follow(Arc::clone(flight));
                }
            }
        }

        let flight = Arc::new(Flight {
            class,
            begun,
            is_invalidated: AtomicBool::new(false),
            slow_at: Instant::now() + SLOW_AFTER,
            is_in_background: AtomicBool::new(false),
            result: watch::Sender::new(None),
        });
        flights.push(Arc::clone(&flight));
        Role::Lead(FlightGuard {
            flights: Arc::clone(self),
            key,
            flight,
        })
    }

    /// Lets a fetch of the URL `key` go on and store its response, even if no request waits for it.
    /// Does nothing if another fetch of its class is in the background already.
    pub(crate) fn move_to_background(&self, key: Id, flight: &Flight) {
        let running = self.running.lock();
        let mut flights = running.get(&key).into_iter().flatten();
        if !flights.any(|other| other.class == flight.class && other.is_in_background()) {
            flight.is_in_background.store(true, Ordering::SeqCst);
        }
    }

    /// Keeps the running fetches of a URL from being stored or joined.
    pub(crate) fn invalidate(&self, key: Id) {
        if let Some(flights) = self.running.lock().get(&key) {
            for flight in flights {
                flight.is_invalidated.store(true, Ordering::SeqCst);
            }
        }
    }

    /// Returns whether the response for this class of requests recently could not be stored.
    pub(crate) fn is_unstorable(&self, class: Id, now: WallTime) -> bool {
        self.unstorable
            .get(&class)
            .is_some_and(|since| now.0.abs_diff(since.0) < UNSTORABLE_FOR)
    }

    pub(crate) fn on_unstorable(&self, class: Id, now: WallTime) {
        self.unstorable.insert(class, now);
    }

    pub(crate) fn on_stored(&self, class: Id) {
        self.unstorable.remove(&class);
    }
}
