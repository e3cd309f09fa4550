//! The routes of blobs: upload, download, delete, and the lists of blobs, versions and holders.

pub(crate) mod delete;
pub(crate) mod download;
pub(crate) mod headers;
pub(crate) mod holders;
pub(crate) mod list;
pub(crate) mod upload;
pub(crate) mod versions;
