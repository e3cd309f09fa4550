//! Resolves conflicts in buckets with versioning, so that no version is lost in a merge (proposal
//! 0048).
//!
//! A recovery, two logs that meet, and a late write from the eventual mode can each give a record a
//! losing sibling that the leader has never judged. The next write would supersede it.
//!
//! 1. Only a resolution supersedes such a loser. Every other write waits for that
//!    ([`NoVersion::Conflict`]).
//! 2. A resolution handles one loser, and archives it in the same slot. A null version gets its
//!    stamp as id, unless the other side has archived it as the null version.
//! 3. Siblings of one upload are one version, with the strictest of their locks.
//! 4. A locked version outlives a concurrent removal.
//! 5. The winner keeps its key. If another version is newer, the winner's state is added again as
//!    the newest version.

use std::collections::BTreeMap;

use super::{NoVersion, Versions, with_locks_of, with_object};
use crate::model::error::Rejection;
use crate::model::ids::BlobId;
use crate::model::object::archive;
use crate::model::object::lock::Clearance;
use crate::model::record::Record;
use crate::model::stamp::Stamp;
use crate::model::version::{Payload, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;

impl<S: Store> Versions<'_, '_, S> {
    /// Makes the versions that resolve one conflict in the record of `blob`, which is the object's
    /// own record or that of an archived version.
    ///
    /// A conflict is a pair of concurrent writes. The winner is written again, and a losing upload
    /// is kept as an archived version.
    pub(in crate::writes::judge) fn resolve(
        mut self,
        blob: BlobId,
    ) -> Result<BTreeMap<BlobId, Version>, NoVersion> {
        let record = self.record(blob)?;
        let winner = record.winner().ok_or(Rejection::Unknown)?;
        let loser = archive::loser(&record).ok_or(Rejection::Unknown)?;
        let winner_and_loser = Record::from(vec![winner.clone(), loser.clone()]);
        if blob == self.request.id.blob {
            self.before = winner_and_loser.clone();
        }
        self.resolving = Some((blob, winner_and_loser));

        // Writing the winner again supersedes the loser.
        let content = with_object(winner, |object| object.written = Some(winner.written()));
        self.rewrite(blob, winner, content)?;

        // Concurrent edits of one upload leave nothing to archive, but the locks of both must hold.
        let are_same_upload = winner.object().is_some() && winner.written() == loser.written();
        if are_same_upload {
            self.rewrite(blob, winner, with_locks_of(winner, loser))?;
        } else if loser.content.is_tombstone() {
            // A losing delete has nothing to archive.
            self.keep_winner_newest(Some(loser.written()))?;
        } else {
            let loser_exists = self.archive_loser(loser)?;
            self.keep_winner_newest(loser_exists.then(|| loser.written()))?;
        }
        self.finish()
    }

    /// Fails if the `record` of `blob` has an unresolved conflict, whose loser a write would
    /// destroy.
    pub(super) fn check_resolved(&self, blob: BlobId, record: &Record) -> Result<(), NoVersion> {
        let has_conflict = self.config.versioning.is_some() && archive::loser(record).is_some();
        if has_conflict && !is_planted(Bug::LoserSuperseded) {
            return Err(NoVersion::Conflict(blob));
        }
        Ok(())
    }

    /// Keeps the losing version of two concurrent writes as an archived version. If the other
    /// writer has destroyed that version, it stays destroyed, unless an S3 object lock protects it.
    /// Returns whether the loser exists afterwards.
    fn archive_loser(&mut self, loser: &Version) -> Result<bool, NoVersion> {
        let is_archived_already = self.archived_duplicate(loser)?.is_some();
        let content = with_object(loser, |object| {
            object.written = Some(loser.written());
            // A null version gets an id, unless the other side has archived it as the null version.
            object.has_id |= !is_archived_already;
            object.is_archived = true;
        });
        let blob = self.archived_guid_of(&content);

        let clearance = Clearance {
            now: self.cx.time.reached(self.cx.now).unwrap_or_default(),
            bypasses_governance: false,
        };
        let is_locked = loser
            .object()
            .is_some_and(|object| object.is_locked(clearance))
            && !is_planted(Bug::LoserLockDropped);

        match self.record(blob)?.winner() {
            // The version is archived already, so it only gains the loser's locks.
            Some(archived) if archived.object().is_some() => {
                self.rewrite(blob, archived, with_locks_of(archived, loser))?;
                Ok(true)
            }
            Some(removal) if !is_locked => {
                // This write tells the stores that they need not wait for the archived record.
                self.rewrite(blob, removal, removal.content.clone())?;
                Ok(false)
            }
            // The version was never archived, or was destroyed although it is locked.
            Some(_) | None => {
                self.rewrite(blob, loser, content)?;
                Ok(true)
            }
        }
    }

    /// Makes sure that what the key shows, an object or a delete marker, is its newest version. If
    /// an archived version or the conflict's loser is newer, adds the key's present state again.
    ///
    /// `loser_written` is when the loser was written, unless it no longer exists.
    fn keep_winner_newest(&mut self, loser_written: Option<Stamp>) -> Result<(), NoVersion> {
        // If the key's record has a conflict too, that conflict gets a resolution of its own.
        let key = self.request.id.blob;
        let resolves_archived_record = matches!(self.resolving, Some((blob, _)) if blob != key);
        if resolves_archived_record && archive::loser(&self.before).is_some() {
            return Ok(());
        }

        let current = self.current()?;
        let newest_archived = self.newest_archived()?;
        let rivals = [
            newest_archived.as_ref().map(Version::written),
            loser_written,
        ];
        let Some(newest_rival) = rivals.into_iter().flatten().max() else {
            return Ok(());
        };
        let newest_marker = newest_archived
            .as_ref()
            .filter(|archived| archived.content.is_marker());
        let visible = current.as_ref().or(newest_marker);
        if visible.is_some_and(|visible| visible.written() >= newest_rival) {
            return Ok(());
        }

        let payload = current
            .as_ref()
            .and_then(|current| current.content.payload());
        self.add(payload.map(Payload::as_new_version))
    }
}
