//! Says where the pieces of a new block belong, and pushes the blocks of plain writes there
//! (proposal 0078).
//!
//! The push of a plain write only saves its receiver a fetch. Nothing waits for its answer, and
//! nothing repeats it. An ordered write relies on its pushes, so it makes them itself
//! ([`crate::writes`]).
//!
//! A record may overtake the push of its block. So a replica waits a moment before it fetches the
//! block of a new record.

use std::collections::BTreeMap;
use std::time::Duration;

use super::transfer::{MAX_WANTS, SMALL};
use super::{Context, Placement, PlacementPurpose};
use crate::batches::Batches;
use crate::membership::Membership;
use crate::model::blocks::Block;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::layout::CopyCount;
use crate::model::layout::code::{Code, Piece, Shard, allows_coding};
use crate::model::layout::holdings::Holdings;
use crate::model::layout::rendezvous::Ranking;
use crate::model::owner::OwnerId;
use crate::model::time::Instant;
use crate::model::version::Payload;
use crate::schedule::Schedule;
use crate::store::{Missing, Store};
use crate::wire::{MAX_PUSHED, PushRequest, PushedPiece, Request};

/// Most large blocks of plain writes that are on their way to one peer. It fetches further ones.
const MAX_LARGE: usize = 8;
/// How long a replica waits for the push of a block whose record has come first. A guess: a batch
/// or a new connection takes less.
const PUSH_WAIT: Duration = Duration::from_millis(50);

/// The pushes of this node's plain writes, and those that this node waits for.
#[derive(Debug, Default)]
pub(super) struct Pushes {
    small: Batches<PushedPiece>,
    /// How many large blocks are on their way to each peer.
    large: BTreeMap<NodeId, usize>,
    /// The blocks to fetch unless they are pushed, each with its likely holders. At most
    /// [`MAX_WANTS`].
    awaited: BTreeMap<ContentHash, (Missing, [NodeId; 2])>,
    /// When to fetch each of them.
    fetch_at: Schedule<ContentHash>,
}

/// This node or a live trusted peer, either of which could take a whole copy of a new block.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PushTarget {
    pub(crate) id: NodeId,
    pub(crate) has_room: bool,
    pub(crate) is_replica: bool,
}

impl Pushes {
    pub(super) fn deadline(&self) -> Option<Instant> {
        let deadlines = [self.small.deadline(), self.fetch_at.first()];
        deadlines.into_iter().flatten().min()
    }

    /// Notes that a push to `peer` has ended.
    pub(super) fn on_ended(&mut self, peer: NodeId, is_large: bool) {
        if !is_large {
            self.small.on_ended(peer);
            return;
        }
        if let Some(count) = self.large.get_mut(&peer) {
            *count -= 1;
            if *count == 0 {
                self.large.remove(&peer);
            }
        }
    }
}

impl Placement {
    /// Returns the nodes that could take a whole copy of a new block: this node and its live
    /// trusted peers. If blocks have particular replicas, the nodes are sorted by the block's
    /// ranking.
    pub(crate) fn push_targets(&self, members: &Membership, block: Block) -> Vec<PushTarget> {
        let me = members.me().id;
        let mut nodes = vec![me];
        for (member, _) in members.others() {
            if members.is_live(member.id) && members.trusts(member.id) {
                nodes.push(member.id);
            }
        }

        // This stays `None` if this node keeps everything. All nodes then count as replicas.
        let mut replicas = None;
        if let Some(copies) = self.copies {
            let ranking = Ranking::new(block.hash, &self.candidates);
            replicas = Some(ranking.replicas(copies, |node| node.offer.fits(block.size)));
            nodes.sort_by_cached_key(|id| ranking.rank_of(*id).unwrap_or(usize::MAX));
        }
        let describe = |id| PushTarget {
            id,
            // This node has reserved room while the block arrived.
            has_room: id == me || self.has_room_at(id, block.size),
            is_replica: replicas.as_ref().is_none_or(|ids| ids.contains(&id)),
        };
        nodes.into_iter().map(describe).collect()
    }

    /// Returns to how many replicas a new block is pushed, this node included if it is one.
    ///
    /// If the settings ask for a copy at every node, only the usual number get a push. The others
    /// fetch the block, which spares this node's link.
    pub(crate) fn pushed_copies(&self) -> usize {
        let copies = self.settings().copies.number();
        copies.or(CopyCount::USUAL.number()).unwrap_or(1)
    }

    /// Returns the erasure code for the only block of a new version of `blob`, if it is to have
    /// one.
    pub(crate) fn code_for_new(&self, blob: BlobId, payload: &Payload) -> Option<Code> {
        let code = self.code_for_size(payload.only_block()?.size)?;
        allows_coding(blob, [payload]).then_some(code)
    }

    /// Returns the shard that each replica of a new block gets. Returns `None` if too few nodes
    /// have room for the shards of `code`, or if this node may not push shards.
    ///
    /// A replica cannot check a shard against the block's hash, so it takes shards only from the
    /// nodes of the network's founder.
    pub(crate) fn shard_targets(
        &self,
        members: &Membership,
        block: Block,
        code: Code,
    ) -> Option<BTreeMap<NodeId, Shard>> {
        let shard_size = code.shard_size(block.size);
        let (replicas, are_enough) = Ranking::new(block.hash, &self.candidates)
            .shard_replicas(code, |node| node.offer.fits(shard_size));
        let may_push = members.me().owner() == OwnerId::FOUNDER;
        (are_enough && may_push).then(|| Holdings::default().assign(code, &replicas))
    }

    /// Returns whether these pieces survive as many losses as `code` promises.
    pub(crate) fn are_enough_pieces(&self, code: Code, holdings: &Holdings) -> bool {
        holdings.suffice_for(code, &self.candidates)
    }

    /// Returns whether two nodes are known to be in the same zone.
    pub(crate) fn share_zone(&self, one: NodeId, other: NodeId) -> bool {
        let zone_of = |id| self.offer_of(id)?.zone.as_deref();
        zone_of(one).is_some() && zone_of(one) == zone_of(other)
    }

    /// Pushes `block`, which a plain write of `blob` has brought, to the peers that will be asked
    /// for the second copy.
    ///
    /// Only nodes of the same owner get it, because a guest's quota is checked against the record.
    pub(crate) fn push_block(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        blob: BlobId,
        payload: &Payload,
        block: Block,
    ) {
        let eligible = self.eligible_peers(cx.members, block.size);
        let is_retry = false;
        let mut peers = self.peers_to_ask(cx, eligible, Some(block), is_retry);
        // A block that will get shards needs only one whole copy besides this node's.
        if self.code_for_new(blob, payload).is_some() {
            peers.truncate(1);
        }
        // Guests are removed only now, because a push to a peer that is not asked would be useless.
        peers.retain(|peer| cx.members.owner_of(*peer) == Some(cx.members.me().owner()));

        let has_bytes = true;
        let piece = PushedPiece::new(block, Piece::Whole, has_bytes);
        for peer in peers {
            // A peer that already has too many large pushes under way fetches the block itself.
            let under_way = self.pushes.large.get(&peer).copied().unwrap_or(0);
            if block.size <= SMALL {
                self.pushes.small.add(peer, piece);
            } else if under_way < MAX_LARGE && send(cx, peer, &[piece]) {
                self.pushes.large.insert(peer, under_way + 1);
            }
        }
    }

    /// Schedules the fetch of a block from `holders` after [`PUSH_WAIT`], so that its push can
    /// arrive first. Returns false, and schedules nothing, if no push is likely or too many blocks
    /// wait. The caller should then fetch the block at once.
    pub(crate) fn delay_fetch_for_push(
        &mut self,
        members: &Membership,
        missing: Missing,
        holders: [NodeId; 2],
        now: Instant,
    ) -> bool {
        // The replicas of a block get its push. But if every node keeps everything, only a few get
        // it, so this node can count on it only in a small network.
        let is_push_likely = self.copies.is_some() || members.live_count() < self.pushed_copies();
        let pushes = &mut self.pushes;
        if !is_push_likely || pushes.awaited.len() >= MAX_WANTS {
            return false;
        }
        if !pushes.fetch_at.contains(missing.hash) {
            pushes.fetch_at.set(missing.hash, now + PUSH_WAIT);
        }
        pushes.awaited.insert(missing.hash, (missing, holders));
        true
    }

    /// Returns whether a push of a block is under way, or may be about to begin.
    pub(crate) fn expects_push(&self, store: &impl Store, hash: ContentHash) -> bool {
        self.pushes.awaited.contains_key(&hash) || store.is_being_pushed(hash)
    }

    /// Pushes the batches of small blocks that are due, and fetches the blocks that were not
    /// pushed.
    pub(crate) fn advance_pushes(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<(), StoreError> {
        let now = cx.now.instant;
        for (peer, pieces) in self.pushes.small.take_due(now) {
            for page in pieces.chunks(MAX_PUSHED) {
                send(cx, peer, page);
            }
        }
        while let Some(hash) = self.pushes.fetch_at.pop_due(now) {
            if let Some((missing, holders)) = self.pushes.awaited.remove(&hash)
                && !cx.records.store().is_being_pushed(hash)
                && !cx.records.holds(hash)?
            {
                let waiter = None;
                cx.transfers.want(missing, &holders, waiter, now);
            }
        }
        Ok(())
    }
}

/// Calls `peer` with these pieces. Returns false if its address is unknown.
fn send(cx: &mut Context<'_, impl Store>, peer: NodeId, pieces: &[PushedPiece]) -> bool {
    let is_large = pieces.iter().any(|piece| piece.size > SMALL);
    let request = Request::Push(PushRequest {
        pieces: pieces.to_vec(),
    });
    cx.call(peer, request, PlacementPurpose::Push { is_large })
}
