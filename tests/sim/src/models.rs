//! Small simulations of the rules that run outside the core: each has its own machines, messages
//! and invariant.

pub mod foundings;
pub mod pieces;
pub mod purges;
pub mod releases;
