//! Suspects: copies and shards that have failed a read or a check, or whose disk is offline
//! (proposal 0073).
//!
//! 1. A suspect stays where it is. It does not count as here, so the network repairs its block as
//!    if it were gone.
//! 2. It counts again when all its bytes match its hash.
//! 3. Its bytes go only when verified ones have taken their place, or when nothing refers to them
//!    any more. A surplus suspect is therefore repaired first, and then handed off like any other
//!    piece.
//! 4. Its good bytes stay readable, and can be combined with those of other pieces.
//!
//! | module | subject |
//! |---|---|
//! | [`unverified`] | reading what a piece has of a stripe, right or wrong |
//! | [`combining`] | making a verified stripe out of several such reads |
//! | [`repair`] | checking a suspect again, and replacing or overwriting it |

mod combining;
mod repair;
#[cfg(test)]
mod tests;
pub(crate) mod unverified;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use gossip_cdn_protocol::model::layout::SuspectCause;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::{ContentHash, StoreError};
use redb::Error;

pub use self::repair::Suspect;
use crate::blocks::damage::SuspectRow;
use crate::view::View;
use crate::{Shared, Store, reading, tables};

impl View {
    pub(crate) fn suspect(&self, hash: ContentHash) -> Result<Option<SuspectRow>, Error> {
        self.get(tables::SUSPECTS, &hash.0)?
            .map(|row| tables::from_json(row.value()))
            .transpose()
    }

    /// Lists the pieces that this node may have of a block, each with the hash under which it would
    /// be stored.
    pub(crate) fn possible_pieces(
        &self,
        block: ContentHash,
    ) -> Result<BTreeMap<Piece, ContentHash>, Error> {
        let mut pieces = BTreeMap::from([(Piece::Whole, block)]);
        for (shard, file) in self.listed_shards(block)? {
            pieces.insert(Piece::Shard(shard), file);
        }
        Ok(pieces)
    }
}

impl Shared {
    /// Lists the suspect pieces of a block, each with its gravest cause. Includes the reports that
    /// the writer has yet to commit.
    pub(crate) fn suspect_pieces(
        &self,
        block: ContentHash,
    ) -> Result<BTreeMap<Piece, SuspectCause>, Error> {
        let mut suspects = BTreeMap::new();
        // A note is cleared only after its commit. So this reads the notes first, and the rows
        // afterwards.
        if !self.damages.has_notes() && self.usage.lock().suspects == 0 {
            return Ok(suspects);
        }
        for (piece, hash) in self.view()?.possible_pieces(block)? {
            let noted = self.damages.cause(hash);
            let committed = self.view()?.suspect(hash)?.map(|suspect| suspect.cause);
            // `None` is less than any cause.
            if let Some(cause) = noted.max(committed) {
                suspects.insert(piece, cause);
            }
        }
        Ok(suspects)
    }
}

impl Store {
    /// Lists at most `limit` suspects in the order of their hashes, beginning after the hash
    /// `after`.
    pub fn suspects_after(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<Suspect>, StoreError> {
        let start = after
            .as_ref()
            .map_or(Bound::Unbounded, |hash| Bound::Excluded(&hash.0));
        reading(|| {
            let view = self.shared.view()?;
            let mut suspects = Vec::new();
            for entry in view
                .range(tables::SUSPECTS, (start, Bound::Unbounded))?
                .take(limit)
            {
                let (hash, row) = entry?;
                let row = tables::from_json(row.value())?;
                suspects.push(Suspect {
                    shared: Arc::clone(&self.shared),
                    hash: ContentHash(*hash.value()),
                    row,
                });
            }
            Ok(suspects)
        })
    }
}
