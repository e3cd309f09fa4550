//! Measures how blobs are replicated: gossip, anti-entropy, transfers, repair and recovery.

pub(crate) mod block;
pub(crate) mod crowd;
pub(crate) mod cut;
pub(crate) mod differences;
pub(crate) mod idle;
pub(crate) mod lan;
pub(crate) mod newcomer;
pub(crate) mod placement;
pub(crate) mod quota;
pub(crate) mod restored;
pub(crate) mod spread;
pub(crate) mod start;
pub(crate) mod tombstones;
