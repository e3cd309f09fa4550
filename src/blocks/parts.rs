//! Writes the blocks of one request as parts, and removes those when the request no longer needs
//! them.
//!
//! 1. A part is written like any small file, so it is on several disks before the write that takes
//!    it over begins.
//! 2. The parts are removed when the last [`Parts`] is dropped, however the request has ended. What
//!    a crash or an undecided write leaves behind is found by a job of the service, which asks
//!    [`Blocks::is_running`].

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::io::{Write, WriteError};
use gossip_cdn_protocol::model::blocks::upload::{Heir, UploadPart};
use gossip_cdn_protocol::model::blocks::{Extent, MAX_BLOCKS, Segment};
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::error::Rejection;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::wire::Ack;
use gossip_cdn_protocol::{BlobId, Payload};
use gossip_cdn_server::write_queue::Place;
use gossip_cdn_store::Generation;
use tokio::sync::oneshot;

use crate::local::LocalBlock;
use crate::{Blocks, Copies, Error, Kept, Target};

/// Most parts of one upload that are on their way to other nodes.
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
    /// The writes of parts that are under way. Each returns the number of copies of its part.
    in_flight: VecDeque<oneshot::Receiver<Result<usize, Error>>>,
    /// The copies that the client waits for, if it has asked for a number.
    wanted_copies: Option<Copies>,
    /// The fewest copies that any finished part has.
    fewest_copies: usize,
}

impl Blocks {
    /// Returns a new id for an upload that begins at this node.
    pub fn new_upload_id(&self, is_ordered: bool) -> Result<UploadId, Error> {
        Ok(UploadId::new(
            self.store.identity().id,
            is_ordered,
            self.driver.now(),
            random()?,
        ))
    }

    /// Begins a new upload whose blocks are written as parts, and registers it as running.
    pub(crate) fn part_writer(&self, target: Target) -> Result<PartWriter, Error> {
        let id = self.new_upload_id(target.is_ordered)?;
        let owner = self.store.identity().owner();
        let blob = match target.blob {
            Some(blob) => blob,
            None => BlobId::random(owner, random()?),
        };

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
            wanted_copies: target.copies,
            fewest_copies: usize::MAX,
        })
    }

    /// Whether a request of this process still uses the parts of that upload, or is removing them.
    pub fn is_running(&self, upload: UploadId) -> bool {
        self.running.lock().contains(&upload)
    }

    /// Removes those parts of an upload that this node's store has.
    ///
    /// The parts of a plain upload may be removed only by the node where it began, as long as that
    /// node is a member. No write that takes them over may be under way.
    pub fn remove_parts(&self, upload: UploadId) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.remove_parts_unboxed(upload))
    }

    /// Writes a tombstone for each part of `upload` in this node's store.
    async fn remove_parts_unboxed(&self, upload: UploadId) -> Result<(), Error> {
        let generation = self.store.generation();
        let owner = self.store.identity().owner();

        let mut removals = Vec::new();
        for (blob, version) in self.store.parts(owner, upload, 0, usize::MAX)? {
            let mut removal = Write::new(Some(blob), Change::Delete);
            if !upload.is_ordered()
                && let Some(part) = version.content.payload().and_then(Payload::part)
            {
                // Other nodes must not delete the block before they have the record that has taken
                // it over.
                removal.heir = self.heir_at(part.target)?;
            }
            removals.push(removal);
        }

        stream::iter(removals)
            .map(|removal| self.remove_part(removal, generation))
            .buffer_unordered(REMOVED_AT_ONCE)
            .try_collect()
            .await
    }

    /// Performs the write that removes one part. It is no error if the part is already gone.
    async fn remove_part(&self, removal: Write, generation: Generation) -> Result<(), Error> {
        match self.driver.write(removal, Some(generation)).await {
            Ok(_) | Err(WriteError::Rejected(Rejection::Deleted(_) | Rejection::Unknown)) => Ok(()),
            Err(error) => Err(Error::Write(error)),
        }
    }

    /// Returns the [`Heir`] to attach to a write that removes a part of an upload to
    /// `blob`, without going through the log. Returns `None` if this node has no record of `blob`.
    ///
    /// The record of `blob` may reference the part's blocks by now. The heir names that record and
    /// its clock, so that other nodes do not delete the blocks before they have it.
    fn heir_at(&self, blob: BlobId) -> Result<Option<Box<Heir>>, Error> {
        let Some(record) = self.store.blob(blob)? else {
            return Ok(None);
        };
        let clock = record.join();
        Ok(Some(Box::new(Heir { blob, clock })))
    }

    /// Writes a part, and waits for the `wanted_copies` or, by default, for a second copy. Returns
    /// the number of copies that the part has.
    async fn write_part(
        &self,
        mut write: Write,
        mut block: LocalBlock,
        wanted_copies: Option<Copies>,
    ) -> Result<usize, Error> {
        if let Some(copies) = wanted_copies {
            write.copies = copies.wanted;
            write.timeout = copies.timeout;
        }
        let written = self
            .driver
            .write(write, Some(block.generation()))
            .await
            .map_err(Error::Write)?;
        // From here on, the part's record protects the block.
        block.on_written(&written).await;
        drop(block);

        // With `wanted_copies`, the write itself has already waited for them.
        if written.copies > 1 || wanted_copies.is_some() {
            return Ok(written.copies);
        }
        self.driver
            .replicate(Ack::of(written.blob, written.version))
            .await
            .ok_or(Error::NoSecondCopy)
    }
}

/// Returns `N` random bytes. A failure of the source is reported as [`Error::Disk`].
pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    clock::random_bytes().map_err(|error| Error::Disk(std::io::Error::other(error.to_string())))
}

impl PartWriter {
    /// The number of blocks so far.
    pub(crate) fn count(&self) -> usize {
        self.written.len()
    }

    /// Starts to write the next block as a part. Waits first if [`IN_FLIGHT`] parts are under way.
    /// The block keeps its `place` in the write queue until it has its copies.
    pub(crate) async fn add(
        &mut self,
        segment: Segment,
        block: LocalBlock,
        place: Option<Place>,
    ) -> Result<(), Error> {
        if self.count() >= MAX_BLOCKS {
            return Err(Error::TooManyBlocks);
        }
        let number = u16::try_from(self.count() + 1).map_err(|_| Error::TooManyBlocks)?;
        self.wait_until_in_flight(IN_FLIGHT - 1).await?;

        let write = self.parts.write_of(number, segment)?;
        // A file has only as many copies as its worst block. So do not wait for more copies than an
        // earlier part has got.
        let wanted_copies = self.wanted_copies.map(|copies| Copies {
            wanted: copies.wanted.min(self.fewest_copies),
            ..copies
        });
        let parts = Arc::clone(&self.parts);
        let writing = async move {
            let _place = place;
            parts.blocks.write_part(write, block, wanted_copies).await
        };
        self.in_flight
            .push_back(self.parts.blocks.tasks.spawn(writing));
        self.written.push(segment);
        Ok(())
    }

    /// Waits for the oldest writes of parts, until at most `limit` are still under way.
    async fn wait_until_in_flight(&mut self, limit: usize) -> Result<(), Error> {
        while self.in_flight.len() > limit
            && let Some(writing) = self.in_flight.pop_front()
        {
            let copies = writing.await.map_err(|_| Error::Stopped)??;
            self.fewest_copies = self.fewest_copies.min(copies);
        }
        Ok(())
    }

    /// Waits until all parts have their copies, and returns the file that they make up.
    pub(crate) async fn finish(mut self) -> Result<Kept, Error> {
        self.wait_until_in_flight(0).await?;
        let extent = Extent::join(self.written)?;
        Ok(Kept::in_parts(extent, self.parts, self.fewest_copies))
    }
}

impl Parts {
    /// Returns the write that creates the part with that `number`, whose only block is `segment`.
    ///
    /// A part is a hidden record that protects a block until the record of the whole file is
    /// written.
    fn write_of(&self, number: u16, segment: Segment) -> Result<Write, Error> {
        let part = UploadPart {
            upload: self.id,
            number,
            target: self.target,
            multipart: None,
        };
        let extent = Extent::join([segment])?;
        let payload = Payload::new(extent, String::new(), PayloadKind::Part(part.into()));
        let blob = self.id.part(self.owner, number);
        Ok(Write::new(Some(blob), Change::Put(payload)))
    }
}

impl Drop for Parts {
    /// Removes the parts in a background task. If that fails, a job of the service removes them
    /// later.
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
