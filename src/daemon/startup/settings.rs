//! Derives the settings of the service from a node's configuration and its store.

use std::path::Path;

use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_service::Settings;
use gossip_cdn_service::auth::LinkAliases;
use gossip_cdn_service::blobs::Limits;
use gossip_cdn_service::readiness::Gate;
use gossip_cdn_service::readiness::joining::JoinGate;
use gossip_cdn_store::{Identity, Store};

use crate::address::Advertised;
use crate::config::{LISTEN, NodeConfig};
use crate::enrolment::openness::Audience;
use crate::setup;

/// Returns the settings of the service, and creates the admin key's file in `dir` if it is missing.
/// The caller sets `link_aliases` and `joining` later, because they need the driver.
pub(super) fn for_service(
    config: &NodeConfig,
    dir: &Path,
    store: &Store,
    advertised: &Advertised,
    audience: Audience,
) -> Settings {
    let identity = store.identity();
    // A member of a closed network is locked: its clients need access keys.
    let is_locked = identity.node_credentials.is_some();
    // With a setup file, the node is not ready until it has applied that file.
    let unapplied = match config.setup {
        Some(_) => setup::closed_gate(),
        None => Gate::default(),
    };

    Settings {
        name: config.name.clone(),
        address: advertised.url.clone(),
        is_address_unknown: advertised.is_unknown,
        public_url: config.public_url.clone(),
        https_url: config.https_url(),
        cluster: config.cluster.clone(),
        limits: Limits {
            max_blob: config.max_blob,
            max_uploads: config.max_uploads,
        },
        admin_key: load_or_create_admin_key(config, dir, identity),
        link_aliases: LinkAliases::default(),
        joining: JoinGate::default(),
        max_requests: config.max_requests(is_locked),
        failed_logins: config.failed_logins,
        is_locked,
        peers: config.peers.clone(),
        has_configured_secret: config.secrets.is_some(),
        founds_if_empty: is_locked && config.founds_if_empty(),
        is_exposed: !is_locked && config.listens_beyond_loopback(),
        refuses_strangers: audience == Audience::Nearby,
        is_open_unasked: audience == Audience::EverybodyUnasked,
        ignore_acls: config.ignore_acls,
        public_blobs: config.public_blobs,
        root_key: config.key.as_ref().and_then(|key| key.root.clone()),
        buckets: config.buckets.clone(),
        plain_keys: config.plain_keys,
        unapplied,
        client_timeout: config.client_timeout,
        own_names: config.api_host_names(&advertised.url),
        demo_console: config.demo_console.clone(),
    }
}

/// Returns the admin key of a locked node, or `None` for an open node. A node whose disk is full
/// starts without an admin key too, because it can still serve reads.
fn load_or_create_admin_key(
    config: &NodeConfig,
    dir: &Path,
    identity: Identity,
) -> Option<AdminKey> {
    let public_key = identity.credentials()?.key.public();
    let node = NodeId::from_public_key(&public_key.0);
    match AdminKey::load_or_create(dir, node, &config.folder_keys()) {
        Ok((key, is_new)) => {
            if let Err(error) = key.publish() {
                tracing::warn!(
                    "commands on this machine will not find the admin key: {error}; set \
                     RUNTIME_DIRECTORY to a private folder in memory"
                );
            } else if is_new {
                tracing::info!(
                    file = %key.file.display(),
                    "wrote the admin key; the command line on this machine finds it automatically"
                );
            }
            Some(key)
        }
        Err(error) => {
            tracing::warn!(
                "cannot write the admin key: {error}; fix the disk and restart the node"
            );
            None
        }
    }
}

/// Logs which configured access key locks the node (makes it require keys from clients), the
/// warnings about its configuration, and whether other machines can use it without a key.
pub(super) fn log_who_has_access(config: &NodeConfig, settings: &Settings) {
    match &config.key {
        Some(key) if key.root.is_some() => tracing::info!(
            id = key.id,
            "the node is locked; its root key is in {}",
            key.source
        ),
        Some(key) => tracing::warn!(
            id = key.id,
            "the key in {} is an issued key: it locks the node, but is not a root key",
            key.source
        ),
        None => {}
    }
    if settings.has_well_known_root_key() {
        tracing::warn!(
            "the root key's secret is minioadmin, which everybody knows: anybody who can reach \
             this node can read, write and delete everything; choose another secret"
        );
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    for suspect in &config.suspect_settings {
        tracing::warn!("ignoring {suspect}; see `gossip-cdn node --help`");
    }
    if settings.is_open_unasked {
        tracing::warn!(
            "this node is open to public addresses, as under release 0.1.0; restart it with \
             --open=local to refuse them, or with --open to keep serving them"
        );
    }
    if settings.is_exposed {
        tracing::warn!(
            address = %config.listen.unwrap_or(LISTEN),
            "this node is open: anybody who can reach it can read, write and delete \
             everything; see \"Root key\" in `gossip-cdn node --help`"
        );
    }
}
