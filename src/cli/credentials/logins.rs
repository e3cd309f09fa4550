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
    pub(crate) fn load() -> Result<Self, CommandError> {
        let Some(file) = file() else {
            return Ok(Self::default());
        };
        match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            // Service accounts often have no home folder, or inherit that of another user.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
                ) =>
            {
                Ok(Self::default())
            }
            read => read.map_err(|error| CommandError::of_file("read", &file, &error)),
        }
    }

    pub(crate) fn key_for(&self, node: &NodeUrl) -> Option<Key> {
        Key::parse(self.keys.get(&node.to_string())?, "`gossip-cdn login`")
    }

    pub(crate) fn save(&self) -> Result<PathBuf, CommandError> {
        let file = file().ok_or_else(|| {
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
        replace(
            file,
            &file.with_extension(std::process::id().to_string()),
            text.as_bytes(),
        )
        .map(drop)
    }
}

/// The file's place according to the XDG Base Directory Specification.
fn file() -> Option<PathBuf> {
    let configured = variable("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .filter(|folder| folder.is_absolute());
    Some(
        configured
            .or_else(|| Some(Path::new(&variable("HOME")?).join(".config")))?
            .join("gossip-cdn/credentials.json"),
    )
}
