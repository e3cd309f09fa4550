//! The replicated log of messages and ordered writes. Any node accepts messages from clients, and
//! every node delivers them. The messages that a node has delivered, in its order, are its message
//! history.
//!
//! There are two channels:
//!
//! - **Ordered** messages are delivered in the same order on every node (atomic broadcast). A
//!   quorum of voters (Paxos acceptors) decides each slot (position) of the log.
//! - **Causal** messages are delivered in causal order, which may differ between nodes. A message's
//!   sender is the node that accepted it from a client. The message is delivered after everything
//!   that its sender had already delivered or sent.
//!
//! | state machine | responsibility |
//! |---|---|
//! | [`causal`] | uniform reliable causal broadcast |
//! | [`ordered`] | Multi-Paxos, with leader election |
//! | [`replica`] | combines both channels with delivery, catch-up and reconfiguration |
//!
//! Each state machine can run on its own. Every node keeps all messages. The same slots also order
//! the writes to strong buckets ([`outcome`]), and that part of the log is compacted ([`tail`]).
//!
//! [`message`] and [`epoch`] define the shared types, [`disk`] what a node stores, and [`rpc`] the
//! calls between nodes. [`chain`] hashes the decided slots.

pub mod causal;
pub mod chain;
pub mod conflict;
mod delivery;
pub mod disk;
pub mod epoch;
mod fetcher;
pub mod memory;
pub mod message;
pub mod ordered;
pub mod outcome;
mod page_server;
pub(crate) mod reconfiguration;
pub mod replica;
pub mod rpc;
mod send_queue;
pub mod tail;
pub mod transaction;
mod zones;
