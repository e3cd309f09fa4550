//! The remote tier (tiered storage): block files are offloaded to an object store, and the local
//! disk is their cache.
//!
//! ```text
//!  unsent ──upload──> offloaded, with a spare local file ──eviction──> only in the remote tier
//!                                                        <──recall, after a client's read──
//! ```
//!
//! 1. A local file is evicted only after its upload to the object store has succeeded and a commit
//!    has recorded the success.
//! 2. An object's name is the block's hash plus a serial number. A block that is deleted and
//!    stored again gets a new name, so a delayed delete cannot remove the new copy.
//! 3. An object is a copy of a block's file, with its Merkle tree. Its bytes are verified on every
//!    read. Small blocks stay on the local disk.
//! 4. Each node needs its own prefix in the object store. A marker object under the prefix holds
//!    the id of the node that owns it, and no other node will use the prefix. An outage of the
//!    object store does not count as data loss.
//!
//! The protocol core is unaware of the remote tier: it sees an offloaded block as an ordinary
//! local copy. `writer/commit/offloading.rs` updates the tables.

pub(crate) mod object;
mod offloader;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use gossip_cdn_protocol::{ContentHash, NodeId};
pub use offloader::Offloader;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::Store;
use crate::writer::queue::Request;

/// The object that holds the id of the node.
const MARKER: &str = "node";
/// Most bytes of the marker that are read.
const MAX_MARKER: u64 = 64;
/// Most blocks that wait to come back to the disk.
const MAX_RECALLS: usize = 64;
/// The space that a node with a remote tier offers, in bytes. It outweighs disks, so the node keeps
/// nearly everything.
pub(crate) const ENDLESS: u64 = 1 << 50;

/// Supplies the bytes of an object that is being written, range by range.
pub type ObjectSource<'a> =
    &'a (dyn Fn(Range<u64>) -> BoxFuture<'static, io::Result<Bytes>> + Sync);

/// A prefix in an object store.
pub trait RemoteTier: Send + Sync {
    /// Returns the length of an object; `None` if there is none.
    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Option<u64>>>;
    /// Reads a range of an object.
    fn read<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>>;
    /// Writes an object whole or not at all. `source` gives its bytes.
    fn write<'a>(
        &'a self,
        name: &'a str,
        size: u64,
        source: ObjectSource<'a>,
    ) -> BoxFuture<'a, io::Result<()>>;
    /// Deletes an object, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>>;
}

/// Why a node cannot use its remote tier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoteTierError {
    /// A request failed.
    #[error("{0}")]
    Failed(String),
    /// The marker names another node.
    #[error(
        "the object store prefix belongs to node {0}; give each node its own prefix with \
         --remote-tier. To take over the prefix from a node that is permanently gone, replace the \
         content of the object `{MARKER}` under it with {1}"
    )]
    Foreign(String, NodeId),
    /// The folder has used a remote tier, and this one has no marker.
    #[error(
        "the object store prefix has no ownership marker (an object named `{MARKER}`); set \
         --remote-tier to the prefix that this node used before"
    )]
    Unmarked,
}

impl From<io::Error> for RemoteTierError {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// What a store has in its remote tier, as of the last commit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteUsage {
    /// Bytes of the blocks in the remote tier.
    pub bytes: u64,
    /// Bytes of those blocks that are on the disk too.
    pub spare_bytes: u64,
    /// Bytes that wait to be sent.
    pub unsent_bytes: u64,
    /// Objects that wait to be deleted.
    pub undeleted: u64,
    /// The serial of the last object that was named.
    pub(crate) serial: u64,
    /// Blocks from this hash on may be older than the remote tier, and not queued yet.
    pub(crate) unseen: Option<ContentHash>,
}

/// The name of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObjectName {
    pub(crate) hash: ContentHash,
    pub(crate) serial: u64,
}

impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{:016x}", self.hash, self.serial)
    }
}

/// What the offloader tells the writer.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RemoteChange {
    /// The folder has a remote tier from now on. Serials continue after this random number.
    Attach(u64),
    /// Queue the next blocks that are older than the remote tier.
    Adopt,
    Sent(ObjectName),
    /// The file is durable again, and guarded.
    Recalled(ObjectName),
    Deleted(ObjectName),
}

/// A remote tier, and what the node remembers about it. None of it is on disk.
pub(crate) struct RemoteLink {
    objects: Arc<dyn RemoteTier>,
    /// The node that the marker named at the last check.
    marked: Mutex<Result<NodeId, RemoteTierError>>,
    /// Why the offloader's last round of sending and deleting failed.
    round_error: Mutex<Option<RemoteTierError>>,
    /// The sizes of objects that clients have read, at most [`MAX_RECALLS`].
    recalls: Mutex<BTreeMap<ObjectName, u64>>,
}

impl RemoteLink {
    /// Returns whether the object store has last answered that the marker is gone, or names another
    /// node. The local file of an offloaded block may then be its only copy.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(
            *self.marked.lock(),
            Err(RemoteTierError::Unmarked | RemoteTierError::Foreign(..))
        )
    }

    /// Checks that the marker object names this node, and remembers the result.
    async fn check_marker(&self, me: NodeId) -> Result<(), RemoteTierError> {
        let result = self.read_marker(me).await;
        // Once the marker was found to be gone or to name another node, a request that merely fails
        // does not overwrite that finding.
        let stays_lost = self.is_lost() && matches!(result, Err(RemoteTierError::Failed(_)));
        if !stays_lost {
            *self.marked.lock() = result.clone().map(|()| me);
        }
        result
    }

    /// Reads the marker object, and fails unless it names the node `me`.
    async fn read_marker(&self, me: NodeId) -> Result<(), RemoteTierError> {
        let size = self
            .objects
            .size(MARKER)
            .await?
            .ok_or(RemoteTierError::Unmarked)?;
        let text = self.objects.read(MARKER, 0..size.min(MAX_MARKER)).await?;
        let owner = text.trim_ascii().escape_ascii().to_string();
        if owner != me.to_string() {
            return Err(RemoteTierError::Foreign(owner, me));
        }
        Ok(())
    }

    /// Returns the remote tier if the last check of the marker has succeeded and named `me`. So
    /// during an outage readers fail at once.
    fn usable(&self, me: NodeId) -> Result<&dyn RemoteTier, RemoteTierError> {
        let owner = self.marked.lock().clone()?;
        if owner != me {
            return Err(RemoteTierError::Foreign(owner.to_string(), me));
        }
        Ok(&*self.objects)
    }

    /// Checks the marker object at a start. If the folder has never had a remote tier (`is_new`),
    /// writes a marker where there is none.
    ///
    /// The marker holds the id of the node that owns this prefix of the object store.
    async fn check_or_create_marker(
        &self,
        me: NodeId,
        is_new: bool,
    ) -> Result<(), RemoteTierError> {
        match self.check_marker(me).await {
            Err(RemoteTierError::Unmarked) if is_new => {
                let id = Bytes::from(me.to_string());
                self.objects
                    .write(MARKER, id.len() as u64, &|_| {
                        Box::pin(ready(Ok(id.clone())))
                    })
                    .await?;
                self.check_marker(me).await
            }
            // An outage does not keep a node that has used the tier before from starting.
            Err(RemoteTierError::Failed(_)) if !is_new => Ok(()),
            result => result,
        }
    }
}

impl Store {
    /// Gives the store its remote tier, and returns the task that serves it. Call it before
    /// anything reads blocks. The folder needs this remote tier from then on.
    pub async fn attach(&self, objects: Arc<dyn RemoteTier>) -> Result<Offloader, RemoteTierError> {
        let unchecked = RemoteTierError::Failed(
            "the connection to the object store has not been checked yet".into(),
        );
        let link = Arc::new(RemoteLink {
            objects,
            marked: Mutex::new(Err(unchecked)),
            round_error: Mutex::default(),
            recalls: Mutex::default(),
        });

        let me = self.identity().id;
        let is_new = self.usage().remote.is_none();
        link.check_or_create_marker(me, is_new).await?;

        // Random serials keep the new objects of a copied folder apart from those of its original.
        let random = blake3::derive_key(
            "gossip-cdn 2026 serials of the vault",
            &self.shared.options.fresh_key,
        );
        let (serial, _) = crate::tables::halves::<8, 24>(&random);
        self.change_remote(RemoteChange::Attach(u64::from_be_bytes(serial)))
            .await?;

        let link = Arc::clone(self.shared.remote.get_or_init(|| link));
        Ok(Offloader {
            store: self.clone(),
            link,
        })
    }

    /// Returns what is wrong with the remote tier at the moment, or `None` if it works or there is
    /// none.
    pub fn remote_error(&self) -> Option<RemoteTierError> {
        let link = self.shared.remote.get()?;
        match link.usable(self.identity().id) {
            Ok(_) => link.round_error.lock().clone(),
            Err(error) => Some(error),
        }
    }

    /// Returns whether `bytes` will fit on the disk once the remote tier has received the blocks
    /// that wait for it. Returns false unless there is a remote tier that works.
    pub fn expects_room_for(&self, bytes: u64) -> bool {
        let Some(unsent) = self.offloading() else {
            return false;
        };
        // The local files of the `unsent` bytes can be evicted after their upload.
        unsent > bytes || self.room_for(bytes - unsent).unwrap_or(false)
    }

    /// Returns the bytes that the remote tier is about to take; `None` if there is no such tier, or
    /// it does not work.
    pub(crate) fn offloading(&self) -> Option<u64> {
        let RemoteUsage { unsent_bytes, .. } = self.shared.usage.lock().remote?;
        self.remote_error().is_none().then_some(unsent_bytes)
    }

    /// Has the writer commit a change of the remote tier, and waits for that.
    async fn change_remote(&self, change: RemoteChange) -> io::Result<()> {
        self.shared
            .queue
            .ask(|reply| Request::RemoteTier(change, reply))
            .await
            .map_err(io::Error::other)
    }
}
