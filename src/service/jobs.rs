//! A background job that removes abandoned multipart uploads.

use std::time::{Duration, SystemTime};

use gossip_cdn_protocol::WallTime;
use gossip_cdn_store::Store;

/// An upload is removed after this time without a new part.
const ABANDONED: Duration = Duration::from_hours(7 * 24);
/// How often the node looks for such uploads.
const SWEEP: Duration = Duration::from_hours(1);

/// Removes abandoned multipart uploads, now and every hour.
pub async fn expire_multipart_uploads(store: Store, wall: fn() -> WallTime) {
    loop {
        for upload in store.multiparts().await.unwrap_or_default() {
            if upload.touched().await.is_ok_and(|touched| touched + ABANDONED < SystemTime::UNIX_EPOCH + Duration::from_millis(wall().0))
                && let Err(error) = upload.remove().await
            {
                tracing::warn!(upload = %upload.id, "cannot remove an abandoned multipart upload: {error}");
            }
        }
        tokio::time::sleep(SWEEP).await;
    }
}
