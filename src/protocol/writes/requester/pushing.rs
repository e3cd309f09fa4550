//! Makes the calls that the [`Plan`] of a write asks for, and reports their results to it.
//!
//! Small blocks for the same node share a call, and a large piece has its own. This node is asked
//! like any other, but without the network.

use std::time::Duration;

use uuid::Uuid;

use super::health::is_reachable;
use super::plan::{Attempt, Plan, Step};
use super::{Requester, Route, Stage, TIMEOUT};
use crate::calls::{ClientCall, TransferId};
use crate::io::{Output, PieceToStore};
use crate::model::ids::NodeId;
use crate::model::layout::code::Piece;
use crate::model::time::Instant;
use crate::placement::transfer::SMALL;
use crate::store::Store;
use crate::wire::{MAX_PUSHED, PinRequest, PinState, PushedPiece, Request, WantedPin};
use crate::writes::pins::Pins;
use crate::writes::queue::Queue;
use crate::writes::{Context, PinCall, WritePurpose};

/// An answer is late this long after it was due. If the silent node was the leader, an election
/// follows this wait.
const LATE: Duration = Duration::from_millis(300);
/// The pin of a small block is due after twice the usual time, and after this time at the latest. A
/// large piece gets this time in addition to that of its bytes.
const LONGEST_PIN: Duration = Duration::from_secs(1);
/// The speed that is expected of large pushes until one has ended, in bytes a second. A guess: a
/// link between two offices.
const EXPECTED_SPEED: u64 = 4 << 20;
/// A node that has failed is asked again after this time, if no other one is left.
const PAUSE: Duration = Duration::from_millis(250);
/// A node is distant if a pin takes longer than this.
const DISTANT: Duration = Duration::from_millis(20);

impl Requester {
    /// Returns until when the leader should delay its next slot, which has been open since
    /// `open_since`. Returns `None` if it should not.
    ///
    /// A delay pays if a distant node is about to confirm the pin of a small write. That write
    /// would otherwise miss the slot, and wait for a whole further round trip.
    pub(in crate::writes) fn delay_slot_until(
        &self,
        me: NodeId,
        open_since: Instant,
        now: Instant,
    ) -> Option<Instant> {
        let small_writes = self
            .clients
            .values()
            .filter(|client| client.stage == Stage::Pinning)
            .filter_map(|client| client.plan.as_ref())
            .filter(|plan| !plan.is_large());
        for (&(node, _), attempt) in small_writes.flat_map(|plan| &plan.attempts) {
            let Attempt::Asked(asked_at) = *attempt else {
                continue;
            };
            let round_trip = self.health.round_trip(node);
            // Only a peer that is neither near nor very slow is worth a delay.
            if node == me || !(DISTANT..LATE).contains(&round_trip) {
                continue;
            }

            // The slot waits for at most a third of a round trip.
            let until = open_since + round_trip / 3;
            let expected_at = asked_at + round_trip;
            let is_overdue = now >= asked_at + round_trip * 4 / 3;
            if now < until && expected_at < until && !is_overdue {
                return Some(until);
            }
        }
        None
    }

    /// Takes the next step of each write that has news of its pins.
    pub(super) fn advance_plans(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        for call in std::mem::take(&mut self.to_advance) {
            // The write may have ended, or have been submitted, since its news came.
            let Some(client) = self.clients.get_mut(&call) else {
                continue;
            };
            let (Stage::Pinning, Some(plan)) = (client.stage, &mut client.plan) else {
                continue;
            };
            match plan.advance(cx, &self.health) {
                Step::Submit if plan.is_held_elsewhere(cx.me()) => {
                    self.submit(cx, queue, call, Route::ToLeader)
                }
                Step::Submit => self.submit(cx, queue, call, Route::without_second_node(cx)),
                Step::Fail(error) => self.fail(cx, queue, call, error),
                // The log has moved on to a later period. Beginning again gives the write that
                // period, and renews its pins.
                Step::Continue
                    if client.request.period < cx.log.tail().period()
                        && plan.needs_current_period() =>
                {
                    self.begin_again(call)
                }
                Step::Continue => self.make_due_attempts(cx, call),
            }
        }
    }

    /// Starts the attempts of a write that are due. It queues their calls for [`Self::send_calls`],
    /// except that a large piece for this node is stored first.
    fn make_due_attempts(&mut self, cx: &mut Context<'_, impl Store>, call: ClientCall) {
        let Some(client) = self.clients.get_mut(&call) else {
            return;
        };
        let Some(plan) = &mut client.plan else {
            return;
        };
        for (&(node, piece), attempt) in &mut plan.attempts {
            let Attempt::Due { has_bytes } = *attempt else {
                continue;
            };
            *attempt = Attempt::Asked(cx.now.instant);
            let pin = WantedPin {
                request: client.request.id,
                period: client.request.period,
                piece: PushedPiece::new(plan.block, piece, has_bytes),
            };

            if !has_large_piece(pin) {
                self.batches.add(node, (call, pin));
            } else if node == cx.me() {
                // The commit of a pin stores a small block too. A large piece needs its file first.
                let transfer = cx.transfers.next_id();
                self.storing.insert(transfer, (call, pin));
                cx.output(Output::Store(PieceToStore {
                    transfer,
                    block: plan.block,
                    piece,
                }));
            } else {
                self.large_calls.push((node, (call, pin)));
            }
        }
    }

    /// Makes the calls that are due.
    pub(super) fn send_calls(&mut self, cx: &mut Context<'_, impl Store>, pins: &mut Pins) {
        let mut calls = self.batches.take_due(cx.now.instant);
        for (node, pin) in std::mem::take(&mut self.large_calls) {
            calls.push((node, vec![pin]));
        }
        for (node, batch) in calls {
            for page in batch.chunks(MAX_PUSHED) {
                let call = PinCall {
                    pins: page.to_vec(),
                    asked_at: cx.now.instant,
                };
                let is_sent = cx
                    .log_id()
                    .is_some_and(|log| send(cx, pins, log, node, call.clone()));
                if !is_sent {
                    // An answer without states counts as a failed call.
                    let no_states: &[PinState] = &[];
                    self.on_pinned(cx, node, &call, no_states);
                }
            }
        }
    }

    /// Handles the end of an [`Output::Store`], which has stored this node's own piece of a write.
    /// Returns false, and does nothing, if `transfer` is not the id of such an output.
    pub(in crate::writes) fn on_stored(
        &mut self,
        me: NodeId,
        transfer: TransferId,
        has_succeeded: bool,
    ) -> bool {
        let Some((call, pin)) = self.storing.remove(&transfer) else {
            return false;
        };
        if has_succeeded {
            // The piece is pinned even if the write has gone on without it. When that pin ends,
            // placement checks whether this node should keep the piece.
            self.batches.add(me, (call, pin));
        } else if let Some(client) = self.clients.get_mut(&call)
            && let Some(plan) = &mut client.plan
        {
            plan.attempts.insert((me, pin.piece.piece), Attempt::NoRoom);
            self.to_advance.insert(call);
        }
        true
    }

    /// Handles the answer of `node` to a call: updates what is known of the node's speed, and the
    /// attempt of each write. `states` has the order of the call's pins, and is empty if the call
    /// failed.
    pub(in crate::writes) fn on_pinned(
        &mut self,
        cx: &Context<'_, impl Store>,
        node: NodeId,
        call: &PinCall,
        states: &[PinState],
    ) {
        let now = cx.now.instant;
        let is_large_push_to_peer =
            node != cx.me() && call.pins.iter().any(|(_, pin)| has_large_piece(*pin));
        let is_answered = !states.is_empty();
        self.update_health(node, call.asked_at, is_large_push_to_peer, is_answered, now);
        self.batches.on_ended(node);

        for (index, &(client_call, pin)) in call.pins.iter().enumerate() {
            // Skip the writes that have ended, or that no longer wait for this answer.
            let Some(client) = self.clients.get_mut(&client_call) else {
                continue;
            };
            let attempt = client
                .plan
                .as_mut()
                .and_then(|plan| plan.attempts.get_mut(&(node, pin.piece.piece)));
            let Some(attempt) = attempt.filter(|attempt| attempt.is_running()) else {
                continue;
            };

            let state = states.get(index).copied();
            *attempt = attempt_after(pin, state, client.request.period, now);
            if has_large_piece(pin) && matches!(state, Some(PinState::Held(_))) {
                // A large push may have used up the write's time, so its timeout begins again.
                client.until = client.until.max(now + TIMEOUT);
                if is_large_push_to_peer {
                    let elapsed = now.since(call.asked_at);
                    if pin.piece.piece != Piece::Whole {
                        self.health
                            .on_shard_pinned(node, elapsed, client.slowest_push, now);
                    }
                    client.slowest_push = client.slowest_push.max(Some(elapsed));
                }
            }
            self.to_advance.insert(client_call);
        }
    }

    /// Learns the speed and the distance of `node` from a call that has just ended.
    fn update_health(
        &mut self,
        node: NodeId,
        asked_at: Instant,
        is_large_push_to_peer: bool,
        is_answered: bool,
        now: Instant,
    ) {
        // A quick refusal costs a write little, so it is no reason to avoid the node.
        let has_timed_out = !is_answered && now.since(asked_at) >= LATE;
        if is_large_push_to_peer && has_timed_out {
            self.health.on_slow(node, now);
        }
        // The duration of a large push says nothing about a node's distance.
        if !is_large_push_to_peer && (is_answered || has_timed_out) {
            let round_trips = &mut self.health.round_trips;
            round_trips.record(node, asked_at, is_answered, now);
        }
    }

    /// Marks the attempts of a write as late if they are overdue, or their nodes are unreachable.
    /// While the write has time left, also forgets old failures, so that they are retried.
    pub(super) fn review_attempts(&mut self, cx: &Context<'_, impl Store>, call: ClientCall) {
        let now = cx.now.instant;
        let large_writes = self.large.len() as u64;
        let Some(client) = self.clients.get_mut(&call) else {
            return;
        };
        let Some(plan) = &mut client.plan else {
            return;
        };
        let is_large = plan.is_large();
        // Estimate how long a large piece needs. The pieces of one block take similar times, so one
        // that has arrived is the best guide. Before that, assume that all large writes share this
        // node's link.
        let transfer_time = match client.slowest_push {
            Some(slowest) => 2 * slowest,
            None => Duration::from_millis(plan.block.size * large_writes * 1000 / EXPECTED_SPEED),
        };

        for (&(node, _), attempt) in &mut plan.attempts {
            let Attempt::Asked(asked_at) = *attempt else {
                continue;
            };
            let due_after = if is_large {
                LONGEST_PIN + transfer_time
            } else {
                LONGEST_PIN.min(2 * self.health.round_trip(node))
            };
            if !is_reachable(cx, node) {
                *attempt = Attempt::Late;
            } else if now.since(asked_at) >= due_after + LATE {
                *attempt = Attempt::Late;
                if is_large {
                    self.health.on_slow(node, now);
                }
            }
        }

        if now < client.until {
            plan.forget_old_failures(now);
        }
        self.to_advance.insert(call);
    }
}

impl Plan {
    /// Forgets the attempts at a whole copy that failed at least [`PAUSE`] ago, so that their nodes
    /// can be asked again.
    fn forget_old_failures(&mut self, now: Instant) {
        self.attempts
            .retain(|(_, piece), attempt| match (*piece, *attempt) {
                (Piece::Whole, Attempt::Failed(at)) => now.since(at) < PAUSE,
                _ => true,
            });
    }

    /// Returns whether the write must not go on with an earlier period than the current one: its
    /// block is large, so that its pins may expire during the push, or it is about to ask a node.
    fn needs_current_period(&self) -> bool {
        let is_due = |attempt: &Attempt| matches!(attempt, Attempt::Due { .. });
        self.is_large() || self.attempts.values().any(is_due)
    }

    /// Returns whether a large piece is on its way to a peer that answers. The write does not time
    /// out meanwhile, because the runtime itself ends a push that is too slow.
    pub(super) fn is_pushing(&self, cx: &Context<'_, impl Store>) -> bool {
        let mut attempts = self.attempts.iter();
        self.is_large()
            && attempts
                .any(|(&(node, _), attempt)| attempt.is_running() && cx.members.is_responsive(node))
    }
}

/// Returns whether a pin comes with a piece that is too large to share a call.
fn has_large_piece(pin: WantedPin) -> bool {
    pin.piece.has_bytes && pin.piece.size > SMALL
}

/// Asks `node` for the pins of `call`. Returns false if its address is unknown.
fn send(
    cx: &mut Context<'_, impl Store>,
    pins: &mut Pins,
    log: Uuid,
    node: NodeId,
    call: PinCall,
) -> bool {
    if node == cx.me() {
        pins.on_own_call(cx, log, call);
        return true;
    }
    let request = Request::Pin(PinRequest {
        log,
        pins: call.pins.iter().map(|(_, pin)| *pin).collect(),
    });
    cx.call(node, request, WritePurpose::Pin(call))
}

/// Returns the new state of an attempt, after a node has answered the request for `pin`. `state` is
/// that answer, or `None` if the call failed. `period` is the write's current period.
fn attempt_after(pin: WantedPin, state: Option<PinState>, period: u64, now: Instant) -> Attempt {
    match state {
        Some(PinState::Held(piece)) if pin.period == period => Attempt::Held(piece),
        // The write has moved to a later period meanwhile, so the pin must be renewed.
        Some(PinState::Held(_)) => Attempt::Due { has_bytes: false },
        // The node was asked without the bytes and lacks them, so they are sent now.
        Some(PinState::Absent) if !pin.piece.has_bytes => Attempt::Due { has_bytes: true },
        Some(PinState::NoRoom) => Attempt::NoRoom,
        Some(PinState::Absent | PinState::Failed) | None => Attempt::Failed(now),
    }
}
