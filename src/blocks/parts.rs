//! Writes the blocks of one request as parts, and removes those when the request no longer needs
//! them.
//!
//! 1. A part is written like any small file, so it is on two disks before the write that takes it
//!    over begins.
//! 2. The parts go when the last [`Parts`] is dropped, however the request has ended. What a crash
//!    or an undecided write leaves behind is found by a job of the service, which asks
//!    [`Blocks::is_running`].

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::io::{Write, WriteError};
use gossip_cdn_protocol::model::blocks::upload::{Heir, UploadId, UploadPart};
use gossip_cdn_protocol::model::blocks::{Extent, MAX_BLOCKS, Segment};
use gossip_cdn_protocol::model::condition::{Change, Rejection};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::wire::Ack;
use gossip_cdn_protocol::{BlobId, Payload};
use gossip_cdn_store::Stored;
use tokio::sync::oneshot;

use crate::{Blocks, Copies, Error, Kept, Target};

/// Most parts of one upload that are on their way to a second node.
const IN_FLIGHT: usize = 3;
/// Most parts of one upload that are removed at once. They share commits.
const REMOVED_AT_ONCE: usize = 256;

/// Keeps the parts of an upload until it is dropped.
pub(crate) struct Parts {
    blocks: Blocks,
    pub(crate) id: UploadId,
    pub(crate) owner: OwnerId,
    /// The record that is to take the blocks over.
    pub(crate) target: BlobId,
}

/// Writes parts, a few at a time.
pub(crate) struct PartWriter {
    parts: Arc<Parts>,
    written: Vec<Segment>,
    /// Each gives the number of its copies.
    in_flight: VecDeque<oneshot::Receiver<Result<usize, Error>>>,
    wanted: Option<Copies>,
    /// The fewest copies that a part has got.
    copies: usize,
}

impl Blocks {
    /// A new name for an upload that begins at this node.
    pub fn new_upload_id(&self, is_ordered: bool) -> Result<UploadId, Error> {
        Ok(UploadId::new(
            self.store.identity().id,
            is_ordered,
            self.driver.now(),
            random()?,
        ))
    }

    pub(crate) fn part_writer(&self, target: Target) -> Result<PartWriter, Error> {
        let id = self.new_upload_id(target.is_ordered)?;
        let owner = self.store.identity().owner();
        let blob = target
            .blob
            .map_or_else(|| random().map(|random| BlobId::random(owner, random)), Ok)?;
        self.running.lock().insert(id);
        let parts = Arc::new(Parts {
            blocks: self.clone(),
            id,
            owner,
            target: blob,
        });
        Ok(PartWriter {
            parts,
            written: Vec::new(),
            in_flight: VecDeque::new(),
            wanted: target.copies,
            copies: usize::MAX,
        })
    }

    /// Whether a request of this process still uses the parts of that upload, or is removing them.
    pub fn is_running(&self, upload: UploadId) -> bool {
        self.running.lock().contains(&upload)
    }

    /// Removes the parts of an upload that this node's store has. While the node where a plain
    /// upload began is a member, only it may do so, and only when no write that takes them over is
    /// under way.
    pub fn remove_parts(&self, upload: UploadId) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.remove_parts_unboxed(upload))
    }

    async fn remove_parts_unboxed(&self, upload: UploadId) -> Result<(), Error> {
        let generation = self.store.generation();
        let mut removals = Vec::new();
        for (blob, part) in
            self.store
                .parts(self.store.identity().owner(), upload, 0, usize::MAX)?
        {
            let target = part
                .content
                .payload()
                .and_then(Payload::part)
                .map(|part| part.target)
                .filter(|_| !upload.is_ordered());
            let heir = target
                .map(|target| self.heir_at(target))
                .transpose()?
                .flatten();
            removals.push(Write {
                heir,
                ..Write::new(Some(blob), Change::Delete)
            });
        }
        let remove = |write| async move {
            match self.driver.write(write, Some(generation)).await {
                Ok(_) | Err(WriteError::Rejected(Rejection::Deleted(_) | Rejection::Unknown)) => {
                    Ok(())
                }
                Err(error) => Err(Error::Write(error)),
            }
        };
        stream::iter(removals)
            .map(remove)
            .buffer_unordered(REMOVED_AT_ONCE)
            .try_collect()
            .await
    }

    /// The heir for a write that removes or replaces a plain part, if the part's target has a
    /// record here.
    pub fn heir_at(&self, blob: BlobId) -> Result<Option<Box<Heir>>, Error> {
        Ok(self.store.blob(blob)?.map(|record| {
            Box::new(Heir {
                blob,
                clock: record.join(),
            })
        }))
    }

    /// Writes a part, and waits for its copies. Returns their number.
    async fn write_part(
        &self,
        write: Write,
        stored: Stored,
        wanted: Option<Copies>,
    ) -> Result<usize, Error> {
        let write = wanted
            .into_iter()
            .fold(write, |write, Copies { wanted, timeout }| Write {
                copies: wanted,
                timeout,
                ..write
            });
        let written = self
            .driver
            .write(write, Some(stored.generation))
            .await
            .map_err(Error::Write)?;
        drop(stored);
        if written.copies > 1 || wanted.is_some() {
            return Ok(written.copies);
        }
        self.driver
            .replicate(Ack::of(written.blob, written.version))
            .await
            .ok_or(Error::NoSecondCopy)
    }
}

fn random<const N: usize>() -> Result<[u8; N], Error> {
    clock::random_bytes().map_err(|error| Error::Disk(std::io::Error::other(error.to_string())))
}

impl PartWriter {
    /// The number of blocks so far.
    pub(crate) fn count(&self) -> usize {
        self.written.len()
    }

    /// Begins to write the next block. Waits while too many are under way.
    pub(crate) async fn add(&mut self, segment: Segment, stored: Stored) -> Result<(), Error> {
        let number = u16::try_from(self.count() + 1)
            .ok()
            .filter(|_| self.count() < MAX_BLOCKS)
            .ok_or(Error::TooManyBlocks)?;
        self.wait_until(IN_FLIGHT - 1).await?;
        let parts = Arc::clone(&self.parts);
        let kind = PayloadKind::Part(
            UploadPart {
                upload: parts.id,
                number,
                target: parts.target,
                multipart: None,
            }
            .into(),
        );
        let write = Write::new(
            Some(parts.id.part(parts.owner, number)),
            Change::Put(Payload::new(Extent::join([segment])?, String::new(), kind)),
        );
        // The file has no more copies than any of its blocks, so waiting for more would only take
        // time.
        let wanted = self.wanted.map(|copies| Copies {
            wanted: copies.wanted.min(self.copies),
            ..copies
        });
        self.in_flight.push_back(
            self.parts
                .blocks
                .tasks
                .spawn(async move { parts.blocks.write_part(write, stored, wanted).await }),
        );
        self.written.push(segment);
        Ok(())
    }

    async fn wait_until(&mut self, in_flight: usize) -> Result<(), Error> {
        while self.in_flight.len() > in_flight
            && let Some(writing) = self.in_flight.pop_front()
        {
            self.copies = self.copies.min(writing.await.map_err(|_| Error::Stopped)??);
        }
        Ok(())
    }

    /// Waits until all parts have their copies.
    pub(crate) async fn finish(mut self) -> Result<Kept, Error> {
        self.wait_until(0).await?;
        Ok(Kept::in_parts(
            Extent::join(self.written)?,
            self.parts,
            self.copies,
        ))
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        let blocks = self.blocks.clone();
        let upload = self.id;
        drop(self.blocks.tasks.spawn(async move {
            if let Err(error) = blocks.remove_parts(upload).await {
                tracing::debug!(%upload, ?error, "cannot remove the parts of an upload yet");
            }
            blocks.running.lock().remove(&upload);
        }));
    }
}
