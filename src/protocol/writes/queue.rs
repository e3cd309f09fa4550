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
/// Most requests that wait before those of other nodes are refused, and most bytes of them.
const MAX_WAITING: (usize, usize) = (16_384, 64 << 20);
/// The same for the nodes of one guest.
const MAX_OF_GUEST: (usize, usize) = (256, 4 << 20);
/// Most calls under way. Requests that come meanwhile share the next call.
const MAX_CALLS: usize = 4;

/// A request that waits.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) request: WriteRequest,
    /// Whether no second disk has its bytes, so that only an only voter may judge it.
    pub(super) is_bare: bool,
    /// The node or guest that brought it.
    pub(super) account: NodeId,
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
    unsent: BTreeSet<u64>,
    /// A slot that some node waits for, and when that is forgotten.
    wanted: Option<(u64, Instant)>,
    is_slot_request_unsent: bool,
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
        self.wanted.is_some_and(|(slot, _)| slot > decided)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.waiting.is_empty() || self.wanted.is_some()).then_some(self.check_at)
    }

    /// The requests, in the order in which they came.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Queued> {
        self.waiting.values()
    }

    /// A client of this node waits for a request until then.
    pub(super) fn add_own(
        &mut self,
        cx: &Context<'_, impl Store>,
        request: WriteRequest,
        is_bare: bool,
        expires: Instant,
    ) {
        self.remove(request.id);
        let weight = request.weight();
        self.insert(
            Queued {
                request,
                is_bare,
                account: cx.me(),
                weight,
                expires,
                sent: cx.now.instant,
            },
            !is_bare,
        );
    }

    fn insert(&mut self, queued: Queued, is_to_send: bool) {
        self.arrivals += 1;
        self.bytes += queued.weight;
        self.numbers.insert(queued.request.id, self.arrivals);
        self.unsent.extend(is_to_send.then_some(self.arrivals));
        self.waiting.insert(self.arrivals, queued);
    }

    pub(super) fn remove(&mut self, id: RequestId) {
        let Some(number) = self.numbers.remove(&id) else {
            return;
        };
        self.unsent.remove(&number);
        self.bytes -= self
            .waiting
            .remove(&number)
            .map_or(0, |queued| queued.weight);
    }

    /// Asks that a slot be decided, even if it is empty. `is_own` says whether this node waits for
    /// it itself.
    pub(super) fn want_slot(&mut self, cx: &Context<'_, impl Store>, slot: u64, is_own: bool) {
        // A node that still waits after the next slot asks again.
        if slot > cx.log.decided() {
            self.wanted = Some((cx.log.decided() + 1, cx.now.instant + TTL));
            self.is_slot_request_unsent |= is_own;
        }
    }

    /// Another node submits requests. The caller has checked that it may.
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
        let now = cx.now.instant;
        let account = cx.members.account(from);
        let mut room = (
            MAX_WAITING.0.saturating_sub(self.waiting.len()),
            MAX_WAITING.1.saturating_sub(self.bytes),
        );
        if !cx.members.trusts(from) {
            let (count, bytes) = self
                .iter()
                .filter(|queued| queued.account == account)
                .fold((0, 0), |(n, sum), its| (n + 1, sum + its.weight));
            room = (
                room.0.min(MAX_OF_GUEST.0.saturating_sub(count)),
                room.1.min(MAX_OF_GUEST.1.saturating_sub(bytes)),
            );
        }
        for request in submission.requests {
            let is_direct = request.requester == from;
            let weight = request.weight();
            // A requester sees every outcome of its request's period by itself.
            let is_decided = cx
                .log
                .tail()
                .outcome_of(request.id)
                .is_some_and(|decided| decided.period >= request.period);
            let known = self
                .numbers
                .get(&request.id)
                .and_then(|number| Some((*number, self.waiting.get_mut(number)?)));
            if let Some((number, queued)) = known
                .filter(|(_, queued)| queued.request.period >= request.period && !queued.is_bare)
            {
                queued.expires = queued.expires.max(now + TTL);
                self.unsent.extend(is_direct.then_some(number));
            } else if !is_decided && room.0 > 0 && room.1 >= weight {
                room = (room.0 - 1, room.1 - weight);
                self.remove(request.id);
                self.insert(
                    Queued {
                        request,
                        is_bare: false,
                        account,
                        weight,
                        expires: now + TTL,
                        sent: now,
                    },
                    is_direct,
                );
            }
        }
        submission
            .slot
            .into_iter()
            .for_each(|slot| self.want_slot(cx, slot, false));
        Submitted {
            taken: true,
            leader: cx.log.leader(),
        }
    }

    pub(super) fn on_decided(&mut self, outcomes: &Outcomes) {
        outcomes
            .list
            .iter()
            .for_each(|outcome| self.remove(outcome.request));
    }

    /// Forgets what is no longer repeated, and marks this node's own requests that are due again.
    pub(super) fn expire(&mut self, cx: &Context<'_, impl Store>) {
        let now = cx.now.instant;
        if now < self.check_at {
            return;
        }
        self.check_at = now + CHECK_INTERVAL;
        self.wanted
            .take_if(|(slot, until)| *until <= now || *slot <= cx.log.decided());
        let expired: Vec<RequestId> = self
            .iter()
            .filter(|queued| queued.expires <= now)
            .map(|queued| queued.request.id)
            .collect();
        expired.into_iter().for_each(|id| self.remove(id));
        self.repeat(cx.me(), |sent| now.since(sent) >= ELECTION_TIMEOUT);
    }

    fn repeat(&mut self, me: NodeId, is_due: impl Fn(Instant) -> bool) {
        let own = self
            .waiting
            .iter()
            .filter(|(_, queued)| queued.account == me && !queued.is_bare && is_due(queued.sent));
        self.unsent.extend(own.map(|(number, _)| *number));
    }

    /// Sends what is due to the leader. If this node knows none, it picks a voter, which knows
    /// one or becomes one.
    pub(super) fn send(&mut self, cx: &mut Context<'_, impl Store>) {
        let followed = cx.log.leader();
        if std::mem::replace(&mut self.followed, followed) != followed {
            (self.target, self.paused_until, self.detour_until) =
                (followed, Instant(0), Instant(0));
            self.repeat(cx.me(), |_| true);
            self.is_slot_request_unsent = true;
        }
        if followed.is_some() && self.detour_until <= cx.now.instant {
            self.target = followed;
        }
        let Some(log) = cx.log_id().filter(|_| self.paused_until <= cx.now.instant) else {
            return;
        };
        if followed == Some(cx.me()) && cx.log.may_judge() {
            return;
        }
        self.is_slot_request_unsent &= self.wants_slot(cx.log.decided());
        while self.calls < MAX_CALLS && (!self.unsent.is_empty() || self.is_slot_request_unsent) {
            let is_usable =
                |voter: &NodeId| cx.members.is_live(*voter) && cx.members.trusts(*voter);
            let any = || {
                cx.log
                    .voters()
                    .voters
                    .iter()
                    .copied()
                    .filter(is_usable)
                    .choose(cx.rng)
            };
            let Some(target) = self.target.filter(is_usable).or_else(any) else {
                return;
            };
            let slot = self
                .wanted
                .map(|(slot, _)| slot)
                .filter(|_| std::mem::take(&mut self.is_slot_request_unsent));
            let submission = Submission {
                log,
                requests: self.take_unsent(cx.now.instant),
                slot,
            };
            self.calls +=
                usize::from(cx.call(target, Request::Submit(submission), WritePurpose::Submit));
        }
    }

    /// As many requests as fit into one call.
    fn take_unsent(&mut self, now: Instant) -> Vec<WriteRequest> {
        let mut requests = Vec::new();
        let mut bytes = 0;
        while requests.len() < MAX_BATCH
            && bytes < BATCH_BUDGET
            && let Some(queued) = self
                .unsent
                .pop_first()
                .and_then(|number| self.waiting.get_mut(&number))
        {
            queued.sent = now;
            bytes += queued.weight;
            requests.push(queued.request.clone());
        }
        requests
    }

    /// A call has ended; `answer` is `None` if it failed.
    pub(super) fn on_submitted(&mut self, peer: NodeId, answer: Option<Submitted>, now: Instant) {
        self.calls = self.calls.saturating_sub(1);
        match answer {
            // If this node follows a leader and asked another voter, it could not reach the
            // leader.
            Some(Submitted {
                taken: true,
                leader,
            }) => self.target = leader.filter(|_| self.followed.is_none()).or(Some(peer)),
            Some(Submitted { taken: false, .. }) | None => {
                (self.target, self.paused_until, self.detour_until) =
                    (None, now + CHECK_INTERVAL / 2, now + DETOUR);
                self.waiting
                    .values_mut()
                    .for_each(|queued| queued.sent = Instant(0));
                self.is_slot_request_unsent = true;
            }
        }
    }
}
