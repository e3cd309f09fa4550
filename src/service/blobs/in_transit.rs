//! Waits for a record that is on its way here. A client with a fresh link from another node may
//! arrive before it.
//!
//! A record has two stages to pass: the network, and this node's disk. The first gets
//! [`IN_TRANSIT`], because every request for an unknown blob waits that long. After that the core
//! knows whether the record has arrived. If it has, the reader waits for the disk. A node without a
//! live peer waits for neither stage.

use std::time::Duration;

use gossip_cdn_protocol::{BlobId, Record, StoreError};
use tokio::time::{sleep, timeout};

use super::Blobs;
use crate::Error;

/// How long to wait for a record to reach this node. A guess: the time that gossip takes between
/// continents.
const IN_TRANSIT: Duration = Duration::from_millis(200);
/// How long to wait for the disk to store a record that has arrived. A guess: longer than a busy
/// disk takes to flush.
const STORING: Duration = Duration::from_secs(10);
/// How often to look into the store meanwhile.
const POLL: Duration = Duration::from_millis(10);

impl Blobs {
    /// Returns the record of a blob. If the blob is unknown here, waits a moment, because another
    /// node may be sending it.
    ///
    /// If the record has arrived but is not stored, fails with [`Error::Busy`] for a slow disk, and
    /// with [`Error::Store`] for a failed one.
    pub async fn record(&self, blob: BlobId) -> Result<Option<Record>, Error> {
        let record = self.store.blob(blob)?;
        if record.is_some() || self.driver.is_alone() {
            return Ok(record);
        }
        self.await_incoming_record(blob, |record| record.winner().is_some())
            .await?;
        Ok(self.store.blob(blob)?)
    }

    /// Waits until the store has a record of the blob that `is_awaited` accepts. Also returns `Ok`
    /// if no such record reaches this node within [`IN_TRANSIT`], so the caller must read the store
    /// again.
    pub(crate) async fn await_incoming_record(
        &self,
        blob: BlobId,
        is_awaited: impl Fn(&Record) -> bool,
    ) -> Result<(), Error> {
        if let Ok(result) = timeout(IN_TRANSIT, self.until_stored(blob, &is_awaited)).await {
            return result;
        }

        // The record may have arrived in time, and only be waiting for the disk.
        let Ok(result) = timeout(STORING, self.until_stored_if_received(blob, &is_awaited)).await
        else {
            let why = "This node is late in storing the latest writes; try again later, or use \
                       another node.";
            return Err(Error::Busy(1, why.to_owned()));
        };
        result
    }

    /// Asks the core whether it has received a record of the blob that `is_awaited` accepts. If so,
    /// waits until the store has it too.
    async fn until_stored_if_received(
        &self,
        blob: BlobId,
        is_awaited: &impl Fn(&Record) -> bool,
    ) -> Result<(), Error> {
        let received = self
            .driver
            .look(move |node, _| node.records().record(node.records().key(blob)))
            .await??;
        if !is_awaited(&received) {
            return Ok(());
        }
        match self.store.degraded() {
            Some(degraded) => Err(StoreError(degraded.why).into()),
            None => self.until_stored(blob, is_awaited).await,
        }
    }

    /// Polls the store until `is_awaited` accepts its record of the blob.
    async fn until_stored(
        &self,
        blob: BlobId,
        is_awaited: &impl Fn(&Record) -> bool,
    ) -> Result<(), Error> {
        while !is_awaited(&self.store.blob(blob)?.unwrap_or_default()) {
            sleep(POLL).await;
        }
        Ok(())
    }
}
