//! Measures the message history: causal broadcast and Multi-Paxos, with and without failures.

pub(crate) mod alone;
pub(crate) mod assembly;
pub(crate) mod chronicle;
pub(crate) mod decisions;
pub(crate) mod histories;
pub(crate) mod latecomer;
pub(crate) mod minority;
pub(crate) mod speakers;
pub(crate) mod succession;
pub(crate) mod voices;
