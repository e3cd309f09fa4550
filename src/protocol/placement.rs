//! Placement: which nodes keep a payload.
//!
//! Records are on every node; the bytes of a payload are on its **keepers**. These are the first nodes by weighted
//! rendezvous hashing (Schindelhauer, Schomaker: "Weighted Distributed Hash Tables", SPAA 2005).
//!
//! 1. Nodes with the same [`layout`] find the same keepers. Nodes that differ may move too much, but lose nothing: only
//!    the rule in `node/letting_go.rs` ends a kept copy.
//! 2. The first keeper belongs to the founder. Further ones come from other zones and other guests, while there are any.
//! 3. A node without room for a payload is its keeper only if it keeps it already.

pub(crate) mod agenda;
pub mod parts;
pub mod receipts;
pub mod transfer;

// The former paths, which other crates still use.
pub use crate::model::keeping;
pub use crate::model::layout;
pub use crate::model::layout::NoPlace;
pub use crate::model::rendezvous::Site;
pub use crate::model::rendezvous::suffice;
// End of the former paths.
