//! Reads an object in the external object store as if it were a file, using range requests with
//! read-ahead. The caller verifies the bytes.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bao_tree::io::sync::ReadAt;
use bytes::Bytes;
use gossip_cdn_protocol::{ContentHash, NodeId, StoreError};
use parking_lot::Mutex;

use super::{MAX_RECALLS, ObjectName, RemoteLink};
use crate::{Shared, reading, tables};

/// Bytes of a reader's first request. Requests double while it reads on.
const FIRST_WINDOW: usize = 256 << 10;
/// Most bytes of a request, and so of a reader's memory.
const MAX_WINDOW: usize = 4 << 20;

/// An object, open for one reader.
pub(crate) struct RemoteObject {
    link: Arc<RemoteLink>,
    me: NodeId,
    pub(crate) name: ObjectName,
    size: u64,
    /// The bytes of the last request, with their offset.
    window: Mutex<(u64, Bytes)>,
}

impl Shared {
    /// The object of a block, if it is offloaded. This makes no request.
    pub(crate) fn object(
        &self,
        hash: ContentHash,
        size: u64,
    ) -> Result<Option<Arc<RemoteObject>>, StoreError> {
        if self.usage.lock().remote.is_none() {
            return Ok(None);
        }
        let Some(serial) = reading(|| {
            Ok(self
                .view()?
                .get(tables::OFFLOADED, &hash.0)?
                .map(|row| row.value()))
        })?
        else {
            return Ok(None);
        };
        self.open_object(ObjectName { hash, serial }, size)
            .map(Some)
    }

    /// The object with that name, whether the database lists it or not. This makes no request.
    pub(crate) fn open_object(
        &self,
        name: ObjectName,
        size: u64,
    ) -> Result<Arc<RemoteObject>, StoreError> {
        let link = Arc::clone(self.remote.get().ok_or_else(|| {
            StoreError("the block is in an object store, but --remote-tier is not set".to_owned())
        })?);
        let me = self.identity.lock().id;
        Ok(Arc::new(RemoteObject {
            link,
            me,
            name,
            size,
            window: Mutex::default(),
        }))
    }
}

impl RemoteObject {
    /// Asks the offloader to bring the file back, unless too many wait for that.
    pub(crate) fn recall(&self) {
        let mut recalls = self.link.recalls.lock();
        if recalls.len() < MAX_RECALLS {
            recalls.insert(self.name, self.size);
        }
    }

    /// Fails with [`io::ErrorKind::InvalidData`] only if the remote tier says that the object is
    /// gone or has another length.
    fn fetch(&self, range: Range<u64>) -> io::Result<Bytes> {
        let remote = self.link.usable(self.me).map_err(io::Error::other)?;
        let name = self.name.to_string();
        let why = match remote.read(&name, range.clone()) {
            Ok(bytes) if bytes.len() as u64 == range.end - range.start => return Ok(bytes),
            Ok(_) => "the object store returned the wrong number of bytes".to_owned(),
            Err(error) => error.to_string(),
        };
        // A missing bucket or a confused proxy says "not found" too, but then also of the marker.
        let is_lost = || remote.size(&name).is_ok_and(|size| size != Some(self.size));
        let is_damaged = is_lost() && self.link.look(self.me).is_ok() && is_lost();
        Err(io::Error::new(
            if is_damaged {
                io::ErrorKind::InvalidData
            } else {
                io::ErrorKind::Other
            },
            why,
        ))
    }
}

impl ReadAt for RemoteObject {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let (start, bytes) = &mut *self.window.lock();
        let end = *start + bytes.len() as u64;
        if !(*start..end).contains(&position) {
            let ahead = if position == end { 2 * bytes.len() } else { 0 };
            let length = ahead.max(buffer.len()).clamp(FIRST_WINDOW, MAX_WINDOW) as u64;
            (*start, *bytes) = (
                position,
                self.fetch(position..self.size.min(position + length))?,
            );
        }
        (&bytes[..]).read_at(position - *start, buffer)
    }
}
