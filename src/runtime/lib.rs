//! Runs the protocol core, and connects it to the store and to other nodes.
//!
//! - [`driver`]: the event loop, which passes inputs to the core and performs its outputs.
//! - [`peers`]: outgoing calls to other nodes, block transfers, heartbeats on the local network.
//! - [`gossip`]: incoming calls from other nodes, which are the routes under `/gossip/`.
//! - [`owner_calls`]: the calls between the nodes of one owner, such as those of the HTTP cache.
//! - [`relays`]: connections to nodes behind NAT, through other members.
//! - [`greeting`]: how a node asks the peers in its configuration which network they have.
//! - [`uplink`]: the switch with which the demo cuts a node off.
//!
//! Control messages go through the core. Block bytes go directly between the network and the
//! store.

pub mod driver;
pub mod gossip;
pub mod greeting;
pub mod owner_calls;
pub mod peers;
pub mod relays;
pub mod uplink;
