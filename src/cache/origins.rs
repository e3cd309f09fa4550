//! An origin: its settings, its servers, its limits and its counters.

mod health;
mod lanes;
mod limit;

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use gossip_cdn_protocol::model::owner::purge::PurgeTarget;
use gossip_cdn_schema::cache::OriginResponse;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub(crate) use self::health::Server;
pub(crate) use self::lanes::Lane;
use self::lanes::Lanes;
use self::limit::Limit;
pub(crate) use self::limit::{MAX_WAIT, Slot};
use crate::id::Id;
use crate::status::Outcome;

/// The least time between two log lines about the errors of an origin.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// After a page that could not be shared, this many shareable pages must follow before new pages
/// are fetched through their homes again.
const PAGES_TO_TRUST: u8 = 9;

/// The settings of an origin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OriginConfig {
    /// The name of its site.
    pub site: String,
    /// Its name in that site.
    pub name: String,
    /// The first domain of that site.
    pub domain: String,
    /// The base URLs of its servers, without a final slash. The first healthy one is used.
    pub urls: Vec<String>,
    /// How long a server may stay silent, before its response or within it.
    pub timeout: Duration,
    /// The most requests of this node that may wait for its response headers at a time; at least 1.
    pub max_requests: Option<u16>,
    /// The value of `Host`, in place of the public name.
    pub host: Option<String>,
    /// The name in TLS, in place of the one in `Host`.
    pub sni: Option<String>,
    /// The only authorities to trust, in PEM.
    pub ca: Option<String>,
    /// The zone whose nodes are the homes of its URLs.
    pub shield: Option<String>,
    /// Whether it is a mirror: it gets its own name instead of the public one, and more of its
    /// responses are shared.
    pub is_mirror: bool,
    /// The headers that an anonymous request may have besides the usual ones, in lowercase.
    pub anonymous_headers: Vec<String>,
}

/// What the rules of a site change about a request or the lifetime of its response. It is part of
/// the key, so a response that was stored under other rules is not served.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Terms {
    /// The lifetime of a response that says nothing about caching, in seconds.
    pub lifetime: Option<u64>,
    /// The default of `stale-if-error`, in seconds.
    pub stale: Option<u64>,
    /// A hash of the list of private cookies. A response that was fetched with one must not outlast
    /// a change of it.
    pub private_cookies: Option<u64>,
    /// The headers that are set for the origin, with names in lowercase. An empty value removes
    /// one.
    pub headers: Vec<(String, String)>,
    /// The path and the query of a proxy rule. The origin gets them in place of the public ones,
    /// and its own name.
    pub target: Option<String>,
}

/// A URL as a client has requested it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PublicUrl {
    pub(crate) is_https: bool,
    /// The host name, in lowercase.
    pub(crate) name: String,
    /// The port in `Host`, if there is one.
    pub(crate) port: Option<u16>,
    /// The path and the query, byte for byte.
    pub(crate) path: String,
}

/// A web server behind a site, with its backups.
#[derive(Debug)]
pub struct Origin {
    /// Its settings.
    pub config: OriginConfig,
    /// The hash of those settings that can change a response.
    id: Id,
    /// One for each URL.
    pub(crate) servers: Vec<Server>,
    pub(crate) lanes: Lanes,
    /// `None` without `max_requests`.
    pub(crate) limit: Option<Limit>,
    /// How many more pages must turn out to be shared: see [`PAGES_TO_TRUST`].
    pages_until_shared: AtomicU8,
    /// When an error was last logged.
    last_logged: Mutex<Option<Instant>>,
    /// The number of requests with each [`Outcome`].
    requests: [AtomicU64; Outcome::NAMES.len()],
    pub(crate) sent_requests: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
}

impl OriginConfig {
    /// Returns the purge target for all responses of this origin under `domain`, which may be a
    /// wildcard. As in the cache key, an origin is known by its first URL.
    pub fn purge_target(&self, domain: &str) -> PurgeTarget {
        let url = self.urls.first().map_or("", String::as_str);
        // No header can name a group with a line break.
        PurgeTarget::group(domain, &format!("origin\n{url}"))
    }
}

impl PublicUrl {
    /// Returns the name with the port, as in `Host`.
    pub(crate) fn host(&self) -> String {
        match self.port {
            Some(port) => format!("{}:{port}", self.name),
            None => self.name.clone(),
        }
    }
}

impl Origin {
    /// Creates an origin whose servers are all assumed to be up.
    pub(crate) fn new(config: OriginConfig) -> Self {
        // These settings can change a response, so their hash is in every cache key. So is the
        // site, because another one may take over a host name, and need not have the same guards.
        let settings = serde_json::json!([
            config.site,
            config.urls.first(),
            config.host,
            config.sni,
            config.is_mirror,
            config.anonymous_headers
        ]);
        Self {
            id: Id::of([settings.to_string()]),
            servers: config.urls.iter().cloned().map(Server::new).collect(),
            lanes: Lanes::new(),
            limit: config.max_requests.map(|most| Limit::new(most.into())),
            pages_until_shared: AtomicU8::default(),
            last_logged: Mutex::default(),
            requests: Default::default(),
            sent_requests: AtomicU64::default(),
            received_bytes: AtomicU64::default(),
            config,
        }
    }

    /// Computes the cache key of a URL. The origin learns the client's scheme and port, so both are
    /// in the key.
    pub(crate) fn key(&self, url: &PublicUrl, terms: &Terms) -> Id {
        let mut text = Vec::with_capacity(256);
        serde_json::to_writer(&mut text, &(url, terms))
            .expect("these types are JSON, and a vector takes any bytes");
        Id::of([&self.id.bytes()[..], &text])
    }

    /// Returns how long a request may take until its response begins or it fails. With a limit on
    /// requests, that includes the wait for a slot.
    pub(crate) fn longest_wait(&self) -> Duration {
        match self.limit {
            Some(_) => MAX_WAIT + self.config.timeout,
            None => self.config.timeout,
        }
    }

    /// Returns whether all servers of the origin are down.
    pub(crate) fn is_down(&self) -> bool {
        self.servers.iter().all(Server::is_down)
    }

    /// Returns whether a page that this node has not seen yet can probably be shared.
    pub(crate) fn shares_pages(&self) -> bool {
        self.pages_until_shared.load(Ordering::Relaxed) == 0
    }

    /// Records whether a page could be shared. One that could not makes [`Self::shares_pages`]
    /// false, until [`PAGES_TO_TRUST`] shareable pages have followed.
    pub(crate) fn on_page(&self, is_shared: bool) {
        let remaining = if is_shared {
            self.pages_until_shared
                .load(Ordering::Relaxed)
                .saturating_sub(1)
        } else {
            PAGES_TO_TRUST
        };
        self.pages_until_shared.store(remaining, Ordering::Relaxed);
    }

    /// Logs why a server has not answered, at most once in each [`LOG_INTERVAL`].
    pub(crate) fn on_error(&self, server: &Server, error: &(dyn Error + 'static)) {
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_some_and(|time| time.elapsed() <= LOG_INTERVAL) {
            return;
        }
        *last_logged = Some(Instant::now());

        let causes: Vec<_> = std::iter::successors(Some(error), |error| (*error).source())
            .map(ToString::to_string)
            .collect();
        tracing::warn!(
            site = self.config.site,
            origin = server.url,
            "a request to the origin got no response: {}",
            causes.join(": ")
        );
    }

    pub(crate) fn count(&self, outcome: Outcome) {
        self.requests[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Reports the settings, the health and the counters of the origin.
    pub(crate) fn describe(&self) -> OriginResponse {
        let mut requests = BTreeMap::new();
        for (name, counter) in Outcome::NAMES.into_iter().zip(&self.requests) {
            requests.insert(name.to_owned(), counter.load(Ordering::Relaxed));
        }
        let hits = requests[Outcome::Hit.name()];
        let total: u64 = requests.values().sum();
        let hit_rate = hits as f64 / total.max(1) as f64;

        let down = self.servers.iter().filter(|server| server.is_down());
        OriginResponse {
            domain: self.config.domain.clone(),
            urls: self.config.urls.clone(),
            down: down.map(|server| server.url.clone()).collect(),
            shield: self.config.shield.clone(),
            requests,
            hit_rate: (hit_rate * 1000.0).round() / 1000.0,
            origin_requests: self.sent_requests.load(Ordering::Relaxed),
            origin_bytes: self.received_bytes.load(Ordering::Relaxed),
        }
    }
}
