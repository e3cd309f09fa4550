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

/// Waits for `work` while the client is there. `None` if its connection is closed.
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

/// A body that ends, with its connection, if it pauses after the client has left.
pub(crate) fn until_departed(departure: &Departure, chunks: Chunks) -> Chunks {
    let watched = stream::unfold(
        (departure.clone(), chunks),
        |(departure, mut chunks)| async move {
            let chunk = unless_departed(&departure, chunks.next()).await.flatten()?;
            Some((chunk, (departure, chunks)))
        },
    );
    watched.fuse().boxed_local()
}
