//! The options of a write; deleting a blob, restoring a version, and waiting for a write to
//! replicate.

use std::time::Duration;

use futures_util::future::BoxFuture;
use gossip_cdn_protocol::io::{Write, Written};
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::bucket::events::Writer;
use gossip_cdn_protocol::model::condition::{Cause, Change, Condition, Precondition};
use gossip_cdn_protocol::model::encryption::Confidential;
use gossip_cdn_protocol::node::Acceptance;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::wire::Ack;
use gossip_cdn_protocol::{BlobId, Payload, Reachability, Stamp, VersionId};
use gossip_cdn_store::version_cost;

use super::{Blobs, Copies};
use crate::Error;
use crate::auth::Principal;

/// How many times a restore fetches the bytes of its version before it gives up.
const RESTORE_TRIES: usize = 5;
/// The pause between fetching these bytes and trying the restore again.
const RESTORE_PAUSE: Duration = Duration::from_millis(20);
/// How many times an edit is submitted if other edits keep coming first.
const EDIT_TRIES: usize = 16;
/// How long a write waits for the admission of a node that has just started with an invitation.
const ADMISSION_WAIT: Duration = Duration::from_secs(5);
/// How often a write checks for that admission.
const ADMISSION_POLL: Duration = Duration::from_millis(20);

/// What a client asks of a write, besides the change itself.
#[derive(Debug, Clone, Default)]
pub struct WriteOptions {
    /// The client's preconditions.
    pub condition: Condition,
    /// The client's name for the request (its idempotency key). All its attempts with the same
    /// bytes get one answer, at any node, and write at most once. The name has no effect on a write
    /// without a condition outside strong buckets.
    pub name: Option<String>,
    /// The copies to wait for. Without a number, an upload waits for a second copy if a live node
    /// would keep one.
    pub copies: Option<Copies>,
    /// Whether a write in an eventual bucket also waits until the live members serve it, as S3
    /// clients expect.
    pub awaits_visibility: bool,
    /// Where the write comes from, unless that is an ordinary request.
    pub cause: Option<Cause>,
    /// The client's request, for the events of the write. See [`crate::Service::writer_of`].
    pub writer: Option<Box<Confidential<Writer>>>,
}

impl WriteOptions {
    /// Builds the write that applies `change` with these options to `blob`, or to a new blob.
    pub(crate) fn write(&self, blob: Option<BlobId>, change: Change) -> Write {
        let copies = self.copies.unwrap_or(Copies {
            wanted: 1,
            timeout: Duration::ZERO,
        });
        Write {
            condition: self.condition.clone(),
            name: self.name.clone(),
            cause: self.cause,
            writer: self.writer.clone(),
            copies: copies.wanted,
            timeout: copies.timeout,
            ..Write::new(blob, change)
        }
    }
}

impl Blobs {
    /// Refuses a write at a node that its network does not accept or cannot call, because the write
    /// would reach no other node. Waits a moment if that is not known yet.
    pub fn check_accepted(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.check_accepted_unboxed())
    }

    /// Polls the core for up to [`ADMISSION_WAIT`], until it knows whether the network accepts this
    /// node and can call it.
    async fn check_accepted_unboxed(&self) -> Result<(), Error> {
        let polls = ADMISSION_WAIT.as_millis() / ADMISSION_POLL.as_millis();
        let mut error_on_timeout = Error::NotAdmitted;
        for _ in 0..polls {
            let acceptance = self.driver.acceptance().await?;
            let reachability = self.driver.doubtful_reachability().await?;
            match (acceptance, reachability) {
                (Acceptance::Refused, _) => return Err(Error::Refused),
                (Acceptance::Pending, _) => error_on_timeout = Error::NotAdmitted,
                (Acceptance::Accepted, Some(Reachability::Unreachable)) => {
                    return Err(Error::Unreachable);
                }
                (Acceptance::Accepted, Some(Reachability::Checking)) => {
                    error_on_timeout = Error::Unreachable;
                }
                (Acceptance::Accepted, _) => return Ok(()),
            }
            tokio::time::sleep(ADMISSION_POLL).await;
        }
        Err(error_on_timeout)
    }

    /// Waits until the live members serve this node's record of the blob, also in lists, but for a
    /// second at most. Call it after a write or a delete.
    pub fn make_visible(&self, blob: BlobId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if !self.driver.make_visible(blob).await {
                tracing::debug!(
                    %blob,
                    "some live nodes have not yet confirmed that the write is visible to their \
                     clients"
                );
            }
        })
    }

    /// Waits until a version is durable on a second node, if a live node would keep it. Returns on
    /// how many nodes it is known to be durable, or `None` if no node confirmed it in time.
    pub(crate) async fn replicate(&self, blob: BlobId, version: VersionId) -> Option<usize> {
        self.driver.replicate(Ack::of(blob, version)).await
    }

    /// Waits for the second copy of an upload that has only one, unless the client has chosen its
    /// own number of copies. Returns `written` with the final count.
    ///
    /// That count is at most `max_copies`, the number of copies that the upload's parts have got.
    pub(crate) async fn await_second_copy(
        &self,
        mut written: Written,
        max_copies: usize,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        if written.copies <= 1 && options.copies.is_none() {
            let copies = self.replicate(written.blob, written.version).await;
            written.copies = copies.ok_or(Error::Unreplicated)?;
        }
        written.copies = written.copies.min(max_copies);
        Ok(written)
    }

    /// Writes a tombstone over a blob outside buckets. Objects are deleted by
    /// [`crate::buckets::Buckets::delete`].
    pub async fn delete(
        &self,
        author: &Principal,
        blob: BlobId,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        self.write(author, options.write(Some(blob), Change::Delete), None)
            .await
    }

    /// Makes one of the concurrent versions of a blob the only one, by writing its bytes, type and
    /// name as a new version.
    pub async fn restore(
        &self,
        author: Principal,
        blob: BlobId,
        version: VersionId,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let write = options.write(Some(blob), Change::Restore(version));
        self.rewrite(author, blob, version, write).await
    }

    /// Submits a write whose new version reuses the bytes of the live version `version`. Fetches
    /// these bytes first if they are not here. Finishes even if the client disconnects.
    pub(crate) async fn rewrite(
        &self,
        author: Principal,
        blob: BlobId,
        version: VersionId,
        write: Write,
    ) -> Result<Written, Error> {
        let blobs = self.clone();
        let task = self.tasks.spawn(async move {
            blobs
                .charge_and_rewrite(&author, blob, version, write)
                .await
        });
        task.await.map_err(|_| Error::Stopped)?
    }

    /// Checks the quotas for [`Self::rewrite`], and then submits its write.
    async fn charge_and_rewrite(
        &self,
        author: &Principal,
        blob: BlobId,
        version: VersionId,
        write: Write,
    ) -> Result<Written, Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        let payload = record
            .version(version)
            .and_then(|version| version.content.payload());

        let _space = match payload {
            Some(payload) => self.quotas.reserve_version(blob, payload, None).await?,
            None => None,
        };
        // The write adds a record, but no content.
        let cost = payload.map_or(0, |payload| version_cost(payload) - payload.size);
        self.quotas.charge(author, cost).await?;

        if let Some(payload) = payload
            && payload.only_block().is_none()
        {
            return Box::pin(self.rewrite_blocks(author, blob, payload, write)).await;
        }

        // The only block may be just a cached copy, so protect it from eviction until the new
        // version refers to it.
        let _guard = match payload.and_then(Payload::only_block) {
            Some(block) => Some(self.store.guard(block.hash).await),
            None => None,
        };
        // `NoHolder` means that the block is not at this node, so fetch it and try again.
        for _ in 0..RESTORE_TRIES {
            match self.write(author, write.clone(), None).await {
                Err(Error::NoHolder) => self.fetch(blob, version).await?,
                result => return result,
            }
        }
        self.write(author, write, None).await
    }

    /// Submits a write whose new version reuses `payload`, which has several blocks. Temporary
    /// hidden records protect these blocks from garbage collection until the new version refers to
    /// them.
    async fn rewrite_blocks(
        &self,
        author: &Principal,
        blob: BlobId,
        payload: &Payload,
        mut write: Write,
    ) -> Result<Written, Error> {
        let copies = (write.copies > 1).then_some(Copies {
            wanted: write.copies,
            timeout: write.timeout,
        });
        let options = WriteOptions {
            condition: write.condition.clone(),
            copies,
            ..WriteOptions::default()
        };
        let target = self.target(Some(blob), None, &options)?;
        let kept = self.keep(payload, target).await?;

        write.sources = kept.sources();
        let mut written = if matches!(write.change, Change::Edit(_)) {
            self.edit_if_same_extent(author, blob, &kept.extent, write)
                .await?
        } else {
            self.write(author, write, None).await?
        };
        written.copies = written.copies.min(kept.most_copies);
        Ok(written)
    }

    /// Submits an edit, on the condition that the blob's current version still has the bytes of
    /// `extent`. Fails with [`Error::SourceGone`] otherwise.
    ///
    /// An edit reuses the blocks of whichever version is current, but the caller has kept only
    /// those of `extent`.
    async fn edit_if_same_extent(
        &self,
        author: &Principal,
        blob: BlobId,
        extent: &Extent,
        write: Write,
    ) -> Result<Written, Error> {
        for _ in 0..EDIT_TRIES {
            let stamp = self.stamp_of_winner_with(blob, extent)?;
            let mut attempt = write.clone();
            attempt.condition.0.push(Precondition::Unchanged(stamp));
            match self.write(author, attempt, None).await {
                // Another edit came first, but has left the bytes unchanged, so try again.
                Err(Error::Precondition(_))
                    if self.stamp_of_winner_with(blob, extent)? != stamp => {}
                result => return result,
            }
        }
        Err(Error::SourceGone)
    }

    /// Returns the stamp of a blob's current version. Fails with [`Error::SourceGone`] unless that
    /// version has the bytes of `extent`.
    fn stamp_of_winner_with(&self, blob: BlobId, extent: &Extent) -> Result<Stamp, Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        if let Some(winner) = record.winner()
            && let Some(payload) = winner.content.payload()
            && payload.extent() == *extent
        {
            return Ok(winner.stamp);
        }
        Err(Error::SourceGone)
    }

    /// Fetches the only block of a version from another node, so that the version can be restored.
    async fn fetch(&self, blob: BlobId, version: VersionId) -> Result<(), Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        if let Some(version) = record.version(version)
            && let Some(payload) = version.content.payload()
            && let Some(block) = payload.only_block()
        {
            let missing = Missing::new(block, self.store.key(blob));
            let arrival = self.driver.want(missing).await;
            arrival.await?;
        }
        // The bytes may be here while the record still waits for the disk, which takes about an
        // fsync.
        tokio::time::sleep(RESTORE_PAUSE).await;
        Ok(())
    }
}
