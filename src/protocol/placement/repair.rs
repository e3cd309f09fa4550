//! Repair (re-replication and rebalancing): a node compares the blocks that it keeps with those
//! that it should keep.
//!
//! A repair round takes blocks from the repair queue. For each block that this node stores or
//! may have to store, it asks the likely holders whether they have a replica. If placement assigns
//! the block to this node, the node fetches it. If placement assigns it to other nodes (its
//! replicas) and they already have it, the node starts a handoff, which turns its surplus replica
//! into cache. The same procedure handles new uploads, failed nodes and nodes that are being
//! drained. `coding` has the same decision for blocks with an erasure code.
//!
//! Fetches are throttled to the configured repair rate. If no trusted peer has a replica, the
//! block is at risk, so its fetch is not throttled.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use rand::RngExt;
use rand::seq::{IteratorRandom, SliceRandom};

use super::handoff::Surplus;
use super::replica_count::ReplicaCount;
use super::shard_queue::WantedShard;
use super::{Context, Pending, Placement};
use crate::io::{Counting, Persist};
use crate::model::error::StoreError;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::item::KeyHash;
use crate::model::layout::code::Piece;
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
/// A round of small blocks that leaves none due is followed by so much rest for each peer asked,
/// and by at most [`LONGEST_REST`]. Steady uploads then share their calls, which cost far more than
/// a further block in one.
const REST_FOR_PEER: Duration = Duration::from_millis(100);
const LONGEST_REST: Duration = Duration::from_secs(2);
/// At this repair round of a block that lacks copies, a node without room for it makes the others
/// look.
const RELIEF_AT: u32 = 3;
/// After so many repair rounds with [`Verdict::Alert`], a node makes the others look.
const ALERT_EVERY: u32 = 4;
/// One block delays the next fetch at most so long, because a guest may name it with a false
/// size. A block that takes longer shares the rate with the next ones.
const LONGEST_TURN: Duration = Duration::from_secs(30);
/// How many of the records that name one block are read at a time.
pub(super) const MAX_CLAIMANTS: usize = 1024;

/// What a node does about a block.
pub(super) enum Verdict {
    Nothing,
    /// Keep its cached copy, or else fetch one.
    KeepWhole,
    FetchShard(WantedShard),
    /// Stop waiting for a whole copy.
    Waive,
    HandOff(Surplus),
    /// Look again later, and make the other nodes look if that does not help.
    Alert,
    /// Look again later.
    Wait,
    /// Forget it until its owner gives enough, so that a guest cannot fill the repair queue.
    Decline,
}

impl Placement {
    /// Ends a handoff and begins a repair round if they are due.
    pub(crate) fn repair(&mut self, cx: &mut Context<'_, impl Store>) -> Result<(), StoreError> {
        self.end_handoff(cx)?;
        self.begin_repair(cx)?;
        self.end_counts(cx)?;
        self.fetch_shards(cx);
        Ok(())
    }

    /// Begins a repair round if one is due.
    fn begin_repair(&mut self, cx: &mut Context<'_, impl Store>) -> Result<(), StoreError> {
        if self.repair_due().is_none_or(|due| due > cx.now.instant) {
            return Ok(());
        }
        self.next_round = cx.now.instant + REPAIR_INTERVAL;
        let repair_queue = &mut self.repair_queue;
        let store = cx.records.store();
        let mut hashes = repair_queue.take_due(
            cx.now.instant,
            if repair_queue.is_sweeping() {
                MAX_COUNTED / 2
            } else {
                MAX_COUNTED
            },
        );
        // A sweep does not run ahead of the transfers that it causes.
        if cx.transfers.count() < MAX_WANTS / 2 && !self.shard_queue.is_crowded()
            || self.copies.is_none()
        {
            let most = MAX_COUNTED - hashes.len();
            hashes.extend(
                repair_queue.take_page(cx.now.instant, most, |after| store.claimed(after, most))?,
            );
        }
        let mut blocks = Vec::new();
        for hash in hashes {
            match self.as_named(cx, hash)? {
                Some(block) if self.is_concerned(cx, &block)? => blocks.push(block),
                // One record is about to drop the block. Another one may still name it.
                None if cx.records.store().names(hash)?.is_some() => {
                    self.repair_queue.note(hash, cx.now.instant)
                }
                Some(_) | None => self.finish_repair(cx, hash),
            }
        }
        let are_small = blocks.iter().all(|block| block.size <= SMALL);
        self.begin_count(cx, None, blocks, Counting::All);
        if are_small
            && self
                .repair_queue
                .deadline()
                .is_none_or(|due| due > cx.now.instant)
        {
            let peers = self.counts.get(&None).map_or(0, |count| {
                u32::try_from(count.open.len()).unwrap_or(u32::MAX)
            });
            self.next_round =
                cx.now.instant + (REST_FOR_PEER * peers).clamp(REPAIR_INTERVAL, LONGEST_REST);
        }
        Ok(())
    }

    /// A block that a live version names, with its true size if it is here.
    fn as_named(
        &self,
        cx: &mut Context<'_, impl Store>,
        hash: ContentHash,
    ) -> Result<Option<Missing>, StoreError> {
        let copy = cx.records.store().copy(hash)?;
        Ok(self.as_any_owner_names(cx, hash)?.map(|named| Missing {
            size: copy.map_or(named.size, |copy| copy.size),
            ..named
        }))
    }

    /// A block as a trusted owner names it, or else as a random owner does. A guest can name
    /// another owner's block with a false size, under which no node has it.
    pub(crate) fn as_any_owner_names(
        &self,
        cx: &mut Context<'_, impl Store>,
        hash: ContentHash,
    ) -> Result<Option<Missing>, StoreError> {
        let mut claimants = cx
            .records
            .store()
            .claimants(hash, KeyHash(0), MAX_CLAIMANTS)?;
        if claimants.len() == MAX_CLAIMANTS {
            claimants.extend(cx.records.store().claimants(
                hash,
                KeyHash(cx.rng.random()),
                MAX_CLAIMANTS,
            )?);
        }
        claimants.shuffle(cx.rng);
        let of_owners: BTreeMap<_, _> = claimants
            .into_iter()
            .map(|key| (key.blob.owner(), key))
            .collect();
        let trusted = [OwnerId::FOUNDER, cx.members.me().owner()]
            .into_iter()
            .find_map(|owner| of_owners.get(&Some(owner)).copied());
        // An overdrawn guest must not hold back a block of another one.
        let (beyond, within): (Vec<_>, Vec<_>) = of_owners
            .into_values()
            .partition(|key| self.is_beyond_share(cx.members, cx.records.store(), *key, 0));
        let any = within
            .into_iter()
            .choose(cx.rng)
            .or(beyond.first().copied());
        let Some(key) = trusted.or(any) else {
            return Ok(None);
        };
        let record = cx.records.record(key)?;
        let named = record
            .payloads()
            .filter_map(|payload| payload.blocks().find(|block| block.hash == hash));
        Ok(named.choose(cx.rng).map(|block| Missing::new(block, key)))
    }

    fn is_concerned(
        &self,
        cx: &Context<'_, impl Store>,
        &Missing { hash, size, .. }: &Missing,
    ) -> Result<bool, StoreError> {
        let Some(copies) = self.copies else {
            return cx.records.holds(hash);
        };
        let may_be_replica = self
            .possible_replicas(&Ranking::new(hash, &self.candidates), copies, size)
            .contains(&cx.me());
        Ok(may_be_replica
            || !cx.records.pieces(hash)?.is_empty()
            || cx.records.store().awaits(hash)?)
    }

    fn finish_repair(&mut self, cx: &mut Context<'_, impl Store>, hash: ContentHash) {
        self.repair_queue.finish(hash);
        self.shard_queue.cancel(hash);
        if self.copies.is_some() {
            cx.transfers.drop_planned(hash, cx.now.instant);
        }
    }

    /// Acts on the replica count of a repair round.
    pub(super) fn end_repair(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        count: &ReplicaCount,
    ) -> Result<(), StoreError> {
        // If no transfer is planned, the turns taken so far were those of repairs that were called
        // off.
        if cx.transfers.count() == 0 {
            self.next_fetch = self.next_fetch.min(cx.now.instant + LONGEST_TURN);
        }
        let mut keeping = Vec::new();
        let mut leaving = Vec::new();
        for block @ &Missing { hash, .. } in &count.blocks {
            let holdings = count.holdings(cx, hash)?;
            let (verdict, wanted) = match self.code_of(cx.records, block.block())? {
                Some(code) => (
                    self.judge_coded(cx, block.block(), code, count, &holdings),
                    code.parity() + 1,
                ),
                None => (
                    self.judge_whole(cx, block, count, &holdings),
                    self.copies.unwrap_or(0),
                ),
            };
            let is_short = holdings.copies() < wanted;
            let attempts = self.repair_queue.attempts(hash).unwrap_or(0);
            if !matches!(verdict, Verdict::FetchShard(_)) {
                self.shard_queue.cancel(hash);
            }
            match amend(cx, hash, &holdings, verdict)? {
                Verdict::Nothing if is_short => {
                    self.needs_relief |=
                        holdings.at(cx.me()).next().is_none() && attempts == RELIEF_AT
                }
                Verdict::Nothing | Verdict::Decline => {
                    self.finish_repair(cx, hash);
                    continue;
                }
                Verdict::Wait => {}
                Verdict::Alert => self.needs_relief |= attempts % ALERT_EVERY == ALERT_EVERY - 1,
                Verdict::KeepWhole if cx.records.store().copy(hash)?.is_some() => {
                    keeping.push((hash, KeepingChange::Keep))
                }
                Verdict::KeepWhole => self.plan_fetch(cx, block, &holdings)?,
                Verdict::FetchShard(wanted) => self.shard_queue.plan(wanted, cx.now.instant),
                Verdict::Waive => keeping.push((hash, KeepingChange::Waive)),
                Verdict::HandOff(surplus) => leaving.push((block, surplus)),
            }
            self.repair_queue
                .put_off(hash, is_short, cx.now.instant, cx.rng);
        }
        if !keeping.is_empty() {
            self.persist(
                cx,
                Persist {
                    keeping,
                    ..Persist::default()
                },
                Pending::default(),
            );
        }
        self.begin_handoff(cx, leaving)
    }

    /// What this node does about a block that should have whole copies.
    fn judge_whole(
        &self,
        cx: &Context<'_, impl Store>,
        &Missing { hash, size, key }: &Missing,
        count: &ReplicaCount,
        holdings: &Holdings,
    ) -> Verdict {
        let me = cx.me();
        let is_whole = |id| holdings.has(id, Piece::Whole);
        let mut replicas = vec![me];
        if let Some(copies) = self.copies {
            let ranking = Ranking::new(hash, &self.candidates);
            let possible = ranking.possible_replicas(copies, size);
            // A silent node keeps its place until it has been away for too long.
            replicas = ranking.replicas(copies, |Candidate { id, offer, .. }| {
                possible.contains(id)
                    && (offer.fits(size) || is_whole(*id) || *id != me && count.is_silent(*id))
            });
        }
        let is_replica = replicas.contains(&me);
        replicas.retain(|id| is_whole(*id));
        let pieces = Vec::from_iter(
            holdings
                .at(me)
                .filter(|piece| !is_replica || *piece != Piece::Whole),
        );
        match (is_replica, is_whole(me)) {
            (true, false)
                if !has_trusted_copy(cx, holdings)
                    && self.is_beyond_share(cx.members, cx.records.store(), key, 0) =>
            {
                let will_sweep = key
                    .blob
                    .owner()
                    .is_some_and(|owner| self.overdrawn.contains(&owner));
                if will_sweep && !count.has_gaps {
                    Verdict::Decline
                } else {
                    Verdict::Wait
                }
            }
            (true, false) => Verdict::KeepWhole,
            _ if pieces.is_empty() => Verdict::Nothing,
            (true, true) => Verdict::HandOff(Surplus {
                pieces,
                replicas: vec![me],
                code: None,
            }),
            (false, _) if self.suffice(cx.members, replicas.iter().copied()) => {
                Verdict::HandOff(Surplus {
                    pieces,
                    replicas,
                    code: None,
                })
            }
            (false, _) => Verdict::Wait,
        }
    }

    /// How long so many bytes delay the next fetch.
    pub(super) fn turn_of(&self, bytes: u64) -> Duration {
        Duration::from_micros(
            bytes
                .saturating_mul(1_000_000)
                .checked_div(self.config.repair_rate)
                .unwrap_or(0),
        )
        .min(LONGEST_TURN)
    }

    /// Wants a block, as soon as the repair rate allows it.
    fn plan_fetch(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        block: &Missing,
        holdings: &Holdings,
    ) -> Result<(), StoreError> {
        if cx.transfers.wants(block.hash) {
            return Ok(());
        }
        // A block that no trusted node keeps is in danger, or its size is a lie. It neither waits
        // nor delays others. After a wide code was turned off, a count may see only some of the
        // shards.
        let rate = NonZeroU64::new(self.config.repair_rate)
            .filter(|_| has_trusted_copy(cx, holdings) || !holdings.shards().is_empty());
        let mut holders = Vec::from_iter(holdings.nodes().into_iter().filter(|id| *id != cx.me()));
        holders.shuffle(cx.rng);
        holders.sort_by_key(|id| holdings.has(*id, Piece::Whole));
        let candidates: Vec<NodeId> = cx
            .records
            .writer_of(block)?
            .into_iter()
            .chain(holders)
            .collect();
        let Some(rate) = rate else {
            cx.transfers
                .want(block.clone(), &candidates, None, cx.now.instant);
            return Ok(());
        };
        let at = self.next_fetch.max(cx.now.instant);
        if cx
            .transfers
            .want_as_repair(block.clone(), &candidates, rate, at)
        {
            self.next_fetch = at + self.turn_of(block.size);
        }
        Ok(())
    }
}

/// Whether the word of trusted nodes says that the block can be read.
fn has_trusted_copy(cx: &Context<'_, impl Store>, holdings: &Holdings) -> bool {
    holdings
        .wholes()
        .any(|id| id == cx.me() || cx.members.trusts(id))
        || holdings.readable_code().is_some()
}

/// Adds what only the store knows to a verdict.
fn amend(
    cx: &Context<'_, impl Store>,
    hash: ContentHash,
    holdings: &Holdings,
    verdict: Verdict,
) -> Result<Verdict, StoreError> {
    let store = cx.records.store();
    if let Verdict::HandOff(surplus) = &verdict
        && surplus.pieces == [Piece::Whole]
        && store.is_shard(hash)?
    {
        // The store would refuse. The end of that shard brings another repair round.
        return Ok(Verdict::Nothing);
    }
    if matches!(verdict, Verdict::Nothing) && store.awaits(hash)? {
        return Ok(
            if !cx.transfers.is_coming(hash) && has_trusted_copy(cx, holdings) {
                Verdict::Waive
            } else {
                Verdict::Wait
            },
        );
    }
    Ok(verdict)
}
