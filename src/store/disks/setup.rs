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
//! Whatever else could lose files needs a permission of its own: replacing or forgetting a disk
//! that is offline, and taking over the disk of another node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use gossip_cdn_platform::file::{Access, before_access};
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::SuspectCause;
use serde::{Deserialize, Serialize};

use super::DiskId;
use super::disk::Disk;
use super::marker::{self, Marked};
use super::removal::remove_emptied;
use super::threads::run_with_timeout;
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

/// What the addition of a disk may give up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Addition {
    /// Nothing.
    Plain,
    /// The offline disk at the same path, whose place the new disk takes.
    Replace,
    /// Those files of an earlier node on the disk that no record refers to. They are deleted.
    TakeOver,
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

    /// Returns whether the error is a failed read of a disk, so that the same call may succeed
    /// later.
    pub fn may_pass(&self) -> bool {
        self.may_pass
    }
}

impl Store {
    /// Starts to use the further disks: those in `settings`, and those that the node remembers.
    /// Call it once, before anything reads blocks.
    ///
    /// Fails if another node uses one of the disks, but not if one is missing. Blocks the thread.
    pub fn attach_disks(&self, settings: &[DiskSetting]) -> Result<(), DiskError> {
        let shared = &self.shared;
        let _changing = shared.disks.changing.lock();
        let remembered = shared.read_list()?;
        let mut list = shared.identify_disks(settings, &remembered)?;
        keep_limits(&mut list, &remembered);

        for (id, setting) in &list {
            let disk = shared.start_disk(*id, setting)?;
            // After any other error the disk stays offline, and is probed again later.
            // `WouldBlock` means that another node has locked the disk.
            if let Err(error) = disk.probe_first(shared.probe_context())
                && error.kind() == io::ErrorKind::WouldBlock
            {
                return Err(DiskError::new(&setting.path, error));
            }
            shared.disks.further.write().push(disk);
        }

        if list != remembered {
            shared.write_list(&list)?;
        }
        Ok(())
    }

    /// Adds a disk, or changes the limit of a known one. Blocks the thread.
    pub fn add_disk(&self, setting: &DiskSetting, addition: Addition) -> Result<(), DiskError> {
        let takes_over = addition == Addition::TakeOver;
        let shared = &self.shared;
        let _changing = shared.disks.changing.lock();
        let refusal = |why: &str| DiskError::new(&setting.path, why);
        if self.usage().remote.is_some() {
            return Err(refusal(
                "a node with an object store (--remote-tier) has only its data folder",
            ));
        }
        let mut list = shared.list();
        let marked = marker::find(&setting.path)
            .map_err(|error| refusal(&format!("{error}; mount the disk there")))?;

        // The node may know this disk already. If that is offline, it may move to a new path.
        let further = shared.disks.further();
        if let Some(marked) = &marked
            && let Some(disk) = further.iter().find(|disk| disk.id == marked.id)
        {
            if disk.path == setting.path {
                if takes_over {
                    disk.condition.lock().is_taken_over = true;
                }
                return shared.set_limit(disk, setting.limit);
            }
            if disk.is_online() {
                return Err(refusal(&format!(
                    "it is in use already, as {}",
                    disk.path.display()
                )));
            }
        }

        if list.len() >= MAX_DISKS {
            return Err(too_many_disks(&setting.path));
        }
        if further
            .iter()
            .any(|disk| setting.path.starts_with(&disk.root))
        {
            return Err(refusal("it is inside the folder of another disk"));
        }
        let replaces_known_disk = list.values().any(|known| known.path == setting.path);
        if marked.is_none() && replaces_known_disk && addition != Addition::Replace {
            return Err(refusal(
                "the disk that was there is not mounted. Mount it; if a new one has replaced it, \
                 add --replace",
            ));
        }

        let marked = match marked {
            Some(marked) => marked,
            None => shared
                .create_marker(&setting.path)
                .map_err(|error| refusal(&error.to_string()))?,
        };
        let id = shared
            .accept_marker(marked, &list, takes_over)
            .map_err(refusal)?;
        let disk = shared.start_disk(id, setting)?;
        disk.condition.lock().is_taken_over = takes_over;
        disk.probe_first(shared.probe_context())
            .map_err(|error| refusal(&error.to_string()))?;

        // The disk replaces any entry with its path or its id, first on disk and then in memory.
        list.retain(|_, known| known.path != setting.path);
        list.insert(id, setting.clone());
        shared.write_list(&list)?;
        let mut in_use = shared.disks.further.write();
        in_use.retain(|known| known.path != setting.path && known.id != id);
        in_use.push(disk);
        shared.disks.unmarked.lock().remove(&setting.path);
        Ok(())
    }

    /// Begins to empty a disk, and forgets it if it is empty. So call this until the disk is gone.
    /// With `force`, the disk is forgotten at once, and keeps its files. Blocks the thread.
    pub fn remove_disk(&self, path: &Path, force: bool) -> Result<(), DiskError> {
        let shared = &self.shared;
        let _changing = shared.disks.changing.lock();
        let disk = shared
            .disks
            .further()
            .into_iter()
            .find(|disk| disk.path == path);
        let Some(disk) = disk else {
            // The settings may name a disk that the node has never accepted.
            return match shared.disks.unmarked.lock().remove(path) {
                Some(_) => Ok(()),
                None => Err(DiskError::new(path, "this node has no such disk")),
            };
        };
        let may_forget = force || shared.try_emptying(&disk)?;
        if !may_forget {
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
        let was_online = disk.go_offline("it was removed".to_owned());

        let may_have_files = force || disk.is_inherited() || disk.is_read_only();
        if was_online && !may_have_files {
            let root = disk.root.clone();
            if let Err(error) = run_with_timeout(move || remove_emptied(&root)) {
                tracing::warn!(
                    folder = %disk.root.display(),
                    "cannot delete the empty folder of a removed disk: {error}"
                );
            }
        }
        shared.arrivals.forget_on(&disk);
        Ok(())
    }
}

impl Shared {
    /// Reads the markers at the paths in `settings` and `remembered`, and returns the disks that
    /// the node uses from now on. Logs the others.
    ///
    /// A marker is the file by which a node recognises a disk. A remembered disk that is absent
    /// stays in the result, because it may come back.
    fn identify_disks(
        &self,
        settings: &[DiskSetting],
        remembered: &List,
    ) -> Result<List, DiskError> {
        let mut disks = Vec::from_iter(settings);
        disks.extend(
            remembered
                .values()
                .filter(|disk| !has_path(settings, &disk.path)),
        );
        if let Some(surplus) = disks.get(MAX_DISKS) {
            return Err(too_many_disks(&surplus.path));
        }

        // Only the very first start marks disks. Later, an empty folder may be the mount point of a
        // disk that is not mounted.
        let mut markers = Vec::from_iter(disks.iter().map(|disk| marker::find(&disk.path)));
        let is_new_node = self.identity.lock().incarnation == 1;
        let are_all_unmarked = markers.iter().all(|marker| matches!(marker, Ok(None)));
        if is_new_node && remembered.is_empty() && are_all_unmarked {
            markers = disks
                .iter()
                .map(|disk| self.create_marker(&disk.path).map(Some))
                .collect();
        }

        let mut list = List::new();
        let mut unusable = Vec::new();
        for (disk, marker) in disks.into_iter().zip(markers) {
            let accepted = match marker {
                Ok(Some(marked)) => self
                    .accept_marker(marked, remembered, is_new_node)
                    .map_err(str::to_owned),
                Ok(None) => Err("it has no marker, so it is new or not mounted".to_owned()),
                Err(error) => Err(error.to_string()),
            };
            match accepted {
                Ok(id) if list.contains_key(&id) => {
                    unusable.push((disk, "it has the same marker as another disk".to_owned()));
                }
                Ok(id) => {
                    list.insert(id, disk.clone());
                }
                Err(why) => unusable.push((disk, why)),
            }
        }

        for (disk, why) in unusable {
            // The disk that was at this path may still come back, unless it was found at another.
            let absent = remembered
                .iter()
                .find(|(id, known)| known.path == disk.path && !list.contains_key(id));
            if let Some((id, _)) = absent {
                list.insert(*id, disk.clone());
            } else if has_path(settings, &disk.path) {
                self.disks
                    .unmarked
                    .lock()
                    .insert(disk.path.clone(), why.clone());
            } else {
                continue;
            }
            tracing::error!(disk = %disk.path.display(), "a disk is not in use: {why}");
        }
        Ok(list)
    }

    /// Starts to move the files of a disk to the other disks, unless that has begun. Returns
    /// whether no file is left, apart from the unknown files of an earlier node.
    fn try_emptying(&self, disk: &Arc<Disk>) -> Result<bool, DiskError> {
        require_mounted(disk)?;
        if !disk.is_emptying() {
            self.require_room_elsewhere(disk)?;
            self.set_limit(disk, Some(0))?;
        }

        // A new file counts as unlisted until its commit adds it to the usage. Reading the two in
        // this order cannot miss a file that is committed in between.
        if disk.unlisted() > 0 || self.usage_of(disk).files > 0 {
            return Ok(false);
        }
        // Only a check tells the database which files of an earlier node are needed.
        if disk.is_inherited() {
            let chores = disk.chores.lock();
            if !chores.is_checked || chores.needs_check {
                return Ok(false);
            }
        }

        // Look at the files themselves, because the usage counts neither damaged files nor those of
        // a disk that has just returned.
        for byte in 0..=u8::MAX {
            let shelf = disk
                .shelf(byte)
                .map_err(|error| DiskError::new(&disk.path, error))?;
            for hash in shelf {
                if self.waits_for_file(disk, hash)? {
                    disk.chores.lock().needs_check = true;
                    return Ok(false);
                }
            }
        }
        // An unmounted disk has no files either.
        require_mounted(disk)?;
        Ok(true)
    }

    /// Fails unless the other disks have room for the files of `disk`, if cache and trash give way.
    /// The last disk that takes files must have none at all, because the node would take no uploads
    /// while it waits for them to go.
    fn require_room_elsewhere(&self, disk: &Disk) -> Result<(), DiskError> {
        let mut is_last = true;
        let mut room_elsewhere = 0;
        for (other, usage, room) in self.writable_disks() {
            if other.id != disk.id {
                is_last = false;
                room_elsewhere += room + usage.reclaimable();
            }
        }
        let unlisted = disk.unlisted();
        let usage = self.usage_of(disk);
        let has_files = unlisted > 0 || usage.files > 0;
        // Trashed bytes can be given up, and so need no room.
        if (is_last && has_files) || room_elsewhere + usage.trashed_bytes < usage.bytes {
            return Err(DiskError::new(
                &disk.path,
                "no other disk has room for its files; add a disk first, which may be the data \
                 folder",
            ));
        }
        Ok(())
    }

    /// Returns whether a file on a disk that is being emptied has yet to be moved or deleted. Fails
    /// if it cannot be moved.
    fn waits_for_file(&self, disk: &Disk, hash: ContentHash) -> Result<bool, DiskError> {
        let (suspect, file, is_needed) = reading(|| {
            let view = self.view()?;
            Ok((view.suspect(hash)?, view.file(hash)?, view.lacks(hash)?))
        })
        .map_err(|error| DiskError::new(&disk.path, error))?;

        if let Some(suspect) = suspect
            && suspect.location.disk == disk.id
        {
            // The file is suspect only because the disk was offline. It will count as stored again,
            // and then be moved.
            if suspect.cause == SuspectCause::Offline {
                return Ok(true);
            }
            return Err(DiskError::new(
                &disk.path,
                "it has damaged or unreadable files, which the node keeps trying to repair. Try \
                 again later, or give them up with --force",
            ));
        }
        if file.is_some_and(|(_, location)| location.disk == disk.id) {
            return Ok(true);
        }

        // The database does not list the file on this disk. Such files stay on a disk that was
        // inherited from an earlier node.
        if disk.is_inherited() {
            return Ok(false);
        }
        // The next check of the disk lists a needed file in the database. It deletes any other, if
        // the disk can be written.
        Ok(is_needed || !disk.is_read_only())
    }

    /// Gives the disk at `path` a new random id, and writes a marker that names this node.
    fn create_marker(&self, path: &Path) -> io::Result<Marked> {
        // The fresh key is random for each start, and the serial differs for each call.
        let serial = self.disks.locate(&self.folder.disk).serial;
        let seed = [&self.options.fresh_key[..], &serial.to_be_bytes()].concat();
        let random = blake3::derive_key("gossip-cdn 2026 ids of disks", &seed);
        let (id_bytes, _) = crate::tables::halves::<8, 24>(&random);
        // Setting a bit rules out 0, which is the id of the data folder.
        let id = DiskId(u64::from_be_bytes(id_bytes) | 1);

        let owner = self.probe_context().owner;
        marker::create(path, id, owner.clone())?;
        Ok(Marked {
            id,
            owner: Some(owner),
        })
    }

    /// Returns the id of a marked disk if this node may use the disk, and otherwise the reason why
    /// not. `known` lists the node's own disks. With `may_inherit`, it may also use a disk of
    /// another node of its network.
    fn accept_marker(
        &self,
        marked: Marked,
        known: &List,
        may_inherit: bool,
    ) -> Result<DiskId, &'static str> {
        let me = self.probe_context().owner;
        if let Some(owner) = &marked.owner
            && !owner.admits(&me)
        {
            return Err(
                "it has the files of another network; to use it here, delete its folder \
                 gossip-cdn-*",
            );
        }
        if known.contains_key(&marked.id) {
            return Ok(marked.id);
        }

        let Some(owner) = marked.owner else {
            return Err("its marker is damaged");
        };
        if owner.node != me.node && !may_inherit {
            return Err(
                "it has the files of another node; `disk add --take-over` keeps those that this \
                 node knows, and deletes the others",
            );
        }
        Ok(marked.id)
    }

    /// Creates a further disk, and starts its threads.
    fn start_disk(&self, id: DiskId, setting: &DiskSetting) -> Result<Arc<Disk>, DiskError> {
        Disk::further(
            id,
            setting.path.clone(),
            setting.limit,
            self.options.reserve,
        )
        .map_err(|error| DiskError::new(&setting.path, error))
    }

    /// Changes the most bytes that a disk may hold, first in the list file and then in memory.
    fn set_limit(&self, disk: &Disk, limit: Option<u64>) -> Result<(), DiskError> {
        let mut list = self.list();
        let path = disk.path.clone();
        list.insert(disk.id, DiskSetting { path, limit });
        self.write_list(&list)?;
        disk.condition.lock().limit = limit;
        Ok(())
    }

    /// Returns the settings of the disks in use.
    fn list(&self) -> List {
        let mut list = List::new();
        for disk in self.disks.further() {
            let path = disk.path.clone();
            let limit = disk.condition.lock().limit;
            list.insert(disk.id, DiskSetting { path, limit });
        }
        list
    }

    /// Reads the list of disks that the data folder remembers. Without its file, the list is empty.
    fn read_list(&self) -> Result<List, DiskError> {
        let dir = &self.folder.dir;
        let json = before_access(dir, Access::Read).and_then(|()| fs::read(dir.join(LIST)));
        match json.and_then(|json| checked_json::from_slice(&json)) {
            Ok(list) => Ok(list),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(List::new()),
            // The disk has failed the read, so the file may well be intact.
            Err(error) if error.raw_os_error().is_some() => Err(DiskError {
                may_pass: true,
                ..DiskError::new(dir, format!("cannot read {LIST}: {error}"))
            }),
            Err(error) => Err(DiskError::new(
                dir,
                format!(
                    "cannot read {LIST}: {error}; remove that file, and name all disks with --disk"
                ),
            )),
        }
    }

    /// Replaces the list of disks in the data folder, atomically and durably.
    fn write_list(&self, list: &List) -> Result<(), DiskError> {
        let write = || {
            let draft = self.folder.disk.temporary()?;
            draft.file.write(0, &checked_json::to_vec(list)?.into())?;
            draft.keep(&self.folder.dir, LIST)
        };
        write().map_err(|error| {
            DiskError::new(&self.folder.dir, format!("cannot write {LIST}: {error}"))
        })
    }
}

/// Gives each disk in `list` that has no size limit its `remembered` one. Warns if a disk has
/// another limit than before. A remembered limit of 0 is ignored, because it only marks a removal.
fn keep_limits(list: &mut List, remembered: &List) {
    for (id, disk) in list {
        let old_limit = remembered.get(id).and_then(|old| old.limit);
        let Some(old_limit) = old_limit.filter(|limit| *limit > 0) else {
            continue;
        };
        let limit = *disk.limit.get_or_insert(old_limit);
        if limit != old_limit {
            tracing::warn!(
                disk = %disk.path.display(),
                "--disk changes the size of a disk from {old_limit} to {limit} bytes"
            );
        }
    }
}

fn has_path(settings: &[DiskSetting], path: &Path) -> bool {
    settings.iter().any(|setting| setting.path == path)
}

fn too_many_disks(path: &Path) -> DiskError {
    DiskError::new(path, format!("a node has at most {MAX_DISKS} disks"))
}

/// Fails unless the disk is online, and its marker is there right now. A disk that has just been
/// unmounted counts as online until the next probe.
fn require_mounted(disk: &Disk) -> Result<(), DiskError> {
    if disk.is_online()
        && let Ok(Some(marked)) = marker::find(&disk.path)
        && marked.id == disk.id
    {
        return Ok(());
    }
    Err(DiskError::new(
        &disk.path,
        "it is offline, so its files cannot be moved. Bring it back, or give them up with --force",
    ))
}
