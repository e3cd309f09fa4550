//! Implements conditional writes, deleting a blob, restoring a version, and waiting for a write to replicate.

use std::time::Duration;

use gossip_cdn_protocol::io::{Write, WriteError, Written};
use gossip_cdn_protocol::model::condition;
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, ContentHash, VectorClock, VersionId};
use gossip_cdn_store::{Generation, RECORD_OVERHEAD, version_cost};

use super::Blobs;
use crate::Error;
use crate::auth::Principal;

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
    rule: Option<condition::Condition>,
    /// See [`Write::expected`].
    expected: Option<VectorClock>,
}

impl Condition {
    /// `holds` judges the winner's payload, which is `None` if the blob is unknown or deleted. `seen` is the winner's
    /// payload as last read; it may be outdated.
    pub fn new(seen: Option<ContentHash>, holds: impl Fn(Option<ContentHash>) -> bool + Send + Sync + 'static) -> Self {
        Self { seen, rule: Some(condition::Condition::new(holds)), expected: None }
    }

    /// Accepts only a record that still has this clock at this node. This needs no quorum.
    pub(crate) fn unchanged(clock: VectorClock) -> Self {
        Self { expected: Some(clock), ..Self::default() }
    }

    /// Names the request. All attempts with that name and the same bytes get one answer, at any node, and write at most
    /// once. Without a condition the name has no effect.
    pub fn named(mut self, request: &str) -> Self {
        if let Some(rule) = &mut self.rule {
            rule.name = Some(request.to_owned());
        }
        self
    }

    pub(super) fn has_rule(&self) -> bool {
        self.rule.is_some()
    }

    pub(super) fn is_named(&self) -> bool {
        self.rule.as_ref().is_some_and(|rule| rule.name.is_some())
    }

    /// Fails if the condition does not hold for the winner last seen. A request with a name passes, because that winner
    /// may be its own earlier attempt.
    pub fn check(&self) -> Result<(), WriteError> {
        match &self.rule {
            Some(rule) if rule.name.is_none() && !rule.holds(self.seen) => Err(WriteError::Unexpected(self.seen)),
            Some(_) | None => Ok(()),
        }
    }
}

impl Blobs {
    /// Writes if the condition holds, which the history decides. See [`gossip_cdn_runtime::driver::Handle::write`] for
    /// `generation`.
    pub(super) async fn write(&self, write: Write, condition: &Condition, generation: Option<Generation>) -> Result<Written, WriteError> {
        let expected = write.expected.or_else(|| condition.expected.clone());
        self.driver.write(Write { condition: condition.rule.clone(), expected, ..write }, generation).await
    }

    /// Waits until the live members serve this node's record of the blob, also in lists, but for a second at most.
    /// Call it after a write or a delete.
    pub async fn make_visible(&self, blob: BlobId) {
        if !self.driver.make_visible(blob).await {
            tracing::debug!(%blob, "some live nodes have not yet confirmed that the write is visible to their clients");
        }
    }

    /// Waits until a version is durable on a second node, if a live node would keep it.
    pub async fn replicate(&self, blob: BlobId, version: VersionId) -> Result<(), Error> {
        if self.driver.replicate(blob, version).await { Ok(()) } else { Err(Error::NoSecondCopy) }
    }

    /// Writes a tombstone over everything this node has seen of the blob.
    pub async fn delete(&self, author: &Principal, blob: BlobId, condition: &Condition) -> Result<Written, Error> {
        if condition.is_named() {
            // The message history keeps such a request for ever, even if its condition fails.
            self.quotas.charge(author, RECORD_OVERHEAD).await?;
        }
        let write = Write { blob: Some(blob), change: Change::Delete, condition: None, expected: None, copies: 1, timeout: Duration::ZERO };
        Ok(self.write(write, condition, None).await?)
    }

    /// Writes the bytes, type and name of a live version again, over all others.
    pub async fn restore(
        &self,
        author: Principal,
        blob: BlobId,
        version: VersionId,
        condition: &Condition,
        copies: Copies,
    ) -> Result<Written, Error> {
        let (blobs, condition) = (self.clone(), condition.clone());
        // The bytes may be cache. The pin keeps them until the new version does, even if the client goes away.
        let restoring = async move {
            let (store, record) = (blobs.store.clone(), blobs.store.blob(blob)?.unwrap_or_default());
            let payload = record.version(version).and_then(|version| version.content.payload());
            let _space = payload.map(|payload| blobs.quotas.reserve_version(blob, payload, None)).transpose()?;
            // A restore adds a record, but no content.
            blobs.quotas.charge(&author, payload.map_or(0, |payload| version_cost(payload) - payload.size)).await?;
            let hash = payload.map(|payload| payload.hash);
            let _pin = tokio::task::spawn_blocking(move || hash.map(|hash| store.pin(hash))).await.map_err(|_| Error::Stopped)?;
            blobs.restore_pinned(blob, version, &condition, copies).await
        };
        self.tasks.spawn(restoring).await.map_err(|_| Error::Stopped)?
    }

    async fn restore_pinned(&self, blob: BlobId, version: VersionId, condition: &Condition, copies: Copies) -> Result<Written, Error> {
        let change = Change::Restore(version);
        let write = Write { blob: Some(blob), change, condition: None, expected: None, copies: copies.wanted, timeout: copies.timeout };
        for _ in 0..RESTORE_TRIES {
            match self.write(write.clone(), condition, None).await {
                Err(WriteError::NotHere(hash)) => self.fetch(blob, version, hash).await?,
                done => return Ok(done?),
            }
        }
        Ok(self.write(write, condition, None).await?)
    }

    /// Fetches the bytes of a version to restore, if they are not here.
    async fn fetch(&self, blob: BlobId, version: VersionId, hash: ContentHash) -> Result<(), Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        if let Some(payload) = record.version(version).and_then(|version| version.content.payload()) {
            let arrival = self.driver.want(Missing { hash, size: payload.size, key: self.store.key(blob) }).await;
            arrival.await?;
        }
        // The bytes may be here while the record still waits for the disk, which takes about an fsync.
        tokio::time::sleep(RESTORE_PAUSE).await;
        Ok(())
    }
}
