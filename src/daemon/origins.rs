//! Opens the HTTP cache, and keeps its origins as the configuration file names them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_cache::Cache;
use gossip_cdn_store::Store;
use tokio::task::spawn_blocking;

use crate::config::NodeConfig;

/// How often the configuration file is read.
const RELOAD: Duration = Duration::from_secs(1);

/// The cache in a data folder, with the configured origins.
pub(super) async fn open(config: &NodeConfig, data: &Path, store: &Store) -> std::io::Result<Arc<Cache>> {
    let (folder, store, memory) = (data.join("cache"), store.clone(), config.cache_bytes / 2);
    let cache = spawn_blocking(move || Cache::open(&folder, &store, memory)).await??;
    cache.set_origins(config.origins.clone());
    Ok(cache)
}

/// Applies each valid change of the origins in the file, once two readings agree: an editor may be writing the file.
pub(super) async fn reload(config: NodeConfig, cache: Arc<Cache>) {
    let (mut applied, mut last) = (Ok(config.origins.clone()), None);
    while let Some(read) = config.origins_in_file() {
        if last.replace(read.clone()).is_some_and(|last| last == read) && read != applied {
            match &read {
                Ok(origins) => {
                    tracing::info!(?origins, "the configuration file names other origins now");
                    cache.set_origins(origins.clone());
                }
                Err(error) => tracing::warn!("the origins stay as they are: {error}"),
            }
            applied = read;
        }
        tokio::time::sleep(RELOAD).await;
    }
}
