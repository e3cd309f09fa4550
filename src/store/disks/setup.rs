//! The list of further disks: which ones a node uses after a start, and adding and removing one.
//!
//! 1. A marker is written only at the first start of a node whose disks are all empty, or when an
//!    operator adds a disk.
//! 2. The data folder remembers the disks. One that the settings no longer name stays in use until
//!    it is removed, so a mistake in the settings loses no files.
//! 3. A disk is known by its marker, so it may be mounted at another path after a restart.
//! 4. A disk is removed only when it is online, and has no block file left that the node needs.
//! 5. Only a new node inherits the disks of another one by itself.
//!
//! Whatever else could lose files needs `force`: replacing or forgetting a disk that is offline,
//! and taking over the disk of another node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::SuspectCause;
use serde::{Deserialize, Serialize};

use super::DiskId;
use super::disk::Disk;
use super::marker::{self, Marked};
use super::removal::remove_emptied;
use super::threads::unless_hanging;
use crate::{Shared, Store, checked_json, reading};

/// The file in the data folder that lists the disks.
const LIST: &str = "disks.json";
/// Most further disks of a node. Each has ten threads.
const MAX_DISKS: usize = 64;

/// A disk in the settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSetting {
    /// An absolute path of a folder, usually a mount point.
    pub path: PathBuf,
    /// The most bytes of blocks. With 0 the disk is emptied; with `None` only its file system
    /// limits them.
    pub limit: Option<u64>,
}

/// Why a disk cannot be used, added or removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Disk {}: {why}", .path.display())]
pub struct DiskError {
    path: PathBuf,
    why: String,
    may_pass: bool,
}

type List = BTreeMap<DiskId, DiskSetting>;

impl DiskError {
    pub(super) fn new(path: &Path, why: impl ToString) -> Self {
        Self {
            path: path.to_owned(),
            why: why.to_string(),
            may_pass: false,
        }
    }

    /// Whether a disk has failed a read, so that the same call may succeed later.
    pub fn may_pass(&self) -> bool {
        self.may_pass
    }
}

impl Store {
    /// Puts the further disks to use: those of the settings, and those that the node remembers.
    /// Call it once, before anything reads blocks. Fails if another node uses one, but not if one
    /// is missing. Blocks.
    pub fn attach_disks(&self, settings: &[DiskSetting]) -> Result<(), DiskError> {
        let shared = &self.shared;
        let _changing = self.shared.disks.changing.lock();
        let remembered = shared.read_list()?;
        let is_set = |disk: &&DiskSetting| settings.iter().any(|setting| setting.path == disk.path);
        let wanted = Vec::from_iter(
            settings
                .iter()
                .chain(remembered.values().filter(|disk| !is_set(disk))),
        );
        if let Some(disk) = wanted.get(MAX_DISKS) {
            return Err(DiskError::new(
                &disk.path,
                format!("a node has at most {MAX_DISKS} disks"),
            ));
        }
        let mut found = Vec::from_iter(wanted.iter().map(|disk| marker::find(&disk.path)));
        let is_new = self.identity().incarnation == 1;
        if is_new && remembered.is_empty() && found.iter().all(|marked| matches!(marked, Ok(None)))
        {
            found = wanted
                .iter()
                .map(|disk| shared.mark(&disk.path).map(Some))
                .collect();
        }
        let mut list = List::new();
        let mut unused = Vec::new();
        for (disk, marked) in wanted.into_iter().zip(found) {
            match shared.recognise(marked, &remembered, is_new) {
                Ok(id) if list.contains_key(&id) => {
                    unused.push((disk, "it has the same marker as another disk".to_owned()))
                }
                Ok(id) => _ = list.insert(id, disk.clone()),
                Err(why) => unused.push((disk, why)),
            }
        }
        for (disk, why) in unused {
            // The disk that was here may still come back, unless it was found at another path.
            match remembered
                .iter()
                .find(|(id, known)| known.path == disk.path && !list.contains_key(id))
            {
                Some((id, _)) => _ = list.insert(*id, disk.clone()),
                None if is_set(&disk) => {
                    _ = shared
                        .disks
                        .unmarked
                        .lock()
                        .insert(disk.path.clone(), why.clone())
                }
                None => continue,
            }
            tracing::error!(disk = %disk.path.display(), "a disk is not in use: {why}");
        }
        for (id, setting) in &list {
            let disk = shared.start_disk(*id, setting)?;
            match disk.probe_first(shared.user()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Err(DiskError::new(&setting.path, error));
                }
                Ok(()) | Err(_) => shared.disks.further.write().push(disk),
            }
        }
        if list == remembered {
            Ok(())
        } else {
            shared.write_list(&list)
        }
    }

    /// Adds a disk, or changes the limit of a known one. With `force`, it takes the place of an
    /// offline disk at the same path, and the files of an earlier node that no record names are
    /// deleted. Blocks.
    pub fn add_disk(&self, setting: &DiskSetting, force: bool) -> Result<(), DiskError> {
        let shared = &self.shared;
        let _changing = self.shared.disks.changing.lock();
        let refusal = |why: String| DiskError::new(&setting.path, why);
        if self.usage().remote.is_some() {
            return Err(refusal(
                "a node with an object store (--remote-tier) has only its data folder".to_owned(),
            ));
        }
        let mut list = shared.list();
        let marked = marker::find(&setting.path)
            .map_err(|error| refusal(format!("{error}; mount the disk there")))?;
        if let Some(disk) = shared
            .disks
            .further()
            .iter()
            .find(|disk| marked.as_ref().is_some_and(|marked| marked.id == disk.id))
        {
            if disk.path == setting.path {
                disk.condition.lock().is_taken_over |= force;
                return shared.set_limit(disk, setting.limit);
            } else if disk.is_online() {
                return Err(refusal(format!(
                    "it is in use already, as {}",
                    disk.path.display()
                )));
            }
        }
        if list.len() >= MAX_DISKS {
            return Err(refusal(format!("a node has at most {MAX_DISKS} disks")));
        }
        if shared
            .disks
            .further()
            .iter()
            .any(|disk| setting.path.starts_with(&disk.root))
        {
            return Err(refusal(
                "it is inside the folder of another disk".to_owned(),
            ));
        }
        if marked.is_none() && !force && list.values().any(|known| known.path == setting.path) {
            return Err(refusal(
                "the disk that was there is not mounted. Mount it; if a new one has replaced it, \
                 add --force"
                    .to_owned(),
            ));
        }
        let marked = marked
            .map_or_else(|| shared.mark(&setting.path), Ok)
            .map(Some);
        let id = shared.recognise(marked, &list, force).map_err(refusal)?;
        let disk = shared.start_disk(id, setting)?;
        disk.condition.lock().is_taken_over = force;
        disk.probe_first(shared.user())
            .map_err(|error| refusal(error.to_string()))?;
        list.retain(|_, known| known.path != setting.path);
        list.insert(id, setting.clone());
        shared.write_list(&list)?;
        let mut further = shared.disks.further.write();
        further.retain(|known| known.path != setting.path && known.id != id);
        further.push(disk);
        shared.disks.unmarked.lock().remove(&setting.path);
        Ok(())
    }

    /// Begins to empty a disk, and forgets it if it is empty. So call this until the disk is gone.
    /// With `force`, it is forgotten at once, and keeps its files. Blocks.
    pub fn remove_disk(&self, path: &Path, force: bool) -> Result<(), DiskError> {
        let shared = &self.shared;
        let _changing = self.shared.disks.changing.lock();
        let Some(disk) = shared
            .disks
            .further()
            .into_iter()
            .find(|disk| disk.path == path)
        else {
            let was_known = shared.disks.unmarked.lock().remove(path).is_some();
            return if was_known {
                Ok(())
            } else {
                Err(DiskError::new(path, "this node has no such disk"))
            };
        };
        if !force && !shared.try_emptying(&disk)? {
            return Ok(());
        }
        let mut list = shared.list();
        list.remove(&disk.id);
        shared.write_list(&list)?;
        shared
            .disks
            .further
            .write()
            .retain(|known| known.id != disk.id);
        if disk.go_offline("it was removed".to_owned())
            && !disk.is_inherited()
            && !disk.is_read_only()
            && !force
        {
            let root = disk.root.clone();
            if let Err(error) = unless_hanging(move || remove_emptied(&root)) {
                tracing::warn!(folder = %disk.root.display(), "cannot delete the empty folder of a removed disk: {error}");
            }
        }
        shared.arrivals.forget_on(&disk);
        Ok(())
    }
}

impl Shared {
    /// Has the files of a disk moved. Returns whether none is left, apart from those of an earlier
    /// node.
    fn try_emptying(&self, disk: &Arc<Disk>) -> Result<bool, DiskError> {
        let refusal = |why: &str| DiskError::new(&disk.path, why);
        // A disk counts as online until the next probe, also if it has just been unmounted.
        let require_mounted = || match disk.is_online()
            && marker::find(&disk.path)
                .is_ok_and(|found| found.is_some_and(|its| its.id == disk.id))
        {
            true => Ok(()),
            false => Err(refusal(
                "it is offline, so its files cannot be moved. Bring it back, or give them up with \
                 --force",
            )),
        };
        require_mounted()?;
        if !disk.is_emptying() {
            let others = self
                .writable_disks()
                .into_iter()
                .filter(|(other, ..)| other.id != disk.id);
            if others
                .map(|(_, usage, room)| room + usage.cached_bytes)
                .sum::<u64>()
                < self.usage_of(disk).bytes
            {
                return Err(refusal(
                    "no other disk has room for its files; add a disk first, which may be the \
                     data folder",
                ));
            }
            self.set_limit(disk, Some(0))?;
        }
        // In this order, because a file is unlisted until the usage counts it.
        if disk.unlisted() > 0 || self.usage_of(disk).files > 0 {
            return Ok(false);
        }
        if disk.is_inherited() {
            let chores = disk.chores.lock();
            if !chores.is_checked || chores.needs_check {
                return Ok(false);
            }
        }
        // The usage counts neither suspects nor the files of a disk that has just returned.
        for byte in 0..=u8::MAX {
            for hash in disk
                .shelf(byte)
                .map_err(|error| refusal(&error.to_string()))?
                .files
            {
                if self
                    .waits_for_file(disk, hash)
                    .map_err(|why| refusal(&why))?
                {
                    disk.chores.lock().needs_check = true;
                    return Ok(false);
                }
            }
        }
        // An unmounted disk has empty shelves too.
        require_mounted().map(|()| true)
    }

    /// Whether a file on a disk that is being emptied has yet to be moved or deleted. Fails if it
    /// cannot be moved.
    fn waits_for_file(&self, disk: &Disk, hash: ContentHash) -> Result<bool, String> {
        let found = reading(|| {
            let view = self.view()?;
            Ok((view.suspect(hash)?, view.file(hash)?, view.lacks(hash)?))
        });
        let (suspect, listed, is_lacking) = found.map_err(|error| error.to_string())?;
        let cause = suspect
            .filter(|suspect| suspect.location.disk == disk.id)
            .map(|suspect| suspect.cause);
        if cause.is_some_and(|cause| cause != SuspectCause::Offline) {
            return Err(
                "it has damaged or unreadable files, which the node keeps trying to repair. Try \
                 again later, or give them up with --force"
                    .to_owned(),
            );
        }
        let is_listed_here =
            cause.is_some() || listed.is_some_and(|(_, location)| location.disk == disk.id);
        if disk.is_inherited() {
            return Ok(is_listed_here);
        }
        Ok(is_listed_here || is_lacking || !disk.is_read_only())
    }

    /// Writes a new marker.
    fn mark(&self, path: &Path) -> io::Result<Marked> {
        let serial = self.disks.locate(&self.folder.disk).serial;
        let random = blake3::derive_key(
            "gossip-cdn 2026 ids of disks",
            &[&self.options.fresh_key[..], &serial.to_be_bytes()].concat(),
        );
        let id = DiskId(u64::from_be_bytes(crate::tables::halves::<8, 24>(&random).0) | 1);
        let owner = self.user().owner;
        marker::create(path, id, owner.clone()).map(|()| Marked {
            id,
            owner: Some(owner),
        })
    }

    /// The id of a disk that this node may use, or why it may not.
    fn recognise(
        &self,
        found: io::Result<Option<Marked>>,
        known: &List,
        may_inherit: bool,
    ) -> Result<DiskId, String> {
        let me = self.user().owner;
        match found.map_err(|error| error.to_string())? {
            None => Err("it has no marker, so it is new or not mounted".to_owned()),
            Some(Marked {
                owner: Some(owner), ..
            }) if !owner.admits(&me) => Err("it has the files of another network; to use it \
                                             here, delete its folder gossip-cdn-*"
                .to_owned()),
            Some(Marked { id, .. }) if known.contains_key(&id) => Ok(id),
            Some(Marked {
                id,
                owner: Some(owner),
            }) if may_inherit || owner.node == me.node => Ok(id),
            Some(Marked { owner: Some(_), .. }) => Err("it has the files of another node; `disk \
                                                        add --force` keeps those that this node \
                                                        knows, and deletes the others"
                .to_owned()),
            Some(Marked { owner: None, .. }) => Err("its marker is damaged".to_owned()),
        }
    }

    fn start_disk(
        &self,
        id: DiskId,
        DiskSetting { path, limit }: &DiskSetting,
    ) -> Result<Arc<Disk>, DiskError> {
        Disk::further(id, path.clone(), *limit, self.options.reserve)
            .map_err(|error| DiskError::new(path, error))
    }

    fn set_limit(&self, disk: &Disk, limit: Option<u64>) -> Result<(), DiskError> {
        let mut list = self.list();
        list.insert(
            disk.id,
            DiskSetting {
                path: disk.path.clone(),
                limit,
            },
        );
        self.write_list(&list)?;
        disk.condition.lock().limit = limit;
        Ok(())
    }

    /// The disks in use.
    fn list(&self) -> List {
        let entry = |disk: &Arc<Disk>| {
            (
                disk.id,
                DiskSetting {
                    path: disk.path.clone(),
                    limit: disk.condition.lock().limit,
                },
            )
        };
        self.disks.further().iter().map(entry).collect()
    }

    fn read_list(&self) -> Result<List, DiskError> {
        match fs::read(self.folder.dir.join(LIST)).and_then(|json| checked_json::from_slice(&json))
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(List::new()),
            Err(error) if error.raw_os_error().is_some() => Err(DiskError {
                may_pass: true,
                ..DiskError::new(&self.folder.dir, format!("cannot read {LIST}: {error}"))
            }),
            list => list.map_err(|error| {
                DiskError::new(
                    &self.folder.dir,
                    format!(
                        "cannot read {LIST}: {error}; remove that file, and name all disks with \
                         --disk"
                    ),
                )
            }),
        }
    }

    fn write_list(&self, list: &List) -> Result<(), DiskError> {
        let write = || {
            let draft = self.folder.disk.temporary()?;
            draft.file.write(0, &checked_json::to_vec(list)?)?;
            draft.keep(&self.folder.dir, LIST)
        };
        write().map_err(|error| {
            DiskError::new(&self.folder.dir, format!("cannot write {LIST}: {error}"))
        })
    }
}
