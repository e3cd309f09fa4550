//! Closes a server-sent event stream when the client's key or session ends, and limits how many streams a client has.

use actix_web::HttpRequest;
use actix_web::web::Data;
use gossip_cdn_server::events::{Next, Source};
use gossip_cdn_server::pool::Permit;
use gossip_cdn_server::request::client_of;
use gossip_cdn_service::{Error, Service};

/// A source that yields events only while the client's key is valid.
pub(crate) struct Watched<S> {
    source: S,
    /// The id of the key or session; `None` if the client needs none.
    key: Option<String>,
    service: Data<Service>,
    /// The event that waits for the check. It stays here if the server drops the call meanwhile.
    held: Option<Next>,
    _permit: Permit,
}

impl<S> Watched<S> {
    /// Watches the key of the request, if it has one. Fails if the client has too many streams.
    pub(crate) fn new(source: S, request: &HttpRequest, service: &Data<Service>) -> Result<Self, Error> {
        let has_key = service.settings.is_locked && super::principal(request).require_key().is_ok();
        let key = has_key.then(|| super::key_id(request));
        let _permit = service.pools.admit_stream(client_of(request))?;
        Ok(Self { source, key, service: service.clone(), held: None, _permit })
    }
}

impl<S: Source> Source for Watched<S> {
    async fn next(&mut self) -> Next {
        let Some(key) = &self.key else { return self.source.next().await };
        if self.held.is_none() {
            self.held = Some(self.source.next().await);
        }
        match self.service.is_valid_key(key).await {
            Ok(true) => self.held.take().unwrap_or(Next::Over),
            Ok(false) => Next::Dropped("Your key has expired or was revoked. Reconnect with a valid key.".to_owned()),
            Err(_) => Next::Over,
        }
    }
}
