//! Waits for room on a disk that is full only for the moment.
//!
//! A node hands off the blocks of an upload that it need not keep, and may move others to its
//! remote tier. Until then they fill its disk. Many clients cannot read a refusal while they are
//! still sending, and none retries after 507. So an upload waits for that room.

use std::io;
use std::time::Duration;

use crate::{Blocks, Error};

/// How often an upload checks for room, and the pause between two checks. Together they stay well
/// below the timeouts of clients, which are usually a minute.
const CHECKS: u32 = 200;
const PAUSE: Duration = Duration::from_millis(100);

/// Counts how long an upload has waited for room.
#[derive(Default)]
pub(crate) struct RoomWait(u32);

impl RoomWait {
    /// Waits a moment if room for so many bytes may come. Returns whether to try again.
    pub(crate) async fn pause(&mut self, blocks: &Blocks, bytes: u64) -> Result<bool, Error> {
        self.0 += 1;
        let may_come = self.0 <= CHECKS
            && (blocks.store.expects_room_for(bytes) || blocks.is_handing_off(bytes).await?);
        if may_come {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(may_come)
    }
}

impl Blocks {
    /// Fails unless so many bytes fit on the disk, now or soon.
    pub async fn await_room(&self, bytes: u64) -> Result<(), Error> {
        let mut room_wait = RoomWait::default();
        while !self.store.room_for(bytes).map_err(Error::Disk)? {
            if !Box::pin(room_wait.pause(self, bytes)).await? {
                return Err(self.disk_error(self.store.lack_of_room(), bytes));
            }
        }
        Ok(())
    }

    /// Whether this node may be about to hand off copies, and the others have room for so many
    /// bytes.
    async fn is_handing_off(&self, bytes: u64) -> Result<bool, Error> {
        let look = move |node: &gossip_cdn_protocol::Node<_>, _| {
            !node.keeps_everything()
                && node.placement().open > 0
                && node.lack_of_place(bytes).is_none()
        };
        Ok(self.driver.look(look).await?)
    }

    /// A disk that the remote tier is about to empty makes a node busy, not full. Clients retry
    /// only in the first case.
    pub(crate) fn disk_error(&self, error: io::Error, bytes: u64) -> Error {
        if error.kind() == io::ErrorKind::StorageFull && self.store.expects_room_for(bytes) {
            Error::Offloading
        } else {
            Error::Disk(error)
        }
    }
}
