//! Conditional writes.

use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::io::{Change, Expect, Write, WriteFault, Written};
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, ContentHash, VersionId};
use gossip_cdn_store::Life;

use super::{BlobFault, Blobs};

/// How often to try to restore a version whose bytes are on their way.
const RESTORE_TRIES: usize = 5;
/// How long to wait between two tries.
const RESTORE_PAUSE: Duration = Duration::from_millis(20);

/// On how many nodes a write has to be durable, this one included, and how long to wait for the others.
#[derive(Debug, Clone, Copy)]
pub struct Copies {
    /// At least 1.
    pub wanted: usize,
    /// After this time the write succeeds with fewer copies.
    pub timeout: Duration,
}

impl Copies {
    /// The write waits for this node's disk only.
    pub const HERE: Self = Self { wanted: 1, timeout: Duration::ZERO };
}

/// What a blob's winner must be for a write to go ahead. The default accepts anything.
#[derive(Clone, Default)]
pub struct Condition {
    /// The winner's payload when it was last read.
    seen: Option<ContentHash>,
    holds: Option<Arc<dyn Fn(Option<ContentHash>) -> bool + Send + Sync>>,
}

impl Condition {
    /// `holds` judges the winner's payload, which is `None` if the blob is unknown or deleted. `seen` is the winner's
    /// payload as last read; it may be outdated.
    pub fn new(seen: Option<ContentHash>, holds: impl Fn(Option<ContentHash>) -> bool + Send + Sync + 'static) -> Self {
        Self { seen, holds: Some(Arc::new(holds)) }
    }

    /// Fails if the condition does not hold for the winner last seen.
    pub fn check(&self) -> Result<(), WriteFault> {
        match &self.holds {
            Some(holds) if !holds(self.seen) => Err(WriteFault::Unexpected(self.seen)),
            Some(_) | None => Ok(()),
        }
    }
}

impl Blobs {
    /// Writes if the condition holds. If the winner has changed meanwhile, judges the new one. See
    /// [`crate::driver::Handle::write`] for `life`.
    pub(super) async fn write(&self, write: Write, condition: &Condition, life: Option<Life>) -> Result<Written, WriteFault> {
        if condition.holds.is_none() {
            return self.driver.write(write, life).await;
        }
        let mut condition = condition.clone();
        loop {
            condition.check()?;
            let expect = condition.seen.map_or(Expect::Absent, Expect::Hash);
            match self.driver.write(Write { expect, ..write.clone() }, life).await {
                Err(WriteFault::Unexpected(now)) => condition.seen = now,
                done => return done,
            }
        }
    }

    /// Writes a tombstone over everything this node has seen of the blob.
    pub async fn delete(&self, blob: BlobId, condition: &Condition) -> Result<Written, BlobFault> {
        let write = Write { blob: Some(blob), change: Change::Delete, expect: Expect::Any, copies: 1, timeout: Duration::ZERO };
        Ok(self.write(write, condition, None).await?)
    }

    /// Writes the bytes, type and name of a live version again, over all others.
    pub async fn restore(&self, blob: BlobId, version: VersionId, condition: &Condition, copies: Copies) -> Result<Written, BlobFault> {
        let change = Change::Restore(version);
        let write = Write { blob: Some(blob), change, expect: Expect::Any, copies: copies.wanted, timeout: copies.timeout };
        for _ in 0..RESTORE_TRIES {
            match self.write(write.clone(), condition, None).await {
                Err(WriteFault::NotHere(hash)) => self.fetch(blob, version, hash).await?,
                done => return Ok(done?),
            }
        }
        Ok(self.write(write, condition, None).await?)
    }

    /// Fetches the bytes of a version to restore, if they are not here.
    async fn fetch(&self, blob: BlobId, version: VersionId, hash: ContentHash) -> Result<(), BlobFault> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        if let Some(payload) = record.version(version).and_then(|version| version.content.payload()) {
            self.driver.want(Missing { hash, size: payload.size, key: self.store.key(blob) }).await?;
        }
        // The bytes may be here while the record still waits for the disk, which takes about an fsync.
        tokio::time::sleep(RESTORE_PAUSE).await;
        Ok(())
    }
}
