//! Repair (re-replication and rebalancing): a node compares the blocks that it keeps with those
//! that it should keep.
//!
//! A repair round takes blocks from the repair queue. For each block that this node stores or
//! may have to store, it asks the likely holders whether they have a copy. If placement assigns
//! the block to this node, the node fetches it. If placement assigns it to other nodes (its
//! replicas) and they already have it, the node starts a handoff, which turns its surplus copy
//! into cache. The same procedure handles missed pushes, failed nodes and nodes that are being
//! drained. `coding` has the same decision for blocks with an erasure code.
//!
//! A new block is normally pushed to all its replicas. So a node that has just what it should of a
//! new block asks nobody. A node that lacks its piece, or has a surplus one, starts the round.
//!
//! Fetches are throttled to the configured repair rate. If no trusted peer has a copy, the
//! block is at risk, so its fetch is not throttled.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use rand::RngExt;
use rand::seq::{IteratorRandom, SliceRandom};

use super::handoff::Surplus;
use super::replica_count::ReplicaCount;
use super::shard_queue::WantedShard;
use super::{Context, PendingPersist, Placement, REPAIR_ROUND};
use crate::io::{Counting, Persist};
use crate::model::blocks::Block;
use crate::model::error::StoreError;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::item::{KeyHash, RecordKey};
use crate::model::layout::code::{Piece, Shard};
use crate::model::layout::holdings::Holdings;
use crate::model::layout::rendezvous::{Candidate, Ranking};
use crate::model::layout::retention::KeepingChange;
use crate::model::owner::OwnerId;
use crate::placement::transfer::{MAX_WANTS, SMALL};
use crate::store::{Missing, Store};
use crate::wire::MAX_COUNTED;

/// The least time between two repair rounds. A guess: they take at most a quarter of the core's
/// time.
const REPAIR_INTERVAL: Duration = Duration::from_millis(25);
/// After a round of small blocks that leaves no block due, repair rests this long for each peer
/// that it has asked, and at most for [`LONGEST_REST`]. Steady uploads then share their calls. A
/// call costs far more than a further block in a call.
const REST_FOR_PEER: Duration = Duration::from_millis(100);
const LONGEST_REST: Duration = Duration::from_secs(2);
/// If a block still lacks copies after this many repair rounds, a node that does not keep it makes
/// the other nodes check their blocks.
const RELIEF_AT: u32 = 3;
/// After this many repair rounds with [`RepairAction::Alert`], a node makes the other nodes check
/// their blocks.
const ALERT_EVERY: u32 = 4;
/// One block delays the next fetch by at most this time, because a guest may reference it with a
/// false size. A block that takes longer shares the repair rate with the next ones.
const MAX_FETCH_DELAY: Duration = Duration::from_secs(30);
/// How many of the records that reference one block are read at a time.
pub(super) const MAX_REFERENCES: usize = 1024;

/// What a repair round decides to do about a block at this node.
pub(super) enum RepairAction {
    Nothing,
    /// Keep the cached copy, or fetch a copy if there is none.
    KeepWhole,
    FetchShard(WantedShard),
    /// Make the store stop waiting for a whole copy, which will not come.
    Waive,
    HandOff(Surplus),
    /// Check again later. If that does not help, make the other nodes check their blocks.
    Alert,
    /// Check again later.
    Wait,
    /// Forget the block until its owner is within its quota, so that a guest cannot fill the repair
    /// queue.
    Decline,
}

impl Placement {
    /// Does the repair work that is due: ends a handoff, begins a repair round, acts on finished
    /// replica counts, and starts fetches of shards.
    pub(crate) fn repair(&mut self, cx: &mut Context<'_, impl Store>) -> Result<(), StoreError> {
        self.end_handoff(cx)?;
        self.begin_repair(cx)?;
        self.end_counts(cx)?;
        self.fetch_shards(cx);
        Ok(())
    }

    /// Begins a repair round if one is due: takes blocks from the queue, and counts their copies.
    fn begin_repair(&mut self, cx: &mut Context<'_, impl Store>) -> Result<(), StoreError> {
        let now = cx.now.instant;
        let is_due = self.next_repair_round().is_some_and(|at| at <= now);
        if !is_due {
            return Ok(());
        }
        self.next_round = now + REPAIR_INTERVAL;

        let mut blocks = Vec::new();
        for hash in self.take_blocks_to_check(cx)? {
            let is_new = self.repair_queue.take_new(hash);
            match self.referenced_block(cx, hash)? {
                Some(block) if is_new && self.is_in_place(cx, block.block())? => {
                    self.finish_repair(cx, hash)
                }
                Some(block) if self.concerns_me(cx, &block)? => blocks.push(block),
                // The record that was picked has just dropped the block, but the store still lists
                // references to it. Check again soon.
                None if cx.records.store().names(hash)?.is_some() => {
                    self.repair_queue.check_soon(hash, now)
                }
                Some(_) | None => self.finish_repair(cx, hash),
            }
        }
        let are_all_small = blocks.iter().all(|block| block.size <= SMALL);
        self.begin_count(cx, REPAIR_ROUND, blocks, Counting::All);

        let is_more_due = self.repair_queue.deadline().is_some_and(|at| at <= now);
        if are_all_small && !is_more_due {
            self.next_round = now + self.rest_after_round();
        }
        Ok(())
    }

    /// Takes the blocks of the next repair round: those that are due, and the next page of a sweep.
    fn take_blocks_to_check(
        &mut self,
        cx: &Context<'_, impl Store>,
    ) -> Result<BTreeSet<ContentHash>, StoreError> {
        let now = cx.now.instant;
        // A sweep gets at least half of the round.
        let max_due = if self.repair_queue.is_sweeping() {
            MAX_COUNTED / 2
        } else {
            MAX_COUNTED
        };
        let mut hashes = self.repair_queue.take_due(now, max_due);

        // A sweep does not run ahead of the transfers that it causes.
        let has_backlog = cx.transfers.count() >= MAX_WANTS / 2 || self.shard_queue.is_crowded();
        if !has_backlog || self.copies.is_none() {
            let limit = MAX_COUNTED - hashes.len();
            let read_page = |after| cx.records.store().referenced(after, limit);
            hashes.extend(self.repair_queue.take_sweep_page(now, limit, read_page)?);
        }
        Ok(hashes)
    }

    /// Returns how long to rest after the repair round that has just begun: [`REST_FOR_PEER`] for
    /// each peer that it has asked, within limits. The rest lets more blocks share the next round's
    /// calls.
    fn rest_after_round(&self) -> Duration {
        let asked_peers = match self.counts.get(&REPAIR_ROUND) {
            Some(count) => u32::try_from(count.unanswered.len()).unwrap_or(u32::MAX),
            None => 0,
        };
        (REST_FOR_PEER * asked_peers).clamp(REPAIR_INTERVAL, LONGEST_REST)
    }

    /// Returns a reference to a block, with the block's true size if this node has a copy. Returns
    /// `None` if no reference was found.
    fn referenced_block(
        &self,
        cx: &mut Context<'_, impl Store>,
        hash: ContentHash,
    ) -> Result<Option<Missing>, StoreError> {
        let local_copy = cx.records.store().copy(hash)?;
        let Some(mut block) = self.pick_reference(cx, hash)? else {
            return Ok(None);
        };
        if let Some(copy) = local_copy {
            block.size = copy.size;
        }
        Ok(Some(block))
    }

    /// Picks one of the references to a block, and returns its record and the size that it states.
    /// Returns `None` if there is no reference, or if the chosen record has just dropped the block.
    ///
    /// The choice is random, because a guest can reference another owner's block with a false size,
    /// under which no node has it.
    pub(crate) fn pick_reference(
        &self,
        cx: &mut Context<'_, impl Store>,
        hash: ContentHash,
    ) -> Result<Option<Missing>, StoreError> {
        let Some(key) = self.pick_referencing_record(cx, hash)? else {
            return Ok(None);
        };
        let record = cx.records.record(key)?;
        let references = record
            .payloads()
            .filter_map(|payload| payload.blocks().find(|block| block.hash == hash));
        let block = references.choose(cx.rng);
        Ok(block.map(|block| Missing::new(block, key)))
    }

    /// Picks a random record that references a block. Prefers a trusted owner, then any owner
    /// within its quota, so that an overdrawn guest cannot hold back a block of another owner.
    fn pick_referencing_record(
        &self,
        cx: &mut Context<'_, impl Store>,
        hash: ContentHash,
    ) -> Result<Option<RecordKey>, StoreError> {
        let store = cx.records.store();
        let mut keys = store.referrers(hash, KeyHash(0), MAX_REFERENCES)?;
        if keys.len() == MAX_REFERENCES {
            // There may be more references. A page from a random position gives each of them a
            // chance.
            let start = KeyHash(cx.rng.random());
            keys.extend(store.referrers(hash, start, MAX_REFERENCES)?);
        }

        // Keep one random record of each owner.
        keys.shuffle(cx.rng);
        let by_owner: BTreeMap<_, _> = keys
            .into_iter()
            .map(|key| (key.blob.owner(), key))
            .collect();

        let of_founder = by_owner.get(&Some(OwnerId::FOUNDER)).copied();
        let of_my_owner = by_owner.get(&Some(cx.members.me().owner())).copied();
        let (overdrawn, within_quota): (Vec<_>, Vec<_>) = by_owner
            .into_values()
            .partition(|key| self.is_over_quota(cx.members, store, *key, 0));
        let any_within_quota = within_quota.into_iter().choose(cx.rng);
        let any_overdrawn = overdrawn.first().copied();
        Ok(of_founder
            .or(of_my_owner)
            .or(any_within_quota)
            .or(any_overdrawn))
    }

    /// Returns whether a block concerns this node: the node may have to keep it, keeps a piece of
    /// it, or waits for it.
    fn concerns_me(
        &self,
        cx: &Context<'_, impl Store>,
        block: &Missing,
    ) -> Result<bool, StoreError> {
        let Some(copies) = self.copies else {
            // A node that keeps everything fetches its missing blocks without repair rounds.
            return cx.records.holds(block.hash);
        };
        let ranking = Ranking::new(block.hash, &self.candidates);
        let possible_replicas = self.possible_replicas(&ranking, copies, block.size);
        if possible_replicas.contains(&cx.me()) {
            return Ok(true);
        }
        let keeps_piece = !cx.records.pieces(block.hash)?.is_empty();
        Ok(keeps_piece || cx.records.store().awaits(block.hash)?)
    }

    /// Returns whether a new block needs no repair round at this node. That is so if this node has
    /// exactly the piece that it should have, and all replicas are live and trusted, so that they
    /// will get their own pieces.
    fn is_in_place(&self, cx: &Context<'_, impl Store>, block: Block) -> Result<bool, StoreError> {
        let Some(copies) = self.copies else {
            // This node keeps everything, so the ranking below does not say what it should have.
            return Ok(false);
        };
        // A full node is a replica only if it has a piece already, which only a round finds out.
        let is_full = |node: &Candidate| node.offer.gives() && !node.offer.fits(block.size);
        if self.candidates.iter().any(is_full) {
            return Ok(false);
        }

        let ranking = Ranking::new(block.hash, &self.candidates);
        let code = self.code_of(cx.records, block)?;
        let (replicas, are_enough) = match code {
            Some(code) => ranking.shard_replicas(code, |_| true),
            None => {
                let replicas = ranking.replicas(copies, |_| true);
                let are_enough = replicas.len() == copies;
                (replicas, are_enough)
            }
        };
        let is_trusted = |id: &NodeId| *id == cx.me() || cx.members.trusts(*id);
        let are_reliable =
            are_enough && self.are_all_live(&replicas) && replicas.iter().all(is_trusted);
        if !are_reliable {
            return Ok(false);
        }

        let is_replica = replicas.contains(&cx.me());
        let has_right_pieces = match cx.records.pieces(block.hash)?[..] {
            [] => !is_replica,
            // Both sides are `None` for a whole copy of a block without a code.
            [piece] => is_replica && piece.shard().map(Shard::code) == code,
            // Of several pieces, at least one is surplus.
            _ => false,
        };
        // If the store still waits for the block, for example to replace a damaged copy, a round is
        // needed anyway.
        Ok(has_right_pieces && !cx.records.store().awaits(block.hash)?)
    }

    /// Removes a block from the repair queue, and cancels the fetches that were planned for it.
    fn finish_repair(&mut self, cx: &mut Context<'_, impl Store>, hash: ContentHash) {
        self.repair_queue.finish(hash);
        self.shard_queue.cancel(hash);
        if self.copies.is_some() {
            cx.transfers.drop_planned(hash, cx.now.instant);
        }
    }

    /// Ends a repair round: decides what to do about each block that was counted, and does it.
    pub(super) fn end_repair(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        count: &ReplicaCount,
    ) -> Result<(), StoreError> {
        // `next_fetch` paces repairs. If no transfer is planned, a long delay can only come from
        // repairs that were cancelled, so it is capped.
        if cx.transfers.count() == 0 {
            self.next_fetch = self.next_fetch.min(cx.now.instant + MAX_FETCH_DELAY);
        }

        let mut persist = Persist::default();
        let mut surpluses = Vec::new();
        for block in &count.blocks {
            let hash = block.hash;
            let holdings = count.holdings(cx, hash)?;
            let code = self.code_of(cx.records, block.block())?;
            let action = match code {
                Some(code) => self.decide_coded(cx, block.block(), code, count, &holdings),
                None => self.decide_whole(cx, block, count, &holdings),
            };
            let wanted_copies = match code {
                Some(code) => code.parity() + 1,
                None => self.copies.unwrap_or(0),
            };
            let is_under_replicated = holdings.copies() < wanted_copies;
            let attempts = self.repair_queue.attempts(hash);
            if !matches!(action, RepairAction::FetchShard(_)) {
                self.shard_queue.cancel(hash);
            }

            match adjust_for_store(cx, hash, &holdings, action)? {
                RepairAction::Nothing if is_under_replicated => {
                    let has_piece = holdings.at(cx.me()).next().is_some();
                    // This node cannot add a copy. If the block stays short of copies, it makes the
                    // other nodes check their blocks.
                    self.needs_relief |= !has_piece && attempts == RELIEF_AT;
                }
                RepairAction::Nothing | RepairAction::Decline => {
                    self.finish_repair(cx, hash);
                    continue;
                }
                // The block is only checked again, after the backoff below.
                RepairAction::Wait => {}
                RepairAction::Alert => {
                    // Every few attempts, make the other nodes check their blocks.
                    self.needs_relief |= attempts % ALERT_EVERY == ALERT_EVERY - 1
                }
                RepairAction::KeepWhole if cx.records.store().copy(hash)?.is_some() => {
                    persist.keeping.push((hash, KeepingChange::Keep))
                }
                RepairAction::KeepWhole => self.plan_fetch(cx, block, &holdings)?,
                RepairAction::FetchShard(shard) => self.shard_queue.plan(shard, cx.now.instant),
                RepairAction::Waive => persist.keeping.push((hash, KeepingChange::Waive)),
                RepairAction::HandOff(surplus) => surpluses.push((block, surplus)),
            }
            self.repair_queue
                .back_off(hash, is_under_replicated, cx.now.instant, cx.rng);
        }

        if !persist.keeping.is_empty() {
            self.persist(cx, persist, PendingPersist::default());
        }
        self.begin_handoff(cx, surpluses)
    }

    /// Decides what this node does about a block that should have whole copies.
    fn decide_whole(
        &self,
        cx: &Context<'_, impl Store>,
        block: &Missing,
        count: &ReplicaCount,
        holdings: &Holdings,
    ) -> RepairAction {
        let me = cx.me();
        let mut replicas = self.whole_replicas(me, block, count, holdings);
        let is_replica = replicas.contains(&me);
        if is_replica && !holdings.has(me, Piece::Whole) {
            return self.decide_missing_copy(cx, block.key, count, holdings);
        }

        let mut pieces: Vec<Piece> = holdings.at(me).collect();
        if is_replica {
            // A replica gives up only its shards, and its own whole copy confirms that handoff.
            pieces.retain(|piece| *piece != Piece::Whole);
            replicas = vec![me];
        } else {
            replicas.retain(|id| holdings.has(*id, Piece::Whole));
        }

        if pieces.is_empty() {
            RepairAction::Nothing
        } else if is_replica || self.are_enough_copies(cx.members, replicas.iter().copied()) {
            RepairAction::HandOff(Surplus {
                pieces,
                replicas,
                code: None,
            })
        } else {
            RepairAction::Wait
        }
    }

    /// Returns the nodes that should keep whole copies of a block. Returns only `me` if this node
    /// keeps everything.
    fn whole_replicas(
        &self,
        me: NodeId,
        block: &Missing,
        count: &ReplicaCount,
        holdings: &Holdings,
    ) -> Vec<NodeId> {
        let Some(copies) = self.copies else {
            return vec![me];
        };
        let ranking = Ranking::new(block.hash, &self.candidates);
        let possible_replicas = ranking.possible_replicas(copies, block.size);
        ranking.replicas(copies, |Candidate { id, offer, .. }| {
            // A silent node keeps its place until it has been away for too long.
            let is_silent = *id != me && count.is_silent(*id);
            let can_keep = offer.fits(block.size) || holdings.has(*id, Piece::Whole) || is_silent;
            possible_replicas.contains(id) && can_keep
        })
    }

    /// Decides what a replica does that lacks its whole copy. It gets the copy, unless the record
    /// `key` belongs to an overdrawn guest and no trusted node has the block yet.
    fn decide_missing_copy(
        &self,
        cx: &Context<'_, impl Store>,
        key: RecordKey,
        count: &ReplicaCount,
        holdings: &Holdings,
    ) -> RepairAction {
        if has_trusted_copy(cx, holdings)
            || !self.is_over_quota(cx.members, cx.records.store(), key, 0)
        {
            return RepairAction::KeepWhole;
        }
        // Declining drops the block from the repair queue. That is safe only if a sweep of all
        // blocks will find it again, which happens when its owner leaves the `overdrawn` set. It
        // also needs the answers of all peers, because one whose call has failed may have a trusted
        // copy.
        let will_sweep = key
            .blob
            .owner()
            .is_some_and(|owner| self.overdrawn.contains(&owner));
        if will_sweep && !count.has_failed_call {
            RepairAction::Decline
        } else {
            RepairAction::Wait
        }
    }

    /// Returns how long a fetch of that many bytes delays the next fetch. A repair rate of zero
    /// means no limit.
    pub(super) fn time_at_repair_rate(&self, bytes: u64) -> Duration {
        let Some(bytes_per_second) = NonZeroU64::new(self.config.repair_rate) else {
            return Duration::ZERO;
        };
        let micros = bytes.saturating_mul(1_000_000) / bytes_per_second;
        Duration::from_micros(micros).min(MAX_FETCH_DELAY)
    }

    /// Schedules the download of a block for the time at which the repair rate allows it.
    fn plan_fetch(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        block: &Missing,
        holdings: &Holdings,
    ) -> Result<(), StoreError> {
        if cx.transfers.wants(block.hash) {
            return Ok(());
        }

        // The last source is tried first: the holders of whole copies, then of shards, then the
        // writer.
        let mut holders: Vec<NodeId> = holdings.nodes().into_iter().collect();
        holders.retain(|id| *id != cx.me());
        holders.shuffle(cx.rng);
        holders.sort_by_key(|id| holdings.has(*id, Piece::Whole));
        let mut sources = Vec::from_iter(cx.records.writer_of(block)?);
        sources.extend(holders);

        // A block that no trusted node keeps is at risk, or its size is false. It neither waits nor
        // delays others. Any shard counts here, because a count may see only some of the shards
        // after a wide code was turned off.
        let is_safe = has_trusted_copy(cx, holdings) || !holdings.shards().is_empty();
        if is_safe && let Some(rate) = NonZeroU64::new(self.config.repair_rate) {
            let start = self.next_fetch.max(cx.now.instant);
            let is_queued = cx
                .transfers
                .want_as_repair(block.clone(), &sources, rate, start);
            if is_queued {
                self.next_fetch = start + self.time_at_repair_rate(block.size);
            }
        } else {
            cx.transfers
                .want(block.clone(), &sources, None, cx.now.instant);
        }
        Ok(())
    }
}

/// Returns whether trusted nodes have a whole copy of a block, or enough shards to read it.
fn has_trusted_copy(cx: &Context<'_, impl Store>, holdings: &Holdings) -> bool {
    let is_trusted = |id| id == cx.me() || cx.members.trusts(id);
    holdings.wholes().any(is_trusted) || holdings.readable_code().is_some()
}

/// Corrects an action for what only the store knows: whether a piece is being pushed, whether the
/// block is also the file of a shard, and whether the store waits for the block.
fn adjust_for_store(
    cx: &Context<'_, impl Store>,
    hash: ContentHash,
    holdings: &Holdings,
    action: RepairAction,
) -> Result<RepairAction, StoreError> {
    let store = cx.records.store();
    let needs_piece = matches!(
        action,
        RepairAction::KeepWhole | RepairAction::FetchShard(_)
    );
    if needs_piece && store.is_being_pushed(hash) {
        return Ok(RepairAction::Wait);
    }
    if let RepairAction::HandOff(surplus) = &action
        && surplus.pieces == [Piece::Whole]
        && store.is_shard(hash)?
    {
        // The store would refuse the handoff. Another repair round follows when that shard is gone.
        return Ok(RepairAction::Nothing);
    }
    // The store expects a copy, for example to replace a damaged one. Tell it to stop waiting if no
    // transfer will bring one, and a trusted node has the block.
    if matches!(action, RepairAction::Nothing) && store.awaits(hash)? {
        if !cx.transfers.is_coming(hash) && has_trusted_copy(cx, holdings) {
            return Ok(RepairAction::Waive);
        }
        return Ok(RepairAction::Wait);
    }
    Ok(action)
}
