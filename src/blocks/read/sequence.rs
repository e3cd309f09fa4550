//! Reads the blocks of a file one after the other.
//!
//! 1. A read outlasts an overwrite. It guards the blocks that it has yet to read, and tells the
//!    other nodes of those that are not here. They keep these for as long as the read makes
//!    progress.
//! 2. While one block is read, the next ones are fetched if this node is going to store them. Each
//!    comes from its own holders.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use gossip_cdn_protocol::model::blocks::Segment;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{Block, Store as _, StoreError};
use gossip_cdn_runtime::peers::{self, Announcement, MAX_ANNOUNCED};
use gossip_cdn_store::BlockGuard;
use tokio::time::Instant;

use super::decrypted::Chunks;
use super::stream::Source;
use super::{File, Reader, plain};
use crate::Error;

/// How many blocks are fetched ahead of the one that is being read.
const READ_AHEAD: usize = 2;
/// How often the other nodes hear of a read: well within the time for which they keep an
/// overwritten block.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(10);

/// A file with a list of blocks, of which one is open.
pub(super) struct Sequence {
    reader: Reader,
    file: File,
    /// The range that was asked for first.
    first_range: Range<u64>,
    /// Pins the blocks of that range until their stream begins.
    first_steps: Cell<VecDeque<Step>>,
}

/// Where the read of a file begins.
pub(super) struct ReadStart {
    /// The segment to open first.
    pub(super) segment: Segment,
    /// The wanted plain bytes of that segment.
    pub(super) range: Range<u64>,
    /// Reads the other blocks; `None` for a file of one plain block.
    pub(super) sequence: Option<Box<Sequence>>,
}

/// A block that is still to be read, and its wanted bytes.
struct Step {
    segment: Segment,
    range: Range<u64>,
    _guard: BlockGuard,
}

/// The read of one range.
struct Progress {
    reader: Reader,
    file: File,
    /// The blocks that are left. The first one is being read.
    steps: VecDeque<Step>,
    /// The chunks of the first block, once it is open.
    chunks: Option<Chunks>,
    /// When the other nodes are next told of this read.
    announce_at: Instant,
    /// The latest announcement. Dropping it would cancel its calls.
    _announcement: Option<Announcement>,
}

/// Returns a step for each block that holds bytes of the range `wanted` of the file, and guards
/// these blocks.
fn guarded_steps(reader: &Reader, file: &File, wanted: &Range<u64>) -> VecDeque<Step> {
    let mut steps = VecDeque::new();
    for (segment, range_in_file) in file.extent.segments_in(wanted.clone()) {
        let start = wanted.start.max(range_in_file.start) - range_in_file.start;
        let end = wanted.end.min(range_in_file.end) - range_in_file.start;
        steps.push_back(Step {
            segment,
            range: start..end,
            _guard: reader.blocks().store.guard_for_reader(segment.block.hash),
        });
    }
    steps
}

impl Step {
    /// Streams the wanted bytes of this block of `file`, which `source` supplies.
    fn read(&self, reader: &Reader, file: &File, source: Source) -> io::Result<Chunks> {
        let block = file.decrypted_block(source, self.segment, &reader.blocks().budgets.chunks)?;
        Ok(plain::read(block, self.range.clone()))
    }
}

impl ReadStart {
    /// Finds the segment of `file` in which `range` begins. If the file has a list of blocks, also
    /// guards the blocks of that range.
    pub(super) fn new(reader: &Reader, file: &File, range: &Range<u64>) -> Self {
        let Some(first_in_list) = file.extent.list.as_slice().first() else {
            // A file without a list is one plain block.
            let block = Block {
                hash: file.extent.hash,
                size: file.extent.size,
            };
            return Self {
                segment: block.into(),
                range: range.clone(),
                sequence: None,
            };
        };

        let steps = guarded_steps(reader, file, range);
        let (segment, range_in_segment) = match steps.front() {
            Some(step) => (step.segment, step.range.clone()),
            // The range touches no block.
            None => (*first_in_list, 0..0),
        };
        let sequence = Sequence {
            reader: reader.clone(),
            file: file.clone(),
            first_range: range.clone(),
            first_steps: Cell::new(steps),
        };
        Self {
            segment,
            range: range_in_segment,
            sequence: Some(Box::new(sequence)),
        }
    }
}

impl Sequence {
    /// Returns whether all blocks of the first range are at this node.
    pub(super) fn is_here(&self) -> Result<bool, StoreError> {
        let segments = self.file.extent.segments_in(self.first_range.clone());
        let blocks = segments.map(|(segment, _)| segment.block);
        self.reader.blocks().has_all(blocks)
    }

    /// Streams the bytes in `range` of the file. `opened_source` is the block that was opened with
    /// the file. It is used only by the first call, and only if `range` begins in that block.
    pub(super) fn read(
        &self,
        opened_source: Source,
        range: Range<u64>,
    ) -> impl Stream<Item = io::Result<Bytes>> + use<> {
        // Each step is one block to read, and protects it from garbage collection. Create the new
        // steps before those from the opening are dropped, so that the protection has no gap.
        let steps = guarded_steps(&self.reader, &self.file, &range);
        let opened_segment = self.first_steps.take().pop_front().map(|step| step.segment);

        // After an error here, the block is opened again, and the stream reports that error.
        let chunks = match steps.front() {
            Some(step) if Some(step.segment) == opened_segment => {
                step.read(&self.reader, &self.file, opened_source).ok()
            }
            Some(_) | None => None,
        };
        let progress = Progress {
            reader: self.reader.clone(),
            file: self.file.clone(),
            steps,
            chunks,
            announce_at: Instant::now(),
            _announcement: None,
        };
        futures_util::stream::try_unfold(progress, |mut progress| async move {
            let chunk = progress.next().await?;
            Ok(chunk.map(|chunk| (chunk, progress)))
        })
    }
}

impl Progress {
    /// Returns the next chunk of the range, or `None` at its end. Meanwhile announces the read to
    /// the other nodes, and fetches the next blocks ahead.
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        while let Some(step) = self.steps.front() {
            let chunks = match &mut self.chunks {
                Some(chunks) => chunks,
                None => {
                    let source = Box::pin(self.open(step)).await.map_err(read_error)?;
                    self.chunks
                        .insert(step.read(&self.reader, &self.file, source)?)
                }
            };
            let chunk = chunks.try_next().await?;
            let is_end_of_block = chunk.is_none();
            if is_end_of_block {
                self.steps.pop_front();
                self.chunks = None;
            }

            let is_announcement_due = self.announce_at <= Instant::now();
            if is_announcement_due {
                Box::pin(self.announce()).await.map_err(read_error)?;
            }
            if is_announcement_due || is_end_of_block {
                Box::pin(self.fetch_ahead()).await.map_err(read_error)?;
            }

            if !is_end_of_block {
                return Ok(chunk);
            }
        }
        Ok(None)
    }

    /// Opens the block of `step`, at this node or at another one.
    async fn open(&self, step: &Step) -> Result<Source, Error> {
        let reader = &self.reader;
        let local_copy = reader.blocks().store.block(step.segment.block.hash)?;
        let result = reader
            .open_block(&self.file, step.segment, local_copy, &step.range)
            .await;
        let opened = match result {
            Ok(opened) => opened,
            // If the file has been overwritten, the core no longer fetches its blocks, but other
            // nodes may still have them.
            Err(Error::NoHolder) => {
                reader
                    .open_at_live_members(step.segment, &step.range)
                    .await?
            }
            Err(error) => return Err(error),
        };
        Ok(opened.source)
    }

    /// Looks at the next [`READ_AHEAD`] blocks. Starts to fetch each one that will be read in full
    /// and then stored, if the cache has room for it.
    async fn fetch_ahead(&self) -> Result<(), Error> {
        let reader = &self.reader;
        let store = &reader.blocks().store;
        for step in self.steps.iter().skip(1).take(READ_AHEAD) {
            let block = step.segment.block;
            let is_read_in_full = step.range == (0..step.segment.plain.size);
            // The cache must hold the current block and all that are fetched ahead of it.
            let cache_needed = block.size * (1 + READ_AHEAD as u64);
            if is_read_in_full
                && store.may_cache(cache_needed)
                && !store.holds(block.hash)?
                && reader
                    .is_to_be_fetched_ahead(step.segment, &step.range)
                    .await?
            {
                reader.start_fetch(Missing::new(block, self.file.key)).await;
            }
        }
        Ok(())
    }

    /// Tells the other nodes which of the later blocks are not here, so that they keep these blocks
    /// even if the file is overwritten.
    async fn announce(&mut self) -> Result<(), Error> {
        self.announce_at = Instant::now() + ANNOUNCE_INTERVAL;
        let connections = &self.reader.0;
        let store = &connections.blocks.store;

        let mut missing_hashes = Vec::new();
        for step in self.steps.iter().skip(1).take(MAX_ANNOUNCED) {
            let hash = step.segment.block.hash;
            if !store.holds(hash)? {
                missing_hashes.push(hash);
            }
        }
        if missing_hashes.is_empty() {
            return Ok(());
        }

        let message = peers::head(store, &connections.cluster).saying(missing_hashes);
        let members = self.reader.live_members().await?;
        self._announcement = Some(connections.peers.announce_read(members, message));
        Ok(())
    }
}

/// Converts an error into one that ends the body of a response.
pub(super) fn read_error(error: Error) -> io::Error {
    io::Error::other(format!("cannot read a block of the file: {error:?}"))
}
