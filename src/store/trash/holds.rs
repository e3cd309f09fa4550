//! Holds spare the entries that a restore or a backup needs. They are only in memory.
//!
//! 1. While an owner has a hold, none of its entries expires or is pushed out by uploads.
//! 2. The entries that a hold covers give way only to a write that would otherwise fail.
//! 3. A hold ends [`LIFETIME`] after its last renewal.

use std::collections::BTreeMap;

use gossip_cdn_protocol::StoreError;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::trash::TrashHold;
use uuid::Uuid;

use super::rows::EntryRow;
use crate::Shared;
use crate::writer::queue::Request;

/// For how many seconds a hold lasts without a renewal.
const LIFETIME: u64 = 300;
/// Most holds of one owner.
const MAX_HOLDS: usize = 256;

/// The holds, by the owner who has asked for each and its id.
#[derive(Default)]
pub(crate) struct Holds(BTreeMap<(OwnerId, Uuid), ActiveHold>);

struct ActiveHold {
    hold: TrashHold,
    /// Whose files it covers. `None` stands for common blobs.
    owners: Vec<Option<OwnerId>>,
    /// The number of the first entry that was added during the hold.
    first_serial: u64,
    /// The running time at which it ends, in seconds.
    until: u64,
}

impl Holds {
    /// Returns the holds on the files of `owner`.
    fn of_owner(&self, owner: Option<OwnerId>) -> impl Iterator<Item = &ActiveHold> {
        self.0
            .values()
            .filter(move |active| active.owners.contains(&owner))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether there is any hold on the files of `owner`.
    pub(crate) fn has_any(&self, owner: Option<OwnerId>) -> bool {
        self.of_owner(owner).next().is_some()
    }

    /// Returns the number of the first entry of `owner` that a backup may need, if one is running.
    pub(crate) fn first_serial_for_backup(&self, owner: Option<OwnerId>) -> Option<u64> {
        let backups = self
            .of_owner(owner)
            .filter(|active| active.hold == TrashHold::Backup);
        backups.map(|active| active.first_serial).min()
    }

    /// Returns whether a hold covers that entry.
    pub(super) fn covers(&self, row: &EntryRow) -> bool {
        let entry = &row.entry;
        self.of_owner(entry.blob.owner())
            .any(|active| match &active.hold {
                TrashHold::Backup => row.serial >= active.first_serial,
                TrashHold::Restore { path, since } => {
                    // An entry that a catch-up has dropped has no time of removal, so the restore
                    // may need it.
                    let is_recent = entry.removed.is_none_or(|removed| removed >= *since);
                    row.is_listed && is_recent && path.contains(&entry.name())
                }
            })
    }

    /// Ends a hold that `owner` has asked for.
    pub(super) fn release(&mut self, owner: OwnerId, id: Uuid) {
        self.0.remove(&(owner, id));
    }

    /// Ends the holds that were not renewed. `clock` is the running time in seconds.
    pub(super) fn expire(&mut self, clock: u64) {
        self.0.retain(|_, active| clock < active.until);
    }

    /// Adds a hold, or extends the one that has that id.
    fn insert(&mut self, owner: OwnerId, id: Uuid, new: ActiveHold) -> Result<(), StoreError> {
        if let Some(active) = self.0.get_mut(&(owner, id)) {
            active.until = new.until;
            return Ok(());
        }
        if self.0.keys().filter(|(other, _)| *other == owner).count() >= MAX_HOLDS {
            return Err(StoreError(
                "too many restores and backups are running at once".to_owned(),
            ));
        }
        self.0.insert((owner, id), new);
        Ok(())
    }
}

impl Shared {
    /// Begins or renews a hold of `owner`. Waits for the commit that is under way, so that every
    /// later commit respects the hold.
    pub(super) async fn hold_trash(
        &self,
        owner: OwnerId,
        id: Uuid,
        hold: TrashHold,
    ) -> Result<(), StoreError> {
        let active = ActiveHold {
            hold,
            owners: self.trash_owners_for(owner),
            first_serial: self.usage.lock().trash.serial,
            until: self.trash.clock() + LIFETIME,
        };
        self.trash.holds.lock().insert(owner, id, active)?;
        // An error is ignored. A store that cannot commit removes no entries, so the hold is safe,
        // and a backup of such a store must still be possible.
        self.queue.ask(Request::Commit).await.ok();
        Ok(())
    }
}
