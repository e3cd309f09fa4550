//! Tests networks of several nodes: membership, gossip, transfers, placement and consensus.

mod dns_outages;
pub(crate) mod fake_peer;
mod faults;
mod forget;
mod gossip;
pub(crate) mod health;
mod hot_keys;
mod identity;
mod joining;
mod lan;
mod locks;
mod messages;
mod network;
mod overload;
mod placement;
mod pushes;
mod readiness;
mod recovery;
mod second_copy;
mod separation;
mod shutdown;
mod strong;
pub(crate) mod transfers;
