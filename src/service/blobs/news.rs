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

/// How long to wait for a record to reach this node. A guess: a rumor's way between continents.
const IN_TRANSIT: Duration = Duration::from_millis(200);
/// How long to wait for the disk to store a record that has arrived. A guess: longer than a busy
/// disk takes to flush.
const STORING: Duration = Duration::from_secs(10);
/// How often to look into the store meanwhile.
const POLL: Duration = Duration::from_millis(10);

impl Blobs {
    /// The record of a blob. If the blob is unknown here, waits a moment, because another node may
    /// be sending it.
    ///
    /// If the record has arrived but is not stored, fails with [`Error::Busy`] for a slow disk, and
    /// with [`Error::Store`] for a failed one.
    pub async fn record(&self, blob: BlobId) -> Result<Option<Record>, Error> {
        let record = self.store.blob(blob)?;
        if record.is_some() || self.driver.is_alone() {
            return Ok(record);
        }
        self.await_news(blob, |record| record.winner().is_some())
            .await?;
        Ok(self.store.blob(blob)?)
    }

    /// Returns when the store has a record of the blob that `is_awaited` accepts, or when none has
    /// arrived in time.
    pub(crate) async fn await_news(
        &self,
        blob: BlobId,
        is_awaited: impl Fn(&Record) -> bool,
    ) -> Result<(), Error> {
        if let Ok(stored) = timeout(IN_TRANSIT, self.until_stored(blob, &is_awaited)).await {
            return stored;
        }
        let storing = async {
            let received = self
                .driver
                .look(move |node, _| node.records().record(node.records().key(blob)))
                .await??;
            if !is_awaited(&received) {
                return Ok(());
            }
            match self.store.degraded() {
                Some(degraded) => Err(StoreError(degraded.why).into()),
                None => self.until_stored(blob, &is_awaited).await,
            }
        };
        let is_late = || {
            Error::Busy(
                1,
                "This node is late in storing the latest writes; try again later, or use another \
                 node."
                    .to_owned(),
            )
        };
        timeout(STORING, storing).await.map_err(|_| is_late())?
    }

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
