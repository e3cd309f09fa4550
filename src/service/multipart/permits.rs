//! Limits the unfinished multipart uploads that began at this node, and shares that limit fairly
//! among its clients.
//!
//! Each upload holds a permit of the client that began it. Its record names that client, so a
//! restart does not reset its share. An upload may end at any node, so each sweep compares the
//! permits with the records.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_cdn_protocol::model::blocks::upload::ChargedKey;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_server::pool::{Client, Permit, Pool};
use parking_lot::Mutex;

use super::MultipartUploads;
use crate::Error;

/// The maximum number of unfinished uploads that began at one node. A guess: a list reads them all.
const MAX_UPLOADS: usize = 10_000;

/// The permit of each upload. The request that begins an upload shares it until it has ended.
type HeldPermits = BTreeMap<UploadId, Arc<Permit>>;

/// The permits of the unfinished uploads. Clones share them.
#[derive(Clone)]
pub(crate) struct Permits {
    pub(crate) pool: Pool,
    /// `None` until the records have been read.
    held: Arc<Mutex<Option<HeldPermits>>>,
}

impl Permits {
    pub(super) fn new() -> Self {
        Self {
            pool: Pool::new(MAX_UPLOADS),
            held: Arc::default(),
        }
    }

    /// Holds `permit` until the upload is released. Call this before the upload's record is
    /// written, because a sweep would otherwise give that record a second permit. While the caller
    /// has the result, a sweep leaves the permit alone even if it finds no record.
    pub(super) fn keep(&self, id: UploadId, permit: Permit) -> Arc<Permit> {
        let permit = Arc::new(permit);
        if let Some(held) = self.held.lock().as_mut() {
            held.insert(id, Arc::clone(&permit));
        }
        permit
    }

    /// Returns the permit of an upload to the pool.
    pub(super) fn release(&self, id: UploadId) {
        if let Some(held) = self.held.lock().as_mut() {
            held.remove(&id);
        }
    }
}

/// Converts a client of the pool into the form in which the record of an upload stores it. Returns
/// `None` for a client without an access key.
pub(super) fn charged_key(client: Client) -> Option<ChargedKey> {
    match client {
        Client::Key(key) => Some(ChargedKey {
            key,
            is_presigned: false,
        }),
        Client::Links(key) => Some(ChargedKey {
            key,
            is_presigned: true,
        }),
        Client::Everybody | Client::Address(_) | Client::Node(_) => None,
    }
}

/// Returns the client whose share of unfinished uploads an upload counts against, given the access
/// key in the upload's record. This reverses [`charged_key`].
fn client_of(charged: Option<ChargedKey>) -> Client {
    match charged {
        Some(charged) if charged.is_presigned => Client::Links(charged.key),
        Some(charged) => Client::Key(charged.key),
        None => Client::Everybody,
    }
}

impl MultipartUploads {
    /// Takes the permit for a new upload. Fails if the client has used up its share.
    pub(super) fn take_permit(&self, client: Client) -> Result<Permit, Error> {
        // After a restart, the uploads on disk must get their permits first.
        let is_loaded = self.permits.held.lock().is_some();
        if !is_loaded {
            self.update_permits()?;
        }
        self.permits.pool.take(client, 1).ok_or_else(|| {
            let why = format!(
                "This client has used up its share of the node's limit of {MAX_UPLOADS} \
                 unfinished multipart uploads. Complete or abort some."
            );
            Error::Busy(1, why)
        })
    }

    /// Brings the permits into line with the records: each live upload that began at this node
    /// holds one, and all other permits are released.
    ///
    /// A permit is one unit of the node's limit on unfinished multipart uploads.
    pub(super) fn update_permits(&self) -> Result<(), Error> {
        let mut held = self.permits.held.lock();
        let me = self.store.identity().id;
        let mut old_permits = held.take().unwrap_or_default();
        // An upload whose request still shares the permit may not have its record yet.
        let mut new_permits: HeldPermits = old_permits
            .extract_if(.., |_, permit| Arc::strong_count(permit) > 1)
            .collect();
        for id in self.store.unfinished_uploads(self.buckets.owner)? {
            if id.node != me || new_permits.contains_key(&id) {
                continue;
            }
            let Some((upload, _)) = self.live_upload(id)? else {
                continue;
            };
            let permit = match old_permits.remove(&id) {
                Some(permit) => permit,
                None => Arc::new(self.permits.pool.restore(client_of(upload.charged_to), 1)),
            };
            new_permits.insert(id, permit);
        }
        *held = Some(new_permits);
        Ok(())
    }
}
