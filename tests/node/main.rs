//! Black-box tests of the real binaries: each starts what it needs on free ports, with folders of its own.
//!
//! Tests read as claims. They wait for what becomes true eventually, and never sleep for it.

#![expect(unreachable_pub, reason = "the middleman and the fake peer are rooms of their own; what they offer is public there")]
#![expect(clippy::unwrap_used, reason = "in a test a panic is the answer")]
#![expect(clippy::disallowed_methods, reason = "a test measures time and makes threads of its own")]

mod access;
mod api;
mod commands;
mod replication;
mod storage;
