//! Refuses public addresses, unless the bootstrap node has `--open`. The nodes call whomever it
//! introduces, so a stranger who could register here would be a member everywhere.
//!
//! A member renews its claim from any address, because it may have moved or be behind NAT.

use std::sync::Arc;

use actix_web::body::{EitherBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::web::Data;
use actix_web::{Error, HttpRequest};
use gossip_cdn_platform::url::BaseUrl;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_server::guard::vicinity::Vicinity;
use gossip_cdn_server::problem::Problem;

use crate::network::Network;

/// Returns the addresses that may use the bootstrap node of `network`.
pub(crate) fn vicinity(network: Arc<Network>) -> Vicinity {
    Vicinity::new(move || {
        let listings = network.listings().into_iter();
        listings
            .filter_map(|listing| BaseUrl::of(&listing.member.address)?.ip())
            .collect()
    })
}

/// The middleware that refuses all requests of strangers but claims, which [`check_claim`] judges
/// once it knows whose they are.
pub(crate) async fn turn_away<B: MessageBody + 'static>(
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<EitherBody<B>>, Error> {
    let is_claim = request.method() == Method::POST && request.path() == "/join";
    if !is_claim && let Some(problem) = refusal(request.request()) {
        return Ok(request.error_response(problem).map_into_right_body());
    }
    Ok(next.call(request).await?.map_into_left_body())
}

/// Refuses the claim of the node `id` if it comes from a stranger, and that node is no member.
pub(crate) fn check_claim(
    request: &HttpRequest,
    network: &Network,
    id: NodeId,
) -> Result<(), Problem> {
    match refusal(request) {
        Some(problem) if !network.knows(id) => Err(problem),
        Some(_) | None => Ok(()),
    }
}

/// Returns the answer to `request` if it comes from a stranger.
fn refusal(request: &HttpRequest) -> Option<Problem> {
    let vicinity: &Option<Vicinity> = request.app_data::<Data<Option<Vicinity>>>()?;
    let address = vicinity.as_ref()?.stranger_behind(request)?;
    let detail = format!(
        "This bootstrap node does not serve the public address {address}. To let anybody on the \
         Internet join its network, start it with --open."
    );
    Some(Problem::new(StatusCode::FORBIDDEN, "not-admitted", detail))
}
