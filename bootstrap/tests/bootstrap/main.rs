//! Black-box tests that run the bootstrap node's binary.

#![expect(
    clippy::unwrap_used,
    reason = "clippy knows test functions as tests, and not what they share"
)]

mod failures;
mod network;
mod process;
mod service;
