//! Limits the unfinished multipart uploads that began at this node, and shares that limit fairly
//! among its clients.
//!
//! Each upload holds a permit of the client that began it. Its record names that client, so a
//! restart does not reset its share. An upload may end at any node, so each sweep compares the
//! permits with the records.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_cdn_protocol::model::blocks::upload::{ChargedKey, UploadId};
use gossip_cdn_server::pool::{Client, Permit, Pool};
use parking_lot::Mutex;

use super::MultipartUploads;
use crate::Error;

/// Most unfinished uploads that began at one node. A guess: a list reads them all.
const MAX_UPLOADS: usize = 10_000;

/// The permits of the unfinished uploads. Clones share them.
#[derive(Clone)]
pub(crate) struct Permits {
    pub(crate) pool: Pool,
    /// `None` until the records have been read.
    held: Arc<Mutex<Option<BTreeMap<UploadId, Permit>>>>,
}

impl Permits {
    pub(super) fn new() -> Self {
        Self {
            pool: Pool::new(MAX_UPLOADS),
            held: Arc::default(),
        }
    }

    pub(super) fn keep(&self, id: UploadId, permit: Permit) {
        self.held
            .lock()
            .as_mut()
            .and_then(|held| held.insert(id, permit));
    }

    pub(super) fn release(&self, id: UploadId) {
        self.held.lock().as_mut().and_then(|held| held.remove(&id));
    }
}

/// How the record of an upload names its client.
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

fn client_of(charged: Option<ChargedKey>) -> Client {
    match charged {
        Some(ChargedKey {
            key,
            is_presigned: false,
        }) => Client::Key(key),
        Some(ChargedKey {
            key,
            is_presigned: true,
        }) => Client::Links(key),
        None => Client::Everybody,
    }
}

impl MultipartUploads {
    /// Takes the permit for a new upload.
    pub(super) fn take_permit(&self, client: Client) -> Result<Permit, Error> {
        if self.permits.held.lock().is_none() {
            self.update_permits()?;
        }
        self.permits.pool.take(client, 1).ok_or_else(|| {
            let limit = format!(
                "This client has used up its share of the node's limit of {MAX_UPLOADS} \
                 unfinished multipart uploads."
            );
            Error::Busy(1, format!("{limit} Complete or abort some."))
        })
    }

    /// Gives a permit to exactly those uploads that began at this node and whose records are live.
    pub(super) fn update_permits(&self) -> Result<(), Error> {
        let mut held = self.permits.held.lock();
        let me = self.store.identity().id;
        let mut before = held.take().unwrap_or_default();
        let mut after = BTreeMap::new();
        for id in self
            .store
            .unfinished_uploads(self.buckets.owner)?
            .into_iter()
            .filter(|id| id.node == me)
        {
            if let Some((upload, _)) = self.upload(id)? {
                after.insert(
                    id,
                    before.remove(&id).unwrap_or_else(|| {
                        self.permits.pool.restore(client_of(upload.charged_to), 1)
                    }),
                );
            }
        }
        *held = Some(after);
        Ok(())
    }
}
