//! Decides which answers clients may get, by the promises of `docs/guarantees.md`.
//!
//! Everything that clients can change is a [`Register`]: the content of a key, whether a bucket is
//! public, whether a link works, the live release of a site. A read must show a write that can
//! still be the latest. For a read that needs no majority, the [`Timeline`] of outages says which
//! writes its node must have heard of.
//!
//! The model is sound, but not complete: it refuses only what no order of the writes explains, and
//! it does not search all orders.

mod register;
mod timeline;

use std::time::Duration;

pub(crate) use self::register::{Freshness, Register, Write};
pub(crate) use self::timeline::{Outage, SETTLED, SOON, Timeline};

/// Identifies a node for as long as it keeps its data folder.
pub(crate) type NodeId = usize;

/// The virtual time since the run began.
pub(crate) type Time = Duration;

/// Where and when a request was made.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span {
    pub(crate) node: NodeId,
    pub(crate) began: Time,
    pub(crate) ended: Time,
}

/// What the answer to a write says about its effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It has taken effect.
    Done,
    /// It has changed nothing, and never will.
    Refused,
    /// It may have taken effect, or may do so at any later time.
    Unknown,
}
