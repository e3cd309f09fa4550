//! Handles the requests and responses that other nodes send about the log. It also stops unverified
//! peers from flooding the log with new sender ids.

use std::collections::BTreeMap;

use super::routing::direct_recipients;
use super::{AfterPersist, Effect, FAN_OUT, LogPurpose, Network, Replica, World};
use crate::calls::PeerCall;
use crate::log::causal::{CausalReport, REPORT_BUDGET};
use crate::log::fetcher::SessionId;
use crate::log::message::MessageId;
use crate::log::ordered::{Batch, Step, Vote};
use crate::log::page_server;
use crate::log::rpc::{Ask, Holdings, LogAnswer, LogCall, News, PageItem, Update, UpdateMe};
use crate::log::transaction::{Role, Signal};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::planted::{Bug, is_planted};

/// When this node has this many senders and pending messages together, it accepts no causal
/// messages of new, unverified senders.
const MAX_UNVERIFIED_SENDERS: usize = 512;
/// A learner may become a voter if it is at most this many slots behind. Under steady writes it
/// never has them all.
const MAX_CANDIDATE_LAG: u64 = 1024;

impl Replica {
    /// Returns whether this node accepts causal messages of `sender`, whichever peer relays them.
    ///
    /// Every sender makes the comparison of logs and the next frontier larger, so the number of
    /// senders that a peer can invent is limited.
    fn accepts_sender(&self, sender: NodeId, network: &dyn Network) -> bool {
        let senders = self.causal.delivered();
        if senders.contains_key(&sender) || network.has_met(sender) {
            return true;
        }
        senders.len() + self.causal.pending().count() < MAX_UNVERIFIED_SENDERS
    }

    /// Handles a peer's call about the log. The answer is an [`Effect::Answer`], which may come
    /// after a disk write.
    pub fn on_call(
        &mut self,
        world: &mut World<'_>,
        from: NodeId,
        call: PeerCall,
        request: LogCall,
        out: &mut Vec<Effect>,
    ) -> Result<(), StoreError> {
        let is_our_log = self
            .current_log()
            .is_some_and(|log| log.id == request.log || is_planted(Bug::LogsMerged));
        if !is_our_log {
            out.push(Effect::Answer(call, LogAnswer::Elsewhere(self.head())));
            return Ok(());
        }

        // `None` means that the answer is sent elsewhere, usually after a disk write.
        let answer = match request.ask {
            Ask::News(news) => Some(self.answer_news(world, from, news, out)),
            Ask::Step(Step::Start { slot, .. } | Step::Update { slot, .. })
                if self.abstains() || self.is_disk_overloaded() =>
            {
                // This node does not vote now, but catches up if the leader is ahead. A silent
                // node, which is one that has just restarted, is catching up anyway.
                if slot > self.ordered.decided() + 1 && !self.is_silent() {
                    self.fetcher.on_ahead(from);
                }
                Some(LogAnswer::Vote(Vote::Behind))
            }
            Ask::Step(step) => {
                self.with_ordered(world, out, |ordered, now, _, out| {
                    ordered.on_step(now, from, call, step, out)
                });
                None
            }
            Ask::HandOver(messages) => {
                // A message for which there is no room is dropped. The peer will forward it again.
                for message in messages {
                    self.ordered.on_forwarded(from, message, world.now.instant);
                }
                Some(LogAnswer::Taken(self.ordered.leader()))
            }
            Ask::Versions(theirs) => Some(LogAnswer::Versions(
                self.answer_versions(world, from, &theirs),
            )),
            Ask::Link(theirs) => {
                self.forks.compare(world, from, theirs, out);
                Some(LogAnswer::Link(self.forks.link(theirs.slot, world.store)))
            }
            Ask::UpdateMe(request) => Some(self.answer_page_request(world, from, &request)?),
            Ask::Promote(slot) => Some(self.answer_promotion_request(world, from, slot)),
            Ask::Seal(_) if self.is_silent() => Some(LogAnswer::Busy),
            Ask::Seal(_) => {
                // The empty write delays the answer until everything that it lists is durable.
                let after = AfterPersist::Holdings(Some(call), self.holdings());
                self.persist(vec![], after, out);
                None
            }
        };
        if let Some(answer) = answer {
            out.push(Effect::Answer(call, answer));
        }
        self.advance(world, out);
        Ok(())
    }

    /// Applies a peer's news, and returns this node's reaction to it as the answer.
    fn answer_news(
        &mut self,
        world: &mut World<'_>,
        from: NodeId,
        news: News,
        out: &mut Vec<Effect>,
    ) -> LogAnswer {
        // The answer should hold only the reaction to this news, so set aside what was queued
        // earlier and queue it again afterwards. It then goes out in a call of its own, to which
        // the peer can react without making another call.
        let queued_earlier = self.send_queue.take_report(from);
        self.on_news(world, from, news, out);
        let mut reaction = self.send_queue.take_report(from);
        reaction.epoch = self.causal.epoch().number;
        self.send_report(from, queued_earlier);
        LogAnswer::Report(reaction)
    }

    /// Returns the page of the log that a peer asks for, or `Busy` if too many peers are being
    /// served.
    fn answer_page_request(
        &mut self,
        world: &World<'_>,
        from: NodeId,
        request: &UpdateMe,
    ) -> Result<LogAnswer, StoreError> {
        let now = world.now.instant;
        let account = world.network.account(from);
        let is_verified = world.network.has_met(from);
        if !self.page_server.admit(account, is_verified, now) {
            return Ok(LogAnswer::Busy);
        }

        self.ordered
            .transaction
            .on_signal(Signal::UpdateMeRequestReceived, now);
        let page = page_server::page(request, world.store)?;
        if page.next.is_none() {
            self.page_server.release(account);
        }
        self.ordered
            .transaction
            .on_signal(Signal::UpdateByRequestSent, now);
        Ok(LogAnswer::Update(page))
    }

    /// Makes a learner a candidate for a vote, if this node is a voter and the learner has nearly
    /// caught up. The answer names the leader if that is another node, so that the learner can ask
    /// it next.
    fn answer_promotion_request(
        &mut self,
        world: &World<'_>,
        learner: NodeId,
        learners_last_slot: u64,
    ) -> LogAnswer {
        let now = world.now.instant;
        let has_caught_up = learners_last_slot + MAX_CANDIDATE_LAG >= self.ordered.decided();
        if has_caught_up && self.is_voter() {
            let is_hidden = world.network.is_hidden(learner);
            self.reconfiguration.on_candidate(learner, is_hidden, now);
            self.reconfigure_at = now;
        }
        LogAnswer::Taken(self.ordered.leader().filter(|leader| *leader != self.me))
    }

    /// Handles the answer to one of this node's calls; `None` if the call failed.
    ///
    /// After [`Effect::Joined`] the caller must not report the answers to earlier calls: they are
    /// about another log.
    pub fn on_answer(
        &mut self,
        world: &mut World<'_>,
        from: NodeId,
        purpose: LogPurpose,
        answer: Option<LogAnswer>,
        out: &mut Vec<Effect>,
    ) {
        if self.joining {
            return;
        }
        if let Some(LogAnswer::Elsewhere(Some(head))) = answer {
            self.on_head(world, from, head, out);
        }

        let now = world.now.instant;
        match (purpose, answer) {
            (LogPurpose::News, answer) => {
                self.send_queue.on_ended(from);
                if let Some(LogAnswer::Report(report)) = answer {
                    let slots = BTreeMap::new();
                    self.on_news(world, from, News { report, slots }, out);
                }
            }
            (LogPurpose::Step, Some(LogAnswer::Vote(vote) | LogAnswer::VoteAtReserve(vote))) => {
                self.with_ordered(world, out, |ordered, now, ready, out| {
                    ordered.on_vote(now, from, vote, ready, out)
                });
            }
            (LogPurpose::Versions(session), Some(LogAnswer::Versions(known))) => {
                if let Some(link) = known.link {
                    self.on_first_link(world, from, link, out);
                }
                self.fetcher.on_versions(session, from, Some(known));
            }
            (LogPurpose::Versions(session), _) => self.fetcher.on_versions(session, from, None),
            (LogPurpose::Page(session), Some(LogAnswer::Update(page))) => {
                self.on_page(world, from, session, page, out)
            }
            (LogPurpose::Page(session), _) => {
                self.ordered.transaction.on_timeout(Role::Asker, now);
                self.fetcher.on_page_failed(session, from);
            }
            (LogPurpose::Promote, Some(LogAnswer::Taken(leader))) => self.leader_hint = leader,
            (LogPurpose::Promote, _) => self.leader_hint = None,
            (LogPurpose::Holdings(epoch), Some(LogAnswer::Holdings(holdings)))
                if epoch == self.causal.epoch().number =>
            {
                self.on_holdings(world, from, holdings, out)
            }
            (LogPurpose::HandOver, answer) => {
                // A node that is busy, perhaps because its disk is full, counts as not answering.
                let was_answered = !matches!(answer, None | Some(LogAnswer::Busy));
                self.ordered.on_handed_over(now, from, was_answered);
            }
            (LogPurpose::Link(max_span), Some(LogAnswer::Link(Some(link)))) => {
                self.on_next_link(world, from, link, max_span, out)
            }
            // These calls have failed, or their answers are outdated or of the wrong kind.
            (LogPurpose::Step | LogPurpose::Holdings(_) | LogPurpose::Link(_), _) => {}
        }
        self.advance(world, out);
    }

    /// Handles a voter's answer to a request to seal the current epoch.
    fn on_holdings(
        &mut self,
        world: &mut World<'_>,
        from: NodeId,
        holdings: Holdings,
        out: &mut Vec<Effect>,
    ) {
        let epoch = self.causal.epoch();
        if holdings.slot > self.ordered.decided() || holdings.epoch > epoch.number {
            self.fetcher.on_ahead(from);
        }
        self.reconfiguration.on_holdings(epoch, from, holdings);
        self.reconfigure(world, out);
    }

    /// Applies the decided slots and the report about causal messages that a peer has sent.
    fn on_news(&mut self, world: &mut World<'_>, from: NodeId, news: News, out: &mut Vec<Effect>) {
        let News { mut report, slots } = news;
        report
            .messages
            .retain(|message| self.accepts_sender(message.id.sender, world.network));
        for (slot, batch) in slots {
            self.on_rumored_slot(world, from, slot, batch, out);
        }

        if report.epoch > self.causal.epoch().number {
            self.fetcher.on_ahead(from);
        }
        self.send_delivered(world, from, &report.lacks);
        let mut effects = Vec::new();
        self.causal
            .on_report(world.now.instant, from, report, &mut effects);
        self.route_causal(world, effects, Some(from), out);
    }

    /// Handles a decided slot that a peer has pushed to this node. Applies it if it is the next
    /// slot, and schedules a catch-up if it cannot be applied yet.
    fn on_rumored_slot(
        &mut self,
        world: &mut World<'_>,
        from: NodeId,
        slot: u64,
        batch: Batch,
        out: &mut Vec<Effect>,
    ) {
        let next_slot = self.ordered.decided() + 1;
        if slot > next_slot || self.is_disk_overloaded() {
            self.fetcher.on_ahead(from);
            return;
        }
        if slot < next_slot {
            return;
        }

        // The slot is new here, so this node forwards it once, unless the leader notifies
        // everybody.
        if direct_recipients(world, &batch).is_none() {
            for peer in world.network.few(FAN_OUT, world.rng) {
                if peer != from {
                    self.send_queue.push_slot(peer, slot, &batch);
                }
            }
        }
        self.apply_page_item(world, PageItem::Slot(slot, batch), out);
    }

    /// Sends a peer those of the `requested` messages that this node has already delivered. They
    /// are read from the disk, because the causal channel no longer has them.
    fn send_delivered(&mut self, world: &World<'_>, to: NodeId, requested: &[MessageId]) {
        let mut report = CausalReport::empty(self.causal.epoch().number);
        let mut bytes = 0;
        for id in requested.iter().filter(|id| self.causal.is_delivered(**id)) {
            // If the disk cannot be read, the next write fails too and stops the core.
            let Ok(Some(message)) = world.store.message(*id) else {
                continue;
            };
            bytes += message.length();
            if bytes > REPORT_BUDGET && !report.messages.is_empty() {
                break;
            }
            report.messages.push(message);
            report.delivered.push(*id);
        }
        self.send_report(to, report);
    }

    /// Applies a page of a peer's log, and tells the catch-up session whether it contained anything
    /// new.
    fn on_page(
        &mut self,
        world: &mut World<'_>,
        from: NodeId,
        session: SessionId,
        page: Update,
        out: &mut Vec<Effect>,
    ) {
        let mut made_progress = false;
        for item in page.items {
            made_progress |= self.apply_page_item(world, item, out);
        }
        self.ordered
            .transaction
            .on_signal(Signal::UpdateByRequestReceived, world.now.instant);
        self.fetcher
            .on_page(session, from, page.next, made_progress);
    }

    /// Applies one item of a peer's log. Returns whether it was new to this node.
    fn apply_page_item(
        &mut self,
        world: &mut World<'_>,
        item: PageItem,
        out: &mut Vec<Effect>,
    ) -> bool {
        let last_decided = self.ordered.decided();
        match item {
            // An honest source sends the slots that a message depends on before the message.
            PageItem::Message(message) if message.frontier.slot > last_decided => false,
            PageItem::Message(message) => {
                self.with_causal(world, out, |causal, _, out| causal.on_fetched(message, out))
            }
            PageItem::Slot(slot, batch) => {
                self.with_ordered(world, out, |ordered, now, _, out| {
                    ordered.on_decided(now, slot, batch, out)
                });
                self.ordered.decided() > last_decided
            }
            PageItem::Hole { first, last } => {
                let covers_next_slot = (first..=last).contains(&(last_decided + 1));
                if covers_next_slot {
                    self.with_ordered(world, out, |ordered, now, _, out| {
                        ordered.skip(now, last, out)
                    });
                }
                covers_next_slot
            }
        }
    }
}
