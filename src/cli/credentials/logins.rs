//! The file in which `login` saves access keys.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use gossip_cdn_platform::file::replace;
use serde::{Deserialize, Serialize};

use super::environment::variable;
use crate::address::NodeUrl;
use crate::client::Key;
use crate::error::CommandError;

/// What `login` has saved.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Logins {
    /// The URL of the last login.
    pub(crate) default: Option<String>,
    /// `ID:SECRET` for each node URL.
    pub(crate) keys: BTreeMap<String, String>,
}

impl Logins {
    /// Loads the saved logins. Returns an empty set of logins if their file is missing or
    /// inaccessible.
    pub(crate) fn load() -> Result<Self, CommandError> {
        let Some(path) = file_path() else {
            return Ok(Self::default());
        };
        match Self::read(&path) {
            Ok(logins) => Ok(logins),
            // Service accounts often have no home folder, or inherit that of another user.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
                ) =>
            {
                Ok(Self::default())
            }
            Err(error) => Err(CommandError::of_file("read", &path, &error)),
        }
    }

    fn read(file: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&fs::read(file)?)?)
    }

    pub(crate) fn key_for(&self, node: &NodeUrl) -> Option<Key> {
        Key::parse(self.keys.get(&node.to_string())?, "`gossip-cdn login`")
    }

    /// Saves the logins, and returns the path of their file.
    pub(crate) fn save(&self) -> Result<PathBuf, CommandError> {
        let file = file_path().ok_or_else(|| {
            CommandError::Failed("cannot save the login: set HOME or XDG_CONFIG_HOME".into())
        })?;
        self.write(&file)
            .map_err(|error| CommandError::of_file("write", &file, &error))?;
        Ok(file)
    }

    /// Replaces the file atomically with one that only this user can read.
    fn write(&self, file: &Path) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(file.parent().unwrap_or(file))?;
        let text = serde_json::to_string_pretty(self)? + "\n";
        let draft = file.with_extension(std::process::id().to_string());
        replace(file, &draft, text.as_bytes())?;
        Ok(())
    }
}

/// Returns the path of the logins' file according to the XDG Base Directory Specification, or
/// `None` if the environment names no folder for it.
fn file_path() -> Option<PathBuf> {
    let config_dir = match variable("XDG_CONFIG_HOME").map(PathBuf::from) {
        Some(folder) if folder.is_absolute() => folder,
        Some(_) | None => Path::new(&variable("HOME")?).join(".config"),
    };
    Some(config_dir.join("gossip-cdn/credentials.json"))
}
