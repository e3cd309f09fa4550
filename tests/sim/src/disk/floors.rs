//! What the garbage collection of tombstones changes on a simulated disk.

use gossip_cdn_protocol::log::disk::LogChange;
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::model::layout::retention::{self, Wait};
use gossip_cdn_protocol::{Persist, Version};

use super::{Platter, hashes};

impl Platter {
    /// Keeps the floors of a persist, and ends the waits for archived records that will never come.
    pub(super) fn follow_floors(&mut self, persist: &Persist) {
        if let Some(floors) = &persist.floors {
            self.floors.clone_from(floors);
        }
        if !persist
            .log
            .iter()
            .any(|change| matches!(change, LogChange::CaughtUp(_)))
        {
            return;
        }
        for key in Vec::from_iter(self.retained.keys().copied()) {
            let record = self.record(key);
            let floors = self.floors.clone();
            self.stop_retaining(key, |covered| {
                let Some(archived) = retention::awaited_until_caught_up(key.blob, covered, &floors)
                else {
                    return false;
                };
                let wait =
                    retention::wait::<()>(key.blob, covered, &record, |_| Ok(None), |_| Ok(true));
                record.winner().is_none() || wait == Ok(Some(Wait::Archive(archived)))
            });
        }
    }

    /// The real store keeps dropped versions for a day, but no rule may depend on that.
    pub(super) fn forget_dropped(&mut self, key: RecordKey) {
        let record = self.record(key);
        self.stop_retaining(key, |lost| !record.covers(lost));
    }

    fn stop_retaining(&mut self, key: RecordKey, is_released: impl Fn(&Version) -> bool) {
        let Some(retained) = self.retained.get_mut(&key) else {
            return;
        };
        let released = Vec::from_iter(retained.extract_if(.., |version| is_released(version)));
        hashes(&released).for_each(|hash| self.settle(hash));
    }
}
