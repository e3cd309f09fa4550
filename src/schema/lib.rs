//! Types and formats shared by the HTTP APIs and their clients: JSON bodies, URL paths, byte sizes
//! and times.
//!
//! This crate does no I/O and depends on no HTTP framework, so a client can use it without building
//! a node.
//!
//! The command line reads the responses with these types. A field that a later release adds needs a
//! default, so that a newer command can still read an older node.

pub mod access;
pub mod backup;
pub mod blobs;
pub mod buckets;
pub mod cache;
pub mod events;
pub mod headers;
pub mod health;
pub mod keys;
pub mod links;
pub mod map;
pub mod members;
pub mod messages;
pub mod placement;
pub mod plural;
pub mod preconditions;
pub mod range;
pub mod secrets;
pub mod setup;
pub mod site;
pub mod status;
pub mod time;
pub mod trash;

pub use gossip_cdn_model::blocks::size;
