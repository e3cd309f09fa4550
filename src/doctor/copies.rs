//! Has a node count the copies of all files, and advises on those that lack some.

use std::time::Duration;

use gossip_cdn_client::{Client, Error};
use gossip_cdn_schema::health::{HealthResponse, Storage};
use tokio::time::Instant;

use crate::bytes;

/// How long to wait for a count before saying so, or before accepting a partial count that has
/// already found unreadable files.
pub const BRIEF_WAIT: Duration = Duration::from_secs(10);
/// How long a command waits for any count.
pub const MAX_WAIT: Duration = Duration::from_mins(10);

/// What to do about lost files.
pub const REPLACE_LOST: &str = "upload the files again, restore a backup as an additional \
                                       node, replace them with older versions by `gossip-cdn \
                                       trash restore --lost`, or delete them with `gossip-cdn rm \
                                       ID`";

/// What to do about a conversion that lacks room.
pub const MAKE_ROOM: &str = "bring back any disk that has failed. If none has, give the full \
                             nodes more space, add a node, or delete some files; the conversion \
                             then goes on by itself";

/// Says how much data cannot be converted between whole copies and shards, for lack of room.
/// Returns `None` if there is none.
pub fn describe_stall(storage: Storage) -> Option<String> {
    if storage.stalled_bytes == 0 {
        return None;
    }
    Some(format!(
        "{} cannot be converted, because too few nodes have room for the new shards or copies",
        bytes(storage.stalled_bytes)
    ))
}

/// Asks the node to count the copies of all files, and waits for the result. `note` gets a message
/// for the user after [`BRIEF_WAIT`].
///
/// Stops waiting after `max_wait`, or already after [`BRIEF_WAIT`] if the count has found
/// unreadable files. `counting` is then still set in the response.
pub async fn count_copies(
    client: &Client,
    max_wait: Duration,
    note: &dyn Fn(&str),
) -> Result<HealthResponse, Error> {
    let began = Instant::now();
    let mut has_announced = false;
    let mut health: HealthResponse = client.json("/-/health?fresh").await?;
    while health.counting && began.elapsed() < max_wait {
        if began.elapsed() >= BRIEF_WAIT {
            // `partial` means that the numbers are from the count under way, not the last one.
            if health.partial && has_unreadable_files(&health) {
                break;
            }
            if !has_announced {
                has_announced = true;
                note("waiting for the node to count the copies of all files");
            }
        }
        // This loop needs no pause, because the node delays each answer while it counts.
        health = client.json("/-/health").await?;
    }
    Ok(health)
}

/// Returns whether the count has found files that no node can serve.
pub fn has_unreadable_files(health: &HealthResponse) -> bool {
    health.files.is_some_and(|files| files.unreadable() > 0)
}
