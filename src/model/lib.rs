//! The data model of Gossip CDN: plain values and the pure rules about them. Nothing here calls a
//! peer, reads the store or looks at a clock. Nodes and their clients both use this crate.
//!
//! | subject | modules |
//! |---|---|
//! | ids and time | [`ids`], [`time`], [`stamp`], [`horizon`] |
//! | blobs | [`version`], [`record`], [`object`], [`bucket`], [`condition`] |
//! | large files | [`blocks`], with [`blocks::upload`] |
//! | comparing sets of records | [`item`], with [`item::sketch`]; [`summary`] |
//! | members and rights | [`member`], [`owner`], [`signing`], [`admission`], [`grant`] |
//! | encrypted files and secrets | [`encryption`] |
//! | placement | [`layout`], with [`layout::rendezvous`] and [`layout::retention`] |
//! | deleted files | [`trash`] |
//! | the HTTP cache | [`owner::purge`] |
//! | webhooks and their queues | [`owner::system`] |
//! | for tests | [`fixture`], [`planted`] |

pub mod admission;
pub mod blocks;
pub mod bucket;
pub mod condition;
pub mod encryption;
pub mod error;
pub mod fixture;
pub mod grant;
pub mod horizon;
pub mod ids;
pub mod item;
pub mod layout;
pub mod member;
pub mod object;
pub mod owner;
pub mod planted;
pub mod record;
pub mod signing;
pub mod stamp;
pub mod summary;
pub mod time;
pub mod trash;
pub mod version;

pub use blocks::Block;
pub use error::StoreError;
pub use ids::{BlobId, ContentHash, NetworkId, NodeId, PublicKey, Sha256Digest};
pub use member::{Member, MemberState, Reachability};
pub use record::Record;
pub use stamp::Stamp;
pub use time::{Instant, NetworkTime, Now, WallTime};
pub use version::vector_clock::VectorClock;
pub use version::{Content, Payload, Version, VersionId};

/// Returns whether a field has its default value, and so is left out of [`record::json`].
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
