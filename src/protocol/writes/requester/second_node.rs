//! Finds a second node that takes the bytes of an ordered write, and asks another one if it fails
//! or is slow.
//!
//! The requester asks only trusted nodes. It prefers replicas of the block, then nodes in another
//! zone, then near ones. Small blocks for the same node share a call. A large one has its own,
//! which the requester repeats while the transfer runs. The smallest ones travel within the call.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Requester, Stage, TIMEOUT};
use crate::calls::ClientCall;
use crate::io::WriteError;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::model::version::Content;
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

/// What became of the question to one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    Asked(Instant),
    /// It is fetching a large block.
    Pending,
    Held,
    NoRoom,
    Failed(Instant),
}

impl Attempt {
    pub(super) fn is_forgiven(self, now: Instant) -> bool {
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

/// For how long a running transfer of that content may extend its client's wait.
pub(super) fn extension(content: &Content) -> Duration {
    TIMEOUT
        + Duration::from_secs(
            content
                .payload()
                .map_or(0, |payload| payload.size / SLOWEST),
        )
}

/// Whether an only voter can do without a second node: no live trusted one could take the bytes.
pub(super) fn is_needless(cx: &Context<'_, impl Store>, size: u64) -> bool {
    cx.placement.eligible_peers(cx.members, size).is_empty()
}

impl Requester {
    /// Until when a slot that is open since then should wait for pins that a distant node is about
    /// to answer. Their writes would otherwise wait for a whole further round trip. `None` if there
    /// are no such pins.
    pub(in crate::writes) fn awaits_pins(&self, since: Instant, now: Instant) -> Option<Instant> {
        let small = self
            .clients
            .values()
            .filter(|client| client.stage == Stage::Pinning && !client.is_large());
        small
            .flat_map(|client| &client.attempts)
            .find_map(|(peer, attempt)| {
                let Attempt::Asked(at) = *attempt else {
                    return None;
                };
                let usual = Some(self.round_trips.of(*peer))
                    .filter(|usual| (DISTANT..LATE).contains(usual))?;
                Some(since + usual / 3)
                    .filter(|until| at + usual < *until && now < (at + usual * 4 / 3).min(*until))
            })
    }

    /// Makes the calls that are due.
    pub(super) fn ask_second_nodes(&mut self, cx: &mut Context<'_, impl Store>, queue: &mut Queue) {
        let Some(log) = cx.log_id() else {
            return self.to_ask.clear();
        };
        // Each large block is a batch of its own.
        let mut batches: BTreeMap<_, Vec<(ClientCall, WantedPin)>> = BTreeMap::new();
        for call in std::mem::take(&mut self.to_ask) {
            let Some(client) = self
                .clients
                .get(&call)
                .filter(|client| client.stage == Stage::Pinning)
            else {
                continue;
            };
            let Some((hash, size)) = client.bytes().map(|block| (block.hash, block.size)) else {
                continue;
            };
            let pin = WantedPin {
                request: client.request.id,
                period: client.request.period,
                hash,
                size,
            };
            let alone = client.is_large();
            match self.choose(cx, &client.attempts, pin) {
                Choice::Ask(_) if pin.period < cx.log.tail().period() => self.begin_again(call),
                Choice::Ask(peer) => {
                    self.clients.get_mut(&call).into_iter().for_each(|client| {
                        _ = client.attempts.insert(peer, Attempt::Asked(cx.now.instant))
                    });
                    batches
                        .entry((peer, alone.then_some(call)))
                        .or_default()
                        .push((call, pin));
                }
                Choice::Wait => {}
                Choice::Alone => self.submit(cx, queue, call, cx.log.is_only_voter()),
                Choice::NoRoom => self.fail(cx, queue, call, WriteError::NoRoom),
            }
        }
        for ((peer, _), batch) in batches {
            for page in batch.chunks(MAX_PINS_ASKED) {
                let request = Request::Pin(PinRequest {
                    log,
                    pins: page.iter().map(|(_, pin)| *pin).collect(),
                    enclosed: Vec::new(),
                });
                cx.call(
                    peer,
                    request,
                    WritePurpose::Pin(
                        page.iter().map(|(call, pin)| (*call, pin.period)).collect(),
                        cx.now.instant,
                    ),
                );
            }
        }
    }

    fn choose(
        &self,
        cx: &Context<'_, impl Store>,
        attempts: &BTreeMap<NodeId, Attempt>,
        pin: WantedPin,
    ) -> Choice {
        if cx.placement.keeps_one_copy() || is_planted(Bug::OneCopy) {
            return Choice::Alone;
        }
        if let Some((peer, _)) = attempts
            .iter()
            .find(|(_, attempt)| **attempt == Attempt::Pending)
        {
            return Choice::Ask(*peer);
        }
        let due = |peer: NodeId| {
            if pin.size > SMALL {
                LONGEST_CALL
            } else {
                LONGEST_CALL.min(self.round_trips.of(peer) * 2)
            }
        };
        if attempts.iter().any(|(peer, attempt)| matches!(attempt, Attempt::Asked(at) if cx.now.instant.since(*at) < due(*peer) + LATE)) {
            return Choice::Wait;
        }
        let nodes = cx.placement.second_nodes(cx.members, pin.hash, pin.size);
        let untried = nodes
            .iter()
            .filter(|node| node.has_room && !attempts.contains_key(&node.id));
        let best = untried.min_by_key(|node| {
            let is_failing = self.round_trips.has_failed(node.id) || !cx.members.is_probed(node.id);
            (
                is_failing,
                !node.is_replica,
                node.shares_zone,
                self.round_trips.of(node.id),
            )
        });
        let is_full = |node: &crate::placement::SecondNode| {
            !node.has_room || attempts.get(&node.id) == Some(&Attempt::NoRoom)
        };
        match best {
            Some(node) => Choice::Ask(node.id),
            None if cx.log.is_only_voter() => Choice::Alone,
            None if !nodes.is_empty() && nodes.iter().all(is_full) => Choice::NoRoom,
            None => Choice::Wait,
        }
    }

    /// A second node has answered about these clients' pins. `states` is empty if the call failed.
    pub(in crate::writes) fn on_pinned(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        queue: &mut Queue,
        (peer, asked): (NodeId, Instant),
        clients: &[(ClientCall, u64)],
        states: &[PinState],
    ) {
        let now = cx.now.instant;
        let is_large = clients
            .first()
            .is_some_and(|(call, _)| self.large.contains_key(call));
        let has_succeeded = states
            .iter()
            .any(|state| *state == PinState::Held || is_large && *state == PinState::Pending);
        if !is_large || !has_succeeded {
            self.round_trips.note(peer, asked, has_succeeded, now);
        }
        for (index, (call, period)) in clients.iter().enumerate() {
            let is_current = |client: &&mut super::Client| {
                client.stage == Stage::Pinning && client.request.period == *period
            };
            let Some(client) = self.clients.get_mut(call).filter(is_current) else {
                continue;
            };
            let attempt = match states.get(index) {
                Some(PinState::Held) => Attempt::Held,
                Some(PinState::Pending) if is_large && !client.extension.is_zero() => {
                    client.extension = client
                        .extension
                        .saturating_sub(now.since(asked).max(LONGEST_CALL));
                    client.until = client.until.max(now + TIMEOUT);
                    Attempt::Pending
                }
                Some(PinState::NoRoom) => Attempt::NoRoom,
                Some(PinState::Pending | PinState::Failed) | None => Attempt::Failed(now),
            };
            client.attempts.insert(peer, attempt);
            if attempt == Attempt::Held {
                self.submit(cx, queue, *call, false)
            } else {
                self.to_ask.push(*call)
            }
        }
    }
}
