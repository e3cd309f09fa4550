//! A client for Gossip CDN: verified uploads and downloads, lists, events, messages and releases of
//! sites. Start with [`Client`].
//!
//! The futures are not `Send`. Run them in an actix system, or in a `LocalSet` of Tokio.
//!
//! ```no_run
//! use gossip_cdn_client::{Client, Content, Error};
//!
//! # async fn example() -> Result<(), Error> {
//! let client = Client::new("http://127.0.0.1:7701".parse()?);
//! let blob = client.put(Content::file("photo.jpg")).await?;
//! client.get(blob.id, "copy.jpg", &[]).await?;
//! client.delete(blob.id).await?;
//! # Ok(())
//! # }
//! ```

// The hidden modules are public only for the command line, and may change in any release.
#[doc(hidden)]
pub mod address;
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod connector;
#[doc(hidden)]
pub mod consequences;
mod error;
#[doc(hidden)]
pub mod events;
#[doc(hidden)]
pub mod get;
mod list;
mod messages;
pub mod publish;
#[doc(hidden)]
pub mod put;
pub mod setup;

pub use gossip_cdn_model::{BlobId, ContentHash};

pub use self::error::Error;
pub use self::list::{Blob, Object, Page};
pub use self::messages::{Message, Order};
#[doc(inline)]
pub use self::{address::NodeUrl, client::Client, events::Change, put::Content};
