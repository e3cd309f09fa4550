//! Reads the blocks of a file one after the other.
//!
//! 1. A read outlasts an overwrite. It pins the blocks that it has yet to read, and tells the other
//!    nodes of those that are not here. They keep these for as long as the read makes progress.
//! 2. The next blocks are fetched into the cache meanwhile, each from its own holders.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::LocalBoxStream;
use futures_util::{Stream, TryStreamExt as _};
use gossip_cdn_protocol::model::blocks::Segment;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{Block, Store as _, StoreError};
use gossip_cdn_runtime::peers::{self, Announcement, MAX_ANNOUNCED};
use gossip_cdn_store::Pin;
use tokio::time::Instant;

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
    first: Range<u64>,
    /// Its blocks, until their stream begins.
    steps: Cell<VecDeque<Step>>,
}

/// A block that is still to be read, and its wanted bytes.
struct Step {
    segment: Segment,
    range: Range<u64>,
    _pin: Pin,
}

/// The read of one range.
struct Progress {
    reader: Reader,
    file: File,
    /// The first one is being read.
    steps: VecDeque<Step>,
    /// The chunks of that one, once it is open.
    chunks: Option<LocalBoxStream<'static, io::Result<Bytes>>>,
    announce_at: Instant,
    /// Dropping it would cancel its calls.
    _announcement: Option<Announcement>,
}

fn steps_of(reader: &Reader, file: &File, wanted: &Range<u64>) -> VecDeque<Step> {
    let step = |(segment, place): (Segment, Range<u64>)| {
        let range =
            wanted.start.max(place.start) - place.start..wanted.end.min(place.end) - place.start;
        Step {
            segment,
            range,
            _pin: reader.blocks().store.pin_for_reader(segment.block.hash),
        }
    };
    file.extent.segments_in(wanted.clone()).map(step).collect()
}

impl Sequence {
    /// Begins the read of a range. Returns no sequence for a file of one plain block. Also returns
    /// the segment to open first, and its wanted bytes.
    pub(super) fn begin(
        reader: &Reader,
        file: &File,
        range: &Range<u64>,
    ) -> (Option<Box<Self>>, Segment, Range<u64>) {
        let Some(start) = file.extent.list.as_slice().first() else {
            return (
                None,
                Block {
                    hash: file.extent.hash,
                    size: file.extent.size,
                }
                .into(),
                range.clone(),
            );
        };
        let steps = steps_of(reader, file, range);
        let (segment, wanted) = steps
            .front()
            .map_or((*start, 0..0), |step| (step.segment, step.range.clone()));
        (
            Some(Box::new(Self {
                reader: reader.clone(),
                file: file.clone(),
                first: range.clone(),
                steps: Cell::new(steps),
            })),
            segment,
            wanted,
        )
    }

    /// Whether all blocks of the first range are at this node.
    pub(super) fn is_here(&self) -> Result<bool, StoreError> {
        self.reader.blocks().has_all(
            self.file
                .extent
                .segments_in(self.first.clone())
                .map(|(segment, _)| segment.block),
        )
    }

    /// The bytes of a range. `first` is the block that was opened.
    pub(super) fn read(
        &self,
        first: Source,
        range: Range<u64>,
    ) -> impl Stream<Item = io::Result<Bytes>> + use<> {
        let steps = steps_of(&self.reader, &self.file, &range);
        let opened = self.steps.take().pop_front().map(|step| step.segment);
        let chunks = steps
            .front()
            .filter(|step| Some(step.segment) == opened)
            .map(|step| plain::read(first, step.segment, step.range.clone()));
        let reader = self.reader.clone();
        let file = self.file.clone();
        let progress = Progress {
            reader,
            file,
            steps,
            chunks,
            announce_at: Instant::now(),
            _announcement: None,
        };
        futures_util::stream::try_unfold(progress, |mut progress| async move {
            Ok(progress.next().await?.map(|chunk| (chunk, progress)))
        })
    }
}

impl Progress {
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let failed =
            |error: Error| io::Error::other(format!("cannot read a block of the file: {error:?}"));
        while let Some(step) = self.steps.front() {
            let chunks = match &mut self.chunks {
                Some(chunks) => chunks,
                None => {
                    let source = Box::pin(self.open(step)).await.map_err(failed)?;
                    self.chunks
                        .insert(plain::read(source, step.segment, step.range.clone()))
                }
            };
            let chunk = chunks.try_next().await?;
            if chunk.is_none() {
                self.steps.pop_front();
                self.chunks = None;
            }
            let is_due = self.announce_at <= Instant::now();
            if is_due {
                Box::pin(self.announce()).await.map_err(failed)?;
            }
            if is_due || chunk.is_none() {
                Box::pin(self.fetch_ahead()).await.map_err(failed)?;
            }
            if chunk.is_some() {
                return Ok(chunk);
            }
        }
        Ok(None)
    }

    async fn open(&self, Step { segment, range, .. }: &Step) -> Result<Source, Error> {
        let reader = &self.reader;
        let here = reader.blocks().store.block(segment.block.hash)?;
        let opened = match reader.open_block(&self.file, *segment, here, range).await {
            // The file may have been overwritten, and nobody fetches its blocks then.
            Err(Error::NoHolder) => {
                reader
                    .pass_on(*segment, reader.live_members().await?, range)
                    .await
            }
            opened => opened,
        };
        Ok(opened?.source)
    }

    /// Fetches those of the next blocks that will be read in full, if the cache has room for them.
    async fn fetch_ahead(&self) -> Result<(), Error> {
        let blocks = self.reader.blocks();
        for Step {
            segment: Segment { block, plain },
            range,
            ..
        } in self.steps.iter().skip(1).take(READ_AHEAD)
        {
            let is_worth_it = *range == (0..plain.size)
                && blocks.store.may_cache(block.size * (1 + READ_AHEAD as u64));
            if is_worth_it && !blocks.store.holds(block.hash)? {
                drop(
                    blocks
                        .driver
                        .want(Missing::new(*block, self.file.key))
                        .await,
                );
            }
        }
        Ok(())
    }

    /// Tells the other nodes of the later blocks that are not here.
    async fn announce(&mut self) -> Result<(), Error> {
        self.announce_at = Instant::now() + ANNOUNCE_INTERVAL;
        let connections = &self.reader.0;
        let mut hashes = Vec::new();
        for Step {
            segment: Segment { block, .. },
            ..
        } in self.steps.iter().skip(1).take(MAX_ANNOUNCED)
        {
            hashes.extend((!connections.blocks.store.holds(block.hash)?).then_some(block.hash));
        }
        if !hashes.is_empty() {
            let message =
                peers::head(&connections.blocks.store, &connections.cluster).saying(hashes);
            self._announcement = Some(
                connections
                    .peers
                    .announce_read(self.reader.live_members().await?, message),
            );
        }
        Ok(())
    }
}
