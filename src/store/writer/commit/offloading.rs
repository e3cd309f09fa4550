//! Records in the database which blocks have been offloaded to the external object store (the
//! [remote tier](crate::remote)). Without a remote tier, this module does nothing.
//!
//! 1. Every replica file is either queued for upload or already offloaded. Cached copies are not
//!    offloaded. Files that existed before the remote tier was configured are queued gradually, by
//!    the background task `Offloader`.
//! 2. The commit that removes a replica also queues its object in the remote tier for deletion.

use gossip_cdn_protocol::ContentHash;
use redb::Error;

use super::Batch;
use crate::INLINE_MAX;
use crate::blocks::damage::Evidence;
use crate::disks::DiskId;
use crate::disks::removal::{Reason, Removal};
use crate::remote::{ObjectName, RemoteChange, RemoteUsage};
use crate::tables::{self, StoreTable};

/// How many blocks from before the remote tier one commit looks at.
const ADOPTED: usize = 512;

impl Batch<'_> {
    pub(crate) fn change_remote(&mut self, change: RemoteChange) -> Result<(), Error> {
        match change {
            RemoteChange::Attach(serial) => self.remote().serial = serial,
            RemoteChange::Adopt => {
                let Some(from) = self.remote().unseen else {
                    return Ok(());
                };
                let page = self
                    .rows
                    .range(tables::BLOCKS, &from.0..)?
                    .take(ADOPTED + 1);
                let page: Vec<_> = page
                    .map(|row| Ok(ContentHash(*row?.0.value())))
                    .collect::<Result<_, Error>>()?;
                self.remote().unseen = page.get(ADOPTED).copied();
                self.newly_kept.extend(page);
            }
            // If the copy has ended meanwhile, the object waits for its deletion already. The
            // offloader deletes it after this.
            RemoteChange::Sent(ObjectName { hash, serial }) => {
                if let Some(size) =
                    self.size_if_named(tables::UNSENT, ObjectName { hash, serial })?
                {
                    self.rows.remove(tables::UNSENT, &hash.0);
                    self.rows.insert(tables::OFFLOADED, &hash.0, serial);
                    self.remote().unsent_bytes -= size;
                    self.remote().bytes += size;
                    self.mark_spare(hash, size)?;
                }
            }
            RemoteChange::Recalled(name) => {
                if let Some(size) = self.size_if_named(tables::OFFLOADED, name)? {
                    self.mark_spare(name.hash, size)?;
                }
            }
            RemoteChange::Deleted(name) => self.cancel_deletion(name)?,
        }
        Ok(())
    }

    /// Queues the files that this commit made kept copies.
    pub(super) fn queue_newly_kept(&mut self) -> Result<(), Error> {
        if self.outcome.usage.remote.is_none() {
            return Ok(());
        }
        for hash in std::mem::take(&mut self.newly_kept) {
            let Some(copy) = self
                .rows
                .copy(hash)?
                .filter(|copy| copy.is_kept && copy.size > INLINE_MAX as u64)
            else {
                continue;
            };
            if !self.rows.has(tables::UNSENT, &hash.0)?
                && !self.rows.has(tables::OFFLOADED, &hash.0)?
            {
                let serial = self.remote().serial.wrapping_add(1);
                self.remote().serial = serial;
                self.queue_as(ObjectName { hash, serial }, copy.size);
            }
        }
        Ok(())
    }

    /// Queues an offloaded block again. Its object keeps its name, because backups of the data
    /// folder have that name.
    pub(super) fn send_again(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        let Some(serial) = self.take(tables::OFFLOADED, hash)? else {
            return Ok(());
        };
        self.remote().bytes -= size;
        self.queue_as(ObjectName { hash, serial }, size);
        self.unmark_spare(hash)
    }

    /// Queues a block of that size, to be sent under that name.
    pub(super) fn queue_as(&mut self, name: ObjectName, size: u64) {
        self.remote().unsent_bytes += size;
        self.rows.insert(tables::UNSENT, &name.hash.0, name.serial);
    }

    pub(super) fn queue_deletion(&mut self, name: ObjectName) {
        self.rows
            .insert(tables::UNDELETED, &tables::undeleted_key(name), ());
        self.remote().undeleted += 1;
    }

    /// Schedules the deletion of a block's object. An unsent one may exist too, if a crash came
    /// before its commit.
    pub(super) fn withdraw(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        let serial = if let Some(serial) = self.take(tables::UNSENT, hash)? {
            self.remote().unsent_bytes -= size;
            serial
        } else if let Some(serial) = self.take(tables::OFFLOADED, hash)? {
            self.remote().bytes -= size;
            self.unmark_spare(hash)?;
            serial
        } else {
            return Ok(());
        };
        self.queue_deletion(ObjectName { hash, serial });
        Ok(())
    }

    /// Removes the file of an offloaded block. The caller has condemned it.
    pub(super) fn shed(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        self.remove_bytes(
            DiskId::FOLDER,
            Removal {
                hash,
                size: Some(size),
                reason: Reason::Offloaded,
            },
        )?;
        self.unmark_spare(hash)
    }

    /// Whether the remote tier has a block, and the disk does not.
    pub(super) fn is_only_offloaded(&self, hash: ContentHash) -> Result<bool, Error> {
        Ok(self.value(tables::OFFLOADED, hash)?.is_some()
            && !self.rows.has(tables::SPARE, &hash.0)?)
    }

    /// Stops using the damaged one of file and object. Returns whether the block is still here.
    /// `may_shed` says whether the remote tier can be relied on.
    pub(super) fn survives(
        &mut self,
        hash: ContentHash,
        size: u64,
        evidence: &Evidence,
        may_shed: bool,
    ) -> Result<bool, Error> {
        let Some(serial) = self.value(tables::OFFLOADED, hash)? else {
            return Ok(false);
        };
        let name = ObjectName { hash, serial };
        let has_file = !self.is_only_offloaded(hash)?;
        let is_about_object = matches!(evidence, Evidence::Object(_));
        // A spare file is cache, so this is an eviction, and follows the same rule.
        if !is_about_object && (may_shed || !has_file || matches!(evidence, Evidence::NoFile(_))) {
            if self.guards.condemn_files(hash) {
                tracing::error!(%hash, "cannot use a block file; reading the block from the object store instead");
                self.shed(hash, size)?;
            }
            return Ok(true);
        }
        tracing::error!(%name, "an object in the object store is missing, corrupt or out of reach; the node will not delete it");
        self.withdraw(hash, size)?;
        // The error may lie in the tree on the disk.
        self.cancel_deletion(name)?;
        self.newly_kept.push(hash);
        Ok(is_about_object && has_file)
    }

    /// The size of a block, if that table gives its object that name.
    pub(super) fn size_if_named(
        &self,
        table: ByHash,
        name: ObjectName,
    ) -> Result<Option<u64>, Error> {
        if self.value(table, name.hash)? == Some(name.serial) {
            self.value(tables::BLOCKS, name.hash)
        } else {
            Ok(None)
        }
    }

    fn cancel_deletion(&mut self, name: ObjectName) -> Result<(), Error> {
        if self
            .rows
            .has(tables::UNDELETED, &tables::undeleted_key(name))?
        {
            self.rows
                .remove(tables::UNDELETED, &tables::undeleted_key(name));
            self.remote().undeleted -= 1;
        }
        Ok(())
    }

    fn mark_spare(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        if !self.rows.has(tables::SPARE, &hash.0)? {
            self.rows.insert(tables::SPARE, &hash.0, size);
            self.remote().spare_bytes += size;
        }
        Ok(())
    }

    fn unmark_spare(&mut self, hash: ContentHash) -> Result<(), Error> {
        if let Some(size) = self.take(tables::SPARE, hash)? {
            self.remote().spare_bytes -= size;
        }
        Ok(())
    }

    fn remote(&mut self) -> &mut RemoteUsage {
        self.outcome.usage.remote.get_or_insert(RemoteUsage {
            unseen: Some(ContentHash([0; 32])),
            ..RemoteUsage::default()
        })
    }

    fn value(&self, table: ByHash, hash: ContentHash) -> Result<Option<u64>, Error> {
        if self.outcome.usage.remote.is_none() {
            Ok(None)
        } else {
            Ok(self.rows.get(table, &hash.0)?.map(|row| row.value()))
        }
    }

    fn take(&mut self, table: ByHash, hash: ContentHash) -> Result<Option<u64>, Error> {
        Ok(self
            .value(table, hash)?
            .inspect(|_| self.rows.remove(table, &hash.0)))
    }
}

/// A table with a number for each block.
pub(super) type ByHash = StoreTable<&'static [u8; 32], u64>;
