//! The limited resources of a node that clients share, and the client that each principal counts
//! as.
//!
//! [`gossip_cdn_server::pool`] has the rule by which they are shared. Upload slots are taken in
//! [`crate::blobs`], and unfinished multipart uploads in [`crate::multipart`].

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use gossip_cdn_protocol::model::grant::KeyId;
use gossip_cdn_protocol::model::grant::link::Creator;
use gossip_cdn_server::pool::{Client, Permit, Pool};

use crate::auth::{ADMIN, Principal, ROOT};
use crate::{Error, Service, Settings};

/// Most bytes of request bodies that a node buffers: eight of the largest XML bodies.
const MAX_BUFFERED: usize = 32 << 20;
/// Most zip archives that a node writes at once. A guess.
const MAX_ZIPS: usize = 16;
/// Most event streams of a locked node. A guess: each open page has two.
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
        Self {
            requests: Pool::new(settings.max_requests.unwrap_or(usize::MAX)),
            bodies: Pool::new(MAX_BUFFERED),
            zips: Pool::new(MAX_ZIPS),
            streams: Pool::new(if settings.is_locked {
                MAX_STREAMS
            } else {
                usize::MAX
            }),
            is_closed: Arc::default(),
        }
    }

    /// Admits a request. The caller holds the permit until the response has been sent.
    pub fn admit_request(&self, client: Client) -> Result<Permit, Error> {
        // The permit is taken first, so that a node that stops either counts a request or refuses
        // it.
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

    /// How many requests are in progress.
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

fn busy(seconds: u32, what: &str) -> Error {
    Error::Busy(
        seconds,
        format!(
            "This client has used up its share of the node's limit on {what}; try again later."
        ),
    )
}

impl Service {
    /// All pools, with their names in the metrics.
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

    /// The client that the pools charge for a request, and the id of its key for the log.
    pub fn identify(&self, principal: &Principal, address: IpAddr) -> (Client, Option<String>) {
        let key = match (principal, principal.link().and_then(|link| link.creator)) {
            (Principal::Everybody, _) => return (Client::Everybody, None),
            (Principal::Admin | Principal::AdminSession, _)
            | (Principal::Link(_), Some(Creator::AdminKey(_))) => ADMIN,
            (Principal::Root, _) | (Principal::Link(_), Some(Creator::RootKey(_))) => ROOT,
            (Principal::Issued(key), _) => key.id.0,
            (Principal::Link(_), Some(Creator::Issued(id))) => id.0,
            (Principal::Anonymous | Principal::Link(_) | Principal::Rejected(_), _) => {
                return (Client::at(address), None);
            }
        };
        let id = match key {
            ADMIN => self.settings.admin_key.as_ref().map(|key| key.id.clone()),
            ROOT => self.settings.root_key.as_ref().map(|key| key.id.clone()),
            issued => Some(
                principal
                    .issued_key()
                    .map_or_else(|| KeyId(issued).to_string(), |key| key.public_id()),
            ),
        };
        if matches!(principal, Principal::Link(_)) {
            // The link may come from the admin key of another node.
            let creator = if key == ADMIN {
                "admin"
            } else {
                id.as_deref().unwrap_or("root")
            };
            return (Client::Links(key), Some(format!("link:{creator}")));
        }
        (Client::Key(key), id)
    }
}
