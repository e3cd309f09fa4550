//! The calls about a node's trash, which the runtime answers without the core. Each concerns only
//! the files of the caller's owner.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::model::ids::ContentHash;
use crate::model::layout::code::Piece;
use crate::model::time::WallTime;
use crate::model::trash::{EntryName, TrashEntry, TrashHold, TrashPath};

/// A call to `/gossip/trash`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrashRequest {
    /// Lists entries in the order of their names. Only a node of the same owner answers this.
    List {
        /// Their files.
        path: TrashPath,
        /// The least name.
        from: Option<EntryName>,
    },
    /// Asks which pieces the node has of these blocks: at most [`super::MAX_COUNTED`].
    Pieces(Vec<ContentHash>),
    /// Begins or renews the hold with that id.
    Hold(Uuid, TrashHold),
    /// Ends the hold with that id.
    Release(Uuid),
    /// Makes the node act on the emptyings in its records.
    ApplyEmptyings,
}

/// The answer to a [`TrashRequest`]. The fields that the call does not ask for are empty.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TrashAnswer {
    /// The first entries.
    pub entries: Vec<TrashEntry>,
    /// The name with which the list continues, unless it is complete.
    pub next: Option<EntryName>,
    /// With a list: the latest time of an entry of that owner that has had to leave early.
    pub pushed_out: Option<WallTime>,
    /// The pieces of each block, in the order of the request.
    pub pieces: Vec<Vec<Piece>>,
}
