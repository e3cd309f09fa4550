//! Request and response types of the RPCs that replicate the log.
//!
//! Every request carries the id of its log. A node that belongs to another log refuses the request.

mod fields;

use std::collections::BTreeMap;

pub use fields::Field;
pub(crate) use fields::validate_accepted;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::log::causal::CausalReport;
use crate::log::chain::Link;
use crate::log::disk::Founding;
use crate::log::message::{Message, MessageId};
use crate::log::ordered::{Ballot, Batch, Step, Vote};
use crate::model::ids::NodeId;

/// The maximum number of slots in one call. Nodes learn of further slots when they compare logs.
pub const MAX_SLOTS: usize = 8;
/// The maximum number of items in one page of the log.
pub const MAX_PAGE_ITEMS: usize = 512;
/// A page is filled until its messages take about this many bytes in the answer.
pub const PAGE_BUDGET: usize = 1 << 20;

/// A call about a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCall {
    /// The log id.
    #[serde(rename = "h")]
    pub log: Uuid,
    /// The request.
    pub ask: Ask,
}

/// A request from one replica of the log to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ask {
    /// News of causal messages, and slots decided lately. Answered by [`LogAnswer::Report`].
    #[serde(rename = "tell")]
    News(News),
    /// A leader's step. Answered by [`LogAnswer::Vote`].
    Step(Step),
    /// Ordered messages that are forwarded to the leader. Answered by [`LogAnswer::Taken`].
    HandOver(Vec<Message>),
    /// Reports how far the caller's log reaches, and asks what the other node has beyond that.
    /// Answered by [`LogAnswer::Versions`].
    Versions(Known),
    /// Asks for a page of the log. Answered by [`LogAnswer::Update`].
    UpdateMe(UpdateMe),
    /// The caller, a learner, has everything up to that slot and asks to become a voter. Answered
    /// by [`LogAnswer::Taken`].
    #[serde(rename = "seat")]
    Promote(u64),
    /// Asks a voter which messages it has, to seal that epoch. Answered by [`LogAnswer::Holdings`].
    #[serde(rename = "settle")]
    Seal(u64),
    /// The caller's link of a slot, to find where the two nodes differ. Answered by
    /// [`LogAnswer::Link`].
    Link(Link),
}

/// News for another node, collected while the previous call to it was not answered.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct News {
    /// News of causal messages.
    #[serde(rename = "tell")]
    pub report: CausalReport,
    /// Decided slots, sent as rumors.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub slots: BTreeMap<u64, Batch>,
}

/// A report of how far a node's log reaches.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Known {
    /// The last slot decided there.
    pub slot: u64,
    /// The last delivered causal message of each sender, or only of the senders that sent something
    /// lately.
    pub senders: BTreeMap<NodeId, u64>,
    /// Whether `senders` lists every sender.
    pub full: bool,
    /// In an answer: what the answering node has seen of the asking one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traces: Option<Traces>,
    /// In an answer: the link of the last slot that both nodes know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<Link>,
}

/// The last messages and votes that a node has seen from a peer. The peer remembers all of them,
/// unless its disk has lost something or another node uses the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Traces {
    /// The highest sequence number of the peer's causal messages; 0 for none.
    pub causal: u64,
    /// The highest sequence number of the peer's ordered messages; 0 for none.
    pub ordered: u64,
    /// The greatest ballot that it started or voted for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ballot: Option<Ballot>,
    /// The last slot for which it accepted a batch under the greatest ballot that it voted for.
    pub slot: u64,
}

/// A request for what another node's log has next.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UpdateMe {
    /// The last slot that the asking node knows. It wants the later ones.
    pub slot: u64,
    /// Senders of which it wants later messages, each with the last number that it has.
    pub senders: BTreeMap<NodeId, u64>,
    /// The index at the answering node where the page begins; 0 for the first thing that the asking
    /// node lacks.
    pub from: u64,
}

/// A page of a log, in the delivery order of the node that sends it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Update {
    /// The page's contents.
    #[serde(rename = "pieces")]
    pub items: Vec<PageItem>,
    /// The index where the next page begins; absent at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
}

/// An item in a page of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PageItem {
    /// A causal message.
    Message(Message),
    /// A decided slot.
    Slot(u64, Batch),
    /// Decided slots of outcomes that the answering node no longer has.
    Hole {
        /// The first of them.
        first: u64,
        /// The last of them.
        last: u64,
    },
}

/// What a voter has on its disk.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Holdings {
    /// The epoch that it is in.
    pub epoch: u64,
    /// The last slot decided there.
    pub slot: u64,
    /// The last delivered causal message of each sender.
    pub delivered: BTreeMap<NodeId, u64>,
    /// Causal messages that it has stored and not delivered.
    pub kept: Vec<MessageId>,
}

impl Holdings {
    /// Returns the sequence number of the last delivered message of `sender`, or 0 if there is
    /// none.
    pub(super) fn last_delivered(&self, sender: NodeId) -> u64 {
        self.delivered.get(&sender).copied().unwrap_or(0)
    }
}

/// The response to an [`Ask`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogAnswer {
    /// The answering node's own news of causal messages.
    #[serde(rename = "told")]
    Report(CausalReport),
    /// A voter's answer to a leader's step.
    Vote(Vote),
    /// A voter's answer to a leader's step, if the voter's disk has only its reserve of space left.
    VoteAtReserve(Vote),
    /// The call was received. Names the leader that the answering node follows, if any.
    Taken(Option<NodeId>),
    /// How far the answering node's log reaches. Lists only the senders of which it has more
    /// messages than the caller.
    Versions(Known),
    /// A page of the log.
    Update(Update),
    /// What the answering node has.
    Holdings(Holdings),
    /// The answering node's link of the same slot, if that is decided there.
    Link(Option<Link>),
    /// The answering node cannot do this now: it serves as many nodes as it can, its disk is full,
    /// or it is still fenced after its startup.
    Busy,
    /// The answering node belongs to no log, or to this other one.
    Elsewhere(Option<Head>),
}

/// Identifies a node's log, and says whether anything has happened in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The log.
    pub founding: Founding,
    /// Whether nothing is decided or delivered in it, as far as that node knows.
    pub young: bool,
    /// Whether no node but its founder has ever voted in it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lone: bool,
    /// Whether that node knows that the log holds no message of a client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mute: bool,
    /// Whether the log may be young or mute, but that node has not asked a majority yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unsure: bool,
    /// Whether that node sees a majority of its voters, so that the log can go on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub active: bool,
}

/// What the nodes of a log would lose by leaving it, from the least to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stake {
    /// Nothing has happened in the log.
    Nothing,
    /// Only the founder has voted, and the log holds no message.
    FounderOnly,
    /// Other nodes or clients rely on the log.
    Shared,
}

impl Head {
    /// Returns whether the nodes of this log switch to `other` without an operator's command.
    ///
    /// They do so only if nobody relies on their log: their records survive, because anti-entropy
    /// spreads them. If neither log is relied on, both sides choose the same one to yield.
    pub fn yields_to(&self, other: &Self) -> bool {
        if self.is_relied_on() {
            return false;
        }
        if self.stake() != other.stake() {
            return self.stake() < other.stake();
        }
        // The log with the smaller id stays.
        other.founding.id < self.founding.id
    }

    /// Returns whether this log takes precedence over `other`, and so goes on ordering writes while
    /// both exist.
    ///
    /// A log is active if a majority of its voters is alive. Of two active logs, the one with more
    /// to lose (the greater `stake`) wins. The log that should yield never wins, because its nodes
    /// may be unable to leave it.
    pub fn outranks(&self, other: &Self) -> bool {
        // An inactive log never wins, and an active one beats an inactive one.
        if !self.active || !other.active {
            return self.active;
        }
        if self.stake() != other.stake() {
            return self.stake() > other.stake();
        }
        if self.lone != other.lone {
            // The log in which a second node has voted wins.
            return other.lone;
        }
        self.founding.id < other.founding.id
    }

    /// Returns whether other nodes or clients rely on this log, or may do so.
    pub fn is_relied_on(&self) -> bool {
        self.stake() == Stake::Shared
    }

    /// Returns what the nodes of this log would lose by leaving it.
    fn stake(&self) -> Stake {
        // `young`: nothing is decided or delivered. `lone`: only the founder has ever voted.
        // `mute`: the log holds no client's message.
        if self.young {
            Stake::Nothing
        } else if self.lone && self.mute {
            Stake::FounderOnly
        } else {
            Stake::Shared
        }
    }
}

impl Ask {
    /// Returns whether the answering node changes nothing on its disk for this call.
    pub fn only_reads(&self) -> bool {
        match self {
            Self::Versions(_)
            | Self::UpdateMe(_)
            | Self::Seal(_)
            | Self::Promote(_)
            | Self::Link(_) => true,
            Self::News(_) | Self::Step(_) | Self::HandOver(_) => false,
        }
    }
}
