//! Reads an object in the external object store, using range requests with read-ahead.
//! The caller verifies the bytes.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_protocol::{ContentHash, NodeId, StoreError};
use tokio::sync::{Mutex, OnceCell};

use super::{MAX_RECALLS, ObjectName, RemoteLink};
use crate::blocks::medium::Excerpt;
use crate::blocks::tree;
use crate::{Shared, reading, tables};

/// Bytes of a reader's first request. Requests double while it reads on.
const FIRST_WINDOW: u64 = 256 << 10;
/// Most bytes of a request, and so of a reader's memory.
const MAX_WINDOW: u64 = 4 << 20;

/// An object, open for one reader.
pub(crate) struct RemoteObject {
    link: Arc<RemoteLink>,
    me: NodeId,
    pub(crate) name: ObjectName,
    /// The size of its block, whose Merkle tree follows in the object.
    size: u64,
    /// That tree, once a reader has needed it.
    tree: OnceCell<Bytes>,
    /// The bytes that the last request has fetched.
    window: Mutex<Excerpt>,
}

impl Shared {
    /// Opens the object of a block, if the block is offloaded to the remote tier. Makes no request.
    pub(crate) fn object(
        &self,
        hash: ContentHash,
        size: u64,
    ) -> Result<Option<Arc<RemoteObject>>, StoreError> {
        if self.usage.lock().remote.is_none() {
            return Ok(None);
        }
        let serial = reading(|| {
            let view = self.view()?;
            Ok(view.get(tables::OFFLOADED, &hash.0)?.map(|row| row.value()))
        })?;
        let Some(serial) = serial else {
            return Ok(None);
        };
        let object = self.open_object(ObjectName { hash, serial }, size)?;
        Ok(Some(object))
    }

    /// Opens the object with that name, whether the database lists it or not. Makes no request.
    pub(crate) fn open_object(
        &self,
        name: ObjectName,
        size: u64,
    ) -> Result<Arc<RemoteObject>, StoreError> {
        let Some(link) = self.remote.get() else {
            return Err(StoreError(
                "the block is in an object store, but --remote-tier is not set".to_owned(),
            ));
        };
        let me = self.identity.lock().id;
        Ok(Arc::new(RemoteObject {
            link: Arc::clone(link),
            me,
            name,
            size,
            tree: OnceCell::new(),
            window: Mutex::default(),
        }))
    }
}

impl RemoteObject {
    /// Asks the offloader to download the object to the local disk, unless too many objects are
    /// waiting for that.
    pub(crate) fn recall(&self) {
        let mut recalls = self.link.recalls.lock();
        if recalls.len() < MAX_RECALLS {
            recalls.insert(self.name, self.size);
        }
    }

    /// Reads a range of the block's bytes. Fails with [`io::ErrorKind::InvalidData`] only if the
    /// remote tier says that the object is gone or has another length.
    pub(crate) async fn read(&self, range: Range<u64>) -> io::Result<Excerpt> {
        if range.end > self.size {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut window = self.window.lock().await;
        let mut slices = Vec::new();
        let mut position = range.start;
        while position < range.end {
            if !window.range().contains(&position) {
                *window = self.next_window(&window, position..range.end).await?;
            }
            let end = range.end.min(window.range().end);
            let from = usize::try_from(position - window.start).map_err(io::Error::other)?;
            let to = usize::try_from(end - window.start).map_err(io::Error::other)?;
            slices.push(window.bytes.slice(from..to));
            position = end;
        }

        let bytes = match &slices[..] {
            [only] => only.clone(),
            several => several.concat().into(),
        };
        Ok(Excerpt {
            start: range.start,
            bytes,
        })
    }

    /// Returns the unverified nodes of the block's Merkle tree. The result is empty if the block is
    /// too short to have a tree. Fails like [`Self::read`].
    pub(crate) async fn tree(&self) -> io::Result<Excerpt> {
        if !tree::is_stored_for_size(self.size) {
            return Ok(Excerpt::default());
        }
        let fetch = || self.fetch(self.size..tree::file_length(self.size));
        let bytes = self.tree.get_or_try_init(fetch).await?.clone();
        Ok(Excerpt { start: 0, bytes })
    }

    /// Reads the last byte of the object, which shows that it exists and is not cut off. Fails like
    /// [`Self::read`].
    pub(crate) async fn check_end(&self) -> io::Result<()> {
        let length = tree::file_length(self.size);
        self.fetch(length - 1..length).await.map(drop)
    }

    /// Fetches the window that begins with `wanted`. Windows double for as long as each one begins
    /// at the end of the `last`.
    async fn next_window(&self, last: &Excerpt, wanted: Range<u64>) -> io::Result<Excerpt> {
        let start = wanted.start;
        let read_ahead = if start == last.range().end {
            2 * last.bytes.len() as u64
        } else {
            0
        };
        let length = read_ahead
            .max(wanted.end - start)
            .clamp(FIRST_WINDOW, MAX_WINDOW);
        let bytes = self.fetch(start..self.size.min(start + length)).await?;
        Ok(Excerpt { start, bytes })
    }

    /// Requests a range of the object. Fails with [`io::ErrorKind::InvalidData`] only if the remote
    /// tier says that the object is gone or has another length.
    async fn fetch(&self, range: Range<u64>) -> io::Result<Bytes> {
        let remote = self.link.usable(self.me).map_err(io::Error::other)?;
        let name = self.name.to_string();
        let why = match remote.read(&name, range.clone()).await {
            Ok(bytes) if bytes.len() as u64 == range.end - range.start => return Ok(bytes),
            Ok(_) => "the object store returned the wrong number of bytes".to_owned(),
            Err(error) => error.to_string(),
        };

        // A missing bucket or a confused proxy says "not found" too, but then it says so of every
        // object, including the marker that names this node. So the object counts as lost only if
        // it seems so both before and after the marker was read successfully.
        let seems_lost = || async {
            remote
                .size(&name)
                .await
                .is_ok_and(|size| size != Some(tree::file_length(self.size)))
        };
        if seems_lost().await && self.link.check_marker(self.me).await.is_ok() && seems_lost().await
        {
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Err(io::Error::other(why))
    }
}
