//! The marker by which a node recognises a further disk.
//!
//! A disk that is mounted at `PATH` has the folder `PATH/gossip-cdn-<id>/`, which contains:
//!
//! - `disk.json`, the marker: the network, and the node whose database lists the files
//! - `lock`, which is locked while a node uses the disk
//! - the folders of [`super::shelves`]
//!
//! Only [`create`] makes that folder. Every other path leads through it, so it leads nowhere once
//! the disk is unmounted, or another one is mounted in its place.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use gossip_cdn_platform::file::{Access, before_access};
use gossip_cdn_protocol::{NetworkId, NodeId};
use serde::{Deserialize, Serialize};

use super::threads::run_with_timeout;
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
    /// Returns whether `user` may use a disk with this marker: it must be the same node, or a node
    /// of the same network.
    pub(super) fn admits(&self, user: &Self) -> bool {
        let is_same_network = self.cluster == user.cluster && self.network == user.network;
        self.node == user.node || is_same_network
    }

    pub(super) fn read(root: &Path) -> io::Result<Self> {
        before_access(root, Access::Read)?;
        checked_json::from_slice(&fs::read(root.join(MARKER))?)
    }

    /// Replaces the marker in `root` with this one, atomically and durably.
    pub(super) fn write(&self, root: &Path) -> io::Result<()> {
        before_access(root, Access::Write)?;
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

/// Returns the folder that holds the files of a disk.
pub(super) fn root(path: &Path, id: DiskId) -> PathBuf {
    path.join(format!("{PREFIX}{:016x}", id.0))
}

/// Looks for the marker of a disk that is mounted at `path`. Fails if there are several, or if the
/// disk hangs.
pub(super) fn find(path: &Path) -> io::Result<Option<Marked>> {
    let path = path.to_owned();
    run_with_timeout(move || {
        let mut marked = None;
        for entry in fs::read_dir(&path)? {
            let Some(id) = parse_folder_name(&entry?.file_name()) else {
                continue;
            };
            let owner = match Owner::read(&root(&path, id)) {
                Ok(owner) => Some(owner),
                // The marker is damaged.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            if marked.is_some() {
                return Err(io::Error::other(format!(
                    "it has several folders named {PREFIX}*; move all but one out of it"
                )));
            }
            marked = Some(Marked { id, owner });
        }
        Ok(marked)
    })
}

/// Returns the id in a name that [`root`] has made, or `None` for any other name.
fn parse_folder_name(name: &OsStr) -> Option<DiskId> {
    let digits = name.to_str()?.strip_prefix(PREFIX)?;
    let id = DiskId(u64::from_str_radix(digits, 16).ok()?);
    (id != DiskId::FOLDER).then_some(id)
}

/// Durably creates the folder and the marker of a new disk at `path`, which must exist.
pub(super) fn create(path: &Path, id: DiskId, owner: Owner) -> io::Result<()> {
    let path = path.to_owned();
    run_with_timeout(move || {
        let root = root(&path, id);
        DirBuilder::new().mode(0o700).create(&root)?;
        owner.write(&root)?;
        sync_dir(&path)
    })
}

/// Returns the node whose files are on these disks, or `None` if no disk has a marker. A node whose
/// data folder is empty must ask this before it creates a network.
///
/// Fails if the disks belong to different networks, or if no marker is readable and some disk may
/// have one. Blocks the thread.
pub fn owner_of_disks(disks: &[DiskSetting]) -> Result<Option<Owner>, DiskError> {
    let mut first_owner: Option<Owner> = None;
    let mut read_error = None;
    for DiskSetting { path, .. } in disks {
        let marked = match find(path) {
            Ok(Some(marked)) => marked,
            Ok(None) => continue,
            Err(error) => {
                read_error = Some(DiskError::new(
                    path,
                    format!("{error}; mount the disk there"),
                ));
                continue;
            }
        };
        let Some(owner) = marked.owner else {
            read_error = Some(DiskError::new(path, "its marker is damaged"));
            continue;
        };
        match &first_owner {
            None => first_owner = Some(owner),
            Some(first) if first.admits(&owner) => {}
            Some(_) => {
                return Err(DiskError::new(
                    path,
                    "it belongs to another network than the other disks",
                ));
            }
        }
    }

    if first_owner.is_none()
        && let Some(error) = read_error
    {
        return Err(error);
    }
    Ok(first_owner)
}
