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

/// How many blocks from before the remote tier one commit checks for offloading.
const ADOPTED: usize = 512;

impl Batch<'_> {
    /// Records what the offloader has done.
    pub(crate) fn change_remote(&mut self, change: RemoteChange) -> Result<(), Error> {
        match change {
            RemoteChange::Attach(serial) => self.remote().serial = serial,
            RemoteChange::Adopt => self.adopt_existing_blocks()?,
            RemoteChange::Sent(name) => self.on_sent(name)?,
            // The block has a local file again, if this is still its object.
            RemoteChange::Recalled(name) => {
                if let Some(size) = self.size_if_current(tables::OFFLOADED, name)? {
                    self.mark_spare(name.hash, size)?;
                }
            }
            RemoteChange::Deleted(name) => self.cancel_deletion(name)?,
        }
        Ok(())
    }

    /// Takes the next page of the blocks that were stored before the remote tier was attached, and
    /// notes them for [`Self::queue_newly_kept`], which queues their upload.
    fn adopt_existing_blocks(&mut self) -> Result<(), Error> {
        let Some(start) = self.remote().unseen else {
            return Ok(());
        };
        // Read one more block, at which the next page begins.
        let mut page = Vec::new();
        for row in self
            .rows
            .range(tables::BLOCKS, &start.0..)?
            .take(ADOPTED + 1)
        {
            let (hash, _) = row?;
            page.push(ContentHash(*hash.value()));
        }
        self.remote().unseen = page.get(ADOPTED).copied();
        self.newly_kept.extend(page);
        Ok(())
    }

    /// Marks a block as offloaded after its upload as the object `name`. Its local file becomes
    /// spare.
    fn on_sent(&mut self, name: ObjectName) -> Result<(), Error> {
        let Some(size) = self.size_if_current(tables::UNSENT, name)? else {
            // The copy was given up during the upload, so the object is already queued for
            // deletion.
            return Ok(());
        };
        self.rows.remove(tables::UNSENT, &name.hash.0);
        self.rows
            .insert(tables::OFFLOADED, &name.hash.0, name.serial);
        self.remote().unsent_bytes -= size;
        self.remote().bytes += size;
        self.mark_spare(name.hash, size)
    }

    /// Queues for upload to the remote tier the block files that this commit has made kept copies,
    /// as opposed to cache. Each gets a new serial number, which is part of its object's name.
    pub(super) fn queue_newly_kept(&mut self) -> Result<(), Error> {
        if self.outcome.usage.remote.is_none() {
            return Ok(());
        }
        for hash in std::mem::take(&mut self.newly_kept) {
            // The copy may have been deleted or become cache later in this commit.
            let Some(copy) = self.rows.copy(hash)? else {
                continue;
            };
            let is_kept_file = copy.is_kept && copy.size > INLINE_MAX as u64;
            if !is_kept_file || self.rows.has(tables::TRASHED, &hash.0)? {
                continue;
            }
            let has_object = self.rows.has(tables::UNSENT, &hash.0)?
                || self.rows.has(tables::OFFLOADED, &hash.0)?;
            if !has_object {
                let serial = self.remote().serial.wrapping_add(1);
                self.remote().serial = serial;
                self.queue_upload(ObjectName { hash, serial }, copy.size);
            }
        }
        Ok(())
    }

    /// Queues an offloaded block to be uploaded again. Does nothing if the block is not offloaded.
    /// Its object keeps its name, because backups of the data folder refer to that name.
    pub(super) fn send_again(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        let Some(serial) = self.take(tables::OFFLOADED, hash)? else {
            return Ok(());
        };
        self.remote().bytes -= size;
        self.queue_upload(ObjectName { hash, serial }, size);
        self.unmark_spare(hash)
    }

    /// Queues a block of `size` bytes to be uploaded as the object `name`.
    pub(super) fn queue_upload(&mut self, name: ObjectName, size: u64) {
        self.remote().unsent_bytes += size;
        self.rows.insert(tables::UNSENT, &name.hash.0, name.serial);
    }

    /// Queues an object for deletion from the remote tier.
    pub(super) fn queue_deletion(&mut self, name: ObjectName) {
        self.rows
            .insert(tables::UNDELETED, &tables::undeleted_key(name), ());
        self.remote().undeleted += 1;
    }

    /// Takes a block out of the remote tier, and queues its object for deletion.
    ///
    /// It does so even for a block that counts as unsent, because a crash may have come between the
    /// upload and its commit.
    pub(super) fn withdraw_from_remote(
        &mut self,
        hash: ContentHash,
        size: u64,
    ) -> Result<(), Error> {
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

    /// Deletes the local file of an offloaded block. The caller must have condemned the block.
    pub(super) fn remove_spare_file(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        let removal = Removal {
            hash,
            size: Some(size),
            reason: Reason::Offloaded,
        };
        self.remove_bytes(DiskId::FOLDER, removal)?;
        self.unmark_spare(hash)
    }

    /// Returns whether the remote tier has a block, and this node has no file of it.
    pub(super) fn is_only_offloaded(&self, hash: ContentHash) -> Result<bool, Error> {
        Ok(self.lookup(tables::OFFLOADED, hash)?.is_some()
            && !self.rows.has(tables::SPARE, &hash.0)?)
    }

    /// Handles damage to an offloaded block, which may exist both as a local file and as an object:
    /// stops using the damaged one. `may_evict_spares` says whether the remote tier can be relied
    /// on.
    ///
    /// Returns true if the block can still be read from the other one, and false if it cannot or is
    /// not offloaded.
    pub(super) fn fail_over(
        &mut self,
        hash: ContentHash,
        size: u64,
        evidence: &Evidence,
        may_evict_spares: bool,
    ) -> Result<bool, Error> {
        let Some(serial) = self.lookup(tables::OFFLOADED, hash)? else {
            return Ok(false);
        };
        let has_file = !self.is_only_offloaded(hash)?;
        let is_object_damaged = matches!(evidence, Evidence::Object(_));
        let is_file_gone = !has_file || matches!(evidence, Evidence::NoFile(_));

        // Deleting a damaged spare file is an eviction, and so needs a reliable remote tier. If the
        // file is gone already, there is nothing to lose.
        let uses_object = !is_object_damaged && (may_evict_spares || is_file_gone);
        if uses_object {
            if self.guards.condemn_files(hash) {
                tracing::error!(
                    %hash,
                    "cannot use a block file; reading the block from the object store instead"
                );
                self.remove_spare_file(hash, size)?;
            }
            return Ok(true);
        }

        // The object is damaged, or the remote tier cannot be relied on. Stop using the object.
        let name = ObjectName { hash, serial };
        tracing::error!(
            %name,
            "an object in the object store is missing, corrupt or out of reach; the node will not \
             delete it"
        );
        self.withdraw_from_remote(hash, size)?;
        // Keep the object, whose bytes may be intact: the damage may be in its Merkle tree.
        self.cancel_deletion(name)?;
        self.newly_kept.push(hash);
        // The block stays readable only if it has a local file, and the damage was not in that
        // file.
        Ok(is_object_damaged && has_file)
    }

    /// Returns the size of the block `name.hash`, if `table` lists it with the serial of `name`.
    /// Returns `None` if the block is not listed, or has another object by now.
    pub(super) fn size_if_current(
        &self,
        table: ByHash,
        name: ObjectName,
    ) -> Result<Option<u64>, Error> {
        if self.lookup(table, name.hash)? == Some(name.serial) {
            self.lookup(tables::BLOCKS, name.hash)
        } else {
            Ok(None)
        }
    }

    /// Removes an object from the queue of deletions, if it is there.
    fn cancel_deletion(&mut self, name: ObjectName) -> Result<(), Error> {
        let key = tables::undeleted_key(name);
        if self.rows.has(tables::UNDELETED, &key)? {
            self.rows.remove(tables::UNDELETED, &key);
            self.remote().undeleted -= 1;
        }
        Ok(())
    }

    /// Marks the local file of an offloaded block as spare, so that it may be evicted.
    fn mark_spare(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        if !self.rows.has(tables::SPARE, &hash.0)? {
            self.rows.insert(tables::SPARE, &hash.0, size);
            self.remote().spare_bytes += size;
        }
        Ok(())
    }

    /// Removes a block from the list of spare files, if it is there. A spare file is the evictable
    /// local file of a block that is also in the remote tier.
    fn unmark_spare(&mut self, hash: ContentHash) -> Result<(), Error> {
        if let Some(size) = self.take(tables::SPARE, hash)? {
            self.remote().spare_bytes -= size;
        }
        Ok(())
    }

    /// Returns the counters of the remote tier. On first use they are created, with all existing
    /// blocks still to be checked for offloading.
    fn remote(&mut self) -> &mut RemoteUsage {
        self.outcome.usage.remote.get_or_insert(RemoteUsage {
            unseen: Some(ContentHash([0; 32])),
            ..RemoteUsage::default()
        })
    }

    /// Returns the number that `table` has for a block. Without a remote tier, returns `None`
    /// without reading.
    fn lookup(&self, table: ByHash, hash: ContentHash) -> Result<Option<u64>, Error> {
        if self.outcome.usage.remote.is_none() {
            return Ok(None);
        }
        self.rows.number(table, &hash.0)
    }

    /// Removes a block's row from a table of the remote tier, and returns its number.
    fn take(&mut self, table: ByHash, hash: ContentHash) -> Result<Option<u64>, Error> {
        let number = self.lookup(table, hash)?;
        if number.is_some() {
            self.rows.remove(table, &hash.0);
        }
        Ok(number)
    }
}

/// A table that maps the hash of a block to a number: a size or a serial.
pub(super) type ByHash = StoreTable<&'static [u8; 32], u64>;
