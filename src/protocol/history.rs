//! The message history. Any node takes messages from clients, and every node delivers them, in two channels.
//!
//! An ordered message has the same number on every node; a majority of the voters decides it. A causal message comes
//! after everything that its origin had delivered or sent before it. Apart from that, each node has its own order.
//!
//! | machine | what it decides |
//! |---|---|
//! | [`causal`] | when a causal message is delivered: uniform reliable causal broadcast |
//! | [`ordered`] | which batch of ordered messages is in which slot: Paxos with the step names of a transaction |
//! | [`replica`] | everything put together: delivery in one order, synchronisation, seats |
//!
//! Each machine can be built and run alone. [`message`] and [`epoch`] define the values that they share, [`disk`]
//! defines what a node stores, and [`rpc`] defines the calls between nodes. [`chain`] hashes the decided slots.

mod asking;
pub mod causal;
pub mod chain;
pub mod conflict;
mod delivery;
pub mod disk;
pub mod epoch;
#[cfg(feature = "testing")]
pub mod memory;
pub mod message;
pub mod ordered;
pub(crate) mod reconfiguration;
pub mod replica;
pub mod rpc;
mod send_queue;
mod sending;
pub mod transaction;
