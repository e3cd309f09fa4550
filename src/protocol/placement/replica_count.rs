//! Counts the copies of blocks (file contents) by asking peers which of them they store.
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
use crate::model::layout::{CopyCounts, Redundancy, SuspectCause};
use crate::model::member::MemberState;
use crate::model::owner::OwnerId;
use crate::store::{Missing, Store};
use crate::sync::records::Records;
use crate::wire::{Keeps, MAX_COUNTED, Request};

/// How many members are asked besides the likely holders: for a client, and in a search.
const MAX_ASKED: usize = 32;
/// A node searches for a block that it still lacks after this many repair rounds. Its only holder
/// may be an unlikely one.
const SEARCH_AFTER: u32 = 2;

/// A count that is under way: its blocks, and the answers so far.
#[derive(Debug, Default)]
pub(super) struct ReplicaCount {
    /// At most [`MAX_COUNTED`].
    pub(super) blocks: Vec<Missing>,
    counting: Counting,
    /// The peers whose answers are still to come.
    pub(super) unanswered: BTreeSet<NodeId>,
    pub(super) has_failed_call: bool,
    /// What each peer that has answered keeps.
    answers: BTreeMap<NodeId, Keeps>,
}

impl ReplicaCount {
    /// Returns whether the count needs no more answers.
    fn is_over(&self, members: &Membership) -> bool {
        if self.unanswered.is_empty() {
            return true;
        }
        let has_two_copies =
            |block: &Missing| holdings_in(&self.answers, members, block.hash).copies() >= 2;
        self.counting == Counting::UntilSecondCopy && self.blocks.iter().all(has_two_copies)
    }

    /// Whether a peer has not answered.
    pub(super) fn is_silent(&self, peer: NodeId) -> bool {
        !self.answers.contains_key(&peer)
    }

    /// Returns the pieces of a block that this node and the peers keep.
    pub(super) fn holdings(
        &self,
        cx: &Context<'_, impl Store>,
        hash: ContentHash,
    ) -> Result<Holdings, StoreError> {
        let mut holdings = holdings_in(&self.answers, cx.members, hash);
        for piece in cx.records.pieces(hash)? {
            holdings.0.insert((cx.me(), piece));
        }
        Ok(holdings)
    }
}

/// Returns the pieces of a block that peers have reported in `answers`.
pub(super) fn holdings_in(
    answers: &BTreeMap<NodeId, Keeps>,
    members: &Membership,
    hash: ContentHash,
) -> Holdings {
    let mut holdings = Holdings::default();
    for (&peer, keeps) in answers {
        for piece in keeps.pieces(hash) {
            // A guest keeps no shards, whatever it says.
            if piece == Piece::Whole || members.owner_of(peer) == Some(OwnerId::FOUNDER) {
                holdings.0.insert((peer, piece));
            }
        }
    }
    holdings
}

/// Returns why this node may have a piece of a block that does not count: the gravest cause. A disk
/// whose files are not all known yet is treated like one that is offline.
fn own_suspicion(
    records: &Records<impl Store>,
    hash: ContentHash,
) -> Result<Option<SuspectCause>, StoreError> {
    let store = records.store();
    let cause = store.suspects(hash)?.into_values().max();
    if cause.is_none() && !store.knows_all_files() && !records.holds(hash)? {
        return Ok(Some(SuspectCause::Offline));
    }
    Ok(cause)
}

impl Placement {
    /// Begins a replica count: asks peers which of these blocks they keep. `client` is `None` for
    /// the count of a repair round.
    pub(crate) fn begin_count(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        client: Option<ClientCall>,
        mut blocks: Vec<Missing>,
        counting: Counting,
    ) {
        blocks.truncate(MAX_COUNTED);
        let mut random_peers = cx.members.pick_some(MAX_ASKED, &[], cx.rng);
        random_peers.retain(|peer| cx.members.has_met(*peer));

        let mut questions: BTreeMap<NodeId, Keeps> = BTreeMap::new();
        for &Missing { hash, size, .. } in &blocks {
            let mut peers = self
                .likely_holders(cx.members, hash, size)
                .unwrap_or_default();
            if client.is_some() || self.needs_search(cx, hash) {
                peers.extend(&random_peers);
            }
            for peer in peers {
                questions.entry(peer).or_default().hashes.insert(hash);
            }
        }
        if counting == Counting::UntilSecondCopy {
            questions.retain(|peer, _| cx.members.trusts(*peer));
        }

        let mut count = ReplicaCount {
            blocks,
            counting,
            ..ReplicaCount::default()
        };
        for (peer, question) in questions {
            let purpose = PlacementPurpose::ReplicaCount(client);
            if cx.call(peer, Request::Keeps(question), purpose) {
                count.unanswered.insert(peer);
            }
        }
        self.counts.insert(client, count);
    }

    /// Returns whether to ask unlikely holders too, because this node still lacks a block after
    /// several repair rounds and no download is planned.
    fn needs_search(&self, cx: &Context<'_, impl Store>, hash: ContentHash) -> bool {
        self.repair_queue.attempts(hash) >= SEARCH_AFTER
            && !cx.transfers.wants(hash)
            && cx.records.keeps(hash) == Ok(false)
    }

    /// Answers a peer's replica count. For each block in the question, it lists the kept pieces, a
    /// cached copy, and any suspicion of damage.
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
            if let Some(cause) = own_suspicion(records, hash)? {
                answer.suspects.insert(hash, cause);
            }
        }
        Ok(answer)
    }

    /// Records a peer's answer to a replica count. `answer` is `None` if the call failed.
    pub(super) fn on_counted(
        &mut self,
        peer: NodeId,
        client: Option<ClientCall>,
        answer: Option<Keeps>,
    ) {
        let Some(count) = self.counts.get_mut(&client) else {
            return;
        };
        count.unanswered.remove(&peer);
        if let Some(keeps) = answer {
            count.answers.insert(peer, keeps);
        } else {
            count.has_failed_call = true;
        }
    }

    /// Summarizes a finished count for its client.
    fn summarize_count(
        &self,
        cx: &Context<'_, impl Store>,
        count: &ReplicaCount,
    ) -> Result<CopyCounts, StoreError> {
        let mut nodes = 1;
        let mut have_all_answered = true;
        for (member, _) in cx.members.others() {
            if member.state != MemberState::Forgotten {
                nodes += 1;
                have_all_answered &= !count.is_silent(member.id);
            }
        }

        let mut blocks = Vec::new();
        for block in &count.blocks {
            blocks.push(self.redundancy_of(cx, count, block, nodes)?);
        }
        Ok(CopyCounts {
            blocks,
            is_complete: have_all_answered,
        })
    }

    /// Returns how many copies one block of a count has, and how many it should have in a network
    /// of `nodes` nodes.
    fn redundancy_of(
        &self,
        cx: &Context<'_, impl Store>,
        count: &ReplicaCount,
        block: &Missing,
        nodes: usize,
    ) -> Result<Redundancy, StoreError> {
        let hash = block.hash;
        let holdings = count.holdings(cx, hash)?;
        let code = match count.counting {
            Counting::All => self.code_of(cx.records, block.block())?,
            // Reading the records of each block would slow down the completion of a large file.
            Counting::UntilSecondCopy => None,
        };
        let wanted_copies = match code {
            Some(code) => code.parity() + 1,
            // If all nodes keep everything, this node and all that were asked should have a copy.
            None => self.settings().copies.number().unwrap_or(1 + MAX_ASKED),
        };

        let is_cached = count
            .answers
            .iter()
            .any(|(peer, keeps)| keeps.cached.contains(&hash) && cx.members.trusts(*peer));
        let has_piece_of_other_code = holdings
            .0
            .iter()
            .any(|(_, piece)| piece.shard().map(Shard::code) != code);
        let own_cause = own_suspicion(cx.records, hash)?;
        let other_suspects = count
            .answers
            .values()
            .filter_map(|keeps| keeps.suspects.get(&hash).copied());
        Ok(Redundancy {
            copies: holdings.copies(),
            wanted: wanted_copies.min(nodes),
            is_cached,
            is_converting: has_piece_of_other_code,
            is_stalled: has_piece_of_other_code && self.lacks_room(block.block(), code, &holdings),
            suspect: other_suspects.max().max(own_cause),
        })
    }

    /// Ends the replica counts that wait for no more answers.
    pub(super) fn end_counts(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<(), StoreError> {
        let finished: Vec<_> = self
            .counts
            .extract_if(.., |_, count| count.is_over(cx.members))
            .collect();
        for (client, count) in finished {
            match client {
                Some(call) => {
                    let counts = self.summarize_count(cx, &count)?;
                    cx.output(Output::Reply(call, Reply::Count(Some(counts))));
                }
                None => self.end_repair(cx, &count)?,
            }
        }
        Ok(())
    }
}
