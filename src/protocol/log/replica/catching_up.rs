//! Starts a catch-up (state transfer) when this node's log is behind, and tells peers how far the
//! log reaches.

use std::collections::BTreeSet;

use super::{ASKED_BESIDE, Effect, LATELY, LogPurpose, MAX_UNDER_WAY, Replica, World};
use crate::log::asking::{LogQuestion, lacks};
use crate::log::rpc::{Ask, Head, Known};
use crate::log::transaction::Signal;
use crate::model::ids::NodeId;
use crate::model::time::Instant;

impl Replica {
    /// An exchange showed that another node's fingerprint differs. `head` is that node's log.
    pub fn on_differ(
        &mut self,
        world: &mut World<'_>,
        from: NodeId,
        head: Head,
        out: &mut Vec<Effect>,
    ) {
        if self
            .founding
            .is_some_and(|founding| founding == head.founding)
        {
            self.progress.rivals.remove(&from);
            if let Some(full) = self.asking.on_differ(from).filter(|_| !self.joining) {
                let known = self.known(full, world.now.instant);
                let questions =
                    self.asking
                        .begin(BTreeSet::from([from]), false, &known, world.now.instant);
                self.put(questions, world.now.instant, out);
            }
        } else {
            self.on_head(world, from, head, out);
        }
        self.advance(world, out);
    }

    /// An exchange found no difference.
    pub fn on_equal(&mut self, from: NodeId) {
        self.asking.on_equal(from);
        self.forks.on_equal(from);
        self.progress.rivals.remove(&from);
    }

    /// This node hears from others again, after a silence that is longer than it takes to call a
    /// node dead.
    pub fn on_silence_ended(&mut self, now: Instant) {
        self.asking.doubt(now);
    }

    pub(super) fn put(
        &mut self,
        questions: impl IntoIterator<Item = LogQuestion>,
        now: Instant,
        out: &mut Vec<Effect>,
    ) {
        for LogQuestion { to, ask, session } in questions {
            let asked = if matches!(ask, Ask::UpdateMe(_)) {
                self.ordered
                    .transaction
                    .on_signal(Signal::UpdateMeRequestSent, now);
                LogPurpose::Page(session)
            } else {
                LogPurpose::Versions(session)
            };
            self.ask(to, ask, asked, out);
        }
    }

    /// How far this node is. Names all senders if `full`, otherwise those of the last minute.
    pub(super) fn known(&mut self, full: bool, now: Instant) -> Known {
        self.lately.retain(|_, at| now.since(*at) < LATELY);
        let named = |sender: &NodeId| full || self.lately.contains_key(sender);
        let senders = self
            .causal
            .delivered()
            .iter()
            .filter(|(sender, _)| named(sender))
            .map(|(sender, last)| (*sender, *last))
            .collect();
        Known {
            slot: self.ordered.decided(),
            senders,
            full,
            traces: None,
            link: None,
        }
    }

    /// How far this node is, where it is ahead of another one. Where the other one is ahead, this
    /// node asks it in turn.
    pub(super) fn beyond(&mut self, world: &World<'_>, from: NodeId, theirs: &Known) -> Known {
        let mut ours = self.known(theirs.full, world.now.instant);
        for sender in theirs.senders.keys() {
            if let Some(last) = self.causal.delivered().get(sender) {
                ours.senders.insert(*sender, *last);
            }
        }
        if lacks(theirs, &ours) {
            self.asking.on_ahead(from);
        }
        ours.senders.retain(|sender, last| {
            theirs
                .senders
                .get(sender)
                .is_none_or(|theirs| theirs < last)
        });
        ours.traces = Some(self.traces(from));
        ours.link = self.forks.link(ours.slot.min(theirs.slot), world.store);
        ours
    }

    /// Whether the disk keeps up with the fetched pages. Slots that wait for earlier messages do
    /// not count, however many there are: this node has to ask for those messages.
    pub(super) fn may_ask(&self) -> bool {
        self.disk.len() < MAX_UNDER_WAY
    }

    pub(super) fn ask_for_more(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        let now = world.now.instant;
        if self.founding.is_none() || !self.may_ask() {
            return;
        }
        if let Some(whom) = self.asking.due(now) {
            let general = whom.is_none();
            let mut nodes: BTreeSet<NodeId> = whom.into_iter().collect();
            if general {
                nodes.extend(self.causal.epoch().others(self.me));
                nodes.extend(world.network.few(ASKED_BESIDE, world.rng));
            }
            let known = self.known(true, now);
            let questions = self.asking.begin(nodes, general, &known, now);
            self.put(questions, world.now.instant, out);
        }
        if self.asking.is_busy() && !self.asking.is_fetching() {
            let ours = self.known(true, now);
            let question = self
                .asking
                .proceed(self.me, self.causal.epoch(), &ours, now);
            self.put(question, world.now.instant, out);
        }
    }
}
