//! The file by which a node remembers that it has joined with an empty disk, and has not taken its
//! place yet.
//!
//! So a restart neither lets it serve what little it has, nor makes it forget the member that it
//! replaces.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_service::Error;
use gossip_cdn_service::readiness::{Gate, settle_in};

use crate::jobs::Jobs;

const FILE_NAME: &str = "newcomer";

pub(super) fn mark(dir: &Path) -> io::Result<()> {
    File::create(dir.join(FILE_NAME))?;
    File::open(dir)?.sync_all()
}

pub(crate) fn is_marked(dir: &Path) -> io::Result<bool> {
    dir.join(FILE_NAME).try_exists()
}

/// Starts the task that waits until a newcomer has taken its place, and removes the file.
pub(crate) fn watch(dir: &Path, driver: &Handle, jobs: &Jobs) -> Gate {
    let path = dir.join(FILE_NAME);
    let driver = driver.clone();
    let unfilled = Gate::closed(|| Error::Unfilled);
    let watched = unfilled.clone();
    jobs.spawn("newcomer", move || async move {
        settle_in(&watched, &driver).await;
        if let Err(error) = fs::remove_file(path) {
            tracing::warn!(
                "cannot remove the file {FILE_NAME} from the data folder, so the next start will \
                 wait for a voter again: {error}"
            );
        }
    });
    unfilled
}
