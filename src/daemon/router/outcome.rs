//! Keeps a node from answering that a write has changed nothing when it cannot know that.
//!
//! The statuses 503 and 507 promise that a request has had no effect. But a write whose sync has
//! failed may be on the disk all the same. And a request may fail at a read that follows its write,
//! after other nodes have stored that. So if the store fails while a write is in progress, its
//! refusal becomes 504, whatever the API and the route.

use actix_web::HttpRequest;
use actix_web::dev::ServiceResponse;
use actix_web::http::StatusCode;
use actix_web::web::Data;
use gossip_cdn_runtime::gossip;
use gossip_cdn_s3 as s3;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_service::Service;

const UNKNOWN_OUTCOME: &str = "This node's storage failed during the request, so the request may \
                               or may not have taken effect. Repeat it, preferably at another \
                               node. See /healthz for the reason.";

/// Returns how often the store has failed so far, or `None` if `request` is not a client's write.
pub(super) fn store_failures(request: &HttpRequest) -> Option<u64> {
    if request.method().is_safe() || gossip::caller_of(request).is_some() {
        return None;
    }
    Some(request.app_data::<Data<Service>>()?.store_failures())
}

/// Returns `response`, unless it is a refusal that may be untrue. `failures_before` is what
/// [`store_failures`] has returned when the request began.
pub(super) fn correct(response: ServiceResponse, failures_before: Option<u64>) -> ServiceResponse {
    let is_refusal = matches!(
        response.status(),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::INSUFFICIENT_STORAGE
    );
    if !is_refusal || store_failures(response.request()) == failures_before {
        return response;
    }
    if s3::is_s3(response.request()) {
        return response.into_response(s3::undecided(UNKNOWN_OUTCOME));
    }
    response.error_response(Problem::new(
        StatusCode::GATEWAY_TIMEOUT,
        "undecided",
        UNKNOWN_OUTCOME,
    ))
}
