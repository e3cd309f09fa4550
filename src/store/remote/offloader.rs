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
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{ObjectName, RemoteChange, RemoteLink, RemoteTier};
use crate::scrub::inspection::Inspection;
use crate::{BlockGuard, BlockReader, Booking, FileReader, Store, reading, tables};

/// The pause when there is nothing to do.
const IDLE: Duration = Duration::from_millis(250);
/// The pause after a failure.
const AGAIN: Duration = Duration::from_secs(2);
/// How often the marker is read while all is well.
const LOOK: Duration = Duration::from_secs(10);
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
        join3(self.watch(), self.carry(), self.bring_back()).await;
    }

    async fn watch(&self) {
        let mut was_well = true;
        loop {
            let looked = self.look().await;
            let error = self.store.remote_error();
            match (&error, std::mem::replace(&mut was_well, error.is_none())) {
                (Some(error), true) => {
                    tracing::error!(%error, "requests to the object store are failing; new blocks stay on the local disk until it recovers")
                }
                (None, false) => tracing::info!("the object store has recovered"),
                (Some(_), false) | (None, true) => {}
            }
            sleep(if looked.is_ok() { LOOK } else { AGAIN }).await;
        }
    }

    pub(super) async fn look(&self) -> io::Result<()> {
        self.blocking(|offloader| {
            offloader
                .link
                .look(offloader.store.identity().id)
                .map_err(io::Error::other)
        })
        .await
    }

    async fn carry(&self) {
        let mut behind = None;
        loop {
            let round = self.round(&mut behind).await;
            let pause = round.as_ref().map_or(
                AGAIN,
                |has_more| if *has_more { Duration::ZERO } else { IDLE },
            );
            *self.link.stuck.lock() = round.err().map(Into::into);
            sleep(pause).await;
        }
    }

    /// Sends and deletes a page of objects. Returns whether more may wait. Sending continues after
    /// `behind`, so that blocks that fail do not hold up the others.
    pub(super) async fn round(&self, behind: &mut Option<ContentHash>) -> io::Result<bool> {
        let is_adopting = self
            .store
            .usage()
            .remote
            .is_some_and(|remote| remote.unseen.is_some());
        if is_adopting {
            self.store.change_remote(RemoteChange::Adopt).await?;
        }
        let (unsent, undeleted) = reading(|| self.due(*behind)).map_err(io::Error::other)?;
        *behind = unsent.get(PAGE - 1).map(|name| name.hash);
        let has_more = is_adopting || behind.is_some() || undeleted.len() == PAGE;
        Self::each(unsent, |name| self.send(name))
            .await
            .and(Self::each(undeleted, |name| self.delete(name)).await)
            .map(|()| has_more)
    }

    /// Tries all, and returns the first failure.
    async fn each<F: Future<Output = io::Result<()>>>(
        names: Vec<ObjectName>,
        act: impl Fn(ObjectName) -> F,
    ) -> io::Result<()> {
        stream::iter(names)
            .map(act)
            .buffer_unordered(AT_ONCE)
            .collect::<Vec<_>>()
            .await
            .into_iter()
            .collect()
    }

    fn due(
        &self,
        behind: Option<ContentHash>,
    ) -> Result<(Vec<ObjectName>, Vec<ObjectName>), redb::Error> {
        let view = self.store.shared.view()?;
        let start = behind
            .as_ref()
            .map_or(Bound::Unbounded, |hash| Bound::Excluded(&hash.0));
        let unsent = view
            .range(tables::UNSENT, (start, Bound::Unbounded))?
            .take(PAGE);
        let unsent = unsent.map(|row| {
            row.map(|(hash, serial)| ObjectName {
                hash: ContentHash(*hash.value()),
                serial: serial.value(),
            })
        });
        let undeleted = view
            .range(tables::UNDELETED, ..)?
            .take(PAGE)
            .map(|row| row.map(|(key, _)| tables::undeleted_name(key.value())));
        Ok((
            unsent.collect::<Result<_, _>>()?,
            undeleted.collect::<Result<_, _>>()?,
        ))
    }

    async fn send(&self, name: ObjectName) -> io::Result<()> {
        let is_sent = self.blocking(move |offloader| {
            let remote = offloader.remote()?;
            let key = name.to_string();
            // If the block is gone or damaged, the writer takes it off the queue.
            let Inspection::Begun(steps) = offloader
                .store
                .inspect(name.hash)
                .map_err(io::Error::other)?
            else {
                return Ok(false);
            };
            let file = &steps.file;
            let size = steps.file.size();
            remote.write(&key, size, &|range| checked(file, range))?;
            let is_there = remote.read(&key, size - 1..size)? == checked(file, size - 1..size)?;
            if is_there {
                Ok(true)
            } else {
                Err(io::Error::other(
                    "the object store returned different data than was uploaded",
                ))
            }
        });
        if is_sent.await? {
            self.store.change_remote(RemoteChange::Sent(name)).await
        } else {
            Ok(())
        }
    }

    async fn delete(&self, name: ObjectName) -> io::Result<()> {
        self.blocking(move |offloader| offloader.remote()?.delete(&name.to_string()))
            .await?;
        self.store.change_remote(RemoteChange::Deleted(name)).await
    }

    async fn bring_back(&self) {
        loop {
            let next = self.link.recalls.lock().pop_first();
            let Some((name, size)) = next else {
                sleep(IDLE).await;
                continue;
            };
            if let Err(error) = self.recall(name, size).await {
                tracing::debug!(%name, %error, "cannot download a block from the object store to the local disk");
            }
        }
    }

    /// Gives an offloaded block a spare file, if it is worth its place in the cache.
    pub(super) async fn recall(&self, name: ObjectName, size: u64) -> io::Result<()> {
        let _guard = BlockGuard::new(&self.store.shared, name.hash);
        let Some(BlockReader::File(object)) =
            self.store.block(name.hash).map_err(io::Error::other)?
        else {
            return Ok(());
        };
        if object.object().is_none() || !self.store.may_cache(size) {
            return Ok(());
        }
        let mut booking = Booking::new(&self.store.shared);
        booking.extend(size).await?;
        let placed = self.blocking(move |offloader| {
            let shared = &offloader.store.shared;
            let file = shared.folder.disk.temporary()?;
            for offset in (0..size).step_by(STEP) {
                // Without --space, cache makes way only as the disk fills.
                tokio::runtime::Handle::current().block_on(booking.extend(0))?;
                let _room = shared.claim_room(STEP as u64)?;
                file.file.write_around_cache(
                    offset,
                    &checked(&object, offset..size.min(offset + STEP as u64))?,
                )?;
            }
            shared.guards.wait_for_deletion(name.hash);
            shared
                .folder
                .disk
                .place(name.hash, &file, None)
                .map(|()| booking)
        });
        let _booking = placed.await?;
        self.store.change_remote(RemoteChange::Recalled(name)).await
    }

    fn remote(&self) -> io::Result<&dyn RemoteTier> {
        self.link
            .usable(self.store.identity().id)
            .map_err(io::Error::other)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let offloader = self.clone();
        spawn_blocking(move || work(&offloader))
            .await
            .map_err(io::Error::other)?
    }
}

fn checked(block: &FileReader, range: Range<u64>) -> io::Result<Bytes> {
    block
        .read(
            range.start,
            usize::try_from(range.end - range.start).map_err(io::Error::other)?,
        )
        .map_err(io::Error::other)
}
