//! The state that all connections of one server share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use gossip_cdn_platform::clock::random_bytes;
use parking_lot::Mutex;

use crate::request::RateLimit;

/// What a server counts across its workers.
pub(crate) struct ServerState {
    /// The number of request bodies that handlers are reading.
    pub(super) open_bodies: Arc<AtomicUsize>,
    /// Limits the refusals in the audit log.
    pub(crate) refusals: Mutex<RateLimit>,
    /// The random first half of the ids of requests.
    id_prefix: u32,
    /// The number of ids that were generated.
    ids: AtomicU32,
}

impl ServerState {
    /// Creates the state of a new server.
    pub(crate) fn new() -> Arc<Self> {
        // Without entropy, ids are unique only within this server. That is no reason to refuse
        // requests.
        let id_prefix = u32::from_le_bytes(random_bytes().unwrap_or_default());
        Arc::new(Self {
            open_bodies: Arc::default(),
            refusals: Mutex::default(),
            id_prefix,
            ids: AtomicU32::new(0),
        })
    }

    /// Generates a request id from a random number for this server and a counter. That is cheap,
    /// and unique enough to find a line in the log.
    pub(crate) fn next_request_id(&self) -> String {
        let number = self.ids.fetch_add(1, Ordering::Relaxed);
        format!("{:08x}-{number:08x}", self.id_prefix)
    }
}
