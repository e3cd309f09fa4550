//! Fetches and keeps what identity providers publish: their endpoints and their public keys.
//!
//! 1. A node calls only a configured issuer and the endpoints that it names, by HTTPS or on
//!    loopback. It does so when it first needs them, so it starts without them.
//! 2. It fetches again after an hour, and at most once a minute for a signature that it cannot
//!    verify.
//! 3. It keeps what it has through an outage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_platform::http::Fetch;
use gossip_cdn_protocol::model::grant::identity::Provider;
use gossip_cdn_protocol::model::grant::identity::jwt::KeySet;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::Error;

/// After this time, a provider is asked again.
const LIFETIME: Duration = Duration::from_hours(1);
/// The least time between two fetches that unknown signatures cause, or while old keys still serve.
const MIN_PAUSE: Duration = Duration::from_mins(1);
/// The least time between two attempts while the node has nothing.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// More entries than this can only be those of removed providers.
const MAX_ENTRIES: usize = 1024;

/// What the providers have published, by their names. All workers share it.
#[derive(Debug, Default)]
pub(crate) struct Directory(parking_lot::Mutex<BTreeMap<String, Slot>>);

/// The settings of a provider, and its state under them.
type Slot = (Provider, Arc<Mutex<Entry>>);

/// The state of one provider. Its lock is held during a fetch, so only one runs at a time.
#[derive(Debug)]
struct Entry {
    /// The latest answer, or why there has never been one.
    published: Result<Arc<Published>, String>,
    /// When the next request is to fetch again.
    next_fetch: Instant,
    /// From when an unknown signature may cause a fetch.
    next_early_fetch: Instant,
}

/// A provider's metadata (OpenID Connect Discovery, section 3), with its keys.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Published {
    issuer: String,
    jwks_uri: String,
    pub(super) authorization_endpoint: String,
    pub(super) token_endpoint: String,
    pub(super) userinfo_endpoint: Option<String>,
    pub(super) scopes_supported: Vec<String>,
    pub(super) token_endpoint_auth_methods_supported: Vec<String>,
    #[serde(skip)]
    keys: Arc<KeySet>,
}

impl Directory {
    /// Returns the public keys of a provider: those in its settings, or else those that it
    /// publishes.
    pub(super) async fn keys(&self, name: &str, provider: &Provider) -> Result<Arc<KeySet>, Error> {
        match configured_keys(provider) {
            Some(keys) => Ok(keys),
            None => Ok(Arc::clone(&self.published(name, provider).await?.keys)),
        }
    }

    /// Returns the public keys of a provider after a signature has matched none of the known ones.
    /// Fetches them again ahead of time, but at most once in [`MIN_PAUSE`].
    pub(super) async fn newer_keys(
        &self,
        name: &str,
        provider: &Provider,
    ) -> Result<Arc<KeySet>, Error> {
        let entry = self.entry(name, provider);
        let mut entry = entry.lock().await;
        let now = Instant::now();
        if now >= entry.next_early_fetch {
            entry.next_early_fetch = now + MIN_PAUSE;
            entry.next_fetch = now;
        }
        // `keys` takes this lock again.
        drop(entry);
        self.keys(name, provider).await
    }

    /// Returns the endpoints and the keys of a provider, and fetches them first if that is due. If
    /// the fetch fails, returns the previous ones. Fails if the provider has never answered.
    pub(super) async fn published(
        &self,
        name: &str,
        provider: &Provider,
    ) -> Result<Arc<Published>, Error> {
        let entry = self.entry(name, provider);
        let mut entry = entry.lock().await;
        if Instant::now() >= entry.next_fetch {
            // The client may leave during the fetch, and the next must not begin at once.
            entry.next_fetch = Instant::now() + RETRY_PAUSE;
            match discover(provider).await {
                Ok(published) => {
                    entry.published = Ok(Arc::new(published));
                    entry.next_fetch = Instant::now() + LIFETIME;
                }
                Err(why) => {
                    tracing::warn!(provider = name, "cannot fetch the provider's keys: {why}");
                    // With earlier keys that still serve, the next attempt is less urgent.
                    if entry.published.is_ok() {
                        entry.next_fetch = Instant::now() + MIN_PAUSE;
                    } else {
                        entry.published = Err(why);
                        entry.next_fetch = Instant::now() + RETRY_PAUSE;
                    }
                }
            }
        }
        let published = entry.published.as_ref();
        published.cloned().map_err(|why| unreachable(name, why))
    }

    /// Returns the cached state of the provider `name`. Creates an empty one if there is none, or
    /// if the provider's settings have changed.
    fn entry(&self, name: &str, provider: &Provider) -> Arc<Mutex<Entry>> {
        let mut entries = self.0.lock();
        if let Some((settings, entry)) = entries.get(name)
            && settings == provider
        {
            return Arc::clone(entry);
        }
        // So many entries must include those of removed providers. Drop all entries: the providers
        // that still exist are fetched again when they are needed.
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        let entry = Arc::new(Mutex::new(Entry {
            published: Err("it has not answered yet".to_owned()),
            next_fetch: Instant::now(),
            next_early_fetch: Instant::now(),
        }));
        entries.insert(name.to_owned(), (provider.clone(), Arc::clone(&entry)));
        entry
    }
}

fn configured_keys(provider: &Provider) -> Option<Arc<KeySet>> {
    KeySet::parse(provider.jwks.as_ref()?.as_bytes()).map(Arc::new)
}

/// Fetches the metadata of a provider, and its keys unless its settings have them. Fails if the
/// metadata names another issuer.
async fn discover(provider: &Provider) -> Result<Published, String> {
    let issuer = provider.issuer.trim_end_matches('/');
    let url = format!("{issuer}/.well-known/openid-configuration");
    let mut published: Published = fetch_json(provider, Fetch::get(&url)).await?;
    if published.issuer != provider.issuer {
        return Err(format!("it calls itself {:?}", published.issuer));
    }
    published.keys = match configured_keys(provider) {
        Some(keys) => keys,
        None => Arc::new(fetch_json(provider, Fetch::get(&published.jwks_uri)).await?),
    };
    Ok(published)
}

/// Sends a request to a provider, and parses its answer.
pub(super) async fn fetch_json<T: DeserializeOwned>(
    provider: &Provider,
    request: Fetch<'_>,
) -> Result<T, String> {
    let url = request.url;
    let body = request.send(provider.ca.as_deref()).await?;
    serde_json::from_slice(&body).map_err(|_| format!("{url} has not sent the expected JSON"))
}

/// Returns the error for a provider that cannot be used now.
pub(super) fn unreachable(name: &str, why: &str) -> Error {
    let why = format!("The identity provider {name} cannot be used: {why}. Try again later.");
    Error::Busy(2, why)
}
