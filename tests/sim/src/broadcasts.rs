//! Measures causal broadcast: how many rounds each message needs, and when each node delivers it.
//!
//! A round is one call between two nodes, including its response. Rounds are counted as follows:
//!
//! 1. The node that accepts a message from a client has it in round 0. If a caller got the message
//!    in round r, the receiver gets it in round r + 1. A node that learns the message's id first,
//!    and must request the message, gets it at least one round after the id.
//! 2. Catching up on a page of the log costs three rounds: one to detect the gap, one to ask how
//!    far the peer's log reaches, and one to fetch the page.
//! 3. A node delivers a message in the round in which the last requirement arrives: the message
//!    itself, the acknowledgement that completes a majority, or a notice that another node has
//!    delivered the message.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::log::causal::CausalReport;
use gossip_cdn_protocol::log::message::{Channel, Message, MessageId};
use gossip_cdn_protocol::log::rpc::{Ask, LogAnswer, LogCall, PageItem};

/// Rounds that it takes to get a page of missing messages.
const PAGE_ROUNDS: u64 = 3;

/// What one node knows of one message, by the round in which it learned it.
#[derive(Debug, Clone, Copy, Default)]
struct Heard {
    name: Option<u64>,
    message: Option<u64>,
    /// The latest round in which a voter's word arrived.
    word: u64,
    mark: Option<u64>,
    delivered: Option<u64>,
}

/// A message on its way.
#[derive(Debug, Clone, Default)]
struct Followed {
    said: u64,
    nodes: BTreeMap<NodeId, Heard>,
    /// When the last node delivered it.
    last: u64,
}

impl Followed {
    fn at(&mut self, node: NodeId) -> &mut Heard {
        self.nodes.entry(node).or_default()
    }

    fn known(&self, node: NodeId) -> Heard {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    fn named(&mut self, to: NodeId, round: u64) {
        self.at(to).name.get_or_insert(round);
    }

    fn on_message(&mut self, from: NodeId, to: NodeId) {
        let Some(theirs) = self.known(from).message else {
            return;
        };
        let heard = self.at(to);
        let asked = heard.name.map_or(0, |name| name + 1);
        heard.message.get_or_insert(asked.max(theirs + 1));
    }

    fn on_word(&mut self, from: NodeId, to: NodeId) {
        let Some(theirs) = self.known(from).message else {
            return;
        };
        let heard = self.at(to);
        if heard.delivered.is_none() {
            heard.word = heard.word.max(theirs + 1);
        }
        self.named(to, theirs + 1);
    }

    fn on_mark(&mut self, from: NodeId, to: NodeId) {
        let theirs = self.known(from);
        let Some(mark) = theirs.mark.or(theirs.delivered) else {
            return;
        };
        self.at(to).mark.get_or_insert(mark + 1);
        self.named(to, mark + 1);
    }

    fn on_page(&mut self, from: NodeId, to: NodeId) {
        let Some(theirs) = self.known(from).delivered else {
            return;
        };
        let heard = self.at(to);
        heard.message.get_or_insert(theirs + PAGE_ROUNDS);
        heard.mark.get_or_insert(theirs + PAGE_ROUNDS);
    }

    fn on_delivered(&mut self, node: NodeId, now: u64) {
        self.last = self.last.max(now);
        let heard = self.at(node);
        let enough = heard.mark.unwrap_or(heard.word);
        heard
            .delivered
            .get_or_insert(heard.message.unwrap_or_default().max(enough));
    }
}

/// The causal messages that clients sent, and how far each has got.
#[derive(Debug, Clone, Default)]
pub struct Broadcasts {
    asked: BTreeMap<ClientCall, u64>,
    followed: BTreeMap<MessageId, Followed>,
}

impl Broadcasts {
    /// A client sends a message.
    pub fn on_said(&mut self, call: ClientCall, now: u64) {
        self.asked.insert(call, now);
    }

    /// The client learned that its message is kept.
    pub fn on_accepted(&mut self, call: ClientCall, id: MessageId) {
        let Some(said) = self
            .asked
            .remove(&call)
            .filter(|_| id.channel == Channel::Causal)
        else {
            return;
        };
        let followed = self.followed.entry(id).or_default();
        followed.said = said;
        followed.at(id.sender).message = Some(0);
    }

    /// A call arrived.
    pub fn on_call(&mut self, from: NodeId, to: NodeId, call: &LogCall) {
        if let Ask::News(news) = &call.ask {
            self.on_report(from, to, &news.report);
        }
    }

    /// An answer arrived.
    pub fn on_answer(&mut self, from: NodeId, to: NodeId, answer: &LogAnswer) {
        match answer {
            LogAnswer::Report(report) => self.on_report(from, to, report),
            LogAnswer::Update(update) => {
                for item in &update.items {
                    if let PageItem::Message(Message { id, .. }) = item
                        && let Some(followed) = self.followed.get_mut(id)
                    {
                        followed.on_page(from, to);
                    }
                }
            }
            LogAnswer::Vote(_)
            | LogAnswer::VoteAtReserve(_)
            | LogAnswer::Taken(_)
            | LogAnswer::Versions(_)
            | LogAnswer::Holdings(_)
            | LogAnswer::Busy
            | LogAnswer::Link(_)
            | LogAnswer::Elsewhere(_) => {}
        }
    }

    fn on_report(&mut self, from: NodeId, to: NodeId, report: &CausalReport) {
        let CausalReport {
            messages,
            holds,
            delivered,
            ..
        } = report;
        let bodies: Vec<MessageId> = messages.iter().map(|message| message.id).collect();
        for (names, learn) in [
            (
                &bodies,
                Followed::on_message as fn(&mut Followed, NodeId, NodeId),
            ),
            // A node that sends a message has it.
            (&bodies, Followed::on_word),
            (holds, Followed::on_word),
            (delivered, Followed::on_mark),
        ] {
            for id in names {
                if let Some(followed) = self.followed.get_mut(id) {
                    learn(followed, from, to);
                }
            }
        }
    }

    /// A node delivered a message.
    pub fn on_delivered(&mut self, node: NodeId, id: MessageId, now: u64) {
        if let Some(followed) = self.followed.get_mut(&id) {
            followed.on_delivered(node, now);
        }
    }

    /// Number of messages that are followed.
    pub fn count(&self) -> usize {
        self.followed.len()
    }

    /// Number of deliveries that are missing at these nodes, over all messages.
    pub fn missing(&self, nodes: &BTreeSet<NodeId>) -> usize {
        let lacks = |followed: &Followed| {
            nodes
                .iter()
                .filter(|node| followed.known(**node).delivered.is_none())
                .count()
        };
        self.followed.values().map(lacks).sum()
    }

    /// The rounds in which nodes other than the sender got a message, and the rounds in which they
    /// delivered it.
    pub fn rounds(&self) -> (Vec<u64>, Vec<u64>) {
        let others = || {
            self.followed.iter().flat_map(|(id, followed)| {
                followed
                    .nodes
                    .iter()
                    .filter(|(node, _)| **node != id.sender)
            })
        };
        (
            others().filter_map(|(_, heard)| heard.message).collect(),
            others().filter_map(|(_, heard)| heard.delivered).collect(),
        )
    }

    /// The microseconds from the client's request to the last delivery, for each message.
    pub fn times(&self) -> impl Iterator<Item = u64> {
        self.followed
            .values()
            .map(|followed| followed.last.saturating_sub(followed.said))
    }
}
