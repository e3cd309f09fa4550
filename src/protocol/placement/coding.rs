//! Decides which blocks are erasure-coded, and what a repair round does about one (proposal 0063).
//!
//! 1. Each replica gets the shard that [`Holdings::assign`] gives it. When all have theirs, every
//!    other piece is handed off. That covers uploads that began as whole copies, changes of the
//!    code, and nodes that join or leave.
//! 2. While the replicas are too few or one of them is down, no shard is given up and no change of
//!    the code begins. Lost shards are still rebuilt, and a new block gets one whole copy more than
//!    the code has parity shards.
//! 3. A replica that has just stopped answering may be down. A block with whole copies then waits a
//!    few rounds for its shards, because computing them would only slow the next uploads.

use std::collections::BTreeMap;

use super::handoff::Surplus;
use super::repair::{MAX_REFERENCES, RepairAction};
use super::replica_count::ReplicaCount;
use super::shard_queue::WantedShard;
use super::{Context, Placement};
use crate::calls::{PersistId, Target};
use crate::membership::Membership;
use crate::model::blocks::Block;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::item::{KeyHash, RecordKey};
use crate::model::layout::code::{Code, MIN_CODED, Piece, Shard, allows_coding};
use crate::model::layout::holdings::Holdings;
use crate::model::layout::rendezvous::{Candidate, Ranking};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::store::Store;
use crate::sync::records::Records;

/// Most records that are read to find out whether a block belongs to a release.
const MAX_READ: usize = 16;
/// Most nodes at which a transfer looks for shards.
const MAX_SEARCHED: usize = 64;
/// For how many repair rounds a block with whole copies waits for a silent replica. They take about
/// ten seconds, in which the failure detector decides.
const ROUNDS_FOR_SILENT: u32 = 4;

impl Placement {
    /// Returns the erasure code for a block of that size. The block's records may still forbid it.
    pub(super) fn code_for_size(&self, size: u64) -> Option<Code> {
        self.code
            .filter(|code| self.copies.is_some() && code.applies_to(size))
    }

    /// Whether a block of a new record will probably get shards, so that it needs no further whole
    /// copies.
    pub(crate) fn will_code(&self, key: RecordKey, record: &Record, size: u64) -> bool {
        self.code_for_size(size).is_some() && allows_coding(key.blob, record.payloads())
    }

    /// Notes that a persist replaces the record `before`. If that record kept its large blocks from
    /// being coded, they get another repair round after the persist.
    pub(crate) fn on_record_changed(
        &mut self,
        persist_id: PersistId,
        key: RecordKey,
        before: &Record,
    ) {
        if self.code.is_none() || allows_coding(key.blob, before.payloads()) {
            return;
        }
        let large_blocks = before.blocks().filter(|block| block.size >= MIN_CODED);
        let pending = self.persists.entry(persist_id).or_default();
        pending.changed.extend(large_blocks.map(|block| block.hash));
    }

    /// Returns the erasure code that a block should have. Returns `None` if no code applies to its
    /// size, or if a record that references the block forbids coding.
    pub(super) fn code_of(
        &self,
        records: &Records<impl Store>,
        block: Block,
    ) -> Result<Option<Code>, StoreError> {
        let Some(code) = self.code_for_size(block.size) else {
            return Ok(None);
        };
        let references = records
            .store()
            .referrers(block.hash, KeyHash(0), MAX_REFERENCES)?;
        for (index, key) in references.into_iter().enumerate() {
            // Only the first few records are read. Of the others, only the owner in the GUID
            // counts.
            let record = if index < MAX_READ {
                records.record(key)?
            } else {
                Record::default()
            };
            if !allows_coding(key.blob, record.payloads()) {
                return Ok(None);
            }
        }
        Ok(Some(code))
    }

    /// Returns whether the node `me` should keep a whole copy of a block.
    pub(crate) fn assigns_whole_copy(
        &self,
        records: &Records<impl Store>,
        me: NodeId,
        block: Block,
    ) -> Result<bool, StoreError> {
        Ok(self.is_replica(me, block.hash, block.size) && self.code_of(records, block)?.is_none())
    }

    /// Returns the nodes that may have to keep a piece of a coded block. A node may appear twice.
    pub(super) fn possible_coded_replicas(
        &self,
        code: Code,
        ranking: &Ranking<'_>,
        size: u64,
    ) -> Vec<NodeId> {
        let shard_size = code.shard_size(size);
        let (mut nodes, _) =
            ranking.shard_replicas(code, |candidate| candidate.offer.fits(shard_size));

        // These nodes keep whole copies while the block cannot get all its shards.
        let interim_replicas = ranking.replicas(code.parity() + 1, |candidate| {
            candidate.is_live && candidate.offer.fits(size)
        });
        nodes.extend(interim_replicas);

        // A full node is a replica if it has a piece already.
        let full_nodes = self
            .candidates
            .iter()
            .filter(|candidate| candidate.takes_shards() && !candidate.offer.fits(size));
        nodes.extend(full_nodes.map(|candidate| candidate.id));
        nodes
    }

    /// Returns the other live nodes that may have shards of a block, the likeliest first.
    ///
    /// The current code does not matter here, because shards may remain from an earlier setting.
    pub(crate) fn shard_holders(&self, members: &Membership, block: Block) -> Vec<Target> {
        if block.size < MIN_CODED {
            return Vec::new();
        }
        let likely = self
            .likely_holders(members, block.hash, block.size)
            .unwrap_or_default();
        let unlikely = members
            .others()
            .map(|(member, _)| member.id)
            .filter(|id| members.is_live(*id) && !likely.contains(id));

        // Only the founder's nodes keep shards.
        let nodes = likely.iter().copied().chain(unlikely);
        nodes
            .filter(|id| members.owner_of(*id) == Some(OwnerId::FOUNDER))
            .filter_map(|id| members.target(id))
            .take(MAX_SEARCHED)
            .collect()
    }

    /// Decides what this node does about a block that should have `wanted_code`.
    pub(super) fn decide_coded(
        &self,
        cx: &Context<'_, impl Store>,
        block: Block,
        wanted_code: Code,
        count: &ReplicaCount,
        holdings: &Holdings,
    ) -> RepairAction {
        let me = cx.me();
        let ranking = Ranking::new(block.hash, &self.candidates);
        let can_keep_shard = |candidate: &Candidate, code: Code| {
            // A silent node keeps its place until it has been away for too long.
            let is_silent = candidate.id != me && count.is_silent(candidate.id);
            is_silent || has_place_for_shard(candidate, block, code, holdings)
        };

        // The block can get all its shards only if there are enough replicas, and all are live.
        let (replicas, are_enough) =
            ranking.shard_replicas(wanted_code, |node| can_keep_shard(node, wanted_code));
        let can_finish = are_enough && self.are_all_live(&replicas);

        if can_finish && self.awaits_silent_replica(me, block, &replicas, count, holdings) {
            return RepairAction::Wait;
        }

        let mut code = wanted_code;
        if !can_finish {
            let has_whole = holdings.wholes().next().is_some();
            let is_under_replicated = holdings.copies() <= wanted_code.parity();
            match holdings.readable_code() {
                // The existing shards keep the block readable and safe enough.
                Some(_) if !is_under_replicated => {}
                // Rebuild the shards that keep the block readable, whatever their code is.
                Some(readable_code) if !has_whole => code = readable_code,
                // Fall back to whole copies until the block can get all its shards.
                Some(_) | None => {
                    return self.decide_interim_copies(me, &ranking, block, wanted_code, holdings);
                }
            }
        }

        let (replicas, _) = ranking.shard_replicas(code, |node| can_keep_shard(node, code));
        let assigned = holdings.assign(code, &replicas);
        if let Some(&shard) = assigned.get(&me)
            && !holdings.has(me, Piece::Shard(shard))
            && (can_finish || holdings.codes().contains(&code))
        {
            RepairAction::FetchShard(self.wanted_shard(block, code, shard, holdings))
        } else if can_finish {
            decide_surplus(me, code, &assigned, holdings)
        } else {
            RepairAction::Nothing
        }
    }

    /// Returns whether to postpone the shards of a block, because one of its `replicas` has not
    /// answered. Only a block with several whole copies waits, and for at most
    /// [`ROUNDS_FOR_SILENT`] rounds.
    fn awaits_silent_replica(
        &self,
        me: NodeId,
        block: Block,
        replicas: &[NodeId],
        count: &ReplicaCount,
        holdings: &Holdings,
    ) -> bool {
        holdings.wholes().count() > 1
            && self.repair_queue.attempts(block.hash) < ROUNDS_FOR_SILENT
            && replicas.iter().any(|id| *id != me && count.is_silent(*id))
    }

    /// Returns whether a block gets fewer pieces than it would if every node had room. The pieces
    /// are the shards of `code`, or whole copies if that is `None`.
    pub(super) fn lacks_room(&self, block: Block, code: Option<Code>, holdings: &Holdings) -> bool {
        let ranking = Ranking::new(block.hash, &self.candidates);
        if let Some(code) = code {
            let (_, are_enough_nodes) = ranking.shard_replicas(code, |_| true);
            let (_, are_enough_with_room) = ranking.shard_replicas(code, |node| {
                has_place_for_shard(node, block, code, holdings)
            });
            return are_enough_nodes && !are_enough_with_room;
        }

        let Some(copies) = self.settings().copies.number() else {
            // Every node is to keep everything, so there is no number of copies to fall short of.
            return false;
        };
        let with_room = ranking.replicas(copies, |node| {
            node.offer.fits(block.size) || holdings.has(node.id, Piece::Whole)
        });
        let regardless_of_room = ranking.replicas(copies, |_| true);
        with_room.len() < regardless_of_room.len()
    }

    /// Returns whether all these nodes are live.
    ///
    /// This looks at the candidates instead of the membership list, because only a change of the
    /// candidates causes another repair round.
    pub(super) fn are_all_live(&self, nodes: &[NodeId]) -> bool {
        self.candidates
            .iter()
            .filter(|candidate| nodes.contains(&candidate.id))
            .all(|candidate| candidate.is_live)
    }

    /// Describes the fetch of a shard that this node lacks, and how much of the repair rate it
    /// uses.
    fn wanted_shard(
        &self,
        block: Block,
        code: Code,
        shard: Shard,
        holdings: &Holdings,
    ) -> WantedShard {
        let whole_copies = holdings.wholes().count();
        let bytes_to_fetch = if whole_copies > 0 || holdings.shards().contains(&shard) {
            code.shard_size(block.size)
        } else {
            // The shard must be rebuilt from other shards.
            block.size
        };
        // A block with only a few whole copies is taken to be a new upload. Its shards are fetched
        // at once, regardless of the repair rate.
        let is_new_upload = whole_copies > 0 && whole_copies <= code.parity();
        let repair_time = if is_new_upload {
            None
        } else {
            Some(self.time_at_repair_rate(bytes_to_fetch))
        };
        WantedShard {
            block,
            shard,
            repair_time,
        }
    }

    /// Decides what this node does about a block that cannot get all its shards yet. Such a block
    /// gets one whole copy more than its code has parity shards.
    fn decide_interim_copies(
        &self,
        me: NodeId,
        ranking: &Ranking<'_>,
        block: Block,
        code: Code,
        holdings: &Holdings,
    ) -> RepairAction {
        let has_whole = |id| holdings.has(id, Piece::Whole);
        let replicas = ranking.replicas(code.parity() + 1, |node| {
            node.is_live && (node.offer.fits(block.size) || has_whole(node.id))
        });
        if replicas.contains(&me) {
            return if has_whole(me) {
                RepairAction::Nothing
            } else {
                RepairAction::KeepWhole
            };
        }
        if !has_whole(me) {
            return RepairAction::Nothing;
        }

        // This node has a surplus copy, which can go once the replicas have enough copies.
        let holders = replicas.iter().filter(|id| has_whole(**id));
        let copies_at_replicas = Holdings(holders.map(|id| (*id, Piece::Whole)).collect());
        if !copies_at_replicas.suffice_for(code, &self.candidates) {
            return RepairAction::Wait;
        }
        RepairAction::HandOff(Surplus {
            pieces: vec![Piece::Whole],
            replicas,
            code: Some(code),
        })
    }
}

/// Returns whether a node has a shard of `block` with that `code`, or room for one.
fn has_place_for_shard(node: &Candidate, block: Block, code: Code, holdings: &Holdings) -> bool {
    let has_room = node.offer.fits(code.shard_size(block.size));
    has_room || holdings.shards_at(node.id, code).next().is_some()
}

/// Decides what this node does about a coded block when it lacks no shard and all replicas are
/// live. It hands off its other pieces once every replica has its `assigned` shard.
fn decide_surplus(
    me: NodeId,
    code: Code,
    assigned: &BTreeMap<NodeId, Shard>,
    holdings: &Holdings,
) -> RepairAction {
    let mut is_any_shard_missing = false;
    for (&replica, &shard) in assigned {
        if holdings.has(replica, Piece::Shard(shard)) {
            continue;
        }
        // This replica has another shard than its assigned one. It may not know that the assignment
        // has changed, so it must be told to check the block again.
        if holdings.shards_at(replica, code).next().is_some() {
            return RepairAction::Alert;
        }
        is_any_shard_missing = true;
    }
    if is_any_shard_missing {
        let has_piece = holdings.at(me).next().is_some();
        return if has_piece {
            RepairAction::Wait
        } else {
            RepairAction::Nothing
        };
    }

    let own_shard = assigned.get(&me).copied().map(Piece::Shard);
    let pieces: Vec<Piece> = holdings
        .at(me)
        .filter(|piece| Some(*piece) != own_shard)
        .collect();
    if pieces.is_empty() {
        return RepairAction::Nothing;
    }
    RepairAction::HandOff(Surplus {
        pieces,
        replicas: assigned.keys().copied().collect(),
        code: Some(code),
    })
}
