//! Decides whether a further disk is online, read-only or offline, by a probe each second.
//!
//! 1. A probe reads the marker, usually from the page cache, so an idle disk can sleep. If work on
//!    the disk has failed or is slow, the probe reads from the device, and also writes. A disk that
//!    fails only the write is read-only.
//! 2. A disk goes offline when a probe cannot read, or takes longer than [`HANG_TIMEOUT`]. Other
//!    work may take as long as it needs, unless it has held all threads of the disk for three times
//!    as long.
//! 3. It returns when all earlier work on it has ended, and a probe succeeds.
//! 4. A disk whose marker names another node of the network is **inherited**: the database knows
//!    nothing of its files. The node writes its own name there only when it has all records, or
//!    when an operator says so. Open networks have no id, so there only the operator counts.
//! 5. The data folder is probed only after an error. If it cannot be read, the store is degraded
//!    until it opens again.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use gossip_cdn_platform::file::{Locked, is_on_file_system_of};

use super::Owner;
use super::chores::Chores;
use super::disk::{Disk, WORKERS};
use super::marker::MARKER;
use super::threads::{HANG_TIMEOUT, timeout_error};
use crate::blocks::medium::cause_of;
use crate::database::drop_page_cache;
use crate::database::health::is_full;
use crate::folder::faults::Operation;
use crate::folder::format_file_path;
use crate::{Degraded, Shared};

/// What a probe needs to know of its node.
#[derive(Clone)]
pub(super) struct ProbeContext {
    pub(super) owner: Owner,
    has_all_records: bool,
    data_folder: PathBuf,
}

impl Shared {
    /// Degrades the store if work on the data folder has failed, and a test read of its device
    /// fails too.
    pub(super) async fn probe_data_folder(self: &Arc<Self>) {
        let needs_test = std::mem::take(&mut self.folder.disk.condition.lock().needs_device_test);
        if !needs_test {
            return;
        }
        let test = self.run_blocking(|shared| {
            let folder = &shared.folder;
            folder.disk.try_reading(&format_file_path(&folder.dir))
        });
        let Err(error) = test.await else {
            return;
        };

        let is_disk_to_blame = cause_of(&error).is_some();
        if is_disk_to_blame {
            self.database.health.degrade(Degraded {
                why: format!("the disk of the data folder fails reads: {error}"),
                no_room: false,
            });
        }
    }

    /// Returns what a probe needs to know about this node.
    pub(super) fn probe_context(&self) -> ProbeContext {
        let identity = self.identity.lock();
        let network = identity
            .node_credentials
            .as_ref()
            .map(|credentials| credentials.network.id);
        let owner = Owner {
            cluster: self.options.cluster.clone(),
            network,
            node: identity.id,
        };
        ProbeContext {
            owner,
            has_all_records: self.disks.has_all_records.load(Ordering::Relaxed),
            data_folder: self.folder.dir.clone(),
        }
    }
}

impl Disk {
    /// Queues the next probe of a further disk, or takes the disk offline if it hangs. Does not
    /// block.
    pub(super) fn start_probe(self: &Arc<Self>, node: ProbeContext) {
        let Some(queues) = &self.queues else {
            return;
        };
        let is_probe_stuck = queues.probes.has_overdue_jobs(1, HANG_TIMEOUT);
        let are_all_workers_stuck = queues.bytes.has_overdue_jobs(WORKERS, 3 * HANG_TIMEOUT);
        if is_probe_stuck || are_all_workers_stuck {
            self.on_probe_error(&timeout_error());
            return;
        }

        if queues.probes.backlog() > 0 {
            return;
        }
        // An offline disk may return only when all earlier work on it has ended.
        if !self.is_online() && queues.bytes.backlog() + queues.names.backlog() > 0 {
            return;
        }
        let disk = Arc::clone(self);
        queues.probes.queue(move || {
            if let Err(error) = disk.probe(&node) {
                disk.on_probe_error(&error);
            }
        });
    }

    /// Runs the first probe, and waits for it. Fails with [`io::ErrorKind::WouldBlock`] if another
    /// node uses the disk.
    pub(super) fn probe_first(self: &Arc<Self>, node: ProbeContext) -> io::Result<()> {
        let Some(queues) = &self.queues else {
            return Ok(());
        };
        let disk = Arc::clone(self);
        queues.probes.run_with_timeout(move || {
            let result = disk.probe(&node);
            if let Err(error) = &result {
                disk.on_probe_error(error);
            }
            result
        })
    }

    /// Takes the disk offline because of `error`, and logs that unless it was offline already.
    fn on_probe_error(&self, error: &io::Error) {
        let why = if error.kind() == io::ErrorKind::NotFound {
            "it is not mounted, or a different disk is mounted there".to_owned()
        } else {
            error.to_string()
        };
        let was_online = self.go_offline(why.clone());
        if was_online {
            tracing::error!(
                disk = %self.path.display(),
                "a disk is offline: {why}. Its files count as missing until it returns"
            );
        }
    }

    /// Tests a further disk and updates its state. An offline disk that passes comes online. After
    /// an error, the caller takes the disk offline.
    fn probe(&self, node: &ProbeContext) -> io::Result<()> {
        let was_online = self.is_online();
        let was_read_only = self.is_read_only();
        let has_failed_work = std::mem::take(&mut self.condition.lock().needs_device_test);
        // A healthy disk is not touched beyond the page cache, so that it can sleep.
        let tests_device = !was_online || has_failed_work || self.is_slow();

        if tests_device {
            self.try_reading(&self.root.join(MARKER))?;
        }
        let marker = self.read_marker(node)?;
        let new_lock = if was_online { None } else { Some(self.lock()?) };

        if tests_device || was_read_only {
            let was_writable = was_online && !was_read_only;
            match self.try_writing() {
                // Nothing has changed.
                Ok(()) if was_writable => {}
                Ok(()) => self.become_writable()?,
                // The disk was unmounted.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error),
                Err(error) => self.become_read_only(&error, was_online),
            }
        }

        self.update_ownership(marker.as_ref(), node)?;
        self.measure()?;
        if let Some(lock) = new_lock {
            self.go_online(lock, node)?;
        }
        Ok(())
    }

    /// Reads the marker of the disk. Returns `None` if it is damaged. Fails if it names another
    /// network.
    fn read_marker(&self, node: &ProbeContext) -> io::Result<Option<Owner>> {
        match Owner::read(&self.root) {
            Ok(owner) if owner.admits(&node.owner) => Ok(Some(owner)),
            Ok(_) => Err(io::Error::other("it belongs to another network")),
            // The name of the folder still shows that it is the right disk.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Decides whether the disk is this node's own, or inherited from an earlier node. Rewrites the
    /// marker of an own disk if that is outdated or damaged (`None`).
    fn update_ownership(&self, marker: Option<&Owner>, node: &ProbeContext) -> io::Result<()> {
        let names_this_node = marker.is_some_and(|marker| marker.node == node.owner.node);
        let names_other_node = marker.is_some() && !names_this_node;
        // A node that has all records can tell which files of an earlier node are needed. That does
        // not hold in an open network: it has no id, so the disk could be from another one.
        let knows_needed_files = node.has_all_records && node.owner.network.is_some();
        let is_own = names_this_node || knows_needed_files || self.is_taken_over();
        if names_other_node {
            self.condition.lock().was_inherited = true;
        }

        let is_marker_current = marker == Some(&node.owner);
        if is_own && !is_marker_current && !self.is_read_only() {
            node.owner.write(&self.root)?;
        }

        let was_inherited = std::mem::replace(&mut self.condition.lock().is_inherited, !is_own);
        if was_inherited && is_own {
            // The check deletes those files of the earlier node that no record needs.
            self.chores.lock().needs_check = true;
        }
        Ok(())
    }

    /// Opens the disk's lock file for writing, and creates it if necessary.
    fn open_lock_file(&self) -> io::Result<File> {
        OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(self.root.join("lock"))
    }

    /// Locks the disk against other nodes until the result is dropped.
    fn lock(&self) -> io::Result<Locked> {
        // The file is opened only for reading. A file that is open for writing would keep the
        // operator from remounting the disk read-only.
        let path = self.root.join("lock");
        if !path.try_exists()? {
            self.open_lock_file()?;
        }
        let lock = File::open(path)?;
        match lock.try_lock() {
            Ok(()) => Ok(Locked(lock)),
            Err(TryLockError::WouldBlock) => Err(io::Error::new(
                io::ErrorKind::WouldBlock,
                "another node is using it",
            )),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Tests the device by reading one byte of the file at `path`, bypassing the page cache.
    fn try_reading(&self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        drop_page_cache(&file);
        self.faults.inject(path, &file, Operation::Read)?;
        file.read_at(&mut [0], 0).map(drop)
    }

    /// Tests the device by writing and syncing one byte of the lock file. A disk that is merely
    /// full passes.
    fn try_writing(&self) -> io::Result<()> {
        let file = self.open_lock_file()?;
        let write = || {
            self.faults.inject(&self.root, &file, Operation::Sync)?;
            file.write_all_at(b"\n", 0)?;
            file.sync_data()
        };
        match write() {
            Err(error) if is_full(&error) => Ok(()),
            result => result,
        }
    }

    /// Marks the disk as writable, and schedules a check of its files. After an outage, first
    /// removes the leftovers of earlier writes.
    fn become_writable(&self) -> io::Result<()> {
        // A disk that was only read-only for a moment is still prepared, and may have the temporary
        // files of running uploads.
        let is_prepared = self.condition.lock().is_prepared;
        if !is_prepared {
            self.prepare()?;
            *self.chores.lock() = Chores::default();
        }
        self.chores.lock().needs_check = true;

        let mut condition = self.condition.lock();
        condition.is_prepared = true;
        condition.write_error = None;
        Ok(())
    }

    /// Marks the disk as read-only because of `error`, and logs that unless it was so already.
    fn become_read_only(&self, error: &io::Error, was_online: bool) {
        if !was_online {
            // A disk that returns needs a fresh check of its files.
            *self.chores.lock() = Chores::default();
        }
        let earlier_error = self.condition.lock().write_error.replace(error.to_string());
        if earlier_error.is_none() {
            tracing::error!(
                disk = %self.path.display(),
                "a disk is read-only: {error}. Its files are still served"
            );
        }
    }

    /// Marks the disk as online, and notes which file system it is on. `lock` is its locked lock
    /// file.
    fn go_online(&self, lock: Locked, node: &ProbeContext) -> io::Result<()> {
        let is_shared = is_on_file_system_of(&self.root, &node.data_folder)?;
        let is_on_root_device = is_on_file_system_of(&self.root, Path::new("/"))?;
        // A path on the root file system may be a mount point whose disk is not mounted, unless it
        // is inside the data folder.
        let is_on_root = is_on_root_device
            && !self
                .path
                .starts_with(std::path::absolute(&node.data_folder)?);

        let mut condition = self.condition.lock();
        condition.is_shared = is_shared;
        condition.is_on_root = is_on_root;
        condition.offline_reason = None;
        condition.lock = Some(lock);
        condition.freeing = 0;
        tracing::info!(disk = %self.path.display(), "a disk is online");
        Ok(())
    }
}
