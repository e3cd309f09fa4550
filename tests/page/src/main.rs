//! Tests the node's web page in a real browser (Chromium, through WebDriver) against real nodes.
//!
//! The tests need a browser, which `tests/run outside` installs. A test's name states the behaviour
//! that it checks. Tests poll for a condition instead of sleeping for a fixed time.
//!
//! The two tests in [`scale`] also measure performance. To see their results, run
//! `cargo build --workspace` and then `cargo test -p gossip-cdn-page scale -- --nocapture
//! --test-threads 1 2>/dev/null`.

#![expect(
    unreachable_pub,
    reason = "the browser is a room of its own; what it offers is public there"
)]
#![expect(clippy::disallowed_methods, reason = "waiting needs a clock")]

mod access;
mod admin;
mod blobs;
mod browser;
mod buckets;
mod clarity;
mod conflicts;
mod consequences;
mod demo;
mod folders;
mod gallery;
mod hostile;
mod keys;
mod messages;
mod network;
mod scale;
mod settings;
mod sites;
mod trash;
mod uploads;
