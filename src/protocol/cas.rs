//! Conditional writes.

pub mod write;
