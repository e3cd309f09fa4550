//! Connects pushed blocks (proposal 0078) to the rest of the node.
//!
//! The runtime stores the bytes of a push before the core sees its message, and protects them from
//! garbage collection for a moment. They stay if a pin or a record refers to them by then.

use crate::io::{Outbox, Persist};
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::layout::code::Piece;
use crate::model::layout::retention::KeepingChange;
use crate::model::owner::OwnerId;
use crate::model::time::Now;
use crate::model::version::Payload;
use crate::node::{AfterPersist, Node};
use crate::store::Store;
use crate::wire::{PushRequest, Request};

impl<S: Store> Node<S> {
    /// Returns whether the node with the key `sender` may make this node store the bytes that
    /// follow `request`.
    ///
    /// Shards must come with a request for pins, and both nodes must be the founder's, because a
    /// shard cannot be checked against the hash of its block. A trusted peer may push any whole
    /// block. A guest may push only the blocks that it may pin.
    pub fn accepts_bytes(&self, sender: NodeId, request: &Request) -> bool {
        let Ok(from) = self.member_with(sender) else {
            return false;
        };
        let members = &self.membership;
        let has_shards = request.pieces().iter().any(|it| it.piece != Piece::Whole);
        if has_shards {
            return matches!(request, Request::Pin(_))
                && members.me().owner() == OwnerId::FOUNDER
                && members.owner_of(from) == Some(OwnerId::FOUNDER);
        }
        if members.trusts(from) {
            return true;
        }
        let Request::Pin(request) = request else {
            return false;
        };
        self.writes
            .allows_pins(members, &self.records, &self.placement, from, &request.pins)
    }

    /// Pushes the block that a plain write of `blob` brings, unless a stored record names that
    /// block already. So call this before the write changes the records.
    pub(in crate::node) fn push_plain_block(
        &mut self,
        now: Now,
        blob: BlobId,
        payload: &Payload,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if self.membership.live_count() > 0
            && let Some(block) = payload.only_block()
            && self.records.store().names(block.hash)?.is_none()
        {
            self.with_placement(now, out, |placement, cx| {
                placement.push_block(cx, blob, payload, block)
            });
        }
        Ok(())
    }

    /// Handles the blocks of plain writes that a peer has pushed, and the runtime has stored.
    ///
    /// A block normally becomes durable with the commit of its record, which follows. If the record
    /// has come first and the peer is trusted, this starts a commit that keeps the block.
    pub(in crate::node) fn on_push(
        &mut self,
        from: NodeId,
        request: &PushRequest,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let mut blocks = Vec::new();
        for piece in &request.pieces {
            if piece.has_bytes
                && self.membership.trusts(from)
                && self.records.is_named(piece.hash)?
            {
                blocks.push(piece.hash);
            }
        }
        if blocks.is_empty() {
            return Ok(());
        }

        let keeping = blocks.iter().map(|hash| (*hash, KeepingChange::Keep));
        let persist = Persist {
            keeping: keeping.collect(),
            ..Persist::default()
        };
        let after = AfterPersist {
            blocks,
            ..AfterPersist::default()
        };
        self.persist(persist, after, out);
        Ok(())
    }

    /// Finishes the arrival of the pushed `blocks` of a persist that is now durable. For each that
    /// this node holds, wakes the acks and the readers that wait for it, and has placement check
    /// it.
    pub(in crate::node) fn on_pushes_durable(
        &mut self,
        now: Now,
        blocks: &[ContentHash],
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        for &hash in blocks {
            if self.records.holds(hash)? {
                self.on_block_stored(hash, out);
                self.placement.reconsider(hash, now.instant);
            }
        }
        Ok(())
    }
}
