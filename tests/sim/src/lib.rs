//! A deterministic simulator for Gossip CDN networks. It runs many `gossip-cdn-protocol` cores in
//! one process and injects faults chosen by a random seed.
//!
//! ```text
//!   client --> Command --\                 /--> Call, Fetch, Join --> network, registry
//!   network --> Request --> Node (a core) -----> Persist -----------> disk
//!   disk --> Persisted --/                 \--> Reply --------------> client
//!                     \_________ every arrow passes the checker _________/
//! ```
//!
//! 1. All randomness comes from one generator, and only ordered collections are iterated. The same
//!    seed therefore always produces the same output.
//! 2. Time is virtual. Simulating a few nodes for a minute takes less than a second.
//! 3. The checker tracks writes and their causal order itself, and does not trust the nodes' vector
//!    clocks.
//! 4. A run in which too few faults or writes occurred proves nothing, so it counts as a failure.
//!
//! See [`world`] for how a network runs, [`story`] for scenarios with transcripts, [`report`] for
//! running many seeds, [`traps`] for scenarios that catch rare bugs, [`hostile`] for fuzzing, and
//! [`models`] for the rules that run outside the core.

mod checker;
mod chronicle;
mod client;
mod disk;
mod network;
mod quorum;
mod watch;
mod wire;

pub mod base;
pub mod broadcasts;
pub mod faults;
pub mod figures;
pub mod hostile;
pub mod meter;
pub mod models;
pub mod plant;
pub mod report;
pub mod story;
pub mod transcript;
pub mod traps;
pub mod world;

pub use client::{Bucket, ClientRequest, KEYS, STRONG, key};
pub use faults::Cpu;
pub use meter::Report;
pub use network::Latency;
pub use plant::Plant;
pub use report::{Outcome, simulate};
pub use world::{Model, Scenario, Settings, World};
