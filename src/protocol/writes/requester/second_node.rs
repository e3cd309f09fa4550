//! Finds a second node that takes the bytes of an ordered write, and asks another one if it fails
//! or is slow.
//!
//! The requester asks only trusted nodes. It prefers replicas of the block, then nodes in another
//! zone, then near ones. Small blocks for the same node share a call. A large one has its own,
//! which the requester repeats while the transfer runs. The smallest ones travel within the call.

use std::collections::BTreeMap;
use std::time::Duration;

use uuid::Uuid;

use super::{Client, Requester, Route, Stage, TIMEOUT};
use crate::calls::ClientCall;
use crate::io::WriteError;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::model::version::Content;
use crate::placement::SecondNode;
use crate::placement::transfer::SMALL;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::{MAX_PINS_ASKED, PinRequest, PinState, Request, WantedPin};
use crate::writes::pins::LONGEST_CALL;
use crate::writes::queue::Queue;
use crate::writes::{Context, WritePurpose};

/// Another node is asked too if an answer is this late. It is due after [`LONGEST_CALL`], or for a
/// small block after twice the usual time if that is sooner. If the silent node was the
/// leader, an election follows this wait.
const LATE: Duration = Duration::from_millis(300);
/// A node that has failed is asked again after this time, if no other one is left.
const PAUSE: Duration = Duration::from_millis(250);
/// The slowest transfer that a client waits for, in bytes a second. Nodes give up slower ones
/// anyway.
const SLOWEST: u64 = 64 << 10;

/// A second node is distant if a pin takes longer than this.
const DISTANT: Duration = Duration::from_millis(20);

/// The state of the request for a pin at one second node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    Asked(Instant),
    /// The node is fetching a large block.
    Pending,
    Held,
    NoRoom,
    Failed(Instant),
}

impl Attempt {
    /// Returns whether the attempt failed long enough ago to ask the same node again.
    pub(super) fn may_be_repeated(self, now: Instant) -> bool {
        matches!(self, Self::Failed(at) if now.since(at) >= PAUSE)
    }
}

/// What to do next about a client's second copy.
enum Choice {
    Ask(NodeId),
    Wait,
    /// Go on with one disk.
    Alone,
    NoRoom,
}

/// Returns for how long a running transfer of that content may extend its client's wait.
pub(super) fn extension(content: &Content) -> Duration {
    let size = content.payload().map_or(0, |payload| payload.size);
    TIMEOUT + Duration::from_secs(size / SLOWEST)
}

/// Returns whether a write with a block of `size` bytes has to look for a second node. An only
/// voter does without one if no peer could take the bytes.
pub(super) fn is_needed(cx: &Context<'_, impl Store>, size: u64) -> bool {
    !cx.log.is_only_voter() || !cx.placement.eligible_peers(cx.members, size).is_empty()
}

/// Asks `peer` for the pins of these clients, in as few calls as possible.
fn request_pins(
    cx: &mut Context<'_, impl Store>,
    log: Uuid,
    peer: NodeId,
    batch: &[(ClientCall, WantedPin)],
) {
    for page in batch.chunks(MAX_PINS_ASKED) {
        let request = Request::Pin(PinRequest {
            log,
            pins: page.iter().map(|(_, pin)| *pin).collect(),
            enclosed: Vec::new(),
        });
        let clients = page.iter().map(|(call, pin)| (*call, pin.period)).collect();
        cx.call(peer, request, WritePurpose::Pin(clients, cx.now.instant));
    }
}

impl Requester {
    /// Returns until when to delay a slot that has been open since `open_since`, because a distant
    /// node is about to confirm a pin. That write would otherwise wait for a whole further round
    /// trip. Returns `None` if there is no such pin.
    pub(in crate::writes) fn delay_slot_until(
        &self,
        open_since: Instant,
        now: Instant,
    ) -> Option<Instant> {
        let small_writes = self
            .clients
            .values()
            .filter(|client| client.stage == Stage::Pinning && !client.is_large());
        for (peer, attempt) in small_writes.flat_map(|client| &client.attempts) {
            let Attempt::Asked(asked_at) = *attempt else {
                continue;
            };
            let round_trip = self.round_trips.average(*peer);
            // Only a peer that is neither near nor very slow is worth a delay.
            if !(DISTANT..LATE).contains(&round_trip) {
                continue;
            }

            // The slot waits for at most a third of a round trip.
            let until = open_since + round_trip / 3;
            let is_expected_in_time = asked_at + round_trip < until;
            let is_overdue = now >= asked_at + round_trip * 4 / 3;
            if now < until && is_expected_in_time && !is_overdue {
                return Some(until);
            }
        }
        None
    }

    /// Chooses a second node for each client that needs one, and asks these nodes for the pins.
    pub(super) fn ask_second_nodes(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        let Some(log) = cx.log_id() else {
            self.to_ask.clear();
            return;
        };

        let mut batches: BTreeMap<_, Vec<(ClientCall, WantedPin)>> = BTreeMap::new();
        for call in std::mem::take(&mut self.to_ask) {
            let Some(client) = self.clients.get(&call) else {
                continue;
            };
            let Some(pin) = client.wanted_pin() else {
                continue;
            };
            // The small blocks for one peer share a batch. Each large block is a batch of its own.
            let own_batch = client.is_large().then_some(call);
            match self.choose(cx, &client.attempts, pin) {
                // The write gets the present period before it asks another node.
                Choice::Ask(_) if pin.period < cx.log.tail().period() => self.begin_again(call),
                Choice::Ask(peer) => {
                    if let Some(client) = self.clients.get_mut(&call) {
                        client.attempts.insert(peer, Attempt::Asked(cx.now.instant));
                    }
                    let batch = batches.entry((peer, own_batch)).or_default();
                    batch.push((call, pin));
                }
                Choice::Wait => {}
                Choice::Alone => self.submit(cx, queue, call, Route::without_second_node(cx)),
                Choice::NoRoom => self.fail(cx, queue, call, WriteError::NoRoom),
            }
        }

        for ((peer, _), batch) in batches {
            request_pins(cx, log, peer, &batch);
        }
    }

    /// Decides how to get `pin` at a second node, given the client's `attempts` so far.
    fn choose(
        &self,
        cx: &Context<'_, impl Store>,
        attempts: &BTreeMap<NodeId, Attempt>,
        pin: WantedPin,
    ) -> Choice {
        if cx.placement.keeps_one_copy() || is_planted(Bug::OneCopy) {
            return Choice::Alone;
        }
        // A node that is fetching the block is asked again until it has finished.
        for (peer, attempt) in attempts {
            if *attempt == Attempt::Pending {
                return Choice::Ask(*peer);
            }
        }
        for (peer, attempt) in attempts {
            if let Attempt::Asked(asked_at) = *attempt
                && cx.now.instant.since(asked_at) < self.answer_timeout(*peer, pin.size)
            {
                return Choice::Wait;
            }
        }

        let nodes = cx.placement.second_nodes(cx.members, pin.hash, pin.size);
        let untried = nodes
            .iter()
            .filter(|node| node.has_room && !attempts.contains_key(&node.id));
        // Prefer healthy nodes, then replicas, then other zones, then near nodes.
        let best = untried.min_by_key(|node| {
            let is_failing = self.round_trips.has_failed(node.id) || !cx.members.is_probed(node.id);
            let round_trip = self.round_trips.average(node.id);
            (is_failing, !node.is_replica, node.shares_zone, round_trip)
        });
        let is_full =
            |node: &SecondNode| !node.has_room || attempts.get(&node.id) == Some(&Attempt::NoRoom);
        match best {
            Some(node) => Choice::Ask(node.id),
            None if cx.log.is_only_voter() => Choice::Alone,
            None if !nodes.is_empty() && nodes.iter().all(is_full) => Choice::NoRoom,
            None => Choice::Wait,
        }
    }

    /// Returns how long to wait for the pin of a block of `size` bytes at `peer`, before another
    /// node is asked too.
    fn answer_timeout(&self, peer: NodeId, size: u64) -> Duration {
        let expected = if size > SMALL {
            LONGEST_CALL
        } else {
            LONGEST_CALL.min(self.round_trips.average(peer) * 2)
        };
        expected + LATE
    }

    /// Handles a second node's answer about the pins of `clients`, each given with the period of
    /// its pin. `states` has the same order, and is empty if the call failed.
    pub(in crate::writes) fn on_pinned(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queue: &mut Queue,
        peer: NodeId,
        asked_at: Instant,
        clients: &[(ClientCall, u64)],
        states: &[PinState],
    ) {
        let now = cx.now.instant;
        // A large block has a call of its own.
        let is_large = clients
            .first()
            .is_some_and(|(call, _)| self.large.contains_key(call));
        let is_transferring = is_large && states.contains(&PinState::Pending);
        let has_succeeded = is_transferring || states.contains(&PinState::Held);
        // The duration of a large transfer says nothing about the peer's distance.
        if !is_large || !has_succeeded {
            self.round_trips.record(peer, asked_at, has_succeeded, now);
        }

        for (index, &(call, period)) in clients.iter().enumerate() {
            let Some(client) = self.clients.get_mut(&call) else {
                continue;
            };
            if client.stage != Stage::Pinning || client.request.period != period {
                // The client has moved on, or has begun again, since the call was made.
                continue;
            }

            let attempt = match states.get(index) {
                Some(PinState::Held) => Attempt::Held,
                // The peer is still fetching a large block. The client gets more time, as long as
                // its allowance (`extension`) lasts.
                Some(PinState::Pending) if is_large && !client.extension.is_zero() => {
                    let waited = now.since(asked_at).max(LONGEST_CALL);
                    client.extension = client.extension.saturating_sub(waited);
                    client.until = client.until.max(now + TIMEOUT);
                    Attempt::Pending
                }
                Some(PinState::NoRoom) => Attempt::NoRoom,
                Some(PinState::Pending | PinState::Failed) | None => Attempt::Failed(now),
            };
            client.attempts.insert(peer, attempt);
            if attempt == Attempt::Held {
                self.submit(cx, queue, call, Route::ToLeader);
            } else {
                self.to_ask.push(call);
            }
        }
    }
}

impl Client {
    /// Returns the pin that this client needs at a second node, if it is waiting for one.
    fn wanted_pin(&self) -> Option<WantedPin> {
        if self.stage != Stage::Pinning {
            return None;
        }
        let block = self.block_to_pin()?;
        Some(WantedPin {
            request: self.request.id,
            period: self.request.period,
            hash: block.hash,
            size: block.size,
        })
    }
}
