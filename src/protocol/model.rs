//! The data model: plain values and the pure rules about them. Nothing here calls a peer or reads the store.
//!
//! | subject | modules |
//! |---|---|
//! | ids and time | [`ids`], [`calls`], [`time`], [`stamp`], [`vector_clock`], [`horizon`] |
//! | blobs | [`version`], [`record`], [`object`], [`condition`] |
//! | comparing sets of records | [`item`], [`sketch`], [`summary`] |
//! | members and rights | [`member`], [`owner`], [`signing`], [`admission`], [`grant`] |
//! | placement | [`layout`], [`rendezvous`], [`keeping`] |
//! | the HTTP cache | [`purge`] |

pub mod admission;
pub mod calls;
pub mod condition;
pub mod error;
pub mod grant;
pub mod horizon;
pub mod ids;
pub mod item;
pub mod keeping;
pub mod layout;
pub mod member;
pub mod object;
pub mod owner;
pub mod purge;
pub mod record;
pub mod rendezvous;
pub(crate) mod schedule;
pub mod signing;
pub mod sketch;
pub mod stamp;
pub mod summary;
pub mod time;
pub mod vector_clock;
pub mod version;
