//! The marker by which a node recognises a further disk.
//!
//! ```text
//! PATH/gossip-cdn-<id>/disk.json   the marker: the network, and the node whose database lists the files
//! PATH/gossip-cdn-<id>/lock        locked while a node uses the disk
//! PATH/gossip-cdn-<id>/...         see [`super::shelves`]
//! ```
//!
//! Only [`create`] makes that folder. Every other path leads through it, so it leads nowhere once
//! the disk is unmounted, or another one is mounted in its place.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use gossip_cdn_protocol::{NetworkId, NodeId};
use serde::{Deserialize, Serialize};

use super::threads::unless_hanging;
use super::{DiskError, DiskId, DiskSetting};
use crate::checked_json;
use crate::folder::sync_dir;

const PREFIX: &str = "gossip-cdn-";
pub(super) const MARKER: &str = "disk.json";

/// Whom a disk belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub(super) cluster: String,
    /// `None` for an open network.
    pub network: Option<NetworkId>,
    pub(super) node: NodeId,
}

impl Owner {
    /// Whether that node may use a disk with this marker: it is the same node, or one of the same
    /// network.
    pub(super) fn admits(&self, user: &Self) -> bool {
        self.node == user.node || (&self.cluster, self.network) == (&user.cluster, user.network)
    }

    pub(super) fn read(root: &Path) -> io::Result<Self> {
        checked_json::from_slice(&fs::read(root.join(MARKER))?)
    }

    pub(super) fn write(&self, root: &Path) -> io::Result<()> {
        let draft = root.join(MARKER).with_added_extension("new");
        let mut file = File::create(&draft)?;
        file.write_all(&checked_json::to_vec(self)?)?;
        file.sync_data()?;
        fs::rename(draft, root.join(MARKER))?;
        sync_dir(root)
    }
}

/// A disk that has a marker.
pub(super) struct Marked {
    pub(super) id: DiskId,
    /// `None` if the marker is damaged.
    pub(super) owner: Option<Owner>,
}

/// The folder that holds the files of a disk.
pub(super) fn root(path: &Path, id: DiskId) -> PathBuf {
    path.join(format!("{PREFIX}{:016x}", id.0))
}

/// Looks for a marker in that folder.
pub(super) fn find(path: &Path) -> io::Result<Option<Marked>> {
    let path = path.to_owned();
    unless_hanging(move || {
        let mut found = None;
        for entry in fs::read_dir(&path)? {
            let name = entry?.file_name();
            let id = name
                .to_str()
                .and_then(|name| u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok())
                .map(DiskId);
            let Some(id) = id.filter(|id| *id != DiskId::FOLDER) else {
                continue;
            };
            let owner = match Owner::read(&root(&path, id)) {
                Ok(owner) => Some(owner),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            if found.replace(Marked { id, owner }).is_some() {
                return Err(io::Error::other(format!(
                    "it has several folders named {PREFIX}*; move all but one out of it"
                )));
            }
        }
        Ok(found)
    })
}

/// Marks the disk in that folder, which must exist.
pub(super) fn create(path: &Path, id: DiskId, owner: Owner) -> io::Result<()> {
    let path = path.to_owned();
    unless_hanging(move || {
        DirBuilder::new().mode(0o700).create(root(&path, id))?;
        owner.write(&root(&path, id)).and_then(|()| sync_dir(&path))
    })
}

/// The node whose files are on these disks; `None` if all are empty. A node whose data folder is
/// empty must ask this before it founds a network. Fails if that cannot be known, or if the disks
/// belong to different networks. Blocks.
pub fn owner_of_disks(disks: &[DiskSetting]) -> Result<Option<Owner>, DiskError> {
    let mut first = None::<Owner>;
    let mut unreadable = None;
    for DiskSetting { path, .. } in disks {
        match find(path) {
            Ok(None) => {}
            Ok(Some(Marked {
                owner: Some(owner), ..
            })) => {
                if !first.get_or_insert_with(|| owner.clone()).admits(&owner) {
                    return Err(DiskError::new(
                        path,
                        "it belongs to another network than the other disks",
                    ));
                }
            }
            Ok(Some(Marked { owner: None, .. })) => {
                unreadable = Some(DiskError::new(path, "its marker is damaged"))
            }
            Err(error) => {
                unreadable = Some(DiskError::new(
                    path,
                    format!("{error}; mount the disk there"),
                ))
            }
        }
    }
    unreadable
        .filter(|_| first.is_none())
        .map_or(Ok(first), Err)
}
