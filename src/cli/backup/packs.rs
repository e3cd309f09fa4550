//! The format of a backup at another S3 server (proposals 0067 and 0083).
//!
//! ```text
//! PREFIX/generations/     one signed file for each generation
//! PREFIX/data/<hash>.bin  the objects: plain lists, and indexes and packs as files of age
//! PREFIX/locks/           the locks of the runs that are under way
//! PREFIX/state-NODE.age   the packs of a node's last run, encrypted for it; only saves uploads
//! ```
//!
//! The objects of a pack have frames as the node has sent them.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_model::ContentHash;
use serde::{Deserialize, Serialize};

/// Pieces that are stored together: many small ones in one object, or a large one in many.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Pack {
    /// The hashes of the objects, in their order.
    pub(super) objects: Vec<ContentHash>,
    /// The size of each piece that is still needed.
    pub(super) pieces: BTreeMap<ContentHash, u64>,
    /// The last piece, which is the only one that can reach beyond the first object.
    pub(super) last_piece: Option<ContentHash>,
    /// The size of all pieces that were written into it.
    pub(super) bytes: u64,
}

impl Pack {
    /// Returns the objects to download for the `wanted` pieces: none if the pack has no such piece,
    /// all if its last piece is wanted, and otherwise only the first, which holds all other pieces.
    pub(super) fn objects_for(&self, wanted: &BTreeSet<ContentHash>) -> &[ContentHash] {
        if !self.pieces.keys().any(|hash| wanted.contains(hash)) {
            &[]
        } else if self.last_piece.is_some_and(|hash| wanted.contains(&hash)) {
            &self.objects
        } else {
            self.objects.get(..1).unwrap_or_default()
        }
    }

    /// Returns whether more than half of the pack's bytes belong to pieces that are no longer
    /// needed.
    pub(super) fn is_mostly_obsolete(&self) -> bool {
        let needed_bytes: u64 = self.pieces.values().sum();
        2 * needed_bytes < self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_piece_is_read_without_the_large_one_that_follows_it() {
        let [small, large, other, object] = [1, 2, 3, 4].map(|byte| ContentHash([byte; 32]));
        let pack = Pack {
            objects: vec![object; 4],
            pieces: [(small, 1 << 20), (large, 16 << 20)].into(),
            last_piece: Some(large),
            bytes: 17 << 20,
        };
        let count = |piece| pack.objects_for(&[piece].into()).len();
        assert_eq!([small, large, other].map(count), [1, 4, 0]);
    }
}
