//! The protocol core of Gossip CDN, as a plain value.
//!
//! A [`Node`] is one member of the network without its sockets, files, clock and threads. Every event goes in through
//! [`Node::handle`] as an [`Input`]; everything that the node wants done comes out as an [`Output`]. The shell (the
//! `gossip-cdn` binary, or the simulator) performs the outputs and reports back. The same seed and the same inputs give
//! the same outputs, byte for byte.
//!
//! ```text
//!             Input                                     Output
//!   client command ----\                          /---> Reply      to the client
//!   peer's request -----\      +------------+    /----> Answer     to the peer
//!   peer's answer ------->---->|    Node    |---+-----> Call       another node
//!   persisted ----------/      +------------+    \----> Persist    records, members, incarnation
//!   fetched -----------/             |            \---> Fetch      payloads from a holder
//!   tick --------------             reads          \--> Event      for logs and metrics
//!                                    v
//!                              trait Store (redb, or the simulator's map)
//! ```
//!
//! # The contract
//!
//! 1. After `handle`, ask [`Node::deadline`] and send [`Input::Tick`] at that time at the latest. An earlier tick does
//!    no harm.
//! 2. The shell makes a [`Persist`] durable as a whole or not at all, in the order given, and reports it with
//!    [`Input::Persisted`]. Until then nothing that this node made and that depends on it leaves the core: no reply, no
//!    version, no incarnation. Only an ordered message leaves earlier, under a name that no other message ever gets.
//! 3. If a persist fails, the core ends ([`Output::Stop`]) and the shell builds a new one from the store.
//! 4. If another node uses the core's identity, the core ends ([`Output::IdentityTaken`]) and the shell builds a new
//!    one with a new key.
//! 5. Payload bytes never pass through the core: it only says which hash to fetch from which node.
//!
//! # The modules
//!
//! | values | state machines | interfaces |
//! |---|---|---|
//! | [`ids`], [`stamp`], [`vector_clock`], [`version`], [`record`], [`item`], [`sketch`], [`summary`], [`member`], [`owner`], [`object`], [`signing`], [`admission`], [`grant`], [`horizon`], [`conditional`], [`placement`] | [`records`], [`membership`], [`rumor_queues`], [`reconciliation`], [`snapshot`], [`transfer`], [`acks`], [`lan`], [`identity`], [`history`] | [`node`], [`io`], [`wire`], [`store`], [`memory`], [`time`] |

pub mod cas;
pub mod history;
pub mod io;
pub mod membership;
pub mod model;
pub mod node;
pub mod placement;
pub mod planted;
pub mod store;
pub mod sync;
pub mod wire;

pub use io::{Command, Event, Input, Output, Persist, Reply};
pub use model::error::StoreError;
pub use model::ids::{BlobId, ContentHash, NodeId, PublicKey, Sha256Digest};
pub use model::member::{Member, MemberState};
pub use model::record::Record;
pub use model::stamp::Stamp;
pub use model::time::{Instant, Now, WallTime};
pub use model::vector_clock::VectorClock;
pub use model::version::{Content, Payload, Version, VersionId};
pub use node::{Config, Identity, Node};
pub use store::Store;
