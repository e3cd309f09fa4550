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

use super::Replica;
use crate::log::causal::CausalReport;
use crate::log::message::Message;
use crate::log::rpc::{Ask, Known, LogAnswer, News};
use crate::model::horizon::MODEST;
use crate::model::ids::NodeId;

/// Most messages of one guest that wait here. Its nodes hand further ones over again a second
/// later.
const MAX_WAITING: usize = 64;

impl Replica {
    /// The harmless part of a reader's call; `None` if it has none. `is_its` says whether a node
    /// has the reader's owner.
    pub(crate) fn call_of_reader(&self, ask: Ask, is_its: impl Fn(NodeId) -> bool) -> Option<Ask> {
        match ask {
            Ask::UpdateMe(_) | Ask::Link(_) => Some(ask),
            Ask::Versions(known) => Some(Ask::Versions(self.no_farther(known))),
            Ask::News(news) => Some(Ask::News(News {
                report: self.only_lacks(news.report),
                ..News::default()
            })),
            Ask::HandOver(messages) => Some(Ask::HandOver(self.orderable(messages, is_its))),
            Ask::Step(_) | Ask::Promote(_) | Ask::Seal(_) => None,
        }
    }

    /// The harmless part of a reader's answer.
    pub(crate) fn answer_of_reader(&self, answer: LogAnswer) -> Option<LogAnswer> {
        let LogAnswer::Report(report) = answer else {
            return None;
        };
        Some(LogAnswer::Report(self.only_lacks(report)))
    }

    fn only_lacks(&self, report: CausalReport) -> CausalReport {
        CausalReport {
            epoch: self.epoch().number,
            lacks: report.lacks,
            ..CausalReport::default()
        }
    }

    /// How far a reader is, without what would make this node ask it for more.
    fn no_farther(&self, known: Known) -> Known {
        let ours = self.causal.delivered();
        let senders = known
            .senders
            .iter()
            .filter_map(|(sender, last)| Some((*sender, *last.min(ours.get(sender)?))))
            .collect();
        Known {
            slot: known.slot.min(self.decided()),
            senders,
            ..known
        }
    }

    fn orderable(&self, messages: Vec<Message>, is_its: impl Fn(NodeId) -> bool) -> Vec<Message> {
        let waiting: Vec<&Message> = self
            .ordered
            .waiting()
            .filter(|message| is_its(message.id.sender))
            .collect();
        let mut taken = Vec::new();
        let mut room = MAX_WAITING.saturating_sub(waiting.len());
        for message in messages {
            let sender = message.id.sender;
            let is_new = self.ordered.known(message.id).is_none();
            let before = waiting
                .iter()
                .copied()
                .chain(&taken)
                .filter(|other| other.id.sender == sender && other.id < message.id);
            let last = before
                .map(|other| other.id.sequence)
                .max()
                .unwrap_or(self.ordered.last_ordered(sender));
            let is_next = message.follows(last)
                && message.id.sequence <= MODEST
                && self.causal.has(&message.frontier);
            if is_its(sender) && is_next && (room > 0 || !is_new) {
                room -= usize::from(is_new);
                taken.push(message);
            }
        }
        taken
    }
}
