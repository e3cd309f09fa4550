//! Tests of a whole node.

mod duplicates;
mod heartbeats;
