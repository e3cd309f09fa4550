//! Keeps the last known addresses of the members in the data folder, so that a node can restart
//! while DNS is down.
//!
//! The file only repeats what DNS has said. So a node that cannot read or write it goes on without.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use gossip_cdn_platform::file::replace;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_runtime::peers::address_book::{AddressBook, Addresses};
use gossip_cdn_store::checked_json;

use crate::jobs::Jobs;

const FILE_NAME: &str = "addresses.json";
const DRAFT_NAME: &str = "addresses.json.new";
/// The pause after the file was written, in which further changes add up.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause after it could not be written.
const PAUSE_AFTER_ERROR: Duration = Duration::from_mins(1);

/// Fills `book` from the file in `dir`, and starts the job that writes its changes there.
pub(crate) fn attach(book: &AddressBook, dir: &Path, jobs: &Jobs) {
    match read(dir) {
        Ok(addresses) => book.restore(addresses),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!("cannot read {FILE_NAME}, so the node needs DNS: {error}"),
    }

    let book = book.clone();
    let dir = dir.to_owned();
    let mut changes = book.subscribe();
    jobs.spawn("member-addresses", async move || {
        while changes.changed().await.is_ok() {
            let addresses = book.addresses();
            let dir = dir.clone();
            let written = spawn_blocking(move || write(&dir, &addresses)).await;
            if let Err(error) = written.map_err(io::Error::from).flatten() {
                tracing::warn!("cannot write {FILE_NAME}, so a restart may need DNS: {error}");
                // Try again in the next round, even if no address changes.
                changes.mark_changed();
                tokio::time::sleep(PAUSE_AFTER_ERROR).await;
            }
            // The changes during this pause are written together.
            tokio::time::sleep(PAUSE).await;
        }
    });
}

fn read(dir: &Path) -> io::Result<Addresses> {
    checked_json::from_slice(&fs::read(dir.join(FILE_NAME))?)
}

fn write(dir: &Path, addresses: &Addresses) -> io::Result<()> {
    let bytes = checked_json::to_vec(addresses)?;
    replace(&dir.join(FILE_NAME), &dir.join(DRAFT_NAME), &bytes).map(drop)
}
