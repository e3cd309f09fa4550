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
    window: Mutex<Window>,
}

/// The bytes that the last request has fetched.
#[derive(Default)]
struct Window {
    /// Their offset in the object.
    start: u64,
    bytes: Bytes,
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

    /// Requests a range of the object. Fails with [`io::ErrorKind::InvalidData`] only if the remote
    /// tier says that the object is gone or has another length.
    fn fetch(&self, range: Range<u64>) -> io::Result<Bytes> {
        let remote = self.link.usable(self.me).map_err(io::Error::other)?;
        let name = self.name.to_string();
        let why = match remote.read(&name, range.clone()) {
            Ok(bytes) if bytes.len() as u64 == range.end - range.start => return Ok(bytes),
            Ok(_) => "the object store returned the wrong number of bytes".to_owned(),
            Err(error) => error.to_string(),
        };

        // A missing bucket or a confused proxy says "not found" too, but then it says so of every
        // object, including the marker that names this node. So the object counts as lost only if
        // it seems so both before and after the marker was read successfully.
        let seems_lost = || remote.size(&name).is_ok_and(|size| size != Some(self.size));
        if seems_lost() && self.link.check_marker(self.me).is_ok() && seems_lost() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Err(io::Error::other(why))
    }
}

impl ReadAt for RemoteObject {
    /// Reads from the window, after fetching a new one if `position` is outside it.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut window = self.window.lock();
        let end = window.start + window.bytes.len() as u64;
        if !(window.start..end).contains(&position) {
            // The window doubles for as long as the reads are sequential.
            let read_ahead = if position == end {
                2 * window.bytes.len()
            } else {
                0
            };
            let length = read_ahead.max(buffer.len()).clamp(FIRST_WINDOW, MAX_WINDOW) as u64;
            let bytes = self.fetch(position..self.size.min(position + length))?;
            *window = Window {
                start: position,
                bytes,
            };
        }
        let bytes: &[u8] = &window.bytes;
        bytes.read_at(position - window.start, buffer)
    }
}
