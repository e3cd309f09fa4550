//! Notices the deleted objects that a recovery brings back ([`crate::tables::returned`]).

use gossip_cdn_protocol::io::RecordChange;
use gossip_cdn_protocol::log::disk::LogChange;
use gossip_cdn_protocol::model::record::floors::{Floor, Floors};
use gossip_cdn_protocol::{Persist, Version};
use redb::Error;

use super::Batch;
use crate::log::LogUpdate;
use crate::tables::{self, KeyBytes};

impl Batch<'_> {
    /// Updates the list of returned objects, and the former floors. Call this before any other part
    /// of `persist` is applied.
    pub(super) fn track_returned(&mut self, persist: &Persist) -> Result<(), Error> {
        if self.outcome.usage.returned > 0 {
            for change in &persist.records {
                self.forget_if_replaced(change)?;
            }
        }
        // Returning objects come from other nodes' records, and never with a slot of the log.
        if persist.log.is_empty()
            && !persist.records.is_empty()
            && let Some(former) = self.rows.meta(tables::FORMER_FLOORS)?
        {
            for change in &persist.records {
                self.note_if_returned(change, &former)?;
            }
        }

        // A node that joins a new log leaves its present one, and is about to lose that log's
        // floors.
        let leaves_log = persist
            .log
            .iter()
            .any(|change| matches!(change, LogChange::Join(_)));
        if leaves_log {
            self.keep_former_floors()?;
        }
        Ok(())
    }

    /// Adds the present floors to the former ones, if this node has all versions of its log.
    fn keep_former_floors(&mut self) -> Result<(), Error> {
        // `self.log` is set only if this batch has changed the log.
        let is_complete = match &self.log {
            Some(log) => log.is_complete(),
            None => LogUpdate::current(&self.rows)?.is_complete(),
        };
        let floors: Floors = self.rows.meta(tables::FLOORS)?.unwrap_or_default();
        if !is_complete || floors.stamps.is_empty() {
            return Ok(());
        }

        let mut former: Floors = self.rows.meta(tables::FORMER_FLOORS)?.unwrap_or_default();
        // Former floors decide nothing, so the slot that has decided them does not matter.
        let slot = 0;
        for (log, stamp) in floors.stamps {
            former.raise(slot, Floor { log, stamp });
        }
        former.doubted = former.doubted.max(floors.doubted);
        self.set_meta_json(tables::FORMER_FLOORS, &former)
    }

    /// Adds the object that `change` brings to the list of returned objects, if this node lacked it
    /// and the `former` floors show that it was deleted.
    fn note_if_returned(&mut self, change: &RecordChange, former: &Floors) -> Result<(), Error> {
        let Some(winner) = change.record.winner() else {
            return Ok(());
        };
        if winner.object().is_none() || !former.vouch_for(winner) {
            return Ok(());
        }
        let old = self.rows.record(change.key)?.unwrap_or_default();
        let key = tables::key_bytes(change.key);
        let was_lacking = !old.covers(winner);
        if was_lacking && !self.rows.has(tables::RETURNED, &key)? {
            self.rows.insert(tables::RETURNED, &key, ());
            self.outcome.usage.returned += 1;
        }
        Ok(())
    }

    /// Takes a returned object off the list if `change` overwrites or deletes it.
    fn forget_if_replaced(&mut self, change: &RecordChange) -> Result<(), Error> {
        let key = tables::key_bytes(change.key);
        if !self.rows.has(tables::RETURNED, &key)? {
            return Ok(());
        }
        let old = self.rows.record(change.key)?.unwrap_or_default();
        if old.winner().map(Version::id) != change.record.winner().map(Version::id) {
            self.forget_returned(&key)?;
        }
        Ok(())
    }

    /// Takes an object off the list of returned objects, if it is there.
    pub(crate) fn forget_returned(&mut self, key: &KeyBytes) -> Result<(), Error> {
        if self.rows.has(tables::RETURNED, key)? {
            self.rows.remove(tables::RETURNED, key);
            self.outcome.usage.returned = self.outcome.usage.returned.saturating_sub(1);
        }
        Ok(())
    }
}
