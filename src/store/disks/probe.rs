//! Decides whether a further disk is online, read-only or offline, by a probe each second.
//!
//! 1. A probe reads the marker, usually from the page cache, so an idle disk can sleep. If work on
//!    the disk has failed or is slow, the probe reads from the device, and also writes. A disk that
//!    fails only the write is read-only.
//! 2. A disk goes offline when a probe cannot read, or takes longer than [`HANG`]. Other work may
//!    take as long as it needs, unless it has held all threads of the disk for three times as long.
//! 3. It returns when all earlier work on it has ended, and a probe succeeds.
//! 4. A disk whose marker names another node of the network is **inherited**: the database knows
//!    nothing of its files. The node writes its own name there only when it has all records, or
//!    when an operator says so. Open networks have no id, so there only the operator counts.
//! 5. The data folder is probed only after an error. If it cannot be read, the store is degraded
//!    until it opens again.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Owner;
use super::disk::{Disk, Queues, WORKERS};
use super::marker::MARKER;
use super::threads::{HANG, hanging};
use super::upkeep::Chores;
use crate::blocks::medium::cause_of;
use crate::database::drop_page_cache;
use crate::folder::faults::Operation;
use crate::folder::format_file_path;
use crate::{Degraded, Shared};

/// What a probe needs to know of its node.
#[derive(Clone)]
pub(super) struct User {
    pub(super) owner: Owner,
    has_all_records: bool,
    data_folder: PathBuf,
}

impl Shared {
    /// Degrades the store if work on the data folder has failed, and its device cannot be read.
    /// Blocks.
    pub(super) fn probe_data_folder(&self) {
        let disk = &self.folder.disk;
        let is_doubted = std::mem::take(&mut disk.condition.lock().is_doubted);
        if is_doubted
            && let Err(error) = disk.try_reading(&format_file_path(&self.folder.dir))
            && cause_of(&error).is_some()
        {
            self.database.health.degrade(Degraded {
                why: format!("the disk of the data folder fails reads: {error}"),
                no_room: false,
            });
        }
    }

    pub(super) fn user(&self) -> User {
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
        User {
            owner,
            has_all_records: self.disks.has_all_records.load(Ordering::Relaxed),
            data_folder: self.folder.dir.clone(),
        }
    }
}

impl Disk {
    /// Begins a probe of a further disk, or gives up waiting for the last one. Does not block.
    pub(super) fn supervise(self: &Arc<Self>, user: User) {
        let Some(Queues {
            bytes,
            names,
            probes,
        }) = &self.queues
        else {
            return;
        };
        if probes.delay(1) > HANG || bytes.delay(WORKERS) > 3 * HANG {
            self.give_up(&hanging());
        } else if probes.backlog() == 0
            && (self.is_online() || bytes.backlog() + names.backlog() == 0)
        {
            let disk = Arc::clone(self);
            probes.queue(move || drop(disk.probe(&user).inspect_err(|error| disk.give_up(error))));
        }
    }

    /// Runs the first probe, and waits for it. Fails with [`io::ErrorKind::WouldBlock`] if another
    /// node uses the disk.
    pub(super) fn probe_first(self: &Arc<Self>, user: User) -> io::Result<()> {
        let disk = Arc::clone(self);
        let (done, result) = std::sync::mpsc::sync_channel(1);
        if let Some(queues) = &self.queues {
            queues.probes.queue(move || {
                drop(done.send(disk.probe(&user).inspect_err(|error| disk.give_up(error))))
            });
        }
        result.recv_timeout(HANG).unwrap_or_else(|_| Err(hanging()))
    }

    fn give_up(&self, error: &io::Error) {
        let why = match error.kind() == io::ErrorKind::NotFound {
            true => "it is not mounted, or a different disk is mounted there".to_owned(),
            false => error.to_string(),
        };
        if self.go_offline(why.clone()) {
            tracing::error!(disk = %self.path.display(), "a disk is offline: {why}. Its files count as missing until it returns");
        }
    }

    fn probe(&self, user: &User) -> io::Result<()> {
        let was_online = self.is_online();
        let was_read_only = self.is_read_only();
        let is_doubted = std::mem::take(&mut self.condition.lock().is_doubted);
        let tests_device = !was_online || is_doubted || self.is_slow();
        if tests_device {
            self.try_reading(&self.root.join(MARKER))?;
        }
        let marked = match Owner::read(&self.root) {
            // The name of the folder shows that it is the right disk.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
            marked => Some(marked?),
        };
        if marked
            .as_ref()
            .is_some_and(|marked| !marked.admits(&user.owner))
        {
            return Err(io::Error::other("it belongs to another network"));
        }
        let lock = if was_online { None } else { Some(self.lock()?) };
        if tests_device || was_read_only {
            match self.try_writing() {
                Ok(()) if was_online && !was_read_only => {}
                Ok(()) => self.become_writable()?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error),
                Err(error) => self.become_read_only(&error, was_online),
            }
        }
        let is_own = marked
            .as_ref()
            .is_some_and(|marked| marked.node == user.owner.node)
            || user.has_all_records && user.owner.network.is_some()
            || self.condition.lock().is_taken_over;
        self.condition.lock().was_inherited |= marked
            .as_ref()
            .is_some_and(|marked| marked.node != user.owner.node);
        if is_own && marked.as_ref() != Some(&user.owner) && !self.is_read_only() {
            user.owner.write(&self.root)?;
        }
        if std::mem::replace(&mut self.condition.lock().is_inherited, !is_own) && is_own {
            self.chores.lock().needs_check = true;
        }
        self.measure()?;
        lock.map_or(Ok(()), |lock| self.go_online(lock, user))
    }

    fn open_lock(&self) -> io::Result<File> {
        OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(self.root.join("lock"))
    }

    fn lock(&self) -> io::Result<File> {
        // A file that is open for writing would keep the operator from remounting the disk
        // read-only.
        let path = self.root.join("lock");
        if !path.try_exists()? {
            self.open_lock()?;
        }
        let lock = File::open(path)?;
        match lock.try_lock() {
            Ok(()) => Ok(lock),
            Err(TryLockError::WouldBlock) => Err(io::Error::new(
                io::ErrorKind::WouldBlock,
                "another node is using it",
            )),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Reads a file from the device, and not from the page cache.
    fn try_reading(&self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        drop_page_cache(&file);
        self.faults.inject(&file, Operation::Read)?;
        file.read_at(&mut [0], 0).map(drop)
    }

    /// A disk that is merely full still works.
    fn try_writing(&self) -> io::Result<()> {
        let file = self.open_lock()?;
        self.faults.inject(&file, Operation::Sync)?;
        match file.write_all_at(b"\n", 0).and_then(|()| file.sync_data()) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
                ) =>
            {
                Ok(())
            }
            written => written,
        }
    }

    fn become_writable(&self) -> io::Result<()> {
        // A disk that was writable a moment ago may still have the temporary files of running
        // uploads.
        if !self.condition.lock().is_prepared {
            self.prepare()?;
            let partials = self.find_partials()?;
            *self.chores.lock() = Chores::after_outage(partials);
        }
        self.chores.lock().needs_check = true;
        let mut condition = self.condition.lock();
        condition.is_prepared = true;
        condition.write_error = None;
        Ok(())
    }

    fn become_read_only(&self, error: &io::Error, was_online: bool) {
        if !was_online {
            *self.chores.lock() = Chores::default();
        }
        if self
            .condition
            .lock()
            .write_error
            .replace(error.to_string())
            .is_none()
        {
            tracing::error!(disk = %self.path.display(), "a disk is read-only: {error}. Its files are still served");
        }
    }

    fn go_online(&self, lock: File, user: &User) -> io::Result<()> {
        let device = lock.metadata()?.dev();
        let is_shared = device == user.data_folder.metadata()?.dev();
        let is_on_root = device == Path::new("/").metadata()?.dev()
            && !self
                .path
                .starts_with(std::path::absolute(&user.data_folder)?);
        let mut condition = self.condition.lock();
        (condition.is_shared, condition.is_on_root) = (is_shared, is_on_root);
        (condition.trouble, condition.lock, condition.freeing) = (None, Some(lock), 0);
        tracing::info!(disk = %self.path.display(), "a disk is online");
        Ok(())
    }
}
