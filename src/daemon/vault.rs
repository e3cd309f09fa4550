//! Attaches the object store given by `--payloads` to the store, as its remote tier.

#[cfg(feature = "object-store")]
mod client;

use actix_rt::ArbiterHandle;
use gossip_cdn_store::Store;

use super::StartError;
use crate::config::VaultConfig;

/// Attaches the vault, and runs its calls and its porter on that arbiter.
#[cfg_attr(not(feature = "object-store"), expect(unused_variables, reason = "this build refuses --payloads"))]
pub(super) async fn attach(config: Option<&VaultConfig>, store: &Store, arbiter: &ArbiterHandle) -> Result<(), StartError> {
    #[cfg(feature = "object-store")]
    if let Some(config) = config {
        use gossip_cdn_store::VaultError;

        let refused = |fault| {
            let hint = format!("; check the bucket and the {} variables", config.provider.variables());
            let hint = if matches!(fault, VaultError::Failed(_)) { &hint } else { "" };
            StartError::Config(format!("--payloads: {fault}{hint}"))
        };
        let (vault, calls) = client::BucketVault::new(config).map_err(|error| refused(VaultError::Failed(error.to_string())))?;
        super::spawn_on(arbiter, move || calls.run());
        let porter = store.attach(std::sync::Arc::new(vault)).await.map_err(refused)?;
        super::spawn_on(arbiter, move || porter.run());
        return Ok(());
    }
    if store.usage().vault.is_some() {
        return Err(StartError::Config("the data folder keeps its payloads in an object store: specify it with --payloads".into()));
    }
    Ok(())
}
