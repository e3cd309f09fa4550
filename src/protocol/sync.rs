//! Anti-entropy.

pub mod reconciliation;
pub mod records;
pub mod snapshot;
pub mod spread;
pub(crate) mod visibility;
