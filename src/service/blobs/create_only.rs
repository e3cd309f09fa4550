//! Enforces the create right: a key without the write right may add blobs and objects, but never replace them.
//!
//! 1. The check uses this node's records. A write on another node that has not arrived yet becomes a conflict.
//! 2. Of two concurrent uploads to the same name on this node, only one succeeds.
//! 3. Repeating an upload with the same content and headers succeeds, so a client can retry after a lost response.

use std::collections::BTreeSet;
use std::sync::Arc;

use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::{BlobId, Payload, VectorClock};
use parking_lot::Mutex;

use super::Blobs;
use crate::Error;
use crate::auth::{Denial, Principal};
use crate::multipart::UPLOAD;

/// The blobs that keys without the write right are publishing: at most one for each request in flight.
pub(super) type Creating = Arc<Mutex<BTreeSet<BlobId>>>;

/// Keeps a blob in [`Creating`] until it is dropped.
pub(super) struct Creation {
    creating: Creating,
    blob: BlobId,
    /// The clock of the record that was checked. The write must fail if the record has changed since.
    pub(super) checked: VectorClock,
}

impl Blobs {
    /// Refuses a write that would replace a blob, unless its author may do so. Hold the result until the write is done.
    pub(super) fn check_replacement(&self, author: &Principal, blob: BlobId, new: &Payload) -> Result<Option<Creation>, Error> {
        let may_replace = author.issued_key().is_none_or(|key| match &new.object {
            Some(object) => key.scope.allows(Right::Write, &object.bucket, &object.key),
            None => key.scope.allows_everywhere(Right::Write),
        });
        if may_replace {
            return Ok(None);
        }
        if !self.creating.lock().insert(blob) {
            return Err(contended());
        }
        let mut creation = Creation { creating: Arc::clone(&self.creating), blob, checked: VectorClock::default() };
        let record = self.store.blob(blob)?.unwrap_or_default();
        creation.checked = record.join();
        // Each attempt may be another multipart upload.
        let plain = |payload: &Payload| {
            let mut plain = payload.clone();
            plain.object.iter_mut().for_each(|object| drop(object.system_metadata.remove(UPLOAD)));
            plain
        };
        let mut held = record.payloads();
        if held.all(|held| plain(held) == plain(new)) { Ok(Some(creation)) } else { Err(Denial::Exists.into()) }
    }
}

/// The error for a creation that raced with another write of the same blob.
pub(super) fn contended() -> Error {
    Error::Busy(1, "Another upload with this name is being stored. Try again.".to_owned())
}

impl Drop for Creation {
    fn drop(&mut self) {
        self.creating.lock().remove(&self.blob);
    }
}
