//! Saves the messages of a history that this node has left to a file in its data folder.
//!
//! A node leaves its history by `message adopt`, by a recovery, or by following a later timeline.
//! The API then shows only the new history, but the store keeps the old messages.
//!
//! 1. The file `messages-<history id>.jsonl` has one delivered message a line, like
//!    `gossip-cdn message history --json`.
//! 2. A file gets its name only when it is complete. A missing file is written at the next start,
//!    so neither a crash nor a full disk loses it.
//! 3. A history without messages from users gets no file.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use gossip_cdn_platform::file::publish;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::log::disk::Founding;
use gossip_cdn_service::messages::describe;
use gossip_cdn_store::Store;
use tokio::sync::watch;

/// How many messages are read from one view of the store.
const PAGE: usize = 1000;

/// Exports the messages of each history (replicated log) that the node has left to a file, unless
/// that file exists. Does so now, and again whenever `joined` signals that the node has joined
/// another history. Returns when the driver has ended.
pub(crate) async fn run(store: Store, dir: PathBuf, mut joined: watch::Receiver<()>) {
    loop {
        let store = store.clone();
        let dir = dir.clone();
        let saved = spawn_blocking(move || save_missing(&store, &dir)).await;
        if let Err(error) = saved.map_err(io::Error::from).flatten() {
            tracing::warn!(
                "cannot save the messages of an earlier history to a file: {error}; the node will \
                 try again at its next start"
            );
        }
        if joined.changed().await.is_err() {
            return;
        }
    }
}

/// Writes the missing files of the histories that the node has left. Blocks.
pub(crate) fn save_missing(store: &Store, dir: &Path) -> io::Result<()> {
    for (founding, size) in store.logs_set_aside().map_err(io::Error::other)? {
        if size.messages > 0 {
            save(store, dir, founding)?;
        }
    }
    Ok(())
}

/// Exports the messages of the history (replicated log) that began with `founding` to a file in
/// `dir`. Writes nothing if the file exists or there are no messages. Blocks.
pub(crate) fn save(store: &Store, dir: &Path, founding: Founding) -> io::Result<()> {
    let path = dir.join(format!("messages-{}.jsonl", founding.id));
    if path.try_exists()? {
        return Ok(());
    }

    let unfinished = dir.join("tmp").join("messages.jsonl");
    let mut file = BufWriter::new(File::create(&unfinished)?);
    let messages = write_messages(store, founding, &mut file)?;
    if messages == 0 {
        return fs::remove_file(unfinished);
    }

    publish(&file.into_inner()?, &unfinished, &path)?;
    tracing::warn!(
        history = %founding.id,
        messages,
        file = %path.display(),
        "this node has left a message history, and saved its messages"
    );
    Ok(())
}

/// Writes the messages of one history to `file`, as one line of JSON each. Returns their number.
fn write_messages(store: &Store, founding: Founding, file: &mut impl Write) -> io::Result<u64> {
    let me = store.identity().id;
    let mut after = 0;
    let mut count = 0;
    loop {
        let page = match store.log_of(founding.id).map_err(io::Error::other)? {
            Some(history) => history.page(after, PAGE).map_err(io::Error::other)?,
            None => Vec::new(),
        };
        let Some((last, _)) = page.last() else {
            return Ok(count);
        };
        after = last.index;

        for (place, message) in page {
            serde_json::to_writer(&mut *file, &describe(message, Some(place), me))?;
            file.write_all(b"\n")?;
            count += 1;
        }
    }
}
