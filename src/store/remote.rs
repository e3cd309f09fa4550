//! The remote tier (tiered storage): block files are offloaded to an object store, and the local
//! disk is their cache.
//!
//! ```text
//!  unsent ──upload──> offloaded, with a spare local file ──eviction──> only in the remote tier
//!                                                        <──recall, after a client reads it──
//! ```
//!
//! 1. A local file is evicted only after its upload to the object store has succeeded and a commit
//!    has recorded the success.
//! 2. An object's name is the block's hash plus a serial number. A block that is deleted and
//!    stored again gets a new name, so a delayed delete cannot remove the new copy.
//! 3. Bytes from the remote tier are verified on every read. Merkle trees and small blocks stay
//!    on the local disk.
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
use gossip_cdn_protocol::{ContentHash, NodeId};
pub use offloader::Offloader;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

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

/// A prefix in an object store. All calls block, on the blocking pool of a runtime.
pub trait RemoteTier: Send + Sync {
    /// The length of an object; `None` if there is none.
    fn size(&self, name: &str) -> io::Result<Option<u64>>;
    /// Reads a range of an object.
    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes>;
    /// Writes an object whole or not at all. `source` gives its bytes.
    fn write(
        &self,
        name: &str,
        size: u64,
        source: &dyn Fn(Range<u64>) -> io::Result<Bytes>,
    ) -> io::Result<()>;
    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> io::Result<()>;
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
    /// Those of them that are on the disk too.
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
    /// The file is durable again, and pinned.
    Recalled(ObjectName),
    Deleted(ObjectName),
}

/// A remote tier, and what the node remembers about it. None of it is on disk.
pub(crate) struct RemoteLink {
    objects: Arc<dyn RemoteTier>,
    /// The node that the marker named at the last look.
    marked: Mutex<Result<NodeId, RemoteTierError>>,
    /// Why the offloader's last round of sending and deleting failed.
    stuck: Mutex<Option<RemoteTierError>>,
    /// The sizes of objects that clients have read, at most [`MAX_RECALLS`].
    recalls: Mutex<BTreeMap<ObjectName, u64>>,
}

impl RemoteLink {
    /// Whether the marker was gone or another node's at the last answer. A spare file may be the
    /// only copy then.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(
            *self.marked.lock(),
            Err(RemoteTierError::Unmarked | RemoteTierError::Foreign(..))
        )
    }

    /// Reads the marker, and remembers the result. Blocks.
    fn look(&self, me: NodeId) -> Result<(), RemoteTierError> {
        let read = || {
            let size = self
                .objects
                .size(MARKER)?
                .ok_or(RemoteTierError::Unmarked)?;
            let text = self.objects.read(MARKER, 0..size.min(MAX_MARKER))?;
            let named = text.trim_ascii().escape_ascii().to_string();
            if named == me.to_string() {
                Ok(me)
            } else {
                Err(RemoteTierError::Foreign(named, me))
            }
        };
        let found = read();
        if !(self.is_lost() && matches!(found, Err(RemoteTierError::Failed(_)))) {
            self.marked.lock().clone_from(&found);
        }
        found.map(drop)
    }

    /// The remote tier, if the last look allows its use. So readers fail at once while it is away,
    /// and hold no threads.
    fn usable(&self, me: NodeId) -> Result<&dyn RemoteTier, RemoteTierError> {
        let named = self.marked.lock().clone()?;
        if named == me {
            Ok(&*self.objects)
        } else {
            Err(RemoteTierError::Foreign(named.to_string(), me))
        }
    }

    /// Checks the marker at a start. Only a folder that is new to remote tiers writes one, or needs
    /// an answer. Blocks.
    fn claim(&self, me: NodeId, is_new: bool) -> Result<(), RemoteTierError> {
        match self.look(me) {
            Err(RemoteTierError::Unmarked) if is_new => {
                let id = Bytes::from(me.to_string());
                self.objects
                    .write(MARKER, id.len() as u64, &|_| Ok(id.clone()))?;
                self.look(me)
            }
            Err(RemoteTierError::Failed(_)) if !is_new => Ok(()),
            looked => looked,
        }
    }
}

impl Store {
    /// Gives the store its remote tier, before anything reads blocks. The folder needs this
    /// remote tier from then on.
    pub async fn attach(&self, objects: Arc<dyn RemoteTier>) -> Result<Offloader, RemoteTierError> {
        let marked = Mutex::new(Err(RemoteTierError::Failed(
            "the connection to the object store has not been checked yet".into(),
        )));
        let link = Arc::new(RemoteLink {
            objects,
            marked,
            stuck: Mutex::default(),
            recalls: Mutex::default(),
        });
        let claiming = Arc::clone(&link);
        let me = self.identity().id;
        let is_new = self.usage().remote.is_none();
        spawn_blocking(move || claiming.claim(me, is_new))
            .await
            .map_err(io::Error::other)??;
        // Random serials keep the new objects of a copied folder apart from those of its original.
        let random = blake3::derive_key(
            "gossip-cdn 2026 serials of the vault",
            &self.shared.options.fresh_key,
        );
        self.change_remote(RemoteChange::Attach(u64::from_be_bytes(
            crate::tables::halves::<8, 24>(&random).0,
        )))
        .await?;
        Ok(Offloader {
            store: self.clone(),
            link: Arc::clone(self.shared.remote.get_or_init(|| link)),
        })
    }

    /// What is wrong with the remote tier at the moment.
    pub fn remote_error(&self) -> Option<RemoteTierError> {
        let link = self.shared.remote.get()?;
        link.usable(self.identity().id)
            .err()
            .or_else(|| link.stuck.lock().clone())
    }

    /// Whether that many bytes will fit on the disk once a working remote tier has received the
    /// blocks that wait.
    pub fn expects_room_for(&self, bytes: u64) -> bool {
        self.offloading()
            .is_some_and(|unsent| unsent > bytes || self.room_for(bytes - unsent).unwrap_or(false))
    }

    /// The bytes that the remote tier is about to take; `None` if there is no such tier, or it does
    /// not work.
    pub(crate) fn offloading(&self) -> Option<u64> {
        let RemoteUsage { unsent_bytes, .. } = self.shared.usage.lock().remote?;
        self.remote_error().is_none().then_some(unsent_bytes)
    }

    async fn change_remote(&self, change: RemoteChange) -> io::Result<()> {
        self.shared
            .queue
            .ask(|reply| Request::RemoteTier(change, reply))
            .await
            .map_err(io::Error::other)
    }
}
