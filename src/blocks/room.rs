//! Waits for room on a disk that is full only for the moment.
//!
//! A node hands off the blocks of an upload that it need not keep, and may move others to its
//! remote tier. Until then they fill its disk, as deleted small blocks do until the database is
//! trimmed. Many clients cannot read a refusal while they are still sending, and none retries
//! after 507. So an upload waits for that room.

use std::io;
use std::time::Duration;

use gossip_cdn_protocol::Node;
use gossip_cdn_store::Upload;

use crate::{Blocks, Error};

/// How often an upload checks for room, and the pause between two checks. Together they stay well
/// below the timeouts of clients, which are usually a minute.
const CHECKS: u32 = 200;
const PAUSE: Duration = Duration::from_millis(100);

/// Counts how long an upload has waited for room.
#[derive(Default)]
pub(crate) struct RoomWait {
    checks: u32,
}

impl RoomWait {
    /// Sleeps briefly if room for so many `bytes` is expected soon. Returns whether the caller
    /// should try again.
    pub(crate) async fn pause(&mut self, blocks: &Blocks, bytes: u64) -> Result<bool, Error> {
        self.checks += 1;
        if self.checks > CHECKS {
            return Ok(false);
        }
        let is_room_expected = blocks.store.expects_trim()
            || blocks.store.expects_room_for(bytes)
            || blocks.is_handing_off(bytes).await?;
        if is_room_expected {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(is_room_expected)
    }
}

impl Blocks {
    /// Waits until so many `bytes` fit on the disk. Fails if no room is expected soon.
    pub async fn await_room(&self, bytes: u64) -> Result<(), Error> {
        let mut room_wait = RoomWait::default();
        while !self.store.room_for(bytes).map_err(Error::Disk)? {
            let should_retry = Box::pin(room_wait.pause(self, bytes)).await?;
            // Look once more before failing: the reason why no room is expected may be that it has
            // just been made.
            if !should_retry && !self.store.room_for(bytes).map_err(Error::Disk)? {
                return Err(self.disk_error(self.store.lack_of_room(), bytes));
            }
        }
        Ok(())
    }

    /// Reserves `bytes` for the upload of a block from the trash. If the disk is full, tries again
    /// up to [`CHECKS`] times, and then returns the error.
    ///
    /// Unlike [`Self::await_room`], this waits even if the store expects no room. A restore uploads
    /// blocks that the store may still have. Each such duplicate takes room only until it is
    /// written, so the earlier blocks of the same restore may soon free theirs.
    pub(crate) async fn book_for_restore(
        &self,
        upload: &mut Upload,
        bytes: u64,
    ) -> Result<(), Error> {
        for _ in 0..CHECKS {
            match upload.book(bytes).await {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
                Err(error) => return Err(Error::Disk(error)),
            }
            tokio::time::sleep(PAUSE).await;
        }
        let booking = upload.book(bytes).await;
        booking.map_err(|error| self.disk_error(error, bytes))
    }

    /// Returns whether this node may soon free disk space by giving up copies that other nodes
    /// keep, and the network has room for so many `bytes`.
    async fn is_handing_off(&self, bytes: u64) -> Result<bool, Error> {
        let check = move |node: &Node<_>, _| {
            if node.keeps_everything() {
                return false;
            }
            // `open` is the length of the repair queue, which includes the copies to give up.
            let has_queued_blocks = node.placement().open > 0;
            has_queued_blocks && node.lack_of_place(bytes).is_none()
        };
        Ok(self.driver.look(check).await?)
    }

    /// Converts the error of a write of so many `bytes`. If the disk is full, but blocks are about
    /// to move to the external object store, the result is [`Error::Offloading`], after which
    /// clients retry.
    pub(crate) fn disk_error(&self, error: io::Error, bytes: u64) -> Error {
        if error.kind() == io::ErrorKind::StorageFull && self.store.expects_room_for(bytes) {
            Error::Offloading
        } else {
            Error::Disk(error)
        }
    }
}
