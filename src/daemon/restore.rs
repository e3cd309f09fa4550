//! The `restore` command: prepares a data folder from a backup, or from a copy of a data folder.
//!
//! 1. The restored node has a new key and a new id. So it cannot break a promise that the old node
//!    made as a voter, and the old node may even keep running.
//! 2. A node that was alone leaves its history behind, because only its old id could vote there. It
//!    founds a new one at its start. If its network has grown since the backup, that history yields
//!    to the network's.
//! 3. No node starts in a folder whose restore has not ended, because the state `Restoring` is
//!    stored before anything else. The command can then be repeated.
//! 4. The backup is only read.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, BufReader, Seek as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::log::disk::LogStore as _;
use gossip_cdn_protocol::{MemberState, NodeId, StoreError};
use gossip_cdn_schema::backup::{LOCK, MANIFEST, Manifest, PREVIOUS, piece_path};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::disks::DiskArgument;
use gossip_cdn_service::admin::disks::setting;
use gossip_cdn_service::auth::LinkAliases;
use gossip_cdn_service::readiness::joining::{JoinState, Restore};
use gossip_cdn_store::{DiskSetting, Imported, OpenError, Restoration, Snapshot, Store, make_dir};

use crate::archive;
use crate::enrolment::state_file::{DRAFT_NAME, StateFile};

/// Arguments of `restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Folder or URL to which `gossip-cdn backup` has written
    #[arg(value_name = "BACKUP", required_unless_present = "in_place")]
    pub backup: Option<PathBuf>,
    /// Data folder of the restored node; it must be new or empty
    #[arg(long, value_name = "DIR", env = "GOSSIP_CDN_DATA")]
    pub data: PathBuf,
    /// Put the large files on this disk, as the node's --disk does; may be given several times
    #[arg(long, value_name = "PATH[=SIZE]", conflicts_with = "in_place")]
    disk: Vec<DiskArgument>,
    /// Restore only the contents that the node itself stored, and not those that the backup has
    /// from other nodes
    #[arg(long, conflicts_with = "in_place")]
    local: bool,
    /// Restore the last backup from before the runs that lacked the contents of some files
    #[arg(long, conflicts_with = "in_place")]
    pub previous: bool,
    /// Use no backup, because the data folder already holds a copy of a node's folder, such as a
    /// disk snapshot
    #[arg(long, conflicts_with = "backup")]
    in_place: bool,
}

/// Why a restore has failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The arguments name the wrong folders. Nothing was changed.
    #[error("{0}")]
    Usage(String),
    /// The backup cannot be read.
    #[error("cannot read the backup in {}: {}", .0.display(), .1)]
    Backup(PathBuf, io::Error),
    /// The data folder cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The restored database cannot be read.
    #[error("cannot read the restored database: {0}")]
    Store(#[from] StoreError),
    /// A file in the data folder cannot be written.
    #[error("cannot write to the data folder: {0}")]
    Io(#[from] io::Error),
}

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// What was restored, and what to do next; one note for each line.
    pub notes: Vec<String>,
    /// Whether the backup was damaged. The folder can be used all the same.
    pub is_damaged: bool,
}

/// Prepares the data folder. Blocks.
pub fn restore(
    RestoreArgs {
        backup,
        data,
        disk,
        local,
        previous,
        ..
    }: RestoreArgs,
) -> Result<Restored, RestoreError> {
    if is_backup(&data) {
        return Err(RestoreError::Usage(format!(
            "{} is a backup; choose a new folder with --data",
            data.display()
        )));
    }
    let (restoration, old_id, mut notes, damaged) = match backup {
        Some(backup) => {
            let (
                restoration,
                Manifest {
                    node,
                    name,
                    time,
                    unreadable,
                    ..
                },
                imported,
            ) = import(
                &backup,
                (&data, &Vec::from_iter(disk.iter().map(setting))),
                local,
                previous,
            )?;
            let mut notes = vec![format!(
                "read the backup of {name} (node {node}) from {time}"
            )];
            if unreadable > 0 && !previous && backup.join(PREVIOUS).exists() {
                notes.push(
                    "that backup is incomplete; --previous restores an earlier one".to_owned(),
                );
            }
            (restoration, node, notes, imported.damaged + unreadable)
        }
        None if Store::is_new(&data) => {
            return Err(RestoreError::Usage(format!(
                "{} is not a data folder",
                data.display()
            )));
        }
        None if has_partial_import(&data)? => {
            return Err(RestoreError::Usage(format!(
                "{} has an unfinished restore of a backup; repeat that one",
                data.display()
            )));
        }
        None => {
            let restoration = Restoration::of_copy(&data, clock::entropy()?)?;
            let old_id = restoration.store().identity().id;
            (restoration, old_id, Vec::new(), 0)
        }
    };
    let store = renew(restoration, old_id, &data)?;
    notes.push(format!(
        "restored {} files and buckets into {}, as the new node {}",
        store.usage().live_blobs,
        data.display(),
        store.identity().id
    ));
    if damaged > 0 {
        notes.push(format!(
            "the contents of {} are damaged or missing in the backup. The node will fetch them \
             from other nodes if it can; `gossip-cdn ls --lost` will list the rest",
            counted(damaged, "file")
        ));
    }
    notes.extend(next_steps(&store)?.into_iter().map(str::to_owned));
    Ok(Restored {
        notes,
        is_damaged: damaged > 0,
    })
}

/// Whether `gossip-cdn backup` has written that folder.
pub(crate) fn is_backup(dir: &Path) -> bool {
    dir.join(LOCK).exists() || dir.join(MANIFEST).exists()
}

/// Whether the restore of a backup into that folder was interrupted before it had copied all files.
fn has_partial_import(data: &Path) -> io::Result<bool> {
    let state = StateFile::read(data)?.state();
    Ok(matches!(state, JoinState::Restoring(restore) if restore.old_ids.is_empty()))
}

/// Claims a folder for a backup. It must be new or empty, or have an interrupted restore.
fn claim(data: &Path) -> Result<(), RestoreError> {
    make_dir(data)?;
    let state_file = StateFile::read(data)?;
    if !matches!(state_file.state(), JoinState::Restoring(_)) {
        for entry in fs::read_dir(data)? {
            let name = entry?.file_name();
            if name != "lost+found" && name != DRAFT_NAME {
                return Err(RestoreError::Usage(format!(
                    "{} is not empty; move it aside, or choose another folder with --data",
                    data.display()
                )));
            }
        }
    }
    fs::set_permissions(data, Permissions::from_mode(0o700))?;
    Ok(state_file.set_state(JoinState::Restoring(Restore::default()))?)
}

fn import(
    backup: &Path,
    (data, disks): (&Path, &[DiskSetting]),
    is_local: bool,
    is_previous: bool,
) -> Result<(Restoration, Manifest, Imported), RestoreError> {
    let unreadable = |error| RestoreError::Backup(backup.to_owned(), error);
    let _lock = lock(backup)?;
    let manifest = read_manifest(backup, is_previous)?;
    let dump = open_dump(backup, &manifest).map_err(unreadable)?;
    claim(data)?;
    let source = |hash| match File::open(piece_path(backup, hash)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened
            .map(Some)
            .map_err(|error| io::Error::other(unreadable(error))),
    };
    let (restoration, imported) = Restoration::of_dump(
        (data, disks),
        &manifest.cluster,
        clock::entropy()?,
        BufReader::new(dump),
        &source,
        is_local,
    )?;
    LinkAliases::import(data, &manifest.link_aliases)?;
    Ok((restoration, manifest, imported))
}

/// Keeps `gossip-cdn backup` from changing the folder. Read-only media may not support locks, and
/// need none.
fn lock(backup: &Path) -> Result<Option<File>, RestoreError> {
    let file = File::open(backup.join(LOCK)).ok();
    if matches!(
        file.as_ref().map(File::try_lock_shared),
        Some(Err(TryLockError::WouldBlock))
    ) {
        return Err(RestoreError::Usage(format!(
            "a backup is being written to {}; wait until it has ended",
            backup.display()
        )));
    }
    Ok(file)
}

fn read_manifest(backup: &Path, is_previous: bool) -> Result<Manifest, RestoreError> {
    let found = Manifest::parse(fs::read(backup.join(if is_previous {
        PREVIOUS
    } else {
        MANIFEST
    })))
    .map_err(|error| RestoreError::Backup(backup.to_owned(), error))?;
    let why = match found {
        Some(manifest) if manifest.format == Snapshot::FORMAT => return Ok(manifest),
        Some(Manifest {
            format, release, ..
        }) => format!(
            "has the backup format {format}, but this release reads only format {}; nothing was \
             changed. Restore it with the build that wrote it (release {release})",
            Snapshot::FORMAT
        ),
        None if is_previous && is_backup(backup) => {
            "has no earlier backup than its last; omit --previous".to_owned()
        }
        None if is_backup(backup) => {
            "has no complete backup, because its first run was interrupted".to_owned()
        }
        None if Store::is_new(backup) => "is not a backup".to_owned(),
        None => "is a data folder; copy it to where the node will run, and use `gossip-cdn \
                 restore --in-place --data DIR`"
            .to_owned(),
    };
    Err(RestoreError::Usage(format!("{} {why}", backup.display())))
}

/// Opens the dump of the database, and verifies it.
fn open_dump(backup: &Path, manifest: &Manifest) -> io::Result<File> {
    let mut dump = File::open(piece_path(backup, manifest.database))?;
    if blake3::Hasher::new().update_reader(&dump)?.finalize() != manifest.database.0 {
        return Err(io::Error::other(
            "its copy of the database is corrupt; use another backup",
        ));
    }
    dump.rewind().map(|()| dump)
}

/// Makes the folder that of a new node, which may start.
fn renew(restoration: Restoration, old_id: NodeId, data: &Path) -> Result<Store, RestoreError> {
    let store = restoration.store();
    let state_file = StateFile::read(data)?;
    // A copied folder may be that of a node which was still joining.
    let before = state_file.state();
    let history_to_leave = if is_alone(store)? {
        store.remembered()?.founding
    } else {
        None
    };
    let mut restore = before.restore().cloned().unwrap_or_default();
    restore.old_ids = [before.old_ids(), &[old_id]].concat();
    restore.founds |= history_to_leave.is_some();
    restore.lacks_records |= matches!(before, JoinState::Waiting(_) | JoinState::Copying);
    state_file.set_state(JoinState::Restoring(restore.clone()))?;
    if let Some(founding) = history_to_leave {
        archive::save_missing(store, data)?;
        archive::save(store, data, founding)?;
    }
    let store = restoration.finish(history_to_leave.is_none())?;
    if store.identity().node_credentials.is_some() {
        AdminKey::load_or_create(data, store.identity().id)?;
        LinkAliases::inherit(data)?;
    }
    state_file.set_state(JoinState::Restored(restore))?;
    Ok(store)
}

fn is_alone(store: &Store) -> Result<bool, StoreError> {
    Ok(store
        .members()?
        .iter()
        .all(|member| member.state == MemberState::Forgotten))
}

fn next_steps(store: &Store) -> Result<Vec<&'static str>, StoreError> {
    let identity = store.identity();
    let start = if identity.node_credentials.is_none() || identity.is_admitted() {
        "start the node on that folder, with its usual settings"
    } else {
        "start the node on that folder. It has to be admitted again: give it the network secret, \
         or pass --join with a new invitation from `gossip-cdn invite`"
    };
    let recover = "it serves clients once it has caught up with a majority of the voters. If half \
                   of them or more are lost, start all restored nodes, and then run `gossip-cdn \
                   data recover --yes` at one";
    let alone = "it was alone at its backup, so it will serve at once. If other nodes have joined \
                 since and still exist, start it with --peers and their addresses. Otherwise it \
                 accepts keys that were revoked since, and its writes replace theirs. With \
                 --peers it waits for a member; if all are lost, run `gossip-cdn data recover \
                 --yes`";
    Ok(if is_alone(store)? {
        vec![start, alone]
    } else {
        vec![start, recover]
    })
}
