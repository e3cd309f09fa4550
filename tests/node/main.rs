//! Black-box tests that run the real binaries. Each test starts its own processes, with free ports
//! and temporary folders.
//!
//! A test's name states the behaviour that it checks. Tests poll for a condition instead of
//! sleeping for a fixed time.

#![expect(
    unreachable_pub,
    reason = "the middleman and the fake peer are rooms of their own; what they offer is public \
              there"
)]
#![expect(clippy::unwrap_used, reason = "in a test a panic is the answer")]
#![expect(
    clippy::disallowed_methods,
    reason = "a test measures time and makes threads of its own"
)]

mod access;
mod api;
mod cache;
mod commands;
mod monitoring;
#[cfg(feature = "outside-tests")]
mod outside;
mod replication;
mod sites;
mod storage;
