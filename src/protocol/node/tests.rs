//! Tests that drive a whole node.

mod duplicates;
mod heartbeats;
