//! Writes and reads the batches of the audit trail.
//!
//! A node writes its open batch again with each further line, until it is full. So a trickle of
//! entries makes few records.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_platform::clock;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::encryption::Keyring;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::audit::{AuditBatch, CompressedLines};
use gossip_cdn_protocol::model::owner::system::SystemRecord;
use uuid::Uuid;

use super::{AuditEntry, Section};
use crate::Error;
use crate::auth::Principal;
use crate::blobs::{Blobs, WriteOptions};

/// A batch gets no more lines once it has this many bytes.
const FULL: usize = 128 << 10;
/// A batch gets no more lines once it is this many milliseconds old, so that its first entries
/// expire about on time.
const MAX_AGE: u64 = 24 * 3600 * 1000;
/// No batch has more bytes, even with the longest entry as its last.
const MAX_BYTES: usize = 4 << 20;

/// The batch to which a node adds the next entries of a section.
#[derive(Default)]
pub(super) struct OpenBatch {
    /// The id of its record.
    id: Uuid,
    /// When it was begun, in milliseconds; `None` before the first entry.
    begun: Option<u64>,
    /// The earliest time that it may state as that of its last entry, in milliseconds.
    earliest_date: u64,
    lines: String,
    /// Whether some of the lines are not on the disk yet.
    is_unsaved: bool,
}

impl Blobs {
    /// Saves all waiting entries of `section`, even if the client disconnects. Returns whether that
    /// has succeeded.
    pub(super) async fn save_section(&self, section: Section) -> bool {
        let blobs = self.clone();
        // A task of its own goes on if the caller is dropped.
        let saving = self.tasks.spawn(async move {
            let result = blobs.write_batches(section).await;
            if let Err(error) = &result {
                let (_, _, why) = error.describe();
                tracing::debug!("cannot save the audit trail; trying again later: {why}");
            }
            result.is_ok()
        });
        saving.await.unwrap_or(false)
    }

    /// Returns whether `section` has entries that are not on the disk.
    pub(super) async fn has_unsaved(&self, section: Section) -> bool {
        let state = &self.trail.0;
        let is_unsaved = state.open[section as usize].lock().await.is_unsaved;
        let waiting = state.waiting.lock();
        is_unsaved || waiting.get(&section).is_some_and(|it| !it.lines.is_empty())
    }

    /// Moves the waiting lines of `section` into batches, and writes those. A batch whose write has
    /// failed is written again before a new one begins.
    async fn write_batches(&self, section: Section) -> Result<(), Error> {
        let state = &self.trail.0;
        let mut open = state.open[section as usize].lock().await;
        // Entries that arrive from now on are left to the next call, or this one might never end.
        let mut bytes_left = state.waiting.lock().entry(section).or_default().lines.len();
        while bytes_left > 0 || open.is_unsaved {
            let now = self.driver.now().0;
            let is_old = |begun: u64| now.abs_diff(begun) > MAX_AGE;
            let needs_new_batch = open.lines.len() >= FULL || open.begun.is_none_or(is_old);
            if needs_new_batch && !open.is_unsaved {
                open.earliest_date = self.earliest_date_of_new_batch().await?;
                open.id = Uuid::from_bytes(clock::random_bytes().map_err(Error::internal)?);
                open.begun = Some(now);
                open.lines.clear();
            }
            let moved_bytes = self.fill(section, &mut open);
            bytes_left = bytes_left.saturating_sub(moved_bytes);
            self.write_batch(section, &open).await?;
            open.is_unsaved = false;
        }
        Ok(())
    }

    /// Returns the date of the newest batch if this node lacks the network's time, and else 0.
    ///
    /// The node's own clock may be years behind. A batch with its date would expire as soon as that
    /// clock is corrected.
    async fn earliest_date_of_new_batch(&self) -> Result<u64, Error> {
        if self.driver.reached_time().is_some() {
            return Ok(0);
        }
        let latest_first = self.batches().await?;
        Ok(latest_first.first().map_or(0, |batch| batch.last.0))
    }

    /// Moves waiting lines of `section` into `open`, until that is full or none is left. Returns
    /// how many bytes were moved.
    fn fill(&self, section: Section, open: &mut OpenBatch) -> usize {
        let mut all = self.trail.0.waiting.lock();
        let waiting = &mut all.entry(section).or_default().lines;
        let mut moved = 0;
        for line in waiting.split_inclusive('\n') {
            if open.lines.len() >= FULL {
                break;
            }
            open.lines += line;
            open.is_unsaved = true;
            moved += line.len();
        }
        waiting.drain(..moved);
        // Free the memory that a burst of entries has taken.
        waiting.shrink_to(FULL);
        moved
    }

    /// Compresses and encrypts the lines of `open`, and writes them as its record. That replaces
    /// the shorter version of an earlier write.
    async fn write_batch(&self, section: Section, open: &OpenBatch) -> Result<(), Error> {
        let id = open.id;
        let blob = AuditBatch::blob(id, self.store.identity().owner());
        let level = 1;
        let compressed =
            zstd::bulk::compress(open.lines.as_bytes(), level).map_err(Error::internal)?;
        let lines = CompressedLines(STANDARD.encode(compressed));
        let batch = AuditBatch {
            id,
            section,
            last: self.driver.now().max(WallTime(open.earliest_date)),
            bytes: u32::try_from(open.lines.len()).map_err(Error::internal)?,
            lines: self.encryption.keyring()?.encrypt(blob, &lines)?,
        };
        let change = Change::System(SystemRecord::Audit(batch).into());
        let write = WriteOptions::default().write(Some(blob), change);
        self.write(&Principal::ADMIN, write, None).await?;
        Ok(())
    }

    /// Returns the batches of all nodes of this owner, the latest first.
    pub(super) async fn batches(&self) -> Result<Vec<AuditBatch>, Error> {
        let store = self.store.clone();
        let reading = spawn_blocking(move || store.audit_batches(store.identity().owner()));
        let mut batches = reading.await.map_err(|_| Error::Stopped)??;
        batches.sort_by_key(|batch| std::cmp::Reverse((batch.last, batch.id)));
        Ok(batches)
    }
}

/// Returns the entries of `batch` in their order, each with the length of its line in bytes.
/// Returns `None` if `keyring` cannot decrypt the batch, or if it is malformed.
pub(super) fn entries_of(
    batch: &AuditBatch,
    owner: OwnerId,
    keyring: &Keyring,
) -> Option<Vec<(AuditEntry, usize)>> {
    let blob = AuditBatch::blob(batch.id, owner);
    let CompressedLines(text) = keyring.decrypt(blob, &batch.lines).ok()?;
    let length = (batch.bytes as usize).min(MAX_BYTES);
    let compressed = STANDARD.decode(text).ok()?;
    let lines = zstd::bulk::decompress(&compressed, length).ok()?;

    let mut entries = Vec::new();
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        let entry: AuditEntry = serde_json::from_slice(line).ok()?;
        entries.push((entry, line.len()));
    }
    Some(entries)
}
