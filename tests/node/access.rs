//! Tests authentication and authorization: closed networks, tokens, owners and TLS.

mod acme;
mod admin_token;
mod bucket_rights;
pub(crate) mod closed;
mod key_pair;
mod owners;
mod public_invitation;
mod strangers;
pub(crate) mod tls;
pub(crate) mod tokens;
