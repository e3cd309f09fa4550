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
//! 5. The keys in the new folder are encrypted if a network secret is configured. Keys that it does
//!    not open are moved aside, and only if the operator says so.

use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Seek as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use gossip_cdn_platform::admin_key::{self, AdminKey};
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::log::disk::LogStore as _;
use gossip_cdn_protocol::model::admission::{NetworkSecret, NodeCredentials};
use gossip_cdn_protocol::model::encryption::FolderKeys;
use gossip_cdn_protocol::{MemberState, NodeId, StoreError};
use gossip_cdn_schema::backup::{Manifest, piece_path};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::disks::DiskArgument;
use gossip_cdn_service::admin::disks::setting;
use gossip_cdn_service::auth::LinkAliases;
use gossip_cdn_service::readiness::joining::{JoinState, Restore};
use gossip_cdn_store::{
    DiskSetting, Imported, NewKeys, OpenError, Restoration, Snapshot, Store, make_dir,
};

use crate::config::paths;
use crate::enrolment::openness;
use crate::enrolment::state_file::{DRAFT_NAME, StateFile, is_backup, is_state_lost};
use crate::{acme, archive};

const REVOCATIONS_NOTE: &str = "unless another node has survived, the keys, links and members that \
    were revoked or expelled after the backup are valid again. Before clients can reach the node, \
    check `gossip-cdn access`, and revoke them again";
/// Warns an operator who only wants to try a backup.
const LIVE_NETWORK_NOTE: &str = "a node on this folder joins your live network if it can reach it, \
    and changes made at that node are real, including deletes. To only try the backup, use \
    `gossip-cdn backup get`, or a machine without a route to your nodes; see docs/backup.md";

/// Arguments of `restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Folder or URL to which `gossip-cdn backup` has written
    #[arg(value_name = "BACKUP", required_unless_present = "in_place")]
    pub backup: Option<PathBuf>,
    /// Data folder of the restored node; it must be new or empty
    #[arg(
        long,
        value_name = "DIR",
        env = "GOSSIP_CDN_DATA",
        value_parser = paths::folder_parser()
    )]
    pub data: PathBuf,
    /// Put the large files on this disk, as the node's --disk does; may be given several times
    #[arg(long, value_name = "PATH[=SIZE]", conflicts_with = "in_place")]
    disk: Vec<DiskArgument>,
    /// Restore only the contents that the node itself stored, and not those that the backup has
    /// from other nodes
    #[arg(long, conflicts_with = "in_place")]
    pub local: bool,
    /// Use no backup, because the data folder already holds a copy of a node's folder, such as a
    /// disk snapshot
    #[arg(long, conflicts_with_all = ["backup", "at", "identity", "fingerprint"])]
    in_place: bool,
    /// With --in-place: go on although the network secret that opens the folder is lost. Encrypted
    /// files stay unreadable, unless other nodes have their keys
    #[arg(long, requires = "in_place")]
    without_keys: bool,
}

impl RestoreArgs {
    /// Fails if `--data` names a backup, or if the backup's path names a data folder.
    pub fn check(&self) -> Result<(), RestoreError> {
        if is_backup(&self.data) {
            return Err(RestoreError::Usage(format!(
                "{} is a backup; choose a new folder with --data",
                self.data.display()
            )));
        }
        if let Some(backup) = &self.backup
            && is_data_folder(backup)
        {
            return Err(RestoreError::Usage(format!(
                "{} is a data folder; copy it to where the node will run, and use `gossip-cdn \
                 restore --in-place --data DIR`",
                backup.display()
            )));
        }
        Ok(())
    }
}

/// Returns whether `path` is a readable folder in which a store has been opened.
fn is_data_folder(path: &Path) -> bool {
    let is_readable = fs::read_dir(path).is_ok();
    is_readable && !Store::is_new(path)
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

/// A data folder that has the data of the old node, and still needs a new identity.
struct Draft {
    restoration: Restoration,
    old_id: NodeId,
    /// The notes for the operator so far.
    notes: Vec<String>,
    /// How many files have damaged or missing contents.
    damaged: u64,
}

/// Prepares a data folder for a new node, after [`RestoreArgs::check`] and [`check_backup_format`].
/// Blocks.
///
/// `backup` is a folder of pieces, and the manifest of the generation to restore. Without it, the
/// data folder must hold a copy of a node's folder. `secrets` are the configured network
/// secrets, the current one first.
pub fn restore(
    args: &RestoreArgs,
    backup: Option<(&Path, &Manifest)>,
    secrets: &[String],
) -> Result<Restored, RestoreError> {
    let data = &args.data;
    let secrets: Vec<NetworkSecret> = secrets
        .iter()
        .map(|text| text.parse())
        .collect::<Result<_, _>>()
        .map_err(|error| RestoreError::Usage(format!("GOSSIP_CDN_SECRET: {error}")))?;
    let keys = FolderKeys::of(&secrets);
    let draft = match backup {
        Some((folder, manifest)) => draft_from_backup(folder, manifest, args, &keys)?,
        None => draft_from_copy(data, &keys, args.without_keys)?,
    };
    let state_file = StateFile::read(data)?;
    let store = give_new_identity(draft.restoration, draft.old_id, data, &state_file, &keys)?;

    let mut notes = draft.notes;
    if !secrets.is_empty() {
        notes.push("the keys in the folder are encrypted with the configured secret".to_owned());
    }
    notes.push(format!(
        "restored {} files and buckets into {}, as the new node {}",
        store.usage().live_blobs,
        data.display(),
        store.identity().id
    ));
    let is_damaged = draft.damaged > 0;
    if is_damaged {
        notes.push(format!(
            "the contents of {} are damaged or missing in the backup. The node will fetch them \
             from other nodes if it can; `gossip-cdn ls --lost` will list the rest",
            counted(draft.damaged, "file")
        ));
    }
    notes.push(LIVE_NETWORK_NOTE.to_owned());
    notes.extend(next_steps(&store)?.map(str::to_owned));
    if store.identity().node_credentials.is_some() {
        notes.push(REVOCATIONS_NOTE.to_owned());
    }
    Ok(Restored { notes, is_damaged })
}

/// Gives a data folder a new identity, and moves the old node's keys aside, which `folder_keys`
/// cannot decrypt. A starting node calls this when its network has replaced the secret. Returns the
/// notes for the operator. Blocks.
pub(crate) fn restore_setting_keys_aside(
    data: &Path,
    state_file: &StateFile,
    folder_keys: FolderKeys,
) -> Result<Vec<String>, RestoreError> {
    let without_keys = true;
    let draft = draft_from_copy(data, &folder_keys, without_keys)?;
    give_new_identity(
        draft.restoration,
        draft.old_id,
        data,
        state_file,
        &folder_keys,
    )?;
    Ok(draft.notes)
}

/// Generates the keys of a new node, whose data folder is encrypted with `folder_keys`.
fn new_keys(folder_keys: &FolderKeys) -> io::Result<NewKeys> {
    Ok(NewKeys {
        folder: folder_keys.clone(),
        ..clock::entropy()?.into()
    })
}

/// Fills the data folder from the folder `backup`.
fn draft_from_backup(
    backup: &Path,
    manifest: &Manifest,
    args: &RestoreArgs,
    keys: &FolderKeys,
) -> Result<Draft, RestoreError> {
    let disks: Vec<_> = args.disk.iter().map(setting).collect();
    let (restoration, imported) = import(backup, manifest, &args.data, &disks, args.local, keys)?;

    let notes = vec![format!(
        "read the backup of {} (node {}) from {}",
        manifest.name, manifest.node, manifest.time
    )];
    Ok(Draft {
        restoration,
        old_id: manifest.node,
        notes,
        damaged: imported.damaged + manifest.unreadable,
    })
}

/// Opens the copy of a node's data folder in `data`, for `--in-place`. If `keys` cannot decrypt the
/// node's own keys, fails, or with `without_keys` moves those aside.
fn draft_from_copy(
    data: &Path,
    keys: &FolderKeys,
    without_keys: bool,
) -> Result<Draft, RestoreError> {
    if Store::is_new(data) {
        return Err(RestoreError::Usage(format!(
            "{} is not a data folder",
            data.display()
        )));
    }
    if has_partial_import(data)? {
        return Err(RestoreError::Usage(format!(
            "{} has an unfinished restore of a backup; repeat that one",
            data.display()
        )));
    }

    let restoration = match Restoration::of_copy(data, new_keys(keys)?) {
        Err(OpenError::WrongSecret { folder, .. }) if without_keys => {
            return draft_setting_keys_aside(data, keys, folder.node);
        }
        result => result?,
    };
    Ok(Draft {
        old_id: restoration.store().identity().id,
        restoration,
        notes: Vec::new(),
        damaged: 0,
    })
}

/// Opens the data folder of the node `old_id`, and moves that node's keys into the subfolder
/// `old-keys-ID`, because `folder_keys` cannot decrypt them.
fn draft_setting_keys_aside(
    data: &Path,
    folder_keys: &FolderKeys,
    old_id: NodeId,
) -> Result<Draft, RestoreError> {
    let aside = old_keys_folder(data, old_id);
    let new_keys = NewKeys {
        set_aside_keys_in: Some(aside.clone()),
        ..new_keys(folder_keys)?
    };
    let restoration = Restoration::of_copy(data, new_keys)?;
    make_dir(&aside)?;
    // The store has set aside the keys that it holds. The admin key and ACME's keys are in files of
    // their own.
    for name in [admin_key::FILE_NAME, acme::files::FOLDER] {
        if data.join(name).exists() {
            fs::rename(data.join(name), aside.join(name))?;
        }
    }
    Ok(Draft {
        old_id,
        restoration,
        notes: vec![format!(
            "moved the keys that cannot be opened to {}",
            aside.display()
        )],
        damaged: 0,
    })
}

/// Returns where the data folder `data` has the keys of the node `old_id`, if they were set aside.
pub(crate) fn old_keys_folder(data: &Path, old_id: NodeId) -> PathBuf {
    data.join(format!("old-keys-{old_id}"))
}

/// Returns whether the restore of a backup into `data` was interrupted before it had copied all
/// files.
fn has_partial_import(data: &Path) -> io::Result<bool> {
    let state = StateFile::read(data)?.state();
    // The old id is recorded only after the import has ended.
    Ok(matches!(state, JoinState::Restoring(restore) if restore.old_ids.is_empty()))
}

/// Creates the data folder, and marks it as being restored. If the folder exists, it must be empty
/// or have an interrupted restore.
fn begin_restoring(data: &Path) -> Result<(), RestoreError> {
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

/// Verifies a backup, and copies its database and its files into `data` and onto `disks`.
/// `is_local` is the flag `--local`.
fn import(
    backup: &Path,
    manifest: &Manifest,
    data: &Path,
    disks: &[DiskSetting],
    is_local: bool,
    keys: &FolderKeys,
) -> Result<(Restoration, Imported), RestoreError> {
    let unreadable = |error| RestoreError::Backup(backup.to_owned(), error);
    let dump = open_dump(backup, manifest).map_err(unreadable)?;
    begin_restoring(data)?;
    openness::mark_as_new(data)?;

    let source = |hash| match File::open(piece_path(backup, hash)) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::other(unreadable(error))),
    };
    let (restoration, imported) = Restoration::of_dump(
        data,
        disks,
        &manifest.cluster,
        new_keys(keys)?,
        BufReader::new(dump),
        &source,
        is_local,
    )?;
    LinkAliases::import(data, &manifest.link_aliases)?;
    Ok((restoration, imported))
}

/// Fails unless this release can read the dump that `manifest` describes.
pub fn check_backup_format(manifest: &Manifest) -> Result<(), RestoreError> {
    let Manifest {
        format, release, ..
    } = manifest;
    let known = Snapshot::formats();
    if known.contains(format) {
        return Ok(());
    }
    Err(RestoreError::Usage(format!(
        "this generation has the backup format {format}, which this release cannot read (its own \
         is {}); nothing was changed. Restore it with the build that wrote it (release {release}), \
         choose another generation with --at, or copy its files with `gossip-cdn backup get`",
        known.end()
    )))
}

/// Opens the dump of the database, and verifies its hash.
fn open_dump(backup: &Path, manifest: &Manifest) -> io::Result<File> {
    let mut dump = File::open(piece_path(backup, manifest.database))?;
    let hash = blake3::Hasher::new().update_reader(&dump)?.finalize();
    if hash != manifest.database.0 {
        return Err(io::Error::other(
            "its copy of the database is corrupt; choose another generation with --at",
        ));
    }
    dump.rewind()?;
    Ok(dump)
}

/// Gives the restored folder the key and the id of a new node, and marks it as ready to start.
fn give_new_identity(
    restoration: Restoration,
    old_id: NodeId,
    data: &Path,
    state_file: &StateFile,
    keys: &FolderKeys,
) -> Result<Store, RestoreError> {
    let store = restoration.store();

    // A node that was alone must leave its history (the replicated log) and found a new one,
    // because only its old id could vote in the old one.
    let history_to_leave = if is_alone(store)? {
        store.remembered()?.founding
    } else {
        None
    };

    // Record the restore before changing the store. Add to the stored state, because a copied
    // folder may be that of a node which was itself still joining or being restored.
    let before = state_file.state();
    let mut restore = if is_state_lost(data) {
        most_careful_restore(store)?
    } else {
        before.restore().cloned().unwrap_or_default()
    };
    restore.old_ids = [before.old_ids(), &[old_id]].concat();
    restore.founds |= history_to_leave.is_some();
    restore.lacks_records |= matches!(before, JoinState::Waiting(_) | JoinState::Copying);
    state_file.set_state(JoinState::Restoring(restore.clone()))?;

    // Export the messages of all histories that are left behind to files.
    if let Some(founding) = history_to_leave {
        archive::save_missing(store, data)?;
        archive::save(store, data, founding)?;
    }
    let keeps_history = history_to_leave.is_none();
    let store = restoration.finish(old_id, keeps_history)?;

    // In a closed network, the new id needs a new admin key. The shared links that the old admin
    // key has signed keep working under it.
    if store.identity().node_credentials.is_some() {
        AdminKey::load_or_create(data, store.identity().id, keys)?;
        LinkAliases::inherit(data)?;
    }
    state_file.set_state(JoinState::Restored(restore))?;
    Ok(store)
}

/// Returns the restore for a folder that has lost its state file. The node then waits for
/// everything that it may have been waiting for before.
fn most_careful_restore(store: &Store) -> Result<Restore, StoreError> {
    let credentials = store.identity().node_credentials;
    Ok(Restore {
        old_ids: Vec::new(),
        // An earlier restore may have left the history behind already.
        founds: is_alone(store)?,
        lacks_records: credentials
            .as_ref()
            .is_some_and(NodeCredentials::has_joined_with_secret),
    })
}

/// Returns whether the store knows no member, apart from forgotten ones.
fn is_alone(store: &Store) -> Result<bool, StoreError> {
    let members = store.members()?;
    Ok(members
        .iter()
        .all(|member| member.state == MemberState::Forgotten))
}

/// Returns two notes for the operator: how to start the restored node, and when it will serve.
fn next_steps(store: &Store) -> Result<[&'static str; 2], StoreError> {
    let identity = store.identity();
    let start = if identity.node_credentials.is_none() || identity.is_admitted() {
        "start the node on that folder, with its usual settings"
    } else {
        "start the node on that folder. It has to be admitted again: give it the network secret, \
         or pass --join with a new invitation from `gossip-cdn invite`"
    };
    let recover = "it serves clients once it has caught up with a majority of the voters. If half \
                   of them or more are lost, start all restored nodes, and then run `gossip-cdn \
                   data recover --yes` at one. To only read old files, use --stale and do not \
                   recover, because your live nodes would follow this one";
    let alone = "it was alone at its backup, so it will serve at once. If other nodes have joined \
                 since and still exist, start it with --peers and their addresses. Otherwise it \
                 accepts keys that were revoked since, and its writes replace theirs. With \
                 --peers it waits for a member; if all are lost, run `gossip-cdn data recover \
                 --yes`";
    if is_alone(store)? {
        Ok([start, alone])
    } else {
        Ok([start, recover])
    }
}
