//! Starts a catch-up (state transfer) when this node's log is behind, and tells peers how far the
//! log reaches.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    EXTRA_SOURCES, Effect, LogPurpose, MAX_PERSISTS_IN_FLIGHT, RECENT_SENDER_TTL, Replica, World,
};
use crate::log::fetcher::{FetchRequest, FetchTarget, SenderScope, is_ahead};
use crate::log::rpc::{Ask, Head, Known};
use crate::log::transaction::Signal;
use crate::model::ids::NodeId;
use crate::model::time::Instant;

impl Replica {
    /// Handles a gossip exchange which showed that a peer's log has another fingerprint. `head`
    /// describes that log. If it is the same log as this node's, starts a catch-up with the peer.
    pub fn on_differ(
        &mut self,
        world: &mut World<'_>,
        from: NodeId,
        head: Head,
        out: &mut Vec<Effect>,
    ) {
        if self.founding == Some(head.founding) {
            self.progress.rivals.remove(&from);
            if let Some(scope) = self.fetcher.on_differ(from)
                && !self.joining
            {
                self.start_catch_up(world, FetchTarget::Peer(from), scope, out);
            }
        } else {
            self.on_head(world, from, head, out);
        }
        self.advance(world, out);
    }

    /// Handles a gossip exchange which showed that a peer's log equals this node's.
    pub fn on_equal(&mut self, from: NodeId) {
        self.fetcher.on_equal(from);
        self.forks.on_equal(from);
        self.progress.rivals.remove(&from);
    }

    /// Schedules a catch-up with all voters, because this node has heard from nobody for longer
    /// than it takes to declare a node dead.
    pub fn on_silence_ended(&mut self, now: Instant) {
        self.fetcher.require_sync(now);
    }

    /// Starts a catch-up session, by asking the `target` how far its log reaches.
    fn start_catch_up(
        &mut self,
        world: &mut World<'_>,
        target: FetchTarget,
        scope: SenderScope,
        out: &mut Vec<Effect>,
    ) {
        let now = world.now.instant;
        let peers = match target {
            FetchTarget::Peer(peer) => BTreeSet::from([peer]),
            FetchTarget::AllVoters => {
                let voters = self.causal.epoch().others(self.me);
                let random_peers = world.network.few(EXTRA_SOURCES, world.rng);
                voters.into_iter().chain(random_peers).collect()
            }
        };
        let ours = self.log_position(scope, now);
        for request in self.fetcher.begin(peers, target, &ours, now) {
            self.send_fetch_request(request, now, out);
        }
    }

    /// Sends a request of a catch-up session: either for a page, or for a peer's position in the
    /// log.
    fn send_fetch_request(&mut self, request: FetchRequest, now: Instant, out: &mut Vec<Effect>) {
        let FetchRequest { to, ask, session } = request;
        if matches!(ask, Ask::UpdateMe(_)) {
            self.ordered
                .transaction
                .on_signal(Signal::UpdateMeRequestSent, now);
            self.ask(to, ask, LogPurpose::Page(session), out);
        } else {
            self.ask(to, ask, LogPurpose::Versions(session), out);
        }
    }

    /// Returns how far this node's log reaches: its last decided slot, and the last delivered
    /// message of each sender in `scope`.
    fn log_position(&mut self, scope: SenderScope, now: Instant) -> Known {
        self.recent_senders
            .retain(|_, delivered_at| now.since(*delivered_at) < RECENT_SENDER_TTL);
        let full = scope == SenderScope::All;
        let mut senders = BTreeMap::new();
        for (sender, last) in self.causal.delivered() {
            if full || self.recent_senders.contains_key(sender) {
                senders.insert(*sender, *last);
            }
        }
        Known {
            slot: self.ordered.decided(),
            senders,
            full,
            traces: None,
            link: None,
        }
    }

    /// Answers a peer that has reported its position in the log with this node's position. If the
    /// peer is ahead in anything, this node schedules a catch-up with it.
    pub(super) fn answer_versions(
        &mut self,
        world: &World<'_>,
        from: NodeId,
        theirs: &Known,
    ) -> Known {
        // Compare the senders that are in this node's scope, and all those that the peer has
        // listed.
        let scope = if theirs.full {
            SenderScope::All
        } else {
            SenderScope::Recent
        };
        let mut ours = self.log_position(scope, world.now.instant);
        for sender in theirs.senders.keys() {
            if let Some(last) = self.causal.delivered().get(sender) {
                ours.senders.insert(*sender, *last);
            }
        }
        if is_ahead(theirs, &ours) {
            self.fetcher.on_ahead(from);
        }

        // The answer lists only the senders of which this node has more.
        ours.senders
            .retain(|sender, our_last| match theirs.senders.get(sender) {
                Some(their_last) => *our_last > *their_last,
                None => true,
            });
        ours.traces = Some(self.traces(from));
        let last_common_slot = ours.slot.min(theirs.slot);
        ours.link = self.forks.link(last_common_slot, world.store);
        ours
    }

    /// Returns whether the disk keeps up with the fetched pages. Slots that wait for earlier
    /// messages do not count, however many there are: this node has to ask for those messages.
    pub(super) fn may_fetch(&self) -> bool {
        self.persists.len() < MAX_PERSISTS_IN_FLIGHT
    }

    /// Starts a catch-up session if one is due, and requests the running session's next page.
    pub(super) fn continue_catch_up(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        let now = world.now.instant;
        if self.founding.is_none() || !self.may_fetch() {
            return;
        }
        if let Some(target) = self.fetcher.take_due_target(now) {
            self.start_catch_up(world, target, SenderScope::All, out);
        }
        if self.fetcher.has_session() && !self.fetcher.is_fetching() {
            let ours = self.log_position(SenderScope::All, now);
            if let Some(request) = self
                .fetcher
                .proceed(self.me, self.causal.epoch(), &ours, now)
            {
                self.send_fetch_request(request, now, out);
            }
        }
    }
}
