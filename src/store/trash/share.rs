//! Keeps the trash within its share of the node's space, as uploads go on.
//!
//! 1. While the trash exceeds its share, each byte that an owner uploads earns a *credit* for
//!    removing two bytes of that owner's oldest entries. So churn does not fill the disk, and
//!    deletes alone push nothing out.
//! 2. Hidden entries need no credit, and go first.
//! 3. An owner whose entries take less than an equal part of the share loses none, however much
//!    the others have deleted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use gossip_cdn_protocol::StoreError;
use gossip_cdn_protocol::model::owner::OwnerId;
use parking_lot::Mutex;
use redb::Error;
use tokio::sync::Notify;

use super::rows::{EntryKey, EntryRow};
use super::{AT_ONCE, TrashQueue, TrashUsage};
use crate::Shared;
use crate::space::shortage::Place;
use crate::view::View;

/// The share is the node's space divided by this.
const SHARE_DIVISOR: u64 = 10;
/// Entries begin to go this many bytes below the share, or a third of a small share. The bytes of
/// an overwritten file enter the trash a moment after its successor has earned the credit.
const MARGIN: u64 = 64 << 20;
/// The credit for each uploaded byte.
const CREDIT_FACTOR: u64 = 2;

/// How much of each owner's entries may be removed. A restart forgets it.
pub(crate) struct Credits {
    /// The share in bytes without its margin, as last measured.
    share: AtomicU64,
    /// The weight of the entries that each owner's credit pays for.
    by_owner: Mutex<BTreeMap<Option<OwnerId>, u64>>,
    /// Wakes the background job.
    pub(super) earned: Notify,
}

impl Default for Credits {
    fn default() -> Self {
        Self {
            // Nothing exceeds the share until it has been measured.
            share: u64::MAX.into(),
            by_owner: Mutex::default(),
            earned: Notify::new(),
        }
    }
}

impl Credits {
    /// Returns by how many bytes the trash exceeds its share.
    fn excess(&self, usage: &TrashUsage) -> u64 {
        usage
            .size()
            .saturating_sub(self.share.load(Ordering::Relaxed))
    }

    /// Returns how many bytes `queue` should give up. A hidden queue gives up the whole excess of
    /// the trash. So does a listed queue, but it may keep its owner's equal part of the share.
    fn excess_of(&self, usage: &TrashUsage, queue: TrashQueue) -> u64 {
        if !queue.is_listed {
            return self.excess(usage);
        }
        // Queues can share pieces, so no queue has an exact size. Its part of the total weight
        // serves as its part of the bytes.
        let mut own_weight = 0;
        let mut total_weight = 0;
        let mut owners = 0;
        for &(other, weight) in &usage.queues {
            total_weight += u128::from(weight);
            // Each owner has at most one listed queue.
            owners += u64::from(other.is_listed);
            if other == queue {
                own_weight = u128::from(weight);
            }
        }
        let own_bytes = u128::from(usage.size()) * own_weight / total_weight.max(1);
        let own_bytes = u64::try_from(own_bytes).unwrap_or(u64::MAX);
        let equal_part = self.share.load(Ordering::Relaxed) / owners.max(1);
        self.excess(usage).min(own_bytes.saturating_sub(equal_part))
    }

    /// Credits each owner for the weight that it has `uploaded` in a commit, and wakes the
    /// background job if there are entries to remove. `usage` is the usage after that commit.
    pub(crate) fn earn(&self, uploaded: &BTreeMap<Option<OwnerId>, u64>, usage: &TrashUsage) {
        let mut credits = self.by_owner.lock();
        for (&owner, weight) in uploaded {
            let credit = credits.entry(owner).or_default();
            *credit = credit.saturating_add(weight.saturating_mul(CREDIT_FACTOR));
        }
        // An owner without an excess loses its credit, so that none is saved up for a later mass
        // deletion.
        let is_listed = true;
        credits.retain(|&owner, _| self.excess_of(usage, TrashQueue { is_listed, owner }) > 0);
        if !credits.is_empty() && !uploaded.is_empty() {
            self.earned.notify_one();
        }
    }

    /// Takes `weight` from the credit of `owner`. Returns false if that credit is too small.
    fn spend(&self, owner: Option<OwnerId>, weight: u64) -> bool {
        match self.by_owner.lock().get_mut(&owner) {
            Some(credit) if *credit >= weight => {
                *credit -= weight;
                true
            }
            Some(_) | None => false,
        }
    }
}

impl Shared {
    /// Recomputes the size above which entries are removed: the trash's share minus a margin.
    pub(super) fn measure_share(&self) {
        let share = self.local_space() / SHARE_DIVISOR;
        let margin = MARGIN.min(share / 3);
        let credits = &self.trash.credits;
        credits.share.store(share - margin, Ordering::Relaxed);
    }

    /// Removes the oldest entries while the trash exceeds its share, as far as the credits allow.
    pub(super) async fn keep_within_share(self: &Arc<Self>) -> Result<(), StoreError> {
        let mut queues = self.usage.lock().trash.queues.clone();
        // Queues sort by `is_listed`, so this puts the hidden ones first.
        queues.sort_unstable();
        for (queue, _) in queues {
            self.shrink_queue(queue).await?;
        }
        Ok(())
    }

    /// Removes the oldest entries of `queue` in batches, until its excess, its owner's credit or
    /// its removable entries run out.
    async fn shrink_queue(self: &Arc<Self>, queue: TrashQueue) -> Result<(), StoreError> {
        loop {
            // A hold spares all entries of its owner, and may begin between two batches.
            if self.trash.holds.lock().has_any(queue.owner) {
                return Ok(());
            }
            let credits = &self.trash.credits;
            let excess = credits.excess_of(&self.usage.lock().trash, queue);
            if excess == 0 {
                return Ok(());
            }

            let search =
                self.run_reading(move |shared| shared.spend_credit_on_entries(queue, excess));
            let keys = search.await?;
            let is_last_batch = keys.len() < AT_ONCE;
            if !keys.is_empty() {
                self.remove_entries(keys).await?;
            }
            if is_last_batch {
                return Ok(());
            }
        }
    }

    /// Spends the owner's credit on the oldest entries of `queue` that are no longer needed, and
    /// returns their keys for removal. Hidden entries cost nothing. Stops when the entries free
    /// `excess` bytes, when there are [`AT_ONCE`] of them, or when the credit runs out.
    fn spend_credit_on_entries(
        &self,
        queue: TrashQueue,
        mut excess: u64,
    ) -> Result<Vec<EntryKey>, Error> {
        let view = self.view()?;
        let mut keys = Vec::new();
        let first_serial = 0;
        for row in view.queue_entries(queue, first_serial)? {
            let row = row?;
            if excess == 0 || keys.len() == AT_ONCE {
                break;
            }
            if self.is_still_needed(&view, &row)? {
                continue;
            }
            let credits = &self.trash.credits;
            if queue.is_listed {
                let is_paid = credits.spend(queue.owner, removal_cost(&view, &row)?);
                if !is_paid {
                    break;
                }
            }
            let freed = row.metadata_size + self.freed_by(&view, &row, Place::Anywhere)?;
            excess = excess.saturating_sub(freed);
            keys.push(row.key());
        }
        Ok(keys)
    }
}

/// Returns how much credit it costs to remove an entry: the size of its metadata and its blocks.
/// Blocks that a live file has too, as after a move or a restore, are not freed, and so cost
/// nothing.
fn removal_cost(view: &View, row: &EntryRow) -> Result<u64, Error> {
    let mut cost = row.metadata_size;
    for block in row.entry.version.content.blocks() {
        let except = None;
        if !view.is_in_a_file(block.hash, except)? {
            cost += block.size;
        }
    }
    Ok(cost)
}
