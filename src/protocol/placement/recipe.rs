//! How a replica gets its shard of a block, and checks it. The node's runtime and the simulator
//! both follow these steps.
//!
//! 1. The hashes of all shards of a code count once two nodes (*witnesses*) have computed the same
//!    ones from the block. Each shard is stored with them, so later replicas need no witnesses.
//! 2. A shard is kept only if it matches its hash. So one faulty encoder cannot destroy redundancy
//!    unnoticed.
//! 3. The sources are tried from the cheapest on: a node that has the shard, a node that has the
//!    block, and other shards. A witness has the block afterwards, so a replica with a faulty
//!    encoder still gets its shard.
//! 4. Shards that were pushed during an upload have only the uploading node as their witness. They
//!    may be copied. A lost one may be computed by any other node, which is its second witness.

use std::collections::{BTreeMap, VecDeque};

use crate::model::ids::{ContentHash, NodeId};
use crate::model::layout::code::{Code, Piece, Shard};
use crate::model::layout::holdings::Holdings;
use crate::planted::{Bug, is_planted};
use crate::wire::{Inventory, ShardHashes};

/// Most witnesses that are asked, because each may have to fetch the block.
const MAX_WITNESSES: usize = 5;

/// The state of one attempt to get a shard.
#[derive(Debug)]
pub struct Recipe {
    me: NodeId,
    shard: Shard,
    holdings: Holdings,
    /// The witnesses that were not asked yet.
    witnesses: VecDeque<NodeId>,
    /// The hashes that each witness has computed, while no other witness confirms them.
    unconfirmed: BTreeMap<NodeId, Vec<ContentHash>>,
    /// The hashes that the shard is checked against, once there are any.
    agreed: Option<ShardHashes>,
    /// The sources that were not tried yet, the cheapest first.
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
    /// Get the shard from that source, and check it against its entry in these hashes. If it
    /// matches, keep it; the recipe has then succeeded.
    Fetch(ShardSource, ShardHashes),
}

impl Recipe {
    /// Plans how the node `me` gets `shard`, from its own inventory and those of other nodes. All
    /// replicas should list the other nodes in the same order, so that they share their witnesses.
    pub fn new(me: NodeId, shard: Shard, inventories: &[(NodeId, Inventory)]) -> Self {
        let mut holdings = Holdings::default();
        for (node, inventory) in inventories {
            holdings
                .0
                .extend(inventory.pieces().map(|piece| (*node, piece)));
        }
        let nodes: Vec<NodeId> = inventories.iter().map(|(node, _)| *node).collect();
        let stored = stored_hashes(shard.code(), inventories);
        let mut unconfirmed = BTreeMap::new();
        if let Some(stored) = &stored
            && let Some(witness) = stored.only_witness
        {
            unconfirmed.insert(witness, stored.hashes.clone());
        }
        Self {
            me,
            shard,
            witnesses: choose_witnesses(me, &nodes, &holdings),
            unconfirmed,
            agreed: stored,
            sources: rank_sources(me, shard, &nodes, &holdings),
            holdings,
        }
    }

    /// Returns the next step towards the shard: a fetch from the next source if the shards' hashes
    /// are agreed, or else a question to the next node that can compute them (a witness). Returns
    /// `None` if no step is left, so that this attempt has failed.
    pub fn next_step(&mut self) -> Option<RecipeStep> {
        if let Some(hashes) = &self.agreed
            && let Some(index) = self.first_independent_source(hashes.only_witness)
            && let Some(source) = self.sources.remove(index)
        {
            return Some(RecipeStep::Fetch(source, hashes.clone()));
        }
        self.witnesses.pop_front().map(RecipeStep::Ask)
    }

    /// Returns the position of the cheapest source that does not have the node `only_witness`
    /// compute the shard. That node has computed the hashes, so it cannot confirm them.
    fn first_independent_source(&self, only_witness: Option<NodeId>) -> Option<usize> {
        self.sources.iter().position(|source| match *source {
            ShardSource::Copy(_) => true,
            ShardSource::Whole(node) => only_witness != Some(node),
            ShardSource::OtherShards => only_witness != Some(self.me),
        })
    }

    /// Records the hashes of all shards, as a witness has computed them.
    ///
    /// A witness is a node that has read the whole block. The hashes count as agreed once two
    /// different witnesses have reported the same ones.
    pub fn on_hashes(&mut self, witness: NodeId, hashes: Vec<ContentHash>) {
        if hashes.len() != self.shard.code().width() {
            return;
        }

        // The witness has the whole block now, so it can also provide the shard.
        let is_new_holder = self.holdings.0.insert((witness, Piece::Whole));
        if is_new_holder || self.sources.is_empty() {
            self.sources.push_front(ShardSource::Whole(witness));
        }

        let is_confirmed = self
            .unconfirmed
            .iter()
            .any(|(other, their_hashes)| *other != witness && *their_hashes == hashes);
        if is_confirmed || is_planted(Bug::ShardUnchecked) {
            self.agreed = Some(ShardHashes::confirmed(hashes));
        } else {
            self.unconfirmed.insert(witness, hashes);
        }
    }
}

/// Returns the nodes to ask for the hashes of the shards. Those that have the whole block come
/// first, because the others have to fetch it.
fn choose_witnesses(me: NodeId, nodes: &[NodeId], holdings: &Holdings) -> VecDeque<NodeId> {
    let (mut witnesses, others): (Vec<NodeId>, Vec<NodeId>) = nodes
        .iter()
        .partition(|node| holdings.has(**node, Piece::Whole));
    let is_readable = holdings.copies() > 0;
    if is_readable {
        witnesses.extend(others.into_iter().filter(|node| *node != me));
    }
    witnesses.truncate(MAX_WITNESSES);
    witnesses.into()
}

/// Returns the sources from which `me` can get `shard`, the cheapest first.
fn rank_sources(
    me: NodeId,
    shard: Shard,
    nodes: &[NodeId],
    holdings: &Holdings,
) -> VecDeque<ShardSource> {
    let mut sources = VecDeque::new();
    let mut whole_holders = Vec::new();
    for &node in nodes {
        if holdings.has(node, Piece::Shard(shard)) {
            sources.push_back(ShardSource::Copy(node));
        }
        if holdings.has(node, Piece::Whole) {
            whole_holders.push(node);
        }
    }

    // Each replica begins with a different holder, which spreads the load of a new block. A copy
    // on this node is still the cheapest.
    let first = shard.index().checked_rem(whole_holders.len()).unwrap_or(0);
    whole_holders.rotate_left(first);
    whole_holders.sort_by_key(|node| *node != me);
    sources.extend(whole_holders.into_iter().map(ShardSource::Whole));

    if holdings.readable_code().is_some() {
        sources.push_back(ShardSource::OtherShards);
    }
    sources
}

/// Returns the hashes of all shards of `code`, if some node has stored them with its own shard.
/// Prefers those that two witnesses have confirmed.
fn stored_hashes(code: Code, inventories: &[(NodeId, Inventory)]) -> Option<ShardHashes> {
    inventories
        .iter()
        .flat_map(|(_, inventory)| &inventory.shards)
        .filter(|(shard, stored)| shard.code() == code && stored.hashes.len() == code.width())
        .map(|(_, stored)| stored.clone())
        // `false` sorts first, so confirmed hashes win.
        .min_by_key(|stored| stored.only_witness.is_some())
}
