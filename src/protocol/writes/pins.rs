//! Pins keep the pieces of an ordered write on several disks, from before the write is requested
//! until the log has decided it.
//!
//! 1. A pin ends by the log, never by a timer, because a batch that one voter accepted can be
//!    decided hours later. It ends when this node applies an outcome of its request, or reaches the
//!    period in which the request has expired.
//! 2. While this node is incomplete, it may have missed that outcome. So its pins expire only after
//!    it has caught up.
//! 3. The log that this node has left may have decided the write at nodes that were cut off, and
//!    those need not have its bytes. So the pins of such a log stay until every trusted member has
//!    left it too and has given this node its records, or is forgotten.
//! 4. A node with an old pin asks for empty slots, which move the period on.
//! 5. A node takes no pin that is more than one period ahead, since it could not tell when that
//!    ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use uuid::Uuid;

use super::queue::Queue;
use super::{Context, Effect, PinCall, may_write};
use crate::calls::{PeerCall, PersistId};
use crate::io::{Outbox, Output};
use crate::log::outcome::{Outcomes, Pin, PinChange, RequestId};
use crate::membership::Membership;
use crate::model::error::StoreError;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::layout::code::Piece;
use crate::model::layout::retention::LocalCopy;
use crate::model::member::MemberState;
use crate::model::time::Instant;
use crate::placement::Placement;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::reconciliation::BUSY;
use crate::sync::records::Records;
use crate::wire::{
    Answer, MAX_PINS, PinAnswer, PinRequest, PinState, PushedPiece, SMALL_CALL, WantedPin,
};

/// How often the pins are checked against the period.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Most calls of peers that wait for the disk.
const MAX_WAITING: usize = 256;
/// A guest gets [`MAX_WAITING`] and [`MAX_PINS`] divided by this.
const GUEST_DIVISOR: usize = 8;

/// Identifies a pin. The pins of one request sort next to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PinKey {
    request: RequestId,
    hash: ContentHash,
}

impl PinKey {
    fn of(wanted: &WantedPin) -> Self {
        Self {
            request: wanted.request,
            hash: wanted.piece.hash,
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
}

/// A call that is answered when its pins are durable.
#[derive(Debug)]
struct WaitingCall {
    asker: Asker,
    /// The number of the flush that writes its pins.
    flush: u64,
    /// Each piece, with the state that refuses its pin, if any.
    pieces: Vec<(PushedPiece, Option<PinState>)>,
}

/// Who has asked for pins.
#[derive(Debug)]
enum Asker {
    /// A peer, with its account.
    Peer(PeerCall, NodeId),
    Own(PinCall),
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
    calls: Vec<WaitingCall>,
    /// The members that were seen in this node's present log, each with whether this node has got
    /// its records since.
    followers: BTreeMap<NodeId, bool>,
    /// An answer before this time may compare its sender with the log that this node has left.
    trust_answers_at: Instant,
    /// When to look for expired pins next.
    check_at: Instant,
    /// When an old pin may cause the next request for an empty slot.
    ask_at: Instant,
}

/// Returns how much of a limit a peer may use: all of it if the peer is trusted, and a fraction if
/// it is a guest.
fn share_of(limit: usize, is_trusted: bool) -> usize {
    if is_trusted {
        limit
    } else {
        limit / GUEST_DIVISOR
    }
}

impl Pins {
    /// Restores the pins that a starting node has on its disk. They all count as the node's own.
    pub(super) fn new(stored_pins: Vec<Pin>, me: NodeId, now: Instant) -> Self {
        let mut pins = Self::default();
        for pin in stored_pins {
            let key = PinKey {
                request: pin.request,
                hash: pin.hash,
            };
            let held = Held {
                log: pin.log,
                period: pin.period,
                since: now,
                account: me,
                size: 0,
            };
            pins.held.insert(key, held);
        }
        pins
    }

    pub(super) fn count(&self) -> usize {
        self.held.len()
    }

    /// Returns the pinned blocks, including those of which no piece is here.
    pub(super) fn hashes(&self) -> BTreeSet<ContentHash> {
        self.held.keys().map(|key| key.hash).collect()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.held.is_empty()).then_some(self.check_at)
    }

    /// Adds or renews a pin for `account`, with the next flush.
    ///
    /// The bytes that came with the request may become durable only with that flush. So the pin is
    /// written again even if an earlier attempt of the request has left one.
    fn add(&mut self, cx: &Context<'_, impl Store>, log: Uuid, wanted: WantedPin, account: NodeId) {
        let key = PinKey::of(&wanted);
        let tail = cx.log.tail();
        // A request is valid in its own period and the next one. If it has expired during a long
        // push, the pin gets the present period. The bytes then stay until the requester has asked
        // again.
        let has_expired = wanted.period + 2 <= tail.period();
        let period = if has_expired {
            tail.period()
        } else {
            wanted.period
        };
        let mut held = Held {
            log,
            period,
            since: cx.now.instant,
            account,
            size: wanted.piece.size,
        };
        match self.held.remove(&key) {
            Some(earlier) if earlier.log == log => {
                held.period = held.period.max(earlier.period);
                held.size = held.size.max(earlier.size);
            }
            Some(earlier) => self.set_aside(key, earlier),
            None => {}
        }
        self.changes.push(PinChange::Add(Pin {
            hash: key.hash,
            request: key.request,
            log,
            period: held.period,
        }));

        // The write may have gone on without this node, and be decided already. The pin then ends
        // in the same flush. An outcome from an earlier period than the pin's does not end it.
        let outcome = tail.outcome_of(key.request);
        let is_decided = outcome.is_some_and(|outcome| held.period <= outcome.period);
        if is_decided {
            self.changes.push(PinChange::Remove(key.hash, key.request));
        } else {
            self.held.insert(key, held);
        }
    }

    /// Moves a pin of an earlier log to another key, because its request is being repeated in the
    /// present log and needs the key.
    ///
    /// The old pin must outlast the new one: the present log may reject the request, although the
    /// earlier log has accepted it.
    fn set_aside(&mut self, mut key: PinKey, held: Held) {
        // Mixing in the log's id gives a name that no request has, so no outcome ends the pin.
        key.request.name = Uuid::from_u128(key.request.name.as_u128() ^ held.log.as_u128());
        self.changes.push(PinChange::Add(Pin {
            hash: key.hash,
            request: key.request,
            log: held.log,
            period: held.period,
        }));
        self.held.insert(key, held);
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

    /// Pins pieces for this node's own writes. [`Self::answer_calls`] returns the answer later.
    pub(super) fn on_own_call(&mut self, cx: &Context<'_, impl Store>, log: Uuid, call: PinCall) {
        let mut pieces = Vec::new();
        for (_, wanted) in &call.pins {
            self.add(cx, log, *wanted, cx.me());
            // This node never refuses its own pins.
            let refusal = None;
            pieces.push((wanted.piece, refusal));
        }
        self.wait_for_flush(Asker::Own(call), pieces);
    }

    /// Handles a peer's request for pins. [`Self::answer_calls`] answers it later, unless it is
    /// refused at once.
    pub(super) fn on_request(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        call: PeerCall,
        request: PinRequest,
    ) {
        let account = cx.members.account(from);
        let is_trusted = cx.members.trusts(from);
        // For a trusted peer, the waiting calls of all peers count. For a guest, only its own do.
        let waiting = self.calls.iter().filter(|waiting| {
            matches!(waiting.asker, Asker::Peer(_, other) if is_trusted || other == account)
        });
        let is_over_limit = waiting.count() >= share_of(MAX_WAITING, is_trusted);
        let is_for_other_log = cx.log_id() != Some(request.log);
        if is_over_limit || is_for_other_log {
            cx.output(Output::Answer(call, Err(BUSY)));
            return;
        }

        let refusals = self.refusals(cx.members, cx.records, cx.placement, from, &request.pins);
        let mut pieces = Vec::new();
        for (wanted, mut refusal) in request.pins.into_iter().zip(refusals) {
            // This node could not tell when a pin ends that is more than one period ahead.
            if wanted.period > cx.log.tail().period() + 1 {
                refusal = Some(PinState::Failed);
            }
            if refusal.is_none() {
                self.add(cx, request.log, wanted, account);
            }
            pieces.push((wanted.piece, refusal));
        }
        self.wait_for_flush(Asker::Peer(call, account), pieces);
    }

    /// Queues a call for [`Self::answer_calls`]. It is answered once the next flush is durable, or
    /// without that wait if all its pins were refused.
    fn wait_for_flush(&mut self, asker: Asker, pieces: Vec<(PushedPiece, Option<PinState>)>) {
        let has_pins = pieces.iter().any(|(_, refusal)| refusal.is_none());
        // Flushes are numbered from 1, so 0 always counts as durable.
        let flush = if has_pins { self.last_flush + 1 } else { 0 };
        self.calls.push(WaitingCall {
            asker,
            flush,
            pieces,
        });
    }

    /// Checks the `pins` of one call against the rights and the limits of the peer `from`. Returns
    /// for each the state that refuses it, or `None` if the peer may have it.
    pub(super) fn refusals(
        &self,
        members: &Membership,
        records: &Records<impl Store>,
        placement: &Placement,
        from: NodeId,
        pins: &[WantedPin],
    ) -> Vec<Option<PinState>> {
        let is_trusted = members.trusts(from);
        // The pins and the bytes that count against the peer's limits so far. For a trusted peer,
        // those are all pins of this node, and none of their bytes.
        let usage = if is_trusted {
            Ok((self.held.len(), 0))
        } else {
            self.usage_of(members.account(from), |hash| records.store().copy(hash))
        };
        let Ok((mut count, mut bytes)) = usage else {
            return vec![Some(PinState::Failed); pins.len()];
        };

        let mut refusals = Vec::new();
        for wanted in pins {
            let blob = wanted.request.blob;
            let size = wanted.piece.size;
            // Renewing a pin is free, unless the peer now states a greater size. Then it counts
            // like a new pin.
            let held = self.held.get(&PinKey::of(wanted));
            let is_new = held.is_none_or(|held| held.size < size);
            let bytes_after = bytes.saturating_add(if is_new { size } else { 0 });

            let is_over_limit = is_new && count >= share_of(MAX_PINS, is_trusted);
            let is_allowed = is_trusted
                || members
                    .member(from)
                    .is_some_and(|peer| may_write(peer, blob));
            // A pin adds no record to those for which the disk needs room.
            let new_records = 0;
            let has_room = records.has_room_on_disk(new_records)
                && !placement.is_over_quota(
                    members,
                    records.store(),
                    records.key(blob),
                    bytes_after,
                );
            if is_over_limit || !is_allowed {
                refusals.push(Some(PinState::Failed));
            } else if has_room {
                count += usize::from(is_new);
                bytes = bytes_after;
                refusals.push(None);
            } else {
                refusals.push(Some(PinState::NoRoom));
            }
        }
        refusals
    }

    /// Returns how many pins the guest `account` has, and how many bytes they keep. `copy_of` looks
    /// up a stored block, whose size counts if the guest has stated a smaller one.
    fn usage_of(
        &self,
        account: NodeId,
        copy_of: impl Fn(ContentHash) -> Result<Option<LocalCopy>, StoreError>,
    ) -> Result<(usize, u64), StoreError> {
        let mut count = 0;
        let mut bytes: u64 = 0;
        for (key, held) in &self.held {
            if held.account == account {
                let stored_size = copy_of(key.hash)?.map_or(0, |copy| copy.size);
                count += 1;
                bytes = bytes.saturating_add(held.size.max(stored_size));
            }
        }
        Ok((count, bytes))
    }

    /// Answers the peers whose pins are durable. Returns the answers to this node's own calls.
    pub(super) fn answer_calls(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<Vec<(PinCall, Vec<PinState>)>, StoreError> {
        let skips_flush_by_bug = |call: &WaitingCall| {
            is_planted(Bug::PinNotDurable) && matches!(call.asker, Asker::Peer(..))
        };
        let durable_flush = self.last_durable_flush;
        let is_ready = |call: &WaitingCall| call.flush <= durable_flush || skips_flush_by_bug(call);

        let mut own_answers = Vec::new();
        // A call is removed only when its answer is known. If the store fails before that, the call
        // is still queued, and can be refused.
        while let Some(index) = self.calls.iter().position(is_ready) {
            let mut states = Vec::new();
            for &(piece, refusal) in &self.calls[index].pieces {
                states.push(match refusal {
                    Some(refusal) => refusal,
                    None if skips_flush_by_bug(&self.calls[index]) => PinState::Held(piece.piece),
                    None => state_of(cx.records, piece)?,
                });
            }
            match self.calls.remove(index).asker {
                Asker::Own(call) => own_answers.push((call, states)),
                Asker::Peer(call, _) => {
                    let answer = Answer::Pin(PinAnswer { states });
                    cx.effects.push(Effect::Answer(call, answer));
                }
            }
        }
        Ok(own_answers)
    }

    /// Notes that a member was seen in this node's present log, so that an earlier log can bring it
    /// no more versions. Does nothing just after this node has changed logs, because the member's
    /// answer may then refer to the earlier one.
    pub(super) fn on_follower(&mut self, member: NodeId, now: Instant) {
        if self.trust_answers_at <= now {
            self.followers.entry(member).or_insert(false);
        }
    }

    /// Notes that this node has every record that a member had a moment ago.
    pub(super) fn on_reconciled(&mut self, member: NodeId) {
        if let Some(is_reconciled) = self.followers.get_mut(&member) {
            *is_reconciled = true;
        }
    }

    /// Notes that this node has joined another log. Forgets which members were seen in the earlier
    /// one, and drops this node's own waiting calls without an answer. The pins stay.
    pub(super) fn on_joined(&mut self, now: Instant) {
        // The calls that this node has made in the earlier log may still be answered. Their answers
        // do not show who is in the new log, so wait until those calls have timed out.
        self.trust_answers_at = now + 2 * SMALL_CALL;
        self.followers.clear();
        self.calls
            .retain(|call| matches!(call.asker, Asker::Peer(..)));
    }

    /// Returns whether this node has all versions that earlier logs have decided. That is so once
    /// every trusted member that may still return has joined the present log, and this node has got
    /// that member's records since.
    fn knows_earlier_logs(&self, members: &Membership) -> bool {
        if is_planted(Bug::OldPinsDropped) {
            return true;
        }
        let has_records_of = |id: NodeId| self.followers.get(&id) == Some(&true);
        members
            .others()
            .map(|(member, _)| member)
            .filter(|member| member.state != MemberState::Forgotten && members.trusts(member.id))
            .all(|member| has_records_of(member.id))
    }

    /// Periodically ends the pins whose requests have expired. If other pins are old, asks for a
    /// slot, because only slots move the period on.
    pub(super) fn expire(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        let now = cx.now.instant;
        if self.held.is_empty() || now < self.check_at {
            return;
        }
        self.check_at = now + CHECK_INTERVAL;
        // An incomplete node may have missed the outcome of a request.
        let Some(log) = cx.log_id().filter(|_| cx.log.is_complete()) else {
            return;
        };
        let period = cx.log.tail().period();
        let period_length = cx.log.tail().retention().period;
        let is_old = |held: &Held| held.log == log && now.since(held.since) >= period_length;

        let knows_earlier_logs = self.knows_earlier_logs(cx.members);
        let expired = self.held.extract_if(.., |_, held| {
            if held.log != log {
                return knows_earlier_logs;
            }
            // A request is valid in its own period and the next one.
            held.period + 2 <= period || (is_planted(Bug::PinByTimer) && is_old(held))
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
            if let Asker::Peer(call, _) = waiting.asker {
                out.push(Output::Answer(call, Err(BUSY)));
            }
        }
    }
}

/// Returns the answer for a pin that is durable. That is the `wanted` piece if this node has it, or
/// else another shard of the same code, or else the whole block. Without any of these, it is
/// [`PinState::Absent`].
fn state_of(records: &Records<impl Store>, wanted: PushedPiece) -> Result<PinState, StoreError> {
    if let Piece::Shard(shard) = wanted.piece {
        let local_shards = records.store().shards(wanted.hash)?;
        // `true` is the greater value, so the wanted shard wins.
        let best = local_shards
            .iter()
            .map(|local| local.shard)
            .filter(|local| local.code() == shard.code())
            .max_by_key(|local| *local == shard);
        if let Some(local) = best {
            return Ok(PinState::Held(Piece::Shard(local)));
        }
    }
    Ok(if records.holds(wanted.hash)? {
        PinState::Held(Piece::Whole)
    } else {
        PinState::Absent
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::BlobId;

    #[test]
    fn a_pin_counts_with_the_size_of_its_stored_block_if_a_smaller_one_was_stated() {
        let guest = NodeId::from_public_key(&[1; 32]);
        let pin_of = |byte| Pin {
            hash: ContentHash([byte; 32]),
            request: RequestId {
                blob: BlobId(Uuid::nil()),
                name: Uuid::nil(),
            },
            log: Uuid::nil(),
            period: 0,
        };
        // These pins state no size.
        let pins = Pins::new(vec![pin_of(1), pin_of(2)], guest, Instant(0));
        let copy = LocalCopy {
            size: 5000,
            is_kept: true,
        };
        let copy_of = |hash: ContentHash| Ok((hash == pin_of(1).hash).then_some(copy));
        assert_eq!(pins.usage_of(guest, copy_of).unwrap(), (2, 5000));
    }
}
