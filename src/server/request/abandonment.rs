//! Reports a request whose client has left before there was a response.
//!
//! The server then drops the handler, and with it the middleware that would log the request.

use actix_web::{HttpMessage as _, HttpRequest};
use tokio::time::Instant;

use super::log::Outcome;
use super::{Details, report};

/// The status that the logs give such a request, as those of nginx do. No client ever receives it.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// Reports its request when it is dropped, unless that has a response.
struct Pending<'a> {
    request: &'a HttpRequest,
    start: Instant,
    is_answered: bool,
}

/// Waits for the `response` to `request`. If the client leaves first, the request is logged and
/// counted with the status 499.
pub async fn unless_abandoned<T>(request: &HttpRequest, response: impl Future<Output = T>) -> T {
    // If the client leaves, this future is dropped while it waits. Dropping `pending` then reports
    // the request.
    let mut pending = Pending {
        request,
        start: Instant::now(),
        is_answered: false,
    };
    let response = response.await;
    pending.is_answered = true;
    response
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        let mut details: Details = self.request.extensions_mut().remove().unwrap_or_default();
        let outcome = Outcome {
            method: self.request.method().clone(),
            status: CLIENT_CLOSED_REQUEST,
            bytes: Some(0),
            micros: u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX),
        };
        // There is no body to wait for, so the entry of the statistics is submitted at once.
        drop(report(self.request, &mut details, outcome));
    }
}
