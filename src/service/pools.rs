//! The limited resources of a node that clients share, and the client that each principal counts
//! as.
//!
//! [`gossip_cdn_server::pool`] has the rule by which they are shared. Upload slots are taken in
//! [`crate::blobs`], and unfinished multipart uploads in [`crate::multipart`].

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use gossip_cdn_server::pool::{Client, Permit, Pool};

use crate::auth::{Identity, Principal};
use crate::{Error, Service, Settings};

/// The maximum bytes of request bodies that a node buffers: eight of the largest XML bodies.
const MAX_BUFFERED: usize = 32 << 20;
/// The maximum number of zip archives that a node writes at once. A guess.
const MAX_ZIPS: usize = 16;
/// The maximum number of event streams of a locked node. A guess: each open page has two.
const MAX_STREAMS: usize = 512;

/// The pools that all workers share.
#[derive(Debug, Clone)]
pub struct Pools {
    requests: Pool,
    bodies: Pool,
    zips: Pool,
    streams: Pool,
    /// The node is stopping, and admits no more requests.
    is_closed: Arc<AtomicBool>,
}

impl Pools {
    pub(crate) fn new(settings: &Settings) -> Self {
        // Only a node that requires keys limits its event streams.
        let max_streams = if settings.is_locked {
            MAX_STREAMS
        } else {
            usize::MAX
        };
        Self {
            requests: Pool::new(settings.max_requests.unwrap_or(usize::MAX)),
            bodies: Pool::new(MAX_BUFFERED),
            zips: Pool::new(MAX_ZIPS),
            streams: Pool::new(max_streams),
            is_closed: Arc::default(),
        }
    }

    /// Admits a request. The caller holds the permit until the response has been sent.
    pub fn admit_request(&self, client: Client) -> Result<Permit, Error> {
        // The permit is taken before the flag is read. So a node that is stopping either sees this
        // request in the pool and waits for it, or refuses it.
        let permit = self
            .requests
            .take(client, 1)
            .ok_or_else(|| busy(1, "requests in progress (--max-connections)"))?;
        if self.is_closed.load(Ordering::SeqCst) {
            Err(Error::Stopped)
        } else {
            Ok(permit)
        }
    }

    /// Refuses all further requests.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    /// Returns how many requests are in progress.
    pub(crate) fn requests_running(&self) -> usize {
        self.requests.used()
    }

    /// Reserves memory for a request body, before the body is read.
    pub fn admit_body(&self, client: Client, bytes: usize) -> Result<Permit, Error> {
        self.bodies
            .take(client, bytes)
            .ok_or_else(|| busy(1, "buffered request bodies"))
    }

    /// Admits the download of a zip archive.
    pub fn admit_zip(&self, client: Client) -> Result<Permit, Error> {
        self.zips
            .take(client, 1)
            .ok_or_else(|| busy(10, "concurrent zip downloads"))
    }

    /// Admits a stream of server-sent events.
    pub fn admit_stream(&self, client: Client) -> Result<Permit, Error> {
        self.streams
            .take(client, 1)
            .ok_or_else(|| busy(10, "open event streams"))
    }
}

/// Returns the error for a client that has used up its share of `resource`.
fn busy(retry_seconds: u32, resource: &str) -> Error {
    Error::Busy(
        retry_seconds,
        format!(
            "This client has used up its share of the node's limit on {resource}; try again later."
        ),
    )
}

impl Service {
    /// Returns all pools, each with its name in the metrics.
    pub fn all_pools(&self) -> [(&'static str, &Pool); 6] {
        let Pools {
            requests,
            bodies,
            zips,
            streams,
            ..
        } = &self.pools;
        [
            ("requests", requests),
            ("uploads", &self.blobs.uploads),
            ("multipart_uploads", &self.multipart.permits.pool),
            ("body_bytes", bodies),
            ("zips", zips),
            ("event_streams", streams),
        ]
    }

    /// Returns the client that the pools charge for a request, and the id of its access key for the
    /// log. Also notes the use of an issued key.
    ///
    /// A request without a key is charged to its address, except at an open node, where all clients
    /// count as one. All links of one creator count as one client, with the id `link:CREATOR`.
    pub fn identify(&self, principal: &Principal, address: IpAddr) -> (Client, Option<String>) {
        let identity = &principal.identity;
        if matches!(identity, Identity::Everybody) {
            return (Client::Everybody, None);
        }
        if let Identity::Issued(key) = identity {
            self.note_use(key.id);
        }
        let Some(number) = identity.number() else {
            return (Client::at(address), None);
        };
        let Some((_, creator)) = principal.link().and_then(|link| link.creator.as_ref()) else {
            return (Client::Key(number), self.public_id_of(identity));
        };

        // The link may come from the admin key or the root key of another node. This node does not
        // know the ids of those, so it uses a word instead.
        let creator_id = if matches!(creator, Identity::Admin) {
            "admin".to_owned()
        } else {
            self.public_id_of(creator).unwrap_or("root".to_owned())
        };
        (Client::Links(number), Some(format!("link:{creator_id}")))
    }

    /// Returns the id by which operators know a key or a subject. Returns `None` for any other
    /// identity, and for an admin or root key that this node does not have.
    pub fn public_id_of(&self, identity: &Identity) -> Option<String> {
        self.blobs.trail.id_of(identity)
    }
}
