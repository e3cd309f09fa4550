//! Tests sites with releases, as publishers and visitors see them.

mod access;
mod api_hosts;
mod buckets;
mod checks;
mod commands;
mod compression;
mod dns;
pub(crate) mod folder;
mod forward_auth;
mod http2;
mod names;
mod private_files;
mod proxies;
mod releases;
mod removal;
mod rules;
mod signatures;
