//! How a replica gets its shard of a block, and checks it. The node's runtime and the simulator
//! both follow these steps.
//!
//! 1. The hashes of all shards of a code count once two nodes (*witnesses*) have computed the same
//!    ones from the block. Each shard is stored with them, so later replicas need no witnesses.
//! 2. A shard is kept only if it has its hash. So one faulty encoder cannot destroy redundancy
//!    unnoticed.
//! 3. The sources are tried from the cheapest on: a node that has the shard, a node that has the
//!    block, and other shards. A witness has the block afterwards, so a replica with a faulty
//!    encoder still gets its shard.

use std::collections::{BTreeMap, VecDeque};

use crate::model::ids::{ContentHash, NodeId};
use crate::model::layout::code::{Piece, Shard};
use crate::model::layout::holdings::Holdings;
use crate::planted::{Bug, is_planted};
use crate::wire::Inventory;

/// Most witnesses that are asked, because each may have to fetch the block.
const MAX_WITNESSES: usize = 5;

/// The state of one attempt to get a shard.
#[derive(Debug)]
pub struct Recipe {
    shard: Shard,
    holdings: Holdings,
    witnesses: VecDeque<NodeId>,
    /// What the witnesses have computed so far.
    statements: BTreeMap<NodeId, Vec<ContentHash>>,
    agreed: Option<Vec<ContentHash>>,
    sources: VecDeque<ShardSource>,
}

/// Where the bytes of a shard come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardSource {
    /// That node has the shard.
    Copy(NodeId),
    /// That node, which may be this one, computes it from its whole copy.
    Whole(NodeId),
    /// This node computes it from other shards.
    OtherShards,
}

/// What to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecipeStep {
    /// Ask that node for the hashes, and report them with [`Recipe::on_hashes`].
    Ask(NodeId),
    /// Get the bytes, and keep them if they have their hash among these. The recipe ends then.
    Fetch(ShardSource, Vec<ContentHash>),
}

impl Recipe {
    /// A recipe for the node `me`, from its own inventory and those of others. All replicas should
    /// list the others in the same order, so that they share their witnesses.
    pub fn new(me: NodeId, shard: Shard, inventories: &[(NodeId, Inventory)]) -> Self {
        let holdings = Holdings(
            inventories
                .iter()
                .flat_map(|(node, has)| has.pieces().map(|piece| (*node, piece)))
                .collect(),
        );
        let nodes = || inventories.iter().map(|(node, _)| *node);
        let (mut wholes, others): (Vec<_>, Vec<_>) =
            nodes().partition(|node| holdings.has(*node, Piece::Whole));
        let others = others
            .into_iter()
            .filter(|node| *node != me && holdings.copies() > 0);
        let witnesses = wholes
            .iter()
            .copied()
            .chain(others)
            .take(MAX_WITNESSES)
            .collect();

        // The replicas of a new block spread over its holders.
        let turn = shard.index().checked_rem(wholes.len()).unwrap_or(0);
        wholes.rotate_left(turn);
        wholes.sort_by_key(|node| *node != me);
        let copies = nodes()
            .filter(|node| holdings.has(*node, Piece::Shard(shard)))
            .map(ShardSource::Copy);
        let rebuild = holdings.readable_code().map(|_| ShardSource::OtherShards);
        let sources = copies
            .chain(wholes.into_iter().map(ShardSource::Whole))
            .chain(rebuild)
            .collect();

        let mut stored = inventories.iter().flat_map(|(_, has)| &has.shards);
        let agreed = stored.find(|(other, hashes)| {
            other.code() == shard.code() && hashes.len() == shard.code().width()
        });
        Self {
            shard,
            holdings,
            witnesses,
            statements: BTreeMap::new(),
            agreed: agreed.map(|(_, hashes)| hashes.clone()),
            sources,
        }
    }

    /// The next step; `None` if this attempt has failed.
    pub fn next_step(&mut self) -> Option<RecipeStep> {
        let fetch = self
            .agreed
            .clone()
            .and_then(|hashes| Some(RecipeStep::Fetch(self.sources.pop_front()?, hashes)));
        fetch.or_else(|| self.witnesses.pop_front().map(RecipeStep::Ask))
    }

    /// A witness has computed the hashes.
    pub fn on_hashes(&mut self, witness: NodeId, hashes: Vec<ContentHash>) {
        if hashes.len() != self.shard.code().width() {
            return;
        }
        if self.holdings.0.insert((witness, Piece::Whole)) || self.sources.is_empty() {
            self.sources.push_front(ShardSource::Whole(witness));
        }
        if self
            .statements
            .iter()
            .any(|(other, theirs)| *other != witness && *theirs == hashes)
            || is_planted(Bug::ShardUnchecked)
        {
            self.agreed = Some(hashes);
        } else {
            self.statements.insert(witness, hashes);
        }
    }
}
