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
    /// The event that is sent after the next check of the key. It is stored here, so that it is not
    /// lost if the server cancels `next` during that check.
    pending: Option<Next>,
    /// Whether the server has cancelled a call of `next` that waited for an event, as it does to
    /// send each keep-alive.
    is_idle: bool,
    _permit: Permit,
}

impl<S> Watched<S> {
    /// Wraps `source`, so that it ends when the request's key is no longer valid. Fails if the
    /// client has too many open streams.
    pub(crate) fn new(
        source: S,
        request: &HttpRequest,
        service: &Data<Service>,
    ) -> Result<Self, Error> {
        // An open node has no access keys, so there is nothing to watch.
        let has_key = service.settings.is_locked && super::principal(request).has_key();
        let key = has_key.then(|| super::key_id(request));
        let _permit = service.pools.admit_stream(client_of(request))?;
        Ok(Self {
            source,
            key,
            service: service.clone(),
            pending: None,
            is_idle: false,
            _permit,
        })
    }
}

impl<S: Source> Source for Watched<S> {
    /// Returns the next event, or ends the stream if the client's access key is no longer valid.
    ///
    /// The server cancels this future to send each keep-alive, and then calls it again. So all
    /// progress is stored in `self`.
    async fn next(&mut self) -> Next {
        let Some(key) = &self.key else {
            return self.source.next().await;
        };
        // The previous call was cancelled while it waited for an event. Check the key now, or a
        // stream without events would never notice a revocation.
        if self.is_idle
            && let Some(end) = end_if_invalid(&self.service, key).await
        {
            return end;
        }

        // Wait for an event, unless a cancelled call has left one. It is held back until the key
        // has been checked again.
        if self.pending.is_none() {
            // The flag stays set if this future is cancelled while it waits.
            self.is_idle = true;
            self.pending = Some(self.source.next().await);
            self.is_idle = false;
        }

        if let Some(end) = end_if_invalid(&self.service, key).await {
            return end;
        }
        self.pending.take().unwrap_or(Next::Over)
    }
}

/// Returns the item that ends the stream if `key` is no longer valid or cannot be checked, and
/// `None` if it is valid.
async fn end_if_invalid(service: &Service, key: &str) -> Option<Next> {
    match service.is_valid_key(key).await {
        Ok(true) => None,
        Ok(false) => Some(Next::Dropped(
            "Your key has expired or was revoked. Reconnect with a valid key.".to_owned(),
        )),
        Err(_) => Some(Next::Over),
    }
}
