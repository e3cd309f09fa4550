//! Tests HTTP conformance by comparing a node with other servers and by running common clients
//! against it.
//!
//! [`differences`] compares the responses of a node, nginx and Apache httpd. [`resuming`] resumes
//! interrupted downloads with curl, wget and aria2. [`proxied`] runs a node behind nginx.

#![expect(
    clippy::disallowed_methods,
    reason = "other servers and clients are processes, and waiting needs a clock"
)]

mod asked;
mod differences;
mod model;
mod peers;
mod proxied;
mod resuming;
mod seen;
