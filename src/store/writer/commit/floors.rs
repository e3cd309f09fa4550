//! What a commit does for the garbage collection of tombstones: it keeps the floors, and the
//! objects that a catch-up drops ([`crate::tables::dropped`]).

use gossip_cdn_protocol::io::RecordChange;
use gossip_cdn_protocol::log::disk::LogChange;
use gossip_cdn_protocol::model::layout::retention;
use gossip_cdn_protocol::{ContentHash, Persist, WallTime};
use redb::Error;

use super::Batch;
use super::references::archive_token;
use crate::tables::{self, KeyBytes, retained};

/// The approximate size of a tombstone with its index rows, in bytes.
pub(super) const TOMBSTONE_BYTES: u64 = 400;
/// The token that stands for the expiry of a dropped object in [`tables::RETAINED`], in the place
/// of an awaited block's hash.
const EXPIRY: ContentHash = ContentHash([0; 32]);

impl Batch<'_> {
    /// Stores the floors in `persist`: the timestamps up to which garbage collection removes
    /// tombstones. Also logs if `persist` drops records. If it ends a catch-up with the log,
    /// releases the blocks that wait for archived records which will never come.
    pub(super) fn apply_floors(&mut self, persist: &Persist) -> Result<(), Error> {
        if let Some(floors) = &persist.floors {
            self.set_meta_json(tables::FLOORS, floors)?;
        }
        if persist.dropped_at.is_some() {
            tracing::info!(
                records = persist.records.len(),
                "dropping records that were deleted while this node was away"
            );
        }
        let ends_catch_up = persist
            .log
            .iter()
            .any(|change| matches!(change, LogChange::CaughtUp(_)));
        if ends_catch_up {
            self.release_after_catch_up()?;
        }
        Ok(())
    }

    /// Releases the retained blocks of versions below the floors that still wait for their archived
    /// records. After a catch-up, such a record is either here or was deleted for good.
    ///
    /// A record retains the blocks of an overwritten version until the record that archives this
    /// version arrives. A *floor* is the timestamp up to which a log's tombstones are removed, so
    /// below it the deletion of an archived record may have left no trace.
    fn release_after_catch_up(&mut self) -> Result<(), Error> {
        let floors = self.rows.meta(tables::FLOORS)?.unwrap_or_default();
        let mut ended_waits = Vec::new();
        for row in self.rows.range(tables::RETAINED_VERSIONS, ..)? {
            let (row_key, value) = row?;
            let Some(covered) = retained::version_of(value.value()) else {
                continue;
            };
            let (key, _hash) = tables::halves::<24, 32>(row_key.value());
            let blob = tables::key_of(&key).blob;
            if let Some(archived) = retention::awaited_until_caught_up(blob, &covered, &floors) {
                ended_waits.push((key, archive_token(archived)));
            }
        }
        for (key, token) in ended_waits {
            self.release(&key, token)?;
        }
        Ok(())
    }

    /// Saves the object that `change` removes, and retains its blocks until it expires. Does
    /// nothing if the record loses no object.
    ///
    /// A catch-up *drops* an object that other nodes lack, because it was presumably deleted while
    /// this node was away. It is saved in case that is wrong.
    pub(super) fn keep_dropped(
        &mut self,
        change: &RecordChange,
        now: WallTime,
    ) -> Result<(), Error> {
        let key = tables::key_bytes(change.key);
        let old = self.rows.record(change.key)?.unwrap_or_default();
        let mut removed = retention::removed_versions(&old, &change.record);
        let Some(version) = removed.find(|version| version.object().is_some()) else {
            return Ok(());
        };
        if !self.rows.has(tables::DROPPED, &key)? {
            self.outcome.usage.dropped += 1;
        }
        self.rows.insert(
            tables::DROPPED,
            &key,
            (now.0, retained::row_of(version).as_slice()),
        );
        self.retain(&key, version, EXPIRY)
    }

    /// Deletes for good an object that a catch-up has dropped and saved for a while, and releases
    /// its blocks.
    pub(crate) fn forget_dropped(&mut self, key: &KeyBytes) -> Result<(), Error> {
        if self.rows.has(tables::DROPPED, key)? {
            self.outcome.usage.dropped = self.outcome.usage.dropped.saturating_sub(1);
        }
        self.rows.remove(tables::DROPPED, key);
        self.release(key, EXPIRY)
    }
}
