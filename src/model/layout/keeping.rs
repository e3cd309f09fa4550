//! Retention rules for payloads (file contents): which local copies the store must keep, and which it may evict.
//!
//! A copy is either **kept** (a replica that counts towards the replication factor) or **cache**. A store must follow
//! these rules:
//!
//! 1. The store may evict a cached copy at any time, unless a write in progress has pinned it. The store removes a kept
//!    copy only when nothing references the payload any more.
//! 2. An uploaded payload is kept. A cached copy becomes kept when a new version or the pin of an undecided write
//!    references it, in the same commit that stores the reference.
//! 3. Only [`KeepingChange::HandOff`] turns a kept copy into cache.

use serde::{Deserialize, Serialize};

use crate::ids::ContentHash;
use crate::item::{RecordKey, StateHash};

/// A copy that is here durably.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalCopy {
    /// Its length in bytes.
    pub size: u64,
    /// Whether it is kept. If not, it is cache.
    pub is_kept: bool,
}

/// A hash of all records in which a live version names one payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names(ContentHash);

impl Names {
    /// Adds a record to those `before`. Records come in the order of their keys.
    pub fn and(before: Option<Self>, key: RecordKey, state: StateHash) -> Self {
        let mut hasher = blake3::Hasher::new_keyed(&before.map_or([0; 32], |names| names.0.0));
        Self(ContentHash(hasher.update(key.blob.0.as_bytes()).update(&state.0.to_be_bytes()).finalize().into()))
    }
}

/// A change of what a node keeps of one payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepingChange {
    /// The copy is kept, if it is still here.
    Keep,
    /// The copy becomes cache, unless a write pins it, an undecided write names it, or its names are no
    /// longer these.
    HandOff(Names),
    /// Other nodes keep the payload, so it will not come. Its damage is forgotten, and the bytes of the versions that
    /// it covers go.
    Waive,
}

/// The space of a store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes that the node gives to payloads.
    pub given: u64,
    /// Bytes that it can still keep. Cache counts as room.
    pub room: u64,
    /// Whether any copy is cache.
    pub has_cache: bool,
}
