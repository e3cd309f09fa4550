//! Anti-entropy: how the records of all nodes converge (eventual consistency).
//!
//! A record is the metadata of one blob. A write adds a version to the node's [`records`], and [`rumors`] (push gossip)
//! carry it to other nodes within moments. Every second, each node also compares a hash of its records with a random
//! peer. This detects whatever the rumors missed, and set [`reconciliation`] repairs the difference. A node that lacks
//! most records copies a [`snapshot`] first.
//!
//! There is no read repair, read quorum or hinted handoff. A read uses the node's own record, and a node that was down
//! catches up through anti-entropy.

pub(crate) mod catch_up;
pub(crate) mod merge;
pub mod reconciliation;
pub mod records;
pub mod rumors;
pub mod snapshot;
pub(crate) mod visibility;
pub(crate) mod write;
