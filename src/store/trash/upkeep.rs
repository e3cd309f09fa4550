//! The background job of the trash. It counts the running time, and removes the entries that are
//! due.

use std::ops::Bound;
use std::sync::atomic::Ordering;
use std::time::Duration;

use gossip_cdn_protocol::{StoreError, WallTime};
use redb::Error;
use tokio::time::{Instant, sleep, timeout};

use super::AT_ONCE;
use super::rows::{EntryKey, EntryRow};
use crate::view::View;
use crate::{Shared, Store, tables};

/// The longest pause between two turns.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The shortest pause between two turns, so that each removes a batch of entries.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
/// After how many seconds the running time is stored, if nothing else has changed the trash. A
/// restart prolongs the entries by at most this.
const SAVE_INTERVAL: u64 = 600;
/// A longer gap between two turns counts as this many seconds. The machine was probably suspended.
const LONGEST_STEP: u64 = 60;

impl Store {
    /// Tidies the trash about once a second, until the runtime ends. `network_time` returns the
    /// network's time, or `None` while that is in doubt.
    pub async fn watch_trash(self, network_time: impl Fn() -> Option<WallTime>) {
        let began = Instant::now();
        let mut counted = 0;
        loop {
            let elapsed = began.elapsed().as_secs();
            let step = (elapsed - counted).min(LONGEST_STEP);
            counted = elapsed;
            if let Err(error) = self.tidy_trash(step, network_time()).await {
                tracing::debug!(%error, "cannot remove files from the trash; trying again later");
            }
            // An upload that earns credit for removing entries cuts the pause short.
            let credit = self.shared.trash.credits.earned.notified();
            if timeout(LONGEST_PAUSE, credit).await.is_ok() {
                sleep(SHORTEST_PAUSE).await;
            }
        }
    }

    /// Does one turn of the background job: advances the running time by `seconds`, and removes the
    /// entries that were given up, have expired, or take too much space. `now` is the network's
    /// time, if that is known.
    pub(crate) async fn tidy_trash(
        &self,
        seconds: u64,
        now: Option<WallTime>,
    ) -> Result<(), StoreError> {
        let shared = &self.shared;
        let clock = shared.trash.clock.fetch_add(seconds, Ordering::Relaxed) + seconds;
        shared.trash.holds.lock().expire(clock);
        shared.trash.readers.lock().expire(clock);
        shared.measure_share();
        self.learn_emptyings(now).await?;
        self.sweep_emptied().await?;
        if shared.usage.lock().trash.is_empty() {
            return Ok(());
        }

        self.remove_expired().await?;
        shared.keep_within_share().await?;
        shared.make_room_in_trash().await?;
        let stored_clock = shared.usage.lock().trash.clock;
        if clock >= stored_clock + SAVE_INTERVAL {
            // Removing no entries only stores the running time.
            shared.remove_entries(Vec::new()).await?;
        }
        Ok(())
    }

    /// Removes the entries whose time is up, unless they are still needed.
    async fn remove_expired(&self) -> Result<(), StoreError> {
        let mut start = Bound::Unbounded;
        loop {
            let search = self
                .shared
                .run_reading(move |shared| shared.removable_expiry_keys(start));
            let expired = search.await?;
            let Some(last) = expired.last() else {
                return Ok(());
            };
            start = Bound::Excluded(*last);
            self.shared
                .remove_entries(expired.iter().map(entry_key).collect())
                .await?;
        }
    }
}

/// Returns the key of the entry that has this key in [`tables::TRASH_EXPIRIES`].
fn entry_key(expiry: &[u8; 22]) -> EntryKey {
    let (_time, key) = tables::halves::<8, 14>(expiry);
    key
}

impl Shared {
    /// Returns at most [`AT_ONCE`] keys in [`tables::TRASH_EXPIRIES`] from `start` on, whose
    /// entries have expired and are no longer needed.
    fn removable_expiry_keys(&self, start: Bound<[u8; 22]>) -> Result<Vec<[u8; 22]>, Error> {
        let mut expired = Vec::new();
        // If every owner has a hold, nothing can be removed. Returning early saves reading the many
        // expired entries that pile up during a long backup.
        let queues = self.usage.lock().trash.queues.clone();
        let are_all_held = queues
            .iter()
            .all(|(queue, _)| self.trash.holds.lock().has_any(queue.owner));
        if are_all_held {
            return Ok(expired);
        }

        let view = self.view()?;
        // A key begins with the time of expiry, so this is the greatest one that has expired.
        let last = tables::join(&self.trash.clock().to_be_bytes(), &[u8::MAX; 14]);
        for index_row in view.range(
            tables::TRASH_EXPIRIES,
            (start.as_ref(), Bound::Included(&last)),
        )? {
            let (expiry, _) = index_row?;
            if let Some(row) = view.entry(&entry_key(expiry.value()))?
                && !self.is_still_needed(&view, &row)?
            {
                expired.push(*expiry.value());
            }
            if expired.len() == AT_ONCE {
                break;
            }
        }
        Ok(expired)
    }

    /// Returns whether an entry must outlast its period and the trash's share: its owner has a
    /// hold, a peer is reading it, or the bytes of its successor have not arrived.
    pub(super) fn is_still_needed(&self, view: &View, row: &EntryRow) -> Result<bool, Error> {
        let is_held = self.trash.holds.lock().has_any(row.entry.blob.owner());
        let is_read = self.trash.readers.lock().is_being_read(row);
        Ok(is_held || is_read || view.awaits_successor(&self.hasher, &row.entry)?)
    }
}
