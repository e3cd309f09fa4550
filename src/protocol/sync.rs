//! Anti-entropy.

pub(crate) mod merge;
pub mod reconciliation;
pub mod records;
pub mod snapshot;
pub mod spread;
pub(crate) mod visibility;
pub(crate) mod write;
