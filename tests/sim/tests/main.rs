//! Tests the protocol in the simulator, and tests that the simulator itself detects bugs.

mod base;
mod broadcasts;
mod closed;
mod conditional;
mod coordinator;
mod figures;
mod folders;
mod grants;
mod history;
mod hostile;
mod meter;
mod owners;
mod placement;
mod purges;
mod relays;
mod releases;
mod scenarios;
mod second_copy;
mod strong;
mod swarm;
