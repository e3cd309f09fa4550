//! Keeps the rows of [suspects](crate::suspects).
//!
//! 1. No report of damage removes a byte that this node has to keep.
//! 2. A block is never both here and a suspect.
//! 3. A suspect has the same references as a block that is here, and is garbage-collected by the
//!    same rule.

use gossip_cdn_protocol::ContentHash;
use redb::Error;

use super::Batch;
use crate::INLINE_MAX;
use crate::blocks::damage::{Evidence, SuspectRow};
use crate::disks::Location;
use crate::remote::ObjectName;
use crate::tables::{self, inline};

impl Batch<'_> {
    /// Acts on a report that the copy of a block is damaged. The copy no longer counts as stored.
    /// Whatever is left of its bytes stays as a *suspect*, which may be repaired later.
    ///
    /// `may_evict_spares` says whether the remote tier can be relied on, so that a damaged local
    /// file of an offloaded block may be deleted.
    pub(crate) fn on_damage_report(
        &mut self,
        hash: ContentHash,
        evidence: &Evidence,
        may_evict_spares: bool,
    ) -> Result<(), Error> {
        let Some(copy) = self.rows.copy(hash)? else {
            return self.update_suspect(hash, evidence);
        };
        if !self.is_about_current_copy(hash, evidence)? {
            return Ok(());
        }
        let location = self.rows.location(hash)?;
        let is_still_readable = self.fail_over(hash, copy.size, evidence, may_evict_spares)?;
        if is_still_readable {
            return Ok(());
        }

        let is_small = copy.size <= INLINE_MAX as u64;
        let cause = if is_small && !self.rows.has(tables::INLINE, &hash.0)? {
            // The block's last row is gone. Remove its slices, or they would become part of the
            // next copy.
            inline::remove(&mut self.rows, hash)?;
            None
        } else {
            evidence.cause()
        };
        // Without a cause, no bytes are left to keep.
        if let Some(cause) = cause {
            let object = if let Evidence::Object(name) = evidence {
                Some(name.serial)
            } else {
                None
            };
            let suspect = SuspectRow {
                size: copy.size,
                location,
                object,
                cause,
                is_cache: !copy.is_kept,
            };
            self.write_suspect(hash, suspect)?;
            self.outcome.usage.suspects += 1;
        }
        self.outcome.damaged.push((hash, cause));
        self.lose_copy(hash, copy.size)
    }

    /// Returns whether `evidence` is about the copy that is stored now. A good copy may have
    /// replaced the damaged copy since the report.
    fn is_about_current_copy(&self, hash: ContentHash, evidence: &Evidence) -> Result<bool, Error> {
        Ok(match evidence {
            // A small block has no location to compare, so check its bytes again.
            Evidence::Inline => match inline::get(&self.rows, hash)? {
                Some(bytes) => ContentHash::of(&bytes) != hash,
                None => true,
            },
            Evidence::Object(name) => self.size_if_current(tables::OFFLOADED, *name)?.is_some(),
            Evidence::File(reported, _) | Evidence::NoFile(reported) => {
                let is_inline = self.rows.has(tables::INLINE, &hash.0)?;
                !is_inline && *reported == self.rows.location(hash)?
            }
            Evidence::Unlisted(_) => false,
        })
    }

    /// Acts on a damage report about a block that has no good copy here. Adds, updates or removes
    /// the block's suspect: the row for a copy that has failed a read or a check.
    fn update_suspect(&mut self, hash: ContentHash, evidence: &Evidence) -> Result<(), Error> {
        let Some(suspect) = self.suspect(hash)? else {
            // An unlisted file of a block that this node lacks becomes a suspect.
            if let Evidence::Unlisted(unlisted) = *evidence
                && self.rows.lacks(hash)?
            {
                self.write_suspect(hash, unlisted)?;
                self.outcome.usage.suspects += 1;
            }
            return Ok(());
        };
        match *evidence {
            // The suspect's file has failed again, for a more serious cause.
            Evidence::File(location, cause)
                if location == suspect.location && cause > suspect.cause =>
            {
                self.write_suspect(hash, SuspectRow { cause, ..suspect })
            }
            // The suspect's file is gone.
            Evidence::NoFile(location) if location == suspect.location => {
                self.forget_suspect(hash);
                self.stop_retaining_if_gone(hash)
            }
            // The report is about another copy, or says nothing new.
            Evidence::File(..)
            | Evidence::NoFile(_)
            | Evidence::Inline
            | Evidence::Object(_)
            | Evidence::Unlisted(_) => Ok(()),
        }
    }

    /// Removes a block's suspect (a copy that has failed a read or a check), if it has one, because
    /// a verified copy has arrived at `location`. Disposes of the suspect's bytes.
    pub(super) fn replace_suspect(
        &mut self,
        hash: ContentHash,
        location: Location,
    ) -> Result<(), Error> {
        let Some(suspect) = self.suspect(hash)? else {
            return Ok(());
        };
        self.forget_suspect(hash);

        // If the block is no longer marked as damaged, the repair has finished without this piece,
        // which therefore counts as a late return. A cached copy never sets that mark.
        let block = self.block_of_shard(hash)?.unwrap_or(hash);
        if !suspect.is_cache && !self.rows.has(tables::DAMAGED, &block.0)? {
            self.outcome.late_returns += 1;
        }

        if suspect.size <= INLINE_MAX as u64 {
            inline::remove(&mut self.rows, hash)?;
        } else if let Some(serial) = suspect.object {
            // Overwrite the suspect object with the new copy.
            self.queue_upload(ObjectName { hash, serial }, suspect.size);
        } else if suspect.location.disk != location.disk {
            // The old file is on another disk, and must be deleted there. On the same disk, the new
            // file has replaced it already.
            self.outcome.strays.push((suspect.location.disk, hash));
        }
        Ok(())
    }

    /// Deletes a block's suspect (a copy that has failed a read or a check) with its bytes, unless
    /// something refers to the block or still uses it.
    pub(super) fn delete_suspect_if_garbage(&mut self, hash: ContentHash) -> Result<(), Error> {
        let Some(suspect) = self.suspect(hash)? else {
            return Ok(());
        };
        if self.references(hash)?.are_durable() {
            return Ok(());
        }
        if self.guards.condemn(hash) {
            self.forget_suspect(hash);
            let removal = self.garbage_removal(hash, suspect.size);
            self.remove_bytes(suspect.location.disk, removal)?;
            if let Some(serial) = suspect.object {
                self.queue_deletion(ObjectName { hash, serial });
            }
        }
        // Note whatever had to stay, so that the next start deletes it if nothing else does.
        if self.has_piece(hash)? {
            self.rows.insert(tables::UNREFERENCED, &hash.0, ());
        } else {
            self.rows.remove(tables::UNREFERENCED, &hash.0);
        }
        Ok(())
    }

    /// Returns a block's suspect, if it has one. Reads nothing while the store has no suspects.
    pub(super) fn suspect(&self, hash: ContentHash) -> Result<Option<SuspectRow>, Error> {
        if self.outcome.usage.suspects == 0 {
            Ok(None)
        } else {
            self.rows.suspect(hash)
        }
    }

    fn write_suspect(&mut self, hash: ContentHash, suspect: SuspectRow) -> Result<(), Error> {
        self.rows.insert(
            tables::SUSPECTS,
            &hash.0,
            tables::to_json(&[], &suspect)?.as_slice(),
        );
        Ok(())
    }

    fn forget_suspect(&mut self, hash: ContentHash) {
        self.rows.remove(tables::SUSPECTS, &hash.0);
        self.outcome.usage.suspects -= 1;
    }
}
