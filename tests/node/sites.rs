//! Tests sites with releases, as publishers and visitors see them.

mod compression;
pub(crate) mod folder;
mod http2;
mod names;
mod releases;
mod rules;
