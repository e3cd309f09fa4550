//! Indexes the batches of bucket events in the order of their delivery.
//!
//! ```text
//! key    owner (4), the name of the webhook, a zero byte, timeline (2), slot (8), GUID (16)
//! ```

use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::system::EventBatch;
use gossip_cdn_protocol::{BlobId, Record, StoreError};
use uuid::Uuid;

use crate::{Store, reading, tables};

/// The row of a record; `None` unless it is a batch that waits.
pub(crate) fn index_key(blob: BlobId, record: &Record) -> Option<Vec<u8>> {
    let EventBatch {
        webhook,
        position: (timeline, slot),
        ..
    } = EventBatch::of(record)?;
    Some(
        [
            &bound(blob.owner()?, webhook, 0)[..],
            &timeline.to_be_bytes(),
            &slot.to_be_bytes(),
            blob.0.as_bytes(),
        ]
        .concat(),
    )
}

fn bound(owner: OwnerId, webhook: &str, last: u8) -> Vec<u8> {
    [&owner.0.to_be_bytes(), webhook.as_bytes(), &[last]].concat()
}

impl Store {
    /// The names of the webhooks for which events wait. Costs one seek for each.
    pub fn event_queues(&self, owner: OwnerId) -> Result<Vec<String>, StoreError> {
        let end = bound(owner, "", u8::MAX);
        reading(|| {
            let view = self.shared.view()?;
            let mut names: Vec<String> = Vec::new();
            loop {
                let start = bound(owner, names.last().map_or("", String::as_str), 1);
                let Some((key, _)) = view
                    .range(tables::EVENTS, &start[..]..&end[..])?
                    .next()
                    .transpose()?
                else {
                    return Ok(names);
                };
                names.push(
                    key.value()
                        .iter()
                        .skip(4)
                        .take_while(|byte| **byte != 0)
                        .map(|byte| char::from(*byte))
                        .collect(),
                );
            }
        })
    }

    /// The oldest batches of a webhook, up to the one with which they have `enough` events.
    pub fn event_batches(
        &self,
        owner: OwnerId,
        webhook: &str,
        enough: usize,
    ) -> Result<Vec<EventBatch>, StoreError> {
        let [start, end] = [0, 1].map(|last| bound(owner, webhook, last));
        reading(|| {
            let view = self.shared.view()?;
            let mut batches = Vec::new();
            let mut events = 0;
            for row in view.range(tables::EVENTS, &start[..]..&end[..])? {
                let blob = BlobId(Uuid::from_bytes(
                    row?.0.value().last_chunk().copied().unwrap_or_default(),
                ));
                if let Some(batch) = view
                    .record(self.key(blob))?
                    .as_ref()
                    .and_then(EventBatch::of)
                {
                    events += batch.events.len();
                    batches.push(batch.clone());
                }
                if events >= enough {
                    break;
                }
            }
            Ok(batches)
        })
    }
}
