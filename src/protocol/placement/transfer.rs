//! The transfer scheduler: decides which block to fetch from which peer, and when.
//!
//! Gossip carries only records (metadata), never blocks (file contents). When a node needs a block
//! that no upload has pushed to it, it queues a pending download, called a **want**. There is one
//! want per block, so concurrent cache misses share one download (request coalescing, or single
//! flight). A **holder** is a peer that has the block. A **transfer** fetches from one holder. A
//! **repair** is a download that restores or moves a copy in the background.
//!
//! 1. A block is fetched from one holder at a time. The blocks of a large file are spread over
//!    its holders.
//! 2. Flow control limits the bytes in flight, per peer and in total.
//! 3. A want is retried with backoff until its block arrives or is no longer needed. The queue in
//!    memory is bounded, and is refilled from the store.
//! 4. Downloads for waiting clients go first. Repairs of large blocks are rate-limited.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::time::Duration;

use rand::rngs::ChaCha8Rng;

use crate::calls::{ClientCall, Sequence, TransferId};
use crate::io::Fetch;
use crate::membership::Membership;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::time::Instant;
use crate::store::Missing;

/// Most wants held in memory.
pub const MAX_WANTS: usize = 4096;
/// No repair is planned while this many blocks are wanted. A repair that an upload evicted
/// would be planned again, and would then delay all other repairs twice.
const MAX_WANTS_FOR_REPAIR: usize = MAX_WANTS / 4 * 3;
/// If fewer wants than this are at hand, the store is asked for more. It is enough to fill all
/// batches.
pub const REFILL_BELOW: usize = 8 * MAX_BATCH;
/// A transfer starts only while its lane has fewer bytes in flight from the same peer.
pub const MAX_IN_FLIGHT_PER_PEER: u64 = 8 << 20;
/// A transfer starts only while its lane has fewer bytes in flight from all peers together.
pub const MAX_IN_FLIGHT: u64 = 24 << 20;
/// A transfer counts as at least this many bytes, because it also takes a connection, a thread and
/// two files.
pub const MIN_IN_FLIGHT: u64 = 512 << 10;
/// Largest block of [`Lane::Medium`]. A larger one counts as this many bytes, about what one
/// connection has in flight.
pub const MEDIUM: u64 = 4 << 20;
/// Most transfers at once: the sum of what the lanes allow.
pub const MAX_RUNNING: usize = 114;
const _: () = assert!(
    MAX_RUNNING as u64
        == MAX_IN_FLIGHT / MAX_BATCH_BYTES
            + 2 * (MAX_IN_FLIGHT / MIN_IN_FLIGHT)
            + 2 * (MAX_IN_FLIGHT / MEDIUM)
);
/// Most references with a different size that a want remembers.
const MAX_OTHER_REFERENCES: usize = 4;
/// Most likely holders that a want remembers when it gets new ones. They are only hints, so a few
/// of the freshest are enough.
const MAX_CANDIDATES: usize = 8;
/// Largest block that travels in a batch. Also the largest that the node's store keeps inside its
/// database.
pub const SMALL: u64 = (64 << 10) - 64;
/// Most blocks in a batch.
pub const MAX_BATCH: usize = 128;
/// Most bytes in a batch.
pub const MAX_BATCH_BYTES: u64 = 4 << 20;
/// Most clients waiting for one block.
pub const MAX_WAITERS: usize = 256;
/// How many random members are tried besides the candidates before a pause.
const RANDOM_TRIES: usize = 3;
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct Want {
    missing: Missing,
    /// References of other records that state a different size, at most [`MAX_OTHER_REFERENCES`].
    other_references: VecDeque<Missing>,
    /// The nodes that are likely to hold it, the likeliest last.
    candidates: Vec<NodeId>,
    /// The nodes that failed since the last pause.
    tried: Vec<NodeId>,
    running: Option<TransferId>,
    /// When it is due, while it is neither running nor blocked.
    ready_at: Instant,
    /// Its number of arrival, which orders the wants that are due at the same time.
    arrival: u64,
    pause: Duration,
    waiters: Vec<ClientCall>,
    /// Only readers want it. It has a lane of its own, so that they do not wait for other large
    /// blocks.
    is_cache: bool,
    /// The repair rate, as long as only a repair wants it.
    rate: Option<NonZeroU64>,
}

/// A class of transfers that share the limits on bytes in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Batches of blocks of up to [`SMALL`] bytes.
    Batch,
    /// Blocks of up to [`MEDIUM`] bytes.
    Medium,
    /// Larger blocks.
    Large,
    /// Larger blocks that only readers want.
    Cache,
    /// Repairs of blocks that are too large for a batch.
    Throttled,
}

impl Lane {
    /// The lane for a block of `size` bytes.
    pub fn of(size: u64, is_throttled: bool, is_cache: bool) -> Self {
        match size {
            _ if size <= SMALL => Self::Batch,
            _ if is_throttled => Self::Throttled,
            _ if size <= MEDIUM => Self::Medium,
            _ if is_cache => Self::Cache,
            _ => Self::Large,
        }
    }

    /// How many bytes a transfer of a block of `size` bytes counts as. A batch always counts as
    /// full, so that small blocks queue up and share requests.
    pub fn in_flight(self, size: u64) -> u64 {
        match self {
            Self::Batch => MAX_BATCH_BYTES,
            Self::Medium | Self::Large | Self::Cache | Self::Throttled => {
                size.clamp(MIN_IN_FLIGHT, MEDIUM)
            }
        }
    }

    /// Whether another transfer may start in a lane that has this many bytes in flight from its
    /// peer and in total.
    ///
    /// The size of the new transfer does not matter. Otherwise a stream of smaller blocks could
    /// starve it.
    pub fn has_room(from_peer: u64, total: u64) -> bool {
        from_peer < MAX_IN_FLIGHT_PER_PEER && total < MAX_IN_FLIGHT
    }
}

/// Which node to ask for a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    /// Ask that node.
    Holder(NodeId),
    /// Each node that may hold it already has as many bytes in flight as it may. The want waits
    /// until one ends.
    AllBusy,
    /// Every node was asked in vain. The want waits for its pause.
    Nobody,
}

impl Want {
    /// Remembers another record's reference to the block, if it states a different size. With
    /// `try_first`, that size is tried next, unless a transfer is running.
    ///
    /// If two records give different sizes for the same block hash, one record is false. Each size
    /// is tried in turn.
    fn add_reference(&mut self, reference: Missing, try_first: bool) {
        if reference.size == self.missing.size {
            return;
        }
        self.other_references
            .retain(|known| known.size != reference.size);
        if try_first && self.running.is_none() {
            let previous = std::mem::replace(&mut self.missing, reference);
            self.other_references.push_front(previous);
        } else {
            self.other_references.push_back(reference);
        }
        self.other_references.truncate(MAX_OTHER_REFERENCES);
    }

    /// Returns the entry of this want in `Transfers::ready`.
    fn queue_entry(&self) -> (Instant, u64, ContentHash) {
        (self.ready_at, self.arrival, self.missing.hash)
    }

    fn lane(&self) -> Lane {
        Lane::of(self.missing.size, self.rate.is_some(), self.is_cache)
    }

    /// The nodes that may be asked, the likeliest first.
    fn usable<'a>(&'a self, members: &'a Membership) -> impl Iterator<Item = NodeId> + 'a {
        self.candidates
            .iter()
            .rev()
            .copied()
            .filter(|node| members.is_live(*node) && !self.tried.contains(node))
    }

    /// Returns whether enough random members were asked, besides the likely holders.
    fn has_asked_strangers(&self) -> bool {
        self.tried
            .iter()
            .filter(|node| !self.candidates.contains(node))
            .count()
            >= RANDOM_TRIES
    }

    /// Returns whether this want may join a batch that is fetched from `from`: either `from` is a
    /// likely holder, or no likely holder is left and random members are being tried.
    fn may_join(&self, from: NodeId, members: &Membership) -> bool {
        if self.missing.size > SMALL || self.tried.contains(&from) {
            return false;
        }
        if self.candidates.contains(&from) {
            return true;
        }
        !self.has_asked_strangers() && self.usable(members).next().is_none()
    }
}

#[derive(Debug)]
struct Running {
    from: NodeId,
    /// Transfers from all nodes of a guest count as from one peer.
    account: NodeId,
    lane: Lane,
    /// The bytes that it counts as in its lane.
    in_flight: u64,
    hashes: BTreeSet<ContentHash>,
}

/// The blocks a node wants.
#[derive(Debug, Default)]
pub struct Transfers {
    wants: BTreeMap<ContentHash, Want>,
    ready: BTreeSet<(Instant, u64, ContentHash)>,
    /// Wants whose holders are all busy, until a transfer ends.
    blocked: BTreeSet<ContentHash>,
    running: BTreeMap<TransferId, Running>,
    hurried: Vec<TransferId>,
    /// Numbers both wants, to serve them in order of arrival, and transfers.
    ids: Sequence,
}

impl Transfers {
    /// Wants a block; `candidates` are likely holders, the likeliest last. If there is no room, a
    /// later refill brings it.
    ///
    /// Returns false if there was no room for the want or for its waiter.
    ///
    /// A want ends when its block has arrived, or when no record references the block any more.
    /// Until then the want is retried with backoff. The backoff ends early when a holder that was
    /// down returns. The queue in memory holds [`MAX_WANTS`] wants, plus `MAX_WAITERS` for waiting
    /// clients, and is refilled from the store when it [runs low](Transfers::is_short). A full
    /// queue evicts a want that is in backoff, so unavailable blocks do not block available ones.
    ///
    /// A block for which a client waits goes to the front of the queue. If its known holders are
    /// busy, random other peers are tried.
    pub fn want(
        &mut self,
        missing: Missing,
        candidates: &[NodeId],
        waiter: Option<ClientCall>,
        now: Instant,
    ) -> bool {
        let hash = missing.hash;
        let Some(want) = self.wants.get_mut(&hash) else {
            let most = if waiter.is_some() {
                MAX_WANTS + MAX_WAITERS
            } else {
                MAX_WANTS
            };
            let has_room = self.make_room(most, now);
            if has_room {
                self.begin(missing, candidates, waiter, now);
            }
            return has_room;
        };
        for candidate in candidates {
            want.candidates.retain(|known| known != candidate);
            want.candidates.push(*candidate);
        }
        // The new candidates are the likeliest, so the oldest ones go if there are too many.
        let surplus = want.candidates.len().saturating_sub(MAX_CANDIDATES);
        want.candidates.drain(..surplus);
        want.add_reference(missing, waiter.is_some());
        // A block is only cached as long as nobody but readers wants it.
        want.is_cache &= waiter.is_some();
        // So far only a repair has wanted the block. Lift its throttle, also for a running
        // transfer.
        if want.rate.take().is_some() {
            let is_throttled = |transfer: &&TransferId| {
                self.running
                    .get(transfer)
                    .is_some_and(|running| running.lane == Lane::Throttled)
            };
            self.hurried
                .extend(want.running.iter().filter(is_throttled));
            if self.blocked.remove(&hash) {
                self.ready.insert(want.queue_entry());
            }
        }
        // The want exists, so only a waiter can be refused.
        let taken = waiter.is_none() || want.waiters.len() < MAX_WAITERS;
        want.waiters.extend(waiter.filter(|_| taken));
        if want.running.is_some() {
            return taken;
        }
        if waiter.is_some() {
            // A client waits, so the want goes to the front of the queue. Even if its likely
            // holders are busy, other peers may be free.
            self.blocked.remove(&hash);
            self.defer(hash, Instant(0));
        } else if !candidates.is_empty() && want.ready_at > now && !self.blocked.contains(&hash) {
            // A new candidate ends the want's backoff.
            self.defer(hash, now);
        }
        taken
    }

    /// Queues the download of a block for a reader, at a node that does not keep everything. Unless
    /// the block was wanted already, it is stored only as a cached copy. Returns false if there was
    /// no room for the download or for its waiter.
    pub(crate) fn want_as_cache(
        &mut self,
        missing: Missing,
        candidates: &[NodeId],
        waiter: ClientCall,
        now: Instant,
    ) -> bool {
        let hash = missing.hash;
        let is_new = !self.wants(missing.hash);
        let taken = self.want(missing, candidates, Some(waiter), now);
        if let Some(want) = self.wants.get_mut(&hash) {
            want.is_cache |= is_new;
        }
        taken
    }

    /// Wants a block for a repair, from `at` on and with `rate` bytes a second. Returns false if
    /// it is wanted already, or if there is no room.
    ///
    /// A repair of a block above `SMALL` bytes is **throttled** to the configured repair rate.
    /// The throttle is lifted when the block is also requested for another reason, such as a
    /// client's read or the replication of a new upload.
    ///
    /// A repair does not start before its scheduled time. Repairs are queued only while the queue
    /// is less than three quarters full (`MAX_WANTS_FOR_REPAIR`). The last quarter is left for
    /// reads and new uploads, so they rarely evict a repair.
    pub(crate) fn want_as_repair(
        &mut self,
        missing: Missing,
        candidates: &[NodeId],
        rate: NonZeroU64,
        at: Instant,
    ) -> bool {
        let hash = missing.hash;
        let taken = self.count() < MAX_WANTS_FOR_REPAIR
            && !self.wants(hash)
            && self.want(missing, candidates, None, at);
        if let Some(want) = self.wants.get_mut(&hash).filter(|_| taken) {
            want.rate = Some(rate);
        }
        taken
    }

    /// The number of a new transfer.
    pub(crate) fn next_id(&mut self) -> TransferId {
        TransferId(self.ids.next())
    }

    /// Takes the transfers whose throttle was lifted since the last call.
    pub(crate) fn take_hurried(&mut self) -> Vec<TransferId> {
        std::mem::take(&mut self.hurried)
    }

    /// Cancels the download of a block if it is only planned: it is a repair, or is not due yet. It
    /// stays if its transfer has begun or a client waits for it.
    pub(crate) fn drop_planned(&mut self, hash: ContentHash, now: Instant) {
        let is_planned = |want: &Want| want.rate.is_some() || want.ready_at > now;
        if self.wants.get(&hash).is_some_and(|want| {
            is_planned(want) && want.running.is_none() && want.waiters.is_empty()
        }) {
            self.drop_want(hash);
        }
    }

    /// Makes room for one more want, and returns whether that succeeded. If necessary, drops the
    /// want whose pause ends last. A later refill from the store brings it back.
    fn make_room(&mut self, most: usize, now: Instant) -> bool {
        if self.wants.len() < most {
            return true;
        }
        let idle = |hash: &ContentHash| {
            self.wants
                .get(hash)
                .is_some_and(|want| want.running.is_none() && want.waiters.is_empty())
        };
        let pausing = self
            .ready
            .iter()
            .rev()
            .take_while(|(at, ..)| *at > now)
            .map(|(.., hash)| *hash)
            .find(idle);
        let Some(hash) = pausing else {
            return false;
        };
        self.drop_want(hash);
        true
    }

    /// Queues a new want. One for which a client waits goes to the front.
    fn begin(
        &mut self,
        missing: Missing,
        candidates: &[NodeId],
        waiter: Option<ClientCall>,
        now: Instant,
    ) {
        let hash = missing.hash;
        let want = Want {
            missing,
            other_references: VecDeque::new(),
            candidates: candidates.to_vec(),
            tried: vec![],
            running: None,
            ready_at: if waiter.is_some() { Instant(0) } else { now },
            arrival: self.ids.next(),
            pause: INITIAL_BACKOFF,
            waiters: waiter.into_iter().collect(),
            is_cache: false,
            rate: None,
        };
        self.ready.insert(want.queue_entry());
        self.wants.insert(hash, want);
    }

    /// How many blocks are wanted.
    pub fn count(&self) -> usize {
        self.wants.len()
    }

    /// Whether that block is wanted.
    pub fn wants(&self, hash: ContentHash) -> bool {
        self.wants.contains_key(&hash)
    }

    /// Returns whether so few downloads are running, due or waiting for a busy holder that the
    /// store should be asked for more missing blocks.
    pub fn is_short(&self, now: Instant) -> bool {
        let coming: usize = self
            .running
            .values()
            .map(|running| running.hashes.len())
            .sum();
        let due = self
            .ready
            .iter()
            .take_while(|(at, ..)| *at <= now)
            .take(REFILL_BELOW)
            .count();
        coming + due + self.blocked.len() < REFILL_BELOW
    }

    /// Returns the next want that is due.
    pub fn due(&self, now: Instant) -> Option<Missing> {
        let (at, _, hash) = self.ready.first()?;
        if *at <= now {
            self.wants.get(hash).map(|want| want.missing.clone())
        } else {
            None
        }
    }

    /// Chooses the node to ask for a block that [`Self::due`] named: a likely holder that has
    /// capacity for another transfer, or else a random other member (a stranger).
    pub fn choose(&self, hash: ContentHash, members: &Membership, rng: &mut ChaCha8Rng) -> Choice {
        let Some(want) = self.wants.get(&hash) else {
            return Choice::Nobody;
        };
        let lane = want.lane();
        let candidates: Vec<NodeId> = want.usable(members).collect();
        let mut free = candidates
            .iter()
            .copied()
            .filter(|node| self.is_free(members.account(*node), lane));
        // The blocks of a large file are wanted together, and every holder should send some of
        // them.
        let is_spread = want.missing.size > MEDIUM;
        let chosen = if is_spread {
            free.min_by_key(|node| self.in_flight(lane, Some(members.account(*node))))
        } else {
            free.next()
        };
        if let Some(candidate) = chosen {
            return Choice::Holder(candidate);
        }
        // All likely holders are busy. Wait for them, unless a client waits or the block is large.
        if !candidates.is_empty() && want.waiters.is_empty() && !is_spread {
            return Choice::AllBusy;
        }
        let except: Vec<NodeId> = want.tried.iter().chain(&candidates).copied().collect();
        let strangers = if want.has_asked_strangers() {
            vec![]
        } else {
            members.pick_some(RANDOM_TRIES, &except, rng)
        };
        match strangers
            .iter()
            .copied()
            .find(|stranger| self.is_free(members.account(*stranger), lane))
        {
            Some(stranger) => Choice::Holder(stranger),
            None if candidates.is_empty() && strangers.is_empty() => Choice::Nobody,
            None => Choice::AllBusy,
        }
    }

    /// Whether another transfer from that account may start in that lane.
    ///
    /// Flow control limits the bytes in flight, per peer and in total. It counts bytes instead of
    /// blocks, so that many blocks can be fetched in one round trip. Each class of transfers
    /// ([`Lane`]) has its own limits, so long transfers do not delay short ones. If all holders of
    /// a block are at their limit, the want waits for a transfer to end.
    fn is_free(&self, account: NodeId, lane: Lane) -> bool {
        Lane::has_room(
            self.in_flight(lane, Some(account)),
            self.in_flight(lane, None),
        )
    }

    /// The bytes in flight in a lane, from one account or from all.
    fn in_flight(&self, lane: Lane, account: Option<NodeId>) -> u64 {
        let counts = |running: &&Running| {
            running.lane == lane && account.is_none_or(|account| account == running.account)
        };
        self.running
            .values()
            .filter(counts)
            .map(|running| running.in_flight)
            .sum()
    }

    /// Starts the transfer of a block from a holder that [`Self::choose`] named, and batches
    /// others with it.
    pub fn start(
        &mut self,
        hash: ContentHash,
        from: NodeId,
        members: &Membership,
        now: Instant,
    ) -> Option<Fetch> {
        let target = members.target(from)?;
        let (lane, size, rate) = self
            .wants
            .get(&hash)
            .map(|want| (want.lane(), want.missing.size, want.rate))?;
        let hashes = self.batch(hash, from, members, now);
        let transfer = self.next_id();
        let mut wants = Vec::with_capacity(hashes.len());
        for hash in &hashes {
            if let Some(want) = self.wants.get_mut(hash) {
                self.ready.remove(&want.queue_entry());
                want.running = Some(transfer);
                wants.push(want.missing.clone());
            }
        }
        let cache = hashes
            .iter()
            .copied()
            .filter(|hash| self.wants.get(hash).is_some_and(|want| want.is_cache))
            .collect();
        let account = members.account(from);
        let in_flight = lane.in_flight(size);
        self.running.insert(
            transfer,
            Running {
                from,
                account,
                lane,
                in_flight,
                hashes: hashes.into_iter().collect(),
            },
        );
        Some(Fetch {
            transfer,
            from: target,
            wants,
            cache,
            rate: rate.filter(|_| lane == Lane::Throttled),
            shard_holders: vec![],
        })
    }

    /// Makes the download of a block wait until some transfer ends, because all its holders are
    /// busy.
    pub fn block(&mut self, hash: ContentHash) {
        if let Some(want) = self.wants.get(&hash) {
            self.ready.remove(&want.queue_entry());
            self.blocked.insert(hash);
        }
    }

    /// Puts the download of a block into the queue for the time `until`, in place of its earlier
    /// position, if it had one.
    fn defer(&mut self, hash: ContentHash, until: Instant) {
        let Some(want) = self.wants.get_mut(&hash) else {
            return;
        };
        self.ready.remove(&want.queue_entry());
        want.ready_at = until;
        self.ready.insert(want.queue_entry());
    }

    /// Returns the blocks to fetch from `from` in one transfer: the block `hash` and, if that is
    /// small, other small blocks that are due.
    ///
    /// Blocks of up to `SMALL` bytes are batched into one call. Once all likely holders of a
    /// small block have been tried, it may be added to a batch for any other peer.
    fn batch(
        &self,
        hash: ContentHash,
        from: NodeId,
        members: &Membership,
        now: Instant,
    ) -> Vec<ContentHash> {
        let mut batch = vec![hash];
        let size = |hash: &ContentHash| {
            self.wants
                .get(hash)
                .map_or(u64::MAX, |want| want.missing.size)
        };
        let mut bytes = size(&hash);
        if bytes > SMALL {
            return batch;
        }
        let looked_at = 4 * MAX_BATCH;
        for (_, _, other) in self
            .ready
            .iter()
            .take_while(|(at, _, _)| *at <= now)
            .take(looked_at)
        {
            let Some(want) = self.wants.get(other) else {
                continue;
            };
            let fits = bytes.saturating_add(want.missing.size) <= MAX_BATCH_BYTES;
            if *other != hash && fits && want.may_join(from, members) {
                bytes += want.missing.size;
                batch.push(*other);
            }
            if batch.len() == MAX_BATCH {
                break;
            }
        }
        batch
    }

    /// Backs off the download of a block after every node was asked in vain. If another record
    /// states a different size for the block, that size is tried next. Returns the clients that
    /// waited in vain.
    pub fn pause(&mut self, hash: ContentHash, now: Instant) -> Vec<ClientCall> {
        let Some(want) = self.wants.get_mut(&hash) else {
            return vec![];
        };
        want.tried.clear();
        let until = now + want.pause;
        want.pause = (want.pause * 2).min(MAX_BACKOFF);
        if let Some(reference) = want.other_references.pop_front() {
            let previous = std::mem::replace(&mut want.missing, reference);
            want.other_references.push_back(previous);
        }
        let waiters = std::mem::take(&mut want.waiters);
        self.defer(hash, until);
        waiters
    }

    /// Makes the next attempt to fetch a wanted block use the size in `reference`.
    pub(crate) fn try_next(&mut self, reference: Missing) {
        if let Some(want) = self.wants.get_mut(&reference.hash) {
            want.add_reference(reference, true);
        }
    }

    /// Ends the pauses of the blocks that the member `id` may hold, because it is live again.
    /// Otherwise, when a partition ends, both sides would wait for pauses that began before it
    /// ended.
    pub fn on_returned(&mut self, id: NodeId, now: Instant) {
        let pausing = self
            .ready
            .iter()
            .rev()
            .take_while(|(at, ..)| *at > now)
            .map(|(.., hash)| *hash);
        // A repair (a want with a `rate`) is left alone, because it waits for its turn, not for a
        // holder.
        let has_waited = |want: &Want| {
            want.rate.is_none() && want.running.is_none() && want.candidates.contains(&id)
        };
        for hash in pausing
            .filter(|hash| self.wants.get(hash).is_some_and(has_waited))
            .collect::<Vec<_>>()
        {
            if let Some(want) = self.wants.get_mut(&hash) {
                want.pause = INITIAL_BACKOFF;
            }
            self.defer(hash, now);
        }
    }

    /// The holder of a running transfer.
    pub fn holder(&self, transfer: TransferId) -> Option<NodeId> {
        self.running.get(&transfer).map(|running| running.from)
    }

    /// Notes that a transfer has failed to bring a block, so that the next candidate is asked.
    pub fn on_failed(&mut self, transfer: TransferId, hash: ContentHash, now: Instant) {
        let Some(from) = self.holder(transfer) else {
            return;
        };
        let Some(want) = self.wants.get_mut(&hash) else {
            return;
        };
        if want
            .running
            .take_if(|running| *running == transfer)
            .is_some()
        {
            want.tried.push(from);
            self.defer(hash, now);
        }
    }

    /// Ends a transfer, and unblocks the wants that waited for that. Blocks that the transfer has
    /// not brought count as failed.
    pub fn on_ended(&mut self, transfer: TransferId, now: Instant) {
        let Some(running) = self.running.get(&transfer) else {
            return;
        };
        for hash in running.hashes.clone() {
            self.on_failed(transfer, hash, now);
        }
        self.running.remove(&transfer);
        for hash in std::mem::take(&mut self.blocked) {
            if let Some(want) = self.wants.get(&hash) {
                self.ready.insert(want.queue_entry());
            }
        }
    }

    /// Drops a want, because its block is here or no record references it any more. Returns the
    /// clients that waited.
    pub fn drop_want(&mut self, hash: ContentHash) -> Vec<ClientCall> {
        let Some(want) = self.wants.remove(&hash) else {
            return vec![];
        };
        self.ready.remove(&want.queue_entry());
        self.blocked.remove(&hash);
        want.waiters
    }

    /// Drops all wants, because the node stops. Returns the clients that waited.
    pub fn drop_all(&mut self) -> Vec<ClientCall> {
        let hashes: Vec<ContentHash> = self.wants.keys().copied().collect();
        hashes
            .into_iter()
            .flat_map(|hash| self.drop_want(hash))
            .collect()
    }

    /// Whether some transfer is bringing that block.
    pub fn is_coming(&self, hash: ContentHash) -> bool {
        self.wants
            .get(&hash)
            .is_some_and(|want| want.running.is_some())
    }

    /// When the next want is due.
    pub fn deadline(&self) -> Option<Instant> {
        self.ready.first().map(|(at, _, _)| *at)
    }

    /// Asserts the invariants of the scheduler.
    pub fn check(&self) {
        assert!(
            self.running.len() <= MAX_RUNNING && self.wants.len() <= MAX_WANTS + MAX_WAITERS,
            "the number of downloads is limited"
        );
        let open = self
            .wants
            .values()
            .filter(|want| want.running.is_none())
            .count();
        assert_eq!(
            self.ready.len() + self.blocked.len(),
            open,
            "a download that can start a transfer must be ready or blocked"
        );
        assert!(
            self.ready
                .iter()
                .all(|(_, _, hash)| !self.blocked.contains(hash)),
            "a download must not be both ready and blocked"
        );
        let mut listed = self.wants.values().filter_map(|want| want.running);
        assert!(
            listed.all(|transfer| self.running.contains_key(&transfer)),
            "the transfer that a download names must be running"
        );
    }
}

#[cfg(test)]
mod tests;
