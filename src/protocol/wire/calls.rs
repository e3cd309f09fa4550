//! The table of RPCs between nodes: the request, answer, path and timeout of each.
//!
//! To add a call, add a row to the table, define its message types with their validation [`Rules`],
//! and handle it in the node.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    Acks, BULK_CALL, BodyError, CALLBACK, CellsAnswer, CellsRequest, Compared, Digest, Envelope,
    Grants, HandoffRequest, Holds, HoldsAnswer, ItemsAnswer, ItemsRequest, Keeps, MemberList,
    MembersRequest, PartitionsAnswer, PartitionsRequest, Probe, Probed, RecordsAnswer,
    RecordsRequest, Rules, Rumors, SMALL_CALL, Show, SketchesAnswer, SketchesRequest,
    SnapshotAnswer, SnapshotRequest, Taken,
};
use super::{
    Freeze, Frozen, Garbage, LastVote, LastVoteRequest, PinAnswer, PinRequest, PushRequest,
    Submission, Submitted,
};
use crate::log::rpc::{LogAnswer, LogCall};
use crate::model::horizon::Horizon;
use crate::model::layout::Layout;

/// Defines [`Request`], [`Answer`] and [`Kind`] from the table below. A row of `requests` reads:
/// variant(body) -> variant of the answer, path, timeout, subject for users.
macro_rules! calls {
    (
        requests {
            $(
                $(#[$request_docs:meta])*
                $call:ident($request_body:ty) -> $answer:ident,
                $path:literal, $timeout:ident, $subject:literal;
            )*
        }
        answers {
            $(
                $(#[$answer_docs:meta])*
                $answer_variant:ident($answer_body:ty);
            )*
        }
    ) => {
        /// A request to another node. Serialises as its content; the path tells which request it
        /// is.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
        #[serde(untagged)]
        pub enum Request {
            $($(#[$request_docs])* $call($request_body),)*
        }

        /// An answer to another node. Serialises as its content.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
        #[serde(untagged)]
        pub enum Answer {
            $($(#[$answer_docs])* $answer_variant($answer_body),)*
        }

        /// The calls, each posted under a path of its own.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $($(#[$request_docs])* $call,)*
        }

        impl Rules for Request {
            fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
                match self {
                    $(Self::$call(body) => body.validate(horizon),)*
                }
            }
        }

        impl Request {
            /// Returns the kind of this request.
            pub fn kind(&self) -> Kind {
                match self {
                    $(Self::$call(_) => Kind::$call,)*
                }
            }
        }

        impl Rules for Answer {
            fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
                match self {
                    $(Self::$answer_variant(body) => body.validate(horizon),)*
                }
            }
        }

        impl Kind {
            /// All kinds of call.
            pub const ALL: &[Self] = &[$(Self::$call),*];

            /// Returns the last segment of the path under `/gossip/`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$call => $path,)*
                }
            }

            /// Returns the timeout of a call of this kind, its answer included.
            pub fn timeout(self) -> Duration {
                match self {
                    $(Self::$call => $timeout,)*
                }
            }

            /// Returns the subject of the call, as shown to users.
            pub fn subject(self) -> &'static str {
                match self {
                    $(Self::$call => $subject,)*
                }
            }

            /// Parses a request of this kind.
            pub fn read_request(self, json: &[u8]) -> Result<Envelope<Request>, serde_json::Error> {
                match self {
                    $(Self::$call => read(json, Request::$call),)*
                }
            }

            /// Parses the answer to a request of this kind.
            pub fn read_answer(self, json: &[u8]) -> Result<Envelope<Answer>, serde_json::Error> {
                match self {
                    $(Self::$call => read(json, Answer::$answer),)*
                }
            }
        }
    };
}

calls! {
    requests {
        /// Opens an exchange; also a heartbeat.
        Exchange(Digest) -> Exchange, "exchange", SMALL_CALL, "exchange";
        /// The record sets differ: more cells of the receiver's sketch.
        Cells(CellsRequest) -> Cells, "cells", BULK_CALL, "records";
        /// The sets differ too much for sketches of the whole sets: the roots of the partitions.
        Partitions(PartitionsRequest) -> Partitions, "partitions", BULK_CALL, "records";
        /// Sketches of partitions that differ.
        Sketches(SketchesRequest) -> Sketches, "sketches", BULK_CALL, "records";
        /// The items of partitions that differ too much for a sketch.
        Items(ItemsRequest) -> Items, "items", BULK_CALL, "records";
        /// Gives records and asks for others.
        Records(RecordsRequest) -> Records, "records", BULK_CALL, "records";
        /// A page of records for a snapshot.
        Snapshot(SnapshotRequest) -> Snapshot, "snapshot", BULK_CALL, "records";
        /// The member lists differ: the sender gives its recent changes or whole list, and gets the
        /// receiver's.
        Members(MembersRequest) -> Members, "members", BULK_CALL, "members";
        /// Fresh records, pushed.
        Rumors(Rumors) -> Taken, "rumors", BULK_CALL, "rumor";
        /// Fresh records. The receiver answers when its readers see them.
        Show(Show) -> Taken, "show", SMALL_CALL, "rumor";
        /// Versions that the sender holds durably, block included. The receiver asked for these
        /// acks.
        Acks(Acks) -> Taken, "receipts", BULK_CALL, "rumor";
        /// Does the receiver hold this block durably?
        Holds(Holds) -> Holds, "holds", SMALL_CALL, "block";
        /// Which of these blocks does the receiver keep?
        Keeps(Keeps) -> Keeps, "keeps", SMALL_CALL, "block";
        /// On which of the receiver's copies can the sender rely, if it hands off its own?
        Handoff(HandoffRequest) -> Keeps, "leaving", BULK_CALL, "block";
        /// Two nodes merge their layouts.
        Layout(Layout) -> Layout, "layout", BULK_CALL, "members";
        /// Does the receiver reach that node?
        Probe(Probe) -> Probe, "probe", SMALL_CALL, "probe";
        /// Does the receiver reach the sender at that address? The receiver finds out with the same
        /// request. Both use a new connection, and never a relay.
        Callback(Probe) -> Probe, "callback", CALLBACK, "probe";
        /// A call of the replicated log.
        Log(Box<LogCall>) -> Log, "history", SMALL_CALL, "messages";
        /// The blocks of plain writes, ahead of their records.
        Push(PushRequest) -> Taken, "push", SMALL_CALL, "block";
        /// The pieces of writes that are about to be ordered, which the receiver is to pin.
        Pin(PinRequest) -> Pin, "pin", SMALL_CALL, "block";
        /// Writes for the leader to order.
        Submit(Submission) -> Submitted, "submit", SMALL_CALL, "messages";
        /// A read barrier: what is the last slot that the receiver has voted on?
        Barrier(LastVoteRequest) -> Barrier, "barrier", SMALL_CALL, "messages";
        /// Which of these blocks does no live version name? The receiver passes a barrier before
        /// it answers.
        Garbage(Garbage) -> Garbage, "garbage", SMALL_CALL, "block";
        /// A recovery begins: the receiver stops voting, and reports what it has accepted.
        Freeze(Freeze) -> Frozen, "freeze", BULK_CALL, "messages";
        /// Two nodes of one owner merge their ledgers.
        Grants(Grants) -> Grants, "grants", BULK_CALL, "members";
    }
    answers {
        /// To [`Request::Exchange`].
        Exchange(Compared);
        /// To [`Request::Cells`].
        Cells(CellsAnswer);
        /// To [`Request::Partitions`].
        Partitions(PartitionsAnswer);
        /// To [`Request::Sketches`].
        Sketches(SketchesAnswer);
        /// To [`Request::Items`].
        Items(ItemsAnswer);
        /// To [`Request::Records`].
        Records(RecordsAnswer);
        /// To [`Request::Members`].
        Members(MemberList);
        /// To [`Request::Rumors`], [`Request::Show`], [`Request::Acks`] and [`Request::Push`]:
        /// accepted.
        Taken(Taken);
        /// To [`Request::Holds`].
        Holds(HoldsAnswer);
        /// To [`Request::Keeps`] and [`Request::Handoff`].
        Keeps(Keeps);
        /// To [`Request::Layout`].
        Layout(Layout);
        /// To [`Request::Probe`] and [`Request::Callback`].
        Probe(Probed);
        /// To [`Request::Snapshot`].
        Snapshot(SnapshotAnswer);
        /// To [`Request::Log`].
        Log(Box<LogAnswer>);
        /// To [`Request::Pin`].
        Pin(PinAnswer);
        /// To [`Request::Submit`].
        Submitted(Submitted);
        /// To [`Request::Barrier`].
        Barrier(LastVote);
        /// To [`Request::Garbage`].
        Garbage(Garbage);
        /// To [`Request::Freeze`].
        Frozen(Box<Frozen>);
        /// To [`Request::Grants`].
        Grants(Grants);
    }
}

/// Parses an envelope with a body of type `T`, and wraps the body in its enum variant.
fn read<'a, T: Deserialize<'a>, U>(
    json: &'a [u8],
    wrap: fn(T) -> U,
) -> Result<Envelope<U>, serde_json::Error> {
    let Envelope {
        version,
        cluster,
        network,
        sender,
        incarnation,
        body,
    } = serde_json::from_slice(json)?;
    Ok(Envelope {
        version,
        cluster,
        network,
        sender,
        incarnation,
        body: wrap(body),
    })
}

impl Rules for Box<LogCall> {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        Ok(self.ask.validate(horizon)?)
    }
}

impl Rules for Box<LogAnswer> {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        Ok(LogAnswer::validate(self, horizon)?)
    }
}
