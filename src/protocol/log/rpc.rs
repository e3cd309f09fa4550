//! Request and response types of the RPCs that replicate the log.
//!
//! Every request carries the id of its log. A node that belongs to another log refuses the request.

mod parts;

use std::cmp::Reverse;
use std::collections::BTreeMap;

pub use parts::Part;
pub(crate) use parts::validate_accepted;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::log::causal::CausalReport;
use crate::log::chain::Link;
use crate::log::disk::Founding;
use crate::log::message::{Message, MessageId};
use crate::log::ordered::{Ballot, Batch, Step, Vote};
use crate::model::ids::NodeId;

/// Most slots in one call. Nodes learn of others when they compare logs.
pub const MAX_SLOTS: usize = 8;
/// Most pieces in one page of the log.
pub const MAX_PIECES: usize = 512;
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

/// What a node tells another one, or asks it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ask {
    /// News of causal messages, and slots decided lately. Answered by [`LogAnswer::Report`].
    #[serde(rename = "tell")]
    News(News),
    /// A leader's step. Answered by [`LogAnswer::Vote`].
    Step(Step),
    /// Ordered messages for the leader. Answered by [`LogAnswer::Taken`].
    HandOver(Vec<Message>),
    /// Asks what the other node has beyond this. Answered by [`LogAnswer::Versions`].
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

/// How far a node is in the log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Known {
    /// The last slot decided there.
    pub slot: u64,
    /// The last delivered causal message of each sender, or only of the senders that sent something
    /// lately.
    pub senders: BTreeMap<NodeId, u64>,
    /// Whether `senders` names every sender.
    pub full: bool,
    /// In an answer: what the answering node has seen of the asking one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traces: Option<Traces>,
    /// In an answer: the link of the last slot that both nodes know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<Link>,
}

/// What a node has seen of another one. The other one remembers all of it, unless its disk has
/// forgotten something or another node uses the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Traces {
    /// The greatest number of its causal messages; 0 for none.
    pub causal: u64,
    /// The greatest number of its ordered messages.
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
    /// The pieces.
    pub pieces: Vec<Piece>,
    /// The index where the next page begins; absent at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
}

/// A piece of a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Piece {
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

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogAnswer {
    /// The answering node's own news of causal messages.
    #[serde(rename = "told")]
    Report(CausalReport),
    /// A voter's answer to a leader's step.
    Vote(Vote),
    /// The same, from a voter whose disk is at its reserve.
    VoteAtReserve(Vote),
    /// The call was received. Names the leader that the answering node follows, if any.
    Taken(Option<NodeId>),
    /// How far the answering node is, where it is ahead of the asking one.
    Versions(Known),
    /// A page of the log.
    Update(Update),
    /// What the answering node has.
    Holdings(Holdings),
    /// The answering node's link of the same slot, if that is decided there.
    Link(Option<Link>),
    /// The answering node cannot do this now: it serves as many nodes as it can, its disk is full,
    /// or it is silent after a start.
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
    /// Whether that node knows that it holds no message of a user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mute: bool,
    /// Whether the log may be young or mute, but that node has not asked a majority yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unsure: bool,
    /// Whether that node sees a majority of its voters, so that the log can go on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub active: bool,
}

impl Head {
    /// Whether the nodes of this log leave it for that one without an operator's command. They do
    /// if they lose nothing by it: the records travel by reconciliation. Of two logs, the same one
    /// yields on both sides.
    pub fn yields_to(&self, other: &Self) -> bool {
        self.weight() < 2 && (self.weight(), other.founding.id) < (other.weight(), self.founding.id)
    }

    /// Whether this log goes on ordering writes while the other one exists. Of two active logs
    /// exactly one does, and never one that yields, because its nodes may be unable to leave it.
    pub fn outranks(&self, other: &Self) -> bool {
        let rank = |head: &Self| {
            (
                head.active,
                head.weight(),
                !head.lone,
                Reverse(head.founding.id),
            )
        };
        self.active && rank(self) > rank(other)
    }

    /// What leaving the log would lose: nothing (0), its founder's log (1), or what others rely on
    /// (2).
    fn weight(&self) -> u8 {
        if self.young {
            0
        } else {
            2 - u8::from(self.lone && self.mute)
        }
    }
}

impl Ask {
    /// Whether the answering node changes nothing on its disk for this call.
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
