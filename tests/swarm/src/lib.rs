//! The swarm of whole nodes: runs real nodes in virtual time, with many features and faults at
//! once, and judges what their clients see.
//!
//! Each seed draws a [`Plan`]: the shape of a network, and a random subset of the table in
//! `features.rs`. Leaving features out matters as much as putting them in, because one feature
//! often hides the bugs of another (Groce et al., "Swarm Testing", 2012). [`run()`] then sets the
//! features up, lets them all work at the same time, ends the faults, and makes the final checks.
//!
//! | Module | Subject |
//! |---|---|
//! | `features` | The trait and the table. `clients`, `operators` and `faults` have a file for each row. |
//! | `actor` | What a feature can do: draw numbers, wait, send requests, run commands, and judge answers. |
//! | `model` | Which answers are allowed. It shares no code with the node. |
//! | `objects` | The buckets and keys that all features share. |
//! | `network`, `bootstrap`, `maintenance` | The nodes, and when it is safe to destroy some of their data. |
//! | `history`, `coverage` | What has happened in one seed, and which features have met in many. |
//!
//! The same seed gives the same history. So all randomness comes from the seed, and nothing depends
//! on the order of a hash map or of a folder's entries.

mod actor;
mod body;
mod bootstrap;
mod clients;
mod coverage;
mod exclusive;
mod faults;
mod features;
mod folder;
mod history;
mod maintenance;
mod model;
mod network;
mod objects;
mod operators;
mod plan;
mod request;
mod run;
mod swarm;

pub use self::coverage::Coverage;
pub use self::features::feature_names;
pub use self::history::History;
pub use self::plan::Plan;
pub use self::run::run;
