//! Keeps the rows of [suspects](crate::suspects).
//!
//! 1. No report of damage removes a byte that this node has to keep.
//! 2. A block is never both here and a suspect.
//! 3. A suspect has the same claims as a block that is here, and is collected by the same rule.

use gossip_cdn_protocol::ContentHash;
use redb::Error;

use super::Batch;
use crate::INLINE_MAX;
use crate::blocks::damage::Evidence;
use crate::disks::Location;
use crate::disks::removal::Removal;
use crate::remote::ObjectName;
use crate::suspects::SuspectRow;
use crate::tables::{self, inline};

impl Batch<'_> {
    /// Acts on a report of damage, unless another copy has taken the place of the reported one.
    /// `may_shed` says whether the remote tier can be relied on.
    pub(crate) fn damaged(
        &mut self,
        hash: ContentHash,
        evidence: &Evidence,
        may_shed: bool,
    ) -> Result<(), Error> {
        let Some(copy) = self.rows.copy(hash)? else {
            return self.update_suspect(hash, evidence);
        };
        let location = self.rows.location(hash)?;
        let is_inline = self.rows.has(tables::INLINE, &hash.0)?;
        let is_current = match evidence {
            Evidence::Inline => {
                inline::get(&self.rows, hash)?.is_none_or(|bytes| ContentHash::of(&bytes) != hash)
            }
            Evidence::Object(name) => self.size_if_named(tables::OFFLOADED, *name)?.is_some(),
            Evidence::File(reported, _) | Evidence::NoFile(reported) => {
                !is_inline && *reported == location
            }
            Evidence::Unlisted(_) => false,
        };
        if !is_current || self.survives(hash, copy.size, evidence, may_shed)? {
            return Ok(());
        }
        let has_bytes = is_inline || copy.size > INLINE_MAX as u64;
        let cause = evidence.cause().filter(|_| has_bytes);
        if let Some(cause) = cause {
            let object = if let Evidence::Object(name) = evidence {
                Some(name.serial)
            } else {
                None
            };
            self.write_suspect(
                hash,
                SuspectRow {
                    size: copy.size,
                    location,
                    object,
                    cause,
                    is_cache: !copy.is_kept,
                },
            )?;
            self.outcome.usage.suspects += 1;
        } else if !has_bytes {
            // Slices without their rest would become part of the next copy.
            inline::remove(&mut self.rows, hash)?;
        }
        self.outcome.damaged.push((hash, cause));
        self.lose(hash, copy.size)
    }

    /// Notes what a check has found out about a block that does not count as here.
    fn update_suspect(&mut self, hash: ContentHash, evidence: &Evidence) -> Result<(), Error> {
        let Some(suspect) = self.suspect(hash)? else {
            if let Evidence::Unlisted(found) = *evidence
                && self.rows.lacks(hash)?
            {
                self.write_suspect(hash, found)?;
                self.outcome.usage.suspects += 1;
            }
            return Ok(());
        };
        match *evidence {
            Evidence::File(location, cause)
                if location == suspect.location && cause > suspect.cause =>
            {
                self.write_suspect(hash, SuspectRow { cause, ..suspect })
            }
            Evidence::NoFile(location) if location == suspect.location => {
                self.forget_suspect(hash);
                self.drop_empty_claims(hash)
            }
            Evidence::File(..)
            | Evidence::NoFile(_)
            | Evidence::Inline
            | Evidence::Object(_)
            | Evidence::Unlisted(_) => Ok(()),
        }
    }

    /// Ends a suspect, because verified bytes of its block are at that location now.
    pub(super) fn replace_suspect(
        &mut self,
        hash: ContentHash,
        location: Location,
    ) -> Result<(), Error> {
        let Some(suspect) = self.suspect(hash)? else {
            return Ok(());
        };
        self.forget_suspect(hash);
        let block = self.block_of_shard(hash)?.unwrap_or(hash);
        self.outcome.late_returns +=
            u64::from(!suspect.is_cache && !self.rows.has(tables::DAMAGED, &block.0)?);
        if suspect.size <= INLINE_MAX as u64 {
            inline::remove(&mut self.rows, hash)?;
        } else if let Some(serial) = suspect.object {
            self.queue_as(ObjectName { hash, serial }, suspect.size);
        } else if suspect.location.disk != location.disk {
            self.outcome.strays.push((suspect.location.disk, hash));
        }
        Ok(())
    }

    /// Removes a suspect if nothing refers to it any more.
    pub(super) fn collect_suspect(&mut self, hash: ContentHash) -> Result<(), Error> {
        let Some(suspect) = self.suspect(hash)? else {
            return Ok(());
        };
        if self.references(hash)?.are_durable() {
            return Ok(());
        }
        if self.guards.condemn(hash) {
            self.forget_suspect(hash);
            self.remove_bytes(
                suspect.location.disk,
                Removal {
                    hash,
                    size: Some(suspect.size),
                    reason: self.reason_to_collect(hash),
                },
            )?;
            if let Some(serial) = suspect.object {
                self.queue_deletion(ObjectName { hash, serial });
            }
        }
        if self.has_piece(hash)? {
            self.rows.insert(tables::UNOWNED, &hash.0, ());
        } else {
            self.rows.remove(tables::UNOWNED, &hash.0);
        }
        Ok(())
    }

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
