//! The protocol core of Gossip CDN: a deterministic, sans-io state machine.
//!
//! A [`Node`] is one member of the network, without sockets, files, clock or threads. Every event
//! enters through [`Node::handle`] as an [`Input`], and every action that the node wants performed
//! comes out as an [`Output`]. The runtime (the `gossip-cdn` binary or the simulator) performs the
//! outputs and reports the results. The same seed and the same inputs produce the same outputs,
//! byte for byte.
//!
//! ```text
//!             Input                                     Output
//!   client command ----\                          /---> Reply      to the client
//!   peer's request -----\      +------------+    /----> Answer     to the peer
//!   peer's answer ------->---->|    Node    |---+-----> Call       another node
//!   persisted ----------/      +------------+    \----> Persist    records, members, incarnation
//!   fetched -----------/             |            \---> Fetch      blocks from a holder
//!   tick --------------             reads          \--> Event      for logs and metrics
//!                                    v
//!                              trait Store (redb, or the simulator's map)
//! ```
//!
//! # The contract
//!
//! 1. After `handle`, call [`Node::deadline`] and send [`Input::Tick`] no later than that time. An
//!    earlier tick is harmless.
//! 2. The runtime writes each [`Persist`] (a set of changes to the store) atomically, in the order
//!    given, and reports its completion with [`Input::Persisted`]. Until then, the core holds back
//!    every reply, new version and new incarnation number that depends on the write. Only a
//!    client's message for the consensus log may be sent earlier. This is safe because its id is
//!    never reused.
//! 3. If such a write fails, the core stops ([`Output::Stop`]) and the runtime builds a new core
//!    from the store.
//! 4. If another node uses this node's key, the core stops ([`Output::IdentityTaken`]) and the
//!    runtime builds a new core with a new key.
//! 5. Blocks (the contents of files) never pass through the core. The core only says which
//!    block to fetch from which node.
//!
//! # The layers
//!
//! Each layer imports only from the layers below it.
//!
//! - [`node`]: dispatches inputs and connects the state machines.
//! - [`writes`]: strong consistency, with ordered writes, their pins, and read barriers.
//! - [`placement`]: replication of blocks, with transfers, acks, repair, handoff and quotas.
//! - [`sync`]: anti-entropy for records, with rumors, set reconciliation, snapshots, catch-up and
//!   read-after-write.
//! - [`membership`]: the SWIM failure detector with Lifeguard, LAN heartbeats, duplicate keys, and
//!   the network's time.
//! - [`io`], [`wire`], [`store`]: the contract with the runtime and with other nodes.
//! - [`log`]: the replicated log, with causal broadcast and Multi-Paxos.
//! - [`calls`], `schedule`: the ids that match results to requests, and a queue of deadlines.
//! - [`model`]: a crate of its own with plain values, such as ids, clocks, versions, records,
//!   members, access keys and the layout.

mod batches;
pub mod calls;
pub mod io;
pub mod log;
pub mod membership;
pub mod node;
pub mod placement;
mod schedule;
pub mod store;
pub mod sync;
pub mod wire;
pub mod writes;

pub use gossip_cdn_model as model;
pub use io::{Command, Event, Input, Output, Persist, Reply};
pub use model::{
    BlobId, Block, Content, ContentHash, Instant, Member, MemberState, NetworkId, NetworkTime,
    NodeId, Now, Payload, PublicKey, Reachability, Record, Sha256Digest, Stamp, StoreError,
    VectorClock, Version, VersionId, WallTime, planted,
};
pub use node::{Config, Identity, Node};
pub use store::Store;
