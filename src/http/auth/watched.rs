//! Event streams that end with the grant of their reader.

use actix_web::HttpRequest;
use gossip_cdn_protocol::grant::Grant;
use gossip_cdn_server::events::{Next, Source};

use crate::http::Context;
use gossip_cdn_runtime::driver::Handle;

/// A source that gives an event only while the reader's grant holds.
pub(in crate::http) struct Watched<S> {
    source: S,
    grant: Option<Grant>,
    driver: Handle,
    /// The event that waits for the check. It stays here if the server drops the call meanwhile.
    held: Option<Next>,
}

impl<S> Watched<S> {
    /// Watches the grant of the request, if it has one.
    pub(in crate::http) fn new(source: S, request: &HttpRequest, context: &Context) -> Self {
        Self { source, grant: super::grant_of(request), driver: context.driver.clone(), held: None }
    }
}

impl<S: Source> Source for Watched<S> {
    async fn next(&mut self) -> Next {
        let Some(grant) = self.grant else { return self.source.next().await };
        if self.held.is_none() {
            self.held = Some(self.source.next().await);
        }
        match self.driver.look(move |node, now| node.check_grant(&grant, now)).await {
            Ok(Ok(())) => self.held.take().unwrap_or(Next::Over),
            Ok(Err(_)) => Next::Dropped("Your token has ended: listen again with another one.".to_owned()),
            Err(_) => Next::Over,
        }
    }
}
