//! What a commit does for the garbage collection of tombstones: it keeps the floors, and the
//! objects that a catch-up drops ([`crate::tables::dropped`]).

use gossip_cdn_protocol::io::RecordChange;
use gossip_cdn_protocol::log::disk::LogChange;
use gossip_cdn_protocol::model::layout::retention;
use gossip_cdn_protocol::{ContentHash, Persist, WallTime};
use redb::Error;

use super::{Batch, archive_token};
use crate::tables::{self, KeyBytes, retained};

/// About what a tombstone takes with its indexes.
pub(super) const TOMBSTONE_BYTES: u64 = 400;
/// Stands for the expiry of a dropped object in the rows that name the block for which a version
/// waits.
const EXPIRY: ContentHash = ContentHash([0; 32]);

impl Batch<'_> {
    /// Keeps the floors of a persist, and ends the waits for archived records that will never come.
    pub(super) fn follow_floors(&mut self, persist: &Persist) -> Result<(), Error> {
        if let Some(floors) = &persist.floors {
            self.note(tables::FLOORS, &tables::to_json(&[], floors)?);
        }
        if persist.dropped_at.is_some() {
            tracing::info!(
                records = persist.records.len(),
                "dropping records that were deleted while this node was away"
            );
        }
        if !persist
            .log
            .iter()
            .any(|change| matches!(change, LogChange::CaughtUp(_)))
        {
            return Ok(());
        }
        let floors = self.rows.meta(tables::FLOORS)?.unwrap_or_default();
        let mut ended = Vec::new();
        for row in self.rows.range(tables::RETAINED_VERSIONS, ..)? {
            let (key, covered) = row.map(|(key, row)| {
                (
                    tables::halves::<24, 32>(key.value()).0,
                    retained::version_of(row.value()),
                )
            })?;
            let archived = covered.and_then(|covered| {
                retention::awaited_until_caught_up(tables::key_of(&key).blob, &covered, &floors)
            });
            ended.extend(archived.map(|archived| (key, archive_token(archived))));
        }
        ended
            .into_iter()
            .try_for_each(|(key, token)| self.release(&key, token))
    }

    /// Keeps the object that a record is about to lose, with its bytes.
    pub(super) fn keep_dropped(
        &mut self,
        change: &RecordChange,
        now: WallTime,
    ) -> Result<(), Error> {
        let key = tables::key_bytes(change.key);
        let old = self.rows.record(change.key)?.unwrap_or_default();
        let Some(version) = retention::removed_versions(&old, &change.record)
            .find(|version| version.object().is_some())
        else {
            return Ok(());
        };
        self.outcome.usage.dropped += u64::from(!self.rows.has(tables::DROPPED, &key)?);
        self.rows.insert(
            tables::DROPPED,
            &key,
            (now.0, retained::row_of(version).as_slice()),
        );
        self.retain(&key, version, EXPIRY)
    }

    /// Gives up a dropped object.
    pub(crate) fn forget_dropped(&mut self, key: &KeyBytes) -> Result<(), Error> {
        self.outcome.usage.dropped = self
            .outcome
            .usage
            .dropped
            .saturating_sub(self.rows.has(tables::DROPPED, key)?.into());
        self.rows.remove(tables::DROPPED, key);
        self.release(key, EXPIRY)
    }
}
