//! Decides which blocks are erasure-coded, and what a repair round does about one (proposal 0063).
//!
//! 1. Each replica gets the shard that [`Holdings::assign`] gives it. When all have theirs, every
//!    other piece is handed off. That covers new uploads, changes of the code, and nodes that join
//!    or leave.
//! 2. While the replicas are too few or one of them is down, no shard is given up and no change of
//!    the code begins. Lost shards are still rebuilt, and a new block gets one whole copy more than
//!    the code has parity shards.

use std::collections::BTreeMap;

use super::handoff::Surplus;
use super::repair::{MAX_CLAIMANTS, Verdict};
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

impl Placement {
    /// The code for a block of that size, unless its records forbid one.
    pub(super) fn code_for_size(&self, size: u64) -> Option<Code> {
        self.code
            .filter(|code| self.copies.is_some() && code.applies_to(size))
    }

    /// Whether a block of a new record will probably get shards, so that it needs no further whole
    /// copies.
    pub(crate) fn will_code(&self, key: RecordKey, record: &Record, size: u64) -> bool {
        self.code_for_size(size).is_some() && allows_coding(key.blob, record.payloads())
    }

    /// A record changes in that persist. If it has kept blocks from being coded, they get another
    /// repair round.
    pub(crate) fn on_record_changed(
        &mut self,
        persist_id: PersistId,
        key: RecordKey,
        before: &Record,
    ) {
        if self.code.is_some() && !allows_coding(key.blob, before.payloads()) {
            let large = before
                .blocks()
                .filter(|block| block.size >= MIN_CODED)
                .map(|block| block.hash);
            self.persists
                .entry(persist_id)
                .or_default()
                .changed
                .extend(large);
        }
    }

    /// The code of a block, if it should have one.
    pub(super) fn code_of(
        &self,
        records: &Records<impl Store>,
        block: Block,
    ) -> Result<Option<Code>, StoreError> {
        let Some(code) = self.code_for_size(block.size) else {
            return Ok(None);
        };
        for (count, key) in records
            .store()
            .claimants(block.hash, KeyHash(0), MAX_CLAIMANTS)?
            .into_iter()
            .enumerate()
        {
            let record = if count < MAX_READ {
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

    /// The nodes that may have to keep a piece of a coded block, depending on what the full ones
    /// keep already.
    pub(super) fn possible_replicas_with(
        &self,
        code: Code,
        ranking: &Ranking<'_>,
        size: u64,
    ) -> Vec<NodeId> {
        let (mut nodes, _) = ranking.shard_replicas(code, |candidate| {
            candidate.offer.fits(code.shard_size(size))
        });
        nodes.extend(ranking.replicas(code.parity() + 1, |candidate| {
            candidate.is_live && candidate.offer.fits(size)
        }));
        let full = self
            .candidates
            .iter()
            .filter(|candidate| candidate.takes_shards() && !candidate.offer.fits(size));
        nodes.extend(full.map(|candidate| candidate.id));
        nodes
    }

    /// The other live nodes that may have shards of a block, the likeliest first. Shards outlast
    /// their setting.
    pub(crate) fn shard_holders(&self, members: &Membership, block: Block) -> Vec<Target> {
        if block.size < MIN_CODED {
            return Vec::new();
        }
        let likely = self
            .likely_holders(members, block.hash, block.size)
            .unwrap_or_default();
        let others = members
            .others()
            .map(|(member, _)| member.id)
            .filter(|id| members.is_live(*id) && !likely.contains(id));
        let founders = likely
            .iter()
            .copied()
            .chain(others)
            .filter(|id| members.owner_of(*id) == Some(OwnerId::FOUNDER));
        founders
            .filter_map(|id| members.target(id))
            .take(MAX_SEARCHED)
            .collect()
    }

    /// What this node does about a block that should have that code.
    pub(super) fn judge_coded(
        &self,
        cx: &Context<'_, impl Store>,
        block: Block,
        code: Code,
        count: &ReplicaCount,
        holdings: &Holdings,
    ) -> Verdict {
        let me = cx.me();
        let ranking = Ranking::new(block.hash, &self.candidates);
        // A silent node keeps its place until it has been away for too long.
        let replicas_of = |code: Code| {
            ranking.shard_replicas(code, |Candidate { id, offer, .. }| {
                offer.fits(code.shard_size(block.size))
                    || holdings.shards_at(*id, code).next().is_some()
                    || *id != me && count.is_silent(*id)
            })
        };
        let (replicas, hold_code) = replicas_of(code);
        // The candidates decide, and not the members, because only a change of theirs brings
        // another repair round.
        let can_finish = hold_code
            && self
                .candidates
                .iter()
                .all(|candidate| candidate.is_live || !replicas.contains(&candidate.id));
        let has_whole = holdings.wholes().next().is_some();
        let is_short = holdings.copies() <= code.parity();
        if !can_finish && (holdings.readable_code().is_none() || has_whole && is_short) {
            return self.judge_interim_copies(me, &ranking, block, code, holdings);
        }
        // Until a change can finish, the shards that keep the block readable are the ones to
        // rebuild.
        let code = holdings
            .readable_code()
            .filter(|_| !can_finish && is_short)
            .unwrap_or(code);
        let assigned = holdings.assign(code, &replicas_of(code).0);
        match assigned
            .get(&me)
            .copied()
            .filter(|shard| !holdings.has(me, Piece::Shard(*shard)))
        {
            Some(shard) if can_finish || holdings.codes().contains(&code) => {
                let bytes = if has_whole || holdings.shards().contains(&shard) {
                    code.shard_size(block.size)
                } else {
                    block.size
                };
                let is_new = holdings.wholes().count() <= code.parity() && has_whole;
                Verdict::FetchShard(WantedShard {
                    block,
                    shard,
                    turn: (!is_new).then(|| self.turn_of(bytes)),
                })
            }
            _ if can_finish => judge_surplus(me, code, &assigned, holdings),
            _ => Verdict::Nothing,
        }
    }

    /// The whole copies of a block that cannot get all its shards yet.
    fn judge_interim_copies(
        &self,
        me: NodeId,
        ranking: &Ranking<'_>,
        block: Block,
        code: Code,
        holdings: &Holdings,
    ) -> Verdict {
        let is_whole = |id| holdings.has(id, Piece::Whole);
        let replicas = ranking.replicas(code.parity() + 1, |node| {
            node.is_live && (node.offer.fits(block.size) || is_whole(node.id))
        });
        let kept = Holdings(
            replicas
                .iter()
                .filter(|id| is_whole(**id))
                .map(|id| (*id, Piece::Whole))
                .collect(),
        );
        match (replicas.contains(&me), is_whole(me)) {
            (true, false) => Verdict::KeepWhole,
            (false, true) if kept.suffice_for(code, &self.candidates) => {
                Verdict::HandOff(Surplus {
                    pieces: vec![Piece::Whole],
                    replicas,
                    code: Some(code),
                })
            }
            (false, true) => Verdict::Wait,
            (true, true) | (false, false) => Verdict::Nothing,
        }
    }
}

/// What a node does that lacks no shard, while all replicas are there.
fn judge_surplus(
    me: NodeId,
    code: Code,
    assigned: &BTreeMap<NodeId, Shard>,
    holdings: &Holdings,
) -> Verdict {
    let lacking = Vec::from_iter(
        assigned
            .iter()
            .filter(|(id, shard)| !holdings.has(**id, Piece::Shard(**shard)))
            .map(|(id, _)| *id),
    );
    let pieces = Vec::from_iter(
        holdings
            .at(me)
            .filter(|piece| Some(*piece) != assigned.get(&me).copied().map(Piece::Shard)),
    );
    if lacking
        .iter()
        .any(|id| holdings.shards_at(*id, code).next().is_some())
    {
        // That replica may have had its index first, and then has no reason to look again.
        Verdict::Alert
    } else if lacking.is_empty() && !pieces.is_empty() {
        Verdict::HandOff(Surplus {
            pieces,
            replicas: assigned.keys().copied().collect(),
            code: Some(code),
        })
    } else if lacking.is_empty() || holdings.at(me).next().is_none() {
        Verdict::Nothing
    } else {
        Verdict::Wait
    }
}
