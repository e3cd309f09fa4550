//! Wire messages for replica placement: counting replicas, handing off a surplus replica, and
//! exchanging the cluster map (the layout).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{BodyError, MAX_MEMBERS, Rules, at_most};
use crate::model::horizon::Horizon;
use crate::model::ids::ContentHash;
use crate::model::layout::code::{Piece, Shard};
use crate::model::layout::retention::Names;
use crate::model::layout::{Layout, MAX_ZONE, SuspectCause};

/// Most blocks in one question.
pub const MAX_COUNTED: usize = 256;
/// Most shards of one block that a node reports. It has several only while the code or the replicas
/// change.
pub const MAX_REPORTED_SHARDS: usize = 32;

/// In a request, blocks that the receiver may keep. In an answer, those that it does keep.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keeps {
    /// The blocks.
    pub hashes: BTreeSet<ContentHash>,
    /// In an answer, the shards that the sender keeps of the blocks in the request.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shards: BTreeMap<ContentHash, BTreeSet<Shard>>,
    /// In an answer, the blocks of the request that the sender has only in its cache.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cached: BTreeSet<ContentHash>,
    /// In an answer, the blocks of the request of which the sender has a suspect piece.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub suspects: BTreeMap<ContentHash, SuspectCause>,
}

impl Keeps {
    /// Adds a piece of a block to an answer. Ignores shards beyond [`MAX_REPORTED_SHARDS`].
    pub fn insert(&mut self, hash: ContentHash, piece: Piece) {
        match piece {
            Piece::Whole => {
                self.hashes.insert(hash);
            }
            Piece::Shard(shard) => {
                let shards = self.shards.entry(hash).or_default();
                if shards.len() < MAX_REPORTED_SHARDS {
                    shards.insert(shard);
                }
            }
        }
    }

    /// Returns the pieces of a block that an answer reports: the whole copy, if any, and the
    /// shards.
    pub fn pieces(&self, hash: ContentHash) -> impl Iterator<Item = Piece> {
        let whole = self.hashes.contains(&hash).then_some(Piece::Whole);
        let shards = self.shards.get(&hash).into_iter().flatten();
        whole.into_iter().chain(shards.copied().map(Piece::Shard))
    }
}

/// The sender wants to hand off its copies, and asks whether it can rely on the receiver's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoffRequest {
    /// The blocks, with their names at the sender.
    pub copies: BTreeMap<ContentHash, Names>,
}

impl Rules for Keeps {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        let longest_list = self
            .hashes
            .len()
            .max(self.shards.len())
            .max(self.cached.len())
            .max(self.suspects.len());
        at_most(longest_list, MAX_COUNTED)?;
        for shards in self.shards.values() {
            at_most(shards.len(), MAX_REPORTED_SHARDS)?;
        }
        Ok(())
    }
}

impl Rules for HandoffRequest {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        at_most(self.copies.len(), MAX_COUNTED)
    }
}

impl Rules for Layout {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        at_most(self.offers.len(), MAX_MEMBERS)?;
        horizon.counts(self.offers.values().map(|offer| offer.serial))?;
        horizon.counts(self.settings.map(|settings| settings.serial))?;
        for offer in self.offers.values() {
            if let Some(zone) = &offer.zone {
                at_most(zone.len(), MAX_ZONE)?;
            }
        }
        Ok(())
    }
}
