//! Tests that drive a whole node.

mod compatibility;
mod duplicates;
mod heartbeats;
mod uploads;
