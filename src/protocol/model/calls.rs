//! Correlation ids, which match an asynchronous result to its request, and the type that names the target of a call.

use crate::model::ids::NodeId;

/// A client's call, numbered by the shell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientCall(pub u64);

/// A peer's request waiting for its answer, numbered by the shell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerCall(pub u64);

/// A call to another node, numbered by the core.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnCall(pub u64);

/// A persist. The core numbers persists in the order in which they must become durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PersistId(pub u64);

/// A transfer of payloads from one holder, numbered by the core.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransferId(pub u64);

/// The node to call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The node expected there; `None` if an operator gave only the address.
    pub id: Option<NodeId>,
    /// The id made from the key that it must show: see [`super::member::Member::key_id`].
    pub key: Option<NodeId>,
    /// Base URL.
    pub address: String,
}

impl Target {
    /// The node with that id and its first key, or any node, at that address.
    pub fn new(id: Option<NodeId>, address: String) -> Self {
        Self { id, key: id, address }
    }
}

/// The counter from which a core numbers its calls and persists.
#[derive(Debug, Default)]
pub(crate) struct Sequence(u64);

impl Sequence {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}
