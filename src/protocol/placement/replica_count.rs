//! Counts the replicas of blocks (file contents) by asking peers which of them they store.
//!
//! Peers answer from their index without reading the bytes, and the result can be stale
//! immediately. It guides repair and informs users. A node never drops a copy because of a replica
//! count alone: that requires a handoff.

use std::collections::{BTreeMap, BTreeSet};

use super::{Context, Placement, PlacementPurpose};
use crate::calls::ClientCall;
use crate::io::{Counting, Output, Reply};
use crate::membership::Membership;
use crate::model::error::StoreError;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::layout::code::{Piece, Shard};
use crate::model::layout::holdings::Holdings;
use crate::model::layout::{CopyCounts, Redundancy};
use crate::model::member::MemberState;
use crate::model::owner::OwnerId;
use crate::store::{Missing, Store};
use crate::sync::records::Records;
use crate::wire::{Keeps, MAX_COUNTED, Request};

/// How many members are asked besides the likely holders: for a client, and in a search.
const MAX_ASKED: usize = 32;
/// A node searches for a block that it still lacks after so many repair rounds. Its only holder
/// may be an unlikely one.
const SEARCH_AFTER: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct ReplicaCount {
    /// At most [`MAX_COUNTED`].
    pub(super) blocks: Vec<Missing>,
    counting: Counting,
    /// The peers whose answers are still to come.
    pub(super) open: BTreeSet<NodeId>,
    /// A call has failed.
    pub(super) has_gaps: bool,
    /// What each peer that has answered keeps.
    answers: BTreeMap<NodeId, Keeps>,
}

impl ReplicaCount {
    fn is_over(&self, members: &Membership) -> bool {
        let has_two =
            |block: &Missing| holdings_in(&self.answers, members, block.hash).copies() >= 2;
        self.open.is_empty()
            || self.counting == Counting::UntilSecondCopy && self.blocks.iter().all(has_two)
    }

    /// Whether a peer has not answered.
    pub(super) fn is_silent(&self, peer: NodeId) -> bool {
        !self.answers.contains_key(&peer)
    }

    /// What this node and the peers keep of a block.
    pub(super) fn holdings(
        &self,
        cx: &Context<'_, impl Store>,
        hash: ContentHash,
    ) -> Result<Holdings, StoreError> {
        let mut holdings = holdings_in(&self.answers, cx.members, hash);
        holdings.0.extend(
            cx.records
                .pieces(hash)?
                .into_iter()
                .map(|piece| (cx.me(), piece)),
        );
        Ok(holdings)
    }
}

/// What these answers say of a block. A guest keeps no shards, whatever it says.
pub(super) fn holdings_in(
    answers: &BTreeMap<NodeId, Keeps>,
    members: &Membership,
    hash: ContentHash,
) -> Holdings {
    let pieces = answers
        .iter()
        .flat_map(|(id, keeps)| keeps.pieces(hash).map(|piece| (*id, piece)));
    Holdings(
        pieces
            .filter(|(id, piece)| {
                *piece == Piece::Whole || members.owner_of(*id) == Some(OwnerId::FOUNDER)
            })
            .collect(),
    )
}

impl Placement {
    /// Begins a replica count for a client, or else for a repair round.
    pub(crate) fn begin_count(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        client: Option<ClientCall>,
        mut blocks: Vec<Missing>,
        counting: Counting,
    ) {
        blocks.truncate(MAX_COUNTED);
        let others = cx.members.pick_some(MAX_ASKED, &[], cx.rng);
        let mut questions: BTreeMap<NodeId, Keeps> = BTreeMap::new();
        for Missing { hash, size, .. } in &blocks {
            let is_overdue = self.repair_queue.attempts(*hash) >= Some(SEARCH_AFTER)
                && !cx.transfers.wants(*hash);
            let is_wide = client.is_some() || is_overdue && cx.records.keeps(*hash) == Ok(false);
            let others = others
                .iter()
                .filter(|peer| is_wide && cx.members.has_met(**peer));
            for peer in self
                .likely_holders(cx.members, *hash, *size)
                .iter()
                .flatten()
                .chain(others)
            {
                questions.entry(*peer).or_default().hashes.insert(*hash);
            }
        }
        questions.retain(|peer, _| counting == Counting::All || cx.members.trusts(*peer));
        let mut count = ReplicaCount {
            blocks,
            counting,
            ..ReplicaCount::default()
        };
        for (peer, question) in questions {
            if cx.call(
                peer,
                Request::Keeps(question),
                PlacementPurpose::ReplicaCount(client),
            ) {
                count.open.insert(peer);
            }
        }
        self.counts.insert(client, count);
    }

    /// A peer asks which of these blocks this node keeps.
    pub(crate) fn on_keeps(
        records: &Records<impl Store>,
        asked: Keeps,
    ) -> Result<Keeps, StoreError> {
        let mut answer = Keeps::default();
        for hash in asked.hashes {
            for piece in records.pieces(hash)? {
                answer.insert(hash, piece);
            }
            if !answer.hashes.contains(&hash) && records.holds(hash)? {
                answer.cached.insert(hash);
            }
            if let Some(cause) = records.store().suspects(hash)?.into_values().max() {
                answer.suspects.insert(hash, cause);
            }
        }
        Ok(answer)
    }

    /// A peer has answered, or the call has failed.
    pub(super) fn on_counted(
        &mut self,
        peer: NodeId,
        client: Option<ClientCall>,
        answer: Option<Keeps>,
    ) {
        if let Some(count) = self.counts.get_mut(&client) {
            count.open.remove(&peer);
            count.has_gaps |= answer.is_none();
            count.answers.extend(answer.map(|keeps| (peer, keeps)));
        }
    }

    fn counted(
        &self,
        cx: &Context<'_, impl Store>,
        count: &ReplicaCount,
    ) -> Result<CopyCounts, StoreError> {
        let others = || {
            cx.members
                .others()
                .map(|(member, _)| member)
                .filter(|member| member.state != MemberState::Forgotten)
        };
        let whole_copies = self.settings().copies.number().unwrap_or(1 + MAX_ASKED);
        let nodes = 1 + others().count();
        let mut blocks = Vec::new();
        for block in &count.blocks {
            let holdings = count.holdings(cx, block.hash)?;
            // Reading the records of each block would slow down the completion of a large file.
            let code = if count.counting == Counting::All {
                self.code_of(cx.records, block.block())?
            } else {
                None
            };
            let own_suspects = cx.records.store().suspects(block.hash)?.into_values();
            let other_suspects = count
                .answers
                .values()
                .filter_map(|keeps| keeps.suspects.get(&block.hash).copied());
            blocks.push(Redundancy {
                copies: holdings.copies(),
                wanted: code
                    .map_or(whole_copies, |code| code.parity() + 1)
                    .min(nodes),
                is_cached: count.answers.iter().any(|(id, keeps)| {
                    keeps.cached.contains(&block.hash) && cx.members.trusts(*id)
                }),
                is_converting: holdings
                    .0
                    .iter()
                    .any(|(_, piece)| piece.shard().map(Shard::code) != code),
                suspect: own_suspects.chain(other_suspects).max(),
            });
        }
        Ok(CopyCounts {
            blocks,
            is_complete: !others().any(|member| count.is_silent(member.id)),
        })
    }

    /// Ends the replica counts that wait for no more answers.
    pub(super) fn end_counts(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<(), StoreError> {
        for (client, count) in Vec::from_iter(
            self.counts
                .extract_if(.., |_, count| count.is_over(cx.members)),
        ) {
            match client {
                Some(call) => {
                    let counts = self.counted(cx, &count)?;
                    cx.output(Output::Reply(call, Reply::Count(Some(counts))));
                }
                None => self.end_repair(cx, &count)?,
            }
        }
        Ok(())
    }
}
