//! A node of Gossip CDN: a peer-to-peer blob network. Upload to any node, download from every node.
//!
//! # A map of the code
//!
//! | module | contents |
//! |---|---|
//! | `gossip_cdn_protocol` (`src/protocol`) | the protocol core: a value without sockets, files, clock and threads |
//! | [`app`] | wiring and lifetime: starts the threads of a node, and stops them |
//! | [`cli`] | the command line |
//! | [`config`] | flags, environment, file; the only reader of the environment |
//! | [`driver`] | runs the core: passes inputs to it and performs its outputs |
//! | [`peers`] | calls to other nodes, transfers of payloads, heartbeats on the local network |
//! | `gossip_cdn_store` (`src/store`) | the database, the payload files, the one writer; the scrub, which checks all payloads periodically |
//! | [`blobs`] | the blob operations that every API shares: put, delete, restore, open |
//! | [`buckets`] | the bucket operations that every API shares |
//! | [`http`] | the API for browsers and clients |
//! | [`s3`] | the API for S3 clients |
//! | [`gossip`] | the API for other nodes |
//! | `vault` | an S3 bucket behind the disk (`--payloads`), with the feature `object-store` |
//! | [`acme`] | gets and renews the certificate for clients |
//! | `src/web` | the page's modules, style and picture, embedded in node and bootstrap node |
//! | `gossip_cdn_server` (`src/server`) | what node and bootstrap node share |
//!
//! Where is the rule for ...?
//!
//! | question | file |
//! |---|---|
//! | which of two writes wins | `protocol/record.rs` |
//! | which of two conditional writes succeeds | `protocol/conditional.rs` |
//! | when a write can be read at every node | `protocol/node/showing.rs` |
//! | when a node counts as dead | `protocol/membership.rs` |
//! | which HTTP status a fault gets | `http/errors.rs`; for other nodes `gossip/errors.rs` |
//! | what a 304 or a 412 means | `http/conditional.rs`; for S3 `s3/conditions.rs` |
//! | when a write is durable, and acknowledged | `store/writer/committer.rs`, `protocol/node.rs`; bytes of large payloads `store/upload.rs` |
//! | how long the bytes of an old version are kept | `store/writer/commit.rs` |
//! | what a client may do | `http/auth.rs`; tokens and shared links `protocol/grant.rs` |
//! | who may read a bucket, and where its scripts run | `http/auth/objects.rs`, `http/stage.rs` |
//! | who may call `/gossip/` | `gossip.rs` |
//! | what a stranger can make a node remember | `protocol/membership/acquaintance.rs`, `protocol/history/replica/hearing.rs` |
//! | the GUID of a key, and valid names | `protocol/object.rs` |
//! | which door a request takes | `app/doors.rs` |
//! | which requests are for S3, and their key pairs | `s3/screening.rs`, `http/auth/signer.rs` |
//! | what an upload does | `blobs/put.rs` |
//! | how two nodes find their differences | `protocol/reconciliation.rs` |
//! | how a new node gets all records | `protocol/snapshot.rs` |
//! | who belongs to a closed network, and whose word counts there | `protocol/admission.rs`, `protocol/membership/trust.rs` |
//! | which owner may write a blob | `protocol/node/owning.rs` |
//! | which nodes keep a payload, and when one may let go of it | `protocol/placement.rs`, `protocol/node/letting_go.rs` |
//! | how fast a repair goes | between blobs `protocol/node/reviewing.rs`; inside one `peers/throttle.rs` |
//! | whether a blob that is not here is fetched or passed on | `http/download.rs`, `blobs/open.rs` |
//! | what is cached, and what is evicted | `store/space.rs`, `store/writer/commit/eviction.rs` |
//! | how much a guest may publish | `protocol/node/contributing.rs` |
//! | the order of messages | `protocol/history.rs` |
//! | which nodes vote on messages | `protocol/history/seats.rs` |
//! | a full disk, a damaged payload | `store/reserve.rs`, `store/payloads.rs` |
//!
//! Dependencies go one way: `cli` → `app` → `s3`, `http`, `gossip`; `s3` → `http` → `gossip`, `buckets`; `buckets` →
//! `blobs`; all of these → `driver`, `peers`, `store`; `driver` → the core, `peers`, `store`; `peers` → `store`.
//! Control goes through the core; payload bytes do not. The proposals say why.

pub mod acme;
pub mod app;
pub mod cli;
pub mod config;
pub mod http;
pub mod s3;
#[cfg(feature = "object-store")]
pub mod vault;
