//! Tests the protocol in the simulator, and tests that the simulator itself detects bugs.
//!
//! A scenario that takes more than a few seconds without optimisation is a test only with the
//! feature `long`. `tests/sim/run` turns that on, and optimises the build.

#![cfg_attr(
    not(feature = "long"),
    expect(dead_code, reason = "the long scenarios are compiled, but not run")
)]

mod base;
mod broadcasts;
mod clocks;
mod closed;
mod conditional;
mod copies;
mod figures;
mod folders;
mod grants;
mod history;
mod hostile;
mod leader;
mod meter;
mod models;
mod owners;
mod placement;
mod relays;
mod scenarios;
mod second_copy;
mod strong;
mod swarm;
mod tombstones;
mod uploads;
