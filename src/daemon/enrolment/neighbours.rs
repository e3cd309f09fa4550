//! Keeps a node from founding a network only because its port has changed.
//!
//! The default data folder is named after the port. So with another port, a locked node finds no
//! data, and would serve an empty network under the same root key, or an open one.

use std::fs;
use std::path::Path;

use gossip_cdn_platform::admin_key;
use gossip_cdn_store::Store;

use crate::StartError;
use crate::config::NodeConfig;

/// Fails if `dir` is a default data folder, and that of a stopped locked node is beside it. Call
/// this before a new node founds a network in `dir`.
pub(super) fn check_before_founding(config: &NodeConfig, dir: &Path) -> Result<(), StartError> {
    if config.data.is_some() {
        return Ok(());
    }
    let Some(Ok(entries)) = dir.parent().map(fs::read_dir) else {
        return Ok(());
    };
    let is_locked = |folder: &Path| folder.join(admin_key::FILE_NAME).exists();
    let stopped = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|folder| folder != dir && is_locked(folder) && !Store::is_in_use(folder))
        .min();
    let Some(stopped) = stopped else {
        return Ok(());
    };
    Err(StartError::Config(format!(
        "this port has no data folder yet, but a locked node has left one beside it: add --data {} \
         to run that node on this port, or --data {} to create a new, empty network",
        stopped.display(),
        dir.display()
    )))
}
