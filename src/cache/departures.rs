//! Ends the wait for a silent origin when the client has left.
//!
//! The server notices that a client is gone only when it writes to it, because a client may also
//! close just its own direction and go on reading. Such a client is served as long as the origin
//! does not pause for [`GRACE`].

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use gossip_cdn_server::serve::Departure;

use crate::upstream::Chunks;

/// How long the origin may be silent after the client has closed its end of the connection.
const GRACE: Duration = Duration::from_secs(2);

/// Runs `work` while the client is connected. Returns `None` if the client leaves, and `work` does
/// not finish within [`GRACE`].
pub(crate) async fn unless_departed<T>(
    departure: &Departure,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = departure.close_after(GRACE) => None,
    }
}

/// Wraps a body so that it ends, and its connection is closed, if it pauses for [`GRACE`] after the
/// client has left.
pub(crate) fn until_departed(departure: &Departure, chunks: Chunks) -> Chunks {
    let state = (departure.clone(), chunks);
    let watched = stream::unfold(state, |(departure, mut chunks)| async move {
        let chunk = unless_departed(&departure, chunks.next()).await.flatten()?;
        Some((chunk, (departure, chunks)))
    });
    watched.fuse().boxed_local()
}
