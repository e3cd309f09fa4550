//! The file by which `restore` tells a node that its data folder was restored.
//!
//! The file is written before anything else, and stays until the node has caught up with its
//! network. So neither an interrupted restore nor a restart lets a node serve the past.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use gossip_cdn_platform::file::replace;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_service::Error;
use gossip_cdn_service::readiness::{Gate, confirm, forget_predecessors};
use serde::{Deserialize, Serialize};

use super::{RestoreError, is_backup};
use crate::StartError;
use crate::jobs::Jobs;

const FILE_NAME: &str = "restored.json";
const DRAFT_NAME: &str = "restored.json.new";

/// The content of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Marker {
    /// Whether `restore` has ended.
    pub(super) is_complete: bool,
    /// The ids that the folder had before.
    pub(super) predecessors: Vec<NodeId>,
    /// Whether the node has left its history behind, and has to found a new one.
    pub(crate) founds: bool,
}

impl Marker {
    /// Claims a folder for a backup. It must be new or empty, or have an interrupted restore of a
    /// backup.
    pub(super) fn begin(dir: &Path) -> Result<(), RestoreError> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let is_interrupted = Self::read(dir)?.is_some_and(|marker| !marker.is_complete);
        let is_content = |entry: io::Result<fs::DirEntry>| {
            !entry.is_ok_and(|entry| {
                ["lost+found", DRAFT_NAME]
                    .map(Into::into)
                    .contains(&entry.file_name())
            })
        };
        if !is_interrupted && fs::read_dir(dir)?.any(is_content) {
            return Err(RestoreError::Usage(format!(
                "{} is not empty; move it aside, or choose another folder with --data",
                dir.display()
            )));
        }
        fs::set_permissions(dir, Permissions::from_mode(0o700))?;
        Ok(Self::default().write(dir)?)
    }

    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(FILE_NAME);
        path.try_exists()?
            .then(|| Ok(serde_json::from_slice(&fs::read(path)?)?))
            .transpose()
    }

    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        replace(
            &dir.join(FILE_NAME),
            &dir.join(DRAFT_NAME),
            &serde_json::to_vec(self)?,
        )
        .map(drop)
    }

    /// Reads the marker for a node that is about to start. Fails if no node may start in that
    /// folder.
    pub(crate) fn at_start(dir: &Path) -> Result<Option<Self>, StartError> {
        let why = match Self::read(dir) {
            _ if is_backup(dir) => format!(
                "is a backup; run `gossip-cdn restore {} --data DIR`, and start the node on DIR",
                dir.display()
            ),
            Ok(Some(Self {
                is_complete: false, ..
            })) => "has an unfinished restore; run `gossip-cdn restore` again".to_owned(),
            Ok(marker) => return Ok(marker),
            Err(error) => format!(
                "has an unreadable file {FILE_NAME}: {error}; check its owner and its permissions"
            ),
        };
        Err(StartError::Config(format!(
            "--data: {} {why}",
            dir.display()
        )))
    }

    /// Starts the task that waits until the node has caught up, removes the marker, and forgets the
    /// node's old ids.
    pub(crate) fn watch(self, dir: &Path, driver: &Handle, jobs: &Jobs) -> Gate {
        let dir = dir.to_owned();
        let driver = driver.clone();
        let unconfirmed = Gate::closed(|| Error::Unconfirmed);
        let watched = unconfirmed.clone();
        jobs.spawn("restore", move || self.conclude(dir, watched, driver));
        unconfirmed
    }

    async fn conclude(self, dir: PathBuf, unconfirmed: Gate, driver: Handle) {
        confirm(&unconfirmed, &driver, self.founds).await;
        tracing::info!("the restored node has caught up, and serves clients");
        if let Err(error) = fs::remove_file(dir.join(FILE_NAME)) {
            tracing::warn!(
                "cannot remove {FILE_NAME} from the data folder, so the next start will wait for \
                 a majority again: {error}"
            );
        }
        forget_predecessors(&driver, &self.predecessors).await;
    }
}
