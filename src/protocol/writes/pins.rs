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
/// Most transfers for pins, and most calls that wait for them. A guest gets an eighth of both, and
/// of [`MAX_PINS`].
const MAX_UNDER_WAY: usize = 128;

type Key = (RequestId, ContentHash);

#[derive(Debug)]
struct Held {
    log: Uuid,
    period: u64,
    since: Instant,
    /// The node or guest that asked for it, and the size that it named.
    account: (NodeId, u64),
    /// The number of the flush that writes it.
    flush: u64,
}

/// A peer's call that waits for its pins.
#[derive(Debug)]
struct PinCall {
    call: PeerCall,
    account: NodeId,
    pins: Vec<(Key, PinState)>,
    until: Instant,
}

/// This node's pins: at most [`MAX_PINS`] for others, and as many of its own.
#[derive(Debug, Default)]
pub(super) struct Pins {
    held: BTreeMap<Key, Held>,
    /// The changes for the next flush.
    changes: Vec<PinChange>,
    flushes: u64,
    /// The last flush that is durable.
    durable: u64,
    under_way: VecDeque<PersistId>,
    /// The oldest first.
    calls: Vec<PinCall>,
    /// The transfers under way, each with the account that it runs for.
    transfers: BTreeMap<TransferId, NodeId>,
    fetching: BTreeSet<ContentHash>,
    /// Whether a call may be ready for its answer.
    has_news: bool,
    check_at: Instant,
    ask_at: Instant,
}

impl Pins {
    pub(super) fn new(pins: Vec<Pin>, me: NodeId, now: Instant) -> Self {
        let held = |Pin {
                        hash,
                        request,
                        log,
                        period,
                    }| {
            (
                (request, hash),
                Held {
                    log,
                    period,
                    since: now,
                    account: (me, 0),
                    flush: 0,
                },
            )
        };
        Self {
            held: pins.into_iter().map(held).collect(),
            ..Self::default()
        }
    }

    pub(super) fn count(&self) -> usize {
        self.held.len()
    }

    /// The pinned blocks, here or not.
    pub(super) fn hashes(&self) -> BTreeSet<ContentHash> {
        self.held.keys().map(|(_, hash)| *hash).collect()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.calls
            .first()
            .map(|call| call.until)
            .into_iter()
            .chain((!self.held.is_empty()).then_some(self.check_at))
            .min()
    }

    /// Adds or renews a pin. Returns the flush that makes it durable.
    fn add(&mut self, pin: Pin, account: (NodeId, u64), now: Instant) -> u64 {
        let key = (pin.request, pin.hash);
        if let Some(held) = self
            .held
            .get_mut(&key)
            .filter(|held| held.log == pin.log && held.period >= pin.period)
        {
            held.account.1 = held.account.1.max(account.1);
            return held.flush;
        }
        let flush = self.flushes + 1;
        self.held.insert(
            key,
            Held {
                log: pin.log,
                period: pin.period,
                since: now,
                account,
                flush,
            },
        );
        self.changes.push(PinChange::Add(pin));
        flush
    }

    /// The same for an upload at this node. Its bytes are durable only with the next flush, so it
    /// cannot rely on a pin that another attempt of the request has left.
    pub(super) fn add_own(&mut self, pin: Pin, account: (NodeId, u64), now: Instant) -> u64 {
        let earlier = self
            .held
            .remove(&(pin.request, pin.hash))
            .filter(|held| held.log == pin.log);
        self.add(
            Pin {
                period: earlier.map_or(0, |held| held.period).max(pin.period),
                ..pin
            },
            account,
            now,
        )
    }

    pub(super) fn is_durable(&self, flush: u64) -> bool {
        flush <= self.durable
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Takes the changes for that persist. They must not reach the disk before the slots that are
    /// decided by now.
    pub(super) fn flush(&mut self, persist: PersistId) -> Vec<PinChange> {
        if self.has_changes() {
            self.flushes += 1;
            self.under_way.push_back(persist);
        }
        std::mem::take(&mut self.changes)
    }

    pub(super) fn on_persisted(&mut self, persist: PersistId) {
        while self
            .under_way
            .pop_front_if(|earlier| *earlier <= persist)
            .is_some()
        {
            (self.durable, self.has_news) = (self.durable + 1, true);
        }
    }

    /// Ends the pins of the requests that a slot decides. An outcome from before a pin's period
    /// belongs to an earlier attempt, which the leader may have forgotten.
    pub(super) fn on_decided(&mut self, outcomes: &Outcomes, log: Uuid) {
        for outcome in &outcomes.list {
            let of_request = (outcome.request, ContentHash([0; 32]))
                ..=(outcome.request, ContentHash([0xff; 32]));
            let ended = self.held.extract_if(of_request, |_, held| {
                held.log == log && held.period <= outcomes.period
            });
            self.changes
                .extend(ended.map(|((request, hash), _)| PinChange::Remove(hash, request)));
        }
    }

    /// A peer asks this node to fetch and pin blocks.
    pub(super) fn on_request(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        call: PeerCall,
        asked: PinRequest,
    ) -> Result<(), StoreError> {
        let account = cx.members.account(from);
        let share = if cx.members.trusts(from) { 1 } else { 8 };
        let is_its = |of: NodeId| share == 1 || of == account;
        let calls = self
            .calls
            .iter()
            .filter(|call| is_its(call.account))
            .count();
        let target = cx
            .members
            .target(from)
            .filter(|_| calls < MAX_UNDER_WAY / share && cx.log_id() == Some(asked.log));
        let Some(target) = target else {
            cx.output(Output::Answer(call, Err(BUSY)));
            return Ok(());
        };
        let of_guest = || {
            self.held
                .values()
                .filter(|held| held.account.0 == account)
                .map(|held| held.account.1)
        };
        let (mut count, mut bytes) = if share == 1 {
            (self.held.len(), 0)
        } else {
            (of_guest().count(), of_guest().fold(0, u64::saturating_add))
        };
        let mut pins = Vec::new();
        let mut wants = Vec::<Missing>::new();
        let enclosed = asked
            .pins
            .iter()
            .map(|pin| pin.hash)
            .zip(asked.enclosed)
            .collect();
        for WantedPin {
            request,
            period,
            hash,
            size,
        } in asked.pins
        {
            let key = cx.records.key(request.blob);
            // A pin with another size counts again, because the transfer would have that size.
            let is_new = self
                .held
                .get(&(request, hash))
                .is_none_or(|held| held.account.1 < size);
            let is_timely = period.abs_diff(cx.log.tail().period()) <= 1;
            let is_allowed = share == 1
                || cx
                    .members
                    .member(from)
                    .is_some_and(|member| may_write(member, request.blob));
            let total = bytes.saturating_add(if is_new { size } else { 0 });
            let state = if !is_timely || !is_allowed || is_new && count >= MAX_PINS / share {
                PinState::Failed
            } else if !cx.records.has_room_on_disk(0)
                || cx
                    .placement
                    .is_beyond_share(cx.members, cx.records.store(), key, total)
            {
                PinState::NoRoom
            } else {
                (count, bytes) = (count + usize::from(is_new), total);
                self.add(
                    Pin {
                        hash,
                        request,
                        log: asked.log,
                        period,
                    },
                    (account, size),
                    cx.now.instant,
                );
                if !self.fetching.contains(&hash)
                    && !cx.records.holds(hash)?
                    && wants.iter().all(|wanted| wanted.hash != hash)
                {
                    wants.push(Missing { hash, size, key });
                }
                PinState::Pending
            };
            pins.push(((request, hash), state));
        }
        let running = self.transfers.values().filter(|of| is_its(**of)).count();
        self.fetch(
            cx,
            (&target, account),
            wants,
            enclosed,
            (MAX_UNDER_WAY / share).saturating_sub(running),
        );
        self.calls.push(PinCall {
            call,
            account,
            pins,
            until: cx.now.instant + LONGEST_CALL,
        });
        self.has_news = true;
        Ok(())
    }

    /// Begins at most `most` transfers: one for each large block, and one for many small ones.
    fn fetch(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        (from, account): (&Target, NodeId),
        wants: Vec<Missing>,
        mut enclosed: BTreeMap<ContentHash, Enclosure>,
        most: usize,
    ) {
        let mut batches: Vec<(Vec<Missing>, u64)> = Vec::new();
        for missing in wants {
            let weight = if missing.size > SMALL {
                MAX_BATCH_BYTES
            } else {
                missing.size.max(1)
            };
            match batches
                .last_mut()
                .filter(|(_, bytes)| bytes + weight <= MAX_BATCH_BYTES)
            {
                Some((batch, bytes)) => {
                    *bytes += weight;
                    batch.push(missing);
                }
                None => batches.push((vec![missing], weight)),
            }
        }
        for (wants, _) in batches.into_iter().take(most) {
            let transfer = cx.transfers.next_id();
            self.transfers.insert(transfer, account);
            self.fetching
                .extend(wants.iter().map(|missing| missing.hash));
            cx.counters.fetches += 1;
            let enclosed = wants
                .iter()
                .map(|missing| enclosed.remove(&missing.hash))
                .collect();
            cx.output(Output::Fetch(Fetch {
                transfer,
                from: from.clone(),
                wants,
                cache: vec![],
                rate: None,
                shard_holders: vec![],
                enclosed,
            }));
        }
    }

    pub(super) fn is_running(&self, transfer: TransferId) -> bool {
        self.transfers.contains_key(&transfer)
    }

    /// A transfer has ended. Returns false if it was not one for pins.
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
                let pins = self.calls.iter_mut().flat_map(|call| &mut call.pins);
                pins.filter(|((_, pinned), _)| pinned == hash)
                    .for_each(|(_, state)| *state = PinState::NoRoom);
            }
        }
        self.has_news = true;
        true
    }

    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queue: &mut Queue,
    ) -> Result<(), StoreError> {
        let now = cx.now.instant;
        if std::mem::take(&mut self.has_news) {
            for (key, state) in self
                .calls
                .iter_mut()
                .flat_map(|call| &mut call.pins)
                .filter(|(_, state)| *state == PinState::Pending)
            {
                *state = match self.held.get(key) {
                    Some(_) if is_planted(Bug::PinNotDurable) => PinState::Held,
                    Some(held) if held.flush > self.durable || self.fetching.contains(&key.1) => {
                        PinState::Pending
                    }
                    Some(_) if cx.records.holds(key.1)? => PinState::Held,
                    Some(_) | None => PinState::Failed,
                };
            }
        }
        let is_ready = |call: &mut PinCall| {
            call.until <= now
                || call
                    .pins
                    .iter()
                    .all(|(_, state)| *state != PinState::Pending)
        };
        for PinCall { call, pins, .. } in self.calls.extract_if(.., is_ready) {
            cx.effects.push(Effect::Answer(
                call,
                Answer::Pin(PinAnswer {
                    states: pins.into_iter().map(|(_, state)| state).collect(),
                }),
            ));
        }
        if !self.held.is_empty() && self.check_at <= now {
            self.check_at = now + CHECK_INTERVAL;
            self.expire(cx, queue);
        }
        Ok(())
    }

    /// Ends the pins whose requests have expired, and asks for a slot if others are old.
    fn expire(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        let Some(log) = cx.log_id().filter(|_| cx.log.is_complete()) else {
            return;
        };
        let now = cx.now.instant;
        let period = cx.log.tail().period();
        let length = cx.log.tail().retention().period;
        let is_over = |(_, hash): &Key, held: &mut Held| {
            let has_expired = held.log != log || held.period + 2 <= period;
            // The requester renews the pin of a long transfer with its next call.
            has_expired && !self.fetching.contains(hash)
                || is_planted(Bug::PinByTimer) && now.since(held.since) >= length
        };
        self.changes.extend(
            self.held
                .extract_if(.., is_over)
                .map(|((request, hash), _)| PinChange::Remove(hash, request)),
        );
        if self.ask_at <= now
            && self
                .held
                .values()
                .any(|held| now.since(held.since) >= length)
        {
            self.ask_at = now + length / 2;
            queue.want_slot(cx, cx.log.decided() + 1, true);
        }
    }

    pub(super) fn stop(&mut self, out: &mut Outbox) {
        out.extend(
            self.calls
                .drain(..)
                .map(|call| Output::Answer(call.call, Err(BUSY))),
        );
    }
}
