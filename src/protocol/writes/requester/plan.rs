//! Decides which nodes get the pieces of an ordered write, and when enough of them have pinned
//! theirs (proposal 0078).
//!
//! 1. A block with an erasure code is pushed as shards. The write may be submitted when **all** of
//!    them are pinned. If one node fails or is late, whole copies follow.
//! 2. Any other block goes to all its replicas. The write may be submitted when two nodes have
//!    pinned it. It also waits for this node unless that is late, and for a replica in a second
//!    zone for as long as that answers.
//! 3. If too few replicas are healthy, the next nodes in the block's ranking take their places.
//! 4. Only this node and the nodes that it trusts are asked.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::health::{PeerHealth, is_reachable};
use crate::io::WriteError;
use crate::model::blocks::Block;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::layout::code::{Code, Piece};
use crate::model::layout::holdings::Holdings;
use crate::model::time::Instant;
use crate::placement::PushTarget;
use crate::placement::transfer::SMALL;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::writes::Context;

/// The state of the request to pin one piece at one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    /// The node is yet to be asked, with the bytes or without.
    Due {
        has_bytes: bool,
    },
    Asked(Instant),
    /// The answer is overdue, and no longer counted on.
    Late,
    /// The node has pinned this piece, for the write's present period.
    Held(Piece),
    NoRoom,
    Failed(Instant),
}

/// What a write does next.
#[derive(Debug)]
pub(super) enum Step {
    /// It makes the attempts that are due, and waits for their answers.
    Continue,
    Submit,
    Fail(WriteError),
}

/// The pins of one write.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) block: Block,
    /// The code that the block is to have.
    pub(super) code: Option<Code>,
    /// See [`crate::io::Write::is_staged`].
    pub(super) is_staged: bool,
    /// Whether the client will count acknowledged copies, of which the first is this node's.
    pub(super) counts_copies: bool,
    pub(super) attempts: BTreeMap<(NodeId, Piece), Attempt>,
}

impl Attempt {
    /// Returns whether the write still expects this attempt to succeed soon.
    fn is_pending(self) -> bool {
        matches!(self, Self::Due { .. } | Self::Asked(_))
    }

    /// Returns whether the node has been asked, and has not answered.
    pub(super) fn is_running(self) -> bool {
        matches!(self, Self::Asked(_) | Self::Late)
    }
}

/// Returns whether a write with a block of `size` bytes needs a second node. It does, unless this
/// node is the only voter and no peer could take the bytes.
pub(super) fn needs_peer(cx: &Context<'_, impl Store>, size: u64) -> bool {
    !cx.log.is_only_voter() || !cx.placement.eligible_peers(cx.members, size).is_empty()
}

impl Plan {
    pub(super) fn is_large(&self) -> bool {
        self.block.size > SMALL
    }

    /// Returns the pieces that are pinned.
    fn holdings(&self) -> Holdings {
        let mut holdings = Holdings::default();
        for (&(node, _), attempt) in &self.attempts {
            if let Attempt::Held(piece) = attempt {
                holdings.0.insert((node, *piece));
            }
        }
        holdings
    }

    /// Returns whether a node other than `me` has pinned a piece.
    pub(super) fn is_held_elsewhere(&self, me: NodeId) -> bool {
        self.holdings().nodes().iter().any(|node| *node != me)
    }

    /// Returns the nodes whose attempts at a whole copy pass `test`.
    fn nodes_with_copy_attempt(
        &self,
        test: impl Fn(Attempt) -> bool,
    ) -> impl Iterator<Item = NodeId> {
        self.attempts
            .iter()
            .filter(move |((_, piece), attempt)| *piece == Piece::Whole && test(**attempt))
            .map(|((node, _), _)| *node)
    }

    /// Returns whether the write must have a whole copy at this node, even if that is no replica.
    ///
    /// An only voter and a client that counts copies later wait for acks, which count this node's
    /// copy as the first. A block that is not staged is stored here already.
    fn must_keep_here(&self, cx: &Context<'_, impl Store>) -> bool {
        cx.log.is_only_voter() || self.counts_copies || !self.is_staged
    }

    /// Prepares the attempts when the write begins, or begins again in a new period.
    ///
    /// The first time, it plans the shards if possible; [`Self::advance`] plans whole copies. Later
    /// it renews the pins: each node that has one is asked again, without the bytes.
    pub(super) fn begin(&mut self, cx: &Context<'_, impl Store>, health: &PeerHealth) {
        if self.attempts.is_empty() {
            self.plan_shards(cx, health);
            return;
        }
        for attempt in self.attempts.values_mut() {
            if matches!(attempt, Attempt::Held(_)) {
                *attempt = Attempt::Due { has_bytes: false };
            }
        }
    }

    /// Plans to push shards, if the block has a code, this node needs no whole copy, and the shards
    /// have enough replicas that are all healthy.
    fn plan_shards(&mut self, cx: &Context<'_, impl Store>, health: &PeerHealth) {
        if let Some(code) = self.code
            && !self.must_keep_here(cx)
            && let Some(targets) = cx.placement.shard_targets(cx.members, self.block, code)
            && targets
                .keys()
                .all(|id| health.is_healthy(cx, *id, self.block))
        {
            for (node, shard) in targets {
                let due = Attempt::Due { has_bytes: true };
                self.attempts.insert((node, Piece::Shard(shard)), due);
            }
        }
    }

    /// Decides what the write does next, and adds the attempts that it needs.
    pub(super) fn advance(&mut self, cx: &Context<'_, impl Store>, health: &PeerHealth) -> Step {
        let holdings = self.holdings();
        // Pinned shards may suffice, unless this node needs a whole copy.
        if let Some(code) = self.code
            && !self.must_keep_here(cx)
            && !holdings.shards().is_empty()
        {
            let is_planted_bug = is_planted(Bug::ShardsNotAwaited) && holdings.copies() > 0;
            if is_planted_bug || cx.placement.are_enough_pieces(code, &holdings) {
                return Step::Submit;
            }
        }
        if self.awaits_shards() {
            return Step::Continue;
        }
        // From here on the write uses whole copies, so it cancels the shards that were not sent.
        for ((_, piece), attempt) in &mut self.attempts {
            if *piece != Piece::Whole && matches!(attempt, Attempt::Due { .. }) {
                *attempt = Attempt::Failed(cx.now.instant);
            }
        }
        self.advance_copies(cx, health, &holdings.wholes().collect())
    }

    /// Returns whether shards are on their way, and all of them may still be pinned in time.
    fn awaits_shards(&self) -> bool {
        let mut is_any_pending = false;
        for ((_, piece), attempt) in &self.attempts {
            if *piece == Piece::Whole || matches!(attempt, Attempt::Held(_)) {
                continue;
            }
            if !attempt.is_pending() {
                return false;
            }
            is_any_pending = true;
        }
        is_any_pending
    }

    /// Decides the next step of a write that uses whole copies, and adds the attempts that it
    /// needs. `holders` are the nodes that have pinned a whole copy.
    fn advance_copies(
        &mut self,
        cx: &Context<'_, impl Store>,
        health: &PeerHealth,
        holders: &BTreeSet<NodeId>,
    ) -> Step {
        let me = cx.me();
        let stays_local = !needs_peer(cx, self.block.size);
        let needs_one = stays_local || cx.placement.keeps_one_copy() || is_planted(Bug::OneCopy);
        let needed = if needs_one { 1 } else { 2 };
        let lacks_own_copy = self.must_keep_here(cx) && !holders.contains(&me);
        if holders.len() >= needed && !lacks_own_copy {
            // There are enough copies. The write still waits for this node's own copy, and for a
            // copy in a second zone, if they are on their way.
            let awaits_own_copy = self
                .nodes_with_copy_attempt(Attempt::is_pending)
                .any(|id| id == me);
            if awaits_own_copy {
                return Step::Continue;
            }
            if needed > 1 && self.try_second_zone(cx, health, holders) {
                return Step::Continue;
            }
            return Step::Submit;
        }
        if lacks_own_copy && let Some(Attempt::NoRoom) = self.attempts.get(&(me, Piece::Whole)) {
            let why = "this node cannot store the upload; its log says why".to_owned();
            return Step::Fail(WriteError::Store(StoreError(why)));
        }

        let mut targets = cx.placement.push_targets(cx.members, self.block);
        if stays_local {
            targets.retain(|target| target.id == me);
        }
        self.add_attempts(cx, health, &targets, holders, needed);

        let pending = self.nodes_with_copy_attempt(Attempt::is_pending).count();
        if pending > 0 {
            return Step::Continue;
        }

        // No answer is expected soon. An only voter makes do with its own copy.
        if cx.log.is_only_voter() && !lacks_own_copy {
            return Step::Submit;
        }
        // The write fails only if there are enough nodes, and it is room that they lack.
        if targets.len() >= needed && self.count_with_room(&targets) < needed {
            return Step::Fail(WriteError::NoRoom);
        }
        // A late node may still answer, and one that has failed is asked again after a pause.
        Step::Continue
    }

    /// Tries to get a copy in a second zone if all `holders` are in the same one. Returns whether
    /// such a copy is on its way, so that the write should wait for it.
    ///
    /// If no node outside that zone was asked yet, plans to ask a replica there, even a slow one.
    fn try_second_zone(
        &mut self,
        cx: &Context<'_, impl Store>,
        health: &PeerHealth,
        holders: &BTreeSet<NodeId>,
    ) -> bool {
        // A node without a known zone shares no zone with any node.
        let is_elsewhere = |node: NodeId| {
            holders
                .iter()
                .any(|holder| !cx.placement.share_zone(*holder, node))
        };
        let holders_span_zones = holders.iter().copied().any(is_elsewhere);
        if holders_span_zones {
            return false;
        }

        // All holders are in one zone, so `is_elsewhere` now means outside that zone.
        let has_asked_elsewhere = self.nodes_with_copy_attempt(|_| true).any(is_elsewhere);
        if !has_asked_elsewhere {
            let mut targets = cx.placement.push_targets(cx.members, self.block);
            targets.retain(|it| it.is_replica && is_elsewhere(it.id) && is_reachable(cx, it.id));
            if let Some(target) = self.best_untried(cx, health, &targets, holders) {
                self.add_attempt(target.id);
            }
        }
        // A large piece may be late only because the link between the zones is narrow.
        let is_large = self.is_large();
        self.nodes_with_copy_attempt(|it| it.is_pending() || (is_large && it.is_running()))
            .any(|node| is_elsewhere(node) && is_reachable(cx, node))
    }

    /// Plans to ask `node` for a whole copy. The request brings the bytes only if the block is
    /// staged. A block that was stored here already is probably stored at that node too.
    fn add_attempt(&mut self, node: NodeId) {
        let has_bytes = self.is_staged;
        self.attempts
            .insert((node, Piece::Whole), Attempt::Due { has_bytes });
    }

    /// Counts the `targets` that have the block, or may have room for it.
    fn count_with_room(&self, targets: &[PushTarget]) -> usize {
        let has_room = |target: &&PushTarget| match self.attempts.get(&(target.id, Piece::Whole)) {
            Some(attempt) => *attempt != Attempt::NoRoom,
            None => target.has_room,
        };
        targets.iter().filter(has_room).count()
    }

    /// Plans whole copies for the healthy replicas among the `targets`, and for as many other
    /// nodes as it takes to get `needed` copies.
    fn add_attempts(
        &mut self,
        cx: &Context<'_, impl Store>,
        health: &PeerHealth,
        targets: &[PushTarget],
        holders: &BTreeSet<NodeId>,
        needed: usize,
    ) {
        // Healthy replicas get more copies than the write needs, unless the block will get shards.
        let wanted = match self.code {
            Some(_) => needed,
            None => needed.max(cx.placement.pushed_copies()),
        };
        let mut chosen = holders.clone();
        chosen.extend(self.nodes_with_copy_attempt(Attempt::is_pending));
        let max_chosen = self.max_copies(wanted);

        while let Some(target) = self.best_untried(cx, health, targets, &chosen) {
            let is_required = target.id == cx.me() && self.must_keep_here(cx);
            let is_healthy_replica =
                target.is_replica && health.is_healthy(cx, target.id, self.block);
            let limit = if is_healthy_replica { wanted } else { needed };
            let has_enough = chosen.len() >= limit.min(max_chosen);
            if has_enough && !is_required {
                return;
            }
            self.add_attempt(target.id);
            chosen.insert(target.id);
        }
    }

    /// Returns how many whole copies may be pinned or pending, if `wanted` is the goal.
    ///
    /// Large pushes may be late because this node's link is full, and more of them would only slow
    /// it further. So the late ones count too, and the total may exceed the goal by only two.
    fn max_copies(&self, wanted: usize) -> usize {
        if !self.is_large() {
            return usize::MAX;
        }
        let late = self.nodes_with_copy_attempt(|attempt| attempt == Attempt::Late);
        (wanted + 2).saturating_sub(late.count())
    }

    /// Returns the best of the `targets` that has room, was not asked yet, and is not among the
    /// `chosen` nodes.
    fn best_untried(
        &self,
        cx: &Context<'_, impl Store>,
        health: &PeerHealth,
        targets: &[PushTarget],
        chosen: &BTreeSet<NodeId>,
    ) -> Option<PushTarget> {
        let untried = targets.iter().copied().filter(|target| {
            let is_tried = self.attempts.contains_key(&(target.id, Piece::Whole));
            target.has_room && !is_tried && !chosen.contains(&target.id)
        });
        untried.min_by_key(|&PushTarget { id, is_replica, .. }| {
            let is_me = id == cx.me();
            let is_required = is_me && self.must_keep_here(cx);
            let is_healthy = health.is_healthy(cx, id, self.block);
            let is_local_replica = is_me && is_replica;
            let is_in_chosen_zone = chosen
                .iter()
                .any(|other| cx.placement.share_zone(id, *other));
            // Only replicas are compared by distance. Other nodes keep their order.
            let distance = is_replica.then(|| health.round_trip(id));
            // The criteria, the most important first. `Reverse` prefers true to false. In a tie,
            // the order of `targets` decides.
            (
                Reverse(is_required),
                Reverse(is_healthy),
                Reverse(is_replica),
                Reverse(is_local_replica),
                is_in_chosen_zone,
                distance,
            )
        })
    }
}
