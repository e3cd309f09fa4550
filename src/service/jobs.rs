//! Background jobs that remove abandoned multipart uploads, and the payloads of overwritten versions.

use std::time::{Duration, SystemTime};

use gossip_cdn_protocol::WallTime;
use gossip_cdn_store::Store;

use crate::multipart::MultipartUploads;

/// An upload is removed after this time without a new part.
const ABANDONED: Duration = Duration::from_hours(7 * 24);
/// How often the node looks for such uploads.
const SWEEP: Duration = Duration::from_mins(1);

/// Every second, removes the overwritten payloads that readers at other nodes no longer ask for.
pub async fn expire_covered_payloads(store: Store) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        store.expire_covered(tokio::time::Instant::now());
    }
}

/// Removes the multipart uploads that are abandoned or have lost their bucket, now and every minute.
pub async fn expire_multipart_uploads(uploads: MultipartUploads, wall: fn() -> WallTime) {
    // Read the plans now, so that the first client need not wait for that.
    if let Err(error) = uploads.permits().await {
        tracing::warn!("cannot read the unfinished multipart uploads: {error}");
    }
    loop {
        for upload in uploads.store.multiparts().await.unwrap_or_default() {
            // This removes an upload whose bucket is gone. One without a readable plan expires like any other.
            drop(uploads.plan(&upload).await);
            if upload.touched().await.is_ok_and(|touched| touched + ABANDONED < SystemTime::UNIX_EPOCH + Duration::from_millis(wall().0))
                && let Err(error) = uploads.remove(&upload).await
            {
                tracing::warn!(upload = %upload.id, "cannot remove an abandoned multipart upload: {error}");
            }
        }
        tokio::time::sleep(SWEEP).await;
    }
}
