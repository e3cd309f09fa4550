//! Indexes the batches of bucket events in the order of their delivery.
//!
//! ```text
//! key    owner (4), the webhook's name, a zero byte, time of founding (8), slot (8), GUID (16)
//! ```

use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::system::{EventBatch, Position};
use gossip_cdn_protocol::{BlobId, Record, StoreError};
use uuid::Uuid;

use crate::{Store, reading, tables};

/// The length of the owner at the start of a key, in bytes.
const OWNER_LENGTH: usize = 4;

/// Returns the key of a record in the index, or `None` unless the record is a batch of events that
/// waits for delivery.
pub(crate) fn index_key(blob: BlobId, record: &Record) -> Option<Vec<u8>> {
    let batch = EventBatch::of(record)?;
    let mut key = position_start(blob.owner()?, &batch.webhook, batch.position);
    key.extend_from_slice(blob.0.as_bytes());
    Some(key)
}

/// Returns the prefix of the keys of a webhook's batches at `position`.
fn position_start(owner: OwnerId, webhook: &str, position: Position) -> Vec<u8> {
    let (founded, slot) = position;
    let mut key = queue_start(owner, webhook);
    key.extend_from_slice(&founded.0.to_be_bytes());
    key.extend_from_slice(&slot.to_be_bytes());
    key
}

/// Returns the prefix of all keys of a webhook.
fn queue_start(owner: OwnerId, webhook: &str) -> Vec<u8> {
    [&owner.0.to_be_bytes(), webhook.as_bytes(), &[0]].concat()
}

/// Returns a bound that sorts after all keys of a webhook, and before those of the next webhook.
fn queue_end(owner: OwnerId, webhook: &str) -> Vec<u8> {
    [&owner.0.to_be_bytes(), webhook.as_bytes(), &[1]].concat()
}

/// Returns the name of the webhook in a key of the index.
fn webhook_of(key: &[u8]) -> String {
    key.iter()
        .skip(OWNER_LENGTH)
        .take_while(|byte| **byte != 0)
        .map(|byte| char::from(*byte))
        .collect()
}

/// Returns the GUID at the end of a key of the index.
fn blob_of(key: &[u8]) -> BlobId {
    BlobId(Uuid::from_bytes(
        key.last_chunk().copied().unwrap_or_default(),
    ))
}

impl Store {
    /// Returns the names of an owner's webhooks for which events wait. Costs one seek for each
    /// webhook.
    pub fn event_queues(&self, owner: OwnerId) -> Result<Vec<String>, StoreError> {
        let end = [&owner.0.to_be_bytes()[..], &[u8::MAX]].concat();
        reading(|| {
            let view = self.shared.view()?;
            let mut webhooks = Vec::new();
            let mut start = queue_end(owner, "");
            loop {
                let Some(row) = view.range(tables::EVENTS, &start[..]..&end[..])?.next() else {
                    return Ok(webhooks);
                };
                let (key, _) = row?;
                let webhook = webhook_of(key.value());
                // Skip the other batches of this webhook.
                start = queue_end(owner, &webhook);
                webhooks.push(webhook);
            }
        })
    }

    /// Returns the batches that wait for a webhook, from the position `from` on. Stops once they
    /// contain at least `enough` events, but never between two batches with the same position.
    pub fn event_batches(
        &self,
        owner: OwnerId,
        webhook: &str,
        from: Position,
        enough: usize,
    ) -> Result<Vec<EventBatch>, StoreError> {
        let start = position_start(owner, webhook, from);
        let end = queue_end(owner, webhook);
        reading(|| {
            let view = self.shared.view()?;
            let mut batches: Vec<EventBatch> = Vec::new();
            let mut events = 0;
            for row in view.range(tables::EVENTS, &start[..]..&end[..])? {
                let (key, _) = row?;
                let record = view.record(self.key(blob_of(key.value())))?;
                let Some(batch) = record.as_ref().and_then(EventBatch::of) else {
                    continue;
                };
                let last_position = batches.last().map(|last| last.position);
                if events >= enough && last_position != Some(batch.position) {
                    break;
                }
                events += batch.events.len();
                batches.push(batch.clone());
            }
            Ok(batches)
        })
    }
}
