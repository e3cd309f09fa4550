//! Types that describe a write: the change to a blob, an optional precondition such as `If-Match`, and the outcome of a
//! conditional write.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::model::ids::{BlobId, ContentHash, NodeId, PublicKey};
use crate::model::stamp::Stamp;
use crate::model::version::{Payload, VersionId};

/// How the origin of a history begins.
const HISTORY: [u8; 4] = [0xff; 4];

/// What a write does to a blob.
#[derive(Debug, Clone)]
pub enum Change {
    /// Store these bytes. They are durable, or on their way to disk ahead of the record.
    Put(Payload),
    /// Delete the blob.
    Delete,
    /// Write the content of that live version again, over all others.
    Restore(VersionId),
}

/// What a blob's winner must be for a write to go ahead.
#[derive(Clone)]
pub struct Condition {
    holds: Arc<dyn Fn(Option<ContentHash>) -> bool + Send + Sync>,
    /// The client's name for the request, the same in all its attempts.
    pub name: Option<String>,
}

/// What a node keeps a decision about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    /// The origin of the history that decided.
    pub history: NodeId,
    /// The blob.
    pub blob: BlobId,
    /// A request; `None` stands for the blob's last success.
    pub request: Option<ContentHash>,
}

/// What became of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    /// It became a version.
    Written {
        /// The stamp of that version.
        stamp: Stamp,
        /// Whether it replaced a payload.
        replaced: bool,
    },
    /// Its condition did not hold.
    Refused,
}

impl Condition {
    /// `holds` judges the winner's payload, which is `None` if the blob is unknown or deleted. It must be pure.
    pub fn new(holds: impl Fn(Option<ContentHash>) -> bool + Send + Sync + 'static) -> Self {
        Self { holds: Arc::new(holds), name: None }
    }

    /// Whether a winner with that payload meets it.
    pub fn holds(&self, winner: Option<ContentHash>) -> bool {
        (self.holds)(winner)
    }

    /// The hash of its name and of the change. So a name that comes again with other bytes is another request.
    pub fn request(&self, change: &Change) -> Option<ContentHash> {
        let name = self.name.as_ref()?;
        let request = match change {
            Change::Put(payload) => format!("put {} {name}", payload.hash),
            Change::Delete => format!("delete {name}"),
            Change::Restore(version) => format!("restore {version} {name}"),
        };
        Some(ContentHash::of(request.as_bytes()))
    }
}

impl fmt::Debug for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Condition").field("name", &self.name).finish_non_exhaustive()
    }
}

impl NodeId {
    /// The origin of the versions that a history decides: a UUID of version 4, so that no key can have it. It changes
    /// when the network is closed, because newcomers could not check the unsigned messages from before.
    pub fn of_history(history: Uuid, network: Option<PublicKey>) -> Self {
        let hash = ContentHash::of(&[&history.as_bytes()[..], &network.map_or([0; 32], |key| key.0)].concat());
        let mut bytes = hash.tag();
        bytes[..HISTORY.len()].copy_from_slice(&HISTORY);
        Self(uuid::Builder::from_random_bytes(bytes).into_uuid())
    }

    /// Whether it stands for a history, and not for a node.
    pub fn is_history(self) -> bool {
        self.0.as_bytes().starts_with(&HISTORY) && self.0.get_version_num() == 4
    }
}
