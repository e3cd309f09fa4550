//! Pins keep the bytes of an ordered write on two disks, the requester's and a second node's, from
//! before the write is requested until the log has decided it.
//!
//! 1. A pin ends by the log, never by a timer, because a batch that one voter accepted can be
//!    decided hours later. It ends when this node applies an outcome of its request, or reaches the
//!    period in which the request has expired.
//! 2. While this node is incomplete, it may have missed that outcome. So its pins expire only after
//!    it has caught up. That also holds for the pins of a log that it has left.
//! 3. A node with an old pin asks for empty slots, which move the period on.
//! 4. A node takes no pin that is more than one period ahead, since it could not tell when that
//!    ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use uuid::Uuid;

use super::queue::Queue;
use super::{Context, Effect, may_write};
use crate::calls::{PeerCall, PersistId, Target, TransferId};
use crate::io::{Fetch, FetchError, Outbox, Output};
use crate::log::outcome::{Outcomes, Pin, PinChange, RequestId};
use crate::model::error::StoreError;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::time::Instant;
use crate::placement::transfer::{MAX_BATCH_BYTES, SMALL};
use crate::planted::{Bug, is_planted};
use crate::store::{Missing, Store};
use crate::sync::reconciliation::BUSY;
use crate::wire::{Answer, Enclosure, MAX_PINS, PinAnswer, PinRequest, PinState, WantedPin};

const _: () = assert!(
    crate::wire::MAX_PINS_ASKED <= crate::placement::transfer::MAX_BATCH,
    "the small pins of a call share a transfer"
);

/// How long a peer's call waits for the bytes before it is told to ask again.
pub(super) const LONGEST_CALL: Duration = Duration::from_secs(1);
/// How often the pins are checked against the period.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Most transfers for pins, and most calls that wait for them.
const MAX_UNDER_WAY: usize = 128;
/// A guest gets [`MAX_UNDER_WAY`] and [`MAX_PINS`] divided by this.
const GUEST_DIVISOR: usize = 8;

/// Identifies a pin. The pins of one request sort next to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PinKey {
    request: RequestId,
    hash: ContentHash,
}

impl PinKey {
    fn of(pin: &Pin) -> Self {
        Self {
            request: pin.request,
            hash: pin.hash,
        }
    }

    /// Returns the range of the keys of all pins of one request.
    fn all_of(request: RequestId) -> RangeInclusive<Self> {
        let with_hash = |hash| Self {
            request,
            hash: ContentHash(hash),
        };
        with_hash([0; 32])..=with_hash([0xff; 32])
    }
}

/// A pin that this node holds.
#[derive(Debug)]
struct Held {
    log: Uuid,
    period: u64,
    since: Instant,
    /// The node or guest that asked for the pin.
    account: NodeId,
    /// The size of the block, as that account has stated it.
    size: u64,
    /// The number of the flush that writes the pin.
    flush: u64,
}

/// A peer's call that waits for its pins.
#[derive(Debug)]
struct PinCall {
    call: PeerCall,
    account: NodeId,
    pins: Vec<(PinKey, PinState)>,
    /// When the call is answered even if pins are still pending.
    until: Instant,
}

impl PinCall {
    /// Returns whether the call can be answered: none of its pins is pending, or its time is up.
    fn is_ready(&self, now: Instant) -> bool {
        let is_any_pending = self
            .pins
            .iter()
            .any(|(_, state)| *state == PinState::Pending);
        !is_any_pending || self.until <= now
    }
}

/// A peer that asks for pins. Trusted peers share the whole limits; a guest has smaller ones.
#[derive(Clone, Copy)]
struct Caller {
    id: NodeId,
    account: NodeId,
    is_trusted: bool,
}

impl Caller {
    /// Returns how much of a limit the caller may use.
    fn share_of(self, limit: usize) -> usize {
        if self.is_trusted {
            limit
        } else {
            limit / GUEST_DIVISOR
        }
    }

    /// Returns how many more calls or transfers the caller may have, given the accounts of those
    /// that are under way.
    fn room_beside(self, accounts: impl Iterator<Item = NodeId>) -> usize {
        let counted = accounts.filter(|account| self.is_trusted || *account == self.account);
        self.share_of(MAX_UNDER_WAY).saturating_sub(counted.count())
    }
}

/// The pins that count against a caller's limits.
#[derive(Default)]
struct Usage {
    pins: usize,
    bytes: u64,
}

/// This node's pins: at most [`MAX_PINS`] for others, and as many of its own.
#[derive(Debug, Default)]
pub(super) struct Pins {
    held: BTreeMap<PinKey, Held>,
    /// The changes for the next flush.
    changes: Vec<PinChange>,
    /// The number of the last flush that has begun.
    last_flush: u64,
    /// The number of the last flush that is durable.
    last_durable_flush: u64,
    /// The persists of the flushes that are not durable yet, the oldest first.
    flushes_under_way: VecDeque<PersistId>,
    /// The oldest first.
    calls: Vec<PinCall>,
    /// The transfers under way, each with the account that it runs for.
    transfers: BTreeMap<TransferId, NodeId>,
    /// The blocks of those transfers.
    fetching: BTreeSet<ContentHash>,
    /// Whether a call may be ready for its answer.
    has_news: bool,
    /// When to look for expired pins next.
    check_at: Instant,
    /// When an old pin may cause the next request for an empty slot.
    ask_at: Instant,
}

impl Pins {
    /// Restores the pins that a starting node has on its disk. They all count as the node's own.
    pub(super) fn new(stored_pins: Vec<Pin>, me: NodeId, now: Instant) -> Self {
        let mut pins = Self::default();
        for pin in stored_pins {
            let held = Held {
                log: pin.log,
                period: pin.period,
                since: now,
                account: me,
                size: 0,
                flush: 0,
            };
            pins.held.insert(PinKey::of(&pin), held);
        }
        pins
    }

    pub(super) fn count(&self) -> usize {
        self.held.len()
    }

    /// Returns the pinned blocks, including those that have not arrived yet.
    pub(super) fn hashes(&self) -> BTreeSet<ContentHash> {
        self.held.keys().map(|key| key.hash).collect()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let oldest_call_timeout = self.calls.first().map(|call| call.until);
        let next_check = (!self.held.is_empty()).then_some(self.check_at);
        let deadlines = [oldest_call_timeout, next_check];
        deadlines.into_iter().flatten().min()
    }

    /// Adds or renews a pin of a block of `size` bytes for `account`. Returns the number of the
    /// flush that makes the pin durable.
    fn add(&mut self, pin: Pin, account: NodeId, size: u64, now: Instant) -> u64 {
        let key = PinKey::of(&pin);
        if let Some(held) = self.held.get_mut(&key)
            && held.log == pin.log
            && held.period >= pin.period
        {
            held.size = held.size.max(size);
            return held.flush;
        }

        let flush = self.last_flush + 1;
        let held = Held {
            log: pin.log,
            period: pin.period,
            since: now,
            account,
            size,
            flush,
        };
        self.held.insert(key, held);
        self.changes.push(PinChange::Add(pin));
        flush
    }

    /// Adds a pin for an upload at this node. Returns the number of the flush that makes it
    /// durable.
    ///
    /// The upload's bytes are durable only with the next flush. So the pin is written again even if
    /// an earlier attempt of the request has left one.
    pub(super) fn add_own(&mut self, mut pin: Pin, me: NodeId, size: u64, now: Instant) -> u64 {
        if let Some(earlier) = self.held.remove(&PinKey::of(&pin))
            && earlier.log == pin.log
        {
            pin.period = pin.period.max(earlier.period);
        }
        self.add(pin, me, size, now)
    }

    pub(super) fn is_durable(&self, flush: u64) -> bool {
        flush <= self.last_durable_flush
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Takes the pending changes of pins, which the caller writes with `persist`, and counts them
    /// as one flush. They must not reach the disk before the slots that are decided by now.
    pub(super) fn flush(&mut self, persist: PersistId) -> Vec<PinChange> {
        if self.has_changes() {
            self.last_flush += 1;
            self.flushes_under_way.push_back(persist);
        }
        std::mem::take(&mut self.changes)
    }

    /// Notes that `persist` is on disk, and with it all batches of pin changes (flushes) up to it.
    pub(super) fn on_persisted(&mut self, persist: PersistId) {
        let is_durable = |flush: &mut PersistId| *flush <= persist;
        while self.flushes_under_way.pop_front_if(is_durable).is_some() {
            self.last_durable_flush += 1;
            self.has_news = true;
        }
    }

    /// Ends the pins of the requests that a slot of `log` decides.
    pub(super) fn on_decided(&mut self, outcomes: &Outcomes, log: Uuid) {
        // An outcome from before a pin's period belongs to an earlier attempt, which the leader may
        // have forgotten. It does not end the pin.
        let is_ended =
            |_: &PinKey, held: &mut Held| held.log == log && held.period <= outcomes.period;
        for outcome in &outcomes.list {
            let keys = PinKey::all_of(outcome.request);
            for (key, _) in self.held.extract_if(keys, is_ended) {
                self.changes.push(PinChange::Remove(key.hash, key.request));
            }
        }
    }

    /// Handles a peer's request to fetch and pin blocks. [`Self::advance`] answers it later, unless
    /// it is refused at once.
    pub(super) fn on_request(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        call: PeerCall,
        request: PinRequest,
    ) -> Result<(), StoreError> {
        let caller = Caller {
            id: from,
            account: cx.members.account(from),
            is_trusted: cx.members.trusts(from),
        };
        // The number of waiting calls is limited, and a guest gets only a share of them.
        let has_room = caller.room_beside(self.calls.iter().map(|call| call.account)) > 0;
        let is_same_log = cx.log_id() == Some(request.log);
        let target = match cx.members.target(from) {
            Some(target) if has_room && is_same_log => target,
            Some(_) | None => {
                cx.output(Output::Answer(call, Err(BUSY)));
                return Ok(());
            }
        };

        let mut usage = self.usage_of(caller);
        let mut pins = Vec::new();
        let mut to_fetch = Vec::<Missing>::new();
        for &wanted in &request.pins {
            let WantedPin { hash, size, .. } = wanted;
            let state = self.try_add(cx, caller, request.log, wanted, &mut usage);
            if state == PinState::Pending
                && !self.fetching.contains(&hash)
                && !cx.records.holds(hash)?
                && to_fetch.iter().all(|other| other.hash != hash)
            {
                let key = cx.records.key(wanted.request.blob);
                to_fetch.push(Missing { hash, size, key });
            }
            pins.push((
                PinKey {
                    request: wanted.request,
                    hash,
                },
                state,
            ));
        }

        let hashes = request.pins.iter().map(|pin| pin.hash);
        let enclosed = hashes.zip(request.enclosed).collect();
        self.fetch(cx, caller, &target, to_fetch, enclosed);
        self.calls.push(PinCall {
            call,
            account: caller.account,
            pins,
            until: cx.now.instant + LONGEST_CALL,
        });
        self.has_news = true;
        Ok(())
    }

    /// Returns what counts against a caller's limits: for a trusted peer the number of all pins,
    /// and for a guest its own pins and their bytes.
    fn usage_of(&self, caller: Caller) -> Usage {
        if caller.is_trusted {
            return Usage {
                pins: self.held.len(),
                bytes: 0,
            };
        }
        let mut usage = Usage::default();
        for held in self.held.values() {
            if held.account == caller.account {
                usage.pins += 1;
                usage.bytes = usage.bytes.saturating_add(held.size);
            }
        }
        usage
    }

    /// Adds a pin for a peer and counts it in `usage`, if the peer may have it. Returns
    /// [`PinState::Pending`] if the pin was added, and otherwise the state that refuses it.
    fn try_add(
        &mut self,
        cx: &Context<'_, impl Store>,
        caller: Caller,
        log: Uuid,
        wanted: WantedPin,
        usage: &mut Usage,
    ) -> PinState {
        let WantedPin {
            request,
            period,
            hash,
            size,
        } = wanted;
        let pin = Pin {
            hash,
            request,
            log,
            period,
        };

        // A pin with a greater size counts again, because the transfer would have that size.
        let is_new = self
            .held
            .get(&PinKey::of(&pin))
            .is_none_or(|held| held.size < size);
        let is_over_limit = is_new && usage.pins >= caller.share_of(MAX_PINS);
        // The request's period may differ from this node's by at most one.
        let is_timely = period.abs_diff(cx.log.tail().period()) <= 1;
        let is_allowed = caller.is_trusted
            || cx
                .members
                .member(caller.id)
                .is_some_and(|member| may_write(member, request.blob));
        if is_over_limit || !is_timely || !is_allowed {
            return PinState::Failed;
        }

        let bytes = if is_new {
            usage.bytes.saturating_add(size)
        } else {
            usage.bytes
        };
        let key = cx.records.key(request.blob);
        let store = cx.records.store();
        if !cx.records.has_room_on_disk(0)
            || cx.placement.is_over_quota(cx.members, store, key, bytes)
        {
            return PinState::NoRoom;
        }

        if is_new {
            usage.pins += 1;
            usage.bytes = bytes;
        }
        self.add(pin, caller.account, size, cx.now.instant);
        PinState::Pending
    }

    /// Begins to fetch `blocks` from a caller, with as many transfers as its limit allows.
    /// `enclosed` has the bytes of the blocks that came within its call.
    fn fetch(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        caller: Caller,
        from: &Target,
        blocks: Vec<Missing>,
        mut enclosed: BTreeMap<ContentHash, Enclosure>,
    ) {
        let max_transfers = caller.room_beside(self.transfers.values().copied());
        for batch in into_batches(blocks).into_iter().take(max_transfers) {
            let transfer = cx.transfers.next_id();
            self.transfers.insert(transfer, caller.account);
            self.fetching.extend(batch.iter().map(|block| block.hash));
            cx.counters.fetches += 1;

            // This is `None` unless all blocks of the batch were enclosed.
            let enclosures: Option<Vec<Enclosure>> = batch
                .iter()
                .map(|block| enclosed.remove(&block.hash))
                .collect();
            cx.output(Output::Fetch(Fetch {
                transfer,
                from: from.clone(),
                wants: batch,
                cache: vec![],
                rate: None,
                shard_holders: vec![],
                enclosed: enclosures,
            }));
        }
    }

    pub(super) fn is_running(&self, transfer: TransferId) -> bool {
        self.transfers.contains_key(&transfer)
    }

    /// Handles the end of a transfer. Returns false if the transfer was not one for pins.
    pub(super) fn on_fetched(
        &mut self,
        transfer: TransferId,
        results: &[(ContentHash, Result<(), FetchError>)],
    ) -> bool {
        if self.transfers.remove(&transfer).is_none() {
            return false;
        }
        for (hash, result) in results {
            self.fetching.remove(hash);
            if *result == Err(FetchError::Local) {
                self.report_no_room(*hash);
            }
        }
        self.has_news = true;
        true
    }

    /// Makes the waiting calls report that this node could not store a block.
    fn report_no_room(&mut self, hash: ContentHash) {
        for call in &mut self.calls {
            for (key, state) in &mut call.pins {
                if key.hash == hash {
                    *state = PinState::NoRoom;
                }
            }
        }
    }

    /// Answers the calls that are ready, and periodically ends the pins that have expired.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queue: &mut Queue,
    ) -> Result<(), StoreError> {
        let now = cx.now.instant;
        if std::mem::take(&mut self.has_news) {
            self.update_pending_pins(cx)?;
        }
        for ready in self.calls.extract_if(.., |call| call.is_ready(now)) {
            let states = ready.pins.into_iter().map(|(_, state)| state).collect();
            let answer = Answer::Pin(PinAnswer { states });
            cx.effects.push(Effect::Answer(ready.call, answer));
        }
        if !self.held.is_empty() && self.check_at <= now {
            self.check_at = now + CHECK_INTERVAL;
            self.expire(cx, queue);
        }
        Ok(())
    }

    /// Updates the states of the pending pins in the waiting calls. A pin stays pending until it is
    /// durable and its transfer has ended.
    fn update_pending_pins(&mut self, cx: &Context<'_, impl Store>) -> Result<(), StoreError> {
        for (key, state) in self.calls.iter_mut().flat_map(|call| &mut call.pins) {
            if *state != PinState::Pending {
                continue;
            }
            *state = match self.held.get(key) {
                None => PinState::Failed,
                Some(_) if is_planted(Bug::PinNotDurable) => PinState::Held,
                Some(held) if held.flush > self.last_durable_flush => PinState::Pending,
                Some(_) if self.fetching.contains(&key.hash) => PinState::Pending,
                Some(_) if cx.records.holds(key.hash)? => PinState::Held,
                Some(_) => PinState::Failed,
            };
        }
        Ok(())
    }

    /// Ends the pins whose requests have expired. If other pins are old, asks for a slot, because
    /// only slots move the period on.
    fn expire(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        let Some(log) = cx.log_id() else {
            return;
        };
        // An incomplete node may have missed the outcome of a request.
        if !cx.log.is_complete() {
            return;
        }
        let now = cx.now.instant;
        let period = cx.log.tail().period();
        let period_length = cx.log.tail().retention().period;
        let is_old = |held: &Held| now.since(held.since) >= period_length;

        let expired = self.held.extract_if(.., |key, held| {
            if is_planted(Bug::PinByTimer) && is_old(held) {
                return true;
            }
            // A request is valid in its own period and the next one.
            let has_expired = held.log != log || held.period + 2 <= period;
            // The requester renews the pin of a long transfer with its next call.
            has_expired && !self.fetching.contains(&key.hash)
        });
        for (key, _) in expired {
            self.changes.push(PinChange::Remove(key.hash, key.request));
        }

        if self.ask_at <= now && self.held.values().any(is_old) {
            self.ask_at = now + period_length / 2;
            queue.request_next_slot(cx);
        }
    }

    /// Refuses all waiting calls, because the node stops.
    pub(super) fn stop(&mut self, out: &mut Outbox) {
        for waiting in self.calls.drain(..) {
            out.push(Output::Answer(waiting.call, Err(BUSY)));
        }
    }
}

/// Groups blocks into transfers, in their order. Small blocks share a transfer, and each large
/// block gets its own.
fn into_batches(blocks: Vec<Missing>) -> Vec<Vec<Missing>> {
    let mut batches: Vec<Vec<Missing>> = Vec::new();
    let mut last_batch_weight = 0;
    for block in blocks {
        // A large block fills a batch, and not even an empty block may join it.
        let weight = if block.size > SMALL {
            MAX_BATCH_BYTES
        } else {
            block.size.max(1)
        };
        if let Some(batch) = batches.last_mut()
            && last_batch_weight + weight <= MAX_BATCH_BYTES
        {
            batch.push(block);
            last_batch_weight += weight;
        } else {
            batches.push(vec![block]);
            last_batch_weight = weight;
        }
    }
    batches
}
