//! Closes a server-sent event stream when the client's token expires or is revoked.

use actix_web::HttpRequest;
use actix_web::web::Data;
use gossip_cdn_protocol::model::grant::Grant;
use gossip_cdn_server::events::{Next, Source};
use gossip_cdn_service::Service;

/// A source that gives an event only while the reader's grant holds.
pub(crate) struct Watched<S> {
    source: S,
    grant: Option<Grant>,
    service: Data<Service>,
    /// The event that waits for the check. It stays here if the server drops the call meanwhile.
    held: Option<Next>,
}

impl<S> Watched<S> {
    /// Watches the grant of the request, if it has one.
    pub(crate) fn new(source: S, request: &HttpRequest, service: &Data<Service>) -> Self {
        Self { source, grant: super::principal(request).grant(), service: service.clone(), held: None }
    }
}

impl<S: Source> Source for Watched<S> {
    async fn next(&mut self) -> Next {
        let Some(grant) = self.grant else { return self.source.next().await };
        if self.held.is_none() {
            self.held = Some(self.source.next().await);
        }
        match self.service.is_valid(grant).await {
            Ok(true) => self.held.take().unwrap_or(Next::Over),
            Ok(false) => Next::Dropped("Your token has expired or was revoked. Reconnect with a valid token.".to_owned()),
            Err(_) => Next::Over,
        }
    }
}
