//! Connects the node's local store to the external object store (the remote tier) that `--payloads` specifies.

#[cfg(feature = "object-store")]
mod client;

use actix_rt::ArbiterHandle;
use gossip_cdn_store::Store;

use super::StartError;
use crate::config::RemoteTierConfig;

/// Attaches the remote tier, and runs its calls and its offloader on that arbiter.
#[cfg_attr(not(feature = "object-store"), expect(unused_variables, reason = "this build refuses --payloads"))]
pub(super) async fn attach(config: Option<&RemoteTierConfig>, store: &Store, arbiter: &ArbiterHandle) -> Result<(), StartError> {
    #[cfg(feature = "object-store")]
    if let Some(config) = config {
        use gossip_cdn_store::RemoteTierError;

        let refused = |fault| {
            let hint = format!("; check the bucket and the {} variables", config.provider.variables());
            let hint = if matches!(fault, RemoteTierError::Failed(_)) { &hint } else { "" };
            StartError::Config(format!("--payloads: {fault}{hint}"))
        };
        let (remote_tier, calls) = client::BucketTier::new(config).map_err(|error| refused(RemoteTierError::Failed(error.to_string())))?;
        super::spawn_on(arbiter, move || calls.run());
        let offloader = store.attach(std::sync::Arc::new(remote_tier)).await.map_err(refused)?;
        super::spawn_on(arbiter, move || offloader.run());
        return Ok(());
    }
    if store.usage().remote.is_some() {
        return Err(StartError::Config("this node's blobs are kept in an external object store: specify its URL with --payloads".into()));
    }
    Ok(())
}
