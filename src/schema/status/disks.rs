//! The disks of a node besides its data folder: how they are named in the settings, and the
//! response of `/-/disks`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::size::Size;

/// The further disks of a node, by the paths of their folders.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct DisksResponse(pub BTreeMap<String, DiskResponse>);

/// A disk that holds large files.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct DiskResponse {
    /// Whether it is in use.
    pub state: DiskState,
    /// Why it is not in use, or why its files cannot be moved.
    pub reason: Option<String>,
    /// The number of blocks on it.
    pub files: u64,
    /// Their bytes.
    pub used: u64,
    /// The part of these bytes that is cache, and makes way when the room is needed.
    pub cached: u64,
    /// The part of these bytes that only the trash needs. It makes way too.
    #[serde(default)]
    pub trash: u64,
    /// The bytes that it can still take.
    pub free: u64,
    /// Whether it has the files of an earlier node. Those that this node does not know are not
    /// deleted.
    pub inherited: bool,
    /// The most bytes that the node stores there, or null if only its file system limits them.
    pub limit: Option<u64>,
    /// Whether it is on the machine's root file system, like a mount point whose disk is not
    /// mounted.
    pub on_root: bool,
}

/// The state of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DiskState {
    /// It takes new files.
    Online,
    /// Its files move to the node's other disks.
    Emptying,
    /// It cannot be written. Its files count, are served, and can be moved to the other disks.
    ReadOnly,
    /// It is missing, fails or hangs. Its files count as missing until it returns.
    Offline,
    /// The settings name it, but it has no marker of this network. Nothing is written to it.
    Unmarked,
}

impl DisksResponse {
    /// Returns the disks that the node cannot use, by their paths. Unless `has_data_folder`, which
    /// says that the node can measure that folder's file system, its disk is among them.
    pub fn failed(&self, has_data_folder: bool) -> BTreeMap<String, DiskState> {
        let mut failed = BTreeMap::new();
        if !has_data_folder {
            failed.insert("(data folder)".to_owned(), DiskState::Offline);
        }
        for (path, disk) in &self.0 {
            match disk.state {
                DiskState::Online | DiskState::Emptying => {}
                DiskState::ReadOnly | DiskState::Offline | DiskState::Unmarked => {
                    failed.insert(path.clone(), disk.state);
                }
            }
        }
        failed
    }
}

impl DiskResponse {
    /// Returns whether the folder may be a mount point whose disk is not mounted. If it has a size
    /// limit, the operator means to share the root file system.
    pub fn looks_unmounted(&self) -> bool {
        self.on_root && self.limit.is_none()
    }
}

impl DiskState {
    /// All states.
    pub const ALL: [Self; 5] = [
        Self::Online,
        Self::Emptying,
        Self::ReadOnly,
        Self::Offline,
        Self::Unmarked,
    ];

    /// Returns the state's name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Online => "online",
            Self::Emptying => "emptying",
            Self::ReadOnly => "read-only",
            Self::Offline => "offline",
            Self::Unmarked => "unmarked",
        }
    }
}

/// A disk as an operator writes it: `PATH`, or `PATH=SIZE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskArgument {
    /// Its folder. The path is absolute, because a command and its node have different working
    /// folders.
    pub path: PathBuf,
    /// The most bytes that the node may store on it.
    pub size: Option<Size>,
}

impl FromStr for DiskArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (path, size) = match text.rsplit_once('=') {
            Some((path, size)) => (path, Some(size.parse()?)),
            None => (text, None),
        };
        let leads_up = path.split('/').any(|segment| segment == "..");
        if !path.starts_with('/') || leads_up || path.contains(char::is_control) {
            return Err(format!(
                "{path:?} is not the absolute path of a folder: use one such as /mnt/disk1, or \
                 /mnt/disk1=4TB"
            ));
        }
        // Collecting the components drops repeated and trailing slashes.
        let path = PathBuf::from(path).components().collect();
        Ok(Self { path, size })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_has_an_absolute_path_in_one_spelling_and_perhaps_a_size() {
        let read = |text: &str| {
            text.parse().map(|DiskArgument { path, size }| {
                (path.display().to_string(), size.map(|size| size.0))
            })
        };
        assert_eq!(read("/mnt//a/./"), Ok(("/mnt/a".to_owned(), None)));
        assert_eq!(
            read("/mnt/a=b=2kB"),
            Ok(("/mnt/a=b".to_owned(), Some(2000)))
        );
        assert!(
            ["", "a", "=1", "/mnt/a=", "/mnt/a=much", "/mnt/../a", "/a\n"]
                .iter()
                .all(|text| read(text).is_err())
        );
    }
}
