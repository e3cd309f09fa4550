//! Black-box tests of the real binaries: each starts what it needs on free ports, with folders of its own.
//!
//! Tests read as claims. They wait for what becomes true eventually, and never sleep for it.

#![expect(unreachable_pub, reason = "the middleman and the fake peer are rooms of their own; what they offer is public there")]
#![expect(clippy::unwrap_used, reason = "in a test a panic is the answer")]
#![expect(clippy::disallowed_methods, reason = "a test measures time and makes threads of its own")]

mod acme;
mod admin_token;
mod bad_input;
mod bucket_rights;
mod cli;
mod cli_buckets;
mod cli_messages;
mod closed;
mod conditional;
mod curl;
mod damage;
mod demo;
mod disk_faults;
mod disposition;
mod download;
mod durability;
mod events;
mod expected;
mod fake_peer;
mod faults;
mod forget;
mod gossip;
mod identity;
mod key_pair;
mod keys;
mod lan;
mod links;
mod lists;
mod locks;
mod messages;
mod middleman;
mod network;
mod openapi;
mod owners;
mod page;
mod placement;
mod public_invitation;
mod ranges;
mod readers;
#[cfg(feature = "object-store")]
mod remote_tier;
mod replace;
mod second_copy;
mod service;
mod sites;
mod strangers;
mod tls;
mod tokens;
mod transfers;
mod upload_answers;
mod upload_names;
mod uploads;
mod writers;
