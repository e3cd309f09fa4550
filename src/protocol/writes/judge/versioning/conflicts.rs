//! Resolves conflicts in buckets with versioning, so that no version is lost in a merge (proposal
//! 0048).
//!
//! A recovery, two logs that meet, and a late write from the eventual mode can each give a record a
//! losing sibling that the leader has never judged. The next write would supersede it.
//!
//! 1. Only a resolution supersedes such a loser. Every other write waits for that
//!    ([`Stop::Conflict`]).
//! 2. A resolution handles one loser, and archives it in the same slot. A null version gets its
//!    stamp as id, unless the other side has archived it as the null version.
//! 3. Siblings of one upload are one version, with the strictest of their locks.
//! 4. A locked version outlives a concurrent removal.
//! 5. The winner keeps its key. If another version is newer, the winner's state is added again as
//!    the newest version.

use std::collections::BTreeMap;

use super::{Stop, Versions, with_locks_of, with_object};
use crate::model::condition::Rejection;
use crate::model::ids::BlobId;
use crate::model::object::archive;
use crate::model::object::lock::Clearance;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::version::{Payload, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;

impl<S: Store> Versions<'_, '_, S> {
    /// Makes the versions that resolve one conflict in the record of `blob`, which is the key's or
    /// an archived one.
    pub(in crate::writes::judge) fn resolve(
        mut self,
        blob: BlobId,
    ) -> Result<BTreeMap<BlobId, Version>, Stop> {
        let record = self.record(blob)?;
        let (winner, loser) = record
            .winner()
            .zip(archive::loser(&record))
            .ok_or(Rejection::Unknown)?;
        let pair = Record::from(vec![winner.clone(), loser.clone()]);
        if blob == self.request.id.blob {
            self.before = pair.clone();
        }
        self.resolving = Some((blob, pair));
        let kept = with_object(winner, |object| object.written = Some(winner.written()));
        self.rewrite(blob, winner, kept)?;
        if winner.object().is_some() && winner.written() == loser.written() {
            self.rewrite(blob, winner, with_locks_of(winner, loser))?;
        } else {
            let is_kept = loser.content.is_tombstone() || self.archive_loser(loser)?;
            self.stay_newest(is_kept.then(|| loser.written()))?;
        }
        self.finish()
    }

    /// Fails if a write of `blob` would supersede a loser that it does not resolve.
    pub(super) fn check_resolved(&self, blob: BlobId, record: &Record) -> Result<(), Stop> {
        let is_open = self.config.versioning.is_some()
            && archive::loser(record).is_some()
            && !is_planted(Bug::LoserSuperseded);
        if is_open {
            Err(Stop::Conflict(blob))
        } else {
            Ok(())
        }
    }

    /// Returns whether the loser exists afterwards.
    fn archive_loser(&mut self, loser: &Version) -> Result<bool, Stop> {
        let is_archived_already = self.duplicate_of(loser)?.is_some();
        let content = with_object(loser, |object| {
            object.written = Some(loser.written());
            object.has_id |= !is_archived_already;
            object.is_archived = true;
        });
        let blob = self.archive_of(&content);
        let clearance = Clearance {
            now: self.cx.time.reached(self.cx.now).unwrap_or_default(),
            bypasses_governance: false,
        };
        let is_locked = loser
            .object()
            .is_some_and(|object| object.is_locked(clearance))
            && !is_planted(Bug::LoserLockDropped);
        match self.record(blob)?.winner() {
            Some(held) if held.object().is_some() => {
                self.rewrite(blob, held, with_locks_of(held, loser))?
            }
            // This write tells the stores that they need not wait for the archived record.
            Some(removal) if !is_locked => {
                return self
                    .rewrite(blob, removal, removal.content.clone())
                    .map(|()| false);
            }
            Some(_) | None => self.rewrite(blob, loser, content)?,
        }
        Ok(true)
    }

    /// Adds the key's present state again, unless its current version or delete marker is newer
    /// than all archived versions, and than the loser that was written at `loser`.
    fn stay_newest(&mut self, loser: Option<Stamp>) -> Result<(), Stop> {
        // That conflict has a resolution of its own.
        if self
            .resolving
            .as_ref()
            .is_some_and(|(blob, _)| *blob != self.request.id.blob)
            && archive::loser(&self.before).is_some()
        {
            return Ok(());
        }
        let current = self.current()?;
        let archived = self.newest_archived()?;
        let shown = current.as_ref().or(archived
            .as_ref()
            .filter(|archived| archived.content.is_marker()));
        if shown.map(Version::written) >= archived.as_ref().map(Version::written).max(loser) {
            return Ok(());
        }
        self.add(
            current
                .as_ref()
                .and_then(|current| current.content.payload())
                .map(Payload::as_new_version),
        )
    }
}
