//! What clients do.

pub(crate) mod blobs;
pub(crate) mod cache;
pub(crate) mod copies;
pub(crate) mod encryption;
pub(crate) mod events;
pub(crate) mod eventual;
pub(crate) mod guards;
pub(crate) mod keys;
pub(crate) mod lifecycle;
pub(crate) mod links;
pub(crate) mod locks;
pub(crate) mod many_files;
pub(crate) mod messages;
pub(crate) mod multipart;
pub(crate) mod policies;
pub(crate) mod public;
pub(crate) mod retries;
pub(crate) mod sites;
pub(crate) mod strong;
pub(crate) mod trash;
pub(crate) mod versions;
pub(crate) mod web_server;
