//! Anti-entropy.

pub(crate) mod merge;
pub mod reconciliation;
pub mod records;
pub mod rumors;
pub mod snapshot;
pub(crate) mod visibility;
pub(crate) mod write;
