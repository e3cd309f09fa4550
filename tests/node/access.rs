//! Tests authentication and authorization: closed networks, access keys, owners and TLS.

mod admin_key;
mod bucket_rights;
pub(crate) mod closed;
mod encryption;
pub(crate) mod keys;
pub(crate) mod locking;
mod logins;
mod matrix;
mod owner_calls;
mod owners;
pub(crate) mod peers;
mod plain_keys;
pub(crate) mod pools;
mod public;
mod quotas;
mod rejoining;
mod relays;
mod root_key;
pub(crate) mod sessions;
pub(crate) mod shared_links;
mod stored_links;
mod strangers;
pub(crate) mod theft;
pub(crate) mod tls;
