//! Anti-entropy: how the records of all nodes converge (eventual consistency).
//!
//! A write creates a version in the node's [`records`], and [`rumors`] push it to other nodes within moments. Periodic
//! exchanges detect whatever the rumors missed, and set [`reconciliation`] repairs it. A node that lacks most records
//! copies a [`snapshot`] first.

pub(crate) mod merge;
pub mod reconciliation;
pub mod records;
pub mod rumors;
pub mod snapshot;
pub(crate) mod visibility;
pub(crate) mod write;
