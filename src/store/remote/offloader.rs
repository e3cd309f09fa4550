//! The offloader is a background task that moves block files between the local disk and the
//! external object store (the remote tier). It also deletes unused objects, and checks that this
//! node still owns its prefix in the object store.
//!
//! Its upload and delete queues are database tables, so it resumes after a crash. Every step is
//! idempotent.

use std::io;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join3;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::ContentHash;
use tokio::time::sleep;

use super::{ObjectName, RemoteChange, RemoteLink, RemoteTier};
use crate::blocks::writer::Appender;
use crate::scrub::inspection::Inspection;
use crate::view::View;
use crate::{BlockReader, Booking, FileReader, Store, reading, tables};

/// The pause when there is nothing to do.
const IDLE_PAUSE: Duration = Duration::from_millis(250);
/// The pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How often the marker is read while all is well.
const MARKER_INTERVAL: Duration = Duration::from_secs(10);
/// Most objects that a round sends, and most that it deletes.
const PAGE: usize = 64;
/// How many of them are under way at once.
const AT_ONCE: usize = 4;
/// Bytes that a recall writes at once.
const STEP: usize = 1 << 20;

/// Does the background work of a remote tier.
#[derive(Clone)]
pub struct Offloader {
    pub(super) store: Store,
    pub(super) link: Arc<RemoteLink>,
}

impl Offloader {
    /// Runs until its runtime ends.
    pub async fn run(self) {
        join3(self.watch_marker(), self.run_rounds(), self.run_recalls()).await;
    }

    /// Checks the marker object periodically, and logs when the remote tier fails and recovers.
    async fn watch_marker(&self) {
        let mut was_failing = false;
        loop {
            let is_marker_right = self.check_marker().await.is_ok();
            let error = self.store.remote_error();
            match &error {
                Some(error) if !was_failing => tracing::error!(
                    %error,
                    "requests to the object store are failing; new blocks stay on the local disk \
                         until it recovers"
                ),
                None if was_failing => tracing::info!("the object store has recovered"),
                Some(_) | None => {}
            }
            was_failing = error.is_some();
            sleep(if is_marker_right {
                MARKER_INTERVAL
            } else {
                RETRY_DELAY
            })
            .await;
        }
    }

    /// Checks that the marker object names this node.
    pub(super) async fn check_marker(&self) -> io::Result<()> {
        let me = self.store.identity().id;
        self.link.check_marker(me).await.map_err(io::Error::other)
    }

    /// Sends and deletes objects in endless rounds, and publishes the error of the last round.
    async fn run_rounds(&self) {
        let mut cursor = None;
        loop {
            let result = self.round(&mut cursor).await;
            let pause = match result {
                Ok(true) => Duration::ZERO,
                Ok(false) => IDLE_PAUSE,
                Err(_) => RETRY_DELAY,
            };
            *self.link.round_error.lock() = result.err().map(Into::into);
            sleep(pause).await;
        }
    }

    /// Sends one page of the unsent blocks, and deletes one page of the unused objects. Returns
    /// whether more work may be waiting.
    ///
    /// Sending continues after the hash in `cursor`, so that blocks that fail do not hold up the
    /// others.
    pub(super) async fn round(&self, cursor: &mut Option<ContentHash>) -> io::Result<bool> {
        // Blocks that are older than the remote tier enter the queue step by step.
        let usage = self.store.usage().remote;
        let has_older_blocks = usage.is_some_and(|usage| usage.unseen.is_some());
        if has_older_blocks {
            self.store.change_remote(RemoteChange::Adopt).await?;
        }

        let (unsent, undeleted) = reading(|| {
            let view = self.store.shared.view()?;
            Ok((unsent_page(&view, *cursor)?, undeleted_page(&view)?))
        })
        .map_err(io::Error::other)?;
        // After a page that is not full, the next round starts from the beginning.
        *cursor = unsent.get(PAGE - 1).map(|last| last.hash);
        let has_more = has_older_blocks || cursor.is_some() || undeleted.len() == PAGE;

        // The deletions run even if a block could not be sent.
        let sent = Self::for_all(unsent, |name| self.send(name)).await;
        let deleted = Self::for_all(undeleted, |name| self.delete(name)).await;
        sent?;
        deleted?;
        Ok(has_more)
    }

    /// Runs `act` for all `names`, [`AT_ONCE`] at a time, even if some fail. Returns the first
    /// error.
    async fn for_all<F: Future<Output = io::Result<()>>>(
        names: Vec<ObjectName>,
        act: impl Fn(ObjectName) -> F,
    ) -> io::Result<()> {
        let results: Vec<io::Result<()>> = stream::iter(names)
            .map(act)
            .buffer_unordered(AT_ONCE)
            .collect()
            .await;
        results.into_iter().collect()
    }

    /// Uploads a block, and reads its last byte back to make sure that the object exists. Returns
    /// false if the block is gone or damaged.
    async fn upload(&self, name: ObjectName) -> io::Result<bool> {
        let remote = self.remote()?;
        let inspection = self
            .store
            .inspect(name.hash)
            .await
            .map_err(io::Error::other)?;
        let Inspection::InSteps(steps) = inspection else {
            return Ok(false);
        };

        let file = &steps.file;
        let key = name.to_string();
        let tree = file.read_tree().await.map_err(io::Error::other)?;
        let length = file.size() + tree.len() as u64;
        remote
            .write(&key, length, &|range| {
                Box::pin(read_with_tree(file.clone(), tree.clone(), range))
            })
            .await?;

        let last_byte = length - 1..length;
        let stored = remote.read(&key, last_byte.clone()).await?;
        if stored != read_with_tree(file.clone(), tree, last_byte).await? {
            return Err(io::Error::other(
                "the object store returned different data than was uploaded",
            ));
        }
        Ok(true)
    }

    /// Uploads a block, and commits that it is offloaded.
    async fn send(&self, name: ObjectName) -> io::Result<()> {
        let is_sent = self.upload(name).await?;
        // If the block is gone or damaged instead, the writer takes it off the queue.
        if is_sent {
            self.store.change_remote(RemoteChange::Sent(name)).await?;
        }
        Ok(())
    }

    /// Deletes an object, and commits that it is gone.
    async fn delete(&self, name: ObjectName) -> io::Result<()> {
        self.remote()?.delete(&name.to_string()).await?;
        self.store.change_remote(RemoteChange::Deleted(name)).await
    }

    /// Downloads the objects that clients have read to the local disk, one after the other.
    async fn run_recalls(&self) {
        loop {
            let next = self.link.recalls.lock().pop_first();
            let Some((name, size)) = next else {
                sleep(IDLE_PAUSE).await;
                continue;
            };
            if let Err(error) = self.recall(name, size).await {
                tracing::debug!(
                    %name,
                    %error,
                    "cannot download a block from the object store to the local disk"
                );
            }
        }
    }

    /// Downloads an offloaded block into a local file, unless it has one or is too large for the
    /// cache.
    pub(super) async fn recall(&self, name: ObjectName, size: u64) -> io::Result<()> {
        let _guard = self.store.guard(name.hash).await;
        let block = self.store.block(name.hash).map_err(io::Error::other)?;
        let Some(BlockReader::File(reader)) = block else {
            return Ok(());
        };
        if !reader.is_from_remote() || !self.store.may_cache(size) {
            return Ok(());
        }

        let mut booking = Booking::new(&self.store.shared);
        booking.extend(size).await?;
        // The space stays booked until the commit counts the file.
        self.download(&reader, &mut booking).await?;
        self.store.change_remote(RemoteChange::Recalled(name)).await
    }

    /// Copies a block from `reader` into a durable file in the data folder, which is the only disk
    /// of a node with a remote tier.
    async fn download(&self, reader: &FileReader, booking: &mut Booking) -> io::Result<()> {
        let size = reader.size();
        let mut file = Appender::start(&self.store.shared, size, Bytes::new());
        for offset in (0..size).step_by(STEP) {
            // This reserves nothing, but evicts cache if room is short. Without --space, room gets
            // short only as the download fills the disk, so each step checks again.
            booking.extend(0).await?;
            let range = offset..size.min(offset + STEP as u64);
            file.append(read_verified(reader.clone(), range).await?)
                .await?;
        }
        // The new row is dropped, because the database lists the block already.
        file.finish().await.map(drop)
    }

    fn remote(&self) -> io::Result<&dyn RemoteTier> {
        self.link
            .usable(self.store.identity().id)
            .map_err(io::Error::other)
    }
}

/// Lists the next page of the blocks that wait to be sent, beginning after the hash `after`.
fn unsent_page(view: &View, after: Option<ContentHash>) -> Result<Vec<ObjectName>, redb::Error> {
    let start = after
        .as_ref()
        .map_or(Bound::Unbounded, |hash| Bound::Excluded(&hash.0));
    let mut names = Vec::new();
    for row in view
        .range(tables::UNSENT, (start, Bound::Unbounded))?
        .take(PAGE)
    {
        let (hash, serial) = row?;
        names.push(ObjectName {
            hash: ContentHash(*hash.value()),
            serial: serial.value(),
        });
    }
    Ok(names)
}

/// Lists the first page of the objects that wait to be deleted.
fn undeleted_page(view: &View) -> Result<Vec<ObjectName>, redb::Error> {
    let mut names = Vec::new();
    for row in view.range(tables::UNDELETED, ..)?.take(PAGE) {
        let (key, _) = row?;
        names.push(tables::undeleted_name(key.value()));
    }
    Ok(names)
}

async fn read_verified(block: FileReader, range: Range<u64>) -> io::Result<Bytes> {
    let length = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
    block
        .read(range.start, length)
        .await
        .map_err(io::Error::other)
}

/// Returns a `range` of the file of a block. That file consists of the block's bytes, which are
/// read and verified, followed by `tree`. The range may lie in either part, or span both.
async fn read_with_tree(block: FileReader, tree: Bytes, range: Range<u64>) -> io::Result<Bytes> {
    let size = block.size();
    if range.end <= size {
        return read_verified(block, range).await;
    }
    let start_in_tree =
        usize::try_from(range.start.saturating_sub(size)).map_err(io::Error::other)?;
    let end_in_tree = usize::try_from(range.end - size).map_err(io::Error::other)?;
    let nodes = tree.slice(start_in_tree..end_in_tree);
    if range.start >= size {
        return Ok(nodes);
    }
    let bytes = read_verified(block, range.start..size).await?;
    Ok([bytes, nodes].concat().into())
}
