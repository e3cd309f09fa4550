//! Compares the root key in a node's settings with that of its last start. A start without that key
//! ends all links that it has shared, so it must be on purpose.
//!
//! 1. A node that had a root key starts without one only with `--drop-root-key`.
//! 2. The AWS variables may be a client's, so they replace a root key only with that flag too.
//! 3. A key of Amazon's in these variables never becomes the root key. One that is already stays.

use std::path::Path;

use gossip_cdn_service::auth::LinkAliases;
use gossip_cdn_service::readiness::joining::JoinState;
use gossip_cdn_store::Store;

use crate::StartError;
use crate::config::{ConfiguredKey, NodeConfig};
use crate::restore::old_keys_folder;

/// Fails if the node of the folder `dir` had a root key, and its settings have none. Needs no
/// store, so that such a start changes nothing.
pub(super) fn check_present(config: &NodeConfig, dir: &Path) -> Result<(), StartError> {
    let mut keys = config.key.iter().chain(&config.amazon_key);
    let is_missing = !keys.any(|key| key.root.is_some());
    if is_missing
        && !config.drops_root_key
        && !Store::is_new(dir)
        && LinkAliases::had_root_key(dir)?
    {
        return Err(refusal("its settings have none"));
    }
    Ok(())
}

/// Decides whether a key in the AWS variables counts, and leaves the result in `config.key`.
pub(super) fn settle(
    config: &mut NodeConfig,
    dir: &Path,
    store: &Store,
    state: &JoinState,
) -> Result<(), StartError> {
    let is_in_use = |key: &ConfiguredKey| match &key.root {
        Some(root) => LinkAliases::had(dir, store.identity().node_credentials, root),
        None => Ok(false),
    };
    let mut is_meant_for_clients = false;
    if let Some(key) = config.amazon_key.take() {
        if !config.drops_root_key && is_in_use(&key)? {
            config.key = Some(key);
            return Ok(());
        }
        is_meant_for_clients = true;
        config.warnings.push(
            "ignoring AWS_ACCESS_KEY_ID, which is a key of Amazon's; to set a root key, use \
             GOSSIP_CDN_ROOT_KEY and GOSSIP_CDN_ROOT_SECRET"
                .to_owned(),
        );
    }

    if let Some(key) = &config.key {
        if is_in_use(key)? {
            if config.drops_root_key {
                return Err(StartError::Config(format!(
                    "--drop-root-key: the root key is still in {}; remove the key or the flag",
                    key.source
                )));
            }
            return Ok(());
        }
        // Without its old keys, a node cannot recognise its root key, and the links end anyway.
        let mut old_ids = state.old_ids().iter();
        let has_lost_keys = old_ids.any(|id| old_keys_folder(dir, *id).exists());
        is_meant_for_clients = key.is_in_aws_variables && !has_lost_keys;
    }
    if is_meant_for_clients && !config.drops_root_key && LinkAliases::had_root_key(dir)? {
        return Err(refusal("the AWS variables have another key"));
    }
    Ok(())
}

fn refusal(why: &str) -> StartError {
    StartError::Config(format!(
        "this node had a root key at its last start, but {why}; set GOSSIP_CDN_ROOT_KEY and \
         GOSSIP_CDN_ROOT_SECRET as before (and GOSSIP_CDN_SECRET, if it had that), or start once \
         with --drop-root-key, which ends the shared links of the old key for good"
    ))
}
