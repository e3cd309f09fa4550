//! The options of a write; deleting a blob, restoring a version, and waiting for a write to replicate.

use std::time::Duration;

use gossip_cdn_protocol::io::{Write, Written};
use gossip_cdn_protocol::model::condition::{Change, Condition, CopySource};
use gossip_cdn_protocol::node::Acceptance;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, Reachability, VersionId};
use gossip_cdn_store::version_cost;

use super::Blobs;
use crate::Error;
use crate::auth::Principal;

/// How often to try to restore a version whose bytes are on their way.
const RESTORE_TRIES: usize = 5;
/// How long to wait between two tries.
const RESTORE_PAUSE: Duration = Duration::from_millis(20);
/// How long a write waits for the admission of a node that has just started with an invitation.
const ADMISSION_WAIT: Duration = Duration::from_secs(5);
/// How often it checks meanwhile.
const ADMISSION_POLL: Duration = Duration::from_millis(20);

/// On how many nodes a write has to be durable, this one included, and how long to wait for the others.
#[derive(Debug, Clone, Copy)]
pub struct Copies {
    /// At least 1.
    pub wanted: usize,
    /// After this time the write succeeds with fewer copies.
    pub timeout: Duration,
}

/// What a client asks of a write, besides the change itself.
#[derive(Debug, Clone, Default)]
pub struct WriteOptions {
    /// The client's preconditions.
    pub condition: Condition,
    /// The client's name for the request. All its attempts with the same bytes get one answer, at any node, and write
    /// at most once. The name has no effect on a write without a condition outside strong buckets.
    pub name: Option<String>,
    /// The copies to wait for. Without a number, an upload waits for a second copy if a live node would keep one.
    pub copies: Option<Copies>,
    /// Whether a write in an eventual bucket also waits until the live members serve it, as S3 clients expect.
    pub awaits_visibility: bool,
    /// The version whose bytes a copy takes over: see [`Blobs::take_over`].
    pub source: Option<CopySource>,
}

impl WriteOptions {
    pub(crate) fn write(&self, blob: Option<BlobId>, change: Change) -> Write {
        let Copies { wanted, timeout } = self.copies.unwrap_or(Copies { wanted: 1, timeout: Duration::ZERO });
        let (condition, name) = (self.condition.clone(), self.name.clone());
        Write { condition, name, source: self.source.map(Box::new), copies: wanted, timeout, ..Write::new(blob, change) }
    }
}

impl Blobs {
    /// Refuses a write at a node that its network does not accept or cannot call, because the write would reach no
    /// other node. Waits a moment if that is not known yet.
    pub async fn check_accepted(&self) -> Result<(), Error> {
        let mut refusal = Error::NotAdmitted;
        for _ in 0..ADMISSION_WAIT.as_millis() / ADMISSION_POLL.as_millis() {
            refusal = match (self.driver.acceptance().await?, self.driver.doubtful_reachability().await?) {
                (Acceptance::Refused, _) => return Err(Error::Refused),
                (Acceptance::Pending, _) => Error::NotAdmitted,
                (Acceptance::Accepted, Some(Reachability::Unreachable)) => return Err(Error::Unreachable),
                (Acceptance::Accepted, Some(Reachability::Checking)) => Error::Unreachable,
                (Acceptance::Accepted, _) => return Ok(()),
            };
            tokio::time::sleep(ADMISSION_POLL).await;
        }
        Err(refusal)
    }

    /// Waits until the live members serve this node's record of the blob, also in lists, but for a second at most.
    /// Call it after a write or a delete.
    pub async fn make_visible(&self, blob: BlobId) {
        if !self.driver.make_visible(blob).await {
            tracing::debug!(%blob, "some live nodes have not yet confirmed that the write is visible to their clients");
        }
    }

    /// Waits until a version is durable on a second node, if a live node would keep it. Returns on how many nodes it is
    /// known to be durable, or `None` if no node confirmed it in time.
    pub(crate) async fn replicate(&self, blob: BlobId, version: VersionId) -> Option<usize> {
        self.driver.replicate(blob, version).await
    }

    /// Waits for the second copy of an upload that has none yet, unless the client has chosen its own wait.
    pub(crate) async fn await_second_copy(&self, written: Written, options: &WriteOptions) -> Result<Written, Error> {
        if written.copies > 1 || options.copies.is_some() {
            return Ok(written);
        }
        let copies = self.replicate(written.blob, written.version).await.ok_or(Error::Unreplicated)?;
        Ok(Written { copies, ..written })
    }

    /// Writes a tombstone over a blob outside buckets. Objects are deleted by [`crate::buckets::Buckets::delete`].
    pub async fn delete(&self, author: &Principal, blob: BlobId, options: &WriteOptions) -> Result<Written, Error> {
        self.write(author, options.write(Some(blob), Change::Delete), None).await
    }

    /// Writes the bytes, type and name of a live version again, over all others.
    pub async fn restore(&self, author: Principal, blob: BlobId, version: VersionId, options: &WriteOptions) -> Result<Written, Error> {
        self.rewrite(author, (blob, version), options.write(Some(blob), Change::Restore(version))).await
    }

    /// Submits a write that names the bytes of a live version again. Fetches them first if they are not here.
    pub(crate) async fn rewrite(&self, author: Principal, (blob, version): (BlobId, VersionId), write: Write) -> Result<Written, Error> {
        let blobs = self.clone();
        // The bytes may be cache. The pin keeps them until the new version does, even if the client goes away.
        let restoring = async move {
            let (store, record) = (blobs.store.clone(), blobs.store.blob(blob)?.unwrap_or_default());
            let payload = record.version(version).and_then(|version| version.content.payload());
            let _space = match payload {
                Some(payload) => blobs.quotas.reserve_version(blob, payload, None).await?,
                None => None,
            };
            // A restore adds a record, but no content.
            blobs.quotas.charge(&author, payload.map_or(0, |payload| version_cost(payload) - payload.size)).await?;
            let hash = payload.map(|payload| payload.hash);
            let _pin = tokio::task::spawn_blocking(move || hash.map(|hash| store.pin(hash))).await.map_err(|_| Error::Stopped)?;
            for _ in 0..RESTORE_TRIES {
                match blobs.write(&author, write.clone(), None).await {
                    Err(Error::NoHolder) => blobs.fetch(blob, version).await?,
                    done => return done,
                }
            }
            blobs.write(&author, write, None).await
        };
        self.tasks.spawn(restoring).await.map_err(|_| Error::Stopped)?
    }

    /// Fetches the bytes of a version to restore, if they are not here.
    async fn fetch(&self, blob: BlobId, version: VersionId) -> Result<(), Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        if let Some(payload) = record.version(version).and_then(|version| version.content.payload()) {
            let arrival = self.driver.want(Missing { hash: payload.hash, size: payload.size, key: self.store.key(blob) }).await;
            arrival.await?;
        }
        // The bytes may be here while the record still waits for the disk, which takes about an fsync.
        tokio::time::sleep(RESTORE_PAUSE).await;
        Ok(())
    }
}
