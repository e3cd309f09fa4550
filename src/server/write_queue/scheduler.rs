//! Decides whose turn it is, and which uploads are refused. The caller supplies the time.
//!
//! 1. Each client has a lane for its small blocks and one for its large ones. The lane that holds
//!    the fewest places goes next.
//! 2. Normally the oldest claim goes first, so clients that wait patiently only slow down.
//! 3. The node is *overloaded* for a while after a client has given up, or the queue has become
//!    long. Complete blocks then go first, and after them the newest uploads, whose clients are
//!    still there. An upload that has waited for [`SHORT_WAIT`] is refused. This is the adaptive
//!    LIFO of Maurer, *Fail at Scale* (ACM Queue, 2015).
//! 4. Uploads that are arriving keep their places while the node is busy, however slowly they then
//!    arrive, but for [`MAX_RECEIVING`] at most. If nothing happens for [`QUIET`], the node is only
//!    waiting for their clients, and gives the places to others.
//! 5. Writes that all hang, as in an election, lose their places after [`STALL`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::limit::{Limit, Measurement, places_for};
use super::{QueueStatus, Shed};
use crate::pool::{Client, Permit, Pool};

/// How long an upload waits at an overloaded node, or for a slot. With the time of its write, that
/// stays below five seconds.
pub(super) const SHORT_WAIT: Duration = Duration::from_secs(2);
/// How long it waits otherwise. SDKs and proxies give up after a minute.
pub(super) const LONG_WAIT: Duration = Duration::from_secs(45);
/// A client that closes its connection after so long a wait has given up. An earlier one may only
/// have closed its own direction.
pub(super) const LONG_ENOUGH_TO_LEAVE: Duration = Duration::from_secs(1);
/// How long a node counts as overloaded after the last sign of it.
pub(super) const OVERLOAD_LASTS: Duration = Duration::from_secs(30);
/// With more waiting uploads than this, the node is overloaded. s5cmd has 256 workers.
const LONG_QUEUE: u64 = 256;
/// The most uploads that wait in one lane.
const MAX_LANE: usize = 2048;
/// If all places are taken and none changes hands for so long, their writes hang.
const STALL: Duration = Duration::from_secs(2);
/// The longest time for which an upload has places while it arrives.
const MAX_RECEIVING: Duration = Duration::from_secs(2);
/// The node is quiet if for so long no write is decided, and the holders of places together receive
/// less than [`BUSY_BYTES`].
const QUIET: Duration = Duration::from_millis(250);
const BUSY_BYTES: u64 = 1 << 20;
/// A turn takes the places of at most so many bytes, because they may never arrive.
const MAX_ANNOUNCED: u64 = 4 << 20;

/// Identifies a claim. Later claims have higher ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClaimId(u64);

/// A request for places.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claim {
    client: Client,
    places: u64,
    purpose: Purpose,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A new upload, which also needs a slot.
    Turn,
    /// A complete block of an admitted upload.
    Block,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LaneId {
    client: Client,
    is_large: bool,
}

/// The claims of one lane. It exists only while it has any.
#[derive(Debug, Default)]
struct Lane {
    /// The places that its granted claims hold.
    held: u64,
    /// Its waiting claims, by their purpose.
    turns: BTreeSet<ClaimId>,
    blocks: BTreeSet<ClaimId>,
}

#[derive(Debug)]
struct WaitingClaim {
    claim: Claim,
    since: Instant,
    /// Gets the slot, if the claim needs one.
    grant: oneshot::Sender<Option<Permit>>,
}

#[derive(Debug)]
struct GrantedClaim {
    claim: Claim,
    work: Work,
}

/// What the holder of places is doing.
#[derive(Debug, Clone, Copy)]
enum Work {
    /// It receives its block.
    Receiving { since: Instant },
    /// Its block is being written. `load` is the number of places that were taken at `since`.
    Writing { since: Instant, load: u64 },
}

/// The order of waiting claims: the lowest goes first. So every `Oldest` goes before any `Newest`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Oldest(ClaimId),
    Newest(Reverse<ClaimId>),
}

#[derive(Debug)]
pub(super) struct Scheduler {
    slots: Pool,
    limit: Limit,
    lanes: BTreeMap<LaneId, Lane>,
    /// At most [`MAX_LANE`] turns for each lane, and one block for each slot.
    waiting: BTreeMap<ClaimId, WaitingClaim>,
    granted: BTreeMap<ClaimId, GrantedClaim>,
    /// The sum of the places in `granted`.
    used: u64,
    next_id: u64,
    /// When places were last granted or freed.
    last_change: Instant,
    /// When a write was last decided, or `arrived` reached [`BUSY_BYTES`].
    last_busy: Instant,
    /// The bytes that holders of places have received. It is reset when it reaches [`BUSY_BYTES`].
    arrived: u64,
    overloaded_until: Instant,
    refused: u64,
    abandoned: u64,
}

impl Claim {
    /// Returns the claim of a new upload that has announced so many `bytes`.
    pub(super) fn turn(client: Client, bytes: u64) -> Self {
        Self {
            client,
            places: places_for(bytes.min(MAX_ANNOUNCED)),
            purpose: Purpose::Turn,
        }
    }

    /// Returns the claim for a complete block of so many `bytes`.
    pub(super) fn block(client: Client, bytes: u64) -> Self {
        Self {
            client,
            places: places_for(bytes),
            purpose: Purpose::Block,
        }
    }

    /// Returns the lane of this claim: its client's lane for small blocks, or that for large ones.
    fn lane(self) -> LaneId {
        LaneId {
            client: self.client,
            is_large: self.places > 1,
        }
    }
}

impl Lane {
    fn waiting_claims(&mut self, purpose: Purpose) -> &mut BTreeSet<ClaimId> {
        match purpose {
            Purpose::Turn => &mut self.turns,
            Purpose::Block => &mut self.blocks,
        }
    }

    /// Returns the priority of the lane's next claim, which contains its id. Returns `None` if no
    /// claim can be granted. A new upload can be granted only if `has_slot` returns true.
    fn next_priority(
        &self,
        is_overloaded: bool,
        has_slot: impl FnOnce() -> bool,
    ) -> Option<Priority> {
        let block = self.blocks.first().copied().map(Priority::Oldest);
        if self.turns.is_empty() || !has_slot() {
            return block;
        }
        let turn = if is_overloaded {
            Priority::Newest(Reverse(*self.turns.last()?))
        } else {
            Priority::Oldest(*self.turns.first()?)
        };
        // The smaller value goes first. Normally that is the older claim. Under overload it is
        // always the block, because `Oldest` sorts before `Newest`.
        match block {
            Some(block) => Some(block.min(turn)),
            None => Some(turn),
        }
    }
}

impl Scheduler {
    pub(super) fn new(slots: Pool, now: Instant) -> Self {
        Self {
            slots,
            limit: Limit::default(),
            lanes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            granted: BTreeMap::new(),
            used: 0,
            next_id: 0,
            last_change: now,
            last_busy: now,
            arrived: 0,
            overloaded_until: now,
            refused: 0,
            abandoned: 0,
        }
    }

    /// Returns the id for a new claim. The caller must pass it to [`Self::release`] in any case.
    pub(super) fn new_id(&mut self) -> ClaimId {
        self.next_id += 1;
        ClaimId(self.next_id)
    }

    /// Queues a claim, and returns the channel on which it is granted, perhaps at once. The caller
    /// must call [`Self::check`] while it waits. Refuses a new upload if its lane is full.
    pub(super) fn add(
        &mut self,
        id: ClaimId,
        claim: Claim,
        now: Instant,
    ) -> Result<oneshot::Receiver<Option<Permit>>, Shed> {
        let lane = self.lanes.entry(claim.lane()).or_default();
        if claim.purpose == Purpose::Turn && lane.turns.len() >= MAX_LANE {
            self.refused += 1;
            return Err(Shed::Overload);
        }
        lane.waiting_claims(claim.purpose).insert(id);
        let (grant, receiver) = oneshot::channel();
        let waiting = WaitingClaim {
            claim,
            since: now,
            grant,
        };
        self.waiting.insert(id, waiting);

        self.grant_places(now);
        if self.waiting.len() as u64 > LONG_QUEUE {
            self.on_overload(now);
        }
        Ok(receiver)
    }

    /// Decides whether the waiting claim `id` goes on waiting. Fails, and ends the claim, if its
    /// client `has_left`, or if it is a new upload that has waited too long.
    pub(super) fn check(&mut self, id: ClaimId, has_left: bool, now: Instant) -> Result<(), Shed> {
        self.grant_places(now);
        let Some(&WaitingClaim { claim, since, .. }) = self.waiting.get(&id) else {
            // The claim has been granted meanwhile.
            return Ok(());
        };
        let waited = now - since;
        // After such a short wait, a client that seems to have left may only have closed its
        // sending direction, and still expect a response.
        if waited < LONG_ENOUGH_TO_LEAVE {
            return Ok(());
        }
        if has_left {
            self.release(id, now);
            return Err(Shed::Abandoned);
        }
        // The block of an admitted upload is never refused, and a new upload not before
        // `SHORT_WAIT`.
        if claim.purpose == Purpose::Block || waited < SHORT_WAIT {
            return Ok(());
        }

        // This only tests for a slot, and frees it again at once. It uses `take` instead of
        // `would_allow`, so that the pool counts a refusal.
        let has_slot = self.slots.take(claim.client, 1).is_some();
        let why = if !has_slot {
            Shed::NoSlot
        } else if self.is_overloaded(now) || waited >= LONG_WAIT {
            self.refused += 1;
            Shed::Overload
        } else {
            return Ok(());
        };
        self.remove_waiting(id);
        Err(why)
    }

    /// Notes that so many `bytes` have arrived for the claim `id`. They count only if it holds
    /// places. Each time the total reaches [`BUSY_BYTES`], the node is noted as busy.
    pub(super) fn on_bytes(&mut self, id: ClaimId, bytes: u64, now: Instant) {
        if self.granted.contains_key(&id) {
            self.arrived += bytes;
        }
        if self.arrived >= BUSY_BYTES {
            self.arrived = 0;
            self.last_busy = now;
        }
    }

    /// Lets the granted claim `id` of a new upload hold the places of its complete `block` instead.
    /// Returns false if the claim holds no places, so that the block must wait for them.
    pub(super) fn reuse_for_block(&mut self, id: ClaimId, block: Claim, now: Instant) -> bool {
        let is_held = self.remove_granted(id).is_some();
        if is_held {
            self.insert_granted(id, block, now);
        }
        is_held
    }

    /// Ends a claim, and gives its places to others. If its block was being written, the delay of
    /// that write adjusts the limit. If it was still waiting after [`LONG_ENOUGH_TO_LEAVE`], its
    /// client counts as having given up.
    pub(super) fn release(&mut self, id: ClaimId, now: Instant) {
        if let Some(waiting) = self.remove_waiting(id)
            && now - waiting.since >= LONG_ENOUGH_TO_LEAVE
        {
            self.on_abandoned(now);
        }
        if let Some(GrantedClaim { claim, work }) = self.remove_granted(id) {
            self.last_change = now;
            if let Work::Writing { since, load } = work {
                self.last_busy = now;
                self.limit.update(Measurement {
                    places: claim.places,
                    load,
                    delay: now - since,
                });
            }
        }
        self.grant_places(now);
    }

    /// Takes back the places of a claim, without a measurement.
    pub(super) fn cancel(&mut self, id: ClaimId) {
        self.remove_granted(id);
    }

    /// Notes that an admitted upload has ended, and has freed its slot.
    pub(super) fn on_upload_ended(&mut self, is_abandoned: bool, now: Instant) {
        if is_abandoned {
            self.on_abandoned(now);
        }
        self.grant_places(now);
    }

    pub(super) fn status(&self, now: Instant) -> QueueStatus {
        let waiting: usize = self.lanes.values().map(|lane| lane.turns.len()).sum();
        QueueStatus {
            waiting: waiting as u64,
            places_used: self.used,
            places: self.limit.places(),
            is_overloaded: self.is_overloaded(now),
            refused: self.refused,
            abandoned: self.abandoned,
        }
    }

    fn is_overloaded(&self, now: Instant) -> bool {
        now < self.overloaded_until
    }

    fn on_abandoned(&mut self, now: Instant) {
        self.abandoned += 1;
        self.on_overload(now);
    }

    /// Makes the node count as overloaded for [`OVERLOAD_LASTS`] from `now`, and warns if it was
    /// not before.
    fn on_overload(&mut self, now: Instant) {
        if !self.is_overloaded(now) {
            tracing::warn!(
                waiting = self.waiting.len(),
                "more uploads arrive than this node can complete; it refuses those that wait too \
                 long"
            );
        }
        self.overloaded_until = now + OVERLOAD_LASTS;
    }

    /// Grants waiting claims while places are free. The last one may exceed the limit.
    fn grant_places(&mut self, now: Instant) {
        if !self.waiting.is_empty() && self.used >= self.limit.places() {
            self.reclaim_places(now);
        }
        while self.used < self.limit.places()
            && let Some(id) = self.next_claim(now)
            && let Some(WaitingClaim { claim, grant, .. }) = self.remove_waiting(id)
        {
            let slot = match claim.purpose {
                Purpose::Turn => self.slots.take(claim.client, 1),
                Purpose::Block => None,
            };
            self.insert_granted(id, claim, now);
            // Sending fails if the upload has just been cancelled. Its `release` then frees the
            // places.
            drop(grant.send(slot));
        }
    }

    /// Takes back the places of uploads that have been arriving for too long. If no place has
    /// changed hands for [`STALL`], the writes hang, so this takes back all places and resets the
    /// limit.
    fn reclaim_places(&mut self, now: Instant) {
        let is_stalled = now - self.last_change >= STALL;
        if is_stalled {
            self.limit = Limit::default();
        }
        // A quiet node only waits for its clients, so it gives them less time.
        let is_quiet = now - self.last_busy >= QUIET;
        let time_to_receive = if is_quiet { QUIET } else { MAX_RECEIVING };
        let mut to_reclaim = Vec::new();
        for (id, granted) in &self.granted {
            let is_slow =
                matches!(granted.work, Work::Receiving { since } if now - since >= time_to_receive);
            if is_stalled || is_slow {
                to_reclaim.push(*id);
            }
        }
        for id in to_reclaim {
            self.remove_granted(id);
        }
    }

    /// Returns the claim that goes next. Returns `None` if no claim waits, or if all that wait lack
    /// a slot.
    fn next_claim(&self, now: Instant) -> Option<ClaimId> {
        let is_overloaded = self.is_overloaded(now);
        let candidates = self.lanes.iter().filter_map(|(id, lane)| {
            let priority =
                lane.next_priority(is_overloaded, || self.slots.would_allow(id.client, 1))?;
            Some((lane.held, priority))
        });
        // The lane that holds the fewest places wins, and the priority breaks ties.
        let (_, priority) = candidates.min()?;
        match priority {
            Priority::Oldest(id) | Priority::Newest(Reverse(id)) => Some(id),
        }
    }

    /// Gives `claim` its places, and notes when its holder began to receive or to write.
    fn insert_granted(&mut self, id: ClaimId, claim: Claim, now: Instant) {
        self.used += claim.places;
        self.lanes.entry(claim.lane()).or_default().held += claim.places;
        self.last_change = now;
        let work = match claim.purpose {
            Purpose::Turn => Work::Receiving { since: now },
            Purpose::Block => Work::Writing {
                since: now,
                load: self.used,
            },
        };
        self.granted.insert(id, GrantedClaim { claim, work });
    }

    /// Frees the places of the claim `id`, and returns it. Returns `None` if it holds none.
    fn remove_granted(&mut self, id: ClaimId) -> Option<GrantedClaim> {
        let granted = self.granted.remove(&id)?;
        let claim = granted.claim;
        self.used -= claim.places;
        self.shrink_lane(claim.lane(), |lane| lane.held -= claim.places);
        Some(granted)
    }

    fn remove_waiting(&mut self, id: ClaimId) -> Option<WaitingClaim> {
        let waiting = self.waiting.remove(&id)?;
        let claim = waiting.claim;
        self.shrink_lane(claim.lane(), |lane| {
            lane.waiting_claims(claim.purpose).remove(&id);
        });
        Some(waiting)
    }

    /// Applies `change` to a lane, and forgets the lane if it has no claims left.
    fn shrink_lane(&mut self, id: LaneId, change: impl FnOnce(&mut Lane)) {
        let lane = self.lanes.entry(id).or_default();
        change(lane);
        if lane.held == 0 && lane.turns.is_empty() && lane.blocks.is_empty() {
            self.lanes.remove(&id);
        }
    }
}
