//! Keeps a node out of a volume that has MinIO's data. The node cannot read that format, so it
//! would look like a store that has lost all its files.

use std::path::Path;

use super::{ConfigError, NodeConfig};

/// The folder that MinIO keeps at the top of each of its volumes.
const MARKER: &str = ".minio.sys";

/// Fails if the data folder or a disk is a volume of MinIO, or a folder at the top of one.
pub(super) fn refuse(config: &NodeConfig) -> Result<(), ConfigError> {
    let disks = config.disks.iter().map(|disk| &disk.path);
    // The first two ancestors of a folder are the folder itself and its parent.
    let volume = config
        .data
        .iter()
        .chain(disks)
        .flat_map(|folder| folder.ancestors().take(2))
        .find(|folder| is_minio_volume(folder));
    let Some(volume) = volume else {
        return Ok(());
    };
    Err(ConfigError(format!(
        "{} holds MinIO's data, which a node cannot read and has not changed: start MinIO on it \
         again, give the node an empty volume, and copy the buckets with \
         `GOSSIP_CDN_REMOTE_KEY=USER:PASSWORD gossip-cdn import http://MINIO:9000`",
        volume.display()
    )))
}

fn is_minio_volume(folder: &Path) -> bool {
    folder.join(MARKER).exists()
}
