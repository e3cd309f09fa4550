//! Runs the protocol core, and connects it to the store and to other nodes.
//!
//! | module | contents |
//! |---|---|
//! | [`driver`] | the event loop: passes inputs to the core and performs its outputs |
//! | [`peers`] | outgoing calls to other nodes, block transfers, heartbeats on the local network |
//! | [`gossip`] | incoming calls from other nodes: the routes under `/gossip/` |
//! | [`owner_calls`] | the table of the calls between the nodes of one owner: cache, purges, certificates |
//! | [`relays`] | connections to nodes behind NAT, through other members |
//! | [`greeting`] | what a node asks the peers in its configuration: whether they have a network, and which |
//! | [`uplink`] | the switch with which the demo cuts a node off |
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
