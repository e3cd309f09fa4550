//! Holds the requests for ordered writes in memory until they are decided, and forwards them to the
//! leader.
//!
//! 1. The requester repeats a request every second. A voter forgets one that is no longer repeated.
//! 2. A voter passes on only what came from the requester itself, so no request circulates. It
//!    keeps a copy, because it becomes the leader if the present one stays silent.
//! 3. The requests of other nodes are limited in number and size, and a guest gets a share of that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::seq::IteratorRandom;

use super::{Context, WritePurpose};
use crate::log::ordered::{BATCH_BUDGET, ELECTION_TIMEOUT, MAX_BATCH};
use crate::log::outcome::{Outcomes, RequestId};
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::store::Store;
use crate::wire::{Request, Submission, Submitted, WriteRequest};

/// Another node's request, or its demand for a slot, is forgotten if it is not repeated for this
/// long.
const TTL: Duration = Duration::from_secs(3);
/// How long requests go through other voters after a call to the leader has failed.
const DETOUR: Duration = Duration::from_secs(2);
/// How often to look for requests to repeat or to forget.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The limit on all waiting requests, beyond which those of other nodes are refused.
const MAX_WAITING: Room = Room {
    requests: 16_384,
    bytes: 64 << 20,
};
/// The limit on the waiting requests from the nodes of one guest.
const MAX_OF_GUEST: Room = Room {
    requests: 256,
    bytes: 4 << 20,
};
/// Most calls under way. Requests that come meanwhile share the next call.
const MAX_CALLS: usize = 4;

/// Room in the queue.
#[derive(Debug, Clone, Copy)]
struct Room {
    requests: usize,
    bytes: usize,
}

impl Room {
    /// Returns what is left after that many requests with that many bytes in total.
    fn minus(self, requests: usize, bytes: usize) -> Self {
        Self {
            requests: self.requests.saturating_sub(requests),
            bytes: self.bytes.saturating_sub(bytes),
        }
    }
}

/// A slot that some node waits for, even if it is empty.
#[derive(Debug, Clone, Copy)]
struct WantedSlot {
    slot: u64,
    expires: Instant,
}

/// A request that waits.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) request: WriteRequest,
    /// Whether the request must not leave this node, because no second disk has its bytes. It may
    /// be judged only while this node is the only voter.
    pub(super) is_local: bool,
    /// The node or guest that brought it.
    pub(super) account: NodeId,
    /// Its approximate size in bytes.
    weight: usize,
    expires: Instant,
    sent: Instant,
}

/// The requests that wait at this node.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// By their numbers of arrival.
    waiting: BTreeMap<u64, Queued>,
    numbers: BTreeMap<RequestId, u64>,
    arrivals: u64,
    bytes: usize,
    /// The numbers of the requests that are to be sent, or sent again.
    unsent: BTreeSet<u64>,
    wanted_slot: Option<WantedSlot>,
    is_slot_request_unsent: bool,
    /// How many calls are under way.
    calls: usize,
    /// The leader that this node followed when it last sent something.
    followed: Option<NodeId>,
    /// Where to send: the leader, or a voter that passes requests on. `None` after a failure.
    target: Option<NodeId>,
    /// A call has failed, so another voter may stay the target until then.
    detour_until: Instant,
    /// Nothing is sent before then, because a call has failed.
    paused_until: Instant,
    check_at: Instant,
}

impl Queue {
    /// Whether there is anything to propose.
    pub(super) fn has_work(&self, decided: u64) -> bool {
        !self.waiting.is_empty() || self.wants_slot(decided)
    }

    pub(super) fn wants_slot(&self, decided: u64) -> bool {
        self.wanted_slot.is_some_and(|wanted| wanted.slot > decided)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.waiting.is_empty() || self.wanted_slot.is_some()).then_some(self.check_at)
    }

    /// The requests, in the order in which they came.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Queued> {
        self.waiting.values()
    }

    /// Queues the request of a client of this node, in place of any earlier attempt. A request that
    /// `is_local` is never sent to another node, because no second disk has its bytes.
    pub(super) fn add_own(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: WriteRequest,
        is_local: bool,
        expires: Instant,
    ) {
        let number = self.insert(Queued {
            weight: request.weight(),
            request,
            is_local,
            account: cx.me(),
            expires,
            sent: cx.now.instant,
        });
        if !is_local {
            self.unsent.insert(number);
        }
    }

    /// Appends a request, and removes any earlier one with the same id. Returns its number.
    fn insert(&mut self, queued: Queued) -> u64 {
        self.remove(queued.request.id);
        self.arrivals += 1;
        self.bytes += queued.weight;
        self.numbers.insert(queued.request.id, self.arrivals);
        self.waiting.insert(self.arrivals, queued);
        self.arrivals
    }

    pub(super) fn remove(&mut self, id: RequestId) {
        let Some(number) = self.numbers.remove(&id) else {
            return;
        };
        self.unsent.remove(&number);
        if let Some(queued) = self.waiting.remove(&number) {
            self.bytes -= queued.weight;
        }
    }

    /// Asks the leader to decide the next slot, even if it is empty.
    pub(super) fn request_next_slot(&mut self, cx: &Context<'_, impl Store>) {
        self.want_next_slot(cx);
        self.is_slot_request_unsent = true;
    }

    /// Notes that some node waits for the next slot. If that node needs a later slot too, it will
    /// ask again.
    fn want_next_slot(&mut self, cx: &Context<'_, impl Store>) {
        self.wanted_slot = Some(WantedSlot {
            slot: cx.log.decided() + 1,
            expires: cx.now.instant + TTL,
        });
    }

    /// Queues the requests that another node submits. Refuses them if they are for another log, or
    /// if this node is not fit to decide writes as the leader. The caller has checked that the
    /// other node may make these requests.
    pub(super) fn on_submission(
        &mut self,
        cx: &Context<'_, impl Store>,
        from: NodeId,
        submission: Submission,
    ) -> Submitted {
        if cx.log_id() != Some(submission.log) || !cx.log.may_judge() {
            return Submitted {
                taken: false,
                leader: None,
            };
        }
        let mut room = self.room_for(cx, from);
        for request in submission.requests {
            self.add_submitted(cx, from, request, &mut room);
        }
        if submission.slot.is_some_and(|slot| slot > cx.log.decided()) {
            self.want_next_slot(cx);
        }
        Submitted {
            taken: true,
            leader: cx.log.leader(),
        }
    }

    /// Returns how much room is left for the requests of `peer`.
    fn room_for(&self, cx: &Context<'_, impl Store>, peer: NodeId) -> Room {
        let room = MAX_WAITING.minus(self.waiting.len(), self.bytes);
        if cx.members.trusts(peer) {
            return room;
        }
        let account = cx.members.account(peer);
        let mut guest_room = MAX_OF_GUEST;
        for queued in self.iter().filter(|queued| queued.account == account) {
            guest_room = guest_room.minus(1, queued.weight);
        }
        Room {
            requests: room.requests.min(guest_room.requests),
            bytes: room.bytes.min(guest_room.bytes),
        }
    }

    /// Queues a request that `from` has submitted, and deducts it from `room`. A request that is
    /// queued already only gets more time. One that is decided or does not fit is ignored.
    fn add_submitted(
        &mut self,
        cx: &Context<'_, impl Store>,
        from: NodeId,
        request: WriteRequest,
        room: &mut Room,
    ) {
        let now = cx.now.instant;
        // Only what comes from the requester itself is passed on, so that no request circulates.
        let is_from_requester = request.requester == from;

        if let Some(&number) = self.numbers.get(&request.id)
            && let Some(queued) = self.waiting.get_mut(&number)
            && queued.request.period >= request.period
            && !queued.is_local
        {
            queued.expires = queued.expires.max(now + TTL);
            if is_from_requester {
                self.unsent.insert(number);
            }
            return;
        }

        // A request that was decided in its own period or later needs no second outcome, because
        // the requester finds the first one in the log.
        let outcome = cx.log.tail().outcome_of(request.id);
        let is_decided = outcome.is_some_and(|outcome| outcome.period >= request.period);
        let weight = request.weight();
        if is_decided || room.requests == 0 || room.bytes < weight {
            return;
        }
        *room = room.minus(1, weight);
        let number = self.insert(Queued {
            request,
            is_local: false,
            account: cx.members.account(from),
            weight,
            expires: now + TTL,
            sent: now,
        });
        if is_from_requester {
            self.unsent.insert(number);
        }
    }

    /// Removes the requests that a slot decides.
    pub(super) fn on_decided(&mut self, outcomes: &Outcomes) {
        for outcome in &outcomes.list {
            self.remove(outcome.request);
        }
    }

    /// Periodically forgets the requests that are no longer repeated, and marks this node's own
    /// requests that are due to be sent again.
    pub(super) fn expire(&mut self, cx: &Context<'_, impl Store>) {
        let now = cx.now.instant;
        if now < self.check_at {
            return;
        }
        self.check_at = now + CHECK_INTERVAL;

        if let Some(wanted) = self.wanted_slot
            && (wanted.expires <= now || wanted.slot <= cx.log.decided())
        {
            self.wanted_slot = None;
        }
        let expired: Vec<RequestId> = self
            .iter()
            .filter(|queued| queued.expires <= now)
            .map(|queued| queued.request.id)
            .collect();
        for id in expired {
            self.remove(id);
        }
        self.resend_own(cx.me(), |sent| now.since(sent) >= ELECTION_TIMEOUT);
    }

    /// Marks this node's own requests to be sent again. `is_due` gets the time at which a request
    /// was last sent.
    fn resend_own(&mut self, me: NodeId, is_due: impl Fn(Instant) -> bool) {
        for (number, queued) in &self.waiting {
            if queued.account == me && !queued.is_local && is_due(queued.sent) {
                self.unsent.insert(*number);
            }
        }
    }

    /// Sends the unsent requests to the leader, unless this node judges them itself.
    pub(super) fn send(&mut self, cx: &mut Context<'_, impl Store>) {
        let now = cx.now.instant;
        self.follow_leader(cx);
        let Some(log) = cx.log_id() else {
            return;
        };
        let judges_itself = cx.log.leader() == Some(cx.me()) && cx.log.may_judge();
        if judges_itself || now < self.paused_until {
            return;
        }

        self.is_slot_request_unsent &= self.wants_slot(cx.log.decided());
        while self.calls < MAX_CALLS && (!self.unsent.is_empty() || self.is_slot_request_unsent) {
            let Some(target) = self.choose_target(cx) else {
                return;
            };
            let submission = Submission {
                log,
                requests: self.take_unsent(now),
                slot: self.take_slot_request(),
            };
            if cx.call(target, Request::Submit(submission), WritePurpose::Submit) {
                self.calls += 1;
            }
        }
    }

    /// Directs requests to the leader, except during a detour: for a while after a failed call,
    /// they go through other voters. If the leader has changed, everything is sent again at once.
    fn follow_leader(&mut self, cx: &Context<'_, impl Store>) {
        let leader = cx.log.leader();
        if leader != self.followed {
            self.followed = leader;
            self.target = leader;
            self.paused_until = Instant(0);
            self.detour_until = Instant(0);
            self.resend_own(cx.me(), |_| true);
            self.is_slot_request_unsent = true;
        }
        if leader.is_some() && self.detour_until <= cx.now.instant {
            self.target = leader;
        }
    }

    /// Returns the node to send requests to. If there is no live and trusted target, picks a random
    /// voter, which knows the leader or becomes the leader.
    fn choose_target(&self, cx: &mut Context<'_, impl Store>) -> Option<NodeId> {
        let is_usable = |node: &NodeId| cx.members.is_live(*node) && cx.members.trusts(*node);
        if let Some(target) = self.target
            && is_usable(&target)
        {
            return Some(target);
        }
        let voters = cx.log.voters().voters.iter().copied();
        voters.filter(is_usable).choose(cx.rng)
    }

    /// Returns the wanted slot if the request for it is still to be sent, and marks that as sent.
    fn take_slot_request(&mut self) -> Option<u64> {
        let wanted = self.wanted_slot?;
        let is_unsent = std::mem::take(&mut self.is_slot_request_unsent);
        is_unsent.then_some(wanted.slot)
    }

    /// Returns as many unsent requests as fit into one call, and marks them as sent.
    fn take_unsent(&mut self, now: Instant) -> Vec<WriteRequest> {
        let mut requests = Vec::new();
        let mut bytes = 0;
        while requests.len() < MAX_BATCH
            && bytes < BATCH_BUDGET
            && let Some(number) = self.unsent.pop_first()
            && let Some(queued) = self.waiting.get_mut(&number)
        {
            queued.sent = now;
            bytes += queued.weight;
            requests.push(queued.request.clone());
        }
        requests
    }

    /// Handles the result of a submission to `peer`. `answer` is `None` if the call failed.
    pub(super) fn on_submitted(&mut self, peer: NodeId, answer: Option<Submitted>, now: Instant) {
        self.calls = self.calls.saturating_sub(1);
        if let Some(answer) = answer
            && answer.taken
        {
            // If this node knows no leader, it turns to the one that the peer names. Otherwise it
            // keeps sending to the peer, which is either the leader or a way around an unreachable
            // leader.
            self.target = match answer.leader {
                Some(leader) if self.followed.is_none() => Some(leader),
                Some(_) | None => Some(peer),
            };
            return;
        }

        // After a short pause, send everything again through any voter.
        self.target = None;
        self.paused_until = now + CHECK_INTERVAL / 2;
        self.detour_until = now + DETOUR;
        for queued in self.waiting.values_mut() {
            queued.sent = Instant(0);
        }
        self.is_slot_request_unsent = true;
    }
}
