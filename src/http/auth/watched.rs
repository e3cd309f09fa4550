//! Closes a server-sent event stream when the client's key or session ends, and limits how many
//! streams a client has.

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
    /// Whether the server has dropped a call that waited for an event, as it does for each
    /// keep-alive.
    is_idle: bool,
    _permit: Permit,
}

impl<S> Watched<S> {
    /// Watches the key of the request, if it has one. Fails if the client has too many streams.
    pub(crate) fn new(
        source: S,
        request: &HttpRequest,
        service: &Data<Service>,
    ) -> Result<Self, Error> {
        let has_key = service.settings.is_locked && super::principal(request).require_key().is_ok();
        let key = has_key.then(|| super::key_id(request));
        let _permit = service.pools.admit_stream(client_of(request))?;
        Ok(Self {
            source,
            key,
            service: service.clone(),
            held: None,
            is_idle: false,
            _permit,
        })
    }
}

impl<S: Source> Source for Watched<S> {
    async fn next(&mut self) -> Next {
        let Some(key) = &self.key else {
            return self.source.next().await;
        };
        if self.is_idle
            && let Some(end) = end_of(&self.service, key).await
        {
            return end;
        }
        if self.held.is_none() {
            self.is_idle = true;
            self.held = Some(self.source.next().await);
            self.is_idle = false;
        }
        end_of(&self.service, key)
            .await
            .or_else(|| self.held.take())
            .unwrap_or(Next::Over)
    }
}

/// How a stream ends if its key is no longer valid.
async fn end_of(service: &Service, key: &str) -> Option<Next> {
    match service.is_valid_key(key).await {
        Ok(true) => None,
        Ok(false) => Some(Next::Dropped(
            "Your key has expired or was revoked. Reconnect with a valid key.".to_owned(),
        )),
        Err(_) => Some(Next::Over),
    }
}
