//! Handles the requests and responses that other nodes send about the log. It also stops unverified
//! peers from flooding the log with new sender ids.

use std::collections::BTreeMap;

use super::routing::notified_directly;
use super::{Effect, FAN_OUT, LogPurpose, Network, Replica, Then, World};
use crate::calls::PeerCall;
use crate::log::causal::{CausalReport, REPORT_BUDGET};
use crate::log::message::MessageId;
use crate::log::ordered::{Step, Vote};
use crate::log::rpc::{Ask, LogAnswer, LogCall, News, Piece};
use crate::log::sending;
use crate::log::transaction::{Line, Signal};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::planted::{Bug, is_planted};

/// When this node has this many senders and pending messages together, it takes no causal messages
/// of new senders that it has not met. All senders are in what nodes compare, and their newest
/// messages are in the next frontier. Invented senders must not fill either.
const MOST_STRANGERS: usize = 512;
/// A learner may become a voter if it is at most this many slots behind. Under steady writes it
/// never has them all.
const MOST_LAG: u64 = 1024;

impl Replica {
    /// Whether this node takes messages of that sender, whichever node sends them.
    fn lift_fence(&self, sender: NodeId, network: &dyn Network) -> bool {
        let delivered = self.causal.delivered();
        let known = delivered.contains_key(&sender) || network.has_met(sender);
        known || delivered.len() + self.causal.pending().count() < MOST_STRANGERS
    }

    /// Handles a call about a log from another node.
    pub fn on_call(
        &mut self,
        world: &mut World<'_>,
        from: NodeId,
        call: PeerCall,
        said: LogCall,
        out: &mut Vec<Effect>,
    ) -> Result<(), StoreError> {
        let ours = self
            .founding
            .is_some_and(|founding| founding.id == said.log || is_planted(Bug::LogsMerged));
        if self.joining || !ours {
            out.push(Effect::Answer(call, LogAnswer::Elsewhere(self.head())));
            return Ok(());
        }
        let answer = match said.ask {
            Ask::News(news) => {
                // News that waited before this call goes in a call of its own, and the other node
                // reacts in the answer to that. If the news went in the answer to this call, the
                // reaction would cost another call.
                let waiting = self.send_queue.take(from);
                self.on_news(world, from, news, out);
                let answer = CausalReport {
                    epoch: self.causal.epoch().number,
                    ..self.send_queue.take(from)
                };
                self.send_report(from, waiting);
                Some(LogAnswer::Report(answer))
            }
            Ask::Step(Step::Start { slot, .. } | Step::Update { slot, .. })
                if self.abstains() || self.is_swamped() =>
            {
                if slot > self.ordered.decided() + 1 && !self.is_silent() {
                    self.asking.on_ahead(from);
                }
                Some(LogAnswer::Vote(Vote::Behind))
            }
            Ask::Seal(_) if self.is_silent() => Some(LogAnswer::Busy),
            Ask::Step(step) => {
                self.with_ordered(world, out, |ordered, now, _, out| {
                    ordered.on_step(now, from, call, step, out)
                });
                None
            }
            Ask::HandOver(messages) => {
                messages.into_iter().for_each(|message| {
                    _ = self.ordered.on_guest(from, message, world.now.instant)
                });
                Some(LogAnswer::Taken(self.ordered.leader()))
            }
            Ask::Versions(theirs) => Some(LogAnswer::Versions(self.beyond(world, from, &theirs))),
            Ask::Link(theirs) => {
                self.forks.compare(world, from, theirs, out);
                Some(LogAnswer::Link(self.forks.link(theirs.slot, world.store)))
            }
            Ask::UpdateMe(request) => Some(
                if self.sending.admit(
                    world.network.account(from),
                    world.network.has_met(from),
                    world.now.instant,
                ) {
                    self.ordered
                        .transaction
                        .on_signal(Signal::UpdateMeRequestReceived, world.now.instant);
                    let update = sending::page(&request, world.store)?;
                    self.sending
                        .on_sent(world.network.account(from), update.next.is_none());
                    self.ordered
                        .transaction
                        .on_signal(Signal::UpdateByRequestSent, world.now.instant);
                    LogAnswer::Update(update)
                } else {
                    LogAnswer::Busy
                },
            ),
            Ask::Promote(slot) => {
                if slot + MOST_LAG >= self.ordered.decided()
                    && self.causal.epoch().voters.contains(&self.me)
                {
                    self.reconfiguration.on_candidate(
                        from,
                        world.network.is_hidden(from),
                        world.now.instant,
                    );
                    self.seek_at = world.now.instant;
                }
                Some(LogAnswer::Taken(
                    self.ordered.leader().filter(|node| *node != self.me),
                ))
            }
            Ask::Seal(_) => {
                let holdings = self.holdings();
                self.persist(vec![], Then::Holdings(Some(call), holdings), out);
                None
            }
        };
        out.extend(answer.map(|answer| Effect::Answer(call, answer)));
        self.advance(world, out);
        Ok(())
    }

    /// A call was answered, or failed. After [`Effect::Joined`] the caller must not report the
    /// answers to earlier calls: they are about another log.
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
        match (purpose, answer) {
            (LogPurpose::News, answer) => {
                self.send_queue.on_ended(from);
                if let Some(LogAnswer::Report(report)) = answer {
                    self.on_news(
                        world,
                        from,
                        News {
                            report,
                            slots: BTreeMap::new(),
                        },
                        out,
                    );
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
                self.asking.on_versions(session, from, Some(known));
            }
            (LogPurpose::Versions(session), _) => self.asking.on_versions(session, from, None),
            (LogPurpose::Page(session), Some(LogAnswer::Update(update))) => {
                let news = update
                    .pieces
                    .into_iter()
                    .map(|piece| self.on_piece(world, piece, out))
                    .filter(|moved| *moved)
                    .count();
                self.ordered
                    .transaction
                    .on_signal(Signal::UpdateByRequestReceived, world.now.instant);
                self.asking.on_page(session, from, update.next, news > 0);
            }
            (LogPurpose::Page(session), _) => {
                self.ordered
                    .transaction
                    .on_timeout(Line::Asker, world.now.instant);
                self.asking.on_page_failed(session, from);
            }
            (LogPurpose::Promote, Some(LogAnswer::Taken(leader))) => self.usher = leader,
            (LogPurpose::Promote, _) => self.usher = None,
            (LogPurpose::Holdings(epoch), Some(LogAnswer::Holdings(holdings)))
                if epoch == self.causal.epoch().number =>
            {
                let ahead = holdings.slot > self.ordered.decided() || holdings.epoch > epoch;
                if ahead {
                    self.asking.on_ahead(from);
                }
                let epoch = self.causal.epoch().clone();
                self.reconfiguration.on_holdings(&epoch, from, holdings);
                self.reconfigure(world, out);
            }
            (LogPurpose::HandOver, answer) => {
                // A node that is busy, perhaps because its disk is full, is no better than one that
                // is gone.
                self.ordered.on_handed_over(
                    world.now.instant,
                    from,
                    answer.is_some_and(|answer| answer != LogAnswer::Busy),
                );
            }
            (LogPurpose::Link(span), Some(LogAnswer::Link(Some(link)))) => {
                self.on_next_link(world, from, link, span, out)
            }
            (LogPurpose::Step | LogPurpose::Holdings(_) | LogPurpose::Link(_), _) => {}
        }
        self.advance(world, out);
    }

    pub(super) fn on_news(
        &mut self,
        world: &mut World<'_>,
        from: NodeId,
        news: News,
        out: &mut Vec<Effect>,
    ) {
        let News { mut report, slots } = news;
        report
            .messages
            .retain(|message| self.lift_fence(message.id.sender, world.network));
        for (slot, batch) in slots {
            if slot > self.ordered.decided() + 1 || self.is_swamped() {
                self.asking.on_ahead(from);
            } else if slot > self.ordered.decided() {
                // This slot is new here, so this node passes it on once.
                let peers = if notified_directly(world, &batch).is_some() {
                    vec![]
                } else {
                    world.network.few(FAN_OUT, world.rng)
                };
                for peer in peers.into_iter().filter(|peer| *peer != from) {
                    self.send_queue.decided(peer, slot, &batch);
                }
                self.on_piece(world, Piece::Slot(slot, batch), out);
            }
        }
        if report.epoch > self.causal.epoch().number {
            self.asking.on_ahead(from);
        }
        self.give_delivered(world, from, &report.lacks);
        let mut effects = Vec::new();
        self.causal
            .on_report(world.now.instant, from, report, &mut effects);
        self.route_causal(world, effects, Some(from), out);
    }

    /// Sends another node the messages that it lacks and this node has delivered. The channel no
    /// longer has them.
    fn give_delivered(&mut self, world: &World<'_>, to: NodeId, lacks: &[MessageId]) {
        let mut given = CausalReport {
            epoch: self.causal.epoch().number,
            ..CausalReport::default()
        };
        let mut bytes = 0;
        for id in lacks.iter().filter(|id| self.causal.is_delivered(**id)) {
            // If the disk cannot be read, the next write fails too and stops the core.
            let Ok(Some(message)) = world.store.message(*id) else {
                continue;
            };
            bytes += message.length();
            if bytes > REPORT_BUDGET && !given.messages.is_empty() {
                break;
            }
            given.messages.push(message);
            given.delivered.push(*id);
        }
        self.send_report(to, given);
    }

    /// Takes a piece of another node's log. Returns whether it brought anything new.
    pub(super) fn on_piece(
        &mut self,
        world: &mut World<'_>,
        piece: Piece,
        out: &mut Vec<Effect>,
    ) -> bool {
        match piece {
            // A source sends everything that comes before a message first, including the slots.
            Piece::Message(message) if message.frontier.slot > self.ordered.decided() => false,
            Piece::Message(message) => {
                self.with_causal(world, out, |causal, _, out| causal.on_fetched(message, out))
            }
            Piece::Slot(slot, batch) => {
                let before = self.ordered.decided();
                self.with_ordered(world, out, |ordered, now, _, out| {
                    ordered.on_decided(now, slot, batch, out)
                });
                self.ordered.decided() > before
            }
            Piece::Hole { first, last } => {
                let is_next = (first..=last).contains(&(self.ordered.decided() + 1));
                if is_next {
                    self.with_ordered(world, out, |ordered, now, _, out| {
                        ordered.skip(now, last, out)
                    });
                }
                is_next
            }
        }
    }
}
