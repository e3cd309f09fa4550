//! The body of a prepared response that was a hit in the cache (proposal 0081).
//!
//! It stands for one item on the disk. It is outdated when that item is replaced, moved or removed,
//! when its lifetime ends, and after any purge.

use std::ops::Range;
use std::sync::Arc;

use actix_web::http::header::{self, HeaderMap};
use bytes::Bytes;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::owner::purge::PurgeNumber;
use gossip_cdn_server::request::reuse::BodySource;
use gossip_cdn_service::read::reuse::NetworkClock;

use crate::Cache;
use crate::entries::{Entry, InlineBody};
use crate::origins::Origin;
use crate::request::Request;
use crate::rules::storing;
use crate::status::Outcome;

struct PreparedHit {
    cache: Arc<Cache>,
    origin: Arc<Origin>,
    clock: NetworkClock,
    body: InlineBody,
    /// The latest purge when the entry was known not to be purged.
    latest_purge: PurgeNumber,
    /// From its preparation to the end of its lifetime.
    fresh: Range<WallTime>,
    /// Its age at the start of `fresh`, in milliseconds.
    age: u64,
}

impl Request {
    /// Returns the source for further responses from `entry`, which has just answered this request.
    /// Returns `None` unless the entry is small, fresh, not purged, and the same for all visitors.
    pub(crate) fn prepare(&self, entry: &Entry) -> Option<Box<dyn BodySource>> {
        let cache = self.cache();
        let now = self.now();
        if !storing::varies_only_by_coding(&entry.head.headers) || !entry.head.is_fresh(now) {
            return None;
        }
        // Read the number of the latest purge before `is_purged`. A purge in between then has a
        // higher number, and makes the response outdated.
        let latest_purge = cache.purges.read().number();
        if self.is_purged(entry) {
            return None;
        }
        Some(Box::new(PreparedHit {
            cache: Arc::clone(&self.worker.cache),
            origin: Arc::clone(&self.origin),
            clock: self.worker.service.clock(),
            body: cache.entries.locate_inline(self.key, entry)?,
            latest_purge,
            fresh: now..entry.head.fresh_until(now),
            age: entry.head.age(now),
        }))
    }
}

impl BodySource for PreparedHit {
    fn is_current(&self) -> bool {
        self.fresh.contains(&self.clock.now())
            && self.cache.purges.read().number() == self.latest_purge
            && self.cache.entries.touch_inline(&self.body)
    }

    fn read(&self) -> Option<Bytes> {
        self.cache.entries.read_inline(&self.body)
    }

    /// Counts a hit, and brings the header `Age` up to date.
    fn on_sent(&self, headers: &mut HeaderMap) {
        self.origin.count(Outcome::Hit);
        if let Some(age) = headers.get_mut(header::AGE) {
            let millis_since_prepared = self.clock.now().0.saturating_sub(self.fresh.start.0);
            *age = ((self.age + millis_since_prepared) / 1000).into();
        }
    }
}
