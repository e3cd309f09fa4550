//! A deterministic simulator of Gossip CDN networks: many cores of `gossip-cdn-protocol`, one seed, every fault.
//!
//! ```text
//!   client --> Command --\                 /--> Call, Fetch, Join --> network, registry
//!   network --> Request --> Node (a core) -----> Persist -----------> disk
//!   disk --> Persisted --/                 \--> Reply --------------> client
//!                     \_________ every arrow passes the checker _________/
//! ```
//!
//! 1. Everything random comes from one generator, and loops run only over ordered collections. So the same seed gives
//!    the same bytes.
//! 2. Time is virtual. A simulated minute of a handful of nodes takes less than a second.
//! 3. The checker knows from outside what was written, and what each writer had before. It does not trust vector
//!    clocks.
//! 4. A seed proves nothing if its faults did not act or its clients did not write. It counts as a failure.
//!
//! Start at [`world`] to see how a network runs, at [`story`] for scenarios with transcripts, at [`report`] for the
//! swarm, and at [`hostile`] for hostile messages.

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
pub mod plant;
pub mod report;
pub mod story;
pub mod transcript;
pub mod world;

pub use client::{Wish, key};
pub use faults::Cpu;
pub use meter::Report;
pub use network::Latency;
pub use plant::Plant;
pub use report::{Outcome, simulate};
pub use world::{Model, Settings, World};
