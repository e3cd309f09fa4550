//! The options of a write; deleting a blob, restoring a version, and waiting for a write to
//! replicate.

use std::time::Duration;

use futures_util::future::BoxFuture;
use gossip_cdn_protocol::io::{Write, Written};
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::condition::{Cause, Change, Condition, Precondition};
use gossip_cdn_protocol::node::Acceptance;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::wire::Ack;
use gossip_cdn_protocol::{BlobId, Payload, Reachability, VersionId};
use gossip_cdn_store::version_cost;

use super::{Blobs, Copies};
use crate::Error;
use crate::auth::Principal;

/// How often to try to restore a version whose bytes are on their way.
const RESTORE_TRIES: usize = 5;
/// How often an edit is submitted while other edits overtake it.
const EDIT_TRIES: usize = 16;
/// How long to wait between two tries.
const RESTORE_PAUSE: Duration = Duration::from_millis(20);
/// How long a write waits for the admission of a node that has just started with an invitation.
const ADMISSION_WAIT: Duration = Duration::from_secs(5);
/// How often it checks meanwhile.
const ADMISSION_POLL: Duration = Duration::from_millis(20);

/// What a client asks of a write, besides the change itself.
#[derive(Debug, Clone, Default)]
pub struct WriteOptions {
    /// The client's preconditions.
    pub condition: Condition,
    /// The client's name for the request. All its attempts with the same bytes get one answer, at
    /// any node, and write at most once. The name has no effect on a write without a condition
    /// outside strong buckets.
    pub name: Option<String>,
    /// The copies to wait for. Without a number, an upload waits for a second copy if a live node
    /// would keep one.
    pub copies: Option<Copies>,
    /// Whether a write in an eventual bucket also waits until the live members serve it, as S3
    /// clients expect.
    pub awaits_visibility: bool,
    /// Where the write comes from, unless that is an ordinary request.
    pub cause: Option<Cause>,
}

impl WriteOptions {
    pub(crate) fn write(&self, blob: Option<BlobId>, change: Change) -> Write {
        let Copies { wanted, timeout } = self.copies.unwrap_or(Copies {
            wanted: 1,
            timeout: Duration::ZERO,
        });
        let condition = self.condition.clone();
        let name = self.name.clone();
        Write {
            condition,
            name,
            cause: self.cause,
            copies: wanted,
            timeout,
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

    async fn check_accepted_unboxed(&self) -> Result<(), Error> {
        let mut refusal = Error::NotAdmitted;
        for _ in 0..ADMISSION_WAIT.as_millis() / ADMISSION_POLL.as_millis() {
            refusal = match (
                self.driver.acceptance().await?,
                self.driver.doubtful_reachability().await?,
            ) {
                (Acceptance::Refused, _) => return Err(Error::Refused),
                (Acceptance::Pending, _) => Error::NotAdmitted,
                (Acceptance::Accepted, Some(Reachability::Unreachable)) => {
                    return Err(Error::Unreachable);
                }
                (Acceptance::Accepted, Some(Reachability::Checking)) => Error::Unreachable,
                (Acceptance::Accepted, _) => return Ok(()),
            };
            tokio::time::sleep(ADMISSION_POLL).await;
        }
        Err(refusal)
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

    /// Waits for the second copy of an upload that has none yet, unless the client has chosen its
    /// own wait. Its parts have got `most` copies.
    pub(crate) async fn await_second_copy(
        &self,
        written: Written,
        most: usize,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let copies = if written.copies > 1 || options.copies.is_some() {
            written.copies
        } else {
            self.replicate(written.blob, written.version)
                .await
                .ok_or(Error::Unreplicated)?
        };
        Ok(Written {
            copies: copies.min(most),
            ..written
        })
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

    /// Writes the bytes, type and name of a live version again, over all others.
    pub async fn restore(
        &self,
        author: Principal,
        blob: BlobId,
        version: VersionId,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        self.rewrite(
            author,
            (blob, version),
            options.write(Some(blob), Change::Restore(version)),
        )
        .await
    }

    /// Submits a write that names the bytes of a live version again. Fetches them first if they are
    /// not here.
    pub(crate) async fn rewrite(
        &self,
        author: Principal,
        (blob, version): (BlobId, VersionId),
        write: Write,
    ) -> Result<Written, Error> {
        let blobs = self.clone();
        // The bytes may be cache. The pin keeps them until the new version does, even if the client
        // goes away.
        let restoring = async move {
            let store = blobs.store.clone();
            let record = blobs.store.blob(blob)?.unwrap_or_default();
            let payload = record
                .version(version)
                .and_then(|version| version.content.payload());
            let _space = match payload {
                Some(payload) => blobs.quotas.reserve_version(blob, payload, None).await?,
                None => None,
            };
            // A restore adds a record, but no content.
            blobs
                .quotas
                .charge(
                    &author,
                    payload.map_or(0, |payload| version_cost(payload) - payload.size),
                )
                .await?;
            if let Some(payload) = payload.filter(|payload| payload.only_block().is_none()) {
                return Box::pin(blobs.rewrite_blocks(&author, (blob, payload), write)).await;
            }
            let hash = payload
                .and_then(Payload::only_block)
                .map(|block| block.hash);
            let _pin = tokio::task::spawn_blocking(move || hash.map(|hash| store.pin(hash)))
                .await
                .map_err(|_| Error::Stopped)?;
            for _ in 0..RESTORE_TRIES {
                match blobs.write(&author, write.clone(), None).await {
                    Err(Error::NoHolder) => blobs.fetch(blob, version).await?,
                    done => return done,
                }
            }
            blobs.write(&author, write, None).await
        };
        self.tasks
            .spawn(restoring)
            .await
            .map_err(|_| Error::Stopped)?
    }

    /// The same for a version of several blocks, which parts keep until the write has taken them
    /// over.
    async fn rewrite_blocks(
        &self,
        author: &Principal,
        (blob, payload): (BlobId, &Payload),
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
        let kept = self
            .keep(payload, self.target(Some(blob), None, &options)?)
            .await?;
        write.sources = kept.sources();
        let written = if matches!(write.change, Change::Edit(_)) {
            self.edit_with(author, blob, &kept.extent, write).await?
        } else {
            self.write(author, write, None).await?
        };
        Ok(Written {
            copies: written.copies.min(kept.most_copies),
            ..written
        })
    }

    /// Submits an edit, which names the blocks of whichever version has won by then. They must be
    /// those of `extent`.
    async fn edit_with(
        &self,
        author: &Principal,
        blob: BlobId,
        extent: &Extent,
        write: Write,
    ) -> Result<Written, Error> {
        let winner = || {
            let record = self.store.blob(blob)?.unwrap_or_default();
            let winner = record.winner().filter(|winner| {
                winner
                    .content
                    .payload()
                    .is_some_and(|payload| payload.extent() == *extent)
            });
            winner.map(|winner| winner.stamp).ok_or(Error::SourceGone)
        };
        for _ in 0..EDIT_TRIES {
            let stamp = winner()?;
            let mut write = write.clone();
            write.condition.0.push(Precondition::Unchanged(stamp));
            match self.write(author, write, None).await {
                Err(Error::Precondition(_)) if winner()? != stamp => {}
                done => return done,
            }
        }
        Err(Error::SourceGone)
    }

    /// Fetches the bytes of a version to restore, if they are not here.
    async fn fetch(&self, blob: BlobId, version: VersionId) -> Result<(), Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        if let Some(block) = record
            .version(version)
            .and_then(|version| version.content.payload()?.only_block())
        {
            let arrival = self
                .driver
                .want(Missing::new(block, self.store.key(blob)))
                .await;
            arrival.await?;
        }
        // The bytes may be here while the record still waits for the disk, which takes about an
        // fsync.
        tokio::time::sleep(RESTORE_PAUSE).await;
        Ok(())
    }
}
