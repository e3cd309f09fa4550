//! Keeps the blobs of an open network public after it was locked, for `--old-blobs public`.
//!
//! 1. Only a closed network signs its versions. So a blob is *old* if its versions have no
//!    signature, and nothing that was written at a locked node is ever published here.
//! 2. A blob is published by an ordinary write, which every node gets. The job keeps no state, and
//!    may be interrupted and repeated.

use std::time::Duration;

use futures_util::future::join_all;
use gossip_cdn_protocol::model::condition::{Condition, Precondition};
use gossip_cdn_protocol::model::version::{Blob, PayloadKind};
use gossip_cdn_protocol::{BlobId, Payload, Record};
use gossip_cdn_store::{ListQuery, Order};

use super::{Arrived, Blobs, WriteOptions};
use crate::Error;
use crate::auth::Principal;
use crate::readiness::until;

/// How many blobs are written at once, so that they share commits; a guess.
const PAGE: usize = 32;
/// The pause after the first pass that has left a blob private. It doubles after each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_mins(10);

impl Blobs {
    /// Makes all old blobs outside buckets public, and returns when that is done. A blob whose
    /// bytes are at nodes that have not joined yet has to wait for them.
    pub async fn publish_old(&self) {
        let mut pause = FIRST_PAUSE;
        while let Err(error) = self.publish_old_once().await {
            tracing::warn!(
                "some blobs of the open network are not public yet; will retry: {}",
                error.message()
            );
            tokio::time::sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
        }
        tracing::info!("the blobs of the open network are public; --old-blobs can be removed");
    }

    /// Tries each old blob once, and returns the last error.
    async fn publish_old_once(&self) -> Result<(), Error> {
        // A member may have published or deleted the blobs already.
        self.check_accepted().await?;
        until(&self.driver, |node, _| node.has_compared_state()).await;

        let mut query = ListQuery {
            order: Order::Id,
            limit: PAGE,
            ..ListQuery::default()
        };
        let mut outcome = Ok(());
        loop {
            let page = self.store.list(&query)?;
            let writes = page
                .entries
                .iter()
                .map(|(blob, record)| self.publish_if_old(*blob, record));
            for result in join_all(writes).await {
                outcome = result.and(outcome);
            }
            if page.next.is_none() {
                return outcome;
            }
            query.after = page.next;
            // A page without old blobs awaits nothing, and other jobs share this thread.
            tokio::task::yield_now().await;
        }
    }

    async fn publish_if_old(&self, id: BlobId, record: &Record) -> Result<(), Error> {
        let Some((payload, blob)) = old_private_blob(record) else {
            return Ok(());
        };
        let options = WriteOptions {
            condition: Condition(vec![Precondition::Clock(record.join())]),
            ..WriteOptions::default()
        };
        let target = self.target(Some(id), None, &options)?;
        let arrived = Arrived {
            kept: Box::pin(self.keep(payload, target)).await?,
            media_type: payload.media_type.clone(),
            kind: PayloadKind::Blob(Blob {
                is_public: true,
                ..blob.clone()
            }),
            author: Principal::ADMIN,
        };
        self.publish(Some(id), vec![arrived], options).await?;
        Ok(())
    }
}

/// Returns the current content of `record`, if that is an old blob which needs a key.
fn old_private_blob(record: &Record) -> Option<(&Payload, &Blob)> {
    let mut versions = record.versions().iter();
    let is_old = versions.all(|version| version.signature.is_none());
    if !is_old || record.payloads().all(Payload::is_public_blob) {
        return None;
    }
    let payload = record.winner()?.content.payload()?;
    Some((payload, payload.blob()?))
}
