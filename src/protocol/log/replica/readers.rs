//! Filters what this node's replica of the log accepts from untrusted nodes.
//!
//! The founder of a closed network can invite other parties, called guests, to run nodes. A guest
//! has no vote in the consensus, and the other parties treat its nodes as **readers**.
//!
//! 1. A reader may request any part of the log, but nothing that it reports about the log is
//!    believed.
//! 2. A reader may send only ordered messages. With causal messages it could equivocate, that is,
//!    send two nodes different messages under one id. Consensus gives an ordered message the same
//!    content everywhere.
//! 3. A reader's message is queued only if nothing prevents ordering it: it is next in its sender's
//!    sequence, and its dependencies are delivered. At most [`MAX_WAITING`] messages are queued for
//!    all nodes of one guest together.

use std::collections::{BTreeMap, BTreeSet};

use super::Replica;
use crate::log::causal::CausalReport;
use crate::log::message::{Message, MessageId};
use crate::log::rpc::{Ask, Known, LogAnswer, News};
use crate::model::horizon::MAX_UNTRUSTED_COUNT;
use crate::model::ids::NodeId;

/// The maximum number of messages of one guest that wait here. Its nodes forward further ones again
/// a second later.
const MAX_WAITING: usize = 64;

impl Replica {
    /// Reduces a call from a reader (an untrusted node) to its harmless part, or returns `None` if
    /// it has none. `is_same_guest` returns whether a node has the same owner as the reader.
    pub(crate) fn filter_reader_call(
        &self,
        ask: Ask,
        is_same_guest: impl Fn(NodeId) -> bool,
    ) -> Option<Ask> {
        match ask {
            Ask::UpdateMe(_) | Ask::Link(_) => Some(ask),
            Ask::Versions(known) => Some(Ask::Versions(self.capped_at_own_position(known))),
            Ask::News(news) => Some(Ask::News(News {
                report: self.only_requests(news.report),
                ..News::default()
            })),
            Ask::HandOver(messages) => Some(Ask::HandOver(
                self.orderable_messages(messages, is_same_guest),
            )),
            Ask::Step(_) | Ask::Promote(_) | Ask::Seal(_) => None,
        }
    }

    /// Reduces an answer from a reader (an untrusted node) to its harmless part, or returns `None`
    /// if it has none.
    pub(crate) fn filter_reader_answer(&self, answer: LogAnswer) -> Option<LogAnswer> {
        let LogAnswer::Report(report) = answer else {
            return None;
        };
        Some(LogAnswer::Report(self.only_requests(report)))
    }

    /// Strips a reader's report of everything but its requests for messages.
    fn only_requests(&self, report: CausalReport) -> CausalReport {
        CausalReport {
            lacks: report.lacks,
            ..CausalReport::empty(self.epoch().number)
        }
    }

    /// Caps a reader's position in the log at this node's own, so that this node never tries to
    /// catch up from the reader.
    fn capped_at_own_position(&self, theirs: Known) -> Known {
        let mut senders = BTreeMap::new();
        for (sender, their_last) in &theirs.senders {
            if let Some(our_last) = self.causal.delivered().get(sender) {
                senders.insert(*sender, *their_last.min(our_last));
            }
        }
        Known {
            slot: theirs.slot.min(self.decided()),
            senders,
            ..theirs
        }
    }

    /// Returns those of a reader's forwarded `messages` that may be queued: they come from the same
    /// guest, can be ordered at once, and fit into that guest's share of the queue.
    fn orderable_messages(
        &self,
        messages: Vec<Message>,
        is_same_guest: impl Fn(NodeId) -> bool,
    ) -> Vec<Message> {
        // The guest's messages that are queued already, or will be.
        let mut queued_ids: BTreeSet<MessageId> = self
            .ordered
            .waiting()
            .map(|message| message.id)
            .filter(|id| is_same_guest(id.sender))
            .collect();
        let mut room = MAX_WAITING.saturating_sub(queued_ids.len());

        let mut accepted = Vec::new();
        for message in messages {
            if !is_same_guest(message.id.sender) || !self.is_orderable(&message, &queued_ids) {
                continue;
            }
            // A repetition of a waiting message needs no room.
            if self.ordered.waiting_message(message.id).is_none() {
                if room == 0 {
                    continue;
                }
                room -= 1;
            }
            queued_ids.insert(message.id);
            accepted.push(message);
        }
        accepted
    }

    /// Returns whether nothing prevents ordering a reader's message: it follows its sender's
    /// previous message, which is queued or ordered, its sequence number is plausible, and its
    /// dependencies are delivered.
    fn is_orderable(&self, message: &Message, queued_ids: &BTreeSet<MessageId>) -> bool {
        let sender = message.id.sender;
        let previous_sequence = match queued_ids.range(..message.id).next_back() {
            Some(previous) if previous.sender == sender => previous.sequence,
            Some(_) | None => self.ordered.last_ordered(sender),
        };
        message.follows(previous_sequence)
            && message.id.sequence <= MAX_UNTRUSTED_COUNT
            && self.causal.has_delivered(&message.frontier)
    }
}
